use super::*;
use std::time::Duration;

fn user(n: u64) -> Event {
    Event::User(UserEvent {
        ltime: n,
        name: "n".into(),
        payload: bytes::Bytes::new(),
        coalesce: false,
    })
}

fn ltime(event: Option<Event>) -> u64 {
    let Some(Event::User(event)) = event else {
        panic!("a user event, not {event:?}")
    };
    event.ltime
}

fn nobody() -> Vec<Member> {
    Vec::new()
}

#[tokio::test]
async fn a_full_queue_counts_and_ends_with_one_marker_in_its_place() {
    let hub = Arc::new(Hub::default());
    let mut slow = hub.subscribe();
    let overflow = EVENT_QUEUE_MAX as u64 + 10;
    for n in 0..overflow {
        hub.publish(user(n));
    }
    assert_eq!(lock(&slow.queue.state).events.len(), EVENT_QUEUE_MAX);
    for n in 0..EVENT_QUEUE_MAX as u64 {
        assert_eq!(ltime(slow.next().await), n);
    }
    // Events are dropped until the marker, so this one must not precede it.
    hub.publish(user(overflow));
    let marker = tokio::spawn(async move {
        let marker = slow.next().await;
        (marker, slow)
    });
    hub.marker_wanted.notified().await;
    hub.mark(&mut nobody);
    hub.publish(user(overflow + 1));
    let (marker, mut slow) = marker.await.unwrap();
    assert_eq!(
        marker,
        Some(Event::Missed(Missed {
            count: 11,
            members: Vec::new(),
            unreachable: Vec::new()
        }))
    );
    assert_eq!(ltime(slow.next().await), overflow + 1);
}

#[tokio::test]
async fn a_marker_is_sent_only_after_missed_events() {
    let hub = Arc::new(Hub::default());
    let mut events = hub.subscribe();
    hub.mark(&mut || unreachable!("no subscriber requested a marker"));
    hub.publish(user(1));
    hub.end(&mut || unreachable!("no subscriber missed anything"));
    assert_eq!(ltime(events.next().await), 1);
    assert_eq!(events.next().await, None);
}

#[tokio::test]
async fn the_end_brings_the_marker_first() {
    let hub = Arc::new(Hub::default());
    let mut events = hub.subscribe();
    for n in 0..=EVENT_QUEUE_MAX as u64 {
        hub.publish(user(n));
    }
    hub.end(&mut nobody);
    for n in 0..EVENT_QUEUE_MAX as u64 {
        assert_eq!(ltime(events.next().await), n);
    }
    assert!(matches!(
        events.next().await,
        Some(Event::Missed(Missed { count: 1, .. }))
    ));
    assert_eq!(events.next().await, None);
    assert_eq!(
        hub.subscribe().next().await,
        None,
        "a subscription that starts after shutdown ends immediately"
    );
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_read_loses_nothing() {
    let hub = Arc::new(Hub::default());
    let mut events = hub.subscribe();
    assert!(
        tokio::time::timeout(Duration::from_millis(1), events.next())
            .await
            .is_err()
    );
    hub.publish(user(7));
    assert_eq!(ltime(events.next().await), 7);
}

#[test]
fn a_dropped_subscription_is_forgotten() {
    let hub = Arc::new(Hub::default());
    let first = hub.subscribe();
    let second = hub.subscribe();
    drop(first);
    assert_eq!(lock(&hub.inner).queues.len(), 1);
    assert!(Arc::ptr_eq(&lock(&hub.inner).queues[0], &second.queue));
}

/// A stuck subscriber costs only a bounded queue and one log line per minute.
#[test]
fn missed_events_are_counted_and_logged_once_a_minute() {
    let hub = Arc::new(Hub::default());
    let _hangs = hub.subscribe();
    let _hangs_too = hub.subscribe();
    for n in 0..EVENT_QUEUE_MAX as u64 + 5 {
        hub.publish(user(n));
    }
    assert_eq!(hub.missed(), 10);
    let mut inner = HubInner::default();
    let start = Instant::now();
    let told: Vec<(u64, u64)> = (0..200)
        .filter_map(|second| {
            Some((
                second,
                inner.count_missed(1, start + Duration::from_secs(second))?,
            ))
        })
        .collect();
    assert_eq!(told, [(0, 1), (60, 60), (120, 60), (180, 60)]);
}
