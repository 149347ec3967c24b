//! Operator records: their decoders, and three members that receive corrupted messages. The members
//! must end with exactly the records that the operator has signed.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use thane::access::{OperatorPublicKey, Rules, Snapshot};
use thane_core::operator::command::OperatorCommand;
use thane_core::operator::{NUMBER, Operator, Record, SigningKey, View, kind};
use thane_core::{Capabilities, Config, Replay};
use thane_sim::{Quality, World};

use crate::cursor::Cursor;
use crate::mishearing::Mishearing;

/// Maximum number of commands per run.
const STEPS_MAX: usize = 24;
const KINDS: [&str; 4] = [kind::POLICY, kind::TOKEN, kind::REVOKED_TOKEN, "join-token"];
/// The time allowed for convergence once corruption stops.
const SETTLED_MAX: Duration = Duration::from_secs(240);

fn key() -> SigningKey {
    SigningKey::from_seed(&[1; 32]).expect("any seed is a key")
}

/// Reads the input as a record, as the rules of a policy, and as the body of each kind of record.
pub(crate) fn record(data: &[u8]) {
    if let Ok(rules) = Rules::decode(data) {
        assert_eq!(Rules::decode(&rules.encode()), Ok(rules));
    }
    let key = key();
    let mut records: Vec<_> = KINDS
        .iter()
        .filter_map(|kind| key.sign(kind, &[7; 32], 1, data).ok())
        .collect();
    if let Ok(record) = Record::decode(data) {
        assert_eq!(record.as_bytes(), data);
        _ = record.has_valid_signature();
        records.push(record);
    }
    let snapshot = Snapshot::new(vec![OperatorPublicKey(key.public_key())], records);
    assert!(
        snapshot.tokens().all(|token| token.id.0 != [7; 32]),
        "a revoked token is in effect"
    );
}

pub(crate) fn members(data: &[u8]) {
    let mut cursor = Cursor(data);
    let key = key();
    let mut world = World::new(1, Quality::good());
    let is_over: Arc<AtomicBool> = Arc::default();
    let bytes: Arc<[u8]> = data.into();
    let views: Arc<Mutex<Vec<View>>> = Arc::default();
    let hosts = ["a", "b", "c"].map(|name| {
        let config = Config::lan(name, world.next_addr());
        let abilities = config.abilities | Capabilities::layer(NUMBER);
        let host = world.add_host(Config {
            abilities,
            compression: false,
            ..config
        });
        let bytes = Arc::clone(&bytes);
        let is_over = Arc::clone(&is_over);
        let views = Arc::clone(&views);
        world.set_layers(host, move |_| {
            let layer = Operator::default();
            views
                .lock()
                .expect("nothing panics with it")
                .push(layer.view());
            vec![Box::new(Mishearing::new(layer, &bytes, &is_over))]
        });
        host
    });
    let seed = world.addr(hosts[0]);
    let trust = OperatorCommand::Trust {
        keys: vec![key.public_key()],
    }
    .encode();
    for host in hosts {
        world.start(host);
        _ = world.command(host, |node, now| node.command_layer(now, NUMBER, &trust));
        world.command(host, |node, now| node.join(now, &[seed], Replay::Ignore));
    }
    let mut signed = Vec::new();
    for _ in 0..STEPS_MAX {
        if cursor.is_over() {
            break;
        }
        let host = cursor.pick(&hosts);
        let command = if cursor.byte() >= 224 {
            OperatorCommand::Serve {
                request: Bytes::copy_from_slice(cursor.bytes()),
            }
        } else {
            let kind = cursor.pick(&KINDS);
            let id = [cursor.byte() % 3];
            let serial = cursor.number();
            let record = key
                .sign(kind, &id, serial, &vec![0; cursor.pick(&[0, 2000])])
                .expect("it is small");
            signed.push(record.clone());
            OperatorCommand::Merge {
                records: vec![record],
            }
        };
        // A rejected command has no effect.
        _ = world.command(host, |node, now| {
            node.command_layer(now, NUMBER, &command.encode())
        });
        world.run_for(Duration::from_millis(u64::from(cursor.byte()) * 8));
    }
    is_over.store(true, Ordering::Relaxed);
    let views = views.lock().expect("nothing panics with it").clone();
    let agree = || {
        views
            .iter()
            .all(|view| view.keys_and_records() == views[0].keys_and_records())
    };
    assert!(
        world.run_until(SETTLED_MAX, |_| agree()),
        "members do not agree"
    );
    let (_, stored) = views[0].keys_and_records();
    assert!(
        stored.iter().all(|record| signed.contains(record)),
        "a forged record was accepted"
    );
    for revocation in signed.iter().filter(|record| record.is_revocation()) {
        assert!(
            stored
                .iter()
                .any(|record| record.is_revocation() && record.id() == revocation.id())
        );
    }
}
