//! Health checks: when they run, what they do, and what follows from their results.
//!
//! [`schedule`] and [`state`] decide, without IO and with the time as an argument. [`driver`] does what they ask for.

pub mod children;
pub(crate) mod driver;
mod output;
mod probe;
mod schedule;
mod state;

pub(crate) use self::output::{prefix, shortened};
pub(crate) use self::schedule::Schedule;
