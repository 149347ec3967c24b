//! Topics: pub/sub over gossip, with optional ordering, history and signatures.
//!
//! [`Topics`] is a built-in [layer](crate::layer). Members that do not run it receive none of its traffic.
//!
//! * Publishers send messages in batches (`batch`). Rumor mongering spreads a batch until the topic's [rule](stop)
//!   stops it. A batch that does not fit in a packet is offered instead, and each member fetches it once.
//! * Each member delivers messages in the order that the topic guarantees: per-publisher, causal or total (`log`).
//! * Anti-entropy repairs what gossip missed. Members compare digests after changes and in every push/pull exchange
//!   (`anti_entropy`).
//! * For a total order, sequence numbers are assigned by the [`authority`], a Raft group that runs outside
//!   the core.
//! * Members sign with Ed25519 keys if the topic requires it ([`keys`]).
//! * Publishers and keys are forgotten some time after their last message (`forgetting`).
//! * With persistent storage, topics survive restarts (`persistence`).
//!
//! Applications use topics through [commands](command).

mod anti_entropy;
mod archive;
pub mod authority;
mod batch;
pub mod command;
mod doubts;
mod endorsements;
mod execute;
mod forgetting;
mod generations;
#[cfg(test)]
mod golden;
pub mod keys;
pub mod limits;
mod log;
mod messages;
mod optimistic;
mod persistence;
mod registry;
mod relocation;
mod rollback;
pub mod settings;
mod undelivered;
mod unendorsed;
mod version_vector;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::{DecodeError, wire};

use self::archive::Archive;
use self::authority::Inquiry;
pub use self::batch::Sender;
use self::batch::{BatchId, MessageBatch, ShortId, proofs};
use self::command::TopicCommand;
use self::doubts::Doubts;
use self::forgetting::Forgetting;
use self::generations::Generations;
use self::keys::{Claim, Claimed, KeyDirectory, OwnKey, Signed};
use self::limits::{OURS_BYTES_MAX, OURS_MAX, UNRESOLVED_MAX, UNRESOLVED_TIME};
#[deprecated(note = "renamed to Delivery")]
pub use self::log::Delivery as Item;
#[deprecated(note = "renamed to GapReason")]
pub use self::log::GapReason as Why;
#[deprecated(note = "renamed to SequencedBy")]
pub use self::log::SequencedBy as Placed;
pub use self::log::{Delivery, GapReason, SequencedBy};
use self::log::{Insertion, Log};
use self::messages::{DO_NOT_FORWARD, MessageRange, Packet, Part};
use self::optimistic::EarlyBatches;
use self::persistence::Persistence;
use self::registry::{Change, Definition, Registry, Used};
pub(crate) use self::relocation::{
    persisted_members, persisted_voters, remove_all_but_own_key, remove_authority,
};
use self::settings::{Settings, Token};
use self::undelivered::{Obstacle, Stall};
use self::unendorsed::Unendorsed;
pub use self::version_vector::{PortableCursor, VersionVector};
use crate::api::measure::Measure;
use crate::api::notice::{self, Level};
use crate::api::output::StreamId;
use crate::layer::{Heard, Layer, LayerContext, Talk};
use crate::layers::command::execute_encoded;
use crate::layers::replication::{AntiEntropySchedule, Encoded, PATIENCE, ROUND_PACKETS_MAX, Rumor, Rumors};
pub use crate::layers::stop;
use crate::layers::stop::{Rule, Turn};
use crate::util::time::Time;

/// The number of this layer on the wire.
pub const NUMBER: u8 = 16;

/// Batches larger than this many bytes are offered instead of pushed, unless the topic sets its own rule.
const OFFERED_FROM: usize = 1024;
/// A small batch that was requested but has not arrived is requested from another member after this fraction
/// (1/n) of the gossip interval. The wait is short, so that other members are still offering the batch.
const PATIENCE_PART: u32 = 4;
/// Space reserved in a packet for the header before a batch: the sending member's name and a few numbers.
const PACKET_BESIDE: usize = 16 + crate::config::NAME_BYTES_MAX;

/// Minimum and maximum time between scans for expired messages.
const TRIM_GAP: Duration = Duration::from_millis(500);
const TRIM_GAP_MAX: Duration = Duration::from_secs(3600);

mod timer {
    pub(super) use crate::layers::replication::timer::{DISK, ROUND};

    pub(super) const TRIM: u64 = crate::layers::replication::timer::OWN;
}

/// The topics layer of one member.
#[derive(Debug, Default)]
pub struct Topics {
    /// Identifies this member's publishing process. Chosen at random with its first message. See [`Sender::life`].
    life: u32,
    registry: Registry,
    /// Whether another member's definitions have arrived since this process started.
    knows_others: bool,
    /// Archived topics, which lost a name conflict with another member's topic.
    archive: Archive,
    by_id: BTreeMap<u64, Topic>,
    rumors: Rumors<MessageBatch>,
    schedule: AntiEntropySchedule,
    /// Batches whose topic or publisher key is not known yet, each with the member that sent it and its hop count.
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
    inquiry: Inquiry,
    early: EarlyBatches,
    members: KeyDirectory,
    doubts: Doubts,
    unendorsed: Unendorsed,
    forgetting: Forgetting,
    generations: Generations,
    /// When the next messages expire, if a timer is set.
    trims_at: Option<Time>,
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
    news: Time,
    /// Whether the topic is read-only because it was archived after a name conflict.
    is_archived: bool,
    stall: Option<Stall>,
}

impl Topic {
    /// Returns the stopping rule for a batch of this size.
    fn rule(&self, size: usize) -> &'static dyn Rule {
        let suits = if size > OFFERED_FROM { "push-pull" } else { "saturation" };
        self.settings.stop.or_else(|| stop::named(suits)).unwrap_or(stop::RULES[0])
    }
}

impl Topics {
    fn sender(&mut self, cx: &mut LayerContext<'_>) -> Sender {
        while self.life == 0 {
            self.life = cx.random();
        }
        Sender { member: cx.own_name(), life: self.life }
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

    // ---- definitions ----

    /// Merges a definition into the registry. `is_used` means that its topic has messages elsewhere. Returns whether
    /// the definition should be spread.
    fn define(&mut self, cx: &mut LayerContext<'_>, definition: &Definition, is_used: bool) -> bool {
        let name = &definition.name;
        if self.registry.find(name) == Some(definition) {
            return false;
        }
        let before = self.registry.find(name).cloned();
        let is_draft = self.registry.is_draft(name);
        if let Some(draft) =
            before.as_ref().filter(|known| is_draft && definition.is_deleted && !known.is_deleted)
        {
            // The draft was created without knowledge of the deleted topic, so give it the next version.
            let version = draft.version.max(definition.version + 1);
            let anew = Definition { version, ..draft.clone() };
            if self.define(cx, &anew, false) {
                _ = cx.spread(&Packet::definition(&anew));
            }
            return false;
        }
        let ours = before
            .as_ref()
            .and_then(|previous| self.by_id.get(&previous.id()))
            .is_some_and(|it| it.log.is_used());
        let change = self.registry.take(definition, Used { ours, theirs: is_used });
        if let Some(forgotten) = self.registry.prune() {
            self.persistence.definition_changed(&forgotten);
        }
        if change == Change::None {
            if !definition.is_deleted && self.registry.find(name).is_none() {
                cx.counters().topic_posts_undelivered += 1;
                cx.notice(Level::Warn, notice::Subsystem::Serf, "topic_undelivered", || {
                    format!("cannot deliver topic {name:?}: this member has the maximum number of topics")
                });
            }
            return false;
        }
        self.persistence.definition_changed(name);
        self.has_news(cx);
        if name == authority::NAME {
            // This definition names the authority. If there are two, the authority itself resolves the conflict.
            return true;
        }
        let Some(counts) = self.registry.find(name).cloned() else { return false };
        if change == Change::Stays {
            cx.notice(Level::Warn, notice::Subsystem::Serf, "topic_defined_twice", || {
                let (by, others) = (&counts.by, &definition.by);
                format!("topic {name:?} was also defined by {others}, with different settings; keeping the settings \
                    from {by} because the topic has messages")
            });
        } else {
            if let Change::Instead(other) = &change {
                cx.notice(Level::Warn, notice::Subsystem::Serf, "topic_defined_twice", || {
                    let (by, others) = (&counts.by, &other.by);
                    format!("topic {name:?} was defined concurrently by {by} and {others}, with different settings; \
                        using the settings from {by}")
                });
            }
            let is_kept = is_draft || matches!(change, Change::Instead(_));
            self.apply(cx, &counts, before.as_ref(), is_kept);
            self.retry_unresolved(cx);
        }
        if counts == *definition {
            return true;
        }
        // The winner's version was raised to beat another definition, which other members have or will
        // receive.
        _ = cx.spread(&Packet::definition(&counts));
        false
    }

    /// Applies a new definition. `is_kept` means that the old topic was not deleted, so its messages are archived.
    fn apply(
        &mut self,
        cx: &mut LayerContext<'_>,
        new: &Definition,
        before: Option<&Definition>,
        is_kept: bool,
    ) {
        let (name, id) = (&new.name, new.id());
        let old = before.and_then(|previous| Some((previous, self.by_id.remove(&previous.id())?)));
        if let Some(before) = before.filter(|previous| previous.id() != id) {
            self.persistence.topic_is_gone(before.id());
        }
        let settings = if new.is_deleted { None } else { Some(Settings::from_words(&new.settings)) };
        let same = |topic: &Topic, settings: &Settings| {
            before.is_some_and(|previous| previous.id() == id) && topic.settings.token == settings.token
        };
        match (settings, old) {
            (Some(Ok(settings)), Some((_, mut topic)))
                if same(&topic, &settings) && topic.settings.order == settings.order =>
            {
                topic.log.keeps(settings.keep);
                self.by_id.insert(id, Topic { settings, ..topic });
            }
            (Some(Ok(settings)), old) => {
                // The disk may hold its messages in a different order.
                self.persistence.topic_is_gone(id);
                if old.as_ref().is_some_and(|(_, old)| same(old, &settings)) {
                    // The messages get new positions, which invalidates all cursors.
                    self.generations.forget();
                    self.begin_generation(cx);
                }
                let mut topic = self.new_topic(cx, name, settings);
                match old {
                    Some((_, old)) if same(&old, &settings) => {
                        (topic.next, topic.last) = (old.next, old.last);
                        for batch in old.log.into_batches() {
                            topic.log.insert(&batch, cx.now());
                        }
                        self.persistence.topic_changed(id);
                    }
                    Some((before, old)) if is_kept => self.archive_topic(cx, before, old),
                    _ => {}
                }
                self.by_id.insert(id, topic);
                self.has_delivered(id);
                self.claim_key(cx);
            }
            (settings, old) => {
                self.persistence.topic_is_gone(id);
                if let Some((before, old)) = old.filter(|_| is_kept && !new.is_deleted) {
                    self.archive_topic(cx, before, old);
                }
                if let Some(Err(problem)) = settings {
                    cx.counters().topic_posts_undelivered += 1;
                    cx.notice(Level::Warn, notice::Subsystem::Serf, "topic_not_understood", || {
                        format!("topic {name:?} requires a newer version: {problem}")
                    });
                }
                // Wake any subscribers that are waiting for messages.
                cx.tell(name.as_bytes());
            }
        }
    }

    /// Archives a topic that has lost a name conflict. Its messages stay readable under a new name until it
    /// is deleted.
    fn archive_topic(&mut self, cx: &mut LayerContext<'_>, definition: &Definition, mut topic: Topic) {
        topic.log.close(cx.now());
        let (messages, name) = (topic.log.held().0, &definition.name);
        if messages == 0 {
            return;
        }
        let Some(aside) = self.archive.add(definition, |name| self.registry.find(name).is_some()) else {
            cx.counters().topic_gaps += 1;
            cx.notice(Level::Error, notice::Subsystem::Serf, "topic_messages_lost", || {
                format!("{messages} messages of a conflicting topic {name:?} were lost: too many topics are already \
                    archived after name conflicts; read the archived topics, then delete them")
            });
            return;
        };
        let (id, under) = (aside.id(), aside.name.clone());
        cx.notice(Level::Warn, notice::Subsystem::Serf, "topic_set_aside", || {
            format!("{messages} messages of a conflicting topic {name:?} were archived here as {under:?}, because \
                another member's topic has that name; read them with 'thane subscribe {under} -from=oldest', and \
                delete them with 'thane topics delete {under}'")
        });
        if self.persistence.is_on() {
            topic.log.write_anew();
        }
        self.by_id.insert(id, Topic { name: under.as_str().into(), is_archived: true, ..topic });
        self.persistence.topic_changed(id);
        self.persistence.definition_changed(&under);
    }

    /// The topics that all members share, which excludes archived topics.
    fn shared(&self) -> impl Iterator<Item = (&u64, &Topic)> {
        self.by_id.iter().filter(|(_, topic)| !topic.is_archived)
    }

    /// Publishes the drafts: topics that were created before this member knew the cluster's topics. A peer
    /// has now sent all its definitions, so a draft can no longer shadow an existing topic.
    fn release_drafts(&mut self, cx: &mut LayerContext<'_>) {
        self.knows_others = true;
        for name in self.registry.release_drafts() {
            self.persistence.definition_changed(&name);
            if let Some(definition) = self.registry.find(&name) {
                // If the definition does not fit in a packet, anti-entropy spreads it.
                _ = cx.spread(&Packet::definition(definition));
            }
        }
    }

    fn new_topic(&self, cx: &LayerContext<'_>, name: &str, settings: Settings) -> Topic {
        let mut log = Log::new(&settings, self.epoch);
        log.is_known_since(cx.now());
        log.is_written_in(self.generations.ordinal().unwrap_or_default());
        if self.persistence.is_on() {
            log.keep_on_disk(self.persistence.is_awaited());
        }
        let (next, last, news) = (1, Bytes::new(), cx.now());
        Topic {
            name: name.into(),
            settings,
            log,
            next,
            last,
            differs: None,
            news,
            is_archived: false,
            stall: None,
        }
    }

    /// Retries batches whose topic or key was unknown.
    fn retry_unresolved(&mut self, cx: &mut LayerContext<'_>) {
        let now = cx.now();
        for (since, batch, by, hops) in std::mem::take(&mut self.unresolved) {
            if self.proof(cx, &batch) != Signed::Unknown {
                self.accept_all(cx, &[batch], Some(&by), &[hops]);
            } else if now.since(since) < UNRESOLVED_TIME {
                self.unresolved.push_back((since, batch, by, hops));
            }
        }
    }

    // ---- members' keys ----

    /// Announces this member's key if any topic is signed, so that other members have it before the first message.
    fn claim_key(&mut self, cx: &mut LayerContext<'_>) {
        let is_needed = self.by_id.values().any(|topic| topic.settings.token == Token::Ed25519);
        if is_needed && let Some(own_key) = &self.own_key {
            let claim = own_key.claim.clone();
            self.take_claim(cx, &claim, true);
        }
    }

    /// Merges a key claim into the directory. If `is_to_believe` is set, the key is trusted even if it
    /// replaces another key.
    fn take_claim(&mut self, cx: &mut LayerContext<'_>, claim: &Claim, is_to_believe: bool) -> Claimed {
        let mut claimed = self.members.take(claim);
        if claimed == Claimed::Doubted
            && is_to_believe
            && self.members.believe(&claim.member, Some(claim.key)).is_ok()
        {
            claimed = Claimed::Believed;
        }
        if !matches!(claimed, Claimed::Believed | Claimed::Doubted) {
            return claimed;
        }
        self.persistence.member_changed(&claim.member);
        if claimed == Claimed::Doubted && !cx.requires_identities() {
            self.send_key_verdict(cx, &claim.member);
            cx.notice(Level::Warn, notice::Subsystem::Serf, "topic_key_doubted", || {
                let member = &claim.member;
                format!("{member} has a new key that its previous key did not sign, so its messages to topics with \
                    token=ed25519 are dropped here. If it was reinstalled, run 'thane topics trust {member}'")
            });
        }
        self.has_news(cx);
        self.retry_unresolved(cx);
        claimed
    }

    // ---- batches ----

    /// Verifies a batch against its topic's token. The result is unknown if the topic or the publisher's key has not
    /// arrived.
    fn proof(&self, cx: &LayerContext<'_>, batch: &MessageBatch) -> Signed {
        match self.token_of(&batch.id) {
            Some(Token::Ed25519) if cx.requires_identities() => {
                self.is_signed_by_endorsed(cx, &batch.id.sender.member, |key| batch.is_signed_by(key))
            }
            Some(token) => batch.is_proven(token, cx.keyring(), &self.members),
            None => Signed::Unknown,
        }
    }

    /// Accepts batches, each with its hop count. Returns the result of verifying each, which is unknown for duplicates.
    fn accept_all(
        &mut self,
        cx: &mut LayerContext<'_>,
        batches: &[Arc<MessageBatch>],
        by: Option<&str>,
        hops: &[u32],
    ) -> Vec<Signed> {
        let is_here = |batch: &MessageBatch| {
            let topic = self.by_id.get(&batch.id.topic);
            topic.is_some_and(|topic| topic.log.has(&batch.id.sender, &batch.numbers()))
                || self.has_early(&batch.id)
        };
        // Duplicates are not verified again.
        let proofs = proofs(
            batches,
            |batch: &MessageBatch| if is_here(batch) { Signed::Unknown } else { self.proof(cx, batch) },
        );
        for ((batch, hops), proof) in batches.iter().zip(hops).zip(&proofs) {
            self.accept(cx, batch, by, *hops, *proof);
        }
        proofs
    }

    /// Accepts one batch: checks it, inserts it into the log, and forwards it.
    fn accept(
        &mut self,
        cx: &mut LayerContext<'_>,
        batch: &Arc<MessageBatch>,
        by: Option<&str>,
        hops: u32,
        proof: Signed,
    ) {
        let (now, id) = (cx.now(), &batch.id);
        let announced = self.rumors.arrived(id);
        let topic = self.by_id.get_mut(&id.topic);
        if topic.as_ref().is_some_and(|topic| topic.log.has(&id.sender, &batch.numbers())) {
            cx.counters().topic_posts_again += 1;
            self.rumors.heard_again(id, by);
            self.compare_duplicate(cx, batch, by);
            return;
        }
        if self.has_early(id) || proof == Signed::Yes && self.optimistic_topic(id).is_some() {
            return self.accept_early(cx, batch, by, announced.unwrap_or(hops));
        }
        let topic = self.by_id.get_mut(&id.topic).filter(|it| !it.is_archived);
        let is_known = topic.is_some();
        let Some(topic) = topic.filter(|_| proof != Signed::Unknown) else {
            if let Some(by) = by {
                self.hold_unresolved(now, batch, by, hops);
            }
            if is_known {
                self.cannot_accept(cx, batch, Obstacle::UnknownKey);
            }
            if is_known && cx.requires_identities() {
                cx.counters().topic_posts_doubted += 1;
                // If a gossiped batch is genuine, anti-entropy fetches it again along with its endorsement.
                if by.is_some() {
                    self.has_news(cx);
                }
            }
            return;
        };
        if proof == Signed::Doubted {
            cx.counters().topic_posts_doubted += 1;
            self.send_key_verdict(cx, &id.sender.member);
            return self.cannot_accept(cx, batch, Obstacle::UntrustedKey);
        }
        // Only this member's own batches have made no hop, and the application expects them to be accepted.
        if hops > 0 && !topic.log.has_room_for(&id.sender) {
            return self.cannot_accept(cx, batch, Obstacle::TooManyPublishers);
        }
        if proof == Signed::No {
            let (name, token) = (Arc::clone(&topic.name), topic.settings.token);
            cx.counters().topic_posts_refused += 1;
            cx.notice(Level::Warn, notice::Subsystem::Serf, "topic_token", || {
                let (member, by) = (&id.sender.member, by.unwrap_or("somebody"));
                format!("dropped a message to topic {name:?} from {member}, forwarded by {by}: its token ({token}) does not match")
            });
            return;
        }
        if let Some(wanted) = self.detect_rollback(cx, id.topic, &id.sender, batch.numbers().end)
            && let Some(by) = by
        {
            say(cx, by, &[Part::Ask(wanted)]);
        }
        let Some(topic) = self.by_id.get_mut(&id.topic) else { return };
        topic.news = now;
        self.persistence.topic_changed(id.topic);
        topic.log.takes_history(by.is_none() && hops == DO_NOT_FORWARD);
        let taken = topic.log.insert(batch, now);
        let expires_in = topic.log.expires_in(now);
        for waited in topic.log.take_waited() {
            cx.measure(Measure::TopicWait, waited.as_secs_f64());
        }
        self.trim_in(cx, expires_in);
        match taken {
            Insertion::Duplicate => {
                cx.counters().topic_posts_again += 1;
                self.rumors.heard_again(id, by);
                return;
            }
            Insertion::TooEarly => return self.has_news(cx),
            Insertion::Delivered => self.has_delivered(id.topic),
            Insertion::Blocked(missing) => {
                if let Some(by) = by {
                    self.ask_for_missing(cx, id, missing, by);
                }
            }
        }
        cx.counters().topic_posts_taken += 1;
        let hops = announced.unwrap_or(hops);
        if hops != DO_NOT_FORWARD
            && let Some(topic) = self.by_id.get(&id.topic)
        {
            self.rumors.begin(cx, batch, topic.rule(batch.whole.len()), by, hops);
        }
        self.has_news(cx);
    }

    /// Briefly holds a batch whose topic or publisher key may still be in flight.
    fn hold_unresolved(&mut self, now: Time, batch: &Arc<MessageBatch>, by: &str, hops: u32) {
        self.unresolved.push_back((now, Arc::clone(batch), by.to_owned(), hops));
        if self.unresolved.len() > UNRESOLVED_MAX {
            self.unresolved.pop_front();
        }
    }

    /// Notifies subscribers of new messages, either immediately or once they are on disk.
    fn has_delivered(&mut self, id: u64) {
        self.persistence.topic_changed(id);
        if !self.persistence.is_awaited() {
            self.to_notify.insert(id);
        }
    }

    /// Fetches a missing dependency from the member that sent the batch. If this request or its response is lost too,
    /// anti-entropy repairs it.
    fn ask_for_missing(&mut self, cx: &mut LayerContext<'_>, id: &BatchId, missing: ShortId, by: &str) {
        let last = missing.number;
        let known = match self.by_id.get(&id.topic) {
            Some(topic) if missing.sender == id.sender.short() => topic.log.delivered_until(&id.sender),
            _ => last,
        };
        let numbers = known.min(last)..last + 1;
        say(cx, by, &[Part::Ask(MessageRange { topic: id.topic, sender: missing.sender, numbers })]);
    }

    fn parcel(&mut self, cx: &mut LayerContext<'_>, by: &str, parts: Vec<Part>) -> Result<(), DecodeError> {
        let (mut batches, mut all_hops) = (Vec::new(), Vec::new());
        for part in parts {
            match part {
                Part::Batch { hops, whole } => {
                    // Copy the bytes, since a slice would keep the whole packet in memory.
                    batches.push(Arc::new(MessageBatch::read(&Bytes::copy_from_slice(&whole))?));
                    all_hops.push(if hops >= DO_NOT_FORWARD { DO_NOT_FORWARD } else { hops + 1 });
                }
                Part::Offer { hops, id, count, size } => {
                    self.offered(cx, by, hops, id, count, size as usize);
                }
                Part::Release { hops, header } => {
                    let (id, count, size) = (header.id.clone(), header.count(), header.size);
                    match self.complete(header) {
                        Some(batch) => {
                            batches.push(Arc::new(batch));
                            all_hops.push(if hops >= DO_NOT_FORWARD { DO_NOT_FORWARD } else { hops + 1 });
                        }
                        None => self.offered(cx, by, hops, id, count, size as usize),
                    }
                }
                Part::Ask(wanted) => self.asked_for(cx, by, &wanted),
                Part::Compare(theirs) => self.asked_to_compare(cx, by, theirs),
                Part::Same => {
                    self.inquiry.is_same(by);
                    self.is_same(cx);
                }
                Part::Key { verdict, key } => self.receive_key_verdict(cx, by, verdict, &key),
            }
        }
        self.accept_all(cx, &batches, Some(by), &all_hops);
        Ok(())
    }

    /// Fetches a batch that a member offers, unless this node already has it or has requested it.
    fn offered(
        &mut self,
        cx: &mut LayerContext<'_>,
        by: &str,
        hops: u32,
        id: BatchId,
        count: u32,
        size: usize,
    ) {
        let numbers = id.first..id.first.saturating_add(count.max(1).into());
        let topic = self.by_id.get(&id.topic);
        if topic.is_none() && self.optimistic_topic(&id).is_none() {
            return;
        }
        if self.has_early(&id) || topic.is_some_and(|topic| topic.log.has(&id.sender, &numbers)) {
            self.rumors.heard_again(&id, Some(by));
            return;
        }
        let is_short = size < cx.room() / 2;
        let patience = if is_short { cx.config().gossip_interval / PATIENCE_PART } else { PATIENCE };
        let wanted = MessageRange { topic: id.topic, sender: id.sender.short(), numbers };
        if !self.rumors.request(id, hops.saturating_add(1).min(DO_NOT_FORWARD), cx.now(), patience) {
            return;
        }
        if is_short {
            say(cx, by, &[Part::Ask(wanted)]);
        } else {
            anti_entropy::fetch(cx, by, wanted);
        }
    }

    /// Sends the batches that a member has requested. A batch that does not fit in a packet is offered instead.
    fn asked_for(&mut self, cx: &mut LayerContext<'_>, by: &str, wanted: &MessageRange) {
        let room = cx.room();
        for batch in self.wanted(wanted).into_iter().take(ROUND_PACKETS_MAX) {
            let token = self.token_of(&batch.id).unwrap_or(Token::None);
            let batch = batch.vouched(token, cx.keyring());
            let hops = self.rumors.get(&batch.id).map_or(DO_NOT_FORWARD, |(_, hops)| hops);
            let part = part_of(&batch, hops, room);
            cx.counters().topic_posts_sent += u64::from(matches!(part, Part::Batch { .. }));
            say(cx, by, &[part]);
        }
    }

    // ---- rounds ----

    /// Returns whether this member's own batches fill the gossip queue, so that publishing must wait.
    fn is_congested(&self) -> bool {
        let (batches, bytes) = self.rumors.ours();
        batches >= OURS_MAX || bytes >= OURS_BYTES_MAX
    }

    /// Runs a gossip round, which sends new batches to a few members.
    fn round(&mut self, cx: &mut LayerContext<'_>) {
        let room = cx.room();
        // Voters already have the batches that the authority has sequenced.
        let voters = self.card().map(|card| card.voters).unwrap_or_default();
        let header = Packet::parcel(&cx.own_name());
        let copies = self.rumors.round(cx, header, |batch, turn, hops| {
            let part = match turn {
                _ if let Some(header) = header_part(batch, hops, room) => header,
                Turn::Offer(_) => offer(batch, hops),
                _ => part_of(batch, hops, room),
            };
            let mut bytes = Vec::new();
            wire::write_part(&part, &mut bytes);
            let known_by = if batch.id.sender.group().is_some() { &voters[..] } else { &[] };
            Encoded { bytes, is_whole: matches!(part, Part::Batch { .. }), known_by }
        });
        cx.counters().topic_posts_sent += copies;
    }

    // ---- history ----

    /// Sets a timer for when the next message expires.
    fn trim_in(&mut self, cx: &mut LayerContext<'_>, time: Option<Duration>) {
        let Some(time) = time.map(|time| time.clamp(TRIM_GAP, TRIM_GAP_MAX)) else { return };
        let at = cx.now() + time;
        if self.trims_at.is_none_or(|set| at < set) && cx.set_timer(timer::TRIM, time).is_ok() {
            self.trims_at = Some(at);
        }
    }

    /// Removes expired messages, including from idle topics.
    fn trim(&mut self, cx: &mut LayerContext<'_>) {
        self.trims_at = None;
        let now = cx.now();
        for (id, topic) in &mut self.by_id {
            if topic.log.trim(now) {
                self.persistence.topic_changed(*id);
            }
        }
        // Persist the clock, so that the age of messages is known after a restart.
        self.persistence.clock_is_due();
        let next = self.by_id.values().filter_map(|topic| topic.log.expires_in(now)).min();
        self.trim_in(cx, next);
    }

    /// Starts a new generation of log positions (see `generations`). Cursors from the previous generation
    /// stay valid up to the current end of the log.
    fn begin_generation(&mut self, cx: &mut LayerContext<'_>) {
        let generation = self.generations.begin(cx.random(), self.clock(cx.now()));
        self.by_id.values_mut().for_each(|topic| topic.log.is_written_in(generation));
        self.persistence.own_changed();
    }

    /// The Unix time, in milliseconds.
    fn clock(&self, now: Time) -> u64 {
        self.epoch + u64::try_from(now.since_start().as_millis()).unwrap_or(u64::MAX / 2)
    }

    /// Runs at the end of every call: persists changes, and notifies the application of topics with new messages.
    fn persist_and_notify(&mut self, cx: &mut LayerContext<'_>) {
        self.spread_endorsements(cx);
        self.persist(cx);
        for id in std::mem::take(&mut self.to_notify) {
            if let Some(topic) = self.by_id.get(&id) {
                cx.tell(topic.name.as_bytes());
            }
        }
    }
}

impl Rumor for MessageBatch {
    type Id = BatchId;

    fn id(&self) -> &BatchId {
        &self.id
    }

    fn size(&self) -> usize {
        self.whole.len()
    }
}

/// Sends parts to a member in one packet, on a best-effort basis.
fn say(cx: &mut LayerContext<'_>, to: &str, parts: &[Part]) {
    let mut packet = Packet::parcel(&cx.own_name());
    for part in parts {
        wire::write_part(part, &mut packet);
    }
    // The member may be gone, or this input may have used up its packets. A peer that needs the response retries.
    _ = cx.send(to, &packet);
}

/// Returns a batch as a packet part, or an offer if it does not fit.
fn part_of(batch: &MessageBatch, hops: u32, room: usize) -> Part {
    if batch.whole.len() + PACKET_BESIDE <= room {
        Part::Batch { hops, whole: batch.whole.clone() }
    } else {
        offer(batch, hops)
    }
}

/// Returns just the header of a batch whose messages were already sent ahead of their ordering, if it fits in
/// a packet.
fn header_part(batch: &MessageBatch, hops: u32, room: usize) -> Option<Part> {
    let header = Part::Release { hops, header: batch.header()? };
    let mut bytes = Vec::new();
    wire::write_part(&header, &mut bytes);
    (bytes.len() + PACKET_BESIDE <= room).then_some(header)
}

fn offer(batch: &MessageBatch, hops: u32) -> Part {
    Part::Offer {
        hops,
        id: batch.id.clone(),
        count: batch.payloads.len() as u32,
        size: batch.whole.len() as u32,
    }
}

impl Layer for Topics {
    crate::layer::forward_deprecated!(hear, talk, kept);

    fn number(&self) -> u8 {
        NUMBER
    }

    fn on_message(&mut self, cx: &mut LayerContext<'_>, _from: SocketAddr, message: &[u8]) -> Heard {
        let heard = match Packet::read(&Bytes::copy_from_slice(message)) {
            Err(_malformed) => Heard::Malformed,
            Ok(Packet::Definition(definition)) => {
                if self.define(cx, &definition, false) {
                    Heard::News
                } else {
                    Heard::Again
                }
            }
            Ok(Packet::Claim(claim, endorsement)) => {
                let is_endorsed_now = endorsement.is_some_and(|it| self.take_endorsement(cx, &it));
                match self.take_claim(cx, &claim, false) {
                    Claimed::Again if !is_endorsed_now => Heard::Again,
                    Claimed::Believed | Claimed::Doubted | Claimed::Again => Heard::News,
                    Claimed::False => Heard::Malformed,
                }
            }
            Ok(Packet::Parcel { by, .. }) if cx.is_impersonation(&by) => Heard::ForUsAlone,
            Ok(Packet::Parcel { by, parts }) => match self.parcel(cx, &by, parts) {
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
            None => Some(messages::SyncMessage {
                digests: Some(self.digests(cx)),
                ..messages::SyncMessage::default()
            }),
            Some(heard) => self.turn(cx, &Bytes::copy_from_slice(heard)),
        };
        self.persist_and_notify(cx);
        answer.map(|turn| turn.encode())
    }

    fn timer(&mut self, cx: &mut LayerContext<'_>, timer: u64) {
        match timer {
            timer::ROUND => self.round(cx),
            timer::DISK => self.try_disk_again(),
            timer::TRIM => self.trim(cx),
            _ => self.compare(cx),
        }
        self.persist_and_notify(cx);
    }

    fn command(&mut self, cx: &mut LayerContext<'_>, command: &[u8]) -> Result<Bytes, String> {
        execute_encoded::<TopicCommand>(self, cx, command)
    }

    fn identities_required(&mut self, cx: &mut LayerContext<'_>) {
        // Members that had no identity yet have ignored the endorsements.
        self.spread_keys.clear();
        self.persist_and_notify(cx);
    }

    fn on_persisted(&mut self, cx: &mut LayerContext<'_>, _record: u64, result: Result<(), String>) {
        self.persisted(cx, result);
        self.persist_and_notify(cx);
    }

    fn on_stream(&mut self, cx: &mut LayerContext<'_>, stream: StreamId, what: Talk<'_>) {
        let Talk::Said(said) = what else { return };
        let answer = self.turn(cx, said);
        match answer {
            // If the stream has already closed, the next comparison resends the data.
            Some(turn) => _ = cx.answer(stream, &turn.encode()),
            None => cx.close(stream),
        }
        self.persist_and_notify(cx);
    }
}
