//! Two cells whose streams are corrupted in transit.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane_core::cells::{Command, Links, NUMBER, Notification, Request, Transfer};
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

/// No member may panic or spin. Guarantees are not checked, since a corrupted message may be a
/// valid forgery.
pub(crate) fn cells(data: &[u8]) {
    drop(Notification::decode(&Bytes::copy_from_slice(data)));
    let mut fleet = Fleet::new(
        1,
        Shape {
            cells: 2,
            members: 2,
        },
        |config, place| {
            config.compression = false;
            if let Some(cell) = &mut config.cell {
                cell.is_gateway = place == 0 && data.len().is_multiple_of(2);
            }
        },
    );
    fleet.start_warm(|_| ());
    for host in fleet.world.hosts() {
        fleet.world.sabotage(
            host,
            Damage {
                input: data.into(),
                at: host.index(),
            },
        );
    }
    fleet.world.command(HostId::numbered(0), |node, now| {
        node.command_layer(now, NUMBER, data)
    });
    for host in fleet.world.hosts() {
        fleet.edit_shared(host, "color", Action::Put(Bytes::copy_from_slice(data)));
        fleet.broadcast(host);
        fleet.run_for(Duration::from_secs(4));
    }
}

/// The tag of a link's messages, and the offset of their list of frames, which follows a 64-bit
/// sequence number.
const FRAMES_TAG: u8 = 21;
const FRAMES_AT: usize = HEADER_BYTES + 10;

/// Uses four bytes of input per message of a link to add a well-formed frame, which random damage
/// rarely produces.
#[derive(Debug)]
struct Forger {
    input: Arc<[u8]>,
    at: usize,
}

impl Saboteur for Forger {
    fn puts_out(&mut self, _at: Time, _process: ProcessId, mut output: Output) -> Vec<Output> {
        if let Output::Write { bytes, .. } = &mut output
            && bytes.get(HEADER_BYTES - 1..=HEADER_BYTES) == Some(&[NUMBER, FRAMES_TAG])
            && matches!(bytes.get(FRAMES_AT), Some(0x90..0x9f))
            && let Some(&[kind, call, a, b]) = self.input.get(self.at..self.at + 4)
        {
            self.at += 4;
            let call = call % 4;
            let number = [0xcf, a, a, a, a, a, a, a, b];
            let frame = match kind % 24 {
                1 => vec![1, call, 0xc4, 2, a, b],
                2 => vec![2, call, 0xc3, 0xc4, 2, a, b],
                3 => vec![3, call],
                4 => [&[4, call], &number[..]].concat(),
                5 => [&[5], &number[..]].concat(),
                kind @ 6..=8 => vec![kind],
                9 => [&[9, 0xa1, a], &number[..]].concat(),
                10 => vec![2, call, 0xc2, 1 + a % 3, 0xa0],
                11 => vec![a, b],
                _ => return vec![output],
            };
            let mut forged = [bytes, &frame[..]].concat();
            forged[FRAMES_AT] += 1;
            let length = (forged.len() - 5) as u32;
            forged[1..5].copy_from_slice(&length.to_be_bytes());
            *bytes = forged.into();
        }
        vec![output]
    }
}

/// No frame may make a member panic or spin, or leave a canceled call behind.
pub(crate) fn links(data: &[u8]) {
    drop(Transfer::decode(&Bytes::copy_from_slice(data)));
    let mut fleet = Fleet::new(
        1,
        Shape {
            cells: 2,
            members: 2,
        },
        |config, place| {
            config.compression = false;
            if let Some(cell) = &mut config.cell {
                cell.is_gateway = place == 0;
            }
        },
    );
    fleet.start_warm(|_| ());
    for host in fleet.world.hosts() {
        fleet.world.sabotage(
            host,
            Forger {
                input: data.into(),
                at: host.index(),
            },
        );
    }
    let calls = (0..8).map(|id| (HostId::numbered(id as usize % 2), id));
    for (host, id) in calls.clone() {
        // The fleet's application looks the body up as a member's name.
        let body = vec![b'n'; 8000 * id as usize].into();
        let request = Request {
            cell: "cell-2".into(),
            service: 2,
            body,
            retry_for: Duration::from_secs(id % 3),
        };
        let call = Command::Stream {
            id,
            request,
            is_repeatable: id % 4 < 2,
        }
        .encode();
        fleet
            .world
            .command(host, |node, now| node.command_layer(now, NUMBER, &call));
        fleet.run_for(Duration::from_millis(300));
    }
    fleet.run_for(Duration::from_secs(5));
    for (host, id) in calls {
        fleet.world.command(host, |node, now| {
            node.command_layer(now, NUMBER, &Command::Cancel { id }.encode())
        });
    }
    let member = fleet.world.node(HostId::numbered(1));
    assert_eq!(member.map(|node| Links::of(node).calls_outgoing), Some(0));
}
