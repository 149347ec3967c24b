//! Reading what the node knows: members, coordinates, statistics and evidence.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use thane_core::{
    Comparison, Config, Coordinate, Counters, DroppedPacket, Evidence, LastAnswer, LifeState,
    Measurements, Member, Node as Core, State, Stats, Tags, Time, vivaldi,
};
use thane_wire::CollectExt;

use super::Node;
use crate::driver::{Command, IoCounters};

impl Node {
    /// The node's own tags.
    ///
    /// Once the node has stopped, this method and the accessors below return its last known state.
    /// Dropping their futures has no effect.
    pub async fn tags(&self) -> Tags {
        self.read(|core| core.config().tags.clone())
            .await
            .unwrap_or_else(|| self.inner.first_self.tags())
    }

    /// All known members in any status, including this node, ordered by name.
    pub async fn members(&self) -> Vec<Member> {
        self.read(|core| core.members().collect())
            .await
            .unwrap_or_default()
    }

    /// A counter that increases whenever this node receives or does anything. As long as the
    /// counter is unchanged, [`Node::members`] and their statuses are unchanged too, so a frequent
    /// reader can cache them. Reading it does not involve the driver task.
    pub fn revision(&self) -> u64 {
        self.inner.revision.load(Ordering::Acquire)
    }

    /// The member with this name.
    pub async fn member(&self, name: &str) -> Option<Member> {
        self.read_member(name, Core::member).await
    }

    /// Whether this member is marked as [unreachable](crate::Event::Unreachable).
    pub async fn is_unreachable(&self, name: &str) -> bool {
        self.read_member(name, Core::is_unreachable).await
    }

    /// The names of the members that are marked as [unreachable](crate::Event::Unreachable), in
    /// order.
    pub async fn unreachable_members(&self) -> Vec<Arc<str>> {
        self.read(Core::unreachable_members)
            .await
            .unwrap_or_default()
    }

    /// The names of the members that observe this node, and so notice first if it crashes.
    pub async fn observers(&self) -> Vec<Arc<str>> {
        self.read(Core::observers).await.unwrap_or_default()
    }

    /// This node's own entry in the member list.
    pub async fn local_member(&self) -> Member {
        self.read(Core::local)
            .await
            .unwrap_or_else(|| self.inner.first_self.clone())
    }

    /// The node's current statistics.
    pub async fn stats(&self) -> Stats {
        self.read(Core::stats).await.unwrap_or_default()
    }

    /// Whether this node knows live members, but none has reached it at its [advertised
    /// address](Self::advertise_addr) yet. If this lasts for more than a few seconds after a join,
    /// the node is probably behind NAT or a firewall.
    #[doc(hidden)]
    pub async fn is_unreached(&self) -> bool {
        self.read(Core::is_unreached).await.unwrap_or_default()
    }

    /// What this node has found out about its line to the other members.
    pub async fn line_report(&self) -> crate::LineReport {
        self.read(Core::line_report).await.unwrap_or_default()
    }

    /// The address from which a member joined this node, if the member advertises a different
    /// address and has never responded there. Such a member is usually behind NAT.
    #[doc(hidden)]
    pub async fn joined_from_elsewhere(&self, name: &str) -> Option<IpAddr> {
        self.read_member(name, Core::joined_from_elsewhere).await
    }

    /// The node's protocol counters.
    pub async fn counters(&self) -> Counters {
        self.read(Core::counters).await.unwrap_or_default()
    }

    /// The node's I/O counters, which track what was lost between the operating system and the
    /// protocol.
    pub async fn io_counters(&self) -> IoCounters {
        match self.ask(|reply| Command::ReadIo { reply }).await {
            Some(counters) => counters,
            None => self.inner.last.get().map_or_default(|last| last.io),
        }
    }

    /// Takes the measurements collected since the last call: durations and sizes of individual
    /// operations, for metrics that need more than a sum. Collection starts with the first call.
    /// Empty once the node has stopped.
    ///
    /// Each call removes the measurements that it returns, so there should be only one reader. If
    /// the future is dropped, they may be lost.
    pub async fn take_measurements(&self) -> Measurements {
        self.ask(|reply| Command::TakeMeasurements { reply })
            .await
            .unwrap_or_default()
    }

    /// Explains a member's current state with its most recent state changes, as this node observed
    /// them, oldest first. At most eight are kept.
    pub async fn evidence(&self, name: &str) -> Vec<Evidence> {
        self.read_member(name, Core::evidence).await
    }

    /// Returns the listed members that failed before this node could see it, each with the time
    /// since its failure. Only a node with the `failures` layer has any.
    pub async fn inherited_failures(&self) -> BTreeMap<Arc<str>, Duration> {
        self.read(Core::inherited_failures)
            .await
            .unwrap_or_default()
    }

    /// A member's last response to a probe from this node, if any.
    pub async fn last_answer(&self, name: &str) -> Option<LastAnswer> {
        self.read_member(name, Core::last_answer).await
    }

    /// The last response from each member that has responded to a probe from this node.
    #[doc(hidden)]
    pub async fn last_answers(&self) -> BTreeMap<Arc<str>, LastAnswer> {
        let all = self.read(|core| {
            core.members()
                .filter_map(|member| {
                    Some((Arc::clone(&member.name), core.last_answer(&member.name)?))
                })
                .collect_map()
        });
        all.await.unwrap_or_default()
    }

    /// The live members that respond to this node's probes only through other members, or late.
    #[doc(hidden)]
    pub async fn indirectly_reached(&self) -> Vec<Member> {
        let members = self.read(|core| {
            core.members()
                .filter(|it| it.state == State::Alive && core.is_reached_only_indirectly(&it.name))
                .collect()
        });
        members.await.unwrap_or_default()
    }

    /// The last comparison of this node's member list with another member's, which is part of each
    /// periodic state exchange. `None` before the first comparison, or if all other members run
    /// Serf.
    #[doc(hidden)]
    pub async fn last_comparison(&self) -> Option<Comparison> {
        self.read(Core::last_comparison).await.flatten()
    }

    /// The time, on the clock of [`Node::now`], at which a suspect will be declared dead if it does
    /// not refute and no other member accuses it. `None` if the member is not a suspect.
    pub async fn suspicion_ends(&self, name: &str) -> Option<Time> {
        self.read_member(name, Core::suspicion_ends).await
    }

    /// The last packet that was dropped as unusable. Helps to find a peer that uses a different key
    /// or label, or sends something other than gossip.
    #[doc(hidden)]
    pub async fn last_dropped_packet(&self) -> Option<DroppedPacket> {
        self.read(|core| core.last_dropped_packet().cloned())
            .await
            .flatten()
    }

    /// The current configuration, including the current tags and keys. `None` if the node failed
    /// without preserving it.
    pub async fn config(&self) -> Option<Config> {
        self.read(|core| core.config().clone()).await
    }

    /// The node's network coordinate. The distance between two coordinates estimates their
    /// round-trip time. `None` if coordinates are disabled ([`crate::Config::coordinates`]).
    pub async fn coordinate(&self) -> Option<Coordinate> {
        self.read(Core::coordinate).await.flatten()
    }

    /// The coordinate from a member's last ack to this node. `None` if the member is unknown or has
    /// not been probed yet.
    pub async fn cached_coordinate(&self, name: &str) -> Option<Coordinate> {
        self.read_member(name, Core::cached_coordinate).await
    }

    /// The estimated round-trip time between two members, either of which may be this node. `None`
    /// until both have a coordinate.
    ///
    /// Each member measures one round trip per probe interval, so an estimate takes a few dozen
    /// intervals to converge.
    pub async fn rtt(&self, a: &str, b: &str) -> Option<Duration> {
        let a = a.to_owned();
        let b = b.to_owned();
        let both =
            self.read(move |core| Some((core.cached_coordinate(&a)?, core.cached_coordinate(&b)?)));
        let (a, b) = both.await.flatten()?;
        vivaldi::distance(&a, &b)
    }

    /// The coordinates of all members that have one, this node included.
    pub async fn coordinates(&self) -> BTreeMap<Arc<str>, Coordinate> {
        let all = self.read(|core| {
            core.members()
                .filter_map(|member| {
                    Some((
                        Arc::clone(&member.name),
                        core.cached_coordinate(&member.name)?,
                    ))
                })
                .collect_map()
        });
        all.await.unwrap_or_default()
    }

    /// The estimated round-trip time from a member to every member, with zero for itself; see
    /// [`Node::rtt`]. Members without a coordinate are omitted.
    pub async fn round_trips(&self, from: &str) -> BTreeMap<Arc<str>, Duration> {
        let from = from.to_owned();
        let all = self.read(move |core| {
            let Some(origin) = core.cached_coordinate(&from) else {
                return BTreeMap::new();
            };
            core.members()
                .filter_map(|member| {
                    let distance =
                        vivaldi::distance(&origin, &core.cached_coordinate(&member.name)?)?;
                    Some((
                        Arc::clone(&member.name),
                        if *member.name == *from {
                            Duration::ZERO
                        } else {
                            distance
                        },
                    ))
                })
                .collect_map()
        });
        all.await.unwrap_or_default()
    }

    /// Whether the node is alive, leaving or has left.
    pub async fn life_state(&self) -> LifeState {
        self.read(Core::life_state)
            .await
            .unwrap_or(LifeState::Alive)
    }

    /// The last address that sent an HTTP request to the gossip port.
    #[doc(hidden)]
    pub async fn last_http_client(&self) -> Option<IpAddr> {
        self.read(Core::last_http_client).await.flatten()
    }
}
