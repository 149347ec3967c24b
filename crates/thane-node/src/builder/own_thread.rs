//! Runs a node on a dedicated thread, so that the application cannot delay gossip.

use std::io;
use std::thread;

use tokio::runtime;
use tokio::sync::oneshot;

use super::Builder;
use crate::driver::events::Events;
use crate::error::StartError;
use crate::node::Node;

const NAME: &str = "thane-node";

/// Starts the node on a new thread, which exits when the node stops. Dropping the future stops the
/// node.
pub(super) async fn start(builder: Builder) -> Result<(Node, Events), StartError> {
    let (report, started) = oneshot::channel();
    let life = move || {
        let runtime: runtime::Runtime =
            match runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => runtime,
                // The caller may have stopped waiting, here and below.
                Err(error) => return drop(report.send(Err(no_thread(&error)))),
            };
        // Unboxed, the future would be copied several times into stack frames that last as long as
        // the thread.
        let start = Box::pin(builder.start_here());
        runtime.block_on(async move {
            match start.await {
                Ok((node, events)) => {
                    let stopped = node.watch_stopped();
                    drop(report.send(Ok((node, events))));
                    stopped.await;
                }
                Err(error) => drop(report.send(Err(error))),
            }
        });
        // Do not wait for blocking work, which may be stuck on an unresponsive disk.
        runtime.shutdown_background();
    };
    thread::Builder::new()
        .name(NAME.to_owned())
        .spawn(life)
        .map_err(|error| no_thread(&error))?;
    started.await.unwrap_or_else(|_panicked| {
        Err(StartError::Runtime {
            problem: "the node's thread exited; this is a bug in thane, please report it"
                .to_owned(),
        })
    })
}

fn no_thread(error: &io::Error) -> StartError {
    StartError::Runtime {
        problem: format!("cannot start a thread for the node: {error}"),
    }
}
