//! Decides how long the instance of a crashed process stays in the catalog.
//!
//! Clients set `DeregisterCriticalServiceAfter`, so that dead instances do not pile up. But a service
//! without instances does not exist, so removing its last one would also end its alert. When that
//! timer fires for an [owned](super::ownership) registration, the agent therefore keeps one instance
//! as evidence of the outage, and decides again when the timer next fires.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use thane::services::{Health, RecordId};

use super::entry::Entry;
use super::expiry::Expiry;
use super::{RegistryError, Shared, State};

/// Maximum number of services for which an agent keeps a crashed instance. Jobs with a new name for
/// each run must not use up its share of the catalog. The metrics name this many services too.
const KEPT_MAX: usize = 100;

impl Shared {
    /// Removes those of these services that are not to be kept. They have been critical for too long.
    pub(crate) async fn remove_critical(
        self: &Arc<Self>,
        ids: &[String],
    ) -> Result<(), RegistryError> {
        let Some(config) = self.node.config().await else {
            return Ok(());
        };
        self.change_soon(|draft| {
            let now = SystemTime::now();
            let evidence = draft.state.latest_crashes(now, config.reconnect_timeout);
            for id in ids {
                let Some(entry) = draft.entry(&RecordId::service(id)) else {
                    continue;
                };
                let is_in_maintenance = entry.owner.is_some() && entry.is_in_maintenance();
                let shows_outage = evidence.contains(id.as_str()) && self.may_be_down(entry);
                if !is_in_maintenance && !shows_outage {
                    tracing::info!(target: "thane::services", "deregistered the service {id:?}: it was critical for too long");
                    draft.remove_service(id)?;
                }
            }
            Ok(())
        })
        .await
    }

    /// Whether the entry's service has no working instance, as far as this agent knows.
    fn may_be_down(&self, entry: &Entry) -> bool {
        let services = self.node.services();
        let (Some(service), Ok(index)) = (entry.service(), services.catalog().read_loaded()) else {
            return true;
        };
        let mut instances = index.service(&service.name);
        instances.all(|instance| instance.health() == Health::Critical)
    }
}

impl State {
    /// Returns the ID of each service's most recently crashed instance, if that was less than
    /// `retention` ago.
    fn latest_crashes(&self, now: SystemTime, retention: Duration) -> BTreeSet<&str> {
        let mut crashes: Vec<_> = self
            .own_entries()
            .filter_map(|(_, entry)| Some((entry.crashed_at()?, entry.owner, entry.service()?)))
            .filter(|(at, ..)| at.elapsed(now) < retention)
            .collect();
        crashes.sort_unstable_by_key(|&(at, owner, _)| Reverse((at, owner)));

        let mut names = BTreeSet::new();
        crashes
            .into_iter()
            .filter(|(.., service)| names.insert(&service.name))
            .map(|(.., service)| service.id.as_str())
            .take(KEPT_MAX)
            .collect()
    }
}

impl Entry {
    /// Returns when the last heartbeat of a crashed process expired. Unlike the timers, that time
    /// survives a restart of the agent.
    fn crashed_at(&self) -> Option<Expiry> {
        let has_crashed = self.owner.is_some() && self.is_vacant() && !self.is_released;
        let expiries = self.defined.values().filter_map(|check| check.expiry);
        expiries.max().filter(|_| has_crashed)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use thane_test_support::{ensure, wait_for_async};

    use super::*;
    use crate::definition::{ServiceDefinition, request};
    use crate::{ExistingChecks, Owner, Registry, Source};

    const DAY: Duration = Duration::from_hours(24);

    async fn registry() -> (thane::Node, Registry) {
        let builder = thane::Node::builder().name("a").bind("127.0.0.1:0");
        let node = builder.services(true).start().await.unwrap();
        let registry = Registry::start(&node).await.unwrap();
        (node, registry)
    }

    fn spec(name: &str, id: &str) -> ServiceDefinition {
        let check = json!({"TTL": "1h", "DeregisterCriticalServiceAfter": "10m"});
        let service = json!({"Name": name, "ID": id, "Check": check});
        request::service(service.to_string().as_bytes()).unwrap()
    }

    async fn start(registry: &Registry, name: &str, id: &str) -> Owner {
        registry.claim(&spec(name, id), None).await.unwrap().owner
    }

    async fn crash(registry: &Registry, name: &str, id: &str) {
        let owner = start(registry, name, id).await;
        registry.attach(spec(name, id), owner).closed().await;
    }

    /// Fires the timers of all critical instances, and returns the IDs that remain.
    async fn fire_timers(node: &thane::Node, registry: &Registry) -> Vec<String> {
        let services = registry.services();
        let is_critical =
            |it: &&Arc<thane::services::Service>| Health::worst(&it.checks) == Health::Critical;
        let critical: Vec<_> = services
            .iter()
            .filter(is_critical)
            .map(|it| it.id.clone())
            .collect();
        wait_for_async("the catalog has every change", async || {
            let services = node.services();
            let index = services
                .catalog()
                .read_loaded()
                .map_err(|error| error.to_string())?;
            let listed = index
                .instances()
                .filter(|it| it.health() == Health::Critical);
            ensure!(listed.count() == critical.len(), "it differs");
            Ok(())
        })
        .await;
        registry.0.shared.remove_critical(&critical).await.unwrap();
        registry.services().iter().map(|it| it.id.clone()).collect()
    }

    #[tokio::test]
    async fn the_latest_crash_stays_until_the_service_returns() {
        let (node, registry) = registry().await;
        for id in ["web:1", "web:2", "web:3"] {
            crash(&registry, "web", id).await;
        }
        let consul =
            registry.register_service(spec("db", "db"), ExistingChecks::Keep, Source::Program);
        consul.await.unwrap();
        assert_eq!(fire_timers(&node, &registry).await, ["web:3"]);
        assert_eq!(fire_timers(&node, &registry).await, ["web:3"]);

        start(&registry, "web", "web:4").await;
        assert_eq!(fire_timers(&node, &registry).await, ["web:4"]);
    }

    #[tokio::test]
    async fn maintenance_does_not_end_by_itself_and_a_clean_stop_is_no_crash() {
        let (node, registry) = registry().await;
        let owner = start(&registry, "web", "web").await;
        let attachment = registry.attach(spec("web", "web"), owner);
        registry
            .maintain_service("web", Some(String::new()))
            .await
            .unwrap();
        registry.release("web", owner).await.unwrap();
        attachment.closed().await;
        assert_eq!(fire_timers(&node, &registry).await, ["web"]);

        registry.maintain_service("web", None).await.unwrap();
        assert_eq!(fire_timers(&node, &registry).await, [""; 0]);
    }

    #[tokio::test]
    async fn crashes_are_limited_in_number_and_in_age() {
        let (_node, registry) = registry().await;
        for number in 0..=KEPT_MAX {
            let name = format!("job-{number}");
            crash(&registry, &name, &name).await;
        }
        let state = registry.0.shared.state();
        let kept = state.latest_crashes(SystemTime::now() + DAY, DAY);
        assert_eq!(kept.len(), KEPT_MAX);
        assert!(!kept.contains("job-0"));
        assert!(
            state
                .latest_crashes(SystemTime::now() + 2 * DAY, DAY)
                .is_empty()
        );
    }
}
