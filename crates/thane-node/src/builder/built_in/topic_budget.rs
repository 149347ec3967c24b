//! Keeps the default budget for topics from destroying messages that were stored without one.

use thane_wire::wire;

use super::restore::COMMAND_BYTES;
use crate::storage::{Change, Changes, Storage};

/// The approximate memory of a member without data, and of a restored row beyond its bytes.
const BASE_MEMORY_BYTES: u64 = 32 << 20;
const ROW_MEMORY_BYTES: u64 = 384;
/// The raised budget is stored under a layer that has no rows, so earlier releases never read it.
const LAYER: u8 = thane_core::calls::NUMBER;
const ROW: &str = "topic memory v1";

/// Whether all stored messages fit in a process with this much memory.
pub(super) fn can_load_all(storage: &mut dyn Storage, limit: u64) -> Result<bool, String> {
    Ok(stored_topic_bytes(storage)? + BASE_MEMORY_BYTES <= limit / 4 * 3)
}

/// Returns a budget that keeps the `restored` bytes. It rises only once, because pinned messages
/// can exceed it, and each restart would add those.
pub(super) fn raised(storage: &mut dyn Storage, budget: u64, restored: u64) -> Result<u64, String> {
    if restored <= budget {
        return Ok(budget);
    }
    if let Some((_, row)) = storage.rows(LAYER)?.iter().find(|(key, _)| key == ROW) {
        return Ok(wire::decode(row).unwrap_or(budget).clamp(budget, restored));
    }
    let row = Change::Put {
        key: ROW.into(),
        value: wire::encode(&restored).into(),
    };
    // A member must start even on a full disk.
    _ = storage.write(&[Changes::new(LAYER, vec![row])]);
    Ok(restored)
}

/// Estimates the memory that the stored topics need.
fn stored_topic_bytes(storage: &mut dyn Storage) -> Result<u64, String> {
    let mut from = Vec::new();
    let mut bytes = 0;
    loop {
        let rows = storage.rows_from(thane_core::topics::NUMBER, &from, COMMAND_BYTES)?;
        let Some((last, _)) = rows.last() else {
            return Ok(bytes);
        };
        from = [&last[..], &[0]].concat();
        bytes += rows
            .iter()
            .map(|(_, value)| value.len() as u64 + ROW_MEMORY_BYTES)
            .sum::<u64>();
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[derive(Debug, Default)]
    struct Rows(Vec<(Bytes, Bytes)>);

    impl Storage for Rows {
        fn rows(&mut self, _layer: u8) -> Result<Vec<(Bytes, Bytes)>, String> {
            Ok(self.0.clone())
        }

        fn write(&mut self, changes: &[Changes]) -> Result<(), String> {
            if let Change::Put { key, value } = &changes[0].changes[0] {
                self.0.push((key.clone(), value.clone()));
            }
            Ok(())
        }
    }

    #[test]
    fn the_budget_rises_to_the_stored_messages_once() {
        let mut rows = Rows::default();
        for (restored, expected) in [(10, 32), (50, 50), (56, 50), (40, 40), (10, 32)] {
            assert_eq!(raised(&mut rows, 32, restored), Ok(expected));
        }
        assert_eq!(rows.0, [("topic memory v1".into(), vec![50].into())]);
    }
}
