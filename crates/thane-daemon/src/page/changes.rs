//! The log of recent changes. Each has a sequence number, so that a page can resume where it left
//! off.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};

use serde::Serialize;
use thane::Tags;
use thane::access::{self, Principal};
use thane::sync::lock;
use thane_api::places::{Place, Spot};
use tokio::sync::watch;

/// Maximum number of changes kept.
const CHANGES_MAX: usize = 5000;
/// Changes of the same kind within this many milliseconds are merged.
const TOGETHER: u64 = 1000;
/// Maximum number of accusers named in one change.
const ACCUSERS_MAX: usize = 12;

/// An entry in the change log.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Change {
    /// The sequence number. A merged change has the number of its first part.
    pub(super) number: u64,
    /// Unix time in milliseconds.
    pub(super) at: u64,
    pub(super) kind: Kind,
    #[serde(flatten)]
    pub(super) what: What,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    // Members.
    Joined,
    Suspect,
    Cleared,
    Unreachable,
    Reachable,
    Failed,
    Back,
    Left,
    /// The members' tags changed.
    Updated,
    Forgotten,
    /// The members' location or round-trip time was measured again.
    Located,
    // Service instances.
    Registered,
    Deregistered,
    Check,
    // Cluster-wide state.
    Event,
    Key,
}

impl Change {
    /// Whether a viewer may learn of this change. Only the names of keys are restricted.
    pub(super) fn is_visible_to(&self, viewer: &Principal) -> bool {
        !matches!(&self.what, What::Key { key, .. } if !viewer.sees(access::Kind::Key, key))
    }
}

/// The subject and details of a change.
#[derive(Debug, Clone, Serialize)]
#[serde(untagged)]
pub(crate) enum What {
    Members(Batch),
    Located {
        located: Vec<Located>,
        /// All locations, if the list has changed.
        #[serde(skip_serializing_if = "Option::is_none")]
        places: Option<Vec<Place>>,
    },
    Service {
        service: String,
        member: Arc<str>,
        #[serde(flatten)]
        instance: Instance,
        /// Whether the instance appeared or disappeared with its member, whose own change already
        /// reports that.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        quiet: bool,
    },

    Event {
        name: String,
        payload: String,
    },
    Key {
        key: Arc<str>,
        action: &'static str,
    },
}

/// Members that have changed in the same way for the same reason.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct Batch {
    pub(super) members: Vec<Arc<str>>,
    /// The reason, in a few words.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub(super) why: &'static str,
    /// The accusers.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) by: BTreeSet<Arc<str>>,
    /// The members' full entries, if the page may not have their current state.
    #[serde(rename = "new", skip_serializing_if = "Vec::is_empty")]
    pub(super) present: Vec<MemberEntry<Tags>>,
}

/// A member as sent to the page. `T` is its tags, or their index in a shared list, since many
/// members have the same tags.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct MemberEntry<T> {
    pub(super) name: Arc<str>,
    pub(super) addr: String,
    /// Omitted for a live member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) state: Option<&'static str>,
    pub(super) since: u64,
    #[serde(flatten)]
    pub(super) spot: Spot,
    pub(super) tags: T,
}

#[derive(Debug, Clone, Serialize)]
pub(crate) struct Located {
    pub(super) name: Arc<str>,
    #[serde(flatten)]
    pub(super) spot: Spot,
}

/// A service instance, with its worst check unless all are passing.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Instance {
    pub(super) id: String,
    pub(super) port: i64,
    /// Whether it runs on a machine without an agent.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) external: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) tags: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) state: Option<&'static str>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) check: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) output: String,
}

/// A position in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Cursor {
    /// Identifies the log. It changes when the log is reset.
    life: u64,
    /// The sequence number of the last change that was read.
    number: u64,
}

impl Cursor {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (life, number) = text.split_once('.')?;
        Some(Self {
            life: u64::from_str_radix(life, 16).ok()?,
            number: number.parse().ok()?,
        })
    }
}

impl std::fmt::Display for Cursor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:x}.{}", self.life, self.number)
    }
}

/// The change log. Adding to it never waits for readers.
#[derive(Debug)]
pub(crate) struct ChangeLog {
    log: Mutex<Log>,
    /// The number of the last change.
    news: watch::Sender<u64>,
}

#[derive(Debug)]
struct Log {
    life: u64,
    last: u64,
    changes: VecDeque<Change>,
    /// The log is complete from this time on.
    known_since: u64,
}

impl ChangeLog {
    /// Creates a log that starts at `now`, a Unix time in milliseconds.
    pub(crate) fn new(now: u64) -> Self {
        let log = Log {
            life: draw(),
            last: 0,
            changes: VecDeque::new(),
            known_since: now,
        };
        Self {
            log: Mutex::new(log),
            news: watch::Sender::new(0),
        }
    }

    pub(crate) fn add(&self, at: u64, kind: Kind, what: What) {
        let mut log = lock(&self.log);
        log.last += 1;
        let number = log.last;
        if log.changes.len() == CHANGES_MAX
            && let Some(oldest) = log.changes.pop_front()
        {
            log.known_since = oldest.at;
        }
        log.changes.push_back(Change {
            number,
            at,
            kind,
            what,
        });
        drop(log);
        self.news.send_replace(number);
    }

    /// Resets the log after changes were missed, which makes pages start from a new snapshot.
    pub(super) fn begin_anew(&self, now: u64) {
        let mut log = lock(&self.log);
        log.life = draw();
        log.changes.clear();
        log.known_since = now;
        drop(log);
        self.news.send_modify(|_same| ());
    }

    /// Subscribes to notifications of changes.
    pub(super) fn subscribe(&self) -> watch::Receiver<u64> {
        self.news.subscribe()
    }

    /// Returns the cursor at the current end of the log.
    pub(super) fn end(&self) -> Cursor {
        let log = lock(&self.log);
        Cursor {
            life: log.life,
            number: log.last,
        }
    }

    /// Returns the changes after `cursor`, and the new end. Returns `None` if some of them have
    /// been dropped.
    pub(super) fn after(&self, cursor: Cursor) -> Option<(Vec<Change>, Cursor)> {
        let log = lock(&self.log);
        let missing = usize::try_from(log.last.checked_sub(cursor.number)?).ok()?;
        let first = log
            .changes
            .len()
            .checked_sub(missing)
            .filter(|_| cursor.life == log.life)?;
        let end = Cursor {
            life: log.life,
            number: log.last,
        };
        Some((merged(log.changes.range(first..)), end))
    }

    /// Returns up to `most` recent changes for the history view, and the time from which that
    /// history is complete.
    pub(super) fn history(&self, most: usize) -> (Vec<Change>, u64) {
        let log = lock(&self.log);
        let mut changes = merged(
            log.changes
                .iter()
                .filter(|change| change.kind != Kind::Located),
        );
        let forgotten = changes.len().saturating_sub(most);
        let known_since = changes
            .drain(..forgotten)
            .next_back()
            .map_or(log.known_since, |last| last.at);
        (changes, known_since)
    }
}

fn draw() -> u64 {
    let mut bytes = [0; 8];
    // If `getrandom` fails, a page that reconnects may not notice a restart. It gets the full state
    // within a minute anyway.
    _ = getrandom::fill(&mut bytes);
    u64::from_le_bytes(bytes) >> 16
}

/// Merges changes of the same kind that are close in time, while preserving the order of each
/// member's changes.
fn merged<'a>(changes: impl Iterator<Item = &'a Change>) -> Vec<Change> {
    let mut merged = Vec::new();
    for change in changes {
        if !join(&mut merged, change) {
            merged.push(change.clone());
        }
    }
    merged
}

/// Merges a change into an earlier one of the same kind, and returns whether it could.
fn join(merged: &mut [Change], change: &Change) -> bool {
    let What::Members(new) = &change.what else {
        return false;
    };
    for earlier in merged
        .iter_mut()
        .rev()
        .take_while(|earlier| earlier.at + TOGETHER >= change.at)
    {
        let What::Members(known) = &mut earlier.what else {
            continue;
        };
        if earlier.kind == change.kind && known.why == new.why {
            known.members.extend(new.members.iter().cloned());
            known.present.extend(new.present.iter().cloned());
            let room = ACCUSERS_MAX.saturating_sub(known.by.len());
            known.by.extend(new.by.iter().take(room).cloned());
            return true;
        }
        if known.members.iter().any(|name| new.members.contains(name)) {
            return false;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(log: &ChangeLog, at: u64, kind: Kind, name: &str) {
        let members = vec![name.into()];
        let by = BTreeSet::from(["a".into()]);
        log.add(
            at,
            kind,
            What::Members(Batch {
                members,
                why: "silent",
                by,
                present: Vec::new(),
            }),
        );
    }

    fn summarize(changes: &[Change]) -> Vec<(u64, Kind, String)> {
        let read = |change: &Change| match &change.what {
            What::Members(it) => (change.number, change.kind, it.members.join(" ")),
            other => panic!("{other:?}"),
        };
        changes.iter().map(read).collect()
    }

    #[test]
    fn a_reader_resumes_where_it_stopped() {
        let log = ChangeLog::new(5);
        let start = log.end();
        add(&log, 10, Kind::Failed, "b");
        let (first, cursor) = log.after(start).unwrap();
        assert_eq!(summarize(&first), [(1, Kind::Failed, "b".to_owned())]);
        assert!(log.after(cursor).unwrap().0.is_empty());
        assert_eq!(Cursor::parse(&cursor.to_string()), Some(cursor));
        assert_eq!(Cursor::parse(""), None);
        let other = Cursor {
            life: cursor.life ^ 1,
            ..cursor
        };
        assert!(
            log.after(other).is_none()
                && log
                    .after(Cursor {
                        number: 2,
                        ..cursor
                    })
                    .is_none()
        );
        (0..CHANGES_MAX as u64).for_each(|number| add(&log, 20 + number, Kind::Back, "b"));
        assert!(log.after(start).is_none(), "the first change was evicted");
        assert!(log.after(cursor).is_some());
        log.begin_anew(9_000);
        assert!(log.after(cursor).is_none());
    }

    #[test]
    fn the_history_reports_since_when_it_is_complete() {
        let log = ChangeLog::new(5);
        for at in [100, 5_000, 10_000] {
            add(&log, at, Kind::Failed, "b");
        }
        let history = |most: usize| {
            let (changes, known_since) = log.history(most);
            (summarize(&changes).len(), known_since)
        };
        assert_eq!([history(9), history(2)], [(3, 5), (2, 100)]);
    }

    #[test]
    fn simultaneous_failures_are_one_change() {
        use Kind::{Failed, Suspect};
        let log = ChangeLog::new(0);
        let start = log.end();
        for (at, kind, name) in [
            (10, Suspect, "b"),
            (20, Suspect, "c"),
            (30, Failed, "b"),
            (40, Suspect, "d"),
            (50, Failed, "c"),
            // The member was cleared and then accused again, so this change is not merged into the
            // first change.
            (60, Suspect, "b"),
            (5000, Failed, "d"),
        ] {
            add(&log, at, kind, name);
        }
        let (changes, _) = log.after(start).unwrap();
        assert_eq!(
            summarize(&changes),
            [
                (1, Suspect, "b c d".to_owned()),
                (3, Failed, "b c".to_owned()),
                (6, Suspect, "b".to_owned()),
                (7, Failed, "d".to_owned())
            ]
        );
    }
}
