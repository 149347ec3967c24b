//! A test cluster with topics, and helpers for reading them.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use thane_core::topics::Delivery;
use thane_core::topics::command::{StartAt, TopicAnswer, TopicCommand};
use thane_core::topics::keys::{MemberKey, Trust};
use thane_core::topics::settings::{Order, Words};
use thane_core::{Config, Key, Keyring, Node, Replay};
use thane_sim::check::{MessageId, Published, topic_kept_its_promises};
use thane_sim::{HostId, Latency, Loss, Quality, World};

pub(crate) const TOPIC: &str = "deploys";

/// Members that know each other, and what they published.
pub(crate) struct Cluster {
    pub(crate) world: World,
    pub(crate) hosts: Vec<HostId>,
    pub(crate) published: Vec<Published>,
}

impl Cluster {
    pub(crate) fn new(seed: u64, quality: Quality, members: usize) -> Self {
        Self::with(seed, quality, members, |_, _| ())
    }

    /// `equip` prepares each host before it starts.
    pub(crate) fn with(
        seed: u64,
        quality: Quality,
        members: usize,
        equip: fn(&mut World, HostId),
    ) -> Self {
        let mut world = World::new(seed, quality);
        let keyring = Keyring::new([Key::new(&[7; 16]).unwrap()]);
        let hosts = (0..members)
            .map(|at: usize| {
                let config = Config::lan(format!("n{at}"), world.next_addr());
                let host = world.add_host(Config {
                    topics: true,
                    keyring: keyring.clone(),
                    ..config
                });
                equip(&mut world, host);
                host
            })
            .collect();
        let mut cluster = Self {
            world,
            hosts,
            published: Vec::new(),
        };
        for at in 0..members {
            cluster.start(at);
        }
        cluster
    }

    /// Starts a member without any state.
    pub(crate) fn start(&mut self, at: usize) {
        self.world.start(self.hosts[at]);
        self.join(at);
    }

    /// Restarts a member with its files, and rejoins, because a machine crash may have lost its
    /// list of peers.
    pub(crate) fn restart(&mut self, at: usize) {
        self.world.restart(self.hosts[at]);
        self.join(at);
    }

    /// Retries a member's join until a peer responds.
    pub(crate) fn join(&mut self, at: usize) {
        let host = self.hosts[at];
        let seed = self.world.addr(self.hosts[usize::from(at == 0)]);
        let is_alone = |world: &World| {
            world
                .node(host)
                .is_none_or(|node: &Node| node.members().count() < 2)
        };
        let is_first = self
            .hosts
            .iter()
            .all(|other: &HostId| *other == host || self.world.node(*other).is_none());
        while !is_first && is_alone(&self.world) {
            self.world
                .command(host, |node, now| node.join(now, &[seed], Replay::Ignore));
            self.world
                .run_until(Duration::from_secs(12), |world: &World| !is_alone(world));
        }
    }

    pub(crate) fn wait_until(&mut self, mut holds: impl FnMut(&mut Self) -> bool) {
        let until = self.world.now() + Duration::from_secs(60);
        while !holds(self) {
            assert!(
                self.world.now() < until,
                "seed {}: timed out after a minute",
                self.world.seed()
            );
            self.world.run_for(Duration::from_millis(500));
        }
    }

    pub(crate) fn ask(&mut self, at: usize, command: TopicCommand) -> Result<TopicAnswer, String> {
        let answer = self.world.command(self.hosts[at], |node, now| {
            node.command_topics(now, command)
        });
        answer
            .expect("the process is running")
            .map_err(|error| error.to_string())
    }

    pub(crate) fn create(&mut self, settings: &[(&str, &str)]) {
        let settings = settings
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        self.ask(
            0,
            TopicCommand::Create {
                name: TOPIC.to_owned(),
                settings,
            },
        )
        .unwrap();
    }

    /// Has all members trust the new key of a member that restarted without a disk. Returns whether
    /// they all trust `count` keys.
    pub(crate) fn trusts_all_keys(&mut self, of: usize, count: usize) -> bool {
        let member = format!("n{of}");
        (0..self.hosts.len()).all(|at: usize| {
            _ = self.ask(
                at,
                TopicCommand::Trust {
                    member: member.clone(),
                    key: None,
                },
            );
            let Ok(TopicAnswer::Keys(keys)) = self.ask(at, TopicCommand::Keys) else {
                return false;
            };
            let own = keys.iter().filter(|key: &&MemberKey| key.member == member);
            own.filter(|key: &&MemberKey| key.trust == Trust::Trusted)
                .count()
                == count
        })
    }

    pub(crate) fn told(&mut self, at: usize) -> Vec<Delivery> {
        let read = TopicCommand::Read {
            topic: TOPIC.to_owned(),
            from: StartAt::Oldest,
            count: u32::MAX,
            bytes: u32::MAX,
        };
        match self.ask(at, read) {
            Ok(TopicAnswer::Read { items, .. }) => items,
            Ok(other) => panic!("{other:?}"),
            Err(_not_known_yet) => Vec::new(),
        }
    }

    pub(crate) fn publish(&mut self, at: usize, payloads: &[String]) {
        let seen = ids(&self.told(at));
        let payloads: Vec<Bytes> = payloads
            .iter()
            .map(|payload: &String| Bytes::copy_from_slice(payload.as_bytes()))
            .collect();
        let time: u64 = self.world.now().since_start().as_millis() as u64;
        let command = TopicCommand::Publish {
            topic: TOPIC.to_owned(),
            time,
            payloads: payloads.clone(),
        };
        let Ok(TopicAnswer::Published { sender, first }) = self.ask(at, command) else {
            return;
        };
        self.published
            .extend((first..).zip(payloads).map(|(number, payload)| Published {
                id: (sender.clone(), number),
                payload: payload.to_vec(),
                seen: seen.clone(),
            }));
    }

    pub(crate) fn all_told(&mut self) -> BTreeMap<String, Vec<Delivery>> {
        (0..self.hosts.len())
            .map(|at: usize| (format!("n{at}"), self.told(at)))
            .collect()
    }

    pub(crate) fn wrong(&mut self, order: Order, complete: bool) -> Vec<String> {
        let told = self.all_told();
        topic_kept_its_promises(order, &self.published, &told, complete)
    }
}

pub(crate) fn ids(items: &[Delivery]) -> Vec<MessageId> {
    let id = |item: &Delivery| match item {
        Delivery::Message { sender, number, .. } => Some((sender.clone(), *number)),
        Delivery::Gap { .. } => None,
    };
    items.iter().filter_map(id).collect()
}

pub(crate) fn lossy() -> Quality {
    Quality {
        latency: Latency::Uniform {
            from: Duration::from_millis(1),
            to: Duration::from_millis(80),
        },
        loss: Loss::Uniform(0.2),
        duplication: 0.05,
        ..Quality::good()
    }
}

/// Reads a topic on one member, a few messages at a time, and tracks its position.
#[derive(Debug, Clone)]
pub(crate) struct Reader {
    pub(crate) from: StartAt,
    pub(crate) told: Vec<Delivery>,
}

impl Default for Reader {
    fn default() -> Self {
        Self {
            from: StartAt::Oldest,
            told: Vec::new(),
        }
    }
}

impl Reader {
    /// Reads the next batch. Returns false if there is nothing new.
    pub(crate) fn read_on(&mut self, cluster: &mut Cluster, at: usize) -> bool {
        let read = TopicCommand::Read {
            topic: TOPIC.to_owned(),
            from: self.from,
            count: 3,
            bytes: u32::MAX,
        };
        // The member may not know the topic yet.
        let Ok(TopicAnswer::Read { items, next }) = cluster.ask(at, read) else {
            return false;
        };
        self.from = StartAt::Cursor(next);
        let is_news = !items.is_empty();
        self.told.extend(items);
        is_news
    }
}

/// Reads to the end, and returns all deliveries by member name.
pub(crate) fn rest_of(
    cluster: &mut Cluster,
    readers: Vec<Reader>,
) -> BTreeMap<String, Vec<Delivery>> {
    let rest = |(at, mut reader): (usize, Reader)| {
        while reader.read_on(cluster, at) {}
        (format!("n{at}"), reader.told)
    };
    readers.into_iter().enumerate().map(rest).collect()
}

pub(crate) fn payloads(items: &[Delivery]) -> Vec<String> {
    let payload = |item: &Delivery| match item {
        Delivery::Message { payload, .. } => Some(String::from_utf8_lossy(payload).into_owned()),
        Delivery::Gap { .. } => None,
    };
    items.iter().filter_map(payload).collect()
}

/// The settings of all topics at one member.
pub(crate) fn topics_at(cluster: &mut Cluster, at: usize) -> BTreeMap<String, Words> {
    let Ok(TopicAnswer::Topics(topics)) = cluster.ask(at, TopicCommand::List) else {
        panic!("n{at} lists no topics")
    };
    topics
        .into_iter()
        .map(|topic| (topic.name, topic.settings))
        .collect()
}

/// Reads all available messages.
pub(crate) fn read_all(
    cluster: &mut Cluster,
    at: usize,
    from: &mut StartAt,
    count: u32,
) -> Vec<Delivery> {
    let mut all = Vec::new();
    loop {
        let read = TopicCommand::Read {
            topic: TOPIC.to_owned(),
            from: *from,
            count,
            bytes: u32::MAX,
        };
        let Ok(TopicAnswer::Read { items, next }) = cluster.ask(at, read) else {
            return all;
        };
        *from = StartAt::Cursor(next);
        if items.is_empty() {
            return all;
        }
        all.extend(items);
    }
}
