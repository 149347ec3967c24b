//! The steps of a stop that concern the built-in layers.

use std::time::Duration;

use bytes::Bytes;
use thane_core::handover::{self, Command, NUMBER, Status};
use thane_core::{Answer, Input, Node as Core, Time};
use thane_wire::wire;

use super::Step;
use crate::node::Node;
use crate::recorded_node::RecordedNode;
use crate::unshared::Unshared;

impl Node {
    /// Returns `None` if the node has stopped or has no replicas, and so has nothing to hand over.
    async fn command_handover(&self, command: Command) -> Option<Bytes> {
        self.command_layer(NUMBER, command.encode()).await.ok()
    }

    pub(super) async fn stop_taking_replicas(&self) {
        self.command_handover(Command::Begin).await;
    }

    pub(super) async fn resume_replicas(&self) {
        self.command_handover(Command::Resume).await;
    }

    pub(super) async fn advance_replicas(&self) -> Step {
        let status = self.command_handover(Command::Advance).await;
        step_of(status)
    }

    pub(super) async fn hand_over_groups(&self) {
        Box::pin(self.hand_over_leadership()).await;
    }
}

pub(super) fn has_disk(core: &Core) -> bool {
    handover::has_disk(core.config())
}

/// Returns the state of the replicas of a node that stops without a handover.
pub(super) fn last_step(core: &mut RecordedNode, now: Time) -> Step {
    let command = Command::Count.encode();
    match core.handle(
        now,
        Input::Layer {
            layer: NUMBER,
            command,
        },
    ) {
        Answer::Layer(status) => step_of(status.ok()),
        _ => Step::default(),
    }
}

fn step_of(status: Option<Bytes>) -> Step {
    let status: Status = status
        .and_then(|it| wire::decode(&it).ok())
        .unwrap_or_default();
    Step {
        is_moving: status.is_moving,
        unshared: Unshared {
            writes: status.writes,
            messages: status.messages,
            records: status.records,
            events: 0,
        },
        is_last_member: status.is_last_member,
        is_forwarding_events: status.is_forwarding_events,
        alone_for: Duration::from_millis(status.alone_for_ms),
    }
}
