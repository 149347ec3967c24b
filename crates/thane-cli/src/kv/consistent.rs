//! `thane kv -consistent`: keys that are replicated with Raft.

use thane_api::client::{Client, RpcError};
use thane_api::documents::store::KeyDocument;
use thane_term::goflags::Parsed;
use thane_term::output::Failure;
use thane_wire::rpc::{
    ConsistentEdit, ConsistentKey, EditAction, KeyEdit, KeyEntry, KeyValue, ReadConsistentKeys, ReadKeys,
    WriteConsistentKeys,
};

use super::{ask, connect};
use crate::connection::{failed, warn_if_stale};

/// Maximum number and total size of the edits in one request. These are the limits of a transaction.
pub const BATCH_MAX: (usize, usize) = (64, 512 << 10);

fn entry(ConsistentKey { key, value, version, .. }: ConsistentKey) -> KeyEntry {
    KeyEntry { key, value: KeyValue::Value(value), version, ..KeyEntry::default() }
}

/// Reads keys from the store, or consistent keys with `-consistent`.
pub(super) fn read(parsed: &Parsed, client: &mut Client, read: ReadKeys) -> Result<Vec<KeyEntry>, RpcError> {
    if !parsed.bool("consistent") {
        return ask(parsed, client, read).inspect(|_| warn_if_stale(client));
    }
    let ReadKeys { prefix, is_whole, after, .. } = read;
    // Only the first page waits for the voters.
    let is_stale = parsed.bool("stale") || !after.is_empty();
    let found = client.call(&ReadConsistentKeys { prefix, is_whole, after, is_stale })?;
    Ok(found.into_iter().map(entry).collect())
}

pub(super) fn write(parsed: &Parsed, edit: KeyEdit) -> Result<(), Failure> {
    if !matches!(edit.action(), Some(EditAction::Put | EditAction::Delete)) || edit.lasts_ms > 0 {
        return Err(Failure::with_hint(
            "A consistent key holds a single value and cannot expire.",
            "Sets, maps and -ttl are available only in the store; omit -consistent.",
        ));
    }
    write_all(&mut connect(parsed)?, vec![edit]).map_err(|error| failed("writing the key", &error))
}

pub(super) fn write_all(client: &mut Client, edits: Vec<KeyEdit>) -> Result<(), RpcError> {
    let edit = |KeyEdit { key, action, value, expects, .. }| ConsistentEdit {
        key,
        action,
        value,
        expects,
        ..ConsistentEdit::default()
    };
    client.call(&WriteConsistentKeys { edits: edits.into_iter().map(edit).collect() }).map(drop)
}

/// Converts a line of an export to an edit.
pub(super) fn imported(document: KeyDocument) -> Result<KeyEdit, thane::Error> {
    let (key, value) = document.plain()?;
    Ok(KeyEdit { value, ..KeyEdit::new(key, EditAction::Put) })
}
