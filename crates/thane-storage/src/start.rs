//! Starts a node with a data directory.

use std::path::Path;

use thane::{Builder, Error, Node};

use crate::{DataDir, OpenError};

/// Starts a node that persists its state in this directory, which is created if necessary.
///
/// # Errors
/// If the directory cannot be used, or the node cannot start.
pub async fn start_node(builder: Builder, data_dir: impl AsRef<Path>) -> Result<Node, Error> {
    let builder = builder.storage(DataDir::open(data_dir)?);
    Ok(Box::pin(builder.start()).await?)
}

impl From<OpenError> for Error {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::InUse { .. } => Self::conflict(error.to_string()),
            OpenError::Folder { .. } | OpenError::Damaged { .. } => {
                Self::internal(error.to_string())
            }
        }
    }
}
