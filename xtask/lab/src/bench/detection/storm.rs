//! Pauses and starves random members. No member dies, so every reported failure is a false alarm.

use super::Cluster;
use crate::{
    herd::{News, failed, name},
    process::Signals,
};
use anyhow::Result;
use std::{
    collections::BTreeSet,
    thread,
    time::{Duration, Instant},
};
use thane_sim::SimRng;

/// Minimum and maximum duration of a disruption.
const SPELLS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(8));
/// The time between the starts of consecutive disruptions.
const SPELL_EVERY: Duration = Duration::from_secs(1);
/// The scheduling interval, which is also how long a starved member runs at a time.
const TICK: Duration = Duration::from_millis(25);
/// A starved member runs for one in this many ticks.
const STARVED_TICKS: u32 = 10;
/// Extra time for suspicions that are still pending at the end.
const AFTERMATH: Duration = Duration::from_secs(15);
/// Reports about the same member that are less than this far apart count as one false alarm.
const ONE_ALARM: Duration = Duration::from_secs(10);

/// A period during which one member of each cluster is paused or starved.
#[derive(Clone, Copy, Debug)]
pub(super) struct Spell {
    pub(super) victim: usize,
    /// Whether the member runs in short bursts rather than being paused.
    pub(super) starved: bool,
    from: Instant,
    until: Instant,
}

/// A live member that was reported as failed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Alarm {
    pub(super) victim: usize,
    /// The first member to report it.
    pub(super) judge: usize,
    /// The number of members that reported it.
    pub(super) told_by: usize,
    /// The victim's disruption at that moment, and how long it had lasted.
    pub(super) spell: Option<(Spell, Duration)>,
    /// Whether the first reporter was disrupted itself, or had been in the last few seconds.
    pub(super) judge_was_sick: bool,
}

/// Applies identical disruptions to all clusters for the given time, and counts the false alarms.
pub(super) fn rage(
    clusters: &mut [Cluster],
    storm: Duration,
    rng: &mut SimRng,
) -> Result<Vec<Spell>> {
    for cluster in clusters.iter_mut() {
        cluster.herd.take_news();
    }
    let agents = clusters[0].herd.len();
    let mut signals = Signals::start()?;
    let started = Instant::now();
    let mut next = Instant::now();
    let mut active: Vec<Spell> = Vec::new();
    let mut all: Vec<Spell> = Vec::new();
    let mut stopped: BTreeSet<usize> = BTreeSet::new();
    let mut tick = 0;
    loop {
        let now = Instant::now();
        active.retain(|spell| spell.until > now);
        if now.duration_since(started) < storm && now >= next {
            next += SPELL_EVERY;
            let victim = rng.below(agents);
            let starved = rng.below(2) == 0;
            let until = now + rng.span(SPELLS.0, SPELLS.1);
            if !active.iter().any(|spell| spell.victim == victim) {
                let spell = Spell {
                    victim,
                    starved,
                    from: now,
                    until,
                };
                active.push(spell);
                all.push(spell);
            }
        }
        let runs = |spell: &&Spell| {
            !spell.starved || !(tick + spell.victim as u32).is_multiple_of(STARVED_TICKS)
        };
        let wanted: BTreeSet<usize> = active
            .iter()
            .filter(runs)
            .map(|spell| spell.victim)
            .collect();
        for victim in wanted.symmetric_difference(&stopped) {
            let signal = if wanted.contains(victim) {
                "STOP"
            } else {
                "CONT"
            };
            signals.send(
                signal,
                clusters
                    .iter()
                    .filter_map(|cluster| cluster.herd.pid(*victim)),
            )?;
        }
        stopped = wanted;
        if active.is_empty() && now.duration_since(started) >= storm {
            break;
        }
        tick += 1;
        thread::sleep(TICK);
    }
    thread::sleep(AFTERMATH);
    for cluster in clusters.iter_mut() {
        let news = cluster.herd.take_news();
        cluster.alarms = alarms(&news, agents, &all);
    }
    Ok(all)
}

/// Extracts the false alarms from these log events.
fn alarms(news: &[News], agents: usize, spells: &[Spell]) -> Vec<Alarm> {
    let mut alarms = Vec::new();
    for victim in 0..agents {
        let what = failed(victim);
        let mut told: Vec<&News> = news.iter().filter(|event| event.what == what).collect();
        told.sort_unstable_by_key(|it| it.at);
        for same in told.chunk_by(|one, next| next.at.duration_since(one.at) < ONE_ALARM) {
            let first = same[0].agent;
            let at = same[0].at;
            let under = |agent, margin| {
                let under = |spell: &&Spell| {
                    spell.victim == agent && spell.from <= at && at <= spell.until + margin
                };
                spells.iter().find(under)
            };
            alarms.push(Alarm {
                victim,
                judge: first,
                told_by: same.len(),
                spell: under(victim, Duration::ZERO)
                    .map(|spell| (*spell, at.duration_since(spell.from))),
                judge_was_sick: under(first, ONE_ALARM).is_some(),
            });
        }
    }
    alarms
}

impl std::fmt::Display for Alarm {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{} was reported as failed by {}",
            name(self.victim),
            name(self.judge)
        )?;
        if self.judge_was_sick {
            f.write_str(" (also disrupted)")?;
        }
        write!(f, " and {} more, ", self.told_by - 1)?;
        match self.spell {
            Some((spell, after)) => {
                let how = if spell.starved { "starved" } else { "stopped" };
                write!(f, "{how} for {:.1} s", after.as_secs_f64())
            }
            None => f.write_str("well"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::herd::What;

    #[test]
    fn reports_about_the_same_member_count_as_one_alarm() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let news = |agent, victim, seconds| News {
            at: at(seconds),
            agent,
            what: What::Failed(name(victim)),
        };
        let spells = [Spell {
            victim: 1,
            starved: false,
            from: at(1),
            until: at(9),
        }];
        let told = [news(2, 1, 7), news(3, 1, 8), news(2, 1, 40), news(1, 0, 12)];
        let alarms = alarms(&told, 4, &spells);
        let of = |alarm: &Alarm| {
            (
                alarm.victim,
                alarm.judge,
                alarm.told_by,
                alarm.spell.map(|(_, after)| after.as_secs()),
            )
        };
        let found: Vec<_> = alarms.iter().map(of).collect();
        assert_eq!(
            found,
            [(0, 1, 1, None), (1, 2, 2, Some(6)), (1, 2, 1, None)]
        );
        assert!(alarms[0].judge_was_sick && !alarms[1].judge_was_sick);
    }
}
