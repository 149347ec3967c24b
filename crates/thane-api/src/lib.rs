//! What agents and their clients share: the RPC client, JSON documents, diagnoses, and the formats
//! of backups and policies.
//!
//! This crate is internal to the `thane` binary, and has no stable interface.

#![allow(
    missing_docs,
    missing_debug_implementations,
    unnameable_types,
    clippy::missing_errors_doc,
    clippy::missing_panics_doc,
    clippy::return_self_not_must_use,
    reason = "an internal crate"
)]

pub mod backup;
pub mod client;
pub mod cloud_join;
pub mod distance;
pub mod doctor;
pub mod documents;
pub mod expiry;
pub mod exposure;
pub mod key_space;
pub mod places;
pub mod policy_file;
