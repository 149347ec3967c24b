//! Three voters and some non-voters in a private network namespace, where a firewall can cut one
//! voter from the other two.
//!
//! All agents share the loopback interface, on which a source address does not identify the sender.
//! Each agent therefore runs with its own group ID, and the rules match on the group that owns a
//! socket.

use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use thane_test_support::{forward_skips, skip};

use crate::fixtures::{Agent, Folder, get};
use crate::support::manual::own_host;
use crate::support::{program, thane, wait_for};

/// Set for a test that runs inside its namespace.
const INSIDE: &str = "THANE_TEST_NAMESPACE";
const VOTERS: usize = 3;
/// The last byte of the first agent's address.
const FIRST_HOST: u8 = 101;
const FIRST_GROUP: u32 = 60_000;

pub(crate) fn is_root() -> bool {
    std::fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0)
}

pub(crate) struct Network {
    /// The voters come first.
    agents: Vec<Agent>,
    _folder: Folder,
}

impl Network {
    /// Starts the agents if the calling test is [inside its namespace](enter_namespace).
    pub(crate) fn start(non_voters: usize) -> Option<Self> {
        if !enter_namespace() {
            return None;
        }
        let folder = Folder::new("firewall");
        let start = |agent: usize| {
            let flags = [
                &format!("-node={}", char::from(b'a' + agent as u8)),
                &format!(
                    "-data-dir={}",
                    folder.path().join(agent.to_string()).display()
                ),
                &format!("-retry-join={}", own_host(FIRST_HOST)),
                "-retry-interval=1s",
                "-profile=lan",
                "-voters=a,b,c",
                "-http-kv=order",
                // The non-voters are partial, as in a cluster from `thane init`.
                "-keep-prefix=unused/",
            ];
            let mut command = program();
            command.gid(FIRST_GROUP + agent as u32);
            Agent::start_from(command, FIRST_HOST + agent as u8, &flags, "")
        };
        let network = Self {
            agents: (0..VOTERS + non_voters).map(start).collect(),
            _folder: folder,
        };
        network.wait_until_healthy();
        Some(network)
    }

    pub(crate) fn http(&self, agent: usize) -> String {
        self.agents[agent].http()
    }

    /// Drops all packets between one voter and the other two, and waits until those report it as
    /// unreachable.
    pub(crate) fn cut_from_other_voters(&self, voter: usize) {
        let mut script =
            "add table ip cut; add chain ip cut output { type filter hook output priority 0; }"
                .to_owned();
        for other in (0..VOTERS).filter(|other| *other != voter) {
            for (from, to) in [(voter, other), (other, voter)] {
                let group = FIRST_GROUP + from as u32;
                let host = &self.agents[to].host;
                script = format!(
                    "{script}; add rule ip cut output meta skgid {group} ip daddr {host} drop"
                );
            }
        }
        run(Command::new("nft").arg(script));
        wait_for("the cut to take effect", || {
            let status = thane(
                &["voters", "status"],
                &self.agents[(voter + 1) % VOTERS].env(),
            )
            .stdout;
            if status.contains("unreachable") {
                Ok(())
            } else {
                Err(status)
            }
        });
    }

    pub(crate) fn heal(&self) {
        run(Command::new("nft").arg("delete table ip cut"));
        self.wait_until_healthy();
    }

    fn wait_until_healthy(&self) {
        for agent in &self.agents {
            wait_for("a consistent read", || {
                match get(&agent.http(), "", "/v1/kv/none?consistent") {
                    Some((404, _)) => Ok(()),
                    response => Err(format!("{response:?}")),
                }
            });
        }
        wait_for("a leader with two followers", || {
            let status = thane(&["voters", "status"], &self.agents[0].env()).stdout;
            if status.matches(" follower ").count() == VOTERS - 1 {
                Ok(())
            } else {
                Err(status)
            }
        });
    }
}

/// Returns true if the calling test is inside a private network namespace. Otherwise, runs that
/// test again in one, and fails if it fails there.
pub(crate) fn enter_namespace() -> bool {
    let is_inside = std::env::var_os(INSIDE).is_some();
    if is_inside {
        run(Command::new("ip").args(["link", "set", "lo", "up"]));
    } else {
        run_again_in_namespace();
    }
    is_inside
}

fn run_again_in_namespace() {
    // libtest names each test's thread after the test.
    let test = std::thread::current().name().unwrap().to_owned();
    let has_firewall = || {
        Command::new("unshare")
            .args(["--net", "nft", "list", "ruleset"])
            .status()
    };
    if !is_root() || !has_firewall().is_ok_and(|status| status.success()) {
        return skip("root, network namespaces and `nft` are required");
    }
    let mut command = Command::new("unshare");
    command.arg("--net").arg(std::env::current_exe().unwrap());
    let output = command
        .args(["--exact", &test, "--include-ignored"])
        .env(INSIDE, "1")
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(
        output.status.success() && text.contains("1 passed"),
        "{text}"
    );
    forward_skips(&text);
}

fn run(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
}
