//! Unix sockets, for addresses of the form `unix:///PATH`.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use socket2::{Domain, SockAddr, Socket, Type};
use thane_http::Listener;

use crate::hostport::error_text;

/// Returns the path in an address, or `None` if it is a TCP address.
pub(crate) fn path(address: &str) -> Option<&Path> {
    address.strip_prefix("unix://").map(Path::new)
}

/// Connects to a socket.
///
/// # Errors
/// Go's message for the failure.
pub(crate) fn dial(path: &Path, timeout: Duration) -> Result<Socket, String> {
    connect(path, timeout)
        .map_err(|error| format!("dial unix {}: connect: {}", path.display(), error_text(&error)))
}

fn connect(path: &Path, timeout: Duration) -> io::Result<Socket> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    // This also limits the wait for room in the listener's backlog.
    socket.set_write_timeout(Some(timeout))?;
    socket.connect(&SockAddr::unix(path)?)?;
    Ok(socket)
}

/// The file of a listening socket. The file is removed when this value is dropped.
#[derive(Debug)]
pub(crate) struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // A file that stays behind is replaced at the next start.
        _ = std::fs::remove_file(&self.0);
    }
}

/// Listens on a socket that only the agent's user and group can connect to. It replaces the socket of an agent that has
/// crashed, but no other file.
///
/// # Errors
/// Go's message for the failure, and a suggested fix.
pub(crate) fn listen(path: &Path) -> Result<(Listener, SocketFile), String> {
    bind(path).map_err(|error| {
        let remedy = match error.kind() {
            ErrorKind::AddrInUse => "another agent is listening there, or the file is not a socket",
            ErrorKind::InvalidInput => "write unix:///PATH, with a path of at most 100 characters",
            _ => "its directory must exist, and be writable by this user",
        };
        format!("listen unix {}: bind: {}; {remedy}", path.display(), error_text(&error))
    })
}

#[cfg(unix)]
fn bind(path: &Path) -> io::Result<(Listener, SocketFile)> {
    use std::fs::{self, Permissions};
    use std::os::fd::OwnedFd;
    use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};

    const BACKLOG: i32 = 1024;
    const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

    // Linux would choose an abstract name for an empty path, and those have no permissions.
    if path.as_os_str().as_encoded_bytes().first().is_none_or(|first| *first == 0) {
        return Err(ErrorKind::InvalidInput.into());
    }
    let is_socket = fs::symlink_metadata(path).is_ok_and(|found| found.file_type().is_socket());
    if is_socket
        && connect(path, PROBE_TIMEOUT).is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
    {
        fs::remove_file(path)?;
    }
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.bind(&SockAddr::unix(path)?)?;
    let file = SocketFile(path.to_owned());
    // Connections are refused until `listen`, so none can arrive before the mode is set.
    fs::set_permissions(path, Permissions::from_mode(0o660))?;
    socket.listen(BACKLOG)?;
    socket.set_nonblocking(true)?;
    Ok((Listener::Unix(tokio::net::UnixListener::from_std(OwnedFd::from(socket).into())?), file))
}

#[cfg(not(unix))]
fn bind(_path: &Path) -> io::Result<(Listener, SocketFile)> {
    Err(ErrorKind::Unsupported.into())
}
