//! Metrics of member identities.

use thane::identity::{IdentityCounters, IdentityReport, Mode, Standing};

use super::text::Text;

/// The help of each counter of the core that is exported.
const COUNTERS: [(&str, &str); 15] = [
    ("handshakes", "Completed handshakes with other members."),
    (
        "handshakes_failed",
        "Handshakes that failed, timed out or had to make room for newer ones.",
    ),
    (
        "peers_refused",
        "Peers whose credential this agent has refused.",
    ),
    (
        "refused_by_peers",
        "Times that a peer has refused this agent's credential.",
    ),
    (
        "plain_streams_refused",
        "Connections that were refused because they did not use TLS.",
    ),
    (
        "plain_packets_refused",
        "Packets that were dropped because they were not authenticated.",
    ),
    (
        "packets_unknown_key",
        "Packets for a key that this agent does not have, which is normal just after a restart.",
    ),
    ("packets_forged", "Packets that failed authentication."),
    (
        "packets_replayed",
        "Authentic packets that had arrived before, or were too old.",
    ),
    (
        "packets_without_keys",
        "Outgoing packets that were dropped because no handshake with the member had finished.",
    ),
    (
        "announcements_refused",
        "Announcements of members that had no valid signature.",
    ),
    (
        "accusations_ignored",
        "Accusations that were ignored because the member had never signed their incarnation.",
    ),
    (
        "impersonations",
        "Messages that named a sender other than the authenticated one.",
    ),
    (
        "members_expelled",
        "Members that were removed because their identity is no longer valid.",
    ),
    (
        "fallbacks",
        "Connections that were retried with the other protocol, during a migration.",
    ),
];

/// The values of the gauges.
#[derive(Debug, Default)]
pub(super) struct State {
    is_required: bool,
    is_refused: bool,
    /// The number of members that have not left, and have no valid identity.
    unverified: u64,
    revoked: u64,
}

impl State {
    pub(super) fn of(report: &IdentityReport) -> Self {
        let present = report
            .members
            .iter()
            .filter(|member| member.status != thane::Status::Left);
        Self {
            is_required: report.mode == Mode::Required,
            is_refused: report.own_refusal.is_some() || report.last_refusal.is_some(),
            unverified: present
                .filter(|member| !matches!(member.standing, Standing::Valid { .. }))
                .count() as u64,
            revoked: report.revoked.len() as u64,
        }
    }
}

pub(super) fn write(text: &mut Text, state: &State, counters: &IdentityCounters) {
    for (name, help, value) in [
        (
            "thane_identity_required",
            "1 if this agent requires identities, 0 if they are optional.",
            state.is_required.into(),
        ),
        (
            "thane_identity_refused",
            "1 if this agent's identity is invalid or a peer refuses it, otherwise 0.",
            state.is_refused.into(),
        ),
        (
            "thane_identity_unverified_members",
            "Members that have not left, and have no valid identity.",
            state.unverified,
        ),
        (
            "thane_identity_revoked_members",
            "Member keys that have been revoked.",
            state.revoked,
        ),
    ] {
        text.gauge(name, help, value);
    }
    for (name, value) in counters.named() {
        if let Some((_, help)) = COUNTERS.iter().find(|(known, _)| *known == name) {
            text.counter(&format!("thane_identity_{name}_total"), help, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_counter_of_the_core_is_exported() {
        let counters = IdentityCounters::default();
        assert_eq!(
            counters.named().map(|(name, _)| name).collect::<Vec<_>>(),
            COUNTERS.map(|(name, _)| name)
        );
    }
}
