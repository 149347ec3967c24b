//! Turns queries into responses, using recursors if any are configured.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use domain::base::iana::Rcode;
use thane::Node;
use thane::access::{self, Authorizer, Principal};
use thane::cells::Cells;
use thane::services::prepared::{Origin, PreparedQueries};
use thane::services::{Catalog, Index};
use tokio::time::{Instant, timeout};

use super::{RequestCounts, datacenters, prepared};
use crate::lookup;
use crate::names::{QueryName, other_datacenter};
use crate::query::{Query, Transport};
use crate::recursors::Recursors;
use crate::reply::Reply;
use crate::zone::Zone;

/// Maximum number of host names to resolve for one response.
const HOSTS_MAX: usize = 8;
/// Maximum time for resolving those host names. Most clients wait for 5 s.
const HOSTS_TIME_MAX: Duration = Duration::from_secs(4);
/// The number of counters in [`Turns`].
const TURNS: usize = 256;

/// The state shared by all sockets.
#[derive(Debug)]
pub(super) struct Responder {
    catalog: Catalog,
    zone: Zone,
    cells: Option<Cells>,
    queries: Option<PreparedQueries>,
    authorizer: Authorizer,
    recursors: Recursors,
    turns: Turns,
    pub(super) counts: RequestCounts,
}

/// The next step after receiving a message.
#[derive(Debug)]
pub(super) enum Next {
    /// The message was not a query, so ignore it.
    Nothing,
    /// Send this response.
    Answer(Vec<u8>),
    /// The response cannot be sent immediately.
    Ask(Box<Unfinished>),
}

/// A query whose response has to wait.
#[derive(Debug)]
pub(super) enum Unfinished {
    /// The catalog, the directory of cells or the DNS policy is loading.
    Loading {
        query: Query,
        question: Vec<u8>,
        client: access::Origin,
    },
    /// The question is for another cell.
    Cell {
        query: Query,
        question: Vec<u8>,
        cells: Cells,
        cell: String,
    },
    /// The name stands for a prepared query.
    Prepared {
        query: Query,
        queries: PreparedQueries,
        name: String,
        subnet: Option<IpAddr>,
        principal: Principal,
    },
    /// The query is for another domain, so a recursor provides the whole response.
    Whole { query: Query, question: Vec<u8> },
    /// The response needs the addresses of its host names.
    Hosts { query: Query, reply: Reply },
}

impl Responder {
    pub(super) fn new(
        catalog: Catalog,
        zone: Zone,
        cells: Option<Cells>,
        authorizer: Authorizer,
    ) -> Self {
        let recursors = Recursors::new(&zone.settings.recursors);
        let counts = RequestCounts::with_recursors(recursors.servers());
        Self {
            catalog,
            zone,
            cells,
            queries: None,
            authorizer,
            recursors,
            turns: Turns::default(),
            counts,
        }
    }

    pub(super) fn with_prepared_queries(self, node: Option<&Node>) -> Self {
        Self {
            queries: node.map(|node| node.services().prepared_queries()),
            ..self
        }
    }

    pub(super) fn begin(
        &self,
        question: &[u8],
        transport: Transport,
        client: &access::Origin,
    ) -> Next {
        let query = match Query::parse(question, transport) {
            Ok(query) => query,
            Err(refusal) => return refusal.map_or(Next::Nothing, Next::Answer),
        };
        if let Some(cells) = self.cells.as_ref().filter(|cells| cells.own().is_some())
            && let Some(cell) = other_datacenter(&query.name, &self.zone)
        {
            // Check this before looking up the cell, because the directory may finish loading
            // between the two calls.
            let is_loaded = cells.ensure_loaded().is_ok();
            if cells.get(&cell).is_some() {
                return Next::Ask(Box::new(Unfinished::Cell {
                    query,
                    question: question.to_vec(),
                    cells: cells.clone(),
                    cell,
                }));
            }
            if !is_loaded {
                return Next::Ask(Box::new(Unfinished::Loading {
                    query,
                    question: question.to_vec(),
                    client: client.clone(),
                }));
            }
            // The cell may be new, and resolvers would cache NXDOMAIN.
            let unknown = Reply {
                is_ours: true,
                ..Reply::failure(Rcode::SERVFAIL)
            };
            return Next::Answer(unknown.encode(&query, &self.zone));
        }
        let principal = self.authorizer.dns(client);
        let mut is_complete = true;
        let reply = match (&principal, self.catalog.read_loaded()) {
            (Ok(principal), Ok(index)) => {
                is_complete = index.ensure_complete().is_ok();
                lookup::reply(
                    &query,
                    &index,
                    &self.zone,
                    principal,
                    self.turns.next(&query),
                )
            }
            // The agent may be the machine's only resolver, and other domains do not depend on the
            // catalog.
            _ if QueryName::read(&query.name, query.rtype, &self.zone) == QueryName::Elsewhere => {
                lookup::reply(
                    &query,
                    &Index::default(),
                    &self.zone,
                    &Principal::internal(),
                    0,
                )
            }
            _ => {
                return Next::Ask(Box::new(Unfinished::Loading {
                    query,
                    question: question.to_vec(),
                    client: client.clone(),
                }));
            }
        };
        // Prepared queries are not in the catalog, so look for one only after NXDOMAIN. Successful
        // lookups then skip this check.
        if reply.rcode == Rcode::NXDOMAIN
            && let Some(queries) = &self.queries
            && let QueryName::Prepared(name) = QueryName::read(&query.name, query.rtype, &self.zone)
            && let Ok(principal) = principal
        {
            let subnet = prepared::client_subnet(question);
            return Next::Ask(Box::new(Unfinished::Prepared {
                query,
                queries: queries.clone(),
                name,
                subnet,
                principal,
            }));
        }
        if reply.rcode == Rcode::NXDOMAIN && !is_complete {
            return Next::Answer(self.failure(&query));
        }
        if !self.recursors.is_empty() {
            let is_foreign = || {
                let queried = QueryName::read(&query.name, query.rtype, &self.zone);
                matches!(queried, QueryName::Elsewhere | QueryName::Reverse(_))
            };
            if reply.rcode == Rcode::REFUSED && is_foreign() {
                return Next::Ask(Box::new(Unfinished::Whole {
                    query,
                    question: question.to_vec(),
                }));
            }
            if reply
                .answers
                .iter()
                .any(|record| record.unresolved.is_some())
            {
                return Next::Ask(Box::new(Unfinished::Hosts { query, reply }));
            }
        }
        Next::Answer(reply.encode(&query, &self.zone))
    }

    /// Waits for the views that a query needs, and returns whether they have loaded in time.
    async fn load(&self, query: &Query) -> bool {
        let (limit, begun) = (self.zone.settings.loading_timeout, Instant::now());
        if let Some(cells) = &self.cells
            && let Some(cell) = other_datacenter(&query.name, &self.zone)
        {
            let is_loaded = cells.loaded_within(limit).await.is_ok();
            if cells.get(&cell).is_some() {
                return true;
            } else if !is_loaded {
                return false;
            }
        }
        self.catalog
            .loaded_within(limit.saturating_sub(begun.elapsed()))
            .await
            .is_ok()
    }

    pub(super) async fn finish(&self, mut unfinished: Unfinished, origin: Origin) -> Vec<u8> {
        if let Unfinished::Loading {
            query,
            question,
            client,
        } = &unfinished
            && self.load(query).await
        {
            match self.begin(question, query.transport(), client) {
                Next::Answer(answer) => return answer,
                Next::Ask(next) => unfinished = *next,
                Next::Nothing => {}
            }
        }
        match unfinished {
            Unfinished::Loading { query, .. } => self.failure(&query),
            Unfinished::Cell {
                query,
                question,
                cells,
                cell,
            } => {
                let answer = datacenters::ask(&cells, &cell, &question, query.transport()).await;
                answer.unwrap_or_else(|| self.failure(&query))
            }
            Unfinished::Whole { query, question } => {
                let answer = self
                    .recursors
                    .forward(&question, query.transport(), query.answer_bytes_max)
                    .await;
                answer.unwrap_or_else(|| self.failure(&query))
            }
            Unfinished::Prepared {
                query,
                queries,
                name,
                subnet,
                principal,
            } => {
                let origin = subnet.map_or(origin, Origin::Client);
                let (reply, zone) = prepared::reply(
                    &queries,
                    &name,
                    (origin, &principal),
                    &query,
                    (&self.catalog, &self.zone),
                )
                .await;
                self.with_hosts(reply).await.encode(&query, &zone)
            }
            Unfinished::Hosts { query, reply } => {
                self.with_hosts(reply).await.encode(&query, &self.zone)
            }
        }
    }

    /// Adds the addresses of host names in other domains.
    async fn with_hosts(&self, mut reply: Reply) -> Reply {
        if self.recursors.is_empty() {
            return reply;
        }
        let resolving = async {
            let open = reply
                .answers
                .iter_mut()
                .filter(|record| record.unresolved.is_some());
            for record in open.take(HOSTS_MAX) {
                if let Some((host, rtype)) = record.unresolved.take() {
                    record.addresses = self.recursors.addresses(&host, rtype).await;
                }
            }
        };
        // Clients can resolve any remaining names themselves.
        _ = timeout(HOSTS_TIME_MAX, resolving).await;
        reply
    }

    /// Returns SERVFAIL, which makes a resolver try again or use another server.
    pub(super) fn failure(&self, query: &Query) -> Vec<u8> {
        Reply::failure(Rcode::SERVFAIL).encode(query, &self.zone)
    }
}

/// Counts the queries for each name, so that successive clients get a different address first.
/// Names occasionally share a counter.
#[derive(Debug)]
struct Turns([AtomicUsize; TURNS]);

impl Default for Turns {
    fn default() -> Self {
        Self([const { AtomicUsize::new(0) }; TURNS])
    }
}

impl Turns {
    fn next(&self, query: &Query) -> usize {
        let mut hasher = DefaultHasher::new();
        (&query.name, query.rtype).hash(&mut hasher);
        self.0[hasher.finish() as usize % TURNS].fetch_add(1, Ordering::Relaxed)
    }
}
