//! The records of access decisions: entries for an audit log, and a rate-limited log of refusals.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::describe::is_printable;
use crate::sync::lock;

/// Within this time, each client is logged once for each reason.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of log lines about refusals per [`LOG_INTERVAL`].
const LOG_LINES_MAX: usize = 16;

/// The way in which a request reached the agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Interface {
    /// Serf's RPC.
    Rpc,
    /// Consul's HTTP API, Thane's HTTP API or the web UI.
    Http,
    /// DNS.
    Dns,
    /// A call from another cell.
    Cell,
}

impl Interface {
    /// The name in the audit log.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Rpc => "rpc",
            Self::Http => "http",
            Self::Dns => "dns",
            Self::Cell => "cell",
        }
    }
}

/// The sender of a request.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Client {
    /// A client at this address.
    Address(IpAddr),
    /// A client in another cell. Contains the name of the member that forwarded its request.
    Member(Arc<str>),
    /// The transport does not identify the sender.
    Unknown,
}

impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(address) => address.to_canonical().fmt(f),
            Self::Member(name) => write_escaped(name, f),
            Self::Unknown => f.write_str("unknown"),
        }
    }
}

/// Escapes quotes and invisible characters, so that a name cannot pose as another log entry.
fn write_escaped(name: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    for c in name.chars() {
        if !c.is_ascii() && is_printable(c) {
            write!(f, "{c}")?;
        } else {
            write!(f, "{}", c.escape_debug())?;
        }
    }
    Ok(())
}

/// Where a request comes from.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Origin {
    /// The interface that received it.
    pub interface: Interface,
    /// Its sender.
    pub client: Client,
}

/// One access decision. It never contains a value or a secret.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct AuditEntry<'a> {
    /// The token's name, or `root`, `anonymous`, `dns` or `unknown`.
    pub token: &'a str,
    /// Where the request comes from.
    pub origin: &'a Origin,
    /// The permission that was checked, such as `key write`, or `authenticate`.
    pub action: &'a str,
    /// The name of the key, service or other resource.
    pub resource: &'a str,
    /// Whether the request was allowed. It may still fail for another reason.
    pub allowed: bool,
}

/// The destination of an audit log.
pub trait Audit: fmt::Debug + Send + Sync {
    /// Records a refusal, a change or an anonymous request. This runs while the request waits, so
    /// it must not block.
    fn record(&self, entry: AuditEntry<'_>);
}

/// The number of refused requests since the start, by reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct RefusalCounts {
    /// The token was missing, unknown, expired or revoked.
    pub unauthenticated: u64,
    /// The principal's rules do not allow the request.
    pub denied: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reason {
    Unauthenticated,
    Denied,
}

/// Counts refusals, and logs the first one from each client in every interval.
#[derive(Debug, Default)]
pub(super) struct Refusals(Mutex<RefusalLog>);

#[derive(Debug, Default)]
struct RefusalLog {
    counts: RefusalCounts,
    interval_start: Option<Instant>,
    logged: BTreeSet<(Reason, Origin)>,
    suppressed: u64,
}

impl Refusals {
    pub(super) fn add(&self, reason: Reason, origin: &Origin, explanation: &dyn fmt::Display) {
        let Some(suppressed) = lock(&self.0).add(reason, origin, Instant::now()) else {
            return;
        };
        let interface = origin.interface.name();
        let client = &origin.client;
        tracing::warn!(target: "thane::access", kind = "request_refused", suppressed, "refused a request from {client} ({interface}): {explanation}");
    }

    pub(super) fn counts(&self) -> RefusalCounts {
        lock(&self.0).counts
    }
}

impl RefusalLog {
    /// Counts a refusal. If the refusal should be logged, returns the number of refusals that were
    /// not logged since the last line.
    fn add(&mut self, reason: Reason, origin: &Origin, now: Instant) -> Option<u64> {
        match reason {
            Reason::Unauthenticated => self.counts.unauthenticated += 1,
            Reason::Denied => self.counts.denied += 1,
        }
        if self
            .interval_start
            .is_none_or(|start| now.duration_since(start) >= LOG_INTERVAL)
        {
            self.interval_start = Some(now);
            self.logged.clear();
        }
        if self.logged.len() < LOG_LINES_MAX && self.logged.insert((reason, origin.clone())) {
            return Some(std::mem::take(&mut self.suppressed));
        }
        self.suppressed += 1;
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_name_keeps_its_script_and_stays_on_one_line() {
        let shown = |name: &str| Client::Member(name.into()).to_string();
        assert_eq!(shown("हिंदी"), "हिंदी");
        assert_eq!(shown("a\n\"b\u{202e}"), r#"a\n\"b\u{202e}"#);
    }

    #[test]
    fn each_client_is_logged_once_per_interval_up_to_a_limit() {
        let from = |host: u8| Origin {
            interface: Interface::Http,
            client: Client::Address([10, 0, 0, host].into()),
        };
        let mut log = RefusalLog::default();
        let start = Instant::now();
        assert_eq!(log.add(Reason::Unauthenticated, &from(0), start), Some(0));
        assert_eq!(log.add(Reason::Unauthenticated, &from(0), start), None);
        assert_eq!(log.add(Reason::Denied, &from(0), start), Some(1));
        let logged = (1..=100)
            .filter_map(|host| log.add(Reason::Denied, &from(host), start))
            .count();
        assert_eq!(logged, LOG_LINES_MAX - 2);
        assert_eq!(
            log.add(Reason::Denied, &from(100), start + LOG_INTERVAL),
            Some(86)
        );
        assert_eq!(
            log.counts,
            RefusalCounts {
                unauthenticated: 2,
                denied: 102
            }
        );
    }
}
