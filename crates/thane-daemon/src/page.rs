//! The web UI, which shows a cluster as one member sees it. See `docs/how-to/web-ui.md` for its
//! manual.
//!
//! A [`Source`] provides the data: an [agent](agent::AgentSource) or a simulated member. [`Page`]
//! serves the files and an event stream. With no viewers, a change costs only an entry in a
//! [`ChangeLog`].

pub(crate) mod agent;
mod changes;
mod consistent;
mod files;
mod members;
pub mod played;
pub mod server;
mod services;
mod snapshot;
mod store;
mod stream;
mod summary;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};

use axum::extract::{Path, State};
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::IntoResponse;
use axum::routing::get;
use axum::{Extension, Router};
use summary::Summaries;
use thane::Error;
use thane::access::Principal;
use thane::sync::lock;
use thane_api::documents::explain::ExplanationDocument;
use thane_api::documents::history::HistoryDocument;
use thane_api::documents::identity::MemberEntry;
use thane_api::places::Places;
use thane_http::{BoxFuture, Params};
use thane_term::format::json_line;
use thane_wire::rpc::{Explanation, History, MemberIdentity, ReadHistory};
use tokio::sync::Semaphore;

pub(crate) use self::changes::ChangeLog;
pub(crate) use self::consistent::{ConsistentValue, ConsistentView};
pub(crate) use self::services::{OwnInstances, ServiceEntry};
pub use self::snapshot::About;
pub(crate) use self::snapshot::Snapshot;
pub(crate) use self::store::{KeyList, StoredKey};
pub(crate) use self::summary::Summary;
use crate::http::{Reply, Request};

/// Maximum number of concurrent viewers.
const STREAMS_MAX: usize = 256;

/// A member whose view the page shows.
pub(crate) trait Source: fmt::Debug + Send + Sync {
    /// Returns the log of recent changes.
    fn log(&self) -> &ChangeLog;

    /// Returns the member's current view.
    fn snapshot(&self) -> BoxFuture<'_, Snapshot>;

    /// Lists all services.
    fn services(&self) -> Vec<ServiceEntry> {
        Vec::new()
    }

    /// Returns the state that has no history, such as findings.
    fn summary(&self) -> BoxFuture<'_, Summary>;

    /// Explains a member's state.
    ///
    /// # Errors
    /// If there is no such member.
    fn explain(&self, name: String) -> BoxFuture<'_, Result<Explanation, Error>>;

    /// Reads the journal.
    fn history(
        &self,
        viewer: Principal,
        request: ReadHistory,
    ) -> BoxFuture<'_, Result<History, Error>>;

    /// Returns a member's identity, if the source has identities.
    fn identity(&self, _name: String) -> BoxFuture<'_, Option<MemberIdentity>> {
        Box::pin(async { None })
    }

    /// Lists the store's keys with this prefix.
    fn keys(&self, _viewer: Principal, _prefix: String) -> BoxFuture<'_, Result<KeyList, Error>> {
        Box::pin(async { Ok(KeyList::default()) })
    }

    /// Reads a key and its value.
    fn key(
        &self,
        _viewer: Principal,
        _key: String,
    ) -> BoxFuture<'_, Result<Option<StoredKey>, Error>> {
        Box::pin(async { Ok(None) })
    }

    /// Lists the locks, and the consistent keys with this prefix.
    fn consistent(
        &self,
        _viewer: Principal,
        _prefix: String,
    ) -> BoxFuture<'_, Result<ConsistentView, Error>> {
        Box::pin(async {
            Err(Error::disabled(
                "Simulations and recordings have no consistent keys.",
            ))
        })
    }

    /// Reads a consistent key and its value.
    fn consistent_key(
        &self,
        _viewer: Principal,
        _key: String,
    ) -> BoxFuture<'_, Result<Option<ConsistentValue>, Error>> {
        Box::pin(async { Ok(None) })
    }

    /// Describes the member's own instances of a service.
    fn own_instances(&self, _viewer: &Principal, _service: &str) -> OwnInstances {
        OwnInstances::default()
    }
}

/// The web UI's server state, shared by all viewers. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Page(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    source: Arc<dyn Source>,
    places: Arc<Mutex<Places>>,
    summaries: Summaries,
    /// A permit for each stream.
    streams: Arc<Semaphore>,
}

impl Page {
    /// Creates the page. `places` holds the locations of the source's members.
    pub(crate) fn new(source: Arc<dyn Source>, places: Arc<Mutex<Places>>) -> Self {
        let streams = Arc::new(Semaphore::new(STREAMS_MAX));
        Self(Arc::new(Shared {
            source,
            places,
            summaries: Summaries::default(),
            streams,
        }))
    }

    fn source(&self) -> &dyn Source {
        &*self.0.source
    }

    fn places(&self) -> MutexGuard<'_, Places> {
        lock(&self.0.places)
    }

    /// Returns the routes for the static files and for the API that they call. Each request must
    /// carry its viewer's [`Principal`].
    ///
    /// These routes only read. The page makes its changes through the public API, so a proxy that
    /// exposes only these routes stays read-only.
    pub(crate) fn routes(&self) -> Router {
        Router::new()
            .merge(files::routes())
            .route("/v1/thane/ui/events", get(stream::events))
            .route("/v1/thane/ui/explain/{*member}", get(explain))
            .route("/v1/thane/ui/history", get(history))
            .route("/v1/thane/ui/keys", get(keys))
            .route("/v1/thane/ui/key/{*key}", get(key))
            .route("/v1/thane/ui/consistent", get(consistent))
            .route("/v1/thane/ui/consistent/{*key}", get(consistent_key))
            .route("/v1/thane/ui/service/{*name}", get(own_instances))
            .with_state(self.clone())
    }
}

/// Responds with a JSON document. It may contain the values of keys, so browsers and proxies must
/// not store it.
fn document(value: &impl serde::Serialize) -> Reply {
    let text = json_line(value)
        .map_err(|error| Error::internal(format!("Cannot encode the response: {error}.")))?;
    Ok((
        [
            (CONTENT_TYPE, "application/json"),
            (CACHE_CONTROL, "no-store"),
        ],
        text,
    )
        .into_response())
}

async fn explain(State(page): State<Page>, Path(name): Path<String>) -> Reply {
    #[derive(serde::Serialize)]
    struct Details<'a> {
        #[serde(flatten)]
        explanation: ExplanationDocument<'a>,
        #[serde(skip_serializing_if = "Option::is_none")]
        identity: Option<MemberEntry<'a>>,
    }
    let source = page.source();
    let explanation = source.explain(name.clone()).await?;
    let identity = source.identity(name).await;
    document(&Details {
        explanation: ExplanationDocument::of(&explanation),
        identity: identity.as_ref().map(MemberEntry::of),
    })
}

async fn history(
    State(page): State<Page>,
    Extension(viewer): Extension<Principal>,
    request: Request,
) -> Reply {
    document(&HistoryDocument::of(
        &page.source().history(viewer, request.history()?).await?,
    ))
}

async fn keys(
    State(page): State<Page>,
    Extension(viewer): Extension<Principal>,
    params: Params,
) -> Reply {
    document(
        &page
            .source()
            .keys(viewer, params.get("prefix").unwrap_or_default().to_owned())
            .await?,
    )
}

async fn key(
    State(page): State<Page>,
    Extension(viewer): Extension<Principal>,
    Path(key): Path<String>,
) -> Reply {
    document(
        &page
            .source()
            .key(viewer, key)
            .await?
            .ok_or_else(|| Error::not_found("Key not found."))?,
    )
}

async fn consistent(
    State(page): State<Page>,
    Extension(viewer): Extension<Principal>,
    params: Params,
) -> Reply {
    document(
        &page
            .source()
            .consistent(viewer, params.get("prefix").unwrap_or_default().to_owned())
            .await?,
    )
}

async fn consistent_key(
    State(page): State<Page>,
    Extension(viewer): Extension<Principal>,
    Path(key): Path<String>,
) -> Reply {
    let found = page.source().consistent_key(viewer, key).await?;
    document(&found.ok_or_else(|| Error::not_found("Key not found."))?)
}

async fn own_instances(
    State(page): State<Page>,
    Extension(viewer): Extension<Principal>,
    Path(name): Path<String>,
) -> Reply {
    document(&page.source().own_instances(&viewer, &name))
}

/// Deduplicates tag sets, since many members have the same tags.
#[derive(Debug, Default)]
struct SharedTags {
    numbers: BTreeMap<bytes::Bytes, usize>,
    all: Vec<thane::Tags>,
}

impl SharedTags {
    fn number(&mut self, member: &thane::Member) -> usize {
        *self.numbers.entry(member.meta.clone()).or_insert_with(|| {
            self.all.push(member.tags());
            self.all.len() - 1
        })
    }
}
