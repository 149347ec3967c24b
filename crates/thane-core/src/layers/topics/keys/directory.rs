//! The keys of all members, and the rules for trusting them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use thane_wire::wire::{Form, Last, Most, Reader, Wire, Writer};
use thane_wire::{DecodeError, Error, SortExt};

use super::{Claim, ClaimResult, MemberKey, OwnKey, PublicKey, Signed, Trust, is_signed};
use crate::layers::topics::authority::is_group_name;
use crate::layers::topics::endorsements::Endorsement;
use crate::layers::topics::limits::{BELIEVED_MAX, CLAIMS_MAX, KEYS_MAX, MEMBERS_MAX};
use crate::layers::topics::messages::expect_fields;
use crate::util::time::Time;

/// Minimum time that an unused key is kept. A new member receives keys before the messages that
/// need them.
const IDLE_MIN: Duration = Duration::from_secs(60);

/// The keys of all members, and which of them are trusted here.
#[derive(Debug, Default)]
pub(crate) struct KeyDirectory(BTreeMap<Arc<str>, Keys>);

/// The keys of one member.
#[derive(Debug, Default, PartialEq, Eq)]
struct Keys {
    /// Trusted keys, oldest first.
    trusted: Vec<PublicKey>,
    /// Revoked keys.
    revoked: Vec<PublicKey>,
    /// The latest claims, newest first. They are the same on all members.
    claims: Vec<Claim>,
    /// At most one for each key, newest first.
    endorsements: Vec<Endorsement>,
    /// When this process first found that the keys are not needed.
    idle_since: Option<Time>,
}

/// Endorsements are stored at the end of a member's row, so earlier releases ignore them.
type StoredEndorsements = Last<Most<BELIEVED_MAX>>;

impl Keys {
    /// Extends trust along the chain of signatures. A key and its successor both sign the claim
    /// that links them, so they belong to the same member.
    fn extend_trust(&mut self) {
        loop {
            let next = self.claims.iter().find_map(|claim| {
                let link = [claim.before.as_ref()?.0, claim.key];
                let [before, after] = link.map(|key| self.trusted.contains(&key));
                let is_revoked = link.iter().any(|key| self.revoked.contains(key));
                (before != after && !is_revoked).then(|| link[usize::from(before)])
            });
            let Some(next) = next.filter(|_| self.trusted.len() < BELIEVED_MAX) else {
                return;
            };
            self.trusted.push(next);
        }
    }

    fn trust(&self, key: &PublicKey) -> Trust {
        match (self.trusted.contains(key), self.revoked.contains(key)) {
            (true, _) => Trust::Trusted,
            (false, true) => Trust::Distrusted,
            (false, false) => Trust::Doubted,
        }
    }

    fn trust_key(&mut self, key: PublicKey) {
        self.revoked.retain(|other| *other != key);
        if !self.trusted.contains(&key) {
            // Evict the key that was trusted first.
            if self.trusted.len() == BELIEVED_MAX {
                self.trusted.remove(0);
            }
            self.trusted.push(key);
        }
        self.extend_trust();
    }
}

impl KeyDirectory {
    /// The number of members with keys.
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    fn has_room_for(&self, member: &str) -> bool {
        self.len() < KEYS_MAX || self.knows(member) || is_group_name(member)
    }

    /// Merges a claim.
    pub(crate) fn take(&mut self, claim: &Claim) -> ClaimResult {
        let digest = claim.digest();
        let known = self.0.get(&claim.member);
        if known.is_some_and(|keys| keys.claims.iter().any(|claim| claim.digest() == digest)) {
            return ClaimResult::Again;
        }
        if !claim.is_authentic() {
            return ClaimResult::False;
        }
        if !self.has_room_for(&claim.member) {
            return ClaimResult::Again;
        }
        let keys = self.0.entry(Arc::clone(&claim.member)).or_default();
        keys.claims.reserve_exact(1);
        keys.claims.push(claim.clone());
        keys.claims
            .sort_indirect_by_key(|claim| Reverse((claim.made, claim.digest())));
        keys.claims.truncate(CLAIMS_MAX);
        if !keys.claims.contains(claim) {
            return ClaimResult::Again;
        }
        if keys.trusted.is_empty() && keys.revoked.is_empty() {
            keys.trusted.push(claim.key);
        }
        keys.extend_trust();
        if keys.trusted.contains(&claim.key) {
            ClaimResult::Accepted
        } else {
            ClaimResult::Doubted
        }
    }

    /// Stores a verified endorsement, and trusts its key unless an operator has revoked it. Returns
    /// whether it was kept.
    pub(in crate::layers::topics) fn endorse(
        &mut self,
        endorsement: Endorsement,
        is_valid: impl Fn(&Endorsement) -> bool,
    ) -> bool {
        if !self.has_room_for(&endorsement.publisher) {
            return false;
        }
        let keys = self.0.entry(endorsement.publisher.clone()).or_default();
        let key = endorsement.key;
        keys.endorsements.retain(is_valid);
        keys.endorsements.push(endorsement);
        keys.endorsements
            .sort_indirect_by_key(|it| Reverse((it.made, it.key)));
        keys.endorsements.truncate(BELIEVED_MAX);
        let is_retained = keys.endorsements.iter().any(|it| it.key == key);
        if is_retained && !keys.revoked.contains(&key) {
            keys.trust_key(key);
        }
        is_retained
    }

    pub(in crate::layers::topics) fn endorsements(&self, member: &str) -> &[Endorsement] {
        self.0.get(member).map_or(&[], |keys| &keys.endorsements)
    }

    /// Forgets the members that have been unneeded for longest, until only `most` such members
    /// remain, and returns their names. A key that an operator has revoked, or trusted in advance,
    /// keeps its member from being forgotten.
    pub(in crate::layers::topics) fn forget_idle(
        &mut self,
        now: Time,
        most: usize,
        is_needed: impl Fn(&str) -> bool,
    ) -> Vec<Arc<str>> {
        let mut idle = Vec::new();
        for (member, keys) in &mut self.0 {
            let is_pinned =
                !keys.revoked.is_empty() || keys.claims.is_empty() && keys.endorsements.is_empty();
            keys.idle_since =
                (!is_pinned && !is_needed(member)).then(|| keys.idle_since.unwrap_or(now));
            if let Some(since) = keys
                .idle_since
                .filter(|since| now.since(*since) >= IDLE_MIN)
            {
                idle.push((since, keys.claims.first().map(|claim| claim.made), member));
            }
        }
        let surplus = idle.len().saturating_sub(most);
        if surplus > 0 {
            idle.select_nth_unstable(surplus - 1);
        }
        let forgotten: Vec<_> = idle[..surplus]
            .iter()
            .map(|(_, _, member)| Arc::clone(member))
            .collect();
        forgotten
            .into_iter()
            .filter(|member| self.0.remove(member).is_some())
            .collect()
    }

    /// Trusts a member's key, by default its newest untrusted key. Returns that key.
    ///
    /// # Errors
    /// Fails if there is no such key.
    pub(crate) fn trust_key(
        &mut self,
        member: &str,
        key: Option<PublicKey>,
    ) -> Result<PublicKey, Error> {
        let known = self.0.get(member);
        let doubted = known.and_then(
            |Keys {
                 trusted, claims, ..
             }| {
                claims
                    .iter()
                    .map(|it| it.key)
                    .find(|key| !trusted.contains(key))
            },
        );
        let Some(key) = key.or(doubted) else {
            return Err(match known {
                Some(_) => Error::conflict(format!("the keys of {member:?} are already trusted")),
                None => Error::not_found(format!(
                    "no key is known for {member:?}; specify the key to trust"
                )),
            });
        };
        if !self.has_room_for(member) {
            return Err(Error::overloaded(format!(
                "keys are already stored for the maximum of {KEYS_MAX} members"
            )));
        }
        self.0.entry(member.into()).or_default().trust_key(key);
        Ok(key)
    }

    /// Revokes a member's key.
    ///
    /// # Errors
    /// Fails if the key is not trusted.
    pub(crate) fn revoke(&mut self, member: &str, key: PublicKey) -> Result<(), Error> {
        let keys = self.0.get_mut(member);
        let keys = keys
            .filter(|keys| keys.trusted.contains(&key))
            .ok_or_else(|| {
                Error::conflict(format!("this key of {member:?} is not currently trusted"))
            })?;
        keys.trusted.retain(|other| *other != key);
        keys.revoked.push(key);
        let surplus = keys.revoked.len().saturating_sub(BELIEVED_MAX);
        keys.revoked.drain(..surplus);
        Ok(())
    }

    /// Returns whether no peer has ever sent a key for this member.
    pub(crate) fn is_new(&self, member: &str, own_key: Option<&OwnKey>) -> bool {
        self.0
            .get(member)
            .is_none_or(|keys| own_key.is_some_and(|own| keys.claims == [own.claim.clone()]))
    }

    /// Whether a member has started a chain of keys other than the one that begins with `first`.
    pub(crate) fn has_unrelated_key(&self, member: &str, first: &PublicKey) -> bool {
        let mut claims = self.0.get(member).into_iter().flat_map(|keys| &keys.claims);
        claims.any(|claim| claim.before.is_none() && claim.key != *first)
    }

    /// Whether a member's latest key is neither trusted nor revoked.
    pub(crate) fn is_doubted(&self, member: &str) -> bool {
        self.trust(member) == Some(Trust::Doubted)
    }

    /// Checks a member's signature.
    pub(crate) fn is_signed(&self, member: &str, what: &[u8], signature: &[u8]) -> Signed {
        let Some(keys) = self.0.get(member) else {
            return Signed::Unknown;
        };
        if keys
            .trusted
            .iter()
            .rev()
            .any(|key| is_signed(key, what, signature))
        {
            return Signed::Yes;
        }
        let mut others = keys
            .claims
            .iter()
            .map(|it| &it.key)
            .filter(|key| !keys.trusted.contains(*key));
        if others.any(|key| is_signed(key, what, signature)) {
            Signed::Doubted
        } else {
            Signed::No
        }
    }

    /// Returns the trust in a member's latest key, or `None` if it has no key.
    pub(crate) fn trust(&self, member: &str) -> Option<Trust> {
        self.trust_in(member, &self.latest(member)?)
    }

    /// Returns the trust in one of a member's keys, or `None` if no key is known for the member.
    pub(crate) fn trust_in(&self, member: &str, key: &PublicKey) -> Option<Trust> {
        self.0.get(member).map(|keys| keys.trust(key))
    }

    /// The member's most recently created key.
    pub(crate) fn latest(&self, member: &str) -> Option<PublicKey> {
        Some(self.0.get(member)?.claims.first()?.key)
    }

    pub(crate) fn all(&self) -> Vec<MemberKey> {
        let all = self.0.iter().flat_map(|(member, keys)| {
            let named = keys
                .trusted
                .iter()
                .filter(|key| !keys.claims.iter().any(|claim| claim.key == **key));
            let all = keys
                .claims
                .iter()
                .map(|claim| (claim.key, claim.made))
                .chain(named.map(|key| (*key, 0)));
            all.map(|(key, made)| MemberKey {
                member: member.to_string(),
                key,
                made,
                trust: keys.trust(&key),
            })
        });
        all.collect()
    }

    // ---- anti-entropy ----

    fn claims(&self, of: impl Fn(&str) -> bool) -> impl Iterator<Item = &Claim> {
        self.0
            .iter()
            .filter(move |(member, _)| of(member))
            .flat_map(|(_, keys)| &keys.claims)
    }

    /// A digest of these members' claims. Trust is a local decision, so it is not included.
    pub(crate) fn digest(&self, of: impl Fn(&str) -> bool) -> u64 {
        self.claims(of)
            .map(|claim| crate::util::digest::mix(claim.digest()))
            .fold(0, u64::wrapping_add)
    }

    pub(crate) fn digests(&self) -> Vec<u64> {
        self.claims(|_| true)
            .take(MEMBERS_MAX * CLAIMS_MAX)
            .map(Claim::digest)
            .collect()
    }

    /// These members' claims that are not among the digests, each with whether it is trusted here.
    pub(crate) fn others(
        &self,
        than: &BTreeSet<u64>,
        of: impl Fn(&str) -> bool,
    ) -> impl Iterator<Item = (bool, Claim)> {
        let others = self
            .claims(of)
            .filter(|claim| !than.contains(&claim.digest()));
        others.map(move |claim| {
            (
                self.trust_in(&claim.member, &claim.key) == Some(Trust::Trusted),
                claim.clone(),
            )
        })
    }

    // ---- persistence ----

    pub(crate) fn knows(&self, member: &str) -> bool {
        self.0.contains_key(member)
    }

    pub(crate) fn write(&self, member: &str, w: &mut Writer<'_>) {
        let Some(Keys {
            trusted,
            revoked,
            claims,
            endorsements,
            ..
        }) = self.0.get(member)
        else {
            return;
        };
        w.array(3)
            .bytes(&trusted.concat())
            .bytes(&revoked.concat())
            .array(claims.len());
        for claim in claims {
            claim.write(w);
        }
        StoredEndorsements::write(endorsements, w);
    }

    pub(crate) fn restore(&mut self, member: &str, r: &mut Reader<'_>) -> Result<(), DecodeError> {
        expect_fields(r, "keys", 3, "the keys of a member have too few fields")?;
        let [trusted, revoked] = [r.bytes("believed")?, r.bytes("refused")?]
            .map(|keys| keys.unwrap_or_default().as_chunks::<32>().0.to_vec());
        let count = r.array("claims")?.unwrap_or_default().min(CLAIMS_MAX);
        let claims = (0..count)
            .map(|_| Claim::read(r, "claim"))
            .collect::<Result<_, DecodeError>>()?;
        let endorsements = StoredEndorsements::read(r, "endorsements")?;
        self.0.insert(
            member.into(),
            Keys {
                trusted,
                revoked,
                claims,
                endorsements,
                idle_since: None,
            },
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn own(byte: u8, made: u64, before: Option<&OwnKey>) -> OwnKey {
        OwnKey::new([byte; 32], &"ada".into(), made, before).unwrap()
    }

    fn book(claims: &[&OwnKey]) -> (KeyDirectory, Vec<ClaimResult>) {
        let mut book = KeyDirectory::default();
        let taken = claims.iter().map(|key| book.take(&key.claim)).collect();
        (book, taken)
    }

    fn signed(book: &KeyDirectory, key: &OwnKey) -> Signed {
        book.is_signed("ada", b"hello", &key.sign(b"hello"))
    }

    #[test]
    fn only_the_first_key_and_its_signed_successors_are_trusted() {
        let first = own(1, 10, None);
        let second = own(2, 20, Some(&first));
        let thief = own(3, 30, None);
        let (book, taken) = book(&[&first, &thief, &second, &first]);
        assert_eq!(
            taken,
            [
                ClaimResult::Accepted,
                ClaimResult::Doubted,
                ClaimResult::Accepted,
                ClaimResult::Again
            ]
        );
        assert_eq!(
            [&first, &second, &thief].map(|key| signed(&book, key)),
            [Signed::Yes, Signed::Yes, Signed::Doubted]
        );
        assert_eq!(
            book.is_signed("ben", b"hello", &first.sign(b"hello")),
            Signed::Unknown
        );
    }

    #[test]
    fn a_late_joiner_trusts_old_messages_too() {
        let first = own(1, 10, None);
        let thief = own(3, 30, None);
        let second = own(2, 20, Some(&first));
        let (known, _) = book(&[&first, &thief, &second]);
        let others = |than: &[u64]| {
            known
                .others(&than.iter().copied().collect(), |_| true)
                .collect::<Vec<_>>()
        };
        let told = others(&[]);
        assert_eq!(
            told.iter()
                .map(|(is_trusted, _)| *is_trusted)
                .collect::<Vec<bool>>(),
            [false, true, true]
        );
        let (late, _) = book(&[&second, &first]);
        assert_eq!(
            [signed(&late, &first), signed(&late, &second)],
            [Signed::Yes; 2]
        );
        assert_eq!(others(&known.digests()), []);
        assert_eq!(others(&[thief.claim.digest()])[0], (true, second.claim));
    }

    #[test]
    fn an_operator_has_the_last_word() {
        let old = own(1, 10, None);
        let new = own(2, 20, None);
        let (mut book, taken) = book(&[&old, &new]);
        assert_eq!(taken[1], ClaimResult::Doubted);
        assert_eq!(book.trust_key("ada", None), Ok(new.claim.key));
        assert_eq!(
            [signed(&book, &old), signed(&book, &new)],
            [Signed::Yes; 2],
            "old messages still verify"
        );
        assert!(
            book.trust_key("ada", None)
                .unwrap_err()
                .message()
                .contains("are already trusted")
        );
        assert!(
            book.trust_key("ben", None)
                .unwrap_err()
                .message()
                .contains("no key is known for \"ben\"")
        );
        // A stolen key must not be able to sign a successor.
        assert_eq!(book.revoke("ada", old.claim.key), Ok(()));
        assert!(book.revoke("ada", old.claim.key).is_err());
        assert_eq!(
            book.take(&own(3, 30, Some(&old)).claim),
            ClaimResult::Doubted
        );
        assert_eq!(
            [signed(&book, &old), signed(&book, &new)],
            [Signed::Doubted, Signed::Yes]
        );
        // An operator may trust a key before it is announced.
        let ben = OwnKey::new([4; 32], &"ben".into(), 1, None).unwrap();
        assert_eq!(
            book.trust_key("ben", Some(ben.claim.key)),
            Ok(ben.claim.key)
        );
        assert_eq!(book.take(&ben.claim), ClaimResult::Accepted);
        let states: Vec<_> = book.all().iter().map(|key| key.trust).collect();
        assert_eq!(
            states,
            [
                Trust::Doubted,
                Trust::Trusted,
                Trust::Distrusted,
                Trust::Trusted
            ]
        );
    }

    #[test]
    fn distrusting_the_only_key_does_not_make_the_next_claim_the_first() {
        let stolen = own(1, 10, None);
        let (mut book, _) = book(&[&stolen]);
        book.revoke("ada", stolen.claim.key).unwrap();
        for outcome in [own(1, 11, None), own(2, 20, None)] {
            assert_eq!(book.take(&outcome.claim), ClaimResult::Doubted);
        }
    }

    #[test]
    fn only_keys_that_nothing_needs_are_forgotten() {
        let mut book = KeyDirectory::default();
        let key = |name: &str, made| {
            OwnKey::new([made as u8; 32], &name.into(), made, None)
                .unwrap()
                .claim
        };
        for (made, name) in (1..).zip(["needed", "distrusted", "left later", "old", "new"]) {
            book.take(&key(name, made));
        }
        book.revoke("distrusted", key("distrusted", 2).key).unwrap();
        book.trust_key("expected", Some([9; 32])).unwrap();
        assert_eq!(
            book.forget_idle(Time::ZERO, 0, |name| ["needed", "left later"]
                .contains(&name)),
            []
        );
        book.forget_idle(Time::ZERO + IDLE_MIN / 2, 0, |name| name == "needed");
        let mut forget =
            |most| book.forget_idle(Time::ZERO + IDLE_MIN * 2, most, |name| name == "needed");
        assert_eq!(
            [forget(2), forget(1), forget(0)],
            ["old", "new", "left later"].map(|name| vec![name.into()])
        );
        assert_eq!(
            book.0.keys().map(|name| &**name).collect::<Vec<_>>(),
            ["distrusted", "expected", "needed"]
        );
    }

    #[test]
    fn a_claim_that_the_keys_did_not_sign_is_false() {
        let first = own(1, 10, None);
        let stranger = own(2, 20, None);
        for forged in [
            Claim {
                member: "ben".into(),
                ..first.claim.clone()
            },
            Claim {
                made: 11,
                ..first.claim.clone()
            },
            Claim {
                before: Some((first.claim.key, [7; 64])),
                ..stranger.claim.clone()
            },
        ] {
            assert_eq!(KeyDirectory::default().take(&forged), ClaimResult::False);
        }
    }

    #[test]
    fn stored_claims_are_bounded_and_identical_everywhere() {
        let keys: Vec<_> = (1..=20).map(|byte| own(byte, byte.into(), None)).collect();
        let forth: Vec<_> = keys.iter().collect();
        let back: Vec<_> = keys.iter().rev().collect();
        let (one, _) = book(&forth);
        let (other, _) = book(&back);
        assert_eq!(
            (one.digest(|_| true), one.digests().len()),
            (other.digest(|_| true), CLAIMS_MAX)
        );
        assert_eq!(
            signed(&one, &keys[0]),
            Signed::Yes,
            "a trusted key stays trusted"
        );
    }

    #[test]
    fn keys_are_read_as_they_are_kept() {
        let first = own(1, 10, None);
        let second = own(2, 20, Some(&first));
        let mut bytes = Vec::new();
        second.write(&mut Writer::rpc(&mut bytes));
        let read = |name: &str| OwnKey::read(&mut Reader::new(&bytes), &name.into()).unwrap();
        assert_eq!(read("ada").claim, second.claim);
        assert_eq!(
            (read("new").claim.key, read("new").claim.before),
            (second.claim.key, None)
        );
        assert!(read("new").claim.is_authentic());
        let (mut book, _) = book(&[&first, &second]);
        book.trust_key("ada", Some(second.claim.key)).unwrap();
        let mut bytes = Vec::new();
        book.write("ada", &mut Writer::rpc(&mut bytes));
        let mut again = KeyDirectory::default();
        again.restore("ada", &mut Reader::new(&bytes)).unwrap();
        assert_eq!(again.0, book.0);
        for cut in 0..bytes.len() {
            assert!(
                KeyDirectory::default()
                    .restore("ada", &mut Reader::new(&bytes[..cut]))
                    .is_err()
            );
        }
    }
}
