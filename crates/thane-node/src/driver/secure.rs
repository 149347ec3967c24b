//! Connects the core to the [authenticated transport](crate::secure).

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use thane_core::identity::IdentityInput;
use thane_core::{Input, StreamId};
use thane_wire::secure::DATAGRAM;

use super::Driver;
use crate::secure::{Arrival, Greeting, Secure};
use crate::streams::Overflow;

/// Waits for the next inbound connection whose protocol and peer are known.
pub(super) async fn arrival(secure: &mut Option<Box<Secure>>) -> Option<(SocketAddr, Arrival)> {
    secure.as_mut()?.inbound.next().await
}

impl Driver {
    /// Turns the packet in the receive buffer into an input.
    pub(super) fn packet_input(&mut self, from: SocketAddr) -> Input {
        match &mut self.secure {
            Some(secure) if self.packet.first() == Some(&DATAGRAM) => {
                Input::Identity(match secure.keys.open(&self.packet) {
                    Ok((keys, packet)) => IdentityInput::Packet {
                        from,
                        keys,
                        packet: packet.into(),
                    },
                    Err(fault) => IdentityInput::BadPacket { from, fault },
                })
            }
            _ => Input::Packet {
                from,
                packet: Bytes::copy_from_slice(&self.packet),
            },
        }
    }

    pub(super) fn arrived(&mut self, from: SocketAddr, arrival: Arrival) {
        match arrival {
            Arrival::Plain(socket) => self.accept_plain(socket, from),
            Arrival::Failed(error) => {
                self.handle(Input::Identity(IdentityInput::HandshakeFailed {
                    from,
                    error,
                }));
            }
            Arrival::Secure(_) if !self.streams.has_room() => self.overflowed(from),
            Arrival::Secure(secured) => {
                let (socket, Greeting { handshake, hello }) = *secured;
                let input = IdentityInput::Accepted {
                    from,
                    key: handshake.peer_key,
                    hello,
                };
                let Some(stream) = self.core.accept(self.now(), Input::Identity(input)) else {
                    return self.drain();
                };
                // Capacity was checked above.
                _ = self
                    .streams
                    .accept_secure(stream, socket, handshake.is_paced);
                self.with_secure(|secure| secure.keys.offer(stream, handshake.session));
                self.drain();
                self.with_secure(|secure| secure.keys.withdraw_offer());
            }
        }
    }

    pub(super) fn greeted(&mut self, stream: StreamId, Greeting { handshake, hello }: Greeting) {
        self.streams.connected(stream);
        let input = IdentityInput::Connected {
            stream,
            key: handshake.peer_key,
            hello,
        };
        self.core.handle(self.now(), Input::Identity(input));
        self.with_secure(|secure| secure.keys.offer(stream, handshake.session));
        self.drain();
        self.with_secure(|secure| secure.keys.withdraw_offer());
    }

    pub(super) fn dial_secure(
        &mut self,
        stream: StreamId,
        to: SocketAddr,
        timeout: Duration,
        hello: Bytes,
    ) {
        let tls = self.with_secure(|secure| secure.tls.clone());
        if let Some(Err(Overflow)) =
            tls.map(|tls| self.streams.dial_secure(stream, to, timeout, tls, hello))
        {
            self.dial_overflowed(stream, to);
        }
    }

    pub(super) fn send_secure(&mut self, to: SocketAddr, keys: StreamId, packet: &[u8]) {
        match self
            .with_secure(|secure| secure.keys.seal(keys, packet))
            .flatten()
        {
            Some(datagram) => self.send(to, &datagram),
            None => self.io.send_errors += 1,
        }
    }

    /// The core makes no request for the transport while identities are off.
    pub(super) fn with_secure<T>(&mut self, act: impl FnOnce(&mut Secure) -> T) -> Option<T> {
        debug_assert!(
            self.secure.is_some(),
            "the core uses an identity that the driver does not have"
        );
        self.secure.as_deref_mut().map(act)
    }
}
