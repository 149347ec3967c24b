//! Locations ("places" in the code): groups of nearby members, defined by tags or else derived from
//! network coordinates.
//!
//! The map in the web UI shows locations, and `thane doctor` uses them to detect that a whole site
//! has failed.

mod group;
mod plane;
mod silence;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::distance::round_trip_ms;
use group::{Group, groups};
use serde::Serialize;
pub use silence::Silence;
use thane::{CollectExt, Coordinate, LastAnswer, Member};

/// Maximum relative error of a usable coordinate.
const ERROR_MAX: f64 = 0.6;
/// Round-trip times count as unchanged if they differ by at most this many milliseconds, or this
/// fraction of the old value. Coordinates always drift a little.
const SAME_MS: f64 = 2.0;
const SAME_SHARE: f64 = 0.25;

/// A location on the map.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Place {
    pub name: String,
    /// The position on a flat map, in milliseconds of round-trip time.
    x: f64,
    y: f64,
    /// The round-trip time to each location in milliseconds, or `None` if it has not been measured
    /// yet.
    trips: Vec<Option<f64>>,
    /// The typical round-trip time between its members.
    inside_ms: Option<f64>,
}

/// A member's position.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
pub struct Spot {
    /// The index of its location, or `None` if it has neither a location tag nor a coordinate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub place: Option<usize>,
    /// The round-trip time from the local member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ms: Option<f64>,
}

/// The locations in a cluster. Their indexes are stable, and so are their positions as long as
/// round-trip times stay about the same.
#[derive(Debug, Default)]
pub struct Places {
    list: Vec<Place>,
    spots: BTreeMap<Arc<str>, Spot>,
    /// The members around which locations were clustered by coordinates.
    centres: Vec<Arc<str>>,
    /// Changes that have not been collected yet.
    moved: Moved,
}

/// A member's measurements of its distance to the others.
#[derive(Debug, Default)]
pub struct Measured {
    pub coordinates: BTreeMap<Arc<str>, Coordinate>,
    /// The round-trip times of its own probes.
    pub answers: BTreeMap<Arc<str>, LastAnswer>,
}

impl Measured {
    /// Returns the coordinates that have converged, which takes a member about two minutes.
    fn settled(&self) -> BTreeMap<Arc<str>, Coordinate> {
        let settled = self
            .coordinates
            .iter()
            .filter(|(_, coordinate)| coordinate.error <= ERROR_MAX);
        settled
            .map(|(name, coordinate)| (Arc::clone(name), coordinate.clone()))
            .collect_map()
    }

    /// Returns the last round-trip time that this member measured directly, in milliseconds.
    fn answer_ms(&self, name: &str) -> Option<f64> {
        let rtt = self.answers.get(name)?.rtt?;
        Some(rtt.as_secs_f64() * 1e3)
    }
}

/// The changes that updates have made.
#[derive(Debug, Default)]
pub struct Moved {
    /// Members whose position has changed.
    pub members: BTreeSet<Arc<str>>,
    /// Whether the list of locations has changed.
    pub has_new_places: bool,
}

impl Places {
    /// Returns all locations. Some may no longer have members.
    pub fn all(&self) -> &[Place] {
        &self.list
    }

    /// Returns a member's position, as far as it is known.
    pub fn spot(&self, name: &str) -> Spot {
        self.spots.get(name).copied().unwrap_or_default()
    }

    /// Recomputes the position of every member. `own` is the member whose view this is.
    pub fn update(&mut self, own: &str, members: &[Member], measured: &Measured) {
        let coordinates = &measured.settled();
        let groups = groups(members, coordinates, &mut self.centres);
        let numbers = self.number(&groups);
        let former = std::mem::take(&mut self.spots);
        let here = coordinates.get(own);
        for (group, number) in groups.iter().zip(&numbers) {
            for name in &group.members {
                self.spots.insert(
                    Arc::clone(name),
                    Spot {
                        place: Some(*number),
                        ms: None,
                    },
                );
            }
        }
        for member in members {
            let name = &member.name;
            let ms = if **name == *own {
                Some(0.0)
            } else {
                measured
                    .answer_ms(name)
                    .or_else(|| round_trip_ms(here?, coordinates.get(name)?))
            };
            self.spots.entry(Arc::clone(name)).or_default().ms = ms.map(rounded);
        }
        self.moved
            .members
            .retain(|name| self.spots.contains_key(name));
        for (name, spot) in &mut self.spots {
            let before = former.get(name).copied().unwrap_or_default();
            if before.place == spot.place && is_same(before.ms, spot.ms) {
                *spot = before;
            } else {
                self.moved.members.insert(Arc::clone(name));
            }
        }
        self.moved.has_new_places |= self.measure(own, &groups, &numbers, coordinates);
    }

    /// Returns the changes since the last call.
    pub fn take_moved(&mut self) -> Moved {
        std::mem::take(&mut self.moved)
    }

    /// Assigns each group the index of the location with its name. A new group gets the first
    /// unused index.
    fn number(&self, groups: &[Group]) -> Vec<usize> {
        let mut numbers: Vec<_> = groups
            .iter()
            .map(|group| self.list.iter().position(|place| place.name == group.name))
            .collect();
        let mut free = (0..).filter({
            let taken = numbers.clone();
            move |number| !taken.contains(&Some(*number))
        });
        for number in &mut numbers {
            *number = number.or_else(|| free.next());
        }
        numbers.into_iter().flatten().collect()
    }

    /// Computes the distances between locations, and returns whether the map has changed.
    fn measure(
        &mut self,
        own: &str,
        groups: &[Group],
        numbers: &[usize],
        coordinates: &BTreeMap<Arc<str>, Coordinate>,
    ) -> bool {
        let count = numbers
            .iter()
            .map(|number| number + 1)
            .max()
            .unwrap_or_default()
            .max(self.list.len());
        let mut names: Vec<_> = (0..count)
            .map(|at| self.list.get(at).map(|it| it.name.clone()))
            .collect();
        let mut middles = vec![None; count];
        let mut inside = vec![None; count];
        for (group, number) in groups.iter().zip(numbers) {
            names[*number] = Some(group.name.clone());
            middles[*number] = group.middle(coordinates);
            inside[*number] = group.inside_ms(coordinates).map(rounded);
        }
        // Between the local member and another single-member location, use the measured round-trip
        // time.
        let alone = |number: usize| {
            let group = numbers
                .iter()
                .position(|candidate| *candidate == number)
                .map(|at| &groups[at]);
            group
                .filter(|group| group.members.len() == 1)
                .map(|group| &group.members[0])
        };
        let own_trip = |a: usize, b: usize| {
            let from = alone(a)?;
            let to = alone(b)?;
            if **from == *own {
                self.spot(to).ms
            } else {
                self.spot(from).ms.filter(|_| **to == *own)
            }
        };
        let trip = |a: usize, b: usize| match (middles[a], middles[b]) {
            _ if a == b => Some(0.0),
            _ if own_trip(a, b).is_some() => own_trip(a, b),
            (Some(a), Some(b)) => round_trip_ms(a, b).map(rounded),
            _ => None,
        };
        let trips: Vec<Vec<_>> = (0..count)
            .map(|a| (0..count).map(|b| trip(a, b)).collect())
            .collect();
        let is_kept = self.list.len() == count
            && self
                .list
                .iter()
                .zip(&names)
                .all(|(place, name)| Some(&place.name) == name.as_ref())
            && self.list.iter().zip(&trips).all(|(place, trips)| {
                place
                    .trips
                    .iter()
                    .zip(trips)
                    .all(|(before, now)| is_same(*before, *now))
            });
        if is_kept {
            return false;
        }
        let points = plane::flatten(&trips);
        let places = names.into_iter().zip(trips).zip(points).zip(inside);
        self.list = places
            .map(|(((name, trips), (x, y)), inside_ms)| Place {
                name: name.unwrap_or_default(),
                x: rounded(x),
                y: rounded(y),
                trips,
                inside_ms,
            })
            .collect();
        true
    }
}

/// Whether two round-trip times are close enough to count as unchanged.
fn is_same(before: Option<f64>, now: Option<f64>) -> bool {
    match (before, now) {
        (Some(before), Some(now)) => (before - now).abs() <= SAME_MS.max(SAME_SHARE * before),
        (before, now) => before.is_some() == now.is_some(),
    }
}

/// Rounds to two decimals, since more would only waste space.
fn rounded(ms: f64) -> f64 {
    (ms * 100.0).round() / 100.0
}

#[cfg(test)]
mod tests;
