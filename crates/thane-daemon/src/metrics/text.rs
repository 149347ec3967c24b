//! A writer for Prometheus' text exposition format, version 0.0.4.

use std::fmt::{Display, Write as _};

/// Label names with their values.
pub(super) type Labels<'a> = [(&'a str, &'a str)];

/// The observations of one histogram.
#[derive(Debug, Default)]
pub(super) struct Histogram {
    count: u64,
    sum: f64,
    /// The cumulative count of each bucket.
    buckets: Vec<u64>,
}

impl Histogram {
    /// Adds `count` observations whose sum is `value`. `bounds` are the buckets' upper bounds, and
    /// must be the same in every call.
    pub(super) fn observe(&mut self, bounds: &[f64], value: f64, count: u64) {
        self.count += count;
        self.sum += value;
        self.buckets.resize(bounds.len(), 0);
        for (bucket, bound) in self.buckets.iter_mut().zip(bounds) {
            *bucket += if value <= *bound { count } else { 0 };
        }
    }
}

/// A page of metrics.
#[derive(Debug, Default)]
pub(super) struct Text(String);

impl Text {
    pub(super) fn into_string(self) -> String {
        self.0
    }

    /// Writes a gauge without labels.
    pub(super) fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.family(name, "gauge", help, [([], value)]);
    }

    /// Writes a counter without labels.
    pub(super) fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.family(name, "counter", help, [([], value)]);
    }

    /// Writes a gauge with one label.
    pub(super) fn labelled(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        values: &[(&str, impl Display)],
    ) {
        self.family(
            name,
            "gauge",
            help,
            values
                .iter()
                .map(|(which, value)| ([(label, *which)], value)),
        );
    }

    /// Writes a metric family, or nothing if it has no samples.
    pub(super) fn family<'a>(
        &mut self,
        name: &str,
        kind: &str,
        help: &str,
        samples: impl IntoIterator<Item = (impl AsRef<Labels<'a>>, impl Display)>,
    ) {
        for (number, (labels, value)) in samples.into_iter().enumerate() {
            if number == 0 {
                self.heading(name, kind, help);
            }
            self.sample(name, labels.as_ref(), value);
        }
    }

    /// Writes one histogram of a family whose [heading](Self::heading) has been written.
    pub(super) fn histogram(
        &mut self,
        name: &str,
        labels: &Labels<'_>,
        bounds: &[f64],
        histogram: &Histogram,
    ) {
        let bucket_name = format!("{name}_bucket");
        let bounds = bounds
            .iter()
            .map(ToString::to_string)
            .chain(["+Inf".to_owned()]);
        let counts = histogram.buckets.iter().copied().chain([histogram.count]);
        for (bound, count) in bounds.zip(counts) {
            self.sample(&bucket_name, &[labels, &[("le", &bound)]].concat(), count);
        }
        self.sample(&format!("{name}_sum"), labels, histogram.sum);
        self.sample(&format!("{name}_count"), labels, histogram.count);
    }

    pub(super) fn heading(&mut self, name: &str, kind: &str, help: &str) {
        // Writing to a String cannot fail.
        _ = write!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}\n");
    }

    fn sample(&mut self, name: &str, labels: &Labels<'_>, value: impl Display) {
        self.0.push_str(name);
        for (number, (label, text)) in labels.iter().enumerate() {
            _ = write!(
                self.0,
                "{}{label}=\"{}\"",
                if number == 0 { '{' } else { ',' },
                escaped(text)
            );
        }
        _ = writeln!(
            self.0,
            "{} {value}",
            if labels.is_empty() { "" } else { "}" }
        );
    }
}

fn escaped(text: &str) -> String {
    text.replace('\\', "\\\\")
        .replace('"', "\\\"")
        .replace('\n', "\\n")
}
