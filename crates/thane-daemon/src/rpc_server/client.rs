//! The connection of one client.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use thane::Error;
use thane_http::AnySocket;
use thane_http::admission::{FREE_BYTES, Intake};
use thane_wire::DecodeError;
use thane_wire::rpc::{Request, RequestDecoder, RpcCommand as _, TakeLock};
use tracing::{debug, error, warn};

use super::Shared;
use super::commands::{Next, Session};
use super::halves::{self, ReadHalf};
use super::outbox::Outbox;
use super::seats::Seat;
use super::writer::{WRITE_TIMEOUT, Writer};
use crate::connection_limiter::Activity;

/// Maximum size of a request. The largest legitimate ones, a join with many addresses or a set of
/// tags, take a few kilobytes.
const REQUEST_BYTES_MAX: usize = (1 << 20) + (64 << 10);

/// The size of the read buffer.
const READ_BYTES: usize = 4096;

/// How long a lock request runs before a closed connection cancels it. This lets a client that has
/// only shut down its sending side still get a free lock.
const HANG_UP_GRACE: Duration = Duration::from_millis(250);

/// Serves a connection until either side closes it.
pub(super) async fn serve(
    mut socket: AnySocket,
    peer: SocketAddr,
    shared: Arc<Shared>,
    activity: &Activity,
    seat: Seat,
) {
    let client_name = socket.client_name();
    let (read_half, mut write_half) = halves::split(&mut socket);
    let outbox = Arc::new(Outbox::new(peer));
    let mut session = Session::new(shared, Arc::clone(&outbox), client_name, seat);
    let written = {
        let writer = Writer::new(&write_half, &outbox);
        let reading = async {
            read_requests(read_half, &mut session, &writer, activity).await;
            while session.has_writes() {
                session.finish_writes().await;
            }
            // Responses that are already in the outbox are still written.
            outbox.end();
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = reading => Ok(()),
            written = writer.run() => written,
        }
    };
    match written {
        // The client sees end-of-file after the last response.
        Ok(()) => {
            if let Err(reason) = write_half.shutdown().await {
                debug!(target: "agent.ipc", "Connection to client {peer} failed: {reason}");
            }
        }
        Err(reason) if reason.kind() == io::ErrorKind::TimedOut => {
            let seconds = WRITE_TIMEOUT.as_secs();
            warn!(target: "agent.ipc", "Client {peer} has read nothing for {seconds}s; closing its connection");
        }
        Err(reason) => debug!(target: "agent.ipc", "Failed to write to client {peer}: {reason}"),
    }
    outbox.abandon();
    session.end();
}

async fn read_requests(
    mut socket: ReadHalf<'_>,
    session: &mut Session,
    writer: &Writer<'_>,
    activity: &Activity,
) {
    let client = session.client();
    let mut decoder = RequestDecoder::new();
    let mut chunk = vec![0; READ_BYTES];
    let mut unfinished = Unfinished::default();
    loop {
        if unfinished.bytes > FREE_BYTES
            && unfinished.intake.is_none()
            && let Some(header) = decoder.pending_header()
        {
            unfinished.intake = session.begin_intake(&header.command);
        }
        let read = {
            let mut read = std::pin::pin!(unfinished.read(&mut socket, &mut chunk));
            loop {
                tokio::select! {
                    biased;
                    () = finish_writes(session, writer), if session.has_writes() => {}
                    read = &mut read => break read,
                }
            }
        };
        let bytes = match read {
            Ok(0) => return,
            Ok(bytes) => bytes,
            Err(reason) => {
                debug!(target: "agent.ipc", "Connection to client {client} failed: {reason}");
                return;
            }
        };
        decoder.push(&chunk[..bytes]);
        unfinished.bytes += bytes;
        loop {
            match next_step(&mut decoder, &mut unfinished, session, writer, &mut socket).await {
                Ok(Step::Handled) => {
                    activity.set();
                }
                Ok(Step::NeedsBytes) => break,
                Ok(Step::Closes) => return,
                Err(reason) => {
                    error!(
                        target: "agent.ipc",
                        "Failed to evaluate request: decode failed: {reason}; connection of client \
                         {client} closed"
                    );
                    return;
                }
            }
        }
        if unfinished.bytes > REQUEST_BYTES_MAX {
            warn!(
                target: "agent.ipc",
                "Client {client} sent a request of more than {REQUEST_BYTES_MAX} bytes; closing \
                 its connection"
            );
            return;
        }
    }
}

/// The request that is arriving.
#[derive(Default)]
struct Unfinished {
    bytes: usize,
    intake: Option<Box<Intake>>,
    /// A refused request is still read, because only its end shows where the next one starts.
    refusal: Option<Error>,
    /// Whether it may have stayed unread behind a request that had to wait.
    has_waited: bool,
}

impl Unfinished {
    async fn read(&mut self, socket: &mut ReadHalf<'_>, chunk: &mut [u8]) -> io::Result<usize> {
        if let (Some(intake), None) = (&mut self.intake, &self.refusal) {
            match intake.read(self.bytes, socket.read(chunk)).await {
                Ok(read) => return read,
                Err(refusal) => self.refusal = Some(refusal),
            }
        }
        socket.read(chunk).await
    }
}

async fn finish_writes(session: &mut Session, writer: &Writer<'_>) {
    session.finish_writes().await;
    writer.flush();
}

/// Waits until the client has taken the responses. Its writes continue meanwhile, because the
/// agent's later writes may be waiting for them.
async fn deliver_responses(session: &mut Session, writer: &Writer<'_>) {
    writer.flush();
    let mut written = std::pin::pin!(session.responses_written());
    loop {
        tokio::select! {
            biased;
            () = &mut written => return,
            () = finish_writes(session, writer), if session.has_writes() => {}
        }
    }
}

enum Step {
    Handled,
    NeedsBytes,
    Closes,
}

/// Handles the next request, if it has arrived. Responses are flushed when no more requests are
/// buffered, or when a request blocks, so that a pipelining client gets its responses in few
/// writes.
async fn next_step(
    decoder: &mut RequestDecoder,
    unfinished: &mut Unfinished,
    session: &mut Session,
    writer: &Writer<'_>,
    socket: &mut ReadHalf<'_>,
) -> Result<Step, DecodeError> {
    let Some((seq, request)) = decoder.next_request()? else {
        // Reject a client that skipped the handshake without waiting for the request's body.
        return Ok(match decoder.pending_header() {
            Some(header) if session.turns_away(&header.command) => {
                session.refuse_without_handshake(header.seq, &header.command);
                Step::Closes
            }
            _ => {
                deliver_responses(session, writer).await;
                Step::NeedsBytes
            }
        });
    };
    let Unfinished {
        bytes,
        mut intake,
        refusal,
        mut has_waited,
    } = std::mem::take(unfinished);
    let command = request.command();
    let step = if session.seat.ends_after(&command) {
        Step::Closes
    } else {
        Step::Handled
    };
    let no_room = session
        .seat
        .refusal(&command)
        .inspect(|_| crate::drop_counters::RPC_CLIENTS.count());
    if let Some(refusal) = refusal.or(no_room) {
        session.refuse_in_order(seq, &request, &refusal).await;
        return Ok(step);
    }
    if let Some(intake) = &mut intake {
        intake.complete(bytes);
    }
    let ticket = session.ticket(&request, intake.as_deref_mut());
    if ticket.is_some() && std::mem::take(&mut has_waited) {
        // The client may have given up meanwhile, and sent a newer write on another connection.
        if writer.has_client_gone() {
            return Ok(Step::Closes);
        }
    }
    while session.is_held_back(&request) {
        writer.flush();
        session.finish_writes_before(ticket.as_ref()).await;
        has_waited = true;
    }
    if matches!(request, Request::Handshake { .. }) {
        session.use_options(decoder);
    }
    // A client that has exited must leave the queue. Otherwise it would get the lock, and hold it
    // until its lease expires.
    let waits_for_lock = command.name() == TakeLock::NAME;
    let next = {
        let handled = session.handle(seq, request, intake, ticket);
        tokio::pin!(handled);
        tokio::select! {
            biased;
            next = &mut handled => next,
            () = std::future::ready(()) => {
                writer.flush();
                has_waited = true;
                tokio::select! {
                    next = handled => next,
                    () = hang_up(socket), if waits_for_lock => Next::Close,
                }
            }
        }
    };
    if next == Next::Close {
        return Ok(Step::Closes);
    }
    unfinished.has_waited = has_waited;
    if session.is_filling() {
        deliver_responses(session, writer).await;
    }
    Ok(step)
}

/// Completes when the client has closed the connection without sending another request.
async fn hang_up(socket: &mut ReadHalf<'_>) {
    tokio::time::sleep(HANG_UP_GRACE).await;
    if socket.has_data().await {
        std::future::pending::<()>().await;
    }
}
