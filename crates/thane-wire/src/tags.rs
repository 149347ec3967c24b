//! Tags in memberlist's node metadata. (Serf: `serf.go`, encodeTags and decodeTags.)
//!
//! ```
//! use thane_wire::tags::{self, Tags};
//!
//! let set = Tags::from([("role".to_owned(), "web".to_owned())]);
//! let meta = tags::encode(&set);
//! assert_eq!(meta, b"\xff\x81\xa4role\xa3web");
//! assert_eq!(tags::decode(&meta), set);
//! ```

use std::collections::BTreeMap;

use crate::DecodeError;
use crate::msgpack::{Reader, Writer};
use crate::wire::Wire;

/// A member's tags, by key.
pub type Tags = BTreeMap<String, String>;

/// The first byte of metadata that holds a map. In Serf protocol version 2, metadata has no such
/// byte and is just the value of the `role` tag.
const MAGIC: u8 = 0xff;

/// Encodes tags as node metadata: a magic byte and a msgpack map. The caller checks the length
/// against [`crate::limits::META_BYTES_MAX`].
pub fn encode(tags: &Tags) -> Vec<u8> {
    let mut out = vec![MAGIC];
    tags.write(&mut Writer::gossip(&mut out));
    out
}

/// Decodes node metadata, and never fails. As in Serf, metadata without the magic byte is the value
/// of the `role` tag. A truncated map yields the entries read so far. Invalid UTF-8 is replaced
/// with U+FFFD.
pub fn decode(meta: &[u8]) -> Tags {
    let mut tags = Tags::new();
    match meta.split_first() {
        // Like Serf, ignore the error and return the tags that precede it.
        Some((&MAGIC, map)) => {
            _ = read_entries(map, |key, value| {
                let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
                tags.insert(text(key), text(value));
            });
        }
        _ => {
            _ = tags.insert(
                "role".to_owned(),
                String::from_utf8_lossy(meta).into_owned(),
            );
        }
    }
    tags
}

/// The raw value of one tag, which may not be UTF-8. If the key is repeated, returns the last
/// value.
pub fn raw_value<'a>(meta: &'a [u8], key: &str) -> Option<&'a [u8]> {
    let mut found = None;
    match meta.split_first() {
        Some((&MAGIC, map)) => {
            _ = read_entries(map, |entry, value| {
                if entry == key.as_bytes() {
                    found = Some(value);
                }
            });
        }
        _ if key == "role" => found = Some(meta),
        _ => {}
    }
    found
}

/// Appends the ID of the member's run to encoded tags, if it fits. Serf ignores the bytes after the
/// map, and forwards them.
pub fn append_run(meta: &mut Vec<u8>, run: u64) {
    let tags = meta.len();
    run.write(&mut Writer::gossip(meta));
    if meta.len() > crate::limits::META_BYTES_MAX {
        meta.truncate(tags);
    }
}

/// Reads the ID that [`append_run`] has added.
pub fn run(meta: &[u8]) -> Option<u64> {
    let map = meta.strip_prefix(&[MAGIC])?;
    let rest = read_entries(map, |_, _| {}).ok()?;
    Reader::new(rest).u64("run").ok()
}

/// Returns the bytes after the map.
fn read_entries<'a>(
    map: &'a [u8],
    mut take: impl FnMut(&'a [u8], &'a [u8]),
) -> Result<&'a [u8], DecodeError> {
    // Parse the header manually, because `Reader::map` rejects a truncated map up front.
    let (entries, rest) = match map {
        [head @ 0x80..=0x8f, rest @ ..] => (u32::from(head & 0x0f), rest),
        [0xde, a, b, rest @ ..] => (u32::from_be_bytes([0, 0, *a, *b]), rest),
        [0xdf, a, b, c, d, rest @ ..] => (u32::from_be_bytes([*a, *b, *c, *d]), rest),
        [0xc0, rest @ ..] => return Ok(rest),
        _ => return Err(DecodeError::Malformed("the tags are not a map")),
    };
    let mut reader = Reader::new(rest);
    for _entry in 0..entries {
        take(reader.text("tag key")?, reader.text("tag value")?);
    }
    Ok(reader.rest())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_run_follows_the_tags_unless_they_need_its_space() {
        for (length, expected) in [(0, Some(u64::MAX)), (496, Some(u64::MAX)), (497, None)] {
            let tags = Tags::from([("a".to_owned(), "x".repeat(length))]);
            let mut meta = encode(&tags);
            assert_eq!(run(&meta), None);
            append_run(&mut meta, u64::MAX);
            assert_eq!((decode(&meta), run(&meta)), (tags, expected), "{length}");
        }
    }

    #[test]
    fn a_map_that_breaks_off_gives_what_came_before() {
        let read = Tags::from([("a".to_owned(), "b".to_owned())]);
        for meta in [
            &b"\xff\x82\xa1a\xa1b"[..],
            b"\xff\x8f\xa1a\xa1b",
            b"\xff\xdf\xff\xff\xff\xff\xa1a\xa1b\xa1",
        ] {
            assert_eq!(decode(meta), read);
        }
        assert_eq!(decode(b"\xff"), Tags::new());
        assert_eq!(decode(b"\xff\x05"), Tags::new());
        assert_eq!(decode(b"\xff\xde\x00"), Tags::new());
    }

    #[test]
    fn text_that_is_not_utf8_is_repaired() {
        assert_eq!(decode(b"\xff\x81\xa1a\xa2b\xfe")["a"], "b\u{fffd}");
        assert_eq!(decode(b"\xfe")["role"], "\u{fffd}");
    }
}
