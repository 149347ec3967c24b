//! Replaces `built_in.rs` in a build without the `layers` feature.

#![allow(
    clippy::unused_self,
    clippy::unnecessary_wraps,
    reason = "the signatures are those of `built_in.rs`"
)]

use std::net::SocketAddr;
use std::path::Path;

use thane_core::{Config, Error, Input, Seed, Time};

use super::Builder;
use crate::driver::events::Events;
use crate::driver::{self, AdmissionState, Files, Registry, Transport};
use crate::error::StartError;
use crate::node::Node;
use crate::recorded_node::RecordedNode;
use crate::recorder::Opened;
use crate::task::boxed;

#[derive(Debug, Default)]
pub(super) struct BuiltIn;

/// What remains to be started once the node runs.
pub(super) struct Pending;

impl Pending {
    pub(super) fn start(self, _: &Node) -> Result<(), Error> {
        Ok(())
    }
}

impl BuiltIn {
    pub(super) fn prepare(&mut self) -> Result<Pending, Error> {
        Ok(Pending)
    }

    pub(super) fn directory(&self) -> Option<&Path> {
        None
    }

    pub(super) fn uses_disk(&self) -> bool {
        false
    }

    pub(super) fn ensure_protected(&self, _: &Config, _: SocketAddr) -> Result<(), StartError> {
        Ok(())
    }

    pub(super) fn configure(&self, _: &mut Config) -> Result<(), StartError> {
        Ok(())
    }
}

impl Builder {
    pub(super) fn restore(
        self,
        config: Config,
        seed: Seed,
        recording: Option<Opened>,
    ) -> Result<RecordedNode, StartError> {
        let mut core = RecordedNode::new(self.host, config, seed, self.layers, recording)?;
        if self.skips_earlier_events {
            core.handle(Time::ZERO, Input::SkipEarlierEvents);
        }
        Ok(core)
    }
}

pub(super) fn start(
    core: RecordedNode,
    transport: Transport,
    files: Files,
) -> Result<(Node, Events), StartError> {
    let registry = Registry::new(core.host.clone(), AdmissionState::default());
    let ((inner, owner), events, driver) =
        driver::prepare(core, transport, None, files, None, registry)?;
    tokio::spawn(boxed(driver));
    let owner = Some(owner);
    Ok((Node { inner, owner }, events))
}
