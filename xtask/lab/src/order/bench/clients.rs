//! Clients that do the same work on Thane and on etcd.

use crate::order::{TOPIC, etcd::Etcd, http::Http, load::Client, pipe::Pipe};
use anyhow::{Result, ensure};
use http::Method;
use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};
use thane_wire::rpc::{
    ChangeSession, ConsistentEdit, Publish, Request, TakeLock, WriteConsistentKeys,
};

/// The size of a message or a value.
pub(super) const BYTES: usize = 256;
/// The number of keys that each client overwrites in turn.
const KEYS: u64 = 20;
/// Longer than a measurement, so that no session has to be renewed.
pub(super) const LEASE: Duration = Duration::from_secs(600);
/// The name of the lock that all clients compete for.
const CONTENDED: &str = "contended";

/// What a client does in one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Work {
    /// Publishes to a totally ordered topic. On etcd, this is a put.
    Publish,
    Put,
    /// Like `Put`, but over Consul's API. etcd still uses gRPC.
    HttpPut,
    /// Acquires and releases the client's own lock.
    Lock,
    /// Waits for a lock that all clients compete for, and releases it.
    Handover,
}

/// Identifies a client's keys and its lock.
#[derive(Debug, Clone, Copy)]
struct Id(u64);

impl Id {
    fn new() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        Self(NEXT.fetch_add(1, Ordering::Relaxed))
    }

    fn key(self, number: u64) -> String {
        format!("key/{:06}", self.0 * KEYS + number % KEYS)
    }

    fn lock(self) -> String {
        format!("locks/{}", self.0)
    }
}

/// Each value is new, because Thane skips a put that changes nothing.
fn value(number: u64) -> String {
    format!("{number:0BYTES$}")
}

pub(super) struct RpcClient {
    pipe: Pipe,
    work: Work,
    id: Id,
    session: String,
}

impl RpcClient {
    pub(super) async fn new(pipe: Pipe, work: Work, lease: Duration) -> Result<Self> {
        let mut session = String::new();
        if matches!(work, Work::Lock | Work::Handover) {
            let change = "open".to_owned();
            let lease_ms = lease.as_millis() as u64;
            session = pipe
                .call(&ChangeSession {
                    change,
                    lease_ms,
                    ..ChangeSession::default()
                })
                .await?;
        }
        Ok(Self {
            pipe,
            work,
            id: Id::new(),
            session,
        })
    }

    pub(super) async fn wait_for_lock(&self) -> Result<()> {
        let name = CONTENDED.to_owned();
        let session = self.session.clone();
        let take = TakeLock {
            name,
            session,
            value: Vec::new(),
            wait_ns: 30_000_000_000,
        };
        ensure!(
            self.pipe.call(&take).await?.fence > 0,
            "timed out waiting for the lock"
        );
        Ok(())
    }

    async fn write(&self, action: &str, key: String, value: Vec<u8>) -> Result<()> {
        let action = action.to_owned();
        let session = self.session.clone();
        let edit = ConsistentEdit {
            key,
            action,
            value,
            session,
            expects: None,
        };
        self.pipe
            .call(&WriteConsistentKeys { edits: vec![edit] })
            .await
            .map(drop)
    }
}

impl Client for RpcClient {
    async fn request(&mut self, number: u64) -> Result<()> {
        match self.work {
            Work::Publish => {
                let messages = vec![value(number).into_bytes()];
                let publish = Publish {
                    topic: TOPIC.to_owned(),
                    messages,
                    key: Vec::new(),
                };
                self.pipe.ask(&Request::from(publish)).await.map(drop)
            }
            Work::Put | Work::HttpPut => {
                self.write("put", self.id.key(number), value(number).into())
                    .await
            }
            Work::Lock => {
                self.write("acquire", self.id.lock(), Vec::new()).await?;
                self.write("release", self.id.lock(), Vec::new()).await
            }
            Work::Handover => {
                self.wait_for_lock().await?;
                self.write("release", format!("locks/{CONTENDED}"), Vec::new())
                    .await
            }
        }
    }
}

/// Publishes a hundred messages of 1 kB in each request.
pub(super) struct BatchClient(pub(super) Pipe);

impl Client for BatchClient {
    async fn request(&mut self, _number: u64) -> Result<()> {
        let publish = Publish {
            topic: TOPIC.to_owned(),
            messages: vec![vec![b'm'; 1000]; 100],
            key: Vec::new(),
        };
        self.0.ask(&Request::from(publish)).await.map(drop)
    }
}

pub(super) struct HttpClient(Http, Id);

impl HttpClient {
    pub(super) fn new(http: Http) -> Self {
        Self(http, Id::new())
    }
}

impl Client for HttpClient {
    async fn request(&mut self, number: u64) -> Result<()> {
        let path = format!("/v1/kv/{}", self.1.key(number));
        self.0
            .send(Method::PUT, &path, value(number))
            .await?
            .text()
            .map(drop)
    }
}

pub(super) struct EtcdClient {
    etcd: Etcd,
    work: Work,
    id: Id,
}

impl EtcdClient {
    pub(super) async fn new(mut etcd: Etcd, work: Work) -> Result<Self> {
        let id = Id::new();
        if work == Work::Handover {
            etcd.grant_lease(id.0, LEASE.as_secs()).await?;
        }
        Ok(Self { etcd, work, id })
    }
}

impl Client for EtcdClient {
    async fn request(&mut self, number: u64) -> Result<()> {
        let Self { etcd, id, .. } = self;
        match self.work {
            Work::Publish | Work::Put | Work::HttpPut => {
                etcd.put(&id.key(number), &value(number)).await
            }
            // Like etcd's own library: create a key if it does not exist, and delete it.
            Work::Lock => {
                ensure!(
                    etcd.create(id.lock().as_bytes()).await?,
                    "the lock is not free"
                );
                etcd.delete(id.lock().as_bytes()).await
            }
            Work::Handover => {
                etcd.lock(CONTENDED, id.0).await?;
                etcd.unlock(CONTENDED, id.0).await
            }
        }
    }
}
