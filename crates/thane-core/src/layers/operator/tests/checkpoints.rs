use std::collections::BTreeSet;

use super::*;
use crate::trust::bodies::{PolicyBody, TokenBody};
use crate::trust::checkpoint::{Plan, Scope};
use crate::trust::credential::JoinToken;
use crate::trust::directory::Bans;
use crate::trust::grant::{
    Admitted, Grant, Role, close_token_in_parts, close_token_keeping_messages, revoke_member,
};

/// Returns the serial of a day, counted from one in 2024.
fn day(number: u64) -> u64 {
    (20_000 + number) * 24 * 3600 * 1000
}

fn token(name: &str, made: u64, expires: Option<u64>) -> Record {
    let body = TokenBody {
        name: name.to_owned(),
        policies: Vec::new(),
        expires: expires.map(day),
    };
    key(1)
        .sign(
            kind::TOKEN,
            name.as_bytes(),
            day(made),
            &wire::encode(&body),
        )
        .unwrap()
}

fn revocation(name: &str, made: u64) -> Record {
    record(1, kind::REVOKED_TOKEN, name, day(made))
}

fn policy(name: &str, made: u64, rules: Option<&'static str>) -> Record {
    let body = wire::encode(&PolicyBody {
        rules: rules.map(Bytes::from),
    });
    key(1)
        .sign(kind::POLICY, name.as_bytes(), day(made), &body)
        .unwrap()
}

/// Returns enough records to show that their replica was in the cluster on this day.
fn activity(on: u64) -> Vec<Record> {
    let signer = key(1);
    (0..65u8)
        .map(|id| signer.sign("activity", &[id], day(on), b"").unwrap())
        .collect()
}

/// Returns a replica that was last in the cluster on this day.
fn replica(last_day: u64, records: &[Record]) -> View {
    view_of(
        activity(last_day)
            .into_iter()
            .chain(records.iter().cloned()),
    )
}

fn sign(view: &View, scope: Scope<'_>, cutoff: u64) -> Vec<Record> {
    let (keys, records) = view.keys_and_records();
    Plan::new(&keys, &records, scope, day(cutoff))
        .sign(&key(1))
        .unwrap()
}

fn merge(view: &View, records: &[Record]) {
    for record in records {
        view.write().merge(record, Source::Peer);
    }
}

/// Signs checkpoints at a replica, and applies them there.
fn checkpoint(view: &View, scope: Scope<'_>, cutoff: u64) -> Vec<Record> {
    let records = sign(view, scope, cutoff);
    merge(view, &records);
    records
}

/// Applies checkpoints about tokens and policies as Thane 0.1.1 signed them: only the listed
/// records stay.
fn checkpoint_by_list(view: &View, horizon: u64, staying: &[Record]) -> Vec<Record> {
    let sha256 = thane_wire::crypto::sha256::<32>;
    let entries = staying
        .iter()
        .map(|it| [&sha256(it.id()).as_ref()[..16], &it.serial().to_be_bytes()].concat());
    let kept = entries
        .collect::<BTreeSet<_>>()
        .into_iter()
        .flatten()
        .collect::<Bytes>();
    let head = wire::encode(&((1u32, day(horizon)), view.keys_and_records().0));
    let body = [head, wire::encode(&(kept, Bytes::new()))].concat();
    let id = |part: u8| [&[part], &sha256(&body).as_ref()[..16]].concat();
    let records: Vec<_> = (0..=8)
        .map(|part| {
            key(1)
                .sign(kind::CHECKPOINT, &id(part), day(horizon), &body)
                .unwrap()
        })
        .collect();
    merge(view, &records);
    records
}

/// Returns the record with the latest expiry of the versions that it replaces.
fn replacing(record: &Record, body: &[u8], until: u64) -> Record {
    let body = [body, &wire::encode(&day(until))].concat();
    key(1)
        .sign(record.kind(), record.id(), record.serial(), &body)
        .unwrap()
}

/// Returns the records other than activity and checkpoints.
fn held(view: &View) -> Vec<Record> {
    let records = view.keys_and_records().1.into_iter();
    records
        .filter(|record| !["activity", kind::CHECKPOINT].contains(&record.kind()))
        .collect()
}

#[test]
fn a_checkpoint_forgets_only_expired_tokens_and_rejects_nothing_else() {
    let name = wire::encode(&"name".to_owned());
    let shortened = token("c", 2, Some(3));
    let staying = [
        policy("q", 2, None),
        token("a", 1, Some(11)),
        revocation("b", 2),
        replacing(&shortened, shortened.body(), 50),
        replacing(&revocation("d", 2), &name, 50),
    ];
    let dead = [
        token("e", 2, Some(9)),
        replacing(&revocation("f", 2), &name, 9),
    ];
    let view = replica(20, &[&staying[..], &dead].concat());
    assert_eq!(checkpoint(&view, Scope::Policies, 10), []);
    let first = checkpoint(&view, Scope::Tokens, 10);
    assert_eq!(held(&view), staying);
    for (record, expected) in [
        (token("f", 1, Some(9)), Merged::Forgotten),
        (policy("q", 1, Some("")), Merged::Outdated),
        (token("b", 1, None), Merged::Outdated),
        (token("c", 1, Some(50)), Merged::Outdated),
        (token("from another site", 1, None), Merged::New),
        (token("also unseen", 1, Some(11)), Merged::New),
        (policy("unseen", 1, Some("")), Merged::New),
    ] {
        assert_eq!(view.write().submit(&record), expected, "{record:?}");
    }
    let second = checkpoint(&view, Scope::Tokens, 15);
    merge(&view, &first);
    assert_eq!(
        view.read()
            .of_kind(kind::CHECKPOINT)
            .cloned()
            .collect::<Vec<_>>(),
        second
    );
    // This format is on disks, in backups and on the wire.
    assert_eq!(
        (hex(first[0].id()), hex(first[0].body())),
        ("0a".to_owned(), "02cf000001928853180090c400c400".to_owned())
    );
}

#[test]
fn a_checkpoint_of_an_earlier_release_forgets_what_is_dead_and_keeps_it_out() {
    let staying = [
        policy("p", 1, Some("")),
        token("a", 1, None),
        token("b", 1, Some(11)),
        revocation("c", 11),
    ];
    let dead = [
        policy("q", 2, None),
        token("d", 2, Some(9)),
        revocation("e", 2),
    ];
    let view = replica(20, &[&staying[..], &dead].concat());
    checkpoint_by_list(&view, 10, &staying);
    assert_eq!(held(&view), staying);
    for earlier in [
        policy("q", 1, Some("")),
        token("d", 1, None),
        token("e", 1, None),
    ]
    .iter()
    .chain(&dead)
    {
        assert_eq!(
            view.write().submit(earlier),
            Merged::Forgotten,
            "{earlier:?}"
        );
    }
    assert_eq!(
        view.write().submit(&token("unseen", 11, None)),
        Merged::New,
        "it is after the horizon"
    );
    assert_eq!(
        view.write().submit(&revocation("a", 3)),
        Merged::New,
        "the signer had not seen it"
    );
}

#[test]
fn a_checkpoint_replaces_its_predecessor_and_a_row_left_behind_stays_out() {
    let view = replica(
        30,
        &[token("a", 1, None), revocation("b", 2), revocation("c", 15)],
    );
    let first = checkpoint_by_list(&view, 10, &[token("a", 1, None), revocation("c", 15)]);
    let second = checkpoint_by_list(&view, 20, &[token("a", 1, None)]);
    merge(&view, &first);
    view.write().restore(token("b", 1, None));
    assert_eq!(
        view.read()
            .of_kind(kind::CHECKPOINT)
            .cloned()
            .collect::<Vec<_>>(),
        second
    );
    assert_eq!(held(&view), [token("a", 1, None)]);
}

#[test]
fn a_checkpoint_from_an_outdated_replica_revives_nothing() {
    let cluster = replica(20, &[revocation("leaked", 5)]);
    let first = checkpoint_by_list(&cluster, 10, &[]);
    let outdated = replica(
        40,
        &[token("leaked", 1, None), token("expired", 1, Some(2))],
    );
    let second = checkpoint_by_list(&outdated, 30, &[token("leaked", 1, None)]);
    merge(&cluster, &[second, vec![token("leaked", 1, None)]].concat());
    merge(&outdated, &first);
    assert_eq!((held(&cluster), held(&outdated)), (vec![], vec![]));
    assert_eq!(cluster.read().checkpoints(), outdated.read().checkpoints());
}

#[test]
fn the_horizon_stays_within_what_the_signer_has_seen() {
    let live = [token("later", 6, None), token("valid", 1, Some(50))];
    // The signer was isolated on day 5, or its clock has jumped ahead.
    let signer = replica(
        5,
        &[
            live[1].clone(),
            token("expired", 1, Some(2)),
            token("new", 30_000, None),
        ],
    );
    let cluster = replica(10, &live);
    let signed = sign(&signer, Scope::Tokens, 30_000);
    assert!(!signed.is_empty());
    merge(&cluster, &signed);
    assert_eq!(held(&cluster), live);
}

#[test]
fn a_revocation_from_a_clock_in_1970_is_kept() {
    let undated = record(1, kind::REVOKED_TOKEN, "a", 5);
    let view = replica(20, &[undated.clone(), revocation("b", 1)]);
    checkpoint_by_list(&view, 10, &[]);
    merge(&view, &[token("a", 15, None)]);
    assert_eq!(held(&view), [undated]);
}

#[test]
fn a_checkpoint_of_a_removed_key_binds_only_the_keys_of_its_time() {
    let view = replica(20, &[revocation("a", 2)]);
    checkpoint_by_list(&view, 10, &[]);
    trust(&mut view.write(), &[2, 3]);
    assert_eq!(
        view.write().submit(&record(2, kind::TOKEN, "a", day(1))),
        Merged::Forgotten
    );
    assert_eq!(
        view.write().submit(&record(3, kind::TOKEN, "b", day(1))),
        Merged::New
    );
}

#[test]
fn a_full_replica_accepts_revocations_deletions_checkpoints_and_the_records_of_peers() {
    let view = replica(20, &[token("old", 1, Some(2))]);
    view.write().status.grants.records += limits::GRANTS_MAX;
    assert_eq!(
        view.write().submit(&token("a", 20, None)),
        Merged::Rejected(Rejection::Full)
    );
    assert_eq!(
        view.write().merge(&token("a", 20, None), Source::Peer),
        Merged::New
    );
    let bans = [
        kind::REVOKED_MEMBER,
        kind::CLOSED_TOKEN,
        kind::REVOKED_TOKEN,
    ]
    .map(|kind| record(1, kind, "m", day(20)));
    for record in sign(&view, Scope::Tokens, 10)
        .iter()
        .chain(&bans)
        .chain([&policy("p", 20, None)])
    {
        assert_eq!(view.write().submit(record), Merged::New, "{record:?}");
    }
}

fn join_token(seed: u8, names: &str, made: u64) -> JoinToken {
    JoinToken::new(
        &key(1),
        [seed; 32],
        &Grant::new(names, Role::Member).unwrap(),
        day(made),
    )
    .unwrap()
}

#[test]
fn a_revoked_member_is_forgotten_only_if_no_join_token_admits_it() {
    let [open, closed, idle] =
        [(1, "web-*"), (2, "db-*"), (3, "job-*")].map(|(seed, names)| join_token(seed, names, 1));
    let successor = join_token(4, "job-*", 8);
    let closing = close_token_keeping_messages(
        &key(1),
        &closed.id(),
        [("db-1", &[2; 32])],
        [("db-3", &[6; 32])],
        day(2),
    )
    .unwrap();
    let tokens = [&open, &closed, &idle, &successor].map(|token| token.record().clone());
    let view = replica(20, &[&tokens[..], &[closing]].concat());
    let in_use = BTreeSet::from([open.id(), closed.id(), successor.id()]);
    checkpoint(&view, Scope::Identities { in_use: &in_use }, 10);
    assert_eq!(view.write().submit(idle.record()), Merged::Forgotten);
    assert_eq!(held(&view).len(), 4);
    // The signer has seen none of these revocations.
    for (id, name, expected) in [
        (1, "web-1", Merged::New),
        (2, "db-1", Merged::New),
        (3, "db-2", Merged::Forgotten),
        (4, "job-1", Merged::Forgotten),
        (5, "", Merged::New),
        (6, "db-3", Merged::New),
    ] {
        let ban = revoke_member(&key(1), &[id; 32], name, day(3)).unwrap();
        assert_eq!(view.write().submit(&ban), expected, "{name:?}");
    }
}

#[test]
fn a_token_with_too_many_members_for_one_record_is_closed_in_parts() {
    let token = join_token(1, "*", 1);
    let members: Vec<_> = (0..9000)
        .map(|number| Admitted::new(format!("m{number}"), [3; 32], token.id()))
        .collect();
    let (staying, unlisted) = members.split_at(8500);
    let listed = staying
        .iter()
        .map(|member| (member.name.as_str(), &member.key));
    let parts = close_token_in_parts(&key(1), &token.id(), listed, [], day(2)).unwrap();
    let bans = Bans::of(&parts);
    assert!(
        !staying.iter().any(|it| bans.exclude(it)) && unlisted.iter().all(|it| bans.exclude(it))
    );
    let interrupted = Bans::of(&parts[..100]);
    assert!(!staying.iter().any(|it| interrupted.exclude(it)));

    let view = replica(20, &[&parts[..], &[token.record().clone()]].concat());
    checkpoint(
        &view,
        Scope::Identities {
            in_use: &BTreeSet::from([token.id()]),
        },
        10,
    );
    assert_eq!(held(&view).len(), 257);
    checkpoint(
        &view,
        Scope::Identities {
            in_use: &BTreeSet::new(),
        },
        10,
    );
    assert_eq!(held(&view), []);
}

/// These bytes are on disks, in backups and on the wire, so they must never change.
#[test]
fn the_format_of_checkpoints_is_unchanged() {
    let tokens =
        [join_token(1, "a", 1), join_token(2, "b-*", 15)].map(|token| token.record().clone());
    let signed = sign(
        &replica(20, &tokens),
        Scope::Identities {
            in_use: &BTreeSet::new(),
        },
        10,
    );
    let summary = Summary {
        member: "m".into(),
        digest: [7; 16],
        behind: None,
        current: Some([8; 16]),
        wait: crate::layers::replication::Wait::None,
    };
    let encoded = [
        signed[0].as_bytes().to_vec(),
        wire::encode(&Message::Compare(summary)),
        wire::encode(&Request::Digest {
            digest: [7; 16],
            forgets: Forgets,
        }),
        wire::encode(&Request::Sums {
            first: 255,
            sums: vec![[7; 16]],
            forgets: Forgets,
        }),
        wire::encode(&Response::Digest {
            is_same: false,
            is_current: true,
            forgets: Forgets,
        }),
    ];
    let lines: Vec<_> = encoded.iter().map(|bytes| hex(bytes)).collect();
    assert_eq!(lines.join("\n"), include_str!("checkpoints.txt").trim_end());
}
