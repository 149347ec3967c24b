//! `cargo xtask bench order`: total order, locks and consistent keys, compared with etcd and
//! Consul.

mod clients;
mod cluster;
pub(crate) mod crowd;
mod delete;
mod large;
mod partial;
mod queue;
mod reads;
mod replicas;
pub(crate) mod versus;
mod writes;

use self::clients::{LEASE, RpcClient, Work};
use super::{Folders, Link, TOPIC, VOTERS, create, load::Rate, pipe::Pipe, program, runtime};
use crate::{
    Outcome,
    arguments::Arguments,
    herd::{Herd, Place, name},
    namespaces,
};
use anyhow::{Result, bail, ensure};
use std::{
    collections::BTreeSet,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use thane_wire::rpc::{Incoming, Record, Request};
use tokio::{sync::Semaphore, task::JoinSet, time::Instant};

/// The number of members that a message is delivered to.
const MEMBERS: usize = 50;
/// The number of messages by which a subscriber is behind.
const BACKLOG: u64 = 1_000_000;
/// Maximum time for a herd to form a cluster.
const PATIENCE: Duration = Duration::from_secs(60);

const PARTS: [&str; 11] = [
    "rate", "reads", "partial", "locks", "queue", "delete", "large", "replicas", "failover",
    "spread", "backlog",
];

pub(crate) fn run(mut arguments: Arguments) -> Result<Outcome> {
    let clients: usize = arguments.value("--clients", 500)?;
    let time: Duration = Duration::from_secs(arguments.value("--seconds", 3)?);
    let rounds: usize = arguments.value("--rounds", 20)?;
    let keys = arguments.value("--keys", 60_000)?;
    let given: String = arguments.value("--program", String::new())?;
    let mut parts: Vec<String> = Vec::new();
    while let Some(part) = arguments.word() {
        ensure!(
            PARTS.contains(&part.as_str()),
            "unknown part `{part}`; the choices are {}",
            PARTS.join(", ")
        );
        parts.push(part);
    }
    arguments.finish()?;
    let runtime = runtime()?;
    if let Some([program]) = namespaces::programs().as_deref() {
        return runtime
            .block_on(replicas::run(program))
            .map(|()| Outcome::Held);
    }
    let program: PathBuf = program(&given)?;
    let wants = |part: &str| parts.is_empty() || parts.iter().any(|name: &String| name == part);
    if wants("rate") {
        runtime.block_on(writes::run(&program, clients, time))?;
    }
    if wants("reads") {
        runtime.block_on(reads::run(&program, clients, time))?;
    }
    if wants("partial") {
        runtime.block_on(partial::run(&program, clients, time))?;
    }
    if wants("locks") {
        runtime.block_on(expiry(&program))?;
    }
    if wants("queue") {
        runtime.block_on(queue::run(&program))?;
    }
    if wants("delete") {
        runtime.block_on(delete::run(&program, keys))?;
    }
    if wants("large") {
        runtime.block_on(large::run(&program))?;
    }
    if wants("failover") {
        runtime.block_on(failover(&program, rounds))?;
    }
    if wants("spread") {
        runtime.block_on(spread(&program, rounds))?;
    }
    if wants("backlog") {
        runtime.block_on(backlog(&program))?;
    }
    if wants("replicas") {
        // Only this part needs namespaces, to limit and count each agent's traffic.
        if !namespaces::are_available() {
            return Ok(Outcome::Unavailable);
        }
        return namespaces::run(&[program], ["bench", "order"].map(str::to_owned));
    }
    Ok(Outcome::Held)
}

fn start(program: &Path, agents: usize, number: u8, folders: &Folders) -> Result<Herd> {
    let place: Place = Place::loopback(number);
    let mut herd: Herd = Herd::start_with(
        &vec![program; agents],
        place,
        None,
        Some(folders.flags(place, VOTERS)),
    )?;
    herd.wait_for_all(PATIENCE)?;
    Ok(herd)
}

fn ips(herd: &Herd) -> Vec<Ipv4Addr> {
    (0..herd.len())
        .map(|agent: usize| herd.place().ip(agent))
        .collect()
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

fn print_rate(
    what: &str,
    Rate {
        each_second,
        median,
        p99,
        client_cores,
    }: Rate,
) {
    println!(
        "    {what:<26} {each_second:>8.0} per second, median {:.1} ms, p99 {:.1} ms; the clients \
         use {client_cores:.2} cores",
        millis(median),
        millis(p99)
    );
}

/// Measures the time until a waiter acquires a lock whose holder vanished right after starting its
/// lease.
async fn expiry(program: &Path) -> Result<()> {
    const SHORT: Duration = Duration::from_secs(3);
    println!("==> {VOTERS} voters; the holder of a lock with a lease of {SHORT:?} dies");
    let folders = Folders::make("locks")?;
    let herd = start(program, VOTERS, 5, &folders)?;
    Link::wait_for(herd.place().ip(0)).await?.leader().await?;
    let waiter = RpcClient::new(Pipe::to(herd.place().ip(0)).await?, Work::Handover, LEASE).await?;
    RpcClient::new(Pipe::to(herd.place().ip(1)).await?, Work::Handover, SHORT)
        .await?
        .wait_for_lock()
        .await?;
    let since = Instant::now();
    waiter.wait_for_lock().await?;
    println!(
        "    a waiter acquires the lock after {:.2?}",
        since.elapsed()
    );
    Ok(())
}

/// How long publishers wait when the leader is killed.
async fn failover(program: &Path, rounds: usize) -> Result<()> {
    println!("==> Killing the leader {rounds} times");
    let folders: Folders = Folders::make("failover")?;
    let mut herd: Herd = start(program, VOTERS + 1, 2, &folders)?;
    let mut link: Link = Link::wait_for(herd.place().ip(VOTERS)).await?;
    create(&mut link, &[]).await?;
    let mut pauses: Vec<Duration> = Vec::new();
    for _ in 0..rounds {
        let leader: usize = link.leader().await?;
        // Vary the moment within the heartbeat interval.
        let until: Instant =
            Instant::now() + Duration::from_millis(300 + pauses.len() as u64 * 37 % 400);
        while Instant::now() < until {
            link.publish(vec![b"before".to_vec()]).await?;
        }
        herd.kill(leader);
        let since: Instant = Instant::now();
        link.publish(vec![b"after".to_vec()]).await?;
        pauses.push(since.elapsed());
        herd.revive(leader)?;
    }
    pauses.sort_unstable();
    let median: Duration = pauses[rounds / 2];
    let p99: Duration = pauses[rounds * 99 / 100];
    println!(
        "    publishing resumes after {:.2} s (median), {:.2} s at most",
        median.as_secs_f64(),
        p99.as_secs_f64()
    );
    Ok(())
}

/// Measures the time from a message's acknowledgment until the last member delivers it, compared
/// with a user event.
async fn spread(program: &Path, rounds: usize) -> Result<()> {
    println!(
        "==> Delivery of a message to {MEMBERS} members, {rounds} times, compared with a user event"
    );
    let folders: Folders = Folders::make("spread")?;
    let herd: Herd = start(program, MEMBERS, 3, &folders)?;
    let mut link: Link = Link::wait_for(herd.place().ip(0)).await?;
    create(&mut link, &[]).await?;
    let (told, mut heard) = tokio::sync::mpsc::unbounded_channel::<(bool, Ipv4Addr, Instant)>();
    let mut work: JoinSet<Result<()>> = JoinSet::new();
    let subscribed: Arc<Semaphore> = Arc::new(Semaphore::new(0));
    for ip in ips(&herd) {
        let subscribed: Arc<Semaphore> = Arc::clone(&subscribed);
        let told_of_message = told.clone();
        work.spawn(async move {
            let mut link: Link = Link::to(ip).await?;
            let mut from: String = loop {
                match link.read("now", Duration::ZERO, false).await {
                    Ok(part) => break part.cursor,
                    // The topic has not reached this member yet.
                    Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
                }
            };
            subscribed.add_permits(1);
            loop {
                let part = link.read(&from, Duration::from_secs(20), false).await?;
                part.messages
                    .iter()
                    .for_each(|_| _ = told_of_message.send((true, ip, Instant::now())));
                from = part.cursor;
            }
        });
        let told_of_event = told.clone();
        work.spawn(async move {
            let mut link: Link = Link::to(ip).await?;
            link.ask(&Request::Stream {
                filter: "user:spread".to_owned(),
                immediate: true,
            })
            .await?;
            loop {
                if let Incoming::Record {
                    record: Record::User(_),
                    ..
                } = link.next().await?
                {
                    _ = told_of_event.send((false, ip, Instant::now()));
                }
            }
        });
    }
    tokio::time::timeout(PATIENCE, subscribed.acquire_many(MEMBERS as u32))
        .await??
        .forget();
    tokio::time::sleep(Duration::from_secs(1)).await;
    let mut times: [Vec<Duration>; 2] = Default::default();
    for round in 0..2 * rounds {
        let is_message: bool = round % 2 == 0;
        let since: Instant = if is_message {
            link.publish(vec![b"spread".to_vec()]).await?;
            Instant::now()
        } else {
            let since: Instant = Instant::now();
            let event: Request = Request::Event {
                name: "spread".to_owned(),
                payload: None,
                coalesce: false,
            };
            link.ask(&event).await?;
            since
        };
        let mut missing: BTreeSet<Ipv4Addr> = ips(&herd).into_iter().collect();
        while !missing.is_empty() {
            match tokio::time::timeout(Duration::from_secs(20), heard.recv()).await {
                Ok(Some((kind, ip, at))) if kind == is_message => {
                    if missing.remove(&ip) && missing.is_empty() {
                        times[usize::from(is_message)].push(at.saturating_duration_since(since));
                    }
                }
                Ok(Some(_)) => {}
                _ => bail!(
                    "{} was not delivered to {missing:?}",
                    if is_message {
                        "the message"
                    } else {
                        "the event"
                    }
                ),
            }
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    for (what, mut times) in ["the event", "the message, once acknowledged,"]
        .into_iter()
        .zip(times)
    {
        times.sort_unstable();
        println!(
            "    {what:<12} reaches the last member after {:.1} ms (median)",
            millis(times[times.len() / 2])
        );
    }
    work.shutdown().await;
    Ok(())
}

/// Measures how fast a subscriber catches up.
async fn backlog(program: &Path) -> Result<()> {
    println!("==> A subscriber is {BACKLOG} messages behind");
    let folders: Folders = Folders::make("backlog")?;
    let herd: Herd = start(program, VOTERS, 4, &folders)?;
    let mut link: Link = Link::wait_for(herd.place().ip(0)).await?;
    let keep: String = (BACKLOG * 2).to_string();
    create(
        &mut link,
        &[("keep", &keep), ("keep-bytes", &(1_u64 << 30).to_string())],
    )
    .await?;
    let since: Instant = Instant::now();
    let mut count: u64 = 0;
    while count < BACKLOG {
        let messages: Vec<Vec<u8>> = vec![vec![b'm'; 100]; 4000];
        count += messages.len() as u64;
        link.publish(messages).await?;
    }
    println!(
        "    published at {:.0} per second, in batches of 4,000",
        BACKLOG as f64 / since.elapsed().as_secs_f64()
    );
    for agent in 0..VOTERS {
        let mut link: Link = Link::to(herd.place().ip(agent)).await?;
        let since: Instant = Instant::now();
        let read: usize = link.read_all().await?.len();
        println!(
            "    {} delivered {read} messages at {:.0} per second",
            name(agent),
            read as f64 / since.elapsed().as_secs_f64()
        );
        ensure!(
            read as u64 == BACKLOG,
            "read {read} messages from topic {TOPIC}, but expected {BACKLOG}"
        );
    }
    Ok(())
}
