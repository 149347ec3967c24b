//! Takes the place of `replicas` in a build without layers, whose nodes have only user events to hand
//! over.

#![allow(
    clippy::unused_async,
    clippy::unused_self,
    reason = "the other build awaits the driver"
)]

use super::Step;
use crate::node::Node;

impl Node {
    pub(super) async fn stop_taking_replicas(&self) {}

    pub(super) async fn resume_replicas(&self) {}

    pub(super) async fn advance_replicas(&self) -> Step {
        Step::default()
    }

    pub(super) async fn hand_over_groups(&self) {}
}
