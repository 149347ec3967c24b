//! The source's side of [subscriptions](super::subscriptions).

use std::collections::BTreeMap;

use thane_wire::wire;

use super::federation::HOT_PERIOD;
use super::messages::{Message, Opener};
use super::subscriptions::SILENCE_MAX;
use super::{Cells, STREAMS_MAX, set_timer, store, timer};
use crate::api::output::StreamId;
use crate::layer::LayerContext;
use crate::layers::kv::{self, Digests};

/// Maximum number of subscribers of one member. Together with the calls that it serves, they fill
/// [`STREAMS_MAX`]. Further cells subscribe to the root's other contacts.
const SUBSCRIBERS_MAX: usize = 256;

/// The digests of the shared store's contents and of the operator records.
type State = (u64, u64);

#[derive(Debug, Default)]
pub(super) struct Subscribers {
    /// The state that each subscriber has been sent, or `None` if it is due for a notification.
    all: BTreeMap<StreamId, Option<State>>,
}

impl Subscribers {
    pub(super) fn streams(&self) -> usize {
        self.all.len()
    }
}

impl Cells {
    /// Returns whether a stream is a subscription, or may become one.
    pub(super) fn admit_subscriber(&mut self, cx: &mut LayerContext<'_>, stream: StreamId) -> bool {
        if self.subscribers.all.contains_key(&stream) {
            return true;
        }
        let count = self.subscribers.streams();
        if count >= SUBSCRIBERS_MAX || self.streams() >= STREAMS_MAX {
            return false;
        }
        if count == 0 {
            set_timer(cx, timer::SUBSCRIBERS, HOT_PERIOD);
        }
        self.subscribers.all.insert(stream, None);
        cx.keep_open(stream, SILENCE_MAX);
        // They must not take the inbound streams of the local cell.
        cx.cx.extra_streams = cx.cx.extra_streams.max(count + 1);
        true
    }

    /// Responds to a subscriber's digests, and starts a session if they differ.
    pub(super) fn serve_subscriber(
        &mut self,
        cx: &mut LayerContext<'_>,
        (stream, cell): (StreamId, &str),
        [ours, theirs]: [Digests; 2],
        opener: Opener,
    ) {
        let records = cx.fleet().records_digest;
        let reply = Message::Compared {
            cell: self.own.name.clone(),
            digests: ours,
            records: Some(records),
        };
        // The node reports a broken stream separately.
        _ = cx.answer(stream, &wire::encode(&reply));
        // At the end of this side's session, only a notification returns the stream to the subscriber's
        // cells layer.
        let is_own_session = ours != theirs && opener == Opener::Source;
        let sent = (!is_own_session).then_some((ours.contents, records));
        self.subscribers.all.insert(stream, sent);
        if ours != theirs {
            cx.lend(stream, kv::SHARED_NUMBER);
            store(cx, |kv, cx| match opener {
                Opener::Subscriber => kv.accept_session(cx, stream),
                Opener::Source => kv.open_session(cx, stream, cell),
            });
        }
    }

    /// Notifies the subscribers of a change.
    pub(super) fn notify_subscribers(&mut self, cx: &mut LayerContext<'_>) {
        let contents = store(cx, |kv, _| kv.digests()).contents;
        let state = Some((contents, cx.fleet().records_digest));
        self.subscribers.all.retain(|stream, sent| {
            if *sent != state && cx.answer(*stream, &wire::encode(&Message::Changed)).is_ok() {
                *sent = state;
            }
            cx.is_open(*stream)
        });
        if !self.subscribers.all.is_empty() {
            set_timer(cx, timer::SUBSCRIBERS, HOT_PERIOD);
        }
    }
}
