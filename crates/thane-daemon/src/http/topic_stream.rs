//! A connection that carries one topic's messages in both directions, as
//! [frames](crate::topic_frames).
//!
//! Each topic has a separate connection, so TCP provides the backpressure, and a blocked topic
//! delays no other. The first error ends the stream, so a publisher's messages never have a hole.

mod placement;

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::request::Parts;
use bytes::{Bytes, BytesMut};
use futures_util::FutureExt as _;
use thane::access::{Level, Principal};
use thane::topics::Ticket;
use thane::topics::batches::{Batch, Batches};
use thane::{CommandError, Error, ErrorKind};
use thane_http::Upgraded;
use thane_http::admission::{Class, Intake};
use thane_http::openapi::schema::string;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::sync::{Mutex, OwnedSemaphorePermit};
use tokio::time::{Instant, sleep, sleep_until, timeout};

pub(super) use self::placement::Seats;
use self::placement::Streak;
use super::Context;
use super::request::Request;
use super::response::Reply;
use super::routes::Routes;
use crate::operations::Caller;
use crate::operations::topics::streaming::{CheckAccess, PublishBatch, Subscribe};
use crate::operations::topics::why_moved;
use crate::topic_frames::{self as frames, Kind};

/// The name and version of the protocol in the `Upgrade` header.
const PROTOCOL: &str = "thane-topic/1";
/// Minimum free space for a read.
const READ_BYTES: usize = 64 << 10;
/// A batch takes no further frames once it has this size, in either direction.
const BATCH_BYTES: usize = 512 << 10;
/// Maximum time that the agent is silent.
const PING_INTERVAL: Duration = Duration::from_secs(15);
/// Maximum time that a client is silent, unless it only waits for messages.
const IDLE_MAX: Duration = Duration::from_secs(120);
/// Maximum time that a client reads nothing. A slow subscriber first works through megabytes in
/// the sockets' buffers.
const WRITE_STALL_MAX: Duration = Duration::from_secs(300);
/// Maximum time that a batch waits for a busy topic.
const BUSY_MAX: Duration = Duration::from_secs(60);
/// The time between attempts meanwhile, so that waiting batches add little to the overload.
const BUSY_PAUSE: Duration = Duration::from_millis(100);
/// Maximum time for a client to receive the final error.
const LINGER_MAX: Duration = Duration::from_secs(2);

pub(super) fn route(api: &mut Routes) {
    api.get(
        "/topics/{name}/stream",
        "Publish and subscribe over a binary stream",
        open,
    )
    .rpc("read-payloads")
    .details("Requires `Connection: Upgrade` and `Upgrade: thane-topic/1`.")
    .query(
        "from",
        string(),
        "Subscribes at `oldest`, `now` or a cursor. Without it, the stream only publishes.",
    )
    .query(
        "key",
        string(),
        "With `shard=key`, the key of all published messages.",
    )
    .status(101, "The connection now carries frames.")
    .errors("not-found overloaded");
}

async fn open(
    State(context): State<Context>,
    mut caller: Caller,
    Path(name): Path<String>,
    head: Parts,
    request: Request,
) -> Reply {
    let principal = caller.principal()?;
    let topic = &*name;
    let from = request.optional("from");
    let level = from.map_or(Level::Write, |_| Level::Read);
    let mut subscription = None;
    match from {
        Some(from) => subscription = Some(caller.call(Subscribe { topic, from }).await?),
        None => caller.call(CheckAccess { topic, level }).await?,
    }
    let seats = context.topic_stream_seats.clone();
    let node = context.backend.node_runtime();
    let streak = Arc::new(Streak::default());
    let stream = Stream {
        streak: Arc::clone(&streak),
        _permit: context.topic_streams.admit(topic)?,
        context,
        principal,
        topic: name,
        key: request.optional("key").map(|key| key.to_owned().into()),
        level,
        publishing: Mutex::new(()),
    };
    let response = thane_http::upgrade(&head, PROTOCOL, |connection| {
        let serving = Box::pin(stream.serve(connection, subscription));
        Box::pin(seats.run(serving, streak, node))
    });
    Ok(response.ok_or_else(|| {
        Error::invalid(format!(
            "This route requires HTTP/1.1 with 'Connection: Upgrade' and 'Upgrade: {PROTOCOL}'; a \
             proxy may have removed them."
        ))
    })?)
}

/// The reason why a stream ends.
#[derive(Debug, thiserror::Error)]
enum End {
    #[error(transparent)]
    Disconnected(#[from] io::Error),
    #[error(transparent)]
    Failed(#[from] Error),
}

type Ended = Result<Infallible, End>;
type Reader = ReadHalf<Box<dyn Upgraded>>;

struct Stream {
    context: Context,
    /// The client at the time of its request.
    principal: Principal,
    topic: String,
    key: Option<Bytes>,
    /// The access that keeps the stream open: `Read` if it subscribes.
    level: Level,
    /// Held from the start of a publish until its acknowledgment.
    publishing: Mutex<()>,
    streak: Arc<Streak>,
    _permit: OwnedSemaphorePermit,
}

impl Stream {
    async fn serve(self, connection: Box<dyn Upgraded>, subscription: Option<(Batch, Batches)>) {
        let (mut reader, socket) = tokio::io::split(connection);
        let writer = Mutex::new(Writer {
            socket,
            output: BytesMut::new(),
            ping_at: Instant::now(),
        });
        let ended = async {
            let ended = tokio::select! {
                // No message may be sent under the old rules once they have changed.
                biased;
                ended = self.watch_access() => ended,
                () = self.context.backend.stopping() => Err(End::Failed(CommandError::Stopped.into())),
                ended = ping(&writer) => ended,
                ended = self.deliver(subscription, &writer) => ended,
            };
            // An error promises that unacknowledged messages were not published.
            if matches!(ended, Err(End::Failed(_))) {
                drop(self.publishing.lock().await);
            }
            ended
        };
        let Err(End::Failed(error)) = (tokio::select! {
            biased;
            ended = ended => ended,
            ended = self.receive(&mut reader, &writer) => ended,
        }) else {
            return;
        };
        self.context.topic_streams.report(&self.topic, &error);
        _ = timeout(LINGER_MAX, writer.into_inner().fail(&error, reader)).await;
    }

    fn caller(&self) -> Caller {
        Caller::new(&self.context.backend, self.principal.clone())
    }

    async fn watch_access(&self) -> Ended {
        let mut principal = self.principal.clone();
        loop {
            principal.changed().await;
            principal.refresh()?;
            self.caller()
                .call(CheckAccess {
                    topic: &self.topic,
                    level: self.level,
                })
                .await?;
        }
    }

    /// Publishes the client's messages. Nothing is read during a publish, so whatever arrives in
    /// the meantime becomes the next batch.
    async fn receive(&self, reader: &mut Reader, writer: &Mutex<Writer>) -> Ended {
        let mut caller = self.caller();
        let mut input = BytesMut::new();
        let mut published = 0;
        let client = self.principal.describe();
        loop {
            let mut intake = self.context.backend.admission().begin(
                Class::Topic,
                &self.topic,
                client.clone(),
                None,
            );
            intake.wait_up_to(BUSY_MAX);
            let (size, batch) = loop {
                let size = input.len();
                match frames::take_batch(&mut input)? {
                    batch if batch.is_empty() => self.read(reader, &mut input, &mut intake).await?,
                    batch => break (size, batch),
                }
            };
            intake.complete(size);
            self.streak.count(size);
            if size > 2 * READ_BYTES {
                // A stream that is idle, or waits for admission, must not keep a large buffer.
                input = BytesMut::from(&input[..]);
            }

            let _publishing = self.publishing.lock().await;
            let _in_flight = self.context.backend.drain().admit()?;
            self.publish(&mut caller, &batch, intake.ticket()).await?;
            drop(intake);
            let count = batch.len() as u64;
            published += count;
            self.context
                .topic_streams
                .published
                .fetch_add(count, Ordering::Relaxed);
            let mut writer = writer.lock().await;
            frames::put(&mut writer.output, Kind::Ack, &u64::to_be_bytes(published));
            writer.flush().await?;
        }
    }

    /// Waits for input, and then takes what has already arrived. The buffer grows with the bytes
    /// that arrive, never with the length that a frame claims.
    async fn read(
        &self,
        reader: &mut Reader,
        input: &mut BytesMut,
        intake: &mut Intake,
    ) -> Result<(), End> {
        input.reserve(READ_BYTES);
        let Ok(read) = intake
            .read(input.len(), timeout(IDLE_MAX, reader.read_buf(input)))
            .await?
        else {
            if self.level == Level::Read && input.is_empty() {
                return Ok(());
            }
            return Err(Error::unavailable(format!(
                "the client has sent nothing for {IDLE_MAX:?}"
            ))
            .into());
        };
        if read? == 0 {
            return Err(End::Disconnected(io::ErrorKind::UnexpectedEof.into()));
        }
        intake.read(input.len(), std::future::ready(())).await?;
        if input.len() >= READ_BYTES {
            input.reserve(BATCH_BYTES.saturating_sub(input.len()));
        }
        // The next call detects an error or the end again.
        while input.len() < BATCH_BYTES
            && matches!(reader.read_buf(input).now_or_never(), Some(Ok(1..)))
        {}
        Ok(())
    }

    async fn publish(
        &self,
        caller: &mut Caller,
        payloads: &[Bytes],
        ticket: Option<&Ticket>,
    ) -> Result<(), Error> {
        let start = Instant::now();
        loop {
            let publish = PublishBatch {
                topic: &self.topic,
                key: self.key.clone(),
                payloads,
            };
            caller.set_ticket(ticket.cloned());
            match caller.call(publish).await {
                Err(error)
                    if error.kind() == ErrorKind::Overloaded && start.elapsed() < BUSY_MAX =>
                {
                    sleep(BUSY_PAUSE).await;
                    // At the end of the line, it would wait for writes that need its space.
                    ticket.inspect(|ticket| ticket.revive());
                }
                result => return result,
            }
        }
    }

    async fn deliver(
        &self,
        subscription: Option<(Batch, Batches)>,
        writer: &Mutex<Writer>,
    ) -> Ended {
        let Some((mut batch, mut batches)) = subscription else {
            return std::future::pending().await;
        };
        loop {
            let count = batch.runs.iter().map(|run| run.rest.len() as u64 + 1).sum();
            self.context
                .topic_streams
                .delivered
                .fetch_add(count, Ordering::Relaxed);
            let bytes = writer.lock().await.send(batch).await?;
            self.streak.count(bytes);
            // The access is checked whenever this task is woken, and a fast topic never lets it wait.
            if !batches.is_empty() {
                tokio::task::yield_now().await;
            }
            let next = batches.recv().await.unwrap_or(Err(CommandError::Stopped));
            batch = next.map_err(Error::from)?;
        }
    }
}

/// The first ping shows the client that frames pass through its proxies.
async fn ping(writer: &Mutex<Writer>) -> Ended {
    loop {
        let mut writer = writer.lock().await;
        if writer.ping_at <= Instant::now() {
            frames::put(&mut writer.output, Kind::Ping, &[]);
            writer.flush().await?;
            // An idle stream does not keep the buffer of its last burst.
            writer.output = BytesMut::new();
        }
        let next = writer.ping_at;
        drop(writer);
        sleep_until(next).await;
    }
}

struct Writer {
    socket: WriteHalf<Box<dyn Upgraded>>,
    /// Unsent bytes. They end at the end of a frame, even after a canceled write.
    output: BytesMut,
    ping_at: Instant,
}

impl Writer {
    /// Returns the number of bytes sent.
    async fn send(&mut self, batch: Batch) -> Result<usize, End> {
        let mut bytes = 0;
        let mut cursor = batch.start;
        if let Some(moved) = batch.moved {
            frames::put(&mut self.output, Kind::Note, why_moved(moved).as_bytes());
        }
        let position = batch.runs.is_empty().then(|| cursor.to_string());
        for run in batch.runs {
            // With many publishers, the cursors can be far larger than the messages.
            if self.output.len() >= BATCH_BYTES {
                frames::put(&mut self.output, Kind::BatchEnd, &[]);
                bytes += self.output.len();
                self.flush().await?;
                tokio::task::yield_now().await;
            }
            frames::put_run(&mut self.output, &run, &mut cursor);
        }
        frames::put(
            &mut self.output,
            Kind::BatchEnd,
            position.unwrap_or_default().as_bytes(),
        );
        bytes += self.output.len();
        self.flush().await?;
        Ok(bytes)
    }

    async fn flush(&mut self) -> Result<(), End> {
        while !self.output.is_empty() {
            if unless_stalled(self.socket.write_buf(&mut self.output)).await? == 0 {
                return Err(End::Disconnected(io::ErrorKind::WriteZero.into()));
            }
        }
        self.ping_at = Instant::now() + PING_INTERVAL;
        unless_stalled(self.socket.flush()).await
    }

    async fn fail(mut self, error: &Error, mut reader: Reader) -> Result<(), End> {
        frames::put_error(&mut self.output, error);
        self.flush().await?;
        self.socket.shutdown().await?;
        // Closing a socket with unread input resets it, and the client could lose the error.
        tokio::io::copy(&mut reader, &mut tokio::io::sink()).await?;
        Ok(())
    }
}

async fn unless_stalled<T>(write: impl Future<Output = io::Result<T>>) -> Result<T, End> {
    let written = timeout(WRITE_STALL_MAX, write).await.map_err(|_elapsed| {
        Error::unavailable(format!(
            "the client has read nothing for {WRITE_STALL_MAX:?}"
        ))
    })?;
    Ok(written?)
}
