//! Unmodified third-party Serf and Consul clients, tested against Thane's agent.
//! `cargo xtask clients` installs them into the target directory, and `cargo xtask test --all` runs
//! that first.

#![cfg(unix)]
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

#[path = "../support/mod.rs"]
mod support;

mod acl;
mod alerts;
mod balancers;
mod browser;
mod consul;
mod firewall;
mod fixtures;
mod migration;
mod nginx;
mod nomad;
mod page;
mod patroni;
mod prometheus;
mod resolvers;
mod vault;

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::LazyLock;

use tempfile::{TempDir, tempdir};
use thane_test_support::skip;

use fixtures::{Agent, Site};
use support::loopback::Block;
use support::manual::blocks;
use support::{Reaped, program, thane, wait_for};

/// Lists the clients that could not be installed. Their tests are skipped.
const WITHOUT_CLIENTS: &str = "THANE_WITHOUT_CLIENTS";

/// Returns the directory in which a client is installed, or `None` if its tests should be skipped.
fn installed(client: &str) -> Option<PathBuf> {
    let without = std::env::var(WITHOUT_CLIENTS).unwrap_or_default();
    if without.split(',').any(|name| name == client) {
        skip(&format!("the client `{client}` could not be installed"));
        return None;
    }
    let folder = PathBuf::from(env!("CARGO_TARGET_TMPDIR"))
        .parent()
        .unwrap()
        .join("clients")
        .join(client);
    assert!(
        folder.is_dir(),
        "{} is missing: run `cargo xtask clients`, or skip it with {WITHOUT_CLIENTS}={client}",
        folder.display()
    );
    Some(folder)
}

/// Agent alpha, which has a token, and beta, which has joined it. Both are killed on drop.
struct Cluster {
    host: String,
    beta: Reaped,
    _alpha: Reaped,
    _folder: TempDir,
}

const ALPHA_RPC: u16 = 7373;
const BETA_RPC: u16 = 7374;

impl Cluster {
    fn start(last: u8) -> Self {
        static BLOCK: LazyLock<Block> = LazyLock::new(Block::take);
        let host = BLOCK.address(last).to_string();
        let folder = tempdir().unwrap();
        let config = folder.path().join("alpha.json");
        std::fs::write(
            &config,
            r#"{"rpc_auth": "sesame", "tags": {"role": "web"}}"#,
        )
        .unwrap();
        let agent = |name: &str, gossip: u16, rpc: u16, more: &[String]| {
            let mut command = program();
            command.args([
                "agent",
                "-profile=local",
                "-ephemeral",
                &format!("-node={name}"),
            ]);
            command.args([
                format!("-bind={host}:{gossip}"),
                format!("-rpc-addr={host}:{rpc}"),
            ]);
            Reaped(command.args(more).stdout(Stdio::null()).spawn().unwrap())
        };
        let alpha = agent(
            "alpha",
            7946,
            ALPHA_RPC,
            &[format!("-config-file={}", config.display())],
        );
        let join = [
            format!("-retry-join={host}:7946"),
            "-retry-interval=1s".to_owned(),
        ];
        let beta = agent("beta", 7947, BETA_RPC, &join);
        let env = BTreeMap::from([("SERF_RPC_ADDR".to_owned(), format!("{host}:{BETA_RPC}"))]);
        wait_for("two members", || {
            let answer = thane(&["members", "-status=alive"], &env);
            if answer.stdout.lines().count() == 2 {
                Ok(())
            } else {
                Err(answer.stdout)
            }
        });
        Self {
            host,
            beta,
            _alpha: alpha,
            _folder: folder,
        }
    }
}

/// Runs a client, and checks that it exits successfully.
fn check(client: &mut Command) {
    let mut client = Reaped(client.spawn().unwrap());
    assert_eq!(
        client.exit_code(),
        Some(0),
        "the client failed; see its standard error"
    );
}

#[test]
fn the_python_package_serfclient_works_unmodified() {
    let Some(package) = installed("serfclient") else {
        return;
    };
    let mut cluster = Cluster::start(1);
    let script =
        PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/clients/serfclient_check.py");
    check(
        Command::new("python3")
            .arg("-B")
            .arg(script)
            .args([&cluster.host, &ALPHA_RPC.to_string(), &BETA_RPC.to_string()])
            .env("PYTHONPATH", package),
    );
    assert_eq!(
        cluster.beta.exit_code(),
        Some(0),
        "the client made beta leave"
    );
}

/// The page's first Python example connects, and each later example builds on it.
#[test]
fn the_python_programs_of_the_manual_work() {
    let Some(package) = installed("serfclient") else {
        return;
    };
    let cluster = Cluster::start(4);
    let env = BTreeMap::from([(
        "SERF_RPC_ADDR".to_owned(),
        format!("{}:{BETA_RPC}", cluster.host),
    )]);
    assert_eq!(
        thane(&["topics", "create", "deploys"], &env).exit_code,
        Some(0)
    );
    let page = include_str!("../../../../docs/reference/rpc.md");
    let programs = blocks(page, "python");
    let (first, others) = programs.split_first().unwrap();
    let agent = format!("host=\"{}\", port={BETA_RPC}", cluster.host);
    let first = first.replace("host=\"127.0.0.1\", port=7373", &agent);
    assert!(first.contains(&agent) && others.len() == 3, "{programs:?}");
    for (program, wanted) in others
        .iter()
        .zip(["beta b'v2 is out'", "blue", "there is no topic"])
    {
        let mut python = Command::new("python3");
        python
            .args(["-B", "-c", &format!("{first}{program}")])
            .env("PYTHONPATH", &package);
        let mut python = Reaped(python.stdout(Stdio::piped()).spawn().unwrap());
        let mut lines = BufReader::new(python.0.stdout.take().unwrap())
            .lines()
            .map_while(Result::ok);
        assert!(
            lines.any(|line| line.contains(wanted)),
            "{wanted:?} is not printed by {program}"
        );
    }
}

#[test]
fn the_python_package_py_consul_works_unmodified() {
    let Some(package) = installed("py-consul") else {
        return;
    };
    let mut agent = Agent::start(71, &["-node=a", "-tag=rack=r1"]);
    let site = Site::start(72, "one");
    let script = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/clients/py_consul_check.py");
    let mut python = Command::new("python3");
    python
        .arg("-B")
        .arg(script)
        .args([&agent.host, "8500", &site.address()])
        .env("PYTHONPATH", package);
    check(&mut python);
    assert_eq!(
        agent.process.exit_status().code(),
        Some(0),
        "the client made the agent leave"
    );
}

#[test]
fn the_rust_crate_serf_rpc_works_unmodified() {
    let Some(folder) = installed("serf-rpc") else {
        return;
    };
    let cluster = Cluster::start(2);
    let rpc = format!("{}3:{BETA_RPC}", cluster.host.strip_suffix('2').unwrap());
    let mut six = program();
    six.args([
        "agent",
        "-profile=local",
        "-node=six",
        "-bind=[::1]:0",
        &format!("-rpc-addr={rpc}"),
    ]);
    let mut six = Reaped(six.stdout(Stdio::null()).spawn().unwrap());
    let env = BTreeMap::from([("SERF_RPC_ADDR".to_owned(), rpc.clone())]);
    wait_for("an agent with an IPv6 address", || {
        let answer = thane(&["members"], &env);
        if answer.exit_code == Some(0) {
            Ok(())
        } else {
            Err(answer.stdout)
        }
    });
    let guarded = format!("{}:{ALPHA_RPC}", cluster.host);
    check(Command::new(folder.join("debug/serf-rpc-check")).args([guarded, rpc]));
    assert_eq!(six.exit_code(), Some(0), "the client made the agent leave");
}
