//! The end of a stream: reporting its result or its failure to whatever opened it.

use std::net::SocketAddr;

use thane_wire::packet::PacketError;
use thane_wire::stream::{self, Role, StreamError};

use crate::api::measure::Measure;
use crate::api::notice::{Level, Subsystem};
use crate::api::output::{ExchangeError, OpId, StreamId};
use crate::context::fleet::StreamFault;
use crate::context::streams::{Purpose, Stream};
use crate::node::anti_entropy::digests;
use crate::node::detector::verification::Ending;
use crate::node::{Node, StreamFailure};
use crate::util::encoded;

impl Node {
    /// Handles a stream whose data is invalid or incomplete.
    pub(super) fn stream_invalid(&mut self, id: StreamId, error: StreamError) {
        let Some(stream) = self.cx.take_stream(id) else {
            return;
        };
        if stream.purpose == Purpose::Inbound {
            // A peer that connects and closes without sending anything is only checking the port,
            // which is not an error.
            let sent_nothing = error == StreamError::Ended(0);
            if error.deserves_reply() {
                let message = encoded(|out| stream::encode_error(&error.to_string(), out));
                self.cx.write(id, Role::Acceptor, &message);
            }
            self.cx.close(id);
            if !sent_nothing {
                self.exchange_failed(stream.peer, &error.into());
            }
        } else {
            self.cx.close(id);
            self.report_stream_failure(id, &stream, error.into());
        }
    }

    pub(in crate::node) fn stream_failed(&mut self, id: StreamId, failure: StreamFailure) {
        if self.ends_in_refusal(id) {
            return;
        }
        let Some(stream) = self.cx.take_stream(id) else {
            return;
        };
        self.cx.release_stream(id);
        let refused = matches!(failure, StreamFailure::Refused(_));
        let (StreamFailure::Refused(text)
        | StreamFailure::TimedOut(text)
        | StreamFailure::Other(text)) = failure;
        match &stream.purpose {
            Purpose::Ping { seq, .. } if refused => {
                return self.detector.tcp_ping_refused(&mut self.cx, *seq);
            }
            Purpose::Check { seq, .. } if refused => {
                if !self.detector.holder_refused(&mut self.cx, *seq) {
                    self.detector.check_refused(&mut self.cx, *seq);
                }
                return;
            }
            Purpose::RefusalTest { seq } if refused => {
                self.detector.tcp_ping_refused(&mut self.cx, *seq);
                return self.detector.check_refused(&mut self.cx, *seq);
            }
            Purpose::PortTest { member } if refused => {
                return self
                    .detector
                    .port_test_ended(&mut self.cx, *member, Ending::Refused);
            }
            // A peer that only checks the port resets its connection if it has lost interest.
            Purpose::Inbound if stream.bytes_received == 0 && stream.talk.is_none() => return,
            Purpose::Talk { .. } if refused => self.note_fault(id, StreamFault::PortClosed),
            _ => {}
        }
        let error = if stream.connected {
            ExchangeError::Broken(text)
        } else {
            ExchangeError::Dial {
                addr: stream.peer,
                error: text,
            }
        };
        self.report_stream_failure(id, &stream, error);
    }

    pub(super) fn note_fault(&mut self, id: StreamId, fault: StreamFault) {
        self.cx.fleet.last_fault = Some((id, fault));
    }

    pub(in crate::node) fn stream_deadline(&mut self, id: StreamId) {
        if let Some(allowed) = self.cx.streams.get(&id).map(|stream| stream.allowed) {
            self.abort_stream(id, ExchangeError::TimedOut(allowed));
        }
    }

    /// Closes a stream, and fails whatever it was for.
    pub(in crate::node) fn abort_stream(&mut self, id: StreamId, error: ExchangeError) {
        let Some(stream) = self.cx.take_stream(id) else {
            return;
        };
        self.cx.close(id);
        self.report_stream_failure(id, &stream, error);
    }

    /// Reports the failure of a stream to whatever was waiting for it.
    pub(super) fn report_stream_failure(
        &mut self,
        id: StreamId,
        stream: &Stream,
        error: ExchangeError,
    ) {
        match &stream.purpose {
            // A member with a different name closes the stream without replying.
            Purpose::Ask { target, op, .. } if error == StreamError::Ended(0).into() => {
                self.exchange_finished(
                    stream,
                    *op,
                    Err(ExchangeError::Stranger {
                        name: target.clone(),
                    }),
                );
            }
            Purpose::PushPull { op, .. }
            | Purpose::Ask { op, .. }
            | Purpose::Survey { op, .. }
            | Purpose::Inspect { op, .. } => {
                self.exchange_finished(stream, *op, Err(error));
            }
            // Only count the failure. A probe handles the missing response at its deadline, and a
            // check needs no action here.
            Purpose::Ping { .. } | Purpose::Check { .. } | Purpose::RefusalTest { .. } => {
                self.cx.counters.tcp_pings_failed += 1;
            }
            // Gossip will deliver the move instead.
            Purpose::HandOver => self.cx.counters.streams_failed += 1,
            Purpose::Compare { target, .. } => {
                let is_closed = matches!(error, ExchangeError::Broken(_))
                    || error == StreamError::Ended(0).into();
                self.conversation_ended(id, stream, Err(error));
                if is_closed && stream.bytes_received == 0 {
                    digests::rejoin_without_digest(&mut self.cx, target, stream.peer);
                }
            }
            Purpose::Talk { .. } | Purpose::Inbound => {
                self.conversation_ended(id, stream, Err(error));
            }
            // Packets that waited for keys are counted as dropped, and a probe acts on the silence.
            // An observer dials again with its next probe, and a tunnel with its next packet.
            Purpose::Handshake | Purpose::Observe { .. } | Purpose::Tunnel { .. } => {}
            Purpose::Idle => {
                let is_closed = matches!(error, ExchangeError::Stream(StreamError::Ended(_)));
                let ending = if is_closed {
                    Ending::Closed
                } else {
                    Ending::Broken
                };
                self.detector.idle_stream_ended(&mut self.cx, id, ending);
            }
            Purpose::PortTest { member } => {
                self.detector
                    .port_test_ended(&mut self.cx, *member, Ending::Broken);
            }
        }
    }

    /// Handles the end of a state exchange that this node started.
    pub(super) fn exchange_finished(
        &mut self,
        stream: &Stream,
        op: Option<OpId>,
        result: Result<(), ExchangeError>,
    ) {
        let took = self.cx.now.since(stream.begun);
        self.cx.measure(Measure::StateExchange, took.as_secs_f64());
        self.anti_entropy.pause_after_exchange(&mut self.cx, took);
        // The peer's timeout may come first, and then it closes the stream.
        let is_stalled =
            stream.connected && result.is_err() && took >= self.cx.config.tcp_timeout / 2;
        self.cx.counters.streams_stalled += u64::from(is_stalled && !stream.is_visit());
        match (&result, op) {
            // The search has its own report of seeds that are absent or in another cluster.
            (Err(_), Some(_)) if stream.is_visit() => {}
            (Err(error), None) => self.exchange_failed(stream.peer, error),
            // A member of a cell constantly retries seeds and former contacts. Their absence is not
            // a network failure.
            (Err(_), Some(_)) if self.cx.config.cell.is_some() && !stream.connected => {}
            (Err(error), Some(_)) => {
                self.cx.counters.streams_seed_unreachable += u64::from(!stream.connected);
                self.count_failed_exchange(error);
            }
            (Ok(()), _) if stream.compares() => self.seeds.layers_compared(),
            (Ok(()), _) => {}
        }
        let reconnected = matches!(
            stream.purpose,
            Purpose::PushPull {
                join: true,
                op: None
            }
        ) && result.is_ok();
        if let Some(op) = op {
            self.advance_join_queue();
            self.join_exchange_finished(op, stream.peer, result);
        } else if reconnected && !self.cx.quiet_rejoins.remove(&stream.peer) {
            // Differs from Serf: it sends no join intent after a reconnect, so peers may keep
            // listing the member as left.
            self.serf.send_join_intent(&mut self.cx);
        }
    }

    fn count_failed_exchange(&mut self, error: &ExchangeError) {
        // A refused identity has its own counters, and shows that the network works.
        let is_refusal = matches!(
            error,
            ExchangeError::Refused(_) | ExchangeError::Untrusted(_)
        );
        self.cx.counters.streams_failed += u64::from(!is_refusal);
        self.cx.counters.streams_undecryptable += u64::from(is_key_mismatch(error));
    }

    pub(in crate::node) fn exchange_failed(&mut self, peer: SocketAddr, error: &ExchangeError) {
        self.count_failed_exchange(error);
        self.retry_with_another_peer(peer);
        let level = if self.cx.log.withholds_data {
            Level::Debug
        } else {
            Level::Warn
        };
        self.cx
            .notice(level, Subsystem::Memberlist, "stream_failed", None, || {
                format!("a stream with {peer} failed: {error}")
            });
    }
}

/// Whether the two sides have no key in common, or one of them does not encrypt.
pub(super) fn is_key_mismatch(error: &ExchangeError) -> bool {
    use PacketError::{Decrypt, Envelope};
    use StreamError::{Encryption, Layer};
    match error {
        ExchangeError::Stream(Layer(Decrypt { .. } | Envelope(_)) | Encryption(_)) => true,
        // If this node missed a key rotation, this is its only hint.
        ExchangeError::Remote(text) => stream::is_key_mismatch(text),
        _ => false,
    }
}
