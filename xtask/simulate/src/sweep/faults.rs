//! The faults. Two independent series of them run concurrently, so that they overlap.

use super::run::{AGENTS, MEMBER, Run};
use crate::cluster::Stop;
use anyhow::Result;
use http::Method;
use std::{
    cell::{Cell, RefCell},
    time::Duration,
};
use thane::testing::Line;
use thane_sim::SimRng;
use tokio::{
    sync::{Mutex, MutexGuard, RwLock, RwLockWriteGuard},
    time::{Instant, sleep, timeout},
};
use xtask_workload::{
    flood::{Flood, Load, write_ballast},
    name,
    voters::{VOTERS, status},
    workload::Workload,
};

/// No new fault begins after this time, even if the operator has not finished. Some procedures need
/// a calm cluster for a few seconds.
const FAULTS_MAX: Duration = Duration::from_secs(100);
const CALM_MAX: Duration = Duration::from_secs(10);
/// The range of a fault's duration: from less than an election to more than a lease.
const HOLD_MIN: Duration = Duration::from_millis(200);
const HOLD_MAX: Duration = Duration::from_secs(18);
/// Maximum time for which a fault waits for its holders' outcome. If the quorum needs a voter on a
/// full line, nothing commits until that fault ends.
const TEST_MAX: Duration = Duration::from_secs(40);

/// The slow lines carry a third to two thirds of this.
const STEADY_LOAD: Load = Load {
    writers: 1,
    value_bytes: 50_000,
    pause: Duration::from_millis(250),
};
/// Even after their pauses, these writers keep more than the 8 MiB in flight that an agent admits.
/// Without a pause, they would write gigabytes to a sole voter, because CPU time is free.
const OVERLOAD: Load = Load {
    writers: 28,
    value_bytes: 500_000,
    pause: Duration::from_secs(2),
};
/// How long the disks are slow or hang before a kill. Every client writes within this time.
const UNSYNCED_FOR: Duration = Duration::from_secs(3);
/// The range of a disk write's time during a slow failover. It spans a member's pauses before retries.
const SLOW_COMMIT_MIN: Duration = Duration::from_millis(400);
const SLOW_COMMIT_MAX: Duration = Duration::from_millis(1500);
/// The share of the faults that hit the leader. Most bugs of the voters need a change of leader.
const LEADER_SHARE: f64 = 0.4;
/// The range of a distant voter's delay. Two such voters are at most 600 ms of round trip apart.
const DISTANCE_MIN: Duration = Duration::from_millis(20);
const DISTANCE_MAX: Duration = Duration::from_millis(150);
/// Voters stay apart this much longer than other faults last, so that those overlap with the distance.
const DISTANT_FOR: Duration = Duration::from_secs(15);
/// Maximum time for a transfer of the leadership.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);
const GIGABIT: u64 = 1_000_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Stop(Stop),
    /// Every agent that the operator is not working on is killed.
    KillAll,
    /// The same, but the writes of the last seconds have not reached the disks.
    PowerCut,
    /// The leader is killed while the voters' disks are slow. Its successor then receives repeated
    /// writes before it has applied the originals.
    SlowFailover,
    /// The target's process is suspended.
    Pause,
    /// The leadership goes to another voter, and returns.
    Transfer,
    /// The voters are far from each other.
    Distance,
    Isolate,
    CutOutbound,
    CutInbound,
    /// The target's responses reach only the voters, so members repeat committed writes elsewhere.
    CutResponses,
    /// The target and one other agent cannot reach each other.
    CutPair,
    /// The target and one other agent reach only each other.
    Split,
    /// The target's line delays and loses packets.
    BadLine,
    /// The target receives less than the cluster writes.
    SlowLine,
    /// The target's clients write more than it admits and its line carries.
    Overload,
    SlowDisk,
    HangDisk,
    /// An operator takes locks away from holders at the target. The two faults before do that too.
    DeleteLocks,
}

const KINDS: [Kind; 23] = [
    Kind::Stop(Stop::Kill),
    Kind::Stop(Stop::Terminate),
    Kind::Stop(Stop::Interrupt),
    Kind::KillAll,
    Kind::PowerCut,
    Kind::SlowFailover,
    Kind::Pause,
    Kind::Pause,
    Kind::Transfer,
    Kind::Distance,
    Kind::Distance,
    Kind::Isolate,
    Kind::CutOutbound,
    Kind::CutInbound,
    Kind::CutResponses,
    Kind::CutPair,
    Kind::Split,
    Kind::BadLine,
    Kind::SlowDisk,
    Kind::HangDisk,
    Kind::SlowLine,
    Kind::Overload,
    Kind::DeleteLocks,
];

/// A host, and the right to change its line and its disk.
type Claim<'a> = (usize, MutexGuard<'a, ()>);

/// Blocked links, as source and destination.
type Cuts = Vec<(usize, usize)>;

#[derive(Debug)]
pub(super) struct Faults<'a> {
    run: &'a Run,
    /// Each host's line and disk while it has no fault.
    normal: [(Line, Duration); AGENTS],
    /// A fault of a line or a disk holds this claim, so that no other fault repairs it early.
    hardware: [Mutex<()>; AGENTS],
    /// A link occurs once for each fault that blocks it.
    cuts: RefCell<Cuts>,
    series: Cell<u64>,
    /// Every active fault holds this lock for reading.
    activity: RwLock<()>,
}

/// Blocks links until it is dropped.
#[derive(Debug)]
pub(super) struct Partition<'a> {
    faults: &'a Faults<'a>,
    cuts: Cuts,
}

impl Drop for Partition<'_> {
    fn drop(&mut self) {
        let mut active = self.faults.cuts.take();
        for cut in &self.cuts {
            if let Some(position) = active.iter().position(|it| it == cut) {
                active.swap_remove(position);
            }
        }
        self.faults.run.cluster.net.heal();
        self.faults.block(&active);
    }
}

impl<'a> Faults<'a> {
    /// Gives each host its normal line and disk.
    pub(super) fn new(run: &'a Run) -> Self {
        let mut rng = SimRng::new(run.seed, "hardware", 0);
        let delay_max = Duration::from_millis(if rng.chance(0.3) { 15 } else { 0 });
        let normal = [(); AGENTS].map(|()| {
            let line = Line::LAN.delay(rng.span(Duration::ZERO, delay_max));
            (line, rng.span(Duration::ZERO, Duration::from_millis(5)))
        });
        let faults = Self {
            run,
            normal,
            hardware: Default::default(),
            cuts: RefCell::default(),
            series: Cell::new(0),
            activity: RwLock::default(),
        };
        (0..AGENTS).for_each(|host| faults.repair_hardware(host));
        faults
    }

    /// Injects faults until `work` has finished, and repairs them. Some faults add holders to a
    /// workload.
    pub(super) async fn during<T>(
        &self,
        workload: Option<&Workload>,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let deadline = Instant::now() + FAULTS_MAX;
        let is_done = Cell::new(false);
        let series = async || {
            let index = self.series.replace(self.series.get() + 1);
            let mut rng = SimRng::new(self.run.seed, "faults", index);
            loop {
                sleep(rng.span(Duration::ZERO, CALM_MAX)).await;
                let _active = self.activity.read().await;
                if is_done.get() || Instant::now() > deadline {
                    return anyhow::Ok(());
                }
                Box::pin(self.inject_one(workload, &mut rng)).await?;
            }
        };
        let work = async {
            let result = work.await;
            is_done.set(true);
            result
        };
        let (result, (), ()) = tokio::try_join!(work, series(), series())?;
        self.run.tell("all faults are repaired");
        Ok(result)
    }

    async fn inject_one(&self, workload: Option<&Workload>, rng: &mut SimRng) -> Result<()> {
        let kind = KINDS[rng.below(KINDS.len())];
        let mut target = rng.below(AGENTS);
        if rng.chance(LEADER_SHARE)
            || matches!(
                kind,
                Kind::Transfer | Kind::CutResponses | Kind::SlowFailover
            )
        {
            target = self.leader().await.unwrap_or(target);
        }
        let peer = (target + rng.between(1, AGENTS - 1)) % AGENTS;
        let hold = rng.span(HOLD_MIN, HOLD_MAX);
        let label = match kind {
            Kind::KillAll | Kind::PowerCut | Kind::Distance => format!("{kind:?}"),
            Kind::CutPair | Kind::Split => format!("{kind:?} of {}, {}", name(target), name(peer)),
            _ => format!("{kind:?} of {}", name(target)),
        };
        let begin = || {
            self.run.count(format!("fault: {kind:?}"), 1);
            self.run.tell(format!("+ {label}"));
        };

        let others = (0..AGENTS).filter(|host| *host != target);
        let cuts = match kind {
            Kind::Isolate => between(&[target]),
            Kind::CutOutbound => others.map(|host| (target, host)).collect(),
            Kind::CutInbound => others.map(|host| (host, target)).collect(),
            Kind::CutResponses => {
                let members = others.filter(|host| *host >= VOTERS);
                members.map(|host| (target, host)).collect()
            }
            Kind::CutPair => vec![(target, peer), (peer, target)],
            Kind::Split => between(&[target, peer]),
            _ => Vec::new(),
        };
        match kind {
            _ if !cuts.is_empty() => {
                begin();
                let _partition = self.partition(cuts);
                sleep(hold).await;
            }
            Kind::Pause => {
                let Ok(_claim) = self.run.processes[target].try_lock() else {
                    return Ok(());
                };
                begin();
                self.run.cluster.net.pause(&name(target));
                // Half of the pauses are about as long as an election.
                sleep(if rng.chance(0.5) { hold / 10 } else { hold }).await;
                self.run.cluster.net.resume(&name(target));
            }
            Kind::Distance => {
                begin();
                let claims = self.claim_hardware(0..VOTERS);
                for (host, _) in &claims {
                    let delay = rng.span(DISTANCE_MIN, DISTANCE_MAX);
                    self.run.cluster.set_line(*host, Line::LAN.delay(delay));
                }
                sleep(hold + DISTANT_FOR).await;
                for (host, _claim) in claims {
                    self.repair_hardware(host);
                }
            }
            Kind::Transfer => {
                begin();
                self.transfer_to((target + rng.between(1, VOTERS - 1)) % VOTERS)
                    .await;
                sleep(hold).await;
                self.transfer_to(target).await;
            }
            Kind::SlowFailover => {
                let Ok(_claim) = self.run.processes[target].try_lock() else {
                    return Ok(());
                };
                begin();
                let commit_time = rng.span(SLOW_COMMIT_MIN, SLOW_COMMIT_MAX);
                let disks = self.slow_down_disks(0..VOTERS, commit_time).await;
                self.run.cluster.stop(target, Stop::Kill).await?;
                sleep(hold).await;
                for (host, _claim) in disks {
                    self.repair_hardware(host);
                }
                self.run.cluster.start(target).await?;
            }
            Kind::Stop(_) | Kind::KillAll | Kind::PowerCut => {
                let (how, targets) = match kind {
                    Kind::Stop(how) => (how, target..target + 1),
                    _ => (Stop::Kill, 0..AGENTS),
                };
                let claim = |host: usize| Some((host, self.run.processes[host].try_lock().ok()?));
                let claims: Vec<_> = targets.filter_map(claim).collect();
                if claims.is_empty() {
                    return Ok(());
                }
                begin();
                let hosts = claims.iter().map(|(host, _)| *host);
                let disks = self
                    .slow_down_disks(hosts.filter(|_| kind == Kind::PowerCut), Duration::MAX)
                    .await;
                for (host, _) in &claims {
                    self.run.cluster.stop(*host, how).await?;
                }
                for (host, _claim) in disks {
                    self.repair_hardware(host);
                }
                for (host, _) in &claims {
                    sleep(hold / claims.len() as u32).await;
                    self.run.cluster.start(*host).await?;
                }
            }
            _ => {
                let Ok(_claim) = self.hardware[target].try_lock() else {
                    return Ok(());
                };
                let has_holders =
                    matches!(kind, Kind::SlowLine | Kind::Overload | Kind::DeleteLocks);
                // Another fault may keep the holders from getting their locks.
                let holders = match workload.filter(|_| has_holders) {
                    Some(workload) => workload.start_holders(target).await.ok(),
                    None => None,
                };
                begin();
                let began = workload.map_or_default(Workload::now);
                let flood = self.impair(kind, target, peer, rng).await;
                sleep(hold / 2).await;
                let mut test = Box::pin(async {
                    if let Some(holders) = holders {
                        // It may also keep the operator from deleting them.
                        let healthy = &self.run.agents[peer];
                        holders.put_to_test(healthy, began).await.ok();
                    }
                    sleep(hold / 2).await;
                });
                let is_tested = timeout(TEST_MAX, &mut test).await.is_ok();
                drop(flood);
                self.repair_hardware(target);
                self.run.tell(format!("- {label}"));
                if !is_tested {
                    test.await;
                }
                return Ok(());
            }
        }
        self.run.tell(format!("- {label}"));
        Ok(())
    }

    /// The leader, according to the ordinary member.
    async fn leader(&self) -> Option<usize> {
        let voters = status(&self.run.agents[MEMBER]).await.ok()?;
        let leader = voters.iter().find(|voter| voter.state == "leads")?;
        (0..AGENTS).find(|host| name(*host) == leader.member)
    }

    /// Asks for a transfer of the leadership, which another fault may prevent.
    async fn transfer_to(&self, voter: usize) {
        let path = format!("/v1/thane/order/leader/{}", name(voter));
        let request = async {
            let mut http = self.run.agents[voter].http().await?;
            http.send(Method::PUT, &path, "").await
        };
        _ = timeout(TRANSFER_TIMEOUT, request).await;
    }

    /// Claims the lines and disks of those hosts that have no other fault.
    fn claim_hardware(&self, hosts: impl Iterator<Item = usize>) -> Vec<Claim<'_>> {
        let claim = |host: usize| Some((host, self.hardware[host].try_lock().ok()?));
        hosts.filter_map(claim).collect()
    }

    /// Slows down the disks of these hosts, and lets the clients write meanwhile.
    async fn slow_down_disks(
        &self,
        hosts: impl Iterator<Item = usize>,
        commit_time: Duration,
    ) -> Vec<Claim<'_>> {
        let net = &self.run.cluster.net;
        let claims = self.claim_hardware(hosts);
        for (host, _) in &claims {
            net.set_commit_time(&name(*host), commit_time);
        }
        if !claims.is_empty() {
            sleep(UNSYNCED_FOR).await;
        }
        claims
    }

    /// Changes a host's line or disk, and returns the writers that fill the line.
    async fn impair(
        &self,
        kind: Kind,
        target: usize,
        peer: usize,
        rng: &mut SimRng,
    ) -> Option<Flood> {
        let Run {
            cluster, agents, ..
        } = self.run;
        let set_commit_time = |time| cluster.net.set_commit_time(cluster.name(target), time);
        let milliseconds = |count: usize| Duration::from_millis(count as u64);
        match kind {
            Kind::SlowDisk => set_commit_time(milliseconds(rng.between(50, 1500))),
            Kind::HangDisk => set_commit_time(Duration::MAX),
            Kind::BadLine => {
                let line = Line::kilobits(rng.between(1000, 10_000) as u64)
                    .delay(milliseconds(rng.between(10, 200)))
                    .loss(rng.unit() / 10.0);
                cluster.set_line(target, line);
            }
            Kind::SlowLine => {
                let line = Line::kilobits(rng.between(500, 1000) as u64);
                cluster.set_line(target, line.upload_kilobits(GIGABIT));
                // This alone puts the replica more than a lease behind, unless a fault prevents it.
                write_ballast(&agents[peer], "ballast").await.ok();
                return Some(Flood::start(&agents[peer], STEADY_LOAD));
            }
            Kind::Overload => {
                let upload = rng.between(4000, 12_000) as u64;
                cluster.set_line(target, Line::LAN.upload_kilobits(upload));
                return Some(Flood::start(&agents[target], OVERLOAD));
            }
            _ => {}
        }
        None
    }

    fn repair_hardware(&self, host: usize) {
        let cluster = &self.run.cluster;
        let (line, commit_time) = self.normal[host];
        cluster.set_line(host, line);
        cluster.net.set_commit_time(cluster.name(host), commit_time);
    }

    /// Waits until the active faults are repaired. No other begins until the result is dropped.
    pub(super) async fn suspend(&self) -> RwLockWriteGuard<'_, ()> {
        self.activity.write().await
    }

    /// Puts a host on this line until `work` has finished.
    pub(super) async fn with_line<T>(
        &self,
        host: usize,
        line: Line,
        work: impl Future<Output = T>,
    ) -> T {
        let _claim = self.hardware[host].lock().await;
        self.run.cluster.set_line(host, line);
        let result = work.await;
        self.repair_hardware(host);
        result
    }

    /// Cuts these hosts off from all others.
    pub(super) fn isolate(&self, hosts: &[usize]) -> Partition<'_> {
        self.partition(between(hosts))
    }

    fn partition(&self, cuts: Cuts) -> Partition<'_> {
        self.block(&cuts);
        Partition { faults: self, cuts }
    }

    fn block(&self, cuts: &[(usize, usize)]) {
        let cluster = &self.run.cluster;
        for &(from, to) in cuts {
            cluster.net.cut(cluster.name(from), cluster.name(to));
        }
        self.cuts.borrow_mut().extend(cuts);
    }
}

/// The links between these hosts and all others, in both directions.
fn between(side: &[usize]) -> Cuts {
    let links = (0..AGENTS).flat_map(|from| (0..AGENTS).map(move |to| (from, to)));
    links
        .filter(|(from, to)| side.contains(from) != side.contains(to))
        .collect()
}
