//! Reads and writes on a single member.

use std::hint::black_box;
use std::io::Write as _;
use std::time::{Duration, Instant};

use thane::Node;
use thane::kv::{Action, Edit, Kv};
use thane_storage::DataDir;
use tokio::task::JoinSet;

use crate::{Folder, VALUE_BYTES, row, title};

/// The duration of each benchmark.
const SPAN: Duration = Duration::from_secs(2);
/// The number of keys in the store.
const KEYS: usize = 100_000;
/// The number of concurrent writers.
const WRITERS: usize = 256;

pub(crate) fn measure() {
    title("One member, with 100,000 keys of 200 bytes");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let node: Node = start(None).await;
        fill(&node, KEYS).await;
        row("read a key", &micros(read(&node)));
        row("write, in memory", &micros(write(&node, 1).await));
        row(
            &format!("write, in memory, {WRITERS} at a time"),
            &micros(write(&node, WRITERS).await),
        );
        node.shutdown().await;
        let folder: Folder = Folder::make("alone");
        let node: Node = start(Some(&folder)).await;
        row("a sync of this disk", &micros(sync(&folder)));
        row("write, on disk", &micros(write(&node, 1).await));
        row(
            &format!("write, on disk, {WRITERS} at a time"),
            &micros(write(&node, WRITERS).await),
        );
        node.shutdown().await;
    });
}

pub(crate) async fn start(folder: Option<&Folder>) -> Node {
    let mut builder = Node::builder().name("bench").bind("127.0.0.1:0").kv(true);
    if let Some(folder) = folder {
        builder = builder.storage(DataDir::open(&folder.0).unwrap());
    }
    builder.start().await.unwrap()
}

pub(crate) fn key(number: usize) -> String {
    format!("key/{number:08}")
}

pub(crate) async fn fill(node: &Node, keys: usize) {
    edit_all(node, keys, &Action::Put(vec![b'v'; VALUE_BYTES].into())).await;
}

/// Changes many keys, a thousand at a time.
pub(crate) async fn edit_all(node: &Node, keys: usize, action: &Action) {
    for begin in (0..keys).step_by(1000) {
        let edit = |number| Edit {
            key: key(number),
            action: action.clone(),
            expects: None,
            lasts: None,
        };
        node.kv()
            .write((begin..keys.min(begin + 1000)).map(edit).collect())
            .await
            .unwrap();
    }
}

/// Measures the mean time per read.
fn read(node: &Node) -> Duration {
    // A stride that is coprime to the number of keys visits every key.
    let keys: Vec<String> = (0..KEYS)
        .map(|number: usize| key(number * 7919 % KEYS))
        .collect();
    let kv: Kv = node.kv();
    let begun: Instant = Instant::now();
    let mut count: u32 = 0;
    while begun.elapsed() < SPAN {
        for key in &keys {
            count += 1;
            black_box(kv.get(key).unwrap());
        }
    }
    begun.elapsed() / count
}

/// Measures the mean time per write. With several writers, this is the time between completions.
async fn write(node: &Node, writers: usize) -> Duration {
    let begun: Instant = Instant::now();
    let mut tasks: JoinSet<u32> = JoinSet::new();
    for writer in 0..writers {
        let node: Node = node.clone();
        tasks.spawn(async move {
            let mut count: u32 = 0;
            while begun.elapsed() < SPAN {
                count += 1;
                let number: usize = (count as usize * 7919 + writer) % KEYS;
                node.kv()
                    .put(&key(number), vec![b'w'; VALUE_BYTES])
                    .await
                    .unwrap();
            }
            count
        });
    }
    let count: u32 = tasks.join_all().await.into_iter().sum();
    begun.elapsed() / count
}

/// Measures how long this disk takes to append and sync a small write.
fn sync(folder: &Folder) -> Duration {
    let mut file = std::fs::File::create(folder.0.join("probe")).unwrap();
    let begun: Instant = Instant::now();
    let mut count: u32 = 0;
    while begun.elapsed() < SPAN / 2 {
        count += 1;
        file.write_all(&[0; VALUE_BYTES]).unwrap();
        file.sync_data().unwrap();
    }
    begun.elapsed() / count
}

fn micros(span: Duration) -> String {
    format!("{:.1} µs", span.as_secs_f64() * 1e6)
}
