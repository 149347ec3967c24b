//! Assigns each test to a tier and a lane.
//!
//! The input is what the test binaries list, and every test gets exactly one tier, so a new test
//! cannot be forgotten.

use crate::{binaries::TestBinary, process::OPTIMIZED};
use std::collections::BTreeMap;

/// Prefixes of the test binaries that use no sockets and no real clock.
const DETERMINISTIC: [&str; 4] = [
    "thane-wire/",
    "thane-core/",
    "thane-sim/",
    "thane-order/lib",
];

/// Prefixes of the tests in those binaries that start real nodes, and would time out at the low
/// priority of the simulations.
const WITH_REAL_NODES: [&str; 2] = [
    "thane-order/lib::roles::",
    "thane-order/lib::state_machine::",
];

/// Prefixes of the other test binaries in which a stalled machine cannot explain a failure.
const NEVER_RETRIED: [&str; 4] = ["fuzz/", "lab/", "thane-storage/", "xtask/"];

const CLIENTS: &str = "thane-agent/clients";

/// The cheapest command that runs a test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tier {
    Quick,
    All,
    /// Client tests that need large downloads or take minutes. CI does not run them.
    AllClients,
}

impl Tier {
    /// The Cargo arguments with which this tier's tests are built.
    pub(super) fn build_arguments(self) -> &'static [&'static str] {
        if self == Self::Quick {
            &[]
        } else {
            &[OPTIMIZED]
        }
    }

    pub(super) fn command(self) -> &'static str {
        match self {
            Self::Quick => "cargo xtask test",
            Self::All => "cargo xtask test --all",
            Self::AllClients => "cargo xtask clients --all",
        }
    }
}

/// The queue that a test waits in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lane {
    RealTime,
    Deterministic,
    /// Real time, once the third-party clients are installed.
    Clients,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Test<'a> {
    pub(super) binary: &'a TestBinary,
    pub(super) name: &'a str,
}

/// All tests. Small binaries come first, because they tend to hold the longest scenarios.
pub(super) fn tests(binaries: &[TestBinary]) -> impl Iterator<Item = Test<'_>> {
    let mut binaries: Vec<_> = binaries.iter().collect();
    binaries.sort_by_key(|binary| binary.tests.len());
    binaries
        .into_iter()
        .flat_map(|binary| binary.tests.iter().map(move |name| Test { binary, name }))
}

impl Test<'_> {
    pub(super) fn full_name(&self) -> String {
        self.binary.full_name(self.name)
    }

    pub(super) fn tier(&self) -> Tier {
        let is_ignored = self.binary.ignored.iter().any(|name| name == self.name);
        match (self.binary.name() == CLIENTS, is_ignored) {
            (false, false) => Tier::Quick,
            (false, true) | (true, false) => Tier::All,
            (true, true) => Tier::AllClients,
        }
    }

    pub(super) fn lane(&self) -> Lane {
        if self.binary.name() == CLIENTS {
            Lane::Clients
        } else if self.is_deterministic() {
            Lane::Deterministic
        } else {
            Lane::RealTime
        }
    }

    /// Whether a machine that stalls for a few seconds can make the test fail.
    pub(super) fn depends_on_timing(&self) -> bool {
        !self.is_deterministic() && !self.is_in(&NEVER_RETRIED)
    }

    fn is_deterministic(&self) -> bool {
        self.is_in(&DETERMINISTIC) && !self.is_in(&WITH_REAL_NODES)
    }

    fn is_in(&self, prefixes: &[&str]) -> bool {
        let name = self.full_name();
        prefixes.iter().any(|prefix| name.starts_with(prefix))
    }
}

/// One line for each tier that has tests in `left_out`, with their number in each binary.
pub(super) fn describe_left_out(left_out: &[Test<'_>]) -> Vec<String> {
    let mut tiers = BTreeMap::<_, BTreeMap<_, usize>>::new();
    for test in left_out {
        *tiers
            .entry(test.tier())
            .or_default()
            .entry(test.binary.name())
            .or_default() += 1;
    }
    let describe = |(tier, counts): (Tier, BTreeMap<String, usize>)| {
        let parts: Vec<_> = counts
            .iter()
            .map(|(binary, count)| format!("{count} in {binary}"))
            .collect();
        format!(
            "Tests left to `{}` (see --list): {}",
            tier.command(),
            parts.join(", ")
        )
    };
    tiers.into_iter().rev().map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn binary(name: &str) -> TestBinary {
        let (package, target) = name.split_once('/').unwrap();
        TestBinary {
            package: package.to_owned(),
            target: target.to_owned(),
            tests: vec!["plain".to_owned(), "ignored".to_owned()],
            ignored: vec!["ignored".to_owned()],
            ..TestBinary::default()
        }
    }

    #[test]
    fn ci_runs_every_ignored_test_outside_the_clients() {
        for (name, tiers) in [
            ("thane-sim/worlds", [Tier::Quick, Tier::All]),
            ("thane-new/lib", [Tier::Quick, Tier::All]),
            ("thane-agent/peers", [Tier::Quick, Tier::All]),
            (CLIENTS, [Tier::All, Tier::AllClients]),
        ] {
            assert_eq!(
                tests(&[binary(name)])
                    .map(|test| test.tier())
                    .collect::<Vec<_>>(),
                tiers,
                "{name}"
            );
        }
    }

    #[test]
    fn tests_with_random_seeds_are_never_retried() {
        for (name, lane, is_retried) in [
            ("thane-core/node", Lane::Deterministic, false),
            ("thane-sim/worlds", Lane::Deterministic, false),
            ("thane-order/lib", Lane::Deterministic, false),
            ("fuzz/corpus", Lane::RealTime, false),
            ("thane-order/voters", Lane::RealTime, true),
            (CLIENTS, Lane::Clients, true),
        ] {
            let test = Test {
                binary: &binary(name),
                name: "plain",
            };
            assert_eq!(test.lane(), lane, "{name}");
            assert_eq!(test.depends_on_timing(), is_retried, "{name}");
        }
    }

    #[test]
    fn unit_tests_with_real_nodes_run_in_real_time() {
        let test = Test {
            binary: &binary("thane-order/lib"),
            name: "roles::tests::plain",
        };
        assert_eq!(test.lane(), Lane::RealTime);
        assert!(test.depends_on_timing());
    }

    #[test]
    fn tests_that_are_left_out_are_counted_by_tier_and_binary() {
        let binaries = [binary("thane-sim/worlds"), binary(CLIENTS)];
        let left_out: Vec<_> = tests(&binaries)
            .filter(|test| test.tier() > Tier::Quick)
            .collect();
        assert_eq!(
            describe_left_out(&left_out),
            [
                "Tests left to `cargo xtask clients --all` (see --list): 1 in thane-agent/clients",
                "Tests left to `cargo xtask test --all` (see --list): 1 in thane-agent/clients, 1 \
                 in thane-sim/worlds",
            ]
        );
    }
}
