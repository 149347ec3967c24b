//! The holders that run as separate processes: `thane lock`, and one each for the Python and the Go client.

use crate::{agents::Agent, history::Holder, http, link::PORT};
use anyhow::{Context as _, Result};
use std::{
    fs,
    path::{self, Path, PathBuf},
    process::Command,
    time::Duration,
};
use xtask::{
    packages::{self, HOLDERS},
    process::{succeeds_quietly, target_folder},
};

/// The job of `thane lock`. Its output matches the other holders' output.
const JOB: &str = "trap 'echo lost; exit' TERM; echo held; sleep 86400 & wait";

#[derive(Debug, Clone)]
pub struct Programs {
    pub(crate) thane: PathBuf,
    /// The source directory of the Python client, if this machine can run it.
    python: Option<PathBuf>,
    /// The holder that uses the Go client, if it has been built.
    go: Option<PathBuf>,
}

impl Programs {
    /// Builds the Go holder with the client in this directory, unless Go cannot be installed. Call
    /// this outside the namespaces, which have no network access.
    pub fn build(clients: &Path, directory: &Path) -> Result<()> {
        let directory = path::absolute(directory)?;
        fs::create_dir_all(&directory)?;
        // An earlier run's binary may contain another client.
        fs::remove_file(go_holder(&directory)).ok();
        let Some(root) = packages::find_go()? else {
            return Ok(());
        };

        let module = directory.join("holder.mod");
        fs::copy(Path::new(HOLDERS).join("go.mod"), &module)?;
        let go = || {
            let mut command = Command::new(root.join("bin/go"));
            command.current_dir(HOLDERS);
            command.env("GOROOT", &root);
            command.env("CGO_ENABLED", "0");
            command
        };
        let client = path::absolute(clients.join("go"))?;
        let replace = format!("-replace=thane={}", client.display());
        succeeds_quietly(go().args(["mod", "edit", &replace]).arg(&module))?;

        let mut build = go();
        let cache = path::absolute(target_folder().join("clients/go-cache"))?;
        build.env("GOCACHE", cache);
        build.args(["build", "-buildvcs=false", "-ldflags=-w"]);
        build.arg("-modfile").arg(&module);
        build.arg("-o").arg(go_holder(&directory));
        succeeds_quietly(&mut build).context("cannot build the holder that uses the Go client")
    }

    /// Finds the holders, given the same directories as [`Self::build`].
    pub fn find(thane: &Path, clients: &Path, directory: &Path) -> Self {
        let mut version = Command::new("python3");
        version.args(["-c", "import sys; sys.exit(sys.version_info < (3, 10))"]);
        let has_python = succeeds_quietly(&mut version).is_ok();
        Self {
            thane: thane.to_owned(),
            python: has_python.then(|| clients.join("python/src")),
            go: Some(go_holder(directory)).filter(|path| path.is_file()),
        }
    }

    /// The reason for each holder that cannot run.
    pub fn missing(&self) -> Vec<&'static str> {
        let mut reasons = Vec::new();
        if self.python.is_none() {
            reasons.push("the Python client needs `python3` 3.10 or later");
        }
        if self.go.is_none() {
            reasons.push(packages::GO_IS_MISSING);
        }
        reasons
    }

    /// The kinds of holders that can run.
    pub(super) fn holders(&self) -> Vec<Holder> {
        let mut holders = vec![Holder::Http, Holder::Command];
        holders.extend(self.python.is_some().then_some(Holder::Python));
        holders.extend(self.go.is_some().then_some(Holder::Go));
        holders
    }

    /// The command that holds this lock, unless the holder runs in this process.
    pub(super) fn command(
        &self,
        holder: Holder,
        agent: &Agent,
        lock: &str,
        lease: Duration,
    ) -> Option<Command> {
        let seconds = lease.as_secs().to_string();
        let mut command = match holder {
            Holder::Http => return None,
            Holder::Command => {
                let mut command = Command::new(&self.thane);
                command.args(["lock", &format!("-lease={seconds}s"), lock, "sh", "-c", JOB]);
                command
            }
            Holder::Python => {
                let mut command = Command::new("python3");
                command.env("PYTHONPATH", self.python.as_ref()?);
                command.arg("-B").arg(Path::new(HOLDERS).join("holder.py"));
                command.args([lock, &seconds]);
                command
            }
            Holder::Go => {
                let mut command = Command::new(self.go.as_ref()?);
                command.args([lock, &seconds]);
                command
            }
        };
        let ip = agent.ip()?;
        command.env("SERF_RPC_ADDR", format!("{ip}:{PORT}"));
        command.env("SERF_RPC_AUTH", agent.token());
        command.env("THANE_HTTP_ADDR", format!("{ip}:{}", http::PORT));
        command.env("THANE_TOKEN", agent.token());
        Some(command)
    }
}

fn go_holder(directory: &Path) -> PathBuf {
    directory.join("holder")
}
