//! The members of the simulated cluster, and the network between them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use openraft::raft::{VoteRequest, VoteResponse};
use thane::calls::CallError;
use thane::sync::lock;
use thane::topics::Sender;
use thane::topics::authority::{Batch, Card, Past, Progress, Question, Reply, Request, relayed};
use thane_sim::SimRng;
use thane_sim::check::order::Heard;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::disks::SimDisk;
use super::views::Views;
use crate::disk::{Content, Disk, Store};
use crate::member::{Absence, IncomingCall, Member, PlantedBug};
use crate::recovery::reset_incomplete_disk;
use crate::service::{OpenDisk, Stop, init_disk, run_groups};
use crate::types::{Setup, VoterRequest, VoterResponse};

pub(super) const TOPIC: u64 = 7;
/// How long topics take to persist messages.
const TOPICS_DELAY: Duration = Duration::from_millis(300);
const LONG_BYTES: usize = 16 << 10;
/// The delay before a voter with a failed disk retries.
const REST: Duration = Duration::from_secs(1);

pub(super) type Names = &'static [&'static str];

/// A planted bug, to prove that the checker finds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Bug {
    None,
    /// The disk reports writes as durable before it has flushed them.
    NoFlush,
    /// Voters grant every vote, whatever the candidate's log and their earlier votes.
    GrantsEveryVote,
    /// A retry counts as a new proposal.
    RepeatsCount,
    /// A member lets only its last attempt decide whether a write is in doubt.
    ForgetsDoubt,
    /// Voters with empty disks start a new log, though other members remember one.
    ForgetsThePast,
    /// A voter starts although its disk is missing the snapshot that replaces purged entries.
    KeepsHalfAState,
    /// A lock is granted even if it is held.
    LocksTwice,
    /// A member serves reads while its replica is loading.
    ServesWhileLoading,
    /// A member reports a stale replica as current.
    IsNeverStale,
    /// A fail point in the voters' own code.
    InVoters(PlantedBug),
}

#[derive(Debug)]
pub(super) struct World {
    pub(super) bug: Bug,
    pub(super) seed: u64,
    pub(super) began: Instant,
    pub(super) views: Views,
    /// All members that can become voters.
    pub(super) members: Names,
    first_voters: Names,
    prints_events: bool,
    state: Mutex<State>,
    publishing_has_ended: AtomicBool,
}

#[derive(Debug)]
struct State {
    rng: SimRng,
    hosts: BTreeMap<String, HostState>,
    cut_off: Option<String>,
    /// Pairs of sender and receiver between which nothing arrives.
    cuts: BTreeSet<(String, String)>,
    /// Pairs of caller and callee between which no connection can be opened. Calls in the other
    /// direction still work.
    firewalled: BTreeSet<(String, String)>,
    loss: f64,
    /// The voters' names, as gossiped to all members.
    card: Option<Card>,
    /// The bandwidth of each member, in bytes per second.
    rate: Option<usize>,
    /// Until when each member's connection for large messages is busy.
    busy: BTreeMap<String, Instant>,
    /// The reasons for which voters have stopped.
    problems: BTreeSet<String>,
}

#[derive(Debug)]
struct HostState {
    disk: SimDisk,
    /// Counts restarts. Tasks of an earlier incarnation neither receive nor send anything.
    life: u64,
    is_up: bool,
    services: BTreeMap<u8, mpsc::Sender<IncomingCall>>,
    running: Option<JoinHandle<()>>,
    /// The messages that its topics have received, and when.
    delivered: BTreeMap<u64, (Instant, Heard)>,
    /// How far its clock is ahead, in milliseconds.
    clock: u64,
}

/// One incarnation of a member.
#[derive(Debug, Clone)]
pub(super) struct Host {
    world: Arc<World>,
    name: String,
    life: u64,
}

impl World {
    pub(super) fn new(seed: u64, bug: Bug, first_voters: Names, members: Names) -> Arc<Self> {
        let mut rng = SimRng::new(seed, "network", 0);
        let hosts = members
            .iter()
            .map(|name| {
                let state = HostState {
                    disk: SimDisk::new(Content::default(), bug),
                    life: 0,
                    is_up: false,
                    services: BTreeMap::new(),
                    running: None,
                    delivered: BTreeMap::new(),
                    clock: rng.between(0, 5000) as u64,
                };
                ((*name).to_owned(), state)
            })
            .collect();
        let state = Mutex::new(State {
            rng,
            hosts,
            cut_off: None,
            cuts: BTreeSet::new(),
            firewalled: BTreeSet::new(),
            loss: 0.0,
            card: None,
            rate: None,
            busy: BTreeMap::new(),
            problems: BTreeSet::new(),
        });
        let began = Instant::now();
        let publishing_has_ended = AtomicBool::new(false);
        let prints_events = std::env::var("THANE_SEEDS").is_ok_and(|seeds| seeds.starts_with("1@"));
        Arc::new(Self {
            bug,
            seed,
            began,
            views: Views::default(),
            members,
            first_voters,
            prints_events,
            state,
            publishing_has_ended,
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Prints an event if only one seed runs.
    pub(super) fn note(&self, what: &dyn Fn() -> String) {
        if self.prints_events {
            println!("{:?} {}", self.began.elapsed(), what());
        }
    }

    pub(super) fn serves(&self, name: &str, service: u8) -> bool {
        self.service(name, service)
            .is_some_and(|calls| !calls.is_closed())
    }

    pub(super) fn problems(&self) -> BTreeSet<String> {
        self.state().problems.clone()
    }

    pub(super) fn now(&self) -> u64 {
        self.began.elapsed().as_nanos() as u64
    }

    pub(super) fn stop_publishing(&self) {
        self.publishing_has_ended.store(true, Ordering::Relaxed);
    }

    pub(super) fn publishes(&self) -> bool {
        !self.publishing_has_ended.load(Ordering::Relaxed)
    }

    pub(super) fn lose(&self, share: f64) {
        self.state().loss = share;
    }

    pub(super) fn slow_lines(&self, rate: usize) {
        self.state().rate = Some(rate);
    }

    /// Partitions this member from all other members.
    pub(super) fn cut_off(&self, name: Option<&str>) {
        self.state().cut_off = name.map(str::to_owned);
    }

    /// Suspends a member's machine, as far as the others can tell: it exchanges no messages, and
    /// its disk does nothing.
    pub(super) async fn suspend(&self, name: &str, duration: Duration) {
        self.cut_off(Some(name));
        self.disk(name).slow(duration);
        sleep(duration).await;
        self.disk(name).slow(Duration::ZERO);
        self.cut_off(None);
    }

    pub(super) fn disk(&self, name: &str) -> SimDisk {
        self.state().hosts[name].disk.clone()
    }

    /// Drops everything that `senders` send to `receivers`.
    pub(super) fn cut(&self, senders: &[&str], receivers: &[&str]) {
        let pairs = senders.iter().flat_map(|from| {
            receivers
                .iter()
                .map(move |to| ((*from).to_owned(), (*to).to_owned()))
        });
        self.state().cuts.extend(pairs);
    }

    /// Drops the connections that `callers` open to a member.
    pub(super) fn firewall(&self, callers: &[&str], name: &str) {
        let others = callers.iter().filter(|caller| **caller != name);
        self.state()
            .firewalled
            .extend(others.map(|caller| ((*caller).to_owned(), name.to_owned())));
    }

    /// Sets how far a member's clock is ahead.
    pub(super) fn set_clock(&self, name: &str, ahead: Duration) {
        if let Some(host) = self.state().hosts.get_mut(name) {
            host.clock = ahead.as_millis() as u64;
        }
    }

    pub(super) fn heal(&self) {
        let mut state = self.state();
        state.cuts.clear();
        state.firewalled.clear();
    }

    /// The voters, as gossip has announced them.
    pub(super) fn voters(&self) -> Vec<String> {
        self.state()
            .card
            .as_ref()
            .map_or_default(|card| card.voters.clone())
    }

    pub(super) fn crash(&self, name: &str) {
        self.views.stop(name);
        let mut state = self.state();
        let Some(host) = state.hosts.get_mut(name) else {
            return;
        };
        host.is_up = false;
        host.life += 1;
        host.services.clear();
        // Topics lose what they have not persisted. The state machine passes it to them again.
        host.delivered
            .retain(|_, (at, _)| at.elapsed() >= TOPICS_DELAY);
        if let Some(running) = host.running.take() {
            running.abort();
        }
    }

    pub(super) fn start(self: &Arc<Self>, name: &str) {
        if self.views.get(name).is_none() {
            self.views.start(self, name);
        }
        let mut state = self.state();
        let rng = SimRng::new(state.rng.u64(), "disk", 0);
        let Some(host) = state.hosts.get_mut(name).filter(|it| !it.is_up) else {
            return;
        };
        host.is_up = true;
        host.life += 1;
        let member = Host {
            world: Arc::clone(self),
            name: name.to_owned(),
            life: host.life,
        };
        host.running = Some(tokio::spawn(live(member, host.disk.clone(), rng)));
    }

    /// The messages of each member's topics.
    pub(super) fn delivered(&self) -> BTreeMap<String, Vec<Heard>> {
        let state = self.state();
        let heard = |host: &HostState| {
            host.delivered
                .values()
                .map(|(_, heard)| heard.clone())
                .collect()
        };
        state
            .hosts
            .iter()
            .map(|(name, host)| (name.clone(), heard(host)))
            .collect()
    }

    /// The latency of a message, or `None` if it is lost. Large messages queue up, and small
    /// messages overtake them.
    fn way(&self, from: &str, to: &str, bytes: usize) -> Option<Duration> {
        let mut state = self.state();
        let is_cut = from != to
            && (state
                .cut_off
                .as_deref()
                .is_some_and(|name| name == from || name == to)
                || state.cuts.iter().any(|cut| cut.0 == from && cut.1 == to));
        let loss = state.loss;
        if is_cut || from != to && state.rng.chance(loss) {
            return None;
        }
        let way = Duration::from_micros(if from == to {
            10
        } else {
            state.rng.between(50, 2000) as u64
        });
        let Some(rate) = state.rate.filter(|_| from != to && bytes > LONG_BYTES) else {
            return Some(way);
        };
        let now = Instant::now();
        let until = state
            .busy
            .get(from)
            .copied()
            .filter(|time| *time > now)
            .unwrap_or(now)
            + Duration::from_secs_f64(bytes as f64 / rate as f64);
        state.busy.insert(from.to_owned(), until);
        Some(until - now + way)
    }

    fn service(&self, name: &str, service: u8) -> Option<mpsc::Sender<IncomingCall>> {
        self.state()
            .hosts
            .get(name)?
            .services
            .get(&service)
            .cloned()
    }

    /// Like [`World::ask`], but a lost message is never reported, as on a TCP connection to a
    /// machine that is powered off.
    pub(super) async fn ask_or_hang(
        self: &Arc<Self>,
        from: &str,
        to: &str,
        service: u8,
        question: Bytes,
    ) -> Result<Bytes, CallError> {
        match self
            .ask(from, to, service, question, Duration::from_secs(60))
            .await
        {
            Err(CallError::NoAnswer(_)) => std::future::pending().await,
            result => result,
        }
    }

    /// Calls a service over the network.
    pub(super) async fn ask(
        self: &Arc<Self>,
        from: &str,
        to: &str,
        service: u8,
        question: Bytes,
        time_limit: Duration,
    ) -> Result<Bytes, CallError> {
        let (back, answer) = oneshot::channel::<Option<Bytes>>();
        // A rejection promises that a proposal was not accepted, which relies on TCP delivering it
        // only once.
        let is_proposal =
            Question::author(relayed(&question).as_ref().unwrap_or(&question)).is_some();
        let is_doubled = self.state().rng.chance(0.02) && !is_proposal;
        let world = Arc::clone(self);
        let names = (from.to_owned(), to.to_owned());
        let deliver = async move {
            if world.state().firewalled.contains(&names) {
                return None;
            }
            let (from, to) = names;
            let way = world.way(&from, &to, question.len())?;
            sleep(way).await;
            if is_doubled {
                // The response to a duplicate is dropped.
                let by = from.clone();
                let body = question.clone();
                let answer = Box::new(drop::<Bytes>);
                world
                    .service(&to, service)?
                    .send(IncomingCall {
                        by,
                        role: None,
                        body,
                        answer,
                    })
                    .await
                    .ok()?;
            }
            let said = question.clone();
            let (reply, replied) = oneshot::channel::<Bytes>();
            let answer = Box::new(move |answer| drop(reply.send(answer)));
            let asked = IncomingCall {
                by: from.clone(),
                role: None,
                body: question,
                answer,
            };
            world.service(&to, service)?.send(asked).await.ok()?;
            let Ok(answer) = replied.await else {
                // Real members also respond "busy" when a service drops a call.
                return back.send(None).ok();
            };
            let answer = if world.bug == Bug::GrantsEveryVote {
                yes_to_all(&said, answer)
            } else {
                answer
            };
            sleep(world.way(&to, &from, answer.len())?).await;
            back.send(Some(answer)).ok()
        };
        // The request arrives even if the caller gives up.
        tokio::spawn(deliver);
        match tokio::time::timeout(time_limit, answer).await {
            Ok(Ok(Some(answer))) => Ok(answer),
            Ok(Ok(None)) => Err(CallError::Busy(to.to_owned())),
            _ => Err(CallError::NoAnswer(to.to_owned())),
        }
    }
}

/// Replaces the response to a vote request with a granted vote.
fn yes_to_all(said: &Bytes, answer: Bytes) -> Bytes {
    match VoterRequest::decode(said) {
        Ok((_, VoterRequest::Vote(VoteRequest { vote, .. }))) => {
            VoterResponse::Vote(VoteResponse {
                vote,
                last_log_id: None,
                vote_granted: true,
            })
            .encode()
        }
        Ok((_, VoterRequest::PreVote { .. })) => VoterResponse::Yes.encode(),
        _ => answer,
    }
}

/// Runs a voter, and restarts it when its disk fails.
async fn live(member: Host, disk: SimDisk, mut rng: SimRng) {
    let voters: Vec<_> = member
        .world
        .first_voters
        .iter()
        .map(|name| (*name).to_owned())
        .collect();
    loop {
        let mut setup = Setup {
            voters: voters.clone(),
            groups: 1,
        };
        let (mut content, mut store) = disk.open(member.life);
        member
            .world
            .note(&|| format!("{} begins with {} entries", member.name, content.log.len()));
        // Each disk has a unique ID, in no particular order.
        let number = disk.generation() << 8 | u64::from(member.name.as_bytes()[0]);
        let own = (member.world.seed ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1 << 63;
        let changes = match member.world.bug {
            Bug::KeepsHalfAState => Vec::new(),
            _ => reset_incomplete_disk(&mut content).expect("the disk can be read"),
        };
        if !changes.is_empty() && Store::commit(&mut store, &changes).is_err() {
            sleep(REST).await;
            continue;
        }
        let Ok((own, write)) = init_disk(&mut content, &mut setup, own) else {
            return;
        };
        if let Some(write) = write
            && Store::commit(&mut store, &[write]).is_err()
        {
            sleep(REST).await;
            continue;
        }
        let delay = disk.delay(SimRng::new(rng.u64(), "delay", 0));
        let found = OpenDisk {
            disk: Disk::simulate(store, delay),
            content,
            own,
            setup,
        };
        let Stop::Failed(problem) = run_groups(&member, found).await else {
            unreachable!("simulated members have no log ID");
        };
        member
            .world
            .note(&|| format!("{} is suspended: {problem}", member.name));
        member.world.state().problems.insert(problem);
        sleep(REST).await;
    }
}

impl Host {
    fn is_over(&self) -> bool {
        self.world.state().hosts[&self.name].life != self.life
    }

    fn release(&self, batches: Vec<Batch>) {
        let mut state = self.world.state();
        let Some(host) = state.hosts.get_mut(&self.name) else {
            return;
        };
        self.world.note(&|| {
            let ends = batches
                .iter()
                .map(|batch| (batch.first, batch.payloads.len()))
                .collect::<Vec<(u64, usize)>>();
            format!("{} received {ends:?}", self.name)
        });
        for Batch {
            first,
            time,
            payloads,
            ..
        } in batches
        {
            for (number, payload) in (first..).zip(payloads) {
                let heard = Heard {
                    number,
                    time,
                    text: String::from_utf8_lossy(&payload).into_owned(),
                };
                // If two messages have the same number, the checker must see both.
                let place = match host.delivered.get(&number) {
                    Some((_, before)) if *before != heard => u64::MAX - number,
                    Some(_) => continue,
                    None => number,
                };
                host.delivered.insert(place, (Instant::now(), heard));
            }
        }
    }
}

impl Member for Host {
    fn name(&self) -> String {
        self.name.clone()
    }

    async fn call(
        &self,
        member: &str,
        service: u8,
        question: Bytes,
        time_limit: Duration,
    ) -> Result<Bytes, CallError> {
        if self.is_over() {
            return std::future::pending().await;
        }
        self.world
            .ask(&self.name, member, service, question, time_limit)
            .await
    }

    fn serve(&self, service: u8) -> mpsc::Receiver<IncomingCall> {
        let (asked, questions) = mpsc::channel(64);
        if !self.is_over()
            && let Some(host) = self.world.state().hosts.get_mut(&self.name)
        {
            host.services.insert(service, asked);
        }
        questions
    }

    async fn tell_topics(&self, request: Request) -> Result<Reply, Option<String>> {
        if self.is_over() {
            return Err(None);
        }
        Ok(match request {
            Request::Release { batches, .. } => {
                self.release(batches);
                Reply::Done
            }
            Request::Progress(places) => {
                let state = self.world.state();
                let delivered = &state.hosts[&self.name].delivered;
                let unpersisted = delivered
                    .iter()
                    .find(|(_, (at, _))| at.elapsed() < TOPICS_DELAY);
                let end = delivered
                    .last_key_value()
                    .map_or(1, |(number, _)| number + 1);
                let kept = unpersisted.map_or(end, |(number, _)| *number);
                Reply::Progress(vec![Progress { told: kept, kept }; places.len()])
            }
            Request::Past(_) => {
                let state = self.world.state();
                let highest = state
                    .hosts
                    .values()
                    .filter_map(|host| Some(*host.delivered.last_key_value()?.0))
                    .max();
                let has_begun = highest.is_some() && self.world.bug != Bug::ForgetsThePast;
                Reply::Past(Past {
                    is_certain: true,
                    has_begun,
                    highest: highest.unwrap_or_default(),
                    is_doubted: false,
                })
            }
            Request::Announce(card) => {
                self.world.state().card = Some(card);
                Reply::Done
            }
            Request::Routes(_) => {
                let sender = Sender {
                    member: self.name.as_str().into(),
                    life: 1,
                };
                Reply::Routes {
                    sender,
                    card: self.world.state().card.clone(),
                    routes: Vec::new(),
                }
            }
            _ => Reply::Done,
        })
    }

    fn clock(&self) -> u64 {
        let state = self.world.state();
        1_700_000_000_000
            + self.world.began.elapsed().as_millis() as u64
            + state.hosts[&self.name].clock
    }

    fn mirror_consistent_keys(&self, replica: &thane::consistent::Replica) {
        if let Some(view) = self.world.views.get(&self.name) {
            view.mirror(replica);
        }
    }

    async fn lost(&self, _members: BTreeSet<String>) -> BTreeMap<String, Absence> {
        BTreeMap::new()
    }

    fn suspend_publishing(&self, _why: Option<String>) {
        // Publishers see that there is no leader.
    }

    fn has_bug(&self, bug: PlantedBug) -> bool {
        self.world.bug == Bug::InVoters(bug)
    }
}
