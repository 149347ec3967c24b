//! The metrics that are read at scrape time.
//!
//! A scrape reads only this agent's own state. It matters most when the cluster is in trouble, so
//! it never contacts another member.

use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use thane::Node;
use thane::access::Authorizer;
use thane::cells::Links;
use thane::services::Health;
use thane_api::expiry;
use thane_dns::RequestCounts;
use thane_http::admission::Admission;
use thane_http::{Observer, Tls};
use thane_services::{Counters, Registry};

use super::raft::Raft;
use super::requests::{self, HttpRequests};
use super::text::Text;
use super::{
    Metrics, TopicStreams, identity, operator, prepared_queries, replicas, services, topics,
};
use crate::drop_counters::AUDIT_LINES;
use crate::replicas::Replicas;

/// The parts of the agent that a scrape reads. Each is set when it starts, and a part that is
/// turned off has no metrics.
#[derive(Debug, Default)]
pub(super) struct Sources {
    node: OnceLock<Node>,
    authorizer: OnceLock<Authorizer>,
    registry: OnceLock<Registry>,
    dns: OnceLock<RequestCounts>,
    http: OnceLock<HttpRequests>,
    tls: OnceLock<Tls>,
    admission: OnceLock<Admission>,
}

impl Metrics {
    pub(crate) fn report_admission(&self, admission: &Admission) {
        self.shared
            .sources
            .admission
            .get_or_init(|| admission.clone());
    }

    pub(super) fn report_node(&self, node: &Node) {
        self.shared.sources.node.get_or_init(|| node.clone());
    }

    /// Includes the refused requests in every later scrape.
    pub(crate) fn report_access(&self, authorizer: &Authorizer) {
        self.shared
            .sources
            .authorizer
            .get_or_init(|| authorizer.clone());
    }

    /// Includes the states of health checks, and the DNS server's requests, in every later scrape.
    pub(crate) fn report_services(&self, registry: &Registry, dns: Option<RequestCounts>) {
        self.shared
            .sources
            .registry
            .get_or_init(|| registry.clone());
        if let Some(dns) = dns {
            self.shared.sources.dns.get_or_init(|| dns);
        }
    }

    /// Includes the expiry of the HTTPS certificate in every later scrape.
    pub(crate) fn report_certificate(&self, tls: &Tls) {
        self.shared.sources.tls.get_or_init(|| tls.clone());
    }

    pub(crate) fn topic_streams(&self) -> Arc<TopicStreams> {
        let http = self.shared.sources.http.get_or_init(HttpRequests::default);
        http.topic_streams()
    }

    /// Returns the observer that counts the HTTP server's requests.
    pub(crate) fn http_observer(&self) -> Arc<dyn Observer> {
        Arc::new(
            self.shared
                .sources
                .http
                .get_or_init(HttpRequests::default)
                .clone(),
        )
    }

    /// Returns all metrics in Prometheus' format.
    pub(super) async fn scrape(&self) -> String {
        let Sources {
            node,
            authorizer,
            registry,
            dns,
            http,
            tls,
            admission,
        } = &self.shared.sources;
        let mut text = Text::default();
        if let Some(node) = node.get() {
            let (raft, replicas) = tokio::join!(Raft::read(node), Replicas::read(node));
            if let Some(raft) = raft {
                raft.write(&mut text);
            }
            replicas::write(&mut text, &replicas);
            write_disk(&mut text, node.disk_write_time());
            if let Some(admission) = admission.get() {
                super::load::write(&mut text, &admission.load(), node.dropped_writes());
            }
            if let Some(pressure) = node.topic_pressure().await {
                topics::write(&mut text, &pressure);
            }
            if let Some(access) = node.access() {
                operator::write(&mut text, &access.status());
                operator::write_expiring(
                    &mut text,
                    expiry::due_tokens(&access.snapshot(), access.now()).count(),
                );
            }
            if let Some(identities) = node.identities()
                && let Ok(report) = identities.report().await
            {
                identity::write(
                    &mut text,
                    &identity::State::of(&report),
                    &identities.counters().await,
                );
            }
            if node.cells().own().is_some() {
                write_links(&mut text, &node.cells().links().await);
            }
        }
        if let Some(authorizer) = authorizer.get() {
            write_access(&mut text, authorizer);
        }
        if let Some(registry) = registry.get() {
            let states: Vec<_> = registry
                .checks()
                .iter()
                .map(|own| own.check.health)
                .collect();
            write_checks(&mut text, &states, registry.counters());
        }
        if let Some(node) = registry.get().and(node.get()) {
            if let Some(summary) = services::summarize(node) {
                services::write(&mut text, &summary, self.shared.names_services);
            }
            let queries = node.services().prepared_queries();
            let stored = queries.snapshot().ok().map(|(stored, _)| stored);
            prepared_queries::write(&mut text, stored.as_deref(), queries.counters());
        }
        if let Some(http) = http.get() {
            http.write(&mut text);
        }
        if let Some(validity) = tls.get().and_then(Tls::validity) {
            write_certificate(&mut text, &validity);
        }
        if let Some(dns) = dns.get() {
            requests::write_dns(&mut text, dns);
        }
        self.prometheus() + &text.into_string()
    }
}

/// Round trips have no series per cell, since every member of a large fleet would then export
/// hundreds.
pub(super) fn write_links(text: &mut Text, links: &Links) {
    let help = "Open links to and from other cells, including links between a gateway and its \
                cell's members.";
    text.labelled(
        "thane_cell_links",
        help,
        "direction",
        &[("out", links.outgoing), ("in", links.incoming)],
    );
    let help = "Calls between cells in progress, including blocking queries. A gateway counts a \
                relayed call twice.";
    let calls = [("out", links.calls_outgoing), ("in", links.calls_incoming)];
    text.labelled("thane_cell_calls_in_progress", help, "direction", &calls);
    let longest = links
        .distances
        .values()
        .map(|distance| distance.round_trip)
        .max()
        .unwrap_or_default();
    let help = "Longest smoothed round-trip time to a cell that this agent has called, or 0 if \
                there is none.";
    text.gauge(
        "thane_cell_round_trip_max_seconds",
        help,
        longest.as_secs_f64(),
    );
}

pub(super) fn write_certificate(text: &mut Text, validity: &Range<SystemTime>) {
    let end = validity
        .end
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    let help = "When the HTTPS certificate expires, in seconds since 1970.";
    text.gauge(
        "thane_http_certificate_expiry_timestamp_seconds",
        help,
        end.as_secs(),
    );
    let help = "1 if the HTTPS certificate has expired or is due for renewal, otherwise 0.";
    text.gauge(
        "thane_http_certificate_expiring",
        help,
        u8::from(expiry::is_due(validity, SystemTime::now())),
    );
}

pub(super) fn write_disk(text: &mut Text, latest: std::time::Duration) {
    let help = "How long the latest write to the data directory took, or has taken so far. It is 0 \
                after an idle minute.";
    text.gauge("thane_disk_write_seconds", help, latest.as_secs_f64());
}

pub(super) fn write_access(text: &mut Text, authorizer: &Authorizer) {
    let refusals = authorizer.refusals();
    let counts = [
        ("unauthenticated", refusals.unauthenticated),
        ("denied", refusals.denied),
    ];
    let help = "Requests that were refused, by reason: the token was missing or invalid, or its \
                rules denied the request.";
    text.family(
        "thane_access_refusals_total",
        "counter",
        help,
        counts.map(|(reason, count)| ([("reason", reason)], count)),
    );
    let help =
        "Lines that are missing from the audit log, because its disk was too slow or failed.";
    text.counter("thane_audit_lines_dropped_total", help, AUDIT_LINES.total());
}

/// Clients choose the names of checks and services, so they are not labels.
pub(super) fn write_checks(text: &mut Text, states: &[Health], counters: Counters) {
    let counts = [Health::Passing, Health::Warning, Health::Critical].map(|state| {
        (
            state.as_str(),
            states.iter().filter(|found| **found == state).count(),
        )
    });
    let help = "Health checks registered on this agent, by state. Maintenance mode counts as a \
                critical check.";
    text.labelled("thane_health_checks", help, "state", &counts);
    let help =
        "Probes that the agent could not run, for example because it had no free file descriptor.";
    text.counter(
        "thane_health_probes_not_run_total",
        help,
        counters.probes_not_run,
    );
    let help = "Changes that were announced with shortened check outputs, because the full outputs \
                exceeded a limit.";
    text.counter("thane_health_outputs_cut_total", help, counters.outputs_cut);
}
