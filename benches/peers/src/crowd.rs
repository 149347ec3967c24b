//! The members used with every library, so that names, addresses and tags are identical.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

/// A typical member.
#[derive(Debug, Clone)]
pub struct Member {
    pub name: String,
    pub addr: SocketAddr,
    pub tags: BTreeMap<String, String>,
}

impl Member {
    /// Creates a member with a 12-byte name, three tags (one of them unique) and a private address.
    pub fn new(number: usize) -> Self {
        // Digits that differ from member to member.
        let id = format!("{:012x}", (number as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 16);
        let tags = [("role", "web"), ("dc", "eu-west-1"), ("id", &id)];
        let tags = tags.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let [_, b, c, d] = (number as u32).to_be_bytes();
        let addr = (Ipv4Addr::new(10, b, c, d), 7946).into();
        Self { name: format!("web-{number:08}"), addr, tags }
    }

    /// The first `count` members.
    pub fn first(count: usize) -> Vec<Self> {
        (0..count).map(Self::new).collect()
    }

    /// The member under test, which is not part of the crowd.
    pub fn ourselves() -> Self {
        Self { name: "benchmarked".into(), addr: ([10, 255, 255, 1], 7946).into(), tags: BTreeMap::new() }
    }
}
