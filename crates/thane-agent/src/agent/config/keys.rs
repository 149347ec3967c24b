//! The table of configuration keys, with the type, merge rule, flag, default and help text of each. Flags, help and
//! file decoding are all driven by this table. (Serf: `config.go`, type `Config`, and `MergeConfig`.)

/// The type of a key, which also determines how sources are merged. An empty value, zero or `null` changes nothing. A
/// later value replaces an earlier one, except where noted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// A string.
    Text,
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
    /// A list of strings. Later sources append to it.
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

/// The flag of a key.
#[derive(Debug, Clone, Copy)]
pub(super) struct Flag {
    pub(super) name: &'static str,
    pub(super) form: Form,
}

/// A configuration key.
#[derive(Debug, Clone, Copy)]
pub(super) struct Key {
    /// The name, prefixed with `GROUP.` if the key is in a group.
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    pub(super) flag: Option<Flag>,
    /// The key's names in earlier Serf releases and in Consul, whose files look much the same.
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
        Self { name, kind, flag: None, also: &[], default: "", zero_counts: false, reloads: false, help }
    }

    const fn flag(mut self, name: &'static str) -> Self {
        self.flag = Some(Flag { name, form: Form::Same });
        self
    }

    const fn flag_as(mut self, name: &'static str, form: Form) -> Self {
        self.flag = Some(Flag { name, form });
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

/// Looks up a key by name.
///
/// # Panics
/// If there is no such key. Callers pass constants, so that would be a bug.
pub(super) fn key(name: &str) -> &'static Key {
    KEYS.iter().find(|key| key.name == name).unwrap_or_else(|| panic!("no key {name} is defined"))
}

/// All keys, in the order in which the help lists them.
pub(super) const KEYS: &[Key] = &[
    Key::new("node_name", Kind::Text, "Name of this node, unique in the cluster; the host name unless given.")
        .flag("node"),
    Key::new("bind", Kind::Text, "Address to listen on, HOST or HOST:PORT; the port is 7946 unless given.")
        .flag("bind")
        .also(&["bind_addr", "bind_address"])
        .default("0.0.0.0"),
    Key::new("interface", Kind::Text, "Network interface to listen on.").flag("iface"),
    Key::new(
        "advertise",
        Kind::Text,
        "Address that the others reach this node at, if not the one listened on; the port is 7946 unless given. Also a network \
         (10.0.0.0/8) or an interface (eth1) that this machine has an address on.",
    )
    .flag("advertise")
        .also(&["advertise_addr", "advertise_address"]),
    Key::new(
        "advertise_networks",
        Kind::List,
        "Network that this node is on: NAME=ADDRESS, or NAME if its address is the advertised one. Members on a network of the \
         same name use that address, the others the advertised one. Thane only.",
    )
    .flag("advertise-network"),
    Key::new("rpc_addr", Kind::Text, "Address for the commands, HOST:PORT.")
        .flag("rpc-addr")
        .also(&["rpc_address", "client_addr"])
        .default("127.0.0.1:7373"),
    Key::new("rpc_auth", Kind::Secret, "Token that the commands must present.")
        .also(&["rpc_auth_key", "rpc_auth_token", "rpc_token"]),
    Key::new("start_join", Kind::List, "Member to join at start, by address or DNS name; without an answer the agent does not start.")
        .flag("join"),
    Key::new("retry_join", Kind::List, "Member to join, tried again and again; names are looked up anew each time.").flag("retry-join"),
    Key::new("retry_interval", Kind::Duration, "Time between two attempts to join, 1s or more.")
        .flag("retry-interval")
        .default("30s"),
    Key::new(
        "retry_max_attempts",
        Kind::Int,
        "Attempts after the first before the agent gives up; 0 for no limit.",
    )
    .flag("retry-max"),
    Key::new("replay_on_join", Kind::Bool, "Deliver user events from before the join as well.").flag("replay"),
    Key::new(
        "dns_servers",
        Kind::List,
        "DNS server for names to join, ADDR or ADDR:PORT; the system's unless given. Thane only.",
    )
    .flag("dns-server"),
    Key::new("discover", Kind::Text, "Name of a cluster to find and join by multicast DNS.").flag("discover"),
    Key::new("mdns.interface", Kind::Text, "Network interface for multicast DNS.").flag("mdns-iface"),
    Key::new("mdns.disable_ipv4", Kind::Bool, "Ask nobody by multicast DNS over IPv4.").flag("mdns-disable-ipv4"),
    Key::new("mdns.disable_ipv6", Kind::Bool, "Ask nobody by multicast DNS over IPv6.").flag("mdns-disable-ipv6"),
    Key::new("tags", Kind::Map, "Tag of this node, KEY=VALUE.").flag_as("tag", Form::Pairs)
        .also(&["node_meta"]).reloads(),
    Key::new("tags_file", Kind::Text, "File that keeps the tags set while the agent runs.").flag("tags-file"),
    Key::new("role", Kind::Text, "Value of the tag 'role' (old; use -tag role=VALUE).").flag("role").reloads(),
    Key::new(
        "event_handlers",
        Kind::List,
        "Command to run on events: 'COMMAND' or 'EVENT[,EVENT...]=COMMAND'. With 'own-lane' among the events it waits for no other. With 'raw-input', no newline is appended to its input.",
    )
    .flag("event-handler")
    .also(&["handlers"])
    .reloads(),
    Key::new(
        "event_handler_timeout",
        Kind::Duration,
        "Longest time that a handler may run before it is ended; no limit unless given. Thane only.",
    )
    .flag("event-handler-timeout")
    .reloads(),
    Key::new(
        "encrypt_key",
        Kind::Secret,
        "Key for all traffic between members: 16, 24 or 32 bytes in base64, see 'keygen'.",
    )
    .flag("encrypt")
        .also(&["encryption_key", "gossip_key"]),
    Key::new("keyring_file", Kind::Text, "File with the keys, the primary one first; key changes are kept in it.")
        .flag("keyring-file")
        .also(&["keyring", "keyring_path"]),
    Key::new("snapshot_path", Kind::Text, "File that remembers the members and what was delivered.").flag("snapshot")
        .also(&["snapshot_file"]),
    Key::new(
        "data_dir",
        Kind::Text,
        "Folder for what should outlive the agent: topics with their messages, keys with their values, and this member's own key. Thane only.",
    )
    .flag("data-dir")
    .also(&["data_directory"]),
    Key::new(
        "order_voters",
        Kind::List,
        "Members that give messages one order: a,b,c, the same on all. They need a -data-dir. Thane only.",
    )
    .flag("order-voters"),
    Key::new(
        "order_groups",
        Kind::PositiveInt,
        "In how many groups they do so (default 1). It cannot be changed later. Thane only.",
    )
    .flag("order-groups"),
    Key::new(
        "record",
        Kind::Text,
        "File to record in all that this node is told, for 'thane sim replay'. It holds the keys. Thane only.",
    )
    .flag("record"),
    Key::new("record_limit", Kind::PositiveInt, "Size in MiB at which a recording ends (default 256). Thane only.")
        .flag("record-limit"),
    Key::new("rejoin_after_leave", Kind::Bool, "Rejoin after a leave; does nothing without -snapshot.")
        .flag("rejoin"),
    Key::new("log_level", Kind::Text, "Least level to log: TRACE, DEBUG, INFO, WARN or ERR.")
        .flag("log-level")
        .default("INFO")
        .reloads(),
    Key::new("enable_syslog", Kind::Bool, "Log to the system's log as well.").flag("syslog"),
    Key::new("syslog_facility", Kind::Text, "Facility of lines in the system's log.").default("LOCAL0"),
    Key::new("profile", Kind::Text, "Timing: 'lan', 'wan' or 'local', the same for all members.")
        .flag("profile")
        .default("lan"),
    Key::new(
        "detector",
        Kind::Text,
        "Rules by which members are taken for failed: 'thane', 'eager' (a silent machine after two seconds, and who is only paused for \
         so long as well), 'steady' (also who answers only now and then), or 'serf'. Members may differ in it. Thane only.",
    )
    .flag("detector")
    .default("thane"),
    Key::new("protocol", Kind::PositiveInt, "Serf protocol to speak, 2 to 5 (default 5).").flag("protocol"),
    Key::new("broadcast_timeout", Kind::Duration, "Time that a message to all members is given, 1s or more.")
        .flag("broadcast-timeout")
        .default("5s"),
    Key::new("enable_compression", Kind::Switch, "Send nothing compressed.")
        .flag_as("disable-compression", Form::Opposite)
        .default("true"),
    Key::new("leave_on_terminate", Kind::Bool, "Leave the cluster on TERM as on INT.").reloads(),
    Key::new("skip_leave_on_interrupt", Kind::Bool, "End on INT without leaving.").reloads(),
    Key::new("reconnect_interval", Kind::Duration, "Time between two attempts to reach a failed member."),
    Key::new("reconnect_timeout", Kind::Duration, "How long a failed member is remembered."),
    Key::new("tombstone_timeout", Kind::Duration, "How long a member that left is remembered."),
    Key::new("dead_node_reclaim_time", Kind::Duration, "Time after which a failed member's name is free. Thane only.")
        .default("1ms")
        .zero_counts(),
    Key::new("disable_name_resolution", Kind::Bool, "Take no vote when two members have one name."),
    Key::new("disable_coordinates", Kind::Bool, "Estimate no round trip times."),
    Key::new(
        "disable_near_first",
        Kind::Bool,
        "Gossip with all members alike, not mostly with those nearby. Thane only.",
    )
    .flag("disable-near-first"),
    Key::new("disable_topics", Kind::Bool, "Take no part in topics. Thane only.").flag("disable-topics"),
    Key::new("disable_kv", Kind::Bool, "Have no part of the store of keys and values. Thane only.").flag("disable-kv"),
    Key::new("validate_node_names", Kind::Bool, "Refuse a node name that is no host name."),
    Key::new("user_event_size_limit", Kind::Int, "Longest user event in bytes, at most 9216."),
    Key::new("query_size_limit", Kind::Int, "Longest query in bytes."),
    Key::new("query_response_size_limit", Kind::Int, "Longest answer to a query in bytes."),
    Key::new("statsite_addr", Kind::Text, "Address of a statsite server to send metrics to.").also(&["statsite_address"]),
    Key::new("statsd_addr", Kind::Text, "Address of a statsd server to send metrics to.").also(&["statsd_address"]),
    Key::new("metrics_addr", Kind::Text, "Address to serve Prometheus' text on at /metrics, HOST:PORT. Thane only.")
        .flag("metrics-addr"),
    Key::new(
        "http_addr",
        Kind::Text,
        "Address for HTTP, HOST:PORT: Consul's API, and this program's own. Consul has 127.0.0.1:8500. Thane only.",
    )
    .flag("http-addr"),
    Key::new(
        "http_kv",
        Kind::Text,
        "Whose keys HTTP has at /v1/kv: those of the store, or with 'order' those that the voters decide, with locks. Thane only.",
    )
    .flag("http-kv")
    .default("store"),
    Key::new("http_hosts", Kind::List, "Further name under which clients reach the HTTP address. Thane only.")
        .flag("http-host"),
    Key::new("http_cert_file", Kind::Text, "Certificate for HTTPS, with its chain, as PEM. Thane only."),
    Key::new("http_key_file", Kind::Text, "Private key of that certificate, as PEM. Thane only."),
    Key::new("dns_addr", Kind::Text, "Address for DNS, HOST:PORT: finds services. Consul has 127.0.0.1:8600. Thane only.")
        .flag("dns-addr"),
    Key::new("domain", Kind::Text, "Domain of services in DNS. Thane only.").flag("domain").default("consul"),
    Key::new("cell", Kind::Text, "Cell of this member in a fleet of clusters: NAME, or NAME/COUNT for one of so many. Thane only.")
        .flag("cell"),
    Key::new("fleet", Kind::Text, "Fleet of the cell. Cells of different fleets never talk. Thane only.").flag("fleet"),
    Key::new("cell_gateway", Kind::Bool, "If a cell has gateways, only they connect to other cells. Thane only.")
        .flag("cell-gateway"),
    Key::new("datacenter", Kind::Text, "Name of this cluster for clients of Consul, unless it is a cell. Thane only.")
        .flag("datacenter")
        .default("dc1"),
    Key::new("recursors", Kind::List, "DNS server for all other domains, ADDR or ADDR:PORT. Thane only.")
        .flag("recursor"),
    Key::new("dns_ttl", Kind::Duration, "How long clients may keep an answer of DNS. Thane only.").flag("dns-ttl"),
    Key::new("dns_only_passing", Kind::Bool, "Leave services with a warning out of DNS. Thane only.")
        .flag("dns-only-passing"),
    Key::new(
        "enable_services",
        Kind::Bool,
        "List services of this member, and know those of all others, also without HTTP and DNS. Thane only.",
    )
    .flag("services"),
    Key::new("MsgpackUseNewTimeFormat", Kind::Ignored, "Known to the newest Serf; nothing depends on it."),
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
    fn these_are_reloaded() {
        let reloaded: Vec<&str> = KEYS.iter().filter(|key| key.reloads).map(|key| key.name).collect();
        assert_eq!(
            reloaded,
            [
                "tags",
                "role",
                "event_handlers",
                "event_handler_timeout",
                "log_level",
                "leave_on_terminate",
                "skip_leave_on_interrupt"
            ]
        );
    }

    /// Keeps the configuration reference in sync with the table.
    #[test]
    fn the_page_of_settings_has_each_key_as_it_is() {
        let page =
            include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/configuration.md"));
        let rows: Vec<Vec<&str>> = page
            .lines()
            .map(|line| line.split('|').map(str::trim).collect())
            .filter(|cells: &Vec<&str>| cells.len() >= 8 && cells[1].starts_with('`'))
            .collect();
        for key in KEYS {
            let name = format!("`{}`", key.name);
            let Some(row) = rows.iter().find(|row| row[1] == name) else {
                panic!("docs/reference/configuration.md has no row for {name}")
            };
            let flag = key.flag.map_or("—".to_owned(), |flag| format!("`-{}`", flag.name));
            let kind = match key.kind {
                Kind::Text | Kind::Secret => "string",
                Kind::Bool | Kind::Switch | Kind::Ignored => "boolean",
                Kind::Int | Kind::PositiveInt => "integer",
                Kind::Duration => "duration",
                Kind::List => "list",
                Kind::Map => "map",
            };
            let reload = if key.reloads { "yes" } else { "no" };
            assert_eq!(
                [row[2], row[3], row[5]],
                [flag.as_str(), kind, reload],
                "flag, type, reload of {name}"
            );
            let default = row[4].trim_matches('`');
            assert!(
                !default.is_empty() && (key.default.is_empty() || key.default == default),
                "default of {name}"
            );
        }
        assert_eq!(rows.len(), KEYS.len(), "docs/reference/configuration.md has a row for no key");
    }
}
