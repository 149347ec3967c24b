//! Voters and their followers as real nodes, and the files that they write.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod cluster;
mod consistent;
mod formats;
mod members;
mod network;
mod start;
