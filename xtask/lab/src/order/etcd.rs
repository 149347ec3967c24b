//! A real etcd cluster with the same number of voters, accessed through its native gRPC protocol.

use super::{http::Http, retry};
use crate::{
    process::{Killed, find, tied_to_us},
    serf,
};
use anyhow::{Context as _, Result, bail, ensure};
use bytes::{BufMut as _, Bytes, BytesMut};
use h2::client::SendRequest;
use std::{
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    process::Stdio,
};
use tokio::net::TcpStream;

const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;

/// Finds or installs etcd.
pub(super) fn program() -> Result<PathBuf> {
    if find("etcd").is_none() {
        serf::install("etcd-server")?;
    }
    find("etcd").context("install the package `etcd-server`")
}

/// Starts servers at these addresses. They are killed when the result is dropped.
pub(super) fn start(program: &Path, folder: &Path, ips: &[Ipv4Addr]) -> Result<Vec<Killed>> {
    let peers: Vec<String> = ips
        .iter()
        .enumerate()
        .map(|(at, ip)| format!("etcd-{at}=http://{ip}:{PEER_PORT}"))
        .collect();
    let mut servers: Vec<Killed> = Vec::new();
    for (at, ip) in ips.iter().enumerate() {
        let mut command = tied_to_us(program);
        let client: String = format!("http://{ip}:{CLIENT_PORT}");
        let peer: String = format!("http://{ip}:{PEER_PORT}");
        command
            .arg(format!("--name=etcd-{at}"))
            .arg("--data-dir")
            .arg(folder.join(format!("etcd-{at}")));
        command
            .arg(format!("--listen-client-urls={client}"))
            .arg(format!("--advertise-client-urls={client}"));
        command
            .arg(format!("--listen-peer-urls={peer}"))
            .arg(format!("--initial-advertise-peer-urls={peer}"));
        command
            .arg(format!("--initial-cluster={}", peers.join(",")))
            .arg("--log-level=error");
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        servers.push(Killed(command.spawn().context("cannot start etcd")?));
    }
    Ok(servers)
}

/// Waits until all servers know a leader, and returns its address.
pub(super) async fn leader(ips: &[Ipv4Addr]) -> Result<Ipv4Addr> {
    retry(|| async {
        let mut leader = None;
        for &ip in ips {
            ensure!(
                metric(ip, "etcd_server_has_leader").await? == 1,
                "etcd at {ip} has no leader"
            );
            if metric(ip, "etcd_server_is_leader").await? == 1 {
                leader = Some(ip);
            }
        }
        leader.context("no etcd server is the leader")
    })
    .await
}

/// The number of entries that a server has committed.
pub(super) async fn log_entries(ip: Ipv4Addr) -> Result<u64> {
    metric(ip, "etcd_server_proposals_committed_total").await
}

async fn metric(ip: Ipv4Addr, name: &str) -> Result<u64> {
    let response = Http::connect((ip, CLIENT_PORT).into())
        .await?
        .get("/metrics")
        .await?;
    match response
        .text()?
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))
    {
        Some(value) => Ok(value.parse::<f64>()? as u64),
        None => bail!("etcd has no metric {name}"),
    }
}

/// A connection to one server, which clones share.
#[derive(Clone)]
pub(super) struct Etcd {
    requests: SendRequest<Bytes>,
    uri: String,
}

impl Etcd {
    pub(super) async fn connect(to: Ipv4Addr) -> Result<Self> {
        let stream: TcpStream = TcpStream::connect(SocketAddr::from((to, CLIENT_PORT))).await?;
        stream.set_nodelay(true)?;
        // With the default window, the responses to hundreds of clients on one connection would
        // look like a flood.
        let mut builder = h2::client::Builder::new();
        let (requests, connection) = builder
            .initial_connection_window_size(16 << 20)
            .handshake(stream)
            .await?;
        // The task exits when the connection closes.
        tokio::spawn(async move { drop(connection.await) });
        Ok(Self {
            requests,
            uri: format!("http://{to}:{CLIENT_PORT}"),
        })
    }

    pub(super) async fn put(&mut self, key: &str, value: &str) -> Result<()> {
        let put = [field(1, key.as_bytes()), field(2, value.as_bytes())].concat();
        self.call("etcdserverpb.KV/Put", &put).await.map(drop)
    }

    /// Writes the same value to several keys in one transaction.
    pub(super) async fn put_all(&mut self, keys: &[String], value: &[u8]) -> Result<()> {
        let mut request = Vec::new();
        for key in keys {
            let put = [field(1, key.as_bytes()), field(2, value)].concat();
            request.extend(field(2, &field(2, &put)));
        }
        let response = self.call("etcdserverpb.KV/Txn", &request).await?;
        ensure!(!response.is_empty(), "etcd rejected the transaction");
        Ok(())
    }

    /// Whether a linearizable read finds this key.
    pub(super) async fn has(&mut self, key: &str) -> Result<bool> {
        let key = field(1, key.as_bytes());
        let response = self.call("etcdserverpb.KV/Range", &key).await?;
        Ok(response.windows(key.len()).any(|bytes| bytes == key))
    }
}

/// A call whose messages go both ways.
pub(super) struct Stream {
    requests: h2::SendStream<Bytes>,
    response: h2::client::ResponseFuture,
    body: Option<h2::RecvStream>,
}

impl Stream {
    /// Renews a lease, and returns whether it still exists.
    pub(super) async fn renew(&mut self, lease: u64) -> Result<bool> {
        let response = self.exchange(&integer_field(1, lease)).await?;
        // The remaining time follows the ID, unless it is 0.
        Ok(!response.ends_with(&integer_field(2, lease)))
    }

    /// Sends a message, and returns the next data, which is a whole response if that is short.
    async fn exchange(&mut self, message: &[u8]) -> Result<Bytes> {
        self.requests.send_data(framed(message), false)?;
        let body = match &mut self.body {
            Some(body) => body,
            None => self.body.insert((&mut self.response).await?.into_body()),
        };
        let data = body.data().await.context("etcd has ended the stream")??;
        body.flow_control().release_capacity(data.len())?;
        Ok(data)
    }
}

/// gRPC puts a byte and a length before each message.
fn framed(message: &[u8]) -> Bytes {
    let mut body = BytesMut::new();
    body.put_u8(0);
    body.put_u32(message.len() as u32);
    body.put_slice(message);
    body.freeze()
}

/// A bytes field in a Protocol Buffers message.
fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
    [&[number << 3 | 2][..], &varint(bytes.len() as u64), bytes].concat()
}

/// An integer field in a Protocol Buffers message.
fn integer_field(number: u8, value: u64) -> Vec<u8> {
    [vec![number << 3], varint(value)].concat()
}

fn varint(mut value: u64) -> Vec<u8> {
    let mut out = Vec::new();
    while value > 127 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
    out
}

impl Etcd {
    /// Creates a key, if there is none.
    pub(super) async fn create(&mut self, key: &[u8]) -> Result<bool> {
        // The revision at which the key was created is 0.
        let compare = [&[0x10, 1][..], &field(3, key), &[0x28, 0]].concat();
        let put = field(2, &field(1, key));
        let answer = self
            .call(
                "etcdserverpb.KV/Txn",
                &[field(1, &compare), field(2, &put)].concat(),
            )
            .await?;
        // `succeeded` follows the header.
        let header = answer.get(1).map_or(0, |length| 2 + usize::from(*length));
        Ok(answer.get(header..header + 2) == Some(&[0x10, 1]))
    }

    pub(super) async fn delete(&mut self, key: &[u8]) -> Result<()> {
        self.call("etcdserverpb.KV/DeleteRange", &field(1, key))
            .await
            .map(drop)
    }

    pub(super) async fn grant_lease(&mut self, lease: u64, seconds: u64) -> Result<()> {
        let request = [integer_field(1, seconds), integer_field(2, lease)].concat();
        self.call("etcdserverpb.Lease/LeaseGrant", &request)
            .await
            .map(drop)
    }

    /// Ends a lease, which releases its locks.
    pub(super) async fn revoke_lease(&mut self, lease: u64) -> Result<()> {
        self.call("etcdserverpb.Lease/LeaseRevoke", &integer_field(1, lease))
            .await
            .map(drop)
    }

    /// Waits for a lock of etcd's lock service, which is fair.
    pub(super) async fn lock(&mut self, name: &str, lease: u64) -> Result<()> {
        let request = [field(1, name.as_bytes()), integer_field(2, lease)].concat();
        self.call("v3lockpb.Lock/Lock", &request).await.map(drop)
    }

    pub(super) async fn unlock(&mut self, name: &str, lease: u64) -> Result<()> {
        let key = format!("{name}/{lease:x}");
        self.call("v3lockpb.Lock/Unlock", &field(1, key.as_bytes()))
            .await
            .map(drop)
    }

    /// Watches these keys until the result is dropped.
    pub(super) async fn watch(&mut self, keys: &[String]) -> Result<Stream> {
        let mut stream = self.open("etcdserverpb.Watch/Watch").await?;
        for key in keys {
            let request = field(1, &field(1, key.as_bytes()));
            stream.exchange(&request).await?;
        }
        Ok(stream)
    }

    /// Opens a stream for [renewals](Stream::renew).
    pub(super) async fn keep_alive(&mut self) -> Result<Stream> {
        self.open("etcdserverpb.Lease/LeaseKeepAlive").await
    }

    /// Starts to call a method, given as `SERVICE/METHOD`.
    async fn open(&mut self, method: &str) -> Result<Stream> {
        let request = http::Request::post(format!("{}/{method}", self.uri))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())?;
        let mut ready: SendRequest<Bytes> = self.requests.clone().ready().await?;
        let (response, requests) = ready.send_request(request, false)?;
        Ok(Stream {
            requests,
            response,
            body: None,
        })
    }

    async fn call(&mut self, method: &str, message: &[u8]) -> Result<Vec<u8>> {
        let mut stream = self.open(method).await?;
        stream.requests.send_data(framed(message), true)?;
        let mut answer = stream.response.await?.into_body();
        let mut received = Vec::new();
        while let Some(data) = answer.data().await {
            let data = data?;
            answer.flow_control().release_capacity(data.len())?;
            received.extend_from_slice(&data);
        }
        let trailers: http::HeaderMap = answer.trailers().await?.unwrap_or_default();
        let status = trailers.get("grpc-status").map(http::HeaderValue::as_bytes);
        ensure!(
            status.is_none_or(|code: &[u8]| code == b"0"),
            "etcd returned an error: {trailers:?}"
        );
        Ok(received.split_off(5.min(received.len())))
    }
}
