//! The operations behind [`Voters`](super::Voters) and `thane voters`. They need the node's kind of runtime.

use std::time::Duration;

use thane_core::{Error, ErrorCode, ErrorKind};
use thane_wire::CollectExt;
use thane_wire::rpc::{OrderVoter, VoterState};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::POLL_INTERVAL;
use super::quorum::is_unreached_leader;
use super::status::status_of;
use crate::node::Node;
use crate::topics::authority::{Answer, Card, Change, Question};

/// Maximum time for a leadership transfer, including retries if a different voter wins the
/// election.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the list of voters that the cluster has announced.
///
/// # Errors
/// If there is none, or this member does not know it yet.
pub async fn card(node: &Node) -> Result<Card, Error> {
    if let Some(card) = node.authority().await? {
        return Ok(card);
    }
    Err(match node.missing_authority().await {
        Some(why) => Error::unavailable(format!("total order is unavailable: {why}")),
        None if !node.topics_freshness().is_loaded() => Error::unavailable(
            "the voters are not known yet, because this agent is still joining; try again",
        ),
        None => Error::disabled(
            "this cluster has no voters; to use this command, start three agents with -voters and \
             -data-dir",
        ),
    })
}

/// Collects the status that each voter of each group reports.
///
/// # Errors
/// See [`card`].
pub async fn voters(node: &Node) -> Result<Vec<OrderVoter>, Error> {
    let card = card(node).await?;
    let mut groups = JoinSet::new();
    for group in 0..card.groups {
        let node = node.clone();
        let card = card.clone();
        groups.spawn(async move { (group, status_of(&node, &card, group).await) });
    }
    let groups = groups.join_all().await.into_iter().collect_map();
    Ok(groups.into_values().flatten().collect())
}

/// Applies a change to all groups.
///
/// # Errors
/// If the voters refuse it, or cannot decide.
pub async fn change(node: &Node, change: &Change) -> Result<(), Error> {
    let card = card(node).await?;
    for group in 0..card.groups {
        match change {
            Change::Lead(member) => lead(node, &card, group, member).await?,
            Change::Add(member) => {
                if let Err(error) = change_voters(node, &card, group, change).await {
                    return Err(explain_failed_add(node, member, error).await);
                }
            }
            Change::Remove(_) => change_voters(node, &card, group, change).await?,
            Change::Resize(_) => return ask(node, group, change).await,
        }
    }
    Ok(())
}

/// The leader cannot distinguish an unresponsive member from a name that does not exist.
async fn explain_failed_add(node: &Node, name: &str, error: Error) -> Error {
    if error.kind() == ErrorKind::Unreachable
        && node
            .members()
            .await
            .iter()
            .all(|member| *member.name != *name)
    {
        Error::coded(ErrorCode::UnknownMember, error.message())
    } else {
        error
    }
}

/// Adds or removes a voter. If a leader has stopped before it responded, the new leader's list
/// shows the outcome.
async fn change_voters(node: &Node, card: &Card, group: u32, change: &Change) -> Result<(), Error> {
    match ask(node, group, change).await {
        Err(error) if error.kind() == ErrorKind::InDoubt => {
            if has_taken_effect(change, &status_of(node, card, group).await) {
                Ok(())
            } else {
                Err(error)
            }
        }
        result => result,
    }
}

fn has_taken_effect(change: &Change, voters: &[OrderVoter]) -> bool {
    let state = |name: &str| {
        voters
            .iter()
            .find(|voter| voter.member == name)
            .map(|voter| &voter.state)
    };
    // A follower's list may include a change that is not committed.
    voters
        .iter()
        .any(|voter| voter.state == VoterState::Leads && !is_unreached_leader(voter))
        && match change {
            Change::Add(name) => {
                state(name).is_some_and(|it| *it == VoterState::Follows || *it == VoterState::Leads)
            }
            Change::Remove(name) => state(name).is_none(),
            Change::Lead(_) | Change::Resize(_) => false,
        }
}

async fn ask(node: &Node, group: u32, change: &Change) -> Result<(), Error> {
    let answer = node
        .ask_authority(group, &Question::Change(change.clone()))
        .await;
    match answer? {
        Answer::Done => Ok(()),
        Answer::Busy => Err(Error::overloaded(
            "the voters are too busy to apply the change; try again",
        )),
        other => Err(Error::internal(format!(
            "unexpected response from the voters: {other:?}; this is a bug in Thane, please report \
             it"
        ))),
    }
}

/// Makes a voter the leader. A leader can only step down: another voter may be elected first, and
/// is then asked to step down in turn.
async fn lead(node: &Node, card: &Card, group: u32, member: &str) -> Result<(), Error> {
    let until = Instant::now() + TRANSFER_TIMEOUT;
    loop {
        let asked = ask(node, group, &Change::Lead(member.to_owned())).await;
        let voters = loop {
            let voters = status_of(node, card, group).await;
            if voters.iter().any(|voter| voter.state == VoterState::Leads) || Instant::now() > until
            {
                break voters;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        let Some(leader) = voters
            .iter()
            .find(|voter| voter.state == VoterState::Leads)
            .map(|it| it.member.as_str())
        else {
            return Err(Error::in_doubt(format!(
                "{member} did not become the leader, and there is currently no leader; see 'thane \
                 voters status'"
            )));
        };
        if leader == member {
            return Ok(());
        }
        let can_lead = voters
            .iter()
            .any(|voter| voter.member == member && voter.state == VoterState::Follows);
        if !can_lead || Instant::now() > until {
            let why = asked
                .err()
                .unwrap_or_else(|| Error::unavailable(format!("{member} was not elected")));
            let message = format!("the leader is {leader}, not {member}: {why}");
            return Err(why.with_message(message));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_leader_can_confirm_a_change() {
        let voters = |states: &[&str]| -> Vec<OrderVoter> {
            let voter = |(name, state): (char, &&str)| OrderVoter {
                member: name.into(),
                state: (*state).into(),
                ..OrderVoter::default()
            };
            ('a'..).zip(states).map(voter).collect()
        };
        for (states, is_added, is_removed) in [
            (&["leads", "follows"][..], true, false),
            (&["leads", "learns"], false, false),
            (&["leads"], false, true),
            (&["follows", "follows"], false, false),
            (&["follows"], false, false),
        ] {
            let outcome = |change| has_taken_effect(&change, &voters(states));
            assert_eq!(outcome(Change::Add("b".into())), is_added, "{states:?}");
            assert_eq!(
                outcome(Change::Remove("b".into())),
                is_removed,
                "{states:?}"
            );
        }
    }
}
