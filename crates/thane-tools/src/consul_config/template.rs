//! The common forms of Consul's address templates, such as `{{ GetInterfaceIP "eth0" }}`.
//!
//! A template becomes an interface or a network, which the agent resolves at every start. The
//! result therefore still works in a machine image, and after the machine's address has changed.

use std::net::IpAddr;

use thane_daemon::interface;

/// Why a template cannot be translated.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum TemplateError {
    #[error("this address template has no equivalent")]
    Unknown,
    #[error("this machine has no {0} address")]
    NoAddress(&'static str),
}

/// The addresses that a template selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Selection<'a> {
    /// An interface name, or a network in CIDR notation.
    Named(&'a str),
    Private,
    Public,
}

/// Translates a list of hosts and templates that are separated by spaces. IPv6 addresses lose their
/// brackets.
///
/// # Errors
/// If one of the templates cannot be translated.
pub(super) fn hosts(text: &str) -> Result<Vec<String>, TemplateError> {
    let mut hosts = Vec::new();
    let mut rest = text.trim();
    while !rest.is_empty() {
        let (host, after) = if let Some(opened) = rest.strip_prefix("{{") {
            let (pipeline, after) = opened.split_once("}}").ok_or(TemplateError::Unknown)?;
            (
                host_of(selection(pipeline.trim_matches('-')).ok_or(TemplateError::Unknown)?)?,
                after,
            )
        } else {
            let (word, after) = rest.split_at(rest.find(char::is_whitespace).unwrap_or(rest.len()));
            (
                word.trim_start_matches('[')
                    .trim_end_matches(']')
                    .to_owned(),
                after,
            )
        };
        // A template that is only part of a word builds its address in a way that we cannot follow.
        if host.contains("{{") || after.starts_with(|next: char| !next.is_whitespace()) {
            return Err(TemplateError::Unknown);
        }
        if !hosts.contains(&host) {
            hosts.push(host);
        }
        rest = after.trim_start();
    }
    Ok(hosts)
}

fn selection(pipeline: &str) -> Option<Selection<'_>> {
    let mut stages = pipeline.split('|').map(words);
    let mut selected = match stages.next()?[..] {
        ["GetInterfaceIP" | "GetInterfaceIPs", name] => {
            Some(Selection::Named(interface_name(name)?))
        }
        ["GetPrivateIP" | "GetPrivateIPs" | "GetPrivateInterfaces"] => Some(Selection::Private),
        ["GetPublicIP" | "GetPublicIPs" | "GetPublicInterfaces"] => Some(Selection::Public),
        ["GetAllInterfaces" | "GetDefaultInterfaces"] => None,
        _ => return None,
    };
    for stage in stages {
        let is_named = matches!(selected, Some(Selection::Named(_)));
        match stage[..] {
            ["include", "network", network] if !is_named && is_network(network) => {
                selected = Some(Selection::Named(network));
            }
            ["include", "name", name] if !is_named => {
                selected = Some(Selection::Named(interface_name(name)?));
            }
            // These stages choose among several addresses, or describe the address that Thane
            // prefers anyway.
            ["attr", "address"]
            | ["join", "address", ..]
            | ["limit", "1"]
            | ["sort", _]
            | ["include", "flag" | "flags", "up" | "forwardable"]
            | ["include", "type", "IPv4" | "ipv4"]
            | ["exclude", "type", "IPv6" | "ipv6"] => {}
            _ => return None,
        }
    }
    selected
}

fn words(stage: &str) -> Vec<&str> {
    stage
        .split_whitespace()
        .map(|word| word.trim_matches(['"', '`']))
        .collect()
}

/// Returns the name that a regular expression matches, if it is only a name.
fn interface_name(pattern: &str) -> Option<&str> {
    let name = pattern.trim_start_matches('^').trim_end_matches('$');
    let is_name = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    (!name.is_empty() && name.chars().all(is_name)).then_some(name)
}

fn is_network(text: &str) -> bool {
    text.split_once('/')
        .is_some_and(|(ip, bits)| ip.parse::<IpAddr>().is_ok() && bits.parse::<u8>().is_ok())
}

fn host_of(selection: Selection<'_>) -> Result<String, TemplateError> {
    let ip = match selection {
        Selection::Named(name) => return Ok(name.to_owned()),
        Selection::Private => {
            thane::machine_private_ip().ok_or(TemplateError::NoAddress("private"))?
        }
        Selection::Public => {
            thane::machine_public_ip().ok_or(TemplateError::NoAddress("public"))?
        }
    };
    // The interface's name selects its first address, which may be a different one.
    let selects_it = |name: &&str| thane::machine_ip(name) == Ok(Some(ip));
    let addresses = interface::addresses().unwrap_or_default();
    let name = addresses
        .iter()
        .map(|address| interface::device(&address.name))
        .find(selects_it);
    Ok(name.map_or_else(|| ip.to_string(), str::to_owned))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn templates_become_interfaces_and_networks() {
        for (text, expected) in [
            ("10.0.0.1 [::1] 10.0.0.1", &["10.0.0.1", "::1"][..]),
            (
                r#"127.0.0.1 {{ GetInterfaceIP "eth0" }}"#,
                &["127.0.0.1", "eth0"],
            ),
            ("{{- GetInterfaceIP `^ens5$` -}}", &["ens5"]),
            (
                r#"{{ GetPrivateInterfaces | include "network" "10.0.0.0/8" | attr "address" }}"#,
                &["10.0.0.0/8"],
            ),
            (
                r#"{{GetAllInterfaces|include "name" "wg0"|limit 1|join "address" " "}}"#,
                &["wg0"],
            ),
        ] {
            assert_eq!(hosts(text).unwrap(), expected, "{text}");
        }
        assert_eq!(selection(" GetPrivateIP "), Some(Selection::Private));
        assert_eq!(
            selection(r#"GetPublicInterfaces | attr "address""#),
            Some(Selection::Public)
        );
    }

    #[test]
    fn other_templates_are_not_guessed() {
        for text in [
            r#"{{ GetInterfaceIP "eth.*" }}"#,
            r#"{{ GetAllInterfaces | attr "address" }}"#,
            r#"{{ GetPrivateInterfaces | exclude "name" "docker0" | attr "address" }}"#,
            r#"{{ GetAllInterfaces | include "name" "eth0" | include "type" "IPv6" | attr "address" }}"#,
            r#"{{ GetInterfaceIP "eth0" }}:8301"#,
            "10.0.{{ x }}",
            "{{ consul_bind_address }}",
            "{{ GetPrivateIP",
        ] {
            assert_eq!(hosts(text), Err(TemplateError::Unknown), "{text}");
        }
    }
}
