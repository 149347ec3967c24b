//! Plots as SVG.

use crate::bench::{
    figures::{Figure, Figures, Kind},
    table::{name, short},
};
use std::fmt::Write as _;

/// The width of all plots in SVG units. The page scales them to fit.
const WIDTH: f64 = 960.0;
const ROW: f64 = 20.0;
/// The left and right edges of the plot area. Labels are to its left.
const LEFT: f64 = 320.0;
const RIGHT: f64 = 800.0;

/// Plots each figure's improvement over Serf, on a logarithmic scale.
pub(super) fn overview(figures: &Figures) -> String {
    let good = |figure: &Figure, kind| {
        let ratio = figure.ratio(kind).filter(|ratio| *ratio > 0.0)?;
        Some(if figure.what.more_is_better {
            ratio
        } else {
            1.0 / ratio
        })
    };
    let rows: Vec<(&Figure, [Option<f64>; 2])> = figures
        .iter()
        .map(|figure| {
            (
                figure,
                [good(figure, Kind::Mixed), good(figure, Kind::Thane)],
            )
        })
        .filter(|(_, good)| good.iter().any(Option::is_some))
        .collect();
    if rows.is_empty() {
        return String::new();
    }
    // Extend the axis to whole powers of two.
    let powers = || {
        rows.iter()
            .flat_map(|(_, good)| good.iter().flatten())
            .map(|it| it.log2())
    };
    let least = powers().fold(-1.0, f64::min).floor();
    let most = powers().fold(1.0, f64::max).ceil();
    let x = |power: f64| LEFT + (power - least) / (most - least) * (RIGHT - LEFT);
    let height = (rows.len() as f64 + 1.5) * ROW;
    let mut out = open(height);
    let mut power = least;
    while power <= most {
        let class = if power == 0.0 { " class=\"one\"" } else { "" };
        _ = writeln!(
            out,
            "<line x1=\"{0:.1}\" x2=\"{0:.1}\" y1=\"{ROW}\" y2=\"{height}\"{class}/>",
            x(power)
        );
        let times = if power < 0.0 {
            format!("1/{}", power.abs().exp2())
        } else {
            power.exp2().to_string()
        };
        text(&mut out, x(power), ROW * 0.6, "middle", "soft", &times);
        power += 1.0;
    }
    for (row, (figure, good)) in rows.iter().enumerate() {
        let y = (row as f64 + 1.9) * ROW;
        text(
            &mut out,
            LEFT - 12.0,
            y + 4.0,
            "end",
            "",
            &format!("{} {}", figure.what.part.name(), name(figure)),
        );
        for (kind, good) in [Kind::Mixed, Kind::Thane].into_iter().zip(good) {
            if let Some(good) = good {
                dot(
                    &mut out,
                    x(good.log2()),
                    y,
                    5.0,
                    &class(kind),
                    &format!("{}: {}", kind.name(), short(*good)),
                );
            }
        }
    }
    for (at, kind) in [Kind::Thane, Kind::Mixed].into_iter().enumerate() {
        let y = (at as f64 + 1.9) * ROW;
        dot(&mut out, RIGHT + 40.0, y, 5.0, &class(kind), kind.name());
        text(&mut out, RIGHT + 52.0, y + 4.0, "start", "", kind.name());
    }
    out + "</svg>\n"
}

/// Plots all samples of one figure, with one row per cluster and a bar at the median.
pub(super) fn strip(figure: &Figure) -> String {
    let most = figure
        .samples
        .values()
        .flatten()
        .copied()
        .fold(f64::MIN_POSITIVE, f64::max);
    let x = |value: f64| LEFT + value / most * (RIGHT - LEFT);
    let mut out = open((figure.samples.len() as f64 + 0.6) * ROW);
    text(&mut out, 0.0, ROW * 0.9, "start", "", &name(figure));
    for (row, (kind, samples)) in figure.samples.iter().enumerate() {
        let y = (row as f64 + 0.7) * ROW;
        let class = class(*kind);
        text(&mut out, LEFT - 12.0, y + 4.0, "end", "soft", kind.name());
        _ = writeln!(
            out,
            "<line x1=\"{LEFT}\" x2=\"{RIGHT}\" y1=\"{y:.1}\" y2=\"{y:.1}\"/>"
        );
        for sample in samples {
            dot(
                &mut out,
                x(*sample),
                y,
                4.0,
                &format!("sample {class}"),
                &short(*sample),
            );
        }
        if let Some(summary) = figure.summary(*kind) {
            let at = x(summary.median) - 1.5;
            _ = writeln!(
                out,
                "<rect x=\"{at:.1}\" y=\"{:.1}\" width=\"3\" height=\"14\" class=\"{class}\"/>",
                y - 7.0
            );
            text(
                &mut out,
                RIGHT + 12.0,
                y + 4.0,
                "start",
                "",
                &short(summary.median),
            );
        }
    }
    out + "</svg>\n"
}

fn open(height: f64) -> String {
    format!("<svg viewBox=\"0 0 {WIDTH} {height}\" role=\"img\">\n")
}

fn class(kind: Kind) -> String {
    kind.name().to_lowercase()
}

fn text(out: &mut String, x: f64, y: f64, anchor: &str, class: &str, text: &str) {
    _ = writeln!(
        out,
        "<text x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"{anchor}\" class=\"{class}\">{text}</text>"
    );
}

/// Draws a dot with a tooltip.
fn dot(out: &mut String, x: f64, y: f64, radius: f64, class: &str, title: &str) {
    _ = writeln!(
        out,
        "<circle cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"{radius}\" \
         class=\"{class}\"><title>{title}</title></circle>"
    );
}
