//! Members that failed and were reaped. They are still pinged occasionally, because even a long
//! partition can heal.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use thane_wire::CollectExt;
use thane_wire::packet::Checksum;

use crate::api::member::Status;
use crate::api::notice::{Level, Subsystem};
use crate::context::packets::Receiver;
use crate::context::streams::Purpose;
use crate::context::{Context, LifeState};
use crate::snapshot::{LOST_MAX, Peer};
use crate::timers::Timer;
use crate::util::member_id::MemberId;
use crate::util::time::Time;

/// The factor by which a lost member is retried less often than a failed member.
const LOST_INTERVALS: u32 = 4;
/// Time after which a lost member is retried even less often. Retries never stop, since a partition
/// can last indefinitely.
const LONG_LOST_TIME: Duration = Duration::from_hours(30 * 24);
/// The additional factor by which retries slow down for a long-lost member.
const LONG_LOST_RARITY: usize = 16;
/// Maximum number of lost members that a node pings per tick.
pub(in crate::node) const LOST_PER_ROUND_MAX: usize = 8;

/// A member that failed and was reaped.
#[derive(Debug)]
struct Lost {
    addr: SocketAddr,
    since: Time,
}

/// The lost members that this node is still looking for.
#[derive(Debug, Default)]
pub(in crate::node) struct LostMembers {
    members: BTreeMap<Arc<str>, Lost>,
    /// Members that were pinged, by sequence number.
    asked: BTreeMap<u32, Arc<str>>,
    is_ticking: bool,
}

impl LostMembers {
    /// The number of lost members, and the number with an outstanding ping.
    pub(in crate::node) fn held(&self) -> (usize, usize) {
        (self.members.len(), self.asked.len())
    }

    /// The lost members, excluding any that are back in the member list.
    pub(in crate::node) fn iter(&self, cx: &Context) -> impl Iterator<Item = Peer> {
        let lost = self.members.iter().filter(|(name, _)| !cx.is_listed(name));
        lost.map(|(name, lost)| Peer {
            name: Arc::clone(name),
            addr: lost.addr,
        })
    }

    pub(in crate::node) fn addr_of(&self, name: &str) -> Option<SocketAddr> {
        self.members.get(name).map(|lost| lost.addr)
    }

    /// Whether a ping with this sequence number was sent to a lost member.
    pub(in crate::node) fn awaits(&self, seq: u32) -> bool {
        self.asked.contains_key(&seq)
    }

    /// Remembers a failed member that is about to be reaped, since it may be healthy on the other
    /// side of a partition.
    pub(in crate::node) fn remember(&mut self, cx: &mut Context, name: Arc<str>, addr: SocketAddr) {
        if name.is_empty() {
            return;
        }
        if self.members.len() >= LOST_MAX
            && !self.members.contains_key(&name)
            && let Some(first) = self.members.iter().min_by_key(|(_, lost)| lost.since)
        {
            let first = Arc::clone(first.0);
            self.members.remove(&first);
        }
        self.members.insert(
            name,
            Lost {
                addr,
                since: cx.now,
            },
        );
        if !std::mem::replace(&mut self.is_ticking, true) {
            cx.timers.set(
                cx.now + LOST_INTERVALS * cx.config.reconnect_interval,
                Timer::LostTick,
            );
        }
    }

    /// Handles a member that is being reaped because its retention time has expired.
    pub(in crate::node) fn timed_out(&mut self, cx: &mut Context, id: MemberId) {
        let entry = &cx.table[id];
        if entry.status == Some(Status::Failed) {
            let name = entry.name.clone();
            let addr = entry.reached_at();
            self.remember(cx, name, addr);
        }
    }

    /// Stops looking for a member that has left permanently.
    pub(in crate::node) fn forget(&mut self, cx: &mut Context, name: &str) {
        cx.counters.lost_given_up += u64::from(self.members.remove(name).is_some());
    }

    /// Pings some lost members. As with failed members, the cluster as a whole pings each about
    /// once per interval.
    pub(in crate::node) fn tick(&mut self, cx: &mut Context) {
        self.drop_found(cx);
        self.asked.clear();
        let lost = self.members.len();
        self.is_ticking = lost > 0;
        if !self.is_ticking {
            return;
        }
        cx.timers.set(
            cx.now + LOST_INTERVALS * cx.config.reconnect_interval,
            Timer::LostTick,
        );
        if cx.life != LifeState::Alive {
            return;
        }
        let share = lost as f64 / cx.table.status_alive().max(1) as f64;
        let certain = (share as usize).min(LOST_PER_ROUND_MAX);
        let one_more = cx.rng.unit() < share.fract();
        for _ in 0..(certain + usize::from(one_more)).min(LOST_PER_ROUND_MAX) {
            let at = cx.rng.below(lost);
            self.ask(cx, at);
        }
    }

    /// Removes members that are back in the list, and members whose address now belongs to another
    /// member. A member in the second group was replaced, so there is no point in pinging the new
    /// machine under the old name.
    fn drop_found(&mut self, cx: &mut Context) {
        let live = cx.table.iter().filter(|(_, entry)| entry.is_live());
        let taken = live.map(|(_, entry)| entry.reached_at()).collect_set();
        let before = self.members.len();
        let mut found = 0;
        self.members.retain(|name, lost| {
            let is_known = cx.is_listed(name);
            found += usize::from(is_known);
            !is_known && !taken.contains(&lost.addr)
        });
        cx.counters.lost_given_up += (before - found - self.members.len()) as u64;
    }

    /// Pings a lost member by name, since its address may now belong to another cluster that must
    /// not merge with this one.
    fn ask(&mut self, cx: &mut Context, at: usize) {
        let Some((name, lost)) = self.members.iter().nth(at) else {
            return;
        };
        let name = Arc::clone(name);
        let to = lost.addr;
        if cx.now.since(lost.since) > LONG_LOST_TIME && cx.rng.below(LONG_LOST_RARITY) > 0 {
            return;
        }
        let seq = cx.next_seq();
        let ping = cx.encode_ping(seq, &name);
        cx.send(to, Receiver::Named(&name), Checksum::Omit, &[ping]);
        self.asked.insert(seq, name);
    }

    /// Handles an ack from a lost member by starting a reconnection, which reunites the two sides
    /// of the cluster. Returns whether the ack came from a lost member.
    pub(in crate::node) fn answered(&mut self, cx: &mut Context, seq: u32) -> bool {
        let Some(name) = self.asked.remove(&seq) else {
            return false;
        };
        if let Some(lost) = self.members.get(&name) {
            let to = lost.addr;
            cx.notice(
                Level::Info,
                Subsystem::Serf,
                "reconnect",
                Some(name.clone()),
                || {
                    format!(
                        "{name}, which was reaped after it failed, responds at {to}; rejoining it"
                    )
                },
            );
            let purpose = if cx.guards_reconnects() {
                Purpose::Ask {
                    seq: cx.next_seq(),
                    target: name.clone(),
                    op: None,
                }
            } else {
                cx.join_purpose(None)
            };
            cx.dial(to, Receiver::Named(&name), purpose);
        }
        true
    }
}
