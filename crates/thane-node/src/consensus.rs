//! The interface between a node and the implementation of its voter.

use std::path::Path;

use thane_core::Error;

use crate::node::Node;
use crate::storage::Storage;
use crate::task::Task;

/// The settings of a node's voter, for [`Builder::consensus`](crate::Builder::consensus).
/// `thane_order::Raft` implements it.
pub trait Consensus: Send + 'static {
    /// The names of the cluster's first voters.
    fn first_voters(&self) -> &[String];

    /// Opens the storage for a node that has none, if these settings name a directory.
    ///
    /// # Errors
    /// If the directory cannot be used.
    fn open_storage(&self) -> Result<Option<Box<dyn Storage>>, Error>;

    /// Starts the voter, which runs until the node stops. `directory` is that of the node's storage.
    /// The returned future completes once the voter has closed its files.
    ///
    /// # Errors
    /// If the settings are invalid, or the directory cannot be used.
    fn attach(self: Box<Self>, node: &Node, directory: Option<&Path>) -> Result<Task, Error>;
}
