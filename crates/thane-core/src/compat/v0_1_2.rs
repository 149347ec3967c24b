//! Commands that drivers written for Thane 0.1.2 send to a layer when they start a node.

use std::time::Duration;

use bytes::Bytes;

use crate::api::output::CommandError;
use crate::input::ExtendedInput;
use crate::layers::{calls, kv, operator, services, topics};
use crate::membership::capabilities::Capabilities;
use crate::node::Node;
use crate::util::time::{Time, milliseconds};

/// An encoded command that does nothing.
#[deprecated(note = "the topics always track their freshness")]
pub const TRACK_FRESHNESS: &[u8] = &[65];

/// An encoded command that does nothing.
#[deprecated(note = "the voters always decide which side of a partition is current")]
pub const DEFER_TO_VOTERS: &[u8] = &[3];

const REPLICATED_LAYERS: [u8; 6] = [
    topics::NUMBER,
    kv::NUMBER,
    kv::SHARED_NUMBER,
    kv::SYSTEM_NUMBER,
    services::NUMBER,
    operator::NUMBER,
];

/// Encodes [`ExtendedInput::ExpectJoin`] as a command for the topics, a store, the service catalog
/// or the operator records. Send it to any one of these layers.
pub fn expect_join(timeout: Duration) -> Bytes {
    let timeout_ms = milliseconds(timeout);
    ExtendedInput::ExpectJoin { timeout_ms }.encode()
}

impl Node {
    /// Handles this module's commands on behalf of their layers. Returns `None` for any other.
    #[expect(deprecated, reason = "the commands are still accepted")]
    pub(crate) fn handle_former_command(
        &mut self,
        now: Time,
        layer: u8,
        command: &[u8],
    ) -> Option<Result<Bytes, CommandError>> {
        if !self.config().abilities.has(Capabilities::layer(layer)) {
            return None;
        }
        match (layer, command) {
            (topics::NUMBER, TRACK_FRESHNESS) | (calls::NUMBER, DEFER_TO_VOTERS) => {
                Some(self.ask_layer(now, layer, |_, _| Ok(Bytes::new())))
            }
            (_, [64, ..]) if REPLICATED_LAYERS.contains(&layer) => {
                Some(self.handle_extended(now, command))
            }
            _ => None,
        }
    }
}
