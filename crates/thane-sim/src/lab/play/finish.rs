//! The report of a run.

use std::mem;

use thane_core::{Node, Time};

use super::Play;
use crate::lab::meter::{CrashRecord, MessageRecord, Meter};
use crate::lab::report::{
    Agreement, Alarms, Between, BrokenRule, Crash, Gossip, Lied, Queries, Report, Spread, Started,
    Traffic,
};
use crate::lab::setup::name_of;
use crate::lab::statistics::quantile;

impl Play<'_> {
    pub(super) fn finish(mut self) -> Report {
        let zero = self.zero;
        let now = self.world.now();
        let seconds = now.since(zero).as_secs_f64();
        let last = self.meter().sample(now, zero);
        if last.packets > 0 || self.samples.is_empty() {
            self.samples.push(last);
        }
        let trace = format!("{:016x}", self.world.trace_hash().value());
        self.alarms.avoided_after_ms_median = avoided_after_ms(self.meter());
        let crashes = crashes(self.meter(), zero);
        let alarms = self.all_alarms();
        let lies = self.lied();
        let broken_rule = self.broken_rule();
        let traffic = self.traffic(seconds);
        let gossip = self.gossip();
        let meter = self.meter();
        let spread_of = |record: &mut MessageRecord| {
            record.delays.sort_by(f32::total_cmp);
            spread(
                record.at.since(zero).as_secs_f64(),
                record.members,
                mem::take(&mut record.delays),
            )
        };
        let events = meter.events.iter_mut().map(spread_of).collect();
        let messages = meter.messages.iter_mut().map(spread_of).collect();
        let agreements = meter.agreements.iter().map(|record| Agreement {
            what: record.what.clone(),
            at: record.at.since(zero).as_secs_f64(),
            after: record
                .agreed
                .map(|agreed| agreed.since(record.at).as_secs_f64()),
        });
        let agreements = agreements.collect();
        let since_zero = |at: Time| at.since(zero).as_secs_f64();
        let start = meter.beginning.map(|beginning| Started {
            last: beginning.last_start.map(since_zero),
            complete: beginning.complete.map(since_zero),
        });
        let queries = queries(meter);
        let views_wrong_at_end = meter.differing();
        let wronged = mem::take(&mut meter.wronged_members);
        let crashed: Vec<_> = meter.crashes.iter().map(|crash| crash.member).collect();
        // Prefer a member that was wrongly declared failed, since its timeline is the most
        // interesting, and otherwise a member that crashed.
        let prefer = |member: u32| {
            wronged.contains(&member) || (wronged.is_empty() && crashed.contains(&member))
        };
        let timeline = mem::take(&mut meter.logs).into_timeline(prefer, zero);
        Report {
            seed: self.world.seed(),
            nodes: self.setup.nodes,
            seconds,
            interrupted: self.interrupted,
            formed_before: self.formed_before.map(|span| span.as_secs_f64()),
            trace,
            crashes,
            alarms,
            events,
            messages,
            gossip,
            queries,
            traffic,
            start,
            agreements,
            view_sizes: self.sizes.len(),
            views_wrong_at_end,
            samples: self.samples,
            faults: self.marks,
            timeline,
            lies,
            broken_rule,
        }
    }

    /// Computes gossip statistics from the members that are running at the end.
    fn gossip(&self) -> Option<Gossip> {
        let sent = self.world.observer().messages_sent;
        let counters: Vec<_> = self
            .world
            .nodes_on(self.world.hosts())
            .map(Node::counters)
            .collect();
        (sent > 0).then(|| Gossip {
            copies: counters.iter().map(|it| it.topic_posts_sent).sum::<u64>() as f64
                / (sent * counters.len().max(1)) as f64,
            caught_up: counters.iter().map(|it| it.topic_posts_caught_up).sum(),
        })
    }

    fn lied(&self) -> Option<Lied> {
        if self.liars.is_empty() {
            return None;
        }
        let refused = |host| {
            let counters = self.world.node(host).map(Node::counters);
            counters.map_or(0, |counters| {
                counters.packets_dropped + counters.messages_dropped
            })
        };
        let tally = self.world.tally();
        let meter = self.world.observer();
        Some(Lied {
            sent: tally.lies_malformed
                + tally.lies_replayed
                + tally.lies_forged
                + tally.lies_impersonating,
            refused: self.world.hosts().map(refused).sum(),
            false_names: meter.false_names(),
            false_events: meter.false_events,
            stopped: meter.stopped,
        })
    }

    fn broken_rule(&self) -> Option<BrokenRule> {
        let broken = self.world.observer().rules.as_ref()?.violation()?;
        Some(BrokenRule {
            at: broken.at.since(self.zero).as_secs_f64(),
            member: name_of(broken.process.host.index()),
            rule: broken.rule.to_owned(),
            what: broken.what.clone(),
        })
    }

    fn all_alarms(&mut self) -> Alarms {
        let meter = self.world.observer_mut();
        meter.back_after.sort_by(f32::total_cmp);
        let millis = |seconds: f32| (seconds * 1e3).round() as u64;
        Alarms {
            right: meter.right_alarms,
            wronged_members: meter.wronged_members.len() as u64,
            back_after_ms_median: quantile(&meter.back_after, 0.5).map(millis),
            back_after_ms_max: quantile(&meter.back_after, 1.0).map(millis),
            not_back: meter.wronged.len() as u64,
            suspicions_of_the_living: meter.suspicions_of_the_living,
            suspicions_of_the_dead: meter.suspicions_of_the_dead,
            marks_of_the_living: meter.marks_of_the_living,
            ..self.alarms
        }
    }

    fn traffic(&self, seconds: f64) -> Traffic {
        let meter = self.world.observer();
        let seats = &meter.seats;
        let total =
            |of: fn(&crate::lab::meter::Seat) -> u64| seats.iter().map(of).sum::<u64>() as f64;
        // Divide by uptime, so that members that are down do not lower the average.
        let per_member = |total: f64| {
            if self.member_seconds > 0.0 {
                total / self.member_seconds
            } else {
                0.0
            }
        };
        let busiest = seats
            .iter()
            .map(|seat| seat.packet_bytes + seat.stream_bytes)
            .max()
            .unwrap_or(0);
        Traffic {
            packets: per_member(total(|seat| seat.packets)),
            packet_bytes: per_member(total(|seat| seat.packet_bytes)),
            stream_bytes: per_member(total(|seat| seat.stream_bytes)),
            busiest_bytes: if seconds > 0.0 {
                busiest as f64 / seconds
            } else {
                0.0
            },
            peak_bytes: self.peak_bytes,
            between_regions: meter.has_regions().then(|| Between {
                packets: per_member(meter.between.packets as f64),
                packet_bytes: per_member(meter.between.packet_bytes as f64),
                stream_bytes: per_member(meter.between.stream_bytes as f64),
            }),
        }
    }
}

/// The median time until all members avoided a crashed member. Crashes that some members never
/// noticed sort last.
fn avoided_after_ms(meter: &Meter) -> Option<u64> {
    let times = meter.crashes.iter().map(|record| {
        let members = record.delays.len()
            + record
                .unaware
                .unwrap_or_else(|| meter.listed(record.member));
        let avoided = record.avoided.filter(|_| record.avoiding.len() >= members);
        avoided.map_or(u64::MAX, |moment| {
            moment.since(record.at).as_millis() as u64
        })
    });
    let mut times: Vec<_> = times.collect();
    times.sort_unstable();
    times
        .get(times.len() / 2)
        .copied()
        .filter(|time| *time < u64::MAX)
}

fn crashes(meter: &mut Meter, zero: Time) -> Vec<Crash> {
    let records = mem::take(&mut meter.crashes);
    let entries = records.into_iter().map(|record| {
        let CrashRecord {
            member,
            at,
            silent,
            suspected,
            mut delays,
            unaware,
            ..
        } = record;
        delays.sort_by(f32::total_cmp);
        let unaware = unaware.unwrap_or_else(|| meter.listed(member));
        let aware = delays.len();
        // Half of all members that should detect the crash, including those that never did.
        let half = (aware + unaware)
            .div_ceil(2)
            .checked_sub(1)
            .and_then(|index| delays.get(index));
        let last = if unaware == 0 { delays.last() } else { None };
        Crash {
            member: name_of(member as usize),
            at: at.since(zero).as_secs_f64(),
            silent,
            suspected: suspected.map(|moment| moment.since(at).as_secs_f64()),
            first: delays.first().copied().map(f64::from),
            half: half.copied().map(f64::from),
            last: last.copied().map(f64::from),
            aware,
            unaware,
            delays,
        }
    });
    entries.collect()
}

fn spread(at: f64, members: usize, delays: Vec<f32>) -> Spread {
    let after = |share: f64| {
        let needed = (share * members as f64).ceil() as usize;
        needed
            .checked_sub(1)
            .and_then(|index| delays.get(index))
            .copied()
            .map(f64::from)
    };
    Spread {
        at,
        members,
        reached: delays.len(),
        half: after(0.5),
        nearly_all: after(0.99),
        all: after(1.0),
        delays,
    }
}

fn queries(meter: &Meter) -> Queries {
    let mut last: Vec<_> = meter
        .queries
        .iter()
        .filter_map(|query| query.last)
        .collect();
    last.sort_by(f64::total_cmp);
    Queries {
        asked: meter.queries.len(),
        acks_expected: meter.queries.iter().map(|query| query.members as u64).sum(),
        acks: meter.queries.iter().map(|query| query.acks as u64).sum(),
        last_ack_median: quantile(&last, 0.5),
    }
}
