//! The response to `diagnose`, which `thane doctor` evaluates. Like `stats`, it consists of sections of strings, so
//! that later releases can extend it.
//!
//! | Section | Contents |
//! | --- | --- |
//! | `agent` | name, version, address, uptime in seconds, Unix time in milliseconds |
//! | `health` | health score, queue depths |
//! | `settings` | settings that are relevant to faults: packet size, intervals |
//! | `total` | every counter since startup |
//! | `recent` | the increase of each counter in the last `window_seconds` |
//! | `suspect` | members that are currently suspected |
//! | `tcp_only` | members that responded to our last probe only over TCP |
//! | `dropped` | the last unusable packet |
//! | `sealed` | how much the current key has encrypted, over how many seconds, and the key's minimum age |
//! | `files_failed` | files that cannot be written, with the log message for each |
//! | `handler_failed.N` | a script that has failed: when it last did, and how often |
//! | `kv` | the status of the key-value store |
//! | `replica_consistent`, `replica_store`, `replica_shared` | a replica's `freshness`, `age_ms`, usage and limits |
//! | `records_untrusted` | operator records whose key is no longer trusted |
//! | `replica_operator`, `policies_missing` | the same for operator records; missing policies that valid tokens name |
//! | `exposure.N` | a setting or file permission that exposes the agent |
//! | `http_kv` | the `-http-kv` setting of this agent and of the members that were surveyed |
//! | `survey` | `skipped`: the number of live members whose setting is unknown |
//! | `acl`, `acl_missing_policies` | if ACLs are enforced: the policies that the settings name, and those of them that do not exist |
//! | `members_without_acl` | the live members that do not enforce ACLs, if any member does |
//! | `identity`, `identity_...` | the mode, and why this agent is refused; the members that `required` refuses or restricts |
//! | `checks_failing` | failing health checks of the agent's machine, and why they fail |
//! | `service_failing.N` | a service that has unhealthy instances anywhere in the cluster |
//! | `silent_place.N`, `silent_members` | a location whose members failed together, and the names of all such members |
//! | `cell` | `has_fleet`: false until a seed has responded |
//! | `cells_live`, `cells_silent` | by cell: live members; seconds since the last update from a silent cell |
//! | `cells_unreachable` | by cell: why it did not respond to a ping |
//! | `services` | `lost_at_restart`: clients have registered services that are not persisted |
//! | `topics_differ` | topics that differ on other members, and for how many seconds |
//! | `topics_set_aside` | topics that lost their name to another topic, and that name |
//! | `keys_doubted` | members whose signing key this agent does not trust |
//! | `order` | `missing`: why total order is expected but unavailable |
//! | `unproven` | members that cannot prove their identity to the voters |
//! | `key_doubted_by` | members that do not trust this agent's signing key |
//! | `keys`, `primary_keys`, `key_messages` | all members' gossip keys, if encryption is on |
//! | `keys_asked`, `keys_answered` (in `health`) | how many members were queried for their keys, and how many responded
//! |

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use thane::cells::CallError;
use thane::services::{Health, Instance};
use thane::topics::{MemberKey, Summary, Trust};
use thane::{AnswerWay, Node, State};
use thane_wire::rpc::Stats;

use super::history::{History, Readings};
use super::operator;
use super::survey::Surveys;
use super::{access, identity, replicas};
use crate::api::cells::PING_MAX;
use crate::api::explain::Clock;
use crate::api::{Agent, Backend, store};
use crate::exposure::Exposure;
use crate::places::{Measured, Silence};
use crate::{drop_counters, faults};

/// Maximum number of unhealthy services reported.
const UNHEALTHY_MAX: usize = 20;
/// Maximum time to wait for members to list their keys. A paused member would otherwise delay the response further.
const KEYS_PATIENCE: Duration = Duration::from_secs(30);

/// When to query other members for their gossip keys and settings. An unresponsive member delays the result by a few
/// seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AskForKeys {
    /// Before responding.
    Now,
    /// In the background, once the last result is older than this. The last result, if any, is used in the meantime.
    Later(Duration),
}

impl Backend {
    /// Collects every section of the diagnosis.
    pub(super) async fn diagnose(&self, ask: AskForKeys) -> Stats {
        let node = &self.agent.node;
        let Diagnostics { surveys, .. } = &self.diagnostics;
        let (mut sections, survey, unreachable) = tokio::join!(
            self.diagnostics.diagnose(node, ask),
            surveys.get(&self.agent, ask),
            unreachable_cells(node, ask)
        );
        sections.extend(unreachable);
        sections.extend(access::sections(&self.agent, &survey).await);
        sections.extend(identity::sections(&self.agent, &survey).await);
        sections.extend(replicas::sections(&self.agent, survey).await);
        operator::add_sections(node, &mut sections);
        add_exposures(&self.agent, &mut sections).await;
        add_services(&self.agent, &mut sections);
        add_cells(node, &mut sections).await;
        let members = node.members().await;
        let measured = Measured { coordinates: node.coordinates().await, answers: node.last_answers().await };
        let mut places = self.places.lock().unwrap_or_else(PoisonError::into_inner);
        places.update(node.name(), &members, &measured);
        sections.extend(silence_sections(&places.silent(&members), &Clock::now(node.now())));
        sections
    }
}

async fn add_exposures(agent: &Agent, sections: &mut Stats) {
    for (number, Exposure { kind, what, remedy }) in agent.exposures().await.into_iter().enumerate() {
        let fields = [("kind", kind.to_owned()), ("what", what), ("remedy", remedy)];
        sections
            .insert(format!("exposure.{number}"), fields.map(|(key, text)| (key.to_owned(), text)).into());
    }
}

/// The history that an agent needs to diagnose itself.
#[derive(Debug, Default)]
pub(crate) struct Diagnostics {
    history: History,
    keys: Arc<Mutex<KnownKeys>>,
    surveys: Surveys,
}

/// The keys that the members last reported.
#[derive(Debug, Default)]
struct KnownKeys {
    /// When the members were last queried.
    asked: Option<Instant>,
    sections: Stats,
}

impl Diagnostics {
    /// Samples the counters. Call this every [`super::history::SAMPLE_INTERVAL`].
    pub(in crate::api) async fn sample(&self, node: &Node) {
        self.history.add(Instant::now(), readings(node).await);
    }

    async fn diagnose(&self, node: &Node, ask: AskForKeys) -> Stats {
        let total = readings(node).await;
        let uptime = node.now().since_start();
        let (window, recent) = self.history.recent(Instant::now(), &total, uptime);
        let mut sections = Stats::from([
            ("agent".to_owned(), agent_section(node)),
            ("health".to_owned(), health_section(node).await),
            ("settings".to_owned(), settings_section(node).await),
            ("total".to_owned(), numbers(&total)),
            ("recent".to_owned(), numbers(&recent)),
        ]);
        if node.is_unreached().await {
            let agent = sections.entry("agent".to_owned()).or_default();
            agent.insert(crate::doctor::reach::KEY.to_owned(), node.advertise_addr().to_string());
        }
        if let Some(ip) = node.lost_address() {
            let agent = sections.entry("agent".to_owned()).or_default();
            agent.insert(crate::doctor::reach::LOST_KEY.to_owned(), ip.to_string());
        }
        let windows = sections.entry("recent".to_owned()).or_default();
        windows.insert("window_seconds".to_owned(), window.as_secs().to_string());
        self.add_members(node, &mut sections).await;
        add_dropped(node, &mut sections).await;
        add_sealed(node, &mut sections).await;
        self.add_keys(node, &mut sections, ask).await;
        add_topics(node, &mut sections).await;
        add_order(node, &mut sections).await;
        let files = faults::files().into_iter().map(|(file, why)| (file.to_owned(), why));
        sections.insert("files_failed".to_owned(), files.collect());
        sections.extend(scripts());
        // A node without a store has no status.
        if let Ok(status) = node.kv().status().await {
            sections.insert("kv".to_owned(), store::numbers(&status));
        }
        sections
    }

    async fn add_members(&self, node: &Node, sections: &mut Stats) {
        let (mut suspect, mut tcp_only) = (BTreeMap::new(), BTreeMap::new());
        let answers = node.last_answers().await;
        for member in node.members().await {
            if member.state == State::Suspect {
                suspect.insert(member.name.to_string(), member.addr.to_string());
            }
            let is_live = matches!(member.state, State::Alive | State::Suspect);
            if is_live && answers.get(&member.name).is_some_and(|answer| answer.way == AnswerWay::TcpOnly) {
                tcp_only.insert(member.name.to_string(), member.addr.to_string());
            }
        }
        sections.insert("suspect".to_owned(), suspect);
        sections.insert("tcp_only".to_owned(), tcp_only);
    }

    async fn add_keys(&self, node: &Node, sections: &mut Stats, ask: AskForKeys) {
        if !node.stats().await.encrypted {
            return;
        }
        match ask {
            AskForKeys::Now => {
                let told = keys(node).await;
                *self.known_keys() = KnownKeys { asked: Some(Instant::now()), sections: told };
            }
            AskForKeys::Later(max_age) => self.ask_for_keys_later(node, max_age),
        }
        for (section, values) in &self.known_keys().sections {
            sections.entry(section.clone()).or_default().extend(values.clone());
        }
    }

    fn ask_for_keys_later(&self, node: &Node, max_age: Duration) {
        let mut known = self.known_keys();
        if known.asked.is_some_and(|at| at.elapsed() < max_age) {
            return;
        }
        known.asked = Some(Instant::now());
        let (node, known) = (node.clone(), Arc::clone(&self.keys));
        tokio::spawn(async move {
            let told = keys(&node).await;
            known.lock().unwrap_or_else(PoisonError::into_inner).sections = told;
        });
    }

    fn known_keys(&self) -> MutexGuard<'_, KnownKeys> {
        self.keys.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Adds the sections about cells, if the agent is in one.
async fn add_cells(node: &Node, sections: &mut Stats) {
    if node.cells().own().is_none() {
        return;
    }
    let cells = node.cells().list();
    let has_fleet = cells.len() > 1 || node.joined(Duration::ZERO).await.is_ok();
    let live = cells.iter().map(|cell| (cell.name.clone(), cell.summary.live.to_string()));
    let silent = cells
        .iter()
        .filter(|it| it.is_silent())
        .map(|cell| (cell.name.clone(), cell.age.as_secs().to_string()));
    sections.extend([
        ("cell".to_owned(), section([("has_fleet", has_fleet.to_string())])),
        ("cells_live".to_owned(), live.collect()),
        ("cells_silent".to_owned(), silent.collect()),
    ]);
}

/// Pings the other cells, unless the diagnosis must not wait. Silent cells are reported separately.
async fn unreachable_cells(node: &Node, ask: AskForKeys) -> Option<(String, BTreeMap<String, String>)> {
    let cells = node.cells();
    let own = cells.own().filter(|_| ask == AskForKeys::Now)?;
    let others = cells.list().into_iter().filter(|cell| cell.name != own.name && !cell.is_silent());
    let (mut pongs, mut reasons) = (cells.ping(others.map(|cell| cell.name), PING_MAX), BTreeMap::new());
    while let Some((cell, pong)) = pongs.next().await {
        let reason = match pong {
            Ok(_) => continue,
            Err(CallError::Uncertain) => "it did not respond to a ping".to_owned(),
            Err(error) => error.to_string(),
        };
        reasons.insert(cell, reason);
    }
    Some(("cells_unreachable".to_owned(), reasons))
}

/// Adds the sections about services, if they are enabled.
fn add_services(agent: &Agent, sections: &mut Stats) {
    let Ok(registry) = agent.registry() else { return };
    let failing = registry.checks().into_iter().filter(|it| it.service.is_none());
    let failing = failing.filter(|own| own.check.health != Health::Passing).map(|own| {
        let first_line = own.check.output.lines().next().unwrap_or_default();
        (own.check.id, format!("is {}: {first_line}", own.check.health))
    });
    sections.insert("checks_failing".to_owned(), failing.collect());
    let is_lost = agent.loses_services.load(Ordering::Relaxed);
    sections.insert("services".to_owned(), section([("lost_at_restart", is_lost.to_string())]));
    let services = agent.node.services();
    // A partial copy could make a healthy service look as if all its instances were failing.
    let Ok(index) = services.catalog().read_loaded() else { return };
    let failing = index.services().filter_map(|(_, instances)| unhealthy(&instances.collect::<Vec<_>>()));
    sections.extend(numbered("service_failing", failing.take(UNHEALTHY_MAX)));
}

/// Describes a service that has instances with failing checks. Instances on failed members are left out.
fn unhealthy(instances: &[&Instance]) -> Option<BTreeMap<String, String>> {
    let health = |instance: &Instance| Health::worst(&instance.service.checks);
    let is_there = |instance: &&&Instance| Health::worst(&instance.node.checks) != Health::Critical;
    let failing: Vec<_> =
        instances.iter().filter(is_there).filter(|instance| health(instance) != Health::Passing).collect();
    let worst = failing.iter().max_by_key(|instance| health(instance))?;
    let check = worst.service.checks.iter().find(|check| check.health == health(worst))?;
    Some(section([
        ("service", worst.service.name.clone()),
        ("failing", failing.len().to_string()),
        ("instances", instances.len().to_string()),
        ("member", worst.node.name.to_string()),
        ("check", if check.name.is_empty() { &check.id } else { &check.name }.clone()),
        ("output", check.output.lines().next().unwrap_or_default().to_owned()),
        ("since_ms", worst.changed.to_string()),
    ]))
}

/// Builds the sections about locations whose members failed together.
pub(crate) fn silence_sections(silent: &[Silence], clock: &Clock) -> Stats {
    let of_member = |silence: &Silence| {
        let place = silence.place.clone();
        silence.failed.iter().map(move |name| (name.to_string(), place.clone())).collect::<Vec<_>>()
    };
    let members = silent.iter().flat_map(of_member).collect();
    let places = silent.iter().map(|Silence { place, failed, members, since }| {
        let since_ns = clock.unix_ns(*since);
        section([
            ("place", place.clone()),
            ("failed", failed.len().to_string()),
            ("members", members.to_string()),
            ("seconds_ago", ((clock.unix_now_ns - since_ns) / 1_000_000_000).to_string()),
            ("since_ms", (since_ns / 1_000_000).to_string()),
        ])
    });
    numbered("silent_place", places).chain([("silent_members".to_owned(), members)]).collect()
}

/// Names a series of sections `NAME.1`, `NAME.2`, and so on.
fn numbered(
    name: &str,
    sections: impl Iterator<Item = BTreeMap<String, String>>,
) -> impl Iterator<Item = (String, BTreeMap<String, String>)> {
    sections.zip(1..).map(move |(values, number)| (format!("{name}.{number}"), values))
}

fn scripts() -> impl Iterator<Item = (String, BTreeMap<String, String>)> {
    faults::scripts().into_iter().zip(1..).map(|((script, trouble), number)| {
        let facts = section([
            ("script", script.to_string()),
            ("failures", trouble.failures.to_string()),
            ("seconds_ago", trouble.at.elapsed().as_secs().to_string()),
            ("ended", trouble.ended),
            ("output", trouble.output),
            ("is_over", trouble.is_over.to_string()),
        ]);
        (format!("handler_failed.{number}"), facts)
    })
}

async fn add_topics(node: &Node, sections: &mut Stats) {
    // Listing fails if topics are disabled.
    let topics: Vec<Summary> = node.topics().await.unwrap_or_default();
    let aside =
        topics.iter().filter_map(|topic| Some((topic.name.clone(), topic.settings.get("was")?.clone())));
    sections.insert("topics_set_aside".to_owned(), aside.collect());
    let doubters = node.key_doubters().await.unwrap_or_default();
    let doubters = doubters.into_iter().map(|member| (member, String::new()));
    sections.insert("key_doubted_by".to_owned(), doubters.collect());
    let differ = topics.into_iter().filter(|topic: &Summary| topic.differs > 0);
    let differ = differ.map(|topic: Summary| (topic.name, topic.differs.to_string()));
    sections.insert("topics_differ".to_owned(), differ.collect());
    let keys: Vec<MemberKey> = node.member_keys().await.unwrap_or_default();
    // With identities, the keys of a name's revoked holder stay untrusted after the name has a new holder.
    let is_replaced = |old: &MemberKey| {
        node.identities().is_some()
            && keys
                .iter()
                .any(|new| new.member == old.member && new.trust == Trust::Trusted && new.made > old.made)
    };
    let doubted = keys.iter().filter(|key| key.trust == Trust::Doubted && !is_replaced(key));
    let doubted = doubted.map(|key| (key.member.clone(), key.made.to_string()));
    sections.insert("keys_doubted".to_owned(), doubted.collect());
}

async fn add_order(node: &Node, sections: &mut Stats) {
    let missing = node.missing_authority().await.map(|why| ("missing".to_owned(), why));
    sections.insert("order".to_owned(), missing.into_iter().collect());
    let unproven = node.unproven_members().await.unwrap_or_default();
    let unproven = unproven.into_iter().map(|member| (member, String::new()));
    sections.insert("unproven".to_owned(), unproven.collect());
}

/// Reads the counters of the core, the sockets (`io_...`) and the agent (`agent_...`).
async fn readings(node: &Node) -> Readings {
    let mut readings: Readings = node.counters().await.iter().collect();
    readings.extend(operator::counters(node));
    if let Some(identities) = node.identities() {
        readings.extend(identities.counters().await.named());
    }
    let io = node.io_counters().await;
    readings.extend([
        ("io_packets_unsent", io.packets_unsent),
        ("io_send_errors", io.send_errors),
        ("io_receive_errors", io.receive_errors),
        ("io_accept_errors", io.accept_errors),
        ("io_streams_overflowed", io.streams_overflowed),
        ("io_snapshot_records_lost", io.snapshot_records_lost),
        ("io_events_missed", io.events_missed),
        ("io_inputs_unrecorded", io.inputs_unrecorded),
        ("agent_handler_events_dropped", drop_counters::HANDLER_EVENTS.total()),
        ("agent_rpc_records_dropped", drop_counters::RPC_RECORDS.total()),
        ("agent_audit_lines_dropped", drop_counters::AUDIT_LINES.total()),
    ]);
    readings
}

fn numbers(readings: &Readings) -> BTreeMap<String, String> {
    readings.iter().map(|(name, count)| ((*name).to_owned(), count.to_string())).collect()
}

fn section<const N: usize>(entries: [(&str, String); N]) -> BTreeMap<String, String> {
    entries.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
}

fn agent_section(node: &Node) -> BTreeMap<String, String> {
    let clock = Clock::now(node.now());
    section([
        ("name", node.name().to_owned()),
        ("version", env!("CARGO_PKG_VERSION").to_owned()),
        ("addr", node.advertise_addr().to_string()),
        ("uptime_seconds", node.now().since_start().as_secs().to_string()),
        ("wall_clock_ms", (clock.unix_now_ns / 1_000_000).to_string()),
    ])
}

async fn health_section(node: &Node) -> BTreeMap<String, String> {
    let stats = node.stats().await;
    section([
        ("health_score", stats.health_score.to_string()),
        ("membership_queue", stats.membership_queue.to_string()),
        ("intent_queue", stats.intent_queue.to_string()),
        ("event_queue", stats.event_queue.to_string()),
        ("query_queue", stats.query_queue.to_string()),
        ("encrypted", stats.encrypted.to_string()),
    ])
}

async fn settings_section(node: &Node) -> BTreeMap<String, String> {
    let Some(config) = node.config().await else { return BTreeMap::new() };
    section([
        ("udp_buffer_size", config.udp_buffer_size.to_string()),
        ("probe_interval_ms", config.probe_interval.as_millis().to_string()),
        ("probe_timeout_ms", config.probe_timeout.as_millis().to_string()),
        ("tombstone_timeout_seconds", config.tombstone_timeout.as_secs().to_string()),
        ("label", config.label),
    ])
}

async fn add_dropped(node: &Node, sections: &mut Stats) {
    let Some(dropped) = node.last_dropped_packet().await else { return };
    let seconds = node.now().since(dropped.at).as_secs().to_string();
    let dropped = section([
        ("from", dropped.from.to_string()),
        ("seconds_ago", seconds),
        ("error", dropped.error.to_string()),
    ]);
    sections.insert("dropped".to_owned(), dropped);
}

async fn add_sealed(node: &Node, sections: &mut Stats) {
    let (uses, Some(age)) = (node.key_uses().await, node.key_age().await) else { return };
    let Some(used) = uses.last() else { return };
    let sealed = section([
        ("packets", used.packets.to_string()),
        ("streams", used.streams.to_string()),
        ("window_seconds", node.now().since(used.since).as_secs().to_string()),
        ("age_seconds", age.as_secs().to_string()),
    ]);
    sections.insert("sealed".to_owned(), sealed);
}

/// Queries all members for their keys.
async fn keys(node: &Node) -> Stats {
    let mut sections = Stats::new();
    let health = sections.entry("health".to_owned()).or_default();
    let report = match tokio::time::timeout(KEYS_PATIENCE, node.list_keys()).await {
        Ok(Ok(report)) => report,
        Ok(Err(refusal)) => {
            health.insert("keys_failure".to_owned(), refusal.to_string());
            return sections;
        }
        Err(_elapsed) => {
            let text =
                format!("not all members reported their keys within {} seconds", KEYS_PATIENCE.as_secs());
            health.insert("keys_failure".to_owned(), text);
            return sections;
        }
    };
    health.insert("keys_asked".to_owned(), report.nodes.to_string());
    health.insert("keys_answered".to_owned(), report.responses.to_string());
    let counts = |counts: &BTreeMap<String, usize>| {
        counts.iter().map(|(key, count)| (key.clone(), count.to_string())).collect()
    };
    sections.insert("keys".to_owned(), counts(&report.keys));
    sections.insert("primary_keys".to_owned(), counts(&report.primary_keys));
    sections.insert("key_messages".to_owned(), report.messages);
    sections
}
