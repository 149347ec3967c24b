//! The data of Raft logs that this member has left.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use thane::consistent::ConsistentStore;
use thane_api::backup::{Backup, Manifest};
use tokio::task::spawn_blocking;
use tracing::{error, warn};

use crate::operations::Agent;

/// Saves the replica of the consistent keys before the voters of another log replace it.
pub(crate) async fn keep_displaced_keys(agent: Arc<Agent>, data_dir: PathBuf) {
    let directory = agent
        .replaced_directory
        .get_or_init(|| data_dir.join(thane_order::REPLACED_DIRECTORY));
    let keep = |keys| {
        let manifest = Manifest {
            stale: true,
            ..Manifest::now(&agent.node)
        };
        let directory = directory.clone();
        spawn_blocking(move || match save(&keys, manifest, &directory) {
            Ok(path) => {
                warn!(target: "agent", "saved the consistent keys of the previous Raft log as {}", path.display())
            }
            Err(reason) => {
                error!(target: "agent", "cannot save the consistent keys of the previous Raft log: {reason}")
            }
        })
    };
    agent.node.keep_displaced_keys(keep).await;
}

fn save(keys: &ConsistentStore, manifest: Manifest, directory: &Path) -> io::Result<PathBuf> {
    let backup = Backup {
        manifest,
        consistent: Some(keys.backup()),
        ..Backup::default()
    };
    let path = directory.join(format!("keys.{}.backup", keys.revision()));
    let mut parts = backup.into_file().map_err(io::Error::other)?;
    fs::create_dir_all(directory)?;
    let mut file = thane::files::private_options()
        .write(true)
        .create(true)
        .truncate(true)
        .open(&path)?;
    while let part = parts.next_part(1 << 20)?
        && !part.is_empty()
    {
        file.write_all(&part)?;
    }
    file.sync_all()?;
    Ok(path)
}

/// Lists the paths. A hung disk has its own finding, and must not block the others.
pub(super) async fn list(agent: &Agent) -> Option<BTreeSet<String>> {
    let directory = agent.replaced_directory.get()?.clone();
    let listing = spawn_blocking(move || {
        Some(
            fs::read_dir(directory)
                .ok()?
                .flatten()
                .map(|it| it.path().display().to_string())
                .collect(),
        )
    });
    tokio::time::timeout(std::time::Duration::from_secs(1), listing)
        .await
        .ok()?
        .ok()?
}
