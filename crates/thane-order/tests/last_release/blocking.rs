//! A synchronous application: the node runs on a background thread, and any other thread can call
//! it.
//!
//! ```text
//! cargo run -p thane --example blocking
//! ```
#![allow(clippy::print_stdout, reason = "the example prints its results")]

use std::error::Error;
use std::thread;

use thane::{Event, Node};
use tokio::runtime::Builder;

fn main() -> Result<(), Box<dyn Error>> {
    // One worker is enough, but there must be one: a runtime without workers makes progress only
    // inside `block_on`.
    let runtime = Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()?;
    let started = runtime.block_on(
        Node::builder()
            .name("plain")
            .bind("127.0.0.1:0")
            .start_with_events(),
    );
    let (node, mut events) = started?;

    // This thread blocks on events, as it would on lines from a file.
    let handle = runtime.handle().clone();
    let listener = thread::spawn(move || {
        while let Some(event) = handle.block_on(events.next()) {
            if let Event::Joined(change) = event {
                println!("{} is at {}", change.member.name, change.member.addr);
            }
        }
    });

    // Every call is one `block_on`.
    for member in runtime.block_on(node.members()) {
        println!("{} is {}", member.name, member.status);
    }

    runtime.block_on(node.leave())?;
    runtime.block_on(node.shutdown());
    listener
        .join()
        .map_err(|_panic| "the listener has panicked")?;
    Ok(())
}
