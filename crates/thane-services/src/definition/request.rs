//! Definitions in the bodies of requests, as programs send them to Consul's agent.

use std::collections::BTreeMap;

use thane::services::{Check, Health, Service};
use thiserror::Error;

use super::check::{self, Owner, health};
use super::decoder::{Decoder, Field, Source, field, ignored, underscored};
use super::service::{self, only_default};
use super::spec::HAS_OPTIONS;
use super::{CheckDefinition, CheckSpec, ServiceDefinition, ServiceSpec};
use crate::document::{self, Format, Tree, Value};

/// Why a body is refused, as one sentence for people.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The body is wrong: status 400.
    #[error("{0}")]
    Invalid(String),
    /// The body makes sense, but the agent will not do it: status 500, as Consul has it.
    #[error("{0}")]
    Refused(String),
}

impl RequestError {
    /// The status of the answer.
    pub const fn status(&self) -> u16 {
        match self {
            Self::Invalid(_) => 400,
            Self::Refused(_) => 500,
        }
    }
}

/// What a program says about its check.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Report {
    /// The state.
    pub health: Health,
    /// The reason, for people.
    pub output: String,
}

/// Something on a machine without an agent, to be put into the catalog or taken out of it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct External {
    /// The datacenter; empty: that of the agent.
    pub datacenter: String,
    /// The name of the machine.
    pub node: String,
    /// Its address, which only a registration needs.
    pub address: String,
    /// Its metadata.
    pub meta: BTreeMap<String, String>,
    /// A service on it.
    pub service: Option<Service>,
    /// Its checks and those of its services.
    pub checks: Vec<ExternalCheck>,
    /// The service to take out; empty: none alone.
    pub service_id: String,
    /// The check to take out; empty: none alone.
    pub check_id: String,
    /// Whether the address and the metadata stay as they are.
    pub skip_node_update: bool,
}

/// A check that no agent makes. Whoever registers it says its state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ExternalCheck {
    /// The ID of the service that it belongs to; empty: the whole machine.
    pub service_id: String,
    /// The check.
    pub check: Check,
}

impl External {
    /// Whether this can be registered. To take something out, the machine's name is enough.
    ///
    /// # Errors
    /// When the address is missing.
    pub fn ensure_address(&self) -> Result<(), RequestError> {
        if self.address.is_empty() && !self.skip_node_update {
            let reason = "Address is missing: write that of the node, or SkipNodeUpdate if it is registered";
            return Err(RequestError::Refused(reason.to_owned()));
        }
        Ok(())
    }
}

/// Reads the body of `agent/service/register`.
///
/// ```
/// use thane_services::definition::request;
///
/// let web = request::service_spec(br#"{"Name": "web", "Port": 80, "Check": {"TTL": "10s"}}"#)?;
/// assert_eq!((&*web.service.id, web.checks.len()), ("web", 1));
/// let refused = request::service_spec(br#"{"Name": "web", "Prot": 80}"#).unwrap_err();
/// assert_eq!((refused.status(), &*refused.to_string()), (400, "Prot: there is no such key; did you mean Port?"));
/// # Ok::<(), request::RequestError>(())
/// ```
///
/// # Errors
/// The first thing that is wrong.
pub fn service_spec(body: &[u8]) -> Result<ServiceSpec, RequestError> {
    read(body, service::read)
}

/// Like [`service_spec`], but returns a plain definition.
///
/// # Errors
/// Also if a check has [options](super::CheckOptions).
pub fn service(body: &[u8]) -> Result<ServiceDefinition, RequestError> {
    let spec = Some(service_spec(body)?).filter(|spec| !spec.has_options());
    spec.map(ServiceSpec::without_options).ok_or_else(|| RequestError::Invalid(HAS_OPTIONS.to_owned()))
}

/// Reads the body of `agent/check/register`.
///
/// # Errors
/// The first thing that is wrong.
pub fn check_spec(body: &[u8]) -> Result<CheckSpec, RequestError> {
    read(body, |from, tree| check::read(from, tree, Owner::Named))
}

/// Like [`check_spec`], but returns a plain definition.
///
/// # Errors
/// Also if the check has [options](super::CheckOptions).
pub fn check(body: &[u8]) -> Result<CheckDefinition, RequestError> {
    let spec = Some(check_spec(body)?).filter(|spec| !spec.has_options());
    spec.map(|spec| spec.definition).ok_or_else(|| RequestError::Invalid(HAS_OPTIONS.to_owned()))
}

/// Reads the body of `agent/check/update`.
///
/// # Errors
/// The first thing that is wrong.
pub fn report(body: &[u8]) -> Result<Report, RequestError> {
    read(body, |from, tree| {
        let mut draft = (None, String::new());
        from.fields(&[REPORT], tree, &mut draft);
        if draft.0.is_none() {
            from.fault(tree.at, "Status is missing: write passing, warning or critical");
        }
        Some(Report { health: draft.0?, output: draft.1 })
    })
}

/// Reads the body of `catalog/register` or `catalog/deregister`. For the first, call [`External::ensure_address`] too.
///
/// # Errors
/// The first thing that is wrong.
pub fn external(body: &[u8]) -> Result<External, RequestError> {
    read(body, |from, tree| {
        let mut external = External::default();
        from.fields(&[EXTERNAL], tree, &mut external);
        if external.node.is_empty() {
            from.forbidden(tree.at, "Node is missing: write the name of the machine");
        }
        Some(external)
    })
}

const REPORT: &[Field<(Option<Health>, String)>] = &[
    field("status", "Status", |it, tree, from| {
        // An empty text is no state, and says none either.
        if tree.value != Value::Text(String::new()) {
            health(tree, from, it.0.get_or_insert_default());
        }
    }),
    field("output", "Output", |it, tree, from| from.text(tree, &mut it.1)),
];

const EXTERNAL: &[Field<External>] = &[
    field("datacenter", "Datacenter", |it, tree, from| from.text(tree, &mut it.datacenter)),
    field("node", "Node", |it, tree, from| from.id(tree, &mut it.node)),
    field("address", "Address", |it, tree, from| from.text(tree, &mut it.address)),
    field("node_meta", "NodeMeta", |it, tree, from| from.map(tree, &mut it.meta, Decoder::text)),
    field("service", "Service", |it, tree, from| it.service = Some(service::read_entry(from, tree))),
    field("check", "Check", |it, tree, from| {
        from.one(tree, |from, tree| it.checks.push(external_check(from, tree)));
    }),
    field("checks", "Checks", |it, tree, from| {
        from.several(tree, |from, tree| it.checks.push(external_check(from, tree)));
    }),
    underscored(field("service_id", "ServiceID", |it, tree, from| from.id(tree, &mut it.service_id))),
    field("check_id", "CheckID", |it, tree, from| from.id(tree, &mut it.check_id)),
    field("skip_node_update", "SkipNodeUpdate", |it, tree, from| from.bool(tree, &mut it.skip_node_update)),
    ignored("id", "ID"),
    ignored("tagged_addresses", "TaggedAddresses"),
    ignored("write_request", "WriteRequest"),
    ignored("token", "Token"),
    field("namespace", "Namespace", |_, tree, from| only_default(tree, from)),
    field("partition", "Partition", |_, tree, from| only_default(tree, from)),
];

/// The keys of a check in the catalog. Much of it repeats what is known of its service.
const EXTERNAL_CHECK: &[Field<ExternalCheck>] = &[
    field("check_id", "CheckID", |it, tree, from| from.id(tree, &mut it.check.id)),
    field("name", "Name", |it, tree, from| from.id(tree, &mut it.check.name)),
    field("notes", "Notes", |it, tree, from| from.text(tree, &mut it.check.notes)),
    field("output", "Output", |it, tree, from| from.text(tree, &mut it.check.output)),
    field("status", "Status", |it, tree, from| health(tree, from, &mut it.check.health)),
    field("type", "Type", |it, tree, from| from.text(tree, &mut it.check.kind)),
    underscored(field("service_id", "ServiceID", |it, tree, from| from.id(tree, &mut it.service_id))),
    ignored("node", "Node"),
    ignored("service_name", "ServiceName"),
    ignored("service_tags", "ServiceTags"),
    ignored("definition", "Definition"),
    ignored("interval", "Interval"),
    ignored("timeout", "Timeout"),
    ignored("exposed_port", "ExposedPort"),
    ignored("create_index", "CreateIndex"),
    ignored("modify_index", "ModifyIndex"),
    field("namespace", "Namespace", |_, tree, from| only_default(tree, from)),
    field("partition", "Partition", |_, tree, from| only_default(tree, from)),
];

fn external_check(from: &mut Decoder, tree: &Tree) -> ExternalCheck {
    let mut read = ExternalCheck::default();
    from.fields(&[EXTERNAL_CHECK], tree, &mut read);
    if read.check.id.is_empty() {
        read.check.id.clone_from(&read.check.name);
    }
    if read.check.id.is_empty() {
        from.fault(tree.at, "the check has neither CheckID nor Name: write one");
    }
    read
}

/// Reads a body that is one JSON object.
fn read<T>(body: &[u8], read: impl FnOnce(&mut Decoder, &Tree) -> Option<T>) -> Result<T, RequestError> {
    let invalid = |reason: String| RequestError::Invalid(format!("the body is no JSON: {reason}"));
    let text = str::from_utf8(body).map_err(|_not_utf8| invalid("it is not UTF-8".to_owned()))?;
    if text.trim().is_empty() {
        return Err(RequestError::Invalid("the body is empty: send a JSON object".to_owned()));
    }
    let tree = document::parse(text, Format::Json).map_err(|error| {
        let place = error.at.map(|at| document::position(body, at));
        let place = place.map(|(line, column)| format!(", line {line}, column {column}")).unwrap_or_default();
        invalid(format!("{error}{place}"))
    })?;
    let mut from = Decoder::new(Source::Request);
    let found = read(&mut from, &tree);
    for (_, note) in &from.notes {
        tracing::debug!(target: "services", "{note}");
    }
    // What nobody may ask for is told only if all else is right.
    from.faults.sort_by_key(|fault| fault.is_forbidden);
    match (from.faults.into_iter().next(), found) {
        (None, Some(found)) => Ok(found),
        (Some(fault), _) if fault.is_forbidden => Err(RequestError::Refused(fault.text)),
        (Some(fault), _) => Err(RequestError::Invalid(fault.text)),
        (None, None) => Err(RequestError::Invalid("the body says nothing".to_owned())),
    }
}
