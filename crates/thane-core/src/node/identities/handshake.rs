//! Checks the hello that follows a TLS handshake, and handles streams that use the wrong transport.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use thane_wire::secure::{self, Greeting, Hello, RECORDS_LAYER, Refusal};
use thane_wire::stream::{self, Role, StreamError, StreamMessage};
use thane_wire::wire::{self, Most, wire};

use crate::api::notice::{Level, Subsystem};
use crate::api::output::{ExchangeError, Output, StreamId};
use crate::context::Context;
use crate::context::identities::keys::KeyPair;
use crate::context::identities::refusals::is_ban;
use crate::context::identities::transport::{StreamState, Transport};
use crate::context::identities::{LastRefusal, Peer, Sender};
use crate::context::streams::{Purpose, Stream};
use crate::layer::registry::Layers;
use crate::node::identities::Gatekeeper;
use crate::node::{Node, StreamFailure};
use crate::trust::credential::{AdmissionGrant, TokenRecord};
use crate::trust::limits::PAGE_RECORDS_MAX;
use crate::trust::record::Record;
use crate::trust::signature::PublicKey;
use crate::util::encoded;

/// Maximum number of datagram key pairs. Only the holder of a token for many names can reach it.
pub(in crate::node) const KEYS_MAX: usize = 1 << 18;

/// Operator records that precede a state exchange.
struct Page {
    records: Vec<Record>,
}

wire! {
    struct Page { records: Most<PAGE_RECORDS_MAX> }
}

impl Node {
    /// Handles the hello of an inbound stream.
    pub(crate) fn secure_stream_accepted(
        &mut self,
        from: SocketAddr,
        key: PublicKey,
        hello: &Bytes,
    ) -> Option<StreamId> {
        self.cx.identities.as_ref()?;
        let id = self.stream_accepted(from)?;
        self.cx
            .identities
            .as_mut()?
            .streams
            .insert(id, StreamState::new(id, Transport::Secure, None));
        let Ok(Hello::Greeting(greeting)) = Hello::decode(hello) else {
            refuse_dialer(&mut self.cx, id, None, Refusal::Malformed);
            return Some(id);
        };
        match authenticate(&mut self.cx, &mut self.layers, key, &greeting) {
            Ok(peer) => {
                let entry = self.cx.table.find(&peer.name).map(|id| &self.cx.table[id]);
                let is_member =
                    entry.is_some_and(|entry| entry.is_live() && entry.addr() == peer.addr);
                let keeps_keys = greeting.keeps_keys
                    || is_member && self.cx.keys_for(&peer.name, peer.addr).is_none();
                self.gatekeeper
                    .admit(&mut self.cx, id, peer, &greeting, keeps_keys);
                let hello = self.cx.identities.as_ref()?.hello(
                    self.cx.own_addr(),
                    &self.cx.config.label,
                    keeps_keys,
                );
                self.cx.write_sealed(id, hello);
            }
            Err(reason) => refuse_dialer(&mut self.cx, id, Some(&greeting), reason),
        }
        Some(id)
    }

    /// Reports an inbound handshake that broke off before the hello.
    pub(crate) fn handshake_failed(&mut self, from: SocketAddr, error: &str) {
        self.cx
            .count_identity(|counters| &mut counters.handshakes_failed);
        // A peer abandons its handshake whenever an ack makes the stream unnecessary.
        self.cx.notice(
            Level::Debug,
            Subsystem::Memberlist,
            "handshake_failed",
            None,
            || format!("a handshake with {from} failed: {error}"),
        );
    }

    /// Handles the hello of an outbound stream.
    pub(crate) fn secure_stream_connected(
        &mut self,
        driver_id: StreamId,
        key: PublicKey,
        hello: &Bytes,
    ) {
        let Some(id) = awaiting_hello(&self.cx, driver_id) else {
            return;
        };
        let Some(to) = self.cx.streams.get(&id).map(|stream| stream.peer) else {
            return;
        };
        match check_acceptor(&mut self.cx, &mut self.layers, id, to, key, hello) {
            Ok((peer, greeting)) => {
                self.gatekeeper
                    .admit(&mut self.cx, id, peer, &greeting, greeting.keeps_keys);
                self.cx.confirm_keys(driver_id);
                self.stream_connected(id);
            }
            Err(ExchangeError::Refused(reason)) if is_ban(reason) => {
                if let Some(state) = self.cx.stream_state_mut(id) {
                    state.refusal = Some(reason);
                }
            }
            Err(error) => self.abort_stream(id, error),
        }
    }

    /// Ends a stream whose acceptor has claimed a ban. Returns false for any other stream.
    pub(in crate::node) fn ends_in_refusal(&mut self, id: StreamId) -> bool {
        let Some(reason) = self.cx.stream_state(id).and_then(|state| state.refusal) else {
            return false;
        };
        self.abort_stream(id, ExchangeError::Refused(reason));
        true
    }

    /// Reads the records that follow a refusal. The acceptor has not authenticated, so nothing else
    /// is accepted.
    fn read_bans(&mut self, id: StreamId, mut bytes: &[u8]) {
        while let Some((decoder, codec)) = self.cx.decoder_of(id) {
            match decoder.push(codec, std::mem::take(&mut bytes)) {
                Ok(None) => return,
                Ok(Some(StreamMessage::Talk {
                    layer: RECORDS_LAYER,
                    message,
                })) => {
                    decoder.go_on();
                    self.records_arrived(id, &message);
                }
                _ => {
                    self.ends_in_refusal(id);
                    return;
                }
            }
        }
    }

    /// Handles a peer that does not speak TLS.
    pub(crate) fn peer_has_no_tls(&mut self, driver_id: StreamId) {
        let Some(id) = awaiting_hello(&self.cx, driver_id) else {
            return;
        };
        if !self.cx.fall_back(id, Transport::Plain) {
            self.cx
                .count_identity(|counters| &mut counters.handshakes_failed);
            let problem = "the peer did not start TLS; check that it has an identity";
            self.stream_failed(id, StreamFailure::Other(problem.to_owned()));
        }
    }

    /// Returns whether data on this stream may be read, and if so records its sender.
    pub(in crate::node) fn admits_data(&mut self, id: StreamId, bytes: &[u8]) -> bool {
        let Some(identities) = &mut self.cx.identities else {
            return true;
        };
        match identities.streams.get(&id) {
            Some(StreamState {
                peer: Some(peer),
                driver_id,
                ..
            }) => {
                let keys = *driver_id;
                identities.sender = Some(Sender {
                    peer: peer.clone(),
                    keys: None,
                });
                // A dialer writes only after it has read the acceptor's hello, so it has the keys.
                self.cx.confirm_keys(keys);
                true
            }
            Some(StreamState {
                refusal: Some(_), ..
            }) => {
                self.read_bans(id, bytes);
                false
            }
            Some(StreamState {
                transport: Transport::Secure,
                ..
            }) => false,
            _ if identities.is_required => {
                refuse_plain_stream(&mut self.cx, id, bytes);
                false
            }
            _ => true,
        }
    }

    /// Handles operator records that precede a message. The records may revoke the member that sent
    /// them, which closes the stream.
    pub(in crate::node) fn records_arrived(&mut self, id: StreamId, page: &Bytes) {
        match wire::decode(page) {
            Ok(Page { records }) => {
                // A member that wants only keys has already joined, so this node may have missed
                // its announcement.
                let is_unknown = self
                    .cx
                    .sender()
                    .is_some_and(|peer| self.cx.table.find(&peer.name).is_none());
                if records.is_empty() && is_unknown {
                    self.exchange_soon();
                }
                if let Some(stream) = self.cx.streams.get_mut(&id) {
                    // The peer may now close the stream without an error, since its message has not
                    // begun.
                    stream.bytes_received = 0;
                }
                super::merge_records(&mut self.cx, &mut self.layers, &records);
                self.review_identities();
            }
            Err(error) => self.abort_stream(id, StreamError::from(error).into()),
        }
    }
}

impl Gatekeeper {
    /// Records a successful handshake.
    fn admit(
        &mut self,
        cx: &mut Context,
        id: StreamId,
        peer: Arc<Peer>,
        theirs: &Greeting,
        keeps_keys: bool,
    ) {
        let Some(identities) = &mut cx.identities else {
            return;
        };
        let Some(state) = identities.streams.get_mut(&id) else {
            return;
        };
        identities.counters.handshakes += 1;
        identities.refusals.peer_admitted(&peer.name);
        if identities.hints.get(&peer.addr) == Some(&Transport::Plain) {
            identities.hints.remove(&peer.addr);
        }
        state.peer = Some(peer.clone());
        state.owes_records = theirs.records != identities.directory.digest();
        // A member with a new key may repeat the announcement of its previous run, which this node
        // would mistake for a duplicate.
        let has_new_key = identities
            .proofs
            .get(&peer.name)
            .is_some_and(|proof| proof.admission != peer.admission);
        let name = peer.name.clone();
        if keeps_keys && identities.keys.len() < KEYS_MAX {
            let seen_at = cx
                .streams
                .get(&id)
                .filter(|it| it.purpose != Purpose::Inbound)
                .map(|it| it.peer);
            let stream = state.driver_id;
            identities.keys.add(KeyPair {
                id: stream,
                peer,
                seen_at,
                since: cx.now,
                is_confirmed: false,
            });
            cx.outputs.push_back(Output::KeepKeys { stream });
            if has_new_key {
                self.greet_soon(cx, name);
            }
        }
    }
}

/// Checks a credential against the key that TLS has proven.
fn authenticate(
    cx: &mut Context,
    layers: &mut Layers,
    key: PublicKey,
    greeting: &Greeting,
) -> Result<Arc<Peer>, Refusal> {
    let Some(identities) = &mut cx.identities else {
        return Err(Refusal::Unknown);
    };
    let record = Record::decode(&greeting.record).ok();
    let token = record
        .as_ref()
        .and_then(TokenRecord::of)
        .ok_or(Refusal::Malformed)?;
    let admission = AdmissionGrant {
        key,
        token: token.id,
        signature: greeting.signature,
    };
    if greeting.label != cx.config.label && !cx.config.skip_inbound_label_check {
        return Err(Refusal::OtherLabel);
    }
    if !identities.is_admitted(&greeting.name, &admission) {
        return Err(Refusal::Forged);
    }
    let is_new = identities.directory.token(&token.id).is_none();
    identities.directory.offer(&token)?;
    let role = identities.directory.role(&greeting.name, &admission);
    if is_new {
        super::share_token(cx, layers, &token.id);
    }
    let addr = SocketAddr::new(greeting.addr.ip().to_canonical(), greeting.addr.port());
    Ok(Arc::new(Peer {
        name: cx.table.intern(&greeting.name),
        admission,
        role: role?,
        addr,
    }))
}

fn report_refusal(cx: &mut Context, peer: SocketAddr, hello: Option<&Greeting>, reason: Refusal) {
    cx.count_identity(|counters| &mut counters.peers_refused);
    if let Some((identities, hello)) = cx.identities.as_mut().zip(hello) {
        identities
            .refusals
            .peer_refused(&hello.name, peer, reason, cx.now);
    }
    cx.notice(
        Level::Warn,
        Subsystem::Memberlist,
        "peer_refused",
        None,
        || match hello {
            Some(Greeting { name, .. }) => {
                format!("refused {peer}, which claims to be {name:?}: {reason}")
            }
            None => format!("refused {peer}: {reason}"),
        },
    );
}

fn refuse_dialer(cx: &mut Context, id: StreamId, hello: Option<&Greeting>, reason: Refusal) {
    let Some(stream) = cx.take_stream(id) else {
        return;
    };
    report_refusal(cx, stream.peer, hello, reason);
    cx.write_sealed(id, Hello::Refused(reason).frame());
    // Only a credential of this operator gets as far as a ban. Its holder must also learn who
    // else is banned.
    if let Some(identities) = cx.identities.as_ref().filter(|_| is_ban(reason)) {
        send_pages(
            cx,
            id,
            &identities.directory.bans().cloned().collect::<Vec<_>>(),
        );
    }
    cx.close(id);
}

/// Returns the node's ID for a stream whose outbound handshake is in progress.
fn awaiting_hello(cx: &Context, driver_id: StreamId) -> Option<StreamId> {
    let id = cx.stream_for(driver_id)?;
    (cx.is_secure(id) && !cx.streams.get(&id)?.connected).then_some(id)
}

fn check_acceptor(
    cx: &mut Context,
    layers: &mut Layers,
    id: StreamId,
    to: SocketAddr,
    key: PublicKey,
    hello: &Bytes,
) -> Result<(Arc<Peer>, Greeting), ExchangeError> {
    let is_layer = cx
        .streams
        .get(&id)
        .is_some_and(|it| matches!(it.purpose, Purpose::Talk { .. }));
    let greeting = match Hello::decode(hello) {
        Ok(Hello::Greeting(greeting)) => greeting,
        Ok(Hello::Refused(reason)) => {
            // A seed in another cluster says nothing about this node's standing in its own.
            if !cx.streams.get(&id).is_some_and(Stream::is_visit) {
                refused_by(cx, to, reason, is_layer);
            }
            return Err(ExchangeError::Refused(reason));
        }
        Err(_malformed) => {
            report_refusal(cx, to, None, Refusal::Malformed);
            return Err(ExchangeError::Untrusted(Refusal::Malformed));
        }
    };
    let peer = authenticate(cx, layers, key, &greeting).map_err(|reason| {
        report_refusal(cx, to, Some(&greeting), reason);
        ExchangeError::Untrusted(reason)
    })?;
    if let Some(identities) = &mut cx.identities {
        identities.last_refusal = None;
        identities.refusals.unresolved = None;
    }
    if let Some(name) = cx.stream_state(id).and_then(|state| state.expected.clone()) {
        // A layer chooses a member by its announced role, and a token with a lower role may
        // cover the same name.
        if peer.name != name || is_layer && Some(peer.role) < cx.role_of(&name) {
            cx.count_identity(|counters| &mut counters.handshakes_failed);
            cx.notice(
                Level::Info,
                Subsystem::Memberlist,
                "wrong_peer",
                Some(name.clone()),
                || {
                    format!(
                        "expected {name} at {to}, but found {} with the role {}",
                        peer.name, peer.role
                    )
                },
            );
            return Err(ExchangeError::Stranger { name });
        }
    }
    Ok((peer, greeting))
}

fn refused_by(cx: &mut Context, by: SocketAddr, reason: Refusal, is_layer: bool) {
    let Some(identities) = &mut cx.identities else {
        return;
    };
    identities.counters.refused_by_peers += 1;
    identities.last_refusal = Some(LastRefusal {
        by,
        at: cx.now,
        reason,
    });
    // A layer may have called another cell, whose settings say nothing about this node's own
    // cell.
    if is_ban(reason) || !is_layer {
        identities.refusals.unresolved = identities.last_refusal;
    }
    cx.notice(
        Level::Error,
        Subsystem::Memberlist,
        "identity_refused",
        None,
        || format!("{by} refused this node's identity: {reason}"),
    );
}

/// Dials a stream again with TLS, if this reply says that the peer requires TLS. Returns
/// whether the stream was redialed.
pub(in crate::node) fn retries_with_tls(
    cx: &mut Context,
    id: StreamId,
    reply: &Result<Option<StreamMessage>, StreamError>,
    bytes: &[u8],
) -> bool {
    let is_plain = cx
        .stream_state(id)
        .is_some_and(|state| state.transport == Transport::Plain);
    let text = match reply {
        Ok(Some(StreamMessage::Error(text))) => text.as_bytes(),
        // The peer may no longer have a gossip key, in which case the decoder rejects its
        // reply.
        Err(StreamError::Encryption(_)) => bytes,
        _ => return false,
    };
    is_plain && secure::says_identities_required(text) && cx.fall_back(id, Transport::Secure)
}

fn refuse_plain_stream(cx: &mut Context, id: StreamId, start: &[u8]) {
    let Some(from) = cx.take_stream(id).map(|stream| stream.peer) else {
        return;
    };
    let reply = encoded(secure::encode_identities_required);
    // The peer can read the reason only if the reply is encrypted, or unencrypted, like the
    // peer's own request.
    if cx.codec.seals() && secure::uses_gossip_key(start) {
        cx.write(id, Role::Acceptor, &reply);
    } else {
        cx.write_sealed(id, reply.into());
    }
    cx.close(id);
    cx.count_identity(|counters| &mut counters.plain_streams_refused);
    cx.notice(
        Level::Warn,
        Subsystem::Memberlist,
        "plain_stream_refused",
        None,
        || {
            format!(
                "refused a stream from {from}: identities are required, and it does not use TLS"
            )
        },
    );
}

/// Sends this node's records ahead of its state, if the peer's records differ. The peer then
/// knows every revocation and every join token before it reads the first announcement.
pub(in crate::node) fn send_records_first(cx: &mut Context, id: StreamId) {
    if !cx
        .stream_state_mut(id)
        .is_some_and(|state| std::mem::take(&mut state.owes_records))
    {
        return;
    }
    let records = cx
        .identities
        .iter()
        .flat_map(|identities| identities.directory.records());
    send_pages(cx, id, &records.cloned().collect::<Vec<_>>());
}

fn send_pages(cx: &mut Context, id: StreamId, records: &[Record]) {
    for page in Record::pages(records) {
        send_page(cx, id, page);
    }
}

/// Ends a stream that was dialed only for its keys. An empty page of records shows the acceptor
/// that this node has the keys.
pub(in crate::node) fn finish_handshake(cx: &mut Context, id: StreamId) {
    if cx.is_secure(id) {
        send_page(cx, id, &[]);
    }
    cx.take_stream(id);
    cx.close(id);
}

fn send_page(cx: &mut Context, id: StreamId, records: &[Record]) {
    let mut message = Vec::new();
    stream::encode_talk(
        RECORDS_LAYER,
        &wire::encode(&Page {
            records: records.to_vec(),
        }),
        &mut message,
    );
    cx.write(id, Role::Acceptor, &message);
}
