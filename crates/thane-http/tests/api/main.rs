//! The HTTP server and Consul's API, against recordings of Consul.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod members;
mod replay;
mod server;
mod vectors;
mod waiting;
