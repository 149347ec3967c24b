//! Flag names that carry the type of their value.

use std::fmt;
use std::marker::PhantomData;

use super::GoDuration;
use super::value::Value;

/// Defines a [`Flag`] constant for each `NAME: TYPE = "name"`. The type is a [`FlagType`].
#[macro_export]
macro_rules! flags {
    ($($(#[$doc:meta])* $visibility:vis $constant:ident: $type:ty = $name:literal,)+) => {$(
        $(#[$doc])*
        $visibility const $constant: $crate::goflags::Flag<$type> =
            $crate::goflags::Flag::new($name);
    )+};
}

/// A flag whose value has the type `T`. It is displayed as its name, without a dash.
pub struct Flag<T: ?Sized> {
    pub name: &'static str,
    value: PhantomData<T>,
}

impl<T: ?Sized> Flag<T> {
    /// Creates a flag that is generated from a table. Use [`flags!`](crate::flags) for all others.
    pub const fn new(name: &'static str) -> Self {
        Self {
            name,
            value: PhantomData,
        }
    }
}

impl<T: ?Sized> Clone for Flag<T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T: ?Sized> Copy for Flag<T> {}

impl<T: ?Sized> fmt::Display for Flag<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

/// A flag of any type.
pub trait AnyFlag {
    fn name(&self) -> &'static str;
}

impl<T: ?Sized> AnyFlag for Flag<T> {
    fn name(&self) -> &'static str {
        self.name
    }
}

/// The type of a flag's value:
///
/// * `str`, `i64` or [`GoDuration`].
/// * `bool`: a switch, which takes a value only as `-name=VALUE`.
/// * `[String]`: a flag that may be given more than once. Its values keep their order.
pub trait FlagType: ToOwned<Owned: Default> {
    fn wrap(value: Self::Owned) -> Value;

    /// Extracts a flag's value. The value of a missing flag is empty, zero or `false`.
    fn extract(value: Option<&Value>) -> &Self;
}

macro_rules! flag_types {
    ($($type:ty: $variant:ident, $empty:expr;)+) => {$(
        impl FlagType for $type {
            fn wrap(value: Self::Owned) -> Value {
                Value::$variant(value)
            }

            fn extract(value: Option<&Value>) -> &Self {
                match value {
                    Some(Value::$variant(value)) => value,
                    _ => $empty,
                }
            }
        }
    )+};
}

flag_types! {
    str: Text, "";
    bool: Bool, &false;
    [String]: List, &[];
    i64: Int, &0;
    GoDuration: Duration, &GoDuration::ZERO;
}
