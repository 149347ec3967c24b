use std::fs;

use bytes::Bytes;
use tempfile::{TempDir, tempdir};
use thane_wire::rpc::EventName;

use super::*;
use crate::events::event::tests::member;
use crate::handlers::HandlerSpec;

fn ids(handlers: &[&str]) -> BTreeSet<HandlerId> {
    let specs: Vec<_> = handlers
        .iter()
        .map(|text| HandlerSpec::parse(text, 1).unwrap())
        .collect();
    HandlerSpec::ids(&specs)
}

fn id(handler: &str) -> HandlerId {
    ids(&[handler]).pop_first().unwrap()
}

fn handler() -> HandlerId {
    id("user=./deploy")
}

fn user(ltime: u64, payload: &'static str) -> UserEvent {
    UserEvent {
        ltime,
        name: "deploy".into(),
        payload: Bytes::from_static(payload.as_bytes()),
        coalesce: false,
    }
}

fn queue(progress: &Progress, ltime: u64, payload: &'static str) -> Ticket {
    let event = AgentEvent::User(user(ltime, payload));
    progress.queue(handler(), &event).unwrap()
}

fn payloads(progress: &Progress) -> Vec<Bytes> {
    let payload = |(event, _)| match event {
        AgentEvent::User(event) => event.payload,
        other => panic!("{other:?}"),
    };
    progress.waiting().into_iter().map(payload).collect()
}

async fn open(directory: &TempDir) -> Progress {
    let handlers = [handler()].into();
    let progress = Progress::open(directory.path(), "own", &handlers).await;
    progress.unwrap()
}

async fn crash(progress: Progress, directory: &TempDir) -> Progress {
    assert!(progress.store.sync().await);
    drop(progress);
    let progress = open(directory).await;
    assert!(progress.store.sync().await);
    progress
}

#[test]
fn a_handler_is_identified_by_its_filter_and_its_command() {
    let both = ids(&["user:a=x", "topic:t=x"]);
    assert_eq!(both, ids(&["topic:t=x", "user:a=x"]));
    assert_eq!(both, ids(&["own-lane,topic:t,raw-input,user:a=x"]));
    assert!(both.is_disjoint(&ids(&["user:b=x", "user=x", "topic:t=y"])));
    let twice = ids(&["user=x", "user=x"]);
    assert!(twice.len() == 2 && twice.contains(&id("user=x")));
}

#[tokio::test]
async fn an_interrupted_run_is_repeated_once() {
    let directory = tempdir().unwrap();
    let mut progress = open(&directory).await;
    let [done, _, _] =
        [(1, "done"), (2, "reboot"), (3, "next")].map(|it| queue(&progress, it.0, it.1));
    assert_eq!(progress.begin(&done).await, Turn::Run);
    progress.finish(done);
    for turn in [
        Turn::Run,
        Turn::Repeat,
        Turn::GiveUp("was interrupted twice"),
    ] {
        progress = crash(progress, &directory).await;
        assert_eq!(payloads(&progress), ["reboot", "next"]);
        assert_eq!(progress.begin(&progress.waiting()[0].1).await, turn);
    }
    progress.give_up(progress.waiting().remove(0).1);
    let progress = crash(progress, &directory).await;
    assert_eq!(payloads(&progress), ["next"]);
    assert_eq!(progress.begin(&progress.waiting()[0].1).await, Turn::Run);
}

#[tokio::test]
async fn without_a_working_disk_a_handler_runs_but_is_not_repeated() {
    let directory = tempdir().unwrap();
    let progress = open(&directory).await;
    progress.begin(&queue(&progress, 1, "reboot")).await;
    let progress = crash(progress, &directory).await;
    fs::remove_dir_all(directory.path()).unwrap();

    let turn = progress.begin(&progress.waiting()[0].1).await;
    assert!(matches!(turn, Turn::GiveUp(_)), "{turn:?}");
    progress.halt();
    assert_eq!(progress.begin(&queue(&progress, 2, "new")).await, Turn::Run);

    fs::create_dir(directory.path()).unwrap();
    while !progress.store.sync().await {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let progress = crash(progress, &directory).await;
    assert_eq!(payloads(&progress), ["reboot", "new"]);
}

#[tokio::test]
async fn only_the_newest_held_event_of_a_name_is_kept() {
    let directory = tempdir().unwrap();
    let progress = open(&directory).await;
    for (ltime, payload) in [(2, "old"), (3, "new"), (1, "late"), (3, "twin")] {
        progress.hold(handler(), &user(ltime, payload));
    }
    assert_eq!(payloads(&progress), ["new", "twin"]);

    let ticket = queue(&progress, 3, "new");
    progress.release(&user(3, "new"));
    assert_eq!(payloads(&progress), ["new", "twin"]);
    progress.finish(ticket);
    // A reload has removed the handler, so nothing queues this event.
    progress.release(&user(3, "twin"));
    assert!(progress.waiting().is_empty() && lock(&progress.memory).held.is_empty());
}

#[tokio::test]
async fn an_event_that_peers_send_again_after_a_crash_is_recognized() {
    let directory = tempdir().unwrap();
    let progress = open(&directory).await;
    progress.finish(queue(&progress, 1, "a"));
    progress.finish(queue(&progress, 2, "b"));
    assert!(!progress.has_received(handler(), &user(1, "a")));

    let progress = crash(crash(progress, &directory).await, &directory).await;
    progress.will_send("deploy", b"b");
    let events = [user(1, "a"), user(1, "c"), user(3, "a"), user(2, "b")];
    assert_eq!(
        events.map(|event| progress.has_received(handler(), &event)),
        [true, false, false, false]
    );

    progress.close().await;
    assert!(
        !open(&directory)
            .await
            .has_received(handler(), &user(1, "a"))
    );
}

#[tokio::test]
async fn membership_events_wait_unless_a_restart_makes_them_false() {
    let directory = tempdir().unwrap();
    let progress = open(&directory).await;
    let other = member("other", "10.0.0.2", &[("role", "web")]);
    let own = member("own", "10.0.0.1", &[]);
    for (event, members, is_saved) in [
        (EventName::MemberLeave, vec![own.clone()], false),
        (EventName::MemberSuspect, vec![other.clone()], false),
        (EventName::MemberUnreachable, vec![other.clone()], false),
        (EventName::MemberLeave, vec![own, other.clone()], true),
    ] {
        let event = AgentEvent::Members {
            event,
            members,
            by: None,
        };
        assert_eq!(
            progress.queue(handler(), &event).is_some(),
            is_saved,
            "{event:?}"
        );
    }
    let waiting = crash(progress, &directory).await.waiting();
    let [(AgentEvent::Members { event, members, .. }, _)] = &waiting[..] else {
        panic!("{waiting:?}")
    };
    let shown = |it: &thane::Member| (it.name.clone(), it.addr, it.tags());
    assert_eq!(*event, EventName::MemberLeave);
    assert_eq!(
        members.iter().map(shown).collect::<Vec<_>>(),
        [shown(&other)]
    );
}

#[tokio::test]
async fn a_removed_handler_cannot_move_the_position_of_its_next_instance() {
    let directory = tempdir().unwrap();
    let progress = open(&directory).await;
    let at = |since, cursor: &str| Position {
        since,
        cursor: Some(cursor.to_owned()),
        precedes_history: false,
    };
    progress.skip_to(handler(), at(1, "old"));
    assert_eq!(progress.position(handler()), None);
    progress.reset_position(handler(), Some(at(2, "new")));
    progress.skip_to(handler(), at(1, "old"));
    assert_eq!(progress.position(handler()), Some(at(2, "new")));
}

#[tokio::test]
async fn an_agent_without_handlers_has_no_file() {
    let directory = tempdir().unwrap();
    let files = async || {
        let progress = Progress::open(directory.path(), "own", &BTreeSet::new()).await;
        progress.unwrap().close().await;
        fs::read_dir(directory.path()).unwrap().count()
    };
    assert_eq!(files().await, 0);
    let progress = open(&directory).await;
    queue(&progress, 1, "a");
    progress.close().await;
    assert!(directory.path().join(file::NAME).exists());
    assert_eq!(files().await, 0);
}

#[tokio::test]
async fn the_file_does_not_grow_with_the_events_that_were_handled() {
    let directory = tempdir().unwrap();
    let progress = open(&directory).await;
    let event = AgentEvent::Members {
        event: EventName::MemberJoin,
        members: vec![member("other", "10.0.0.2", &[]); 500],
        by: None,
    };
    for _ in 0..40 {
        let ticket = progress.queue(handler(), &event).unwrap();
        progress.begin(&ticket).await;
        progress.finish(ticket);
    }
    let bytes = fs::metadata(directory.path().join(file::NAME))
        .unwrap()
        .len();
    assert!(bytes < 400 << 10, "{bytes}");
}

const FIRST_VERSION: &[u8] = include_bytes!("../../../tests/vectors/handlers-v1.log");

#[test]
fn the_first_version_of_the_file_still_opens() {
    let file::Contents { ledger, damaged } = file::decode(FIRST_VERSION).unwrap();
    assert_eq!(
        (damaged, ledger.queue.len(), ledger.arrivals.len()),
        (0, 1, 1)
    );
    let (number, waiting) = ledger.queue.first_key_value().unwrap();
    assert_eq!(waiting.handler, id("user:deploy=deploy"));
    assert_eq!(waiting.event.restore(), AgentEvent::User(user(2, "v2")));
    assert_eq!(
        ledger.starts(waiting.handler, &Subject::Event(*number), 0),
        1
    );
    let position = &ledger.positions[&id("topic:deploys=deploy")];
    let cursor = position.cursor.as_ref().unwrap();
    assert!(cursor.parse::<thane::topics::PortableCursor>().is_ok());
}

#[test]
fn damage_is_counted_and_a_torn_last_line_is_not() {
    let whole = file::decode(FIRST_VERSION).unwrap().ledger;
    for index in 0..FIRST_VERSION.len() - 1 {
        let mut flipped = FIRST_VERSION.to_vec();
        flipped[index] ^= 1;
        assert!(file::decode(&flipped[..]).unwrap().damaged > 0, "{index}");
    }
    let torn = [FIRST_VERSION, b"0123456789abcdef {\"deq"].concat();
    let contents = file::decode(&torn[..]).unwrap();
    assert_eq!((contents.damaged, contents.ledger), (0, whole));
}

#[tokio::test]
async fn a_file_from_a_later_release_is_left_alone() {
    let directory = tempdir().unwrap();
    let path = directory.path().join(file::NAME);
    let header = r#"{"version":2}"#;
    let text = format!(
        "{:016x} {header}\n",
        thane_wire::gossip::digest(header.as_bytes())
    );
    fs::write(&path, &text).unwrap();
    assert!(
        Progress::open(directory.path(), "own", &BTreeSet::new())
            .await
            .is_none()
    );
    assert_eq!(fs::read_to_string(&path).unwrap(), text);
}
