//! Cluster events, as the agent represents them.
//!
//! [`deliver_events`] receives the library's events, logs them, and passes them to the [`Hub`],
//! which distributes them to subscribers.

mod delivery;
pub(crate) mod event;
pub mod filter;
pub(crate) mod hub;
pub(crate) mod kv;
mod reachability;
pub(crate) mod topics;

pub(crate) use delivery::deliver_events;
