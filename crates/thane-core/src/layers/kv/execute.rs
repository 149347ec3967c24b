//! Execution of commands from the application.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::Kv;
use super::backup::CORRECTION_DAY;
use super::command::{Action, Edit, KvAnswer, KvCommand, Status};
use super::contents::Contents;
use super::counters::RESETS_PREFIX;
use super::key_table::Key;
use super::limits::{
    COUNTER_PARTS_MAX, EDITS_MAX, KEY_BYTES_MAX, NAME_BYTES_MAX, PARTS_MAX, WRITE_COST, WRITERS_MAX,
};
use super::messages::{Change, is_key};
use super::replica::Replica;
use super::shared::{DIRECTORY_PREFIX, Parameters, Scope};
use super::write::{Dot, Kind, Payload, Write};
use crate::Error;
use crate::layer::LayerContext;
use crate::layers::command::Command;
use crate::layers::replication::Verdict;
use crate::migrate::v0_1_1::DAY;
use crate::util::digest::mix;
use crate::util::time::{Time, milliseconds};

/// Minimum duration of a lease.
const LEASE_MIN: Duration = Duration::from_millis(1);

impl Command for KvCommand {
    type Layer = Kv;
    type Answer = KvAnswer;

    fn execute(self, kv: &mut Kv, cx: &mut LayerContext<'_>) -> Result<KvAnswer, Error> {
        if matches!(self, Self::Restore { .. }) {
            // More rows may follow. The index is built once, after the last row.
            kv.replica.execute(cx, &mut kv.view.change(), self)
        } else {
            kv.with(cx, |replica, cx, contents| {
                replica.execute(cx, contents, self)
            })
        }
    }
}

impl Replica {
    fn execute(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        command: KvCommand,
    ) -> Result<KvAnswer, Error> {
        Ok(match command {
            KvCommand::Begin { epoch } => {
                self.set_clock(Time::ZERO, epoch);
                KvAnswer::Done
            }
            KvCommand::Restore { rows } => {
                self.judge.has_own_data |= !rows.is_empty();
                self.restore(cx, contents, &rows)?;
                KvAnswer::Done
            }
            KvCommand::Keep => {
                self.persistence.journal.turn_on();
                Self::schedule_expiry(cx, contents);
                KvAnswer::Done
            }
            KvCommand::Write { now, edits } => {
                self.set_clock(cx.now(), now);
                self.edit(cx, contents, edits)?
            }
            KvCommand::Status => KvAnswer::Status(self.status(cx, contents)),
            KvCommand::SaveHistory { now, prefix } => {
                // The clock may have been set since the last write, and expiry times are saved on
                // that clock.
                self.set_clock(cx.now(), now);
                self.save_history(contents, &prefix)
            }
            KvCommand::BeginMerge { history } => {
                self.begin_restore(cx, contents, &history)?;
                self.restored(cx)
            }
            KvCommand::Merge { now, keys } => {
                self.set_clock(cx.now(), now);
                for key in &keys {
                    self.merge_saved(cx, contents, key)?;
                }
                self.restored(cx)
            }
            KvCommand::FinishMerge => {
                self.finish_restore(cx);
                self.restored(cx)
            }
            KvCommand::Absorb { key, expects } => self.absorb(cx, contents, &key, expects),
            KvCommand::Correct { now, counters } => {
                self.set_clock(cx.now(), now);
                self.correct(cx, contents, &counters)?;
                self.restored(cx)
            }
        })
    }

    fn status(&self, cx: &LayerContext<'_>, contents: &Contents) -> Status {
        Status {
            keys: contents.visible_len() as u64,
            bytes: contents.bytes,
            conflicts: contents.conflicts as u64,
            writers: self.seen.writers() as u64,
            watches: contents.watches.len() as u64,
            spreading: self.rumors.len() as u64,
            is_complete: self.anti_entropy.is_complete(cx)
                && self.judge.verdict() != Verdict::Loading,
            to_come: self.keys_to_copy(),
            differs: self.anti_entropy.differs(cx.now()).as_secs(),
            is_kept: self.persistence.journal.is_healthy(),
        }
    }

    /// Applies all edits, or none.
    fn edit(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        edits: Vec<Edit>,
    ) -> Result<KvAnswer, Error> {
        if edits.len() > EDITS_MAX {
            return Err(Error::invalid(format!(
                "the request has {} edits, but the limit is {EDITS_MAX}",
                edits.len()
            )));
        }
        for (at, edit) in (0..).zip(&edits) {
            if edit.expects.is_some_and(|expected| {
                expected != contents.find(&edit.key).map_or(0, Key::version)
            }) {
                return Ok(KvAnswer::Differs { edit: at });
            }
        }
        self.check(contents, &edits)?;
        self.check_overflow(contents, &edits)?;
        let mut sums = Vec::new();
        let mut has_changed = false;
        for Edit {
            key, action, lasts, ..
        } in edits
        {
            if let Some(change) = self.change(cx, contents, &key, action, lasts, &mut sums) {
                self.write(cx, contents, change);
                has_changed = true;
            }
        }
        let number = self.persistence.journal.commit_and_report(cx, has_changed);
        Ok(KvAnswer::Written { number, sums })
    }

    /// Checks an edit regardless of the store's contents, and returns the size of its key, name and
    /// value.
    fn validate_edit(
        &self,
        key: &str,
        action: &Action,
        lasts: Option<Duration>,
    ) -> Result<usize, Error> {
        let value_bytes_max = self.scope.parameters().value_bytes_max;
        if lasts.is_some_and(|lasts| lasts < LEASE_MIN) {
            return Err(Error::invalid(format!(
                "{key:?} would expire too soon: its lifetime must be at least {LEASE_MIN:?}"
            )));
        }
        if !is_key(key) {
            return Err(Error::invalid(format!(
                "{key:?} is not a valid key: it must have 1 to {KEY_BYTES_MAX} bytes and no \
                 control characters"
            )));
        }
        if key.starts_with(RESETS_PREFIX) {
            return Err(Error::invalid(format!(
                "{key:?} is reserved for deleted counters; choose a key that does not begin with \
                 {RESETS_PREFIX:?}"
            )));
        }
        if self.scope == Scope::Fleet
            && key.starts_with(DIRECTORY_PREFIX)
            && *action != Action::Delete
        {
            return Err(Error::invalid(format!(
                "{key:?} is reserved for the directory of cells; choose a key that does not begin \
                 with {DIRECTORY_PREFIX:?}"
            )));
        }
        let (name, value): (&str, &[u8]) = match action {
            Action::Put(value) => ("", value),
            Action::Insert(name) | Action::Remove(name) | Action::RemoveField(name) => (name, &[]),
            Action::PutField(name, value) => (name, value),
            Action::Delete | Action::Count(_) => ("", &[]),
        };
        if value.len() > value_bytes_max {
            return Err(Error::invalid(format!(
                "the value of {key:?} has {} bytes, but the limit is {value_bytes_max}",
                value.len()
            )));
        }
        if name.len() > NAME_BYTES_MAX {
            return Err(Error::invalid(format!(
                "an element or field of {key:?} has {} bytes, but the limit is {NAME_BYTES_MAX}",
                name.len()
            )));
        }
        Ok(key.len() + name.len() + value.len())
    }

    /// Checks that each counter, and this process's part of it, stays within 64 bits.
    fn check_overflow(&self, contents: &Contents, edits: &[Edit]) -> Result<(), Error> {
        if !edits
            .iter()
            .any(|edit| matches!(edit.action, Action::Count(_)))
        {
            return Ok(());
        }
        let mut sums = BTreeMap::new();
        for Edit { key, action, .. } in edits {
            let Action::Count(by) = *action else {
                sums.insert(key, [0; 2]);
                continue;
            };
            let sums = sums.entry(key).or_insert_with(|| {
                let present = contents.writes_around(key, self.identity.author.writer);
                let part = self
                    .own_part(&present)
                    .map_or(0, |write| write.payload.count());
                [
                    part,
                    contents.find(key).map_or(0, |key| contents.total(key)),
                ]
            });
            for sum in sums {
                *sum = sum.checked_add(by).ok_or_else(|| {
                    Error::invalid(format!("adding {by} would overflow the counter {key:?}"))
                })?;
            }
        }
        Ok(())
    }

    /// Checks that the edits can be applied in sequence.
    pub(super) fn check(&self, contents: &Contents, edits: &[Edit]) -> Result<(), Error> {
        let Parameters {
            name: store,
            keys_max,
            bytes_max,
            ..
        } = self.scope.parameters();
        // The kind and the number of parts of each key, after the edits so far.
        let mut keys = BTreeMap::new();
        let mut count = contents.visible_len();
        let mut bytes = contents.bytes;
        for Edit {
            key, action, lasts, ..
        } in edits
        {
            let size = self.validate_edit(key, action, *lasts)?;
            let before = keys.entry(key).or_insert_with(|| {
                let Some(key) = contents.find(key) else {
                    return (None, 0);
                };
                let kind = key
                    .summary()
                    .iter()
                    .max_by_key(|it| it.age())
                    .and_then(|it| it.payload.kind());
                // Packed parts of a counter do not count toward its limit.
                (kind, key.loose().len())
            });
            let needed = match action {
                Action::Put(_) | Action::Delete => None,
                Action::Count(_) => Some(Kind::Counter),
                Action::Insert(_) | Action::Remove(_) => Some(Kind::Set),
                Action::PutField(..) | Action::RemoveField(_) => Some(Kind::Map),
            };
            if let (Some(is), Some(needed)) = (before.0, needed)
                && is != needed
            {
                return Err(Error::conflict(format!(
                    "{key:?} is a {is}, not a {needed}; delete it first, or use another key"
                )));
            }
            let adds = matches!(
                action,
                Action::Put(_) | Action::Count(_) | Action::Insert(_) | Action::PutField(..)
            );
            if adds && self.seen.writers() >= WRITERS_MAX && self.seen.of(self.writer()).is_none() {
                return Err(Error::overloaded(format!(
                    "{store} has the maximum of {WRITERS_MAX} writers; write through an agent that \
                     has written since it started"
                )));
            }
            if adds {
                count += usize::from(before.0.is_none());
                bytes += size as u64 + WRITE_COST;
                let parts_max = if needed == Some(Kind::Counter) {
                    COUNTER_PARTS_MAX
                } else {
                    PARTS_MAX
                };
                if needed.is_some()
                    && before.1 >= parts_max
                    && !has_slot(contents, key, action, self.writer())
                {
                    return Err(Error::conflict(format!(
                        "{key:?} already has the maximum of {parts_max} parts"
                    )));
                }
            }
            *before = match action {
                Action::Put(_) => (Some(Kind::Register), 1),
                Action::Delete => (None, 0),
                Action::Remove(_) | Action::RemoveField(_) => *before,
                _ => (needed, before.1 + 1),
            };
            if adds && (count > keys_max || bytes > bytes_max && bytes > contents.bytes + 64) {
                return Err(Error::overloaded(format!(
                    "{store} is full: {} of {keys_max} keys, and {} of {} MiB; delete keys that \
                     are no longer needed",
                    contents.visible_len(),
                    contents.bytes >> 20,
                    bytes_max >> 20
                )));
            }
        }
        Ok(())
    }

    /// Applies an edit that the layer makes of its own accord.
    pub(crate) fn perform(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        key: &str,
        action: Action,
        lasts: Option<Duration>,
    ) {
        if let Some(change) = self.change(cx, contents, key, action, lasts, &mut Vec::new()) {
            self.write(cx, contents, change);
        }
    }

    /// Returns the change that an edit makes to a key, or `None` if it changes nothing.
    pub(super) fn change(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &Contents,
        key: &str,
        action: Action,
        lasts: Option<Duration>,
        sums: &mut Vec<i64>,
    ) -> Option<Change> {
        let present = &*contents.writes_around(key, self.writer());
        let dots_in_slot = |payload: &Payload| -> Vec<Dot> {
            let same = present
                .iter()
                .filter(|write| write.payload.slot() == payload.slot());
            same.map(|write| write.dot).collect()
        };
        let replace_slot = |payload: Payload| {
            let replaces = dots_in_slot(&payload);
            (Some(payload), replaces)
        };
        let (payload, replaces) = match action {
            Action::Put(value) => (Some(Payload::register(&value)), contents.dots(key)),
            Action::Delete => (None, contents.dots(key)),
            Action::Count(by) => {
                // A PN-counter: each writer has its own subtotal, and the value is their sum.
                let ours = self.own_part(present);
                let before = ours.map_or(0, |write| write.payload.count());
                let sum = before.saturating_add(by);
                let total = contents.find(key).map_or(0, |key| contents.total(key));
                sums.push(total.saturating_add(sum.saturating_sub(before)));
                (
                    Some(Payload::counter(sum)),
                    ours.map(|write| write.dot).into_iter().collect(),
                )
            }
            Action::Insert(text) => replace_slot(Payload::element(&text)),
            Action::Remove(text) => (None, dots_in_slot(&Payload::element(&text))),
            Action::PutField(name, value) => replace_slot(Payload::field(&name, &value)),
            Action::RemoveField(name) => (None, dots_in_slot(&Payload::field(&name, &[]))),
        };
        if payload.is_none() && replaces.is_empty() {
            return None;
        }
        let write = payload.map(|payload| {
            let time = self.next_time(cx.now());
            // Measured from the write's timestamp, so that every replica knows the duration
            // regardless of its own clock.
            let until = lasts.map_or(0, |lasts| (time / 1000).saturating_add(milliseconds(lasts)));
            let mut write = Write::new(self.next_dot(cx), time, until, payload);
            if write.is_subtotal() {
                self.identify_part(&mut write, self.own_part(present));
            }
            write
        });
        Some(Change {
            key: Arc::from(key),
            write,
            replaces,
            fingerprints: Vec::new(),
        })
    }

    /// Draws the 48 random bits of a writer ID.
    pub(super) fn writer_bits(&self, cx: &mut LayerContext<'_>) -> u64 {
        let random = u64::from(cx.random()) << 32 | u64::from(cx.random());
        // Clones of one memory image draw the same random number, but are unlikely to do so at the
        // same time.
        mix(random ^ mix(milliseconds(cx.now().since_start()) ^ self.clock(cx.now()) << 20)) >> 16
    }

    /// Allocates the dot for a new write. Each process is a separate writer, so no dot repeats even
    /// if the disk is lost.
    pub(super) fn next_dot(&mut self, cx: &mut LayerContext<'_>) -> Dot {
        if self.writer() == 0 {
            let day = self.clock(cx.now()) / DAY;
            self.identity.author.writer = day.min(CORRECTION_DAY - 1) << 48 | self.writer_bits(cx);
        }
        self.judge.has_own_data = true;
        let author = &mut self.identity.author;
        author.last += 1;
        Dot {
            writer: author.writer,
            number: author.last,
        }
    }
}

/// Whether the slot that the action writes to exists.
fn has_slot(contents: &Contents, key: &str, action: &Action, writer: u64) -> bool {
    let present = contents.writes_around(key, writer);
    match action {
        Action::Count(_) => present.iter().any(|write| write.dot.writer == writer),
        Action::Insert(name) | Action::PutField(name, _) => {
            present.iter().any(|write| write.payload.name() == name)
        }
        _ => false,
    }
}
