//! Backups of the keys, and the rules for restoring one into a store that is in use.

use std::sync::Arc;

use bytes::Bytes;
use thane_wire::wire::{Reader, Unbounded, Wire as _, Writer, wire};

use super::limits::VALUE_BYTES_MAX;
use super::{ConsistentStore, Epoch, OnEnd, Pair, Position, SnapshotError, Why};

/// The version of the encoding. Raft logs contain it.
const VERSION: u8 = 1;

/// All keys at one revision, without sessions and locks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeysBackup {
    /// The point in the cluster's history at which the keys were read.
    pub position: Position,
    /// The keys. A restore ignores their holders.
    pub pairs: Vec<Pair>,
}

wire! {
    struct KeysBackup { position, pairs: Unbounded }
}

impl KeysBackup {
    /// Encodes the backup.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(self.pairs.iter().map(Pair::bytes).sum());
        self.write(Writer::rpc(&mut out).uint(VERSION));
        out.into()
    }

    /// Decodes a backup.
    ///
    /// # Errors
    /// Fails if the bytes are corrupt or were written by a later release.
    pub fn decode(bytes: &[u8]) -> Result<Self, SnapshotError> {
        let r = &mut Reader::new(bytes);
        match r.u8("version")? {
            VERSION => Ok(Self::read(r, "backup")?),
            version => Err(SnapshotError::Version(version)),
        }
    }
}

impl ConsistentStore {
    /// Returns the keys as they would be if every session ended now. A session belongs to a running
    /// process, so it is meaningless by the time a backup is restored. The values share their
    /// memory with the store.
    pub fn backup(&self) -> KeysBackup {
        let pairs = self.pairs().iter().filter(|pair| {
            let session = pair.holder.and_then(|holder| self.session(holder.session));
            session.is_none_or(|session| session.on_end == OnEnd::Release)
        });
        let pairs = pairs
            .map(|pair| Pair {
                holder: None,
                ..pair.clone()
            })
            .collect();
        KeysBackup {
            position: self.position(),
            pairs,
        }
    }

    /// Returns the store that results from restoring `backup`, as the only command of a new
    /// `epoch`.
    ///
    /// * Sessions, lock delays and held keys stay as they are. Their holders are still running, so
    ///   taking a lock away would let a second holder in.
    /// * All other keys are replaced by the backup's keys.
    /// * A key that changes gets the epoch's revision, not its old one. This wakes blocking
    ///   queries, and fails any compare-and-set that is based on an earlier read.
    ///
    /// # Errors
    /// [`Why::Invalid`] if a key or a value exceeds its limit, and [`Why::Full`] if the result
    /// would not fit.
    pub fn restored(&self, backup: KeysBackup, epoch: Epoch) -> Result<Self, Why> {
        let revision = epoch.first;
        debug_assert!(
            revision > self.revision,
            "revision {revision} must be higher than {}",
            self.revision
        );
        let mut restored = Self {
            revision,
            epochs: self.epochs.clone(),
            sessions: self.sessions.clone(),
            delays: self.delays.clone(),
            capacity: self.capacity,
            ..Self::default()
        };
        restored.epochs.begin(epoch, self.revision);
        for saved in backup.pairs {
            if !(1..=self.key_bytes_max()).contains(&saved.key.len())
                || saved.value.len() > VALUE_BYTES_MAX
            {
                return Err(Why::Invalid);
            }
            let pair = match self.pairs.get(&saved.key) {
                Some(now) if now.value == saved.value && now.flags == saved.flags => now.clone(),
                now => Pair {
                    created: now.map_or(saved.created.min(revision), |now| now.created),
                    modified: revision,
                    lock_index: now.map_or(0, |now| now.lock_index).max(saved.lock_index),
                    holder: None,
                    ..saved
                },
            };
            restored.replace(&Arc::clone(&pair.key), Some(pair));
        }
        for (_, key) in &self.locks {
            restored.replace(key, self.pairs.get(key).cloned());
        }
        if restored.bytes() > self.bytes_max_with_reserve() {
            Err(Why::Full)
        } else {
            Ok(restored)
        }
    }

    /// Returns the first revision of a recent epoch, which shows whether and when a
    /// [restore](Self::restored) took effect.
    pub fn start_of_epoch(&self, id: u64) -> Option<u64> {
        self.epochs
            .to_list()
            .into_iter()
            .find(|(epoch, _)| epoch.id == id)
            .map(|(epoch, _)| epoch.first)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Command, Session, SessionId, Step};
    use super::*;

    const RESTORE: Epoch = Epoch {
        id: 77,
        first: 1000,
    };

    fn apply(store: &mut ConsistentStore, command: &Command) {
        store.apply(store.revision() + 1, 0, command);
    }

    fn put(store: &mut ConsistentStore, key: &str, value: impl Into<Bytes>, flags: u64) {
        let step = Step::Put {
            key: key.into(),
            value: value.into(),
            flags,
            expects: None,
        };
        apply(store, &Command::Transact(vec![step]));
    }

    fn hold(store: &mut ConsistentStore, key: &str, on_end: OnEnd) -> SessionId {
        let id = SessionId::from_bytes([store.revision() as u8; 16]);
        apply(
            store,
            &Command::Open {
                id,
                session: Session {
                    on_end,
                    ..Session::default()
                },
            },
        );
        let step = Step::Acquire {
            key: key.into(),
            value: "held".into(),
            flags: 9,
            session: id,
        };
        apply(store, &Command::Transact(vec![step]));
        id
    }

    fn keys(store: &ConsistentStore) -> Vec<&str> {
        store.list("", None).map(|pair| &*pair.key).collect()
    }

    #[test]
    fn a_restore_replaces_all_keys_and_gives_only_changed_ones_a_new_revision() {
        let mut store = ConsistentStore::default();
        for key in ["changed", "deleted", "reflagged", "same"] {
            put(&mut store, key, "old", 42);
        }
        let backup = store.backup();
        put(&mut store, "added", "new", 0);
        put(&mut store, "changed", "new", 42);
        put(&mut store, "reflagged", "old", 0);
        apply(
            &mut store,
            &Command::Transact(vec![Step::Delete {
                key: "deleted".into(),
                expects: None,
            }]),
        );

        let restored = store.restored(backup, RESTORE).unwrap();
        assert_eq!(keys(&restored), ["changed", "deleted", "reflagged", "same"]);
        for pair in restored.list("", None) {
            let modified = if &*pair.key == "same" {
                4
            } else {
                RESTORE.first
            };
            assert_eq!(
                (&pair.value[..], pair.flags, pair.modified),
                (&b"old"[..], 42, modified),
                "{pair:?}"
            );
        }
        assert_eq!(
            (
                store.start_of_epoch(RESTORE.id),
                restored.start_of_epoch(RESTORE.id)
            ),
            (None, Some(1000))
        );
        assert_eq!(ConsistentStore::decode(&restored.encode()), Ok(restored));
    }

    #[test]
    fn locks_in_the_backup_are_free_after_a_restore() {
        let mut store = ConsistentStore::default();
        hold(&mut store, "ephemeral", OnEnd::Delete);
        hold(&mut store, "lasting", OnEnd::Release);
        let restored = ConsistentStore::default()
            .restored(store.backup(), RESTORE)
            .unwrap();
        assert_eq!(
            (keys(&restored), restored.sessions().count()),
            (vec!["lasting"], 0)
        );
        let pair = restored.get("lasting").unwrap();
        assert_eq!((pair.holder, pair.flags, pair.lock_index), (None, 9, 1));
    }

    #[test]
    fn locks_that_are_held_during_a_restore_stay_with_their_holders() {
        let mut store = ConsistentStore::default();
        put(&mut store, "in-backup", "free", 0);
        let backup = store.backup();
        let session = hold(&mut store, "in-backup", OnEnd::Release);
        hold(&mut store, "not-in-backup", OnEnd::Delete);

        let mut restored = store.restored(backup, RESTORE).unwrap();
        assert!(restored.list("", None).eq(store.list("", None)));
        apply(&mut restored, &Command::End(session));
        assert_eq!(restored.get("in-backup").unwrap().holder, None);
    }

    #[test]
    fn a_backup_that_breaks_a_limit_is_refused() {
        let mut store = ConsistentStore::default();
        put(&mut store, "key", vec![0; VALUE_BYTES_MAX], 0);
        let pair = store.get("key").unwrap();
        let renamed = |key: String| Pair {
            key: key.into(),
            ..pair.clone()
        };
        let too_many = (0..store.bytes_max() / VALUE_BYTES_MAX)
            .map(|number| renamed(number.to_string()))
            .collect();
        for (pairs, why) in [
            (vec![renamed(String::new())], Why::Invalid),
            (too_many, Why::Full),
        ] {
            let backup = KeysBackup {
                pairs,
                ..KeysBackup::default()
            };
            assert_eq!(store.restored(backup, RESTORE).err(), Some(why));
        }
    }

    #[test]
    fn the_first_version_of_the_encoding_is_still_read() {
        let mut store = ConsistentStore::default();
        put(&mut store, "k", "v", 3);
        let bytes = b"\x01\x00\x01\x91\x97\xa1k\xc4\x01v\x03\x01\x01\x00\xc0";
        assert_eq!(store.backup().encode(), &bytes[..]);
        assert_eq!(KeysBackup::decode(bytes), Ok(store.backup()));
        assert_eq!(KeysBackup::decode(b"\x02"), Err(SnapshotError::Version(2)));
    }
}
