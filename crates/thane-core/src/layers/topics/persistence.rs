//! Persistence: storing topics, logs and keys as rows in the application's storage, so that they
//! survive a restart.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::wire::{Reader, Wire};
use thane_wire::{DecodeError, Error};

use super::command::{ON_DISK, ORIGINAL_NAME};
use super::keys::OwnKey;
use super::limits::TOPICS_MAX;
use super::log::disk::{self, ENTRY, ERA, EVICTED, FORGOTTEN, LogRow, NEXT, SENDER};
use super::registry::Definition;
use super::settings::Settings;
use super::{Topic, Topics};
use crate::api::notice::Level;
use crate::cluster_log;
use crate::layer::LayerContext;
use crate::layers::replication::{Journal, Notices, OnDisk, RECORD_BYTES_MAX, VERSION_ROW};
use crate::util::time::Time;

/// Maximum backlog of unwritten changes. Beyond it, deleted topics' rows stay on disk and are
/// skipped on restore.
const BACKLOG_MAX: usize = 16 * TOPICS_MAX;
const NOTICES: Notices = Notices {
    what: "topics",
    failed: "topic_disk",
    recovered: "topic_disk_again",
};

/// The first byte of each kind of key. Logs have [more](super::log::disk).
pub(super) mod row {
    pub(in crate::layers::topics) const DEFINITION: u8 = b'd';
    /// The keys of a member.
    pub(in crate::layers::topics) const MEMBER: u8 = b'm';
    pub(in crate::layers::topics) const OWN_KEY: u8 = b'o';
    /// The random number in cursors for the first format, which had one number for all topics.
    pub(in crate::layers::topics) const CURSOR_NUMBER: u8 = b'p';
    /// A topic that has lost its name to another topic.
    pub(in crate::layers::topics) const ARCHIVED: u8 = b'a';
    /// A topic that other members do not know yet, and the version with which it began. Earlier
    /// releases omit that version.
    pub(in crate::layers::topics) const DRAFT: u8 = b'f';
    /// See [`super::super::generations`].
    pub(in crate::layers::topics) const GENERATIONS: u8 = b'q';
    /// When the latest generation last ran.
    pub(in crate::layers::topics) const CLOCK: u8 = b't';
    /// The [fingerprint](super::super::deletions) of a deleted topic, which follows in the key.
    pub(in crate::layers::topics) const DELETION: u8 = b'x';
}

/// Whether a row has the definition of a topic, or the record of its deletion.
pub(crate) fn is_definition_row(key: &[u8]) -> bool {
    matches!(key.first(), Some(&(row::DEFINITION | row::DRAFT)))
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Item {
    /// The generations, and this member's key pair and log ID.
    Own,
    /// A deleted topic. Another topic may have taken its ID since, so this sorts before
    /// [`Item::Log`].
    Gone(u64),
    Deletion(u64),
    Definition(String),
    Member(Arc<str>),
    Log(u64),
    /// The time is included in every record, but triggers a separate record only if it `is_due`.
    Clock {
        is_due: bool,
    },
}

#[derive(Debug, Default)]
pub(super) struct Persistence {
    pub(super) journal: Journal<Item>,
    /// Topics with a corrupt entry.
    damaged: BTreeSet<u64>,
    /// The progress that the application last received.
    reported: OnDisk,
}

impl Persistence {
    pub(super) fn is_on(&self) -> bool {
        self.journal.is_on()
    }

    /// Returns whether subscribers wait until a message is on disk. They do not wait while the disk
    /// is failing.
    pub(super) fn is_awaited(&self) -> bool {
        self.journal.is_on() && self.journal.is_healthy()
    }

    /// Tells the application which of its commits are durable, if that has changed.
    fn report(&mut self, cx: &mut LayerContext<'_>) {
        let progress = self.journal.progress();
        if (progress.number, progress.failed) != (self.reported.number, self.reported.failed) {
            cx.tell(&[ON_DISK, &progress.encode()].concat());
            self.reported = progress;
        }
    }

    fn changed(&mut self, item: impl FnOnce() -> Item) {
        self.journal.changed(item);
        self.journal.changed(|| Item::Clock { is_due: false });
    }

    pub(super) fn topic_changed(&mut self, id: u64) {
        self.changed(|| Item::Log(id));
    }

    pub(super) fn topic_deleted(&mut self, id: u64) {
        if self.journal.backlog() < BACKLOG_MAX {
            self.changed(|| Item::Gone(id));
        }
    }

    pub(super) fn deletion_added(&mut self, fingerprint: u64) {
        self.changed(|| Item::Deletion(fingerprint));
    }

    pub(super) fn definition_changed(&mut self, name: &str) {
        self.changed(|| Item::Definition(name.to_owned()));
    }

    pub(super) fn member_changed(&mut self, name: &Arc<str>) {
        self.changed(|| Item::Member(Arc::clone(name)));
    }

    pub(super) fn own_changed(&mut self) {
        self.changed(|| Item::Own);
    }

    pub(super) fn persist_clock(&mut self) {
        self.changed(|| Item::Clock { is_due: true });
    }
}

pub(super) fn key(kind: u8, name: &str) -> Vec<u8> {
    [&[kind][..], name.as_bytes()].concat()
}

impl Topics {
    /// Starts persisting changes.
    pub(super) fn start_persistence(&mut self, cx: &mut LayerContext<'_>) {
        let damaged = std::mem::take(&mut self.persistence.damaged);
        if !damaged.is_empty() {
            // The corrupt entries' positions will be reused for other messages.
            self.generations.forget();
        }
        let generations = &self.generations;
        self.by_id
            .values_mut()
            .for_each(|topic| topic.log.assign_generations(|at| generations.at(at)));
        for (generation, at) in self.by_id.values().flat_map(|topic| topic.log.times()) {
            self.generations.ran_at(generation, at);
        }
        self.persistence.journal.turn_on();
        // Persist the generation before it appears in any cursor.
        self.begin_generation(cx);
        let now = cx.now();
        let generations = &self.generations;
        self.by_id.values_mut().for_each(|topic| {
            topic
                .log
                .ages(now, |generation, at| generations.age(generation, at));
        });
        self.schedule_trim(cx, Some(Duration::ZERO));
        self.by_id
            .values_mut()
            .for_each(|topic| topic.log.keep_on_disk(true));
        for (id, _) in self
            .by_id
            .iter()
            .filter(|(_, topic)| topic.log.has_evicted())
        {
            self.persistence.topic_changed(*id);
        }
        for id in damaged {
            self.persistence.topic_deleted(id);
            self.persistence.topic_changed(id);
            if let Some(topic) = self.by_id.get_mut(&id) {
                topic.log.rewrite();
            }
        }
    }

    /// Writes a record with all changes, unless one is already in flight.
    pub(super) fn persist(&mut self, cx: &mut LayerContext<'_>) {
        let clock = self.clock(cx.now());
        let Self {
            persistence,
            generations,
            own_key,
            registry,
            archive,
            members,
            by_id,
            log_guard,
            ..
        } = self;
        let has_all = persistence.journal.flush(cx, |item, changes| {
            match item {
                Item::Own => {
                    match &log_guard.row {
                        Some(row) => changes.put_with(cluster_log::LogRow::KEY, |w| row.write(w)),
                        None => changes.remove_one(cluster_log::LogRow::KEY),
                    }
                    match log_guard.history_row() {
                        Some(row) => {
                            changes.put_with(cluster_log::HistoryRow::KEY, |w| row.write(w));
                        }
                        None => changes.remove_one(cluster_log::HistoryRow::KEY),
                    }
                    if let Some(places) = generations.first_format_number() {
                        changes.put_with(&[row::CURSOR_NUMBER], |w| _ = w.uint(places));
                    }
                    changes.put_with(&[row::GENERATIONS], |w| generations.write(w));
                    if let Some(own_key) = own_key {
                        changes.put_with(&[row::OWN_KEY], |w| own_key.write(w));
                    }
                }
                Item::Gone(id) => disk::forget(*id, changes),
                Item::Deletion(fingerprint) => {
                    let key = [&[row::DELETION][..], &fingerprint.to_be_bytes()].concat();
                    changes.put(&key, &[]);
                }
                Item::Definition(name) => {
                    let definition = registry.find(name);
                    let first_version = registry.first_version(name);
                    for (kind, definition) in [
                        (row::DEFINITION, definition),
                        (row::ARCHIVED, archive.find(name)),
                    ] {
                        match definition {
                            Some(definition) => {
                                changes.put_with(&key(kind, name), |w| definition.write(w));
                            }
                            None => changes.remove_one(&key(kind, name)),
                        }
                    }
                    match definition.zip(first_version) {
                        Some((draft, first_version)) => {
                            changes.put_with(&key(row::DRAFT, name), |w| {
                                draft.write(w);
                                w.uint(first_version);
                            });
                        }
                        None => changes.remove_one(&key(row::DRAFT, name)),
                    }
                }
                Item::Member(name) if members.knows(name) => {
                    changes.put_with(&key(row::MEMBER, name), |w| members.write(name, w));
                }
                Item::Member(name) => changes.remove_one(&key(row::MEMBER, name)),
                Item::Log(id) => {
                    let topic = by_id.get_mut(id);
                    return topic
                        .is_none_or(|topic| topic.log.write(*id, changes, RECORD_BYTES_MAX));
                }
                Item::Clock { is_due } => {
                    if *is_due || !changes.is_empty() {
                        changes.put_with(&[row::CLOCK], |w| _ = w.uint(clock));
                    }
                }
            }
            true
        });
        if has_all {
            persistence.journal.confirm_if_idle();
        }
        persistence.report(cx);
    }

    /// Handles the result of writing a record.
    pub(super) fn persisted(&mut self, cx: &mut LayerContext<'_>, result: Result<(), Error>) {
        let was_healthy = self.persistence.journal.is_healthy();
        if let Some(items) = self.persistence.journal.written(cx, result, &NOTICES) {
            for item in items {
                if let Item::Log(id) = item
                    && self
                        .by_id
                        .get_mut(&id)
                        .is_some_and(|topic| topic.log.written())
                {
                    self.to_notify.insert(id);
                    self.feeds.topic_changed(id);
                }
            }
            if !was_healthy {
                self.by_id
                    .values_mut()
                    .for_each(|topic| topic.log.keep_on_disk(true));
            }
            return;
        }
        cx.counters().topic_writes_failed += 1;
        if was_healthy {
            // Subscribers continue without the disk, and a restart would reuse these positions for
            // other messages.
            self.begin_generation(cx);
        }
        for (id, topic) in &mut self.by_id {
            topic.log.not_written();
            self.to_notify.insert(*id);
        }
    }

    fn restore_archived(&mut self, cx: &mut LayerContext<'_>, definition: Definition) {
        let mut settings = definition.settings.clone();
        settings.remove(ORIGINAL_NAME);
        // The settings were valid when they were written.
        let Ok(settings) = Settings::from_words(&settings) else {
            return;
        };
        let topic = Topic {
            is_archived: true,
            ..self.new_topic(cx, &definition.name, settings)
        };
        self.by_id.insert(definition.id(), topic);
        self.archive.restore(definition);
    }

    /// Restores a row of a topic's log, unless the topic is gone. `key` excludes the row's kind.
    fn restore_log_row(
        &mut self,
        now: Time,
        kind: u8,
        key: &[u8],
        value: &Bytes,
    ) -> Result<(), DecodeError> {
        let (id, row) = LogRow::read(kind, key).ok_or(DecodeError::Truncated)?;
        let Some(Topic { log, .. }) = self.by_id.get_mut(&id) else {
            return Ok(());
        };
        let damaged = &mut self.persistence.damaged;
        match row {
            LogRow::Entry(index) => log
                .restore(index, value)
                .inspect_err(|_| _ = damaged.insert(id)),
            // This row would mark dropped messages as known. Skip it, so that they are fetched from
            // other members.
            LogRow::Sender(_) if damaged.contains(&id) => Ok(()),
            LogRow::Sender(sender) => log.restore_sender(&sender, value),
            LogRow::Forgotten(digest) => log.restore_forgotten(digest, value),
            LogRow::Era => log.restore_era(value),
            LogRow::Evicted => log.restore_evicted(value, now),
            LogRow::Next => log.restore_next(value),
        }
    }

    /// Restores a row.
    pub(super) fn restore(
        &mut self,
        cx: &mut LayerContext<'_>,
        key: &[u8],
        value: &Bytes,
    ) -> Result<(), Error> {
        let Some((kind, name)) = key.split_first() else {
            return Ok(());
        };
        let r = &mut Reader::new(value);
        let restored = match *kind {
            VERSION_ROW => self
                .persistence
                .journal
                .restore_version(value, NOTICES.what)?,
            row::CURSOR_NUMBER => r
                .u32("places")
                .map(|places| self.generations.restore_first_format(places)),
            _ if key == cluster_log::LogRow::KEY => {
                cluster_log::LogRow::read(r, "log").map(|row| self.restore_log(cx, row))
            }
            _ if key == cluster_log::HistoryRow::KEY => {
                cluster_log::HistoryRow::read(r, "history").map(|row| self.restore_history(cx, row))
            }
            row::DELETION => {
                let fingerprint = name.try_into().map(u64::from_be_bytes);
                self.deletions.extend(fingerprint);
                Ok(())
            }
            row::GENERATIONS => self.generations.restore(r),
            row::CLOCK => r.u64("clock").map(|clock| self.generations.runs_at(clock)),
            row::ARCHIVED => Definition::read(r, "definition")
                .map(|definition| self.restore_archived(cx, definition)),
            row::DRAFT => Definition::read(r, "definition").map(|draft| {
                self.registry
                    .mark_draft(&draft.name, r.u32("first version").unwrap_or(draft.version));
            }),
            row::OWN_KEY => {
                OwnKey::read(r, &cx.own_name()).map(|own_key| self.own_key = Some(own_key))
            }
            row::DEFINITION => Definition::read(r, "definition")
                .map(|definition| _ = self.define(cx, &definition, false)),
            row::MEMBER => self.members.restore(&String::from_utf8_lossy(name), r),
            ENTRY | SENDER | FORGOTTEN | ERA | EVICTED | NEXT => {
                self.restore_log_row(cx.now(), *kind, name, value)
            }
            // Ignore unknown rows, since later releases still write every row that this release
            // reads.
            _ => Ok(()),
        };
        let Err(error) = restored else { return Ok(()) };
        let row = String::from_utf8_lossy(key).into_owned();
        if matches!(*kind, VERSION_ROW | row::OWN_KEY) {
            return Err(Error::internal(format!(
                "the row {row:?} is damaged ({error}); move the data away to start this member \
                 with a new key and without its history"
            )));
        }
        // This need not prevent startup, since other members have the same data.
        cx.notice(Level::Warn, "topic_row_damaged", || {
            format!("skipped the damaged row {row:?} of the persisted topics: {error}")
        });
        Ok(())
    }
}
