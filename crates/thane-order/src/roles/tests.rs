//! What a member can make a voter do: everything while identities are off, and only what its role
//! allows once they are required. The member itself runs with `optional`, so that none of its own
//! checks hold it back.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use tempfile::{TempDir, tempdir};
use thane::Node;
use thane::access::OperatorKey;
use thane::consistent::{Position, RestoreStep};
use thane::identity::{Grant, Mode};
use thane::topics::authority::{Answer, Change, Hints, service};
use thane_storage::DataDir;
use thane_test_support::wait_until_async;
use thane_wire::wire;

use super::*;
use crate::internal::{RunningVoter, start_voter};
use crate::types::{ANY_DISK, VoterRequest, VoterResponse};
use crate::{Raft, network};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The only voter, and one other member.
struct Pair {
    voter: Node,
    member: Node,
    _orders: [RunningVoter; 2],
    _directory: TempDir,
}

impl Pair {
    /// Identities are off if the member has no role.
    async fn start(role: Option<Role>) -> Self {
        let directory = tempdir().unwrap();
        let operator = OperatorKey::generate().unwrap();
        let start = async |name: &str, identity: Option<(Mode, Role)>| {
            let own = directory.path().join(name);
            let builder = Node::builder().name(name).bind("127.0.0.1:0").topics(true);
            let mut builder = builder.own_thread().storage(DataDir::open(&own).unwrap());
            if let Some((mode, role)) = identity {
                let token = operator
                    .join_token(&Grant::new(name, role).unwrap(), SystemTime::now())
                    .unwrap();
                builder = builder
                    .operator_keys([operator.public_key()])
                    .identity(mode, own.join("identity"));
                builder = builder.join_token(token);
            }
            let node = builder.start().await.unwrap();
            let order = start_voter(Raft::voters(["voter"]).data_dir(own), &node).unwrap();
            (node, order)
        };
        let (voter, first) = start("voter", role.map(|_| (Mode::Required, Role::Voter))).await;
        let (member, second) = start("member", role.map(|role| (Mode::Optional, role))).await;
        member.join(voter.local_addr()).await.unwrap();
        wait_until_async("the voter to lead", async || {
            voter.consistent_kv().await.is_ok() && member.authority().await.unwrap().is_some()
        })
        .await;
        voter
            .consistent_kv()
            .await
            .unwrap()
            .put("secret", "sesame")
            .await
            .unwrap();
        Self {
            voter,
            member,
            _orders: [first, second],
            _directory: directory,
        }
    }

    /// Returns whether the voter refuses a request because of the member's role.
    async fn refuses(&self, request: impl Into<Bytes>) -> bool {
        let response = self
            .member
            .call_service("voter", service(0), request, TIMEOUT)
            .await
            .unwrap();
        matches!(Answer::decode(&response), Ok(Answer::Refused(reason)) if reason.contains("requires the role"))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consistent_keys_need_the_role_locks() {
    for (role, is_refused) in [
        (None, false),
        (Some(Role::Locks), false),
        (Some(Role::Member), true),
    ] {
        let pair = Pair::start(role).await;
        let sender = thane::topics::Sender {
            member: "member".into(),
            life: 1,
        };
        for question in [
            Question::Follow {
                position: Position::default(),
                wait_ms: 0,
            },
            Question::Snapshot {
                revision: 0,
                offset: 0,
            },
            Question::Ends(vec![7, KEYS_TOPIC]),
            Question::Decide {
                sender,
                number: 1,
                is_again: false,
                items: Vec::new(),
            },
        ] {
            assert_eq!(
                pair.refuses(question.encode()).await,
                is_refused,
                "{role:?}: {question:?}"
            );
        }
        let restore = wire::encode(&RestoreStep::Part {
            id: 1,
            offset: 0,
            bytes: Bytes::new(),
        });
        assert_eq!(pair.refuses(restore).await, is_refused, "{role:?}");
        if !is_refused {
            let kv = pair.member.consistent_kv().await.unwrap();
            assert_eq!(kv.get_stale("secret").unwrap().value, "sesame");
            kv.put("secret", "changed").await.unwrap();
        }
        // Every role may publish to an ordered topic.
        pair.member
            .create_topic("ledger", [("order", "total")])
            .await
            .unwrap();
        assert_eq!(
            pair.member
                .topic("ledger")
                .publish("one")
                .await
                .unwrap()
                .first,
            1
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_cannot_move_the_fencing_tokens() {
    const CLAIMED: u64 = 1 << 51;
    for (role, moves) in [(None, true), (Some(Role::Member), false)] {
        let pair = Pair::start(role).await;
        assert!(
            !pair
                .refuses(
                    Hints {
                        highest_revision: CLAIMED,
                        ..Hints::default()
                    }
                    .after(&Question::Status)
                )
                .await
        );
        let written = pair
            .voter
            .consistent_kv()
            .await
            .unwrap()
            .put("key", "value")
            .await
            .unwrap();
        assert_eq!(written.modified > CLAIMED, moves, "{role:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_role_voter_can_change_the_voters_or_become_one() {
    for (role, is_refused) in [
        (None, false),
        (Some(Role::Voter), false),
        (Some(Role::Locks), true),
    ] {
        let pair = Pair::start(role).await;
        let invitation = VoterRequest::Hello {
            joins: true,
            groups: 1,
        }
        .encode(ANY_DISK);
        let response = pair
            .member
            .call_service("voter", network::service(0), invitation, TIMEOUT)
            .await
            .unwrap();
        assert_eq!(
            matches!(
                VoterResponse::decode(&response),
                Ok(VoterResponse::Failed(_))
            ),
            is_refused,
            "{role:?}"
        );

        let add = Question::Change(Change::Add("member".to_owned()));
        assert_eq!(pair.refuses(add.encode()).await, is_refused, "{role:?}");
        if is_refused {
            let error = pair
                .voter
                .ask_authority(0, &add)
                .await
                .unwrap_err()
                .to_string();
            assert!(error.contains("member has the role locks"), "{error}");
        }
        let Ok(Answer::Status(status)) = pair.voter.ask_authority(0, &Question::Status).await
        else {
            panic!()
        };
        assert_eq!(
            status.voters.iter().filter(|voter| voter.has_vote).count(),
            if is_refused { 1 } else { 2 }
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_poses_as_a_voter_is_never_asked() {
    for (role, is_asked) in [(None, true), (Some(Role::Locks), false)] {
        let pair = Pair::start(role).await;
        for service in [service(0), network::service(3)] {
            let mut calls = pair.member.answer_calls(service);
            tokio::spawn(async move { calls.next().await.unwrap().answer(Answer::Done.encode()) });
            let response = pair
                .voter
                .call_service("member", service, Question::Status.encode(), TIMEOUT)
                .await;
            assert_eq!(response.is_ok(), is_asked, "{role:?}: {response:?}");
        }
    }
}
