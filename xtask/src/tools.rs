//! Finds or installs the software that `release`, `platforms` and `kubernetes` need.

use crate::{
    clients::{Source, tool},
    process, serf,
};
use anyhow::{Context as _, Result, ensure};
use std::{env, ffi::OsString, iter, path::PathBuf, process::Command};

/// Returns a command or a file, and installs its Debian package first if it is missing.
pub(crate) fn debian(file: &str, package: &str) -> Result<PathBuf> {
    if process::find(file).is_none() {
        serf::install(package)?;
    }
    process::find(file)
        .with_context(|| format!("`{file}` is missing; install the Debian package `{package}`"))
}

/// Installs conda-forge packages into the target directory, and returns the directory of their
/// binaries.
pub(crate) fn conda(name: &'static str, packages: &'static str) -> Result<PathBuf> {
    let prefix = tool(name, Source::Conda(packages))?.with_context(|| {
        format!("cannot install {name}; this requires `micromamba` and access to conda-forge")
    })?;
    Ok(prefix.join("bin"))
}

pub(crate) fn helm() -> Result<PathBuf> {
    process::find("helm").map_or_else(|| Ok(conda("helm", "kubernetes-helm")?.join("helm")), Ok)
}

/// Returns a program, and builds it into the target directory first if it is missing.
pub(crate) fn from_crates_io(name: &str, version: &str) -> Result<PathBuf> {
    let prefix = crate::root()
        .join(process::target_folder())
        .join("clients")
        .join(name);
    let program = process::find(name).unwrap_or_else(|| prefix.join("bin").join(name));
    if !program.exists() {
        let mut install = process::cargo();
        install
            .args([
                "install",
                "--debug",
                "--locked",
                "--no-default-features",
                name,
                "--version",
                version,
                "--root",
            ])
            .arg(prefix)
            // Some tools optimize their dependencies even in a debug build.
            .arg(r#"--config=profile.dev.package."*".opt-level=0"#)
            .env("CARGO_PROFILE_DEV_DEBUG", "0");
        ensure!(
            process::succeeds(&mut install)?,
            "`{name}` is missing; run `cargo install {name}`"
        );
    }
    Ok(program)
}

pub(crate) fn cargo_deb() -> Result<Command> {
    from_crates_io("cargo-deb", "^3").map(Command::new)
}

/// Returns a `PATH` that searches this directory first.
pub(crate) fn path_with(directory: PathBuf) -> Result<OsString> {
    let inherited = env::var_os("PATH").unwrap_or_default();
    Ok(env::join_paths(
        iter::once(directory).chain(env::split_paths(&inherited)),
    )?)
}
