//! The voters: their state, and changes to them.

mod json;

use std::collections::BTreeMap;
use std::time::Duration;

use thane::access::{Kind, Need};
use thane::topics::authority::{Answer, Card, Change, Question, Voter, VoterStatus, service};
use thane::{Error, ErrorCode, ErrorKind, Node};
use thane_wire::rpc::{ChangeOrder, OrderStatus, OrderVoter};
use tokio::task::JoinSet;
use tokio::time::Instant;

pub(crate) use self::json::{MissingVoter, OrderDocument, Outlook};
use super::{Agent, Context, Operation, View};

/// Maximum time to wait for a voter's status.
const PATIENCE: Duration = Duration::from_secs(1);
/// Maximum time for a leadership transfer, including retries if a different voter wins the election.
const LEAD_PATIENCE: Duration = Duration::from_secs(10);
/// Explains why a voter that started with an empty disk cannot vote, when there is no majority to add it back.
const NEW_DISK: &str = "it restarted with an empty data directory and lost its vote";
/// The interval at which to poll for the current leader.
const LOOK: Duration = Duration::from_millis(100);

pub(super) async fn card(node: &Node) -> Result<Card, Error> {
    if let Some(card) = node.authority().await? {
        return Ok(card);
    }
    Err(match node.missing_authority().await {
        Some(why) => Error::unavailable(format!("total order is unavailable: {why}")),
        None => Error::disabled(
            "this cluster has no voters; to use this command, start three agents with -order-voters and -data-dir",
        ),
    })
}

impl Operation for OrderStatus {
    type Output = Vec<OrderVoter>;
    const VIEW: View = View::Topics;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::read(Kind::Operator, "")]
    }

    async fn run(self, cx: Context<'_>) -> Result<Self::Output, Error> {
        voters(cx.node()).await
    }
}

/// Collects the status that each voter of each group reports.
pub(super) async fn voters(node: &Node) -> Result<Vec<OrderVoter>, Error> {
    let card = card(node).await?;
    let mut groups = JoinSet::new();
    for group in 0..card.groups {
        let (node, card) = (node.clone(), card.clone());
        groups.spawn(async move { (group, status_of(&node, &card, group).await) });
    }
    let groups: BTreeMap<_, _> = groups.join_all().await.into_iter().collect();
    Ok(groups.into_values().flatten().collect())
}

/// Whether a voter is the leader and can reach a majority. A partitioned leader may not know yet that it has been
/// replaced.
fn leads(name: &str, status: &VoterStatus) -> bool {
    let votes = || status.voters.iter().filter(|it| it.has_vote);
    let reached = votes().filter(|it| it.is_reached).count();
    status.leader.as_deref() == Some(name) && status.problem.is_none() && reached > votes().count() / 2
}

async fn status_of(node: &Node, card: &Card, group: u32) -> Vec<OrderVoter> {
    let mut answers = JoinSet::new();
    for name in card.voters.clone() {
        let node = node.clone();
        answers.spawn(async move {
            let answer = node.call(&name, service(group), Question::Status.encode(), PATIENCE).await;
            let status = match answer.map(|answer| Answer::decode(&answer)) {
                Ok(Ok(Answer::Status(status))) => Some(*status),
                _ => None,
            };
            (name, status)
        });
    }
    let said: BTreeMap<String, Option<VoterStatus>> = answers.join_all().await.into_iter().collect();
    describe(group, &said)
}

/// Combines the voters' own reports with the leader's view of the others.
fn describe(group: u32, said: &BTreeMap<String, Option<VoterStatus>>) -> Vec<OrderVoter> {
    let known = said.iter().filter_map(|(name, status)| Some((name, status.as_ref()?)));
    let leader =
        known.clone().filter(|(name, status)| leads(name, status)).max_by_key(|(_, status)| status.term);
    // Without a leader, the voter with the longest log has the latest list of voters.
    let knows = known.filter(|(_, status)| !status.voters.is_empty()).max_by_key(|(_, it)| it.decided);
    let voters = match leader.or(knows) {
        Some((_, status)) => status.voters.clone(),
        None => {
            said.keys().map(|name| Voter { name: name.clone(), has_vote: true, ..Voter::default() }).collect()
        }
    };
    let has_lost_vote = |name: &str, status: &VoterStatus| {
        leader.is_none() && !status.voters.iter().any(|voter| voter.name == name && voter.has_vote)
    };
    let voter = |Voter { name, has_vote, is_reached, behind }: Voter| {
        let status = said.get(&name).and_then(Option::as_ref);
        let problem = match status {
            Some(VoterStatus { problem: Some(problem), .. }) => problem.clone(),
            Some(status) if has_vote && has_lost_vote(&name, status) => NEW_DISK.to_owned(),
            _ => String::new(),
        };
        let state = match status {
            _ if leader.is_some_and(|(leader, _)| *leader == name) => "leads",
            None if !is_reached => "unreachable",
            _ if !problem.is_empty() => "rests",
            _ if has_vote => "follows",
            _ => "learns",
        };
        let of = |number: fn(&VoterStatus) -> u64| status.map(number).unwrap_or_default();
        OrderVoter {
            group: group.into(),
            member: name,
            state: state.to_owned(),
            decided: of(|it| it.decided),
            behind: behind.map_or(-1, |entries| i64::try_from(entries).unwrap_or(i64::MAX)),
            sync: of(|it| it.sync.0),
            slowest: of(|it| it.sync.1),
            used: of(|it| it.disk.0),
            free: of(|it| it.disk.1),
            problem,
        }
    };
    voters.into_iter().map(voter).collect()
}

/// Adds or removes a voter, or transfers the leadership, in all groups.
#[derive(Debug)]
pub(crate) struct ChangeVoters(pub(crate) Change);

impl Operation for ChangeVoters {
    type Output = ();
    const VIEW: View = View::Topics;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::write(Kind::Operator, "")]
    }

    async fn run(self, cx: Context<'_>) -> Result<(), Error> {
        let node = cx.node();
        let card = card(node).await?;
        for group in 0..card.groups {
            match &self.0 {
                Change::Lead(member) => lead(node, &card, group, member).await?,
                change @ Change::Add(member) => {
                    if let Err(error) = ask(node, group, change).await {
                        return Err(explain_failed_add(node, member, error).await);
                    }
                }
                change @ Change::Remove(_) => ask(node, group, change).await?,
            }
        }
        Ok(())
    }
}

/// The RPC's form of [`ChangeVoters`].
impl Operation for ChangeOrder {
    type Output = ();
    const VIEW: View = View::Topics;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::write(Kind::Operator, "")]
    }

    async fn run(self, cx: Context<'_>) -> Result<(), Error> {
        let change = match self.change.as_str() {
            "add" => Change::Add(self.member),
            "remove" => Change::Remove(self.member),
            "lead" => Change::Lead(self.member),
            other => {
                return Err(Error::invalid(format!(
                    "unknown voter change {other:?}: expected add, remove or lead"
                )));
            }
        };
        ChangeVoters(change).run(cx).await
    }
}

/// The leader cannot distinguish an unresponsive member from a name that does not exist.
async fn explain_failed_add(node: &Node, name: &str, error: Error) -> Error {
    if error.kind() == ErrorKind::Unreachable
        && node.members().await.iter().all(|member| *member.name != *name)
    {
        Error::coded(ErrorCode::UnknownMember, error.message())
    } else {
        error
    }
}

async fn ask(node: &Node, group: u32, change: &Change) -> Result<(), Error> {
    let answer = node.ask_authority(group, &Question::Change(change.clone())).await;
    match answer? {
        Answer::Done => Ok(()),
        Answer::Busy => Err(Error::overloaded("the voters are too busy to apply the change; try again")),
        other => Err(Error::internal(format!(
            "unexpected response from the voters: {other:?}; this is a bug in Thane, please report it"
        ))),
    }
}

/// Makes a voter the leader. A leader can only step down: another voter may be elected first, and is then asked to
/// step down in turn.
async fn lead(node: &Node, card: &Card, group: u32, member: &str) -> Result<(), Error> {
    let until = Instant::now() + LEAD_PATIENCE;
    loop {
        let asked = ask(node, group, &Change::Lead(member.to_owned())).await;
        let voters = loop {
            let voters = status_of(node, card, group).await;
            if voters.iter().any(|voter| voter.state == "leads") || Instant::now() > until {
                break voters;
            }
            tokio::time::sleep(LOOK).await;
        };
        let Some(leader) = voters.iter().find(|voter| voter.state == "leads").map(|it| it.member.as_str())
        else {
            return Err(Error::in_doubt(format!(
                "{member} did not become the leader, and there is currently no leader; see 'thane order status'"
            )));
        };
        if leader == member {
            return Ok(());
        }
        let can_lead = voters.iter().any(|voter| voter.member == member && voter.state == "follows");
        if !can_lead || Instant::now() > until {
            let why = asked.err().unwrap_or_else(|| Error::unavailable(format!("{member} was not elected")));
            let message = format!("the leader is {leader}, not {member}: {why}");
            return Err(why.with_message(message));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(leader: &str, term: u64, reached: &[&str]) -> VoterStatus {
        let voter = |name: &str| Voter {
            name: name.to_owned(),
            has_vote: true,
            is_reached: reached.contains(&name),
            behind: None,
        };
        let voters = ["a", "b", "c"].map(voter).to_vec();
        VoterStatus { leader: Some(leader.to_owned()), term, voters, ..VoterStatus::default() }
    }

    #[test]
    fn a_leader_without_a_majority_does_not_lead() {
        let states = |said: [Option<VoterStatus>; 3]| {
            let said = ["a", "b", "c"].map(str::to_owned).into_iter().zip(said).collect();
            describe(0, &said).into_iter().map(|it| it.state).collect::<Vec<_>>()
        };
        let whole = Some(status("a", 1, &["a", "b", "c"]));
        assert_eq!(states([whole.clone(), whole.clone(), whole]), ["leads", "follows", "follows"]);
        assert_eq!(
            states([Some(status("a", 1, &["a"])), None, None]),
            ["follows", "unreachable", "unreachable"]
        );
        // The old leader was partitioned, and does not know about the new leader yet.
        let later = Some(status("b", 2, &["b", "c"]));
        assert_eq!(
            states([Some(status("a", 1, &["a"])), later.clone(), later]),
            ["follows", "leads", "follows"]
        );
        let empty = Some(VoterStatus::default());
        assert_eq!(
            states([Some(status("a", 1, &["a"])), empty.clone(), empty]),
            ["follows", "rests", "rests"]
        );
    }
}
