//! The data that a stopping member could not hand over.

use std::fmt;

use thane_core::Node as Core;
#[cfg(feature = "layers")]
use thane_core::handover;

/// The data that no other member is known to have.
///
/// The counts are upper bounds: a member may have received a change, and been cut off before it could
/// confirm that.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Unshared {
    /// Writes to the key-value stores.
    pub writes: u64,
    /// Messages, and topics that were created or deleted.
    pub messages: u64,
    /// Operator records, such as policies and revocations.
    pub records: u64,
    /// User events.
    pub events: u64,
}

impl Unshared {
    /// The data of the replicas, without user events.
    #[cfg(feature = "layers")]
    pub(crate) const fn of(status: &handover::Status) -> Self {
        Self {
            writes: status.writes,
            messages: status.messages,
            records: status.records,
            events: 0,
        }
    }

    /// Whether other members have everything.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// A list such as `25 store writes and 1 message`.
impl fmt::Display for Unshared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kinds = [
            (self.writes, "store write"),
            (self.messages, "message"),
            (self.records, "operator record"),
            (self.events, "user event"),
        ];
        let present = kinds.into_iter().filter(|(count, _)| *count > 0);
        let parts: Vec<_> = present
            .map(|(count, kind)| format!("{count} {kind}{}", if count == 1 { "" } else { "s" }))
            .collect();
        match &parts[..] {
            [] => f.write_str("nothing"),
            [only] => f.write_str(only),
            [others @ .., last] => write!(f, "{} and {last}", others.join(", ")),
        }
    }
}

/// Says what becomes of the data that this node has not handed over.
#[cfg_attr(
    not(feature = "layers"),
    expect(unused_variables, reason = "only the layers have a storage")
)]
pub(crate) fn fate(core: &Core) -> &'static str {
    #[cfg(feature = "layers")]
    if handover::has_disk(core.config()) {
        return "only this member's disk has that data, so keep it, and start this member again";
    }
    "that data is lost, unless a member has received it without confirming"
}
