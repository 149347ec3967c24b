//! The features of dependencies: development commands must share one set, and shipped builds must
//! not see it.

use super::{
    Source,
    crates::{self, AGENT_FEATURES, FEATURES},
};
use crate::process::{cargo, output_of};
use anyhow::Result;
use std::{collections::BTreeSet, path::Path};

const MANIFEST: &str = "crates/thane-features/Cargo.toml";

/// The packages that are built without dev-dependencies: the agent, the benchmarks and their load
/// generator.
const SHIPPED: [&str; 4] = [
    "thane-agent",
    "thane-bench",
    "thane-bench-launcher",
    "xtask-lab",
];

/// Features that change a dependency's behavior for the sake of tests.
const TEST_ONLY: [(&str, &str); 2] = [("tokio", "test-util"), ("thane-node", "testing")];

/// Maximum number of crates that an application compiles for membership alone.
const SMALL_BUILD_CRATES_MAX: usize = 35;

/// `cargo tree` flags for a build without and with dev-dependencies.
const BUILD: &str = "--edges=normal,build";
const TEST: &str = "--edges=normal,build,dev";

/// A package with the features that a command enables for it. Cargo compiles each distinct unit
/// separately.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Unit {
    name: String,
    version: String,
    features: BTreeSet<String>,
}

pub(super) fn check(sources: &[Source]) -> Result<Vec<String>> {
    let edges = crates::edges()?;
    let workspace = units(&["--workspace", TEST])?;
    let mut complaints = BTreeSet::new();

    complaints.extend(built_twice(&units(&[BUILD])?, &workspace));
    let packages: BTreeSet<_> = edges.iter().map(|edge| edge.from.as_str()).collect();
    // The benchmarks have no tests, and the embedder must not get other features.
    for package in packages
        .into_iter()
        .filter(|name| ![FEATURES, AGENT_FEATURES, "thane-bench", "xtask-embedder"].contains(name))
    {
        if edges
            .iter()
            .any(|edge| edge.from == package && edge.to == FEATURES)
        {
            complaints.extend(built_twice(
                &units(&["--package", package, TEST])?,
                &workspace,
            ));
        } else {
            complaints.insert(format!(
                "{package}: add `{FEATURES}.workspace = true` to [dev-dependencies]"
            ));
        }
    }

    let used = units(&[
        "--workspace",
        "--exclude",
        FEATURES,
        "--prune",
        FEATURES,
        TEST,
    ])?;
    for edge in edges.iter().filter(|edge| edge.from == FEATURES) {
        if !used.iter().any(|unit| unit.name == edge.to) {
            complaints.insert(format!(
                "{MANIFEST}: no other crate uses `{}`; remove it",
                edge.to
            ));
        }
    }

    for package in SHIPPED {
        complaints.extend(test_only(package, &units(&["--package", package, BUILD])?));
    }
    complaints.extend(
        sources
            .iter()
            .filter(|source| source.path == Path::new("Dockerfile"))
            .filter_map(dockerfile),
    );
    let minimal = units(&["--package=thane", "--no-default-features", BUILD])?;
    for (dependency, feature) in [("domain", "dns"), ("rustls", "identity")] {
        if minimal.iter().any(|unit| unit.name == dependency) {
            complaints.insert(format!(
                "thane: must not depend on `{dependency}` without the `{feature}` feature"
            ));
        }
    }
    let crates: BTreeSet<_> = units(&["--package=thane-node", BUILD])?
        .into_iter()
        .map(|unit| (unit.name, unit.version))
        .collect();
    if crates.len() > SMALL_BUILD_CRATES_MAX {
        complaints.insert(format!(
            "thane-node: compiles {} crates without any feature, and the limit is \
             {SMALL_BUILD_CRATES_MAX}",
            crates.len()
        ));
    }
    Ok(complaints.into_iter().collect())
}

/// The units that Cargo compiles for a selection of packages.
fn units(selection: &[&str]) -> Result<BTreeSet<Unit>> {
    let tree = ["tree", "--quiet", "--prefix=none", "--format={p}|{f}|"];
    Ok(output_of(cargo().args(tree).args(selection))?
        .lines()
        .filter_map(unit)
        .collect())
}

fn unit(line: &str) -> Option<Unit> {
    let mut fields = line.split('|');
    let mut package = fields.next()?.split(' ');
    Some(Unit {
        name: package.next()?.to_owned(),
        version: package.next()?.strip_prefix('v')?.to_owned(),
        features: fields
            .next()?
            .split_terminator(',')
            .map(str::to_owned)
            .collect(),
    })
}

/// A complaint for each unit that a command compiles although `cargo test --workspace` does not.
fn built_twice(units: &BTreeSet<Unit>, workspace: &BTreeSet<Unit>) -> Vec<String> {
    let complaint = |Unit {
                         name,
                         version,
                         features,
                     }: &Unit| {
        // A package may have two units, one for the target and one for build scripts and macros.
        let variants = workspace
            .iter()
            .filter(|other| (&other.name, &other.version) == (name, version));
        let supersets = variants
            .map(|other| &other.features)
            .filter(|other| other.is_superset(features));
        let wanted: Vec<_> = supersets
            .min_by_key(|other| other.len())
            .unwrap_or(features)
            .iter()
            .collect();
        let source = if name.starts_with("thane") {
            "workspace = true".to_owned()
        } else {
            format!("version = \"{version}\", default-features = false")
        };
        format!(
            "{MANIFEST}: `{name}` is compiled with several sets of features; add this line to \
             [dependencies], or to [build-dependencies] if macros or build scripts use the crate: \
             {name} = {{ {source}, features = {wanted:?} }}"
        )
    };
    units.difference(workspace).map(complaint).collect()
}

/// A complaint for each test-only unit in the build of a shipped package.
fn test_only(package: &str, units: &BTreeSet<Unit>) -> Vec<String> {
    let has = |name: &str, feature: &str| {
        units
            .iter()
            .any(|unit| unit.name == name && unit.features.contains(feature))
    };
    let found = TEST_ONLY
        .iter()
        .filter(|(name, feature)| has(name, feature));
    found
        .map(|(name, feature)| {
            format!(
                "{package}: is built with `{name}/{feature}`; enable that only in \
                     [dev-dependencies]"
            )
        })
        .collect()
}

fn dockerfile(source: &Source) -> Option<String> {
    let is_wrong =
        |line: &str| line.contains("cargo build") && !line.contains("--package thane-agent");
    let line = source.text.lines().position(is_wrong)? + 1;
    Some(format!(
        "Dockerfile:{line}: this build enables test-only features; add `--package thane-agent`"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn units(tree: &str) -> BTreeSet<Unit> {
        tree.lines().filter_map(unit).collect()
    }

    #[test]
    fn a_unit_with_other_features_is_reported_with_the_line_to_add() {
        let workspace = units("thane v0.1.0 (/r)||\n\nlibc v0.2.1|align,std|\nlibc v0.2.1|| (*)\n");
        assert_eq!(
            built_twice(&units("thane v0.1.0 (/r)||\nlibc v0.2.1||"), &workspace),
            [""; 0]
        );
        let complaints = built_twice(&units("libc v0.2.1|std|"), &workspace);
        let line = r#"libc = { version = "0.2.1", default-features = false, features = ["align", "std"] }"#;
        assert!(
            complaints.len() == 1 && complaints[0].ends_with(line),
            "{complaints:?}"
        );
    }

    #[test]
    fn a_workspace_crate_with_other_features_is_reported() {
        let workspace = units("thane v0.1.0 (/r)|testing|");
        let complaints = built_twice(&units("thane v0.1.0 (/r)||"), &workspace);
        let line = r#"thane = { workspace = true, features = ["testing"] }"#;
        assert!(complaints[0].ends_with(line), "{complaints:?}");
    }

    #[test]
    fn test_only_features_are_reported() {
        assert_eq!(test_only("agent", &units("tokio v1.0.0|rt,time|")), [""; 0]);
        assert_eq!(
            test_only("agent", &units("tokio v1.0.0|rt,test-util|")).len(),
            1
        );
    }

    #[test]
    fn the_dockerfile_must_select_the_agent() {
        let check = |text: &str| {
            dockerfile(&Source {
                path: "Dockerfile".into(),
                text: text.to_owned(),
            })
        };
        assert_eq!(
            check("RUN cargo build --profile dist --package thane-agent"),
            None
        );
        assert!(
            check("FROM a\nRUN cargo build --release")
                .unwrap()
                .starts_with("Dockerfile:2:")
        );
    }
}
