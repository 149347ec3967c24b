//! The topic registry, a CRDT that members merge without coordination. When two definitions have
//! the same name, the later version wins. If the versions are equal, the definition whose topic has
//! messages wins, and otherwise a deterministic tiebreak decides.
//!
//! That tiebreak compares the encoded bytes ([`Definition::rank`]), and 0.1.4 hashes them too. The winner
//! is therefore *raised* above the loser: it is re-encoded, without changing its meaning, until the
//! tiebreak chooses it too.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use thane_wire::gossip::digest;
use thane_wire::wire::{Reader, Wire, Writer};
use thane_wire::{CollectExt, DecodeError, wire};

use super::batch::is_topic_name;
use super::limits::{DEFINITION_BYTES_MAX, TOPICS_MAX};
use super::settings::{Settings, Token, Words};
use crate::util::digest::mix;

/// Maximum number of settings in a definition. Later releases may have more settings than this
/// release.
const SETTINGS_MAX: usize = 64;
/// The numeric settings, in which all releases accept leading zeros.
const NUMBERS: [&str; 3] = ["keep", "keep-bytes", "keep-seconds"];
/// Limit on leading zeros per setting. This gives a definition 32,768 encodings, one of which
/// almost always outranks the other definition.
const ZEROS_MAX: usize = 32;
/// The tombstone setting that holds the time of deletion, in milliseconds since the Unix epoch.
const DELETED: &str = "deleted";

/// The definition of a topic, or its tombstone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Definition {
    pub(crate) name: String,
    /// Incremented each time a topic with this name is created or deleted.
    pub(crate) version: u32,
    /// The member that created or deleted the topic.
    pub(crate) by: String,
    pub(crate) is_deleted: bool,
    /// The settings verbatim, since other releases may understand more of them.
    pub(crate) settings: Words,
}

impl Definition {
    pub(crate) fn tombstone(name: String, version: u32, by: String, time: u64) -> Self {
        Self {
            name,
            version,
            by,
            is_deleted: true,
            settings: [(DELETED.to_owned(), time.to_string())].into(),
        }
    }

    /// The tombstone of this topic.
    pub(crate) fn deleted(&self, by: String, time: u64) -> Self {
        Self::tombstone(self.name.clone(), self.version + 1, by, time)
    }

    /// The topic's ID in messages. A re-created topic gets a different ID.
    pub(crate) fn id(&self) -> u64 {
        mix(digest(self.name.as_bytes()) ^ u64::from(self.version))
    }

    /// The tiebreak: by version, then by hash.
    fn rank(&self) -> (u32, u64) {
        (self.version, digest(&wire::encode(self)))
    }

    /// The settings in normal form, including all defaults. Settings that this release cannot parse
    /// are returned unchanged.
    pub(crate) fn normalized_settings(&self) -> Words {
        Settings::from_words(&self.settings)
            .map_or_else(|_unknown| self.settings.clone(), Settings::to_words)
    }

    fn is_signed(&self) -> bool {
        Settings::from_words(&self.settings).is_ok_and(|settings| settings.token == Token::Ed25519)
    }

    /// Returns whether this definition was raised above another, which implies that its topic has
    /// messages.
    fn is_raised(&self) -> bool {
        NUMBERS.iter().any(|name| {
            self.settings
                .get(*name)
                .is_some_and(|value| value.starts_with('0'))
        })
    }

    /// The tiebreak between two topics that both have messages. A signed topic wins, since any
    /// member can create an unsigned topic. The hash does not depend on the encoding.
    fn tiebreak(&self) -> (bool, u64) {
        let mut bytes = Vec::new();
        let mut w = Writer::rpc(&mut bytes);
        for (name, value) in self.normalized_settings() {
            w.str(&name).str(&value);
        }
        (self.is_signed(), digest(&bytes))
    }

    /// Re-encodes the definition so that it outranks `other`. Returns `None` if no encoding does.
    fn raised_above(&self, other: &Self) -> Option<Self> {
        let normalized_settings = self.normalized_settings();
        let other = other.rank();
        (1..ZEROS_MAX.pow(NUMBERS.len() as u32)).find_map(|encoding| {
            let mut settings = normalized_settings.clone();
            let mut rest = encoding;
            for name in NUMBERS {
                settings
                    .get_mut(name)?
                    .insert_str(0, &"0".repeat(rest % ZEROS_MAX));
                rest /= ZEROS_MAX;
            }
            let raised = Self {
                settings,
                ..self.clone()
            };
            (raised.rank() > other && raised.fits_size_limit()).then_some(raised)
        })
    }

    /// When the topic was deleted, or 0 in a stored tombstone of an older release.
    pub(crate) fn deleted_at(&self) -> u64 {
        self.settings
            .get(DELETED)
            .and_then(|time| time.parse().ok())
            .unwrap_or_default()
    }

    /// Returns whether the encoding is short enough for other members to accept.
    pub(crate) fn fits_size_limit(&self) -> bool {
        wire::encode(self).len() <= DEFINITION_BYTES_MAX
    }
}

/// Implemented by hand, because members compare the hash of these bytes and their size is limited.
impl Wire for Definition {
    fn write(&self, w: &mut Writer<'_>) {
        let Self {
            name,
            version,
            by,
            is_deleted,
            settings,
        } = self;
        w.array(5)
            .str(name)
            .uint(*version)
            .str(by)
            .bool(*is_deleted)
            .map(settings.len());
        for (setting, value) in settings {
            w.str(setting).str(value);
        }
    }

    fn read(r: &mut Reader<'_>, field: &'static str) -> Result<Self, DecodeError> {
        let begin = r.position();
        if r.array(field)? != Some(5) {
            return Err(DecodeError::Malformed(
                "a topic definition must have five fields",
            ));
        }
        let name = r.str("name")?;
        let version = r.u32("version")?;
        let by = r.str("by")?;
        let is_deleted = r.bool("deleted")?;
        let count = r.map("settings")?.unwrap_or_default();
        if !is_topic_name(name) || count > SETTINGS_MAX {
            return Err(DecodeError::Malformed("invalid topic definition"));
        }
        let mut settings = Words::new();
        for _ in 0..count {
            settings.insert(r.str("setting")?.to_owned(), r.str("value")?.to_owned());
        }
        // No honest member reaches such a version, and there must always be a next version.
        if r.position() - begin > DEFINITION_BYTES_MAX || version > u32::MAX / 2 {
            return Err(DecodeError::Malformed(
                "a topic definition is too long, or has an invalid version",
            ));
        }
        Ok(Self {
            name: name.to_owned(),
            version,
            by: by.to_owned(),
            is_deleted,
            settings,
        })
    }
}

/// Which of two definitions are known to have messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Used {
    /// Whether the definition in this registry has messages.
    pub(crate) ours: bool,
    /// Whether the incoming definition has messages.
    pub(crate) theirs: bool,
}

/// The result of merging a definition.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// Nothing changed, because the definition is older or already known, or there are too many
    /// topics.
    None,
    /// The definition is new, or is a later version.
    Later,
    /// The incoming definition replaced the enclosed definition, which had the same version but
    /// different settings.
    Replaced(Definition),
    /// The local definition won, and was raised above the incoming definition. It must be sent to
    /// other members.
    Retained,
}

#[derive(Debug, Default)]
pub(crate) struct Registry {
    all: BTreeMap<String, Definition>,
    /// Topics that were created here before other members' topics were known. They are not sent to
    /// other members yet.
    ///
    /// Each has the version with which it began. A draft that was deleted and re-created since then
    /// has a higher version, which says nothing about the other members' topic.
    drafts: BTreeMap<String, u32>,
}

impl Registry {
    pub(crate) fn find(&self, name: &str) -> Option<&Definition> {
        self.all.get(name)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Definition> {
        self.all.values()
    }

    /// Returns whether the registry cannot hold another topic, even by evicting a tombstone.
    pub(crate) fn is_full(&self) -> bool {
        self.all.len() >= TOPICS_MAX && self.oldest_tombstone().is_none()
    }

    /// The next tombstone to evict, which is the same on all members.
    fn oldest_tombstone(&self) -> Option<(u64, Reverse<&str>)> {
        let deleted = self.all.values().filter(|it| it.is_deleted);
        deleted
            .map(|tombstone| (tombstone.deleted_at(), Reverse(tombstone.name.as_str())))
            .min()
    }

    /// Forgets the oldest tombstone if there are too many definitions. Returns its name.
    pub(crate) fn prune(&mut self) -> Option<String> {
        let (_, Reverse(name)) = self
            .oldest_tombstone()
            .filter(|_| self.all.len() > TOPICS_MAX)?;
        let name = name.to_owned();
        self.all.remove(&name);
        self.drafts.remove(&name);
        Some(name)
    }

    // ---- drafts ----

    pub(crate) fn is_draft(&self, name: &str) -> bool {
        self.drafts.contains_key(name)
    }

    /// The version with which a draft began.
    pub(crate) fn first_version(&self, name: &str) -> Option<u32> {
        self.drafts.get(name).copied()
    }

    pub(crate) fn has_drafts(&self) -> bool {
        !self.drafts.is_empty()
    }

    /// Marks a new topic as a draft, which is withheld from other members because they may have a
    /// topic with the same name.
    pub(crate) fn mark_draft(&mut self, name: &str, first_version: u32) {
        self.drafts.insert(name.to_owned(), first_version);
    }

    /// Deletes a draft, and returns whether there was one. No other member knows it, so it leaves a
    /// tombstone only if it had replaced one.
    pub(crate) fn discard(&mut self, name: &str, tombstone: &Definition) -> bool {
        let Some(first_version) = self.release_draft(name) else {
            return false;
        };
        let Some(draft) = self.all.remove(name) else {
            return false;
        };
        if draft.version > first_version {
            self.mark_draft(name, first_version);
        }
        if draft.version > 1 {
            self.all.insert(
                draft.name,
                Definition {
                    version: draft.version - 1,
                    ..tombstone.clone()
                },
            );
        }
        true
    }

    /// Makes a draft an ordinary definition. Returns the version with which it began.
    pub(crate) fn release_draft(&mut self, name: &str) -> Option<u32> {
        self.drafts.remove(name)
    }

    /// Publishes all drafts to other members. Returns their names.
    pub(crate) fn release_drafts(&mut self) -> Vec<String> {
        std::mem::take(&mut self.drafts).into_keys().collect()
    }

    // ---- merging ----

    /// Merges a definition.
    pub(crate) fn take(&mut self, new: &Definition, used: Used) -> Change {
        let Some(old) = self.all.get(&new.name).cloned() else {
            let is_forgotten = new.is_deleted
                && self.all.len() >= TOPICS_MAX
                && self
                    .oldest_tombstone()
                    .is_none_or(|oldest| oldest >= (new.deleted_at(), Reverse(new.name.as_str())));
            if self.is_full() || is_forgotten {
                return Change::None;
            }
            self.all.insert(new.name.clone(), new.clone());
            return Change::Later;
        };
        if old == *new {
            return Change::None;
        }
        let is_conflict = old.version == new.version && !old.is_deleted && !new.is_deleted;
        if !is_conflict || old.normalized_settings() == new.normalized_settings() {
            let is_shadowed = !new.is_deleted
                && self
                    .first_version(&new.name)
                    .is_some_and(|first| (first..old.version).contains(&new.version));
            if old.rank() >= new.rank() && !is_shadowed {
                return Change::None;
            }
            self.drafts.remove(&new.name);
            self.all.insert(new.name.clone(), new.clone());
            return Change::Later;
        }
        let is_draft = self.is_draft(&new.name);
        let ours =
            used.ours || !is_draft && (old.is_raised() || old.is_signed() && !new.is_signed());
        let theirs = used.theirs || new.is_raised() || is_draft && !used.ours;
        let is_replaced = match (ours, theirs) {
            (true, true) => new.tiebreak() > old.tiebreak(),
            (false, false) => new.rank() > old.rank(),
            (_, theirs) => theirs,
        };
        let (winner, loser) = if is_replaced {
            (new, &old)
        } else {
            (&old, new)
        };
        // No other member has the draft, so nothing has to rank above it.
        let is_above = winner.rank() > loser.rank() || is_draft && is_replaced;
        let raised = if is_above {
            None
        } else {
            winner.raised_above(loser)
        };
        if is_replaced {
            self.drafts.remove(&new.name);
            self.all
                .insert(new.name.clone(), raised.unwrap_or_else(|| new.clone()));
            return Change::Replaced(old);
        }
        match raised {
            Some(raised) => {
                self.all.insert(raised.name.clone(), raised);
                Change::Retained
            }
            None => Change::None,
        }
    }

    pub(crate) fn digest(&self) -> u64 {
        self.all
            .values()
            .map(|definition| mix(definition.rank().1))
            .fold(0, u64::wrapping_add)
    }

    /// Returns the definitions that outrank the peer's, or that the peer does not have.
    pub(crate) fn newer_than(&self, theirs: &[Definition]) -> Vec<Definition> {
        let theirs = theirs
            .iter()
            .map(|definition| (definition.name.as_str(), definition))
            .collect_map();
        let is_later = |ours: &&Definition| {
            theirs
                .get(ours.name.as_str())
                .is_none_or(|other| other.rank() < ours.rank())
        };
        self.all.values().filter(is_later).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNUSED: Used = Used {
        ours: false,
        theirs: false,
    };

    fn definition(version: u32, by: &str, order: &str) -> Definition {
        let settings = [("order".to_owned(), order.to_owned())].into();
        Definition {
            name: "deploys".to_owned(),
            version,
            by: by.to_owned(),
            is_deleted: version == 2,
            settings,
        }
    }

    #[test]
    fn members_converge_on_one_definition_in_any_arrival_order() {
        let all = [
            definition(1, "a", "none"),
            definition(1, "b", "causal"),
            definition(2, "a", "none"),
            definition(3, "b", "none"),
        ];
        for skipped in 0..all.len() {
            let heard: Vec<_> = all.iter().skip(skipped).collect();
            let mut one = Registry::default();
            let mut other = Registry::default();
            for (first, last) in heard.iter().zip(heard.iter().rev()) {
                one.take(first, UNUSED);
                other.take(last, UNUSED);
            }
            assert_eq!(one.digest(), other.digest());
            assert_eq!(one.find("deploys"), Some(&all[3]));
            assert_eq!(one.newer_than(&all[..2]), [all[3].clone()]);
        }
        let mut registry = Registry::default();
        let changes = [
            registry.take(&all[0], UNUSED),
            registry.take(&all[1], UNUSED),
        ];
        assert!(
            matches!(changes, [Change::Later, Change::Replaced(_) | Change::None]),
            "{changes:?}"
        );
    }

    /// Chooses a definition by its rank alone.
    fn old_member<'a>(heard: impl IntoIterator<Item = &'a Definition>) -> &'a Definition {
        heard.into_iter().max_by_key(|it| it.rank()).unwrap()
    }

    #[test]
    fn the_definition_with_messages_wins_on_all_versions() {
        for by in 0..50 {
            let used = definition(1, "a", "causal");
            let made = definition(1, &format!("new{by}"), "none");
            let mut holder = Registry::default();
            holder.take(&used, UNUSED);
            let change = holder.take(
                &made,
                Used {
                    ours: true,
                    theirs: false,
                },
            );
            let stays = holder.find("deploys").unwrap().clone();
            assert_eq!(stays.normalized_settings(), used.normalized_settings());
            assert_eq!(old_member([&used, &made, &stays]), &stays);
            assert_eq!(change == Change::Retained, made.rank() > used.rank());
            // A member that received the other definition first makes the same choice.
            let mut other = Registry::default();
            other.take(&made, UNUSED);
            other.take(
                &stays,
                Used {
                    ours: false,
                    theirs: true,
                },
            );
            let theirs = other.find("deploys").unwrap();
            assert_eq!(theirs.normalized_settings(), used.normalized_settings());
            // Both still agree after they exchange definitions.
            holder.take(
                &theirs.clone(),
                Used {
                    ours: true,
                    theirs: false,
                },
            );
            assert_eq!(holder.digest(), other.digest());
        }
    }

    #[test]
    fn two_definitions_with_messages_do_not_outrank_each_other_forever() {
        let both = Used {
            ours: true,
            theirs: false,
        };
        for by in 0..50 {
            let definitions = [
                definition(1, "a", "causal"),
                definition(1, &format!("b{by}"), "none"),
            ];
            let mut members = [Registry::default(), Registry::default()];
            for (member, definition) in members.iter_mut().zip(&definitions) {
                member.take(definition, UNUSED);
            }
            for _ in 0..3 {
                let [one, other] = members
                    .each_ref()
                    .map(|registry| registry.find("deploys").unwrap().clone());
                members[0].take(&other, both);
                members[1].take(&one, both);
            }
            assert_eq!(members[0].digest(), members[1].digest(), "{by}");
        }
    }

    #[test]
    fn an_unsigned_topic_does_not_take_the_place_of_a_signed_one() {
        let token = |by: &str, token: &str| {
            let settings = [("token".to_owned(), token.to_owned())].into();
            Definition {
                settings,
                ..definition(1, by, "")
            }
        };
        for by in 0..50 {
            let signed = token("a", "ed25519");
            let unsigned = token(&format!("b{by}"), "hash");
            for theirs in [false, true] {
                let mut registry = Registry::default();
                registry.take(&signed, UNUSED);
                registry.take(
                    &unsigned,
                    Used {
                        ours: false,
                        theirs,
                    },
                );
                assert!(registry.find("deploys").unwrap().is_signed(), "{by}");
            }
        }
    }

    #[test]
    fn a_draft_without_messages_gives_way() {
        for by in 0..50 {
            let draft = definition(1, "new", "none");
            let theirs = definition(1, &format!("a{by}"), "causal");
            let mut registry = Registry::default();
            registry.take(&draft, UNUSED);
            registry.mark_draft("deploys", 1);
            assert_eq!(registry.take(&theirs, UNUSED), Change::Replaced(draft));
            assert_eq!(
                (registry.find("deploys"), registry.has_drafts()),
                (Some(&theirs), false)
            );
        }
    }

    #[test]
    fn deleted_topics_make_room_and_all_forget_the_same_ones() {
        let topic = |at: usize| Definition {
            name: format!("job-{at}"),
            ..definition(1, "a", "none")
        };
        let mut members = [Registry::default(), Registry::default()];
        for at in 0..2 * TOPICS_MAX {
            for (member, registry) in members.iter_mut().enumerate() {
                // For some topics, one member receives only the tombstone.
                if member == 0 || at % 3 > 0 {
                    assert_eq!(registry.take(&topic(at), UNUSED), Change::Later, "{at}");
                    registry.prune();
                }
                registry.take(&topic(at).deleted("a".to_owned(), at as u64), UNUSED);
                registry.prune();
                assert!(registry.all.len() <= TOPICS_MAX);
            }
        }
        assert_eq!(members[0].digest(), members[1].digest());
        let forgotten = topic(3).deleted("a".to_owned(), 3);
        assert_eq!(
            members[0].take(&forgotten, UNUSED),
            Change::None,
            "an old tombstone must not evict a newer one"
        );
        let mut full = Registry::default();
        assert!((0..TOPICS_MAX).all(|at| full.take(&topic(at), UNUSED) == Change::Later));
        assert!(full.is_full() && full.take(&topic(TOPICS_MAX), UNUSED) == Change::None);
    }

    #[test]
    fn a_definition_is_bounded() {
        let is_read = |definition: &Definition| {
            let mut bytes = Vec::new();
            definition.write(&mut Writer::rpc(&mut bytes));
            Definition::read(&mut Reader::new(&bytes), "definition").is_ok()
        };
        let longest = Definition {
            name: "n".repeat(128),
            by: "b".repeat(255),
            ..definition(1, "a", "none")
        };
        assert!(is_read(&longest));
        assert!(!is_read(&definition(
            1,
            "a",
            &"x".repeat(DEFINITION_BYTES_MAX)
        )));
        assert!(!is_read(&definition(u32::MAX, "a", "none")));
    }

    #[test]
    fn definitions_are_read_as_they_are_written() {
        let mut bytes = Vec::new();
        definition(2, "a", "sender").write(&mut Writer::rpc(&mut bytes));
        assert_eq!(
            Definition::read(&mut Reader::new(&bytes), "definition"),
            Ok(definition(2, "a", "sender"))
        );
        for cut in 0..bytes.len() {
            assert!(Definition::read(&mut Reader::new(&bytes[..cut]), "definition").is_err());
        }
    }
}
