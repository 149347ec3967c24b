//! The roll call: after a sign of silence, a node finds out which members it can still reach.
//!
//! Probes reveal a partition one member at a time, which takes minutes. A roll call pings a sample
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

/// Number of members in the first round. It doubles every second round, at most four times.
const SAMPLE: usize = 12;
/// Number of pings for each member.
const PINGS: u32 = 4;
/// Number of rounds, of half a probe timeout each, before a member counts as unreached.
const ROUNDS_MIN: u32 = 10;

#[derive(Debug, Default)]
pub(crate) struct RollCall {
    running: Option<Box<Running>>,
    /// Silence that is found before this time began before the last roll call.
    valid_until: Time,
    /// The live members that missed a roll call, and have not responded since.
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

impl RollCall {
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
        // A small sample must be clearer.
        let eighths = if self.asked.len() < 4 * SAMPLE { 6 } else { 5 };
        responded * 2 >= self.population
            || responded * 8 >= self.asked.len() * eighths
            || voters.count() * 2 > self.voters.len()
    }
}

impl Context {
    /// Starts a roll call because this member is silent, unless that is already known.
    pub(crate) fn start_roll_call(&mut self, silent: MemberId) {
        let is_known = self.marks.contains_key(&silent)
            || !self.table[silent].is_live()
            || !self.roll_call.unreached.is_empty();
        let has_layers = self.changes.is_some();
        if !is_known
            && has_layers
            && self.observes()
            && !self.is_in_crowd()
            // Late acks would look like a partition, and the pings would delay them further.
            && !self.is_line_delayed()
            && self.now >= self.roll_call.valid_until
        {
            self.call_roll();
        }
    }

    /// Handles a sign of life. From an unreached member, it suggests that the partition has healed.
    pub(crate) fn note_reached(&mut self, id: MemberId) {
        if self.roll_call.unreached.remove(&self.table[id].name) {
            self.roll_call.has_result = true;
            if !self.roll_call.unreached.is_empty() {
                self.call_roll();
            }
        }
    }

    fn call_roll(&mut self) {
        if self.roll_call.is_running() {
            return;
        }
        let unreached = self.roll_call.unreached.len();
        self.roll_call.valid_until = self.now + self.config.probe_interval;
        self.roll_call.running = Some(Box::new(Running {
            timer: self.timers.set(self.now, Timer::RollCall),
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

    pub(crate) fn roll_call_round(&mut self, voters: Vec<String>) {
        let Some(mut call) = self.roll_call.running.take() else {
            return;
        };
        call.voters = voters;
        for id in self.next_batch(&call) {
            let name = self.table[id].name.clone();
            if id != self.own && self.table[id].is_live() && call.asked.insert(name.clone()) {
                call.awaited.insert(self.next_seq(), (name, call.round));
            }
        }
        for (seq, (name, first)) in &call.awaited {
            self.ping_in_roll_call(*seq, name, call.round - first);
        }

        if call.round == ROUNDS_MIN && !call.is_healing {
            self.roll_call.unreached = &self.live_names() - &call.responded;
            self.roll_call.unreached.remove(&*self.config.name);
        }
        let is_over = call.round >= ROUNDS_MIN
            && call
                .awaited
                .values()
                .all(|(_, first)| call.round - first > PINGS);
        self.roll_call.has_result |= is_over || call.round == ROUNDS_MIN;
        if !is_over {
            call.round += 1;
            call.timer = self
                .timers
                .set(self.now + self.config.probe_timeout / 2, Timer::RollCall);
            self.roll_call.running = Some(call);
        }
    }

    fn next_batch(&mut self, call: &Running) -> Vec<MemberId> {
        if call.is_healing && call.round > 0 {
            return Vec::new();
        }
        let doublings = if self.doubts_udp() {
            0
        } else {
            (call.round / 2).min(4)
        };
        let mut batch = self
            .table
            .choose(&mut self.rng, SAMPLE << doublings, |id, entry| {
                let is_wanted = !call.is_healing || self.roll_call.unreached.contains(&entry.name);
                is_wanted && id != self.own && entry.is_live() && !call.asked.contains(&entry.name)
            });
        batch.extend(call.voters.iter().filter_map(|name| self.table.find(name)));
        batch
    }

    fn ping_in_roll_call(&mut self, seq: u32, name: &Arc<str>, age: u32) {
        // The pings span a second and a half, so that a brief outage does not swallow all of them.
        let Some(id) = self
            .table
            .find(name)
            .filter(|_| age.is_multiple_of(2) && age / 2 < PINGS)
        else {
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

    /// Handles an ack. Returns whether it belongs to the roll call.
    pub(crate) fn roll_call_acked(&mut self, seq: u32) -> bool {
        let RollCall {
            running: Some(call),
            unreached,
            ..
        } = &mut self.roll_call
        else {
            return false;
        };
        let Some((name, _)) = call.awaited.remove(&seq) else {
            return false;
        };
        unreached.remove(&name);
        call.responded.insert(name);
        if call.has_found_majority(&self.config.name) {
            unreached.clear();
            self.timers.cancel(call.timer);
            self.roll_call.running = None;
            self.roll_call.has_result = true;
        }
        true
    }
}
