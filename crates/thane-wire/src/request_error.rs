//! The error of a request, classified so that callers never have to read its message.

use std::error::Error as StdError;
use std::fmt;
use std::sync::Arc;

/// A failed request, with a machine-readable [kind](ErrorKind) and a human-readable message.
///
/// The library's methods return this type, and the agent's RPC and HTTP API report its kind and
/// code. Messages may be reworded in any release. Kinds and codes are stable.
///
/// ```
/// use thane_wire::{Error, ErrorCode, ErrorKind};
///
/// let error = Error::coded(ErrorCode::UnknownTopic, "there is no topic \"deploys\"");
/// assert_eq!(error.kind(), ErrorKind::NotFound);
/// assert_eq!(error.to_string(), "there is no topic \"deploys\"");
/// ```
#[derive(Clone)]
pub struct Error {
    kind: ErrorKind,
    code: Option<ErrorCode>,
    message: String,
    /// The typed error that this one was made from. It has the same message.
    origin: Option<Arc<dyn StdError + Send + Sync>>,
}

impl Error {
    /// Keeps the typed error that this one describes, for [`Error::downcast_ref`] and
    /// [`source`](StdError::source).
    #[must_use]
    pub fn with_origin(self, origin: impl StdError + Send + Sync + 'static) -> Self {
        let origin = Some(Arc::new(origin) as _);
        Self { origin, ..self }
    }

    /// Returns the cause of this type, such as the [`std::io::Error`] of a port that is taken.
    pub fn downcast_ref<T: StdError + 'static>(&self) -> Option<&T> {
        let origin: &dyn StdError = self.origin.as_deref()?;
        std::iter::successors(Some(origin), |it| (*it).source()).find_map(|it| it.downcast_ref())
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.origin.as_deref()?.source()
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

/// Shows the message, because that is how `main` prints the error that it returns. `{:#?}` adds the kind
/// and the code.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !f.alternate() {
            return f.write_str(&self.message);
        }
        f.debug_struct("Error")
            .field("kind", &self.kind)
            .field("code", &self.code)
            .field("message", &self.message)
            .finish_non_exhaustive()
    }
}

/// Ignores the causes, which do not travel between members.
impl PartialEq for Error {
    fn eq(&self, other: &Self) -> bool {
        (self.kind, self.code, &self.message) == (other.kind, other.code, &other.message)
    }
}

impl Eq for Error {}

impl Error {
    /// An error of this kind.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            code: None,
            message: message.into(),
            origin: None,
        }
    }

    /// An error with a specific cause, and the kind that belongs to that cause.
    pub fn coded(code: ErrorCode, message: impl Into<String>) -> Self {
        Self {
            kind: code.kind(),
            code: Some(code),
            message: message.into(),
            origin: None,
        }
    }

    /// The class of the failure.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// The specific cause, if it is one that callers are known to act on.
    pub fn code(&self) -> Option<ErrorCode> {
        self.code
    }

    /// The human-readable message.
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Reclassifies the error, for a caller that knows more about its consequences.
    #[must_use]
    pub fn with_kind(self, kind: ErrorKind) -> Self {
        Self { kind, ..self }
    }

    /// Replaces the message, and keeps the classification.
    #[must_use]
    pub fn with_message(self, message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            ..self
        }
    }
}

/// Defines [`ErrorKind`], with each kind's name on the wire and its shorthand constructor.
macro_rules! kinds {
    ($($(#[$doc:meta])+ $kind:ident = $name:literal, $constructor:ident;)+) => {
        /// The class of an [`Error`]: whether the request took effect, and whether a retry can
        /// help.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum ErrorKind {
            $($(#[$doc])+ $kind,)+
        }

        impl ErrorKind {
            /// Every kind.
            pub const ALL: &[Self] = &[$(Self::$kind),+];

            /// The name that the RPC and HTTP use.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$kind => $name),+ }
            }

            /// Looks up a kind by name. Returns `None` for a name that this release does not know.
            pub fn from_name(name: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|kind| kind.name() == name)
            }
        }

        impl Error {
            $(
                #[doc = concat!("An error of the kind [`ErrorKind::", stringify!($kind), "`].")]
                pub fn $constructor(message: impl Into<String>) -> Self {
                    Self::new(ErrorKind::$kind, message)
                }
            )+
        }
    };
}

kinds! {
    /// The request is malformed or exceeds a size limit. It fails again unless it is changed.
    Invalid = "invalid", invalid;
    /// The member, topic, key, session or cell that the request names does not exist.
    NotFound = "not-found", not_found;
    /// The current state rules the request out, as when a compare-and-set fails or a lock is held.
    Conflict = "conflict", conflict;
    /// The caller is not allowed to make the request.
    Denied = "denied", denied;
    /// The feature is disabled, or the member that would serve it runs a release that is too old.
    Disabled = "disabled", disabled;
    /// A limit on rate or capacity is reached. The request had no effect, and can be retried later.
    Overloaded = "overloaded", overloaded;
    /// The request cannot be served at the moment, for example without a quorum. It can be retried.
    Unavailable = "unavailable", unavailable;
    /// The member or cell that the request is addressed to could not be contacted. It can be
    /// retried.
    Unreachable = "unreachable", unreachable;
    /// The request may or may not have taken effect. Check before retrying, unless it is
    /// idempotent.
    InDoubt = "in-doubt", in_doubt;
    /// Anything else: a failing disk, a bug, or an error whose source did not classify it.
    Internal = "internal", internal;
}

/// Defines [`ErrorCode`], with each code's name on the wire and its kind.
macro_rules! codes {
    ($($(#[$doc:meta])+ $code:ident = $name:literal, $kind:ident;)+) => {
        /// A specific cause of an [`Error`], for callers that need more than its kind.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        #[non_exhaustive]
        pub enum ErrorCode {
            $($(#[$doc])+ $code,)+
        }

        impl ErrorCode {
            /// Every code.
            pub const ALL: &[Self] = &[$(Self::$code),+];

            /// The name that the RPC and HTTP use.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$code => $name),+ }
            }

            /// Looks up a code by name. Returns `None` for a name that this release does not know.
            pub fn from_name(name: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|code| code.name() == name)
            }

            const fn kind(self) -> ErrorKind {
                match self { $(Self::$code => ErrorKind::$kind),+ }
            }
        }
    };
}

codes! {
    /// The agent requires a token, and the client has not presented it.
    AuthRequired = "auth-required", Denied;
    /// The agent does not know the command.
    UnsupportedCommand = "unsupported-command", Disabled;
    /// No cell has this name.
    UnknownCell = "unknown-cell", NotFound;
    /// No member has this name.
    UnknownMember = "unknown-member", NotFound;
    /// No topic has this name.
    UnknownTopic = "unknown-topic", NotFound;
    /// The session has ended, or never existed. It holds no locks.
    UnknownSession = "unknown-session", NotFound;
    /// Another session holds the lock, or the lock delay after a lost holder has not elapsed.
    LockHeld = "lock-held", Conflict;
    /// A write through a lock was refused, because its caller no longer holds that lock.
    LockLost = "lock-lost", Conflict;
    /// A user event exceeds the size limit.
    EventTooLarge = "event-too-large", Invalid;
    /// A query exceeds the size limit.
    QueryTooLarge = "query-too-large", Invalid;
    /// The tags of a member exceed the size limit.
    TagsTooLarge = "tags-too-large", Invalid;
    /// The query name is reserved for internal queries.
    ReservedQueryName = "reserved-query-name", Invalid;
    /// The log level does not exist.
    InvalidLogLevel = "invalid-log-level", Invalid;
    /// A regular expression does not compile.
    InvalidPattern = "invalid-pattern", Invalid;
    /// A cursor into a topic cannot be parsed.
    InvalidCursor = "invalid-cursor", Invalid;
    /// A gossip key is not valid base64, or has an invalid length.
    InvalidGossipKey = "invalid-gossip-key", Invalid;
    /// Some members did not respond to a keyring operation. The others have carried it out.
    KeyringIncomplete = "keyring-incomplete", Conflict;
    /// A key change would lock out members that are down. Nothing was changed.
    MembersAbsent = "members-absent", Conflict;
    /// A backup was restored, except for policies that have changed since it was taken.
    PoliciesDiffer = "policies-differ", Conflict;
    /// None of the addresses of a join could be contacted.
    JoinFailed = "join-failed", Unreachable;
    /// The node has left its cluster, and cannot join another without a restart.
    JoinAfterLeave = "join-after-leave", Conflict;
    /// The change was made on this member, but may not have reached the others.
    NotBroadcast = "not-broadcast", InDoubt;
    /// The node has stopped, or is stopping.
    Stopped = "stopped", Unavailable;
}

impl fmt::Display for ErrorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_is_unique() {
        for kind in ErrorKind::ALL {
            assert_eq!(ErrorKind::from_name(kind.name()), Some(*kind));
        }
        for code in ErrorCode::ALL {
            assert_eq!(ErrorCode::from_name(code.name()), Some(*code));
        }
        assert_eq!(
            (ErrorKind::from_name("Invalid"), ErrorCode::from_name("")),
            (None, None)
        );
    }
}
