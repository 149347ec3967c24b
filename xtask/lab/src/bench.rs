//! `cargo xtask bench`: runs the same workloads on Thane, Serf and mixed clusters.
//!
//! The clusters take turns, so that a temporary slowdown of the machine affects them equally. They
//! run in private network and PID namespaces, which keeps other traffic out of the loopback
//! counters and leaves nothing behind.

mod compare;
mod detection;
mod edge;
mod figures;
mod identity;
mod lan;
mod migrate;
mod page;
mod parts;
mod rpc;
mod services;
mod table;

use crate::{
    Outcome,
    arguments::Arguments,
    process::{self, cargo, find, succeeds, tied_to_us},
    serf, swarm,
};
use anyhow::{Context as _, Result, bail, ensure};
use figures::Kind;
use parts::Part;
use std::{
    collections::BTreeSet,
    env,
    path::{Path, PathBuf},
    process::Command,
};

/// Set once the task is inside its namespaces. Contains the paths of the binaries to use.
const INSIDE: &str = "THANE_BENCH_PROGRAMS";

/// The command-line options.
#[derive(Debug)]
struct Wishes {
    parts: BTreeSet<Part>,
    kinds: Vec<Kind>,
    /// Restricts the run to clusters of this size.
    agents: Option<usize>,
    /// Overrides the number of rounds for each part.
    rounds: Option<usize>,
    /// The directory for the results.
    out: PathBuf,
}

pub(crate) fn run(mut arguments: Arguments) -> Result<Outcome> {
    if arguments.is_next("detection") {
        arguments.chore();
        return detection::run(arguments);
    }
    if arguments.is_next("edge") {
        arguments.chore();
        return edge::run(arguments);
    }
    if arguments.is_next("order") {
        arguments.chore();
        return crate::order::bench::run(arguments);
    }
    if arguments.is_next("crowd") {
        arguments.chore();
        return crate::order::bench::crowd::run(arguments);
    }
    if arguments.is_next("versus") {
        arguments.chore();
        return crate::order::bench::versus::run(arguments);
    }
    if arguments.is_next("identity") {
        arguments.chore();
        return identity::run(arguments);
    }
    if arguments.is_next("acl") {
        arguments.chore();
        return services::acl::run(arguments);
    }
    if arguments.is_next("migrate") {
        arguments.chore();
        return migrate::run(arguments);
    }
    if arguments.is_next("services") {
        arguments.chore();
        return services::run(arguments);
    }
    if arguments.is_next("peers") {
        arguments.chore();
        let program: &str = if arguments.is_next("kv") {
            arguments.chore();
            "kv"
        } else {
            "peers"
        };
        arguments.finish()?;
        let mut command = cargo();
        command.args([
            "run",
            "--release",
            "--manifest-path",
            "benches/peers/Cargo.toml",
            "--bin",
            program,
        ]);
        return Ok(Outcome::held_if(succeeds(&mut command)?));
    }
    let all = env::args().skip(2);
    let agents = arguments.value("--agents", 0)?;
    let rounds = arguments.value("--rounds", 0)?;
    let clusters = arguments.value("--clusters", "serf,thane,mixed".to_owned())?;
    let out = arguments.value("--out", process::target_folder().join("bench"))?;
    let program = arguments.value("--program", String::new())?;
    let mut parts = BTreeSet::new();
    while let Some(word) = arguments.word() {
        parts.insert(Part::named(&word)?);
    }
    arguments.finish()?;
    if parts.is_empty() {
        parts.extend(Part::ALL);
    }
    let kinds: Vec<Kind> = clusters
        .split(',')
        .map(Kind::named)
        .collect::<Result<_>>()?;
    let agents = Some(agents).filter(|count| *count > 0);
    let rounds = Some(rounds).filter(|count| *count > 0);
    let wishes = Wishes {
        parts,
        kinds,
        agents,
        rounds,
        out,
    };
    if let Some(programs) = env::var_os(INSIDE) {
        let programs: Vec<PathBuf> = env::split_paths(&programs).collect();
        let [serf, thane] = &programs[..] else {
            bail!("{INSIDE} must contain two paths")
        };
        return compare::run(serf, thane, &wishes);
    }
    println!("==> finding Serf for the comparison");
    let serf = serf::find_or_install()?
        .context("`serf` is not installed, and is required for the comparison")?;
    for (tool, package) in [
        ("ip", "iproute2"),
        ("nft", "nftables"),
        ("unshare", "util-linux"),
    ] {
        ensure!(
            find(tool).is_some() || serf::install(package)?,
            "`{tool}` is missing; install the package `{package}`"
        );
    }
    let thane = if program.is_empty() {
        swarm::build_release()?
    } else {
        find(&program)
            .with_context(|| format!("cannot find the binary `{program}`"))?
            .canonicalize()?
    };
    inside(&[serf, thane], all)
}

/// Runs this binary again with the same arguments, in new namespaces.
fn inside(programs: &[PathBuf], arguments: impl Iterator<Item = String>) -> Result<Outcome> {
    let apart = |mut command: Command| -> Result<Command> {
        // Without root, use a user namespace if the kernel allows it.
        if !serf::is_root()? {
            command.args(["--user", "--map-root-user"]);
        }
        command.args([
            "--net",
            "--pid",
            "--fork",
            "--mount-proc",
            "--kill-child",
            "--",
        ]);
        Ok(command)
    };
    process::succeeds_quietly(apart(Command::new("unshare"))?.arg("true"))
        .context("the benchmark requires root, or a kernel that allows user namespaces")?;
    // `unshare` dies with this process, and takes the namespace's first process with it.
    let mut command = apart(tied_to_us(Path::new("unshare")))?;
    command
        .arg(env::current_exe()?)
        .arg("bench")
        .args(arguments);
    command.env(INSIDE, env::join_paths(programs)?);
    Ok(Outcome::held_if(succeeds(&mut command)?))
}
