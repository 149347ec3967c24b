//! The operating system's wall clock and random bytes.

use std::time::SystemTime;

use thane_core::milliseconds;

use crate::Error;

pub(crate) fn unix_ms(time: SystemTime) -> u64 {
    milliseconds(
        time.duration_since(SystemTime::UNIX_EPOCH)
            .unwrap_or_default(),
    )
}

/// Uses the operating system directly. A library generator would first gather its own entropy,
/// which takes longer than the rest of a node's startup.
pub(crate) fn random<const N: usize>() -> Result<[u8; N], Error> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes)
        .map_err(|error| Error::internal(format!("cannot get random bytes: {error}")))?;
    Ok(bytes)
}
