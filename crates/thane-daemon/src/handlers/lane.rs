//! A lane: an ordered queue of events, and the scripts that run for them.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use thane::sync::lock;
use thane::task::boxed;
use thane_term::format::one_line;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{interval_at, sleep};
use tracing::{error, warn};

use super::handler::{Handler, HandlerId};
use super::invoke::{self, Run};
use super::progress::{Progress, Ticket, Turn};
use super::{HandlerSpec, OWN_LANE};
use crate::drop_counters::{self, NOTICE_INTERVAL, NoticeLimit};
use crate::events::event::AgentEvent;
use crate::events::hub::Timing;
use crate::faults;
use crate::metrics::Metrics;
use crate::operations::Agent;

/// Maximum number of membership events queued in a lane, and separately of other events. Any more
/// are dropped and counted.
const LANE_EVENTS_MAX: usize = 4096;

/// A queue of events that are waiting for their scripts.
#[derive(Debug)]
pub(super) struct Lane {
    /// In configuration order.
    specs: Arc<[HandlerSpec]>,
    handlers: Arc<[Handler]>,
    queue: mpsc::UnboundedSender<Job>,
    progress: Option<Arc<Progress>>,
    load: Arc<Load>,
    metrics: Option<Metrics>,
    drops: Mutex<Trouble>,
}

/// An event, and the handlers that run for it.
#[derive(Debug)]
struct Job {
    event: Arc<AgentEvent>,
    /// Each handler's index in the lane, with a ticket if the run survives a restart.
    runs: Vec<(usize, Option<Ticket>)>,
}

/// A handle that lets the lanes of a later configuration wait for this lane.
#[derive(Debug, Clone)]
pub(super) struct Mark {
    specs: Arc<[HandlerSpec]>,
    /// Closed when the lane's last script has finished.
    at_work: watch::Receiver<()>,
}

/// The load on a lane. Membership events are counted separately, so that a flood of user events
/// cannot crowd them out.
#[derive(Debug, Default)]
struct Load {
    members: AtomicUsize,
    others: AtomicUsize,
    /// The script that is currently running.
    running: Mutex<Option<Arc<str>>>,
}

/// A recurring problem whose log messages are rate-limited.
#[derive(Debug, Default)]
struct Trouble {
    count: u64,
    notices: NoticeLimit,
}

impl Trouble {
    /// Counts an occurrence, and returns the total if it is time to log again.
    fn count(&mut self, now: Instant) -> Option<u64> {
        self.count += 1;
        self.notices.is_due(now).then_some(self.count)
    }
}

impl Load {
    fn of(&self, event: &AgentEvent) -> &AtomicUsize {
        match event {
            AgentEvent::Members { .. } => &self.members,
            AgentEvent::User(_)
            | AgentEvent::Query(_)
            | AgentEvent::Message(_)
            | AgentEvent::Key(_) => &self.others,
        }
    }

    fn waiting(&self) -> usize {
        self.members.load(Ordering::Relaxed) + self.others.load(Ordering::Relaxed)
    }
}

impl Mark {
    pub(super) fn is_at_work(&self) -> bool {
        self.at_work.has_changed().is_ok()
    }

    async fn over(mut self) {
        while self.at_work.changed().await.is_ok() {}
    }

    /// Whether a new lane for `specs` must wait for this one to finish, because their order would
    /// be observable.
    fn comes_before(&self, specs: &[HandlerSpec]) -> bool {
        let is_shared = |specs: &[HandlerSpec]| specs.iter().any(HandlerSpec::shares_lane);
        let old = is_shared(&self.specs);
        let new = is_shared(specs);
        (old && new)
            || self.specs.iter().any(|before| {
                specs.iter().any(|after| {
                    let meet = || {
                        before
                            .filters
                            .iter()
                            .any(|a| after.filters.iter().any(|b| a.meets(b)))
                    };
                    before.script == after.script || (!old && !new && meet())
                })
            })
    }
}

impl Lane {
    /// Starts a lane for `specs` and their `handlers`. It begins running scripts once the `earlier`
    /// lanes that must precede it have finished.
    pub(super) fn start(
        specs: Vec<HandlerSpec>,
        handlers: Arc<[Handler]>,
        earlier: &[Mark],
        limit: watch::Receiver<Option<Duration>>,
        progress: Option<Arc<Progress>>,
        agent: &Agent,
        tasks: &mut JoinSet<()>,
    ) -> (Self, Mark) {
        let specs: Arc<[HandlerSpec]> = specs.into();
        let (queue, jobs) = mpsc::unbounded_channel();
        let (working, at_work) = watch::channel(());
        let load = Arc::new(Load::default());
        let runner = Runner {
            specs: Arc::clone(&specs),
            handlers: Arc::clone(&handlers),
            progress: progress.clone(),
            limit,
            node: agent.node.clone(),
            metrics: agent.metrics.clone(),
            load: Arc::clone(&load),
            kills: Trouble::default(),
        };
        let before: Vec<_> = earlier
            .iter()
            .filter(|mark| mark.comes_before(&specs))
            .cloned()
            .collect();
        tasks.spawn(boxed(async move {
            for mark in before {
                mark.over().await;
            }
            runner.run(jobs).await;
            drop(working);
        }));
        let mark = Mark {
            specs: Arc::clone(&specs),
            at_work,
        };
        (
            Self {
                specs,
                handlers,
                queue,
                progress,
                load,
                metrics: agent.metrics.clone(),
                drops: Mutex::default(),
            },
            mark,
        )
    }

    /// When the lane receives events. All its handlers have the same timing.
    pub(super) fn timing(&self) -> Timing {
        self.specs[0].timing
    }

    pub(super) fn handlers(&self) -> &[Handler] {
        &self.handlers
    }

    pub(super) fn has(&self, id: HandlerId) -> bool {
        self.handlers.iter().any(|handler| handler.id == id)
    }

    /// Returns the handlers that must run for an event, with their indexes.
    fn takers(&self, event: &AgentEvent) -> impl Iterator<Item = (usize, &Handler)> {
        let is_known = move |handler: &Handler| match (&self.progress, event) {
            (Some(progress), AgentEvent::User(event)) => progress.has_received(handler.id, event),
            _ => false,
        };
        let all = self.handlers.iter().enumerate();
        all.filter(move |(_, handler)| event.passes(&handler.filter) && !is_known(handler))
    }

    /// Saves an event that the coalescer will hold before it is delivered to this lane.
    pub(super) fn expect(&self, event: &AgentEvent) {
        if let (Some(progress), AgentEvent::User(user)) = (&self.progress, event)
            && user.coalesce
        {
            for (_, handler) in self.takers(event) {
                progress.hold(handler.id, user);
            }
        }
    }

    /// Queues an event if any handler in this lane wants it. Does not block.
    pub(super) fn deliver(&self, event: &Arc<AgentEvent>) {
        let takers: Vec<_> = self.takers(event).collect();
        if takers.is_empty() {
            return;
        }
        // This check can race, but few tasks deliver events, so the limit is exceeded only
        // slightly.
        if self.load.of(event).load(Ordering::Relaxed) >= LANE_EVENTS_MAX {
            self.count_drop(event);
            return;
        }
        let ticket = |handler: &Handler| self.progress.as_ref()?.queue(handler.id, event);
        let runs = takers
            .into_iter()
            .map(|(index, handler)| (index, ticket(handler)))
            .collect();
        self.send(Arc::clone(event), runs);
    }

    /// Queues a run of one handler even if the lane is full, so the caller must limit their number.
    pub(super) fn push(&self, id: HandlerId, event: AgentEvent, ticket: Option<Ticket>) {
        if let Some(index) = self.handlers.iter().position(|handler| handler.id == id) {
            self.send(Arc::new(event), vec![(index, ticket)]);
        }
    }

    pub(super) fn specs(&self) -> &[HandlerSpec] {
        &self.specs
    }

    fn send(&self, event: Arc<AgentEvent>, runs: Vec<(usize, Option<Ticket>)>) {
        self.load.of(&event).fetch_add(1, Ordering::Relaxed);
        // A lane closes only when the agent exits.
        _ = self.queue.send(Job { event, runs });
    }

    fn count_drop(&self, event: &AgentEvent) {
        let wants = |spec: &&HandlerSpec| spec.filters.iter().any(|filter| event.passes(filter));
        for spec in self.specs.iter().filter(wants) {
            drop_counters::HANDLER_EVENTS.count();
            if let Some(metrics) = &self.metrics {
                metrics.handler_dropped(&spec.name);
            }
        }
        let mut drops = lock(&self.drops);
        if let Some(count) = drops.count(Instant::now()) {
            let running = lock(&self.load.running).clone();
            let script = running.unwrap_or_else(|| Arc::clone(&self.specs[0].name));
            let remedy = remedy(&self.specs);
            warn!(
                target: "agent",
                "Script '{script}' is too slow: {LANE_EVENTS_MAX} events are queued and {count} \
                 were dropped so far; {remedy}"
            );
        }
    }
}

/// Returns advice for when one of these scripts is blocking later events.
fn remedy(specs: &[HandlerSpec]) -> String {
    let ends = "set event_handler_timeout to kill scripts that hang";
    if specs.len() > 1 {
        format!(
            "{ends}, or add '{OWN_LANE}' to this script's filters so that it does not block other \
             scripts"
        )
    } else {
        ends.to_owned()
    }
}

/// Runs a lane's scripts, one event at a time.
struct Runner {
    specs: Arc<[HandlerSpec]>,
    handlers: Arc<[Handler]>,
    progress: Option<Arc<Progress>>,
    /// Maximum run time of a script. A reload may change it.
    limit: watch::Receiver<Option<Duration>>,
    node: thane::Node,
    metrics: Option<Metrics>,
    load: Arc<Load>,
    kills: Trouble,
}

impl Runner {
    async fn run(mut self, mut jobs: mpsc::UnboundedReceiver<Job>) {
        let handlers = Arc::clone(&self.handlers);
        while let Some(Job { event, runs }) = jobs.recv().await {
            self.load.of(&event).fetch_sub(1, Ordering::Relaxed);
            let mut is_handled = true;
            for (index, ticket) in runs {
                let handler = &handlers[index];
                match self.progress.clone().zip(ticket) {
                    Some((progress, ticket)) => {
                        is_handled &= self.run_saved(handler, &event, &progress, ticket).await;
                    }
                    None => _ = self.run_script(handler, &event).await,
                }
            }
            match &*event {
                AgentEvent::Key(change) if is_handled => change.handler_ran(),
                AgentEvent::Key(change) => change.defer(),
                _ => {}
            }
        }
    }

    /// Runs a script and records its progress. Returns false if the run is left for the next start.
    async fn run_saved(
        &mut self,
        handler: &Handler,
        event: &AgentEvent,
        progress: &Progress,
        ticket: Ticket,
    ) -> bool {
        let script = &handler.name;
        match progress.begin(&ticket).await {
            Turn::Run => {}
            Turn::Repeat => {
                warn!(target: "agent", "Script '{script}' was interrupted while it handled {}; running it once more", name(event));
            }
            Turn::GiveUp(reason) => {
                self.report_abandoned(script, event, reason);
                progress.give_up(ticket);
                return true;
            }
            Turn::Defer => return false,
        }
        if let Some(Run::Failed { by_signal }) = self.run_script(handler, event).await
            && progress.was_interrupted(by_signal).await
        {
            return false;
        }
        progress.finish(ticket);
        true
    }

    /// Returns `None` if the script is still running, but no longer blocks the lane.
    async fn run_script(&mut self, handler: &Handler, event: &AgentEvent) -> Option<Run> {
        let script = &handler.name;
        let own_tags = self.node.tags().await;
        let limit = *self.limit.borrow_and_update();
        *lock(&self.load.running) = Some(Arc::clone(script));
        let start = Instant::now();
        let ended = {
            let run = invoke::run(handler, event, self.node.name(), &own_tags, limit);
            let too_late = out_of_new_time(self.limit.clone());
            tokio::pin!(run, too_late);
            let mut looks = interval_at((start + NOTICE_INTERVAL).into(), NOTICE_INTERVAL);
            loop {
                tokio::select! {
                    ended = &mut run => break Some(ended),
                    _ = looks.tick() => self.warn_of_delay(script, start.elapsed()),
                    () = &mut too_late, if limit.is_none() => break None,
                }
            }
        };
        *lock(&self.load.running) = None;
        if let Some(metrics) = &self.metrics {
            metrics.handler_ran(script, start.elapsed());
        }
        match ended {
            Some(Run::Succeeded | Run::Failed { .. }) => {}
            Some(Run::OutOfTime) => self.count_kill(script, limit),
            None => warn!(
                target: "agent",
                "Script '{script}' started before event_handler_timeout was set; it keeps running, \
                 but no longer blocks other events"
            ),
        }
        ended
    }

    fn report_abandoned(&self, script: &str, event: &AgentEvent, reason: &str) {
        if let Some(metrics) = &self.metrics {
            metrics.handler_abandoned(script);
        }
        let what = format!("its run for {} {reason}", name(event));
        error!(target: "agent", "Script '{script}' did not finish: {what}. It is not repeated again, so check its result");
        faults::script_failed(script, what, String::new());
    }

    fn warn_of_delay(&self, script: &str, since: Duration) {
        let waiting = self.load.waiting();
        if waiting > 0 {
            let seconds = since.as_secs();
            let remedy = remedy(&self.specs);
            warn!(target: "agent", "Script '{script}' has been running for {seconds}s and {waiting} events are \
                 queued; {remedy}");
        }
    }

    fn count_kill(&mut self, script: &str, limit: Option<Duration>) {
        if let Some(metrics) = &self.metrics {
            metrics.handler_killed(script);
        }
        let ended = limit.map_or_else(String::new, |limit| {
            format!("it was killed after {limit:?}")
        });
        faults::script_failed(script, ended, String::new());
        if let (Some(count), Some(limit)) = (self.kills.count(Instant::now()), limit) {
            error!(target: "agent", "Script '{script}' was killed after {limit:?}, {count} times so far");
        }
    }
}

/// Names an event precisely enough for an operator to find it.
fn name(event: &AgentEvent) -> String {
    one_line(&match event {
        AgentEvent::User(user) => format!("event '{}' (Lamport time {})", user.name, user.ltime),
        AgentEvent::Message(message) => {
            format!("message {} of topic '{}'", message.id(), message.topic)
        }
        AgentEvent::Key(change) => format!("key '{}'", change.key),
        AgentEvent::Members { .. } | AgentEvent::Query(_) => event.describe(),
    })
    .into_owned()
}

/// Waits until a limit is set, and then until it expires.
async fn out_of_new_time(mut limit: watch::Receiver<Option<Duration>>) {
    let set = limit.wait_for(Option::is_some).await.map(|limit| *limit);
    match set {
        Ok(Some(limit)) => sleep(limit).await,
        // The agent is exiting.
        _ => std::future::pending().await,
    }
}
