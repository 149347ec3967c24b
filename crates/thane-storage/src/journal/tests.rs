use std::fs;
use std::path::PathBuf;
use std::sync::{Barrier, mpsc};

use tempfile::{TempDir, tempdir};

use super::*;

const HALF: usize = 8 * BLOCK;
const ROWS: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("rows");

/// The test's records begin with the row's number.
fn put(transaction: &WriteTransaction, records: &[&[u8]]) -> Result<(), redb::Error> {
    for record in records {
        let (key, value) = record.split_first_chunk().unwrap();
        transaction
            .open_table(ROWS)?
            .insert(u64::from_le_bytes(*key), value)?;
    }
    Ok(())
}

struct Scratch(TempDir);

impl Scratch {
    fn new() -> Self {
        Self(tempdir().unwrap())
    }

    fn open(&self) -> Result<Journal, JournalError> {
        let put: Checkpoint = Arc::new(put);
        Journal::open(&self.0.path().join("test.redb"), 1 << 20, HALF, &put)
    }

    fn journal(&self) -> PathBuf {
        self.0.path().join("test.journal")
    }

    /// Commits these rows, and returns both files as a crash would leave them.
    fn crash_after(&self, rows: std::ops::RangeInclusive<u64>) -> [Vec<u8>; 2] {
        let mut journal = self.open().unwrap();
        for row in rows {
            commit(&mut journal, row, 10);
        }
        self.files()
    }

    fn files(&self) -> [Vec<u8>; 2] {
        [
            fs::read(self.0.path().join("test.redb")).unwrap(),
            fs::read(self.journal()).unwrap(),
        ]
    }

    fn put_back(&self, [database, journal]: &[Vec<u8>; 2]) {
        fs::write(self.0.path().join("test.redb"), database).unwrap();
        fs::write(self.journal(), journal).unwrap();
    }

    fn refused(&self) -> String {
        let before = self.files();
        let refused = self.open().unwrap_err().to_string();
        assert!(self.files()[1] == before[1], "the journal was changed");
        refused
    }
}

fn commit(journal: &mut Journal, row: u64, bytes: usize) {
    journal
        .commit(|out| {
            out.extend(row.to_le_bytes());
            out.resize(out.len() + bytes, row as u8);
        })
        .unwrap();
}

fn rows(journal: &mut Journal) -> Vec<(u64, usize)> {
    let transaction = journal.database().unwrap().begin_read().unwrap();
    let table = transaction.open_table(ROWS).unwrap();
    table
        .iter()
        .unwrap()
        .map(Result::unwrap)
        .map(|(key, value)| (key.value(), value.value().len()))
        .collect()
}

#[test]
fn later_commits_are_durable_while_a_background_commit_runs() {
    let scratch = Scratch::new();
    let mut journal = scratch.open().unwrap();
    let gate = Arc::new(Barrier::new(2));
    let (done, result) = mpsc::channel();
    let inside = Arc::clone(&gate);
    let put = |row: u64, bytes| {
        let apply = Arc::clone(&journal.shared.checkpoint);
        let record = [&row.to_le_bytes()[..], &vec![1; bytes]].concat();
        move |transaction: &WriteTransaction| apply(transaction, &[&record])
    };
    let first = put(1, 2 * HALF);
    let second = put(2, 3 * HALF);
    let slow = move |transaction: &WriteTransaction| {
        inside.wait();
        inside.wait();
        first(transaction)
    };
    commit(&mut journal, 1, 10);
    journal.commit_in_background(slow, |result| result.unwrap());
    gate.wait();
    commit(&mut journal, 2, 20);
    // The first is still running, so this one must not wait for it.
    journal.commit_in_background(second, move |result| done.send(result).unwrap());
    commit(&mut journal, 3, 30);
    let during = scratch.files();
    gate.wait();
    result.recv().unwrap().unwrap();
    let after = scratch.files();
    drop(journal);
    for (crashed, first, second) in [(during, 10, 20), (after, 2 * HALF, 3 * HALF)] {
        scratch.put_back(&crashed);
        assert_eq!(
            rows(&mut scratch.open().unwrap()),
            [(1, first), (2, second), (3, 30)]
        );
    }
}

#[test]
fn a_delayed_checkpoint_loses_nothing_and_never_holds_up_commits() {
    let scratch = Scratch::new();
    let crashed = Scratch::new();
    let mut journal = scratch.open().unwrap();
    journal.delay_checkpoints(Duration::from_hours(24));
    let expected = |count: u64| (0..count).map(|row| (row, 10)).collect::<Vec<_>>();
    let first = (HALF / BLOCK) as u64 + 2;
    (0..first).for_each(|row| commit(&mut journal, row, 10));
    assert_eq!(
        known(&journal.shared.database).unwrap(),
        Some((journal.shared.id, 0))
    );
    crashed.put_back(&scratch.files());
    assert_eq!(rows(&mut crashed.open().unwrap()), expected(first));
    (first..5 * first).for_each(|row| commit(&mut journal, row, 10));
    assert_eq!(rows(&mut journal), expected(5 * first));
}

#[test]
fn all_commits_are_visible_immediately_and_after_a_crash_or_restart() {
    for waits in [false, true] {
        let scratch = Scratch::new();
        let open = || {
            let mut journal = scratch.open().unwrap();
            journal.waits = waits;
            journal
        };
        let mut journal = open();
        // Some records fill a half, and some are larger.
        let sizes: Vec<usize> = (0..60).map(|row: usize| row * 7919 % (2 * HALF)).collect();
        let mut expected = Vec::new();
        for (row, bytes) in (0..).zip(sizes) {
            commit(&mut journal, row, bytes);
            expected.push((row, bytes));
            if row % 7 == 0 {
                assert_eq!(rows(&mut journal), expected);
            }
            // Copying the files while a checkpoint writes them would mix states.
            if row % 3 == 0 && waits {
                let crashed = Scratch::new();
                crashed.put_back(&scratch.files());
                assert_eq!(rows(&mut crashed.open().unwrap()), expected, "after {row}");
            }
            if row % 13 == 0 {
                drop(journal);
                journal = open();
            }
        }
        assert_eq!(rows(&mut journal), expected);
        assert!(matches!(scratch.open(), Err(JournalError::InUse)));
    }
}

#[test]
fn a_journal_that_is_damaged_or_not_its_own_is_refused() {
    let scratch = Scratch::new();
    let early = scratch.crash_after(1..=3);
    let good = scratch.crash_after(4..=6);

    let mut damaged = good.clone();
    damaged[1][2 * BLOCK + 40] ^= 1;
    scratch.put_back(&damaged);
    assert_eq!(
        scratch.refused(),
        "its journal is damaged: record 5 is missing"
    );

    scratch.put_back(&[early[0].clone(), good[1].clone()]);
    assert!(scratch.refused().contains("it is older than its journal"));

    let other = Scratch::new();
    scratch.put_back(&[good[0].clone(), other.crash_after(1..=1)[1].clone()]);
    assert!(
        scratch
            .refused()
            .contains("belongs to a different database")
    );

    let mut later = good.clone();
    later[1][8] += 1;
    scratch.put_back(&later);
    assert!(scratch.refused().contains("a later version"));

    scratch.put_back(&[good[0].clone(), good[1][..5 * BLOCK].to_vec()]);
    assert!(scratch.refused().contains("has the wrong length"));

    scratch.put_back(&good);
    fs::remove_file(scratch.journal()).unwrap();
    assert!(
        scratch
            .open()
            .unwrap_err()
            .to_string()
            .contains("its journal, which holds the latest writes, is missing")
    );

    scratch.put_back(&good);
    assert_eq!(
        rows(&mut scratch.open().unwrap()),
        (1..=6).map(|row| (row, 10)).collect::<Vec<_>>()
    );
}

#[test]
fn a_reset_database_does_not_treat_its_journal_as_new() {
    let scratch = Scratch::new();
    let mut files = scratch.crash_after(1..=3);
    files[0][BLOCK..6 * BLOCK].fill(0);
    scratch.put_back(&files);
    scratch.refused();
}

#[test]
fn a_new_database_takes_no_old_journal() {
    let scratch = Scratch::new();
    scratch.crash_after(1..=3);
    fs::remove_file(scratch.0.path().join("test.redb")).unwrap();
    let mut journal = scratch.open().unwrap();
    commit(&mut journal, 9, 1);
    drop(journal);
    assert_eq!(rows(&mut scratch.open().unwrap()), [(9, 1)]);
}

#[test]
fn a_damaged_last_record_is_reported_after_a_clean_stop_and_dropped_after_a_crash() {
    let per_half = (HALF / BLOCK) as u64;
    // The last record is in the middle or at the end of either half.
    for last in [2, per_half, per_half + 2, 2 * per_half] {
        let scratch = Scratch::new();
        let mut journal = scratch.open().unwrap();
        journal.waits = true;
        (1..=last).for_each(|row| commit(&mut journal, row, 10));
        let crashed = scratch.files();
        drop(journal);
        let closed = scratch.files();
        let count = || rows(&mut scratch.open().unwrap()).len() as u64;

        // In the record's header, and in its contents.
        for offset in [9, HEAD + 9] {
            let damaged = |files: &[Vec<u8>; 2]| {
                let mut files = files.clone();
                files[1][last as usize * BLOCK + offset] ^= 1;
                files
            };
            scratch.put_back(&damaged(&closed));
            assert_eq!(
                scratch.refused(),
                format!("its journal is damaged: record {last} is missing")
            );
            scratch.put_back(&damaged(&crashed));
            assert_eq!(count(), last - 1);
        }
        scratch.put_back(&closed);
        assert_eq!(count(), last);
    }
}

#[test]
fn the_closing_record_of_an_earlier_run_does_not_make_a_torn_record_an_error() {
    let scratch = Scratch::new();
    scratch.crash_after(1..=3);
    let mut files = scratch.crash_after(4..=4);
    files[1][BLOCK + HEAD] ^= 1;
    scratch.put_back(&files);
    assert_eq!(rows(&mut scratch.open().unwrap()).len(), 3);
}

#[test]
fn a_closing_record_of_the_first_version_is_still_read() {
    let mut halves = vec![0; 2 * BLOCK];
    // Journal 1 was closed after record 7.
    halves[..HEAD].copy_from_slice(b"blosed/1\x07\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\xaa\x97\x5c\x06");
    assert!(new_records(&halves, 1, 7).unwrap().is_empty());
    assert!(new_records(&halves, 1, 6).is_err());
}
