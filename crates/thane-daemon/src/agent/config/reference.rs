//! Generates the tables of settings in the configuration reference from [`KEYS`].

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;

use super::keys::{KEYS, Key, Kind, Topic, key};

const PAGE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../docs/reference/configuration.md"
);
const REGENERATE: &str = "THANE_BLESS=1 cargo test -p thane-daemon --lib config::reference";
const END: &str = "<!-- End of generated tables -->\n";

/// The sections of the keys that have no flag, by prefix.
const SECTIONS: &[(Topic, &[&str])] = &[
    (
        Topic::Node,
        &[
            "leave_on_terminate",
            "skip_leave_on_interrupt",
            "validate_node_names",
        ],
    ),
    (Topic::Handlers, &["user_event_", "query_"]),
    (Topic::Encryption, &["join_token"]),
    (Topic::Storage, &["order_voters"]),
    (Topic::Services, &["dns_", "check_"]),
    (Topic::Apis, &["rpc_", "http_", "operator_"]),
    (
        Topic::Gossip,
        &[
            "reconnect_",
            "tombstone_",
            "dead_node_",
            "disable_",
            "Msgpack",
        ],
    ),
    (Topic::Diagnostics, &["syslog_", "stats"]),
];

/// Links and details that are too long for `thane agent -h`, in Markdown.
const NOTES: &[(&str, &str)] = &[
    (
        "rpc_addr",
        "See [RPC](rpc.md) and [Unix sockets](security.md#unix-sockets).",
    ),
    (
        "rpc_auth",
        "Removing it requires a restart. See [Security](security.md#the-api-token).",
    ),
    ("acl", "See [Access control](../operations/security.md)."),
    (
        "audit_log",
        "A reload reopens it. See [Audit log](security.md#audit-log).",
    ),
    (
        "operator_public_keys",
        "At most 16. Adding the first key or removing the last requires a restart. See \
         [Policies](security.md#policies).",
    ),
    (
        "identity",
        "A reload switches between `optional` and `required`. See [Member \
         identities](../operations/security.md).",
    ),
    (
        "mdns.interface",
        r#"Defaults to `interface`. In JSON, write `"mdns": {"interface": "eth1"}`."#,
    ),
    (
        "snapshot_path",
        "It lets the agent rejoin its cluster without a seed. Defaults to `members.snapshot` in \
         `data_dir`.",
    ),
    (
        "label",
        "See [Reused addresses](../concepts/failure-detection.md#reused-addresses).",
    ),
    ("keyring_file", "Cannot be combined with `encrypt_key`."),
    ("tags", "Tags are visible to all members."),
    ("tags_file", "Cannot be combined with `tags`."),
    (
        "event_handlers",
        "See [Events and handlers](../how-to/events-and-handlers.md).",
    ),
    (
        "user_event_size_limit",
        "An event must also fit in one packet.",
    ),
    ("profile", "See [Timing profiles](#timing-profiles)."),
    (
        "detector",
        "See [Failure detection](../concepts/failure-detection.md).",
    ),
    (
        "dead_node_reclaim_time",
        "This applies to a member at a different address. `0s` means never.",
    ),
    (
        "data_dir",
        "Registered services and a voter's Raft log are stored there too.",
    ),
    (
        "disable_topics",
        "The agent neither stores nor forwards their messages.",
    ),
    (
        "voters",
        "A later list replaces an earlier one. See [Voters](../operations/voters.md).",
    ),
    (
        "http_addr",
        "HTTP and the web UI are off without it. A non-loopback address requires `rpc_auth`, `acl` \
         or `http_trusted_network`.",
    ),
    (
        "http_trusted_network",
        "See [Trusted networks](security.md#trusted-networks).",
    ),
    (
        "retry_join",
        "See [Seeds from a command](#seeds-from-a-command).",
    ),
    (
        "http_hosts",
        "See [The Host header](security.md#the-host-header).",
    ),
    ("dns_addr", "DNS is off without it."),
    (
        "recursors",
        "Without any, queries for other domains are refused.",
    ),
    (
        "cell",
        "A hash of the node name selects one of the COUNT cells. See [Cells](../how-to/cells.md).",
    ),
    ("record", "See [Recording format](recording-format.md)."),
];

/// Returns the default of a key, including the defaults that the library applies.
fn default(key: &Key) -> String {
    let library = thane::Config::lan("node", ([127, 0, 0, 1], 7946).into());
    let seconds = |duration: std::time::Duration| match duration.as_secs() {
        seconds if seconds % 3600 == 0 => format!("{}h", seconds / 3600),
        seconds => format!("{seconds}s"),
    };
    let value = match (key.name, key.kind) {
        ("reconnect_interval", _) => seconds(library.reconnect_interval),
        ("reconnect_timeout", _) => seconds(library.reconnect_timeout),
        ("tombstone_timeout", _) => seconds(library.tombstone_timeout),
        ("user_event_size_limit", _) => library.user_event_size_limit.to_string(),
        ("query_size_limit", _) => library.query_size_limit.to_string(),
        ("query_response_size_limit", _) => library.query_response_size_limit.to_string(),
        ("dns_ttl", _) => "0s".to_owned(),
        (_, Kind::Bool | Kind::Ignored) => "false".to_owned(),
        _ if key.default.is_empty() => return "—".to_owned(),
        _ => key.default.to_owned(),
    };
    format!("`{value}`")
}

fn section(key: &Key) -> Topic {
    let listed = SECTIONS
        .iter()
        .find(|(_, prefixes)| prefixes.iter().any(|prefix| key.name.starts_with(prefix)));
    let topic = key
        .flag
        .map(|flag| flag.topic)
        .or(listed.map(|(topic, _)| *topic));
    topic.unwrap_or_else(|| panic!("add `{}` to SECTIONS", key.name))
}

fn description(key: &Key) -> String {
    // The help describes the flag, which has the opposite sense.
    if key.name == "enable_compression" {
        return "Compress outgoing traffic, except large topic messages. The flag turns compression \
                off."
            .to_owned();
    }
    let note = NOTES
        .iter()
        .find(|(name, _)| *name == key.name)
        .map(|(_, note)| *note);
    [Some(key.help), note]
        .into_iter()
        .flatten()
        .collect::<Vec<_>>()
        .join(" ")
        .replace('|', r"\|")
}

fn row(key: &Key) -> String {
    let flag = key
        .flag
        .map_or("—".to_owned(), |flag| format!("`-{}`", flag.name));
    let kind = match key.kind {
        Kind::Text | Kind::Secret => "string",
        Kind::Addresses => "string or list",
        Kind::Bool | Kind::Switch | Kind::Ignored => "boolean",
        Kind::Int | Kind::PositiveInt => "integer",
        Kind::Duration => "duration",
        Kind::List => "list",
        Kind::Map => "map",
    };
    let reload = if key.reloads { "yes" } else { "no" };
    format!(
        "| `{}` | {flag} | {kind} | {} | {reload} | {} |\n",
        key.name,
        default(key),
        description(key)
    )
}

fn tables() -> String {
    let mut sections = BTreeMap::<Topic, String>::new();
    for key in KEYS {
        sections
            .entry(section(key))
            .or_default()
            .push_str(&row(key));
    }
    let mut text = String::from("\n");
    for (topic, rows) in sections {
        let header = "| Key | Flag | Type | Default | Reload | Description |\n| --- | --- | --- | \
                      --- | --- | --- |";
        writeln!(text, "### {}\n\n{header}\n{rows}", topic.heading()).unwrap();
    }
    text
}

#[test]
fn the_configuration_reference_is_current() {
    // Panics if a note refers to a key that no longer exists.
    for (name, _) in NOTES {
        key(name);
    }
    let start = format!("<!-- Generated. To update, run: {REGENERATE} -->\n");
    let page = fs::read_to_string(PAGE).unwrap();
    let (before, rest) = page.split_once(&start).unwrap();
    let (committed, after) = rest.split_once(END).unwrap();
    if std::env::var_os("THANE_BLESS").is_some() {
        fs::write(PAGE, format!("{before}{start}{}{END}{after}", tables())).unwrap();
    } else {
        assert!(
            committed == tables(),
            "docs/reference/configuration.md is out of date; regenerate it: {REGENERATE}"
        );
    }
}

/// Serf's settings never change, so the list is kept by hand.
#[test]
fn the_settings_that_are_listed_as_serfs_exist() {
    let page = fs::read_to_string(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../COMPATIBILITY.md"
    ))
    .unwrap();
    let section = page
        .split("\n### Serf's settings\n")
        .nth(1)
        .unwrap()
        .split("\n#")
        .next()
        .unwrap();
    let names: Vec<_> = section.split('`').skip(1).step_by(2).collect();
    assert!(names.len() > 50, "{names:?}");
    let flags = crate::agent::flags();
    for name in names {
        match name.strip_prefix('-') {
            Some(name) => assert!(flags.infos().any(|flag| flag.name == name), "-{name}"),
            None => _ = key(name),
        }
    }
}
