//! Development tasks: `cargo xtask CHORE`.
//!
//! This binary compiles in seconds, so that the first checks of `cargo xtask test` do not wait for a build. The tasks that
//! link against Thane are in the package `xtask-lab`, which is built when one of them is requested.

#![allow(clippy::print_stdout, reason = "a chore talks to the person who runs it")]

mod binaries;
mod compat;
mod fuzz;
mod image;
mod story;
mod test;
mod tidy;

use anyhow::{Context as _, Result, bail};
use std::{env, os::unix::process::CommandExt as _, process::ExitCode};
use xtask::{Outcome, arguments, clients, process, root, serf};

const HELP: &str = "\
Usage: cargo xtask CHORE [OPTIONS]

  test [FILTER...]
           Runs the quick tier: formatting, tidy, doc tests, and every test that is not marked as long, including those against
           the real Serf. Installs the Debian package `serf` if it is missing. With filters, runs only the tests and checks whose
           names contain one of them, such as `thane-core/node::probing` or `clippy`.
             --all               run everything that CI runs: adds clippy, rustdoc, the long tests, third-party clients, the
                                 browser, containers and a short `chaos order`, and installs what they need
             --without-peers     skip the tests against Serf, and pass without them
             --jobs N            maximum number of real-time tests that run concurrently (3 per core; 2 with --all)
             --list              print each test with the tier that runs it, and run nothing

  compat   Replays everything that was recorded of Serf and memberlist, and prints how much of it Thane
           answers the same, and which topics of their behaviour have a test or a line in COMPATIBILITY.md.
             --format=json       for programs
             --list              all topics with their tests, without replaying anything
             --topics            check the topics only

  clients  Puts programs that others wrote for Serf and Consul into the target folder, for the tests.
             --all               more of them, and run the tests of all

  image    Builds the container image thane:latest, which compose.yaml runs. Makes its base of Debian's packages, which needs root,
           and keeps it.
             --base IMAGE        another base, such as debian:trixie-slim, where a registry can be reached
             --program PATH      another program than the dist build

  story    Tells the story of docs/operations/docker.md with real containers: three members up, one stopped, failed, started again, moved.
           Exits with status 77 if Docker, Compose or a base image is unavailable.
             --program PATH      another program than the debug build
             --prepare           only create the base image

  tidy     Checks the source without compiling it: dependencies and their features, leftover markers, links, and the test
           names in xtask/compat.
             --bless             write the list of direct dependencies as it is now

  fuzz     Looks for bytes that break a decoder or the core: libFuzzer on every target, two at a time.
           Fails on a panic, too much memory, or an input that takes too long, and says how to keep it.
             --seconds N         how long for each target (60)
             --target NAME       only this one
             --list              names the targets
             --input FILE        give the target this input only, and show what happens
             --keep              put the fewest inputs that reach all that was reached into fuzz/corpus

  swarm    Runs many agents as processes on loopback: joins them through one seed, waits until each
           knows all, watches that none is reported failed, and measures memory and CPU.
             --agents N          how many (200)
             --seconds N         how long to watch (60)
             --patience N        seconds until full membership at most (120)
             --program PATH      another program than the release build, such as `serf`

  memory   Measures the memory of Thane agents and of Serf agents in clusters of the same size.
             --agents N          how many of each (50)
             --settle N          seconds to wait between full membership and measuring (20)
             --at-most RATIO     the share of Serf's memory to pass with (0.5)
             --program PATH      another program than the release build

  bench [PART...]
           Has clusters of Thane, of Serf and of both do the same work in turn, and prints medians, spread and ratios.
           Writes them as JSON and as a page with plots, too. All parts together take some 20 minutes: start, join, idle, event,
           rate, query, kills, members. Needs root, or a kernel that lets users make namespaces.
             --agents N          only the clusters of this size
             --rounds N          how often each cluster is measured
             --clusters LIST     of serf,thane,mixed (all)
             --out FOLDER        where results.json and page.html go (target/bench)
             --program PATH      another program than the release build

  bench peers
           Has Thane's core do the same work as other libraries in Rust: foca, memberlist, chitchat. Builds these first.

  bench order [PART...]
           Measures total order, locks and consistent keys with three voters. Runs all parts unless some are named:
             rate                messages per second, compared with etcd
             reads               default reads per second at a non-voter, compared with Consul
             locks               lock and unlock cycles per second, compared with etcd
             queue               log entries while 100 waiters pass one lock along, compared with etcd
             delete              CPU time to delete a tree of keys, at three sizes, compared with Consul
             replicas            bytes that the voters send while 8 new replicas load 20 MB; needs what chaos needs
             failover            how long publishers wait when the leader is killed
             spread              how soon 50 members have a message
             backlog             how fast a late subscriber reads
             --clients N         number of concurrent clients (500)
             --seconds N         duration of each rate measurement (10)
             --keys N            size of the largest tree to delete (60000)
             --rounds N          how often leaders are killed, and messages spread (20)
             --program PATH      another program than the release build

  bench services
           Measures services found through Thane beside real Consul (from conda-forge, by micromamba): how soon others know of a new one and of
           a killed agent, what answers cost, and 5,000 clients that wait.
             --rounds N          how often each cluster is measured (1)
             --program PATH      another program than the release build

  bench detection
           Kills, stops and starves members of three clusters at the same time: Serf's, Thane's, and one of both.
           Prints how soon the first and the last member knew, and which members that live were told failed.
             --agents N          how many in each (16)
             --kills N           how often one is killed (8)
             --pauses N          how often one is stopped until all know (3)
             --storm N           seconds in which members are stopped and starved at random (90)
             --seed N            which members, and for how long (changes each time)
             --json FILE         write the results as JSON, too
             --logs FOLDER       keep what all agents log
             --program PATH      another program than the release build

  chaos    Real agents, half of them Serf's, each in a network namespace of its own: loss, delay where the kernel has netem,
           one-way cuts, partitions, kills, stops; events are sent meanwhile. The simulator's checkers look on. Needs root,
           or a kernel that lets users make namespaces; whatever ends it, nothing stays behind.
             --agents N          how many (8)
             --spell N           seconds that loss, delay and one-way cuts last (40)
             --partition N       seconds that a partition lasts (90)
             --logs FOLDER       keep what all agents log
             --program PATH      another program than the release build

  chaos order
           A black-box test of locks, consistent keys and total order with three voters and three non-voters. Clients use Consul's
           API, the RPC and `thane lock` while agents are killed, paused, cut off, wiped and replaced. Each check must first catch
           a planted bug. Needs what chaos needs, and otherwise exits with status 77.
             --short             seven faults instead of 29, as in `test --all`
             --faults LIST       only these: kill, restart, pause, isolate, cut-outbound, cut-inbound, cut-from-voters,
                                 fill-disk, wipe, replace-voter, kill-all
             --seconds N         repeat the faults until this much time has passed
             --patience N        maximum seconds without progress for a client or a watcher (20; 40 with --short)
             --seed N            the order, targets and durations of the faults (changes each time)
             --logs FOLDER       where the agents' logs and the history go (target/chaos-order)
             --program PATH      another program than the release build

  calibrate
           Measures a cluster of real agents, simulates the same, and says how far apart they are.
             --agents N          how many (50)
             --kills N           how many members are killed, five at a time (150)
             --events N          how many user events are sent (40)
             --within PERCENT    how far apart they may be (15)
             --seed N            which members (changes each time)
             --logs FOLDER       keep what all agents log
             --program PATH      another program than the release build
";

fn main() -> ExitCode {
    xtask::main(run)
}

fn run(mut arguments: arguments::Arguments) -> Result<Outcome> {
    let Some(chore) = arguments.chore() else {
        eprint!("{HELP}");
        bail!("say which chore to run");
    };
    match chore.as_str() {
        "test" => test::run(arguments),
        "compat" => compat::run(arguments),
        "clients" => clients::run(arguments),
        "image" => image::run(arguments),
        "tidy" => tidy::run(arguments),
        "fuzz" => fuzz::run(arguments),
        "story" => story::run(arguments),
        "swarm" | "memory" | "bench" | "chaos" | "calibrate" => exec_lab(),
        "help" | "-h" | "--help" => {
            print!("{HELP}");
            Ok(Outcome::Held)
        }
        unknown => {
            eprint!("{HELP}");
            bail!("there is no chore `{unknown}`");
        }
    }
}

/// Replaces this process with `xtask-lab`, which is optimized so that the load generator is not the bottleneck.
fn exec_lab() -> Result<Outcome> {
    let mut lab = process::cargo();
    lab.args(["run", "--package=xtask-lab", process::OPTIMIZED]);
    // The load generator, and its client for etcd.
    lab.args(
        ["xtask-lab", "h2", "http"].map(|name| format!("--config=profile.dev.package.{name}.opt-level=2")),
    );
    lab.arg("--").args(env::args_os().skip(1));
    Err(lab.exec()).context("cannot start cargo")
}
