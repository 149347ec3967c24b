//! `/v1/coordinate/…`: the members' network coordinates, whose distances estimate round-trip times.
//! `consul rtt` uses them.

use std::time::Duration;

use axum::Router;
use axum::routing::get;
use serde::Serialize;
use thane::Coordinate;
use thane::access::{Kind, Need, Principal};

use super::blocking;
use crate::error::Reply;
use crate::params::ApiRequest;
use crate::{Api, ApiError};

/// Coordinates change with each probe. Consul agents send updates at about this interval.
const PERIOD: Duration = Duration::from_secs(5);

pub(crate) fn routes() -> Router<Api> {
    Router::new()
        .route("/v1/coordinate/datacenters", get(datacenters))
        .route("/v1/coordinate/nodes", get(nodes))
        .route("/v1/coordinate/node/{*name}", get(node))
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Place {
    node: String,
    segment: &'static str,
    coord: Coord,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Coord {
    vec: Vec<f64>,
    error: f64,
    adjustment: f64,
    height: f64,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Area<'a> {
    datacenter: &'a str,
    #[serde(rename = "AreaID")]
    id: &'static str,
    coordinates: Vec<Place>,
}

async fn places(api: &Api, principal: &Principal) -> Vec<Place> {
    let place = |(node, at): (std::sync::Arc<str>, Coordinate)| {
        let Coordinate {
            vec,
            error,
            adjustment,
            height,
        } = at;
        Place {
            node: node.to_string(),
            segment: "",
            coord: Coord {
                vec,
                error,
                adjustment,
                height,
            },
        }
    };
    let coordinates = api.node().coordinates().await.into_iter();
    coordinates
        .filter(|(node, _)| principal.sees(Kind::Node, node))
        .map(place)
        .collect()
}

async fn nodes(
    ApiRequest {
        api,
        principal,
        params,
        ..
    }: ApiRequest,
) -> Reply {
    blocking::respond_after(&params, PERIOD, places(&api, &principal)).await
}

async fn node(
    ApiRequest {
        api,
        principal,
        name,
        params,
    }: ApiRequest,
) -> Reply {
    principal.require(Need::read(Kind::Node, &name))?;
    let of_node = async || {
        places(&api, &principal)
            .await
            .into_iter()
            .filter(|it| it.node == name)
            .collect::<Vec<_>>()
    };
    if of_node().await.is_empty() {
        return Err(ApiError::not_found(format!(
            "{name} has no coordinate; see \"thane members\" for its name"
        )));
    }
    blocking::respond_after(&params, PERIOD, of_node()).await
}

async fn datacenters(ApiRequest { api, principal, .. }: ApiRequest) -> Reply {
    let datacenter = api.settings().datacenter.as_str();
    let coordinates = places(&api, &principal).await;
    blocking::json(&[Area {
        datacenter,
        id: "wan",
        coordinates,
    }])
}

#[cfg(test)]
mod tests {
    use crate::testing::Agent;

    #[tokio::test]
    async fn a_blocking_query_for_coordinates_does_not_spin() {
        let agent = Agent::start().await;
        for path in ["/v1/coordinate/nodes", "/v1/coordinate/node/a"] {
            let index = |answer: crate::testing::Answer| -> u64 {
                answer.headers["x-consul-index"]
                    .to_str()
                    .unwrap()
                    .parse()
                    .unwrap()
            };
            let first = index(agent.get(path).await);
            let begun = tokio::time::Instant::now();
            let next = index(agent.get(&format!("{path}?index={first}&wait=50ms")).await);
            assert!(
                next > first && begun.elapsed().as_millis() >= 50,
                "{first}, {next}"
            );
        }
    }

    #[tokio::test]
    async fn a_member_has_a_coordinate() {
        let agent = Agent::start().await;
        let all = agent.get("/v1/coordinate/nodes").await.json();
        assert_eq!(
            (
                &all[0]["Node"],
                all[0]["Coord"]["Vec"].as_array().unwrap().len()
            ),
            (&"a".into(), 8)
        );
        assert_eq!(agent.get("/v1/coordinate/node/a").await.json(), all);
        assert_eq!(agent.get("/v1/coordinate/node/b").await.status, 404);
        let datacenters = agent.get("/v1/coordinate/datacenters").await.json();
        assert_eq!(
            (
                &datacenters[0]["Datacenter"],
                &datacenters[0]["Coordinates"]
            ),
            (&"dc1".into(), &all)
        );
    }
}
