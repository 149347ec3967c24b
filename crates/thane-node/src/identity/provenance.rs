//! Keeps a new join token from bringing a member's data into another cluster.
//!
//! A member whose data dates from an operator key that it no longer trusts has either missed the
//! replacement of that key, or was given the configuration of another cluster. It cannot tell which,
//! but its peers can: its own cluster has signed its old join token again, and no other cluster
//! knows that token. The member therefore keeps its old identity until it has the new record.

use thane_core::identity::Identity;
use thane_core::operator::{Record, kind};

use super::token::JoinToken;
use crate::access::OperatorPublicKey;

/// Returns the operator key under which the member's data was written, if nothing shows that
/// `token` belongs to the same cluster. `stored` are the persisted operator records. A member stores
/// only the records of trusted keys, so each of their signers was trusted at some time.
pub(super) fn former_operator(
    stored: &[Record],
    trusted: &[OperatorPublicKey],
    identity: Option<&Identity>,
    token: &JoinToken,
) -> Option<OperatorPublicKey> {
    let signer = |record: &Record| OperatorPublicKey(*record.signer());
    let former: Vec<_> = stored
        .iter()
        .filter(|record| !trusted.contains(&signer(record)))
        .collect();
    let mut tokens = former.iter().filter(|it| it.kind() == kind::JOIN_TOKEN);
    // Trusted records prove nothing, because an agent adds those in its configuration at every start.
    let evidence = match identity {
        Some(identity) => tokens.find(|it| it.id()[..] == identity.credential().token()),
        None if former.len() == stored.len() => former.first(),
        None => tokens.next(),
    };
    let key = signer(evidence?);
    let is_of_that_time =
        token.signer() == key || former.iter().any(|it| it.id()[..] == token.id());
    (!is_of_that_time).then_some(key)
}

/// Describes the problem and its remedies.
pub(super) fn explain(key: OperatorPublicKey) -> String {
    format!(
        "this data directory was written under the operator key {key}, which is not in \
         operator_public_keys, so it may belong to another cluster. If it does, move the data \
         directory aside. To bring its data into this cluster instead, add that key to \
         operator_public_keys for one start"
    )
}
