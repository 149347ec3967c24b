//! Places: members that lie near each other. Tags name them, or else they are found from network coordinates.
//!
//! The map of the [live page](crate::page) shows places, and `thane doctor` knows by them that a whole site fell silent.

mod distance;
mod group;
mod plane;
mod silence;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::Serialize;
use thane::{Coordinate, LastAnswer, Member};

pub(crate) use self::distance::round_trip_ms;
use group::{Group, groups};
pub(crate) use silence::Silence;

/// The greatest relative error of a coordinate that is used.
const ERROR_MAX: f64 = 0.6;
/// Round trips that differ by less are the same, in milliseconds and as a part of the former one. Coordinates never stand still.
const SAME_MS: f64 = 2.0;
const SAME_SHARE: f64 = 0.25;

/// A place on the map.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Place {
    pub(crate) name: String,
    /// Its point on a flat map, in milliseconds of round trip.
    x: f64,
    y: f64,
    /// The round trip to each place, in milliseconds. `None`: it was not measured yet.
    trips: Vec<Option<f64>>,
    /// The usual round trip between its members.
    inside_ms: Option<f64>,
}

/// Where a member is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
pub(crate) struct Spot {
    /// The number of its place, unless it has neither a tag for it nor a coordinate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) place: Option<usize>,
    /// The round trip from this member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ms: Option<f64>,
}

/// The places of a cluster. They keep their numbers, and their points as long as round trips are about the same.
#[derive(Debug, Default)]
pub(crate) struct Places {
    list: Vec<Place>,
    spots: BTreeMap<Arc<str>, Spot>,
    /// The members around which places were found by coordinates.
    centres: Vec<Arc<str>>,
    /// What nobody has taken yet.
    moved: Moved,
}

/// What a member knows of the ways to the others.
#[derive(Debug, Default)]
pub(crate) struct Measured {
    pub(crate) coordinates: BTreeMap<Arc<str>, Coordinate>,
    /// Round trips of its own probes.
    pub(crate) answers: BTreeMap<Arc<str>, LastAnswer>,
}

impl Measured {
    /// The coordinates that say something. It takes a member some two minutes to find its own.
    fn settled(&self) -> BTreeMap<Arc<str>, Coordinate> {
        let settled = self.coordinates.iter().filter(|(_, it)| it.error <= ERROR_MAX);
        settled.map(|(name, it)| (Arc::clone(name), it.clone())).collect()
    }

    /// The last round trip that this member has measured itself, in milliseconds.
    fn answer_ms(&self, name: &str) -> Option<f64> {
        let rtt = self.answers.get(name)?.rtt?;
        Some(rtt.as_secs_f64() * 1e3)
    }
}

/// What updates have changed.
#[derive(Debug, Default)]
pub(crate) struct Moved {
    /// Members that are elsewhere now.
    pub(crate) members: BTreeSet<Arc<str>>,
    /// Whether the list of places is another one.
    pub(crate) has_new_places: bool,
}

impl Places {
    /// All places. Some may have no members any more.
    pub(crate) fn all(&self) -> &[Place] {
        &self.list
    }

    /// Where a member is, as far as it is known.
    pub(crate) fn spot(&self, name: &str) -> Spot {
        self.spots.get(name).copied().unwrap_or_default()
    }

    /// Places all members anew. `own`: the name of the member whose view this is.
    pub(crate) fn update(&mut self, own: &str, members: &[Member], measured: &Measured) {
        let coordinates = &measured.settled();
        let groups = groups(members, coordinates, &mut self.centres);
        let numbers = self.number(&groups);
        let former = std::mem::take(&mut self.spots);
        let here = coordinates.get(own);
        for (group, number) in groups.iter().zip(&numbers) {
            for name in &group.members {
                let place = Some(*number);
                self.spots.insert(Arc::clone(name), Spot { place, ms: None });
            }
        }
        for member in members {
            let name = &member.name;
            let estimate = || round_trip_ms(here?, coordinates.get(name)?);
            let ms = if **name == *own { Some(0.0) } else { measured.answer_ms(name).or_else(estimate) };
            self.spots.entry(Arc::clone(name)).or_default().ms = ms.map(rounded);
        }
        self.moved.members.retain(|name| self.spots.contains_key(name));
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

    /// Takes what has changed since the last call.
    pub(crate) fn take_moved(&mut self) -> Moved {
        std::mem::take(&mut self.moved)
    }

    /// A group has the number of the place with its name. A new one gets the first place without members.
    fn number(&self, groups: &[Group]) -> Vec<usize> {
        let known = |group: &Group| self.list.iter().position(|place| place.name == group.name);
        let mut numbers: Vec<_> = groups.iter().map(known).collect();
        let mut free = (0..).filter({
            let taken = numbers.clone();
            move |number| !taken.contains(&Some(*number))
        });
        for number in &mut numbers {
            *number = number.or_else(|| free.next());
        }
        numbers.into_iter().flatten().collect()
    }

    /// Measures the ways between places. Returns whether the map is another one.
    fn measure(
        &mut self,
        own: &str,
        groups: &[Group],
        numbers: &[usize],
        coordinates: &BTreeMap<Arc<str>, Coordinate>,
    ) -> bool {
        let count = numbers.iter().map(|number| number + 1).max().unwrap_or_default().max(self.list.len());
        let mut names: Vec<_> = (0..count).map(|at| self.list.get(at).map(|it| it.name.clone())).collect();
        let mut middles = vec![None; count];
        let mut inside = vec![None; count];
        for (group, number) in groups.iter().zip(numbers) {
            names[*number] = Some(group.name.clone());
            middles[*number] = group.middle(coordinates);
            inside[*number] = group.inside_ms(coordinates).map(rounded);
        }
        // From a member that is a place of its own, the way to another such one is measured.
        let alone = |number: usize| {
            let group = numbers.iter().position(|it| *it == number).map(|at| &groups[at]);
            group.filter(|group| group.members.len() == 1).map(|group| &group.members[0])
        };
        let own_trip = |a: usize, b: usize| {
            let (from, to) = (alone(a)?, alone(b)?);
            if **from == *own { self.spot(to).ms } else { self.spot(from).ms.filter(|_| **to == *own) }
        };
        let trip = |a: usize, b: usize| match (middles[a], middles[b]) {
            _ if a == b => Some(0.0),
            _ if own_trip(a, b).is_some() => own_trip(a, b),
            (Some(a), Some(b)) => round_trip_ms(a, b).map(rounded),
            _ => None,
        };
        let trips: Vec<Vec<_>> = (0..count).map(|a| (0..count).map(|b| trip(a, b)).collect()).collect();
        let is_kept = self.list.len() == count
            && self.list.iter().zip(&names).all(|(place, name)| Some(&place.name) == name.as_ref())
            && self.list.iter().zip(&trips).all(|(place, trips)| {
                place.trips.iter().zip(trips).all(|(before, now)| is_same(*before, *now))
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

/// Whether two round trips are the same for a reader.
fn is_same(before: Option<f64>, now: Option<f64>) -> bool {
    match (before, now) {
        (Some(before), Some(now)) => (before - now).abs() <= SAME_MS.max(SAME_SHARE * before),
        (before, now) => before.is_some() == now.is_some(),
    }
}

/// To a hundredth: more digits would only take room.
fn rounded(ms: f64) -> f64 {
    (ms * 100.0).round() / 100.0
}

#[cfg(test)]
mod tests;
