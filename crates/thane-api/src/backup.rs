//! The backup file: its contents, and how they are written and read.
//!
//! The outer [`archive`] has the layout of a Consul snapshot, so `thane backup` and
//! `consul snapshot` produce the same kind of file. It holds a [`Manifest`] and a sequence of
//! [`records`]. `docs/reference/backup-format.md` describes both.

mod archive;
mod records;
mod summary;
#[cfg(test)]
mod tests;

use std::io::{self, BufRead, Read as _};
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thane::Error;
use thane::consistent::KeysBackup;
use thane::kv::Value;
use thane::topics::Words;

use self::records::Record;
pub use self::summary::{Keys, Summary};

/// The latest version of the format. A file declares the lowest version that has all its sections.
const FORMAT: u64 = 5;
/// The version of a file from a member without a cell, which has no shared keys.
const FORMAT_WITHOUT_CELLS: u64 = 4;
/// Maximum size of a backup's data before compression. A restore holds all of it in memory.
pub const BYTES_MAX: u64 = 4 << 30;
/// The store has this key while a restore is incomplete.
pub const RESTORE_MARKER: &str = ".thane/restore-in-progress";
/// Added to the format in Consul's `Version` field, so that a Consul server rejects the file
/// instead of loading it.
const CONSUL_VERSION_OFFSET: u64 = 1000;

/// The replicated data of a cluster. A section is missing if the cluster did not have that feature.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Backup {
    pub manifest: Manifest,
    pub consistent: Option<KeysBackup>,
    pub store: Option<Vec<StoreKey>>,
    /// The keys that all cells share, without the directory of cells.
    pub shared: Option<Vec<StoreKey>>,
    pub topics: Option<Vec<TopicHistory>>,
    /// The external nodes, services and checks, in the format of the system store.
    pub catalog: Option<Vec<StoreKey>>,
    /// The prepared queries, as the system store has them.
    pub queries: Option<Vec<StoreKey>>,
    /// The signed policies, tokens and revocations.
    pub operator: Option<Vec<thane::access::Record>>,
    /// The members that have been admitted and not removed, which belong to the section `operator`.
    pub members: Vec<thane::identity::Admitted>,
    pub histories: Histories,
}

/// For each section that comes from a store, the writes that its replica had seen. Formats before 4
/// have none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Histories {
    pub store: Option<Bytes>,
    pub shared: Option<Bytes>,
    pub catalog: Option<Bytes>,
    pub queries: Option<Bytes>,
}

/// Where and when a backup was taken.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Manifest {
    pub format: u64,
    /// In RFC 3339 format.
    pub created: String,
    pub member: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cell: Option<String>,
    pub release: String,
    /// Whether the backup was taken without contacting the voters, in which case it may be missing
    /// acknowledged writes.
    pub stale: bool,
    /// The ID of the cluster's log, followed by those that it has replaced.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub logs: Vec<String>,
}

/// A key of the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreKey {
    pub key: Arc<str>,
    pub value: Value,
    /// When the key expires, in milliseconds since 1970.
    pub expires: Option<u64>,
    /// The writes that make up the value, as the store encodes them. Empty in formats before 4.
    pub writes: Bytes,
}

/// A topic with the messages that it has retained.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicHistory {
    pub name: String,
    pub settings: Words,
    pub messages: Vec<Message>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    pub publisher: Arc<str>,
    pub number: u64,
    /// When it was published, in milliseconds since 1970.
    pub time: u64,
    pub payload: Bytes,
}

/// The archive's `meta.json`: the fields that `consul snapshot` reads, and the manifest.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Meta {
    #[serde(rename = "ID")]
    id: String,
    size: u64,
    index: u64,
    term: u64,
    version: u64,
    thane: Option<Manifest>,
}

/// Precedes a warning in the last activity that an agent reports for a restore.
pub const RESTORE_WARNING: &str = "Warning: ";

impl Manifest {
    /// Creates the manifest for a backup that `node` is taking now.
    pub fn now(node: &thane::Node) -> Self {
        let cell = node.cells().own().map(|cell| cell.name.clone());
        Self {
            format: if cell.is_some() {
                FORMAT
            } else {
                FORMAT_WITHOUT_CELLS
            },
            created: format!("{:.0}", jiff::Timestamp::now()),
            member: node.name().to_owned(),
            cell,
            release: env!("CARGO_PKG_VERSION").to_owned(),
            stale: false,
            logs: Vec::new(),
        }
    }

    /// When the backup was taken, in milliseconds since the Unix epoch, or 0 if that is unknown.
    pub fn created_ms(&self) -> u64 {
        let created = self.created.parse().map(jiff::Timestamp::as_millisecond);
        u64::try_from(created.unwrap_or_default()).unwrap_or_default()
    }
}

impl Backup {
    /// The revision of the consistent keys, or 0 if the backup has none.
    pub fn revision(&self) -> u64 {
        self.consistent
            .as_ref()
            .map_or(0, |keys| keys.position.revision)
    }

    /// Prepares the file. This reads all of the data once, so it should not run on an async thread.
    pub fn into_file(self) -> Result<BackupFile, Error> {
        let index = self.revision();
        let manifest = self.manifest.clone();
        let header = records::header(index);
        let records = records::of(self);
        let size = header.len() as u64
            + records
                .iter()
                .map(|record| record.framed().len() as u64)
                .sum::<u64>();
        if size > BYTES_MAX {
            return Err(Error::overloaded(format!(
                "the cluster holds {} MiB, and the maximum for a backup is {} MiB; reduce the \
                 history that topics keep",
                size >> 20,
                BYTES_MAX >> 20
            )));
        }
        let meta = Meta {
            id: format!("thane-{}", manifest.created),
            size,
            index,
            term: 0,
            version: CONSUL_VERSION_OFFSET + manifest.format,
            thane: Some(manifest),
        };
        let meta = serde_json::to_vec(&meta).map_err(|error| Error::internal(error.to_string()))?;
        let state =
            std::iter::once(header).chain(records.into_iter().map(|record| record.framed()));
        Ok(BackupFile(archive::Writer::new(
            &meta,
            size,
            Box::new(state),
        )))
    }

    /// Reads and verifies a whole file.
    pub fn read(file: impl BufRead) -> Result<Self, Error> {
        let mut backup = Self::default();
        let manifest = read_records(file, |record| record.add_to(&mut backup))?;
        Ok(Self { manifest, ..backup })
    }
}

/// Verifies a whole file, and returns only its policies, tokens and revocations.
pub fn read_operator_records(file: impl BufRead) -> Result<Vec<thane::access::Record>, Error> {
    let mut signed = Vec::new();
    read_records(file, |record| {
        if let Record::Signed(record) = record {
            signed.push(record);
        }
        Ok(())
    })?;
    Ok(signed)
}

/// Passes each record of a file to `take`. The records can be trusted only if this succeeds,
/// because the checksums come last.
fn read_records(
    file: impl BufRead,
    take: impl FnMut(Record) -> io::Result<()>,
) -> Result<Manifest, Error> {
    archive::read(file, manifest, |state| records::read(state, take))
}

/// Parses a bare `state.bin`, without the enclosing archive, for the fuzzer.
pub fn read_unverified(mut state: &[u8]) -> io::Result<Backup> {
    let mut backup = Backup::default();
    records::read(&mut state, |record| record.add_to(&mut backup))?;
    Ok(backup)
}

fn manifest(meta: &[u8]) -> Result<Manifest, Error> {
    match serde_json::from_slice::<Meta>(meta)
        .map_err(archive::damaged)?
        .thane
    {
        Some(manifest) if (1..=FORMAT).contains(&manifest.format) => Ok(manifest),
        Some(Manifest {
            format, release, ..
        }) => Err(Error::invalid(format!(
            "the backup has format {format}, and this release reads formats up to {FORMAT}; use \
             Thane {release:?} or later"
        ))),
        None => Err(Error::invalid(
            "this is a snapshot of a Consul server, which Thane cannot load; copy the keys with \
             'consul kv export' and 'thane kv import'",
        )),
    }
}

/// A backup file that is encoded and compressed as it is read.
#[derive(Debug)]
pub struct BackupFile(archive::Writer);

impl BackupFile {
    /// Returns the next `size` bytes. Only the last part may be shorter.
    pub fn next_part(&mut self, size: usize) -> io::Result<Vec<u8>> {
        let mut part = Vec::new();
        (&mut self.0).take(size as u64).read_to_end(&mut part)?;
        Ok(part)
    }

    /// The percentage of the data that has been read.
    pub fn percent(&self) -> u64 {
        self.0.percent()
    }
}
