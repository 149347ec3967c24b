//! The agent's part of `thane migrate consul-data`: external nodes and prepared queries in a form
//! that can be compared, and the ledger of what earlier runs have copied.

use std::collections::BTreeMap;

use thane::access::{Kind, Level, Need};
use thane::kv::{Action, Edit, Kv};
use thane::services::external::{ExternalCheck, ExternalNode, Part, Registration};
use thane::services::prepared::Definition;
use thane::services::{Check, Index, Service};
use thane::{Error, Freshness, Node, SortExt};
use thane_http::admission::Class;
use thane_services::RegistryError;
use thane_wire::rpc::{MigratedEntry, ReadMigrated, WriteMigrated};
use thane_wire::wire::{self, Unbounded, wire};

use super::{Agent, Context, Operation, View};

/// External nodes by name, each as an encoded [`NodeContents`].
pub const NODES: &str = "nodes";
/// Prepared queries by ID, each as an encoded [`Definition`].
pub const QUERIES: &str = "queries";
/// Entries that only the command interprets.
pub const LEDGER: &str = "ledger";
/// The one entry of the ledger that the agent writes: the version byte 1, and the time of the last
/// restore of a backup.
pub const RESTORED: &str = "restored";

/// The prefix of the ledger in the system store.
const LEDGER_PREFIX: &str = "migration/";
/// Maximum number of entries in one page, and its approximate maximum size.
const PAGE_ENTRIES_MAX: usize = 1024;
const PAGE_BYTES: usize = 1 << 20;

/// An external node with all its services and checks. Equal contents have equal encodings.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct NodeContents {
    node: ExternalNode,
    /// Sorted by ID, and without their checks.
    services: Vec<Service>,
    /// Sorted by ID.
    checks: Vec<ExternalCheck>,
}

wire! {
    struct NodeContents { node, services: Unbounded, checks: Unbounded }
}

impl NodeContents {
    pub fn new(
        node: ExternalNode,
        mut services: Vec<Service>,
        mut checks: Vec<ExternalCheck>,
    ) -> Self {
        services.sort_indirect_by(|one, other| one.id.cmp(&other.id));
        checks.sort_indirect_by(|one, other| one.check.id.cmp(&other.check.id));
        Self {
            node,
            services,
            checks,
        }
    }

    fn in_catalog(index: &Index, name: &str) -> Option<Self> {
        let node = index.nodes_named(name).find(|node| node.is_external())?;
        let external = |service_id: &str, check: &Check| {
            let mut external = ExternalCheck::new(service_id.to_owned(), check.clone());
            index
                .check_definition(node, &check.id)
                .unwrap_or_default()
                .clone_into(&mut external.definition);
            external
        };
        let mut checks: Vec<_> = node
            .checks
            .iter()
            .map(|check| external("", check))
            .collect();
        let mut services = Vec::new();
        for instance in index.on_node(node) {
            checks.extend(
                instance
                    .service
                    .checks
                    .iter()
                    .map(|check| external(&instance.service.id, check)),
            );
            services.push(Service {
                checks: Vec::new(),
                ..Service::clone(&instance.service)
            });
        }
        Some(Self::new(
            index.external_node(node).cloned().unwrap_or_default(),
            services,
            checks,
        ))
    }

    /// Returns the registrations that turn `present` into `self`. The node's own checks come first,
    /// and each service comes with its checks, so that no instance ever looks healthier than it is.
    fn registrations(&self, present: &Self) -> Vec<Registration> {
        let wanted = self.checks_by_service();
        let found = present.checks_by_service();
        let parents = [None].into_iter().chain(self.services.iter().map(Some));
        parents
            .filter_map(|service| {
                let id = service.map_or("", |service| &service.id);
                let is_same = service.map_or(self.node == present.node, |service| {
                    present.service(id) == Some(service)
                });
                (!is_same || wanted.get(id) != found.get(id)).then(|| {
                    let mut registration = Registration::new(self.node.clone());
                    registration.service = service.cloned();
                    registration.checks = wanted.get(id).cloned().unwrap_or_default();
                    registration
                })
            })
            .collect()
    }

    /// Returns the parts of `present` that `self` does not have.
    fn surplus(&self, present: &Self) -> Vec<Part> {
        let has_check = |id: &String| {
            self.checks
                .binary_search_by(|own| own.check.id.cmp(id))
                .is_ok()
        };
        let services = present
            .services
            .iter()
            .map(|service| &service.id)
            .filter(|id| self.service(id).is_none());
        let checks = present
            .checks
            .iter()
            .map(|external| &external.check.id)
            .filter(|id| !has_check(id));
        services
            .cloned()
            .map(Part::Service)
            .chain(checks.cloned().map(Part::Check))
            .collect()
    }

    fn service(&self, id: &str) -> Option<&Service> {
        self.services.get(
            self.services
                .binary_search_by(|service| service.id.as_str().cmp(id))
                .ok()?,
        )
    }

    fn checks_by_service(&self) -> BTreeMap<&str, Vec<ExternalCheck>> {
        let mut grouped: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for check in &self.checks {
            grouped
                .entry(check.service_id.as_str())
                .or_default()
                .push(check.clone());
        }
        grouped
    }
}

/// A filtered section would look complete, and the ledger decides what a later run overwrites.
/// Every section therefore requires full access.
fn needs(level: Level) -> Vec<Need<'static>> {
    [
        Kind::Key,
        Kind::Node,
        Kind::Service,
        Kind::Query,
        Kind::Operator,
    ]
    .map(|kind| Need::prefix(kind, "", level))
    .into()
}

/// Records in the ledger, if there is one, that a restore has rolled back the copied data. The next
/// run would otherwise mistake the old values for changes made in Thane.
pub(super) async fn record_restore(system: &Kv) -> Result<(), Error> {
    if system.list(LEDGER_PREFIX).next().is_some() {
        system
            .put(
                &format!("{LEDGER_PREFIX}{RESTORED}"),
                format!("\x01{}", jiff::Timestamp::now()),
            )
            .await?;
    }
    Ok(())
}

fn unknown_section(section: &str) -> Error {
    Error::invalid(format!(
        "unknown section {section:?}; use {NODES}, {QUERIES} or {LEDGER}"
    ))
}

impl Operation for ReadMigrated {
    type Output = Vec<MigratedEntry>;
    const VIEW: View = View::Catalog;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        needs(Level::Read)
    }

    async fn run(self, cx: Context<'_>) -> Result<Self::Output, Error> {
        let node = cx.node();
        let after = self.after.as_str();
        if matches!(node.system().freshness(), Freshness::Stale { .. }) {
            return Err(Error::unavailable(
                "this agent is cut off from other members, and may be missing changes",
            ));
        }
        match self.section.as_str() {
            NODES => {
                let services = node.services();
                let index = services.catalog().read_loaded()?;
                let rest = index
                    .nodes()
                    .filter(|node| node.is_external() && *node.name > *after);
                Ok(page(rest.filter_map(|node| {
                    Some((
                        node.name.to_string(),
                        wire::encode(&NodeContents::in_catalog(&index, &node.name)?),
                    ))
                })))
            }
            QUERIES => {
                let queries = node.services().prepared_queries().list().await?;
                let rest = queries
                    .into_iter()
                    .filter(|query| query.id.as_str() > after);
                let encoded = rest.map(|query| Ok((query.id, query.definition.encode()?.to_vec())));
                Ok(page(
                    encoded.collect::<Result<Vec<_>, Error>>()?.into_iter(),
                ))
            }
            LEDGER => {
                let after = format!("{LEDGER_PREFIX}{after}");
                let rest = node
                    .system()
                    .list_after(LEDGER_PREFIX, Some(&after), PAGE_ENTRIES_MAX);
                Ok(page(rest.iter().filter_map(|entry| {
                    Some((
                        entry.key.strip_prefix(LEDGER_PREFIX)?.to_owned(),
                        entry.value.bytes()?.to_vec(),
                    ))
                })))
            }
            other => Err(unknown_section(other)),
        }
    }
}

fn page(rest: impl Iterator<Item = (String, Vec<u8>)>) -> Vec<MigratedEntry> {
    let mut bytes = 0;
    rest.take(PAGE_ENTRIES_MAX)
        .take_while(|(_, value)| {
            let has_room = bytes < PAGE_BYTES;
            bytes += value.len();
            has_room
        })
        .map(|(name, value)| MigratedEntry {
            name,
            value: Some(value),
        })
        .collect()
}

impl Operation for WriteMigrated {
    type Output = ();
    const VIEW: View = View::Catalog;
    const CLASS: Class = Class::Store;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        needs(Level::Write)
    }

    async fn run(self, cx: Context<'_>) -> Result<(), Error> {
        let node = cx.node();
        // The steps are boxed, so that the futures of all other commands stay small.
        match self.section.as_str() {
            NODES => {
                for entry in self.entries {
                    Box::pin(write_node(node, entry)).await?;
                }
            }
            QUERIES => {
                for entry in self.entries {
                    Box::pin(write_query(node, entry)).await?;
                }
            }
            LEDGER => {
                let edit = |MigratedEntry { name, value }| {
                    let action = value.map_or(Action::Delete, |value| Action::Put(value.into()));
                    Edit {
                        key: format!("{LEDGER_PREFIX}{name}"),
                        action,
                        expects: None,
                        lasts: None,
                    }
                };
                node.system()
                    .write(self.entries.into_iter().map(edit).collect())
                    .await?;
            }
            other => return Err(unknown_section(other)),
        }
        Ok(())
    }
}

async fn write_node(
    node: &Node,
    MigratedEntry { name, value }: MigratedEntry,
) -> Result<(), Error> {
    let services = node.services();
    let external = node.services().external();
    let (present, is_member) = {
        let index = services.catalog().read_loaded()?;
        (
            NodeContents::in_catalog(&index, &name),
            index.nodes_named(&name).any(|node| node.is_member()),
        )
    };
    let Some(value) = value else {
        return if present.is_some() {
            Ok(external.deregister(&name, &Part::Node).await?)
        } else {
            Ok(())
        };
    };
    if is_member {
        return Err(Error::conflict(
            "a member has this name; register its services with its agent",
        ));
    }
    let wanted = wire::decode::<NodeContents>(&value.into())
        .ok()
        .filter(|wanted| wanted.node.name == name);
    let wanted = wanted.ok_or_else(|| {
        Error::invalid(format!("the entry {name:?} is not a valid external node"))
    })?;
    let present = present.unwrap_or_default();
    for registration in wanted.registrations(&present) {
        external
            .register(registration)
            .await
            .map_err(RegistryError::from)?;
    }
    for part in wanted.surplus(&present) {
        external.deregister(&name, &part).await?;
    }
    Ok(())
}

async fn write_query(
    node: &Node,
    MigratedEntry { name: id, value }: MigratedEntry,
) -> Result<(), Error> {
    let queries = node.services().prepared_queries();
    let invalid = || Error::invalid(format!("the entry {id:?} is not a valid prepared query"));
    let wanted = value
        .map(|value| Definition::decode(&value.into()).ok_or_else(invalid))
        .transpose()?;
    match (wanted, queries.get(&id).await?) {
        (Some(definition), None) => queries.create_with_id(&id, definition).await,
        (Some(definition), Some(_)) => queries.update(&id, definition).await,
        (None, Some(_)) => queries.delete(&id).await,
        (None, None) => Ok(()),
    }
}
