//! Opens connections from the address that the node is bound to, as its packets come from there.
//!
//! Firewalls often admit only that address. But a peer, especially one in another cell, may have no
//! route back to it, and nothing on this host shows that. If the routing table would choose another
//! source address, the dialer therefore tries that one too, and uses the connection that opens first
//! (as in RFC 8305). It remembers the peers for which the bound address has lost.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::advertise::source_for;
use crate::host::Host;
use crate::sockets::TcpStream;
use crate::sync::lock;

/// The head start of the preferred source address, which RFC 8305 recommends.
const HEAD_START: Duration = Duration::from_millis(250);
/// After a refusal, the other address gets this long plus two round trips. It cannot get much longer,
/// because a refusal is how a crash is detected.
const SECOND_OPINION: Duration = Duration::from_millis(5);
/// How long the routing table's choice stays the preferred one for a peer. The network may have been
/// repaired by then.
const EXCEPTION_TIME: Duration = Duration::from_secs(600);
/// Maximum number of such peers. Connections to further ones only lose the head start.
const EXCEPTIONS_MAX: usize = 1024;

#[derive(Debug, Clone)]
pub(crate) struct Dialer {
    host: Host,
    bound: IpAddr,
    /// The peers that the bound address has not reached, and when that is forgotten.
    exceptions: Arc<Mutex<BTreeMap<IpAddr, Instant>>>,
}

impl Dialer {
    pub(crate) fn new(host: Host, bound: IpAddr) -> Self {
        Self {
            host,
            bound: bound.to_canonical(),
            exceptions: Arc::default(),
        }
    }

    pub(super) async fn connect(&self, to: SocketAddr) -> io::Result<TcpStream> {
        if !self.has_choice(to) {
            return self.host.connect(to).await;
        }
        // Boxed, so that the tasks of all other streams stay small.
        Box::pin(self.connect_from_either(to)).await
    }

    /// Whether the bound address might reach the peer, but is not the one that the system would use.
    fn has_choice(&self, to: SocketAddr) -> bool {
        if self.bound.is_unspecified() || self.host.is_simulated() {
            return false;
        }
        let is_same_family = self.bound.is_ipv4() == to.is_ipv4();
        is_same_family && source_for(to) != Some(self.bound)
    }

    async fn connect_from_either(&self, to: SocketAddr) -> io::Result<TcpStream> {
        let now = Instant::now();
        let is_exception = lock(&self.exceptions)
            .get(&to.ip())
            .is_some_and(|until| now < *until);
        let attempt = async |is_bound| {
            let connected = if is_bound {
                crate::sockets::connect_from(self.bound, to).await
            } else {
                self.host.connect(to).await
            };
            connected.map(|socket| (socket, is_bound))
        };
        let (socket, is_bound) = race(attempt(!is_exception), attempt(is_exception)).await?;

        let mut exceptions = lock(&self.exceptions);
        if is_bound {
            exceptions.remove(&to.ip());
        } else if !is_exception {
            exceptions.retain(|_, until| now < *until);
            if exceptions.len() < EXCEPTIONS_MAX {
                exceptions.insert(to.ip(), now + EXCEPTION_TIME);
            }
        }
        Ok(socket)
    }
}

/// Returns the result of the first attempt that succeeds. The second starts once the first has failed,
/// or has had its head start.
async fn race<T>(
    first: impl Future<Output = io::Result<T>>,
    second: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let started = Instant::now();
    let mut first = pin!(first);
    let mut second = pin!(second);
    let mut has_second_failed = false;
    let error = loop {
        let delayed_second = async {
            sleep(HEAD_START.saturating_sub(started.elapsed())).await;
            second.as_mut().await
        };
        tokio::select! {
            biased;
            result = &mut first => match result {
                Ok(connection) => return Ok(connection),
                Err(error) => break error,
            },
            // A firewall may reject the second address, so its failure says nothing about the peer.
            result = delayed_second, if !has_second_failed => match result {
                Ok(connection) => return Ok(connection),
                Err(_) => has_second_failed = true,
            },
        }
    };

    if has_second_failed {
        Err(error)
    } else if error.kind() == io::ErrorKind::ConnectionRefused {
        let limit = SECOND_OPINION + 2 * started.elapsed();
        timeout(limit, second)
            .await
            .ok()
            .and_then(Result::ok)
            .ok_or(error)
    } else {
        second.await
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind::{ConnectionRefused, NetworkUnreachable};

    use super::*;

    /// The milliseconds that an attempt takes, and its error.
    type Attempt = (u64, Option<io::ErrorKind>);
    const DROPPED: Attempt = (60_000, Some(io::ErrorKind::TimedOut));

    async fn attempt((ms, error): Attempt, name: &'static str) -> io::Result<&'static str> {
        sleep(Duration::from_millis(ms)).await;
        error.map_or(Ok(name), |kind| Err(kind.into()))
    }

    #[tokio::test(start_paused = true)]
    async fn the_second_address_is_used_only_if_the_first_does_not_connect() {
        let refused = (10, Some(ConnectionRefused));
        for (first, second, expected, ms) in [
            ((10, None), (1, None), Ok("first"), 10),
            ((900, None), refused, Ok("first"), 900),
            (DROPPED, (10, None), Ok("second"), 260),
            (refused, (10, None), Ok("second"), 20),
            (
                (0, Some(NetworkUnreachable)),
                (900, None),
                Ok("second"),
                900,
            ),
            // The agent has crashed, behind a firewall that admits only the first address.
            (refused, DROPPED, Err(ConnectionRefused), 35),
        ] {
            let started = Instant::now();
            let result = race(attempt(first, "first"), attempt(second, "second")).await;
            let outcome = (
                result.map_err(|error| error.kind()),
                started.elapsed().as_millis(),
            );
            assert_eq!(outcome, (expected, ms), "{first:?} and {second:?}");
        }
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_connection_comes_from_the_bound_address_if_that_is_usable() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        for (bound, expected) in [
            ("127.0.0.9", "127.0.0.9"),
            ("192.0.2.1", "127.0.0.1"),
            ("::1", "127.0.0.1"),
        ] {
            let dialer = Dialer::new(Host::default(), bound.parse().unwrap());
            let _socket = dialer
                .connect(listener.local_addr().unwrap())
                .await
                .unwrap();
            let (_, peer) = listener.accept().await.unwrap();
            assert_eq!(peer.ip().to_string(), expected, "bound to {bound}");
        }
    }
}
