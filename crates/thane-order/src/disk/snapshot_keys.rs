//! The keys of a large snapshot, as rows of about a megabyte. One transaction replaces them all,
//! and the database writes its pages as it goes, so the snapshot is never encoded whole.

use std::collections::BTreeMap;

use redb::{ReadTransaction, TableDefinition, WriteTransaction};
use thane::consistent::limits::PAIR_COST;
use thane::consistent::{Pair, Pairs};
use thane_wire::wire::{Reader, Wire as _, Writer};

/// The rows by group and number. The snapshot's own row has the version of their format.
const TABLE: TableDefinition<'_, (u32, u32), &[u8]> = TableDefinition::new("snapshot_keys");
/// Maximum size of a row. The database rounds its pages up to a power of two.
const ROW_BYTES_MAX: usize = (1 << 20) - 4096;

pub(super) fn replace(
    transaction: &WriteTransaction,
    group: u32,
    pairs: &Pairs,
) -> Result<(), redb::Error> {
    let mut table = transaction.open_table(TABLE)?;
    let mut pairs = pairs.iter().peekable();
    let mut row = Vec::new();
    for number in 0.. {
        row.clear();
        while let Some(pair) = pairs.next_if(|next| {
            row.is_empty()
                || row.len() + next.key.len() + next.value.len() + PAIR_COST <= ROW_BYTES_MAX
        }) {
            pair.write(&mut Writer::rpc(&mut row));
        }
        if !row.is_empty() {
            table.insert((group, number), &*row)?;
        } else if table.remove((group, number))?.is_none() {
            break;
        }
    }
    Ok(())
}

/// Returns the keys of each group. A damaged row leaves keys missing, which the snapshot detects.
pub(super) fn read(transaction: &ReadTransaction) -> Result<BTreeMap<u32, Pairs>, redb::Error> {
    let mut groups = BTreeMap::<u32, Pairs>::new();
    super::for_each_row(transaction, TABLE, |(group, _), row| {
        let r = &mut Reader::new(&row);
        while let Ok(pair) = Pair::read(r, "pair") {
            groups.entry(group).or_default().insert(pair);
        }
    })?;
    Ok(groups)
}
