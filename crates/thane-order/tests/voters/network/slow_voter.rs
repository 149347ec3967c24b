//! A voter whose line cannot carry the rate of writes.

use bytes::Bytes;
use thane::testing::Line;
use thane::topics::authority::{Answer, Question, service};

use super::*;

async fn has_caught_up(leader: &Node, follower: &str) -> bool {
    let question = Question::Status.encode();
    let response =
        leader.call_service(leader.name(), service(0), question, Duration::from_secs(10));
    let Ok(Answer::Status(status)) = Answer::decode(&response.await.unwrap()) else {
        panic!("the leader has no status");
    };
    let mut voters = status.voters.iter();
    voters.any(|voter| voter.name == follower && voter.behind == Some(0))
}

/// The line would need 500 s for all 125 MB of writes, and the leader's log would have to keep them.
#[tokio::test(start_paused = true)]
async fn a_slow_follower_loads_a_snapshot_instead_of_holding_the_log() {
    let net = Network::new(7);
    let voters = start_all(&net).await;
    lead(&voters[0].node).await.release().await.unwrap();
    let name = voters[0].node.consistent_leader().unwrap();
    let mut nodes = voters.iter().map(|voter| &voter.node);
    let leader = nodes.find(|node| node.name() == &*name).unwrap();
    let slow = VOTERS.into_iter().find(|it| *it != &*name).unwrap();
    let kv = leader.consistent_kv().await.unwrap();
    net.set_line(slow, Line::kilobits(2000));

    for number in 0..250 {
        let value = Bytes::from(vec![number; 500_000]);
        kv.put("large", value).await.unwrap();
        sleep(Duration::from_millis(100)).await;
    }

    let caught_up = timeout(Duration::from_secs(300), async {
        while !has_caught_up(leader, slow).await {
            sleep(Duration::from_secs(1)).await;
        }
    });
    caught_up.await.expect("the follower is still behind");
}
