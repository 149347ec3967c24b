//! The parsers for files, arguments and packets, exposed as plain functions for the fuzzer and its
//! tests.
//!
//! This interface is not stable.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use thane_daemon::agent::readers;
use thane_daemon::events::filter::EventFilter;
pub use thane_daemon::topic_frames::take_batch as topic_batch;
use thane_daemon::{base64_key, mdns};
use thane_term::goflags::parse_duration;
use thane_term::hostport;

/// Parses a configuration file: as TOML if it has that extension, and otherwise as JSON.
///
/// # Errors
/// The error, formatted for display.
pub fn configuration(name: &str, text: &[u8]) -> Result<(), String> {
    readers::configuration(name, text).map_err(|error| error.to_string())
}

/// Parses the bytes as a backup, and also as the records inside one, which bypasses the checksums.
///
/// # Errors
/// If the bytes are not a valid backup.
pub fn backup(bytes: &[u8]) -> Result<(), String> {
    drop(thane_api::backup::read_unverified(bytes));
    thane_api::backup::Backup::read(bytes)
        .map(drop)
        .map_err(|error| error.to_string())
}

/// Parses a policy file, and returns its rules as `thane acl policy show` prints them.
///
/// # Errors
/// The errors, formatted for display.
pub fn policy_file(text: &str) -> Result<String, Vec<String>> {
    thane_api::policy_file::parse("policy.hcl", text)
        .map(|file| thane_api::policy_file::render(&file.rules))
}

/// Reads a tags file.
///
/// # Errors
/// The error, formatted for display.
pub fn tags_file(text: &[u8]) -> Result<BTreeMap<String, String>, String> {
    readers::tags(text).map_err(|error| error.to_string())
}

/// Encodes tags as a tags file.
pub fn tags_text(tags: &BTreeMap<String, String>) -> String {
    readers::tags_text(tags)
}

/// Returns the addresses offered by multicast DNS responses.
pub fn discovered(packets: &[&[u8]]) -> Vec<SocketAddr> {
    mdns::readers::offers(packets)
}

/// Returns the responses to a multicast DNS query.
pub fn discovery_answers(packet: &[u8]) -> Vec<Vec<u8>> {
    mdns::readers::answers(packet)
}

/// Parses a string as each kind of value that an operator may enter: a duration, an address, a key
/// and an event list.
pub fn small_texts(text: &str) {
    drop(parse_duration(text));
    drop(hostport::split(text));
    drop(base64_key::decode(text));
    drop(EventFilter::parse_list(text));
}
