//! Answers clients, whether they speak the RPC or HTTP.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use thane::MemberFilter;
use thane_wire::rpc::{self, Handler, RpcCommand};

use super::cells::Asking;
use super::diagnose::Diagnostics;
use super::kv::Watches;
use super::member_list::MemberList;
use crate::events::event::rpc_member;
use crate::events::kv::Store;
use crate::operations::Agent;
use crate::places::Places;

/// The agent, with what all its clients share.
#[derive(Debug)]
pub(crate) struct Backend {
    pub(crate) agent: Arc<Agent>,
    pub(super) diagnostics: Diagnostics,
    pub(super) members: MemberList,
    /// Where the members are, for diagnoses and for the live page.
    pub(crate) places: Arc<Mutex<Places>>,
}

impl Backend {
    pub(crate) fn new(agent: Arc<Agent>) -> Self {
        Self {
            agent,
            diagnostics: Diagnostics::default(),
            members: MemberList::default(),
            places: Arc::default(),
        }
    }

    /// The members that match; each non-empty part is a regular expression.
    ///
    /// # Errors
    /// If one of them is none.
    pub(crate) async fn members_filtered(
        &self,
        tags: &BTreeMap<String, String>,
        status: &str,
        name: &str,
    ) -> Result<Vec<rpc::Member>, String> {
        let matches = MemberFilter { name: name.to_owned(), status: status.to_owned(), tags: tags.clone() }
            .compile()?;
        let listed = self.members.now(&self.agent.node).await;
        Ok(listed.members.iter().filter(|member| matches(member)).map(rpc_member).collect())
    }

    /// Answers a single command, for callers in this process.
    ///
    /// # Errors
    /// In the words that RPC clients get.
    pub(crate) async fn answer<C: RpcCommand>(self: &Arc<Self>, command: C) -> Result<C::Answer, String>
    where
        Responder: Handler<C>,
    {
        Responder::new(Arc::clone(self)).answer(command).await
    }
}

/// Answers the commands that only Thane's agent knows. Who watches keys needs the same one for all requests.
#[derive(Debug)]
pub(crate) struct Responder {
    pub(super) backend: Arc<Backend>,
    pub(super) agent: Arc<Agent>,
    /// The keys that the client watches.
    pub(super) watches: Watches,
    /// The store that the commands `kv-…` mean.
    pub(super) store: Store,
    pub(super) asking: Option<Asking>,
}

impl Responder {
    pub(crate) fn new(backend: Arc<Backend>) -> Self {
        Self::of(backend, Store::Own)
    }

    pub(crate) fn of(backend: Arc<Backend>, store: Store) -> Self {
        Self { agent: Arc::clone(&backend.agent), backend, watches: Watches::default(), store, asking: None }
    }
}
