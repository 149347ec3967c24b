//! Checks of the key spaces and the service catalog: freshness, capacity, and which keys Consul's
//! `/v1/kv` serves.

use std::collections::BTreeMap;
use std::time::Duration;

use thane::CollectExt;
use thane_term::format::span;
use thane_wire::rpc::{Member, MemberStatus};

use super::diagnosis::{self, Diagnosis};
use super::finding::{Finding, Severity, some_of};
use super::pressure::is_line_full;
use super::view::View;
use crate::backup::RESTORE_MARKER;
use crate::key_space::KeySpace;

/// The usage in percent at which a key space is reported as nearly full, and as full. The alert
/// rules use the same thresholds.
const NEARLY_FULL: u64 = 80;
const FULL: u64 = 99;

/// Loading is normal for this long after the agent starts.
const LOADING_EXPECTED: Duration = Duration::from_secs(30);

/// A replicated view, and how to report its problems.
struct Replica {
    /// Its section in a diagnosis.
    section: fn(&Diagnosis) -> &diagnosis::Replica,
    name: &'static str,
    stale: (&'static str, Severity),
    loading: &'static str,
    /// The remedy for a replica that is stale or loading.
    reconnect: &'static str,
    capacities: &'static [Capacity],
}

/// A limit of a key space.
struct Capacity {
    unit: Unit,
    kind: &'static str,
    remedy: &'static str,
}

#[derive(Clone, Copy)]
enum Unit {
    Bytes,
    Keys,
    Records,
    Sessions,
}

const RECONNECT_MEMBERS: &str = "Check the network between this agent and the other members, and its -retry-join addresses. It \
     catches up automatically. If the missing members are gone permanently, remove them with \
     'thane force-leave', and from the seeds.";

const FIND_CLUSTER: &str = "An agent that has never caught up waits for a member that has. Check that each agent \
     reaches one of its seeds, that the voters are running, and that the other members \
     are not cut off: run 'thane doctor' on them. Remove seeds that are gone from -retry-join, and \
     members that are gone with 'thane force-leave'.";

const WAIT_FOR_LINE: &str = "This agent's line is full, so it is probably still catching up. Wait, \
     and do not restart it. If this lasts, the cluster changes faster than the line can carry: \
     write less, or give this site a separate cell.";

const CHECK_SITE_LINE: &str = "This agent cannot reach the other cells. Check the site's line and its \
     seeds. It catches up automatically.";

const OPERATOR_RECORDS_FULL: &str = "At the limit, no token or policy can be created. Revoke unused tokens, and forget old records \
     with 'thane operator checkpoint'.";

const REPLICAS: [Replica; 6] = [
    Replica {
        section: |it| &it.replica_operator,
        name: "operator records",
        stale: ("operator-stale", Severity::Warning),
        loading: "operator-loading",
        reconnect: RECONNECT_MEMBERS,
        capacities: &[
            Capacity {
                unit: Unit::Records,
                kind: "operator-records-full",
                remedy: OPERATOR_RECORDS_FULL,
            },
            Capacity {
                unit: Unit::Bytes,
                kind: "operator-records-full",
                remedy: OPERATOR_RECORDS_FULL,
            },
        ],
    },
    Replica {
        section: |it| &it.replica_consistent,
        name: "consistent keys",
        stale: ("consistent-stale", Severity::Error),
        loading: "consistent-loading",
        reconnect: "Locks and consistent reads fail here until this agent reaches a leader with a \
                    quorum. Run 'thane voters status', and check the network between this agent \
                    and the voters.",
        capacities: &[
            Capacity {
                unit: Unit::Bytes,
                kind: "consistent-full",
                remedy: "At the limit, the voters reject writes other than locks and small \
                         records. With the administrator's token, delete unused keys ('thane kv \
                         -consistent list'), or run 'thane voters resize'.",
            },
            Capacity {
                unit: Unit::Sessions,
                kind: "sessions-full",
                remedy: "At the limit, no client can open a session to acquire a lock. Run 'thane \
                         voters status', and look for a client that opens sessions without a lease \
                         and never ends them.",
            },
        ],
    },
    Replica {
        section: |it| &it.replica_store,
        name: "store",
        stale: ("kv-stale", Severity::Warning),
        loading: "kv-loading",
        reconnect: RECONNECT_MEMBERS,
        capacities: &store_capacities(
            "At the limit, the store rejects writes. With the administrator's token, delete unused \
             keys ('thane kv -store list').",
        ),
    },
    Replica {
        section: |it| &it.replica_shared,
        name: "shared store",
        stale: ("kv-stale", Severity::Warning),
        loading: "kv-loading",
        reconnect: RECONNECT_MEMBERS,
        capacities: &store_capacities(
            "At the limit, the shared store rejects writes. With the administrator's token, delete \
             unused keys ('thane kv -shared list').",
        ),
    },
    Replica {
        section: |it| &it.replica_catalog,
        name: "service catalog",
        stale: ("catalog-stale", Severity::Warning),
        loading: "catalog-loading",
        reconnect: RECONNECT_MEMBERS,
        capacities: &store_capacities(
            "At the limit, /v1/catalog/register fails. Find unused external nodes in \
             /v1/catalog/nodes, and deregister them.",
        ),
    },
    Replica {
        section: |it| &it.replica_cells,
        name: "directory of cells",
        stale: ("cells-stale", Severity::Warning),
        loading: "cells-loading",
        reconnect: "Check this agent's seeds, and the network to the rest of its cell and to the \
                    other cells. Commands to all cells and key changes fail while the directory is \
                    loading.",
        capacities: &[],
    },
];

const fn store_capacities(remedy: &'static str) -> [Capacity; 2] {
    let kind = "kv-nearly-full";
    [
        Capacity {
            unit: Unit::Bytes,
            kind,
            remedy,
        },
        Capacity {
            unit: Unit::Keys,
            kind,
            remedy,
        },
    ]
}

/// Whether a full line is the likely reason for a replica's state. With a member down, it may not be.
fn is_catching_up(view: &View) -> bool {
    let has_failed = |member: &Member| member.status == MemberStatus::Failed;
    is_line_full(view) && !view.members.iter().any(has_failed)
}

/// Whether the agent is the only member of its cell, and misses another cell.
fn is_lone_site(view: &View) -> bool {
    let diagnosis = &view.diagnosis;
    let misses_cell =
        diagnosis.cell.has_fleet == Some(false) || !diagnosis.cells_unreachable.is_empty();
    misses_cell && view.members.len() == 1
}

/// Reports the replicas of one agent that are stale or loading.
pub(super) fn freshness(view: &View) -> impl Iterator<Item = Finding> {
    REPLICAS.iter().filter_map(|replica| {
        let section = (replica.section)(&view.diagnosis);
        let state = section.freshness.as_deref()?;
        let age_ms = section.age_ms.unwrap_or(0);
        let stale_since =
            (state == "stale").then(|| view.diagnosis.agent.wall_clock_ms.saturating_sub(age_ms));
        let (kind, severity, what) = match state {
            "stale" => {
                let age = span(Duration::from_millis(age_ms));
                (
                    replica.stale.0,
                    replica.stale.1,
                    format!("has been stale for {age}, and may be missing changes"),
                )
            }
            "loading" => {
                let severity = if view.uptime() < LOADING_EXPECTED {
                    Severity::Note
                } else {
                    Severity::Warning
                };
                let uptime = span(view.uptime());
                (
                    replica.loading,
                    severity,
                    format!("is still loading, and cannot be read; the agent started {uptime} ago"),
                )
            }
            _ => return None,
        };
        let what = format!("the replica on {} {what}", view.name());
        let headline = format!("This agent's replica of the {} is {state}", replica.name);
        let remedy = if is_catching_up(view) {
            WAIT_FOR_LINE
        } else if is_lone_site(view) {
            CHECK_SITE_LINE
        } else if state == "loading" && replica.reconnect == RECONNECT_MEMBERS {
            FIND_CLUSTER
        } else {
            replica.reconnect
        };
        let finding = Finding::new(severity, kind, replica.name, what, remedy);
        Some(finding.in_short(replica.name, headline, remedy, stale_since))
    })
}

/// Reports the limits that the cluster is close to.
pub(super) fn capacity(view: &View) -> impl Iterator<Item = Finding> {
    let limits = REPLICAS.iter().flat_map(|replica| {
        replica
            .capacities
            .iter()
            .map(move |capacity| (replica, capacity))
    });
    limits.filter_map(|(replica, &Capacity { unit, kind, remedy })| {
        let section = (replica.section)(&view.diagnosis);
        let (used, max, shift, unit) = match unit {
            Unit::Bytes => (section.bytes?, section.bytes_max?, 20, "MiB"),
            Unit::Keys => (section.keys?, section.keys_max?, 0, "keys"),
            Unit::Records => (section.records?, section.records_max?, 0, "records"),
            Unit::Sessions => (section.sessions?, section.sessions_max?, 0, "sessions"),
        };
        let percent = used
            .saturating_mul(100)
            .checked_div(max)
            .filter(|percent| *percent >= NEARLY_FULL)?;
        let (severity, state) = if percent >= FULL {
            (Severity::Error, "full")
        } else {
            (Severity::Warning, "nearly full")
        };
        let amount = format!("{} of {} {unit}", used >> shift, max >> shift);
        Some(Finding::new(
            severity,
            kind,
            replica.name,
            format!("{state}, with {amount} in use ({percent}%)"),
            remedy,
        ))
    })
}

/// Reports a voter that is running out of memory for remembering which keys its members hold.
pub(super) fn watched_keys(view: &View) -> Option<Finding> {
    let replica = &view.diagnosis.replica_consistent;
    let what = if let Some(voter) = &replica.voter_without_room {
        format!("voter {voter} has no memory left to remember the keys that this agent holds")
    } else {
        let (used, max) = replica.watched_bytes.zip(replica.watched_bytes_max)?;
        let percent = used.saturating_mul(100).checked_div(max);
        percent.filter(|percent| *percent >= NEARLY_FULL)?;
        let [used, max] = [used >> 20, max >> 20];
        format!("this voter uses {used} of {max} MiB to remember the keys that other members hold")
    };
    let remedy = "The limit is 256 MiB, or an eighth of the voter's memory limit. Beyond it, members \
                  list all their keys in every poll. Watch prefixes instead of many single keys, or \
                  give the voters more memory.";
    Some(Finding::warning(
        "watches-full",
        "consistent keys",
        what,
        remedy,
    ))
}

/// Reports a restore that has not finished.
pub(super) fn incomplete_restore(view: &View) -> Option<Finding> {
    (view.diagnosis.replica_store.restore.as_deref() == Some("incomplete")).then(|| {
        let what = "a restore is in progress or was interrupted, so the store and topics may be \
                    only partly restored, and backups fail";
        let remedy = format!(
            "Let the restore finish, or run it again. To accept the current data instead, run \
             'thane kv -store delete {RESTORE_MARKER}'."
        );
        Finding::warning("restore-incomplete", "store", what, remedy)
    })
}

/// The key space that an agent reports as its `-http-kv` setting.
fn reported_space(setting: &str) -> &str {
    if setting == "order" {
        KeySpace::Consistent.name()
    } else {
        setting
    }
}

impl Diagnosis {
    /// The number of live members that reported no key space: they select none, did not respond, or
    /// were not queried.
    pub const fn unchecked_agents(&self) -> u64 {
        self.survey.skipped + self.survey.unset
    }

    /// Lists the agents that are known to serve a key space, and could serve the other.
    pub fn agents_serving(&self, space: KeySpace) -> Vec<String> {
        let serving = self
            .http_kv
            .iter()
            .filter(|(_, setting)| reported_space(setting) == space.name());
        serving
            .map(|(name, _)| name.clone())
            .filter(|name| !self.identity_store_only.contains(name))
            .collect()
    }
}

/// Reports agents that serve different keys at `/v1/kv`.
pub(super) fn http_kv(own: &View, peers: &[View]) -> Option<Finding> {
    let settings = peers
        .iter()
        .chain([own])
        .flat_map(|view| &view.diagnosis.http_kv)
        .collect_map();
    let mut members: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    // These members have no choice, and another finding lists them.
    let store_only = &own.diagnosis.identity_store_only;
    for (member, setting) in settings
        .into_iter()
        .filter(|(member, _)| !store_only.contains(*member))
    {
        members
            .entry(reported_space(setting))
            .or_default()
            .push(member);
    }
    if members.len() < 2 {
        return None;
    }
    let sides: Vec<_> = members
        .iter()
        .map(|(setting, names)| format!("'{setting}' on {}", some_of(names)))
        .collect();
    let sides = sides.join(", but ");
    let what =
        format!("the agents serve different keys at /v1/kv, because the kv setting is {sides}");
    let remedy = "Set the same -kv on every agent, and restart the agents that change. Then \
                  collect the keys in that key space with 'thane kv move -to=SPACE'.";
    let finding = Finding::error("http-kv-differs", "-http-kv", what, remedy);
    Some(finding.in_short(
        "-http-kv",
        "The agents disagree about the kv setting",
        format!("It is {sides}. {remedy}"),
        None,
    ))
}

/// Describes the part of [`http_kv`] that could not be checked.
pub(super) fn unchecked(own: &View) -> Option<String> {
    let skipped = own.diagnosis.survey.skipped;
    (skipped > 0).then(|| {
        format!(
            "the -http-kv setting of {skipped} of the members: they do not serve HTTP, \
             did not respond, or were not in the sample"
        )
    })
}
