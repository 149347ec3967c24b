//! Executes a query: in the local catalog first, and then in other cells.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::Instant;

use super::failover::{Response, Search, Step};
use super::{PreparedQueries, PreparedQuery, ServiceQuery};
use crate::Error;
use crate::services::external::ExternalNode;
use crate::services::{Index, Instance};
use crate::sync::lock;

/// Maximum time for a failover if the local cell has last known instances. A member that is cut off
/// often cannot reach other cells either.
const LAST_RESORT_AFTER: Duration = Duration::from_secs(3);

/// The options of one execution.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Options {
    /// Overrides [`ServiceQuery::near`], unless it is empty.
    pub near: String,
    /// Where the request comes from.
    pub origin: Origin,
    /// Maximum number of instances.
    pub limit: Option<usize>,
    failover_timeout: Duration,
}

impl Options {
    /// Sets the maximum time for the failover. The default is 10 s.
    #[must_use]
    pub const fn failover_timeout(mut self, timeout: Duration) -> Self {
        self.failover_timeout = timeout;
        self
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            near: String::new(),
            origin: Origin::Local,
            limit: None,
            failover_timeout: Duration::from_secs(10),
        }
    }
}

/// The source of a request, which determines the meaning of `_agent` and `_ip`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Origin {
    /// This process.
    Local,
    /// A client of this member with this address.
    Client(IpAddr),
    /// Another cell. Its distance to the instances is unknown.
    OtherCell,
}

/// The result of a query.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Outcome {
    /// The instances, in the order in which clients should try them.
    pub matches: Vec<Match>,
    /// The cell that they are in, or the last cell that was tried if there are none. `None` is the
    /// local cell.
    pub cell: Option<String>,
    /// The position of that cell in the failover order, or 0 for the local cell.
    pub failovers: usize,
}

/// An instance that a query has selected.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Match {
    /// The instance.
    pub instance: Instance,
    /// The details of its node, if that is external.
    pub external: Option<ExternalNode>,
}

/// The number of executions on this member, by result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Counters {
    /// The local cell had instances.
    pub local: u64,
    /// Another cell had instances.
    pub failover: u64,
    /// No cell had instances.
    pub empty: u64,
    /// No instances were found, and a cell was unreachable or loading.
    pub unavailable: u64,
}

pub(super) type Tally = Mutex<Counters>;

impl PreparedQueries {
    /// [Resolves](Self::resolve) an ID or a name, and executes that query.
    ///
    /// # Errors
    /// [`ErrorKind::NotFound`](crate::ErrorKind::NotFound) if there is no such query.
    /// [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) if no instance was found and a
    /// cell is unreachable or loading: an empty result means that every cell has responded.
    pub async fn execute(&self, id_or_name: &str, options: &Options) -> Result<Outcome, Error> {
        self.execute_resolved(&self.resolve(id_or_name).await?, options, |_| true)
            .await
    }

    /// Executes a query that [`PreparedQueries::resolve`] has returned, as if only the instances
    /// that pass `is_visible` existed.
    ///
    /// # Errors
    /// See [`PreparedQueries::execute`].
    pub async fn execute_resolved(
        &self,
        query: &PreparedQuery,
        options: &Options,
        is_visible: impl Fn(&Instance) -> bool + Sync,
    ) -> Result<Outcome, Error> {
        let result = self
            .search(&query.definition.service, options, is_visible)
            .await;
        let mut tally = lock(&self.shared().tally);
        match &result {
            Ok(outcome) if outcome.matches.is_empty() => tally.empty += 1,
            Ok(Outcome { cell: None, .. }) => tally.local += 1,
            Ok(_) => tally.failover += 1,
            Err(_) => tally.unavailable += 1,
        }
        result
    }

    /// Returns the numbers of executions since this member started.
    pub fn counters(&self) -> Counters {
        *lock(&self.shared().tally)
    }

    async fn search(
        &self,
        query: &ServiceQuery,
        options: &Options,
        is_visible: impl Fn(&Instance) -> bool + Sync,
    ) -> Result<Outcome, Error> {
        let services = self.node.services();
        let (matches, last_resort) =
            select(&*services.catalog().read_loaded()?, query, &is_visible);
        let mut outcome = if matches.is_empty() {
            let timeout = options.failover_timeout;
            let has_last_resort = last_resort
                .as_ref()
                .is_ok_and(|matches| !matches.is_empty());
            let timeout = if has_last_resort {
                timeout.min(LAST_RESORT_AFTER)
            } else {
                timeout
            };
            match Box::pin(self.fail_over(query, timeout, &is_visible)).await {
                Ok(outcome) if !outcome.matches.is_empty() => outcome,
                _ if has_last_resort => Outcome {
                    matches: last_resort?,
                    cell: None,
                    failovers: 0,
                },
                nothing => last_resort.and(nothing)?,
            }
        } else {
            Outcome {
                matches,
                cell: None,
                failovers: 0,
            }
        };
        // Coordinates of different cells cannot be compared.
        let is_sortable = outcome.cell.is_none() && outcome.matches.len() > 1;
        let near = if options.near.is_empty() {
            &query.near
        } else {
            &options.near
        };
        let center = is_sortable
            .then(|| self.center(near, options.origin))
            .flatten();
        let mut distances = BTreeMap::new();
        if let Some(center) = center {
            distances = self.node.round_trips(&center).await;
            distances.insert(center.into(), Duration::ZERO);
        }
        let shuffle = RandomState::new();
        outcome.matches.sort_by_cached_key(
            |Match {
                 instance: Instance { node, service, .. },
                 ..
             }| {
                let distance = distances.get(&node.name).copied().unwrap_or(Duration::MAX);
                (distance, shuffle.hash_one((&node.name, &service.id)))
            },
        );
        outcome
            .matches
            .truncate(options.limit.unwrap_or(usize::MAX));
        Ok(outcome)
    }

    /// Returns the name of the node to measure distances from.
    fn center(&self, near: &str, origin: Origin) -> Option<String> {
        let own = || self.node.name().to_owned();
        match (near, origin) {
            ("", _) | ("_agent" | "_ip", Origin::OtherCell) => None,
            ("_ip", Origin::Client(ip)) => {
                let services = self.node.services();
                let address = ip.to_canonical().to_string();
                let index = services.catalog().read();
                let node = index.nodes().find(|node| node.address == address);
                node.map(|node| node.name.to_string())
                    .or_else(|| ip.to_canonical().is_loopback().then(own))
            }
            ("_agent" | "_ip", _) => Some(own()),
            (name, _) => Some(name.to_owned()),
        }
    }

    async fn fail_over(
        &self,
        query: &ServiceQuery,
        timeout: Duration,
        is_visible: &(impl Fn(&Instance) -> bool + Sync),
    ) -> Result<Outcome, Error> {
        let started = Instant::now();
        let mut cells = self.failover_order(&query.failover, timeout).await?;
        let mut search = Search::new(cells.len(), timeout);
        let mut lookups = JoinSet::new();
        let mut responses: BTreeMap<usize, Result<Vec<Match>, Error>> = BTreeMap::new();
        loop {
            match search.next(started.elapsed()) {
                Step::Query(position) => {
                    let queries = self.clone();
                    let cell = cells[position].clone();
                    let query = query.clone();
                    let lookup =
                        async move { (position, queries.select_in(&cell, &query, timeout).await) };
                    lookups.spawn_on(lookup, &self.node.inner.runtime);
                }
                Step::Wait(until) => {
                    let wait = until.saturating_sub(started.elapsed());
                    let Some(ended) = self.node.within(wait, lookups.join_next()).await else {
                        continue;
                    };
                    let (position, mut result) = ended
                        .and_then(Result::ok)
                        .ok_or(crate::CommandError::Stopped)?;
                    let response = result.as_mut().map_or(Response::Failure, |matches| {
                        matches.retain(|found| is_visible(&found.instance));
                        if matches.is_empty() {
                            Response::NoInstances
                        } else {
                            Response::Instances
                        }
                    });
                    search.responded(position, response);
                    responses.insert(position, result);
                }
                Step::Use(position) => {
                    let matches = responses.remove(&position).transpose()?.unwrap_or_default();
                    return Ok(Outcome {
                        matches,
                        cell: Some(cells.swap_remove(position)),
                        failovers: position + 1,
                    });
                }
                Step::Nothing => {
                    return Ok(Outcome {
                        matches: Vec::new(),
                        failovers: cells.len(),
                        cell: cells.pop(),
                    });
                }
                Step::Unknown(position) => {
                    let error = responses.remove(&position).and_then(Result::err);
                    let reason = error.map_or_else(
                        || "no response in time".to_owned(),
                        |error| error.to_string(),
                    );
                    return Err(Error::unavailable(format!(
                        "found no instance of {}, but the cell {} could not be checked: {reason}",
                        query.name, cells[position]
                    )));
                }
            }
        }
    }
}

/// Returns the reachable instances in a catalog that match a query, and the result to use if no
/// cell has any.
pub(super) fn select(
    index: &Index,
    query: &ServiceQuery,
    is_visible: impl Fn(&Instance) -> bool,
) -> (Vec<Match>, Result<Vec<Match>, Error>) {
    let is_wanted = |instance: &Instance| query.matches(instance) && is_visible(instance);
    let (reachable, last_known) = index.partition(index.service(&query.name), is_wanted);
    (
        to_matches(index, reachable),
        index.conclusive(to_matches(index, last_known)),
    )
}

fn to_matches(index: &Index, instances: Vec<Cow<'_, Instance>>) -> Vec<Match> {
    let matches = instances.into_iter().map(|instance| {
        let external = index.external_node(&instance.node).cloned();
        Match {
            instance: instance.into_owned(),
            external,
        }
    });
    matches.collect()
}
