//! Streams events to a client.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use thane::access::Principal;
use tracing::warn;

use super::outbox::{Outbox, Pushed, Source};
use crate::events::event::AgentEvent;
use crate::events::filter::EventFilter;
use crate::events::hub::{News, Subscriber};
use crate::operations::queries::PendingQueries;

/// An event stream of a client.
#[derive(Debug)]
pub(super) struct EventStream {
    filters: Vec<EventFilter>,
    principal: Principal,
    seq: u64,
    source: Source,
    outbox: Arc<Outbox>,
    /// The queries that the client may respond to.
    pending: Arc<PendingQueries>,
    stopped: AtomicBool,
}

impl EventStream {
    /// Creates a stream of the events that match `filters`. Its records carry `seq`, the sequence
    /// number of the request.
    pub(super) fn new(
        filters: Vec<EventFilter>,
        principal: Principal,
        seq: u64,
        source: Source,
        outbox: Arc<Outbox>,
        pending: Arc<PendingQueries>,
    ) -> Self {
        Self {
            filters,
            principal,
            seq,
            source,
            outbox,
            pending,
            stopped: false.into(),
        }
    }

    /// Stops the stream, because the client asked for that or is gone.
    pub(super) fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
    }
}

impl Subscriber for EventStream {
    fn take(&self, news: &News) {
        if !self.filters.iter().any(|filter| news.event.passes(filter)) {
            return;
        }
        let Some(event) = news.event.visible_to(&self.principal) else {
            return;
        };
        let mut bytes = Vec::new();
        if let AgentEvent::Query(query) = &*event {
            // Each stream assigns its own ID to the query.
            let id = self.pending.add(query.clone());
            event.to_record(id).encode(self.seq, &mut bytes);
        } else if Arc::ptr_eq(&event, &news.event) {
            news.record().encode(self.seq, &mut bytes);
        } else {
            event.to_record(0).encode(self.seq, &mut bytes);
        }
        match self.outbox.record(self.source, bytes) {
            Pushed::Queued | Pushed::Dropped => {}
            Pushed::DroppedAndDue(count) => {
                let client = self.outbox.client;
                warn!(target: "agent.ipc", "Dropping event to ipc.client: {client} ({count} records dropped so far)");
            }
            Pushed::Gone => self.stop(),
        }
    }

    fn is_gone(&self) -> bool {
        self.stopped.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use thane::UserEvent;
    use thane_wire::rpc::{Incoming, Record, ResponseDecoder};

    use super::*;
    use crate::events::hub::{Hub, Timing};
    use crate::rpc_server::outbox::{Batch, Supply};

    fn deploy() -> News {
        let payload = Bytes::from_static(b"v1");
        News::new(AgentEvent::User(UserEvent {
            ltime: 9,
            name: "deploy".into(),
            payload,
            coalesce: false,
        }))
    }

    fn stream(seq: u64, filters: &str, outbox: &Arc<Outbox>) -> Arc<EventStream> {
        let filters = EventFilter::parse_list(filters).unwrap();
        Arc::new(EventStream::new(
            filters,
            Principal::internal(),
            seq,
            Source(seq),
            Arc::clone(outbox),
            Arc::default(),
        ))
    }

    fn records(outbox: &Outbox) -> Vec<(u64, Record)> {
        outbox.end();
        let mut decoder = ResponseDecoder::new();
        let mut batch = Batch::default();
        let mut records = Vec::new();
        while outbox.next(&mut batch) == Supply::Batch {
            decoder.push(batch.bytes());
            while let Some(incoming) = decoder.next_incoming().unwrap() {
                let Incoming::Record { seq, record } = incoming else {
                    panic!("{incoming:?}")
                };
                records.push((seq, record));
            }
        }
        records
    }

    #[test]
    fn each_stream_that_wants_an_event_gets_it_once() {
        let hub = Hub::default();
        let outbox = Arc::new(Outbox::new("127.0.0.1:1".parse().unwrap()));
        let filters = [
            (5, "user,user:deploy"),
            (6, "user:other"),
            (7, "*"),
            (8, "member-join"),
        ];
        let streams = filters.map(|(seq, filters)| stream(seq, filters, &outbox));
        for stream in &streams {
            hub.subscribe(Timing::Coalesced, stream.clone());
        }
        hub.publish(&deploy(), Timing::Coalesced);
        streams[2].stop();
        hub.publish(&deploy(), Timing::Coalesced);
        let records = records(&outbox);
        let seqs: Vec<u64> = records.iter().map(|(seq, _)| *seq).collect();
        assert_eq!(seqs, [5, 7, 5]);
        let Record::User(event) = &records[0].1 else {
            panic!("{records:?}")
        };
        assert_eq!(
            (event.ltime, event.name.as_str(), event.payload.as_deref()),
            (9, "deploy", Some(&b"v1"[..]))
        );
    }

    #[test]
    fn the_streams_of_a_client_that_is_gone_are_forgotten() {
        let outbox = Arc::new(Outbox::new("127.0.0.1:1".parse().unwrap()));
        let stream = stream(1, "*", &outbox);
        outbox.abandon();
        assert!(!stream.is_gone());
        stream.take(&deploy());
        assert!(stream.is_gone());
    }
}
