//! The steps of a stop that concern the built-in layers.

use std::time::Duration;

use bytes::Bytes;
use thane_core::handover::{Command, NUMBER, Status};
use thane_wire::wire;

use super::Step;
use crate::node::Node;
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
        let status: Status = status
            .and_then(|it| wire::decode(&it).ok())
            .unwrap_or_default();
        Step {
            is_moving: status.is_moving,
            unshared: Unshared::of(&status),
            is_last_member: status.is_last_member,
            is_forwarding_events: status.is_forwarding_events,
            alone_for: Duration::from_millis(status.alone_for_ms),
        }
    }

    pub(super) async fn hand_over_groups(&self) {
        Box::pin(self.hand_over_leadership()).await;
    }
}
