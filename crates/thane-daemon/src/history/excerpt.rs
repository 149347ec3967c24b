//! Selects the entries that a request asks for, and that its reader may see.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use thane::CollectExt;
use thane::access::Principal;
use thane_wire::rpc::{History, ReadHistory};

use super::entry::{Entry, Kind, State, Subject};
use super::gaps::Gaps;
use super::journal::{Journal, MINUTE};
use super::lines::{group, separate_problems};
use super::sentences::describe;

/// The entries that a request selects.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Excerpt {
    pub(super) agent: String,
    pub(super) now: u64,
    begins: u64,
    is_persistent: bool,
    pub(super) entries: Vec<Entry>,
    /// The instances that the request names by their ID.
    #[serde(default)]
    pub(crate) instances: BTreeSet<Subject>,
}

impl Journal {
    pub(crate) fn excerpt(&self, agent: &str, request: &ReadHistory, now: u64) -> Excerpt {
        let since = now.saturating_sub(request.since_ms);
        let recent = self.entries.values().filter(|it| {
            // An end in the future comes from a wrong clock.
            let end = if it.until > now + MINUTE {
                it.at
            } else {
                it.until
            };
            it.state == State::Open || end >= since
        });
        let mut entries: Vec<_> = recent.cloned().collect();
        let instances = self
            .subjects()
            .filter(|it| it.has_id(&request.about))
            .cloned()
            .collect_set();
        entries.retain_mut(|entry| entry.narrow_to(&request.about, &instances));
        Excerpt {
            agent: agent.to_owned(),
            now,
            begins: self.begins,
            is_persistent: self.is_persistent,
            entries,
            instances,
        }
    }
}

impl Excerpt {
    pub(crate) fn into_history(mut self, request: &ReadHistory, reader: &Principal) -> History {
        reader.take_hidden();
        self.instances.retain(|it| it.is_readable_by(reader));
        self.entries.retain_mut(|entry| {
            let is_wanted = request.all || !entry.is_minor(&self.agent);
            if entry.kind == Kind::Unknown || !is_wanted {
                return false;
            }
            let is_readable = entry.redact(reader);
            is_readable && entry.narrow_to(&request.about, &self.instances)
        });
        self.entries.sort_by_key(|entry| entry.at);

        let gaps = Gaps::among(&self.entries);
        let lines = if request.all {
            self.entries.iter().map(|entry| vec![entry]).collect()
        } else if request.about.is_empty() {
            group(&self.entries, &gaps)
        } else {
            separate_problems(group(&self.entries, &gaps))
        };
        History {
            entries: lines.iter().map(|line| describe(line, &gaps)).collect(),
            agent: self.agent,
            now: self.now,
            begins: self.begins,
            is_persistent: self.is_persistent,
            is_filtered: reader.take_hidden(),
        }
    }
}

impl Entry {
    /// Keeps what concerns a member, a service or an instance, which includes the gaps in this agent's
    /// knowledge.
    fn narrow_to(&mut self, name: &str, instances: &BTreeSet<Subject>) -> bool {
        let is_host_of = |instance: &Subject| {
            self.affects.contains(&instance.service)
                && self.subjects.iter().any(|it| it.member == instance.member)
        };
        if name.is_empty() || self.is_gap() {
            return true;
        }
        if self.affects(name) || instances.iter().any(is_host_of) {
            return true;
        }
        self.narrow(|it| it.is_named(name) || instances.contains(it))
    }

    fn is_minor(&self, agent: &str) -> bool {
        match self.kind {
            Kind::Started | Kind::Suspected | Kind::Updated | Kind::Forgotten => true,
            // These became a failure, or a period in which this agent was down.
            Kind::Unreachable => self.state == State::Removed && self.count == 1,
            Kind::Left => self.subjects == [Subject::member(agent)],
            Kind::Leader | Kind::Voters => self.cause.is_empty(),
            _ => false,
        }
    }
}
