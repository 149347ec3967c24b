//! Reading and writing the values in bodies.
//!
//! An agent rejects strings that are not UTF-8, because no Thane name or tag can contain them. A
//! client replaces invalid bytes, because a Serf agent may have such names and the rest of its
//! response is still useful.

use std::collections::BTreeMap;

use crate::DecodeError;
pub use crate::limits::LIST_ENTRIES_MAX;
use crate::msgpack::Reader;
use crate::serf::check_count;

/// Reads a string from an agent, replacing invalid UTF-8.
pub(super) fn lossy(reader: &mut Reader<'_>, field: &'static str) -> Result<String, DecodeError> {
    Ok(String::from_utf8_lossy(reader.text(field)?).into_owned())
}

pub(super) fn read_i32(reader: &mut Reader<'_>, field: &'static str) -> Result<i32, DecodeError> {
    i32::try_from(reader.i64(field)?).map_err(|_too_large| DecodeError::OutOfRange { field })
}

/// Reads a map with string keys.
pub(super) fn lossy_map<'a, T>(
    reader: &mut Reader<'a>,
    field: &'static str,
    value: fn(&mut Reader<'a>, &'static str) -> Result<T, DecodeError>,
) -> Result<Option<BTreeMap<String, T>>, DecodeError> {
    let Some(count) = reader.map(field)? else {
        return Ok(None);
    };
    check_count(field, count, LIST_ENTRIES_MAX)?;
    (0..count)
        .map(|_entry| Ok((lossy(reader, field)?, value(reader, field)?)))
        .collect::<Result<_, _>>()
        .map(Some)
}
