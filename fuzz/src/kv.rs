//! Three store replicas that receive corrupted messages, and must still converge. A corrupted key
//! or value keeps the ID of the original write, so the store cannot detect it; packet checksums
//! guard against that.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use thane_core::kv::command::{Action, Edit, KvAnswer, KvCommand};
use thane_core::kv::{Kv, NUMBER};
use thane_core::{Config, Node, Replay, Time};
use thane_sim::{HostId, Quality, World};

use crate::cursor::Cursor;
use crate::mishearing::Mishearing;

/// Maximum number of commands per run.
const STEPS_MAX: usize = 48;
const KEYS: [&str; 6] = ["a", "b", "config/color", "é", "", "\u{7}"];
const NAMES: [&str; 3] = ["x", "y", ""];
/// The time allowed for convergence once corruption stops.
const MENDING: Duration = Duration::from_secs(120);

pub(crate) fn kv(data: &[u8]) {
    let bytes: Bytes = Bytes::copy_from_slice(data);
    if let Ok(command) = KvCommand::decode(&bytes) {
        assert_eq!(KvCommand::decode(&command.encode()), Ok(command));
    }
    // Any result is fine, as long as it does not panic.
    drop(KvAnswer::decode(&bytes));
    run(data);
}

fn run(data: &[u8]) {
    let mut cursor: Cursor<'_> = Cursor(data);
    let mut world: World = World::new(1, Quality::good());
    let is_over: Arc<AtomicBool> = Arc::default();
    let hosts: [HostId; 3] = ["a", "b", "c"].map(|name: &str| {
        let config: Config = Config::lan(name, world.next_addr());
        let host: HostId = world.add_host(Config {
            kv: true,
            compression: false,
            ..config
        });
        let bytes: Arc<[u8]> = data.into();
        let is_over: Arc<AtomicBool> = Arc::clone(&is_over);
        world.set_layers(host, move |_| {
            vec![Box::new(Mishearing::new(Kv::default(), &bytes, &is_over))]
        });
        host
    });
    for host in hosts {
        world.start(host);
        world.command(host, |node: &mut Node, now: Time| {
            node.join(
                now,
                &[SocketAddr::from(([10, 0, 0, 1], 7946))],
                Replay::Ignore,
            )
        });
    }
    for _ in 0..STEPS_MAX {
        if cursor.is_over() {
            break;
        }
        let host: HostId = cursor.pick(&hosts);
        let command: Bytes = if cursor.byte() == 255 {
            Bytes::copy_from_slice(cursor.bytes())
        } else {
            KvCommand::Write {
                now: cursor.number(),
                edits: vec![edit(&mut cursor)],
            }
            .encode()
        };
        let answer = world.command(host, |node: &mut Node, now: Time| {
            node.command_layer(now, NUMBER, &command)
        });
        if let Some(Ok(answer)) = answer {
            assert!(
                KvAnswer::decode(&answer).is_ok(),
                "the result can be decoded"
            );
        }
        world.run_for(Duration::from_millis(u64::from(cursor.byte()) * 8));
    }
    is_over.store(true, Ordering::Relaxed);
    let agree = |world: &mut World| {
        hosts.iter().all(|host: &HostId| {
            let ask =
                |node: &mut Node, now: Time| node.command_layer(now, NUMBER, &KvCommand::Status.encode());
            let answer: Option<KvAnswer> = world
                .command(*host, ask)
                .and_then(Result::ok)
                .and_then(|bytes: Bytes| KvAnswer::decode(&bytes).ok());
            matches!(answer, Some(KvAnswer::Status(status)) if status.is_complete && status.differs == 0)
        })
    };
    // Once corruption stops, the members must converge regardless of what they received.
    world.run_for(MENDING);
    if !agree(&mut world) {
        world.run_for(MENDING);
        assert!(agree(&mut world), "the members did not converge");
    }
}

fn edit(cursor: &mut Cursor<'_>) -> Edit {
    let key: String = cursor.pick(&KEYS).to_owned();
    let name: String = cursor.pick(&NAMES).to_owned();
    let action: Action = match cursor.byte() % 8 {
        0 | 1 => Action::Put(Bytes::copy_from_slice(cursor.long_bytes())),
        2 => Action::Delete,
        3 => Action::Count(cursor.number() as i64),
        4 => Action::Insert(name),
        5 => Action::Remove(name),
        6 => Action::PutField(name, Bytes::copy_from_slice(cursor.bytes())),
        _ => Action::RemoveField(name),
    };
    let lasts: Option<Duration> = cursor
        .flag()
        .then(|| Duration::from_millis(cursor.number() % 100_000));
    let expects: Option<u64> = (cursor.byte() == 0).then(|| cursor.number());
    Edit {
        key,
        action,
        expects,
        lasts,
    }
}
