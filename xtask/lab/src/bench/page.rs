//! Renders the figures as a self-contained HTML page with plots.

mod plot;

use super::{
    figures::{Figure, Figures, Kind},
    parts::Part,
    table::{name, short},
};
use std::fmt::Write as _;

/// The style sheet, with light and dark color schemes.
const STYLE: &str = "
:root { color-scheme: light dark; --ink: #1c2430; --soft: #667085; --line: #d5dae1; --page: #fff;
  --serf: #c2570c; --thane: #1d5fd1; --mixed: #7a8699; }
@media (prefers-color-scheme: dark) { :root { --ink: #e6e9ee; --soft: #98a2b3; --line: #3a4352; --page: #14181f;
  --serf: #f59e5b; --thane: #7aa9ff; --mixed: #a3aebf; } }
body { font: 15px/1.5 system-ui, sans-serif; color: var(--ink); background: var(--page); max-width: 62rem; margin: 2rem auto; padding: 0 1rem; }
h1 { font-size: 1.6rem; margin-bottom: 0; } h2 { font-size: 1.2rem; margin: 2.2rem 0 .3rem; }
p, .soft { color: var(--soft); } svg { width: 100%; height: auto; display: block; font: 12px system-ui, sans-serif; }
svg text { fill: var(--ink); } svg text.soft { fill: var(--soft); } svg line { stroke: var(--line); } svg line.one { stroke: var(--soft); }
.serf { fill: var(--serf); stroke: var(--serf); } .thane { fill: var(--thane); stroke: var(--thane); } .mixed { fill: var(--mixed); stroke: var(--mixed); }
circle { stroke: none; } circle.sample { fill-opacity: .35; } rect { stroke: none; }
table { border-collapse: collapse; font-variant-numeric: tabular-nums; width: 100%; font-size: .87rem; }
th, td { text-align: right; padding: .2rem .6rem; border-bottom: 1px solid var(--line); } th:first-child, td:first-child { text-align: left; }
";

pub(super) fn page(figures: &Figures) -> String {
    let mut out = format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n<meta name=\"viewport\" \
         content=\"width=device-width\">\n<title>Thane compared with Serf</title>\n\
         <style>{STYLE}</style>\n<h1>Thane compared with Serf</h1>\n<p>The same workloads, run in \
         turn on one machine: Serf agents, Thane agents, and a mix of both.</p>\n"
    );
    out.push_str("<h2>Improvement over Serf</h2>\n");
    out.push_str("<p>Medians. Values to the right of the line are better than Serf's.</p>\n");
    out.push_str(&plot::overview(figures));
    for part in Part::ALL {
        let of_part: Vec<&Figure> = figures
            .iter()
            .filter(|figure| figure.what.part == part)
            .collect();
        if of_part.is_empty() {
            continue;
        }
        _ = writeln!(out, "<h2>{}</h2>\n<p>{}</p>", part.name(), part.story());
        for figure in of_part {
            out.push_str(&plot::strip(figure));
        }
    }
    out.push_str(&table(figures));
    out
}

fn table(figures: &Figures) -> String {
    let mut out = String::from(
        "<h2>All figures</h2>\n<p>Medians, with the minimum and maximum.</p>\n<table>\n<tr><th>",
    );
    for kind in Kind::DEFAULTS {
        _ = write!(out, "<th>{}", kind.name());
    }
    out.push_str("<th>Thane/Serf<th>mixed/Serf\n");
    for figure in figures.iter() {
        _ = write!(out, "<tr><td>{} {}", figure.what.part.name(), name(figure));
        for kind in Kind::DEFAULTS {
            match figure.summary(kind) {
                Some(it) => {
                    let median = short(it.median);
                    let least = short(it.least);
                    let most = short(it.most);
                    _ = write!(
                        out,
                        "<td>{median} <span class=\"soft\">({least}–{most})</span>"
                    );
                }
                None => out.push_str("<td>–"),
            }
        }
        for kind in [Kind::Thane, Kind::Mixed] {
            let ratio = figure
                .ratio(kind)
                .map_or_else(|| "–".to_owned(), |ratio| format!("{ratio:.2}"));
            _ = write!(out, "<td>{ratio}");
        }
        out.push('\n');
    }
    out.push_str("</table>\n");
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::figures::What;

    #[test]
    fn the_page_shows_every_sample_and_needs_no_network() {
        let mut figures = Figures::default();
        let what = What {
            part: Part::Join,
            name: "all know all after",
            unit: "s",
            more_is_better: false,
        };
        for (kind, value) in [(Kind::Serf, 4.0), (Kind::Thane, 2.0), (Kind::Thane, 1.0)] {
            figures.add(what, 10, kind, value);
        }
        let page = page(&figures);
        assert_eq!(page.matches("class=\"sample").count(), 3, "{page}");
        assert_eq!(page.matches("<svg").count(), page.matches("</svg>").count());
        assert!(
            !page.contains("http") && !page.contains("NaN") && !page.contains("inf"),
            "{page}"
        );
    }
}
