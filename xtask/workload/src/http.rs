//! An HTTP client for Consul's API, as Thane and Consul serve it, and for etcd's metrics.

use crate::{
    TOKEN,
    agents::{Stream, dial_tcp},
};
use anyhow::{Result, ensure};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use std::net::{Ipv4Addr, SocketAddr};

/// The port of Consul's API.
pub const PORT: u16 = 8500;
/// A host name that every agent accepts.
pub const LOCAL_HOST: &str = "localhost";

/// A persistent connection to one server.
#[derive(Debug)]
pub struct Http {
    requests: SendRequest<Full<Bytes>>,
    host: String,
    token: String,
}

#[derive(Debug)]
pub struct Response {
    pub status: StatusCode,
    /// The value of `X-Consul-Index`, or 0.
    pub index: u64,
    /// Whether it has the header `X-Thane-Stale-Ms`.
    pub is_stale: bool,
    pub body: Bytes,
}

impl Response {
    /// The body, or an error unless the status is 200.
    pub fn text(&self) -> Result<&str> {
        let text = str::from_utf8(&self.body)?.trim();
        ensure!(self.status == StatusCode::OK, "{}: {text}", self.status);
        Ok(text)
    }
}

impl Http {
    /// Connects to an agent's Consul API.
    pub async fn to(ip: Ipv4Addr) -> Result<Self> {
        Self::connect((ip, PORT).into()).await
    }

    pub async fn connect(address: SocketAddr) -> Result<Self> {
        Self::over(dial_tcp(address).await?, &address.to_string(), TOKEN).await
    }

    pub async fn over(stream: Box<dyn Stream>, host: &str, token: &str) -> Result<Self> {
        let (requests, connection) = http1::handshake(TokioIo::new(stream)).await?;
        // The next request reports a broken connection.
        tokio::spawn(async move { drop(connection.await) });
        Ok(Self {
            requests,
            host: host.to_owned(),
            token: token.to_owned(),
        })
    }

    pub async fn send(
        &mut self,
        method: Method,
        path: &str,
        body: impl Into<Bytes>,
    ) -> Result<Response> {
        let request = Request::builder().method(method).uri(path);
        let request = request
            .header("host", &self.host)
            .header("x-consul-token", &self.token);
        self.requests.ready().await?;
        let response = self
            .requests
            .send_request(request.body(Full::new(body.into()))?)
            .await?;
        let status = response.status();
        let index = response.headers().get("x-consul-index");
        let index = index
            .and_then(|index| index.to_str().ok()?.parse().ok())
            .unwrap_or_default();
        Ok(Response {
            status,
            index,
            is_stale: response.headers().contains_key("x-thane-stale-ms"),
            body: response.into_body().collect().await?.to_bytes(),
        })
    }

    pub async fn get(&mut self, path: &str) -> Result<Response> {
        self.send(Method::GET, path, String::new()).await
    }

    /// Writes keys in one transaction.
    pub async fn put_all(
        &mut self,
        pairs: impl IntoIterator<Item = (String, &[u8])>,
    ) -> Result<()> {
        let set = |(key, value)| json!({"KV": {"Verb": "set", "Key": key, "Value": STANDARD.encode(value)}});
        let operations: Value = pairs.into_iter().map(set).collect();
        self.send(Method::PUT, "/v1/txn", operations.to_string())
            .await?
            .text()
            .map(drop)
    }
}
