//! Three service catalogs that receive corrupted messages. They must converge to each owner's
//! records, because owners refute false claims.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use thane_core::services::command::{OwnRecord, ServicesCommand};
use thane_core::services::{NUMBER, Services, View};
use thane_core::{Config, Replay};
use thane_sim::{Quality, World};

use crate::cursor::Cursor;
use crate::mishearing::Mishearing;

/// Maximum number of commands per run.
const STEPS_MAX: usize = 48;
const IDS: [&str; 4] = ["web", "db", "é", ""];
const NAMES: [&str; 3] = ["a", "b", "c"];
/// The time allowed for convergence once corruption stops.
const MENDING: Duration = Duration::from_secs(240);

pub(crate) fn services(data: &[u8]) {
    let mut cursor = Cursor(data);
    let mut world = World::new(1, Quality::good());
    let is_over: Arc<AtomicBool> = Arc::default();
    let bytes: Arc<[u8]> = data.into();
    let views: Arc<Mutex<Vec<View>>> = Arc::default();
    let hosts = NAMES.map(|name| {
        let config = Config::lan(name, world.next_addr());
        let host = world.add_host(Config {
            services: true,
            compression: false,
            ..config
        });
        let bytes = Arc::clone(&bytes);
        let is_over = Arc::clone(&is_over);
        let views = Arc::clone(&views);
        world.set_layers(host, move |_| {
            let services = Services::default();
            views
                .lock()
                .expect("nothing panics with it")
                .push(services.view());
            vec![Box::new(Mishearing::new(services, &bytes, &is_over))]
        });
        host
    });
    for host in hosts {
        world.start(host);
        world.command(host, |node, now| {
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
        let host = cursor.pick(&hosts);
        let command = if cursor.byte() == 255 {
            Bytes::copy_from_slice(cursor.bytes())
        } else {
            let id = cursor.pick(&IDS).into();
            let is_written = !cursor.byte().is_multiple_of(4);
            let record = is_written.then(|| Bytes::copy_from_slice(cursor.long_bytes()));
            ServicesCommand::Write {
                records: vec![OwnRecord {
                    id,
                    record,
                    private: Bytes::new(),
                }],
            }
            .encode()
        };
        // A rejected command has no effect.
        _ = world.command(host, |node, now| node.command_layer(now, NUMBER, &command));
        world.run_for(Duration::from_millis(u64::from(cursor.byte()) * 8));
    }
    is_over.store(true, Ordering::Relaxed);
    let views = views.lock().expect("nothing panics with it").clone();
    let agree = || {
        NAMES.iter().zip(&views).all(|(name, owner)| {
            let own: Vec<_> = owner
                .own()
                .into_iter()
                .filter_map(|own| Some((own.id, own.record?)))
                .collect();
            views.iter().all(|view| view.of(name) == own)
        })
    };
    // Once corruption stops, the members must converge regardless of what they received.
    assert!(
        world.run_until(MENDING, |_| agree()),
        "the members did not converge"
    );
}
