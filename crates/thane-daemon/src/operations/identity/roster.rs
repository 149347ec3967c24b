//! Remembers the identities of recent members across a restart.
//!
//! A restarted agent does not list the members that are down. After a rolling restart no agent lists them, and closing
//! their join token would shut them out permanently.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use anyhow::ensure;
use serde::{Deserialize, Serialize};
use thane::Status;
use thane::identity::{Identities, PublicKey, Standing, format_key, parse_key};
use thane::sync::lock;
use thane_config::document::folder::contents;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::warn;

const VERSION: u32 = 1;
const FILE_BYTES_MAX: u64 = 64 << 20;
/// Maximum number of hours for which an unlisted member is remembered, not counting the hour in which it was last seen.
const HOURS_MAX: u64 = 24;
/// The pause between two looks at the members is one second, plus this much for each member.
const PAUSE_PER_MEMBER: Duration = Duration::from_millis(5);

type Members = BTreeMap<String, Entry>;

#[derive(Debug, Serialize, Deserialize)]
struct File {
    version: u32,
    members: Members,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    key: String,
    token: String,
    /// When the member was last seen alive, in hours since 1970.
    seen_hour: u64,
}

/// The members from before the restart that the agent has not listed since.
#[derive(Debug, Clone, Default)]
pub(crate) struct Roster(Arc<Mutex<Members>>);

impl Roster {
    /// Returns each member's name, key and token.
    pub(crate) fn unlisted(&self) -> Vec<(String, PublicKey, PublicKey)> {
        let parse =
            |(name, it): (&String, &Entry)| Some((name.clone(), parse_key(&it.key)?, parse_key(&it.token)?));
        lock(&self.0).iter().filter_map(parse).collect()
    }

    /// Reads the file, and returns the task that keeps it current.
    pub(crate) fn open(&self, identities: Identities, path: PathBuf) -> impl Future<Output = ()> + use<> {
        *lock(&self.0) = read(&path).unwrap_or_else(|error| {
            warn!(target: "agent", "ignoring the recent members in {}: {error}", path.display());
            Members::new()
        });
        self.clone().keep(identities, path)
    }

    async fn keep(self, identities: Identities, path: PathBuf) {
        let (mut known, mut is_saved) = (lock(&self.0).clone(), true);
        while let Ok(report) = identities.report().await {
            let hour = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() / 3600;
            let mut listed = Members::new();
            for member in &report.members {
                if let Standing::Valid { key, token, .. } = &member.standing {
                    let earlier = known.get(&*member.name).filter(|_| member.status != Status::Alive);
                    let seen_hour = earlier.map_or(hour, |earlier| earlier.seen_hour);
                    let entry = Entry { key: format_key(key), token: format_key(token), seen_hour };
                    listed.insert(member.name.to_string(), entry);
                }
            }
            let members = self.merge(listed, hour);
            let is_changed = members != known;
            if is_changed || !is_saved {
                known.clone_from(&members);
                let (file, target) = (File { version: VERSION, members }, path.clone());
                let written =
                    spawn_blocking(move || thane::files::replace(&target, &serde_json::to_vec(&file)?)).await;
                is_saved = matches!(written, Ok(Ok(())));
                if is_changed && let Ok(Err(error)) = written {
                    warn!(target: "agent", "cannot write {}: {error}", path.display());
                }
            }
            sleep(Duration::from_secs(1) + PAUSE_PER_MEMBER * known.len() as u32).await;
        }
    }

    /// Adds the unlisted members. Once a member has been listed, the node decides when to forget it.
    fn merge(&self, mut listed: Members, hour: u64) -> Members {
        let mut unlisted = lock(&self.0);
        unlisted
            .retain(|name, it| !listed.contains_key(name) && hour.saturating_sub(it.seen_hour) <= HOURS_MAX);
        listed.extend(unlisted.clone());
        listed
    }
}

fn read(path: &Path) -> anyhow::Result<Members> {
    match contents(path, FILE_BYTES_MAX) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Members::new()),
        bytes => decode(&bytes?),
    }
}

fn decode(bytes: &[u8]) -> anyhow::Result<Members> {
    let File { version, members } = serde_json::from_slice(bytes)?;
    ensure!(version == VERSION, "the file has version {version}, and this release reads version {VERSION}");
    Ok(members)
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION_1: &str = include_str!("roster-1.json");

    #[test]
    fn members_in_a_file_of_version_1_are_remembered_for_a_day_or_until_they_are_listed() {
        let saved = decode(VERSION_1.as_bytes()).unwrap();
        let (hour, roster) = (saved["w2"].seen_hour, Roster::default());
        lock(&roster.0).clone_from(&saved);
        let mut listed = saved.clone();
        listed.remove("w2");
        assert_eq!(roster.merge(listed, hour + 24), saved);
        assert_eq!(roster.unlisted().iter().map(|(name, ..)| name).collect::<Vec<_>>(), ["w2"]);
        assert!(roster.merge(Members::new(), hour + 25).is_empty());
        assert!(decode(VERSION_1.replace("\"version\":1", "\"version\":2").as_bytes()).is_err());
    }
}
