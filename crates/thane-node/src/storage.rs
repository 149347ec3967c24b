//! Storage for the state that a node persists across restarts.
//!
//! The `thane-storage` crate provides a directory-backed implementation. An application that
//! already has a database can use that instead. A node needs only ordered rows of bytes, and atomic
//! batches of changes.

use std::path::Path;

use bytes::Bytes;
pub use thane_core::layer::rows::Change;

/// A key and a value.
pub type Row = (Bytes, Bytes);

/// Changes to the rows of one layer.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Changes {
    /// The number of the layer. Each layer has a separate set of rows.
    pub layer: u8,
    /// The changes, in the order in which to apply them.
    pub changes: Vec<Change>,
}

impl Changes {
    /// Creates a set of changes for this layer.
    pub fn new(layer: u8, changes: Vec<Change>) -> Self {
        Self { layer, changes }
    }
}

/// Durable, ordered rows of bytes; see [`Builder::storage`](crate::Builder::storage). The methods
/// may block on disk I/O.
pub trait Storage: Send + 'static {
    /// Returns all rows of a layer, sorted bytewise by key.
    ///
    /// # Errors
    /// A human-readable reason. The node then fails to start.
    fn rows(&mut self, layer: u8) -> Result<Vec<Row>, String>;

    /// Returns a layer's rows in the same order, starting at the key `from`: about `bytes` bytes of
    /// rows, or a single larger row. An empty result means that there are no more. The default
    /// implementation reads all rows on every call, so a large storage should override it.
    ///
    /// # Errors
    /// See [`Storage::rows`].
    fn rows_from(&mut self, layer: u8, from: &[u8], bytes: usize) -> Result<Vec<Row>, String> {
        let rows = self
            .rows(layer)?
            .into_iter()
            .skip_while(|(key, _): &Row| key[..] < *from);
        Ok(up_to(rows, bytes))
    }

    /// Applies all these changes atomically and syncs them to disk.
    ///
    /// # Errors
    /// A human-readable reason. The node keeps running and retries later.
    fn write(&mut self, changes: &[Changes]) -> Result<(), String>;

    /// Returns the directory in which the node may keep its other files: its list of members, and the
    /// log of its voter. Default: none, so the node needs a
    /// [snapshot](crate::Builder::snapshot_path) to find its members after a restart.
    fn directory(&self) -> Option<&Path> {
        None
    }

    /// Saves a durable copy of all rows, and returns where it is. A node calls this when it starts
    /// in a different [cell](crate::cells), before it deletes the rows of the previous one. `label`
    /// names the origin of the data.
    ///
    /// # Errors
    /// A human-readable reason. The node then fails to start. The default implementation always
    /// fails.
    fn set_aside(&mut self, _label: &str) -> Result<String, String> {
        Err("this storage cannot make a copy of its rows".to_owned())
    }
}

/// Collects rows up to and including the first that takes their total size over `bytes`.
pub fn up_to(rows: impl Iterator<Item = Row>, bytes: usize) -> Vec<Row> {
    let mut left: Option<usize> = Some(bytes);
    let is_in = |(key, value): &Row| {
        let has_room = left.is_some();
        left = left.and_then(|left| left.checked_sub(key.len() + value.len()));
        has_room
    };
    rows.take_while(is_in).collect()
}
