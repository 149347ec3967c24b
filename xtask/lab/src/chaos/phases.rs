//! The sequence of faults, and the properties that must hold during and after each.

use super::{
    Wishes,
    network::{self, Fault},
    witness::Witness,
};
use crate::{
    Outcome,
    herd::{Herd, What, failed, joined, name},
};
use anyhow::Result;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

/// Maximum time to converge again. A Serf agent retries only one failed member at a time, twice per
/// minute.
const PATIENCE: Duration = Duration::from_secs(240);
/// How long a member is paused.
const STOPPED: Duration = Duration::from_secs(20);
/// How often agents are polled, and progress is printed, during a fault.
const LOOK_EVERY: Duration = Duration::from_secs(10);
/// One Thane agent and one Serf agent send events. Even-numbered agents run Thane.
const SENDERS: [usize; 2] = [0, 1];

/// The members that may be reported as failed during a phase.
#[derive(Clone, Debug)]
enum MayFail {
    Nobody,
    /// One member is down. If it was paused, it may also briefly consider other members failed.
    Gone(usize),
    /// Members of the other half. The value is the size of the first half.
    OtherHalf(usize),
    /// Any member, because packet loss is so high. The failures are counted.
    Anybody,
}

impl MayFail {
    fn allows(&self, judge: usize, whom: &str, agents: usize) -> bool {
        let Some(whom) = (0..agents).find(|agent| name(*agent) == whom) else {
            return false;
        };
        match self {
            Self::Nobody => false,
            Self::Gone(gone) => whom == *gone,
            Self::OtherHalf(half) => (judge < *half) != (whom < *half),
            Self::Anybody => true,
        }
    }
}

/// The result of a phase.
#[derive(Debug)]
struct Done {
    title: String,
    took: Duration,
    told_failed: usize,
    /// The time from the end of the fault until all agents agreed.
    agreed_after: Option<Duration>,
    wrong: usize,
}

/// The agents, and the results so far.
#[derive(Debug)]
struct Chaos {
    herd: Herd,
    witness: Witness,
    agents: usize,
    events: usize,
    /// The agents that have delivered each event.
    told: BTreeMap<String, BTreeSet<usize>>,
    /// The agents that currently cannot respond.
    stopped: BTreeSet<usize>,
    /// The failures allowed in the current phase.
    may_fail: MayFail,
    told_failed: usize,
    wrong: Vec<String>,
    done: Vec<Done>,
}

pub(super) fn run(serf: &Path, thane: &Path, wishes: &Wishes) -> Result<Outcome> {
    let agents = wishes.agents;
    println!(
        "==> {agents} agents in separate network namespaces; even numbers run Thane, odd numbers \
         run Serf"
    );
    network::build(agents)?;
    let programs: Vec<&Path> = (0..agents)
        .map(|agent| if agent % 2 == 0 { thane } else { serf })
        .collect();
    let logs = (wishes.logs != PathBuf::new()).then_some(wishes.logs.as_path());
    let mut herd = Herd::start(&programs, network::PLACE, logs)?;
    herd.wait_for_all(PATIENCE)?;
    let mut witness = Witness::new(thane);
    for agent in 0..agents {
        witness.begins(&herd, agent)?;
    }
    println!("    membership is complete");
    let mut chaos = Chaos {
        herd,
        witness,
        agents,
        events: 0,
        told: BTreeMap::new(),
        stopped: BTreeSet::new(),
        may_fail: MayFail::Nobody,
        told_failed: 0,
        wrong: Vec::new(),
        done: Vec::new(),
    };
    chaos.all_phases(wishes)?;
    Ok(chaos.report())
}

impl Chaos {
    fn all_phases(&mut self, wishes: &Wishes) -> Result<()> {
        let agents = self.agents;
        let spell = wishes.spell;
        self.phase("no faults", MayFail::Nobody, Self::events_reach_all)?;
        self.phase(
            &format!("20 % of all packets are lost, for {spell:?}"),
            MayFail::Anybody,
            |run| {
                for agent in 0..agents {
                    network::set(agent, Some(&Fault::Loss(20)))?;
                }
                run.events_reach_all()?;
                run.pass(spell)
            },
        )?;
        if network::can_delay()? {
            let title = format!("packets are delayed by 40 ± 20 ms, for {spell:?}");
            self.phase(&title, MayFail::Nobody, |run| run.delay(spell))?;
        } else {
            println!("==> skipping packet delay: this kernel has no netem");
        }
        // Other agents can still reach them, so no member may be declared failed.
        let title = format!(
            "{} cannot reach {}, and {} cannot reach {}, for {spell:?}",
            name(0),
            name(1),
            name(3),
            name(2)
        );
        self.phase(&title, MayFail::Nobody, |run| {
            network::set(0, Some(&Fault::CutTo(vec![1])))?;
            network::set(3, Some(&Fault::CutTo(vec![2])))?;
            run.events_reach_all()?;
            run.pass(spell)
        })?;
        let title = format!("a partition into two halves, for {:?}", wishes.partition);
        self.phase(&title, MayFail::OtherHalf(agents / 2), |run| {
            run.partition(wishes.partition)
        })?;
        for victim in [agents - 2, agents - 1] {
            let title = format!("{} is killed and restarted", name(victim));
            self.phase(&title, MayFail::Gone(victim), |run| run.kill(victim))?;
        }
        for victim in [2, 3] {
            let title = format!("{} is paused for {STOPPED:?}", name(victim));
            self.phase(&title, MayFail::Gone(victim), |run| run.stop(victim))?;
        }
        println!(
            "==> skipping clock steps, which would affect the whole machine; `thane sim` covers \
             clock faults"
        );
        self.phase(
            "no faults, after recovery",
            MayFail::Nobody,
            Self::events_reach_all,
        )
    }

    /// Runs a fault, and then waits for convergence. Violations are printed and recorded.
    fn phase(
        &mut self,
        title: &str,
        may_fail: MayFail,
        fault: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<()> {
        println!("==> {}. {title}", self.done.len() + 1);
        self.look();
        self.may_fail = may_fail;
        self.told_failed = 0;
        let begun = Instant::now();
        let wrong_before = self.wrong.len();
        fault(self)?;
        for agent in 0..self.agents {
            network::set(agent, None)?;
        }
        let agreed_after = self.all_agree()?;
        self.look();
        for agent in self.herd.ended() {
            self.wrong
                .push(format!("{} exited unexpectedly", name(agent)));
        }
        for wrong in &self.wrong[wrong_before..] {
            println!("    WRONG: {wrong}");
        }
        let done = Done {
            title: title.to_owned(),
            took: begun.elapsed(),
            told_failed: self.told_failed,
            agreed_after,
            wrong: self.wrong.len() - wrong_before,
        };
        println!(
            "    all agents agreed {} after the fault ended",
            done.agreed()
        );
        self.done.push(done);
        Ok(())
    }

    // ---- faults ----

    /// Sends one event from a Thane agent and one from a Serf agent. All agents must deliver both.
    fn events_reach_all(&mut self) -> Result<()> {
        for sender in SENDERS {
            let event = self.send_event(sender)?;
            self.event_is_everywhere(&event);
        }
        Ok(())
    }

    fn delay(&mut self, spell: Duration) -> Result<()> {
        for agent in 0..self.agents {
            network::delay(agent, true)?;
        }
        self.events_reach_all()?;
        self.pass(spell)?;
        (0..self.agents).try_for_each(|agent| network::delay(agent, false))
    }

    /// Partitions the cluster into two mixed halves. Events sent in one half must reach the other
    /// after healing.
    fn partition(&mut self, span: Duration) -> Result<()> {
        let (here, there): (Vec<usize>, Vec<usize>) =
            (0..self.agents).partition(|agent| *agent < self.agents / 2);
        for (from, to) in [(&here, &there), (&there, &here)] {
            for agent in from {
                network::set(*agent, Some(&Fault::CutTo(to.clone())))?;
            }
        }
        self.pass(span)?;
        let sent = [self.send_event(0)?, self.send_event(self.agents - 1)?];
        self.pass(Duration::from_secs(5))?;
        for agent in 0..self.agents {
            network::set(agent, None)?;
        }
        for event in sent {
            self.event_is_everywhere(&event);
        }
        Ok(())
    }

    fn kill(&mut self, victim: usize) -> Result<()> {
        let since = Instant::now();
        self.herd.kill(victim);
        self.witness.ends(victim);
        let (first, last) = self
            .herd
            .wait_for_others(victim, &failed(victim), PATIENCE)?;
        let after = |at: Instant| at.duration_since(since).as_secs_f64();
        println!(
            "    detected by the first member after {:.2} s, and by the last after {:.2} s",
            after(first),
            after(last)
        );
        self.look();
        self.herd.revive(victim)?;
        self.witness.begins(&self.herd, victim)?;
        self.herd
            .wait_for_others(victim, &joined(victim), PATIENCE)?;
        Ok(())
    }

    fn stop(&mut self, victim: usize) -> Result<()> {
        self.herd.signal(victim, "STOP")?;
        self.stopped.insert(victim);
        self.pass(STOPPED)?;
        self.stopped.remove(&victim);
        self.herd.signal(victim, "CONT")
    }

    /// Waits for `span`, while periodically polling the agents and printing their state.
    fn pass(&mut self, span: Duration) -> Result<()> {
        let begun = Instant::now();
        loop {
            let left = span.saturating_sub(begun.elapsed());
            if left.is_zero() {
                return Ok(());
            }
            thread::sleep(left.min(LOOK_EVERY));
            let running: Vec<usize> = (0..self.agents)
                .filter(|agent| !self.stopped.contains(agent))
                .collect();
            let alive = self.witness.ask_all(&self.herd, &running)?;
            self.look();
            let least = alive.iter().min().unwrap_or(&0);
            let most = alive.iter().max().unwrap_or(&0);
            println!(
                "    {:3.0} s: agents list {least} to {most} of {} members as alive; {} failures \
                 were reported",
                begun.elapsed().as_secs_f64(),
                self.agents,
                self.told_failed
            );
        }
    }

    // ---- checks ----

    fn send_event(&mut self, sender: usize) -> Result<String> {
        let event = format!("chaos-{}", self.events);
        self.events += 1;
        self.witness.sends(sender, &event);
        self.herd.ask(sender, &["event", &event])?;
        Ok(event)
    }

    /// Waits until every agent has delivered this event.
    fn event_is_everywhere(&mut self, event: &str) {
        let deadline = Instant::now() + PATIENCE;
        loop {
            self.look();
            let told = self.told.get(event).map_or(0, BTreeSet::len);
            if told == self.agents {
                return;
            }
            if Instant::now() > deadline {
                let all = self.agents;
                self.wrong.push(format!(
                    "the event {event} reached only {told} of {all} agents within {PATIENCE:?}"
                ));
                return;
            }
            thread::sleep(Duration::from_millis(100));
        }
    }

    /// Waits until every agent lists all agents as alive, and returns how long that took.
    fn all_agree(&mut self) -> Result<Option<Duration>> {
        let begun = Instant::now();
        let all = (0..self.agents).collect::<Vec<_>>();
        loop {
            let alive = self.witness.ask_all(&self.herd, &all)?;
            let Some(dissenter) = alive.iter().position(|alive| *alive != self.agents) else {
                return Ok(Some(begun.elapsed()));
            };
            if begun.elapsed() > PATIENCE {
                let who = name(dissenter);
                let lists = alive[dissenter];
                let all = self.agents;
                self.wrong.push(format!(
                    "after {PATIENCE:?} {who} lists {lists} of {all} members as alive"
                ));
                return Ok(None);
            }
            thread::sleep(Duration::from_millis(200));
        }
    }

    /// Processes the agents' reports: passes events to the checkers, and checks that each failure
    /// is allowed.
    fn look(&mut self) {
        self.witness.listen();
        for news in self.herd.take_news() {
            match news.what {
                What::Event(event) => _ = self.told.entry(event).or_default().insert(news.agent),
                What::Failed(whom) => {
                    self.told_failed += 1;
                    if !self.may_fail.allows(news.agent, &whom, self.agents) {
                        self.wrong.push(format!(
                            "{} reports that {whom} failed, but it is alive",
                            name(news.agent)
                        ));
                    }
                }
                What::Joined(_) | What::Left(_) | What::OutOfDiscovery(_) => {}
            }
        }
        self.wrong.extend(self.witness.take_wrong());
    }

    fn report(&self) -> Outcome {
        println!(
            "==> checked {} events and agent responses against these rules",
            self.witness.seen()
        );
        for rule in self.witness.rules() {
            println!("    {rule}");
        }
        println!(
            "    every event reaches every member; no live, reachable member is declared failed; \
             all members eventually agree"
        );
        println!(
            "==> {:>6} {:>11} {:>9} {:>6}  phase",
            "took", "told failed", "agreed", "wrong"
        );
        for done in &self.done {
            let took = done.took.as_secs_f64();
            let agreed = done.agreed();
            println!(
                "    {took:5.0}s {:>11} {agreed:>9} {:>6}  {}",
                done.told_failed, done.wrong, done.title
            );
        }
        let held = self.wrong.is_empty();
        println!(
            "==> {} events were sent; {}",
            self.events,
            if held { "held" } else { "DID NOT HOLD" }
        );
        Outcome::held_if(held)
    }
}

impl Done {
    fn agreed(&self) -> String {
        self.agreed_after.map_or("never".into(), |span| {
            format!("{:.1} s", span.as_secs_f64())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unreachable_members_may_be_reported_as_failed() {
        let told = |may: MayFail, judge, whom| may.allows(judge, &name(whom), 8);
        assert!(!told(MayFail::Nobody, 0, 1));
        assert!(told(MayFail::Gone(1), 0, 1) && !told(MayFail::Gone(1), 0, 2));
        assert!(told(MayFail::OtherHalf(4), 0, 4) && told(MayFail::OtherHalf(4), 7, 3));
        assert!(!told(MayFail::OtherHalf(4), 0, 3) && !told(MayFail::OtherHalf(4), 7, 4));
        assert!(told(MayFail::Anybody, 0, 1) && !MayFail::Anybody.allows(0, "somebody else", 8));
    }
}
