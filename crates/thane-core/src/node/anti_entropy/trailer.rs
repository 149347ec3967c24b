//! Additions to a full state exchange. One may follow Serf's state, where Serf ignores it.

use thane_wire::msgpack::Reader;
use thane_wire::stream::PushPull;
use thane_wire::wire::{self, Wire};

/// The first byte after Serf's state.
#[derive(Debug, Clone, Copy)]
pub(in crate::node) enum Trailer {
    Seeds = 2,
    RaftLog = 3,
}

pub(in crate::node) fn encode(kind: Trailer, value: &impl Wire) -> Vec<u8> {
    [&[kind as u8], &wire::encode(value)[..]].concat()
}

pub(in crate::node) fn read<T: Wire>(remote: &PushPull, kind: Trailer) -> Option<T> {
    let mut serfs_state = Reader::new(remote.user_state.get(1..)?);
    serfs_state.skip().ok()?;
    let encoded = serfs_state.rest().strip_prefix(&[kind as u8])?;
    wire::decode(&remote.user_state.slice_ref(encoded)).ok()
}
