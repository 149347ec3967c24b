//! The test binaries of the workspace, and the tests in each.

use crate::process::{cargo, line_of, output_of};
use anyhow::{Context as _, Result, bail};
use serde_json::Value;
use std::{
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// A test binary built by Cargo.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TestBinary {
    pub(crate) package: String,
    /// `lib`, the name of a binary, or the name of a file or directory in `tests`.
    pub(crate) target: String,
    /// The package directory, in which the tests expect to run.
    pub(crate) folder: PathBuf,
    /// The crate's root source file.
    pub(crate) root: PathBuf,
    pub(crate) executable: PathBuf,
    /// The test names, as printed by `--list`.
    pub(crate) tests: Vec<String>,
    /// The subset of `tests` that is marked `#[ignore]`.
    pub(crate) ignored: Vec<String>,
}

impl TestBinary {
    /// `PACKAGE/TARGET`.
    pub(crate) fn name(&self) -> String {
        format!("{}/{}", self.package, self.target)
    }

    /// The name of one of its tests across the workspace: `PACKAGE/TARGET::TEST`.
    pub(crate) fn full_name(&self, test: &str) -> String {
        format!("{}::{test}", self.name())
    }

    /// A command that runs the binary where its tests expect it.
    pub(crate) fn command(&self) -> Command {
        let mut command = Command::new(&self.executable);
        command
            .current_dir(&self.folder)
            .env("CARGO_MANIFEST_DIR", &self.folder);
        command
    }

    /// The module prefix of the tests in this source file (`a::b::` or empty), or `None` if the
    /// file is not in the binary.
    pub(crate) fn module_of(&self, file: &Path) -> Option<String> {
        if file == self.root {
            return Some(String::new());
        }
        // `tests/name.rs` is a single file, whereas `lib.rs` and `main.rs` cover their directories.
        if !["lib", "main"].contains(&self.root.file_stem()?.to_str()?) {
            return None;
        }
        let inside = file
            .strip_prefix(self.root.parent()?)
            .ok()?
            .with_extension("");
        let mut segments = inside
            .iter()
            .filter_map(|part| part.to_str())
            .collect::<Vec<_>>();
        segments.pop_if(|last| *last == "mod");
        Some(
            segments
                .into_iter()
                .flat_map(|segment| [segment, "::"])
                .collect(),
        )
    }
}

/// Builds all tests with these additional Cargo arguments, and lists them.
pub(crate) fn build(arguments: &[&str]) -> Result<Vec<TestBinary>> {
    let mut command = cargo();
    // Show the compiler's diagnostics and progress to the user.
    command
        .args([
            "test",
            "--workspace",
            "--no-run",
            "--message-format=json-render-diagnostics",
        ])
        .args(arguments);
    let output = command
        .stderr(Stdio::inherit())
        .output()
        .context("cannot start cargo")?;
    if !output.status.success() {
        bail!("`{}` failed: the tests do not build", line_of(&command));
    }
    let messages = String::from_utf8(output.stdout).context("cargo's output is not UTF-8")?;
    let mut binaries = artifacts(&messages);
    binaries.sort_by(|a, b| (&a.package, &a.target).cmp(&(&b.package, &b.target)));
    for binary in &mut binaries {
        binary.tests = listed(&output_of(binary.command().arg("--list"))?);
        binary.ignored = listed(&output_of(binary.command().args(["--list", "--ignored"]))?);
    }
    Ok(binaries)
}

/// The test binaries in Cargo's JSON messages. Their tests are not listed yet.
fn artifacts(messages: &str) -> Vec<TestBinary> {
    messages.lines().filter_map(artifact).collect()
}

/// Parses one line of Cargo's output, if it describes a test binary.
fn artifact(line: &str) -> Option<TestBinary> {
    let message: Value = serde_json::from_str(line).ok()?;
    let executable = message["executable"]
        .as_str()
        .filter(|_| message["profile"]["test"] == true)?;
    let folder = Path::new(message["manifest_path"].as_str()?).parent()?;
    let target = &message["target"];
    let of_library = target["kind"].as_array()?.iter().any(|kind| kind == "lib");
    Some(TestBinary {
        package: folder.file_name()?.to_str()?.to_owned(),
        target: if of_library {
            "lib".to_owned()
        } else {
            target["name"].as_str()?.to_owned()
        },
        folder: folder.to_owned(),
        root: target["src_path"].as_str()?.into(),
        executable: executable.into(),
        tests: Vec::new(),
        ignored: Vec::new(),
    })
}

/// Extracts the test names from a test binary's `--list` output.
fn listed(listing: &str) -> Vec<String> {
    listing
        .lines()
        .filter_map(|line| line.strip_suffix(": test"))
        .map(str::to_owned)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn binary(root: &str) -> TestBinary {
        TestBinary {
            package: "thane".to_owned(),
            target: "lib".to_owned(),
            folder: "/r/crates/thane".into(),
            root: root.into(),
            ..TestBinary::default()
        }
    }

    #[test]
    fn test_artifacts_are_distinguished_from_other_artifacts() {
        let line =
            r#"{"reason":"compiler-artifact","manifest_path":"/r/crates/thane-core/Cargo.toml",
            "target":{"kind":["KIND"],"name":"NAME","src_path":"/r/crates/thane-core/src/lib.rs"},
            "profile":{"test":true},"executable":"/r/target/x"}"#
                .replace('\n', "");
        let of = |kind: &str, name: &str| {
            artifact(&line.replace("KIND", kind).replace("NAME", name)).unwrap()
        };
        assert_eq!(
            of("lib", "thane_core").full_name("a::b"),
            "thane-core/lib::a::b"
        );
        assert_eq!(of("test", "node").full_name("a"), "thane-core/node::a");
        assert_eq!(
            artifact(&line.replace("true", "false")),
            None,
            "an ordinary build"
        );
        assert_eq!(artifact("{\"reason\":\"build-finished\"}"), None);
    }

    #[test]
    fn files_have_the_module_that_the_compiler_gives_them() {
        let library = binary("/r/crates/thane/src/lib.rs");
        let module = |file: &str| library.module_of(Path::new(file));
        assert_eq!(module("/r/crates/thane/src/lib.rs").as_deref(), Some(""));
        assert_eq!(
            module("/r/crates/thane/src/a/b.rs").as_deref(),
            Some("a::b::")
        );
        assert_eq!(
            module("/r/crates/thane/src/a/mod.rs").as_deref(),
            Some("a::")
        );
        assert_eq!(module("/r/crates/thane/tests/a.rs"), None);
        let alone = binary("/r/crates/thane/tests/a.rs");
        assert_eq!(
            alone
                .module_of(Path::new("/r/crates/thane/tests/a.rs"))
                .as_deref(),
            Some("")
        );
        assert_eq!(
            alone.module_of(Path::new("/r/crates/thane/tests/b.rs")),
            None
        );
    }

    #[test]
    fn a_listing_has_tests_and_a_sum() {
        assert_eq!(
            listed("a::b: test\nc: test\nd: benchmark\n\n2 tests, 1 benchmark\n"),
            ["a::b", "c"]
        );
    }
}
