//! The policies in a backup that the cluster has changed since.
//!
//! The later version of a record always wins, so only a new signature can bring back a saved one.

use std::time::SystemTime;

use thane_core::operator::checkpoint::is_live;
use thane_core::operator::{Record, kind};
use thane_wire::CollectExt;

use super::keys::{OperatorKey, OperatorPublicKey};
use super::snapshot::Snapshot;
use crate::Error;

impl Snapshot {
    /// Returns the policies among these records that are missing here, or have other rules.
    pub fn differing_policies<'a>(&self, saved: &'a [Record]) -> Vec<&'a Record> {
        let is_policy = |record: &&Record| record.kind() == kind::POLICY && is_live(record, 0);
        let present = self.records().iter().filter(is_policy);
        let present = present
            .filter(|record| self.trusts(record))
            .map(|record| (record.id(), record.body()))
            .collect_set();
        saved
            .iter()
            .filter(is_policy)
            .filter(|record| !present.contains(&(record.id(), record.body())))
            .collect()
    }
}

impl OperatorKey {
    /// Signs a new version of each [differing policy](Snapshot::differing_policies), with its saved
    /// rules. No other kind of record is signed, so no revocation is undone.
    ///
    /// # Errors
    /// If one of those policies has no valid signature of a trusted key. Anyone could have written
    /// it.
    pub fn restore_policies(
        &self,
        known: &Snapshot,
        saved: &[Record],
        now: SystemTime,
    ) -> Result<Vec<Record>, Error> {
        let sign = |policy: &Record| {
            let name = Snapshot::name_in(policy);
            if !known.trusts(policy) {
                return Err(Error::conflict(format!(
                    "the saved policy {name:?} was signed with the key {}, which is no longer \
                     trusted; add that key to operator_public_keys for the restore, or set the \
                     policy with 'thane acl policy set'",
                    OperatorPublicKey(*policy.signer())
                )));
            }
            if !policy.has_valid_signature() {
                return Err(Error::invalid(format!(
                    "the saved policy {name:?} has an invalid signature; do not trust this backup"
                )));
            }
            let serial = self.next_serial(known, kind::POLICY, policy.id(), now)?;
            self.signing
                .sign(kind::POLICY, policy.id(), serial, policy.body())
        };
        known
            .differing_policies(saved)
            .into_iter()
            .map(sign)
            .collect()
    }
}
