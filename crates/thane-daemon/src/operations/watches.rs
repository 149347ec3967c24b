//! The key watches of one connection, which its client polls.

mod selected;

use std::collections::BTreeMap;
use std::time::Duration;

use thane::access::{Kind, Principal};
use thane::kv::{KvEvent, Watch};
use thane::{CommandError, Error};
use thane_wire::rpc::{KeyEntry, KeyUpdate, KeyUpdates, WatchKeys};
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, timeout_at};

use crate::events::kv::{PairUpdate, PairWatch, entry, pair_entry, size};

/// Maximum number of updates in one response, and its approximate maximum size.
const UPDATES_MAX: usize = 1024;
const RESPONSE_BYTES: usize = 1 << 20;
/// Maximum time that one request waits for an update.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Maximum number of watches per client.
const WATCHES_MAX: usize = 64;

/// A watch on either key space.
#[derive(Debug)]
pub(super) enum Updates {
    Store(Watch),
    Consistent(Box<PairWatch>),
    Selected(selected::Selected),
}

impl Updates {
    async fn next(&mut self) -> Result<KeyUpdate, Error> {
        Ok(match self {
            Self::Selected(watch) => watch.next().await?,
            Self::Store(watch) => match watch.next().await.ok_or(CommandError::Stopped)? {
                KvEvent::Put(stored) => KeyUpdate::Is(entry(&stored)),
                KvEvent::Deleted(key) => KeyUpdate::Gone(key.to_string()),
                KvEvent::Synced => KeyUpdate::Complete,
                KvEvent::Reset => KeyUpdate::Again,
            },
            Self::Consistent(watch) => match watch.next().await? {
                PairUpdate::Put(pair) => KeyUpdate::Is(pair_entry(&pair)),
                PairUpdate::Gone(key) => KeyUpdate::Gone(key.to_string()),
                PairUpdate::Complete => KeyUpdate::Complete,
            },
        })
    }
}

#[derive(Debug, Default)]
pub(super) struct Watches {
    all: BTreeMap<u64, FilteredWatch>,
    last: u64,
}

#[derive(Debug)]
struct FilteredWatch {
    updates: Updates,
    prefix: String,
    /// The principal whose rules have filtered the updates so far.
    principal: Principal,
}

impl Watches {
    fn add(
        &mut self,
        principal: &Principal,
        prefix: String,
        updates: Updates,
    ) -> Result<u64, Error> {
        if self.all.len() >= WATCHES_MAX {
            return Err(Error::overloaded(format!(
                "This connection has reached the limit of {WATCHES_MAX} watches; open another \
                     connection"
            )));
        }
        self.last += 1;
        self.all.insert(
            self.last,
            FilteredWatch {
                updates,
                prefix,
                principal: principal.clone(),
            },
        );
        Ok(self.last)
    }

    /// Returns a watch's pending updates. If there are none, waits for the next update until the
    /// client's timeout. `open` starts watching a prefix.
    pub(super) async fn next<F: Future<Output = Result<Updates, Error>>>(
        &mut self,
        principal: &Principal,
        WatchKeys {
            prefix,
            watch: mut number,
            wait_ns,
        }: WatchKeys,
        open: impl Fn(String) -> F,
    ) -> Result<KeyUpdates, Error> {
        if number == 0 {
            number = self.add(principal, prefix.clone(), open(prefix).await?)?;
        }
        let watch = self.all.get_mut(&number).ok_or_else(|| {
            Error::not_found("this connection has no such watch; use watch number 0 to start one")
        })?;
        if !watch.principal.has_same_rules(principal) {
            // The caller's rules have changed which keys it can see, so the client has to start
            // over.
            watch.updates = open(watch.prefix.clone()).await?;
            watch.principal = principal.clone();
            return Ok(KeyUpdates {
                watch: number,
                updates: vec![KeyUpdate::Again],
            });
        }
        let mut updates = Vec::new();
        let mut bytes = 0;
        let deadline = Instant::now() + Duration::from_nanos(wait_ns).min(WAIT_MAX);
        while updates.len() < UPDATES_MAX && bytes < RESPONSE_BYTES {
            // Updates that are already queued are returned immediately.
            let until = if updates.is_empty() {
                deadline
            } else {
                Instant::now()
            };
            let update = tokio::select! {
                biased;
                () = principal.changed(), if principal.is_restricted() && updates.is_empty() => break,
                update = timeout_at(until, watch.updates.next()) => update,
            };
            match update {
                Ok(Ok(KeyUpdate::Is(KeyEntry { key, .. }) | KeyUpdate::Gone(key)))
                    if !principal.sees(Kind::Key, &key) =>
                {
                    // A long run of hidden keys must not delay other clients.
                    consume_budget().await;
                }
                Ok(Ok(update)) => {
                    bytes += if let KeyUpdate::Is(entry) = &update {
                        size(entry)
                    } else {
                        0
                    };
                    updates.push(update);
                }
                Ok(Err(error)) if updates.is_empty() => return Err(error),
                // The next request reports the error, after the client has received these updates.
                Ok(Err(_)) | Err(_) => break,
            }
        }
        Ok(KeyUpdates {
            watch: number,
            updates,
        })
    }
}
