//! Performs the core's outputs, and reports their failures to it.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;

use thane_core::{Error, Input, Keyring, Output, QueryId, QueryReply, StreamFailure};
use tokio::task::JoinError;

use super::events::Event;
use super::{Driver, Found, Names, SeedSource, Stopped, USER_EVENTS_AT_ONCE_MAX};
use crate::error::describe;
use crate::layer::{self, APPLICATIONS};
use crate::streams::Framing;
use crate::{addr, keyring_file, log, sockets};

/// Maximum number of send or write failures reported to the core after one input.
pub(super) const FAILURES_AT_ONCE_MAX: usize = 64;

/// Failures that have not been reported to the core yet.
#[derive(Default)]
pub(super) struct Failures {
    /// The UDP socket is temporarily full.
    pub(super) sends_held: bool,
    pub(super) others: VecDeque<Input>,
}

impl Failures {
    /// Returns the next failure to report, given that `reported` failures were already reported
    /// after this input.
    ///
    /// A full socket is always reported, so that the core learns that it was full before it learns
    /// that it is writable again. Otherwise the core would wait forever. Other failures beyond the
    /// limit wait for the next input, because handling the core's outputs could keep failing
    /// indefinitely.
    pub(super) fn next(&mut self, reported: usize) -> Option<Input> {
        if std::mem::take(&mut self.sends_held) {
            return Some(Input::SendsHeld);
        }
        if reported < FAILURES_AT_ONCE_MAX {
            self.others.pop_front()
        } else {
            None
        }
    }
}

impl Driver {
    /// Passes an input to the core, and handles its outputs.
    pub(super) fn handle(&mut self, input: Input) {
        self.core.handle(self.now(), input);
        self.drain();
    }

    /// Handles all outputs of the core, and reports failures to it.
    pub(super) fn drain(&mut self) {
        self.admission
            .set_exclusion(self.core.exclusion(), || self.now());
        self.admission.set_expected(self.core.expected_at());
        self.admission.is_duplicate.store(
            self.core.is_duplicate(),
            std::sync::atomic::Ordering::Relaxed,
        );
        self.admission.has_outdated_members.store(
            self.core.outdated_members().next().is_some(),
            std::sync::atomic::Ordering::Relaxed,
        );
        self.do_outputs();
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.catch_up(&self.core);
        }
    }

    fn do_outputs(&mut self) {
        for reported in 0.. {
            while let Some(output) = self.core.poll_output() {
                self.perform(output);
            }
            let Some(failure) = self.failures.next(reported) else {
                return;
            };
            self.core.handle(self.now(), failure);
        }
    }

    fn perform(&mut self, output: Output) {
        match output {
            Output::Send { to, packet } => self.send(to, &packet),
            Output::Dial {
                stream,
                to,
                timeout,
            } => {
                let framing = if self.core.may_pace(stream) {
                    Framing::Paced
                } else {
                    Framing::Raw
                };
                if self.streams.dial(stream, to, timeout, framing).is_err() {
                    self.dial_overflowed(stream, to);
                }
            }
            Output::SendSecure { to, keys, packet } => self.send_secure(to, keys, &packet),
            Output::DialSecure {
                stream,
                to,
                timeout,
                hello,
            } => self.dial_secure(stream, to, timeout, hello),
            Output::KeepKeys { stream } => _ = self.with_secure(|secure| secure.keys.keep(stream)),
            Output::DropKeys { keys } => _ = self.with_secure(|secure| secure.keys.forget(keys)),
            Output::Write { stream, bytes } => {
                if self.streams.write(stream, bytes).is_err() {
                    self.io.streams_overflowed += 1;
                    self.streams.abort(stream);
                    let failure =
                        StreamFailure::Other("too much data is waiting to be written".to_owned());
                    self.failures
                        .others
                        .push_back(Input::StreamFailed { stream, failure });
                }
            }
            Output::Close { stream } => {
                self.streams.close(stream);
                self.failures.others.retain(
                    |failure| !matches!(failure, Input::StreamFailed { stream: failed, .. } if *failed == stream),
                );
            }
            Output::Event(event) => self.event(event),
            Output::Reply { query, reply } => self.reply(query, reply),
            Output::PersistKeyring { token, keyring } => self.persist_keyring(token, keyring),
            Output::Done { op, outcome } => self.done(op, outcome),
            Output::LookUpSeeds => self.look_up_seeds(),
            Output::Keep {
                layer,
                record,
                bytes,
            } => {
                #[cfg(feature = "layers")]
                if !crate::write_pacer::WritePacer::paces(layer) && !APPLICATIONS.contains(&layer) {
                    self.pacer.expedite();
                }
                let writer = if APPLICATIONS.contains(&layer) {
                    &mut self.writer
                } else {
                    &mut self.storage
                };
                if let Err(refused) = writer.keep(layer, record, bytes) {
                    self.failures.others.push_back(refused.into());
                }
            }
            Output::Told { layer, what } => {
                if let Some(handle) = self.layers.get(&layer) {
                    handle.notify(&what, &self.handles);
                } else {
                    self.published += 1;
                    self.hub
                        .publish(Event::Told(layer::Notification { layer, what }));
                }
            }
            Output::Notice(notice) => log::emit(&notice),
            Output::Stop(reason) => {
                self.must_stop = Some(Stopped::NameConflict(reason.to_string()));
            }
            other => {
                tracing::warn!(target: "thane::driver", kind = "unknown_output", "ignoring an unknown output: {other:?}");
            }
        }
    }

    pub(super) fn send(&mut self, to: SocketAddr, packet: &[u8]) {
        match self
            .sockets
            .udp
            .try_send_to(packet, sockets::as_seen_by(self.sockets.addr, to))
        {
            Ok(_bytes) => {}
            // The protocol tolerates loss, and waiting would delay everything else.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                self.io.packets_unsent += 1;
                if !self.sends_held {
                    self.sends_held = true;
                    self.failures.sends_held = true;
                }
            }
            Err(error) => {
                self.io.send_errors += 1;
                if self.failures.others.len() < FAILURES_AT_ONCE_MAX {
                    self.failures.others.push_back(Input::SendFailed {
                        to,
                        error: describe(&error),
                    });
                }
            }
        }
    }

    fn event(&mut self, event: thane_core::Event) {
        self.published += 1;
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.event(&event);
        }
        match Event::from_core(event, &self.commands_in) {
            Some(event) if self.is_surplus(&event) => self.surplus.push_back(event),
            Some(event) => self.hub.publish(event),
            None => {
                tracing::warn!(target: "thane::driver", kind = "unknown_event", "ignoring an event of an unknown kind");
            }
        }
    }

    /// Whether an event must wait until subscribers have read the earlier ones. They can recover
    /// from missing the events about members, but not from missing user events.
    fn is_surplus(&self, event: &Event) -> bool {
        let is_turn_full = self.published - self.published_before_turn > USER_EVENTS_AT_ONCE_MAX;
        !self.surplus.is_empty() || is_turn_full && matches!(event, Event::User(_))
    }

    fn reply(&mut self, query: QueryId, reply: QueryReply) {
        if let Some(asker) = self.askers.get(&query)
            && !asker.forward(reply)
        {
            self.askers.remove(&query);
        }
    }

    fn look_up_seeds(&mut self) {
        let Names {
            resolver,
            mut seeds,
            source,
        } = self.names.clone();
        let port = self.sockets.addr.port();
        self.lookups.spawn(async move {
            if let Some(SeedSource(source)) = source {
                seeds.extend(source().await);
            }
            let (targets, unresolved) = addr::resolve_join(&resolver, &seeds, port).await;
            Found {
                targets,
                unresolved,
            }
        });
    }

    pub(super) fn seeds_looked_up(&mut self, found: Result<Found, JoinError>) {
        let found = found.unwrap_or_else(|error| {
            tracing::error!(target: "thane::driver", kind = "lookup_failed", %error, "a lookup task failed; this is a bug in thane, please report it");
            Found::default()
        });
        // Log an unresolved name only once, however often it is retried.
        if found.unresolved != self.found.unresolved {
            for (_given, why) in &found.unresolved {
                tracing::warn!(target: "thane::serf", kind = "seed_unresolved", "{why}");
            }
        }
        let mut addrs: Vec<_> = found.targets.iter().map(|target| target.addr).collect();
        let config = self.core.config();
        if addr::is_only_own_name(&found.targets, &found.unresolved, &config.name) {
            addrs.push(config.advertise);
        } else if !found.unresolved.is_empty() && self.core.is_only_seed(&addrs) {
            // The cluster may be behind the names that did not resolve.
            addrs.clear();
        }
        self.found = found;
        self.handle(Input::SeedsLookedUp { addrs });
    }

    fn persist_keyring(&mut self, token: u64, keyring: Keyring) {
        let queued = match &self.keyring {
            Some(writer) => writer.write(token, keyring),
            None => Err(Error::disabled("the node has no keyring file")),
        };
        if queued.is_err() {
            self.failures
                .others
                .push_back(keyring_file::persisted(token, queued));
        }
    }
}
