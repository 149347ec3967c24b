//! The timeline of suspicions about a member: accusations, confirmations and refutations.

use std::collections::BTreeMap;

use serde::Serialize;
use thane_core::{Cause, Node, Time};

use super::setup::name_of;

/// Maximum number of suspected members for which a timeline is recorded.
const MEMBERS_MAX: usize = 48;
/// Maximum number of observers per member. The observers that noticed first are kept.
const OBSERVERS_MAX: usize = 120;
/// Maximum number of entries per member.
const ENTRIES_MAX: usize = 4000;

/// The history of one member, as others saw it.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Timeline {
    /// The member.
    pub member: String,
    /// The entries, in chronological order.
    pub entries: Vec<Entry>,
    /// Whether entries were dropped because of a limit.
    pub is_cut: bool,
}

/// An observation by one member.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Entry {
    /// The time, in seconds.
    pub at: f64,
    /// The observer. It may be the member itself.
    pub seen_by: String,
    /// The kind of observation.
    pub kind: EntryKind,
    /// A description of the reason: the accuser, and the probes that were tried.
    pub why: String,
}

/// The kinds of observations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum EntryKind {
    /// The member's process ended.
    Down,
    /// The member's process started.
    Up,
    /// The observer began to suspect it.
    Suspected,
    /// Another accuser confirmed an existing suspicion.
    Confirmed,
    /// The member refuted the suspicion.
    Refuted,
    /// The observer declared it failed.
    Failed,
    /// The observer lists it as alive again.
    Back,
}

impl EntryKind {
    /// Its keyword.
    pub fn word(self) -> &'static str {
        match self {
            Self::Down => "down",
            Self::Up => "up",
            Self::Suspected => "suspected",
            Self::Confirmed => "confirmed",
            Self::Refuted => "refuted",
            Self::Failed => "failed",
            Self::Back => "back",
        }
    }
}

/// The timelines recorded during a run.
#[derive(Debug, Default)]
pub(super) struct Logs {
    /// If set, only this member's timeline is recorded.
    only: Option<u32>,
    by_member: BTreeMap<u32, Log>,
    /// The open suspicions that each member holds, each with the number of accusers that the member
    /// knows of.
    suspecting: BTreeMap<u32, Vec<(u32, usize)>>,
}

#[derive(Debug, Default)]
struct Log {
    observers: Vec<u32>,
    /// Time, observer, kind and reason.
    entries: Vec<(Time, u32, EntryKind, String)>,
    is_cut: bool,
}

impl Logs {
    pub(super) fn new(only: Option<u32>) -> Self {
        Self {
            only,
            ..Self::default()
        }
    }

    /// Records `by`'s observation of `about`. `why` is called only if the entry is kept.
    pub(super) fn add(
        &mut self,
        at: Time,
        by: u32,
        about: u32,
        kind: EntryKind,
        why: impl FnOnce() -> String,
    ) {
        let is_own = matches!(kind, EntryKind::Down | EntryKind::Up);
        let is_new = !self.by_member.contains_key(&about);
        if self.only.is_some_and(|only| only != about)
            || (is_new && self.by_member.len() >= MEMBERS_MAX)
        {
            return;
        }
        let log = self.by_member.entry(about).or_default();
        if log.entries.len() >= ENTRIES_MAX {
            log.is_cut = true;
            return;
        }
        if !is_own && !log.observers.contains(&by) {
            if log.observers.len() >= OBSERVERS_MAX {
                log.is_cut = true;
                return;
            }
            log.observers.push(by);
        }
        log.entries.push((at, by, kind, why()));
        match kind {
            EntryKind::Suspected => self.suspecting.entry(by).or_default().push((about, 1)),
            EntryKind::Refuted | EntryKind::Failed | EntryKind::Back => {
                self.forget(by, Some(about));
            }
            EntryKind::Down | EntryKind::Up => self.forget(by, None),
            EntryKind::Confirmed => {}
        }
    }

    /// Whether `by` is a recorded observer of `about`.
    pub(super) fn knows(&self, by: u32, about: u32) -> bool {
        self.by_member
            .get(&about)
            .is_some_and(|log| log.observers.contains(&by))
    }

    fn forget(&mut self, by: u32, about: Option<u32>) {
        if let Some(suspects) = self.suspecting.get_mut(&by) {
            suspects.retain(|(suspect, _)| about.is_some_and(|about| about != *suspect));
            if suspects.is_empty() {
                self.suspecting.remove(&by);
            }
        }
    }

    /// Records any new accusers in the suspicions that the member `by` holds. Costs nothing if that
    /// member suspects no one.
    pub(super) fn look(&mut self, at: Time, by: u32, node: &Node) {
        let Some(suspects) = self.suspecting.get_mut(&by) else {
            return;
        };
        for (about, known) in suspects {
            let accusers = node.accusers(&name_of(*about as usize));
            let Some(log) = self.by_member.get_mut(about) else {
                continue;
            };
            for accuser in accusers.iter().skip(*known) {
                log.entries.push((
                    at,
                    by,
                    EntryKind::Confirmed,
                    format!("{accuser} confirms the suspicion"),
                ));
            }
            *known = accusers.len().max(*known);
        }
    }

    /// Discards all entries.
    pub(super) fn clear(&mut self) {
        *self = Self::new(self.only);
    }

    /// Returns the timeline of the first member that matches `prefer`, or else of the member with
    /// the most entries.
    pub(super) fn into_timeline(
        mut self,
        prefer: impl Fn(u32) -> bool,
        since: Time,
    ) -> Option<Timeline> {
        let liked = self
            .by_member
            .keys()
            .copied()
            .find(|member| prefer(*member));
        let most = self
            .by_member
            .iter()
            .max_by_key(|(_, log)| log.entries.len())
            .map(|(member, _)| *member);
        let member = liked.or(most)?;
        let log = self.by_member.remove(&member)?;
        let entries = log.entries.into_iter().map(|(at, by, kind, why)| Entry {
            at: at.since(since).as_secs_f64(),
            seen_by: name_of(by as usize),
            kind,
            why,
        });
        Some(Timeline {
            member: name_of(member as usize),
            entries: entries.collect(),
            is_cut: log.is_cut,
        })
    }
}

/// Describes a cause as text.
pub(super) fn in_words(cause: &Cause) -> String {
    match cause {
        Cause::ProbeFailed(failure) => {
            let relays: Vec<_> = failure.relays.iter().map(|relay| &*relay.name).collect();
            let asked = match relays[..] {
                [] => "used no relays".to_owned(),
                _ => format!("asked {}", relays.join(", ")),
            };
            format!(
                "its own probe got no response; {asked}, of which {} got no response either; TCP: \
                 {:?}; local health score {}",
                failure.nacks, failure.tcp, failure.health
            )
        }
        Cause::Accused { by, .. } => format!("{by} accuses it"),
        Cause::SuspicionExpired {
            accusers, timeout, ..
        } => {
            let others = accusers.len().saturating_sub(1);
            format!(
                "not refuted within {:.1} s; confirmations: {others}",
                timeout.as_secs_f64()
            )
        }
        Cause::Silent { .. } | Cause::Stopping => cause.to_string(),
        Cause::DeclaredDead { by, .. } | Cause::Crashed { by, .. } => {
            format!("{by} declares it dead")
        }
        Cause::Announced { incarnation, .. } => {
            format!("it refutes with incarnation {incarnation}")
        }
        other => format!("{other:?}"),
    }
}
