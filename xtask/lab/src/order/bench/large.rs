//! Restart time, write latency and memory with a lot of data, compared with etcd.

use super::millis;
use crate::{
    costs::peak_rss_kib,
    herd::{Herd, Place},
    order::{
        Folders, Link, VOTERS,
        etcd::{self, Etcd},
        http::Http,
        retry,
    },
    process::Killed,
};
use anyhow::{Result, ensure};
use http::StatusCode;
use std::{
    net::Ipv4Addr,
    path::Path,
    time::{Duration, Instant},
};

const SMALL_KEYS: usize = 200_000;
const SMALL_VALUE: &[u8] = &[b'v'; 240];
const LARGE_KEYS: usize = 3125;
const LARGE_VALUE_BYTES: usize = 32_000;
/// Maximum number of operations in a transaction.
const BATCH: usize = 64;

pub(super) async fn run(program: &Path) -> Result<()> {
    let etcd = etcd::program()?;
    let systems = [
        ("Thane", System::Thane(program)),
        ("etcd", System::Etcd(&etcd)),
    ];
    println!("==> {VOTERS} servers with {SMALL_KEYS} keys are killed and restarted");
    for (name, system) in systems {
        let (time, megabytes) = restart(system).await?;
        println!("    {name:<6} all serve again after {time:.2?}; peak RSS {megabytes} MB");
    }
    println!("==> One client writes {LARGE_KEYS} values of {LARGE_VALUE_BYTES} bytes twice");
    for (name, system) in systems {
        let (time, megabytes) = longest_write(system).await?;
        println!(
            "    {name:<6} longest write {:.0} ms; peak RSS {megabytes} MB",
            millis(time)
        );
    }
    Ok(())
}

/// Returns the time until each restarted server has served a read and a write, and the peak memory.
async fn restart(system: System<'_>) -> Result<(Duration, u64)> {
    let folders = Folders::make("large")?;
    let servers = system.start(&folders)?;
    let mut client = system.connect_to_leader().await?;
    let keys: Vec<_> = (0..SMALL_KEYS).map(|key| format!("key/{key}")).collect();
    for batch in keys.chunks(BATCH) {
        client.put_all(batch, SMALL_VALUE).await?;
    }
    drop(servers);

    let started = Instant::now();
    let servers = system.start(&folders)?;
    for ip in ips() {
        retry(|| async {
            let mut client = system.connect(ip).await?;
            ensure!(
                client.has(&keys[SMALL_KEYS - 1]).await?,
                "{ip} does not serve the last key"
            );
            client.put_all(&keys[..1], SMALL_VALUE).await
        })
        .await?;
    }
    Ok((started.elapsed(), servers.peak_megabytes()?))
}

/// Returns the latency of the slowest write, and the peak memory.
async fn longest_write(system: System<'_>) -> Result<(Duration, u64)> {
    let folders = Folders::make("large")?;
    let servers = system.start(&folders)?;
    let mut client = system.connect_to_leader().await?;
    let mut longest = Duration::ZERO;
    for byte in *b"12" {
        let value = vec![byte; LARGE_VALUE_BYTES];
        for key in 0..LARGE_KEYS {
            let started = Instant::now();
            client.put_all(&[format!("key/{key}")], &value).await?;
            longest = longest.max(started.elapsed());
        }
    }
    Ok((longest, servers.peak_megabytes()?))
}

fn place() -> Place {
    Place::loopback(7)
}

fn ips() -> [Ipv4Addr; VOTERS] {
    std::array::from_fn(|server| place().ip(server))
}

/// A product, with the path of its binary.
#[derive(Clone, Copy)]
enum System<'a> {
    Thane(&'a Path),
    Etcd(&'a Path),
}

impl System<'_> {
    fn start(self, folders: &Folders) -> Result<Servers> {
        match self {
            Self::Thane(program) => {
                let flags = folders.flags_with_http(place(), VOTERS);
                Herd::start_with(&[program; VOTERS], place(), None, Some(flags)).map(Servers::Thane)
            }
            Self::Etcd(program) => etcd::start(program, &folders.0, &ips()).map(Servers::Etcd),
        }
    }

    async fn connect(self, ip: Ipv4Addr) -> Result<Client> {
        match self {
            Self::Thane(_) => Http::to(ip).await.map(Client::Thane),
            Self::Etcd(_) => Etcd::connect(ip).await.map(Client::Etcd),
        }
    }

    /// Also makes a first write, so that no measurement includes the cluster's startup.
    async fn connect_to_leader(self) -> Result<Client> {
        let ips = ips();
        let leader = match self {
            Self::Thane(_) => ips[Link::wait_for(ips[0]).await?.leader().await?],
            Self::Etcd(_) => etcd::leader(&ips).await?,
        };
        let mut client = self.connect(leader).await?;
        client.put_all(&["ready".to_owned()], b"1").await?;
        Ok(client)
    }
}

/// Running servers, which are killed on drop.
enum Servers {
    Thane(Herd),
    Etcd(Vec<Killed>),
}

impl Servers {
    /// The highest RSS that any server has had.
    fn peak_megabytes(&self) -> Result<u64> {
        let pids: Vec<_> = match self {
            Self::Thane(herd) => (0..VOTERS).filter_map(|agent| herd.pid(agent)).collect(),
            Self::Etcd(servers) => servers.iter().map(|server| server.0.id()).collect(),
        };
        let mut peak = 0;
        for pid in pids {
            peak = peak.max(peak_rss_kib(pid)?);
        }
        Ok(peak * 1024 / 1_000_000)
    }
}

enum Client {
    Thane(Http),
    Etcd(Etcd),
}

impl Client {
    async fn put_all(&mut self, keys: &[String], value: &[u8]) -> Result<()> {
        match self {
            Self::Thane(http) => {
                http.put_all(keys.iter().map(|key| (key.clone(), value)))
                    .await
            }
            Self::Etcd(etcd) => etcd.put_all(keys, value).await,
        }
    }

    async fn has(&mut self, key: &str) -> Result<bool> {
        match self {
            Self::Thane(http) => {
                let response = http.get(&format!("/v1/kv/{key}")).await?;
                Ok(response.status == StatusCode::OK)
            }
            Self::Etcd(etcd) => etcd.has(key).await,
        }
    }
}
