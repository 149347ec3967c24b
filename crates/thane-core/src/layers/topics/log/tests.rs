use std::time::Duration;

use proptest::prelude::*;
use thane_wire::Keyring;

use super::*;
use crate::layer::rows::Changes;
use crate::layers::topics::batch::{BatchId, Content, Proof};
use crate::layers::topics::limits::{FRUITLESS_GAP, FRUITLESS_MAX};
use crate::layers::topics::settings::Token;

fn sender(name: &str) -> Sender {
    Sender {
        member: name.into(),
        life: 1,
    }
}

fn batch_of(name: &str, first: u64, payloads: &[&str], after: &[(&str, u32)]) -> Arc<MessageBatch> {
    let id = BatchId {
        topic: 1,
        sender: sender(name),
        first,
    };
    let after = after
        .iter()
        .map(|(name, number)| ShortId {
            sender: sender(name).short(),
            number: (*number).into(),
        })
        .collect();
    let payloads = payloads
        .iter()
        .map(|payload| Bytes::copy_from_slice(payload.as_bytes()))
        .collect();
    let proof = Proof {
        token: Token::None,
        keyring: &Keyring::default(),
        own_key: None,
    };
    let content = Content {
        causal_deps: after,
        payloads,
        ..Content::default()
    };
    Arc::new(MessageBatch::write(id, first * 1000, content, proof).unwrap())
}

fn log(order: Order) -> Log {
    Log::new(
        &Settings {
            order,
            ..Settings::default()
        },
        0,
    )
}

/// A time at which another fruitless comparison counts.
fn after(number: u32) -> Time {
    Time::ZERO + FRUITLESS_GAP * number
}

/// All readable items: payloads, and gaps as `-count` with their reason.
fn told(log: &Log) -> Vec<String> {
    let (items, end) = log.read(log.first_position(), usize::MAX, usize::MAX);
    assert_eq!(end, log.end());
    let line = |item: Delivery| match item {
        Delivery::Message { payload, .. } => String::from_utf8_lossy(&payload).into_owned(),
        Delivery::Gap { count, why, .. } => format!("-{count} {why:?}"),
    };
    items.into_iter().map(line).collect()
}

#[test]
fn rejected_messages_count_as_retained_until_their_gap_expires() {
    let mut log = log(Order::Sender);
    log.insert(&batch_of("a", 4, &["a4"], &[]), after(0));
    assert!(log.reject(&sender("a"), 1..4, after(0)) && !log.reject(&sender("a"), 1..4, after(0)));
    assert_eq!(told(&log), ["-3 Lost", "a4"]);
    assert_eq!(log.known(Slice::WHOLE)[0].retained_from, 1);

    // These bytes were written by the first code that stored rejected numbers.
    let row = Bytes::from_static(b"\x95\x05\xcd\x0f\xa0\x92\x01\x05\x92\x01\x04\x92\x01\x04");
    assert_eq!(log.senders[&sender("a")].write(Order::Sender, 0, None), row);
    let mut restored = self::log(Order::Sender);
    restored.restore_sender(&sender("a"), &row).unwrap();
    assert_eq!(restored.known(Slice::WHOLE), log.known(Slice::WHOLE));

    log.trim(Time::ZERO + log.keep.age * 2);
    assert_eq!(log.known(Slice::WHOLE)[0].retained_from, 5);
}

#[test]
fn each_order_holds_back_messages_that_arrive_early() {
    let batches = [
        batch_of("a", 2, &["a2"], &[]),
        batch_of("b", 1, &["b1"], &[("a", 2)]),
        batch_of("c", 1, &["c1"], &[]),
        batch_of("a", 1, &["a1"], &[]),
    ];
    for (order, expected) in [
        (Order::None, ["a2", "b1", "c1", "a1"]),
        (Order::Sender, ["b1", "c1", "a1", "a2"]),
        (Order::Causal, ["c1", "a1", "a2", "b1"]),
    ] {
        let mut log = log(order);
        for batch in &batches {
            log.insert(batch, Time::ZERO);
            assert_eq!(log.insert(batch, Time::ZERO), Insertion::Duplicate);
        }
        assert_eq!(told(&log), expected, "{order}");
        assert!(!log.is_incomplete());
    }
}

#[test]
fn unrecoverable_messages_are_reported_as_lost_and_block_nothing() {
    for order in [Order::None, Order::Sender, Order::Causal] {
        let mut log = log(order);
        log.insert(&batch_of("a", 1, &["a1"], &[]), Time::ZERO);
        log.insert(&batch_of("a", 4, &["a4", "a5"], &[]), Time::ZERO);
        log.insert(&batch_of("b", 1, &["b1"], &[("gone", 9)]), Time::ZERO);
        for number in 1..FRUITLESS_MAX {
            assert!(
                !log.compared(after(number)) && !log.compared(after(number)),
                "{order}"
            );
        }
        assert!(log.compared(after(FRUITLESS_MAX)), "{order}");
        let told = told(&log);
        assert!(told.contains(&"-2 Lost".to_owned()), "{order}: {told:?}");
        // Causal order also waits for the unknown publisher, so its loss is a gap, too.
        let count = if order == Order::Causal { 6 } else { 5 };
        assert_eq!(
            (told.len(), log.is_incomplete(), log.held().2),
            (count, false, 0),
            "{order}"
        );
        // The message arrives after it was declared lost.
        let taken = if order == Order::None {
            Insertion::Delivered
        } else {
            Insertion::Duplicate
        };
        assert_eq!(
            log.insert(&batch_of("a", 2, &["a2"], &[]), Time::ZERO),
            taken
        );
    }
}

/// A member returns to a busy topic, so new messages arrive before the messages it missed.
#[test]
fn nothing_is_lost_when_too_many_batches_are_waiting() {
    for order in [Order::Sender, Order::Causal] {
        let keep = Keep {
            messages: u64::MAX,
            bytes: 1 << 30,
            age: Duration::MAX,
        };
        let mut log = Log::new(
            &Settings {
                order,
                keep,
                ..Settings::default()
            },
            0,
        );
        let last = WAITING_MAX as u64 + 100;
        let batches: Vec<_> = (1..=last)
            .map(|number| batch_of("a", number, &["a"], &[]))
            .collect();
        let taken: Vec<_> = batches[1..]
            .iter()
            .map(|batch| log.insert(batch, Time::ZERO))
            .collect();
        assert!(
            matches!(taken[0], Insertion::Blocked(_)) && taken.ends_with(&[Insertion::TooEarly]),
            "{order}"
        );
        assert_eq!(
            (log.held().2, told(&log).len()),
            (WAITING_MAX as u64, 0),
            "{order}"
        );
        // Anti-entropy fetches the missing messages, oldest first.
        for batch in &batches {
            log.insert(batch, Time::ZERO);
        }
        assert_eq!(told(&log), vec!["a"; last as usize], "{order}");
    }
}

/// A new member copies a long history in which no member has number 1, and receives a new message
/// first.
#[test]
fn a_lost_message_before_a_long_history_costs_only_itself() {
    let keep = Keep {
        messages: u64::MAX,
        bytes: 1 << 30,
        age: Duration::MAX,
    };
    let settings = Settings {
        order: Order::Sender,
        keep,
        ..Settings::default()
    };
    let mut log = Log::new(&settings, 0);
    let last = WAITING_MAX as u64 + 100;
    let copy = |log: &mut Log| {
        for number in std::iter::once(last).chain(2..last) {
            log.insert(&batch_of("a", number, &["a"], &[]), Time::ZERO);
        }
    };
    copy(&mut log);
    assert!(log.closes_gap(&sender("a"), &(1..2)));
    assert!(!log.closes_gap(&sender("a"), &(last - 50..last)));

    assert!((1..=FRUITLESS_MAX).any(|number| log.compared(after(number))));
    copy(&mut log);
    let told = told(&log);
    assert_eq!((&*told[0], told.len()), ("-1 Lost", last as usize));
    assert!(!log.is_incomplete());
}

/// New messages arrive all the time.
#[test]
fn a_loss_is_reported_in_a_busy_topic_too() {
    let mut log = log(Order::Sender);
    log.insert(&batch_of("a", 1, &["a1"], &[]), Time::ZERO);
    log.insert(&batch_of("a", 3, &["a3"], &[]), Time::ZERO);
    for number in 1..=u64::from(FRUITLESS_MAX) {
        assert!(!told(&log).contains(&"a3".to_owned()));
        log.insert(&batch_of("b", number, &["b"], &[]), Time::ZERO);
        log.compared(after(number as u32));
    }
    assert!(
        told(&log).ends_with(&["-1 Lost".to_owned(), "a3".to_owned()]),
        "{:?}",
        told(&log)
    );
}

/// Messages that wait for a lost one stay in order.
#[test]
fn messages_that_wait_for_a_lost_message_keep_their_order() {
    let mut log = log(Order::Causal);
    // The order of publishers in the log follows their hashes.
    let names = ["a", "b", "c", "d"];
    log.insert(
        &batch_of("e", 1, &["e1"], &names.map(|name| (name, 2))),
        Time::ZERO,
    );
    for name in names {
        log.insert(&batch_of(name, 2, &[&format!("{name}2")], &[]), Time::ZERO);
        log.insert(
            &batch_of(name, 1, &[&format!("{name}1")], &[("gone", 9)]),
            Time::ZERO,
        );
    }
    _ = (1..=FRUITLESS_MAX).find(|number| log.compared(after(*number)));
    let told = told(&log);
    let place = |text: &str| told.iter().position(|item| item == text).unwrap();
    for name in names {
        let places = ["-1 Lost", &format!("{name}1"), &format!("{name}2"), "e1"].map(place);
        assert!(places.is_sorted() && told.len() == 10, "{told:?}");
    }
    let last = ShortId {
        sender: sender("e").short(),
        number: 1,
    };
    assert_eq!(
        log.causal_frontier(&sender("me")),
        [last],
        "the next message follows all of them"
    );
}

#[test]
fn forged_messages_with_cyclic_dependencies_are_eventually_delivered() {
    let mut log = log(Order::Causal);
    log.insert(&batch_of("a", 1, &["a1"], &[("b", 1)]), Time::ZERO);
    log.insert(&batch_of("b", 1, &["b1"], &[("a", 2)]), Time::ZERO);
    log.insert(&batch_of("a", 2, &["a2"], &[]), Time::ZERO);
    _ = (1..=FRUITLESS_MAX).find(|number| log.compared(after(*number)));
    let mut told = told(&log);
    told.retain(|item| !item.starts_with('-'));
    told.sort();
    assert_eq!(told, ["a1", "a2", "b1"]);
    assert!(!log.is_incomplete());
}

#[test]
fn unpersisted_messages_are_readable_while_the_disk_fails_but_not_durable() {
    let mut log = log(Order::Sender);
    log.keep_on_disk(true);
    log.insert(&batch_of("a", 1, &["a1"], &[]), Time::ZERO);
    log.write(1, &mut Changes::default(), usize::MAX);
    log.written();
    log.insert(&batch_of("a", 2, &["a2"], &[]), Time::ZERO);
    assert_eq!(log.persisted_until(&sender("a")), 2);
    log.not_written();
    assert_eq!(told(&log), ["a1", "a2"]);
    assert_eq!(log.persisted_until(&sender("a")), 2);
    log.write(1, &mut Changes::default(), usize::MAX);
    log.written();
    assert_eq!(log.persisted_until(&sender("a")), 3);
}

#[test]
fn history_ends_where_the_settings_say() {
    let keep = Keep {
        messages: 5,
        bytes: 1 << 20,
        age: Duration::from_secs(60),
    };
    let mut log = Log::new(
        &Settings {
            keep,
            ..Settings::default()
        },
        0,
    );
    let at = |seconds| Time::from_start(Duration::from_secs(seconds));
    for number in 0..4 {
        log.insert(&batch_of("a", number * 2 + 1, &["x", "y"], &[]), at(number));
    }
    assert_eq!(
        told(&log),
        ["y", "x", "y", "x", "y"],
        "exactly the configured number is retained"
    );
    assert_eq!(
        log.read(1, 9, 999).0.len(),
        8,
        "a subscriber that is already reading still gets the trimmed messages"
    );
    assert_eq!(log.read(6, 1, 999).1, 7, "in the middle of a batch");
    log.trim(at(20));
    assert_eq!(
        log.read(1, 9, 999).0[0],
        Delivery::Gap {
            sender: None,
            count: 2,
            why: GapReason::Trimmed
        }
    );
    assert_eq!(log.expires_in(at(20)), Some(Duration::from_millis(41_001)));
    log.trim(at(61) + Duration::from_millis(1));
    assert_eq!(
        told(&log),
        ["x", "y"].repeat(2),
        "age is measured from arrival"
    );
    log.trim(at(90));
    assert_eq!(
        (told(&log).len(), log.expires_in(at(90))),
        (0, None),
        "the last message expires too"
    );
    assert_eq!(
        log.read(6, 9, 999),
        (
            vec![Delivery::Gap {
                sender: None,
                count: 3,
                why: GapReason::Trimmed
            }],
            9
        )
    );
}

/// A subscriber that skips history still gets a gap for other messages that were trimmed.
#[test]
fn a_subscriber_to_new_messages_learns_how_many_were_trimmed() {
    let keep = Keep {
        messages: 2,
        ..Keep::default()
    };
    let mut log = Log::new(
        &Settings {
            keep,
            ..Settings::default()
        },
        0,
    );
    let now = log.now();
    for number in 1..=9 {
        log.is_loading_history(number < 4);
        log.insert(&batch_of("a", number, &["x"], &[]), Time::ZERO);
    }
    log.trim(Time::ZERO + 2 * LINGER);
    let (items, next) = log.read(now, 9, 999);
    assert_eq!(
        items,
        [Delivery::Gap {
            sender: None,
            count: 4,
            why: GapReason::Trimmed
        }]
    );
    assert_eq!(log.read(next, 9, 999).0.len(), 2);
}

#[test]
fn members_determine_which_messages_each_is_missing() {
    let mut ours = log(Order::Sender);
    let mut theirs = log(Order::Sender);
    for number in 1..=6 {
        let batch = batch_of("a", number, &["x"], &[]);
        if number != 3 {
            ours.insert(&batch, Time::ZERO);
        }
        if number < 4 {
            theirs.insert(&batch, Time::ZERO);
        }
    }
    assert_ne!(ours.digest(), theirs.digest());
    assert_eq!(
        ours.compare(&theirs.known(Slice::WHOLE), Time::ZERO),
        [(sender("a"), 3..4)]
    );
    for batch in theirs.batches(&sender("a"), &(3..4)) {
        assert_eq!(ours.insert(&batch, Time::ZERO), Insertion::Delivered);
    }
    for batch in ours.missing_from(&theirs.known(Slice::WHOLE), Slice::WHOLE) {
        theirs.insert(&batch, Time::ZERO);
    }
    assert_eq!(ours.digest(), theirs.digest());
    assert_eq!(told(&theirs).len(), 6);
}

#[test]
fn trimmed_history_is_a_gap_for_a_returning_member_but_not_for_a_new_one() {
    let keep = Keep {
        messages: 2,
        ..Keep::default()
    };
    let mut old = Log::new(
        &Settings {
            keep,
            ..Settings::default()
        },
        0,
    );
    let mut new = log(Order::Sender);
    let mut away = log(Order::Sender);
    away.compared(Time::ZERO);
    for number in 1..=5 {
        let batch = batch_of("a", number, &["x"], &[]);
        old.insert(&batch, Time::ZERO);
        if number == 1 {
            away.insert(&batch, Time::ZERO);
        }
    }
    old.trim(Time::ZERO + 2 * LINGER);
    for (log, expected) in [
        (&mut new, vec!["x", "x"]),
        (&mut away, vec!["x", "-2 Trimmed", "x", "x"]),
    ] {
        assert_eq!(
            log.compare(&old.known(Slice::WHOLE), Time::ZERO),
            [(sender("a"), 4..6)]
        );
        for batch in old.missing_from(&log.known(Slice::WHOLE), Slice::WHOLE) {
            log.insert(&batch, Time::ZERO);
        }
        assert_eq!(told(log), expected);
        assert_eq!(log.digest(), old.digest());
    }
}

#[test]
fn a_subscriber_to_new_messages_gets_no_history() {
    let mut log = log(Order::Sender);
    let now = log.now();
    let fresh = log.first_position() | WITHOUT_HISTORY;
    for (number, is_history) in [(1, true), (2, false), (3, false), (4, true), (5, false)] {
        log.is_loading_history(is_history);
        log.insert(
            &batch_of("a", number, &[&number.to_string()], &[]),
            Time::ZERO,
        );
    }
    for from in [now, fresh] {
        let mut at = from;
        let mut read = Vec::new();
        for _ in 0..4 {
            let (items, next) = log.read(at, 9, 999);
            read.extend(items);
            at = next;
        }
        let numbers: Vec<_> = read
            .iter()
            .map(|item| match item {
                Delivery::Message { number, .. } => *number,
                Delivery::Gap { .. } => 0,
            })
            .collect();
        assert_eq!(numbers, [2, 3, 5]);
        log.history_is_complete();
        assert_eq!(
            log.read(at, 9, 999),
            (Vec::new(), 6),
            "later messages are not history"
        );
    }
}

/// Messages of three publishers with random causal dependencies.
fn histories() -> impl Strategy<Value = Vec<Arc<MessageBatch>>> {
    prop::collection::vec(
        (
            0_usize..3,
            prop::collection::vec(any::<prop::sample::Index>(), 0..3),
        ),
        1..24,
    )
    .prop_map(|publisher| {
        let mut numbers = [0; 3];
        let mut batches = Vec::new();
        for (who, seen) in publisher {
            numbers[who] += 1;
            let after: Vec<_> = seen
                .iter()
                .filter(|_| !batches.is_empty())
                .map(|index| index.get(&batches))
                .map(|batch: &Arc<MessageBatch>| {
                    (batch.id.sender.member.to_string(), batch.id.first as u32)
                })
                .collect();
            let after: Vec<_> = after
                .iter()
                .map(|(name, number)| (name.as_str(), *number))
                .collect();
            batches.push(batch_of(["a", "b", "c"][who], numbers[who], &["x"], &after));
        }
        batches
    })
}

proptest! {
    /// In whatever order batches arrive, each is delivered once, and after its dependencies.
    #[test]
    fn causal_order_holds_in_every_order_of_arrival(batches in histories(), shuffle in any::<u64>()) {
        let mut arriving = batches.clone();
        let mut rng = crate::util::rng::Rng::new(shuffle.into());
        rng.shuffle(&mut arriving);
        let mut log = log(Order::Causal);
        for batch in &arriving {
            log.insert(batch, Time::ZERO);
        }
        let (items, _) = log.read(1, usize::MAX, usize::MAX);
        let told: Vec<_> = items
            .iter()
            .map(|item| match item {
                Delivery::Message { sender, number, .. } => ShortId { sender: sender.short(), number: *number },
                Delivery::Gap { .. } => panic!("unexpected gap: {item:?}"),
            })
            .collect();
        prop_assert_eq!(told.len(), batches.len());
        for batch in &batches {
            let place = |id: ShortId| told.iter().position(|other| *other == id).unwrap();
            let own = ShortId { sender: batch.id.sender.short(), number: batch.id.first };
            for before in &batch.causal_deps {
                prop_assert!(place(*before) < place(own));
            }
            if own.number > 1 {
                let before = ShortId { number: own.number - 1, ..own };
                prop_assert!(place(before) < place(own));
            }
        }
        prop_assert!(log.held().2 == 0 && log.waiting_bytes == 0);
    }
}

#[test]
fn the_first_format_of_a_forgotten_publisher_keeps_its_messages_from_returning() {
    let mut log = log(Order::Sender);
    log.restore_forgotten(sender("a").digest(), &Bytes::from_static(&[0x92, 1, 3]))
        .unwrap();
    assert_eq!(
        log.insert(&batch_of("a", 1, &["one", "two"], &[]), Time::ZERO),
        Insertion::Duplicate
    );
    assert_eq!(
        log.insert(&batch_of("a", 3, &["three"], &[]), Time::ZERO),
        Insertion::Delivered
    );
    assert_eq!(told(&log), ["three"]);
}

/// Rows in the first format have no generation.
#[test]
fn entries_of_the_first_version_are_read() {
    let batch = batch_of("a", 1, &["x"], &[]);
    let mut row = Vec::new();
    thane_wire::msgpack::Writer::rpc(&mut row)
        .array(5)
        .uint(0_u8)
        .uint(1_u8)
        .uint(7_u8)
        .bytes(&batch.whole)
        .nil();
    let mut log = log(Order::Sender);
    log.restore(3, &row.into()).unwrap();
    assert_eq!(told(&log), ["x"]);
    log.assign_generations(|at| at as u32 - 3);
    assert_eq!(log.times().collect::<Vec<_>>(), [(4, 7)]);
}

#[test]
fn the_first_format_of_evictions_and_ages_restores_gaps_and_expiry() {
    let batch = batch_of("a", 4, &["four"], &[]);
    let length = u8::try_from(batch.whole.len()).unwrap().to_be_bytes();
    // A batch at position 3 that arrived 50 s old, and two evicted messages after it.
    let aged = [
        b"\x97\x00\x03\x00\xc4",
        &length[..],
        &batch.whole,
        b"\xc0\x00\xcd\xc3\x50",
    ]
    .concat();
    let dropped = Bytes::from_static(b"\x96\x04\x04\x00\x02\xc0\x00");
    let mut log = log(Order::Sender);
    log.restore(1, &aged.into()).unwrap();
    log.restore(2, &dropped).unwrap();
    log.restore_evicted(&Bytes::from_static(b"\x01\x00"), Time::ZERO)
        .unwrap();

    let (items, next) = log.read(log.first_position(), usize::MAX, usize::MAX);
    assert_eq!((&items[0], items.len()), (&Delivery::trimmed(3), 2));
    assert_eq!(log.read(next, 9, 9), (vec![Delivery::trimmed(2)], 6));

    log.trim(Time::ZERO + log.keep.age.saturating_sub(Duration::from_secs(49)));
    assert!(told(&log).is_empty());
}

#[test]
fn a_new_subscriber_is_told_about_evicted_messages_until_they_would_have_expired() {
    let mut log = log(Order::Sender);
    log.insert(&batch_of("a", 1, &["one", "two"], &[]), Time::ZERO);
    log.insert(&batch_of("a", 3, &["three"], &[]), Time::ZERO);
    let pins = Pins {
        voters: None,
        restoring: None,
    };
    assert_eq!(log.evict(log.memory() - 1, &pins), 2);
    assert_eq!(told(&log), ["-2 Trimmed", "three"]);
    log.trim(Time::ZERO + log.keep.age * 2);
    assert!(told(&log).is_empty());
}

#[test]
fn a_voter_keeps_ordered_messages_until_every_other_voter_has_them() {
    let mut log = log(Order::Total);
    let batch = batch_of(&Sender::authority(1).member, 1, &["one"], &[]);
    log.insert(&batch, Time::ZERO);
    let pins = Pins {
        voters: Some(vec!["b".into(), "c".into()]),
        restoring: None,
    };
    log.confirm_by_voter(&batch.id.sender, "b", 2);
    assert_eq!(log.evict(0, &pins), 0);
    log.confirm_by_voter(&batch.id.sender, "c", 2);
    assert_eq!(log.evict(0, &pins), 1);
}
