//! Responses for `NAME.query.consul`.

use std::net::IpAddr;
use std::time::Duration;

use domain::base::Message;
use domain::base::iana::Rcode;
use thane::access::Principal;
use thane::services::prepared::{Options, Origin, PreparedQueries};
use thane::services::{Catalog, Index};
use thane::{Error, ErrorKind};

use crate::lookup;
use crate::query::Query;
use crate::reply::Reply;
use crate::zone::{Settings, Zone};

/// Maximum time for a failover. Resolvers give up after five seconds.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(4);

/// Returns the address that a resolver has passed on for its client. (RFC 7871.)
pub(super) fn client_subnet(question: &[u8]) -> Option<IpAddr> {
    let subnet = Message::from_slice(question)
        .ok()?
        .opt()?
        .opt()
        .client_subnet()?;
    Some(subnet.addr())
}

/// Executes a prepared query. Returns the reply, and the zone to encode it with. That zone has the
/// query's TTL, and puts node names under the datacenter in which the instances were found.
pub(super) async fn reply(
    queries: &PreparedQueries,
    name: &str,
    (origin, principal): (Origin, &Principal),
    query: &Query,
    (catalog, zone): (&Catalog, &Zone),
) -> (Reply, Zone) {
    let mut options = Options::default().failover_timeout(FAILOVER_TIMEOUT);
    options.origin = origin;
    let executed = async {
        let prepared = queries.resolve(name).await?;
        let reader = prepared.definition.principal_for(principal)?;
        let outcome = queries
            .execute_resolved(&prepared, &options, |instance| {
                reader.sees_instance(instance)
            })
            .await?;
        if outcome.matches.is_empty() {
            return Err(Error::not_found("no instance matches"));
        }
        let settings = Settings {
            datacenter: outcome
                .cell
                .as_ref()
                .unwrap_or(&zone.settings.datacenter)
                .clone(),
            ttl: prepared.definition.dns_ttl.unwrap_or(zone.settings.ttl),
            ..zone.settings.clone()
        };
        Ok((
            outcome,
            Zone::new(settings)
                .map_err(|error| Error::internal(error.to_string()))?
                .with_limits(zone.limits),
        ))
    };
    match executed.await {
        // The local catalog says nothing about the names of another cell.
        Ok((outcome, zone)) if outcome.cell.is_some() => (
            lookup::reply_with(&outcome.matches, query, &Index::default(), &zone, principal),
            zone,
        ),
        Ok((outcome, zone)) => (
            lookup::reply_with(&outcome.matches, query, &catalog.read(), &zone, principal),
            zone,
        ),
        Err(error) if error.kind() == ErrorKind::NotFound => (
            lookup::reply_with(&[], query, &catalog.read(), zone, principal),
            zone.clone(),
        ),
        Err(error) => {
            tracing::debug!(target: "agent.dns", "the prepared query {name} has failed: {error}");
            (Reply::failure(Rcode::SERVFAIL), zone.clone())
        }
    }
}
