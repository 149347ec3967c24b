//! Discovery by DNS names, whenever no seed is a live member.
//!
//! Failed members are constantly retried at their old addresses. That does not help if the whole cluster moved while
//! this node was cut off, or if this node never knew another member; only the configured names lead anywhere then.
//! Knowing some other members is not enough either, since they may have lost the seeds along with this node. The core
//! decides when to search, and the driver resolves the names. Differs from Serf, which forgets the names once it has
//! joined.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use crate::api::notice::{Level, Subsystem};
use crate::api::output::{JoinFailure, OpId, Outcome, Output};
use crate::context::LifeState;
use crate::context::search::SEARCH_MAX;
use crate::membership::capabilities::Capabilities;
use crate::membership::entry::Entry;
use crate::node::{Node, Replay};
use crate::timers::{Timer, TimerKey};
use crate::util::formulas::backoff;
use crate::util::member_id::MemberId;
use crate::util::time::Time;

/// Time between checks that a seed is still alive. The check costs a healthy cluster nothing, and a node that is cut
/// off takes longer than this to declare the last of its peers failed anyway.
const COMPANY_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Initial and maximum backoff after an attempt that found no member.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(120);
/// Backoff after members were found behind an address that none of them announces, such as a load balancer's.
const HIDDEN_PAUSE: Duration = Duration::from_secs(600);
/// Number of members per second that search for lost seeds. Only one of them needs to succeed.
const SEEKERS_A_SECOND: u32 = 8;
/// Interval at which one member of a cell contacts the seeds. They may be in other cells, so their absence from the
/// member list means nothing.
const CELL_PERIOD: Duration = Duration::from_secs(60);
/// Maximum number of seed addresses remembered.
const PLACES_MAX: usize = 256;

/// The search for other members by DNS names.
#[derive(Debug, Default)]
pub(in crate::node) struct Seeds {
    step: Step,
    pause: Duration,
    /// When to resolve the names again, provided that other members stay alive until then.
    next: Time,
    /// Whether this node has been in a cluster, and therefore wants the events that it missed.
    has_met_others: bool,
    /// The seed addresses from the last lookup or, before the first lookup, from successful joins.
    places: BTreeSet<SocketAddr>,
    /// The seed that was last seen alive.
    seen: Option<MemberId>,
    /// Whether other members are alive but no seed is.
    is_astray: bool,
    /// Whether this node has completed a state exchange that included the layers.
    has_compared: bool,
    /// The failures of the last attempt, if it found no member.
    failed: Vec<JoinFailure>,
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
    /// Sets the number of seed names that the driver can resolve. From then on, whenever no seed is a live member, this
    /// node requests the seeds' addresses with [`Output::LookUpSeeds`] and joins them. A node that is alone does so
    /// immediately, then backs off. Members that have peers but no seed take turns, so that a large cluster does not
    /// resolve the names all at once.
    pub fn seeds_changed(&mut self, now: Time, count: usize) {
        self.advance(now);
        self.cx.has_seeds = count > 0;
        if count > 0 {
            self.cx.search.seeds.begin(self.cx.now + SEARCH_MAX);
            // The new names may resolve to other nodes, so this node no longer counts as the only seed.
            let Self { seeds, cx, .. } = self;
            seeds.places.retain(|addr| !cx.is_own_address(*addr));
        }
        self.seeds.pause = Duration::ZERO;
        self.seeds.next = self.cx.now;
        match self.seeds.step {
            Step::Waiting(key) => {
                self.cx.timers.cancel(key);
                self.seeds_step();
            }
            Step::Off => self.seeds_step(),
            // Let the current search finish first.
            Step::LookingUp | Step::Joining(_) => {}
        }
        self.settle();
    }

    /// Returns whether there are addresses, and all are this node's own. A node that looks up or joins such addresses starts a
    /// new cluster, so a driver must withhold them if other names did not resolve.
    pub fn is_only_seed<'a>(&self, addrs: impl IntoIterator<Item = &'a SocketAddr>) -> bool {
        let mut addrs = addrs.into_iter().peekable();
        addrs.peek().is_some() && addrs.all(|addr| self.cx.is_own_address(*addr))
    }

    /// Reports all addresses that the driver found for the seed names.
    pub fn handle_seeds_looked_up(&mut self, now: Time, addrs: &[SocketAddr]) {
        self.advance(now);
        if matches!(self.seeds.step, Step::LookingUp) {
            if !addrs.is_empty() {
                self.seeds.places = addrs.iter().copied().take(PLACES_MAX).collect();
            }
            // The names often resolve to all members, including this node.
            let others: Vec<SocketAddr> =
                addrs.iter().copied().filter(|addr| !self.cx.is_own_address(*addr)).collect();
            if addrs.is_empty() {
                self.cx.search.seeds.fail();
            } else if others.is_empty() {
                self.cx.search.seeds.succeed();
            }
            let replay = if self.seeds.has_met_others { Replay::Old } else { Replay::Ignore };
            if self.cx.config.cell.is_some() {
                self.visit_seeds(others);
            } else if self.cx.detector_has_company() && self.knows_a_seed() {
                self.seeds_step();
            } else if others.is_empty() {
                self.seeds_pause("they resolve only to this node's own address");
            } else {
                let begun = if self.seeds.has_met_others && self.cx.guards_reconnects() {
                    self.start_rejoin_through(&others)
                } else {
                    self.start_join(&others, replay)
                };
                // A node that has left cannot join.
                self.seeds.step = begun.map_or(Step::Off, Step::Joining);
            }
        }
        self.settle();
    }

    /// Returns whether this node is in a cluster: another member has responded, and any layers have exchanged their
    /// state too. A node that is the only seed bootstraps the cluster, and does not wait for another member.
    pub fn has_joined(&self) -> bool {
        self.is_only_seed(&self.seeds.places)
            || self.cx.fleet.has_met_other_cell && self.cx.fleet.is_placed
            || self.has_met_somebody() && (self.seeds.has_compared || !self.layers_can_compare())
    }

    /// Returns whether this node has layers that can exchange state with a known member. Serf members have no layers,
    /// and a delegate forces full exchanges, which do not include the layers.
    fn layers_can_compare(&self) -> bool {
        let is_peer = |(id, entry): (MemberId, &Entry)| {
            id != self.cx.own && entry.is_live() && entry.abilities.has(Capabilities::DIGESTS)
        };
        !self.layers.is_empty() && self.cx.config.delegate.is_none() && self.cx.table.iter().any(is_peer)
    }

    pub(in crate::node) fn layers_compared(&mut self) {
        self.seeds.has_compared = true;
    }

    /// Returns whether another member is alive and this node has completed a state exchange.
    pub fn has_met_somebody(&self) -> bool {
        self.cx.counters.push_pulls > 0 && self.cx.detector_has_company()
    }

    /// Returns the seeds that failed in the last attempt, if it reached none of them.
    pub fn seeds_not_reached(&self) -> &[JoinFailure] {
        &self.seeds.failed
    }

    /// Records a successful join by the application. Its address counts as a seed until the names are resolved.
    pub(in crate::node) fn joined_through(&mut self, addr: SocketAddr) {
        if !self.cx.has_seeds && self.seeds.places.len() < PLACES_MAX {
            self.seeds.places.insert(addr);
        }
    }

    /// Whether the application joined through this address, and no seed names would lead there again.
    pub(in crate::node) fn was_joined_through(&self, addr: SocketAddr) -> bool {
        !self.cx.has_seeds && self.seeds.places.contains(&addr)
    }

    /// Whether another seed is a live member, or this node is the only seed.
    fn knows_a_seed(&mut self) -> bool {
        let (own, places) = (self.cx.own, &self.seeds.places);
        let is_seed = |id: MemberId, entry: &Entry| {
            let is_place = places.contains(&entry.addr()) || places.contains(&entry.reached_at());
            is_place && id != own && entry.is_live()
        };
        let seen = self.seeds.seen.and_then(|id| Some((id, self.cx.table.get(id)?)));
        if seen.is_some_and(|(id, entry)| is_seed(id, entry)) {
            return true;
        }
        let found = self.cx.table.iter().find(|(id, entry)| is_seed(*id, entry)).map(|(id, _)| id);
        self.seeds.seen = found;
        found.is_some() || self.is_only_seed(&self.seeds.places)
    }

    /// Requests a lookup if no seed is alive, or schedules another check.
    pub(in crate::node) fn seeds_step(&mut self) {
        if self.cx.life != LifeState::Alive || !self.cx.has_seeds {
            self.seeds.step = Step::Off;
            return;
        }
        if self.detector.name_is_disputed() {
            // A dispute over this node's name is settled first.
            self.seeds_wait(PAUSE_MIN);
            return;
        }
        if self.cx.config.cell.is_some() {
            return self.cell_seeds_step();
        }
        let has_company = self.cx.detector_has_company();
        if has_company {
            self.seeds.has_met_others = true;
            if self.knows_a_seed() {
                self.cx.search.seeds.succeed();
                self.seeds.is_astray = false;
                self.seeds.pause = Duration::ZERO;
                self.seeds_wait(COMPANY_CHECK_INTERVAL);
                return;
            }
            if !std::mem::replace(&mut self.seeds.is_astray, true) {
                self.seeds.pause = Duration::ZERO;
                let turn = self.seeds_turn();
                if turn > PAUSE_MIN {
                    let turn = turn.mul_f64(self.cx.rng.unit());
                    self.seeds_wait_until(self.cx.now + turn);
                    return;
                }
            } else if self.cx.now < self.seeds.next {
                self.seeds_wait_until(self.seeds.next);
                return;
            }
        } else if std::mem::take(&mut self.seeds.is_astray) {
            self.seeds.pause = Duration::ZERO;
        }
        self.seeds.step = Step::LookingUp;
        // Log at info level only once per outage.
        let level = if self.seeds.pause.is_zero() { Level::Info } else { Level::Debug };
        self.cx.notice(level, Subsystem::Serf, "seeds", None, || {
            let whom = if has_company { "seed" } else { "other member" };
            format!("No {whom} is known to be alive; looking up the seeds")
        });
        self.cx.outputs.push_back(Output::LookUpSeeds);
    }

    /// The period over which attempts to reach the seeds are spread, since other members may have lost the seeds at the
    /// same time as this node.
    fn seeds_turn(&self) -> Duration {
        Duration::from_secs(1) * self.cx.table.live() as u32 / SEEKERS_A_SECOND
    }

    /// Records the result of joining seeds, whether this search or the application started the join.
    pub(in crate::node) fn seeds_tried(&mut self, outcome: &Outcome) {
        let Outcome::Join { contacted, failed } = outcome else { return };
        // A list of seeds often includes this node, which always responds.
        if *contacted > 0 && (failed.is_empty() || self.cx.detector_has_company()) {
            self.cx.search.seeds.succeed();
        } else {
            self.cx.search.seeds.fail();
        }
    }

    /// Handles the completion of a join. Returns whether this search started it.
    pub(in crate::node) fn seeds_over(&mut self, op: OpId, outcome: &Outcome) -> bool {
        if !matches!(self.seeds.step, Step::Joining(ours) if ours == op) {
            return false;
        }
        let Outcome::Join { contacted, failed } = outcome else { return true };
        self.seeds.failed = if *contacted > 0 { Vec::new() } else { failed.clone() };
        if self.cx.config.cell.is_some() {
            self.seeds_visited(failed);
            return true;
        }
        if *contacted > 0 && self.cx.detector_has_company() {
            let level = if self.seeds.pause < HIDDEN_PAUSE { Level::Info } else { Level::Debug };
            self.cx.notice(level, Subsystem::Serf, "seeds_joined", None, || {
                "Joined other members through the seeds".to_owned()
            });
            if self.knows_a_seed() {
                self.seeds_step();
            } else {
                self.seeds.is_astray = true;
                self.seeds.pause = HIDDEN_PAUSE;
                self.seeds_wait(HIDDEN_PAUSE.max(self.seeds_turn()));
            }
            return true;
        }
        match failed.first() {
            Some(failure) => self.seeds_pause(&failure.to_string()),
            None => self.seeds_pause("the nodes that responded know no other members"),
        }
        true
    }

    fn seeds_pause(&mut self, reason: &str) {
        // Log repeated failures at debug level, so that a node whose seeds are permanently gone does not fill its log.
        let is_logged =
            if self.seeds.is_astray { self.seeds.pause.is_zero() } else { self.seeds.pause < PAUSE_MAX };
        let level = match (is_logged, self.seeds.is_astray) {
            (false, _) => Level::Debug,
            // It is normal for seeds to leave while the rest of the cluster remains.
            (true, true) => Level::Info,
            (true, false) => Level::Warn,
        };
        self.seeds.pause = backoff(self.seeds.pause, PAUSE_MIN, PAUSE_MAX);
        let turn = if self.seeds.is_astray { self.seeds_turn() } else { Duration::ZERO };
        let pause = self.seeds_wait(self.seeds.pause.max(turn));
        self.cx.notice(level, Subsystem::Serf, "seeds_failed", None, || {
            format!(
                "No members were found through the seeds: {reason}; the next attempt is in {} s",
                pause.as_secs().max(1)
            )
        });
    }

    /// Waits for roughly this long. The jitter keeps nodes that were cut off together from retrying together.
    fn seeds_wait(&mut self, about: Duration) -> Duration {
        let pause = self.cx.rng.jitter(about);
        self.seeds_wait_until(self.cx.now + pause);
        pause
    }

    /// Waits until `next`, checking periodically that other members remain, since a node that is alone need not wait
    /// its turn.
    fn seeds_wait_until(&mut self, next: Time) {
        self.seeds.next = next;
        let check = if self.cx.detector_has_company() {
            next.min(self.cx.now + COMPANY_CHECK_INTERVAL.mul_f64(1.25))
        } else {
            next
        };
        self.seeds.step = Step::Waiting(self.cx.timers.set(check, Timer::SeedsTick));
    }
}

/// Seed discovery for a member of a cell.
impl Node {
    fn cell_seeds_step(&mut self) {
        let is_turn = self.seeds.pause < CELL_PERIOD
            || self.cx.config.cell.as_ref().is_some_and(|own| own.is_gateway)
            || self.cx.rng.unit() * (self.cx.live_with_cell().count() as f64) < 1.0
                && !self.cx.is_behind_gateways();
        if is_turn {
            self.seeds.step = Step::LookingUp;
            self.cx.outputs.push_back(Output::LookUpSeeds);
        } else {
            self.cell_seeds_wait(CELL_PERIOD);
        }
    }

    /// Joins the seeds that are not live members. Seeds in other cells reject the join, but introduce their fleet.
    fn visit_seeds(&mut self, mut seeds: Vec<SocketAddr>) {
        seeds.retain(|seed| {
            !self.cx.live_members().any(|(_, entry)| [entry.addr(), entry.reached_at()].contains(seed))
        });
        if seeds.is_empty() {
            if self.cx.detector_has_company() {
                self.cx.search.seeds.succeed();
            }
            return self.seeds_visited(&[]);
        }
        let replay = if self.cx.table.with_status() > 1 { Replay::Old } else { Replay::Ignore };
        self.seeds.step = self.start_join(&seeds, replay).map_or(Step::Off, Step::Joining);
    }

    fn seeds_visited(&mut self, failed: &[JoinFailure]) {
        let has_all = failed.is_empty() && !self.seeds.places.is_empty();
        if has_all || self.cx.fleet.has_met_other_cell || self.cx.is_behind_gateways() {
            return self.cell_seeds_wait(CELL_PERIOD);
        }
        if let Some(failure) = failed.first().filter(|_| self.seeds.pause < CELL_PERIOD) {
            let level = if self.cx.detector_has_company() { Level::Info } else { Level::Warn };
            self.cx.notice(level, Subsystem::Serf, "seeds_failed", None, || {
                format!("A seed did not lead to a cell of this fleet: {failure}")
            });
        }
        self.cell_seeds_wait(backoff(self.seeds.pause, PAUSE_MIN, CELL_PERIOD));
    }

    fn cell_seeds_wait(&mut self, pause: Duration) {
        self.seeds.pause = pause;
        let next = self.cx.now + self.cx.rng.jitter(pause);
        self.seeds.step = Step::Waiting(self.cx.timers.set(next, Timer::SeedsTick));
    }
}
