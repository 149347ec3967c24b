//! `cargo xtask release`: builds every artifact of a release, and tests each one as a user would
//! install it.
//!
//! It publishes nothing.

mod binaries;
mod sources;

use crate::{
    Outcome,
    arguments::Arguments,
    last_release,
    process::{self, output_of, target_folder},
    root,
    steps::{self, Step},
    toolchain::Architecture,
};
use anyhow::{Result, ensure};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

const VERSION: &str = env!("CARGO_PKG_VERSION");
const CHECKSUMS: &str = "SHA256SUMS";
const LICENSES: [&str; 2] = ["LICENSE-APACHE", "LICENSE-MIT"];

const STEPS: [Step<Release>; 7] = [
    ("archives", binaries::archives),
    ("debian", binaries::debian_packages),
    ("image", binaries::image),
    ("chart", sources::chart),
    ("python", sources::python),
    ("go", sources::go),
    ("crates", sources::crates),
];

struct Release {
    architectures: Vec<Architecture>,
    profile: String,
    /// A native binary to package instead of building one, or an empty string.
    program: String,
    out: PathBuf,
}

impl Release {
    fn binary(&self, architecture: Architecture) -> Result<PathBuf> {
        if architecture.is_native() && !self.program.is_empty() {
            return Ok(root().join(&self.program));
        }
        architecture.build(&self.profile)
    }

    /// Archives a directory, and returns the path of a copy that was unpacked from the archive.
    fn archive(&self, parent: &Path, name: &str) -> Result<PathBuf> {
        let archive = self.out.join(format!("{name}.tar.gz"));
        let mut tar = Command::new("tar");
        tar.args(["--sort=name", "--owner=0", "--group=0", "-czf"])
            .arg(&archive)
            .arg(name);
        output_of(tar.current_dir(parent))?;
        let unpacked = scratch("unpacked")?;
        output_of(
            Command::new("tar")
                .arg("-xf")
                .arg(&archive)
                .current_dir(&unpacked),
        )?;
        Ok(unpacked.join(name))
    }

    fn write_checksums(&self) -> Result<()> {
        let mut files = fs::read_dir(&self.out)?.collect::<Result<Vec<_>, _>>()?;
        files.retain(|file| file.file_name() != CHECKSUMS);
        files.sort_by_key(fs::DirEntry::file_name);
        let names = files.iter().map(fs::DirEntry::file_name);
        let sums = output_of(Command::new("sha256sum").args(names).current_dir(&self.out))?;
        println!("\nThe artifacts are in {}:\n{sums}", self.out.display());
        Ok(fs::write(self.out.join(CHECKSUMS), sums)?)
    }
}

pub(crate) fn run(mut arguments: Arguments) -> Result<Outcome> {
    let targets = arguments.value("--targets", "x86_64,arm64,armv7".to_owned())?;
    let tag = arguments.value("--tag", format!("v{VERSION}"))?;
    ensure!(
        tag == format!("v{VERSION}"),
        "the tag is {tag}, but Cargo.toml has version {VERSION}"
    );
    let release = Release {
        architectures: targets
            .split(',')
            .map(Architecture::named)
            .collect::<Result<_>>()?,
        profile: arguments.value("--profile", "dist".to_owned())?,
        program: arguments.value("--program", String::new())?,
        out: root().join(target_folder()).join("artifacts").join(VERSION),
    };
    let selected = steps::select(&STEPS, arguments)?;
    let mismatches = check_versions()?;
    ensure!(mismatches.is_empty(), "{}", mismatches.join("\n"));
    fs::create_dir_all(&release.out)?;
    // A run that fails must not leave a directory that looks complete.
    _ = fs::remove_file(release.out.join(CHECKSUMS));
    let outcome = steps::run(&selected, &release);
    if outcome == Outcome::Held && fs::read_dir(&release.out)?.next().is_some() {
        release.write_checksums()?;
    }
    Ok(outcome)
}

/// Returns a complaint for each file that does not have the workspace's version.
pub(crate) fn check_versions() -> Result<Vec<String>> {
    let changelog = fs::read_to_string("CHANGELOG.md")?;
    let mut complaints = Vec::from_iter(last_release::check(&changelog));
    for (path, expected) in [
        ("CHANGELOG.md", format!("## {VERSION}")),
        ("charts/thane/Chart.yaml", format!("version: {VERSION}")),
        ("charts/thane/Chart.yaml", format!("appVersion: {VERSION}")),
        (
            "clients/python/pyproject.toml",
            format!("version = \"{VERSION}\""),
        ),
    ] {
        if !fs::read_to_string(path)?
            .lines()
            .any(|line| line == expected)
        {
            complaints.push(format!(
                "{path}: the version differs from Cargo.toml; expected the line `{expected}`"
            ));
        }
    }
    Ok(complaints)
}

fn scratch(name: &str) -> Result<PathBuf> {
    steps::empty_directory(&format!("staging/{name}"))
}

/// Copies files and directories into a directory, which is created if necessary.
fn copy_into(directory: &Path, sources: &[&str]) -> Result<()> {
    fs::create_dir_all(directory)?;
    process::succeeds_quietly(Command::new("cp").arg("-RL").args(sources).arg(directory))
}
