//! The settings of a voter, and its start.

use std::path::{Path, PathBuf};

use thane::storage::Storage;
use thane::task::{Task, boxed};
use thane::topics::authority::{GROUPS_MAX, VOTERS_MAX};
use thane::{Consensus, Node};
use thane_storage::DataDir;
use thiserror::Error;
use tokio::sync::{mpsc, oneshot};

use crate::types::Setup;
use crate::{disk, service};

/// The settings of a node's voter, for [`Builder::consensus`](thane::Builder::consensus).
#[derive(Debug, Clone)]
pub struct Raft {
    setup: Setup,
    folder: Option<PathBuf>,
}

/// Why a voter cannot start.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum StartError {
    /// The member is a voter but has no data directory.
    #[error("{name} is one of the voters, but has no data directory; set data_dir")]
    NoFolder {
        /// The member's name.
        name: String,
    },
    /// The settings contradict each other, or exceed a limit.
    #[error("{0}")]
    Setup(String),
    /// The data directory cannot be used.
    #[error("{0}")]
    Disk(String),
}

impl Raft {
    /// Creates settings with the names of the initial voters, which must be the same on all
    /// members. If the list is empty, this member can still become a voter later.
    pub fn voters<Name: Into<String>>(names: impl IntoIterator<Item = Name>) -> Self {
        let mut voters: Vec<String> = names.into_iter().map(Into::into).collect();
        voters.sort_unstable();
        Self {
            setup: Setup { voters, groups: 1 },
            folder: None,
        }
    }

    /// Sets the number of Raft groups over which topics are spread. The default is 1. It cannot be
    /// changed once the voters have started.
    #[must_use]
    pub fn groups(mut self, groups: u32) -> Self {
        self.setup.groups = groups;
        self
    }

    /// Sets the data directory, which is created if necessary. Any member that has one can become a voter
    /// later. The node keeps its own state there too, unless it has another
    /// [storage](thane::Builder::storage). Default: the directory of that storage.
    #[must_use]
    pub fn data_dir(mut self, path: impl Into<PathBuf>) -> Self {
        self.folder = Some(path.into());
        self
    }
}

/// Validates the settings for the member with this name.
///
/// # Errors
/// If the settings are invalid.
pub fn check_settings(raft: &Raft, name: &str) -> Result<(), StartError> {
    let Setup { voters, groups } = &raft.setup;
    if let Some((twice, _)) = voters
        .iter()
        .zip(voters.iter().skip(1))
        .find(|(a, b)| a == b)
    {
        return Err(StartError::Setup(format!(
            "{twice:?} appears twice in the list of voters"
        )));
    }
    if voters.len() > VOTERS_MAX {
        let given = voters.len();
        return Err(StartError::Setup(format!(
            "{given} voters are too many; three or five are recommended"
        )));
    }
    if voters
        .iter()
        .any(|voter| voter.is_empty() || voter.contains(','))
    {
        return Err(StartError::Setup(
            "a voter's name is empty or contains a comma".to_owned(),
        ));
    }
    if !(1..=GROUPS_MAX).contains(groups) {
        return Err(StartError::Setup(format!(
            "invalid number of groups: {groups}; it must be 1 to {GROUPS_MAX}"
        )));
    }
    if raft.folder.is_none() && voters.iter().any(|voter| voter == name) {
        return Err(StartError::NoFolder {
            name: name.to_owned(),
        });
    }
    Ok(())
}

/// Starts this node's voter on the node's runtime. The data directory must exist.
///
/// # Errors
/// If the settings are invalid or the directory cannot be used.
pub fn start_voter(raft: Raft, node: &Node) -> Result<RunningVoter, StartError> {
    check_settings(&raft, node.name())?;
    let Raft { setup, folder } = raft;
    // A member without a data directory can only publish, which the `thane` crate handles.
    let Some(folder) = folder else {
        return Ok(RunningVoter {
            stop: None,
            closed: None,
        });
    };
    let is_voter = setup.voters.iter().any(|voter| voter == node.name());
    let (token, closed) = mpsc::channel(1);
    let has_disk = is_voter || folder.join(disk::FILE).exists();
    let disk = has_disk
        .then(|| service::open(node.host(), &folder, &setup, &token))
        .transpose();
    let disk = disk.map_err(|error| StartError::Disk(error.to_string()))?;
    let (stop, stopping) = oneshot::channel();
    let member = node.clone();
    node.runtime().spawn(boxed(async move {
        tokio::select! {
            biased;
            _ = stopping => {}
            _ = member.stopped() => {}
            () = Box::pin(service::run(member.clone(), &folder, setup, disk, token)) => {}
        }
    }));
    Ok(RunningVoter {
        stop: Some(stop),
        closed: Some(closed),
    })
}

/// A running voter, or a member that can become one. Dropping it stops the voter.
#[derive(Debug)]
pub struct RunningVoter {
    stop: Option<oneshot::Sender<()>>,
    /// No value is ever sent: the channel closes with the last file.
    closed: Option<mpsc::Receiver<()>>,
}

impl RunningVoter {
    /// Stops the voter, and waits until it has closed its files.
    pub async fn stop(mut self) {
        drop(self.stop.take());
        if let Some(closed) = &mut self.closed {
            closed.recv().await;
        }
    }
}

impl Consensus for Raft {
    fn first_voters(&self) -> &[String] {
        &self.setup.voters
    }

    fn open_storage(&self) -> Result<Option<Box<dyn Storage>>, thane::Error> {
        let directory = self.folder.as_ref().map(DataDir::open).transpose()?;
        Ok(directory.map(|it| Box::new(it) as _))
    }

    fn attach(
        mut self: Box<Self>,
        node: &Node,
        directory: Option<&Path>,
    ) -> Result<Task, thane::Error> {
        self.folder = self.folder.or(directory.map(Path::to_owned));
        if let Some(folder) = &self.folder {
            thane_storage::make_directory(folder).map_err(|error| {
                StartError::Disk(format!("cannot create {}: {error}", folder.display()))
            })?;
        }
        Ok(Box::pin(start_voter(*self, node)?.stop()))
    }
}

impl From<StartError> for thane::Error {
    fn from(error: StartError) -> Self {
        let message = error.to_string();
        let described = match error {
            StartError::NoFolder { .. } | StartError::Setup(_) => Self::invalid(message),
            StartError::Disk(_) => Self::internal(message),
        };
        described.with_origin(error)
    }
}
