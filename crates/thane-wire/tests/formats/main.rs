//! The wire formats, against recorded bytes and hostile input.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod gossip_vectors;
mod memberlist_tables;
mod properties;
mod rpc_conversations;
mod rpc_golden;
mod rpc_hostile;
mod rpc_records;
mod serf_hostile;
mod serf_snapshots;
mod serf_vectors;
