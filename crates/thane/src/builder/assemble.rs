//! Registers the features, and starts the driver.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use thane_core::Error;
use thane_core::layer::rows::changes;

use super::restore::Restored;
use crate::disk_writer::Keep;
use crate::driver::events::Events;
use crate::driver::{self, Files, Registry, Transport};
use crate::error::StartError;
use crate::layer::Record;
use crate::node::Node;
use crate::storage::{Changes, Storage};
use crate::{access, calls, cells, consistent, kv, services, topics};

/// Minimum interval between two writes of topic records.
const STORAGE_GAP: Duration = Duration::from_millis(10);

pub(super) fn start(
    restored: Restored,
    transport: Transport,
    files: Files,
) -> Result<(Node, Events), StartError> {
    let Restored { core, stores, services, operator, storage, identity } = restored;
    let (admission, tls) = identity.unzip();
    let mut registry = Registry::new(core.host.clone(), admission.unwrap_or_default());
    calls::register(&mut registry);
    cells::register(&mut registry);
    consistent::register(&mut registry);
    services::register(&mut registry, services, stores[2].clone());
    kv::register(&mut registry, stores);
    if let Some(view) = operator {
        access::register(&mut registry, view);
    }
    let is_awaited = topics::register(&mut registry, core.topics_view(), storage.is_some());
    let gap = if core.host.is_simulated() { Duration::ZERO } else { STORAGE_GAP };
    let storage = storage.map(|storage| write_behind(storage, is_awaited, gap));

    let has_services = core.config().services;
    let (inner, events, driver) = driver::prepare(core, transport, tls, files, storage, registry)?;
    let node = Node { inner };
    if has_services {
        let catalog = node.services().catalog().clone();
        // A node without seeds counts as loaded from the start, so put the restored records in the catalog now.
        catalog.refresh();
        tokio::spawn(catalog.follow());
    }
    if let Some(access) = node.access() {
        access.serve_fleet();
    }
    tokio::spawn(driver);
    Ok((node, events))
}

/// Writes the records of Thane's own layers to the storage.
fn write_behind(mut storage: Box<dyn Storage>, is_awaited: Arc<AtomicBool>, gap: Duration) -> Keep {
    let mut last_write: Option<Instant> = None;
    Box::new(move |records: &[Record]| {
        // Batch topic records into the next write, so that a busy topic does not monopolize the disk. Writes that a
        // caller is waiting for are not delayed, which includes all those of the store and the services.
        let is_awaited = is_awaited.swap(false, Ordering::Relaxed);
        if !is_awaited && records.iter().all(|record| record.layer == thane_core::topics::NUMBER) {
            sleep(last_write.map_or(Duration::ZERO, |last| gap.saturating_sub(last.elapsed())));
        }
        let decode = |record: &Record| changes(&record.bytes).map(|rows| Changes::new(record.layer, rows));
        let changes: Result<Vec<_>, _> = records.iter().map(decode).collect();
        let result = changes.map_err(|error| error.to_string()).and_then(|changes| storage.write(&changes));
        last_write = Some(Instant::now());
        result.map_err(Error::internal)
    })
}
