//! A client for the agent's RPC.

use crate::{
    PATIENCE, TOKEN,
    agents::{Stream, dial_tcp},
    retry,
    voters::{VOTERS, leader_among},
};
use anyhow::{Result, bail, ensure};
use std::{net::Ipv4Addr, time::Duration};
use thane_wire::rpc::{
    Command, CreateTopic, Incoming, Message, OrderStatus, OrderVoter, Publish, ReadTopic, Request,
    Response, ResponseBody, ResponseDecoder, RpcCommand, TopicPart, VERSION,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::timeout,
};

pub const PORT: u16 = 7373;
/// The topic that all clients publish to.
pub const TOPIC: &str = "ledger";

/// An async connection to an agent's RPC, so that many can run concurrently.
#[derive(Debug)]
pub struct Link {
    pub stream: Box<dyn Stream>,
    pub decoder: ResponseDecoder,
    seq: u64,
    buffer: Vec<u8>,
}

impl Link {
    /// Connects to an agent of the lab.
    pub async fn to(ip: Ipv4Addr) -> Result<Self> {
        let stream = timeout(PATIENCE, dial_tcp((ip, PORT).into())).await??;
        Self::over(stream, TOKEN).await
    }

    /// Completes the handshake on a new connection, and authenticates.
    pub async fn over(stream: Box<dyn Stream>, token: &str) -> Result<Self> {
        let mut link = Self {
            stream,
            decoder: ResponseDecoder::new(),
            seq: 0,
            buffer: vec![0; 64 << 10],
        };
        link.ask(&Request::Handshake { version: VERSION }).await?;
        link.ask(&Request::Auth {
            key: token.to_owned(),
        })
        .await?;
        Ok(link)
    }

    /// Connects to an agent that may not be listening yet.
    pub async fn wait_for(ip: Ipv4Addr) -> Result<Self> {
        retry(|| Self::to(ip)).await
    }

    pub async fn ask(&mut self, request: &Request) -> Result<Response> {
        self.seq += 1;
        let mut bytes = Vec::new();
        request.encode(self.seq, &mut bytes);
        self.decoder.expect(self.seq, request.command());
        self.stream.write_all(&bytes).await?;
        let response = self.response().await?;
        ensure!(response.error.is_empty(), "{}", response.error);
        Ok(response)
    }

    /// Sends a command that only Thane agents support.
    pub async fn call<C: RpcCommand>(&mut self, request: &C) -> Result<C::Answer> {
        self.send(request).await?;
        let response = self.response().await?;
        ensure!(response.error.is_empty(), "{}", response.error);
        match response.body {
            Some(ResponseBody::Thane(body)) => Ok(C::decode_answer(&body)?),
            _ => Ok(C::decode_answer(&[])?),
        }
    }

    /// Like [`Self::call`], but does not wait for the response. Returns the request's size in bytes.
    pub async fn send<C: RpcCommand>(&mut self, request: &C) -> Result<usize> {
        self.seq += 1;
        let mut bytes = Vec::new();
        request.encode(self.seq, &mut bytes);
        self.decoder.expect(self.seq, Command::Thane(C::NAME));
        self.stream.write_all(&bytes).await?;
        Ok(bytes.len())
    }

    /// Reads the agent's next response, which may be an error.
    pub async fn response(&mut self) -> Result<Response> {
        loop {
            if let Incoming::Response(response) = self.next().await? {
                return Ok(response);
            }
        }
    }

    /// Reads the agent's next message.
    pub async fn next(&mut self) -> Result<Incoming> {
        loop {
            if let Some(incoming) = self.decoder.next_incoming()? {
                return Ok(incoming);
            }
            let count = self.stream.read(&mut self.buffer).await?;
            ensure!(count > 0, "the agent closed the connection");
            self.decoder.push(&self.buffer[..count]);
        }
    }

    /// Publishes messages, and returns the sequence number of the first.
    pub async fn publish(&mut self, messages: Vec<Vec<u8>>) -> Result<u64> {
        self.publish_to(TOPIC, messages).await
    }

    pub async fn publish_to(&mut self, topic: &str, messages: Vec<Vec<u8>>) -> Result<u64> {
        let publish = Publish {
            topic: topic.to_owned(),
            messages,
            key: Vec::new(),
        };
        match self.ask(&Request::from(publish)).await?.body {
            Some(ResponseBody::Published(published)) => Ok(published.first),
            other => bail!("unexpected response to a publish: {other:?}"),
        }
    }

    pub async fn read(
        &mut self,
        from: &str,
        wait: Duration,
        catches_up: bool,
    ) -> Result<TopicPart> {
        self.read_from(TOPIC, from, wait, catches_up).await
    }

    async fn read_from(
        &mut self,
        topic: &str,
        from: &str,
        wait: Duration,
        catches_up: bool,
    ) -> Result<TopicPart> {
        let wait_ns = wait.as_nanos() as u64;
        let topic = topic.to_owned();
        let from = from.to_owned();
        let read = ReadTopic {
            topic,
            from,
            wait_ns,
            catches_up,
            ..ReadTopic::default()
        };
        match self.ask(&Request::from(read)).await?.body {
            Some(ResponseBody::TopicPart(part)) => Ok(part),
            other => bail!("unexpected response to a read: {other:?}"),
        }
    }

    /// Reads all messages that the agent currently retains.
    pub async fn read_all(&mut self) -> Result<Vec<Message>> {
        self.read_all_of(TOPIC).await
    }

    pub async fn read_all_of(&mut self, topic: &str) -> Result<Vec<Message>> {
        let mut all = Vec::new();
        let mut from = "oldest".to_owned();
        loop {
            let part = self
                .read_from(topic, &from, Duration::ZERO, all.is_empty())
                .await?;
            if part.messages.is_empty() {
                return Ok(all);
            }
            from = part.cursor;
            all.extend(part.messages);
        }
    }

    pub async fn voters(&mut self) -> Result<Vec<OrderVoter>> {
        match self.ask(&Request::from(OrderStatus)).await?.body {
            Some(ResponseBody::OrderVoters(voters)) => Ok(voters),
            other => bail!("unexpected response to a request for the voters' status: {other:?}"),
        }
    }

    /// Waits until all voters are active and have caught up, and returns the leader's index.
    pub async fn leader(&mut self) -> Result<usize> {
        let begun = tokio::time::Instant::now();
        loop {
            let voters = self.voters().await.unwrap_or_default();
            if let Some(leader) = leader_among(&voters, &(0..VOTERS).collect::<Vec<_>>()) {
                return Ok(leader);
            }
            ensure!(
                begun.elapsed() < 2 * PATIENCE,
                "the voters did not form a cluster: {voters:?}"
            );
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

/// Creates the topic, and waits until the voters accept messages and this agent knows the topic.
pub async fn create(link: &mut Link, settings: &[(&str, &str)]) -> Result<()> {
    let settings = [("order", "total")].iter().chain(settings);
    let settings = settings
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
        .collect();
    link.ask(&Request::from(CreateTopic {
        name: TOPIC.to_owned(),
        settings,
    }))
    .await?;
    link.leader().await?;
    Ok(())
}
