//! Cells: a fleet of clusters that know of each other, for 100,000 members and more.
//!
//! A member with a [cell](crate::Builder::cell) lists only the members of that cell. It reaches
//! other cells through [`Node::cells`], and shares keys with them through [`Node::shared`].
//!
//! ```no_run
//! use thane::{Coalesce, Node};
//!
//! # async fn deploy() -> Result<(), Box<dyn std::error::Error>> {
//! let node = Node::builder().cell("eu-1").seeds(["seed.example"]).start().await?;
//! let cells = node.cells();
//! let mut answers = cells.user_event(cells.all().await?, "deploy", "v42", Coalesce::No);
//! while let Some((cell, sent)) = answers.next().await {
//!     if let Err(error) = sent {
//!         eprintln!("{cell} was missed: {error}");
//!     }
//! }
//! # Ok(())
//! # }
//! ```

mod distance;
mod events;
mod keys;
mod members;
mod switchboard;

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
pub use thane_core::cells::{
    BODY_BYTES_MAX, CELL_TAG, CELLS_MAX, CallError, Cell, CellError, Distance, GATEWAY_TAG, Links,
    Listing, Pong, RESPONSE_BYTES_MAX, Summary,
};
use thane_core::cells::{Directory, PING, Request};
use thane_core::identity::Role;
pub use thane_core::kv::DIRECTORY_PREFIX;
use thane_wire::CollectExt;
use thane_wire::wire::{self, Wire};
use thiserror::Error;
use tokio::task::JoinSet;

pub use self::switchboard::Serving;
pub(crate) use self::switchboard::{CUT_OFF, Execution, InstanceLookup, register};
use self::switchboard::{Execute, Switchboard, call_error};
use crate::node::Node;
use crate::{ErrorCode, Freshness, loading};

/// Service numbers for calls between cells. Numbers 32 and above are for applications.
pub mod service {
    pub(super) const EVENTS: u8 = 1;
    pub(super) const MEMBERS: u8 = 2;
    pub(super) const KEYS: u8 = 3;
    /// Agent RPC commands.
    pub const RPC: u8 = 4;
    /// Consul HTTP API requests.
    pub const HTTP: u8 = 5;
    /// DNS queries.
    pub const DNS: u8 = 6;
    pub(crate) const OPERATOR_RECORDS: u8 = 16;
    /// The failover of prepared queries.
    pub(crate) const INSTANCES: u8 = 7;
    pub(crate) const RPC_WITH_PRINCIPAL: u8 = 10;
    pub(crate) const HTTP_WITH_PRINCIPAL: u8 = 11;
}

/// Timeout for calls to the library's own services. A call to an unreachable cell fails sooner.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum time that a request waits for the cell directory.
const LOADING_MAX: Duration = Duration::from_secs(8);
/// How long a removal waits for the cell to respond to a ping before it proceeds.
const REMOVAL_PING_MAX: Duration = Duration::from_secs(10);

/// The reason that a node cannot list the cells of its fleet.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum FleetError {
    /// The node was started without a cell.
    #[error("this member has no cell")]
    NoCell,
    /// The node has not received the cell directory yet.
    #[error("this member has not found its fleet yet; check its seeds, and try again")]
    NotFound,
}

impl From<FleetError> for crate::Error {
    fn from(error: FleetError) -> Self {
        match error {
            FleetError::NoCell => Self::disabled(error.to_string()),
            FleetError::NotFound => Self::unavailable(error.to_string()),
        }
    }
}

/// The cells of a node's fleet. Clones are cheap.
#[derive(Debug, Clone)]
pub struct Cells {
    pub(crate) node: Node,
}

/// One response from each cell that was called, in arrival order. Dropping this cancels the
/// remaining calls.
#[derive(Debug)]
#[must_use = "calls are no longer received once this is dropped"]
pub struct Answers<T>(JoinSet<(String, Result<T, CallError>)>);

impl<T: 'static> Answers<T> {
    /// Waits for the next cell's response. Returns `None` after the last one. Cancel-safe.
    pub async fn next(&mut self) -> Option<(String, Result<T, CallError>)> {
        self.0.join_next().await?.ok()
    }
}

impl Node {
    /// The cells of this node's fleet.
    pub fn cells(&self) -> Cells {
        Cells { node: self.clone() }
    }
}

impl Cells {
    /// This node's cell.
    pub fn own(&self) -> Option<&Cell> {
        self.node.inner.cell.as_ref()
    }

    /// Lists the cells in this node's current directory, ordered by name. See [`Cells::freshness`].
    pub fn list(&self) -> Vec<Listing> {
        self.directory().all(self.node.now()).collect()
    }

    /// Looks up a cell in the directory.
    pub fn get(&self, cell: &str) -> Option<Listing> {
        self.directory().get(cell, self.node.now())
    }

    fn directory(&self) -> Directory {
        Directory::new(self.node.shared().view().clone())
    }

    fn is_own(&self, cell: &str) -> bool {
        self.own().is_some_and(|own| own.name == cell)
    }

    /// Whether a seed or a join has reached a different cell of the fleet. Such a join is rejected,
    /// and the node then finds its own cell automatically.
    pub async fn has_met_other_cell(&self) -> bool {
        self.node
            .read(thane_core::Node::has_met_other_cell)
            .await
            .unwrap_or_default()
    }

    /// Returns the names of all cells, sorted. A new member first waits for the directory, so that
    /// it does not return only its own cell.
    ///
    /// # Errors
    /// If this node has no cell, or still has no directory after eight seconds.
    pub async fn all(&self) -> Result<Vec<String>, FleetError> {
        let own = self.own().ok_or(FleetError::NoCell)?;
        self.loaded().await?;
        let others = self
            .list()
            .into_iter()
            .map(|listing| listing.name)
            .filter(|name| *name != own.name);
        let mut names: Vec<_> = others.chain([own.name.clone()]).collect();
        names.sort_unstable();
        Ok(names)
    }

    /// Returns whether the directory is loading, current or stale. While it is loading,
    /// [`Cells::list`] and [`Cells::get`] may be missing cells. A node without a cell has nothing
    /// to load.
    pub fn freshness(&self) -> Freshness {
        self.own().map_or(Freshness::Current, |own| {
            self.directory().freshness(&own.name, self.node.now())
        })
    }

    /// Waits until the directory lists the whole fleet.
    ///
    /// # Errors
    /// [`FleetError::NotFound`] if it is still loading after eight seconds, or the node has
    /// stopped.
    pub async fn loaded(&self) -> Result<(), FleetError> {
        self.loaded_within(LOADING_MAX).await
    }

    /// Like [`Cells::loaded`], but with the given time limit.
    ///
    /// # Errors
    /// [`FleetError::NotFound`] if the directory is still loading after that time, or the node has
    /// stopped.
    pub async fn loaded_within(&self, limit: Duration) -> Result<(), FleetError> {
        let waited = loading::wait(
            limit,
            || Ok(self.ensure_loaded()?),
            |until| self.node.pause_until(until),
        );
        waited
            .await
            .map_err(|_loading_or_stopped| FleetError::NotFound)
    }

    /// Like [`Cells::loaded`], but does not wait.
    ///
    /// # Errors
    /// [`FleetError::NotFound`] while the directory is loading.
    pub fn ensure_loaded(&self) -> Result<(), FleetError> {
        if self.own().is_none() || self.directory().is_loaded() {
            Ok(())
        } else {
            Err(FleetError::NotFound)
        }
    }

    /// Removes a cell that is permanently gone from the directory of the whole fleet. A cell whose
    /// members have all left removes itself. If a removed cell still has members, it is listed
    /// again as soon as it reaches another cell.
    ///
    /// # Errors
    /// If the directory is loading, there is no such cell, or the cell is this node's own or still
    /// responds.
    pub async fn remove(&self, cell: &str) -> Result<(), crate::Error> {
        if !self.all().await?.iter().any(|name| name == cell) {
            return Err(crate::Error::coded(
                ErrorCode::UnknownCell,
                format!("no cell is named {cell:?}"),
            ));
        }
        let responds = async {
            matches!(
                self.ping([cell], REMOVAL_PING_MAX).next().await,
                Some((_, Ok(_)))
            )
        };
        if self.is_own(cell) || responds.await {
            return Err(crate::Error::conflict(format!(
                "cell {cell} is still running; to close it, run 'thane leave' on each of its \
                 members"
            )));
        }
        Ok(self.node.shared().delete(&Directory::key(cell)).await?)
    }

    /// Executes a request, at most once, on one contact of a cell. A request for the local cell
    /// runs on this node.
    ///
    /// # Errors
    /// If the call fails. The error indicates whether the request may have been executed.
    pub async fn call(
        &self,
        cell: &str,
        service: u8,
        body: impl Into<Bytes>,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        self.execute(Execution::AT_MOST_ONCE, cell, service, body.into(), timeout)
            .await
    }

    /// Like [`Cells::call`], but for a request that is harmless to execute more than once, such as
    /// a lookup.
    ///
    /// The request is sent without first checking that the link to the cell is alive, which saves a
    /// round trip. If the link turns out to be dead, the request is sent again on another link.
    ///
    /// # Errors
    /// If the call fails. Whatever the error, the request may have been executed.
    pub async fn call_repeatable(
        &self,
        cell: &str,
        service: u8,
        body: impl Into<Bytes>,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        self.execute(Execution::REPEATABLE, cell, service, body.into(), timeout)
            .await
    }

    pub(crate) async fn execute(
        &self,
        execution: Execution,
        cell: &str,
        service: u8,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let request = Request {
            cell: cell.to_owned(),
            service,
            body,
            retry_for: Duration::ZERO,
        };
        Ok(self.send_as(execution, request, timeout).await?.0)
    }

    /// [Calls](Self::call) all these cells concurrently.
    pub fn ask(
        &self,
        cells: impl IntoIterator<Item = impl Into<String>>,
        service: u8,
        body: impl Into<Bytes>,
        timeout: Duration,
    ) -> Answers<Bytes> {
        let body = body.into();
        self.for_each(cells, |cells, cell| {
            let body = body.clone();
            async move { cells.call(&cell, service, body, timeout).await }
        })
    }

    /// Handles requests for a [service] until the returned guard is dropped. Each request runs in a
    /// task on the current runtime. Any member can become a contact, so every member should provide
    /// the service. Callers skip contacts that do not.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn serve<F>(
        &self,
        service: u8,
        execute: impl Fn(Bytes) -> F + Send + Sync + 'static,
    ) -> Serving
    where
        F: Future<Output = Result<Bytes, String>> + Send + 'static,
    {
        self.serve_in_parts(service, move |body| {
            let executed = execute(body);
            async { Ok(vec![executed.await?]) }
        })
    }

    /// Like [`Cells::serve`], but the response is the concatenation of several parts. They are
    /// copied only as fast as the link sends them, so many concurrent responses can share one large
    /// buffer.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn serve_in_parts<F>(
        &self,
        service: u8,
        execute: impl Fn(Bytes) -> F + Send + Sync + 'static,
    ) -> Serving
    where
        F: Future<Output = Result<Vec<Bytes>, String>> + Send + 'static,
    {
        self.serve_with_role(service, move |body, _role| execute(body))
    }

    /// Like [`Cells::serve_in_parts`]. If this node requires [identities](crate::identity),
    /// `execute` also receives the lowest role among the caller and the gateways that have relayed
    /// the request.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn serve_with_role<F>(
        &self,
        service: u8,
        execute: impl Fn(Bytes, Option<Role>) -> F + Send + Sync + 'static,
    ) -> Serving
    where
        F: Future<Output = Result<Vec<Bytes>, String>> + Send + 'static,
    {
        let execute: Execute = Arc::new(move |body, role| {
            let executed = execute(body, role);
            Box::pin(async { executed.await.map_err(call_error) })
        });
        self.node
            .feature::<Switchboard>()
            .register(service, execute)
    }

    /// Measures the round-trip time to each of these remote cells, and fetches its current size.
    pub fn ping(
        &self,
        cells: impl IntoIterator<Item = impl Into<String>>,
        timeout: Duration,
    ) -> Answers<(Duration, Pong)> {
        self.for_each(cells, |cells, cell| async move {
            let request = Request {
                cell,
                service: PING,
                body: Bytes::new(),
                retry_for: Duration::ZERO,
            };
            let (pong, round_trip) = cells.send(request, timeout).await?;
            Ok((round_trip, decode(&pong)?))
        })
    }

    pub(crate) fn for_each<
        T: Send + 'static,
        F: Future<Output = Result<T, CallError>> + Send + 'static,
    >(
        &self,
        cells: impl IntoIterator<Item = impl Into<String>>,
        call: impl Fn(Self, String) -> F,
    ) -> Answers<T> {
        let mut calls = JoinSet::new();
        for cell in cells.into_iter().map(Into::into).collect_set() {
            let answer = call(self.clone(), cell.clone());
            calls.spawn_on(
                async move { (cell, answer.await) },
                &self.node.inner.runtime,
            );
        }
        Answers(calls)
    }

    /// Calls one of the library's own services.
    async fn call_with<A: Wire>(
        &self,
        cell: &str,
        service: u8,
        request: &(impl Wire + Sync),
    ) -> Result<A, CallError> {
        decode(
            &self
                .call(cell, service, wire::encode(request), CALL_TIMEOUT)
                .await?,
        )
    }
}

fn decode<T: Wire>(body: &Bytes) -> Result<T, CallError> {
    wire::decode(body).map_err(|error| {
        failed(format_args!(
            "a message between cells cannot be read: {error}"
        ))
    })
}

fn failed(reason: impl Display) -> CallError {
    CallError::Failed(reason.to_string())
}
