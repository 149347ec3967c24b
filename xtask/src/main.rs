//! Development tasks: `cargo xtask TASK`.
//!
//! This binary compiles in seconds, so that the first checks of `cargo xtask test` do not wait for
//! a build. The tasks that link against Thane are in the packages `xtask-lab` and `xtask-simulate`,
//! which are built when one of their tasks is requested.

#![allow(
    clippy::print_stdout,
    reason = "development tasks print their progress"
)]

mod admin;
mod binaries;
mod compat;
mod debian;
mod fuzz;
mod image;
mod kubernetes;
mod last_release;
mod planted;
mod platforms;
mod release;
mod steps;
mod story;
mod systemd;
mod test;
mod tidy;
mod toolchain;
mod tools;
mod upgrade;

use anyhow::{Context as _, Result, bail};
use std::{env, os::unix::process::CommandExt as _, process::ExitCode};
use xtask::{Outcome, arguments, clients, packages, process, root, serf};

const HELP: &str = "\
Usage: cargo xtask TASK [OPTIONS]

  test [FILTER...]
           Runs the quick tier: formatting, tidy, doc tests, and every test that is not marked as long, including those against
           the real Serf. Installs the Debian package `serf` if it is missing. With filters, runs only the tests and checks whose
           names contain one of them, such as `thane-core/node::probing` or `clippy`.
             --all               run everything that CI runs: adds clippy, rustdoc, the long tests, third-party clients, the
                                 browser, `packages`, containers, and short runs of `chaos order` and `simulate`, and installs what
                                 they need
             --without-peers     skip the tests against Serf, and pass without them
             --jobs N            maximum number of real-time tests that run concurrently (3 per core; 2 with --all)
             --list              print each test with the tier that runs it, and run nothing

  compat   Replays all recordings of Serf and memberlist. Prints how many cases Thane matches, and which
           topics of their behavior are covered by a test or listed in COMPATIBILITY.md.
             --format=json       print machine-readable output
             --list              list all topics with their tests, without replaying anything
             --topics            check the topics only

  clients  Installs third-party Serf and Consul clients into the target directory, for the tests.
             --all               install additional clients, and run the tests of every client

  packages Checks the Python and Go clients in clients/: runs ruff, mypy, gofmt, go vet, and both test suites against real agents.
           Installs the tools into the target directory, and exits with status 77 if that fails.
             --program PATH      use this binary instead of the debug build

  image    Builds the container image thane:latest, which compose.yaml runs. Builds the base image from Debian packages,
           which requires root, and caches it.
             --base IMAGE        use this base image, such as debian:trixie-slim; requires access to a registry
             --program PATH      use this binary instead of the dist build

  story    Runs the docs/operations/docker.md walkthrough in containers: starts three members, then stops, restarts and moves one.
           Exits with status 77 if Docker, Compose or a base image is unavailable.
             --program PATH      use this binary instead of the debug build
             --prepare           only create the base image

  kubernetes [SCENARIO...]
           Starts a one-node Kubernetes cluster in private namespaces, installs the Helm chart, and runs these scenarios: access,
           upgrade, loss, scale, isolation. Requires root, apt-get and micromamba. The logs stay in target/kubernetes.
             --pause-ms N        maximum duration of a write during the rolling upgrade (500)
             --program PATH      use this binary instead of the release build

  systemd  Installs the Debian package on containers that boot systemd, follows the README, and runs the manual's units. Covers
           crashes, reloads, a reboot, an upgrade from the last release's package, and a purge. Requires root and Docker.
             --program PATH      package this binary instead of the debug build
             --from PATH         the last release's binary, for its package (the same binary)
             --keep              leave the containers running

  platforms [STEP...]
           Checks other platforms, with toolchains from rustup or else from conda-forge. Runs all steps unless some are named:
             rust-version        `cargo check` with the oldest supported Rust
             macos, windows      clippy on the agent for macOS, and `cargo check` on the libraries for Windows
             wine                the embedding example, built for Windows, in a cluster with a native agent
             demo                `thane demo` and `thane demo locks` on this machine
             armv7, arm64        a static agent under qemu-user, in clusters with native agents and Serf
             --profile NAME      Cargo profile of the ARM agents (dev)
             --program PATH      use this native binary instead of the debug build

  upgrade [plain|init] --from PATH
           Upgrades a plain cluster and one from `thane init`, with restarts, kills and changes of leader, while clients write
           through every member. Fails if an acknowledged write is lost or a workload stalls. The logs stay in target/upgrade.
             --from PATH         the binary of the last release
             --refused           instead check that the binary, of 0.1.1 to 0.1.3, is refused as a voter and as a member
             --program PATH      upgrade to this binary instead of the debug build
             --plant KIND        delete acknowledged data, so that the task must fail: causal, busy or ordered (topics),
                                 kv, consistent, counter, services or locks

  release [STEP...]
           Builds and tests the artifacts of a release, and writes them with their checksums to target/artifacts/VERSION. The steps
           are archives, debian, image, chart, python, go and crates. Testing the binaries requires Docker. Publishes nothing.
             --targets LIST      any of x86_64,arm64,armv7 (all)
             --profile NAME      Cargo profile (dist)
             --program PATH      package this static binary for the native target, instead of building one
             --tag TAG           fail unless TAG is `v` followed by the workspace's version

  tidy     Checks the source without compiling it: dependencies and their features, leftover markers, links, and the test
           names in xtask/compat.
             --bless             update the list of direct dependencies

  fuzz     Fuzzes the decoders and the core: runs libFuzzer on every target, two at a time.
           Fails on a panic, excessive memory use or a timeout, and shows how to keep the input as a test.
             --seconds N         time for each target (60)
             --target NAME       fuzz only this target
             --list              list the targets
             --input FILE        run the target on this input only, and show the result
             --keep              save a minimized corpus with the same coverage to fuzz/corpus

  swarm    Runs many agents as processes on loopback: joins them through one seed, waits until each
           lists all the others, checks that none is declared failed, and measures memory and CPU.
             --agents N          number of agents (200)
             --seconds N         time to observe the cluster (60)
             --patience N        maximum seconds to wait for full membership (120)
             --program PATH      use this binary instead of the release build, such as `serf`

  memory   Measures the memory of Thane agents and of Serf agents in clusters of the same size.
             --agents N          number of agents of each kind (50)
             --settle N          seconds to wait between full membership and measuring (20)
             --at-most RATIO     maximum memory use to pass, as a fraction of Serf's (0.5)
             --program PATH      use this binary instead of the release build

  bench [PART...]
           Runs the same workload on Thane, Serf and mixed clusters in turn, and prints medians, spread and ratios.
           Also writes them as JSON and as a page with charts. All parts together take about 20 minutes: start, join, idle, event,
           rate, query, kills, members. Requires root or unprivileged user namespaces.
             --agents N          measure only clusters of this size
             --rounds N          number of measurements per cluster
             --clusters LIST     any of serf,thane,mixed, and init for a cluster from `thane init` (the first three)
             --out DIR           directory for results.json and page.html (target/bench)
             --program PATH      use this binary instead of the release build

  bench peers
           Builds the Rust libraries foca, memberlist and chitchat, and compares Thane's core with them on the same workload.

  bench order [PART...]
           Measures total order, locks and consistent keys with three voters. Runs all parts unless some are named:
             rate                messages, puts and locks per second under 15 loads, compared with etcd
             reads               default reads per second at a non-voter, compared with Consul
             partial             reads and puts per second at a partial non-voter, compared with a full one and Consul
             locks               how soon a waiter gets a lock whose holder has died
             queue               log entries while 100 waiters pass one lock along, compared with etcd
             delete              CPU time to delete a tree of keys, at three sizes, compared with Consul
             large               restart time, longest write and memory with many or large keys, compared with etcd
             replicas            bytes that the voters send while 8 new replicas load 20 MB; same requirements as chaos
             failover            how long publishers wait when the leader is killed
             spread              how soon 50 members have a message
             backlog             how fast a late subscriber reads
             --clients N         number of concurrent clients (500)
             --seconds N         duration of each rate measurement (3)
             --keys N            size of the largest tree to delete (60000)
             --rounds N          number of rounds for failover and spread (20)
             --program PATH      use this binary instead of the release build

  bench crowd [SYSTEM...]
           Loads three voters from `thane init` with stand-in members, which each hold a session and watch some keys, and then kills
           the leader. Fails if a session is lost. The systems are thane, consul and etcd. It needs an open file limit of 32768.
             --members N         number of members (1000, and for thane also 5000)
             --watches N         number of keys that each member watches (3)
             --megabytes N       size of another application's keys (200)
             --seconds N         duration of the measurement (30)
             --program PATH      use this binary instead of the release build

  bench versus OLD
           Runs the main loads on the binary OLD and on the release build in turn, and prints the ratios of their CPU time, rates
           and idle memory. Fails if a cost has grown too much.
             --at-most RATIO     the highest acceptable ratio of a cost (1.1)
             --turns N           number of turns, of which the median counts (5)
             --seconds N         duration of each turn (1)
             --program PATH      use this binary instead of the release build

  bench edge
           Measures the bytes on a device's line and disk with the `wan` profile, next to Serf and Consul. Fails if a target is
           missed. Has the same requirements as bench, and installs VDE to delay packets.
             --seconds N         duration of each measurement (180)
             --program PATH      use this binary instead of the release build

  bench migrate
           Copies keys from real Consul to a Thane voter with `thane migrate consul-data`, and with `consul kv export` and `import`.
             --keys N            number of keys (100000)
             --program PATH      use this binary instead of the release build

  bench identity
           Compares a cluster that requires identities with one that has a gossip key: joining, idle traffic, events, failure
           detection, and the time for a revocation. Fails if a target is missed. Has the same requirements as bench.
             --agents N          size of the clusters (50)
             --joiners N         size of the clusters for the join (200)
             --rounds N          number of joins and of kills (3)
             --program PATH      use this binary instead of the release build

  bench acl
           Measures the CPU time of a cached read without a token, with rpc_auth, and with a token that has a policy.
             --rounds N          number of measurements of each kind (21)
             --program PATH      use this binary instead of the release build

  bench services
           Compares service discovery with real Consul (installed from conda-forge with micromamba): how soon other members
           learn of a new service or a killed agent, the cost of responses, and 5,000 blocking queries.
             --rounds N          number of measurements per cluster (1)
             --program PATH      use this binary instead of the release build

  bench detection
           Kills, pauses and starves members of three clusters concurrently: Serf, Thane and mixed.
           Prints how soon the first and the last member detected each failure, and which live members were declared failed.
             --agents N          number of agents in each cluster (16)
             --kills N           number of times a member is killed (8)
             --pauses N          number of times a member is paused until all others detect it (3)
             --storm N           seconds during which members are paused and starved at random (90)
             --seed N            seed for the choice of members and durations (random)
             --json FILE         also write the results as JSON
             --logs DIR          save the agents' logs
             --program PATH      use this binary instead of the release build

  bench detection hosts
           Puts each agent on its own host, and compares Thane with Serf: the milliseconds until all members know of a killed
           process, a removed container and a silent host, the false alarms during pauses and blackouts, and idle traffic.
           Fails if a target is missed. Has the same requirements as bench.
             --agents N          number of agents in each cluster (16)
             --rounds N          number of measurements of each kind of loss (7)
             --repeats N         number of times each pause and blackout is tried (3)
             --idle N            seconds during which idle traffic is measured (30)
             --seed N            seed for the choice of members (1)
             --init              give Thane the files from `thane init` instead of its default settings
             --program PATH      use this binary instead of the release build

  bench detection haproxy
           Counts the requests through HAProxy that fail when a backend's host loses power, with Thane and with real Consul.
           HAProxy uses the configuration in the manual. Has the same requirements as bench.
             --rounds N          number of power losses (7)
             --rate N            requests per second (200)
             --consul PATH       use this binary instead of installing Consul from conda-forge
             --program PATH      use this binary instead of the release build

  chaos    Runs real agents, half of them Serf, in separate network namespaces. Sends events while injecting loss, delay (if
           the kernel has netem), one-way cuts, partitions, kills and pauses, and applies the simulator's checkers.
           Requires root or unprivileged user namespaces. Leaves nothing behind, however it exits.
             --agents N          number of agents (8)
             --spell N           duration of loss, delay and one-way cuts, in seconds (40)
             --partition N       duration of a partition, in seconds (90)
             --logs DIR          save the agents' logs
             --program PATH      use this binary instead of the release build

  chaos order
           A black-box test of locks, consistent keys and total order with three voters and three non-voters. Clients use Consul's
           API, the RPC, `thane lock`, Python and Go while agents are killed, paused, cut off, overloaded, wiped, replaced and
           recovered. Each check must first catch a planted bug. Has the same requirements as chaos, and exits with status 77 if
           they are not met, or if the Python or Go client cannot run.
             --short             ten faults instead of 47, as in `test --all`
             --identity          run the agents with -identity=required
             --full              give every agent a full replica, as releases up to 0.1.3 need
             --faults LIST       only these: kill, restart, pause, suspend, isolate, cut-outbound, cut-inbound,
                                 cut-from-voters, fill-disk, hang-disk, revert-disk, wipe, replace-voter, kill-all,
                                 delete-locks, slow-line, overload, recover, mistaken-recovery
             --seconds N         repeat the faults until this much time has passed
             --patience N        maximum seconds without progress for a client or a watcher (20; 40 with --short)
             --seed N            seed for the order, targets and durations of the faults (random)
             --logs DIR          directory for the agents' logs and the history (target/chaos-order)
             --clients DIR       directory with the Python and Go clients (clients)
             --program PATH      use this binary instead of the release build

  simulate sweep
           Runs five real agents from `thane init` in virtual time, under overlapping faults, overload and an operator's commands,
           with the clients and checks of `chaos order`, and checks that no acknowledged write is lost. Stops at the first seed that
           fails. Requires Linux.
             --seeds N           number of seeds (200)
             --minutes N         start new seeds for this long, instead of counting them
             --from N            the first seed (0)
             --twice             run each seed in two processes, and fail if the runs differ
             --keep-going        continue after a failure
             --lines             put shops on slow lines instead, and check their traffic, data and locks
             --jobs N            number of seeds that run concurrently (one per core)

  simulate seed N [--lines]
           Repeats one seed, prints its faults and commands, and writes the agents' log and the clients' history to target/simulate.

  planted [BUG...]
           Runs the sweep against each bug in xtask/simulate/planted.patch, and fails if it misses one. Uses the last commit.
             --seeds N           number of seeds for each bug (50)

  simulate budgets [PART...]
           Measures the costs of members and voters in virtual time, and compares them with xtask/simulate/budgets.txt. A part is
           a cluster size (25, 50 or 100) or the name of a scenario. Runs all parts unless some are named.
             --bless             record the measured values
             --jobs N            number of parts that run concurrently (one per core)

  simulate guarantees
           Checks what works during a partition or an outage. `simulate guarantee NAME` repeats one check, and writes the agents' log.
  simulate measure PART
           Measures one part, and writes the agents' log to target/simulate.
             --seed N            use another seed, to see how much a value varies (0)

  soak     Runs three voters and a worker with identities, ACLs, locks and backups, while short-lived members with new names
           join, write, and leave or are killed. Prints the slope of memory, disk, idle traffic, table sizes and the cost of a
           join. Fails if an acknowledged write is lost, a backup fails, or more than 5% of the requests of one kind fail.
           Has the same requirements as chaos. The agents' logs stay in target/soak.
             --minutes N         duration, rounded up to whole rounds of about two minutes (60)
             --visitors N        maximum number of short-lived members per round (60)
             --program PATH      use this binary instead of the release build

  calibrate
           Measures a cluster of real agents, simulates the same cluster, and reports the difference.
             --agents N          number of agents (50)
             --kills N           number of members to kill, and to freeze, five at a time (150)
             --events N          number of user events to send (40)
             --within PERCENT    maximum difference allowed (15)
             --seed N            seed for the choice of members (random)
             --logs DIR          save the agents' logs
             --program PATH      use this binary instead of the release build
";

fn main() -> ExitCode {
    xtask::main(run)
}

fn run(mut arguments: arguments::Arguments) -> Result<Outcome> {
    let Some(chore) = arguments.chore() else {
        eprint!("{HELP}");
        bail!("no task given");
    };
    match chore.as_str() {
        "test" => test::run(arguments),
        "compat" => compat::run(arguments),
        "clients" => clients::run(arguments),
        "packages" => packages::run(arguments),
        "image" => image::run(arguments),
        "kubernetes" => kubernetes::run(arguments),
        "systemd" => systemd::run(arguments),
        "platforms" => platforms::run(arguments),
        "planted" => planted::run(arguments),
        "release" => release::run(arguments),
        "upgrade" => upgrade::run(arguments),
        "tidy" => tidy::run(arguments),
        "fuzz" => fuzz::run(arguments),
        "story" => story::run(arguments),
        "swarm" | "memory" | "bench" | "chaos" | "soak" | "calibrate" => exec_lab(),
        "simulate" => exec_simulate(),
        "help" | "-h" | "--help" => {
            print!("{HELP}");
            Ok(Outcome::Held)
        }
        unknown => {
            eprint!("{HELP}");
            bail!("unknown task `{unknown}`");
        }
    }
}

/// Replaces this process with `xtask-lab`, which is optimized so that the load generator is not the
/// bottleneck.
fn exec_lab() -> Result<Outcome> {
    let mut lab = process::cargo();
    lab.args(["run", "--package=xtask-lab", process::OPTIMIZED]);
    if env::args().any(|argument| argument == "crowd") {
        // The stand-in members run the library and TLS.
        lab.arg("--profile=simulation");
    }
    // The load generator, and its client for etcd.
    let hot = ["xtask-lab", "h2", "http"];
    lab.args(hot.map(|name| format!("--config=profile.dev.package.{name}.opt-level=2")));
    lab.arg("--").args(env::args_os().skip(1));
    Err(lab.exec()).context("cannot start cargo")
}

/// Replaces this process with `xtask-simulate`, in which the agents are optimized too.
fn exec_simulate() -> Result<Outcome> {
    let mut simulate = process::cargo();
    simulate.args(["run", "--package=xtask-simulate", "--profile=simulation"]);
    simulate.arg("--").args(env::args_os().skip(2));
    Err(simulate.exec()).context("cannot start cargo")
}
