//! The sample in README.md, which contains everything below this header.
#![allow(clippy::print_stdout, reason = "the example prints its results")]

use std::time::Duration;

use thane::{Coalesce, Event, Node};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // `docker stop` and systemd send SIGTERM.
    let mut stop = signal(SignalKind::terminate())?;
    // Seeds are retried until one responds, so services can start in any order.
    let builder = Node::builder()
        .name("web-1")
        .bind("127.0.0.1:7948")
        .tag("role", "web")
        .seeds(["127.0.0.1:7946"]);
    let (node, mut events) = builder.start_with_events().await?;
    // The first node to start has no cluster to greet yet.
    if node.joined(Duration::from_secs(1)).await.is_ok() {
        node.user_event("hello", "from web-1", Coalesce::No).await?;
    }
    loop {
        tokio::select! {
            event = events.next() => match event {
                Some(Event::Joined(change)) => println!("{} is at {}", change.member.name, change.member.addr),
                Some(Event::Failed(change)) => println!("{} failed: {}", change.member.name, change.cause),
                Some(_) => {}
                None => return Err(format!("the node has stopped: {}", node.stopped().await).into()),
            },
            _ = stop.recv() => break,
        }
    }
    // Leave gracefully, so that the other members do not report a failure.
    _ = timeout(Duration::from_millis(700), node.leave()).await;
    Ok(())
}
