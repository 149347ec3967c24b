//! Unix sockets, for addresses of the form `unix:///PATH`.

use std::io;
use std::path::Path;
use std::time::Duration;

use anyhow::anyhow;
use socket2::{Domain, SockAddr, Socket, Type};

use crate::hostport::error_text;

/// Returns the path in an address, or `None` if it is a TCP address.
pub fn path(address: &str) -> Option<&Path> {
    address.strip_prefix("unix://").map(Path::new)
}

/// Connects to a socket.
///
/// # Errors
/// Go's message for the failure.
pub fn dial(path: &Path, timeout: Duration) -> anyhow::Result<Socket> {
    connect(path, timeout).map_err(|error| {
        anyhow!(
            "dial unix {}: connect: {}",
            path.display(),
            error_text(&error)
        )
    })
}

/// Like [`dial`], but returns the system's error.
pub fn connect(path: &Path, timeout: Duration) -> io::Result<Socket> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    // The kernel gives the socket a unique name, by which the agent can tell it from a proxy's.
    // Without one, the connection still works.
    #[cfg(target_os = "linux")]
    {
        _ = socket.bind(&SockAddr::unix("")?);
    }
    // This also limits the wait for room in the listener's backlog.
    socket.set_write_timeout(Some(timeout))?;
    socket.connect(&SockAddr::unix(path)?)?;
    Ok(socket)
}
