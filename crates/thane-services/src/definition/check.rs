//! The keys of a check definition, and their validation.

use std::collections::BTreeMap;
use std::time::Duration;

use thane::Error;
use thane::services::Health;

use super::decoder::{Decoder, Field, Source, either, field, ignored, shown, stores, underscored};
use super::service::only_default;
use super::{CheckDefinition, CheckOptions, Probe, Protocol};
use crate::document::Tree;

/// Minimum time between two probes, as in Consul.
pub(crate) const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The timeout of a check that does not set one, as in Consul.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);
/// The default timeout of a script.
pub(crate) const SCRIPT_TIMEOUT: Duration = Duration::from_secs(30);
/// Minimum time for which a service is critical before it is deregistered, as in Consul.
pub(crate) const DEREGISTER_AFTER_MIN: Duration = Duration::from_secs(60);

/// The owner of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Owner {
    /// The service whose definition contains the check.
    Service,
    /// The node, or the service that it names.
    Named,
}

/// The raw values of a check. An empty string or list means that the key is missing.
#[derive(Debug, Default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "each bool is a separate key of the definition"
)]
struct Draft {
    id: String,
    name: String,
    notes: String,
    service_id: String,
    initial: Health,
    args: Vec<String>,
    http: String,
    method: String,
    header: BTreeMap<String, Vec<String>>,
    body: String,
    disable_redirects: bool,
    tls_server_name: String,
    tls_skip_verify: bool,
    tcp: String,
    tcp_use_tls: bool,
    udp: String,
    h2ping: String,
    h2ping_use_tls: Option<bool>,
    grpc: String,
    grpc_use_tls: bool,
    ttl: Option<Duration>,
    alias_service: String,
    interval: Option<Duration>,
    timeout: Option<Duration>,
    success_before_passing: u32,
    failures_before_warning: u32,
    failures_before_critical: u32,
    deregister_after: Option<Duration>,
}

/// The keys of a check.
const FIELDS: &[Field<Draft>] = &[
    field("id", "ID", stores!(id => id)),
    either(field("check_id", "CheckID", stores!(id => id))),
    field("name", "Name", stores!(id => name)),
    field("notes", "Notes", stores!(text => notes)),
    either(field("service_id", "ServiceID", stores!(id => service_id))),
    field("status", "Status", |check, tree, from| {
        health(tree, from, &mut check.initial);
    }),
    field("args", "Args", stores!(texts => args)),
    either(field("script_args", "ScriptArgs", stores!(texts => args))),
    field("http", "HTTP", stores!(text => http)),
    field("method", "Method", stores!(text => method)),
    field("header", "Header", stores!(map(texts) => header)),
    field("body", "Body", stores!(text => body)),
    underscored(field(
        "disable_redirects",
        "DisableRedirects",
        stores!(bool => disable_redirects),
    )),
    either(field(
        "tls_server_name",
        "TLSServerName",
        stores!(id => tls_server_name),
    )),
    either(field(
        "tls_skip_verify",
        "TLSSkipVerify",
        stores!(bool => tls_skip_verify),
    )),
    field("tcp", "TCP", stores!(text => tcp)),
    underscored(field(
        "tcp_use_tls",
        "TCPUseTLS",
        stores!(bool => tcp_use_tls),
    )),
    field("udp", "UDP", stores!(text => udp)),
    field("h2ping", "H2PING", stores!(text => h2ping)),
    underscored(field(
        "h2ping_use_tls",
        "H2PingUseTLS",
        |check, tree, from| {
            from.bool(tree, check.h2ping_use_tls.insert(true));
        },
    )),
    field("grpc", "GRPC", stores!(text => grpc)),
    underscored(field(
        "grpc_use_tls",
        "GRPCUseTLS",
        stores!(bool => grpc_use_tls),
    )),
    field("ttl", "TTL", stores!(duration => ttl)),
    field(
        "alias_service",
        "AliasService",
        stores!(id => alias_service),
    ),
    field("interval", "Interval", stores!(duration => interval)),
    field("timeout", "Timeout", stores!(duration => timeout)),
    field(
        "success_before_passing",
        "SuccessBeforePassing",
        stores!(count => success_before_passing),
    ),
    field(
        "failures_before_warning",
        "FailuresBeforeWarning",
        stores!(count => failures_before_warning),
    ),
    field(
        "failures_before_critical",
        "FailuresBeforeCritical",
        stores!(count => failures_before_critical),
    ),
    either(field(
        "deregister_critical_service_after",
        "DeregisterCriticalServiceAfter",
        stores!(duration => deregister_after),
    )),
    field("script", "Script", |_, tree, from| {
        unsupported(
            tree,
            from,
            "this key has been replaced by args: write args = [\"PROGRAM\", \"ARGUMENT\"]",
        );
    }),
    either(field(
        "docker_container_id",
        "DockerContainerID",
        |_, tree, from| {
            unsupported(
                tree,
                from,
                "Docker checks are not supported: write args = [\"docker\", \"exec\", ...]",
            );
        },
    )),
    field("alias_node", "AliasNode", |_, tree, from| {
        unsupported(
            tree,
            from,
            "an alias can only refer to a service on the same agent: use alias_service alone",
        );
    }),
    field("os_service", "OSService", |_, tree, from| {
        unsupported(
            tree,
            from,
            "this type of check requires Windows: write args = [\"systemctl\", \"is-active\", ...]",
        );
    }),
    ignored("proxy_http", "ProxyHTTP"),
    ignored("proxy_grpc", "ProxyGRPC"),
    ignored("token", "Token"),
    ignored("shell", "Shell"),
    ignored("output_max_size", "OutputMaxSize"),
    field("namespace", "Namespace", only_default),
    field("partition", "Partition", only_default),
];

/// Rejects a key unless its value is empty. Some clients send an empty value for every key that
/// they do not use.
fn unsupported(tree: &Tree, from: &mut Decoder, advice: &str) {
    let mut value = String::new();
    from.text(tree, &mut value);
    if !value.is_empty() {
        from.fault(tree.at, advice);
    }
}

/// Reads a state. An empty string leaves the default.
pub(super) fn health(tree: &Tree, from: &mut Decoder, into: &mut Health) {
    let mut name = String::new();
    from.text(tree, &mut name);
    match Health::parse(&name) {
        Some(health) => *into = health,
        None if name.is_empty() => {}
        None => from.fault(tree.at, "the status must be passing, warning or critical"),
    }
}

/// Reads a check.
pub(super) fn read(from: &mut Decoder, tree: &Tree, owner: Owner) -> Option<CheckDefinition> {
    let before = from.faults.len();
    let mut draft = Draft::default();
    from.fields(&[FIELDS], tree, &mut draft);
    if from.faults.len() > before {
        return None;
    }
    if owner == Owner::Named && draft.name.is_empty() {
        if from.source == Source::Request || draft.id.is_empty() {
            from.fault(tree.at, "the check has no name: add one");
        }
        draft.name.clone_from(&draft.id);
    }
    let options = draft
        .options()
        .map_err(|problem| from.fault(tree.at, problem.message()))
        .ok();
    let probe = draft
        .probe()
        .map_err(|problem| from.fault(tree.at, problem.message()))
        .ok();
    let is_script = matches!(probe, Some(Probe::Script { .. }));
    if is_script && from.source == Source::Request {
        from.forbidden(
            tree.at,
            "script checks cannot be registered over HTTP: put this check in one of the agent's \
             definition files",
        );
    }
    let present = |text: String| Some(text).filter(|text| !text.is_empty());
    let definition = CheckDefinition {
        id: present(draft.id),
        name: draft.name,
        notes: draft.notes,
        service_id: present(draft.service_id).filter(|_| owner == Owner::Named),
        initial: draft.initial,
        probe: probe?,
        interval: draft.interval.unwrap_or_default().max(INTERVAL_MIN),
        timeout: draft
            .timeout
            .unwrap_or(if is_script { SCRIPT_TIMEOUT } else { TIMEOUT }),
        success_before_passing: draft.success_before_passing.max(1),
        failures_before_critical: draft
            .failures_before_critical
            .max(draft.failures_before_warning)
            .max(1),
        deregister_after: draft
            .deregister_after
            .map(|after| after.max(DEREGISTER_AFTER_MIN)),
        options: options?,
    };
    (from.faults.len() == before).then_some(definition)
}

impl Draft {
    fn options(&self) -> Result<CheckOptions, Error> {
        let warning = self.failures_before_warning;
        let critical = self.failures_before_critical;
        if critical != 0 && warning > critical {
            return Err(Error::invalid(format!(
                "failures_before_warning ({warning}) is greater than failures_before_critical \
                 ({critical}): lower it"
            )));
        }
        let skip_verify = self.tls_skip_verify;
        let protocol = if !self.udp.is_empty() {
            Protocol::Udp
        } else if !self.h2ping.is_empty() {
            Protocol::H2Ping {
                use_tls: self.h2ping_use_tls.unwrap_or(true),
                skip_verify,
            }
        } else if !self.tcp.is_empty() && self.tcp_use_tls {
            Protocol::Tls { skip_verify }
        } else {
            Protocol::Tcp
        };
        Ok(CheckOptions {
            protocol,
            tls_server_name: Some(self.tls_server_name.clone()).filter(|name| !name.is_empty()),
            disable_redirects: self.disable_redirects,
            failures_before_warning: Some(warning)
                .filter(|warning| (1..critical).contains(warning)),
        })
    }

    /// Builds the probe. A check must have exactly one.
    fn probe(&mut self) -> Result<Probe, Error> {
        let kinds = [
            ("args", !self.args.is_empty()),
            ("http", !self.http.is_empty()),
            ("tcp", !self.tcp.is_empty()),
            ("udp", !self.udp.is_empty()),
            ("h2ping", !self.h2ping.is_empty()),
            ("grpc", !self.grpc.is_empty()),
            ("ttl", self.ttl.is_some()),
            ("alias_service", !self.alias_service.is_empty()),
        ];
        let given: Vec<_> = kinds
            .iter()
            .filter(|(_, is_given)| *is_given)
            .map(|(kind, _)| *kind)
            .collect();
        let kind = match given[..] {
            [kind] => kind,
            [] => {
                return Err(Error::invalid(
                    "the check has no type: set args, http, tcp, udp, grpc, h2ping, ttl or \
                     alias_service",
                ));
            }
            _ => {
                return Err(Error::invalid(format!(
                    "a check can have only one type: keep one of {}",
                    given.join(", ")
                )));
            }
        };
        match (kind, self.interval) {
            ("ttl", Some(_)) => {
                return Err(Error::invalid(
                    "a check cannot have both interval and ttl: remove one of them",
                ));
            }
            ("args" | "http" | "tcp" | "udp" | "h2ping" | "grpc", None) => {
                return Err(Error::invalid(
                    "the interval is missing or zero: set one, such as \"10s\"",
                ));
            }
            _ => {}
        }
        let is_url = |scheme: &str| {
            self.http
                .get(..scheme.len())
                .is_some_and(|start| start.eq_ignore_ascii_case(scheme))
        };
        if kind == "http" && !["http://", "https://"].into_iter().any(is_url) {
            return Err(Error::invalid(format!(
                "{} is not a URL: write http://HOST:PORT/PATH",
                shown(&crate::without_secrets(&self.http))
            )));
        }
        let address = [&self.tcp, &self.udp, &self.h2ping]
            .into_iter()
            .find(|address| !address.is_empty());
        if let Some(address) = address {
            if address
                .rsplit_once(':')
                .is_none_or(|(_, port)| port.is_empty() || port.ends_with(']'))
            {
                return Err(Error::invalid(format!(
                    "{} has no port: write HOST:PORT",
                    shown(address)
                )));
            }
            return Ok(Probe::Tcp {
                address: address.clone(),
            });
        }
        let take = std::mem::take::<String>;
        let tls_skip_verify = self.tls_skip_verify;
        Ok(match kind {
            "args" => Probe::Script {
                args: std::mem::take(&mut self.args),
            },
            "http" => Probe::Http {
                url: take(&mut self.http),
                method: take(&mut self.method),
                header: std::mem::take(&mut self.header),
                body: take(&mut self.body),
                tls_skip_verify,
            },
            "grpc" => Probe::Grpc {
                target: take(&mut self.grpc),
                use_tls: self.grpc_use_tls,
                tls_skip_verify,
            },
            "ttl" => Probe::Ttl(self.ttl.unwrap_or_default()),
            _ => Probe::Alias {
                service_id: take(&mut self.alias_service),
            },
        })
    }
}
