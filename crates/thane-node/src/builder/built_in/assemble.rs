//! Registers the features, and starts the driver.

use std::sync::Arc;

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
use crate::task::boxed;
use crate::{access, calls, cells, consistent, kv, services, topics};

pub(in crate::builder) fn start(
    restored: Restored,
    transport: Transport,
    files: Files,
) -> Result<(Node, Events), StartError> {
    let Restored {
        core,
        stores,
        services,
        tests_ports,
        operator,
        storage,
        identity,
    } = restored;
    let (admission, tls) = identity.unzip();
    let mut registry = Registry::new(core.host.clone(), admission.unwrap_or_default());
    calls::register(&mut registry);
    cells::register(&mut registry);
    consistent::register(&mut registry);
    services::register(&mut registry, services, stores[2].clone());
    kv::register(&mut registry, core.config(), stores);
    if let Some(view) = operator {
        access::register(&mut registry, view);
    }
    topics::register(&mut registry, core.topics_view(), storage.is_some());
    let storage = storage.map(write_behind);

    let has_services = core.config().services;
    let ((inner, owner), events, driver) =
        driver::prepare(core, transport, tls, files, storage, registry)?;
    let owner = Some(owner);
    let node = Node { inner, owner };
    if has_services {
        let catalog = node.services().catalog().clone();
        // A node without seeds counts as loaded from the start, so put the restored records in the
        // catalog now.
        catalog.refresh();
        tokio::spawn(boxed(
            catalog.follow_and_test(Arc::downgrade(&node.inner), tests_ports),
        ));
    }
    if let Some(access) = node.access() {
        access.serve_fleet();
    }
    tokio::spawn(boxed(driver));
    Ok((node, events))
}

/// Writes the records of Thane's own layers to the storage.
fn write_behind(mut storage: Box<dyn Storage>) -> Keep {
    Box::new(move |records: &[Record]| {
        let changes: Result<Vec<_>, _> = records
            .iter()
            .map(|record| changes(&record.bytes).map(|rows| Changes::new(record.layer, rows)))
            .collect();
        changes
            .map_err(|error| error.to_string())
            .and_then(|changes| storage.write(&changes))
            .map_err(Error::internal)
    })
}
