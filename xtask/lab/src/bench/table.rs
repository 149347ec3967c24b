//! Formats the figures as a table for a terminal.

use super::figures::{Figure, Figures, Kind, Summary};
use std::fmt::Write as _;

/// The widths of the name, cluster and ratio columns.
const NAME: usize = 38;
const CLUSTER: usize = 26;
const RATIO: usize = 12;

pub(super) fn table(figures: &Figures) -> String {
    let is_measured = |kind: &Kind| figures.iter().any(|it| it.summary(*kind).is_some());
    let kinds: Vec<_> = Kind::ALL.into_iter().filter(is_measured).collect();
    let compared = || kinds.iter().copied().filter(|kind| *kind != Kind::Serf);

    let mut out = String::from("==> medians (minimum to maximum), and their ratios to Serf's\n");
    _ = write!(out, "    {:NAME$}", "");
    for kind in &kinds {
        _ = write!(out, "{:>CLUSTER$}", kind.name());
    }
    for kind in compared() {
        _ = write!(out, "{:>RATIO$}", format!("{}/Serf", kind.name()));
    }
    out.push('\n');
    let mut part = None;
    for figure in figures.iter() {
        if part.replace(figure.what.part) != Some(figure.what.part) {
            _ = writeln!(out, "{}", figure.what.part.name());
        }
        _ = write!(out, "    {:NAME$}", name(figure));
        for &kind in &kinds {
            let summary = figure.summary(kind).map_or_else(|| "-".to_owned(), summary);
            _ = write!(out, "{summary:>CLUSTER$}");
        }
        for kind in compared() {
            let ratio = figure
                .ratio(kind)
                .map_or_else(|| "-".to_owned(), |ratio| format!("{ratio:.2}"));
            _ = write!(out, "{ratio:>RATIO$}");
        }
        out.push('\n');
    }
    out
}

/// A figure's label, with its unit.
pub(super) fn name(figure: &Figure) -> String {
    let what = figure.what;
    match figure.agents {
        1 => format!("{}, {}", what.name, what.unit),
        agents => format!("{agents}: {}, {}", what.name, what.unit),
    }
}

fn summary(summary: Summary) -> String {
    let Summary {
        median,
        least,
        most,
    } = summary;
    format!("{} ({} to {})", short(median), short(least), short(most))
}

/// Formats a number with three significant digits.
pub(super) fn short(value: f64) -> String {
    match value.abs() {
        size if size >= 99.95 => format!("{value:.0}"),
        size if size >= 9.995 => format!("{value:.1}"),
        size if size >= 0.1 || size == 0.0 => format!("{value:.2}"),
        _ => format!("{value:.3}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_three_significant_digits() {
        assert_eq!(
            [0.0123, 0.5, 9.999, 12.34, 99.99, 12_345.6].map(short),
            ["0.012", "0.50", "10.0", "12.3", "100", "12346"]
        );
    }
}
