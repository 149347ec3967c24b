//! `cargo xtask upgrade`: upgrades a cluster from an earlier release while clients write through
//! every member, and checks that no acknowledged write is lost.

mod cluster;
mod ledger;
mod load;
#[path = "../test-support/src/loopback.rs"]
#[allow(
    dead_code,
    unreachable_pub,
    reason = "a dependency on its crate would make every task wait for tokio to compile"
)]
mod loopback;
mod outdated;
mod workload;

use self::{
    cluster::{Cluster, Setup},
    load::Load,
    workload::Workload,
};
use crate::{
    Outcome,
    arguments::Arguments,
    packages::build_agent,
    process::output_of,
    steps::{self, Step, eventually},
};
use anyhow::{Context as _, Result, ensure};
use std::{
    path::{self, PathBuf},
    process::Command,
};

const STEPS: &[Step<Options>] = &[
    ("plain", |options| upgrade(options, Setup::Plain)),
    ("init", |options| upgrade(options, Setup::Init)),
    ("recovery", upgrade_after_recovery),
];

/// The steps for a release that is too old for a rolling upgrade.
const REFUSALS: &[Step<Options>] = &[
    ("plain", |it| {
        outdated::refuse(&it.old, &it.new, Setup::Plain)
    }),
    ("init", |it| outdated::refuse(&it.old, &it.new, Setup::Init)),
];

struct Options {
    old: PathBuf,
    new: PathBuf,
    plant: Option<Workload>,
}

pub(crate) fn run(mut arguments: Arguments) -> Result<Outcome> {
    let old = arguments.value("--from", String::new())?;
    let new = arguments.value("--program", String::new())?;
    let plant = match arguments.value("--plant", String::new())?.as_str() {
        "" => None,
        name => Some(Workload::named(name)?),
    };
    let is_refused = arguments.flag("--refused");
    let steps = steps::select(if is_refused { REFUSALS } else { STEPS }, arguments)?;

    ensure!(
        !old.is_empty(),
        "name the binary of an earlier release with --from"
    );
    let old = supported(old.into())?;
    let new = supported(if new.is_empty() {
        build_agent()?
    } else {
        new.into()
    })?;
    Ok(steps::run(&steps, &Options { old, new, plant }))
}

/// Checks that a binary has the features that this task uses, and returns its absolute path.
fn supported(program: PathBuf) -> Result<PathBuf> {
    let program = path::absolute(program)?;
    output_of(Command::new(&program).arg("version"))?;
    ensure!(
        output_of(Command::new(&program).args(["help", "init"])).is_ok(),
        "{} has no `thane init`; use Thane 0.1.1 or later",
        program.display()
    );
    Ok(program)
}

fn upgrade(Options { old, new, plant }: &Options, setup: Setup) -> Result<()> {
    let mut cluster = Cluster::create(old, setup)?;
    cluster.start("abcd", old)?;
    let load = Load::start(&cluster)?;
    load.phase("all members are old", &cluster, 'a')?;

    cluster.restart("b", "TERM", new)?;
    load.phase("an old leader has a new follower", &cluster, 'a')?;
    load.verify(&cluster, *plant)?;
    cluster.start("e", new)?;
    load.phase("a new member has joined", &cluster, 'a')?;
    load.phase("a new leader has old followers", &cluster, 'b')?;
    cluster.restart("cd", "TERM", old)?;
    load.phase("old members have restarted", &cluster, 'b')?;
    cluster.restart("b", "KILL", new)?;
    load.phase("the new leader was killed", &cluster, 'c')?;
    load.verify(&cluster, None)
        .context("in the mixed cluster")?;

    cluster.restart("c", "KILL", new)?;
    load.phase("an old leader was killed and upgraded", &cluster, 'a')?;
    cluster.restart("a", "TERM", new)?;
    load.phase("only a non-voter is old", &cluster, 'c')?;
    load.verify(&cluster, None).context("with new voters")?;
    cluster.restart("d", "TERM", new)?;
    load.phase("all members are new", &cluster, 'a')?;

    // Until now, a member could have copied from its peers whatever its disk had lost.
    cluster.restart("abcde", "KILL", new)?;
    load.phase("all members were killed together", &cluster, 'b')?;
    load.verify(&cluster, None).context("after the upgrade")
}

/// Two voters and a member miss a recovery under the earlier release, and return upgraded. The voters
/// accept a write before they meet it, so the operator has to choose it.
fn upgrade_after_recovery(Options { old, new, .. }: &Options) -> Result<()> {
    const KEY: &str = "thane/consistent/owner";
    let mut cluster = Cluster::create(old, Setup::Init)?;
    let write = |cluster: &Cluster, member, value: &str| {
        let body = serde_json::json!({ "value": value }).to_string();
        eventually(|| cluster.client(member).send(&format!("PUT {KEY}"), &body))
    };
    cluster.start("abcd", old)?;
    write(&cluster, 'a', "1")?;
    cluster.stop("abcd", "TERM")?;
    cluster.recover("a", old)?;
    cluster.start("a", old)?;
    write(&cluster, 'a', "2")?;
    cluster.restart("a", "TERM", new)?;
    write(&cluster, 'a', "3")?;

    // Without the recovered voter, the old quorum confirms its own log.
    cluster.stop("a", "TERM")?;
    cluster.start("bc", new)?;
    write(&cluster, 'b', "4")?;
    cluster.start("ad", new)?;
    let recovered = eventually(|| {
        let report = cluster.client('b').call("GET thane/doctor")?.to_string();
        let (_, advice) = report
            .split_once("adopt -force ")
            .context("no advice yet")?;
        Ok(advice.split('\'').next().unwrap_or_default().to_owned())
    })?;
    let kept = eventually(|| cluster.client('b').call(&format!("GET {KEY}?raw")))?;
    ensure!(kept == 4, "the working quorum has lost its write");
    let surrender = format!("PUT thane/order/adopted/{recovered}?force");
    cluster.client('b').call(&surrender)?;
    for client in cluster.running() {
        eventually(|| {
            ensure!(
                client.call(&format!("GET {KEY}?raw"))? == 3,
                "{} reads the old log",
                client.member
            );
            Ok(())
        })?;
    }
    eventually(|| cluster.client('a').call("PUT thane/order/voters/b")).map(drop)
}
