//! The traffic between machines, and its size on a line.

use std::net::SocketAddr;

use bytes::Bytes;
use tokio::time::Instant;

use super::connections::EndId;
use crate::testing::tcp::{Ack, Segment};

/// The headers of IPv4 and UDP.
const UDP_HEADER_BYTES: u64 = 28;
/// The headers of IPv4 and TCP, with timestamps.
const TCP_HEADER_BYTES: u64 = 52;
/// The same with the options that open a connection.
const SYN_BYTES: u64 = 60;
const RESET_BYTES: u64 = 40;

#[derive(Debug)]
pub(super) struct Packet {
    pub(super) from: SocketAddr,
    pub(super) to: SocketAddr,
    pub(super) payload: Payload,
}

#[derive(Debug)]
pub(super) enum Payload {
    Datagram(Bytes),
    /// A message for this end of a connection.
    Tcp(EndId, Message),
}

#[derive(Debug)]
pub(super) enum Message {
    /// A message without data, and the number of times that it was lost.
    Control(Control, u32),
    Data {
        segment: Segment,
        sent: Instant,
        ack: Ack,
    },
    Ack {
        ack: Ack,
        packets: u64,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Control {
    Dial,
    Accepted,
    /// The connection is refused, or its other end is gone.
    Reset,
    /// An acknowledgment that changes nothing, and only costs bytes.
    Noted,
}

impl Packet {
    pub(super) fn bytes(&self) -> u64 {
        let message = match &self.payload {
            Payload::Datagram(data) => return UDP_HEADER_BYTES + data.len() as u64,
            Payload::Tcp(_, message) => message,
        };
        match message {
            Message::Control(Control::Dial | Control::Accepted, _) => SYN_BYTES,
            Message::Control(Control::Reset, _) => RESET_BYTES,
            Message::Control(Control::Noted, _) => TCP_HEADER_BYTES,
            Message::Data { segment, .. } => segment.bytes() + segment.packets() * TCP_HEADER_BYTES,
            Message::Ack { packets, .. } => packets * TCP_HEADER_BYTES,
        }
    }

    /// Whether it stays on its machine.
    pub(super) fn is_local(&self) -> bool {
        self.from.ip() == self.to.ip()
    }
}
