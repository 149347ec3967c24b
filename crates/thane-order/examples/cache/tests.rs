use std::collections::BTreeMap;

use thane::testing::Network;
use tokio::time::timeout;

use super::*;

async fn start(net: &Network, name: &str) -> Cache {
    let builder = Node::builder().name(name).test_network(net);
    let builder = builder.seeds(["a", "b", "c"]);
    Cache::start(builder, &net.data_dir(name)).await.unwrap()
}

/// Retries an operation, as a client of the cache would.
async fn retry<T>(operation: impl AsyncFn() -> Result<T, Error>) -> T {
    let mut last = None;
    let attempts = async {
        loop {
            match operation().await {
                Ok(result) => return result,
                Err(error) => last = Some(error),
            }
            sleep(Duration::from_millis(500)).await;
        }
    };
    let result = timeout(Duration::from_secs(120), attempts).await;
    result.unwrap_or_else(|_| panic!("the operation keeps failing: {last:?}"))
}

#[tokio::test(start_paused = true)]
async fn the_cache_survives_the_loss_of_a_member() {
    let net = Network::new(7);
    let a = start(&net, "a").await;
    let b = start(&net, "b").await;
    let _c = start(&net, "c").await;
    retry(async || a.put("home", "old").await).await;
    assert_eq!(retry(async || b.get("home").await).await, "old");

    net.partition(["a"], ["b", "c"]);
    sleep(Duration::from_secs(30)).await;
    retry(async || b.put("home", "new").await).await;
    sleep(Duration::from_secs(1)).await;
    assert_eq!(b.get("home").await.unwrap(), "new");
    assert!(a.get("home").await.is_err());
}

struct Cluster {
    net: Network,
    members: BTreeMap<&'static str, Cache>,
    written: BTreeMap<String, String>,
}

impl Cluster {
    async fn start(&mut self, name: &'static str) {
        self.members.insert(name, start(&self.net, name).await);
    }

    async fn leader(&self) -> &'static str {
        let leader = async || {
            for (name, cache) in &self.members {
                if cache.leadership.read().await.is_some() {
                    return Ok(*name);
                }
            }
            Err(Error::unavailable("there is no leader"))
        };
        retry(leader).await
    }

    /// Adds a key, and overwrites some that the shards hold.
    async fn write(&mut self, phase: &str, avoided: &str) {
        let writer = self.members.iter().find(|(name, _)| **name != avoided);
        let (_, writer) = writer.unwrap();
        for key in ["k1", "k2", "k3", "k4", phase] {
            retry(async || writer.put(key, phase).await).await;
            self.written.insert(key.to_owned(), phase.to_owned());
        }
    }

    /// Waits until every member returns every acknowledged write.
    async fn check(&self) {
        for (name, cache) in &self.members {
            for (key, value) in &self.written {
                let is_current = async || match cache.get(key).await? {
                    found if found == *value => Ok(()),
                    found => Err(Error::conflict(format!("{name} has {key}={found:?}"))),
                };
                retry(is_current).await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn no_write_is_lost_to_crashes_restarts_partitions_or_a_scale_in() {
    for seed in 0..3 {
        let mut cluster = Cluster {
            net: Network::new(seed),
            members: BTreeMap::new(),
            written: BTreeMap::new(),
        };
        for name in ["a", "b", "c", "d", "e"] {
            cluster.start(name).await;
        }
        cluster.write("first", "").await;
        cluster.check().await;

        let leader = cluster.leader().await;
        cluster.net.crash(leader).await;
        cluster.write("crashed", leader).await;
        cluster.start(leader).await;
        cluster.check().await;

        let leader = cluster.leader().await;
        let others = cluster.members.keys().filter(|name| **name != leader);
        cluster.net.partition([leader], others.copied());
        cluster.write("partitioned", leader).await;
        cluster.net.heal();
        cluster.check().await;

        for name in ["a", "b", "c"] {
            cluster.members[name].node.shutdown().await;
            cluster.start(name).await;
            cluster.write(name, "").await;
        }
        cluster.check().await;

        for name in ["d", "e"] {
            let cache = cluster.members.remove(name).unwrap();
            cache.node.leave().await.unwrap();
            cache.node.shutdown().await;
        }
        cluster.write("scaled-in", "").await;
        cluster.check().await;
    }
}
