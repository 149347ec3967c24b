//! Keeps the topics of a rebuilt cluster apart from those of members that missed the rebuild.
//!
//! A topic's ID is its name and version, and a rebuilt cluster does not know which versions absent
//! members have. A restore therefore announces a [`Floor`], above which all new topics begin. A
//! returning member's copies and deletions then lose to the cluster's topics, and the member
//! archives its messages.

use std::cmp::max;

use super::authority::GROUPS_MAX;
use super::batch::Sender;
use super::execute::is_creatable;
use super::registry::Definition;
use super::settings::{Order, Words};
use super::{Topic, Topics};
use crate::api::notice::Level;
use crate::layer::LayerContext;

/// The name of the [`Floor`] among the topic definitions.
pub(super) const NAME: &str = "(rebuilt)";
const TIME: &str = "time";
const BACKUP_TIME: &str = "backup-time";
const ORDERED_FROM: &str = "ordered-from";
/// The setting of a tombstone whose topic no application has deleted.
const RETIRED: &str = "retired";

/// The range of floors. Deleting and creating a topic never reaches the minimum, and there is room
/// for both above the maximum.
const FLOOR_MIN: u32 = 1 << 24;
const FLOOR_MAX: u32 = u32::MAX / 2 - FLOOR_MIN;
/// With this step, floors keep rising beyond the year 2100.
const MS_PER_VERSION: u64 = 2000;
/// How far below the floor a name is reserved, so that the topic of a concurrent restore wins.
const RESERVATION_OFFSET: u32 = 4;

/// The latest rebuild. It travels as a tombstone, which no listing shows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Floor {
    /// Lower versions may come from the previous cluster.
    pub(super) version: u32,
    /// When the restore began, in milliseconds since the Unix epoch.
    time: u64,
    backup_time: u64,
    /// The cluster had no totally ordered topic with a lower version.
    ordered_from: u32,
}

impl Floor {
    fn from_definition(definition: &Definition) -> Option<Self> {
        Some(Self {
            version: definition.version,
            time: definition.settings.get(TIME)?.parse().ok()?,
            backup_time: definition.settings.get(BACKUP_TIME)?.parse().ok()?,
            ordered_from: definition.settings.get(ORDERED_FROM)?.parse().ok()?,
        })
    }

    fn to_definition(self, by: String) -> Definition {
        // The latest possible time keeps the tombstone from being evicted.
        let mut definition = Definition::tombstone(NAME.to_owned(), self.version, by, u64::MAX);
        definition.settings.extend(Words::from([
            (TIME.to_owned(), self.time.to_string()),
            (BACKUP_TIME.to_owned(), self.backup_time.to_string()),
            (ORDERED_FROM.to_owned(), self.ordered_from.to_string()),
        ]));
        definition
    }

    /// The version of a new topic. The one directly above the floor implies that no application has
    /// deleted a topic of this name.
    pub(super) fn next_version(self, tombstone: Option<&Definition>) -> u32 {
        let previous = tombstone.map_or(self.version, |tombstone| {
            let was_deleted = !is_retired(tombstone);
            max(tombstone.version, self.version + u32::from(was_deleted))
        });
        previous + 1
    }

    /// Returns whether `new` may replace `previous` although no application has deleted `previous`.
    pub(super) fn separates(self, previous: &Definition, new: &Definition) -> bool {
        let is_deleted_since = new.version == previous.version + 1 && new.deleted_at() >= self.time;
        // Gossip can deliver a definition before its floor.
        let successor = previous.version + if new.is_deleted { 1 } else { 2 };
        let may_have_higher_floor = new.version > FLOOR_MIN && new.version != successor;
        is_retired(new)
            || previous.version < self.version && !is_deleted_since
            || may_have_higher_floor
    }
}

fn is_retired(definition: &Definition) -> bool {
    definition.settings.contains_key(RETIRED)
}

fn retired(mut tombstone: Definition) -> Definition {
    tombstone.settings.insert(RETIRED.to_owned(), String::new());
    tombstone
}

impl Topic {
    fn has_ordered_messages(&self) -> bool {
        (0..GROUPS_MAX).any(|group| self.log.end_of(&Sender::authority(group)) > 1)
    }

    fn was_ordered_after(&self, time: u64) -> bool {
        let mut batches = self.log.delivered_batches();
        batches.any(|batch| batch.id.sender.is_group() && batch.time > time)
    }
}

impl Topics {
    pub(super) fn floor(&self) -> Floor {
        let definition = self.registry.find(NAME);
        definition
            .and_then(Floor::from_definition)
            .unwrap_or_default()
    }

    fn definitions_where(&self, matches: impl Fn(&Topic) -> bool) -> Vec<Definition> {
        self.shared()
            .filter(|(_, topic)| matches(topic))
            .filter_map(|(_, topic)| self.registry.find(&topic.name).cloned())
            .collect()
    }

    /// Announces a new floor. Only the time can put it above the floor of a lost cluster.
    pub(super) fn begin_rebuild(
        &mut self,
        cx: &mut LayerContext<'_>,
        backup_time: u64,
        names: Vec<String>,
    ) -> Vec<String> {
        // A topic that was stored before the name was reserved must survive.
        if self.topic(NAME).is_some() {
            return Vec::new();
        }
        let time = max(self.clock(cx.now()), backup_time);
        let steps = u32::try_from(time / MS_PER_VERSION).unwrap_or(u32::MAX);
        let previous = self.registry.find(NAME).map_or(0, |floor| floor.version);
        let version = max(steps.clamp(FLOOR_MIN, FLOOR_MAX), previous + 1);

        // Applications may have started before the restore, and created their topics.
        let unused = self.definitions_where(|topic| topic.log.is_certainly_unused());
        for mut unused in unused.into_iter().filter(|it| it.version < FLOOR_MIN) {
            unused.version = version + 1;
            self.announce(cx, &unused);
            if let Some(topic) = self.by_id.get_mut(&unused.id()) {
                topic.log.mark_created_locally();
            }
        }
        let ordered = self.definitions_where(|topic| topic.settings.order == Order::Total);
        let versions = ordered.iter().map(|definition| definition.version);
        let floor = Floor {
            version,
            time: self.clock(cx.now()),
            backup_time,
            // A cluster without voters may still join one that has them.
            ordered_from: self.card().map_or(0, |_| versions.fold(version, u32::min)),
        };
        let by = cx.own_name().to_string();
        self.announce(cx, &floor.to_definition(by.clone()));

        // A member that returns during the restore must not be the first to supply a topic.
        for name in names {
            if is_creatable(&name) && self.definition(&name).is_none() {
                let reserved = version - RESERVATION_OFFSET;
                let was_deleted = self.registry.find(&name).is_some_and(|it| !is_retired(it));
                let mut tombstone = Definition::tombstone(name, reserved, by.clone(), floor.time);
                if !was_deleted {
                    tombstone = retired(tombstone);
                }
                self.announce(cx, &tombstone);
            }
        }
        let existing = self.definitions_where(|_| true).into_iter();
        let unprotected = existing.filter(|topic| topic.version < FLOOR_MIN);
        unprotected.map(|topic| topic.name).collect()
    }

    /// Archives the topics that the previous cluster's voters have ordered, and frees their names.
    /// The current voters would assign the same numbers again.
    pub(super) fn retire_ordered_topics(&mut self, cx: &mut LayerContext<'_>) {
        let floor = self.floor();
        let mut ordered = self.definitions_where(Topic::has_ordered_messages);
        ordered.retain(|topic| topic.version < floor.ordered_from);
        if ordered.is_empty() {
            return;
        }
        // If the voters are not lost, the floor has come with a member of an unrelated cluster.
        // Withdraw its claim before an absent member acts on it.
        let is_voter = !self.authority.is_empty();
        let mut topics = ordered.iter().filter_map(|topic| self.topic(&topic.name));
        if is_voter {
            let corrected = Floor {
                version: floor.version + 1,
                ordered_from: 0,
                ..floor
            };
            self.announce(cx, &corrected.to_definition(cx.own_name().to_string()));
        } else if !topics.any(|topic| topic.was_ordered_after(floor.time)) {
            for topic in ordered {
                let tombstone = topic.deleted(topic.by.clone(), floor.time);
                self.registry.release_draft(&topic.name);
                self.announce(cx, &retired(tombstone));
            }
        }
    }

    /// Adds the messages that this member has published since the backup to the restored topics.
    /// A floor, a reservation and its topic can arrive in any order.
    pub(super) fn republish_unsaved(&mut self, cx: &mut LayerContext<'_>) {
        let floor = self.floor();
        let mut awaiting = std::mem::take(&mut self.awaiting_restore);
        awaiting.retain(|name, id| {
            if !self.by_id.get(id).is_some_and(|topic| topic.is_archived) {
                return false;
            }
            // A higher version means that an application has deleted the topic.
            let restored = self
                .definition(name)
                .filter(|it| it.version <= floor.version + 1);
            let Some(restored) = restored.cloned() else {
                return true;
            };
            if let Some(archived) = self.by_id.remove(id) {
                self.republish(
                    cx,
                    &archived,
                    &restored,
                    floor.backup_time.saturating_add(1),
                );
                self.by_id.insert(*id, archived);
            }
            false
        });
        self.awaiting_restore = awaiting;
    }

    /// Publishes this member's messages again in the topic that has replaced `old`, if the two
    /// would have merged without a floor. Returns whether that included every message.
    pub(super) fn republish(
        &mut self,
        cx: &mut LayerContext<'_>,
        old: &Topic,
        new: &Definition,
        since: u64,
    ) -> bool {
        let is_same_topic = new.version > FLOOR_MIN
            && old.settings.order != Order::Total
            && old.settings.to_words() == new.normalized_settings();
        if !is_same_topic {
            return false;
        }
        let sender = self.sender(cx);
        let mut is_complete = true;
        let mut attempted = 0;
        let mut published = 0;
        for batch in old.log.delivered_batches() {
            if batch.id.sender.member != sender.member || batch.time < since {
                is_complete = false;
                continue;
            }
            let payloads = batch.payloads.clone();
            attempted += payloads.len();
            match self.send(cx, &sender, new.id(), batch.time, Vec::new(), payloads) {
                Ok(()) => published += batch.payloads.len(),
                Err(_) => is_complete = false,
            }
        }
        if attempted > 0 {
            cx.notice(Level::Info, "topic_republished", || {
                format!(
                    "republished {published} of this member's {attempted} messages that the \
                     restored topic {:?} was missing",
                    new.name
                )
            });
        }
        is_complete
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn a_topic_that_arrives_before_its_floor_is_not_taken_for_a_deletion() {
        let floor = Floor {
            version: 900_000_000,
            ..Floor::default()
        };
        let topic = |steps| Definition {
            is_deleted: false,
            ..Definition::tombstone("t".into(), floor.version + steps, "a".into(), 0)
        };
        assert!(floor.separates(&topic(1), &topic(10)));
        assert!(!floor.separates(&topic(1), &topic(3)));
    }

    #[test]
    fn the_first_encoding_of_a_floor_is_read() {
        let bytes =
            b"\x95\xa9(rebuilt)\xce\x35\xa4\xe9\x00\xa1a\xc3\x84\xabbackup-time\xa17\xa7deleted\
                      \xb418446744073709551615\xacordered-from\xa13\xa4time\xad1800000000000";
        let floor = Floor {
            version: 900_000_000,
            time: 1_800_000_000_000,
            backup_time: 7,
            ordered_from: 3,
        };
        let definition = thane_wire::wire::decode(&Bytes::from_static(bytes)).unwrap();
        assert_eq!(Floor::from_definition(&definition), Some(floor));
        assert_eq!(floor.to_definition("a".to_owned()), definition);
    }
}
