//! One agent's report of itself and its cluster.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use thane::{SortExt, signed_nanoseconds};
use thane_wire::rpc::{Explanation, Member, MemberStatus};

use super::counters::Counters;
use super::diagnosis::Diagnosis;

/// Maximum number of troubled members explained individually. If there are more, they probably
/// share a cause.
const EXPLAINED_MAX: usize = 8;

/// For this long after startup, an agent may still receive updates about its previous run.
const START: Duration = Duration::from_secs(30);

/// An agent's view.
#[derive(Debug, Default)]
pub struct View {
    /// The agent's RPC address.
    pub(super) rpc_addr: String,
    pub(super) members: Vec<Member>,
    pub(super) diagnosis: Diagnosis,
    /// The counters since startup.
    pub(super) total: Counters,
    /// The increase of the counters within [`Self::window`].
    pub(super) recent: Counters,
    /// The offset of its wall clock from this machine's, in milliseconds.
    pub(super) clock_ahead_ms: i64,
    /// The number of accusations that it refuted within [`START`], which were about its previous
    /// run.
    pub(super) refuted_at_start: u64,
}

impl View {
    /// Builds a view from an agent's responses.
    pub fn new(rpc_addr: &str, diagnosis: Diagnosis, mut members: Vec<Member>) -> Self {
        members.sort_indirect_by(|a, b| a.name.cmp(&b.name));
        let total = Counters::of(&diagnosis.total);
        let recent = Counters::of(&diagnosis.recent);
        Self {
            rpc_addr: rpc_addr.to_owned(),
            members,
            diagnosis,
            total,
            recent,
            ..Self::default()
        }
    }

    /// Adds the agent's explanation of its own state, which must have been fetched just now.
    pub fn add_own(&mut self, own: &Explanation) {
        let ours = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_millis();
        self.clock_ahead_ms =
            (own.now_ns / 1_000_000).saturating_sub(i64::try_from(ours).unwrap_or(i64::MAX));
        self.refuted_at_start = refuted_at_start(own, self.uptime());
    }

    /// Returns the first few members that are failed, leaving or suspect, and so need an
    /// explanation.
    pub fn troubled_members(&self) -> impl Iterator<Item = &str> {
        let is_troubled = |member: &&Member| {
            let is_unwell = member.status == MemberStatus::Failed
                || member.status == MemberStatus::Leaving
                || self.diagnosis.suspect.contains_key(&member.name);
            is_unwell && !self.failed_with_its_location(&member.name)
        };
        self.members
            .iter()
            .filter(is_troubled)
            .take(EXPLAINED_MAX)
            .map(|member| member.name.as_str())
    }

    /// Whether a member failed together with its whole location, which is a separate finding.
    pub(super) fn failed_with_its_location(&self, name: &str) -> bool {
        self.diagnosis.silent_members.contains_key(name)
    }

    /// Whether no other member is alive.
    pub(super) fn is_alone(&self) -> bool {
        self.members
            .iter()
            .filter(|member| member.status == MemberStatus::Alive)
            .count()
            < 2
    }

    /// Whether the agent has found other members, but the voters have not started their first log.
    pub fn awaits_voters(&self) -> bool {
        self.diagnosis.order.missing.is_some() && !self.is_alone()
    }

    pub fn name(&self) -> &str {
        &self.diagnosis.agent.name
    }

    /// Returns the period that the recent counters cover.
    pub(super) fn window(&self) -> Duration {
        Duration::from_secs(self.recent.window_seconds.max(1))
    }

    pub(super) fn uptime(&self) -> Duration {
        Duration::from_secs(self.diagnosis.agent.uptime_seconds.max(1))
    }
}

/// Counts the accusations that an agent refuted soon after it started, using its explanation of its
/// own state.
fn refuted_at_start(own: &Explanation, uptime: Duration) -> u64 {
    let started_ns = own.now_ns.saturating_sub(signed_nanoseconds(uptime));
    let is_early = |at_ns: i64| {
        u128::try_from(at_ns.saturating_sub(started_ns)).unwrap_or(0) <= START.as_nanos()
    };
    let early = own
        .evidence
        .iter()
        .filter(|record| record.kind == "refuted" && is_early(record.at_ns));
    early.count() as u64
}

#[cfg(test)]
mod tests {
    use thane_wire::rpc::EvidenceRecord;

    use super::*;

    #[test]
    fn accusations_at_startup_concern_the_previous_run() {
        let second = 1_000_000_000;
        let refuted = |at: i64| EvidenceRecord {
            at_ns: at * second,
            kind: "refuted".to_owned(),
            ..EvidenceRecord::default()
        };
        let evidence = vec![refuted(1000), refuted(1030), refuted(1031)];
        let own = Explanation {
            now_ns: 1100 * second,
            evidence,
            ..Explanation::default()
        };
        assert_eq!(refuted_at_start(&own, Duration::from_secs(100)), 2);
        assert_eq!(refuted_at_start(&own, Duration::from_secs(5000)), 0);
    }
}
