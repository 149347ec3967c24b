//! Clients that read and write one consistent key, and remember what they were answered.

use super::Link;
use anyhow::Result;
use std::{
    net::Ipv4Addr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use thane_sim::{
    SimRng,
    check::linearizability::{Action, Operation},
};
use thane_wire::rpc::{ConsistentEdit, ReadConsistentKeys, WriteConsistentKeys};
use tokio::time::{Instant, timeout};

const KEY: &str = "register";
/// An agent that is cut off may answer later. Nobody waits for that.
const PATIENCE: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(20);

/// Uses the key until the troubles are over.
pub(super) async fn use_register(
    client: u64,
    ip: Ipv4Addr,
    begun: Instant,
    goes_on: Arc<AtomicBool>,
) -> Vec<Operation> {
    let (mut history, mut link, mut rng) = (Vec::new(), None, SimRng::new(client, "register", 0));
    while goes_on.load(Ordering::Relaxed) {
        tokio::time::sleep(PAUSE).await;
        if link.is_none() {
            link = Link::to(ip).await.ok();
        }
        let Some(there) = &mut link else { continue };
        let value = client << 32 | history.len() as u64;
        let now = || begun.elapsed().as_nanos() as u64;
        let called = now();
        let draw = rng.below(5);
        let answered = timeout(PATIENCE, operate(there, draw, value)).await;
        let (action, is_known) = if let Ok(Ok(action)) = answered {
            (action, true)
        } else {
            // The last request may still be answered on this connection.
            link = None;
            match draw {
                0 | 1 => (Action::Write(Some(value)), false),
                2 => (Action::Write(None), false),
                3 => {
                    let new = Some(value);
                    (Action::CompareAndSet { expected: None, new, is_done: None }, false)
                }
                // A read without an answer says nothing.
                _ => continue,
            }
        };
        history.push(Operation { called, returned: is_known.then(now), action });
    }
    history
}

async fn operate(link: &mut Link, draw: usize, value: u64) -> Result<Action> {
    let edit = |action: &str, expects| ConsistentEdit {
        key: KEY.to_owned(),
        action: action.to_owned(),
        value: value.to_string().into_bytes(),
        expects,
        ..ConsistentEdit::default()
    };
    match draw {
        0 | 1 => {
            link.call(&WriteConsistentKeys { edits: vec![edit("put", None)] }).await?;
            Ok(Action::Write(Some(value)))
        }
        2 => {
            link.call(&WriteConsistentKeys { edits: vec![edit("delete", None)] }).await?;
            Ok(Action::Write(None))
        }
        3 => {
            let written = link.call(&WriteConsistentKeys { edits: vec![edit("put", Some(0))] }).await;
            let is_done = match written {
                Ok(_) => true,
                Err(error) if error.to_string().contains("the key has changed") => false,
                Err(error) => return Err(error),
            };
            Ok(Action::CompareAndSet { expected: None, new: Some(value), is_done: Some(is_done) })
        }
        _ => {
            let read = ReadConsistentKeys { prefix: KEY.to_owned(), is_whole: true, ..Default::default() };
            let found = link.call(&read).await?;
            let value = found.first().and_then(|it| str::from_utf8(&it.value).ok()?.parse().ok());
            Ok(Action::Read(value))
        }
    }
}
