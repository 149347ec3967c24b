//! The task that feeds the journal from a running node.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use thane::consistent::EndedSession;
use thane::describe::span;
use thane::services::{self, Catalog, Health, InstanceEvent};
use thane::sync::lock;
use thane::task::boxed;
use thane::{Event, Freshness, Node, Status, failures, milliseconds, suspension};
use thane_term::local_time::unix_ms;
use tokio::sync::broadcast::error::RecvError;
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};
use tracing::warn;

use super::entry::{Kind, State, Subject};
use super::file::{self, Writer};
use super::journal::Journal;
use super::reason::Reason;
use super::remote;
use super::services::failing;
use crate::faults;

/// The time between two checks of the agent's state. The history shows times in whole seconds.
const TICK: Duration = Duration::from_secs(1);
/// The number of ticks between two reviews of the state that has no events, and between two writes
/// of a flapping entry. Every tick of the first such period has a review.
const SLOW_TICKS: u64 = 10;
/// An entry with more repeats than this is flapping.
const REPEATS_MAX: u32 = 3;
/// Milliseconds within which a new member's services arrive, and a peer's list of members.
const ARRIVAL: u64 = 700;
/// Milliseconds within which a check is expected to have its first result or its output.
const FIRST_RESULT: u64 = 5000;
/// Maximum number of failed members that a review adds.
const REVIEWED_MAX: usize = 128;
/// The node counts only pauses that are longer than this.
const NODE_PAUSE_MIN: Duration = Duration::from_secs(1);
/// Maximum time that a stopping agent waits for the disk.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// The task, which ends with the node.
pub(crate) struct Recording(JoinHandle<()>);

impl Recording {
    /// Loads the journal, lists the failures of the previous run, and starts recording.
    pub(crate) async fn start(
        node: &Node,
        journal: &Arc<Mutex<Journal>>,
        directory: Option<&Path>,
    ) -> Self {
        let path = directory.map(|directory| directory.join(file::NAME));
        let writer = path.and_then(|path| {
            open(&path, journal).inspect_err(|error| warn!(target: "agent", "cannot use {}: {error}; the history stays in memory", path.display())).ok()
        });
        let mut recorder = Recorder {
            node: node.clone(),
            catalog: node.services().catalog().clone(),
            own: Subject::member(node.name()),
            journal: Arc::clone(journal),
            writer,
            undated_crash: None,
            first_peer: None,
            is_loading_slowly: false,
            unsettled: BTreeMap::new(),
            starting: BTreeSet::new(),
            checks_seen: None,
            has_replica: false,
            is_voter: false,
            pauses: None,
        };

        let earlier = recorder.record_start(unix_ms());
        if !earlier.is_empty() {
            // This fails only if the node has stopped.
            _ = node
                .command_layer(failures::NUMBER, failures::restore(&earlier))
                .await;
        }
        Self(tokio::spawn(boxed(recorder.run())))
    }

    /// Waits until the stop is on disk.
    pub(crate) async fn finish(self) {
        _ = timeout(STOP_TIMEOUT, self.0).await;
    }
}

fn open(path: &Path, journal: &Arc<Mutex<Journal>>) -> anyhow::Result<Writer> {
    *lock(journal) = file::read(path, unix_ms())?;
    let writer = Writer::start(path.to_owned(), Arc::clone(journal))?;
    lock(journal).is_persistent = true;
    Ok(writer)
}

struct Recorder {
    node: Node,
    catalog: Catalog,
    own: Subject,
    journal: Arc<Mutex<Journal>>,
    writer: Option<Writer>,
    /// The previous run's last sign of life, until a peer has been asked for the time of the crash.
    undated_crash: Option<u64>,
    first_peer: Option<u64>,
    is_loading_slowly: bool,
    /// The instances whose failing checks may still get their output, and since when.
    unsettled: BTreeMap<Subject, u64>,
    /// The instances that have been critical ever since this agent saw them register.
    starting: BTreeSet<Subject>,
    /// The catalog's last change of a check at the last review. `None` if events were missed.
    checks_seen: Option<u64>,
    has_replica: bool,
    is_voter: bool,
    /// The node's count of pauses at the last review.
    pauses: Option<u64>,
}

impl Recorder {
    /// Returns the failures of the previous run that still apply.
    fn record_start(&mut self, now: u64) -> Vec<failures::Failure> {
        let mut journal = lock(&self.journal);
        let start = Subject::part(
            self.node.name(),
            self.node.cells().own().map_or("", |cell| &cell.name),
        );
        let previous = journal
            .last_of(Kind::Started)
            .filter(|it| it.subjects.last() == Some(&start));
        let is_same_member = previous.is_some();
        let has_left =
            journal.latest(Kind::Left, &self.own).map(|it| it.until) > previous.map(|it| it.at);
        let last_entry = journal
            .entries
            .values()
            .map(|it| it.until.min(now))
            .max()
            .unwrap_or(now);

        if is_same_member && journal.open(Kind::AgentDown, &self.own).is_none() {
            journal.begin(
                Kind::AgentDown,
                &self.own,
                last_entry,
                Reason::CrashedUndated,
            );
            self.undated_crash = Some(last_entry);
        }
        for subject in journal.open_subjects(&Kind::FAULTS) {
            journal.end(&Kind::FAULTS, &subject, last_entry, State::Recovered);
        }
        for subject in journal.open_subjects(&[Kind::AgentDown]) {
            journal.end(&[Kind::AgentDown], &subject, now, State::Recovered);
        }
        journal.note(
            Kind::Started,
            &start,
            now,
            concat!("version ", env!("CARGO_PKG_VERSION")),
        );
        if is_same_member && !has_left {
            journal.failures(now)
        } else {
            Vec::new()
        }
    }

    async fn run(mut self) {
        let mut events = self.node.events();
        let mut instances = self.catalog.events();
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut last_tick = Instant::now() + suspension::total();
        let mut count = 0;
        loop {
            tokio::select! {
                biased;
                _ = ticks.tick() => {
                    let earlier = std::mem::replace(&mut last_tick, Instant::now() + suspension::total());
                    self.record_stall(last_tick - earlier);
                    self.tick(count).await;
                    count += 1;
                }
                event = events.next() => match event {
                    Some(event) => self.record_member(&event, unix_ms()),
                    None => break,
                },
                event = instances.recv() => match event {
                    Ok(event) => self.record_instance(&event, unix_ms()),
                    Err(RecvError::Lagged(_)) => { self.checks_seen = None; self.starting.clear(); }
                    Err(RecvError::Closed) => break,
                },
            }
        }

        lock(&self.journal).begin(Kind::AgentDown, &self.own, unix_ms(), Reason::Stopped);
        if let Some(writer) = self.writer {
            writer.finish().await;
        }
    }

    fn record_member(&mut self, event: &Event, now: u64) {
        let mut journal = lock(&self.journal);
        if let Event::Joined(change) = event {
            let name = &change.member.name;
            if **name == self.own.member
                || journal.end(
                    &Kind::ABSENCES,
                    &Subject::member(name),
                    now,
                    State::Recovered,
                )
            {
                return;
            }

            // After a restart, it is this agent that joins.
            let is_returning = journal.latest(Kind::AgentDown, &self.own).is_some();
            if now.abs_diff(*self.first_peer.get_or_insert(now)) < ARRIVAL && is_returning {
                return;
            }
        }
        journal.record(event, now);
        if let Event::Failed(change) | Event::Unreachable(change) = event {
            journal.record_affected(&change.member.name, &self.catalog.read());
        }
    }

    fn record_instance(&mut self, event: &InstanceEvent, now: u64) {
        let (kind, instance) = match event {
            InstanceEvent::Registered(it) if it.created == it.changed => {
                (Some(Kind::Registered), it)
            }
            InstanceEvent::Registered(it) => (Some(Kind::Changed), it),
            InstanceEvent::Deregistered(it) => (Some(Kind::Deregistered), it),
            InstanceEvent::HealthChanged(it) => (None, it),
            _ => return,
        };
        let subject = Subject::instance(instance);
        let mut journal = lock(&self.journal);
        // Instances that come or go with their member need no entry.
        let is_with_member = match kind {
            Some(Kind::Registered) if subject.member != self.own.member => {
                let is_loading = self.is_loading_slowly || !self.catalog.freshness().is_loaded();
                let since_arrival = instance.created.saturating_sub(instance.node.created);
                is_loading || (instance.node.is_member() && since_arrival < ARRIVAL)
            }
            Some(Kind::Deregistered) => {
                instance.node.is_member() && self.catalog.read().node(&subject.member).is_none()
            }
            _ => false,
        };
        let service = &instance.service;
        if kind == Some(Kind::Deregistered) && is_with_member && !service.is_agent_api() {
            journal.record_departed(&subject, now);
        }
        if let Some(kind) = kind
            && !is_with_member
            && !service.is_agent_api()
        {
            let details = [format!("port {}", service.port)]
                .into_iter()
                .chain(service.tags.iter().map(|tag| format!("tag {tag}")));
            journal.note(kind, &subject, now, details.collect::<Vec<_>>().join(", "));
        }

        let checks = &instance.service.checks;
        let is_critical = failing(checks).any(|check| check.health == Health::Critical);
        let is_new = kind == Some(Kind::Registered)
            && !is_with_member
            && journal.open(Kind::CheckCritical, &subject).is_none();
        if kind == Some(Kind::Deregistered) {
            self.starting.remove(&subject);
        } else if is_critical && is_new {
            self.starting.insert(subject.clone());
        } else if !is_critical && self.starting.remove(&subject) {
            journal.record_ready(&subject, now);
        }

        let lacks_output = failing(checks).any(|check| check.output.is_empty());
        if kind == Some(Kind::Deregistered) {
            journal.end(&Kind::ILLNESSES, &subject, now, State::Removed);
        } else if kind.is_none() || !lacks_output {
            // A new check is critical until its first result.
            journal.record_checks(&subject, checks, now);
        }
        if failing(checks).next().is_some() {
            self.unsettled.insert(subject, now);
        } else {
            self.unsettled.remove(&subject);
        }
    }

    fn record_stall(&self, since_last_tick: Duration) {
        if since_last_tick >= 2 * TICK {
            self.note_stall(since_last_tick.saturating_sub(TICK), unix_ms());
        }
    }

    /// Records the pauses of the node's thread, which runs the voter. This task can miss them, because
    /// the thread may be starved alone, or between two ticks.
    async fn review_pauses(&mut self, now: u64) {
        let pauses = self.node.counters().await.pauses;
        let has_paused = self
            .pauses
            .replace(pauses)
            .is_some_and(|before| before < pauses);
        let recorded = lock(&self.journal)
            .latest(Kind::Stalled, &self.own)
            .map(|it| it.until);
        let is_recorded =
            recorded.is_some_and(|until| now.abs_diff(until) <= 2 * milliseconds(TICK));
        if has_paused && !is_recorded {
            self.note_stall(NODE_PAUSE_MIN, now);
        }
    }

    fn note_stall(&self, length: Duration, now: u64) {
        let cause = format!(
            "it was paused or starved of CPU for at least {}",
            span(length)
        );
        let began = now.saturating_sub(milliseconds(length));
        let mut journal = lock(&self.journal);
        journal.begin(Kind::Stalled, &self.own, began, cause);
        journal.end(&[Kind::Stalled], &self.own, now, State::Recovered);
    }

    async fn tick(&mut self, count: u64) {
        let now = unix_ms();
        let is_slow_tick = count.is_multiple_of(SLOW_TICKS);
        self.is_loading_slowly = count > 0 && !self.catalog.freshness().is_loaded();
        if is_slow_tick || count < SLOW_TICKS {
            self.review_members(now).await;
            self.review_voters(now).await;
            self.review_fleet(now).await;
            self.is_voter = self.node.groups_as_voter().await > 0;
        }
        if self.is_voter {
            self.review_pauses(now).await;
        }
        self.review_checks(now);
        self.review_freshness(now).await;
        self.review_disk(now);
        self.review_own_voter(now).await;
        if let Some(last_entry) = self
            .undated_crash
            .take_if(|_| self.first_peer.is_some_and(|at| at < now))
        {
            tokio::spawn(boxed(remote::date_crash(
                self.node.clone(),
                Arc::clone(&self.journal),
                last_entry,
            )));
        }

        let journal = lock(&self.journal);
        let is_due = match &journal.unsaved {
            Some(ids) => ids
                .iter()
                .filter_map(|id| journal.entries.get(id))
                .any(|it| is_slow_tick || it.count <= REPEATS_MAX),
            None => is_slow_tick,
        };
        if let Some(writer) = self.writer.as_ref().filter(|_| is_due) {
            writer.save_soon();
        }
    }

    /// Catches up with the changes that happened while this agent was down, or that it has missed.
    async fn review_members(&mut self, now: u64) {
        let node = &self.node;
        let stats = node.stats().await;
        if stats.live > 1 {
            self.first_peer.get_or_insert(now);
        }
        let absent = lock(&self.journal).open_subjects(&Kind::ABSENCES);
        if absent.is_empty() && stats.failed == 0 {
            return;
        }

        let members = node.members().await;
        let marked = node.unreachable_members().await;
        for subject in absent {
            let found = members.binary_search_by(|it| (*it.name).cmp(&subject.member));
            let state = match found.map(|at| &members[at]) {
                Ok(it)
                    if it.status == Status::Alive
                        && it.state == thane::State::Alive
                        && !marked.contains(&it.name) =>
                {
                    State::Recovered
                }
                Err(_)
                    if self
                        .first_peer
                        .is_some_and(|at| now.abs_diff(at) > FIRST_RESULT) =>
                {
                    State::Removed
                }
                Ok(it) if it.status == Status::Left => State::Removed,
                _ => continue,
            };
            lock(&self.journal).end(&Kind::ABSENCES, &subject, now, state);
        }

        let inherited = node.inherited_failures().await;
        // Entries of a larger outage are merged, and would be added again on each review.
        for member in members
            .iter()
            .filter(|it| it.status == Status::Failed)
            .take(REVIEWED_MAX)
        {
            let age = inherited
                .get(&member.name)
                .copied()
                .unwrap_or_else(|| node.now().since(member.state_since));
            if age > TICK
                && let Some(evidence) = node.evidence(&member.name).await.pop()
            {
                let mut journal = lock(&self.journal);
                journal.member_failed(
                    member,
                    &evidence.cause,
                    now.saturating_sub(milliseconds(age)),
                );
                journal.record_affected(&member.name, &self.catalog.read());
            }
        }
    }

    /// Records the checks of nodes, which have no events, and the instances that events have missed.
    fn review_checks(&mut self, now: u64) {
        let Ok(index) = self.catalog.read_loaded() else {
            return;
        };
        let mut journal = lock(&self.journal);
        self.unsettled.retain(|subject, at| {
            if !index.missing_members().is_empty() && index.node(&subject.member).is_none() {
                // The instance has not been removed: its member has not been reached since the restart.
                *at = now;
            }
            let is_due = now.abs_diff(*at) > FIRST_RESULT;
            if is_due {
                journal.review_checks(subject, &index, *at);
            }
            !is_due
        });

        let changed = index.changed(&services::Subject::Checks);
        let seen = self.checks_seen.replace(changed);
        if seen == Some(changed) {
            return;
        }
        if seen.is_none() {
            let unwell = index
                .instances()
                .filter(|it| failing(&it.service.checks).next().is_some());
            let subjects = unwell
                .map(Subject::instance)
                .chain(journal.open_subjects(&Kind::ILLNESSES));
            self.unsettled
                .extend(subjects.map(|subject| (subject, now)));
        }
        journal.review_causes(&index, seen, now);
        for node in index.nodes().filter(|node| Some(node.changed) > seen) {
            journal.record_checks(&Subject::member(&node.name), &node.checks, now);
            if failing(&node.checks).next().is_some() {
                journal.record_affected(&node.name, &index);
            }
        }
    }

    fn review_disk(&self, now: u64) {
        let fault = faults::data_directory();
        let mut journal = lock(&self.journal);
        match fault {
            Some(cause) => journal.begin(Kind::DiskFailed, &self.own, now, cause),
            None if self.writer.is_some() && !journal.is_persistent => journal.begin(
                Kind::DiskFailed,
                &self.own,
                now,
                "the history cannot be saved",
            ),
            None => _ = journal.end(&[Kind::DiskFailed], &self.own, now, State::Recovered),
        }
    }

    async fn review_own_voter(&self, now: u64) {
        if let Some(cause) = faults::take_voter_failure() {
            return lock(&self.journal).begin(Kind::VoterStopped, &self.own, now, cause);
        }
        if lock(&self.journal)
            .open(Kind::VoterStopped, &self.own)
            .is_none()
        {
            return;
        }

        let node = &self.node;
        let state = match node.voter_status(node.name(), 0, TICK / 4).await {
            Some(status) if status.problem.is_none() => State::Recovered,
            None if node.groups_as_voter().await == 0 => State::Removed,
            _ => return,
        };
        lock(&self.journal).end(&[Kind::VoterStopped], &self.own, now, state);
    }

    async fn review_voters(&self, now: u64) {
        if self.node.last_known_leader().is_some()
            && let Ok(Some(card)) = self.node.authority().await
        {
            let mut voters = card.voters;
            voters.sort_unstable();
            self.record_if_new(Kind::Voters, &Subject::part("", &voters.join(", ")), now);
        }
    }

    async fn review_fleet(&self, now: u64) {
        if self.node.cells().own().is_none() {
            return;
        }
        let lost_for = self.node.line_report().await.fleet_lost_for;
        let freshness = lost_for.map(|age| Freshness::Stale { age });
        self.record_staleness(Kind::FleetLost, &self.own, freshness, "", now);
    }

    fn record_if_new(&self, kind: Kind, subject: &Subject, now: u64) {
        let mut journal = lock(&self.journal);
        let former = journal
            .last_of(kind)
            .and_then(|entry| entry.subjects.last());
        if former != Some(subject) {
            let cause = former.map(|it| format!("previously {}{}", it.member, it.part));
            journal.note(kind, subject, now, cause.unwrap_or_default());
        }
    }

    async fn review_freshness(&mut self, now: u64) {
        let node = &self.node;
        let views = [self.catalog.freshness(), node.topics_freshness()];
        self.record_staleness(
            Kind::CutOff,
            &self.own,
            views.into_iter().max_by_key(|it| it.age()),
            "",
            now,
        );
        let keys = node.consistent_freshness();
        let is_stale = matches!(keys, Some(Freshness::Stale { .. }));
        // The voters may be healthy, so the entry must not send the operator there.
        let cause = if is_stale && node.line_report().await.is_full() {
            "this agent's line was full"
        } else {
            ""
        };
        self.record_staleness(Kind::NoLeader, &Subject::default(), keys, cause, now);

        let ended = node.take_ended_sessions();
        // A voter replays its log before it is current.
        if self.has_replica {
            for session in &ended {
                self.record_session(session, now);
            }
        }
        self.has_replica = match node.consistent_freshness() {
            Some(Freshness::Current) => true,
            Some(Freshness::Stale { .. }) => self.has_replica,
            // A partial replica never replays anything.
            Some(Freshness::Loading | Freshness::Disabled) | None => {
                node.loaded_consistent_parts().is_some()
            }
        };
        if let Some(leader) = node.last_known_leader() {
            self.record_if_new(Kind::Leader, &Subject::member(&leader), now);
        }
    }

    fn record_staleness(
        &self,
        kind: Kind,
        subject: &Subject,
        freshness: Option<Freshness>,
        cause: &str,
        now: u64,
    ) {
        let mut journal = lock(&self.journal);
        match freshness {
            Some(Freshness::Stale { age }) if age > 2 * TICK => {
                journal.begin(kind, subject, now.saturating_sub(milliseconds(age)), cause);
            }
            Some(Freshness::Current) | None => {
                journal.end(&[kind], subject, now, State::Recovered);
            }
            Some(_) => {}
        }
    }

    fn record_session(&self, ended: &EndedSession, now: u64) {
        let session = &ended.session;
        let index = self.catalog.read();
        let mut checks = index.node(&session.member).into_iter().flat_map(|node| {
            node.checks
                .iter()
                .chain(index.on_node(node).flat_map(|it| &it.service.checks))
        });
        let cause = if ended.has_expired {
            format!(
                "its lease of {} was not renewed",
                span(Duration::from_millis(session.lease_ms))
            )
        } else if let Some(check) =
            checks.find(|it| it.health == Health::Critical && session.checks.contains(&it.id))
        {
            format!("its check {} was critical", check.id)
        } else {
            return;
        };
        let subject = Subject::part(&session.member, ended.lock.as_deref().unwrap_or_default());
        lock(&self.journal).note(Kind::SessionLost, &subject, now, cause);
    }
}
