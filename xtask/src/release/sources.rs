//! The artifacts that are the same for every architecture.

use super::{LICENSES, Release, VERSION, copy_into, scratch};
use crate::{
    clients::{Source, tool},
    packages,
    process::{self, cargo, output_of, target_folder},
    tools,
};
use anyhow::{Context as _, Result};
use serde_json::Value;
use std::{fs, process::Command};

pub(super) fn chart(release: &Release) -> Result<()> {
    let helm = tools::helm()?;
    output_of(
        Command::new(&helm)
            .args(["package", "charts/thane", "--destination"])
            .arg(&release.out),
    )?;
    let every_option = "agents.enabled=true,agents.hostPath=/srv/thane,metrics.podMonitor=true,tlsSecretName=tls,expose.rpc=true,expose.dns=true,voters.storage.className=fast";
    for values in ["", every_option] {
        let mut lint = Command::new(&helm);
        lint.args([
            "lint",
            "--strict",
            "--kube-version=1.34.0",
            "--set=image.repository=thane,allowPlaintextTokens=true",
            "--set",
            values,
        ]);
        output_of(lint.arg(release.out.join(format!("thane-{VERSION}.tgz"))))?;
    }
    Ok(())
}

/// Builds the source distribution and the wheel, and installs and imports each.
pub(super) fn python(release: &Release) -> Result<()> {
    let backend = tool("python-tools", Source::Python(packages::PYTHON_TOOLS))?
        .context("the Python client needs `python3` 3.10 or later, `pip` and access to PyPI")?;
    let source = scratch("python")?;
    copy_into(&source, &["clients/python/."])?;
    copy_into(&source, &LICENSES)?;
    let python = || {
        let mut command = Command::new("python3");
        command.env("PYTHONPATH", &backend).current_dir(&source);
        command
    };
    for hook in ["build_sdist", "build_wheel"] {
        let script =
            format!("import sys, flit_core.buildapi as api; print(api.{hook}(sys.argv[1]))");
        let file = output_of(python().args(["-c", &script]).arg(&release.out))?;
        let installed = scratch("unpacked")?;
        let install = [
            "-m",
            "pip",
            "install",
            "--no-index",
            "--no-build-isolation",
            "--target",
        ];
        output_of(
            python()
                .args(install)
                .arg(&installed)
                .arg(release.out.join(file.trim())),
        )?;
        output_of(
            python()
                .env("PYTHONPATH", &installed)
                .args(["-c", "import thane; thane.Client"]),
        )?;
    }
    Ok(())
}

pub(super) fn go(release: &Release) -> Result<()> {
    let root =
        packages::find_go()?.context("the Go client needs `go` 1.19 or later, or `micromamba`")?;
    let parent = scratch("go")?;
    let name = format!("thane-{VERSION}-go");
    copy_into(&parent.join(&name), &["clients/go/."])?;
    copy_into(&parent.join(&name), &LICENSES)?;
    let mut go = Command::new(root.join("bin/go"));
    go.arg("build").env("GOROOT", &root).env("CGO_ENABLED", "0");
    process::run(go.current_dir(release.archive(&parent, &name)?))
}

/// Packages every publishable crate. Cargo verifies each one by building it against the other
/// packages.
pub(super) fn crates(release: &Release) -> Result<()> {
    let metadata = output_of(cargo().args(["metadata", "--no-deps", "--format-version=1"]))?;
    let metadata: Value = serde_json::from_str(&metadata)?;
    let packages = metadata["packages"]
        .as_array()
        .context("cargo metadata has no packages")?;
    let publishable = packages
        .iter()
        .filter(|package| package["publish"].is_null());
    let names: Vec<_> = publishable
        .filter_map(|package| package["name"].as_str())
        .collect();
    let mut package = cargo();
    package
        .args(["package", "--locked"])
        .args(names.iter().map(|name| format!("--package={name}")));
    process::run(
        package
            .env("CARGO_INCREMENTAL", "0")
            .env("CARGO_PROFILE_DEV_DEBUG", "0"),
    )?;
    for file in names.iter().map(|name| format!("{name}-{VERSION}.crate")) {
        fs::copy(
            target_folder().join("package").join(&file),
            release.out.join(&file),
        )?;
    }
    Ok(())
}
