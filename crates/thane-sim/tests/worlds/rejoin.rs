//! User events across restarts: SF-448, SF-465 and SF-692. Nodes crash, leave, restart with and
//! without their snapshot, rejoin repeatedly and are partitioned. Events are sent in bursts over a
//! network that drops, duplicates and reorders packets.
//!
//! A member must deliver an event at most once across all its runs. If any node that is running at
//! the end has delivered the event, the member must deliver it too, unless it joined without
//! replay. The only exception is the last half second before a crash, which may not have reached
//! the disk.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use thane_core::snapshot::{Marks, Record, Restored, SnapshotLog};
use thane_core::{Event, Node, Outcome, Output, Replay, Status, Time};
use thane_sim::{Crash, Ending, HostId, Loss, Observer, ProcessId, Quality, SimRng, World};

const SECOND: Duration = Duration::from_secs(1);
/// How long lines are buffered before they are written, and therefore how much a crash may lose.
const UNWRITTEN: Duration = Duration::from_millis(500);
/// Five hosts keep a snapshot and never leave, one keeps a snapshot and leaves, and one has no
/// snapshot.
const FAITHFUL: usize = 5;
const LEAVER: usize = 5;
const FORGETFUL: usize = 6;
const HOSTS: usize = 7;

/// A host's snapshot file, as it grows.
#[derive(Debug, Default)]
struct Disk {
    log: SnapshotLog,
    file: Vec<u8>,
    /// The time of each append, and the file's length after it.
    lengths: Vec<(Time, usize)>,
}

impl Disk {
    fn append(&mut self, at: Time) {
        if self.log.is_dirty() {
            self.file.extend_from_slice(self.log.to_append());
            self.log.appended();
            self.lengths.push((at, self.file.len()));
        }
    }

    fn length_at(&self, at: Time) -> usize {
        self.lengths
            .iter()
            .take_while(|(then, _)| *then <= at)
            .last()
            .map_or(0, |(_, length)| *length)
    }
}

/// Writes the snapshots, and records deliveries.
#[derive(Debug, Default)]
struct Watch {
    disks: BTreeMap<HostId, Disk>,
    delivered: Vec<(Time, ProcessId, String)>,
    crashed: BTreeMap<ProcessId, Time>,
    /// Whether each process's first join reached a peer.
    joined: BTreeMap<ProcessId, bool>,
}

impl Observer for Watch {
    fn output(&mut self, at: Time, process: ProcessId, output: &Output) {
        if let Output::Done {
            outcome: Outcome::Join { contacted, .. },
            ..
        } = output
        {
            self.joined.entry(process).or_insert(*contacted > 0);
        }
        let Output::Event(event) = output else { return };
        if let Event::User(event) = event {
            self.delivered.push((at, process, event.name.to_string()));
        }
        if let (Some(disk), Some(record)) = (self.disks.get_mut(&process.host), Record::of(event)) {
            disk.log.record(record);
        }
    }

    fn settled(&mut self, at: Time, process: ProcessId, node: &Node) {
        if let Some(disk) = self.disks.get_mut(&process.host) {
            disk.log.record(Record::Marks(node.marks()));
            disk.append(at);
        }
    }

    fn stopped(&mut self, at: Time, process: ProcessId, ending: Ending) {
        if let Ending::Crashed(_) = ending {
            self.crashed.insert(process, at);
        }
    }
}

/// The kinds of faults that a run may contain.
#[derive(Debug, Clone, Copy)]
#[allow(
    clippy::struct_excessive_bools,
    reason = "each field enables an independent kind of fault"
)]
struct Story {
    /// Running and restarted members join their peers without replay.
    joins: bool,
    /// Some members are temporarily partitioned.
    partitions: bool,
    /// The leaver leaves and returns, and the host without a snapshot crashes and returns.
    others: bool,
    /// Restarted members get only the latest Lamport time, as from a Serf snapshot. The checker
    /// must catch this.
    as_serf: bool,
}

struct Run {
    world: World<Watch>,
    hosts: Vec<HostId>,
    rng: SimRng,
    story: Story,
    sent: u32,
    sent_at: BTreeMap<String, Time>,
    /// When each process began to follow the cluster's events.
    follows_from: BTreeMap<ProcessId, Time>,
    /// When each stopped host restarts.
    returns: BTreeMap<HostId, Time>,
    heals: Option<Time>,
}

impl Run {
    fn begin(seed: u64, story: Story) -> Self {
        let mut world = World::observed(seed, Quality::good(), Watch::default());
        let hosts: Vec<HostId> = (0..HOSTS)
            .map(|number| world.add_lan_host(&format!("n{number}")))
            .collect();
        for &host in &hosts[..=LEAVER] {
            world.observer_mut().disks.insert(host, Disk::default());
        }
        let first = world.addr(hosts[0]);
        for &host in &hosts {
            world.start(host);
            world
                .command(host, |node, now| {
                    node.join(now, &[first], Replay::Ignore).unwrap()
                })
                .unwrap();
        }
        let mut run = Self {
            world,
            hosts,
            rng: SimRng::new(seed, "story", 0),
            story,
            sent: 0,
            sent_at: BTreeMap::new(),
            follows_from: BTreeMap::new(),
            returns: BTreeMap::new(),
            heals: None,
        };
        assert!(
            run.world.run_until(90 * SECOND, all_alive),
            "seed {seed}: the cluster did not form"
        );
        // A member that crashes before its first lines are written restarts as if it had never
        // joined.
        run.world.run_for(2 * UNWRITTEN);
        for &host in &run.hosts {
            run.follows_from
                .insert(run.world.process(host).unwrap(), run.world.now());
        }
        let quality = &mut run.world.network_mut().quality;
        quality.loss = Loss::Uniform(0.05);
        quality.duplication = 0.05;
        quality.reordering = 0.3;
        quality.reordering_delay = Duration::from_millis(400);
        quality.stream_breaks = 0.02;
        run
    }

    fn running(&self) -> Vec<HostId> {
        self.hosts
            .iter()
            .copied()
            .filter(|host| self.world.node(*host).is_some())
            .collect()
    }

    /// Runs random actions for `span`, then ends all faults and waits until nothing can be in
    /// flight.
    fn play(&mut self, span: Duration) {
        let end = self.world.now() + span;
        while self.world.now() < end {
            self.act();
            let pause = self.rng.span(Duration::from_millis(20), 3 * SECOND);
            self.world.run_for(pause);
            self.bring_back(self.world.now());
        }
        self.world.network_mut().heal();
        self.world.network_mut().quality = Quality::good();
        let latest = self.returns.values().max().copied().unwrap_or(end);
        self.world.run_to(latest);
        self.bring_back(latest);
        assert!(
            self.world.run_until(1200 * SECOND, all_alive),
            "seed {}: the cluster did not form",
            self.world.seed()
        );
        self.world.run_for(300 * SECOND);
    }

    fn act(&mut self) {
        let running = self.running();
        let at = *self.rng.pick(&running).unwrap();
        match self.rng.below(10) {
            0..=4 => self.burst(&running),
            5 | 6 if running.len() > 3 => self.take_down(at),
            7 if self.story.joins => {
                let to = self.world.addr(*self.rng.pick(&running).unwrap());
                self.world
                    .command(at, |node, now| _ = node.join(now, &[to], Replay::Ignore));
            }
            8 if self.story.partitions && self.heals.is_none() => {
                let cut = self.rng.between(1, 3);
                self.world.partition(&running[..cut.min(running.len())]);
                self.heals = Some(self.world.now() + self.rng.span(5 * SECOND, 90 * SECOND));
            }
            _ => {}
        }
    }

    /// Sends events from several nodes almost simultaneously, so that some share a Lamport time.
    fn burst(&mut self, running: &[HostId]) {
        for _ in 0..self.rng.between(1, 5) {
            let host = *self.rng.pick(running).unwrap();
            let follows = self
                .world
                .process(host)
                .is_some_and(|life| self.follows_from.contains_key(&life));
            if !follows {
                continue;
            }
            self.sent += 1;
            let name = format!("event-{}", self.sent);
            self.sent_at.insert(name.clone(), self.world.now());
            self.world.command(host, |node, now| {
                _ = node.user_event(now, &name, b"", false);
            });
        }
    }

    fn take_down(&mut self, host: HostId) {
        let back = self.world.now() + self.rng.span(SECOND, 60 * SECOND);
        if host == self.hosts[LEAVER] {
            if self.story.others && self.returns.is_empty() {
                self.world
                    .observer_mut()
                    .disks
                    .get_mut(&host)
                    .unwrap()
                    .log
                    .record(Record::Leave);
                self.world.leave(host);
                self.returns.insert(host, back + 15 * SECOND);
            }
        } else if host != self.hosts[FORGETFUL] || self.story.others {
            self.world.crash(host, Crash::Process);
            self.returns.insert(host, back);
            self.tear(host);
        }
    }

    /// Truncates the file at a random point in its last half second of writes.
    fn tear(&mut self, host: HostId) {
        let now = self.world.now();
        let cut = self.rng.unit();
        let Some(disk) = self.world.observer_mut().disks.get_mut(&host) else {
            return;
        };
        let sure = disk.length_at(Time::from_start(
            now.since_start().saturating_sub(UNWRITTEN),
        ));
        let kept = sure + ((disk.file.len() - sure) as f64 * cut) as usize;
        disk.file.truncate(kept);
    }

    fn bring_back(&mut self, now: Time) {
        if self.heals.is_some_and(|at| at <= now) {
            self.world.network_mut().heal();
            self.heals = None;
        }
        let due: Vec<HostId> = self
            .returns
            .iter()
            .filter(|(_, at)| **at <= now)
            .map(|(host, _)| *host)
            .collect();
        for host in due {
            if self.world.node(host).is_none() {
                self.returns.remove(&host);
                self.restart(host);
            }
        }
    }

    fn restart(&mut self, host: HostId) {
        let name = self.world.name(host).to_owned();
        let running = self.running();
        let as_serf = self.story.as_serf;
        let restored = self.world.observer_mut().disks.get_mut(&host).map(|disk| {
            let found = SnapshotLog::replay(&disk.file, false);
            disk.file.truncate(found.whole_bytes);
            disk.log = found.log;
            disk.lengths = Vec::new();
            let restored = disk.log.restored(&name);
            if as_serf {
                as_serf_would(restored)
            } else {
                restored
            }
        });
        self.world.start(host);
        if let Some(restored) = restored {
            self.world
                .command(host, |node, now| node.restore(now, restored));
        }
        let faithful = host.index() < FAITHFUL;
        if !faithful || (self.story.joins && self.rng.chance(0.5)) {
            let to = self.world.addr(*self.rng.pick(&running).unwrap());
            self.world
                .command(host, |node, now| _ = node.join(now, &[to], Replay::Ignore));
        }
        self.world.run_for(5 * SECOND);
        if let Some(life) = self.world.process(host) {
            // If the join failed, peers find the member later, and it starts following then.
            // Nothing is required of it.
            let has_company = self
                .world
                .node(host)
                .is_some_and(|node| node.stats().live > 1);
            if has_company {
                self.follows_from.insert(life, self.world.now());
            }
        }
    }

    /// Returns the violations of the delivery guarantee.
    fn faults(&self) -> Vec<String> {
        let watch = self.world.observer();
        let mut wrong = Vec::new();
        let mut by_host: BTreeMap<HostId, BTreeMap<&str, (Time, ProcessId)>> = BTreeMap::new();
        for (at, process, event) in &watch.delivered {
            let before = by_host
                .entry(process.host)
                .or_default()
                .insert(event, (*at, *process));
            let Some((then, life)) = before else { continue };
            let keeps_a_file = process.host.index() != FORGETFUL;
            let unwritten = watch
                .crashed
                .get(&life)
                .is_some_and(|crash| then + UNWRITTEN >= *crash);
            if life == *process || (keeps_a_file && !unwritten) {
                wrong.push(format!(
                    "{process} delivered {event} again, although {life} had delivered it at {then}"
                ));
            }
        }
        // Running processes spread every event that they have delivered since they started.
        let current: BTreeSet<ProcessId> = self
            .hosts
            .iter()
            .filter_map(|host| self.world.process(*host))
            .collect();
        let told = watch
            .delivered
            .iter()
            .filter(|(_, process, _)| current.contains(process));
        let told: BTreeSet<&str> = told.map(|(_, _, event)| event.as_str()).collect();
        for (number, host) in self.hosts.iter().enumerate() {
            let had = by_host.get(host);
            let life = self.world.process(*host).unwrap();
            let from = match self.follows_from.get(&life) {
                _ if number < FAITHFUL => Time::ZERO,
                Some(from) => *from,
                None => continue,
            };
            for event in &told {
                let missing = !had.is_some_and(|had| had.contains_key(event));
                if missing && self.sent_at[*event] > from {
                    wrong.push(format!(
                        "{life} never delivered {event}, sent at {}",
                        self.sent_at[*event]
                    ));
                }
            }
        }
        if self.story.partitions {
            return wrong;
        }
        for (_, life, event) in &watch.delivered {
            // A member whose join failed has declined nothing. Peers find it and send it all
            // events.
            let has_declined =
                life.host.index() == FORGETFUL && watch.joined.get(life) == Some(&true);
            let Some(from) = self.follows_from.get(life).filter(|_| has_declined) else {
                continue;
            };
            if self.sent_at[event] + 60 * SECOND < *from {
                wrong.push(format!(
                    "{life} has no snapshot, but delivered the old event {event}"
                ));
            }
        }
        wrong
    }
}

/// Reduces the state to what a Serf snapshot holds: the latest event time, up to which all events
/// are declined.
fn as_serf_would(restored: Restored) -> Restored {
    let marks = Marks {
        declined: restored.marks.event,
        ..restored.marks
    };
    Restored {
        marks,
        seen: Vec::new(),
        ..restored
    }
}

fn all_alive(world: &World<Watch>) -> bool {
    world.hosts().all(|holder| {
        world.node(holder).is_some_and(|node| {
            node.members()
                .filter(|member| member.status == Status::Alive)
                .count()
                == HOSTS
        })
    })
}

/// Runs the story with many seeds, and returns the violations.
fn faults_of(story: Story, seeds: std::ops::Range<u64>) -> Vec<String> {
    let mut wrong = Vec::new();
    let mut sent = 0;
    let mut crashes = 0;
    let mut starts = 0;
    for seed in seeds {
        let mut run = Run::begin(seed, story);
        run.play(240 * SECOND);
        wrong.extend(
            run.faults()
                .into_iter()
                .map(|fault| format!("seed {seed}: {fault}")),
        );
        sent += run.sent;
        crashes += run.world.tally().crashes;
        starts += run.world.tally().starts;
    }
    assert!(
        sent > 1000 && crashes > 50 && starts > crashes,
        "{sent} events, {crashes} crashes"
    );
    wrong
}

fn holds(story: Story, seeds: std::ops::Range<u64>) {
    let wrong = faults_of(story, seeds);
    assert!(
        wrong.is_empty(),
        "{} faults:\n{}",
        wrong.len(),
        wrong.join("\n")
    );
}

const CRASHES: Story = Story {
    joins: false,
    partitions: false,
    others: false,
    as_serf: false,
};

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn sf_448_bursts_of_events_survive_crashes_without_loss_or_repetition() {
    holds(CRASHES, 1..21);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn sf_465_joins_without_replay_and_partitions_cost_no_member_an_event() {
    holds(
        Story {
            joins: true,
            partitions: true,
            ..CRASHES
        },
        101..121,
    );
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn sf_692_a_returning_member_gets_missed_events_and_a_new_member_gets_no_history() {
    holds(
        Story {
            joins: true,
            others: true,
            ..CRASHES
        },
        201..221,
    );
}

/// Validates the checker: it must catch the effects of a snapshot that has only the latest time.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_snapshot_that_knows_only_the_newest_time_is_caught() {
    let story = Story {
        as_serf: true,
        ..CRASHES
    };
    // Few seeds show the fault, and any change of the protocol's random choices selects others.
    let batches = (0..20).map(|batch| 15 * batch..15 * (batch + 1));
    let mut faults = batches.flat_map(|seeds| faults_of(story, seeds));
    assert!(faults.any(|fault| fault.contains("never delivered")));
}
