//! The store of keys and values for clients.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use thane::CommandError;
use thane::kv::{Action, Edit, Kv, Status, Update, Watch, WriteError};
use thane_wire::rpc::{
    Handler, KeyEdit, KeyEntry, KeyUpdate, KeyUpdates, KeysStatus, ReadKeys, Shared, WatchKeys, WriteKeys,
    Written,
};
use tokio::time::timeout;

use super::responder::Responder;
use crate::events::kv::Store;
use crate::events::kv::{entry, size};

/// Entries in one answer, unless the client asks for fewer.
const ENTRIES_MAX: usize = 1024;
/// About how many bytes they have. A longer one comes alone.
const ANSWER_BYTES: usize = 1 << 20;
/// The longest time for which a client may wait for an update in one request.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Watches of one client.
const WATCHES_MAX: usize = 64;

fn told(refused: &CommandError) -> String {
    match refused {
        CommandError::NoLayer { .. } => "this agent has no store: it runs with disable_kv".to_owned(),
        other => other.to_string(),
    }
}

/// An agent without the store would seem to have an empty one.
async fn running(kv: Kv) -> Result<Kv, String> {
    kv.status().await.map_err(|refused| told(&refused))?;
    Ok(kv)
}

impl Handler<ReadKeys> for Responder {
    async fn answer(&mut self, read: ReadKeys) -> Result<Vec<KeyEntry>, String> {
        let kv = running(self.kv()).await?;
        if read.is_whole {
            return Ok(kv.get(&read.prefix).as_ref().map(entry).into_iter().collect());
        }
        let most = match usize::try_from(read.count) {
            Ok(count @ 1..ENTRIES_MAX) => count,
            _ => ENTRIES_MAX,
        };
        let after = Some(read.after.as_str()).filter(|after| !after.is_empty());
        Ok(first_that_fit(kv.list_after(&read.prefix, after, most).iter().map(entry).collect()))
    }
}

fn first_that_fit(entries: Vec<KeyEntry>) -> Vec<KeyEntry> {
    let mut bytes = 0;
    let fits = |it: &KeyEntry| {
        let is_first = bytes == 0;
        bytes += size(it);
        is_first || bytes <= ANSWER_BYTES
    };
    entries.into_iter().take_while(fits).collect()
}

fn edit(KeyEdit { key, action, name, value, by, expects, lasts_ms }: KeyEdit) -> Result<Edit, String> {
    let action = match action.as_str() {
        "put" => Action::Put(value.into()),
        "delete" => Action::Delete,
        "count" => Action::Count(by),
        "insert" => Action::Insert(name),
        "remove" => Action::Remove(name),
        "put-field" => Action::PutField(name, value.into()),
        "remove-field" => Action::RemoveField(name),
        other => return Err(format!("the store knows no edit {other:?}")),
    };
    Ok(Edit { key, action, expects, lasts: (lasts_ms > 0).then(|| Duration::from_millis(lasts_ms)) })
}

impl Handler<WriteKeys> for Responder {
    async fn answer(&mut self, WriteKeys { edits }: WriteKeys) -> Result<Written, String> {
        let edits = edits.into_iter().map(edit).collect::<Result<Vec<_>, _>>()?;
        let sums = self.kv().write(edits).await.map_err(|error| match error {
            WriteError::Refused(refused) => told(&refused),
            other => other.to_string(),
        })?;
        Ok(Written { sums })
    }
}

impl Handler<WatchKeys> for Responder {
    async fn answer(&mut self, watch: WatchKeys) -> Result<KeyUpdates, String> {
        self.watches.next(self.kv(), watch).await
    }
}

impl Handler<KeysStatus> for Responder {
    async fn answer(&mut self, _all: KeysStatus) -> Result<BTreeMap<String, String>, String> {
        let status = self.kv().status().await.map_err(|refused| told(&refused))?;
        Ok(numbers(&status))
    }
}

impl Responder {
    fn kv(&self) -> Kv {
        self.store.of(&self.agent.node)
    }

    fn shared(&self) -> Self {
        Self::of(Arc::clone(&self.backend), Store::Shared)
    }
}

impl Handler<Shared<ReadKeys>> for Responder {
    async fn answer(&mut self, Shared(read): Shared<ReadKeys>) -> Result<Vec<KeyEntry>, String> {
        self.shared().answer(read).await
    }
}

impl Handler<Shared<WriteKeys>> for Responder {
    async fn answer(&mut self, Shared(write): Shared<WriteKeys>) -> Result<Written, String> {
        self.shared().answer(write).await
    }
}

impl Handler<Shared<KeysStatus>> for Responder {
    async fn answer(
        &mut self,
        Shared(status): Shared<KeysStatus>,
    ) -> Result<BTreeMap<String, String>, String> {
        self.shared().answer(status).await
    }
}

impl Handler<Shared<WatchKeys>> for Responder {
    async fn answer(&mut self, Shared(watch): Shared<WatchKeys>) -> Result<KeyUpdates, String> {
        self.watches.next(self.agent.node.shared(), watch).await
    }
}

/// The numbers of the store by name, for clients and for the doctor.
pub(super) fn numbers(status: &Status) -> BTreeMap<String, String> {
    let Status { keys, bytes, conflicts, writers, watches, spreading, to_come, differs, .. } = *status;
    [
        ("keys", keys),
        ("bytes", bytes),
        ("conflicts", conflicts),
        ("writers", writers),
        ("watches", watches),
        ("spreading", spreading),
        ("to_come", to_come),
        ("differs", differs),
        ("complete", status.is_complete.into()),
        ("kept", status.is_kept.into()),
    ]
    .map(|(name, number)| (name.to_owned(), number.to_string()))
    .into()
}

/// The watches of one connection.
#[derive(Debug, Default)]
pub(super) struct Watches {
    all: BTreeMap<u64, Watch>,
    last: u64,
}

impl Watches {
    /// The next updates of a watch: those that are there, or the first that comes within the time that the client waits.
    pub(super) async fn next(&mut self, kv: Kv, asked: WatchKeys) -> Result<KeyUpdates, String> {
        let number = if asked.watch == 0 { self.begin(kv, &asked.prefix).await? } else { asked.watch };
        let watch = self
            .all
            .get_mut(&number)
            .ok_or("this connection has no such watch; begin one with the number 0")?;
        let mut updates = Vec::new();
        let mut bytes = 0;
        let mut wait = Duration::from_nanos(asked.wait_ns).min(WAIT_MAX);
        while updates.len() < ENTRIES_MAX && bytes < ANSWER_BYTES {
            // Present entries arrive at once.
            let Ok(update) = timeout(wait, watch.next()).await else { break };
            wait = Duration::ZERO;
            updates.push(match update.ok_or("the node has stopped")? {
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

    async fn begin(&mut self, kv: Kv, prefix: &str) -> Result<u64, String> {
        if self.all.len() >= WATCHES_MAX {
            return Err(format!("This connection has {WATCHES_MAX} watches already; open another one"));
        }
        let watch = running(kv).await?.watch(prefix).map_err(|refused| told(&refused))?;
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
