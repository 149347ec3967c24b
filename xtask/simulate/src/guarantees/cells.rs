//! The guarantees of cells, for a data center and sites with the files of one `thane init`.

use super::{Host, SHOP, isolate};
use crate::{
    cluster::{Cluster, Stop},
    shops::{SECOND, boot_fleet},
    world::World,
};
use anyhow::{Result, ensure};
use http::{Method, StatusCode};
use serde_json::{Value, json};
use std::sync::Arc;
use tokio::time::sleep;
use xtask_workload::voters::VOTERS;

async fn settled_fleet(world: &World) -> Result<Arc<Cluster>> {
    let cluster = boot_fleet(world).await?;
    sleep(120 * SECOND).await;
    Ok(cluster)
}

fn all_hosts(cluster: &Arc<Cluster>) -> impl Iterator<Item = Host> {
    (0..cluster.size()).map(|host| Host::of(cluster, host))
}

/// The number of user events with this name that a host has received.
async fn events_at(host: &Host, name: &str) -> Result<usize> {
    let path = format!("event/list?name={name}");
    let listed: Vec<Value> = serde_json::from_str(&host.must(Method::GET, &path, "").await?)?;
    Ok(listed.len())
}

/// A stray join mixes no cells, an event reaches each member once, and a shared key needs at most 10 s.
pub(super) async fn connected(world: World) -> Result<()> {
    let cluster = settled_fleet(&world).await?;
    let shop = Host::of(&cluster, SHOP);
    let join = json!({ "addresses": [cluster.name(0), cluster.name(SHOP + 1)] });
    let join = join.to_string();
    shop.send(Method::POST, "thane/join", &join).await?;
    shop.must(Method::POST, "thane/cells/events/sale", "")
        .await?;
    shop.must(Method::PUT, "thane/shared/color", "blue").await?;

    sleep(10 * SECOND).await;
    for host in all_hosts(&cluster) {
        host.expect("thane/shared/color", "blue").await?;
        let events = events_at(&host, "sale").await?;
        ensure!(events == 1, "host {} has {events} events", host.number);
        let alive = cluster.alive_at(host.number).await?;
        let size = if host.number < VOTERS { VOTERS } else { 1 };
        ensure!(alive.len() == size, "a cell has the members {alive:?}");
    }
    Ok(())
}

/// A command names the cell that it has missed, and the others keep working. That cell records its
/// outage, and after an hour finds the fleet without its seeds.
pub(super) async fn isolated(world: World) -> Result<()> {
    let cluster = settled_fleet(&world).await?;
    let [voter, shop, other_shop] = [0, SHOP, SHOP + 1].map(|host| Host::of(&cluster, host));
    isolate(&cluster, &[SHOP]);
    let sent = voter.send(Method::POST, "thane/cells/events/sale", "");
    let sent = sent.await?;
    ensure!(sent.status == StatusCode::BAD_GATEWAY, "{}", sent.status);
    let result: Value = serde_json::from_slice(&sent.body)?;
    let missed = result["missed"].as_object().into_iter().flatten();
    let missed: Vec<_> = missed.map(|(cell, _)| cell.as_str()).collect();
    ensure!(missed == [cluster.name(SHOP)], "{result}");
    ensure!(events_at(&other_shop, "sale").await? == 1);
    voter.must(Method::PUT, "kv/ready", "2").await?;

    sleep(3600 * SECOND).await;
    shop.expect("thane/history?since=2h", "fleet-lost").await?;
    let history = other_shop.must(Method::GET, "thane/history?since=2h", "");
    ensure!(!history.await?.contains("fleet-lost"), "a false alarm");
    for seed in 0..VOTERS {
        cluster.stop(seed, Stop::Kill).await?;
    }
    other_shop
        .must(Method::PUT, "thane/shared/color", "blue")
        .await?;
    cluster.net.heal();
    shop.await_text("thane/shared/color", "blue").await
}

/// A site that has not found its fleet returns errors instead of its own part.
pub(super) async fn without_fleet(world: World) -> Result<()> {
    let cluster = settled_fleet(&world).await?;
    let shop = Host::of(&cluster, SHOP);
    cluster.stop(SHOP, Stop::Kill).await?;
    cluster.wipe(SHOP)?;
    isolate(&cluster, &[SHOP]);
    cluster.start(SHOP).await?;
    for path in ["thane/cells/members", "catalog/datacenters"] {
        let status = shop.get(path).await?.status;
        ensure!(!status.is_success(), "{path} returned {status}");
    }
    cluster.net.heal();
    shop.await_text("catalog/datacenters", cluster.name(SHOP + 1))
        .await
}
