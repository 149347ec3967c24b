//! Registrations that last as long as a client's process.

use std::sync::Arc;

use futures_util::FutureExt as _;
use thane::Error;
use thane::access::{Need, Principal};
use thane::task::boxed;
use thane_services::definition::{ServiceDefinition, request};
use thane_services::{Attachment, Claim, Owner};

use super::services::needs_to_change;
use super::{Agent, Context, Operation, View};

/// Parses a service in Consul's JSON.
pub(crate) fn parse(definition: &[u8]) -> Result<ServiceDefinition, Error> {
    request::service(definition).map_err(|error| Error::invalid(error.to_string()))
}

/// Registers a service, or renews it for its owner.
#[derive(Debug)]
pub(crate) struct ClaimService {
    pub(crate) spec: ServiceDefinition,
    pub(crate) owner: Option<Owner>,
}

impl Operation for ClaimService {
    type Output = Lifeline;
    const VIEW: View = View::Registry;

    fn needs(&self, agent: &Agent) -> Vec<Need<'_>> {
        agent
            .registry()
            .map_or_default(|it| it.needs_to_register(std::slice::from_ref(&self.spec), &[]))
    }

    async fn run(self, cx: Context<'_>) -> Result<Lifeline, Error> {
        let claim = cx.agent().registry()?.claim(&self.spec, self.owner).await?;
        Ok(Lifeline {
            claim,
            spec: self.spec,
            attachment: None,
            agent: Arc::clone(cx.agent()),
            principal: cx.principal.clone(),
        })
    }
}

#[derive(Debug)]
pub(crate) struct ReleaseService<'a> {
    pub(crate) id: &'a str,
    pub(crate) owner: Owner,
}

impl Operation for ReleaseService<'_> {
    type Output = ();
    const VIEW: View = View::Registry;

    fn needs(&self, agent: &Agent) -> Vec<Need<'_>> {
        // Without the service, there is nothing to remove, and no name to check.
        if agent
            .registry()
            .is_ok_and(|it| it.service(self.id).is_some())
        {
            return needs_to_change(agent, self.id);
        }
        Vec::new()
    }

    async fn run(self, cx: Context<'_>) -> Result<(), Error> {
        Ok(cx.agent().registry()?.release(self.id, self.owner).await?)
    }
}

/// A registration that a connection can keep. Once it is attached, dropping it makes the instance
/// critical, unless it is the agent that ends the connection.
#[derive(Debug)]
pub(crate) struct Lifeline {
    pub(crate) claim: Claim,
    pub(crate) spec: ServiceDefinition,
    attachment: Option<Attachment>,
    agent: Arc<Agent>,
    principal: Principal,
}

impl Lifeline {
    pub(crate) fn attach(&mut self) {
        self.attachment = self
            .agent
            .registry()
            .ok()
            .map(|it| it.attach(self.spec.clone(), self.claim.owner));
    }
}

impl Drop for Lifeline {
    fn drop(&mut self) {
        let Some(attachment) = self.attachment.take() else {
            return;
        };
        let mut current = self.principal.clone();
        let has_access = current.refresh().is_ok() && current.has_same_rules(&self.principal);
        let stopping = tokio::task::unconstrained(self.agent.stopping());
        if has_access && stopping.now_or_never().is_none() {
            tokio::spawn(boxed(attachment.closed()));
        }
    }
}
