//! Batches: consecutive messages from one publisher, which are sent and signed together.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use aws_lc_rs::hmac::{self, HMAC_SHA256};
use bytes::Bytes;
use thane_wire::crypto::sha256;
use thane_wire::gossip::short_name;
use thane_wire::wire::{Form, Reader, Wire, Writer, wire};
use thane_wire::{DecodeError, Key, Keyring};

use super::authority::{Origin, Origins};
use super::keys::{self, KeyDirectory, OwnKey, PublicKey, Signed};
use super::limits::{
    BATCH_MESSAGES_MAX, CAUSAL_DEPS_MAX, MESSAGE_BYTES_MAX, NAME_BYTES_MAX, NUMBER_MAX,
};
use super::messages::expect_fields;
use super::settings::Token;
use crate::config;
use crate::util::digest::mix;

/// The length of a SHA-256 hash.
const DIGEST_BYTES: usize = 32;
/// The domain separation label for deriving token keys from a gossip key.
const TOKEN_KEY: &[u8] = b"thane topic token 1";

/// A publisher: one process of a member. Its sequence numbers start over after a restart.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Sender {
    /// The member's name.
    pub member: Arc<str>,
    /// A random number that identifies the process, so that message IDs are never reused.
    pub life: u32,
}

/// A compact message ID for causal dependencies: a hash of the publisher, and a sequence number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ShortId {
    pub(crate) sender: u32,
    pub(crate) number: u64,
}

impl Sender {
    pub(crate) fn short(&self) -> u32 {
        mix(u64::from(short_name(&self.member)) << 32 | u64::from(self.life)) as u32
    }

    pub(crate) fn digest(&self) -> u64 {
        mix(thane_wire::gossip::digest(self.member.as_bytes()) ^ u64::from(self.life))
    }

    pub(super) fn has_valid_name(&self) -> bool {
        (1..=config::NAME_BYTES_MAX).contains(&self.member.len())
    }
}

wire! {
    struct Sender { member, life } => has_valid_name
    struct BatchId { topic, sender, first }
    struct BatchHeader { id, time, previous_digest, proof, size, origins: Origins } => is_valid
}

/// A batch's ID. Batches from one publisher never overlap.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct BatchId {
    pub(crate) topic: u64,
    pub(crate) sender: Sender,
    /// The sequence number of its first message.
    pub(crate) first: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MessageBatch {
    pub(crate) id: BatchId,
    /// When the batch was published, in milliseconds since the Unix epoch on the publishing
    /// application's clock.
    pub(crate) time: u64,
    /// Direct causal dependencies. Transitive dependencies and the publisher's own earlier messages
    /// are implied.
    pub(crate) causal_deps: Vec<ShortId>,
    /// The messages, as slices of `whole`. An empty batch only carries dependencies, for a message
    /// that has too many.
    pub(crate) payloads: Vec<Bytes>,
    /// The [digest](MessageBatch::digest) of the publisher's previous batch, in signed topics. This
    /// hash chain lets one signature prove all batches before it.
    pub(crate) previous_digest: Bytes,
    /// The authors of the messages, if the authority is the publisher.
    pub(crate) origins: Vec<Origin>,
    /// The encoded batch.
    pub(crate) whole: Bytes,
    /// For how many milliseconds other members had kept the batch when it arrived here.
    pub(crate) age: u64,
}

/// The content of a batch, without its ID and time.
#[derive(Debug, Clone, Default)]
pub(crate) struct Content {
    pub(crate) causal_deps: Vec<ShortId>,
    pub(crate) payloads: Vec<Bytes>,
    pub(crate) previous_digest: Bytes,
    pub(crate) origins: Vec<Origin>,
}

/// The part of a batch that its token covers.
struct Body {
    /// Starts with [`Body::HEADER_ROOM`], so that it can become the whole batch without a copy.
    buffer: Vec<u8>,
    /// The offset in the buffer at which each message ends.
    payload_ends: Vec<usize>,
}

impl Body {
    /// Maximum size of what precedes the body: the headers of an array, and of a byte string.
    const HEADER_ROOM: usize = 1 + 5;

    fn bytes(&self) -> &[u8] {
        &self.buffer[Self::HEADER_ROOM..]
    }
}

/// The inputs needed to create a token.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Proof<'a> {
    pub(crate) token: Token,
    pub(crate) keyring: &'a Keyring,
    pub(crate) own_key: Option<&'a OwnKey>,
}

/// The header of a batch whose messages were all sent early. See [`super::optimistic`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BatchHeader {
    pub(crate) id: BatchId,
    time: u64,
    previous_digest: Bytes,
    pub(crate) origins: Vec<Origin>,
    /// The token of the whole batch.
    proof: Bytes,
    /// The size of the whole batch in bytes.
    pub(crate) size: u32,
}

impl BatchHeader {
    pub(crate) fn with(self, payloads: Vec<Bytes>) -> MessageBatch {
        let content = Content {
            payloads,
            previous_digest: self.previous_digest,
            origins: self.origins,
            causal_deps: Vec::new(),
        };
        let body = MessageBatch::body(&self.id, self.time, &content);
        MessageBatch::assemble(self.id, self.time, content, body, &self.proof)
    }

    pub(crate) fn count(&self) -> u32 {
        messages_of(&self.origins) as u32
    }

    /// Only the authority releases messages that were sent early.
    fn is_valid(&self) -> bool {
        let BatchId { sender, first, .. } = &self.id;
        sender.group().is_some() && (1..NUMBER_MAX).contains(first) && !self.origins.is_empty()
    }
}

impl MessageBatch {
    /// The header, if all messages were sent early.
    pub(crate) fn header(&self) -> Option<BatchHeader> {
        if self.origins.is_empty() || self.origins.iter().any(|origin| origin.ahead == 0) {
            return None;
        }
        let (_, proof) = parts(&self.whole).ok()?;
        Some(BatchHeader {
            id: self.id.clone(),
            time: self.time,
            previous_digest: self.previous_digest.clone(),
            origins: self.origins.clone(),
            proof: self.whole.slice_ref(proof),
            size: self.whole.len() as u32,
        })
    }

    /// The batch's sequence numbers. An empty batch uses one number too.
    pub(crate) fn numbers(&self) -> Range<u64> {
        self.id.first..self.id.first + self.payloads.len().max(1) as u64
    }

    /// The author of the message at this index.
    pub(crate) fn author(&self, index: u64) -> &Sender {
        let mut left = index;
        for Origin { sender, count, .. } in &self.origins {
            if left < u64::from(*count) {
                return sender;
            }
            left -= u64::from(*count);
        }
        &self.id.sender
    }

    /// Encodes a batch with the token that its topic requires. Returns `None` if the necessary key
    /// is missing.
    pub(crate) fn write(
        id: BatchId,
        time: u64,
        content: Content,
        Proof {
            token,
            keyring,
            own_key,
        }: Proof<'_>,
    ) -> Option<Self> {
        let body = Self::body(&id, time, &content);
        let proof = match token {
            Token::None => Vec::new(),
            Token::Hash => sha256::<DIGEST_BYTES>(body.bytes()).to_vec(),
            Token::Hmac => hmac::sign(&token_key(keyring.primary()?), body.bytes())
                .as_ref()
                .to_vec(),
            Token::Ed25519 => own_key?.sign(&signed(&id.sender, body.bytes())).to_vec(),
        };
        Some(Self::assemble(id, time, content, body, &proof))
    }

    fn body(
        id: &BatchId,
        time: u64,
        Content {
            causal_deps,
            payloads,
            previous_digest,
            origins,
        }: &Content,
    ) -> Body {
        // The fields around the messages, and a signature.
        const TYPICAL_HEADER_BYTES: usize = 256;
        let mut bytes = Vec::with_capacity(
            TYPICAL_HEADER_BYTES + payloads.iter().map(Wire::size_hint).sum::<usize>(),
        );
        bytes.resize(Body::HEADER_ROOM, 0);
        let mut w = Writer::rpc(&mut bytes);
        w.array(if origins.is_empty() { 8 } else { 9 })
            .uint(id.topic);
        id.sender.write(&mut w);
        w.uint(id.first).uint(time);
        let names: Vec<_> = causal_deps
            .iter()
            .flat_map(|dependency| {
                [
                    dependency.sender.to_be_bytes(),
                    (dependency.number as u32).to_be_bytes(),
                ]
                .concat()
            })
            .collect();
        w.bytes(&names).array(payloads.len());
        let payload_ends = payloads
            .iter()
            .map(|payload| {
                Writer::rpc(&mut bytes).bytes(payload);
                bytes.len()
            })
            .collect();
        let mut w = Writer::rpc(&mut bytes);
        w.bytes(previous_digest);
        if !origins.is_empty() {
            Origins::write(origins, &mut w);
        }
        Body {
            buffer: bytes,
            payload_ends,
        }
    }

    fn assemble(id: BatchId, time: u64, content: Content, body: Body, proof: &[u8]) -> Self {
        let mut header = Vec::with_capacity(Body::HEADER_ROOM);
        Writer::rpc(&mut header)
            .array(2)
            .bytes_header(body.bytes().len());
        let start = Body::HEADER_ROOM - header.len();
        let Body {
            mut buffer,
            payload_ends,
        } = body;
        buffer[start..Body::HEADER_ROOM].copy_from_slice(&header);
        Writer::rpc(&mut buffer).bytes(proof);
        // The memory budget counts only the length.
        buffer.shrink_to_fit();
        let buffer = Bytes::from(buffer);
        let Content {
            causal_deps,
            mut payloads,
            previous_digest,
            origins,
        } = content;
        // The history holds each message only once, and does not keep the caller's buffers alive.
        for (payload, end) in payloads.iter_mut().zip(payload_ends) {
            *payload = buffer.slice(end - payload.len()..end);
        }
        Self {
            id,
            time,
            causal_deps,
            payloads,
            previous_digest,
            origins,
            whole: buffer.slice(start..),
            age: 0,
        }
    }

    /// Decodes a copy of a batch, since a slice would keep the surrounding message in memory.
    pub(crate) fn received(whole: &[u8], age: u64) -> Result<Arc<Self>, DecodeError> {
        let batch = Self::read(&Bytes::copy_from_slice(whole))?;
        Ok(Arc::new(Self { age, ..batch }))
    }

    /// Decodes a batch, without [checking its token](MessageBatch::is_proven).
    pub(crate) fn read(whole: &Bytes) -> Result<Self, DecodeError> {
        let (body, _token) = parts(whole)?;
        let mut r = Reader::new(body);
        // Later releases may add fields.
        let fields = expect_fields(&mut r, "batch", 8, "a batch has too few fields")?;
        let topic = r.u64("topic")?;
        let sender = Sender::read(&mut r, "sender")?;
        let first = r.u64("number")?;
        let time = r.u64("time")?;
        let names = r.bytes("after")?.unwrap_or_default();
        let (names, rest) = names.as_chunks::<8>();
        let count = r.array("messages")?.unwrap_or_default();
        if !rest.is_empty() || names.len() > CAUSAL_DEPS_MAX || count > BATCH_MESSAGES_MAX {
            return Err(DecodeError::Malformed(
                "a batch names or has too many messages",
            ));
        }
        // Causal dependencies have only four bytes for the number.
        let most = if sender.group().is_some() {
            NUMBER_MAX
        } else {
            u32::MAX.into()
        };
        if !(1..most - BATCH_MESSAGES_MAX as u64).contains(&first) {
            return Err(DecodeError::OutOfRange { field: "number" });
        }
        let mut payloads = Vec::with_capacity(count);
        for _ in 0..count {
            let payload = r.bytes("message")?.unwrap_or_default();
            if payload.len() > MESSAGE_BYTES_MAX {
                return Err(DecodeError::Malformed("a message is too long"));
            }
            payloads.push(whole.slice_ref(payload));
        }
        let previous_digest = whole.slice_ref(r.bytes("batch before")?.unwrap_or_default());
        if !previous_digest.is_empty() && previous_digest.len() != DIGEST_BYTES {
            return Err(DecodeError::Malformed(
                "a batch is missing the digest of the previous batch",
            ));
        }
        let has_origins = sender.group().is_some() && fields > 8;
        let origins = if has_origins {
            Origins::read(&mut r, "origins")?
        } else {
            Vec::new()
        };
        if !origins.is_empty() && messages_of(&origins) != count as u64 {
            return Err(DecodeError::Malformed(
                "a batch's message count does not match its authors",
            ));
        }
        let causal_deps = names
            .iter()
            .map(|[a, b, c, d, e, f, g, h]| ShortId {
                sender: u32::from_be_bytes([*a, *b, *c, *d]),
                number: u32::from_be_bytes([*e, *f, *g, *h]).into(),
            })
            .collect();
        let id = BatchId {
            topic,
            sender,
            first,
        };
        Ok(Self {
            id,
            time,
            causal_deps,
            payloads,
            previous_digest,
            origins,
            whole: whole.clone(),
            age: 0,
        })
    }

    /// Recomputes an HMAC token with the cluster's primary key, since members that join after a key
    /// rotation do not have the old key.
    pub(crate) fn with_current_token(
        self: Arc<Self>,
        token: Token,
        keyring: &Keyring,
    ) -> Arc<Self> {
        if token != Token::Hmac || keyring.primary().is_none_or(|key| self.has_key(key)) {
            return self;
        }
        let Self {
            id,
            time,
            causal_deps,
            payloads,
            previous_digest,
            origins,
            ..
        } = (*self).clone();
        let content = Content {
            causal_deps,
            payloads,
            previous_digest,
            origins,
        };
        Self::write(
            id,
            time,
            content,
            Proof {
                token,
                keyring,
                own_key: None,
            },
        )
        .map_or(self, Arc::new)
    }

    /// Checks the token.
    pub(crate) fn is_proven(
        &self,
        token: Token,
        keyring: &Keyring,
        members: &KeyDirectory,
    ) -> Signed {
        let Ok((body, proof)) = parts(&self.whole) else {
            return Signed::No;
        };
        let is_proven = match token {
            Token::None => true,
            Token::Hash => sha256::<DIGEST_BYTES>(body) == proof,
            Token::Hmac => keyring.keys().iter().any(|key| self.has_key(key)),
            Token::Ed25519 => {
                let sender = &self.id.sender;
                return members.is_signed(&sender.member, &signed(sender, body), proof);
            }
        };
        if is_proven { Signed::Yes } else { Signed::No }
    }

    /// Returns whether this key has signed the batch.
    pub(crate) fn is_signed_by(&self, key: &PublicKey) -> bool {
        parts(&self.whole)
            .is_ok_and(|(body, proof)| keys::is_signed(key, &signed(&self.id.sender, body), proof))
    }

    /// Returns whether the batch's HMAC was made with this key.
    fn has_key(&self, key: &Key) -> bool {
        parts(&self.whole)
            .is_ok_and(|(body, proof)| hmac::verify(&token_key(key), body, proof).is_ok())
    }

    /// The digest by which the publisher's next batch refers to this batch.
    pub(crate) fn digest(&self) -> Bytes {
        let body = parts(&self.whole).map_or_default(|(body, _)| body);
        Bytes::copy_from_slice(&sha256::<DIGEST_BYTES>(body))
    }
}

/// Verifies the tokens of several batches. Once a batch is verified, the hash chain also verifies
/// the earlier batch that it refers to, which saves a signature check.
pub(crate) fn proofs(
    batches: &[Arc<MessageBatch>],
    mut proof: impl FnMut(&MessageBatch) -> Signed,
) -> Vec<Signed> {
    let mut named = BTreeMap::new();
    let mut proofs = Vec::new();
    for batch in batches.iter().rev() {
        let by = (batch.id.topic, &batch.id.sender);
        let is_named = named
            .get(&by)
            .is_some_and(|named: &BTreeSet<&Bytes>| named.contains(&batch.digest()));
        let proof = if is_named { Signed::Yes } else { proof(batch) };
        if proof == Signed::Yes && !batch.previous_digest.is_empty() {
            named.entry(by).or_default().insert(&batch.previous_digest);
        }
        proofs.push(proof);
    }
    proofs.reverse();
    proofs
}

/// Returns the bytes to sign. The authority's batches are large, so it signs their hash, which is
/// faster.
fn signed<'a>(sender: &Sender, body: &'a [u8]) -> Cow<'a, [u8]> {
    match sender.group() {
        None => Cow::Borrowed(body),
        Some(_) => Cow::Owned(sha256::<DIGEST_BYTES>(body).to_vec()),
    }
}

pub(super) fn messages_of(origins: &[Origin]) -> u64 {
    origins.iter().map(|origin| u64::from(origin.count)).sum()
}

fn parts(whole: &[u8]) -> Result<(&[u8], &[u8]), DecodeError> {
    let r = &mut Reader::new(whole);
    expect_fields(r, "batch", 2, "a batch has no token")?;
    Ok((
        r.bytes("batch")?.unwrap_or_default(),
        r.bytes("token")?.unwrap_or_default(),
    ))
}

/// Derives the HMAC key for tokens from a gossip key.
fn token_key(key: &Key) -> hmac::Key {
    let derived = hmac::sign(&hmac::Key::new(HMAC_SHA256, key.as_bytes()), TOKEN_KEY);
    hmac::Key::new(HMAC_SHA256, derived.as_ref())
}

/// Whether this is a valid name for a topic.
pub(crate) fn is_topic_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && !name.chars().any(|c| c.is_control() || c.is_whitespace())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn own_key() -> OwnKey {
        OwnKey::new([7; 32], &"ada".into(), 1, None).unwrap()
    }

    fn book() -> KeyDirectory {
        let mut book = KeyDirectory::default();
        book.take(&own_key().claim);
        book
    }

    fn batch(first: u64, previous_digest: Bytes, token: Token, keyring: &Keyring) -> MessageBatch {
        let id = BatchId {
            topic: 7,
            sender: Sender {
                member: "ada".into(),
                life: 9,
            },
            first,
        };
        let causal_deps = vec![
            ShortId {
                sender: 1,
                number: 2,
            },
            ShortId {
                sender: u32::MAX,
                number: 1,
            },
        ];
        let proof = Proof {
            token,
            keyring,
            own_key: Some(&own_key()),
        };
        let payloads = vec!["a".into(), Bytes::new()];
        let content = Content {
            causal_deps,
            payloads,
            previous_digest,
            origins: Vec::new(),
        };
        MessageBatch::write(id, 1_700_000_000_000, content, proof).unwrap()
    }

    #[test]
    fn batches_are_read_as_they_are_written_and_proven_by_their_token() {
        let [old, new, other] = [1, 2, 3].map(|byte| Key::new(&[byte; 32]).unwrap());
        let ring = Keyring::new([old.clone()]);
        let rotated = Keyring::new([new, old]);
        let foreign = Keyring::new([other]);
        for token in [Token::None, Token::Hash, Token::Hmac, Token::Ed25519] {
            let batch = batch(3, Bytes::from_static(&[5; 32]), token, &ring);
            assert_eq!(MessageBatch::read(&batch.whole), Ok(batch.clone()));
            assert_eq!(batch.numbers(), 3..5);
            assert!(
                batch
                    .whole
                    .as_ptr_range()
                    .contains(&batch.payloads[0].as_ptr()),
                "a message was copied"
            );
            let is_proven = |batch: &MessageBatch, ring: &Keyring| {
                batch.is_proven(token, ring, &book()) == Signed::Yes
            };
            assert!(is_proven(&batch, &rotated));
            assert_eq!(is_proven(&batch, &foreign), token != Token::Hmac);
            let mut damaged = batch.whole.to_vec();
            damaged[20] ^= 1;
            let is_taken =
                MessageBatch::read(&damaged.into()).is_ok_and(|batch| is_proven(&batch, &ring));
            assert!(!is_taken || token == Token::None, "{token}");
            if token == Token::Ed25519 {
                assert_eq!(
                    batch.is_proven(token, &ring, &KeyDirectory::default()),
                    Signed::Unknown
                );
            }
        }
        let unproven = batch(3, Bytes::new(), Token::None, &ring);
        assert_eq!(unproven.is_proven(Token::Hash, &ring, &book()), Signed::No);
        let old = Arc::new(batch(3, Bytes::new(), Token::Hmac, &ring));
        let with_current_token = Arc::clone(&old).with_current_token(Token::Hmac, &foreign);
        assert_eq!(old.is_proven(Token::Hmac, &foreign, &book()), Signed::No);
        assert_eq!(
            with_current_token.is_proven(Token::Hmac, &foreign, &book()),
            Signed::Yes
        );
        assert_eq!(
            (
                &with_current_token.id,
                &with_current_token.payloads,
                &with_current_token.causal_deps
            ),
            (&old.id, &old.payloads, &old.causal_deps)
        );
    }

    #[test]
    fn the_last_signature_proves_all_before_it() {
        let mut batches = Vec::new();
        let mut previous_digest = Bytes::new();
        for number in 0..4 {
            let next = Arc::new(batch(
                1 + 2 * number,
                previous_digest,
                Token::Ed25519,
                &Keyring::default(),
            ));
            previous_digest = next.digest();
            batches.push(next);
        }
        let looked_at = |batches: &[Arc<MessageBatch>]| {
            let mut asked = Vec::new();
            let proofs = proofs(batches, |batch| {
                asked.push(batch.id.first);
                batch.is_proven(Token::Ed25519, &Keyring::default(), &book())
            });
            (asked, proofs)
        };
        assert_eq!(looked_at(&batches), (vec![7], vec![Signed::Yes; 4]));
        // A changed batch breaks the hash chain.
        let mut forged = batches[1].whole.to_vec();
        let at = forged
            .windows(3)
            .position(|window| window == [0xc4, 1, b'a'])
            .unwrap();
        forged[at + 2] = b'b';
        batches[1] = Arc::new(MessageBatch::read(&forged.into()).unwrap());
        assert_eq!(
            looked_at(&batches),
            (
                vec![7, 3, 1],
                vec![Signed::Yes, Signed::No, Signed::Yes, Signed::Yes]
            )
        );
    }

    #[test]
    fn a_truncated_batch_is_rejected() {
        let whole = batch(3, Bytes::new(), Token::Hash, &Keyring::default()).whole;
        for cut in 0..whole.len() {
            assert!(MessageBatch::read(&whole.slice(..cut)).is_err(), "{cut}");
        }
    }
}
