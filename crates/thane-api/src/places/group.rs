//! Groups members by location.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::distance::round_trip_ms;
use thane::{CollectExt, Coordinate, Member, SortExt};

/// Tags that describe a machine's location. The first one that distinguishes members is used to
/// name the locations.
const TAGS: [&str; 7] = ["dc", "datacenter", "region", "site", "zone", "az", "rack"];
/// The location of the few members that do not have the tag.
const ELSEWHERE: &str = "elsewhere";
/// A tag is not used if it is missing from more than 1 in N members, where N is this value.
const ELSEWHERE_SHARE: usize = 5;
/// Maximum number of locations. More would make the map unreadable.
const PLACES_MAX: usize = 12;
/// Maximum cluster size at which each member is a separate location, so that the map shows every
/// round trip.
const ALONE_MAX: usize = 8;
/// Members within this many milliseconds of round-trip time share a location.
const TOGETHER_MS: f64 = 2.0;
/// In a widely spread cluster, members within this fraction of the longest round trip share a
/// location too.
const TOGETHER_SHARE: f64 = 0.1;
/// Existing centers are kept as long as the distance between them exceeds this fraction of the
/// minimum distance between new centers.
const RETAIN_SHARE: f64 = 0.5;
/// The number of members sampled to find the middle of a location.
const SAMPLE: usize = 16;

/// Members that share a location.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Group {
    pub(super) name: String,
    pub(super) members: Vec<Arc<str>>,
}

type Coordinates = BTreeMap<Arc<str>, Coordinate>;

/// Groups the members, largest group first. Without a location tag, members that have no coordinate
/// yet are in no group. `centres` holds the members around which groups were formed last time.
pub(super) fn groups(
    members: &[Member],
    coordinates: &Coordinates,
    centres: &mut Vec<Arc<str>>,
) -> Vec<Group> {
    let groups: BTreeMap<String, Vec<Arc<str>>> = if members.len() <= ALONE_MAX {
        members
            .iter()
            .map(|member| (member.name.to_string(), vec![Arc::clone(&member.name)]))
            .collect_map()
    } else {
        by_tag(members).unwrap_or_else(|| match coordinates.len() * 2 {
            // With fewer than half of the members measured, the rest would appear to be somewhere
            // else.
            measured if measured < members.len() => BTreeMap::new(),
            _ => by_distance(coordinates, centres),
        })
    };
    let mut groups: Vec<_> = groups
        .into_iter()
        .map(|(name, members)| Group { name, members })
        .collect();
    groups.sort_indirect_by_key(|group| std::cmp::Reverse(group.members.len()));
    groups
}

/// Groups by the first tag that nearly all members have, and that has only a few distinct values.
fn by_tag(members: &[Member]) -> Option<BTreeMap<String, Vec<Arc<str>>>> {
    let tags: Vec<_> = members.iter().map(Member::tags).collect();
    TAGS.iter().find_map(|key| {
        let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (member, tags) in members.iter().zip(&tags) {
            let value = tags.get(*key).filter(|value| !value.is_empty());
            let value = value.map_or(ELSEWHERE, String::as_str);
            groups
                .entry(value.to_owned())
                .or_default()
                .push(Arc::clone(&member.name));
        }
        let strangers = groups.get(ELSEWHERE).map_or(0, Vec::len);
        let is_useful = (2..=PLACES_MAX).contains(&groups.len());
        (is_useful && strangers * ELSEWHERE_SHARE <= members.len()).then_some(groups)
    })
}

fn trip(coordinates: &Coordinates, a: &str, b: &str) -> f64 {
    match (coordinates.get(a), coordinates.get(b)) {
        _ if a == b => 0.0,
        (Some(a), Some(b)) => round_trip_ms(a, b).unwrap_or(f64::MAX),
        _ => f64::MAX,
    }
}

/// Assigns each measured member to the nearest center.
fn by_distance(
    coordinates: &Coordinates,
    centres: &mut Vec<Arc<str>>,
) -> BTreeMap<String, Vec<Arc<str>>> {
    *centres = choose_centres(coordinates, centres);
    let mut around: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for name in coordinates.keys() {
        let far = |centre: &&Arc<str>| trip(coordinates, name, centre);
        let nearest = centres.iter().min_by(|a, b| far(a).total_cmp(&far(b)));
        if let Some(centre) = nearest {
            around.entry(centre).or_default().push(Arc::clone(name));
        }
    }
    let is_one = around.len() == 1;
    let name = |centre: &str, count: usize| match count {
        _ if is_one => "single location".to_owned(),
        1 => centre.to_owned(),
        _ => format!("near {centre}"),
    };
    around
        .into_iter()
        .map(|(centre, members)| (name(centre, members.len()), members))
        .collect_map()
}

/// Starts with the previous centers, and adds the member farthest from all centers until every
/// member is near one.
fn choose_centres(coordinates: &Coordinates, former: &[Arc<str>]) -> Vec<Arc<str>> {
    let Some(first) = former
        .iter()
        .chain(coordinates.keys())
        .find(|name| coordinates.contains_key(*name))
    else {
        return Vec::new();
    };
    let mut centres = vec![Arc::clone(first)];
    let mut nearest: Vec<_> = coordinates
        .keys()
        .map(|name| (name, trip(coordinates, name, first)))
        .collect();
    let longest = nearest.iter().map(|(_, ms)| *ms).fold(0.0, f64::max);
    let apart = TOGETHER_MS.max(TOGETHER_SHARE * longest);
    let mut add = |nearest: &mut Vec<(&Arc<str>, f64)>, centre: &Arc<str>| {
        centres.push(Arc::clone(centre));
        for (name, ms) in nearest {
            *ms = ms.min(trip(coordinates, name, centre));
        }
        centres.len()
    };
    for centre in former.iter().skip(1) {
        let far = nearest
            .iter()
            .find(|(name, _)| *name == centre)
            .map(|(_, ms)| *ms);
        if far.is_some_and(|ms| ms > RETAIN_SHARE * apart) {
            add(&mut nearest, centre);
        }
    }
    loop {
        let farthest = nearest.iter().max_by(|a, b| a.1.total_cmp(&b.1)).copied();
        let Some((name, _)) = farthest.filter(|(_, ms)| *ms > apart) else {
            break;
        };
        if add(&mut nearest, name) >= PLACES_MAX {
            break;
        }
    }
    centres
}

impl Group {
    /// Returns the coordinate of a member near the middle of the group.
    pub(super) fn middle<'a>(&self, coordinates: &'a Coordinates) -> Option<&'a Coordinate> {
        let measured: Vec<_> = self
            .members
            .iter()
            .filter_map(|name| coordinates.get(name))
            .collect();
        let some: Vec<_> = measured
            .iter()
            .step_by(measured.len().div_ceil(SAMPLE).max(1))
            .collect();
        let far = |from: &Coordinate| {
            some.iter()
                .filter_map(|to| round_trip_ms(from, to))
                .sum::<f64>()
        };
        some.iter()
            .min_by(|a, b| far(a).total_cmp(&far(b)))
            .map(|it| **it)
    }

    /// Returns the median round-trip time from the middle of the group.
    pub(super) fn inside_ms(&self, coordinates: &Coordinates) -> Option<f64> {
        let middle = self.middle(coordinates)?;
        let others = self.members.iter().filter_map(|name| coordinates.get(name));
        let others = others.filter(|other| !std::ptr::eq(*other, middle));
        let mut trips: Vec<_> = others
            .filter_map(|other| round_trip_ms(middle, other))
            .collect();
        trips.sort_unstable_by(f64::total_cmp);
        trips.get(trips.len() / 2).copied()
    }
}
