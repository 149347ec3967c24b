//! Builds the Debian package around a binary that exists already.

use crate::{process::output_of, steps, toolchain::Architecture, tools};
use anyhow::Result;
use std::{fs, path::Path};

/// Writes the package, with the packaging files of the source tree in `source`.
pub(crate) fn build(
    source: &Path,
    architecture: Architecture,
    program: &Path,
    package: &Path,
) -> Result<()> {
    // cargo-deb finds the binary by its place in a target directory.
    let staged = steps::empty_directory("staging/debian")?;
    let directory = staged.join(architecture.triple).join("dist");
    fs::create_dir_all(&directory)?;
    fs::copy(program, directory.join("thane"))?;

    let mut deb = tools::cargo_deb()?;
    deb.current_dir(source).env("CARGO_TARGET_DIR", &staged);
    deb.args([
        "--package=thane-agent",
        "--variant=static",
        "--no-build",
        "--no-strip",
    ]);
    deb.args([
        "--compress-system",
        "--compress-type=gzip",
        "--target",
        architecture.triple,
    ]);
    output_of(deb.arg("--output").arg(package)).map(drop)
}
