//! The DNS servers for other domains.

mod health;

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use domain::base::iana::{Rcode, Rtype};
use domain::base::{Header, Message, MessageBuilder};
use domain::rdata::{A, Aaaa};
use thane::sync::lock;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use self::health::{Health, QUERY_TIMEOUT};
use crate::Name;
use crate::query::Transport;

/// Maximum number of concurrent UDP queries for other domains. Additional queries fail immediately.
pub(crate) const FORWARDED_PACKETS_MAX: usize = 512;
/// The same for TCP. Each holds a client's connection, and the other half of those must stay free for
/// our own names.
const FORWARDED_STREAMS_MAX: usize = 128;
/// Maximum number of concurrent lookups of the host names in our own responses. Further responses
/// leave that to the client.
const HOST_LOOKUPS_MAX: usize = 128;
/// The UDP payload size that this server advertises in its own queries. Packets of this size are
/// never fragmented.
const PACKET_BYTES: u16 = 1232;
/// Maximum number of addresses to use for one host.
const ADDRESSES_MAX: usize = 16;

/// The recursors, in the configured order.
#[derive(Debug)]
pub(crate) struct Recursors {
    servers: Vec<Arc<Recursor>>,
    forwarded_packets: Semaphore,
    forwarded_streams: Semaphore,
    host_lookups: Semaphore,
}

#[derive(Debug)]
pub(crate) struct Recursor {
    pub(crate) addr: SocketAddr,
    pub(crate) health: Mutex<Health>,
}

impl Recursors {
    pub(crate) fn new(servers: &[SocketAddr]) -> Self {
        let servers = servers.iter().map(|&addr| {
            let health = Mutex::default();
            Arc::new(Recursor { addr, health })
        });
        Self {
            servers: servers.collect(),
            forwarded_packets: Semaphore::new(FORWARDED_PACKETS_MAX),
            forwarded_streams: Semaphore::new(FORWARDED_STREAMS_MAX),
            host_lookups: Semaphore::new(HOST_LOOKUPS_MAX),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.servers.is_empty()
    }

    pub(crate) fn servers(&self) -> &[Arc<Recursor>] {
        &self.servers
    }

    /// Returns the first successful response, otherwise the last failure, or `None` if no server
    /// responds. A response longer than `answer_bytes_max` is truncated and marked accordingly.
    pub(crate) async fn forward(
        &self,
        question: &[u8],
        transport: Transport,
        answer_bytes_max: usize,
    ) -> Option<Vec<u8>> {
        let places = match transport {
            Transport::Udp => &self.forwarded_packets,
            Transport::Tcp => &self.forwarded_streams,
        };
        let _permit = places.try_acquire().ok()?;
        let now = Instant::now();
        let is_silent = |server: &Arc<Recursor>| lock(&server.health).is_silent(now);
        // A head start only makes sense if another server may respond instead.
        let patience = if self.servers.iter().all(is_silent) {
            Patience::Full
        } else {
            Patience::HeadStart
        };
        self.ask(question, transport, answer_bytes_max, patience)
            .await
    }

    /// Tries the servers in turn. The result is as for [`Self::forward`].
    async fn ask(
        &self,
        question: &[u8],
        transport: Transport,
        answer_bytes_max: usize,
        patience: Patience,
    ) -> Option<Vec<u8>> {
        let mut failure = None;
        for server in &self.servers {
            let query = server.query(question, transport, answer_bytes_max, patience);
            let Some(answer) = query.await else {
                continue;
            };
            let rcode = Header::for_message_slice(&answer).rcode();
            if matches!(rcode, Rcode::NOERROR | Rcode::NXDOMAIN) {
                return Some(answer);
            }
            failure = Some(answer);
        }
        failure
    }

    /// Resolves a host to addresses of one type, or of both types for [`Rtype::ANY`].
    pub(crate) async fn addresses(&self, host: &Name, rtype: Rtype) -> Vec<IpAddr> {
        let mut ips = Vec::new();
        let Ok(_permit) = self.host_lookups.try_acquire() else {
            return ips;
        };
        for one in [Rtype::A, Rtype::AAAA]
            .into_iter()
            .filter(|family| [*family, Rtype::ANY].contains(&rtype))
        {
            let Some(question) = question(host, one) else {
                continue;
            };
            // The response is complete without these addresses, so it never waits long for a silent server.
            let ask = |transport, bytes| self.ask(&question, transport, bytes, Patience::HeadStart);
            let mut answer = ask(Transport::Udp, PACKET_BYTES.into()).await;
            if answer
                .as_deref()
                .is_some_and(|answer| Header::for_message_slice(answer).tc())
            {
                answer = ask(Transport::Tcp, usize::from(u16::MAX)).await;
            }
            ips.extend(answer.map_or_default(|answer| read(&answer)));
        }
        ips
    }
}

/// How long a query waits for a silent server.
#[derive(Debug, Clone, Copy)]
enum Patience {
    HeadStart,
    Full,
}

impl Recursor {
    async fn query(
        self: &Arc<Self>,
        question: &[u8],
        transport: Transport,
        answer_bytes_max: usize,
        patience: Patience,
    ) -> Option<Vec<u8>> {
        let sent = Instant::now();
        let limit = match (patience, transport) {
            (Patience::Full, _) => QUERY_TIMEOUT,
            (_, Transport::Udp) => lock(&self.health).take_head_start(sent),
            // The handshake takes another round trip.
            (_, Transport::Tcp) => QUERY_TIMEOUT.min(2 * lock(&self.health).take_head_start(sent)),
        };
        lock(&self.health).sent(sent);
        let addr = self.addr;
        let question = question.to_vec();
        let mut queried = Box::pin(async move {
            match transport {
                Transport::Udp => by_packet(addr, &question, answer_bytes_max).await,
                Transport::Tcp => by_stream(addr, &question).await,
            }
        });
        let error = match timeout(limit, &mut queried).await {
            Ok(Ok(answer)) => {
                lock(&self.health).responded(sent.elapsed());
                return Some(answer);
            }
            Ok(Err(error)) => error,
            Err(_elapsed) => {
                if limit < QUERY_TIMEOUT && lock(&self.health).take_listener(Instant::now()) {
                    tokio::spawn(Arc::clone(self).await_late_response(queried, sent));
                }
                io::ErrorKind::TimedOut.into()
            }
        };
        tracing::debug!(target: "agent.dns", "recursor {addr} did not respond: {error}");
        lock(&self.health).query_failed(sent, Instant::now());
        None
    }

    async fn await_late_response(
        self: Arc<Self>,
        queried: impl Future<Output = io::Result<Vec<u8>>>,
        sent: Instant,
    ) {
        let time_left = QUERY_TIMEOUT.saturating_sub(sent.elapsed());
        if let Ok(Ok(_response)) = timeout(time_left, queried).await {
            lock(&self.health).responded(sent.elapsed());
        }
    }
}

fn question(host: &Name, rtype: Rtype) -> Option<Vec<u8>> {
    let mut message = MessageBuilder::new_vec();
    message.header_mut().set_rd(true);
    let mut message = message.question();
    message.push((host, rtype)).ok()?;
    let mut message = message.additional();
    message
        .opt(|opt| {
            opt.set_udp_payload_size(PACKET_BYTES);
            Ok(())
        })
        .ok()?;
    Some(message.finish())
}

/// Extracts the addresses from a response about one host, ignoring any intermediate aliases.
fn read(answer: &[u8]) -> Vec<IpAddr> {
    let records = Message::from_slice(answer)
        .ok()
        .and_then(|message| message.answer().ok());
    let ips = records
        .into_iter()
        .flatten()
        .map_while(Result::ok)
        .filter_map(|record| {
            if let Ok(Some(record)) = record.to_record::<A>() {
                return Some(record.data().addr().into());
            }
            let record = record.to_record::<Aaaa>().ok().flatten()?;
            Some(record.data().addr().into())
        });
    ips.take(ADDRESSES_MAX).collect()
}

/// Queries over UDP, from an unpredictable port and with an unpredictable ID.
async fn by_packet(
    server: SocketAddr,
    question: &[u8],
    answer_bytes_max: usize,
) -> io::Result<Vec<u8>> {
    let any: IpAddr = if server.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    let mut sent = question.to_vec();
    let mut id = [0; 2];
    getrandom::fill(&mut id)
        .map_err(|_unavailable| io::Error::other("cannot generate a random query ID"))?;
    sent[..2].copy_from_slice(&id);
    socket.send(&sent).await?;
    let mut answer = vec![0; answer_bytes_max + 1];
    loop {
        let length = socket.recv(&mut answer).await?;
        if !is_answer(&answer[..length], &sent) {
            continue;
        }
        answer.truncate(length);
        answer[..2].copy_from_slice(&question[..2]);
        if length > answer_bytes_max {
            return truncated(&answer).ok_or_else(|| io::ErrorKind::InvalidData.into());
        }
        return Ok(answer);
    }
}

async fn by_stream(server: SocketAddr, question: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    write_message(&mut stream, question).await?;
    let answer = read_message(&mut stream, usize::from(u16::MAX)).await?;
    if is_answer(&answer, question) {
        Ok(answer)
    } else {
        Err(io::ErrorKind::InvalidData.into())
    }
}

fn is_answer(answer: &[u8], question: &[u8]) -> bool {
    match (Message::from_slice(answer), Message::from_slice(question)) {
        (Ok(answer), Ok(question)) => {
            // A server that cannot parse a question may omit it from the response.
            answer.is_answer(question)
                || answer.header_counts().qdcount() == 0
                    && answer.is_error()
                    && answer.header().qr()
                    && answer.header().id() == question.header().id()
        }
        _ => false,
    }
}

/// Returns only the header and question of a response, with the flag that makes clients retry over
/// TCP.
fn truncated(answer: &[u8]) -> Option<Vec<u8>> {
    let answer = Message::from_slice(answer).ok()?;
    let question = answer.sole_question().ok()?;
    let mut message = MessageBuilder::new_vec();
    *message.header_mut() = answer.header();
    message.header_mut().set_tc(true);
    let mut message = message.question();
    message.push(question).ok()?;
    Some(message.finish())
}

/// Reads a length-prefixed message.
pub(crate) async fn read_message(
    stream: &mut (impl AsyncRead + Unpin),
    bytes_max: usize,
) -> io::Result<Vec<u8>> {
    let length = stream.read_u16().await?.into();
    if length > bytes_max {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("a message has {length} bytes"),
        ));
    }
    let mut message = vec![0; length];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

/// Writes a length-prefixed message in a single write.
pub(crate) async fn write_message(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &[u8],
) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(|_too_long| io::ErrorKind::InvalidData)?;
    let mut bytes = Vec::with_capacity(2 + message.len());
    bytes.extend(length.to_be_bytes());
    bytes.extend(message);
    stream.write_all(&bytes).await
}
