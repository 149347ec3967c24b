//! The task of one stream, which moves bytes between its socket and the driver.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use thane_core::{StreamFailure, StreamId};
use thane_wire::paced::{self, Decoder};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::{Notify, OwnedSemaphorePermit, mpsc, oneshot};
use tokio::time::Instant;

use super::pacer::Pacer;
use crate::error::describe;
use crate::secure::Greeting;
use crate::sockets::{TcpStream, send_promptly};

/// The size of a stream's read buffer, and its size while the stream keeps filling it.
const CHUNK_BYTES: usize = 16 * 1024;
pub(super) const BULK_CHUNK_BYTES: usize = 64 * 1024;
/// Writes below this size are joined up to about this size. Copying them costs less than sending each.
const GATHERED_BYTES_MAX: usize = 8 * 1024;
/// Minimum time between two reports that a long write is still moving. It is shorter than any timeout
/// that such a report extends.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
/// How long a closed stream waits for the peer to close too, so that a reset does not overtake the
/// last bytes.
const LINGER: Duration = Duration::from_secs(1);
/// Maximum number of bytes that the peer may still send during that time.
const LINGER_BYTES_MAX: usize = 64 * 1024;

/// An event, and the stream on which it occurred.
#[derive(Debug)]
pub(crate) struct StreamEvent {
    pub(crate) stream: StreamId,
    pub(crate) what: What,
}

/// The kind of a stream event.
#[derive(Debug)]
pub(crate) enum What {
    Connected,
    /// Replaces `Connected` on a secure stream.
    Greeted(Box<Greeting>),
    /// A secure stream has reached a peer that does not speak TLS.
    NotTls,
    Data(Bytes),
    /// A long write is still moving.
    Progress,
    Ended,
    Failed(StreamFailure),
}

/// How the bytes of a stream travel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Framing {
    /// As they are, which every peer understands.
    Raw,
    /// In [frames](thane_wire::paced).
    Paced,
    /// Like `Paced`, except for the first write, which is the acceptor's hello.
    PacedAfterHello,
}

/// Bytes to write, with their share of the stream's queue.
pub(super) type Write = (Bytes, OwnedSemaphorePermit);

/// The resources of a stream's task.
pub(super) struct Ends {
    pub(super) stream: StreamId,
    pub(super) events: mpsc::Sender<StreamEvent>,
    pub(super) to_write: mpsc::UnboundedReceiver<Write>,
    /// The sender never sends: it is dropped when the core closes the stream.
    pub(super) closed: oneshot::Receiver<()>,
    pub(super) flush_max: Duration,
}

impl Ends {
    /// Sends an event to the driver. Returns false if the driver is gone.
    pub(super) async fn report(&self, what: What) -> bool {
        let stream = self.stream;
        self.events.send(StreamEvent { stream, what }).await.is_ok()
    }

    /// Runs a stream without TLS that this node has dialed.
    pub(super) async fn run_dialed(self, mut socket: TcpStream, framing: Framing) {
        send_promptly(&socket);
        if framing == Framing::Paced
            && let Err(error) = socket.write_all(&[paced::FIRST_BYTE]).await
        {
            self.report(broken(&error)).await;
            return;
        }
        let (reader, writer) = socket.into_split();
        self.run(reader, writer, framing).await;
    }

    /// Runs a stream without TLS that a peer has opened. The core writes nothing before the peer does.
    pub(super) async fn run_accepted(mut self, mut socket: TcpStream) {
        send_promptly(&socket);
        let framing = tokio::select! {
            biased;
            framing = read_framing(&mut socket) => framing,
            _ = &mut self.closed => return,
        };
        match framing {
            Ok(framing) => {
                let (reader, writer) = socket.into_split();
                self.run(reader, writer, framing).await;
            }
            Err(error) => _ = self.report(broken(&error)).await,
        }
    }

    /// Reads and writes until the core closes the stream or it breaks.
    pub(super) async fn run(
        self,
        mut reader: impl AsyncRead + Unpin,
        mut writer: impl AsyncWrite + Unpin,
        framing: Framing,
    ) {
        let Self {
            stream,
            events,
            to_write,
            closed,
            flush_max,
        } = self;
        let pump = Pump {
            stream,
            events,
            framing,
            pacer: Pacer::new(),
            progress: Notify::new(),
        };
        let too_late = async {
            _ = closed.await;
            while tokio::time::timeout(flush_max, pump.progress.notified())
                .await
                .is_ok()
            {}
        };
        let written = tokio::select! {
            biased;
            () = too_late => {
                tracing::debug!(target: "thane::driver", kind = "flush_timeout", ?stream, "timed out flushing a stream to a peer");
                return;
            }
            written = pump.run(&mut reader, &mut writer, to_write) => written,
        };
        match written {
            Ok(()) => linger(reader, writer).await,
            Err(error) => _ = pump.report(broken(&error)).await,
        }
    }
}

fn broken(error: &io::Error) -> What {
    What::Failed(StreamFailure::Other(describe(error)))
}

async fn read_framing(socket: &mut TcpStream) -> io::Result<Framing> {
    let mut first = [0];
    if socket.peek(&mut first).await? == 0 || first != [paced::FIRST_BYTE] {
        return Ok(Framing::Raw);
    }
    socket.read_exact(&mut first).await?;
    Ok(Framing::Paced)
}

/// Joins a small write and those that are waiting behind it, so that they share a packet. A large
/// write ends the series, and is left in `large`.
fn gather(
    first: Write,
    to_write: &mut mpsc::UnboundedReceiver<Write>,
    large: &mut Option<Write>,
) -> Write {
    if first.0.len() >= GATHERED_BYTES_MAX || to_write.is_empty() {
        return first;
    }
    let (bytes, mut permit) = first;
    let mut gathered = bytes.to_vec();
    while gathered.len() < GATHERED_BYTES_MAX
        && let Ok(next) = to_write.try_recv()
    {
        if next.0.len() >= GATHERED_BYTES_MAX {
            *large = Some(next);
            break;
        }
        gathered.extend_from_slice(&next.0);
        permit.merge(next.1);
    }
    (gathered.into(), permit)
}

/// The state that the two directions of a stream share.
struct Pump {
    stream: StreamId,
    events: mpsc::Sender<StreamEvent>,
    framing: Framing,
    pacer: Pacer,
    progress: Notify,
}

impl Pump {
    async fn report(&self, what: What) -> bool {
        let stream = self.stream;
        self.events.send(StreamEvent { stream, what }).await.is_ok()
    }

    /// Reports that a write is still moving, unless the last report is recent.
    async fn report_progress(&self, reported: &mut Instant) {
        if reported.elapsed() >= PROGRESS_INTERVAL {
            *reported = Instant::now();
            self.progress.notify_one();
            self.report(What::Progress).await;
        }
    }

    /// Copies bytes in both directions. Succeeds once the core has closed the stream and everything is
    /// written.
    async fn run(
        &self,
        reader: &mut (impl AsyncRead + Unpin),
        writer: &mut (impl AsyncWrite + Unpin),
        to_write: mpsc::UnboundedReceiver<Write>,
    ) -> io::Result<()> {
        // The result travels as the error, which ends the join. Unlike `select!`, a join is fair
        // without being random.
        let writing = async { Err::<Infallible, _>(self.write(writer, to_write).await) };
        let reading = async { self.read(reader).await.map_err(Err) };
        let Err(result) = tokio::try_join!(writing, reading);
        result
    }

    async fn write(
        &self,
        writer: &mut (impl AsyncWrite + Unpin),
        mut to_write: mpsc::UnboundedReceiver<Write>,
    ) -> io::Result<()> {
        if self.framing == Framing::Paced {
            return self.write_paced(writer, to_write).await;
        }
        while let Some((bytes, permit)) = to_write.recv().await {
            self.write_all(writer, &bytes[..]).await?;
            drop(permit);
            if self.framing == Framing::PacedAfterHello {
                return self.write_paced(writer, to_write).await;
            }
        }
        Ok(())
    }

    async fn write_paced(
        &self,
        writer: &mut (impl AsyncWrite + Unpin),
        mut to_write: mpsc::UnboundedReceiver<Write>,
    ) -> io::Result<()> {
        let mut large = None;
        loop {
            let write = tokio::select! {
                biased;
                Some(write) = async { large.take() } => Some(write),
                write = to_write.recv() => write,
                () = self.pacer.changed() => {
                    self.write_frames(writer, &[]).await?;
                    continue;
                }
            };
            let Some(write) = write else {
                break;
            };
            let (bytes, _permit) = gather(write, &mut to_write, &mut large);
            self.write_frames(writer, &bytes).await?;
        }
        // An acknowledgment that arrived at a closed socket would reset the connection.
        while self.pacer.is_waiting() {
            self.pacer.changed().await;
            self.progress.notify_one();
            self.write_frames(writer, &[]).await?;
        }
        Ok(())
    }

    /// Writes this data as the window allows, and any acknowledgments that are due.
    async fn write_frames(
        &self,
        writer: &mut (impl AsyncWrite + Unpin),
        mut unsent: &[u8],
    ) -> io::Result<()> {
        let mut reported = None;
        loop {
            let waiting = unsent.len();
            while let Some(header) = self.pacer.next_frame(unsent.len()) {
                let (data, rest) = unsent.split_at(header.length);
                let header = header.encode();
                self.write_all(writer, bytes::Buf::chain(&header[..], data))
                    .await?;
                unsent = rest;
            }
            if unsent.is_empty() {
                return Ok(());
            }
            // The reader reports no progress if a whole window is acknowledged at once.
            if unsent.len() < waiting {
                self.report_progress(reported.get_or_insert_with(Instant::now))
                    .await;
            }
            self.pacer.changed().await;
        }
    }

    async fn write_all(
        &self,
        writer: &mut (impl AsyncWrite + Unpin),
        mut unsent: impl bytes::Buf,
    ) -> io::Result<()> {
        let mut reported = None;
        loop {
            if unsent.has_remaining() && writer.write_buf(&mut unsent).await? == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            if !unsent.has_remaining() {
                // TLS holds back what the socket did not take.
                return writer.flush().await;
            }
            self.report_progress(reported.get_or_insert_with(Instant::now))
                .await;
        }
    }

    async fn read(&self, reader: &mut (impl AsyncRead + Unpin)) -> io::Result<()> {
        let mut buffer = BytesMut::new();
        let mut chunk_bytes = CHUNK_BYTES;
        let mut decoder = Decoder::default();
        let mut reported = Instant::now();
        loop {
            // Earlier chunks may still use the buffer, so reserving a whole chunk would allocate
            // for every small message.
            if buffer.capacity() < chunk_bytes / 4 {
                buffer.reserve(chunk_bytes);
            }
            let mut limited = (&mut *reader).take(chunk_bytes as u64);
            chunk_bytes = match limited.read_buf(&mut buffer).await {
                Ok(0) => break,
                Ok(CHUNK_BYTES..) => BULK_CHUNK_BYTES,
                Ok(_) => CHUNK_BYTES,
                // TLS has ended without `close_notify`. Messages are framed, so the core notices a
                // truncated one.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => break,
                Err(error) => return Err(error),
            };
            while buffer.has_remaining() {
                let data = if self.framing == Framing::Raw {
                    buffer.split().freeze()
                } else {
                    let received = decoder.read(&mut buffer);
                    self.pacer.receive(&received)?;
                    // The last chunk may consist of small messages that were sent long ago.
                    if received.acks > 0 && self.pacer.is_waiting() {
                        self.report_progress(&mut reported).await;
                    }
                    received.data
                };
                if !data.is_empty() && !self.report(What::Data(data)).await {
                    return Ok(());
                }
            }
        }
        self.pacer.peer_ended();
        self.report(What::Ended).await;
        Ok(())
    }
}

/// Closes this side, and waits briefly for the peer to close. Closing immediately with unread bytes
/// would reset the connection, and the peer might miss the last bytes.
async fn linger(mut reader: impl AsyncRead + Unpin, mut writer: impl AsyncWrite + Unpin) {
    let drain = async {
        if writer.shutdown().await.is_err() {
            // The peer has closed first.
            return;
        }
        let mut scratch = [0; 1024];
        let mut left = LINGER_BYTES_MAX;
        while let Ok(bytes @ 1..) = reader.read(&mut scratch).await {
            left = left.saturating_sub(bytes);
            if left == 0 {
                return;
            }
        }
    };
    // Either way the socket is closed now.
    _ = tokio::time::timeout(LINGER, drain).await;
}
