//! Tests of one complete node, and of small clusters, through the driver's interface.

#![allow(
    clippy::unwrap_used,
    reason = "tests should panic on unexpected results"
)]

mod calm;
mod clones;
mod coalescing;
mod crafted;
mod delegate;
mod detector;
mod digests;
mod dissemination;
mod event_floods;
mod event_history;
mod first_join;
mod habits;
mod held;
mod lagging_senders;
mod late_events;
mod layers;
mod leaving;
mod measures;
mod moved;
mod net;
mod networks;
mod probing;
mod properties;
mod queries;
mod rebirth;
mod refusals;
mod rush;
mod seeds;
mod serf_rules;
mod settings;
mod snapshot_log;
mod snapshot_restore;
mod startup;
mod steady;
mod strangers;
mod support;
mod transitions;
mod vivaldi_behavior;
mod vivaldi_node;
mod vivaldi_recorded;
mod whole;
