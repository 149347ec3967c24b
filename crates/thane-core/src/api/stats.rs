//! Node statistics and counters.

/// A node's statistics at one point in time. (Serf: `serf.go`, Stats.)
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Stats {
    /// Known members in any status, including this node.
    pub members: usize,
    /// Members that the failure detector considers alive or suspect, including this node.
    pub live: usize,
    /// Live members that are suspect.
    pub suspect: usize,
    /// Members that have failed.
    pub failed: usize,
    /// Members that have left.
    pub left: usize,
    /// Lifeguard's local health: 0 is healthy.
    pub health_score: u32,
    /// Next Lamport time for an intent.
    pub member_time: u64,
    /// Next Lamport time for a user event.
    pub event_time: u64,
    /// Next Lamport time for a query.
    pub query_time: u64,
    /// Membership statements waiting to be gossiped.
    pub membership_queue: usize,
    /// Intents waiting to be gossiped.
    pub intent_queue: usize,
    /// User events waiting to be gossiped, or for another member to confirm them.
    pub event_queue: usize,
    /// Queries waiting to be gossiped.
    pub query_queue: usize,
    /// The size of this node's whole state in the last exchange, in bytes; 0 before the first.
    pub local_state_bytes: usize,
    /// Whether outgoing messages are encrypted.
    pub encrypted: bool,
    /// The number of times that this node's coordinate became unusable and was reset; `None` if
    /// coordinates are off.
    pub coordinate_resets: Option<u64>,
}

macro_rules! counters {
    ($($(#[doc = $doc:literal])+ $name:ident),* $(,)?) => {
        /// Monotonic counters, accumulated since the node started.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
        #[non_exhaustive]
        pub struct Counters {
            $($(#[doc = $doc])+ pub $name: u64,)*
        }

        impl Counters {
            /// All counters by name, in a fixed order, for metrics and tests.
            pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> {
                [$((stringify!($name), self.$name)),*].into_iter()
            }

            /// Returns the documentation of each counter as a single line, in the order of
            /// [`Counters::iter`].
            pub fn descriptions() -> impl Iterator<Item = &'static str> {
                [$(concat!($($doc),+)),*].into_iter().map(str::trim)
            }
        }
    };
}

// These comments are also the help texts of the metrics, so each must make sense on its own.
counters! {
    /// UDP packets sent.
    packets_sent,
    /// Bytes of UDP packets sent.
    packet_bytes_sent,
    /// Packets that were sent over TCP, because UDP does not reach their receiver.
    packets_tunneled,
    /// UDP packets that were sent encrypted.
    packets_sealed,
    /// UDP packets received.
    packets_received,
    /// Bytes of UDP packets received.
    packet_bytes_received,
    /// Received packets, or parts of packets, that were dropped as unusable.
    packets_dropped,
    /// Packets dropped because no installed key decrypts them, or because they were not encrypted.
    packets_undecryptable,
    /// Packets dropped because their cluster label differs from this node's.
    packets_mislabeled,
    /// Messages dropped as malformed or invalid, or because this member's data was refused.
    messages_dropped,
    /// Outgoing TCP streams opened.
    streams_dialed,
    /// Incoming TCP streams accepted.
    streams_accepted,
    /// Incoming TCP streams rejected because too many were open.
    streams_refused,
    /// TCP streams that failed, in either direction. Streams that only carry a ping are not
    /// counted.
    streams_failed,
    /// TCP streams that failed because the peer shares no key with this node, or does not encrypt.
    streams_undecryptable,
    /// TCP streams for a join that failed to connect, as to a seed that is not running yet.
    streams_seed_unreachable,
    /// TCP streams for a join or a state exchange that connected, and then stalled.
    streams_stalled,
    /// HTTP requests that were sent to the gossip port.
    streams_http,
    /// TCP pings that got no response. A refused connection counts as a response from the host.
    tcp_pings_failed,
    /// TCP streams on which this node sent encrypted data.
    streams_sealed,
    /// Bytes written to TCP streams.
    stream_bytes_sent,
    /// Bytes read from TCP streams.
    stream_bytes_received,
    /// Gossip rounds, including rounds with nothing to send.
    gossip_rounds,
    /// Failure detector probes started.
    probes,
    /// Probes that were acknowledged directly, indirectly or over TCP.
    probes_answered,
    /// Probes that were not acknowledged.
    probes_failed,
    /// Probes that were acknowledged only over TCP, which suggests that UDP is blocked.
    probes_answered_by_tcp_only,
    /// Unscheduled checks of a member that was accused or refused a connection.
    looks,
    /// Unscheduled checks that found the member alive.
    looks_answered,
    /// Unscheduled checks that were skipped, or ran without a TCP connection, because too many were
    /// in progress.
    looks_over_limit,
    /// Members declared failed because they refused connections.
    verdicts_by_refusal,
    /// Members declared failed because several peers got no response from them.
    verdicts_by_silence,
    /// Heartbeats of observed members that did not arrive in time.
    heartbeats_missed,
    /// Times that a member was marked unreachable, by this node or by another member.
    members_marked_unreachable,
    /// Unreachable marks that expired because no member suspected the marked member.
    marks_expired,
    /// Times that this node switched to another address of a member after the previous one stopped
    /// responding.
    ways_changed,
    /// Reports that a member responds only intermittently, counted once per reporter.
    complaints,
    /// Members reported as failed, or kept failed after they returned, because they respond only
    /// intermittently.
    unsteady_verdicts,
    /// Unscheduled gossip rounds for urgent updates.
    extra_gossip_rounds,
    /// Times that packets were sent between gossip rounds because many user events or queries were
    /// queued.
    rushes,
    /// Unscheduled state exchanges started to fetch missing user events.
    missing_events_asked_for,
    /// Unscheduled state exchanges started because many members were new to each other.
    extra_push_pulls,
    /// Pings relayed on behalf of other members.
    indirect_probes_relayed,
    /// Accusations against this node that it refuted.
    refutations,
    /// Suspicions that timed out, so that the member was declared failed.
    suspicions_expired,
    /// Suspicions that timed out with fewer confirmations than expected.
    suspicions_expired_unconfirmed,
    /// State exchanges (push/pull) completed.
    push_pulls,
    /// State exchanges started by this node that ended after the digest because both sides had the
    /// same state.
    push_pulls_same,
    /// Alive messages that were applied to the member list.
    alive_accepted,
    /// Suspect messages that were applied to the member list.
    suspect_accepted,
    /// Dead messages that were applied to the member list.
    dead_accepted,
    /// Alive messages that claimed a known member's name for a different address.
    name_conflicts,
    /// Times that this node reclaimed its name from an address that no longer responded.
    names_taken_over,
    /// Times that this node announced a new address while it was running.
    address_changes,
    /// Reconnections that were abandoned because the peer belongs to another cluster.
    reconnects_refused,
    /// Members rejected for an unusable address, incompatible versions, an application rule or the
    /// member limit.
    members_refused,
    /// State exchanges rejected by the application, or because of another cluster's data.
    merges_refused,
    /// Times that this process was paused long enough to distrust its own timeouts.
    pauses,
    /// New join and leave intents accepted.
    intents_accepted,
    /// Attempts to send a user event or query that were deferred because the members could not
    /// accept it yet.
    messages_put_off,
    /// New messages accepted by layers, such as topics and the store.
    layer_messages,
    /// Duplicate messages received for layers.
    layer_messages_again,
    /// New topic messages accepted, including this node's own.
    topic_posts_taken,
    /// Copies of topic posts sent by gossip or through feeds, not counting offers.
    topic_posts_sent,
    /// Topic posts received through anti-entropy instead of gossip.
    topic_posts_caught_up,
    /// Duplicate topic posts received.
    topic_posts_again,
    /// Topic posts rejected because their token did not match.
    topic_posts_refused,
    /// Topic posts dropped because their signing key is not trusted.
    topic_posts_doubted,
    /// Times that messages in a topic were skipped because no member could supply them.
    topic_gaps,
    /// Times that this node could not accept a topic or its messages, for example because a signing
    /// key is missing.
    topic_posts_undelivered,
    /// Publishers that topics have forgotten, some time after their last message was trimmed.
    topic_publishers_forgotten,
    /// Absent members whose signing keys were forgotten.
    topic_keys_forgotten,
    /// Times that this node started a topic over from its peers after a long absence.
    topic_restarts,
    /// Failed attempts to persist topics to disk.
    topic_writes_failed,
    /// Topic messages evicted within their retention, to stay within the memory budget.
    topic_messages_evicted,
    /// Times that this node fell behind in a topic, and turned to another member for its messages.
    topic_source_changes,
    /// New changes applied to the store, including this node's own.
    kv_changes_taken,
    /// Copies of store changes sent by gossip, not counting notices.
    kv_changes_sent,
    /// Store writes received through anti-entropy instead of gossip.
    kv_changes_caught_up,
    /// Store values dropped because one key had too many concurrent writes.
    kv_conflicts_dropped,
    /// Writes from other members rejected because the store is far over its capacity.
    kv_refused,
    /// Store writes that were set aside, because Thane 0.1.1 did not record whether they were
    /// deleted.
    kv_writes_outdated,
    /// Times that this member took a new writer identity because its previous one was used twice.
    kv_identities_renewed,
    /// Failed attempts to persist the store to disk.
    kv_disk_failures,
    /// Members and member lists rejected because they belong to another cell.
    cell_merges_refused,
    /// Packets from unknown addresses whose gossip was ignored because it may come from another
    /// cell.
    cell_packets_quarantined,
    /// Times that this node wrote its cell's summary to the directory.
    cell_summaries_written,
    /// Anti-entropy rounds for the shared store that this node started with other cells.
    cell_comparisons,
    /// Requests sent to other cells.
    cell_calls,
    /// Requests to other cells that got no response.
    cell_calls_unanswered,
    /// Requests from other cells that this node executed.
    cell_calls_served,
    /// Read requests to other cells that were sent again because their link stalled or broke.
    cell_calls_repeated,
    /// Links that this node opened to other cells or to its gateways.
    cell_links_opened,
    /// Links opened by this node that broke or stopped responding.
    cell_links_broken,
    /// Streams and calls from other cells rejected because this node was busy, not ready, or in
    /// another cell or fleet.
    cell_streams_refused,
    /// Times that a quarter of the cell failed within ten seconds.
    cell_mass_failures,
    /// New changes applied to the service catalog, including this node's own.
    services_changes_taken,
    /// Copies of service changes sent by gossip, not counting offers.
    services_changes_sent,
    /// Service records received through anti-entropy instead of gossip.
    services_changes_caught_up,
    /// Service changes from other members rejected because the catalog is far over its capacity.
    services_refused,
    /// Times that this node refuted services that other members wrongly attributed to it.
    services_refutations,
    /// Failed attempts to persist this node's services to disk.
    services_disk_failures,
    /// User events delivered to subscribers.
    user_events_delivered,
    /// Duplicate user events received.
    user_events_duplicate,
    /// User events dropped because they were too old to check for duplicates.
    user_events_too_old,
    /// User events dropped because they predate a join without replay, their Lamport time was evicted,
    /// or they were late and a newer event had replaced them.
    user_events_unwanted,
    /// User events that this member sent again because other members mistook them for old events.
    user_events_sent_again,
    /// Lamport times evicted from the user event buffer because it used too much memory.
    user_event_times_given_up,
    /// User events that never arrived and can no longer be fetched, estimated from gaps in their
    /// numbers and Lamport times.
    user_events_missed,
    /// New queries accepted.
    queries_accepted,
    /// Queries dropped because they were too old to check for duplicates, or predate a join.
    queries_too_old,
    /// Delivered queries that were evicted for newer queries before this node responded.
    queries_given_up,
    /// Responses and acks received for queries that had ended or were unknown.
    query_responses_late,
    /// Acks received for this node's queries.
    query_acks,
    /// Responses received for this node's queries.
    query_responses,
    /// Query acks that were duplicates or had not been requested.
    query_acks_duplicate,
    /// Duplicate query responses received.
    query_responses_duplicate,
    /// Acks and responses from unknown members dropped because their query had too many.
    query_responses_over_limit,
    /// Query responses and acks sent.
    query_responses_sent,
    /// Messages relayed on behalf of other members.
    relayed,
    /// Relay requests rejected.
    relays_refused,
    /// Broadcasts dropped because a queue was full.
    broadcasts_pruned,
    /// Lamport times rejected for being too far ahead.
    lamport_jumps_refused,
    /// Intents about unknown members dropped because too many were buffered.
    recent_intents_dropped,
    /// Reaped members that this node stopped trying to reach, because they left or another member
    /// has their address.
    lost_given_up,
    /// Members that failed or left, and returned within the flap timeout.
    member_flaps,
    /// Members that left the cluster.
    member_leaves,
    /// Network coordinates and round-trip times rejected as invalid.
    coordinate_rejected,
    /// Round trips that were too short for the clock to measure.
    coordinate_zero_rtt,
    /// Ack payloads whose network coordinate could not be decoded.
    coordinate_unreadable,
    /// Log notices suppressed by the rate limit.
    notices_suppressed,
}
