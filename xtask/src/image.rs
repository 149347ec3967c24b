//! `cargo xtask image`: builds the container image, even on a machine without access to a registry.
//!
//! The `Dockerfile` accepts any base image. If none can be pulled, this task builds one from Debian
//! packages.

use crate::{
    Outcome,
    arguments::Arguments,
    process::{self, output_of, succeeds, target_folder},
    serf::{as_root, install},
};
use anyhow::{Context as _, Result, anyhow, bail, ensure};
use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// The tag that `compose.yaml` uses.
const TAG: &str = "thane:latest";

/// Paths that a base image does not need, and that are excluded from `docker import`.
const LEFT_OUT: [&str; 7] = [
    "./usr/share/doc/*",
    "./usr/share/info/*",
    "./usr/share/locale/*",
    "./usr/share/man/*",
    "./var/cache/apt/*",
    "./var/lib/apt/lists/*",
    "./dev/*",
];

pub(crate) fn run(mut arguments: Arguments) -> Result<Outcome> {
    let base = arguments.value("--base", String::new())?;
    let program = arguments.value("--program", String::new())?;
    arguments.finish()?;
    if let Err(missing) = engine() {
        bail!("{missing}");
    }
    // Do the step that fails fastest first.
    let base = if base.is_empty() {
        find_or_make_base()?
    } else {
        base
    };
    let program = if program.is_empty() {
        process::build_agent("dist")?
    } else {
        program.into()
    };
    println!("==> building the image {TAG}");
    build(TAG, &base, &program)?;
    println!(
        "\nBuilt {TAG}. Start a three-member cluster with `docker compose up`; see \
         docs/operations/docker.md."
    );
    Ok(Outcome::Held)
}

/// Checks that a container engine is responding. The error says what is missing and how to fix it.
pub(crate) fn engine() -> Result<(), String> {
    if process::find("docker").is_none() {
        return Err(
            "`docker` is not installed; install Docker Engine, on Debian with `apt-get install \
             docker.io`"
                .to_owned(),
        );
    }
    let version =
        output_of(Command::new("docker").args(["version", "--format={{.Server.Version}}"]));
    version.map(drop).map_err(|failure| {
        format!(
            "the Docker daemon is not responding; start it, or run this as a user with access to \
             it: {failure:#}"
        )
    })
}

/// A Docker command with these arguments, which are separated by spaces.
pub(crate) fn docker(line: &str) -> Result<Command> {
    engine().map_err(|missing| anyhow!(missing))?;
    let mut docker = Command::new("docker");
    docker.args(line.split(' '));
    Ok(docker)
}

/// Builds an image from a prebuilt binary, and checks that the binary runs in it.
pub(crate) fn build(tag: &str, base: &str, program: &Path) -> Result<()> {
    // A minimal build context, since all of it is sent to the engine.
    let context = target_folder()
        .join("image")
        .join(tag.replace([':', '/'], "-"));
    fs::create_dir_all(&context).with_context(|| format!("cannot create {}", context.display()))?;
    fs::copy(program, context.join("thane"))
        .with_context(|| format!("cannot copy {}", program.display()))?;
    let mut docker = Command::new("docker");
    docker.args([
        "build",
        "--quiet",
        "--target=prebuilt",
        "--file=Dockerfile",
        "--tag",
        tag,
    ]);
    docker.arg(format!("--build-arg=BASE={base}")).arg(&context);
    let built = output_of(&mut docker);
    fs::remove_dir_all(&context).with_context(|| format!("cannot remove {}", context.display()))?;
    built?;
    let version = output_of(Command::new("docker").args([
        "run",
        "--rm",
        "--network=none",
        tag,
        "version",
    ]))
    .with_context(|| {
        format!(
            "the binary does not run on {base}; use --base to choose an image that is at least as \
             new as this machine's system"
        )
    })?;
    println!("    {}", version.lines().next().unwrap_or_default());
    Ok(())
}

/// Returns the name of a base image built from this machine's Debian release, so that local
/// binaries run in it. The image is created on first use, and kept.
///
/// # Errors
/// Says what is missing and how to fix it.
pub(crate) fn find_or_make_base() -> Result<String> {
    find_or_make("thane-base", "adduser")
}

/// Like [`find_or_make_base`], for an image with these additional packages, separated by commas.
pub(crate) fn find_or_make(name: &str, packages: &str) -> Result<String> {
    let suite = suite();
    let tag = format!("{name}:{suite}");
    println!("==> preparing the base image {tag}");
    let is_there = Command::new("docker")
        .args(["image", "inspect", &tag])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
    if is_there.context("cannot start docker")?.success() {
        println!("    already exists; run `docker rmi {tag}` to rebuild it next time");
        return Ok(tag);
    }
    let otherwise = "if a registry is reachable, use `--base=debian:trixie-slim` instead";
    if find_debootstrap().is_none() {
        println!("    `debootstrap` is missing; installing the Debian package");
        install("debootstrap")?;
    }
    let debootstrap = find_debootstrap()
        .with_context(|| format!("`debootstrap` could not be installed; {otherwise}"))?;
    println!("    building it from Debian packages, which takes a minute or two");
    let folder = target_folder().join("image/base");
    let made =
        bootstrap(&debootstrap, &suite, packages, &folder).and_then(|()| import(&folder, &tag));
    // Its files belong to root.
    succeeds(
        as_root()?
            .args(["rm", "-rf", "--one-file-system"])
            .arg(&folder),
    )?;
    made.with_context(|| format!("cannot build a base image; {otherwise}"))?;
    Ok(tag)
}

/// Also checks `/usr/sbin`, which is usually only on root's `PATH`.
fn find_debootstrap() -> Option<PathBuf> {
    process::find("debootstrap").or_else(|| process::find("/usr/sbin/debootstrap"))
}

/// The codename of this machine's release, or `stable` if it has none.
fn suite() -> String {
    let release = fs::read_to_string("/etc/os-release").unwrap_or_default();
    let name = release
        .lines()
        .find_map(|line| line.strip_prefix("VERSION_CODENAME="));
    name.map_or("stable", |name| name.trim_matches('"'))
        .to_owned()
}

fn bootstrap(debootstrap: &Path, suite: &str, packages: &str, folder: &Path) -> Result<()> {
    fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
    let folder =
        fs::canonicalize(folder).with_context(|| format!("cannot find {}", folder.display()))?;
    let log = target_folder().join("image/debootstrap.log");
    let output =
        fs::File::create(&log).with_context(|| format!("cannot write {}", log.display()))?;
    let mut command = as_root()?;
    command
        .arg(debootstrap)
        .args(["--variant=minbase", &format!("--include={packages}"), suite])
        .arg(folder)
        .stdout(output);
    ensure!(
        succeeds(&mut command)?,
        "debootstrap failed; see {}",
        log.display()
    );
    Ok(())
}

fn import(folder: &Path, tag: &str) -> Result<()> {
    let mut tar = as_root()?;
    tar.args(["tar", "--create", "--one-file-system", "--directory"])
        .arg(folder);
    tar.args(LEFT_OUT.map(|pattern| format!("--exclude={pattern}")))
        .arg(".")
        .stdout(Stdio::piped());
    let mut packing = tar.spawn().context("cannot start tar")?;
    let packed = packing.stdout.take().context("cannot read tar's output")?;
    let imported = output_of(
        Command::new("docker")
            .args(["import", "-", tag])
            .stdin(packed),
    );
    ensure!(
        packing.wait()?.success(),
        "tar could not read all of {}",
        folder.display()
    );
    imported.map(drop)
}
