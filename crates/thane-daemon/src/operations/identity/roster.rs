//! The roster: every member that has been admitted and not removed, however long it has been away.
//!
//! The member list forgets absent members, but closing their join token must not shut them out.
//! Agents therefore keep the roster on disk, and copy it from each other so that it outlives any
//! one of them.

mod exchange;
mod file;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use thane::access::{Record, Snapshot};
use thane::identity::{Admitted, Bans, Grant, IdentityReport, PublicKey, Standing};
use thane::sync::lock;
use thane::{CollectExt, Node, Status};
use thane_term::local_time::unix_ms;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::warn;

/// Maximum number of members. Copies from other agents fill only half of that, so they cannot
/// displace a listed member.
const MEMBERS_MAX: usize = 1 << 19;
/// Maximum number of hours for which a short-lived member is remembered, not counting the hour in
/// which it was last seen.
const HOURS_MAX: u64 = 24;
/// The pause between two updates is one second, plus this much for each listed member.
const PAUSE_PER_MEMBER: Duration = Duration::from_millis(5);

#[derive(Debug, Clone, PartialEq, Eq)]
struct Entry {
    member: Admitted,
    /// When the member was last seen alive, in hours since 1970.
    seen_hour: u64,
}

/// A shared handle to the roster.
#[derive(Debug, Clone, Default)]
pub(crate) struct Roster(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    members: BTreeMap<PublicKey, Entry>,
    /// The key of each valid member in the member list.
    listed: BTreeMap<String, PublicKey>,
    short_lived_tokens: BTreeSet<PublicKey>,
    is_unsaved: bool,
}

impl Roster {
    /// Returns the members that the report does not have. The roster's own copy of the member list
    /// lags behind, so it would hide a member that has just been reaped.
    pub(crate) fn unlisted(&self, report: &IdentityReport) -> Vec<Admitted> {
        let names = listed(report)
            .into_iter()
            .map(|(member, _)| member.name)
            .collect_set();
        let state = lock(&self.0);
        let members = state.members.values().map(|entry| &entry.member);
        members
            .filter(|member| !names.contains(&member.name))
            .cloned()
            .collect()
    }

    /// Returns the members that are not short-lived.
    pub(crate) fn lasting(&self) -> Vec<Admitted> {
        lock(&self.0).lasting(..).cloned().collect()
    }

    /// Adds the members that another agent or a backup has.
    pub(crate) fn import(&self, members: Vec<Admitted>, known: &Snapshot) {
        let bans = Bans::of(known.records());
        let lasting_tokens = tokens(known.records(), |grant| !grant.is_short_lived());
        let mut state = lock(&self.0);
        for member in members {
            let is_new = !state.members.contains_key(&member.key)
                && !state.listed.contains_key(&member.name);
            let is_valid = lasting_tokens.contains(&member.token) && !bans.exclude(&member);
            if is_new && is_valid && state.members.len() < MEMBERS_MAX / 2 {
                state.members.insert(
                    member.key,
                    Entry {
                        member,
                        seen_hour: hour(),
                    },
                );
                state.is_unsaved = true;
            }
        }
    }

    /// Reads the roster from the data directory, and returns the task that keeps it current.
    pub(crate) fn open(&self, node: Node, directory: PathBuf) -> impl Future<Output = ()> + use<> {
        let entries = file::read(&directory).unwrap_or_else(|error| {
            warn!(target: "agent", "cannot read the admitted members in {}: {error}; copying them from other agents", directory.display());
            Vec::new()
        });
        lock(&self.0).members = entries
            .into_iter()
            .map(|entry| (entry.member.key, entry))
            .collect_map();
        let roster = self.clone();
        async move {
            tokio::select! {
                _stopped = roster.follow(&node, directory) => {}
                () = roster.serve(&node) => {}
                _stopped = roster.copy_regularly(&node) => {}
            }
        }
    }

    async fn follow(&self, node: &Node, directory: PathBuf) -> Option<()> {
        let identities = node.identities()?;
        let access = node.access()?;
        let mut applied = None;
        let mut has_failed = false;
        loop {
            let report = identities.report().await.ok()?;
            let known = access.snapshot();
            if applied
                .as_ref()
                .is_none_or(|applied| !Arc::ptr_eq(applied, &known))
            {
                lock(&self.0).apply(known.records());
                applied = Some(known);
            }
            let unsaved = lock(&self.0).update(listed(&report), hour());
            if let Some(entries) = unsaved {
                let target = directory.clone();
                let written = spawn_blocking(move || file::write(&target, &entries))
                    .await
                    .ok()?;
                if let Err(error) = &written {
                    lock(&self.0).is_unsaved = true;
                    if !has_failed {
                        warn!(target: "agent", "cannot save the admitted members in {}: {error}", directory.display());
                    }
                }
                has_failed = written.is_err();
            }
            sleep(Duration::from_secs(1) + PAUSE_PER_MEMBER * report.members.len() as u32).await;
        }
    }
}

impl State {
    fn lasting(
        &self,
        keys: impl std::ops::RangeBounds<PublicKey>,
    ) -> impl Iterator<Item = &Admitted> {
        let members = self.members.range(keys).map(|(_, entry)| &entry.member);
        members.filter(|member| !self.short_lived_tokens.contains(&member.token))
    }

    /// Applies the operator's records.
    fn apply(&mut self, records: &[Record]) {
        self.short_lived_tokens = tokens(records, Grant::is_short_lived);
        let bans = Bans::of(records);
        let before = self.members.len();
        self.members.retain(|_, entry| !bans.exclude(&entry.member));
        self.is_unsaved |= self.members.len() < before;
    }

    /// Applies the member list. Returns all entries if they need to be saved.
    fn update(&mut self, listed: Vec<(Admitted, Status)>, hour: u64) -> Option<Vec<Entry>> {
        self.listed = listed
            .iter()
            .map(|(member, _)| (member.name.clone(), member.key))
            .collect_map();
        let before = self.members.len();
        self.members.retain(|key, Entry { member, seen_hour }| {
            match self.listed.get(&member.name) {
                Some(current) => current == key,
                None => {
                    !self.short_lived_tokens.contains(&member.token)
                        || hour.saturating_sub(*seen_hour) <= HOURS_MAX
                }
            }
        });
        self.is_unsaved |= self.members.len() < before;
        for (member, status) in listed {
            let is_outdated = |entry: &Entry| {
                entry.member != member || status == Status::Alive && entry.seen_hour != hour
            };
            if self
                .members
                .get(&member.key)
                .map_or(self.members.len() < MEMBERS_MAX, is_outdated)
            {
                self.members.insert(
                    member.key,
                    Entry {
                        member,
                        seen_hour: hour,
                    },
                );
                self.is_unsaved = true;
            }
        }
        std::mem::take(&mut self.is_unsaved).then(|| self.members.values().cloned().collect())
    }
}

fn listed(report: &IdentityReport) -> Vec<(Admitted, Status)> {
    let valid = report
        .members
        .iter()
        .filter_map(|member| match member.standing {
            Standing::Valid { key, token, .. } => Some((
                Admitted::new(member.name.to_string(), key, token),
                member.status,
            )),
            _ => None,
        });
    valid.collect()
}

fn tokens(records: &[Record], is_wanted: fn(&Grant) -> bool) -> BTreeSet<PublicKey> {
    let wanted = records
        .iter()
        .filter(|record| Grant::of(record).as_ref().is_some_and(is_wanted));
    wanted
        .filter_map(|record| record.id()[..].try_into().ok())
        .collect_set()
}

fn hour() -> u64 {
    unix_ms() / 3_600_000
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use thane::access::OperatorKey;
    use thane::identity::Role;

    use super::*;

    #[test]
    fn only_a_ban_a_new_key_or_a_short_lived_token_removes_a_member() {
        let operator = OperatorKey::generate().unwrap();
        let now = SystemTime::now();
        let [laptops, jobs] = [false, true].map(|is_short_lived| {
            operator
                .join_token(
                    &Grant::new("*", Role::Member)
                        .unwrap()
                        .short_lived(is_short_lived),
                    now,
                )
                .unwrap()
        });
        let known = Snapshot::new(
            vec![operator.public_key()],
            vec![laptops.record().clone(), jobs.record().clone()],
        );
        let member = |name: &str, key, token| Admitted::new(name.to_owned(), [key; 32], token);
        let members = [
            ("away", 1, &laptops),
            ("stolen", 2, &laptops),
            ("wiped", 3, &laptops),
            ("job", 4, &jobs),
        ];
        let members = members.map(|(name, key, token)| member(name, key, token.id()));
        let keys = |saved: Option<Vec<Entry>>| {
            saved
                .unwrap()
                .iter()
                .map(|it| it.member.key[0])
                .collect::<Vec<_>>()
        };

        let roster = Roster::default();
        let mut state = lock(&roster.0);
        state.apply(known.records());
        assert_eq!(
            keys(state.update(members.clone().map(|it| (it, Status::Alive)).into(), 0)),
            [1, 2, 3, 4]
        );
        assert_eq!(state.update(Vec::new(), HOURS_MAX), None);
        assert_eq!(keys(state.update(Vec::new(), 10 * 365 * 24)), [1, 2, 3]);

        let ban = operator
            .revoke_member(&known, &[2; 32], "stolen", now)
            .unwrap();
        let known = Snapshot::new(Vec::new(), [known.records(), &[ban]].concat());
        state.apply(known.records());
        assert_eq!(
            keys(state.update(vec![(member("wiped", 5, laptops.id()), Status::Alive)], 0)),
            [1, 5]
        );
        drop(state);
        roster.import(members.to_vec(), &known);
        assert_eq!(
            roster.lasting(),
            [
                member("away", 1, laptops.id()),
                member("wiped", 5, laptops.id())
            ]
        );
    }
}
