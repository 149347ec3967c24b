//! Queries the voters for the core, whose verdict on a recovery depends on whether they work.

use std::collections::BTreeSet;
use std::sync::Weak;
use std::time::Duration;

use bytes::Bytes;
use thane_core::cluster_log::{LogCommand, VoterCheck};
use thane_wire::wire;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::authority::{Answer, Question, VoterStatus, service};
use crate::node::{Inner, Node};
use crate::task::boxed;

/// How long a voter has to respond. This outlasts an election, and a check that fails is repeated
/// when the two sides next meet.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The delay before a voter without a leader is queried again, about half an election timeout.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Runs a check in the background. The core limits how many are in progress.
pub(super) fn start(check: &Bytes, node: &Weak<Inner>) {
    if let (Ok(check), Some(node)) = (wire::decode(check), Node::upgrade(node)) {
        tokio::spawn(boxed(run(node, check)));
    }
}

async fn run(node: Node, check: VoterCheck) {
    let mut queries = JoinSet::new();
    for voter in check.voters.clone() {
        let node = node.clone();
        let voters = check.voters.clone();
        queries.spawn(Box::pin(async move {
            let confirmed = timeout(TIMEOUT, wait_until_working(&node, &voter, &voters)).await;
            confirmed.is_ok().then_some(voter)
        }));
    }

    let voters = queries.join_all().await.into_iter().flatten().collect();
    let refused = check.refused;
    node.command_log(LogCommand::VotersResponded { refused, voters })
        .await;
}

/// Calls name their log, so a voter that has moved to another log does not respond.
async fn wait_until_working(node: &Node, voter: &str, voters: &[String]) {
    loop {
        let question = Question::Status.encode();
        if let Ok(response) = node
            .call_service(voter, service(0), question, TIMEOUT)
            .await
            && let Ok(Answer::Status(status)) = Answer::decode(&response)
            && is_working(&status, voters)
        {
            return;
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Whether a voter has a leader, and agrees on the voters. If it lists others, the refusal may rest
/// on an outdated list.
fn is_working(status: &VoterStatus, voters: &[String]) -> bool {
    let with_vote = status.voters.iter().filter(|voter| voter.has_vote);
    let names: BTreeSet<_> = with_vote.map(|voter| &voter.name).collect();
    status.leader.is_some() && status.problem.is_none() && names == voters.iter().collect()
}
