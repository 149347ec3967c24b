//! Alias checks, which mirror the health of another service of this member.
//!
//! An alias has the worst state among the checks of its target and of the node. Aliases among those
//! checks are traced back to the checks that they mirror, so that services that alias each other
//! cannot keep a failure alive after its cause is gone.
//!
//! A change evaluates only the aliases that it can affect, each of them once.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use thane::SortExt;
use thane::services::{Check, Health, RecordId};

use super::draft::Draft;
use super::entry::Entry;
use crate::checks::shortened;

/// The node's checks are stored under an empty service ID.
const NODE: &str = "";
const NO_CHECKS: &str = "No checks found.";
const ALL_PASSING: &str = "All checks passing.";

/// The alias checks of this member, as pairs of target service and check ID.
#[derive(Debug, Default)]
pub(super) struct Aliases(BTreeSet<(String, String)>);

impl Aliases {
    pub(super) fn add(&mut self, entry: &Entry) {
        self.0.extend(
            entry
                .aliases()
                .map(|(check, target)| (target.to_owned(), check.to_owned())),
        );
    }

    pub(super) fn remove(&mut self, entry: &Entry) {
        for (check, target) in entry.aliases() {
            self.0.remove(&(target.to_owned(), check.to_owned()));
        }
    }

    /// Returns the aliases that depend directly on a service's checks. Every alias depends on the
    /// node's checks.
    fn depending_on<'a>(&'a self, service: &'a str) -> impl Iterator<Item = &'a str> {
        let from_service = self.0.range((service.to_owned(), String::new())..);
        from_service
            .take_while(move |(target, _)| service == NODE || target == service)
            .map(|(_, check)| &**check)
    }
}

/// An alias that must be evaluated again.
#[derive(Debug)]
pub(super) struct Stale {
    /// The service that the alias belongs to.
    home: String,
    target: String,
}

/// The state and output that an alias reports.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Verdict {
    health: Health,
    output: String,
}

impl Verdict {
    /// Returns the verdict for the worst of these checks.
    fn of<'a>(entry: &Entry, checks: impl Iterator<Item = &'a Check>) -> Self {
        let Some(check) = checks.min_by_key(|check| Reverse(check.health)) else {
            return Self {
                health: Health::Passing,
                output: NO_CHECKS.to_owned(),
            };
        };
        let output = match check.health {
            _ if entry.alias_target(&check.id).is_some() => check.output.clone(),
            Health::Passing => ALL_PASSING.to_owned(),
            _ => shortened(format!(
                "Aliased check {:?} failing: {}",
                check.name, check.output
            )),
        };
        Self {
            health: check.health,
            output,
        }
    }

    /// Sorts the worst verdict first.
    fn rank(&self) -> Reverse<(Health, bool)> {
        Reverse((self.health, self.output != NO_CHECKS))
    }
}

impl Draft<'_> {
    /// Updates the aliases that this change affects.
    pub(super) fn follow_aliases(&mut self) {
        let stale = self.stale_aliases();
        if stale.is_empty() {
            return;
        }
        let verdicts = self.verdicts(&stale);
        for (check, Stale { target, .. }) in &stale {
            let relevant = [target, NODE]
                .into_iter()
                .filter_map(|service| verdicts.get(service));
            if let Some(Verdict { health, output }) = relevant.min_by_key(|verdict| verdict.rank())
            {
                self.set_result(check, *health, output.clone());
            }
        }
    }

    /// Finds the aliases that are new, or that depend directly or through other aliases on
    /// something that has changed.
    pub(super) fn stale_aliases(&self) -> BTreeMap<String, Stale> {
        let mut pending = Vec::new();
        let mut visited = BTreeSet::new();
        let known = &self.state.aliases;
        for (id, after) in self.entries.iter().filter(|(id, _)| id.node.is_empty()) {
            let aliases = || {
                after
                    .iter()
                    .flat_map(Entry::aliases)
                    .map(|(check, _)| check)
            };
            if aliases().next().is_none() && known.depending_on(&id.service).next().is_none() {
                continue;
            }
            let before = self.state.entries.get(id).map(|entry| inputs(entry));
            if before != after.as_ref().map(inputs) {
                visited.insert(id.service.clone());
                pending.extend(aliases().chain(known.depending_on(&id.service)));
            }
        }
        let mut stale = BTreeMap::new();
        let mut pending: Vec<_> = pending.into_iter().map(str::to_owned).collect();
        while let Some(check) = pending.pop() {
            let Some(home) = self.home(&check) else {
                continue;
            };
            let Some(target) = self
                .entry(&home)
                .and_then(|entry| entry.alias_target(&check))
            else {
                continue;
            };
            if visited.insert(home.service.clone()) {
                pending.extend(known.depending_on(&home.service).map(str::to_owned));
            }
            stale.insert(
                check,
                Stale {
                    home: home.service,
                    target: target.to_owned(),
                },
            );
        }
        stale
    }

    /// Computes the verdict for the node and for every target of a stale alias.
    fn verdicts<'a>(&self, stale: &'a BTreeMap<String, Stale>) -> BTreeMap<&'a str, Verdict> {
        let mut followers = BTreeMap::from([(NODE, Vec::new())]);
        for Stale { home, target } in stale.values() {
            followers.entry(target).or_default().push(&**home);
        }
        let mut causes: Vec<_> = followers
            .keys()
            .filter_map(|service| Some((*service, self.own_verdict(service, stale)?)))
            .collect();
        // Propagate the worst verdicts first, so that the first verdict to reach a service is
        // final.
        causes.sort_indirect_by_key(|(_, verdict)| verdict.rank());
        let mut verdicts = BTreeMap::new();
        for (origin, verdict) in causes {
            let mut reached = vec![origin];
            while let Some(service) = reached.pop() {
                if let Some(homes) = followers.remove(service) {
                    verdicts.insert(service, verdict.clone());
                    reached.extend(homes);
                }
            }
        }
        verdicts
    }

    /// Returns a service's verdict, ignoring its stale aliases. Its other aliases are up to date,
    /// so their targets need not be visited.
    fn own_verdict(&self, service: &str, stale: &BTreeMap<String, Stale>) -> Option<Verdict> {
        match self.entry(&RecordId::service(service)) {
            Some(entry) => Some(Verdict::of(
                entry,
                entry
                    .checks()
                    .iter()
                    .filter(|check| !stale.contains_key(&check.id)),
            )),
            None if service == NODE => None,
            None => {
                let output = format!("Service {service} could not be found on this node");
                Some(Verdict {
                    health: Health::Critical,
                    output,
                })
            }
        }
    }
}

/// Everything about an entry that aliases depend on: the verdict on its ordinary checks, and its
/// own aliases with their states.
fn inputs(entry: &Entry) -> (Verdict, Vec<(&str, &Check)>) {
    let ordinary = entry
        .checks()
        .iter()
        .filter(|check| entry.alias_target(&check.id).is_none());
    let aliases = entry
        .aliases()
        .filter_map(|(check, target)| Some((target, entry.check(check)?)));
    (Verdict::of(entry, ordinary), aliases.collect())
}
