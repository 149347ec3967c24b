//! The records that a member holds, and the rules by which one replaces another.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::limits::{GRANT_BYTES_MAX, GRANTS_MAX, PEER_FACTOR};
use crate::trust::checkpoint::{Checkpoint, is_live};
use crate::trust::directory;
use crate::trust::record::{Fingerprint, Record, kind};
use crate::trust::signature::PublicKey;

/// Replicas compare their records in this many groups, by the first byte of the fingerprint.
pub(super) const BUCKETS: usize = 256;

/// The number and total size of some records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Usage {
    /// The number of records.
    pub records: u64,
    /// Their total size.
    pub bytes: u64,
}

impl Usage {
    fn of(record: &Record) -> Self {
        Self {
            records: 1,
            bytes: record.as_bytes().len() as u64,
        }
    }

    fn plus(self, other: Self) -> Self {
        Self {
            records: self.records + other.records,
            bytes: self.bytes + other.bytes,
        }
    }

    fn minus(self, other: Self) -> Self {
        Self {
            records: self.records - other.records,
            bytes: self.bytes - other.bytes,
        }
    }
}

/// The state of the operator records on one member. The counters start at zero with the process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Status {
    /// The records that trusted keys have signed, except for checkpoints.
    pub all: Usage,
    /// The subset of `all` that excludes revocations and deleted policies. Only these records are
    /// limited.
    pub grants: Usage,
    /// The subset of `all` that revokes members or closes join tokens.
    pub bans: Usage,
    /// The number of stored records whose key is no longer trusted.
    pub untrusted: u64,
    /// Counts the records that were accepted as new.
    pub accepted: u64,
    /// Counts the records that were rejected because their key is not trusted.
    pub rejected_untrusted: u64,
    /// Counts the records that were rejected because their signature is wrong.
    pub rejected_forged: u64,
    /// Counts the records that were rejected because a limit was reached.
    pub rejected_full: u64,
    /// Counts the stored records that were dropped because of a checkpoint.
    pub forgotten: u64,
    /// Counts the records that were ignored because a checkpoint has forgotten them.
    pub rejected_forgotten: u64,
    /// Whether the last write to the disk failed.
    pub is_disk_failing: bool,
}

impl Status {
    /// Returns the limits on [`Status::grants`].
    pub fn grants_max(&self) -> Usage {
        Usage {
            records: GRANTS_MAX,
            bytes: GRANT_BYTES_MAX,
        }
    }
}

/// The result of merging a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Merged {
    New,
    /// The same record is stored already.
    Known,
    /// A record that supersedes the incoming record is already stored.
    Outdated,
    /// A checkpoint has forgotten the record.
    Forgotten,
    Rejected(Rejection),
}

/// Where a record comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Application,
    Peer,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rejection {
    Untrusted,
    Forged,
    Full,
}

#[derive(Debug, Clone)]
pub(super) struct Contents {
    keys: BTreeSet<PublicKey>,
    /// Every record, by [slot](Record::slot). A record whose key was removed stays, in case the key
    /// returns.
    slots: BTreeMap<Bytes, Record>,
    /// The records of trusted keys. Only these are compared and passed on, because no other member
    /// would accept the rest.
    shared: BTreeMap<Fingerprint, Record>,
    /// The sum of the shared fingerprints in each bucket.
    sums: Vec<u128>,
    /// The stored records that are checkpoints.
    checkpoints: Vec<Checkpoint>,
    /// The records that were dropped during the current input, each with the horizon of its
    /// checkpoint.
    pub(super) dropped: Vec<(Record, u64)>,
    /// Increases whenever the records or the keys change.
    pub(super) generation: u64,
    /// The generation of the last change that may concern identities.
    pub(super) identity_generation: u64,
    /// Increases whenever a checkpoint removes records.
    pub(super) removals: u64,
    pub(super) status: Status,
    /// A planted bug.
    pub(super) lets_tokens_return: bool,
}

impl Default for Contents {
    fn default() -> Self {
        Self {
            keys: BTreeSet::new(),
            slots: BTreeMap::new(),
            shared: BTreeMap::new(),
            sums: vec![0; BUCKETS],
            checkpoints: Vec::new(),
            dropped: Vec::new(),
            generation: 0,
            identity_generation: 0,
            removals: 0,
            status: Status::default(),
            lets_tokens_return: false,
        }
    }
}

impl Contents {
    pub(super) fn keys(&self) -> &BTreeSet<PublicKey> {
        &self.keys
    }

    pub(super) fn checkpoints(&self) -> &[Checkpoint] {
        &self.checkpoints
    }

    pub(super) fn is_empty(&self) -> bool {
        self.shared.is_empty()
    }

    pub(super) fn records(&self) -> impl Iterator<Item = &Record> {
        self.slots.values()
    }

    pub(super) fn of_kind(&self, kind: &str) -> impl Iterator<Item = &Record> {
        // '0' follows the '/' that ends the kind in a slot.
        let [first, end] = [format!("{kind}/"), format!("{kind}0")].map(Bytes::from);
        self.slots.range(first..end).map(|(_, record)| record)
    }

    pub(super) fn in_slot(&self, slot: &[u8]) -> Option<&Record> {
        self.slots.get(slot)
    }

    pub(super) fn shared(&self, fingerprint: &Fingerprint) -> Option<&Record> {
        self.shared.get(fingerprint)
    }

    /// Returns the shared records of one bucket.
    pub(super) fn bucket(&self, bucket: u8) -> impl Iterator<Item = &Record> {
        let mut first = [0; 16];
        let mut last = [u8::MAX; 16];
        first[0] = bucket;
        last[0] = bucket;
        self.shared.range(first..=last).map(|(_, record)| record)
    }

    pub(super) fn sum(&self, bucket: u8) -> Fingerprint {
        self.sums[usize::from(bucket)].to_be_bytes()
    }

    /// Returns the sum of all shared fingerprints.
    pub(super) fn digest(&self) -> Fingerprint {
        self.sums
            .iter()
            .fold(0, |total: u128, sum| total.wrapping_add(*sum))
            .to_be_bytes()
    }

    /// Replaces the trusted keys. Returns whether they have changed.
    pub(super) fn trust(&mut self, keys: BTreeSet<PublicKey>) -> bool {
        if keys == self.keys {
            return false;
        }
        let records: Vec<_> = self.records().cloned().collect();
        for record in &records {
            self.unindex(record);
        }
        self.keys = keys;
        for record in &records {
            self.index(record);
        }
        self.generation += 1;
        self.identity_generation = self.generation;
        for checkpoint in self.checkpoints.clone() {
            self.apply(&checkpoint);
        }
        true
    }

    /// Stores a record, if it is authentic and replaces whatever its slot holds.
    pub(super) fn merge(&mut self, record: &Record, source: Source) -> Merged {
        let merged = self.judge(record, source);
        match merged {
            Merged::New => {
                self.insert(record.clone());
                self.status.accepted += 1;
            }
            Merged::Known | Merged::Outdated => {}
            Merged::Forgotten => self.status.rejected_forgotten += 1,
            Merged::Rejected(Rejection::Untrusted) => self.status.rejected_untrusted += 1,
            Merged::Rejected(Rejection::Forged) => self.status.rejected_forged += 1,
            Merged::Rejected(Rejection::Full) => self.status.rejected_full += 1,
        }
        merged
    }

    /// The signature is verified last, because gossip delivers most records several times.
    fn judge(&self, record: &Record, source: Source) -> Merged {
        let present = self.slots.get(&record.slot());
        if !self.is_trusted(record) {
            Merged::Rejected(Rejection::Untrusted)
        } else if present == Some(record) {
            Merged::Known
        } else if present.is_some_and(|present| self.rank(present) > self.rank(record)) {
            Merged::Outdated
        } else if self.forgotten_by(record).is_some() {
            Merged::Forgotten
        } else if !record.has_valid_signature() {
            Merged::Rejected(Rejection::Forged)
        } else if !self.has_room(
            record,
            present.filter(|present| self.is_trusted(present)),
            source,
        ) {
            Merged::Rejected(Rejection::Full)
        } else {
            Merged::New
        }
    }

    /// Stores a record from the disk, unless a checkpoint has forgotten it.
    pub(super) fn restore(&mut self, record: Record) {
        match self.forgotten_by(&record).map(Checkpoint::horizon) {
            Some(horizon) => self.dropped.push((record, horizon)),
            None => self.insert(record),
        }
    }

    fn forgotten_by(&self, record: &Record) -> Option<&Checkpoint> {
        self.checkpoints
            .iter()
            .find(|checkpoint| checkpoint.forgets(record, &self.keys))
    }

    /// Stores a record without any check, and applies it if it is a checkpoint.
    pub(super) fn insert(&mut self, record: Record) {
        let checkpoint = Checkpoint::of(&record);
        let is_about_identities = directory::KINDS.contains(&record.kind())
            || checkpoint
                .as_ref()
                .is_some_and(Checkpoint::is_about_identities);
        self.store(record);
        if let Some(checkpoint) = checkpoint {
            self.apply(&checkpoint);
        }
        if is_about_identities {
            self.identity_generation = self.generation;
        }
    }

    /// Drops the records that a checkpoint forgets.
    fn apply(&mut self, checkpoint: &Checkpoint) {
        let forgotten = self
            .records()
            .filter(|record| checkpoint.forgets(record, &self.keys));
        let forgotten: Vec<_> = forgotten.cloned().collect();
        self.removals += u64::from(!forgotten.is_empty());
        for record in forgotten {
            self.slots.remove(&record.slot());
            self.unindex(&record);
            self.dropped.push((record, checkpoint.horizon()));
        }
        self.checkpoints = self
            .of_kind(kind::CHECKPOINT)
            .filter_map(Checkpoint::of)
            .collect();
    }

    pub(super) fn store(&mut self, record: Record) {
        if let Some(replaced) = self.slots.remove(&record.slot()) {
            self.unindex(&replaced);
        }
        self.index(&record);
        self.slots.insert(record.slot(), record);
        self.generation += 1;
    }

    fn is_trusted(&self, record: &Record) -> bool {
        self.keys.contains(record.signer())
    }

    /// A policy or token keeps its rank when its signing key is no longer trusted, so that an older
    /// version cannot return. The exception is an implausible serial, with which a stolen key could
    /// block the slot forever. A revocation or checkpoint by an untrusted key loses to one by a
    /// trusted key, because other members accept only the latter.
    fn rank<'a>(&self, record: &'a Record) -> (bool, bool, u64, &'a Bytes) {
        let is_final = record.is_revocation() && !self.lets_tokens_return;
        let keeps_rank = !record.is_revocation() && record.kind() != kind::CHECKPOINT;
        let serial_counts = self.is_trusted(record) || keeps_rank && record.has_plausible_serial();
        (is_final, serial_counts, record.serial(), record.as_bytes())
    }

    fn has_room(&self, record: &Record, replaced: Option<&Record>, source: Source) -> bool {
        let freed = replaced.filter(|it| is_grant(it)).map_or_default(Usage::of);
        let factor = if source == Source::Peer {
            PEER_FACTOR
        } else {
            1
        };
        let used = self.status.grants;
        let after = used.plus(Usage::of(record)).minus(freed);
        !is_grant(record)
            || after.records <= (GRANTS_MAX * factor).max(used.records)
                && after.bytes <= (GRANT_BYTES_MAX * factor).max(used.bytes)
    }

    fn index(&mut self, record: &Record) {
        if self.is_trusted(record) {
            self.shared.insert(record.fingerprint(), record.clone());
            self.account(record, u128::wrapping_add, Usage::plus);
        } else {
            self.status.untrusted += 1;
        }
    }

    fn unindex(&mut self, record: &Record) {
        if self.shared.remove(&record.fingerprint()).is_some() {
            self.account(record, u128::wrapping_sub, Usage::minus);
        } else {
            self.status.untrusted -= 1;
        }
    }

    /// Adds a shared record to the sums and totals, or subtracts it.
    fn account(
        &mut self,
        record: &Record,
        sum: fn(u128, u128) -> u128,
        total: fn(Usage, Usage) -> Usage,
    ) {
        let fingerprint = record.fingerprint();
        let bucket = &mut self.sums[usize::from(fingerprint[0])];
        *bucket = sum(*bucket, u128::from_be_bytes(fingerprint));
        if record.kind() == kind::CHECKPOINT {
            return;
        }
        self.status.all = total(self.status.all, Usage::of(record));
        if is_grant(record) {
            self.status.grants = total(self.status.grants, Usage::of(record));
        } else if is_ban(record) {
            self.status.bans = total(self.status.bans, Usage::of(record));
        }
    }
}

fn is_grant(record: &Record) -> bool {
    match record.kind() {
        kind::POLICY => is_live(record, 0),
        kind::CHECKPOINT => false,
        _ => !record.is_revocation(),
    }
}

fn is_ban(record: &Record) -> bool {
    matches!(record.kind(), kind::REVOKED_MEMBER | kind::CLOSED_TOKEN)
}
