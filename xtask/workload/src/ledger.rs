//! A publisher at each agent for a totally ordered topic. The simulator's checker compares what the
//! members have in the end.

use crate::{agents::Agent, client::TIMEOUT, link::create, name};
use anyhow::Result;
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use thane_sim::check::order::{Heard, Wanted, one_order};
use thane_wire::rpc::Message;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

/// The pause before a member that is missing messages is read again.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// A recovery skips at least this many numbers, and no run publishes as many messages.
const JUMP_MIN: u64 = 1_000_000_000;
/// A member that copies the history waits about 10 s for the numbers that each jump has skipped.
const JUMP_PATIENCE: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub struct Ledger {
    agents: Vec<Agent>,
    publishers: JoinSet<Vec<Wanted>>,
    is_running: Arc<AtomicBool>,
    may_jump: bool,
}

impl Ledger {
    pub async fn start(agents: &[Agent], pause: Duration) -> Result<Self> {
        create(
            &mut agents[0].link().await?,
            &[("keep", "10000000"), ("keep-bytes", "1073741824")],
        )
        .await?;
        let started = Instant::now();
        let is_running = Arc::new(AtomicBool::new(true));
        let publishers = agents
            .iter()
            .map(|agent| publish(agent.clone(), pause, started, Arc::clone(&is_running)))
            .collect();
        Ok(Self {
            agents: agents.to_vec(),
            publishers,
            is_running,
            may_jump: false,
        })
    }

    /// Allows the jumps in the numbers that follow recoveries.
    pub fn allow_jumps(&mut self) {
        self.may_jump = true;
    }

    /// Stops publishing. Returns the number of acknowledged messages, and the violations.
    pub async fn finish(self, patience: Duration) -> (usize, Vec<String>) {
        self.is_running.store(false, Ordering::Relaxed);
        let mut wanted = self.publishers.join_all().await.concat();
        let numbers: Vec<_> = wanted
            .iter()
            .filter_map(|it| it.acknowledged)
            .map(|(_, number)| number)
            .collect();
        let last = numbers.iter().copied().max().unwrap_or_default();
        let is_complete = |heard: &[Heard]| {
            let heard: BTreeSet<_> = heard.iter().map(|message| message.number).collect();
            numbers.iter().all(|number| heard.contains(number))
                && (gaps(heard.range(..=last)).iter()).all(|gap| self.may_jump && is_jump(gap))
        };
        let mut violations = Vec::new();
        if numbers.is_empty() {
            violations.push("no message was acknowledged".to_owned());
        }
        let sorted = BTreeSet::from_iter(&numbers);
        let jumps = gaps(sorted).into_iter().filter(is_jump).count();
        let patience = patience + JUMP_PATIENCE * jumps as u32;
        let deadline = Instant::now() + patience;
        let mut members = BTreeMap::new();
        for agent in &self.agents {
            let mut heard = read(agent, patience).await;
            // A member that has lost its disk may still be copying the history.
            while !heard.as_deref().is_ok_and(is_complete) && Instant::now() < deadline {
                sleep(RETRY_PAUSE).await;
                heard = read(agent, patience).await;
            }
            match heard {
                Ok(heard) => {
                    if !is_complete(&heard) {
                        violations.push(format!(
                            "{} has {} messages, but not all up to number {last}",
                            name(agent.number),
                            heard.len()
                        ));
                    }
                    members.insert(name(agent.number), heard);
                }
                Err(error) => violations.push(format!(
                    "cannot read the topic at {}: {error:#}",
                    name(agent.number)
                )),
            }
        }
        if self.may_jump {
            close_jumps(&mut wanted, &mut members);
        }
        violations.extend(one_order(&wanted, &members));
        (numbers.len(), violations)
    }
}

/// The ranges that these ascending numbers skip, counted from 1.
fn gaps<'a>(numbers: impl IntoIterator<Item = &'a u64>) -> Vec<Range<u64>> {
    let mut next = 1;
    let before = |&number: &u64| std::mem::replace(&mut next, number + 1)..number;
    let ranges = numbers.into_iter().map(before);
    ranges.filter(|range| !range.is_empty()).collect()
}

fn is_jump(gap: &Range<u64>) -> bool {
    gap.end - gap.start >= JUMP_MIN
}

/// Renumbers the messages above each jump, because the checker expects consecutive numbers.
fn close_jumps(wanted: &mut [Wanted], members: &mut BTreeMap<String, Vec<Heard>>) {
    let numbers: BTreeSet<_> = members.values().flatten().map(|it| it.number).collect();
    let jumps: Vec<_> = gaps(&numbers).into_iter().filter(is_jump).collect();
    let heard = members.values_mut().flatten().map(|it| &mut it.number);
    let acknowledged = wanted.iter_mut().filter_map(|it| it.acknowledged.as_mut());
    for number in heard.chain(acknowledged.map(|(_, number)| number)) {
        let below = jumps.iter().filter(|jump| jump.end <= *number);
        *number -= below.map(|jump| jump.end - jump.start).sum::<u64>();
    }
}

/// Publishes one message after another. A message that fails is not retried, and may or may not be
/// in the topic.
async fn publish(
    agent: Agent,
    pause: Duration,
    started: Instant,
    is_running: Arc<AtomicBool>,
) -> Vec<Wanted> {
    let mut wanted = Vec::new();
    let mut connection = None;
    let now = || started.elapsed().as_nanos() as u64;
    while is_running.load(Ordering::Relaxed) {
        sleep(pause).await;
        if connection.is_none() {
            connection = timeout(TIMEOUT, agent.link())
                .await
                .ok()
                .and_then(Result::ok);
        }
        let Some(link) = &mut connection else {
            continue;
        };
        let text = format!("{}.{}", agent.number, wanted.len());
        let since = now();
        let number = timeout(TIMEOUT, link.publish(vec![text.clone().into()]))
            .await
            .ok()
            .and_then(Result::ok);
        if number.is_none() {
            connection = None;
        }
        wanted.push(Wanted {
            text,
            since,
            acknowledged: number.map(|number| (now(), number)),
        });
    }
    wanted
}

async fn read(agent: &Agent, patience: Duration) -> Result<Vec<Heard>> {
    let messages = timeout(patience, async { agent.link().await?.read_all().await }).await??;
    let heard = |message: Message| {
        let text = String::from_utf8_lossy(&message.payload?).into_owned();
        Some(Heard {
            number: message.number,
            time: message.time,
            text,
        })
    };
    Ok(messages.into_iter().filter_map(heard).collect())
}
