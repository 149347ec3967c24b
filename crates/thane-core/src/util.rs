//! Basic types and pure functions that depend on nothing else in this crate.

#[cfg(feature = "layers")]
pub(crate) mod arena;
#[cfg(feature = "layers")]
pub(crate) mod copy_on_write;
pub(crate) mod digest;
#[cfg(test)]
pub(crate) mod drawn;
pub(crate) mod formulas;
#[cfg(feature = "layers")]
pub(crate) mod interner;
#[cfg(feature = "layers")]
pub(crate) mod interval_set;
pub(crate) mod member_id;
pub(crate) mod name_index;
#[cfg(feature = "layers")]
pub(crate) mod packed_table;
pub(crate) mod pattern;
pub(crate) mod rng;
#[cfg(feature = "layers")]
pub(crate) mod sorted_list;
pub mod sync;
pub(crate) mod time;
pub(crate) mod varint;

/// Returns the bytes that an encoder writes.
pub(crate) fn encoded(encode: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode(&mut bytes);
    bytes
}
