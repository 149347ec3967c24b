//! A cache of state exchanges for nodes in one process that have the same member list.
//!
//! In a stable cluster, every node sends the same list and learns nothing from the lists it
//! receives. With n simulated nodes, that is n lists of n records per interval, which dominates the
//! cost of a simulation. Nodes that share a [`crate::Interner`] therefore cache the last few lists
//! in it. A node whose members match a cached list sends that list. A node that receives a cached
//! buffer compares the list with its own and reads only the records that differ. Everything else is
//! encoded and decoded in full.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use thane_wire::stream::Role;

use crate::api::member::{State, Status};
use crate::membership::identity::Identity;

/// Maximum number of cached lists, and of cached messages.
const CACHED_MAX: usize = 32;

/// A node's full member list, as it appears in state exchanges.
#[derive(Debug)]
pub(crate) struct MemberList {
    /// Indexed by the name's number in the interner.
    pub(crate) listed: Vec<Option<Listed>>,
    pub(crate) count: usize,
    /// A hash of the whole list. Different lists almost always have different digests.
    pub(crate) digest: u64,
}

/// One member in a list.
#[derive(Debug)]
pub(crate) struct Listed {
    pub(crate) identity: Arc<Identity>,
    pub(crate) incarnation: u32,
    pub(crate) state: State,
    pub(crate) status: Option<Status>,
    pub(crate) status_ltime: u64,
}

impl MemberList {
    /// The listed members, ordered by interner number.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Listed> {
        self.listed.iter().flatten()
    }
}

/// The parameters other than the list that determine a message's bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Form {
    pub(crate) role: Role,
    pub(crate) join: bool,
    pub(crate) compression: bool,
    pub(crate) label: String,
    /// Serf's part of the message, without the members.
    pub(crate) user_state: Bytes,
}

/// A message that many nodes send.
#[derive(Debug)]
pub(crate) struct SharedMessage {
    pub(crate) form: Form,
    pub(crate) member_list: Arc<MemberList>,
    pub(crate) bytes: Bytes,
}

impl SharedMessage {
    /// Returns whether `piece` points into this message's buffer at offset `at`.
    pub(crate) fn has_at(&self, at: usize, piece: &[u8]) -> bool {
        let there = self.bytes.get(at..at.saturating_add(piece.len()));
        there.is_some_and(|there| std::ptr::eq(there, piece))
    }
}

/// The last few lists and messages.
#[derive(Debug, Default)]
pub(crate) struct SharedStates {
    member_lists: VecDeque<Arc<MemberList>>,
    messages: VecDeque<Arc<SharedMessage>>,
}

impl SharedStates {
    /// Returns the cached list that has this digest and satisfies `is_same`, or else caches a new
    /// list.
    pub(crate) fn member_list(
        &mut self,
        digest: u64,
        is_same: impl Fn(&MemberList) -> bool,
        make: impl FnOnce() -> Option<MemberList>,
    ) -> Option<Arc<MemberList>> {
        if let Some(known) = self
            .member_lists
            .iter()
            .find(|member_list| member_list.digest == digest && is_same(member_list))
        {
            return Some(known.clone());
        }
        let member_list = Arc::new(make()?);
        keep(&mut self.member_lists, member_list.clone());
        Some(member_list)
    }

    pub(crate) fn message(&self, member_list: &Arc<MemberList>, form: &Form) -> Option<Bytes> {
        let mut messages = self.messages.iter();
        let known = messages.find(|message| {
            Arc::ptr_eq(&message.member_list, member_list) && message.form == *form
        })?;
        Some(known.bytes.clone())
    }

    pub(crate) fn add(&mut self, member_list: Arc<MemberList>, form: Form, bytes: Bytes) {
        keep(
            &mut self.messages,
            Arc::new(SharedMessage {
                form,
                member_list,
                bytes,
            }),
        );
    }

    /// Returns the message whose buffer starts with `bytes`, comparing pointers rather than
    /// contents.
    pub(crate) fn find(&self, bytes: &[u8]) -> Option<Arc<SharedMessage>> {
        // While a message is cached, no other allocation can have its address.
        self.messages
            .iter()
            .find(|message| message.has_at(0, bytes))
            .cloned()
    }
}

/// Appends an item, evicting the oldest if the cache is full.
fn keep<T>(cache: &mut VecDeque<T>, new: T) {
    if cache.len() == CACHED_MAX {
        cache.pop_front();
    }
    cache.push_back(new);
}
