//! Clients for Consul's HTTP API and for DNS.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use domain::base::iana::Rtype;
use domain::base::{Message, MessageBuilder, Name};
use http::{Method, Request};
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{Instant, sleep, timeout};

use super::PATIENCE;
use super::cluster::{DNS_PORT, HTTP_PORT};

/// A persistent connection.
pub(super) struct Http {
    requests: SendRequest<Full<Bytes>>,
    host: String,
    token: String,
}

pub(super) struct Answer {
    pub(super) index: u64,
    body: Bytes,
}

impl Answer {
    /// Whether the body is an empty list.
    pub(super) fn is_empty(&self) -> bool {
        self.body.trim_ascii() == b"[]"
    }

    pub(super) fn contains(&self, text: &str) -> bool {
        self.body
            .windows(text.len())
            .any(|window| window == text.as_bytes())
    }
}

impl Http {
    /// Connects to an agent that may not be listening yet.
    pub(super) async fn connect(ip: Ipv4Addr) -> Result<Self> {
        let begun = Instant::now();
        let stream = loop {
            match TcpStream::connect((ip, HTTP_PORT)).await {
                Ok(stream) => break stream,
                Err(error) if begun.elapsed() > PATIENCE => {
                    return Err(error).context("the agent is not responding");
                }
                Err(_) => sleep(Duration::from_millis(10)).await,
            }
        };
        stream.set_nodelay(true)?;
        let (requests, connection) = http1::handshake(TokioIo::new(stream)).await?;
        // The task exits when the connection closes.
        tokio::spawn(async move { drop(connection.await) });
        Ok(Self {
            requests,
            host: format!("{ip}:{HTTP_PORT}"),
            token: String::new(),
        })
    }

    /// Sends this token with every request, unless it is empty.
    pub(super) fn with_token(self, token: &str) -> Self {
        Self {
            token: token.to_owned(),
            ..self
        }
    }

    async fn send(&mut self, method: Method, path: &str, body: Bytes) -> Result<Answer> {
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header("host", &self.host);
        if !self.token.is_empty() {
            request = request.header("x-consul-token", &self.token);
        }
        self.requests.ready().await?;
        let response = self
            .requests
            .send_request(request.body(Full::new(body))?)
            .await?;
        let status = response.status();
        let index = response.headers().get("x-consul-index");
        let index = index
            .and_then(|index| index.to_str().ok()?.parse().ok())
            .unwrap_or_default();
        let body = response.into_body().collect().await?.to_bytes();
        ensure!(
            status.is_success(),
            "{path}: {status} {}",
            String::from_utf8_lossy(&body)
        );
        Ok(Answer { index, body })
    }

    pub(super) async fn get(&mut self, path: &str) -> Result<Answer> {
        self.send(Method::GET, path, Bytes::new()).await
    }

    pub(super) async fn register(&mut self, name: &str, definition: &Value) -> Result<()> {
        let begun = Instant::now();
        // Consul rejects the request until it has a leader.
        while let Err(error) = self
            .send(
                Method::PUT,
                "/v1/agent/service/register",
                definition.to_string().into(),
            )
            .await
        {
            ensure!(
                begun.elapsed() < PATIENCE,
                "cannot register {name}: {error:#}"
            );
            sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }

    pub(super) async fn deregister(&mut self, id: &str) -> Result<()> {
        let path = format!("/v1/agent/service/deregister/{id}");
        self.send(Method::PUT, &path, Bytes::new()).await.map(drop)
    }

    /// Polls until the emptiness of the returned list matches `is_empty`.
    pub(super) async fn wait_until(&mut self, path: &str, is_empty: bool) -> Result<()> {
        let begun = Instant::now();
        // Consul returns an error until it has a leader.
        while !self
            .get(path)
            .await
            .is_ok_and(|answer| answer.is_empty() == is_empty)
        {
            ensure!(begun.elapsed() < PATIENCE, "{path} did not change in time");
            sleep(Duration::from_millis(1)).await;
        }
        Ok(())
    }
}

/// Repeats the same DNS query until the deadline, and returns the number of responses that had
/// records.
pub(super) async fn ask_dns(ip: Ipv4Addr, name: &str, until: Instant) -> Result<u32> {
    let mut question = MessageBuilder::new_vec();
    question.header_mut().set_rd(true);
    let mut question = question.question();
    question.push((name.parse::<Name<Vec<u8>>>()?, Rtype::SRV))?;
    let question = question.finish();
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
    socket.connect(SocketAddr::from((ip, DNS_PORT))).await?;
    let mut answer = [0; 1500];
    let mut count = 0;
    while Instant::now() < until {
        socket.send(&question).await?;
        let size = timeout(PATIENCE, socket.recv(&mut answer)).await??;
        let has_some = Message::from_slice(&answer[..size])?
            .header_counts()
            .ancount()
            > 0;
        ensure!(has_some, "DNS returned no records for {name}");
        count += 1;
    }
    Ok(count)
}
