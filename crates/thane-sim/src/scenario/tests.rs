//! Tests with fixed plans.

use std::time::Duration;

use thane_core::{Replay, Time};

use super::{Action, Parameters, Planned, Profile, Rules, Scenario};
use crate::byzantine::{Byzantine, Lie};
use crate::network::{Loss, Quality};
use crate::world::HostId;

fn at(millis: u64) -> Time {
    Time::from_start(Duration::from_millis(millis))
}

/// Builds a scenario with faults from 20 s to 30 s. The plan's times are in milliseconds.
fn scenario(hosts: usize, plan: impl IntoIterator<Item = (u64, Action)>) -> Scenario {
    let parameters = Parameters {
        seed: 1,
        hosts,
        profile: Profile::Local,
        rules: Rules::Thane,
        encrypted: false,
        labelled: false,
        compressed: false,
        replay: Replay::Ignore,
        faults_from: at(20_000),
        faults_until: at(30_000),
        quality: Quality::good(),
    };
    let plan = plan.into_iter().map(|(millis, action)| Planned {
        at: at(millis),
        action,
    });
    Scenario {
        parameters,
        plan: plan.collect(),
    }
}

#[test]
fn the_last_member_may_be_leaving_when_the_faults_stop() {
    let alone = scenario(
        2,
        [
            (0, Action::Start(HostId(0))),
            (29_990, Action::Leave(HostId(0))),
        ],
    );
    let report = alone.run().unwrap_or_else(|failure| panic!("{failure}"));
    assert_eq!(
        (report.tally.starts, report.tally.leaves),
        (2, 1),
        "a new process replaces the one that left"
    );
}

#[test]
fn the_network_degrades_even_without_planned_steps() {
    let mut quiet = scenario(
        4,
        (0..4).map(|host| (u64::from(host) * 100, Action::Start(HostId(host)))),
    );
    let lost = |scenario: &Scenario| {
        scenario
            .run()
            .unwrap_or_else(|failure| panic!("{failure}"))
            .tally
            .packets_lost
    };
    assert_eq!(lost(&quiet), 0);
    quiet.parameters.quality.loss = Loss::Uniform(0.3);
    assert!(lost(&quiet) > 10);
}

/// Shrunk from a sweep failure (seed 454541307578). Two members that meet only through replayed
/// packets exchange no state, so their clocks differ. A member that starts a new cluster keeps its
/// old clock, and ignores earlier events.
#[test]
fn a_member_that_starts_a_new_cluster_ignores_older_events() {
    let replays = Byzantine {
        pace: Duration::from_nanos(474_587_866),
        messages: 297,
        has_key: true,
        lies: vec![Lie::Replayed],
    };
    let first = HostId(0);
    let second = HostId(1);
    let mut met_by_replay = scenario(
        2,
        [
            (0, Action::Disk(first, false)),
            (0, Action::Disk(second, false)),
            (0, Action::Start(first)),
            (0, Action::Start(second)),
            (108, Action::Byzantine(replays)),
            (13_219, Action::Leave(first)),
            (16_216, Action::UserEvent(second)),
            (23_878, Action::Leave(second)),
            (33_671, Action::Restart(second)),
            (48_610, Action::Restart(first)),
        ],
    );
    let parameters = &mut met_by_replay.parameters;
    parameters.seed = 454_541_307_579;
    parameters.profile = Profile::Lan;
    parameters.faults_from = at(0);
    parameters.faults_until = at(55_262);
    let report = met_by_replay
        .run()
        .unwrap_or_else(|failure| panic!("{failure}"));
    assert_eq!(
        (report.tally.leaves, report.operator_joins),
        (2, 0),
        "the members meet without a join"
    );
}
