//! The commands and the examples in the manual, run as real processes.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

#[path = "../support/mod.rs"]
mod support;

mod answers;
mod demo;
mod explain;
mod init;
mod json_docs;
mod keys;
mod live;
mod manual;
mod offline;
mod recorded;
mod replay;
mod scripts;
mod sim;
mod terminal;
