//! A dry run of the agent's startup, for `thane validate`. It uses the same validation code as a
//! real startup.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::{env, fs};

use thane::Key;
use thane_api::exposure::Exposure;
use thane_dns::Zone;
use thane_order::Raft;
use thane_order::internal::{StartError, check_settings};
use thane_services::Registry;
use thane_term::{host, hostport, unix_socket};

use super::listeners::{Reach, host_and_port};
use super::settings::{Settings, flags};
use super::start::{check_conflicts, checked_protocol};
use super::{address, config, keyring_file, operator_keys, preflight};
use crate::logging::{LogLevel, SyslogSink};
use crate::operations::agent::{PROTOCOL_MAX, check_tags};

/// The messages that an agent would print about its configuration files.
#[derive(Debug, Default)]
pub struct Findings {
    /// The warnings that the agent would print at startup.
    pub warnings: Vec<String>,
    /// The errors that would prevent the agent from starting, or leave it unprotected.
    pub errors: Vec<String>,
}

/// The part of an agent's configuration that the files are expected to contain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// The whole configuration, so a missing setting is an error.
    Whole,
    /// Only the services and checks. A flag may supply a missing setting, so that is only a
    /// warning.
    Definitions,
}

/// Checks files and directories as one configuration, as if each were given with `-config-dir`. No
/// address is resolved or bound, and the data directory is not opened.
pub fn validate(paths: &[String], scope: Scope) -> Findings {
    // The agent stops at the first invalid file, but someone who is fixing them wants to see all of
    // them.
    let errors = config::file_errors(paths);
    if !errors.is_empty() {
        return Findings {
            errors,
            ..Findings::default()
        };
    }
    let arguments: Vec<_> = paths
        .iter()
        .map(|path| format!("-{}={path}", config::CONFIG_FILE))
        .collect();
    let parsed = flags().parse(&arguments).map_err(Into::into);
    examine(parsed.and_then(|parsed| Settings::read(&parsed)), scope)
}

/// Checks the configuration with which a running agent would start again: its flags, and the files
/// that they name. Also tests that this process could write the agent's files and listen on its
/// addresses. Returns `None` if the process is not an agent, or is hidden.
///
/// This changes the working directory to the agent's.
pub fn validate_restart(process: u32) -> Option<Findings> {
    let line = fs::read(format!("/proc/{process}/cmdline")).ok()?;
    let line = String::from_utf8_lossy(line.strip_suffix(b"\0")?);
    let arguments: Vec<_> = line.split('\0').map(str::to_owned).collect();
    let [_program, command, arguments @ ..] = &arguments[..] else {
        return None;
    };
    let parsed = flags()
        .parse(arguments)
        .ok()
        .filter(|_| command == "agent")?;
    // In a unit, the directory is the same already, so a failure changes nothing.
    _ = fs::read_link(format!("/proc/{process}/cwd")).and_then(env::set_current_dir);

    let settings = Settings::read(&parsed);
    let readable = settings.as_ref().ok().cloned();
    let mut findings = examine(settings, Scope::Whole);
    if let Some(settings) = readable.filter(|_| findings.errors.is_empty()) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .ok()?;
        findings.errors = runtime.block_on(preflight::check(&settings, process));
    }
    Some(findings)
}

/// Like [`validate`], but for a whole configuration that has not been written yet. Each file is
/// given by name and contents.
pub fn validate_contents(files: &[(String, Vec<u8>)]) -> Findings {
    let settings = config::read_contents(files).and_then(|(config, definitions)| {
        Settings::interpret(&flags().parse(&[])?, config, definitions)
    });
    examine(settings, Scope::Whole)
}

fn examine(settings: anyhow::Result<Settings>, scope: Scope) -> Findings {
    let settings = match settings {
        Ok(settings) => settings,
        Err(error) => {
            return Findings {
                errors: vec![error.to_string()],
                ..Findings::default()
            };
        }
    };
    let mut warnings = settings.warnings.clone();
    let mut errors = restart_errors(&settings);
    errors.extend(message(LogLevel::parse(&settings.log_level)));
    let tls = settings.serving.read_tls();
    let expiring = tls.iter().flatten().filter_map(Exposure::of_certificate);
    for Exposure { what, remedy, .. } in expiring.chain(
        settings
            .config
            .overrides
            .iter()
            .map(config::Override::describe),
    ) {
        warnings.push(format!("Warning: {what}. {remedy}"));
    }
    errors.extend(message(tls));
    let protocol = checked_protocol(settings.protocol)
        .ok()
        .flatten()
        .unwrap_or(PROTOCOL_MAX);
    if let Err(reason) = check_tags(protocol, &settings.tags, &[]) {
        errors.push(format!(
            "Invalid tags: {reason}; shorten or remove some of them"
        ));
    }
    let lost = settings.config.lost_protections().into_iter();
    let lost = lost.map(|lost| format!("{lost}. {}", Exposure::CONSUL_REMEDY));
    if scope == Scope::Whole {
        errors.extend(start_errors(&settings));
        errors.extend(lost.map(|lost| format!("Error: {lost}")));
        // Only a warning, because the agent may get -insecure or -encrypt as a flag.
        let safeguards = settings.safeguards(gossip_listener(&settings).map(|addr| addr.ip()));
        let refusal = message(settings.ensure_features_are_on(safeguards));
        warnings
            .extend(refusal.map(|it| format!("Warning: without further flags, the agent {it}")));
        settings
            .identity
            .check_signer(&settings.operator_keys, &mut warnings, &mut errors);
        if let Some(directory) = &settings.data_dir {
            errors.extend(operator_keys::missing_signers(
                directory,
                &settings.operator_keys,
            ));
        }
    } else {
        let incomplete = omissions(&settings).into_iter().chain(lost);
        warnings.extend(incomplete.map(|omission| format!("Warning: {omission}")));
        if settings.definitions.services.is_empty() && settings.definitions.checks.is_empty() {
            warnings.push("Warning: these files define no service and no check".to_owned());
        }
    }
    errors.extend(
        Registry::validate(settings.definitions)
            .iter()
            .map(ToString::to_string),
    );
    Findings { warnings, errors }
}

/// Checks that the settings are complete and consistent, and that the files that a start reads are
/// valid.
pub(super) fn start_errors(settings: &Settings) -> Vec<String> {
    let name = node_name(settings);
    let omissions = omissions(settings).into_iter();
    let mut errors: Vec<_> = omissions
        .map(|omission| format!("Error: {omission}"))
        .collect();
    errors.extend(message(check_conflicts(settings)));
    errors.extend(message(
        settings.identity.ensure_not_a_voters_name(&name, settings),
    ));
    errors.extend(message(settings.identity.check(&name)).map(|it| format!("Error: {it}")));
    errors.extend(
        settings
            .tags_file
            .as_ref()
            .and_then(|file| message(file.load())),
    );
    let data_dir = settings
        .data_dir
        .as_deref()
        .filter(|path| path.exists() && !path.is_dir());
    errors.extend(
        data_dir.map(|path| format!("Invalid data_dir: {} is not a directory", path.display())),
    );
    let keyring = settings.keyring_file.as_deref();
    errors.extend(keyring.and_then(|file| message(keyring_file::count(file))));
    errors
}

fn message<T>(result: Result<T, impl ToString>) -> Option<String> {
    result.err().map(|error| error.to_string())
}

/// Checks the values that an agent uses only when it starts.
pub(super) fn restart_errors(settings: &Settings) -> Vec<String> {
    let mut errors = Vec::from_iter(message(checked_protocol(settings.protocol)));
    match settings.key_and_profile() {
        Ok((key, _profile)) => {
            errors.extend(key.and_then(|key| Key::new(&key).err()).map(|reason| {
                format!("Invalid encryption key: {reason}; generate a key with 'thane keygen'")
            }));
        }
        Err(error) => errors.push(error.to_string()),
    }
    errors.extend(message(settings.tuning.check()));
    errors.extend(
        settings
            .syslog
            .as_deref()
            .and_then(|name| message(SyslogSink::facility(name))),
    );
    for (flag, address) in settings.gossip_addresses() {
        let port =
            hostport::split(address).and_then(|(_host, port)| port.map(hostport::port).transpose());
        errors.extend(
            port.err()
                .map(|reason| format!("Invalid {flag} address: {reason}")),
        );
    }
    let http = settings
        .serving
        .http_addrs
        .iter()
        .map(|http| ("http-addr", &http.address));
    let sockets = http
        .chain([("rpc-addr", &settings.rpc_addr)])
        .filter(|(_, it)| unix_socket::path(it).is_none());
    let dns = settings
        .serving
        .dns_addrs
        .iter()
        .map(|address| ("dns-addr", address));
    let mut listeners = Vec::from_iter(gossip_listener(settings).map(|address| ("bind", address)));
    for (flag, address) in sockets.chain(dns).chain(
        settings
            .metrics
            .metrics_addr
            .iter()
            .map(|it| ("metrics-addr", it)),
    ) {
        match host_and_port(flag, address) {
            Ok((host, port)) => {
                listeners.extend(literal(host, port).map(|address| (flag, address)));
            }
            Err(reason) => errors.push(format!("Invalid {flag}: {reason}")),
        }
    }
    errors.extend(overlaps(&listeners));
    let own_recursors = settings
        .serving
        .recursors
        .iter()
        .filter(|it| listeners.contains(&("dns-addr", **it)));
    errors.extend(own_recursors.map(|it| thane_dns::StartError::OwnRecursor(*it).to_string()));
    if !settings.serving.dns_addrs.is_empty() && !settings.has_cell() {
        let zone = Zone::new(settings.serving.dns_of(&node_name(settings)));
        errors.extend(
            zone.err()
                .map(|reason| format!("Invalid DNS settings: {reason}")),
        );
    }
    match check_voters(settings) {
        Ok(()) | Err(StartError::NoFolder { .. }) => {}
        Err(error) => errors.push(error.to_string()),
    }
    errors
}

/// Returns the gossip address, unless it depends on the machine.
fn gossip_listener(settings: &Settings) -> Option<SocketAddr> {
    let (host, port) = hostport::split(&settings.bind)
        .ok()
        .filter(|_| settings.interface.is_none())?;
    literal(
        host,
        port.map_or(Ok(address::DEFAULT_PORT), hostport::port)
            .ok()?,
    )
}

/// Returns a listen address, unless it needs a lookup or the system chooses its port.
fn literal(host: &str, port: u16) -> Option<SocketAddr> {
    let ip: IpAddr = if host.is_empty() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        host.parse().ok()?
    };
    (port != 0).then_some(SocketAddr::new(ip, port))
}

/// Describes each listener whose port conflicts with an earlier listener in the list. All listeners
/// use TCP.
fn overlaps(listeners: &[(&str, SocketAddr)]) -> impl Iterator<Item = String> {
    listeners.iter().enumerate().filter_map(move |(index, (flag, address))| {
        let (other_flag, other) = listeners[..index].iter().find(|(_flag, other)| {
            let has_wildcard = address.ip().is_unspecified() || other.ip().is_unspecified();
            let shares_ip =
                address.ip() == other.ip() || has_wildcard && address.is_ipv4() == other.is_ipv4();
            shares_ip && address.port() == other.port()
        })?;
        Some(format!(
            "Invalid {flag}: {address} overlaps with {other_flag} {other}; remove one, or change \
             its port"
        ))
    })
}

/// Lists the settings that the files lack, and that a flag could supply.
fn omissions(settings: &Settings) -> Vec<String> {
    let mut omissions = Vec::new();
    if settings.serving.reach == Reach::Loopback
        && let Some(http) = settings
            .serving
            .http_addrs
            .iter()
            .find(|http| http.is_exposed())
    {
        omissions.push(format!(
            "http_addr {} is not a loopback address, so the agent will not start unless it has a \
             token or trusts the network; these files set neither rpc_auth nor \
             http_trusted_network",
            http.address
        ));
    }
    if let Err(StartError::NoFolder { name }) = check_voters(settings) {
        omissions.push(format!(
            "{name} is one of the voters, so the agent will not start unless it is given \
             -data-dir; these files do not set data_dir"
        ));
    }
    omissions
}

pub(super) fn node_name(settings: &Settings) -> String {
    settings.node_name.clone().unwrap_or_else(host::name)
}

fn check_voters(settings: &Settings) -> Result<(), StartError> {
    let (voters, groups) = &settings.order;
    if voters.is_empty() {
        return Ok(());
    }
    let mut order = Raft::voters(voters).groups(*groups);
    if let Some(folder) = &settings.data_dir {
        order = order.data_dir(folder);
    }
    check_settings(&order, &node_name(settings))
}

#[cfg(test)]
mod tests {
    use tempfile::tempdir;

    use super::*;

    fn errors(files: &[(&str, &str)]) -> Vec<String> {
        let directory = tempdir().unwrap();
        for (name, text) in files {
            fs::write(directory.path().join(name), text).unwrap();
        }
        let path = directory.path().join("").display().to_string();
        validate(std::slice::from_ref(&path), Scope::Definitions)
            .errors
            .iter()
            .map(|error| error.replace(&path, ""))
            .collect()
    }

    #[test]
    fn every_startup_failure_is_an_error() {
        let web = ("a.json", r#"{"service": {"name": "web"}}"#);
        let check = |service| {
            format!(r#"{{"check": {{"name": "c", "service_id": "{service}", "ttl": "1m"}}}}"#)
        };
        let huge = format!(
            r#"{{"service": {{"name": "db", "tags": ["{}"]}}}}"#,
            "x".repeat(70_000)
        );
        for (text, expected) in [
            (&*check("webb"), "b.json:1:11: Unknown service ID \"webb\""),
            (
                &huge,
                "b.json:1:13: the size of the definition in bytes is 700",
            ),
            (r#"{"servcie": {"name": "db"}}"#, "servcie"),
            (r#"{"log_level": "loud"}"#, "Invalid log level"),
            (r#"{"encrypt_key": "?"}"#, "Invalid encryption key"),
            (r#"{"encrypt_key": "YWJj"}"#, "Invalid encryption key"),
            (r#"{"bind": "1:2:3"}"#, "Invalid bind address"),
            (
                r#"{"dns_addr": "127.0.0.1:53,127.0.0.2"}"#,
                "127.0.0.2: missing port",
            ),
            (
                r#"{"dns_addr": ":53", "datacenter": "a.b"}"#,
                "Invalid DNS settings",
            ),
            (r#"{"retry_join": ["provider=aws"]}"#, "exec=COMMAND"),
            (
                r#"{"server": true, "bind_addr": "::"}"#,
                "thane migrate consul-config",
            ),
            (
                r#"{"enable_syslog": true, "syslog_facility": "x"}"#,
                "invalid syslog facility: x",
            ),
            (
                r#"{"dns_addr": "127.0.0.1:53,:53"}"#,
                "0.0.0.0:53 overlaps with dns-addr 127.0.0.1:53",
            ),
            (
                r#"{"http_addr": "127.0.0.1:7373"}"#,
                "overlaps with http-addr",
            ),
            (
                r#"{"metrics_addr": "127.0.0.1:7946"}"#,
                "overlaps with bind",
            ),
            (r#"{"http_kv": "disk"}"#, "Invalid http_kv"),
            (r#"{"kv": "order"}"#, "neither consistent nor store"),
            (
                r#"{"kv": "consistent", "http_kv": "store"}"#,
                "remove http_kv",
            ),
            (
                r#"{"kv": "store", "disable_kv": true}"#,
                "disable_kv turns off",
            ),
            (
                r#"{"http_addr": "127.0.0.1:1", "http_cert_file": "/none", "http_key_file": "/none"}"#,
                "HTTPS",
            ),
            (r#"{"order_voters": ["a", "a"]}"#, "appears twice"),
            (r#"{"voters": ["a,a"]}"#, "appears twice"),
            (
                r#"{"voters": ["a"], "order_voters": ["b"]}"#,
                "remove order_voters",
            ),
            (
                r#"{"operator_records": ["AaV0b2tl"]}"#,
                "a record is damaged",
            ),
        ] {
            let errors = errors(&[web, ("b.json", text)]);
            assert!(
                matches!(&errors[..], [error] if error.contains(expected)),
                "{expected}: {errors:?}"
            );
        }
        assert_eq!(
            errors(&[
                web,
                ("b.json", &check("web")),
                ("c.toml", "node_name = \"a\"")
            ]),
            [""; 0]
        );
    }

    #[test]
    fn a_missing_setting_is_an_error_only_in_a_whole_configuration() {
        let directory = tempdir().unwrap();
        let file = directory.path().join("a.json");
        for (text, expected) in [
            (r#"{"http_addr": "0.0.0.0:8500"}"#, true),
            (
                r#"{"http_addr": "0.0.0.0:8500", "rpc_auth": "secret"}"#,
                false,
            ),
            (r#"{"http_addr": "127.0.0.1:8500"}"#, false),
            (
                r#"{"http_addr": ["127.0.0.1:8500", "10.0.0.1:8500"]}"#,
                true,
            ),
            (
                r#"{"http_addr": "0.0.0.0:8500", "http_trusted_network": true}"#,
                false,
            ),
            (r#"{"node_name": "a", "order_voters": ["a"]}"#, true),
            (r#"{"node_name": "b", "order_voters": ["a"]}"#, false),
            (
                r#"{"dns_addr": "127.0.0.1:53,127.0.0.2:53,[::]:53,:0,:0"}"#,
                false,
            ),
        ] {
            fs::write(&file, text).unwrap();
            let Findings { warnings, errors } =
                validate(&[file.display().to_string()], Scope::Definitions);
            let warns = warnings
                .iter()
                .any(|warning| warning.contains("will not start unless"));
            assert_eq!((warns, errors), (expected, vec![]), "{text}");
            let whole = validate(&[file.display().to_string()], Scope::Whole);
            assert_eq!(
                whole.errors.len(),
                usize::from(expected),
                "{text}: {whole:?}"
            );
        }
    }

    #[test]
    fn an_unusable_tags_file_or_data_directory_is_an_error() {
        let directory = tempdir().unwrap();
        let file = directory.path().join("a.toml");
        let other = directory.path().join("other");
        fs::write(&other, "text").unwrap();
        for (key, expected) in [
            ("tags_file", "Failed to decode tags file"),
            ("data_dir", "is not a directory"),
        ] {
            fs::write(&file, format!("{key} = \"{}\"", other.display())).unwrap();
            let Findings { errors, .. } = validate(&[file.display().to_string()], Scope::Whole);
            assert!(
                matches!(&errors[..], [error] if error.contains(expected)),
                "{key}: {errors:?}"
            );
        }
    }

    #[test]
    fn every_problem_of_every_file_is_listed() {
        let errors = errors(&[
            ("a.hcl", "service {\nnaem = \"a\"\nprot = 1\n}"),
            ("b.hcl", "check {\nx = 1\n}"),
        ]);
        let places: Vec<_> = errors
            .iter()
            .filter_map(|error| error.split(": ").next())
            .collect();
        assert_eq!(places, ["a.hcl:2:1", "a.hcl:3:1", "b.hcl:2:1"]);
    }
}
