//! A deterministic cluster simulator with virtual time, fault injection and invariant checks.
//!
//! A [`World`] runs many [`thane_core::Node`]s on virtual hosts, using the same code that runs in
//! production. Time jumps from one event to the next. The [`Network`] delays, drops, duplicates and
//! reorders packets, and cuts links. Hosts start processes, crash, pause, slow down, have skewed
//! clocks ([`Clock`]), write to full disks ([`DiskFault`]) and restart with or without their files.
//! Some peers misbehave on purpose ([`Byzantine`]). All randomness derives from one seed, which
//! reproduces a run bit for bit ([`World::trace_hash`]).
//!
//! ```
//! use std::time::Duration;
//! use thane_core::Replay;
//! use thane_sim::{Quality, World};
//!
//! let mut world = World::new(42, Quality::good());
//! let a = world.add_lan_host("a");
//! let b = world.add_lan_host("b");
//! world.start(a);
//! world.start(b);
//! let a_addr = world.addr(a);
//! world.command(b, |node, now| node.join(now, &[a_addr], Replay::Ignore));
//! let joined = world.run_until(Duration::from_secs(5), |world| {
//!     [a, b].iter().all(|host| world.node(*host).is_some_and(|node| node.stats().live == 2))
//! });
//! assert!(joined);
//! ```
//!
//! The remaining modules use the world to find bugs. [`check`] verifies the invariants after every
//! step, and [`bounds`] computes how long the cluster may take to converge once faults stop. A
//! [`Scenario`] is a mix of faults that is generated from a seed and run under all checkers.
//! [`sweep`] runs the scenarios of many seeds.
//!
//! # Modules
//!
//! | module | contents |
//! | --- | --- |
//! | `world`, `schedule`, `drive`, `tally` | hosts, the event queue, a node driver that strictly follows the core's contract, and counters |
//! | `network` | overall link [`Quality`], latency between hosts, and link faults, as plain data that is read from TOML and JSON |
//! | `streams` | connections that are refused, time out, deliver data in chunks, or break midway |
//! | `slow`, `clock`, `disk`, `gate`, `kernel` | slow machines, drifting clocks, full disks and torn writes, proxies, and processes whose network I/O is blocked |
//! | `layers`, `rows`, `topics`, `kv`, `services` | layers on the nodes, the records that they persist, and application access to the built-in layers |
//! | `identities` | handshakes and datagram keys for members with identities, without cryptography |
//! | `byzantine` | peers that corrupt, replay and forge messages and impersonate members, with or without the key |
//! | `scenario` | the standard fault mix, generated from a seed, and its run: faults, recovery, then normal operation |
//! | `check`, `bounds`, `shrink`, `sweep` | invariants, time limits, minimization of failing plans, and runs over many seeds |
//! | `rumour` | a round-based model of gossiping one message: the coverage and cost of each stop rule |
//! | `fleet` | many cells in one world, with their guarantees and faults |
//! | `age` | years of member churn, and the figures that must stay flat |
//! | `lab` | the implementation of `thane sim`, except for its input and output |

mod addresses;
pub mod age;
pub mod bounds;
mod byzantine;
pub mod check;
mod clock;
mod disk;
mod drive;
mod estimate;
pub mod fleet;
mod gate;
pub mod healing;
mod identities;
mod kernel;
mod kv;
pub mod lab;
mod layers;
mod network;
pub mod papers;
mod portable;
mod rng;
mod rows;
pub mod rumour;
mod sabotage;
mod scenario;
mod schedule;
mod services;
mod shared_layer;
pub mod shrink;
mod slow;
pub mod span;
mod startup;
mod streams;
pub mod sweep;
mod tally;
mod topics;
mod trace;
mod warm;
mod world;

pub use byzantine::{Byzantine, Lie};
pub use clock::Clock;
pub use disk::DiskFault;
pub use estimate::Estimate;
pub use identities::{HostIdentity, TransportBug};
pub use kernel::Kernel;
pub use layers::Kept;
pub use network::{
    Bandwidth, Bursts, Effect, FaultId, Flapping, Hosts, LATENCY_MAX, Latency, LinkFault, Loss,
    Matrix, Network, Quality, Topology, Zone, ZoneLink, Zones,
};
pub use rng::SimRng;
pub use rows::Rows;
pub use sabotage::Saboteur;
pub use scenario::{
    Action, Failure, FailureCause, Parameters, PlanError, Planned, Prepare, Profile, Report, Rules,
    Scenario,
};
pub use tally::Tally;
pub use trace::TraceHash;
pub use world::{Carried, Crash, Ending, HostId, Observer, ProcessId, Unobserved, World};
