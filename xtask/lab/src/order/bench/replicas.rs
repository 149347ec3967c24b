//! The traffic that the voters send when several non-voters start together and load the consistent
//! keys.
//!
//! The links are slow and the keys keep changing, so the transfers overlap and none of them sees a
//! quiet log. There is no other system to compare with, because Consul's client agents and etcd's
//! clients keep no replica.

use super::{PATIENCE, cluster::wait_until_writable};
use crate::{
    chaos::network::{self, PLACE},
    herd::Herd,
    order::{Folders, VOTERS, http::Http, retry},
};
use anyhow::{Result, ensure};
use std::{
    path::Path,
    time::{Duration, Instant},
};
use thane_sim::SimRng;
use tokio::{task::JoinSet, time::sleep};

const REPLICAS: usize = 8;
const KEYS: usize = 200;
const VALUE_BYTES: usize = 100_000;
const LINK_MEGABITS: u32 = 100;
const WRITE_INTERVAL: Duration = Duration::from_millis(100);
/// The pause between the starts of two replicas. Each then asks for the keys at a different
/// revision.
const START_INTERVAL: Duration = Duration::from_millis(200);

/// Runs inside namespaces.
pub(super) async fn run(program: &Path) -> Result<()> {
    let megabytes = (KEYS * VALUE_BYTES) as f64 / 1e6;
    println!(
        "==> {VOTERS} voters; {REPLICAS} new replicas load {megabytes} MB over {LINK_MEGABITS} \
         Mbit/s links"
    );
    let agents = VOTERS + REPLICAS;
    let folders = Folders::make("replicas")?;
    network::build(agents)?;
    network::come_in()?;
    let mut herd = Herd::start_with(
        &vec![program; agents],
        PLACE,
        None,
        Some(folders.flags_with_http(PLACE, VOTERS)),
    )?;
    herd.wait_for_all(PATIENCE)?;
    for replica in VOTERS..agents {
        // It has no data directory, so it restarts empty.
        herd.kill(replica);
        network::limit_download(replica, LINK_MEGABITS)?;
    }
    let writer = tokio::spawn(keep_writing(fill().await?));

    let sent = || (0..VOTERS).map(network::bytes_sent).sum::<Result<u64>>();
    let before = sent()?;
    let started = Instant::now();
    let mut readers = JoinSet::new();
    for replica in VOTERS..agents {
        herd.revive(replica)?;
        readers.spawn(retry(move || async move {
            let mut http = Http::to(PLACE.ip(replica)).await?;
            http.get(&format!("/v1/kv/data/{}", KEYS - 1))
                .await?
                .text()
                .map(drop)
        }));
        sleep(START_INTERVAL).await;
    }
    let loaded = readers.join_all().await.into_iter().flatten().count();
    let sent = (sent()? - before) as f64 / 1e6;
    let took = started.elapsed();
    writer.abort();
    println!(
        "    {loaded} replicas serve reads after {took:.1?}; the voters sent {sent:.0} MB, or \
         {:.2} copies per replica",
        sent / megabytes / REPLICAS as f64
    );
    ensure!(
        loaded == REPLICAS,
        "{} replicas did not finish loading",
        REPLICAS - loaded
    );
    Ok(())
}

/// Writes values that cannot be compressed, and waits until all voters have them.
async fn fill() -> Result<Http> {
    wait_until_writable(PLACE.ip(0)).await?;
    let mut http = Http::to(PLACE.ip(0)).await?;
    let mut rng = SimRng::new(0, "values", 0);
    for key in 0..KEYS {
        let value: Vec<_> = (0..VALUE_BYTES / 8)
            .flat_map(|_| rng.u64().to_le_bytes())
            .collect();
        http.put_all([(format!("data/{key}"), &value[..])]).await?;
    }
    for voter in 1..VOTERS {
        wait_until_writable(PLACE.ip(voter)).await?;
    }
    Ok(http)
}

async fn keep_writing(mut http: Http) {
    for beat in 0_u64.. {
        if let Err(error) = http
            .put_all([("beat".to_owned(), &beat.to_le_bytes()[..])])
            .await
        {
            println!("    a write failed while the replicas were loading: {error}");
        }
        sleep(WRITE_INTERVAL).await;
    }
}
