//! A lane: events in order, and the scripts that they run.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{interval_at, sleep};
use tracing::{error, warn};

use super::invoke::{self, Run};
use super::{HandlerSpec, OWN_LANE};
use crate::api::Agent;
use crate::events::event::AgentEvent;
use crate::losses::{self, NOTICE_INTERVAL, NoticeLimit};
use crate::metrics::Metrics;
use crate::troubles;

/// Events of members that wait in one lane, and as many others. Further ones are dropped and counted.
const LANE_EVENTS_MAX: usize = 4096;

/// Where events wait for their scripts.
#[derive(Debug)]
pub(super) struct Lane {
    /// In the order of the configuration.
    specs: Arc<[HandlerSpec]>,
    queue: mpsc::UnboundedSender<Arc<AgentEvent>>,
    load: Arc<Load>,
    metrics: Option<Metrics>,
    drops: Mutex<Trouble>,
}

/// The part of a lane that a later configuration uses.
#[derive(Debug, Clone)]
pub(super) struct Mark {
    specs: Arc<[HandlerSpec]>,
    /// Closed when its last script has ended.
    at_work: watch::Receiver<()>,
}

/// The queue of a lane. A flood of user events leaves room for membership events.
#[derive(Debug, Default)]
struct Load {
    members: AtomicUsize,
    others: AtomicUsize,
    /// The script that runs.
    running: Mutex<Option<Arc<str>>>,
}

/// A repeated problem that is logged rarely.
#[derive(Debug, Default)]
struct Trouble {
    count: u64,
    notices: NoticeLimit,
}

impl Trouble {
    /// Counts an occurrence. Returns their number, if it is time to log it.
    fn count(&mut self, now: Instant) -> Option<u64> {
        self.count += 1;
        self.notices.is_due(now).then_some(self.count)
    }
}

impl Load {
    fn of(&self, event: &AgentEvent) -> &AtomicUsize {
        match event {
            AgentEvent::Members { .. } => &self.members,
            AgentEvent::User(_) | AgentEvent::Query(_) | AgentEvent::Message(_) | AgentEvent::Key(_) => {
                &self.others
            }
        }
    }

    fn waiting(&self) -> usize {
        self.members.load(Ordering::Relaxed) + self.others.load(Ordering::Relaxed)
    }

    fn running(&self) -> MutexGuard<'_, Option<Arc<str>>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Mark {
    pub(super) fn is_at_work(&self) -> bool {
        self.at_work.has_changed().is_ok()
    }

    async fn over(mut self) {
        while self.at_work.changed().await.is_ok() {}
    }

    /// Whether a lane for these handlers must wait until this one is done, since the order would be visible.
    fn comes_before(&self, specs: &[HandlerSpec]) -> bool {
        let is_shared = |specs: &[HandlerSpec]| specs.iter().any(HandlerSpec::shares_lane);
        let (old, new) = (is_shared(&self.specs), is_shared(specs));
        (old && new)
            || self.specs.iter().any(|before| {
                specs.iter().any(|after| {
                    let meet = || before.filters.iter().any(|a| after.filters.iter().any(|b| a.meets(b)));
                    before.script == after.script || (!old && !new && meet())
                })
            })
    }
}

impl Lane {
    /// Starts a lane for these. It begins when those of the earlier ones are done that come before it.
    pub(super) fn start(
        specs: Vec<HandlerSpec>,
        earlier: &[Mark],
        limit: watch::Receiver<Option<Duration>>,
        agent: &Agent,
        tasks: &mut JoinSet<()>,
    ) -> (Self, Mark) {
        let specs: Arc<[HandlerSpec]> = specs.into();
        let (queue, events) = mpsc::unbounded_channel();
        let (working, at_work) = watch::channel(());
        let load = Arc::new(Load::default());
        let runner = Runner {
            specs: Arc::clone(&specs),
            limit,
            node: agent.node.clone(),
            metrics: agent.metrics.clone(),
            load: Arc::clone(&load),
            kills: Trouble::default(),
        };
        let before: Vec<Mark> = earlier.iter().filter(|mark| mark.comes_before(&specs)).cloned().collect();
        tasks.spawn(async move {
            for mark in before {
                mark.over().await;
            }
            runner.run(events).await;
            drop(working);
        });
        let mark = Mark { specs: Arc::clone(&specs), at_work };
        (Self { specs, queue, load, metrics: agent.metrics.clone(), drops: Mutex::default() }, mark)
    }

    /// Adds an event if a handler of this lane takes it, without waiting.
    pub(super) fn deliver(&self, event: &Arc<AgentEvent>) {
        if !self.specs.iter().any(|spec| spec.wants(event)) {
            return;
        }
        let waiting = self.load.of(event);
        // Few tasks deliver, so it is exceeded by few.
        if waiting.load(Ordering::Relaxed) >= LANE_EVENTS_MAX {
            self.count_drop(event);
            return;
        }
        waiting.fetch_add(1, Ordering::Relaxed);
        // A lane that is closed ends with the agent, and its events with it.
        _ = self.queue.send(Arc::clone(event));
    }

    fn count_drop(&self, event: &AgentEvent) {
        for spec in self.specs.iter().filter(|spec| spec.wants(event)) {
            losses::HANDLER_EVENTS.count();
            if let Some(metrics) = &self.metrics {
                metrics.handler_dropped(&spec.script);
            }
        }
        let mut drops = self.drops.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(count) = drops.count(Instant::now()) {
            let running = self.load.running().clone();
            let script = running.unwrap_or_else(|| Arc::clone(&self.specs[0].script));
            let remedy = remedy(&self.specs);
            warn!(
                target: "agent",
                "Script '{script}' is too slow: {LANE_EVENTS_MAX} events wait for it and {count} were dropped so far; {remedy}"
            );
        }
    }
}

/// The remedy for a script of these that blocks later events.
fn remedy(specs: &[HandlerSpec]) -> String {
    let ends = "event_handler_timeout ends scripts that hang";
    if specs.len() > 1 {
        format!("{ends}, and with '{OWN_LANE}' among its filters it holds up no other")
    } else {
        ends.to_owned()
    }
}

/// Runs the scripts of a lane for one event after the other.
struct Runner {
    specs: Arc<[HandlerSpec]>,
    /// How long a script may run; a reload may change it.
    limit: watch::Receiver<Option<Duration>>,
    node: thane::Node,
    metrics: Option<Metrics>,
    load: Arc<Load>,
    kills: Trouble,
}

impl Runner {
    async fn run(mut self, mut events: mpsc::UnboundedReceiver<Arc<AgentEvent>>) {
        let specs = Arc::clone(&self.specs);
        while let Some(event) = events.recv().await {
            self.load.of(&event).fetch_sub(1, Ordering::Relaxed);
            for spec in &*specs {
                // Each filter is a handler of its own: an event that passes two runs the script twice, as in Serf.
                for _match in spec.filters.iter().filter(|filter| event.passes(filter)) {
                    self.run_script(spec, &event).await;
                }
            }
            if let AgentEvent::Key(change) = &*event {
                change.handler_ran();
            }
        }
    }

    async fn run_script(&mut self, spec: &HandlerSpec, event: &AgentEvent) {
        let script = &spec.script;
        let own_tags = self.node.tags().await;
        let limit = *self.limit.borrow_and_update();
        *self.load.running() = Some(Arc::clone(script));
        let start = Instant::now();
        let ended = {
            let run = invoke::run(script, event, spec.payload, self.node.name(), &own_tags, limit);
            let too_late = out_of_new_time(self.limit.clone());
            tokio::pin!(run, too_late);
            let mut looks = interval_at((start + NOTICE_INTERVAL).into(), NOTICE_INTERVAL);
            loop {
                tokio::select! {
                    ended = &mut run => break Some(ended),
                    _ = looks.tick() => self.tell_of_delay(script, start.elapsed()),
                    () = &mut too_late, if limit.is_none() => break None,
                }
            }
        };
        *self.load.running() = None;
        if let Some(metrics) = &self.metrics {
            metrics.handler_ran(script, start.elapsed());
        }
        match ended {
            Some(Run::Over) => {}
            Some(Run::OutOfTime) => self.count_kill(script, limit),
            None => warn!(
                target: "agent",
                "Script '{script}' began before event_handler_timeout was set; it goes on, and no event waits for it any longer"
            ),
        }
    }

    fn tell_of_delay(&self, script: &str, since: Duration) {
        let waiting = self.load.waiting();
        if waiting > 0 {
            let (seconds, remedy) = (since.as_secs(), remedy(&self.specs));
            warn!(target: "agent", "Script '{script}' has run for {seconds}s and {waiting} events wait for it; {remedy}");
        }
    }

    fn count_kill(&mut self, script: &str, limit: Option<Duration>) {
        if let Some(metrics) = &self.metrics {
            metrics.handler_killed(script);
        }
        let ended = limit.map_or_else(String::new, |limit| format!("it was ended after {limit:?}"));
        troubles::script_failed(script, ended, String::new());
        if let (Some(count), Some(limit)) = (self.kills.count(Instant::now()), limit) {
            error!(target: "agent", "Script '{script}' was ended after {limit:?}, {count} times so far");
        }
    }
}

/// Waits until a limit is set, and then for as long as it allows.
async fn out_of_new_time(mut limit: watch::Receiver<Option<Duration>>) {
    let set = limit.wait_for(Option::is_some).await.map(|limit| *limit);
    match set {
        Ok(Some(limit)) => sleep(limit).await,
        // The agent ends.
        _ => std::future::pending().await,
    }
}
