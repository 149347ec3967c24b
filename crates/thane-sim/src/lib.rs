//! A deterministic network of cores: virtual time, faults, invariants.
//!
//! A [`World`] runs many [`thane_core::Node`]s, the very code that runs in production, on virtual hosts. Time jumps from
//! one event to the next; the network between the hosts delays, loses, doubles, reorders and cuts ([`Network`]); hosts
//! start processes, crash, pause, slow down, go by wrong clocks ([`Clock`]), write to full disks ([`DiskFault`]) and come back
//! with or without their files; others lie ([`Byzantine`]). Everything is drawn from one seed, and the same seed gives the same run
//! bit for bit ([`World::trace_hash`]).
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
//! On top of it stand the things that find bugs: [`check`] holds the invariants as checkers that look on after every
//! step, [`bounds`] says how long the cluster may take to agree once faults stop, [`Scenario`] draws a mix of faults from
//! a seed and runs it under all checkers, and [`sweep`] does so for many seeds.
//!
//! # The parts
//!
//! | part | what |
//! | --- | --- |
//! | `world`, `schedule`, `drive`, `tally` | hosts, what happens next, the driver of each node, which keeps the core's contract to the letter, and counts |
//! | `network` | how good all ways are ([`Quality`]), how far apart hosts are, and what is wrong between some of them: plain data, read from TOML and JSON |
//! | `streams` | connections that are refused, time out, arrive in pieces, or break in the middle |
//! | `slow`, `clock`, `disk`, `gate` | machines that are slow, clocks that drift, disks that are full or torn, processes whose exchange waits |
//! | `layers`, `rows`, `topics`, `kv`, `services` | layers on the nodes, the records that they leave, and what applications do with Thane's own |
//! | `byzantine` | peers that malform, replay, forge and impersonate, with the key or without |
//! | `scenario` | the standard mix, drawn from a seed, and its run: faults, peace, good order |
//! | `check`, `bounds`, `shrink`, `sweep` | what must hold, how soon, the smallest plan that breaks it, and many seeds |
//! | `rumour` | one message and the rule that ends its gossip, in rounds: which rule misses whom, and what it costs |
//! | `fleet` | many cells in one world, their promises and their faults |
//! | `lab` | what `thane sim` does, but for the talking |

mod addresses;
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
pub use layers::Kept;
pub use network::{
    Bandwidth, Bursts, Effect, FaultId, Flapping, Hosts, LATENCY_MAX, Latency, LinkFault, Loss, Matrix,
    Network, Quality, Topology, Zone, ZoneLink, Zones,
};
pub use rng::SimRng;
pub use rows::Rows;
pub use sabotage::Saboteur;
pub use scenario::{
    Action, Failure, FailureCause, Parameters, PlanError, Planned, Prepare, Profile, Report, Rules, Scenario,
};
pub use tally::Tally;
pub use trace::TraceHash;
pub use world::{Carried, Crash, Ending, HostId, Observer, ProcessId, Unobserved, World};
