//! The operating system's wall clock and random bytes.

use std::time::{Duration, SystemTime};

use crate::Error;

pub(crate) fn unix_ms(time: SystemTime) -> u64 {
    milliseconds(
        time.duration_since(SystemTime::UNIX_EPOCH)
            .unwrap_or_default(),
    )
}

pub(crate) fn milliseconds(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

/// Uses the operating system directly. A library generator would first gather its own entropy,
/// which takes longer than the rest of a node's startup.
pub(crate) fn random<const N: usize>() -> Result<[u8; N], Error> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes)
        .map_err(|error| Error::internal(format!("cannot get random bytes: {error}")))?;
    Ok(bytes)
}
