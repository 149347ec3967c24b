//! The figures that must stay flat, and their slopes.

use super::{
    agent::{Agent, Site},
    workload::wait_until_loaded,
};
use crate::costs::own_memory_kib;
use anyhow::Result;
use http::Method;
use std::{
    collections::BTreeMap,
    fmt::Write as _,
    fs,
    os::unix::fs::MetadataExt as _,
    path::Path,
    thread,
    time::{Duration, Instant},
};

/// The numbers of the members that measure a join start here, far above those of the other
/// visitors.
const FIRST_PROBE: u32 = 1 << 22;
/// Gauges with one of these words in their name are not the size of a table.
const NOT_SIZES: [&str; 8] = [
    "seconds", "_max_", "raft", "lamport", "revision", "build", "view", "score",
];

const MEMORY: &str = "memory, kB";
const DISK: &str = "disk, kB";
const TRAFFIC: &str = "idle traffic, bytes/s";
const JOIN_BYTES: &str = "join: received, kB";

/// Values by the name of their figure.
pub(super) type Sample = BTreeMap<String, f64>;

/// Measures the idle cluster for the given time, and then lets one more member join.
pub(super) fn sample(site: &Site, agents: &[Agent], round: u32, idle: Duration) -> Result<Sample> {
    let scrape = || agents.iter().map(Metrics::of).collect::<Result<Vec<_>>>();
    let before = scrape()?;
    thread::sleep(idle);
    let after = scrape()?;
    let mut sample = Sample::new();
    for (agent, (before, after)) in agents.iter().zip(before.iter().zip(&after)) {
        let sent = after.bytes("sent") - before.bytes("sent");
        for (figure, value) in [
            (MEMORY, own_memory_kib(agent.pid())? as f64 * 1.024),
            (DISK, disk_usage(&agent.directory.join("data")) as f64 / 1e3),
            (TRAFFIC, sent / (after.at - before.at).as_secs_f64()),
        ] {
            sample.insert(format!("{figure}: {}", agent.name), value);
        }
    }
    sample.extend(
        after[0]
            .sizes()
            .map(|(name, value)| (format!("table: {name}"), value)),
    );

    let started = Instant::now();
    let probe = site.start_visitor(FIRST_PROBE + round)?;
    wait_until_loaded(&probe)?;
    sample.insert(
        "join: time, ms".to_owned(),
        started.elapsed().as_secs_f64() * 1e3,
    );
    // Older messages and signing keys arrive after the member is ready.
    thread::sleep(Duration::from_secs(3));
    sample.insert(
        JOIN_BYTES.to_owned(),
        Metrics::of(&probe)?.bytes("received") / 1e3,
    );
    sample.insert(
        "join: memory, kB".to_owned(),
        own_memory_kib(probe.pid())? as f64 * 1.024,
    );
    probe.api(Method::POST, "leave", "")?;
    probe.discard()?;
    Ok(sample)
}

/// Summarizes a sample with the highest value of each main figure.
pub(super) fn headline(sample: &Sample) -> String {
    let highest = |figure| {
        let values = sample.iter().filter(|(name, _)| name.starts_with(figure));
        values.map(|(_, value)| *value).fold(0.0, f64::max)
    };
    let [memory, disk, traffic, join] = [MEMORY, DISK, TRAFFIC, JOIN_BYTES].map(highest);
    format!(
        "memory {memory:.0} kB, disk {disk:.0} kB, idle {traffic:.0} bytes/s, join {join:.0} kB"
    )
}

/// The bytes that the files below a path occupy. Files may disappear meanwhile.
fn disk_usage(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries
            .flatten()
            .map(|entry| disk_usage(&entry.path()))
            .sum(),
        Err(_) => fs::metadata(path).map_or(0, |file| file.blocks() * 512),
    }
}

/// An agent's Prometheus metrics.
#[derive(Debug)]
struct Metrics {
    text: String,
    at: Instant,
}

impl Metrics {
    fn of(agent: &Agent) -> Result<Self> {
        Ok(Self {
            text: agent.http(Method::GET, "/metrics", "")?,
            at: Instant::now(),
        })
    }

    /// The sum of a metric over all its labels.
    fn sum(&self, name: &str) -> f64 {
        let series = self.text.lines().filter_map(|line| line.strip_prefix(name));
        let series = series.filter(|rest| rest.starts_with([' ', '{']));
        series
            .filter_map(|rest| rest.rsplit(' ').next()?.parse::<f64>().ok())
            .sum()
    }

    fn bytes(&self, direction: &str) -> f64 {
        ["packet", "stream"]
            .iter()
            .map(|kind| self.sum(&format!("thane_{kind}_bytes_{direction}_total")))
            .sum()
    }

    fn sizes(&self) -> impl Iterator<Item = (&str, f64)> {
        let gauges = self
            .text
            .lines()
            .filter_map(|line| line.strip_prefix("# TYPE ")?.strip_suffix(" gauge"));
        let sizes = gauges.filter(|name| !NOT_SIZES.iter().any(|word| name.contains(word)));
        sizes
            .map(|name| (name, self.sum(name)))
            .filter(|(_, value)| *value > 1.0)
    }
}

/// Each figure's values, with the minute of their sample.
#[derive(Debug, Default)]
pub(super) struct Figures(BTreeMap<String, Vec<(f64, f64)>>);

impl Figures {
    pub(super) fn add(&mut self, minute: f64, sample: Sample) {
        for (name, value) in sample {
            self.0.entry(name).or_default().push((minute, value));
        }
    }

    /// Returns a table of the samples that were taken after this minute.
    pub(super) fn report(&self, warm_up: f64) -> String {
        let title = format!("after a warm-up of {warm_up:.0} min");
        let mut text = format!(
            "\n{title:52} {:>9} {:>9} {:>9} {:>9}\n",
            "first", "last", "slope/h", "% of mean"
        );
        for (name, points) in &self.0 {
            let points = &points[points.partition_point(|(minute, _)| *minute < warm_up)..];
            let (Some((_, first)), Some((_, last))) = (points.first(), points.last()) else {
                continue;
            };
            _ = write!(text, "{name:52} {first:9.0} {last:9.0}");
            if let Some((mean, per_minute)) = fit(points) {
                _ = write!(
                    text,
                    " {:+9.0} {:+9.1}",
                    60.0 * per_minute,
                    100.0 * 60.0 * per_minute / mean
                );
            }
            text.push('\n');
        }
        text
    }
}

/// Returns the mean of the values and the slope of the least-squares line, or `None` for fewer than
/// two points.
fn fit(points: &[(f64, f64)]) -> Option<(f64, f64)> {
    let mean =
        |of: &dyn Fn(&(f64, f64)) -> f64| points.iter().map(of).sum::<f64>() / points.len() as f64;
    let mean_x = mean(&|(x, _)| *x);
    let mean_y = mean(&|(_, y)| *y);
    let slope = mean(&|(x, y)| (x - mean_x) * (y - mean_y)) / mean(&|(x, _)| (x - mean_x).powi(2));
    (points.len() > 1).then_some((mean_y, slope))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slope_needs_two_points() {
        assert_eq!(
            fit(&[(1.0, 10.0), (2.0, 12.0), (3.0, 14.0)]),
            Some((12.0, 2.0))
        );
        assert_eq!(fit(&[(1.0, 10.0)]), None);
    }

    #[test]
    fn sizes_are_summed_over_their_labels() {
        let text = "# TYPE keys gauge\nkeys{view=\"a\"} 2\nkeys{view=\"b\"} 3\nkeys_total 9\n# \
                    TYPE age_seconds gauge\nage_seconds 7";
        let metrics = Metrics {
            text: text.to_owned(),
            at: Instant::now(),
        };
        assert_eq!(metrics.sizes().collect::<Vec<_>>(), [("keys", 5.0)]);
    }
}
