use super::*;
use crate::history::{Delivery, Landing, Tenure, Write};

fn write(source: Source, called: u64, received: u64) -> Write {
    let delivery = Delivery {
        process: Some(1),
        called: at(called),
        received: Some(at(received)),
        has_succeeded: false,
    };
    Write {
        source,
        bytes: 10,
        delivery,
    }
}

fn success(source: Source, called: u64) -> Write {
    let mut write = write(source, called, called + 1);
    write.delivery.has_succeeded = true;
    write
}

/// A history in which each write has landed with these versions.
fn landed(writes: &[(Write, &[u64])]) -> History {
    let mut history = History::default();
    for (index, (write, versions)) in writes.iter().enumerate() {
        history.writes.push(*write);
        let landing = |&version: &u64| Landing {
            write: index,
            version,
        };
        history.landings.extend(versions.iter().map(landing));
    }
    history
}

#[test]
fn a_write_in_doubt_lands_before_a_later_success_or_never() {
    let cases: [(&str, &[u64], bool); 5] = [
        ("never", &[], true),
        ("before", &[6], true),
        ("in the same log entry", &[7], true),
        ("after", &[8], false),
        ("before, and again after", &[6, 8], false),
    ];
    for (name, versions, expected) in cases {
        let history = landed(&[(write(rpc(0), 1, 3), versions), (success(rpc(0), 3), &[7])]);
        assert_eq!(holds(Check::WriteOrder, &history), expected, "{name}");
    }
}

#[test]
fn only_a_later_success_through_the_same_process_makes_a_write_final() {
    let doubt = write(rpc(0), 1, 3);
    let mut unread = doubt;
    unread.delivery.received = None;
    let mut restarted = success(rpc(0), 4);
    restarted.delivery.process = Some(2);
    for (name, earlier, later, expected) in [
        ("the same entrance", doubt, success(rpc(0), 4), false),
        ("the other entrance", doubt, success(consul(0), 4), false),
        ("another agent", doubt, success(rpc(1), 4), true),
        ("another process", doubt, restarted, true),
        ("a concurrent write", doubt, success(rpc(0), 2), true),
        ("another write in doubt", doubt, write(rpc(0), 4, 5), true),
        (
            "a write that the agent has not read",
            unread,
            success(rpc(0), 4),
            true,
        ),
    ] {
        let history = landed(&[(earlier, &[8]), (later, &[7])]);
        assert_eq!(holds(Check::WriteOrder, &history), expected, "{name}");
    }
}

#[test]
fn a_concurrent_write_does_not_hide_an_overtaken_one() {
    let mut concurrent = success(consul(0), 2);
    concurrent.delivery.received = Some(at(6));
    let history = landed(&[
        (write(rpc(0), 1, 3), &[9]),
        (concurrent, &[8]),
        (success(rpc(0), 4), &[7]),
    ]);
    assert_eq!(
        Check::WriteOrder.violations(&history, PATIENCE),
        [
            "a write of 10 bytes that agent-000 (RPC) had received by 3.00s got version 9, but a \
          write from 4.00s had succeeded with version 7"
        ]
    );
}

#[test]
fn no_other_session_gets_a_lock_while_it_is_held() {
    let tenure = |lock: &str, session: &str, began, ended| Tenure {
        lock: lock.to_owned(),
        session: session.to_owned(),
        agent: 0,
        began: at(began),
        ended: at(ended),
    };
    for (name, other, expected) in [
        ("between two tenures", tenure("a", "rival", 3, 3), true),
        ("during the second", tenure("a", "rival", 6, 6), false),
        ("at its last moment", tenure("a", "rival", 8, 8), false),
        ("since before it", tenure("a", "rival", 3, 5), false),
        ("another lock", tenure("b", "rival", 6, 6), true),
        ("the same session", tenure("a", "owner", 6, 6), true),
    ] {
        let history = History {
            tenures: vec![
                tenure("a", "owner", 1, 2),
                tenure("a", "owner", 4, 8),
                other,
            ],
            ..History::default()
        };
        assert_eq!(holds(Check::ReusedSessions, &history), expected, "{name}");
    }
}
