//! Listings of key names. A voter computes them for a partial replica, which thus loads no values.

mod differences;
mod listing;
mod watches;

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use thane_core::Error;
use thane_core::consistent::{Pairs, Part, Position};
use thane_wire::wire::{self, Unbounded, wire};
use tokio::time::Instant;

pub use self::differences::Run;
use self::listing::{Listing, Next};
pub use self::watches::{NamesWatch, NamesWatches};
use super::{ConsistentError, ConsistentKv, Usage, pages};
use crate::access::{Principal, after_prefix};
use crate::calls::BULK_LINES;
use crate::topics::authority::{Answer, service};

/// Maximum size of a page, before its last name.
const PAGE_BYTES_MAX: u64 = 256 << 10;
/// The timeout of a page on a fast line. It exceeds the time for which a voter waits for a revision.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum size of the bounds in a request, which must fit into a call.
const BOUNDS_BYTES_MAX: usize = 512 << 10;

/// Selects the names of keys.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct NamesQuery {
    /// The prefix of all names.
    pub prefix: Arc<str>,
    /// Each name ends with the first separator after the prefix, unless the separator is empty.
    separator: Arc<str>,
    /// See [`Principal::readable_bounds`].
    bounds: Vec<Arc<str>>,
}

/// The result of a [`NamesQuery`], or a page of it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Names {
    /// The names, in order.
    pub names: Vec<Arc<str>>,
    /// Whether the prefix has keys that the caller may not read.
    pub has_hidden: bool,
    /// The revision of the last change under the prefix.
    pub changed: u64,
}

/// A member's request for a page of names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NamesRequest {
    /// Asks for the names at a revision that is not below `revision`.
    Page {
        /// The names.
        query: NamesQuery,
        /// The position of the member's replica.
        position: Position,
        /// The revision of the earlier pages, or a lower bound for the first.
        revision: u64,
        /// Where the previous page has ended.
        from: Option<Arc<str>>,
        /// Approximate maximum size of the page.
        bytes_max: u64,
        /// The listing that the member has, if any. Its digests are salted with `revision`.
        runs: Vec<Run>,
    },
}

/// The response to a [`NamesRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NamesReply {
    /// A page. It is a first page if the voter no longer has the requested revision.
    Page {
        /// The revision of the listing.
        revision: u64,
        /// Whether this page starts the listing.
        is_first: bool,
        /// A revision at or after the last deletion under the prefix.
        deleted_until: u64,
        /// The page. Its `changed` ignores deletions.
        names: Names,
        /// Where the next page starts.
        next: Option<Arc<str>>,
    },
    /// The changes to the listing that the member has.
    Differences {
        /// The revision of the listing.
        revision: u64,
        /// A revision at or after the last deletion under the prefix.
        deleted_until: u64,
        /// The names in the runs that differ. Its `changed` ignores deletions.
        names: Names,
        /// The numbers of those runs, in order.
        replaced: Vec<u64>,
    },
    /// A response that any request can get.
    General(Answer),
}

// These share a service with `Question`, `Answer` and the steps of a restore.
wire! {
    struct NamesQuery { prefix, separator, bounds: Unbounded }
    struct Names { names: Unbounded, has_hidden, changed }
    enum NamesRequest { 22 Page { query, position, revision, from, bytes_max, runs: Unbounded } }
    enum NamesReply {
        23 Page { revision, is_first, deleted_until, names, next },
        24 Differences { revision, deleted_until, names, replaced: Unbounded },
        else General
    }
}

impl NamesQuery {
    /// Selects the names of the keys that this principal may read.
    pub fn new(prefix: &str, separator: &str, principal: &Principal) -> Self {
        Self {
            prefix: prefix.into(),
            separator: separator.into(),
            bounds: principal.readable_bounds(prefix),
        }
    }

    /// The key up to the first separator after the prefix, if it has one.
    fn directory<'a>(&self, key: &'a str) -> Option<&'a str> {
        let rest = key.strip_prefix(&*self.prefix)?;
        let at = rest.find(&*self.separator);
        let at = at.filter(|_| !self.separator.is_empty())?;
        Some(&key[..self.prefix.len() + at + self.separator.len()])
    }

    /// Lists names from the key `from` on, and returns where the next page starts. `pairs` must have
    /// only keys with the prefix. It seeks past each directory, and past each run of hidden keys.
    pub fn page(&self, pairs: &Pairs, from: &str, bytes_max: u64) -> (Names, Option<Arc<str>>) {
        let mut room = bytes_max.min(PAGE_BYTES_MAX) as usize;
        let mut page = Names {
            names: Vec::new(),
            has_hidden: from.is_empty() && self.hides_any(pairs),
            changed: pairs.modified(),
        };
        let mut following = pairs.starting_at(Bound::Included(from));
        while let Some(pair) = following.next() {
            if room == 0 {
                return (page, Some(Arc::clone(&pair.key)));
            }
            let passed = self.bounds.partition_point(|bound| *bound <= pair.key);
            let next = if passed.is_multiple_of(2) {
                self.bounds.get(passed).map(ToString::to_string)
            } else if let Some(directory) = self.directory(&pair.key) {
                room = room.saturating_sub(directory.len() + 1);
                page.names.push(directory.into());
                after_prefix(directory)
            } else {
                room = room.saturating_sub(pair.key.len() + 1);
                page.names.push(Arc::clone(&pair.key));
                continue;
            };
            // Bounds that are out of order must not lead backward.
            let Some(next) = next.filter(|next| **next > *pair.key) else {
                break;
            };
            following = pairs.starting_at(Bound::Included(&next));
        }
        (page, None)
    }

    fn hides_any(&self, pairs: &Pairs) -> bool {
        let starts = self.bounds.iter().skip(1).step_by(2).map(|it| &**it);
        let mut ends = self.bounds.iter().step_by(2);
        [""].into_iter().chain(starts).any(|start| {
            let end = ends.next();
            let first = pairs.starting_at(Bound::Included(start)).next();
            first.is_some_and(|pair| end.is_none_or(|end| pair.key < *end))
        })
    }

    /// Lists all names.
    pub fn list(&self, pairs: &Pairs) -> Names {
        self.list_within(pairs, usize::MAX).unwrap_or_default()
    }

    /// Lists all names, unless they need more than this many pages.
    fn list_within(&self, pairs: &Pairs, pages_max: usize) -> Option<Names> {
        let (mut all, mut next) = self.page(pairs, "", PAGE_BYTES_MAX);
        for _ in 1..pages_max {
            let Some(from) = next.take() else { break };
            let (page, following) = self.page(pairs, &from, PAGE_BYTES_MAX);
            all.names.extend(page.names);
            next = following;
        }
        next.is_none().then_some(all)
    }
}

impl ConsistentKv {
    /// Lists names without loading their keys. The result is at least as new as this member's replica.
    #[doc(hidden)]
    pub async fn names(
        &self,
        query: &NamesQuery,
        principal: &Principal,
        usage: Usage,
    ) -> Result<Names, ConsistentError> {
        let listing = self.list_names(query, principal, usage, pages::BYTES_MIN, &[]);
        Ok(listing.await?.0)
    }

    /// Like [`ConsistentKv::names`], but returns only the revision of the last change.
    #[doc(hidden)]
    pub async fn index_of_names(
        &self,
        query: &NamesQuery,
        principal: &Principal,
        usage: Usage,
    ) -> Result<u64, ConsistentError> {
        let (names, _revision) = self.list_names(query, principal, usage, 0, &[]).await?;
        Ok(names.changed)
    }

    /// Returns the names, and a revision at or before their own. Of the `known` names, it fetches
    /// only those that are next to a change.
    async fn list_names(
        &self,
        query: &NamesQuery,
        principal: &Principal,
        usage: Usage,
        page_bytes: u64,
        known: &[Arc<str>],
    ) -> Result<(Names, u64), ConsistentError> {
        let bounds_bytes: usize = query.bounds.iter().map(|bound| bound.len() + 3).sum();
        if bounds_bytes <= BOUNDS_BYTES_MAX
            && let Some(listing) = self.ask_for_names(query, page_bytes, known).await?
        {
            return Ok(listing);
        }
        let parts = [Part::Prefix(Arc::clone(&query.prefix))];
        let kv = self.node().readable_keys(&parts, principal, usage).await?;
        let revision = kv.replica().revision();
        let (pairs, changed) = kv.listing(&query.prefix);
        let names = Names {
            changed,
            ..query.list(&pairs)
        };
        Ok((names, revision))
    }

    /// Returns `None` if the voter does not know the request, as in 0.1.4.
    async fn ask_for_names(
        &self,
        query: &NamesQuery,
        page_bytes: u64,
        known: &[Arc<str>],
    ) -> Result<Option<(Names, u64)>, ConsistentError> {
        let view = self.node().view();
        let revision_min = view.follower().revision_min();
        let mut listing = Listing::new(revision_min, page_bytes, known, Instant::now());
        loop {
            let sent = Instant::now();
            let reply = self.fetch_page(query, &listing).await;
            match listing.receive(reply, self.freshness(), sent, Instant::now()) {
                Next::Request(pause) => self.node().pause(pause).await,
                Next::Complete => break,
                Next::Unsupported => return Ok(None),
                Next::Unavailable => return Err(self.no_listing()),
            }
            self.node().ensure_running()?;
        }
        let part = Part::Prefix(Arc::clone(&query.prefix));
        if !view.show(&[part], listing.revision).await {
            return Err(self.no_listing());
        }
        let deleted = self.last_deletion(query, listing.deleted_until, listing.revision);
        let mut names = listing.names;
        names.changed = names.changed.max(deleted);
        Ok(Some((names, listing.revision)))
    }

    /// Returns a revision at or after the last deletion in a listing at `revision`, and at least as high
    /// as this member has reported before. It excludes later deletions, which a client that blocks on it
    /// would never see.
    fn last_deletion(&self, query: &NamesQuery, at_voter: u64, revision: u64) -> u64 {
        let seen = at_voter.max(self.replica().deleted_until(&query.prefix));
        let part = Part::Prefix(Arc::clone(&query.prefix));
        let reported = self.node().view().follower().raise_index(&part, seen);
        reported.min(revision)
    }

    async fn fetch_page(&self, query: &NamesQuery, listing: &Listing<'_>) -> Option<NamesReply> {
        let node = self.node();
        let voter = node.replica_source()?;
        let request = listing.request(query, self.read(super::ConsistentStore::position));
        let request = wire::encode(&request).into();
        // Renewals and confirmations must not wait behind a large page.
        let line = service(0) + if listing.is_bulk() { BULK_LINES } else { 0 };
        let response = node.call_patiently(line, &voter, service(0), request, CALL_TIMEOUT);
        wire::decode(&response.await.ok()?).ok()
    }

    fn no_listing(&self) -> ConsistentError {
        let problem = self.node().view().problem();
        self.node().view_error(Error::unavailable(format!(
            "no voter has listed the keys: {problem}; this agent holds only the keys that it uses \
             (keep_prefixes)"
        )))
    }
}

#[cfg(test)]
mod tests;
