//! The last write that this member knows in each Raft group.
//!
//! The voters name it in their responses, and the member reports it with every request. Voters that
//! have forgotten it, because a disk was reverted, then wait for one that has it.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, Once, Weak};
use std::time::Duration;

use bytes::Bytes;
use thane_core::Status;
use thane_wire::wire::{self, Wire, Writer, wire};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::{Answer, Card, GROUPS_MAX, Hints, Question, service};
use crate::driver::events::{Event, Events};
use crate::node::{Inner, Node};
use crate::sync::lock;
use crate::task::boxed;

/// The timeout of one request to a voter.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// A member joins before its voter has started, so a report is repeated this often, at this interval.
/// Together they cover the 2 s for which a restarted leader waits.
const REPORT_ATTEMPTS: u32 = 8;
const REPORT_INTERVAL: Duration = Duration::from_millis(250);
/// Minimum time between two lookups of the voters, so that a wave of joins costs only a few.
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);

/// The position of a committed write in a group's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteMark {
    /// Tells the log from others. Positions in different logs cannot be compared.
    pub log: u32,
    /// The term of the entry.
    pub term: u64,
    /// Its index.
    pub index: u64,
}

wire! {
    struct WriteMark { log, term, index }
}

impl WriteMark {
    /// Adds a mark to the end of a response.
    pub fn append(mark: Option<Self>, response: Bytes) -> Bytes {
        let Some(mark) = mark else { return response };
        let mut bytes = Vec::from(response);
        mark.write(&mut Writer::rpc(&mut bytes));
        bytes.into()
    }

    /// Returns the mark that follows a `T` in a response.
    pub(crate) fn after<T: Wire>(response: &Bytes) -> Option<Self> {
        let (_, mark) = wire::decode::<(T, Self)>(response).ok()?;
        Some(mark)
    }
}

/// The last write that this member knows in one group. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct LastWrite(Arc<Mutex<Option<WriteMark>>>);

impl LastWrite {
    pub(crate) fn get(&self) -> Option<WriteMark> {
        *lock(&self.0)
    }

    /// Takes note of the mark in the response to a request that has reported `reported`.
    pub(crate) fn learn(&self, reported: Option<WriteMark>, mark: WriteMark) {
        let mut known = lock(&self.0);
        // The voters have served the request, so they either have the reported write or have given it
        // up. In the second case, their terms may be lower from now on.
        let is_replaced = known.is_none_or(|known| {
            let is_settled = reported == Some(known) && mark.term != known.term;
            mark > known || mark.log != known.log || is_settled
        });
        if is_replaced {
            *known = Some(mark);
        }
    }
}

/// The node's [`LastWrite`] of each group.
#[derive(Debug)]
pub(crate) struct LastWrites {
    groups: [LastWrite; GROUPS_MAX as usize],
    reporter: Once,
}

impl Default for LastWrites {
    fn default() -> Self {
        Self {
            groups: Default::default(),
            reporter: Once::new(),
        }
    }
}

impl Node {
    pub(crate) fn last_write(&self, group: u32) -> LastWrite {
        let LastWrites { groups, reporter } = self.feature::<LastWrites>();
        reporter.call_once(|| {
            let reporter = report_to_returning_voters(Arc::downgrade(&self.inner), self.events());
            self.inner.runtime.spawn(boxed(reporter));
        });
        groups.get(group as usize).cloned().unwrap_or_default()
    }

    /// Returns the voters that have recently had to continue without an acknowledged write.
    #[doc(hidden)]
    pub async fn voters_with_lost_writes(&self) -> BTreeSet<String> {
        let card = self.authority().await.ok().flatten().unwrap_or_default();
        let mut calls = JoinSet::new();
        for group in 0..card.groups {
            for voter in card.voters.clone() {
                let node = self.clone();
                calls.spawn(Box::pin(async move {
                    let question = Question::Status.encode();
                    let response = node
                        .call_service(&voter, service(group), question, CALL_TIMEOUT)
                        .await;
                    WriteMark::after::<Answer>(&response.ok()?).map(|_| voter)
                }));
            }
        }
        calls.join_all().await.into_iter().flatten().collect()
    }

    /// Sends a voter the last writes, if another voter is down. Otherwise the voters compare their logs.
    async fn report_to(self, voter: String, card: Card) {
        let voters = card.voters.into_iter().collect();
        let statuses = self.statuses(voters).await;
        let mut statuses = statuses.into_iter().map(|(_, status)| status);
        if statuses.all(|status| status.is_some_and(Status::is_live)) {
            return;
        }

        for group in 0..card.groups {
            let hints = Hints {
                last_write: self.last_write(group).get(),
                ..Hints::default()
            };
            let request = hints.after(&Question::Status);
            for _ in (0..REPORT_ATTEMPTS).filter(|_| hints.last_write.is_some()) {
                let call = self.call_service(&voter, service(group), request.clone(), CALL_TIMEOUT);
                if call.await.is_ok() {
                    break;
                }
                self.pause(REPORT_INTERVAL).await;
            }
        }
    }
}

/// An idle member sends no request, and its report must arrive before another member's write does.
async fn report_to_returning_voters(node: Weak<Inner>, mut events: Events) {
    let mut card = Card::default();
    let mut review_at = Instant::now();
    while let Some(event) = events.next().await {
        let (Event::Joined(change), Some(node)) = (event, Node::upgrade(&node)) else {
            continue;
        };
        if Instant::now() >= review_at {
            card = node.authority().await.ok().flatten().unwrap_or_default();
            review_at = Instant::now() + REVIEW_INTERVAL;
        }
        if let Some(voter) = card.voters.iter().find(|it| **it == *change.member.name) {
            tokio::spawn(boxed(node.report_to(voter.clone(), card.clone())));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_keeps_its_last_write_until_the_voters_have_seen_its_report() {
        let mark = |log, term, index| WriteMark { log, term, index };
        let known = mark(1, 5, 20);
        for (case, reported, received, is_replaced) in [
            ("a later write", None, mark(1, 5, 21), true),
            ("a late response", None, mark(1, 4, 10), false),
            (
                "a follower that is behind",
                Some(known),
                mark(1, 5, 19),
                false,
            ),
            (
                "voters that have given it up",
                Some(known),
                mark(1, 3, 12),
                true,
            ),
            ("another log", None, mark(0, 1, 1), true),
        ] {
            let last = LastWrite::default();
            last.learn(None, known);
            last.learn(reported, received);
            let expected = if is_replaced { received } else { known };
            assert_eq!(last.get(), Some(expected), "{case}");
        }
    }

    #[test]
    fn a_mark_follows_a_response_that_still_decodes_without_it() {
        let mark = WriteMark {
            log: 7,
            term: 2,
            index: 9,
        };
        let response = WriteMark::append(Some(mark), Answer::Done.encode());
        assert_eq!(Answer::decode(&response), Ok(Answer::Done));
        assert_eq!(WriteMark::after::<Answer>(&response), Some(mark));
        assert_eq!(WriteMark::after::<Answer>(&Answer::Done.encode()), None);
    }
}
