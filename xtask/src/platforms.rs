//! `cargo xtask platforms`: checks the oldest supported Rust, other operating systems and other
//! architectures.

mod emulated;
mod host;
mod wine;

use crate::{
    Outcome,
    arguments::Arguments,
    process, root,
    steps::{self, Step},
    toolchain::{Architecture, Toolchain},
};
use anyhow::Result;
use std::{path::PathBuf, process::Command};

const STEPS: [Step<Options>; 7] = [
    ("rust-version", |_| oldest_rust()),
    ("macos", |_| macos()),
    ("windows", |_| windows()),
    ("wine", |options| wine::check(&options.native_agent()?)),
    ("demo", demo),
    ("armv7", |options| emulate(Architecture::ARMV7, options)),
    ("arm64", |options| emulate(Architecture::ARM64, options)),
];

struct Options {
    profile: String,
    program: String,
}

impl Options {
    fn native_agent(&self) -> Result<PathBuf> {
        if !self.program.is_empty() {
            return Ok(root().join(&self.program));
        }
        process::run(process::cargo().args(["build", "--locked"]))?;
        Ok(root().join(process::target_folder()).join("debug/thane"))
    }
}

pub(crate) fn run(mut arguments: Arguments) -> Result<Outcome> {
    let profile = arguments.value("--profile", "dev".to_owned())?;
    let program = arguments.value("--program", String::new())?;
    Ok(steps::run(
        &steps::select(&STEPS, arguments)?,
        &Options { profile, program },
    ))
}

fn oldest_rust() -> Result<()> {
    process::run(Toolchain::oldest()?.cargo("check")?.arg("--workspace"))
}

fn macos() -> Result<()> {
    process::run(cross("clippy", "aarch64-apple-darwin")?.args([
        "--package=thane-agent",
        "--keep-going",
        "--",
        "-Dwarnings",
    ]))
}

/// `thane-order` depends on the library and its storage.
fn windows() -> Result<()> {
    process::run(cross("check", "x86_64-pc-windows-msvc")?.arg("--package=thane-order"))
}

/// A Cargo command that checks the Rust code for another system. It skips the C code, which needs
/// that system's SDK.
fn cross(subcommand: &str, triple: &str) -> Result<Command> {
    let stub = root().join("xtask/support/stub-cc");
    let mut cargo = Toolchain::for_target(triple)?.cargo(subcommand)?;
    cargo
        .args(["--target", triple])
        .env("TARGET_CC", &stub)
        .env("TARGET_AR", &stub);
    Ok(cargo)
}

fn demo(options: &Options) -> Result<()> {
    let program = options.native_agent()?;
    process::run(Command::new(&program).arg("demo"))?;
    process::run(Command::new(&program).args(["demo", "locks"]))
}

fn emulate(architecture: Architecture, options: &Options) -> Result<()> {
    emulated::check(
        architecture,
        &architecture.build(&options.profile)?,
        &options.native_agent()?,
    )
}
