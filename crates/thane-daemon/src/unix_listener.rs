//! Listens on Unix sockets.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::anyhow;
use socket2::{Domain, SockAddr, Socket, Type};
use thane_http::Listener;
use thane_term::hostport::error_text;
use thane_term::unix_socket::connect;

/// The file of a listening socket. The file is removed when this value is dropped.
#[derive(Debug)]
pub(crate) struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // A file that stays behind is replaced at the next start.
        _ = std::fs::remove_file(&self.0);
    }
}

/// Listens on a socket that only the agent's user and group can connect to. It replaces the socket
/// of an agent that has crashed, but no other file.
///
/// # Errors
/// Go's message for the failure, and a suggested fix.
pub(crate) fn listen(path: &Path) -> anyhow::Result<(Listener, SocketFile)> {
    bind(path).map_err(|error| {
        let remedy = match error.kind() {
            ErrorKind::AddrInUse => "another agent is listening there, or the file is not a socket",
            ErrorKind::InvalidInput => "write unix:///PATH, with a path of at most 100 characters",
            _ => "its directory must exist, and be writable by this user",
        };
        anyhow!(
            "listen unix {}: bind: {}; {remedy}",
            path.display(),
            error_text(&error)
        )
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
    if path
        .as_os_str()
        .as_encoded_bytes()
        .first()
        .is_none_or(|first| *first == 0)
    {
        return Err(ErrorKind::InvalidInput.into());
    }
    let is_socket = fs::symlink_metadata(path).is_ok_and(|found| found.file_type().is_socket());
    if is_socket
        && connect(path, PROBE_TIMEOUT)
            .is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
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
    Ok((
        Listener::Unix(tokio::net::UnixListener::from_std(
            OwnedFd::from(socket).into(),
        )?),
        file,
    ))
}

#[cfg(not(unix))]
fn bind(_path: &Path) -> io::Result<(Listener, SocketFile)> {
    Err(ErrorKind::Unsupported.into())
}
