//! Lookups in other cells, and the order in which a query tries them.
//!
//! A request is a [`ServiceQuery`], so only the cell that executes a prepared query needs to have
//! it. The other cell never fails over.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::wire::{self, Unbounded, wire};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::execute::select;
use super::{Failover, Match, PreparedQueries, ServiceQuery};
use crate::Error;
use crate::access::{Authorizer, Client, Interface, Origin};
use crate::cells::{CUT_OFF, CallError, FleetError, service};
use crate::node::Node;
use crate::services::{Instance, NodeRecord, Record, catalog};
use crate::task::boxed;

/// The age at which the ranking of cells is measured again. Queries use the previous ranking
/// meanwhile.
const RANKING_AGE: Duration = Duration::from_secs(30);
/// The age at which a ranking is no longer used.
const RANKING_AGE_MAX: Duration = Duration::from_secs(600);
/// Maximum time for a measurement while a query waits. The next constant applies to background
/// measurements.
const MEASUREMENT_BLOCKING: Duration = Duration::from_secs(1);
const MEASUREMENT_BACKGROUND: Duration = Duration::from_secs(10);

/// The cells that responded to the last measurement, nearest first.
#[derive(Debug, Default)]
pub(super) struct Ranking(Mutex<Option<Measured>>);

#[derive(Debug)]
struct Measured {
    at: Instant,
    refresh_at: Instant,
    cells: Vec<String>,
}

struct Selection {
    matches: Vec<Encoded>,
}

/// A [`Match`], with its parts in the formats of the catalog.
#[derive(Default)]
struct Encoded {
    changed: u64,
    created: u64,
    external: Option<Vec<u8>>,
    name: String,
    node: Vec<u8>,
    owner: String,
    service: Vec<u8>,
}

wire! {
    struct Selection { matches: Unbounded }
    map Encoded {
        changed: "Changed", created: "Created", external: "External" if set, name: "Name", node: "Node", owner: "Owner", service: "Service"
    }
}

impl Encoded {
    fn of(Match { instance, external }: &Match) -> Self {
        let catalog::Node {
            name,
            owner,
            address,
            meta,
            checks,
            ..
        } = catalog::Node::clone(&instance.node);
        Self {
            changed: instance.changed,
            created: instance.created,
            external: external.as_ref().map(wire::encode),
            name: name.to_string(),
            node: Record::Node(NodeRecord {
                address,
                meta,
                checks,
            })
            .encode()
            .into(),
            owner: owner.to_string(),
            service: Record::Service((*instance.service).clone()).encode().into(),
        }
    }

    fn decode(self) -> Option<Match> {
        let Self {
            changed,
            created,
            external,
            name,
            node,
            owner,
            service,
        } = self;
        let records = (
            Record::decode(&node.into()).ok()?,
            Record::decode(&service.into()).ok()?,
        );
        let (
            Record::Node(NodeRecord {
                address,
                meta,
                checks,
            }),
            Record::Service(service),
        ) = records
        else {
            return None;
        };
        let external = external
            .map(|bytes| wire::decode(&Bytes::from(bytes)))
            .transpose()
            .ok()?;
        let digest = 0;
        let health_digest = 0;
        let node = Arc::new(catalog::Node {
            name: name.into(),
            owner: owner.into(),
            address,
            meta,
            checks,
            created,
            changed,
            digest,
            health_digest,
        });
        Some(Match {
            instance: Instance {
                node,
                service: Arc::new(service),
                created,
                changed,
                digest,
                health_digest,
            },
            external,
        })
    }
}

pub(super) fn encode(matches: &[Match]) -> Bytes {
    wire::encode(&Selection {
        matches: matches.iter().map(Encoded::of).collect(),
    })
    .into()
}

pub(super) fn decode(response: &Bytes) -> Option<Vec<Match>> {
    let Selection { matches } = wire::decode(response).ok()?;
    matches.into_iter().map(Encoded::decode).collect()
}

/// Handles a request from another cell. A member without a complete catalog declines, so that the
/// caller tries another contact.
pub(crate) async fn serve(node: &Node, request: &Bytes) -> Result<Bytes, CallError> {
    let query = wire::decode(request)
        .map_err(|error| CallError::Failed(format!("invalid query: {error}")))?;
    let declined = |reason: &str| CallError::Unreached(format!("{} {reason}", node.name()));
    let services = node.services();
    services
        .status()
        .await
        .map_err(|_no_layer| declined("runs without services"))?;
    let authorizer = services
        .prepared_queries()
        .shared()
        .authorizer
        .get()
        .cloned()
        .unwrap_or_default();
    let principal = authorizer
        .dns(&Origin {
            interface: Interface::Cell,
            client: Client::Unknown,
        })
        .map_err(|_loading| declined("is still loading its DNS policy"))?;
    let matches = {
        let index = services.catalog().read_loaded();
        let index = index.map_err(|_loading| declined("is still loading the service catalog"))?;
        match select(&index, &query, |instance| principal.sees_instance(instance)) {
            (reachable, _) if !reachable.is_empty() => reachable,
            // Instances that are merely unreachable count. Those on failed members must not win
            // over a healthy cell.
            (_, Ok(silent))
                if !silent
                    .iter()
                    .any(|it| index.has_failed(&it.instance.node.name)) =>
            {
                silent
            }
            _ => return Err(declined(CUT_OFF)),
        }
    };
    if matches.is_empty() {
        node.cells()
            .confirm_absence()
            .await
            .map_err(CallError::Unreached)?;
    }
    Ok(encode(&matches))
}

impl PreparedQueries {
    /// Applies the DNS policy to queries from other cells, so that they find only the instances
    /// that it may read. Only the first call has an effect.
    pub fn set_authorizer(&self, authorizer: &Authorizer) {
        self.shared().authorizer.get_or_init(|| authorizer.clone());
    }

    pub(super) async fn select_in(
        &self,
        cell: &str,
        query: &ServiceQuery,
        timeout: Duration,
    ) -> Result<Vec<Match>, Error> {
        let cells = self.node.cells();
        let result = cells
            .call_repeatable(cell, service::INSTANCES, wire::encode(query), timeout)
            .await;
        decode(&result?).ok_or_else(|| Error::internal("its response cannot be read"))
    }

    /// Returns the other cells to try, in order.
    pub(super) async fn failover_order(
        &self,
        failover: &Failover,
        timeout: Duration,
    ) -> Result<Vec<String>, Error> {
        let cells = self.node.cells();
        let Some(own) = cells.own().filter(|_| *failover != Failover::default()) else {
            return Ok(Vec::new());
        };
        let mut known = self
            .node
            .within(timeout, cells.all())
            .await
            .unwrap_or(Err(FleetError::NotFound))?;
        known.retain(|cell| *cell != own.name);
        let nearest = if failover.nearest > 0 {
            self.ranking().await
        } else {
            Vec::new()
        };
        Ok(order(failover, &known, &nearest))
    }

    async fn ranking(&self) -> Vec<String> {
        // Held during the first measurement, so that concurrent queries share it.
        let mut ranking = self.shared().ranking.0.lock().await;
        let mut measured = match ranking
            .take()
            .filter(|measured| measured.at.elapsed() < RANKING_AGE_MAX)
        {
            Some(measured) => measured,
            // Distant cells cannot respond within this short measurement, so a longer measurement
            // follows immediately.
            None => Measured {
                refresh_at: Instant::now(),
                ..self.measure(MEASUREMENT_BLOCKING).await
            },
        };
        if measured.refresh_at <= Instant::now() {
            measured.refresh_at = Instant::now() + RANKING_AGE;
            let queries = self.clone();
            self.node.inner.runtime.spawn(boxed(async move {
                let measured = queries.measure(MEASUREMENT_BACKGROUND).await;
                *queries.shared().ranking.0.lock().await = Some(measured);
            }));
        }
        ranking.insert(measured).cells.clone()
    }

    async fn measure(&self, timeout: Duration) -> Measured {
        let cells = self
            .node
            .cells()
            .nearest(timeout)
            .await
            .into_iter()
            .map(|(cell, _)| cell)
            .collect();
        Measured {
            at: Instant::now(),
            refresh_at: Instant::now() + RANKING_AGE,
            cells,
        }
    }
}

/// Cells without a measurement rank last. They are not omitted, because they may have instances.
pub(super) fn order(failover: &Failover, known: &[String], nearest: &[String]) -> Vec<String> {
    let mut ranked: Vec<_> = known.iter().collect();
    ranked.sort_by_cached_key(|cell| {
        nearest
            .iter()
            .position(|near| near == *cell)
            .unwrap_or(usize::MAX)
    });
    ranked.truncate(failover.nearest as usize);
    for name in failover.cells.iter().chain(&failover.targets) {
        let cell = known.iter().find(|cell| cell.eq_ignore_ascii_case(name));
        ranked.extend(cell.filter(|cell| !ranked.contains(cell)));
    }
    ranked.into_iter().cloned().collect()
}
