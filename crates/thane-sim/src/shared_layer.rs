//! A built-in layer that is shared between a simulated node and the world.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use thane_core::layer::{Heard, Layer, LayerContext, Talk};
use thane_core::sync::lock;
use thane_core::{Event, StreamId};

#[derive(Debug)]
pub(crate) struct SharedLayer<L>(Arc<Mutex<L>>);

impl<L> Clone for SharedLayer<L> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<L> SharedLayer<L> {
    pub(crate) fn new(layer: L) -> Self {
        Self(Arc::new(Mutex::new(layer)))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, L> {
        lock(&self.0)
    }
}

impl<L: Layer> Layer for SharedLayer<L> {
    fn number(&self) -> u8 {
        self.lock().number()
    }

    fn has_user_data(&self) -> bool {
        self.lock().has_user_data()
    }

    fn on_message(&mut self, cx: &mut LayerContext<'_>, from: SocketAddr, message: &[u8]) -> Heard {
        self.lock().on_message(cx, from, message)
    }

    fn exchange(&mut self, cx: &mut LayerContext<'_>, heard: Option<&[u8]>) -> Option<Vec<u8>> {
        self.lock().exchange(cx, heard)
    }

    fn timer(&mut self, cx: &mut LayerContext<'_>, timer: u64) {
        self.lock().timer(cx, timer);
    }

    fn command(&mut self, cx: &mut LayerContext<'_>, command: &[u8]) -> Result<Bytes, String> {
        self.lock().command(cx, command)
    }

    fn on_persisted(&mut self, cx: &mut LayerContext<'_>, record: u64, result: Result<(), String>) {
        self.lock().on_persisted(cx, record, result);
    }

    fn member_changed(&mut self, cx: &mut LayerContext<'_>, event: &Event) {
        self.lock().member_changed(cx, event);
    }

    fn search_changed(&mut self, cx: &mut LayerContext<'_>) {
        self.lock().search_changed(cx);
    }

    fn on_stream(&mut self, cx: &mut LayerContext<'_>, stream: StreamId, what: Talk<'_>) {
        self.lock().on_stream(cx, stream, what);
    }
}
