//! Saves and merges the history of a store. This module is for the agent's backups.

use bytes::Bytes;
pub use thane_core::kv::RESETS_PREFIX;
pub use thane_core::kv::backup::{
    CounterTotal, SavedKey, SavedPart, check_history, parts, version,
};
use thane_core::kv::command::{KvAnswer, KvCommand};

use super::{Edit, Kv, Value};
use crate::Error;

/// Maximum number of keys in one command, and their approximate maximum size.
const BATCH_KEYS_MAX: usize = 1000;
const BATCH_BYTES: usize = 1 << 20;

/// Returns the history of the keys with this prefix. Read the keys afterward.
///
/// # Errors
/// If the node has no such store, or has stopped.
pub async fn history(kv: &Kv, prefix: &str) -> Result<Bytes, Error> {
    let save = KvCommand::SaveHistory {
        now: kv.node.host().unix_ms(),
        prefix: prefix.to_owned(),
    };
    match kv.ask(save).await? {
        KvAnswer::History(history) => Ok(history),
        other => Err(unexpected(&other)),
    }
}

/// Encodes the writes of a key, for a backup that also stores `value`.
pub fn writes(kv: &Kv, key: &str, value: &Value) -> Bytes {
    kv.view().saved_writes(key, value)
}

/// Merges a backup like a peer's replica. Only one merge may run on a store at a time.
///
/// # Errors
/// If the backup is malformed or the disk fails. The keys that were merged until then stay.
pub async fn merge(
    kv: &Kv,
    history: Bytes,
    keys: impl Iterator<Item = SavedKey>,
) -> Result<(), Error> {
    execute(kv, KvCommand::BeginMerge { history }).await?;
    let mut keys = keys.peekable();
    while keys.peek().is_some() {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some(key) = keys.next_if(|_| batch.len() < BATCH_KEYS_MAX && bytes < BATCH_BYTES)
        {
            bytes += key.value.len() + key.writes.len();
            batch.push(key);
        }
        execute(
            kv,
            KvCommand::Merge {
                now: kv.node.host().unix_ms(),
                keys: batch,
            },
        )
        .await?;
    }
    execute(kv, KvCommand::FinishMerge).await
}

/// Sets the values of counters. Unlike increments, concurrent calls on several members do not add
/// up.
///
/// # Errors
/// If a key has another type, the store is full, or the disk fails.
pub async fn set_counters(kv: &Kv, counters: Vec<CounterTotal>) -> Result<(), Error> {
    kv.node.ensure_admitted()?;
    let now = kv.node.host().unix_ms();
    execute(kv, KvCommand::Correct { now, counters }).await
}

async fn execute(kv: &Kv, command: KvCommand) -> Result<(), Error> {
    match kv.ask(command).await? {
        KvAnswer::Written { number, .. } => Ok(kv.persisted(number).await?),
        other => Err(unexpected(&other)),
    }
}

fn unexpected(answer: &KvAnswer) -> Error {
    Error::internal(format!("unexpected response from the store: {answer:?}"))
}

/// Reduces a huge counter to a few parts, in short steps, so that one more step can delete it. The
/// edit's condition follows the versions that these steps produce.
pub(super) async fn shrink_counter(kv: &Kv, edit: &mut Edit) -> Result<(), Error> {
    for _ in 0..kv.view().parts(&edit.key) / thane_core::kv::backup::ABSORBED_MAX {
        kv.node.ensure_admitted()?;
        let command = KvCommand::Absorb {
            key: edit.key.clone(),
            expects: edit.expects,
        };
        let KvAnswer::Absorbed { number, version } = kv.ask(command).await? else {
            break;
        };
        kv.persisted(number).await?;
        edit.expects = edit.expects.and(Some(version));
    }
    Ok(())
}
