//! Lists the names of keys for members whose replicas are partial.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use thane::consistent::{NamesReply, NamesRequest, PrefixSnapshot};
use thane::sync::lock;
use thane::topics::authority::Answer;
use thane_wire::wire;
use tokio::time::{Instant, timeout};

use super::excerpts::APPLY_WAIT;
use super::{RaftGroup, Respond};
use crate::member::Member;

/// How long the keys of an unfinished listing stay after its last page. A member gives up after 10 s.
const LISTING_TTL: Duration = Duration::from_secs(15);
/// Maximum number of unfinished listings. Each keeps only the values that have been overwritten since.
const LISTINGS_MAX: usize = 256;

/// The listings that need more pages, by revision and prefix, with the time of their last page.
#[derive(Debug, Default)]
pub(super) struct Listings(Mutex<BTreeMap<(u64, Arc<str>), Listing>>);

#[derive(Debug)]
struct Listing {
    keys: PrefixSnapshot,
    used: Instant,
}

impl Listings {
    fn get(&self, revision: u64, prefix: &Arc<str>) -> Option<PrefixSnapshot> {
        let listings = lock(&self.0);
        Some(listings.get(&(revision, Arc::clone(prefix)))?.keys.clone())
    }

    fn keep(&self, prefix: Arc<str>, keys: PrefixSnapshot) {
        let mut listings = lock(&self.0);
        let used = Instant::now();
        listings.insert((keys.revision, prefix), Listing { keys, used });
        if listings.len() > LISTINGS_MAX {
            let oldest = listings.iter().min_by_key(|(_, listing)| listing.used);
            if let Some(oldest) = oldest.map(|(key, _)| key.clone()) {
                listings.remove(&oldest);
            }
        }
    }

    pub(super) fn expire(&self) {
        lock(&self.0).retain(|_, listing| listing.used.elapsed() < LISTING_TTL);
    }
}

impl<M: Member> RaftGroup<M> {
    pub(super) async fn serve_names(self: Arc<Self>, request: NamesRequest, respond: Respond) {
        let page = self.page_of_names(request).await;
        let reply = page.unwrap_or(NamesReply::General(Answer::Busy));
        respond(wire::encode(&reply).into());
    }

    /// Returns `None` if this voter is behind the member.
    async fn page_of_names(&self, request: NamesRequest) -> Option<NamesReply> {
        let NamesRequest::Page {
            query,
            position,
            revision,
            from,
            bytes_max,
            runs,
        } = request;
        let replica = &self.shared.replica;
        timeout(APPLY_WAIT, replica.reaches(revision)).await.ok()?;
        let continued = from.and_then(|it| Some((self.listings.get(revision, &query.prefix)?, it)));
        let is_first = continued.is_none();
        let (keys, from) = match continued {
            Some(continued) => continued,
            None => (replica.prefix_snapshot(&query.prefix, position)?, "".into()),
        };
        if let Some((names, replaced)) = query.differences(&keys.pairs, &runs, revision) {
            return Some(NamesReply::Differences {
                revision: keys.revision,
                deleted_until: keys.deleted_until,
                names,
                replaced,
            });
        }
        let (names, next) = query.page(&keys.pairs, &from, bytes_max);
        let needs_more = next.is_some() && bytes_max > 0;
        let reply = NamesReply::Page {
            revision: keys.revision,
            is_first,
            deleted_until: keys.deleted_until,
            names,
            next,
        };
        if needs_more {
            self.listings.keep(query.prefix, keys);
        }
        Some(reply)
    }
}
