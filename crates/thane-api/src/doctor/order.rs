//! Checks of the voters.

use std::collections::BTreeMap;

use thane::voters::quorum::{NEW_DISK, Outlook, TOO_SLOW, is_unreached_leader};
use thane::{CollectExt, SortExt};
use thane_wire::rpc::{Member, MemberStatus, OrderVoter, VoterState};

use super::finding::Finding;
use super::view::View;
use crate::documents::order::free_space;
use thane::topics::authority::{LOST_LOG, REVERTED_DISK};

/// Maximum acceptable disk write latency in microseconds. A slower disk delays all publishers.
const SLOW: u64 = 50_000;
/// The same for the slowest write, which may still be running.
const STALLED: u64 = 2_000_000;
/// Maximum acceptable lag in entries. A voter that is further behind needs a while to catch up.
const BEHIND: i64 = 1000;
/// Minimum free disk space. With less, a voter may soon have to stop participating.
const FREE_MIN: u64 = 1 << 30;

const RESTORE_QUORUM: &str = "If the other voters are running, check the firewalls between this host \
     and theirs, and run 'thane doctor' on one of them. Otherwise, restart them with their \
     -data-dir. Voters cannot be added or removed without a quorum. If the others are permanently \
     lost, recover from one remaining voter: see 'thane voters recover -h'.";
/// The voters may be healthy, so this must not suggest a recovery.
const NO_VOTER_REACHED: &str = "This agent reaches none of the voters, so its own line may be down \
     or full. Check that and the firewalls first. Then run 'thane doctor' on a voter, or restart \
     the voters with their -data-dir if they are down.";

/// Reports problems with the voters, if the cluster has any.
pub(super) fn check(voters: &[OrderVoter], members: &[Member]) -> Vec<Finding> {
    let outlook = Outlook::of(voters);
    let mut findings = Vec::new();
    // Groups have the same voters, so a problem in several groups is reported once.
    let mut worst_last: Vec<_> = voters.iter().collect();
    worst_last.sort_indirect_by_key(|voter| {
        (
            voter.state == VoterState::Unreachable,
            !voter.problem.is_empty(),
        )
    });
    let by_name = worst_last
        .into_iter()
        .map(|voter| (voter.member.as_str(), voter))
        .collect_map();
    if let Some(voter) = voters.first()
        && voters.iter().all(|it| it.problem.starts_with(LOST_LOG))
    {
        // Each voter's advice names that voter, but only one of them may be recovered.
        return vec![Finding::error(
            "order-stopped",
            "order",
            &voter.problem,
            "Follow these steps on one voter, add the others with 'thane voters add', and restore \
             a backup.",
        )];
    }
    match outlook {
        Outlook { works: true, .. } | Outlook { voters: 0, .. } => {}
        Outlook { there, needed, .. } if there >= needed => findings.push(Finding::error(
            "order-stopped",
            "order",
            "there is no leader, so locks, consistent keys and topics with order=total are \
             unavailable",
            "A quorum of voters is available and should elect a leader within seconds, so check \
             again. If this agent cannot reach a voter, that voter may be the leader: run 'thane \
             doctor' on another agent. Otherwise, check the voters' logs.",
        )),
        Outlook { there, needed, .. } => findings.push(Finding::error(
            "order-stopped",
            "order",
            format!(
                "no quorum ({there} of the {needed} required voters available), so locks, \
                 consistent keys and topics with order=total are unavailable"
            ),
            if there == 0 {
                NO_VOTER_REACHED
            } else {
                RESTORE_QUORUM
            },
        )),
    }
    let votes = by_name
        .values()
        .filter(|voter| voter.state != VoterState::Learns)
        .count();
    if votes > 0 && votes.is_multiple_of(2) {
        findings.push(Finding::warning(
            "order-even",
            "order",
            format!(
                "{votes} voters tolerate no more failures than {} would",
                votes - 1
            ),
            "Use an odd number of voters: add one with 'thane voters add', or remove one with \
             'thane voters remove'.",
        ));
    }
    for (name, voter) in &by_name {
        let is_alive = members
            .iter()
            .any(|it| it.name == *name && it.status == MemberStatus::Alive);
        findings.extend(one(name, voter, &outlook, is_alive));
    }
    findings.extend(together(&by_name, members));
    findings
}

/// Reports the problems that the agent itself has noticed with the voters' startup.
pub(super) fn beginnings(own: &View) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Some(missing) = &own.diagnosis.order.missing {
        findings.push(Finding::error(
            "order-not-begun",
            "order",
            format!(
                "locks, consistent keys and topics with order=total are unavailable: {missing}"
            ),
            if super::identity::is_required(own) {
                "Start each voter with its file from 'thane init', or with a join token that has \
                 -role=voter. If all are running, see the agent's log for why it cannot join them: \
                 their names may not resolve. If a name is wrong, set the same -voters on all \
                 agents and restart them."
            } else {
                "Start the missing voters. If a name is wrong, set the same -voters on all agents \
                 and restart them."
            },
        ));
    }
    for member in &own.diagnosis.obsolete_logs {
        findings.push(Finding::warning(
            "order-obsolete-log",
            member,
            "has an obsolete Raft log, because the voters were recovered without it",
            "Stop its agent, delete order.redb from its data directory, and start it. To make it \
             a voter again, then run 'thane voters add'.",
        ));
    }
    let losers: Vec<_> = own
        .diagnosis
        .lost_writes
        .iter()
        .map(String::as_str)
        .collect();
    if !losers.is_empty() {
        findings.push(Finding::error(
            "order-write-lost",
            losers.join(", "),
            "continued without a write that the voters had acknowledged, because disks were \
             reverted to older copies",
            "Check the consistent keys, locks and totally ordered topics that were written since \
             those copies were made. Members with a full replica have saved their keys in replaced/ \
             in their data directories. This finding ends after a day.",
        ));
    }
    findings
}

fn one(name: &str, voter: &OrderVoter, outlook: &Outlook, is_alive: bool) -> Vec<Finding> {
    let OrderVoter {
        state,
        behind,
        slowest,
        sync,
        free,
        problem,
        ..
    } = voter;
    let warning =
        |kind: &'static str, what: String, remedy: &str| Finding::warning(kind, name, what, remedy);
    let mut findings = Vec::new();
    match VoterState::from_name(state) {
        _ if is_unreached_leader(voter) => findings.push(warning(
            "order-link",
            "is the leader, but this agent cannot reach it, so another voter relays this agent's \
             writes".to_owned(),
            "Every member must be able to open TCP connections to the gossip port of every voter. \
             Check the firewalls and routes from this host to the leader. A voter does not report \
             itself as ready until this is fixed.",
        )),
        Some(VoterState::Unreachable) if problem == TOO_SLOW => findings.push(warning(
            "order-link",
            format!("is a voter, and {problem}, so the cluster tolerates fewer failures"),
            "Do not stop another voter until it has caught up. If this lasts, its link is too slow \
             for the rate of writes: write less, or move the voter to a faster link.",
        )),
        Some(VoterState::Follows | VoterState::Unreachable) if !problem.is_empty() => findings.push(warning(
            "order-link",
            format!("is a voter, and {problem}, so the cluster tolerates fewer failures"),
            "Every voter must be able to open TCP connections to the gossip port of every other \
             voter. Check the firewalls and routes between these hosts, in both directions. If \
             they are open, see the leader's log.",
        )),
        Some(VoterState::Unreachable) => findings.push(warning(
            "order-voter",
            "is a voter, but cannot be reached".to_owned(),
            if is_alive {
                "It is still listed as alive, so it may be loading its log. If this lasts, look \
                 for a failed disk in 'thane history'. Then check the firewalls and the speed of \
                 the link between this host and the voter, in both directions."
            } else if outlook.works {
                // Only a majority can change the voters.
                "Restart its agent, or repair its network. If the host is permanently gone, add \
                 another voter with 'thane voters add', and then remove this one with 'thane \
                 voters remove'."
            } else {
                "Restart its agent, or repair its network."
            },
        )),
        Some(VoterState::Rests) => findings.push(warning(
            "order-voter",
            format!("is a voter, but is not participating: {problem}"),
            if (problem == NEW_DISK || problem == REVERTED_DISK) && outlook.works {
                "It copies the log and regains its vote automatically. Do not stop another voter \
                 until then."
            } else if problem == NEW_DISK || problem == REVERTED_DISK {
                "Only a quorum of the other voters can re-add it, so restart any that are down. If \
                 too few have their disks, recover from one of those: see 'thane voters recover \
                 -h'."
            } else if problem.starts_with(LOST_LOG) {
                "Check the other voters first, because one of them may still have the log."
            } else {
                "Fix the reported problem. If its disk is full, free some space. The voter retries \
                 every ten seconds."
            },
        )),
        _ => {}
    }
    if *sync > SLOW || *slowest > STALLED {
        findings.push(warning(
            "order-disk-slow",
            format!(
                "disk writes take {} ms, and up to {} ms at worst",
                sync / 1000,
                slowest / 1000
            ),
            "Every write waits for the disks of a quorum. Give the voters fast disks, and keep \
             other write-heavy workloads off them.",
        ));
    }
    if *behind > BEHIND {
        findings.push(warning(
            "order-behind",
            format!("is {behind} entries behind the other voters"),
            "It will catch up automatically, unless its disk or network is too slow for the write \
             rate.",
        ));
    }
    if free_space(voter).is_some_and(|free| free < FREE_MIN) {
        findings.push(warning(
            "order-disk-full",
            format!(
                "has only {} MiB free on the disk that holds its -data-dir",
                free >> 20
            ),
            "Keep at least 1 GiB free. A voter with a full disk stops participating.",
        ));
    }
    findings
}

/// Reports voters that share a machine, and so would fail together.
fn together(voters: &BTreeMap<&str, &OrderVoter>, members: &[Member]) -> Option<Finding> {
    let mut machines: BTreeMap<&[u8], Vec<&str>> = BTreeMap::new();
    for member in members
        .iter()
        .filter(|member| voters.contains_key(member.name.as_str()))
    {
        machines
            .entry(member.addr.as_deref()?)
            .or_default()
            .push(&member.name);
    }
    let names = machines.values().find(|names| names.len() > 1)?;
    Some(Finding::warning(
        "order-one-machine",
        names.join(", "),
        "are voters on the same host, so they would fail together",
        "Run voters on separate hosts, ideally in separate racks. Move them with 'thane voters \
         add' and 'thane voters remove'.",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voter(member: &str, state: &str) -> OrderVoter {
        OrderVoter {
            member: member.into(),
            state: state.into(),
            ..OrderVoter::default()
        }
    }

    #[test]
    fn a_lost_log_gets_one_recovery_command_once_all_voters_confirm_it() {
        let mut voters = ["a", "b", "c"].map(|name| OrderVoter {
            problem: format!("{LOST_LOG}. Recover with -node={name}"),
            ..voter(name, "rests")
        });
        let findings = check(&voters, &[]);
        assert_eq!(findings.len(), 1, "{findings:?}");
        assert_eq!(findings[0].kind, "order-stopped");
        assert!(findings[0].what.ends_with("-node=a"), "{findings:?}");

        voters[2] = voter("c", "unreachable");
        let findings = check(&voters, &[]);
        assert!(
            findings[1].remedy.contains("may still have the log"),
            "{findings:?}"
        );
    }

    #[test]
    fn an_agent_that_reaches_no_voter_suspects_its_line_instead_of_advising_a_recovery() {
        let voters = ["a", "b", "c"].map(|name| voter(name, "unreachable"));
        let findings = check(&voters, &[]);
        assert!(findings[0].remedy.contains("its own line"), "{findings:?}");
        let advises_recovery = |finding: &Finding| finding.remedy.contains("recover");
        assert!(!findings.iter().any(advises_recovery), "{findings:?}");
    }

    #[test]
    fn each_fault_of_the_voters_is_found() {
        let document: &str = include_str!("../../../../docs/reference/json.md");
        let good: [OrderVoter; 3] = [
            voter("a", "leads"),
            voter("b", "follows"),
            voter("c", "follows"),
        ];
        let kinds = |voters: &[OrderVoter], members: &[Member]| {
            let findings: Vec<Finding> = check(voters, members);
            assert!(
                findings
                    .iter()
                    .all(|finding: &Finding| document.contains(&format!("`{}`", finding.kind))),
                "{findings:?}"
            );
            findings
                .iter()
                .map(|it: &Finding| it.kind)
                .collect::<Vec<&str>>()
        };
        let member = |name: &str, last: u8| Member {
            name: name.into(),
            addr: Some(vec![10, 0, 0, last]),
            ..Member::default()
        };
        assert_eq!(
            kinds(&good, &[member("a", 1), member("b", 2), member("d", 2)]),
            [""; 0]
        );
        assert_eq!(kinds(&[], &[]), [""; 0]);
        assert_eq!(
            kinds(&good, &[member("a", 1), member("b", 1)]),
            ["order-one-machine"]
        );
        assert_eq!(kinds(&good[..2], &[]), ["order-even"]);
        assert_eq!(kinds(&good[1..], &[]), ["order-stopped", "order-even"]);
        let alone = [
            voter("a", "leads"),
            voter("b", "unreachable"),
            voter("c", "unreachable"),
        ];
        assert_eq!(
            kinds(&alone, &[]),
            ["order-stopped", "order-voter", "order-voter"]
        );
        assert!(
            check(&alone, &[])
                .iter()
                .all(|finding| !finding.remedy.contains("thane voters remove")),
            "that fails"
        );
        let cut = [good[0].clone(), good[1].clone(), voter("c", "unreachable")];
        let alive = Member {
            status: MemberStatus::Alive.into(),
            ..member("c", 3)
        };
        let unreached = OrderVoter {
            behind: -1,
            ..good[0].clone()
        };
        assert_eq!(
            kinds(&[unreached, good[1].clone(), good[2].clone()], &[]),
            ["order-link"]
        );
        assert!(check(&cut, &[alive])[0].remedy.contains("firewalls"));
        for (bad, kind) in [
            (voter("c", "unreachable"), "order-voter"),
            (voter("c", "rests"), "order-voter"),
            (
                OrderVoter {
                    problem: "it has no working connection to b".into(),
                    ..good[2].clone()
                },
                "order-link",
            ),
            (
                OrderVoter {
                    sync: 60_000,
                    ..good[2].clone()
                },
                "order-disk-slow",
            ),
            (
                OrderVoter {
                    slowest: 9_000_000,
                    ..good[2].clone()
                },
                "order-disk-slow",
            ),
            (
                OrderVoter {
                    behind: 2000,
                    ..good[2].clone()
                },
                "order-behind",
            ),
            (
                OrderVoter {
                    used: 1 << 20,
                    free: 0,
                    ..good[2].clone()
                },
                "order-disk-full",
            ),
            (
                OrderVoter {
                    free: 1 << 20,
                    ..good[2].clone()
                },
                "order-disk-full",
            ),
        ] {
            assert_eq!(kinds(&[good[0].clone(), good[1].clone(), bad], &[]), [kind]);
        }
    }
}
