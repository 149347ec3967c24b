//! Tests whether an agent could start with some settings on this machine, as this user and in this
//! sandbox, without disturbing the agent that is running.

mod sockets;

use std::net::{SocketAddr, TcpListener, ToSocketAddrs as _, UdpSocket};
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;
use std::{fs, io};

use rustix::fs::{Access, access};
use thane::blocking::spawn_blocking;
use thane_term::{hostport, unix_socket};

use self::sockets::Sockets;
use super::listeners::host_and_port;
use super::settings::Settings;
use super::validation;
use crate::systemd;

/// Returns the reasons why a start would fail. `running` is the process whose ports would be free by
/// then.
pub(super) async fn check(settings: &Settings, running: u32) -> Vec<String> {
    let (gossip, safeguards) = match settings.place().await {
        Ok(place) => (place.bind, settings.safeguards(place.ips())),
        Err(error) => return vec![error.to_string()],
    };
    if let Err(error) = settings.ensure_features_are_on(safeguards) {
        return vec![error.to_string()];
    }
    let settings = settings.clone();
    let probing = spawn_blocking(move || {
        let mut errors = validation::start_errors(&settings);
        errors.extend(path_errors(&settings));
        errors.extend(
            settings
                .serving
                .validate_check_files()
                .err()
                .map(|error| error.to_string()),
        );
        errors.extend(listener_errors(&settings, gossip, running));
        errors
    });
    // This fails only if the process is exiting.
    probing.await.unwrap_or_default()
}

fn path_errors(settings: &Settings) -> Vec<String> {
    let files = [
        ("audit_log", settings.access.audit_log.as_deref()),
        ("snapshot_path", settings.snapshot_path.as_deref()),
        ("record", settings.record.as_ref().map(|(path, _)| &**path)),
    ];
    let mut errors = Vec::new();
    for (key, file) in files
        .into_iter()
        .filter_map(|(key, file)| Some((key, file?)))
    {
        // The agent creates the data directory before any file in it.
        let is_created = settings
            .data_dir
            .as_deref()
            .is_some_and(|it| it == thane::files::parent_of(file));
        if file.exists() || !is_created {
            errors.extend(describe(key, file, can_write_file(file)));
        }
    }
    for (flag, address) in stream_addresses(settings) {
        if let Some(socket) = unix_socket::path(address) {
            errors.extend(describe(flag, socket, can_create_socket(socket)));
        }
    }
    if let Some(directory) = &settings.data_dir {
        let existing = directory.ancestors().find(|path| path.exists());
        errors.extend(describe(
            "data_dir",
            directory,
            can_write_in(existing.unwrap_or(Path::new("."))),
        ));
    }
    errors
}

fn can_write_file(path: &Path) -> io::Result<()> {
    match fs::metadata(path) {
        Ok(found) if found.is_dir() => Err(io::ErrorKind::IsADirectory.into()),
        Ok(_) => Ok(access(path, Access::WRITE_OK)?),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            can_write_in(thane::files::parent_of(path))
        }
        Err(error) => Err(error),
    }
}

/// The agent replaces an old socket, but no other file.
fn can_create_socket(path: &Path) -> io::Result<()> {
    if fs::symlink_metadata(path).is_ok_and(|found| !found.file_type().is_socket()) {
        return Err(io::ErrorKind::AlreadyExists.into());
    }
    can_write_in(thane::files::parent_of(path))
}

fn can_write_in(directory: &Path) -> io::Result<()> {
    if !fs::metadata(directory)?.is_dir() {
        return Err(io::ErrorKind::NotADirectory.into());
    }
    Ok(access(directory, Access::WRITE_OK | Access::EXEC_OK)?)
}

fn describe(key: &str, path: &Path, result: io::Result<()>) -> Option<String> {
    let error = result.err()?;
    let problem = format!(
        "Invalid {key}: cannot write {}: {}",
        path.display(),
        hostport::error_text(&error)
    );
    let directory = if key == "data_dir" {
        path
    } else {
        thane::files::parent_of(path)
    };
    Some(if systemd::is_read_only(directory) {
        format!("{problem}. {}", systemd::write_remedy(directory))
    } else {
        problem
    })
}

/// The addresses that have only a TCP or Unix listener, with their flags.
fn stream_addresses(settings: &Settings) -> impl Iterator<Item = (&'static str, &String)> {
    let http = settings
        .serving
        .http_addrs
        .iter()
        .map(|http| ("http-addr", &http.address));
    let metrics = settings
        .metrics
        .metrics_addr
        .iter()
        .map(|address| ("metrics-addr", address));
    http.chain(metrics)
        .chain([("rpc-addr", &settings.rpc_addr)])
}

fn listener_errors(settings: &Settings, gossip: SocketAddr, running: u32) -> Vec<String> {
    let gossip = gossip.to_string();
    let streams =
        stream_addresses(settings).filter(|(_, address)| unix_socket::path(address).is_none());
    let dns = settings
        .serving
        .dns_addrs
        .iter()
        .map(|address| ("dns-addr", address));
    let sockets = Sockets::read(running);

    let mut errors = Vec::new();
    for (flag, address) in streams.chain(dns).chain([("bind", &gossip)]) {
        // Validation has reported a malformed address.
        let Ok((host, port)) = host_and_port(flag, address) else {
            continue;
        };
        let needs_udp = matches!(flag, "dns-addr" | "bind");
        if let Err(error) = try_listen(host, port, needs_udp, sockets.as_ref()) {
            errors.push(format!(
                "Invalid {flag}: cannot listen on {address}: {}",
                hostport::error_text(&error)
            ));
        }
    }
    errors
}

/// Fails unless the address is free, or will be once the running agent has stopped.
fn try_listen(host: &str, port: u16, needs_udp: bool, sockets: Option<&Sockets>) -> io::Result<()> {
    let host = if host.is_empty() { "0.0.0.0" } else { host };
    let addresses: Vec<_> = (host, port).to_socket_addrs()?.collect();
    // Of a name's addresses, the agent may have one and leave the others unused.
    let bound = TcpListener::bind(&addresses[..]).and_then(|listener| {
        if needs_udp && port != 0 {
            UdpSocket::bind(listener.local_addr()?)?;
        }
        Ok(())
    });
    // If the agent's sockets are hidden, an address that is in use is most likely its own.
    let will_be_free = |address| sockets.is_none_or(|it| it.is_only_agents(address, needs_udp));
    match bound {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            addresses.into_iter().any(will_be_free).ok_or(error)
        }
        other => other,
    }
}
