//! Finds out from the kernel's socket tables whether an agent has started to read a request.
//!
//! A client cannot tell by itself: the kernel accepts its bytes even if the agent is paused.

use std::{
    fs,
    net::{SocketAddr, SocketAddrV4},
};

/// A request that a client has written to its socket in full.
#[derive(Debug, Clone, Copy)]
pub(super) struct Written {
    pub(super) client: SocketAddr,
    pub(super) agent: SocketAddr,
    pub(super) bytes: usize,
}

/// The bytes that wait in one socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Queues {
    unacknowledged: usize,
    unread: usize,
}

impl Written {
    /// Whether the whole request has arrived, and this process has read some of it. An overloaded
    /// agent leaves the rest in its socket on purpose.
    pub(super) fn has_reached(&self, process: u32) -> bool {
        let ours = read_queues("self", self.client, self.agent);
        if ours.is_none_or(|queues| queues.unacknowledged > 0) {
            return false;
        }
        let theirs = read_queues(&process.to_string(), self.agent, self.client);
        theirs.is_some_and(|queues| queues.unread < self.bytes)
    }
}

fn read_queues(process: &str, local: SocketAddr, remote: SocketAddr) -> Option<Queues> {
    let (SocketAddr::V4(local), SocketAddr::V4(remote)) = (local, remote) else {
        return None;
    };
    let table = fs::read_to_string(format!("/proc/{process}/net/tcp")).ok()?;
    find_queues(&table, local, remote)
}

fn find_queues(table: &str, local: SocketAddrV4, remote: SocketAddrV4) -> Option<Queues> {
    const ESTABLISHED: &str = "01";

    let row = format!("{} {} {ESTABLISHED} ", column(local), column(remote));
    let (_, rest) = table.split_once(&row)?;
    let (queues, _) = rest.split_once(' ')?;
    let (unacknowledged, unread) = queues.split_once(':')?;
    Some(Queues {
        unacknowledged: usize::from_str_radix(unacknowledged, 16).ok()?,
        unread: usize::from_str_radix(unread, 16).ok()?,
    })
}

/// The kernel prints the bytes of an IP address as one number in the host's byte order.
fn column(address: SocketAddrV4) -> String {
    let ip = address.ip().to_bits().to_be();
    format!("{ip:08X}:{:04X}", address.port())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{
        io::{Read as _, Write as _},
        net::{TcpListener, TcpStream},
    };

    #[test]
    #[cfg(target_os = "linux")]
    fn a_request_has_reached_a_server_only_once_the_server_has_read_from_it() -> anyhow::Result<()>
    {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let mut client = TcpStream::connect(listener.local_addr()?)?;
        let request = [7; 1000];
        client.write_all(&request)?;
        let written = Written {
            client: client.local_addr()?,
            agent: client.peer_addr()?,
            bytes: request.len(),
        };
        let (mut server, _) = listener.accept()?;

        // The reply acknowledges the request, which rules out a delayed acknowledgment.
        server.peek(&mut [0])?;
        server.write_all(&[0])?;
        client.read_exact(&mut [0])?;
        assert!(!written.has_reached(std::process::id()));

        server.read_exact(&mut [0; 10])?;
        assert!(written.has_reached(std::process::id()));
        Ok(())
    }
}
