//! The state that a group's voters replicate: the message order and the consistent keys.

use bytes::Bytes;
use thane::consistent::{ConsistentStore, Pairs, SnapshotError};
use thane::topics::authority::{Batch, Decided, KEYS_TOPIC};
use thane_wire::DecodeError;
use thane_wire::wire::{Reader, Wire as _, Writer};

use crate::disk::JOURNALED_BYTES_MAX;
use crate::forms::wrap;
use crate::restore::Upload;
use crate::sequencer::Sequencer;

/// The first version with consistent keys. Stored snapshots with a lower one have only the
/// [`Sequencer`].
const VERSION_WITH_KEYS: u8 = 3;
/// The first version with the upload of a backup.
const VERSION_WITH_UPLOAD: u8 = 4;
/// The current version, whose keys may have been resized.
const VERSION: u8 = 5;
/// Only on disk: the number of keys that are stored separately, and then the state without them.
const VERSION_WITH_SEPARATE_KEYS: u8 = 6;

/// The state of a group at one log entry.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct GroupState {
    pub(crate) sequencer: Sequencer,
    pub(crate) keys: ConsistentStore,
    pub(crate) upload: Upload,
}

/// Extracts the commands for the consistent keys from an entry's messages. Only voters process
/// them.
pub(crate) fn take_commands(batches: &mut Vec<Batch>) -> Vec<Decided> {
    let Some(at) = batches.iter().position(|batch| batch.topic == KEYS_TOPIC) else {
        return Vec::new();
    };
    let Batch {
        first,
        time,
        payloads,
        ..
    } = batches.remove(at);
    (first..)
        .zip(payloads)
        .map(|(revision, command)| Decided {
            revision,
            time,
            command,
        })
        .collect()
}

impl GroupState {
    #[cfg(test)]
    pub(crate) fn apply(&mut self, group: u32, entry: u64, command: &crate::types::LogCommand) {
        let (_, mut batches) = self.sequencer.apply(group, entry, command);
        for Decided {
            revision,
            time,
            command,
        } in take_commands(&mut batches)
        {
            self.keys.apply_encoded(revision, time, &command);
        }
        if let Some(committed) = self
            .upload
            .apply(command, || self.keys.bytes_max_with_reserve())
            && let Ok(restored) = committed.restore(&self.keys, &mut self.sequencer, entry)
        {
            self.keys = restored;
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        let sequencer = self.sequencer.encode();
        let mut out = wrap(
            |w| _ = w.uint(VERSION).bytes(&sequencer),
            self.keys.encode(),
        );
        self.upload.write(&mut Writer::rpc(&mut out));
        out.into()
    }

    /// Encodes the state for the disk. If the keys are large, they are returned separately.
    pub(crate) fn encode_stored(&self) -> (Bytes, Option<Pairs>) {
        if self.keys.bytes() <= JOURNALED_BYTES_MAX {
            return (self.encode(), None);
        }
        let mut rest = self.clone();
        let pairs = rest.keys.replace_pairs(Pairs::default());
        let head = wrap(
            |w| _ = w.uint(VERSION_WITH_SEPARATE_KEYS).uint(pairs.len() as u64),
            rest.encode(),
        );
        (head.into(), Some(pairs))
    }

    pub(crate) fn decode_stored(bytes: &[u8], pairs: Option<&Pairs>) -> Result<Self, DecodeError> {
        let r = &mut Reader::new(bytes);
        if r.u8("version")? != VERSION_WITH_SEPARATE_KEYS {
            return Self::decode(bytes);
        }
        let count = r.u64("keys")?;
        let pairs = pairs.filter(|pairs| pairs.len() as u64 == count);
        let pairs = pairs.ok_or(DecodeError::Malformed("keys of the snapshot are missing"))?;
        let mut state = Self::decode(r.bytes("state")?.unwrap_or_default())?;
        state.keys.replace_pairs(pairs.clone());
        Ok(state)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let r = &mut Reader::new(bytes);
        let version = r.u8("version")?;
        if !(VERSION_WITH_KEYS..=VERSION).contains(&version) {
            return Ok(Self {
                sequencer: Sequencer::decode(bytes)?,
                ..Self::default()
            });
        }
        let sequencer = Sequencer::decode(r.bytes("sequencer")?.unwrap_or_default())?;
        let keys = ConsistentStore::decode(r.bytes("keys")?.unwrap_or_default());
        let keys = keys.map_err(|error| match error {
            SnapshotError::Malformed(error) => error,
            _ => DecodeError::Malformed("the data was written by a later version of thane"),
        })?;
        let upload = if version >= VERSION_WITH_UPLOAD {
            Upload::read(r, "upload")?
        } else {
            Upload::default()
        };
        Ok(Self {
            sequencer,
            keys,
            upload,
        })
    }
}
