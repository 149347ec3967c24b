//! Extracts statements about members from the messages in a recording. Short of replaying the
//! decisions, a format 1 recording has no other information about members.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use thane_wire::exchange::{Body, Turn};
use thane_wire::gossip::Message;
use thane_wire::packet::Codec;
use thane_wire::serf::{SerfMessage, UserEvent};
use thane_wire::stream::{PushPull, Role, StreamDecoder, StreamMessage};

use crate::api::delegate;
use crate::api::event::Path;
use crate::api::member::State;
use crate::input::Input;
use crate::recording::Happening;

/// Decodes the messages that a node has received.
#[derive(Debug)]
pub(crate) struct MessageObserver {
    codec: Codec,
    port: u16,
    /// A recording does not show which side opened a stream, and the two sides decode differently.
    streams: BTreeMap<u64, [StreamDecoder; 2]>,
    /// The last statement about each member.
    states: BTreeMap<Arc<str>, (u32, State)>,
    events: BTreeSet<(u64, Arc<str>)>,
}

impl MessageObserver {
    /// `port` is used for members that announce no port.
    pub(crate) fn new(codec: Codec, port: u16) -> Self {
        Self {
            codec,
            port,
            streams: BTreeMap::new(),
            states: BTreeMap::new(),
            events: BTreeSet::new(),
        }
    }

    /// The new statements in this input.
    pub(crate) fn observe(&mut self, input: &Input) -> Vec<Happening> {
        let mut news = Vec::new();
        match input {
            Input::Packet { from, packet } => {
                let opened = self.codec.open_packet(packet.clone());
                for message in opened.iter().flat_map(|opened| &opened.messages) {
                    if let Ok(message) = Message::decode(message) {
                        self.message(&message, Path::Packet(*from), &mut news);
                    }
                }
            }
            Input::StreamData { stream, bytes } => {
                let ends = [Role::Acceptor, Role::Dialer].map(StreamDecoder::new);
                let decoders = self.streams.entry(stream.0).or_insert(ends);
                let codec = &self.codec;
                let read = decoders.iter_mut().find_map(|decoder| {
                    let message = decoder.push(codec, bytes).ok().flatten()?;
                    if matches!(message, StreamMessage::Talk { .. }) {
                        decoder.go_on();
                    }
                    Some(message)
                });
                match read {
                    Some(StreamMessage::PushPull(state)) => self.state(&state, &mut news),
                    Some(StreamMessage::Talk { layer: 0, message }) => {
                        if let Ok(Turn {
                            body: Body::Differ { state, .. } | Body::State(state),
                            ..
                        }) = Turn::decode(&message)
                        {
                            self.state(&state, &mut news);
                        }
                    }
                    _ => {}
                }
            }
            Input::StreamEnded { stream } | Input::StreamFailed { stream, .. } => {
                self.streams.remove(&stream.0);
            }
            _ => {}
        }
        news
    }

    fn message(&mut self, message: &Message<'_>, via: Path, news: &mut Vec<Happening>) {
        match message {
            Message::Alive(it) => {
                let addr = delegate::addr(it.addr, it.port, self.port);
                self.record_state(
                    it.node,
                    addr,
                    (it.incarnation, State::Alive),
                    None,
                    via,
                    news,
                );
            }
            // Incarnation 0 marks a Thane member's complaint about an unsteady member.
            Message::Suspect(it) if it.incarnation == 0 => {}
            Message::Suspect(it) => {
                self.record_state(
                    it.node,
                    None,
                    (it.incarnation, State::Suspect),
                    Some(it.from),
                    via,
                    news,
                );
            }
            Message::Dead(it) if it.node == it.from => {
                self.record_state(
                    it.node,
                    None,
                    (it.incarnation, State::Left),
                    None,
                    via,
                    news,
                );
            }
            Message::Dead(it) => {
                self.record_state(
                    it.node,
                    None,
                    (it.incarnation, State::Dead),
                    Some(it.from),
                    via,
                    news,
                );
            }
            Message::User(payload) => {
                if let Ok(SerfMessage::UserEvent(event)) = SerfMessage::decode(payload) {
                    self.event(&event, news);
                }
            }
            _ => {}
        }
    }

    fn event(&mut self, event: &UserEvent<'_>, news: &mut Vec<Happening>) {
        let ltime = event.ltime;
        let name: Arc<str> = event.name.into();
        if self.events.insert((ltime, name.clone())) {
            let payload_bytes = event.payload.map_or(0, <[u8]>::len);
            news.push(Happening::UserEvent {
                name,
                ltime,
                payload_bytes,
            });
        }
    }

    fn state(&mut self, state: &PushPull, news: &mut Vec<Happening>) {
        for record in state.nodes().flatten() {
            let Some(held) = State::of(record.state) else {
                continue;
            };
            let addr = delegate::addr(record.addr, record.port, self.port);
            // A recording does not include a stream's peer.
            self.record_state(
                record.name,
                addr,
                (record.incarnation, held),
                None,
                Path::Local,
                news,
            );
        }
    }

    fn record_state(
        &mut self,
        member: &str,
        addr: Option<SocketAddr>,
        (incarnation, state): (u32, State),
        by: Option<&str>,
        via: Path,
        news: &mut Vec<Happening>,
    ) {
        // Gossip delivers everything several times, and out of order.
        let is_news = self.states.get(member).is_none_or(|(held, before)| {
            incarnation > *held || incarnation == *held && (state as u8) > (*before as u8)
        });
        if !is_news {
            return;
        }
        let member: Arc<str> = member.into();
        self.states.insert(member.clone(), (incarnation, state));
        news.push(Happening::Heard {
            via,
            member,
            addr,
            state,
            incarnation,
            by: by.map(Into::into),
        });
    }
}
