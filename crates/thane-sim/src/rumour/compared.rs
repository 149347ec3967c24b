//! Compares all stop rules on the same cluster.

use std::time::Duration;

use serde::Serialize;
use thane_core::topics::stop::{RULES, Rule};

use super::{Cluster, Figures, SERF, measure};
use crate::papers::wrapped;

/// The size of an offer or a request, which carries only the message's ID.
const NAME_BYTES: f64 = 8.0;

/// The parameters of a comparison.
#[derive(Debug, Clone)]
pub struct Question {
    /// The cluster.
    pub cluster: Cluster,
    /// The time between a member's gossip rounds.
    pub gossip_interval: Duration,
    /// The message size in bytes.
    pub bytes: usize,
    /// The seeds, one run each.
    pub seeds: Vec<u64>,
}

impl Question {
    /// Estimates the CPU time that the comparison needs.
    pub fn work(&self) -> Duration {
        // Each member costs 2 µs for gossip under all rules, and 10 ns per anti-entropy period.
        let Cluster { members, loss } = self.cluster;
        let arrives: f64 = (1.0 - loss) * (1.0 - loss);
        let periods: f64 = ((members as f64).ln_1p() / arrives).min(1000.0);
        let member_seconds: f64 = 2e-6 + periods * 6.0 * 1e-8;
        Duration::from_secs_f64(member_seconds * members as f64 * self.seeds.len() as f64)
    }
}

/// The results for Serf's rule and for each topic rule.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Compared {
    /// The number of members.
    pub nodes: usize,
    /// The packet loss rate.
    pub loss: f64,
    /// The time between a member's gossip rounds, in seconds.
    pub gossip_interval: f64,
    /// The message size in bytes.
    pub bytes: usize,
    /// The number of runs with each rule.
    pub runs: usize,
    /// One entry for each rule.
    pub rules: Vec<Costs>,
}

/// The costs of one rule for the given message.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Costs {
    /// The costs that do not depend on the message.
    #[serde(flatten)]
    pub figures: Figures,
    /// Bytes sent per member until every member has the message, including copies, offers and
    /// requests.
    pub bytes_sent: f64,
    /// Seconds until the last delivery by gossip.
    pub last_after: f64,
}

/// Runs all rules with the same seeds. `done` receives the number of finished runs and the total.
pub fn compare(
    question: &Question,
    threads: usize,
    done: impl Fn(usize, usize) + Sync,
) -> Compared {
    let rules: Vec<&dyn Rule> = [SERF].into_iter().chain(RULES).collect();
    let runs = question.seeds.len();
    let interval = question.gossip_interval.as_secs_f64();
    let costs = rules.iter().enumerate().map(|(number, rule)| {
        let done = |so_far: usize| done(number * runs + so_far, rules.len() * runs);
        let figures = measure(*rule, &question.cluster, &question.seeds, threads, done);
        let names = figures.offers.mean + figures.requests.mean;
        Costs {
            bytes_sent: figures.copies.mean * question.bytes as f64 + names * NAME_BYTES,
            last_after: figures.last_round.mean * interval,
            figures,
        }
    });
    Compared {
        nodes: question.cluster.members,
        loss: question.cluster.loss,
        gossip_interval: interval,
        bytes: question.bytes,
        runs,
        rules: costs.collect(),
    }
}

impl Costs {
    /// Formats the values in the order of [`Compared::COLUMNS`].
    pub fn cells(&self) -> [String; 6] {
        let Figures {
            rule,
            missed,
            copies,
            last_round,
            periods_min,
            periods_max,
            ..
        } = &self.figures;
        let periods = match (periods_min, periods_max) {
            (Some(min), Some(max)) if min == max => max.to_string(),
            (Some(min), Some(max)) => format!("{min} to {max}"),
            (Some(min), None) => format!("{min} to never"),
            (None, _) => "never".to_owned(),
        };
        let last: String = if last_round.mean > 0.0 {
            format!("{:.2} s", self.last_after)
        } else {
            "-".to_owned()
        };
        [
            (*rule).to_owned(),
            percent(missed.mean),
            format!("{:.1}", copies.mean),
            bytes(self.bytes_sent),
            last,
            periods,
        ]
    }
}

impl Compared {
    /// The columns of [`Costs::cells`].
    pub const COLUMNS: [&str; 6] = ["rule", "missed", "copies", "bytes", "last after", "periods"];

    /// The explanation of the columns.
    pub const NOTES: [&str; 4] = [
        "missed: members that gossip alone does not reach.",
        "copies, bytes: traffic per member until every member has the message, excluding packet \
         headers.",
        "last after: the number of rounds until gossip reaches its last member, times the gossip \
         interval. This assumes that members wait for their next round; members that forward \
         immediately are faster.",
        "periods: the number of anti-entropy exchanges per member until every member has the \
         message, in the best and the worst run.",
    ];

    /// The packet loss as a percentage, rounded to remove floating-point noise.
    pub fn lost_percent(&self) -> f64 {
        (self.loss * 1e6).round() / 1e4
    }

    /// Formats the results as a table with explanatory notes.
    pub fn text(&self) -> String {
        let rows: Vec<_> = [Self::COLUMNS.map(str::to_owned)]
            .into_iter()
            .chain(self.rules.iter().map(Costs::cells))
            .collect();
        let width = |at: usize| rows.iter().map(|row| row[at].len()).max().unwrap_or(0);
        let lines = rows.iter().map(|row| {
            let first = format!("{:<width$}", row[0], width = width(0));
            (1..row.len()).fold(first, |line, at| {
                format!("{line}  {:>width$}", row[at], width = width(at))
            })
        });
        let notes = Self::NOTES.map(|note| wrapped(note, 100)).concat();
        format!("{}\n\n{notes}", lines.collect::<Vec<String>>().join("\n"))
    }
}

/// Formats a fraction as a percentage with two significant digits.
fn percent(share: f64) -> String {
    let percent = share * 100.0;
    if percent <= 0.0 {
        return "0 %".to_owned();
    }
    let decimals: usize = (0..9)
        .find(|decimals| percent * 10.0_f64.powi(*decimals as i32) >= 9.95)
        .unwrap_or(9);
    format!("{percent:.decimals$} %")
}

fn bytes(count: f64) -> String {
    if count < 999.5 {
        format!("{count:.0} B")
    } else {
        format!("{:.2} kB", count / 1e3)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_have_two_significant_digits() {
        for (share, wanted) in [
            (0.0, "0 %"),
            (0.000_003, "0.00030 %"),
            (0.0594, "5.9 %"),
            (0.19, "19 %"),
            (0.0996, "10 %"),
            (0.999, "100 %"),
        ] {
            assert_eq!(percent(share), wanted);
        }
    }

    #[test]
    fn each_rule_has_a_line_with_what_it_costs() {
        let question: Question = Question {
            cluster: Cluster {
                members: 30,
                loss: 0.0,
            },
            gossip_interval: Duration::from_millis(500),
            bytes: 1000,
            seeds: vec![1, 2, 3],
        };
        let compared: Compared = compare(&question, 1, |_done, _all| {});
        let names: Vec<&str> = compared
            .rules
            .iter()
            .map(|costs: &Costs| costs.figures.rule)
            .collect();
        assert_eq!(
            names,
            [
                "serf",
                "saturation",
                "hops",
                "decay",
                "push-pull",
                "push-offer",
                "anti-entropy"
            ]
        );
        let text: String = compared.text();
        assert!(
            text.lines()
                .skip(1)
                .map(|line: &str| line.split(' ').next().unwrap_or(""))
                .take(7)
                .eq(names),
            "{text}"
        );
        // 8 copies in rounds of 3, and nothing else.
        assert!(
            (compared.rules[0].bytes_sent - 9000.0).abs() < 1e-6,
            "{text}"
        );
        // Every member except the sender receives one copy. The 18 offers and the requests are 8
        // bytes each.
        let copies: f64 = 29.0 / 30.0;
        assert!(
            (compared.rules[4].bytes_sent - (copies * 1008.0 + 18.0 * 8.0)).abs() < 1e-6,
            "{text}"
        );
        let serf: &Costs = &compared.rules[0];
        assert!((serf.last_after - serf.figures.last_round.mean / 2.0).abs() < 1e-9);
    }
}
