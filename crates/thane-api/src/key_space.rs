//! The two key spaces, and the limits of their keys.

use thane::Error;
use thane::consistent::limits::{LONG_KEY_BYTES_MAX, VALUE_BYTES_MAX};
use thane::kv::limits;
use thane_http::FLAGS_PREFIX;

use crate::backup::RESTORE_MARKER;

/// A key space that can be served at `/v1/kv`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeySpace {
    Store,
    Consistent,
}

impl KeySpace {
    /// The name in requests.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Store => "store",
            Self::Consistent => "consistent",
        }
    }

    pub fn named(name: &str) -> Option<Self> {
        [Self::Store, Self::Consistent]
            .into_iter()
            .find(|space| space.name() == name)
    }

    /// Like [`KeySpace::named`], for the name in a request.
    pub fn parse(name: &str) -> Result<Self, Error> {
        Self::named(name).ok_or_else(|| {
            Error::invalid(format!(
                "unknown key space {name:?}; use store or consistent"
            ))
        })
    }

    /// The name in sentences.
    pub const fn noun(self) -> &'static str {
        match self {
            Self::Store => "the store",
            Self::Consistent => "the consistent keys",
        }
    }

    #[must_use]
    pub const fn other(self) -> Self {
        match self {
            Self::Store => Self::Consistent,
            Self::Consistent => Self::Store,
        }
    }

    /// Checks that this space can hold a key.
    pub fn admit(self, key: &str, value: &[u8], flags: u64) -> Result<(), Error> {
        if self == Self::Consistent {
            return check_size(key, value);
        }
        let key_max = limits::KEY_BYTES_MAX - if flags > 0 { FLAGS_PREFIX.len() } else { 0 };
        let problem = if !(1..=key_max).contains(&key.len()) {
            format!(
                "invalid key length of {} bytes: it must be between 1 and {key_max}",
                key.len()
            )
        } else if key.contains(char::is_control) {
            "a key in the store cannot contain control characters".to_owned()
        } else if key.starts_with(FLAGS_PREFIX) {
            format!("the prefix {FLAGS_PREFIX} is reserved for storing the flags of other keys")
        } else if value.len() > limits::VALUE_BYTES_MAX {
            format!(
                "the value of {key:?} has {} bytes, and the maximum is {}",
                value.len(),
                limits::VALUE_BYTES_MAX
            )
        } else {
            return Ok(());
        };
        Err(Error::invalid(problem))
    }
}

/// Whether Thane keeps this key in the store for its own purposes.
pub fn is_internal(key: &str) -> bool {
    key.starts_with(FLAGS_PREFIX) || key == RESTORE_MARKER
}

/// The voters enforce these limits too, but their error does not say which limit was exceeded.
pub fn check_size(key: &str, value: &[u8]) -> Result<(), Error> {
    if !(1..=LONG_KEY_BYTES_MAX).contains(&key.len()) {
        return Err(Error::invalid(format!(
            "invalid key length of {} bytes: it must be between 1 and {LONG_KEY_BYTES_MAX}",
            key.len()
        )));
    }
    if value.len() > VALUE_BYTES_MAX {
        let size = value.len();
        return Err(Error::invalid(format!(
            "the value of {key:?} has {size} bytes, and the maximum is {VALUE_BYTES_MAX}"
        )));
    }
    Ok(())
}
