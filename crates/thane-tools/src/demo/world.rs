//! The three agents, and their reports so far.

use std::collections::{BTreeMap, VecDeque};
use std::net::Ipv4Addr;
use std::time::Duration;

use thane::CollectExt;
use thane_wire::rpc::{EventName, MemberStatus};

use super::ports::Ports;
use super::watch::Word;

/// Maximum number of events kept for the feed.
const FEED_LINES_MAX: usize = 100;

/// How an agent is started.
#[derive(Debug, Clone)]
pub(super) struct Plan {
    pub(super) name: &'static str,
    pub(super) tags: &'static [(&'static str, &'static str)],
    /// Its ports on 127.0.0.1.
    pub(super) ports: Ports,
}

impl Plan {
    /// The address that peers connect to.
    pub(super) fn gossip_address(&self) -> String {
        format!("{}:{}", Ipv4Addr::LOCALHOST, self.ports.gossip)
    }

    /// The address that clients connect to.
    pub(super) fn rpc_address(&self) -> String {
        format!("{}:{}", Ipv4Addr::LOCALHOST, self.ports.rpc)
    }
}

/// A member's condition as one agent sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Sight {
    /// The agent is not running, or does not know the member.
    Nothing,
    /// Alive.
    Alive,
    /// Leaving gracefully.
    Leaving,
    /// Left gracefully.
    Left,
    /// Accused of having failed.
    Suspect,
    /// Declared failed.
    Failed,
}

impl Sight {
    /// Returns the label shown in the table.
    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Nothing => "-",
            Self::Alive => "alive",
            Self::Leaving => "leaving",
            Self::Left => "left",
            Self::Suspect => "suspect",
            Self::Failed => "failed",
        }
    }

    fn of_status(status: &str) -> Self {
        match MemberStatus::from_name(status) {
            Some(MemberStatus::Alive) => Self::Alive,
            Some(MemberStatus::Leaving) => Self::Leaving,
            Some(MemberStatus::Left) => Self::Left,
            Some(MemberStatus::Failed) => Self::Failed,
            None => Self::Nothing,
        }
    }
}

/// A line of the feed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Seen {
    /// The time since the demo started.
    pub(super) at: Duration,
    /// The index of the agent that saw it.
    pub(super) by: usize,
    /// The event.
    pub(super) what: Happening,
}

/// An event that an agent observed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Happening {
    /// Something happened to a member.
    Member {
        /// The kind of event.
        event: EventName,
        /// The member.
        member: String,
        /// The accuser, for a suspicion.
        accuser: Option<String>,
    },
    /// A user event.
    User { name: String, payload: String },
}

impl Happening {
    /// Describes the event.
    pub(super) fn sentence(&self) -> String {
        match self {
            Self::User { name, payload } => format!("user event '{name}' with '{payload}'"),
            Self::Member {
                event,
                member,
                accuser,
            } => match event {
                EventName::MemberJoin => format!("{member} joined"),
                EventName::MemberLeave => format!("{member} left"),
                EventName::MemberFailed => format!("{member} failed"),
                EventName::MemberUpdate => format!("{member} changed"),
                EventName::MemberReap => format!("{member} was forgotten"),
                EventName::MemberSuspect => match accuser {
                    Some(accuser) => format!("{member} is suspected by {accuser}"),
                    None => format!("{member} is suspected"),
                },
                other => format!("{member}: {other}"),
            },
        }
    }
}

/// An agent and its view.
#[derive(Debug)]
struct AgentView {
    plan: Plan,
    /// How many times the agent has started.
    life: u32,
    /// Whether its RPC has responded since it last started.
    has_answered: bool,
    /// The statuses in its member list, by name.
    statuses: BTreeMap<String, Sight>,
    /// How its process ended, if it has.
    end: Sight,
    /// The members that it suspects, which its member list does not show.
    suspects: Vec<String>,
}

/// The three agents, and all their reports.
#[derive(Debug)]
pub(super) struct World {
    agents: Vec<AgentView>,
    feed: VecDeque<Seen>,
    /// The total number of lines ever added to the feed.
    feed_count: usize,
    answers: BTreeMap<u32, anyhow::Result<()>>,
}

impl World {
    /// Creates the initial state, with no agent running.
    pub(super) fn new(plans: Vec<Plan>) -> Self {
        let view = |plan| AgentView {
            plan,
            life: 0,
            has_answered: false,
            end: Sight::Nothing,
            statuses: BTreeMap::new(),
            suspects: Vec::new(),
        };
        Self {
            agents: plans.into_iter().map(view).collect(),
            feed: VecDeque::new(),
            feed_count: 0,
            answers: BTreeMap::new(),
        }
    }

    /// Returns the indexes of all agents.
    pub(super) fn numbers(&self) -> std::ops::Range<usize> {
        0..self.agents.len()
    }

    pub(super) fn plan(&self, agent: usize) -> &Plan {
        &self.agents[agent].plan
    }

    pub(super) fn name(&self, agent: usize) -> &'static str {
        self.agents[agent].plan.name
    }

    /// Records that an agent has started, and returns the number of this run.
    pub(super) fn begin_life(&mut self, agent: usize) -> u32 {
        self.end_life(agent, Sight::Nothing);
        self.agents[agent].life += 1;
        self.agents[agent].life
    }

    /// Records how an agent's process ended, and clears its view.
    pub(super) fn end_life(&mut self, agent: usize, end: Sight) {
        self.forget(agent);
        self.agents[agent].end = end;
    }

    fn forget(&mut self, agent: usize) {
        let view = &mut self.agents[agent];
        view.has_answered = false;
        view.statuses.clear();
        view.suspects.clear();
    }

    /// Whether the agent's RPC has responded since it last started.
    pub(super) fn has_answered(&self, agent: usize) -> bool {
        self.agents[agent].has_answered
    }

    /// Applies an agent's report, where `at` is the time from the start of the demo to its arrival.
    /// Returns the line added to the feed, if any.
    pub(super) fn observe(
        &mut self,
        agent: usize,
        life: u32,
        word: Word,
        at: Duration,
    ) -> Option<Seen> {
        let view = &mut self.agents[agent];
        if view.life != life {
            return None;
        }
        let what = match word {
            Word::Gone => {
                self.forget(agent);
                return None;
            }
            Word::Members(members) => {
                view.has_answered = true;
                view.statuses = members
                    .into_iter()
                    .map(|member| (member.name, Sight::of_status(&member.status)))
                    .collect_map();
                return None;
            }
            Word::Member { event, member, by } => {
                view.suspects.retain(|suspect| *suspect != member);
                if event == EventName::MemberSuspect {
                    view.suspects.push(member.clone());
                }
                Happening::Member {
                    event,
                    member,
                    accuser: by,
                }
            }
            Word::User { name, payload } => Happening::User { name, payload },
        };
        let seen = Seen {
            at,
            by: agent,
            what,
        };
        if self.feed.len() == FEED_LINES_MAX {
            self.feed.pop_front();
        }
        self.feed.push_back(seen.clone());
        self.feed_count += 1;
        Some(seen)
    }

    /// Stores the result of a request.
    pub(super) fn keep_answer(&mut self, request: u32, result: anyhow::Result<()>) {
        self.answers.insert(request, result);
    }

    /// Returns the result of a request, once it has arrived.
    pub(super) fn answer(&self, request: u32) -> Option<&anyhow::Result<()>> {
        self.answers.get(&request)
    }

    /// The status of `member` in the list of `observer`. Lists do not show suspicions.
    pub(super) fn status(&self, observer: usize, member: usize) -> Sight {
        self.agents[observer]
            .statuses
            .get(self.name(member))
            .copied()
            .unwrap_or(Sight::Nothing)
    }

    /// Returns how `observer` sees `member`: its status, or suspect if a suspicion was reported.
    pub(super) fn sight(&self, observer: usize, member: usize) -> Sight {
        let name = self.name(member);
        match self.status(observer, member) {
            Sight::Alive
                if self.agents[observer]
                    .suspects
                    .iter()
                    .any(|suspect| suspect == name) =>
            {
                Sight::Suspect
            }
            sight => sight,
        }
    }

    /// Combines all views of a member into the worst state. If no view is left, returns how its
    /// process ended.
    pub(super) fn worst_sight(&self, member: usize) -> Sight {
        let worst = self
            .numbers()
            .map(|observer| self.sight(observer, member))
            .max();
        worst
            .filter(|sight| *sight != Sight::Nothing)
            .unwrap_or(self.agents[member].end)
    }

    /// Returns the current position in the feed, for use with `since`.
    pub(super) fn mark(&self) -> usize {
        self.feed_count
    }

    /// The observations since the mark, oldest first.
    pub(super) fn since(&self, mark: usize) -> impl Iterator<Item = &Seen> {
        let dropped = self.feed_count - self.feed.len();
        self.feed.iter().skip(mark.saturating_sub(dropped))
    }

    /// Whether `observer` has reported this event of `member` since the mark.
    pub(super) fn has_reported(
        &self,
        mark: usize,
        observer: usize,
        event: &EventName,
        member: usize,
    ) -> bool {
        let name = self.name(member);
        self.since(mark).any(|seen| {
            seen.by == observer
                && matches!(&seen.what, Happening::Member { event: found, member, .. } if found == event && member == name)
        })
    }

    /// The last lines of the feed, oldest first.
    pub(super) fn last_seen(&self, lines: usize) -> impl Iterator<Item = &Seen> {
        self.feed.iter().skip(self.feed.len().saturating_sub(lines))
    }
}

#[cfg(test)]
mod tests {
    use thane_wire::rpc::Member;

    use super::*;

    fn world() -> World {
        let plan = |name| Plan {
            name,
            tags: &[],
            ports: Ports { gossip: 1, rpc: 2 },
        };
        let mut world = World::new(vec![plan("a"), plan("b")]);
        for agent in world.numbers() {
            assert_eq!(world.begin_life(agent), 1);
        }
        world
    }

    fn members(statuses: &[(&str, &str)]) -> Word {
        let member = |(name, status): &(&str, &str)| Member {
            name: (*name).into(),
            status: (*status).into(),
            ..Member::default()
        };
        Word::Members(statuses.iter().map(member).collect())
    }

    fn happens(event: EventName, member: &str, by: Option<&str>) -> Word {
        Word::Member {
            event,
            member: member.to_owned(),
            by: by.map(String::from),
        }
    }

    #[test]
    fn a_suspicion_is_shown_until_the_next_event_for_the_member() {
        let mut world = world();
        assert_eq!(world.sight(0, 1), Sight::Nothing);
        world.observe(
            0,
            1,
            members(&[("a", "alive"), ("b", "alive")]),
            Duration::ZERO,
        );
        assert_eq!(world.sight(0, 1), Sight::Alive);
        let mark = world.mark();
        let seen = world
            .observe(
                0,
                1,
                happens(EventName::MemberSuspect, "b", Some("a")),
                Duration::ZERO,
            )
            .unwrap();
        assert_eq!(seen.what.sentence(), "b is suspected by a");
        assert_eq!(
            (world.sight(0, 1), world.worst_sight(1)),
            (Sight::Suspect, Sight::Suspect)
        );
        assert!(world.has_reported(mark, 0, &EventName::MemberSuspect, 1));
        assert!(!world.has_reported(mark, 1, &EventName::MemberSuspect, 1));
        assert!(!world.has_reported(world.mark(), 0, &EventName::MemberSuspect, 1));
        world.observe(
            0,
            1,
            members(&[("a", "alive"), ("b", "failed")]),
            Duration::ZERO,
        );
        assert_eq!(world.sight(0, 1), Sight::Failed);
        world.observe(
            0,
            1,
            happens(EventName::MemberJoin, "b", None),
            Duration::ZERO,
        );
        world.observe(
            0,
            1,
            members(&[("a", "alive"), ("b", "alive")]),
            Duration::ZERO,
        );
        assert_eq!(world.worst_sight(1), Sight::Alive);
    }

    #[test]
    fn reports_from_a_previous_run_are_ignored() {
        let mut world = world();
        world.begin_life(0);
        world.observe(0, 1, members(&[("a", "alive")]), Duration::ZERO);
        assert!(!world.has_answered(0));
        assert_eq!(
            world.observe(
                0,
                1,
                happens(EventName::MemberJoin, "b", None),
                Duration::ZERO
            ),
            None
        );
        world.observe(0, 2, members(&[("a", "alive")]), Duration::ZERO);
        assert!(world.has_answered(0));
        assert_eq!(world.worst_sight(0), Sight::Alive);
        world.observe(0, 2, Word::Gone, Duration::ZERO);
        assert!(!world.has_answered(0) && world.worst_sight(0) == Sight::Nothing);
        world.end_life(0, Sight::Left);
        assert_eq!(world.worst_sight(0), Sight::Left);
    }

    #[test]
    fn the_feed_is_bounded_and_marks_stay_true() {
        let mut world = world();
        for count in 0..FEED_LINES_MAX + 5 {
            let name = count.to_string();
            world.observe(
                0,
                1,
                Word::User {
                    name,
                    payload: String::new(),
                },
                Duration::ZERO,
            );
        }
        let mark = world.mark();
        assert_eq!(world.since(0).count(), FEED_LINES_MAX);
        world.observe(
            1,
            1,
            happens(EventName::MemberJoin, "a", None),
            Duration::ZERO,
        );
        assert_eq!(world.since(mark).count(), 1);
        assert_eq!(world.last_seen(3).count(), 3);
    }
}
