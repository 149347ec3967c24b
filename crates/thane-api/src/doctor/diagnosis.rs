//! The response to `diagnose`. Like `stats`, it travels as sections of strings, so that later
//! releases can extend it. The names of the fields are the keys on the wire, and must not change.

use std::collections::{BTreeMap, BTreeSet};

use thane::identity::Mode;
use thane_wire::rpc::Stats;

use super::wire_form::{Field, Section, WireForm, wire_form};

pub type Names = BTreeSet<String>;
pub type Numbers = BTreeMap<String, u64>;
pub type Texts = BTreeMap<String, String>;

wire_form! {
    /// Everything that an agent reports about itself and its cluster.
    struct Diagnosis as Stats {
        agent: Agent,
        health: Health,
        settings: Settings,
        line: Line,
        memory: Option<Memory>,
        /// Every counter since startup, by its metric name.
        total: Numbers,
        /// The increase of each counter in the last `window_seconds`, which is an entry too.
        recent: Numbers,
        /// The addresses of the members that are currently suspected.
        suspect: Texts,
        /// The members that are marked as unreachable.
        unreachable: Names,
        /// Some of the members of the previous run, if this agent has restarted while cut off from
        /// most of them.
        former_members: Names,
        /// How often members have recently failed without notice, and returned.
        flapping: Numbers,
        /// By address: why a seed counts as part of another cluster.
        foreign_seeds: Texts,
        /// The members that observe this agent.
        observers: Names,
        /// The addresses of the members that responded to our last probe only over TCP.
        tcp_only: Texts,
        /// The addresses of the members that keep responding to our probes only through other
        /// members.
        relayed_only: Texts,
        dropped: Option<DroppedPacket>,
        sealed: Option<KeyUse>,
        /// The log message for each file that cannot be written.
        files_failed: Texts,
        /// `write_ms`: how long the latest write to the data directory took, or has taken so far.
        /// `failing`: 1 while writes fail.
        disk: Numbers,
        handler_failed: Vec<HandlerFailure>,
        kv: Option<StoreNumbers>,
        /// The first keys of the store that hold a value which was set aside.
        kv_set_aside: Names,
        /// The number of parts of each counter that has hundreds.
        kv_large_counters: Numbers,
        /// The number of `resets` that deleted counters have left.
        kv_history: Numbers,
        replica_consistent: Replica,
        replica_store: Replica,
        replica_shared: Replica,
        replica_catalog: Replica,
        replica_operator: Replica,
        replica_cells: Replica,
        /// By ID: the name that a prepared query has lost to a newer query.
        replica_shadowed_queries: Texts,
        /// Operator records whose key is no longer trusted.
        records_untrusted: Names,
        /// The operator keys that this agent and each surveyed member trust, separated by spaces.
        operator_keys: Texts,
        /// Missing policies that valid tokens name.
        policies_missing: Names,
        /// The long-lived tokens that are due for renewal, and when each expires.
        tokens_expiring: Texts,
        /// The members whose wall clock is far from the others', and by how much.
        clocks_off: Texts,
        /// By join token: the number of its members that are gone, if that suggests an autoscaling
        /// group.
        identity_departed: Numbers,
        exposure: Vec<Exposed>,
        /// The key space of this agent and of the members that were surveyed, as `-http-kv` spells
        /// it.
        http_kv: Texts,
        hidden_keys: Option<HiddenKeys>,
        survey: SurveyGaps,
        /// This agent and the surveyed members, if they have a Raft log from before a recovery.
        obsolete_logs: Names,
        /// The voters that have recently had to continue without an acknowledged write.
        lost_writes: Names,
        /// The peers that this agent refuses because of their Raft logs, each with the explanation.
        other_logs: Texts,
        /// The paths of the Raft logs and replicas that this agent has set aside.
        replaced_files: Names,
        /// The Thane version of each surveyed member.
        versions: Texts,
        acl: AclPolicies,
        /// By setting: the policy in `acl` that does not exist.
        acl_missing_policies: Texts,
        /// The members that do not enforce ACLs, if any member does. Includes members that are down
        /// but may return.
        members_without_acl: Option<Names>,
        identity: Identity,
        /// This and the following sections list what `required` refuses or restricts; see
        /// `identity.rs`.
        identity_refused: Texts,
        identity_missing: Names,
        identity_unsigned: Names,
        identity_optional: Names,
        identity_hosts_revoked: Texts,
        identity_hosts_refused: Texts,
        identity_needs_voter: Names,
        identity_revoked_voters: Names,
        identity_needs_locks: Names,
        identity_store_only: Names,
        identity_gateways: Names,
        /// Why each failing health check of the agent's machine fails.
        checks_failing: Texts,
        service_failing: Vec<FailingService>,
        services: Services,
        silent_place: Vec<SilentPlace>,
        /// The location of each member that failed together with its location.
        silent_members: Texts,
        cell: Cell,
        /// By cell: live members.
        cells_live: Numbers,
        /// By silent cell: seconds since its last update.
        cells_silent: Numbers,
        /// By cell: why it did not respond to a ping.
        cells_unreachable: Texts,
        /// For how many seconds each topic has differed on other members.
        topics_differ: Numbers,
        /// By topic and member, with a space between them: the messages and the seconds by which
        /// the member is behind.
        topics_behind: Numbers,
        topics_delayed: Numbers,
        /// The `bytes` in use, if messages that must not be evicted fill the memory budget.
        topics_full: Numbers,
        /// The number of requests of each client that were recently delayed or refused.
        held_clients: Numbers,
        /// The lock for which the most clients of this agent wait, and their number.
        lock_waiters: Numbers,
        /// By upstream DNS server: 0 if it has stopped responding, and otherwise 1.
        recursors: Numbers,
        /// The cause of the longest recent step, and its milliseconds, if it was too long.
        long_steps: Numbers,
        /// Topics that lost their name to another topic, and that name.
        topics_set_aside: Texts,
        /// Members whose signing key this agent does not trust, and when that key was made.
        keys_doubted: Texts,
        /// Members that do not trust this agent's signing key.
        key_doubted_by: Names,
        order: Order,
        /// Members whose release is too old to exchange data with.
        outdated: Names,
        /// How many members have each gossip key, if encryption is on.
        keys: Numbers,
        primary_keys: Numbers,
        key_messages: Texts,
    }

    struct Agent as Section {
        name: String,
        version: String,
        addr: String,
        uptime_seconds: u64,
        wall_clock_ms: u64,
        /// The advertised address, until a member has reached it.
        unreached_addr: Option<String>,
        /// An address that the agent uses, but that its machine no longer has.
        lost_addr: Option<String>,
        /// The last address that sent an HTTP request to the gossip port.
        http_client: Option<String>,
    }

    struct Health as Section {
        health_score: u64,
        membership_queue: u64,
        intent_queue: u64,
        event_queue: u64,
        query_queue: u64,
        encrypted: bool,
        /// How many members were queried for their gossip keys.
        keys_asked: Option<u64>,
        keys_answered: Option<u64>,
        keys_failure: Option<String>,
    }

    /// The settings that are relevant to faults.
    struct Settings as Section {
        udp_buffer_size: u64,
        probe_interval_ms: u64,
        probe_timeout_ms: u64,
        tombstone_timeout_seconds: u64,
        label: String,
    }

    /// The agent's line to the other members.
    struct Line as Section {
        /// Whether the agent's own traffic has filled it.
        is_slow: bool,
        /// The delay that the traffic of other programs has recently caused.
        foreign_queue_ms: Option<u64>,
    }

    /// The limit on the agent's memory that is closest to being reached.
    struct Memory as Section {
        used_bytes: u64,
        limit_bytes: u64,
    }

    /// The last unusable packet.
    struct DroppedPacket as Section {
        from: String,
        seconds_ago: u64,
        error: String,
    }

    /// How much the current gossip key has encrypted, over how many seconds, and the key's minimum
    /// age.
    struct KeyUse as Section {
        packets: u64,
        streams: u64,
        window_seconds: u64,
        age_seconds: u64,
    }

    /// A script that has failed: when it last did, and how often.
    struct HandlerFailure as Section {
        script: String,
        failures: u64,
        seconds_ago: u64,
        ended: String,
        output: String,
        is_over: bool,
    }

    /// The status of a key-value store. `complete` and `kept` are 0 or 1.
    struct StoreNumbers as Section {
        keys: u64,
        bytes: u64,
        conflicts: u64,
        writers: u64,
        watches: u64,
        spreading: u64,
        to_come: u64,
        differs: u64,
        complete: u64,
        kept: u64,
    }

    /// A replica's freshness and usage. It includes the limits, because the agent may run a
    /// different release.
    struct Replica as Section {
        freshness: Option<String>,
        age_ms: Option<u64>,
        keys: Option<u64>,
        keys_max: Option<u64>,
        bytes: Option<u64>,
        bytes_max: Option<u64>,
        sessions: Option<u64>,
        sessions_max: Option<u64>,
        records: Option<u64>,
        records_max: Option<u64>,
        bans: Option<u64>,
        untrusted: Option<u64>,
        /// Which of the consistent keys a non-voter holds.
        partial: Option<String>,
        /// The memory in which a voter remembers what the non-voters hold.
        watched_bytes: Option<u64>,
        watched_bytes_max: Option<u64>,
        /// The voter that this agent follows, if that memory is full there.
        voter_without_room: Option<String>,
        /// `ok` or `failing`.
        disk: Option<String>,
        /// `incomplete` until a restore has finished.
        restore: Option<String>,
    }

    /// Keys that exist only in the key space that the agent does not serve.
    struct HiddenKeys as Section {
        /// The name of the key space that it serves.
        served: String,
        count: u64,
        /// Whether the agent served these keys before its setting changed.
        has_switched: bool,
    }

    /// A setting or file permission that exposes the agent.
    struct Exposed as Section {
        kind: String,
        what: String,
        remedy: String,
    }

    struct SurveyGaps as Section {
        /// The number of live members whose settings are unknown.
        skipped: u64,
        /// The number of surveyed members that select no key space. Their commands, templates and
        /// handlers use the store.
        unset: u64,
    }

    /// The policies that the settings name, if ACLs are enforced.
    struct AclPolicies as Section {
        acl_anonymous_policy: Option<String>,
        acl_dns_policy: Option<String>,
    }

    /// The agent's mode, and why it is refused.
    struct Identity as Section {
        mode: Option<Mode>,
        invalid: Option<String>,
        refused_by: Option<String>,
        refused_for: Option<String>,
    }

    /// A service that has unhealthy instances anywhere in the cluster.
    struct FailingService as Section {
        service: String,
        failing: u64,
        instances: u64,
        member: String,
        check: String,
        output: String,
        since_ms: Option<u64>,
    }

    struct Services as Section {
        /// Whether clients have registered services that are not persisted.
        lost_at_restart: Option<bool>,
        /// The truncated DNS responses since a client last used TCP.
        dns_truncations: Option<u64>,
    }

    /// A location whose members failed together.
    struct SilentPlace as Section {
        place: String,
        failed: u64,
        members: u64,
        seconds_ago: u64,
        since_ms: Option<u64>,
    }

    struct Cell as Section {
        /// False until a seed has responded.
        has_fleet: Option<bool>,
    }

    struct Order as Section {
        /// Why total order is expected but unavailable.
        missing: Option<String>,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wire_form_is_sections_of_strings() {
        let mut sections = Stats::new();
        for (section, key, value) in [
            ("agent", "uptime_seconds", "12"),
            ("exposure.0", "kind", "rpc-open"),
            ("exposure.1", "kind", "http-open"),
            ("handler_failed.1", "is_over", "true"),
            ("identity", "mode", "required"),
            ("replica_store", "bytes_max", "7"),
            ("outdated", "b", ""),
        ] {
            sections
                .entry(section.to_owned())
                .or_default()
                .insert(key.to_owned(), value.to_owned());
        }
        let again = Diagnosis::from_wire(sections.clone()).into_wire();
        for (name, section) in &sections {
            assert!(
                section
                    .iter()
                    .all(|(key, value)| again[name][key] == *value),
                "{name}: {again:?}"
            );
        }
        // The checks take the presence of these sections to mean something.
        assert!(!again.contains_key("members_without_acl") && !again.contains_key("dropped"));
    }

    #[test]
    fn unknown_and_malformed_values_are_ignored() {
        let agent = [("name", "a"), ("uptime_seconds", "soon"), ("new", "1")];
        let agent = Section::from(agent.map(|(key, value)| (key.to_owned(), value.to_owned())));
        let read = Diagnosis::from_wire(
            [
                ("new".to_owned(), agent.clone()),
                ("agent".to_owned(), agent),
            ]
            .into(),
        );
        assert_eq!(
            (read.agent.name.as_str(), read.agent.uptime_seconds),
            ("a", 0)
        );
    }
}
