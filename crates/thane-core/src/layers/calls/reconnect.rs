//! Rejoins members that the application has to reach, such as voters.
//!
//! A member that restarts knows only its seeds, and rejects calls from all other members. Serf's
//! reconnection would fix that after 30 s on average, which is longer than a lease.

use std::time::Duration;

use bytes::Bytes;
use thane_wire::Error;
use thane_wire::wire::{self, wire};

use super::Calls;
use crate::context::LifeState;
use crate::context::packets::Receiver;
use crate::context::streams::Purpose;
use crate::layer::LayerContext;
use crate::layers::command::Command;
use crate::util::time::Time;

/// Minimum time between two attempts.
const INTERVAL: Duration = Duration::from_secs(1);

/// A command that rejoins one of the listed members. Each attempt picks a different member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reconnect {
    /// The names of the members.
    pub members: Vec<String>,
}

#[derive(Debug)]
pub(super) enum InternalCommand {
    Reconnect(Reconnect),
}

wire! {
    struct Reconnect { members }
    enum InternalCommand { 2 Reconnect(reconnect) }
}

impl Reconnect {
    /// Encodes the command for [`crate::Node::command_layer`].
    pub fn encode(&self) -> Bytes {
        wire::encode(&InternalCommand::Reconnect(self.clone())).into()
    }
}

impl Command for InternalCommand {
    type Layer = Calls;
    type Answer = ();

    fn execute(self, calls: &mut Calls, cx: &mut LayerContext<'_>) -> Result<(), Error> {
        let Self::Reconnect(reconnect) = self;
        calls.reconnects.start(cx, &reconnect);
        Ok(())
    }
}

#[derive(Debug, Default)]
pub(super) struct Attempts {
    last: Option<Time>,
    count: usize,
}

impl Attempts {
    fn start(&mut self, cx: &mut LayerContext<'_>, Reconnect { members }: &Reconnect) {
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
