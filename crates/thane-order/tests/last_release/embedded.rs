//! The smallest service that discovers its peers. Start it a few times, in any order:
//!
//! ```text
//! NODE_NAME=a BIND_ADDR=127.0.0.1 SERF_PORT=7946                          cargo run -p thane --example embedded
//! NODE_NAME=b BIND_ADDR=127.0.0.1 SERF_PORT=7947 JOIN_ADDR=127.0.0.1:7946 cargo run -p thane --example embedded
//! ```
//!
//! It shuts down gracefully, within a second, on Ctrl-C, `docker stop` or a systemd stop.
#![allow(clippy::print_stdout, reason = "the example prints its results")]

use std::env;
use std::error::Error;
use std::io;
use std::process::ExitCode;
use std::time::Duration;

use thane::{Event, Node};

/// Maximum time to wait for the leave to propagate. Members that it does not reach directly learn
/// of it from the others.
const LEAVE_MAX: Duration = Duration::from_millis(700);

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    match run().await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

async fn run() -> Result<(), Box<dyn Error>> {
    let stop = asked_to_stop()?;
    tokio::pin!(stop);
    let setting =
        |name: &str, default: &str| env::var(name).unwrap_or_else(|_unset| default.to_owned());
    let bind = format!(
        "{}:{}",
        setting("BIND_ADDR", "0.0.0.0"),
        setting("SERF_PORT", "7946")
    );
    let mut builder = Node::builder().bind(bind);
    if let Ok(name) = env::var("NODE_NAME") {
        builder = builder.name(name);
    }
    if let Ok(seeds) = env::var("JOIN_ADDR") {
        // Seeds are retried until one responds, because they may start after this node.
        builder = builder.seeds(seeds.split(','));
    }
    let (node, mut events) = builder.start_with_events().await?;
    loop {
        tokio::select! {
            event = events.next() => match event {
                Some(Event::Joined(change)) => println!("joined {} {}", change.member.name, change.member.addr),
                Some(Event::Left(change)) => println!("left {}", change.member.name),
                Some(Event::Failed(change)) => println!("failed {}: {}", change.member.name, change.cause),
                Some(Event::Updated(change)) => println!("updated {} {:?}", change.member.name, change.member.tags()),
                Some(Event::Missed(missed)) => println!("missed {} events", missed.count),
                Some(_) => {}
                None => return Err(format!("the node has stopped: {}", node.stopped().await).into()),
            },
            () = &mut stop => break,
        }
    }
    _ = tokio::time::timeout(LEAVE_MAX, node.leave()).await;
    node.shutdown().await;
    Ok(())
}

/// Completes on Ctrl-C or SIGTERM. As PID 1 of a container, the process would ignore SIGTERM
/// without this handler.
#[cfg(unix)]
fn asked_to_stop() -> io::Result<impl Future<Output = ()>> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    })
}

/// Completes on Ctrl-C.
#[cfg(not(unix))]
fn asked_to_stop() -> io::Result<impl Future<Output = ()>> {
    Ok(async { drop(tokio::signal::ctrl_c().await) })
}
