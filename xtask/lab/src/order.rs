//! Cluster setup shared by the benchmark and the chaos test of total order.

pub(crate) mod bench;
pub(crate) mod chaos;
mod etcd;
mod load;
mod pipe;

use crate::herd::{Extra, Place, name};
use anyhow::{Context as _, Result};
use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};
pub(crate) use xtask_workload::{TOKEN, http};
use xtask_workload::{
    flood,
    link::{Link, PORT, TOPIC, create},
    retry,
    voters::VOTERS,
};

/// The configuration file that contains the token.
const CONFIG: &str = "agent.json";

/// The voters' extra configuration and data directories, which are removed when this is dropped.
#[derive(Debug)]
pub(crate) struct Folders(PathBuf);

impl Folders {
    pub(crate) fn make(of: &str) -> Result<Self> {
        let target = std::path::absolute(crate::process::target_folder())?;
        Self::at(target.join(format!("order-{of}-{}", std::process::id())))
    }

    fn at(folder: PathBuf) -> Result<Self> {
        fs::create_dir_all(&folder)
            .with_context(|| format!("cannot create {}", folder.display()))?;
        fs::write(
            folder.join(CONFIG),
            serde_json::json!({"rpc_auth": TOKEN}).to_string(),
        )?;
        Ok(Self(folder))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    pub(crate) fn of(&self, agent: usize) -> PathBuf {
        self.0.join(name(agent))
    }

    /// The flags that make the first agents of a herd voters, and give the first `disks` agents a
    /// data directory.
    fn flags(&self, place: Place, disks: usize) -> Extra {
        let folders: Vec<_> = (0..disks).map(|agent| self.of(agent)).collect();
        let voters: Vec<_> = (0..VOTERS).map(name).collect();
        let config = self.0.join(CONFIG);
        Arc::new(move |agent| {
            let mut flags = vec![
                format!("-config-file={}", config.display()),
                format!("-voters={}", voters.join(",")),
                format!("-rpc-addr={}:{PORT}", place.ip(agent)),
                "-log-level=info".to_owned(),
            ];
            flags.extend(
                folders
                    .get(agent)
                    .map(|folder| format!("-data-dir={}", folder.display())),
            );
            flags
        })
    }

    /// Like [`Self::flags`], but each agent also serves the consistent keys through Consul's API.
    fn flags_with_http(&self, place: Place, disks: usize) -> Extra {
        let flags = self.flags(place, disks);
        Arc::new(move |agent| {
            let address = format!("-http-addr={}:{}", place.ip(agent), http::PORT);
            [flags(agent), vec![address, "-http-kv=order".to_owned()]].concat()
        })
    }
}

impl Drop for Folders {
    fn drop(&mut self) {
        // Leftovers in the target directory are harmless.
        fs::remove_dir_all(&self.0).ok();
    }
}

/// Creates a runtime for many concurrent clients.
pub(crate) fn runtime() -> Result<tokio::runtime::Runtime> {
    Ok(tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?)
}

/// Adds flags that make the agents from `first` on partial. They keep the bulk data of `chaos order`,
/// so that a slow line makes them fall behind too.
fn partial_from(first: usize, flags: Extra) -> Extra {
    Arc::new(move |agent| {
        let kept = ["ballast/", flood::KEY].map(|prefix| format!("-keep-prefix={prefix}"));
        let partial = kept.into_iter().filter(|_| agent >= first);
        flags(agent).into_iter().chain(partial).collect()
    })
}

/// Returns the binary to run: the release build, unless a different binary was given.
pub(crate) fn program(given: &str) -> Result<PathBuf> {
    if given.is_empty() {
        return crate::swarm::build_release();
    }
    let found: PathBuf =
        crate::process::find(given).with_context(|| format!("cannot find the binary `{given}`"))?;
    Ok(Path::new(&found).canonicalize()?)
}
