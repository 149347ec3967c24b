//! An in-process agent, for testing responses.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::{HeaderMap, Request, StatusCode};
use serde_json::Value;
use thane::services::Service;
use thane_services::Registry;

use crate::admission::Admission;
use crate::{Api, BoxFuture, Control, KeysFrom, Settings, Site};

/// A host application that does nothing.
#[derive(Debug)]
struct Idle;

impl Control for Idle {
    fn reload(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async { Ok(()) })
    }

    fn join(&self, _address: String) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async { Ok(()) })
    }

    fn leave(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async { Ok(()) })
    }

    fn force_leave(&self, _name: String, _prune: bool) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async { Ok(()) })
    }

    fn user_event(&self, _name: String, _payload: Vec<u8>) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async { Ok(()) })
    }

    fn metrics(&self) -> BoxFuture<'_, Value> {
        Box::pin(async { Value::Null })
    }
}

/// A member that serves the API.
#[derive(Debug, Clone)]
pub(crate) struct Agent {
    pub(crate) api: Api,
    site: Site,
}

/// A response, as a client sees it.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) text: String,
}

impl Answer {
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_else(|error| panic!("{error}: {}", self.text))
    }

    pub(crate) fn index(&self) -> u64 {
        self.headers["x-consul-index"]
            .to_str()
            .unwrap()
            .parse()
            .unwrap()
    }
}

impl Agent {
    /// Starts a single agent named `a`, with the tag `zone=z1`.
    pub(crate) async fn start() -> Self {
        Self::start_with(KeysFrom::Store).await
    }

    /// Like [`Agent::start`], but with this backend for `/v1/kv`.
    pub(crate) async fn start_with(keys: KeysFrom) -> Self {
        let builder = thane::Node::builder()
            .name("a")
            .tag("zone", "z1")
            .bind("127.0.0.1:0");
        Self::start_from(builder, keys).await
    }

    pub(crate) async fn start_from(builder: thane::Builder, keys: KeysFrom) -> Self {
        let node = builder.kv(true).services(true).start().await.unwrap();
        let registry = Registry::start(&node).await.unwrap();
        let api = Api::new(
            node,
            registry,
            Arc::new(Idle),
            Settings {
                keys,
                ..Settings::default()
            },
        );
        let routes = api.router();
        Self::serving(api, routes)
    }

    /// An agent that serves these routes.
    pub(crate) fn serving(api: Api, routes: Router) -> Self {
        let site = api.guard(routes);
        Self { api, site }
    }

    pub(crate) fn admitted_by(self, admission: Admission) -> Self {
        let site = self.site.admitted_by(admission);
        Self { site, ..self }
    }

    pub(crate) async fn register(&self, service: Service) {
        self.api
            .node()
            .services()
            .register(service, &[])
            .await
            .unwrap();
    }

    pub(crate) async fn ask(&self, method: &str, target: &str, body: impl Into<Body>) -> Answer {
        let request = Request::builder()
            .method(method)
            .uri(target)
            .body(body.into())
            .unwrap();
        let response = self
            .site
            .answer(request, ([127, 0, 0, 1], 8500).into())
            .await;
        let (parts, body) = response.into_parts();
        let text = String::from_utf8(to_bytes(body, usize::MAX).await.unwrap().into()).unwrap();
        Answer {
            status: parts.status,
            headers: parts.headers,
            text,
        }
    }

    pub(crate) async fn get(&self, target: &str) -> Answer {
        self.ask("GET", target, "").await
    }

    pub(crate) async fn put(&self, target: &str, body: &'static str) -> Answer {
        self.ask("PUT", target, body).await
    }

    /// Starts a blocking read, runs `change`, and returns the response.
    pub(crate) async fn get_after(&self, target: &str, change: impl Future<Output = ()>) -> Answer {
        let waiting = self.clone();
        let target = target.to_owned();
        let answer = tokio::spawn(async move { waiting.get(&target).await });
        // The result must be the same whether the read or the change comes first.
        tokio::task::yield_now().await;
        change.await;
        tokio::time::timeout(Duration::from_secs(10), answer)
            .await
            .expect("the blocking query returns")
            .unwrap()
    }
}
