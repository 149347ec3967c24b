//! An operator's request to recover a voter, and the checks that precede it.

use std::path::PathBuf;

use thane::Error;

use super::{recover, seems_replaced, voter_name};
use crate::disaster_recovery::begin_anew;

/// The recovery of a cluster that has lost a majority of its voters for good. It works on the data
/// directory of one voter, whose node must not be running, and blocks on the disk.
///
/// ```no_run
/// # fn run() -> Result<(), thane::Error> {
/// thane_order::Recovery::new("/var/lib/app", "a").run()?;
/// // Start the node as usual, and then call `node.voters().add` for each new voter.
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
#[must_use]
pub struct Recovery {
    directory: PathBuf,
    name: String,
    is_forced: bool,
    renames: bool,
}

/// Why a [`Recovery`] has changed nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryRefusal {
    /// The directory belongs to the voter with this name.
    #[error("the directory belongs to voter {0:?}; use that name, or call Recovery::rename")]
    OtherName(String),
    /// The voter has met another cluster, or a member with its name.
    #[error(
        "since it lost its quorum, this voter has met another cluster or a member with the same \
         name. If it was replaced, a recovery would give locks two holders; otherwise, call \
         Recovery::force"
    )]
    SeemsReplaced,
}

impl Recovery {
    /// Prepares the recovery of the voter with this data directory and name.
    pub fn new(directory: impl Into<PathBuf>, name: impl Into<String>) -> Self {
        Self {
            directory: directory.into(),
            name: name.into(),
            is_forced: false,
            renames: false,
        }
    }

    /// Whether to recover a voter that seems to have been replaced. Default: no.
    pub const fn force(mut self, on: bool) -> Self {
        self.is_forced = on;
        self
    }

    /// Whether the voter may have had another name so far. Default: no.
    pub const fn rename(mut self, on: bool) -> Self {
        self.renames = on;
        self
    }

    /// Returns the index of the last entry in each group's log, and changes nothing. If several voters
    /// have survived, recover the one with the highest indexes.
    ///
    /// # Errors
    /// If the directory has no log, or cannot be read.
    pub fn inspect(&self) -> Result<Vec<u64>, Error> {
        self.recover(true)
    }

    /// Makes this voter the only one, and returns the same as [`Recovery::inspect`]. Entries that it does
    /// not have are lost. A voter that returns with such entries keeps them until you
    /// [adopt](thane::voters::Voters::adopt) its log.
    ///
    /// # Errors
    /// A conflict if the directory belongs to another voter, or this one seems to have been replaced.
    /// Also if the directory has no log, or cannot be modified.
    pub fn run(&self) -> Result<Vec<u64>, Error> {
        let check = self.check();
        check.map_err(|refusal| Error::conflict(refusal.to_string()).with_origin(refusal))?;
        self.recover(false)
    }

    /// Begins an empty log after all voters have lost their disks. Its numbers continue above `used`,
    /// which must be higher than any that a member knows. The voter gets a new signing key, which the
    /// other members must trust unless they require identities.
    ///
    /// # Errors
    /// If the voter still has a log, or the directory cannot be modified.
    pub fn begin_above(&self, used: u64) -> Result<(), Error> {
        begin_anew(&self.directory, &self.name, used).map_err(Error::invalid)
    }

    fn check(&self) -> Result<(), RecoveryRefusal> {
        let other_name = voter_name(&self.directory).filter(|known| *known != self.name);
        if let Some(known) = other_name.filter(|_| !self.renames) {
            return Err(RecoveryRefusal::OtherName(known));
        }
        if !self.is_forced && seems_replaced(&self.directory) {
            return Err(RecoveryRefusal::SeemsReplaced);
        }
        Ok(())
    }

    fn recover(&self, dry_run: bool) -> Result<Vec<u64>, Error> {
        let recovered = recover(&self.directory, &self.name, dry_run);
        Ok(recovered.map_err(Error::invalid)?.last)
    }
}
