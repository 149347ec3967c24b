//! Generations of a log's positions: they decide whether a cursor is still valid.
//!
//! A position is valid in the log of one member only. It becomes invalid when the topic is deleted, or when a backup or a snapshot of a virtual
//! machine is restored. So each process begins a generation with a random number. A cursor names the generation and the
//! topic.
//!
//! Generations also tell the age of persisted messages. What counts is how long the member ran, since its clock may have been set meanwhile.

use thane_wire::DecodeError;
use thane_wire::msgpack::{Reader, Writer};

use super::command::Cursor;
use super::log::WITHOUT_HISTORY;
use crate::digest::mix;

/// Generations that are remembered. Cursors of older ones count as those of other members.
const GENERATIONS_MAX: usize = 64;
/// The bits of a position in a cursor. The topic's mark is above them.
const POSITION_BITS: u32 = 40;
const POSITION: u64 = (1 << POSITION_BITS) - 1;
/// The number of different marks of topics.
const MARKS: u64 = (1 << 22) - 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Generation {
    /// Counts the generations. Entries of logs name it.
    ordinal: u32,
    /// The random number that cursors name.
    number: u32,
    /// When it began and when it last ran, as Unix time in milliseconds by its own clock.
    began: u64,
    last: u64,
}

#[derive(Debug, Default)]
pub(super) struct Generations {
    /// The latest one is the last.
    all: Vec<Generation>,
    /// The ordinal of the next one.
    next: u32,
    /// Whether the latest one belongs to this process, so that its clock is the current one.
    is_running: bool,
}

/// The mark of a topic in cursors; never 0.
fn mark(topic: u64) -> u64 {
    (mix(topic) % MARKS + 1) << POSITION_BITS
}

/// The number in cursors of one generation in one topic.
fn log(number: u32, topic: u64) -> u32 {
    mix(topic ^ u64::from(number)) as u32
}

/// The position in a cursor, without the topic's mark.
pub(super) fn position(cursor: &Cursor) -> u64 {
    cursor.position & (POSITION | WITHOUT_HISTORY)
}

impl Generations {
    /// Begins a generation, and returns its ordinal.
    pub(super) fn begin(&mut self, number: u32, clock: u64) -> u32 {
        // The last generation of an earlier process had a different clock, which may have been days behind.
        if std::mem::replace(&mut self.is_running, true) {
            self.runs_at(clock);
        }
        let ordinal = self.next;
        self.next += 1;
        self.all.push(Generation { ordinal, number, began: clock, last: clock });
        if self.all.len() > GENERATIONS_MAX {
            self.all.remove(0);
        }
        ordinal
    }

    /// The ordinal of the latest one.
    pub(super) fn ordinal(&self) -> Option<u32> {
        self.all.last().map(|generation| generation.ordinal)
    }

    /// The latest one still runs. Its clock never goes back.
    fn runs_at(&mut self, clock: u64) {
        if let Some(generation) = self.all.last_mut() {
            generation.last = generation.last.max(clock);
        }
    }

    /// Makes all cursors invalid.
    pub(super) fn forget(&mut self) {
        self.all.clear();
    }

    // ---- cursors ----

    /// A cursor of the latest generation.
    pub(super) fn cursor(&self, topic: u64, position: u64, time: u64) -> Cursor {
        let number = self.all.last().map_or(0, |generation| generation.number);
        Cursor { log: log(number, topic), position: position | mark(topic), time }
    }

    /// Whether a cursor may be of this topic. Those of the first version do not say.
    pub(super) fn is_of(cursor: &Cursor, topic: u64) -> bool {
        let theirs = cursor.position & !(POSITION | WITHOUT_HISTORY);
        theirs == 0 || theirs == mark(topic)
    }

    /// The generation of this member that gave a cursor.
    pub(super) fn generation_of(&self, cursor: &Cursor, topic: u64) -> Option<u32> {
        let is_first_form = cursor.position & !(POSITION | WITHOUT_HISTORY) == 0;
        let gave = |generation: &&Generation| {
            cursor.log == if is_first_form { generation.number } else { log(generation.number, topic) }
        };
        self.all.iter().rev().find(gave).map(|generation| generation.ordinal)
    }

    // ---- age ----

    /// How long this member ran between a time in one generation and the beginning of the latest one.
    pub(super) fn age(&self, ordinal: u32, at: u64) -> u64 {
        let before = self.all.split_last().map_or(&[][..], |(_latest, before)| before);
        let since = before.iter().filter(|generation| generation.ordinal >= ordinal).map(|generation| {
            let from = if generation.ordinal == ordinal { at } else { generation.began };
            generation.last.saturating_sub(from)
        });
        since.sum()
    }

    /// The ordinal of the one that ran at this time.
    pub(super) fn at(&self, at: u64) -> u32 {
        let began = |generation: &&Generation| generation.began <= at;
        self.all.iter().rev().find(began).map_or(0, |generation| generation.ordinal)
    }

    // ---- persistence ----

    /// The latest number, which the first version puts into all cursors.
    pub(super) fn first_form(&self) -> Option<u32> {
        self.all.last().map(|generation| generation.number)
    }

    pub(super) fn restore_first_form(&mut self, number: u32) {
        // The entries of logs say when it ran.
        self.all = vec![Generation { ordinal: 0, number, began: 0, last: 0 }];
        self.next = 1;
    }

    pub(super) fn write(&self, w: &mut Writer<'_>) {
        w.array(self.all.len());
        for Generation { ordinal, number, began, last } in &self.all {
            w.array(4).uint(*ordinal).uint(*number).uint(*began).uint(*last);
        }
    }

    pub(super) fn restore(&mut self, r: &mut Reader<'_>) -> Result<(), DecodeError> {
        self.all = r.list(|r| {
            if r.array("life")? != Some(4) {
                return Err(DecodeError::Malformed("a life of a member has four fields"));
            }
            let (ordinal, number) = (r.u32("ordinal")?, r.u32("number")?);
            Ok(Generation { ordinal, number, began: r.u64("began")?, last: r.u64("last")? })
        })?;
        self.next = self.all.last().map_or(0, |generation| generation.ordinal.saturating_add(1));
        Ok(())
    }

    /// The latest one ran at least until then.
    pub(super) fn restore_last(&mut self, clock: u64) {
        self.runs_at(clock);
    }

    /// A generation was running at this time.
    pub(super) fn ran_at(&mut self, ordinal: u32, at: u64) {
        self.next = self.next.max(ordinal.saturating_add(1));
        if let Some(generation) = self.all.iter_mut().find(|generation| generation.ordinal == ordinal) {
            generation.last = generation.last.max(at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_says_whose_it_is() {
        let mut generations = Generations::default();
        generations.begin(7, 1000);
        let cursor = generations.cursor(1, 5 | WITHOUT_HISTORY, 9);
        assert_eq!((position(&cursor), cursor.time), (5 | WITHOUT_HISTORY, 9));
        assert_eq!((Generations::is_of(&cursor, 1), generations.generation_of(&cursor, 1)), (true, Some(0)));
        assert_eq!((Generations::is_of(&cursor, 2), generations.generation_of(&cursor, 2)), (false, None));
        generations.begin(8, 2000);
        assert_eq!(generations.generation_of(&cursor, 1), Some(0));
        assert_eq!(generations.generation_of(&generations.cursor(1, 5, 9), 1), Some(1));
        // As of 6973862, which had one number for all topics.
        let first_form = Cursor { log: 7, position: 5, time: 9 };
        assert_eq!(
            (Generations::is_of(&first_form, 2), generations.generation_of(&first_form, 2)),
            (true, Some(0))
        );
    }

    #[test]
    fn a_clock_that_is_corrected_between_two_runs_does_not_age_messages() {
        const DAY: u64 = 86_400_000;
        let mut before = Generations::default();
        before.begin(7, DAY);
        let mut bytes = Vec::new();
        before.write(&mut Writer::rpc(&mut bytes));

        let mut after = Generations::default();
        after.restore(&mut Reader::new(&bytes)).unwrap();
        after.restore_last(DAY + 5_000);
        after.begin(8, 3 * DAY);
        assert_eq!(after.age(0, DAY + 1_000), 4_000);
        // A disk failure starts a generation within one process, whose running time does count.
        after.begin(9, 3 * DAY + 500);
        assert_eq!(after.age(0, DAY + 1_000), 4_500);
    }

    #[test]
    fn age_is_how_long_the_member_ran() {
        let mut generations = Generations::default();
        // The clock of the second generation had lost the time, and that of the third one is a year ahead.
        for (number, (began, last)) in
            [(100_000, 160_000), (0, 5_000), (31_536_000_000, 31_536_000_000)].into_iter().enumerate()
        {
            let mut bytes = Vec::new();
            generations.write(&mut Writer::rpc(&mut bytes));
            generations.restore(&mut Reader::new(&bytes)).unwrap();
            generations.all.push(Generation { ordinal: number as u32, number: 7, began, last });
        }
        assert_eq!(
            [generations.age(0, 150_000), generations.age(1, 1_000), generations.age(2, 31_536_000_000)],
            [15_000, 4_000, 0]
        );
    }
}
