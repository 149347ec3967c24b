//! An RPC client for both Thane and Serf agents. To keep its overhead low, it uses blocking I/O and
//! decodes only as much of a response as it needs.

use crate::herd::Herd;
use anyhow::{Context as _, Result, bail, ensure};
use std::{
    io::{ErrorKind, Read as _, Write as _},
    net::{Ipv4Addr, Shutdown, SocketAddr, TcpStream},
    sync::mpsc::{self, Receiver, Sender},
    thread,
    time::{Duration, Instant},
};
use thane_wire::rpc::{
    Incoming, Record, Request, Response, ResponseDecoder, VERSION, ValueDecoder,
};

const PORT: u16 = 7373;
/// Maximum time for an agent to respond.
const PATIENCE: Duration = Duration::from_secs(30);
/// The size of socket reads.
const BUFFER_BYTES: usize = 256 << 10;

/// A connection to an agent, after the handshake.
#[derive(Debug)]
pub(super) struct Link {
    stream: TcpStream,
    decoder: ResponseDecoder,
    seq: u64,
}

/// A stream record, with its source agent and arrival time.
#[derive(Debug)]
pub(super) struct Arrival {
    pub(super) agent: usize,
    pub(super) at: Instant,
    pub(super) record: Record,
}

impl Link {
    /// Connects to a running agent, and authenticates if the herd requires that.
    pub(super) fn to(herd: &Herd, agent: usize) -> Result<Self> {
        let ip = herd.place().rpc(agent);
        let mut link =
            Self::open(ip).with_context(|| format!("no agent responds to RPC on {ip}:{PORT}"))?;
        if let Some(token) = herd.token() {
            let key = token.to_owned();
            link.ask(&Request::Auth { key })?;
        }
        Ok(link)
    }

    /// Connects to an agent that may not be listening yet.
    pub(super) fn open(ip: Ipv4Addr) -> Result<Self> {
        let stream = TcpStream::connect(SocketAddr::from((ip, PORT)))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        let mut link = Self {
            stream,
            decoder: ResponseDecoder::new(),
            seq: 0,
        };
        link.ask(&Request::Handshake { version: VERSION })?;
        Ok(link)
    }

    /// Sends a request and waits for its response, discarding any records that arrive first.
    pub(super) fn ask(&mut self, request: &Request) -> Result<Response> {
        let seq = self.send(request)?;
        loop {
            match self.next()? {
                Some(Incoming::Response(response)) if response.seq == seq => {
                    ensure!(
                        response.error.is_empty(),
                        "the agent returned an error: {}",
                        response.error
                    );
                    return Ok(response);
                }
                Some(_other) => {}
                None => bail!("the agent closed the connection"),
            }
        }
    }

    /// Sends a request, and returns its sequence number.
    pub(super) fn send(&mut self, request: &Request) -> Result<u64> {
        self.seq += 1;
        let mut bytes = Vec::new();
        request.encode(self.seq, &mut bytes);
        self.decoder.expect(self.seq, request.command());
        self.stream
            .write_all(&bytes)
            .context("cannot send a request")?;
        Ok(self.seq)
    }

    /// The next record of any stream, or `None` if the agent is gone.
    pub(super) fn next_record(&mut self) -> Result<Option<Record>> {
        loop {
            match self.next()? {
                Some(Incoming::Record { record, .. }) => return Ok(Some(record)),
                Some(_other) => {}
                None => return Ok(None),
            }
        }
    }

    fn next(&mut self) -> Result<Option<Incoming>> {
        loop {
            if let Some(incoming) = self.decoder.next_incoming()? {
                return Ok(Some(incoming));
            }
            let mut buffer = [0; 4096];
            match self.stream.read(&mut buffer) {
                Ok(0) => return Ok(None),
                Ok(count) => self.decoder.push(&buffer[..count]),
                // The agent was killed.
                Err(error) if error.kind() == ErrorKind::ConnectionReset => return Ok(None),
                Err(error) => return Err(error).context("the agent did not respond"),
            }
        }
    }

    /// Sends `members` requests back to back for `span`, and returns the responses per second.
    pub(super) fn members_a_second(&mut self, span: Duration) -> Result<f64> {
        let mut request = Vec::new();
        let mut answers = ValueDecoder::new();
        let mut buffer = vec![0; BUFFER_BYTES];
        let started = Instant::now();
        let mut calls = 0;
        while started.elapsed() < span {
            self.seq += 1;
            request.clear();
            Request::Members.encode(self.seq, &mut request);
            self.stream.write_all(&request)?;
            // A header and a body.
            let mut values = 0;
            while values < 2 {
                let count = self
                    .stream
                    .read(&mut buffer)
                    .context("the agent did not respond")?;
                ensure!(count > 0, "the agent closed the connection");
                answers.push(&buffer[..count]);
                while answers.next_value()?.is_some() {
                    values += 1;
                }
            }
            calls += 1;
        }
        Ok(f64::from(calls) / started.elapsed().as_secs_f64())
    }
}

/// Receives the events of many agents until it is dropped, with one thread per agent.
#[derive(Debug)]
pub(super) struct Ears {
    told: Receiver<Arrival>,
    teller: Sender<Arrival>,
    streams: Vec<TcpStream>,
}

impl Ears {
    /// Subscribes to the events that match `filter` on every agent of a herd.
    pub(super) fn of(herd: &Herd, filter: &str) -> Result<Self> {
        let (teller, told) = mpsc::channel();
        let mut ears = Self {
            told,
            teller,
            streams: Vec::new(),
        };
        for agent in 0..herd.len() {
            ears.listen(herd, agent, filter)?;
        }
        Ok(ears)
    }

    /// Subscribes to one more agent.
    pub(super) fn listen(&mut self, herd: &Herd, agent: usize, filter: &str) -> Result<()> {
        let mut link = Link::to(herd, agent)?;
        link.ask(&Request::Stream {
            filter: filter.to_owned(),
            immediate: false,
        })?;
        link.stream.set_read_timeout(None)?;
        self.streams.push(link.stream.try_clone()?);
        let teller = self.teller.clone();
        thread::spawn(move || {
            while let Ok(Some(record)) = link.next_record() {
                if teller
                    .send(Arrival {
                        agent,
                        at: Instant::now(),
                        record,
                    })
                    .is_err()
                {
                    return;
                }
            }
        });
        Ok(())
    }

    /// Returns the next record, or `None` if none arrives before the deadline.
    pub(super) fn next(&self, deadline: Instant) -> Option<Arrival> {
        self.told
            .recv_timeout(deadline.saturating_duration_since(Instant::now()))
            .ok()
    }
}

impl Drop for Ears {
    fn drop(&mut self) {
        for stream in &self.streams {
            // This fails if the agent has already exited.
            stream.shutdown(Shutdown::Both).ok();
        }
    }
}
