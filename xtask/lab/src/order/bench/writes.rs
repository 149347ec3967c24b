//! The same write loads on three voters and on three etcd servers, in turns.

use super::{
    PATIENCE,
    clients::{BYTES, EtcdClient, HttpClient, LEASE, RpcClient, Work},
    ips, millis,
};
use crate::{
    herd::{Herd, Place},
    order::{
        Folders, Link, VOTERS, create,
        etcd::{self, Etcd},
        http::Http,
        load::{Rate, load},
        pipe::Pipe,
    },
    process::find,
    serf,
};
use anyhow::{Result, ensure};
use std::{
    fs,
    net::Ipv4Addr,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

/// The extra time that each sync takes on the slow disk, which resembles a cloud provider's network
/// disk.
const SLOW_SYNC: Duration = Duration::from_millis(2);
/// Each figure is the median of this many turns.
const TURNS: usize = 5;

/// How the clients are connected.
#[derive(Debug, Clone, Copy)]
pub(super) enum Clients {
    /// This many clients with a connection each, spread over all servers.
    Separate(usize),
    /// This many clients that share one connection to each server.
    Sharing(usize),
    OneAtLeader,
    OneAtFollower,
}

impl Clients {
    /// Returns the server of each connection, and the number of clients. The first of `servers` is
    /// the leader.
    pub(super) fn connections(self, servers: &[Ipv4Addr]) -> (Vec<Ipv4Addr>, usize) {
        match self {
            Self::Separate(count) => (servers.iter().copied().cycle().take(count).collect(), count),
            Self::Sharing(count) => (servers.to_vec(), count),
            Self::OneAtLeader => (vec![servers[0]], 1),
            Self::OneAtFollower => (vec![servers[1]], 1),
        }
    }

    fn describe(self) -> String {
        match self {
            Self::Separate(count) => format!("{count} connections"),
            Self::Sharing(count) => format!("{count} clients on {VOTERS} connections"),
            Self::OneAtLeader => "one client".to_owned(),
            Self::OneAtFollower => "one client at a follower".to_owned(),
        }
    }
}

pub(super) async fn run(program: &Path, many: usize, time: Duration) -> Result<()> {
    use Clients::{OneAtFollower, OneAtLeader, Separate, Sharing};
    use Work::{Handover, HttpPut, Lock, Publish, Put};
    println!("==> {VOTERS} voters; writes of {BYTES} bytes, each synced by a majority");
    let loads = [
        (Publish, Separate(many)),
        (Put, Separate(many)),
        (HttpPut, Separate(many)),
        (Lock, Separate(many)),
        (Publish, Sharing(many)),
        (Put, Sharing(many)),
        (Put, Separate(16)),
        (Publish, OneAtLeader),
        (Put, OneAtLeader),
        (Put, OneAtFollower),
        (Lock, OneAtLeader),
        (Handover, Separate(100)),
    ];
    let folders = Folders::make("writes")?;
    let etcd = etcd::program()?;
    compare([program, &etcd], &folders, &loads, time).await?;

    println!("==> The same, but each sync takes {SLOW_SYNC:?} longer");
    ensure!(
        find("strace").is_some() || serf::install("strace")?,
        "install the package `strace`"
    );
    let folders = Folders::make("slow-writes")?;
    let [program, etcd] = [
        with_slow_disk(program, &folders)?,
        with_slow_disk(&etcd, &folders)?,
    ];
    let loads = [
        (Put, Separate(many)),
        (Put, OneAtLeader),
        (Handover, Separate(100)),
    ];
    compare([&program, &etcd], &folders, &loads, time).await
}

/// Writes a script that runs a binary under `strace`, which delays its syncs and intercepts no
/// other system call.
fn with_slow_disk(program: &Path, folders: &Folders) -> Result<PathBuf> {
    let script = folders
        .0
        .join(program.file_name().unwrap_or_default())
        .with_extension("sh");
    let program = program.to_string_lossy().replace('\'', r"'\''");
    let delay = SLOW_SYNC.as_micros();
    let syncs = format!("--trace=fsync,fdatasync --inject=fsync,fdatasync:delay_enter={delay}");
    fs::write(
        &script,
        format!(
            "#!/bin/sh\nexec strace -D -f --seccomp-bpf -o /dev/null {syncs} '{program}' \"$@\"\n"
        ),
    )?;
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755))?;
    Ok(script)
}

async fn compare(
    [thane, etcd]: [&Path; 2],
    folders: &Folders,
    loads: &[(Work, Clients)],
    time: Duration,
) -> Result<()> {
    let place = Place::loopback(0);
    let mut herd = Herd::start_with(
        &[thane; VOTERS],
        place,
        None,
        Some(folders.flags_with_http(place, VOTERS)),
    )?;
    herd.wait_for_all(PATIENCE)?;
    let mut link = Link::wait_for(place.ip(0)).await?;
    create(&mut link, &[]).await?;
    let mut voters = ips(&herd);
    voters.swap(0, link.leader().await?);

    let mut servers: Vec<_> = (0..VOTERS).map(|at| Place::loopback(1).ip(at)).collect();
    let _running = etcd::start(etcd, &folders.0, &servers)?;
    let leader = etcd::leader(&servers).await?;
    servers.sort_by_key(|ip| *ip != leader);

    println!(
        "    {:<42}{:>9}{:>9}{:>7}   p99 in ms",
        "", "Thane/s", "etcd/s", "ratio"
    );
    for &(work, clients) in loads {
        let mut ours = Vec::new();
        let mut theirs = Vec::new();
        for _ in 0..TURNS {
            ours.push(on_thane(work, clients.connections(&voters), time).await?);
            theirs.push(on_etcd(work, clients.connections(&servers), time).await?);
        }
        let [ours, theirs] = [ours, theirs].map(|mut rates| {
            rates.sort_by(|a, b| a.each_second.total_cmp(&b.each_second));
            rates.swap_remove(TURNS / 2)
        });
        println!(
            "    {:<42}{:>9.0}{:>9.0}{:>7.2}   {:.1} and {:.1}",
            format!("{work:?}, {}", clients.describe()),
            ours.each_second,
            theirs.each_second,
            ours.each_second / theirs.each_second,
            millis(ours.p99),
            millis(theirs.p99),
        );
    }
    Ok(())
}

pub(super) async fn on_thane(
    work: Work,
    (connections, count): (Vec<Ipv4Addr>, usize),
    time: Duration,
) -> Result<Rate> {
    if work == Work::HttpPut {
        let mut clients = Vec::new();
        for ip in connections {
            clients.push(HttpClient::new(Http::to(ip).await?));
        }
        return load(clients, time).await;
    }
    let mut pipes = Vec::new();
    let mut clients = Vec::new();
    for ip in connections {
        pipes.push(Pipe::to(ip).await?);
    }
    for pipe in pipes.iter().cycle().take(count) {
        clients.push(RpcClient::new(pipe.clone(), work, LEASE).await?);
    }
    load(clients, time).await
}

async fn on_etcd(
    work: Work,
    (connections, count): (Vec<Ipv4Addr>, usize),
    time: Duration,
) -> Result<Rate> {
    let mut channels = Vec::new();
    let mut clients = Vec::new();
    for ip in connections {
        channels.push(Etcd::connect(ip).await?);
    }
    for channel in channels.iter().cycle().take(count) {
        clients.push(EtcdClient::new(channel.clone(), work).await?);
    }
    load(clients, time).await
}
