//! Encoding of values: numbers as 7-bit varints, and strings and lists with a length prefix.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::{CollectExt, Key, Keyring};

use crate::api::output::StreamId;
use crate::api::query::{QueryId, QueryToken};
use crate::gossip::nonces::Entropy;
use crate::membership::capabilities::Capabilities;
use crate::membership::cell::Cell;
use crate::membership::networks::Network;
use crate::snapshot::{Marks, Peer, Restored, SeenEvent};
use crate::util::varint;

/// A decoding error, phrased to complete "entry 5 is not understood: ...".
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Malformed(pub(super) String);

pub(super) type Taken<T> = Result<T, Malformed>;

pub(super) fn malformed<T>(what: &str) -> Taken<T> {
    Err(Malformed(what.to_owned()))
}

/// Reads values from the front of a byte slice.
#[derive(Debug)]
pub(super) struct Reader<'a>(pub(super) &'a [u8]);

impl<'a> Reader<'a> {
    pub(super) fn byte(&mut self) -> Taken<u8> {
        self.array().map(|[byte]| byte)
    }

    pub(super) fn take(&mut self, count: usize) -> Taken<&'a [u8]> {
        let Some((taken, rest)) = self.0.split_at_checked(count) else {
            return malformed("it is truncated");
        };
        self.0 = rest;
        Ok(taken)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Taken<[u8; N]> {
        let Some((taken, rest)) = self.0.split_first_chunk() else {
            return malformed("it is truncated");
        };
        self.0 = rest;
        Ok(*taken)
    }

    /// Reads a length-prefixed slice.
    pub(super) fn slice(&mut self) -> Taken<&'a [u8]> {
        let count = usize::get(self)?;
        self.take(count)
    }

    /// Checks that everything was read.
    pub(super) fn end(self) -> Taken<()> {
        if self.0.is_empty() {
            Ok(())
        } else {
            malformed("it has trailing bytes")
        }
    }
}

pub(super) fn put_slice(bytes: &[u8], out: &mut Vec<u8>) {
    bytes.len().put(out);
    out.extend_from_slice(bytes);
}

/// A value that can be stored in a recording.
pub(super) trait Value: Sized {
    fn put(&self, out: &mut Vec<u8>);
    fn get(from: &mut Reader<'_>) -> Taken<Self>;
}

impl Value for u64 {
    fn put(&self, out: &mut Vec<u8>) {
        varint::write(*self, out);
    }

    fn get(from: &mut Reader<'_>) -> Taken<Self> {
        varint::read(&mut from.0)
            .map_or_else(|| malformed("a number is truncated or too large"), Ok)
    }
}

/// Encodes narrower integers as `u64`.
macro_rules! narrower {
    ($($number:ty),*) => {$(
        impl Value for $number {
            fn put(&self, out: &mut Vec<u8>) {
                u64::from(*self).put(out);
            }

            fn get(from: &mut Reader<'_>) -> Taken<Self> {
                let wide = u64::get(from)?;
                Self::try_from(wide).or_else(|_| malformed("a number is too large"))
            }
        }
    )*};
}
narrower!(u8, u16, u32);

impl Value for usize {
    fn put(&self, out: &mut Vec<u8>) {
        (*self as u64).put(out);
    }

    fn get(from: &mut Reader<'_>) -> Taken<Self> {
        Self::try_from(u64::get(from)?).or_else(|_| malformed("a number is too large"))
    }
}

impl Value for bool {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }

    fn get(from: &mut Reader<'_>) -> Taken<Self> {
        match from.byte()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => malformed("invalid boolean"),
        }
    }
}

impl Value for f64 {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend(self.to_bits().to_le_bytes());
    }

    fn get(from: &mut Reader<'_>) -> Taken<Self> {
        from.array()
            .map(|bytes| Self::from_bits(u64::from_le_bytes(bytes)))
    }
}

impl Value for String {
    fn put(&self, out: &mut Vec<u8>) {
        put_slice(self.as_bytes(), out);
    }

    fn get(from: &mut Reader<'_>) -> Taken<Self> {
        str::from_utf8(from.slice()?)
            .map(str::to_owned)
            .or_else(|_| malformed("a string is not valid UTF-8"))
    }
}

impl Value for Arc<str> {
    fn put(&self, out: &mut Vec<u8>) {
        put_slice(self.as_bytes(), out);
    }

    fn get(from: &mut Reader<'_>) -> Taken<Self> {
        String::get(from).map(Self::from)
    }
}

impl Value for Bytes {
    fn put(&self, out: &mut Vec<u8>) {
        put_slice(self, out);
    }

    fn get(from: &mut Reader<'_>) -> Taken<Self> {
        from.slice().map(Self::copy_from_slice)
    }
}

impl<const N: usize> Value for [u8; N] {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend(self);
    }

    fn get(from: &mut Reader<'_>) -> Taken<Self> {
        from.array()
    }
}

impl Value for Duration {
    fn put(&self, out: &mut Vec<u8>) {
        self.as_secs().put(out);
        self.subsec_nanos().put(out);
    }

    fn get(from: &mut Reader<'_>) -> Taken<Self> {
        let seconds = u64::get(from)?;
        let nanoseconds = u32::get(from)?;
        if nanoseconds >= 1_000_000_000 {
            return malformed("a duration's nanoseconds exceed one second");
        }
        Ok(Self::new(seconds, nanoseconds))
    }
}

impl Value for SocketAddr {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::V4(v4) => {
                out.push(4);
                out.extend(v4.ip().octets());
                v4.port().put(out);
            }
            Self::V6(v6) => {
                out.push(6);
                out.extend(v6.ip().octets());
                v6.port().put(out);
                v6.flowinfo().put(out);
                v6.scope_id().put(out);
            }
        }
    }

    fn get(from: &mut Reader<'_>) -> Taken<Self> {
        match from.byte()? {
            4 => Ok(Self::new(
                Ipv4Addr::from(from.array::<4>()?).into(),
                u16::get(from)?,
            )),
            6 => {
                let ip = Ipv6Addr::from(from.array::<16>()?);
                let v6 = SocketAddrV6::new(ip, u16::get(from)?, u32::get(from)?, u32::get(from)?);
                Ok(Self::V6(v6))
            }
            _ => malformed("unknown address type"),
        }
    }
}

impl<T: Value> Value for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.len().put(out);
        for item in self {
            item.put(out);
        }
    }

    fn get(from: &mut Reader<'_>) -> Taken<Self> {
        // The list grows as items are decoded, instead of trusting the declared count.
        (0..usize::get(from)?).map(|_| T::get(from)).collect()
    }
}

impl<T: Value> Value for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        if let Some(value) = self {
            value.put(out);
        }
    }

    fn get(from: &mut Reader<'_>) -> Taken<Self> {
        if bool::get(from)? {
            T::get(from).map(Some)
        } else {
            Ok(None)
        }
    }
}

impl<A: Value, B: Value> Value for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }

    fn get(from: &mut Reader<'_>) -> Taken<Self> {
        Ok((A::get(from)?, B::get(from)?))
    }
}

/// Encoded as an optional error.
impl Value for Result<(), String> {
    fn put(&self, out: &mut Vec<u8>) {
        self.as_ref().err().cloned().put(out);
    }

    fn get(from: &mut Reader<'_>) -> Taken<Self> {
        Ok(Option::get(from)?.map_or(Ok(()), Err))
    }
}

impl Value for BTreeMap<String, String> {
    fn put(&self, out: &mut Vec<u8>) {
        self.len().put(out);
        for (key, value) in self {
            key.put(out);
            value.put(out);
        }
    }

    fn get(from: &mut Reader<'_>) -> Taken<Self> {
        Ok(Vec::<(String, String)>::get(from)?
            .into_iter()
            .collect_map())
    }
}

impl Value for Key {
    fn put(&self, out: &mut Vec<u8>) {
        put_slice(self.as_bytes(), out);
    }

    fn get(from: &mut Reader<'_>) -> Taken<Self> {
        Self::new(from.slice()?).or_else(|_| malformed("a key has an invalid length"))
    }
}

impl Value for Keyring {
    fn put(&self, out: &mut Vec<u8>) {
        self.keys().len().put(out);
        for key in self.keys() {
            key.put(out);
        }
    }

    fn get(from: &mut Reader<'_>) -> Taken<Self> {
        Vec::get(from).map(Self::new)
    }
}

/// Encodes a struct as its fields in order. A new field is a compile error here until it is added
/// to the list, and the format then needs a new version number in `MAGIC`.
macro_rules! fields {
    ($($name:ident { $($field:ident),* })*) => {$(
        impl Value for $name {
            fn put(&self, out: &mut Vec<u8>) {
                let Self { $($field),* } = self;
                $($field.put(out);)*
            }

            fn get(from: &mut Reader<'_>) -> Taken<Self> {
                Ok(Self { $($field: Value::get(from)?),* })
            }
        }
    )*};
}
pub(super) use fields;

fields! {
    Network { name, addr }
    Cell { fleet, name, is_gateway }
    Marks { member, event, declined, query, incarnation }
    Peer { name, addr }
    SeenEvent { ltime, digest }
    Restored { marks, alive, failed, lost, seen }
}

/// Encodes an enum as the number of its variant, followed by that variant's fields. A number must
/// never change, and a new variant is a compile error until it has one. The string is the error for
/// an unknown number. An `else` row names the function that encodes the remaining variants,
/// optionally followed by their shared number and its decoder.
macro_rules! variants {
    ($($name:ident, $unknown:literal {
        $($number:literal $variant:ident $({ $($field:ident),+ })? $(($item:ident))?),+
        $(, else $others:pat => $put:ident $(, $shared:literal => $get:ident)?)? $(,)?
    })+) => {$(
        impl Value for $name {
            fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $(Self::$variant $({ $($field),+ })? $(($item))? => {
                        out.push($number);
                        $($($field.put(out);)+)?
                        $($item.put(out);)?
                    })+
                    $($others => {
                        $(out.push($shared);)?
                        $put(self, out);
                    })?
                }
            }

            fn get(from: &mut Reader<'_>) -> Taken<Self> {
                match from.byte()? {
                    $($number => {
                        $($(let $field = Value::get(from)?;)+)?
                        $(let $item = Value::get(from)?;)?
                        Ok(Self::$variant $({ $($field),+ })? $(($item))?)
                    })+
                    $($($shared => $get(from),)?)?
                    _ => malformed($unknown),
                }
            }
        }
    )+};
}
pub(super) use variants;

macro_rules! newtypes {
    ($($name:ident),*) => {$(
        impl Value for $name {
            fn put(&self, out: &mut Vec<u8>) {
                self.0.put(out);
            }

            fn get(from: &mut Reader<'_>) -> Taken<Self> {
                Value::get(from).map(Self)
            }
        }
    )*};
}
newtypes!(Capabilities, Entropy, StreamId, QueryId, QueryToken);
