//! `cargo xtask chaos order`: voters are killed, stopped, cut off, and their disks filled, while others publish.
//!
//! Each agent lives in a network namespace of its own, and each voter has a small disk. What they have in the end is held against what one order promises, by the
//! simulator's checker.

use super::{Folders, Link, TOPIC, VOTERS, create, keys, runtime};
use crate::{
    Outcome,
    chaos::network::{self, Fault},
    herd::{Herd, name},
    process::succeeds_quietly,
};
use anyhow::{Context as _, Result};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use thane_sim::{
    SimRng,
    check::{
        linearizability::is_linearizable,
        order::{Heard, Wanted, one_order},
    },
};
use thane_wire::rpc::Message;
use tokio::{task::JoinSet, time::Instant};

/// Members beside the voters. They publish too.
const OTHERS: usize = 2;
const PUBLISHERS: usize = 8;
/// Clients that read and write one consistent key.
const KEY_CLIENTS: usize = 5;
/// How long the herd may take to come together.
const PATIENCE: Duration = Duration::from_secs(60);
/// The size of a voter's disk.
const DISK_MIB: u32 = 256;

/// What happens to a voter for a while.
#[derive(Debug, Clone, Copy)]
enum Trouble {
    Killed,
    AllKilled,
    Stopped,
    CutOff,
    DiskFull,
}

const TROUBLES: [Trouble; 5] =
    [Trouble::Killed, Trouble::Stopped, Trouble::CutOff, Trouble::DiskFull, Trouble::AllKilled];

/// Runs inside namespaces for networks and mounts.
pub(crate) fn run(program: &Path, seed: u64, time: Duration, logs: Option<&Path>) -> Result<Outcome> {
    println!(
        "==> {VOTERS} voters and {OTHERS} other members; {PUBLISHERS} publishers; troubles for {time:?} from seed {seed}"
    );
    network::build(VOTERS + OTHERS)?;
    network::come_in()?;
    let folders: Folders = Folders::make("chaos")?;
    for voter in 0..VOTERS {
        let folder: PathBuf = folders.of(voter);
        fs::create_dir_all(&folder)?;
        let size: String = format!("size={DISK_MIB}m");
        succeeds_quietly(Command::new("mount").args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(&folder))?;
    }
    let flags = folders.flags(network::PLACE);
    let programs: Vec<&Path> = vec![program; VOTERS + OTHERS];
    let mut herd: Herd = Herd::start_with(&programs, network::PLACE, logs, Some(flags))?;
    herd.wait_for_all(PATIENCE)?;
    runtime()?.block_on(work(&mut herd, &folders, seed, time))
}

async fn work(herd: &mut Herd, folders: &Folders, seed: u64, time: Duration) -> Result<Outcome> {
    let mut link: Link = Link::wait_for(herd.place().ip(VOTERS)).await?;
    create(&mut link, &[("keep", "10000000"), ("keep-bytes", "1073741824")]).await?;
    let (begun, goes_on): (Instant, Arc<AtomicBool>) = (Instant::now(), Arc::new(AtomicBool::new(true)));
    let mut publishers: JoinSet<Vec<Wanted>> = JoinSet::new();
    for publisher in 0..PUBLISHERS {
        let ip = herd.place().ip(publisher % (VOTERS + OTHERS));
        publishers.spawn(publish(publisher, ip, begun, Arc::clone(&goes_on)));
    }
    let mut clients = JoinSet::new();
    for client in 0..KEY_CLIENTS {
        let ip = herd.place().ip(client % (VOTERS + OTHERS));
        clients.spawn(keys::use_register(client as u64, ip, begun, Arc::clone(&goes_on)));
    }
    let mut rng: SimRng = SimRng::new(seed, "troubles", 0);
    while begun.elapsed() < time {
        let trouble: Trouble = TROUBLES[rng.below(TROUBLES.len())];
        let voter: usize = rng.below(VOTERS);
        let lasts: Duration = Duration::from_millis(rng.between(500, 5000) as u64);
        println!(
            "    {:>5.1} s  {} {trouble:?} for {:.1} s",
            begun.elapsed().as_secs_f64(),
            name(voter),
            lasts.as_secs_f64()
        );
        befall(herd, folders, voter, trouble, lasts).await?;
        tokio::time::sleep(Duration::from_millis(rng.between(0, 3000) as u64)).await;
    }
    goes_on.store(false, Ordering::Relaxed);
    let wanted: Vec<Wanted> = publishers.join_all().await.concat();
    let acknowledged: usize = wanted.iter().filter(|it: &&Wanted| it.acknowledged.is_some()).count();
    println!(
        "    {acknowledged} of {} messages were acknowledged; now nothing is wrong any more",
        wanted.len()
    );
    let mut heard: BTreeMap<String, Vec<Heard>> = BTreeMap::new();
    for agent in 0..VOTERS + OTHERS {
        let mut link: Link = Link::wait_for(herd.place().ip(agent)).await?;
        link.leader().await?;
        let all: Vec<Message> =
            link.read_all().await.with_context(|| format!("{} cannot be read", name(agent)))?;
        heard.insert(name(agent), all.into_iter().filter_map(heard_of).collect());
    }
    let mut wrong: Vec<String> = one_order(&wanted, &heard);
    let most: usize = heard.values().map(Vec::len).max().unwrap_or_default();
    wrong.extend(heard.iter().filter(|(_, it)| it.len() < most).map(|(name, it)| lacks(name, it, most)));
    let history = clients.join_all().await.concat();
    println!("    {} operations on a consistent key", history.len());
    if !is_linearizable(history) {
        wrong.push("the answers about the consistent key fit no order".to_owned());
    }
    for problem in &wrong {
        println!("    WRONG: {problem}");
    }
    println!(
        "    {most} messages of topic {TOPIC} at each of {} members: {}",
        heard.len(),
        if wrong.is_empty() { "one order" } else { "not one order" }
    );
    Ok(Outcome::held_if(wrong.is_empty()))
}

/// What a member lacks that others have.
fn lacks(name: &str, heard: &[Heard], most: usize) -> String {
    let numbers: BTreeSet<u64> = heard.iter().map(|it: &Heard| it.number).collect();
    let mut missing = (1..=most as u64).filter(|it: &u64| !numbers.contains(it));
    let (first, last): (Option<u64>, Option<u64>) = (missing.next(), missing.next_back());
    format!("{name} has {} messages of {most}; it lacks {first:?} to {last:?}", heard.len())
}

fn heard_of(message: Message) -> Option<Heard> {
    let text: String = String::from_utf8_lossy(&message.payload?).into_owned();
    Some(Heard { number: message.number, time: message.time, text })
}

async fn befall(
    herd: &mut Herd,
    folders: &Folders,
    voter: usize,
    trouble: Trouble,
    lasts: Duration,
) -> Result<()> {
    match trouble {
        Trouble::Killed => {
            herd.kill(voter);
            tokio::time::sleep(lasts).await;
            herd.revive(voter)?;
        }
        Trouble::AllKilled => {
            (0..VOTERS).for_each(|voter: usize| herd.kill(voter));
            tokio::time::sleep(lasts).await;
            (0..VOTERS).try_for_each(|voter: usize| herd.revive(voter))?;
        }
        Trouble::Stopped => {
            herd.signal(voter, "STOP")?;
            tokio::time::sleep(lasts).await;
            herd.signal(voter, "CONT")?;
        }
        Trouble::CutOff => {
            let others: Vec<usize> = (0..VOTERS + OTHERS).filter(|it: &usize| *it != voter).collect();
            network::set(voter, Some(&Fault::CutTo(others.clone())))?;
            for other in &others {
                network::set(*other, Some(&Fault::CutTo(vec![voter])))?;
            }
            tokio::time::sleep(lasts).await;
            (0..VOTERS + OTHERS).try_for_each(|agent: usize| network::set(agent, None))?;
        }
        Trouble::DiskFull => {
            let filler: PathBuf = folders.of(voter).join("filler");
            // It ends when nothing is left.
            let of: String = format!("of={}", filler.display());
            Command::new("dd").args(["if=/dev/zero", &of, "bs=1M"]).output()?;
            tokio::time::sleep(lasts).await;
            fs::remove_file(&filler)?;
        }
    }
    Ok(())
}

/// Publishes one message after the other. One that was refused is tried no more; nobody knows whether it was published.
async fn publish(
    publisher: usize,
    ip: std::net::Ipv4Addr,
    begun: Instant,
    goes_on: Arc<AtomicBool>,
) -> Vec<Wanted> {
    let (mut wanted, mut link): (Vec<Wanted>, Option<Link>) = (Vec::new(), None);
    while goes_on.load(Ordering::Relaxed) {
        let Some(there) = &mut link else {
            link = Link::to(ip).await.ok();
            tokio::time::sleep(Duration::from_millis(20)).await;
            continue;
        };
        let (text, since): (String, u64) =
            (format!("{publisher}.{}", wanted.len()), begun.elapsed().as_nanos() as u64);
        let published: Result<u64> = there.publish(vec![text.clone().into_bytes()]).await;
        let acknowledged: Option<(u64, u64)> =
            published.as_ref().ok().map(|number: &u64| (begun.elapsed().as_nanos() as u64, *number));
        if published.is_err() {
            link = None;
        }
        wanted.push(Wanted { text, since, acknowledged });
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    wanted
}
