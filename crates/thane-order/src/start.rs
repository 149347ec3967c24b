//! Starts a node together with its storage and its voter.

use thane::{Builder, Error, Node};

use crate::{Order, Settings, StartError};

impl Settings {
    /// Starts a node with [locks](Builder::locks), and its voter if it is one. Every member can use
    /// the same code.
    ///
    /// With a [data directory](Settings::data_dir), which is created if necessary, the node
    /// persists its own state there too, instead of in any [`Builder::storage`]. To keep another
    /// storage, start the node yourself and use [`Settings::start`].
    ///
    /// # Errors
    /// If the settings are invalid, the directory cannot be used, or the node cannot start. Nothing
    /// is left running.
    pub async fn start_node(self, builder: Builder) -> Result<(Node, Order), Error> {
        let builder = builder.locks(true).expect_voters(&self.setup.voters);
        let node = match &self.folder {
            Some(directory) => Box::pin(thane_storage::start_node(builder, directory)).await?,
            None => Box::pin(builder.start()).await?,
        };
        node.expect_voters(&self.setup.voters);
        match self.start(&node) {
            Ok(order) => Ok((node, order)),
            Err(error) => {
                node.shutdown().await;
                Err(error.into())
            }
        }
    }
}

impl From<StartError> for Error {
    fn from(error: StartError) -> Self {
        match error {
            StartError::NoFolder { .. } | StartError::Setup(_) => Self::invalid(error.to_string()),
            StartError::Disk(_) => Self::internal(error.to_string()),
        }
    }
}
