//! The health of the cluster's services.

use std::sync::Arc;

use thane::services::{Health, Instance};
use thane::{Freshness, Node};

use super::text::Text;

/// Maximum number of services that a scrape names. Clients choose the names.
const NAMED_MAX: usize = 100;

/// The states of instances, in the order of [`Summary::instances`].
const STATES: [(Health, &str); 3] = [
    (Health::Passing, "passing"),
    (Health::Warning, "warning"),
    (Health::Critical, "critical"),
];

#[derive(Debug, Default)]
pub(super) struct Summary {
    /// The services that have no healthy instance.
    pub(super) unhealthy: Vec<Arc<str>>,
    pub(super) instances: [usize; STATES.len()],
}

/// Returns `None` while this agent cannot tell.
pub(super) fn summarize(node: &Node) -> Option<Summary> {
    let services = node.services();
    let catalog = services.catalog();
    if catalog.freshness() != Freshness::Current {
        return None;
    }
    let index = catalog.read();
    let mut summary = Summary::default();
    for (name, instances) in index.services() {
        let mut is_down = true;
        for health in instances.map(Instance::health) {
            is_down &= health == Health::Critical;
            if let Some(state) = STATES.iter().position(|(state, _)| *state == health) {
                summary.instances[state] += 1;
            }
        }
        summary.unhealthy.extend(is_down.then(|| Arc::clone(name)));
    }
    Some(summary)
}

pub(super) fn write(text: &mut Text, summary: &Summary, shows_names: bool) {
    let help = "Service instances in the cluster, by health. Absent while the catalog is loading or stale.";
    let samples = STATES
        .iter()
        .zip(summary.instances)
        .map(|((_, state), count)| ([("state", *state)], count));
    text.family("thane_services_instances", "gauge", help, samples);

    let unhealthy = &summary.unhealthy;
    let help =
        "Services whose instances are all critical. Absent while the catalog is loading or stale.";
    text.gauge("thane_services_unhealthy", help, unhealthy.len());
    if shows_names {
        let help = format!(
            "1 for each of the first {NAMED_MAX} unhealthy services. Requires metrics_service_names."
        );
        let samples = unhealthy
            .iter()
            .take(NAMED_MAX)
            .map(|name| ([("name", &**name)], 1));
        text.family("thane_services_unhealthy_info", "gauge", &help, samples);
    }
}
