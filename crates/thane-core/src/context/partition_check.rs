//! The partition check: after a sign of silence, a node finds out which members it can still reach.
//!
//! Probes reveal a partition one member at a time, which takes minutes. A partition check pings a sample
//! instead, and normally ends after one round trip, because most of the sample responds. Otherwise
//! it pings every member. The result accuses no member and is not gossiped: only this node's layers
//! use it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Context;
use super::packets::Receiver;
use super::streams::Purpose;
use crate::timers::{Timer, TimerKey};
use crate::util::member_id::MemberId;
use crate::util::time::Time;

/// Number of members in the first round. If most of the cluster is reachable, nine of twelve usually
/// respond, which ends the partition check after one round trip.
const SAMPLE: usize = 12;
/// The sample doubles every second round, at most this often. That bounds the pings of one round.
const DOUBLINGS_MAX: u32 = 4;
/// From this size on, a sample is reliable enough that a smaller share of it shows a majority.
const LARGE_SAMPLE: usize = 4 * SAMPLE;
/// Number of pings for each member, so that ordinary packet loss does not make it unreached.
const PINGS: u32 = 4;
/// Number of rounds, of half a probe timeout each, before a member counts as unreached. The pings to
/// the first sample take eight.
const ROUNDS_MIN: u32 = 10;

#[derive(Debug, Default)]
pub(crate) struct PartitionCheck {
    running: Option<Box<Running>>,
    /// Silence that is found before this time began before the last partition check.
    valid_until: Time,
    /// When the silence began that has caused the last partition check.
    silent_since: Time,
    /// The live members that missed a partition check, and have not responded since.
    pub(crate) unreached: BTreeSet<Arc<str>>,
    /// Whether there is a result that the layers do not have yet.
    pub(crate) has_result: bool,
}

#[derive(Debug)]
struct Running {
    timer: TimerKey,
    round: u32,
    /// The number of members that could respond.
    population: usize,
    /// Whether only a sample of the unreached members is pinged, because one of them has returned.
    is_healing: bool,
    voters: Vec<String>,
    asked: BTreeSet<Arc<str>>,
    /// The members that have not responded, by sequence number, each with its first round.
    awaited: BTreeMap<u32, (Arc<str>, u32)>,
    responded: BTreeSet<Arc<str>>,
}

impl PartitionCheck {
    pub(crate) fn is_running(&self) -> bool {
        self.running.is_some()
    }
}

impl Running {
    fn has_found_majority(&self, own: &str) -> bool {
        let responded = self.responded.len();
        let voters = self
            .voters
            .iter()
            .filter(|name| *name == own || self.responded.contains(name.as_str()));
        // A sample must show well over half, because it may favor this side of a partition by chance.
        let eighths = if self.asked.len() < LARGE_SAMPLE {
            6
        } else {
            5
        };
        let has_most_members = responded * 2 >= self.population;
        let has_most_of_sample = responded * 8 >= self.asked.len() * eighths;
        let has_most_voters = voters.count() * 2 > self.voters.len();
        has_most_members || has_most_of_sample || has_most_voters
    }
}

impl Context {
    /// Starts a partition check because this member is silent, unless that is already known.
    pub(crate) fn check_for_partition(&mut self, silent: MemberId) {
        let is_known = self.marks.contains_key(&silent)
            || !self.table[silent].is_live()
            || !self.partition_check.unreached.is_empty();
        let is_due = !is_known && self.now >= self.partition_check.valid_until;
        // On a delayed line, late acks would look like a partition, and the pings would delay them
        // further.
        if is_due && self.needs_partition_checks() && !self.is_line_delayed() {
            self.start_partition_check();
        }
    }

    /// When the members that are now unreachable were last heard from, as far as that is known.
    #[cfg(feature = "layers")]
    pub(crate) fn silent_since(&self) -> Time {
        if self.partition_check.unreached.is_empty() {
            self.last_packet
        } else {
            self.last_packet.min(self.partition_check.silent_since)
        }
    }

    /// Only the layers use the result.
    fn needs_partition_checks(&self) -> bool {
        let has_layers = self.changes.is_some();
        has_layers && self.observes() && !self.is_in_crowd()
    }

    /// Handles a sign of life. From an unreached member, it suggests that the partition has healed.
    pub(crate) fn note_reached(&mut self, id: MemberId) {
        if self.partition_check.unreached.remove(&self.table[id].name) {
            self.partition_check.has_result = true;
            if !self.partition_check.unreached.is_empty() {
                self.start_partition_check();
            }
        }
    }

    fn start_partition_check(&mut self) {
        if self.partition_check.is_running() {
            return;
        }
        let unreached = self.partition_check.unreached.len();
        self.partition_check.valid_until = self.now + self.config.probe_interval;
        if unreached == 0 {
            // A heartbeat or a probe is found missing within two intervals.
            let delay = self.config.probe_interval * 2;
            self.partition_check.silent_since =
                Time::from_start(self.now.since_start().saturating_sub(delay));
        }
        self.partition_check.running = Some(Box::new(Running {
            timer: self.timers.set(self.now, Timer::PartitionCheck),
            round: 0,
            population: if unreached > 0 {
                unreached
            } else {
                self.table.live().saturating_sub(1)
            },
            is_healing: unreached > 0,
            voters: Vec::new(),
            asked: BTreeSet::new(),
            awaited: BTreeMap::new(),
            responded: BTreeSet::new(),
        }));
    }

    pub(crate) fn partition_check_round(&mut self, voters: Vec<String>) {
        let Some(mut check) = self.partition_check.running.take() else {
            return;
        };
        check.voters = voters;
        for id in self.next_batch(&check) {
            let name = self.table[id].name.clone();
            if id != self.own && self.table[id].is_live() && check.asked.insert(name.clone()) {
                check.awaited.insert(self.next_seq(), (name, check.round));
            }
        }
        for (seq, (name, first)) in &check.awaited {
            self.ping_in_partition_check(*seq, name, check.round - first);
        }

        if check.round == ROUNDS_MIN && !check.is_healing {
            self.partition_check.unreached = &self.live_names() - &check.responded;
            self.partition_check.unreached.remove(&*self.config.name);
        }
        let is_over = check.round >= ROUNDS_MIN
            && check
                .awaited
                .values()
                .all(|(_, first)| check.round - first > PINGS);
        self.partition_check.has_result |= is_over || check.round == ROUNDS_MIN;
        if !is_over {
            check.round += 1;
            check.timer = self.timers.set(
                self.now + self.config.probe_timeout / 2,
                Timer::PartitionCheck,
            );
            self.partition_check.running = Some(check);
        }
    }

    fn next_batch(&mut self, check: &Running) -> Vec<MemberId> {
        if check.is_healing && check.round > 0 {
            return Vec::new();
        }
        let doublings = if self.doubts_udp() {
            0
        } else {
            (check.round / 2).min(DOUBLINGS_MAX)
        };
        let mut batch = self
            .table
            .choose(&mut self.rng, SAMPLE << doublings, |id, entry| {
                let is_wanted =
                    !check.is_healing || self.partition_check.unreached.contains(&entry.name);
                let is_live_peer = id != self.own && entry.is_live();
                is_wanted && is_live_peer && !check.asked.contains(&entry.name)
            });
        batch.extend(check.voters.iter().filter_map(|name| self.table.find(name)));
        batch
    }

    fn ping_in_partition_check(&mut self, seq: u32, name: &Arc<str>, age: u32) {
        // The pings span a second and a half, so that a brief outage does not swallow all of them.
        let is_due = age.is_multiple_of(2) && age / 2 < PINGS;
        let Some(id) = self.table.find(name).filter(|_| is_due) else {
            return;
        };
        let to = self.table[id].reached_at();
        if !self.needs_tunnel(id) {
            let ping = self.encode_ping(seq, name);
            self.send_to_member(id, to, &[ping]);
        } else if age == 0 {
            let purpose = Purpose::Ping {
                seq,
                target: name.clone(),
            };
            self.dial_within(
                to,
                Receiver::Member(id),
                purpose,
                self.config.probe_timeout * PINGS,
            );
        }
    }

    /// Handles an ack. Returns whether it belongs to the partition check.
    pub(crate) fn partition_check_acked(&mut self, seq: u32) -> bool {
        let PartitionCheck {
            running: Some(check),
            unreached,
            ..
        } = &mut self.partition_check
        else {
            return false;
        };
        let Some((name, _)) = check.awaited.remove(&seq) else {
            return false;
        };
        unreached.remove(&name);
        check.responded.insert(name);
        if check.has_found_majority(&self.config.name) {
            unreached.clear();
            self.timers.cancel(check.timer);
            self.partition_check.running = None;
            self.partition_check.has_result = true;
        }
        true
    }
}
