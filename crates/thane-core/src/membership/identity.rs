//! A member's identity: everything that it announces about itself.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use thane_wire::gossip::{digest, ip_bytes};

use crate::gossip::broadcast_queue::Message;
use crate::membership::capabilities::{Capabilities, VersionBytes};
use crate::util::digest::mix;
use crate::util::encoded;

/// The encoding of an empty tag set.
const NO_TAGS: &[u8] = &[0xff, 0x80];

/// Everything that a member announces about itself.
#[derive(Debug)]
pub(crate) struct Identity {
    pub(crate) name: Arc<str>,
    /// Exactly as announced: an IPv4 address in mapped form stays [`IpAddr::V6`], because Go
    /// compares the bytes.
    pub(crate) ip: IpAddr,
    pub(crate) port: u16,
    pub(crate) meta: Bytes,
    pub(crate) versions: [u8; 6],
    pub(crate) abilities: Capabilities,
    /// A hash of all the fields above.
    digest: u64,
    /// Present only in the interner's copy.
    numbered: Option<Box<Numbered>>,
}

/// Cached encodings of one member, shared by the nodes of a simulation.
#[derive(Debug)]
struct Numbered {
    /// The name's number in the interner.
    number: u32,
    /// The member's alive record for state exchanges and its announcement for gossip, each paired
    /// with the incarnation that it encodes.
    alive_record: OnceLock<(u32, Box<[u8]>)>,
    alive_message: OnceLock<(u32, Arc<Message>)>,
}

impl Numbered {
    fn new(number: u32) -> Self {
        Self {
            number,
            alive_record: OnceLock::new(),
            alive_message: OnceLock::new(),
        }
    }
}

impl PartialEq for Identity {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
            && self.is(&Announced {
                name: &other.name,
                ip: other.ip,
                port: other.port,
                meta: &other.meta,
                versions: other.versions,
                abilities: other.abilities,
            })
    }
}

/// An announced identity that borrows from the message's bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Announced<'a> {
    pub(crate) name: &'a str,
    pub(crate) ip: IpAddr,
    pub(crate) port: u16,
    pub(crate) meta: &'a [u8],
    pub(crate) versions: [u8; 6],
    pub(crate) abilities: Capabilities,
}

impl Identity {
    /// Returns whether the identities are equal, ignoring the name.
    pub(crate) fn is(&self, heard: &Announced<'_>) -> bool {
        self.port == heard.port
            && self.ip == heard.ip
            && self.versions == heard.versions
            && self.abilities == heard.abilities
            && self.meta == heard.meta
    }

    pub(crate) fn of(heard: &Announced<'_>, name: Arc<str>, number: Option<u32>) -> Self {
        let meta = match heard.meta {
            // A static slice needs no reference count.
            [] => Bytes::new(),
            NO_TAGS => Bytes::from_static(NO_TAGS),
            other => Bytes::copy_from_slice(other),
        };
        Self {
            name,
            ip: heard.ip,
            port: heard.port,
            meta,
            versions: heard.versions,
            abilities: heard.abilities,
            digest: digest_of(heard),
            numbered: number.map(|number| Box::new(Numbered::new(number))),
        }
    }

    /// A hash of everything the member announces, identical on every node.
    pub(crate) fn digest(&self) -> u64 {
        self.digest
    }

    /// The version bytes of the announcement: protocol versions and capabilities.
    pub(crate) fn version_bytes(&self) -> VersionBytes {
        VersionBytes::new(self.versions, self.abilities)
    }

    /// The name's number in the interner, if any.
    pub(crate) fn number(&self) -> Option<u32> {
        Some(self.numbered.as_ref()?.number)
    }

    /// Returns the member's alive record for state exchanges, if it can be cached. `encode` fills
    /// the cache.
    pub(crate) fn alive_record(
        &self,
        incarnation: u32,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> Option<&[u8]> {
        let record = ready(&self.numbered.as_ref()?.alive_record, incarnation, || {
            encoded(encode).into()
        });
        record.map(|record| &**record)
    }

    /// Returns the member's announcement for gossip, if it can be cached. `make` fills the cache.
    pub(crate) fn alive_message(
        &self,
        incarnation: u32,
        make: impl FnOnce() -> Arc<Message>,
    ) -> Option<&Arc<Message>> {
        ready(&self.numbered.as_ref()?.alive_message, incarnation, make)
    }
}

/// Hashes an announcement. Both forms of an IPv4 address give the same hash.
fn digest_of(heard: &Announced<'_>) -> u64 {
    let ip = heard.ip.to_canonical();
    let versions = VersionBytes::new(heard.versions, heard.abilities);
    let (addr, addr_len) = ip_bytes(ip);
    let parts: [&[u8]; 5] = [
        heard.name.as_bytes(),
        &addr[..addr_len],
        &heard.port.to_le_bytes(),
        heard.meta,
        &versions,
    ];
    parts.iter().fold(0, |sum, part| mix(sum ^ digest(part)))
}

/// Returns the cached value for this incarnation. Only the first incarnation requested is cached,
/// since few members ever have more than one.
fn ready<T>(place: &OnceLock<(u32, T)>, incarnation: u32, make: impl FnOnce() -> T) -> Option<&T> {
    let (known, ready) = place.get_or_init(|| (incarnation, make()));
    (*known == incarnation).then_some(ready)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_without_tags_announces_an_empty_set() {
        assert_eq!(
            thane_wire::tags::encode(&thane_wire::tags::Tags::new()),
            NO_TAGS
        );
    }
}
