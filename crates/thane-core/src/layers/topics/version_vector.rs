//! A subscriber's version vector, which records the messages it has read from each publisher.
//!
//! A position in a topic's log is meaningful on only one member, since each member stores messages
//! in its own order. With this vector, another member can give a subscriber exactly the messages it
//! has not read, regardless of when they arrived there. See [`PortableCursor`].

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use thane_wire::DecodeError;
use thane_wire::wire::{Reader, Wire, Writer};

use super::batch::Sender;
use super::command::Cursor;
use super::generations::Generations;
use super::log::{Delivery, SequencedBy};
use crate::util::interval_set::{IntervalSet, NUMBER_MAX};

/// Maximum number of publishers in a vector. The least recently read is evicted first. A full
/// cursor still fits in an HTTP request line.
const PUBLISHERS_MAX: usize = 1024;
/// Maximum number of publishers in a vector without an era. A larger one needs the prefix `v3.`.
const PUBLISHERS_V2_MAX: usize = 64;
/// Maximum number of sequence number ranges per publisher. Beyond it, the oldest gap counts as
/// read.
const RANGES_MAX: usize = 16;

/// A subscriber's version vector, which records the messages it has read from each publisher.
///
/// Its size is bounded. For publishers without an entry, the time in the [cursor](Cursor) is used
/// instead.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct VersionVector {
    /// Keyed by a hash of the publisher, ordered from least to most recently read.
    publishers: Vec<(u64, IntervalSet)>,
    /// Whether each publisher's messages are read in order, so that reading one implies reading all
    /// earlier messages.
    is_ordered: bool,
    /// The write time of the newest message read from any publisher without an entry, in
    /// milliseconds since the Unix epoch. 0 if every publisher has an entry.
    others_until: u64,
    /// The topic's era when the vector was last brought up to date. Publishers that were idle by
    /// then need no entry.
    era: Option<u32>,
}

/// Whether a subscriber has read a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Seen {
    Yes,
    No,
    /// The publisher has no entry.
    Unknown,
}

/// Hashes a publisher to 48 bits, to keep cursors short.
pub(super) fn hash(publisher: &Sender) -> u64 {
    publisher.digest() >> 16
}

impl VersionVector {
    /// `read` lists each publisher with the write time of its newest message and the numbers that
    /// were read.
    pub(crate) fn new(
        is_ordered: bool,
        era: Option<u32>,
        mut read: Vec<(&Sender, u64, IntervalSet)>,
    ) -> Self {
        read.retain(|(_, _, numbers)| !numbers.ranges().is_empty());
        read.sort_by_key(|(publisher, newest, _)| (*newest, hash(publisher)));
        let others = read.len().saturating_sub(Self::capacity(era));
        let others_until = read[..others]
            .last()
            .map_or(0, |(_, newest, _)| (*newest).max(1));
        let publishers = read
            .drain(others..)
            .map(|(publisher, _, numbers)| (hash(publisher), bounded(numbers)));
        Self {
            publishers: publishers.collect(),
            is_ordered,
            others_until,
            era,
        }
    }

    pub(crate) fn era(&self) -> Option<u32> {
        self.era
    }

    fn capacity(era: Option<u32>) -> usize {
        if era.is_some() {
            PUBLISHERS_MAX
        } else {
            PUBLISHERS_V2_MAX
        }
    }

    /// Whether entries were evicted although there is room for more.
    pub(crate) fn can_be_completed(&self) -> bool {
        !self.is_complete() && self.publishers.len() < PUBLISHERS_MAX
    }

    /// Adds what an earlier vector has read on other members. `is_obsolete` receives the [`hash`]
    /// of each publisher.
    pub(crate) fn include(&mut self, earlier: &Self, is_obsolete: impl Fn(u64) -> bool, time: u64) {
        for (hash, numbers) in earlier
            .publishers
            .iter()
            .filter(|(hash, _)| !is_obsolete(*hash))
        {
            self.extend(*hash, numbers.ranges().iter().cloned(), time);
        }
    }

    /// Whether a message was read. `time` is when it was written.
    pub(crate) fn has(&self, publisher: &Sender, number: u64, time: u64) -> Seen {
        match self.of(publisher) {
            Some(numbers) if numbers.has_all(&(number..number + 1)) => Seen::Yes,
            None if self.others_until > 0 && time <= self.others_until => Seen::Unknown,
            _ => Seen::No,
        }
    }

    pub(super) fn of(&self, publisher: &Sender) -> Option<&IntervalSet> {
        let hash = hash(publisher);
        self.publishers
            .iter()
            .rev()
            .find(|(other, _)| *other == hash)
            .map(|(_, numbers)| numbers)
    }

    /// Returns whether every publisher that has been read from has an entry.
    pub(crate) fn is_complete(&self) -> bool {
        self.others_until == 0
    }

    /// Marks messages as read because the subscriber receives them as a gap. Returns how many were
    /// unread, or 0 if that is unknown.
    pub(crate) fn skip(&mut self, publisher: &Sender, numbers: &IntervalSet) -> u64 {
        if self.of(publisher).is_none() && !self.is_complete() {
            return 0;
        }
        let unread = numbers.without(self.of(publisher).unwrap_or(&IntervalSet::NONE));
        if !unread.is_empty() {
            self.extend(hash(publisher), unread.iter().cloned(), 0);
        }
        unread.iter().map(|range| range.end - range.start).sum()
    }

    /// Marks a message as read. All previously read messages were written no later than `time`.
    fn add(&mut self, publisher: &Sender, number: u64, time: u64) {
        // The publisher's entry may have been evicted, in which case its earlier messages were
        // read.
        let has_earlier = self.is_ordered || !self.is_complete() && self.of(publisher).is_none();
        let first = if has_earlier { 1 } else { number };
        self.extend(hash(publisher), std::iter::once(first..number + 1), time);
    }

    fn extend(&mut self, hash: u64, read: impl Iterator<Item = Range<u64>>, time: u64) {
        let at = self
            .publishers
            .iter()
            .rposition(|(other, _)| *other == hash);
        let mut numbers = at.map_or_default(|at| self.publishers.remove(at).1);
        read.for_each(|range| numbers.add(range));
        if self.publishers.len() >= Self::capacity(self.era) {
            self.publishers.remove(0);
            self.others_until = self.others_until.max(time).max(1);
        }
        self.publishers.push((hash, bounded(numbers)));
    }
}

impl Wire for VersionVector {
    fn write(&self, w: &mut Writer<'_>) {
        if let Some(era) = self.era {
            w.nil().uint(era);
        }
        w.bool(self.is_ordered)
            .uint(self.others_until)
            .array(self.publishers.len());
        for (hash, numbers) in &self.publishers {
            numbers.write(w.uint(*hash));
        }
    }

    fn read(r: &mut Reader<'_>, _field: &'static str) -> Result<Self, DecodeError> {
        let era = if r.nil()? { Some(r.u32("era")?) } else { None };
        let is_ordered = r.bool("order")?;
        let others_until = r.u64("others")?;
        let count = r.array("publishers")?.unwrap_or_default();
        if count > Self::capacity(era) {
            let found = count as u64;
            let limit = Self::capacity(era) as u64;
            return Err(DecodeError::TooLarge {
                what: "publishers in a cursor",
                found,
                limit,
            });
        }
        let publishers = (0..count)
            .map(|_| {
                Ok((
                    r.u64("publisher")?,
                    bounded(IntervalSet::read(r, "numbers")?),
                ))
            })
            .collect::<Result<_, DecodeError>>()?;
        Ok(Self {
            publishers,
            is_ordered,
            others_until,
            era,
        })
    }
}

fn bounded(numbers: IntervalSet) -> IntervalSet {
    let surplus = numbers.ranges().len().saturating_sub(RANGES_MAX);
    let Some(last) = numbers.ranges().get(surplus).filter(|_| surplus > 0) else {
        return numbers;
    };
    let start = numbers.ranges()[0].start;
    let end = last.end;
    std::iter::once(start..end)
        .chain(numbers.ranges()[surplus + 1..].iter().cloned())
        .collect()
}

/// A cursor with a version vector, which makes it exact on every member.
///
/// ```
/// # use thane_core::topics::PortableCursor;
/// // The cursor, followed by the messages read from each publisher.
/// let cursor: PortableCursor = "v2.7.3.9_o0_5f3a9c0d1e2b.18".parse()?;
/// assert_eq!(cursor.cursor, "v1.7.3.9".parse()?);
/// # Ok::<(), String>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PortableCursor {
    /// The position on the member that issued the cursor.
    pub cursor: Cursor,
    /// The messages read before the cursor. Without this, other members resume by time, with an
    /// [overlap](super::command::OVERLAP).
    pub read: Option<VersionVector>,
}

impl From<Cursor> for PortableCursor {
    fn from(cursor: Cursor) -> Self {
        Self { cursor, read: None }
    }
}

impl PortableCursor {
    /// Whether the message that was just read, with this number, is the newest that was read from
    /// its publisher. The text of a cursor with a vector then ends with the next number.
    #[doc(hidden)]
    pub fn is_at_newest(&self, number: u64) -> bool {
        let last = self.read.as_ref().and_then(|read| read.publishers.last());
        last.is_none_or(|(_, numbers)| numbers.end() == number + 1)
    }

    /// Advances past messages that directly follow the [newest](Self::is_at_newest) message, both
    /// in the log and in their publisher's numbering.
    #[doc(hidden)]
    pub fn advance_by(&mut self, count: u64) {
        self.cursor.position += count;
        if let Some((_, numbers)) = self
            .read
            .as_mut()
            .and_then(|read| read.publishers.last_mut())
        {
            numbers.add(numbers.end()..numbers.end() + count);
        }
    }

    /// Advances past an item that was read. `cursor` is the position after the item.
    pub fn advance(&mut self, item: &Delivery, cursor: Cursor) {
        // A topic that was created again reuses the numbers in the vector.
        if !Generations::share_topic(&self.cursor, &cursor) {
            self.read = None;
        }
        self.cursor = cursor;
        let (
            Delivery::Message {
                sender,
                number,
                placed,
                ..
            },
            Some(read),
        ) = (item, &mut self.read)
        else {
            return;
        };
        match placed {
            SequencedBy::ByAuthority { group } => {
                read.add(&Sender::authority(*group), *number, cursor.time);
            }
            SequencedBy::BySender | SequencedBy::Nowhere => read.add(sender, *number, cursor.time),
        }
    }
}

impl Wire for PortableCursor {
    fn write(&self, w: &mut Writer<'_>) {
        self.cursor.write(w);
        match &self.read {
            None => _ = w.bool(false),
            Some(read) => read.write(w.bool(true)),
        }
    }

    fn read(r: &mut Reader<'_>, _field: &'static str) -> Result<Self, DecodeError> {
        let cursor = Cursor::read(r, "cursor")?;
        let read = r
            .bool("vector")?
            .then(|| VersionVector::read(r, "vector"))
            .transpose()?;
        Ok(Self { cursor, read })
    }
}

/// The prefix of a cursor with a version vector. Without a vector, the format is a plain
/// [`Cursor`].
const VERSION: &str = "v2.";
/// The prefix of a cursor whose vector has an era.
const VERSION_WITH_ERA: &str = "v3.";

/// The cursor is followed by `_` and the era if there is one, then by `_o` (ordered) or `_u` and
/// the time for publishers without an entry. Each publisher follows as `_`, its hash, and the
/// bounds of its ranges. The first bound is omitted if it is 1.
impl fmt::Display for PortableCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cursor = self.cursor.to_string();
        let Some(VersionVector {
            publishers,
            is_ordered,
            others_until,
            era,
        }) = &self.read
        else {
            return f.write_str(&cursor);
        };
        let numbers = cursor
            .split_once('.')
            .map_or("", |(_version, numbers)| numbers);
        match era {
            Some(era) => write!(f, "{VERSION_WITH_ERA}{numbers}_{era}")?,
            None => write!(f, "{VERSION}{numbers}")?,
        }
        write!(f, "_{}{others_until}", if *is_ordered { 'o' } else { 'u' })?;
        for (hash, numbers) in publishers {
            write!(f, "_{hash:x}")?;
            let bounds = numbers
                .ranges()
                .iter()
                .flat_map(|range| [range.start, range.end]);
            for bound in bounds.skip_while(|bound| *bound == 1) {
                write!(f, ".{bound}")?;
            }
        }
        Ok(())
    }
}

impl FromStr for PortableCursor {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let Some(rest) = text
            .strip_prefix(VERSION)
            .or(text.strip_prefix(VERSION_WITH_ERA))
        else {
            return text.parse::<Cursor>().map(Self::from);
        };
        let mut parts = rest.split('_');
        let cursor = format!("v1.{}", parts.next().unwrap_or_default())
            .parse()
            .ok();
        let wrong =
            || format!("{text:?} is no cursor: take the whole of one that subscribing has shown");
        let era = text
            .starts_with(VERSION_WITH_ERA)
            .then(|| parts.next()?.parse().ok());
        let era = era.map(|era| era.ok_or_else(wrong)).transpose()?;
        let (cursor, read) = cursor.zip(read_vector(era, parts)).ok_or_else(wrong)?;
        Ok(Self {
            cursor,
            read: Some(read),
        })
    }
}

fn read_vector<'a>(
    era: Option<u32>,
    mut parts: impl Iterator<Item = &'a str>,
) -> Option<VersionVector> {
    let head = parts.next()?;
    let (is_ordered, others_until) = match head.strip_prefix('o') {
        Some(time) => (true, time),
        None => (false, head.strip_prefix('u')?),
    };
    let mut read = VersionVector {
        is_ordered,
        others_until: others_until.parse().ok()?,
        era,
        publishers: Vec::new(),
    };
    for part in parts {
        let mut pieces = part.split('.');
        let hash = u64::from_str_radix(pieces.next()?, 16).ok()?;
        let bounds = pieces
            .take(2 * RANGES_MAX + 1)
            .map(|piece| piece.parse().ok())
            .collect::<Option<Vec<u64>>>()?;
        let first = (bounds.len() % 2 == 1).then_some(1);
        let bounds: Vec<_> = first.into_iter().chain(bounds).collect();
        let (pairs, _none) = bounds.as_chunks::<2>();
        let is_in_order = bounds.windows(2).all(|pair| pair[0] < pair[1]);
        let is_within =
            bounds.last().is_some_and(|last| *last <= NUMBER_MAX) && pairs.len() <= RANGES_MAX;
        if !is_in_order
            || !is_within
            || bounds[0] == 0
            || read.publishers.len() >= VersionVector::capacity(era)
        {
            return None;
        }
        read.publishers.push((
            hash,
            pairs.iter().map(|[start, end]| *start..*end).collect(),
        ));
    }
    Some(read)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_text_is_refused_or_read_as_it_is_shown(text in "v2\\.1\\.2\\.3(\\.new)?_[ou][0-9]{1,3}(_[0-9a-f]{1,3}(\\.[0-9]{1,3}){0,4}){0,4}") {
            if let Ok(cursor) = text.parse::<PortableCursor>() {
                prop_assert_eq!(cursor.to_string().parse(), Ok(cursor));
            }
        }
    }

    fn publisher(life: u32) -> Sender {
        Sender {
            member: "ada".into(),
            life,
        }
    }

    fn item(life: u32, number: u64) -> Delivery {
        let sender = publisher(life);
        let placed = SequencedBy::BySender;
        Delivery::Message {
            sender,
            number,
            time: number,
            payload: bytes::Bytes::new(),
            placed,
        }
    }

    fn after(is_ordered: bool, read: &[(u32, u64)]) -> PortableCursor {
        let vector = VersionVector {
            is_ordered,
            ..VersionVector::default()
        };
        let mut cursor = PortableCursor {
            cursor: Cursor::default(),
            read: Some(vector),
        };
        for (life, number) in read {
            let time = cursor.cursor.time + 1;
            cursor.advance(
                &item(*life, *number),
                Cursor {
                    time,
                    ..cursor.cursor
                },
            );
        }
        cursor
    }

    #[test]
    fn cursors_are_read_as_they_are_shown() {
        for (is_ordered, read) in [
            (true, vec![]),
            (true, vec![(1, 1), (2, 7), (1, 2)]),
            (false, vec![(1, 2), (1, 4), (2, 1), (2, 3)]),
            (false, (1..100).map(|life| (life, 5)).collect()),
        ] {
            let cursor = after(is_ordered, &read);
            assert_eq!(cursor.to_string().parse(), Ok(cursor));
        }
        // The first code that gave vectors an era wrote this cursor.
        let text = "v3.7.3.9_12_o0_5f3a9c0d1e2b.18";
        let cursor = text.parse::<PortableCursor>().unwrap();
        assert_eq!(
            (cursor.to_string(), cursor.read.as_ref().unwrap().era),
            (text.to_owned(), Some(12))
        );
        assert_eq!(
            thane_wire::wire::decode(&thane_wire::wire::encode(&cursor).into()),
            Ok(cursor)
        );
        // The first format.
        assert_eq!(
            "v1.7.3.9".parse(),
            Ok(PortableCursor::from(Cursor {
                log: 7,
                position: 3,
                time: 9
            }))
        );
    }

    #[test]
    fn invalid_cursors_are_rejected() {
        let long = format!("v2.7.3.9_o0{}", "_1.2".repeat(PUBLISHERS_V2_MAX + 1));
        let bounds = (1..99).map(|bound| bound.to_string()).collect::<Vec<_>>();
        let scattered = format!("v2.7.3.9_u0_1.{}", bounds.join("."));
        for wrong in [
            "v2.7.3.9",
            "v2.7.3_o0",
            "v3.7.3.9_o0",
            "v3.7.3.9_4",
            "v2.7.3.9_0",
            "v2.7.3.9_x0",
            "v2.7.3.9_o0_",
            "v2.7.3.9_o0_g.1",
            "v2.7.3.9_o0_1",
            "v2.7.3.9_o0_1.1",
            "v2.7.3.9_o0_1.0.2",
            "v2.7.3.9_o0_1.5.4",
            "v2.7.3.9_o0_1.99999999999999999",
            &long,
            &scattered,
        ] {
            assert!(wrong.parse::<PortableCursor>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_vector_says_what_was_read() {
        let seen = |cursor: &PortableCursor, life, number, time| {
            cursor
                .read
                .as_ref()
                .map(|read| read.has(&publisher(life), number, time))
        };
        let in_order = after(true, &[(1, 3)]);
        assert_eq!(
            [1, 3, 4].map(|number| seen(&in_order, 1, number, 0)),
            [Seen::Yes, Seen::Yes, Seen::No].map(Some)
        );
        assert_eq!(seen(&in_order, 2, 1, 0), Some(Seen::No));
        let in_no_order = after(false, &[(1, 3)]);
        assert_eq!(
            [1, 3, 4].map(|number| seen(&in_no_order, 1, number, 0)),
            [Seen::No, Seen::Yes, Seen::No].map(Some)
        );
        // The first publisher is evicted. Anything it has written since then cannot have been read.
        let read = (1..=PUBLISHERS_V2_MAX as u32 + 1)
            .map(|life| (life, 1))
            .collect::<Vec<_>>();
        let full = after(true, &read);
        assert_eq!(
            [0, 1_000].map(|time| seen(&full, 1, 1, time)),
            [Seen::Unknown, Seen::No].map(Some)
        );
        assert_eq!(seen(&full, 2, 1, 0), Some(Seen::Yes));
    }

    #[test]
    fn the_oldest_gaps_give_way() {
        let read = (0..40)
            .map(|number| (1, 1 + 2 * number))
            .collect::<Vec<_>>();
        let vector = after(false, &read).read.unwrap();
        let ranges = vector.of(&publisher(1)).unwrap().ranges();
        assert_eq!(
            (ranges.len(), &ranges[0], ranges.last()),
            (RANGES_MAX, &(1..50), Some(&(79..80)))
        );
    }
}
