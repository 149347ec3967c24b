//! Saves and merges the history of a store. This module is for the agent's backups.

use bytes::Bytes;
pub use thane_core::kv::RESETS_PREFIX;
use thane_core::kv::backup::{BackupAnswer, BackupCommand};
pub use thane_core::kv::backup::{
    CounterTotal, SavedKey, SavedPart, check_history, parts, version,
};
use thane_core::kv::{NUMBER, SHARED_NUMBER, SYSTEM_NUMBER};
use thane_wire::wire;

use super::{Edit, Kv, Value, Which};
use crate::Error;

/// Maximum number of keys in one command, and their approximate maximum size.
const BATCH_KEYS_MAX: usize = 1000;
const BATCH_BYTES: usize = 1 << 20;

/// Returns the history of the keys with this prefix. Read the keys afterward.
///
/// # Errors
/// If the node has no such store, or has stopped.
pub async fn history(kv: &Kv, prefix: &str) -> Result<Bytes, Error> {
    let save = BackupCommand::Save {
        now: kv.node.host().unix_ms(),
        prefix: prefix.to_owned(),
    };
    execute(kv, &save).await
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
    execute(kv, &BackupCommand::Begin { history }).await?;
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
            &BackupCommand::Merge {
                now: kv.node.host().unix_ms(),
                keys: batch,
            },
        )
        .await?;
    }
    execute(kv, &BackupCommand::Finish).await.map(drop)
}

/// Sets the values of counters. Unlike increments, concurrent calls on several members do not add
/// up.
///
/// # Errors
/// If a key has another type, the store is full, or the disk fails.
pub async fn set_counters(kv: &Kv, counters: Vec<CounterTotal>) -> Result<(), Error> {
    kv.node.ensure_admitted()?;
    let now = kv.node.host().unix_ms();
    execute(kv, &BackupCommand::Correct { now, counters })
        .await
        .map(drop)
}

async fn execute(kv: &Kv, command: &BackupCommand) -> Result<Bytes, Error> {
    let layer = match kv.which {
        Which::Own => NUMBER,
        Which::Shared => SHARED_NUMBER,
        Which::System => SYSTEM_NUMBER,
    };
    let answer = kv
        .node
        .command_layer(layer, Bytes::from(wire::encode(command)))
        .await?;
    let BackupAnswer { history, number } =
        wire::decode(&answer).map_err(|error| Error::internal(error.to_string()))?;
    if !matches!(command, BackupCommand::Save { .. }) {
        kv.persisted(number).await?;
    }
    Ok(history)
}

/// Reduces a huge counter to a few parts, in short steps, so that one more step can delete it. The
/// edit's condition follows the versions that these steps produce.
pub(super) async fn shrink_counter(kv: &Kv, edit: &mut Edit) -> Result<(), Error> {
    for _ in 0..kv.view().parts(&edit.key) / thane_core::kv::backup::ABSORBED_MAX {
        kv.node.ensure_admitted()?;
        let command = BackupCommand::Absorb {
            key: edit.key.clone(),
            expects: edit.expects,
        };
        let Ok(version) = wire::decode(&execute(kv, &command).await?) else {
            break;
        };
        edit.expects = edit.expects.and(Some(version));
    }
    Ok(())
}
