//! The frames of a topic stream, as `docs/reference/topic-stream.md` specifies them.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use thane::topics::batches::Run;
use thane::topics::limits::{BATCH_MESSAGES_MAX, MESSAGE_BYTES_MAX};
use thane::topics::{Delivery, GapReason, PortableCursor, SequencedBy};
use thane::{Error, ErrorCode};

/// Maximum size of a frame's body, which is also that of a request's body.
const BODY_BYTES_MAX: usize = 8 << 20;
/// Maximum number of messages in a frame. An empty message needs far more memory than frame bytes.
const MESSAGES_MAX: usize = 1 << 16;
/// The kind and the length of the body.
const HEADER_BYTES: usize = 5;

/// The flag of messages whose cursors end with the next message's number.
const HAS_COUNTER: u8 = 1;
/// The flag of messages that have no position in their topic's total order.
const IS_UNORDERED: u8 = 2;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Kind {
    Ping = 0,
    Publish = 1,
    Ack = 2,
    Messages = 3,
    Gap = 4,
    Note = 5,
    BatchEnd = 6,
    Error = 7,
}

/// Removes complete frames from a client's input, and returns their messages as one batch. An
/// invalid frame is reported only after the frames before it were returned.
pub fn take_batch(input: &mut BytesMut) -> Result<Vec<Bytes>, Error> {
    let mut batch = Vec::new();
    while batch.len() < BATCH_MESSAGES_MAX {
        let (length, count) = match measure(input) {
            Ok(Some(size)) => size,
            Err(error) if batch.is_empty() => return Err(error),
            _ => break,
        };
        input.advance(HEADER_BYTES);
        let mut body = input.split_to(length).freeze();
        batch.extend((0..count).map(|_| {
            let length = body.get_u32() as usize;
            body.split_to(length)
        }));
    }
    Ok(batch)
}

/// Validates the next frame. If it is complete, returns its body's length and number of messages.
fn measure(input: &[u8]) -> Result<Option<(usize, usize)>, Error> {
    let Some((&[kind, ref length @ ..], rest)) = input.split_first_chunk::<HEADER_BYTES>() else {
        return Ok(None);
    };
    if kind != Kind::Publish as u8 {
        return Err(Error::invalid(format!(
            "a client cannot send a frame of kind {kind}"
        )));
    }
    let length = u32::from_be_bytes(*length) as usize;
    ensure_at_most(length, BODY_BYTES_MAX, "frame", "bytes")?;
    let Some(mut body) = rest.get(..length) else {
        return Ok(None);
    };
    let mut count = 0;
    while !body.is_empty() {
        let size = body.try_get_u32().ok();
        let payload = size.and_then(|size| body.split_off(..size as usize));
        let payload =
            payload.ok_or_else(|| Error::invalid("a message is longer than its frame"))?;
        ensure_at_most(payload.len(), MESSAGE_BYTES_MAX, "message", "bytes")?;
        count += 1;
    }
    ensure_at_most(count, MESSAGES_MAX, "frame", "messages")?;
    Ok(Some((length, count)))
}

fn ensure_at_most(found: usize, limit: usize, whole: &str, unit: &str) -> Result<(), Error> {
    if found > limit {
        return Err(Error::invalid(format!(
            "a {whole} has {found} {unit}, but the limit is {limit}"
        )));
    }
    Ok(())
}

/// Appends a frame whose body is a single value.
pub(crate) fn put(output: &mut BytesMut, kind: Kind, body: &[u8]) {
    output.put_u8(kind as u8);
    put_field(output, body);
}

pub(crate) fn put_error(output: &mut BytesMut, error: &Error) {
    put_with(output, Kind::Error, |body| {
        put_field(body, error.kind().name());
        put_field(body, error.code().map_or("", ErrorCode::name));
        put_field(body, error.message());
    });
}

/// Appends a run, and advances the cursor past it.
pub(crate) fn put_run(output: &mut BytesMut, run: &Run, at: &mut PortableCursor) {
    at.advance(&run.first, run.cursor);
    let cursor = at.to_string();
    match &run.first {
        Delivery::Gap { sender, count, why } => put_with(output, Kind::Gap, |body| {
            body.put_u64(*count);
            put_field(body, gap_reason(*why));
            put_field(body, &cursor);
            put_field(body, sender.as_ref().map_or("", |sender| &sender.member));
        }),
        Delivery::Message {
            sender,
            number,
            time,
            payload,
            placed,
        } => put_with(output, Kind::Messages, |body| {
            let (head, position, mut tail) =
                split_at_position(&cursor).expect("invariant: a cursor has a position");
            let mut flags = 0;
            if at.read.is_some() && !run.rest.is_empty() {
                flags |= HAS_COUNTER;
                tail = without_number(tail);
            }
            if *placed == SequencedBy::Nowhere {
                flags |= IS_UNORDERED;
            }
            body.put_u8(flags);
            body.put_u64(*number);
            body.put_u64(position);
            body.put_u64(*time);
            put_field(body, &*sender.member);
            put_field(body, without_number(&placed.id(sender, 0)));
            put_field(body, head);
            put_field(body, tail);
            put_field(body, payload);
            for payload in &run.rest {
                put_field(body, payload);
            }
        }),
    }
    at.advance_by(run.rest.len() as u64);
}

pub(crate) fn gap_reason(why: GapReason) -> &'static str {
    match why {
        GapReason::Trimmed => "trimmed",
        GapReason::Lost => "lost",
    }
}

/// Splits `v1.7.3.9` into `v1.7.`, 3 and `.9`.
fn split_at_position(cursor: &str) -> Option<(&str, u64, &str)> {
    let (end, _) = cursor.match_indices('.').nth(2)?;
    let head = without_number(&cursor[..end]);
    let position = cursor[head.len()..end].parse().ok()?;
    Some((head, position, &cursor[end..]))
}

fn without_number(text: &str) -> &str {
    text.trim_end_matches(|character: char| character.is_ascii_digit())
}

fn put_with(output: &mut BytesMut, kind: Kind, write: impl FnOnce(&mut BytesMut)) {
    put(output, kind, &[]);
    let start = output.len();
    write(output);
    let length = (output.len() - start) as u32;
    output[start - size_of::<u32>()..start].copy_from_slice(&length.to_be_bytes());
}

fn put_field(output: &mut BytesMut, field: impl AsRef<[u8]>) {
    let field = field.as_ref();
    output.put_u32(field.len() as u32);
    output.extend_from_slice(field);
}
