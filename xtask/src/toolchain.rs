//! Rust toolchains, and static builds for each Linux architecture.

use crate::{
    process::{self, output_of, target_folder},
    root, tools,
};
use anyhow::{Context as _, Result};
use std::{
    env,
    path::{Path, PathBuf},
    process::Command,
};

const OLDEST: &str = env!("CARGO_PKG_RUST_VERSION");
const OLDEST_NAME: &str = concat!("rust-", env!("CARGO_PKG_RUST_VERSION"));

pub(crate) struct Toolchain {
    /// The directory of its binaries, unless it is the active toolchain.
    bin: Option<PathBuf>,
    /// Whether the target's standard library must be built from source.
    builds_std: bool,
}

impl Toolchain {
    const ACTIVE: Self = Self {
        bin: None,
        builds_std: false,
    };

    /// The toolchain that `rust-version` names.
    pub(crate) fn oldest() -> Result<Self> {
        let active = output_of(Command::new("rustc").arg("--version"))?;
        if active.starts_with(&format!("rustc {OLDEST}.")) {
            return Ok(Self::ACTIVE);
        }
        match output_of(Command::new("rustup").args(["run", OLDEST, "rustc", "--print=sysroot"])) {
            Ok(sysroot) => Ok(Self {
                bin: Some(Path::new(sysroot.trim()).join("bin")),
                builds_std: false,
            }),
            Err(_) => Self::from_conda().with_context(|| {
                format!("Rust {OLDEST} is missing; run `rustup toolchain install {OLDEST}`")
            }),
        }
    }

    /// The active toolchain if it supports the target, and otherwise one from conda-forge.
    pub(crate) fn for_target(triple: &str) -> Result<Self> {
        if Self::ACTIVE.has_std(triple)? {
            return Ok(Self::ACTIVE);
        }
        let conda = Self::from_conda()
            .with_context(|| format!("the target is missing; run `rustup target add {triple}`"))?;
        Ok(Self {
            builds_std: !conda.has_std(triple)?,
            ..conda
        })
    }

    fn from_conda() -> Result<Self> {
        let packages = [
            "rust",
            "rust-src",
            "rust-std-x86_64-unknown-linux-gnu",
            "rust-std-aarch64-unknown-linux-gnu",
            "rust-std-aarch64-apple-darwin",
            "rust-std-x86_64-pc-windows-msvc",
        ];
        let packages = packages.map(|name| format!("{name}={OLDEST}")).join(" ");
        // The dependencies would be a second C toolchain.
        let bin = tools::conda(OLDEST_NAME, format!("--no-deps {packages}").leak())?;
        Ok(Self {
            bin: Some(bin),
            builds_std: false,
        })
    }

    fn has_std(&self, triple: &str) -> Result<bool> {
        let rustc = self.bin.clone().unwrap_or_default().join("rustc");
        let directory =
            output_of(Command::new(rustc).args(["--print=target-libdir", "--target", triple]))?;
        Ok(Path::new(directory.trim()).is_dir())
    }

    pub(crate) fn target_directory(&self) -> PathBuf {
        let directory =
            root()
                .join(target_folder())
                .join(if self.bin.is_some() { OLDEST_NAME } else { "" });
        // In a shared directory, each change of `RUSTC_BOOTSTRAP` would rebuild everything that
        // uses a procedural macro.
        if self.builds_std {
            directory.join("build-std")
        } else {
            directory
        }
    }

    pub(crate) fn cargo(&self, subcommand: &str) -> Result<Command> {
        let mut cargo = process::cargo();
        if let Some(bin) = &self.bin {
            cargo = Command::new(bin.join("cargo"));
            cargo
                .env("PATH", tools::path_with(bin.clone())?)
                .env("RUSTC", bin.join("rustc"))
                .env_remove("CARGO");
            cargo.env("CARGO_TARGET_DIR", self.target_directory());
            // These builds are rarely repeated or debugged.
            cargo
                .env("CARGO_INCREMENTAL", "0")
                .env("CARGO_PROFILE_DEV_DEBUG", "0");
        }
        cargo.args([subcommand, "--locked"]);
        if self.builds_std {
            cargo.arg("-Zbuild-std").env("RUSTC_BOOTSTRAP", "1");
        }
        Ok(cargo)
    }
}

/// A Linux architecture, with the name that each tool uses for it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Architecture {
    pub(crate) name: &'static str,
    pub(crate) triple: &'static str,
    pub(crate) debian: &'static str,
    gcc: &'static str,
    qemu: &'static str,
}

impl Architecture {
    pub(crate) const X86_64: Self = Self {
        name: "x86_64",
        triple: "x86_64-unknown-linux-gnu",
        debian: "amd64",
        gcc: "x86_64-linux-gnu",
        qemu: "x86_64",
    };
    pub(crate) const ARM64: Self = Self {
        name: "arm64",
        triple: "aarch64-unknown-linux-gnu",
        debian: "arm64",
        gcc: "aarch64-linux-gnu",
        qemu: "aarch64",
    };
    pub(crate) const ARMV7: Self = Self {
        name: "armv7",
        triple: "armv7-unknown-linux-gnueabihf",
        debian: "armhf",
        gcc: "arm-linux-gnueabihf",
        qemu: "arm",
    };

    pub(crate) fn named(name: &str) -> Result<Self> {
        let found = [Self::X86_64, Self::ARM64, Self::ARMV7]
            .into_iter()
            .find(|known| known.name == name);
        found.with_context(|| format!("unknown target `{name}`; choose from x86_64, arm64, armv7"))
    }

    pub(crate) fn is_native(self) -> bool {
        self.qemu == env::consts::ARCH
    }

    /// Builds a static agent, and returns its path. It uses glibc, whose allocator is much faster
    /// than musl's.
    pub(crate) fn build(self, profile: &str) -> Result<PathBuf> {
        let Self {
            triple,
            debian,
            gcc,
            ..
        } = self;
        let toolchain = Toolchain::for_target(triple)?;
        let mut cargo = toolchain.cargo("rustc")?;
        // Unoptimized signatures are so slow in an emulator that TLS handshakes time out.
        cargo.arg("--config=profile.dev.package.aws-lc-sys.opt-level=2");
        cargo.args([
            "--package=thane-agent",
            "--bin=thane",
            "--profile",
            profile,
            "--target",
            triple,
            "--",
        ]);
        cargo.args([
            "-Ctarget-feature=+crt-static",
            "-Clink-arg=xtask/support/static_resolver.c",
        ]);
        if !self.is_native() {
            tools::debian(
                &format!("{gcc}-gcc"),
                &format!("gcc-{}", gcc.replace('_', "-")),
            )?;
            tools::debian(
                &format!("/usr/{gcc}/lib/libc.a"),
                &format!("libc6-dev-{debian}-cross"),
            )?;
            // GNU ld needs many minutes for an ARMv7 debug build, so use the LLD that comes with
            // Rust.
            let libraries = output_of(Command::new("rustc").arg("--print=target-libdir"))?;
            cargo
                .arg(format!("-Clinker={gcc}-gcc"))
                .arg("-Clink-arg=-fuse-ld=lld");
            cargo.arg(format!("-Clink-arg=-B{}/../bin/gcc-ld", libraries.trim()));
        }
        if !self.is_native() || self == Self::X86_64 {
            // These builds use LLD, which can merge identical functions and compress relocations.
            cargo.arg("-Clink-arg=-Wl,--icf=all,-O2,-z,pack-relative-relocs");
        }
        process::run(&mut cargo)?;
        let directory = if profile == "dev" { "debug" } else { profile };
        Ok(toolchain
            .target_directory()
            .join(triple)
            .join(directory)
            .join("thane"))
    }

    /// A command that runs a binary of this architecture, in an emulator if necessary.
    pub(crate) fn command(self, program: &Path) -> Result<Command> {
        if self.is_native() {
            return Ok(process::tied_to_us(program));
        }
        let mut qemu =
            process::tied_to_us(&tools::debian(&format!("qemu-{}", self.qemu), "qemu-user")?);
        if self == Self::ARM64 {
            // The default CPU has pointer authentication, which is very slow to emulate.
            qemu.args(["-cpu", "cortex-a72"]);
        }
        qemu.arg(program);
        Ok(qemu)
    }
}
