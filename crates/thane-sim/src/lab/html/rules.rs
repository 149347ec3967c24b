//! The page that compares gossip stop rules.

use std::fmt::Write;

use super::charts::{Axis, Chart, Series};
use super::{Drawings, places, plain, whole};
use crate::rumour::Compared;

/// Renders the page for a comparison of rules. `command` is the command that reproduces it.
pub fn rules_page(compared: &Compared, command: &str) -> String {
    const TITLE: &str = "Comparison of gossip stop rules";
    let mut body = String::new();
    let Compared {
        nodes, bytes, runs, ..
    } = compared;
    _ = writeln!(
        body,
        "<header>\n<p class=\"brand\">thane sim</p>\n<h1>{TITLE}</h1>"
    );
    let loss = compared.lost_percent();
    _ = writeln!(
        body,
        "<p class=\"setup\"><b>{nodes} nodes</b>, {loss} % of packets lost, a message of {bytes} \
         bytes<br><span>{runs} runs of each rule</span></p>"
    );
    _ = writeln!(
        body,
        "<p class=\"command\">To run it again: <code>{}</code></p>\n</header>",
        plain(command)
    );
    table(&mut body, compared);
    let drawings = Drawings {
        charts: vec![chart(compared)],
        lanes: Vec::new(),
    };
    places(&mut body, &drawings);
    whole(TITLE, &body, &drawings)
}

fn table(page: &mut String, compared: &Compared) {
    _ = writeln!(page, "<section>\n<div class=\"wide\"><table>");
    let [first, others @ ..] = Compared::COLUMNS;
    let heads = others
        .map(|head| format!("<th class=\"n\">{head}</th>"))
        .concat();
    _ = writeln!(page, "<tr><th>{first}</th>{heads}</tr>");
    for costs in &compared.rules {
        let [rule, others @ ..] = costs.cells();
        let cells = others
            .map(|cell| format!("<td class=\"n\">{cell}</td>"))
            .concat();
        _ = writeln!(page, "<tr><td>{rule}</td>{cells}</tr>");
    }
    _ = writeln!(page, "</table></div>\n<ul>");
    for note in Compared::NOTES {
        _ = writeln!(page, "<li>{}</li>", plain(note));
    }
    _ = writeln!(page, "</ul>\n</section>");
}

fn chart(compared: &Compared) -> Chart {
    let gossip = compared
        .rules
        .iter()
        .filter(|costs| costs.figures.reached.len() > 1);
    let series = gossip.enumerate().map(|(colour, costs)| {
        let points = (0_u32..)
            .zip(&costs.figures.reached)
            .map(|(round, share)| [f64::from(round) * compared.gossip_interval, *share]);
        Series {
            name: costs.figures.rule.to_owned(),
            colour,
            kind: "line",
            points: points.collect(),
            band: Vec::new(),
        }
    });
    Chart {
        id: "rules",
        title: "How gossip spreads the message".to_owned(),
        about:
            "The average share of members that have the message after each round. If a curve ends \
             below the top, anti-entropy delivers the message to the rest."
                .to_owned(),
        x: Axis::new("time since it was sent", "s"),
        y: Axis::share("members"),
        series: series.collect(),
        marks: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::rumour::{Cluster, Question, compare};

    #[test]
    fn the_page_has_a_row_and_a_curve_for_each_rule_that_gossips() {
        let question: Question = Question {
            cluster: Cluster {
                members: 20,
                loss: 0.1,
            },
            gossip_interval: Duration::from_millis(200),
            bytes: 100,
            seeds: vec![1, 2],
        };
        let compared: Compared = compare(&question, 1, |_done, _all| {});
        let page: String = rules_page(&compared, "thane sim <rules>");
        assert!(page.contains("thane sim &lt;rules&gt;") && page.contains("data-chart=\"rules\""));
        for costs in &compared.rules {
            assert!(
                page.contains(&format!("<tr><td>{}</td>", costs.figures.rule)),
                "{}",
                costs.figures.rule
            );
        }
        assert_eq!(
            chart(&compared).series.len(),
            compared.rules.len() - 1,
            "anti-entropy does not gossip"
        );
    }
}
