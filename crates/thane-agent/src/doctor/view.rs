//! One agent's report of itself and its cluster.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use thane_wire::rpc::{Explanation, Member, Stats};

/// Maximum number of troubled members explained individually. If there are more, they probably share a cause.
const EXPLAINED_MAX: usize = 8;

/// For this long after startup, an agent may still receive updates about its previous run.
const START: Duration = Duration::from_secs(30);

/// An agent's view.
#[derive(Debug, Default)]
pub(crate) struct View {
    /// The agent's RPC address.
    pub(super) rpc_addr: String,
    pub(super) members: Vec<Member>,
    pub(super) diagnosis: Stats,
    /// The offset of its wall clock from this machine's, in milliseconds.
    pub(super) clock_ahead_ms: i64,
    /// The number of accusations that it refuted within [`START`], which were about its previous run.
    pub(super) refuted_at_start: u64,
}

impl View {
    /// Builds a view from an agent's responses.
    pub(crate) fn new(rpc_addr: &str, diagnosis: Stats, mut members: Vec<Member>) -> Self {
        members.sort_by(|a, b| a.name.cmp(&b.name));
        Self { rpc_addr: rpc_addr.to_owned(), members, diagnosis, ..Self::default() }
    }

    /// Adds the agent's explanation of its own state, which must have been fetched just now.
    pub(crate) fn add_own(&mut self, own: &Explanation) {
        let ours = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        self.clock_ahead_ms =
            (own.now_ns / 1_000_000).saturating_sub(i64::try_from(ours).unwrap_or(i64::MAX));
        self.refuted_at_start = refuted_at_start(own, self.uptime());
    }

    /// Returns the first few members that are failed, leaving or suspect, and so need an explanation.
    pub(crate) fn troubled_members(&self) -> impl Iterator<Item = &str> {
        let is_troubled = |member: &&Member| {
            let is_unwell = matches!(member.status.as_str(), "failed" | "leaving")
                || self.section("suspect").contains_key(&member.name);
            is_unwell && !self.fell_with_its_place(&member.name)
        };
        self.members.iter().filter(is_troubled).take(EXPLAINED_MAX).map(|member| member.name.as_str())
    }

    /// Whether a member failed together with its whole location, which is a separate finding.
    pub(super) fn fell_with_its_place(&self, name: &str) -> bool {
        self.section("silent_members").contains_key(name)
    }

    /// Returns the numbered sections with this name.
    pub(super) fn sections(&self, name: &str) -> impl Iterator<Item = &BTreeMap<String, String>> {
        let is_meant = move |(section, _): &(&String, _)| {
            section.strip_prefix(name).is_some_and(|rest| rest.starts_with('.'))
        };
        self.diagnosis.iter().filter(is_meant).map(|(_, values)| values)
    }

    pub(crate) fn name(&self) -> &str {
        self.text("agent", "name")
    }

    /// Returns a section of the diagnosis, which is empty if the agent did not send it.
    pub(super) fn section(&self, section: &str) -> &BTreeMap<String, String> {
        static NONE: BTreeMap<String, String> = BTreeMap::new();
        self.diagnosis.get(section).unwrap_or(&NONE)
    }

    /// Returns a value, which is empty if the agent did not send it.
    pub(super) fn text(&self, section: &str, key: &str) -> &str {
        self.section(section).get(key).map_or("", String::as_str)
    }

    /// Returns a number, which is 0 if the agent did not send it.
    pub(super) fn number(&self, section: &str, key: &str) -> u64 {
        self.text(section, key).parse().unwrap_or(0)
    }

    /// Returns the period that the recent counters cover.
    pub(super) fn window(&self) -> Duration {
        Duration::from_secs(self.number("recent", "window_seconds"))
    }

    pub(super) fn uptime(&self) -> Duration {
        Duration::from_secs(self.number("agent", "uptime_seconds"))
    }

    /// Whether gossip encryption is enabled.
    pub(super) fn is_encrypted(&self) -> bool {
        self.text("health", "encrypted") == "true"
    }
}

/// Counts the accusations that an agent refuted soon after it started, using its explanation of its own state.
fn refuted_at_start(own: &Explanation, uptime: Duration) -> u64 {
    let started_ns = own.now_ns.saturating_sub(i64::try_from(uptime.as_nanos()).unwrap_or(i64::MAX));
    let is_early =
        |at_ns: i64| u128::try_from(at_ns.saturating_sub(started_ns)).unwrap_or(0) <= START.as_nanos();
    let early = own.evidence.iter().filter(|record| record.kind == "refuted" && is_early(record.at_ns));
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
        let own = Explanation { now_ns: 1100 * second, evidence, ..Explanation::default() };
        assert_eq!(refuted_at_start(&own, Duration::from_secs(100)), 2);
        assert_eq!(refuted_at_start(&own, Duration::from_secs(5000)), 0);
    }
}
