//! `cargo xtask chaos order`: a black-box test of locks, consistent keys and total order.
//!
//! Each agent runs in its own network namespace ([`cluster`]). The clients of [`xtask_workload`] run
//! at every agent, while one fault after another is injected and repaired ([`faults`], [`lines`],
//! [`recovery`]). Before the first fault, each check has to catch a bug that is [`planted`] in the
//! clients.

mod cluster;
mod faults;
mod lines;
mod preload;
mod recovery;

use self::{
    cluster::{AGENTS, Cluster},
    faults::{Fault, Kind, Role},
};
use super::{VOTERS, runtime};
use crate::{Outcome, arguments::Arguments, herd::name, namespaces, process::target_folder};
use anyhow::{Context as _, Result};
use std::{
    collections::BTreeMap,
    env, fs,
    path::{Path, PathBuf},
    time::{Duration, Instant, SystemTime},
};
use thane_sim::SimRng;
use xtask_workload::{
    checks::{self, Check, report},
    history::History,
    holders::Programs,
    ledger::Ledger,
    planted,
    workload::{Processes, Setup, Workload},
};

#[derive(Debug)]
struct Options {
    seed: u64,
    /// The faults of one round.
    plan: Vec<(Kind, Role)>,
    /// Rounds are repeated until this time has passed.
    duration_min: Duration,
    /// The upper limit for a fault's random duration. A fault lasts longer if a client has not made
    /// progress yet.
    hold_max: Duration,
    /// Maximum time that a client may go without progress, and that a watcher may lag.
    patience: Duration,
    /// The pause between two requests of a client. It is longer with `--short`, whose debug agents
    /// share the CPU with other tests.
    pause: Duration,
    /// The pause between two rounds of a writer or a session user. It is longer than the other one,
    /// because most rounds write 20 kB that every agent has to apply.
    round_pause: Duration,
    /// The lease of a holder. The faults with holders last most of a lease, so `--short` uses less
    /// than the clients' default.
    lease: Duration,
    logs: PathBuf,
    /// The directory with the Python and Go clients.
    clients: PathBuf,
    has_identities: bool,
    /// Whether no agent is partial, which older releases require.
    are_all_full: bool,
}

impl Options {
    fn has_holders(&self) -> bool {
        self.plan.iter().any(|(kind, _)| kind.has_holders())
    }
}

pub(crate) fn run(mut arguments: Arguments) -> Result<Outcome> {
    let is_short = arguments.flag("--short");
    let kinds = arguments.value("--faults", String::new())?;
    let mut plan = if is_short {
        faults::SHORT_PLAN.to_vec()
    } else {
        faults::full_plan()
    };
    if !kinds.is_empty() {
        let kinds: Vec<_> = kinds.split(',').map(Kind::named).collect::<Result<_>>()?;
        plan = faults::full_plan()
            .into_iter()
            .filter(|(kind, _)| kinds.contains(kind))
            .collect();
    }
    let random = SystemTime::UNIX_EPOCH
        .elapsed()
        .unwrap_or_default()
        .subsec_nanos()
        .into();
    let options = Options {
        seed: arguments.value("--seed", random)?,
        plan,
        duration_min: Duration::from_secs(arguments.value("--seconds", 0)?),
        hold_max: Duration::from_secs(if is_short { 2 } else { 8 }),
        patience: Duration::from_secs(
            arguments.value("--patience", if is_short { 40 } else { 20 })?,
        ),
        pause: Duration::from_millis(if is_short { 400 } else { 100 }),
        round_pause: Duration::from_millis(if is_short { 6000 } else { 1500 }),
        lease: Duration::from_secs(if is_short { 9 } else { 15 }),
        clients: arguments.value("--clients", PathBuf::from("clients"))?,
        has_identities: arguments.flag("--identity"),
        are_all_full: arguments.flag("--full"),
        logs: arguments.value("--logs", target_folder().join("chaos-order"))?,
    };
    let program = arguments.value("--program", String::new())?;
    arguments.finish()?;
    if let Some([program]) = namespaces::programs().as_deref() {
        return runtime()?.block_on(test(program, &options));
    }
    if !namespaces::are_available() {
        return Ok(Outcome::Unavailable);
    }
    let program = super::program(&program)?;
    let mut missing = Vec::new();
    if options.has_holders() {
        Programs::build(&options.clients, &options.logs)?;
        missing = Programs::find(&program, &options.clients, &options.logs).missing();
    }

    let outcome = namespaces::run(&[program], env::args().skip(1))?;
    if missing.is_empty() {
        return Ok(outcome);
    }
    println!("NOT RUN: {}", missing.join("; "));
    Ok(match outcome {
        Outcome::Held => Outcome::Unavailable,
        other => other,
    })
}

async fn test(program: &Path, options: &Options) -> Result<Outcome> {
    let Options {
        seed,
        patience,
        logs,
        ..
    } = options;
    println!(
        "==> {VOTERS} voters and {} non-voters; seed {seed}; logs in {}",
        AGENTS - VOTERS,
        logs.display()
    );
    let mut cluster = Cluster::start(program, options).await?;
    let setup = Setup {
        processes: Some(Processes {
            programs: Programs::find(program, &options.clients, logs),
            directory: cluster.scratch_directory(),
            log: logs.join(cluster::JOBS_LOG),
        }),
        agents: cluster.agents.clone(),
        prefix: "chaos".to_owned(),
        patience: *patience,
        pause: options.pause,
        round_pause: options.round_pause,
        lease: options.lease,
        bug: None,
    };

    println!("==> planted bugs");
    let all_caught = planted::prove_checks(&setup).await?;

    println!("==> faults");
    let mut ledger = Ledger::start(&cluster.agents, 2 * options.pause).await?;
    let recovers = |(kind, _): &(Kind, _)| matches!(kind, Kind::Recover | Kind::MistakenRecovery);
    if options.plan.iter().any(recovers) {
        ledger.allow_jumps();
    }
    let workload = Workload::start(setup).await?;
    let mut fired: BTreeMap<_, _> = options.plan.iter().map(|(kind, _)| (*kind, 0)).collect();
    let completed = inject_all(&mut cluster, &workload, options, &mut fired).await;
    let history = workload.finish().await;
    fs::write(logs.join("history"), history.to_string()).context("cannot save the history")?;

    println!("==> checks");
    let mut held = all_caught & report_checks(&history, options);
    let (acknowledged, violations) = ledger.finish(*patience).await;
    held &= report(
        &format!("all members have the same order ({acknowledged} messages)"),
        &violations,
    );
    held &= report(
        "the agents survive each fault",
        &Vec::from_iter(completed.err().map(|error| format!("{error:#}"))),
    );
    let counts: Vec<_> = fired
        .iter()
        .map(|(kind, count)| format!("{} {count}", kind.name()))
        .collect();
    let idle = fired.iter().filter(|(_, count)| **count == 0);
    let idle: Vec<_> = idle
        .map(|(kind, _)| format!("`{}` never took effect", kind.name()))
        .collect();
    held &= report(
        &format!("each fault took effect ({})", counts.join(", ")),
        &idle,
    );
    Ok(Outcome::held_if(held))
}

/// Runs the plan in random order, and counts the faults of each kind that demonstrably took effect.
async fn inject_all(
    cluster: &mut Cluster,
    workload: &Workload,
    options: &Options,
    fired: &mut BTreeMap<Kind, usize>,
) -> Result<()> {
    let started = Instant::now();
    let mut rng = SimRng::new(options.seed, "faults", 0);
    loop {
        let mut remaining = options.plan.clone();
        while !remaining.is_empty() {
            let (kind, role) = remaining.swap_remove(rng.below(remaining.len()));
            let mut fault = Fault::draw(kind, role, cluster, &mut rng);
            let hold = rng.span(options.hold_max / 4, options.hold_max);
            let took_effect = inject(cluster, workload, &mut fault, hold)
                .await
                .with_context(|| fault.to_string())?;
            *fired.entry(kind).or_default() += usize::from(took_effect);
        }
        if started.elapsed() >= options.duration_min {
            return Ok(());
        }
    }
}

/// Injects one fault, repairs it, and waits until the cluster has recovered. Returns whether the
/// fault took effect.
async fn inject(
    cluster: &mut Cluster,
    workload: &Workload,
    fault: &mut Fault,
    hold: Duration,
) -> Result<bool> {
    let served = fault.served();
    // A job that is running when its agent fails must be stopped before the lock passes on. An
    // agent with a hung disk or a full line keeps its lock, so its job would never end.
    let is_delayed = fault.kind.delays_requests();
    let keeps_lock = served.contains(&fault.target) || fault.kind == Kind::HangDisk || is_delayed;
    let pin = if keeps_lock {
        None
    } else {
        Some(workload.pin_job(fault.target).await?)
    };
    let holders = if fault.kind.has_holders() {
        Some(workload.start_holders(fault.target).await?)
    } else {
        None
    };

    let began = workload.now();
    fault.inject(cluster).await?;
    let served_jobs = if is_delayed { &[] } else { &served[..] };
    let during = workload
        .observe(format!("during {fault}"), &served, served_jobs, hold)
        .await;
    if let Some(holders) = &holders {
        holders
            .put_to_test(&cluster.agents[fault.healthy()], began)
            .await?;
        workload.wait_for_renewal(fault.target).await;
    }
    if fault.kind == Kind::Overload {
        workload.wait_for_doubt(fault.target, began).await;
    }
    // The watchers that miss this write have to catch up without being woken by another one.
    let missed = workload.announce(&served).await;
    let took_effect = fault.has_taken_effect(cluster).await?;
    drop(holders);
    fault.repair(cluster).await?;
    drop(pin);

    let everyone: Vec<_> = (0..AGENTS).collect();
    let after = workload
        .observe(
            format!("after {fault}"),
            &everyone,
            &everyone,
            Duration::ZERO,
        )
        .await;
    cluster.settle().await?;
    workload.wait_for_watchers(missed).await;
    workload
        .wait_for_watchers(workload.announce(&everyone).await)
        .await;
    println!(
        "    {:>5.1} s  {:<42} requests stall for {:>4.1} s, and {:>4.1} s after the repair; the \
         leader is {}",
        began.as_secs_f64(),
        fault.to_string(),
        during.as_secs_f64(),
        after.as_secs_f64(),
        name(cluster.leader()),
    );
    Ok(took_effect)
}

fn report_checks(history: &History, options: &Options) -> bool {
    let mut held = true;
    for check in Check::ALL {
        if check.needs_holders() && !options.has_holders() {
            println!(
                "    skipped {} (none of the faults has holders)",
                check.claim()
            );
            continue;
        }
        let (count, unit) = check.examined(history);
        let mut violations = check.violations(history, options.patience);
        if count == 0 {
            violations.push(format!("the history has no {unit} to check"));
        }
        held &= report(&format!("{} ({count} {unit})", check.claim()), &violations);
    }
    let excused = checks::excused_losses(history);
    if excused > 0 {
        println!(
            "    note    {excused} holders lost their lock while their agent responded too slowly"
        );
    }
    held
}
