//! Passes a busy lock to its first waiter in the same log entry as the release, so that a handover
//! takes one disk sync.
//!
//! A waiter consents by storing a *claim* in its queue entry: a marker, followed by the value that
//! it wants the lock to have. The member that releases the lock then submits the waiter's
//! acquisition as a second command. That is an ordinary transaction, so voters of every release
//! apply it. Without it, the waiter acquires the lock itself.

use std::sync::Arc;

use bytes::Bytes;
use thane_core::consistent::{Check, Command, ConsistentStore, Step};

use super::queue::{self, Entry};

/// The start of a claim. The last byte is the version.
const MARKER: &[u8] = b"\0claim\x01";
/// Maximum size of the value in a claim.
const VALUE_BYTES_MAX: usize = 512;
/// How long a claim is honored. If the waiter's member has died meanwhile, the lock stays held
/// until the lease expires.
pub(super) const CLAIM_TTL_MS: u64 = 1000;

/// Encodes a claim, unless the value is too large.
pub(super) fn claim(value: &[u8]) -> Option<Bytes> {
    (value.len() <= VALUE_BYTES_MAX).then(|| [MARKER, value].concat().into())
}

/// Whether a client's transaction would store a claim. Permission to write queue entries must not
/// grant a lock.
pub(super) fn forges_claim(steps: &[Step]) -> bool {
    let joins =
        |step: &Step| matches!(step, Step::Acquire { key, .. } if queue::parse(key).is_some());
    let claims = |step: &Step| match step {
        Step::Put { value, .. } | Step::Acquire { value, .. } => value.starts_with(MARKER),
        _ => false,
    };
    steps.iter().any(joins) && steps.iter().any(claims)
}

/// Returns the acquisition that should follow this command, if the command frees a lock that the
/// first waiter has claimed.
pub(super) fn after(
    command: &Command,
    store: &ConsistentStore,
    leader_time: u64,
) -> Option<Command> {
    let lock = freed_key(command, store)?;
    if store.coverage().is_some() && !queue::lock_parts(lock).iter().all(|it| store.covers(it)) {
        return None;
    }
    store.get(lock)?.holder?;
    let &Entry { pair, holder, .. } = queue::entries(store, lock).first()?;
    // Any later write to the entry withdraws the claim.
    let is_valid =
        pair.modified == holder.fence && leader_time.saturating_sub(holder.since) < CLAIM_TTL_MS;
    let value = pair
        .value
        .slice_ref(pair.value.strip_prefix(MARKER).filter(|_| is_valid)?);
    Some(Command::Transact(vec![
        Step::Check {
            key: Arc::clone(&pair.key),
            is: Check::Modified(pair.modified),
        },
        Step::Delete {
            key: Arc::clone(&pair.key),
            expects: None,
        },
        Step::Acquire {
            key: Arc::clone(lock),
            value,
            flags: 0,
            session: holder.session,
        },
    ]))
}

fn freed_key<'a>(command: &'a Command, store: &'a ConsistentStore) -> Option<&'a Arc<str>> {
    match command {
        Command::End(session) => {
            store.cached_session(*session)?;
            store.locks_of(*session).next()
        }
        Command::Transact(steps) => match &steps[..] {
            [Step::Release { key, .. }] | [Step::Check { .. }, Step::Delete { key, .. }] => {
                Some(key)
            }
            _ => None,
        },
        _ => None,
    }
}
