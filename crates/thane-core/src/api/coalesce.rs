//! Coalescing: briefly delaying events in order to merge them, as Serf's agent does before it runs
//! handlers.
//!
//! There are two stages, each with its own [`Periods`]: one for membership events, and one for user
//! events whose sender allows coalescing. All other events pass through immediately, so they may
//! overtake delayed events. Like [`crate::Node`], the coalescer reads no clock and owns no timer.
//!
//! Source: Serf `coalesce.go`, `coalesce_member.go`, `coalesce_user.go`.

mod members;
#[cfg(test)]
mod tests;
mod user;

use std::collections::VecDeque;
use std::time::Duration;

use self::members::MemberStage;
use self::user::UserStage;
use crate::api::event::{Change, Event, UserEvent};
use crate::api::member::Member;
use crate::util::time::Time;

/// The delays of one stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Periods {
    /// Maximum delay, measured from the first delayed event.
    pub coalesce: Duration,
    /// The delay ends early if no further event arrives for this long.
    pub quiescent: Duration,
}

impl Periods {
    /// The periods of Serf's agent: 3 s and 1 s.
    pub const AGENT: Self = Self {
        coalesce: Duration::from_secs(3),
        quiescent: Duration::from_secs(1),
    };
}

/// The periods of both stages. A stage delays nothing if it has no periods or either period is
/// zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CoalesceConfig {
    /// The periods for members that join, leave, fail, change or are reaped.
    pub members: Option<Periods>,
    /// The periods for user events whose sender allows coalescing.
    pub user: Option<Periods>,
}

/// The kind of a membership event. Events are delivered in this order, except that a member whose
/// name or address is taken over by a joining member is reported as gone first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MemberEventKind {
    /// [`Event::Joined`]
    Join,
    /// [`Event::Left`]
    Leave,
    /// [`Event::Failed`]
    Failed,
    /// [`Event::Updated`]
    Update,
    /// [`Event::Reaped`]
    Reap,
}

/// An event, classified for the coalescer.
///
/// The coalescer accepts any type that converts into this, and returns events that it does not
/// delay unchanged.
#[derive(Debug, Clone, PartialEq)]
pub enum Coalescable<E> {
    /// An event for the membership stage.
    Member(MemberEventKind, Change),
    /// A user event, which is delayed if its sender allows coalescing.
    User(UserEvent),
    /// An event that passes through immediately.
    Other(E),
}

impl From<Event> for Coalescable<Event> {
    fn from(event: Event) -> Self {
        match event {
            Event::Joined(change) => Self::Member(MemberEventKind::Join, change),
            Event::Left(change) => Self::Member(MemberEventKind::Leave, change),
            Event::Failed(change) => Self::Member(MemberEventKind::Failed, change),
            Event::Updated(change) => Self::Member(MemberEventKind::Update, change),
            Event::Reaped(change) => Self::Member(MemberEventKind::Reap, change),
            Event::User(event) => Self::User(event),
            other => Self::Other(other),
        }
    }
}

/// An output of the coalescer.
#[derive(Debug, Clone, PartialEq)]
pub enum CoalescedEvent<E = Event> {
    /// The same kind of event for one or more members, with at most one change per member, ordered
    /// by name.
    Members {
        /// The kind of event.
        kind: MemberEventKind,
        /// The members with their causes; never empty.
        changes: Vec<Change>,
    },
    /// A user event.
    User(UserEvent),
    /// Any other event, unchanged.
    Pass(E),
}

/// The two coalescing stages combined.
///
/// ```
/// use std::time::Duration;
/// use thane_core::{CoalesceConfig, CoalescedEvent, Coalescer, Config, Event, Node, Output, Periods, Seed, Time};
///
/// let mut node = Node::new(Config::lan("a", "127.0.0.1:7946".parse().unwrap()), Seed::from(7), Time::ZERO).unwrap();
/// let mut coalescer: Coalescer =
///     Coalescer::new(CoalesceConfig { members: Some(Periods::AGENT), user: Some(Periods::AGENT) });
/// while let Some(output) = node.poll_output() {
///     if let Output::Event(event) = output {
///         coalescer.push(Time::ZERO, event);
///     }
/// }
/// assert_eq!(coalescer.poll(Time::ZERO), None, "the join is held");
/// let then = coalescer.poll_timeout();
/// assert_eq!(then, Time::ZERO + Duration::from_secs(1));
/// assert!(matches!(coalescer.poll(then), Some(CoalescedEvent::Members { .. })));
/// ```
#[derive(Debug)]
pub struct Coalescer<E = Event> {
    members: Option<(Window, MemberStage)>,
    user: Option<(Window, UserStage)>,
    ready: VecDeque<CoalescedEvent<E>>,
}

impl<E> Coalescer<E> {
    /// Creates an empty coalescer.
    pub fn new(config: CoalesceConfig) -> Self {
        Self {
            members: Window::new(config.members).map(|window| (window, MemberStage::default())),
            user: Window::new(config.user).map(|window| (window, UserStage::default())),
            ready: VecDeque::new(),
        }
    }

    /// Adds an event. Call [`Coalescer::poll`] afterward to get the events that are ready.
    pub fn push(&mut self, now: Time, event: impl Into<Coalescable<E>>) {
        self.flush_due(now);
        match event.into() {
            Coalescable::Member(kind, change) => match &mut self.members {
                Some((window, stage)) => {
                    window.hold(now);
                    if stage.hold(kind, change) == Room::Full {
                        window.due_now(now);
                    }
                }
                None => self.ready.push_back(CoalescedEvent::Members {
                    kind,
                    changes: vec![change],
                }),
            },
            Coalescable::User(event) => match &mut self.user {
                Some((window, stage)) if event.coalesce => {
                    window.hold(now);
                    if stage.hold(event) == Room::Full {
                        window.due_now(now);
                    }
                }
                _ => self.ready.push_back(CoalescedEvent::User(event)),
            },
            Coalescable::Other(event) => self.ready.push_back(CoalescedEvent::Pass(event)),
        }
    }

    /// Returns the next event that is due. Call it until it returns `None`.
    pub fn poll(&mut self, now: Time) -> Option<CoalescedEvent<E>> {
        self.flush_due(now);
        self.ready.pop_front()
    }

    /// Returns when [`Coalescer::poll`] will next have an event if no more arrive, or
    /// [`Time::NEVER`] if nothing is delayed. Events that are already due do not count.
    pub fn poll_timeout(&self) -> Time {
        let members = self
            .members
            .as_ref()
            .map_or(Time::NEVER, |(window, _)| window.due);
        let user = self
            .user
            .as_ref()
            .map_or(Time::NEVER, |(window, _)| window.due);
        members.min(user)
    }

    /// Makes all delayed events due, so that none is lost at shutdown.
    pub fn flush(&mut self) {
        self.flush_due(Time::NEVER);
    }

    /// Makes delayed membership events due, so that a new listener receives every change from now
    /// on.
    pub fn flush_members(&mut self) {
        self.flush_members_due(Time::NEVER);
    }

    /// Resynchronizes with the current member list after events were missed. Differences from the
    /// delivered events are delayed as if they had just happened. Membership events that were
    /// already delayed are dropped as outdated.
    pub fn catch_up(&mut self, now: Time, members: &[Member]) {
        if let Some((window, stage)) = &mut self.members {
            window.hold(now);
            stage.catch_up(members);
        }
    }

    fn flush_due(&mut self, now: Time) {
        if let Some((window, stage)) = &mut self.user
            && window.ends(now)
        {
            self.ready.extend(stage.flush().map(CoalescedEvent::User));
        }
        self.flush_members_due(now);
    }

    fn flush_members_due(&mut self, now: Time) {
        if let Some((window, stage)) = &mut self.members
            && window.ends(now)
        {
            self.ready.extend(
                stage
                    .flush()
                    .map(|(kind, changes)| CoalescedEvent::Members { kind, changes }),
            );
        }
    }
}

/// Whether a stage can accept more events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Room {
    Some,
    Full,
}

/// One stage's delay window, which starts with its first event.
#[derive(Debug)]
struct Window {
    periods: Periods,
    /// The latest time at which the window can end, or `None` while no event is delayed.
    latest: Option<Time>,
    /// When the window ends if no more events arrive.
    due: Time,
}

impl Window {
    fn new(periods: Option<Periods>) -> Option<Self> {
        let periods = periods
            .filter(|periods| !periods.coalesce.is_zero() && !periods.quiescent.is_zero())?;
        Some(Self {
            periods,
            latest: None,
            due: Time::NEVER,
        })
    }

    fn hold(&mut self, now: Time) {
        let latest = *self.latest.get_or_insert(now + self.periods.coalesce);
        self.due = latest.min(now + self.periods.quiescent);
    }

    fn due_now(&mut self, now: Time) {
        self.due = now;
    }

    /// Returns whether the window has ended. If so, the next event starts a new window.
    fn ends(&mut self, now: Time) -> bool {
        let ends = self.latest.is_some() && now >= self.due;
        if ends {
            self.latest = None;
            self.due = Time::NEVER;
        }
        ends
    }
}
