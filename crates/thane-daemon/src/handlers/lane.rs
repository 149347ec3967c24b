//! A lane: an ordered queue of events, and the scripts that run for them.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use thane::sync::lock;
use thane::task::boxed;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{interval_at, sleep};
use tracing::{error, warn};

use super::invoke::{self, Run};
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
    queue: mpsc::UnboundedSender<Arc<AgentEvent>>,
    load: Arc<Load>,
    metrics: Option<Metrics>,
    drops: Mutex<Trouble>,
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
    /// Starts a lane for `specs`. It begins running scripts once the `earlier` lanes that must
    /// precede it have finished.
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
        let before: Vec<_> = earlier
            .iter()
            .filter(|mark| mark.comes_before(&specs))
            .cloned()
            .collect();
        tasks.spawn(boxed(async move {
            for mark in before {
                mark.over().await;
            }
            runner.run(events).await;
            drop(working);
        }));
        let mark = Mark {
            specs: Arc::clone(&specs),
            at_work,
        };
        (
            Self {
                specs,
                queue,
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

    /// Queues an event if any handler in this lane wants it. Does not block.
    pub(super) fn deliver(&self, event: &Arc<AgentEvent>) {
        if !self.specs.iter().any(|spec| spec.wants(event)) {
            return;
        }
        let waiting = self.load.of(event);
        // This check can race, but few tasks deliver events, so the limit is exceeded only
        // slightly.
        if waiting.load(Ordering::Relaxed) >= LANE_EVENTS_MAX {
            self.count_drop(event);
            return;
        }
        waiting.fetch_add(1, Ordering::Relaxed);
        // A lane closes only when the agent exits, and its events are then discarded.
        _ = self.queue.send(Arc::clone(event));
    }

    fn count_drop(&self, event: &AgentEvent) {
        for spec in self.specs.iter().filter(|spec| spec.wants(event)) {
            drop_counters::HANDLER_EVENTS.count();
            if let Some(metrics) = &self.metrics {
                metrics.handler_dropped(&spec.script);
            }
        }
        let mut drops = lock(&self.drops);
        if let Some(count) = drops.count(Instant::now()) {
            let running = lock(&self.load.running).clone();
            let script = running.unwrap_or_else(|| Arc::clone(&self.specs[0].script));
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
    /// Maximum run time of a script. A reload may change it.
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
                // Each filter counts as a separate handler: an event that matches two runs the
                // script twice, as in Serf.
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
        *lock(&self.load.running) = Some(Arc::clone(script));
        let start = Instant::now();
        let ended = {
            let run = invoke::run(
                script,
                event,
                spec.payload,
                self.node.name(),
                &own_tags,
                limit,
            );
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
            Some(Run::Over) => {}
            Some(Run::OutOfTime) => self.count_kill(script, limit),
            None => warn!(
                target: "agent",
                "Script '{script}' started before event_handler_timeout was set; it keeps running, \
                 but no longer blocks other events"
            ),
        }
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

/// Waits until a limit is set, and then until it expires.
async fn out_of_new_time(mut limit: watch::Receiver<Option<Duration>>) {
    let set = limit.wait_for(Option::is_some).await.map(|limit| *limit);
    match set {
        Ok(Some(limit)) => sleep(limit).await,
        // The agent is exiting.
        _ => std::future::pending().await,
    }
}
