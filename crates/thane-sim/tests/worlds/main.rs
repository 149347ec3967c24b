//! Tests in simulated worlds. They share one binary, so that the generic world is compiled only
//! once.

#![allow(
    clippy::unwrap_used,
    reason = "tests should panic on unexpected results"
)]
#![allow(
    clippy::print_stdout,
    reason = "tests print their seeds and measurements"
)]

mod addresses;
mod age;
mod both_ways;
mod bursts;
mod byzantine;
mod checkers;
mod crash_detection;
mod disks;
mod failures;
mod fleet;
mod gate;
mod healing;
mod identities;
mod joins;
mod kv;
mod lab;
mod leaving;
mod links;
mod moved;
mod nat;
mod near;
mod network;
mod no_udp;
mod observers;
mod operator;
mod ordered;
mod papers;
mod partition;
mod planted;
mod rejoin;
mod rumour;
mod seeds;
mod services;
mod shrink;
mod steady;
mod strangers;
mod sweep;
mod thousand;
mod topics;
