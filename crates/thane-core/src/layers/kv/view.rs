//! Lock-based read access to the store from any thread.

use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::task::{Context, Poll};
use std::time::Duration;

use super::contents::Contents;
use super::entry::Entry;
use super::key_table::Key;
use super::limits::WATCHES_MAX;
use super::watches::{Changed, Wanted};
use crate::api::freshness::Freshness;
use crate::layers::replication::{Published, Verdict};
use crate::util::sync::{read_lock, write_lock};
use crate::util::time::Time;

/// Maximum number of entries read while holding the lock once.
const BATCH_MAX: usize = 256;

/// Read access to one member's replica. Clones are cheap.
///
/// Only [`super::Kv`] writes to it. Readers briefly block the writer, so no method holds the lock
/// for long.
#[derive(Debug, Clone, Default)]
pub struct View {
    contents: Arc<RwLock<Contents>>,
    freshness: Published,
    is_ahead: Arc<AtomicBool>,
    /// Whether the shared store's directory lists the whole fleet. The cells layer decides that.
    pub(crate) has_directory: Arc<AtomicBool>,
}

impl View {
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Contents> {
        read_lock(&self.contents)
    }

    pub(crate) fn change(&self) -> RwLockWriteGuard<'_, Contents> {
        write_lock(&self.contents)
    }

    /// Returns whether this replica is loading, current or stale. `now` is on the node's clock.
    pub fn freshness(&self, now: Time) -> Freshness {
        self.freshness.at(now)
    }

    /// Returns the number of times that this replica has finished loading. Every [`Watch`] is woken
    /// when the number increases, so a reader with its own copy can tell when that copy is
    /// complete.
    pub fn loads(&self) -> u64 {
        self.freshness.loads()
    }

    pub(super) fn publish(&self, contents: &mut Contents, verdict: Verdict) {
        if self.freshness.set(verdict) {
            contents.watches.wake_all();
        }
    }

    /// Whether writers should wait, because this member is far ahead of its fastest peer.
    #[doc(hidden)]
    pub fn is_ahead(&self) -> bool {
        self.is_ahead.load(Ordering::Relaxed)
    }

    pub(super) fn set_ahead(&self, is_ahead: bool) {
        self.is_ahead.store(is_ahead, Ordering::Relaxed);
    }

    /// The value of a key.
    pub fn get(&self, key: &str) -> Option<Entry> {
        self.read().entry(key)
    }

    /// The number of keys.
    pub fn len(&self) -> usize {
        self.read().visible_len()
    }

    /// Whether there are no keys.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The number of writes that make up a key, such as the parts of a counter.
    #[doc(hidden)]
    pub fn parts(&self, key: &str) -> usize {
        self.read().find(key).map_or(0, Key::len)
    }

    /// The counters that have hundreds of parts, each with its number of parts.
    #[doc(hidden)]
    pub fn large_counters(&self) -> Vec<(String, usize)> {
        self.read()
            .packed_keys()
            .map(|key| (key.name.to_owned(), key.len()))
            .collect()
    }

    /// The number of resets that deleted counters have left.
    #[doc(hidden)]
    pub fn resets(&self) -> usize {
        let contents = self.read();
        contents.len() - contents.visible_len()
    }

    /// Returns up to `most` entries with this prefix, ordered by key, starting after the key
    /// `after`.
    pub fn list(&self, prefix: &str, after: Option<&str>, most: usize) -> Vec<Entry> {
        let start = match after {
            Some(after) if after >= prefix => Bound::Excluded(after),
            _ => Bound::Included(prefix),
        };
        let contents = self.read();
        let entries = contents
            .visible(start)
            .take_while(|key| key.name.starts_with(prefix))
            .take(most);
        entries.map(|key| contents.to_entry(key)).collect()
    }

    /// Returns all entries with this prefix, ordered by key. They are read in batches, so
    /// concurrent changes may or may not be included.
    pub fn all(&self, prefix: &str) -> impl Iterator<Item = Entry> + use<> {
        let view = self.clone();
        let prefix = prefix.to_owned();
        let mut read = VecDeque::new();
        let mut after = None;
        let mut is_over = false;
        std::iter::from_fn(move || {
            if read.is_empty() && !is_over {
                read = view.list(&prefix, after.as_deref(), BATCH_MAX).into();
                is_over = read.len() < BATCH_MAX;
                after = read.back().map(|entry| Arc::clone(&entry.key));
            }
            read.pop_front()
        })
    }

    /// The number of keys with this prefix.
    pub(crate) fn count(&self, prefix: &str) -> usize {
        self.read()
            .visible(Bound::Included(prefix))
            .take_while(|key| key.name.starts_with(prefix))
            .count()
    }

    /// The entry at this index among those with this prefix.
    pub(crate) fn nth(&self, prefix: &str, index: usize) -> Option<Entry> {
        let contents = self.read();
        let key = contents.visible(Bound::Included(prefix)).nth(index)?;
        key.name.starts_with(prefix).then(|| contents.to_entry(key))
    }

    /// The time until a key expires. Zero if it has no lease.
    pub(crate) fn lease_left(&self, key: &str, now: Time) -> Duration {
        let contents = self.read();
        let ends = contents
            .entry(key)
            .and_then(|entry| entry.ends)
            .unwrap_or_default();
        Duration::from_millis(ends.saturating_sub(contents.epoch)).saturating_sub(now.since_start())
    }

    /// Watches the current entries with this prefix, and then each change. Returns `None` if there
    /// are too many watches.
    pub fn watch(&self, prefix: &str) -> Option<Watch> {
        self.begin_watch(prefix, Wanted::All)
    }

    /// Watches only the changes to keys with this prefix, omitting the current entries and the
    /// entries that this member copies when it joins. Returns `None` if there are too many watches.
    pub fn watch_changes(&self, prefix: &str) -> Option<Watch> {
        self.begin_watch(prefix, Wanted::RumorBody)
    }

    /// Like [`View::watch_changes`], but the changes may reach the disk later than the watch.
    #[doc(hidden)]
    pub fn watch_for_display(&self) -> Option<Watch> {
        self.begin_watch("", Wanted::Display)
    }

    fn begin_watch(&self, prefix: &str, wanted: Wanted) -> Option<Watch> {
        let mut contents = self.change();
        let has_room = contents.watches.len() < WATCHES_MAX;
        let number = has_room.then(|| contents.watches.add(prefix, wanted));
        drop(contents);
        let view = self.clone();
        let prefix = prefix.to_owned();
        number.map(|number| Watch {
            view,
            number,
            prefix,
            read: VecDeque::new(),
            is_listing: wanted == Wanted::All,
            after: None,
            completion: Completion::AfterListing,
        })
    }

    /// Ends all watches, because the node has stopped.
    pub fn close(&self) {
        self.change().watches.end();
    }
}

/// An update from a [`Watch`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Update {
    /// The current value of a key.
    Is(Entry),
    /// The key was deleted, or has expired.
    Gone(Arc<str>),
    /// All current entries have been sent. Changes follow.
    Complete,
    /// The watch was too slow, and missed changes. All current entries follow again, up to
    /// [`Update::Complete`]; any key that is not among them was deleted.
    Again,
}

/// A stream of the current entries, followed by changes.
#[derive(Debug)]
pub struct Watch {
    view: View,
    number: u64,
    prefix: String,
    read: VecDeque<Update>,
    /// The current entries are still being sent.
    is_listing: bool,
    /// The key of the last current entry that was sent.
    after: Option<Arc<str>>,
    completion: Completion,
}

/// When a watch sends [`Update::Complete`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Completion {
    AfterListing,
    /// After the listing, unless the replica is loading.
    IfLoaded,
    /// The replica was loading, so the rest of its entries arrive as changes first.
    Deferred,
}

impl Watch {
    /// Holds back [`Update::Complete`] until the replica has loaded, and all its entries have been
    /// sent.
    #[must_use]
    pub fn complete_when_loaded(mut self) -> Self {
        self.completion = Completion::IfLoaded;
        self
    }

    /// Omits the current entries, but not those that this member copies later.
    #[doc(hidden)]
    pub fn skip_listing(&mut self) {
        self.is_listing = false;
    }

    fn is_loaded(&self) -> bool {
        self.view.freshness(Time::ZERO).is_loaded()
    }

    /// Polls for the next update, which is `None` once the node has stopped. If no update is ready,
    /// the task is woken later.
    pub fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<Update>> {
        loop {
            if let Some(update) = self.read.pop_front() {
                return Poll::Ready(Some(update));
            }
            if self.is_listing {
                if self.completion == Completion::IfLoaded && !self.is_loaded() {
                    self.completion = Completion::Deferred;
                }
                let entries = self
                    .view
                    .list(&self.prefix, self.after.as_deref(), BATCH_MAX);
                self.is_listing = entries.len() == BATCH_MAX;
                self.after = entries.last().map(|entry| Arc::clone(&entry.key));
                self.read.extend(entries.into_iter().map(Update::Is));
                if !self.is_listing && self.completion != Completion::Deferred {
                    self.read.push_back(Update::Complete);
                }
                continue;
            }
            let mut contents = self.view.change();
            match contents.watches.take(self.number, BATCH_MAX) {
                Changed::TooMany => {
                    self.is_listing = true;
                    self.after = None;
                    if self.completion == Completion::Deferred {
                        self.completion = Completion::IfLoaded;
                    }
                    return Poll::Ready(Some(Update::Again));
                }
                Changed::Keys(keys) if keys.is_empty() => {
                    if contents.watches.are_closed {
                        return Poll::Ready(None);
                    }
                    if self.completion == Completion::Deferred && self.is_loaded() {
                        self.completion = Completion::IfLoaded;
                        return Poll::Ready(Some(Update::Complete));
                    }
                    contents.watches.wait(self.number, context.waker());
                    return Poll::Pending;
                }
                Changed::Keys(keys) => {
                    let update =
                        |key: Arc<str>| contents.entry(&key).map_or(Update::Gone(key), Update::Is);
                    self.read.extend(keys.into_iter().map(update));
                }
            }
        }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.view.change().watches.remove(self.number);
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;
    use crate::layers::kv::write::{Dot, Payload, Write};

    fn put(view: &View, key: &str, number: u64) {
        let payload = Payload::register(number.to_string().as_bytes());
        view.change().add(
            key,
            Write::new(Dot { writer: 1, number }, number, 0, payload),
        );
    }

    fn next(watch: &mut Watch) -> String {
        match watch.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Some(Update::Is(entry))) => {
                format!("{}={:?}", entry.key, entry.value.bytes().unwrap())
            }
            Poll::Ready(Some(Update::Gone(key))) => format!("{key} is gone"),
            Poll::Ready(other) => format!("{other:?}"),
            Poll::Pending => "nothing".to_owned(),
        }
    }

    #[test]
    fn a_watch_reports_the_state_and_then_each_change() {
        let view = View::default();
        put(&view, "config/a", 1);
        put(&view, "other", 2);
        let mut watch = view.watch("config/").unwrap();
        assert_eq!(
            [next(&mut watch), next(&mut watch), next(&mut watch)],
            ["config/a=b\"1\"", "Some(Complete)", "nothing"]
        );
        put(&view, "other", 3);
        assert_eq!(next(&mut watch), "nothing");
        put(&view, "config/b", 4);
        view.change().remove(
            "config/a",
            Dot {
                writer: 1,
                number: 1,
            },
        );
        assert_eq!(
            [next(&mut watch), next(&mut watch)],
            ["config/a is gone", "config/b=b\"4\""]
        );
        view.close();
        assert_eq!(next(&mut watch), "None");
        drop(watch);
        assert_eq!(view.read().watches.len(), 0);
    }

    #[test]
    fn a_change_watch_ignores_the_end_of_a_conflict() {
        let view = View::default();
        put(&view, "a", 1);
        let mut all = view.watch("").unwrap();
        let mut news = view.watch_changes("").unwrap();
        assert_eq!(
            [next(&mut all), next(&mut all)],
            ["a=b\"1\"", "Some(Complete)"]
        );
        put(&view, "a", 2);
        assert_eq!([next(&mut all), next(&mut news)], ["a=b\"2\"", "a=b\"2\""]);
        view.change().remove(
            "a",
            Dot {
                writer: 1,
                number: 1,
            },
        );
        assert_eq!([next(&mut all), next(&mut news)], ["a=b\"2\"", "nothing"]);
        view.change().remove(
            "a",
            Dot {
                writer: 1,
                number: 2,
            },
        );
        assert_eq!(
            [next(&mut all), next(&mut news)],
            ["a is gone", "a is gone"]
        );
    }

    #[test]
    fn long_lists_come_whole_and_in_order() {
        let view = View::default();
        let count = 2 * BATCH_MAX as u64 + 7;
        (1..=count).for_each(|number| put(&view, &format!("key/{number:05}"), number));
        put(&view, "kez", count + 1);
        let keys: Vec<_> = view.all("key/").map(|entry| entry.key).collect();
        assert!(keys.len() as u64 == count && keys.is_sorted());
        assert_eq!(
            view.list("key/", Some("key/00003"), 1)[0].key,
            "key/00004".into()
        );
        assert_eq!(view.list("key/", Some("a"), 1)[0].key, "key/00001".into());
        let mut watch = view.watch("key/").unwrap();
        let told = std::iter::from_fn(|| {
            Some(next(&mut watch)).filter(|update| update != "Some(Complete)")
        })
        .count();
        assert_eq!(told as u64, count);
    }
}
