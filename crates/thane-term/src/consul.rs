//! Thane's equivalents of Consul's flags and commands, for users who type them out of habit.

/// Names, separated by spaces, and the advice for them.
type Table = &'static [(&'static str, &'static str)];

const AGENT_FLAGS: Table = &[
    (
        "server bootstrap bootstrap-expect",
        "Thane has no servers: name the Raft voters with -voters=a,b,c on every agent, or let \
         'thane init' write the configuration.",
    ),
    (
        "ui ui-dir ui-content-path",
        "The web UI is part of the HTTP API: set -http-addr=127.0.0.1:8500.",
    ),
    (
        "client",
        "Each API has its own address: set -http-addr, -dns-addr and -rpc-addr.",
    ),
    ("http-port https-port", "Set -http-addr=HOST:PORT."),
    ("dns-port", "Set -dns-addr=HOST:PORT."),
    (
        "serf-lan-bind serf-lan-port server-port",
        "Gossip and Raft share one address: set -bind=HOST:PORT.",
    ),
    (
        "join-wan retry-join-wan advertise-wan serf-wan-bind serf-wan-port",
        "Datacenters are cells: set -cell=NAME, and -retry-join to a member of any cell.",
    ),
    (
        "enable-script-checks enable-local-script-checks",
        "Script checks in configuration files need no flag.",
    ),
    (
        "hcl config-format",
        "Translate Consul's settings with 'thane migrate consul-config'.",
    ),
    (
        "log-file log-json",
        "The agent logs to standard output, as JSON with -log-format=json, and with -syslog also to syslog.",
    ),
];

const CLIENT_FLAGS: Table = &[
    (
        "token token-file",
        "Pass the token with -rpc-auth or THANE_TOKEN.",
    ),
    (
        "http-addr",
        "Commands use the RPC port: set -rpc-addr or THANE_RPC_ADDR.",
    ),
    (
        "datacenter wan",
        "Datacenters are cells: see 'thane cells', and select one with -cell.",
    ),
    (
        "recurse",
        "List the keys with a prefix with 'thane kv list PREFIX'.",
    ),
];

const COMMANDS: [(&str, &str); 13] = [
    (
        "snapshot",
        "Use 'thane backup save' and 'thane backup restore'.",
    ),
    (
        "catalog",
        "Use 'thane services' for services, 'thane members' for nodes, and 'thane cells' for \
         datacenters.",
    ),
    (
        "watch",
        "Use 'thane template', or an agent's -event-handler.",
    ),
    (
        "exec",
        "Use 'thane query', with a handler for the query on each member.",
    ),
    ("maint", "Use 'thane services maint'."),
    ("keyring", "Use 'thane keys'."),
    ("debug", "Use 'thane doctor' and 'thane monitor'."),
    (
        "tls",
        "Members need no certificates: 'thane init' gives each an identity.",
    ),
    ("peering", "Use 'thane cells'."),
    ("connect", "Thane has no service mesh."),
    ("intention", "Thane has no service mesh."),
    ("operator raft", "Use 'thane voters'."),
    (
        "acl bootstrap",
        "'thane init' creates the first token. In other clusters, use an agent's rpc_auth.",
    ),
];

/// Returns advice for a flag that `command` does not have, if Consul has it.
pub fn flag_advice(command: &str, flag: &str) -> Option<&'static str> {
    let table = if command == "agent" {
        AGENT_FLAGS
    } else {
        CLIENT_FLAGS
    };
    table
        .iter()
        .find(|(names, _)| names.split(' ').any(|name| name == flag))
        .map(|(_, advice)| *advice)
}

/// Returns advice for a command that Thane does not have, if Consul has it. The name includes the
/// command's group.
pub fn command_advice(command: &str) -> Option<&'static str> {
    COMMANDS
        .iter()
        .find(|(name, _)| *name == command)
        .map(|(_, advice)| *advice)
}
