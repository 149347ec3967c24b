//! Declarative definitions of Thane's own messages. Encoding, decoding and limits are derived from
//! a list of fields.
//!
//! Serf's messages are implemented manually, because Go determines their format. This module is for
//! Thane's own crates, and may change at any time.

mod forms;

use std::collections::BTreeMap;

use bytes::Bytes;

pub use self::forms::{Byte, Flat, Form, Last, Maybe, Most, Nested, Plain, Unbounded};
use crate::DecodeError;
use crate::limits::LIST_ENTRIES_MAX;
pub use crate::msgpack::{Reader, Writer};
use crate::serf::{check_count, list};

/// A value inside a message.
pub trait Wire: Sized {
    /// The number of msgpack values in the encoding, for the header of an enclosing array.
    fn values(&self) -> usize {
        1
    }

    /// The approximate size of the encoding, or 0 if it is small or unknown.
    fn size_hint(&self) -> usize {
        0
    }

    /// Appends the value.
    fn write(&self, w: &mut Writer<'_>);

    /// Reads the value. `field` names it in errors.
    ///
    /// # Errors
    /// If the next bytes are not a value of this type.
    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Self, DecodeError>;
}

/// Defines how values are encoded and decoded. The types themselves are declared separately:
///
/// ```
/// use thane_wire::wire::{self, Last, Most};
///
/// #[derive(Debug, PartialEq)]
/// struct Dot {
///     writer: u64,
///     number: u64,
/// }
///
/// impl Dot {
///     fn is_possible(&self) -> bool {
///         self.number > 0
///     }
/// }
///
/// #[derive(Debug, PartialEq)]
/// enum Part {
///     Ask(Dot),
///     Offer { dots: Vec<Dot>, size: u64 },
///     Same,
/// }
///
/// wire::wire! {
///     struct Dot[2] { writer, number } => is_possible
///     enum Part { 1 Ask(dot), 2 Offer { dots: Most<100>, size: Last }, 3 Same }
/// }
///
/// let part = Part::Offer { dots: vec![Dot { writer: 7, number: 1 }], size: 0 };
/// let mut bytes = Vec::new();
/// wire::write_part(&part, &mut bytes);
/// assert_eq!(bytes, [0x92, 2, 0x91, 0x92, 7, 1]);
/// // A part from a later version is skipped.
/// bytes.extend([0x92, 99, 0]);
/// assert_eq!(wire::read_parts(&mut wire::Reader::new(&bytes)), Ok(vec![part]));
/// ```
///
/// * A `struct` is encoded as its fields, in the listed order. With `[5]` they are wrapped in an
///   array, and with `[5..]` in an array to which later versions may append fields. `=>` names a
///   method that validates the decoded values.
/// * An `enum` is encoded as a number, followed by the fields of that variant. Numbers without a
///   variant are delegated to the type in the `else` variant, if there is one.
/// * A `map` has string keys, written in sorted order as in Go and read in any order. A missing key
///   leaves the field at its default, and an unknown key is skipped, so that later versions can add
///   keys. `"Key" if set` omits the key if the field has its default value.
///
/// To override a field's encoding, name a [form](crate::wire::Form) after a colon.
#[doc(hidden)]
#[macro_export]
macro_rules! wire {
    ($($kind:ident $name:ident $([$($count:tt)+])? { $($fields:tt)+ } $(=> $check:ident)?)+) => {
        $($crate::wire!(@$kind $name [$($($count)+)?] [$($check)?] $($fields)+);)+
    };
    (@struct $name:ident [$($count:literal $($more:tt)?)?] [$($check:ident)?] $($field:ident $(: $form:ty)?),+ $(,)?) => {
        impl $crate::wire::Wire for $name {
            fn values(&self) -> usize {
                $crate::wire!(@values [$($count)?] 0 $(+ $crate::wire!(@as [$($form)?] values(&self.$field)))+)
            }

            fn write(&self, w: &mut $crate::wire::Writer<'_>) {
                let Self { $($field),+ } = self;
                $(w.array($count);)?
                $($crate::wire!(@as [$($form)?] write($field, w));)+
            }

            fn read(r: &mut $crate::wire::Reader<'_>, _field: &'static str) -> Result<Self, $crate::DecodeError> {
                $(if !matches!(r.array(stringify!($name))?, Some($count $($more)?)) {
                    return Err($crate::DecodeError::Malformed(concat!(stringify!($name), " has the wrong number of fields")));
                })?
                $(let $field = $crate::wire!(@as [$($form)?] read(r, stringify!($field)))?;)+
                let read = Self { $($field),+ };
                $(if !read.$check() {
                    return Err($crate::DecodeError::Malformed(concat!(stringify!($name), " has invalid values")));
                })?
                Ok(read)
            }
        }
    };
    (@enum $name:ident [] [] $(
        $number:literal $variant:ident
        $({ $($field:ident $(: $form:ty)?),+ $(,)? })? $(($($item:ident $(: $item_form:ty)?),+))?
    ),+ $(, else $other:ident $(: $other_form:ty)?)? $(,)?) => {
        impl $crate::wire::Wire for $name {
            fn values(&self) -> usize {
                match self {
                    $(Self::$variant $({ $($field),+ })? $(($($item),+))? => 1
                        $($(+ $crate::wire!(@as [$($form)?] values($field)))+)?
                        $($(+ $crate::wire!(@as [$($item_form)?] values($item)))+)?,)+
                    $(Self::$other(other) => $crate::wire!(@as [$($other_form)?] values(other)),)?
                }
            }

            fn write(&self, w: &mut $crate::wire::Writer<'_>) {
                match self {
                    $(Self::$variant $({ $($field),+ })? $(($($item),+))? => {
                        w.uint($number as u8);
                        $($($crate::wire!(@as [$($form)?] write($field, w));)+)?
                        $($($crate::wire!(@as [$($item_form)?] write($item, w));)+)?
                    })+
                    $(Self::$other(other) => $crate::wire!(@as [$($other_form)?] write(other, w)),)?
                }
            }

            fn read(r: &mut $crate::wire::Reader<'_>, field: &'static str) -> Result<Self, $crate::DecodeError> {
                let begin = *r;
                match r.u8(field)? {
                    $($number => {
                        $($(let $field = $crate::wire!(@as [$($form)?] read(r, stringify!($field)))?;)+)?
                        $($(let $item = $crate::wire!(@as [$($item_form)?] read(r, stringify!($item)))?;)+)?
                        Ok(Self::$variant $({ $($field),+ })? $(($($item),+))?)
                    })+
                    _ => {
                        *r = begin;
                        $crate::wire!(@other [$($other $(: $other_form)?)?] r, field)
                    }
                }
            }
        }
    };
    (@map $name:ident [] [] $($field:ident: $key:literal $(if $set:ident)?),+ $(,)?) => {
        impl $crate::wire::Wire for $name {
            fn write(&self, w: &mut $crate::wire::Writer<'_>) {
                let Self { $($field),+ } = self;
                w.map(0 $(+ usize::from($crate::wire!(@is_there $field $($set)?)))+);
                $(if $crate::wire!(@is_there $field $($set)?) {
                    $crate::wire::Wire::write($field, w.str($key));
                })+
            }

            fn read(r: &mut $crate::wire::Reader<'_>, field: &'static str) -> Result<Self, $crate::DecodeError> {
                const KEYS: &[&str] = &[$($key),+];
                const { assert!($crate::wire::are_in_order(KEYS), "keys must be listed in sorted order") };
                let mut read = Self::default();
                r.fields(field, KEYS, |index, r| {
                    match KEYS[index] {
                        $($key => read.$field = $crate::wire::Wire::read(r, $key)?,)+
                        _ => {}
                    }
                    Ok(())
                })?;
                Ok(read)
            }
        }
    };
    (@values [] $flat:expr) => { $flat };
    (@values [$count:literal] $flat:expr) => { 1 };
    (@as [] $($call:tt)+) => { <$crate::wire::Plain as $crate::wire::Form<_>>::$($call)+ };
    (@as [$form:ty] $($call:tt)+) => { <$form as $crate::wire::Form<_>>::$($call)+ };
    (@other [] $r:ident, $field:ident) => { Err($crate::wire::UNKNOWN) };
    (@other [$other:ident $(: $form:ty)?] $r:ident, $field:ident) => {
        $crate::wire!(@as [$($form)?] read($r, $field)).map(Self::$other)
    };
    (@is_there $field:ident) => { true };
    (@is_there $field:ident set) => { $crate::wire::is_set($field) };
}

pub use wire;

/// The error for an unknown variant number.
pub const UNKNOWN: DecodeError =
    DecodeError::Malformed("this version knows no such kind of message");

/// The initial capacity for an encoded message. An empty buffer would be reallocated several times
/// by the first fields.
pub const SHORT_MESSAGE_BYTES: usize = 64;

/// Encodes a complete message.
pub fn encode(message: &impl Wire) -> Vec<u8> {
    let mut out = Vec::with_capacity(SHORT_MESSAGE_BYTES);
    message.write(&mut Writer::rpc(&mut out));
    out
}

/// Decodes a complete message. Byte fields share memory with `message`. Trailing bytes belong to a
/// later version and are ignored.
///
/// # Errors
/// If the bytes are not a message of this type.
pub fn decode<T: Wire>(message: &Bytes) -> Result<T, DecodeError> {
    T::read(&mut Reader::of(message), "message")
}

/// Appends a part of a message. It is wrapped in an array, so that versions that do not know the
/// part can skip it.
pub fn write_part(part: &impl Wire, out: &mut Vec<u8>) {
    let mut w = Writer::rpc(out);
    part.write(w.array(part.values()));
}

/// Reads all remaining parts, skipping those from later versions.
///
/// # Errors
/// If a part is malformed.
pub fn read_parts<T: Wire>(r: &mut Reader<'_>) -> Result<Vec<T>, DecodeError> {
    let mut parts = Vec::new();
    while !r.is_empty() {
        let mut part = r.inside()?;
        if part.array("part")?.unwrap_or_default() == 0 {
            return Err(DecodeError::Malformed("a part has no kind"));
        }
        match T::read(&mut part, "part") {
            Ok(part) => parts.push(part),
            Err(UNKNOWN) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(parts)
}

/// Whether a field differs from its default.
pub fn is_set<T: Default + PartialEq>(value: &T) -> bool {
    *value != T::default()
}

/// Whether each key is greater than the one before it.
pub const fn are_in_order(keys: &[&str]) -> bool {
    let mut at = 1;
    while at < keys.len() {
        let one = keys[at - 1].as_bytes();
        let next = keys[at].as_bytes();
        let mut same = 0;
        while same < one.len() && same < next.len() && one[same] == next[same] {
            same += 1;
        }
        if same == next.len() || same < one.len() && one[same] > next[same] {
            return false;
        }
        at += 1;
    }
    true
}

/// Writes a map with one field.
#[cfg(feature = "layers")]
pub(crate) fn write_only<T: Wire>(w: &mut Writer<'_>, key: &str, value: &T) {
    value.write(w.map(1).str(key));
}

/// Implements `Wire` for numbers and booleans, given their `Writer` and `Reader` methods.
macro_rules! numbers {
    ($($number:ty: $write:ident $read:ident),+) => { $(
        impl Wire for $number {
            fn write(&self, w: &mut Writer<'_>) {
                w.$write(*self);
            }

            fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Self, DecodeError> {
                r.$read(field)
            }
        }
    )+ };
}

numbers! { bool: bool bool, u32: uint u32, u64: uint u64, i64: int i64 }

impl Wire for String {
    fn write(&self, w: &mut Writer<'_>) {
        w.str(self);
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Self, DecodeError> {
        r.str(field).map(str::to_owned)
    }
}

/// Bytes. Nil is decoded as empty.
impl Wire for Vec<u8> {
    fn write(&self, w: &mut Writer<'_>) {
        w.bytes(self);
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Self, DecodeError> {
        Ok(r.bytes_cow(field)?.map_or_default(Self::from))
    }
}

/// Nil, or the value.
impl<T: Wire> Wire for Option<T> {
    fn write(&self, w: &mut Writer<'_>) {
        match self {
            Some(value) => value.write(w),
            None => _ = w.nil(),
        }
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Self, DecodeError> {
        if r.nil()? {
            Ok(None)
        } else {
            T::read(r, field).map(Some)
        }
    }
}

impl<T: Wire> Wire for Vec<T> {
    fn write(&self, w: &mut Writer<'_>) {
        w.array(self.len());
        for value in self {
            value.write(w);
        }
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Self, DecodeError> {
        Ok(list(r, field, LIST_ENTRIES_MAX, |r| T::read(r, field))?.unwrap_or_default())
    }
}

impl<T: Wire> Wire for BTreeMap<String, T> {
    fn write(&self, w: &mut Writer<'_>) {
        w.map(self.len());
        for (key, value) in self {
            value.write(w.str(key));
        }
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Self, DecodeError> {
        let count = r.map(field)?.unwrap_or_default();
        check_count(field, count, LIST_ENTRIES_MAX)?;
        (0..count)
            .map(|_entry| Ok((String::read(r, field)?, T::read(r, field)?)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Default, PartialEq)]
    struct Sample {
        count: u64,
        name: String,
        note: Option<String>,
    }

    wire! {
        map Sample { count: "Count", name: "Name" if set, note: "Note" }
    }

    fn written(sample: &Sample) -> Vec<u8> {
        let mut out = Vec::new();
        sample.write(&mut Writer::rpc(&mut out));
        out
    }

    #[test]
    fn a_field_that_is_not_set_is_left_out() {
        let sample = Sample {
            count: 1,
            ..Sample::default()
        };
        assert_eq!(written(&sample), b"\x82\xa5Count\x01\xa4Note\xc0");
        assert_eq!(
            Sample::read(&mut Reader::new(&written(&sample)), "sample"),
            Ok(sample)
        );
    }

    #[test]
    fn fields_come_in_any_order_and_unknown_fields_are_skipped() {
        let bytes = b"\x83\xa4Name\xa1x\xa5Later\x91\x05\xa5Count\x02";
        let sample = Sample {
            count: 2,
            name: "x".to_owned(),
            note: None,
        };
        assert_eq!(Sample::read(&mut Reader::new(bytes), "sample"), Ok(sample));
    }

    #[test]
    fn keys_out_of_order_are_noticed() {
        assert!(are_in_order(&["A", "AB", "B"]));
        for keys in [["B", "A"], ["AB", "A"], ["A", "A"]] {
            assert!(!are_in_order(&keys), "{keys:?}");
        }
    }
}
