//! Interning of member announcements across several nodes in one process.

use std::sync::{Arc, Mutex, MutexGuard};

use crate::gossip::broadcast_queue::Message;
use crate::membership::identity::{Announced, Identity};
use crate::membership::shared_state::SharedStates;
use crate::util::member_id::{MEMBERS_MAX, MemberId};
use crate::util::name_index::NameIndex;
use crate::util::rng::Seed;
use crate::util::sync::lock;

/// Number of slots in the message cache.
const MESSAGES: usize = 1 << 18;

/// Lets several nodes in one process share announcements, queued messages and state exchanges. In a
/// simulation all nodes know the same members, so this saves most of the memory and CPU time. A
/// single node does not need an interner. See [`crate::Config::interner`].
///
/// Sharing does not change how nodes behave, except for the order of members in a state exchange,
/// which is not significant. The interner keeps the latest announcement for each of up to 2^20
/// names until it is dropped.
#[derive(Debug, Clone)]
pub struct Interner(Arc<Mutex<Shared>>);

#[derive(Debug)]
struct Shared {
    by_name: NameIndex,
    identities: Vec<Arc<Identity>>,
    /// Recently queued messages, indexed by hash.
    messages: Vec<Option<Arc<Message>>>,
    states: SharedStates,
}

impl Interner {
    /// Creates an empty interner. `seed` keys its hash, so that peers cannot choose names that
    /// collide.
    pub fn new(seed: Seed) -> Self {
        let by_name = NameIndex::new(seed);
        Self(Arc::new(Mutex::new(Shared {
            by_name,
            identities: Vec::new(),
            messages: Vec::new(),
            states: SharedStates::default(),
        })))
    }

    /// Returns an interned copy of the message, usually one that another node has already queued.
    pub(crate) fn message(&self, about: Option<&Arc<str>>, message: &[u8]) -> Arc<Message> {
        let mut shared = self.lock();
        if shared.messages.is_empty() {
            shared.messages = vec![None; MESSAGES];
        }
        let at = shared.by_name.hash(message) as usize % MESSAGES;
        match &mut shared.messages[at] {
            Some(known) if known.is(about.is_some(), message) => known.clone(),
            place => place.insert(Message::new(about, message)).clone(),
        }
    }

    /// Returns the interned name, if any node knows the member.
    pub(crate) fn name(&self, name: &str) -> Option<Arc<str>> {
        let shared = self.lock();
        let found = shared
            .by_name
            .find(name, |id| &shared.identities[id.0 as usize].name)?;
        Some(shared.identities[found.0 as usize].name.clone())
    }

    /// Gives `access` access to the shared state exchanges.
    pub(crate) fn states<R>(&self, access: impl FnOnce(&mut SharedStates) -> R) -> R {
        access(&mut self.lock().states)
    }

    fn lock(&self) -> MutexGuard<'_, Shared> {
        // A panic cannot corrupt the state; at worst a copy is missing or redundant.
        lock(&self.0)
    }

    fn identity(&self, heard: &Announced<'_>) -> Arc<Identity> {
        let mut shared = self.lock();
        let Shared {
            by_name,
            identities,
            ..
        } = &mut *shared;
        let found = by_name.find(heard.name, |id| &identities[id.0 as usize].name);
        if let Some(id) = found {
            let known = &mut identities[id.0 as usize];
            if !known.is(heard) {
                *known = Arc::new(Identity::of(heard, known.name.clone(), known.number()));
            }
            return known.clone();
        }
        let number =
            Some(identities.len() as u32).filter(|number| (*number as usize) < MEMBERS_MAX);
        let identity = Arc::new(Identity::of(heard, heard.name.into(), number));
        if let Some(number) = number {
            let id = MemberId(number);
            identities.push(identity.clone());
            by_name.insert(heard.name, id, |id| &identities[id.0 as usize].name);
        }
        identity
    }
}

/// Returns the announced identity: `known` if it is unchanged, otherwise the interned copy or a new
/// allocation.
pub(crate) fn identify(
    interner: Option<&Interner>,
    known: Option<&Arc<Identity>>,
    heard: &Announced<'_>,
) -> Arc<Identity> {
    match (known, interner) {
        (Some(known), _) if known.is(heard) => known.clone(),
        (_, Some(interner)) => interner.identity(heard),
        (known, None) => {
            let name = known.map_or_else(|| heard.name.into(), |known| known.name.clone());
            Arc::new(Identity::of(heard, name, None))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::capabilities::Capabilities;

    fn heard<'a>(name: &'a str, port: u16, meta: &'a [u8]) -> Announced<'a> {
        Announced {
            name,
            ip: [10, 0, 0, 1].into(),
            port,
            meta,
            versions: [1, 5, 2, 2, 5, 5],
            abilities: Capabilities::NONE,
        }
    }

    #[test]
    fn the_same_announcement_is_kept_once() {
        let interner = Interner::new(Seed::from(1));
        let one = identify(Some(&interner), None, &heard("a", 7946, b"x"));
        let same = identify(Some(&interner), None, &heard("a", 7946, b"x"));
        assert!(Arc::ptr_eq(&one, &same));
        let other = identify(Some(&interner), None, &heard("b", 7946, b"x"));
        assert_ne!(one, other);
        let moved = identify(Some(&interner), Some(&one), &heard("a", 7947, b"x"));
        assert_eq!(
            (moved.port, one.port),
            (7947, 7946),
            "existing references keep the old identity"
        );
        assert!(Arc::ptr_eq(&moved.name, &one.name));
        assert!(Arc::ptr_eq(
            &one,
            &identify(Some(&interner), Some(&one), &heard("a", 7946, b"x"))
        ));
    }

    #[test]
    fn the_same_message_is_kept_once() {
        let interner = Interner::new(Seed::from(1));
        let [one, same, other] = [&b"a message"[..], b"a message", b"another"]
            .map(|bytes| interner.message(None, bytes));
        assert!(Arc::ptr_eq(&one, &same) && **other == *b"another");
        let about = interner.message(Some(&"a".into()), b"a message");
        assert!(
            **about == **one && about != one,
            "the same bytes, but as a statement"
        );
    }

    #[test]
    fn a_node_alone_keeps_its_own() {
        let one = identify(None, None, &heard("a", 7946, b""));
        let other = identify(None, None, &heard("a", 7946, b""));
        assert!(one == other && !Arc::ptr_eq(&one, &other));
        assert!(Arc::ptr_eq(
            &one,
            &identify(None, Some(&one), &heard("a", 7946, b""))
        ));
    }

    #[test]
    fn cached_encodings_apply_to_only_one_incarnation() {
        let interner = Interner::new(Seed::from(1));
        let shared = identify(Some(&interner), None, &heard("a", 7946, b""));
        let record =
            |incarnation: u8| shared.alive_record(incarnation.into(), |out| out.push(incarnation));
        assert_eq!(
            (record(3), record(4), record(3)),
            (Some(&[3][..]), None, Some(&[3][..]))
        );
        let alone = identify(None, None, &heard("a", 7946, b""));
        assert_eq!(
            alone.alive_record(3, |out| out.push(3)),
            None,
            "without an interner, nothing is cached"
        );
    }
}
