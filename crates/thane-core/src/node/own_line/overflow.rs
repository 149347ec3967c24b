//! Noticing that packets overflow this node's line.
//!
//! A burst of gossip fills a slow line's queue in a fraction of a second, and the line then drops most
//! packets. A [line test](crate::context::line) would need several acks to get through that queue. This
//! check needs none. It pings the senders of packets that have just arrived, which are therefore running
//! and reachable, and a few other members. If none responds, the line has lost or delayed those packets.

use std::net::SocketAddr;
use std::time::Duration;

use super::Traffic;
use crate::context::Context;
use crate::context::line::QUEUEING_MIN;
use crate::membership::entry::Entry;
use crate::util::member_id::MemberId;
use crate::util::time::Time;

/// Traffic is heavy if this many bytes pass in one direction within [`PERIOD`]. That is half of what
/// 64 kbit/s carries.
const HEAVY_BYTES: u64 = 2000;
/// The time between checks while traffic is heavy. Their pings add at most 3% to it.
const PERIOD: Duration = Duration::from_millis(500);
/// The first ping is late if it takes this much longer than usual. Paced streams queue less, so on a
/// line that works, one ping is enough.
const FIRST_PING_LATE: Duration = Duration::from_millis(200);
/// The number of random members that are pinged in addition to the senders, which may be busy or have
/// slow lines themselves.
const WITNESSES: usize = 3;
/// A check is abandoned if no packet arrives for this long, because the line is then not full.
const SILENCE_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct OverflowWatch {
    /// The traffic up to the current period, and when that period began.
    counted: (Traffic, Time),
    /// No check begins before this time.
    rests_until: Time,
    check: Option<Check>,
}

#[derive(Debug)]
struct Check {
    /// The sequence number of all its pings.
    seq: u32,
    stage: Stage,
    /// When the pings of this stage are late.
    deadline: Time,
    last_packet: Time,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    OneSender,
    Witnesses,
}

impl OverflowWatch {
    /// Handles a packet. Returns true if the line overflows.
    pub(super) fn packet_arrived(&mut self, cx: &mut Context, from: SocketAddr) -> bool {
        let now = cx.now;
        let is_heavy = self.is_traffic_heavy(cx);
        self.check
            .take_if(|check| now.since(check.last_packet) >= SILENCE_MAX);
        let Some(check) = &mut self.check else {
            if is_heavy && now >= self.rests_until {
                self.rests_until = now + PERIOD;
                self.check = Check::begin(cx, from);
            }
            return false;
        };

        check.last_packet = now;
        if now < check.deadline {
            return false;
        }
        let overflows = check.stage == Stage::Witnesses;
        if overflows || check.ask_witnesses(cx, from).is_none() {
            self.check = None;
        }
        overflows
    }

    /// Handles an ack. Returns whether it belongs to the current check.
    pub(super) fn acked(&mut self, seq: u32) -> bool {
        self.check.take_if(|check| check.seq == seq).is_some()
    }

    /// Ends the current check without a result.
    pub(super) fn abandon_check(&mut self) {
        self.check = None;
    }

    fn is_traffic_heavy(&mut self, cx: &Context) -> bool {
        let total = Traffic::of(cx);
        let (before, began) = self.counted;
        if cx.now.since(began) >= PERIOD {
            self.counted = (total, cx.now);
            return false;
        }
        total.since(before).busier_direction() >= HEAVY_BYTES
    }
}

impl Check {
    fn begin(cx: &mut Context, from: SocketAddr) -> Option<Self> {
        let sender = sender_at(cx, from)?;
        let seq = cx.next_seq();
        cx.send_test_ping(seq, sender);
        Some(Self {
            seq,
            stage: Stage::OneSender,
            deadline: cx.now + cx.usual_round_trip() + FIRST_PING_LATE,
            last_packet: cx.now,
        })
    }

    /// Pings the sender of the latest packet and other members. Returns `None` if the sender cannot be
    /// pinged, because the others alone may be beyond a partition.
    fn ask_witnesses(&mut self, cx: &mut Context, from: SocketAddr) -> Option<()> {
        let sender = sender_at(cx, from)?;
        // A late ack for the first ping must not end the check.
        self.seq = cx.next_seq();
        self.stage = Stage::Witnesses;
        self.deadline = cx.now + cx.usual_round_trip() + QUEUEING_MIN;
        let others = cx.choose_for_test(WITNESSES, |id| id != sender);
        for id in others.into_iter().chain([sender]) {
            cx.send_test_ping(self.seq, id);
        }
        Some(())
    }
}

/// The live member at this address, if it can be pinged. This visits every member, but runs at most twice
/// per [`PERIOD`].
fn sender_at(cx: &Context, addr: SocketAddr) -> Option<MemberId> {
    let is_sender = |entry: &Entry| entry.is_live() && entry.reached_at() == addr;
    let (id, _) = cx.table.iter().find(|(_, entry)| is_sender(entry))?;
    cx.can_test_with(id).then_some(id)
}
