//! The checks that no acknowledged write is lost, and the tally of all checks and requests.

use super::{
    agent::{Agent, PATIENCE, wait_for},
    workload::{COUNTER, DELETED, KEPT, ORDERED, PLAIN, SPACES},
};
use anyhow::{Context as _, Result, ensure};
use http::Method;
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Instant,
};

/// Maximum number of failures of one kind that are printed.
const PRINTED_MAX: u32 = 10;
/// Maximum percentage of requests of one kind that may fail. A busy machine causes some timeouts,
/// but a run in which many requests fail has not tested much.
const FAILED_PERCENT_MAX: u32 = 5;

/// The result of a visit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Receipt {
    /// All writes of the visitor with this name were acknowledged.
    Done(String),
    /// All writes were acknowledged, but some may exist only on the visitor's disk.
    Away,
    /// A visitor that was away has returned, so its writes are due.
    Returned(String),
    /// The visit has failed after an unknown number of writes.
    InDoubt,
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// The bounds for the counter.
    visits_due: u64,
    visits_begun: u64,
    /// The messages that each agent has had in each topic. They may be trimmed before they are due.
    seen: BTreeMap<(String, &'static str), BTreeSet<String>>,
    /// The keys whose deletion was acknowledged, with their space.
    deleted: BTreeSet<(&'static str, String)>,
}

impl Ledger {
    /// Checks that all agents have these visitors' writes, and then deletes the visitors' keys to
    /// keep the live state steady.
    pub(super) fn check(&mut self, receipts: Vec<Receipt>, agents: &[Agent], tally: &Tally) {
        let mut due = Vec::new();
        for receipt in receipts {
            self.visits_begun += u64::from(!matches!(receipt, Receipt::Returned(_)));
            if let Receipt::Done(name) | Receipt::Returned(name) = receipt {
                self.deleted
                    .extend(SPACES.map(|space| (space, format!("{DELETED}{name}"))));
                due.push(name);
            }
        }
        self.visits_due += due.len() as u64;
        // The checks share one deadline, so that a loss does not delay the run once for each agent.
        let deadline = Instant::now() + PATIENCE;
        let eventually = |what, check: &mut dyn FnMut() -> Result<()>| {
            tally.check(what, || {
                wait_for(deadline.saturating_duration_since(Instant::now()), check)
            });
        };
        for agent in agents {
            for (what, topic) in [
                ("messages arrive", PLAIN),
                ("ordered messages arrive", ORDERED),
            ] {
                eventually(what, &mut || self.has_messages(agent, topic, &due));
            }
            eventually("counter is exact", &mut || self.has_count(agent));
            for space in SPACES {
                eventually("keys arrive, and deleted keys stay deleted", &mut || {
                    self.has_keys(agent, space, &due)
                });
            }
        }
        for (space, name) in due
            .iter()
            .flat_map(|name| SPACES.map(|space| (space, name)))
        {
            let key = format!("{KEPT}{name}");
            if tally
                .request("delete", || {
                    agents[0].api(Method::DELETE, &format!("{space}/{key}"), "")
                })
                .is_some()
            {
                self.deleted.insert((space, key));
            }
        }
    }

    fn has_messages(&mut self, agent: &Agent, topic: &'static str, due: &[String]) -> Result<()> {
        let seen = self.seen.entry((agent.name.clone(), topic)).or_default();
        seen.extend(messages(agent, topic)?);
        let missing: Vec<_> = due.iter().filter(|name| !seen.contains(*name)).collect();
        ensure!(
            missing.is_empty(),
            "{} is missing the messages of {missing:?}",
            agent.name
        );
        Ok(())
    }

    fn has_count(&self, agent: &Agent) -> Result<()> {
        let count = agent.api(Method::GET, COUNTER, "")?["counter"]
            .as_u64()
            .context("not a counter")?;
        let expected = self.visits_due..=self.visits_begun;
        ensure!(
            expected.contains(&count),
            "{} has {count}, which is not in {expected:?}",
            agent.name
        );
        Ok(())
    }

    fn has_keys(&self, agent: &Agent, space: &'static str, due: &[String]) -> Result<()> {
        let keys = strings(
            &agent.api(Method::GET, &format!("{space}?prefix=soak/"), "")?,
            "/key",
        );
        let missing: Vec<_> = due
            .iter()
            .filter(|name| !keys.contains(&format!("{KEPT}{name}")))
            .collect();
        ensure!(
            missing.is_empty(),
            "{} is missing the keys of {missing:?} in {space}",
            agent.name
        );
        let back: Vec<_> = keys
            .into_iter()
            .filter(|key| self.deleted.contains(&(space, key.clone())))
            .collect();
        ensure!(
            back.is_empty(),
            "{} has the deleted keys {back:?} in {space}",
            agent.name
        );
        Ok(())
    }
}

/// Returns the payloads that an agent retains in a topic.
pub(super) fn messages(agent: &Agent, topic: &str) -> Result<BTreeSet<String>> {
    let mut payloads = BTreeSet::new();
    let mut cursor = "oldest".to_owned();
    loop {
        let page = agent.api(
            Method::GET,
            &format!("topics/{topic}/messages?from={cursor}&count=1000"),
            "",
        )?;
        if page["messages"].as_array().is_none_or(Vec::is_empty) {
            return Ok(payloads);
        }
        payloads.extend(strings(&page["messages"], "/payload/text"));
        page["cursor"]
            .as_str()
            .context("a page has no cursor")?
            .clone_into(&mut cursor);
    }
}

/// Returns the string at this JSON pointer in each item of a list.
fn strings(list: &Value, pointer: &str) -> BTreeSet<String> {
    let items = list.as_array().into_iter().flatten();
    items
        .filter_map(|item| Some(item.pointer(pointer)?.as_str()?.to_owned()))
        .collect()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    /// A single failure fails the run.
    Check,
    Request,
}

#[derive(Clone, Copy, Debug, Default)]
struct Count {
    attempts: u32,
    failures: u32,
}

/// The number of attempts and failures, by their description. A failure never ends the run.
#[derive(Debug, Default)]
pub(super) struct Tally(Mutex<BTreeMap<(Kind, &'static str), Count>>);

impl Tally {
    pub(super) fn check<T>(
        &self,
        what: &'static str,
        attempt: impl FnOnce() -> Result<T>,
    ) -> Option<T> {
        self.count(Kind::Check, what, attempt())
    }

    pub(super) fn request<T>(
        &self,
        what: &'static str,
        attempt: impl FnOnce() -> Result<T>,
    ) -> Option<T> {
        self.count(Kind::Request, what, attempt())
    }

    fn counts(&self) -> MutexGuard<'_, BTreeMap<(Kind, &'static str), Count>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn count<T>(&self, kind: Kind, what: &'static str, result: Result<T>) -> Option<T> {
        let mut counts = self.counts();
        let count = counts.entry((kind, what)).or_default();
        count.attempts += 1;
        if let Err(error) = &result {
            count.failures += 1;
            if count.failures <= PRINTED_MAX {
                println!(
                    "    FAILED ({what}): {}",
                    format!("{error:#}").trim().replace('\n', " ")
                );
            }
        }
        result.ok()
    }

    pub(super) fn has_passed(&self) -> bool {
        self.counts().iter().all(|((kind, _), count)| match kind {
            Kind::Check => count.failures == 0,
            Kind::Request => count.failures * 100 <= count.attempts * FAILED_PERCENT_MAX,
        })
    }

    pub(super) fn progress(&self) -> String {
        let counts = self.counts();
        let visits = counts
            .get(&(Kind::Request, "visit"))
            .map_or(0, |count| count.attempts);
        let failures: u32 = counts.values().map(|count| count.failures).sum();
        format!("{visits} visits, {failures} failures")
    }

    pub(super) fn report(&self) -> String {
        let mut text = format!("\n{:52} {:>9} {:>9}\n", "", "attempts", "failures");
        for ((kind, what), Count { attempts, failures }) in &*self.counts() {
            let label = format!(
                "{}: {what}",
                if *kind == Kind::Check {
                    "check"
                } else {
                    "request"
                }
            );
            _ = writeln!(text, "{label:52} {attempts:9} {failures:9}");
        }
        text + if self.has_passed() {
            "\nPASSED\n"
        } else {
            "\nFAILED\n"
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::anyhow;

    #[test]
    fn a_run_tolerates_a_few_failed_requests_but_no_failed_check() {
        let tally = Tally::default();
        for attempt in 0..100 {
            tally.request("visit", || {
                if attempt == 0 {
                    Err(anyhow!("timeout"))
                } else {
                    Ok(())
                }
            });
            tally.check("backup succeeds", || Ok(()));
        }
        assert!(tally.has_passed());
        tally.check("backup succeeds", || Err::<(), _>(anyhow!("cut off")));
        assert!(!tally.has_passed());
    }
}
