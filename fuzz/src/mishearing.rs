//! Wraps a built-in layer, and corrupts the messages that it receives.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use thane_core::layer::{Heard, Layer, LayerContext, Talk};
use thane_core::{Event, StreamId};

/// A layer whose incoming messages are corrupted as the input dictates, until `is_over` is set.
#[derive(Debug)]
pub(crate) struct Mishearing<L> {
    layer: L,
    bytes: Arc<[u8]>,
    at: usize,
    is_over: Arc<AtomicBool>,
}

impl<L: Layer> Mishearing<L> {
    pub(crate) fn new(layer: L, bytes: &Arc<[u8]>, is_over: &Arc<AtomicBool>) -> Self {
        Self {
            layer,
            bytes: Arc::clone(bytes),
            at: 0,
            is_over: Arc::clone(is_over),
        }
    }

    fn next(&mut self) -> usize {
        self.at += 1;
        self.bytes
            .get(self.at % self.bytes.len().max(1))
            .copied()
            .unwrap_or_default()
            .into()
    }

    fn mishear(&mut self, said: &[u8]) -> Vec<u8> {
        let mut heard = said.to_vec();
        let what = if self.is_over.load(Ordering::Relaxed) {
            1
        } else {
            self.next()
        };
        if what.is_multiple_of(32) {
            let at = self.next().min(self.bytes.len());
            heard = self.bytes[at..].to_vec();
        } else if what.is_multiple_of(4) && !heard.is_empty() {
            for _ in 0..=what / 64 {
                let at = (self.next() * 256 + self.next()) % heard.len();
                heard[at] ^= self.next() as u8;
            }
        }
        heard
    }
}

impl<L: Layer> Layer for Mishearing<L> {
    fn number(&self) -> u8 {
        self.layer.number()
    }

    fn on_message(&mut self, cx: &mut LayerContext<'_>, from: SocketAddr, message: &[u8]) -> Heard {
        let heard = self.mishear(message);
        self.layer.on_message(cx, from, &heard)
    }

    fn exchange(&mut self, cx: &mut LayerContext<'_>, heard: Option<&[u8]>) -> Option<Vec<u8>> {
        let heard = heard.map(|said| self.mishear(said));
        self.layer.exchange(cx, heard.as_deref())
    }

    fn timer(&mut self, cx: &mut LayerContext<'_>, timer: u64) {
        self.layer.timer(cx, timer);
    }

    fn command(&mut self, cx: &mut LayerContext<'_>, command: &[u8]) -> Result<Bytes, String> {
        self.layer.command(cx, command)
    }

    fn on_persisted(&mut self, cx: &mut LayerContext<'_>, record: u64, result: Result<(), String>) {
        self.layer.on_persisted(cx, record, result);
    }

    fn member_changed(&mut self, cx: &mut LayerContext<'_>, event: &Event) {
        self.layer.member_changed(cx, event);
    }

    fn on_stream(&mut self, cx: &mut LayerContext<'_>, stream: StreamId, what: Talk<'_>) {
        if let Talk::Said(said) = what {
            let heard = self.mishear(said).into();
            self.layer.on_stream(cx, stream, Talk::Said(&heard));
        } else {
            self.layer.on_stream(cx, stream, what);
        }
    }
}
