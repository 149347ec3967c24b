//! The JSON form of scenarios, which a failure prints so that it can be replayed.

use serde::{Deserialize, Serialize};
use thane_core::{Prune, Replay};
use thiserror::Error;

use super::{Action, Scenario};
use crate::world::HostId;

/// Maximum number of hosts in a plan file. More would not fit in any machine's memory.
const HOSTS_MAX: usize = 100_000;

/// The reason why a plan is invalid.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("invalid plan: {0}")]
pub struct PlanError(String);

impl Scenario {
    /// Serializes the scenario as one line of JSON. Durations are written like `1500ms`, and a
    /// point in time is written as the duration since the start. On input, both may also be numbers
    /// of seconds. Hosts are numbered from 0.
    ///
    /// # Panics
    /// Never, because every field can be represented in JSON.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("invariant: a scenario is always serializable")
    }

    /// Parses the output of [`Scenario::to_json`], which may have been reformatted or edited.
    ///
    /// # Errors
    /// If the text is not valid JSON, has unknown fields, refers to a nonexistent host, or has
    /// steps out of order.
    pub fn from_json(text: &str) -> Result<Self, PlanError> {
        let scenario: Self =
            serde_json::from_str(text).map_err(|error| PlanError(error.to_string()))?;
        let hosts = scenario.parameters.hosts;
        if !(1..=HOSTS_MAX).contains(&hosts) {
            return Err(PlanError(format!(
                "it has {hosts} hosts, but must have 1 to {HOSTS_MAX}"
            )));
        }
        for planned in &scenario.plan {
            if let Some(host) = planned
                .action
                .hosts()
                .into_iter()
                .find(|host| host.index() >= hosts)
            {
                return Err(PlanError(format!(
                    "host {} of {:?} does not exist; the plan has {hosts} hosts",
                    host.0, planned
                )));
            }
        }
        if !scenario.plan.is_sorted_by_key(|planned| planned.at) {
            return Err(PlanError("its steps are not in chronological order".into()));
        }
        Ok(scenario)
    }
}

impl Action {
    /// The hosts that the action refers to.
    pub fn hosts(&self) -> Vec<HostId> {
        self.clone()
            .hosts_mut()
            .into_iter()
            .map(|host| *host)
            .collect()
    }

    fn hosts_mut(&mut self) -> Vec<&mut HostId> {
        match self {
            Self::Start(host)
            | Self::Crash(host, _)
            | Self::Pause(host, _)
            | Self::UserEvent(host)
            | Self::Publish(host)
            | Self::SetTags(host)
            | Self::Clock(host, _)
            | Self::Disk(host, _)
            | Self::Slow(host, ..)
            | Self::Block(host, _)
            | Self::BreakDisk(host, ..)
            | Self::Restart(host)
            | Self::Move(host)
            | Self::ChangeAddress(host)
            | Self::Query(host)
            | Self::RotateKeys(host)
            | Self::Leave(host) => vec![host],
            Self::Fault(fault, _) => fault.hosts_mut(),
            Self::Partition(side) => side.iter_mut().collect(),
            Self::CutOneWay(from, to) => vec![from, to],
            Self::ForceLeave { by, target, .. } => vec![by, target],
            Self::Heal | Self::Topology(_) | Self::Byzantine(_) => Vec::new(),
        }
    }

    /// Renumbers the action's hosts with `map`. Returns `None` if `map` drops a host that the
    /// action requires.
    pub(crate) fn with_hosts(&self, map: impl Fn(HostId) -> Option<HostId>) -> Option<Self> {
        if let Self::Partition(side) = self {
            let side: Vec<_> = side.iter().filter_map(|host| map(*host)).collect();
            return (!side.is_empty()).then_some(Self::Partition(side));
        }
        if let Self::Fault(fault, span) = self {
            return Some(Self::Fault(fault.with_hosts(map)?, *span));
        }
        let mut moved = self.clone();
        for host in moved.hosts_mut() {
            *host = map(*host)?;
        }
        Some(moved)
    }
}

/// Serializes a [`thane_core::Time`] as the duration since the start.
pub(super) mod moment {
    use serde::{Deserializer, Serializer};
    use thane_core::Time;

    use crate::span;

    #[expect(
        clippy::trivially_copy_pass_by_ref,
        reason = "serde requires this signature"
    )]
    pub(in crate::scenario) fn serialize<S: Serializer>(
        moment: &Time,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        span::serialize(&moment.since_start(), to)
    }

    pub(in crate::scenario) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Time, D::Error> {
        span::deserialize(from).map(Time::from_start)
    }
}

/// The serialized form of [`Replay`].
#[derive(Serialize, Deserialize)]
#[serde(remote = "Replay", rename_all = "snake_case")]
pub(super) enum ReplayWord {
    Old,
    Ignore,
}

/// The serialized form of [`Prune`].
#[derive(Serialize, Deserialize)]
#[serde(remote = "Prune", rename_all = "snake_case")]
pub(super) enum PruneWord {
    Erase,
    Keep,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_drawn_scenario_survives_being_written_and_read() {
        for seed in 0..300 {
            let scenario = Scenario::draw(seed);
            assert_eq!(
                Scenario::from_json(&scenario.to_json()),
                Ok(scenario),
                "seed {seed}"
            );
        }
    }

    #[test]
    fn invalid_plans_are_rejected_with_a_reason() {
        let good = Scenario::draw(1).to_json();
        let refused = |text: &str| {
            Scenario::from_json(text)
                .expect_err("it is no plan")
                .to_string()
        };
        assert!(refused("{}").contains("missing field `parameters`"));
        assert!(
            refused(&good.replacen(
                "\"plan\":[",
                "\"plan\":[{\"at\":0.0,\"action\":{\"start\":4000}},",
                1
            ))
            .contains("host 4000")
        );
        assert!(
            refused(&good.replacen(
                "\"plan\":[",
                "\"plan\":[{\"at\":9e5,\"action\":\"heal\"},",
                1
            ))
            .contains("not in chronological order")
        );
        assert!(
            refused(&good.replacen(
                "\"plan\":[",
                "\"plan\":[{\"at\":-1,\"action\":\"heal\"},",
                1
            ))
            .contains("-1 s")
        );
    }
}
