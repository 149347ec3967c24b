//! Compares Thane's key-value store with chitchat's, using the same workload on 20 local nodes with
//! real sockets.
//!
//! Both gossip five times per second. In chitchat, each node owns its keys, and all nodes can read
//! them.

mod chitchat;
mod thane;

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

const NODES: usize = 20;
/// With 200-byte values and 12-byte keys, this is a little over 10 MB.
const KEYS: usize = 50_000;
const VALUE_BYTES: usize = 200;
const CHANGES: usize = 25;
const BETWEEN: Duration = Duration::from_millis(400);
const INTERVAL: Duration = Duration::from_millis(200);
const PATIENCE: Duration = Duration::from_secs(300);

/// A node that replicates all keys.
#[allow(async_fn_in_trait, reason = "the trait is only implemented in this binary")]
trait Peer: Sized {
    const NAME: &str;
    /// Starts a node, and joins it to `seed` if given.
    async fn start(number: usize, seed: Option<&Self>) -> Result<Self>;
    async fn nodes(&self) -> usize;
    async fn write(&self, changes: Vec<(String, String)>) -> Result<()>;
    async fn has(&self, key: &str, value: &str) -> bool;
    async fn count(&self) -> usize;
    /// The total bytes sent.
    async fn sent(&self) -> u64;
}

#[derive(Debug)]
struct Figures {
    name: &'static str,
    all_have_it: Duration,
    idle: f64,
    change: f64,
    all_have_all: Duration,
    joiner: Duration,
}

fn main() -> Result<()> {
    let runtime = tokio::runtime::Runtime::new()?;
    let all = [
        runtime.block_on(measure::<thane::Thane>())?,
        runtime.block_on(measure::<chitchat::Peer>())?,
    ];
    println!("\nCompared with chitchat: {NODES} nodes");
    let line = |what: &str, show: &dyn Fn(&Figures) -> String| {
        println!("  {what:58} {:>12} {:>12}", show(&all[0]), show(&all[1]));
    };
    line("", &|it| it.name.to_owned());
    line("all have a change of 200 bytes after, in the median", &|results| {
        format!("{:.0} ms", results.all_have_it.as_secs_f64() * 1e3)
    });
    line("a node at rest sends, each second", &|results| format!("{:.0} B", results.idle));
    line("a change costs each node, beside that", &|results| format!("{:.0} B", results.change));
    line("all have 10 MB that one of them wrote after", &|results| seconds(results.all_have_all));
    line("a new node has 10 MB after", &|results| seconds(results.joiner));
    Ok(())
}

fn seconds(span: Duration) -> String {
    format!("{:.1} s", span.as_secs_f64())
}

fn value(number: usize) -> String {
    // Use pseudorandom bytes, because one of the libraries compresses.
    let mut state = number as u64 + 1;
    (0..VALUE_BYTES)
        .map(|_| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            char::from(b' ' + (state >> 33) as u8 % 95)
        })
        .collect()
}

async fn sent<P: Peer>(nodes: &[P]) -> u64 {
    let mut sum = 0;
    for node in nodes {
        sum += node.sent().await;
    }
    sum
}

/// Measures how long it takes until a condition holds on all nodes.
async fn until<P: Peer>(nodes: &[P], is_so: impl AsyncFn(&P) -> bool) -> Result<Duration> {
    let begun = Instant::now();
    for node in nodes {
        while !is_so(node).await {
            ensure!(begun.elapsed() < PATIENCE, "{} took more than {PATIENCE:?}", P::NAME);
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    Ok(begun.elapsed())
}

async fn measure<P: Peer>() -> Result<Figures> {
    let mut nodes: Vec<P> = Vec::new();
    for number in 0..NODES {
        nodes.push(P::start(number, nodes.first()).await?);
    }
    until(&nodes, async |node: &P| node.nodes().await == NODES).await?;
    tokio::time::sleep(Duration::from_secs(20)).await;
    let span = BETWEEN * CHANGES as u32;
    let before = sent(&nodes).await;
    tokio::time::sleep(span).await;
    let idle = sent(&nodes).await - before;

    let before = sent(&nodes).await;
    let mut took = Vec::new();
    for number in 0..CHANGES {
        let key = format!("change/{number:05}");
        let value = value(number);
        let begun = Instant::now();
        nodes[number % NODES].write(vec![(key.clone(), value.clone())]).await?;
        took.push(until(&nodes, async |node: &P| node.has(&key, &value).await).await?);
        tokio::time::sleep(BETWEEN.saturating_sub(begun.elapsed())).await;
    }
    let changing = sent(&nodes).await - before;
    took.sort_unstable();

    let changes: Vec<(String, String)> =
        (0..KEYS).map(|number| (format!("value/{number:06}"), value(number))).collect();
    nodes[0].write(changes).await?;
    let all_have_all = until(&nodes, async |node: &P| node.count().await == KEYS + CHANGES).await?;
    let begun = Instant::now();
    let joiner = [P::start(NODES, Some(&nodes[1])).await?];
    until(&joiner, async |node: &P| node.count().await == KEYS + CHANGES).await?;
    Ok(Figures {
        name: P::NAME,
        all_have_it: took[CHANGES / 2],
        idle: idle as f64 / NODES as f64 / span.as_secs_f64(),
        change: (changing as f64 - idle as f64) / (NODES * CHANGES) as f64,
        all_have_all,
        joiner: begun.elapsed(),
    })
}
