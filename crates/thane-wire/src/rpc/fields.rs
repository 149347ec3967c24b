//! Reading and writing the values in bodies.
//!
//! An agent rejects strings that are not UTF-8, because no Thane name or tag can contain them. A client replaces
//! invalid bytes, because a Serf agent may have such names and the rest of its response is still useful.

use std::collections::BTreeMap;

use crate::DecodeError;
use crate::msgpack::{Reader, Writer};
use crate::serf::check_count;

/// Maximum number of entries in a list or map. An entry may take one byte on the wire but a hundred in memory.
pub const LIST_ENTRIES_MAX: usize = 1 << 17;

/// Reads a string from an agent, replacing invalid UTF-8.
pub(super) fn lossy(reader: &mut Reader<'_>, field: &'static str) -> Result<String, DecodeError> {
    Ok(String::from_utf8_lossy(reader.text(field)?).into_owned())
}

/// Reads a string from a client, rejecting invalid UTF-8.
pub(super) fn strict(reader: &mut Reader<'_>, field: &'static str) -> Result<String, DecodeError> {
    reader.str(field).map(str::to_owned)
}

/// Bytes: str, bin, or an array of small numbers.
pub(super) fn bytes(reader: &mut Reader<'_>, field: &'static str) -> Result<Option<Vec<u8>>, DecodeError> {
    Ok(reader.bytes_cow(field)?.map(Vec::from))
}

pub(super) fn strict_list(
    reader: &mut Reader<'_>,
    field: &'static str,
) -> Result<Option<Vec<String>>, DecodeError> {
    crate::serf::list(reader, field, LIST_ENTRIES_MAX, |r| strict(r, field))
}

/// Reads a map with string keys.
pub(super) fn map<'a, T>(
    reader: &mut Reader<'a>,
    field: &'static str,
    key: fn(&mut Reader<'a>, &'static str) -> Result<String, DecodeError>,
    value: fn(&mut Reader<'a>, &'static str) -> Result<T, DecodeError>,
) -> Result<Option<BTreeMap<String, T>>, DecodeError> {
    let Some(count) = reader.map(field)? else { return Ok(None) };
    check_count(field, count, LIST_ENTRIES_MAX)?;
    (0..count)
        .map(|_entry| Ok((key(reader, field)?, value(reader, field)?)))
        .collect::<Result<_, _>>()
        .map(Some)
}

pub(super) fn write_list(w: &mut Writer<'_>, list: Option<&[String]>) {
    let Some(list) = list else {
        w.nil();
        return;
    };
    w.array(list.len());
    for text in list {
        w.str(text);
    }
}

pub(super) fn write_map(w: &mut Writer<'_>, map: Option<&BTreeMap<String, String>>) {
    let Some(map) = map else {
        w.nil();
        return;
    };
    w.map(map.len());
    for (key, value) in map {
        w.str(key).str(value);
    }
}
