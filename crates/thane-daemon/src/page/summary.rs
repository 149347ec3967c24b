//! The state that has no history: findings, voters, topics and the store. It is computed once for
//! all pages, and only while one is open.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::Serialize;
use thane::kv::Status;
use thane::sync::lock;
use thane::task::boxed;
use thane::voters::quorum::Outlook;
use thane::{CollectExt, Freshness};
use thane_api::doctor::FindingEntry;
use thane_term::format::json_line;

use thane_wire::rpc::{OrderVoter, Topic};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::Page;

/// The interval between summaries: normally, and while members are changing.
const PERIOD: Duration = Duration::from_secs(5);
const PERIOD_WHILE_CHANGING: Duration = Duration::from_secs(1);
/// Maximum number of topics that a page receives.
const TOPICS_MAX: usize = 1000;

/// A source's summary. A field is `None` if the source does not use that feature.
#[derive(Debug, Default)]
pub(crate) struct Summary {
    pub(crate) findings: Vec<FindingEntry>,
    pub(crate) voters: Vec<OrderVoter>,
    pub(crate) topics: Option<Vec<Topic>>,
    pub(crate) store: Option<(Status, Freshness)>,
    pub(crate) consistent_keys: Option<u64>,
    pub(crate) catalog: Option<Freshness>,
    pub(crate) compared: Option<Compared>,
    /// When a simulation or recording ended, as Unix time in milliseconds. The page's clock stops
    /// there.
    pub(crate) until: Option<u64>,
}

/// The last comparison of the member list with another member's.
#[derive(Debug, Serialize)]
pub(crate) struct Compared {
    pub(crate) with: String,
    pub(crate) at: u64,
    /// Whether the lists were identical.
    pub(crate) same: bool,
}

/// The status of the voters, without the values that change constantly.
#[derive(Debug, Serialize)]
struct OrderEntry<'a> {
    works: bool,
    /// Whether enough voters are available to elect a leader.
    has_quorum: bool,
    /// The number of additional voter failures that can be tolerated.
    may_fail: usize,
    voters: Vec<VoterEntry<'a>>,
}

#[derive(Debug, Serialize)]
struct VoterEntry<'a> {
    group: u64,
    member: &'a str,
    state: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    behind: Option<u64>,
    /// The voter's disk write latency, in tenths of a millisecond.
    write_100us: u64,
    #[serde(skip_serializing_if = "str::is_empty")]
    problem: &'a str,
}

impl<'a> OrderEntry<'a> {
    fn of(voters: &'a [OrderVoter]) -> Self {
        let Outlook {
            works,
            may_fail,
            there,
            needed,
            ..
        } = Outlook::of(voters);
        let entry = |voter: &'a OrderVoter| VoterEntry {
            group: voter.group,
            member: &voter.member,
            state: &voter.state,
            behind: u64::try_from(voter.behind).ok(),
            write_100us: voter.sync.div_ceil(100),
            problem: &voter.problem,
        };
        Self {
            works,
            has_quorum: there >= needed,
            may_fail,
            voters: voters.iter().map(entry).collect(),
        }
    }
}

#[derive(Debug, Serialize)]
struct StoreEntry {
    keys: u64,
    bytes: u64,
    conflicts: u64,
    to_come: u64,
    /// How many seconds the store has differed from other members' copies.
    differs: u64,
    kept: bool,
    #[serde(flatten)]
    freshness: FreshnessEntry,
}

impl From<&(Status, Freshness)> for StoreEntry {
    fn from((status, freshness): &(Status, Freshness)) -> Self {
        let Status {
            keys,
            bytes,
            conflicts,
            to_come,
            differs,
            is_kept: kept,
            ..
        } = *status;
        Self {
            keys,
            bytes,
            conflicts,
            to_come,
            differs,
            kept,
            freshness: (*freshness).into(),
        }
    }
}

#[derive(Debug, Serialize)]
struct FreshnessEntry {
    freshness: &'static str,
    /// For how many seconds the replica has been stale.
    age_s: u64,
}

impl From<Freshness> for FreshnessEntry {
    fn from(freshness: Freshness) -> Self {
        Self {
            freshness: freshness.name(),
            age_s: freshness.age().as_secs(),
        }
    }
}

#[derive(Debug, Serialize)]
struct TopicEntry<'a> {
    name: &'a str,
    order: &'a str,
    messages: u64,
    bytes: u64,
    /// How many seconds the topic has differed from other members' copies.
    differs: u64,
}

/// A summary split into parts, each encoded as JSON.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Parts {
    whole: BTreeMap<&'static str, String>,
    topics: BTreeMap<String, String>,
}

fn json(value: &impl Serialize) -> String {
    json_line(value).unwrap_or_else(|_unwritable| "null".to_owned())
}

impl Summary {
    fn parts(&self) -> Parts {
        let Self {
            findings,
            voters,
            topics,
            store,
            consistent_keys,
            catalog,
            compared,
            until,
        } = self;
        let order = (!voters.is_empty()).then(|| OrderEntry::of(voters));
        let store = store.as_ref().map(StoreEntry::from);
        let whole = BTreeMap::from([
            ("findings", json(findings)),
            ("order", json(&order)),
            ("store", json(&store)),
            ("consistent_keys", json(consistent_keys)),
            ("catalog", json(&catalog.map(FreshnessEntry::from))),
            ("compared", json(compared)),
            ("until", json(until)),
        ]);
        let entry = |Topic {
                         name,
                         settings,
                         messages,
                         bytes,
                         differs,
                         ..
                     }: &Topic| {
            let order = settings.get("order").map_or("causal", String::as_str);
            let entry = TopicEntry {
                name,
                order,
                messages: *messages,
                bytes: *bytes,
                differs: *differs,
            };
            (name.clone(), json(&entry))
        };
        let topics = topics
            .iter()
            .flatten()
            .take(TOPICS_MAX)
            .map(entry)
            .collect_map();
        Parts { whole, topics }
    }
}

impl Parts {
    /// Appends the parts that differ from `before` as fields of `object`, which must be a nonempty
    /// JSON object.
    pub(super) fn add_to(&self, object: &mut String, before: &Self) {
        let mut fields: Vec<(&str, String)> = Vec::new();
        for (name, part) in self
            .whole
            .iter()
            .filter(|(name, part)| before.whole.get(*name) != Some(*part))
        {
            fields.push((name, part.clone()));
        }
        let changed = self
            .topics
            .iter()
            .filter(|(name, topic)| before.topics.get(*name) != Some(*topic));
        let changed = changed.map(|(_, topic)| topic.clone());
        let gone = before
            .topics
            .keys()
            .filter(|name| !self.topics.contains_key(*name));
        let gone = gone.map(|name| format!("{{\"name\":{},\"gone\":true}}", json(name)));
        let topics: Vec<_> = changed.chain(gone).collect();
        if !topics.is_empty() {
            fields.push(("topics", format!("[{}]", topics.join(","))));
        }
        object.pop();
        for (name, part) in fields {
            object.extend([",\"", name, "\":", &part]);
        }
        object.push('}');
    }
}

/// The latest summary. A task keeps it up to date while there are viewers.
#[derive(Debug, Default)]
pub(super) struct Summaries {
    latest: watch::Sender<Option<Arc<Parts>>>,
    is_running: Mutex<bool>,
}

impl Page {
    /// Subscribes to the summary, which is `None` until the first one has been computed.
    pub(super) fn watch_summaries(&self) -> watch::Receiver<Option<Arc<Parts>>> {
        let Summaries {
            latest, is_running, ..
        } = &self.0.summaries;
        let mut is_running = lock(is_running);
        let receiver = latest.subscribe();
        if !std::mem::replace(&mut *is_running, true) {
            latest.send_replace(None);
            tokio::spawn(boxed(self.clone().keep_summaries()));
        }
        receiver
    }

    async fn keep_summaries(self) {
        let Summaries {
            latest, is_running, ..
        } = &self.0.summaries;
        let mut changes = self.source().log().subscribe();
        loop {
            let begun = Instant::now();
            self.locate().await;
            changes.mark_unchanged();
            let summary = self.source().summary().await;

            let parts = summary.parts();
            latest.send_if_modified(|known| {
                let is_new = known.as_deref() != Some(&parts);
                if is_new {
                    *known = Some(Arc::new(parts));
                }
                is_new
            });
            sleep_until(begun + PERIOD_WHILE_CHANGING).await;
            // Continue on the next change, or after the full period.
            _ = timeout_at(begun + PERIOD, changes.changed()).await;
            let mut is_running = lock(is_running);
            if latest.receiver_count() == 0 {
                *is_running = false;
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts(findings: &str, topics: &[(&str, &str)]) -> Parts {
        let topics = topics
            .iter()
            .map(|(name, topic)| ((*name).to_owned(), (*topic).to_owned()))
            .collect();
        Parts {
            whole: BTreeMap::from([("findings", findings.to_owned())]),
            topics,
        }
    }

    #[test]
    fn only_changed_parts_are_sent() {
        let before = parts("[]", &[("a", "1"), ("b", "2"), ("c", "3")]);
        let now = parts("[]", &[("a", "1"), ("b", "4")]);
        for (before, object) in [
            (&now, r#"{"now":5}"#),
            (
                &before,
                r#"{"now":5,"topics":[4,{"name":"c","gone":true}]}"#,
            ),
            (
                &Parts::default(),
                r#"{"now":5,"findings":[],"topics":[1,4]}"#,
            ),
        ] {
            let mut text = r#"{"now":5}"#.to_owned();
            now.add_to(&mut text, before);
            assert_eq!(text, object);
        }
    }
}
