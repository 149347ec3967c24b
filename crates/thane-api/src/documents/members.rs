//! The JSON forms of members.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use schemars::JsonSchema;
use serde::Serialize;
use thane::Coordinate;
use thane_wire::rpc::{Member, MemberList};

use crate::distance::round_trip_ms;

/// A list of members.
#[derive(Serialize, JsonSchema)]
pub struct Members<'a> {
    /// `null` if no member matches, as in Serf.
    members: Option<Vec<MemberEntry<'a>>>,
}

/// A member, in the form shared by every output.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Member")]
pub struct MemberEntry<'a> {
    /// Present only in results that span cells.
    #[serde(skip_serializing_if = "Option::is_none")]
    cell: Option<&'a str>,
    name: &'a str,
    /// The gossip address, as `IP:PORT`.
    addr: String,
    port: u16,
    tags: &'a BTreeMap<String, String>,
    #[schemars(extend("enum" = ["alive", "leaving", "left", "failed"]))]
    status: &'a str,
    /// Present, and true, only while the member is marked as unreachable.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    unreachable: bool,
    /// The Serf protocol versions that the member supports and uses.
    protocol: Protocol,
}

/// Versions of Serf's protocol.
#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
pub struct Protocol {
    pub max: u8,
    pub min: u8,
    pub version: u8,
}

/// Formats the address as Go does: `1.2.3.4:7946` or `[::1]:7946`.
pub fn address(member: &Member) -> String {
    match ip_of(member) {
        Some(ip) => SocketAddr::new(ip, member.port).to_string(),
        None => format!("<nil>:{}", member.port),
    }
}

/// Returns a member's Serf protocol versions.
pub fn protocol(member: &Member) -> Protocol {
    let [_, _, _, min, max, version] = member.versions;
    Protocol { max, min, version }
}

impl<'a> MemberEntry<'a> {
    pub fn of(member: &'a Member, unreachable: bool) -> Self {
        Self {
            cell: None,
            name: &member.name,
            addr: address(member),
            port: member.port,
            tags: &member.tags,
            status: &member.status,
            unreachable,
            protocol: protocol(member),
        }
    }
}

impl<'a> Members<'a> {
    pub fn of_cells(cells: &'a BTreeMap<String, Vec<Member>>) -> Self {
        let members = cells.iter().flat_map(|(cell, all)| {
            all.iter().map(|member| MemberEntry {
                cell: Some(cell),
                ..MemberEntry::of(member, false)
            })
        });
        Self {
            members: Some(members.collect()),
        }
    }

    pub fn of(list: &'a MemberList) -> Self {
        let entries: Vec<_> = list
            .members
            .iter()
            .map(|member| MemberEntry::of(member, list.unreachable.contains(&member.name)))
            .collect();
        Self {
            members: Some(entries).filter(|entries| !entries.is_empty()),
        }
    }
}

/// The result of a forced leave.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ForcedLeave<'a> {
    pub member: &'a str,
    pub prune: bool,
    /// Whether the agent knew a member with this name.
    // Only the command prints `null`, for an agent that does not report this.
    #[schemars(with = "bool")]
    pub known: Option<bool>,
}

/// A member's network coordinate. Distances are in seconds.
#[derive(Debug, Serialize, JsonSchema)]
pub struct CoordinateDocument<'a> {
    member: &'a str,
    /// The position, in seconds.
    vec: &'a [f64],
    /// The estimated relative error.
    error: f64,
    /// In seconds.
    adjustment: f64,
    /// In seconds.
    height: f64,
}

impl<'a> CoordinateDocument<'a> {
    pub fn of(
        member: &'a str,
        Coordinate {
            vec,
            error,
            adjustment,
            height,
        }: &'a Coordinate,
    ) -> Self {
        Self {
            member,
            vec,
            error: *error,
            adjustment: *adjustment,
            height: *height,
        }
    }
}

/// An estimated round trip between two members.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RoundTrip<'a> {
    from: &'a str,
    to: &'a str,
    pub rtt_ms: f64,
}

impl<'a> RoundTrip<'a> {
    /// Estimates the round trip from two members' coordinates. Returns `None` if the coordinates
    /// are incompatible.
    pub fn between(from: (&'a str, &Coordinate), to: (&'a str, &Coordinate)) -> Option<Self> {
        Some(Self {
            from: from.0,
            to: to.0,
            rtt_ms: round_trip_ms(from.1, to.1)?,
        })
    }
}

/// Returns a member's IP address, or `None` if it is missing or is not 4 or 16 bytes long.
pub fn ip_of(member: &Member) -> Option<IpAddr> {
    let bytes = member.addr.as_deref()?;
    if let Ok(bytes) = <[u8; 4]>::try_from(bytes) {
        return Some(Ipv4Addr::from(bytes).into());
    }
    <[u8; 16]>::try_from(bytes)
        .ok()
        .map(|bytes| IpAddr::from(Ipv6Addr::from(bytes)).to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_of_any_length_are_taken_or_left() {
        let member = |addr: Option<Vec<u8>>| Member {
            addr,
            ..Member::default()
        };
        let mut mapped = vec![0; 10];
        mapped.extend([255, 255, 127, 0, 0, 1]);
        for (addr, ip) in [
            (Some(vec![127, 0, 0, 1]), Some("127.0.0.1")),
            (Some(mapped), Some("127.0.0.1")),
            (Some([0; 15].into_iter().chain([1]).collect()), Some("::1")),
            (Some(vec![1, 2, 3]), None),
            (None, None),
        ] {
            assert_eq!(ip_of(&member(addr)).map(|ip| ip.to_string()).as_deref(), ip);
        }
    }
}
