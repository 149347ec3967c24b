//! Passes notifications from the catalog on to blocking queries.
//!
//! The catalog changes on the node's thread, and waking a task on another thread costs a system
//! call. Waking thousands of queries directly would delay both the queries and gossip. So all
//! queries for the same subjects share one relay task, which wakes them from the server's thread.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use thane::kv::LOADING_WAIT_MAX;
use thane::services::{Catalog, Subject};
use thane::sync::lock;
use thane::task::boxed;
use tokio::sync::watch;

use super::blocking::Changes;

/// Maximum number of subjects that one response depends on.
const SUBJECTS_MAX: usize = 3;

/// The running relays, keyed by their subjects. Each relay counts the changes that it has passed
/// on, and stops when its last query ends.
#[derive(Debug, Clone, Default)]
pub(crate) struct Relays(Arc<Mutex<BySubjects>>);

type BySubjects = BTreeMap<Vec<Subject>, watch::Sender<u64>>;

impl Relays {
    /// Subscribes to changes of any of these subjects, from now on.
    pub(crate) fn watch(&self, catalog: &Catalog, subjects: &[Subject]) -> watch::Receiver<u64> {
        assert!(
            subjects.len() <= SUBJECTS_MAX,
            "{} subjects for one response",
            subjects.len()
        );
        let mut relays = lock(&self.0);
        if let Some(queries) = relays.get(subjects) {
            return queries.subscribe();
        }
        let sources = std::array::from_fn(|at| {
            subjects
                .get(at)
                .map(|subject| catalog.watch(subject.clone()))
        });
        let (queries, changes) = watch::channel(0);
        relays.insert(subjects.to_vec(), queries.clone());
        drop(relays);
        tokio::spawn(boxed(self.clone().relay(
            catalog.clone(),
            subjects.to_vec(),
            sources,
            queries,
        )));
        changes
    }

    async fn relay(
        self,
        catalog: Catalog,
        subjects: Vec<Subject>,
        [mut first, mut second, mut third]: [Option<watch::Receiver<u64>>; SUBJECTS_MAX],
        queries: watch::Sender<u64>,
    ) {
        loop {
            tokio::select! {
                () = first.changed() => {}
                () = second.changed() => {}
                () = third.changed() => {}
                () = queries.closed() => {
                    let mut relays = lock(&self.0);
                    // Another query may have subscribed in the meantime.
                    if queries.is_closed() {
                        relays.remove(&subjects);
                        return;
                    }
                    continue;
                }
            }
            // If loading takes longer, the queries report the error.
            _ = catalog.loaded_within(LOADING_WAIT_MAX).await;
            queries.send_modify(|count| *count += 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use thane::services::Service;

    use super::*;
    use crate::testing::Agent;

    #[tokio::test]
    async fn queries_share_a_relay_that_ends_with_the_last_of_them() {
        let agent = Agent::start().await;
        let relays = Relays::default();
        let services = agent.api.node().services();
        let watch = |name: &str| {
            relays.watch(
                services.catalog(),
                &[Subject::service("db"), Subject::service(name)],
            )
        };
        let mut first = watch("web");
        let mut second = watch("web");
        let other = watch("mail");
        assert_eq!(lock(&relays.0).len(), 2);

        agent
            .register(Service {
                id: "web".into(),
                name: "web".into(),
                ..Service::default()
            })
            .await;
        first.changed().await.unwrap();
        second.changed().await.unwrap();
        assert!(!other.has_changed().unwrap());

        drop((first, second, other));
        while !lock(&relays.0).is_empty() {
            tokio::task::yield_now().await;
        }
    }
}
