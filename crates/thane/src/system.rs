//! The operating system's wall clock and random bytes.

use std::time::{Duration, SystemTime};

use crate::Error;

/// The current time in milliseconds since 1970.
pub(crate) fn now() -> u64 {
    unix_ms(SystemTime::now())
}

pub(crate) fn unix_ms(time: SystemTime) -> u64 {
    milliseconds(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default())
}

pub(crate) fn milliseconds(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

/// Uses the operating system directly. A library generator would first gather its own entropy, which takes longer than
/// the rest of a node's startup.
pub(crate) fn random() -> Result<[u8; 32], Error> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes)
        .map_err(|error| Error::internal(format!("cannot get random bytes: {error}")))?;
    Ok(bytes)
}
