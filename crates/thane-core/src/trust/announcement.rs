//! The signature of an announcement.
//!
//! It follows the six version bytes and the capabilities, which are padded to eight bytes. Serf
//! ignores it, and forwards it in gossip, but drops it in state exchanges.

use thane_wire::gossip::{Alive, ip_bytes, ip_from_bytes};
use thane_wire::wire::Writer;

use super::credential::{AdmissionGrant, Identity};
use super::signature::{Label, Signature, is_signed};

/// The size of the versions and the padded capabilities.
const VERSIONS_BYTES: usize = 14;

/// Evidence that a member made an announcement itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Proof {
    pub(crate) admission: AdmissionGrant,
    /// The incarnation of the announcement.
    pub(crate) incarnation: u32,
    signature: Signature,
}

impl Proof {
    pub(crate) fn sign(identity: &Identity, alive: &Alive<'_>) -> Self {
        let signature = identity.sign(Label::Announcement, &statement(alive));
        Self {
            admission: identity.credential().admission,
            incarnation: alive.incarnation,
            signature,
        }
    }

    /// Returns the proof that an announcement carries, without verifying it.
    pub(crate) fn attached_to(alive: &Alive<'_>) -> Option<Self> {
        let (&key, rest) = alive.versions.get(VERSIONS_BYTES..)?.split_first_chunk()?;
        let (&token, rest) = rest.split_first_chunk()?;
        let (&signature, rest) = rest.split_first_chunk()?;
        let admission = AdmissionGrant {
            key,
            token,
            signature,
        };
        Some(Self {
            admission,
            incarnation: alive.incarnation,
            signature: *rest.first_chunk()?,
        })
    }

    /// Returns whether the key in this proof has signed the announcement. The admission needs its
    /// own check.
    pub(crate) fn signs(&self, alive: &Alive<'_>) -> bool {
        is_signed(
            &self.admission.key,
            Label::Announcement,
            &statement(alive),
            &self.signature,
        )
    }

    /// Returns the version bytes of an announcement with this proof.
    pub(crate) fn behind(&self, versions: &[u8]) -> Vec<u8> {
        let AdmissionGrant {
            key,
            token,
            signature,
        } = &self.admission;
        [
            &padded(versions)[..],
            key,
            token,
            signature,
            &self.signature,
        ]
        .concat()
    }
}

fn padded(versions: &[u8]) -> [u8; VERSIONS_BYTES] {
    std::array::from_fn(|at| versions.get(at).copied().unwrap_or_default())
}

/// The signed bytes. They do not depend on details that a member may change when it forwards the
/// announcement.
fn statement(alive: &Alive<'_>) -> Vec<u8> {
    let (ip, len) = ip_from_bytes(alive.addr).map_or_default(|ip| ip_bytes(ip.to_canonical()));
    let mut out = Vec::new();
    let mut w = Writer::rpc(&mut out);
    w.str(alive.node)
        .bytes(&ip[..len])
        .uint(u32::from(alive.port));
    w.bytes(alive.meta.unwrap_or_default())
        .bytes(&padded(alive.versions))
        .uint(alive.incarnation);
    out
}
