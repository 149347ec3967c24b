//! Detects silent locations. When many members in one location fail at about the same time, they
//! share a cause.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use thane::{Member, SortExt, Status, Time};

use super::Places;

/// Minimum number of members that must fail together. In a smaller location, all must fail.
const FAILED_MIN: usize = 5;
/// Minimum number of members for a location to count as a site.
const MEMBERS_MIN: usize = 3;
/// Failures within this window count as simultaneous.
const TOGETHER: Duration = Duration::from_secs(60);

/// A location whose members failed together.
#[derive(Debug)]
pub struct Silence {
    pub place: String,
    pub failed: Vec<Arc<str>>,
    /// The total number of members in the location.
    pub members: usize,
    pub since: Time,
}

impl Places {
    /// Returns the locations whose members failed together.
    pub fn silent(&self, members: &[Member]) -> Vec<Silence> {
        let mut by_place: BTreeMap<usize, Vec<&Member>> = BTreeMap::new();
        for member in members
            .iter()
            .filter(|member| member.status != Status::Left)
        {
            if let Some(place) = self.spot(&member.name).place {
                by_place.entry(place).or_default().push(member);
            }
        }
        let silent = |(place, members): (usize, Vec<&Member>)| {
            let mut failed: Vec<_> = members
                .iter()
                .filter(|member| member.status == Status::Failed)
                .collect();
            failed.sort_indirect_by_key(|member| member.state_since);
            let latest = failed.last()?.state_since;
            let first = failed
                .iter()
                .position(|member| latest.since(member.state_since) <= TOGETHER)?;
            let together = &failed[first..];
            let is_site =
                members.len() >= MEMBERS_MIN && together.len() >= FAILED_MIN.min(members.len());
            is_site.then(|| Silence {
                place: self.all()[place].name.clone(),
                failed: together
                    .iter()
                    .map(|member| Arc::clone(&member.name))
                    .collect(),
                members: members.len(),
                since: together[0].state_since,
            })
        };
        by_place.into_iter().filter_map(silent).collect()
    }
}
