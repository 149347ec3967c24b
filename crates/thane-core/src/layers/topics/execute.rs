//! Execution of the application's [commands](super::command).

use bytes::Bytes;
use thane_wire::SortExt;

use super::authority::{self};
use super::batch::{BatchId, Content, MessageBatch, Proof, Sender, ShortId, is_topic_name};
use super::command::{
    Cursor, Moved, OVERLAP, REDEFINED, StartAt, Summary, TopicAnswer, TopicCommand,
};
use super::feeds::FlowId;
use super::generations::{self, Generations};
use super::keys::{KeySeed, OwnKey, PublicKey, Signed};
use super::limits::{BATCH_MESSAGES_MAX, CAUSAL_DEPS_MAX, MESSAGE_BYTES_MAX};
use super::log::{Delivery, Log, WITHOUT_HISTORY};
use super::registry::Definition;
use super::settings::{Order, Settings, Token, Words};
use super::version_vector::PortableCursor;
use super::{Packet, Topic, Topics, rebuild};
use crate::api::measure::Measure;
use crate::layer::LayerContext;
use crate::layers::command::Command;
use crate::util::time::Time;
use crate::{Error, ErrorCode};

impl Command for TopicCommand {
    type Layer = Topics;
    type Answer = TopicAnswer;

    fn execute(self, topics: &mut Topics, cx: &mut LayerContext<'_>) -> Result<TopicAnswer, Error> {
        let answer = topics.execute(cx, self);
        topics.persist_and_notify(cx);
        answer
    }
}

impl Topics {
    fn execute(
        &mut self,
        cx: &mut LayerContext<'_>,
        command: TopicCommand,
    ) -> Result<TopicAnswer, Error> {
        Ok(match command {
            TopicCommand::Create { name, settings } => self.create(cx, name, &settings)?,
            TopicCommand::Delete { name } => self.delete(cx, &name)?,
            TopicCommand::List => TopicAnswer::Topics(self.list(cx.now())),
            TopicCommand::Keys => TopicAnswer::Keys(self.list_keys(cx)),
            TopicCommand::Trust { member, key } => self.trust(cx, &member, key)?,
            TopicCommand::Distrust { member, key } => {
                self.members.revoke(&member, key)?;
                let name = member.into();
                self.persistence.member_changed(&name);
                self.send_key_verdict(cx, &name);
                TopicAnswer::Done
            }
            TopicCommand::Begin { epoch } => {
                self.epoch = epoch;
                TopicAnswer::Done
            }
            TopicCommand::Restore { rows } => {
                for (key, value) in &rows {
                    self.restore(cx, key, value)?;
                }
                self.enforce_budget(cx, Some(cx.own_name()));
                TopicAnswer::Done
            }
            TopicCommand::Keep => {
                self.start_persistence(cx);
                TopicAnswer::Done
            }
            TopicCommand::Rebuild { backup_time, names } => {
                TopicAnswer::Unprotected(self.begin_rebuild(cx, backup_time, names))
            }
            TopicCommand::Commit => TopicAnswer::Committing(self.persistence.journal.commit(true)),
            TopicCommand::Key { seed, made, renews } => self.set_own_key(cx, seed, made, renews)?,
            TopicCommand::Publish { topic, .. } if self.order_of(&topic) == Some(Order::Total) => {
                TopicAnswer::Ordered
            }
            TopicCommand::Publish {
                topic,
                time,
                payloads,
            }
            | TopicCommand::PublishUnordered {
                topic,
                time,
                payloads,
            } => self.publish(cx, &topic, time, payloads)?,
            TopicCommand::Authority(request) => {
                TopicAnswer::Authority(self.handle_authority(cx, request)?)
            }
            TopicCommand::Doubters { topic } => self.doubters(cx, topic.as_deref()),
            TopicCommand::Locate { topic, cursor } => self.locate(cx, &topic, &cursor)?,
            TopicCommand::Read {
                topic,
                from,
                count,
                bytes,
            } => self.read(cx, &topic, from, count as usize, bytes as usize)?,
            TopicCommand::Resume {
                topic,
                from,
                count,
                bytes,
            } => self.resume(cx, &topic, from, count as usize, bytes as usize)?,
        })
    }

    fn create(
        &mut self,
        cx: &mut LayerContext<'_>,
        name: String,
        words: &Words,
    ) -> Result<TopicAnswer, Error> {
        if !is_creatable(&name) {
            return Err(Error::invalid(format!(
                "{name:?} is not a valid topic name: it must have 1 to 128 bytes and no spaces"
            )));
        }
        let settings = Settings::from_words(words).map_err(Error::invalid)?;
        if settings.token == Token::Hmac && cx.keyring().is_empty() {
            return Err(Error::invalid(
                "token=hmac requires an encrypted cluster; use token=hash, or start the members \
                 with a gossip key",
            ));
        }
        if self.archive.find(&name).is_some() {
            return Err(Error::conflict(format!(
                "topic {name:?} already exists: it holds messages that were archived after a name \
                 conflict"
            )));
        }
        let known = self.registry.find(&name);
        if let Some(known) = known.filter(|it| !it.is_deleted) {
            let theirs = self
                .topic(&name)
                .map_or_else(|| known.settings.clone(), |it| it.settings.to_words());
            let differing: Vec<_> = settings
                .to_words()
                .into_iter()
                .filter(|(setting, value)| theirs.get(setting) != Some(value))
                // Some settings exist only for one kind of order.
                .filter_map(|(setting, _)| Some(format!("{setting}={}", theirs.get(&setting)?)))
                .collect();
            if differing.is_empty() {
                return Ok(TopicAnswer::Done);
            }
            let differing = differing.join(", ");
            return Err(Error::conflict(format!(
                "topic {name:?} already exists, with {differing}; to change its settings, delete \
                 it first"
            )));
        }
        if known.is_none() && self.registry.is_full() {
            return Err(Error::overloaded(format!(
                "the maximum of {} topics has been reached",
                super::limits::TOPICS_MAX
            )));
        }
        let version = self.floor().next_version(known);
        let by = cx.own_name().to_string();
        let mut settings = settings.to_words();
        self.mark_as_new(cx, &mut settings);
        let definition = Definition {
            name,
            version,
            by,
            is_deleted: false,
            settings,
        };
        let others = cx.choose(1);
        self.custody.count_own(1);
        if self.has_peer_definitions && !others.is_empty() {
            self.announce(cx, &definition);
        } else {
            // Create it as a draft, since the cluster may already have a topic with this name.
            self.define_draft(cx, &definition);
            for other in &others {
                self.send_digests(cx, other);
            }
        }
        if let Some(topic) = self.by_id.get_mut(&definition.id()) {
            topic.log.mark_created_locally();
        }
        Ok(TopicAnswer::Done)
    }

    fn delete(&mut self, cx: &mut LayerContext<'_>, name: &str) -> Result<TopicAnswer, Error> {
        let known = self
            .definition(name)
            .ok_or_else(|| {
                Error::coded(
                    ErrorCode::UnknownTopic,
                    format!("there is no topic {name:?}"),
                )
            })?
            .clone();
        let tombstone = known.deleted(cx.own_name().to_string(), self.clock(cx.now()));
        let is_numbered =
            |topic: &Topic| topic.settings.order == Order::Total && topic.log.is_used();
        if self.registry.is_draft(name) && self.topic(name).is_some_and(is_numbered) {
            // The voters have numbered messages under this topic's ID, so a re-created topic needs
            // a different one.
            self.define_draft(cx, &tombstone);
            return Ok(TopicAnswer::Done);
        }
        if self.archive.remove(name).is_none() && !self.registry.discard(name, &tombstone) {
            self.custody.count_own(1);
            self.announce(cx, &tombstone);
            return Ok(TopicAnswer::Done);
        }
        // No other member knows this topic, so its deletion is not announced.
        self.by_id.remove(&known.id());
        self.persistence.topic_deleted(known.id());
        self.persistence.definition_changed(name);
        cx.tell(REDEFINED);
        cx.tell(name.as_bytes());
        Ok(TopicAnswer::Done)
    }

    /// Applies a definition, but withholds it from other members.
    fn define_draft(&mut self, cx: &mut LayerContext<'_>, definition: &Definition) {
        let first_version = self
            .registry
            .release_draft(&definition.name)
            .unwrap_or(definition.version);
        self.define(cx, definition, false);
        self.registry.mark_draft(&definition.name, first_version);
    }

    pub(super) fn announce(&mut self, cx: &mut LayerContext<'_>, definition: &Definition) {
        self.define(cx, definition, false);
        // If the definition does not fit in a packet, anti-entropy spreads it.
        _ = cx.spread(&Packet::definition(definition));
    }

    fn trust(
        &mut self,
        cx: &mut LayerContext<'_>,
        member: &str,
        key: Option<PublicKey>,
    ) -> Result<TopicAnswer, Error> {
        if cx.requires_identities() && !key.is_some_and(|key| self.is_endorsed(cx, member, &key)) {
            return Err(Error::conflict(format!(
                "identities are required, so a key of {member:?} is trusted as soon as its \
                 identity has signed it, and no other key can be; check 'thane identity list'"
            )));
        }
        let key = self.members.trust_key(member, key)?;
        let name = member.into();
        self.persistence.member_changed(&name);
        self.send_key_verdict(cx, &name);
        // Anti-entropy fetches the messages that were rejected.
        self.restart_comparisons(cx);
        self.retry_unresolved(cx);
        Ok(TopicAnswer::Key(key))
    }

    pub(super) fn set_own_key(
        &mut self,
        cx: &mut LayerContext<'_>,
        seed: KeySeed,
        made: u64,
        renews: bool,
    ) -> Result<TopicAnswer, Error> {
        if let Some(own_key) = self.own_key.as_ref().filter(|_| !renews) {
            let key = own_key.claim.key;
            self.claim_key(cx);
            return Ok(TopicAnswer::Key(key));
        }
        let own_key = OwnKey::new(seed, &cx.own_name(), made, self.own_key.as_ref())
            .ok_or_else(|| Error::invalid("invalid signing key seed"))?;
        let key = own_key.claim.key;
        self.own_key = Some(own_key);
        self.own_key_is_announced = false;
        self.persistence.own_changed();
        self.claim_key(cx);
        Ok(TopicAnswer::Key(key))
    }

    fn list(&self, now: Time) -> Vec<Summary> {
        let mut all: Vec<_> = self
            .registry
            .all()
            .filter(|definition| !definition.is_deleted && definition.name != authority::NAME)
            .chain(self.archive.all())
            .map(|definition| self.summary(definition, now))
            .collect();
        all.sort_indirect_by(|a, b| a.name.cmp(&b.name));
        all
    }

    fn summary(&self, definition: &Definition, now: Time) -> Summary {
        let topic = self.by_id.get(&definition.id());
        let differs = topic
            .and_then(|topic| Some(now.since(topic.differs?.max(topic.last_arrival)).as_secs()));
        let (messages, bytes, waiting) = topic.map_or_default(|topic| topic.log.held());
        Summary {
            name: definition.name.clone(),
            by: definition.by.clone(),
            settings: definition.normalized_settings(),
            messages,
            bytes,
            waiting,
            differs: differs.unwrap_or_default(),
        }
    }

    fn order_of(&self, name: &str) -> Option<Order> {
        let shared = self.topic(name).filter(|topic| !topic.is_archived);
        shared.map(|topic| topic.settings.order)
    }

    fn publish(
        &mut self,
        cx: &mut LayerContext<'_>,
        name: &str,
        time: u64,
        payloads: Vec<Bytes>,
    ) -> Result<TopicAnswer, Error> {
        if let Some(long) = payloads
            .iter()
            .find(|payload| payload.len() > MESSAGE_BYTES_MAX)
        {
            return Err(Error::invalid(format!(
                "a message has {} bytes, but the limit is {MESSAGE_BYTES_MAX}",
                long.len()
            )));
        }
        if payloads.is_empty() {
            return Err(Error::invalid("there is no message to publish"));
        }
        let sender = self.sender(cx);
        let id = self.id_to_use(name)?;
        if self.archive.find(name).is_some() {
            return Err(Error::conflict(format!(
                "cannot publish to {name:?}: it holds messages that were archived after a name \
                 conflict"
            )));
        }
        let flow = FlowId {
            topic: id,
            sender: sender.clone(),
        };
        if self.budget.is_full(cx)? || self.is_congested(&flow) || self.must_wait(cx, &flow) {
            return Ok(TopicAnswer::Busy);
        }
        if self
            .by_id
            .get(&id)
            .is_some_and(|topic| topic.next + payloads.len() as u64 > u64::from(u32::MAX) / 2)
        {
            self.renew_publisher();
            return self.publish(cx, name, time, payloads);
        }
        let mut causal_deps = Vec::new();
        if let Some(topic) = self
            .by_id
            .get(&id)
            .filter(|topic| topic.settings.order == Order::Causal)
        {
            causal_deps = topic.log.causal_frontier(&sender);
        }
        while causal_deps.len() > CAUSAL_DEPS_MAX {
            // An empty batch carries the first dependencies, and the next message then implies
            // them.
            let carried = causal_deps.drain(..CAUSAL_DEPS_MAX).collect();
            self.send(cx, &sender, id, time, carried, Vec::new())?;
        }
        cx.measure(Measure::TopicFollows, causal_deps.len() as f64);
        let first = self.by_id.get(&id).map_or(1, |it| it.next);
        let mut rest = payloads.into_iter().peekable();
        while rest.peek().is_some() {
            let mut batched = Vec::new();
            let mut size = 0;
            while let Some(payload) = rest.next_if(|next| {
                batched.is_empty()
                    || batched.len() < BATCH_MESSAGES_MAX
                        && size + next.len() <= MESSAGE_BYTES_MAX / 2
            }) {
                size += payload.len();
                batched.push(payload);
            }
            self.send(
                cx,
                &sender,
                id,
                time,
                std::mem::take(&mut causal_deps),
                batched,
            )?;
        }
        Ok(TopicAnswer::Published { sender, first })
    }

    pub(super) fn send(
        &mut self,
        cx: &mut LayerContext<'_>,
        sender: &Sender,
        topic: u64,
        time: u64,
        causal_deps: Vec<ShortId>,
        payloads: Vec<Bytes>,
    ) -> Result<(), Error> {
        let Some(it) = self.by_id.get_mut(&topic) else {
            return Ok(());
        };
        let id = BatchId {
            topic,
            sender: sender.clone(),
            first: it.next,
        };
        let token = it.settings.token;
        let proof = Proof {
            token,
            keyring: cx.keyring(),
            own_key: self.own_key.as_ref(),
        };
        let content = Content {
            causal_deps,
            payloads,
            previous_digest: it.last.clone(),
            origins: Vec::new(),
        };
        let batch = MessageBatch::write(id, time, content, proof).ok_or_else(|| {
            Error::disabled(if token == Token::Hmac {
                "the topic requires token=hmac, but this member has no gossip key; start it with \
                 the cluster's key"
            } else {
                "the topic requires token=ed25519, but this member has no signing key"
            })
        })?;
        it.next = batch.numbers().end;
        it.log.publishes(sender, batch.id.first);
        if token == Token::Ed25519 {
            it.last = batch.digest();
            if let Some(claim) = self
                .own_key
                .as_ref()
                .filter(|_| !self.own_key_is_announced)
                .map(|own| own.claim.clone())
            {
                // Gossip delivers the claim to most members before the message. If it does not fit
                // in a packet, anti-entropy delivers it.
                _ = cx.spread(&self.claim_packet(cx, &claim));
                self.own_key_is_announced = true;
            }
        }
        self.accept(cx, &std::sync::Arc::new(batch), None, 0, Signed::Yes);
        Ok(())
    }

    /// Returns the ID of a topic that this release can read and write.
    pub(super) fn id_to_use(&self, name: &str) -> Result<u64, Error> {
        let definition = self.definition(name).ok_or_else(|| unknown_topic(name))?;
        if self.by_id.contains_key(&definition.id()) {
            return Ok(definition.id());
        }
        let problem = Settings::from_words(&definition.settings)
            .err()
            .unwrap_or_default();
        Err(Error::disabled(format!(
            "topic {name:?} requires a newer version: {problem}"
        )))
    }

    /// Returns the ID of a topic that is about to be read, after trimming its expired messages.
    fn id_to_read(&mut self, cx: &mut LayerContext<'_>, name: &str) -> Result<u64, Error> {
        if self.generations.ordinal().is_none() {
            self.begin_generation(cx);
        }
        let id = self.id_to_use(name)?;
        if let Some(topic) = self.by_id.get_mut(&id) {
            topic.last_read = Some(cx.now());
            if topic.log.trim(cx.now()) {
                self.persistence.topic_changed(id);
            }
        }
        Ok(id)
    }

    fn read(
        &mut self,
        cx: &mut LayerContext<'_>,
        name: &str,
        from: StartAt,
        count: usize,
        bytes: usize,
    ) -> Result<TopicAnswer, Error> {
        let id = self.id_to_read(cx, name)?;
        let clock = self.clock(cx.now());
        let topic = self.by_id.get(&id).ok_or_else(|| unknown_topic(name))?;
        let (position, before) = match from {
            StartAt::Now => (topic.log.now(), clock),
            StartAt::Fresh => (topic.log.first_position() | WITHOUT_HISTORY, 0),
            StartAt::Oldest => (topic.log.first_position(), 0),
            StartAt::Cursor(cursor) => (
                find_position(&self.generations, id, &topic.log, &cursor, clock).0,
                cursor.time.min(clock),
            ),
        };
        let (items, next) = topic.log.read(position, count, bytes);
        let read = position & !WITHOUT_HISTORY..next & !WITHOUT_HISTORY;
        let time = topic.log.latest_time(&read).unwrap_or_default().max(before);
        Ok(TopicAnswer::Read {
            items,
            next: self.generations.cursor(id, next, time),
        })
    }

    /// Resumes reading from any member's cursor, skipping the messages in its version vector.
    fn resume(
        &mut self,
        cx: &mut LayerContext<'_>,
        name: &str,
        from: PortableCursor,
        count: usize,
        bytes: usize,
    ) -> Result<TopicAnswer, Error> {
        let id = self.id_to_read(cx, name)?;
        let clock = self.clock(cx.now());
        let topic = self.by_id.get(&id).ok_or_else(|| unknown_topic(name))?;
        let log = &topic.log;
        let generations = &self.generations;
        let PortableCursor { cursor, read } = from;
        let (mut position, mut moved) = find_position(generations, id, log, &cursor, clock);
        let has_vector = moved != Some(Moved::OtherTopic)
            && generations::position(&cursor) & WITHOUT_HISTORY == 0;
        let mut read = read.filter(|_| has_vector);
        let mut missed = 0;
        if let Some(read) = &mut read {
            if moved.is_some() {
                // If this member's clock is behind, do not skip any message as too old.
                let since = if cursor.time > clock + OVERLAP {
                    0
                } else {
                    cursor.time.saturating_sub(OVERLAP)
                };
                let is_exact;
                (position, is_exact) = log.first_unread(read, since);
                missed = log.skip_trimmed(read);
                moved = moved.filter(|_| !is_exact);
            } else if position < log.front() && read.is_complete() {
                // Some of the messages trimmed since then may have been read on another member.
                missed = log.skip_trimmed(read);
                position = log.front();
            }
        }
        // Trimmed messages are not reported as a gap until the next read.
        let can_begin = count > 0 || position >= log.front();
        if read.is_none() && can_begin && position & WITHOUT_HISTORY == 0 {
            read = Some(log.version_vector(position, None));
        }
        if let Some(read) = read
            .as_mut()
            .filter(|read| position >= log.front() && log.can_improve(read))
        {
            *read = log.version_vector(position, Some(read));
        }
        let mut time = cursor.time.min(clock);
        let start = PortableCursor {
            cursor: generations.cursor(id, position, time),
            read,
        };
        let trimmed = Delivery::trimmed(missed);
        let mut items =
            Vec::from_iter((missed > 0 && count > 0).then_some((trimmed, start.cursor)));
        let (found, next) =
            log.read_unread(position, count - items.len(), bytes, start.read.as_ref());
        items.extend(found.into_iter().map(|found| {
            time = time.max(found.time.min(clock));
            (found.item, generations.cursor(id, found.end, time))
        }));
        let next = generations.cursor(id, next, time);
        Ok(TopicAnswer::Resumed {
            start,
            moved,
            items,
            next,
        })
    }

    /// Translates a cursor into a local cursor.
    fn locate(
        &mut self,
        cx: &mut LayerContext<'_>,
        name: &str,
        cursor: &Cursor,
    ) -> Result<TopicAnswer, Error> {
        if self.generations.ordinal().is_none() {
            self.begin_generation(cx);
        }
        let clock = self.clock(cx.now());
        let id = self.id_to_use(name)?;
        let topic = self.by_id.get(&id).ok_or_else(|| unknown_topic(name))?;
        let (position, moved) = find_position(&self.generations, id, &topic.log, cursor, clock);
        Ok(TopicAnswer::Located {
            cursor: self
                .generations
                .cursor(id, position, cursor.time.min(clock)),
            moved,
        })
    }
}

/// Resolves a cursor to a position. If the cursor is not valid here, returns a position before
/// which the subscriber has read everything.
fn find_position(
    generations: &Generations,
    topic: u64,
    log: &Log,
    cursor: &Cursor,
    clock: u64,
) -> (u64, Option<Moved>) {
    if !Generations::is_of(cursor, topic) {
        return (log.first_position(), Some(Moved::OtherTopic));
    }
    let position = generations::position(cursor);
    if let Some(generation) = generations.generation_of(cursor, topic) {
        // Restored entries also count as history, so the flag is valid only within the same
        // process.
        let is_same = generations.ordinal() == Some(generation);
        let history = if is_same {
            position & WITHOUT_HISTORY
        } else {
            0
        };
        let position = position & !WITHOUT_HISTORY;
        let end = log.end_of_generation(generation);
        return if position > end {
            (end | history, Some(Moved::Restored))
        } else {
            (position | history, None)
        };
    }
    if cursor.time > clock + OVERLAP {
        // The cursor is from the future, or this member's clock is behind.
        return (log.first_position(), Some(Moved::OtherMember));
    }
    (
        log.position_of_time(cursor.time.saturating_sub(OVERLAP)),
        Some(Moved::OtherMember),
    )
}

/// Returns whether a name is valid, and not reserved.
pub(super) fn is_creatable(name: &str) -> bool {
    is_topic_name(name) && name != authority::NAME && name != rebuild::NAME
}

pub(super) fn unknown_topic(name: &str) -> Error {
    Error::coded(
        ErrorCode::UnknownTopic,
        format!("there is no topic {name:?}; create it first"),
    )
}
