//! A node with its registry and an HTTP server, as in a real agent.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use axum::Router;
use axum::http::StatusCode;
use tempfile::{TempDir, tempdir};
use thane::{Coalesce, Prune};
use thane_http::{Api, BoxFuture, Control, KeysFrom, Limits, Settings, Site};
use thane_order::Raft;
use thane_order::internal::{RunningVoter, start_voter};
use thane_services::Registry;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

/// An in-process agent, which stops on drop.
#[derive(Debug)]
pub(crate) struct Agent {
    pub node: thane::Node,
    pub registry: Registry,
    pub http: SocketAddr,
    pub site: Site,
    pub backend: Backend,
    tasks: Vec<JoinHandle<()>>,
    /// The voter and its data directory.
    voter: Option<(RunningVoter, TempDir)>,
}

impl Drop for Agent {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

impl Agent {
    pub(crate) async fn start(name: &str) -> Self {
        Self::start_with(name, Settings::default(), Limits::default(), Router::new()).await
    }

    pub(crate) async fn start_with(
        name: &str,
        settings: Settings,
        limits: Limits,
        own: Router,
    ) -> Self {
        let node = thane::Node::builder()
            .name(name)
            .tag("rack", "r1")
            .bind("127.0.0.1:0");
        let node = node
            .services(true)
            .topics(true)
            .kv(true)
            .start()
            .await
            .unwrap();
        let registry = Registry::start(&node).await.unwrap();
        let api = Api::new(
            node.clone(),
            registry.clone(),
            Arc::new(Program(node.clone())),
            settings,
        );
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let http = listener.local_addr().unwrap();
        let site = api.guard(api.router().merge(own));
        let mut tasks = vec![tokio::spawn(thane_http::serve(
            listener,
            site.clone(),
            limits,
            None,
        ))];
        tasks.push(tokio::spawn(thane_http::answer_members(
            node.clone(),
            registry.clone(),
        )));
        let backend = Backend::start().await;
        Self {
            node,
            registry,
            http,
            site,
            backend,
            tasks,
            voter: None,
        }
    }

    /// Starts an agent whose keys are replicated by its own voter.
    pub(crate) async fn start_with_voter(name: &str) -> Self {
        let settings = Settings {
            keys: KeysFrom::Order,
            ..Settings::default()
        };
        let mut agent = Self::start_with(name, settings, Limits::default(), Router::new()).await;
        let folder = tempdir().unwrap();
        agent.voter = Some((
            start_voter(Raft::voters([name]).data_dir(folder.path()), &agent.node).unwrap(),
            folder,
        ));
        agent
    }

    /// Stops the voter, which leaves the agent without a leader.
    pub(crate) async fn stop_voter(&mut self) {
        let (order, folder) = self.voter.take().unwrap();
        order.stop().await;
        _ = std::fs::remove_dir_all(folder);
    }
}

/// The operations that a real agent provides to the API.
#[derive(Debug)]
struct Program(thane::Node);

impl Control for Program {
    fn reload(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async { Ok(()) })
    }

    fn join(&self, address: String) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async {
            self.0
                .join(address)
                .await
                .map(drop)
                .map_err(|error| error.to_string())
        })
    }

    fn leave(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async { self.0.leave().await.map_err(|error| error.to_string()) })
    }

    fn force_leave(&self, name: String, prune: bool) -> BoxFuture<'_, Result<(), String>> {
        let prune = if prune { Prune::Erase } else { Prune::Keep };
        Box::pin(async move {
            self.0
                .force_leave(&name, prune)
                .await
                .map_err(|error| error.to_string())
        })
    }

    fn user_event(&self, name: String, payload: Vec<u8>) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let sent = self.0.user_event(&name, payload, Coalesce::No).await;
            sent.map(drop).map_err(|error| error.to_string())
        })
    }

    fn metrics(&self) -> BoxFuture<'_, serde_json::Value> {
        let empty = serde_json::json!({
            "Timestamp": "", "Gauges": [], "Points": [], "Counters": [], "Samples": []
        });
        Box::pin(async { empty })
    }
}

/// An HTTP server for health checks to probe.
#[derive(Debug)]
pub(crate) struct Backend {
    pub address: SocketAddr,
    status: Arc<AtomicU16>,
    task: JoinHandle<()>,
}

impl Drop for Backend {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Backend {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let status = Arc::new(AtomicU16::new(200));
        let shown = Arc::clone(&status);
        let answer = async move || {
            let status = shown.load(Ordering::Relaxed);
            (
                StatusCode::from_u16(status).unwrap(),
                format!("it says {status}"),
            )
        };
        let router = Router::new().fallback(answer);
        let task = tokio::spawn(async move { drop(axum::serve(listener, router).await) });
        Self {
            address,
            status,
            task,
        }
    }

    /// Sets the response to future requests.
    pub(crate) fn answer_with(&self, status: u16) {
        self.status.store(status, Ordering::Relaxed);
    }
}
