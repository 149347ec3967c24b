//! `thane sim compare`: compares two settings over the same seeds.

use thane_cli::encoding::Format;
use thane_sim::lab::{Comparison, Setup, html, text};
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output};

use super::run::{Runs, begun, setup_failure, with_argument, with_runs, with_setup};

pub(super) fn flags() -> FlagSet {
    with_runs(with_setup(FlagSet::new(
        "sim compare [flags] A B",
        "Compare two configurations using the same seeds",
        "Simulates two configurations with the same seeds, and compares their measurements. The \
         flags apply to both. A and B\n\
         specify the differences: each is a scenario, a file, a comma-separated list of KEY=VALUE \
         pairs, or - for no change.",
    )))
    .example("thane sim compare -scenario crash -seeds 5 - suspicion_mult=2")
    .example("thane sim compare -scenario lossy detector=serf detector=thane")
    .example("thane sim compare -html both.html today.toml tomorrow.toml")
}

pub(super) fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let [a, b] = parsed.args() else {
        return Err(Failure::Usage("Specify two configurations, A and B."));
    };
    let base = begun(&parsed.without_args())?;
    let side = |argument: &str| {
        let setup = match argument {
            "-" => base.clone(),
            other => with_argument(base.clone(), other)?,
        };
        setup.complete().map_err(|wrong| setup_failure(&wrong))?;
        Ok::<_, Failure>(setup)
    };
    let setup_a = side(a)?;
    let setup_b = side(b)?;
    let runs = Runs::of(parsed)?;
    for setup in [&setup_a, &setup_b] {
        runs.at_once(setup)?;
    }
    let command = command(&base, a, b, &runs);
    if runs.format == Format::Text {
        output.line(&format!("A: {} nodes: {}", setup_a.nodes, setup_a.title()))?;
        output.line(&format!("B: {} nodes: {}", setup_b.nodes, setup_b.title()))?;
        output.line(&format!("{}: {command}", runs.seeds_text()))?;
    }
    let a = runs.study(&setup_a, "A: ")?;
    if a.is_interrupted(runs.count()) {
        return Err(stopped());
    }
    let both = Comparison {
        a,
        b: runs.study(&setup_b, "B: ")?,
    };
    if both.b.reports.is_empty() {
        return Err(stopped());
    }
    runs.page.write(|| html::comparison_page(&both, &command))?;
    match runs.format {
        Format::Json => output.json(&both.document(&command))?,
        Format::Text => print_result(&both, &command, output)?,
    }
    Ok(())
}

fn command(base: &Setup, a: &str, b: &str, runs: &Runs) -> String {
    let shared = [base.arguments(), runs.arguments()].join(" ");
    let quoted = |side: &str| {
        if side.contains(' ') {
            format!("'{side}'")
        } else {
            side.to_owned()
        }
    };
    format!(
        "thane sim compare {} {} {}",
        shared.trim(),
        quoted(a),
        quoted(b)
    )
}

fn stopped() -> Failure {
    Failure::new("Interrupted before both configurations were measured.")
}

fn print_result(both: &Comparison, command: &str, output: &mut Output) -> CommandResult {
    for (name, study) in [("A", &both.a), ("B", &both.b)] {
        output.line("")?;
        for finding in text::findings(study) {
            output.line(&format!("{name}: {finding}"))?;
        }
    }
    output.line("")?;
    output.line(&text::comparison(both))?;
    output.line("")?;
    output.line(&format!("To run it again: {command}"))?;
    Ok(())
}
