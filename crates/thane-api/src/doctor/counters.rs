//! The counters that the checks read. An agent reports many more.

use super::diagnosis::Numbers;
use super::wire_form::{Field, Section, WireForm, wire_form};

/// Selects one of the counters.
pub(super) type Counter = fn(&Counters) -> u64;

wire_form! {
    /// Counters by their metric names. A counter that the agent does not have is 0.
    struct Counters as Section {
        agent_audit_lines_dropped: u64,
        agent_handler_events_dropped: u64,
        agent_http_clients_refused: u64,
        agent_rpc_clients_refused: u64,
        agent_rpc_records_dropped: u64,
        broadcasts_pruned: u64,
        cell_merges_refused: u64,
        impersonations: u64,
        io_accept_errors: u64,
        io_packets_unsent: u64,
        io_send_errors: u64,
        kv_disk_failures: u64,
        kv_refused: u64,
        lamport_jumps_refused: u64,
        member_flaps: u64,
        member_leaves: u64,
        member_restarts: u64,
        members_refused: u64,
        merges_refused: u64,
        name_conflicts: u64,
        operator_rejected_forged: u64,
        operator_rejected_full: u64,
        operator_rejected_untrusted: u64,
        packets_dropped: u64,
        packets_forged: u64,
        packets_mislabeled: u64,
        packets_undecryptable: u64,
        pauses: u64,
        plain_streams_refused: u64,
        probes: u64,
        probes_answered_by_tcp_only: u64,
        reconnects_refused: u64,
        refutations: u64,
        streams_dialed: u64,
        streams_failed: u64,
        streams_http: u64,
        streams_refused: u64,
        streams_seed_unreachable: u64,
        streams_stalled: u64,
        streams_undecryptable: u64,
        topic_gaps: u64,
        topic_messages_evicted: u64,
        topic_posts_refused: u64,
        topic_posts_undelivered: u64,
        topic_restarts: u64,
        topic_writes_failed: u64,
        /// The period that recent counters cover.
        window_seconds: u64,
    }
}

impl Counters {
    pub(super) fn of(reported: &Numbers) -> Self {
        Self::from_wire(reported.clone().into_wire())
    }

    /// Counts the dropped packets that had the right key and label.
    pub(super) fn packets_unreadable(&self) -> u64 {
        self.packets_dropped
            .saturating_sub(self.packets_undecryptable)
            .saturating_sub(self.packets_mislabeled)
    }
}
