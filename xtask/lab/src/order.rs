//! Cluster setup shared by the benchmark and the chaos test of total order.

pub(crate) mod bench;
pub(crate) mod chaos;
mod etcd;
pub(crate) mod http;
mod load;
mod pipe;

use crate::herd::{Extra, Place, name};
use anyhow::{Context as _, Result, bail, ensure};
use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use thane_wire::rpc::{
    Command, Incoming, Message, OrderVoter, Publish, ReadTopic, Request, Response, ResponseBody,
    ResponseDecoder, RpcCommand, TopicPart, VERSION,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

/// The topic that all clients publish to.
const TOPIC: &str = "ledger";
/// The number of voters. They are the first agents of a herd.
const VOTERS: usize = 3;
/// Maximum time for an agent to respond.
const PATIENCE: Duration = Duration::from_secs(30);
const PORT: u16 = 7373;
/// The API token of all agents. An agent requires one to serve HTTP on an address other than
/// loopback.
pub(crate) const TOKEN: &str = "lab";
/// The configuration file that contains the token.
const CONFIG: &str = "agent.json";

/// The voters' extra configuration and data directories, which are removed when this is dropped.
#[derive(Debug)]
struct Folders(PathBuf);

impl Folders {
    fn make(of: &str) -> Result<Self> {
        let target = std::path::absolute(crate::process::target_folder())?;
        Self::at(target.join(format!("order-{of}-{}", std::process::id())))
    }

    fn at(folder: PathBuf) -> Result<Self> {
        fs::create_dir_all(&folder)
            .with_context(|| format!("cannot create {}", folder.display()))?;
        fs::write(
            folder.join(CONFIG),
            serde_json::json!({"rpc_auth": TOKEN}).to_string(),
        )?;
        Ok(Self(folder))
    }

    fn of(&self, agent: usize) -> PathBuf {
        self.0.join(name(agent))
    }

    /// The flags that make the first agents of a herd voters, and give the first `disks` agents a
    /// data directory.
    fn flags(&self, place: Place, disks: usize) -> Extra {
        let folders: Vec<_> = (0..disks).map(|agent| self.of(agent)).collect();
        let voters: Vec<_> = (0..VOTERS).map(name).collect();
        let config = self.0.join(CONFIG);
        Arc::new(move |agent| {
            let mut flags = vec![
                format!("-config-file={}", config.display()),
                format!("-order-voters={}", voters.join(",")),
                format!("-rpc-addr={}:{PORT}", place.ip(agent)),
                "-log-level=info".to_owned(),
            ];
            flags.extend(
                folders
                    .get(agent)
                    .map(|folder| format!("-data-dir={}", folder.display())),
            );
            flags
        })
    }

    /// Like [`Self::flags`], but each agent also serves the consistent keys through Consul's API.
    fn flags_with_http(&self, place: Place, disks: usize) -> Extra {
        let flags = self.flags(place, disks);
        Arc::new(move |agent| {
            let address = format!("-http-addr={}:{}", place.ip(agent), http::PORT);
            [flags(agent), vec![address, "-http-kv=order".to_owned()]].concat()
        })
    }
}

impl Drop for Folders {
    fn drop(&mut self) {
        // Leftovers in the target directory are harmless.
        fs::remove_dir_all(&self.0).ok();
    }
}

/// An async connection to an agent's RPC, so that many can run concurrently.
#[derive(Debug)]
struct Link {
    stream: TcpStream,
    decoder: ResponseDecoder,
    seq: u64,
    buffer: Vec<u8>,
}

impl Link {
    async fn to(ip: Ipv4Addr) -> Result<Self> {
        let stream: TcpStream =
            timeout(PATIENCE, TcpStream::connect(SocketAddr::from((ip, PORT)))).await??;
        stream.set_nodelay(true)?;
        let mut link: Self = Self {
            stream,
            decoder: ResponseDecoder::new(),
            seq: 0,
            buffer: vec![0; 64 << 10],
        };
        link.ask(&Request::Handshake { version: VERSION }).await?;
        link.ask(&Request::Auth {
            key: TOKEN.to_owned(),
        })
        .await?;
        Ok(link)
    }

    /// Connects to an agent that may not be listening yet.
    async fn wait_for(ip: Ipv4Addr) -> Result<Self> {
        retry(|| Self::to(ip)).await
    }

    async fn ask(&mut self, request: &Request) -> Result<Response> {
        self.seq += 1;
        let mut bytes: Vec<u8> = Vec::new();
        request.encode(self.seq, &mut bytes);
        self.decoder.expect(self.seq, request.command());
        self.stream.write_all(&bytes).await?;
        let response = self.response().await?;
        ensure!(response.error.is_empty(), "{}", response.error);
        Ok(response)
    }

    /// Sends a command that only Thane agents support.
    async fn call<C: RpcCommand>(&mut self, request: &C) -> Result<C::Answer> {
        self.send(request).await?;
        let response = self.response().await?;
        ensure!(response.error.is_empty(), "{}", response.error);
        match response.body {
            Some(ResponseBody::Thane(body)) => Ok(C::decode_answer(&body)?),
            _ => Ok(C::decode_answer(&[])?),
        }
    }

    /// Like [`Self::call`], but does not wait for the response. Returns the request's size in bytes.
    async fn send<C: RpcCommand>(&mut self, request: &C) -> Result<usize> {
        self.seq += 1;
        let mut bytes = Vec::new();
        request.encode(self.seq, &mut bytes);
        self.decoder.expect(self.seq, Command::Thane(C::NAME));
        self.stream.write_all(&bytes).await?;
        Ok(bytes.len())
    }

    /// Reads the agent's next response, which may be an error.
    async fn response(&mut self) -> Result<Response> {
        loop {
            if let Incoming::Response(response) = self.next().await? {
                return Ok(response);
            }
        }
    }

    /// Reads the agent's next message.
    async fn next(&mut self) -> Result<Incoming> {
        loop {
            if let Some(incoming) = self.decoder.next_incoming()? {
                return Ok(incoming);
            }
            let count: usize = self.stream.read(&mut self.buffer).await?;
            ensure!(count > 0, "the agent closed the connection");
            self.decoder.push(&self.buffer[..count]);
        }
    }

    /// Publishes messages, and returns the sequence number of the first.
    async fn publish(&mut self, messages: Vec<Vec<u8>>) -> Result<u64> {
        let publish: Publish = Publish {
            topic: TOPIC.to_owned(),
            messages,
            key: Vec::new(),
        };
        match self.ask(&Request::Publish(publish)).await?.body {
            Some(ResponseBody::Published(published)) => Ok(published.first),
            other => bail!("unexpected response to a publish: {other:?}"),
        }
    }

    async fn read(&mut self, from: &str, wait: Duration, catches_up: bool) -> Result<TopicPart> {
        let wait_ns: u64 = wait.as_nanos() as u64;
        let topic = TOPIC.to_owned();
        let from = from.to_owned();
        let read = ReadTopic {
            topic,
            from,
            wait_ns,
            catches_up,
            ..ReadTopic::default()
        };
        match self.ask(&Request::ReadTopic(read)).await?.body {
            Some(ResponseBody::TopicPart(part)) => Ok(part),
            other => bail!("unexpected response to a read: {other:?}"),
        }
    }

    /// Reads all messages that the agent currently retains.
    async fn read_all(&mut self) -> Result<Vec<Message>> {
        let mut all: Vec<Message> = Vec::new();
        let mut from: String = "oldest".to_owned();
        loop {
            let part: TopicPart = self.read(&from, Duration::ZERO, all.is_empty()).await?;
            if part.messages.is_empty() {
                return Ok(all);
            }
            from = part.cursor;
            all.extend(part.messages);
        }
    }

    async fn voters(&mut self) -> Result<Vec<OrderVoter>> {
        match self.ask(&Request::OrderStatus).await?.body {
            Some(ResponseBody::OrderVoters(voters)) => Ok(voters),
            other => bail!("unexpected response to a request for the voters' status: {other:?}"),
        }
    }

    /// Waits until all voters are active and have caught up, and returns the leader's index.
    async fn leader(&mut self) -> Result<usize> {
        let begun = tokio::time::Instant::now();
        loop {
            let voters: Vec<OrderVoter> = self.voters().await.unwrap_or_default();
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

/// The leader, if exactly these agents are voters and all of them have caught up.
fn leader_among(status: &[OrderVoter], agents: &[usize]) -> Option<usize> {
    let state = |agent: usize| {
        let voter = status
            .iter()
            .find(|voter| voter.member == name(agent) && (0..=2).contains(&voter.behind));
        voter.map(|voter| voter.state.as_str())
    };
    let followers = agents
        .iter()
        .filter(|agent| state(**agent) == Some("follows"))
        .count();
    let leader = agents
        .iter()
        .copied()
        .find(|agent| state(*agent) == Some("leads"));
    leader.filter(|_| status.len() == agents.len() && followers + 1 == agents.len())
}

/// Repeats an attempt until it succeeds. Returns the last error after a minute.
async fn retry<T, F: Future<Output = Result<T>>>(attempt: impl Fn() -> F) -> Result<T> {
    let deadline = tokio::time::Instant::now() + 2 * PATIENCE;
    loop {
        match timeout(2 * PATIENCE, attempt()).await? {
            Err(_) if tokio::time::Instant::now() < deadline => {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            result => return result,
        }
    }
}

/// Creates the topic, and waits until the voters accept messages and this agent knows the topic.
async fn create(link: &mut Link, settings: &[(&str, &str)]) -> Result<()> {
    let settings = [("order", "total")].iter().chain(settings);
    let settings = settings
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
        .collect();
    link.ask(&Request::CreateTopic {
        name: TOPIC.to_owned(),
        settings,
    })
    .await?;
    link.leader().await?;
    Ok(())
}

/// Creates a runtime for many concurrent clients.
pub(crate) fn runtime() -> Result<tokio::runtime::Runtime> {
    Ok(tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?)
}

/// Returns the binary to run: the release build, unless a different binary was given.
pub(crate) fn program(given: &str) -> Result<PathBuf> {
    if given.is_empty() {
        return crate::swarm::build_release();
    }
    let found: PathBuf =
        crate::process::find(given).with_context(|| format!("cannot find the binary `{given}`"))?;
    Ok(Path::new(&found).canonicalize()?)
}
