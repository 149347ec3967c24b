//! The sharded cache from the embedding tutorial. Start `a`, `b` and `c` in separate terminals:
//!
//! ```sh
//! cargo run -p thane-order --example cache -- a 127.0.0.1:7001
//! cargo run -p thane-order --example cache -- b 127.0.0.1:7002
//! cargo run -p thane-order --example cache -- c 127.0.0.1:7003
//! ```
#![allow(clippy::print_stdout, reason = "the example prints its results")]

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use thane::consistent::{Election, Lock};
use thane::{Builder, Bytes, Error, MemberWatch, Node};
use thane_order::Raft;
use tokio::sync::Mutex;

struct Cache {
    node: Node,
    shards: MemberWatch,
}

impl Cache {
    async fn start(builder: Builder, dir: &Path) -> Result<Self, Error> {
        let voters = Raft::voters(["a", "b", "c"]).data_dir(dir);
        // Upgrade step: replace `Order::voters(…).start_node(builder)` with `builder.consensus(Raft::voters(…)).start()`
        let node = builder
            .tag("role", "cache")
            .consensus(voters)
            .start()
            .await?;
        let entries = Arc::new(Mutex::new(HashMap::new()));
        node.serve("cache.get", move |request| {
            get_local(Arc::clone(&entries), request.body)
        })
        .await?;
        Ok(Self {
            shards: node.watch_members(&[("role", "cache")]),
            node,
        })
    }

    async fn get(&self, key: &str) -> Result<Bytes, Error> {
        let shards = self.shards.current()?;
        let hasher = BuildHasherDefault::<DefaultHasher>::new();
        let owner = shards
            .iter()
            .max_by_key(|shard| hasher.hash_one((&shard.name, key)));
        let owner = owner.ok_or_else(|| Error::unavailable("no shard is alive"))?;
        // Upgrade step: `Node::call_named` | `Node::call`
        Ok(self
            .node
            .call(
                &owner.name,
                "cache.get",
                key.to_owned(),
                Duration::from_secs(1),
            )
            .await?)
    }

    async fn lead(&self) -> Result<Lock, Error> {
        let election = Election::new(&self.node, "cache").await?;
        Ok(election.campaign(self.node.name().to_owned()).await?)
    }
}

async fn get_local(entries: Arc<Mutex<HashMap<Bytes, Bytes>>>, key: Bytes) -> Result<Bytes, Error> {
    if key.is_empty() {
        return Err(Error::invalid("the key is empty"));
    }
    // A real cache would query its database on a miss.
    Ok(entries
        .lock()
        .await
        .entry(key)
        .or_insert_with_key(|key| key.to_ascii_uppercase().into())
        .clone())
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let [_, name, addr] = &std::env::args().collect::<Vec<_>>()[..] else {
        return Err(Error::invalid("usage: cache NAME ADDRESS"));
    };
    let builder = Node::builder()
        .name(name)
        .bind(addr)
        .seeds(["127.0.0.1:7001", "127.0.0.1:7002"]);
    let cache = Cache::start(builder, &Path::new("cache-data").join(name)).await?;
    let warm_up = async {
        loop {
            match cache.lead().await {
                Ok(leadership) => {
                    println!("{name} leads, and loads {:?}", cache.get("home").await);
                    leadership.lost().await;
                }
                Err(error) => println!("cannot campaign yet: {error}"),
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::select! {
        () = warm_up => {}
        _ = tokio::signal::ctrl_c() => {}
    }
    cache.node.leave().await?;
    cache.node.shutdown().await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_cache_survives_the_loss_of_its_leader() -> Result<(), Error> {
        let net = thane::testing::Network::new(7);
        let start = async |name| {
            let builder = Node::builder()
                .name(name)
                .test_network(&net)
                .seeds(["a", "b", "c"]);
            Cache::start(builder, &net.data_dir(name)).await
        };
        let a = start("a").await?;
        let mut b = start("b").await?;
        let _c = start("c").await?;
        b.shards.wait_for(|shards| shards.len() == 3).await?;
        assert_eq!(b.get("home").await?, "HOME");
        let first = a.lead().await?;

        net.partition(["a"], ["b", "c"]);
        b.shards.wait_for(|shards| shards.len() == 2).await?;
        let second = b.lead().await?;
        assert!(first.is_lost() && second.fence() > first.fence());
        assert_eq!(b.get("home").await?, "HOME");
        Ok(())
    }
}
