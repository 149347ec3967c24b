//! Rejoins members that the application has to reach, such as voters.
//!
//! A member that restarts knows only its seeds, and rejects calls from all other members. Serf's
//! reconnection would fix that after 30 s on average, which is longer than a lease.

use std::time::Duration;

use bytes::Bytes;
use thane_wire::wire::{self, wire};

use crate::context::LifeState;
use crate::context::packets::Receiver;
use crate::context::streams::Purpose;
use crate::layer::LayerContext;
use crate::util::time::Time;

/// This command's tag, which follows the tags of [`Command`](super::Command).
const TAG: u8 = 2;
/// Minimum time between two attempts.
const INTERVAL: Duration = Duration::from_secs(1);

/// A command that rejoins one of the listed members. Each attempt picks a different member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reconnect {
    /// The names of the members.
    pub members: Vec<String>,
}

wire! {
    struct Reconnect { members }
}

impl Reconnect {
    /// Encodes the command for [`crate::Node::command_layer`].
    pub fn encode(&self) -> Bytes {
        [vec![TAG], wire::encode(self)].concat().into()
    }

    /// Returns `None` for any other command.
    pub(super) fn decode(command: &[u8]) -> Option<Self> {
        wire::decode(&Bytes::copy_from_slice(command.strip_prefix(&[TAG])?)).ok()
    }
}

#[derive(Debug, Default)]
pub(super) struct Attempts {
    last: Option<Time>,
    count: usize,
}

impl Attempts {
    pub(super) fn start(&mut self, cx: &mut LayerContext<'_>, Reconnect { members }: &Reconnect) {
        let cx = &mut *cx.cx;
        let known: Vec<_> = members
            .iter()
            .filter_map(|name| cx.table.find(name))
            .filter(|id| *id != cx.own)
            .collect();
        let is_too_soon = self.last.is_some_and(|last| cx.now.since(last) < INTERVAL);
        if known.is_empty() || is_too_soon || cx.life != LifeState::Alive {
            return;
        }
        let id = known[self.count % known.len()];
        let entry = &cx.table[id];
        let to = entry.reached_at();
        let target = entry.name.clone();
        self.last = Some(cx.now);
        self.count = self.count.wrapping_add(1);
        // The name is checked first, because the address may belong to a different cluster by now.
        let purpose = Purpose::Ask {
            seq: cx.next_seq(),
            target,
            op: None,
        };
        cx.dial(to, Receiver::Member(id), purpose);
    }
}
