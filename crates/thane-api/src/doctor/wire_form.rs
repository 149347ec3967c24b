//! Converts structs to and from maps of strings. A field's name is its key.
//!
//! A value that is missing or malformed reads as its default, and unknown keys are ignored, so that
//! agents and commands of different releases understand each other.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use thane::CollectExt;
use thane_wire::rpc::Stats;

/// One section of [`Stats`].
pub(super) type Section = BTreeMap<String, String>;

/// A type that travels as a map `M`: a section, or a map of sections.
pub trait WireForm<M>: Default {
    fn from_wire(map: M) -> Self;
    fn into_wire(self) -> M;
}

/// A type that travels as an entry of a map `M`.
pub(super) trait Field<M> {
    fn take(map: &mut M, key: &str) -> Self;
    fn put(self, map: &mut M, key: &str);
}

/// Defines structs that implement [`WireForm`] for the map type after `as`.
macro_rules! wire_form {
    ($($(#[$doc:meta])* struct $name:ident as $map:ty { $($(#[$about:meta])* $field:ident: $kind:ty,)+ })+) => { $(
        $(#[$doc])*
        #[derive(Debug, Clone, Default)]
        pub struct $name { $($(#[$about])* pub $field: $kind,)+ }

        impl WireForm<$map> for $name {
            fn from_wire(mut map: $map) -> Self {
                Self { $($field: Field::take(&mut map, stringify!($field)),)+ }
            }

            fn into_wire(self) -> $map {
                let mut map = <$map>::new();
                $(self.$field.put(&mut map, stringify!($field));)+
                map
            }
        }
    )+ };
}
pub(super) use wire_form;

/// A value that is always sent.
trait Scalar: FromStr + ToString + Default {}
impl Scalar for String {}
impl Scalar for u64 {}
impl Scalar for bool {}

impl<T: Scalar> Field<Section> for T {
    fn take(section: &mut Section, key: &str) -> Self {
        section
            .remove(key)
            .and_then(|text| text.parse().ok())
            .unwrap_or_default()
    }

    fn put(self, section: &mut Section, key: &str) {
        Some(self).put(section, key);
    }
}

impl<T: FromStr + ToString> Field<Section> for Option<T> {
    fn take(section: &mut Section, key: &str) -> Self {
        section.remove(key)?.parse().ok()
    }

    fn put(self, section: &mut Section, key: &str) {
        section.extend(self.map(|value| (key.to_owned(), value.to_string())));
    }
}

impl<T: FromStr + ToString + Default> WireForm<Section> for BTreeMap<String, T> {
    fn from_wire(section: Section) -> Self {
        section
            .into_iter()
            .map(|(key, text)| (key, text.parse().unwrap_or_default()))
            .collect_map()
    }

    fn into_wire(self) -> Section {
        self.into_iter()
            .map(|(key, value)| (key, value.to_string()))
            .collect_map()
    }
}

impl WireForm<Section> for BTreeSet<String> {
    fn from_wire(section: Section) -> Self {
        section.into_keys().collect_set()
    }

    fn into_wire(self) -> Section {
        self.into_iter()
            .map(|key| (key, String::new()))
            .collect_map()
    }
}

impl<T: WireForm<Section>> Field<Stats> for T {
    fn take(sections: &mut Stats, name: &str) -> Self {
        sections.remove(name).map_or_default(T::from_wire)
    }

    fn put(self, sections: &mut Stats, name: &str) {
        sections.insert(name.to_owned(), self.into_wire());
    }
}

impl<T: WireForm<Section>> Field<Stats> for Option<T> {
    fn take(sections: &mut Stats, name: &str) -> Self {
        sections.remove(name).map(T::from_wire)
    }

    fn put(self, sections: &mut Stats, name: &str) {
        sections.extend(self.map(|section| (name.to_owned(), section.into_wire())));
    }
}

/// A list is a series of sections named `NAME.1`, `NAME.2`, and so on. Exposures count from 0.
impl<T: WireForm<Section>> Field<Stats> for Vec<T> {
    fn take(sections: &mut Stats, name: &str) -> Self {
        let numbers = usize::from(!sections.contains_key(&format!("{name}.0")))..;
        numbers
            .map_while(|number| sections.remove(&format!("{name}.{number}")))
            .map(T::from_wire)
            .collect()
    }

    fn put(self, sections: &mut Stats, name: &str) {
        for (section, number) in self.into_iter().zip(usize::from(name != "exposure")..) {
            section.put(sections, &format!("{name}.{number}"));
        }
    }
}
