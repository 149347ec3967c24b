//! The checks that every operation passes before it runs: who is calling, and whether the data can
//! be served.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};
use thane::access::{Kind, Level, Need, Origin, Principal};
use thane::consistent::{ConsistentKv, Part, Usage};
use thane::topics::{Ticket, Topic};
use thane::{CommandError, Error, ErrorCode, Freshness, Node};
use thane_http::admission::Class;
use thane_wire::rpc::{LoginOffer, error_text};

use super::watches::Watches;
use super::{Agent, Backend, consistent, operator};
use crate::events::kv::Store;

/// A request to the agent. It declares what it needs, and [`Caller::call`] checks that before it
/// runs.
pub(crate) trait Operation: Send + Sized {
    /// The result of a success.
    type Output: Send;

    /// The data that the operation reads or changes.
    const VIEW: View;

    /// Whether the operation may wait for a long time. Such an operation is canceled as soon as the
    /// caller loses the permissions for it.
    const WAITS: bool = false;

    /// Whether the operation diagnoses or reloads this agent, so that the host token may use it.
    const IS_FOR_HOST: bool = false;

    /// How the RPC server admits the operation. An operation that writes to the voters must declare
    /// that, or its write has no [place](Context::consistent_kv) until it is submitted.
    const CLASS: Class = Class::Other;

    /// The only permission that the operation needs, if that does not depend on the request.
    /// Otherwise, implement [`Operation::needs`]. [`Kind::Agent`] is checked for this member's
    /// name.
    const PERMISSION: Option<(Kind, Level)> = None;

    /// The permissions that the operation needs. An operation that declares none is for root only.
    /// Permissions that depend on the data are checked in [`Operation::run`], which also filters
    /// lists.
    fn needs(&self, agent: &Agent) -> Vec<Need<'_>> {
        match Self::PERMISSION {
            None => root_only::<Self>(),
            Some((Kind::Agent, level)) => {
                vec![Need::new(Kind::Agent, agent.node.name().to_owned(), level)]
            }
            Some((kind, level)) => vec![Need::new(kind, "", level)],
        }
    }

    /// How current the operation's data has to be.
    fn consistency(&self) -> Consistency {
        Consistency::Local
    }

    /// Runs the operation.
    fn run(self, cx: Context<'_>) -> impl Future<Output = Result<Self::Output, Error>> + Send;
}

/// The permissions required for an operation that declares none.
pub(super) fn root_only<O>() -> Vec<Need<'static>> {
    vec![Need::root(std::any::type_name::<O>())]
}

/// The constants of an [`Operation`] that decide who may run it.
#[derive(Debug, Clone, Copy)]
struct Rules {
    view: View,
    waits: bool,
    is_for_host: bool,
}

/// A body of data that an agent serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum View {
    /// The agent itself, the members of its cluster, and their events and queries. Every agent has
    /// it.
    Cluster,
    /// Topics, the members' signing keys, and the voters.
    Topics,
    /// The keys of a store.
    Store(Store),
    /// The status of a store, which is available while its keys are loading.
    StoreStatus(Store),
    /// Consistent keys, sessions and locks.
    ConsistentKeys,
    /// The services and checks of the whole cluster.
    Catalog,
    /// This agent's own services and checks, which can be changed while the catalog is loading.
    Registry,
    /// Policies and tokens.
    OperatorRecords,
    /// The identities of the members.
    Identities,
    /// The directory of cells.
    Cells,
}

impl View {
    /// Whether the view belongs to the store, topics, services or Raft.
    const fn is_replicated(self) -> bool {
        !matches!(
            self,
            Self::Cluster | Self::OperatorRecords | Self::Identities | Self::Cells
        )
    }
}

/// How current a read has to be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Consistency {
    /// This agent's copy is enough.
    Local,
    /// The read must see every write that was acknowledged before it began. Only consistent keys
    /// offer this.
    Linearizable,
}

impl Consistency {
    /// The consistency of a read that has an option to accept stale data.
    pub(crate) fn unless_stale(is_stale: bool) -> Self {
        if is_stale {
            Self::Local
        } else {
            Self::Linearizable
        }
    }
}

/// One client of the agent: an RPC connection, an HTTP request, or a call from another cell.
#[derive(Debug)]
pub(crate) struct Caller {
    backend: Arc<Backend>,
    identity: Identity,
    watches: Watches,
    /// The view of the last operation that passed the checks.
    last_view: View,
    challenge: Option<Box<[u8; 32]>>,
    /// The place of the current request among the writes to the voters.
    ticket: Option<Ticket>,
}

#[derive(Debug)]
enum Identity {
    /// A connection that has not presented a token or made a request yet.
    Unknown(Origin),
    Known(Principal),
}

impl Caller {
    /// Creates the caller for a request that its front end has authenticated.
    pub(crate) fn new(backend: &Arc<Backend>, principal: Principal) -> Self {
        Self {
            backend: Arc::clone(backend),
            identity: Identity::Known(principal),
            watches: Watches::default(),
            last_view: View::Cluster,
            challenge: None,
            ticket: None,
        }
    }

    /// Creates the caller for a connection, which is anonymous until it
    /// [authenticates](Self::authenticate).
    pub(crate) fn connected(backend: &Arc<Backend>, origin: Origin) -> Self {
        Self {
            backend: Arc::clone(backend),
            identity: Identity::Unknown(origin),
            watches: Watches::default(),
            last_view: View::Cluster,
            challenge: None,
            ticket: None,
        }
    }

    /// Sets the place in which the current request writes to the voters. Later writes wait until it
    /// is used or replaced.
    pub(crate) fn set_ticket(&mut self, ticket: Option<Ticket>) {
        self.ticket = ticket;
    }

    pub(crate) const fn has_place(&self) -> bool {
        self.ticket.is_some()
    }

    /// Lets later writes pass, because the current request does not write to the voters soon.
    pub(crate) fn give_up_place(&mut self) {
        if let Some(ticket) = self.ticket.take() {
            ticket.give_up();
        }
    }

    /// Checks an operation, and runs it.
    pub(crate) async fn call<O: Operation>(&mut self, operation: O) -> Result<O::Output, Error> {
        let rules = Rules {
            view: O::VIEW,
            waits: O::WAITS,
            is_for_host: O::IS_FOR_HOST,
        };
        let (principal, lasting_needs) = self.authorize(rules, &|agent| operation.needs(agent))?;
        self.backend
            .require(O::VIEW, operation.consistency())
            .await?;
        self.last_view = O::VIEW;
        let cx = Context {
            backend: &self.backend,
            principal: &principal,
            watches: &mut self.watches,
            ticket: self.ticket.take_if(|_| O::CLASS != Class::Other),
        };
        match lasting_needs {
            None => operation.run(cx).await,
            // Boxed, so that the futures of all other calls stay small.
            Some(needs) => {
                let withdrawn = Box::pin(until_withdrawn(principal.clone(), needs));
                match select(withdrawn, Box::pin(operation.run(cx))).await {
                    Either::Left((Err(error), _operation)) => Err(error),
                    Either::Right((result, _withdrawn)) => result,
                }
            }
        }
    }

    /// Checks an operation's permissions. For one that waits, also returns those that the caller must
    /// keep. This is not generic, because each of over a hundred operations would compile a copy.
    fn authorize<'a>(
        &mut self,
        rules: Rules,
        needs: &dyn Fn(&Agent) -> Vec<Need<'a>>,
    ) -> Result<(Principal, Option<Vec<Need<'static>>>), Error> {
        let principal = self.principal()?;
        if principal.is_host() && !rules.is_for_host {
            return Err(Error::denied(
                "Permission denied: the host token only diagnoses and reloads its own agent",
            ));
        }
        // Even root can lose its access, when a reload replaces its token.
        let mut lasting_needs =
            (rules.waits && self.backend.authorizer().has_tokens()).then(Vec::new);
        if principal.is_checked() {
            let needs = needs(&self.backend.agent);
            principal.require_all(&needs)?;
            if rules.waits && principal.is_restricted() {
                lasting_needs = Some(needs.into_iter().map(Need::into_owned).collect());
            }
        }
        if rules.view == View::ConsistentKeys {
            principal.require_locks_role()?;
        }
        Ok((principal, lasting_needs))
    }

    /// Checks the permissions for a request that consists of several operations, and returns a
    /// caller that runs them without further checks.
    pub(super) fn authorize_steps(&mut self, needs: &[Need<'_>]) -> Result<Self, Error> {
        let principal = self.principal()?;
        principal.require_all(needs)?;
        Ok(Self::new(&self.backend, principal.for_steps()))
    }

    pub(super) fn agent(&self) -> &Agent {
        &self.backend.agent
    }

    /// Returns the caller's current principal.
    ///
    /// # Errors
    /// If the caller may not use the agent at all.
    pub(crate) fn principal(&mut self) -> Result<Principal, Error> {
        let principal = match &mut self.identity {
            Identity::Known(principal) => principal.refresh().map(|()| principal.clone())?,
            Identity::Unknown(origin) => {
                let anonymous = self.backend.authorizer().authenticate("", origin)?;
                self.identity = Identity::Known(anonymous.clone());
                anonymous
            }
        };
        principal.require_policy()?;
        Ok(principal)
    }

    /// Lets this caller authenticate with the operator key or the host token, if ACLs are enforced.
    pub(crate) fn offer_login(&mut self) -> Option<LoginOffer> {
        let mut challenge = self.is_under_acl().then_some([0; 32])?;
        getrandom::fill(&mut challenge).ok()?;
        self.challenge = Some(Box::new(challenge));
        let host_token_file = self
            .backend
            .agent
            .host_token
            .get()
            .map(|token| token.file.clone());
        Some(LoginOffer {
            challenge: challenge.to_vec(),
            host_token_file: host_token_file.unwrap_or_default(),
        })
    }

    /// Presents a token. A caller that has already authenticated keeps its access if it then
    /// presents a wrong token.
    pub(crate) fn authenticate(&mut self, token: &str, origin: &Origin) -> Result<(), Error> {
        let authorizer = self.backend.authorizer();
        let host_token = self
            .backend
            .agent
            .host_token
            .get()
            .map(|token| &*token.secret);
        let principal = match &self.challenge {
            Some(challenge) => authorizer.log_in(token, challenge, host_token, origin),
            None => authorizer.authenticate(token, origin),
        };
        let principal = principal.map_err(|error| {
            // Serf treats an empty token like any other wrong one.
            if error.code() == Some(ErrorCode::AuthRequired) {
                Error::denied(error_text::INVALID_AUTH_TOKEN)
            } else {
                error
            }
        })?;
        self.identity = Identity::Known(principal);
        Ok(())
    }

    /// Returns whether the token has hidden anything since the last call.
    pub(crate) fn take_hidden(&self) -> bool {
        matches!(&self.identity, Identity::Known(principal) if principal.take_hidden())
    }

    /// If the last operation used a replica that answers while it is stale, returns how long it has
    /// been stale.
    pub(crate) fn stale_age(&self) -> Option<Duration> {
        let node = &self.backend.agent.node;
        let freshness = match self.last_view {
            View::Store(store) => store.of(node).freshness(),
            View::Catalog => node.services().catalog().freshness(),
            View::Topics => node.topics_freshness(),
            View::ConsistentKeys => node.consistent_freshness()?,
            _ => return None,
        };
        if let Freshness::Stale { age } = freshness {
            Some(age)
        } else {
            None
        }
    }

    /// Whether this agent enforces ACLs.
    pub(crate) fn is_under_acl(&self) -> bool {
        self.backend.authorizer().is_enforcing()
    }
}

/// Fails as soon as the caller loses one of these permissions.
async fn until_withdrawn(
    mut principal: Principal,
    needs: Vec<Need<'static>>,
) -> Result<Infallible, Error> {
    loop {
        principal.changed().await;
        principal.refresh()?;
        principal.require_policy()?;
        if let Some(lost) = needs.iter().find(|need| !principal.meets(need)) {
            principal.require(lost.clone())?;
        }
    }
}

/// The resources available to a running operation. Only [`Caller::call`] creates this, so no entry
/// point can skip the checks.
#[derive(Debug)]
pub(crate) struct Context<'a> {
    pub(super) backend: &'a Backend,
    /// The caller, whose rules filter the result.
    pub(super) principal: &'a Principal,
    pub(super) watches: &'a mut Watches,
    ticket: Option<Ticket>,
}

impl<'a> Context<'a> {
    pub(super) fn agent(&self) -> &'a Arc<Agent> {
        &self.backend.agent
    }

    pub(super) fn node(&self) -> &'a Node {
        &self.backend.agent.node
    }

    /// Returns a handle whose first write takes the place that the request got when it arrived.
    pub(super) async fn consistent_kv(&self) -> Result<ConsistentKv, Error> {
        let kv = self.node().consistent_parts(&[], Usage::Write).await?;
        Ok(kv.with_ticket(self.ticket.clone()))
    }

    /// Returns a handle that may read these parts. The gate has already waited for a linearizable
    /// read, and a part never loads at an earlier revision.
    pub(super) async fn read_parts(
        &self,
        parts: &[Part],
        consistency: Consistency,
    ) -> Result<ConsistentKv, Error> {
        let usage = Usage::read(consistency == Consistency::Local);
        Ok(self.node().consistent_parts(parts, usage).await?)
    }

    /// Like [`Context::read_parts`], for keys that the caller filters by the principal's rules. See
    /// [`Node::readable_keys`].
    pub(super) async fn read_keys(
        &self,
        parts: &[Part],
        consistency: Consistency,
    ) -> Result<ConsistentKv, Error> {
        let usage = Usage::read(consistency == Consistency::Local);
        Ok(self
            .node()
            .readable_keys(parts, self.principal, usage)
            .await?)
    }

    /// Like [`Context::consistent_kv`], for a topic.
    pub(super) fn topic(&self, name: &str) -> Topic {
        self.node().topic(name).with_ticket(self.ticket.clone())
    }

    /// Like [`Caller::give_up_place`].
    pub(super) fn give_up_place(&self) {
        if let Some(ticket) = &self.ticket {
            ticket.give_up();
        }
    }
}

/// The optional layers that the node runs. They are fixed at its start.
#[derive(Debug, Clone, Copy)]
pub(super) struct Layers {
    has_topics: bool,
    has_store: bool,
}

impl Backend {
    /// Fails unless the view can be served. A view that is turned off would otherwise look empty.
    pub(super) async fn require(&self, view: View, consistency: Consistency) -> Result<(), Error> {
        let node = &self.agent.node;
        let has_cell = node.cells().own().is_some();
        if view.is_replicated() {
            self.agent.safeguards.ensure_replicates()?;
        }
        let reason = match view {
            View::Topics if !self.layers().await?.has_topics => {
                "topics are disabled on this agent: it runs with disable_topics"
            }
            View::ConsistentKeys if !self.layers().await?.has_topics => {
                "this agent has no consistent keys: it runs with disable_topics"
            }
            View::Store(Store::Own) | View::StoreStatus(Store::Own)
                if !self.layers().await?.has_store =>
            {
                "this agent has no store: it runs with disable_kv"
            }
            View::Store(Store::Shared) | View::StoreStatus(Store::Shared) if !has_cell => {
                "this member has no cell, so it has no shared keys"
            }
            View::Store(store) => return store.of(node).loaded().await,
            View::Cells if !has_cell => "this agent has no cell: start it with -cell",
            View::Catalog => {
                self.agent.registry()?;
                return node.services().loaded().await;
            }
            View::OperatorRecords => return operator::access(node)?.loaded().await,
            View::Identities => {
                super::identity::identities(node)?;
                return operator::access(node)?.loaded().await;
            }
            View::Registry => return self.agent.registry().map(drop),
            View::ConsistentKeys if consistency == Consistency::Linearizable => {
                // Boxed, so that the futures of all other operations stay small.
                return Box::pin(consistent::catch_up(node)).await;
            }
            View::Cluster
            | View::Topics
            | View::StoreStatus(_)
            | View::ConsistentKeys
            | View::Cells => {
                return Ok(());
            }
        };
        Err(Error::disabled(reason))
    }

    async fn layers(&self) -> Result<Layers, Error> {
        if let Some(layers) = self.layers.get() {
            return Ok(*layers);
        }
        let config = self
            .agent
            .node
            .config()
            .await
            .ok_or(CommandError::Stopped)?;
        Ok(*self.layers.get_or_init(|| Layers {
            has_topics: config.topics,
            has_store: config.kv,
        }))
    }
}

#[cfg(test)]
mod tests {
    use thane::ErrorKind;
    use thane::access::{AuthorizerSettings, Client, Interface};
    use thane_wire::rpc::{ListCells, ListServices, ListSessions, ListTopics, ReadKeys, Shared};

    use super::super::agent::ReadStats;
    use super::super::testing::backend;
    use super::*;

    #[tokio::test]
    async fn an_anonymous_caller_may_do_nothing_until_it_presents_the_token() {
        let backend = backend(Node::builder()).await;
        backend
            .authorizer()
            .reconfigure(AuthorizerSettings::with_root_token(Some("sesame")));
        let origin = Origin {
            interface: Interface::Rpc,
            client: Client::Unknown,
        };
        let mut caller = Caller::connected(&backend, origin.clone());
        assert_eq!(
            caller.call(ReadStats).await.unwrap_err().code(),
            Some(ErrorCode::AuthRequired)
        );
        assert_eq!(
            caller.authenticate("sesam", &origin).unwrap_err().kind(),
            ErrorKind::Denied
        );
        assert!(caller.call(ReadStats).await.is_err());
        caller.authenticate("sesame", &origin).unwrap();
        assert!(caller.authenticate("sesamf", &origin).is_err());
        assert!(caller.call(ReadStats).await.is_ok());

        backend
            .authorizer()
            .reconfigure(AuthorizerSettings::with_root_token(Some("another")));
        assert_eq!(
            caller.call(ReadStats).await.unwrap_err().kind(),
            ErrorKind::Denied
        );
    }

    #[tokio::test]
    async fn a_view_that_is_turned_off_is_an_error_and_never_an_empty_list() {
        let mut caller = Caller::new(&backend(Node::builder()).await, Principal::internal());
        for (error, remedy) in [
            (caller.call(ListTopics).await.unwrap_err(), "disable_topics"),
            (
                caller.call(ListSessions).await.unwrap_err(),
                "disable_topics",
            ),
            (
                caller.call(ReadKeys::default()).await.unwrap_err(),
                "disable_kv",
            ),
            (
                caller.call(Shared(ReadKeys::default())).await.unwrap_err(),
                "no cell",
            ),
            (
                caller.call(ListCells::default()).await.unwrap_err(),
                "-cell",
            ),
            (
                caller.call(ListServices::default()).await.unwrap_err(),
                "-services",
            ),
        ] {
            assert_eq!(error.kind(), ErrorKind::Disabled, "{error}");
            assert!(error.message().contains(remedy), "{error}");
        }
        let mut caller = Caller::new(
            &backend(Node::builder().topics(true).kv(true)).await,
            Principal::internal(),
        );
        assert_eq!(caller.call(ListTopics).await, Ok(Vec::new()));
        assert_eq!(caller.call(ReadKeys::default()).await, Ok(Vec::new()));
    }
}
