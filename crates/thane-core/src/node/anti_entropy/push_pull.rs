//! Full state exchanges (push/pull): encoding this node's state, and merging a peer's.
//!
//! Source: memberlist `net.go` and `state.go` (sendLocalState, mergeRemoteState, mergeState); Serf
//! `delegate.go`.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::ops::RangeBounds;
use std::sync::Arc;

use bytes::Bytes;
use thane_wire::CollectExt;
use thane_wire::gossip::{Alive, Dead, NodeState, NodeStateKind, Suspect, ip_bytes, ip_from_bytes};
use thane_wire::serf::{PushPullState, SerfMessage, UserEvents};
use thane_wire::stream::{PushPull, Role};

use crate::api::delegate::{Candidate, Veto};
use crate::api::event::{Cause, Path};
use crate::api::member::{State, Status};
use crate::api::notice::{Level, Subsystem};
use crate::api::output::{ExchangeError, OpId};
use crate::context::Context;
use crate::context::packets::Receiver;
use crate::context::slow_lines::is_slow;
use crate::context::streams::{Purpose, Stream};
use crate::gossip::nonces::Sealed;
use crate::membership::entry::Entry;
use crate::membership::identity::Identity;
use crate::membership::shared_state::{Form, Listed, SharedMessage};
use crate::node::Node;
use crate::node::anti_entropy::event_history::EventHistory;
use crate::node::anti_entropy::log_guard;
use crate::node::anti_entropy::own_member_list::SHARED_MEMBERS_MIN;
use crate::node::detector::FailureDetector;
use crate::timers::Timer;
use crate::trust::announcement::Proof;
use crate::util::encoded;
use crate::util::formulas::push_pull_scale;
use crate::util::member_id::MemberId;
use crate::util::rng::Drawn;

impl Node {
    /// Exchanges state with a random live member. The interval grows with the cluster.
    pub(in crate::node) fn push_pull_tick(&mut self) {
        let scale = push_pull_scale(self.cx.table.known());
        self.cx.timers.set(
            self.cx.now + self.cx.config.push_pull_interval * scale,
            Timer::PushPullTick,
        );
        self.anti_entropy.allow_extra_push_pulls();
        if !self.cx.push_pull_must_wait()
            && !self.cx.defers_state_exchange()
            && let Some(id) = choose_partner(&mut self.cx)
            && !self.begin_spot_check(id)
        {
            self.exchange_state_with(id);
        }
    }

    pub(in crate::node) fn push_pull_with_random_peer(&mut self) {
        if let Some(id) = choose_partner(&mut self.cx) {
            self.exchange_state_with(id);
        }
    }

    pub(in crate::node) fn exchange_state_with(&mut self, id: MemberId) {
        let to = self.cx.table[id].reached_at();
        let may_compare = self.may_compare();
        let purpose = self.cx.exchange_with(id, may_compare);
        self.cx.dial(to, Receiver::Member(id), purpose);
    }

    /// Returns a push/pull message with the full state, framed for the stream and encrypted if
    /// required.
    pub(in crate::node) fn sealed_state(
        &mut self,
        role: Role,
        join: bool,
        history: EventHistory,
        drawn: Drawn,
    ) -> Bytes {
        if let Some(bytes) = self.shared_state(role, join, history) {
            return bytes;
        }
        let message = self.whole_state(join, history);
        let nonce = self.cx.nonce(drawn, Sealed::Stream, &[&message]);
        self.cx.codec.seal_stream(role, &message, nonce).into()
    }

    /// Returns a push/pull message with the full state.
    pub(in crate::node) fn whole_state(&self, join: bool, history: EventHistory) -> Vec<u8> {
        self.state_with(
            join,
            history,
            &self.anti_entropy.raft_log_trailer(&self.cx, &self.layers),
        )
    }

    pub(in crate::node) fn state_with(
        &self,
        join: bool,
        history: EventHistory,
        trailer: &[u8],
    ) -> Vec<u8> {
        let members = self.cx.table.ring().iter().map(|id| &self.cx.table[*id]);
        let records = members.map(|entry| (&**entry.identity(), entry.incarnation, entry.state));
        let known = self
            .cx
            .table
            .iter()
            .filter(|(_, entry)| entry.status.is_some());
        let status_ltimes = known
            .map(|(_, entry)| (&*entry.name, entry.status_ltime))
            .collect();
        self.encode_state(join, records, status_ltimes, history, trailer)
    }

    /// Returns the same message from the cache shared by the nodes in this process, if the cache
    /// applies.
    fn shared_state(&mut self, role: Role, join: bool, history: EventHistory) -> Option<Bytes> {
        let interner = self.cx.config.interner.clone()?;
        let config = self.cx.codec.config();
        if self.cx.table.len() < SHARED_MEMBERS_MIN
            || !config.keyring.is_empty()
            || self.cx.identities.is_some()
        {
            return None;
        }
        let trailer = self.anti_entropy.raft_log_trailer(&self.cx, &self.layers);
        let form = Form {
            role,
            join,
            compression: config.compression,
            label: config.label.clone(),
            user_state: self
                .encode_user_state(Vec::new(), false, history, &trailer)
                .into(),
        };
        let table = &self.cx.table;
        let own_member_list = &mut self.anti_entropy.own_member_list;
        let member_list = interner.states(|states| own_member_list.update(table, states))?;
        if let Some(bytes) = interner.states(|states| states.message(&member_list, &form)) {
            return Some(bytes);
        }
        let records = member_list
            .iter()
            .map(|held| (&*held.identity, held.incarnation, held.state));
        let known = member_list.iter().filter(|held| held.status.is_some());
        let status_ltimes = known
            .map(|held| (&*held.identity.name, held.status_ltime))
            .collect();
        let message = self.encode_state(join, records, status_ltimes, history, &trailer);
        // Nothing is encrypted here, so there is no nonce.
        let bytes = Bytes::from(self.cx.codec.seal_stream(role, &message, [0; 12]));
        interner.states(|states| states.add(member_list, form, bytes.clone()));
        Some(bytes)
    }

    /// Reduces a shared state exchange to the records that differ from this node's. Merging them
    /// has the same result, since a known announcement, death or status time changes nothing.
    pub(in crate::node) fn changed_records(&self, message: &SharedMessage) -> Option<PushPull> {
        // A delegate must see all members, a command may need to know which were found, and a leave
        // has special rules.
        if !self.is_merge_idempotent() {
            return None;
        }
        let news = self
            .anti_entropy
            .own_member_list
            .changed_members(&self.cx.table, message);
        // The cell guard needs the complete list.
        let cell = self.cx.config.cell.as_ref();
        if cell.is_some_and(|own| {
            news.iter()
                .any(|listed| own.other_in(&listed.identity.meta).is_some())
        }) {
            return None;
        }
        // An exchange is rejected only if no record is compatible, which a partial list cannot
        // show.
        let fits = |listed: &&Listed| {
            listed.state != State::Alive || self.cx.versions_fit(&listed.identity.versions)
        };
        let form = &message.form;
        let SerfMessage::PushPull(of_serf) = SerfMessage::decode(&form.user_state).ok()? else {
            return None;
        };
        news.iter()
            .all(fits)
            .then(|| exchange_of(form.join, &news, of_serf))
    }

    /// Encodes a push/pull message with these members, and with their status times in Serf's part.
    fn encode_state<'a>(
        &self,
        join: bool,
        members: impl Iterator<Item = (&'a Identity, u32, State)>,
        status_ltimes: Vec<(&'a str, u64)>,
        history: EventHistory,
        trailer: &[u8],
    ) -> Vec<u8> {
        let count = self.cx.table.known();
        let mut records = Vec::with_capacity(128 * count);
        for (identity, incarnation, state) in members {
            encode_record(
                identity,
                self.cx.proof_of(&identity.name),
                incarnation,
                state,
                &mut records,
            );
        }
        let user_state = self.encode_user_state(status_ltimes, true, history, trailer);
        let mut message = Vec::with_capacity(records.len() + user_state.len() + 64);
        PushPull::encode(join, count, &records, &user_state, &mut message);
        message
    }

    /// Encodes Serf's part: the clocks, status times, departed members and recent user events.
    /// Differs from Serf: it sends a slot for each of its 512 Lamport times, even if the slot is
    /// empty.
    fn encode_user_state(
        &self,
        status_ltimes: Vec<(&str, u64)>,
        with_left: bool,
        history: EventHistory,
        trailer: &[u8],
    ) -> Vec<u8> {
        let left = if with_left { self.cx.table.left() } else { &[] };
        let left = left.iter().map(|id| &*self.cx.table[*id].name).collect();
        let events = &self.serf.user_events;
        let recent = events.buffer().first_recent(events.time())..;
        let mut user_state = if history.has_events {
            self.user_state_of(status_ltimes, left, &recent)
        } else {
            self.user_state_of(status_ltimes, left, &(0..0))
        };
        self.add_bare_digests(history, &mut user_state);
        if let Some(summary) = events.summary() {
            summary.add_to(&mut user_state);
        }
        user_state.extend_from_slice(trailer);
        user_state
    }

    /// Encodes Serf's half of an exchange with these members, and the user events of these Lamport
    /// times.
    pub(super) fn user_state_of(
        &self,
        status_ltimes: Vec<(&str, u64)>,
        left: Vec<&str>,
        times: &impl RangeBounds<u64>,
    ) -> Vec<u8> {
        let slots = self.serf.user_events.exchanged(times);
        let events = slots.map(|(ltime, events)| {
            let events = events
                .into_iter()
                .map(|event| (&*event.name, Some(&event.payload[..])))
                .collect();
            Some(UserEvents { ltime, events })
        });
        let state = PushPullState {
            ltime: self.serf.clock.time(),
            status_ltimes,
            left_members: Some(left),
            event_ltime: self.serf.user_events.time(),
            events: Some(events.collect()),
            query_ltime: self.serf.queries.time(),
        };
        let mut bytes = Vec::with_capacity(24 * state.status_ltimes.len() + 128);
        SerfMessage::PushPull(state).encode(&mut bytes);
        self.serf.user_events.add_labels(times, &mut bytes);
        bytes
    }

    /// Merges a peer's state. `part_of` is the command that started the exchange, if any.
    ///
    /// Differs from Serf, which accepts or rejects an exchange as a whole: here, a member with
    /// incompatible versions is skipped, and the exchange fails only if no member is compatible.
    pub(in crate::node) fn merge(
        &mut self,
        peer: SocketAddr,
        remote: &PushPull,
        part_of: Option<OpId>,
    ) -> Result<(), ExchangeError> {
        let via = Path::PushPull(peer);
        let own_name = self.cx.own_name();
        // Check this before merging, since afterward every member is known.
        let is_history = self.declines_history_of(peer, remote, part_of);
        self.detector.catching_up = is_new_only_locally(&self.cx);
        if self.detector.catching_up {
            self.cx.table.expect(remote.header.nodes);
        }
        let was_alone = !self.cx.detector_has_peers();
        let mut fitting = 0;
        let mut has_others = false;
        let mut misfit = None;
        for record in remote
            .nodes()
            .skip(FailureDetector::serf_only_records(&self.cx, remote))
        {
            match record {
                Ok(record)
                    if record.state == NodeStateKind::Alive && !record_fits(&self.cx, &record) =>
                {
                    misfit = Some(self.cx.table.intern(record.name));
                }
                Ok(record) => {
                    fitting += 1;
                    has_others |= *record.name != *own_name;
                    self.merge_record(&record, &own_name, via);
                }
                Err(error) => self
                    .cx
                    .drop_message(Subsystem::Memberlist, "record_dropped", || {
                        format!(
                            "dropped one member's record in a state exchange with {peer}: {error}"
                        )
                    }),
            }
        }
        let was_catching_up = std::mem::take(&mut self.detector.catching_up);
        self.newcomers_merged(was_catching_up);
        if let Some(name) = misfit {
            let error = ExchangeError::Versions { name };
            if fitting == 0 {
                return Err(error);
            }
            self.cx
                .notice(Level::Warn, Subsystem::Memberlist, "versions", None, || {
                    format!("skipped part of a state exchange with {peer}: {error}")
                });
        }
        self.cx.counters.push_pulls += 1;
        if !remote.user_state.is_empty() {
            self.merge_user_state(peer, remote, is_history);
        }
        // This node may have taken over another member's address. In that case it has just
        // exchanged state with itself, and no other member knows it yet.
        self.cx.has_cluster |= has_others || fitting == 0;
        if has_others {
            self.arrival.listed();
            if was_alone {
                self.check_former_address(peer, remote);
                log_guard::withhold_if_disputed(&mut self.cx, &mut self.detector, remote);
            }
        }
        Ok(())
    }

    /// Decides whether to merge with a peer's cluster. The application is asked only for exchanges
    /// that are part of a join, on either side (memberlist: `state.go`, mergeRemoteState,
    /// `NotifyMerge`).
    pub(in crate::node) fn admit_exchange(
        &mut self,
        remote: &PushPull,
        join: bool,
        dialed: Option<SocketAddr>,
    ) -> Result<(), Veto> {
        ask_delegate(&mut self.cx, remote, join)?;
        self.admit_log(remote, dialed)
    }

    /// Returns whether the exchange comes from another cluster and is meant for the previous owner
    /// of this node's address: the peer lists a different name at this address, and neither the
    /// peer nor any member it lists is known here. A join is always meant for this node.
    pub(in crate::node) fn is_meant_for_another(
        &mut self,
        peer: SocketAddr,
        remote: &PushPull,
    ) -> bool {
        let own = &self.cx.table[self.cx.own];
        let mut forerunner = None;
        for record in remote.nodes().flatten() {
            if *record.name == *own.name {
                return false;
            }
            let is_live = matches!(record.state, NodeStateKind::Alive | NodeStateKind::Suspect);
            let ip = ip_from_bytes(record.addr).map(|ip| ip.to_canonical());
            if is_live && ip == Some(own.addr().ip()) && self.cx.port_of(record.port) == own.port {
                forerunner = Some(record.name);
            }
        }
        let Some(forerunner) = forerunner.filter(|_| !remote.header.join) else {
            return false;
        };
        let is_peer = |entry: &Entry| entry.is_live() && entry.reached_at().ip() == peer.ip();
        if self
            .cx
            .table
            .iter()
            .any(|(id, entry)| id != self.cx.own && is_peer(entry))
            || self.shares_member(remote, &BTreeSet::new())
        {
            return false;
        }
        self.cx
            .drop_message(Subsystem::Memberlist, "state_for_another", || {
                format!(
                    "{peer} tried to exchange state with {forerunner}, which previously had this \
                 node's address; no state was sent"
                )
            });
        true
    }

    /// Applies a peer's record of a member as if it were a gossip message. A member that the peer
    /// considers dead only becomes suspect here, so that it can refute.
    fn merge_record(&mut self, record: &NodeState<'_>, own_name: &Arc<str>, via: Path) {
        let incarnation = record.incarnation;
        let node = record.name;
        let NodeState {
            addr,
            port,
            meta,
            versions,
            ..
        } = *record;
        let alive = Alive {
            incarnation,
            node,
            addr,
            port,
            meta,
            versions,
        };
        match record.state {
            NodeStateKind::Alive => self.announced(&alive, via),
            // Names are unique only within a cell.
            _ if self
                .cx
                .config
                .cell
                .as_ref()
                .is_some_and(|own| own.other_in(record.meta.unwrap_or_default()).is_some()) => {}
            _ if !self.verify_departed_record(&alive, via) => {}
            NodeStateKind::Left => {
                let dead = Dead {
                    incarnation,
                    node,
                    from: node,
                };
                self.detector
                    .dead(&mut self.cx, &dead, Cause::SaidGoodbye { via }, via);
            }
            // The accusation is about the former holder of this node's name.
            NodeStateKind::Dead | NodeStateKind::Suspect
                if FailureDetector::holder_in(&self.cx, record)
                    .is_some_and(|holder| self.detector.name_is_held(&mut self.cx, holder)) =>
            {
                self.contest_name();
            }
            NodeStateKind::Dead | NodeStateKind::Suspect => {
                let suspect = Suspect {
                    incarnation,
                    node,
                    from: own_name,
                };
                let cause = Cause::Accused {
                    by: own_name.clone(),
                    incarnation,
                    via,
                };
                self.detector.suspect(&mut self.cx, &suspect, cause, via);
            }
            _ => {}
        }
    }

    fn merge_user_state(&mut self, peer: SocketAddr, remote: &PushPull, is_history: bool) {
        let state = match SerfMessage::decode(&remote.user_state) {
            Ok(SerfMessage::PushPull(state)) => state,
            other => {
                return self.cx.drop_message(Subsystem::Serf, "user_state_dropped", || match other {
                    Ok(_) => format!(
                        "the state exchange with {peer} carries an unexpected message instead of \
                         Serf's state"
                    ),
                    Err(error) => format!("dropped Serf's half of a state exchange with {peer}: {error}"),
                });
            }
        };
        if !self.witness_peers_clocks(&state) {
            return;
        }
        self.merge_intents(&state, Path::PushPull(peer));
        if is_history {
            self.serf.user_events.ignore_before(state.event_ltime);
            self.note_skipped_history(peer, remote);
        }
        self.merge_bare_digests(remote);
        let slots = state.events.unwrap_or_default();
        self.review_event_reach();
        let encoded = (&remote.user_state[..], state.event_ltime);
        let events = &mut self.serf.user_events;
        events.receive(&mut self.cx, &slots, encoded, is_history);
        // Otherwise a later join would skip the events that this node has yet to fetch.
        if self.anti_entropy.history_sources.is_empty() {
            self.rejoin.caught_up(&mut self.cx);
            self.serf.user_events.note_history_known();
        }
    }

    /// Advances the Lamport clocks past the peer's. Returns false if one of them is implausibly far
    /// ahead, in which case the rest of the peer's state is ignored.
    fn witness_peers_clocks(&mut self, state: &PushPullState<'_>) -> bool {
        let clocks = [
            (&mut self.serf.clock, state.ltime),
            (self.serf.user_events.clock(), state.event_ltime),
            (self.serf.queries.clock(), state.query_ltime),
        ];
        let mut absurd = None;
        for (clock, theirs) in clocks {
            if theirs > 0 && clock.witness(theirs - 1).is_err() {
                absurd = Some(theirs);
            }
        }
        if let Some(theirs) = absurd {
            self.cx.refuse_jump(theirs);
            return false;
        }
        true
    }

    fn merge_intents(&mut self, state: &PushPullState<'_>, via: Path) {
        let own_name = self.cx.own_name();
        let left = state.left_members.as_deref().unwrap_or_default();
        let mut left_sorted = left.to_vec();
        left_sorted.sort_unstable();
        if !left.is_empty() {
            let ltime_of = state.status_ltimes.iter().copied().collect_map();
            for name in left {
                let listed = ltime_of.get(name).copied().unwrap_or(0);
                self.serf.listed_as_left(&mut self.cx, name, listed, via);
            }
        }
        for (name, ltime) in &state.status_ltimes {
            if left_sorted.binary_search(name).is_ok() {
                continue;
            }
            if **name == *own_name {
                self.serf.refute_peer_status(&mut self.cx, *ltime);
            } else {
                // Intents learned in an exchange are not gossiped further.
                self.serf.join_intent(&mut self.cx, *ltime, name, via);
            }
        }
    }
}

fn choose_partner(cx: &mut Context) -> Option<MemberId> {
    let own = cx.own;
    let is_partner = |id, entry: &Entry| id != own && entry.state == State::Alive;
    // A slow member makes its own exchanges, one at a time. Those of its peers would pile up.
    let fast = cx.choose_near(1, |id, entry| is_partner(id, entry) && !is_slow(entry));
    let any = || cx.choose_near(1, is_partner).first().copied();
    fast.first().copied().or_else(any)
}

/// Returns the shared state exchange whose buffer `bytes` points to, if this node can read it.
pub(in crate::node) fn shared_message(
    cx: &Context,
    role: Role,
    bytes: &[u8],
) -> Option<Arc<SharedMessage>> {
    let message = cx
        .config
        .interner
        .as_ref()?
        .states(|states| states.find(bytes))?;
    let form = &message.form;
    let config = cx.codec.config();
    let is_readable = form.role != role
        && form.label == config.label
        && !config.skip_inbound_label_check
        && config.keyring.is_empty()
        && cx.identities.is_none();
    is_readable.then_some(message)
}

/// Returns whether a peer's state is new only to this node. That is the case if this node knows
/// no other member, and no other peer has received or is about to receive this node's state.
/// Every member that could learn from the peer's state is then already in the peer's cluster,
/// where each member announces itself.
///
/// Differs from Serf: there, a member that joins a cluster of n members gossips all n again, to
/// members that already know them.
fn is_new_only_locally(cx: &Context) -> bool {
    let exchanging = |stream: &Stream| !matches!(stream.purpose, Purpose::Ping { .. });
    !cx.has_cluster && cx.table.len() == 1 && !cx.streams.values().any(exchanging)
}

fn ask_delegate(cx: &mut Context, remote: &PushPull, join: bool) -> Result<(), Veto> {
    let Some(delegate) = cx.config.delegate.as_ref().filter(|_| join) else {
        return Ok(());
    };
    let port = cx.config.bind_port;
    // Records that cannot be read are dropped later, with a notice.
    let records = remote.nodes().filter_map(Result::ok);
    let candidates: Vec<_> = records
        .filter_map(|record| Candidate::recorded(&record, port))
        .collect();
    let verdict = delegate.admit_merge(&candidates);
    cx.counters.merges_refused += u64::from(verdict.is_err());
    verdict
}

fn record_fits(cx: &Context, record: &NodeState<'_>) -> bool {
    record.versions.len() < 6 || cx.versions_fit(record.versions)
}

/// Appends the record of one member, unless the detector does not remember it.
pub(in crate::node) fn encode_record(
    identity: &Identity,
    proof: Option<&Proof>,
    incarnation: u32,
    state: State,
    out: &mut Vec<u8>,
) {
    let kind = match state {
        State::Alive => NodeStateKind::Alive,
        State::Suspect => NodeStateKind::Suspect,
        State::Dead => NodeStateKind::Dead,
        State::Left => NodeStateKind::Left,
        State::Forgotten => return,
    };
    let encode = |out: &mut Vec<u8>| {
        let (addr, addr_len) = ip_bytes(identity.ip);
        let versions = identity.version_bytes();
        let signed = proof.map(|proof| proof.behind(&versions));
        NodeState {
            name: &identity.name,
            addr: &addr[..addr_len],
            port: identity.port,
            meta: (!identity.meta.is_empty()).then_some(&identity.meta[..]),
            incarnation,
            state: kind,
            versions: signed.as_deref().unwrap_or(&versions),
        }
        .encode(out);
    };
    let ready = if state == State::Alive && proof.is_none() {
        identity.alive_record(incarnation, encode)
    } else {
        None
    };
    match ready {
        Some(record) => out.extend_from_slice(record),
        None => encode(out),
    }
}

/// Builds a state exchange with only these members. `of_serf` is Serf's part, without any members.
fn exchange_of<'a>(join: bool, members: &[&'a Listed], mut of_serf: PushPullState<'a>) -> PushPull {
    let mut records = Vec::new();
    let mut left = Vec::new();
    for held in members {
        let name = &*held.identity.name;
        encode_record(
            &held.identity,
            None,
            held.incarnation,
            held.state,
            &mut records,
        );
        of_serf
            .status_ltimes
            .extend(held.status.map(|_| (name, held.status_ltime)));
        left.extend((held.status == Some(Status::Left)).then_some(name));
    }
    of_serf.left_members = Some(left);
    let count = members
        .iter()
        .filter(|held| held.state != State::Forgotten)
        .count();
    let user_state = encoded(|out| SerfMessage::PushPull(of_serf).encode(out));
    PushPull::new(join, count, records.into(), user_state.into())
}

#[cfg(test)]
mod tests;
