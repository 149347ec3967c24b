//! The journal records of a member's database: changes to the rows of its layers.

use std::ops::Bound;

use redb::{CursorError, TableDefinition, WriteTransaction};
use thane::storage::{Change, Changes};
use thane_wire::DecodeError;
use thane_wire::msgpack::{Reader, Writer};

/// Minimum number of adjacent new rows for which a cursor is faster than separate insertions.
const RUN_MIN: usize = 16;

type Table<'a> = redb::Table<'a, &'static [u8], &'static [u8]>;

/// A [`Change`] within a record.
#[derive(Debug, Clone, Copy)]
enum Recorded<'a> {
    Put { key: &'a [u8], value: &'a [u8] },
    Remove { from: &'a [u8], until: &'a [u8] },
}

pub(crate) fn table_name(layer: u8) -> String {
    format!("layer {layer}")
}

/// Encodes a record.
pub(crate) fn write_changes(w: &mut Writer<'_>, changes: &[Changes]) {
    w.array(changes.len());
    for Changes { layer, changes, .. } in changes {
        w.uint(*layer).array(changes.len());
        for change in changes {
            match change {
                Change::Put { key, value } => w.bool(true).bytes(key).bytes(value),
                Change::Remove { from, until } => w.bool(false).bytes(from).bytes(until),
            };
        }
    }
}

/// Decodes a record into the changes of each layer.
fn read_changes(record: &[u8]) -> Result<Vec<(u8, Vec<Recorded<'_>>)>, DecodeError> {
    Reader::new(record).list(|r| Ok((r.u8("layer")?, r.list(read_change)?)))
}

fn read_change<'a>(r: &mut Reader<'a>) -> Result<Recorded<'a>, DecodeError> {
    let is_put = r.bool("change")?;
    let key = r.bytes("key")?.unwrap_or_default();
    let value = r.bytes("value")?.unwrap_or_default();
    Ok(if is_put {
        Recorded::Put { key, value }
    } else {
        Recorded::Remove {
            from: key,
            until: value,
        }
    })
}

/// Applies records to the database.
pub(crate) fn checkpoint(
    transaction: &WriteTransaction,
    records: &[&[u8]],
) -> Result<(), redb::Error> {
    let unreadable = |error| redb::Error::Corrupted(format!("a record of the journal: {error}"));
    for record in records {
        for (layer, changes) in read_changes(record).map_err(unreadable)? {
            apply_all(
                &mut transaction.open_table(TableDefinition::new(&table_name(layer)))?,
                &changes,
            )?;
        }
    }
    Ok(())
}

fn apply_all(table: &mut Table<'_>, mut changes: &[Recorded<'_>]) -> Result<(), redb::Error> {
    while changes.len() >= RUN_MIN {
        // A run may end at any row, so the next few changes are applied separately before another
        // attempt.
        let rest = &changes[insert_run(table, changes)?..];
        let (separate, rest) = rest.split_at(RUN_MIN.min(rest.len()));
        separate
            .iter()
            .try_for_each(|change| apply(table, *change))?;
        changes = rest;
    }
    changes.iter().try_for_each(|change| apply(table, *change))
}

/// Inserts leading rows for as long as they are new and adjacent in the table, as in a bulk copy.
/// Returns their number.
fn insert_run(table: &mut Table<'_>, changes: &[Recorded<'_>]) -> Result<usize, redb::Error> {
    let Some(Recorded::Put { key: first, .. }) = changes.first() else {
        return Ok(0);
    };
    let mut cursor = table.lower_bound_mut(Bound::Included(first))?;
    let mut inserted = 0;
    while let Some(Recorded::Put { key, value }) = changes.get(inserted) {
        match cursor.insert_before(key, value) {
            Ok(()) => inserted += 1,
            Err(CursorError::UnorderedKey) => break,
            Err(error) => return Err(error.into()),
        }
    }
    cursor.close()?;
    Ok(inserted)
}

fn apply(table: &mut Table<'_>, change: Recorded<'_>) -> Result<(), redb::Error> {
    match change {
        Recorded::Put { key, value } => _ = table.insert(key, value)?,
        Recorded::Remove { from, until } if until.strip_suffix(&[0]) == Some(from) => {
            table.remove(from)?;
        }
        Recorded::Remove { from, until } => table.retain_in(from..until, |_, _| false)?,
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use redb::ReadableTable as _;
    use thane_sim::SimRng;

    use super::*;

    #[test]
    fn runs_of_new_rows_overwrites_and_removals_take_effect_in_order() {
        let key = |number: usize| Bytes::from(format!("{number:04}"));
        for seed in 0..20 {
            let mut rng = SimRng::new(seed, "records", 0);
            let mut model = BTreeMap::new();
            let mut changes = Vec::new();
            for run in 0..30 {
                let first = rng.below(2000);
                let end = first + rng.between(1, 5 * RUN_MIN);
                if rng.chance(0.2) {
                    model.retain(|row, _| !(key(first)..key(end)).contains(row));
                    changes.push(Change::Remove {
                        from: key(first),
                        until: key(end),
                    });
                    continue;
                }
                for key in (first..end).step_by(rng.between(1, 3)).map(key) {
                    let value = Bytes::from(vec![run; rng.below(600)]);
                    model.insert(key.clone(), value.clone());
                    changes.push(Change::Put { key, value });
                }
            }
            let mut record = Vec::new();
            write_changes(&mut Writer::rpc(&mut record), &[Changes::new(1, changes)]);
            let database =
                redb::Builder::new().create_with_backend(redb::backends::InMemoryBackend::new());
            let transaction = database.as_ref().unwrap().begin_write().unwrap();
            checkpoint(&transaction, &[&record]).unwrap();
            let table: Table<'_> = transaction
                .open_table(TableDefinition::new(&table_name(1)))
                .unwrap();
            let rows = table.iter().unwrap().map(Result::unwrap);
            let rows = rows
                .map(|(key, value)| (key.value().to_vec().into(), value.value().to_vec().into()));
            assert!(rows.eq(model), "seed {seed}");
        }
    }
}
