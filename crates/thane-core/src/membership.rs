//! The member table and its contents, and the failure detector's state and rules.

pub(crate) mod awareness;
pub(crate) mod capabilities;
pub(crate) mod cell;
pub(crate) mod detector_rules;
pub(crate) mod entry;
pub(crate) mod identity;
pub(crate) mod interner;
pub(crate) mod networks;
pub(crate) mod shared_state;
pub(crate) mod side;
pub(crate) mod suspicion;
pub(crate) mod table;
