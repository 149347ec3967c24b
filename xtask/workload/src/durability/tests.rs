use super::{
    Kind, Waiver,
    records::{Item, Records},
};
use std::{collections::BTreeSet, sync::LazyLock, time::Duration};
use tokio::time::Instant;

fn at(second: u64) -> Instant {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    *ORIGIN + Duration::from_secs(second)
}

/// An item that is acknowledged one second after it was sent.
fn item(kind: Kind, agent: usize, second: u64) -> Item {
    Item {
        kind,
        agent,
        called: at(second),
        acknowledged: Some(at(second + 1)),
    }
}

fn records(items: impl Into<Vec<Item>>) -> Records {
    Records {
        items: items.into(),
        ..Records::default()
    }
}

/// Agents 0 to 2 have listened from the start. Agent 0 has sent one event, which only agent 1 has
/// received.
fn one_event() -> Records {
    let mut records = records([item(Kind::Event, 0, 10)]);
    records.listening = (0..3).map(|agent| (agent, at(0))).collect();
    records.hear(0, 0, at(10));
    records.hear(0, 1, at(11));
    records
}

fn is_missing_at(records: &Records, agent: usize) -> bool {
    !records.missing_events(agent, &[0].into()).is_empty()
}

#[test]
fn only_acknowledged_items_are_owed() {
    let in_doubt = Item {
        acknowledged: None,
        ..item(Kind::StoreKey, 0, 1)
    };
    let records = records([
        in_doubt,
        item(Kind::StoreKey, 0, 2),
        item(Kind::Message, 0, 3),
    ]);
    assert_eq!(records.owed(Kind::StoreKey, &[]), BTreeSet::from([1]));
}

#[test]
fn a_destroyed_disk_excuses_only_the_earlier_local_writes_of_its_agent() {
    let records = records([
        item(Kind::StoreKey, 0, 1),
        item(Kind::StoreKey, 1, 1),
        item(Kind::StoreKey, 0, 6),
        item(Kind::ConsistentKey, 0, 1),
    ]);
    let disk = [Waiver {
        kinds: Kind::LOCAL,
        agent: Some(0),
        since: None,
        until: at(5),
    }];
    assert_eq!(records.owed(Kind::StoreKey, &disk), BTreeSet::from([1, 2]));
    assert_eq!(
        records.owed(Kind::ConsistentKey, &disk),
        BTreeSet::from([3])
    );
}

#[test]
fn a_command_excuses_the_writes_that_overlap_its_period() {
    let records = records([1, 4, 9, 10].map(|second| item(Kind::ConsistentKey, 0, second)));
    let recovery = Waiver {
        until: at(9),
        ..Waiver::since(at(5), Kind::COMMITTED)
    };
    assert_eq!(
        records.owed(Kind::ConsistentKey, &[recovery]),
        BTreeSet::from([0, 3])
    );
}

#[test]
fn an_event_is_owed_to_every_agent_that_has_been_running() {
    let records = one_event();
    let missing = [0, 1, 2].map(|agent| is_missing_at(&records, agent));
    assert_eq!(missing, [false, false, true]);
}

#[test]
fn a_restart_on_either_side_or_a_flood_excuses_a_missed_event() {
    for restarted in [0, 2] {
        let mut records = one_event();
        records.listening.insert(restarted, at(20));
        assert!(!is_missing_at(&records, 2));
    }
    let mut records = one_event();
    records.displaced = Some(at(20));
    assert!(!is_missing_at(&records, 2));
}

#[test]
fn an_event_that_only_its_sender_has_handled_is_lost_in_any_case() {
    let mut records = one_event();
    records.handled.remove(&(0, 1));
    records.listening.clear();
    records.displaced = Some(at(20));
    assert!(is_missing_at(&records, 1));
}
