//! Durable storage for a node: its topics and their messages, its key-value store, its signing key
//! and its list of members.
//!
//! This is a separate crate, so that applications that only embed membership do not have to build a
//! database.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use thane::topics::{Delivery, Settings, StartAt, Token};
//! use thane_storage::DataDir;
//!
//! # let temporary = tempfile::tempdir()?;
//! # let dir = temporary.path().to_owned();
//! let builder = || thane::Node::builder().name("web").bind("127.0.0.1:0").topics(true);
//! let node = builder().storage(DataDir::open(&dir)?).start().await?;
//! node.create_topic("deploys", Settings::default().token(Token::Ed25519)).await?;
//! node.topic("deploys").publish("v2 is out").await?;
//! node.shutdown().await;
//!
//! let node = builder().storage(DataDir::open(&dir)?).start().await?;
//! let mut messages = node.topic("deploys").subscribe(StartAt::Oldest);
//! assert!(matches!(messages.next().await?, Delivery::Message { payload, .. } if payload == "v2 is out"));
//! # node.shutdown().await;
//! # Ok(())
//! # }
//! ```

mod directory;
mod durable_file;
#[doc(hidden)]
pub mod journal;
mod records;
mod set_aside;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use bytes::Bytes;
use redb::{ReadableDatabase as _, ReadableTable as _, TableDefinition, TableError};
use thane::storage::{Changes, Row, Storage, up_to};
use thane_wire::msgpack::Writer;
use thiserror::Error;

use crate::directory::{Directory, DiskDirectory};
use crate::durable_file::Files;
use crate::journal::{Checkpoint, Journal, JournalError, contain};
use crate::records::{checkpoint, table_name, write_changes};

const FILE: &str = "thane.redb";
/// The database of a voter, which the `thane-order` crate keeps in the same directory.
pub const VOTER_FILE: &str = "order.redb";
/// The name of the member's database in a data directory.
pub const MEMBER_FILE: &str = FILE;
/// The size of the database's page cache. The node itself holds all rows in memory.
const CACHE_BYTES: usize = 2 << 20;
/// The size of each half of the write-ahead log. In tests, about ten changes fill it.
const JOURNAL_BYTES: usize = if cfg!(test) { 40 << 10 } else { 2 << 20 };

/// The data directory of one node. It is locked while the node runs.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    directory: Arc<dyn Directory>,
    /// Closed after an error, and reopened for the next write.
    database: Option<Journal>,
    /// The ID of the journal, once it is durable.
    id: Option<u64>,
}

/// Why a data directory cannot be used.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum OpenError {
    /// An operating system error, which may be temporary. The data is not damaged.
    #[error("the data directory {} cannot be used: {error}; it must exist, have free space, and be \
             writable by this user", .path.display())]
    Folder {
        /// The directory.
        path: PathBuf,
        /// The operating system error.
        #[source]
        error: io::Error,
    },
    /// Another node has locked the directory.
    #[error("the data directory {} is in use by another member; give each member its own data \
             directory", .path.display())]
    InUse {
        /// The directory.
        path: PathBuf,
    },
    /// The file is damaged, or was not written by Thane.
    #[error("{} cannot be read: {problem}; move the data directory aside, and the member will \
             start with a new key and copy the data from the other members. A member that is not a \
             voter can instead start from a copy of its whole directory", .path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// A description of the damage.
        problem: String,
    },
}

impl From<OpenError> for thane::Error {
    fn from(error: OpenError) -> Self {
        let message = error.to_string();
        let described = match error {
            OpenError::InUse { .. } => Self::conflict(message),
            OpenError::Folder { .. } | OpenError::Damaged { .. } => Self::internal(message),
        };
        described.with_origin(error)
    }
}

impl DataDir {
    /// Opens or creates a data directory. The directory holds the member's private key, so it is
    /// readable only by the user that owns it.
    ///
    /// # Errors
    /// If the directory cannot be used. The error explains how to fix it.
    pub fn open(directory: impl AsRef<Path>) -> Result<Self, OpenError> {
        let directory = directory.as_ref();
        let path = directory.join(FILE);
        make_directory(directory).map_err(|error| OpenError::Folder {
            path: directory.to_owned(),
            error,
        })?;
        Self::at(Arc::new(DiskDirectory::of(&path)), path)
    }

    fn at(directory: Arc<dyn Directory>, path: PathBuf) -> Result<Self, OpenError> {
        let mut data = Self {
            path,
            directory,
            database: None,
            id: None,
        };
        data.journal()?;
        Ok(data)
    }

    fn journal(&mut self) -> Result<&mut Journal, OpenError> {
        let journal = match self.database.take() {
            Some(journal) => journal,
            None => self.open_journal()?,
        };
        Ok(self.database.insert(journal))
    }

    fn open_journal(&mut self) -> Result<Journal, OpenError> {
        let mut journal = open_database(&self.directory).map_err(|error| self.refused(error))?;
        // Run checkpoints synchronously in tests, so that a seed always gives the same result.
        journal.waits = cfg!(test);
        if let Some(id) = journal.id()
            && *self.id.get_or_insert(id) != id
        {
            // The node writes only changes, so if the files were swapped for different ones, older
            // rows would be missing after its next start.
            let problem = "this member's files were replaced while it was running; restart it";
            return Err(self.refused(JournalError::Io(io::Error::other(problem))));
        }
        Ok(journal)
    }

    fn refused(&self, error: JournalError) -> OpenError {
        let directory = || self.path.parent().unwrap_or(&self.path).to_owned();
        match error {
            JournalError::InUse => OpenError::InUse { path: directory() },
            JournalError::Io(error) => OpenError::Folder {
                path: directory(),
                error,
            },
            JournalError::Damaged(problem) => OpenError::Damaged {
                path: self.path.clone(),
                problem,
            },
        }
    }

    /// Reads up to about `bytes` bytes of rows, starting at the key `from`.
    fn read(
        journal: &mut Journal,
        layer: u8,
        from: &[u8],
        bytes: usize,
    ) -> Result<Vec<Row>, redb::Error> {
        let transaction = journal.database()?.begin_read()?;
        let table = match transaction
            .open_table(TableDefinition::<&[u8], &[u8]>::new(&table_name(layer)))
        {
            Ok(table) => table,
            Err(TableError::TableDoesNotExist(_)) => return Ok(Vec::new()),
            Err(error) => return Err(error.into()),
        };
        let mut error = None;
        let rows = table.range(from..)?.map_while(|row| match row {
            Ok((key, value)) => Some((
                Bytes::copy_from_slice(key.value()),
                Bytes::copy_from_slice(value.value()),
            )),
            Err(failed) => {
                error = Some(failed);
                None
            }
        });
        let rows = up_to(rows, bytes);
        error.map_or(Ok(rows), |error| Err(error.into()))
    }
}

fn open_database(directory: &Arc<dyn Directory>) -> Result<Journal, JournalError> {
    let checkpoint: Checkpoint = Arc::new(checkpoint);
    Journal::with(
        Files::open(Arc::clone(directory))?,
        CACHE_BYTES,
        JOURNAL_BYTES,
        &checkpoint,
    )
}

impl Storage for DataDir {
    fn directory(&self) -> Option<&Path> {
        self.path.parent()
    }

    fn rows(&mut self, layer: u8) -> Result<Vec<Row>, String> {
        self.rows_from(layer, &[], usize::MAX)
    }

    fn rows_from(&mut self, layer: u8, from: &[u8], bytes: usize) -> Result<Vec<Row>, String> {
        let journal = self.journal().map_err(|error| error.to_string())?;
        let read = contain(|| Self::read(journal, layer, from, bytes));
        read.map_err(|error| self.refused(error.into()).to_string())
    }

    fn write(&mut self, changes: &[Changes]) -> Result<(), String> {
        let journal = self.journal().map_err(|error| error.to_string())?;
        let written = journal.commit(|out| write_changes(&mut Writer::rpc(out), changes));
        written.map_err(|error| {
            self.database = None;
            error.to_string()
        })
    }

    /// Creates the data directory `set-aside/LABEL.N` inside this one. A voter's files are moved
    /// there too.
    fn set_aside(&mut self, label: &str) -> Result<String, String> {
        set_aside::set_aside(self, label)
            .map(|path| path.display().to_string())
            .map_err(|error| error.to_string())
    }
}

/// Creates a data directory, which only its owner can read.
///
/// # Errors
/// If the directory cannot be created.
pub fn make_directory(directory: &Path) -> io::Result<()> {
    if directory.is_dir() {
        return Ok(());
    }
    let mut builder = fs::DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.recursive(true).create(directory)
}

#[cfg(test)]
mod power_loss;
