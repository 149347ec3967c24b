//! Replicates the service catalog by gossip, and refutes false claims about this member's records.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::anti_entropy::{AntiEntropy, Session};
use super::contents::Contents;
use super::inherited::Fetching;
use super::limits::BYTES_MAX;
use super::messages::{Message, Part};
use super::outage::Outage;
use super::owner::{Change, Dot};
use super::pacing::Pacing;
use super::timer;
use crate::api::notice::Level;
use crate::layer::{Heard, LayerContext};
use crate::layers::replication::{
    Comparisons, Encoded, Journal, Judge, MessagePart, REQUEST_TIMEOUT, Rumor, Rumors,
};
use crate::layers::stop::{PushOffer, Turn};
use crate::util::time::{Time, milliseconds};

/// Maximum size of a change that is gossiped in full. Larger changes are announced and then
/// fetched.
const INLINE_BYTES_MAX: usize = 1200;
/// The overhead of a packet in addition to its change: the sender's name.
const PACKET_OVERHEAD: usize = 8 + crate::config::NAME_BYTES_MAX;
/// Minimum time between refutations, so that two processes with the same name cannot flood the
/// cluster.
const REFUTE_GAP: Duration = Duration::from_secs(1);
/// Maximum number of remembered owners that gossip mentioned before they were known as members.
const EXPECTED_MAX: usize = 1024;
const RULE: &PushOffer = &PushOffer::THOROUGH;

/// Identifies a change in gossip: its owner and its dot.
pub(super) type ChangeId = (Arc<str>, Dot);

#[derive(Debug, Default)]
pub(super) struct Replica {
    /// The wall-clock time of time zero, in milliseconds since 1970.
    epoch: u64,
    /// Whether this process has started publishing its records.
    is_alive: bool,
    /// A rumor has no body if the change is too long for gossip, or is the start of a new life.
    pub(super) rumors: Rumors<ChangeId, Option<Change>>,
    pub(super) comparisons: Comparisons<Session>,
    pub(super) anti_entropy: AntiEntropy,
    pub(super) judge: Judge,
    /// Replaces [`BYTES_MAX`] in tests.
    pub(super) lower_limit: Option<usize>,
    /// Since when the contents have exceeded the limit.
    pub(super) full_since: Option<Time>,
    pub(super) outage: Outage,
    pub(super) fetching: Fetching,
    /// The names of the records that have changed.
    pub(super) journal: Journal<Arc<str>>,
    pub(super) pacing: Pacing,
    /// Owners that gossip mentioned before they were known as members, each with the sender.
    expected: BTreeMap<Arc<str>, Arc<str>>,
    /// The latest change that peers wrongly attribute to this member, if it has yet to be refuted.
    refutes: Option<Dot>,
    refuted: Option<Time>,
    /// A planted bug for tests: this member believes every claim about its own records.
    pub(super) believes_all_claims: bool,
}

impl Replica {
    // ---- this member as an owner ----

    pub(super) fn set_epoch(&mut self, epoch: u64) {
        self.epoch = epoch;
    }

    pub(super) fn is_alive(&self) -> bool {
        self.is_alive
    }

    fn clock(&self, now: Time) -> u64 {
        self.epoch
            .saturating_add(milliseconds(now.since_start()))
            .max(1)
    }

    /// Starts a life for this process and publishes its records, once the previous run's records
    /// are restored.
    pub(super) fn begin_life(&mut self, cx: &mut LayerContext<'_>, contents: &mut Contents) {
        if std::mem::replace(&mut self.is_alive, true) {
            return;
        }
        let own = cx.own_name();
        let clock = self.clock(cx.now());
        contents.set_own_name(Arc::clone(&own));
        contents.change(&own, |owner| owner.begin_life(clock));
        for member in cx.all_members() {
            contents.upsert_member(member);
        }
        let ids: Vec<_> = contents.own.keys().cloned().collect();
        for id in ids {
            self.publish(cx, contents, &id);
        }
    }

    /// Publishes the current version of one of this member's records, unless it has changed too
    /// often recently.
    pub(super) fn publish(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        id: &Arc<str>,
    ) {
        let own = contents.own.get(id).map(|own| own.record.clone());
        let published = contents.published();
        if own.as_ref() == published.and_then(|owner| owner.get(id)) || !self.pacing.admits(cx, id)
        {
            return;
        }
        let replaced = published.and_then(|owner| owner.dot(id));
        let name = cx.own_name();
        let change = contents.change(&name, |owner| owner.write(id, own));
        self.journal.changed(|| Arc::clone(id));
        if let Some(replaced) = replaced {
            self.rumors.replaced(&(Arc::clone(&name), replaced));
        }
        cx.counters().services_changes_taken += 1;
        self.spread_change(cx, &name, &change, None, 0);
        self.rumors.expedite(cx);
    }

    /// Publishes the changes that had to wait.
    pub(super) fn publish_held(&mut self, cx: &mut LayerContext<'_>, contents: &mut Contents) {
        for id in self.pacing.take_held(cx) {
            self.publish(cx, contents, &id);
        }
    }

    /// Announces the latest dot of this member's own records, for members that missed it.
    pub(super) fn announce(&mut self, cx: &mut LayerContext<'_>, contents: &Contents) {
        let Some(seen) = contents.published().map(super::owner::Owner::seen) else {
            return;
        };
        self.spread_notice(cx, &cx.own_name(), seen, None, 0);
        self.comparisons.schedule.restart(cx);
    }

    /// Checks another member's report of its copy of this member's records.
    pub(super) fn check_own(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &Contents,
        seen: Dot,
        digest: u64,
    ) {
        let Some(own) = contents.published() else {
            return;
        };
        if digest == own.digest() && seen <= own.seen() {
            return;
        }
        if seen >= own.seen() {
            self.refute(cx, seen);
        } else {
            // The peer may have records from a previous run, which nothing else would remove.
            self.anti_entropy.announce_soon(cx);
        }
    }

    /// Refutes a change to this member's records that it did not make. Either this member was
    /// rolled back, a copy of it is running elsewhere, or a peer is faulty.
    fn refute(&mut self, cx: &mut LayerContext<'_>, heard: Dot) {
        if self.believes_all_claims {
            return;
        }
        self.refutes = self.refutes.max(Some(heard));
        let wait = self
            .refuted
            .map_or(Duration::ZERO, |last| (last + REFUTE_GAP).since(cx.now()));
        // The number of timers is far below the limit.
        _ = cx.set_timer(timer::REFUTE, wait);
    }

    /// Begins a new life, with new dots for all records.
    pub(super) fn renew(&mut self, cx: &mut LayerContext<'_>, contents: &mut Contents) {
        let Some(heard) = self.refutes.take() else {
            return;
        };
        self.refuted = Some(cx.now());
        let own = cx.own_name();
        let clock = self.clock(cx.now());
        contents.change(&own, |owner| owner.renew(clock, heard));
        for id in contents.own.keys() {
            self.journal.changed(|| Arc::clone(id));
        }
        cx.counters().services_refutations += 1;
        cx.notice(Level::Warn, "services_refuted", || {
            "other members list services for this member that it does not have: its memory or disk \
             was rolled back, or a copy of it is running elsewhere; announcing all its services \
             again"
                .to_owned()
        });
        self.announce(cx, contents);
    }

    // ---- gossip ----

    fn spread_change(
        &mut self,
        cx: &mut LayerContext<'_>,
        owner: &Arc<str>,
        change: &Change,
        by: Option<&str>,
        hops: u32,
    ) {
        let part = Part::Update {
            hops,
            owner: Arc::clone(owner),
            change: change.clone(),
        };
        let id = (Arc::clone(owner), change.dot);
        let size = part.to_bytes().len();
        let is_short = size <= INLINE_BYTES_MAX.min(cx.room().saturating_sub(PACKET_OVERHEAD));
        self.rumors.begin(
            cx,
            Rumor {
                id,
                body: is_short.then(|| change.clone()),
                size,
            },
            RULE,
            by,
            hops,
        );
        self.comparisons.schedule.restart(cx);
    }

    pub(super) fn spread_notice(
        &mut self,
        cx: &mut LayerContext<'_>,
        owner: &Arc<str>,
        dot: Dot,
        by: Option<&str>,
        hops: u32,
    ) {
        let id = (Arc::clone(owner), dot);
        if self.rumors.get(&id).is_none() {
            self.rumors.begin(
                cx,
                Rumor {
                    id,
                    body: None,
                    size: 0,
                },
                RULE,
                by,
                hops,
            );
        }
    }

    /// Runs a round of gossip to a few random members.
    pub(super) fn round(&mut self, cx: &mut LayerContext<'_>) {
        let header = Message::new(cx).into_bytes();
        let copies = self
            .rumors
            .round(cx, header, |Rumor { id, body, .. }, turn, hops| {
                let owner = Arc::clone(&id.0);
                let dot = id.1;
                let part = match body {
                    // A removal is as short as its offer.
                    Some(change) if change.record.is_none() || matches!(turn, Turn::Send(_)) => {
                        Part::Update {
                            hops,
                            owner,
                            change: change.clone(),
                        }
                    }
                    Some(_) => Part::Offer { hops, owner, dot },
                    None => Part::Notice { hops, owner, dot },
                };
                Encoded {
                    bytes: part.to_bytes(),
                    is_whole: matches!(part, Part::Update { .. }),
                    known_by: &[],
                }
            });
        cx.counters().services_changes_sent += copies;
    }

    /// Handles a packet.
    pub(super) fn on_packet(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        message: &[u8],
    ) -> Heard {
        let Ok((by, parts)) = cx.check_sender(Message::read(message)) else {
            return Heard::Malformed;
        };
        let state = self.judge.sender_state(by, &parts);
        for part in parts {
            match part {
                Part::Update {
                    hops,
                    owner,
                    change,
                } => {
                    self.handle_update(cx, contents, by, hops.saturating_add(1), &owner, &change);
                }
                Part::Offer { hops, owner, dot } => {
                    let id = (owner, dot);
                    if self.wants(cx, contents, by, hops, &id) {
                        Message::of(cx, &Part::Ask { owner: id.0, dot }).send(cx, by);
                    }
                }
                Part::Notice { hops, owner, dot } => {
                    let id = (owner, dot);
                    if self.wants(cx, contents, by, hops, &id) {
                        self.fetch(cx, by, id);
                    }
                }
                Part::Ask { owner, dot } => {
                    let Some((body, hops)) = self.rumors.get(&(Arc::clone(&owner), dot)) else {
                        continue;
                    };
                    if let Some(change) = body.clone() {
                        cx.counters().services_changes_sent += 1;
                        Message::of(
                            cx,
                            &Part::Update {
                                hops,
                                owner,
                                change,
                            },
                        )
                        .send(cx, by);
                    }
                }
                Part::Compare(theirs) => self.handle_compare(cx, contents, (by, state), theirs),
                Part::Differ(theirs) => self.begin(cx, contents, by, theirs, false),
                Part::Same => self.digests_matched(contents, by, state),
                Part::Known { seen, digest } => self.check_own(cx, contents, seen, digest),
                Part::Behind { .. } => {}
                _ => return Heard::Malformed,
            }
        }
        Heard::ForUsAlone
    }

    /// Whether to request a change that a member has offered or announced.
    fn wants(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &Contents,
        by: &str,
        hops: u32,
        id: &ChangeId,
    ) -> bool {
        let (owner, dot) = id;
        if owner == contents.own_name() {
            if contents.published().is_some_and(|own| *dot > own.seen()) {
                self.refute(cx, *dot);
            }
            return false;
        }
        if !contents.is_member(owner) {
            self.expect(owner, by);
            return false;
        }
        if contents
            .owner(owner)
            .is_some_and(|known| known.has_seen(*dot))
        {
            self.rumors.duplicate_received(id, Some(by));
            return false;
        }
        // If the request or its response is lost, no later offer may follow.
        self.comparisons.schedule.extend(cx);
        self.rumors.request(
            id.clone(),
            hops.saturating_add(1),
            cx.now(),
            REQUEST_TIMEOUT,
        )
    }

    fn handle_update(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        by: &str,
        hops: u32,
        owner: &Arc<str>,
        change: &Change,
    ) {
        let id = (Arc::clone(owner), change.dot);
        let known = contents.owner(owner);
        let announced = self.rumors.arrived(&id);
        if owner == contents.own_name() && !self.believes_all_claims {
            let is_foreign = known.is_none_or(|own| {
                change.dot > own.seen()
                    || own.dot(&change.id) == Some(change.dot)
                        && own.get(&change.id) != change.record.as_ref()
            });
            if is_foreign {
                self.refute(cx, change.dot);
            }
            return;
        }
        if !contents.is_member(owner) {
            self.expect(owner, by);
            return;
        }
        if let Some(known) = known.filter(|known| known.has_seen(change.dot)) {
            self.rumors.duplicate_received(&id, Some(by));
            if hops == 1 && **owner == *by && known.contradicts(change) {
                // The owner was rolled back and has reused a dot. Once the owner learns of the
                // reuse, it rewrites its records.
                Message::of(
                    cx,
                    &Part::Known {
                        seen: known.seen(),
                        digest: known.digest(),
                    },
                )
                .send(cx, by);
            }
            return;
        }
        if !self.has_room(cx, contents) {
            return;
        }
        if let Some(replaced) = known.and_then(|known| known.dot(&change.id)) {
            self.rumors.replaced(&(Arc::clone(owner), replaced));
        }
        contents.apply(owner, change);
        cx.counters().services_changes_taken += 1;
        self.spread_change(cx, owner, change, Some(by), announced.unwrap_or(hops));
    }

    pub(super) fn bytes_max(&self) -> usize {
        self.lower_limit.unwrap_or(BYTES_MAX)
    }

    /// Whether there is enough memory for other members' records.
    pub(super) fn has_room(&self, cx: &mut LayerContext<'_>, contents: &Contents) -> bool {
        let has_room = contents.bytes() <= self.bytes_max();
        if !has_room {
            cx.counters().services_refused += 1;
            cx.notice(Level::Error, "services_full", || {
                format!(
                    "the catalog exceeds {} MiB, so changes from other members are dropped \
                         here; deregister some services",
                    self.bytes_max() >> 20
                )
            });
        }
        has_room
    }

    // ---- members ----

    /// Gossip about records can arrive before their owner is known as a member.
    fn expect(&mut self, owner: &Arc<str>, by: &str) {
        if self.expected.len() < EXPECTED_MAX {
            self.expected.insert(Arc::clone(owner), by.into());
        }
    }

    /// Fetches a new member's records if gossip mentioned them before it joined.
    pub(super) fn member_joined(&mut self, cx: &mut LayerContext<'_>, name: &Arc<str>) {
        if let Some(by) = self.expected.remove(name) {
            self.fetch(cx, &by, (Arc::clone(name), Dot::default()));
        }
        if self.expected.len() == EXPECTED_MAX {
            self.expected.clear();
        }
    }

    /// Discards work in progress, which belongs to the state before the machine was rolled back.
    pub(super) fn abort_work(&mut self) {
        self.rumors = Rumors::default();
        self.comparisons.sessions.clear();
        self.pacing = Pacing::default();
    }
}
