//! The authority: a sequencer that gives the messages of some topics a total order.
//!
//! The authority runs outside the core as one or more Raft groups, and communicates with it through
//! commands. In topics with `order=total`, a group is the publisher of every batch it sequences,
//! and the batch names the authors of its messages. From there on, gossip, signatures and
//! anti-entropy work as for any other batch.

mod callers;
mod discovery;

use std::sync::Arc;

use bytes::Bytes;
use thane_wire::wire::{Form, Most, Reader, Unbounded, Wire, Writer, wire};
use thane_wire::{CollectExt, DecodeError, Error};

pub(super) use self::discovery::Discovery;
use super::Topics;
use super::batch::{BatchId, Content, MessageBatch, Proof, Sender, messages_of};
use super::execute::unknown_topic;
use super::feeds::FlowId;
use super::keys::{KeySeed, OwnKey, Signed};
use super::limits::BATCH_MESSAGES_MAX;
use super::log_id;
use super::messages::DO_NOT_FORWARD;
use super::registry::Definition;
use super::settings::{Authority, Order, Settings, Shard, Start, Token, Words};
use crate::layer::LayerContext;
pub use crate::layer::VOTERS_MAX;

/// The first group's name as a publisher and key owner, and the name of the [`Card`] among the
/// topic definitions. Other groups include their number in the name.
pub const NAME: &str = "(order)";
/// The prefix of the other groups' names.
const GROUP_NAME_PREFIX: &str = "(order ";
/// The reserved topic for [consistent keys](crate::consistent), whose messages are commands that
/// only the voters apply. It keeps no history, and it cannot be created or deleted because its name
/// contains a space.
pub const KEYS: &str = "(order) keys";
/// The ID of the reserved topic. Its messages are ordered by the first group.
pub const KEYS_TOPIC: u64 = 0;
/// Maximum number of groups in an authority.
pub const GROUPS_MAX: u32 = 8;
/// The setting of the authority's definition that identifies its log.
const LOG_ID: &str = "log";

pub(super) fn raft_identity(card: &Definition) -> Option<u64> {
    u64::from_str_radix(card.settings.get(LOG_ID)?, 16).ok()
}

/// The name of a group.
pub fn name(group: u32) -> String {
    if group == 0 {
        NAME.to_owned()
    } else {
        format!("{GROUP_NAME_PREFIX}{group})")
    }
}

/// Returns whether a publisher's name belongs to one of the authority's groups.
pub(super) fn is_authority(publisher: &str) -> bool {
    publisher == NAME || publisher.starts_with(GROUP_NAME_PREFIX)
}

/// Like [`is_authority`], but only for the few names that a group can really have.
pub(super) fn is_group_name(publisher: &str) -> bool {
    is_authority(publisher) && (0..GROUPS_MAX).any(|group| name(group) == publisher)
}

impl Sender {
    /// Returns whether this is one of the authority's groups, which are never forgotten.
    pub(super) fn is_group(&self) -> bool {
        self.group()
            .is_some_and(|group| group < GROUPS_MAX && *self.member == name(group))
    }

    /// Returns the publisher that represents one of the authority's groups.
    pub(crate) fn authority(group: u32) -> Self {
        Self {
            member: name(group).into(),
            life: group,
        }
    }

    /// Returns the group number, or `None` if the publisher is a member.
    pub(crate) fn group(&self) -> Option<u32> {
        is_authority(&self.member).then_some(self.life)
    }
}

/// The authority's definition, which every member has.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Card {
    /// The voters, sorted by name.
    pub voters: Vec<String>,
    /// The number of groups.
    pub groups: u32,
}

impl Card {
    fn to_words(&self) -> Words {
        let words = [
            ("voters", self.voters.join(",")),
            ("groups", self.groups.to_string()),
        ];
        words
            .into_iter()
            .map(|(name, value)| (name.to_owned(), value))
            .collect_map()
    }

    pub(super) fn from_words(words: &Words) -> Option<Self> {
        let voters: Vec<_> = words.get("voters")?.split(',').map(str::to_owned).collect();
        let groups = words.get("groups")?.parse().ok()?;
        let is_valid = voters.len() <= VOTERS_MAX && (1..=GROUPS_MAX).contains(&groups);
        is_valid.then_some(Self { voters, groups })
    }
}

/// The author of consecutive messages in a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Origin {
    /// The author.
    pub sender: Sender,
    /// The number of messages.
    pub count: u32,
    /// The author's sequence number for the first message if it was sent [early](Request::Ahead),
    /// otherwise 0.
    pub ahead: u64,
}

/// Consecutive messages of one topic that a group has sequenced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    /// The group.
    pub group: u32,
    /// The topic, as in [`Route::Ordered`].
    pub topic: u64,
    /// The sequence number of the first message. The rest are numbered consecutively.
    pub first: u64,
    /// When the messages were sequenced, in milliseconds since the Unix epoch. It never decreases
    /// from batch to batch.
    pub time: u64,
    /// The authors.
    pub origins: Vec<Origin>,
    /// The messages. There is always at least one.
    pub payloads: Vec<Bytes>,
}

/// How to publish to a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Route {
    /// Through the authority.
    Ordered {
        /// The topic's ID.
        topic: u64,
        /// How the group is chosen.
        shard: Shard,
        /// Whether messages can be sent without the authority.
        authority: Authority,
        /// When messages start to spread to other members.
        start: Start,
    },
    /// Directly from this member.
    Direct,
    /// Publishing is not possible, for this reason.
    None(String),
}

/// This member's progress through one group's messages in a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    /// Subscribers can read all messages before this number.
    pub told: u64,
    /// All messages before this number are persisted, or do not need to be.
    pub kept: u64,
}

/// What the cluster knows about a previous authority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Past {
    /// Whether other members have been consulted, or there are none.
    pub is_certain: bool,
    /// Whether a group has sequenced messages with a key that this member does not have.
    pub has_begun: bool,
    /// The highest known sequence number, or 0 if there is none.
    pub highest: u64,
    /// Whether the group has a new key that is not trusted here, so that its messages would be
    /// dropped.
    pub is_doubted: bool,
}

/// A request to this member from the authority or its clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Looks up how to publish to these topics, and who the authority is.
    Routes(Vec<String>),
    /// Delivers sequenced batches.
    Release {
        /// The batches.
        batches: Vec<Batch>,
        /// Whether this member gossips the batches. Only one voter does.
        spreads: bool,
    },
    /// Spreads messages early, while the authority sequences them.
    Ahead {
        /// The topic, as in [`Route::Ordered`].
        topic: u64,
        /// The messages.
        payloads: Vec<Bytes>,
    },
    /// Announces the authority to all members.
    Announce(Card),
    /// Announces the identity of the authority's log, which keeps other clusters from merging with
    /// this one.
    Identify(u64),
    /// Sets a group's keys, oldest first, each with its creation time. Each key signs the next.
    Keys {
        /// The group.
        group: u32,
        /// The group's keys.
        keys: Vec<(KeySeed, u64)>,
    },
    /// Reports the progress for each pair of group and topic.
    Progress(Vec<(u32, u64)>),
    /// Reports what peers know about a group's history from before this voter lost its disk. Also
    /// queries any members that have not been consulted yet.
    Past(u32),
    /// Switches to a new publisher identity, if the current identity is still `before`. This is
    /// needed when the member's memory was rolled back, so its next sequence numbers are already
    /// taken.
    Renew {
        /// The old [`Sender::life`].
        before: u32,
        /// The new value. It is generated outside the core, whose random number generator was
        /// rolled back too.
        life: u32,
    },
    /// Creates a proof of identity for a call to the named member.
    Prove(String),
    /// Checks a caller's proof of identity.
    Check {
        /// The name that the caller claims.
        by: String,
        /// The proof, as in [`Reply::Proof`].
        proof: Bytes,
    },
}

/// The response to a [`Request`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The request succeeded and has no result.
    Done,
    /// The request succeeded, but gossip is falling behind. The authority should pause.
    Crowded,
    /// The response to [`Request::Routes`].
    Routes {
        /// This member's publisher identity.
        sender: Sender,
        /// The authority, if there is one.
        card: Option<Card>,
        /// The routes, in the order requested.
        routes: Vec<Route>,
    },
    /// The response to [`Request::Progress`], in the order requested.
    Progress(Vec<Progress>),
    /// The response to [`Request::Ahead`]: the first message's sequence number, or 0 if the
    /// messages were not sent early.
    Ahead(u64),
    /// The response to [`Request::Past`].
    Past(Past),
    /// The response to [`Request::Prove`].
    Proof(Bytes),
    /// The response to [`Request::Check`].
    Caller(Caller),
}

/// The result of checking a caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Caller {
    /// The caller is the member it claims to be.
    Proven,
    /// The caller has a new key that its previous key did not sign.
    Doubted,
    /// The caller is not the member it claims to be.
    False,
}

impl Topics {
    pub(super) fn handle_authority(
        &mut self,
        cx: &mut LayerContext<'_>,
        request: Request,
    ) -> Result<Reply, Error> {
        match request {
            Request::Routes(names) => {
                let routes = names.iter().map(|name| self.route(name)).collect();
                let sender = self.sender(cx);
                Ok(Reply::Routes {
                    sender,
                    card: self.card(),
                    routes,
                })
            }
            Request::Release { batches, spreads } => {
                let mut is_congested = false;
                for batch in batches {
                    let flow = FlowId {
                        topic: batch.topic,
                        sender: Sender::authority(batch.group),
                    };
                    self.release(cx, batch, spreads)?;
                    is_congested |= self.is_congested(&flow);
                }
                Ok(if spreads && is_congested {
                    Reply::Crowded
                } else {
                    Reply::Done
                })
            }
            Request::Ahead { topic, payloads } => Ok(self.send_early(cx, topic, payloads)),
            Request::Announce(card) => self.announce_card(cx, &card, self.log_id()),
            Request::Identify(log) => self.card().map_or(Ok(Reply::Done), |card| {
                self.announce_card(cx, &card, Some(log))
            }),
            Request::Keys { group, keys } => self.set_authority_keys(cx, group, &keys),
            Request::Progress(places) => Ok(Reply::Progress(
                places
                    .into_iter()
                    .map(|(group, topic)| self.progress(group, topic))
                    .collect(),
            )),
            Request::Past(group) => Ok(Reply::Past(self.past(cx, group))),
            Request::Renew { before, life } => {
                if self.life == before {
                    self.renew_publisher();
                    self.life = life;
                }
                Ok(Reply::Done)
            }
            Request::Prove(to) => Ok(Reply::Proof(self.proof_for(cx, &to))),
            Request::Check { by, proof } => {
                self.discovery.called_by(&by);
                let caller = self.check_caller(cx, &by, &proof);
                Ok(Reply::Caller(caller.unwrap_or(Caller::False)))
            }
        }
    }

    pub(super) fn card(&self) -> Option<Card> {
        Card::from_words(&self.registry.find(NAME)?.settings)
    }

    pub(super) fn log_id(&self) -> Option<u64> {
        raft_identity(self.registry.find(NAME)?)
    }

    fn route(&self, name: &str) -> Route {
        if name == KEYS {
            return Route::Ordered {
                topic: KEYS_TOPIC,
                shard: Shard::Topic,
                authority: Authority::Required,
                start: Start::Committed,
            };
        }
        match self.id_to_use(name) {
            Err(problem) => Route::None(problem.to_string()),
            // The voters know nothing of this member's archives.
            Ok(id) if self.by_id.get(&id).is_some_and(|topic| topic.is_archived) => Route::Direct,
            Ok(id) => match self.by_id.get(&id).map(|topic| topic.settings) {
                Some(Settings {
                    order: Order::Total,
                    shard,
                    authority,
                    start,
                    ..
                }) => Route::Ordered {
                    topic: id,
                    shard,
                    authority,
                    start,
                },
                Some(_) => Route::Direct,
                None => Route::None(unknown_topic(name).to_string()),
            },
        }
    }

    fn release(
        &mut self,
        cx: &mut LayerContext<'_>,
        batch: Batch,
        spreads: bool,
    ) -> Result<(), Error> {
        let Batch {
            group,
            topic,
            first,
            time,
            origins,
            payloads,
        } = batch;
        // A stored log of an older release may contain such names. No other member could decode
        // the batch.
        if !origins.iter().all(|origin| origin.sender.has_valid_name()) {
            return Err(Error::invalid("a publisher's name is empty or too long"));
        }
        let sender = Sender::authority(group);
        if self
            .by_id
            .get(&topic)
            .is_some_and(|it| self.registry.is_draft(&it.name))
            && self
                .card()
                .is_some_and(|card| card.voters == [&*cx.own_name()])
            && let Some(draft) = self.by_id.get_mut(&topic)
        {
            // After many deletions, a new topic's numbers may not begin at 1. The only voter has no
            // peer to confirm that.
            draft.log.set_first_number(&sender, first);
        }
        let (token, previous_digest) = match self.by_id.get(&topic) {
            Some(it) => (it.settings.token, it.log.digest_before(&sender, first)),
            // The topic's definition may still be in flight. Until it arrives, no other member
            // requests the batch.
            None => (Token::Ed25519, Bytes::new()),
        };
        let own_key = self.authority.get(&group);
        let proof = Proof {
            token,
            keyring: cx.keyring(),
            own_key,
        };
        let content = Content {
            payloads,
            previous_digest,
            origins,
            ..Content::default()
        };
        let batch = MessageBatch::write(
            BatchId {
                topic,
                sender,
                first,
            },
            time,
            content,
            proof,
        )
        .ok_or_else(|| Error::unavailable("there is no key for signing ordered messages"))?;
        let batch = Arc::new(batch);
        if !self.by_id.contains_key(&topic) {
            self.hold_unresolved(cx.now(), &batch, NAME, DO_NOT_FORWARD);
        } else if spreads {
            self.accept(cx, &batch, None, 0, Signed::Yes);
        } else {
            self.accept(cx, &batch, Some(NAME), DO_NOT_FORWARD, Signed::Yes);
        }
        Ok(())
    }

    fn announce_card(
        &mut self,
        cx: &mut LayerContext<'_>,
        card: &Card,
        log_id: Option<u64>,
    ) -> Result<Reply, Error> {
        if self.card().as_ref() == Some(card) && self.log_id() == log_id {
            return Ok(Reply::Done);
        }
        let version = self
            .registry
            .find(NAME)
            .map_or(1, |definition| definition.version + 1);
        let by = cx.own_name().to_string();
        let mut settings = card.to_words();
        settings.extend(log_id.map(|id| (LOG_ID.to_owned(), format!("{id:x}"))));
        let mut definition = Definition {
            name: NAME.to_owned(),
            version,
            by,
            is_deleted: false,
            settings,
        };
        if !definition.fits_size_limit() {
            return match log_id {
                // The names matter more.
                Some(_) => self.announce_card(cx, card, None),
                None => Err(Error::invalid(
                    "the voters' names are too long to be gossiped to all members",
                )),
            };
        }
        if let Some(previous) = self.registry.find(NAME) {
            log_id::note_removals(&mut definition, &card.voters, previous);
        }
        self.announce(cx, &definition);
        Ok(Reply::Done)
    }

    fn set_authority_keys(
        &mut self,
        cx: &mut LayerContext<'_>,
        group: u32,
        keys: &[(KeySeed, u64)],
    ) -> Result<Reply, Error> {
        let name = Sender::authority(group).member;
        for (index, (seed, made)) in keys.iter().enumerate() {
            let is_first = index == 0;
            let key = OwnKey::new(
                *seed,
                &name,
                *made,
                self.authority.get(&group).filter(|_| !is_first),
            )
            .ok_or_else(|| Error::invalid("invalid signing key seed"))?;
            let claim = key.claim.clone();
            self.authority.insert(group, key);
            self.endorse_own_keys(cx);
            self.merge_claim(cx, &claim, is_first);
            if is_first {
                self.discovery.first_keys.insert(group, claim.key);
            }
            // Gossip delivers the claim to most members before the first message. If it does not
            // fit in a packet, anti-entropy delivers it.
            _ = cx.spread(&self.claim_packet(cx, &claim));
        }
        Ok(Reply::Done)
    }

    fn progress(&self, group: u32, topic: u64) -> Progress {
        // Nothing needs to be persisted for a deleted topic.
        let Some(topic) = self.by_id.get(&topic) else {
            return Progress {
                told: 0,
                kept: u64::MAX,
            };
        };
        let sender = Sender::authority(group);
        let kept = topic.log.persisted_until(&sender);
        Progress {
            told: kept,
            kept: if self.persistence.is_on() && !self.persistence.is_awaited() {
                0
            } else {
                kept
            },
        }
    }
}

wire! {
    struct Card { groups, voters }
    struct Origin[4] { sender, count, ahead }
    struct Batch { group, topic, first, time, origins: Unbounded, payloads: Unbounded }
    enum Request {
        1 Routes(topics),
        2 Release { spreads, batches: Unbounded },
        3 Announce(card),
        4 Keys { group, keys },
        5 Progress(places),
        8 Ahead { topic, payloads: Unbounded },
        9 Past(group),
        10 Renew { before, life },
        12 Prove(member),
        13 Check { by, proof },
        14 Identify(log)
    }
    enum Reply {
        1 Routes { sender, card, routes },
        5 Progress(all),
        6 Done,
        7 Crowded,
        8 Ahead(first),
        9 Past(past),
        12 Proof(proof),
        13 Caller(caller)
    }
    enum Route { 0 Direct, 1 Ordered { topic, shard, authority, start }, 2 None(problem) }
    enum Shard { 0 Topic, 1 Sender, 2 Key }
    enum Authority { 0 Required, 1 Preferred }
    enum Start { 0 Committed, 1 Optimistic }
    struct Progress { told, kept }
    struct Past { is_certain, has_begun, highest, is_doubted }
    enum Caller { 0 Proven, 1 Doubted, 2 False }
}

/// Encodes a batch's authors. Decoding fails if they add up to more messages than a batch may hold.
pub(super) struct Origins;

impl Form<Vec<Origin>> for Origins {
    fn write(origins: &Vec<Origin>, w: &mut Writer<'_>) {
        origins.write(w);
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Vec<Origin>, DecodeError> {
        let origins = Most::<BATCH_MESSAGES_MAX>::read(r, field)?;
        if messages_of(&origins) > BATCH_MESSAGES_MAX as u64 {
            return Err(DecodeError::Malformed("a batch has too many messages"));
        }
        Ok(origins)
    }
}

#[cfg(test)]
mod tests {
    use thane_wire::wire;

    use super::*;

    #[test]
    fn requests_and_replies_are_read_as_they_are_written() {
        let sender = Sender {
            member: "ada".into(),
            life: 7,
        };
        let card = Card {
            voters: vec!["ada".into(), "ben".into()],
            groups: 2,
        };
        let batch = Batch {
            group: 1,
            topic: u64::MAX,
            first: 1 << 40,
            time: 3,
            origins: vec![Origin {
                sender: sender.clone(),
                count: 2,
                ahead: 5,
            }],
            payloads: vec!["a".into(), Bytes::new()],
        };
        for request in [
            Request::Routes(vec!["t".into()]),
            Request::Release {
                batches: vec![batch],
                spreads: true,
            },
            Request::Announce(card.clone()),
            Request::Identify(u64::MAX),
            Request::Keys {
                group: 1,
                keys: vec![([7; 32], 9)],
            },
            Request::Progress(vec![(1, 2)]),
            Request::Ahead {
                topic: 1,
                payloads: vec!["a".into()],
            },
            Request::Past(1),
            Request::Renew {
                before: 1,
                life: u32::MAX,
            },
            Request::Prove("ada".into()),
            Request::Check {
                by: "ada".into(),
                proof: "proof".into(),
            },
        ] {
            assert_eq!(wire::decode(&wire::encode(&request).into()), Ok(request));
        }
        let ordered = Route::Ordered {
            topic: 1,
            shard: Shard::Key,
            authority: Authority::Preferred,
            start: Start::Optimistic,
        };
        for reply in [
            Reply::Done,
            Reply::Crowded,
            Reply::Ahead(3),
            Reply::Routes {
                sender,
                card: Some(card.clone()),
                routes: vec![ordered, Route::Direct, Route::None("no".into())],
            },
            Reply::Progress(vec![Progress {
                told: 1,
                kept: u64::MAX,
            }]),
            Reply::Past(Past {
                has_begun: true,
                highest: 1 << 40,
                ..Past::default()
            }),
            Reply::Proof("proof".into()),
            Reply::Caller(Caller::Doubted),
        ] {
            assert_eq!(wire::decode(&wire::encode(&reply).into()), Ok(reply));
        }
        assert_eq!(Card::from_words(&card.to_words()), Some(card));
        assert_eq!(Card::from_words(&Words::new()), None);
    }
}
