//! Compares a replica's sessions with a voter's by digest, so that the voter needs no record of
//! which session has changed when.

use thane_core::consistent::{ConsistentStore, Part, SessionId};
use thane_wire::wire::{Wire as _, Writer};

use crate::topics::authority::wanted::GROUPS;

/// The sessions of a part, divided into groups. A part with keys has no groups.
pub(super) fn groups(store: &ConsistentStore, part: &Part) -> Vec<Vec<SessionId>> {
    match part {
        Part::Session(id) => vec![Vec::from_iter(store.session(*id).map(|_| *id))],
        Part::SessionsOf(member) => vec![store.sessions_of(member).map(|(id, _)| id).collect()],
        Part::Sessions => {
            let mut groups = vec![Vec::new(); GROUPS];
            for (id, _) in store.sessions() {
                groups[usize::from(id.to_bytes()[0]) % GROUPS].push(id);
            }
            groups
        }
        Part::Summary | Part::Key(_) | Part::Prefix(_) | Part::Changes(_) => Vec::new(),
    }
}

/// A digest of everything that can change about these sessions and their locks. It is 0 if there
/// are none.
pub(super) fn digest(store: &ConsistentStore, group: &[SessionId]) -> u64 {
    if group.is_empty() {
        return 0;
    }
    let mut bytes = Vec::new();
    let w = &mut Writer::rpc(&mut bytes);
    for id in group {
        id.write(w);
        store.session(*id).map(|session| session.renewed).write(w);
        for key in store.locks_of(*id) {
            key.write(w);
            store.get(key).map(|pair| pair.modified).write(w);
        }
    }
    thane_wire::gossip::digest(&bytes)
}
