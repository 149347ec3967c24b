//! The steps of an anti-entropy session, and how they are packed into messages.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Bound;

use super::contents::Contents;
use super::hash_tree::HashRange;
use super::key_table::Key;
use super::limits::{CONFLICTS_MAX, LISTED_MAX, TURN_BYTES_MAX};
use super::messages::{Message, Part, SHORT_HASH_MASK, WriteRef};
use super::slices::{Slice, Writers};
use super::write::{Dot, Write};

/// Larger values are offered before they are sent, since the peer may already have seen them.
const OFFER_THRESHOLD_BYTES: usize = 16 << 10;
/// Maximum number of writes in one list. A key may have thousands, so even a few keys can overflow
/// a message.
pub(super) const DOTS_MAX: usize = 4096;
/// Maximum size of a write in bytes, excluding its value.
const WRITE_BYTES: usize = 192;
/// Maximum number of steps that one reply may leave pending.
pub(super) const STEPS_MAX: usize = 8192;

/// Whether this key is compared and sent in [slices](super::slices).
pub(super) fn is_sliced(key: Key<'_>) -> bool {
    key.subtotals().is_some()
}

/// A pending step of a session.
#[derive(Debug, Clone, Copy)]
pub(super) enum Step {
    /// Descend into a range that differs.
    Descend(HashRange),
    /// Copy all keys between these hashes.
    Copy {
        from: u64,
        until: u64,
    },
    /// Like [`Step::Descend`], but for a slice.
    DescendSlice(Slice),
    /// Send all writes of a slice in which the peer has none.
    SendSlice(Slice),
    /// Request the next page of the peer's overflow.
    Overflow(Dot),
    Want(WriteRef),
    /// Send the write, or offer it if it is large.
    SendOrOffer(WriteRef),
    Send(WriteRef),
    Offer(WriteRef),
    Dead(WriteRef),
}

impl Step {
    /// The hash of the key, if this step moves one of its writes to the other side.
    pub(super) fn transfers(self) -> Option<u64> {
        match self {
            Self::Want(it) | Self::SendOrOffer(it) | Self::Send(it) | Self::Offer(it) => {
                Some(it.hash)
            }
            _ => None,
        }
    }
}

/// Offers the writes that may have replaced those that these steps report as deleted. A peer waits
/// for them before it removes anything, so that a comparison that breaks off leaves no key without
/// a value.
pub(super) fn offer_successors(contents: &Contents, steps: &mut VecDeque<Step>) {
    let mut successors = BTreeSet::new();
    for step in &*steps {
        let Step::Dead(WriteRef { hash, dot }) = *step else {
            continue;
        };
        let Some(key) = contents.with_hash(hash) else {
            continue;
        };
        let writes = key.writes_around(dot.writer);

        successors.extend(
            writes
                .iter()
                .filter(|write| key.len() <= CONFLICTS_MAX || may_replace(write, dot))
                .map(|write| WriteRef {
                    hash,
                    dot: write.dot,
                }),
        );
    }
    steps.extend(successors.into_iter().map(Step::Offer));
}

/// Whether `write` is a later subtotal of the same writer, or names `dot` as an ancestor.
fn may_replace(write: &Write, dot: Dot) -> bool {
    write.is_subtotal() && write.dot.writer == dot.writer
        || write
            .lineage
            .ancestors
            .iter()
            .any(|ancestor| ancestor.dot == dot)
}

pub(super) fn refs(contents: &Contents, span: HashRange) -> impl Iterator<Item = WriteRef> {
    contents.within(span.hashes()).flat_map(key_refs)
}

/// The steps that hand all writes of a key to a peer that has none.
pub(super) fn send_key_steps(key: Key<'_>) -> Vec<Step> {
    if is_sliced(key) {
        return vec![Step::SendSlice(Slice::whole(key))];
    }
    key_refs(key).map(Step::SendOrOffer).collect()
}

fn key_refs(key: Key<'_>) -> impl Iterator<Item = WriteRef> {
    let hash = key.hash();
    key.dots().map(move |dot| WriteRef { hash, dot })
}

fn writes_part(contents: &Contents, key: Key<'_>, writes: Vec<Write>) -> Part {
    Part::Writes {
        left: contents.remaining_ms(key, &writes),
        key: key.name.into(),
        writes,
    }
}

fn encoded_size(writes: &[Write]) -> usize {
    writes
        .iter()
        .map(|write| write.payload.len() + WRITE_BYTES)
        .sum()
}

/// Returns the key that has a write.
pub(super) fn find(contents: &Contents, WriteRef { hash, dot }: WriteRef) -> Option<Key<'_>> {
    contents.within(hash..=hash).find(|key| key.has(dot))
}

/// Descends into the parts of a range whose hashes differ from the peer's.
pub(super) fn descend(
    contents: &Contents,
    span: HashRange,
    theirs: &[u64],
    steps: &mut VecDeque<Step>,
) {
    let ours = contents.sums(span);
    let differs = |at: &usize| ours[*at] & SHORT_HASH_MASK != theirs[*at];
    steps.extend(
        (0..theirs.len())
            .filter(differs)
            .map(|at| Step::Descend(span.part(at))),
    );
}

/// Writes steps into a message until it is full. `wants` is called for each requested write.
pub(super) fn write_steps(
    contents: &Contents,
    steps: &mut VecDeque<Step>,
    message: &mut Message,
    mut wants: impl FnMut(WriteRef),
) {
    let [mut wanted, mut offered, mut dead]: [Vec<WriteRef>; 3] = Default::default();
    // The peer may reply with a reference to each packed write.
    let mut packed = 0;
    while packed + wanted.len() + offered.len() + dead.len() <= 2 * STEPS_MAX
        && let Some(step) = steps.pop_front()
    {
        let part = match step {
            Step::Want(it) => {
                wants(it);
                wanted.push(it);
                continue;
            }
            Step::Offer(it) => {
                offered.push(it);
                continue;
            }
            Step::Dead(it) => {
                dead.push(it);
                continue;
            }
            Step::SendOrOffer(it) | Step::Send(it) => {
                match find(contents, it).and_then(|key| Some((key, key.write(it.dot)?))) {
                    Some((_, write))
                        if matches!(step, Step::SendOrOffer(_))
                            && write.payload.len() > OFFER_THRESHOLD_BYTES =>
                    {
                        offered.push(it);
                        continue;
                    }
                    Some((key, write)) => writes_part(contents, key, vec![write]),
                    None => continue,
                }
            }
            Step::Copy { from, until } => Part::Copy { from, until },
            Step::Overflow(dot) => Part::OverflowFrom(dot),
            Step::SendSlice(slice) => {
                if packed >= STEPS_MAX || message.is_full() {
                    steps.push_front(step);
                    break;
                }
                packed += send_slice(contents, slice, STEPS_MAX - packed, message, steps);
                continue;
            }
            Step::DescendSlice(slice) => describe_slice(contents, slice),
            Step::Descend(span)
                if span.is_smallest() && contents.within(span.hashes()).any(is_sliced) =>
            {
                describe_slice(
                    contents,
                    Slice {
                        span,
                        writers: Writers::ALL,
                    },
                )
            }
            Step::Descend(span) => {
                let sizes = contents.within(span.hashes()).map(Key::len);
                let (keys, dots) = sizes
                    .take(LISTED_MAX + 1)
                    .fold((0, 0), |(keys, dots), size| (keys + 1, dots + size));
                match keys {
                    0 => Part::Copy {
                        from: *span.hashes().start(),
                        until: *span.hashes().end(),
                    },
                    _ if keys <= LISTED_MAX && dots <= DOTS_MAX || span.is_smallest() => {
                        Part::Dots {
                            span,
                            refs: refs(contents, span).collect(),
                        }
                    }
                    _ => Part::Hashes {
                        span,
                        sums: contents
                            .sums(span)
                            .iter()
                            .map(|sum| sum & SHORT_HASH_MASK)
                            .collect(),
                    },
                }
            }
        };
        if wanted.len() + offered.len() + dead.len() > STEPS_MAX || !message.try_push(&part) {
            steps.push_front(step);
            break;
        }
    }
    for (refs, part) in [
        (wanted, Part::Want as fn(Vec<WriteRef>) -> Part),
        (offered, Part::Offer),
        (dead, Part::Dead),
    ] {
        if !refs.is_empty() {
            message.push(&part(refs));
        }
    }
}

fn describe_slice(contents: &Contents, slice: Slice) -> Part {
    slice.hashes(contents).unwrap_or_else(|| Part::SliceDots {
        slice,
        refs: slice.refs(contents).collect(),
    })
}

/// Writes about `count` packed writes of a slice into a message, and adds steps for the rest.
/// Returns how many it wrote.
fn send_slice(
    contents: &Contents,
    slice: Slice,
    count: usize,
    message: &mut Message,
    steps: &mut VecDeque<Step>,
) -> usize {
    let keys = || contents.within(slice.span.hashes());
    let pages = keys().filter_map(|key| key.subtotals()?.range(slice.writers.ids()).nth(count));
    let last = pages
        .map(|subtotal| subtotal.dot.writer)
        .min()
        .unwrap_or(*slice.writers.ids().end());
    let (writers, rest) = slice.writers.split_after(last);
    if let Some(writers) = rest {
        steps.push_front(Step::SendSlice(Slice { writers, ..slice }));
    }

    let mut written = 0;
    for key in keys() {
        let loose = key
            .loose_dots()
            .filter(|dot| writers.ids().contains(&dot.writer));
        steps.extend(loose.map(|dot| {
            Step::SendOrOffer(WriteRef {
                hash: key.hash(),
                dot,
            })
        }));
        if let Some(subtotals) = key.subtotals() {
            let subtotals = subtotals
                .range(writers.ids())
                .inspect(|_| written += 1)
                .collect();
            message.push(&Part::PackedWrites {
                key: key.name.into(),
                subtotals,
            });
        }
    }
    written
}

/// Writes the keys between two hashes into a message. If not all of them fit, records where to
/// continue.
pub(super) fn copy(
    contents: &Contents,
    from: u64,
    until: u64,
    message: &mut Message,
    steps: &mut VecDeque<Step>,
) {
    if from > until {
        return;
    }
    for key in contents.within(from..=until) {
        if is_sliced(key) && steps.len() <= STEPS_MAX {
            steps.extend(send_key_steps(key));
            continue;
        }
        let hash = key.hash();
        let writes = key.writes();
        // Many small writes can add up to more than the limit.
        let size = encoded_size(&writes);
        let is_long = size > TURN_BYTES_MAX;
        let (long, short): (Vec<_>, Vec<_>) = writes
            .iter()
            .partition(|write| is_long || write.payload.len() > OFFER_THRESHOLD_BYTES);
        let short = writes_part(contents, key, short.into_iter().cloned().collect());
        if message.is_full() || steps.len() > STEPS_MAX || !message.try_push(&short) {
            let share = (until - hash) as f64 / u64::MAX as f64;
            let keys = (contents.len() as f64 * share).ceil() as u64;
            message.push(&Part::Left {
                from: hash,
                until,
                keys,
            });
            return;
        }
        steps.extend(long.into_iter().map(|write| {
            Step::Offer(WriteRef {
                hash,
                dot: write.dot,
            })
        }));
    }
}

/// Writes the keys that follow `after` into a message. `keys` is the number of keys that remained
/// for the previous message. Large keys are left to the comparison that follows the copy.
pub(super) fn copy_in_bulk(contents: &Contents, after: &str, keys: u64, message: &mut Message) {
    let mut last = after;
    for (count, key) in contents.from(Bound::Excluded(after)).enumerate() {
        let writes = key.loose();
        let is_large = key.subtotals().is_some() || encoded_size(&writes) > OFFER_THRESHOLD_BYTES;

        if count > STEPS_MAX
            || message.is_full()
            || !is_large && !message.try_push(&writes_part(contents, key, writes.to_vec()))
        {
            return message.push(&Part::Bulk {
                after: last.into(),
                keys: keys.saturating_sub(count as u64),
            });
        }
        last = key.name;
    }
    message.push(&Part::Later(HashRange::ALL));
}
