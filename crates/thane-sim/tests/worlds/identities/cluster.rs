//! A test cluster in which each member has its own join token.

use std::time::Duration;

use bytes::Bytes;
use thane_core::identity::{
    Grant, Identity, IdentityCounters, JoinToken, Mode, Role, revoke_member,
};
use thane_core::operator::command::OperatorCommand;
use thane_core::operator::{self, Record, SigningKey};
use thane_core::topics::Delivery;
use thane_core::topics::command::{StartAt, TopicAnswer, TopicCommand};
use thane_core::{Config, Event, Key, Keyring, Node, Output, Replay, Status, Time};
use thane_sim::{Crash, HostId, HostIdentity, Observer, ProcessId, Quality, World};

pub(super) const SECOND: Duration = Duration::from_secs(1);
pub(super) const TOPIC: &str = "deploys";

/// Everything that the nodes have put out, except their traffic.
#[derive(Debug, Default)]
pub(super) struct Log(pub(super) Vec<(usize, Output)>);

impl Observer for Log {
    fn output(&mut self, _at: Time, process: ProcessId, output: &Output) {
        if !matches!(
            output,
            Output::Send { .. } | Output::SendSecure { .. } | Output::Write { .. }
        ) {
            self.0.push((process.host.index(), output.clone()));
        }
    }
}

pub(super) struct Cluster {
    pub(super) world: World<Log>,
    pub(super) operator: SigningKey,
    pub(super) tokens: Vec<JoinToken>,
    pub(super) identities: Vec<Identity>,
    configure: fn(&mut Config),
    seeds: u8,
}

pub(super) fn host(at: usize) -> HostId {
    HostId::numbered(at)
}

pub(super) fn name(at: usize) -> String {
    format!("m{at}")
}

pub(super) fn with_gossip_key(config: &mut Config) {
    config.keyring = Keyring::new([Key::new(&[7; 16]).unwrap()]);
}

pub(super) fn with_topics(config: &mut Config) {
    config.topics = true;
}

impl Cluster {
    pub(super) fn empty(seed: u64, quality: Quality, configure: fn(&mut Config)) -> Self {
        let world = World::observed(seed, quality, Log::default());
        let operator = SigningKey::from_seed(&[0; 32]).unwrap();
        Self {
            world,
            operator,
            tokens: Vec::new(),
            identities: Vec::new(),
            configure,
            seeds: 0,
        }
    }

    /// Starts one member for each mode. The first has the role `voter`, the second `locks`, and the
    /// rest `member`.
    pub(super) fn new(modes: &[Mode], configure: fn(&mut Config)) -> Self {
        let mut cluster = Self::empty(1, Quality::good(), configure);
        for (at, mode) in modes.iter().enumerate() {
            cluster.add(
                &name(at),
                [Role::Voter, Role::Locks]
                    .get(at)
                    .copied()
                    .unwrap_or(Role::Member),
            );
            cluster.start(at, *mode);
            cluster.join(at, 0);
        }
        cluster.expect_whole(20 * SECOND);
        cluster.world.run_for(3 * SECOND);
        cluster
    }

    /// Returns a seed that no key of this cluster has used.
    pub(super) fn fresh_seed(&mut self) -> [u8; 32] {
        self.seeds += 1;
        [self.seeds; 32]
    }

    pub(super) fn token(&mut self, names: &str, role: Role) -> JoinToken {
        let seed = self.fresh_seed();
        JoinToken::new(&self.operator, seed, &Grant::new(names, role).unwrap(), 1).unwrap()
    }

    /// Adds a host with a new token, but does not start it.
    pub(super) fn add(&mut self, name: &str, role: Role) -> usize {
        let token = self.token(name, role);
        self.add_with(name, token)
    }

    pub(super) fn add_with(&mut self, name: &str, token: JoinToken) -> usize {
        let mut config = Config {
            compression: false,
            ..Config::lan(name, self.world.next_addr())
        };
        (self.configure)(&mut config);
        let host = self.world.add_host(config);
        self.world.add_disk(host, false);
        let seed = self.fresh_seed();
        self.identities.push(token.admit(name, seed).unwrap());
        self.tokens.push(token);
        host.index()
    }

    pub(super) fn settings(&self, at: usize, mode: Mode) -> Option<HostIdentity> {
        let identity = self.identities[at].clone();
        let operator_keys = vec![self.operator.public_key()];
        (mode != Mode::Off).then_some(HostIdentity {
            identity,
            mode,
            operator_keys,
            bug: None,
        })
    }

    /// Starts a process with the files of the previous one, which is killed first.
    pub(super) fn start(&mut self, at: usize, mode: Mode) {
        self.world.set_identity(host(at), self.settings(at, mode));
        self.world.crash(host(at), Crash::Process);
        self.world.restart(host(at));
    }

    /// Starts a process with an empty data directory, so that its token gives it a new key.
    pub(super) fn reinstall(&mut self, at: usize, mode: Mode) {
        let seed = self.fresh_seed();
        self.identities[at] = self.tokens[at]
            .admit(self.world.name(host(at)), seed)
            .unwrap();
        self.world.set_identity(host(at), self.settings(at, mode));
        self.world.crash(host(at), Crash::Process);
        self.world.start(host(at));
    }

    pub(super) fn join(&mut self, at: usize, seed: usize) {
        let addr = self.world.addr(host(seed));
        if at != seed {
            self.world.command(host(at), |node, now| {
                node.join(now, &[addr], Replay::Ignore)
            });
        }
    }

    pub(super) fn node(&self, at: usize) -> &Node {
        self.world.node(host(at)).unwrap()
    }

    pub(super) fn counters(&self, at: usize) -> IdentityCounters {
        self.node(at).identity_counters()
    }

    pub(super) fn status(&self, at: usize, of: &str) -> Option<Status> {
        self.node(at).member(of).map(|member| member.status)
    }

    /// Returns whether every running member lists every other as alive at its current address.
    pub(super) fn is_whole(world: &World<Log>) -> bool {
        let running = || world.hosts().filter_map(|host| world.node(host));
        let lists = |node: &Node, other: &Node| {
            let member = node.member(&other.config().name);
            let truth = other.local();
            member.is_some_and(|member| member.status == Status::Alive && member.addr == truth.addr)
        };
        running().all(|node| running().all(|other| lists(node, other)))
    }

    pub(super) fn expect_whole(&mut self, within: Duration) {
        let is_whole = self.world.run_until(within, Self::is_whole);
        assert!(
            is_whole,
            "the members do not find each other:\n{}",
            self.describe()
        );
    }

    /// Describes each member's view, and the latest notices.
    pub(super) fn describe(&self) -> String {
        let views = self
            .world
            .hosts()
            .filter_map(|host| self.world.node(host))
            .map(|node| {
                let members = node.members().map(|it| {
                    format!("{} {} {:?} {}", it.name, it.addr, it.status, it.incarnation)
                });
                format!(
                    "{} ({}): {}",
                    node.config().name,
                    node.identity_mode(),
                    members.collect::<Vec<_>>().join(", ")
                )
            });
        let notices =
            self.world
                .observer()
                .0
                .iter()
                .rev()
                .filter_map(|(at, output)| match output {
                    Output::Notice(notice) => Some(format!("{at}: {}", notice.text)),
                    _ => None,
                });
        views.chain(notices.take(30)).collect::<Vec<_>>().join("\n")
    }

    pub(super) fn submit(&mut self, at: usize, records: Vec<Record>) {
        let command = OperatorCommand::Merge { records }.encode();
        self.world
            .command(host(at), |node, now| {
                node.command_layer(now, operator::NUMBER, &command)
            })
            .unwrap()
            .unwrap();
    }

    pub(super) fn revoke(&mut self, at: usize) {
        let credential = self.identities[at].credential();
        let record =
            revoke_member(&self.operator, &credential.key(), credential.name(), 1).unwrap();
        self.submit(0, vec![record]);
    }

    pub(super) fn outputs(&self, at: usize) -> impl Iterator<Item = &Output> {
        self.world
            .observer()
            .0
            .iter()
            .filter(move |(of, _)| *of == at)
            .map(|(_, output)| output)
    }

    pub(super) fn has_event(&self, at: usize, name: &str) -> bool {
        self.outputs(at).any(
            |output| matches!(output, Output::Event(Event::User(event)) if *event.name == *name),
        )
    }

    pub(super) fn send_event(&mut self, at: usize, name: &str) {
        self.world
            .command(host(at), |node, now| node.user_event(now, name, b"", false))
            .unwrap()
            .unwrap();
    }

    /// The messages of one layer to this member's application.
    pub(super) fn told(&self, at: usize, number: u8) -> impl Iterator<Item = &Bytes> {
        self.outputs(at).filter_map(move |output| match output {
            Output::Told { layer, what } if *layer == number => Some(what),
            _ => None,
        })
    }

    pub(super) fn topics(&mut self, at: usize, command: TopicCommand) -> TopicAnswer {
        self.world
            .command(host(at), |node, now| node.command_topics(now, command))
            .unwrap()
            .unwrap()
    }

    pub(super) fn create_topic(&mut self, setting: &str, value: &str) {
        let settings = [(setting.to_owned(), value.to_owned())].into();
        self.topics(
            0,
            TopicCommand::Create {
                name: TOPIC.to_owned(),
                settings,
            },
        );
        self.world.run_for(5 * SECOND);
    }

    pub(super) fn publish(&mut self, at: usize, payload: impl Into<Bytes>) {
        let time = self.world.now().since_start().as_millis() as u64;
        self.topics(
            at,
            TopicCommand::Publish {
                topic: TOPIC.to_owned(),
                time,
                payloads: vec![payload.into()],
            },
        );
    }

    /// Returns whether this member has delivered a message with this payload.
    pub(super) fn has_message(&mut self, at: usize, payload: &str) -> bool {
        let read = TopicCommand::Read {
            topic: TOPIC.to_owned(),
            from: StartAt::Oldest,
            count: 100,
            bytes: 1 << 20,
        };
        let TopicAnswer::Read { items, .. } = self.topics(at, read) else {
            panic!("a read has another result")
        };
        items.iter().any(
            |item| matches!(item, Delivery::Message { payload: found, .. } if found == payload),
        )
    }
}
