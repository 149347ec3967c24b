//! A layer that makes whatever calls the input dictates, in order to fuzz the layer context too.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use thane_core::layer::{Heard, Layer, LayerContext, Talk};
use thane_core::{Event, Member, StreamId};

use crate::cursor::Cursor;

/// The layer's number.
pub(crate) const LAYER: u8 = 40;
/// The members that it sends to.
const NAMES: [&str; 3] = ["b", "c", "nobody"];

/// Interprets each message as a list of commands.
#[derive(Debug, Default)]
pub(crate) struct Obeying {
    heard: u32,
    stream: Option<StreamId>,
}

impl Obeying {
    fn obey(&mut self, cx: &mut LayerContext<'_>, orders: &[u8]) {
        let mut cursor = Cursor(orders);
        for _ in 0..4 {
            if cursor.is_over() {
                return;
            }
            // A rejected call has no effect, and the node keeps running.
            match cursor.byte() % 9 {
                0 => drop(cx.spread(cursor.long_bytes())),
                1 => drop(cx.send(cursor.pick(&NAMES), cursor.bytes())),
                2 => {
                    drop(cx.set_timer(
                        cursor.number() % 4,
                        Duration::from_millis(cursor.number() % 100_000),
                    ));
                }
                3 => cx.cancel_timer(cursor.number() % 4),
                4 => drop(cx.keep(cursor.bytes())),
                5 => cx.tell(cursor.bytes()),
                6 => self.stream = cx.open(cursor.pick(&NAMES), cursor.bytes()).ok(),
                7 => {
                    if let Some(stream) = self.stream {
                        drop(cx.answer(stream, cursor.bytes()));
                    }
                }
                _ => {
                    if let Some(stream) = self.stream.take() {
                        cx.close(stream);
                    }
                }
            }
        }
    }
}

impl Layer for Obeying {
    fn number(&self) -> u8 {
        LAYER
    }

    fn on_message(
        &mut self,
        cx: &mut LayerContext<'_>,
        _from: SocketAddr,
        message: &[u8],
    ) -> Heard {
        self.heard += 1;
        self.obey(cx, message);
        match self.heard % 4 {
            0 => Heard::News,
            1 => Heard::Again,
            2 => Heard::ForUsAlone,
            _ => Heard::Malformed,
        }
    }

    fn wants_piggyback(&self) -> bool {
        self.heard.is_multiple_of(3)
    }

    fn piggyback(
        &mut self,
        cx: &mut LayerContext<'_>,
        _to: &Member,
        room: usize,
    ) -> Option<Vec<u8>> {
        self.heard += 1;
        Some(vec![
            7;
            usize::try_from(cx.random()).unwrap_or(0) % (room + 1)
        ])
    }

    fn exchange(&mut self, cx: &mut LayerContext<'_>, heard: Option<&[u8]>) -> Option<Vec<u8>> {
        self.obey(cx, heard.unwrap_or_default());
        heard
            .is_none_or(|said| !said.is_empty())
            .then(|| vec![1; heard.map_or(5, |said| said.len() / 2)])
    }

    fn timer(&mut self, cx: &mut LayerContext<'_>, timer: u64) {
        self.obey(cx, &timer.to_le_bytes());
    }

    fn command(&mut self, cx: &mut LayerContext<'_>, command: &[u8]) -> Result<Bytes, String> {
        self.obey(cx, command);
        Ok(Bytes::new())
    }

    fn on_persisted(
        &mut self,
        cx: &mut LayerContext<'_>,
        record: u64,
        _result: Result<(), String>,
    ) {
        self.obey(cx, &record.to_le_bytes());
    }

    fn member_changed(&mut self, _cx: &mut LayerContext<'_>, _event: &Event) {
        self.heard += 1;
    }

    fn on_stream(&mut self, cx: &mut LayerContext<'_>, stream: StreamId, what: Talk<'_>) {
        if let Talk::Said(said) = what {
            self.stream = Some(stream);
            self.obey(cx, said);
        }
    }
}
