//! A handler: one filter with its command.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thane_wire::gossip::digest;

use super::invoke::Payload;
use crate::events::filter::EventFilter;

/// Identifies a handler across reloads and restarts, wherever it appears in the configuration. It
/// is a digest, because commands can contain secrets, and it is part of the file format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct HandlerId(u64);

impl HandlerId {
    /// Returns the first ID for this filter and command that is not in `taken`, and adds it there.
    /// A handler that is configured twice runs twice, so it needs two IDs.
    pub(super) fn next(filter: &EventFilter, script: &str, taken: &mut BTreeSet<Self>) -> Self {
        // No filter contains an equals sign.
        let mut id = Self(digest(format!("{}={script}", filter.listing()).as_bytes()));
        while !taken.insert(id) {
            id.0 = id.0.wrapping_add(1);
        }
        id
    }
}

/// Each filter counts as a separate handler: an event that matches two runs the script twice, as in
/// Serf.
#[derive(Debug, Clone)]
pub(super) struct Handler {
    pub(super) id: HandlerId,
    pub(super) filter: EventFilter,
    pub(super) script: Arc<str>,
    /// What to show instead of the script.
    pub(super) name: Arc<str>,
    pub(super) payload: Payload,
}
