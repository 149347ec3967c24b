//! Queries other agents for facts that only they know: their `-http-kv` and `-identity`
//! settings, and the usage of the consistent keys.
//!
//! A tag could spread these settings to every member, but tags belong to the user. A survey is sent
//! only for a diagnosis, to read the clocks or to close a join token. Serf members never receive it.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use thane::access::Enforcement;
use thane::calls::SURVEY_SERVICE;
use thane::identity::{Identities, IdentityReport, PublicKey, Standing};
use thane::sync::lock;
use thane::task::boxed;
use thane::{CollectExt, Freshness, Node, State, Status};
use thane_api::key_space::KeySpace;
use thane_order::internal::has_obsolete_log;
use thane_term::local_time::unix_ms;

use super::AskForKeys;
use super::refused::RefusedHost;
use crate::operations::Agent;
use crate::replicas::{ConsistentUsage, voter_names};

/// Maximum number of members in one survey. Each takes one of the node's connections for a few
/// seconds, and Raft needs some too.
pub(crate) const SURVEYED_MAX: usize = 32;
/// With the `wan` profile, a survey asks this many members at a time. More handshakes would fill a slow
/// line for so long that the voters would seem to be gone.
const WIDE_AREA_BATCH: usize = 4;
/// Maximum number of members that have left, and of publishers, in one response, so that the
/// response fits in a call.
const FORMER_MAX: usize = 1024;
/// Maximum time that a paused member can delay a diagnosis.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum age of the survey that the web UI uses for its findings.
const AGE_MAX: Duration = Duration::from_secs(30);

/// One agent's response. Unknown fields are ignored, so that later releases can add more.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Response {
    version: String,
    /// `None` if the agent does not serve `/v1/kv`.
    http_kv: Option<String>,
    /// `None` unless the agent has a current replica.
    consistent: Option<ConsistentUsage>,
    is_identity_optional: bool,
    has_obsolete_log: bool,
    /// The trusted operator keys, separated by spaces.
    operator_keys: String,
    /// The agent's wall clock, in milliseconds since 1970.
    clock_ms: Option<u64>,
    /// The members that joined with the token in the request.
    #[serde(flatten)]
    absent: Absent,
    refused_hosts: Vec<RefusedHost>,
}

/// The names and keys of one join token's members that are not running.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Absent {
    pub(crate) failed_members: BTreeSet<(String, PublicKey)>,
    pub(crate) left_members: BTreeSet<(String, PublicKey)>,
    /// The identities that signed messages depend on, whatever has become of their members.
    pub(crate) publishers: BTreeSet<(String, PublicKey)>,
}

/// The combined responses of other agents.
#[derive(Debug, Clone, Default)]
pub(super) struct Survey {
    pub(super) versions: BTreeMap<String, String>,
    /// How far each member's wall clock is ahead of this agent's, in milliseconds.
    pub(super) clocks: BTreeMap<String, i64>,
    /// The `-http-kv` setting of each member that serves `/v1/kv`.
    pub(super) http_kv: BTreeMap<String, String>,
    /// The usage that the most advanced replica reported.
    pub(super) consistent: Option<ConsistentUsage>,
    /// The number of live members that were not queried or did not respond.
    pub(super) skipped: usize,
    /// The number of members that responded, but select no key space.
    pub(super) unset: usize,
    /// The members that are known to have `identity = "optional"`.
    pub(super) identity_optional: Vec<String>,
    /// The members with a Raft log from before a recovery, including this one.
    pub(super) obsolete_logs: BTreeSet<String>,
    /// The operator keys that each member trusts.
    pub(super) operator_keys: BTreeMap<String, String>,
    /// The hosts that the other agents have recently refused.
    pub(super) refused_hosts: Vec<RefusedHost>,
}

/// The latest survey, and when it was started.
#[derive(Debug, Clone, Default)]
pub(super) struct Surveys(Arc<Mutex<(Option<Instant>, Survey)>>);

impl Surveys {
    /// Returns a new survey, or the latest one if the caller cannot wait.
    pub(super) async fn get(&self, agent: &Agent, ask: AskForKeys) -> Survey {
        let node = &agent.node;
        // Without voters, every working agent serves the store.
        let has_voters = matches!(node.authority().await, Ok(Some(_)));
        let may_have_acls = node
            .acl_enforcement()
            .await
            .into_values()
            .any(|it| it != Enforcement::Open);
        let is_guarded = may_have_acls || node.identities().is_some();
        if !has_voters && agent.served_space() != Some(KeySpace::Consistent) && !is_guarded {
            let Survey {
                versions, clocks, ..
            } = if ask == AskForKeys::Now {
                Survey::take(node).await
            } else {
                Survey::default()
            };
            return Survey {
                versions,
                clocks,
                ..Survey::default()
            };
        }
        if ask == AskForKeys::Now {
            return Survey::take(node).await;
        }
        let (started, survey) = &mut *self.lock();
        if started.is_none_or(|started| started.elapsed() >= AGE_MAX) {
            *started = Some(Instant::now());
            let node = node.clone();
            let surveys = self.clone();
            tokio::spawn(boxed(async move {
                let survey = Survey::take(&node).await;
                surveys.lock().1 = survey;
            }));
        }
        survey.clone()
    }

    fn lock(&self) -> MutexGuard<'_, (Option<Instant>, Survey)> {
        lock(&self.0)
    }
}

impl Survey {
    pub(super) async fn take(node: &Node) -> Self {
        let voters = voter_names(node).await;
        let others = live_peers(node).await;
        let mut survey = Self {
            skipped: others.len(),
            ..Self::default()
        };
        let asked = sample(others, &voters);
        let is_wide_area = node.config().await.is_some_and(|it| it.is_wide_area());
        let at_once = if is_wide_area {
            WIDE_AREA_BATCH
        } else {
            SURVEYED_MAX
        };
        let mut responses = Vec::new();
        for batch in asked.chunks(at_once) {
            let calls = batch
                .iter()
                .map(|name| node.call_service(name, SURVEY_SERVICE, Vec::new(), TIMEOUT));
            responses.extend(join_all(calls).await);
        }
        for (name, response) in asked.iter().zip(responses) {
            if let Ok(Ok(response)) = response.map(|body| serde_json::from_slice(&body)) {
                survey.add(name, response);
            }
        }
        if has_obsolete_log(node).await {
            survey.obsolete_logs.insert(node.name().to_owned());
        }
        survey
    }

    fn add(&mut self, name: &str, response: Response) {
        if response.is_identity_optional {
            self.identity_optional.push(name.to_owned());
        }
        if response.has_obsolete_log {
            self.obsolete_logs.insert(name.to_owned());
        }
        self.refused_hosts.extend(response.refused_hosts);
        self.clocks.extend(
            response
                .clock_ms
                .map(|ms| (name.to_owned(), ms.wrapping_sub(unix_ms()).cast_signed())),
        );
        self.operator_keys
            .insert(name.to_owned(), response.operator_keys);
        self.versions.insert(name.to_owned(), response.version);
        self.skipped -= 1;
        match response.http_kv {
            Some(setting) => _ = self.http_kv.insert(name.to_owned(), setting),
            None => self.unset += 1,
        }
        self.consistent = self
            .consistent
            .into_iter()
            .chain(response.consistent)
            .max_by_key(|usage| usage.revision);
    }
}

async fn live_peers(node: &Node) -> Vec<String> {
    let members = node.members().await;
    let others = members
        .iter()
        .filter(|member| member.state == State::Alive && *member.name != *node.name());
    others.map(|member| member.name.to_string()).collect()
}

/// Asks other agents for the absent members that joined with a token. An agent that starts after a
/// member has failed or left never learns of that member.
pub(crate) async fn absent_elsewhere(node: &Node, token: PublicKey) -> Absent {
    let mut all = Absent::default();
    for Response { absent, .. } in ask_some(node, &token, SURVEYED_MAX).await {
        all.failed_members.extend(absent.failed_members);
        all.left_members.extend(absent.left_members);
        all.publishers.extend(absent.publishers);
    }
    all
}

/// Returns the wall clocks of up to `count` other agents, in milliseconds since 1970.
pub(super) async fn clocks_elsewhere(node: &Node, count: usize) -> Vec<u64> {
    ask_some(node, &[], count)
        .await
        .into_iter()
        .filter_map(|response| response.clock_ms)
        .collect()
}

/// Returns up to `count` live members: the voters, which tend to have run the longest, and others
/// at random.
pub(crate) async fn some_peers(node: &Node, count: usize) -> Vec<String> {
    let others = live_peers(node).await;
    let voters = voter_names(node).await;
    sample(others, &voters).into_iter().take(count).collect()
}

/// Like [`some_peers`], but without preferring the voters, for a request that every member sends.
pub(crate) async fn random_peers(node: &Node, count: usize) -> Vec<String> {
    let others = live_peers(node).await;
    sample(others, &[]).into_iter().take(count).collect()
}

async fn ask_some(node: &Node, request: &[u8], count: usize) -> Vec<Response> {
    let asked = some_peers(node, count).await;
    let bodies = join_all(
        asked
            .iter()
            .map(|name| node.call_service(name, SURVEY_SERVICE, request.to_vec(), TIMEOUT)),
    )
    .await;
    bodies
        .into_iter()
        .filter_map(|body| serde_json::from_slice(&body.ok()?).ok())
        .collect()
}

async fn absent_here(
    agent: &Agent,
    identities: &Identities,
    report: &IdentityReport,
    wanted: &[u8],
) -> Absent {
    if wanted.is_empty() {
        return Absent::default();
    }
    let with_status = |status| {
        report
            .members
            .iter()
            .filter_map(move |member| match member.standing {
                Standing::Valid { key, token, .. }
                    if member.status == status && token == wanted =>
                {
                    Some((member.name.to_string(), key))
                }
                _ => None,
            })
    };
    let publishers = identities
        .publishers()
        .await
        .unwrap_or_default()
        .into_iter();
    let publishers = publishers
        .filter(|it| it.token == wanted)
        .map(|it| (it.name, it.key));
    let remembered = agent
        .roster
        .unlisted(report)
        .into_iter()
        .filter(|it| it.token == wanted);
    let remembered = remembered.map(|it| (it.name, it.key));
    Absent {
        failed_members: with_status(Status::Failed).collect_set(),
        left_members: with_status(Status::Left)
            .chain(remembered)
            .take(FORMER_MAX)
            .collect_set(),
        publishers: publishers.take(FORMER_MAX).collect_set(),
    }
}

/// Picks the voters plus a random sample of other members, so that a disagreement with the voters
/// is always detected.
fn sample(mut members: Vec<String>, voters: &[String]) -> Vec<String> {
    let random = RandomState::new();
    members.sort_by_cached_key(|name| (!voters.contains(name), random.hash_one(name)));
    members.truncate(SURVEYED_MAX);
    members
}

/// Returns the agent's key space as `-http-kv` spells it, or `None` if the settings select none.
fn http_kv(agent: &Agent) -> Option<String> {
    let setting = match agent.served_space()? {
        KeySpace::Store => "store",
        KeySpace::Consistent => "order",
    };
    Some(setting.to_owned())
}

/// Responds to the surveys of other agents until the node stops.
pub(crate) async fn respond_to_surveys(agent: Arc<Agent>) {
    let node = &agent.node;
    let mut calls = node.answer_calls(SURVEY_SERVICE);
    while let Some(call) = calls.next().await {
        let is_current = node.consistent_freshness() == Some(Freshness::Current);
        let consistent = ConsistentUsage::read(node).filter(|_| is_current);
        let (mut absent, mut refused_hosts) = Default::default();
        if let Some(identities) = node.identities()
            && let Ok(report) = identities.report().await
        {
            absent = absent_here(&agent, &identities, &report, &call.body).await;
            refused_hosts = RefusedHost::all_in(&report);
        }
        let response = Response {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            http_kv: http_kv(&agent),
            consistent,
            is_identity_optional: super::identity::is_optional(&agent),
            has_obsolete_log: has_obsolete_log(node).await,
            operator_keys: super::operator::trusted_keys(node),
            clock_ms: Some(unix_ms()),
            absent,
            refused_hosts,
        };
        if let Ok(body) = serde_json::to_vec(&response) {
            call.answer(body);
        }
    }
}

/// The `-http-kv` setting of this agent and of each surveyed member.
pub(super) fn http_kv_settings(agent: &Agent, survey: &Survey) -> BTreeMap<String, String> {
    let own = http_kv(agent).map(|setting| (agent.node.name().to_owned(), setting));
    survey.http_kv.clone().into_iter().chain(own).collect_map()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_cluster_is_sampled_and_the_voters_are_always_asked() {
        let names: Vec<String> = (0..1000).map(|number| format!("node-{number}")).collect();
        let voters = [7, 500, 999].map(|number| names[number].clone());
        let asked = sample(names, &voters);
        assert_eq!(asked.len(), SURVEYED_MAX);
        assert!(
            voters.iter().all(|voter| asked.contains(voter)),
            "{asked:?}"
        );
    }

    #[test]
    fn responses_of_later_releases_are_understood_and_the_newest_replica_counts() {
        let mut survey = Survey {
            skipped: 4,
            ..Survey::default()
        };
        for (name, response) in [
            (
                "a",
                r#"{"http_kv":"order","consistent":{"revision":9,"bytes":90,"new":1},"new":[]}"#,
            ),
            (
                "b",
                r#"{"http_kv":"store","consistent":{"revision":8,"bytes":800}}"#,
            ),
            ("c", "{}"),
        ] {
            survey.add(name, serde_json::from_str(response).unwrap());
        }
        assert_eq!(
            survey.http_kv,
            [("a".into(), "order".into()), ("b".into(), "store".into())].into()
        );
        assert_eq!(
            (survey.consistent.map(|usage| usage.bytes), survey.skipped),
            (Some(90), 1)
        );
        assert_eq!(survey.unset, 1);
    }
}
