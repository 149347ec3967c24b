//! Checks for unhealthy services in the cluster, and for local services that would be lost on a
//! restart.

use super::diagnosis::FailingService;
use super::finding::{Finding, Severity};
use super::view::View;

/// With fewer truncated responses, the retries may still be on their way.
const TRUNCATIONS_MIN: u64 = 3;

/// Reports the cluster's unhealthy services, and prepared queries that have lost their name.
pub(super) fn of_cluster(view: &View) -> impl Iterator<Item = Finding> {
    let shadowed = view.diagnosis.replica_shadowed_queries.iter().map(|(id, name)| {
        let what = "two partitions each created a prepared query with this name, and only the \
                    newer query has it now";
        let remedy = format!("Compare them in /v1/query. To keep the newer query, delete /v1/query/{id}; otherwise \
             delete the newer one.");
        Finding::warning( "query-shadowed", format!("query {name}"), what, remedy)
    });
    view.diagnosis
        .service_failing
        .iter()
        .map(unhealthy)
        .chain(shadowed)
}

/// Reports problems with this agent's own checks and services.
pub(super) fn checks(view: &View) -> impl Iterator<Item = Finding> {
    let failing = view.diagnosis.checks_failing.iter().map(|(check, what)| {
        let remedy =
            "Run 'thane checks' to see the check's output, then fix the host or the check.";
        Finding::warning("check-failing", format!("check {check}"), what, remedy)
    });
    let is_lost = view.diagnosis.services.lost_at_restart == Some(true);
    let lost = is_lost.then(|| {
        let what = "services registered by clients will be lost when the agent stops";
        Finding::warning(
            "services-not-kept",
            view.name(),
            what,
            "Start the agent with -data-dir to \
            persist them.",
        )
    });
    let truncations = view
        .diagnosis
        .services
        .dns_truncations
        .filter(|count| *count >= TRUNCATIONS_MIN);
    let truncated = truncations.map(|count| {
        let what =
            format!("{count} DNS responses were truncated, and no client has retried over TCP");
        let remedy = "Some clients, such as HAProxy and Alpine before 3.18, discard such \
                      responses. Set dns_omit_truncation, or raise HAProxy's \
                      accepted_payload_size.";
        Finding::warning("dns-truncated", view.name(), what, remedy)
    });
    failing
        .chain(lost)
        .chain(truncated)
        .chain(silent_recursors(view))
}

fn silent_recursors(view: &View) -> Option<Finding> {
    let recursors = &view.diagnosis.recursors;
    let silent = recursors.iter().filter(|(_, responds)| **responds == 0);
    let silent: Vec<_> = silent.map(|(server, _)| server.as_str()).collect();
    if silent.is_empty() {
        return None;
    }
    let (severity, effect) = if silent.len() < recursors.len() {
        (Severity::Warning, "Lookups use another server meanwhile.")
    } else {
        (Severity::Error, "Lookups in other domains fail.")
    };
    let what = format!(
        "gets no response from the upstream DNS server {}",
        silent.join(", ")
    );
    let remedy = format!("{effect} Repair the server, or replace it in recursors.");
    Some(Finding::new(
        severity,
        "recursor-silent",
        view.name(),
        what,
        remedy,
    ))
}

/// Reports a service that has instances with failing checks.
fn unhealthy(section: &FailingService) -> Finding {
    let FailingService {
        service,
        failing,
        instances,
        member,
        check,
        output,
        since_ms,
    } = section;
    let severity = if failing == instances {
        Severity::Error
    } else {
        Severity::Warning
    };
    let where_ = if *failing == 1 {
        format!("on {member}")
    } else {
        format!("on {failing} of {instances} instances")
    };
    let says = format!(
        "{check}: {}",
        if output.is_empty() {
            "no output"
        } else {
            output
        }
    );
    let remedy = format!(
        "Failing check on {member}: {says}. Run 'thane services show {service}' to list all \
         instances."
    );
    Finding::new(
        severity,
        "service-unhealthy",
        format!("service {service}"),
        format!("unhealthy {where_}"),
        remedy,
    )
    .in_short(
        service,
        format!("{service} is unhealthy {where_}"),
        says,
        *since_ms,
    )
}
