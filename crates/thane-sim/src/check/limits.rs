//! Invariants about size.

use std::collections::{BTreeMap, BTreeSet};

use thane_core::Time;

use super::{Checker, Limits, Observation};
use crate::world::ProcessId;

/// The gossip queue holds at most one complaint per member, plus this many. (thane-core:
/// `node/detector/steady.rs`.)
const COMPLAINTS_MAX: usize = 64;
/// Maximum number of names that one forged message can introduce.
const FORGED_NAMES_A_MESSAGE: usize = 50;

/// **Queues and tables stay within their limits.** A node lists no more members than there are
/// names. Its membership queue holds at most one message per member, plus complaints if those are
/// enabled. Serf's queues stay within twice the configured depth, and the health score stays below
/// the configured maximum. Everything else that peers can fill stays within the limit that the core
/// reports for it ([`thane_core::Node::occupancy`]).
#[derive(Debug, Default)]
pub struct WithinLimits {
    names: BTreeSet<String>,
    /// Maximum number of names that may have been forged.
    forged: usize,
    limits: BTreeMap<ProcessId, Limits>,
}

impl Checker for WithinLimits {
    fn rule(&self) -> &'static str {
        "queues and tables stay within their limits"
    }

    fn see(&mut self, _: Time, process: ProcessId, seen: &Observation) -> Result<(), String> {
        match seen {
            Observation::Started { name, limits } => {
                self.names.insert(name.clone());
                self.limits.insert(process, *limits);
                Ok(())
            }
            Observation::Stopped(_) => {
                self.limits.remove(&process);
                Ok(())
            }
            Observation::State { stats, .. } => {
                let Some(limits) = self.limits.get(&process) else {
                    return Ok(());
                };
                let names = self.names.len() + self.forged;
                let depth = if limits.min_queue_depth > 0 {
                    limits.min_queue_depth.max(2 * stats.members)
                } else {
                    limits.queue_depth
                };
                // Between two of the node's depth checks, a queue may briefly grow to twice its
                // limit.
                let depth = 2 * depth;
                let complaints = if limits.complaints {
                    names + COMPLAINTS_MAX
                } else {
                    0
                };
                let rows = [
                    ("members", stats.members, names),
                    ("living members", stats.live, names),
                    (
                        "statements about members",
                        stats.membership_queue,
                        names + complaints,
                    ),
                    ("queued intents", stats.intent_queue, depth),
                    ("queued user events", stats.event_queue, depth),
                    ("queued queries", stats.query_queue, depth),
                    (
                        "health score",
                        stats.health_score as usize,
                        limits.health_score as usize - 1,
                    ),
                ];
                match rows.into_iter().find(|(_, is, limit)| is > limit) {
                    Some((what, is, limit)) => {
                        Err(format!("{what}: {is}, over the limit of {limit}"))
                    }
                    None => Ok(()),
                }
            }
            Observation::Sizes(sizes) => match sizes.iter().find(|size| size.held > size.limit) {
                Some(it) => Err(format!(
                    "{}: {}, over the limit of {}",
                    it.what, it.held, it.limit
                )),
                None => Ok(()),
            },
            _ => Ok(()),
        }
    }

    fn survives_forgery(&mut self, messages: usize) -> bool {
        // A corrupted message can contain as many names as fit in one packet.
        self.forged += messages * FORGED_NAMES_A_MESSAGE;
        true
    }
}
