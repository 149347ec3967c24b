//! A member's entry in the table. There is one per member however large the cluster is, so it is
//! kept small. Data that nodes can share sits behind one pointer, and fields that few members need
//! sit behind a second pointer. The first piece of evidence, which is all that most members ever
//! have, takes twelve bytes.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use thane_wire::coordinate::Coordinate;

use crate::api::event::{AnswerWay, Cause, Evidence, Path};
use crate::api::member::{Member, State, Status, Versions};
use crate::membership::identity::Identity;
use crate::membership::suspicion::Suspicion;
use crate::util::time::Time;
use crate::vivaldi::LatencyFilter;

/// Maximum number of recent changes kept as evidence for each member.
const EVIDENCE_MAX: usize = 8;

/// The state of one member. Dereferences to the member's announced identity (name, address,
/// metadata, versions).
#[derive(Debug)]
pub(crate) struct Entry {
    identity: Arc<Identity>,
    /// The identity's number in the interner, or [`u32::MAX`] if it has none. Copied here to avoid
    /// a cache miss.
    number: u32,
    pub(crate) incarnation: u32,
    pub(crate) state: State,
    pub(crate) status: Option<Status>,
    /// The only piece of evidence, in compact form. Unused once the evidence has moved to `rare`.
    first: Option<Joining>,
    state_since: Time,
    pub(crate) status_ltime: u64,
    rare: Option<Box<Rare>>,
}

// At this size, a hundred million entries fit in the memory of an ordinary machine.
const _: () = assert!(size_of::<Option<Entry>>() <= 56);

/// Fields that only some members have.
#[derive(Debug, Default)]
struct Rare {
    /// The address used to reach the member, if it differs from the announced address.
    route: Option<Arc<SocketAddr>>,
    /// The address at which the member was silent while it responded at its other address.
    silent_at: Option<SocketAddr>,
    /// Whether the member has acknowledged a direct ping at the address in use.
    route_works: bool,
    /// The source of the member's join, if that differs from the announced address.
    joined_from: Option<Box<IpAddr>>,
    /// When the member became leaving, failed or left. Used by the reaper.
    gone_since: Time,
    suspicion: Option<Box<Suspicion>>,
    measured: Option<Box<Measured>>,
    answered: Option<Answered>,
    evidence: Vec<Evidence>,
}

/// The member's coordinate and latency filter.
#[derive(Debug)]
pub(crate) struct Measured {
    /// The coordinate as received.
    pub(crate) coordinate: Coordinate,
    pub(crate) filter: LatencyFilter,
}

/// When and how a member last responded to a probe.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Answered {
    pub(crate) at: Time,
    /// The last measured round trip, or [`u32::MAX`] if there is none or it took more than an hour.
    rtt_us: u32,
    pub(crate) way: AnswerWay,
    /// The number of consecutive responses, up to this one, that did not arrive directly.
    pub(crate) relayed_in_a_row: u8,
}

const _: () = assert!(size_of::<Option<Answered>>() <= 16);

impl Answered {
    pub(crate) fn new(
        at: Time,
        rtt: Option<Duration>,
        way: AnswerWay,
        before: Option<&Self>,
    ) -> Self {
        let rtt_us = rtt.map_or(u32::MAX, |rtt| {
            u32::try_from(rtt.as_micros()).unwrap_or(u32::MAX)
        });
        let before = before.map_or(0, |before| before.relayed_in_a_row);
        let relayed_in_a_row = match way {
            AnswerWay::Direct => 0,
            AnswerWay::Relayed => before.saturating_add(1),
            // TCP proves nothing about the direct path of packets.
            AnswerWay::Tcp | AnswerWay::TcpOnly => before,
        };
        Self {
            at,
            rtt_us,
            way,
            relayed_in_a_row,
        }
    }

    /// The round-trip time of this particular response, if it arrived directly.
    pub(crate) fn rtt(&self) -> Option<Duration> {
        self.usual_rtt().filter(|_| self.way == AnswerWay::Direct)
    }

    /// The most recent round-trip time that still applies.
    pub(crate) fn usual_rtt(&self) -> Option<Duration> {
        (self.rtt_us < u32::MAX).then(|| Duration::from_micros(self.rtt_us.into()))
    }
}

/// Compact evidence that an announcement from an IPv4 address added the member. Its time is the
/// member's last state change.
#[derive(Debug, Clone, Copy)]
struct Joining {
    incarnation: u32,
    from: Ipv4Addr,
    port: u16,
    health: u8,
    in_exchange: bool,
}

impl Joining {
    /// Returns the compact form of the evidence, if it can be represented that way.
    fn of(evidence: &Evidence, since: Time) -> Option<Self> {
        let Cause::Announced { incarnation, via } = &evidence.cause else {
            return None;
        };
        let (in_exchange, addr) = match via {
            Path::Packet(SocketAddr::V4(addr)) => (false, addr),
            Path::PushPull(SocketAddr::V4(addr)) => (true, addr),
            _ => return None,
        };
        let health = u8::try_from(evidence.health).ok()?;
        let plain = evidence.at == since
            && evidence.state == State::Alive
            && evidence.incarnation == *incarnation
            && evidence.rtt.is_none();
        plain.then(|| Self {
            incarnation: *incarnation,
            from: *addr.ip(),
            port: addr.port(),
            health,
            in_exchange,
        })
    }

    fn evidence(self, since: Time) -> Evidence {
        let addr = SocketAddr::V4(SocketAddrV4::new(self.from, self.port));
        let via = if self.in_exchange {
            Path::PushPull(addr)
        } else {
            Path::Packet(addr)
        };
        Evidence {
            at: since,
            state: State::Alive,
            incarnation: self.incarnation,
            cause: Cause::Announced {
                incarnation: self.incarnation,
                via,
            },
            health: self.health.into(),
            rtt: None,
        }
    }
}

impl Deref for Entry {
    type Target = Identity;

    fn deref(&self) -> &Identity {
        &self.identity
    }
}

impl Entry {
    /// Creates an entry that neither the detector nor Serf's layer tracks yet.
    pub(crate) fn new(identity: Arc<Identity>, now: Time) -> Self {
        Self {
            number: identity.number().unwrap_or(u32::MAX),
            identity,
            incarnation: 0,
            state: State::Forgotten,
            status: None,
            first: None,
            state_since: now,
            status_ltime: 0,
            rare: None,
        }
    }

    pub(crate) fn identity(&self) -> &Arc<Identity> {
        &self.identity
    }

    /// The name's number in the interner, if any.
    pub(crate) fn number(&self) -> Option<u32> {
        Some(self.number).filter(|number| *number < u32::MAX)
    }

    /// Replaces the announced identity, discarding measurements if the address has changed. Differs
    /// from Serf: it keeps the round-trip times measured to the old address.
    pub(crate) fn set_identity(&mut self, identity: Arc<Identity>) {
        let before = self.addr();
        self.number = identity.number().unwrap_or(u32::MAX);
        self.identity = identity;
        if before != self.addr() {
            self.forget_measurements();
            if let Some(rare) = &mut self.rare {
                rare.silent_at = None;
                rare.joined_from = None;
            }
        }
    }

    /// The announced address.
    pub(crate) fn addr(&self) -> SocketAddr {
        SocketAddr::new(self.ip.to_canonical(), self.port)
    }

    /// The address this node uses to reach the member.
    pub(crate) fn reached_at(&self) -> SocketAddr {
        self.route().map_or_else(|| self.addr(), |route| **route)
    }

    fn route(&self) -> Option<&Arc<SocketAddr>> {
        self.rare.as_ref()?.route.as_ref()
    }

    /// Sets the address to send to, or `None` for the announced address. Returns whether it
    /// changed, in which case the measurements for the old path are discarded.
    pub(crate) fn reach_at(&mut self, route: Option<SocketAddr>) -> bool {
        let route = route.filter(|route| *route != self.addr());
        if self.route().map(|known| **known) == route {
            return false;
        }
        self.rare().route = route.map(Arc::new);
        self.forget_measurements();
        true
    }

    /// Records that the member is silent at this address but responds at another.
    pub(crate) fn avoid(&mut self, silent: SocketAddr) {
        self.rare().silent_at = Some(silent);
    }

    /// Records that the member acknowledged a direct ping at the address in use.
    pub(crate) fn confirm_route(&mut self) {
        self.rare().route_works = true;
    }

    pub(crate) fn route_works(&self) -> bool {
        self.rare.as_ref().is_some_and(|rare| rare.route_works)
    }

    pub(crate) fn avoids(&self, addr: SocketAddr) -> bool {
        self.rare
            .as_ref()
            .is_some_and(|rare| rare.silent_at == Some(addr))
    }

    pub(crate) fn is_live(&self) -> bool {
        matches!(self.state, State::Alive | State::Suspect)
    }

    /// The highest memberlist protocol version that the member understands.
    pub(crate) fn protocol_max(&self) -> u8 {
        self.versions[1]
    }

    /// When the detector's state last changed.
    pub(crate) fn state_since(&self) -> Time {
        self.state_since
    }

    /// Sets the detector's state. Meant for the table, which keeps a count of each state.
    pub(crate) fn set_state(&mut self, state: State, now: Time) {
        // The compact evidence takes its time from `state_since`, which is about to change.
        self.expand_evidence();
        self.state = state;
        self.state_since = now;
    }

    fn rare(&mut self) -> &mut Rare {
        self.rare.get_or_insert_default()
    }

    // ---- rarely used fields ----

    /// When the member became leaving, failed or left, or time zero if it never did.
    pub(crate) fn gone_since(&self) -> Time {
        self.rare
            .as_ref()
            .map_or(Time::ZERO, |rare| rare.gone_since)
    }

    pub(crate) fn set_gone_since(&mut self, at: Time) {
        self.rare().gone_since = at;
    }

    pub(crate) fn joined_from(&self) -> Option<IpAddr> {
        self.rare.as_ref()?.joined_from.as_deref().copied()
    }

    pub(crate) fn set_joined_from(&mut self, source: IpAddr) {
        self.rare().joined_from = Some(Box::new(source));
    }

    pub(crate) fn suspicion(&self) -> Option<&Suspicion> {
        self.rare.as_ref()?.suspicion.as_deref()
    }

    pub(crate) fn suspicion_mut(&mut self) -> Option<&mut Suspicion> {
        self.rare.as_mut()?.suspicion.as_deref_mut()
    }

    pub(crate) fn set_suspicion(&mut self, suspicion: Suspicion) {
        self.rare().suspicion = Some(Box::new(suspicion));
    }

    pub(crate) fn take_suspicion(&mut self) -> Option<Box<Suspicion>> {
        self.rare.as_mut()?.suspicion.take()
    }

    pub(crate) fn measured(&self) -> Option<&Measured> {
        self.rare.as_ref()?.measured.as_deref()
    }

    pub(crate) fn set_measured(&mut self, measured: Measured) {
        self.rare().measured = Some(Box::new(measured));
    }

    /// Discards the member's coordinate and round-trip times.
    pub(crate) fn forget_measured(&mut self) {
        if let Some(rare) = &mut self.rare {
            rare.measured = None;
        }
    }

    fn forget_measurements(&mut self) {
        if let Some(rare) = &mut self.rare {
            rare.measured = None;
            rare.answered = None;
            rare.route_works = false;
        }
    }

    pub(crate) fn answered(&self) -> Option<&Answered> {
        self.rare.as_ref()?.answered.as_ref()
    }

    pub(crate) fn set_answered(&mut self, answered: Answered) {
        self.rare().answered = Some(answered);
    }

    // ---- evidence ----

    /// The member's most recent changes, oldest first.
    pub(crate) fn evidence(&self) -> Vec<Evidence> {
        match (&self.first, &self.rare) {
            (Some(first), _) => vec![first.evidence(self.state_since)],
            (None, Some(rare)) => rare.evidence.clone(),
            (None, None) => Vec::new(),
        }
    }

    pub(crate) fn add_evidence(&mut self, evidence: Evidence) {
        let is_first = self.first.is_none()
            && self
                .rare
                .as_ref()
                .is_none_or(|rare| rare.evidence.is_empty());
        if is_first && let Some(short) = Joining::of(&evidence, self.state_since) {
            self.first = Some(short);
            return;
        }
        self.expand_evidence();
        let history = &mut self.rare().evidence;
        if history.len() == EVIDENCE_MAX {
            history.remove(0);
        } else if history.is_empty() {
            history.reserve_exact(1);
        }
        history.push(evidence);
    }

    /// Expands the first piece of evidence from its compact form.
    fn expand_evidence(&mut self) {
        if let Some(first) = self.first.take() {
            let evidence = first.evidence(self.state_since);
            self.rare().evidence = vec![evidence];
        }
    }

    pub(crate) fn view(&self) -> Member {
        Member {
            name: self.name.clone(),
            addr: self.addr(),
            meta: self.meta.clone(),
            status: self.status.unwrap_or(Status::Left),
            state: self.state,
            state_since: self.state_since,
            incarnation: self.incarnation,
            status_ltime: self.status_ltime,
            versions: Versions::from_bytes(self.versions),
            route: self.route().cloned(),
        }
    }

    pub(crate) fn check_invariants(&self) {
        let name = &self.name;
        assert!(
            self.state != State::Forgotten || self.status.is_some(),
            "{name} is known to neither the detector nor Serf's layer"
        );
        assert_eq!(
            self.state == State::Suspect,
            self.suspicion().is_some(),
            "{name}: a member is suspect if and only if it has a suspicion"
        );
        if let Some(suspicion) = self.suspicion() {
            suspicion.check_invariants();
        }
        let full = self.rare.as_ref().map_or(0, |rare| rare.evidence.len());
        assert!(
            full <= EVIDENCE_MAX && (self.first.is_none() || full == 0),
            "{name}: {full} pieces of evidence"
        );
        assert!(
            self.measured().is_none() || self.status.is_some(),
            "{name} is erased but still has a coordinate"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::capabilities::Capabilities;
    use crate::membership::identity::Announced;
    use crate::membership::interner::identify;

    fn at(secs: u64) -> Time {
        Time::ZERO + Duration::from_secs(secs)
    }

    fn announced(at: Time, incarnation: u32, via: Path) -> Evidence {
        let cause = Cause::Announced { incarnation, via };
        Evidence {
            at,
            state: State::Alive,
            incarnation,
            cause,
            health: 2,
            rtt: None,
        }
    }

    #[test]
    fn compact_evidence_round_trips() {
        let heard = Announced {
            name: "a",
            ip: [10, 0, 0, 1].into(),
            port: 7946,
            meta: b"",
            versions: [1, 5, 2, 2, 5, 5],
            abilities: Capabilities::NONE,
        };
        let four: SocketAddr = "10.0.0.9:7946".parse().unwrap();
        let six: SocketAddr = "[fd00::9]:7946".parse().unwrap();
        for via in [
            Path::Packet(four),
            Path::PushPull(four),
            Path::Packet(six),
            Path::Local,
        ] {
            let mut entry = Entry::new(identify(None, None, &heard), at(0));
            entry.set_state(State::Alive, at(1));
            let mut given = vec![announced(at(1), 7, via)];
            entry.add_evidence(given[0].clone());
            let short = matches!(
                via,
                Path::Packet(SocketAddr::V4(_)) | Path::PushPull(SocketAddr::V4(_))
            );
            assert_eq!(entry.rare.is_none(), short, "{via:?}");
            assert_eq!(entry.evidence(), given);
            // A later incarnation or state must not alter the recorded evidence.
            entry.incarnation = 8;
            entry.set_state(State::Left, at(2));
            assert_eq!(entry.evidence(), given);
            for more in 2..12 {
                given.push(announced(at(more), 8, via));
                entry.add_evidence(given.last().unwrap().clone());
                given.drain(..given.len().saturating_sub(EVIDENCE_MAX));
                assert_eq!(entry.evidence(), given);
            }
        }
    }
}
