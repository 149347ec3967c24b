//! The benchmark's results: a table, JSON, and which targets were met.

use super::{Cluster, Times, storm::Alarm, storm::Spell};
use serde_json::{Value, json};
use std::fmt::Write as _;

/// The target for Thane's time to detect a killed process, as a fraction of Serf's.
const QUARTER: f64 = 0.25;

#[derive(Debug)]
pub(super) struct Report<'a> {
    clusters: &'a [Cluster],
    spells: &'a [Spell],
    bars: Vec<Bar>,
}

/// A target, and whether it was met.
#[derive(Debug)]
struct Bar {
    what: String,
    held: bool,
}

impl<'a> Report<'a> {
    pub(super) fn of(clusters: &'a [Cluster], spells: &'a [Spell]) -> Self {
        let [serf, thane, mixed] = [0, 1, 2].map(|at| &clusters[at]);
        let all_know = |cluster: &Cluster| median(&cluster.killed.last);
        let ratio = |cluster| all_know(cluster) / all_know(serf);
        let mut bars = vec![
            Bar {
                what: format!(
                    "all Thane members detect a killed process in at most a quarter of Serf's time \
                     (ratio {:.2})",
                    ratio(thane)
                ),
                held: ratio(thane) <= QUARTER,
            },
            Bar {
                what: format!(
                    "a mixed cluster is no slower than Serf (ratio {:.2})",
                    ratio(mixed)
                ),
                held: ratio(mixed) <= 1.0,
            },
        ];
        for cluster in [thane, mixed] {
            let ours = cluster.alarms.len();
            let serfs = serf.alarms.len();
            bars.push(Bar {
                what: format!(
                    "{} has no more false alarms in the storm than Serf: {ours} compared with \
                     {serfs}",
                    cluster.kind
                ),
                held: no_more(ours, serfs),
            });
        }
        bars.push(Bar {
            what: format!(
                "outside the storm, Thane reports no live member as failed: {}",
                thane.others_told
            ),
            held: thane.others_told == 0,
        });
        Self {
            clusters,
            spells,
            bars,
        }
    }

    pub(super) fn held(&self) -> bool {
        self.bars.iter().all(|bar| bar.held)
    }

    pub(super) fn table(&self) -> String {
        let mut out = String::from("==> detection time in seconds: median (minimum to maximum)\n");
        let columns = [
            "killed: first",
            "killed: all",
            "paused: first",
            "paused: all",
        ];
        _ = writeln!(
            out,
            "    {:6}{}",
            "",
            columns.map(|column| format!("{column:>27}")).concat()
        );
        for Cluster {
            kind,
            killed,
            paused,
            ..
        } in self.clusters
        {
            let figures = [&killed.first, &killed.last, &paused.first, &paused.last];
            _ = writeln!(
                out,
                "    {kind:6}{}",
                figures
                    .map(|seconds| format!("{:>27}", summary(seconds)))
                    .concat()
            );
        }
        let stops = self.spells.iter().filter(|spell| !spell.starved).count();
        _ = writeln!(
            out,
            "==> false alarms while members were paused ({stops} times) and starved ({} times)",
            self.spells.len() - stops
        );
        let columns = [
            "of stopped",
            "of starved",
            "of well ones",
            "alarms",
            "members told",
            "otherwise",
        ];
        _ = writeln!(
            out,
            "    {:6}{}",
            "",
            columns.map(|column| format!("{column:>14}")).concat()
        );
        for Cluster {
            kind,
            alarms,
            others_told,
            ..
        } in self.clusters
        {
            let of = |wanted: Option<bool>| {
                let starved =
                    |alarm: &&Alarm| alarm.spell.map(|(spell, _)| spell.starved) == wanted;
                alarms.iter().filter(starved).count()
            };
            let told: usize = alarms.iter().map(|it| it.told_by).sum();
            let figures = [
                of(Some(false)),
                of(Some(true)),
                of(None),
                alarms.len(),
                told,
                *others_told,
            ];
            _ = writeln!(
                out,
                "    {kind:6}{}",
                figures.map(|count| format!("{count:>14}")).concat()
            );
        }
        for Cluster { kind, alarms, .. } in self.clusters {
            for alarm in alarms {
                _ = writeln!(out, "    {kind:6}{alarm}");
            }
        }
        for bar in &self.bars {
            _ = writeln!(
                out,
                "==> {:12} {}",
                if bar.held { "held" } else { "DID NOT HOLD" },
                bar.what
            );
        }
        out
    }

    pub(super) fn json(&self) -> Value {
        let times = |times: &Times| json!({"first": times.first, "all": times.last});
        let alarm = |alarm: &Alarm| {
            json!({
                "member": alarm.victim,
                "judge": alarm.judge,
                "told_by": alarm.told_by,
                "judge_was_sick": alarm.judge_was_sick,
                "spell": alarm.spell.map(|(spell, after)| json!({
                    "kind": if spell.starved { "starved" } else { "stopped" },
                    "seconds": after.as_secs_f64(),
                })),
            })
        };
        let cluster = |cluster: &Cluster| {
            json!({
                "cluster": cluster.kind,
                "agents": cluster.herd.len(),
                "killed_seconds": times(&cluster.killed),
                "paused_seconds": times(&cluster.paused),
                "false_alarms": cluster.alarms.iter().map(alarm).collect::<Vec<_>>(),
                "false_alarms_otherwise": cluster.others_told,
            })
        };
        json!({
            "clusters": self.clusters.iter().map(cluster).collect::<Vec<_>>(),
            "spells": self.spells.len(),
            "bars": self.bars.iter().map(|bar| json!({"what": bar.what, "held": bar.held})).collect::<Vec<_>>(),
            "held": self.held(),
        })
    }
}

/// Whether `ours` is statistically no greater than `serfs`, allowing two standard deviations of
/// their difference.
pub(super) fn no_more(ours: usize, serfs: usize) -> bool {
    ours as f64 <= serfs as f64 + 2.0 * ((ours + serfs) as f64).sqrt()
}

fn summary(values: &[f64]) -> String {
    let least = values.iter().copied().fold(f64::INFINITY, f64::min);
    let most = values.iter().copied().fold(f64::NEG_INFINITY, f64::max);
    if values.is_empty() {
        "-".into()
    } else {
        format!("{:.3} ({least:.3} to {most:.3})", median(values))
    }
}

/// The median, or NaN if there are no values.
pub(super) fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_unstable_by(f64::total_cmp);
    match (sorted.len() / 2, sorted.len() % 2) {
        (_, _) if sorted.is_empty() => f64::NAN,
        (middle, 0) => f64::midpoint(sorted[middle - 1], sorted[middle]),
        (middle, _) => sorted[middle],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_is_in_the_middle() {
        assert!((median(&[3.0, 1.0, 2.0]) - 2.0).abs() < f64::EPSILON);
        assert!((median(&[4.0, 1.0, 2.0, 3.0]) - 2.5).abs() < f64::EPSILON);
        assert!(median(&[]).is_nan());
    }

    #[test]
    fn comparisons_tolerate_random_variation() {
        assert!(no_more(3, 3) && no_more(12, 8));
        assert!(!no_more(10, 1));
    }
}
