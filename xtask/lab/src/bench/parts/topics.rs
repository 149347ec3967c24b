//! The latency of a small topic message, and the throughput from one member to the rest. Serf has
//! no topics.

use super::{Cluster, Part};
use crate::bench::{
    figures::{Figures, What},
    rpc::Link,
};
use anyhow::{Context as _, Result, bail};
use std::{
    collections::BTreeMap,
    iter, thread,
    time::{Duration, Instant},
};
use thane_wire::rpc::{
    CreateTopic, DeleteTopic, Message, Publish, ReadTopic, Request, Response, ResponseBody,
    TopicPart,
};

const HALF: What = What {
    part: Part::Topics,
    name: "half have a message after",
    unit: "ms",
    more_is_better: false,
};
const LAST: What = What {
    part: Part::Topics,
    name: "all have a message after",
    unit: "ms",
    more_is_better: false,
};
const RATE: What = What {
    part: Part::Topics,
    name: "messages of one member to all, none lost",
    unit: "1/s",
    more_is_better: true,
};
const SIGNED: What = What {
    part: Part::Topics,
    name: "signed messages of one member to all, none lost",
    unit: "1/s",
    more_is_better: true,
};
/// The number of messages in the latency measurement, each published by a different member.
const SINGLE: usize = 8;
/// The message count, message size and batch size of the throughput measurement.
const MANY: usize = 100_000;
const BYTES: usize = 256;
const TOGETHER: usize = 1000;
/// How long a reader waits for the next message before it counts as lost.
const WAIT: Duration = Duration::from_secs(8);
/// The retry delay for a reader whose agent does not know the topic yet.
const RETRY: Duration = Duration::from_millis(20);
/// The delay between convergence and the first message.
const SETTLE: Duration = Duration::from_secs(3);

pub(super) fn measure(cluster: &Cluster, figures: &mut Figures) -> Result<()> {
    if !cluster.kind.has_only_thane() {
        return Ok(());
    }
    let agents: usize = cluster.herd.len();
    cluster.settle(SETTLE);
    for number in 0..SINGLE {
        let from: usize = number * agents / SINGLE;
        let after: Vec<Duration> = send(cluster, &format!("single-{number}"), "hash", from, 1, 1)?;
        for (what, after) in [(HALF, after[(agents - 1) / 2]), (LAST, after[agents - 1])] {
            figures.add(what, agents, cluster.kind, after.as_secs_f64() * 1e3);
        }
    }
    for (what, token) in [(RATE, "hash"), (SIGNED, "ed25519")] {
        let after: Vec<Duration> = send(cluster, token, token, 0, MANY, TOGETHER)?;
        figures.add(
            what,
            agents,
            cluster.kind,
            MANY as f64 / after[agents - 1].as_secs_f64(),
        );
    }
    Ok(())
}

/// Publishes `count` messages from one member to a new topic. Returns the sorted times until each
/// member delivered the last message.
fn send(
    cluster: &Cluster,
    topic: &str,
    token: &str,
    from: usize,
    count: usize,
    together: usize,
) -> Result<Vec<Duration>> {
    let mut sender = Link::to(&cluster.herd, from)?;
    let settings: [(&str, String); 3] = [
        ("keep", MANY.to_string()),
        ("keep-bytes", (1 << 28).to_string()),
        ("token", token.to_owned()),
    ];
    let settings: BTreeMap<String, String> = settings
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value))
        .collect();
    sender.ask(&Request::from(CreateTopic {
        name: topic.to_owned(),
        settings,
    }))?;
    let mut readers = Vec::new();
    for agent in 0..cluster.herd.len() {
        let mut link = Link::to(&cluster.herd, agent)?;
        let topic = topic.to_owned();
        readers.push(thread::spawn(move || read(&mut link, &topic, count)));
    }
    // Wait until all readers know the topic and are waiting.
    thread::sleep(Duration::from_millis(600));
    let since: Instant = Instant::now();
    for _ in 0..count.div_ceil(together) {
        let messages: Vec<Vec<u8>> = iter::repeat_n(vec![b'x'; BYTES], together).collect();
        sender.ask(&Request::from(Publish {
            topic: topic.to_owned(),
            messages,
            ..Publish::default()
        }))?;
    }
    let mut after: Vec<Duration> = Vec::new();
    for reader in readers {
        let Ok(last) = reader.join() else {
            bail!("a reader panicked")
        };
        after.push(last?.duration_since(since));
    }
    after.sort_unstable();
    sender.ask(&Request::from(DeleteTopic {
        name: topic.to_owned(),
    }))?;
    Ok(after)
}

/// Reads `count` messages, and returns when the last one arrived.
fn read(link: &mut Link, topic: &str, count: usize) -> Result<Instant> {
    let mut from: String = "oldest".to_owned();
    let mut left: usize = count;
    let begun: Instant = Instant::now();
    while left > 0 {
        let wait_ns: u64 = WAIT.as_nanos() as u64;
        let request: Request = Request::from(ReadTopic {
            topic: topic.to_owned(),
            from: from.clone(),
            wait_ns,
            ..ReadTopic::default()
        });
        let part: TopicPart = match link.ask(&request) {
            Ok(Response {
                body: Some(ResponseBody::TopicPart(part)),
                ..
            }) => part,
            Ok(other) => bail!("unexpected response from an agent: {other:?}"),
            // The agent does not know the topic yet.
            Err(_refused) if begun.elapsed() < WAIT => {
                thread::sleep(RETRY);
                continue;
            }
            Err(refused) => return Err(refused),
        };
        let missing: Option<&Message> = part
            .messages
            .iter()
            .find(|message: &&Message| message.missing > 0);
        if part.messages.is_empty() || missing.is_some() {
            bail!("{left} of {count} messages to {topic} are missing");
        }
        left = left
            .checked_sub(part.messages.len())
            .context("some messages were delivered twice")?;
        from = part.cursor;
    }
    Ok(Instant::now())
}
