//! Scripted checks of the sentences in `docs/concepts/guarantees.md` that describe an outage.
//!
//! The sweep finds what must never happen, but demands progress only after its faults have ended.
//! These checks cover what must work, or must fail in time, while a fault lasts.

mod cells;

use crate::{
    child,
    cluster::{Cluster, Stop, persist},
    shops::{Job, SECOND, boot, with_shops},
    world::{self, World},
};
use anyhow::{Context as _, Result, ensure};
use http::Method;
use serde_json::{Value, json};
use std::{fs, pin::Pin, process::Command, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};
use xtask::{Outcome, arguments::Arguments, process::target_folder};
use xtask_workload::{http::Response, voters::VOTERS};

/// The task of a child process.
pub(crate) const CHECK: &str = "guarantee";
/// The first member that is not a voter.
const SHOP: usize = VOTERS;

type Check = fn(World) -> Pin<Box<dyn Future<Output = Result<()>>>>;

const CHECKS: [(&str, Check); 9] = [
    ("partition", |world| Box::pin(partition(world))),
    ("cut-off-holder", |world| Box::pin(cut_off_holder(world))),
    ("one-voter-away", |world| Box::pin(one_voter_away(world))),
    ("all-voters-down", |world| Box::pin(all_voters_down(world))),
    ("power-cut", |world| Box::pin(power_cut(world))),
    ("reverted-voter", |world| Box::pin(reverted_voter(world))),
    ("connected-cells", |world| Box::pin(cells::connected(world))),
    ("isolated-cell", |world| Box::pin(cells::isolated(world))),
    ("new-cell", |world| Box::pin(cells::without_fleet(world))),
];

/// Runs every check, each in its own process.
pub(crate) fn run(mut arguments: Arguments) -> Result<Outcome> {
    let jobs = child::jobs(&mut arguments)?;
    arguments.finish()?;
    let mut have_held = true;
    let names = CHECKS.iter().map(|(name, _)| *name);
    let work = |name: &&str| child::run(&[CHECK, name]);
    child::for_each(names, jobs, work, |name, result| {
        have_held &= result.is_ok();
        match result {
            Ok(_) => println!("held    {name}"),
            Err(error) => println!("FAILED  {name}: {error:#}"),
        }
    });
    Ok(Outcome::held_if(have_held))
}

/// Runs one check in this process.
pub(crate) fn run_one(mut arguments: Arguments) -> Result<Outcome> {
    let is_child = arguments.flag(child::JSON);
    let seed = arguments.value("--seed", 0)?;
    let name = arguments.word().context("name a check")?;
    arguments.finish()?;
    let known = || CHECKS.map(|(name, _)| name).join(", ");
    let found = CHECKS.into_iter().find(|(known, _)| *known == name);
    let (_, check) = found.with_context(|| format!("the checks are {}", known()))?;

    let log = (!is_child).then(|| target_folder().join(format!("simulate/{name}.log")));
    world::run(seed, log, async move |world| check(world).await)?;
    println!("{}", json!({ "held": name }));
    Ok(Outcome::Held)
}

/// The clients of one host.
#[derive(Debug)]
struct Host {
    cluster: Arc<Cluster>,
    number: usize,
}

impl Host {
    fn of(cluster: &Arc<Cluster>, number: usize) -> Self {
        let cluster = Arc::clone(cluster);
        Self { cluster, number }
    }

    async fn send(&self, method: Method, path: &str, body: &str) -> Result<Response> {
        let mut http = self.cluster.agent(self.number).http().await?;
        http.send(method, &format!("/v1/{path}"), body.to_owned())
            .await
    }

    async fn get(&self, path: &str) -> Result<Response> {
        self.send(Method::GET, path, "").await
    }

    /// Sends a request that must succeed, and returns the response's body.
    async fn must(&self, method: Method, path: &str, body: &str) -> Result<String> {
        let response = self.send(method, path, body).await?;
        let text = String::from_utf8_lossy(&response.body).into_owned();
        let name = self.cluster.name(self.number);
        ensure!(response.status.is_success(), "{path} at {name}: {text}");
        Ok(text)
    }

    async fn expect(&self, path: &str, wanted: &str) -> Result<()> {
        let text = self.must(Method::GET, path, "").await?;
        ensure!(text.contains(wanted), "{path} has no {wanted}: {text}");
        Ok(())
    }

    async fn await_text(&self, path: &str, wanted: &str) -> Result<()> {
        persist(path, || self.expect(path, wanted)).await
    }

    /// Sends a request that must fail, and returns how long that took.
    async fn time_to_fail(&self, method: Method, path: &str) -> Result<Duration> {
        let began = Instant::now();
        let status = self.send(method, path, "").await?.status;
        ensure!(status.is_server_error(), "{path} returned {status}");
        Ok(began.elapsed())
    }

    /// Writes this host's name to the store and to the topic `news`.
    async fn write_name(&self) -> Result<()> {
        let name = self.cluster.name(self.number);
        let value = format!("from-{name}");
        self.must(Method::PUT, &format!("thane/kv/{name}"), &value)
            .await?;
        self.must(Method::POST, "thane/topics/news/messages", &value)
            .await?;
        Ok(())
    }

    /// Waits until this host has what [`Host::write_name`] has written on another.
    async fn await_name(&self, writer: usize) -> Result<()> {
        let name = self.cluster.name(writer);
        let value = format!("from-{name}");
        self.await_text(&format!("thane/kv/{name}"), &value).await?;
        self.await_text("thane/topics/news/messages?from=oldest", &value)
            .await
    }
}

/// Cuts these hosts off from all others.
fn isolate(cluster: &Cluster, side: &[usize]) {
    let name = |host| cluster.name(host);
    let others = (0..cluster.size()).filter(|host| !side.contains(host));
    cluster
        .net
        .partition(side.iter().copied().map(name), others.map(name));
}

/// Two voters are cut off from five members. They are the smaller side, but keep the quorum.
async fn partition(world: World) -> Result<()> {
    let cluster = boot(&world, &with_shops(4)).await?;
    let [voter, shop] = [0, SHOP].map(|host| Host::of(&cluster, host));
    voter.must(Method::PUT, "thane/topics/news", "").await?;
    for host in [&voter, &shop] {
        let service = json!({ "Name": "web", "Port": 80 }).to_string();
        host.must(Method::PUT, "agent/service/register", &service)
            .await?;
    }
    voter.must(Method::PUT, "thane/kv/color", "blue").await?;
    shop.expect("kv/ready?raw", "1").await?;
    sleep(30 * SECOND).await;

    isolate(&cluster, &[0, 1]);
    sleep(10 * SECOND).await;
    ensure!(
        shop.get("thane/kv/color").await?.is_stale,
        "the side that is cut off has not noticed"
    );
    ensure!(
        !voter.get("thane/kv/color").await?.is_stale,
        "the side with the quorum is stale"
    );
    for (host, own_instance) in [(&voter, r#""Node":"a""#), (&shop, r#""Node":"shop-0""#)] {
        host.expect("health/service/web?passing", own_instance)
            .await?;
        host.write_name().await?;
    }
    voter.must(Method::PUT, "kv/ready", "2").await?;
    shop.time_to_fail(Method::GET, "kv/ready").await?;
    shop.time_to_fail(Method::PUT, "kv/lost").await?;
    shop.expect("kv/ready?raw&stale", "1").await?;

    cluster.net.heal();
    voter.await_name(SHOP).await?;
    shop.await_name(0).await?;
    shop.await_text("kv/ready?raw", "2").await
}

/// A holder that reaches no voter learns of that before its session can expire.
async fn cut_off_holder(world: World) -> Result<()> {
    let cluster = boot(&world, &with_shops(2)).await?;
    let [voter, shop] = [0, SHOP].map(|host| Host::of(&cluster, host));
    let job = Job::start(&cluster, SHOP, Job::LEASE).await?;
    let index = shop.get("kv/ready").await?.index;
    sleep(30 * SECOND).await;

    isolate(&cluster, &[SHOP]);
    let cut = Instant::now();
    // `consul lock` and Vault watch their lock like this.
    let watch = format!("kv/ready?index={index}&wait=5m");
    let noticed = shop.time_to_fail(Method::GET, &watch).await?;
    ensure!(
        noticed < 7 * SECOND,
        "a blocking query fails after {noticed:?}"
    );

    while !job.has_stopped() {
        ensure!(cut.elapsed() < Job::LEASE, "the job keeps running");
        sleep(SECOND / 10).await;
    }
    voter.expect("kv/locks/?recurse", r#""Session""#).await?;
    let is_free = || async {
        let status = voter.get("kv/locks/?recurse").await?.status;
        ensure!(status == http::StatusCode::NOT_FOUND, "{status}");
        Ok(())
    };
    persist("the lock is free", is_free).await
}

/// A member reads and writes whichever voter it cannot reach, even the leader.
async fn one_voter_away(world: World) -> Result<()> {
    let cluster = boot(&world, &with_shops(2)).await?;
    let shop = Host::of(&cluster, SHOP);
    let job = Job::start(&cluster, SHOP, Job::LEASE).await?;
    for voter in 0..VOTERS {
        sleep(60 * SECOND).await;
        let value = voter.to_string();
        cluster
            .net
            .partition([cluster.name(SHOP)], [cluster.name(voter)]);
        // The requests of this time may go to the voter that is away.
        sleep(3 * SECOND).await;
        let began = Instant::now();
        shop.must(Method::PUT, "kv/away", &value).await?;
        shop.expect("kv/away?raw", &value).await?;
        let time = began.elapsed();
        ensure!(time < 3 * SECOND, "without voter {voter}, it took {time:?}");
        sleep(30 * SECOND).await;
        cluster.net.heal();
    }
    ensure!(!job.has_stopped(), "the job has lost its lock");
    Ok(())
}

/// An outage of the voters expires no session, and a key that is not loaded never looks absent.
async fn all_voters_down(world: World) -> Result<()> {
    let cluster = boot(&world, &with_shops(2)).await?;
    let [shop, other_shop] = [SHOP, SHOP + 1].map(|host| Host::of(&cluster, host));
    shop.expect("kv/ready?raw", "1").await?;
    let opened = shop
        .must(Method::POST, "thane/sessions?lease=15s", "")
        .await?;
    let opened: Value = serde_json::from_str(&opened)?;
    let session = opened["id"].as_str().context("the session has no ID")?;

    for voter in 0..VOTERS {
        cluster.stop(voter, Stop::Kill).await?;
    }
    sleep(5 * SECOND).await;
    shop.time_to_fail(Method::GET, "kv/ready").await?;
    shop.expect("kv/ready?raw&stale", "1").await?;
    let waited = other_shop
        .time_to_fail(Method::GET, "kv/ready?stale")
        .await?;
    ensure!(waited <= 11 * SECOND, "a load fails after {waited:?}");
    sleep(60 * SECOND).await;

    for voter in 0..VOTERS {
        cluster.start(voter).await?;
    }
    let renewal = format!("thane/sessions/{session}");
    let renew = || shop.must(Method::PUT, &renewal, "");
    persist("the session can be renewed", renew).await.map(drop)
}

/// A write that a member has acknowledged survives its crash, even if no other member has it.
async fn power_cut(world: World) -> Result<()> {
    let cluster = boot(&world, &with_shops(2)).await?;
    let [voter, shop] = [0, SHOP].map(|host| Host::of(&cluster, host));
    voter.must(Method::PUT, "thane/topics/news", "").await?;
    sleep(30 * SECOND).await;

    isolate(&cluster, &[SHOP]);
    shop.write_name().await?;
    cluster.stop(SHOP, Stop::Kill).await?;
    cluster.net.heal();
    cluster.start(SHOP).await?;
    voter.await_name(SHOP).await
}

/// A voter whose disk is reverted as the manual describes loses no write, although it returns to a voter
/// that has missed that write.
async fn reverted_voter(world: World) -> Result<()> {
    let cluster = boot(&world, &with_shops(1)).await?;
    let shop = Host::of(&cluster, SHOP);
    let [reverted, outdated, current] = [0, 1, 2];
    let data = cluster.data_directory(reverted);
    let image = world.directory.join("image");
    cluster.stop(reverted, Stop::Terminate).await?;
    let copy = Command::new("cp").arg("-R").args([data, &image]).status()?;
    ensure!(copy.success(), "cannot copy the data directory");
    cluster.start(reverted).await?;
    sleep(30 * SECOND).await;

    cluster.stop(outdated, Stop::Kill).await?;
    let write = || shop.must(Method::PUT, "kv/ready", "2");
    persist("two voters commit a write", write).await?;
    for voter in [reverted, current] {
        cluster.stop(voter, Stop::Kill).await?;
    }
    cluster.wipe(reverted)?;
    fs::rename(&image, data)?;
    fs::remove_file(data.join("order.redb"))?;

    for voter in [reverted, outdated] {
        cluster.start(voter).await?;
    }
    sleep(60 * SECOND).await;
    shop.time_to_fail(Method::GET, "kv/ready").await?;
    cluster.start(current).await?;
    for voter in 0..VOTERS {
        let voter = Host::of(&cluster, voter);
        voter.await_text("kv/ready?raw", "2").await?;
    }
    Ok(())
}
