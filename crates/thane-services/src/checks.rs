//! Health checks: their schedule, their probes and their states.
//!
//! [`schedule`] and [`state`] make the decisions, without IO and with the time as an argument.
//! [`driver`] carries them out.

pub mod children;
pub(crate) mod driver;
mod output;
mod probe;
mod schedule;
mod slots;
mod state;

pub(crate) use self::output::{prefix, shortened};
pub use self::probe::http::without_secrets;
pub use self::probe::tls::{CheckTls, server_verifier, unusable_pair};
pub(crate) use self::schedule::Schedule;
