//! Events of the cluster, and the agent's log.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use axum::extract::{Path, State};
use axum::response::sse::Event;
use thane::access::Principal;
use thane::sync::lock;
use thane::{Error, ErrorCode};
use thane_api::documents::events::{EventDocument, EventEntry, SentEvent};
use thane_http::openapi::Document;
use thane_http::openapi::schema::{
    boolean, duration, integer, list, named, object, one_of, string,
};
use thane_wire::rpc::Record;
use tokio::sync::mpsc::{self, Receiver, Sender};
use tracing::warn;

use super::openapi::{common, output};
use super::request::Request;
use super::response::{Reply, document};
use super::routes::{Route, Routes};
use super::stream::{Source, event};
use super::{Context, queries};
use crate::drop_counters::{self, NoticeLimit};
use crate::events::event::AgentEvent;
use crate::events::filter::EventFilter;
use crate::events::hub::{Hub, News, Subscriber, Timing};
use crate::logging::{LogLevel, LogSink, Taken};
use crate::operations::Caller;
use crate::operations::events::{OpenEvents, OpenLog, SendEvent};
use crate::operations::queries::PendingQueries;

/// Maximum number of events and log lines queued for one client. Beyond this, the newest are
/// dropped and counted.
const WAITING_MAX: usize = 512;

pub(super) fn routes(api: &mut Routes) {
    api.group(
        "thane-events",
        "User events, queries and the event stream.",
        common,
    );
    api.get("/events", "Stream events and log lines", stream)
        .rpc("stream monitor")
        .query(
            "filter",
            string(),
            "Comma-separated event filters, such as `member-join,user:deploy`. Defaults to `*`, \
             which is all of Serf's events.",
        )
        .query(
            "immediate",
            boolean(),
            "Deliver each event immediately instead of coalescing events.",
        )
        .query(
            "log-level",
            string(),
            "Also stream the log at this level: `trace`, `debug`, `info`, `warn` or `err`.",
        )
        .streams(
            named("EventRecord")
                .or(named("LogRecord"))
                .or(named("MissedRecord")),
        )
        .errors("overloaded");
    api.post("/events/{*name}", "Send a user event", send)
        .rpc("event")
        .with(user_event)
        .returns(output::<SentEvent<'_>>());
    api.post(
        "/queries/{*name}",
        "Send a query and collect the responses",
        queries::ask,
    )
    .rpc("query")
    .query("node", list(string()), "Query only these members.")
    .query(
        "tag",
        list(string()),
        "Query only members with this tag, as `KEY=REGEXP`.",
    )
    .query(
        "timeout",
        duration(),
        "How long to wait for responses. The default depends on the cluster's size.",
    )
    .query(
        "no-ack",
        boolean(),
        "Do not ask members to acknowledge the query.",
    )
    .query(
        "relay-factor",
        integer(),
        "The number of other members that also relay each response, from 0 to 255.",
    )
    .query("first", integer(), "Finish after this many responses.")
    .query(
        "until-timeout",
        boolean(),
        "Wait for the timeout even if all members have responded.",
    )
    .takes_payload()
    .can_stream()
    .returns(named("QueryResult"))
    .streams(named("QueryRecord"));
    api.post("/responses/{id}", "Respond to a query", queries::respond)
        .rpc("respond")
        .path(
            "id",
            integer(),
            "The `id` of the query in the event stream.",
        )
        .takes_payload()
        .no_content()
        .errors("not-found conflict");
    api.schemas(schemas);
}

pub(super) fn user_event(route: &mut Route) {
    route
        .query(
            "coalesce",
            boolean(),
            "Whether a newer event with the same name may replace this one. Defaults to true.",
        )
        .takes_payload()
        .errors("overloaded");
}

async fn send(mut caller: Caller, Path(name): Path<String>, request: Request) -> Reply {
    let coalesce = request.optional("coalesce").is_none() || request.flag("coalesce")?;
    caller
        .call(SendEvent {
            name: &name,
            payload: request.payload()?,
            coalesce,
        })
        .await?;
    document(&SentEvent {
        event: &name,
        coalesce,
    })
}

/// Streams what `thane monitor` shows: events and, with `log-level`, the log.
async fn stream(State(context): State<Context>, mut caller: Caller, request: Request) -> Reply {
    let filters = EventFilter::parse_list(request.text("filter")).map_err(|part| {
        Error::invalid(format!(
            "Invalid filter '{part}': expected a list such as filter=member-join,user:deploy. \
             Valid filters are {}.",
            EventFilter::SYNTAX
        ))
    })?;
    if filters
        .iter()
        .any(|filter| filter.topic().is_some() || filter.keys().is_some())
    {
        return Err(Error::invalid(
            "Topics and keys have separate streams: use topics/NAME/messages or kv/KEY.",
        )
        .into());
    }
    let level = request.optional("log-level").map(|level| {
        LogLevel::parse(level).map_err(|_unknown| {
            Error::coded(
                ErrorCode::InvalidLogLevel,
                format!("Invalid log level '{level}': expected trace, debug, info, warn or err."),
            )
        })
    });
    let level = level.transpose()?;
    let timing = if request.flag("immediate")? {
        Timing::Immediate
    } else {
        Timing::Coalesced
    };
    let hub = caller.call(OpenEvents).await?;
    let (queue, waiting) = mpsc::channel(WAITING_MAX);
    let missed = Arc::new(AtomicU64::new(0));
    let sink = Arc::new(Sink {
        filters,
        principal: caller.principal()?,
        queue,
        missed: Arc::clone(&missed),
        pending: Arc::clone(&context.pending),
        notices: Mutex::default(),
    });
    let response = context.stream(Events {
        waiting,
        missed,
        hub: Arc::clone(&hub),
    })?;
    if let Some(level) = level {
        caller
            .call(OpenLog(level))
            .await?
            .monitor(level, Arc::clone(&sink) as _);
    }
    hub.subscribe(timing, sink);
    Ok(response)
}

/// An item queued for a client. It is encoded only when the client is ready for it.
enum Item {
    /// An event and, for a query, the ID that the client uses to respond.
    Event(Arc<AgentEvent>, u64),
    Log(Arc<str>),
    /// This many items were dropped at this position.
    Missed(u64),
}

/// Receives the events and log lines for one client from the hub and the log.
struct Sink {
    filters: Vec<EventFilter>,
    principal: Principal,
    queue: Sender<Item>,
    missed: Arc<AtomicU64>,
    pending: Arc<PendingQueries>,
    notices: Mutex<NoticeLimit>,
}

impl Sink {
    fn put(&self, item: Item) -> Taken {
        // Queue the gap first, so that it keeps its position.
        let missed = self.missed.swap(0, Ordering::Relaxed);
        let has_room = missed == 0 || self.queue.try_send(Item::Missed(missed)).is_ok();
        if has_room && self.queue.try_send(item).is_ok() {
            return Taken::Queued;
        }
        if self.queue.is_closed() {
            return Taken::Gone;
        }
        let missed = if has_room { 1 } else { missed + 1 };
        self.missed.fetch_add(missed, Ordering::Relaxed);
        drop_counters::RPC_RECORDS.count();
        if lock(&self.notices).is_due(Instant::now()) {
            let text = format!(
                "Dropping events for an HTTP client that is not reading them ({missed} so far)"
            );
            return Taken::DroppedAndDue(text);
        }
        Taken::Dropped
    }
}

impl Subscriber for Sink {
    fn take(&self, news: &News) {
        if !self.filters.iter().any(|filter| news.event.passes(filter)) {
            return;
        }
        let Some(event) = news.event.visible_to(&self.principal) else {
            return;
        };
        let id = match &*event {
            AgentEvent::Query(query) => self.pending.add(query.clone()),
            _ => 0,
        };
        if let Taken::DroppedAndDue(text) = self.put(Item::Event(event, id)) {
            warn!(target: "agent", "{text}");
        }
    }

    fn is_gone(&self) -> bool {
        self.queue.is_closed()
    }
}

impl LogSink for Sink {
    fn is_gone(&self) -> bool {
        self.queue.is_closed()
    }

    fn take(&self, line: &Arc<str>) -> Taken {
        self.put(Item::Log(Arc::clone(line)))
    }
}

/// The client's end of the queue.
struct Events {
    waiting: Receiver<Item>,
    missed: Arc<AtomicU64>,
    hub: Arc<Hub>,
}

impl Source for Events {
    async fn next(&mut self) -> Option<Vec<Event>> {
        let next = match self.waiting.try_recv() {
            Ok(item) => item,
            // Report a trailing gap now, since there may be no later item to trigger it.
            Err(_empty) => match self.missed.swap(0, Ordering::Relaxed) {
                0 => self.waiting.recv().await?,
                missed => Item::Missed(missed),
            },
        };
        Some(vec![match next {
            Item::Event(news, id) => event(&EventDocument::of(&news.to_record(id))),
            Item::Log(line) => event(&EventDocument::of(&Record::Log(line.to_string()))),
            Item::Missed(missed) => event(&EventDocument::Missed { missed }),
        }])
    }
}

impl Drop for Events {
    fn drop(&mut self) {
        self.waiting.close();
        self.hub.forget_gone();
    }
}

fn schemas(api: &mut Document) {
    let record = |kinds: &str| object().field("record", one_of(kinds), "");
    api.schema(
        "EventRecord",
        output::<EventEntry<'_>>().field("record", one_of("event"), ""),
    );
    api.schema("LogRecord", record("log").field("line", string(), ""));
    api.schema(
        "MissedRecord",
        record("missed").field(
            "missed",
            integer(),
            "The number of records dropped because the client read too slowly.",
        ),
    );
    api.schema(
        "QueryRecord",
        record("ack response done")
            .optional(
                "from",
                string(),
                "Absent from `done`, which ends the stream.",
            )
            .optional("payload", named("Payload"), "Present in a `response`."),
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(item: &Item) -> String {
        match item {
            Item::Event(..) => "event".to_owned(),
            Item::Log(line) => line.to_string(),
            Item::Missed(count) => format!("missed {count}"),
        }
    }

    /// The client reads nothing at first, then some items, and finally all of them.
    #[tokio::test]
    async fn dropped_items_are_reported_at_their_position() {
        let (queue, mut waiting) = mpsc::channel(3);
        let missed = Arc::new(AtomicU64::new(0));
        let sink = Sink {
            filters: Vec::new(),
            principal: Principal::internal(),
            queue,
            missed: Arc::clone(&missed),
            pending: Arc::default(),
            notices: Mutex::default(),
        };
        let put = |text: &str| LogSink::take(&sink, &text.into());
        for text in ["1", "2", "3"] {
            assert_eq!(put(text), Taken::Queued);
        }
        assert!(matches!(put("4"), Taken::DroppedAndDue(_)));
        assert_eq!(put("5"), Taken::Dropped, "the warning is rate-limited");
        let mut read = Vec::new();
        read.extend([waiting.recv().await, waiting.recv().await]);
        assert_eq!(put("6"), Taken::Queued);
        assert_eq!(put("7"), Taken::Dropped);
        let hub = Arc::new(Hub::default());
        while let Ok(item) = waiting.try_recv() {
            read.push(Some(item));
        }
        let read: Vec<String> = read.iter().flatten().map(shown).collect();
        assert_eq!(read, ["1", "2", "3", "missed 2", "6"]);
        let mut events = Events {
            waiting,
            missed,
            hub,
        };
        assert_eq!(
            events.next().await.map(|events| events.len()),
            Some(1),
            "a trailing gap is reported too"
        );
        drop(events);
        assert_eq!(put("8"), Taken::Gone);
    }
}
