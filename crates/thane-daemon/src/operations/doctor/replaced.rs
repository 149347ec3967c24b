//! The data of Raft logs that this member has left.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use thane::blocking::spawn_blocking;
use thane::consistent::ConsistentStore;
use thane_api::backup::{Backup, Manifest};
use tracing::{error, warn};

use crate::operations::Agent;

/// The time between attempts to save. Each failure logs an error, and usually needs an operator.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Saves the replica of the consistent keys before the voters of another log replace it.
pub(crate) async fn keep_displaced_keys(agent: Arc<Agent>, data_dir: PathBuf) {
    let directory = agent
        .replaced_directory
        .get_or_init(|| data_dir.join(thane_order::internal::REPLACED_DIRECTORY));
    let keep = |keys| {
        let manifest = Manifest {
            stale: true,
            ..Manifest::now(&agent.node)
        };
        save_with_retries(Arc::new(keys), manifest, directory)
    };
    agent.node.keep_displaced_keys(keep).await;
}

/// The keys stay in memory until the disk has room for them.
async fn save_with_retries(keys: Arc<ConsistentStore>, manifest: Manifest, directory: &Path) {
    loop {
        let (keys, manifest, directory) =
            (Arc::clone(&keys), manifest.clone(), directory.to_owned());
        let saved = spawn_blocking(move || save(&keys, manifest, &directory)).await;
        match saved.unwrap_or_else(|error| Err(error.into())) {
            Ok(path) => {
                warn!(target: "agent", "saved the consistent keys of the previous Raft log as {}", path.display());
                return;
            }
            Err(reason) => {
                error!(target: "agent", "cannot save the consistent keys of the previous Raft log: {reason}; \
                    keep the agent running, because it retries every {RETRY_DELAY:?}");
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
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
    let temporary = directory.with_extension("tmp");
    let mut file = thane::files::private_options()
        .write(true)
        .create(true)
        .truncate(true)
        .open(&temporary)?;
    while let part = parts.next_part(1 << 20)?
        && !part.is_empty()
    {
        file.write_all(&part)?;
    }
    file.sync_all()?;
    fs::rename(temporary, &path)?;
    fs::File::open(directory)?.sync_all()?;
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
    tokio::time::timeout(Duration::from_secs(1), listing)
        .await
        .ok()?
        .ok()?
}
