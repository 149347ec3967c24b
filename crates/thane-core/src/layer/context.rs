//! The node's interface to its layers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thiserror::Error;

use super::limits::{KEEPING_MAX, SECTION_BYTES_MAX, SENDS_MAX, TALKS_MAX, TIMERS_MAX};
use super::registry::{HEADER_BYTES, Layers, frame, has_layer};
use crate::api::member::Member;
use crate::api::output::{Output, StreamId};
use crate::context::Context;
use crate::context::packets::Receiver;
use crate::context::streams::Purpose;
use crate::gossip::broadcast_queue::PART_BYTES;
use crate::membership::entry::Entry;
use crate::timers::Timer;
use crate::util::member_id::MemberId;
use crate::util::time::Time;

/// The interface between a layer and its node, valid during one call.
#[derive(Debug)]
pub struct LayerContext<'a> {
    pub(crate) cx: &'a mut Context,
    /// The other layers. The running layer is temporarily taken out.
    pub(super) layers: &'a mut Layers,
    /// The number of the running layer.
    pub(crate) number: u8,
}

/// The reason the node rejected a layer's request. Nothing was changed or sent.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Refused {
    /// The message is too large.
    #[error("the message has {size} bytes, but the limit is {room}")]
    TooLong {
        /// The size of the message.
        size: usize,
        /// The maximum size.
        room: usize,
    },
    /// One of the [`super::limits`] has been reached.
    #[error("too many {what}: the limit is {limit}")]
    TooMany {
        /// The resource that is limited.
        what: &'static str,
        /// The limit.
        limit: usize,
    },
    /// No live member with this name runs the same layer.
    #[error("no live member named {name:?} runs this layer")]
    NotThere {
        /// The requested name.
        name: String,
    },
    /// The stream is closed, or belongs to another layer.
    #[error("the stream is closed")]
    Over,
}

impl LayerContext<'_> {
    /// Returns the member that sent the message being handled, if it has authenticated with its
    /// [identity](crate::identity). If identities are required, the sender has always
    /// authenticated. For gossip, the sender is the member that forwarded the message, and not
    /// necessarily its author.
    pub fn authenticated_sender(&self) -> Option<&str> {
        self.cx.sender().map(|peer| &*peer.name)
    }

    /// Returns the time of the current input.
    pub fn now(&self) -> Time {
        self.cx.now
    }

    /// Returns a random number. Replaying a recording yields the same number.
    pub fn random(&mut self) -> u32 {
        self.cx.rng.u32()
    }

    /// The name of this member.
    pub fn own_name(&self) -> Arc<str> {
        self.cx.own_name()
    }

    /// Returns the live members that run the same layer, including this node, ordered by name.
    pub fn members(&self) -> Vec<Member> {
        let mut members: Vec<_> = self.entries().map(Entry::view).collect();
        members.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        members
    }

    /// The table entries of live members that have the same layer.
    pub(crate) fn entries(&self) -> impl Iterator<Item = &Entry> {
        let all = self.cx.table.iter().map(|(_, entry)| entry);
        all.filter(|entry| entry.is_live() && has_layer(entry, self.number))
    }

    /// Returns up to `count` random live members that run the same layer, excluding this node.
    /// Members that are marked unreachable come last, and are chosen only if there are too few
    /// others.
    pub fn choose(&mut self, count: usize) -> Vec<Arc<str>> {
        let chosen = self
            .cx
            .choose_with_keys(count, self.is_reachable_listener());
        self.complete_choice(chosen, count)
    }

    /// Like [`LayerContext::choose`], but prefers nearby members if some are much nearer than
    /// others.
    pub fn choose_near(&mut self, count: usize) -> Vec<Arc<str>> {
        let chosen = self.cx.choose_near(count, self.is_reachable_listener());
        self.complete_choice(chosen, count)
    }

    /// Adds unreachable members until `count` are chosen, and returns the names.
    fn complete_choice(&mut self, mut chosen: Vec<MemberId>, count: usize) -> Vec<Arc<str>> {
        if chosen.len() < count && !self.cx.marks.is_empty() {
            let is_listener = self.is_listener();
            let is_other = |id, entry: &Entry| is_listener(id, entry) && !chosen.contains(&id);
            let others = self.cx.choose_with_keys(count - chosen.len(), is_other);
            chosen.extend(others);
        }
        chosen
            .into_iter()
            .map(|id| self.cx.table[id].name.clone())
            .collect()
    }

    /// Like [`LayerContext::is_listener`], but rejects unreachable members.
    pub(super) fn is_reachable_listener(&self) -> impl Fn(MemberId, &Entry) -> bool + use<> {
        let is_listener = self.is_listener();
        let marked: Vec<_> = self.cx.marks.keys().copied().collect();
        move |id, entry| is_listener(id, entry) && marked.binary_search(&id).is_err()
    }

    /// Returns a test for whether an entry is another live member that runs this layer.
    fn is_listener(&self) -> impl Fn(MemberId, &Entry) -> bool + use<> {
        let own = self.cx.own;
        let number = self.number;
        move |id, entry| id != own && entry.is_live() && has_layer(entry, number)
    }

    /// Returns the maximum size of a message that fits in a packet.
    pub fn room(&self) -> usize {
        self.cx
            .packet_room()
            .saturating_sub(PART_BYTES + HEADER_BYTES)
    }

    fn fits(&self, message: &[u8]) -> Result<(), Refused> {
        let size = message.len();
        let room = self.room();
        if size > room {
            Err(Refused::TooLong { size, room })
        } else {
            Ok(())
        }
    }

    /// Gossips a message to all other members that run the same layer. Each reachable member
    /// receives it at least once, and the rest catch up by [anti-entropy](super::Layer::exchange).
    ///
    /// # Errors
    /// Fails if the message does not fit in a packet.
    pub fn spread(&mut self, message: &[u8]) -> Result<(), Refused> {
        self.fits(message)?;
        self.layers.queue(self.cx, self.number, message);
        Ok(())
    }

    /// Looks up another live member that runs the same layer.
    pub(super) fn listener(&self, name: &str) -> Result<MemberId, Refused> {
        let found = self
            .cx
            .table
            .find(name)
            .filter(|id| self.is_listener()(*id, &self.cx.table[*id]));
        found.ok_or_else(|| Refused::NotThere {
            name: name.to_owned(),
        })
    }

    /// Sends one packet to one member, with no guarantee of delivery.
    ///
    /// # Errors
    /// Fails if the message does not fit, there is no such member, or the layer has sent too many
    /// packets during this input.
    pub fn send(&mut self, to: &str, message: &[u8]) -> Result<(), Refused> {
        self.fits(message)?;
        let id = self.listener(to)?;
        let input = self.cx.inputs;
        let slot = self.layers.slot(self.number).ok_or(Refused::Over)?;
        if slot.sends.0 != input {
            slot.sends = (input, 0);
        }
        if slot.sends.1 == SENDS_MAX {
            return Err(Refused::TooMany {
                what: "packets for one input",
                limit: SENDS_MAX,
            });
        }
        slot.sends.1 += 1;
        self.cx.send_to_member(
            id,
            self.cx.table[id].reached_at(),
            &[frame(self.number, message)],
        );
        Ok(())
    }

    /// Schedules a call to [`super::Layer::timer`] with this number, replacing any pending timer
    /// with the same number.
    ///
    /// # Errors
    /// Fails if too many timers are set.
    pub fn set_timer(&mut self, timer: u64, after: Duration) -> Result<(), Refused> {
        self.cancel_timer(timer);
        let slot = self.layers.slot(self.number).ok_or(Refused::Over)?;
        if slot.timers.len() == TIMERS_MAX {
            return Err(Refused::TooMany {
                what: "timers",
                limit: TIMERS_MAX,
            });
        }
        let key = self.cx.timers.set(
            self.cx.now + after,
            Timer::Layer {
                number: self.number,
                timer,
            },
        );
        slot.timers.insert(timer, key);
        Ok(())
    }

    /// Cancels a timer.
    pub fn cancel_timer(&mut self, timer: u64) {
        if let Some(key) = self
            .layers
            .slot(self.number)
            .and_then(|slot| slot.timers.remove(&timer))
        {
            self.cx.timers.cancel(key);
        }
    }

    /// Asks the application to persist a record. [`super::Layer::on_persisted`] is later called
    /// with the returned number. Do not send messages that depend on the record until then.
    ///
    /// # Errors
    /// Fails if too many records are waiting to be written.
    pub fn keep(&mut self, record: &[u8]) -> Result<u64, Refused> {
        let slot = self.layers.slot(self.number).ok_or(Refused::Over)?;
        if slot.keeping.len() == KEEPING_MAX {
            return Err(Refused::TooMany {
                what: "pending record writes",
                limit: KEEPING_MAX,
            });
        }
        let token = slot.next_record;
        slot.next_record += 1;
        slot.keeping.insert(token);
        let bytes = Bytes::copy_from_slice(record);
        self.cx.outputs.push_back(Output::Keep {
            layer: self.number,
            record: token,
            bytes,
        });
        Ok(token)
    }

    /// Sends a message to the application as [`crate::Output::Told`].
    pub fn tell(&mut self, what: &[u8]) {
        self.tell_owned(what.to_vec());
    }

    /// Like [`Self::tell`], but does not copy the message.
    pub(crate) fn tell_owned(&mut self, what: Vec<u8>) {
        self.cx.outputs.push_back(Output::Told {
            layer: self.number,
            what: what.into(),
        });
    }

    /// Opens a stream to a member and sends the first message. The stream's events are passed to
    /// [`super::Layer::on_stream`].
    ///
    /// # Errors
    /// Fails if there is no such member, the message is too long, or too many streams are open.
    pub fn open(&mut self, with: &str, first: &[u8]) -> Result<StreamId, Refused> {
        is_short(first)?;
        let id = self.listener(with)?;
        let to = self.cx.table[id].reached_at();
        let talks = self
            .cx
            .streams
            .values()
            .filter(|stream| {
                stream.is_conversation_of(self.number) && stream.purpose != Purpose::Inbound
            })
            .count();
        if talks >= TALKS_MAX {
            return Err(Refused::TooMany {
                what: "conversations",
                limit: TALKS_MAX,
            });
        }
        let purpose = Purpose::Talk {
            layer: self.number,
            first: Bytes::copy_from_slice(first),
        };
        Ok(self.cx.dial(to, Receiver::Member(id), purpose))
    }

    /// Sends a message on a stream.
    ///
    /// # Errors
    /// Fails if the stream is not open or the message is too long.
    pub fn answer(&mut self, stream: StreamId, message: &[u8]) -> Result<(), Refused> {
        is_short(message)?;
        self.ensure_connected(stream)?;
        self.cx.write_conversation(stream, self.number, message);
        Ok(())
    }

    /// Like [`LayerContext::answer`], but encodes a message of about `size` bytes straight into the
    /// stream's buffer.
    #[cfg(feature = "layers")]
    pub(crate) fn answer_in_place(
        &mut self,
        stream: StreamId,
        message: &impl thane_wire::wire::Wire,
        size: usize,
    ) -> Result<(), Refused> {
        self.ensure_connected(stream)?;
        let mut framed = Vec::new();
        thane_wire::stream::encode_talk_with(self.number, size, &mut framed, |out| {
            message.write(&mut thane_wire::wire::Writer::rpc(out));
        });
        is_short(&framed)?;
        self.cx.write_framed(stream, framed);
        Ok(())
    }

    fn ensure_connected(&self, stream: StreamId) -> Result<(), Refused> {
        let open = self.cx.streams.get(&stream);
        if open.is_some_and(|open| open.is_conversation_of(self.number) && open.connected) {
            Ok(())
        } else {
            Err(Refused::Over)
        }
    }

    /// Closes a stream after its last message has been sent. No further event follows.
    pub fn close(&mut self, stream: StreamId) {
        if self
            .cx
            .streams
            .get(&stream)
            .is_some_and(|open| open.is_conversation_of(self.number))
        {
            self.cx.take_stream(stream);
            self.cx.close(stream);
        }
    }
}

fn is_short(message: &[u8]) -> Result<(), Refused> {
    let size = message.len();
    if size > SECTION_BYTES_MAX {
        Err(Refused::TooLong {
            size,
            room: SECTION_BYTES_MAX,
        })
    } else {
        Ok(())
    }
}
