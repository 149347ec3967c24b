//! Decoding errors.

use thiserror::Error;

/// The bytes are not a valid message. This is always the sender's fault.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// The bytes end in the middle of a value.
    #[error("the message ends in the middle of a value")]
    Truncated,
    /// A value has the wrong type for its field.
    #[error("field {field} holds {found}, expected {wanted}")]
    WrongType {
        /// The name of the field, or a description of the value's position.
        field: &'static str,
        /// The type that was found, for example "a string".
        found: &'static str,
        /// The expected type.
        wanted: &'static str,
    },
    /// A number does not fit the field.
    #[error("field {field} holds a number that is out of range")]
    OutOfRange {
        /// Name of the field.
        field: &'static str,
    },
    /// A string is not valid UTF-8.
    #[error("field {field} is not UTF-8")]
    NotUtf8 {
        /// Name of the field.
        field: &'static str,
    },
    /// Nested deeper than [`crate::limits::NESTING_MAX`].
    #[error("values are nested too deeply")]
    TooDeep,
    /// The first byte is not a known message type.
    #[error("unknown message type {0}")]
    UnknownType(u8),
    /// A length or count exceeds its limit.
    #[error("{what} of {found} is over the limit of {limit}")]
    TooLarge {
        /// The part that is too large.
        what: &'static str,
        /// The declared size.
        found: u64,
        /// The limit.
        limit: u64,
    },
    /// Anything else that is malformed.
    #[error("{0}")]
    Malformed(&'static str),
}

impl DecodeError {
    pub(crate) fn too_large(what: &'static str, found: usize, limit: usize) -> Self {
        Self::TooLarge {
            what,
            found: found as u64,
            limit: limit as u64,
        }
    }
}
