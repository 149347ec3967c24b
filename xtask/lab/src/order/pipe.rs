//! An RPC connection that many clients share, with any number of requests in flight.

use super::Link;
use anyhow::{Context as _, Result, ensure};
use std::{
    collections::BTreeMap,
    net::Ipv4Addr,
    sync::atomic::{AtomicU64, Ordering},
};
use thane_wire::rpc::{Command, Incoming, Request, Response, ResponseBody, RpcCommand};
use tokio::{
    io::AsyncWriteExt as _,
    sync::{mpsc, oneshot},
};

/// The next sequence number. It starts above the numbers of a connection's handshake.
static SEQ: AtomicU64 = AtomicU64::new(16);

struct Call {
    seq: u64,
    command: Command,
    bytes: Vec<u8>,
    respond: oneshot::Sender<Response>,
}

/// Clones use the same connection.
#[derive(Debug, Clone)]
pub(super) struct Pipe(mpsc::UnboundedSender<Call>);

impl Pipe {
    pub(super) async fn to(ip: Ipv4Addr) -> Result<Self> {
        let (calls, queued) = mpsc::unbounded_channel();
        // If the connection breaks, its callers report that.
        tokio::spawn(exchange(Link::to(ip).await?, queued));
        Ok(Self(calls))
    }

    pub(super) async fn ask(&self, request: &Request) -> Result<Response> {
        self.send(request.command(), |seq, bytes| request.encode(seq, bytes))
            .await
    }

    /// Sends a command that only Thane agents support.
    pub(super) async fn call<C: RpcCommand>(&self, request: &C) -> Result<C::Answer> {
        match self
            .send(Command::Thane(C::NAME), |seq, bytes| {
                request.encode(seq, bytes);
            })
            .await?
            .body
        {
            Some(ResponseBody::Thane(body)) => Ok(C::decode_answer(&body)?),
            _ => Ok(C::decode_answer(&[])?),
        }
    }

    async fn send(
        &self,
        command: Command,
        encode: impl FnOnce(u64, &mut Vec<u8>),
    ) -> Result<Response> {
        let seq = SEQ.fetch_add(1, Ordering::Relaxed);
        let mut bytes = Vec::new();
        encode(seq, &mut bytes);
        let (respond, response) = oneshot::channel();
        _ = self.0.send(Call {
            seq,
            command,
            bytes,
            respond,
        });
        let response = response
            .await
            .context("the connection to the agent broke")?;
        ensure!(response.error.is_empty(), "{}", response.error);
        Ok(response)
    }
}

async fn exchange(mut link: Link, mut queued: mpsc::UnboundedReceiver<Call>) -> Result<()> {
    let mut in_flight = BTreeMap::new();
    let mut calls = Vec::new();
    loop {
        tokio::select! {
            count = queued.recv_many(&mut calls, 1024) => {
                if count == 0 {
                    return Ok(());
                }
                let mut requests = Vec::new();
                for Call { seq, command, bytes, respond } in calls.drain(..) {
                    link.decoder.expect(seq, command);
                    in_flight.insert(seq, respond);
                    requests.extend(bytes);
                }
                link.stream.write_all(&requests).await?;
            }
            incoming = link.next() => {
                if let Incoming::Response(response) = incoming? {
                    _ = in_flight.remove(&response.seq).context("a response has no request")?.send(response);
                }
            }
        }
    }
}
