//! The limit on open files, and the share of it that HTTP clients may use.

use thane_http::Limits;
use tracing::warn;

/// File descriptors that HTTP clients must leave for gossip streams, checks, DNS, the RPC, handlers
/// and the data directory.
const RESERVE: usize = 4096;

/// The maximum number of files that this process may open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FileLimit(usize);

impl FileLimit {
    /// The smallest file limit that does not force the agent to lower its other limits.
    fn sufficient() -> usize {
        Limits::default().connections + RESERVE
    }

    /// Raises the soft limit as far as the agent needs and the hard limit allows. It never lowers
    /// the limit.
    ///
    /// It does not simply use the hard limit, which can be a billion. Handlers and checks inherit
    /// the limit, and a program that closes every possible descriptor would then take minutes to
    /// start.
    #[cfg(unix)]
    pub(super) fn raise() -> Self {
        use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        let mut soft = current.unwrap_or(u64::MAX);
        let wanted = maximum.unwrap_or(u64::MAX).min(Self::sufficient() as u64);
        if soft < wanted {
            match setrlimit(
                Resource::Nofile,
                Rlimit {
                    current: Some(wanted),
                    maximum,
                },
            ) {
                Ok(()) => soft = wanted,
                Err(error) => {
                    warn!(target: "agent", "cannot raise the open file limit from {soft} to {wanted}: {error}");
                }
            }
        }
        Self(usize::try_from(soft).unwrap_or(usize::MAX))
    }

    #[cfg(not(unix))]
    pub(super) fn raise() -> Self {
        Self(usize::MAX)
    }

    /// Returns the limits of the HTTP server, and logs a warning if they are lower than usual.
    pub(super) fn http_limits(self) -> Limits {
        let usual = Limits::default();
        let connections = self.0 - RESERVE.min(self.0 / 2);
        if connections >= usual.connections {
            return usual;
        }
        warn!(
            target: "agent",
            "the open file limit of {} allows only {connections} HTTP connections; raise the hard \
             limit to {} (ulimit -Hn, LimitNOFILE)",
            self.0,
            Self::sufficient()
        );
        let connections_per_address =
            (connections * usual.connections_per_address).div_ceil(usual.connections);
        Limits {
            connections,
            connections_per_address,
            ..usual
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn http_clients_never_get_the_reserve() {
        for (files, expected) in [
            (64, (32, 27)),
            (1024, (512, 427)),
            (10_000, (5904, 4920)),
            (16_384, (12_288, 10_240)),
            (usize::MAX, (12_288, 10_240)),
        ] {
            let limits = FileLimit(files).http_limits();
            assert_eq!(
                (limits.connections, limits.connections_per_address),
                expected,
                "{files} files"
            );
        }
    }
}
