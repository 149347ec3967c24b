//! The same load on Consul and etcd. Their clients connect straight to the servers, without TLS or
//! ACLs, which saves those servers work.

use super::{LEASE, Load, Tally, WRITERS, Writer, read, start_delay, watched_keys};
use crate::{
    herd::Place,
    order::{
        Folders, VOTERS,
        bench::cluster::{Cluster, System},
        etcd::{self, Etcd},
        http::Http,
    },
};
use anyhow::{Context as _, Result};
use http::{Method, StatusCode};
use serde_json::{Value, json};
use std::{net::Ipv4Addr, sync::Arc};
use tokio::{task::JoinSet, time::sleep};

/// Returns the number of sessions that were lost.
pub(super) async fn consul(load: Load) -> Result<u64> {
    let cluster = Cluster::start(System::Consul, VOTERS).await?;
    Http::to(cluster.ip(0)).await?.prepare(load).await?;
    let tally = Arc::<Tally>::default();
    let mut members = JoinSet::new();
    for member in 0..load.members {
        let ip = cluster.ip(member % VOTERS);
        let tally = Arc::clone(&tally);
        members.spawn_local(async move {
            sleep(start_delay(member, load.members)).await;
            let watches = watched_keys(member, load)
                .into_iter()
                .map(|key| watch_consul(ip, key));
            let _watches = JoinSet::from_iter(watches);
            hold_consul_session(ip, &tally).await
        });
    }
    let mut writers = Vec::new();
    for _ in 0..WRITERS {
        writers.push(Http::to(cluster.ip(0)).await?);
    }
    let _writers = tally.start_writers(writers);

    tally.wait_for_members(load.members).await?;
    let pids: Vec<_> = (0..VOTERS).filter_map(|it| cluster.pid(it)).collect();
    tally.report("steady", &pids, load.time).await?;
    Ok(read(&tally.lost))
}

async fn watch_consul(ip: Ipv4Addr, key: String) -> Result<()> {
    let mut http = Http::to(ip).await?;
    let mut index = 0;
    loop {
        index = http
            .get(&format!("/v1/kv/{key}?index={index}"))
            .await?
            .index;
    }
}

async fn hold_consul_session(ip: Ipv4Addr, tally: &Tally) -> Result<()> {
    let mut http = Http::to(ip).await?;
    let settings = json!({"TTL": format!("{}s", LEASE.as_secs())}).to_string();
    let created = http.send(Method::PUT, "/v1/session/create", settings);
    let created: Value = serde_json::from_str(created.await?.text()?)?;
    let id = created["ID"].as_str().context("the session has no ID")?;
    let path = format!("/v1/session/renew/{id}");
    let renew = async || {
        let response = http.send(Method::PUT, &path, "").await?;
        if response.status == StatusCode::NOT_FOUND {
            return Ok(false);
        }
        response.text().map(|_| true)
    };
    tally.hold_session(renew).await;
    Ok(())
}

impl Writer for Etcd {
    async fn put(&mut self, key: String, value: String) -> Result<()> {
        Self::put(self, &key, &value).await
    }
}

/// Returns the number of leases that were lost.
pub(super) async fn etcd(load: Load) -> Result<u64> {
    let folders = Folders::make("crowd")?;
    let ips: Vec<_> = (0..VOTERS).map(|it| Place::loopback(7).ip(it)).collect();
    let servers = etcd::start(&etcd::program()?, &folders.0, &ips)?;
    etcd::leader(&ips).await?;
    let mut application = Etcd::connect(ips[0]).await?;
    application.prepare(load).await?;
    let tally = Arc::<Tally>::default();
    let mut members = JoinSet::new();
    for member in 0..load.members {
        let ip = ips[member % VOTERS];
        let tally = Arc::clone(&tally);
        members.spawn_local(async move {
            sleep(start_delay(member, load.members)).await;
            hold_etcd_lease(ip, member, load, &tally).await
        });
    }
    let _writers = tally.start_writers(vec![application; WRITERS as usize]);

    tally.wait_for_members(load.members).await?;
    let pids: Vec<_> = servers.iter().map(|server| server.0.id()).collect();
    tally.report("steady", &pids, load.time).await?;
    Ok(read(&tally.lost))
}

async fn hold_etcd_lease(ip: Ipv4Addr, member: usize, load: Load, tally: &Tally) -> Result<()> {
    let mut client = Etcd::connect(ip).await?;
    let _watches = client.watch(&watched_keys(member, load)).await?;
    let lease = member as u64 + 1;
    client.grant_lease(lease, LEASE.as_secs()).await?;
    let mut stream = client.keep_alive().await?;
    tally.hold_session(async || stream.renew(lease).await).await;
    Ok(())
}
