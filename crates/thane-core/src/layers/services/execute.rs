//! Execution of commands from the application.

use bytes::Bytes;
use thane_wire::CollectExt;

use super::Services;
use super::command::{OwnRecord, ServicesAnswer, ServicesCommand, Status};
use super::contents::{Contents, OwnEntry};
use super::limits::{
    ID_BYTES_MAX, OWNER_BYTES_MAX, PRIVATE_BYTES_MAX, RECORD_BYTES_MAX, RECORDS_MAX,
};
use super::owner::Owner;
use super::replica::Replica;
use super::service_ports::PortTestResult;
use crate::Error;
use crate::layer::LayerContext;
use crate::layers::command::Command;

impl Command for ServicesCommand {
    type Layer = Services;
    type Answer = ServicesAnswer;

    fn execute(
        self,
        layer: &mut Services,
        cx: &mut LayerContext<'_>,
    ) -> Result<ServicesAnswer, Error> {
        match self {
            // This member publishes its records only after these rows are restored.
            Self::Begin { epoch } => layer.replica.set_epoch(epoch),
            Self::Restore { rows } => {
                layer.replica.restore(cx, &mut layer.view.change(), &rows)?;
            }
            Self::Keep => {
                layer.replica.journal.turn_on();
                layer.with(cx, |_, _, _| {});
            }
            Self::Write { records } => {
                return layer.with(cx, |replica, cx, contents| {
                    replica.write(cx, contents, records)
                });
            }
            Self::PortsOpen => layer.ports_tested(cx, PortTestResult::Open),
            Self::PortsClosed => layer.ports_tested(cx, PortTestResult::Closed),
            Self::Status => {
                return Ok(layer.with(cx, |replica, _, contents| {
                    let (owners, records) = contents.count();
                    ServicesAnswer::Status(Status {
                        owners: owners as u64,
                        records: records as u64,
                        spreading: replica.rumors.len() as u64,
                        is_kept: replica.journal.is_healthy(),
                    })
                }));
            }
        }
        Ok(ServicesAnswer::Done)
    }
}

impl Replica {
    /// Writes all records, or none.
    fn write(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        records: Vec<OwnRecord>,
    ) -> Result<ServicesAnswer, Error> {
        check(contents, &records)?;
        let mut has_changed = false;
        let own_name = cx.own_name();
        for OwnRecord {
            id,
            record,
            private,
        } in records
        {
            let entry = record.map(|record| OwnEntry { record, private });
            if contents.own.get(&id) == entry.as_ref() {
                continue;
            }
            match entry {
                Some(entry) => _ = contents.own.insert(id.clone(), entry),
                None => _ = contents.own.remove(&id),
            }
            has_changed = true;
            self.journal.changed(|| id.clone());
            contents.record_changed(&own_name, &id);
            self.publish(cx, contents, &id);
        }
        Ok(ServicesAnswer::Written {
            number: self.journal.commit_and_report(cx, has_changed),
        })
    }
}

/// Checks that these records, together with the existing records, fit within the limits.
fn check(contents: &Contents, records: &[OwnRecord]) -> Result<(), Error> {
    for OwnRecord {
        id,
        record,
        private,
    } in records
    {
        check_size("the name", id, id.len(), ID_BYTES_MAX)?;
        check_size("the record", id, length(record.as_ref()), RECORD_BYTES_MAX)?;
        check_size("the state", id, private.len(), PRIVATE_BYTES_MAX)?;
    }
    let written = records
        .iter()
        .filter(|it| it.record.is_some())
        .map(|it| &it.id)
        .collect_set();
    let added = written
        .iter()
        .filter(|id| !contents.own.contains_key(**id))
        .count();
    if added > 0 && contents.own.len() + added > RECORDS_MAX {
        return Err(Error::overloaded(format!(
            "this member has {} services and check outputs, and the limit is {RECORDS_MAX}; \
             deregister some, or register them on other members",
            contents.own.len()
        )));
    }

    let present = contents.published().map_or(0, Owner::bytes);
    let added: usize = records
        .iter()
        .map(|record| length(record.record.as_ref()))
        .sum();
    let replaced = contents
        .own
        .iter()
        .filter(|(id, _)| records.iter().any(|record| record.id == **id));
    if present + added > OWNER_BYTES_MAX && added > replaced.map(|(_, own)| own.record.len()).sum()
    {
        return Err(Error::overloaded(format!(
            "this member's services use {} MiB, and the limit is {} MiB; deregister some, or \
             register them on other members",
            present >> 20,
            OWNER_BYTES_MAX >> 20
        )));
    }
    Ok(())
}

fn check_size(what: &str, id: &str, size: usize, limit: usize) -> Result<(), Error> {
    if size > limit {
        // Control characters separate the parts of a name.
        let id = id
            .trim_matches(char::is_control)
            .replace(char::is_control, "/");
        return Err(Error::invalid(format!(
            "{what} of {id:?} has {size} bytes, but the limit is {limit}; shorten it"
        )));
    }
    Ok(())
}

fn length(record: Option<&Bytes>) -> usize {
    record.map_or(0, Bytes::len)
}
