//! The catalog of services, and this agent's own services and checks.

use std::time::Duration;

use thane::access::{Kind, Need};
use thane::services::{Check, Instance, Subject};
use thane::{CollectExt, Error};
use thane_services::definition::{self, Problem};
use thane_services::{RegistryError, Source};
use thane_wire::rpc::{
    CheckEntry, DeregisterService, ListChecks, ListServices, ListTagged, MaintainService,
    RegisterServices, ServiceEntry, ServicesChanged, WaitForServices,
};

use super::{Agent, Context, Operation, View};

/// Maximum time that a client may wait in one request.
const WAIT_MAX: Duration = Duration::from_secs(60);

fn entry(instance: &Instance) -> ServiceEntry {
    let service = &instance.service;
    ServiceEntry {
        name: service.name.clone(),
        id: service.id.clone(),
        node: instance.node.name.to_string(),
        address: instance.address().to_owned(),
        port: service.port,
        health: instance.health().to_string(),
        tags: service.tags.clone(),
        meta: service.meta.clone(),
    }
}

impl Operation for ListServices {
    type Output = Vec<ServiceEntry>;
    const IS_FOR_HOST: bool = true;
    const VIEW: View = View::Catalog;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::list(Kind::Service, &self.name)]
    }

    async fn run(self, cx: Context<'_>) -> Result<Self::Output, Error> {
        let Self { name } = self;
        let services = cx.node().services();
        let catalog = services.catalog().read_loaded()?;
        let is_visible = |instance: &Instance| cx.principal.sees_instance(instance);
        if name.is_empty() {
            catalog.ensure_complete()?;
            let listed = catalog
                .instances()
                .filter(|it| !it.service.is_agent_api() && is_visible(it));
            return Ok(listed.map(entry).collect());
        }
        Ok(catalog
            .list(catalog.service(&name), is_visible)?
            .iter()
            .map(|it| entry(it))
            .collect())
    }
}

impl Operation for ListTagged {
    type Output = Vec<ServiceEntry>;
    const VIEW: View = View::Catalog;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::list(Kind::Service, &self.name)]
    }

    async fn run(self, cx: Context<'_>) -> Result<Self::Output, Error> {
        let services = cx.node().services();
        let catalog = services.catalog().read_loaded()?;
        let is_wanted =
            |it: &Instance| it.service.tags.contains(&self.tag) && cx.principal.sees_instance(it);
        Ok(catalog
            .list(catalog.service(&self.name), is_wanted)?
            .iter()
            .map(|it| entry(it))
            .collect())
    }
}

impl Operation for ListChecks {
    type Output = Vec<CheckEntry>;
    const IS_FOR_HOST: bool = true;
    const VIEW: View = View::Catalog;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::list(Kind::Service, &self.service)]
    }

    async fn run(self, cx: Context<'_>) -> Result<Self::Output, Error> {
        let Self { service, node } = self;
        // Only this agent has the latest outputs of its checks. Other members receive them when a
        // status changes.
        let own = cx.agent().registry()?.checks();
        let own = own
            .iter()
            .map(|own| (&own.check.id, &own.check.output))
            .collect_map();
        let own_name = cx.node().name();
        let entry = |node: &str, of: Option<&Instance>, check: &Check| CheckEntry {
            id: check.id.clone(),
            name: check.name.clone(),
            notes: check.notes.clone(),
            kind: check.kind.clone(),
            node: node.to_owned(),
            service: of.map_or_else(String::new, |it| it.service.name.clone()),
            service_id: of.map_or_else(String::new, |it| it.service.id.clone()),
            health: check.health.to_string(),
            output: own
                .get(&check.id)
                .filter(|_| node == own_name)
                .map_or(&check.output, |newest| newest)
                .clone(),
        };
        let services = cx.node().services();
        let catalog = services.catalog().read_loaded()?;
        let mut checks = Vec::new();
        let named = catalog
            .nodes()
            .filter(|it| node.is_empty() || *it.name == *node);
        for it in named.filter(|named| cx.principal.sees(Kind::Node, &named.name)) {
            let on_node: Vec<_> = catalog
                .on_node(it)
                .filter(|instance| cx.principal.sees_instance(instance))
                .collect();
            let is_wanted = |of: &Instance| {
                service.is_empty() || of.service.name.eq_ignore_ascii_case(&service)
            };
            if on_node.iter().any(|of| is_wanted(of)) || service.is_empty() {
                checks.extend(it.checks.iter().map(|check| entry(&it.name, None, check)));
            }
            for of in on_node.into_iter().filter(|of| is_wanted(of)) {
                checks.extend(
                    of.service
                        .checks
                        .iter()
                        .map(|check| entry(&it.name, Some(of), check)),
                );
            }
        }
        Ok(checks)
    }
}

impl Operation for WaitForServices {
    type Output = ServicesChanged;
    const VIEW: View = View::Catalog;
    const WAITS: bool = true;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::list(Kind::Service, "")]
    }

    async fn run(self, cx: Context<'_>) -> Result<Self::Output, Error> {
        let mut changes = cx.node().services().catalog().watch(Subject::Any);
        let wait = Duration::from_nanos(self.wait_ns).min(WAIT_MAX);
        // On a timeout, the client gets an unchanged response.
        _ = tokio::time::timeout(wait, changes.wait_for(|changed| *changed > self.after)).await;
        let changed = *changes.borrow();
        Ok(ServicesChanged { changed })
    }
}

impl Operation for RegisterServices {
    type Output = Vec<String>;
    const VIEW: View = View::Registry;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        // The permissions depend on the definitions, so `run` checks them.
        Vec::new()
    }

    async fn run(self, cx: Context<'_>) -> Result<Vec<String>, Error> {
        let Self { file, text } = self;
        let registry = cx.agent().registry()?.clone();
        let read = definition::files::read_contents(&file, &text).map_err(|problems| {
            Error::invalid(
                problems
                    .iter()
                    .map(Problem::to_string)
                    .collect::<Vec<_>>()
                    .join("\n"),
            )
        })?;
        let Some(definitions) = read else {
            return Err(Error::invalid(format!(
                "{file}: no services or checks are defined here"
            )));
        };
        let services: Vec<_> = definitions
            .services
            .into_iter()
            .map(|it| it.definition)
            .collect();
        let checks: Vec<_> = definitions
            .checks
            .into_iter()
            .map(|it| it.definition)
            .collect();
        if cx.principal.is_checked() {
            cx.principal
                .require_all(&registry.needs_to_register(&services, &checks))?;
        }
        let ids = services.iter().map(|it| it.service.id.clone()).collect();
        registry
            .register_all(services, checks, Source::Program)
            .await?;
        Ok(ids)
    }
}

impl Operation for DeregisterService {
    type Output = ();
    const VIEW: View = View::Registry;

    fn needs(&self, agent: &Agent) -> Vec<Need<'_>> {
        needs_to_change(agent, &self.id)
    }

    async fn run(self, cx: Context<'_>) -> Result<(), Error> {
        let Self { id } = self;
        let removed = cx.agent().registry()?.deregister_service(&id);
        removed.await.map_err(|refused| explained(&cx, refused))
    }
}

impl Operation for MaintainService {
    type Output = ();
    const VIEW: View = View::Registry;

    fn needs(&self, agent: &Agent) -> Vec<Need<'_>> {
        needs_to_change(agent, &self.id)
    }

    async fn run(self, cx: Context<'_>) -> Result<(), Error> {
        let Self { id, begins, reason } = self;
        let registry = cx.agent().registry()?;
        let reason = begins.then_some(reason);
        let maintained = if id.is_empty() {
            registry.maintain_node(reason).await
        } else {
            registry.maintain_service(&id, reason).await
        };
        maintained.map_err(|refused| explained(&cx, refused))
    }
}

/// Without a registry, the gate refuses the request.
pub(super) fn needs_to_change(agent: &Agent, id: &str) -> Vec<Need<'static>> {
    agent
        .registry()
        .iter()
        .map(|registry| registry.need_to_change_service(id))
        .collect()
}

/// Only the agent that owns a service can change it, so the error names that agent if the catalog
/// knows it.
fn explained(cx: &Context<'_>, refused: RegistryError) -> Error {
    let RegistryError::UnknownService(id) = &refused else {
        return refused.into();
    };
    let services = cx.node().services();
    let catalog = services.catalog().read();
    match catalog
        .instances()
        .find(|instance| instance.service.id == *id && cx.principal.sees_instance(instance))
    {
        Some(found) if found.node.is_external() => Error::not_found(format!(
            "the service {id:?} is on the external node {}; change it with /v1/catalog/register or \
             /v1/catalog/deregister",
            found.node.name
        )),
        Some(found) if !found.service.is_agent_api() => Error::not_found(format!(
            "the service {id:?} is registered on {}; connect to that agent with -rpc-addr",
            found.node.owner
        )),
        _ => refused.into(),
    }
}
