//! Members that failed before this node could see it.
//!
//! They are kept out of the member table, so they cause no event, are never dialed or gossiped, and
//! count toward no majority. Only applications see them. The `failures` layer fills this list.

#![cfg_attr(
    not(feature = "layers"),
    allow(dead_code, reason = "only layers fill the list")
)]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::api::event::{Cause, Evidence};
use crate::api::member::{Member, State};
use crate::util::time::Time;

/// Maximum number of removals that are remembered. The oldest is dropped first.
pub(crate) const REMOVALS_MAX: usize = 4096;

/// A moment that may precede this node's start. It is passed on as an age, so clocks do not matter.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Moment {
    pub(crate) learned: Time,
    pub(crate) earlier_by: Duration,
}

impl Moment {
    pub(crate) fn age(self, now: Time) -> Duration {
        now.since(self.learned).saturating_add(self.earlier_by)
    }
}

#[derive(Debug)]
pub(crate) struct InheritedFailure {
    /// A member whose state is [`State::Suspect`] has not failed yet. State exchanges do not
    /// introduce suspects, but their services must not disappear.
    pub(crate) member: Member,
    pub(crate) failed: Moment,
    pub(crate) reason: Arc<str>,
    pub(crate) is_crash: bool,
    /// The peer that reported it, or `None` if it comes from this node's previous run.
    pub(crate) source: Option<Arc<str>>,
}

impl InheritedFailure {
    pub(crate) fn is_suspect(&self) -> bool {
        self.member.state == State::Suspect
    }

    pub(crate) fn evidence(&self) -> Evidence {
        Evidence {
            at: self.failed.learned,
            state: State::Dead,
            incarnation: self.member.incarnation,
            cause: Cause::FailedEarlier {
                source: self.source.clone(),
                before: self.failed.earlier_by,
                reason: Arc::clone(&self.reason),
            },
            health: 0,
            rtt: None,
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Inherited {
    /// Whether the layer runs.
    pub(crate) is_on: bool,
    pub(crate) started: Time,
    pub(crate) failures: BTreeMap<Arc<str>, InheritedFailure>,
    /// The members that have left or were reaped, with the Lamport time of their last intent. A peer
    /// that has missed a removal would otherwise bring the member back.
    pub(crate) removals: BTreeMap<Arc<str>, (u64, Moment)>,
    /// The entries that the service catalog has yet to update. `None` until it reads them.
    pub(crate) changed: Option<BTreeSet<Arc<str>>>,
    /// Whether to notify the layers.
    pub(crate) has_changed: bool,
    /// Whether a peer has reported its failures, and until when the catalog waits for that.
    pub(crate) has_report: bool,
    pub(crate) awaited_until: Time,
}

impl Inherited {
    pub(crate) fn get(&self, name: &str) -> Option<&InheritedFailure> {
        self.failures.get(name).filter(|it| !it.is_suspect())
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = &Member> {
        self.failures
            .values()
            .filter(|it| !it.is_suspect())
            .map(|it| &it.member)
    }

    pub(crate) fn is_removed(&self, name: &str, status_ltime: u64) -> bool {
        self.removals
            .get(name)
            .is_some_and(|(ltime, _)| *ltime >= status_ltime)
    }

    pub(crate) fn insert(&mut self, failure: InheritedFailure) {
        let name = Arc::clone(&failure.member.name);
        self.failures.insert(Arc::clone(&name), failure);
        self.mark_changed(name);
    }

    pub(crate) fn forget(&mut self, name: &str) {
        if let Some((name, _)) = self.failures.remove_entry(name) {
            self.mark_changed(name);
        }
    }

    /// Records that a member has just left or been reaped.
    pub(crate) fn remove_now(&mut self, name: &str, ltime: u64, now: Time) {
        self.remove(
            name,
            ltime,
            Moment {
                learned: now,
                earlier_by: Duration::ZERO,
            },
        );
    }

    pub(crate) fn remove(&mut self, name: &str, ltime: u64, at: Moment) {
        if !self.is_on || self.is_removed(name, ltime) {
            return;
        }
        if self
            .failures
            .get(name)
            .is_some_and(|it| ltime >= it.member.status_ltime)
        {
            self.forget(name);
        }

        self.removals.insert(name.into(), (ltime, at));
        if self.removals.len() > REMOVALS_MAX {
            // Make room for many, so that a mass departure does not search the table each time.
            let mut by_age: Vec<_> = self
                .removals
                .iter()
                .map(|(name, (_, it))| (it.age(at.learned), Arc::clone(name)))
                .collect();
            by_age.sort_unstable();
            for (_, name) in &by_age[REMOVALS_MAX * 7 / 8..] {
                self.removals.remove(name);
            }
        }
    }

    fn mark_changed(&mut self, name: Arc<str>) {
        self.has_changed = true;
        if let Some(changed) = &mut self.changed {
            changed.insert(name);
        }
    }
}
