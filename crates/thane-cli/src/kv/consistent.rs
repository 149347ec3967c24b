//! `thane kv -consistent`: keys that are replicated with Raft.

use thane_api::client::{Client, RpcError};
use thane_api::documents::store::KeyDocument;
use thane_wire::rpc::{
    ConsistentEdit, ConsistentKey, EditAction, KeyEdit, KeyEntry, KeyValue, ReadConsistentKeys,
    ReadKeys, WriteConsistentKeys,
};

/// Maximum number and total size of the edits in one request. These are the limits of a
/// transaction.
pub const BATCH_MAX: (usize, usize) = (64, 512 << 10);

fn entry(
    ConsistentKey {
        key,
        value,
        version,
        ..
    }: ConsistentKey,
) -> KeyEntry {
    KeyEntry {
        key,
        value: KeyValue::Value(value),
        version,
        ..KeyEntry::default()
    }
}

pub(super) fn read(
    client: &mut Client,
    read: ReadKeys,
    is_stale: bool,
) -> Result<Vec<KeyEntry>, RpcError> {
    let ReadKeys {
        prefix,
        is_whole,
        after,
        ..
    } = read;
    // Only the first page waits for the voters.
    let is_stale = is_stale || !after.is_empty();
    let found = client.call(&ReadConsistentKeys {
        prefix,
        is_whole,
        after,
        is_stale,
    })?;
    Ok(found.into_iter().map(entry).collect())
}

pub(super) fn write_all(client: &mut Client, edits: Vec<KeyEdit>) -> Result<(), RpcError> {
    let edit = |KeyEdit {
                    key,
                    action,
                    value,
                    expects,
                    ..
                }| ConsistentEdit {
        key,
        action,
        value,
        expects,
        ..ConsistentEdit::default()
    };
    client
        .call(&WriteConsistentKeys {
            edits: edits.into_iter().map(edit).collect(),
        })
        .map(drop)
}

/// Converts a line of an export to an edit.
pub(super) fn imported(document: KeyDocument) -> Result<KeyEdit, thane::Error> {
    let (key, value) = document.plain()?;
    Ok(KeyEdit {
        value,
        ..KeyEdit::new(key, EditAction::Put)
    })
}
