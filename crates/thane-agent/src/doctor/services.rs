//! Checks for unhealthy services in the cluster, and for local services that would be lost on a restart.

use std::collections::BTreeMap;

use super::finding::{Finding, Severity};
use super::view::View;

/// Reports the cluster's unhealthy services, and prepared queries that have lost their name.
pub(super) fn of_cluster(view: &View) -> impl Iterator<Item = Finding> {
    let shadowed = view.section("replica_shadowed_queries").iter().map(|(id, name)| {
        let what = "two partitions each created a prepared query with this name, and only the newer query has it now";
        let remedy = format!("Compare them in /v1/query. To keep the newer query, delete /v1/query/{id}; otherwise delete the newer one.");
        Finding::new(Severity::Warning, "query-shadowed", format!("query {name}"), what, remedy)
    });
    view.sections("service_failing").map(unhealthy).chain(shadowed)
}

/// Reports problems with this agent's own checks and services.
pub(super) fn checks(view: &View) -> impl Iterator<Item = Finding> {
    let failing = view.section("checks_failing").iter().map(|(check, what)| {
        let remedy = "Run 'thane checks' to see the check's output, then fix the host or the check.";
        Finding::new(Severity::Warning, "check-failing", format!("check {check}"), what, remedy)
    });
    let is_lost = view.text("services", "lost_at_restart") == "true";
    let lost = is_lost.then(|| {
        let what = "services registered by clients will be lost when the agent stops";
        Finding::new(
            Severity::Warning,
            "services-not-kept",
            view.name(),
            what,
            "Start the agent with -data-dir to \
            persist them.",
        )
    });
    failing.chain(lost)
}

/// Reports a service that has instances with failing checks.
fn unhealthy(section: &BTreeMap<String, String>) -> Finding {
    let text = |key: &str| section.get(key).map_or("", String::as_str);
    let (service, failing, instances) = (text("service"), text("failing"), text("instances"));
    let severity = if failing == instances { Severity::Error } else { Severity::Warning };
    let where_ = if failing == "1" {
        format!("on {}", text("member"))
    } else {
        format!("on {failing} of {instances} instances")
    };
    let says = match text("output") {
        "" => format!("{}: no output", text("check")),
        output => format!("{}: {output}", text("check")),
    };
    let remedy = format!(
        "Failing check on {}: {says}. Run 'thane services show {service}' to list all instances.",
        text("member")
    );
    Finding::new(
        severity,
        "service-unhealthy",
        format!("service {service}"),
        format!("unhealthy {where_}"),
        remedy,
    )
    .in_short(service, format!("{service} is unhealthy {where_}"), says, text("since_ms").parse().ok())
}
