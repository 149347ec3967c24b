//! Keeps the topics of a rebuilt cluster apart from those of members that missed the rebuild.
//!
//! A topic's ID is its name and version, and a rebuilt cluster does not know which versions absent
//! members have. A restore therefore announces a [`Floor`], above which all new topics begin. A
//! returning member's copies and deletions then lose to the cluster's topics, and the member
//! archives its messages.

use std::cmp::max;

use super::authority::GROUPS_MAX;
use super::batch::Sender;
use super::registry::Definition;
use super::settings::{Order, Words};
use super::{Topic, Topics};
use crate::layer::LayerContext;

/// The start of an encoded command that precedes a restore from another cluster's backup. The
/// backup's time follows, as eight big-endian bytes of milliseconds since the Unix epoch.
#[doc(hidden)]
pub const BEGIN_REBUILD: &[u8] = &[66];

/// The name of the [`Floor`] among the topic definitions.
pub(super) const NAME: &str = "(rebuilt)";
const TIME: &str = "time";
const ORDERED_FROM: &str = "ordered-from";
/// The setting of a tombstone whose topic no application has deleted.
const RETIRED: &str = "retired";

/// The range of floors. Deleting and creating a topic never reaches the minimum, and there is room
/// for both above the maximum.
const FLOOR_MIN: u32 = 1 << 24;
const FLOOR_MAX: u32 = u32::MAX / 2 - FLOOR_MIN;
/// With this step, floors keep rising beyond the year 2100.
const MS_PER_VERSION: u64 = 2000;
/// A version that is further ahead than this implies a floor, which gossip may deliver later.
const VERSION_STEP_MAX: u32 = 256;

/// The latest rebuild. It travels as a tombstone, which older releases forward but do not list.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Floor {
    /// Lower versions may come from the previous cluster.
    pub(super) version: u32,
    /// When the restore began, in milliseconds since the Unix epoch.
    time: u64,
    /// The cluster had no totally ordered topic with a lower version.
    ordered_from: u32,
}

impl Floor {
    fn from_definition(definition: &Definition) -> Option<Self> {
        Some(Self {
            version: definition.version,
            time: definition.settings.get(TIME)?.parse().ok()?,
            ordered_from: definition.settings.get(ORDERED_FROM)?.parse().ok()?,
        })
    }

    fn to_definition(self, by: String) -> Definition {
        // The latest possible time keeps the tombstone from being evicted.
        let mut definition = Definition::tombstone(NAME.to_owned(), self.version, by, u64::MAX);
        definition.settings.extend(Words::from([
            (TIME.to_owned(), self.time.to_string()),
            (ORDERED_FROM.to_owned(), self.ordered_from.to_string()),
        ]));
        definition
    }

    /// Returns whether `new` may replace `previous` although no application has deleted `previous`.
    pub(super) fn separates(self, previous: &Definition, new: &Definition) -> bool {
        let is_deleted_since = new.version == previous.version + 1 && new.deleted_at() >= self.time;
        new.settings.contains_key(RETIRED)
            || previous.version < self.version && !is_deleted_since
            || new.version > max(FLOOR_MIN, previous.version + VERSION_STEP_MAX)
    }
}

impl Topic {
    fn has_ordered_messages(&self) -> bool {
        (0..GROUPS_MAX).any(|group| self.log.end_of(&Sender::authority(group)) > 1)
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
    pub(super) fn begin_rebuild(&mut self, cx: &mut LayerContext<'_>, backup_time: u64) {
        // Older releases allow a topic with this name.
        if self.topic(NAME).is_some() {
            return;
        }
        let time = max(self.clock(cx.now()), backup_time);
        let steps = u32::try_from(time / MS_PER_VERSION).unwrap_or(u32::MAX);
        let previous = self.registry.find(NAME).map_or(0, |floor| floor.version);
        let version = max(steps.clamp(FLOOR_MIN, FLOOR_MAX), previous + 1);

        // Applications may have started before the restore, and created their topics.
        for mut unused in self.definitions_where(|topic| topic.log.is_certainly_unused()) {
            unused.version = max(unused.version, version + 1);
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
            ordered_from: versions.fold(version, u32::min),
        };
        self.announce(cx, &floor.to_definition(cx.own_name().to_string()));
    }

    /// Archives the topics that the previous cluster's voters have ordered, and frees their names.
    /// The current voters would assign the same numbers again.
    pub(super) fn retire_ordered_topics(&mut self, cx: &mut LayerContext<'_>) {
        let floor = self.floor();
        for topic in self.definitions_where(Topic::has_ordered_messages) {
            if topic.version < floor.ordered_from {
                let mut tombstone = topic.deleted(topic.by.clone(), floor.time);
                tombstone.settings.insert(RETIRED.to_owned(), String::new());
                self.registry.release_draft(&topic.name);
                self.announce(cx, &tombstone);
            }
        }
    }

    /// Publishes the messages of a draft to the topic that has replaced it, and returns whether it
    /// did. Without the floor, both would have had the same ID, and would have merged.
    pub(super) fn adopt_draft(
        &mut self,
        cx: &mut LayerContext<'_>,
        draft: &Topic,
        new: &Definition,
    ) -> bool {
        let is_same_topic = new.version > FLOOR_MIN
            && draft.settings.order != Order::Total
            && draft.settings.to_words() == new.normalized_settings();
        is_same_topic
            && draft.log.delivered_batches().all(|batch| {
                let sender = self.sender(cx);
                let payloads = batch.payloads.clone();
                self.send(cx, &sender, new.id(), batch.time, Vec::new(), payloads)
                    .is_ok()
            })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use thane_wire::wire;

    use super::*;

    #[test]
    fn the_first_encoding_of_a_floor_is_read() {
        let bytes = b"\x95\xa9(rebuilt)\xce\x35\xa4\xe9\x00\xa1a\xc3\x83\xa7deleted\
                      \xb418446744073709551615\xacordered-from\xa13\xa4time\xad1800000000000";
        let floor = Floor {
            version: 900_000_000,
            time: 1_800_000_000_000,
            ordered_from: 3,
        };
        let definition = wire::decode(&Bytes::from_static(bytes)).unwrap();
        assert_eq!(Floor::from_definition(&definition), Some(floor));
        assert_eq!(floor.to_definition("a".to_owned()), definition);
    }
}
