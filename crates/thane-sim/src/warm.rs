//! Warm starts, which skip cluster formation.

use bytes::Bytes;
use thane_core::{Capabilities, Member, Node, Output, Time};
use thane_wire::gossip::{NodeState, NodeStateKind, ip_bytes};
use thane_wire::packet::{Codec, CodecConfig};
use thane_wire::serf::{PushPullState, SerfMessage};
use thane_wire::stream::{PushPull, Role};

use crate::world::{Engine, HostId, Observer, ProcessId, World};

impl<O: Observer> World<O> {
    /// Starts processes on these hosts as an already formed cluster. Joining through a seed would
    /// take a large cluster minutes of virtual time, and far longer to simulate.
    ///
    /// Each node learns about its peers from an ordinary incoming state exchange. The bytes are
    /// exactly what a member that knows them all would send, and the node validates them as usual.
    /// Only the network is bypassed: the exchanges are instant and lossless, and the nodes' replies
    /// are discarded.
    ///
    /// # Panics
    /// In the same cases as [`World::start`], and if a node rejects the exchange because labels or
    /// keys differ.
    pub fn start_as_cluster(&mut self, hosts: &[HostId]) {
        for host in hosts {
            self.start(*host);
        }
        self.introduce(hosts);
    }

    /// The second half of [`World::start_as_cluster`]: introduces the processes already running on
    /// these hosts to each other.
    ///
    /// # Panics
    /// If a node rejects the exchange (see [`World::start_as_cluster`]).
    pub fn introduce(&mut self, hosts: &[HostId]) {
        let members: Vec<_> = self
            .nodes_on(hosts)
            .map(|node| (node.local(), node.config().abilities))
            .collect();
        let state = Bytes::from(state_of(&members));
        for host in hosts {
            self.engine().tell_state(*host, &state);
            let known = self.node(*host).map_or(0, |node| node.stats().live);
            assert!(
                known >= members.len(),
                "{host:?} learned only {known} of {} members",
                members.len()
            );
        }
    }
}

impl Engine<'_> {
    /// Opens a state exchange with the process on a host, from an address outside this world. The
    /// node's reply is dropped.
    fn tell_state(&mut self, host: HostId, state: &Bytes) {
        let now = self.now;
        // An address reserved for documentation, which no host uses.
        let from = ([192, 0, 2, 1], 7946).into();
        let it = &mut self.hosts[host];
        let process = it.process(host);
        let Some(node) = it.node.as_mut() else { return };
        let sealed = sealed_for(node, state);
        if let Some(stream) = node.handle_stream_accepted(now, from) {
            if sealed.is_some() {
                node.handle_entropy(self.entropy.entropy());
            }
            node.handle_stream_data(now, stream, sealed.as_ref().unwrap_or(state));
            node.handle_stream_ended(now, stream);
        }
        self.tally.inputs += 3;
        self.drain_silently(now, process);
        self.drain(host);
    }

    /// Drains the outputs of the exchange. They are traced, observed and persisted as usual, but
    /// not sent.
    fn drain_silently(&mut self, now: Time, process: ProcessId) {
        let next = |world: &mut Self| world.hosts[process.host].node.as_mut()?.poll_output();
        while let Some(output) = next(self) {
            self.trace.output(now, process.host.0, &output);
            self.note_on_disk(process, &output);
            self.observer.output(now, process, &output);
            debug_assert!(
                !matches!(output, Output::Dial { .. } | Output::Done { .. }),
                "an incoming exchange must not dial or complete a command"
            );
        }
    }
}

/// Applies this node's label and encryption to a message. Returns `None` if the node uses neither.
fn sealed_for(node: &Node, message: &Bytes) -> Option<Bytes> {
    let config = node.config();
    if config.label.is_empty() && node.keyring().is_empty() {
        return None;
    }
    let sealed_so = CodecConfig {
        label: config.label.clone(),
        keyring: node.keyring().clone(),
        verify_outgoing: true,
        ..CodecConfig::default()
    };
    let codec =
        Codec::new(sealed_so).expect("invariant: the node has already validated this label");
    // A fixed nonce is acceptable: it is used only for this message, and only with simulated nodes.
    Some(codec.seal_stream(Role::Dialer, message, [0; 12]).into())
}

/// The state exchange of a member that lists these members as alive. It is not part of a join.
fn state_of(members: &[(Member, Capabilities)]) -> Vec<u8> {
    let mut records = Vec::with_capacity(96 * members.len());
    for (member, abilities) in members {
        let (addr, len) = ip_bytes(member.addr.ip());
        NodeState {
            name: &member.name,
            addr: &addr[..len],
            port: member.addr.port(),
            meta: (!member.meta.is_empty()).then_some(&member.meta[..]),
            incarnation: member.incarnation,
            state: NodeStateKind::Alive,
            versions: &abilities.behind(member.versions.to_bytes()),
        }
        .encode(&mut records);
    }
    let mut user_state = Vec::new();
    SerfMessage::PushPull(PushPullState {
        ltime: 1,
        status_ltimes: members
            .iter()
            .map(|(member, _)| (&*member.name, member.status_ltime))
            .collect(),
        left_members: Some(Vec::new()),
        event_ltime: 1,
        events: Some(Vec::new()),
        query_ltime: 1,
    })
    .encode(&mut user_state);
    let mut message = Vec::with_capacity(records.len() + user_state.len() + 64);
    PushPull::encode(false, members.len(), &records, &user_state, &mut message);
    message
}
