use std::time::Duration;

use proptest::prelude::*;
use thane::{State, Status, Time, Versions};

use super::*;

fn member(name: &str, dc: &str) -> Member {
    let tags = [("dc".to_owned(), dc.to_owned())]
        .into_iter()
        .filter(|_| !dc.is_empty())
        .collect();
    Member {
        name: name.into(),
        addr: "10.0.0.1:7946".parse().unwrap(),
        meta: thane_wire::tags::encode(&tags).into(),
        status: Status::Alive,
        state: State::Alive,
        state_since: Time::ZERO,
        incarnation: 1,
        status_ltime: 1,
        versions: Versions {
            protocol_min: 1,
            protocol_max: 5,
            protocol_current: 2,
            delegate_min: 2,
            delegate_max: 5,
            delegate_current: 5,
        },
        route: None,
    }
}

/// Returns a coordinate `x` milliseconds from the origin.
fn at(x: f64) -> Coordinate {
    Coordinate {
        vec: vec![x / 1e3, 0.0],
        error: 0.1,
        adjustment: 0.0,
        height: 0.0001,
    }
}

/// Builds members in several sites, each at the given distance in milliseconds from the first.
fn cluster(sites: &[(&str, f64, usize)]) -> (Vec<Member>, Measured) {
    let mut members = Vec::new();
    let mut coordinates = BTreeMap::new();
    for (site, (dc, ms, count)) in sites.iter().enumerate() {
        for number in 0..*count {
            let member = member(&format!("m{site}-{number:02}"), dc);
            coordinates.insert(Arc::clone(&member.name), at(ms + number as f64 / 100.0));
            members.push(member);
        }
    }
    (
        members,
        Measured {
            coordinates,
            ..Measured::default()
        },
    )
}

fn names(places: &Places) -> Vec<&str> {
    places
        .all()
        .iter()
        .map(|place| place.name.as_str())
        .collect()
}

#[test]
fn tags_name_the_places() {
    let (members, coordinates) = cluster(&[("paris", 0.0, 9), ("ohio", 90.0, 4), ("", 90.0, 1)]);
    let mut places = Places::default();
    places.update("m0-00", &members, &coordinates);
    let moved = places.take_moved().members.len();
    assert_eq!(
        (names(&places), moved),
        (vec!["paris", "ohio", "elsewhere"], 14)
    );
    let Spot { place, ms } = places.spot("m1-00");
    assert!(
        place == Some(1) && (ms.unwrap() - 90.2).abs() < 0.1,
        "{ms:?}"
    );
    assert_eq!(
        places.spot("m0-00"),
        Spot {
            place: Some(0),
            ms: Some(0.0)
        }
    );
}

#[test]
fn without_tags_places_are_found_by_round_trips() {
    let (members, mut coordinates) = cluster(&[("", 0.0, 9), ("", 90.0, 4)]);
    let mut places = Places::default();
    coordinates.coordinates.remove("m1-03");
    places.update("m0-00", &members, &coordinates);
    assert_eq!(names(&places), ["near m0-00", "near m1-02"]);
    assert_eq!(
        places.spot("m1-03"),
        Spot::default(),
        "the member has not been measured yet"
    );
    let (members, coordinates) = cluster(&[("", 0.0, 9)]);
    let mut places = Places::default();
    places.update("m0-00", &members, &coordinates);
    assert_eq!(names(&places), ["single location"]);
}

#[test]
fn places_keep_their_numbers_as_members_change() {
    let mut places = Places::default();
    let (members, coordinates) = cluster(&[("paris", 0.0, 9), ("ohio", 90.0, 4)]);
    places.update("m0-00", &members, &coordinates);
    // Now a different location is the largest, one is new, and one is empty.
    let (members, coordinates) = cluster(&[("ohio", 90.0, 9), ("rome", 20.0, 12)]);
    places.update("m0-00", &members, &coordinates);
    assert!(places.take_moved().has_new_places);
    assert_eq!(names(&places), ["rome", "ohio"]);
    assert_eq!(places.spot("m0-01").place, Some(1));
    places.update("m0-00", &members, &coordinates);
    let moved = places.take_moved();
    assert!(moved.members.is_empty() && !moved.has_new_places);
}

#[test]
fn in_a_small_cluster_each_member_is_a_place() {
    let (members, coordinates) = cluster(&[("paris", 0.0, 2), ("ohio", 90.0, 1)]);
    let mut places = Places::default();
    places.update("m0-00", &members, &coordinates);
    assert_eq!(names(&places), ["m0-00", "m0-01", "m1-00"]);
}

#[test]
fn a_new_member_is_measured_by_probes_before_its_coordinate_converges() {
    let (members, mut measured) = cluster(&[("", 0.0, 1), ("", 90.0, 1)]);
    measured
        .coordinates
        .values_mut()
        .for_each(|coordinate| coordinate.error = 1.5);
    let mut places = Places::default();
    places.update("m0-00", &members, &measured);
    assert_eq!(
        (places.spot("m1-00").ms, places.all()[0].trips[1]),
        (None, None)
    );
    let rtt = Some(Duration::from_micros(812));
    measured.answers.insert(
        "m1-00".into(),
        LastAnswer {
            at: Time::ZERO,
            rtt,
            way: thane::AnswerWay::Direct,
        },
    );
    places.update("m0-00", &members, &measured);
    assert_eq!(
        (places.spot("m1-00").ms, places.all()[0].trips[1]),
        (Some(0.81), Some(0.81))
    );
}

#[test]
fn a_place_is_silent_when_its_members_fail_together() {
    let (mut members, coordinates) = cluster(&[("paris", 0.0, 9), ("ohio", 90.0, 6)]);
    let mut places = Places::default();
    places.update("m0-00", &members, &coordinates);
    let at = |seconds| Time::from_start(Duration::from_secs(seconds));
    let mut fail = |first: usize, count: usize, seconds: &[u64]| {
        for (member, seconds) in members[first..first + count].iter_mut().zip(seconds) {
            member.status = Status::Failed;
            member.state_since = at(*seconds);
        }
        let silent = places.silent(&members);
        silent
            .into_iter()
            .map(|silence| {
                (
                    silence.place,
                    silence.failed.len(),
                    silence.members,
                    silence.since,
                )
            })
            .collect::<Vec<_>>()
    };
    assert_eq!(
        fail(9, 4, &[100, 100, 101, 102]),
        [],
        "two of the location's members remain"
    );
    assert_eq!(fail(13, 1, &[103]), [("ohio".to_owned(), 5, 6, at(100))]);
    assert_eq!(
        fail(9, 5, &[100, 900, 1700, 2500, 3300]),
        [],
        "the failures are spread over an hour"
    );
}

proptest! {
    /// Coordinates appear and change in any order.
    #[test]
    fn a_member_always_has_a_place_that_is_there(
        steps in proptest::collection::vec(proptest::collection::btree_map(0..30_u8, 0.0..300.0, 0..30), 1..6)
    ) {
        let members: Vec<_> = (0..30).map(|number| member(&format!("m{number}"), "")).collect();
        let mut places = Places::default();
        for step in steps {
            let coordinates: BTreeMap<Arc<str>, _> =
                step.iter().map(|(number, ms)| (format!("m{number}").into(), at(*ms))).collect();
            let measured = Measured { coordinates, ..Measured::default() };
            places.update("m0", &members, &measured);
            let is_grouped = 2 * measured.coordinates.len() >= members.len();
            for name in measured.coordinates.keys().filter(|_| is_grouped) {
                let place = places.spot(name).place;
                prop_assert!(place.is_some_and(|place| place < places.all().len()), "{name}: {place:?}");
            }
            prop_assert!(places.all().len() <= 13);
        }
    }
}
