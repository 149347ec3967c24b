//! Generations of a log's positions, which determine whether a cursor is still valid.
//!
//! A position is valid only in one member's log. It becomes invalid when the topic is deleted, or
//! when a backup or virtual machine snapshot is restored. Each process therefore starts a
//! generation with a random number, and a cursor identifies both the generation and the topic.
//!
//! Generations also determine the age of persisted messages. Age is measured in the member's
//! running time, since its clock may have been changed between runs.

use thane_wire::DecodeError;
use thane_wire::msgpack::{Reader, Writer};

use super::command::Cursor;
use super::log::WITHOUT_HISTORY;
use crate::util::digest::mix;

/// Maximum number of generations remembered. Cursors from older generations are treated like
/// cursors from another member.
const GENERATIONS_MAX: usize = 64;
/// Number of bits for the position in a cursor. The topic's mark uses the bits above them.
const POSITION_BITS: u32 = 40;
const POSITION: u64 = (1 << POSITION_BITS) - 1;
/// Number of distinct topic marks.
const MARKS: u64 = (1 << 22) - 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Generation {
    /// The generation's sequence number, which log entries refer to.
    ordinal: u32,
    /// The random number that cursors refer to.
    number: u32,
    /// When the generation started and when it last ran, as Unix time in milliseconds on its own
    /// clock.
    began: u64,
    last: u64,
}

#[derive(Debug, Default)]
pub(super) struct Generations {
    /// Oldest first.
    all: Vec<Generation>,
    /// The ordinal of the next generation.
    next: u32,
    /// Whether the latest generation belongs to this process, and therefore uses the current clock.
    is_running: bool,
}

/// Returns a topic's mark in cursors, which is never 0.
fn mark(topic: u64) -> u64 {
    (mix(topic) % MARKS + 1) << POSITION_BITS
}

fn mark_of(cursor: &Cursor) -> u64 {
    cursor.position & !(POSITION | WITHOUT_HISTORY)
}

/// Returns the number that identifies a generation and topic in cursors.
fn log(number: u32, topic: u64) -> u32 {
    mix(topic ^ u64::from(number)) as u32
}

/// The position in a cursor, without the topic's mark.
pub(super) fn position(cursor: &Cursor) -> u64 {
    cursor.position & (POSITION | WITHOUT_HISTORY)
}

impl Generations {
    /// Starts a generation and returns its ordinal.
    pub(super) fn begin(&mut self, number: u32, clock: u64) -> u32 {
        // The last generation of an earlier process had a different clock, which may have been days
        // behind.
        if std::mem::replace(&mut self.is_running, true) {
            self.runs_at(clock);
        }
        let ordinal = self.next;
        self.next += 1;
        self.all.push(Generation {
            ordinal,
            number,
            began: clock,
            last: clock,
        });
        if self.all.len() > GENERATIONS_MAX {
            self.all.remove(0);
        }
        ordinal
    }

    /// The ordinal of the latest generation.
    pub(super) fn ordinal(&self) -> Option<u32> {
        self.all.last().map(|generation| generation.ordinal)
    }

    /// Records that the latest generation is still running. Its clock never goes backward.
    pub(super) fn runs_at(&mut self, clock: u64) {
        if let Some(generation) = self.all.last_mut() {
            generation.last = generation.last.max(clock);
        }
    }

    /// Invalidates all cursors.
    pub(super) fn forget(&mut self) {
        self.all.clear();
    }

    // ---- cursors ----

    /// Creates a cursor in the latest generation.
    pub(super) fn cursor(&self, topic: u64, position: u64, time: u64) -> Cursor {
        let number = self.all.last().map_or(0, |generation| generation.number);
        Cursor {
            log: log(number, topic),
            position: position | mark(topic),
            time,
        }
    }

    /// Returns whether a cursor could belong to this topic. Cursors in the first format do not
    /// identify their topic.
    pub(super) fn is_of(cursor: &Cursor, topic: u64) -> bool {
        let theirs = mark_of(cursor);
        theirs == 0 || theirs == mark(topic)
    }

    /// Returns whether two cursors could belong to the same topic.
    pub(super) fn share_topic(one: &Cursor, other: &Cursor) -> bool {
        mark_of(one) == 0 || mark_of(one) == mark_of(other)
    }

    /// Returns the local generation that issued a cursor.
    pub(super) fn generation_of(&self, cursor: &Cursor, topic: u64) -> Option<u32> {
        let is_first_format = mark_of(cursor) == 0;
        let in_cursor = |number| {
            if is_first_format {
                number
            } else {
                log(number, topic)
            }
        };
        self.all
            .iter()
            .rev()
            .find(|generation| in_cursor(generation.number) == cursor.log)
            .map(|generation| generation.ordinal)
    }

    // ---- age ----

    /// Returns how long this member ran between a time in one generation and the start of the
    /// latest generation.
    pub(super) fn age(&self, ordinal: u32, at: u64) -> u64 {
        let before = self
            .all
            .split_last()
            .map_or(&[][..], |(_latest, before)| before);
        let since = before
            .iter()
            .filter(|generation| generation.ordinal >= ordinal)
            .map(|generation| {
                let from = if generation.ordinal == ordinal {
                    at
                } else {
                    generation.began
                };
                generation.last.saturating_sub(from)
            });
        since.sum()
    }

    /// Returns the ordinal of the generation that was running at this time.
    pub(super) fn at(&self, at: u64) -> u32 {
        self.all
            .iter()
            .rev()
            .find(|generation| generation.began <= at)
            .map_or(0, |generation| generation.ordinal)
    }

    // ---- persistence ----

    /// The latest generation's number, which the first format puts in all cursors.
    pub(super) fn first_format_number(&self) -> Option<u32> {
        self.all.last().map(|generation| generation.number)
    }

    pub(super) fn restore_first_format(&mut self, number: u32) {
        // The log entries show when it ran.
        self.all = vec![Generation {
            ordinal: 0,
            number,
            began: 0,
            last: 0,
        }];
        self.next = 1;
    }

    pub(super) fn write(&self, w: &mut Writer<'_>) {
        w.array(self.all.len());
        for Generation {
            ordinal,
            number,
            began,
            last,
        } in &self.all
        {
            w.array(4)
                .uint(*ordinal)
                .uint(*number)
                .uint(*began)
                .uint(*last);
        }
    }

    pub(super) fn restore(&mut self, r: &mut Reader<'_>) -> Result<(), DecodeError> {
        self.all = r.list(|r| {
            if r.array("life")? != Some(4) {
                return Err(DecodeError::Malformed(
                    "a member's run must have four fields",
                ));
            }
            let ordinal = r.u32("ordinal")?;
            let number = r.u32("number")?;
            Ok(Generation {
                ordinal,
                number,
                began: r.u64("began")?,
                last: r.u64("last")?,
            })
        })?;
        self.next = self
            .all
            .last()
            .map_or(0, |generation| generation.ordinal.saturating_add(1));
        Ok(())
    }

    /// Records that a generation was running at this time.
    pub(super) fn ran_at(&mut self, ordinal: u32, at: u64) {
        self.next = self.next.max(ordinal.saturating_add(1));
        if let Some(generation) = self
            .all
            .iter_mut()
            .find(|generation| generation.ordinal == ordinal)
        {
            generation.last = generation.last.max(at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_identifies_its_topic_and_generation() {
        let mut generations = Generations::default();
        generations.begin(7, 1000);
        let cursor = generations.cursor(1, 5 | WITHOUT_HISTORY, 9);
        assert_eq!((position(&cursor), cursor.time), (5 | WITHOUT_HISTORY, 9));
        assert_eq!(
            (
                Generations::is_of(&cursor, 1),
                generations.generation_of(&cursor, 1)
            ),
            (true, Some(0))
        );
        assert_eq!(
            (
                Generations::is_of(&cursor, 2),
                generations.generation_of(&cursor, 2)
            ),
            (false, None)
        );
        generations.begin(8, 2000);
        assert_eq!(generations.generation_of(&cursor, 1), Some(0));
        assert_eq!(
            generations.generation_of(&generations.cursor(1, 5, 9), 1),
            Some(1)
        );
        // The first format, which had one number for all topics.
        let first_format_number = Cursor {
            log: 7,
            position: 5,
            time: 9,
        };
        assert_eq!(
            (
                Generations::is_of(&first_format_number, 2),
                generations.generation_of(&first_format_number, 2)
            ),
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
        after.runs_at(DAY + 5_000);
        after.begin(8, 3 * DAY);
        assert_eq!(after.age(0, DAY + 1_000), 4_000);
        // A disk failure starts a generation within one process, whose running time does count.
        after.begin(9, 3 * DAY + 500);
        assert_eq!(after.age(0, DAY + 1_000), 4_500);
    }

    #[test]
    fn age_is_how_long_the_member_ran() {
        let mut generations = Generations::default();
        // The second generation's clock was reset to zero, and the third generation's is a year
        // ahead.
        for (number, (began, last)) in [
            (100_000, 160_000),
            (0, 5_000),
            (31_536_000_000, 31_536_000_000),
        ]
        .into_iter()
        .enumerate()
        {
            let mut bytes = Vec::new();
            generations.write(&mut Writer::rpc(&mut bytes));
            generations.restore(&mut Reader::new(&bytes)).unwrap();
            generations.all.push(Generation {
                ordinal: number as u32,
                number: 7,
                began,
                last,
            });
        }
        assert_eq!(
            [
                generations.age(0, 150_000),
                generations.age(1, 1_000),
                generations.age(2, 31_536_000_000)
            ],
            [15_000, 4_000, 0]
        );
    }
}
