//! Raft logs that another log has replaced, and the log ID in a stopped member's data directory.

use std::path::{Path, PathBuf};
use std::{fs, io};

use bytes::Bytes;
use thane::storage::{Change, Changes, Storage as _};
use thane::topics::cluster_log::{
    ClusterLog, HistoryRow, LogHistory, LogRow, ROW_LAYER, Standing, stored_voter_list,
    voter_list_key,
};
use thane_storage::DataDir;
use thane_wire::wire;

use crate::disk::{Content, FILE};

/// The directory, within a data directory, for the data of logs that the member has left.
pub const REPLACED_DIRECTORY: &str = "replaced";
/// The voter's row with the member's log. The name includes the version of its format.
pub(crate) const BINDING: &str = "log v1";
/// Minimum term of a recovered log. A recovery skips this many terms, so that its term is above any
/// term that a lost voter may have started.
pub(crate) const RECOVERED_TERM_MIN: u64 = 1 << 20;
/// Why a voter has given up its log.
pub(crate) const REPLACED: &str = "this member has moved to another Raft log";

pub(crate) fn binding(content: &Content) -> Option<ClusterLog> {
    wire::decode(content.get(0, BINDING)?).ok()
}

fn places(directory: &Path) -> impl Iterator<Item = PathBuf> {
    (1..u32::MAX).map(|number| {
        directory
            .join(REPLACED_DIRECTORY)
            .join(format!("log.{number}"))
    })
}

/// Moves a closed log. The database moves last, so that a crash never separates it from its journal.
fn transfer(from: &Path, to: &Path) -> io::Result<()> {
    let journal = Path::new(FILE).with_extension("journal");
    fs::create_dir_all(to)?;
    fs::copy(from.join(&journal), to.join(&journal)).inspect_err(|_| {
        // A partial copy would keep the disk full, and look like a saved log.
        _ = fs::remove_file(to.join(&journal));
        _ = fs::remove_dir(to);
    })?;
    fs::File::open(to.join(&journal))?.sync_all()?;
    fs::rename(from.join(FILE), to.join(FILE))?;
    for directory in to
        .ancestors()
        .take(2)
        .filter(|it| it.is_dir())
        .chain([from])
    {
        fs::File::open(directory)?.sync_all()?;
    }
    fs::remove_file(from.join(journal))
}

/// Moves the voter's files out of the way, and returns their new directory.
pub(crate) fn set_aside(directory: &Path) -> io::Result<PathBuf> {
    let place = places(directory)
        .find(|place| !place.join(FILE).exists())
        .unwrap_or_default();
    transfer(directory, &place)?;
    Ok(place)
}

/// Returns the directory of the log that was last set aside, unless the voter has joined another.
pub(crate) fn last_set_aside(directory: &Path) -> Option<PathBuf> {
    let place = places(directory)
        .take_while(|place| place.join(FILE).exists())
        .last()?;
    let is_vacant = !directory.join(FILE).exists()
        || crate::disk::File::open(directory)
            .and_then(|mut file| file.read())
            .is_ok_and(|it| {
                it.log.is_empty() && it.get(0, crate::state_machine::SNAPSHOT).is_none()
            });
    is_vacant.then_some(place)
}

pub(crate) fn bring_back(place: &Path, directory: &Path) -> io::Result<()> {
    // The empty database must not be left with another one's journal.
    _ = fs::remove_file(directory.join(FILE));
    transfer(place, directory)?;
    fs::remove_dir(place)
}

/// The log ID of a stopped member.
pub(crate) struct StoredLog {
    storage: DataDir,
    pub(crate) row: LogRow,
}

impl StoredLog {
    /// Returns `None` if the member has no ID, or keeps its state elsewhere. Its voter then reports a
    /// recovery once it leads.
    pub(crate) fn open(directory: &Path) -> Result<Option<Self>, String> {
        if !directory.join(thane_storage::MEMBER_FILE).exists() {
            return Ok(None);
        }
        let mut storage = DataDir::open(directory).map_err(|error| error.to_string())?;
        let row = read_row(&mut storage, LogRow::KEY)?.and_then(|value| wire::decode(&value).ok());
        Ok(row.map(|row| Self { storage, row }))
    }

    /// Returns the history of the member's log.
    pub(crate) fn history(&mut self) -> Result<LogHistory, String> {
        let value = read_row(&mut self.storage, HistoryRow::KEY)?;
        let row = value.and_then(|value| wire::decode::<HistoryRow>(&value).ok());
        let history = row.and_then(|row| row.into_history_of(self.row.log.id));
        Ok(history.unwrap_or_default())
    }

    /// Returns what the member's list of voters says about a voter of the member's log.
    pub(crate) fn standing_of(&mut self, voter: &str) -> Result<Standing, String> {
        let value = read_row(&mut self.storage, &voter_list_key())?;
        let list = value.and_then(|value| stored_voter_list(&value, &self.row.log));
        Ok(list.map_or(Standing::Unknown, |list| list.standing_of(voter)))
    }

    pub(crate) fn replace(mut self, log: ClusterLog, history: LogHistory) -> Result<(), String> {
        let history = Change::Put {
            key: HistoryRow::KEY.into(),
            value: wire::encode(&HistoryRow::new(log.id, history)).into(),
        };
        self.row.log = log;
        let log = Change::Put {
            key: LogRow::KEY.into(),
            value: wire::encode(&self.row).into(),
        };
        self.storage
            .write(&[Changes::new(ROW_LAYER, vec![log, history])])
    }
}

fn read_row(storage: &mut DataDir, key: &[u8]) -> Result<Option<Bytes>, String> {
    let first = storage.rows_from(ROW_LAYER, key, 1)?.into_iter().next();
    Ok(first
        .filter(|(found, _)| found == key)
        .map(|(_, value)| value))
}

/// The lowest term that counts as a recovery of this member's log.
pub(crate) fn next_term(stored: Option<&StoredLog>) -> u64 {
    let recoveries = stored.map_or(0, |it| it.row.log.id.recoveries);
    recoveries
        .saturating_add(1)
        .saturating_mul(RECOVERED_TERM_MIN)
}
