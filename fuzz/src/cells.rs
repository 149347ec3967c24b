//! Two cells whose streams are corrupted in transit.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane_core::cells::{NUMBER, Notification};
use thane_core::kv::command::Action;
use thane_core::{Output, Time};
use thane_sim::fleet::{Fleet, Shape};
use thane_sim::{HostId, ProcessId, Saboteur};

/// The size of the header (kind, length and layer) that precedes each message on a stream.
const HEADER_BYTES: usize = 6;

/// Uses three bytes of input per message to decide whether, where and how to corrupt it.
#[derive(Debug)]
struct Damage {
    input: Arc<[u8]>,
    at: usize,
}

impl Saboteur for Damage {
    fn puts_out(&mut self, _at: Time, _process: ProcessId, mut output: Output) -> Vec<Output> {
        if let Output::Write { bytes, .. } = &mut output
            && bytes.len() > HEADER_BYTES
            && let Some(&[whether, place, byte]) = self.input.get(self.at..self.at + 3)
        {
            self.at += 3;
            let mut damaged = bytes.to_vec();
            if whether.is_multiple_of(3) {
                damaged[HEADER_BYTES + usize::from(place) % (bytes.len() - HEADER_BYTES)] = byte;
            }
            *bytes = damaged.into();
        }
        vec![output]
    }
}

/// No member may panic or spin. Guarantees are not checked, since a corrupted message may be a valid forgery.
pub(crate) fn cells(data: &[u8]) {
    drop(Notification::decode(&Bytes::copy_from_slice(data)));
    let mut fleet = Fleet::new(1, Shape { cells: 2, members: 2 }, |config, place| {
        config.compression = false;
        if let Some(cell) = &mut config.cell {
            cell.is_gateway = place == 0 && data.len().is_multiple_of(2);
        }
    });
    fleet.start_warm(|_| ());
    for host in fleet.world.hosts() {
        fleet.world.sabotage(host, Damage { input: data.into(), at: host.index() });
    }
    fleet.world.command(HostId::numbered(0), |node, now| node.command_layer(now, NUMBER, data));
    for host in fleet.world.hosts() {
        fleet.edit_shared(host, "color", Action::Put(Bytes::copy_from_slice(data)));
        fleet.broadcast(host);
        fleet.run_for(Duration::from_secs(4));
    }
}
