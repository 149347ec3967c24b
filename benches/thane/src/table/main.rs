//! Thane's costs in one table: `cargo bench table`.
//!
//! The upper part covers encoding and decoding one packet or stream. The lower part covers one
//! node: its memory per known member, the time to learn all members, and the cost of an idle
//! second.
//!
//! We use a custom harness, because criterion, divan and gungraun report one measurement at a time
//! and cannot print sizes, times and memory side by side.
//!
//! Everything runs on one thread with the system allocator, wrapped by `allocation-counter` to
//! count bytes on demand. That crate counts per thread. A global counter needs atomic operations,
//! which slowed the smallest packets by up to 75%.

#![allow(clippy::print_stdout, reason = "the benchmark prints its results")]
#![allow(
    clippy::unwrap_used,
    reason = "benchmarks should panic on unexpected results"
)]

mod format;
mod memory;
mod messages;
mod timing;

/// The cluster sizes in the lower part of the table.
const MEMBERS: [usize; 3] = [10, 1_000, 100_000];

fn main() {
    let mut noise = None;
    allocation_counter::opt_out(|| {
        let (rows, rounds) = messages::measure();
        format::print_messages(&rows);
        noise = Some(rounds);
    });
    let rows: Vec<_> = MEMBERS.into_iter().map(memory::measure).collect();
    format::print_members(&rows);
    format::print_notes(noise.expect("the messages were measured"));
}
