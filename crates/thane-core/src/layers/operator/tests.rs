mod checkpoints;

use proptest::collection::vec;
use proptest::prelude::*;
use thane_wire::wire;

use super::contents::{Contents, Merged, Rejection};
use super::limits::{GRANT_BYTES_MAX, PAGE_RECORDS_MAX, RECORD_BYTES_MAX};
use super::messages::{Forgets, Message, Request, Response, Summary};
use super::*;

impl Contents {
    fn submit(&mut self, record: &Record) -> Merged {
        self.merge(record, Source::Application)
    }
}

fn key(number: u8) -> SigningKey {
    SigningKey::from_seed(&[number; 32]).unwrap()
}

fn record(signer: u8, kind: &str, id: &str, serial: u64) -> Record {
    key(signer)
        .sign(kind, id.as_bytes(), serial, b"body")
        .unwrap()
}

fn trust(contents: &mut Contents, signers: &[u8]) {
    contents.trust(
        signers
            .iter()
            .map(|signer| key(*signer).public_key())
            .collect(),
    );
}

fn trusting(signers: &[u8]) -> Contents {
    let mut contents = Contents::default();
    trust(&mut contents, signers);
    contents
}

fn hex(bytes: &[u8]) -> String {
    bytes
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect::<Vec<_>>()
        .concat()
}

#[test]
fn changing_any_byte_invalidates_a_record() {
    let genuine = record(1, kind::POLICY, "app", 7);
    for position in 0..genuine.as_bytes().len() {
        let mut changed = genuine.as_bytes().to_vec();
        changed[position] ^= 1;
        if let Ok(forged) = Record::decode(&changed) {
            assert!(
                matches!(trusting(&[1]).submit(&forged), Merged::Rejected(_)),
                "byte {position}"
            );
        }
    }
    assert_eq!(
        trusting(&[2]).submit(&genuine),
        Merged::Rejected(Rejection::Untrusted)
    );
    assert_eq!(trusting(&[1]).submit(&genuine), Merged::New);
}

#[test]
fn a_revocation_outranks_every_token_and_outlives_its_key() {
    let mut contents = trusting(&[1, 2]);
    assert_eq!(
        contents.submit(&record(2, kind::TOKEN, "t", 5)),
        Merged::New
    );
    assert_eq!(
        contents.submit(&record(1, kind::REVOKED_TOKEN, "t", 1)),
        Merged::New
    );
    trust(&mut contents, &[2]);
    assert_eq!(
        contents.submit(&record(2, kind::TOKEN, "t", u64::MAX)),
        Merged::Outdated
    );
    assert_eq!(
        (contents.status.untrusted, contents.status.all.records),
        (1, 0)
    );
    assert_eq!(
        contents.submit(&record(2, kind::REVOKED_TOKEN, "t", 0)),
        Merged::New,
        "it can be signed again"
    );
}

#[test]
fn a_removed_key_does_not_block_a_slot() {
    let mut contents = trusting(&[1]);
    contents.submit(&record(1, kind::POLICY, "p", u64::MAX));
    let digest = contents.digest();
    trust(&mut contents, &[2]);
    assert_eq!(contents.digest(), Contents::default().digest());
    trust(&mut contents, &[1]);
    assert_eq!(
        contents.digest(),
        digest,
        "its records count again when it returns"
    );
    trust(&mut contents, &[2]);
    assert_eq!(
        contents.submit(&record(2, kind::POLICY, "p", 1)),
        Merged::New
    );
}

#[test]
fn an_older_version_does_not_return_when_a_key_is_removed() {
    let mut contents = trusting(&[1, 2]);
    contents.submit(&record(1, kind::POLICY, "p", 9));
    trust(&mut contents, &[2]);
    assert_eq!(
        contents.submit(&record(2, kind::POLICY, "p", 5)),
        Merged::Outdated
    );
    assert_eq!(
        contents.submit(&record(2, kind::POLICY, "p", 10)),
        Merged::New
    );
}

#[test]
fn later_kinds_are_kept_side_by_side() {
    let mut contents = trusting(&[1]);
    for kind in ["join-token", "closed-token", "revoked-member", "unheard-of"] {
        assert_eq!(
            contents.submit(&record(1, kind, "same", 1)),
            Merged::New,
            "{kind}"
        );
    }
    assert_eq!(
        (contents.status.all.records, contents.status.grants.records),
        (4, 2)
    );
}

#[test]
fn revocations_fit_after_the_other_records_have_filled_their_share() {
    let mut contents = trusting(&[1]);
    let large = |kind, id: u64, serial| {
        key(1)
            .sign(kind, &id.to_be_bytes(), serial, &vec![0; 250_000])
            .unwrap()
    };
    let fitting = (0..100)
        .take_while(|id| contents.submit(&large(kind::TOKEN, *id, 1)) == Merged::New)
        .count();
    assert_eq!(
        fitting as u64,
        GRANT_BYTES_MAX / large(kind::TOKEN, 0, 1).as_bytes().len() as u64
    );
    assert_eq!(contents.status.rejected_full, 1);
    assert_eq!(
        contents.submit(&large(kind::TOKEN, 0, 2)),
        Merged::New,
        "an update needs no further room"
    );
    assert_eq!(contents.submit(&large("revoked-member", 0, 1)), Merged::New);
    assert!(
        key(1)
            .sign(kind::POLICY, b"p", 1, &vec![0; RECORD_BYTES_MAX])
            .is_err()
    );
}

fn view_of(records: impl IntoIterator<Item = Record>) -> View {
    let view = View::default();
    trust(&mut view.write(), &[1, 2]);
    records
        .into_iter()
        .for_each(|record| view.write().insert(record));
    view
}

/// Responds like a release without checkpoints.
fn respond(view: &View, request: &Bytes) -> Bytes {
    let mut contents = view.write();
    let response = match wire::decode(request).unwrap() {
        Request::Digest { digest, .. } => Response::Digest {
            is_same: digest == contents.digest(),
            is_current: true,
            forgets: Forgets,
        },
        Request::Sums { first, sums, .. } => session::offer(&contents, first, &sums),
        Request::Trade { records, wanted } => {
            for record in &records {
                contents.submit(record);
            }
            session::trade(&contents, &wanted, 0)
        }
    };
    wire::encode(&response).into()
}

/// Runs a session to its end, and calls `between` with the number of each request before it is
/// sent.
fn reconcile(initiator: &View, responder: &View, mut between: impl FnMut(usize)) -> Session {
    let (mut session, mut request) = Session::begin(initiator);
    for number in 0.. {
        between(number);
        let step = session
            .step(initiator, &respond(responder, &request))
            .unwrap();
        assert!(step.records.len() <= PAGE_RECORDS_MAX);
        step.records
            .iter()
            .for_each(|record| _ = initiator.write().submit(record));
        let Some(next) = step.request else { break };
        request = next;
    }
    session
}

#[test]
fn a_session_copies_many_pages_in_both_directions() {
    let signer = key(1);
    let sign = |id: u32, size| {
        signer
            .sign(kind::TOKEN, &id.to_be_bytes(), 1, &vec![0; size])
            .unwrap()
    };
    let initiator = view_of(
        (0..300)
            .map(|id| sign(id, 1))
            .chain((300..304).map(|id| sign(id, 200_000))),
    );
    let responder = view_of(
        (304..309)
            .map(|id| sign(id, 200_000))
            .chain((309..9000).map(|id| sign(id, 1))),
    );
    assert!(reconcile(&initiator, &responder, |_| ()).is_complete());
    assert_eq!(initiator.status().all.records, 9000);
    assert_eq!(initiator.keys_and_records(), responder.keys_and_records());
}

#[test]
fn a_session_is_incomplete_if_an_offered_record_is_replaced() {
    let initiator = view_of([]);
    let responder = view_of([record(1, kind::TOKEN, "t", 1)]);
    let replace = |request| {
        if request == 2 {
            responder.write().submit(&record(1, kind::TOKEN, "t", 2));
        }
    };
    assert!(!reconcile(&initiator, &responder, replace).is_complete());
}

#[test]
fn a_response_without_progress_ends_the_session() {
    let initiator = view_of([]);
    let responder = view_of([record(1, kind::TOKEN, "t", 1)]);
    let (mut session, mut request) = Session::begin(&initiator);
    for _ in 0..2 {
        request = session
            .step(&initiator, &respond(&responder, &request))
            .unwrap()
            .request
            .unwrap();
    }
    let stalling = Response::Traded {
        handled: 0,
        records: Vec::new(),
        rejected: 0,
    };
    assert!(
        session
            .step(&initiator, &wire::encode(&stalling).into())
            .is_err()
    );
}

fn records() -> impl Strategy<Value = Vec<Record>> {
    let kinds = proptest::sample::select(vec![kind::POLICY, kind::TOKEN, kind::REVOKED_TOKEN]);
    vec(
        (1..=3u8, kinds, "[ab]", 0..3u64)
            .prop_map(|(signer, kind, id, serial)| record(signer, kind, &id, serial)),
        0..12,
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn replicas_agree_whatever_the_order_of_arrival(one in records(), other in records()) {
        let merged = |records: &mut dyn Iterator<Item = &Record>| {
            let view = view_of([]);
            records.for_each(|record| _ = view.write().submit(record));
            view
        };
        let initiator = merged(&mut one.iter());
        let responder = merged(&mut other.iter());
        reconcile(&initiator, &responder, |_| ());
        let expected = merged(&mut other.iter().rev().chain(one.iter().rev()));
        for view in [initiator, responder] {
            prop_assert_eq!(view.keys_and_records(), expected.keys_and_records());
            prop_assert_eq!(view.read().digest(), expected.read().digest());
            prop_assert_eq!(view.status().all, expected.status().all);
        }
    }
}

/// These bytes are on disks, in backups and on the wire, so they must never change.
#[test]
fn the_first_format_is_unchanged() {
    let signed = record(1, kind::POLICY, "app", 300);
    let summary = Summary {
        member: "m".into(),
        digest: [7; 16],
        behind: Some(true),
        current: None,
        wait: crate::layers::replication::Wait::None,
    };
    let encoded = [
        signed.as_bytes().to_vec(),
        signed.fingerprint().to_vec(),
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
        wire::encode(&Request::Trade {
            records: Vec::new(),
            wanted: vec![[7; 16]],
        }),
        wire::encode(&Response::Digest {
            is_same: false,
            is_current: true,
            forgets: Forgets,
        }),
        wire::encode(&Response::Offer {
            last: 9,
            buckets: vec![7],
            fingerprints: vec![[7; 16]],
        }),
        wire::encode(&Response::Traded {
            handled: 1,
            records: Vec::new(),
            rejected: 2,
        }),
        OperatorCommand::Trust {
            keys: vec![key(1).public_key()],
        }
        .encode()
        .to_vec(),
    ];
    let lines: Vec<_> = encoded.iter().map(|bytes| hex(bytes)).collect();
    assert_eq!(lines.join("\n"), include_str!("golden.txt").trim_end());
}
