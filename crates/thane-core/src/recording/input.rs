//! Encoding of inputs: a number for the kind, followed by its values.

use bytes::Bytes;
use thane_wire::wire::{self, wire};

use super::values::{Reader, Taken, Value, fields, malformed, variants};
use crate::api::output::StreamId;
use crate::api::query::{KeyCommand, QueryEnd, QueryParams};
use crate::cluster_log::LogCommand;
use crate::input::Input;
use crate::node::{Prune, Replay, StreamFailure};

// Application commands start at 64, which leaves space for more kinds of external events.
variants! {
    Input, "unknown input type" {
        1 Timeout,
        2 Packet { from, packet },
        3 SendFailed { to, error },
        4 StreamAccepted { from },
        5 StreamConnected { stream },
        6 StreamData { stream, bytes },
        7 StreamEnded { stream },
        8 StreamFailed { stream, failure },
        9 KeyringPersisted { token, result },
        10 SeedsLookedUp { addrs },
        11 SeedsChanged { count },
        12 Restore(restored),
        13 SendsHeld,
        14 SendsResumed,
        15 Entropy(entropy),
        16 Kept { layer, record, result },
        17 Identity(input),
        18 AddressChanged { addr },
        19 Stopping,
        20 VisitSeeds,
        64 Join { addrs, replay },
        65 Leave,
        66 ForceLeave { name, prune },
        67 UserEvent { name, payload, coalesce },
        68 SetTags(tags),
        69 Query { name, payload, params },
        70 CancelQuery(query),
        71 Respond { query, payload },
        72 Keys { command, relay_factor },
        else _ => put_layer_command, 73 => get_layer_command,
    }
    StreamFailure, "unknown stream failure" { 1 Refused(text), 2 TimedOut(text), 3 Other(text) }
    KeyCommand, "unknown keyring command" { 1 Install(key), 2 Use(key), 3 Remove(key), 4 List }
    Replay, "invalid boolean" { 0 Ignore, 1 Old }
    Prune, "invalid boolean" { 0 Keep, 1 Erase }
    QueryEnd, "invalid boolean" { 0 WhenAnswered, 1 AtDeadline }
}

fields! {
    QueryParams { filter_nodes, filter_tags, request_ack, relay_factor, timeout, end }
}

/// The number that addresses the node itself in a recorded command.
const NODE: u8 = 0;

/// The inputs that are recorded as commands to [`NODE`], in msgpack.
enum NodeCommand {
    ExpectJoin { timeout_ms: u64 },
    StreamProgress { stream: u64 },
    LimitTopicMemory { bytes: u64 },
    Log(LogCommand),
    AllowCallers { connections: u32 },
    SkipEarlierEvents,
    RestoreEventLedger { text: String },
}

wire! {
    enum NodeCommand {
        64 ExpectJoin { timeout_ms },
        65 StreamProgress { stream },
        66 LimitTopicMemory { bytes },
        67 Log(command),
        68 AllowCallers { connections },
        69 SkipEarlierEvents,
        75 RestoreEventLedger { text }
    }
}

impl NodeCommand {
    fn of(input: &Input) -> Option<Self> {
        Some(match *input {
            Input::ExpectJoin { timeout_ms } => Self::ExpectJoin { timeout_ms },
            Input::StreamProgress { stream } => Self::StreamProgress { stream: stream.0 },
            Input::LimitTopicMemory { bytes } => Self::LimitTopicMemory { bytes },
            Input::Log(ref command) => Self::Log(command.clone()),
            Input::AllowCallers { connections } => Self::AllowCallers { connections },
            Input::SkipEarlierEvents => Self::SkipEarlierEvents,
            Input::RestoreEventLedger { ref text } => {
                Self::RestoreEventLedger { text: text.clone() }
            }
            _ => return None,
        })
    }

    fn into_input(self) -> Input {
        match self {
            Self::ExpectJoin { timeout_ms } => Input::ExpectJoin { timeout_ms },
            Self::StreamProgress { stream } => Input::StreamProgress {
                stream: StreamId(stream),
            },
            Self::LimitTopicMemory { bytes } => Input::LimitTopicMemory { bytes },
            Self::Log(command) => Input::Log(command),
            Self::AllowCallers { connections } => Input::AllowCallers { connections },
            Self::SkipEarlierEvents => Input::SkipEarlierEvents,
            Self::RestoreEventLedger { text } => Input::RestoreEventLedger { text },
        }
    }
}

fn put_layer_command(input: &Input, out: &mut Vec<u8>) {
    let to_node = NodeCommand::of(input).map(|command| (NODE, wire::encode(&command).into()));
    to_node
        .or_else(|| input.layer_command())
        .expect("invariant: the input is a command to the node or to a layer")
        .put(out);
}

/// Decodes a built-in layer's command into a typed input. If this release cannot decode it, the raw
/// bytes are passed on for the layer to reject.
fn get_layer_command(from: &mut Reader<'_>) -> Taken<Input> {
    let (layer, command): (u8, Bytes) = Value::get(from)?;
    if layer == NODE
        && let Ok(command) = wire::decode::<NodeCommand>(&command)
    {
        return Ok(command.into_input());
    }
    #[cfg(feature = "layers")]
    if let Some(input) = Input::from_built_in_command(layer, &command) {
        return Ok(input);
    }
    Ok(Input::Layer { layer, command })
}
