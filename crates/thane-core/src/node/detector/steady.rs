//! Detection of members that respond only intermittently, because they lose most of their packets
//! or receive nothing half of the time.
//!
//! Suspicion alone never fails such a member, because every accusation eventually reaches it and is
//! refuted. This module therefore counts the share of lost pings instead of accusations. (The model
//! is Rapid's edge detector: Suresh et al., ATC 2018, section 6.)
//!
//! A **trial** is five pings in quick succession, without relays or TCP. A node runs a trial on any
//! member that its probe did not reach directly, and a few nodes in the cluster run a trial on a
//! member that is accused or complained about. If four pings are lost while the member is known to
//! be alive (it acknowledged a ping, responded to other members, or has just sent a refutation or
//! an accusation), the node **complains**. Silence without any sign of life is left to the normal
//! suspicion mechanism, so that a paused member is treated no worse than usual.
//!
//! A member is **unsteady** once five other members have complained about it within 30 probe
//! intervals and a local trial has lost three of five pings (or two, if eight members complain).
//! The application is notified that the member failed, but the detector keeps it alive, so it is
//! still probed and can draw more complaints. The member recovers after 60 intervals with fewer
//! than two complainers, so a fault that comes and goes every 20 s does not make it flap. A dead
//! member is not judged, but if five members are complaining about it when it comes back, it stays
//! failed. (A join intent does not restore the member, because members that were never away also
//! send join intents.)
//!
//! No node takes complaints on faith: after the second complaint, each node runs its own trial.
//! Nodes with poor reception complain about every member, and several of them may coincidentally
//! pick the same target. A node with good reception finds that the target responds.
//!
//! A complaint is sent as an accusation with incarnation 0, which every other implementation drops
//! as outdated.
//!
//! An unsteady member would complain about all the others. A node therefore stops complaining once
//! it has lost more than three of its own last ten pings, and complaints from members that are
//! themselves complained about are ignored. Death notices from an unsteady member are ignored too,
//! since it may have missed the refutation.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use thane_wire::gossip::{Dead, Suspect};

use crate::api::event::{Cause, Event, Path};
use crate::api::member::{State, Status};
use crate::api::notice::{Level, Subsystem};
use crate::context::Context;
use crate::node::detector::FailureDetector;
use crate::timers::Timer;
use crate::util::member_id::MemberId;
use crate::util::time::Time;

/// Number of pings in a trial.
const TRIAL_PINGS: usize = 5;
/// Number of probe intervals to wait for late acks after the last ping, so that a slow member is
/// not penalized.
const LATE_ACK_INTERVALS: u32 = 2;
/// Number of lost pings that triggers a complaint.
const LOST_TO_COMPLAIN: usize = 4;
/// Number of distinct members that must complain.
const COMPLAINTS_TO_FAIL: usize = 5;
/// Number of recent complaints beyond which further complaints add no information. A complaint is
/// recent during the first third of its lifetime. At this number, members stop running trials on
/// the target and stop forwarding complaints.
const COMPLAINTS_SUFFICIENT: usize = 8;
/// An unsteady member recovers once it has fewer complaints than this.
const COMPLAINTS_TO_DISTRUST: usize = 2;
/// How long a complaint stays valid, in probe intervals.
const WINDOW_INTERVALS: u32 = 30;
/// Number of windows without complaints after which an unsteady member recovers.
const RECOVERY_WINDOWS: u32 = 2;
/// How long a sign of life stays valid, in probe intervals. It must be about as recent as the
/// trial.
const SIGN_OF_LIFE_INTERVALS: u32 = 3;
/// Number of pings that a local trial must lose for this node to believe other members' complaints.
/// To send its own complaint, this node must lose one more ping. A member that acknowledges one
/// ping in five passes one trial in seventeen, and is then tried again.
const LOST_TO_CONFIRM: usize = 3;
/// The number of pings that a local trial must lose when there are [`COMPLAINTS_SUFFICIENT`]
/// complaints. That many members are unlikely to all be wrong about a healthy member. Among a
/// thousand nodes, some nodes would otherwise need five trials, or half a minute, to lose three
/// pings.
const LOST_TO_CONFIRM_MANY: usize = 2;
/// Number of complaints at which each node runs its own trial.
const COMPLAINTS_TO_CONFIRM: usize = 2;
/// Number of probe intervals before a member that passed a trial is tried again for the same
/// complaints.
const RETRIAL_INTERVALS: u32 = 4;
/// Number of extra probe intervals that a suspect gets if all of its accusers are themselves
/// complained about. This node runs a trial on the suspect during that time.
const GRACE_INTERVALS: u32 = 4;
/// Maximum number of nodes across the cluster that start their own trial of a member in one probe
/// interval.
const CONFIRMING_NODES_MAX: f64 = 1000.0;
/// Expected number of nodes across the cluster that run a trial after an accusation or a complaint.
const GOSSIP_TRIALS: f64 = 6.0;
/// Minimum number of a node's last ten pings that must have been acknowledged for it to complain.
const OWN_ACKS_MIN: u32 = 7;
/// Minimum cluster size. Smaller clusters have too few members that could complain.
const MEMBERS_MIN: usize = 2 * COMPLAINTS_TO_FAIL + 2;
/// Maximum number of concurrent trials.
pub(in crate::node) const TRIALS_MAX: usize = 16;
/// Maximum number of watched members.
pub(in crate::node) const WATCHED_MAX: usize = 256;
/// Maximum number of complaints kept per member.
const COMPLAINTS_PER_MEMBER_MAX: usize = 32;
/// Maximum number of complaints forwarded per probe interval.
const FORWARDED_MAX: u32 = 64;
/// Maximum number of complaints queued for gossip, in addition to one statement per member. More
/// would only pile up while packets cannot be sent.
const QUEUED_COMPLAINTS_MAX: usize = 64;

/// Size of the cache of counted complaints. Must be a power of two.
const COMPLAINT_CACHE_SIZE: usize = 256;

/// Members under observation, running trials, and the packet loss of this node itself.
#[derive(Debug, Default)]
pub(in crate::node) struct Steadiness {
    /// Indexed by the keyed hash of the name, since they are looked up for every packet and most
    /// messages.
    watched: BTreeMap<u64, Watched>,
    /// Maps an address, encoded by [`address_key`], to the hash of the member's name.
    by_address: BTreeMap<u128, u64>,
    /// The keyed hash and expiry time of complaints already counted. Gossip delivers each complaint
    /// about a dozen times.
    counted: Vec<(u64, Time)>,
    trials: BTreeMap<u32, Trial>,
    /// One bit for each of this node's last ten direct pings, set if the ping was not acknowledged.
    own_lost: u16,
    ticking: bool,
    /// The number of complaints forwarded since the last tick.
    forwarded: u32,
}

/// A mask for the last ten pings.
const OWN_PINGS_MASK: u16 = (1 << 10) - 1;

/// Encodes an address, including its port, as a number.
fn address_key(addr: SocketAddr) -> u128 {
    let ip = match addr.ip() {
        IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        IpAddr::V6(ip) => ip,
    };
    ip.to_bits().rotate_left(16) ^ u128::from(addr.port())
}

/// A complaint made by a member.
#[derive(Debug)]
struct Complaint {
    by: Arc<str>,
    /// The hash of the complainer's name.
    hash: u64,
    at: Time,
}

/// The complaints about one member.
#[derive(Debug)]
struct Watched {
    name: Arc<str>,
    addr: SocketAddr,
    /// The latest complaint from each complainer, oldest first.
    complaints: Vec<Complaint>,
    /// The member's last sign of life.
    last_sign_of_life: Option<Time>,
    /// When this node last received an update about the member.
    last_update: Time,
    /// When the member was marked as unsteady.
    unsteady: Option<Time>,
    /// When the member last came back from being dead.
    returned: Option<Time>,
    /// When this node last started a trial of the member.
    last_trial: Option<Time>,
    /// The earliest time at which this node needs to verify complaints again.
    next_trial: Option<Time>,
    /// When this node's last trial of the member ended, and how many pings it lost.
    found: Option<(Time, usize)>,
}

impl Watched {
    fn new(name: Arc<str>, addr: SocketAddr) -> Self {
        Self {
            name,
            addr,
            complaints: Vec::new(),
            last_sign_of_life: None,
            last_update: Time::ZERO,
            unsteady: None,
            returned: None,
            last_trial: None,
            next_trial: None,
            found: None,
        }
    }

    fn has_enough_complaints(&self, now: Time, window: Duration) -> bool {
        self.complaints_within(now, window / 3) >= COMPLAINTS_SUFFICIENT
    }

    fn complaints_within(&self, now: Time, span: Duration) -> usize {
        self.complaints
            .iter()
            .filter(|complaint| now.since(complaint.at) < span)
            .count()
    }
}

/// A series of pings to one member.
#[derive(Debug)]
struct Trial {
    target: Arc<str>,
    addr: SocketAddr,
    begun: Time,
    /// The pings' sequence numbers.
    pings: Vec<u32>,
    acked: usize,
}

impl Steadiness {
    pub(in crate::node) fn held(&self) -> (usize, usize) {
        (self.watched.len(), self.trials.len())
    }

    fn own_ping(&mut self, acked: bool) {
        self.own_lost = (self.own_lost << 1 | u16::from(!acked)) & OWN_PINGS_MASK;
    }

    fn own_acks(&self) -> u32 {
        (OWN_PINGS_MASK & !self.own_lost).count_ones()
    }

    /// Returns whether a complaint has already been counted.
    fn is_counted(&self, complaint: u64, now: Time) -> bool {
        let at = self
            .counted
            .get(complaint as usize & (COMPLAINT_CACHE_SIZE - 1));
        at.is_some_and(|(known, until)| *known == complaint && now < *until)
    }

    fn count(&mut self, complaint: u64, until: Time) {
        if self.counted.is_empty() {
            self.counted.resize(COMPLAINT_CACHE_SIZE, (0, Time::ZERO));
        }
        self.counted[complaint as usize & (COMPLAINT_CACHE_SIZE - 1)] = (complaint, until);
    }

    fn forget(&mut self, hash: u64) -> Option<Watched> {
        let forgotten = self.watched.remove(&hash)?;
        self.by_address.retain(|_, watched| *watched != hash);
        if !forgotten.complaints.is_empty() {
            // The same complaints must be able to count again once the member is forgotten.
            self.counted.clear();
        }
        Some(forgotten)
    }
}

impl FailureDetector {
    /// Returns whether the rule is enabled and there are enough members to complain.
    fn judges_steadiness(cx: &Context) -> bool {
        cx.config.detector.unsteady
            && !cx.config.probe_interval.is_zero()
            && cx.table.live() >= MEMBERS_MIN
    }

    fn window(cx: &Context) -> Duration {
        cx.config.probe_interval * WINDOW_INTERVALS
    }

    fn watched(&self, cx: &Context, name: &str) -> Option<&Watched> {
        self.steadiness.watched.get(&cx.table.hash_of(name))
    }

    fn watched_mut(&mut self, cx: &mut Context, name: &str) -> Option<&mut Watched> {
        self.steadiness.watched.get_mut(&cx.table.hash_of(name))
    }

    fn is_unsteady(&self, cx: &Context, name: &str) -> bool {
        self.watched(cx, name)
            .is_some_and(|it| it.unsteady.is_some())
    }

    // ---- this node's pings ----

    /// Records that a probe was acknowledged in time, directly or through a relay.
    pub(in crate::node) fn ping_acked(
        &mut self,
        cx: &mut Context,
        directly: bool,
        name: &Arc<str>,
    ) {
        if !cx.config.detector.unsteady {
            return;
        }
        if directly {
            self.steadiness.own_ping(true);
        } else {
            self.note_sign_of_life(cx, name);
        }
    }

    /// Records that a probe's direct ping timed out.
    pub(in crate::node) fn ping_timed_out(&mut self, cx: &mut Context, id: MemberId) {
        if Self::judges_steadiness(cx) {
            // Packets lost by a member that others complain about say nothing about this node.
            if self.trusted_complaint_count(cx, &cx.table[id].name) < COMPLAINTS_TO_DISTRUST {
                self.steadiness.own_ping(false);
            }
            self.start_trial_to_complain(cx, id);
        }
    }

    // ---- updates about a member ----

    /// Records a sign of life that originated from the member itself.
    pub(in crate::node) fn note_sign_of_life(&mut self, cx: &mut Context, name: &str) {
        let now = cx.now;
        if !self.steadiness.watched.is_empty()
            && let Some(watched) = self.watched_mut(cx, name)
        {
            watched.last_sign_of_life = Some(now);
        }
    }

    /// Records a packet from this address. A member that sends while it is suspect has not received
    /// the accusation, so it gets a trial.
    pub(in crate::node) fn note_packet_from(&mut self, cx: &mut Context, from: SocketAddr) {
        if self.steadiness.by_address.is_empty() {
            return;
        }
        let now = cx.now;
        let Some(hash) = self.steadiness.by_address.get(&address_key(from)) else {
            return;
        };
        let Some(watched) = self
            .steadiness
            .watched
            .get_mut(hash)
            .filter(|watched| watched.addr == from)
        else {
            return;
        };
        watched.last_sign_of_life = Some(now);
        let name = watched.name.clone();
        if let Some(id) = cx
            .table
            .find(&name)
            .filter(|id| cx.table[*id].state == State::Suspect)
            && Self::judges_steadiness(cx)
        {
            self.start_trial_to_complain(cx, id);
        }
    }

    /// Starts watching a member that was accused by this node or a peer.
    pub(in crate::node) fn watch_accused(&mut self, cx: &mut Context, id: MemberId) {
        if Self::judges_steadiness(cx) && self.watch(cx, id).is_some() {
            self.maybe_start_trial(cx, id);
        }
    }

    /// Handles an accusation if it is a complaint, which other implementations ignore. Returns
    /// whether it was a complaint. Complaints in a peer's list name no accuser, so they do not
    /// count.
    pub(in crate::node) fn is_complaint(
        &mut self,
        cx: &mut Context,
        suspect: &Suspect<'_>,
        via: &Path,
    ) -> bool {
        if suspect.incarnation > 0 {
            if cx.config.detector.unsteady {
                self.note_sign_of_life(cx, suspect.from);
            }
            return false;
        }
        let number =
            cx.table.hash_of(suspect.from) ^ cx.table.hash_of(suspect.node).rotate_left(32);
        if self.steadiness.is_counted(number, cx.now) {
            return true;
        }
        if Self::judges_steadiness(cx)
            && matches!(via, Path::Packet(_))
            && suspect.node != suspect.from
            && let (Some(id), Some(_)) = (cx.table.find(suspect.node), cx.table.find(suspect.from))
            && id != cx.own
        {
            let complainer = cx.table.intern(suspect.from);
            self.complaint(cx, id, &complainer);
        }
        true
    }

    fn complaint(&mut self, cx: &mut Context, id: MemberId, complainer: &Arc<str>) {
        let now = cx.now;
        let window = Self::window(cx);
        let hash = cx.table.hash_of(complainer);
        let number = hash ^ cx.table.hash_of(&cx.table[id].name).rotate_left(32);
        self.note_sign_of_life(cx, complainer);
        let Some(watched) = self.watch(cx, id) else {
            return;
        };
        if watched
            .complaints
            .iter()
            .any(|complaint| complaint.hash == hash && now.since(complaint.at) < window)
        {
            return;
        }
        watched.complaints.retain(|complaint| {
            complaint.hash != hash && now.since(complaint.at) < window * RECOVERY_WINDOWS
        });
        if watched.complaints.len() >= COMPLAINTS_PER_MEMBER_MAX {
            watched.complaints.remove(0);
        }
        let enough = watched.has_enough_complaints(now, window);
        watched.complaints.push(Complaint {
            by: complainer.clone(),
            hash,
            at: now,
        });
        self.steadiness.count(number, now + window);
        cx.counters.complaints += 1;
        if !enough {
            self.forward_complaint(cx, id, complainer);
        }
        self.judge_steadiness(cx, id);
        if !self.is_unsteady(cx, &cx.table[id].name) {
            self.maybe_start_trial(cx, id);
        }
    }

    fn forward_complaint(&mut self, cx: &mut Context, id: MemberId, complainer: &str) {
        let has_room = cx.statements.len() < cx.table.known() + QUEUED_COMPLAINTS_MAX;
        if has_room && self.steadiness.forwarded < FORWARDED_MAX {
            self.steadiness.forwarded += 1;
            let mut message = Vec::new();
            Suspect {
                incarnation: 0,
                node: &cx.table[id].name,
                from: complainer,
            }
            .encode(&mut message);
            let message = cx.shared(None, &message);
            cx.statements.queue(message, None, None);
        }
    }

    /// Returns the member's record, creating it if there is capacity.
    fn watch(&mut self, cx: &mut Context, id: MemberId) -> Option<&mut Watched> {
        let now = cx.now;
        let name = &cx.table[id].name;
        let addr = cx.table[id].reached_at();
        let hash = cx.table.hash_of(name);
        let is_known = self.steadiness.watched.contains_key(&hash);
        if id == cx.own || self.steadiness.watched.len() >= WATCHED_MAX && !is_known {
            return None;
        }
        if !self.steadiness.ticking {
            self.steadiness.ticking = true;
            cx.timers
                .set(cx.now + cx.config.probe_interval, Timer::SteadyTick);
        }
        let watched = self
            .steadiness
            .watched
            .entry(hash)
            .or_insert_with(|| Watched::new(name.clone(), addr));
        if !is_known || watched.addr != addr {
            self.steadiness
                .by_address
                .retain(|_, speaker| *speaker != hash);
            self.steadiness.by_address.insert(address_key(addr), hash);
        }
        watched.last_update = now;
        watched.addr = addr;
        Some(watched)
    }

    // ---- trials ----

    fn maybe_start_trial(&mut self, cx: &mut Context, id: MemberId) {
        if cx.volunteers(GOSSIP_TRIALS) {
            self.start_trial_to_complain(cx, id);
        }
    }

    /// Starts a trial on behalf of the cluster, which may result in a complaint.
    fn start_trial_to_complain(&mut self, cx: &mut Context, id: MemberId) {
        let name = &cx.table[id].name;
        let rest = Self::window(cx) / 10;
        let last_trial = self
            .watched(cx, name)
            .and_then(|watched| watched.last_trial);
        if self.may_start_trial(cx, id)
            && self.may_complain(cx, name)
            && last_trial.is_none_or(|at| cx.now.since(at) >= rest)
        {
            self.begin_trial(cx, id);
        }
    }

    /// Starts a trial to verify other members' complaints. In a large cluster, the nodes stagger
    /// their trials.
    fn start_trial_to_confirm(&mut self, cx: &mut Context, id: MemberId) {
        let next_trial = self
            .watched(cx, &cx.table[id].name)
            .and_then(|watched| watched.next_trial);
        if self.may_start_trial(cx, id)
            && next_trial.is_none_or(|until| cx.now >= until)
            && cx.volunteers(CONFIRMING_NODES_MAX)
        {
            self.begin_trial(cx, id);
        }
    }

    /// Returns whether a complaint from this node would add information: its last complaint has
    /// expired, and there are not yet enough from other members.
    fn may_complain(&self, cx: &Context, name: &str) -> bool {
        let Some(watched) = self.watched(cx, name) else {
            return true;
        };
        let now = cx.now;
        let window = Self::window(cx);
        let own = &cx.table[cx.own].name;
        let complained = watched
            .complaints
            .iter()
            .any(|complaint| complaint.by == *own && now.since(complaint.at) < window);
        !complained && !watched.has_enough_complaints(now, window)
    }

    fn may_start_trial(&self, cx: &Context, id: MemberId) -> bool {
        let name = &cx.table[id].name;
        cx.table[id].is_live()
            && cx.held.is_none()
            && self.steadiness.trials.len() < TRIALS_MAX
            && self.steadiness.own_acks() >= OWN_ACKS_MIN
            && !self
                .steadiness
                .trials
                .values()
                .any(|trial| trial.target == *name)
    }

    fn begin_trial(&mut self, cx: &mut Context, id: MemberId) {
        let now = cx.now;
        let name = cx.table[id].name.clone();
        let addr = cx.table[id].reached_at();
        let Some(watched) = self.watch(cx, id) else {
            return;
        };
        watched.last_trial = Some(now);
        let number = cx.next_seq();
        let trial = Trial {
            target: name,
            addr,
            begun: now,
            pings: Vec::new(),
            acked: 0,
        };
        self.steadiness.trials.insert(number, trial);
        self.trial_step(cx, number);
    }

    /// Sends the next ping of a trial, or finishes the trial.
    pub(in crate::node) fn trial_step(&mut self, cx: &mut Context, number: u32) {
        let Some(trial) = self.steadiness.trials.get(&number) else {
            return;
        };
        let target = trial.target.clone();
        let addr = trial.addr;
        let sent = trial.pings.len();
        let Some(id) = cx.table.find(&target).filter(|id| cx.table[*id].is_live()) else {
            self.steadiness.trials.remove(&number);
            return;
        };
        if sent == TRIAL_PINGS {
            self.finish_trial(cx, number, id);
            return;
        }
        let seq = cx.next_seq();
        cx.send_to_member(id, addr, &[cx.encode_ping(seq, &target)]);
        if let Some(trial) = self.steadiness.trials.get_mut(&number) {
            trial.pings.push(seq);
        }
        let wait = if sent + 1 == TRIAL_PINGS {
            cx.config.probe_interval * LATE_ACK_INTERVALS
        } else {
            cx.config.probe_timeout / 2
        };
        cx.timers.set(cx.now + wait, Timer::TrialStep { number });
    }

    /// Handles an ack. Returns whether it belongs to a trial.
    pub(in crate::node) fn trial_acked(&mut self, cx: &mut Context, seq: u32) -> bool {
        let mut trials = self.steadiness.trials.iter_mut();
        let Some((number, trial)) = trials.find(|(_, trial)| trial.pings.contains(&seq)) else {
            return false;
        };
        trial.acked += 1;
        let number = *number;
        let name = trial.target.clone();
        // Acks can be duplicated.
        let settled = TRIAL_PINGS.saturating_sub(trial.acked) < LOST_TO_CONFIRM_MANY;
        self.note_sign_of_life(cx, &name);
        if settled && let Some(id) = cx.table.find(&name) {
            self.finish_trial(cx, number, id);
        }
        true
    }

    fn finish_trial(&mut self, cx: &mut Context, number: u32, id: MemberId) {
        let Some(trial) = self.steadiness.trials.remove(&number) else {
            return;
        };
        let lost = TRIAL_PINGS.saturating_sub(trial.acked);
        let now = cx.now;
        let early = cx.config.probe_interval * SIGN_OF_LIFE_INTERVALS;
        // Wait longer if every ping was acknowledged. Otherwise, another trial may be conclusive.
        let rest = if trial.pings.len() == trial.acked {
            RETRIAL_INTERVALS
        } else {
            1
        };
        let rest = cx.config.probe_interval * rest;
        let Some(watched) = self.watched_mut(cx, &trial.target) else {
            return;
        };
        watched.found = Some((now, lost));
        watched.next_trial = Some(now + rest);
        let is_alive = watched
            .last_sign_of_life
            .is_some_and(|at| at + early >= trial.begun);
        let has_good_reception = self.steadiness.own_acks() >= OWN_ACKS_MIN;
        if lost >= LOST_TO_COMPLAIN
            && is_alive
            && has_good_reception
            && self.may_complain(cx, &trial.target)
        {
            let own = cx.own_name();
            self.complaint(cx, id, &own);
        } else {
            self.judge_steadiness(cx, id);
        }
    }

    /// Abandons all trials, since packets lost while this node was paused or unable to send prove
    /// nothing.
    pub(in crate::node) fn abandon_trials(&mut self) {
        self.steadiness.trials.clear();
    }

    // ---- verdicts ----

    /// Whether a death notice comes from an unsteady member, which may have missed the refutation.
    pub(in crate::node) fn is_from_unsteady_member(&self, cx: &Context, dead: &Dead<'_>) -> bool {
        dead.node != dead.from && !self.is_trusted(cx, dead.from)
    }

    /// Returns whether a member is neither unsteady nor complained about. Complaints from a member
    /// that fails this test are unreliable, since that member may be losing the packets itself.
    fn is_trusted(&self, cx: &Context, name: &str) -> bool {
        self.steadiness.watched.is_empty() || self.is_trusted_hash(cx, cx.table.hash_of(name))
    }

    fn is_trusted_hash(&self, cx: &Context, hash: u64) -> bool {
        let now = cx.now;
        let window = Self::window(cx);
        let watched = self.steadiness.watched.get(&hash);
        watched.is_none_or(|watched| {
            watched.unsteady.is_none()
                && watched.complaints_within(now, window) < COMPLAINTS_TO_DISTRUST
        })
    }

    /// Returns whether to extend an expired suspicion, because all accusers are themselves
    /// complained about and this node has not found the suspect silent.
    pub(in crate::node) fn accusers_are_unsteady(
        &mut self,
        cx: &mut Context,
        id: MemberId,
    ) -> bool {
        let Some(suspicion) = cx.table[id].suspicion() else {
            return false;
        };
        if !Self::judges_steadiness(cx)
            || suspicion
                .accusers()
                .iter()
                .any(|by| self.is_trusted(cx, by))
        {
            return false;
        }
        let fresh = cx.config.probe_interval * GRACE_INTERVALS;
        let watched = self.watched(cx, &cx.table[id].name);
        let found = watched
            .and_then(|watched| watched.found)
            .filter(|(at, _)| cx.now.since(*at) < fresh);
        match found {
            Some((_, lost)) => lost < TRIAL_PINGS,
            None if self.may_start_trial(cx, id) && self.watch(cx, id).is_some() => {
                self.begin_trial(cx, id);
                true
            }
            // A trial of the member is running.
            None => self
                .steadiness
                .trials
                .values()
                .any(|trial| trial.target == cx.table[id].name),
        }
    }

    /// The extra time that the suspect has to respond.
    pub(in crate::node) fn suspect_grace_period(cx: &Context) -> Duration {
        cx.config.probe_interval * GRACE_INTERVALS
    }

    /// The trusted members that are complaining about this member.
    fn trusted_complainers(&self, cx: &Context, name: &str) -> impl Iterator<Item = &Arc<str>> {
        let now = cx.now;
        let window = Self::window(cx);
        let complaints = self
            .watched(cx, name)
            .map(|watched| watched.complaints.as_slice());
        complaints
            .unwrap_or_default()
            .iter()
            .filter(move |complaint| {
                now.since(complaint.at) < window && self.is_trusted_hash(cx, complaint.hash)
            })
            .map(|it| &it.by)
    }

    fn trusted_complaint_count(&self, cx: &Context, name: &str) -> usize {
        self.trusted_complainers(cx, name).count()
    }

    /// Whether a trial run by this node confirms the complaints.
    fn trial_confirms_complaints(&self, cx: &Context, id: MemberId) -> bool {
        let name = &cx.table[id].name;
        let Some((at, lost)) = self.watched(cx, name).and_then(|watched| watched.found) else {
            return false;
        };
        let needed = if self.trusted_complaint_count(cx, name) >= COMPLAINTS_SUFFICIENT {
            LOST_TO_CONFIRM_MANY
        } else {
            LOST_TO_CONFIRM
        };
        lost >= needed && cx.now.since(at) < Self::window(cx)
    }

    /// Returns whether so many members are unsteady that the network is the more likely cause.
    fn too_many_are_unsteady(&self, cx: &Context) -> bool {
        let unsteady = self
            .steadiness
            .watched
            .values()
            .filter(|it| it.unsteady.is_some())
            .count();
        unsteady >= cx.table.known() / 4
    }

    fn judge_steadiness(&mut self, cx: &mut Context, id: MemberId) {
        let name = cx.table[id].name.clone();
        // A dead member has already failed. It is judged again if it comes back.
        if cx.table[id].status != Some(Status::Alive)
            || self.is_unsteady(cx, &name)
            || self.trusted_complaint_count(cx, &name) < COMPLAINTS_TO_FAIL
            || !self.trial_confirms_complaints(cx, id)
            || self.too_many_are_unsteady(cx)
        {
            return;
        }
        let now = cx.now;
        let by: Vec<_> = self.trusted_complainers(cx, &name).cloned().collect();
        let Some(watched) = self.watched_mut(cx, &name) else {
            return;
        };
        watched.unsteady = Some(now);
        cx.counters.unsteady_verdicts += 1;
        cx.notice(Level::Info, Subsystem::Memberlist, "unsteady", Some(name.clone()), || {
            format!(
                "{name} responds to few pings, according to {} members; it is considered failed \
                 until it responds reliably",
                by.len()
            )
        });
        let cause = Cause::Unsteady { by };
        cx.set_status(id, Some(Status::Failed));
        cx.record(id, &cause);
        cx.emit(id, Event::Failed, cause);
    }

    /// Handles the return of a dead member. Returns true if it stays failed, because it was
    /// unsteady before it died or five members are complaining about it.
    pub(in crate::node) fn stays_failed_on_return(
        &mut self,
        cx: &mut Context,
        id: MemberId,
    ) -> bool {
        let now = cx.now;
        let name = cx.table[id].name.clone();
        if self.steadiness.watched.is_empty() || self.watched(cx, &name).is_none() {
            return false;
        }
        let by: Vec<_> = self.trusted_complainers(cx, &name).cloned().collect();
        let judged = by.len() >= COMPLAINTS_TO_FAIL
            && Self::judges_steadiness(cx)
            && !self.too_many_are_unsteady(cx);
        let is_failed = cx.table[id].status == Some(Status::Failed);
        let Some(watched) = self.watched_mut(cx, &name) else {
            return false;
        };
        watched.last_sign_of_life = Some(now);
        watched.returned = Some(now);
        let was_unsteady = watched.unsteady.is_some();
        if is_failed && !was_unsteady && judged {
            watched.unsteady = Some(now);
            cx.counters.unsteady_verdicts += 1;
            cx.record(id, &Cause::Unsteady { by });
        }
        is_failed && (was_unsteady || judged)
    }

    /// Runs once per interval while members are watched. Restores members that are steady again,
    /// and forgets members without complaints.
    pub(in crate::node) fn steady_tick(&mut self, cx: &mut Context) {
        self.steadiness.ticking = false;
        self.steadiness.forwarded = 0;
        let now = cx.now;
        let window = Self::window(cx);
        // Sort by name, so that the hash key cannot affect behavior.
        let mut by_name: Vec<_> = self
            .steadiness
            .watched
            .iter()
            .map(|(hash, watched)| (watched.name.clone(), *hash))
            .collect();
        by_name.sort_unstable();
        for (name, hash) in by_name {
            let Some(watched) = self.steadiness.watched.get_mut(&hash) else {
                continue;
            };
            watched
                .complaints
                .retain(|complaint| now.since(complaint.at) < window * RECOVERY_WINDOWS);
            let Some(id) = cx.table.find(&name) else {
                self.steadiness.forget(hash);
                continue;
            };
            if watched.unsteady.is_none()
                && self.trusted_complaint_count(cx, &name) >= COMPLAINTS_TO_CONFIRM
            {
                if self.trial_confirms_complaints(cx, id) {
                    self.judge_steadiness(cx, id);
                } else {
                    self.start_trial_to_confirm(cx, id);
                }
            }
            let Some(watched) = self.steadiness.watched.get_mut(&hash) else {
                continue;
            };
            let over = match watched.unsteady {
                None => {
                    watched.complaints_within(now, window) == 0
                        && now.since(watched.last_update) > window / 2
                }
                // A member that has left, or was erased, is not restored here.
                Some(_) if cx.table[id].status != Some(Status::Failed) => true,
                // A dead member gets no trials, so earlier observations expire.
                Some(_) if !cx.table[id].is_live() => watched.complaints.is_empty(),
                Some(since) => {
                    watched.complaints.len() < COMPLAINTS_TO_DISTRUST
                        && now.since(since) >= window
                        && watched.returned.is_none_or(|at| now.since(at) >= window)
                }
            };
            if over && let Some(since) = self.steadiness.forget(hash).and_then(|it| it.unsteady) {
                Self::restore_steady_member(cx, id, since);
            }
        }
        if !self.steadiness.watched.is_empty() {
            self.steadiness.ticking = true;
            cx.timers
                .set(now + cx.config.probe_interval, Timer::SteadyTick);
        }
    }

    fn restore_steady_member(cx: &mut Context, id: MemberId, since: Time) {
        if cx.table[id].status == Some(Status::Failed)
            && matches!(cx.table[id].state, State::Alive | State::Suspect)
        {
            cx.member_joined(
                id,
                Cause::Steady {
                    after: cx.now.since(since),
                },
            );
        }
    }
}
