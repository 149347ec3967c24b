//! Metrics of the HTTP and DNS servers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use axum::http::{Method, StatusCode, Uri};
use thane::sync::lock;
use thane_dns::RequestCounts;
use thane_http::{Observer, Refusal, Responded};

use super::TopicStreams;
use super::text::{Histogram, Text};

/// The values of the `route` label, except for `other`. Clients choose the rest of a path, so it
/// must not become a label.
const ROUTES: [&str; 31] = [
    "/v1/kv",
    "/v1/txn",
    "/v1/session",
    "/v1/health",
    "/v1/catalog",
    "/v1/agent",
    "/v1/status",
    "/v1/event",
    "/v1/coordinate",
    "/v1/snapshot",
    "/v1/query",
    "/v1/sd",
    "/v1/thane/kv",
    "/v1/thane/shared",
    "/v1/thane/consistent",
    "/v1/thane/sessions",
    "/v1/thane/locks",
    "/v1/thane/order",
    "/v1/thane/topics",
    "/v1/thane/events",
    "/v1/thane/queries",
    "/v1/thane/members",
    "/v1/thane/cells",
    "/v1/thane/keyring",
    "/v1/thane/backup",
    "/v1/thane/doctor",
    "/v1/thane/ui",
    "/v1/thane",
    "/openapi.json",
    "/metrics",
    "/ui",
];
const METHODS: [&str; 5] = ["GET", "PUT", "POST", "DELETE", "HEAD"];
const OTHER: &str = "other";

/// The status that is recorded if a client disconnects before the response, as in nginx.
const CLIENT_CLOSED: u16 = 499;

/// Upper bounds of the duration buckets in seconds: from a local read to a write that waits for an
/// election.
const BOUNDS: [f64; 10] = [0.0005, 0.001, 0.005, 0.01, 0.025, 0.1, 0.25, 1.0, 5.0, 10.0];

/// Counts and times HTTP requests. Clones share the numbers.
#[derive(Debug, Clone, Default)]
pub(super) struct HttpRequests(Arc<Mutex<Totals>>);

#[derive(Debug, Default)]
struct Totals {
    in_flight: u64,
    /// By route, method and status.
    counts: BTreeMap<(&'static str, &'static str, u16), u64>,
    durations: BTreeMap<&'static str, Histogram>,
    refusals: BTreeMap<Refusal, u64>,
    topic_streams: Arc<TopicStreams>,
}

/// A request in progress. It is counted when it is dropped, so that abandoned requests are counted
/// too.
struct InFlight {
    requests: HttpRequests,
    route: &'static str,
    method: &'static str,
    /// `None` for a blocking request, which is not timed.
    started: Option<Instant>,
    status: u16,
}

impl InFlight {
    fn finish(mut self, status: StatusCode) {
        self.status = status.as_u16();
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let mut totals = lock(&self.requests.0);
        totals.in_flight -= 1;
        *totals
            .counts
            .entry((self.route, self.method, self.status))
            .or_default() += 1;
        if let Some(started) = self.started {
            totals.durations.entry(self.route).or_default().observe(
                &BOUNDS,
                started.elapsed().as_secs_f64(),
                1,
            );
        }
    }
}

impl Observer for HttpRequests {
    fn begin(&self, method: &Method, uri: &Uri) -> Responded {
        lock(&self.0).in_flight += 1;
        let request = InFlight {
            requests: self.clone(),
            route: route(uri.path()),
            method: METHODS
                .into_iter()
                .find(|known| *known == method.as_str())
                .unwrap_or(OTHER),
            started: (!is_blocking(uri)).then(Instant::now),
            status: CLIENT_CLOSED,
        };
        Box::new(move |status| request.finish(status))
    }

    fn refused(&self, refusal: Refusal) {
        if matches!(
            refusal,
            Refusal::Connections | Refusal::ConnectionsPerAddress
        ) {
            crate::drop_counters::HTTP_CLIENTS.count();
        }
        *lock(&self.0).refusals.entry(refusal).or_default() += 1;
    }
}

impl HttpRequests {
    pub(super) fn topic_streams(&self) -> Arc<TopicStreams> {
        Arc::clone(&lock(&self.0).topic_streams)
    }

    pub(super) fn write(&self, text: &mut Text) {
        let totals = lock(&self.0);
        totals.topic_streams.write(text);
        let help = "HTTP requests that are waiting for a response, including blocking queries.";
        text.gauge("thane_http_requests_in_flight", help, totals.in_flight);
        let codes: Vec<_> = totals
            .counts
            .keys()
            .map(|(.., status)| status.to_string())
            .collect();
        let counts =
            totals
                .counts
                .iter()
                .zip(&codes)
                .map(|((&(route, method, _), count), code)| {
                    (
                        [
                            ("route", route),
                            ("method", method),
                            ("code", code.as_str()),
                        ],
                        count,
                    )
                });
        let help = "Completed HTTP requests. Code 499 means that the client disconnected before \
                    the response.";
        text.family("thane_http_requests_total", "counter", help, counts);
        let refusals = Refusal::ALL.iter().map(|refusal| {
            (
                [("reason", refusal.name())],
                totals.refusals.get(refusal).unwrap_or(&0),
            )
        });
        let help =
            "HTTP connections that the agent closed because of a connection limit or a timeout.";
        text.family(
            "thane_http_connections_refused_total",
            "counter",
            help,
            refusals,
        );
        let name = "thane_http_request_seconds";
        if !totals.durations.is_empty() {
            let help =
                "Time until the response to an HTTP request starts. Blocking queries are excluded.";
            text.heading(name, "histogram", help);
        }
        for (route, histogram) in &totals.durations {
            text.histogram(name, &[("route", route)], &BOUNDS, histogram);
        }
    }
}

fn route(path: &str) -> &'static str {
    ROUTES
        .into_iter()
        .find(|route| {
            path.strip_prefix(route)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        })
        .unwrap_or(OTHER)
}

/// Returns whether the client asked to wait for a change or for a lock. Such a duration says
/// nothing about the agent's speed.
fn is_blocking(uri: &Uri) -> bool {
    let mut names = uri
        .query()
        .unwrap_or_default()
        .split('&')
        .filter_map(|pair| pair.split_once('='));
    names.any(|(name, _)| matches!(name, "index" | "hash" | "wait"))
}

pub(super) fn write_dns(text: &mut Text, counts: &RequestCounts) {
    let samples = counts.iter().map(|count| {
        (
            [("transport", count.transport), ("code", count.outcome)],
            count.requests,
        )
    });
    let help =
        "DNS requests by response code. Requests that got no response have the code dropped.";
    text.family("thane_dns_requests_total", "counter", help, samples);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn begin(requests: &HttpRequests, method: &str, uri: &str) -> Responded {
        requests.begin(&method.parse().unwrap(), &uri.parse().unwrap())
    }

    fn samples(requests: &HttpRequests, name: &str) -> Vec<String> {
        let mut text = Text::default();
        requests.write(&mut text);
        text.into_string()
            .lines()
            .filter_map(|line| Some(line.strip_prefix(name)?.to_owned()))
            .collect()
    }

    #[test]
    fn clients_cannot_create_series() {
        let requests = HttpRequests::default();
        for number in 0..100 {
            begin(&requests, "GET", &format!("/v1/kv/key-{number}"))(StatusCode::OK);
            begin(&requests, "GET", &format!("/v1/thane/route-{number}"))(StatusCode::NOT_FOUND);
            begin(
                &requests,
                &format!("VERB{number}"),
                &format!("/v1/kv{number}"),
            )(StatusCode::NOT_FOUND);
        }
        assert_eq!(
            samples(&requests, "thane_http_requests_total"),
            [
                r#"{route="/v1/kv",method="GET",code="200"} 100"#,
                r#"{route="/v1/thane",method="GET",code="404"} 100"#,
                r#"{route="other",method="other",code="404"} 100"#,
            ]
        );
    }

    #[test]
    fn an_abandoned_blocking_query_is_counted_but_not_timed() {
        let requests = HttpRequests::default();
        let blocked = begin(&requests, "GET", "/v1/health/service/web?passing&index=7");
        assert_eq!(samples(&requests, "thane_http_requests_in_flight"), [" 1"]);
        drop(blocked);
        begin(&requests, "PUT", "/v1/kv/index?cas=7")(StatusCode::OK);
        assert_eq!(samples(&requests, "thane_http_requests_in_flight"), [" 0"]);
        assert_eq!(
            samples(&requests, "thane_http_requests_total")[0],
            r#"{route="/v1/health",method="GET",code="499"} 1"#
        );
        assert_eq!(
            samples(&requests, "thane_http_request_seconds_count"),
            [r#"{route="/v1/kv"} 1"#]
        );
    }
}
