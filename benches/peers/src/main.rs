//! Compares Thane's core with other Rust membership libraries. Each runs the same workload through
//! its documented API.
//!
//! Members have the same names, addresses and tags in every library. Wire formats differ, and so
//! does the number of members per packet.

mod crowd;
mod foca;
mod memberlist;
mod thane;

use std::time::{Duration, Instant};

/// Maximum packet size.
const PACKET_BYTES: usize = 1_400;
/// The number of known members in the packet and idle benchmarks.
const KNOWN: usize = 1_000;
/// The number of members in the merge benchmark.
const MERGED: usize = 10_000;
/// The number of announcements per packet in the encryption benchmark.
const SEALED: usize = 9;
/// The number of seconds over which the idle cost is averaged.
const IDLE_SECONDS: u32 = 60;
/// The default number of rounds, which the first argument overrides. The table shows the median.
const ROUNDS: usize = 5;

/// A library under test. A method returns `None` if the library does not support that benchmark.
trait Peer {
    fn name(&self) -> &'static str;
    /// Times the processing of packets full of updates about known members. Also returns the number
    /// of packets.
    fn apply_packets(&mut self) -> Option<(Duration, usize)>;
    /// Times encoding, encrypting, decrypting and decoding one packet of [`SEALED`] announcements.
    fn seal_and_open(&mut self) -> Option<Duration>;
    /// Times one idle second, in which peers respond to probes.
    fn idle_second(&mut self) -> Option<Duration>;
    /// Times merging [`MERGED`] members from a peer's encoded state.
    fn merge(&mut self) -> Option<Duration>;
}

/// A stopwatch that accumulates time.
#[derive(Debug, Default)]
struct Watch {
    total: Duration,
}

impl Watch {
    fn time<T>(&mut self, work: impl FnOnce() -> T) -> T {
        let start = Instant::now();
        let done = work();
        self.total += start.elapsed();
        done
    }
}

fn main() {
    let mut peers: Vec<Box<dyn Peer>> = vec![
        Box::new(thane::Thane::new()),
        Box::new(foca::Foca::new()),
        Box::new(memberlist::Memberlist::new()),
    ];
    let mut samples: Vec<[Vec<f64>; 4]> = peers.iter().map(|_| Default::default()).collect();
    let rounds = std::env::args().nth(1).map_or(Ok(ROUNDS), |rounds| rounds.parse());
    for _round in 0..rounds.expect("the argument must be a number of rounds") {
        for (peer, samples) in peers.iter_mut().zip(&mut samples) {
            let packet = peer.apply_packets().map(|(time, packets)| time / packets as u32);
            let done = [packet, peer.seal_and_open(), peer.idle_second(), peer.merge()];
            for (time, samples) in done.into_iter().zip(samples) {
                samples.extend(time.map(|time| time.as_secs_f64() * 1e6));
            }
        }
    }
    println!("{:10}{:>16}{:>16}{:>16}{:>16}", "µs", "packet", "seal, open", "idle second", "merge");
    for (peer, samples) in peers.iter().zip(&mut samples) {
        let medians = samples.each_mut().map(|samples| {
            samples.sort_unstable_by(f64::total_cmp);
            samples.get(samples.len() / 2).map_or("-".to_owned(), |median| format!("{median:.2}"))
        });
        println!("{:10}{}", peer.name(), medians.map(|median| format!("{median:>16}")).concat());
    }
}
