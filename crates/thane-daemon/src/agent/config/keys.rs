//! The table of configuration keys, with the type, merge rule, flag, default and help text of each.
//! Flags, help and file decoding are all driven by this table. (Serf: `config.go`, type `Config`,
//! and `MergeConfig`.)

use std::marker::PhantomData;

use Topic::{
    Apis, Cells, Diagnostics, Encryption, Gossip, Handlers, Joining, Network, Node, Services,
    Storage,
};

/// The name of a key whose value is read as a `T`.
pub(in crate::agent) struct TypedKey<T> {
    pub(in crate::agent) name: &'static str,
    value: PhantomData<T>,
}

impl<T> Clone for TypedKey<T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for TypedKey<T> {}

/// The type that the value of each [`Kind`] is read as.
pub(in crate::agent) mod value_type {
    pub(crate) use {
        Bool as Switch, Bool as Ignored, Int as PositiveInt, Text as Addresses, Text as Secret,
    };

    pub(crate) enum Text {}
    pub(crate) enum Bool {}
    pub(crate) enum Int {}
    pub(crate) enum Duration {}
    pub(crate) enum List {}
    pub(crate) enum Map {}
}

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

    pub(super) fn enables_encryption(&self) -> bool {
        ENCRYPTION.iter().any(|key| key.name == self.name)
    }
}

/// Keys that enable encryption. Their presence alone shows that the user wants encryption.
pub(super) const ENCRYPTION: [TypedKey<value_type::Text>; 2] = [ENCRYPT_KEY, KEYRING_FILE];

/// Lists that a later source replaces, because their elements only make sense together.
pub(super) const REPLACED_LISTS: [&str; 1] = [VOTERS.name];

/// Looks up a key by name.
///
/// # Panics
/// If there is no such key. Callers pass names from [`KEYS`], so that would be a bug.
pub(super) fn key(name: &str) -> &'static Key {
    KEYS.iter()
        .find(|key| key.name == name)
        .unwrap_or_else(|| panic!("no key {name} is defined"))
}

/// Defines a [`TypedKey`] constant for each key, and [`KEYS`]. A row has the constant, the
/// [`Kind`], the name, any options (the methods of [`Key`]), and the help text.
macro_rules! keys {
    ($($key:ident: $kind:ident = $name:literal $(, $option:ident $arguments:tt)* => $help:literal;)+) => {
        $(pub(in crate::agent) const $key: TypedKey<value_type::$kind> = TypedKey {
            name: $name,
            value: PhantomData,
        };)+

        /// All keys, in the order in which the help lists them within each [`Topic`].
        pub(super) const KEYS: &[Key] =
            &[$(Key::new($key.name, Kind::$kind, $help)$(.$option $arguments)*),+];
    };
}

keys! {
    NODE_NAME: Text = "node_name", flag(Node, "node") =>
        "Name of this node, which must be unique in the cluster. Defaults to the hostname.";
    BIND: Text = "bind", flag(Network, "bind"), also(&["bind_addr", "bind_address"]),
        default("0.0.0.0") =>
        "Address to listen on for gossip, as HOST or HOST:PORT. The port defaults to 7946. HOST \
         can also be a network or an interface.";
    INTERFACE: Text = "interface", flag(Network, "iface") =>
        "Network interface to listen on.";
    ADVERTISE: Text = "advertise", flag(Network, "advertise"),
        also(&["advertise_addr", "advertise_address"]) =>
        "Address that other members use to reach this node, if it differs from -bind. The port \
         defaults to 7946. Can also be a network (10.0.0.0/8) or an interface (eth1) on which this \
         machine has an address.";
    ADVERTISE_NETWORKS: List = "advertise_networks", flag(Network, "advertise-network") =>
        "Network that this node is on, as NAME=ADDRESS, or NAME to use the advertised address. \
         Members on a network with the same name use that address; all others use the advertised \
         address.";
    LABEL: Text = "label", flag(Network, "label") =>
        "Name of the cluster, up to 255 bytes. Members reject all traffic with a different \
         label.";
    RPC_ADDR: Text = "rpc_addr", flag(Apis, "rpc-addr"),
        also(&["rpc_address", "client_addr"]), default("127.0.0.1:7373") =>
        "Address to serve RPC on, as HOST:PORT or unix:///PATH. The other thane commands connect \
         to it.";
    RPC_AUTH: Secret = "rpc_auth", also(&["rpc_auth_key", "rpc_auth_token", "rpc_token"]),
        reloads() =>
        "Token that RPC and HTTP clients must present. With acl, it is the root token.";
    ACL: Bool = "acl", flag(Apis, "acl") =>
        "Enforce the policies of clients' tokens. Requires operator public keys and -data-dir.";
    ACL_ANONYMOUS_POLICY: Text = "acl_anonymous_policy", flag(Apis, "acl-anonymous-policy"),
        reloads() =>
        "Policy for requests without a token. By default, they are refused.";
    ACL_DNS_POLICY: Text = "acl_dns_policy", flag(Apis, "acl-dns-policy"),
        default("discovery"), reloads() =>
        "Policy that decides which services and nodes DNS serves.";
    AUDIT_LOG: Text = "audit_log", flag(Apis, "audit-log"), reloads() =>
        "File that records refused requests, changes and anonymous requests.";
    OPERATOR_PUBLIC_KEYS: List = "operator_public_keys", flag(Apis, "operator-public-keys"),
        reloads() =>
        "Public key from 'thane operator keygen'. The agent replicates the policies and tokens \
         that it signs.";
    OPERATOR_RECORDS: List = "operator_records" =>
        "Signed record in base64 that the agent starts with, such as the administrator's token \
         from 'thane init'.";
    START_JOIN: List = "start_join", flag(Joining, "join") =>
        "Address or DNS name of a member to join at startup. The agent exits if no member \
         responds.";
    RETRY_JOIN: List = "retry_join", flag(Joining, "retry-join") =>
        "Like -join, but retries until it succeeds. Names are resolved again on each attempt. \
         'exec=COMMAND' joins the addresses that the command prints.";
    RETRY_INTERVAL: Duration = "retry_interval", flag(Joining, "retry-interval"), default("30s") =>
        "Time between join attempts. The minimum is 1s. In its first minute, an agent that is \
         alone also tries every 2s.";
    RETRY_MAX_ATTEMPTS: Int = "retry_max_attempts", flag(Joining, "retry-max") =>
        "Maximum number of retries before the agent exits; 0 means no limit.";
    REPLAY_ON_JOIN: Bool = "replay_on_join", flag(Joining, "replay") =>
        "Also deliver user events that were sent before the join.";
    DNS_SERVERS: List = "dns_servers", flag(Joining, "dns-server") =>
        "DNS server for resolving join addresses, as ADDR or ADDR:PORT. Defaults to the system \
         resolver.";
    DISCOVER: Text = "discover", flag(Joining, "discover") =>
        "Name of a cluster to discover and join with multicast DNS.";
    MDNS_INTERFACE: Text = "mdns.interface", flag(Joining, "mdns-iface") =>
        "Network interface for multicast DNS.";
    MDNS_DISABLE_IPV4: Bool = "mdns.disable_ipv4", flag(Joining, "mdns-disable-ipv4") =>
        "Do not send multicast DNS queries over IPv4.";
    MDNS_DISABLE_IPV6: Bool = "mdns.disable_ipv6", flag(Joining, "mdns-disable-ipv6") =>
        "Do not send multicast DNS queries over IPv6.";
    TAGS: Map = "tags", flag_as(Node, "tag", Form::Pairs), also(&["node_meta"]), reloads() =>
        "Tag of this node, as KEY=VALUE.";
    TAGS_FILE: Text = "tags_file", flag(Node, "tags-file") =>
        "File that persists the tags that are set at run time.";
    ROLE: Text = "role", flag(Node, "role"), reloads() =>
        "Value of the 'role' tag. Deprecated: use -tag role=VALUE.";
    EVENT_HANDLERS: List = "event_handlers", flag(Handlers, "event-handler"),
        also(&["handlers"]), reloads() =>
        "Command to run on events, as 'COMMAND' or 'EVENT[,EVENT...]=COMMAND'. Add 'own-lane' to \
         the events to run it without waiting for other handlers, 'immediate' to run it for each \
         event without batching, or 'raw-input' to pass its input without an added newline.";
    EVENT_HANDLER_TIMEOUT: Duration = "event_handler_timeout",
        flag(Handlers, "event-handler-timeout"), reloads() =>
        "Maximum time that a handler may run before it is terminated. No limit by default.";
    ENCRYPT_KEY: Secret = "encrypt_key", flag(Encryption, "encrypt"),
        also(&["encryption_key", "gossip_key"]) =>
        "Key that encrypts all traffic between members: 16, 24 or 32 bytes in base64. See 'thane \
         keygen'.";
    KEYRING_FILE: Text = "keyring_file", flag(Encryption, "keyring-file"),
        also(&["keyring", "keyring_path"]) =>
        "File that holds the keyring, with the primary key first. Key changes are saved to it.";
    IDENTITY: Text = "identity", flag(Encryption, "identity"), default("off"), reloads() =>
        "Whether members authenticate each other with their own keys: off, optional (for a \
         migration) or required. Needs operator public keys and -data-dir.";
    JOIN_TOKEN_FILE: Text = "join_token_file", flag(Encryption, "join-token-file") =>
        "File with a token from 'thane identity token'. It is needed only until the agent has an \
         identity.";
    JOIN_TOKEN: Secret = "join_token" =>
        "The join token itself, unless join_token_file is set.";
    SNAPSHOT_PATH: Text = "snapshot_path", flag(Storage, "snapshot"), also(&["snapshot_file"]) =>
        "File that persists the known members and the delivered events across restarts.";
    DATA_DIR: Text = "data_dir", flag(Storage, "data-dir"), also(&["data_directory"]) =>
        "Directory that persists topics, the key-value store and this member's signing key. It \
         also holds the snapshot, unless -snapshot is set.";
    VOTERS: List = "voters", flag(Storage, "voters") =>
        "Initial Raft voters, as a,b,c. Use the same list on all members. Voters require \
         -data-dir.";
    ORDER_VOTERS: List = "order_voters" =>
        "The name under which `thane migrate consul-config` has written `voters`.";
    ORDER_GROUPS: PositiveInt = "order_groups", flag(Storage, "order-groups") =>
        "Number of Raft groups (default 1). It cannot be changed later.";
    RECORD: Text = "record", flag(Diagnostics, "record") =>
        "File to record all of this node's inputs in, for 'thane sim replay'. It contains the \
         encryption keys.";
    RECORD_LIMIT: PositiveInt = "record_limit", flag(Diagnostics, "record-limit") =>
        "Maximum size of a recording, in MiB (default 256).";
    REJOIN_AFTER_LEAVE: Bool = "rejoin_after_leave", flag(Joining, "rejoin") =>
        "Rejoin the cluster at startup even after a graceful leave. Requires -snapshot or \
         -data-dir.";
    LOG_LEVEL: Text = "log_level", flag(Diagnostics, "log-level"), default("INFO"), reloads() =>
        "Minimum log level: TRACE, DEBUG, INFO, WARN or ERR.";
    LOG_FORMAT: Text = "log_format", flag(Diagnostics, "log-format"), default("text") =>
        "Format of the log on standard output: 'text' or 'json'.";
    ENABLE_SYSLOG: Bool = "enable_syslog", flag(Diagnostics, "syslog") =>
        "Also log to syslog.";
    SYSLOG_FACILITY: Text = "syslog_facility", default("LOCAL0") =>
        "Syslog facility to log to.";
    PROFILE: Text = "profile", flag(Gossip, "profile"), default("lan") =>
        "Timing profile: 'lan', 'wan' or 'local'. Use the same profile on all members.";
    DETECTOR: Text = "detector", flag(Gossip, "detector"), default("thane") =>
        "Failure detector: 'thane', 'eager' (fails a silent host after about 1.4s instead of \
         marking it as unreachable; a paused process is not affected), 'steady' (also fails a \
         member that responds only intermittently) or 'serf'. Members can use different \
         detectors.";
    PROTOCOL: PositiveInt = "protocol", flag(Gossip, "protocol") =>
        "Serf protocol version, 2 to 5 (default 5).";
    BROADCAST_TIMEOUT: Duration = "broadcast_timeout", flag(Gossip, "broadcast-timeout"),
        default("5s") =>
        "Maximum time to wait for a broadcast to be sent. The minimum is 1s.";
    ENABLE_COMPRESSION: Switch = "enable_compression",
        flag_as(Gossip, "disable-compression", Form::Opposite), default("true") =>
        "Do not compress outgoing messages.";
    LEAVE_ON_TERMINATE: Bool = "leave_on_terminate", reloads() =>
        "Leave the cluster on SIGTERM, as on SIGINT.";
    SKIP_LEAVE_ON_INTERRUPT: Bool = "skip_leave_on_interrupt", reloads() =>
        "Exit on SIGINT without leaving the cluster.";
    RECONNECT_INTERVAL: Duration = "reconnect_interval" =>
        "Time between attempts to reconnect to a failed member.";
    RECONNECT_TIMEOUT: Duration = "reconnect_timeout" =>
        "How long a failed member is remembered.";
    TOMBSTONE_TIMEOUT: Duration = "tombstone_timeout" =>
        "How long a member that left is remembered.";
    DEAD_NODE_RECLAIM_TIME: Duration = "dead_node_reclaim_time", default("1ms"), zero_counts() =>
        "Time after which a failed member's name can be reused.";
    DISABLE_NAME_RESOLUTION: Bool = "disable_name_resolution" =>
        "Do not hold a vote to resolve name conflicts.";
    DISABLE_COORDINATES: Bool = "disable_coordinates" =>
        "Do not estimate round-trip times.";
    DISABLE_NEAR_FIRST: Bool = "disable_near_first", flag(Gossip, "disable-near-first") =>
        "Gossip with all members equally, instead of preferring nearby members.";
    DISABLE_PORT_TESTS: Bool = "disable_port_tests" =>
        "While cut off, do not connect to lost instances to find out whether they are running.";
    DISABLE_TOPICS: Bool = "disable_topics", flag(Storage, "disable-topics") =>
        "Do not participate in topics.";
    TOPIC_MEMORY: PositiveInt = "topic_memory", flag(Storage, "topic-memory") =>
        "Maximum memory for the messages of all topics, in MiB. The default is a quarter of the \
         machine's memory, or of the container's limit.";
    DISABLE_KV: Bool = "disable_kv", flag(Storage, "disable-kv") =>
        "Do not replicate the key-value store.";
    EPHEMERAL: Bool = "ephemeral", flag(Storage, "ephemeral") =>
        "Accept writes to the store and to topics without a data directory. They are lost if all \
         agents restart.";
    INSECURE: Bool = "insecure", flag(Encryption, "insecure") =>
        "Offer the store, topics, services and locks without a gossip key or identities. Any host \
         that reaches the gossip port can then read and change them.";
    VALIDATE_NODE_NAMES: Bool = "validate_node_names" =>
        "Reject a node name that is not a valid hostname.";
    USER_EVENT_SIZE_LIMIT: Int = "user_event_size_limit" =>
        "Maximum size of a user event, in bytes, up to 9216.";
    QUERY_SIZE_LIMIT: Int = "query_size_limit" =>
        "Maximum size of a query, in bytes.";
    QUERY_RESPONSE_SIZE_LIMIT: Int = "query_response_size_limit" =>
        "Maximum size of a query response, in bytes.";
    STATSITE_ADDR: Text = "statsite_addr", also(&["statsite_address"]) =>
        "Address of a statsite server to send metrics to.";
    STATSD_ADDR: Text = "statsd_addr", also(&["statsd_address"]) =>
        "Address of a statsd server to send metrics to.";
    METRICS_ADDR: Text = "metrics_addr", flag(Diagnostics, "metrics-addr") =>
        "Address to serve Prometheus metrics on at /metrics, as HOST:PORT.";
    METRICS_SERVICE_NAMES: Bool = "metrics_service_names", flag(Diagnostics, "metrics-service-names") =>
        "Name the services without a healthy instance in the metrics, regardless of ACLs.";
    HTTP_ADDR: Addresses = "http_addr", flag(Apis, "http-addr") =>
        "Addresses to serve the Consul and Thane HTTP APIs on, as HOST:PORT or unix:///PATH, \
         separated by commas. Consul uses 127.0.0.1:8500.";
    HTTP_TRUSTED_NETWORK: Bool = "http_trusted_network", flag(Apis, "http-trusted-network")
        =>
        "Allow HTTP beyond loopback without a token. Every host that can reach it then controls \
         this agent.";
    KV: Text = "kv", flag(Storage, "kv") =>
        "Key space of 'thane kv', /v1/kv, templates, key handlers and the web UI: 'consistent' \
         (needs voters; required for Consul's locks) or 'store' (eventually consistent).";
    KEEP_PREFIXES: List = "keep_prefixes", flag(Storage, "keep-prefix"), zero_counts() =>
        "Prefix of consistent keys that this agent always holds. With this setting, even as an \
         empty list, it holds other keys only while clients use them. The prefix '' loads all \
         keys at startup.";
    HTTP_KV: Text = "http_kv", flag(Apis, "http-kv") =>
        "Key space of /v1/kv alone: 'store' (the default) or 'order' (consistent keys). Prefer \
         -kv.";
    HTTP_HOSTS: List = "http_hosts", flag(Apis, "http-host") =>
        "Additional hostname that clients may use to reach the HTTP address.";
    HTTP_CERT_FILE: Text = "http_cert_file", reloads() =>
        "PEM file with the HTTPS certificate and its chain.";
    HTTP_KEY_FILE: Text = "http_key_file", reloads() =>
        "PEM file with the HTTPS certificate's private key.";
    DNS_ADDR: Addresses = "dns_addr", flag(Services, "dns-addr") =>
        "Addresses to serve DNS for service discovery on, as HOST:PORT, separated by commas. \
         Consul uses 127.0.0.1:8600.";
    DOMAIN: Text = "domain", flag(Services, "domain"), default("consul") =>
        "DNS domain for services.";
    CELL: Text = "cell", flag(Cells, "cell") =>
        "This member's cell in a fleet of clusters, as NAME, or NAME/COUNT for one of COUNT \
         cells.";
    FLEET: Text = "fleet", flag(Cells, "fleet") =>
        "Fleet that the cell belongs to. Cells in different fleets never communicate.";
    CELL_GATEWAY: Bool = "cell_gateway", flag(Cells, "cell-gateway") =>
        "Make this member a gateway. If a cell has gateways, only they connect to other cells.";
    DATACENTER: Text = "datacenter", flag(Services, "datacenter"), default("dc1") =>
        "Datacenter name reported to Consul clients, unless the cluster is a cell.";
    RECURSORS: List = "recursors", flag(Services, "recursor") =>
        "Upstream DNS server for all other domains, as ADDR or ADDR:PORT.";
    DNS_TTL: Duration = "dns_ttl", flag(Services, "dns-ttl") =>
        "How long clients may cache a DNS response.";
    DNS_ONLY_PASSING: Bool = "dns_only_passing", flag(Services, "dns-only-passing") =>
        "Omit services in the warning state from DNS responses.";
    DNS_OMIT_TRUNCATION: Bool = "dns_omit_truncation", flag(Services, "dns-omit-truncation") =>
        "Omit the truncation flag if some records fit, for clients that never retry over TCP.";
    DNS_ADDRESS_LIMIT: Int = "dns_address_limit", flag(Services, "dns-address-limit") =>
        "Maximum number of addresses in a DNS response. 0 means no limit.";
    DNS_SMALL_UDP_ADDRESS_LIMIT: Int = "dns_small_udp_address_limit" =>
        "Like dns_address_limit, but only for UDP clients that accept at most 512 bytes.";
    CHECK_CERT_FILE: Text = "check_cert_file" =>
        "PEM file with the client certificate that health checks present.";
    CHECK_KEY_FILE: Text = "check_key_file" =>
        "PEM file with that certificate's private key.";
    CHECK_CA_FILE: Text = "check_ca_file" =>
        "PEM file with the certificate authorities that health checks trust, instead of the \
         system's.";
    ENABLE_SERVICES: Bool = "enable_services", flag(Services, "services") =>
        "Publish this member's services and track other members' services, even without HTTP or \
         DNS.";
    MSGPACK_TIME_FORMAT: Ignored = "MsgpackUseNewTimeFormat" =>
        "Accepted for compatibility with the latest Serf, and ignored.";
}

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
