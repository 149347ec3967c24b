use bytes::Bytes;
use proptest::prelude::*;

use super::limits::{BYTES_MAX, LARGE_STEPS_MAX, STEPS_MAX, VALUE_BYTES_MAX};
use super::*;

const A: SessionId = id(1);
const B: SessionId = id(2);

const fn id(number: u8) -> SessionId {
    SessionId::from_bytes([number; 16])
}

/// A store that assigns revisions to commands.
#[derive(Default)]
struct Replica(ConsistentStore);

impl Replica {
    fn run(&mut self, command: &Command) -> Applied {
        let revision = self.0.revision() + 1;
        self.0.apply(revision, 1000 * revision, command)
    }

    fn step(&mut self, step: Step) -> Result<Vec<Pair>, Why> {
        match self.run(&Command::Transact(vec![step])).outcome {
            Outcome::Done(pairs) => Ok(pairs),
            Outcome::Refused(refusals) => Err(refusals[0].why),
        }
    }

    fn open(&mut self, id: SessionId, on_end: OnEnd, lock_delay_ms: u64) {
        let session = Session {
            lease_ms: 10_000,
            on_end,
            lock_delay_ms,
            ..Session::default()
        };
        assert!(matches!(
            self.run(&Command::Open { id, session }).outcome,
            Outcome::Done(_)
        ));
    }
}

fn put(key: &str, value: &str, expects: Option<u64>) -> Step {
    Step::Put {
        key: key.into(),
        value: Bytes::copy_from_slice(value.as_bytes()),
        flags: 0,
        expects,
    }
}

fn acquire(key: &str, session: SessionId) -> Step {
    Step::Acquire {
        key: key.into(),
        value: "holder".into(),
        flags: 0,
        session,
    }
}

fn release(key: &str, session: SessionId) -> Step {
    Step::Release {
        key: key.into(),
        value: "".into(),
        flags: 0,
        session,
    }
}

#[test]
fn a_lock_has_one_holder_and_fences_only_rise() {
    let mut replica = Replica::default();
    replica.open(A, OnEnd::Release, 0);
    replica.open(B, OnEnd::Release, 0);
    let fence = |pairs: Vec<Pair>| pairs[0].holder.unwrap().fence;
    let first = fence(replica.step(acquire("lock", A)).unwrap());
    assert_eq!(replica.step(acquire("lock", B)), Err(Why::Held));
    assert_eq!(replica.step(release("lock", B)), Err(Why::NotHeld));
    assert_eq!(
        fence(replica.step(acquire("lock", A)).unwrap()),
        first,
        "the session already holds the lock"
    );
    assert_eq!(
        replica.step(acquire("other", id(3))),
        Err(Why::NoSession(id(3)))
    );
    replica.step(release("lock", A)).unwrap();
    let second = fence(replica.step(acquire("lock", B)).unwrap());
    assert!(second > first, "{second}");
    assert_eq!(
        replica.0.locks_of(B).map(|it| &**it).collect::<Vec<_>>(),
        ["lock"]
    );
    assert_eq!(replica.0.locks_of(A).count(), 0);
}

#[test]
fn ending_a_session_releases_its_locks_after_a_delay() {
    for (on_end, is_there) in [(OnEnd::Release, true), (OnEnd::Delete, false)] {
        let mut replica = Replica::default();
        replica.open(A, on_end, 15_000);
        replica.open(B, OnEnd::Release, 0);
        replica.step(acquire("lock", A)).unwrap();
        let ended = replica.run(&Command::End(A));
        assert_eq!(
            (ended.changed, ended.has_new_sessions),
            (vec!["lock".into()], true)
        );
        assert_eq!(
            replica.0.get("lock").map(|it| it.holder),
            is_there.then_some(None)
        );
        assert_eq!(replica.step(acquire("lock", B)), Err(Why::Delayed));
        let since = replica.0.delays().next().unwrap().1.since;
        replica.run(&Command::EndDelay {
            key: "lock".into(),
            since: since - 1,
        });
        assert_eq!(
            replica.step(acquire("lock", B)),
            Err(Why::Delayed),
            "the command refers to an earlier delay"
        );
        assert_eq!(
            replica
                .run(&Command::EndDelay {
                    key: "lock".into(),
                    since
                })
                .changed
                .len(),
            1
        );
        assert!(replica.step(acquire("lock", B)).is_ok());
    }
}

#[test]
fn a_session_that_was_renewed_does_not_expire() {
    let mut replica = Replica::default();
    replica.open(A, OnEnd::Release, 0);
    let renewed = replica.0.session(A).unwrap().renewed;
    replica.run(&Command::Renew(A));
    replica.run(&Command::Expire {
        session: A,
        renewed,
    });
    let renewed = replica
        .0
        .session(A)
        .expect("the session was renewed")
        .renewed;
    replica.run(&Command::Expire {
        session: A,
        renewed,
    });
    assert_eq!(replica.0.session(A), None);
    assert_eq!(
        replica.run(&Command::Renew(A)).outcome,
        Outcome::Refused(vec![Refusal {
            step: 0,
            why: Why::NoSession(A)
        }])
    );
}

#[test]
fn compare_and_set_takes_the_revision_of_the_last_change() {
    let mut replica = Replica::default();
    let first = replica.step(put("a", "1", Some(0))).unwrap()[0].modified;
    assert_eq!(replica.step(put("a", "2", Some(0))), Err(Why::Changed));
    assert_eq!(
        replica.step(put("b", "2", Some(first))),
        Err(Why::Changed),
        "there is no such key"
    );
    let second = replica.step(put("a", "2", Some(first))).unwrap()[0].clone();
    assert_eq!(
        (second.created, &replica.0.get("a").unwrap().value[..]),
        (first, &b"2"[..])
    );
    let delete = |expects| Step::Delete {
        key: "a".into(),
        expects: Some(expects),
    };
    assert_eq!(replica.step(delete(first)), Err(Why::Changed));
    assert!(replica.step(delete(second.modified)).is_ok());
    assert!(
        replica.step(delete(first)).is_ok(),
        "the session has already ended"
    );
}

#[test]
fn a_transaction_does_everything_or_nothing() {
    let mut replica = Replica::default();
    replica.open(A, OnEnd::Release, 0);
    for key in ["t/1", "t/2", "u"] {
        replica.step(put(key, "before", None)).unwrap();
    }
    replica.step(acquire("t/2", A)).unwrap();
    let before = replica.0.clone();
    let steps = vec![
        put("t/1", "after", None),
        Step::DeleteTree("t/".into()),
        put("new", "x", None),
        acquire("new", A),
        Step::Get("none".into()),
        Step::Check {
            key: "u".into(),
            is: Check::Missing,
        },
    ];
    let Outcome::Refused(refusals) = replica.run(&Command::Transact(steps.clone())).outcome else {
        panic!("one of its steps must fail")
    };
    let refused: Vec<_> = refusals
        .iter()
        .map(|refusal| (refusal.step, refusal.why))
        .collect();
    assert_eq!(refused, [(4, Why::Missing), (5, Why::Exists)]);
    assert_eq!(
        ConsistentStore {
            revision: before.revision,
            ..replica.0.clone()
        },
        before
    );
    let applied = replica.run(&Command::Transact(steps[..4].to_vec()));
    assert_eq!(applied.changed, ["new", "t/1", "t/2"].map(Arc::from));
    assert_eq!(
        replica.0.locks_of(A).map(|it| &**it).collect::<Vec<_>>(),
        ["new"]
    );
    assert_eq!(
        replica
            .0
            .list("", None)
            .map(|it| &*it.key)
            .collect::<Vec<_>>(),
        ["new", "u"]
    );
}

#[test]
fn what_exceeds_a_limit_is_refused_and_locks_can_still_be_given_up() {
    let mut replica = Replica::default();
    replica.open(A, OnEnd::Release, 0);
    replica.step(acquire("lock", A)).unwrap();
    let long = "x".repeat(VALUE_BYTES_MAX);
    for key in [String::new(), "k".repeat(limits::KEY_BYTES_MAX + 1)] {
        assert_eq!(replica.step(put(&key, "", None)), Err(Why::Invalid));
    }
    assert_eq!(
        replica.step(put("a", &format!("{long}x"), None)),
        Err(Why::Invalid)
    );
    let many = vec![Step::GetTree("".into()); LARGE_STEPS_MAX + 1];
    assert!(matches!(
        replica.run(&Command::Transact(many)).outcome,
        Outcome::Refused(_)
    ));
    let filled = (0..1000)
        .take_while(|index| replica.step(put(&index.to_string(), &long, None)).is_ok())
        .count();
    assert_eq!(
        filled,
        BYTES_MAX / (VALUE_BYTES_MAX + limits::PAIR_COST + 3)
    );
    assert_eq!(replica.step(put("one more", &long, None)), Err(Why::Full));
    assert!(replica.step(release("lock", A)).is_ok());
    replica.step(Step::DeleteTree("".into())).unwrap();
    assert_eq!((replica.0.len(), replica.0.bytes()), (0, 0));
}

#[test]
fn a_large_transaction_is_applied_only_after_a_leader_has_admitted_it() {
    for (steps, is_admitted, keys) in [
        (STEPS_MAX, false, STEPS_MAX),
        (STEPS_MAX + 1, false, 0),
        (STEPS_MAX + 1, true, STEPS_MAX + 1),
        (LARGE_STEPS_MAX, true, LARGE_STEPS_MAX),
        (LARGE_STEPS_MAX + 1, true, 0),
    ] {
        let mut command = Command::Transact(
            (0..steps)
                .map(|key| put(&key.to_string(), "", None))
                .collect(),
        )
        .encode();
        assert_eq!(Command::needs_admission(&command), steps > STEPS_MAX);
        if is_admitted {
            Command::admit(&mut command);
        }
        let mut store = ConsistentStore::default();
        store.apply_encoded(1, 0, &command);
        assert_eq!(store.len(), keys, "{steps} steps, admitted: {is_admitted}");
    }
}

#[test]
fn the_first_encoding_of_an_admitted_transaction_is_still_read() {
    let encoded = [&b"\x08\xdc\x00\x41"[..], &b"\x06\xa1k".repeat(65)]
        .concat()
        .into();
    assert_eq!(
        Command::decode(&encoded),
        Ok(Command::Transact(vec![Step::Get("k".into()); 65]))
    );
}

#[test]
fn a_cluster_with_short_revisions_never_reaches_a_long_one() {
    let mut store = ConsistentStore::default();
    store.apply(1, 0, &Command::Lead { epoch: 1 });
    assert!(store.skips(limits::LONG_REVISION_MIN + 5) && !store.skips(5));
    store.apply(limits::LONG_REVISION_MIN, 0, &Command::Lead { epoch: 2 });
    assert!(!store.skips(limits::LONG_REVISION_MIN + 5));
}

fn any_step() -> impl Strategy<Value = Step> {
    let key = prop_oneof!["a", "b", "b/1", "b/2"].prop_map(Arc::<str>::from);
    let session = (1_u8..4).prop_map(id);
    let expects = proptest::option::of(0_u64..30);
    (0..9, key, session, expects, any::<[u8; 2]>()).prop_map(
        |(kind, key, session, expects, value)| {
            let (value, flags) = (Bytes::copy_from_slice(&value), u64::from(value[0]));
            match kind {
                0 | 1 => Step::Put {
                    key,
                    value,
                    flags,
                    expects: expects.filter(|_| kind == 1),
                },
                2 | 3 => Step::Acquire {
                    key,
                    value,
                    flags,
                    session,
                },
                4 => Step::Release {
                    key,
                    value,
                    flags,
                    session,
                },
                5 => Step::Delete { key, expects },
                6 => Step::DeleteTree(key),
                7 => Step::GetTree(key),
                _ => Step::Check {
                    key,
                    is: Check::HeldBy(session),
                },
            }
        },
    )
}

fn any_command() -> impl Strategy<Value = Command> {
    let steps = proptest::collection::vec(any_step(), 1..4);
    (0..12, (1_u8..4).prop_map(id), steps, 0_u64..30).prop_map(|(kind, id, steps, revision)| {
        match kind {
            0 => Command::Lead { epoch: revision },
            1 | 2 => {
                let on_end = if revision % 2 == 0 {
                    OnEnd::Release
                } else {
                    OnEnd::Delete
                };
                let session = Session {
                    on_end,
                    lock_delay_ms: 100 * (revision % 3),
                    ..Session::default()
                };
                Command::Open { id, session }
            }
            3 => Command::Renew(id),
            4 => Command::End(id),
            5 => Command::Expire {
                session: id,
                renewed: revision,
            },
            6 => Command::EndDelay {
                key: "a".into(),
                since: revision,
            },
            _ => Command::Transact(steps),
        }
    })
}

proptest! {
    /// All replicas agree, including one that started from a snapshot, and their derived fields
    /// match their pairs.
    #[test]
    fn replicas_agree(commands in proptest::collection::vec(any_command(), 1..40), at in 0_usize..40) {
        let mut replica = Replica::default();
        let mut other = Replica::default();
        for (number, command) in commands.iter().enumerate() {
            if number == at {
                other.0 = ConsistentStore::decode(&replica.0.encode()).unwrap();
            }
            prop_assert!(Command::decode(&command.encode()).as_ref() == Ok(command), "{command:?}");
            let before = replica.0.clone();
            let applied = replica.run(command);
            prop_assert_eq!(&applied, &other.run(command));
            if matches!(applied.outcome, Outcome::Refused(_)) {
                prop_assert_eq!(&ConsistentStore { revision: before.revision, ..replica.0.clone() }, &before);
            }
            let mut differing: Vec<Arc<str>> = Vec::new();
            for pair in before.list("", None).chain(replica.0.list("", None)) {
                if before.get(&pair.key) != replica.0.get(&pair.key) {
                    differing.push(Arc::clone(&pair.key));
                }
            }
            prop_assert!(differing.iter().all(|key| applied.changed.contains(key)), "{differing:?} {applied:?}");
        }
        prop_assert_eq!(&replica.0, &other.0);
        prop_assert_eq!(&ConsistentStore::decode(&replica.0.encode()).unwrap(), &replica.0);
        prop_assert_eq!(replica.0.bytes(), replica.0.list("", None).map(Pair::bytes).sum::<usize>());
    }

    #[test]
    fn any_bytes_are_read_or_refused(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        if let Ok(store) = ConsistentStore::decode(&bytes) {
            prop_assert_eq!(ConsistentStore::decode(&store.encode()), Ok(store));
        }
        if let Ok(command) = Command::decode(&bytes.into()) {
            let mut replica = Replica::default();
            replica.run(&command);
            prop_assert_eq!(Command::decode(&command.encode()), Ok(command));
        }
    }
}

#[test]
fn ids_of_sessions_are_written_as_uuids() {
    let id: SessionId = "0b7d19a4-5c2e-4f43-9a6f-2F8F3C1F4F0D".parse().unwrap();
    assert_eq!(id.to_string(), "0b7d19a4-5c2e-4f43-9a6f-2f8f3c1f4f0d");
    for text in [
        "",
        "x",
        "0b7d19a45c2e4f439a6f2f8f3c1f4f0d",
        "0b7d19a4-5c2e-4f43-9a6f-2f8f3c1f4f0ä",
    ] {
        assert!(text.parse::<SessionId>().is_err(), "{text}");
    }
}
