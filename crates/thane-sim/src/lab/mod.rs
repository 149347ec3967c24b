//! What-if experiments for clusters. A [`Setup`] describes a cluster, its network and its faults.
//! [`run`] simulates and measures it once, [`Study`] combines the runs for several seeds, and
//! [`text`] and [`html`] present the results.
//!
//! ```
//! use thane_sim::lab::{self, Setup};
//!
//! let setup = Setup::parse("nodes=20, loss=2%, fault=crash 2 at 5s, duration=40s").unwrap();
//! let report = lab::run(&setup, 7, &mut |_| true).unwrap();
//! assert_eq!(report.crashes.len(), 2);
//! assert!(report.crashes.iter().all(|crash| crash.unaware == 0));
//! assert_eq!(report.alarms.wrong, 0);
//! ```
//!
//! This module contains no protocol logic. A setup becomes a [`crate::World`] of real cores, and
//! the lab measures their outputs.

mod fault;
mod file;
mod gallery;
pub mod html;
mod keys;
mod measures;
mod meter;
mod play;
mod report;
mod setup;
mod size;
mod statistics;
mod study;
pub mod text;
mod timeline;
mod values;

pub use fault::{FAULT_KINDS, Fault, FaultKind, Lies, Target};
pub use gallery::{GALLERY, Named};
pub use keys::{KEYS, Key};
pub use measures::{Better, MEASURES, Measure, Unit};
pub use play::{Progress, Scene, run, watch};
pub use report::{
    Agreement, Alarms, Between, BrokenRule, Crash, FaultMark, Gossip, Lied, Queries, Report,
    Sample, Spread, SpreadEnd, Started, Traffic,
};
pub use setup::{End, Load, NODES_MAX, Other, ReadFile, Setup, SetupError, Start};
pub use statistics::{Summary, quantile};
pub use study::{Comparison, Study, study};
pub use timeline::{Entry, EntryKind, Timeline};
