//! Invariants about queries.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use thane_core::{QueryId, QueryReply, Time};

use super::{Checker, Observation};
use crate::world::ProcessId;

/// The responders of each query.
#[derive(Debug, Default)]
pub struct Replies {
    /// Members that acknowledged the query, and members that answered it.
    by: BTreeMap<(ProcessId, QueryId), [BTreeSet<String>; 2]>,
}

impl Replies {
    pub(super) fn see(&mut self, process: ProcessId, seen: &Observation) {
        let Observation::Replied { query, reply } = seen else {
            return;
        };
        let (of, from) = match reply {
            QueryReply::Ack { from } => (0, from),
            QueryReply::Response { from, .. } => (1, from),
            QueryReply::Done => return,
        };
        self.by.entry((process, *query)).or_default()[of].insert(from.to_string());
    }

    /// Whether the member acknowledged this process's query, and whether it answered it.
    pub fn of(&self, process: ProcessId, query: QueryId, member: &str) -> (bool, bool) {
        let by = self.by.get(&(process, query));
        let has = |of: usize| by.is_some_and(|by| by[of].contains(member));
        (has(0), has(1))
    }
}

/// How late a timer may fire before it is considered lost.
const LATE: Duration = Duration::from_millis(100);

/// **Queries finish, and replies are not duplicated.** A query yields at most one acknowledgement
/// and one response per member. It finishes by its deadline, or as soon afterwards as its node
/// runs, and then yields nothing more.
#[derive(Debug, Default)]
pub struct QueriesEnd {
    asked: BTreeMap<(ProcessId, QueryId), OpenQuery>,
}

#[derive(Debug, Default)]
struct OpenQuery {
    until: Time,
    acks: BTreeSet<String>,
    answers: BTreeSet<String>,
    is_over: bool,
    /// When its node was first seen running after the deadline.
    late_since: Option<Time>,
}

impl OpenQuery {
    /// Records a reply, and describes it if it breaks the rule.
    fn replied(&mut self, reply: &QueryReply) -> Option<String> {
        if self.is_over {
            return Some(format!("{reply:?} arrived after the query ended"));
        }
        let (from, heard, what) = match reply {
            QueryReply::Ack { from } => (from, &mut self.acks, "acknowledgement"),
            QueryReply::Response { from, .. } => (from, &mut self.answers, "answer"),
            QueryReply::Done => {
                self.is_over = true;
                return None;
            }
        };
        (!heard.insert(from.to_string())).then(|| format!("a second {what} from {from}"))
    }
}

impl QueriesEnd {
    /// Describes a query of this process that should have finished by now, if any.
    fn overdue(&mut self, at: Time, process: ProcessId) -> Option<String> {
        let first = (process, QueryId(0));
        let own = self
            .asked
            .range_mut(first..)
            .take_while(|((asker, _), _)| *asker == process);
        for ((_, query), asked) in own.filter(|(_, asked)| !asked.is_over && asked.until < at) {
            let since = *asked.late_since.get_or_insert(at);
            if at.since(since) > LATE {
                return Some(format!(
                    "query {} should have ended at {}",
                    query.0, asked.until
                ));
            }
        }
        None
    }
}

impl Checker for QueriesEnd {
    fn rule(&self) -> &'static str {
        "a query receives each member's reply at most once, and ends by its deadline"
    }

    fn see(&mut self, at: Time, process: ProcessId, seen: &Observation) -> Result<(), String> {
        match seen {
            Observation::Asked { query, until } => {
                self.asked.insert(
                    (process, *query),
                    OpenQuery {
                        until: *until,
                        ..OpenQuery::default()
                    },
                );
                Ok(())
            }
            // Ignore queries that the simulated application did not send.
            Observation::Replied { query, reply } => {
                let broken = self
                    .asked
                    .get_mut(&(process, *query))
                    .and_then(|asked| asked.replied(reply));
                broken.map_or(Ok(()), |what| Err(format!("query {}: {what}", query.0)))
            }
            Observation::State { .. } => self.overdue(at, process).map_or(Ok(()), Err),
            Observation::Stopped(_) => {
                self.asked.retain(|(asker, _), _| *asker != process);
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
