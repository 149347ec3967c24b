//! [`Node::handle`]: a single entry point for all inputs, so that a driver can record them.
//!
//! Nothing imports this module, so it can depend on every layer.

use std::time::Duration;

use bytes::Bytes;

use crate::api::output::CommandError;
use crate::input::{Answer, IdentityInput, Input};
use crate::node::Node;
use crate::util::time::Time;

impl Node {
    /// Dispatches an input to the corresponding method. As with those methods, the driver must then
    /// drain the outputs.
    ///
    /// ```
    /// use thane_core::{Answer, Config, Input, Node, Seed, Time};
    ///
    /// let config = Config::lan("a", "127.0.0.1:7946".parse().unwrap());
    /// let mut node = Node::new(config, Seed::from(7), Time::ZERO).unwrap();
    /// let leave = node.handle(Time::ZERO, Input::Leave);
    /// assert!(matches!(leave, Answer::Op(Ok(_))));
    /// ```
    pub fn handle(&mut self, now: Time, input: Input) -> Answer {
        match input {
            Input::Timeout => self.handle_timeout(now),
            Input::ExpectJoin { timeout_ms } => {
                self.expect_join(now, Duration::from_millis(timeout_ms));
            }
            Input::SkipEarlierEvents => self.skip_earlier_events(now),
            Input::RestoreEventLedger { text } => {
                self.input(now, |node| node.restore_event_ledger(&text));
            }
            Input::Log(command) => self.input(now, |node| node.command_log(command)),
            Input::AllowCallers { connections } => self.allow_callers(now, connections),
            Input::StreamProgress { stream } => self.handle_stream_progress(now, stream),
            #[cfg(feature = "layers")]
            Input::LimitTopicMemory { bytes } => {
                let result = self.limit_topic_memory(now, bytes);
                return Answer::Layer(result.map(|()| Bytes::new()));
            }
            #[cfg(not(feature = "layers"))]
            Input::LimitTopicMemory { .. } => {}
            Input::Entropy(entropy) => self.handle_entropy(entropy),
            Input::Packet { from, packet } => self.handle_packet(now, from, packet),
            Input::SendFailed { to, error } => self.handle_send_failed(now, to, &error),
            Input::SendsHeld => self.handle_sends_held(now),
            Input::SendsResumed => self.handle_sends_resumed(now),
            Input::VisitSeeds => self.visit_seeds(now),
            Input::Stopping => self.handle_stopping(now),
            Input::AddressChanged { addr } => self.handle_address_changed(now, addr),
            Input::StreamAccepted { from } => {
                return Answer::Stream(self.handle_stream_accepted(now, from));
            }
            Input::StreamConnected { stream } => self.handle_stream_connected(now, stream),
            Input::StreamData { stream, bytes } => self.handle_stream_data(now, stream, &bytes),
            Input::StreamEnded { stream } => self.handle_stream_ended(now, stream),
            Input::StreamFailed { stream, failure } => {
                self.handle_stream_failed(now, stream, failure);
            }
            Input::KeyringPersisted { token, result } => {
                self.handle_keyring_persisted(now, token, result);
            }
            Input::SeedsLookedUp { addrs } => self.handle_seeds_looked_up(now, &addrs),
            Input::Kept {
                layer,
                record,
                result,
            } => self.handle_kept(now, layer, record, result),
            Input::SeedsChanged { count } => self.seeds_changed(now, count),
            Input::Restore(restored) => self.restore(now, restored),
            Input::Join { addrs, replay } => return Answer::Op(self.join(now, &addrs, replay)),
            Input::Leave => return Answer::Op(self.leave(now)),
            Input::ForceLeave { name, prune } => {
                return Answer::Op(self.force_leave(now, &name, prune));
            }
            Input::UserEvent {
                name,
                payload,
                coalesce,
            } => {
                return Answer::UserEvent(self.user_event(now, &name, &payload, coalesce));
            }
            Input::SetTags(tags) => return Answer::Op(self.set_tags(now, tags)),
            Input::Query {
                name,
                payload,
                params,
            } => {
                return Answer::Query(self.query(now, &name, &payload, &params));
            }
            Input::CancelQuery(query) => self.cancel_query(now, query),
            Input::Respond { query, payload } => {
                return Answer::Respond(self.respond(now, query, &payload));
            }
            Input::Keys {
                command,
                relay_factor,
            } => {
                return Answer::Op(self.keys(now, &command, relay_factor));
            }
            Input::Identity(input) => return self.handle_identity(now, input),
            #[cfg(not(feature = "layers"))]
            Input::Layer { layer, command } => {
                return Answer::Layer(self.command_layer(now, layer, &command));
            }
            #[cfg(feature = "layers")]
            Input::Layer { layer, command } => {
                return Answer::Layer(self.command_any_layer(now, layer, &command));
            }
            #[cfg(feature = "layers")]
            Input::Topics(command) => return Answer::Topics(self.command_topics(now, command)),
            #[cfg(feature = "layers")]
            Input::Kv(command) => return Answer::Kv(self.command_kv(now, command)),
            #[cfg(feature = "layers")]
            Input::Services(command) => {
                return Answer::Services(self.command_services(now, command));
            }
            #[cfg(feature = "layers")]
            Input::Call(command) => return Answer::Call(self.command_calls(now, command)),
        }
        Answer::Nothing
    }

    /// Executes an encoded application command on a layer, and returns the encoded result.
    ///
    /// # Errors
    /// Fails if the layer does not exist or rejects the command.
    pub fn command_layer(
        &mut self,
        now: Time,
        layer: u8,
        command: &[u8],
    ) -> Result<Bytes, CommandError> {
        self.ask_layer(now, layer, |target, cx| {
            target.command(cx, command).map_err(CommandError::Layer)
        })
    }

    /// Handles a command or an event that concerns [member identities](crate::identity).
    pub fn handle_identity(&mut self, now: Time, input: IdentityInput) -> Answer {
        self.advance(now);
        let mut answer = Answer::Nothing;
        match input {
            IdentityInput::Start { identity, mode } => {
                answer = Answer::Identity(self.start_identities(identity, mode));
            }
            IdentityInput::SetMode(mode) => answer = Answer::Identity(self.set_identity_mode(mode)),
            IdentityInput::Accepted { from, key, hello } => {
                answer = Answer::Stream(self.secure_stream_accepted(from, key, &hello));
            }
            IdentityInput::Connected { stream, key, hello } => {
                self.secure_stream_connected(stream, key, &hello);
            }
            IdentityInput::NotTls { stream } => self.peer_has_no_tls(stream),
            IdentityInput::HandshakeFailed { from, error } => self.handshake_failed(from, &error),
            IdentityInput::Packet { from, keys, packet } => {
                self.secure_packet_arrived(from, keys, packet);
            }
            IdentityInput::BadPacket { from, fault } => self.bad_packet_arrived(from, fault),
        }
        self.settle();
        answer
    }

    /// Returns whether this input must be preceded by fresh [`Entropy`](crate::Entropy). That
    /// applies to every input if the node encrypts, and otherwise to inputs that send a query or a
    /// user event.
    pub fn wants_entropy(&self, input: &Input) -> bool {
        self.encrypts()
            || matches!(
                input,
                Input::Query { .. } | Input::Keys { .. } | Input::UserEvent { .. }
            )
    }
}
