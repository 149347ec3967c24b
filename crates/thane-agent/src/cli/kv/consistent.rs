//! `thane kv -consistent`: keys that are replicated with Raft.

use super::{ask, connect};
use crate::api::store::KeyDocument;
use crate::cli::Failure;
use crate::cli::connection::failed;
use crate::client::{
    Client, ConsistentEdit, ConsistentKey, EditAction, KeyEdit, KeyEntry, KeyValue, ReadConsistentKeys,
    ReadKeys, RpcError, WriteConsistentKeys,
};
use crate::goflags::Parsed;

/// Maximum number and total size of the edits in one request. These are the limits of a transaction.
pub(in crate::cli) const AT_ONCE: (usize, usize) = (64, 512 << 10);

fn entry(ConsistentKey { key, value, version, .. }: ConsistentKey) -> KeyEntry {
    KeyEntry { key, value: KeyValue::Value(value), version, ..KeyEntry::default() }
}

/// Reads keys from the store, or consistent keys with `-consistent`.
pub(super) fn read(parsed: &Parsed, client: &mut Client, read: ReadKeys) -> Result<Vec<KeyEntry>, RpcError> {
    if !parsed.bool("consistent") {
        return ask(parsed, client, read);
    }
    let ReadKeys { prefix, is_whole, after, .. } = read;
    // Only the first page waits for the voters.
    let is_stale = parsed.bool("stale") || !after.is_empty();
    let found = client.call(&ReadConsistentKeys { prefix, is_whole, after, is_stale })?;
    Ok(found.into_iter().map(entry).collect())
}

pub(super) fn write(parsed: &Parsed, edit: KeyEdit) -> Result<(), Failure> {
    if !matches!(edit.action(), Some(EditAction::Put | EditAction::Delete)) || edit.lasts_ms > 0 {
        return Err(Failure::mendable(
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
