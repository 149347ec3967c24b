//! Forms, which select a field's encoding if its type does not determine it or a list needs a
//! limit. Also implements `Wire` for standard types that need no form.

use std::marker::PhantomData;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::{Reader, Wire, Writer};
use crate::DecodeError;
use crate::serf::check_count;

/// An encoding for values of type `T`. The functions mirror [`Wire`].
#[allow(
    missing_docs,
    clippy::missing_errors_doc,
    reason = "the same as in `Wire`"
)]
pub trait Form<T> {
    fn values(_value: &T) -> usize {
        1
    }

    fn size_hint(_value: &T) -> usize {
        0
    }

    fn write(value: &T, w: &mut Writer<'_>);

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<T, DecodeError>;
}

/// The type's default encoding.
#[derive(Debug)]
pub struct Plain;

impl<T: Wire> Form<T> for Plain {
    fn values(value: &T) -> usize {
        value.values()
    }

    fn size_hint(value: &T) -> usize {
        value.size_hint()
    }

    fn write(value: &T, w: &mut Writer<'_>) {
        value.write(w);
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<T, DecodeError> {
        T::read(r, field)
    }
}

/// An 8-bit number. `u8` has no default encoding, because lists of it are encoded as bytes.
#[derive(Debug)]
pub struct Byte;

impl Form<u8> for Byte {
    fn write(value: &u8, w: &mut Writer<'_>) {
        w.uint(*value);
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<u8, DecodeError> {
        r.u8(field)
    }
}

/// A list of at most `MAX` elements.
#[derive(Debug)]
pub struct Most<const MAX: usize, F = Plain>(PhantomData<F>);

/// A list that is limited only by the size of the message.
pub type Unbounded<F = Plain> = Most<{ usize::MAX }, F>;

impl<T, F: Form<T>, const MAX: usize> Form<Vec<T>> for Most<MAX, F> {
    fn write(list: &Vec<T>, w: &mut Writer<'_>) {
        w.array(list.len())
            .reserve(list.iter().map(F::size_hint).sum());
        for value in list {
            F::write(value, w);
        }
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Vec<T>, DecodeError> {
        let count = r.array(field)?.unwrap_or_default();
        check_count(field, count, MAX)?;
        r.elements(count, |r| F::read(r, field))
    }
}

/// A list whose header counts all `N` values of each element, so that versions without this field
/// can skip it.
#[derive(Debug)]
pub struct Flat<const N: usize>;

impl<T: Wire, const N: usize> Form<Vec<T>> for Flat<N> {
    fn write(list: &Vec<T>, w: &mut Writer<'_>) {
        w.array(N * list.len());
        for value in list {
            value.write(w);
        }
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Vec<T>, DecodeError> {
        let count = r.array(field)?.unwrap_or_default() / N;
        r.elements(count, |r| T::read(r, field))
    }
}

/// `N` values wrapped in an array.
#[derive(Debug)]
pub struct Nested<const N: usize>;

impl<T: Wire, const N: usize> Form<T> for Nested<N> {
    fn write(value: &T, w: &mut Writer<'_>) {
        debug_assert_eq!(
            value.values(),
            N,
            "the array header matches the number of values"
        );
        value.write(w.array(N));
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<T, DecodeError> {
        match r.array(field)? {
            Some(count) if count == N => T::read(r, field),
            _ => Err(DecodeError::Malformed(
                "an array has the wrong number of fields",
            )),
        }
    }
}

/// Nil, or the value.
#[derive(Debug)]
pub struct Maybe<F>(PhantomData<F>);

impl<T, F: Form<T>> Form<Option<T>> for Maybe<F> {
    fn values(value: &Option<T>) -> usize {
        value.as_ref().map_or(1, F::values)
    }

    fn write(value: &Option<T>, w: &mut Writer<'_>) {
        match value {
            Some(value) => F::write(value, w),
            None => _ = w.nil(),
        }
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Option<T>, DecodeError> {
        if r.nil()? {
            Ok(None)
        } else {
            F::read(r, field).map(Some)
        }
    }
}

/// The last field of a message or part. It is omitted if it has its default value, which matches
/// the encoding of earlier versions.
#[derive(Debug)]
pub struct Last<F = Plain>(PhantomData<F>);

impl<T: Default + PartialEq, F: Form<T>> Form<T> for Last<F> {
    fn values(value: &T) -> usize {
        if super::is_set(value) {
            F::values(value)
        } else {
            0
        }
    }

    fn write(value: &T, w: &mut Writer<'_>) {
        if super::is_set(value) {
            F::write(value, w);
        }
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<T, DecodeError> {
        if r.is_empty() {
            Ok(T::default())
        } else {
            F::read(r, field)
        }
    }
}

impl Wire for Bytes {
    fn size_hint(&self) -> usize {
        self.len() + 3
    }

    fn write(&self, w: &mut Writer<'_>) {
        w.bytes(self);
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Self, DecodeError> {
        r.share(field)
    }
}

impl Wire for Arc<str> {
    fn write(&self, w: &mut Writer<'_>) {
        w.str(self);
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Self, DecodeError> {
        r.str(field).map(Self::from)
    }
}

/// Exactly `N` bytes.
impl<const N: usize> Wire for [u8; N] {
    fn write(&self, w: &mut Writer<'_>) {
        w.bytes(self);
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Self, DecodeError> {
        let bytes = r.bytes(field)?.unwrap_or_default();
        bytes.try_into().map_err(|_wrong_length| {
            DecodeError::Malformed("a key or signature has the wrong length")
        })
    }
}

/// `N` consecutive numbers.
impl<const N: usize> Wire for [u64; N] {
    fn values(&self) -> usize {
        N
    }

    fn write(&self, w: &mut Writer<'_>) {
        for number in self {
            number.write(w);
        }
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Self, DecodeError> {
        let mut numbers = [0; N];
        for number in &mut numbers {
            *number = r.u64(field)?;
        }
        Ok(numbers)
    }
}

impl<T: Wire> Wire for Box<T> {
    fn write(&self, w: &mut Writer<'_>) {
        T::write(self, w);
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Self, DecodeError> {
        T::read(r, field).map(Self::new)
    }
}

impl<A: Wire, B: Wire> Wire for (A, B) {
    fn values(&self) -> usize {
        self.0.values() + self.1.values()
    }

    fn write(&self, w: &mut Writer<'_>) {
        self.0.write(w);
        self.1.write(w);
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Self, DecodeError> {
        Ok((A::read(r, field)?, B::read(r, field)?))
    }
}

/// The start, followed by the end.
impl Wire for Range<u64> {
    fn values(&self) -> usize {
        2
    }

    fn write(&self, w: &mut Writer<'_>) {
        w.uint(self.start).uint(self.end);
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Self, DecodeError> {
        match (r.u64(field)?, r.u64(field)?) {
            (start, end) if start <= end => Ok(start..end),
            _ => Err(DecodeError::Malformed("a range ends before it begins")),
        }
    }
}
