//! Cells: a fleet of clusters that know of each other, for 100,000 members and more.
//!
//! A member with a [cell](crate::Builder::cell) lists only that cell. It reaches the others through [`Node::cells`],
//! and has keys in common with them in [`Node::shared`].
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

mod events;
mod keys;
mod members;
mod switchboard;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
pub use thane_core::cells::{
    BODY_BYTES_MAX, CELL_TAG, CELLS_MAX, CallError, Cell, CellError, GATEWAY_TAG, Listing, Pong, Summary,
};
use thane_core::cells::{Directory, PING, Request};
pub use thane_core::kv::DIRECTORY_PREFIX;
use thane_wire::wire::{self, Wire};
use thiserror::Error;
use tokio::task::JoinSet;

pub use self::switchboard::Serving;
pub(crate) use self::switchboard::Switchboard;
use crate::node::Node;

/// The numbers of services that cells ask of each other. Those from 32 on are for applications.
pub mod service {
    pub(super) const EVENTS: u8 = 1;
    pub(super) const MEMBERS: u8 = 2;
    pub(super) const KEYS: u8 = 3;
    /// Commands of the agent's RPC.
    pub const RPC: u8 = 4;
    /// Requests of Consul's HTTP API.
    pub const HTTP: u8 = 5;
    /// Questions of DNS.
    pub const DNS: u8 = 6;
}

/// The longest wait for an answer of the library's own services. A cell that cannot be reached fails sooner.
const PATIENCE: Duration = Duration::from_secs(120);
/// The longest wait of a newcomer for the directory, and how often it looks.
const PLACING_MAX: Duration = Duration::from_secs(8);
const PLACING_CHECK: Duration = Duration::from_millis(50);

/// Why a node cannot name the cells of its fleet.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum FleetError {
    /// The node was started without a cell.
    #[error("this member has no cell")]
    NoCell,
    /// The node has no directory yet.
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
    node: Node,
}

/// One answer for each cell that was asked, in the order of their arrival. Dropping it gives up the rest.
#[derive(Debug)]
#[must_use = "the calls end when this is dropped"]
pub struct Answers<T>(JoinSet<(String, Result<T, CallError>)>);

impl<T: 'static> Answers<T> {
    /// The next cell with its answer; `None` after the last one. Cancel safe.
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
    /// The cell of this node.
    pub fn own(&self) -> Option<&Cell> {
        self.node.inner.cell.as_ref()
    }

    /// The directory as this node has it now, ordered by name.
    pub fn list(&self) -> Vec<Listing> {
        self.directory().all(self.node.now()).collect()
    }

    /// One cell of the directory.
    pub fn get(&self, cell: &str) -> Option<Listing> {
        self.directory().get(cell, self.node.now())
    }

    fn directory(&self) -> Directory {
        Directory::new(self.node.inner.shared.view.clone())
    }

    fn is_own(&self, cell: &str) -> bool {
        self.own().is_some_and(|own| own.name == cell)
    }

    /// Whether a seed or a join has led to another cell of the fleet. Such a join is refused, and the node finds its own cell by itself.
    pub async fn has_met_other_cell(&self) -> bool {
        self.node.read(thane_core::Node::has_met_other_cell).await.unwrap_or_default()
    }

    /// The names of all cells, in order. A newcomer first waits for the directory, so that "all" does not mean its own cell alone.
    ///
    /// # Errors
    /// If this node has no cell, or no directory after eight seconds.
    pub async fn all(&self) -> Result<Vec<String>, FleetError> {
        let own = self.own().ok_or(FleetError::NoCell)?;
        let placed = async {
            loop {
                if self.node.read(thane_core::Node::is_placed).await? {
                    let others = self.list().into_iter().map(|it| it.name).filter(|name| *name != own.name);
                    let mut names: Vec<_> = others.chain([own.name.clone()]).collect();
                    if names.len() > 1 || self.node.joined(Duration::ZERO).await.is_ok() {
                        names.sort_unstable();
                        return Some(names);
                    }
                }
                self.node.pause_until(tokio::time::Instant::now() + PLACING_CHECK).await?;
            }
        };
        self.node.within(PLACING_MAX, placed).await.flatten().ok_or(FleetError::NotFound)
    }

    /// Has one contact of a cell execute a request, at most once. In the own cell, this node does.
    ///
    /// # Errors
    /// Each tells whether the request may have been executed.
    pub async fn call(
        &self,
        cell: &str,
        service: u8,
        body: impl Into<Bytes>,
        patience: Duration,
    ) -> Result<Bytes, CallError> {
        let request =
            Request { cell: cell.to_owned(), service, body: body.into(), retry_for: Duration::ZERO };
        Ok(self.send(request, patience).await?.0)
    }

    /// [Calls](Self::call) all these cells at once.
    pub fn ask(
        &self,
        cells: impl IntoIterator<Item = impl Into<String>>,
        service: u8,
        body: impl Into<Bytes>,
        patience: Duration,
    ) -> Answers<Bytes> {
        let body = body.into();
        self.for_each(cells, |cells, cell| {
            let body = body.clone();
            async move { cells.call(&cell, service, body, patience).await }
        })
    }

    /// Executes the requests of a [service] until the result is dropped, each in a task of the present runtime. Any member can
    /// become a contact, so all should serve. Callers pass over contacts that do not.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn serve<F>(&self, service: u8, execute: impl Fn(Bytes) -> F + Send + Sync + 'static) -> Serving
    where
        F: Future<Output = Result<Bytes, String>> + Send + 'static,
    {
        self.node.inner.switchboard.register(service, Arc::new(move |body| Box::pin(execute(body))))
    }

    /// Measures the round trip to each of these other cells, and asks for its present size.
    pub fn ping(
        &self,
        cells: impl IntoIterator<Item = impl Into<String>>,
        patience: Duration,
    ) -> Answers<(Duration, Pong)> {
        self.for_each(cells, |cells, cell| async move {
            let request = Request { cell, service: PING, body: Bytes::new(), retry_for: Duration::ZERO };
            let (pong, round_trip) = cells.send(request, patience).await?;
            Ok((round_trip, decode(&pong).map_err(CallError::Failed)?))
        })
    }

    fn for_each<T: Send + 'static, F: Future<Output = Result<T, CallError>> + Send + 'static>(
        &self,
        cells: impl IntoIterator<Item = impl Into<String>>,
        call: impl Fn(Self, String) -> F,
    ) -> Answers<T> {
        let mut calls = JoinSet::new();
        for cell in cells.into_iter().map(Into::into).collect::<std::collections::BTreeSet<_>>() {
            let answer = call(self.clone(), cell.clone());
            calls.spawn_on(async move { (cell, answer.await) }, &self.node.inner.runtime);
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
        decode(&self.call(cell, service, wire::encode(request), PATIENCE).await?).map_err(CallError::Failed)
    }
}

fn decode<T: Wire>(body: &Bytes) -> Result<T, String> {
    wire::decode(body).map_err(|error| format!("a message between cells cannot be read: {error}"))
}
