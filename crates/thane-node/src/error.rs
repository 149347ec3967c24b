//! One small error enum per operation, their conversions to the classified [`crate::Error`], and
//! the wording of I/O errors.

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use thane_core::{BroadcastTimeout, CommandError, ConfigError, Error, ErrorCode};
use thiserror::Error;

/// Why a node could not start. Nothing is left running, and no port stays occupied.
#[derive(Error)]
#[non_exhaustive]
pub enum StartError {
    /// An address given to the builder cannot be parsed or resolved.
    #[error("{field} address {value:?} cannot be used: {problem}")]
    Address {
        /// `bind`, `advertise`, `network` or `DNS server`.
        field: &'static str,
        /// The given value.
        value: String,
        /// The problem, and what to write instead.
        problem: String,
    },
    /// The socket could not be opened.
    #[error("cannot listen on {addr} ({protocol}): {error}{}", bind_remedy(.error, *.addr))]
    Listen {
        /// The requested address.
        addr: SocketAddr,
        /// `TCP` or `UDP`.
        protocol: &'static str,
        /// The operating system error.
        #[source]
        error: io::Error,
    },
    /// The node would replicate data that any host can read.
    #[error(
        "the store, topics, services and locks need protection, because any host that reaches \
         {addr} could join and read them; set a gossip key or require identities, or call \
         Builder::insecure if you trust every host on the network"
    )]
    Unprotected {
        /// The address at which other hosts reach the node.
        addr: SocketAddr,
    },
    /// The requested network interface cannot be used.
    #[error("{problem}")]
    Interface {
        /// The interface's name.
        interface: String,
        /// The problem, and what to do.
        problem: String,
    },
    /// The node listens on all of the machine's addresses, and none is an obvious choice to
    /// advertise.
    #[error(
        "Failed to get final advertise address: {problem}; this node listens on {bind}, so set the \
         address at which other members can reach it with Builder::advertise"
    )]
    NoAdvertiseAddress {
        /// The wildcard address that the node listens on.
        bind: IpAddr,
        /// Why no address could be chosen.
        problem: String,
    },
    /// No name was given and the machine's host name is not known.
    #[error(
        "the host name of this machine cannot be determined ({problem}); name the node with \
         Builder::name"
    )]
    NoName {
        /// The sources that were tried.
        problem: String,
    },
    /// The keyring file cannot be used. The message matches Serf's.
    #[error("{problem}")]
    KeyringFile {
        /// The path of the file.
        path: PathBuf,
        /// The problem.
        problem: String,
    },
    /// The snapshot file cannot be opened or read. The message matches Serf's.
    #[error("Failed to setup snapshot: failed to open snapshot: {problem}")]
    Snapshot {
        /// The path of the file.
        path: PathBuf,
        /// The problem.
        problem: String,
    },
    /// The recording cannot be started.
    #[error("cannot start recording: {problem}")]
    Recording {
        /// The path of the file.
        path: PathBuf,
        /// The problem, and what to do.
        problem: String,
    },
    /// The persisted state of the node cannot be read.
    #[error("cannot read this member's stored data: {problem}")]
    Storage {
        /// The problem.
        problem: String,
    },
    /// The node's identity cannot be read or created.
    #[error("this member has no usable identity: {problem}")]
    Identity {
        /// The problem.
        problem: String,
    },
    /// The node has no identity for its name, and no join token to create one with.
    #[error("a join token is required, because {problem}")]
    NoJoinToken {
        /// Why the identity file is not enough.
        problem: String,
    },
    /// The configuration is invalid. Contains every problem found.
    #[error("the node cannot start with these settings: {}", join_lines(.0))]
    Config(Vec<ConfigError>),
    /// There is no tokio runtime, or its I/O or time driver is disabled.
    #[error("{problem}")]
    Runtime {
        /// A description of the problem and its fix.
        problem: String,
    },
    /// The operating system did not provide random bytes.
    #[error("the operating system provided no random bytes, which encryption requires")]
    NoRandomness,
}

/// Implements `Debug` as the error message on one line, because that is what `unwrap`, `expect` and
/// a failing `main` print.
macro_rules! shown_as_sentences {
    ($($name:ident),*) => {$(
        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&on_one_line(&self.to_string()))
            }
        }
    )*};
}
shown_as_sentences!(
    StartError,
    JoinError,
    LeaveError,
    ForceLeaveError,
    SetTagsError,
    QueryError,
    RespondError,
    KeysError
);

/// Flattens a message to one line, removing the header and bullets of Serf's list format
/// ([`MultiError`]).
fn on_one_line(text: &str) -> String {
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    let items: Vec<_> = lines
        .clone()
        .filter_map(|line| line.strip_prefix("* "))
        .collect();
    if items.is_empty() {
        lines.collect::<Vec<_>>().join(" ")
    } else {
        items.join("; ")
    }
}

fn bind_remedy(error: &io::Error, addr: SocketAddr) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => {
            format!(
                "; port {} is taken, possibly by another node: choose another port with \
                 Builder::bind",
                addr.port()
            )
        }
        io::ErrorKind::AddrNotAvailable => {
            format!(
                "; {} is not an address of this machine: choose one with Builder::bind",
                addr.ip()
            )
        }
        io::ErrorKind::PermissionDenied => {
            format!(
                "; port {} needs privileges: choose one from 1024 up with Builder::bind",
                addr.port()
            )
        }
        _ => String::new(),
    }
}

fn join_lines(errors: &[ConfigError]) -> String {
    errors
        .iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join("; ")
}

/// Why a join failed. The node keeps running as before, alone or in its cluster.
#[derive(Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum JoinError {
    /// No state exchange succeeded. Contains each address as it was given, with its error message.
    ///
    /// Displayed as in Serf: a line with the number of errors, then one line per error.
    #[error("{}", MultiError(.0))]
    NoneContacted(Vec<(String, String)>),
    /// The node is leaving or has left. Start a new node instead.
    #[error("{}", CommandError::JoinAfterLeave)]
    AfterLeave,
    /// The node has stopped.
    #[error("{}", CommandError::Stopped)]
    Stopped,
}

/// Formats several errors the way that Serf's RPC does, which users and scripts expect.
struct MultiError<'a>(&'a [(String, String)]);

impl fmt::Display for MultiError<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.len() {
            1 => f.write_str("1 error occurred:\n")?,
            n => writeln!(f, "{n} errors occurred:")?,
        }
        for (_given, why) in self.0 {
            writeln!(f, "\t* {why}")?;
        }
        f.write_str("\n")
    }
}

/// Why a leave did not start.
#[derive(Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum LeaveError {
    /// An earlier leave is still in progress, and will continue.
    #[error("{}", CommandError::LeaveInProgress)]
    InProgress,
    /// No other member has taken this data. The node has not left, and keeps working.
    #[error(
        "no other member has taken {0}, so this member has not left and keeps working; retry once \
         it can reach its cluster"
    )]
    NotHandedOver(crate::unshared::Unshared),
    /// The node has stopped. It has left the cluster only if an earlier leave succeeded.
    #[error("{}", CommandError::Stopped)]
    Stopped,
}

/// Why a force-leave failed, or may not have reached all members.
#[derive(Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ForceLeaveError {
    /// The request was rejected, and nothing changed.
    #[error(transparent)]
    Refused(#[from] CommandError),
    /// The force-leave took effect on this member, but may not have reached the others.
    #[error(transparent)]
    NotSpread(#[from] BroadcastTimeout),
}

/// Why new tags were rejected, or may not have reached all members.
#[derive(Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum SetTagsError {
    /// The tags were rejected, and the old tags remain.
    #[error(transparent)]
    Refused(#[from] CommandError),
    /// The tags are set, but may not have reached the other members.
    #[error(transparent)]
    NotSpread(#[from] BroadcastTimeout),
}

/// Why a query was not sent.
#[derive(Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum QueryError {
    /// The query was rejected.
    #[error(transparent)]
    Refused(#[from] CommandError),
    /// The node has stopped.
    #[error("{}", CommandError::Stopped)]
    Stopped,
}

/// Why a query response was not sent. The messages match Serf's where it has an equivalent.
#[derive(Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum RespondError {
    /// The query is so old that the node no longer tracks it.
    #[error("{}", thane_core::RespondError::Unknown)]
    Unknown,
    /// A response to this query was already sent.
    #[error("{}", thane_core::RespondError::AlreadySent)]
    AlreadySent,
    /// The deadline has passed.
    #[error("{}", thane_core::RespondError::Late)]
    Late,
    /// The encoded response is too large. The caller may retry with a shorter one.
    #[error("{}", thane_core::RespondError::TooLarge { limit: *limit })]
    TooLarge {
        /// The limit in bytes.
        limit: usize,
    },
    /// The node has stopped.
    #[error("{}", CommandError::Stopped)]
    Stopped,
}

impl From<thane_core::RespondError> for RespondError {
    fn from(error: thane_core::RespondError) -> Self {
        match error {
            thane_core::RespondError::AlreadySent => Self::AlreadySent,
            thane_core::RespondError::Late => Self::Late,
            thane_core::RespondError::TooLarge { limit } => Self::TooLarge { limit },
            // The core's enum is non-exhaustive, so treat any other variant as an unknown query.
            _ => Self::Unknown,
        }
    }
}

/// Why a key query could not be sent.
#[derive(Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum KeysError {
    /// The query was rejected.
    #[error(transparent)]
    Refused(#[from] CommandError),
    /// The node has stopped.
    #[error("{}", CommandError::Stopped)]
    Stopped,
}

impl From<StartError> for Error {
    fn from(error: StartError) -> Self {
        let message = error.to_string();
        let described = match &error {
            StartError::Listen { error, .. } if error.kind() == io::ErrorKind::AddrInUse => {
                Self::conflict(message)
            }
            StartError::Snapshot { .. }
            | StartError::Recording { .. }
            | StartError::Storage { .. }
            | StartError::NoRandomness => Self::internal(message),
            _ => Self::invalid(message),
        };
        described.with_origin(error)
    }
}

impl From<JoinError> for Error {
    fn from(error: JoinError) -> Self {
        match error {
            JoinError::NoneContacted(_) => Self::coded(ErrorCode::JoinFailed, error.to_string()),
            JoinError::AfterLeave => CommandError::JoinAfterLeave.into(),
            JoinError::Stopped => CommandError::Stopped.into(),
        }
    }
}

impl From<LeaveError> for Error {
    fn from(error: LeaveError) -> Self {
        match error {
            LeaveError::InProgress => CommandError::LeaveInProgress.into(),
            LeaveError::NotHandedOver(_) => Self::unreachable(error.to_string()),
            LeaveError::Stopped => CommandError::Stopped.into(),
        }
    }
}

impl From<ForceLeaveError> for Error {
    fn from(error: ForceLeaveError) -> Self {
        match error {
            ForceLeaveError::Refused(error) => error.into(),
            ForceLeaveError::NotSpread(timeout) => {
                Self::coded(ErrorCode::NotBroadcast, timeout.to_string())
            }
        }
    }
}

impl From<SetTagsError> for Error {
    fn from(error: SetTagsError) -> Self {
        match error {
            SetTagsError::Refused(error) => error.into(),
            SetTagsError::NotSpread(timeout) => {
                Self::coded(ErrorCode::NotBroadcast, timeout.to_string())
            }
        }
    }
}

impl From<QueryError> for Error {
    fn from(error: QueryError) -> Self {
        match error {
            QueryError::Refused(error) => error.into(),
            QueryError::Stopped => CommandError::Stopped.into(),
        }
    }
}

impl From<RespondError> for Error {
    fn from(error: RespondError) -> Self {
        match error {
            RespondError::Unknown | RespondError::Late => Self::not_found(error.to_string()),
            RespondError::AlreadySent => Self::conflict(error.to_string()),
            RespondError::TooLarge { .. } => Self::invalid(error.to_string()),
            RespondError::Stopped => CommandError::Stopped.into(),
        }
    }
}

impl From<KeysError> for Error {
    fn from(error: KeysError) -> Self {
        match error {
            KeysError::Refused(error) => error.into(),
            KeysError::Stopped => CommandError::Stopped.into(),
        }
    }
}

/// Formats a network error with Go's wording, for the cases that Serf users recognize.
pub(crate) fn describe(error: &io::Error) -> String {
    let known = match error.kind() {
        io::ErrorKind::ConnectionRefused => "connection refused",
        io::ErrorKind::ConnectionReset => "connection reset by peer",
        io::ErrorKind::BrokenPipe => "broken pipe",
        io::ErrorKind::TimedOut => "connection timed out",
        io::ErrorKind::HostUnreachable => "no route to host",
        io::ErrorKind::NetworkUnreachable => "network is unreachable",
        io::ErrorKind::PermissionDenied => "permission denied",
        io::ErrorKind::AddrNotAvailable => "cannot assign requested address",
        _ => return error.to_string(),
    };
    known.to_owned()
}

/// Like [`describe`], but for a file error.
pub(crate) fn file_error(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::NotFound => "no such file or directory".to_owned(),
        io::ErrorKind::IsADirectory => "is a directory".to_owned(),
        io::ErrorKind::StorageFull => "no space left on device".to_owned(),
        io::ErrorKind::ReadOnlyFilesystem => "read-only file system".to_owned(),
        io::ErrorKind::FileTooLarge => "file too large".to_owned(),
        _ => describe(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn total_join_failure_reads_as_in_serf() {
        let refused = |port: u16| {
            let why = format!(
                "Failed to join 127.0.0.1:{port}: dial tcp 127.0.0.1:{port}: connect: connection \
                 refused"
            );
            (format!("127.0.0.1:{port}"), why)
        };
        assert_eq!(
            JoinError::NoneContacted(vec![refused(1)]).to_string(),
            "1 error occurred:\n\t* Failed to join 127.0.0.1:1: dial tcp 127.0.0.1:1: connect: \
             connection refused\n\n"
        );
        let two = JoinError::NoneContacted(vec![refused(1), refused(2)]).to_string();
        assert!(
            two.starts_with("2 errors occurred:\n\t* Failed to join 127.0.0.1:1: "),
            "{two:?}"
        );
        assert!(
            two.ends_with("127.0.0.1:2: connect: connection refused\n\n"),
            "{two:?}"
        );
    }

    #[test]
    fn an_occupied_port_is_named_with_the_remedy() {
        let error = StartError::Listen {
            addr: SocketAddr::from(([127, 0, 0, 1], 7946)),
            protocol: "TCP",
            error: io::Error::from(io::ErrorKind::AddrInUse),
        };
        let text = error.to_string();
        assert!(text.contains("127.0.0.1:7946 (TCP)"), "{text}");
        assert!(
            text.contains("another node: choose another port with Builder::bind"),
            "{text}"
        );
    }
}
