//! Takes the place of `replicas` in a build without layers, whose nodes have only user events to hand
//! over.

#![allow(
    clippy::unused_async,
    clippy::unused_self,
    reason = "the other build awaits the driver"
)]

use thane_core::{Node as Core, Time};

use super::Step;
use crate::node::Node;
use crate::recorded_node::RecordedNode;

impl Node {
    pub(super) async fn stop_taking_replicas(&self) {}

    pub(super) async fn resume_replicas(&self) {}

    pub(super) async fn advance_replicas(&self) -> Step {
        Step::default()
    }

    pub(super) async fn hand_over_groups(&self) {}
}

pub(super) const fn has_disk(_: &Core) -> bool {
    false
}

pub(super) fn last_step(_: &mut RecordedNode, _: Time) -> Step {
    Step::default()
}
