//! The three-way merge of one item.

use aws_lc_rs::digest::{Context, SHA256};

/// A hash that identifies the contents or the name of an item. The ledger stores digests, so their
/// definition must not change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) struct Digest(pub(super) u64);

impl Digest {
    /// The digest of an item that does not exist.
    pub(super) const ABSENT: Self = Self(0);

    pub(super) fn of<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> Self {
        let mut context = Context::new(&SHA256);
        for part in parts {
            context.update(&(part.len() as u64).to_be_bytes());
            context.update(part);
        }
        let first = context
            .finish()
            .as_ref()
            .first_chunk()
            .copied()
            .unwrap_or_default();
        Self(u64::from_be_bytes(first).max(1))
    }
}

/// How to treat items that were changed in Thane.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Preference {
    /// Report an item that was changed on both sides.
    None,
    Consul,
    Thane,
    /// Write every item that Consul has, even if only Thane has changed it.
    Overwrite,
}

/// What to do with an item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Decision {
    /// Both sides have the same contents.
    Same,
    /// The item has never existed in Consul.
    Foreign,
    /// Give Thane the state that the item has in Consul, which may mean deleting it.
    Write,
    /// Keep the change that was made in Thane.
    Keep,
    Conflict,
}

impl Decision {
    /// Revises the decision for data that a restore has rolled back. An old value looks like a
    /// change made in Thane.
    pub(super) const fn after_restore(self, preference: Preference) -> Self {
        match (self, preference) {
            (Self::Keep, Preference::None) => Self::Conflict,
            (Self::Keep, Preference::Consul) => Self::Write,
            _ => self,
        }
    }
}

/// Decides from the item's digests in Consul and in Thane, and from its digest in Consul when it
/// was last `copied`.
pub(super) fn decide(
    consul: Digest,
    thane: Digest,
    copied: Digest,
    preference: Preference,
) -> Decision {
    match preference {
        _ if consul == thane => Decision::Same,
        _ if consul == Digest::ABSENT && copied == Digest::ABSENT => Decision::Foreign,
        _ if thane == copied => Decision::Write,
        Preference::Overwrite => Decision::Write,
        _ if consul == copied => Decision::Keep,
        Preference::Consul => Decision::Write,
        Preference::Thane => Decision::Keep,
        Preference::None => Decision::Conflict,
    }
}

#[cfg(test)]
mod tests {
    use super::Decision::{Conflict, Foreign, Keep, Same, Write};
    use super::*;

    #[test]
    fn only_a_change_in_consul_is_written_unless_the_operator_decides_otherwise() {
        // The digests in Consul, in Thane and in the ledger, and the decision for each preference.
        for (case, digests, decisions) in [
            ("unchanged", [1, 1, 1], [Same; 4]),
            ("the same change on both sides", [2, 2, 1], [Same; 4]),
            ("new in Consul", [1, 0, 0], [Write; 4]),
            ("changed in Consul", [2, 1, 1], [Write; 4]),
            ("deleted in Consul", [0, 1, 1], [Write; 4]),
            ("new in Thane", [0, 1, 0], [Foreign; 4]),
            ("changed in Thane", [1, 2, 1], [Keep, Keep, Keep, Write]),
            ("deleted in Thane", [1, 0, 1], [Keep, Keep, Keep, Write]),
            (
                "new on both sides",
                [1, 2, 0],
                [Conflict, Write, Keep, Write],
            ),
            (
                "changed on both sides",
                [2, 3, 1],
                [Conflict, Write, Keep, Write],
            ),
            (
                "changed in Thane, deleted in Consul",
                [0, 2, 1],
                [Conflict, Write, Keep, Write],
            ),
            (
                "deleted in Thane, changed in Consul",
                [2, 0, 1],
                [Conflict, Write, Keep, Write],
            ),
        ] {
            let [consul, thane, copied] = digests.map(Digest);
            let preferences = [
                Preference::None,
                Preference::Consul,
                Preference::Thane,
                Preference::Overwrite,
            ];
            assert_eq!(
                preferences.map(|preference| decide(consul, thane, copied, preference)),
                decisions,
                "{case}"
            );
        }
    }

    #[test]
    fn digests_are_the_same_in_every_release() {
        assert_eq!(
            Digest::of([&b"a"[..], b"bc"]),
            Digest(0x3faf_a1cf_2f19_a7c1)
        );
        assert_ne!(
            Digest::of([&b"ab"[..], b"c"]),
            Digest(0x3faf_a1cf_2f19_a7c1)
        );
    }
}
