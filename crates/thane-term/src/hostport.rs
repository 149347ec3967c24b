//! Parsing of `HOST:PORT` addresses, with the rules and error messages of Go's `net` package, which
//! Serf's users search for and scripts match.

use std::fmt::Display;
use std::io;

use anyhow::anyhow;

/// The file that maps service names to ports.
const SERVICES: &str = "/etc/services";

/// Splits `HOST[:PORT]`, ignoring surrounding whitespace. An IPv6 address must be in brackets, with
/// or without a port.
///
/// # Errors
/// Go's message, such as `address ::1: too many colons in address`.
pub fn split(text: &str) -> anyhow::Result<(&str, Option<&str>)> {
    let text = text.trim();
    let wrong = |reason: &str| Err(anyhow!("address {text}: {reason}"));
    let (host, port) = match text.strip_prefix('[') {
        Some(bracketed) => {
            let Some((host, after)) = bracketed.split_once(']') else {
                return wrong("missing ']' in address");
            };
            match after.strip_prefix(':') {
                Some(port) => (host, Some(port)),
                None if after.is_empty() => (host, None),
                None => return wrong("unexpected text after ']' in address"),
            }
        }
        None => match text.split_once(':') {
            Some((host, port)) => (host, Some(port)),
            None => (text, None),
        },
    };
    if port.is_some_and(|port| port.contains(':')) {
        return wrong("too many colons in address");
    }
    if host.contains(['[', ']']) || port.is_some_and(|port| port.contains(['[', ']'])) {
        return wrong("unexpected bracket in address");
    }
    Ok((host, port))
}

/// Splits `HOST:PORT`, where the port is required.
///
/// # Errors
/// Same as [`split`] and [`port`], and also `missing port in address`.
pub fn split_with_port(text: &str) -> anyhow::Result<(&str, u16)> {
    match split(text)? {
        (host, Some(service)) => Ok((host, port(service)?)),
        (_host, None) => Err(anyhow!("address {text}: missing port in address")),
    }
}

/// Splits the `HOST:PORT` of a destination. An empty host means this machine.
///
/// # Errors
/// Same as [`split_with_port`].
pub fn split_target(text: &str) -> anyhow::Result<(&str, u16)> {
    let (host, port) = split_with_port(text)?;
    Ok((if host.is_empty() { "127.0.0.1" } else { host }, port))
}

/// Formats `HOST:PORT`, with an IPv6 address in brackets.
pub fn join(host: &str, port: impl Display) -> String {
    if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

/// Parses a port number or a service name. An empty string yields 0, which means any free port.
///
/// # Errors
/// Go's message, if the number exceeds 65535 or the service is unknown on this machine.
pub fn port(text: &str) -> anyhow::Result<u16> {
    if text.is_empty() {
        return Ok(0);
    }
    if !text.bytes().all(|byte| byte.is_ascii_digit()) {
        let services = std::fs::read_to_string(SERVICES).unwrap_or_default();
        return port_of(&services, text).ok_or_else(|| anyhow!("lookup tcp/{text}: unknown port"));
    }
    text.parse()
        .map_err(|_too_large| anyhow!("address {text}: invalid port"))
}

/// Looks up a service's port. Each line has a name, `PORT/PROTOCOL`, and any aliases.
fn port_of(services: &str, wanted: &str) -> Option<u16> {
    services.lines().find_map(|line| {
        let mut words = line
            .split('#')
            .next()
            .unwrap_or_default()
            .split_whitespace();
        let name = words.next()?;
        let port = words.next()?;
        let is_wanted = name == wanted || words.any(|alias| alias == wanted);
        is_wanted
            .then(|| port.split('/').next()?.parse().ok())
            .flatten()
    })
}

/// Describes why a host name could not be resolved. The resolver's message is kept unless it only
/// says that the name is unknown.
pub fn lookup_failure(host: &str, error: &io::Error) -> String {
    let text = error.to_string();
    if text.starts_with("lookup ") {
        return text;
    }
    let reason = text
        .strip_prefix("failed to lookup address information: ")
        .unwrap_or(&text);
    let reason = if reason.contains("not known") {
        "no such host"
    } else {
        reason
    };
    format!("lookup {host}: {reason}")
}

/// Formats an I/O error as Go does: with a lowercase first letter, and without the error number
/// that Rust appends.
pub fn error_text(error: &io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error ").next().unwrap_or_default();
    let mut characters = text.chars();
    characters.next().map_or_else(String::new, |first| {
        first.to_lowercase().chain(characters).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_and_ports_are_split_by_gos_rules() {
        for (text, expected) in [
            ("127.0.0.1", Ok(("127.0.0.1", None))),
            ("127.0.0.1:7950", Ok(("127.0.0.1", Some("7950")))),
            (":7950", Ok(("", Some("7950")))),
            ("[::1]", Ok(("::1", None))),
            ("[::1]:7946", Ok(("::1", Some("7946")))),
            ("host:", Ok(("host", Some("")))),
            (" 127.0.0.1:7950\n", Ok(("127.0.0.1", Some("7950")))),
            ("", Ok(("", None))),
            ("::1", Err("address ::1: too many colons in address")),
            ("[::1", Err("address [::1: missing ']' in address")),
            (
                "[::1]7946",
                Err("address [::1]7946: unexpected text after ']' in address"),
            ),
            ("a]:1", Err("address a]:1: unexpected bracket in address")),
            ("a:b:c", Err("address a:b:c: too many colons in address")),
        ] {
            assert_eq!(
                split(text).map_err(|error| error.to_string()),
                expected.map_err(str::to_owned),
                "{text}"
            );
        }
        let missing = split_with_port("[::1]").unwrap_err().to_string();
        assert_eq!(missing, "address [::1]: missing port in address");
    }

    #[test]
    fn ports_are_numbers_up_to_65535() {
        for (text, expected) in [
            ("", Ok(0)),
            ("0", Ok(0)),
            ("65535", Ok(65535)),
            ("65536", Err("address 65536: invalid port")),
            ("x", Err("lookup tcp/x: unknown port")),
            ("+1", Err("lookup tcp/+1: unknown port")),
        ] {
            assert_eq!(
                port(text).map_err(|error| error.to_string()),
                expected.map_err(str::to_owned),
                "{text}"
            );
        }
    }

    #[test]
    fn services_have_ports_by_their_names() {
        let services =
            "# comment\nssh\t\t22/tcp\t\t# SSH\nhttp\t80/tcp www # web\n\nodd\nworse x/tcp\n";
        for (name, port) in [
            ("ssh", Some(22)),
            ("www", Some(80)),
            ("web", None),
            ("odd", None),
            ("worse", None),
        ] {
            assert_eq!(port_of(services, name), port, "{name}");
        }
    }

    #[test]
    fn without_a_host_it_is_this_machine() {
        assert_eq!(split_target(":8125").unwrap(), ("127.0.0.1", 8125));
        assert_eq!(split_target("[::1]:8125").unwrap(), ("::1", 8125));
        assert_eq!(
            split_target("statsd").unwrap_err().to_string(),
            "address statsd: missing port in address"
        );
    }

    #[test]
    fn system_errors_are_worded_as_in_go() {
        let refused = io::Error::from_raw_os_error(111);
        #[cfg(target_os = "linux")]
        assert_eq!(error_text(&refused), "connection refused");
        assert!(!error_text(&refused).contains("os error"));
        let unknown =
            io::Error::other("failed to lookup address information: Name or service not known");
        assert_eq!(
            lookup_failure("nosuch", &unknown),
            "lookup nosuch: no such host"
        );
        let later = io::Error::other("failed to lookup address information: Temporary failure");
        assert_eq!(
            lookup_failure("nosuch", &later),
            "lookup nosuch: Temporary failure"
        );
    }
}
