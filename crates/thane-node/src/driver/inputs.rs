//! Passes packets, connections and the results of background work to the core.

use std::io;
use std::net::SocketAddr;

use thane_core::identity::IdentityInput;
use thane_core::{Input, StreamFailure, StreamId};
use tokio::time::Instant;

use crate::keepalive;
use crate::sockets::{self, TcpStream};
use crate::streams::{StreamEvent, What};

use super::{Driver, EVENTS_AT_ONCE_MAX, PENDING_MAX};

/// Maximum number of packets processed between timer checks.
const PACKETS_AT_ONCE_MAX: usize = 64;
/// Maximum number of stream events processed between timer checks.
const STREAM_EVENTS_AT_ONCE_MAX: usize = 64;
/// Maximum number of commands processed between timer checks.
const COMMANDS_AT_ONCE_MAX: usize = 16;
/// Maximum number of disk results processed between timer checks.
const DISK_RESULTS_AT_ONCE_MAX: usize = 16;

impl Driver {
    /// Processes pending packets. Returns true if there may be more.
    pub(super) fn receive_packets(&mut self) -> bool {
        let published = self.published;
        for _ in 0..PACKETS_AT_ONCE_MAX {
            if self.published - published >= EVENTS_AT_ONCE_MAX {
                return true;
            }
            if !self.receive_pause.is_over() {
                return false;
            }
            self.packet.clear();
            match self.sockets.udp.try_recv_buf_from(&mut self.packet) {
                Ok((_bytes, from)) => {
                    self.receive_pause.clear();
                    let input = self.packet_input(sockets::canonical(from));
                    self.handle(input);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return false,
                Err(error) => self.receive_failed(&error),
            }
        }
        true
    }

    pub(super) fn receive_failed(&mut self, error: &io::Error) {
        self.io.receive_errors += 1;
        tracing::debug!(target: "thane::driver", kind = "receive_error", %error, "a packet could not be received");
        // Some systems report here that an earlier packet could not be delivered. Keep receiving
        // anyway.
        if !matches!(
            error.kind(),
            io::ErrorKind::ConnectionRefused | io::ErrorKind::ConnectionReset
        ) {
            self.receive_pause.begin();
        }
    }

    /// Processes pending stream events. Returns true if there may be more.
    pub(super) fn receive_stream_events(&mut self) -> bool {
        let published = self.published;
        for _ in 0..STREAM_EVENTS_AT_ONCE_MAX {
            match self.streams.events.try_recv() {
                Ok(event) => self.stream_event(event),
                Err(_none) => return false,
            }
            if self.is_turn_over() || self.published - published >= EVENTS_AT_ONCE_MAX {
                break;
            }
        }
        true
    }

    /// Processes the results that the disk threads have reported so far.
    pub(super) fn receive_disk_results(&mut self) {
        for _ in 0..DISK_RESULTS_AT_ONCE_MAX {
            let Some(persisted) = self
                .storage
                .try_persisted()
                .or_else(|| self.writer.try_persisted())
            else {
                return;
            };
            self.handle(persisted.into());
        }
    }

    /// Processes pending commands. Returns true if there may be more.
    pub(super) fn receive_commands(&mut self) -> bool {
        for _ in 0..COMMANDS_AT_ONCE_MAX {
            if self.pending.len() >= PENDING_MAX {
                return false;
            }
            let Ok(command) = self.commands.try_recv() else {
                return false;
            };
            self.command(command);
            if self.is_turn_over() {
                break;
            }
        }
        true
    }

    pub(super) fn stream_event(&mut self, StreamEvent { stream, what }: StreamEvent) {
        // The core may have closed the stream while this event was queued.
        if !self.streams.is_open(stream) {
            return;
        }
        let now = self.now();
        match what {
            What::Connected => {
                self.streams.connected(stream);
                self.core.handle(now, Input::StreamConnected { stream });
            }
            What::Greeted(greeting) => return self.greeted(stream, *greeting),
            What::NotTls => {
                self.streams.abort(stream);
                self.core
                    .handle(now, Input::Identity(IdentityInput::NotTls { stream }));
            }
            What::Data(bytes) => _ = self.core.handle(now, Input::StreamData { stream, bytes }),
            What::Progress => {
                self.core.handle(now, Input::StreamProgress { stream });
            }
            What::Ended => _ = self.core.handle(now, Input::StreamEnded { stream }),
            What::Failed(failure) => {
                self.streams.abort(stream);
                self.core
                    .handle(now, Input::StreamFailed { stream, failure });
            }
        }
        self.drain();
    }

    pub(super) fn accepted(&mut self, accepted: io::Result<(TcpStream, SocketAddr)>) {
        let (socket, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                self.io.accept_errors += 1;
                self.accept_pause.begin();
                if self.accept_notices.is_due(Instant::now().into_std()) {
                    tracing::warn!(target: "thane::driver", kind = "accept_error", "Error accepting TCP connection: {error}; if there are too many open \
                         files, raise the limit (ulimit -n)");
                }
                return;
            }
        };
        self.accept_pause.clear();
        sockets::keep_alive(&socket, keepalive::ACCEPTOR_IDLE);
        let from = sockets::canonical(from);
        let extra_streams = self.core.extra_streams();
        self.streams.allow_extra(extra_streams);
        match self.secure.as_mut() {
            None => self.accept_plain(socket, from),
            Some(secure) => {
                secure.inbound.allow_extra(extra_streams);
                if let Some((from, displaced)) = secure.inbound.begin(socket, from) {
                    self.arrived(from, displaced);
                }
            }
        }
    }

    pub(super) fn accept_plain(&mut self, socket: TcpStream, from: SocketAddr) {
        if !self.streams.has_room() {
            self.overflowed(from);
            return;
        }
        // If the core rejects the stream, it logs the reason, and the socket is closed without a
        // reply.
        if let Some(stream) = self.core.accept(self.now(), Input::StreamAccepted { from }) {
            // Capacity was checked above.
            _ = self.streams.accept(stream, socket);
        }
        self.drain();
    }

    pub(super) fn overflowed(&mut self, peer: SocketAddr) {
        self.io.streams_overflowed += 1;
        tracing::debug!(target: "thane::driver", kind = "stream_overflow", %peer, "too many streams are open; closing one");
    }

    pub(super) fn dial_overflowed(&mut self, stream: StreamId, to: SocketAddr) {
        self.overflowed(to);
        self.failures.others.push_back(Input::StreamFailed {
            stream,
            failure: StreamFailure::Other("too many streams are open".to_owned()),
        });
    }

    pub(super) fn forget_abandoned_queries(&mut self) {
        let now = self.now();
        let abandoned = self.askers.iter().filter(|(_, asker)| asker.is_abandoned());
        let abandoned: Vec<_> = abandoned.map(|(query, _)| *query).collect();
        for query in abandoned {
            self.askers.remove(&query);
            self.core.handle(now, Input::CancelQuery(query));
        }
        self.drain();
    }
}
