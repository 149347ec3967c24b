//! `cargo xtask api`: checks that programs written for the last release still compile.

use crate::{
    Outcome,
    arguments::Arguments,
    process::{self, cargo, output_of, target_folder},
    root, steps, tools,
};
use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// The last release. It has passed this check itself, so it stands for the earlier ones too.
const RELEASED_VERSION: &str = "0.1.4";
pub(crate) const RELEASED_COMMIT: &str = "d436a892";

/// The crates with a stable interface.
const LIBRARIES: [&str; 11] = [
    "thane",
    "thane-config",
    "thane-core",
    "thane-dns",
    "thane-http",
    "thane-node",
    "thane-order",
    "thane-services",
    "thane-sim",
    "thane-storage",
    "thane-wire",
];

const RUSTDOC_FLAGS: &str = "-Zunstable-options --output-format=json --document-private-items \
                             --document-hidden-items --cap-lints=allow";
const METADATA: &str = "metadata.json";

pub(crate) fn run(arguments: Arguments) -> Result<Outcome> {
    arguments.finish()?;
    Ok(steps::run(&[("api", |&()| check())], &()))
}

pub(crate) fn check() -> Result<()> {
    let checker = tools::from_crates_io("cargo-semver-checks", "^0.52")?;
    let released = describe_release()?;
    let current = describe(&root(), "api/current")?;

    let mut broken = Vec::new();
    for library in LIBRARIES {
        println!("    {library}");
        let mut command = Command::new(&checker);
        // Cargo would allow any change in a 0.x release with a new minor number, but we do not.
        command.args(["semver-checks", "--release-type=minor"]);
        command
            .arg("--baseline-rustdoc")
            .arg(rustdoc(&released, library));
        command
            .arg("--current-rustdoc")
            .arg(rustdoc(&current, library));
        let is_compatible = command.status()?.success();

        let removed = &names(&released, library)? - &names(&current, library)?;
        for name in &removed {
            println!("    removed: {name}");
        }
        if !is_compatible || !removed.is_empty() {
            broken.push(library);
        }
    }
    ensure!(
        broken.is_empty(),
        "programs written for {RELEASED_VERSION} would break on {}; see \"Compatibility with \
         earlier releases\" in CONTRIBUTING.md",
        broken.join(", ")
    );
    Ok(())
}

/// Complains if a version that came after [`RELEASED_VERSION`] has been released.
pub(crate) fn check_baseline(changelog: &str) -> Option<String> {
    let mut headings = changelog
        .lines()
        .filter_map(|line| line.strip_prefix("## "));
    let position = headings.position(|version| version == RELEASED_VERSION);
    // The first section may describe the release that is being prepared.
    position.is_none_or(|position| position > 1).then(|| {
        format!(
            "{}: {RELEASED_VERSION} is not the last release; update the version and the commit",
            file!()
        )
    })
}

/// Describes the last release, once for each toolchain.
fn describe_release() -> Result<PathBuf> {
    let toolchain = output_of(cargo().arg("--version"))?;
    let toolchain = toolchain.split(' ').nth(1).unwrap_or_default();
    let name = format!("api/{RELEASED_COMMIT}-{toolchain}");
    let cached = target_folder().join(&name);
    if cached.join(METADATA).exists() {
        return Ok(cached);
    }
    let source = steps::empty_directory("api/source")?;
    let archive = source.join("source.tar");
    output_of(
        Command::new("git")
            .args(["archive", RELEASED_COMMIT, "-o"])
            .arg(&archive),
    )
    .context("the last release is not in this clone; run `git fetch --unshallow`")?;
    output_of(
        Command::new("tar")
            .arg("-xf")
            .arg(archive)
            .current_dir(&source),
    )?;
    describe(&source, &name)
}

/// Writes the JSON from rustdoc and Cargo for a workspace to a directory, and returns its path.
///
/// `cargo-semver-checks` can do this too, but it compiles all dependencies again for each crate.
fn describe(workspace: &Path, name: &str) -> Result<PathBuf> {
    let out = steps::empty_directory(name)?;
    let build = out.with_file_name("build");
    // Cargo cannot tell the two workspaces' crates apart, so only the dependencies are reused.
    for task in [
        "clean --quiet",
        "doc --quiet --locked --lib --no-deps --all-features",
    ] {
        let mut command = cargo();
        command
            .args(task.split(' '))
            .args(LIBRARIES.map(|library| format!("-p{library}")))
            .current_dir(workspace)
            .env("CARGO_TARGET_DIR", &build)
            .env("CARGO_INCREMENTAL", "0")
            .env("RUSTC_BOOTSTRAP", "1")
            .env("RUSTDOCFLAGS", RUSTDOC_FLAGS);
        process::run(&mut command)?;
    }
    for library in LIBRARIES {
        fs::rename(rustdoc(&build.join("doc"), library), rustdoc(&out, library))?;
    }
    let metadata = ["metadata", "--no-deps", "--format-version=1"];
    let metadata = output_of(cargo().args(metadata).current_dir(workspace))?;
    fs::write(out.join(METADATA), metadata)?;
    Ok(out)
}

fn rustdoc(directory: &Path, library: &str) -> PathBuf {
    directory.join(library.replace('-', "_") + ".json")
}

/// Returns a library's features and public paths. `cargo-semver-checks` does not see items that are
/// re-exported from another crate, which is how applications get most of the core's types.
fn names(directory: &Path, library: &str) -> Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    let items: Value = serde_json::from_slice(&fs::read(rustdoc(directory, library))?)?;
    add_paths(&items["index"], &items["root"], library, &mut names);
    ensure!(
        !names.is_empty(),
        "cannot read this toolchain's rustdoc JSON"
    );

    let metadata: Value = serde_json::from_slice(&fs::read(directory.join(METADATA))?)?;
    let mut packages = metadata["packages"].as_array().into_iter().flatten();
    let package = packages.find(|package| package["name"] == library);
    let features = package.and_then(|package| package["features"].as_object());
    for (feature, _) in features.into_iter().flatten() {
        names.insert(format!("the feature {library}/{feature}"));
    }
    Ok(names)
}

/// Adds the paths of the public items below `id`, if that is a module of this crate.
fn add_paths(index: &Value, id: &Value, path: &str, paths: &mut BTreeSet<String>) {
    let children = index[id.to_string()]["inner"]["module"]["items"].as_array();
    for id in children.into_iter().flatten() {
        let item = &index[id.to_string()];
        if item["visibility"] != "public" || item["attrs"].to_string().contains("doc(hidden)") {
            continue;
        }
        let target = item["inner"].get("use").unwrap_or(item);
        let is_local = index.get(target["id"].to_string()).is_some();
        if target["is_glob"] == true && is_local {
            add_paths(index, &target["id"], path, paths);
        } else if let Some(name) = target["name"].as_str() {
            let path = format!("{path}::{name}");
            add_paths(index, &target["id"], &path, paths);
            paths.insert(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn paths_include_re_exports_but_no_hidden_or_private_items() {
        let index = json!({
            "0": {"inner": {"module": {"items": [1, 2, 3]}}},
            "1": {"id": 1, "name": "private", "inner": {"module": {"items": [4]}}},
            "2": {"visibility": "public", "inner": {"use": {"id": 1, "is_glob": true}}},
            "3": {"visibility": "public", "name": "Hidden", "attrs": [{"other": "#[doc(hidden)]"}]},
            "4": {"visibility": "public", "inner": {"use": {"id": 99, "name": "Member"}}},
        });
        let mut paths = BTreeSet::new();
        add_paths(&index, &json!(0), "thane", &mut paths);
        assert_eq!(Vec::from_iter(paths), ["thane::Member"]);
    }

    #[test]
    fn the_baseline_must_follow_each_release() {
        let changelog = format!("## 9.0.0\n## {RELEASED_VERSION}\n");
        assert_eq!(check_baseline(&changelog), None);
        assert!(check_baseline(&format!("## Unreleased\n{changelog}")).is_some());
    }
}
