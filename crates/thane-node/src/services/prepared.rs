//! Prepared queries: named service lookups that filter instances, sort them by distance, and fail
//! over to other [cells](crate::cells).
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use thane::services::Service;
//! use thane::services::prepared::{Definition, Options};
//!
//! let node = thane::Node::builder().name("a").bind("127.0.0.1:0").services(true).start().await?;
//! let services = node.services();
//! services.register(Service { id: "web-1".into(), name: "web".into(), ..Service::default() }, &[]).await?;
//!
//! let mut definition = Definition::new("nearest-web", "web");
//! definition.service.near = "_agent".into();
//! definition.service.failover.nearest = 2;
//! services.prepared_queries().create(definition).await?;
//!
//! let outcome = services.prepared_queries().execute("nearest-web", &Options::default()).await?;
//! assert_eq!((outcome.matches[0].instance.service.id.as_str(), outcome.cell), ("web-1", None));
//! # Ok(())
//! # }
//! ```
//!
//! Each query is one key of the [system store](crate::Node::system), so changes need no quorum. Of
//! two concurrent updates of a query, the later one wins, and an update wins over a concurrent
//! deletion. Two partitions can create queries with the same name. Both queries are kept. The query
//! that was written last gets the name, and the other is [shadowed](PreparedQuery::is_shadowed).

mod definition;
mod execute;
mod failover;
mod fuzz;
mod record;
mod remote;
mod table;
mod template;
#[cfg(test)]
mod tests;

use std::sync::{Mutex, MutexGuard, OnceLock};
use std::time::Duration;

pub use self::definition::{Definition, Failover, ServiceQuery, Template};
use self::execute::Tally;
pub use self::execute::{Counters, Match, Options, Origin, Outcome};
#[doc(hidden)]
pub use self::fuzz::fuzz;
use self::record::Stored;
use self::remote::Ranking;
pub(super) use self::remote::serve;
use self::table::Table;
use crate::Error;
use crate::access::{Authorizer, Kind, Level, Need, Principal, TokenId};
use crate::consistent::{ConsistentKv, Part, Scope, SessionId, Usage};
use crate::kv::{Action, Edit, Watch};
use crate::node::Node;
use crate::sync::lock;

/// The prefix of prepared queries in the system store.
pub const PREFIX: &str = "query/";
/// Maximum number of queries that a member creates. Partitions that merge can exceed it.
pub const QUERIES_MAX: usize = 4096;
/// Maximum size of a stored query, in bytes.
pub const QUERY_BYTES_MAX: usize = 8 << 10;
/// Maximum size of a query's name, and of a name that a template expands, in bytes.
pub const NAME_BYTES_MAX: usize = 255;
/// The delay before another attempt to delete the queries of sessions that have ended.
const UPKEEP_RETRY: Duration = Duration::from_secs(1);
/// Minimum time between two checks of the sessions.
const UPKEEP_PAUSE: Duration = Duration::from_millis(50);
/// Maximum time between two searches for such queries.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(60);

/// A stored query.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PreparedQuery {
    /// A random UUID.
    pub id: String,
    /// The definition. In the result of [`PreparedQueries::resolve`], a template has been expanded.
    pub definition: Definition,
    /// When the query was created, in milliseconds since 1970.
    pub created: u64,
    /// When the query was last written, in milliseconds since 1970. It increases with every update.
    pub modified: u64,
    /// Whether a query that was written later in another partition has the same name. A shadowed
    /// query is found only by its ID.
    pub is_shadowed: bool,
}

impl Definition {
    /// The permission to read or change this query. A template stands for every name that starts
    /// with the template's name.
    pub fn need(&self, level: Level) -> Need<'_> {
        if self.template.is_some() && level == Level::Write {
            Need::prefix(Kind::Query, &self.name, level)
        } else {
            Need::new(Kind::Query, &self.name, level)
        }
    }

    /// Returns the principal whose rules filter the result when `client` executes this query. If
    /// the query has a token, this is the token's principal.
    ///
    /// # Errors
    /// If that token is no longer valid.
    pub fn principal_for(&self, client: &Principal) -> Result<Principal, Error> {
        let Some(hash) = self.token_hash else {
            return Ok(client.clone());
        };
        client.with_stored_token(TokenId(hash)).map_err(|error| {
            if error.kind() != crate::ErrorKind::Denied {
                return error;
            }
            Error::denied(format!(
                "{error}: the token of the prepared query {:?} is no longer valid; update the \
                 query's Token",
                self.name
            ))
        })
    }
}

/// The state that a node's handles share.
#[derive(Debug, Default)]
pub(super) struct Shared {
    table: Mutex<Table>,
    /// Held from the check for duplicate names until the write is in the store.
    turn: tokio::sync::Mutex<()>,
    ranking: Ranking,
    authorizer: OnceLock<Authorizer>,
    tally: Tally,
}

/// A handle to the cluster's prepared queries. Clones are cheap.
///
/// Async methods wait while the catalog is loading, and then fail as
/// [unavailable](crate::ErrorKind::Unavailable). When a change returns, it is on this member's disk
/// if it has one. It reaches the other members by gossip.
#[derive(Debug, Clone)]
pub struct PreparedQueries {
    node: Node,
}

impl super::Services {
    /// Returns the handle that manages and executes prepared queries.
    pub fn prepared_queries(&self) -> PreparedQueries {
        PreparedQueries {
            node: self.node.clone(),
        }
    }
}

impl PreparedQueries {
    /// Creates a query, and returns its ID.
    ///
    /// # Errors
    /// If the definition is invalid, its name is taken, its session does not exist, or there are
    /// [`QUERIES_MAX`] queries.
    pub async fn create(&self, definition: Definition) -> Result<String, Error> {
        let id = random_id(self.node.host())?;
        self.create_with_id(&id, definition).await?;
        Ok(id)
    }

    /// Like [`PreparedQueries::create`], for a query that keeps its ID from another cluster.
    ///
    /// # Errors
    /// If the ID is not a UUID, or is taken. See also [`PreparedQueries::create`].
    pub async fn create_with_id(&self, id: &str, definition: Definition) -> Result<(), Error> {
        let id = id.to_ascii_lowercase();
        let is_hexadecimal = id
            .bytes()
            .all(|byte| byte == b'-' || byte.is_ascii_hexdigit());
        if !is_hexadecimal || !id.split('-').map(str::len).eq([8, 4, 4, 4, 12]) {
            return Err(Error::invalid(format!(
                "the ID {id:?} of a prepared query is not a UUID"
            )));
        }
        self.admit(&definition).await?;
        self.write(&id, |table| {
            if table.get(&id).is_some() {
                return Err(Error::conflict(format!(
                    "a prepared query with the ID {id} already exists"
                )));
            }
            if table.len() >= QUERIES_MAX {
                return Err(Error::overloaded(format!(
                    "there are {QUERIES_MAX} prepared queries, which is the maximum; delete some, \
                     or replace them with a template"
                )));
            }
            table.ensure_name_is_free(&definition, None)?;
            let now = self.node.host().unix_ms();
            Ok(Action::Put(
                Stored {
                    created: now,
                    modified: now,
                    definition,
                }
                .encode()?,
            ))
        })
        .await
    }

    /// Replaces the definition of a query. If the query was shadowed, it takes over its name.
    ///
    /// # Errors
    /// If there is no query with this ID. See also [`PreparedQueries::create`].
    pub async fn update(&self, id: &str, definition: Definition) -> Result<(), Error> {
        let id = id.to_ascii_lowercase();
        self.admit(&definition).await?;
        self.write(&id, |table| {
            let present = table.get(&id).ok_or_else(|| cannot_modify(&id))?;
            table.ensure_name_is_free(&definition, Some(&present.definition))?;
            // The clock of the previous writer may be ahead.
            let latest = table.last_claim(&definition).max(present.modified);
            let modified = self.node.host().unix_ms().max(latest.saturating_add(1));
            Ok(Action::Put(
                Stored {
                    created: present.created,
                    modified,
                    definition,
                }
                .encode()?,
            ))
        })
        .await
    }

    /// Deletes a query.
    ///
    /// # Errors
    /// If there is no query with this ID, or the disk fails.
    pub async fn delete(&self, id: &str) -> Result<(), Error> {
        let id = id.to_ascii_lowercase();
        self.write(&id, |table| {
            table
                .get(&id)
                .map(|_| Action::Delete)
                .ok_or_else(|| cannot_modify(&id))
        })
        .await
    }

    /// Returns the query with this ID.
    ///
    /// # Errors
    /// While the catalog is loading.
    pub async fn get(&self, id: &str) -> Result<Option<PreparedQuery>, Error> {
        self.node.services().loaded().await?;
        Ok(self.table()?.get(&id.to_ascii_lowercase()))
    }

    /// Lists all queries, ordered by ID.
    ///
    /// # Errors
    /// While the catalog is loading.
    pub async fn list(&self) -> Result<Vec<PreparedQuery>, Error> {
        self.node.services().loaded().await?;
        Ok(self.snapshot()?.0)
    }

    /// Like [`PreparedQueries::list`], but does not wait. Also returns when this member noticed the
    /// last change, in milliseconds since 1970.
    ///
    /// # Errors
    /// While the catalog is loading.
    pub fn snapshot(&self) -> Result<(Vec<PreparedQuery>, u64), Error> {
        let table = self.table()?;
        Ok((table.all().collect(), table.changed()))
    }

    /// Returns a watch that yields an update whenever a query changes.
    ///
    /// # Errors
    /// If this member has too many watches.
    pub fn changes(&self) -> Result<Watch, Error> {
        Ok(self.node.system().watch_changes(PREFIX)?)
    }

    /// Finds the query to execute for an ID or a name, and expands it if it is a template. An exact
    /// name takes precedence over templates, and a longer prefix over a shorter one. Case is
    /// ignored.
    ///
    /// # Errors
    /// [`ErrorKind::NotFound`](crate::ErrorKind::NotFound) if nothing matches.
    pub async fn resolve(&self, id_or_name: &str) -> Result<PreparedQuery, Error> {
        self.node.services().loaded().await?;
        let found = self.table()?.resolve(id_or_name)?;
        found.expand(id_or_name)
    }

    /// Deletes each query whose [session](Definition::session) has ended, until the node stops. At
    /// least one member must run this.
    pub async fn run_upkeep(self, consistent: ConsistentKv) {
        let Ok(mut queries) = self.changes() else {
            return;
        };
        let mut sessions = consistent.changes(Scope::Sessions);
        let work = async {
            loop {
                match self.delete_orphans(&consistent).await {
                    Ok(()) => tokio::select! {
                        biased;
                        _ = queries.next() => {}
                        () = sessions.next() => {}
                        // The first copy after a join does not wake the watch.
                        () = tokio::time::sleep(UPKEEP_INTERVAL) => {}
                    },
                    Err(error) => {
                        tracing::debug!(target: "thane::serf", kind = "query_upkeep", "cannot check the sessions of prepared queries: {error}");
                        tokio::time::sleep(UPKEEP_RETRY).await;
                    }
                }
                // Batches bursts of changes. It also yields while the node is stopping, when the
                // watches are always ready.
                tokio::time::sleep(UPKEEP_PAUSE).await;
            }
        };
        tokio::select! {
            biased;
            _ = self.node.stopped() => {}
            () = work => {}
        }
    }

    /// Like [`PreparedQueries::run_upkeep`], but starts only once this node has a full replica for
    /// some other reason, as every voter does.
    #[doc(hidden)]
    pub async fn run_upkeep_with_full_replica(self) {
        if let Some(consistent) = self.node.full_replica().await {
            self.run_upkeep(consistent).await;
        }
    }

    async fn delete_orphans(&self, consistent: &ConsistentKv) -> Result<(), Error> {
        let has_ended =
            |session: SessionId| consistent.read(|store| store.session(session).is_none());
        let mut orphans = self.table()?.bound_to_sessions();
        orphans.retain(|(_, session)| has_ended(*session));
        if !orphans.is_empty() {
            // A query can arrive before its session does.
            consistent.catch_up().await?;
        }
        for (id, session) in orphans
            .into_iter()
            .filter(|(_, session)| has_ended(*session))
        {
            self.write(&id, |table| {
                table
                    .get(&id)
                    .filter(|query| query.definition.session == Some(session))
                    .map(|_| Action::Delete)
                    .ok_or_else(|| cannot_modify(&id))
            })
            .await?;
        }
        Ok(())
    }

    async fn admit(&self, definition: &Definition) -> Result<(), Error> {
        definition.validate()?;
        self.node.ensure_accepts_replicated_writes()?;
        let Some(session) = definition.session else {
            return Ok(());
        };
        let parts = [Part::Session(session)];
        let consistent = self.node.consistent_parts(&parts, Usage::Internal).await?;
        consistent.catch_up().await?;
        if consistent.read(|store| store.session(session).is_none()) {
            return Err(Error::invalid(format!("invalid session \"{session}\"")));
        }
        Ok(())
    }

    async fn write(
        &self,
        id: &str,
        decide: impl FnOnce(&Table) -> Result<Action, Error>,
    ) -> Result<(), Error> {
        self.node.services().loaded().await?;
        let system = self.node.system();
        let turn = self.shared().turn.lock().await;
        let action = decide(&*self.table()?)?;
        let edit = Edit {
            key: format!("{PREFIX}{id}"),
            action,
            expects: None,
            lasts: None,
        };
        let (number, _) = system.write_to_memory(vec![edit]).await?;
        drop(turn);
        Ok(system.persisted(number).await?)
    }

    fn shared(&self) -> &Shared {
        &self.node.feature::<super::Directory>().prepared_queries
    }

    /// Returns the table, with every change that the store has.
    fn table(&self) -> Result<MutexGuard<'_, Table>, Error> {
        let system = self.node.system();
        system.ensure_loaded()?;
        let mut table = lock(&self.shared().table);
        table.refresh(system.view(), self.node.host().unix_ms())?;
        Ok(table)
    }
}

fn cannot_modify(id: &str) -> Error {
    Error::not_found(format!("Cannot modify non-existent prepared query: '{id}'"))
}

fn random_id(host: &crate::Host) -> Result<String, Error> {
    let hex = format!("{:032x}", u128::from_be_bytes(host.random()?));
    Ok([
        &hex[..8],
        &hex[8..12],
        &hex[12..16],
        &hex[16..20],
        &hex[20..],
    ]
    .join("-"))
}
