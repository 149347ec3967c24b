//! Years of member churn, which show whether a cluster loses data, and how its cost grows.
//!
//! Four *residents* with disks stay, three of them as voters. Short-lived *visitors* with new names
//! join, publish, count, write, register a service, get a token, and then leave or crash. A visitor
//! is gone before it has copied the cluster's state, because 200,000 full copies would take hours.
//! Every few days a *guest* with a disk copies everything, and stays for a day. Once a month the
//! guest is cut off and killed instead, and returns months later, sometimes with a wrong clock.
//!
//! The cluster runs for a few virtual minutes four times a day, and [skips](World::skip) the hours
//! in between. Raft does not run: the simulation hands the voters their decisions.

mod hosts;
mod ledger;
mod tokens;

use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

use self::hosts::Role;
use self::ledger::Ledger;
use self::tokens::Tokens;
use crate::{Crash, HostId, Quality, SimRng, World};

/// The number of days in a simulated month.
pub const MONTH_DAYS: u32 = 30;
/// The number of months in which the tables may still fill up.
pub const WARM_UP_MONTHS: usize = 3;

const RESIDENTS: usize = 4;
const VOTERS: usize = 3;
/// The number of visitors that are members at the same time.
const VISITORS: usize = 2;
/// One visitor in this many crashes instead of leaving.
const CRASHES: usize = 50;
const SHIFTS_PER_DAY: u32 = 4;
const SHIFT: Duration = Duration::from_secs(24 * 3600 / SHIFTS_PER_DAY as u64);
/// The number of days between two guests.
const GUEST_DAYS: u32 = 6;
/// The number of months for which a killed guest stays away. The absent guests' disks take memory,
/// so their number must stop growing with the warm-up.
const AWAY_MONTHS: usize = WARM_UP_MONTHS;
/// How far the clock of a returning guest may be ahead, in milliseconds.
const CLOCK_ERRORS: [i64; 3] = [0, 10 * YEAR_MS, -30 * YEAR_MS];
const YEAR_MS: i64 = 365 * 24 * 3600 * 1000;
/// Time limit for an update to reach all members, including a guest that has just joined.
const SETTLING: Duration = Duration::from_secs(300);
/// The period over which idle traffic is measured.
const IDLE: Duration = Duration::from_secs(600);

/// What to simulate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Setup {
    /// The seed of all randomness.
    pub seed: u64,
    /// The number of short-lived members per day.
    pub members_per_day: u32,
    /// Replaces [`thane_core::topics::limits::IDLE_KEYS_MAX`], so that a short run reaches it.
    pub idle_keys_max: Option<usize>,
    /// Plants a bug: members evict the voters' signing key like that of any absent member.
    pub evicts_voters_key: bool,
}

impl Setup {
    /// A run with the agent's limits and no planted bug.
    pub fn new(seed: u64, members_per_day: u32) -> Self {
        Self {
            seed,
            members_per_day,
            idle_keys_max: None,
            evicts_voters_key: false,
        }
    }
}

/// The typical figures of one month.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Month {
    /// The number of short-lived members since the start.
    pub members: u64,
    /// The size of the rows on a resident's disk, in bytes.
    pub disk_bytes: u64,
    /// The bytes that an idle resident sends per minute.
    pub idle_bytes: u64,
    /// The bytes that a new member receives until it has copied everything.
    pub join_bytes: u64,
}

/// A broken guarantee.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    day: u32,
    what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "on day {}, {}", self.day, self.what)
    }
}

/// Returns by how many percent a figure deviates at most from its mean, ignoring the
/// [`WARM_UP_MONTHS`]. Returns `None` if the run was too short to tell.
pub fn spread(monthly: &[u64]) -> Option<f64> {
    let settled = monthly
        .get(WARM_UP_MONTHS..)
        .filter(|settled| settled.len() > 1)?;
    let mean = settled.iter().sum::<u64>() as f64 / settled.len() as f64;
    settled
        .iter()
        .map(|figure| (*figure as f64 / mean - 1.0).abs() * 100.0)
        .reduce(f64::max)
}

/// Returns by how much a figure grows in a year, ignoring the [`WARM_UP_MONTHS`]. Returns `None` if
/// the run was too short to tell.
pub fn growth_per_year(monthly: &[u64]) -> Option<u64> {
    let [first, later @ .., last] = monthly.get(WARM_UP_MONTHS..)? else {
        return None;
    };
    let days = (later.len() as u64 + 1) * u64::from(MONTH_DAYS);
    Some(last.saturating_sub(*first) * 365 / days)
}

/// A cluster that ages one month at a time.
#[derive(Debug)]
pub struct Aging {
    setup: Setup,
    world: World,
    rng: SimRng,
    residents: Vec<HostId>,
    visitors: Vec<HostId>,
    /// Hosts for the next guests.
    spare: Vec<HostId>,
    /// The killed guests, in the order in which they return.
    away: VecDeque<HostId>,
    ledger: Ledger,
    tokens: Tokens,
    day: u32,
    members: u64,
}

impl Aging {
    /// Starts the residents, and creates the topics.
    ///
    /// # Errors
    /// If the residents do not form a cluster.
    pub fn new(setup: Setup) -> Result<Self, Violation> {
        let mut aging = Self {
            setup,
            world: World::new(setup.seed, Quality::good()),
            rng: SimRng::new(setup.seed, "aging", 0),
            residents: Vec::new(),
            visitors: Vec::new(),
            spare: Vec::new(),
            away: VecDeque::new(),
            ledger: Ledger::default(),
            tokens: Tokens::default(),
            day: 0,
            members: 0,
        };
        for number in 0..RESIDENTS {
            let host = aging.add_host(Role::Replica);
            aging.residents.push(host);
            aging.start_as(host, format!("resident-{number}"))?;
        }
        aging.visitors = (0..VISITORS)
            .map(|_| aging.add_host(Role::Visitor))
            .collect();
        aging.spare = (0..AWAY_MONTHS + 2)
            .map(|_| aging.add_host(Role::Replica))
            .collect();
        aging.create_topics()?;
        Ok(aging)
    }

    /// Runs one month, and calls `on_day` at the end of each day.
    ///
    /// # Errors
    /// If acknowledged data is lost, deleted data returns, or a member does not receive everything.
    pub fn run_month(&mut self, mut on_day: impl FnMut(u32)) -> Result<Month, Violation> {
        let mut sums = Month::default();
        let mut guests = 0;
        let mut idle = Vec::new();
        self.restart_resident()?;
        if self.away.len() >= AWAY_MONTHS {
            self.return_guest()?;
        }
        for day in 0..MONTH_DAYS {
            let guest = if day % GUEST_DAYS == 1 {
                self.spare.pop()
            } else {
                None
            };
            if let Some(guest) = guest {
                idle.push(self.measure_idle_traffic());
                sums.join_bytes += self.admit_guest(guest)?;
                guests += 1;
            }
            self.run_day()?;
            match guest {
                Some(guest) if guests == 1 => self.kill_guest(guest)?,
                Some(guest) => self.dismiss_guest(guest)?,
                None => {}
            }
            sums.disk_bytes += self.world.rows(self.residents[0]).bytes();
            on_day(self.day);
        }
        // The median, because a sample can include the moment at which a topic begins a new era.
        idle.sort_unstable();
        Ok(Month {
            members: self.members,
            disk_bytes: sums.disk_bytes / u64::from(MONTH_DAYS),
            idle_bytes: idle[idle.len() / 2],
            join_bytes: sums.join_bytes / guests,
        })
    }

    fn run_day(&mut self) -> Result<(), Violation> {
        for shift in 0..SHIFTS_PER_DAY {
            let count = (self.setup.members_per_day + shift) / SHIFTS_PER_DAY;
            for group in (0..count as usize).step_by(VISITORS) {
                self.visit(VISITORS.min(count as usize - group))?;
            }
            self.tidy_up()?;
            self.world.skip(SHIFT);
            // The state exchanges that became due meanwhile.
            self.world.run_for(Duration::from_secs(2));
        }
        self.day += 1;
        Ok(())
    }

    /// Lets a group of visitors join, work and leave.
    fn visit(&mut self, count: usize) -> Result<(), Violation> {
        let visitors = self.visitors[..count].to_vec();
        for host in &visitors {
            self.members += 1;
            self.start_as(*host, format!("job-{:07}", self.members))?;
            self.copy_definitions(*host)?;
            self.work(*host)?;
            self.issue_token(*host)?;
        }
        self.wait_until_delivered(&visitors)?;
        for host in &visitors {
            if self.rng.below(CRASHES) == 0 {
                self.world.crash(*host, Crash::Process);
            } else {
                self.world.leave(*host);
            }
        }
        self.wait_until_gone(&visitors)
    }

    /// Starts a guest, and returns how many bytes it receives until it has everything.
    fn admit_guest(&mut self, guest: HostId) -> Result<u64, Violation> {
        self.start_as(guest, format!("guest-{:04}", self.day))?;
        self.wait_until_complete(guest)?;
        let counters = self
            .world
            .node(guest)
            .map_or_default(thane_core::Node::counters);
        self.work(guest)?;
        Ok(counters.stream_bytes_received + counters.packet_bytes_received)
    }

    fn dismiss_guest(&mut self, guest: HostId) -> Result<(), Violation> {
        self.wait_until_complete(guest)?;
        self.world.leave(guest);
        self.spare.push(guest);
        self.wait_until_gone(&[guest])
    }

    /// Kills a guest that has a valid token, and acknowledged writes that no other member has seen.
    /// The token is then revoked.
    fn kill_guest(&mut self, guest: HostId) -> Result<(), Violation> {
        self.issue_lasting_token(guest)?;
        self.wait_until_complete(guest)?;
        self.world.partition(&[guest]);
        self.work_alone(guest)?;
        self.world.run_for(Duration::from_millis(100));
        self.world.crash(guest, Crash::Machine);
        self.world.network_mut().heal();
        self.away.push_back(guest);
        self.revoke_lasting_token(guest)?;
        self.wait_until_gone(&[guest])
    }

    fn return_guest(&mut self) -> Result<(), Violation> {
        let Some(guest) = self.away.pop_front() else {
            return Ok(());
        };
        self.world
            .set_wall_clock(guest, self.rng.one_of(&CLOCK_ERRORS));
        self.ledger.expect_return(self.world.name(guest));
        self.restart(guest)?;
        self.dismiss_guest(guest)?;
        self.world.set_wall_clock(guest, 0);
        Ok(())
    }

    /// Crashes and restarts one of the residents. The first is spared, because the subscribers read
    /// from it.
    fn restart_resident(&mut self) -> Result<(), Violation> {
        let index = 1 + self.rng.below(RESIDENTS - 1);
        let host = self.residents[index];
        self.world.run_for(Duration::from_secs(1));
        self.world.crash(host, Crash::Process);
        self.restart(host)?;
        if index < VOTERS {
            self.make_voter(host)?;
        }
        self.wait_until_complete(host)
    }

    fn measure_idle_traffic(&mut self) -> u64 {
        let sent = |aging: &Self| -> u64 {
            let counters = aging
                .residents
                .iter()
                .filter_map(|host| Some(aging.world.node(*host)?.counters()));
            counters
                .map(|counters| counters.packet_bytes_sent + counters.stream_bytes_sent)
                .sum()
        };
        self.world.run_for(IDLE / 5);
        let before = sent(self);
        self.world.run_for(IDLE);
        (sent(self) - before) * 60 / IDLE.as_secs() / RESIDENTS as u64
    }

    /// Runs the world until `problem` returns `None`. If that takes too long, the last problem is
    /// the violation.
    fn settle(
        &mut self,
        mut problem: impl FnMut(&mut Self) -> Result<Option<String>, Violation>,
    ) -> Result<(), Violation> {
        let began = self.world.now();
        let mut step = Duration::from_millis(10);
        while let Some(what) = problem(self)? {
            if self.world.now().since(began) > SETTLING {
                return Err(self.violation(what));
            }
            self.world.run_for(step);
            step = (step * 2).min(Duration::from_millis(500));
        }
        Ok(())
    }

    fn violation(&self, what: String) -> Violation {
        Violation {
            day: self.day + 1,
            what,
        }
    }
}
