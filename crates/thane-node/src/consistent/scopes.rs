//! Notifications of changes to keys, prefixes and sessions.

use std::collections::BTreeMap;
use std::sync::Mutex;

use thane_core::consistent::{Part, SessionId};
use tokio::sync::watch;

use crate::in_flight::{InFlight, stream_of};
use crate::sync::lock;

/// The keys that a watcher is interested in.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// One key.
    Key(String),
    /// All keys with this prefix.
    Prefix(String),
    /// The sessions: one was created or has ended.
    Sessions,
}

impl From<&Scope> for Part {
    fn from(scope: &Scope) -> Self {
        match scope {
            Scope::Key(key) => Self::Key(key.as_str().into()),
            Scope::Prefix(prefix) => Self::Prefix(prefix.as_str().into()),
            Scope::Sessions => Self::Sessions,
        }
    }
}

type Watchers = BTreeMap<String, watch::Sender<()>>;

/// The watched scopes. The cost of a change depends on the changed keys, not on the number of
/// watchers.
#[derive(Debug, Default)]
pub(super) struct Scopes(Mutex<Index>);

#[derive(Debug, Default)]
struct Index {
    keys: Watchers,
    /// Prefixes by their length, so that a key needs one lookup per length.
    prefixes: BTreeMap<usize, Watchers>,
    sessions: watch::Sender<()>,
    /// The number of new subscriptions until the next sweep, which removes the scopes that are no
    /// longer watched.
    until_sweep: usize,
}

/// Minimum number of subscriptions between two sweeps.
const SWEEP_INTERVAL_MIN: usize = 64;

impl Index {
    fn sweep(&mut self) {
        let mut remaining = 0;
        for watchers in self.prefixes.values_mut().chain([&mut self.keys]) {
            watchers.retain(|_, sender| sender.receiver_count() > 0);
            remaining += watchers.len();
        }
        self.prefixes.retain(|_, watchers| !watchers.is_empty());
        self.until_sweep = remaining.max(SWEEP_INTERVAL_MIN);
    }

    fn count_subscription(&mut self) {
        if self.until_sweep == 0 {
            self.sweep();
        }
        self.until_sweep -= 1;
    }
}

impl Scopes {
    pub(super) fn subscribe(&self, scope: Scope) -> Changes {
        let mut index = lock(&self.0);
        index.count_subscription();
        let changed = match scope {
            Scope::Key(key) => index.keys.entry(key).or_default().subscribe(),
            Scope::Prefix(prefix) => index
                .prefixes
                .entry(prefix.len())
                .or_default()
                .entry(prefix)
                .or_default()
                .subscribe(),
            Scope::Sessions => index.sessions.subscribe(),
        };
        Changes {
            changed,
            in_flight: InFlight::default(),
        }
    }

    /// Reports the keys that have changed, and the sessions that were opened or have ended.
    pub(super) fn changed(&self, keys: &[impl AsRef<str>], sessions: &[SessionId]) {
        if keys.is_empty() && sessions.is_empty() {
            return;
        }
        let index = lock(&self.0);
        if !sessions.is_empty() {
            index.sessions.send_replace(());
        }
        for sender in keys.iter().filter_map(|key| index.keys.get(key.as_ref())) {
            sender.send_replace(());
        }
        for (length, watchers) in &index.prefixes {
            let mut previous = None;
            for prefix in keys.iter().filter_map(|key| key.as_ref().get(..*length)) {
                // The keys of each command are sorted, so equal prefixes are mostly adjacent.
                if previous.replace(prefix) != Some(prefix)
                    && let Some(sender) = watchers.get(prefix)
                {
                    sender.send_replace(());
                }
            }
        }
    }

    /// Whether any scope has a subscriber.
    pub(super) fn is_watched(&self) -> bool {
        let mut index = lock(&self.0);
        let is_live =
            |watchers: &Watchers| watchers.values().any(|sender| sender.receiver_count() > 0);
        let is_watched = index.sessions.receiver_count() > 0
            || index.prefixes.values().chain([&index.keys]).any(is_live);
        if !is_watched {
            index.sweep();
        }
        is_watched
    }

    pub(super) fn all_changed(&self) {
        let index = lock(&self.0);
        let watchers = index.prefixes.values().chain([&index.keys]);
        for sender in watchers.flat_map(Watchers::values).chain([&index.sessions]) {
            sender.send_replace(());
        }
    }
}

/// A subscription to changes in a [`Scope`]. It survives voter restarts, changes of voters and
/// restores.
#[derive(Debug, Clone)]
pub struct Changes {
    changed: watch::Receiver<()>,
    in_flight: InFlight<(Self, Result<(), watch::error::RecvError>)>,
}

stream_of!(Changes, (), |changes| changes.changed.changed().await);

impl Changes {
    /// Waits for the next change, or returns immediately if there was one since the last call.
    /// Cancel-safe.
    ///
    /// It may also return without a change, for example after this member has loaded a snapshot.
    pub async fn next(&mut self) {
        if self.changed.changed().await.is_err() {
            // The replica is gone, so the node has stopped.
            std::future::pending::<()>().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_wakes_exactly_the_scopes_that_contain_it() {
        let key = |key: &str| Scope::Key(key.into());
        let prefix = |prefix: &str| Scope::Prefix(prefix.into());
        let scopes = Scopes::default();
        let cases = [
            (key("app/é"), true),
            (key("app/"), false),
            (prefix(""), true),
            (prefix("app/"), true),
            (prefix("app/é"), true),
            // A prefix of this length would split the last character of the changed key.
            (prefix("app/x"), false),
            (prefix("db/"), true),
            (prefix("db/1/"), false),
            (Scope::Sessions, false),
        ];
        let watchers =
            cases.map(|(scope, is_woken)| (scopes.subscribe(scope.clone()), scope, is_woken));
        // Abandoned scopes must not accumulate, and removing them must not affect the others.
        for n in 0..1000 {
            drop(scopes.subscribe(key(&n.to_string())));
        }
        assert!(lock(&scopes.0).keys.len() <= 2 + SWEEP_INTERVAL_MIN);
        scopes.changed(&["app/é", "db/1"], &[]);
        for (changes, scope, is_woken) in watchers {
            assert_eq!(
                changes.changed.has_changed().unwrap(),
                is_woken,
                "{scope:?}"
            );
        }
    }
}
