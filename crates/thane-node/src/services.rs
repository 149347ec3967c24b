//! Service discovery: each member announces its own services and can look up those of every other
//! member.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use thane::services::{Health, Service};
//!
//! let node = thane::Node::builder().name("a").bind("127.0.0.1:0").services(true).start().await?;
//! let services = node.services();
//! let web = Service { id: "web-1".into(), name: "web".into(), port: 8080, ..Service::default() };
//! services.register(web, &[]).await?;
//! // After a start, the catalog first has to be copied from another member.
//! services.loaded().await?;
//! let catalog = services.catalog().read();
//! let found = catalog.select(catalog.service("web"), |it| it.health() == Health::Passing)?;
//! assert_eq!((found[0].address(), found[0].service.port), ("127.0.0.1", 8080));
//! # Ok(())
//! # }
//! ```
//!
//! Every member with [`Builder::services`](crate::Builder::services) has the whole [`Catalog`], and
//! only the owner of a service can change it. When a member fails or is unreachable, its services
//! become critical, but mere silence [never empties a result](Index::select). When the member
//! leaves, its services are removed. Services on machines without an agent are [`external`], and
//! belong to the whole cluster. [`prepared`] queries also belong to the whole cluster.

mod absence;
pub mod catalog;
pub mod external;
pub mod prepared;
mod record;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use thane_core::services::View;
use thane_core::services::command::{OnDisk, OwnRecord, ServicesAnswer, ServicesCommand, Status};
pub use thane_core::services::limits;
use thane_core::{Answer, CommandError, Input};
use thane_wire::CollectExt;
use tokio::sync::{Mutex, watch};

pub use self::catalog::{Catalog, Index, Instance, InstanceEvent, MEMBER_CHECK, Subject};
pub use self::record::{
    Check, Health, Locality, NodeRecord, Record, RecordId, Service, ServiceAddress, Weights,
};
use crate::Error;
use crate::access::{Kind, Principal};
use crate::cells::InstanceLookup;
use crate::driver::{Registry, Response};
use crate::kv::{WriteError, wait_for_disk};
use crate::loading::{self, LOADING_WAIT_MAX};
use crate::node::Node;

/// Maximum length of an output that is stored with its check. A longer output gets a separate
/// record, so that it does not delay status changes.
const OUTPUT_BYTES_MAX: usize = 128;

/// The state that a node's handles share to access its service directory.
pub(crate) struct Directory {
    pub(crate) view: View,
    catalog: Catalog,
    /// How much of this member's records has reached the disk.
    persisted: watch::Receiver<OnDisk>,
    /// Held while a change of external services is planned and written.
    external_turn: Mutex<()>,
    prepared_queries: prepared::Shared,
}

/// Takes the views of the service directory and the system store.
pub(crate) fn register(registry: &mut Registry, view: View, system: thane_core::kv::View) {
    let directory = Directory {
        catalog: Catalog::new(view.clone(), system, registry),
        persisted: registry.replica(thane_core::services::NUMBER, view.clone(), View::close),
        view,
        external_turn: Mutex::default(),
        prepared_queries: prepared::Shared::default(),
    };
    registry.state(directory);
    registry.state(InstanceLookup(|node, request| {
        Box::pin(prepared::serve(node, request))
    }));
}

/// A handle to the services of the cluster. Clones are cheap.
#[derive(Debug, Clone)]
pub struct Services {
    node: Node,
}

/// A change to one of this member's records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Write {
    /// The name of the record.
    pub id: RecordId,
    /// The new contents. `None` removes the record.
    pub record: Option<Record>,
    /// Private data that is stored with the record and is not replicated.
    pub private: Bytes,
}

impl Node {
    /// The services of the cluster. On a node without
    /// [`Builder::services`](crate::Builder::services) the catalog is empty, and registrations are
    /// refused.
    pub fn services(&self) -> Services {
        Services { node: self.clone() }
    }
}

impl Services {
    /// All services of the cluster.
    pub fn catalog(&self) -> &Catalog {
        &self.directory().catalog
    }

    /// Waits until the catalog is no longer [loading](Catalog::freshness), for at most
    /// [`LOADING_WAIT_MAX`].
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) if it is still loading, or the
    /// node has stopped.
    pub async fn loaded(&self) -> Result<(), Error> {
        let ensure_loaded = || self.catalog().ensure_loaded();
        loading::wait(LOADING_WAIT_MAX, ensure_loaded, |until| {
            self.node.pause_until(until)
        })
        .await
    }

    /// Registers a service of this member, or replaces the service with the same ID. `private` is
    /// stored with it on this member's disk.
    ///
    /// # Errors
    /// The same as for [`Services::write`].
    pub async fn register(&self, service: Service, private: &[u8]) -> Result<(), WriteError> {
        self.node.ensure_admitted()?;
        let id = RecordId::service(&service.id);
        let private = Bytes::copy_from_slice(private);
        self.write(vec![Write {
            id,
            record: Some(Record::Service(service)),
            private,
        }])
        .await
    }

    /// Removes a service of this member. It need not exist.
    ///
    /// # Errors
    /// The same as for [`Services::write`].
    pub async fn deregister(&self, id: &str) -> Result<(), WriteError> {
        self.node.ensure_admitted()?;
        self.write(vec![Write {
            id: RecordId::service(id),
            record: None,
            private: Bytes::new(),
        }])
        .await
    }

    /// Announces this member's HTTP API as the service `consul`, given its URL scheme and the
    /// address at which other machines reach it. `None` withdraws the announcement. A registered
    /// service with that ID is left alone.
    ///
    /// # Errors
    /// Like [`Services::write`].
    pub async fn announce_api(&self, api: Option<(&str, SocketAddr)>) -> Result<(), WriteError> {
        let id = RecordId::service(Service::AGENT_API);
        let present = self
            .own()
            .into_iter()
            .find(|write| write.id == id)
            .and_then(|write| write.record);
        let record = api.map(|(scheme, addr)| {
            let is_node_address = addr.ip() == self.node.advertise_addr().ip();
            Record::Service(Service {
                id: Service::AGENT_API.to_owned(),
                name: Service::AGENT_API.to_owned(),
                meta: [(Service::SCHEME_KEY.to_owned(), scheme.to_owned())].into(),
                address: if is_node_address {
                    String::new()
                } else {
                    addr.ip().to_string()
                },
                port: addr.port().into(),
                ..Service::default()
            })
        });
        if present == record
            || matches!(present, Some(Record::Service(service)) if !service.is_agent_api())
        {
            return Ok(());
        }
        self.write(vec![Write {
            id,
            record,
            private: Bytes::new(),
        }])
        .await
    }

    /// Writes records of this member atomically: if one is rejected, none is written. On return
    /// they are in the catalog, and are durable if this member has a disk
    /// ([`Builder::storage`](crate::Builder::storage)). Replication does not wait for the disk.
    ///
    /// # Errors
    /// If a limit is exceeded, or the records cannot be persisted.
    pub async fn write(&self, writes: Vec<Write>) -> Result<(), WriteError> {
        let number = self.write_to_memory(self.encode(writes)).await?;
        self.persisted(number).await
    }

    /// Returns the number to pass to [`Services::persisted`].
    pub(crate) async fn write_to_memory(&self, records: Vec<OwnRecord>) -> Result<u64, WriteError> {
        match self.ask(ServicesCommand::Write { records }).await? {
            ServicesAnswer::Written { number } => {
                self.catalog().refresh();
                Ok(number)
            }
            other => Err(unexpected(&other).into()),
        }
    }

    pub(crate) async fn persisted(&self, number: u64) -> Result<(), WriteError> {
        wait_for_disk(self.directory().persisted.clone(), number).await
    }

    /// The state of the directory on this member.
    ///
    /// # Errors
    /// [`CommandError::NoLayer`] on a node without services, [`CommandError::Stopped`].
    pub async fn status(&self) -> Result<Status, CommandError> {
        match self.ask(ServicesCommand::Status).await? {
            ServicesAnswer::Status(mut status) => {
                status.is_kept &= !self.node.inner.is_disk_behind.load(Ordering::Relaxed);
                Ok(status)
            }
            other => Err(unexpected(&other)),
        }
    }

    /// Returns this member's records, as written by [`Services::write`]. After a restart, these are
    /// the records of the previous run.
    pub fn own(&self) -> Vec<Write> {
        let stored = self.directory().view.own().into_iter().filter_map(|own| {
            let id = RecordId::decode(&own.id)?;
            let record = Record::decode(&own.record?).ok()?;
            Some(Write {
                id,
                record: Some(record),
                private: own.private,
            })
        });
        let (outputs, mut own): (Vec<_>, Vec<_>) = stored.partition(|it| !it.id.check.is_empty());
        let mut records = own
            .iter_mut()
            .map(|write| (&write.id, &mut write.record))
            .collect_map();
        for Write { id, record, .. } in outputs {
            let Some(Record::Output(output)) = record else {
                continue;
            };
            let about = RecordId {
                check: String::new(),
                ..id.clone()
            };
            let Some(Some(record)) = records.get_mut(&about) else {
                continue;
            };
            if let Some(check) = record
                .checks_mut()
                .iter_mut()
                .find(|check| check.id == id.check)
            {
                check.output = output;
            }
        }
        own
    }

    /// Moves long outputs into separate records, and removes output records that are no longer
    /// needed.
    fn encode(&self, writes: Vec<Write>) -> Vec<OwnRecord> {
        let view = &self.directory().view;
        let mut records = Vec::new();
        for Write {
            id,
            mut record,
            private,
        } in writes
        {
            let mut outputs = BTreeSet::new();
            for check in record.as_mut().map_or_default(Record::checks_mut) {
                if check.output.len() > OUTPUT_BYTES_MAX {
                    let id = RecordId {
                        check: check.id.clone(),
                        ..id.clone()
                    }
                    .encode();
                    let output = Record::Output(std::mem::take(&mut check.output)).encode();
                    outputs.insert(Arc::clone(&id));
                    records.push(OwnRecord {
                        id,
                        record: Some(output),
                        private: Bytes::new(),
                    });
                }
            }
            let about = id.encode();
            let former = view.own_names(&about).into_iter();
            for id in former.filter(|former_id| *former_id != about && !outputs.contains(former_id))
            {
                records.push(OwnRecord {
                    id,
                    record: None,
                    private: Bytes::new(),
                });
            }
            records.push(OwnRecord {
                id: about,
                record: record.map(|it| it.encode()),
                private,
            });
        }
        records
    }

    pub(crate) fn directory(&self) -> &Directory {
        self.node.feature()
    }

    async fn ask(&self, command: ServicesCommand) -> Result<ServicesAnswer, CommandError> {
        match self
            .node
            .submit(Input::Services(command))
            .await
            .ok_or(CommandError::Stopped)?
        {
            Response::Answer(Answer::Services(answer)) => answer,
            other => Err(other.unexpected()),
        }
    }
}

impl Principal {
    /// Like [`Principal::sees`], for a service instance. Both the service and its node must be
    /// readable.
    pub fn sees_instance(&self, instance: &Instance) -> bool {
        !self.is_restricted()
            || self.sees(Kind::Service, &instance.service.name)
                && self.sees(Kind::Node, &instance.node.name)
    }
}

impl Record {
    pub(crate) fn checks_mut(&mut self) -> &mut [Check] {
        match self {
            Self::Service(service) => &mut service.checks,
            Self::Node(node) => &mut node.checks,
            Self::Output(_) => &mut [],
        }
    }
}

/// The error for a result that does not match the command. That is a bug in Thane, but it must not
/// crash the application.
fn unexpected(answer: &ServicesAnswer) -> CommandError {
    CommandError::Layer(format!(
        "unexpected result from the service directory: {answer:?}; this is a bug in Thane, please \
         report it"
    ))
}
