//! A sharded cache in front of the consistent keys. Two members hold each entry, an elected leader makes
//! all writes, and a topic invalidates the entries that they replace.
//!
//! Run it in three terminals, with `b` on port 7002 and `c` on port 7003:
//!
//! ```sh
//! cargo run -p thane-order --example cache -- a 127.0.0.1:7001
//! ```

#![allow(clippy::print_stdout, reason = "the example prints its results")]

#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use thane::consistent::{Election, Lock};
use thane::topics::{Delivery, Settings, StartAt};
use thane::{Builder, Bytes, Error, MemberWatch, Node};
use thane_order::Raft;
use tokio::sync::{Mutex, RwLock};
use tokio::time::sleep;
use xxhash_rust::xxh3::xxh3_64;

const COPIES: usize = 2;
const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone)]
struct Cache {
    node: Node,
    shards: MemberWatch,
    entries: Arc<Mutex<HashMap<String, Bytes>>>,
    leadership: Arc<RwLock<Option<Lock>>>,
}

impl Cache {
    async fn start(builder: Builder, dir: &Path) -> Result<Self, Error> {
        let raft = Raft::voters(["a", "b", "c"]).data_dir(dir);
        let node = builder.tag("role", "cache").consensus(raft).start().await?;
        // Handlers and tasks get a handle that does not keep the node running.
        let shared = Self {
            node: node.downgrade(),
            shards: node.watch_members(&[("role", "cache")]),
            entries: Arc::default(),
            leadership: Arc::default(),
        };
        let cache = shared.clone();
        node.serve("get", move |call| cache.clone().load(call.body))
            .await?;
        let cache = shared.clone();
        node.serve("put", move |call| cache.clone().store(call.body))
            .await?;
        tokio::spawn(shared.clone().work());
        Ok(Self { node, ..shared })
    }

    async fn get(&self, key: &str) -> Result<Bytes, Error> {
        let shards = self.shards.current()?;
        if shards.is_cut_off() {
            return Err(Error::unavailable("this member is cut off"));
        }
        // Every member must rank the shards alike, so the hash must not depend on the build.
        let mut owners: Vec<_> = shards.iter().map(|shard| &shard.name).collect();
        owners.sort_by_key(|name| xxh3_64(format!("{name}/{key}").as_bytes()));
        let mut failure = Error::unavailable("no shard is alive");
        for owner in owners.into_iter().take(COPIES) {
            match self.node.call(owner, "get", key.to_owned(), TIMEOUT).await {
                Ok(value) => return Ok(value),
                Err(error) => failure = error.into(),
            }
        }
        Err(failure)
    }

    async fn put(&self, key: &str, value: &str) -> Result<(), Error> {
        let leader = Election::new(&self.node, "cache").await?.leader();
        let leader = leader.ok_or_else(|| Error::unavailable("there is no leader"))?;
        let name = String::from_utf8_lossy(&leader.value);
        self.node
            .call(&name, "put", format!("{key}={value}"), TIMEOUT)
            .await?;
        Ok(())
    }

    async fn load(self, key: Bytes) -> Result<Bytes, Error> {
        let key = String::from_utf8_lossy(&key).into_owned();
        // An invalidation waits for this guard, so it cannot overtake the read.
        let mut entries = self.entries.lock().await;
        if let Some(value) = entries.get(&key) {
            return Ok(value.clone());
        }
        let database = self.node.consistent_kv().await?;
        let pair = database.get(&format!("data/{key}")).await?;
        let value = pair.ok_or_else(|| Error::not_found("no such key"))?.value;
        entries.insert(key, value.clone());
        Ok(value)
    }

    async fn store(self, request: Bytes) -> Result<Bytes, Error> {
        let request = String::from_utf8_lossy(&request);
        let parts = request.split_once('=');
        let (key, value) = parts.ok_or_else(|| Error::invalid("expected KEY=VALUE"))?;
        let leadership = self.leadership.read().await;
        let lock = leadership.as_ref();
        let lock = lock.ok_or_else(|| Error::unavailable("this member does not lead"))?;
        // The voters refuse this write if another member has become the leader.
        lock.put(&format!("data/{key}"), value.to_owned()).await?;
        self.node.topic("changed").publish(key.to_owned()).await?;
        Ok(Bytes::new())
    }

    /// Runs the background work until the node stops, and retries it after an outage.
    async fn work(self) {
        let lead = async {
            loop {
                _ = self.lead().await;
                sleep(TIMEOUT).await;
            }
        };
        let invalidate = async {
            loop {
                _ = self.invalidate().await;
                sleep(TIMEOUT).await;
            }
        };
        tokio::select! {
            biased;
            _ = self.node.stopped() => {}
            () = lead => {}
            () = invalidate => {}
        }
    }

    async fn lead(&self) -> Result<(), Error> {
        let election = Election::new(&self.node, "cache").await?;
        let lock = election.campaign(self.node.name().to_owned()).await?;
        let lost = lock.lost();
        *self.leadership.write().await = Some(lock);
        lost.await;
        *self.leadership.write().await = None;
        Ok(())
    }

    async fn invalidate(&self) -> Result<(), Error> {
        let mut election = Election::new(&self.node, "cache").await?;
        self.node
            .create_topic("changed", Settings::default())
            .await?;
        let mut changes = self.node.topic("changed").subscribe(StartAt::Oldest);
        loop {
            self.entries.lock().await.clear();
            // A leader can fail between a write and its message, and a gap hides messages too.
            while let Some(Delivery::Message { payload, .. }) = tokio::select! {
                biased;
                leader = election.changed() => leader.map(|_| None)?,
                delivery = changes.next() => Some(delivery?),
            } {
                let key = String::from_utf8_lossy(&payload);
                self.entries.lock().await.remove(&*key);
            }
        }
    }
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let [_, name, addr] = &std::env::args().collect::<Vec<_>>()[..] else {
        return Err(Error::invalid("usage: cache NAME ADDRESS"));
    };
    let seeds = ["127.0.0.1:7001", "127.0.0.1:7002"];
    let builder = Node::builder().name(name).bind(addr).seeds(seeds);
    let cache = Cache::start(builder, &Path::new("cache-data").join(name)).await?;
    while let Err(error) = cache.put(name, addr).await {
        println!("cannot write yet: {error}");
        sleep(TIMEOUT).await;
    }
    println!("{name} is at {:?}", cache.get(name).await?);
    _ = tokio::signal::ctrl_c().await;
    cache.node.shutdown().await;
    Ok(())
}
