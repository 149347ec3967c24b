//! Subscriptions that deliver whole batches to another thread.
//!
//! [`Messages`] is woken, sends a command, and is woken again. Here a task on the node's runtime
//! reads one batch ahead, so a message crosses between threads once.

use std::time::Duration;

use crate::task::boxed;
use bytes::Bytes;
use thane_core::CommandError;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::limits::{BATCH_MESSAGES_MAX, MESSAGE_BYTES_MAX};
use super::{Cursor, Delivery, Messages, Moved, PortableCursor, StartAt, Topic};

/// Maximum number of items in a batch. A busy agent alternates between a publish and a read, so a
/// subscriber keeps up only if it reads more at a time than a publisher sends.
const ITEMS_MAX: usize = 2 * BATCH_MESSAGES_MAX;
/// A batch up to this size has room for any further message.
const SMALL_BYTES: usize = 128 << 10;
/// The interval between empty batches on a quiet topic. They keep the cursor's era current.
const REFRESH_INTERVAL: Duration = Duration::from_secs(25);

/// The batches of a subscription. An error is the last item.
pub type Batches = mpsc::Receiver<Result<Batch, CommandError>>;

/// The result of one read.
#[derive(Debug)]
#[non_exhaustive]
pub struct Batch {
    /// The cursor to advance through the runs. It is a position to resume at only if there are no
    /// runs, because it may already cover a gap among them.
    pub start: PortableCursor,
    /// The reason why the batch does not continue exactly at the previous cursor.
    pub moved: Option<Moved>,
    /// The messages and gaps.
    pub runs: Vec<Run>,
}

/// A gap, or consecutive messages that differ only in their numbers, positions and payloads.
#[derive(Debug)]
#[non_exhaustive]
pub struct Run {
    /// The gap, or the first message.
    pub first: Delivery,
    /// The cursor after the first item.
    pub cursor: Cursor,
    /// The payloads of the other messages. See [`PortableCursor::advance_by`].
    pub rest: Vec<Bytes>,
}

impl Topic {
    /// Subscribes at a cursor from any member. The first batch comes immediately, even if it is
    /// empty.
    #[doc(hidden)]
    pub fn batches(&self, from: PortableCursor) -> Batches {
        let messages = self.subscribe(StartAt::Cursor(from.cursor));
        let (sender, batches) = mpsc::channel(1);
        self.node
            .runtime()
            .spawn(boxed(read_ahead(messages, from, sender)));
        batches
    }
}

async fn read_ahead(
    mut messages: Messages,
    mut from: PortableCursor,
    sender: mpsc::Sender<Result<Batch, CommandError>>,
) {
    let limits = (ITEMS_MAX as u32, (SMALL_BYTES + MESSAGE_BYTES_MAX) as u32);
    let mut is_due = true;
    while let Ok(permit) = sender.reserve().await {
        messages.news.mark_unchanged();
        let read = match messages.ask_to_resume(from, limits).await {
            Ok(read) => read,
            Err(error) => return permit.send(Err(error)),
        };
        let found_nothing = read.next == read.start.cursor && read.items.is_empty();
        // Without a vector, a read also stops at history that it skips.
        let stopped_early = read.start.read.is_some() && is_small(&read.items);
        let is_at_end = found_nothing || stopped_early;
        from = read.start.clone();
        let runs = group(read.items, &mut from);
        from.cursor = read.next;

        if is_due || read.moved.is_some() || !runs.is_empty() {
            permit.send(Ok(Batch {
                start: read.start,
                moved: read.moved,
                runs,
            }));
        }
        is_due = is_at_end
            && tokio::select! {
                biased;
                // If the node has stopped, the next read reports it.
                changed = timeout(REFRESH_INTERVAL, messages.news.changed()) => changed.is_err(),
                () = sender.closed() => return,
            };
    }
}

/// Whether no limit can have cut this read short.
fn is_small(items: &[(Delivery, Cursor)]) -> bool {
    let sizes = items.iter().map(|(item, _)| match item {
        Delivery::Message { payload, .. } => payload.len(),
        Delivery::Gap { .. } => 0,
    });
    items.len() < ITEMS_MAX && sizes.sum::<usize>() <= SMALL_BYTES
}

/// Groups items into runs, and advances the cursor past them.
fn group(items: Vec<(Delivery, Cursor)>, at: &mut PortableCursor) -> Vec<Run> {
    let mut runs = Vec::new();
    let mut items = items.into_iter().peekable();
    while let Some((first, cursor)) = items.next() {
        at.advance(&first, cursor);
        let can_grow = matches!(first, Delivery::Message { number, .. } if at.is_at_newest(number));
        let mut run = Run {
            first,
            cursor,
            rest: Vec::new(),
        };
        while let Some((Delivery::Message { payload, .. }, _)) =
            items.next_if(|(item, cursor)| can_grow && run.is_continued_by(item, *cursor))
        {
            run.rest.push(payload);
        }
        at.advance_by(run.rest.len() as u64);
        runs.push(run);
    }
    runs
}

impl Run {
    fn is_continued_by(&self, item: &Delivery, cursor: Cursor) -> bool {
        let Delivery::Message {
            sender,
            number,
            time,
            placed,
            ..
        } = &self.first
        else {
            return false;
        };
        let Delivery::Message {
            sender: next_sender,
            number: next_number,
            time: next_time,
            placed: next_placed,
            ..
        } = item
        else {
            return false;
        };
        let count = self.rest.len() as u64 + 1;
        let position = self.cursor.position + count;
        (next_sender, next_time, next_placed) == (sender, time, placed)
            && *next_number == number + count
            && cursor
                == Cursor {
                    position,
                    ..self.cursor
                }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topics::{Sender, SequencedBy};

    #[test]
    fn runs_give_every_message_the_cursor_that_it_has_alone() {
        // Two publishers, with messages that arrive late and close a hole.
        let ids = [
            (1, 1),
            (1, 2),
            (2, 3),
            (2, 4),
            (2, 5),
            (2, 1),
            (2, 2),
            (1, 3),
            (1, 5),
            (1, 6),
        ];
        for (start, run_count) in [("v1.7.0.9", 5), ("v3.7.0.9_1_u0", 6)] {
            let start: PortableCursor = start.parse().unwrap();
            let mut alone = start.clone();
            let mut expected = Vec::new();
            let mut items = Vec::new();
            for ((life, number), position) in ids.into_iter().zip(1..) {
                let sender = Sender {
                    member: "a".into(),
                    life,
                };
                let item = Delivery::Message {
                    sender,
                    number,
                    time: 9,
                    payload: Bytes::new(),
                    placed: SequencedBy::BySender,
                };
                let cursor = Cursor {
                    position,
                    ..start.cursor
                };
                alone.advance(&item, cursor);
                expected.push(alone.clone());
                items.push((item, cursor));
            }

            let mut end = start.clone();
            let runs = group(items, &mut end);
            assert_eq!((runs.len(), end), (run_count, alone));
            let mut at = start;
            let mut found = Vec::new();
            for run in runs {
                at.advance(&run.first, run.cursor);
                found.push(at.clone());
                for _ in run.rest {
                    at.advance_by(1);
                    found.push(at.clone());
                }
            }
            assert_eq!(found, expected);
        }
    }
}
