//! The table of configuration keys, with the type, merge rule, flag, default and help text of each.
//! Flags, help and file decoding are all driven by this table. (Serf: `config.go`, type `Config`,
//! and `MergeConfig`.)

/// The type of a key, which also determines how sources are merged. An empty value, zero or `null`
/// changes nothing. A later value replaces an earlier one, except where noted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// A string.
    Text,
    /// Addresses, as one comma-separated string or as a list of strings. A later source replaces
    /// all of them.
    Addresses,
    /// A secret string, which is omitted from messages.
    Secret,
    /// A boolean that a later source can turn on but not off.
    Bool,
    /// A boolean for which the last source that sets it wins.
    Switch,
    /// An integer.
    Int,
    /// An integer for which negative values are ignored, like zero.
    PositiveInt,
    /// A duration in Go's syntax.
    Duration,
    /// A list of strings. Later sources append to it, unless it is one of the [`REPLACED_LISTS`].
    List,
    /// A map of strings. Later sources override individual entries.
    Map,
    /// A boolean that both Serf and Thane accept and ignore.
    Ignored,
}

/// How a flag's value maps to the value of its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    /// Unchanged.
    Same,
    /// Negated.
    Opposite,
    /// One `KEY=VALUE` pair per occurrence of the flag.
    Pairs,
}

/// The section of the help that lists a flag. Sections appear in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Topic {
    Node,
    Network,
    Joining,
    Encryption,
    Handlers,
    Storage,
    Apis,
    Services,
    Cells,
    Gossip,
    Diagnostics,
}

impl Topic {
    pub(super) fn heading(self) -> &'static str {
        match self {
            Self::Node => "Node",
            Self::Network => "Network",
            Self::Joining => "Joining a cluster",
            Self::Encryption => "Encryption",
            Self::Handlers => "Event handlers",
            Self::Storage => "Storage and Raft",
            Self::Apis => "RPC and HTTP",
            Self::Services => "Services and DNS",
            Self::Cells => "Cells",
            Self::Gossip => "Gossip and failure detection",
            Self::Diagnostics => "Logs and diagnostics",
        }
    }
}

/// The flag of a key.
#[derive(Debug, Clone, Copy)]
pub(super) struct Flag {
    pub(super) name: &'static str,
    pub(super) form: Form,
    pub(super) topic: Topic,
}

/// A configuration key.
#[derive(Debug, Clone, Copy)]
pub(super) struct Key {
    /// The name, prefixed with `GROUP.` if the key is in a group.
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    pub(super) flag: Option<Flag>,
    /// Aliases for the key: its names in earlier Serf releases, and in Consul's similar
    /// configuration files.
    pub(super) also: &'static [&'static str],
    /// The default as a user would write it, or empty if there is none.
    pub(super) default: &'static str,
    /// Whether a zero duration overrides an earlier value. This is false for Serf's keys.
    pub(super) zero_counts: bool,
    /// Whether a reload applies the key to a running agent.
    pub(super) reloads: bool,
    pub(super) help: &'static str,
}

impl Key {
    const fn new(name: &'static str, kind: Kind, help: &'static str) -> Self {
        Self {
            name,
            kind,
            flag: None,
            also: &[],
            default: "",
            zero_counts: false,
            reloads: false,
            help,
        }
    }

    const fn flag(self, topic: Topic, name: &'static str) -> Self {
        self.flag_as(topic, name, Form::Same)
    }

    const fn flag_as(mut self, topic: Topic, name: &'static str, form: Form) -> Self {
        self.flag = Some(Flag { name, form, topic });
        self
    }

    const fn also(mut self, also: &'static [&'static str]) -> Self {
        self.also = also;
        self
    }

    const fn default(mut self, default: &'static str) -> Self {
        self.default = default;
        self
    }

    const fn zero_counts(mut self) -> Self {
        self.zero_counts = true;
        self
    }

    const fn reloads(mut self) -> Self {
        self.reloads = true;
        self
    }
}

/// Keys that enable encryption. Their presence alone shows that the user wants encryption.
pub(super) const ENCRYPTION: [&str; 2] = ["encrypt_key", "keyring_file"];

/// Lists that a later source replaces, because their elements only make sense together.
pub(super) const REPLACED_LISTS: [&str; 1] = ["voters"];

/// Looks up a key by name.
///
/// # Panics
/// If there is no such key. Callers pass constants, so that would be a bug.
pub(super) fn key(name: &str) -> &'static Key {
    KEYS.iter()
        .find(|key| key.name == name)
        .unwrap_or_else(|| panic!("no key {name} is defined"))
}

/// All keys, in the order in which the help lists them within each [`Topic`].
pub(super) const KEYS: &[Key] = &[
    Key::new(
        "node_name",
        Kind::Text,
        "Name of this node, which must be unique in the cluster. Defaults to the hostname.",
    )
    .flag(Topic::Node, "node"),
    Key::new(
        "bind",
        Kind::Text,
        "Address to listen on for gossip, as HOST or HOST:PORT. The port defaults to 7946. HOST \
         can also be a network or an interface.",
    )
    .flag(Topic::Network, "bind")
    .also(&["bind_addr", "bind_address"])
    .default("0.0.0.0"),
    Key::new("interface", Kind::Text, "Network interface to listen on.")
        .flag(Topic::Network, "iface"),
    Key::new(
        "advertise",
        Kind::Text,
        "Address that other members use to reach this node, if it differs from -bind. The port \
         defaults to 7946. Can also be a network (10.0.0.0/8) or an interface (eth1) on which this \
         machine has an address.",
    )
    .flag(Topic::Network, "advertise")
    .also(&["advertise_addr", "advertise_address"]),
    Key::new(
        "advertise_networks",
        Kind::List,
        "Network that this node is on, as NAME=ADDRESS, or NAME to use the advertised address. \
         Members on a network with the same name use that address; all others use the advertised \
         address.",
    )
    .flag(Topic::Network, "advertise-network"),
    Key::new(
        "label",
        Kind::Text,
        "Name of the cluster, up to 255 bytes. Members reject all traffic with a different label.",
    )
    .flag(Topic::Network, "label"),
    Key::new(
        "rpc_addr",
        Kind::Text,
        "Address to serve RPC on, as HOST:PORT or unix:///PATH. The other thane commands connect \
         to it.",
    )
    .flag(Topic::Apis, "rpc-addr")
    .also(&["rpc_address", "client_addr"])
    .default("127.0.0.1:7373"),
    Key::new(
        "rpc_auth",
        Kind::Secret,
        "Token that RPC and HTTP clients must present. With acl, it is the root token.",
    )
    .also(&["rpc_auth_key", "rpc_auth_token", "rpc_token"])
    .reloads(),
    Key::new(
        "acl",
        Kind::Bool,
        "Enforce the policies of clients' tokens. Requires operator public keys and -data-dir.",
    )
    .flag(Topic::Apis, "acl"),
    Key::new(
        "acl_anonymous_policy",
        Kind::Text,
        "Policy for requests without a token. By default, they are refused.",
    )
    .flag(Topic::Apis, "acl-anonymous-policy")
    .reloads(),
    Key::new(
        "acl_dns_policy",
        Kind::Text,
        "Policy that decides which services and nodes DNS serves.",
    )
    .flag(Topic::Apis, "acl-dns-policy")
    .default("discovery")
    .reloads(),
    Key::new(
        "audit_log",
        Kind::Text,
        "File that records refused requests, changes and anonymous requests.",
    )
    .flag(Topic::Apis, "audit-log")
    .reloads(),
    Key::new(
        "operator_public_keys",
        Kind::List,
        "Public key from 'thane operator keygen'. The agent replicates the policies and tokens \
         that it signs.",
    )
    .flag(Topic::Apis, "operator-public-keys")
    .reloads(),
    Key::new(
        "operator_records",
        Kind::List,
        "Signed record in base64 that the agent starts with, such as the administrator's token \
         from 'thane init'.",
    ),
    Key::new(
        "start_join",
        Kind::List,
        "Address or DNS name of a member to join at startup. The agent exits if no member \
         responds.",
    )
    .flag(Topic::Joining, "join"),
    Key::new(
        "retry_join",
        Kind::List,
        "Like -join, but retries until it succeeds. Names are resolved again on each attempt. \
         'exec=COMMAND' joins the addresses that the command prints.",
    )
    .flag(Topic::Joining, "retry-join"),
    Key::new(
        "retry_interval",
        Kind::Duration,
        "Time between join attempts. The minimum is 1s. In its first minute, an agent that is \
         alone also tries every 2s.",
    )
    .flag(Topic::Joining, "retry-interval")
    .default("30s"),
    Key::new(
        "retry_max_attempts",
        Kind::Int,
        "Maximum number of retries before the agent exits; 0 means no limit.",
    )
    .flag(Topic::Joining, "retry-max"),
    Key::new(
        "replay_on_join",
        Kind::Bool,
        "Also deliver user events that were sent before the join.",
    )
    .flag(Topic::Joining, "replay"),
    Key::new(
        "dns_servers",
        Kind::List,
        "DNS server for resolving join addresses, as ADDR or ADDR:PORT. Defaults to the system \
         resolver.",
    )
    .flag(Topic::Joining, "dns-server"),
    Key::new(
        "discover",
        Kind::Text,
        "Name of a cluster to discover and join with multicast DNS.",
    )
    .flag(Topic::Joining, "discover"),
    Key::new(
        "mdns.interface",
        Kind::Text,
        "Network interface for multicast DNS.",
    )
    .flag(Topic::Joining, "mdns-iface"),
    Key::new(
        "mdns.disable_ipv4",
        Kind::Bool,
        "Do not send multicast DNS queries over IPv4.",
    )
    .flag(Topic::Joining, "mdns-disable-ipv4"),
    Key::new(
        "mdns.disable_ipv6",
        Kind::Bool,
        "Do not send multicast DNS queries over IPv6.",
    )
    .flag(Topic::Joining, "mdns-disable-ipv6"),
    Key::new("tags", Kind::Map, "Tag of this node, as KEY=VALUE.")
        .flag_as(Topic::Node, "tag", Form::Pairs)
        .also(&["node_meta"])
        .reloads(),
    Key::new(
        "tags_file",
        Kind::Text,
        "File that persists the tags that are set at run time.",
    )
    .flag(Topic::Node, "tags-file"),
    Key::new(
        "role",
        Kind::Text,
        "Value of the 'role' tag. Deprecated: use -tag role=VALUE.",
    )
    .flag(Topic::Node, "role")
    .reloads(),
    Key::new(
        "event_handlers",
        Kind::List,
        "Command to run on events, as 'COMMAND' or 'EVENT[,EVENT...]=COMMAND'. Add 'own-lane' to \
         the events to run it without waiting for other handlers, 'immediate' to run it for each \
         event without batching, or 'raw-input' to pass its input without an added newline.",
    )
    .flag(Topic::Handlers, "event-handler")
    .also(&["handlers"])
    .reloads(),
    Key::new(
        "event_handler_timeout",
        Kind::Duration,
        "Maximum time that a handler may run before it is terminated. No limit by default.",
    )
    .flag(Topic::Handlers, "event-handler-timeout")
    .reloads(),
    Key::new(
        "encrypt_key",
        Kind::Secret,
        "Key that encrypts all traffic between members: 16, 24 or 32 bytes in base64. See 'thane \
         keygen'.",
    )
    .flag(Topic::Encryption, "encrypt")
    .also(&["encryption_key", "gossip_key"]),
    Key::new(
        "keyring_file",
        Kind::Text,
        "File that holds the keyring, with the primary key first. Key changes are saved to it.",
    )
    .flag(Topic::Encryption, "keyring-file")
    .also(&["keyring", "keyring_path"]),
    Key::new(
        "identity",
        Kind::Text,
        "Whether members authenticate each other with their own keys: off, optional (for a \
         migration) or required. Needs operator public keys and -data-dir.",
    )
    .flag(Topic::Encryption, "identity")
    .default("off")
    .reloads(),
    Key::new(
        "join_token_file",
        Kind::Text,
        "File with a token from 'thane identity token'. It is needed only until the agent has an \
         identity.",
    )
    .flag(Topic::Encryption, "join-token-file"),
    Key::new(
        "join_token",
        Kind::Secret,
        "The join token itself, unless join_token_file is set.",
    ),
    Key::new(
        "snapshot_path",
        Kind::Text,
        "File that persists the known members and the delivered events across restarts.",
    )
    .flag(Topic::Storage, "snapshot")
    .also(&["snapshot_file"]),
    Key::new(
        "data_dir",
        Kind::Text,
        "Directory that persists topics, the key-value store and this member's signing key. It \
         also holds the snapshot, unless -snapshot is set.",
    )
    .flag(Topic::Storage, "data-dir")
    .also(&["data_directory"]),
    Key::new(
        "voters",
        Kind::List,
        "Initial Raft voters, as a,b,c. Use the same list on all members. Voters require \
         -data-dir.",
    )
    .flag(Topic::Storage, "voters"),
    Key::new("order_voters", Kind::List, "Older name of -voters.")
        .flag(Topic::Storage, "order-voters"),
    Key::new(
        "order_groups",
        Kind::PositiveInt,
        "Number of Raft groups (default 1). It cannot be changed later.",
    )
    .flag(Topic::Storage, "order-groups"),
    Key::new(
        "record",
        Kind::Text,
        "File to record all of this node's inputs in, for 'thane sim replay'. It contains the \
         encryption keys.",
    )
    .flag(Topic::Diagnostics, "record"),
    Key::new(
        "record_limit",
        Kind::PositiveInt,
        "Maximum size of a recording, in MiB (default 256).",
    )
    .flag(Topic::Diagnostics, "record-limit"),
    Key::new(
        "rejoin_after_leave",
        Kind::Bool,
        "Rejoin the cluster at startup even after a graceful leave. Requires -snapshot or \
         -data-dir.",
    )
    .flag(Topic::Joining, "rejoin"),
    Key::new(
        "log_level",
        Kind::Text,
        "Minimum log level: TRACE, DEBUG, INFO, WARN or ERR.",
    )
    .flag(Topic::Diagnostics, "log-level")
    .default("INFO")
    .reloads(),
    Key::new("enable_syslog", Kind::Bool, "Also log to syslog.").flag(Topic::Diagnostics, "syslog"),
    Key::new("syslog_facility", Kind::Text, "Syslog facility to log to.").default("LOCAL0"),
    Key::new(
        "profile",
        Kind::Text,
        "Timing profile: 'lan', 'wan' or 'local'. Use the same profile on all members.",
    )
    .flag(Topic::Gossip, "profile")
    .default("lan"),
    Key::new(
        "detector",
        Kind::Text,
        "Failure detector: 'thane', 'eager' (fails a silent host after about 1.4s instead of \
         marking it as unreachable; a paused process is not affected), 'steady' (also fails a \
         member that responds only intermittently) or 'serf'. Members can use different detectors.",
    )
    .flag(Topic::Gossip, "detector")
    .default("thane"),
    Key::new(
        "protocol",
        Kind::PositiveInt,
        "Serf protocol version, 2 to 5 (default 5).",
    )
    .flag(Topic::Gossip, "protocol"),
    Key::new(
        "broadcast_timeout",
        Kind::Duration,
        "Maximum time to wait for a broadcast to be sent. The minimum is 1s.",
    )
    .flag(Topic::Gossip, "broadcast-timeout")
    .default("5s"),
    Key::new(
        "enable_compression",
        Kind::Switch,
        "Do not compress outgoing messages.",
    )
    .flag_as(Topic::Gossip, "disable-compression", Form::Opposite)
    .default("true"),
    Key::new(
        "leave_on_terminate",
        Kind::Bool,
        "Leave the cluster on SIGTERM, as on SIGINT.",
    )
    .reloads(),
    Key::new(
        "skip_leave_on_interrupt",
        Kind::Bool,
        "Exit on SIGINT without leaving the cluster.",
    )
    .reloads(),
    Key::new(
        "reconnect_interval",
        Kind::Duration,
        "Time between attempts to reconnect to a failed member.",
    ),
    Key::new(
        "reconnect_timeout",
        Kind::Duration,
        "How long a failed member is remembered.",
    ),
    Key::new(
        "tombstone_timeout",
        Kind::Duration,
        "How long a member that left is remembered.",
    ),
    Key::new(
        "dead_node_reclaim_time",
        Kind::Duration,
        "Time after which a failed member's name can be reused.",
    )
    .default("1ms")
    .zero_counts(),
    Key::new(
        "disable_name_resolution",
        Kind::Bool,
        "Do not hold a vote to resolve name conflicts.",
    ),
    Key::new(
        "disable_coordinates",
        Kind::Bool,
        "Do not estimate round-trip times.",
    ),
    Key::new(
        "disable_near_first",
        Kind::Bool,
        "Gossip with all members equally, instead of preferring nearby members.",
    )
    .flag(Topic::Gossip, "disable-near-first"),
    Key::new(
        "disable_topics",
        Kind::Bool,
        "Do not participate in topics.",
    )
    .flag(Topic::Storage, "disable-topics"),
    Key::new(
        "disable_kv",
        Kind::Bool,
        "Do not replicate the key-value store.",
    )
    .flag(Topic::Storage, "disable-kv"),
    Key::new(
        "validate_node_names",
        Kind::Bool,
        "Reject a node name that is not a valid hostname.",
    ),
    Key::new(
        "user_event_size_limit",
        Kind::Int,
        "Maximum size of a user event, in bytes, up to 9216.",
    ),
    Key::new(
        "query_size_limit",
        Kind::Int,
        "Maximum size of a query, in bytes.",
    ),
    Key::new(
        "query_response_size_limit",
        Kind::Int,
        "Maximum size of a query response, in bytes.",
    ),
    Key::new(
        "statsite_addr",
        Kind::Text,
        "Address of a statsite server to send metrics to.",
    )
    .also(&["statsite_address"]),
    Key::new(
        "statsd_addr",
        Kind::Text,
        "Address of a statsd server to send metrics to.",
    )
    .also(&["statsd_address"]),
    Key::new(
        "metrics_addr",
        Kind::Text,
        "Address to serve Prometheus metrics on at /metrics, as HOST:PORT.",
    )
    .flag(Topic::Diagnostics, "metrics-addr"),
    Key::new(
        "http_addr",
        Kind::Addresses,
        "Addresses to serve the Consul and Thane HTTP APIs on, as HOST:PORT or unix:///PATH, \
         separated by commas. Consul uses 127.0.0.1:8500.",
    )
    .flag(Topic::Apis, "http-addr"),
    Key::new(
        "http_trusted_network",
        Kind::Bool,
        "Allow HTTP beyond loopback without a token. Every host that can reach it then controls \
         this agent.",
    )
    .flag(Topic::Apis, "http-trusted-network"),
    Key::new(
        "kv",
        Kind::Text,
        "Key space of 'thane kv', /v1/kv, templates, key handlers and the web UI: 'consistent' \
         (needs voters; required for Consul's locks) or 'store' (eventually consistent).",
    )
    .flag(Topic::Storage, "kv"),
    Key::new(
        "http_kv",
        Kind::Text,
        "Key space of /v1/kv alone: 'store' (the default) or 'order' (consistent keys). Prefer \
         -kv.",
    )
    .flag(Topic::Apis, "http-kv"),
    Key::new(
        "http_hosts",
        Kind::List,
        "Additional hostname that clients may use to reach the HTTP address.",
    )
    .flag(Topic::Apis, "http-host"),
    Key::new(
        "http_cert_file",
        Kind::Text,
        "PEM file with the HTTPS certificate and its chain.",
    )
    .reloads(),
    Key::new(
        "http_key_file",
        Kind::Text,
        "PEM file with the HTTPS certificate's private key.",
    )
    .reloads(),
    Key::new(
        "dns_addr",
        Kind::Addresses,
        "Addresses to serve DNS for service discovery on, as HOST:PORT, separated by commas. \
         Consul uses 127.0.0.1:8600.",
    )
    .flag(Topic::Services, "dns-addr"),
    Key::new("domain", Kind::Text, "DNS domain for services.")
        .flag(Topic::Services, "domain")
        .default("consul"),
    Key::new(
        "cell",
        Kind::Text,
        "This member's cell in a fleet of clusters, as NAME, or NAME/COUNT for one of COUNT cells.",
    )
    .flag(Topic::Cells, "cell"),
    Key::new(
        "fleet",
        Kind::Text,
        "Fleet that the cell belongs to. Cells in different fleets never communicate.",
    )
    .flag(Topic::Cells, "fleet"),
    Key::new(
        "cell_gateway",
        Kind::Bool,
        "Make this member a gateway. If a cell has gateways, only they connect to other cells.",
    )
    .flag(Topic::Cells, "cell-gateway"),
    Key::new(
        "datacenter",
        Kind::Text,
        "Datacenter name reported to Consul clients, unless the cluster is a cell.",
    )
    .flag(Topic::Services, "datacenter")
    .default("dc1"),
    Key::new(
        "recursors",
        Kind::List,
        "Upstream DNS server for all other domains, as ADDR or ADDR:PORT.",
    )
    .flag(Topic::Services, "recursor"),
    Key::new(
        "dns_ttl",
        Kind::Duration,
        "How long clients may cache a DNS response.",
    )
    .flag(Topic::Services, "dns-ttl"),
    Key::new(
        "dns_only_passing",
        Kind::Bool,
        "Omit services in the warning state from DNS responses.",
    )
    .flag(Topic::Services, "dns-only-passing"),
    Key::new(
        "enable_services",
        Kind::Bool,
        "Publish this member's services and track other members' services, even without HTTP or \
         DNS.",
    )
    .flag(Topic::Services, "services"),
    Key::new(
        "MsgpackUseNewTimeFormat",
        Kind::Ignored,
        "Accepted for compatibility with the latest Serf, and ignored.",
    ),
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_and_flags_are_unique_whatever_their_case() {
        let names: BTreeSet<String> = KEYS.iter().map(|key| key.name.to_lowercase()).collect();
        assert_eq!(names.len(), KEYS.len());
        let flags: Vec<&str> = KEYS.iter().filter_map(|key| Some(key.flag?.name)).collect();
        assert_eq!(flags.iter().collect::<BTreeSet<_>>().len(), flags.len());
    }

    #[test]
    fn only_these_keys_are_reloaded() {
        let reloaded: Vec<&str> = KEYS
            .iter()
            .filter(|key| key.reloads)
            .map(|key| key.name)
            .collect();
        assert_eq!(
            reloaded,
            [
                "rpc_auth",
                "acl_anonymous_policy",
                "acl_dns_policy",
                "audit_log",
                "operator_public_keys",
                "tags",
                "role",
                "event_handlers",
                "event_handler_timeout",
                "identity",
                "log_level",
                "leave_on_terminate",
                "skip_leave_on_interrupt",
                "http_cert_file",
                "http_key_file"
            ]
        );
    }
}
