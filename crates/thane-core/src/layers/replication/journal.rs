//! A write-behind journal with group commit.
//!
//! One record is written at a time, and changes that arrive in the meantime share the next record.
//! A slow disk therefore gets larger records, not more of them. A record contains each row's value
//! at the time of writing, however often the row has changed.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::wire::{self, Reader, Wire, wire};
use thane_wire::{DecodeError, Error};

use super::custody::Durability;
use super::timer;
use crate::api::notice::Level;
use crate::layer::LayerContext;
use crate::layer::rows::Changes;

/// The format version of all rows, until a layer [raises](Journal::raise_version) it.
const FIRST_VERSION: u32 = 1;
/// The key of the version row. It sorts before all other keys, so it is restored first.
pub(crate) const VERSION_ROW: u8 = b'0';
/// Approximate maximum size of a record. Anything that does not fit goes into the next record.
pub(crate) const RECORD_BYTES_MAX: usize = 4 << 20;
/// Delay before a failed write is retried.
const RETRY: Duration = Duration::from_secs(10);

/// The progress of disk writes, as reported to the application.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OnDisk {
    /// Writes up to this number are durable.
    pub number: u64,
    /// Writes up to this number could not be persisted.
    pub failed: u64,
    /// The disk's error message.
    pub reason: String,
}

wire! {
    struct OnDisk { number, failed, reason }
}

impl OnDisk {
    pub(crate) fn encode(&self) -> Vec<u8> {
        wire::encode(self)
    }

    /// Decodes an [`crate::Output::Told`] from the layer.
    ///
    /// # Errors
    /// Fails if the message is malformed.
    pub fn decode(told: &[u8]) -> Result<Self, DecodeError> {
        Self::read(&mut Reader::new(told), "told")
    }
}

/// Writes changes to disk. An `Item` is a unit of state that can change independently. Items are
/// written in sort order, so an item that depends on others must sort after them.
#[derive(Debug)]
pub(crate) struct Journal<Item> {
    /// Whether the application has a disk.
    is_on: bool,
    version: u32,
    /// The version on disk, or 0.
    written_version: u32,
    version_in_flight: u32,
    /// Items that have changed since they were last written.
    dirty: BTreeSet<Item>,
    /// The items of the record that is being written.
    in_flight: Option<Vec<Item>>,
    disk: Disk,
    commits: Commits,
    /// Numbered like commands, but for peers that wait until the disk has their data.
    barriers: Commits,
}

/// The numbers of the application's mutating commands.
#[derive(Debug, Default)]
struct Commits {
    last: u64,
    /// Commands up to this number are durable.
    durable: u64,
    /// Commands up to this number become durable when the record in flight has been written.
    in_flight: u64,
}

#[derive(Debug, Default)]
enum Disk {
    #[default]
    Healthy,
    /// The last write failed for this reason. Retry when the timer fires.
    Failed(Error),
    Retrying,
}

/// The name of the journal's contents in log messages, and the kinds of its notices.
#[derive(Debug)]
pub(crate) struct Notices {
    pub(crate) what: &'static str,
    pub(crate) failed: &'static str,
    pub(crate) recovered: &'static str,
}

impl<Item> Default for Journal<Item> {
    fn default() -> Self {
        Self {
            is_on: false,
            version: FIRST_VERSION,
            written_version: 0,
            version_in_flight: 0,
            dirty: BTreeSet::new(),
            in_flight: None,
            disk: Disk::default(),
            commits: Commits::default(),
            barriers: Commits::default(),
        }
    }
}

impl<Item: Ord + Clone> Journal<Item> {
    /// Starts persisting changes.
    pub(crate) fn turn_on(&mut self) {
        self.is_on = true;
    }

    pub(crate) fn is_on(&self) -> bool {
        self.is_on
    }

    pub(crate) fn version(&self) -> u32 {
        self.version
    }

    /// Makes the next record declare a later format, which earlier releases refuse to open.
    pub(crate) fn raise_version(&mut self, version: u32) {
        self.version = version;
    }

    /// Whether the last write succeeded.
    pub(crate) fn is_healthy(&self) -> bool {
        matches!(self.disk, Disk::Healthy)
    }

    /// Returns the number at which a command is durable, or 0 without a disk. A command without
    /// changes does not advance the number, since no record would follow.
    pub(crate) fn commit(&mut self, has_changed: bool) -> u64 {
        self.commits.last += u64::from(self.is_on && has_changed);
        self.commits.last
    }

    /// Like [`Self::commit`], but also reports a failing disk, so that the caller does not wait for
    /// the retry.
    pub(crate) fn commit_and_report(
        &mut self,
        cx: &mut LayerContext<'_>,
        has_changed: bool,
    ) -> u64 {
        let number = self.commit(has_changed);
        if matches!(self.disk, Disk::Failed(_)) {
            cx.tell(&self.progress().encode());
        }
        number
    }

    /// Whether a command or a peer is waiting for changes that are not in a record yet.
    pub(crate) fn is_awaited(&self) -> bool {
        self.commits.last > self.commits.in_flight || self.barriers.last > self.barriers.in_flight
    }

    /// Returns the number for which [`Self::durability`] covers all changes so far.
    pub(crate) fn raise_barrier(&mut self) -> u64 {
        self.barriers.last += 1;
        if self.dirty.is_empty() {
            self.barriers.in_flight = self.barriers.last;
        }
        self.barriers.last
    }

    pub(crate) fn durability(&self, barrier: u64) -> Durability {
        let backlog = self.dirty.len() + self.in_flight.as_ref().map_or(0, Vec::len);
        if !self.is_healthy() {
            Durability::Failing
        } else if backlog == 0 || !self.is_on || self.barriers.durable >= barrier {
            Durability::Stored
        } else {
            Durability::Writing(backlog as u64)
        }
    }

    /// Marks all flushed commands as durable, unless a record is in flight.
    pub(crate) fn confirm_if_idle(&mut self) {
        if self.in_flight.is_none() {
            self.commits.durable = self.commits.in_flight;
        }
    }

    /// Returns the progress to report. While the disk is failing, commands fail instead of waiting
    /// for the next attempt.
    pub(crate) fn progress(&self) -> OnDisk {
        let Commits {
            last,
            durable: number,
            ..
        } = self.commits;
        match &self.disk {
            Disk::Failed(error) => OnDisk {
                number,
                failed: last,
                reason: error.to_string(),
            },
            Disk::Healthy | Disk::Retrying => OnDisk {
                number,
                ..OnDisk::default()
            },
        }
    }

    /// Marks an item as dirty. Without a disk, the item is not even constructed.
    pub(crate) fn changed(&mut self, item: impl FnOnce() -> Item) {
        if self.is_on {
            self.dirty.insert(item());
        }
    }

    /// Marks an item whose restored row is outdated as dirty, even though the journal is not on
    /// yet.
    pub(crate) fn restored_outdated(&mut self, item: Item) {
        self.dirty.insert(item);
    }

    /// The number of items waiting for the next record.
    pub(crate) fn backlog(&self) -> usize {
        self.dirty.len()
    }

    /// Writes the next record, unless one is already in flight, and returns whether it contains all
    /// changes. `write` adds an item's current rows, or removes them if the item is gone, and
    /// returns false if the record filled up before the item's last row.
    pub(crate) fn flush(
        &mut self,
        cx: &mut LayerContext<'_>,
        write: impl FnMut(&Item, &mut Changes) -> bool,
    ) -> bool {
        self.flush_in_groups(cx, |_, _| false, write)
    }

    /// Like [`Self::flush`], but never ends a record between two adjacent items that
    /// `belong_together`.
    pub(crate) fn flush_in_groups(
        &mut self,
        cx: &mut LayerContext<'_>,
        belong_together: fn(&Item, &Item) -> bool,
        mut write: impl FnMut(&Item, &mut Changes) -> bool,
    ) -> bool {
        if !self.is_on || self.in_flight.is_some() || matches!(self.disk, Disk::Failed(_)) {
            return false;
        }
        let mut changes = Changes::default();
        let mut written = Vec::new();
        while let Some(next) = self.dirty.first()
            && (changes.len() < RECORD_BYTES_MAX
                || written
                    .last()
                    .is_some_and(|last| belong_together(last, next)))
            && let Some(item) = self.dirty.pop_first()
        {
            if !write(&item, &mut changes) {
                self.dirty.insert(item.clone());
            }
            written.push(item);
        }
        // Each record costs a disk sync, so skip empty records.
        if !changes.is_empty() {
            if self.written_version != self.version {
                changes.put_with(&[VERSION_ROW], |w| _ = w.uint(self.version));
            }
            self.version_in_flight = self.version;
            // The layer has only one record at a time, which always fits the node's queue.
            self.in_flight = cx.keep(changes.record()).ok().map(|_record| written);
        }
        if self.dirty.is_empty() {
            self.commits.in_flight = self.commits.last;
            self.barriers.in_flight = self.barriers.last;
        }
        self.dirty.is_empty()
    }

    /// Handles [`Layer::on_persisted`](crate::layer::Layer::on_persisted). Returns the items that
    /// are now on disk, or `None` if the write failed and will be retried later.
    pub(crate) fn written(
        &mut self,
        cx: &mut LayerContext<'_>,
        result: Result<(), Error>,
        notices: &Notices,
    ) -> Option<Vec<Item>> {
        let items = self.in_flight.take()?;
        let was_healthy = self.is_healthy();
        let what = notices.what;
        let Err(reason) = result else {
            self.disk = Disk::Healthy;
            self.written_version = self.version_in_flight;
            self.commits.durable = self.commits.in_flight;
            self.barriers.durable = self.barriers.in_flight;
            if !was_healthy {
                cx.notice(Level::Info, notices.recovered, || {
                    format!("{what} can be written to disk again")
                });
            }
            return Some(items);
        };
        self.dirty.extend(items);
        if was_healthy {
            cx.notice(Level::Error, notices.failed, || {
                format!(
                    "{what} cannot be written to disk: {reason}; changes stay in memory, and \
                         the write is retried every {RETRY:?}"
                )
            });
        }
        self.disk = Disk::Failed(reason);
        // The number of timers is far below the limit.
        _ = cx.set_timer(timer::DISK, RETRY);
        None
    }

    /// Handles the retry timer, so that the next flush tries the disk again.
    pub(crate) fn retry(&mut self) {
        self.disk = Disk::Retrying;
    }

    /// Like [`Self::restore_version_up_to`], for a layer that has only one format.
    pub(crate) fn restore_version(
        &mut self,
        value: &Bytes,
        what: &str,
    ) -> Result<Result<(), DecodeError>, Error> {
        self.restore_version_up_to(FIRST_VERSION, value, what)
    }

    /// Restores the version row. The inner error means that the row is corrupt.
    ///
    /// # Errors
    /// Fails if this release cannot read the rows, in which case the member must not start.
    pub(crate) fn restore_version_up_to(
        &mut self,
        latest: u32,
        value: &Bytes,
        what: &str,
    ) -> Result<Result<(), DecodeError>, Error> {
        match Reader::new(value).u32("version") {
            Ok(version) if (FIRST_VERSION..=latest).contains(&version) => {
                self.version = version;
                self.written_version = version;
                Ok(Ok(()))
            }
            Ok(later) => Err(Error::internal(format!(
                "a later version of thane wrote {what} (format version {later}; this version reads \
                 {latest}); run that version, or give this member a different data directory"
            ))),
            Err(damaged) => Ok(Err(damaged)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layer::rows::{Change, changes};
    use crate::layer::{APPLICATIONS, Layer};
    use crate::{Config, Node, Output, Seed, Time};

    const NUMBER: u8 = *APPLICATIONS.start();
    const NOTICES: Notices = Notices {
        what: "numbers",
        failed: "failed",
        recovered: "recovered",
    };

    /// Persists numbers. Each number except 0 has a row keyed by itself. A command lists the
    /// numbers that changed.
    #[derive(Debug)]
    struct Numbers {
        journal: Journal<u8>,
        value: Vec<u8>,
    }

    impl Numbers {
        fn flush(&mut self, cx: &mut LayerContext<'_>) -> bool {
            let belong_together = |first: &u8, second: &u8| (*first, *second) == (8, 9);
            self.journal
                .flush_in_groups(cx, belong_together, |number, changes| {
                    if *number > 0 {
                        changes.put(&[*number], &self.value);
                    }
                    true
                })
        }
    }

    impl Layer for Numbers {
        fn number(&self) -> u8 {
            NUMBER
        }

        fn command(&mut self, cx: &mut LayerContext<'_>, command: &[u8]) -> Result<Bytes, String> {
            for number in command {
                self.journal.changed(|| *number);
            }
            let has_all = self.flush(cx);
            Ok(vec![u8::from(has_all)].into())
        }

        fn timer(&mut self, cx: &mut LayerContext<'_>, _timer: u64) {
            self.journal.retry();
            self.flush(cx);
        }

        fn on_persisted(
            &mut self,
            cx: &mut LayerContext<'_>,
            _record: u64,
            result: Result<(), String>,
        ) {
            if let Some(items) = self
                .journal
                .written(cx, result.map_err(Error::internal), &NOTICES)
            {
                cx.tell(&items);
            }
            self.flush(cx);
        }
    }

    fn node(value_bytes: usize) -> Node {
        let mut numbers = Numbers {
            journal: Journal::default(),
            value: vec![0; value_bytes],
        };
        numbers.journal.turn_on();
        let config = Config::lan("a", "127.0.0.1:7946".parse().unwrap());
        Node::with_layers(config, Seed::from(7), Time::ZERO, vec![Box::new(numbers)]).unwrap()
    }

    /// Changes numbers, and returns whether the next record has all of them.
    fn change(node: &mut Node, now: Time, numbers: &[u8]) -> bool {
        node.command_layer(now, NUMBER, numbers).unwrap() == [1][..]
    }

    /// The number of the next record, if there is one, and its keys.
    fn record(node: &mut Node) -> Option<(u64, Vec<u8>)> {
        let key = |change: &Change| match change {
            Change::Put { key, .. } | Change::Remove { from: key, .. } => key[0],
        };
        std::iter::from_fn(|| node.poll_output()).find_map(|output| match output {
            Output::Keep { record, bytes, .. } => {
                Some((record, changes(&bytes).unwrap().iter().map(key).collect()))
            }
            _ => None,
        })
    }

    fn told(node: &mut Node) -> Option<Bytes> {
        std::iter::from_fn(|| node.poll_output()).find_map(|output| match output {
            Output::Told { what, .. } => Some(what),
            _ => None,
        })
    }

    #[test]
    fn a_failed_write_is_retried_together_with_later_changes() {
        let mut node = node(1);
        let now = Time::ZERO;
        assert!(change(&mut node, now, &[2, 1]));
        let (first, keys) = record(&mut node).unwrap();
        assert_eq!(keys, [1, 2, VERSION_ROW]);
        assert!(!change(&mut node, now, &[3, 2]));
        assert_eq!(record(&mut node), None, "one record at a time");
        node.handle_kept(now, NUMBER, first, Err("full".to_owned()));
        assert!(!change(&mut node, now, &[4]));
        assert_eq!(
            record(&mut node),
            None,
            "no write is attempted until the retry timer fires"
        );
        let now = now + RETRY;
        node.handle_timeout(now);
        let (second, keys) = record(&mut node).unwrap();
        assert_eq!(keys, [1, 2, 3, 4, VERSION_ROW]);
        node.handle_kept(now, NUMBER, second, Ok(()));
        assert_eq!(told(&mut node).unwrap(), [1, 2, 3, 4][..]);
        assert!(change(&mut node, now, &[0]));
        assert_eq!(record(&mut node), None, "an empty record is not written");
        change(&mut node, now, &[5]);
        assert!(matches!(record(&mut node), Some((_, keys)) if keys == [5]));
    }

    #[test]
    fn overflow_goes_into_the_next_record() {
        let mut node = node(RECORD_BYTES_MAX / 2);
        let now = Time::ZERO;
        assert!(!change(&mut node, now, &[1, 2, 3]));
        let (first, keys) = record(&mut node).unwrap();
        assert_eq!(keys, [1, 2, VERSION_ROW]);
        node.handle_kept(now, NUMBER, first, Ok(()));
        assert!(matches!(record(&mut node), Some((_, keys)) if keys == [3]));
    }

    #[test]
    fn a_full_record_does_not_split_a_group() {
        let mut node = node(RECORD_BYTES_MAX / 2);
        assert!(!change(&mut node, Time::ZERO, &[7, 8, 9, 10]));
        assert_eq!(record(&mut node).unwrap().1, [7, 8, 9, VERSION_ROW]);
    }
}
