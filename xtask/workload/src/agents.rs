//! How clients reach the agents under test.

use crate::{
    history::Entrance,
    http::{self, Http},
    link::{self, Link},
    sockets::Written,
};
use anyhow::Result;
use std::{
    fmt::Debug,
    fs, io,
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};

pub type Dialing<'a> = Pin<Box<dyn Future<Output = io::Result<Box<dyn Stream>>> + Send + 'a>>;
/// Returns whether a whole request has arrived, and its agent has read some of it.
pub type Receipt = Box<dyn Fn() -> bool + Send + Sync>;

/// A cluster of numbered agents, which are processes or simulated.
pub trait Deployment: Debug + Send + Sync {
    /// Connects to a port of an agent, without passing through the agent's line.
    fn dial(&self, agent: usize, port: u16) -> Dialing<'_>;

    /// A token that permits everything.
    fn token(&self) -> &str;

    /// A number that identifies the agent's latest process.
    fn process(&self, agent: usize) -> Option<u32>;

    /// The address at which other programs reach the agent, if they can.
    fn ip(&self, agent: usize) -> Option<Ipv4Addr>;
}

/// A client's connection to an agent.
pub trait Stream: AsyncRead + AsyncWrite + Debug + Unpin + Send + Sync {
    /// Observes the request of this size that the client has just written to this process.
    fn receipt(&self, bytes: usize, process: u32) -> io::Result<Receipt>;
}

impl Stream for TcpStream {
    fn receipt(&self, bytes: usize, process: u32) -> io::Result<Receipt> {
        let written = Written {
            client: self.local_addr()?,
            agent: self.peer_addr()?,
            bytes,
        };
        Ok(Box::new(move || written.has_reached(process)))
    }
}

/// A stream of another kind, with the function that observes its requests.
#[derive(Debug)]
pub struct Observed<S> {
    stream: S,
    observe: fn(&S, usize) -> Receipt,
}

impl<S> Observed<S> {
    pub fn new(stream: S, observe: fn(&S, usize) -> Receipt) -> Self {
        Self { stream, observe }
    }
}

impl<S: AsyncRead + AsyncWrite + Debug + Unpin + Send + Sync> Stream for Observed<S> {
    fn receipt(&self, bytes: usize, _process: u32) -> io::Result<Receipt> {
        Ok((self.observe)(&self.stream, bytes))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Observed<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Observed<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// Opens a real connection.
pub async fn dial_tcp(address: SocketAddr) -> io::Result<Box<dyn Stream>> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(Box::new(stream))
}

/// One agent of a deployment.
#[derive(Debug, Clone)]
pub struct Agent {
    pub number: usize,
    deployment: Arc<dyn Deployment>,
}

impl Agent {
    pub fn new(deployment: &Arc<impl Deployment + 'static>, number: usize) -> Self {
        Self {
            number,
            deployment: Arc::clone(deployment) as _,
        }
    }

    /// The first agents of a deployment.
    pub fn all(deployment: &Arc<impl Deployment + 'static>, count: usize) -> Vec<Self> {
        (0..count)
            .map(|number| Self::new(deployment, number))
            .collect()
    }

    pub async fn dial(&self, entrance: Entrance) -> io::Result<Box<dyn Stream>> {
        let port = match entrance {
            Entrance::Consul => http::PORT,
            Entrance::Rpc => link::PORT,
        };
        self.deployment.dial(self.number, port).await
    }

    pub async fn http(&self) -> Result<Http> {
        self.http_with(self.token()).await
    }

    pub async fn http_with(&self, token: &str) -> Result<Http> {
        Http::over(self.dial(Entrance::Consul).await?, http::LOCAL_HOST, token).await
    }

    pub async fn link(&self) -> Result<Link> {
        Link::over(self.dial(Entrance::Rpc).await?, self.token()).await
    }

    pub fn token(&self) -> &str {
        self.deployment.token()
    }

    pub fn process(&self) -> Option<u32> {
        self.deployment.process(self.number)
    }

    pub fn ip(&self) -> Option<Ipv4Addr> {
        self.deployment.ip(self.number)
    }
}

/// Adds `site.toml` to a directory from `thane init`: the file for a member of a cell without voters.
pub fn write_site_file(files: &Path) -> io::Result<()> {
    let member = fs::read_to_string(files.join("member.toml"))?;
    let is_about_voters = |line: &str| line.starts_with("voters ") || line.starts_with("kv ");
    let lines: Vec<_> = member.lines().filter(|it| !is_about_voters(it)).collect();
    fs::write(files.join("site.toml"), lines.join("\n"))
}
