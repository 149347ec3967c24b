//! The writes of one connection that wait for the voters, so that a client that does not wait for
//! each response gets them committed in one batch.
//!
//! Only writes to the same destination are in flight together, because different destinations may
//! belong to different Raft groups. Every other request waits until the pipeline is empty. Requests
//! therefore take effect, and are answered, in the order in which they were sent.

use std::collections::VecDeque;

use futures_util::FutureExt as _;
use thane::Error;
use thane_http::admission::Intake;
use thane_http::{Drain, InFlight};
use thane_wire::rpc::{Request, ResponseHeader, RpcCommand, ThaneRequest};

use crate::operations::{Caller, Outcome, Pipelined, Start, Started};

/// Maximum number of writes in flight, and their maximum size. At either limit, the connection is
/// not read.
const WRITES_MAX: usize = 1024;
const BYTES_MAX: usize = 4 << 20;
/// Enough space for a typical response.
const RESPONSE_BYTES: usize = 192;

/// The topic that a request publishes to.
pub(super) fn topic_of(request: &Request) -> Option<&str> {
    match request {
        Request::Thane(ThaneRequest::Publish(publish)) => Some(&publish.topic),
        _ => None,
    }
}

pub(super) struct Pipeline {
    drain: Drain,
    writes: VecDeque<Write>,
    bytes: usize,
    /// The topic of the writes, or `None` for the consistent keys.
    topic: Option<String>,
    /// Whether the last write runs only when it is awaited, so that a later write would overtake
    /// it.
    is_blocked: bool,
    /// Whether every write had its place among the writes to the voters when it started.
    is_ordered: bool,
}

struct Write {
    seq: u64,
    bytes: usize,
    response: Outcome<Vec<u8>>,
    _in_flight: Option<InFlight>,
    _intake: Option<Box<Intake>>,
}

impl Pipeline {
    pub(super) fn new(drain: Drain) -> Self {
        Self {
            drain,
            writes: VecDeque::new(),
            bytes: 0,
            topic: None,
            is_blocked: false,
            is_ordered: true,
        }
    }

    /// The topic of the last write, if it had one.
    pub(super) fn topic(&self) -> Option<&str> {
        self.topic.as_deref()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    pub(super) const fn is_ordered(&self) -> bool {
        self.is_ordered
    }

    /// Whether this request may start before the writes in flight have finished.
    pub(super) fn admits(&self, request: &Request) -> bool {
        let topic = match request {
            Request::Thane(ThaneRequest::Publish(publish)) => Some(&publish.topic),
            Request::Thane(ThaneRequest::WriteConsistentKeys(_)) => None,
            _ => return false,
        };
        topic == self.topic.as_ref()
            && !self.is_blocked
            && self.writes.len() < WRITES_MAX
            && self.bytes < BYTES_MAX
    }

    /// Starts a write. The pipeline must be empty, or [admit](Self::admits) it.
    pub(super) async fn start<C>(
        &mut self,
        caller: &mut Caller,
        seq: u64,
        request: C,
        intake: Option<Box<Intake>>,
    ) where
        C: RpcCommand<Answer: Send> + Pipelined<Output = C::Answer> + 'static,
    {
        if self.is_empty() {
            self.topic = request.topic().map(str::to_owned);
            self.is_ordered = true;
        }
        self.is_ordered &= caller.has_place();
        let bytes = request.bytes();
        let (in_flight, started) = match self.drain.admit() {
            Ok(in_flight) => (Some(in_flight), caller.call(Start(request)).await),
            Err(stopping) => (None, Err(stopping)),
        };
        let Started { outcome, is_queued } =
            started.unwrap_or_else(|error| Started::deferred(std::future::ready(Err(error))));
        let response = Box::pin(async move {
            let answer = outcome.await?;
            let mut response = Vec::with_capacity(RESPONSE_BYTES);
            ResponseHeader {
                seq,
                error: String::new(),
            }
            .encode(&mut response);
            C::encode_answer(&answer, &mut response);
            Ok(response)
        });
        self.writes.push_back(Write {
            seq,
            bytes,
            response,
            _in_flight: in_flight,
            _intake: intake,
        });
        self.bytes += bytes;
        self.is_blocked = !is_queued;
    }

    /// Waits for the oldest write, and returns its sequence number and response. Cancel-safe.
    pub(super) async fn next(&mut self) -> Option<(u64, Result<Vec<u8>, Error>)> {
        let response = self.writes.front_mut()?.response.as_mut().await;
        let Write { seq, bytes, .. } = self.writes.pop_front()?;
        self.bytes -= bytes;
        Some((seq, response))
    }

    /// Like [`Self::next`], but returns `None` instead of waiting.
    pub(super) fn try_next(&mut self) -> Option<(u64, Result<Vec<u8>, Error>)> {
        self.next().now_or_never()?
    }
}
