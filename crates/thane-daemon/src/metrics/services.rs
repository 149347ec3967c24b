//! The services that have no healthy instance.

use std::sync::Arc;

use thane::services::Health;
use thane::{Freshness, Node};

use super::text::Text;

/// Maximum number of services that a scrape names. Clients choose the names.
const NAMED_MAX: usize = 100;

/// Returns `None` while this agent cannot tell.
pub(super) fn unhealthy(node: &Node) -> Option<Vec<Arc<str>>> {
    let services = node.services();
    let catalog = services.catalog();
    if catalog.freshness() != Freshness::Current {
        return None;
    }
    let index = catalog.read();
    let names = index.services().filter_map(|(name, mut instances)| {
        instances
            .all(|it| it.health() == Health::Critical)
            .then(|| Arc::clone(name))
    });
    Some(names.collect())
}

pub(super) fn write(text: &mut Text, unhealthy: &[Arc<str>], shows_names: bool) {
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
