//! Decides what a new checkpoint keeps.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::{CollectExt, Error, wire};

use super::{
    Body, EXPIRY_PART, EXPIRY_VERSION, Hash, IDENTITY_PART, VERSION, hash, is_behind, part_of,
    subject,
};
use crate::trust::bodies::{PolicyBody, TokenBody, last_expiry};
use crate::trust::grant::Grant;
use crate::trust::record::{Record, SigningKey, kind};
use crate::trust::signature::PublicKey;

/// The usual distance between the horizon and the present. Every record has this long to reach the
/// signer.
pub const RETENTION: Duration = Duration::from_hours(7 * 24);
/// The horizon never passes this many of the newest records. A replica that has been isolated
/// therefore cannot pass judgment on the time that it has missed, and a clock that has just jumped
/// ahead cannot expire tokens.
const NEWEST_RETAINED: usize = 64;
/// A checkpoint is due when it forgets this fraction of its scope, within the following bounds.
const DUE_DIVISOR: usize = 20;
const DUE_MIN: usize = 32;
const DUE_MAX: usize = 256;
/// Maximum difference between the clocks that signed a join token and the revocation of one of its
/// members.
const SKEW_MAX_MS: u64 = 24 * 3600 * 1000;

/// The records that a [`Plan`] covers.
#[derive(Debug, Clone, Copy)]
pub enum Scope<'a> {
    /// Forgets expired tokens, and their revocations.
    Tokens,
    /// Forgets nothing, because a member that returns could revive a policy whose deletion has been
    /// forgotten.
    Policies,
    /// Retires the old join tokens that are not in use, **including those that have never been
    /// used**. Forgets their records, and the revocations of members that no remaining token
    /// admits.
    Identities {
        /// The join tokens of the members of all cells.
        in_use: &'a BTreeSet<PublicKey>,
    },
}

/// The checkpoint for one scope, before it is signed.
#[derive(Debug)]
pub struct Plan {
    body: Body,
    forgotten: Vec<Record>,
    covered: usize,
}

impl Plan {
    /// Plans a checkpoint from a replica's trusted keys and stored records. `cutoff_ms` is usually
    /// the [`RETENTION`] before the present, in milliseconds since 1970. To retire join tokens, the
    /// replica must have every record from before then.
    pub fn new(keys: &[PublicKey], records: &[Record], scope: Scope<'_>, cutoff_ms: u64) -> Self {
        let mut body = Body {
            version: EXPIRY_VERSION,
            horizon: horizon(records, cutoff_ms),
            keys: Vec::new(),
            kept: Bytes::new(),
            admitted: Bytes::new(),
        };
        let mut covered = Vec::new();
        match scope {
            Scope::Tokens => covered.extend(records.iter().filter(|it| last_expiry(it) < u64::MAX)),
            Scope::Policies => {}
            Scope::Identities { in_use } => {
                covered.extend(
                    records
                        .iter()
                        .filter(|it| part_of(it) == Some(IDENTITY_PART)),
                );
                let (kept, admitted) = join_tokens(&covered, keys, in_use, body.horizon);
                body.version = VERSION;
                body.keys = keys.to_vec();
                body.kept = entries(
                    kept.into_iter()
                        .map(|record| (subject(record), record.serial())),
                );
                body.admitted = entries(admitted);
            }
        }
        let forgotten = covered
            .iter()
            .copied()
            .filter(|record| body.forgets(record))
            .cloned()
            .collect();
        Self {
            body,
            forgotten,
            covered: covered.len(),
        }
    }

    /// The records that members will drop.
    pub fn forgotten(&self) -> &[Record] {
        &self.forgotten
    }

    /// Returns whether the checkpoint forgets enough records to be worth signing unasked.
    pub fn is_due(&self) -> bool {
        self.forgotten.len() >= (self.covered / DUE_DIVISOR).clamp(DUE_MIN, DUE_MAX)
    }

    /// Returns the records to submit, which are none if there is nothing to forget.
    ///
    /// # Errors
    /// If more than about 10,000 subjects stay, so that their list does not fit in a record, or if
    /// a record to forget is forged.
    pub fn sign(&self, key: &SigningKey) -> Result<Vec<Record>, Error> {
        // A compromised replica could otherwise provoke a checkpoint whenever it likes.
        if !self
            .forgotten
            .iter()
            .take(DUE_MAX)
            .all(Record::has_valid_signature)
        {
            return Err(Error::invalid(
                "a record has an invalid signature; do not trust the member that it came from",
            ));
        }
        if self.forgotten.is_empty() {
            return Ok(Vec::new());
        }
        let encoded = wire::encode(&self.body);
        let id = match self.body.version {
            EXPIRY_VERSION => vec![EXPIRY_PART],
            _ => [&[IDENTITY_PART][..], &hash(&encoded)].concat(),
        };
        Ok(vec![key.sign(
            kind::CHECKPOINT,
            &id,
            self.body.horizon,
            &encoded,
        )?])
    }
}

/// Returns whether a record is a policy or token that grants something at this time. An unreadable
/// one may.
pub fn is_live(record: &Record, at_ms: u64) -> bool {
    match record.kind() {
        kind::TOKEN => wire::decode(record.body()).map_or(true, |TokenBody { expires, .. }| {
            expires.is_none_or(|expires| expires > at_ms)
        }),
        kind::POLICY => {
            wire::decode(record.body()).map_or(true, |PolicyBody { rules }| rules.is_some())
        }
        _ => false,
    }
}

fn horizon(records: &[Record], cutoff_ms: u64) -> u64 {
    let changes = records
        .iter()
        .filter(|record| record.kind() != kind::CHECKPOINT);
    let mut serials: Vec<_> = changes.map(Record::serial).collect();
    serials.sort_unstable();
    serials
        .into_iter()
        .nth_back(NEWEST_RETAINED)
        .unwrap_or(0)
        .min(cutoff_ms)
}

/// Returns the join tokens and closed tokens that stay, and the members that those tokens admit.
fn join_tokens<'a>(
    records: &[&'a Record],
    keys: &[PublicKey],
    in_use: &BTreeSet<PublicKey>,
    horizon: u64,
) -> (Vec<&'a Record>, Vec<(Hash, u64)>) {
    let of_kind = |kind| {
        records
            .iter()
            .copied()
            .filter(move |record| record.kind() == kind)
    };
    let mut closings = of_kind(kind::CLOSED_TOKEN)
        .map(|it| (it.id(), it))
        .collect_map();
    let mut kept = Vec::new();
    let mut admitted = Vec::new();
    let mut retired = Vec::new();
    for token in of_kind(kind::JOIN_TOKEN) {
        let closing = closings.remove(token.id());
        let is_used = PublicKey::try_from(&token.id()[..]).is_ok_and(|id| in_use.contains(&id));
        if !is_used
            && [token]
                .into_iter()
                .chain(closing)
                .all(|record| is_behind(record, horizon))
        {
            retired.push(token.id());
            continue;
        }
        kept.push(token);
        // New members never receive a closing by a key that is no longer trusted.
        if let Some(closing) = closing.filter(|closing| keys.contains(closing.signer())) {
            admitted.extend(
                closing
                    .body()
                    .as_chunks::<32>()
                    .0
                    .iter()
                    .map(|member| (hash(member), 0)),
            );
        } else {
            let names =
                Grant::of(token).map_or_else(|| "*".to_owned(), |grant| grant.names().to_owned());
            admitted.push((
                hash(names.as_bytes()),
                token.serial().saturating_sub(SKEW_MAX_MS),
            ));
        }
    }
    // The rest are parts, or close tokens that have never been used, whose serials may be after the
    // horizon.
    let is_retired = |closing: &Record| retired.iter().any(|id| closing.id().starts_with(id));
    kept.extend(closings.into_values().filter(|it| !is_retired(it)));
    (kept, admitted)
}

/// Encodes sorted entries, with the lowest serial for each hash.
fn entries(entries: impl IntoIterator<Item = (Hash, u64)>) -> Bytes {
    let mut entries: Vec<_> = entries.into_iter().collect();
    entries.sort_unstable();
    entries.dedup_by_key(|(hash, _)| *hash);
    entries
        .into_iter()
        .flat_map(|(hash, serial)| hash.into_iter().chain(serial.to_be_bytes()))
        .collect()
}
