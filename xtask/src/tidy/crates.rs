//! Checks the dependencies between workspace crates, and the list of direct third-party
//! dependencies.

use crate::process::{cargo, output_of};
use anyhow::{Context as _, Result};
use serde_json::Value;
use std::{collections::BTreeSet, fs};

/// The workspace crates that each crate may depend on. An unlisted crate is an error, so that every
/// new crate is placed deliberately.
const MAY_KNOW: &[(&str, &[&str])] = &[
    ("thane-wire", &[]),
    ("thane-config", &[]),
    ("thane-core", &["thane-wire"]),
    // `thane` is for the examples in the documentation.
    ("thane-node", &["thane", "thane-core", "thane-wire"]),
    // `thane-core` only enables its default features, and `thane-wire` is for the tests.
    ("thane", &["thane-core", "thane-node", "thane-wire"]),
    ("thane-storage", &["thane", "thane-wire"]),
    // `thane-wire` provides the shared msgpack encoding. The tests need members that persist their
    // topics, and the last release's examples need `thane-node`.
    (
        "thane-order",
        &["thane", "thane-node", "thane-storage", "thane-wire"],
    ),
    ("thane-services", &["thane", "thane-config", "thane-wire"]),
    ("thane-dns", &["thane"]),
    ("thane-http", &["thane", "thane-config", "thane-services"]),
    // The binary's crates use the core only through the library. `thane-wire` is for the RPC.
    ("thane-term", &["thane", "thane-config"]),
    (
        "thane-api",
        &[
            "thane",
            "thane-config",
            "thane-http",
            "thane-term",
            "thane-wire",
        ],
    ),
    (
        "thane-daemon",
        &[
            "thane",
            "thane-api",
            "thane-config",
            "thane-dns",
            "thane-http",
            "thane-order",
            "thane-services",
            "thane-storage",
            "thane-term",
            "thane-wire",
        ],
    ),
    // Never `thane-daemon`: a command reaches an agent only through the RPC.
    (
        "thane-cli",
        &[
            "thane",
            "thane-api",
            "thane-config",
            "thane-http",
            "thane-order",
            "thane-services",
            "thane-term",
            "thane-wire",
        ],
    ),
    (
        "thane-tools",
        &[
            "thane",
            "thane-api",
            "thane-cli",
            "thane-config",
            "thane-daemon",
            "thane-http",
            "thane-services",
            "thane-sim",
            "thane-term",
            "thane-wire",
        ],
    ),
    // `thane` and `thane-wire` are for the end-to-end tests.
    (
        "thane-agent",
        &[
            "thane",
            "thane-api",
            "thane-cli",
            "thane-daemon",
            "thane-term",
            "thane-tools",
            "thane-wire",
        ],
    ),
    ("thane-sim", &["thane-config", "thane-core", "thane-wire"]),
    (
        "thane-fuzz",
        &[
            "thane",
            "thane-agent",
            "thane-core",
            "thane-daemon",
            "thane-dns",
            "thane-http",
            "thane-order",
            "thane-services",
            "thane-sim",
            "thane-wire",
        ],
    ),
    (
        "thane-bench",
        &[
            "thane",
            "thane-core",
            "thane-sim",
            "thane-storage",
            "thane-wire",
        ],
    ),
    ("thane-bench-launcher", &[]),
    (FEATURES, &["thane"]),
    (TEST_SUPPORT, &[]),
    // It is compiled before the first check runs, so it must not wait for Thane to compile.
    ("xtask", &[]),
    ("xtask-embedder", &["thane-node"]),
    (
        "xtask-lab",
        &[
            "thane",
            "thane-agent",
            "thane-core",
            "thane-sim",
            "thane-wire",
            "xtask",
            "xtask-workload",
        ],
    ),
    ("xtask-workload", &["thane-sim", "thane-wire", "xtask"]),
    // The only crate that may depend on `xtask-determinism`, which makes keys predictable.
    (
        "xtask-simulate",
        &[
            "thane",
            "thane-cli",
            "thane-daemon",
            "thane-sim",
            "thane-term",
            "thane-tools",
            "thane-wire",
            "xtask",
            "xtask-determinism",
            "xtask-workload",
        ],
    ),
    ("xtask-determinism", &[]),
    (AGENT_FEATURES, &["thane-daemon"]),
];

/// The crate that unifies the features of dependencies.
pub(super) const FEATURES: &str = "thane-features";

/// The crate that does the same for the agent's crates.
pub(super) const AGENT_FEATURES: &str = "xtask-agent-features";

/// The crate with the helpers that tests share.
const TEST_SUPPORT: &str = "thane-test-support";

/// Additional crates that are allowed as dev-dependencies.
const FOR_TESTS: [&str; 4] = ["thane-sim", "thane-order", FEATURES, TEST_SUPPORT];

/// The checked-in list of direct dependencies, which makes a new dependency visible in review.
const LIST: &str = "xtask/dependencies.txt";

/// One dependency in a crate's manifest.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Edge {
    pub(super) from: String,
    pub(super) to: String,
    /// `normal`, `build` or `dev`.
    kind: String,
}

pub(super) fn check() -> Result<Vec<String>> {
    let edges = edges()?;
    let mut complaints: Vec<_> = edges.iter().filter_map(forbidden).collect();
    let expected = fs::read_to_string(LIST).with_context(|| format!("cannot read {LIST}"))?;
    complaints.extend(differences(&expected, &list(&edges)));
    Ok(complaints)
}

/// Regenerates the list of direct dependencies.
pub(super) fn bless() -> Result<()> {
    fs::write(LIST, list(&edges()?)).with_context(|| format!("cannot write {LIST}"))
}

pub(super) fn edges() -> Result<BTreeSet<Edge>> {
    let metadata = output_of(cargo().args(["metadata", "--no-deps", "--format-version=1"]))?;
    let metadata: Value = serde_json::from_str(&metadata).context("cargo metadata is not JSON")?;
    let text = |value: &Value, key: &str| value[key].as_str().map(str::to_owned);
    let mut edges = BTreeSet::new();
    for package in metadata["packages"]
        .as_array()
        .context("cargo metadata has no packages")?
    {
        let from = text(package, "name").context("a package without a name")?;
        for dependency in package["dependencies"]
            .as_array()
            .context("a package without dependencies")?
        {
            let to = text(dependency, "name").context("a dependency without a name")?;
            let kind = text(dependency, "kind").unwrap_or_else(|| "normal".to_owned());
            edges.insert(Edge {
                from: from.clone(),
                to,
                kind,
            });
        }
    }
    Ok(edges)
}

fn is_ours(name: &str) -> bool {
    matches!(name.split('-').next(), Some("thane" | "xtask"))
}

/// Returns the reason why this dependency is forbidden, if it is.
fn forbidden(edge: &Edge) -> Option<String> {
    let Edge { from, to, kind } = edge;
    let Some((_, allowed)) = MAY_KNOW.iter().find(|(name, _)| name == from) else {
        return Some(format!(
            "{from}: unknown crate; list its allowed dependencies in xtask's tidy/crates.rs"
        ));
    };
    // A crate depends on itself to enable one of its features in its tests.
    let is_for_tests = kind == "dev" && (to == from || FOR_TESTS.contains(&to.as_str()));
    let fine = !is_ours(to) || allowed.contains(&to.as_str()) || is_for_tests;
    (!fine).then(|| format!("{from}: must not depend on {to} (a {kind} dependency)"))
}

/// Formats the third-party dependencies, one per line.
fn list(edges: &BTreeSet<Edge>) -> String {
    let heading = "# The crates that each crate of ours uses directly. `cargo xtask tidy --bless` \
                   writes this list.\n";
    // The features crate only repeats dependencies that other crates have, directly or not.
    let lines = edges
        .iter()
        .filter(|edge| !is_ours(&edge.to) && edge.from != FEATURES)
        .map(|Edge { from, to, kind }| {
            let note = if kind == "normal" {
                String::new()
            } else {
                format!(" ({kind})")
            };
            format!("{from}: {to}{note}\n")
        });
    [heading.to_owned()].into_iter().chain(lines).collect()
}

fn differences(expected: &str, found: &str) -> Vec<String> {
    let lines = |text: &str| text.lines().map(str::to_owned).collect::<BTreeSet<_>>();
    let expected = lines(expected);
    let found = lines(found);
    let new = found
        .difference(&expected)
        .map(|line| format!("{LIST}: `{line}` is new"));
    let gone = expected
        .difference(&found)
        .map(|line| format!("{LIST}: `{line}` is no longer used"));
    let mut complaints: Vec<_> = new.chain(gone).collect();
    if !complaints.is_empty() {
        complaints.push(format!(
            "{LIST}: if this is intended, run `cargo xtask tidy --bless` and commit the list"
        ));
    }
    complaints
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edge(from: &str, to: &str, kind: &str) -> Edge {
        Edge {
            from: from.to_owned(),
            to: to.to_owned(),
            kind: kind.to_owned(),
        }
    }

    #[test]
    fn edges_against_the_direction_are_forbidden() {
        for (case, allowed) in [
            (edge("thane-core", "thane-wire", "normal"), true),
            (edge("thane-wire", "thane-core", "normal"), false),
            (edge("thane-wire", "thane-core", "dev"), false),
            (edge("thane-core", "thane", "normal"), false),
            (edge("thane-agent", "thane-core", "normal"), false),
            (edge("thane-cli", "thane-daemon", "normal"), false),
            (edge("thane-cli", "thane-daemon", "dev"), false),
            (edge("thane", "thane-sim", "normal"), false),
            (edge("thane", "thane-sim", "dev"), true),
            (edge("thane-wire", FEATURES, "dev"), true),
            (edge("thane-agent", FEATURES, "normal"), false),
            (edge("xtask", "thane-core", "normal"), false),
            (edge("thane-core", "bytes", "normal"), true),
            (edge("thane-new", "bytes", "normal"), false),
        ] {
            assert_eq!(forbidden(&case).is_none(), allowed, "{case:?}");
        }
    }

    #[test]
    fn added_and_removed_dependencies_are_reported_separately() {
        let complaints = differences("a: b\na: c\n", "a: b\na: d\n");
        assert!(complaints[0].contains("`a: d` is new"), "{complaints:?}");
        assert!(
            complaints[1].contains("`a: c` is no longer used"),
            "{complaints:?}"
        );
        assert!(differences("a: b\n", "a: b\n").is_empty());
    }
}
