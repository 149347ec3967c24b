//! Interoperability tests with real Serf agents.
//!
//! Each test starts Thane and Serf agents on dedicated loopback addresses, drives them through both
//! CLIs, and waits until they agree. Afterward, any unexpected warning or error in an agent's log
//! fails the test: Thane must never send anything that Serf complains about, and must understand
//! everything that Serf sends.
//!
//! `cargo xtask test` installs `serf` and runs them. Variables:
//!
//! - `THANE_WITHOUT_PEERS=1` skips them, for machines that cannot have `serf`;
//! - `THANE_PROGRAM` and `SERF_PROGRAM` select other binaries for the two roles. With
//!   `THANE_PROGRAM=serf` the tests themselves are checked: Serf must pass everything that they
//!   require of Thane.
//!
//! The partition test needs network namespaces, which require root or a system that allows them for
//! all users.

mod cells;
mod cli_cross;
mod coordinates;
mod discovery;
mod encryption;
mod events;
mod harness;
mod healing;
mod identities;
mod joining;
mod leaving_and_failing;
mod lifecycle;
mod moved;
mod moving;
mod networks;
mod queries;
mod quiet_logs;
mod recordings;
mod returning;
mod rotation;
mod tags;
mod telemetry;
