//! The artifacts that contain the static binary.

use super::{LICENSES, Release, VERSION, copy_into, scratch};
use crate::{
    debian,
    image::{self, docker},
    process::{Killed, output_of},
    steps::eventually,
    toolchain::Architecture,
};
use anyhow::{Context as _, Result, ensure};
use std::{
    env, fs,
    path::Path,
    process::{Command, Stdio},
};

const ARCHIVED: [&str; 6] = [
    "README.md",
    "CHANGELOG.md",
    "crates/thane-agent/packaging/completions",
    "crates/thane-agent/packaging/man",
    "crates/thane-agent/packaging/thane.service",
    "crates/thane-agent/packaging/thane.toml",
];

pub(super) fn archives(release: &Release) -> Result<()> {
    for &architecture in &release.architectures {
        let parent = scratch("archive")?;
        let name = format!("thane-{VERSION}-linux-{}", architecture.name);
        let directory = parent.join(&name);
        copy_into(&directory, &ARCHIVED)?;
        copy_into(&directory, &LICENSES)?;
        let bytes = fs::copy(release.binary(architecture)?, directory.join("thane"))?;
        let unpacked = release.archive(&parent, &name)?;
        smoke_test(architecture, &unpacked.join("thane"))?;
        if architecture.is_native() {
            demo_in_empty_image(&unpacked)?;
        }
        println!("    {name} works, and its binary has {bytes} bytes");
    }
    Ok(())
}

pub(super) fn debian_packages(release: &Release) -> Result<()> {
    for &architecture in &release.architectures {
        let package = release
            .out
            .join(format!("thane_{VERSION}-1_{}.deb", architecture.debian));
        debian::build(
            &crate::root(),
            architecture,
            &release.binary(architecture)?,
            &package,
        )?;

        if architecture.is_native() {
            install_in_container(&package)?;
        } else {
            let unpacked = scratch("unpacked")?;
            output_of(
                Command::new("dpkg-deb")
                    .arg("--extract")
                    .args([&package, &unpacked]),
            )?;
            smoke_test(architecture, &unpacked.join("usr/bin/thane"))?;
        }
        println!("    the package for {} works", architecture.debian);
    }
    Ok(())
}

pub(super) fn image(release: &Release) -> Result<()> {
    let native = release
        .architectures
        .iter()
        .find(|architecture| architecture.is_native());
    let native =
        *native.context("the image needs this machine's architecture; add it to --targets")?;
    let tag = format!("thane:{VERSION}");
    let mut save = docker("save --output")?;
    image::build(&tag, &image::find_or_make_base()?, &release.binary(native)?)?;
    let file = release
        .out
        .join(format!("thane-{VERSION}-image-{}.tar", native.name));
    output_of(save.arg(&file).arg(&tag))?;
    output_of(docker("rmi")?.arg(&tag))?;
    output_of(docker("load --input")?.arg(&file))?;
    output_of(docker("run --rm --network=none")?.args([&tag, "demo"]))?;
    check_health(&tag)
}

/// The health check has no token, and must pass with the files of `thane init`.
fn check_health(tag: &str) -> Result<()> {
    let script = "thane init -voters=a -seeds=127.0.0.1 files && exec thane agent \
                  -config-file=files/a.toml -bind=127.0.0.1";
    let container = output_of(
        docker("run --detach --network=none --entrypoint=sh")?.args([tag, "-c", script]),
    )?;
    let result = eventually(|| {
        let status =
            output_of(docker("inspect --format={{.State.Health.Status}}")?.arg(container.trim()))?;
        ensure!(status.trim() == "healthy", "the container is {status}");
        Ok(())
    });
    output_of(docker("rm --force --volumes")?.arg(container.trim()))?;
    result
}

/// Writes and reads a consistent key. An emulated binary cannot run `thane demo`, which starts
/// copies of itself.
fn smoke_test(architecture: Architecture, program: &Path) -> Result<()> {
    let socket = env::temp_dir().join(format!("thane-release-{}.sock", std::process::id()));
    let address = format!("unix://{}", socket.display());
    let thane = |line: &str| {
        let mut command = architecture.command(program)?;
        command.args(line.split(' ')).env("SERF_RPC_ADDR", &address);
        anyhow::Ok(command)
    };
    let version = output_of(&mut thane("version")?)?;
    ensure!(
        version.lines().next() == Some(VERSION),
        "the binary has the wrong version: {version}"
    );
    let mut agent = thane("agent -node=a -voters=a -kv=consistent -bind=localhost:0 -data-dir")?;
    let _agent = Killed(
        agent
            .arg(scratch("data")?)
            .args(["-rpc-addr", &address])
            .stdout(Stdio::null())
            .spawn()?,
    );
    output_of(&mut thane("ready -wait=2m")?)?;
    output_of(&mut thane("kv put color blue")?)?;
    let color = output_of(&mut thane("kv get color")?)?;
    ensure!(
        color.trim() == "blue",
        "the key has the wrong value: {color}"
    );
    Ok(fs::remove_file(socket)?)
}

/// Shows that the binary needs no other file.
fn demo_in_empty_image(directory: &Path) -> Result<()> {
    fs::write(
        directory.join("Dockerfile"),
        "FROM scratch\nCOPY thane /thane\n",
    )?;
    let image = output_of(docker("build --quiet")?.arg(directory))?;
    let demo = output_of(docker("run --rm --network=none --tmpfs=/tmp")?.args([
        image.trim(),
        "/thane",
        "demo",
    ]));
    output_of(docker("rmi")?.arg(image.trim()))?;
    demo.map(drop)
}

fn install_in_container(package: &Path) -> Result<()> {
    let script = "dpkg --install /thane.deb
        test -f /lib/systemd/system/thane.service
        runuser -u thane -- thane validate /etc/thane.d
        runuser -u thane -- thane demo
        dpkg --purge thane
        test ! -e /var/lib/thane";
    let mut run = docker("run --rm --network=none --volume")?;
    run.arg(format!("{}:/thane.deb:ro", package.display()))
        .arg(image::find_or_make_base()?);
    output_of(run.args(["sh", "-exc", script])).map(drop)
}
