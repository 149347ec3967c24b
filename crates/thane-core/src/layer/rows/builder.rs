//! Builds the records in which the built-in layers hand their changes to the application.

use thane_wire::msgpack::Writer;

const TYPICAL_ROW_BYTES: usize = 512;

/// A batch of changes that is persisted atomically.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Changes(Vec<u8>);

impl Changes {
    pub(crate) fn put(&mut self, key: &[u8], value: &[u8]) {
        Writer::rpc(&mut self.0).bool(true).bytes(key).bytes(value);
    }

    /// Adds a row whose value is written in place.
    pub(crate) fn put_with(&mut self, key: &[u8], write: impl FnOnce(&mut Writer<'_>)) {
        let mut value = Vec::with_capacity(TYPICAL_ROW_BYTES);
        write(&mut Writer::rpc(&mut value));
        self.put(key, &value);
    }

    pub(crate) fn remove(&mut self, from: &[u8], until: &[u8]) {
        Writer::rpc(&mut self.0)
            .bool(false)
            .bytes(from)
            .bytes(until);
    }

    pub(crate) fn remove_one(&mut self, key: &[u8]) {
        self.remove(key, &[key, &[0]].concat());
    }

    /// Removes the rows whose keys start with `prefix`.
    pub(crate) fn remove_all(&mut self, prefix: &[u8]) {
        self.remove(prefix, &behind(prefix));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// The encoded record to pass to [`super::LayerContext::keep`].
    pub(crate) fn record(&self) -> &[u8] {
        &self.0
    }
}

/// Returns the first key after all keys that start with `prefix`.
fn behind(prefix: &[u8]) -> Vec<u8> {
    let mut behind = prefix.to_vec();
    while let Some(last) = behind.pop() {
        if last < u8::MAX {
            behind.push(last + 1);
            break;
        }
    }
    behind
}
