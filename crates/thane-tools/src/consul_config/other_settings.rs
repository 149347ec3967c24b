//! The Consul settings that have no counterpart in Thane, with advice for each.

use thane_config::document::nearest;

use self::Verdict::{NotNeeded, Protective, Unsupported};
use super::definitions::NO_MESH;
use super::{Outcome, Translation};

/// The verdict on a setting that is turned on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    NotNeeded,
    Unsupported,
    /// Unsupported, and the agent is less protected without it.
    Protective,
}

/// Settings, separated by spaces, with their verdict and advice. A `*` matches any text. The first
/// match counts.
const ADVICE: &[(Verdict, &str, &str)] = &[
    (
        NotNeeded,
        "node_name node_meta datacenter data_dir domain log_level syslog_facility encrypt \
         bind_addr serf_lan advertise_addr client_addr retry_join start_join retry_interval \
         reconnect_timeout recursor recursors dns_config.node_ttl dns_config.service_ttl \
         telemetry.statsd_address telemetry.statsite_address",
        "It is empty, or another setting overrides it.",
    ),
    // Access control
    (
        NotNeeded,
        "acl.enabled acl_datacenter acl.default_policy acl_default_policy acl.tokens.default \
         acl_token acl.tokens.dns",
        "It has no effect, because ACLs are off or another setting overrides it.",
    ),
    (
        NotNeeded,
        "acl.tokens.initial_management acl.tokens.master acl_master_token \
         acl.tokens.agent_recovery acl.tokens.agent_master acl_agent_master_token",
        "An agent has one root token, rpc_auth. 'thane migrate consul-data' copies the cluster's \
         tokens.",
    ),
    (
        NotNeeded,
        "acl.tokens.agent acl_agent_token acl.tokens.replication acl_replication_token \
         acl.tokens.managed_service_provider acl.tokens.config_file_service_registration \
         acl.enable_token_persistence acl.msp_disable_bootstrap",
        "An agent needs no token for its own work.",
    ),
    (
        NotNeeded,
        "acl.down_policy acl_down_policy acl.policy_ttl acl.role_ttl acl.token_ttl \
         acl.disabled_ttl acl_ttl acl.enable_token_replication enable_acl_replication \
         acl_enforce_version_8",
        "Every agent has a copy of all policies and tokens.",
    ),
    (
        Protective,
        "acl.enable_key_list_policy acl_enable_key_list_policy",
        "A token that may read keys may also list them.",
    ),
    (
        Protective,
        "auto_config",
        "An agent cannot fetch its settings from the servers. Pass -acl if they enforce ACLs.",
    ),
    (
        Protective,
        "audit",
        "The audit log is not translated. Set audit_log to the path of a file.",
    ),
    (
        Protective,
        "http_config.block_endpoints http_config.allow_write_http_from",
        "HTTP cannot be restricted by path or by client address. Use ACLs or a reverse proxy.",
    ),
    (
        Protective,
        "partition segment segments",
        "Thane has no admin partitions or network segments. Use separate clusters.",
    ),
    (
        Unsupported,
        "unix_sockets.user unix_sockets.group unix_sockets.mode",
        "A socket has mode 0660, and belongs to the agent's user and group.",
    ),
    // TLS
    (
        NotNeeded,
        "tls_min_version tls_cipher_suites tls_prefer_server_cipher_suites tls.*.tls_min_version \
         tls.*.tls_cipher_suites",
        "HTTPS uses TLS 1.2 or 1.3, and only AEAD ciphers.",
    ),
    (
        NotNeeded,
        "ca_file ca_path cert_file key_file server_name verify_incoming verify_incoming_https \
         verify_incoming_rpc verify_outgoing verify_server_hostname tls.*.ca_file tls.*.ca_path \
         tls.*.cert_file tls.*.key_file tls.*.verify_incoming tls.*.verify_outgoing \
         tls.*.verify_server_hostname auto_encrypt.tls auto_encrypt.allow_tls auto_encrypt.dns_san \
         auto_encrypt.ip_san",
        "The gossip key or member identities encrypt all traffic between agents, including Raft.",
    ),
    (
        NotNeeded,
        "encrypt_verify_incoming encrypt_verify_outgoing",
        "An agent with a gossip key always requires encryption.",
    ),
    (
        NotNeeded,
        "disable_keyring_file",
        "Thane always saves key rotations in its data directory.",
    ),
    // Network
    (
        NotNeeded,
        "ports.server ports.serf_wan ports.rpc addresses.rpc",
        "All traffic between agents uses the gossip port.",
    ),
    (
        Unsupported,
        "retry_join_wan start_join_wan primary_gateways",
        "To connect datacenters, make each one a cell: set cell.",
    ),
    (
        NotNeeded,
        "primary_datacenter primary_gateways_interval serf_wan retry_interval_wan retry_max_wan \
         reconnect_timeout_wan gossip_wan",
        "Cells have no primary datacenter and no WAN pool.",
    ),
    (
        NotNeeded,
        "advertise_addr_wan",
        "It matters only between datacenters. See advertise_networks.",
    ),
    (
        Unsupported,
        "translate_wan_addrs tagged_addresses advertise_addr_ipv4 advertise_addr_ipv6 \
         advertise_addr_wan_ipv4 advertise_addr_wan_ipv6",
        "Clients always get a node's advertised address. Members can use others: see \
         advertise_networks.",
    ),
    (
        Unsupported,
        "gossip_lan",
        "Choose the timing with profile and detector.",
    ),
    (
        Unsupported,
        "advertise_reconnect_timeout",
        "Set reconnect_timeout on all agents.",
    ),
    (
        Unsupported,
        "retry_join_azure retry_join_ec2 retry_join_gce",
        "Pass -retry-join='exec=COMMAND' with a command that prints the addresses.",
    ),
    (NotNeeded, "protocol", "Agents negotiate the protocol."),
    // Service mesh
    (Unsupported, "connect config_entries peering xds", NO_MESH),
    (
        NotNeeded,
        "enable_central_service_config default_intention_policy ports.grpc ports.grpc_tls \
         ports.sidecar_min_port ports.sidecar_max_port ports.expose_min_port ports.expose_max_port \
         ports.proxy_min_port ports.proxy_max_port addresses.grpc addresses.grpc_tls tls.grpc \
         locality",
        "It is for the service mesh and gRPC, which Thane does not have.",
    ),
    // Raft
    (
        NotNeeded,
        "non_voting_server read_replica",
        "Every agent serves reads, and only the agents in voters vote.",
    ),
    (
        NotNeeded,
        "autopilot server_rejoin_age_max",
        "Add and remove voters with 'thane voters'.",
    ),
    (
        NotNeeded,
        "performance raft_protocol raft_boltdb raft_logstore raft_prevote_disabled \
         raft_snapshot_interval raft_snapshot_threshold raft_trailing_logs",
        "Raft has no tuning settings.",
    ),
    (
        NotNeeded,
        "cache rpc use_streaming_backend discovery_max_stale http_config.use_cache \
         dns_config.allow_stale dns_config.max_stale dns_config.use_cache dns_config.cache_max_age",
        "Every agent responds from its own copy of the catalog.",
    ),
    (
        Unsupported,
        "limits default_query_time max_query_time session_ttl_min http_config.max_header_bytes \
         check_output_max_size check_deregister_interval_min",
        "Thane's limits are fixed. See Limits in the manual.",
    ),
    // DNS
    (
        Unsupported,
        "alt_domain",
        "DNS serves one domain. Rewrite the other in your resolver.",
    ),
    (
        Unsupported,
        "dns_config.soa \
         dns_config.recursor_strategy dns_config.recursor_timeout dns_config.disable_compression \
         dns_config.prefer_namespace dns_config.enable_additional_node_meta_txt",
        "This part of DNS is not configurable.",
    ),
    // HTTP
    (
        NotNeeded,
        "ui ui_config",
        "The web UI is always at /ui/ on the HTTP address.",
    ),
    (
        Unsupported,
        "ui_dir ui_content_path",
        "The web UI is built in, and always at /ui/.",
    ),
    (
        Unsupported,
        "http_config.response_headers http_api_response_headers",
        "Add headers in a reverse proxy.",
    ),
    (
        NotNeeded,
        "disable_http_unprintable_char_filter enable_debug",
        "Thane has no such filter, and no debug endpoints.",
    ),
    // Checks and watches
    (
        NotNeeded,
        "enable_local_script_checks",
        "Script checks in configuration files always run.",
    ),
    (
        Unsupported,
        "enable_script_checks enable_remote_script_checks",
        "Script checks run from configuration files, but cannot be registered over HTTP.",
    ),
    (
        NotNeeded,
        "check_update_interval check_reap_interval discard_check_output",
        "Check results do not go through Raft.",
    ),
    (
        Unsupported,
        "watches",
        "Run 'consul watch' against the agent, or use event_handlers or 'thane template'.",
    ),
    (
        NotNeeded,
        "disable_remote_exec",
        "Thane has no remote execution. To run a script on demand, use an event handler.",
    ),
    // The process
    (
        Unsupported,
        "log_file log_rotate_bytes log_rotate_duration log_rotate_max_files",
        "The agent logs to standard output, or to syslog with enable_syslog.",
    ),
    (
        Unsupported,
        "pid_file",
        "Let the service manager track the process.",
    ),
    (
        Unsupported,
        "auto_reload_config",
        "Run 'thane reload' after a change.",
    ),
    (
        Unsupported,
        "telemetry.prometheus_retention_time",
        "Scrape /metrics on the HTTP address. The metrics have different names.",
    ),
    (
        Unsupported,
        "telemetry.*",
        "Thane has Prometheus metrics, statsd_addr and statsite_addr, without further options.",
    ),
    (
        NotNeeded,
        "node_id disable_host_node_id",
        "A node is identified by its name.",
    ),
    (
        NotNeeded,
        "disable_update_check disable_anonymous_signature reporting license_path \
         license_poll_base_time cloud",
        "Thane contacts no vendor, and needs no license.",
    ),
    (
        NotNeeded,
        "version experiments",
        "It applies only to Consul's own binary.",
    ),
];

impl Translation<'_> {
    /// Reports every setting that no other step has reported.
    pub(super) fn other_settings(&mut self) {
        let source = self.source;
        for name in source.names() {
            if self.report.has(name) {
                continue;
            }
            match advice(name) {
                None => {
                    let meant =
                        nearest(name, patterns()).map(|near| format!("Did you mean {near}?"));
                    let place = source.place(name).unwrap_or_default();
                    self.lose(
                        name,
                        &format!("{place}: {name} is not a known Consul setting."),
                        &meant.unwrap_or_default(),
                    );
                }
                Some((NotNeeded, note)) => self.explain(&[name], Outcome::NotNeeded, note),
                Some(_) if !source.is_on(name) || self.is_default(name) => {
                    self.explain(
                        &[name],
                        Outcome::NotNeeded,
                        "It is off, or has its default value.",
                    );
                }
                Some((Unsupported, note)) => self.explain(&[name], Outcome::Unsupported, note),
                Some((Protective, note)) => self.lose(name, note, ""),
            }
        }
    }

    fn is_default(&self, name: &str) -> bool {
        name == "partition" && matches!(self.source.text(name), Ok(Some("default")))
    }
}

fn patterns() -> impl Iterator<Item = &'static str> {
    ADVICE.iter().flat_map(|(_, names, _)| names.split(' '))
}

fn advice(name: &str) -> Option<(Verdict, &'static str)> {
    let matches = |pattern: &str| match pattern.split_once('*') {
        Some((start, end)) => name
            .strip_prefix(start)
            .is_some_and(|rest| rest.ends_with(end)),
        None => pattern == name,
    };
    let (verdict, _, note) = ADVICE
        .iter()
        .find(|(_, names, _)| names.split(' ').any(matches))?;
    Some((*verdict, note))
}
