//! How every long-lived TCP connection notices a peer that has vanished.
//!
//! The kernel probes a connection once it is idle, which also keeps firewalls from forgetting it.
//! It gives up if neither the probes nor any data are acknowledged in time. A peer that is merely
//! paused still responds, through its own kernel.

use std::io;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};

/// The idle time of a connection with a client or a server. A vanished peer is noticed after twice
/// this time.
pub const CLIENT_IDLE: Duration = Duration::from_secs(15);
/// The idle time of a connection that this node has dialed to another member. The failure detector
/// is faster anyway.
pub(crate) const DIALER_IDLE: Duration = Duration::from_secs(30);
/// The same for the accepting member. The dialer already keeps the path open, and keepalives cost
/// 132 bytes each.
pub(crate) const ACCEPTOR_IDLE: Duration = Duration::from_secs(300);

const PROBES: u32 = 3;
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// Makes a connection fail once the peer has been silent for `idle` and three probes. A peer on
/// loopback cannot vanish.
pub fn enable<'a>(socket: impl Into<SockRef<'a>>, idle: Duration) {
    let socket = socket.into();
    let peer = socket.peer_addr().ok().and_then(|peer| peer.as_socket());
    if peer.is_some_and(|peer| !peer.ip().to_canonical().is_loopback())
        && let Err(error) = configure(&socket, idle)
    {
        tracing::debug!(target: "thane::driver", kind = "keepalive", %error, "cannot enable keepalives on a connection");
    }
}

fn configure(socket: &SockRef<'_>, idle: Duration) -> io::Result<()> {
    let keepalive = TcpKeepalive::new().with_time(idle);
    #[cfg(any(
        target_os = "linux",
        target_os = "macos",
        target_os = "freebsd",
        windows
    ))]
    let keepalive = keepalive.with_retries(PROBES).with_interval(PROBE_INTERVAL);
    socket.set_tcp_keepalive(&keepalive)?;
    // No probes are sent while data is unacknowledged, and Linux would retransmit it for 15
    // minutes.
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(idle + PROBE_INTERVAL * PROBES))?;
    Ok(())
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn idle_and_busy_connections_give_up_after_the_same_time() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let socket = SockRef::from(&stream);
        enable(&stream, CLIENT_IDLE);
        assert!(!socket.keepalive().unwrap(), "loopback needs no probes");

        configure(&socket, CLIENT_IDLE).unwrap();
        let probing =
            socket.tcp_keepalive_interval().unwrap() * socket.tcp_keepalive_retries().unwrap();
        assert!(socket.keepalive().unwrap());
        assert_eq!(
            socket.tcp_keepalive_time().unwrap() + probing,
            Duration::from_secs(30)
        );
        assert_eq!(
            socket.tcp_user_timeout().unwrap(),
            Some(Duration::from_secs(30))
        );
    }
}
