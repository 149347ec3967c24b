//! The inputs of the `thane` binary: its files, its command line and multicast DNS.

use bytes::{Bytes, BytesMut};
use thane_agent::decoders;

use crate::cursor::Cursor;

pub(crate) fn backup(data: &[u8]) {
    drop(decoders::backup(data));
}

pub(crate) fn config_json(data: &[u8]) {
    drop(decoders::configuration("a.json", data));
}

pub(crate) fn config_toml(data: &[u8]) {
    drop(decoders::configuration("a.toml", data));
}

pub(crate) fn tags_file(data: &[u8]) {
    if let Ok(tags) = decoders::tags_file(data) {
        let text = decoders::tags_text(&tags);
        assert_eq!(
            decoders::tags_file(text.as_bytes()),
            Ok(tags),
            "written as {text}"
        );
    }
}

pub(crate) fn mdns(data: &[u8]) {
    let mut cursor = Cursor(data);
    let mut packets = Vec::new();
    while !cursor.is_over() && packets.len() < 8 {
        packets.push(cursor.long_bytes());
    }
    drop(decoders::discovered(&packets));
    for packet in packets {
        drop(decoders::discovery_answers(packet));
    }
}

/// The messages and the error must not depend on how the network splits the input.
pub(crate) fn topic_stream(data: &[u8]) {
    let Some((piece_bytes, data)) = data.split_first() else {
        return;
    };
    let whole = published(data, usize::MAX);
    assert_eq!(published(data, usize::from(*piece_bytes) + 1), whole);
    let sizes = whole
        .0
        .iter()
        .map(|payload| size_of::<u32>() + payload.len());
    assert!(sizes.sum::<usize>() <= data.len());
}

fn published(data: &[u8], piece_bytes: usize) -> (Vec<Bytes>, Option<thane::Error>) {
    let mut input = BytesMut::new();
    let mut payloads = Vec::new();
    for piece in data.chunks(piece_bytes) {
        input.extend_from_slice(piece);
        loop {
            match decoders::topic_batch(&mut input) {
                Ok(batch) if batch.is_empty() => break,
                Ok(batch) => payloads.extend(batch),
                Err(error) => return (payloads, Some(error)),
            }
        }
    }
    (payloads, None)
}

pub(crate) fn texts(data: &[u8]) {
    if let Ok(text) = str::from_utf8(data) {
        decoders::small_texts(text);
    }
}

pub(crate) fn policy(data: &[u8]) {
    if let Ok(shown) = decoders::policy_file(&String::from_utf8_lossy(data)) {
        assert_eq!(decoders::policy_file(&shown).as_ref(), Ok(&shown));
    }
}
