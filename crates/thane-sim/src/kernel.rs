//! What lies between a process and the network: a kernel that takes time to close its sockets,
//! proxies and firewalls.

use std::time::Duration;

use crate::network::{Effect, Hosts, LinkFault};
use crate::streams::Side;
use crate::world::{Crash, Happening, HostId, Observer, World};

/// The interval of a dialer's TCP keepalives, as in the production driver.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// How connections to a host behave when its process cannot respond.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Kernel {
    /// The time from a crash until the connections close. A process frees its memory first, which
    /// takes about 275 ms for 2 GiB.
    pub close_delay: Duration,
    /// How much longer the listener stays open. It resets the connections that it accepts in the
    /// meantime.
    pub listener_delay: Duration,
    /// Whether a proxy completes every handshake, even if the host is down.
    pub is_proxied: bool,
    /// Whether a firewall refuses connections from and to this host while their link is cut,
    /// instead of dropping them.
    pub rejects: bool,
}

impl<O: Observer> World<O> {
    /// Mutable access to a host's kernel.
    pub fn kernel_mut(&mut self, host: HostId) -> &mut Kernel {
        &mut self.hosts[host].kernel
    }

    /// Stops a process without a leave, as SIGTERM does.
    pub fn terminate(&mut self, host: HostId) {
        self.command(host, thane_core::Node::handle_stopping);
        self.crash(host, Crash::Process);
    }

    /// Makes a host's address disappear after `delay`, unless a process is running by then. That
    /// happens when a container is removed.
    pub fn remove_address(&mut self, host: HostId, delay: Duration) {
        self.schedule_in(delay, Happening::AddressGone { host });
    }

    /// Freezes a whole machine for `span`, like a suspended VM. Neither its process nor its kernel
    /// responds.
    pub fn freeze(&mut self, host: HostId, span: Duration) {
        let cut = LinkFault::between(Hosts::Only(vec![host]), Hosts::All, Effect::Cut);
        self.fault_for(
            LinkFault {
                both_ways: true,
                ..cut
            },
            span,
        );
        self.pause(host, span);
    }

    /// Makes a firewall forget all connections of a host. Nothing passes through them any more, and
    /// each dialer's next keepalive is reset.
    pub fn expire_connections(&mut self, host: HostId) {
        let mut expired = Vec::new();
        for (conn, connection) in &mut self.conns {
            if connection.host(Side::Dialer) == host || connection.host(Side::Acceptor) == host {
                connection.is_expired = true;
                expired.push(*conn);
            }
        }
        for conn in expired {
            let delay = self.rng.up_to(KEEPALIVE);
            self.schedule_in(delay, Happening::Reset { conn });
        }
    }
}
