use std::future::{pending, ready};

use futures_util::FutureExt as _;
use thane::ErrorKind;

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

async fn admit(admission: &Admission, lane: Lane, size: usize) -> Result<Intake, Error> {
    let mut intake = admission.begin(lane, "importer".to_owned(), Some(size));
    intake.read(size, ready(())).await.map(|()| intake)
}

#[tokio::test(start_paused = true)]
async fn a_full_lane_refuses_only_its_own_large_requests() {
    let admission = admission().await;
    let stuck = admit(&admission, Lane::Voters, LANE_BYTES).await.unwrap();
    for (lane, size) in [
        (Lane::Voters, FREE_BYTES),
        (Lane::Store, SIZE),
        (Lane::Topic("t".into()), SIZE),
    ] {
        admit(&admission, lane, size)
            .now_or_never()
            .unwrap()
            .unwrap();
    }

    let began = Instant::now();
    let refusal = admit(&admission, Lane::Voters, SIZE).await.unwrap_err();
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
    admit(&admission, Lane::Voters, SIZE)
        .now_or_never()
        .unwrap()
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn stalled_clients_make_way_and_stay_within_their_share() {
    let admission = admission().await;
    for _ in 0..100 {
        let mut intake = admission.begin(Lane::Store, String::new(), Some(SIZE));
        tokio::spawn(async move { intake.read(SIZE - 1, pending::<()>()).await });
    }
    tokio::time::sleep(PAUSE_MAX).await;
    timeout(LONG_WAIT, admit(&admission, Lane::Store, SIZE))
        .await
        .unwrap()
        .unwrap();
    assert!(admission.load().refused as usize >= 100 - (LANE_BYTES + 2 * SLOW_BYTES) / SIZE);
}

#[tokio::test]
async fn the_memory_limit_bounds_the_number_of_writes() {
    let admission = Admission::with_memory(admission().await.node, MEMORY_PER_WRITE);
    let stuck = admission.take_place(&Lane::Voters).unwrap();
    assert_eq!(
        admission.take_place(&Lane::Voters).unwrap_err().kind(),
        ErrorKind::Overloaded
    );
    drop(admission.take_place(&Lane::Store).unwrap());
    drop(stuck);
    drop(admission.take_place(&Lane::Voters).unwrap());
}
