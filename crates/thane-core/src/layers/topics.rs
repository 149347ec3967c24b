//! Topics: pub/sub over gossip, with optional ordering, history and signatures.
//!
//! [`Topics`] is a built-in [layer](crate::layer). Members that do not run it receive none of its
//! traffic.
//!
//! * Publishers send messages in batches (`batch`). Rumor mongering spreads an occasional small
//!   batch until the topic's [rule](stop) stops it (`gossip`). Everything else travels once over
//!   connections, which slow the publisher down if necessary (`feeds`).
//! * Each member delivers messages in the order that the topic guarantees: per-publisher, causal or
//!   total (`log`).
//! * Anti-entropy repairs what gossip missed. Members compare digests after changes and in every
//!   push/pull exchange (`anti_entropy`).
//! * For a total order, sequence numbers are assigned by the [`authority`], a Raft group that runs
//!   outside the core.
//! * Members sign with Ed25519 keys if the topic requires it ([`keys`]).
//! * Publishers and keys are forgotten some time after their last message (`forgetting`).
//! * A member evicts messages that exceed its memory budget (`budget`).
//! * With persistent storage, topics survive restarts (`persistence`).
//!
//! Applications use topics through [commands](command).

mod anti_entropy;
mod archive;
pub mod authority;
mod batch;
mod budget;
pub mod command;
mod definitions;
mod deletions;
mod endorsements;
mod execute;
mod feeds;
mod forgetting;
mod freshness;
mod generations;
#[cfg(test)]
mod golden;
mod gossip;
mod handover;
pub mod keys;
pub mod limits;
mod log;
mod log_id;
pub(crate) mod messages;
mod optimistic;
mod persistence;
mod rebuild;
pub(crate) mod registry;
mod relocation;
mod rollback;
pub mod settings;
mod supply;
mod undelivered;
mod unendorsed;
mod verdicts;
mod version_vector;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::{Error, wire};

use self::archive::Archive;
use self::authority::Discovery;
pub use self::batch::Sender;
use self::batch::{BatchId, MessageBatch};
use self::budget::Budget;
pub use self::budget::Pressure;
use self::command::TopicCommand;
pub use self::feeds::Lag;
use self::feeds::{Burst, Feeds};
use self::forgetting::Forgetting;
pub use self::freshness::View;
use self::generations::Generations;
use self::gossip::Rumored;
use self::keys::{Claim, ClaimResult, KeyDirectory, OwnKey};
use self::log::Log;
pub use self::log::{Delivery, GapReason, SequencedBy};
#[doc(hidden)]
pub use self::log_id::{stored_voter_list, voter_list_key};
use self::messages::{Packet, Part, SyncMessage};
use self::optimistic::EarlyBatches;
use self::persistence::Persistence;
pub(crate) use self::persistence::is_definition_row;
#[doc(hidden)]
use self::registry::{Definition, Registry};
pub(crate) use self::relocation::{
    persisted_members, persisted_voters, remove_all_but_own_key, remove_authority,
};
use self::settings::{Settings, Token};
use self::undelivered::Stall;
use self::unendorsed::Unendorsed;
use self::verdicts::Verdicts;
pub use self::version_vector::{PortableCursor, VersionVector};
use crate::api::event::Event;
use crate::api::notice::Level;
use crate::api::output::StreamId;
use crate::cluster_log::{ClusterLog, VoterList};
use crate::layer::{Heard, Layer, LayerContext, Talk};
use crate::layers::command::execute_encoded;
use crate::layers::replication::{AntiEntropySchedule, Custody, Judge, Rumors};
pub use crate::layers::stop;
use crate::layers::stop::Rule;
use crate::util::time::{Time, milliseconds};

/// The number of this layer on the wire.
pub const NUMBER: u8 = 16;

/// Batches larger than this many bytes are offered instead of pushed, unless the topic sets its own
/// rule.
const OFFER_THRESHOLD_BYTES: usize = 1024;
/// Space reserved in a packet for the header before a batch: the sending member's name and a few
/// numbers.
const PACKET_OVERHEAD: usize = 16 + crate::config::NAME_BYTES_MAX;

/// Minimum and maximum time between scans for expired messages.
const TRIM_INTERVAL_MIN: Duration = Duration::from_millis(500);
const TRIM_INTERVAL_MAX: Duration = Duration::from_secs(3600);

mod timer {
    pub(super) use crate::layers::replication::timer::{DISK, ROUND};

    pub(super) const TRIM: u64 = crate::layers::replication::timer::OWN;
    pub(super) const FRESHNESS: u64 = TRIM + 1;
    pub(super) const FEEDS: u64 = TRIM + 2;
    pub(super) const BUDGET: u64 = TRIM + 3;
}

/// The topics layer of one member.
#[derive(Debug, Default)]
pub struct Topics {
    log_guard: log_id::LogGuard,
    /// Identifies this member's publishing process. Chosen at random with its first message. See
    /// [`Sender::life`].
    life: u32,
    registry: Registry,
    deletions: deletions::Deletions,
    /// Whether another member's definitions have arrived since this process started.
    has_peer_definitions: bool,
    judge: Judge,
    pub(crate) view: View,
    /// Archived topics, which lost a name conflict with another member's topic.
    archive: Archive,
    /// By original name, the IDs of archived topics for which a restored topic may still arrive.
    awaiting_restore: BTreeMap<String, u64>,
    by_id: BTreeMap<u64, Topic>,
    rumors: Rumors<BatchId, Rumored>,
    feeds: Feeds,
    /// The batches that are being fetched outside feeds, by stream.
    fetches: BTreeMap<StreamId, BatchId>,
    budget: Budget,
    schedule: AntiEntropySchedule,
    custody: Custody,
    /// Set during a handover.
    owed: Option<handover::Owed>,
    /// Batches whose topic or publisher key is not known yet, each with the member that sent it and
    /// its hop count.
    unresolved: VecDeque<(Time, Arc<MessageBatch>, String, u32)>,
    /// Topics with new messages that the application has not yet been notified of.
    to_notify: BTreeSet<u64>,
    /// This member's key pair, if the application has set one.
    own_key: Option<OwnKey>,
    /// Whether this member's key has been announced to other members.
    own_key_is_announced: bool,
    /// The keys whose endorsements this process has gossiped since identities last became required.
    spread_keys: BTreeSet<keys::PublicKey>,
    /// The key pairs of the authority's groups, if this member is a voter.
    authority: BTreeMap<u32, OwnKey>,
    discovery: Discovery,
    early: EarlyBatches,
    members: KeyDirectory,
    verdicts: Verdicts,
    unendorsed: Unendorsed,
    forgetting: Forgetting,
    generations: Generations,
    /// When the next messages expire, if a timer is set.
    next_trim: Option<Time>,
    /// The Unix time of [`Time::ZERO`], in milliseconds.
    epoch: u64,
    persistence: Persistence,
}

#[derive(Debug)]
struct Topic {
    name: Arc<str>,
    settings: Settings,
    log: Log,
    /// The sequence number of this member's next message.
    next: u64,
    /// The digest of this member's last batch, in signed topics.
    last: Bytes,
    /// The time since which every comparison has found that the peer's digests differ.
    differs: Option<Time>,
    /// When the last message arrived.
    last_arrival: Time,
    /// Whether the topic is read-only because it was archived after a name conflict.
    is_archived: bool,
    stall: Option<Stall>,
    burst: Burst,
    /// When a local subscriber last read the topic.
    last_read: Option<Time>,
}

impl Topic {
    /// Returns the stopping rule for a batch of this size.
    fn rule(&self, size: usize) -> &'static dyn Rule {
        let suits = if size > OFFER_THRESHOLD_BYTES {
            "push-pull"
        } else {
            "push-offer"
        };
        self.settings
            .stop
            .or_else(|| stop::named(suits))
            .unwrap_or(stop::RULES[0])
    }
}

impl Topics {
    fn sender(&mut self, cx: &mut LayerContext<'_>) -> Sender {
        while self.life == 0 {
            self.life = cx.random();
        }
        Sender {
            member: cx.own_name(),
            life: self.life,
        }
    }

    fn topic(&self, name: &str) -> Option<&Topic> {
        self.by_id.get(&self.definition(name)?.id())
    }

    /// Looks up a definition by its local name, including archived topics.
    fn definition(&self, name: &str) -> Option<&Definition> {
        let shared = self
            .registry
            .find(name)
            .filter(|definition| !definition.is_deleted && definition.name != authority::NAME);
        shared.or_else(|| self.archive.find(name))
    }

    /// The topics that all members share, which excludes archived topics.
    fn shared(&self) -> impl Iterator<Item = (&u64, &Topic)> {
        self.by_id.iter().filter(|(_, topic)| !topic.is_archived)
    }

    // ---- members' keys ----

    /// Announces this member's key if any topic is signed, so that other members have it before the
    /// first message.
    fn claim_key(&mut self, cx: &mut LayerContext<'_>) {
        let is_needed = self
            .by_id
            .values()
            .any(|topic| topic.settings.token == Token::Ed25519);
        if is_needed && let Some(own_key) = &self.own_key {
            let claim = own_key.claim.clone();
            self.merge_claim(cx, &claim, true);
        }
    }

    /// Merges a key claim into the directory. If `should_trust` is set, the key is trusted even if
    /// it replaces another key.
    fn merge_claim(
        &mut self,
        cx: &mut LayerContext<'_>,
        claim: &Claim,
        should_trust: bool,
    ) -> ClaimResult {
        let mut outcome = self.members.take(claim);
        if outcome == ClaimResult::Doubted
            && should_trust
            && self
                .members
                .trust_key(&claim.member, Some(claim.key))
                .is_ok()
        {
            outcome = ClaimResult::Accepted;
        }
        if !matches!(outcome, ClaimResult::Accepted | ClaimResult::Doubted) {
            return outcome;
        }
        self.persistence.member_changed(&claim.member);
        if outcome == ClaimResult::Doubted && !cx.requires_identities() {
            self.send_key_verdict(cx, &claim.member);
            cx.notice(Level::Warn, "topic_key_doubted", || {
                let member = &claim.member;
                let condition = if authority::is_authority(member) {
                    "Do not trust the key of another cluster's voters. If you have started this \
                     cluster's voters over"
                } else {
                    "If it was reinstalled"
                };
                format!(
                    "{member} has a new key that its previous key did not sign, so its \
                         messages to topics with token=ed25519 are dropped here. {condition}, run \
                         'thane topics trust {member}'"
                )
            });
        }
        self.restart_comparisons(cx);
        self.retry_unresolved(cx);
        outcome
    }

    // ---- history ----

    /// Sets a timer for when the next message expires.
    fn schedule_trim(&mut self, cx: &mut LayerContext<'_>, time: Option<Duration>) {
        let Some(time) = time.map(|time| time.clamp(TRIM_INTERVAL_MIN, TRIM_INTERVAL_MAX)) else {
            return;
        };
        let at = cx.now() + time;
        if self.next_trim.is_none_or(|set| at < set) && cx.set_timer(timer::TRIM, time).is_ok() {
            self.next_trim = Some(at);
        }
    }

    /// Removes expired messages, including from idle topics.
    fn trim(&mut self, cx: &mut LayerContext<'_>) {
        self.next_trim = None;
        let now = cx.now();
        for (id, topic) in &mut self.by_id {
            if topic.log.trim(now) {
                self.persistence.topic_changed(*id);
            }
        }
        // Persist the clock, so that the age of messages is known after a restart.
        self.persistence.persist_clock();
        let next = self
            .by_id
            .values()
            .filter_map(|topic| topic.log.expires_in(now))
            .min();
        self.schedule_trim(cx, next);
    }

    /// Starts a new generation of log positions (see `generations`). Cursors from the previous
    /// generation stay valid up to the current end of the log.
    fn begin_generation(&mut self, cx: &mut LayerContext<'_>) {
        let generation = self.generations.begin(cx.random(), self.clock(cx.now()));
        self.by_id
            .values_mut()
            .for_each(|topic| topic.log.set_generation(generation));
        self.persistence.own_changed();
    }

    /// The Unix time, in milliseconds.
    fn clock(&self, now: Time) -> u64 {
        self.epoch + milliseconds(now.since_start())
    }

    /// Runs at the end of every call: persists changes, and notifies the application of topics with
    /// new messages.
    fn persist_and_notify(&mut self, cx: &mut LayerContext<'_>) {
        self.spread_endorsements(cx);
        self.run_feeds(cx);
        self.check_budget(cx);
        self.persist(cx);
        for id in std::mem::take(&mut self.to_notify) {
            if let Some(topic) = self.by_id.get(&id) {
                cx.tell(topic.name.as_bytes());
            }
        }
    }
}

/// Sends parts to a member in as few packets as possible, on a best-effort basis.
fn send_parts(cx: &mut LayerContext<'_>, to: &str, parts: &[Part]) {
    let mut packet = Packet::bundle(&cx.own_name());
    let header = packet.len();
    // If a packet is dropped, a peer that needs the response retries.
    for part in parts {
        let end = packet.len();
        wire::write_part(part, &mut packet);
        if packet.len() > cx.room() && end > header {
            cx.send_if_room(to, &packet[..end]);
            packet.drain(header..end);
        }
    }
    if packet.len() > header {
        cx.send_if_room(to, &packet);
    }
}

impl Layer for Topics {
    fn number(&self) -> u8 {
        NUMBER
    }

    fn raft_log(&self) -> Option<crate::layer::RaftLog> {
        Some(crate::layer::RaftLog {
            id: self.log_id().unwrap_or(0),
            voters: self.card()?.voters,
        })
    }

    fn log_changed(&mut self, cx: &mut LayerContext<'_>) {
        self.store_log(cx);
        log_id::request_voter_checks(cx);
    }

    fn voter_list(&self, log: &ClusterLog) -> Option<VoterList> {
        log_id::voter_list(self.registry.find(authority::NAME)?, log)
    }

    fn latest_restore(&self) -> Option<u32> {
        Some(self.floor().version)
    }

    fn has_user_data(&self) -> bool {
        self.shared().any(|(_, topic)| topic.log.is_used())
    }

    fn on_message(
        &mut self,
        cx: &mut LayerContext<'_>,
        _from: SocketAddr,
        message: &[u8],
    ) -> Heard {
        let heard = match Packet::read(&Bytes::copy_from_slice(message)) {
            Err(_malformed) => Heard::Malformed,
            Ok(Packet::Definition(definition))
                if self.receive_definition(cx, &definition, false) =>
            {
                Heard::News
            }
            Ok(Packet::Definition(_)) => Heard::Again,
            Ok(Packet::Claim(claim, endorsement)) => {
                let is_endorsed_now = endorsement.is_some_and(|it| self.merge_endorsement(cx, &it));
                match self.merge_claim(cx, &claim, false) {
                    ClaimResult::Again if !is_endorsed_now => Heard::Again,
                    ClaimResult::Accepted | ClaimResult::Doubted | ClaimResult::Again => {
                        Heard::News
                    }
                    ClaimResult::False => Heard::Malformed,
                }
            }
            Ok(Packet::Bundle { by, .. }) if cx.refuses_sender(&by) => Heard::ForUsAlone,
            Ok(Packet::Bundle { by, parts }) => match self.bundle(cx, &by, parts) {
                Ok(()) => Heard::ForUsAlone,
                Err(_malformed) => Heard::Malformed,
            },
        };
        self.persist_and_notify(cx);
        heard
    }

    fn exchange(&mut self, cx: &mut LayerContext<'_>, heard: Option<&[u8]>) -> Option<Vec<u8>> {
        self.sweep(cx);
        let answer = match heard {
            None => Some(SyncMessage {
                digests: Some(self.digests(cx)),
                ..SyncMessage::default()
            }),
            Some(heard) => self.handle_sync(cx, None, &Bytes::copy_from_slice(heard)),
        };
        self.persist_and_notify(cx);
        answer.map(|turn| turn.encode())
    }

    fn timer(&mut self, cx: &mut LayerContext<'_>, timer: u64) {
        match timer {
            timer::ROUND => self.round(cx),
            timer::DISK => self.persistence.journal.retry(),
            timer::TRIM => self.trim(cx),
            timer::FRESHNESS => self.freshness_round(cx),
            timer::FEEDS => self.tick_feeds(cx),
            timer::BUDGET => self.enforce_budget(cx, None),
            _ => self.compare(cx),
        }
        self.persist_and_notify(cx);
    }

    fn command(&mut self, cx: &mut LayerContext<'_>, command: &[u8]) -> Result<Bytes, String> {
        execute_encoded::<TopicCommand>(self, cx, command).map_err(|error| error.to_string())
    }

    fn member_changed(&mut self, cx: &mut LayerContext<'_>, event: &Event) {
        self.feeds.members_changed();
        self.with_judge(|judge, judged| judge.member_changed(cx, judged, event));
    }

    fn search_changed(&mut self, cx: &mut LayerContext<'_>) {
        self.with_judge(|judge, judged| judge.review(cx, judged));
    }

    fn identities_required(&mut self, cx: &mut LayerContext<'_>) {
        // Members that had no identity yet have ignored the endorsements.
        self.spread_keys.clear();
        self.persist_and_notify(cx);
    }

    fn on_persisted(
        &mut self,
        cx: &mut LayerContext<'_>,
        _record: u64,
        result: Result<(), String>,
    ) {
        self.persisted(cx, result.map_err(Error::internal));
        self.persist_and_notify(cx);
    }

    fn on_stream(&mut self, cx: &mut LayerContext<'_>, stream: StreamId, what: Talk<'_>) {
        if self.feeds.owns(stream, &what) {
            self.on_feed_stream(cx, stream, &what);
            return self.persist_and_notify(cx);
        }
        self.fetches.remove(&stream);
        let Talk::Said(received) = what else { return };
        match self.handle_sync(cx, Some(stream), received) {
            // If the stream has already closed, the next comparison resends the data.
            Some(turn) => _ = cx.answer(stream, &turn.encode()),
            None => cx.close(stream),
        }
        self.persist_and_notify(cx);
    }
}
