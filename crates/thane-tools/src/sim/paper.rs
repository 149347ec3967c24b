//! `thane sim paper`: reproduces published experiments, and prints the results next to the
//! published figures.

use serde::Serialize;
use thane_cli::encoding::{FORMAT, Format, with_format};
use thane_cli::progress::Progress;
use thane_sim::papers::{Options, PAPERS, Paper, PaperTable};
use thane_term::format::for_terminal;
use thane_term::goflags::{FlagError, FlagSet, Parsed, nearest};
use thane_term::output::{CommandResult, Failure, Output};

use super::asked::{BASE, THREADS, number, threads};

thane_term::flags! {
    REPEATS: i64 = "repeats",
    FULL: bool = "full",
}

pub(super) fn flags() -> FlagSet {
    let flags = FlagSet::new(
        "sim paper [flags] [NAME]",
        "Reproduce published experiments and compare the results",
        "Reproduces a published experiment with the same code that an agent runs, and prints the \
         results next to the paper's\n\
         figures. Without a name, lists the papers. This validates the simulator: its results for \
         other rules can be trusted\n\
         only if the original rules give the published results.",
    );
    with_format(flags)
        .flag_or(
            REPEATS,
            1,
            "Number of runs per table cell, each with a different seed.",
        )
        .flag(
            FULL,
            "Run all of the paper's table cells and repetitions. This can take hours.",
        )
        .flag(
            BASE,
            "Base number from which the seeds are generated. Change it to get different seeds.",
        )
        .flag(THREADS, "Number of parallel runs; 0 means one per CPU.")
        .example("thane sim paper swim")
        .example("thane sim paper -format json lifeguard")
}

/// The output of `-format json`.
#[derive(Serialize)]
struct Document<'a> {
    paper: &'a str,
    citation: &'a str,
    base: u64,
    tables: Vec<PaperTable>,
}

pub(super) fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let Some((name, rest)) = parsed.args().split_first() else {
        return list(parsed, output);
    };
    let paper = PAPERS
        .iter()
        .find(|paper| paper.name == name)
        .ok_or_else(|| no_such(name))?;
    if rest.is_empty() {
        return one(paper, parsed, output);
    }
    // Accept flags after the name too, as in `thane sim paper swim -full`.
    match flags().parse(rest) {
        Ok(late)
            if late.args().is_empty()
                && parsed
                    .first_set(&[&FORMAT, &REPEATS, &FULL, &BASE, &THREADS])
                    .is_none() =>
        {
            one(paper, &late, output)
        }
        Ok(_) => Err(Failure::new(
            "Specify exactly one paper, and put the flags before its name.",
        )),
        Err(FlagError::Help) => Err(Failure::NothingToDo),
        Err(error) => Err(Failure::with_hint(
            error,
            "'thane sim paper -h' lists the flags.",
        )),
    }
}

fn no_such(name: &str) -> Failure {
    let meant = nearest(name, PAPERS.iter().map(|paper| paper.name));
    let meant = meant.map_or_default(|near| format!("; did you mean '{near}'?"));
    Failure::with_hint(
        format!("Unknown paper '{}'{meant}", for_terminal(name)),
        "Run 'thane sim paper' to list the papers.",
    )
}

fn list(parsed: &Parsed, output: &mut Output) -> CommandResult {
    #[derive(Serialize)]
    struct Listed {
        name: &'static str,
        citation: &'static str,
    }
    let papers: Vec<_> = PAPERS
        .iter()
        .map(|paper| Listed {
            name: paper.name,
            citation: paper.citation,
        })
        .collect();
    match Format::of(parsed)? {
        Format::Json => output.json(&papers)?,
        Format::Text => {
            let width = papers
                .iter()
                .map(|paper| paper.name.len())
                .max()
                .unwrap_or(0);
            for paper in papers {
                output.line(&format!("{:<width$}  {}", paper.name, paper.citation))?;
            }
        }
    }
    Ok(())
}

fn one(paper: &Paper, parsed: &Parsed, output: &mut Output) -> CommandResult {
    let format = Format::of(parsed)?;
    let threads = threads(parsed)?.get();
    let options = Options {
        repeats: number(parsed, REPEATS)?.clamp(1, 100_000) as usize,
        full: parsed[FULL],
        threads,
        base: number(parsed, BASE)?,
    };
    let progress = Progress::start(&format!("{}: starting", paper.name));
    let tables = (paper.run)(&options, &|done, all| {
        progress.note(&format!("{done} of {all} runs"));
    });
    drop(progress);
    if format == Format::Json {
        let document = Document {
            paper: paper.name,
            citation: paper.citation,
            base: options.base,
            tables,
        };
        output.json(&document)?;
        return Ok(());
    }
    output.line(&format!("{}\n", paper.citation))?;
    for table in tables {
        output.line(&table.text())?;
    }
    let full = if options.full { " -full" } else { "" };
    let repeats = options.repeats;
    let base = options.base;
    output.line(&format!(
        "To run it again: thane sim paper -repeats {repeats} -base {base}{full} {}",
        paper.name
    ))?;
    Ok(())
}
