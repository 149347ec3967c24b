//! Queries: deduplicating, acknowledging and delivering incoming queries, and sending this node's
//! own.
//!
//! Source: Serf `serf.go` (`handleQuery`), `query.go` (`respond`), `internal_query.go`.

mod answering;
mod asking;
mod buffer;

use std::collections::BTreeSet;
use std::sync::Arc;

use thane_wire::serf::{QUERY_FLAG_ACK, QUERY_FLAG_NO_BROADCAST, Query, RESPONSE_FLAG_ACK};
use thane_wire::tags;

use self::answering::Delivered;
pub(crate) use self::answering::{ReplyTo, UNANSWERED_MAX};
use self::asking::Asking;
pub(crate) use self::asking::{ASKED_MAX, Asker, Question, WireId};
pub(crate) use self::buffer::QUERIES_REMEMBERED_MAX;
use self::buffer::QueryBuffer;
use crate::api::notice::{Level, Subsystem};
use crate::context::Context;
use crate::context::queues::Queue;
use crate::gossip::filter;
use crate::gossip::lamport::{LamportClock, LamportJump};
use crate::membership::networks::NETWORKS_TAG;
use crate::node::serf::questions::Questions;
use crate::util::member_id::MemberId;
use crate::util::pattern::PatternCache;

/// The name prefix of internal queries, which are not delivered to the application.
const INTERNAL_PREFIX: &str = "_serf_";

/// The state of incoming queries and of the queries that this node has sent.
#[derive(Debug)]
pub(crate) struct Queries {
    clock: LamportClock,
    buffer: QueryBuffer,
    delivered: Delivered,
    asking: Asking,
    /// Recently used filter expressions.
    patterns: PatternCache,
    pub(in crate::node) questions: Questions,
}

/// How to proceed with a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Verdict {
    /// Whether this is an internal query that the core must respond to.
    pub(crate) is_internal: bool,
    /// Whether to gossip the query further.
    pub(crate) is_forwarded: bool,
}

/// Returns the name of an internal query without its prefix, or `None` for an application query.
pub(crate) fn internal_query<'a>(query: &Query<'a>) -> Option<&'a str> {
    query.name.strip_prefix(INTERNAL_PREFIX)
}

impl Queries {
    /// `size` is the number of Lamport times to remember.
    pub(crate) fn new(size: u64) -> Self {
        Self {
            clock: LamportClock::new(),
            buffer: QueryBuffer::new(size),
            delivered: Delivered::default(),
            asking: Asking::default(),
            patterns: PatternCache::default(),
            questions: Questions::default(),
        }
    }

    /// The time for the next query.
    pub(crate) fn time(&self) -> u64 {
        self.clock.time()
    }

    pub(crate) fn clock(&mut self) -> &mut LamportClock {
        &mut self.clock
    }

    /// Treats queries before this time as history.
    pub(crate) fn ignore_before(&mut self, time: u64) {
        self.buffer.ignore_before(time);
    }

    /// The newest time at which a query was accepted or skipped as history.
    pub(crate) fn newest(&self) -> u64 {
        self.buffer.newest()
    }

    /// The number of remembered queries, outgoing queries in progress, and queries awaiting the
    /// application's response.
    pub(crate) fn held(&self) -> [usize; 3] {
        [
            self.buffer.remembered(),
            self.asking.len(),
            self.delivered.len(),
        ]
    }

    /// Handles an incoming query.
    pub(crate) fn receive(&mut self, cx: &mut Context, query: &Query<'_>) -> Verdict {
        let before = self.clock.time();
        if self.clock.witness(query.ltime) == Err(LamportJump) {
            cx.refuse_jump(query.ltime);
            return Verdict::default();
        }
        let clock = self.clock.time();
        cx.clock_ran(Queue::Queries, clock - before);
        match self.buffer.admit(query.ltime, query.id, clock) {
            Some(true) => {}
            Some(false) => return Verdict::default(),
            None => {
                cx.counters.queries_too_old += 1;
                let name = query.name;
                let ltime = query.ltime;
                cx.notice(Level::Debug, Subsystem::Serf, "query_too_old", None, || {
                    format!(
                        "dropped query {name:?} with Lamport time {ltime}: it predates the \
                             join, or is too far behind this node's clock ({clock})"
                    )
                });
                return Verdict::default();
            }
        }
        cx.counters.queries_accepted += 1;
        let is_whole = is_whole(query);
        if !is_whole {
            cx.drop_message(Subsystem::Serf, "query_malformed", || {
                format!(
                    "query {:?} from {:?} is malformed and was not forwarded",
                    query.name, query.source_node
                )
            });
        }
        let mut is_internal = false;
        if self.matches_filters(cx, query, cx.own) {
            if query.flags & QUERY_FLAG_ACK != 0 {
                self.reply(cx, &ReplyTo::new(query), RESPONSE_FLAG_ACK, None);
            }
            is_internal = internal_query(query).is_some();
            if !is_internal {
                self.deliver(cx, query);
            }
        }
        Verdict {
            is_internal,
            is_forwarded: is_whole && query.flags & QUERY_FLAG_NO_BROADCAST == 0,
        }
    }
}

impl Queries {
    /// Returns whether a member matches all of a query's filters. As in Serf, this node is matched
    /// against its configured tags, because below protocol 3 it announces only the `role` tag. The
    /// networks tag is not a configured tag, so it is read from the announcement.
    fn matches_filters(&mut self, cx: &Context, query: &Query<'_>, id: MemberId) -> bool {
        let entry = &cx.table[id];
        let own_tags = (id == cx.own).then_some(&cx.config.tags);
        let is_on_networks = !cx.config.networks.is_empty();
        let tag = |key: &str| match own_tags {
            Some(tags) if key != NETWORKS_TAG || !is_on_networks => {
                tags.get(key).map(String::as_bytes)
            }
            _ => tags::raw_value(&entry.meta, key),
        };
        let filters = query.filters.iter().flatten().copied();
        filter::admits(filters, &entry.name, tag, &mut self.patterns)
    }

    /// The live members that match a query, according to their known tags.
    fn matching_names(&mut self, cx: &Context, query: &Query<'_>) -> BTreeSet<Arc<str>> {
        let mut meant = BTreeSet::new();
        for (id, entry) in cx.live_members() {
            if self.matches_filters(cx, query, id) {
                meant.insert(entry.name.clone());
            }
        }
        meant
    }
}

/// Returns whether a query is well-formed: its filters, and the payload of a key query, must start
/// with a type byte. Differs from Serf: a malformed query is not forwarded.
fn is_whole(query: &Query<'_>) -> bool {
    let needs_payload = matches!(
        internal_query(query),
        Some("install-key" | "use-key" | "remove-key")
    );
    query
        .filters
        .iter()
        .flatten()
        .all(|filter| !filter.is_empty())
        && (!needs_payload || query.payload.is_some_and(|payload| !payload.is_empty()))
}
