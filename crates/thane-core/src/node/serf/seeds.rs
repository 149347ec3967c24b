//! The search for other members through the seeds.
//!
//! Failed members are retried at their old addresses. That does not help if the cluster has moved,
//! or if two groups formed before they could reach each other; only the seeds lead anywhere then. A
//! node that is alone therefore keeps joining them. The members of a cluster take turns to *visit*
//! the seeds that are not members, and merge with them if
//! [`reconnect_guard`](crate::node::reconnect_guard) allows it. The core decides when, and the
//! driver resolves the names.
//!
//! Differs from Serf, which forgets its seeds once it has joined.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use thane_wire::CollectExt;
use thane_wire::stream::StreamError;

use crate::api::notice::{Level, Subsystem};
use crate::api::output::{ExchangeError, JoinFailure, OpId, Outcome, Output};
use crate::context::search::SEARCH_MAX;
use crate::context::streams::Requirement;
use crate::context::{Context, LifeState};
use crate::layer::registry::Layers;
use crate::membership::capabilities::Capabilities;
use crate::membership::entry::Entry;
use crate::node::detector::FailureDetector;
use crate::node::{Node, Replay};
use crate::timers::{Timer, TimerKey};
use crate::util::formulas::backoff;
use crate::util::member_id::MemberId;
use crate::util::time::Time;

/// Time between checks that a seed is still alive. The check costs a healthy cluster nothing, and a
/// node that is cut off takes longer than this to declare the last of its peers failed anyway.
const SEED_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Initial and maximum backoff after an attempt that found no member.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(120);
/// Time between two visits of the seeds, for the cluster as a whole.
const VISIT_INTERVAL: Duration = Duration::from_secs(20);
/// Maximum size of a cluster whose members all search immediately when they lose their last seed.
const SMALL_CLUSTER: usize = 8;
/// How long the result of a lookup counts as current.
const LOOKUP_LIFETIME: Duration = Duration::from_secs(30);
/// Delay before a second visit to a seed that had to resolve its own seeds first.
const REVISIT_DELAY: Duration = Duration::from_millis(500);
/// How long an alias is trusted to lead to this node's cluster.
const ALIAS_LIFETIME: Duration = Duration::from_secs(600);
/// Interval at which one member of a cell contacts the seeds. They may be in other cells, so their
/// absence from the member list means nothing.
const CELL_PERIOD: Duration = Duration::from_secs(60);
/// The same while a subscription connects this member to the fleet. Each visit costs two handshakes
/// with every seed.
const SUBSCRIBER_PERIOD: Duration = Duration::from_mins(20);
/// Maximum number of seed addresses remembered.
pub(in crate::node) const PLACES_MAX: usize = 256;

/// The search for other members through the seeds.
#[derive(Debug, Default)]
pub(in crate::node) struct Seeds {
    step: Step,
    pause: Duration,
    standing: Connectivity,
    turn: Turn,
    /// Whether this node has been in a cluster, and therefore wants the events that it missed.
    has_met_others: bool,
    /// The seed addresses from the last lookup or, before the first lookup, from successful joins.
    places: BTreeSet<SocketAddr>,
    /// The seed that was last seen alive.
    seen: Option<MemberId>,
    /// When the last lookup ended, and whether it found any address.
    last_lookup: Option<(Time, bool)>,
    /// Seed addresses that lead to this cluster although no member announces them, such as a load
    /// balancer's, and when each expires.
    aliases: BTreeMap<SocketAddr, Time>,
    /// The seeds that responded to the last visit but were not merged with, and why.
    foreign: BTreeMap<SocketAddr, String>,
    /// The number of consecutive visits in which a seed was still resolving its own seeds.
    postponed_visits: u32,
    /// Whether this node has completed a state exchange that included the layers.
    has_compared: bool,
    /// The failures of the last attempt, if it found no member.
    failed: Vec<JoinFailure>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Connectivity {
    /// No other member is alive.
    #[default]
    Alone,
    /// Other members are alive, but no seed is.
    WithoutSeed,
    /// A seed is a live member.
    Seeded,
}

/// When this node next visits the seeds. The wait is proportional to the number of members, so the
/// load on the seeds and on the source of their addresses is the same at any size.
#[derive(Debug, Clone, Copy, Default)]
struct Turn {
    since: Time,
    per_member: Duration,
}

#[derive(Debug, Default)]
enum Step {
    /// No names are configured.
    #[default]
    Off,
    Waiting(TimerKey),
    LookingUp,
    Joining(OpId),
}

impl Node {
    /// Sets the number of seed names that the driver can resolve. From then on, this node requests
    /// the seeds' addresses with [`Output::LookUpSeeds`], and tries the seeds that are not live
    /// members. A node that is alone does so immediately, then backs off. The members of a cluster
    /// take turns.
    pub fn seeds_changed(&mut self, now: Time, count: usize) {
        self.advance(now);
        self.cx.has_seeds = count > 0;
        if count > 0 {
            self.cx.search.seeds.begin(self.cx.now + SEARCH_MAX);
            // The new names may resolve to other nodes, so this node no longer counts as the only
            // seed.
            let Self { seeds, cx, .. } = self;
            seeds.places.retain(|addr| !cx.is_own_address(*addr));
        }
        self.seeds.pause = Duration::ZERO;
        self.seeds.standing = Connectivity::Alone;
        self.seeds.last_lookup = None;
        if count == 0 {
            self.seeds.foreign.clear();
        }
        self.seeds.reconsider(&mut self.cx, &self.detector);
        self.settle();
    }

    /// Visits the seeds now, unless their addresses are still current. [`Node::foreign_seeds`] has
    /// the result once [`Node::is_visiting_seeds`] is false.
    pub fn visit_seeds(&mut self, now: Time) {
        self.input(now, |node| {
            if node.cx.detector_has_peers() {
                node.seeds.refresh(&mut node.cx);
            }
        });
    }

    /// Returns whether a visit of the seeds is in progress or about to be repeated.
    pub fn is_visiting_seeds(&self) -> bool {
        let is_busy = matches!(self.seeds.step, Step::LookingUp | Step::Joining(_));
        self.seeds.standing != Connectivity::Alone && (is_busy || self.seeds.postponed_visits == 1)
    }

    /// Returns the seeds that respond but belong to another cluster, each with the evidence.
    pub fn foreign_seeds(&self) -> Vec<(SocketAddr, String)> {
        let foreign = self
            .seeds
            .foreign
            .iter()
            .filter(|(addr, _)| !is_member_at(&self.cx, **addr));
        foreign
            .map(|(addr, reason)| (*addr, reason.clone()))
            .collect()
    }

    /// Returns whether there are addresses, and all are this node's own. A node that looks up or
    /// joins such addresses starts a new cluster, so a driver must withhold them if other names did
    /// not resolve.
    pub fn is_only_seed<'a>(&self, addrs: impl IntoIterator<Item = &'a SocketAddr>) -> bool {
        are_own_addresses(&self.cx, addrs)
    }

    /// Reports all addresses that the driver found for the seed names.
    pub fn handle_seeds_looked_up(&mut self, now: Time, addrs: &[SocketAddr]) {
        self.advance(now);
        if matches!(self.seeds.step, Step::LookingUp) {
            self.seeds_looked_up(addrs);
        }
        self.settle();
    }

    fn seeds_looked_up(&mut self, addrs: &[SocketAddr]) {
        self.seeds.last_lookup = Some((self.cx.now, !addrs.is_empty()));
        if !addrs.is_empty() {
            self.seeds.places = addrs.iter().copied().take(PLACES_MAX).collect_set();
        }
        let Seeds {
            places,
            aliases,
            foreign,
            ..
        } = &mut self.seeds;
        aliases.retain(|addr, until| places.contains(addr) && self.cx.now < *until);
        foreign.retain(|addr, _| places.contains(addr));

        // The names often resolve to all members, including this node.
        let mut others: Vec<_> = addrs
            .iter()
            .copied()
            .filter(|addr| !self.cx.is_own_address(*addr))
            .collect();
        self.cx.search.is_seed |= others.len() < addrs.len();
        if addrs.is_empty() {
            self.cx.search.seeds.fail();
        } else if others.is_empty() {
            self.cx.search.seeds.succeed();
        }
        if self.cx.config.cell.is_some() {
            return self.visit_fleet(others);
        }

        self.seeds.update_connectivity(&mut self.cx);
        let requirement = match self.seeds.standing {
            Connectivity::Alone => Requirement::NoNamesakes,
            Connectivity::WithoutSeed => Requirement::CommonSeeds {
                has_live_seed: false,
            },
            Connectivity::Seeded => Requirement::CommonSeeds {
                has_live_seed: true,
            },
        };
        if self.seeds.standing == Connectivity::Seeded {
            let is_stranger = |addr: &SocketAddr| {
                !self.seeds.aliases.contains_key(addr) && !is_member_at(&self.cx, *addr)
            };
            others = others
                .into_iter()
                .take(PLACES_MAX)
                .filter(is_stranger)
                .collect();
            if others.is_empty() {
                return self.seeds.end_visit(&mut self.cx, &self.detector, &[]);
            }
        } else if addrs.is_empty() {
            return self.seeds.back_off(&mut self.cx, "none of them resolves");
        } else if others.is_empty() {
            return self
                .seeds
                .back_off(&mut self.cx, "they resolve only to this node's own address");
        }
        let begun = match (self.seeds.has_met_others, self.cx.guards_reconnects()) {
            (true, true) => self.start_rejoin_through(&others, requirement),
            (true, false) => self.start_join(&others, Replay::Old),
            (false, _) => self.start_join(&others, Replay::Ignore),
        };
        // A node that has left cannot join.
        self.seeds.step = begun.map_or(Step::Off, Step::Joining);
    }

    /// Returns whether this node is in a cluster: another member has responded, and any layers have
    /// exchanged their state too. A node that is the only seed bootstraps the cluster, and does not
    /// wait for another member.
    pub fn has_joined(&self) -> bool {
        self.is_only_seed(&self.seeds.places)
            || self.cx.fleet.has_met_other_cell && self.cx.fleet.is_placed
            || self.has_met_somebody()
                && (self.seeds.has_compared || !layers_can_compare(&self.cx, &self.layers))
    }

    /// Returns whether another member is alive and this node has completed a state exchange.
    pub fn has_met_somebody(&self) -> bool {
        self.cx.counters.push_pulls > 0 && self.cx.detector_has_peers()
    }

    /// Returns whether this node is retrying its seeds, after an attempt that found no member.
    #[doc(hidden)]
    pub fn is_retrying_seeds(&self) -> bool {
        !self.seeds.pause.is_zero()
    }

    /// Returns the seeds that failed in the last attempt, if it reached none of them.
    pub fn seeds_not_reached(&self) -> &[JoinFailure] {
        &self.seeds.failed
    }

    /// Joins the seeds that are not live members. Seeds in other cells reject the join, but
    /// introduce their fleet.
    fn visit_fleet(&mut self, mut seeds: Vec<SocketAddr>) {
        seeds.retain(|seed| !is_member_at(&self.cx, *seed));
        if seeds.is_empty() {
            if self.cx.detector_has_peers() {
                self.cx.search.seeds.succeed();
            }
            return self.seeds.fleet_visited(&mut self.cx, &[]);
        }
        let replay = if self.cx.table.with_status() > 1 {
            Replay::Old
        } else {
            Replay::Ignore
        };
        self.seeds.step = self
            .start_join(&seeds, replay)
            .map_or(Step::Off, Step::Joining);
    }
}

impl Seeds {
    fn reconsider(&mut self, cx: &mut Context, detector: &FailureDetector) {
        match self.step {
            Step::Waiting(key) => {
                cx.timers.cancel(key);
                self.advance(cx, detector);
            }
            Step::Off => self.advance(cx, detector),
            // Let the current search finish first.
            Step::LookingUp | Step::Joining(_) => {}
        }
    }

    /// Returns the addresses that the seeds currently resolve to. If they are not known, starts a
    /// lookup.
    pub(in crate::node) fn refresh(&mut self, cx: &mut Context) -> Option<Vec<SocketAddr>> {
        // An agent passes its seeds to the node only after its first join.
        let has_seeds = cx.has_seeds || cx.misses_seeds();
        if !has_seeds || cx.life != LifeState::Alive || cx.config.cell.is_some() {
            return Some(Vec::new());
        }
        let current = self
            .last_lookup
            .filter(|(at, _)| cx.now.since(*at) < LOOKUP_LIFETIME);
        if current.is_some() {
            return Some(self.resolved().collect());
        }
        if let Step::Waiting(key) = self.step {
            cx.timers.cancel(key);
            self.update_connectivity(cx);
            self.look_up(cx, Level::Debug);
        }
        None
    }

    /// Returns the addresses from the last lookup.
    pub(in crate::node) fn resolved(&self) -> impl Iterator<Item = SocketAddr> {
        let has_addresses = self
            .last_lookup
            .is_some_and(|(_, has_addresses)| has_addresses);
        self.places.iter().copied().filter(move |_| has_addresses)
    }

    pub(in crate::node) fn layers_compared(&mut self) {
        self.has_compared = true;
    }

    /// Records a successful join by the application. Its address counts as a seed until the names
    /// are resolved.
    pub(in crate::node) fn joined_through(&mut self, cx: &mut Context, addr: SocketAddr) {
        if !cx.has_seeds && self.places.len() < PLACES_MAX {
            self.places.insert(addr);
        }
    }

    /// Whether the application joined through this address, and no seed names would lead there
    /// again.
    pub(in crate::node) fn was_joined_through(&self, cx: &Context, addr: SocketAddr) -> bool {
        !cx.has_seeds && self.places.contains(&addr)
    }

    /// Whether another seed is a live member, or this node is the only seed.
    fn knows_a_seed(&mut self, cx: &mut Context) -> bool {
        let own = cx.own;
        let places = &self.places;
        let is_seed = |id: MemberId, entry: &Entry| {
            let is_place = places.contains(&entry.addr()) || places.contains(&entry.reached_at());
            is_place && id != own && entry.is_live()
        };
        let seen = self.seen.and_then(|id| Some((id, cx.table.get(id)?)));
        if seen.is_some_and(|(id, entry)| is_seed(id, entry)) {
            return true;
        }
        let found = cx
            .table
            .iter()
            .find(|(id, entry)| is_seed(*id, entry))
            .map(|(id, _)| id);
        self.seen = found;
        let has_alias = self.aliases.values().any(|until| cx.now < *until);
        found.is_some() || has_alias || are_own_addresses(cx, &self.places)
    }

    /// Requests a lookup if it is this node's turn, or schedules another check.
    pub(in crate::node) fn advance(&mut self, cx: &mut Context, detector: &FailureDetector) {
        if cx.life != LifeState::Alive || !cx.has_seeds {
            self.step = Step::Off;
            return;
        }
        if detector.name_is_disputed() {
            // A dispute over this node's name is settled first.
            let delay = cx.rng.jitter(PAUSE_MIN);
            return self.wait_until(cx, cx.now + delay);
        }
        if cx.config.cell.is_some() {
            return self.advance_in_cell(cx);
        }
        self.update_connectivity(cx);
        match self.standing {
            // Without the guard, a visit could merge two clusters.
            Connectivity::Seeded if !cx.guards_reconnects() => {
                self.wait_until(cx, Time::NEVER);
            }
            Connectivity::Seeded | Connectivity::WithoutSeed if cx.now < self.next_turn(cx) => {
                self.wait_until(cx, self.next_turn(cx));
            }
            // Log at info level only once per outage.
            _ if self.pause.is_zero() => self.look_up(cx, Level::Info),
            _ => self.look_up(cx, Level::Debug),
        }
    }

    /// Checks whether other members and seeds are alive, and starts the schedule over if that has
    /// changed.
    fn update_connectivity(&mut self, cx: &mut Context) {
        let standing = if !cx.detector_has_peers() {
            self.aliases.clear();
            Connectivity::Alone
        } else if self.knows_a_seed(cx) {
            cx.search.seeds.succeed();
            Connectivity::Seeded
        } else {
            Connectivity::WithoutSeed
        };
        self.has_met_others |= standing != Connectivity::Alone;
        if std::mem::replace(&mut self.standing, standing) == standing {
            return;
        }
        self.pause = if standing == Connectivity::Seeded {
            VISIT_INTERVAL
        } else {
            Duration::ZERO
        };
        // The other members probably notice the same change at the same time.
        let spread = match standing {
            Connectivity::Seeded => VISIT_INTERVAL,
            Connectivity::WithoutSeed if cx.table.live() > SMALL_CLUSTER => PAUSE_MIN,
            Connectivity::WithoutSeed | Connectivity::Alone => Duration::ZERO,
        };
        self.turn = Turn {
            since: cx.now,
            per_member: spread.mul_f64(cx.rng.unit()),
        };
    }

    fn next_turn(&self, cx: &Context) -> Time {
        self.turn.since + self.turn.per_member * cx.table.live() as u32
    }

    fn look_up(&mut self, cx: &mut Context, level: Level) {
        self.step = Step::LookingUp;
        let standing = self.standing;
        if standing != Connectivity::Seeded {
            cx.notice(level, Subsystem::Serf, "seeds", None, || {
                let missing = if standing == Connectivity::WithoutSeed {
                    "seed"
                } else {
                    "other member"
                };
                format!("No {missing} is known to be alive; looking up the seeds")
            });
        }
        cx.outputs.push_back(Output::LookUpSeeds);
    }

    /// Records the result of a join at one address, if the join is a visit.
    pub(in crate::node) fn visited(
        &mut self,
        cx: &mut Context,
        op: OpId,
        addr: SocketAddr,
        error: Option<&ExchangeError>,
    ) {
        if !self.is_visit(op) {
            return;
        }
        match error {
            None => {
                self.foreign.remove(&addr);
                if !is_member_at(cx, addr) && self.places.contains(&addr) {
                    self.aliases.insert(addr, cx.now + ALIAS_LIFETIME);
                }
            }
            Some(ExchangeError::Resolving) => {}
            Some(
                ExchangeError::Dial { .. } | ExchangeError::TimedOut(_) | ExchangeError::Broken(_),
            ) => {
                self.foreign.remove(&addr);
            }
            Some(error) => {
                let error = match error {
                    ExchangeError::Stream(StreamError::Ended(0)) => {
                        "it closed the connection without a response, as an agent with another \
                         label does"
                            .to_owned()
                    }
                    _ => error.to_string(),
                };
                if self.foreign.insert(addr, error.clone()).is_none() {
                    cx.notice(Level::Warn, Subsystem::Serf, "other_cluster", None, || {
                        format!(
                            "not merging with the seed {addr}: {error}; if the two clusters \
                                 should be one, join that address"
                        )
                    });
                }
            }
        }
    }

    /// Whether this join is a visit of the seeds by a node that is already in a cluster.
    pub(in crate::node) fn is_visit(&self, op: OpId) -> bool {
        matches!(self.step, Step::Joining(ours) if ours == op)
            && self.standing != Connectivity::Alone
    }

    /// Handles the completion of a join. Returns whether this search started it.
    pub(in crate::node) fn join_finished(
        &mut self,
        cx: &mut Context,
        detector: &FailureDetector,
        op: OpId,
        outcome: &Outcome,
    ) -> bool {
        if !matches!(self.step, Step::Joining(ours) if ours == op) {
            return false;
        }
        let Outcome::Join { contacted, failed } = outcome else {
            return true;
        };
        self.failed = if *contacted > 0 {
            Vec::new()
        } else {
            failed.clone()
        };
        if cx.config.cell.is_some() {
            self.fleet_visited(cx, failed);
            return true;
        }
        if *contacted > 0 && cx.detector_has_peers() {
            let level = if self.standing == Connectivity::Seeded {
                Level::Debug
            } else {
                Level::Info
            };
            cx.notice(level, Subsystem::Serf, "seeds_joined", None, || {
                "Joined other members through the seeds".to_owned()
            });
        }
        self.end_visit(cx, detector, failed);
        true
    }

    /// Schedules the next attempt.
    fn end_visit(&mut self, cx: &mut Context, detector: &FailureDetector, failed: &[JoinFailure]) {
        let was_alone = self.standing == Connectivity::Alone;
        self.update_connectivity(cx);
        let is_postponed = failed
            .iter()
            .any(|failure| failure.error == ExchangeError::Resolving);
        self.postponed_visits = if is_postponed {
            self.postponed_visits.saturating_add(1)
        } else {
            0
        };
        if self.postponed_visits == 1 {
            self.turn = Turn {
                since: cx.now + REVISIT_DELAY,
                per_member: Duration::ZERO,
            };
            return self.wait_until(cx, self.next_turn(cx));
        }
        match (self.standing, failed.first()) {
            (Connectivity::Seeded | Connectivity::WithoutSeed, _) if was_alone => {
                self.advance(cx, detector);
            }
            (Connectivity::Seeded, _) => {
                self.turn = Turn {
                    since: cx.now,
                    per_member: cx.rng.jitter(VISIT_INTERVAL),
                };
                self.wait_until(cx, self.next_turn(cx));
            }
            (_, Some(failure)) => self.back_off(cx, &failure.to_string()),
            (_, None) => self.back_off(cx, "the nodes that responded know no other members"),
        }
    }

    fn back_off(&mut self, cx: &mut Context, reason: &str) {
        let is_astray = self.standing == Connectivity::WithoutSeed;
        // Log repeated failures at debug level, so that a node whose seeds are permanently gone
        // does not fill its log.
        let level = match is_astray {
            // It is normal for seeds to leave while the rest of the cluster remains.
            true if self.pause.is_zero() => Level::Info,
            false if self.pause < PAUSE_MAX => Level::Warn,
            _ => Level::Debug,
        };
        let pause_max = if is_astray { VISIT_INTERVAL } else { PAUSE_MAX };
        self.pause = backoff(self.pause, PAUSE_MIN, pause_max);
        // The jitter keeps nodes that were cut off together from retrying together.
        self.turn = Turn {
            since: cx.now,
            per_member: cx.rng.jitter(self.pause),
        };
        let next = self.next_turn(cx);
        self.wait_until(cx, next);
        let seconds = next.since(cx.now).as_secs().max(1);
        cx.notice(level, Subsystem::Serf, "seeds_failed", None, || {
            format!(
                "No members were found through the seeds: {reason}; the next attempt is in \
                     {seconds} s"
            )
        });
    }

    /// Waits until `next`, checking periodically that other members remain, since a node that is
    /// alone need not wait its turn.
    fn wait_until(&mut self, cx: &mut Context, next: Time) {
        let check = if cx.detector_has_peers() {
            next.min(cx.now + SEED_CHECK_INTERVAL.mul_f64(1.25))
        } else {
            next
        };
        self.step = Step::Waiting(cx.timers.set(check, Timer::SeedsTick));
    }

    fn advance_in_cell(&mut self, cx: &mut Context) {
        let is_turn = self.pause < CELL_PERIOD
            || cx.config.cell.as_ref().is_some_and(|own| own.is_gateway)
            || cx.rng.unit() * (cx.live_with_cell().count() as f64) < 1.0
                && !cx.is_behind_gateways();
        let is_recent = |(at, _): (Time, bool)| cx.now.since(at) < SUBSCRIBER_PERIOD;
        let is_exempt = cx.fleet.has_subscription
            && self.pause >= CELL_PERIOD
            && self.last_lookup.is_some_and(is_recent);
        if is_turn && !is_exempt {
            self.step = Step::LookingUp;
            cx.outputs.push_back(Output::LookUpSeeds);
        } else {
            self.wait_in_cell(cx, CELL_PERIOD);
        }
    }

    fn fleet_visited(&mut self, cx: &mut Context, failed: &[JoinFailure]) {
        let has_all = failed.is_empty() && !self.places.is_empty();
        if has_all || cx.fleet.has_met_other_cell || cx.is_behind_gateways() {
            return self.wait_in_cell(cx, CELL_PERIOD);
        }
        if let Some(failure) = failed.first().filter(|_| self.pause < CELL_PERIOD) {
            let level = if cx.detector_has_peers() {
                Level::Info
            } else {
                Level::Warn
            };
            cx.notice(level, Subsystem::Serf, "seeds_failed", None, || {
                format!("A seed did not lead to a cell of this fleet: {failure}")
            });
        }
        self.wait_in_cell(cx, backoff(self.pause, PAUSE_MIN, CELL_PERIOD));
    }

    fn wait_in_cell(&mut self, cx: &mut Context, pause: Duration) {
        self.pause = pause;
        let next = cx.now + cx.rng.jitter(pause);
        self.step = Step::Waiting(cx.timers.set(next, Timer::SeedsTick));
    }
}

pub(in crate::node) fn is_member_at(cx: &Context, addr: SocketAddr) -> bool {
    cx.live_members()
        .any(|(_, entry)| [entry.addr(), entry.reached_at()].contains(&addr))
}

fn are_own_addresses<'a>(cx: &Context, addrs: impl IntoIterator<Item = &'a SocketAddr>) -> bool {
    let mut addrs = addrs.into_iter().peekable();
    addrs.peek().is_some() && addrs.all(|addr| cx.is_own_address(*addr))
}

/// Returns whether this node has layers that can exchange state with a known member. Serf
/// members have no layers, and a delegate forces full exchanges, which do not include the
/// layers.
fn layers_can_compare(cx: &Context, layers: &Layers) -> bool {
    let is_peer = |(id, entry): (MemberId, &Entry)| {
        id != cx.own && entry.is_live() && entry.abilities.has(Capabilities::DIGESTS)
    };
    !layers.is_empty() && cx.config.delegate.is_none() && cx.table.iter().any(is_peer)
}

/// Records the result of joining seeds, whether this search or the application started the
/// join.
pub(in crate::node) fn note_attempt(cx: &mut Context, outcome: &Outcome) {
    let Outcome::Join { contacted, failed } = outcome else {
        return;
    };
    // A list of seeds often includes this node, which always responds.
    if *contacted > 0 && (failed.is_empty() || cx.detector_has_peers()) {
        cx.search.seeds.succeed();
    } else {
        cx.search.is_seed |= *contacted > 0;
        cx.search.seeds.fail();
    }
}
