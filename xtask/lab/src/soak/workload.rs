//! The visits of short-lived members, and the jobs that run on the permanent agents meanwhile.

use super::{
    agent::{Agent, PATIENCE, Site, wait_for},
    ledger::{Receipt, Tally},
};
use crate::order::TOKEN;
use anyhow::{Result, ensure};
use http::Method;
use serde_json::json;
use std::{
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

pub(super) const PLAIN: &str = "plain";
pub(super) const ORDERED: &str = "ordered";
/// The counter to which each visitor adds 1.
pub(super) const COUNTER: &str = "kv/visits";
/// The routes of the store and of the consistent keys.
pub(super) const SPACES: [&str; 2] = ["kv", "consistent"];
/// The prefix of the keys that visitors leave behind, and of those that they delete again.
pub(super) const KEPT: &str = "soak/kept/";
pub(super) const DELETED: &str = "soak/deleted/";

/// Maximum number of visitors that run concurrently.
const LANES: u32 = 4;
const BACKUP_INTERVAL: Duration = Duration::from_secs(6);
const LOCK_INTERVAL: Duration = Duration::from_secs(1);
const TOPIC_INTERVAL: Duration = Duration::from_secs(1);

/// How a visit ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Leaves,
    /// The visitor is killed once a voter has its writes, and loses its disk.
    Dies,
    /// The visitor is killed right after its last write. It returns with its disk in the next
    /// round, after it has been reaped.
    Returns,
}

impl Fate {
    const fn of(visitor: u32) -> Self {
        match visitor % 10 {
            0 => Self::Returns,
            1 | 4 | 7 => Self::Dies,
            _ => Self::Leaves,
        }
    }
}

#[derive(Debug)]
pub(super) struct Workload<'a> {
    site: &'a Site,
    tally: &'a Tally,
    /// The time between two visits.
    pace: Duration,
    visitors: AtomicU32,
    topics: AtomicU32,
    last_fence: AtomicU64,
    /// The visitors that return in the next round.
    away: Vec<u32>,
}

impl<'a> Workload<'a> {
    pub(super) fn new(site: &'a Site, tally: &'a Tally, pace: Duration) -> Self {
        let (visitors, topics, last_fence) = Default::default();
        Self {
            site,
            tally,
            pace,
            visitors,
            topics,
            last_fence,
            away: Vec::new(),
        }
    }

    /// Brings back the visitors that are away, and runs everything else for this long.
    pub(super) fn run(&mut self, agents: &[Agent], duration: Duration) -> Vec<Receipt> {
        let returning = std::mem::take(&mut self.away);
        let this = &*self;
        let tally = self.tally;
        let until = Instant::now() + duration;
        let receipts = Mutex::new(Vec::new());
        let record = |number, receipt| {
            receipts
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .push((number, receipt));
        };
        let at = |turn: usize| &agents[turn % agents.len()];
        thread::scope(|scope| {
            for lane in 0..LANES {
                let record = &record;
                scope.spawn(move || {
                    thread::sleep((this.pace * lane).min(duration));
                    repeat(until, this.pace * LANES, |turn| {
                        let number = this.visitors.fetch_add(1, Ordering::Relaxed);
                        let receipt = tally.request("visit", || this.visit(number, at(turn)));
                        record(number, receipt.unwrap_or(Receipt::InDoubt));
                    });
                });
            }
            scope.spawn(|| repeat(until, BACKUP_INTERVAL, |turn| this.back_up(at(turn))));
            scope.spawn(|| repeat(until, LOCK_INTERVAL, |turn| this.take_lock(at(turn))));
            scope.spawn(|| {
                repeat(until, TOPIC_INTERVAL, |turn| {
                    _ = tally.request("topic", || this.replace_topic(at(turn)));
                });
            });
            for number in returning {
                if let Some(name) = tally.request("return", || this.come_back(number, &agents[0])) {
                    record(number, Receipt::Returned(name));
                }
            }
        });
        let receipts = receipts
            .into_inner()
            .unwrap_or_else(PoisonError::into_inner);
        self.away = receipts
            .iter()
            .filter(|(_, it)| *it == Receipt::Away)
            .map(|(number, _)| *number)
            .collect();
        receipts.into_iter().map(|(_, receipt)| receipt).collect()
    }

    /// A visitor whose visit fails keeps its log.
    fn visit(&self, number: u32, witness: &Agent) -> Result<Receipt> {
        let visitor = self.site.start_visitor(number)?;
        let name = visitor.name.clone();
        wait_until_loaded(&visitor)?;
        let key = self.site.operator.key_flag();
        let token = self.site.run(
            witness,
            TOKEN,
            &[
                "acl",
                "token",
                "create",
                &key,
                "-policy=discovery",
                "-ttl=2m",
                &name,
            ],
        )?;
        wait_for(PATIENCE, || self.site.run(&visitor, &token, &["members"]))?;
        let service = json!({"Name": "job", "ID": name, "Port": 80}).to_string();
        visitor.http(Method::PUT, "/v1/agent/service/register", &service)?;
        visitor.api(Method::POST, &format!("topics/{ORDERED}/messages"), &name)?;
        for space in SPACES {
            visitor.api(Method::PUT, &format!("{space}/{DELETED}{name}"), &name)?;
            visitor.api(Method::DELETE, &format!("{space}/{DELETED}{name}"), "")?;
            visitor.api(Method::PUT, &format!("{space}/{KEPT}{name}"), &name)?;
        }
        visitor.api(Method::POST, COUNTER, "")?;
        visitor.api(Method::POST, &format!("topics/{PLAIN}/messages"), &name)?;
        match Fate::of(number) {
            Fate::Returns => return Ok(Receipt::Away),
            Fate::Leaves => _ = visitor.api(Method::POST, "leave", "")?,
            Fate::Dies => wait_until_replicated(&visitor, witness),
        }
        visitor.discard()?;
        Ok(Receipt::Done(name))
    }

    fn come_back(&self, number: u32, witness: &Agent) -> Result<String> {
        let visitor = self.site.start_visitor(number)?;
        let name = visitor.name.clone();
        wait_until_loaded(&visitor)?;
        wait_until_replicated(&visitor, witness);
        visitor.api(Method::POST, "leave", "")?;
        visitor.discard()?;
        Ok(name)
    }

    fn back_up(&self, agent: &Agent) {
        let file = self.site.directory.join("backup");
        self.tally.check("backup succeeds", || {
            self.site
                .run(agent, TOKEN, &["backup", "save", &file.to_string_lossy()])
        });
    }

    fn take_lock(&self, agent: &Agent) {
        let command = ["lock", "-wait=30s", "job", "printenv", "THANE_FENCE"];
        let fence = self.tally.request("lock", || {
            Ok(self.site.run(agent, TOKEN, &command)?.parse::<u64>()?)
        });
        let Some(fence) = fence else { return };
        self.tally.check("fencing token increases", || {
            let last = self.last_fence.swap(fence, Ordering::Relaxed);
            ensure!(fence > last, "{fence} follows {last}");
            Ok(())
        });
    }

    /// Creates a topic, publishes to it, and deletes it while the message is still spreading.
    fn replace_topic(&self, agent: &Agent) -> Result<()> {
        let number = self.topics.fetch_add(1, Ordering::Relaxed);
        let topic = format!("topics/batch-{number}");
        let order = if number.is_multiple_of(3) {
            "sender"
        } else {
            "total"
        };
        agent.api(Method::PUT, &format!("{topic}?order={order}"), "")?;
        let published = agent.api(Method::POST, &format!("{topic}/messages"), "work");
        thread::sleep(TOPIC_INTERVAL / 2 * (number % 2));
        agent
            .api(Method::DELETE, &topic, "")
            .and(published)
            .map(drop)
    }
}

/// Waits until a new member has the store, the topics and the consistent keys.
pub(super) fn wait_until_loaded(visitor: &Agent) -> Result<()> {
    let routes = [
        "kv?prefix=none",
        &format!("topics/{PLAIN}"),
        &format!("topics/{ORDERED}"),
        "consistent/ready",
    ];
    routes
        .into_iter()
        .try_for_each(|route| wait_for(PATIENCE, || visitor.api(Method::GET, route, "").map(drop)))
}

/// Gives a visitor time to pass on its writes. If it does not, the ledger reports them as lost.
fn wait_until_replicated(visitor: &Agent, witness: &Agent) {
    let name = &visitor.name;
    _ = wait_for(PATIENCE / 3, || {
        witness.api(Method::GET, &format!("kv/{KEPT}{name}"), "")?;
        // The total proves nothing, because other visitors raise it too. Equal versions mean equal
        // sets of increments.
        let written = visitor.api(Method::GET, COUNTER, "")?;
        let received = witness.api(Method::GET, COUNTER, "")?;
        ensure!(received["version"].is_string() && received["version"] == written["version"]);
        ensure!(super::ledger::messages(witness, PLAIN)?.contains(name));
        Ok(())
    });
}

/// Runs a job at most once per interval, with the number of its turn.
fn repeat(until: Instant, interval: Duration, job: impl Fn(usize)) {
    for turn in (0..).take_while(|_| Instant::now() < until) {
        let next = Instant::now() + interval;
        job(turn);
        thread::sleep(next.min(until).saturating_duration_since(Instant::now()));
    }
}
