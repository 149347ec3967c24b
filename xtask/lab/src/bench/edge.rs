//! `cargo xtask bench edge`: what a device's line and disk carry, next to Serf and Consul.
//!
//! Each figure has a cluster on a network of its own, and all run concurrently. The first three hosts
//! are the data center, and a figure is the mean of the other hosts.

mod cluster;

use self::cluster::{Cluster, Programs, Situation, System};
use super::lan;
use crate::{Outcome, arguments::Arguments, clients, namespaces, order, process, serf};
use anyhow::{Context as _, Result, ensure};
use std::{
    env,
    fmt::Write as _,
    fs,
    path::Path,
    thread::{self, sleep},
    time::{Duration, Instant},
};

/// The time from the last join until traffic is measured. The agents of a new cluster keep comparing
/// their lists of admitted members for three minutes.
const SETTLE: Duration = Duration::from_secs(210);
const SECONDS_PER_MONTH: f64 = 30.0 * 86_400.0;

#[derive(Debug)]
struct Row {
    situation: Situation,
    label: &'static str,
    /// The most that Thane should need on the line.
    line_target: Option<f64>,
    /// The same for the disk, which is only shown if it has a target.
    disk_target: Option<f64>,
}

const ROWS: [Row; 7] = [
    Row {
        situation: Situation::Idle,
        label: "an idle member (B/s)",
        line_target: Some(150.0),
        disk_target: None,
    },
    Row {
        situation: Situation::Mobile,
        label: "the same, with round trips of 80 to 400 ms (B/s)",
        line_target: Some(200.0),
        disk_target: None,
    },
    Row {
        situation: Situation::WithoutUdp,
        label: "an idle member on a network without UDP (B/s)",
        line_target: None,
        disk_target: None,
    },
    Row {
        situation: Situation::Watcher,
        label: "an idle member that watches a key (B/s)",
        line_target: Some(350.0),
        disk_target: None,
    },
    Row {
        situation: Situation::Gateway,
        label: "an idle site of one gateway (B/s)",
        line_target: Some(300.0),
        disk_target: None,
    },
    Row {
        situation: Situation::Write,
        label: "a write of 100 bytes that reaches everyone (B)",
        line_target: Some(2000.0),
        disk_target: Some(1000.0),
    },
    Row {
        situation: Situation::SharedKey,
        label: "a change of a shared key, at each site (B)",
        line_target: Some(3000.0),
        disk_target: None,
    },
];

/// Bytes on a device's line and on its disk.
#[derive(Debug, Clone, Copy, Default)]
struct Cost {
    line: f64,
    disk: f64,
}

pub(super) fn run(mut arguments: Arguments) -> Result<Outcome> {
    let window = Duration::from_secs(arguments.value("--seconds", 180)?);
    let program = arguments.value("--program", String::new())?;
    arguments.finish()?;
    ensure!(window.as_secs() >= 10, "--seconds must be at least 10");
    if let Some([thane, serf, consul]) = namespaces::programs().as_deref() {
        return compare(
            Programs {
                thane,
                serf,
                consul,
            },
            window,
        );
    }

    if !namespaces::are_available() {
        return Ok(Outcome::Unavailable);
    }
    for (tool, package) in [
        ("vde_switch", "vde-switch"),
        ("wirefilter", "vde-wirefilter"),
        ("nft", "nftables"),
    ] {
        let is_there = process::find(tool).is_some() || serf::install(package)?;
        ensure!(
            is_there,
            "`{tool}` is missing; install the package `{package}`"
        );
    }
    let serf = serf::find_or_install()?.context("`serf` is missing; put it on the PATH")?;
    let consul = match process::find("consul") {
        Some(consul) => consul,
        None => clients::program("consul")?.context("`consul` is missing; put it on the PATH")?,
    };
    let programs = [order::program(&program)?, serf, consul];
    namespaces::run(&programs, env::args().skip(1))
}

fn compare(programs: Programs<'_>, window: Duration) -> Result<Outcome> {
    lan::prepare()?;
    // Writes to a file system in memory would not be counted.
    let directory = std::path::absolute(process::target_folder())?.join("bench-edge");
    _ = fs::remove_dir_all(&directory);
    let minutes = (SETTLE + 2 * window).as_secs().div_ceil(60) + 1;
    println!(
        "==> about {minutes} minutes; the logs are in {}",
        directory.display()
    );

    let costs = thread::scope(|scope| {
        let mut number = 0;
        let runs = ROWS.each_ref().map(|row| {
            System::ALL.map(|system| {
                number += 1;
                let directory = directory.join(format!("{system:?}-{:?}", row.situation));
                let situation = row.situation;
                let run =
                    move || measure(programs, (system, situation), number, &directory, window);
                system.supports(situation).then(|| scope.spawn(run))
            })
        });
        runs.map(|row| {
            row.map(|run| {
                run.map(|run| {
                    run.join()
                        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
                })
            })
        })
    });

    println!(
        "{:52}{:>9}{:>9}{:>9}{:>9}{:>12}",
        "", "Thane", "Serf", "Consul", "target", "MB a month"
    );
    let mut has_held = true;
    for (row, costs) in ROWS.iter().zip(costs) {
        let costs = costs.into_iter().map(Option::transpose);
        let costs: Vec<_> = costs.collect::<Result<_>>().context(row.label)?;
        let monthly = row.situation.write_period().is_none();
        has_held &= print_row(row.label, &costs, |it| it.line, row.line_target, monthly);
        if row.disk_target.is_some() {
            has_held &= print_row(
                "the same, on the disk (B)",
                &costs,
                |it| it.disk,
                row.disk_target,
                false,
            );
        }
    }
    Ok(Outcome::held_if(has_held))
}

/// Returns whether Thane's figure, which is the first, meets the target.
fn print_row(
    label: &str,
    costs: &[Option<Cost>],
    figure: fn(Cost) -> f64,
    target: Option<f64>,
    is_rate: bool,
) -> bool {
    let mut text = format!("{label:52}");
    let figures = costs.iter().map(|cost| cost.map(figure));
    for number in figures.chain([target]) {
        let shown = number.map_or_else(|| "-".to_owned(), |it| format!("{it:.0}"));
        _ = write!(text, "{shown:>9}");
    }
    let thane = figure(costs[0].unwrap_or_default());
    if is_rate {
        _ = write!(text, "{:>12.0}", thane * SECONDS_PER_MONTH / 1e6);
    }
    println!("{text}");
    target.is_none_or(|target| thane <= target)
}

/// Returns the cost of an idle second, or of one write.
fn measure(
    programs: Programs<'_>,
    (system, situation): (System, Situation),
    network: u8,
    directory: &Path,
    window: Duration,
) -> Result<Cost> {
    let cluster = Cluster::start(programs, system, situation, network, directory)
        .with_context(|| format!("cannot start {system:?}"))?;
    sleep(SETTLE);
    let quiet = cost_per_second(&cluster, || {
        sleep(window);
        Ok(())
    })?;
    let Some(period) = situation.write_period() else {
        return Ok(quiet);
    };

    let began = Instant::now();
    let busy = cost_per_second(&cluster, || {
        for number in 0..window.div_duration_f64(period) as u32 {
            cluster.write(number)?;
            sleep((began + period * (number + 1)).saturating_duration_since(Instant::now()));
        }
        Ok(())
    })?;
    Ok(Cost {
        line: (busy.line - quiet.line) * period.as_secs_f64(),
        disk: (busy.disk - quiet.disk).max(0.0) * period.as_secs_f64(),
    })
}

fn cost_per_second(cluster: &Cluster<'_>, work: impl FnOnce() -> Result<()>) -> Result<Cost> {
    let began = Instant::now();
    let before = cluster.cost()?;
    work()?;
    let after = cluster.cost()?;
    let seconds = began.elapsed().as_secs_f64();
    // A cluster that has fallen apart would look cheap.
    cluster.ensure_whole()?;
    Ok(Cost {
        line: (after.line - before.line) / seconds,
        disk: (after.disk - before.disk) / seconds,
    })
}
