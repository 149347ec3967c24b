//! The JSON forms of members.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::Serialize;
use thane::Coordinate;
use thane_wire::rpc::Member;

use crate::events::event::ip_of;
use crate::places::round_trip_ms;

/// A list of members.
#[derive(Serialize)]
pub(crate) struct Members<'a> {
    /// `null` rather than an empty list, to match how Go encodes a nil slice.
    members: Option<Vec<MemberEntry<'a>>>,
}

/// A member, in the form shared by every output.
#[derive(Serialize)]
pub(crate) struct MemberEntry<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    cell: Option<&'a str>,
    name: &'a str,
    addr: String,
    port: u16,
    tags: &'a BTreeMap<String, String>,
    status: &'a str,
    protocol: Protocol,
}

/// Versions of Serf's protocol.
#[derive(Serialize)]
pub(crate) struct Protocol {
    pub(crate) max: u8,
    pub(crate) min: u8,
    pub(crate) version: u8,
}

/// Formats the address as Go does: `1.2.3.4:7946` or `[::1]:7946`.
pub(crate) fn address(member: &Member) -> String {
    match ip_of(member) {
        Some(ip) => SocketAddr::new(ip, member.port).to_string(),
        None => format!("<nil>:{}", member.port),
    }
}

/// Returns a member's Serf protocol versions.
pub(crate) fn protocol(member: &Member) -> Protocol {
    let [_, _, _, min, max, version] = member.versions;
    Protocol { max, min, version }
}

impl<'a> MemberEntry<'a> {
    pub(crate) fn of(member: &'a Member) -> Self {
        Self {
            cell: None,
            name: &member.name,
            addr: address(member),
            port: member.port,
            tags: &member.tags,
            status: &member.status,
            protocol: protocol(member),
        }
    }
}

impl<'a> Members<'a> {
    pub(crate) fn of_cells(cells: &'a BTreeMap<String, Vec<Member>>) -> Self {
        let members = cells.iter().flat_map(|(cell, all)| {
            all.iter().map(|member| MemberEntry { cell: Some(cell), ..MemberEntry::of(member) })
        });
        Self { members: Some(members.collect()) }
    }

    pub(crate) fn of(members: &'a [Member]) -> Self {
        let entries: Vec<_> = members.iter().map(MemberEntry::of).collect();
        Self { members: Some(entries).filter(|entries| !entries.is_empty()) }
    }
}

/// The result of a forced leave.
#[derive(Debug, Serialize)]
pub(crate) struct ForcedLeave<'a> {
    pub(crate) member: &'a str,
    pub(crate) prune: bool,
    /// Whether the agent knew a member with this name, or `null` if the agent did not report that.
    pub(crate) known: Option<bool>,
}

/// A member's network coordinate. Distances are in seconds.
#[derive(Debug, Serialize)]
pub(crate) struct CoordinateDocument<'a> {
    member: &'a str,
    vec: &'a [f64],
    error: f64,
    adjustment: f64,
    height: f64,
}

impl<'a> CoordinateDocument<'a> {
    pub(crate) fn of(member: &'a str, Coordinate { vec, error, adjustment, height }: &'a Coordinate) -> Self {
        Self { member, vec, error: *error, adjustment: *adjustment, height: *height }
    }
}

/// An estimated round trip between two members.
#[derive(Debug, Serialize)]
pub(crate) struct RoundTrip<'a> {
    from: &'a str,
    to: &'a str,
    pub(crate) rtt_ms: f64,
}

impl<'a> RoundTrip<'a> {
    /// Estimates the round trip from two members' coordinates. Returns `None` if the coordinates are incompatible.
    pub(crate) fn between(from: (&'a str, &Coordinate), to: (&'a str, &Coordinate)) -> Option<Self> {
        Some(Self { from: from.0, to: to.0, rtt_ms: round_trip_ms(from.1, to.1)? })
    }
}
