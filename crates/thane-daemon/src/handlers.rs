//! Event handlers: shell commands that run when events happen. (Serf: `event_handler.go` and
//! `invoke.go`.)
//!
//! Scripts run in lanes. A lane handles one event at a time, running its scripts sequentially in
//! configuration order. All handlers for membership events share one lane, as in Serf: if one
//! script handles joins, another handles leaves, and both write the same file, the file reflects
//! the last event.
//!
//! Differs from Serf, where all scripts share one lane and block the delivery of other events. Here
//! each handler that takes only user events or queries gets a separate lane, and so does each
//! handler with `own-lane` among its filters. RPC streams do not wait for scripts.
//!
//! Handlers with `immediate` among their filters get each event before it is coalesced. Those for
//! membership events share a second lane.
//!
//! A hung script blocks its lane, whose queue is bounded, and is logged once a minute.
//! `event_handler_timeout` kills it. Without that key, scripts can run indefinitely and outlive the
//! agent, as in Serf.
//!
//! With a data directory, the queues survive a restart: see [`progress`].

mod children;
mod group;
mod handler;
mod handling;
mod invoke;
mod lane;
mod progress;
mod topics;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use children::reap_orphans;
pub(crate) use group::Group;
use handler::{Handler, HandlerId};
pub(crate) use handling::Handling;
use invoke::Payload;
use lane::{Lane, Mark};
use progress::Progress;
use thane::CollectExt;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::events::event::AgentEvent;
use crate::events::filter::EventFilter;
use crate::events::hub::{News, Subscriber, Timing};
use crate::faults;
use crate::handler_list::HandlerList;
use crate::operations::Agent;

/// A pseudo-filter that gives a handler a separate lane, so that it waits for no other handler.
const OWN_LANE: &str = "own-lane";
/// A pseudo-filter that passes the exact payload or value on standard input.
const RAW_INPUT: &str = "raw-input";
/// A pseudo-filter that runs a handler for each event as it happens, without coalescing.
const IMMEDIATE: &str = "immediate";

/// A handler as configured: `FILTER[,FILTER...]=SCRIPT` or `SCRIPT`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HandlerSpec {
    filters: Vec<EventFilter>,
    script: Arc<str>,
    /// The filters and the position among the handlers, as in `user:deploy#2`. Logs, metrics and
    /// `doctor` show this instead of the script, which can contain secrets.
    name: Arc<str>,
    own_lane: bool,
    payload: Payload,
    timing: Timing,
}

/// The error for a handler with an invalid filter. It omits the script, which may contain secrets.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "Invalid event script: Event '{filter}' in handler {position}; valid events are {}; add \
     {OWN_LANE} to run the script without waiting for other scripts, {IMMEDIATE} to run it without \
     batching events, or {RAW_INPUT} to pass it payloads without a trailing newline",
    EventFilter::SYNTAX
)]
pub(crate) struct InvalidHandler {
    filter: String,
    position: usize,
}

/// A script with an `=` in its arguments looks like a filter up to there.
fn first_word(filter: &str) -> &str {
    let start = filter.len() - filter.trim_start().len();
    let length = filter[start..].find(char::is_whitespace);
    length.map_or(filter, |length| &filter[..start + length])
}

impl HandlerSpec {
    /// Parses a handler. The first `=` ends the filters. Without one, the whole text is a script
    /// that runs for every event. `position` starts at 1.
    ///
    /// # Errors
    /// The first invalid filter.
    pub(crate) fn parse(text: &str, position: usize) -> Result<Self, InvalidHandler> {
        let (filters, script) = text.split_once('=').unwrap_or(("", text));
        let own_lane = filters.split(',').any(|part| part == OWN_LANE);
        let is_raw = filters.split(',').any(|part| part == RAW_INPUT);
        let payload = if is_raw {
            Payload::Exact
        } else {
            Payload::WithNewline
        };
        let is_immediate = filters.split(',').any(|part| part == IMMEDIATE);
        let timing = if is_immediate {
            Timing::Immediate
        } else {
            Timing::Coalesced
        };
        let events: Vec<_> = filters
            .split(',')
            .filter(|part| ![OWN_LANE, RAW_INPUT, IMMEDIATE].contains(part))
            .collect();
        let filters =
            EventFilter::parse_list(&events.join(",")).map_err(|filter| InvalidHandler {
                filter: first_word(filter).to_owned(),
                position,
            })?;
        let events = Some(events.join(",")).filter(|it| !it.is_empty());
        Ok(Self {
            filters,
            script: script.into(),
            name: format!("{}#{position}", events.as_deref().unwrap_or("*")).into(),
            own_lane,
            payload,
            timing,
        })
    }

    /// Returns a handler for each filter. `taken` has the IDs of the earlier handlers.
    fn handlers(&self, taken: &mut BTreeSet<HandlerId>) -> Vec<Handler> {
        let handler = |filter: &EventFilter| Handler {
            id: HandlerId::next(filter, &self.script, taken),
            filter: filter.clone(),
            script: Arc::clone(&self.script),
            name: Arc::clone(&self.name),
            payload: self.payload,
        };
        self.filters.iter().map(handler).collect()
    }

    /// Returns the IDs of these handlers.
    fn ids(specs: &[Self]) -> BTreeSet<HandlerId> {
        let mut ids = BTreeSet::new();
        for spec in specs {
            spec.handlers(&mut ids);
        }
        ids
    }

    /// Returns the key patterns that these handlers watch.
    fn keys(specs: &[Self]) -> BTreeSet<String> {
        let filters = specs.iter().flat_map(|spec| &spec.filters);
        filters
            .filter_map(|filter| filter.keys().map(str::to_owned))
            .collect_set()
    }

    /// Lists these handlers for `stats`.
    pub(crate) fn list(specs: &[Self]) -> HandlerList {
        let mut list = HandlerList::default();
        for spec in specs {
            for filter in &spec.filters {
                list.add(filter.listing(), &spec.name, &spec.script);
            }
        }
        list
    }

    /// Whether the handler runs for keys or topics.
    pub(crate) fn needs_replica(&self) -> bool {
        let mut filters = self.filters.iter();
        filters.any(|filter| filter.keys().or(filter.topic()).is_some())
    }

    /// Whether the handler runs in the shared lane.
    fn shares_lane(&self) -> bool {
        !self.own_lane && self.filters.iter().any(EventFilter::wants_members)
    }
}

/// The running handlers and their lanes.
#[derive(Debug, Clone)]
struct Handlers {
    lanes: Arc<[Arc<Lane>]>,
    /// The active lanes: the current ones, and any from earlier configurations that have not
    /// finished.
    marks: Vec<Mark>,
    /// Maximum run time of a script.
    limit: Arc<watch::Sender<Option<Duration>>>,
    /// `None` without a data directory.
    progress: Option<Arc<Progress>>,
}

impl Handlers {
    /// Starts the lanes, with the events that the previous run left in them. A script that runs
    /// longer than `limit` is killed. The tasks finish once the lanes are dropped and empty. A
    /// script with a limit gets SIGTERM when its task is dropped.
    fn start(
        specs: &[HandlerSpec],
        limit: Option<Duration>,
        progress: Option<Arc<Progress>>,
        agent: &Agent,
        tasks: &mut JoinSet<()>,
    ) -> Self {
        let waiting = progress.as_ref().map_or_default(|it| it.waiting());
        let none = Self {
            lanes: Arc::new([]),
            marks: Vec::new(),
            limit: Arc::new(watch::Sender::new(limit)),
            progress,
        };
        let handlers = none.replace(specs, limit, agent, tasks);
        for (event, ticket) in waiting {
            let id = ticket.handler();
            if let Some(lane) = handlers.lanes.iter().find(|lane| lane.has(id)) {
                lane.push(id, event, Some(ticket));
            }
        }
        handlers
    }

    /// Starts the lanes for a new configuration. Events queued in the current lanes run first
    /// wherever the order would be observable. The new limit applies to old and new lanes.
    fn replace(
        &self,
        specs: &[HandlerSpec],
        limit: Option<Duration>,
        agent: &Agent,
        tasks: &mut JoinSet<()>,
    ) -> Self {
        self.limit.send_replace(limit);
        // After a reload, a name may belong to another script.
        let before = self.lanes.iter().flat_map(|lane| lane.specs());
        let kept: Vec<_> = before.filter(|spec| specs.contains(spec)).collect();
        faults::keep_scripts(|name| kept.iter().any(|spec| &*spec.name == name));
        let (shared, alone): (Vec<_>, Vec<_>) =
            specs.iter().cloned().partition(HandlerSpec::shares_lane);
        let (immediate, coalesced) = shared
            .into_iter()
            .partition(|spec| spec.timing == Timing::Immediate);
        let mut marks: Vec<_> = self
            .marks
            .iter()
            .filter(|mark| mark.is_at_work())
            .cloned()
            .collect();
        let earlier = marks.clone();
        let mut lanes = Vec::new();
        let mut ids = BTreeSet::new();
        for specs in [coalesced, immediate]
            .into_iter()
            .chain(alone.into_iter().map(|spec| vec![spec]))
        {
            if !specs.is_empty() {
                let handlers = specs.iter().flat_map(|it| it.handlers(&mut ids)).collect();
                let (limit, progress) = (self.limit.subscribe(), self.progress.clone());
                let (lane, mark) =
                    Lane::start(specs, handlers, &earlier, limit, progress, agent, tasks);
                lanes.push(Arc::new(lane));
                marks.push(mark);
            }
        }
        Self {
            lanes: lanes.into(),
            marks,
            limit: Arc::clone(&self.limit),
            progress: self.progress.clone(),
        }
    }
}

/// Queues an event in each lane that has a handler for it.
impl Subscriber for Handlers {
    fn take(&self, news: &News) {
        // Key changes are never held, so they are published only once.
        let is_only_delivery = matches!(*news.event, AgentEvent::Key(_));
        for lane in self
            .lanes
            .iter()
            .filter(|lane| is_only_delivery || lane.timing() == Timing::Coalesced)
        {
            lane.deliver(&news.event);
        }
        if let (Some(progress), AgentEvent::User(event)) = (&self.progress, &*news.event) {
            progress.release(event);
        }
    }

    fn take_early(&self, news: &News) {
        for lane in &*self.lanes {
            match lane.timing() {
                Timing::Immediate => lane.deliver(&news.event),
                Timing::Coalesced => lane.expect(&news.event),
            }
        }
    }

    fn will_send(&self, name: &str, payload: &[u8]) {
        if let Some(progress) = &self.progress {
            progress.will_send(name, payload);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handler_list::Detail;

    #[test]
    fn the_first_equals_sign_ends_the_filters() {
        for (text, filters, script) in [
            ("./x.sh", "*", "./x.sh"),
            ("=x.sh", "*", "x.sh"),
            ("user=X=1; echo $X", "user", "X=1; echo $X"),
            (
                "member-join,user:deploy=a b",
                "member-join,user:deploy",
                "a b",
            ),
            ("*=FOO=1 ./x.sh", "*", "FOO=1 ./x.sh"),
            ("user=", "user", ""),
            ("", "*", ""),
        ] {
            let spec = HandlerSpec::parse(text, 1).unwrap();
            assert_eq!(
                spec.filters,
                EventFilter::parse_list(filters).unwrap(),
                "{text}"
            );
            assert_eq!(&*spec.script, script, "{text}");
        }
    }

    #[test]
    fn handlers_of_members_share_a_lane_unless_they_ask_for_their_own() {
        for (text, filters, shares) in [
            ("x", "*", true),
            ("*=x", "*", true),
            ("member-reap=x", "member-reap", true),
            (
                "user:deploy,member-leave=x",
                "user:deploy,member-leave",
                true,
            ),
            ("user,query=x", "user,query", false),
            // Suspicions are delivered immediately, ahead of earlier events.
            ("member-suspect=x", "member-suspect", false),
            ("member-unreachable=x", "member-unreachable", true),
            ("immediate,member-failed=x", "member-failed", true),
            ("immediate=x", "*", true),
            ("own-lane,member-failed=x", "member-failed", false),
            ("member-failed,own-lane=x", "member-failed", false),
            ("own-lane=x", "*", false),
        ] {
            let spec = HandlerSpec::parse(text, 1).unwrap();
            assert_eq!(
                spec.filters,
                EventFilter::parse_list(filters).unwrap(),
                "{text}"
            );
            assert_eq!(spec.shares_lane(), shares, "{text}");
        }
        assert!(
            HandlerSpec::parse("own-lane,=x", 1).is_ok(),
            "an empty list is all events"
        );
        assert_eq!(
            HandlerSpec::parse("own-lane,Own-Lane=x", 1)
                .unwrap_err()
                .filter,
            "Own-Lane"
        );
    }

    #[test]
    fn bad_filters_are_named_without_their_script() {
        for (text, message) in [
            (
                "bogus=x.sh",
                "Invalid event script: Event 'bogus' in handler 1",
            ),
            (
                "member-join:x=y.sh",
                "Invalid event script: Event 'member-join:x' in handler 1",
            ),
            (
                "FOO=1 ./x.sh",
                "Invalid event script: Event 'FOO' in handler 1",
            ),
            (
                "mysql -psecret --host=db",
                "Invalid event script: Event 'mysql' in handler 1",
            ),
            (
                "user, query=x",
                "Invalid event script: Event ' query' in handler 1",
            ),
        ] {
            let found = HandlerSpec::parse(text, 1).unwrap_err().to_string();
            assert!(
                found.starts_with(message) && found.contains("; valid events are *, member-join,"),
                "{found}"
            );
        }
    }

    #[test]
    fn stats_list_each_filter() {
        let spec = HandlerSpec::parse("user,user:deploy=x", 1).unwrap();
        let list = HandlerSpec::list(&[spec]);
        let listing = |detail| Vec::from_iter(list.show(detail));
        let entries =
            |shown: &str| ["user:", "user:deploy"].map(|it| (it.to_owned(), shown.to_owned()));
        assert_eq!(listing(Detail::Scripts), entries("x"));
        assert_eq!(listing(Detail::Names), entries("user,user:deploy#1"));
    }
}
