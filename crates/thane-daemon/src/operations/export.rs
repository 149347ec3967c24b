//! Exports of one key space at a single moment, and imports that keep Consul's flags.

use std::collections::BTreeMap;
use std::fmt;
use std::iter::Peekable;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use thane::access::{Kind, Level, Need};
use thane::consistent::Part;
use thane::consistent::{Pair, Step};
use thane::kv::{Entry, Kv, KvEvent, Value, Watch};
use thane::{CommandError, Error, Freshness};
use thane_api::key_space::check_size;
use thane_http::admission::Class;
use thane_http::{FLAGS_PREFIX, stored_flags};
use thane_wire::rpc::{
    ExportKeys, ExportPage, ExportedKey, ImportConsistentKeys, ImportedKey, ReadKeySpaces,
};
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::yield_now;
use tokio::time::timeout;

use super::backup::{OpenConsistentKeys, OpenNode, Reserve};
use super::store::{InspectStore, StoreOperation};
use super::{Agent, Caller, Consistency, Context, Operation, View, consistent};
use crate::events::kv::{Store, entry, pair_entry, size};

/// Maximum number of keys in one page, and its approximate maximum size.
const PAGE_KEYS_MAX: usize = 1024;
const PAGE_BYTES: usize = 256 << 10;
/// The number of updates to read before yielding to other clients.
const UPDATES_PER_TURN: usize = 1024;
/// How long a reader tries to catch up with the store's writers.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(45);

/// Reads the store's keys with any of these prefixes, as they were at one moment on this agent.
///
/// Holding the store's lock for the whole read would stall the node. Instead, this reads through
/// watches, and applies the changes that they report until none is pending. The result is the state
/// at that instant.
#[derive(Debug)]
pub(super) struct ReadAtOneMoment(pub(super) Vec<String>);

impl StoreOperation for ReadAtOneMoment {
    type Output = BTreeMap<Arc<str>, Entry>;

    async fn apply(self, kv: Kv, _cx: Context<'_>) -> Result<Self::Output, Error> {
        self.read(&kv).await
    }
}

impl ReadAtOneMoment {
    pub(super) async fn read(self, kv: &Kv) -> Result<BTreeMap<Arc<str>, Entry>, Error> {
        let mut followers = self
            .0
            .into_iter()
            .map(|prefix| {
                Ok(Follower {
                    watch: kv.watch(&prefix)?,
                    prefix,
                    is_complete: false,
                })
            })
            .collect::<Result<Vec<_>, Error>>()?;
        let mut entries = BTreeMap::new();
        let catch_up = async {
            let mut since_turn = 0;
            loop {
                let before = since_turn;
                for follower in &mut followers {
                    since_turn += usize::from(follower.advance(&mut entries).await?);
                }
                if since_turn == before {
                    return Ok::<(), Error>(());
                }
                if since_turn >= UPDATES_PER_TURN {
                    since_turn = 0;
                    yield_now().await;
                }
            }
        };
        timeout(CATCH_UP_TIMEOUT, catch_up)
            .await
            .map_err(|_elapsed| {
                Error::overloaded(
                    "the store changes faster than it can be read; try again when it is less busy",
                )
            })??;
        Ok(entries)
    }
}

struct Follower {
    prefix: String,
    watch: Watch,
    /// Whether the watch has delivered the initial state.
    is_complete: bool,
}

impl Follower {
    /// Applies the next update. Returns false if the entries with this prefix are current.
    async fn advance(&mut self, entries: &mut BTreeMap<Arc<str>, Entry>) -> Result<bool, Error> {
        let next = self.watch.next();
        let Some(update) = (if self.is_complete {
            next.now_or_never()
        } else {
            Some(next.await)
        }) else {
            return Ok(false);
        };
        match update.ok_or(CommandError::Stopped)? {
            KvEvent::Put(entry) => _ = entries.insert(Arc::clone(&entry.key), entry),
            KvEvent::Deleted(key) => _ = entries.remove(&key),
            KvEvent::Synced => self.is_complete = true,
            KvEvent::Reset => {
                self.is_complete = false;
                entries.retain(|key, _| !key.starts_with(&self.prefix));
            }
        }
        Ok(true)
    }
}

/// A paginated export that a client has not finished reading.
pub(crate) struct Export {
    /// The request for the next page.
    next: ExportKeys,
    revision: u64,
    is_stale: bool,
    keys: Peekable<Keys>,
    _slot: OwnedSemaphorePermit,
}

impl fmt::Debug for Export {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.next.fmt(f)
    }
}

/// Keys are converted and freed page by page.
type Keys = Box<dyn Iterator<Item = Key> + Send + Sync>;

#[derive(Debug)]
enum Key {
    Consistent(Pair),
    Store { entry: Entry, flags: u64 },
}

impl Key {
    fn exported(self) -> ExportedKey {
        match self {
            Self::Store {
                entry: stored,
                flags,
            } => ExportedKey {
                entry: entry(&stored),
                flags,
            },
            Self::Consistent(pair) => ExportedKey {
                entry: pair_entry(&pair),
                flags: pair.flags,
            },
        }
    }
}

impl Caller {
    /// Reads a page. Uses the export in `current` if the request asks for its next page, and
    /// otherwise starts a new export.
    pub(crate) async fn export_page(
        &mut self,
        current: &mut Option<Export>,
        request: ExportKeys,
    ) -> Result<ExportPage, Error> {
        // Require access to the whole prefix, because an export with keys filtered out would look
        // complete.
        let mut steps =
            self.authorize_steps(&[Need::prefix(Kind::Key, &request.prefix, Level::Read)])?;
        let consul_space = steps.call(ReadKeySpaces).await?.consul;
        let mut export = match current.take().filter(|export| export.next == request) {
            Some(export) => export,
            None => steps.begin_export(request).await?,
        };
        let mut keys = Vec::new();
        let mut bytes = 0;
        while keys.len() < PAGE_KEYS_MAX
            && bytes < PAGE_BYTES
            && let Some(key) = export.keys.next().map(Key::exported)
        {
            bytes += size(&key.entry);
            export.next.after.clone_from(&key.entry.key);
            keys.push(key);
        }
        let is_last = export.keys.peek().is_none();
        let revision = export.revision;
        let is_stale = export.is_stale;
        *current = (!is_last).then_some(export);
        Ok(ExportPage {
            keys,
            is_last,
            revision,
            consul_space,
            is_stale,
        })
    }

    async fn begin_export(&mut self, request: ExportKeys) -> Result<Export, Error> {
        let slot = self.call(Reserve::Export).await?;
        let store = Store::named(&request.space)?;
        let (revision, keys, freshness) = if let Some(store) = store {
            let keys = self.store_keys(store, &request).await?;
            (
                0,
                keys,
                Some(self.call_on(store, InspectStore(Kv::freshness)).await?),
            )
        } else {
            let parts = vec![Part::Prefix(request.prefix.as_str().into())];
            let consistency = Consistency::unless_stale(request.is_stale);
            let kv = self.call(OpenConsistentKeys(parts, consistency)).await?;
            let freshness = self.call(OpenNode).await?.consistent_freshness();
            let (revision, pairs) =
                kv.read(|store| (store.revision(), store.pairs_with(&request.prefix)));
            let after = request.after.clone();
            let pairs = pairs
                .into_pairs()
                .skip_while(move |pair| *pair.key <= *after);
            (
                revision,
                Box::new(pairs.map(Key::Consistent)) as Keys,
                freshness,
            )
        };
        let is_stale = matches!(freshness, Some(Freshness::Stale { .. }));
        Ok(Export {
            next: request,
            revision,
            is_stale,
            keys: keys.peekable(),
            _slot: slot,
        })
    }

    /// The store keeps flags in companion keys. An export attaches the flags to the keys that they
    /// describe, so that they are preserved when only a prefix is exported, or when the keys are
    /// imported as consistent keys.
    async fn store_keys(&mut self, store: Store, request: &ExportKeys) -> Result<Keys, Error> {
        let ExportKeys { prefix, after, .. } = request.clone();
        let companion = |key: &str| format!("{FLAGS_PREFIX}{key}");
        let mut prefixes = vec![prefix.clone(), companion(&prefix)];
        prefixes.dedup_by(|longer, shorter| longer.starts_with(&*shorter));
        let mut before = self.call_on(store, ReadAtOneMoment(prefixes)).await?;
        let mut companions = BTreeMap::new();
        if store == Store::Own && !prefix.starts_with(FLAGS_PREFIX) {
            companions = before.split_off(FLAGS_PREFIX);
        }
        let later = companions.split_off(companion(&char::MAX.to_string()).as_str());

        let with_flags = move |entry: Entry| {
            let flags = match (&entry.value, companions.get(companion(&entry.key).as_str())) {
                (Value::Register(value), Some(companion)) => stored_flags(companion, value),
                _ => 0,
            };
            Key::Store { entry, flags }
        };
        let entries = before.into_values().chain(later.into_values());
        let wanted =
            entries.filter(move |entry| entry.key.starts_with(&prefix) && *entry.key > *after);
        Ok(Box::new(wanted.map(with_flags)))
    }
}

impl Operation for ImportConsistentKeys {
    type Output = ();
    const VIEW: View = View::ConsistentKeys;
    const CLASS: Class = Class::Voters;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        self.keys
            .iter()
            .map(|imported| Need::write(Kind::Key, &imported.key))
            .collect()
    }

    async fn run(self, cx: Context<'_>) -> Result<(), Error> {
        let steps = self
            .keys
            .into_iter()
            .map(|ImportedKey { key, value, flags }| {
                check_size(&key, &value)?;
                Ok(Step::Put {
                    key: key.into(),
                    value: value.into(),
                    flags,
                    expects: None,
                })
            })
            .collect::<Result<_, Error>>()?;
        consistent::transact(&cx, steps).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use thane::Node;
    use thane::access::Principal;
    use thane::kv::{Action, Edit};

    use super::super::store::InspectStore;
    use super::super::testing::backend;
    use super::*;

    fn put(key: &str, value: usize) -> Edit {
        Edit {
            key: key.to_owned(),
            action: Action::Put(value.to_string().into()),
            expects: None,
            lasts: None,
        }
    }

    #[tokio::test]
    async fn an_export_of_the_store_never_contains_half_of_a_write() {
        let mut caller = Caller::new(
            &backend(Node::builder().kv(true)).await,
            Principal::internal(),
        );
        let kv = caller.call(InspectStore(Kv::clone)).await.unwrap();
        kv.write(
            (0..2 * UPDATES_PER_TURN)
                .map(|number| put(&format!("m/{number}"), 0))
                .collect(),
        )
        .await
        .unwrap();
        kv.write(vec![put("a", 0), put("z", 0)]).await.unwrap();
        let writer = tokio::spawn(async move {
            for round in 1.. {
                kv.write(vec![put("a", round), put("z", round)])
                    .await
                    .unwrap();
            }
        });

        let mut current = None;
        let mut keys = Vec::<ExportedKey>::new();
        while keys.is_empty() || current.is_some() {
            let after = keys.last().map_or_default(|key| key.entry.key.clone());
            let request = ExportKeys {
                space: "store".to_owned(),
                after,
                ..ExportKeys::default()
            };
            keys.extend(
                caller
                    .export_page(&mut current, request)
                    .await
                    .unwrap()
                    .keys,
            );
            yield_now().await;
        }
        writer.abort();
        assert_eq!(keys.len(), 2 * UPDATES_PER_TURN + 2);
        assert_eq!(keys[0].entry.value, keys[keys.len() - 1].entry.value);
    }
}
