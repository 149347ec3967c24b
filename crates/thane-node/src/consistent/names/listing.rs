//! The state machine that pages through a voter's listing, and decides when to retry or give up.

use std::sync::Arc;
use std::time::Duration;

use thane_core::Freshness;
use thane_core::consistent::Position;
use tokio::time::Instant;

use super::{Names, NamesQuery, NamesReply, NamesRequest, PAGE_BYTES_MAX, Run, differences};
use crate::consistent::{REPLICA_TIMEOUT, pages};
use crate::topics::authority::Answer;

/// The time that a page should take.
const PAGE_TIME: Duration = Duration::from_secs(2);
/// The pause after a failed page, in which the replica may move to another voter.
const RETRY: Duration = Duration::from_millis(100);

/// The step that the caller takes after a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    /// Send [`Listing::request`] after this pause.
    Request(Duration),
    Complete,
    /// The voter does not know the request, as in 0.1.4.
    Unsupported,
    Unavailable,
}

/// A listing whose pages are arriving.
#[derive(Debug)]
pub(super) struct Listing<'a> {
    /// Its `changed` ignores deletions.
    pub(super) names: Names,
    pub(super) revision: u64,
    /// A revision at or after the last deletion under the prefix.
    pub(super) deleted_until: u64,
    from: Option<Arc<str>>,
    /// 0 asks only for the index.
    page_bytes: u64,
    /// The listing to which the first request compares, and its digests.
    known: &'a [Arc<str>],
    runs: Vec<Run>,
    deadline: Instant,
}

impl<'a> Listing<'a> {
    /// Starts a listing at or after this revision.
    pub(super) fn new(revision: u64, page_bytes: u64, known: &'a [Arc<str>], now: Instant) -> Self {
        Self {
            names: Names::default(),
            revision,
            deleted_until: 0,
            from: None,
            page_bytes,
            known,
            runs: differences::runs_of(known, revision),
            deadline: now + REPLICA_TIMEOUT,
        }
    }

    pub(super) fn request(&self, query: &NamesQuery, position: Position) -> NamesRequest {
        NamesRequest::Page {
            query: query.clone(),
            position,
            revision: self.revision,
            from: self.from.clone(),
            bytes_max: self.page_bytes,
            runs: self.runs.clone(),
        }
    }

    /// Whether the next request or its response may take long enough to delay others.
    pub(super) const fn is_bulk(&self) -> bool {
        self.page_bytes > pages::BYTES_MIN || !self.runs.is_empty()
    }

    /// Handles the response to a request that was sent at `sent`, or its absence.
    pub(super) fn receive(
        &mut self,
        reply: Option<NamesReply>,
        replica: Freshness,
        sent: Instant,
        now: Instant,
    ) -> Next {
        let pause = match reply {
            Some(NamesReply::General(Answer::Refused(_))) => return Next::Unsupported,
            Some(NamesReply::Differences {
                revision,
                deleted_until,
                mut names,
                replaced,
            }) => {
                differences::complete(&mut names, &replaced, self.known);
                self.start_over(names, revision, deleted_until);
                return Next::Complete;
            }
            Some(NamesReply::Page {
                revision,
                is_first,
                deleted_until,
                names,
                next,
            }) => {
                if is_first {
                    // The deadline stays, so that a listing that keeps restarting fails.
                    self.start_over(names, revision, deleted_until);
                } else {
                    self.names.names.extend(names.names);
                    self.deadline = now + REPLICA_TIMEOUT;
                }
                self.from = next;
                if self.from.is_none() || self.page_bytes == 0 {
                    return Next::Complete;
                }
                let fitting = pages::next_size(self.page_bytes, now - sent, PAGE_TIME);
                self.page_bytes = fitting.min(PAGE_BYTES_MAX);
                Duration::ZERO
            }
            _ if replica != Freshness::Current => return Next::Unavailable,
            _ => RETRY,
        };
        if now + pause < self.deadline {
            Next::Request(pause)
        } else {
            Next::Unavailable
        }
    }

    fn start_over(&mut self, names: Names, revision: u64, deleted_until: u64) {
        self.names = names;
        self.revision = revision;
        self.deleted_until = deleted_until;
        self.runs.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(name: &str, is_first: bool, has_more: bool) -> NamesReply {
        NamesReply::Page {
            revision: 7,
            is_first,
            deleted_until: 3,
            names: Names {
                names: vec![name.into()],
                ..Names::default()
            },
            next: has_more.then(|| name.into()),
        }
    }

    /// Feeds one response every 6 s to a new listing. Returns its last decision, and its names.
    fn feed(replies: Vec<Option<NamesReply>>, replica: Freshness) -> (Next, String) {
        let mut now = Instant::now();
        let mut listing = Listing::new(0, pages::BYTES_MIN, &[], now);
        let mut next = Next::Request(Duration::ZERO);
        for reply in replies {
            assert!(matches!(next, Next::Request(_)), "{next:?}");
            let sent = now;
            now += REPLICA_TIMEOUT * 3 / 5;
            next = listing.receive(reply, replica, sent, now);
        }
        (next, listing.names.names.concat())
    }

    #[test]
    fn a_listing_continues_while_it_makes_progress() {
        let pages = [("a", true, true), ("b", false, true), ("c", false, false)];
        let pages = pages.map(|(name, is_first, has_more)| Some(page(name, is_first, has_more)));
        let mut replies = pages.to_vec();
        replies.insert(2, None);
        let expected = (Next::Complete, "abc".to_owned());
        assert_eq!(feed(replies, Freshness::Current), expected);
    }

    #[test]
    fn a_restart_replaces_the_earlier_pages_and_is_no_progress() {
        let replies = vec![Some(page("a", true, true)), Some(page("b", true, true))];
        let expected = (Next::Unavailable, "b".to_owned());
        assert_eq!(feed(replies, Freshness::Current), expected);
    }

    #[test]
    fn only_a_current_replica_retries_and_only_until_the_deadline() {
        let current = Freshness::Current;
        assert_eq!(feed(vec![None], current).0, Next::Request(RETRY));
        assert_eq!(feed(vec![None, None], current).0, Next::Unavailable);
        assert_eq!(feed(vec![None], Freshness::Loading).0, Next::Unavailable);
    }
}
