//! Rows: the format in which the built-in layers persist their state.
//!
//! A layer hands the node [records](super::LayerContext::keep), which are lists of changes to rows.
//! A row has a key and a value, and rows are ordered by key. That is all a storage backend needs to
//! know.

#[cfg(feature = "layers")]
mod builder;

#[cfg(feature = "layers")]
pub(crate) use self::builder::Changes;
use bytes::Bytes;
use thane_wire::DecodeError;
use thane_wire::msgpack::Reader;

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
