//! The list of failed and removed members that one node sends to another.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::gossip;
use thane_wire::limits::META_BYTES_MAX;
use thane_wire::tags::{self, Tags};
use thane_wire::wire::{Most, wire};

use crate::api::describe::Telling;
use crate::api::event::Cause;
use crate::api::member::{Member, State, Status, Versions};
use crate::config::NAME_BYTES_MAX;
use crate::context::Context;
use crate::context::inherited::{InheritedFailure, Moment, REMOVALS_MAX};
use crate::util::digest::mix;
use crate::util::time::{Time, milliseconds};

/// Maximum number of failures in one page of a report.
pub(super) const PAGE_MAX: usize = 256;
/// Maximum number of inherited failures.
pub(super) const FAILURES_MAX: usize = 16_384;
/// Maximum length of a reason, in characters.
const REASON_MAX: usize = 200;

/// A failed member.
#[derive(Debug, Clone, Default)]
pub struct Failure {
    pub(super) name: Arc<str>,
    addr: String,
    age_ms: u64,
    reason: String,
    meta: Bytes,
    versions: [u8; 6],
    incarnation: u32,
    status_ltime: u64,
    is_crash: bool,
    is_suspect: bool,
}

#[derive(Debug)]
struct Removal {
    name: Arc<str>,
    ltime: u64,
    age_ms: u64,
}

/// One page of a report. A full page is followed by another.
#[derive(Debug)]
pub(super) struct Report {
    pub(super) uptime_ms: u64,
    removals: Vec<Removal>,
    pub(super) failures: Vec<Failure>,
}

wire! {
    struct Failure[10] { name, addr, age_ms, reason, meta, versions, incarnation, status_ltime, is_crash, is_suspect }
    struct Removal[3] { name, ltime, age_ms }
    struct Report { uptime_ms, removals: Most<REMOVALS_MAX>, failures: Most<PAGE_MAX> }
}

impl Failure {
    /// Describes a member that failed this long ago.
    pub fn new(name: &str, addr: SocketAddr, age: Duration, reason: &str) -> Self {
        Self {
            name: name.into(),
            addr: addr.to_string(),
            age_ms: milliseconds(age),
            reason: reason.chars().take(REASON_MAX).collect(),
            ..Self::default()
        }
    }

    /// Describes a failed member that was removed this long ago.
    pub fn removed(name: &str, age: Duration) -> Self {
        Self {
            name: name.into(),
            age_ms: milliseconds(age),
            ..Self::default()
        }
    }

    /// Adds the member's tags.
    #[must_use]
    pub fn with_tags(self, tags: &Tags) -> Self {
        Self {
            meta: tags::encode(tags).into(),
            ..self
        }
    }

    fn of(member: &Member, age: Duration, reason: &str, is_crash: bool) -> Self {
        Self {
            meta: member.meta.clone(),
            versions: member.versions.to_bytes(),
            incarnation: member.incarnation,
            status_ltime: member.status_ltime,
            is_crash,
            is_suspect: member.state == State::Suspect,
            ..Self::new(&member.name, member.addr, age, reason)
        }
    }

    fn find(cx: &Context, name: &str) -> Option<Self> {
        if let Some(it) = cx.inherited.get(name) {
            return Some(Self::of(
                &it.member,
                it.failed.age(cx.now),
                &it.reason,
                it.is_crash,
            ));
        }
        let entry = &cx.table[cx.table.find(name)?];
        let evidence = entry.evidence();
        // A death notice does not say how the member failed.
        let telling = evidence.iter().rfind(|it| {
            it.incarnation == entry.incarnation
                && (it.cause.is_proof()
                    || matches!(it.cause, Cause::Silent { .. } | Cause::Stopping))
        });
        let cause = &telling.or(evidence.last())?.cause;
        let reason = cause.sentence(&Telling {
            own: &cx.config.name,
            ..Telling::default()
        });
        Some(Self::of(
            &entry.view(),
            cx.now.since(entry.state_since()),
            &reason,
            cause.is_proof(),
        ))
    }

    pub(super) fn restore(&self, cx: &mut Context) {
        if !self.addr.is_empty() {
            self.inherit(cx, None);
        } else if !cx.is_listed(&self.name) {
            // Without a Lamport time, this overrides only what peers have read from their own disks.
            let at = Moment {
                learned: cx.now,
                earlier_by: Duration::from_millis(self.age_ms),
            };
            cx.inherited.remove(&self.name, 0, at);
        }
    }

    /// Lists the member, unless this node knows better.
    pub(super) fn inherit(&self, cx: &mut Context, source: Option<&Arc<str>>) {
        let Ok(addr) = self.addr.parse() else { return };
        let age = Duration::from_millis(self.age_ms);
        let is_valid = (1..=NAME_BYTES_MAX).contains(&self.name.len())
            && self.meta.len() <= META_BYTES_MAX
            && self.reason.chars().count() <= REASON_MAX;
        let is_known = cx.is_listed(&self.name)
            || cx
                .inherited
                .get(&self.name)
                .is_some_and(|it| it.source.is_some());
        let is_gone = age > cx.config.reconnect_timeout
            || cx.inherited.is_removed(&self.name, self.status_ltime);
        let is_news = is_valid && !is_known && !is_gone;
        if !is_news || cx.inherited.failures.len() >= FAILURES_MAX {
            return;
        }

        cx.inherited.insert(InheritedFailure {
            member: Member {
                name: Arc::clone(&self.name),
                addr,
                meta: Bytes::copy_from_slice(&self.meta),
                status: Status::Failed,
                state: if self.is_suspect {
                    State::Suspect
                } else {
                    State::Forgotten
                },
                state_since: Time::from_start(cx.now.since_start().saturating_sub(age)),
                incarnation: self.incarnation,
                status_ltime: self.status_ltime,
                versions: Versions::from_bytes(self.versions),
                route: None,
            },
            failed: Moment {
                learned: cx.now,
                earlier_by: age,
            },
            reason: self.reason.as_str().into(),
            is_crash: self.is_crash,
            source: source.cloned(),
        });
    }
}

impl Report {
    /// Returns the page that starts after this name.
    pub(super) fn after(cx: &Context, after: &str) -> Self {
        let suspects = cx
            .table
            .iter()
            .filter(|(_, entry)| entry.state == State::Suspect);
        let mut names: Vec<_> = shared_names(cx)
            .chain(suspects.map(|(_, entry)| &entry.name))
            .filter(|name| ***name > *after)
            .collect();
        names.sort_unstable();

        let removals = cx.inherited.removals.iter().filter(|_| after.is_empty());
        Self {
            uptime_ms: milliseconds(cx.now.since(cx.inherited.started)),
            removals: removals
                .map(|(name, (ltime, at))| Removal {
                    name: Arc::clone(name),
                    ltime: *ltime,
                    age_ms: milliseconds(at.age(cx.now)),
                })
                .collect(),
            failures: names
                .into_iter()
                .filter_map(|name| Failure::find(cx, name))
                .take(PAGE_MAX)
                .collect(),
        }
    }

    pub(super) fn merge(&self, cx: &mut Context, peer: &Arc<str>) {
        for Removal {
            name,
            ltime,
            age_ms,
        } in &self.removals
        {
            let is_back = cx.table.find(name).is_some_and(|id| cx.table[id].is_live());
            if !is_back && name.len() <= NAME_BYTES_MAX {
                let at = Moment {
                    learned: cx.now,
                    earlier_by: Duration::from_millis(*age_ms),
                };
                cx.inherited.remove(name, *ltime, at);
            }
        }
        for failure in &self.failures {
            failure.inherit(cx, Some(peer));
        }
    }
}

/// Hashes the failures that this node passes on. It is 0 if there are none.
pub(super) fn digest(cx: &Context) -> u64 {
    shared_names(cx)
        .map(|name| mix(gossip::digest(name.as_bytes())))
        .fold(0, u64::wrapping_add)
}

fn shared_names(cx: &Context) -> impl Iterator<Item = &Arc<str>> {
    let seen = cx.table.failed().iter().map(|id| &cx.table[*id]);
    let seen = seen.filter(|entry| {
        !entry.is_live() && !cx.inherited.is_removed(&entry.name, entry.status_ltime)
    });
    let inherited = cx
        .inherited
        .failures
        .iter()
        .filter(|(_, it)| it.source.is_some() && !it.is_suspect());
    seen.map(|entry| &entry.name)
        .chain(inherited.map(|(name, _)| name))
}
