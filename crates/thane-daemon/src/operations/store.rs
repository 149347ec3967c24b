//! The eventually consistent store, and the store that all cells share.

use std::collections::BTreeMap;
use std::time::Duration;

use thane::Error;
use thane::access::{FLAGS_PREFIX, Kind, Level, Need};
use thane::cells::DIRECTORY_PREFIX;
use thane::kv::{Action, Edit, Kv, Status};
use thane_api::doctor::WireForm;
use thane_api::doctor::diagnosis::StoreNumbers;
use thane_http::admission::Class;
use thane_wire::rpc::{
    DELETE_TREE, EditAction, KeyEdit, KeyEntry, KeyUpdates, KeysStatus, ReadKeys, Shared,
    WatchKeys, WriteKeys, Written,
};
use tokio::task::yield_now;

use super::gate::root_only;
use super::watches::Updates;
use super::{Agent, Caller, Context, Operation, View, doubtful_if_stopped};
use crate::events::kv::{Store, entry, size};

/// Maximum number of entries in one response.
const ENTRIES_MAX: usize = 1024;
/// Approximate maximum size of a response. A larger entry is returned alone.
const ANSWER_BYTES: usize = 1 << 20;

/// An operation that works on either store. It uses the cluster's store by default, and the store
/// that all cells share when it is wrapped in [`Shared`].
pub(crate) trait StoreOperation: Send + Sized {
    type Output: Send;

    /// Whether the operation must wait until the store has loaded. That includes writes, because a
    /// deletion, a counter update or a compare-and-set depends on the existing keys.
    const NEEDS_KEYS: bool = true;

    /// Like [`Operation::WAITS`].
    const WAITS: bool = false;

    /// Like [`Operation::IS_FOR_HOST`].
    const IS_FOR_HOST: bool = false;

    /// Like [`Operation::CLASS`].
    const CLASS: Class = Class::Other;

    /// Like [`Operation::needs`].
    fn needs(&self, _store: Store, _agent: &Agent) -> Vec<Need<'_>> {
        root_only::<Self>()
    }

    /// Rejects a request that only the cluster's own store accepts.
    fn check_shared(&self) -> Result<(), Error> {
        Ok(())
    }

    fn apply(
        self,
        kv: Kv,
        cx: Context<'_>,
    ) -> impl Future<Output = Result<Self::Output, Error>> + Send;
}

const fn view<O: StoreOperation>(store: Store) -> View {
    if O::NEEDS_KEYS {
        View::Store(store)
    } else {
        View::StoreStatus(store)
    }
}

impl<O: StoreOperation> Operation for O {
    type Output = O::Output;
    const VIEW: View = view::<O>(Store::Own);
    const WAITS: bool = <O as StoreOperation>::WAITS;
    const IS_FOR_HOST: bool = <O as StoreOperation>::IS_FOR_HOST;
    const CLASS: Class = <O as StoreOperation>::CLASS;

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
    const IS_FOR_HOST: bool = <O as StoreOperation>::IS_FOR_HOST;
    const CLASS: Class = <O as StoreOperation>::CLASS;

    fn needs(&self, agent: &Agent) -> Vec<Need<'_>> {
        StoreOperation::needs(&self.0, Store::Shared, agent)
    }

    async fn run(self, cx: Context<'_>) -> Result<O::Output, Error> {
        self.0.check_shared()?;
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
    if is_whole {
        Need::read(Kind::Key, key)
    } else {
        Need::list(Kind::Key, key)
    }
}

/// The permission for an edit with this action.
pub(super) fn need_to_write<'a>(kind: Kind, key: &'a str, action: &str) -> Need<'a> {
    if action == DELETE_TREE {
        Need::prefix(kind, key, Level::Write)
    } else {
        Need::write(kind, key)
    }
}

/// Reads one key, or one page of the keys with a prefix.
impl StoreOperation for ReadKeys {
    type Output = Vec<KeyEntry>;

    fn needs(&self, _store: Store, _agent: &Agent) -> Vec<Need<'_>> {
        vec![need_to_read(&self.prefix, self.is_whole)]
    }

    async fn apply(self, kv: Kv, cx: Context<'_>) -> Result<Vec<KeyEntry>, Error> {
        if self.is_whole {
            return Ok(kv
                .get(&self.prefix)
                .as_ref()
                .map(entry)
                .into_iter()
                .collect());
        }
        let count = match usize::try_from(self.count) {
            Ok(count @ 1..ENTRIES_MAX) => count,
            _ => ENTRIES_MAX,
        };
        let mut after = self.after;
        let mut visible = Vec::new();
        // An empty page ends a listing, so keys that the caller may not read must not count toward
        // the page size.
        loop {
            let page = kv.list_after(
                &self.prefix,
                Some(&*after).filter(|after| !after.is_empty()),
                count,
            );
            visible.extend(
                page.iter()
                    .filter(|stored| cx.principal.sees(Kind::Key, &stored.key))
                    .map(entry),
            );
            match page.last() {
                Some(last) if page.len() == count && visible.len() < count => {
                    after = last.key.to_string();
                }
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
    entries
        .into_iter()
        .take_while(|entry| {
            let is_first = bytes == 0;
            bytes += size(entry);
            is_first || bytes <= ANSWER_BYTES
        })
        .collect()
}

impl StoreOperation for WriteKeys {
    type Output = Written;
    const CLASS: Class = Class::Store;

    fn needs(&self, store: Store, _agent: &Agent) -> Vec<Need<'_>> {
        let edits = self.edits.iter();
        edits.map(|edit| need_to_edit(store, edit)).collect()
    }

    fn check_shared(&self) -> Result<(), Error> {
        if self
            .edits
            .iter()
            .any(|edit| edit.action == DELETE_TREE && DIRECTORY_PREFIX.starts_with(&edit.key))
        {
            return Err(Error::invalid(format!(
                "the prefix covers the directory of cells, {DIRECTORY_PREFIX}; use a longer prefix"
            )));
        }
        Ok(())
    }

    async fn apply(self, kv: Kv, _cx: Context<'_>) -> Result<Written, Error> {
        if let Some(tree) = self.edits.iter().find(|edit| edit.action == DELETE_TREE) {
            if self.edits.len() > 1 || tree.expects.is_some() {
                return Err(Error::invalid(
                    "in the store, delete-tree takes no version and must be the only edit",
                ));
            }
            return delete_tree(&kv, &tree.key)
                .await
                .map(|()| Written::default());
        }
        let edits = self
            .edits
            .into_iter()
            .map(edit)
            .collect::<Result<Vec<_>, _>>()?;
        Ok(Written {
            sums: kv.write(edits).await.map_err(doubtful_if_stopped)?,
        })
    }
}

/// Deletes a key, or a part of it. Returns whether the key existed, which is true for only one of an
/// agent's concurrent deletions. A caller that may not read the key always gets false.
#[derive(Debug)]
pub(crate) struct Remove(pub(crate) KeyEdit);

impl StoreOperation for Remove {
    type Output = bool;
    const CLASS: Class = Class::Store;

    fn needs(&self, store: Store, _agent: &Agent) -> Vec<Need<'_>> {
        vec![need_to_edit(store, &self.0)]
    }

    async fn apply(self, kv: Kv, cx: Context<'_>) -> Result<bool, Error> {
        let may_read = cx.principal.may(Kind::Key, &self.0.key, Level::Read);
        let existed = kv.write_and_report(edit(self.0)?).await;
        Ok(existed.map_err(doubtful_if_stopped)? && may_read)
    }
}

/// The permission for an edit. The directory of cells belongs to the operator.
fn need_to_edit(store: Store, edit: &KeyEdit) -> Need<'_> {
    let is_in_directory = store == Store::Shared && edit.key.starts_with(DIRECTORY_PREFIX);
    let kind = if is_in_directory {
        Kind::Operator
    } else {
        Kind::Key
    };
    need_to_write(kind, &edit.key, &edit.action)
}

/// Deletes the keys with a prefix and their flags, in as many writes as it takes.
async fn delete_tree(kv: &Kv, prefix: &str) -> Result<(), Error> {
    let keys = kv
        .list(prefix)
        .chain(kv.list(&format!("{FLAGS_PREFIX}{prefix}")));
    let mut deletions = keys
        .map(|entry| Edit {
            key: entry.key.to_string(),
            action: Action::Delete,
            expects: None,
            lasts: None,
        })
        .peekable();
    while deletions.peek().is_some() {
        let edits = deletions.by_ref().take(thane::kv::EDITS_PER_STEP).collect();
        kv.write(edits).await.map_err(doubtful_if_stopped)?;
    }
    Ok(())
}

fn edit(edit: KeyEdit) -> Result<Edit, Error> {
    let action = edit
        .action()
        .ok_or_else(|| Error::invalid(format!("unknown action {:?} for the store", edit.action)))?;
    if edit.expects.is_some() && edit.is_local != Some(true) {
        return Err(Error::invalid(
            "the store cannot compare and set across members, so two of them could both succeed; \
             use the consistent keys, or compare only with this agent's copy through -local-cas \
             (local_cas in HTTP and the clients, Local in the RPC)",
        ));
    }
    let KeyEdit {
        key,
        name,
        value,
        by,
        expects,
        lasts_ms,
        ..
    } = edit;
    let action = match action {
        EditAction::Put => Action::Put(value.into()),
        EditAction::Delete => Action::Delete,
        EditAction::Count => Action::Count(by),
        EditAction::Insert => Action::Insert(name),
        EditAction::Remove => Action::Remove(name),
        EditAction::PutField => Action::PutField(name, value.into()),
        EditAction::RemoveField => Action::RemoveField(name),
    };
    Ok(Edit {
        key,
        action,
        expects,
        lasts: (lasts_ms > 0).then(|| Duration::from_millis(lasts_ms)),
    })
}

/// A watch belongs to the caller that started it.
impl StoreOperation for WatchKeys {
    type Output = KeyUpdates;
    const WAITS: bool = true;

    fn needs(&self, _store: Store, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::list(Kind::Key, &self.prefix)]
    }

    async fn apply(self, kv: Kv, cx: Context<'_>) -> Result<KeyUpdates, Error> {
        cx.watches
            .next(cx.principal, self, |prefix| {
                let watch = kv.watch(&prefix);
                async { Ok(Updates::Store(watch?)) }
            })
            .await
    }
}

impl StoreOperation for KeysStatus {
    type Output = BTreeMap<String, String>;
    const IS_FOR_HOST: bool = true;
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

/// Reads the store in a way that the other operations do not offer, as the web UI does to list
/// directories. The function must hide the keys that the caller may not read.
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
    let Status {
        keys,
        bytes,
        conflicts,
        writers,
        watches,
        spreading,
        to_come,
        differs,
        ..
    } = *status;
    StoreNumbers {
        keys,
        bytes,
        conflicts,
        writers,
        watches,
        spreading,
        to_come,
        differs,
        complete: status.is_complete.into(),
        kept: status.is_kept.into(),
    }
}

#[cfg(test)]
mod tests {
    use thane_wire::rpc::KeyValue;

    use super::*;

    #[test]
    fn an_answer_is_bounded_but_never_empty() {
        let entries = |bytes: usize, count: usize| {
            vec![
                KeyEntry {
                    value: KeyValue::Value(vec![0; bytes]),
                    ..KeyEntry::default()
                };
                count
            ]
        };
        assert_eq!(first_that_fit(entries(ANSWER_BYTES * 2, 3)).len(), 1);
        assert_eq!(first_that_fit(entries(ANSWER_BYTES / 4 + 1, 9)).len(), 3);
        assert_eq!(first_that_fit(entries(1, 9)).len(), 9);
    }
}
