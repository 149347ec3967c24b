//! The processes of an aging cluster: their layers, and how they start and end.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use thane_core::kv::{self, Kv};
use thane_core::layer::{Heard, Layer, LayerContext, Talk};
use thane_core::operator::{self, Operator};
use thane_core::services::Services;
use thane_core::topics::Topics;
use thane_core::{Capabilities, Config, Event, Node, StreamId};

use super::{Aging, Setup, Violation};
use crate::HostId;

/// Time limit for each step of a visitor's leave.
const LEAVING: Duration = Duration::from_millis(50);
/// More than the number of streams that a visitor opens while it joins.
const FIRST_STREAMS: u64 = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// A resident or a guest, which has a disk and all of the cluster's state.
    Replica,
    Visitor,
}

/// A layer that gossips but copies nothing by anti-entropy, like that of a member that leaves right
/// after it has joined.
#[derive(Debug)]
struct GossipOnly<L>(L);

impl<L: Layer> Layer for GossipOnly<L> {
    fn number(&self) -> u8 {
        self.0.number()
    }

    fn on_message(&mut self, cx: &mut LayerContext<'_>, from: SocketAddr, message: &[u8]) -> Heard {
        self.0.on_message(cx, from, message)
    }

    fn exchange(&mut self, cx: &mut LayerContext<'_>, heard: Option<&[u8]>) -> Option<Vec<u8>> {
        // The store exchanges only digests here, and the time by which it dates its writes.
        let section = (self.number() == kv::NUMBER).then(|| self.0.exchange(cx, heard))?;
        // Cancel the copy that the store has just requested, before a resident spends time on the
        // response.
        (0..FIRST_STREAMS).for_each(|stream| cx.close(StreamId(stream)));
        section
    }

    fn timer(&mut self, cx: &mut LayerContext<'_>, timer: u64) {
        self.0.timer(cx, timer);
    }

    fn command(&mut self, cx: &mut LayerContext<'_>, command: &[u8]) -> Result<Bytes, String> {
        self.0.command(cx, command)
    }

    fn member_changed(&mut self, cx: &mut LayerContext<'_>, event: &Event) {
        self.0.member_changed(cx, event);
    }

    fn on_stream(&mut self, cx: &mut LayerContext<'_>, stream: StreamId, _what: Talk<'_>) {
        cx.close(stream);
    }
}

fn topics(setup: &Setup) -> Topics {
    let mut topics = Topics::default();
    if let Some(count) = setup.idle_keys_max {
        topics.keep_idle_keys(count);
    }
    if setup.evicts_voters_key {
        topics.evict_voters_key();
    }
    topics
}

impl Aging {
    pub(super) fn add_host(&mut self, role: Role) -> HostId {
        let mut config = Config::lan("unnamed", self.world.next_addr());
        config.topics = true;
        config.kv = true;
        config.services = true;
        // Compression would take a quarter of the run's time.
        config.compression = false;
        // Probes carry coordinates only while those drift, which would hide a trend in the idle
        // traffic.
        config.coordinates = false;
        if role == Role::Visitor {
            // Most of the run's time goes into visitors, so they do not linger.
            config.broadcast_timeout = LEAVING;
            config.leave_propagate_delay = Duration::ZERO;
            let host = self.world.add_host(config);
            self.world.set_layers(host, |_| {
                let topics = Topics::default();
                let store = Kv::default();
                let services = Services::default();
                vec![
                    Box::new(GossipOnly(topics)),
                    Box::new(GossipOnly(store)),
                    Box::new(GossipOnly(services)),
                ]
            });
            return host;
        }
        config.abilities = config.abilities | Capabilities::layer(operator::NUMBER);
        let host = self.world.add_host(config);
        self.world.hosts[host].operator_keys = vec![self.tokens.key.public_key()];
        let setup = self.setup;
        let views = self.tokens.views();
        self.world.add_disk(host, false);
        self.world.set_layers(host, move |_| {
            let records = Operator::default();
            views.set(host, records.view());
            vec![Box::new(topics(&setup)), Box::new(records)]
        });
        host
    }

    /// Starts a member with a new name, a new address and an empty disk, and waits until it has
    /// joined.
    pub(super) fn start_as(&mut self, host: HostId, name: String) -> Result<(), Violation> {
        self.world.hosts[host].config.name = name;
        self.world.move_host(host);
        self.world.start(host);
        self.join(host)
    }

    pub(super) fn restart(&mut self, host: HostId) -> Result<(), Violation> {
        self.world.restart(host);
        self.join(host)
    }

    fn join(&mut self, host: HostId) -> Result<(), Violation> {
        let running = self
            .residents
            .iter()
            .filter(|other| **other != host && self.world.node(**other).is_some());
        let seeds: Vec<_> = running.map(|other| self.world.addr(*other)).collect();
        if seeds.is_empty() {
            return Ok(());
        }
        let seed = self.rng.one_of(&seeds);
        self.world.join_through(host, &[seed]);
        self.settle(|aging| {
            let is_alone = aging
                .world
                .node(host)
                .is_none_or(|node| node.stats().live < 2);
            Ok(is_alone.then(|| format!("{} could not join", aging.world.name(host))))
        })?;
        // The layers' part of the state exchange follows the member list.
        self.world.run_for(Duration::from_millis(20));
        Ok(())
    }

    /// Waits until these processes have ended, and the first resident knows it.
    pub(super) fn wait_until_gone(&mut self, hosts: &[HostId]) -> Result<(), Violation> {
        self.settle(|aging| {
            let world = &aging.world;
            let running = world.hosts().filter(|host| world.is_running(*host)).count();
            let is_listed = world
                .node(aging.residents[0])
                .map(Node::stats)
                .is_some_and(|it| it.live > running);
            let remains = is_listed || hosts.iter().any(|host| world.is_running(*host));
            Ok(remains
                .then(|| "a member that has left or crashed is still listed as alive".to_owned()))
        })?;
        // No application reads these notifications.
        self.world
            .hosts()
            .for_each(|host| _ = self.world.take_told(host));
        Ok(())
    }
}
