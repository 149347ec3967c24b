//! The updates that a [sponsor](crate::context::slow_lines) has yet to send to its wards.

use crate::layer::LayerContext;
use crate::util::time::Time;

/// Maximum number of packets that wait. A slow line's budget would drop more anyway.
const PACKETS_MAX: usize = 4;

/// Collects updates for one gossip interval, so that they share their packets' headers.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    packets: Vec<Vec<u8>>,
    sent_at: Option<Time>,
}

impl Outbox {
    pub(super) fn is_empty(&self) -> bool {
        self.packets.is_empty()
    }

    /// Adds an update. If there is no room, the wards get it by comparison.
    pub(super) fn add(&mut self, cx: &LayerContext<'_>, header: &[u8], part: &[u8]) {
        let has_room = self.packets.len() < PACKETS_MAX;
        match self.packets.last_mut() {
            Some(last) if last.len() + part.len() <= cx.room() => last.extend_from_slice(part),
            _ if has_room => self.packets.push([header, part].concat()),
            _ => {}
        }
    }

    /// Sends the updates, unless the last ones have only just been sent.
    pub(super) fn flush(&mut self, cx: &mut LayerContext<'_>) {
        let interval = cx.config().gossip_interval;
        let is_early = self.sent_at.is_some_and(|at| cx.now().since(at) < interval);
        if self.is_empty() || is_early {
            return;
        }
        self.sent_at = Some(cx.now());
        let wards = cx.wards().unwrap_or_default();
        for packet in std::mem::take(&mut self.packets) {
            for ward in &wards.sponsored {
                cx.send_if_room(ward, &packet);
            }
        }
    }
}
