//! The costs of idling, a write, a renewal, a join and a restart, for a member and a voter.
//!
//! Every member watches a key that never changes. The cost of an activity is what it adds to the
//! idle cost over the same time.

use super::table::Reading;
use crate::{
    cluster::{Cluster, Plan, Stop, persist},
    world::World,
};
use anyhow::{Context as _, Result};
use http::Method;
use serde_json::Value;
use std::{ops::Range, sync::Arc, time::Duration};
use thane::testing::Usage;
use thane_sim::SimRng;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, sleep_until},
};
use xtask_workload::{
    agents::Agent,
    client::Client,
    history::{Consistency, Entrance},
    voters::VOTERS,
};

pub(super) const SIZES: [usize; 3] = [25, 50, 100];

/// The agents of a new cluster copy the roster for about two minutes, which would otherwise count as
/// the cost of an activity.
const WARM_UP: Duration = Duration::from_secs(170);
const MINUTE: Duration = Duration::from_secs(60);
/// The time over which each activity is measured.
const WINDOW: Duration = Duration::from_secs(30);
/// The number of writes or renewals in a window.
const REPEATS: u32 = 60;
/// The share of the idle cost by which two windows differ, because members choose peers at random.
const IDLE_NOISE: f64 = 0.1;

type Metric = fn(&Usage) -> u64;

const METRICS: [(&str, Metric); 4] = [
    ("bytes", Usage::bytes),
    ("connections", |usage| usage.connections),
    ("handshakes", |usage| usage.handshakes),
    ("commits", |usage| usage.commits),
];

/// The factor by which a cost may grow from the smallest cluster to the largest.
pub(super) fn growth_max(name: &str) -> f64 {
    let linear = (SIZES[2] / SIZES[0]) as f64;
    // Gossip repeats each message in proportion to the logarithm of the cluster's size, in steps.
    let logarithmic = 2.0;
    // A starting member has to receive the member list.
    if name.ends_with("/itself/bytes") {
        linear
    } else {
        logarithmic
    }
}

/// A name such as `web-3f9a61c2.fra1.example.net`. Names are a large part of most messages, and
/// decide which voter a member prefers.
pub(super) fn host_name(number: usize) -> String {
    let id = SimRng::new(0, "host", number as u64).u64() as u32;
    format!("web-{id:08x}.fra1.example.net")
}

pub(super) async fn measure(world: &World, members: usize) -> Result<Vec<Reading>> {
    // The last host joins later.
    let cluster = Cluster::init(world, &Plan::of((0..=members).map(host_name)))?;
    cluster.boot(members).await?;
    let watchers: JoinSet<_> = (VOTERS..members)
        .map(|host| watch_quiet_key(cluster.agent(host)))
        .collect();
    sleep(WARM_UP).await;

    // One member acts, and the others show what that costs a bystander.
    let actor = members - 1;
    let mut meter = Meter::start(&cluster, members).await;
    let mut http = cluster.agent(actor).http().await?;

    let write = async |number: u32| {
        let value = format!("{number:0100}");
        let response = http.send(Method::PUT, "/v1/kv/unwatched", value).await?;
        response.text().map(drop)
    };
    meter
        .measure("write", REPEATS, actor, repeat(write))
        .await?;

    let opened = http.send(Method::PUT, "/v1/session/create", r#"{"TTL":"15s"}"#);
    let opened: Value = serde_json::from_str(opened.await?.text()?)?;
    let session = opened["ID"].as_str().context("the session has no ID")?;
    let path = format!("/v1/session/renew/{session}");
    let renew = async |_| http.send(Method::PUT, &path, "").await?.text().map(drop);
    meter
        .measure("renewal", REPEATS, actor, repeat(renew))
        .await?;
    let path = format!("/v1/session/destroy/{session}");
    http.send(Method::PUT, &path, "").await?;

    let restart = async {
        cluster.stop(actor, Stop::Terminate).await?;
        start_and_read(&cluster, actor).await
    };
    meter.measure("restart", 1, actor, restart).await?;
    let join = start_and_read(&cluster, members);
    meter.measure("join", 1, members, join).await?;
    drop(watchers);
    Ok(meter.readings)
}

pub(super) async fn watch_quiet_key(agent: Agent) {
    let mut client = Client::new(&agent, Entrance::Consul);
    let mut index = 0;
    loop {
        if client
            .watch("ready", Consistency::Default, &mut index)
            .await
            .is_err()
        {
            sleep(Duration::from_secs(1)).await;
        }
    }
}

async fn repeat(mut work: impl AsyncFnMut(u32) -> Result<()>) -> Result<()> {
    let began = Instant::now();
    for number in 0..REPEATS {
        sleep_until(began + WINDOW * number / REPEATS).await;
        work(number).await?;
    }
    Ok(())
}

async fn start_and_read(cluster: &Arc<Cluster>, host: usize) -> Result<()> {
    cluster.start(host).await?;
    let read = || async {
        let mut client = Client::new(&cluster.agent(host), Entrance::Consul);
        client.read("ready", Consistency::Default).await
    };
    persist("the agent serves a read", read).await.map(drop)
}

/// The mean of each metric over some hosts.
type Means = [f64; METRICS.len()];

#[derive(Debug)]
struct Meter<'a> {
    cluster: &'a Cluster,
    members: usize,
    /// The cost of a minute for a voter, and for another member.
    idle: [Means; 2],
    readings: Vec<Reading>,
}

impl<'a> Meter<'a> {
    /// Measures the idle cluster.
    async fn start(cluster: &'a Cluster, members: usize) -> Self {
        let mut meter = Self {
            cluster,
            members,
            idle: Default::default(),
            readings: Vec::new(),
        };
        let before = meter.usages();
        sleep(MINUTE).await;
        meter.idle = meter.roles().map(|(_, hosts)| meter.means(&before, hosts));
        for ((role, _), idle) in meter.roles().into_iter().zip(meter.idle) {
            // With so few voters, a single connection changes their mean.
            meter.record("idle-minute", role, idle, [1.0; METRICS.len()]);
        }
        meter
    }

    /// Measures work that the host `actor` does this many times.
    async fn measure(
        &mut self,
        activity: &str,
        times: u32,
        actor: usize,
        work: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let before = self.usages();
        let began = Instant::now();
        work.await.context(activity.to_owned())?;
        sleep_until(began + WINDOW).await;

        let minutes = began.elapsed().div_duration_f64(MINUTE);
        let [voters, bystanders] = self.roles();
        let [voter_idle, member_idle] = self.idle;
        let groups = [
            (voters, voter_idle),
            (bystanders, member_idle),
            (("itself", actor..actor + 1), member_idle),
        ];
        for ((role, hosts), idle) in groups {
            // The mean of more hosts is steadier, and each count can be off by one.
            let spread = (VOTERS as f64 / hosts.len() as f64).sqrt();
            let total = self.means(&before, hosts);
            let times = f64::from(times);
            let added = |metric: usize| (total[metric] - idle[metric] * minutes).max(0.0) / times;
            let noise = idle.map(|idle| (idle * minutes * IDLE_NOISE + 2.0) * spread / times);
            self.record(activity, role, std::array::from_fn(added), noise);
        }
        Ok(())
    }

    fn roles(&self) -> [(&'static str, Range<usize>); 2] {
        [("voter", 0..VOTERS), ("member", VOTERS..self.members - 1)]
    }

    fn usages(&self) -> Vec<Usage> {
        let hosts = 0..self.cluster.size();
        hosts.map(|host| self.cluster.usage(host)).collect()
    }

    fn means(&self, before: &[Usage], hosts: Range<usize>) -> Means {
        METRICS.map(|(_, read)| {
            let used = |host: usize| read(&(self.cluster.usage(host) - before[host]));
            hosts.clone().map(used).sum::<u64>() as f64 / hosts.len() as f64
        })
    }

    fn record(&mut self, activity: &str, role: &str, values: Means, noise: Means) {
        for (((metric, _), value), noise) in METRICS.into_iter().zip(values).zip(noise) {
            self.readings.push(Reading {
                name: format!("{activity}/{role}/{metric}"),
                members: Some(self.members),
                value,
                noise,
            });
        }
    }
}
