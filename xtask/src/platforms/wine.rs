//! Builds the embedding example for Windows, and runs it under Wine in a cluster with a native
//! agent.

use super::host::Host;
use crate::{
    process::{self, Killed, output_of, tied_to_us},
    steps::{empty_directory, eventually},
    toolchain::Toolchain,
    tools,
};
use anyhow::{Result, ensure};
use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::Command,
};

const TRIPLE: &str = "x86_64-pc-windows-gnu";

pub(super) fn check(native: &Path) -> Result<()> {
    let directory = empty_directory("platforms/wine")?;
    let example = build(&directory)?;
    let host = Host::new("linux", &directory)?;
    let log = directory.join("windows.log");
    let agent = host.start(tied_to_us(native), &[])?;

    let mut wine = tied_to_us(&tools::debian("/usr/lib/wine/wine64", "wine64")?);
    wine.arg(example)
        .env("WINEPREFIX", directory.join("prefix"))
        .env("WINEDEBUG", "-all");
    wine.envs([
        ("NODE_NAME", "windows"),
        ("BIND_ADDR", "127.0.0.1"),
        ("SERF_PORT", "0"),
        ("JOIN_ADDR", &host.gossip),
    ]);
    let _example = Killed(wine.stdout(File::create(&log)?).spawn()?);
    let expect = |line: &str| {
        eventually(|| {
            let printed = fs::read_to_string(&log)?;
            ensure!(
                printed.contains(line),
                "the example did not print `{line}`:\n{printed}"
            );
            Ok(())
        })
    };
    let thane = |line: &str| {
        output_of(
            Command::new(native)
                .args(line.split(' '))
                .env("SERF_RPC_ADDR", &host.rpc),
        )
    };

    expect("joined linux")?;
    eventually(|| thane("reachability"))?;
    thane("tags -set=role=web")?;
    expect("updated linux")?;
    drop(agent);
    expect("failed linux")?;
    println!("    the example joins, acknowledges a query, receives tags and detects a failure");
    Ok(())
}

/// Puts the example and the library that it needs into `directory`, and returns the example's path.
fn build(directory: &Path) -> Result<PathBuf> {
    let compiler = tools::debian("x86_64-w64-mingw32-gcc", "gcc-mingw-w64-x86-64-win32")?;
    let compile = |line: &str, output: &str| {
        output_of(
            Command::new(&compiler)
                .args(line.split(' '))
                .arg("-o")
                .arg(directory.join(output)),
        )
    };
    compile(
        "-shared xtask/support/process_prng.c",
        "bcryptprimitives.dll",
    )?;
    // A standard library that is built from source has no startup objects. On x86-64, they contain
    // no code.
    for object in ["rsbegin.o", "rsend.o"] {
        compile("-c -xc /dev/null", object)?;
    }
    let toolchain = Toolchain::for_target(TRIPLE)?;
    let mut cargo = toolchain.cargo("rustc")?;
    process::run(
        cargo
            .args([
                "--package=thane",
                "--example=embedded",
                "--target",
                TRIPLE,
                "--",
                "-L",
            ])
            .arg(directory),
    )?;
    let example = directory.join("embedded.exe");
    fs::copy(
        toolchain
            .target_directory()
            .join(TRIPLE)
            .join("debug/examples/embedded.exe"),
        &example,
    )?;
    Ok(example)
}
