//! The number of Raft log entries that it takes to pass one lock through a queue of waiters,
//! compared with etcd's lock service.
//!
//! Thane's leader batches concurrent commands into one entry, so the number of entries falls when
//! the disk is slow. This counts each command as an entry, as etcd does, which gives an upper bound
//! that does not depend on the machine.

use super::{ips, start};
use crate::{
    herd::Place,
    order::{
        Folders, Link, PORT, TOKEN, VOTERS,
        etcd::{self, Etcd},
        retry,
    },
    process::{Killed, tied_to_us},
};
use anyhow::{Context as _, Result, ensure};
use std::{
    path::Path,
    process::Stdio,
    time::{Duration, Instant},
};
use thane_wire::rpc::{ConsistentEdit, ListSessions, WriteConsistentKeys};
use tokio::{task::JoinSet, time::sleep};

const WAITERS: usize = 100;
const LOCK: &str = "queue";
/// Longer than the measurement, so that the result does not depend on how many renewals fit into
/// it.
const LEASE_SECONDS: u64 = 600;
/// The pause between two arrivals.
const ARRIVAL_INTERVAL: Duration = Duration::from_millis(30);
/// The time that the last waiter gets to join the queue.
const SETTLE: Duration = Duration::from_secs(1);

/// The length of the log before the first waiter arrives, once all are waiting, and after the last
/// one has finished.
struct Measurement {
    entries: [u64; 3],
    /// The time from the first release to the last.
    took: Duration,
}

pub(super) async fn run(program: &Path) -> Result<()> {
    println!(
        "==> {VOTERS} voters; {WAITERS} waiters open a session, wait for one lock, and end the \
         session"
    );
    for (system, measurement) in [
        ("Thane", with_thane(program).await?),
        ("etcd", with_etcd().await?),
    ] {
        let Measurement {
            entries: [empty, queued, done],
            took,
        } = measurement;
        println!(
            "    {system:<6} {:>5} log entries: {} to queue up, {} to pass the lock along in \
             {took:.2?}",
            done - empty,
            queued - empty,
            done - queued,
        );
    }
    Ok(())
}

async fn with_thane(program: &Path) -> Result<Measurement> {
    let folders = Folders::make("queue")?;
    let herd = start(program, VOTERS, 8, &folders)?;
    let ips = ips(&herd);
    let leader = ips[Link::wait_for(ips[0]).await?.leader().await?];
    // Every command increments the revision, even if it is rejected. A write reveals the revision,
    // but is a command too.
    let mut probes = 0;
    let mut entries = async || {
        let edit = ConsistentEdit {
            key: format!("probe/{probes}"),
            action: "put".to_owned(),
            ..Default::default()
        };
        let written = Link::to(leader)
            .await?
            .call(&WriteConsistentKeys { edits: vec![edit] })
            .await?;
        probes += 1;
        written
            .first()
            .map(|key| key.version - probes)
            .context("the write returned no key")
    };
    let wait_for = async |sessions: usize| {
        retry(|| async {
            let open = Link::to(leader).await?.call(&ListSessions).await?;
            let is_held = open.iter().any(|session| !session.locks.is_empty());
            ensure!(
                open.len() == sessions && is_held,
                "{} of {sessions} sessions are open",
                open.len()
            );
            Ok(())
        })
        .await
    };
    let lock = |client: usize, job: &str| {
        let mut command = tied_to_us(program);
        command
            .args(["lock", &format!("-lease={LEASE_SECONDS}s"), LOCK, job])
            .stdin(Stdio::piped());
        command
            .env("SERF_RPC_ADDR", format!("{}:{PORT}", ips[client % VOTERS]))
            .env("SERF_RPC_AUTH", TOKEN);
        command
            .spawn()
            .map(Killed)
            .context("cannot start `thane lock`")
    };

    // `cat` holds the lock until its input is closed.
    let mut holder = lock(0, "cat")?;
    wait_for(1).await?;
    let empty = entries().await?;
    let mut waiters = Vec::new();
    for waiter in 0..WAITERS {
        waiters.push(lock(waiter, "true")?);
        sleep(ARRIVAL_INTERVAL).await;
    }
    wait_for(1 + WAITERS).await?;
    sleep(SETTLE).await;
    let queued = entries().await?;
    let started = Instant::now();
    drop(holder.0.stdin.take());
    for waiter in &mut waiters {
        let status = waiter.0.wait()?;
        ensure!(status.success(), "`thane lock` failed with {status}");
    }
    let took = started.elapsed();
    Ok(Measurement {
        entries: [empty, queued, entries().await?],
        took,
    })
}

async fn with_etcd() -> Result<Measurement> {
    let folders = Folders::make("queue")?;
    let ips: Vec<_> = (0..VOTERS)
        .map(|server| Place::loopback(9).ip(server))
        .collect();
    let _servers = etcd::start(&etcd::program()?, &folders.0, &ips)?;
    let leader = etcd::leader(&ips).await?;

    let mut holder = Etcd::connect(leader).await?;
    let holders_lease = WAITERS as u64 + 1;
    holder.grant_lease(holders_lease, LEASE_SECONDS).await?;
    holder.lock(LOCK, holders_lease).await?;
    let empty = etcd::log_entries(leader).await?;
    let mut waiters = JoinSet::new();
    for waiter in 0..WAITERS {
        let mut etcd = Etcd::connect(ips[waiter % VOTERS]).await?;
        let lease = waiter as u64 + 1;
        etcd.grant_lease(lease, LEASE_SECONDS).await?;
        waiters.spawn(async move {
            etcd.lock(LOCK, lease).await?;
            etcd.revoke_lease(lease).await
        });
        sleep(ARRIVAL_INTERVAL).await;
    }
    sleep(SETTLE).await;
    let queued = etcd::log_entries(leader).await?;
    let started = Instant::now();
    holder.revoke_lease(holders_lease).await?;
    waiters
        .join_all()
        .await
        .into_iter()
        .collect::<Result<()>>()?;
    let took = started.elapsed();
    Ok(Measurement {
        entries: [empty, queued, etcd::log_entries(leader).await?],
        took,
    })
}
