//! Collects the [`Diagnosis`] that `thane doctor` evaluates.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use anyhow::bail;
use thane::cells::CallError;
use thane::kv::SET_ASIDE_PREFIX;
use thane::services::{Health, Instance};
use thane::sync::lock;
use thane::task::boxed;
use thane::topics::{MemberKey, Trust};
use thane::{AnswerWay, CollectExt, KeyReport, Node, State};
use thane_api::doctor::diagnosis::{
    self, Diagnosis, DroppedPacket, Exposed, FailingService, HandlerFailure, KeyUse, Numbers,
    Settings, SilentPlace, Texts,
};
use thane_api::exposure::Exposure;
use thane_api::places::{Measured, Silence};

use super::history::{History, Readings};
use super::survey::Surveys;
use super::{access, identity, operator, replicas};
use crate::operations::cells::PING_MAX;
use crate::operations::explain::Clock;
use crate::operations::{Agent, Backend, store};
use crate::{drop_counters, faults};

/// Maximum number of unhealthy services reported.
const UNHEALTHY_MAX: usize = 20;
/// Maximum number of set-aside keys reported.
const SET_ASIDE_MAX: usize = 5;
/// Maximum time to wait for members to list their keys. A paused member would otherwise delay the
/// response further.
const KEYS_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum time to wait for the seeds that are not members. A seed that is down never responds.
const SEEDS_TIMEOUT: Duration = Duration::from_secs(2);
/// A longer step is reported. An unoptimized build is about ten times slower.
const STEP_MAX: Duration = Duration::from_millis(if cfg!(debug_assertions) { 2000 } else { 200 });

/// When to query other members for their gossip keys and settings. An unresponsive member delays
/// the result by a few seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AskForKeys {
    /// Before responding.
    Now,
    /// In the background, once the last result is older than this. The last result, if any, is used
    /// in the meantime.
    Later(Duration),
}

impl Backend {
    /// Collects every section of the diagnosis.
    pub(super) async fn diagnose(&self, ask: AskForKeys) -> Diagnosis {
        let agent = &self.agent;
        let node = &self.agent.node;
        let (mut diagnosis, survey, unreachable, lost_writes, foreign_seeds) = tokio::join!(
            self.diagnostics.diagnose(node, ask),
            self.diagnostics.surveys.get(agent, ask),
            unreachable_cells(node, ask),
            voters_with_lost_writes(node, ask),
            node.foreign_seeds(if ask == AskForKeys::Now {
                SEEDS_TIMEOUT
            } else {
                Duration::ZERO
            })
        );
        diagnosis.foreign_seeds = foreign_seeds
            .into_iter()
            .map(|(addr, reason)| (addr.to_string(), reason))
            .collect_map();
        diagnosis.cells_unreachable = unreachable.unwrap_or_default();
        diagnosis.held_clients = agent.admission.load().clients;
        diagnosis
            .lock_waiters
            .extend(agent.lock_waiters.longest_queue());
        diagnosis.memory = memory_section(node);
        let step = thane::steps::longest().filter(|(took, _)| *took > STEP_MAX);
        diagnosis
            .long_steps
            .extend(step.map(|(took, cause)| (cause, took.as_millis() as u64)));
        access::add(agent, &mut diagnosis).await;
        identity::add(agent, &survey, &mut diagnosis).await;
        replicas::add(agent, &survey, &mut diagnosis).await;
        operator::add(node, &survey, &mut diagnosis);
        diagnosis.clocks_off = super::clocks::far_off(node.name(), &survey.clocks);
        diagnosis.versions = survey.versions;
        diagnosis.obsolete_logs = survey.obsolete_logs;
        diagnosis.lost_writes = lost_writes;
        diagnosis.replaced_files = super::replaced::list(agent).await.unwrap_or_default();
        diagnosis.other_logs = node
            .log_refusals()
            .await
            .into_iter()
            .map(|it| (format!("{} at {}", it.name, it.addr), it.reason))
            .collect_map();
        diagnosis.exposure = agent
            .exposures()
            .await
            .into_iter()
            .map(|Exposure { kind, what, remedy }| Exposed {
                kind: kind.to_owned(),
                what,
                remedy,
            })
            .collect();
        let window = node.now().since_start().min(super::history::WINDOW);
        let since = thane_term::local_time::unix_ms().saturating_sub(thane::milliseconds(window));
        diagnosis.flapping = lock(&agent.journal).flapping(since);
        diagnosis.recent.insert(
            "member_restarts".to_owned(),
            lock(&agent.journal).restarts(since),
        );
        add_services(agent, &mut diagnosis);
        add_cells(node, &mut diagnosis).await;
        let members = node.members().await;
        let measured = Measured {
            coordinates: node.coordinates().await,
            answers: node.last_answers().await,
        };
        let mut places = lock(&self.places);
        places.update(node.name(), &members, &measured);
        add_silences(
            &places.silent(&members),
            &Clock::now(node.now()),
            &mut diagnosis,
        );
        diagnosis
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
    report: Option<anyhow::Result<KeyReport>>,
}

impl Diagnostics {
    /// Samples the counters. Call this every [`super::history::SAMPLE_INTERVAL`].
    pub(in crate::operations) async fn sample(&self, node: &Node) {
        self.history.add(Instant::now(), readings(node).await);
    }

    async fn diagnose(&self, node: &Node, ask: AskForKeys) -> Diagnosis {
        let total = readings(node).await;
        let (window, mut recent) =
            self.history
                .recent(Instant::now(), &total, node.now().since_start());
        recent.insert("window_seconds", window.as_secs());
        let mut diagnosis = Diagnosis {
            agent: agent_section(node).await,
            health: health_section(node).await,
            settings: settings_section(node).await.unwrap_or_default(),
            line: line_section(node).await,
            total: numbers(&total),
            recent: numbers(&recent),
            dropped: dropped_packet(node).await,
            sealed: key_use(node).await,
            outdated: node.outdated_members().await,
            files_failed: faults::files()
                .into_iter()
                .map(|(file, why)| (file.to_owned(), why))
                .collect_map(),
            handler_failed: handler_failures(),
            // A node without a store has no status.
            kv: node
                .kv()
                .status()
                .await
                .ok()
                .map(|status| store::numbers(&status)),
            ..Diagnosis::default()
        };
        let set_aside = node.kv().list_after(SET_ASIDE_PREFIX, None, SET_ASIDE_MAX);
        diagnosis.kv_set_aside = set_aside
            .iter()
            .map(|entry| entry.key.to_string())
            .collect_set();
        let counters = node.kv().view().large_counters().into_iter();
        diagnosis.kv_large_counters = counters
            .map(|(key, parts)| (key, parts as u64))
            .collect_map();
        diagnosis
            .kv_history
            .insert("resets".to_owned(), node.kv().view().resets() as u64);
        diagnosis.disk.insert(
            "write_ms".to_owned(),
            node.disk_write_time().as_millis() as u64,
        );
        diagnosis.disk.insert(
            "failing".to_owned(),
            faults::data_directory().is_some().into(),
        );
        diagnosis.order.missing = node.missing_authority().await;
        add_members(node, &mut diagnosis).await;
        self.add_keys(node, &mut diagnosis, ask).await;
        add_topics(node, &mut diagnosis).await;
        diagnosis
    }

    async fn add_keys(&self, node: &Node, diagnosis: &mut Diagnosis, ask: AskForKeys) {
        if !diagnosis.health.encrypted {
            return;
        }
        match ask {
            AskForKeys::Now => {
                let report = Some(list_keys(node).await);
                *self.known_keys() = KnownKeys {
                    asked: Some(Instant::now()),
                    report,
                };
            }
            AskForKeys::Later(max_age) => self.ask_for_keys_later(node, max_age),
        }
        let counts = |counts: &BTreeMap<String, usize>| {
            counts
                .iter()
                .map(|(key, count)| (key.clone(), *count as u64))
                .collect_map()
        };
        match &self.known_keys().report {
            None => {}
            Some(Err(error)) => diagnosis.health.keys_failure = Some(error.to_string()),
            Some(Ok(report)) => {
                diagnosis.health.keys_asked = Some(report.nodes as u64);
                diagnosis.health.keys_answered = Some(report.responses as u64);
                diagnosis.keys = counts(&report.keys);
                diagnosis.primary_keys = counts(&report.primary_keys);
                diagnosis.key_messages.clone_from(&report.messages);
            }
        }
    }

    fn ask_for_keys_later(&self, node: &Node, max_age: Duration) {
        let mut known = self.known_keys();
        if known.asked.is_some_and(|at| at.elapsed() < max_age) {
            return;
        }
        known.asked = Some(Instant::now());
        let node = node.clone();
        let known = Arc::clone(&self.keys);
        tokio::spawn(boxed(async move {
            let report = list_keys(&node).await;
            lock(&known).report = Some(report);
        }));
    }

    fn known_keys(&self) -> MutexGuard<'_, KnownKeys> {
        lock(&self.keys)
    }
}

/// Adds the sections about cells, if the agent is in one.
async fn add_cells(node: &Node, diagnosis: &mut Diagnosis) {
    if node.cells().own().is_none() {
        return;
    }
    let cells = node.cells().list();
    diagnosis.cell.has_fleet = Some(cells.len() > 1 || node.joined(Duration::ZERO).await.is_ok());
    diagnosis.cells_live = cells
        .iter()
        .map(|cell| (cell.name.clone(), cell.summary.live))
        .collect_map();
    let silent = cells.iter().filter(|cell| cell.is_silent());
    diagnosis.cells_silent = silent
        .map(|cell| (cell.name.clone(), cell.age.as_secs()))
        .collect_map();
}

/// Queries the voters, unless the diagnosis must not wait.
async fn voters_with_lost_writes(node: &Node, ask: AskForKeys) -> BTreeSet<String> {
    match ask {
        AskForKeys::Now => node.voters_with_lost_writes().await,
        AskForKeys::Later(_) => BTreeSet::new(),
    }
}

/// Pings the other cells, unless the diagnosis must not wait. Silent cells are reported separately.
async fn unreachable_cells(node: &Node, ask: AskForKeys) -> Option<Texts> {
    let cells = node.cells();
    let own = cells.own().filter(|_| ask == AskForKeys::Now)?;
    let others = cells
        .list()
        .into_iter()
        .filter(|cell| cell.name != own.name && !cell.is_silent());
    let mut pongs = cells.ping(others.map(|cell| cell.name), PING_MAX);
    let mut reasons = BTreeMap::new();
    while let Some((cell, pong)) = pongs.next().await {
        let reason = match pong {
            Ok(_) => continue,
            Err(CallError::Uncertain) => "it did not respond to a ping".to_owned(),
            Err(error) => error.to_string(),
        };
        reasons.insert(cell, reason);
    }
    Some(reasons)
}

/// Adds the sections about services, if they are enabled.
fn add_services(agent: &Agent, diagnosis: &mut Diagnosis) {
    let Ok(registry) = agent.registry() else {
        return;
    };
    let failing = registry
        .checks()
        .into_iter()
        .filter(|it| it.service.is_none());
    let failing = failing
        .filter(|own| own.check.health != Health::Passing)
        .map(|own| {
            let first_line = own.check.output.lines().next().unwrap_or_default();
            (
                own.check.id,
                format!("is {}: {first_line}", own.check.health),
            )
        });
    diagnosis.checks_failing = failing.collect_map();
    diagnosis.services.dns_truncations = agent
        .dns_counts
        .get()
        .and_then(|it| it.unretried_truncations(super::history::WINDOW));
    let recursors = agent
        .dns_counts
        .get()
        .into_iter()
        .flat_map(|it| it.recursors(super::history::WINDOW));
    diagnosis.recursors = recursors
        .map(|(server, is_silent)| (server.to_string(), u64::from(!is_silent)))
        .collect_map();
    diagnosis.services.lost_at_restart = Some(agent.loses_services.load(Ordering::Relaxed));
    let services = agent.node.services();
    // A partial copy could make a healthy service look as if all its instances were failing.
    let Ok(index) = services.catalog().read_loaded() else {
        return;
    };
    diagnosis.former_members = index
        .missing_members()
        .iter()
        .map(ToString::to_string)
        .collect_set();
    let failing = index.services().filter_map(|(_, instances)| {
        unhealthy(&instances.collect::<Vec<_>>(), &lock(&agent.journal))
    });
    diagnosis.service_failing = failing.take(UNHEALTHY_MAX).collect();
}

/// Describes a service that has instances with failing checks. Instances on failed members are left
/// out.
fn unhealthy(instances: &[&Instance], journal: &crate::history::Journal) -> Option<FailingService> {
    let health = |instance: &Instance| Health::worst(&instance.service.checks);
    let failing: Vec<_> = instances
        .iter()
        .filter(|instance| Health::worst(&instance.node.checks) != Health::Critical)
        .filter(|instance| health(instance) != Health::Passing)
        .collect();
    let worst = failing.iter().max_by_key(|instance| health(instance))?;
    let check = worst
        .service
        .checks
        .iter()
        .find(|check| check.health == health(worst))?;
    Some(FailingService {
        service: worst.service.name.clone(),
        failing: failing.len() as u64,
        instances: instances.len() as u64,
        member: worst.node.name.to_string(),
        check: if check.name.is_empty() {
            &check.id
        } else {
            &check.name
        }
        .clone(),
        output: check.output.lines().next().unwrap_or_default().to_owned(),
        since_ms: Some(journal.unwell_since(worst)),
    })
}

async fn add_topics(node: &Node, diagnosis: &mut Diagnosis) {
    // Listing would delay the diagnosis.
    if !node.topics_freshness().is_loaded() {
        return;
    }
    // Listing fails if topics are disabled.
    let topics = node.topics().await.unwrap_or_default();
    let aside = topics.iter().filter_map(|topic| {
        Some((
            topic.name.clone(),
            topic.settings.get(thane::topics::ORIGINAL_NAME)?.clone(),
        ))
    });
    diagnosis.topics_set_aside = aside.collect_map();
    diagnosis.key_doubted_by = node
        .key_distrusted_by()
        .await
        .unwrap_or_default()
        .into_iter()
        .collect_set();
    let pressure = node.topic_pressure().await.unwrap_or_default();
    if pressure.is_full {
        diagnosis
            .topics_full
            .insert("bytes".to_owned(), pressure.memory_bytes);
    }
    for lag in &pressure.lags {
        let key = format!("{} {}", lag.topic, lag.member);
        diagnosis.topics_behind.insert(key.clone(), lag.messages);
        diagnosis.topics_delayed.insert(key, lag.delay.as_secs());
    }
    // A member that is catching up explains the difference.
    let is_explained = |topic: &str| pressure.lags.iter().any(|lag| *lag.topic == *topic);
    let differ = topics
        .into_iter()
        .filter(|topic| topic.differs > 0 && !is_explained(&topic.name));
    diagnosis.topics_differ = differ
        .map(|topic| (topic.name, topic.differs))
        .collect_map();
    let keys = node.member_keys().await.unwrap_or_default();
    // With identities, the keys of a name's revoked holder stay untrusted after the name has a new
    // holder.
    let is_replaced = |old: &MemberKey| {
        node.identities().is_some()
            && keys.iter().any(|new| {
                new.member == old.member && new.trust == Trust::Trusted && new.made > old.made
            })
    };
    let doubted = keys
        .iter()
        .filter(|key| key.trust == Trust::Doubted && !is_replaced(key));
    diagnosis.keys_doubted = doubted
        .map(|key| (key.member.clone(), key.made.to_string()))
        .collect_map();
}

/// Reads the counters of the core, the sockets (`io_...`) and the agent (`agent_...`).
async fn readings(node: &Node) -> Readings {
    let mut readings = node.counters().await.iter().collect_map();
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
        (
            "agent_handler_events_dropped",
            drop_counters::HANDLER_EVENTS.total(),
        ),
        (
            "agent_rpc_records_dropped",
            drop_counters::RPC_RECORDS.total(),
        ),
        (
            "agent_http_clients_refused",
            drop_counters::HTTP_CLIENTS.total(),
        ),
        (
            "agent_rpc_clients_refused",
            drop_counters::RPC_CLIENTS.total(),
        ),
        (
            "agent_audit_lines_dropped",
            drop_counters::AUDIT_LINES.total(),
        ),
    ]);
    readings
}

fn numbers(readings: &Readings) -> Numbers {
    readings
        .iter()
        .map(|(name, count)| ((*name).to_owned(), *count))
        .collect_map()
}

async fn add_members(node: &Node, diagnosis: &mut Diagnosis) {
    diagnosis.unreachable = node
        .unreachable_members()
        .await
        .iter()
        .map(ToString::to_string)
        .collect_set();
    diagnosis.observers = node
        .observers()
        .await
        .iter()
        .map(ToString::to_string)
        .collect_set();
    let answers = node.last_answers().await;
    for member in node.members().await {
        if member.state == State::Suspect {
            diagnosis
                .suspect
                .insert(member.name.to_string(), member.addr.to_string());
        }
        let is_live = matches!(member.state, State::Alive | State::Suspect);
        if is_live
            && answers
                .get(&member.name)
                .is_some_and(|answer| answer.way == AnswerWay::TcpOnly)
        {
            diagnosis
                .tcp_only
                .insert(member.name.to_string(), member.addr.to_string());
        }
    }
    for member in node.indirectly_reached().await {
        if !diagnosis.tcp_only.contains_key(&*member.name) {
            diagnosis
                .relayed_only
                .insert(member.name.to_string(), member.addr.to_string());
        }
    }
}

/// Adds the locations whose members failed together.
pub(crate) fn add_silences(silent: &[Silence], clock: &Clock, diagnosis: &mut Diagnosis) {
    for Silence {
        place,
        failed,
        members,
        since,
    } in silent
    {
        let since_ns = clock.unix_ns(*since);
        diagnosis
            .silent_members
            .extend(failed.iter().map(|name| (name.to_string(), place.clone())));
        diagnosis.silent_place.push(SilentPlace {
            place: place.clone(),
            failed: failed.len() as u64,
            members: *members as u64,
            seconds_ago: u64::try_from((clock.unix_now_ns - since_ns) / 1_000_000_000).unwrap_or(0),
            since_ms: u64::try_from(since_ns / 1_000_000).ok(),
        });
    }
}

fn handler_failures() -> Vec<HandlerFailure> {
    let failures = faults::scripts()
        .into_iter()
        .map(|(script, trouble)| HandlerFailure {
            script: script.to_string(),
            failures: trouble.failures,
            seconds_ago: trouble.at.elapsed().as_secs(),
            ended: trouble.ended,
            output: trouble.output,
            is_over: trouble.is_over,
        });
    failures.collect()
}

async fn agent_section(node: &Node) -> diagnosis::Agent {
    diagnosis::Agent {
        http_client: node.last_http_client().await.map(|ip| ip.to_string()),
        name: node.name().to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        addr: node.advertise_addr().to_string(),
        uptime_seconds: node.now().since_start().as_secs(),
        wall_clock_ms: Clock::now(node.now()).unix_now_ns as u64 / 1_000_000,
        unreached_addr: node
            .is_unreached()
            .await
            .then(|| node.advertise_addr().to_string()),
        lost_addr: node.lost_address().map(|ip| ip.to_string()),
    }
}

fn memory_section(node: &Node) -> Option<diagnosis::Memory> {
    // Simulated agents share one process.
    let fullest =
        thane::memory::fullest_limit(Path::new("/")).filter(|_| !node.host().is_simulated())?;
    Some(diagnosis::Memory {
        used_bytes: fullest.used,
        limit_bytes: fullest.limit,
    })
}

async fn line_section(node: &Node) -> diagnosis::Line {
    let report = node.line_report().await;
    diagnosis::Line {
        is_slow: report.is_slow,
        foreign_queue_ms: report.foreign_queue.map(thane::milliseconds),
    }
}

async fn health_section(node: &Node) -> diagnosis::Health {
    let stats = node.stats().await;
    diagnosis::Health {
        health_score: stats.health_score.into(),
        membership_queue: stats.membership_queue as u64,
        intent_queue: stats.intent_queue as u64,
        event_queue: stats.event_queue as u64,
        query_queue: stats.query_queue as u64,
        encrypted: stats.encrypted,
        ..diagnosis::Health::default()
    }
}

async fn settings_section(node: &Node) -> Option<Settings> {
    node.config().await.map(|config| Settings {
        udp_buffer_size: config.udp_buffer_size as u64,
        probe_interval_ms: config.probe_interval.as_millis() as u64,
        probe_timeout_ms: config.probe_timeout.as_millis() as u64,
        tombstone_timeout_seconds: config.tombstone_timeout.as_secs(),
        label: config.label,
    })
}

async fn dropped_packet(node: &Node) -> Option<DroppedPacket> {
    node.last_dropped_packet()
        .await
        .map(|dropped| DroppedPacket {
            from: dropped.from.to_string(),
            seconds_ago: node.now().since(dropped.at).as_secs(),
            error: dropped.error.to_string(),
        })
}

async fn key_use(node: &Node) -> Option<KeyUse> {
    let uses = node.key_uses().await;
    let age = node.key_age().await?;
    uses.last().map(|used| KeyUse {
        packets: used.packets,
        streams: used.streams,
        window_seconds: node.now().since(used.since).as_secs(),
        age_seconds: age.as_secs(),
    })
}

/// Queries all members for their keys.
async fn list_keys(node: &Node) -> anyhow::Result<KeyReport> {
    match tokio::time::timeout(KEYS_TIMEOUT, node.list_keys()).await {
        Ok(report) => Ok(report?),
        Err(_elapsed) => {
            bail!(
                "not all members reported their keys within {} seconds",
                KEYS_TIMEOUT.as_secs()
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use thane::identity::IdentityCounters;
    use thane_api::doctor::{Counters, WireForm as _};

    use super::*;

    #[tokio::test]
    async fn the_agent_reports_every_counter_that_the_doctor_reads() {
        let key = thane::access::OperatorKey::generate().unwrap().public_key();
        let node = Node::builder()
            .bind("127.0.0.1:0")
            .operator_keys([key])
            .start()
            .await
            .unwrap();
        let mut reported = readings(&node).await;
        reported.extend(IdentityCounters::default().named());
        let mut missing = Counters::default().into_wire();
        missing.retain(|name, _| !reported.contains_key(name.as_str()));
        // These two describe the window, and are added to it later.
        assert_eq!(
            missing.into_keys().collect::<Vec<_>>(),
            ["member_restarts", "window_seconds"]
        );
        node.shutdown().await;
    }
}
