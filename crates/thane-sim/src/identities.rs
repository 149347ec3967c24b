//! Simulates the driver's share of the work for member identities, without real cryptography.
//!
//! A TLS handshake is modeled as two extra round trips on the stream, in which each side sends its
//! public key. A datagram has its real header and size, but is not encrypted, and a hash replaces
//! its authentication tag. Everything that the core does, including its signatures, is real.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use bytes::{Buf as _, Bytes, BytesMut};
use thane_core::identity::{Identity, IdentityInput, Mode, PacketFault, PublicKey};
use thane_core::{Answer, Node, Output, OutputHash, StreamFailure, StreamId, Time};
use thane_wire::secure::{self, DATAGRAM, DatagramHeader, TLS_FIRST_BYTE};

use crate::drive::Input;
use crate::streams::{ConnId, Side};
use crate::world::{Engine, HostId, Observer, World};

/// Number of recent datagram counters that a receiver remembers in order to detect replays.
const REPLAY_WINDOW: usize = 1024;
/// The size of a datagram's authentication tag.
const TAG_BYTES: usize = secure::DATAGRAM_OVERHEAD - secure::DATAGRAM_HEADER_BYTES;

/// The identity settings of a host's processes.
#[derive(Debug, Clone)]
pub struct HostIdentity {
    /// The identity in the host's data directory.
    pub identity: Identity,
    /// The mode in which processes start.
    pub mode: Mode,
    /// The trusted operator keys.
    pub operator_keys: Vec<PublicKey>,
    /// A bug in the driver.
    pub bug: Option<TransportBug>,
}

/// A bug that is planted in a host's driver, to prove that a test detects it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum TransportBug {
    /// Datagrams are accepted more than once.
    NoReplayWindow,
    /// Operator records are not read from the disk.
    ForgetsRecords,
}

/// The handshakes and datagram keys of one process.
#[derive(Debug)]
pub(crate) struct SecureDriver {
    key: PublicKey,
    bug: Option<TransportBug>,
    /// Handshakes in progress, keyed by connection. The dialer's key also includes its stream,
    /// because a node may dial itself.
    handshakes: BTreeMap<(ConnId, Option<StreamId>), Handshake>,
    /// The hello messages for outbound streams that are not connected yet.
    hellos: BTreeMap<StreamId, Bytes>,
    /// The connection whose handshake the node is currently verifying.
    exported: Option<(ConnId, Side)>,
    keys: BTreeMap<StreamId, DatagramKeys>,
}

#[derive(Debug)]
struct Handshake {
    stage: Stage,
    received: BytesMut,
}

#[derive(Debug)]
enum Stage {
    /// The acceptor does not know yet whether the stream uses TLS.
    Peeking { from: SocketAddr },
    /// The acceptor waits for the dialer's key and hello.
    Accepting { from: SocketAddr },
    /// The dialer waits for the acceptor's key.
    Dialing { stream: StreamId, hello: Bytes },
    /// The dialer waits for the acceptor's hello.
    Greeting { stream: StreamId, key: PublicKey },
}

#[derive(Debug)]
struct DatagramKeys {
    /// Both sides derive their key IDs from the connection, as they would from a TLS session.
    conn: ConnId,
    side: Side,
    peer: HostId,
    sent: u64,
    seen: BTreeSet<u64>,
}

fn key_id(conn: ConnId, sender: Side) -> [u8; 4] {
    (conn.0 as u32 * 2 + sender as u32).to_be_bytes()
}

fn tag(header: DatagramHeader, plaintext: &[u8]) -> [u8; TAG_BYTES] {
    let mut hash = OutputHash::default();
    hash.bytes(&header.encode());
    hash.bytes(plaintext);
    u128::from(hash.value()).to_be_bytes()
}

/// Removes a complete hello from the buffer, where it follows `skipped` other bytes.
fn take_hello(received: &mut BytesMut, skipped: usize) -> Option<Bytes> {
    let length = usize::from(u16::from_be_bytes(*received.get(skipped..)?.first_chunk()?));
    let start = skipped + 2;
    (received.len() >= start + length)
        .then(|| received.split_to(start + length).freeze().slice(start..))
}

impl SecureDriver {
    pub(crate) fn new(settings: &HostIdentity) -> Self {
        Self {
            key: settings.identity.credential().key(),
            bug: settings.bug,
            handshakes: BTreeMap::new(),
            hellos: BTreeMap::new(),
            exported: None,
            keys: BTreeMap::new(),
        }
    }

    fn seal(&mut self, keys: StreamId, plaintext: &[u8]) -> Option<Vec<u8>> {
        let keys = self.keys.get_mut(&keys)?;
        keys.sent += 1;
        let header = DatagramHeader {
            key_id: key_id(keys.conn, keys.side),
            counter: keys.sent,
        };
        Some([&header.encode()[..], plaintext, &tag(header, plaintext)].concat())
    }

    fn open(&mut self, datagram: &Bytes) -> Result<(StreamId, Bytes), PacketFault> {
        let (header, sealed) = DatagramHeader::decode(datagram).or(Err(PacketFault::Forged))?;
        let mut all = self.keys.iter_mut();
        let found = all.find(|(_, keys)| key_id(keys.conn, keys.side.other()) == header.key_id);
        let (id, keys) = found.ok_or(PacketFault::UnknownKey)?;
        let (plaintext, received) = sealed.split_at(sealed.len() - TAG_BYTES);
        if received != tag(header, plaintext) {
            return Err(PacketFault::Forged);
        }
        let is_too_old =
            keys.seen.len() == REPLAY_WINDOW && keys.seen.first() > Some(&header.counter);
        if (is_too_old || !keys.seen.insert(header.counter))
            && self.bug != Some(TransportBug::NoReplayWindow)
        {
            return Err(PacketFault::Replayed);
        }
        if keys.seen.len() > REPLAY_WINDOW {
            keys.seen.pop_first();
        }
        Ok((*id, datagram.slice_ref(plaintext)))
    }

    /// Passes a packet to the node.
    pub(crate) fn receive(&mut self, node: &mut Node, now: Time, from: SocketAddr, bytes: Bytes) {
        if bytes.first() != Some(&DATAGRAM) {
            return node.handle_packet(now, from, bytes);
        }
        let input = match self.open(&bytes) {
            Ok((keys, packet)) => IdentityInput::Packet { from, keys, packet },
            Err(fault) => IdentityInput::BadPacket { from, fault },
        };
        node.handle_identity(now, input);
    }
}

impl<O: Observer> World<O> {
    /// Sets the identity for processes that start on this host from now on. `None` turns identities
    /// off.
    pub fn set_identity(&mut self, host: HostId, identity: Option<HostIdentity>) {
        self.hosts[host].identity = identity.map(Box::new);
    }

    /// Switches the running process and all later processes between the optional and the required
    /// identity mode, as a reload does.
    ///
    /// # Panics
    /// If the host has no identity.
    pub fn set_identity_mode(&mut self, host: HostId, mode: Mode) {
        let identity = self.hosts[host].identity.as_mut();
        identity
            .unwrap_or_else(|| panic!("{host:?} has no identity"))
            .mode = mode;
        self.command(host, |node, now| {
            node.handle_identity(now, IdentityInput::SetMode(mode))
        });
    }

    /// Sends a packet that the host's node did not write, as an intruder on that machine could. It
    /// uses the newest datagram keys that the host shares with the receiver, if there are any.
    pub fn forge_packet(&mut self, host: HostId, to: HostId, packet: &[u8]) {
        let sealed = self.hosts[host].secure.as_mut().and_then(|driver| {
            let (keys, _) = driver.keys.iter().rfind(|(_, keys)| keys.peer == to)?;
            driver.seal(*keys, packet)
        });
        let to = self.addr(to);
        self.engine()
            .send(host, to, sealed.unwrap_or_else(|| packet.to_vec()));
    }
}

impl Engine<'_> {
    /// Executes the outputs that concern identities. Returns the network output that remains to be
    /// executed.
    ///
    /// # Panics
    /// If the node breaks its contract by naming keys that the driver does not have.
    pub(crate) fn secure_output(&mut self, host: HostId, output: Output) -> Option<Output> {
        let Some(driver) = &mut self.hosts[host].secure else {
            return Some(output);
        };
        match output {
            Output::DialSecure {
                stream,
                to,
                timeout,
                hello,
            } => {
                driver.hellos.insert(stream, hello);
                Some(Output::Dial {
                    stream,
                    to,
                    timeout,
                })
            }
            Output::SendSecure { to, keys, packet } => {
                let packet = driver
                    .seal(keys, &packet)
                    .unwrap_or_else(|| panic!("{host:?} has no keys {keys:?}"));
                Some(Output::Send { to, packet })
            }
            Output::KeepKeys { stream } => {
                let (conn, side) = driver
                    .exported
                    .take()
                    .unwrap_or_else(|| panic!("{host:?} made no handshake"));
                let peer = self
                    .conns
                    .get(&conn)
                    .map_or(host, |it| it.host(side.other()));
                driver.keys.insert(
                    stream,
                    DatagramKeys {
                        conn,
                        side,
                        peer,
                        sent: 0,
                        seen: BTreeSet::new(),
                    },
                );
                None
            }
            Output::DropKeys { keys } => {
                assert!(
                    driver.keys.remove(&keys).is_some(),
                    "{host:?} has no keys {keys:?}"
                );
                None
            }
            Output::Close { stream } => {
                driver.hellos.remove(&stream);
                driver.handshakes.retain(|(_, id), _| *id != Some(stream));
                Some(output)
            }
            _ => Some(output),
        }
    }

    /// Handles the inputs that belong to a handshake. Returns any other input, which is for the
    /// node.
    pub(crate) fn secure_input(&mut self, host: HostId, input: Input) -> Option<Input> {
        let it = &mut self.hosts[host];
        let Some(driver) = it.secure.as_mut().filter(|_| it.node.is_some()) else {
            return Some(input);
        };
        match input {
            Input::Accept { conn, from } => {
                driver.handshakes.insert(
                    (conn, None),
                    Handshake {
                        stage: Stage::Peeking { from },
                        received: BytesMut::new(),
                    },
                );
            }
            Input::Connected { stream } if driver.hellos.contains_key(&stream) => {
                let hello = driver.hellos.remove(&stream)?;
                let (conn, _) = *it.streams.get(&stream)?;
                let stage = Stage::Dialing { stream, hello };
                driver.handshakes.insert(
                    (conn, Some(stream)),
                    Handshake {
                        stage,
                        received: BytesMut::new(),
                    },
                );
                self.write_to(conn, Side::Dialer, vec![TLS_FIRST_BYTE].into());
            }
            Input::Data {
                stream,
                conn,
                bytes,
            } => {
                let Some(mut handshake) = driver.handshakes.remove(&(conn, stream)) else {
                    return Some(Input::Data {
                        stream,
                        conn,
                        bytes,
                    });
                };
                handshake.received.extend_from_slice(&bytes);
                let bytes = self.continue_handshake(host, (conn, stream), handshake)?;
                return (!bytes.is_empty()).then_some(Input::Data {
                    stream,
                    conn,
                    bytes,
                });
            }
            Input::Ended { stream, conn } | Input::Failed { stream, conn, .. } => {
                let Some(Handshake { stage, received }) = driver.handshakes.remove(&(conn, stream))
                else {
                    driver.hellos.retain(|id, _| Some(*id) != stream);
                    return Some(input);
                };
                match stage {
                    Stage::Dialing { stream, .. } if received.is_empty() => {
                        self.peer_has_no_tls(host, stream);
                    }
                    Stage::Dialing { .. } | Stage::Greeting { .. } => {
                        self.hang_up(conn, Side::Dialer);
                        return Some(Input::Failed {
                            stream,
                            conn,
                            failure: StreamFailure::Other("the handshake broke off".to_owned()),
                        });
                    }
                    Stage::Peeking { .. } | Stage::Accepting { .. } => {
                        self.hang_up(conn, Side::Acceptor);
                    }
                }
            }
            _ => return Some(input),
        }
        None
    }

    /// Advances a handshake. Once the handshake is complete, returns the stream bytes that follow
    /// it.
    fn continue_handshake(
        &mut self,
        host: HostId,
        (conn, stream): (ConnId, Option<StreamId>),
        Handshake {
            stage,
            mut received,
        }: Handshake,
    ) -> Option<Bytes> {
        const KEY_BYTES: usize = size_of::<PublicKey>();
        let own_key = self.hosts[host].secure.as_ref()?.key;
        let stage = match stage {
            Stage::Peeking { from } if received.first() == Some(&TLS_FIRST_BYTE) => {
                received.advance(1);
                self.write_to(
                    conn,
                    Side::Acceptor,
                    [&[TLS_FIRST_BYTE][..], &own_key].concat().into(),
                );
                Stage::Accepting { from }
            }
            Stage::Peeking { from } => {
                self.feed(host, Input::Accept { conn, from });
                return Some(received.freeze());
            }
            Stage::Accepting { from } => {
                let key = received.first_chunk().copied();
                if let Some((key, hello)) = key.zip(take_hello(&mut received, KEY_BYTES)) {
                    self.report_hello(
                        host,
                        (conn, Side::Acceptor),
                        IdentityInput::Accepted { from, key, hello },
                    );
                    return Some(received.freeze());
                }
                stage
            }
            Stage::Dialing { stream, .. } if received.first() != Some(&TLS_FIRST_BYTE) => {
                self.peer_has_no_tls(host, stream);
                return None;
            }
            Stage::Dialing { stream, hello } => match received[1..].first_chunk().copied() {
                Some(key) => {
                    received.advance(1 + KEY_BYTES);
                    self.write_to(conn, Side::Dialer, [&own_key[..], &hello].concat().into());
                    Stage::Greeting { stream, key }
                }
                None => Stage::Dialing { stream, hello },
            },
            Stage::Greeting { stream, key } => {
                if let Some(hello) = take_hello(&mut received, 0) {
                    self.report_hello(
                        host,
                        (conn, Side::Dialer),
                        IdentityInput::Connected { stream, key, hello },
                    );
                    return Some(received.freeze());
                }
                stage
            }
        };
        self.hosts[host]
            .secure
            .as_mut()?
            .handshakes
            .insert((conn, stream), Handshake { stage, received });
        None
    }

    fn report_hello(&mut self, host: HostId, (conn, side): (ConnId, Side), input: IdentityInput) {
        let it = &mut self.hosts[host];
        let (Some(driver), Some(node)) = (&mut it.secure, &mut it.node) else {
            return;
        };
        driver.exported = Some((conn, side));
        if let Answer::Stream(stream) = node.handle_identity(it.clock.shows(self.now), input) {
            self.accepted(host, conn, stream);
        }
        self.drain(host);
    }

    fn peer_has_no_tls(&mut self, host: HostId, stream: StreamId) {
        self.close(host, stream);
        self.apply(host, |node, now| {
            node.handle_identity(now, IdentityInput::NotTls { stream })
        });
    }
}
