//! Fuzz targets: one function for each parser of external input, and one for the core as a whole.
//!
//! Each target accepts arbitrary bytes, and panics if a property is violated. A decoder must
//! terminate, and if there is a matching encoder, the decoded value must round-trip.
//! `cargo xtask fuzz` runs the targets under libFuzzer, which searches for inputs that reach new
//! code. The tests run them on `corpus/`, whose inputs were found that way or recorded from real
//! agents.
//!
//! A failing input is saved in `corpus/NAME/`, where it becomes a regression test.

mod agent;
mod cells;
mod core;
mod cursor;
mod definitions;
mod dns;
mod files;
mod identities;
mod kv;
mod layer;
mod mishearing;
mod operator;
mod services;
mod topics;
mod wire;

/// A fuzz target.
#[derive(Debug, Clone, Copy)]
pub struct Target {
    /// Its name, which is also the name of its directory in `corpus/`.
    pub name: &'static str,
    /// A description of its input.
    pub about: &'static str,
    /// Maximum useful input size, in bytes.
    pub bytes_max: usize,
    /// Runs the target on one input.
    pub run: fn(&[u8]),
}

/// All targets, sorted by name.
pub const TARGETS: &[Target] = &[
    Target {
        name: "authority",
        about: "requests from members to voters, and messages between voters",
        bytes_max: 2048,
        run: topics::authority,
    },
    Target {
        name: "backup",
        about: "backup files and their records",
        bytes_max: 2048,
        run: agent::backup,
    },
    Target {
        name: "config_json",
        about: "configuration files in JSON",
        bytes_max: 2048,
        run: agent::config_json,
    },
    Target {
        name: "config_toml",
        about: "configuration files in TOML",
        bytes_max: 2048,
        run: agent::config_toml,
    },
    Target {
        name: "coordinate",
        about: "coordinates in acks",
        bytes_max: 512,
        run: wire::coordinate,
    },
    Target {
        name: "core",
        about: "a whole node, any inputs in any order",
        bytes_max: 4096,
        run: core::node,
    },
    Target {
        name: "datagram",
        about: "authenticated packets",
        bytes_max: 512,
        run: thane::fuzz_datagram,
    },
    Target {
        name: "exchange",
        about: "digest-based state exchanges",
        bytes_max: 2048,
        run: wire::exchange,
    },
    Target {
        name: "filter",
        about: "query filters and their expressions",
        bytes_max: 512,
        run: wire::filter,
    },
    Target {
        name: "forwarding",
        about: "the principal of a request from another cell",
        bytes_max: 512,
        run: thane::access::fuzz_header,
    },
    Target {
        name: "handshake",
        about: "a node that requires identities, with damaged hellos and announcements",
        bytes_max: 512,
        run: identities::handshake,
    },
    Target {
        name: "identity",
        about: "hellos, datagram headers, join tokens and identities",
        bytes_max: 1024,
        run: identities::formats,
    },
    Target {
        name: "keyring_file",
        about: "keyring files",
        bytes_max: 2048,
        run: files::keyring,
    },
    Target {
        name: "kv",
        about: "three store replicas that receive corrupted messages",
        bytes_max: 1024,
        run: kv::kv,
    },
    Target {
        name: "mdns",
        about: "multicast DNS queries and responses",
        bytes_max: 2048,
        run: agent::mdns,
    },
    Target {
        name: "operator",
        about: "the operator records of three members, with damaged messages",
        bytes_max: 512,
        run: operator::members,
    },
    Target {
        name: "operator_record",
        about: "signed records and their bodies",
        bytes_max: 1024,
        run: operator::record,
    },
    Target {
        name: "packet",
        about: "packets with all their framing, and their messages",
        bytes_max: 4096,
        run: wire::packet,
    },
    Target {
        name: "policy",
        about: "policy files in HCL and JSON",
        bytes_max: 1024,
        run: agent::policy,
    },
    Target {
        name: "prepared_query",
        about: "stored prepared queries, and their lookups between cells",
        bytes_max: 1024,
        run: thane::services::prepared::fuzz,
    },
    Target {
        name: "recording",
        about: "recordings, played",
        bytes_max: 4096,
        run: files::recording,
    },
    Target {
        name: "rpc_request",
        about: "what clients send by RPC",
        bytes_max: 2048,
        run: wire::rpc_request,
    },
    Target {
        name: "rpc_response",
        about: "what agents answer by RPC",
        bytes_max: 2048,
        run: wire::rpc_response,
    },
    Target {
        name: "scenario",
        about: "scenarios of the simulator",
        bytes_max: 4096,
        run: files::scenario,
    },
    Target {
        name: "serf",
        about: "Serf's messages",
        bytes_max: 2048,
        run: wire::serf,
    },
    Target {
        name: "cells",
        about: "two cells whose streams arrive damaged",
        bytes_max: 512,
        run: cells::cells,
    },
    Target {
        name: "links",
        about: "forged frames on links between cells",
        bytes_max: 512,
        run: cells::links,
    },
    Target {
        name: "services",
        about: "three service catalogs that receive corrupted messages",
        bytes_max: 1024,
        run: services::services,
    },
    Target {
        name: "setup",
        about: "settings of thane sim, in TOML and on one line",
        bytes_max: 1024,
        run: files::setup,
    },
    Target {
        name: "snapshot",
        about: "snapshot files",
        bytes_max: 4096,
        run: files::snapshot,
    },
    Target {
        name: "stream",
        about: "streams, in pieces of any size",
        bytes_max: 4096,
        run: wire::stream,
    },
    Target {
        name: "tags",
        about: "tags as members announce them",
        bytes_max: 1024,
        run: wire::tags,
    },
    Target {
        name: "tags_file",
        about: "tags files",
        bytes_max: 2048,
        run: agent::tags_file,
    },
    Target {
        name: "texts",
        about: "durations, addresses, keys and filters on the command line",
        bytes_max: 256,
        run: agent::texts,
    },
    Target {
        name: "topic_stream",
        about: "a client's frames on a topic stream, in pieces of any size",
        bytes_max: 2048,
        run: agent::topic_stream,
    },
    Target {
        name: "topics",
        about: "topics of three members, with damaged packets",
        bytes_max: 1024,
        run: topics::topics,
    },
    Target {
        name: "dns",
        about: "queries to the DNS server",
        bytes_max: 512,
        run: dns::dns,
    },
    Target {
        name: "definition_hcl",
        about: "definition files in HCL",
        bytes_max: 2048,
        run: definitions::definition_hcl,
    },
    Target {
        name: "definition_request",
        about: "services and checks in HTTP request bodies",
        bytes_max: 2048,
        run: definitions::definition_request,
    },
];

/// Looks up a target by name.
pub fn target(name: &str) -> Option<&'static Target> {
    TARGETS.iter().find(|target| target.name == name)
}
