//! Totally ordered topics, downstream of the authority. All members must deliver messages in the
//! decided order, under any network faults.
//!
//! Consensus itself is tested in `thane-order`. Here, the test decides the order and passes it to
//! the members that act as voters.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use thane_core::topics::authority::{Batch, Card, Origin, Reply, Request};
use thane_core::topics::command::{StartAt, TopicAnswer, TopicCommand};
use thane_core::topics::{self, Delivery, Sender, SequencedBy};
use thane_core::{Config, Node, Replay};
use thane_sim::check::order::{Heard, Wanted, one_order};
use thane_sim::{HostId, Latency, Loss, Quality, SimRng, World};

const TOPIC: &str = "ledger";
const VOTERS: usize = 3;
const MEMBERS: usize = 12;

struct Cluster {
    world: World,
    hosts: Vec<HostId>,
    /// The topic, as the authority knows it.
    topic: u64,
    next: u64,
    wanted: Vec<Wanted>,
}

impl Cluster {
    fn new(seed: u64, quality: Quality, settings: &[(&str, &str)]) -> Self {
        let mut world: World = World::new(seed, quality);
        let hosts: Vec<HostId> = (0..MEMBERS)
            .map(|at: usize| {
                let config: Config = Config::lan(format!("n{at}"), world.next_addr());
                world.add_host(Config {
                    topics: true,
                    ..config
                })
            })
            .collect();
        let first: SocketAddr = world.addr(hosts[0]);
        for (at, host) in hosts.iter().enumerate() {
            world.start(*host);
            if at > 0 {
                world.command(*host, |node, now| node.join(now, &[first], Replay::Ignore));
            }
        }
        let mut cluster: Self = Self {
            world,
            hosts,
            topic: 0,
            next: 1,
            wanted: Vec::new(),
        };
        let all_know_all = |world: &World, hosts: &[HostId]| {
            hosts.iter().all(|host: &HostId| {
                world
                    .node(*host)
                    .is_some_and(|node: &Node| node.members().count() == MEMBERS)
            })
        };
        let mut attempts = 0;
        while !cluster.world.run_until(Duration::from_secs(60), |world| {
            all_know_all(world, &cluster.hosts)
        }) {
            attempts += 1;
            assert!(attempts < 5, "seed {seed}: the cluster did not form");
            // Packet loss can make a join fail.
            for host in &cluster.hosts[1..] {
                cluster
                    .world
                    .command(*host, |node, now| node.join(now, &[first], Replay::Ignore));
            }
        }
        for at in 0..MEMBERS {
            cluster.ask(
                at,
                TopicCommand::Key {
                    seed: [at as u8; 32],
                    made: 1,
                    renews: false,
                },
            );
        }
        let settings = [("order", "total")].iter().chain(settings);
        let settings = settings
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        cluster.ask(
            0,
            TopicCommand::Create {
                name: TOPIC.to_owned(),
                settings,
            },
        );
        let voters: Vec<String> = (0..VOTERS).map(|at: usize| format!("n{at}")).collect();
        cluster.tell(0, Request::Announce(Card { voters, groups: 1 }));
        for voter in 0..VOTERS {
            cluster.tell(
                voter,
                Request::Keys {
                    group: 0,
                    keys: vec![([99; 32], 1)],
                },
            );
        }
        cluster.world.run_for(Duration::from_secs(5));
        let Reply::Routes { routes, card, .. } =
            cluster.tell(7, Request::Routes(vec![TOPIC.to_owned()]))
        else {
            panic!("unexpected reply to a request for routes")
        };
        assert_eq!(card.map(|card: Card| card.voters.len()), Some(VOTERS));
        let topics::authority::Route::Ordered { topic, .. } = routes[0] else {
            panic!("{routes:?}")
        };
        cluster.topic = topic;
        cluster
    }

    fn ask(&mut self, at: usize, command: TopicCommand) -> TopicAnswer {
        let answer = self.world.command(self.hosts[at], |node, now| {
            node.command_topics(now, command)
        });
        answer.expect("the process is running").unwrap()
    }

    fn tell(&mut self, at: usize, request: Request) -> Reply {
        match self.ask(at, TopicCommand::Authority(request)) {
            TopicAnswer::Authority(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    /// Publishes from a member, and commits the messages on the voters. The leader, if it is still
    /// running, spreads them.
    fn publish(&mut self, at: usize, messages: usize, bytes: usize, leader: Option<usize>) {
        let filler: String = " ".repeat(bytes);
        let texts: Vec<String> = (0..messages)
            .map(|index: usize| format!("{} {index} {at}{filler}", self.next))
            .collect();
        let payloads: Vec<Bytes> = texts
            .iter()
            .map(|text: &String| Bytes::from(text.clone()))
            .collect();
        let Reply::Ahead(ahead) = self.tell(
            at,
            Request::Ahead {
                topic: self.topic,
                payloads: payloads.clone(),
            },
        ) else {
            panic!("expected the sequence number of the messages sent early")
        };
        let sender: Sender = match self.tell(at, Request::Routes(Vec::new())) {
            Reply::Routes { sender, .. } => sender,
            other => panic!("{other:?}"),
        };
        self.world.run_for(Duration::from_millis(5));
        let now: u64 = self.world.now().since_start().as_nanos() as u64;
        let batch: Batch = Batch {
            group: 0,
            topic: self.topic,
            first: self.next,
            time: self.next,
            origins: vec![Origin {
                sender,
                count: messages as u32,
                ahead,
            }],
            payloads,
        };
        for voter in 0..VOTERS {
            let spreads: bool = leader == Some(voter);
            self.tell(
                voter,
                Request::Release {
                    batches: vec![batch.clone()],
                    spreads,
                },
            );
        }
        for text in texts {
            self.wanted.push(Wanted {
                text,
                since: now,
                acknowledged: Some((now + 1, self.next)),
            });
            self.next += 1;
        }
    }

    fn told(&mut self) -> BTreeMap<String, Vec<Heard>> {
        let read = TopicCommand::Read {
            topic: TOPIC.to_owned(),
            from: StartAt::Oldest,
            count: u32::MAX,
            bytes: u32::MAX,
        };
        let mut told: BTreeMap<String, Vec<Heard>> = BTreeMap::new();
        for at in 0..MEMBERS {
            let TopicAnswer::Read { items, .. } = self.ask(at, read.clone()) else {
                panic!("unexpected reply to a read")
            };
            let heard = items.into_iter().map(|item: Delivery| match item {
                Delivery::Message {
                    number,
                    time,
                    payload,
                    placed: SequencedBy::ByAuthority { group: 0 },
                    ..
                } => Heard {
                    number,
                    time,
                    text: String::from_utf8(payload.to_vec()).unwrap(),
                },
                other => panic!("seed {}: {other:?}", self.world.seed()),
            });
            told.insert(format!("n{at}"), heard.collect());
        }
        told
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn all_members_deliver_messages_in_the_decided_order() {
    for seed in 0..24 {
        let mut rng: SimRng = SimRng::new(seed, "ordered", 0);
        let loss: f64 = if seed % 2 == 0 { 0.0 } else { 0.2 };
        let quality: Quality = Quality {
            loss: Loss::Uniform(loss),
            latency: Latency::Constant(Duration::from_millis(2)),
            ..Quality::good()
        };
        let start: &str = if seed % 3 == 0 {
            "optimistic"
        } else {
            "committed"
        };
        let mut cluster: Cluster = Cluster::new(seed, quality, &[("start", start)]);
        for _ in 0..30 {
            // Sometimes the leader dies after the commit, before it has spread the messages.
            let voter = rng.below(VOTERS);
            let leader = rng.chance(0.9).then_some(voter);
            let at: usize = rng.below(MEMBERS);
            let messages: usize = rng.between(1, 5);
            let bytes: usize = if rng.chance(0.2) { 20_000 } else { 10 };
            cluster.publish(at, messages, bytes, leader);
            cluster
                .world
                .run_for(Duration::from_millis(rng.below(200) as u64));
        }
        cluster.world.run_for(Duration::from_secs(20));
        let told: BTreeMap<String, Vec<Heard>> = cluster.told();
        assert_eq!(one_order(&cluster.wanted, &told), [""; 0], "seed {seed}");
        for (member, heard) in told {
            assert_eq!(
                heard.len() as u64 + 1,
                cluster.next,
                "seed {seed}: {member} is missing messages"
            );
        }
    }
}

/// A payload that is sent ahead of the commit need not be sent again.
#[test]
fn a_large_message_that_is_sent_early_is_sent_only_once() {
    let sent = |start: &str| {
        let mut cluster: Cluster = Cluster::new(3, Quality::good(), &[("start", start)]);
        let bytes = |cluster: &Cluster| {
            let of_host = |host: &HostId| {
                cluster
                    .world
                    .node(*host)
                    .map_or(0, |node: &Node| node.counters().stream_bytes_sent)
            };
            cluster.hosts.iter().map(of_host).sum::<u64>()
        };
        let before: u64 = bytes(&cluster);
        for _ in 0..5 {
            cluster.publish(8, 1, 200_000, Some(0));
            // The payload spreads before it is committed.
            cluster.world.run_for(Duration::from_secs(2));
        }
        let each: u64 = (bytes(&cluster) - before) / 5;
        assert!(
            cluster
                .told()
                .values()
                .all(|heard: &Vec<Heard>| heard.len() == 5)
        );
        each
    };
    let committed: u64 = sent("committed");
    let optimistic: u64 = sent("optimistic");
    // Voters get the payload from each other. Resending it to members that got it in advance would
    // double the traffic.
    assert!(
        committed < 11 * 200_000 && optimistic < 14 * 200_000,
        "{committed} {optimistic}"
    );
}
