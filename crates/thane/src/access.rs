//! Access control for an API: [`Rules`] in Consul's rule language.

mod rules;

pub use self::rules::{BUILT_IN_POLICIES, Grant, Kind, Level, Rule, Rules, Scope};
