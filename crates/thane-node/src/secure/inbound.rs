//! Inbound connections that the core has not seen yet, because their protocol or their peer is
//! still unknown.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use thane_wire::secure::TLS_FIRST_BYTE;
use tokio::task::{AbortHandle, JoinSet};

use super::greeting::{self, Greeting};
use super::tls::{Tls, TlsSocket};
use crate::error::describe;
use crate::sockets::{TcpStream, send_promptly};

/// Maximum number of unfinished handshakes. At this limit the oldest is closed, so that idle
/// connections cannot keep members out.
const UNFINISHED_MAX: usize = 64;
/// A voter allows one more for this many of its extra streams. When it becomes the leader, the
/// other voters' members connect at once, and would displace each other before any had finished.
const STREAMS_PER_HANDSHAKE: usize = 4;

/// The outcome for one connection.
#[derive(Debug)]
pub(crate) enum Arrival {
    /// The connection does not start with TLS. Nothing has been read from it.
    Plain(TcpStream),
    Secure(Box<(TlsSocket, Greeting)>),
    /// The connection was closed, for this reason.
    Failed(String),
}

#[derive(Debug)]
pub(crate) struct Inbound {
    tls: Tls,
    timeout: Duration,
    tasks: JoinSet<(SocketAddr, Arrival)>,
    /// Oldest first.
    unfinished: VecDeque<(SocketAddr, AbortHandle)>,
    unfinished_max: usize,
}

impl Inbound {
    pub(super) fn new(tls: Tls, timeout: Duration) -> Self {
        Self {
            tls,
            timeout,
            tasks: JoinSet::new(),
            unfinished: VecDeque::new(),
            unfinished_max: UNFINISHED_MAX,
        }
    }

    /// Makes room for the core's [extra streams](thane_core::Node::extra_streams).
    pub(crate) const fn allow_extra(&mut self, streams: usize) {
        self.unfinished_max = UNFINISHED_MAX + streams / STREAMS_PER_HANDSHAKE;
    }

    /// Takes over a connection. If an older connection had to be closed to make room, returns the
    /// outcome for that connection.
    pub(crate) fn begin(
        &mut self,
        socket: TcpStream,
        from: SocketAddr,
    ) -> Option<(SocketAddr, Arrival)> {
        self.unfinished.retain(|(_, task)| !task.is_finished());
        let limit = self.unfinished_max;
        let displaced = if self.unfinished.len() < limit {
            None
        } else {
            self.unfinished.pop_front()
        };
        let tls = self.tls.clone();
        let timeout = self.timeout;
        let task = self.tasks.spawn(Box::pin(async move {
            let arrival = match tokio::time::timeout(timeout, examine(&tls, socket)).await {
                Ok(arrival) => arrival.unwrap_or_else(|error| Arrival::Failed(describe(&error))),
                Err(_elapsed) => Arrival::Failed(format!("no hello within {timeout:?}")),
            };
            (from, arrival)
        }));
        self.unfinished.push_back((from, task));
        displaced.map(|(from, task)| {
            task.abort();
            (
                from,
                Arrival::Failed(format!(
                    "it was the oldest of {limit} unfinished handshakes"
                )),
            )
        })
    }

    /// Waits for the next outcome. Returns `None` if there is no connection. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Option<(SocketAddr, Arrival)> {
        loop {
            match self.tasks.join_next().await? {
                Ok(outcome) => return Some(outcome),
                Err(error) if error.is_cancelled() => {}
                Err(error) => {
                    tracing::error!(target: "thane::driver", kind = "stream_failed", %error, "a handshake task failed; this is a bug in thane, please report it");
                }
            }
        }
    }

    /// Closes all connections, and waits for their tasks to exit.
    pub(crate) async fn shutdown(&mut self) {
        self.tasks.shutdown().await;
    }
}

#[cfg_attr(
    not(feature = "testing"),
    expect(unused_mut, reason = "a simulated socket needs it to peek")
)]
async fn examine(tls: &Tls, mut socket: TcpStream) -> io::Result<Arrival> {
    let mut first = [0];
    // The core reports a connection that ends or breaks without a byte, as it does without
    // identities.
    if !matches!(socket.peek(&mut first).await, Ok(1)) || first != [TLS_FIRST_BYTE] {
        return Ok(Arrival::Plain(socket));
    }
    send_promptly(&socket);
    Ok(Arrival::Secure(Box::new(
        Box::pin(greeting::accept(tls, socket)).await?,
    )))
}

#[cfg(test)]
#[cfg(feature = "identity")]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::super::greeting::{DialError, dial};
    use super::*;

    const DEADLINE: Duration = Duration::from_secs(60);

    fn tls() -> Tls {
        Tls::new(&[1; 32]).unwrap()
    }

    /// Returns the dialer's and the acceptor's end of a connection.
    async fn connection() -> (TcpStream, TcpStream, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let (far, from) = listener.accept().await.unwrap();
        (near, TcpStream::Real(far), from)
    }

    /// Returns the outcome for a dialer that sends this hello.
    async fn greeted_with(inbound: &mut Inbound, hello: &'static [u8]) -> Arrival {
        let (near, far, from) = connection().await;
        inbound.begin(far, from);
        tokio::spawn(async move { dial(&tls(), near, from, hello).await.map(drop) });
        inbound.next().await.unwrap().1
    }

    #[tokio::test]
    async fn a_stream_in_serfs_protocol_is_passed_on_with_all_its_bytes() {
        let mut inbound = Inbound::new(tls(), DEADLINE);
        let (mut near, far, from) = connection().await;
        inbound.begin(far, from);
        near.write_all(&[6, 22]).await.unwrap();
        let Some((_, Arrival::Plain(mut far))) = inbound.next().await else {
            panic!("not plain")
        };
        assert_eq!(far.read_u16().await.unwrap(), u16::from_be_bytes([6, 22]));
    }

    #[tokio::test]
    async fn idle_connections_make_room_for_a_member() {
        let mut inbound = Inbound::new(tls(), DEADLINE);
        let mut idle = Vec::new();
        for _ in 0..UNFINISHED_MAX {
            let (near, far, from) = connection().await;
            assert!(inbound.begin(far, from).is_none());
            idle.push(near);
        }
        let Arrival::Secure(secured) = greeted_with(&mut inbound, b"\0\x02hi").await else {
            panic!("not secure")
        };
        assert_eq!(secured.1.hello, "hi");
        assert_eq!(
            idle[0].read(&mut [0]).await.unwrap(),
            0,
            "the oldest connection is closed"
        );
        assert_eq!(inbound.tasks.len(), UNFINISHED_MAX - 1);
    }

    #[tokio::test]
    async fn a_hello_that_is_empty_too_long_or_late_fails() {
        for (hello, timeout) in [
            (&b"\0\0"[..], DEADLINE),
            (b"\xff\xff", DEADLINE),
            (b"\0\x09short", Duration::from_millis(50)),
        ] {
            let arrival = greeted_with(&mut Inbound::new(tls(), timeout), hello).await;
            assert!(
                matches!(arrival, Arrival::Failed(_)),
                "{hello:?}: {arrival:?}"
            );
        }
    }

    #[tokio::test]
    async fn a_dialer_recognizes_a_peer_without_tls() {
        for response in [&b""[..], b"\x0d\x81\xa5Error\xa2no"] {
            let (near, mut far, to) = connection().await;
            far.write_all(response).await.unwrap();
            far.shutdown().await.unwrap();
            assert!(
                matches!(
                    dial(&tls(), near, to, b"\0\x01h").await,
                    Err(DialError::NotTls)
                ),
                "{response:?}"
            );
        }
    }
}
