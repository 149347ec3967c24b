//! The limit on open files, and how it is divided.
//!
//! | use | files |
//! | --- | --: |
//! | HTTP clients | 12,288 |
//! | health checks | 576 |
//! | RPC clients, with the operator's reserve | 288 |
//! | further RPC clients | up to 3,840 |
//! | DNS clients | 256 |
//! | streams from other members, with the voters' reserve | 576 |
//! | streams between cells | 640 |
//! | outgoing streams, handlers and storage | the remaining 736 of the [reserve](RESERVE) |
//! | further members that call this agent, which matters on a voter | 1,024 of the reserve, and up to 15,360 |
//!
//! With a lower limit, the further RPC clients shrink to 1,024 first, then the last row, then those
//! RPC clients, and then the first row. Members borrow the files that HTTP clients are far from
//! needing, and return them as those clients connect.

use thane::Node;
use thane_http::Limits;
use tokio::sync::watch;
use tracing::warn;

/// File descriptors that HTTP clients must leave for gossip streams, checks, DNS, the RPC, handlers
/// and the data directory.
const RESERVE: usize = 4096;
/// The part of the reserve that members' calls may use.
const MEMBERS_IN_RESERVE: usize = 1024;
/// Maximum number of further connections for those calls. A member has up to two to each voter, so
/// this is enough for 8,000 members even when they all use the same one.
const MEMBERS_MAX: usize = 16_384;
/// The unused HTTP connections that members cannot borrow. They absorb a burst of clients in the few
/// seconds that members need to return the rest.
const HTTP_HEADROOM: usize = 4096;
/// The RPC clients that the reserve has room for.
const RPC_IN_RESERVE: usize = 256;
/// The further RPC clients that come before further members. A job that waits for a lock has two
/// connections, so this is enough for hundreds of them.
const RPC_BEFORE_MEMBERS: usize = 1024;
/// Maximum number of RPC clients. Each is a process on this host.
const RPC_MAX: usize = 4096;
/// The loan changes in steps of this size, so that few HTTP connections affect it.
const LOAN_STEP: usize = 1024;

/// The maximum number of files that this process may open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FileLimit(usize);

impl FileLimit {
    /// The smallest file limit that does not lower the limit on HTTP connections.
    fn sufficient() -> usize {
        Limits::default().connections + RESERVE
    }

    /// The smallest file limit at which members need no loan.
    fn for_all_members() -> usize {
        Self::sufficient() + RPC_BEFORE_MEMBERS + MEMBERS_MAX - MEMBERS_IN_RESERVE
    }

    /// The file limit above which the agent has no use for more.
    fn wanted() -> usize {
        Self::for_all_members() + RPC_MAX - RPC_IN_RESERVE - RPC_BEFORE_MEMBERS
    }

    /// The number of RPC clients, apart from the reserves for this host.
    pub(super) fn for_rpc(self) -> usize {
        let before_members = self
            .0
            .saturating_sub(Self::sufficient())
            .min(RPC_BEFORE_MEMBERS);
        let after_members = self.0.saturating_sub(Self::for_all_members());
        after_members
            .saturating_add(RPC_IN_RESERVE + before_members)
            .min(RPC_MAX)
    }

    /// The number of connections that other members may keep open for calls, beyond the 256 that
    /// every node allows, while this many HTTP connections are open.
    pub(super) fn for_members(self, http_open: usize) -> u32 {
        let in_reserve = self.reserve().saturating_sub(RESERVE - MEMBERS_IN_RESERVE);
        let spare = self
            .0
            .saturating_sub(Self::sufficient() + RPC_BEFORE_MEMBERS);
        let kept_for_http = (http_open + 1).next_multiple_of(LOAN_STEP) + HTTP_HEADROOM;
        let loan = self.for_http().saturating_sub(kept_for_http);
        spare.saturating_add(in_reserve + loan).min(MEMBERS_MAX) as u32
    }

    /// Adjusts the members' share as HTTP connections open and close.
    pub(super) async fn share(self, node: Node, mut http_open: watch::Receiver<usize>) {
        if self.0 >= Self::for_all_members() {
            return;
        }
        let mut allowed = self.for_members(0);
        while http_open.changed().await.is_ok() {
            let share = self.for_members(*http_open.borrow_and_update());
            if share != allowed {
                allowed = share;
                node.allow_callers(share).await;
            }
        }
    }

    fn reserve(self) -> usize {
        RESERVE.min(self.0 / 2)
    }

    fn for_http(self) -> usize {
        (self.0 - self.reserve()).min(Limits::default().connections)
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
        let wanted = maximum.unwrap_or(u64::MAX).min(Self::wanted() as u64);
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
        let connections = self.for_http();
        if connections == usual.connections {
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
    fn members_get_only_what_the_other_limits_leave() {
        for (files, expected) in [
            (1024, 0),
            (8192, 1024),
            (16_384, 1024),
            (20_000, 3616),
            (32_768, 16_384),
            (usize::MAX, 16_384),
        ] {
            let share = FileLimit(files).for_members(Limits::default().connections);
            assert_eq!(share, expected, "{files} files");
        }
    }

    #[test]
    fn rpc_clients_get_only_what_http_clients_leave() {
        for (files, expected) in [
            (1024, 256),
            (16_384, 256),
            (20_000, 1280),
            (32_768, 1280),
            (FileLimit::wanted(), 4096),
            (usize::MAX, 4096),
        ] {
            assert_eq!(FileLimit(files).for_rpc(), expected, "{files} files");
        }
    }

    #[test]
    fn members_borrow_what_http_clients_are_far_from_needing() {
        for (files, http_open, expected) in [
            (1024, 0, 0),
            (16_384, 0, 8192),
            (16_384, 1023, 8192),
            (16_384, 1024, 7168),
            (16_384, 7168, 1024),
            (32_768, 0, 16_384),
        ] {
            let share = FileLimit(files).for_members(http_open);
            assert_eq!(share, expected, "{http_open} of {files} files");
        }
    }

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
