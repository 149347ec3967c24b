//! Rows: the format in which the built-in layers persist their state.
//!
//! A layer hands the node [records](super::LayerContext::keep), which are lists of changes to rows.
//! A row has a key and a value, and rows are ordered by key. That is all a storage backend needs to
//! know.

use bytes::Bytes;
use thane_wire::DecodeError;
use thane_wire::msgpack::{Reader, Writer};

const TYPICAL_ROW_BYTES: usize = 512;

/// A change to the rows of a layer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Inserts a row, or replaces the one with the same key.
    Put {
        /// The row's key.
        key: Bytes,
        /// The row's value.
        value: Bytes,
    },
    /// Removes the rows in a range of keys.
    Remove {
        /// The start of the range, inclusive.
        from: Bytes,
        /// The end of the range, exclusive.
        until: Bytes,
    },
}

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

/// Decodes the changes in a built-in layer's record.
///
/// # Errors
/// Fails if the record is malformed.
pub fn changes(record: &Bytes) -> Result<Vec<Change>, DecodeError> {
    let r = &mut Reader::new(record);
    let mut changes = Vec::new();
    while !r.is_empty() {
        let is_put = r.bool("change")?;
        let [first, second]: [Bytes; 2] = [r.bytes("key")?, r.bytes("value")?]
            .map(|bytes| record.slice_ref(bytes.unwrap_or_default()));
        changes.push(if is_put {
            Change::Put {
                key: first,
                value: second,
            }
        } else {
            Change::Remove {
                from: first,
                until: second,
            }
        });
    }
    Ok(changes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_read_as_they_are_written() {
        let mut written = Changes::default();
        assert!(written.is_empty());
        written.put(b"key", b"value");
        written.remove_all(b"e\xff");
        let record = Bytes::copy_from_slice(written.record());
        let expected: [Change; 2] = [
            Change::Put {
                key: "key".into(),
                value: "value".into(),
            },
            Change::Remove {
                from: Bytes::from_static(b"e\xff"),
                until: "f".into(),
            },
        ];
        assert_eq!(changes(&record).unwrap(), expected);
        assert!(changes(&record.slice(..record.len() - 1)).is_err());
    }
}
