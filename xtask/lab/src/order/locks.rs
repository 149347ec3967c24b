//! Clients that acquire and release a lock in an existing session.

use super::{
    Link,
    etcd::Etcd,
    load::{Client, Rate, load},
};
use anyhow::{Result, ensure};
use std::{
    net::Ipv4Addr,
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};
use thane_wire::rpc::{ChangeSession, ConsistentEdit, TakeLock, WriteConsistentKeys};

/// Longer than a measurement, so that no session has to be renewed.
const LEASE: Duration = Duration::from_secs(600);

/// Returns a unique name, so that each client has a separate lock.
fn next() -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    format!("locks/{}", NEXT.fetch_add(1, Ordering::Relaxed))
}

/// A Thane client with its session.
pub(super) struct Locks {
    link: Link,
    key: String,
    session: String,
}

impl Locks {
    async fn open(to: Ipv4Addr, lease: Duration) -> Result<Self> {
        let mut link = Link::to(to).await?;
        let open = ChangeSession {
            change: "open".to_owned(),
            lease_ms: lease.as_millis() as u64,
            ..ChangeSession::default()
        };
        let session = link.call(&open).await?;
        Ok(Self { link, key: next(), session })
    }
}

impl Client for Locks {
    async fn connect(to: Ipv4Addr) -> Result<Self> {
        Self::open(to, LEASE).await
    }

    async fn put(&mut self, _number: u64, _message: &[u8]) -> Result<()> {
        for action in ["acquire", "release"] {
            let edit = ConsistentEdit {
                key: self.key.clone(),
                action: action.to_owned(),
                session: self.session.clone(),
                ..ConsistentEdit::default()
            };
            self.link.call(&WriteConsistentKeys { edits: vec![edit] }).await?;
        }
        Ok(())
    }
}

/// An etcd client that locks as etcd's own library does: it creates a key if it does not exist, and deletes it.
pub(super) struct EtcdLocks {
    etcd: Etcd,
    key: String,
}

impl Client for EtcdLocks {
    async fn connect(to: Ipv4Addr) -> Result<Self> {
        Ok(Self { etcd: Etcd::connect(to).await?, key: next() })
    }

    async fn put(&mut self, _number: u64, _message: &[u8]) -> Result<()> {
        ensure!(self.etcd.create(self.key.as_bytes()).await?, "the lock is not free");
        self.etcd.delete(self.key.as_bytes()).await
    }
}

/// Measures lock cycles per second, for many clients and for a single client at the leader.
pub(super) async fn rates<C: Client>(
    ips: &[Ipv4Addr],
    leader: Ipv4Addr,
    clients: usize,
    time: Duration,
) -> Result<[Rate; 2]> {
    Ok([load::<C>(ips, clients, 0, time).await?, load::<C>(&[leader], 1, 0, time).await?])
}

/// Measures the time until a waiter acquires a lock whose holder vanished right after starting its lease.
pub(super) async fn handover(ips: &[Ipv4Addr], lease: Duration) -> Result<Duration> {
    let (mut heir, mut holder) = (Locks::connect(ips[0]).await?, Locks::open(ips[1], lease).await?);
    let take = |client: &Locks| TakeLock {
        name: "handover".to_owned(),
        session: client.session.clone(),
        value: Vec::new(),
        wait_ns: (lease * 3).as_nanos() as u64,
    };
    ensure!(holder.link.call(&take(&holder)).await?.fence > 0, "the lock is not free");
    drop(holder);
    let since = Instant::now();
    ensure!(heir.link.call(&take(&heir)).await?.fence > 0, "the lock outlived its lease");
    Ok(since.elapsed())
}
