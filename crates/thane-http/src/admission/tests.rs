use std::future::{pending, ready};

use futures_util::FutureExt as _;
use thane::ErrorKind;
use tokio::time::timeout;

use super::reception::{LONG_WAIT, PAUSE_MAX, WAIT_MAX};
use super::space::{LANE_BYTES, SLOW_BYTES};
use super::*;

const SIZE: usize = 1 << 20;

async fn admission() -> Admission {
    let node = Node::builder()
        .name("a")
        .bind("127.0.0.1:0")
        .topics(true)
        .own_thread();
    Admission::new(node.start().await.unwrap())
}

async fn admit(admission: &Admission, class: Class, size: usize) -> Result<Intake, Error> {
    let mut intake = admission.begin(class, "t", "importer".to_owned(), Some(size));
    intake.read(size, ready(())).await.map(|()| intake)
}

#[tokio::test(start_paused = true)]
async fn a_full_lane_refuses_only_its_own_large_requests() {
    let admission = admission().await;
    let stuck = admit(&admission, Class::Voters, LANE_BYTES).await.unwrap();
    for (class, size) in [
        (Class::Voters, FREE_BYTES),
        (Class::Store, SIZE),
        (Class::Topic, SIZE),
    ] {
        admit(&admission, class, size)
            .now_or_never()
            .unwrap()
            .unwrap();
    }

    let began = Instant::now();
    let refusal = admit(&admission, Class::Voters, SIZE).await.unwrap_err();
    assert_eq!(refusal.kind(), ErrorKind::Overloaded);
    assert!(began.elapsed() >= WAIT_MAX);
    let clients = [("importer".to_owned(), 1)].into();
    assert_eq!(
        admission.load(),
        Load {
            bytes: LANE_BYTES,
            waiting: 0,
            refused: 1,
            clients
        }
    );

    drop(stuck);
    admit(&admission, Class::Voters, SIZE)
        .now_or_never()
        .unwrap()
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn stalled_clients_make_way_and_stay_within_their_share() {
    let admission = admission().await;
    for _ in 0..100 {
        let mut intake = admission.begin(Class::Store, "", String::new(), Some(SIZE));
        tokio::spawn(async move { intake.read(SIZE - 1, pending::<()>()).await });
    }
    tokio::time::sleep(PAUSE_MAX).await;
    timeout(LONG_WAIT, admit(&admission, Class::Store, SIZE))
        .await
        .unwrap()
        .unwrap();
    assert!(admission.load().refused as usize >= 100 - (LANE_BYTES + 2 * SLOW_BYTES) / SIZE);
}

#[tokio::test]
async fn the_memory_limit_bounds_the_number_of_writes() {
    let admission = Admission::with_memory(admission().await.node, MEMORY_PER_WRITE);
    let stuck = admission.take_slot(Class::Voters).unwrap();
    assert!(admission.take_slot(Class::Voters).is_none());
    assert!(admission.take_slot(Class::Store).is_some());
    drop(stuck);
    assert!(admission.take_slot(Class::Voters).is_some());
}
