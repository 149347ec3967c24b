//! Protection against a second log after all voters have lost their disks.
//!
//! Voters with empty disks start a log only if no member remembers an earlier log. But the voters
//! may find each other before they find a member that remembers one, and that situation looks
//! exactly like a new cluster. The check therefore continues until the log is first used: a
//! member's first request waits until its signing keys have been compared, and voters that learn of
//! an earlier log discard their unused log. They end up in the same state as if they had known from
//! the start.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use openraft::entry::EntryPayload;
use tokio::time::{Instant, sleep};

use crate::disk::{Content, FILE, File};
use crate::disk_error::DiskError;
use crate::forms::decode;
use crate::member::{Lineage, Member};
use crate::raft_group::RaftGroup;
use crate::service::Stop;
use crate::state_machine::SNAPSHOT;
use crate::types::{Entry, LogCommand};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum time for the disk's thread to close the file after the groups have stopped.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
const CLOSE_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The reason reported to members.
pub(crate) const SUPERSEDED: &str = "the voters have lost their disks, or two groups of agents were started with different \
     -voters, so other members remember another log; nothing is ordered until you recover the \
     voters: see 'thane voters status'";

/// Returns once an unused log turns out to have a predecessor. Never returns after any group has
/// been used.
pub(crate) async fn discovered<M: Member>(groups: Vec<Arc<RaftGroup<M>>>) -> Stop {
    // A new voter of a used log also looks unused, but only briefly, while it replays the first
    // entries.
    let mut was_suspected = false;
    while groups.iter().all(|group| group.is_unused()) {
        let mut is_suspected = false;
        for group in &groups {
            is_suspected |= group.lineage().await == Lineage::HasPredecessor;
        }
        if is_suspected && was_suspected {
            return Stop::Failed(SUPERSEDED.to_owned());
        }
        was_suspected = is_suspected;
        sleep(CHECK_INTERVAL).await;
    }
    drop(groups);
    std::future::pending().await
}

/// Deletes a stopped voter's log if it is unused and has a predecessor. Returns whether it did.
///
/// This is always safe: the voter has acknowledged no request, and to the others it is a voter that
/// lost its disk.
pub(crate) async fn discard_unused_log<M: Member>(
    member: &M,
    folder: &Path,
    groups: u32,
) -> Result<bool, DiskError> {
    let mut superseded = Vec::new();
    for group in 0..groups {
        if member.lineage(group).await == Lineage::HasPredecessor {
            superseded.push(group);
        }
    }
    if superseded.is_empty() {
        return Ok(false);
    }
    let content = read_when_closed(member, folder).await?;
    if !is_unused(&content) {
        return Ok(false);
    }
    // Do this before the deletion, so that a crash in between repeats both steps.
    for group in superseded {
        member.trust_predecessor(group).await;
    }
    let path = folder.join(FILE);
    std::fs::remove_file(&path).map_err(|error| {
        DiskError::Io(format!("cannot delete {}", path.display()), error.into())
    })?;
    tracing::warn!(target: "thane::order", kind = "order_log_discarded", "discarded this voter's new and unused log, because other members remember an earlier one");
    Ok(true)
}

/// Reads a stopped voter's disk, once its thread has closed the file.
pub(crate) async fn read_when_closed<M: Member>(
    member: &M,
    folder: &Path,
) -> Result<Content, DiskError> {
    let deadline = Instant::now() + CLOSE_TIMEOUT;
    loop {
        let folder = folder.to_owned();
        match member
            .offload(move || File::open(&folder).map(|mut file| file.read()))
            .await
        {
            Ok(content) => return content,
            Err(problem) if Instant::now() >= deadline => return Err(problem),
            Err(_in_use) => sleep(CLOSE_CHECK_INTERVAL).await,
        }
    }
}

/// Whether a disk has a log in which nothing was ever proposed.
pub(crate) fn is_unused(content: &Content) -> bool {
    let is_housekeeping = |row| match decode::<Entry>(row).map(|entry| entry.payload) {
        Ok(EntryPayload::Blank | EntryPayload::Membership(_)) => true,
        Ok(EntryPayload::Normal(command)) if matches!(&*command, LogCommand::Decide { own, .. } if !own.is_empty()) => {
            false
        }
        // A member's first proposal only registers it.
        Ok(EntryPayload::Normal(command)) => {
            command.proposals().iter().all(|it| it.items.is_empty())
        }
        Err(_) => false,
    };
    !content.log.is_empty()
        && content.state.keys().all(|(_, name)| name != SNAPSHOT)
        && content.log.values().all(is_housekeeping)
}
