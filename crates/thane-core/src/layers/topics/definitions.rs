//! Applies topic definitions: creating, redefining, deleting and archiving topics.

use bytes::Bytes;

use super::command::REDEFINED;
use super::feeds::Burst;
use super::log::Log;
use super::messages::Packet;
use super::registry::{Change, Definition, Used};
use super::settings::Settings;
use super::{Topic, Topics, authority, rebuild};
use crate::api::notice::Level;
use crate::layer::LayerContext;

impl Topics {
    /// Like [`Topics::define`], but for a definition from another member.
    pub(super) fn receive_definition(
        &mut self,
        cx: &mut LayerContext<'_>,
        definition: &Definition,
        is_used: bool,
    ) -> bool {
        if self.rejects_card(cx, definition) || self.repeat_deletion(cx, definition) {
            return false;
        }
        // Other members do not know which names this member's archives have.
        if !definition.is_deleted
            && let Some(archived) = self.archive.remove(&definition.name)
            && let Some(topic) = self.by_id.remove(&archived.id())
        {
            self.persistence.topic_deleted(archived.id());
            self.persistence.definition_changed(&archived.name);
            self.archive_topic(cx, &archived, topic);
        }
        let is_new = self.define(cx, definition, is_used);
        if is_new && definition.name == authority::NAME {
            self.store_log(cx);
        }
        if is_new && definition.name == rebuild::NAME {
            self.retire_ordered_topics(cx);
        }
        is_new
    }

    /// Merges a definition into the registry. `is_used` means that its topic has messages
    /// elsewhere. Returns whether the definition should be spread.
    pub(super) fn define(
        &mut self,
        cx: &mut LayerContext<'_>,
        definition: &Definition,
        is_used: bool,
    ) -> bool {
        let name = &definition.name;
        if self.registry.find(name) == Some(definition) {
            return false;
        }
        let before = self.registry.find(name).cloned();
        let is_draft = self.registry.is_draft(name);
        if let Some(draft) = before
            .as_ref()
            .filter(|known| is_draft && definition.is_deleted && !known.is_deleted)
        {
            // The draft was created without knowledge of the deleted topic, so give it the next
            // version.
            let version = draft.version.max(definition.version + 1);
            let recreated = Definition {
                version,
                ..draft.clone()
            };
            if self.define(cx, &recreated, false) {
                _ = cx.spread(&Packet::definition(&recreated));
            }
            return false;
        }
        let ours = before
            .as_ref()
            .and_then(|previous| self.by_id.get(&previous.id()))
            .is_some_and(|it| it.log.is_used());
        let change = self.registry.take(
            definition,
            Used {
                ours,
                theirs: is_used,
            },
        );
        if let Some(forgotten) = self.registry.prune() {
            self.persistence.definition_changed(&forgotten);
        }
        if change == Change::None {
            if !definition.is_deleted && self.registry.find(name).is_none() {
                cx.counters().topic_posts_undelivered += 1;
                cx.notice(Level::Warn, "topic_undelivered", || {
                    format!(
                        "cannot deliver topic {name:?}: this member has the maximum number of \
                             topics"
                    )
                });
            }
            return false;
        }
        self.persistence.definition_changed(name);
        let is_superseded = |known: &&Definition| {
            !known.is_deleted && !is_draft && known.version < definition.version
        };
        if let Some(deleted) = before.as_ref().filter(is_superseded)
            && name != authority::NAME
        {
            self.remember_deletion(deleted);
        }
        cx.tell(REDEFINED);
        self.restart_comparisons(cx);
        if name == authority::NAME {
            // This definition names the authority. If there are two, the authority itself resolves
            // the conflict.
            return true;
        }
        let Some(winner) = self.registry.find(name).cloned() else {
            return false;
        };
        if change == Change::Retained {
            cx.notice(Level::Warn, "topic_defined_twice", || {
                let by = &winner.by;
                let others = &definition.by;
                format!(
                    "topic {name:?} was also defined by {others}, with different settings; \
                         keeping the settings from {by} because the topic has messages"
                )
            });
        } else {
            if let Change::Replaced(other) = &change {
                cx.notice(Level::Warn, "topic_defined_twice", || {
                    let by = &winner.by;
                    let others = &other.by;
                    format!(
                        "topic {name:?} was defined concurrently by {by} and {others}, with \
                             different settings; using the settings from {by}"
                    )
                });
            }
            if let Some((old, before)) = self.apply(cx, &winner, before.as_ref()).zip(before) {
                let is_adopted = is_draft && self.republish(cx, &old, &winner, 0);
                let is_conflict = is_draft
                    || matches!(change, Change::Replaced(_))
                    || self.floor().separates(&before, &winner);
                if is_conflict
                    && !is_adopted
                    && let Some(archived) = self.archive_topic(cx, &before, old)
                    && !is_draft
                {
                    self.awaiting_restore.insert(name.clone(), archived);
                }
            }
            self.republish_unsaved(cx);
            self.retry_unresolved(cx);
        }
        if winner == *definition {
            return true;
        }
        // The winner's version was raised to beat another definition, which other members have or
        // will receive.
        _ = cx.spread(&Packet::definition(&winner));
        false
    }

    /// Applies a new definition. Returns the old topic, unless the new one has its messages.
    fn apply(
        &mut self,
        cx: &mut LayerContext<'_>,
        new: &Definition,
        before: Option<&Definition>,
    ) -> Option<Topic> {
        let name = &new.name;
        let id = new.id();
        let old = before.and_then(|previous| self.by_id.remove(&previous.id()));
        if let Some(before) = before.filter(|previous| previous.id() != id) {
            self.persistence.topic_deleted(before.id());
        }
        let settings = if new.is_deleted {
            None
        } else {
            Some(Settings::from_words(&new.settings))
        };
        let same = |topic: &Topic, settings: &Settings| {
            before.is_some_and(|previous| previous.id() == id)
                && topic.settings.token == settings.token
        };
        match (settings, old) {
            (Some(Ok(settings)), Some(mut topic))
                if same(&topic, &settings) && topic.settings.order == settings.order =>
            {
                topic.log.set_retention(settings.keep);
                self.by_id.insert(id, Topic { settings, ..topic });
                None
            }
            (Some(Ok(settings)), mut old) => {
                // The disk may hold its messages in a different order.
                self.persistence.topic_deleted(id);
                let reordered = old.take_if(|old| same(old, &settings));
                if reordered.is_some() {
                    // The messages get new positions, which invalidates all cursors.
                    self.generations.forget();
                    self.begin_generation(cx);
                }
                let mut topic = self.new_topic(cx, name, settings);
                if let Some(old) = reordered {
                    topic.next = old.next;
                    topic.last = old.last;
                    for batch in old.log.into_batches() {
                        topic.log.insert(&batch, cx.now());
                    }
                    self.persistence.topic_changed(id);
                }
                self.by_id.insert(id, topic);
                self.notify_subscribers(id);
                self.claim_key(cx);
                old
            }
            (settings, old) => {
                self.persistence.topic_deleted(id);
                if let Some(Err(problem)) = settings {
                    cx.counters().topic_posts_undelivered += 1;
                    cx.notice(Level::Warn, "topic_not_understood", || {
                        format!("topic {name:?} requires a newer version: {problem}")
                    });
                }
                // Wake any subscribers that are waiting for messages.
                cx.tell(name.as_bytes());
                old
            }
        }
    }

    /// Archives a topic that has lost a name conflict. Its messages stay readable under a new name
    /// until it is deleted. Returns the ID of the archive.
    fn archive_topic(
        &mut self,
        cx: &mut LayerContext<'_>,
        definition: &Definition,
        mut topic: Topic,
    ) -> Option<u64> {
        topic.log.close(cx.now());
        let messages = topic.log.held().0;
        let name = &definition.name;
        if messages == 0 {
            return None;
        }
        let Some(archived) = self
            .archive
            .add(definition, |name| self.registry.find(name).is_some())
        else {
            cx.counters().topic_gaps += 1;
            cx.notice(Level::Error, "topic_messages_lost", || {
                format!(
                    "{messages} messages of a conflicting topic {name:?} were lost: too many \
                         topics are already archived after name conflicts; read the archived \
                         topics, then delete them"
                )
            });
            return None;
        };
        let id = archived.id();
        let new_name = archived.name.clone();
        cx.notice(Level::Warn, "topic_set_aside", || {
            format!(
                "{messages} messages of a conflicting topic {name:?} were archived here as \
                     {new_name:?}, because another member's topic has that name, or a backup was \
                     restored; read them with 'thane subscribe {new_name} -from=oldest', and \
                     delete them with 'thane topics delete {new_name}'"
            )
        });
        if self.persistence.is_on() {
            topic.log.rewrite();
        }
        self.by_id.insert(
            id,
            Topic {
                name: new_name.as_str().into(),
                is_archived: true,
                ..topic
            },
        );
        self.persistence.topic_changed(id);
        self.persistence.definition_changed(&new_name);
        Some(id)
    }

    /// Publishes the drafts: topics that were created before this member knew the cluster's topics.
    /// A peer has now sent all its definitions, so a draft can no longer shadow an existing topic.
    pub(super) fn release_drafts(&mut self, cx: &mut LayerContext<'_>) {
        self.has_peer_definitions = true;
        for name in self.registry.release_drafts() {
            self.persistence.definition_changed(&name);
            if let Some(definition) = self.registry.find(&name) {
                // If the definition does not fit in a packet, anti-entropy spreads it.
                _ = cx.spread(&Packet::definition(definition));
            }
        }
    }

    pub(super) fn new_topic(&self, cx: &LayerContext<'_>, name: &str, settings: Settings) -> Topic {
        let mut log = Log::new(&settings, self.epoch);
        log.set_known_since(cx.now());
        log.set_generation(self.generations.ordinal().unwrap_or_default());
        if self.persistence.is_on() {
            log.keep_on_disk(self.persistence.is_awaited());
        }
        let next = 1;
        let last = Bytes::new();
        let last_arrival = cx.now();
        Topic {
            name: name.into(),
            settings,
            log,
            next,
            last,
            differs: None,
            last_arrival,
            is_archived: false,
            stall: None,
            burst: Burst::default(),
            last_read: None,
        }
    }
}
