//! The store's capacity, and the reserve that keeps a full store usable.
//!
//! An application whose data has filled the store must still be able to fail over, which takes a
//! lock and often a small record about the new leader.

use bytes::Bytes;
use thane_wire::wire;

use super::limits::{BYTES_MAX, CAPACITY_MAX, CAPACITY_MIN, KEY_BYTES_MAX, LONG_KEY_BYTES_MAX};
use super::{Command, ConsistentStore};

/// The reserve is this fraction of the capacity, in addition to it.
const RESERVE_SHARE: usize = 32;
/// Maximum size of a pair that may use the reserve.
const SMALL_BYTES_MAX: usize = 16 << 10;
/// A directory with this many keys holds bulk data, which would use up the reserve.
const BULK_KEYS_MIN: usize = 256;

/// The first byte of [`Command::Lead`].
const LEAD: u8 = 1;

/// Why a key is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Data,
    Lock,
}

impl Command {
    /// Encodes a [`Command::Lead`] that also sets the capacity.
    pub fn lead_with_capacity(epoch: u64, bytes: usize) -> Bytes {
        wire::encode(&(Self::Lead { epoch }, bytes as u64)).into()
    }

    pub(super) fn capacity_in(encoded: &Bytes) -> Option<u64> {
        let (_, bytes): (Self, u64) =
            wire::decode(Some(encoded).filter(|it| it.first() == Some(&LEAD))?).ok()?;
        (CAPACITY_MIN as u64..=CAPACITY_MAX as u64)
            .contains(&bytes)
            .then_some(bytes)
    }
}

impl ConsistentStore {
    /// The capacity: the maximum of [`ConsistentStore::bytes`], except for locks and small records.
    pub const fn bytes_max(&self) -> usize {
        if self.is_resized() {
            self.capacity as usize
        } else {
            BYTES_MAX
        }
    }

    /// The size that [`ConsistentStore::bytes`] never exceeds.
    pub const fn bytes_max_with_reserve(&self) -> usize {
        self.bytes_max() + self.capacity as usize / RESERVE_SHARE
    }

    /// Maximum size of a key, in bytes.
    pub const fn key_bytes_max(&self) -> usize {
        if self.is_resized() {
            LONG_KEY_BYTES_MAX
        } else {
            KEY_BYTES_MAX
        }
    }

    /// Whether the store has a capacity of its own, instead of the fixed limits of Thane 0.1.1.
    pub const fn is_resized(&self) -> bool {
        self.capacity > 0
    }

    pub(super) fn resize(&mut self, capacity: u64) {
        self.capacity = capacity;
    }

    /// Whether the store may grow to `total` bytes by a pair of `size` bytes.
    pub(super) fn has_room(&self, key: &str, size: usize, total: usize, purpose: Purpose) -> bool {
        if total <= self.bytes_max() {
            return true;
        }
        if size > SMALL_BYTES_MAX || total > self.bytes_max_with_reserve() {
            return false;
        }
        if purpose == Purpose::Lock {
            return true;
        }
        // Data can take half of the reserve, however it is arranged. Next to a lock, such as a
        // leader's record, it can take another quarter.
        let neighbors = || self.list(directory(key), None);
        let quarter = self.capacity as usize / RESERVE_SHARE / 4;
        let has_lock = || {
            neighbors().any(|pair| pair.holder.is_some() && directory(&pair.key) == directory(key))
        };
        let excess = total - self.bytes_max();
        neighbors().nth(BULK_KEYS_MIN).is_none()
            && (excess <= 2 * quarter || excess <= 3 * quarter && has_lock())
    }
}

/// The first two levels of a key's directory. Vault, for example, keeps its leader under
/// `vault/core/`, and its tokens under `vault/sys/`.
fn directory(key: &str) -> &str {
    let end = key
        .match_indices('/')
        .take(2)
        .last()
        .map_or(0, |(at, _)| at + 1);
    &key[..end]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consistent::{Outcome, Session, SessionId, Step, Why};

    fn resized(bytes: usize) -> ConsistentStore {
        let mut store = ConsistentStore::default();
        store.apply_encoded(1, 0, &Command::lead_with_capacity(7, bytes));
        store
    }

    fn run(store: &mut ConsistentStore, step: Step) -> Result<(), Why> {
        match store
            .apply(store.revision() + 1, 0, &Command::Transact(vec![step]))
            .outcome
        {
            Outcome::Done(_) => Ok(()),
            Outcome::Refused(refusals) => Err(refusals[0].why),
        }
    }

    fn put(store: &mut ConsistentStore, key: &str, bytes: usize) -> Result<(), Why> {
        run(
            store,
            Step::Put {
                key: key.into(),
                value: vec![0; bytes].into(),
                flags: 0,
                expects: None,
            },
        )
    }

    #[test]
    fn a_store_that_is_full_of_tokens_still_takes_a_lock_a_leader_and_deletions() {
        let mut store = resized(CAPACITY_MIN);
        for bytes in [2000, 0] {
            let full = (0..).find_map(|number| {
                put(&mut store, &format!("vault/sys/{bytes}/{number}"), bytes).err()
            });
            assert_eq!(full, Some(Why::Full));
        }
        assert_eq!(put(&mut store, "vault/core/large", 20_000), Err(Why::Full));
        assert_eq!(put(&mut store, "vault/core/leader/1", 1500), Ok(()));

        let full = (0..).find_map(|number| put(&mut store, &format!("{number}/key"), 0).err());
        assert_eq!(full, Some(Why::Full));
        let session = SessionId::from_bytes([1; 16]);
        store.apply(
            store.revision() + 1,
            0,
            &Command::Open {
                id: session,
                session: Session::default(),
            },
        );
        let acquire = Step::Acquire {
            key: "vault/core/lock".into(),
            value: "b".into(),
            flags: 0,
            session,
        };
        assert_eq!(put(&mut store, "vault/core/leader/2", 1500), Err(Why::Full));
        assert_eq!(run(&mut store, acquire), Ok(()));
        assert_eq!(put(&mut store, "vault/core/leader/2", 1500), Ok(()));
        assert_eq!(put(&mut store, "users/1/profile", 1500), Err(Why::Full));
        let lock = Step::Acquire {
            key: "app/jobs/lock".into(),
            value: "b".into(),
            flags: 0,
            session,
        };
        assert_eq!(run(&mut store, lock), Ok(()));
        assert_eq!(put(&mut store, "app/data", 1500), Err(Why::Full));
        assert_eq!(
            run(&mut store, Step::DeleteTree("vault/sys/".into())),
            Ok(())
        );
    }

    #[test]
    fn only_a_store_with_a_capacity_takes_long_keys() {
        let long_key = "k".repeat(LONG_KEY_BYTES_MAX);
        assert_eq!(
            put(&mut ConsistentStore::default(), &long_key, 0),
            Err(Why::Invalid)
        );
        let mut store = resized(2 * BYTES_MAX);
        assert_eq!(
            put(&mut store, &format!("{long_key}k"), 0),
            Err(Why::Invalid)
        );
        assert_eq!(put(&mut store, &long_key, 0), Ok(()));
        assert_eq!(ConsistentStore::decode(&store.encode()), Ok(store));
    }

    #[test]
    fn the_first_formats_of_a_capacity_are_read() {
        let command = Bytes::from_static(&[1, 7, 0xce, 0x10, 0, 0, 0]);
        assert_eq!(Command::decode(&command), Ok(Command::Lead { epoch: 7 }));
        assert_eq!(Command::capacity_in(&command), Some(256 << 20));
        let store =
            ConsistentStore::decode(&[1, 1, 0x90, 0x90, 0x90, 0x90, 0xce, 0x10, 0, 0, 0, 0xc3])
                .unwrap();
        assert_eq!(store.bytes_max(), 256 << 20);
    }
}
