//! This node's list of members, shared with other nodes of the process: see
//! [`crate::membership::shared_state`].

use std::sync::Arc;

use crate::api::member::State;
use crate::membership::entry::Entry;
use crate::membership::shared_state::{Listed, MemberList, SharedMessage, SharedStates};
use crate::membership::table::Table;

/// Minimum number of members for a list to be shared.
pub(crate) const SHARED_MEMBERS_MIN: usize = 64;
impl Listed {
    fn of(entry: &Entry) -> Self {
        Self {
            identity: entry.identity().clone(),
            incarnation: entry.incarnation,
            state: entry.state,
            status: entry.status,
            status_ltime: entry.status_ltime,
        }
    }

    fn is(&self, entry: &Entry) -> bool {
        self.incarnation == entry.incarnation
            && self.state == entry.state
            && self.status == entry.status
            && self.status_ltime == entry.status_ltime
            && (Arc::ptr_eq(&self.identity, entry.identity()) || self.identity == *entry.identity())
    }
}

/// A hash of the table that ignores the contents of announcements. Any other difference almost
/// certainly changes it.
fn digest_of(table: &Table) -> u64 {
    let of_entry = |entry: &Entry| {
        let number = u64::from(entry.number().unwrap_or(u32::MAX));
        let states = (entry.state as u64) << 8 | entry.status.map_or(255, |status| status as u64);
        let first =
            (number << 32 | u64::from(entry.incarnation)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let second = (entry.status_ltime << 16 | states).wrapping_mul(0xa076_1d64_78bd_642f);
        (first ^ second.rotate_left(32)).wrapping_mul(0xe703_7ed1_a0b4_28db)
    };
    table
        .iter()
        .fold(0, |sum, (_, entry)| sum.wrapping_add(of_entry(entry)))
}

impl MemberList {
    /// Builds the member list of a table. Returns `None` if a member has no number in the interner.
    fn of(table: &Table, digest: u64) -> Option<Self> {
        let mut listed = Vec::with_capacity(table.len());
        for (_, entry) in table.iter() {
            let number = entry.number()? as usize;
            if listed.len() <= number {
                listed.resize_with(number + 1, || None);
            }
            listed[number] = Some(Listed::of(entry));
        }
        Some(Self {
            listed,
            count: table.len(),
            digest,
        })
    }

    fn listed_of(&self, entry: &Entry) -> Option<(usize, &Listed)> {
        let number = entry.number()? as usize;
        Some((number, self.listed.get(number)?.as_ref()?))
    }

    /// Whether the list equals a table.
    fn is_of(&self, table: &Table) -> bool {
        self.count == table.len()
            && table.iter().all(|(_, entry)| {
                self.listed_of(entry)
                    .is_some_and(|(_, listed)| listed.is(entry))
            })
    }

    /// Returns the listed members that differ from the table, plus all suspects, because even a
    /// known accusation counts.
    fn differing_members(&self, table: &Table) -> Vec<&Listed> {
        let mut alike = vec![0_u64; self.listed.len().div_ceil(64)];
        for (_, entry) in table.iter() {
            if let Some((number, listed)) = self.listed_of(entry)
                && listed.is(entry)
                && listed.state != State::Suspect
            {
                alike[number / 64] |= 1 << (number % 64);
            }
        }
        let places = self.listed.iter().enumerate();
        let differing_members =
            places.filter(|(number, _)| alike[number / 64] & 1 << (number % 64) == 0);
        differing_members
            .filter_map(|(_, listed)| listed.as_ref())
            .collect()
    }
}

/// A reference to the shared list that matches this node's table.
#[derive(Debug, Default)]
pub(crate) struct OwnMemberList {
    /// Weak, because the list is large and every node has a different list while the cluster is
    /// changing.
    member_list: std::sync::Weak<MemberList>,
    /// The version of the table that the list was made from.
    version: Option<u64>,
}

impl OwnMemberList {
    /// The list of this table's members.
    pub(crate) fn update(
        &mut self,
        table: &Table,
        states: &mut SharedStates,
    ) -> Option<Arc<MemberList>> {
        let known = self
            .member_list
            .upgrade()
            .filter(|_| self.version == Some(table.version()));
        let member_list = known.or_else(|| {
            let digest = digest_of(table);
            states.member_list(
                digest,
                |member_list| member_list.is_of(table),
                || MemberList::of(table, digest),
            )
        })?;
        *self = Self {
            member_list: Arc::downgrade(&member_list),
            version: Some(table.version()),
        };
        Some(member_list)
    }

    /// Returns the members in a message that differ from this table.
    pub(crate) fn changed_members<'a>(
        &self,
        table: &Table,
        message: &'a SharedMessage,
    ) -> Vec<&'a Listed> {
        let is_own = self.version == Some(table.version())
            && self.member_list.strong_count() > 0
            && std::ptr::eq(self.member_list.as_ptr(), Arc::as_ptr(&message.member_list));
        if is_own && table.suspect() == 0 {
            Vec::new()
        } else {
            message.member_list.differing_members(table)
        }
    }
}
