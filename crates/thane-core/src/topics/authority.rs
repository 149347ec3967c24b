//! The authority: a sequencer that gives the messages of some topics a total order.
//!
//! The authority runs beside the core, as one or more Raft groups, and speaks with it by commands. In topics with `order=total` each group is the
//! publisher of all batches, which name the authors of the messages. From there on, gossip, signatures and anti-entropy are those of any
//! other batch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::DecodeError;
use thane_wire::Error;
use thane_wire::wire::{Form, Most, Reader, Unbounded, Wire, Writer, wire};

use super::batch::{BatchId, Content, MessageBatch, Proof, Sender, messages_of};
use super::commands::{detached, no_such};
use super::keys::{Claim, Claimed, KeySeed, OwnKey, PublicKey, Signed};
use super::limits::BATCH_MESSAGES_MAX;
use super::messages::{DO_NOT_FORWARD, Part};
use super::registry::Definition;
use super::settings::{Authority, Order, Settings, Shard, Start, Token, Words};
use super::{Packet, Topic, Topics, say};
use crate::capabilities::Capabilities;
use crate::layer::LayerContext;
use crate::member::Member;
use crate::time::Time;

/// The first group as a publisher and as the owner of a key, and the name of the [`Card`] among the topics' definitions. Other groups have
/// their number in the name.
pub const NAME: &str = "(order)";
/// The beginning of the other groups' names.
const OTHERS: &str = "(order ";
/// The reserved topic of [consistent keys](crate::consistent), whose messages are commands that only the voters apply. Nobody can create or delete a topic of this name,
/// since it has a blank, and it keeps no history.
pub const KEYS: &str = "(order) keys";
/// Its id. Its messages are ordered by the first group.
pub const KEYS_TOPIC: u64 = 0;
/// The most groups of an authority.
pub const GROUPS_MAX: u32 = 8;
/// The most voters of an authority.
pub const VOTERS_MAX: usize = 9;

/// The name of a group.
pub fn name(group: u32) -> String {
    if group == 0 { NAME.to_owned() } else { format!("{OTHERS}{group})") }
}

impl Sender {
    /// A group of the authority as a publisher.
    pub(crate) fn authority(group: u32) -> Self {
        Self { member: name(group).into(), life: group }
    }

    /// The number of the group; `None` for a member.
    pub(crate) fn group(&self) -> Option<u32> {
        (*self.member == *NAME || self.member.starts_with(OTHERS)).then_some(self.life)
    }
}

/// The definition of the authority, which all members have.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Card {
    /// The voters, sorted by name.
    pub voters: Vec<String>,
    /// The number of groups.
    pub groups: u32,
}

impl Card {
    fn to_words(&self) -> Words {
        let words = [("voters", self.voters.join(",")), ("groups", self.groups.to_string())];
        words.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
    }

    fn from_words(words: &Words) -> Option<Self> {
        let voters: Vec<String> = words.get("voters")?.split(',').map(str::to_owned).collect();
        let groups = words.get("groups")?.parse().ok()?;
        let is_possible: bool = voters.len() <= VOTERS_MAX && (1..=GROUPS_MAX).contains(&groups);
        is_possible.then_some(Self { voters, groups })
    }
}

/// The author of consecutive messages in a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Origin {
    /// The author.
    pub sender: Sender,
    /// The number of messages.
    pub count: u32,
    /// The author's sequence number of the first one, if it was sent [early](Request::Ahead); otherwise 0.
    pub ahead: u64,
}

/// Consecutive messages of one topic that a group has sequenced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    /// The group.
    pub group: u32,
    /// The topic, as in [`Route::Ordered`].
    pub topic: u64,
    /// The sequence number of the first message. The others follow.
    pub first: u64,
    /// When they were sequenced, in milliseconds since 1970. Later batches never have an earlier time.
    pub time: u64,
    /// The authors.
    pub origins: Vec<Origin>,
    /// The messages: at least one.
    pub payloads: Vec<Bytes>,
}

/// How to publish to a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Route {
    /// Through the authority.
    Ordered {
        /// The id of the topic.
        topic: u64,
        /// What chooses the group.
        shard: Shard,
        /// Whether messages may go out without the authority.
        authority: Authority,
        /// When other members get them.
        start: Start,
    },
    /// By this member itself.
    Direct,
    /// Not at all, and why.
    None(String),
}

/// How far this member has got with one group's messages in a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    /// Subscribers can read all messages before this number.
    pub told: u64,
    /// All messages before this number are persisted, or need not be.
    pub kept: u64,
}

/// What the cluster knows of an earlier authority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Past {
    /// Whether other members were asked, or there are none.
    pub is_certain: bool,
    /// Whether a group has sequenced messages with a key that this member does not have.
    pub has_begun: bool,
    /// The highest known sequence number; 0 if there is none.
    pub highest: u64,
    /// Whether it has a new key that is not trusted here, so that its messages would be dropped.
    pub is_doubted: bool,
}

/// A request to this member, of the authority or of those that speak with it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// How to publish to these topics, and who the authority is.
    Routes(Vec<String>),
    /// Delivers sequenced batches.
    Release {
        /// The batches.
        batches: Vec<Batch>,
        /// Whether this member gossips them. One voter does.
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
    /// Sets the keys of a group, the oldest first, each with when it was made. Each one has signed the next.
    Keys {
        /// The group.
        group: u32,
        /// Its keys.
        keys: Vec<(KeySeed, u64)>,
    },
    /// The progress of topics, by group and topic.
    Progress(Vec<(u32, u64)>),
    /// What is known of a group from before this voter lost its disk. Members that were not asked yet are asked.
    Past(u32),
    /// Goes on as another publisher, if this member still is the one of `before`. Its memory was rolled back, so its next sequence numbers
    /// are taken.
    Renew {
        /// The old [`Sender::life`].
        before: u32,
        /// The new one. It is drawn outside the core, whose random numbers were rolled back, too.
        life: u32,
    },
    /// The live members with topics that cannot prove who they are.
    Unproven,
    /// Makes a proof of identity for a call to this member.
    Prove(String),
    /// Checks a caller's proof of identity.
    Check {
        /// The name that the caller gives.
        by: String,
        /// The proof, as in [`Reply::Proof`].
        proof: Bytes,
    },
}

/// The answer to a [`Request`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// Done, and nothing to say.
    Done,
    /// Done, but gossip is behind. The authority should pause.
    Crowded,
    /// To [`Request::Routes`].
    Routes {
        /// This member as a publisher.
        sender: Sender,
        /// The authority, if there is one.
        card: Option<Card>,
        /// The routes, in the order of the question.
        routes: Vec<Route>,
    },
    /// To [`Request::Progress`], in the order of the question.
    Progress(Vec<Progress>),
    /// To [`Request::Ahead`]: the sequence number of the first message; 0 if they were not sent early.
    Ahead(u64),
    /// To [`Request::Past`].
    Past(Past),
    /// To [`Request::Unproven`].
    Members(Vec<String>),
    /// To [`Request::Prove`].
    Proof(Bytes),
    /// To [`Request::Check`].
    Caller(Caller),
}

/// The result of checking a caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Caller {
    /// It is the member that it says it is.
    Proven,
    /// It has a new key, which the previous one has not signed.
    Doubted,
    /// It is somebody else.
    False,
}

/// The label of a signed proof of identity. Other signatures have other labels.
const CALLER: &str = "thane caller 1";
/// How many members have to agree about an earlier authority before a new one begins.
const ASKED_MAX: usize = 32;
/// How long they have for it. In a busy cluster no two members may ever have the same digests.
const ASKED_TIME: Duration = Duration::from_secs(5);
/// How long a lonely member looks for others first, without and with addresses to join.
const ALONE_TIME: Duration = Duration::from_secs(1);
const SEEKING_TIME: Duration = Duration::from_secs(5);

/// Maximum number of callers that a voter compares its keys with.
const CALLERS_MAX: usize = 256;
/// How long that may take. Keys are exchanged at the start of a comparison, even if messages keep differing.
const CALLER_TIME: Duration = Duration::from_secs(2);

/// The comparison with a member that has called this one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Comparison {
    Due,
    Since(Time),
    Done,
}

/// A voter with an empty disk asks others for an earlier authority.
#[derive(Debug, Default)]
pub(super) struct Inquiry {
    /// When the first of them was asked.
    since: Option<Time>,
    /// Members with the same digests as this one.
    same: BTreeSet<String>,
    /// The key with which each of this voter's groups began.
    first_keys: BTreeMap<u32, PublicKey>,
    callers: BTreeMap<String, Comparison>,
}

impl Inquiry {
    /// A member has the same digests.
    pub(super) fn is_same(&mut self, member: &str) {
        if self.since.is_some() && self.same.len() < ASKED_MAX {
            self.same.insert(member.to_owned());
        }
        if let Some(comparison) = self.callers.get_mut(member) {
            *comparison = Comparison::Done;
        }
    }

    fn called_by(&mut self, member: &str) {
        if self.callers.len() < CALLERS_MAX && !self.callers.contains_key(member) {
            self.callers.insert(member.to_owned(), Comparison::Due);
        }
    }

    /// Returns the callers that may still know of a key that this member does not.
    fn unconfirmed_callers(&mut self, now: Time) -> Vec<String> {
        for comparison in self.callers.values_mut() {
            *comparison = match *comparison {
                Comparison::Due => Comparison::Since(now),
                Comparison::Since(since) if now.since(since) >= CALLER_TIME => Comparison::Done,
                other => other,
            };
        }
        let unconfirmed = self.callers.iter().filter(|(_, comparison)| **comparison != Comparison::Done);
        unconfirmed.map(|(member, _)| member.clone()).collect()
    }
}

impl Topics {
    pub(super) fn handle_authority(
        &mut self,
        cx: &mut LayerContext<'_>,
        request: Request,
    ) -> Result<Reply, Error> {
        match request {
            Request::Routes(names) => {
                let routes = names.iter().map(|name: &String| self.route(name)).collect();
                let sender = self.sender(cx);
                Ok(Reply::Routes { sender, card: self.card(), routes })
            }
            Request::Release { batches, spreads } => {
                for batch in batches {
                    self.release(cx, batch, spreads)?;
                }
                Ok(if spreads && self.is_congested() { Reply::Crowded } else { Reply::Done })
            }
            Request::Ahead { topic, payloads } => Ok(self.send_early(cx, topic, detached(&payloads))),
            Request::Announce(card) => self.announce_card(cx, &card),
            Request::Keys { group, keys } => self.take_authority_keys(cx, group, &keys),
            Request::Progress(places) => Ok(Reply::Progress(
                places.into_iter().map(|(group, topic)| self.progress(group, topic)).collect(),
            )),
            Request::Past(group) => Ok(Reply::Past(self.past(cx, group))),
            Request::Renew { before, life } => {
                if self.life == before {
                    self.life = life;
                    self.by_id.values_mut().for_each(|it| (it.next, it.last) = (1, Bytes::new()));
                }
                Ok(Reply::Done)
            }
            Request::Unproven => Ok(Reply::Members(cx.without(Capabilities::SIGNED_CALLS))),
            Request::Prove(to) => Ok(Reply::Proof(self.proof_for(cx, &to))),
            Request::Check { by, proof } => {
                self.inquiry.called_by(&by);
                let caller = self.check_caller(cx, &by, &proof);
                Ok(Reply::Caller(caller.unwrap_or(Caller::False)))
            }
        }
    }

    // ---- earlier authorities ----

    fn past(&mut self, cx: &mut LayerContext<'_>, group: u32) -> Past {
        let sender = Sender::authority(group);
        let ends = self.by_id.values().map(|it| it.log.end_of(&sender));
        let highest = ends.max().map_or(0, |end| end.saturating_sub(1));
        let (is_certain, has_begun) = match self.inquiry.first_keys.get(&group).copied() {
            Some(ours) => (self.has_asked_callers(cx), self.members.has_unrelated_key(&sender.member, &ours)),
            None => (self.has_asked(cx), self.members.knows(&sender.member)),
        };
        Past { is_certain, has_begun, highest, is_doubted: self.members.is_doubted(&sender.member) }
    }

    /// Whether this member has compared with every member that has called it. The remaining ones are asked.
    fn has_asked_callers(&mut self, cx: &mut LayerContext<'_>) -> bool {
        let unconfirmed = self.inquiry.unconfirmed_callers(cx.now());
        for member in unconfirmed.iter().take(ASKED_MAX) {
            say(cx, member, &[Part::Compare(self.digests())]);
        }
        unconfirmed.is_empty()
    }

    /// Whether enough others have the same digests. Those that have not answered are asked.
    fn has_asked(&mut self, cx: &mut LayerContext<'_>) -> bool {
        let (now, own) = (cx.now(), cx.own_name());
        let others: Vec<Member> = cx.members().into_iter().filter(|it| it.name != own).collect();
        if others.is_empty() {
            let patience = if cx.has_seeds() { SEEKING_TIME } else { ALONE_TIME };
            return now.since_start() >= patience;
        }
        let since = *self.inquiry.since.get_or_insert(now);
        if now.since(since) >= ASKED_TIME {
            return true;
        }
        let open = others.iter().filter(|it| !self.inquiry.same.contains(&*it.name));
        let open: Vec<_> = open.take(ASKED_MAX - self.inquiry.same.len()).map(|it| it.name.clone()).collect();
        for it in &open {
            say(cx, it, &[Part::Compare(self.digests())]);
        }
        open.is_empty()
    }

    // ---- identity of callers ----

    /// Signs both names, so that the callee cannot use the proof at another member.
    fn proof_for(&mut self, cx: &mut LayerContext<'_>, to: &str) -> Bytes {
        if self.own_key.is_none() {
            // Without a key of the application, one for this process will do.
            let mut seed = KeySeed::default();
            seed.as_chunks_mut::<4>().0.iter_mut().for_each(|it| *it = cx.random().to_le_bytes());
            let made = self.epoch + cx.now().since_start().as_millis() as u64;
            // If it fails, the callee refuses the call and says why.
            _ = self.take_key(cx, seed, made, false);
        }
        let signed = |own: &OwnKey| Some((own.sign(&calling(&cx.own_name(), to))?, own.claim.clone()));
        let Some((signature, claim)) = self.own_key.as_ref().and_then(signed) else { return Bytes::new() };
        let mut out = Vec::new();
        let mut w = Writer::rpc(&mut out);
        claim.write(w.array(2).bytes(&signature));
        out.into()
    }

    /// The proof has the key, since the caller may be new here.
    fn check_caller(
        &mut self,
        cx: &mut LayerContext<'_>,
        by: &str,
        proof: &[u8],
    ) -> Result<Caller, DecodeError> {
        let r = &mut Reader::new(proof);
        if r.array("proof")?.is_none_or(|fields| fields < 2) {
            return Err(DecodeError::Malformed("a proof has too few fields"));
        }
        let (signature, claim): ([u8; 64], _) = (Wire::read(r, "signature")?, Claim::read(r, "claim")?);
        if &*claim.member != by || self.take_claim(cx, &claim, false) == Claimed::False {
            return Ok(Caller::False);
        }
        Ok(match self.members.is_signed(by, &calling(by, &cx.own_name()), &signature) {
            Signed::Yes => Caller::Proven,
            Signed::Doubted | Signed::Unknown => Caller::Doubted,
            Signed::No => Caller::False,
        })
    }

    pub(super) fn card(&self) -> Option<Card> {
        Card::from_words(&self.registry.find(NAME)?.settings)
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
            Ok(id) => match self.by_id.get(&id).map(|topic: &Topic| topic.settings) {
                Some(Settings { order: Order::Total, shard, authority, start, .. }) => {
                    Route::Ordered { topic: id, shard, authority, start }
                }
                Some(_) => Route::Direct,
                None => Route::None(no_such(name).to_string()),
            },
        }
    }

    fn release(&mut self, cx: &mut LayerContext<'_>, batch: Batch, spreads: bool) -> Result<(), Error> {
        let Batch { group, topic, first, time, origins, payloads } = batch;
        // The log of a voter may have such names from earlier versions. No other member would read the batch.
        if !origins.iter().all(|origin| origin.sender.has_a_name()) {
            return Err(Error::invalid("a publisher's name is empty or too long"));
        }
        let sender = Sender::authority(group);
        let (token, previous_digest) = match self.by_id.get(&topic) {
            Some(it) => (it.settings.token, it.log.digest_before(&sender, first)),
            // Its definition may be on its way. Until then no other member asks for the batch.
            None => (Token::Ed25519, Bytes::new()),
        };
        let own_key = self.authority.get(&group);
        let proof = Proof { token, keyring: cx.keyring(), own_key };
        let content = Content { payloads: detached(&payloads), origins, ..Content::default() };
        let batch = MessageBatch::write(
            BatchId { topic, sender, first },
            time,
            Content { previous_digest, ..content },
            proof,
        )
        .ok_or_else(|| Error::unavailable("there is no key to sign what was ordered"))?;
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

    fn announce_card(&mut self, cx: &mut LayerContext<'_>, card: &Card) -> Result<Reply, Error> {
        if self.card().as_ref() == Some(card) {
            return Ok(Reply::Done);
        }
        let version = self.registry.find(NAME).map_or(1, |it: &Definition| it.version + 1);
        let by = cx.own_name().to_string();
        let settings = card.to_words();
        let definition = Definition { name: NAME.to_owned(), version, by, is_deleted: false, settings };
        if !definition.is_short() {
            return Err(Error::invalid("the names of the voters are too long to be told to all members"));
        }
        self.announce(cx, &definition);
        Ok(Reply::Done)
    }

    fn take_authority_keys(
        &mut self,
        cx: &mut LayerContext<'_>,
        group: u32,
        keys: &[(KeySeed, u64)],
    ) -> Result<Reply, Error> {
        let name = Sender::authority(group).member;
        let mut last = None;
        for (seed, made) in keys {
            let key = OwnKey::new(*seed, &name, *made, last.as_ref())
                .ok_or_else(|| Error::invalid("this is no seed of a key"))?;
            self.take_claim(cx, &key.claim, last.is_none());
            if last.is_none() {
                self.inquiry.first_keys.insert(group, key.claim.key);
            }
            // Gossip brings it to most members before the first message. If packets are too short for it, anti-entropy does.
            _ = cx.spread(&Packet::claim(&key.claim));
            last = Some(key);
        }
        if let Some(last) = last {
            self.authority.insert(group, last);
        }
        Ok(Reply::Done)
    }

    fn progress(&self, group: u32, topic: u64) -> Progress {
        // Nothing of a deleted topic has to be persisted.
        let Some(topic) = self.by_id.get(&topic) else { return Progress { told: 0, kept: u64::MAX } };
        let sender = Sender::authority(group);
        let kept = topic.log.kept_until(&sender);
        Progress {
            told: kept,
            kept: if self.persistence.is_on() && !self.persistence.is_awaited() { 0 } else { kept },
        }
    }
}

/// What a caller signs.
fn calling(by: &str, to: &str) -> Vec<u8> {
    let mut out = Vec::new();
    Writer::rpc(&mut out).str(CALLER).str(by).str(to);
    out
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
        11 Unproven,
        12 Prove(member),
        13 Check { by, proof }
    }
    enum Reply {
        1 Routes { sender, card, routes },
        5 Progress(all),
        6 Done,
        7 Crowded,
        8 Ahead(first),
        9 Past(past),
        11 Members(names),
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

/// The authors of a batch, which has no more messages than others accept.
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
        let sender = Sender { member: "ada".into(), life: 7 };
        let card = Card { voters: vec!["ada".into(), "ben".into()], groups: 2 };
        let batch = Batch {
            group: 1,
            topic: u64::MAX,
            first: 1 << 40,
            time: 3,
            origins: vec![Origin { sender: sender.clone(), count: 2, ahead: 5 }],
            payloads: vec!["a".into(), Bytes::new()],
        };
        for request in [
            Request::Routes(vec!["t".into()]),
            Request::Release { batches: vec![batch], spreads: true },
            Request::Announce(card.clone()),
            Request::Keys { group: 1, keys: vec![([7; 32], 9)] },
            Request::Progress(vec![(1, 2)]),
            Request::Ahead { topic: 1, payloads: vec!["a".into()] },
            Request::Past(1),
            Request::Renew { before: 1, life: u32::MAX },
            Request::Unproven,
            Request::Prove("ada".into()),
            Request::Check { by: "ada".into(), proof: "proof".into() },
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
            Reply::Progress(vec![Progress { told: 1, kept: u64::MAX }]),
            Reply::Past(Past { has_begun: true, highest: 1 << 40, ..Past::default() }),
            Reply::Members(vec!["ada".into()]),
            Reply::Proof("proof".into()),
            Reply::Caller(Caller::Doubted),
        ] {
            assert_eq!(wire::decode(&wire::encode(&reply).into()), Ok(reply));
        }
        assert_eq!(Card::from_words(&card.to_words()), Some(card));
        assert_eq!(Card::from_words(&Words::new()), None);
    }
}
