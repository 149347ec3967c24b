//! Deterministic simulation of voters and publishers in virtual time. The network drops, delays and
//! duplicates messages and can be partitioned, and disks lose unflushed writes. A checker verifies
//! the history against the guarantees of total order.

mod disks;
mod doubt;
mod freshness;
mod hosts;
mod intruder;
mod keys;
mod proposers;
mod publishers;
mod reverted;
mod slow_disks;
mod tests;
mod transfer;
mod unsynced;
mod views;

use std::ops::Range;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use thane::topics::Authority;
use thane::topics::authority::{Answer, Change, Question, Voter, service};
use thane_sim::SimRng;
use thane_sim::check::order::{Wanted, one_order};
use tokio::time::{Instant, sleep};

use self::hosts::{Bug, Names, World};
use self::intruder::{INTRUDER, INTRUDER_DISK, disk_of, intrude, requests, send};
use self::keys::{HOMES, Seen, restore_backups, use_keys};
use self::publishers::{Publisher, publish};
use self::views::NON_VOTERS;
use crate::member::PlantedBug;
use crate::types::{VoterRequest, VoterResponse};

/// The initial voters.
const VOTERS: [&str; 3] = ["a", "b", "c"];
const FIVE_VOTERS: [&str; 5] = ["a", "b", "c", "d", "e"];
/// The members that can become voters. A cluster uses one more than it has initial voters.
const MEMBERS: Names = &["a", "b", "c", "d", "e", "f"];
/// How long faults are injected, and how long the cluster has to recover.
const FAULTS: Duration = Duration::from_secs(15);
const PEACE: Duration = Duration::from_secs(12);
const PUBLISHERS: u32 = 4;
const CLIENTS: u32 = HOMES.len() as u32;
/// Without faults, each voter must be able to lead, and to commit, within this time.
const LEADS_WITHIN: Duration = Duration::from_secs(8);

struct Run {
    acknowledged: usize,
    /// Operations on consistent keys.
    operations: usize,
    restores: usize,
    wrong: Vec<String>,
}

impl Run {
    #[track_caller]
    fn assert_correct(&self, seed: u64) {
        assert!(
            self.wrong.is_empty(),
            "THANE_SEEDS=1@{seed}: {}",
            self.wrong.join("\n")
        );
    }
}

/// Injects a random fault for a while, or an operator's command.
async fn fault(world: &Arc<World>, rng: &mut SimRng, may_lose_a_disk: &mut bool) {
    let name = world.members[rng.below(world.members.len())];
    let while_it_lasts = Duration::from_millis(rng.between(50, 3000) as u64);
    let what = rng.below(27);
    world.note(&|| format!("fault {what} at {name} for {while_it_lasts:?}"));
    match what {
        0..=2 => {
            world.crash(name);
            sleep(while_it_lasts).await;
            world.start(name);
        }
        3 => {
            for it in world.members {
                world.crash(it);
            }
            sleep(while_it_lasts).await;
            for it in world.members {
                world.start(it);
            }
        }
        4 | 5 => {
            world.cut_off(Some(name));
            sleep(while_it_lasts).await;
            world.cut_off(None);
        }
        6 => {
            world
                .disk(name)
                .slow(Duration::from_millis(rng.between(100, 1500) as u64));
            sleep(while_it_lasts).await;
            world.disk(name).slow(Duration::ZERO);
        }
        7 => {
            world.disk(name).full(true);
            sleep(while_it_lasts).await;
            world.disk(name).full(false);
        }
        8 => change(world, Change::Add(name.to_owned())).await,
        9 => change(world, Change::Remove(name.to_owned())).await,
        10 => lead(world, name).await,
        11 if *may_lose_a_disk && is_whole(world).await => {
            *may_lose_a_disk = false;
            world.crash(name);
            world.disk(name).replace();
            world.start(name);
        }
        12 | 13 => fail_during_snapshot(world, rng, name, while_it_lasts).await,
        14 | 15 => {
            // The leader fails in the middle of a change.
            let wanted = if rng.chance(0.5) {
                Change::Add(name.into())
            } else {
                Change::Remove(name.into())
            };
            let leader = leader(world).await.map_or(name.to_owned(), |it| it.0);
            let fails = async {
                sleep(Duration::from_millis(rng.between(0, 120) as u64)).await;
                world.crash(&leader);
            };
            tokio::join!(change(world, wanted), fails);
            world.start(&leader);
        }
        16 | 17 => {
            // Non-voters can still reach this voter. A long partition makes its replica stale.
            if what == 16 {
                world.cut(&[name], world.members);
            }
            world.cut(world.members, &[name]);
            sleep(while_it_lasts * 2).await;
            world.heal();
        }
        18 => {
            world.cut(&NON_VOTERS, &[name]);
            sleep(while_it_lasts).await;
            world.heal();
        }
        19 | 20 => {
            let member = NON_VOTERS[rng.below(NON_VOTERS.len())];
            if what == 19 {
                world.crash(member);
                world.start(member);
            } else {
                world.cut_off(Some(member));
                sleep(while_it_lasts * 2).await;
                world.cut_off(None);
            }
        }
        21 => reach_one_follower(world, name, while_it_lasts).await,
        22 => firewall_leader(world, while_it_lasts * 2).await,
        23 if *may_lose_a_disk && is_whole(world).await => {
            *may_lose_a_disk = false;
            reverted::revert_after(world, name, while_it_lasts).await;
        }
        24 => slow_disks::hang_leader(world, while_it_lasts * 2).await,
        25 => world.suspend(name, while_it_lasts * 2).await,
        _ => {
            world.lose(rng.unit() * 0.3);
            sleep(while_it_lasts).await;
            world.lose(0.0);
        }
    }
    sleep(Duration::from_millis(rng.between(0, 1500) as u64)).await;
}

/// The leader's entries reach only one follower, so its successor may either commit or overwrite
/// them.
async fn reach_one_follower(world: &Arc<World>, name: &str, duration: Duration) {
    let leader = leader(world).await.map_or(name.to_owned(), |it| it.0);
    let others: Vec<_> = world
        .members
        .iter()
        .copied()
        .filter(|it| *it != name)
        .collect();
    world.cut(&[&leader], &others);
    world.cut(world.members, &[&leader]);
    sleep(duration).await;
    world.heal();
}

/// The other voters cannot connect to the leader.
async fn firewall_leader(world: &Arc<World>, duration: Duration) {
    if let Some((leader, _)) = leader(world).await {
        world.firewall(world.members, &leader);
        sleep(duration).await;
        world.heal();
    }
}

/// A voter that is far behind receives a snapshot. The power can fail during any write of the
/// snapshot.
async fn fail_during_snapshot(
    world: &Arc<World>,
    rng: &mut SimRng,
    name: &str,
    downtime: Duration,
) {
    world.crash(name);
    sleep(downtime).await;
    world.disk(name).fail_after(rng.below(10));
    world.start(name);
    for _ in 0..20 {
        if world.disk(name).has_failed() {
            break;
        }
        sleep(Duration::from_millis(50)).await;
    }
    world.crash(name);
    world.start(name);
}

/// The leader, and the voters as it sees them.
async fn leader(world: &Arc<World>) -> Option<(String, Vec<Voter>)> {
    for &member in world.members {
        let question = Question::Status.encode();
        let answer = world
            .ask(
                "operator",
                member,
                service(0),
                question,
                Duration::from_secs(1),
            )
            .await;
        if let Ok(Ok(Answer::Status(status))) = answer.map(|bytes| Answer::decode(&bytes))
            && status.leader.as_deref() == Some(member)
        {
            return Some((member.to_owned(), status.voters));
        }
    }
    None
}

/// Whether at least three voters have the whole log, and no membership change is in progress. Only
/// then may a voter lose its disk, because a change that leaves two voters needs both to complete.
async fn is_whole(world: &Arc<World>) -> bool {
    let has_all = |voter: &Voter| {
        let is_settled = world.disk(&voter.name).voter_sets().len() == 1;
        is_settled && voter.has_vote && voter.is_reached && voter.behind.is_some_and(|lag| lag < 3)
    };
    leader(world)
        .await
        .is_some_and(|(_, voters)| voters.len() >= 3 && voters.iter().all(has_all))
}

/// Liveness: without faults, all voters catch up, no membership change stays half done, and each
/// voter can lead and commit.
async fn recovers(world: &Arc<World>) -> (Vec<Wanted>, Vec<String>) {
    let mut wanted = Vec::new();
    let mut wrong = Vec::new();
    let Some((_, voters)) = leader(world).await else {
        return (wanted, vec!["there is no leader".to_owned()]);
    };
    let voters = voters.into_iter().filter(|it| it.has_vote);
    for Voter {
        name,
        is_reached,
        behind,
        ..
    } in voters
    {
        if !is_reached || behind.is_none_or(|lag| lag > 3) {
            wrong.push(format!("{name} did not rejoin its group"));
            continue;
        }
        if world.disk(&name).voter_sets().len() != 1 {
            wrong.push(format!(
                "{name} still knows of a change of voters that is half done"
            ));
        }
        let until = Instant::now() + LEADS_WITHIN;
        while leader(world).await.is_none_or(|current| current.0 != name) && Instant::now() < until
        {
            change(world, Change::Lead(name.clone())).await;
        }
        let mut publisher = Publisher::new(world, &format!("operator at {name}"));
        if !publisher.commits("after the faults").await {
            wrong.push(format!(
                "no message was ordered after leadership was transferred to {name}"
            ));
        }
        wanted.append(&mut publisher.wanted);
    }
    sleep(Duration::from_secs(2)).await;
    (wanted, wrong)
}

/// Sends an operator's command to all members until the leader responds.
async fn change(world: &Arc<World>, change: Change) {
    let question = Question::Change(change).encode();
    for &member in world.members {
        let answer = world
            .ask(
                "operator",
                member,
                service(0),
                question.clone(),
                Duration::from_secs(5),
            )
            .await;
        let answer = answer.map(|bytes| Answer::decode(&bytes));
        world.note(&|| format!("{member} responded to the operator: {answer:?}"));
        if matches!(answer, Ok(Ok(Answer::Done | Answer::Refused(_)))) {
            return;
        }
    }
}

async fn lead(world: &Arc<World>, name: &str) {
    change(world, Change::Lead(name.to_owned())).await;
}

async fn assert_leader(world: &Arc<World>, expected: &str) {
    assert_eq!(
        leader(world).await.map(|it| it.0).as_deref(),
        Some(expected)
    );
}

/// Injects faults in sequence. Returns whether the voters must recover from them.
async fn any_faults(world: &Arc<World>) -> bool {
    let mut rng = SimRng::new(world.seed, "faults", 0);
    let mut may_lose_a_disk = true;
    let until = Instant::now() + FAULTS;
    while Instant::now() < until {
        fault(world, &mut rng, &mut may_lose_a_disk).await;
    }
    true
}

/// All voters lose their disks simultaneously. The members' topics still have the messages.
async fn all_disks_lost(world: &Arc<World>) -> bool {
    sleep(FAULTS / 3).await;
    // The last committed messages reach the topics.
    world.lose(1.0);
    sleep(Duration::from_secs(1)).await;
    for it in world.members {
        world.crash(it);
        world.disk(it).replace();
    }
    world.lose(0.0);
    for it in world.members {
        world.start(it);
    }
    sleep(FAULTS / 3).await;
    // Only an operator may start a new log.
    false
}

/// Isolates the leader while writes wait for slow disks, for long enough that a snapshot replaces
/// their entries.
async fn leaders_cut_off(world: &Arc<World>) -> bool {
    let slow = |extra| {
        world
            .members
            .iter()
            .for_each(|name| world.disk(name).slow(extra));
    };
    for _ in 0..3 {
        sleep(FAULTS / 15).await;
        slow(Duration::from_millis(300));
        sleep(Duration::from_millis(250)).await;
        let leader = leader(world).await;
        world.cut_off(leader.as_ref().map(|it| &*it.0));
        slow(Duration::ZERO);
        sleep(FAULTS / 3).await;
        world.cut_off(None);
    }
    true
}

async fn run(
    seed: u64,
    bug: Bug,
    voters: Names,
    faults: impl AsyncFnOnce(&Arc<World>) -> bool,
) -> Run {
    let world = World::new(seed, bug, voters, &MEMBERS[..=voters.len()]);
    for it in world.members.iter().chain(&NON_VOTERS) {
        world.start(it);
    }
    let publishers: Vec<_> = (0..PUBLISHERS)
        .map(|number| tokio::spawn(publish(Arc::clone(&world), number)))
        .collect();
    tokio::spawn(intrude(Arc::clone(&world)));
    let clients = (0..CLIENTS).map(|number| tokio::spawn(use_keys(Arc::clone(&world), number)));
    let clients: Vec<_> = clients
        .chain([tokio::spawn(restore_backups(Arc::clone(&world)))])
        .collect();
    let is_to_recover = faults(&world).await;
    world.stop_publishing();
    sleep(PEACE).await;
    let (mut wanted, mut wrong) = if is_to_recover {
        recovers(&world).await
    } else {
        Default::default()
    };
    for publisher in publishers {
        wanted.extend(publisher.await.expect("the publisher does not panic"));
    }
    let mut seen = Seen::default();
    for client in clients {
        let Seen {
            history,
            held,
            restores,
        } = client.await.expect("the client does not panic");
        seen.history.extend(history);
        seen.held.extend(held);
        seen.restores += restores;
    }
    let operations = seen.history.len();
    let restores = seen.restores;
    wrong.extend(seen.wrong());
    wrong.extend(
        world
            .problems()
            .into_iter()
            .filter(|problem| problem.contains("panic")),
    );
    wrong.extend(world.views.wrong());
    if is_to_recover {
        wrong.extend(world.views.lagging());
    }
    let heard = world.delivered();
    wrong.extend(one_order(&wanted, &heard));
    Run {
        acknowledged: wanted.iter().filter(|it| it.acknowledged.is_some()).count(),
        operations,
        restores,
        wrong,
    }
}

fn simulate(seed: u64, bug: Bug) -> Run {
    let voters: Names = if seed.is_multiple_of(4) {
        &FIVE_VOTERS
    } else {
        &VOTERS
    };
    in_virtual_time(run(seed, bug, voters, any_faults))
}

fn simulate_with(seed: u64, bug: Bug, faults: impl AsyncFnOnce(&Arc<World>) -> bool) -> Run {
    in_virtual_time(run(seed, bug, &VOTERS, faults))
}

fn in_virtual_time<T>(story: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build();
    runtime.expect("the runtime can be created").block_on(story)
}

/// The seeds to run, random by default. `THANE_SEEDS=1000` sets their number, and
/// `THANE_SEEDS=1@12345` runs a single seed and prints its events.
fn seeds(default: u64) -> Range<u64> {
    let given = std::env::var("THANE_SEEDS").unwrap_or_default();
    let (count, base) = given
        .split_once('@')
        .map_or((given.as_str(), None), |(count, base)| (count, Some(base)));
    let mut chance = [0; 4];
    getrandom::fill(&mut chance).expect("the system provides random numbers");
    let base = base
        .and_then(|text| text.parse().ok())
        .unwrap_or(u32::from_le_bytes(chance).into());
    base..base + count.parse().unwrap_or(default)
}

/// Runs the seeds on all CPUs, and yields each run as it finishes.
///
/// The threads are detached, because nothing guarantees that a run with a planted bug finishes.
/// Such a run must not delay a caller that has found what it was looking for in another run.
fn simulate_all(seeds: Range<u64>, bug: Bug) -> impl Iterator<Item = (u64, Run)> {
    let threads = thread::available_parallelism()
        .map_or(1, usize::from)
        .max(2);
    let (finished, runs) = mpsc::channel();
    for offset in 0..threads {
        let mut share = seeds.clone().skip(offset).step_by(threads);
        let finished = finished.clone();
        thread::spawn(move || {
            share.try_for_each(|seed| finished.send((seed, simulate(seed, bug))))
        });
    }
    // Expecting one result per seed makes a panic in a thread fail the test.
    seeds.map(move |_| runs.recv().expect("no run panics"))
}

/// Starts three voters and commits a message. The other members are not running yet.
async fn three_voters(bug: Bug) -> (Arc<World>, Publisher) {
    let world = World::new(1, bug, &VOTERS, &FIVE_VOTERS);
    start(world, &[&VOTERS[..], &NON_VOTERS].concat()).await
}

/// Starts these members, and waits until a first message is committed.
async fn start(world: Arc<World>, members: &[&str]) -> (Arc<World>, Publisher) {
    for name in members {
        world.start(name);
    }
    let mut publisher = Publisher::new(&world, "publisher");
    assert!(publisher.commits("first").await);
    (world, publisher)
}
