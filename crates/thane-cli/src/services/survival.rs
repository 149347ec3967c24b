//! Decides whether a server has survived SIGQUIT. That signal stops nginx, but only makes a JVM print
//! its threads.

use std::net::{TcpStream, ToSocketAddrs as _};
use std::time::{Duration, Instant};

/// How long a server must keep running. One that stops closes its port well within this time.
const SURVIVAL: Duration = Duration::from_secs(3);
/// Maximum time for a connection to a local server. Signals are not forwarded meanwhile.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(super) struct Survival {
    host: String,
    port: u16,
    /// Whether the server accepted connections when it got the signal.
    was_listening: bool,
    due: Option<Instant>,
}

impl Survival {
    /// `address` is empty if the service has its agent's address.
    pub(super) fn new(address: &str, port: u16) -> Self {
        let host = Some(address).filter(|it| !it.is_empty());
        Self {
            host: host.unwrap_or("localhost").to_owned(),
            port,
            was_listening: false,
            due: None,
        }
    }

    /// Starts watching, just before the server gets the signal.
    pub(super) fn watch(&mut self, now: Instant) {
        // A server that is still draining after an earlier signal has closed its port already.
        let is_draining = self.due.is_some() && self.was_listening;
        self.was_listening = is_draining || self.is_listening();
        self.due = Some(now + SURVIVAL);
    }

    pub(super) const fn cancel(&mut self) {
        self.due = None;
    }

    pub(super) const fn poll_timeout(&self) -> Option<Instant> {
        self.due
    }

    /// Returns true once if the running server is still serving. One that has closed its port is
    /// only finishing its last requests.
    pub(super) fn has_survived(&mut self, now: Instant) -> bool {
        if self.due.is_none_or(|due| now < due) {
            return false;
        }
        let is_serving = !self.was_listening || self.is_listening();
        self.due = (!is_serving).then(|| now + SURVIVAL);
        is_serving
    }

    fn is_listening(&self) -> bool {
        let addrs = (self.host.as_str(), self.port).to_socket_addrs();
        let mut addrs = addrs.into_iter().flatten();
        addrs.any(|addr| TcpStream::connect_timeout(&addr, CONNECT_TIMEOUT).is_ok())
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_server_that_has_closed_its_port_has_not_survived() {
        for keeps_port in [true, false] {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let mut survival = Survival::new("", listener.local_addr().unwrap().port());
            let now = Instant::now();
            survival.watch(now);
            let _kept = keeps_port.then_some(listener);
            survival.watch(now);
            assert!(!survival.has_survived(now));
            assert_eq!(survival.has_survived(now + SURVIVAL), keeps_port);
        }
    }
}
