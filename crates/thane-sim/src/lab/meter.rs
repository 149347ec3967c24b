//! The observer that measures a run. It uses one bit per pair of members, and its memory does not
//! grow over time.
//!
//! The meter must not slow down a run of 10,000 members, so it updates its counts incrementally. It
//! scans all member lists only when a member goes up or down. The meter cannot see whether two
//! hosts were connected, so `Play::judge` checks the network shortly afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use thane_core::recording::Happening;
use thane_core::topics::Delivery;
use thane_core::{Change, Event, Node, Output, QueryId, QueryReply, Time};

use super::report::Sample;
use super::setup::{Setup, index_of};
use super::timeline::{EntryKind, Logs, in_words};
use crate::check::{Observation, Watch};
use crate::world::{Carried, Ending, HostId, Observer, ProcessId};

/// Maximum number of user events that are tracked individually. The same limit applies to topic
/// messages and to queries.
const MESSAGES_MAX: usize = 2000;
/// Maximum number of crashes that are tracked individually. Later crashes are only counted as
/// faults.
const CRASHES_MAX: usize = 5000;

/// Maximum number of fictitious member names that are tracked.
const FALSE_NAMES_MAX: usize = 500;

/// A user event that does not reach a member within this time counts as missed, even if the member
/// stops later.
pub(super) const EXCUSED: Duration = Duration::from_secs(60);

/// The name of the run's user event with this number.
pub(super) fn event_name(number: usize) -> String {
    format!("lab-{number}")
}

/// The true state of a member.
#[derive(Debug, Default)]
pub(super) struct Seat {
    /// Whether its process is running and is not leaving.
    pub(super) is_up: bool,
    /// When its process last started.
    pub(super) up_since: Time,
    /// Whether it was ever down.
    pub(super) was_down: bool,
    /// The end of its current or most recent pause.
    pub(super) paused_until: Option<Time>,
    /// The end of the most recent fault that cut its links.
    pub(super) cut_until: Option<Time>,
    /// The end of the most recent fault that degraded its links.
    pub(super) impaired_until: Option<Time>,
    /// The number of active faults that impair it.
    pub(super) impairments: u32,
    /// The number of members in its list that are up.
    right: u32,
    /// The number of members in its list that are down.
    wrong: u32,
    /// The number of member lists that contain this member.
    listed: u32,
    /// The index of its ongoing crash, if any.
    crash: Option<usize>,
    pub(super) packets: u64,
    pub(super) packet_bytes: u64,
    pub(super) stream_bytes: u64,
}

/// A crash and its detection so far.
#[derive(Debug)]
pub(super) struct CrashRecord {
    pub(super) member: u32,
    pub(super) at: Time,
    pub(super) silent: bool,
    pub(super) suspected: Option<Time>,
    pub(super) delays: Vec<f32>,
    /// The members that have marked it unreachable or declared it failed, and when the latest of
    /// them did so.
    pub(super) avoiding: BTreeSet<u32>,
    pub(super) avoided: Option<Time>,
    /// The number of members that never detected the crash. Set when the crash is over.
    pub(super) unaware: Option<usize>,
}

/// A message, with the members that it has reached so far.
#[derive(Debug)]
pub(super) struct MessageRecord {
    pub(super) at: Time,
    pub(super) members: usize,
    pub(super) delays: Vec<f32>,
    /// A bit for each member that has it.
    reached: Box<[u64]>,
}

impl MessageRecord {
    fn deliver(&mut self, at: Time, member: usize) {
        self.delays.push(at.since(self.at).as_secs_f32());
        if let Some(word) = self.reached.get_mut(member / 64) {
            *word |= 1 << (member % 64);
        }
    }
}

/// A query and its replies.
#[derive(Debug)]
pub(super) struct QueryRecord {
    pub(super) at: Time,
    pub(super) members: usize,
    pub(super) acks: usize,
    pub(super) last: Option<f64>,
}

/// A change after which all views should converge.
#[derive(Debug)]
pub(super) struct AgreementRecord {
    pub(super) what: String,
    pub(super) at: Time,
    pub(super) agreed: Option<Time>,
}

/// The progress of a cluster that forms during the measured part of the run.
#[derive(Debug, Clone, Copy)]
pub(super) struct Beginning {
    /// The number of initial members.
    founders: usize,
    /// The number of initial members that have not started yet.
    left: usize,
    pub(super) last_start: Option<Time>,
    /// When all lists were first correct after the last start.
    pub(super) complete: Option<Time>,
}

/// A running member that was declared failed. The state of the network later determines whether
/// this was a false positive.
#[derive(Debug, Clone, Copy)]
pub(super) struct Doubtful {
    pub(super) at: Time,
    pub(super) by: u32,
    pub(super) about: u32,
}

/// The member whose view is shown to a spectator.
#[derive(Debug)]
pub(super) struct Watched {
    pub(super) host: HostId,
    /// The member's events since the last scene was shown to the spectator.
    pub(super) happened: Vec<(Time, Happening)>,
}

/// Traffic between regions.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Crossed {
    pub(super) packets: u64,
    pub(super) packet_bytes: u64,
    pub(super) stream_bytes: u64,
}

/// The observer of a run.
#[derive(Debug, Default)]
pub(super) struct Meter {
    words: usize,
    /// The number of members, including those that join later.
    members: usize,
    /// One entry per member, followed by one per fictitious name. Fictitious names never count as
    /// up.
    pub(super) seats: Vec<Seat>,
    /// The indexes in `seats` of fictitious names, which a byzantine peer invented or a member
    /// decoded from a corrupted message.
    false_names: BTreeMap<String, u32>,
    pub(super) false_events: u64,
    /// The number of members that stopped because of a name conflict.
    pub(super) stopped: u64,
    /// For each member, a bit set of the members that it lists as alive.
    lists: Vec<Box<[u64]>>,
    up: u32,
    /// The number of members that are up and have a correct list.
    exact: u32,
    right: u64,
    wrong: u64,
    pub(super) crashes: Vec<CrashRecord>,
    pub(super) events: Vec<MessageRecord>,
    /// The number of user events sent, including untracked events.
    sent: usize,
    /// Messages to a topic.
    pub(super) messages: Vec<MessageRecord>,
    pub(super) messages_sent: usize,
    pub(super) queries: Vec<QueryRecord>,
    running_queries: BTreeMap<(u32, QueryId), usize>,
    pub(super) beginning: Option<Beginning>,
    pub(super) agreements: Vec<AgreementRecord>,
    open_agreements: usize,
    pub(super) doubtful: Vec<Doubtful>,
    /// Uncorrected false positives: when each began, by observer and member.
    pub(super) wronged: BTreeMap<(u32, u32), Time>,
    pub(super) wronged_members: BTreeSet<u32>,
    /// The seconds until each false positive was corrected.
    pub(super) back_after: Vec<f32>,
    pub(super) right_alarms: u64,
    pub(super) suspicions_of_the_living: u64,
    pub(super) suspicions_of_the_dead: u64,
    pub(super) marks_of_the_living: u64,
    pub(super) logs: Logs,
    /// The invariant checkers, if enabled.
    pub(super) rules: Option<Watch>,
    pub(super) watched: Option<Watched>,
    /// The region of each host. Empty if there is only one region.
    regions: Vec<u32>,
    /// Traffic between regions.
    pub(super) between: Crossed,
    /// All bytes sent.
    pub(super) bytes: u64,
    /// Totals since the last sample was taken.
    since: Sample,
}

impl Meter {
    /// Creates a meter for this setup. It records a timeline for the watched member, or picks a
    /// member at the end of the run if the setup watches none.
    pub(super) fn new(setup: &Setup) -> Self {
        let members = setup.nodes + setup.joining();
        let watch = setup.watch.map(|number| number as u32 - 1);
        let false_names = if setup.liars() > 0 {
            FALSE_NAMES_MAX
        } else {
            0
        };
        let words = (members + false_names).div_ceil(64);
        let region_of = |index| {
            setup
                .topology
                .region_of(HostId(index as u32))
                .map(|region| region as u32)
        };
        Self {
            words,
            members,
            seats: std::iter::repeat_with(Seat::default)
                .take(members)
                .collect(),
            lists: vec![vec![0; words].into(); members],
            logs: Logs::new(watch),
            rules: setup.rules.then(Watch::default),
            regions: (0..members + setup.liars()).map_while(region_of).collect(),
            ..Self::default()
        }
    }

    /// Discards the measurements taken while the cluster formed, but keeps tracking the members'
    /// lists.
    pub(super) fn reset(&mut self) {
        for seat in &mut self.seats {
            seat.packets = 0;
            seat.packet_bytes = 0;
            seat.stream_bytes = 0;
        }
        self.doubtful.clear();
        self.wronged.clear();
        self.suspicions_of_the_living = 0;
        self.marks_of_the_living = 0;
        self.bytes = 0;
        self.since = Sample::default();
        self.between = Crossed::default();
        self.logs.clear();
    }

    // ---- events of the run ----

    /// Records that a process is about to crash.
    pub(super) fn crashing(&mut self, member: u32, at: Time, silent: bool) {
        if self.crashes.len() < CRASHES_MAX {
            self.seats[member as usize].crash = Some(self.crashes.len());
            let suspected = None;
            let unaware = None;
            self.crashes.push(CrashRecord {
                member,
                at,
                silent,
                suspected,
                delays: Vec::new(),
                avoiding: BTreeSet::new(),
                avoided: None,
                unaware,
            });
        }
        self.logs.add(at, member, member, EntryKind::Down, || {
            "its process stopped".to_owned()
        });
    }

    /// Records that a member has begun to leave. From now on, other members should not list it.
    pub(super) fn leaving(&mut self, member: u32, at: Time) {
        self.set_up(member, false, at);
    }

    /// Starts measuring the formation of a cluster from the first `members` members.
    pub(super) fn begins(&mut self, members: usize) {
        self.beginning = Some(Beginning {
            founders: members,
            left: members,
            last_start: None,
            complete: None,
        });
    }

    /// Starts measuring how long all views take to converge after a change.
    pub(super) fn changed(&mut self, what: String, at: Time) {
        // Churn causes constant changes, so one open measurement of each kind is enough.
        if self
            .agreements
            .iter()
            .rev()
            .take(64)
            .any(|agreement| agreement.agreed.is_none() && agreement.what == what)
        {
            return;
        }
        self.agreements.push(AgreementRecord {
            what,
            at,
            agreed: None,
        });
        self.open_agreements += 1;
    }

    /// Records that a user event is about to be sent, and returns its number.
    pub(super) fn sending(&mut self, at: Time) -> usize {
        let number = self.sent;
        self.sent += 1;
        if number < MESSAGES_MAX {
            self.events.push(self.record(at));
        }
        number
    }

    /// Records that a topic message is about to be published, and returns its number.
    pub(super) fn publishing(&mut self, at: Time) -> usize {
        let number = self.messages_sent;
        self.messages_sent += 1;
        if number < MESSAGES_MAX {
            self.messages.push(self.record(at));
        }
        number
    }

    fn record(&self, at: Time) -> MessageRecord {
        let members = self.up as usize;
        let reached = vec![0; self.words].into();
        MessageRecord {
            at,
            members,
            delays: Vec::new(),
            reached,
        }
    }

    /// Records that a query was sent.
    pub(super) fn asked(&mut self, by: u32, query: QueryId, at: Time) {
        if self.queries.len() < MESSAGES_MAX {
            self.running_queries.insert((by, query), self.queries.len());
            self.queries.push(QueryRecord {
                at,
                members: self.up as usize,
                acks: 0,
                last: None,
            });
        }
    }

    /// Records a failure declaration as a false positive.
    pub(super) fn was_wrong(&mut self, doubtful: Doubtful) {
        self.since.wrong_alarms += 1;
        self.wronged_members.insert(doubtful.about);
        // The observer may already list the member as alive again.
        if self.lists_it(doubtful.by, doubtful.about) {
            self.back_after.push(0.0);
        } else {
            self.wronged
                .insert((doubtful.by, doubtful.about), doubtful.at);
        }
    }

    /// Passes the checkers an observation that cannot be derived from outputs.
    pub(super) fn show(
        &mut self,
        at: Time,
        process: Option<ProcessId>,
        seen: impl FnOnce() -> Observation,
    ) {
        if let (Some(rules), Some(process)) = (&mut self.rules, process) {
            rules.see(at, process, seen());
        }
    }

    /// Declares that a peer may send up to this many forged messages that members will accept.
    pub(super) fn expect_forgery(&mut self, messages: usize) {
        if let Some(rules) = &mut self.rules {
            rules.expect_forgery(messages);
        }
    }

    // ---- getters ----

    /// Whether the members span several regions.
    pub(super) fn has_regions(&self) -> bool {
        !self.regions.is_empty()
    }

    /// The number of listed names that belong to no member.
    pub(super) fn false_names(&self) -> usize {
        self.false_names.len()
    }

    /// Whether every member that is up lists exactly the members that are up.
    pub(super) fn agrees(&self) -> bool {
        self.exact == self.up
    }

    /// The number of members that are up.
    pub(super) fn up(&self) -> usize {
        self.up as usize
    }

    /// The number of members that are up and have an incorrect list.
    pub(super) fn differing(&self) -> usize {
        (self.up - self.exact) as usize
    }

    /// Whether the cluster has formed, and has converged after every change.
    pub(super) fn all_agreed(&self) -> bool {
        self.open_agreements == 0 && self.beginning.is_none_or(|it| it.complete.is_some())
    }

    /// The sizes of the running members' lists.
    pub(super) fn sizes(&self) -> impl Iterator<Item = u32> {
        self.seats
            .iter()
            .filter(|seat| seat.is_up)
            .map(|seat| seat.right + seat.wrong)
    }

    /// The number of running members that list `member`.
    pub(super) fn listed(&self, member: u32) -> usize {
        let lists = self.seats.iter().zip(0..).filter(|(seat, _)| seat.is_up);
        lists.filter(|(_, by)| self.lists_it(*by, member)).count()
    }

    /// Takes a sample of what happened since the last one.
    pub(super) fn sample(&mut self, now: Time, since: Time) -> Sample {
        self.check_agreement(now);
        let up = u64::from(self.up);
        let wrong_entries = (up * up).saturating_sub(self.right) + self.wrong;
        let sample = Sample {
            at: now.since(since).as_secs_f64(),
            up: self.up as usize,
            differing: self.differing(),
            wrong_entries,
            ..self.since
        };
        self.since = Sample::default();
        sample
    }

    fn check_agreement(&mut self, now: Time) {
        if let Some(beginning) = &mut self.beginning
            && beginning.left == 0
            && self.exact == self.up
        {
            beginning.complete.get_or_insert(now);
        }
        if self.open_agreements > 0 && self.agrees() {
            for record in self
                .agreements
                .iter_mut()
                .rev()
                .filter(|record| record.agreed.is_none())
            {
                record.agreed = Some(now);
            }
            self.open_agreements = 0;
        }
    }

    // ---- lists ----

    fn lists_it(&self, by: u32, about: u32) -> bool {
        let word = about as usize / 64;
        let bit = about % 64;
        self.lists
            .get(by as usize)
            .is_some_and(|list| list.get(word).is_some_and(|word| word >> bit & 1 == 1))
    }

    /// Records whether `by` lists `about`.
    fn set_listed(&mut self, by: u32, about: u32, listed: bool) {
        if self.lists_it(by, about) == listed || about as usize / 64 >= self.words {
            return;
        }
        self.lists[by as usize][about as usize / 64] ^= 1 << (about % 64);
        let is_right = self.seats[about as usize].is_up;
        let was = self.counts_as_exact(by);
        let counts = self.seats[by as usize].is_up;
        let step = |count: &mut u32| *count = if listed { *count + 1 } else { *count - 1 };
        let long_step = |count: &mut u64| *count = if listed { *count + 1 } else { *count - 1 };
        step(&mut self.seats[about as usize].listed);
        let seat = &mut self.seats[by as usize];
        step(if is_right {
            &mut seat.right
        } else {
            &mut seat.wrong
        });
        if counts {
            long_step(if is_right {
                &mut self.right
            } else {
                &mut self.wrong
            });
        }
        match (was, self.counts_as_exact(by)) {
            (false, true) => self.exact += 1,
            (true, false) => self.exact -= 1,
            _ => {}
        }
    }

    /// Whether a member is running, and its list is correct.
    fn counts_as_exact(&self, member: u32) -> bool {
        let seat = &self.seats[member as usize];
        seat.is_up && seat.right == self.up && seat.wrong == 0
    }

    /// Marks a member as up or down. Every list that was right about the member becomes wrong, and
    /// vice versa.
    fn set_up(&mut self, member: u32, up: bool, now: Time) {
        let index = member as usize;
        if self.seats[index].is_up == up {
            return;
        }
        if !up {
            self.excuse(member, now);
        }
        self.seats[index].is_up = up;
        let right = u64::from(self.seats[index].right);
        let wrong = u64::from(self.seats[index].wrong);
        if up {
            self.up += 1;
            self.right += right;
            self.wrong += wrong;
        } else {
            self.up -= 1;
            self.seats[index].was_down = true;
            self.right -= right;
            self.wrong -= wrong;
        }
        if self.seats[index].listed > 0 {
            for by in 0..self.lists.len() as u32 {
                if !self.lists_it(by, member) {
                    continue;
                }
                let seat = &mut self.seats[by as usize];
                let counts = u64::from(seat.is_up);
                if up {
                    seat.right += 1;
                    seat.wrong -= 1;
                    self.right += counts;
                    self.wrong -= counts;
                } else {
                    seat.right -= 1;
                    seat.wrong += 1;
                    self.right -= counts;
                    self.wrong += counts;
                }
            }
        }
        let is_exact = |seat: &&Seat| seat.is_up && seat.right == self.up && seat.wrong == 0;
        self.exact = self.seats.iter().filter(is_exact).count() as u32;
    }

    /// Stops expecting recent messages to reach a member that is going down.
    fn excuse(&mut self, member: u32, now: Time) {
        let up_since = self.seats[member as usize].up_since;
        let word = member as usize / 64;
        let bit = member % 64;
        for records in [&mut self.events, &mut self.messages] {
            let recent = records
                .iter_mut()
                .rev()
                .take_while(|record| now.since(record.at) < EXCUSED);
            for record in recent.filter(|record| record.at >= up_since) {
                if record
                    .reached
                    .get(word)
                    .is_some_and(|word| word >> bit & 1 == 0)
                {
                    record.members = record.members.saturating_sub(1);
                }
            }
        }
    }

    /// Clears the list of a member whose process has exited.
    fn clear_list(&mut self, member: u32) {
        for word in 0..self.words {
            let mut bits = std::mem::take(&mut self.lists[member as usize][word]);
            while bits != 0 {
                let about = word * 64 + bits.trailing_zeros() as usize;
                self.seats[about].listed -= 1;
                bits &= bits - 1;
            }
        }
        let seat = &mut self.seats[member as usize];
        seat.right = 0;
        seat.wrong = 0;
    }

    // ---- events of the members ----

    /// Looks up a member's index by name.
    fn member(&self, name: &str) -> Option<u32> {
        index_of(name)
            .filter(|index| *index < self.members)
            .map(|index| index as u32)
    }

    /// Records whether a member lists a fictitious name.
    fn listed_falsely(&mut self, by: u32, name: &str, listed: bool) {
        let number = match self.false_names.get(name) {
            Some(number) => *number,
            None if listed && self.false_names.len() < FALSE_NAMES_MAX => {
                let number = self.seats.len() as u32;
                self.seats.push(Seat::default());
                self.false_names.insert(name.to_owned(), number);
                number
            }
            None => return,
        };
        self.set_listed(by, number, listed);
    }

    fn on_event(&mut self, at: Time, by: u32, event: &Event) {
        match event {
            Event::Joined(change) => match self.member(&change.member.name) {
                Some(about) => self.joined(at, by, about, change),
                None => self.listed_falsely(by, &change.member.name, true),
            },
            Event::Failed(change) => match self.member(&change.member.name) {
                Some(about) => self.failed(at, by, about, change),
                None => self.listed_falsely(by, &change.member.name, false),
            },
            Event::Left(change) => match self.member(&change.member.name) {
                Some(about) => self.set_listed(by, about, false),
                None => self.listed_falsely(by, &change.member.name, false),
            },
            Event::Suspected(change) => {
                if let Some(about) = self.member(&change.member.name) {
                    self.suspected(at, by, about, change);
                }
            }
            Event::Refuted(change) => {
                if let Some(about) = self.member(&change.member.name) {
                    self.logs.add(at, by, about, EntryKind::Refuted, || {
                        in_words(&change.cause)
                    });
                }
            }
            Event::Unreachable(change) => {
                if let Some(about) = self.member(&change.member.name) {
                    self.marks_of_the_living += u64::from(self.seats[about as usize].is_up);
                    self.avoids(at, by, about);
                }
            }
            Event::User(event) => {
                let number = event
                    .name
                    .strip_prefix("lab-")
                    .and_then(|number| number.parse::<usize>().ok());
                self.false_events += u64::from(number.is_none_or(|number| number >= self.sent));
                let record = number.and_then(|number| self.events.get_mut(number));
                if let Some(record) = record.filter(|_| self.seats[by as usize].is_up) {
                    record.deliver(at, by as usize);
                }
            }
            _ => {}
        }
    }

    fn joined(&mut self, at: Time, by: u32, about: u32, change: &Change) {
        self.set_listed(by, about, true);
        if !self.wronged.is_empty()
            && let Some(since) = self.wronged.remove(&(by, about))
        {
            self.back_after.push(at.since(since).as_secs_f32());
        }
        if self.logs.knows(by, about) {
            self.logs
                .add(at, by, about, EntryKind::Back, || in_words(&change.cause));
        }
    }

    /// Records that a member has taken another member out of discovery.
    fn avoids(&mut self, at: Time, by: u32, about: u32) {
        if let Some(crash) = self.seats[about as usize].crash
            && self.crashes[crash].avoiding.insert(by)
        {
            self.crashes[crash].avoided = Some(at);
        }
    }

    fn failed(&mut self, at: Time, by: u32, about: u32, change: &Change) {
        self.avoids(at, by, about);
        self.set_listed(by, about, false);
        let seat = &self.seats[about as usize];
        if seat.is_up {
            self.doubtful.push(Doubtful { at, by, about });
        } else {
            self.right_alarms += 1;
        }
        if let Some(crash) = seat.crash {
            let record = &mut self.crashes[crash];
            // A proven crash needs no suspicion.
            record.suspected.get_or_insert(at);
            record.delays.push(at.since(record.at).as_secs_f32());
        }
        self.logs
            .add(at, by, about, EntryKind::Failed, || in_words(&change.cause));
    }

    fn suspected(&mut self, at: Time, by: u32, about: u32, change: &Change) {
        self.since.suspicions += 1;
        let seat = &self.seats[about as usize];
        if seat.is_up {
            self.suspicions_of_the_living += 1;
        } else {
            self.suspicions_of_the_dead += 1;
        }
        if let Some(crash) = seat.crash {
            self.crashes[crash].suspected.get_or_insert(at);
        }
        self.logs.add(at, by, about, EntryKind::Suspected, || {
            in_words(&change.cause)
        });
    }
}

impl Observer for Meter {
    fn started(&mut self, at: Time, process: ProcessId, node: &Node) {
        let index = process.host.index();
        let member = index as u32;
        if let Some(crash) = self.seats[index].crash.take() {
            self.crashes[crash].unaware = Some(self.listed(member));
        }
        self.seats[index].up_since = at;
        self.seats[index].paused_until = None;
        self.set_up(member, true, at);
        if let Some(beginning) = &mut self.beginning
            && process.life == 1
            && index < beginning.founders
        {
            beginning.left -= 1;
            beginning.last_start = (beginning.left == 0).then_some(at);
        }
        if process.life > 1 {
            self.logs.add(at, member, member, EntryKind::Up, || {
                "its process restarted".to_owned()
            });
        }
        if let Some(rules) = &mut self.rules {
            rules.started(at, process, node);
        }
    }

    fn stopped(&mut self, at: Time, process: ProcessId, ending: Ending) {
        let member = process.host.index() as u32;
        if ending == Ending::Stopped {
            self.stopped += 1;
            let why =
                || "it stopped, because a majority of members assigned its name to another node";
            self.logs
                .add(at, member, member, EntryKind::Down, || why().to_owned());
        }
        self.set_up(member, false, at);
        self.clear_list(member);
        self.wronged
            .retain(|(by, about), _| *by != member && *about != member);
        self.running_queries.retain(|(by, _), _| *by != member);
        if let Some(rules) = &mut self.rules {
            rules.stopped(at, process, ending);
        }
    }

    fn output(&mut self, at: Time, process: ProcessId, output: &Output) {
        let index = process.host.index();
        if let Some(watched) = self
            .watched
            .as_mut()
            .filter(|watched| watched.host == process.host)
        {
            watched
                .happened
                .extend(Happening::of(output).map(|happening| (at, happening)));
        }
        match output {
            Output::Send { packet, .. } => {
                let seat = &mut self.seats[index];
                seat.packets += 1;
                seat.packet_bytes += packet.len() as u64;
                self.bytes += packet.len() as u64;
                self.since.packets += 1;
                self.since.packet_bytes += packet.len() as u64;
            }
            Output::Write { bytes, .. } => {
                self.seats[index].stream_bytes += bytes.len() as u64;
                self.bytes += bytes.len() as u64;
                self.since.stream_bytes += bytes.len() as u64;
            }
            Output::Event(event) => self.on_event(at, index as u32, event),
            Output::Reply {
                query,
                reply: QueryReply::Ack { .. },
            } => {
                let record = self.running_queries.get(&(index as u32, *query));
                if let Some(record) = record.and_then(|number| self.queries.get_mut(*number)) {
                    record.acks += 1;
                    record.last = Some(at.since(record.at).as_secs_f64());
                }
            }
            _ => {}
        }
        if let Some(rules) = &mut self.rules {
            rules.output(at, process, output);
            // No application here waits for commands to finish or answers queries.
            let (_, _) = (rules.take_finished(), rules.take_questions());
        }
    }

    fn carries(&mut self, from: HostId, to: HostId, what: Carried) {
        if self.regions.get(from.index()) == self.regions.get(to.index()) {
            return;
        }
        match what {
            Carried::Packet(bytes) => {
                self.between.packets += 1;
                self.between.packet_bytes += bytes as u64;
            }
            Carried::Piece(bytes) => self.between.stream_bytes += bytes as u64,
        }
    }

    fn read(&mut self, at: Time, process: ProcessId, items: &[Delivery]) {
        let by = process.host.index();
        let seat = &self.seats[by];
        for item in items {
            let Delivery::Message { payload, .. } = item else {
                continue;
            };
            let number = payload
                .first_chunk()
                .map(|first| u64::from_be_bytes(*first) as usize);
            let record = number.and_then(|number| self.messages.get_mut(number));
            // Members that join later get the topic's history.
            let Some(record) = record.filter(|sent| seat.is_up && seat.up_since <= sent.at) else {
                continue;
            };
            record.deliver(at, by);
        }
    }

    fn settled(&mut self, at: Time, process: ProcessId, node: &Node) {
        self.logs.look(at, process.host.index() as u32, node);
        self.check_agreement(at);
        if let Some(rules) = &mut self.rules {
            rules.settled(at, process, node);
        }
    }

    fn halted(&self) -> bool {
        self.rules.as_ref().is_some_and(Watch::halted)
    }
}
