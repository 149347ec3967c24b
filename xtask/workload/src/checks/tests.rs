mod holders;
mod order;

use super::*;
use Action::{Delete, Put, Read, Rejected, Swap};

const PATIENCE: Duration = Duration::from_secs(10);

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn consul(agent: usize) -> Source {
    Source {
        agent,
        entrance: Entrance::Consul,
    }
}

fn rpc(agent: usize) -> Source {
    Source {
        agent,
        entrance: Entrance::Rpc,
    }
}

fn operation(called: u64, returned: impl Into<Option<u64>>, action: Action) -> Operation {
    Operation {
        source: consul(0),
        called: at(called),
        returned: returned.into().map(at),
        action,
    }
}

fn read(
    source: Source,
    called: u64,
    returned: u64,
    version: impl Into<Option<u64>>,
) -> Observation {
    let called = at(called);
    let returned = at(returned);
    Observation {
        source,
        consistency: Consistency::Stale,
        called,
        returned,
        version: version.into(),
    }
}

/// One tick per second, each from a job with this fencing token.
fn ticks(tokens: &[u64]) -> Vec<Tick> {
    let tick = |(time, token): (u64, &u64)| Tick {
        at: at(time),
        agent: 0,
        job: 1,
        fencing_token: *token,
    };
    (0..).zip(tokens).map(tick).collect()
}

fn holds(check: Check, history: &History) -> bool {
    check.violations(history, PATIENCE).is_empty()
}

#[test]
fn writes_without_a_response_may_take_effect_late_or_never_but_only_once() {
    let put = operation(1, 2, Put(1));
    let lost = operation(3, None, Put(2));
    let delete = operation(3, None, Delete { expected: 1 });
    let get = |time, value| operation(time, time + 1, Read(value));
    let swap = |time, new| {
        operation(
            time,
            time + 1,
            Swap {
                expected: Some(1),
                new,
            },
        )
    };
    for (name, operations, expected) in [
        ("a stale read", vec![put, get(3, None)], false),
        (
            "a write that never lands",
            vec![put, lost, get(5, Some(1))],
            true,
        ),
        (
            "a write that lands late",
            vec![put, lost, get(5, Some(1)), get(7, Some(2))],
            true,
        ),
        (
            "a write that is undone",
            vec![put, lost, get(5, Some(2)), get(7, Some(1))],
            false,
        ),
        (
            "a read of a future write",
            vec![get(1, Some(2)), lost],
            false,
        ),
        (
            "two swaps from one value",
            vec![put, swap(3, 2), swap(5, 3)],
            false,
        ),
        (
            "a rejection by a write that was never read",
            vec![put, lost, operation(5, 6, Rejected)],
            true,
        ),
        (
            "a read of a rejected value",
            vec![put, operation(3, 4, Rejected), get(5, Some(2))],
            false,
        ),
        (
            "a deletion that lands late",
            vec![put, delete, get(5, Some(1)), get(7, None)],
            true,
        ),
        (
            "a deletion that never lands",
            vec![put, delete, get(5, Some(1)), operation(7, 8, Put(3))],
            true,
        ),
        (
            "a deletion of a newer value",
            vec![put, delete, operation(5, 6, Put(3)), get(7, None)],
            false,
        ),
        (
            "a deleted value",
            vec![
                put,
                operation(3, 4, Delete { expected: 1 }),
                get(5, Some(1)),
            ],
            false,
        ),
    ] {
        assert_eq!(
            holds(
                Check::Linearizable,
                &History {
                    operations,
                    ..History::default()
                }
            ),
            expected,
            "{name}"
        );
    }
}

#[test]
fn a_stale_read_is_located_after_a_long_outage() {
    let mut operations = vec![operation(1, 2, Put(1))];
    operations.extend((3..500).map(|time| operation(time, None, Put(time))));
    operations.extend([
        operation(500, 501, Put(2)),
        operation(502, 503, Read(Some(1))),
    ]);
    operations.push(operation(504, 505, Read(Some(2))));
    assert_eq!(
        Check::Linearizable.violations(
            &History {
                operations,
                ..History::default()
            },
            PATIENCE
        ),
        ["no order explains Read(Some(1)) at agent-000 (Consul API), from 502.000s to 503.000s"]
    );
}

#[test]
fn only_a_later_read_at_the_same_agent_must_not_be_older() {
    let first = read(consul(0), 1, 3, 7);
    for (name, second, expected) in [
        ("the same version", read(consul(0), 4, 5, 7), true),
        ("an older version", read(consul(0), 4, 5, 6), false),
        (
            "an older version through the other API",
            read(rpc(0), 4, 5, 6),
            false,
        ),
        ("a concurrent read", read(rpc(0), 2, 5, 6), true),
        ("another agent", read(consul(1), 4, 5, 6), true),
    ] {
        let polled = History {
            polls: vec![first, second],
            ..History::default()
        };
        let watched = History {
            watches: vec![first, second],
            ..History::default()
        };
        assert_eq!(
            [polled, watched].map(|history| holds(Check::Monotonic, &history)),
            [expected; 2],
            "{name}"
        );
    }
}

#[test]
fn a_missing_key_is_a_violation_for_readers_and_watchers() {
    for (version, expected) in [(Some(1), true), (None, false)] {
        let polled = History {
            polls: vec![read(rpc(0), 1, 2, version)],
            ..History::default()
        };
        let watched = History {
            watches: polled.polls.clone(),
            ..History::default()
        };
        assert_eq!(
            [polled, watched].map(|history| holds(Check::NeverMissing, &history)),
            [expected; 2]
        );
    }
}

#[test]
fn every_watcher_must_get_the_announced_version_in_time() {
    let default = Observation {
        consistency: Consistency::Default,
        ..read(consul(0), 1, 6, 7)
    };
    for (name, stale, expected) in [
        ("in time", read(consul(0), 1, 15, 7), true),
        ("during the fault", read(consul(0), 1, 2, 7), true),
        ("too late", read(consul(0), 1, 16, 7), false),
        ("an old version", read(consul(0), 1, 6, 6), false),
        ("only at another agent", read(consul(1), 1, 6, 7), false),
    ] {
        let announcements = vec![Announcement {
            version: 7,
            since: at(5),
        }];
        let history = History {
            agents: vec![0],
            watches: vec![default, stale],
            announcements,
            ..History::default()
        };
        assert_eq!(holds(Check::WatchersCatchUp, &history), expected, "{name}");
    }
}

#[test]
fn each_kind_of_request_must_keep_succeeding_where_a_quorum_is_reachable() {
    let requests = [consul(0), rpc(0)]
        .map(|source| [(source, Read(None)), (source, Put(1))])
        .concat();
    let each_second = |time| {
        requests.iter().map(move |&(source, action)| Operation {
            source,
            ..operation(time, time, action)
        })
    };
    let healthy = History {
        operations: (0..30).flat_map(each_second).collect(),
        ticks: ticks(&[1; 30]),
        periods: vec![Period {
            label: "during a cut".to_owned(),
            began: at(5),
            ended: at(30),
            served: vec![0],
            served_jobs: vec![0],
        }],
        ..History::default()
    };
    assert!(holds(Check::Progress, &healthy));

    let mut failing_writes = healthy.clone();
    for operation in &mut failing_writes.operations {
        if operation.source == rpc(0) && operation.action == Put(1) && operation.called > at(8) {
            operation.returned = None;
        }
    }
    assert_eq!(
        Check::Progress.violations(&failing_writes, PATIENCE),
        ["from 5.00s, during a cut, no progress for 10s: writes at agent-000 (RPC)"]
    );
    failing_writes.periods[0].served.clear();
    assert!(
        holds(Check::Progress, &failing_writes),
        "an agent without a quorum need not make progress"
    );
    assert!(!holds(
        Check::Progress,
        &History {
            ticks: ticks(&[1; 10]),
            ..healthy
        }
    ));
}

#[test]
fn jobs_must_run_one_at_a_time_with_increasing_tokens() {
    for (tokens, expected) in [
        (&[1, 1, 2, 5, 5][..], [true, true]),
        (&[1, 2, 1], [false, true]),
        (&[1, 2, 2, 3, 3, 1], [false, true]),
        (&[2, 2, 1, 1], [true, false]),
    ] {
        let history = History {
            ticks: ticks(tokens),
            ..History::default()
        };
        assert_eq!(
            [Check::Exclusion, Check::Fencing].map(|check| holds(check, &history)),
            expected,
            "{tokens:?}"
        );
    }
    let mut same_token = History {
        ticks: ticks(&[1, 1]),
        ..History::default()
    };
    same_token.ticks[1].job = 2;
    assert!(!holds(Check::Fencing, &same_token));
}
