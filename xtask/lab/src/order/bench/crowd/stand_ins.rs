//! Stand-ins for members. Each runs the real partial replica and the real renewals, over TLS
//! connections of its own.
//!
//! They do not gossip: 5,000 member lists would not fit on one machine. Groups of them share one
//! real node instead, which provides their identity.

use super::{
    LEASE, Load, Tally, WRITERS, Writer as _, read, start_delay, voters::Voters, watched_keys,
};
use crate::order::VOTERS;
use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use std::{path::Path, sync::Arc, time::Duration};
use thane::{
    Freshness, Node,
    calls::CallError,
    consistent::{Command, Lane, Link, Part, Session, SessionId, Usage, View},
    identity::Mode,
    topics::{
        Authority, Sender,
        authority::{Item, KEYS_TOPIC, SERVICE, Standing},
        proposer::{Action, CALL_TIMEOUT, Proposal, Proposer, Renewal},
    },
};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

/// A node may open 256 connections for calls, and a stand-in uses up to four while it changes
/// voters. More nodes would saturate the one thread that they share, because each joining node
/// connects to all others.
const STAND_INS_PER_NODE: usize = 60;
/// The pause after a node has joined, in which it makes those connections.
const JOIN_PAUSE: Duration = Duration::from_millis(300);
/// The first line that a node does not use for its own calls.
const FIRST_LINE: u8 = 32;
/// The view enforces its own timeouts.
const POLL_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the number of sessions that were lost.
pub(super) async fn measure(program: &Path, load: Load) -> Result<u64> {
    let mut voters = Voters::start(program).await?;
    let leader = voters.leader().await?;
    let follower = (leader + 1) % VOTERS;
    voters.http(follower).await?.prepare(load).await?;

    let mut nodes = Vec::new();
    for number in 0..load.members.div_ceil(STAND_INS_PER_NODE) {
        nodes.push(start_node(&voters, number).await?);
        sleep(JOIN_PAUSE).await;
    }
    let tally = Arc::<Tally>::default();
    let mut members = JoinSet::new();
    let mut views = Vec::new();
    for member in 0..load.members {
        let stand_in = StandIn {
            node: nodes[member % nodes.len()].clone(),
            line: FIRST_LINE + 2 * (member / nodes.len()) as u8,
        };
        let view = View::partial(&format!("stand-in-{member}"), Instant::now());
        views.push(view.clone());
        members.spawn_local(stand_in.run(view, member, load, Arc::clone(&tally)));
    }
    let mut writers = Vec::new();
    for _ in 0..WRITERS {
        writers.push(voters.http(follower).await?);
    }
    let _writers = tally.start_writers(writers);

    tally.wait_for_members(load.members).await?;
    tally.report("steady", &voters.pids(), load.time).await?;
    let leader = voters.leader().await?;
    voters.kill(leader);
    let pids = voters.pids();
    tally
        .report("after the leader is killed", &pids, 2 * LEASE)
        .await?;
    let stale = views
        .iter()
        .filter(|view| view.freshness() != Freshness::Current);
    println!("    {} replicas are not current at the end", stale.count());

    members.shutdown().await;
    for node in nodes {
        node.shutdown().await;
    }
    Ok(read(&tally.lost))
}

async fn start_node(voters: &Voters, number: usize) -> Result<Node> {
    let name = format!("host-{number}");
    let node = Node::builder()
        .name(&name)
        .bind("127.0.0.1:0")
        .locks(true)
        .operator_keys([voters.member_setting("operator_public_keys")?.parse()?])
        .identity(Mode::Required, voters.directory().join(name))
        .join_token(voters.member_setting("join_token")?.parse()?)
        .start()
        .await?;
    node.keep_consistent_prefixes(&[]);
    node.join(format!("{}:7946", voters.ip(number % VOTERS)))
        .await?;
    Ok(node)
}

#[derive(Debug, Clone)]
struct StandIn {
    node: Node,
    /// The line for confirmations and renewals. Polls use the next one, as in an agent.
    line: u8,
}

impl Link for StandIn {
    async fn voters(&self) -> Option<Vec<String>> {
        let card = self.node.authority().await.ok()?;
        Some(card.map_or_default(|card| card.voters))
    }

    async fn call(&self, lane: Lane, voter: String, request: Bytes) -> Result<Bytes, CallError> {
        let line = self.line + u8::from(lane == Lane::Poll);
        let call = self
            .node
            .call_on(line, &voter, SERVICE, request, POLL_TIMEOUT);
        call.await
    }

    async fn reconnect(&self, _voters: Vec<String>) {}
}

impl StandIn {
    async fn run(self, view: View, member: usize, load: Load, tally: Arc<Tally>) {
        sleep(start_delay(member, load.members)).await;
        let session = loop {
            match self.open_session().await {
                Ok(session) => break session,
                Err(_) => sleep(Duration::from_secs(1)).await,
            }
        };
        let keys = watched_keys(member, load).into_iter();
        let mut parts: Vec<_> = keys.map(|key| Part::Key(key.into())).collect();
        parts.push(Part::Session(session));
        view.keep(&parts);

        let mut proposer = Proposer::for_renewals(self.sender(member));
        let renewals = async {
            let renew = async || self.renew(&mut proposer, &view, member, session).await;
            tally.hold_session(renew).await;
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = view.clone().run(self.clone()) => {}
            () = renewals => {}
        }
    }

    async fn open_session(&self) -> Result<SessionId> {
        let kv = self.node.consistent_parts(&[], Usage::Write).await?;
        let session = Session {
            member: self.node.name().to_owned(),
            lease_ms: LEASE.as_millis() as u64,
            checks: vec!["serfHealth".to_owned()],
            ..Session::default()
        };
        Ok(kv.open_session(session).await?)
    }

    fn sender(&self, member: usize) -> Sender {
        Sender {
            member: self.node.name().into(),
            life: member as u32 + 1,
        }
    }

    /// Returns whether the session still exists.
    async fn renew(
        &self,
        proposer: &mut Proposer<()>,
        view: &View,
        member: usize,
        session: SessionId,
    ) -> Result<bool> {
        let proposal = Proposal {
            item: Item {
                topic: KEYS_TOPIC,
                ahead: 0,
                payloads: vec![Command::Renew(session).encode()],
            },
            authority: Authority::Required,
            since: Instant::now(),
            caller: (),
        };
        let voters = self.voters().await.context("the node has stopped")?;
        proposer.suggest_leader(view.leader(), Instant::now());
        proposer.propose(self.sender(member), voters, vec![proposal]);
        let mut standing = None;
        while let Some(action) = proposer.poll(Instant::now(), 0, || 0) {
            match action {
                Action::Call(voter, request) => {
                    let call = self
                        .node
                        .call_on(self.line, &voter, SERVICE, request, CALL_TIMEOUT);
                    let response = call.await;
                    standing = proposer.take_renewed(&response).pop();
                    proposer.receive(Instant::now(), voter, response);
                }
                Action::Pause => sleep(proposer.retry_delay()).await,
                _ => {}
            }
        }
        match standing {
            Some((
                _,
                Renewal {
                    standing: Standing::Ended,
                    ..
                },
            )) => Ok(false),
            Some((
                _,
                Renewal {
                    standing: Standing::Live(_),
                    ..
                },
            )) => Ok(true),
            _ => bail!("the session was not renewed"),
        }
    }
}
