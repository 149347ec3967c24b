//! Reads other members' journals over the gossip port. The agent that received the client's request
//! applies its token.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use thane::calls::{CallError, HISTORY_SERVICE};
use thane::sync::lock;
use thane::{Error, Node, Status};
use thane_term::local_time::unix_ms;
use thane_wire::rpc::ReadHistory;
use thane_wire::wire;

use super::entry::{Entry, Kind, Subject};
use super::excerpt::Excerpt;
use super::journal::Journal;
use super::reason::Reason;

/// How long a request that only adds details waits for each peer.
const DETAILS_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of peers that are asked in turn, which bounds the wait if none responds.
const PEERS_MAX: usize = 3;
/// Milliseconds by which a peer's time may be off after conversion to the local clock.
const CLOCK_ERROR: u64 = 1000;

pub(crate) async fn fetch(
    node: &Node,
    member: &str,
    request: &ReadHistory,
    timeout: Duration,
) -> Result<Excerpt, CallError> {
    let response = node
        .call_service(member, HISTORY_SERVICE, wire::encode(request), timeout)
        .await?;
    let mut excerpt: Excerpt = serde_json::from_slice(&response)
        .map_err(|error| CallError::Failed(Error::internal(error.to_string())))?;
    excerpt.entries.iter_mut().for_each(Entry::classify);
    Ok(excerpt)
}

/// Responds to other members until the node stops.
pub(crate) async fn serve(node: Node, journal: Arc<Mutex<Journal>>) {
    let mut calls = node.answer_calls(HISTORY_SERVICE);
    while let Some(call) = calls.next().await {
        let Ok(request) = wire::decode(&call.body) else {
            continue;
        };
        let mut excerpt = lock(&journal).excerpt(node.name(), &request, unix_ms());
        // The caller may lack the role that consistent keys require.
        for entry in excerpt
            .entries
            .iter_mut()
            .filter(|it| it.kind == Kind::SessionLost)
        {
            entry
                .subjects
                .iter_mut()
                .for_each(|subject| subject.part.clear());
        }
        call.answer(serde_json::to_vec(&excerpt).unwrap_or_default());
    }
}

/// Adds the entries that only the voters have.
pub(crate) async fn add_from_voters(node: &Node, request: &ReadHistory, excerpt: &mut Excerpt) {
    let card = node.authority().await.ok().flatten();
    let voters = card.map_or_default(|card| card.voters);
    let others = voters
        .iter()
        .filter(|voter| **voter != excerpt.agent)
        .filter(|voter| request.about.is_empty() || request.about == **voter);
    let now = excerpt.now;
    let stops = join_all(others.map(|voter| fetch_stops(node, voter, request, now)));
    let (stops, ()) = tokio::join!(stops, add_raft(node, &voters, request, excerpt));
    excerpt.entries.extend(stops.into_iter().flatten());
}

/// Returns the periods in which a voter could not vote, or stalled. They explain elections, but its
/// agent kept running, so no other member has recorded them.
async fn fetch_stops(node: &Node, voter: &str, request: &ReadHistory, now: u64) -> Vec<Entry> {
    let request = ReadHistory {
        about: voter.to_owned(),
        ..request.clone()
    };
    let Ok(mut theirs) = fetch(node, voter, &request, DETAILS_TIMEOUT).await else {
        return Vec::new();
    };
    theirs
        .entries
        .retain(|it| matches!(it.kind, Kind::VoterStopped | Kind::Stalled));
    theirs.into_entries_at(now).collect()
}

/// Takes the entries about Raft from a voter, unless the excerpt is a voter's. Other members see the
/// leader only while they use consistent keys.
async fn add_raft(node: &Node, voters: &[String], request: &ReadHistory, excerpt: &mut Excerpt) {
    if !request.about.is_empty() || voters.contains(&excerpt.agent) {
        return;
    }
    for voter in voters.iter().take(PEERS_MAX) {
        let Ok(theirs) = fetch(node, voter, request, DETAILS_TIMEOUT).await else {
            continue;
        };
        // Only the local entries name the lost locks.
        let has_sessions = lost_sessions(excerpt) >= lost_sessions(&theirs);
        let is_replaced =
            |kind: Kind| kind.is_about_raft() && !(has_sessions && kind == Kind::SessionLost);
        excerpt.entries.retain(|entry| !is_replaced(entry.kind));
        let entries = theirs.into_entries_at(excerpt.now);
        excerpt
            .entries
            .extend(entries.filter(|entry| is_replaced(entry.kind)));
        return;
    }
}

/// Finds out from a peer when and how this agent's previous run ended. Saving the time regularly
/// would keep an idle disk busy.
pub(super) async fn date_crash(node: Node, journal: Arc<Mutex<Journal>>, last_entry: u64) {
    let own = Subject::member(node.name());
    let request = ReadHistory {
        since_ms: unix_ms().saturating_sub(last_entry),
        about: own.member.clone(),
        ..ReadHistory::default()
    };
    let peers = node
        .members()
        .await
        .into_iter()
        .filter(|it| it.status == Status::Alive && *it.name != *node.name());
    let peers: Vec<_> = peers.take(PEERS_MAX).collect();
    for peer in peers {
        let Ok(theirs) = fetch(&node, &peer.name, &request, DETAILS_TIMEOUT).await else {
            continue;
        };
        let Some((at, cause)) = end_of_run(&theirs, last_entry, unix_ms()) else {
            continue;
        };
        lock(&journal).amend(Kind::AgentDown, &own, |entry| {
            entry.at = at.max(entry.at).min(entry.until);
            entry.set_cause(cause);
        });
        return;
    }
}

/// Returns when and how the previous run ended, according to a peer's entries about this agent.
pub(super) fn end_of_run(theirs: &Excerpt, last_entry: u64, now: u64) -> Option<(u64, Reason)> {
    theirs.entries.iter().rev().find_map(|entry| {
        let at = on_local_clock(entry.at, theirs.now, now);
        match entry.kind {
            // The entry began before the run ended, so it cannot date the end.
            _ if at.saturating_add(CLOCK_ERROR) < last_entry => None,
            Kind::Failed => Some((at, Reason::Crashed)),
            Kind::Restarted | Kind::Left if at > last_entry => {
                Some((at, Reason::StoppedWithoutSaving))
            }
            _ => None,
        }
    })
}

fn lost_sessions(excerpt: &Excerpt) -> usize {
    excerpt
        .entries
        .iter()
        .filter(|it| it.kind == Kind::SessionLost)
        .count()
}

impl Excerpt {
    /// Returns the entries, with their times converted to a clock that shows `now`.
    fn into_entries_at(self, now: u64) -> impl Iterator<Item = Entry> {
        self.entries.into_iter().map(move |entry| Entry {
            at: on_local_clock(entry.at, self.now, now),
            until: on_local_clock(entry.until, self.now, now),
            ..entry
        })
    }
}

fn on_local_clock(at: u64, their_now: u64, now: u64) -> u64 {
    now.saturating_sub(their_now.saturating_sub(at))
}
