//! The framing of messages between replicas: the sender's name, followed by a list of parts.
//! Unknown parts are skipped, so later releases can add new kinds.

use std::marker::PhantomData;

use thane_wire::DecodeError;
use thane_wire::wire::{self, Reader, Wire, Writer};

use super::freshness::{Behind, Judge, PeerState};
use crate::layer::LayerContext;
use crate::util::encoded;

/// The parts of one layer's messages.
pub(crate) trait MessagePart: Wire + From<Behind> {
    /// The kind and the text of the notice about a malformed message.
    const MALFORMED: (&'static str, &'static str);

    /// Returns the sender's report of its state, if this part is one.
    fn as_behind(&self) -> Option<Behind>;

    fn encode(&self, bytes: &mut Vec<u8>) {
        wire::write_part(self, bytes);
    }

    fn read_all(r: &mut Reader<'_>) -> Result<Vec<Self>, DecodeError> {
        wire::read_parts(r)
    }

    fn to_bytes(&self) -> Vec<u8> {
        encoded(|out| self.encode(out))
    }
}

/// An encoder for messages.
#[derive(Debug)]
pub(crate) struct Message<Part> {
    bytes: Vec<u8>,
    header: usize,
    parts: PhantomData<Part>,
}

impl<Part: MessagePart> Message<Part> {
    pub(crate) fn by(name: &str) -> Self {
        let mut bytes = Vec::new();
        Writer::rpc(&mut bytes).str(name);
        Self {
            header: bytes.len(),
            bytes,
            parts: PhantomData,
        }
    }

    /// Starts a message from this member.
    pub(crate) fn new(cx: &LayerContext<'_>) -> Self {
        Self::by(&cx.own_name())
    }

    /// Begins a message from this member with its first part.
    pub(crate) fn of(cx: &LayerContext<'_>, first: &Part) -> Self {
        let mut message = Self::by(&cx.own_name());
        message.push(first);
        message
    }

    /// Appends a part, regardless of its size.
    pub(crate) fn push(&mut self, part: &Part) {
        part.encode(&mut self.bytes);
    }

    /// Appends the state of this replica, unless the replica is current.
    pub(crate) fn push_state(&mut self, judge: &Judge) {
        if let Some(behind) = judge.report() {
            self.push(&behind.into());
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.len() == self.header
    }

    /// Removes the parts that were appended since the message had this length.
    pub(crate) fn truncate(&mut self, len: usize) {
        self.bytes.truncate(len);
    }

    pub(crate) fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    /// Sends the message in a packet. If that is dropped, a later request or comparison repairs the
    /// loss.
    pub(crate) fn send(self, cx: &mut LayerContext<'_>, to: &str) {
        cx.send_if_room(to, &self.bytes);
    }

    /// Decodes a message into its sender and its parts.
    pub(crate) fn read(message: &[u8]) -> Result<(&str, Vec<Part>), DecodeError> {
        let r = &mut Reader::new(message);
        Ok((r.str("by")?, Part::read_all(r)?))
    }

    /// Like [`Self::read`], but drops a message that is malformed, or whose sender is false or outdated.
    pub(crate) fn receive<'a>(
        cx: &mut LayerContext<'_>,
        message: &'a [u8],
    ) -> Option<(&'a str, Vec<Part>)> {
        let (kind, text) = Part::MALFORMED;
        let read = Self::read(message);
        if read.as_ref().is_ok_and(|(by, _)| cx.cx.is_outdated(by)) {
            return None;
        }
        cx.check_sender(read)
            .inspect_err(|_| cx.drop_message(kind, || text.to_owned()))
            .ok()
    }
}

impl Judge {
    /// Returns the state that the sender of a message reports.
    pub(crate) fn sender_state<Part: MessagePart>(
        &mut self,
        sender: &str,
        parts: &[Part],
    ) -> PeerState {
        self.peer_state(sender, parts.iter().find_map(Part::as_behind))
    }
}
