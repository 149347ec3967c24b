//! Tests of credentials and their checks.

use std::collections::BTreeSet;

use thane_wire::gossip::Alive;
use thane_wire::secure::Refusal;

use super::announcement::Proof;
use super::credential::{Identity, JoinToken, TokenRecord};
use super::directory::Directory;
use super::grant::{Grant, Role, close_token, revoke_member};
use super::record::{Record, SigningKey};

pub(crate) fn operator() -> SigningKey {
    SigningKey::from_seed(&[1; 32]).unwrap()
}

pub(crate) fn token(names: &str) -> JoinToken {
    JoinToken::new(
        &operator(),
        [2; 32],
        &Grant::new(names, Role::Locks).unwrap(),
        1,
    )
    .unwrap()
}

fn member(name: &str, seed: u8) -> Identity {
    token("web-*").admit_unchecked(name, [seed; 32]).unwrap()
}

fn directory(records: &[Record]) -> Directory {
    let mut directory = Directory::default();
    directory.update(
        &BTreeSet::from([operator().public_key()]),
        &[],
        records.iter(),
    );
    directory
}

fn check(directory: &mut Directory, identity: &Identity) -> Result<Role, Refusal> {
    let credential = identity.credential();
    directory.offer(&credential.record)?;
    directory.role(credential.name(), &credential.admission)
}

#[test]
fn a_grant_is_for_one_name_or_a_prefix() {
    for (names, name, is_covered) in [
        ("db-1", "db-1", true),
        ("db-1", "db-10", false),
        ("web-*", "web-3", true),
        ("web-*", "web", false),
        ("*", "any", true),
        ("*", "", false),
        ("*", &"a".repeat(256), false),
    ] {
        assert_eq!(
            Grant::new(names, Role::Member).unwrap().covers(name),
            is_covered,
            "{names} and {name}"
        );
    }
    for (names, role) in [
        ("", Role::Member),
        ("a*b", Role::Member),
        ("**", Role::Member),
        ("db-*", Role::Voter),
    ] {
        assert!(Grant::new(names, role).is_err(), "{names}");
    }
    assert!(
        token("web-*")
            .admit("db-1", [3; 32])
            .unwrap_err()
            .message()
            .contains("is for \"web-*\"")
    );
}

#[test]
fn a_credential_needs_a_trusted_token_that_covers_its_name() {
    assert_eq!(
        check(&mut directory(&[]), &member("web-3", 3)),
        Ok(Role::Locks)
    );
    assert_eq!(
        check(&mut directory(&[]), &member("db-1", 3)),
        Err(Refusal::NameNotCovered)
    );
    assert_eq!(
        check(&mut Directory::default(), &member("web-3", 3)),
        Err(Refusal::UntrustedOperator)
    );
    let admission = member("web-3", 3).credential().admission;
    assert!(admission.is_signed_for("web-3") && !admission.is_signed_for("web-4"));
    assert_eq!(
        directory(&[]).role("web-3", &admission),
        Err(Refusal::UnknownToken)
    );
    let mut forged = token("web-*").record().as_bytes().to_vec();
    *forged.last_mut().unwrap() ^= 1;
    let forged = TokenRecord::of(&Record::decode(&forged).unwrap()).unwrap();
    assert_eq!(directory(&[]).offer(&forged), Err(Refusal::Forged));
}

#[test]
fn a_grant_for_non_voters_loses_a_name_once_a_voter_has_it() {
    let token = |seed, grant: &Grant| JoinToken::new(&operator(), [seed; 32], grant, 1).unwrap();
    let voter = token(4, &Grant::new("db-1", Role::Voter).unwrap());
    let non_voters = token(5, &Grant::for_non_voters());
    let anyone = token(6, &Grant::new("*", Role::Locks).unwrap());
    assert_eq!(
        Grant::of(non_voters.record()),
        Some(Grant::for_non_voters())
    );
    assert_eq!(non_voters.record().body()[..], *b"\xa1*\x02\xc3");

    let mut directory = directory(&[]);
    let mut role =
        |token: &JoinToken, name| check(&mut directory, &token.admit(name, [3; 32]).unwrap());
    assert_eq!(role(&non_voters, "db-1"), Ok(Role::Locks));
    assert_eq!(role(&voter, "db-1"), Ok(Role::Voter));
    for name in ["db-1", "DB-1"] {
        assert_eq!(
            role(&non_voters, name),
            Err(Refusal::NameNotCovered),
            "{name}"
        );
    }
    assert_eq!(role(&non_voters, "db-10"), Ok(Role::Locks));
    assert_eq!(role(&anyone, "db-1"), Ok(Role::Locks));
}

#[test]
fn revocations_name_keys_and_outlive_their_operator_key() {
    let stays = member("web-1", 3);
    let revoked = member("web-2", 4);
    let late = member("web-1", 5);
    let keys = [&stays, &revoked].map(|identity| identity.credential().key());
    let listed = [("web-1", &keys[0]), ("web-2", &keys[1])];
    let mut directory = directory(&[
        revoke_member(&operator(), &keys[1], "web-2", 1).unwrap(),
        close_token(&operator(), &token("web-*").id(), listed, 1).unwrap(),
    ]);
    let renamed = member("web-9", 3);
    let expected = [
        Ok(Role::Locks),
        Err(Refusal::Revoked),
        Err(Refusal::TokenClosed),
        Err(Refusal::TokenClosed),
    ];
    assert_eq!(
        [&stays, &revoked, &late, &renamed].map(|identity| check(&mut directory, identity)),
        expected
    );

    let successor = SigningKey::from_seed(&[9; 32]).unwrap();
    let record = token("web-*").record().clone();
    let operators = BTreeSet::from([successor.public_key()]);
    directory.update(&operators, &[], [].iter());
    assert_eq!(
        check(&mut directory, &stays),
        Err(Refusal::UntrustedOperator)
    );
    directory.update(
        &operators,
        &[],
        [successor
            .sign(record.kind(), record.id(), 2, record.body())
            .unwrap()]
        .iter(),
    );
    assert_eq!(
        [&stays, &revoked, &late, &renamed].map(|identity| check(&mut directory, identity)),
        expected
    );
}

#[test]
fn a_proof_covers_every_field_of_an_announcement() {
    let versions = [1, 5, 2, 2, 5, 4, 0x1b];
    let unsigned = Alive {
        incarnation: 7,
        node: "web-3",
        addr: &[10, 0, 0, 3],
        port: 7946,
        meta: None,
        versions: &versions,
    };
    let proof = Proof::sign(&member("web-3", 3), &unsigned);
    let signed = proof.behind(&versions);
    assert_eq!(
        (signed.len(), &signed[..14]),
        (206, &[1, 5, 2, 2, 5, 4, 0x1b, 0, 0, 0, 0, 0, 0, 0][..])
    );
    let alive = Alive {
        versions: &signed,
        ..unsigned
    };
    assert_eq!(Proof::attached_to(&alive), Some(proof));
    assert_eq!(
        Proof::attached_to(&Alive {
            versions: &signed[..205],
            ..unsigned
        }),
        None
    );
    assert!(
        proof.signs(&alive)
            && proof.signs(&Alive {
                meta: Some(&[]),
                ..alive
            })
    );
    for changed in [
        Alive {
            incarnation: 8,
            ..alive
        },
        Alive {
            node: "web-4",
            ..alive
        },
        Alive {
            addr: &[10, 0, 0, 4],
            ..alive
        },
        Alive { port: 1, ..alive },
        Alive {
            meta: Some(b"tags"),
            ..alive
        },
        Alive {
            versions: &[1, 5, 2, 2, 5, 4, 0x0b],
            ..alive
        },
    ] {
        assert!(!proof.signs(&changed), "{changed:?}");
    }
}

#[test]
fn tokens_and_identities_keep_their_bytes() {
    let token = token("web-*");
    let identity = member("web-3", 3);
    let stored_token = include_bytes!("../../tests/vectors/identity/token-1.bin");
    let stored_identity = include_bytes!("../../tests/vectors/identity/identity-1.bin");
    assert_eq!(
        (&token.encode()[..], &identity.encode()[..]),
        (&stored_token[..], &stored_identity[..])
    );
    assert_eq!(
        JoinToken::decode(stored_token)
            .unwrap()
            .admit("web-3", [3; 32])
            .unwrap(),
        identity
    );
    assert_eq!(Identity::decode(stored_identity).unwrap(), identity);
    assert!(
        !format!("{identity:?}").contains("3, 3, 3"),
        "the private key is hidden"
    );
}

#[test]
fn any_damage_to_a_token_or_an_identity_is_detected() {
    let flipped = |bytes: Vec<u8>| {
        (0..bytes.len()).map(move |at| [&bytes[..at], &[bytes[at] ^ 1], &bytes[at + 1..]].concat())
    };
    assert!(flipped(token("web-*").encode()).all(|bytes| JoinToken::decode(&bytes).is_err()));
    assert!(flipped(member("web-3", 3).encode()).all(|bytes| Identity::decode(&bytes).is_err()));
    assert!(
        Identity::decode(&[2])
            .unwrap_err()
            .message()
            .contains("has format 2")
    );
}
