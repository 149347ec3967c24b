//! Counts of the requests that a server has handled.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use thane::sync::lock;

use crate::query::Transport;
use crate::recursors::Recursor;

/// The outcomes of a request. The first six are in the order of their response codes (RFC 1035,
/// section 4.1.1).
const OUTCOMES: [&str; 8] = [
    "noerror", "formerr", "servfail", "nxdomain", "notimp", "refused", "other", "dropped",
];
/// The flags AA and TC in a header's third byte.
const OWN_AND_TRUNCATED: u8 = 0b110;
const OTHER: usize = 6;
const DROPPED: usize = 7;
const TRANSPORTS: [&str; 2] = ["udp", "tcp"];

/// Counters of the requests that a [`Server`](super::Server) has handled since it started. Clones
/// share the counters.
#[derive(Debug, Clone, Default)]
pub struct RequestCounts(
    Arc<[[AtomicU64; OUTCOMES.len()]; TRANSPORTS.len()]>,
    Arc<Mutex<Truncations>>,
    Vec<Arc<Recursor>>,
);

/// The truncated responses since the last request over TCP.
#[derive(Debug, Default)]
struct Truncations {
    count: u64,
    last: Option<Instant>,
}

/// The number of requests with one transport and one outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct RequestCount {
    /// `udp` or `tcp`.
    pub transport: &'static str,
    /// The response code in the header, in lowercase (`nxdomain`), `other` for a code above 5, or
    /// `dropped` if there was no response.
    pub outcome: &'static str,
    /// The number of requests.
    pub requests: u64,
}

impl RequestCounts {
    pub(super) fn with_recursors(recursors: &[Arc<Recursor>]) -> Self {
        Self(Arc::default(), Arc::default(), recursors.to_vec())
    }

    /// Returns each recursor, and whether it has failed a query within this time and not responded
    /// since.
    pub fn recursors(&self, within: Duration) -> impl Iterator<Item = (SocketAddr, bool)> {
        let now = Instant::now();
        let recursors = self.2.iter();
        recursors.map(move |it| (it.addr, lock(&it.health).has_failed_within(within, now)))
    }

    /// Returns the count of every combination of transport and outcome, including zeros.
    pub fn iter(&self) -> impl Iterator<Item = RequestCount> {
        TRANSPORTS
            .into_iter()
            .zip(self.0.iter())
            .flat_map(|(transport, counts)| {
                OUTCOMES
                    .into_iter()
                    .zip(counts)
                    .map(move |(outcome, count)| RequestCount {
                        transport,
                        outcome,
                        requests: count.load(Ordering::Relaxed),
                    })
            })
    }

    /// Returns the number of truncated responses since a client last used TCP, if the latest of them
    /// was sent within this time.
    pub fn unretried_truncations(&self, within: Duration) -> Option<u64> {
        let truncations = lock(&self.1);
        (truncations.last?.elapsed() < within).then_some(truncations.count)
    }

    /// Reads the code from the encoded response, because responses from recursors and other cells
    /// are forwarded without being decoded.
    pub(super) fn answered(&self, transport: Transport, response: &[u8]) {
        let code = response
            .get(3)
            .map_or(OTHER, |flags| usize::from(flags & 0x0f));
        self.add(transport, code.min(OTHER));
        if transport == Transport::Tcp {
            *lock(&self.1) = Truncations::default();
        } else if response
            .get(2)
            .is_some_and(|flags| flags & OWN_AND_TRUNCATED == OWN_AND_TRUNCATED)
        {
            let mut truncations = lock(&self.1);
            truncations.count += 1;
            truncations.last = Some(Instant::now());
        }
    }

    pub(super) fn dropped(&self, transport: Transport) {
        self.add(transport, DROPPED);
    }

    fn add(&self, transport: Transport, outcome: usize) {
        let [udp, tcp] = &*self.0;
        let counts = match transport {
            Transport::Udp => udp,
            Transport::Tcp => tcp,
        };
        counts[outcome].fetch_add(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_counted_by_transport_and_response_code() {
        let counts = RequestCounts::default();
        for flags in [0x80, 0x00, 0x83, 0x07] {
            counts.answered(Transport::Udp, &[0, 1, 0x85, flags]);
        }
        counts.answered(Transport::Tcp, &[0, 1, 0x85, 0x02]);
        counts.dropped(Transport::Tcp);
        let counted = counts
            .iter()
            .filter(|count| count.requests > 0)
            .map(|count| (count.transport, count.outcome, count.requests));
        assert_eq!(
            counted.collect::<Vec<_>>(),
            [
                ("udp", "noerror", 2),
                ("udp", "nxdomain", 1),
                ("udp", "other", 1),
                ("tcp", "servfail", 1),
                ("tcp", "dropped", 1)
            ]
        );
    }
}
