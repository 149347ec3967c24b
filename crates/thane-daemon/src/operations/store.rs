//! The eventually consistent store, and the store that all cells share.

use std::collections::BTreeMap;
use std::time::Duration;

use thane::access::{Kind, Need, Principal};
use thane::cells::DIRECTORY_PREFIX;
use thane::kv::{Action, Edit, Entry, Kv, Status, Update, Watch};
use thane::{CommandError, Error};
use thane_api::doctor::WireForm;
use thane_api::doctor::diagnosis::StoreNumbers;
use thane_wire::rpc::{
    EditAction, KeyEdit, KeyEntry, KeyUpdate, KeyUpdates, KeysStatus, ReadKeys, Shared, WatchKeys, WriteKeys,
    Written,
};
use tokio::task::coop::consume_budget;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout};

use super::gate::root_only;
use super::{Agent, Caller, Context, Operation, View, doubtful_if_stopped};
use crate::events::kv::{Store, entry, size};

/// Maximum number of entries in one response.
const ENTRIES_MAX: usize = 1024;
/// Approximate maximum size of a response. A larger entry is returned alone.
const ANSWER_BYTES: usize = 1 << 20;
/// Maximum time that one request waits for an update.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Maximum number of watches per client.
const WATCHES_MAX: usize = 64;

/// An operation that works on either store. It uses the cluster's store by default, and the store that all cells share
/// when it is wrapped in [`Shared`].
pub(crate) trait StoreOperation: Send + Sized {
    type Output: Send;

    /// Whether the operation must wait until the store has loaded. That includes writes, because a deletion, a counter
    /// update or a compare-and-set depends on the existing keys.
    const NEEDS_KEYS: bool = true;

    /// Like [`Operation::WAITS`].
    const WAITS: bool = false;

    /// Like [`Operation::needs`].
    fn needs(&self, _store: Store, _agent: &Agent) -> Vec<Need<'_>> {
        root_only::<Self>()
    }

    fn apply(self, kv: Kv, cx: Context<'_>) -> impl Future<Output = Result<Self::Output, Error>> + Send;
}

const fn view<O: StoreOperation>(store: Store) -> View {
    if O::NEEDS_KEYS { View::Store(store) } else { View::StoreStatus(store) }
}

impl<O: StoreOperation> Operation for O {
    type Output = O::Output;
    const VIEW: View = view::<O>(Store::Own);
    const WAITS: bool = <O as StoreOperation>::WAITS;

    fn needs(&self, agent: &Agent) -> Vec<Need<'_>> {
        StoreOperation::needs(self, Store::Own, agent)
    }

    async fn run(self, cx: Context<'_>) -> Result<O::Output, Error> {
        self.apply(cx.node().kv(), cx).await
    }
}

impl<O: StoreOperation> Operation for Shared<O> {
    type Output = O::Output;
    const VIEW: View = view::<O>(Store::Shared);
    const WAITS: bool = <O as StoreOperation>::WAITS;

    fn needs(&self, agent: &Agent) -> Vec<Need<'_>> {
        StoreOperation::needs(&self.0, Store::Shared, agent)
    }

    async fn run(self, cx: Context<'_>) -> Result<O::Output, Error> {
        self.0.apply(cx.node().shared(), cx).await
    }
}

impl Caller {
    /// Like [`Caller::call`], for a store that is chosen at run time.
    pub(crate) async fn call_on<O: StoreOperation>(
        &mut self,
        store: Store,
        operation: O,
    ) -> Result<O::Output, Error> {
        match store {
            Store::Own => self.call(operation).await,
            Store::Shared => self.call(Shared(operation)).await,
        }
    }
}

/// The permission to read one whole key, or to list those with a prefix.
pub(super) fn need_to_read(key: &str, is_whole: bool) -> Need<'_> {
    if is_whole { Need::read(Kind::Key, key) } else { Need::list(Kind::Key, key) }
}

/// Reads one key, or one page of the keys with a prefix.
impl StoreOperation for ReadKeys {
    type Output = Vec<KeyEntry>;

    fn needs(&self, _store: Store, _agent: &Agent) -> Vec<Need<'_>> {
        vec![need_to_read(&self.prefix, self.is_whole)]
    }

    async fn apply(self, kv: Kv, cx: Context<'_>) -> Result<Vec<KeyEntry>, Error> {
        if self.is_whole {
            return Ok(kv.get(&self.prefix).as_ref().map(entry).into_iter().collect());
        }
        let count = match usize::try_from(self.count) {
            Ok(count @ 1..ENTRIES_MAX) => count,
            _ => ENTRIES_MAX,
        };
        let (mut after, mut visible) = (self.after, Vec::new());
        // An empty page ends a listing, so keys that the caller may not read must not count toward the page size.
        loop {
            let page = kv.list_after(&self.prefix, Some(&*after).filter(|after| !after.is_empty()), count);
            visible.extend(page.iter().filter(|stored| cx.principal.sees(Kind::Key, &stored.key)).map(entry));
            match page.last() {
                Some(last) if page.len() == count && visible.len() < count => after = last.key.to_string(),
                _ => break,
            }
            yield_now().await;
        }
        visible.truncate(count);
        Ok(first_that_fit(visible))
    }
}

fn first_that_fit(entries: Vec<KeyEntry>) -> Vec<KeyEntry> {
    let mut bytes = 0;
    let fits = |entry: &KeyEntry| {
        let is_first = bytes == 0;
        bytes += size(entry);
        is_first || bytes <= ANSWER_BYTES
    };
    entries.into_iter().take_while(fits).collect()
}

impl StoreOperation for WriteKeys {
    type Output = Written;

    fn needs(&self, store: Store, _agent: &Agent) -> Vec<Need<'_>> {
        let is_in_directory = |key: &str| store == Store::Shared && key.starts_with(DIRECTORY_PREFIX);
        let kind = |key: &str| if is_in_directory(key) { Kind::Operator } else { Kind::Key };
        self.edits.iter().map(|edit| Need::write(kind(&edit.key), &edit.key)).collect()
    }

    async fn apply(self, kv: Kv, _cx: Context<'_>) -> Result<Written, Error> {
        let edits = self.edits.into_iter().map(edit).collect::<Result<Vec<_>, _>>()?;
        Ok(Written { sums: kv.write(edits).await.map_err(doubtful_if_stopped)? })
    }
}

fn edit(edit: KeyEdit) -> Result<Edit, Error> {
    let action = edit
        .action()
        .ok_or_else(|| Error::invalid(format!("unknown action {:?} for the store", edit.action)))?;
    let KeyEdit { key, name, value, by, expects, lasts_ms, .. } = edit;
    let action = match action {
        EditAction::Put => Action::Put(value.into()),
        EditAction::Delete => Action::Delete,
        EditAction::Count => Action::Count(by),
        EditAction::Insert => Action::Insert(name),
        EditAction::Remove => Action::Remove(name),
        EditAction::PutField => Action::PutField(name, value.into()),
        EditAction::RemoveField => Action::RemoveField(name),
    };
    Ok(Edit { key, action, expects, lasts: (lasts_ms > 0).then(|| Duration::from_millis(lasts_ms)) })
}

/// A watch belongs to the caller that started it.
impl StoreOperation for WatchKeys {
    type Output = KeyUpdates;
    const WAITS: bool = true;

    fn needs(&self, _store: Store, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::list(Kind::Key, &self.prefix)]
    }

    async fn apply(self, kv: Kv, cx: Context<'_>) -> Result<KeyUpdates, Error> {
        cx.watches.next(&kv, cx.principal, self).await
    }
}

impl StoreOperation for KeysStatus {
    type Output = BTreeMap<String, String>;
    const NEEDS_KEYS: bool = false;

    fn needs(&self, _store: Store, agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::read(Kind::Agent, agent.node.name().to_owned())]
    }

    async fn apply(self, kv: Kv, _cx: Context<'_>) -> Result<Self::Output, Error> {
        let mut numbers = numbers(&kv.status().await?).into_wire();
        if let thane::Freshness::Stale { age } = kv.freshness() {
            numbers.insert("stale_seconds".to_owned(), age.as_secs().to_string());
        }
        Ok(numbers)
    }
}

/// Reads the store in a way that the other operations do not offer, as the web UI does to list directories. The function must hide the
/// keys that the caller may not read.
pub(crate) struct InspectStore<F>(pub(crate) F);

impl<T: Send, F: FnOnce(&Kv) -> T + Send> StoreOperation for InspectStore<F> {
    type Output = T;

    fn needs(&self, _store: Store, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::read(Kind::Operator, "")]
    }

    async fn apply(self, kv: Kv, _cx: Context<'_>) -> Result<T, Error> {
        Ok(self.0(&kv))
    }
}

/// Returns the store's statistics by name, for clients and for `doctor`.
pub(super) fn numbers(status: &Status) -> StoreNumbers {
    let Status { keys, bytes, conflicts, writers, watches, spreading, to_come, differs, .. } = *status;
    let (complete, kept) = (status.is_complete.into(), status.is_kept.into());
    StoreNumbers { keys, bytes, conflicts, writers, watches, spreading, to_come, differs, complete, kept }
}

/// The watches of one connection.
#[derive(Debug, Default)]
pub(super) struct Watches {
    all: BTreeMap<u64, FilteredWatch>,
    last: u64,
}

#[derive(Debug)]
struct FilteredWatch {
    updates: Watch,
    prefix: String,
    /// The principal whose rules have filtered the updates so far.
    principal: Principal,
}

impl Watches {
    /// Returns a watch's pending updates. If there are none, waits for the next update until the client's timeout.
    async fn next(
        &mut self,
        kv: &Kv,
        principal: &Principal,
        request: WatchKeys,
    ) -> Result<KeyUpdates, Error> {
        let number =
            if request.watch == 0 { self.begin(kv, principal, request.prefix)? } else { request.watch };
        let watch = self.all.get_mut(&number).ok_or_else(|| {
            Error::not_found("this connection has no such watch; use watch number 0 to start one")
        })?;
        let mut updates = Vec::new();
        if !watch.principal.has_same_rules(principal) {
            // The caller's rules have changed which keys it can see, so the client has to start over.
            (watch.updates, watch.principal) = (kv.watch(&watch.prefix)?, principal.clone());
            return Ok(KeyUpdates { watch: number, updates: vec![KeyUpdate::Again] });
        }
        let mut bytes = 0;
        let deadline = Instant::now() + Duration::from_nanos(request.wait_ns).min(WAIT_MAX);
        while updates.len() < ENTRIES_MAX && bytes < ANSWER_BYTES {
            // Updates that are already queued are returned immediately.
            let wait = if updates.is_empty() {
                deadline.saturating_duration_since(Instant::now())
            } else {
                Duration::ZERO
            };
            let update = tokio::select! {
                biased;
                () = principal.changed(), if principal.is_restricted() && updates.is_empty() => break,
                update = timeout(wait, watch.updates.next()) => update,
            };
            let Ok(update) = update else { break };
            updates.push(match update.ok_or(CommandError::Stopped)? {
                Update::Is(Entry { key, .. }) | Update::Gone(key) if !principal.sees(Kind::Key, &key) => {
                    // A long run of hidden keys must not delay other clients.
                    consume_budget().await;
                    continue;
                }
                Update::Is(it) => {
                    let it = entry(&it);
                    bytes += size(&it);
                    KeyUpdate::Is(it)
                }
                Update::Gone(key) => KeyUpdate::Gone(key.to_string()),
                Update::Complete => KeyUpdate::Complete,
                Update::Again => KeyUpdate::Again,
            });
        }
        Ok(KeyUpdates { watch: number, updates })
    }

    fn begin(&mut self, kv: &Kv, principal: &Principal, prefix: String) -> Result<u64, Error> {
        if self.all.len() >= WATCHES_MAX {
            return Err(Error::overloaded(format!(
                "This connection has reached the limit of {WATCHES_MAX} watches; open another connection"
            )));
        }
        let watch = FilteredWatch { updates: kv.watch(&prefix)?, prefix, principal: principal.clone() };
        self.last += 1;
        self.all.insert(self.last, watch);
        Ok(self.last)
    }
}

#[cfg(test)]
mod tests {
    use thane_wire::rpc::KeyValue;

    use super::*;

    #[test]
    fn an_answer_is_bounded_but_never_empty() {
        let entries = |bytes: usize, count: usize| {
            vec![KeyEntry { value: KeyValue::Value(vec![0; bytes]), ..KeyEntry::default() }; count]
        };
        assert_eq!(first_that_fit(entries(ANSWER_BYTES * 2, 3)).len(), 1);
        assert_eq!(first_that_fit(entries(ANSWER_BYTES / 4 + 1, 9)).len(), 3);
        assert_eq!(first_that_fit(entries(1, 9)).len(), 9);
    }
}
