//! Renders a study or a comparison as a self-contained HTML page, with charts, tables and the
//! command to reproduce it.
//!
//! This module computes the chart data. A script in the page draws the charts at the available
//! width, so the page is also readable on a phone.

mod charts;
mod lanes;
mod rules;

use std::fmt::Write as _;

use serde::Serialize;

use self::charts::{Chart, charts};
use self::lanes::{Lanes, lanes};
pub use self::rules::rules_page;
use super::measures::{MEASURES, Measure, seconds};
use super::statistics::Summary;
use super::study::{Comparison, Study};
use super::text::{findings, verdict};

/// Maximum number of rows in a detail table.
const ROWS_MAX: usize = 300;

/// The data for the script in the page.
#[derive(Serialize)]
struct Drawings {
    charts: Vec<Chart>,
    lanes: Vec<Lanes>,
}

/// Renders the page for one study. `command` is the command that reproduces it.
pub fn page(study: &Study, command: &str) -> String {
    let mut body = String::new();
    heading(&mut body, "Simulation report", &[("", study)], command);
    write_summaries(&mut body, &[("", study)]);
    tiles(&mut body, study);
    let drawings = Drawings {
        charts: charts(&[("", study)]),
        lanes: study.reports.first().and_then(lanes).into_iter().collect(),
    };
    places(&mut body, &drawings);
    measures(&mut body, study);
    tables(&mut body, &[("", study)]);
    whole("Simulation report", &body, &drawings)
}

/// Renders the page for a comparison. `command` is the command that reproduces it.
pub fn comparison_page(both: &Comparison, command: &str) -> String {
    let studies = [("A", &both.a), ("B", &both.b)];
    let mut body = String::new();
    heading(
        &mut body,
        "Comparison of two configurations",
        &studies,
        command,
    );
    write_summaries(&mut body, &studies);
    compared(&mut body, both);
    let first = |study: &Study| study.reports.first().and_then(lanes);
    let lanes = studies
        .iter()
        .filter_map(|(name, study)| Some(first(study)?.titled(name)))
        .collect();
    let drawings = Drawings {
        charts: charts(&studies),
        lanes,
    };
    places(&mut body, &drawings);
    tables(&mut body, &studies);
    whole("Comparison of two configurations", &body, &drawings)
}

fn whole(title: &str, body: &str, drawings: &Drawings) -> String {
    // Escape `<`, the only character that could close the script element.
    let data = serde_json::to_string(drawings)
        .expect("invariant: the chart data is always serializable")
        .replace('<', "\\u003c");
    let style = include_str!("html/page.css");
    let script = include_str!("html/page.js");
    format!(
        "<!DOCTYPE html>\n\
         <html lang=\"en\">\n\
         <head>\n\
         <meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <meta name=\"color-scheme\" content=\"light dark\">\n\
         <title>{title}</title>\n\
         <style>\n\
         {style}</style>\n\
         </head>\n\
         <body>\n\
         <main>\n\
         {body}</main>\n\
         <script type=\"application/json\" id=\"data\">{data}</script>\n\
         <script>\n\
         {script}</script>\n\
         </body>\n\
         </html>\n"
    )
}

/// Escapes text for HTML.
fn plain(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
}

fn heading(page: &mut String, title: &str, studies: &[(&str, &Study)], command: &str) {
    _ = writeln!(
        page,
        "<header>\n<p class=\"brand\">thane sim</p>\n<h1>{title}</h1>"
    );
    for (name, study) in studies {
        let badge = badge(name);
        let setup = plain(&study.setup.title());
        let Some(first) = study.reports.first() else {
            continue;
        };
        let time = seconds(first.seconds);
        let seeds = match study.reports.len() {
            1 => format!("seed {}", first.seed),
            count => format!("{count} seeds from {}", first.seed),
        };
        _ = writeln!(
            page,
            "<p class=\"setup\">{badge}<b>{} nodes</b>, {setup}<br><span>{time} of virtual time, \
             {seeds}</span></p>",
            study.setup.nodes
        );
    }
    _ = writeln!(
        page,
        "<p class=\"command\">To run it again: <code>{}</code></p>\n</header>",
        plain(command)
    );
}

fn badge(name: &str) -> String {
    if name.is_empty() {
        String::new()
    } else {
        format!("<b class=\"badge {name}\">{name}</b> ")
    }
}

fn write_summaries(page: &mut String, studies: &[(&str, &Study)]) {
    _ = writeln!(page, "<ul class=\"findings\">");
    for (name, study) in studies {
        for finding in findings(study) {
            _ = writeln!(page, "<li>{}{}</li>", badge(name), plain(&finding));
        }
    }
    _ = writeln!(page, "</ul>");
}

/// Renders the headline figures.
fn tiles(page: &mut String, study: &Study) {
    const FIRST: [&str; 10] = [
        "start_complete_since_last",
        "crash_first",
        "crash_last",
        "wrong_alarms",
        "back_after",
        "event_nearly_all",
        "event_missed",
        "agreement",
        "views_wrong_at_end",
        "packet_bytes",
    ];
    _ = writeln!(page, "<div class=\"tiles\">");
    for measure in FIRST
        .iter()
        .filter_map(|key| MEASURES.iter().find(|measure| measure.key == *key))
    {
        if let Some(summary) = study.summary(measure) {
            let value = measure.unit.show(summary.median);
            let title = plain(measure.title);
            let group = plain(measure.group);
            _ = writeln!(
                page,
                "<div class=\"tile\"><b>{value}</b><span>{title}</span><i>{group}</i></div>"
            );
        }
    }
    _ = writeln!(page, "</div>");
}

/// Renders the placeholders that the script draws into.
fn places(page: &mut String, drawings: &Drawings) {
    for chart in &drawings.charts {
        _ = writeln!(
            page,
            "<figure>\n<h2>{}</h2>\n<p>{}</p>\n<div class=\"chart\" data-chart=\"{}\"></div>\n\
             </figure>",
            plain(&chart.title),
            plain(&chart.about),
            chart.id
        );
    }
    for (number, lanes) in drawings.lanes.iter().enumerate() {
        let about = "One row for each member involved, in order of involvement; the first row is \
                     the suspected member. Point at a bar to see the reason.";
        _ = writeln!(
            page,
            "<figure>\n<h2>{}</h2>\n<p>{about}</p>\n<div class=\"chart\" \
             data-lanes=\"{number}\"></div>\n{}</figure>",
            plain(&lanes.title),
            entries(lanes)
        );
    }
    _ = writeln!(
        page,
        "<noscript><p>The charts need JavaScript; all numbers are in the tables.</p></noscript>"
    );
}

/// Renders the timeline as a table.
fn entries(lanes: &Lanes) -> String {
    let mut rows = String::new();
    for entry in lanes.entries.iter().take(ROWS_MAX) {
        let at = format!("{:.3} s", entry.at);
        let by = plain(&entry.seen_by);
        let word = entry.kind.word();
        let why = plain(&entry.why);
        _ = writeln!(
            rows,
            "<tr><td class=\"n\">{at}</td><td>{by}</td><td>{word}</td><td>{why}</td></tr>"
        );
    }
    format!(
        "<details><summary>Show as a table</summary>\n<div class=\"wide\"><table>\n<tr><th \
         class=\"n\">when</th><th>seen by</th><th>what</th><th>why</th></tr>\n\
         {rows}</table></div></details>\n"
    )
}

fn measures(page: &mut String, study: &Study) {
    let several = study.reports.len() > 1;
    _ = writeln!(
        page,
        "<section>\n<h2>All measures</h2>\n<div class=\"wide\"><table>"
    );
    let columns = if several {
        "<th class=\"n\">median</th><th class=\"n\">least</th><th class=\"n\">most</th>"
    } else {
        "<th class=\"n\">value</th>"
    };
    grouped(page, columns, |measure| {
        let Summary {
            median, min, max, ..
        } = study.summary(measure)?;
        let cell = |value| format!("<td class=\"n\">{}</td>", measure.unit.show(value));
        Some(if several {
            [median, min, max].map(cell).concat()
        } else {
            cell(median)
        })
    });
    _ = writeln!(page, "</table></div>\n</section>");
}

fn compared(page: &mut String, both: &Comparison) {
    _ = writeln!(
        page,
        "<section>\n<h2>Measures</h2>\n<p>Medians over the seeds.</p>\n<div class=\"wide\"><table>"
    );
    let columns = "<th class=\"n\">A</th><th class=\"n\">B</th><th>B compared with A</th>";
    grouped(page, columns, |measure| {
        let a = both.a.summary(measure);
        let b = both.b.summary(measure);
        if a.is_none() && b.is_none() {
            return None;
        }
        let show = |summary: Option<Summary>| {
            summary.map_or_else(
                || "–".to_owned(),
                |summary| measure.unit.show(summary.median),
            )
        };
        let verdict = verdict(measure, both);
        let class = match () {
            () if verdict.contains("better") => " class=\"good\"",
            () if verdict.contains("worse") => " class=\"bad\"",
            () => "",
        };
        Some(format!(
            "<td class=\"n\">{}</td><td class=\"n\">{}</td><td{class}>{verdict}</td>",
            show(a),
            show(b)
        ))
    });
    _ = writeln!(page, "</table></div>\n</section>");
}

/// Renders one row per metric, under the heading of its group.
fn grouped(page: &mut String, columns: &str, cells: impl Fn(&Measure) -> Option<String>) {
    let mut group = "";
    for measure in MEASURES {
        let Some(cells) = cells(measure) else {
            continue;
        };
        if measure.group != group {
            group = measure.group;
            _ = writeln!(page, "<tr><th>{}</th>{columns}</tr>", plain(group));
        }
        _ = writeln!(page, "<tr><td>{}</td>{cells}</tr>", plain(measure.title));
    }
}

/// Renders the tables of crashes, and of changes with their convergence times.
fn tables(page: &mut String, studies: &[(&str, &Study)]) {
    for (name, study) in studies {
        let Some(report) = study.reports.first() else {
            continue;
        };
        let of = if study.reports.len() > 1 {
            format!(" (seed {})", report.seed)
        } else {
            String::new()
        };
        let time = |value: Option<f64>| value.map_or_else(|| "never".to_owned(), seconds);
        if !report.crashes.is_empty() {
            _ = writeln!(
                page,
                "<section>\n<h2>{}Each crash{of}</h2>\n<div class=\"wide\"><table>",
                badge(name)
            );
            _ = writeln!(
                page,
                "<tr><th>member</th><th class=\"n\">at</th><th class=\"n\">suspected after</th><th \
                 class=\"n\">first detection</th><th class=\"n\">detected by half</th><th \
                 class=\"n\">detected by all</th><th class=\"n\">never detected by</th></tr>"
            );
            for crash in report.crashes.iter().take(ROWS_MAX) {
                let cells = [crash.suspected, crash.first, crash.half, crash.last]
                    .map(|value| format!("<td class=\"n\">{}</td>", time(value)));
                let at = seconds(crash.at);
                let unaware = crash.unaware;
                _ = writeln!(
                    page,
                    "<tr><td>{}</td><td class=\"n\">{at}</td>{}<td class=\"n\">{unaware}</td></tr>",
                    crash.member,
                    cells.concat()
                );
            }
            _ = writeln!(page, "</table></div>\n</section>");
        }
        if !report.agreements.is_empty() {
            _ = writeln!(
                page,
                "<section>\n<h2>{}Convergence time{of}</h2>\n<div class=\"wide\"><table>",
                badge(name)
            );
            _ = writeln!(
                page,
                "<tr><th>what changed</th><th class=\"n\">at</th><th class=\"n\">converged \
                 after</th></tr>"
            );
            for agreement in report.agreements.iter().take(ROWS_MAX) {
                let what = plain(&agreement.what);
                let at = seconds(agreement.at);
                let after = time(agreement.after);
                _ = writeln!(
                    page,
                    "<tr><td>{what}</td><td class=\"n\">{at}</td><td class=\"n\">{after}</td></tr>"
                );
            }
            _ = writeln!(page, "</table></div>\n</section>");
        }
    }
}
