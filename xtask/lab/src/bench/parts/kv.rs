//! The time for a write to reach the watches on all members. Serf has no store.

use super::{Cluster, Part};
use crate::bench::{
    figures::{Figures, What},
    rpc::Link,
};
use anyhow::{Context as _, Result, bail};
use std::{
    sync::mpsc::{self, Receiver, Sender},
    thread,
    time::{Duration, Instant},
};
use thane_wire::rpc::{
    KeyEdit, KeyUpdate, KeyUpdates, Request, Response, ResponseBody, WatchKeys, WriteKeys,
};

const HALF: What = What {
    part: Part::Kv,
    name: "half have a key after",
    unit: "ms",
    more_is_better: false,
};
const LAST: What = What {
    part: Part::Kv,
    name: "all have a key after",
    unit: "ms",
    more_is_better: false,
};
/// The number of keys, each written by a different member.
const KEYS: usize = 16;
const BYTES: usize = 64;
/// How long a watch waits for the next key before it counts as lost.
const WAIT: Duration = Duration::from_secs(8);
/// The delay between convergence and the first write.
const SETTLE: Duration = Duration::from_secs(3);
/// The pause between writes. It grows slightly each time, so that writes fall at different points
/// between gossip rounds.
const REST: Duration = Duration::from_millis(400);

pub(super) fn measure(cluster: &Cluster, figures: &mut Figures) -> Result<()> {
    if !cluster.kind.has_only_thane() {
        return Ok(());
    }
    let agents = cluster.herd.len();
    let (teller, told): (Sender<Instant>, Receiver<Instant>) = mpsc::channel();
    for agent in 0..agents {
        let link = Link::to(&cluster.herd, agent)?;
        let teller: Sender<Instant> = teller.clone();
        // The thread exits when its agent does.
        thread::spawn(move || watch(link, &teller));
    }
    cluster.settle(SETTLE);
    for number in 0..KEYS {
        let mut writer = Link::to(&cluster.herd, number * agents / KEYS)?;
        thread::sleep(REST + Duration::from_millis(number as u64 * 27));
        let key: String = format!("bench/{number}");
        let value: Vec<u8> = vec![b'x'; BYTES];
        let edit: KeyEdit = KeyEdit {
            key,
            action: "put".to_owned(),
            value,
            ..KeyEdit::default()
        };
        let since: Instant = Instant::now();
        writer.ask(&Request::from(WriteKeys { edits: vec![edit] }))?;
        let mut after: Vec<Duration> = Vec::new();
        for _ in 0..agents {
            let at: Instant = told
                .recv_timeout(WAIT)
                .with_context(|| format!("key {number} was lost"))?;
            after.push(at.duration_since(since));
        }
        after.sort_unstable();
        for (what, after) in [(HALF, after[(agents - 1) / 2]), (LAST, after[agents - 1])] {
            figures.add(what, agents, cluster.kind, after.as_secs_f64() * 1e3);
        }
    }
    Ok(())
}

/// Reports the time at which each key arrives at an agent.
fn watch(mut link: Link, teller: &Sender<Instant>) -> Result<()> {
    let mut watch: u64 = 0;
    loop {
        let wait_ns: u64 = WAIT.as_nanos() as u64;
        let asked: Request = Request::from(WatchKeys {
            prefix: "bench/".to_owned(),
            watch,
            wait_ns,
        });
        let Response {
            body: Some(ResponseBody::KeyUpdates(told)),
            ..
        } = link.ask(&asked)?
        else {
            bail!("unexpected response to a watch")
        };
        let KeyUpdates {
            watch: number,
            updates,
        } = told;
        watch = number;
        for _ in updates
            .iter()
            .filter(|update: &&KeyUpdate| matches!(update, KeyUpdate::Is(_)))
        {
            teller.send(Instant::now())?;
        }
    }
}
