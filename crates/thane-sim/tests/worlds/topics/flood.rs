//! A cluster with limited lines, a fast publisher, and a subscriber on every member.

use std::time::Duration;

use bytes::Bytes;
use thane_core::topics::command::{StartAt, TopicAnswer, TopicCommand};
use thane_core::topics::{Delivery, Pressure};
use thane_core::{CommandError, Config, Counters};
use thane_sim::{Bandwidth, Effect, HostId, Hosts, LinkFault, Quality, World};

pub(crate) const BUSY: &str = "busy";
pub(crate) const SECOND: Duration = Duration::from_secs(1);
const STEP: Duration = Duration::from_millis(20);

/// What one member's subscriber has received from [`BUSY`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct Subscriber {
    from: StartAt,
    pub(crate) messages: u64,
    pub(crate) skipped: u64,
}

pub(crate) struct Flood {
    pub(crate) world: World,
    pub(crate) hosts: Vec<HostId>,
    pub(crate) subscribers: Vec<Subscriber>,
    pub(crate) published: u64,
}

impl Flood {
    /// Prepares the hosts without starting them.
    pub(crate) fn new(seed: u64, members: usize, adjust: impl Fn(usize, &mut Config)) -> Self {
        let mut world: World = World::new(seed, Quality::good());
        let mut hosts = Vec::new();
        for at in 0..members {
            let mut config = Config::lan(format!("n{at}"), world.next_addr());
            config.topics = true;
            // The payloads would compress to nothing.
            config.compression = false;
            adjust(at, &mut config);
            hosts.push(world.add_host(config));
        }
        let subscriber = Subscriber {
            from: StartAt::Oldest,
            messages: 0,
            skipped: 0,
        };
        Self {
            world,
            hosts,
            subscribers: vec![subscriber; members],
            published: 0,
        }
    }

    pub(crate) fn started(seed: u64, members: usize, settings: &str) -> Self {
        let mut flood = Self::new(seed, members, |_, _| ());
        flood.start(settings);
        flood
    }

    pub(crate) fn start(&mut self, settings: &str) {
        self.world.start_as_cluster(&self.hosts);
        self.create(BUSY, settings);
    }

    /// `settings` has the form `keep=10 order=none`.
    pub(crate) fn create(&mut self, name: &str, settings: &str) {
        let pairs = settings.split(' ').filter_map(|pair| pair.split_once('='));
        let settings = pairs
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect();
        self.ask(
            0,
            TopicCommand::Create {
                name: name.to_owned(),
                settings,
            },
        )
        .unwrap();
        self.world.run_for(4 * SECOND);
    }

    /// Limits a member's line in both directions, with a queue of 200 ms.
    pub(crate) fn limit(&mut self, at: usize, bytes_per_second: u64) {
        let effect = Effect::Bandwidth(Bandwidth {
            bytes_per_second,
            queue_bytes: (bytes_per_second / 5).max(32_000),
        });
        let host = Hosts::Only(vec![self.hosts[at]]);
        self.world
            .begin_fault(LinkFault::between(host.clone(), Hosts::All, effect));
        self.world
            .begin_fault(LinkFault::between(Hosts::All, host, effect));
    }

    fn ask(&mut self, at: usize, command: TopicCommand) -> Result<TopicAnswer, CommandError> {
        let answer = self.world.command(self.hosts[at], |node, now| {
            node.command_topics(now, command)
        });
        answer.unwrap_or(Err(CommandError::Stopped))
    }

    /// Returns false if the publisher has to wait.
    pub(crate) fn try_publish(
        &mut self,
        at: usize,
        topic: &str,
        bytes: usize,
    ) -> Result<bool, CommandError> {
        let payloads = vec![Bytes::from(vec![7; bytes])];
        let time = thane_core::milliseconds(self.world.now().since_start());
        let is_accepted = self.ask(
            at,
            TopicCommand::Publish {
                topic: topic.to_owned(),
                time,
                payloads,
            },
        )? != TopicAnswer::Busy;
        self.published += u64::from(is_accepted && topic == BUSY);
        Ok(is_accepted)
    }

    /// Publishes from the first member as fast as it may, and returns how long that took.
    pub(crate) fn publish(&mut self, topic: &str, count: usize, bytes: usize) -> Duration {
        let began = self.world.now();
        for _ in 0..count {
            self.wait_until(8 * SECOND, |flood| {
                flood.try_publish(0, topic, bytes).unwrap()
            });
        }
        self.world.now().since(began)
    }

    fn read(&mut self, at: usize, topic: &str, subscriber: &mut Subscriber) {
        loop {
            let read = TopicCommand::Read {
                topic: topic.to_owned(),
                from: subscriber.from,
                count: u32::MAX,
                bytes: u32::MAX,
            };
            let Ok(TopicAnswer::Read { items, next }) = self.ask(at, read) else {
                return;
            };
            subscriber.from = StartAt::Cursor(next);
            if items.is_empty() {
                return;
            }
            for item in items {
                match item {
                    Delivery::Message { .. } => subscriber.messages += 1,
                    Delivery::Gap { count, .. } => subscriber.skipped += count,
                }
            }
        }
    }

    /// The number of messages that a new subscriber gets.
    pub(crate) fn retained(&mut self, at: usize, topic: &str) -> u64 {
        let mut subscriber = Subscriber {
            from: StartAt::Oldest,
            messages: 0,
            skipped: 0,
        };
        self.read(at, topic, &mut subscriber);
        subscriber.messages
    }

    /// Lets time pass while the subscribers read, and returns how long it took.
    #[track_caller]
    pub(crate) fn wait_until(
        &mut self,
        most: Duration,
        mut holds: impl FnMut(&mut Self) -> bool,
    ) -> Duration {
        let began = self.world.now();
        while !holds(self) {
            let behind = self
                .subscribers
                .iter()
                .map(|it| (it.messages, it.skipped))
                .enumerate()
                .filter(|(_, it)| it.0 != self.published);
            assert!(
                self.world.now().since(began) < most,
                "seed {}: timed out with {} published; received and skipped: {:?}",
                self.world.seed(),
                self.published,
                behind.take(40).collect::<Vec<_>>()
            );
            self.world.run_for(STEP);
            for at in 0..self.hosts.len() {
                let mut subscriber = self.subscribers[at];
                self.read(at, BUSY, &mut subscriber);
                self.subscribers[at] = subscriber;
            }
        }
        self.world.now().since(began)
    }

    pub(crate) fn run_for(&mut self, time: Duration) {
        let end = self.world.now() + time;
        self.wait_until(time + SECOND, |flood| flood.world.now() >= end);
    }

    /// Waits until these members' subscribers have every message.
    #[track_caller]
    pub(crate) fn delivered_to(
        &mut self,
        members: impl IntoIterator<Item = usize>,
        most: Duration,
    ) -> Duration {
        let members = Vec::from_iter(members);
        self.wait_until(most, |flood| {
            members
                .iter()
                .all(|at| flood.subscribers[*at].messages == flood.published)
        })
    }

    pub(crate) fn counters(&self, at: usize) -> Counters {
        self.world.node(self.hosts[at]).unwrap().counters()
    }

    pub(crate) fn pressure(&mut self, at: usize) -> Pressure {
        self.world
            .command(self.hosts[at], |node, now| node.topic_pressure(now))
            .flatten()
            .unwrap()
    }

    /// Starts a member again, with its files if it has a disk.
    pub(crate) fn restart(&mut self, at: usize, through: usize) {
        self.world.restart(self.hosts[at]);
        let seed = self.world.addr(self.hosts[through]);
        self.world.command(self.hosts[at], |node, now| {
            node.join(now, &[seed], thane_core::Replay::Ignore)
        });
    }
}
