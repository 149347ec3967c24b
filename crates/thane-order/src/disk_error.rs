//! Why a voter cannot use its disk.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use thane_storage::journal::JournalError;
use thane_wire::DecodeError;
use thiserror::Error;

use crate::disk::FILE;
use crate::service::VERSION;

/// It can be cloned, because all writes that share a flush get the same result.
#[derive(Debug, Clone, Error)]
pub(crate) enum DiskError {
    #[error("{} is in use by another member; stop that agent, or give each member its own data \
             directory", .0.display())]
    InUse(PathBuf),
    #[error(
        "{} cannot be read: {}; move it aside, and the other voters will re-add this member as a \
         new voter",
        .0.display(), .1
    )]
    Unreadable(PathBuf, Arc<JournalError>),
    #[error("{FILE} is damaged: {0}")]
    Damaged(#[from] DecodeError),
    #[error(
        "{FILE} was written by a later version of thane (format {0}, but this version reads \
         {VERSION}); run that version instead"
    )]
    LaterVersion(u32),
    #[error("{0}")]
    Database(Arc<redb::Error>),
    /// Contains the file or the operation that failed.
    #[error("{0}: {1}")]
    Io(String, Arc<io::Error>),
    #[error(transparent)]
    Random(thane::Error),
    #[error("the disk writer has stopped")]
    Stopped,
}

impl From<redb::Error> for DiskError {
    fn from(error: redb::Error) -> Self {
        Self::Database(Arc::new(error))
    }
}

/// The public recovery functions return their errors as text.
impl From<DiskError> for String {
    fn from(error: DiskError) -> Self {
        error.to_string()
    }
}
