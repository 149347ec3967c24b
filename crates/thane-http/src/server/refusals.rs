//! The reasons for which the server rejects or disconnects a client, and a rate-limited log of
//! them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::Duration;

use thane::sync::lock;
use tokio::time::Instant;

/// Minimum time between two log lines for the same reason.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The reason why the server closed a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Refusal {
    /// The server has reached [`Limits::connections`](super::Limits::connections).
    Connections,
    /// The client's address has reached
    /// [`Limits::connections_per_address`](super::Limits::connections_per_address).
    ConnectionsPerAddress,
    /// The request body did not arrive in time.
    ReadTimeout,
    /// The client did not read the response in time.
    WriteTimeout,
}

impl Refusal {
    /// Every reason.
    pub const ALL: &[Self] = &[
        Self::Connections,
        Self::ConnectionsPerAddress,
        Self::ReadTimeout,
        Self::WriteTimeout,
    ];

    /// A stable name, for metrics and logs.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Connections => "connection_limit",
            Self::ConnectionsPerAddress => "address_limit",
            Self::ReadTimeout => "read_timeout",
            Self::WriteTimeout => "write_timeout",
        }
    }

    const fn explanation(self) -> &'static str {
        match self {
            Self::Connections => "the server has reached its connection limit",
            Self::ConnectionsPerAddress => "that address has reached its connection limit",
            Self::ReadTimeout => "the request body did not arrive in time",
            Self::WriteTimeout => "the client did not read the response in time",
        }
    }
}

/// A rate-limited log of refusals. For each reason, it holds the time of the last line and the
/// number of refusals since then.
#[derive(Debug, Default)]
pub(super) struct RefusalLog(Mutex<BTreeMap<Refusal, (Option<Instant>, u64)>>);

impl RefusalLog {
    pub(super) fn write(&self, refusal: Refusal, client: IpAddr) {
        let mut reasons = lock(&self.0);
        let (logged, unlogged) = reasons.entry(refusal).or_default();
        if logged.is_some_and(|logged| logged.elapsed() < LOG_INTERVAL) {
            *unlogged += 1;
            return;
        }
        *logged = Some(Instant::now());
        let kind = refusal.name();
        let explanation = refusal.explanation();
        let suppressed = std::mem::take(unlogged);
        tracing::warn!(target: "thane::http", kind, suppressed, "closed an HTTP connection from {client}: {explanation}");
    }
}
