//! The state that a group's voters replicate: the message order and the consistent keys.

use bytes::Bytes;
use thane::consistent::{ConsistentStore, SnapshotError};
use thane::topics::authority::{Batch, Decided, KEYS_TOPIC};
use thane_wire::DecodeError;
use thane_wire::wire::{Reader, Wire as _, Writer};

use crate::forms::wrap;
use crate::restore::Upload;
use crate::sequencer::Sequencer;

/// The encoding version with consistent keys. Without keys, the state uses the [`Sequencer`]'s
/// encoding, which earlier voters can read.
const VERSION_WITH_KEYS: u8 = 3;
/// The encoding version used while a backup is being uploaded.
const VERSION_WITH_UPLOAD: u8 = 4;
/// Like [`VERSION_WITH_UPLOAD`], but for keys that were resized. Earlier voters would apply the
/// wrong limits.
const VERSION_WITH_CAPACITY: u8 = 5;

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
        if self.keys.revision() == 0 && self.upload.is_empty() {
            return sequencer;
        }
        let version = if self.keys.is_resized() {
            VERSION_WITH_CAPACITY
        } else if self.upload.is_empty() {
            VERSION_WITH_KEYS
        } else {
            VERSION_WITH_UPLOAD
        };
        let mut out = wrap(
            |w| _ = w.uint(version).bytes(&sequencer),
            self.keys.encode(),
        );
        if version >= VERSION_WITH_UPLOAD {
            self.upload.write(&mut Writer::rpc(&mut out));
        }
        out.into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let r = &mut Reader::new(bytes);
        let version = r.u8("version")?;
        if !(VERSION_WITH_KEYS..=VERSION_WITH_CAPACITY).contains(&version) {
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
