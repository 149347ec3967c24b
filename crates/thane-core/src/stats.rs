//! Numbers about a node.

/// A reading of a node's numbers. (Serf: `serf.go`, Stats.)
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Stats {
    /// Members known, in any status, this node included.
    pub members: usize,
    /// Members alive or suspect for the failure detector, this node included.
    pub live: usize,
    /// Of them, those that are suspect.
    pub suspect: usize,
    /// Members failed.
    pub failed: usize,
    /// Members that left.
    pub left: usize,
    /// Lifeguard's local health: 0 is healthy.
    pub health_score: u32,
    /// Next Lamport time for an intent.
    pub member_time: u64,
    /// Next Lamport time for a user event.
    pub event_time: u64,
    /// Next Lamport time for a query.
    pub query_time: u64,
    /// Statements about members waiting to be gossiped.
    pub membership_queue: usize,
    /// Intents waiting to be gossiped.
    pub intent_queue: usize,
    /// User events waiting to be gossiped.
    pub event_queue: usize,
    /// Queries waiting to be gossiped.
    pub query_queue: usize,
    /// The size of this node's whole state in the last exchange, in bytes; 0 before the first.
    pub local_state_bytes: usize,
    /// Whether outgoing messages are encrypted.
    pub encrypted: bool,
    /// The number of times that this node's coordinate became unusable and was reset; `None` if coordinates are off.
    pub coordinate_resets: Option<u64>,
}

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident),* $(,)?) => {
        /// Counts since the node started. Each only grows.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
        #[non_exhaustive]
        pub struct Counters {
            $($(#[$doc])* pub $name: u64,)*
        }

        impl Counters {
            /// All counters by name, in a fixed order, for metrics and tests.
            pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> {
                [$((stringify!($name), self.$name)),*].into_iter()
            }
        }
    };
}

counters! {
    /// UDP packets sent.
    packets_sent,
    /// Bytes of UDP packets sent.
    packet_bytes_sent,
    /// UDP packets sent that were encrypted.
    packets_sealed,
    /// UDP packets received.
    packets_received,
    /// Bytes of UDP packets received.
    packet_bytes_received,
    /// Packets, or parts of packets, that could not be used.
    packets_dropped,
    /// Of them, those that no key of this node opens, or that are not encrypted although they should be.
    packets_undecryptable,
    /// Of them, those with another label than this node's.
    packets_mislabeled,
    /// Messages that could not be read or made no sense.
    messages_dropped,
    /// Streams that this node has opened.
    streams_dialed,
    /// Streams accepted.
    streams_accepted,
    /// Streams refused because too many were open.
    streams_refused,
    /// Streams that failed, in both directions, except those that only carry a ping.
    streams_failed,
    /// Of them, those whose peer has no common key, or does not encrypt while this node does.
    streams_undecryptable,
    /// Pings over TCP without an answer, of probes and of direct checks. A refused connection is an answer of the
    /// machine.
    tcp_pings_failed,
    /// Streams written to that were encrypted.
    streams_sealed,
    /// Bytes written to streams.
    stream_bytes_sent,
    /// Bytes read from streams.
    stream_bytes_received,
    /// Rounds of gossip, including those without anything to send.
    gossip_rounds,
    /// Probes begun.
    probes,
    /// Probes answered in any way.
    probes_answered,
    /// Probes without an answer.
    probes_failed,
    /// Probes answered only over TCP.
    probes_answered_by_tcp_only,
    /// Looks at members out of turn: those that were accused, refused a connection or were silent as relays, and some by chance.
    looks,
    /// Of them, those that found the member alive.
    looks_answered,
    /// Looks that were not begun, and tries of looks without a connection, because too many were under way.
    looks_over_limit,
    /// Members declared failed because they refused connections.
    verdicts_by_refusal,
    /// Members declared failed because several found them silent.
    verdicts_by_silence,
    /// Members that were silent at one of their addresses and are reached at another since.
    ways_changed,
    /// Complaints of members that answer only now and then, each complainer's once.
    complaints,
    /// Members reported as failed, or still failed although they are back, because they answer only now and then.
    unsteady_verdicts,
    /// Rounds of gossip between the regular ones, for urgent news.
    extra_gossip_rounds,
    /// Times that packets went out between the rounds of gossip, because many user events or queries waited.
    rushes,
    /// Exchanges of state out of turn, because user events were missing.
    missing_events_asked_for,
    /// Exchanges of state out of turn, because many were new to each other.
    extra_push_pulls,
    /// Pings relayed for others.
    indirect_probes_relayed,
    /// Accusations against this node that it has refuted.
    refutations,
    /// Suspicions that ran out.
    suspicions_expired,
    /// Suspicions that ran out with fewer confirmations than hoped for.
    suspicions_expired_unconfirmed,
    /// State exchanges completed.
    push_pulls,
    /// Of those that this node has begun, the ones that ended with a digest, since both sides had the same state.
    push_pulls_same,
    /// Alive messages acted on.
    alive_accepted,
    /// Suspect messages acted on.
    suspect_accepted,
    /// Dead messages acted on.
    dead_accepted,
    /// Alive messages about a known name at another address.
    name_conflicts,
    /// Times that this node has taken over its name from another address, at which no member answered to it any more.
    names_taken_over,
    /// Members refused for an unusable address or versions, by the application, and members over the limit.
    members_refused,
    /// State exchanges that the application did not admit.
    merges_refused,
    /// Times this node was paused for so long that it doubted itself first.
    pauses,
    /// Intents accepted as news.
    intents_accepted,
    /// User events and queries of this node that were put off because the members could not take them yet. Each
    /// attempt counts.
    messages_put_off,
    /// Messages that layers took as news.
    layer_messages,
    /// Messages of layers that had come before.
    layer_messages_again,
    /// New messages to topics, including those of this node.
    topic_posts_taken,
    /// Posts to topics that were sent in packets, each copy counted. Offers are not.
    topic_posts_sent,
    /// Posts to topics that came when members compared what they have. The others came by gossip.
    topic_posts_caught_up,
    /// Posts to topics that had come before.
    topic_posts_again,
    /// Posts to topics whose token did not fit.
    topic_posts_refused,
    /// Posts to topics that were signed with a key that is not trusted.
    topic_posts_doubted,
    /// Times that messages to a topic were skipped, because no member had them.
    topic_gaps,
    /// Times that the disk did not take what topics keep.
    topic_writes_failed,
    /// New changes to the store, including those of this node.
    kv_changes_taken,
    /// Changes to the store that were sent in packets, each copy counted. Notices are not.
    kv_changes_sent,
    /// Writes to the store that came when members compared what they have. The others came by gossip.
    kv_changes_caught_up,
    /// Values that were dropped because too many were written to one key without knowledge of each other.
    kv_conflicts_dropped,
    /// Writes of others that were left out because the store has far too much.
    kv_refused,
    /// Writers that were given up because there were too many.
    kv_writers_given_up,
    /// Times that this member took a new identity as a writer, because its old one was used twice.
    kv_identities_renewed,
    /// Times that the disk did not take what the store keeps.
    kv_disk_failures,
    /// Members and lists of other cells that were refused.
    cell_merges_refused,
    /// Packets from unknown addresses whose gossip was ignored, since it may be another cell's.
    cell_packets_quarantined,
    /// Times that this node wrote the summary of its cell.
    cell_summaries_written,
    /// Comparisons of the shared store with other cells that this node began.
    cell_comparisons,
    /// Calls to other cells.
    cell_calls,
    /// Calls to other cells that got no answer.
    cell_calls_unanswered,
    /// Calls of other cells that this node executed.
    cell_calls_served,
    /// Streams of other cells that were refused: too many, or meant for another cell or fleet.
    cell_streams_refused,
    /// Times that a quarter of the cell failed within ten seconds.
    cell_mass_failures,
    /// New changes of services, including those of this node.
    services_changes_taken,
    /// Changes of services that were sent in packets, each copy counted. Offers are not.
    services_changes_sent,
    /// Records of services that came when members compared what they have. The others came by gossip.
    services_changes_caught_up,
    /// Changes of services of others that were left out because there are far too many.
    services_refused,
    /// Times that others knew services of this node that it does not have, and that it refuted.
    services_refutations,
    /// Times that the disk did not take the services of this node.
    services_disk_failures,
    /// User events delivered.
    user_events_delivered,
    /// User events seen before.
    user_events_duplicate,
    /// User events that were too old to detect duplicates.
    user_events_too_old,
    /// User events from before what is wanted: declined as history, or of a time that was given up.
    user_events_unwanted,
    /// User events of this member that others took for old ones, and that were sent again.
    user_events_sent_again,
    /// Lamport times of user events that were given up because the remembered events took too many bytes.
    user_event_times_given_up,
    /// Queries accepted as news.
    queries_accepted,
    /// Queries that were too old to detect duplicates, or from before a join.
    queries_too_old,
    /// Delivered queries given up for newer ones before they were answered.
    queries_given_up,
    /// Responses and acks to queries that were over or unknown.
    query_responses_late,
    /// Acks to queries of this node.
    query_acks,
    /// Responses to queries of this node.
    query_responses,
    /// Acks that came twice, or unasked.
    query_acks_duplicate,
    /// Responses that came twice.
    query_responses_duplicate,
    /// Acks and responses of unknown members dropped because their query had too many of them.
    query_responses_over_limit,
    /// Query responses and acks sent.
    query_responses_sent,
    /// Messages passed on for others.
    relayed,
    /// Relay requests refused.
    relays_refused,
    /// Broadcasts dropped because a queue was full.
    broadcasts_pruned,
    /// Lamport times refused for jumping too far ahead.
    lamport_jumps_refused,
    /// Intents about unknown members dropped because too many were remembered.
    recent_intents_dropped,
    /// Members that had failed and were forgotten, and are no longer looked for: they have left, or another member
    /// has their address.
    lost_given_up,
    /// Members that failed or left and came back within the flap timeout.
    member_flaps,
    /// Coordinates and round trips that were refused.
    coordinate_rejected,
    /// Round trips too short for the clock to see.
    coordinate_zero_rtt,
    /// Payloads of acks that could not be read, for example of another version.
    coordinate_unreadable,
    /// Notices left out by the rate limit.
    notices_suppressed,
}
