//! The parts of observation that the detector shares: unreachable marks, reports, and the
//! observers' connections.

use std::sync::Arc;

use thane_wire::gossip::{Finding, Message, Report};

use super::Context;
use crate::api::output::StreamId;
use crate::context::streams::Purpose;
use crate::membership::capabilities::Capabilities;
use crate::membership::entry::Entry;
use crate::util::encoded;
use crate::util::member_id::MemberId;
use crate::util::time::Time;

/// Maximum number of members that receive a verdict directly from its author.
const NOTIFIED_MAX: usize = 8;

/// An observer's statement that a member is unreachable.
#[derive(Debug)]
pub(crate) struct Mark {
    pub(crate) incarnation: u32,
    pub(crate) by: Arc<str>,
    pub(crate) since: Time,
}

fn can_observe(entry: &Entry) -> bool {
    entry.is_live() && entry.abilities.has(Capabilities::OBSERVERS)
}

impl Context {
    /// Whether this node observes other members, and is observed by them.
    pub(crate) fn observes(&self) -> bool {
        self.config.abilities.has(Capabilities::OBSERVERS)
    }

    /// Whether this is another live member that takes part in observation. The ID may be outdated.
    pub(crate) fn is_observer(&self, id: MemberId) -> bool {
        id != self.own && self.table.get(id).is_some_and(can_observe)
    }

    /// Chooses random members that take part in observation and are not marked.
    pub(crate) fn choose_observers(
        &mut self,
        count: usize,
        wanted: impl Fn(MemberId) -> bool,
    ) -> Vec<MemberId> {
        self.table.choose(&mut self.rng, count, |id, entry| {
            id != self.own && can_observe(entry) && !self.marks.contains_key(&id) && wanted(id)
        })
    }

    pub(crate) fn is_unreachable(&self, name: &str) -> bool {
        !self.marks.is_empty()
            && self
                .table
                .find(name)
                .is_some_and(|id| self.marks.contains_key(&id))
    }

    /// Whether a member is marked because it has announced its shutdown.
    pub(crate) fn is_stopping(&self, id: MemberId) -> bool {
        self.marks
            .get(&id)
            .is_some_and(|mark| mark.by == self.table[id].name)
    }

    /// Removes a member's mark without an event. Returns whether the member had one.
    pub(crate) fn unmark(&mut self, id: MemberId) -> bool {
        let was_marked = self.marks.remove(&id).is_some();
        if was_marked {
            self.mark_queue.withdraw(&self.table[id].name);
        }
        was_marked
    }

    /// Sends a finding about `subject` to a member.
    pub(crate) fn report(&mut self, to: MemberId, subject: MemberId, finding: Finding) {
        if !self.is_observer(to) {
            return;
        }
        let entry = &self.table[subject];
        let from = &self.table[self.own].name;
        let report = Report {
            finding,
            incarnation: entry.incarnation,
            node: &entry.name,
            from,
        };
        let message = encoded(|out| report.encode(out));
        self.send_to_member(to, self.table[to].reached_at(), &[message]);
    }

    /// Sends this node's verdict directly to some members. In a small cluster, that saves the hops
    /// along the ring.
    pub(crate) fn announce_verdict(&mut self, subject: MemberId, verdict: &Message<'_>) {
        let message = encoded(|out| verdict.encode(out));
        for id in self.choose_observers(NOTIFIED_MAX, |id| id != subject) {
            self.send_to_member(id, self.table[id].reached_at(), &[&message]);
        }
    }

    /// Opens a connection that carries no data. It never uses TLS, which a paused process could not
    /// complete.
    pub(crate) fn test_port(&mut self, member: MemberId) {
        self.test_port_at(member, self.table[member].reached_at());
    }

    pub(crate) fn test_port_at(&mut self, member: MemberId, to: std::net::SocketAddr) {
        self.dial_bare(to, Purpose::PortTest { member }, self.config.probe_timeout);
    }

    pub(crate) fn end_port_tests(&mut self, member: MemberId) {
        let tests = self
            .streams
            .iter()
            .filter(|(_, stream)| stream.purpose == Purpose::PortTest { member });
        for stream in tests.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.drop_stream(stream);
        }
    }

    /// Keeps a stream open without a timeout.
    pub(crate) fn keep_idle(&mut self, id: StreamId) {
        if let Some(stream) = self.streams.get_mut(&id) {
            self.inbound_streams -= usize::from(stream.purpose == Purpose::Inbound);
            stream.purpose = Purpose::Idle;
            self.timers.cancel(stream.deadline);
        }
    }

    /// Closes a stream, unless it is already closed.
    pub(crate) fn drop_stream(&mut self, id: StreamId) {
        if self.take_stream(id).is_some() {
            self.close(id);
        }
    }
}
