//! The ID of an event, which also determines its index.
//!
//! `consul watch` finds the last event that it handled by folding each ID into a number (the XOR of
//! its two halves) and comparing that with the index of its previous response. It starts over if an
//! index decreases. IDs are therefore built to fold into short, increasing numbers.

use std::fmt;

use serde::{Serialize, Serializer};

use crate::consul::fingerprint::Fingerprint;

/// The number of low bits in an index that distinguish events with the same Lamport time. An index
/// stays within 14 digits for 1.5 billion events.
const HASH_BITS: u32 = 16;
/// Lamport times are capped here, so that an index fits in a JavaScript number without rounding.
const LTIME_MAX: u64 = (1 << (52 - HASH_BITS)) - 1;

/// A UUID that is derived from an event's contents, so that all members report the same one (RFC
/// 9562, version 8).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct EventId {
    high: u64,
    low: u64,
}

impl EventId {
    pub(super) fn new(name: &str, payload: &[u8], ltime: u64) -> Self {
        let digest = |seed| {
            Fingerprint::new()
                .number(seed)
                .number(ltime)
                .text(name)
                .bytes(payload)
                .finish()
        };
        let index = ltime.min(LTIME_MAX) << HASH_BITS | digest(1) >> (u64::BITS - HASH_BITS);
        // The top two bits are the UUID variant. The low half gets the same two bits, because it is
        // the XOR of the high half and the index, whose top two bits are always zero.
        let high = digest(0) & !(0b11 << 62) & !(0xf << 12) | 0b10 << 62 | 8 << 12;
        Self {
            high,
            low: high ^ index,
        }
    }

    /// The number that Consul's clients derive from this ID.
    pub(super) const fn index(self) -> u64 {
        self.high ^ self.low
    }
}

/// Returns the Lamport time of the event that has this index.
pub(super) const fn ltime_of(index: u64) -> u64 {
    index >> HASH_BITS
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hex = format!("{:016x}{:016x}", self.high, self.low);
        write!(
            f,
            "{}-{}-{}-{}-{}",
            &hex[..8],
            &hex[8..12],
            &hex[12..16],
            &hex[16..20],
            &hex[20..]
        )
    }
}

impl Serialize for EventId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}
