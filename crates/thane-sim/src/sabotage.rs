//! Bugs planted on purpose, to prove that the checkers catch them.

use std::fmt;
use std::net::SocketAddr;

use bytes::Bytes;
use thane_core::{Node, Output, Time};

use crate::world::ProcessId;

/// Simulates a buggy core by intercepting the inputs, outputs and state of one host's processes.
/// The rest of the run is unchanged, so the bug has its natural consequences.
///
/// Every method does nothing by default. Methods are called in simulation order, so a deterministic
/// saboteur keeps the run deterministic. See [`crate::World::sabotage`].
pub trait Saboteur: fmt::Debug + Send {
    /// Intercepts a packet before the node receives it, and may modify it. Returning false drops
    /// the packet.
    fn hears(
        &mut self,
        at: Time,
        process: ProcessId,
        from: SocketAddr,
        packet: &mut Bytes,
    ) -> bool {
        let _ = (at, process, from, packet);
        true
    }

    /// Intercepts an output of the node. The returned outputs are executed and observed instead.
    fn puts_out(&mut self, at: Time, process: ProcessId, output: Output) -> Vec<Output> {
        let _ = (at, process);
        vec![output]
    }

    /// Called after each input, before the outputs are drained. It may inject further inputs or
    /// replace the node.
    fn meddles(&mut self, at: Time, process: ProcessId, node: &mut Node) {
        let _ = (at, process, node);
    }
}
