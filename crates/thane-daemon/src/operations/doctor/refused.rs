//! The hosts that an agent refuses. They are not members, so only the agents that they contact know
//! of them.

use serde::{Deserialize, Serialize};
use thane::identity::{IdentityReport, Refusal};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct RefusedHost {
    pub(super) name: String,
    pub(super) ip: String,
    pub(super) reason: String,
    /// Whether the operator has revoked this very host, so that refusing it is intended.
    pub(super) is_revoked: bool,
}

impl RefusedHost {
    pub(super) fn all_in(report: &IdentityReport) -> Vec<Self> {
        let hosts = report.refused_peers.iter().map(|peer| Self {
            name: peer.name.clone(),
            ip: peer.addr.ip().to_string(),
            reason: peer.reason.to_string(),
            is_revoked: peer.reason == Refusal::Revoked,
        });
        hosts.collect()
    }
}
