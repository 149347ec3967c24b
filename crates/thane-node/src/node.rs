//! The application's handle to a running node.
//!
//! A handle holds no protocol state. Each call is one message to the driver task and one response.
//! No call takes a lock that gossip needs.

mod admission;
mod broadcast;
#[cfg(feature = "layers")]
mod features;
mod join;
mod state;

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use thane_core::{Answer, CommandError, Input, Network, Node as Core, Outcome, Tags, Time};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

pub use self::broadcast::Coalesce;
pub use self::join::JoinReport;
pub(crate) use crate::driver::Inner;
use crate::driver::events::Events;
use crate::driver::{Command, Owner, Response, Stopped};
use crate::error::SetTagsError;

/// A handle to a running cluster member. Clones are cheap. When the last clone is dropped, the node
/// stops as in [`Node::abort`], and logs the data that no other member has taken.
///
/// Several nodes may run in one process; they share nothing.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let web = thane::Node::builder().name("web").bind("127.0.0.1:0").start().await?;
/// let db = thane::Node::builder().name("db").bind("127.0.0.1:0").tag("role", "db").start().await?;
/// let report = web.join([db.local_addr().to_string()]).await?;
/// assert_eq!(report.contacted, 1);
/// assert_eq!(web.member("db").await.expect("db has joined").tags()["role"], "db");
/// db.leave().await?;
/// db.shutdown().await;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Node {
    pub(crate) inner: Arc<Inner>,
    /// `None` in a [weak](Node::downgrade) handle.
    #[expect(dead_code, reason = "it acts by being dropped")]
    pub(crate) owner: Option<Arc<Owner>>,
}

impl Node {
    /// The node's name, which identifies it in the cluster.
    pub fn name(&self) -> &str {
        &self.inner.name
    }

    /// The address that the node listens on for both UDP and TCP. The IP may be a wildcard; the
    /// port is the actual port.
    pub fn local_addr(&self) -> SocketAddr {
        self.inner.addresses.borrow().local
    }

    /// The address that the node advertises. It can change while the node runs; see
    /// [`Builder::advertise`](crate::Builder::advertise).
    pub fn advertise_addr(&self) -> SocketAddr {
        self.inner.addresses.borrow().advertised
    }

    /// Waits until the node advertises an address other than `known`, and returns it. Returns
    /// `None` once the node has stopped.
    #[doc(hidden)]
    pub async fn advertise_addr_changed(&self, known: SocketAddr) -> Option<SocketAddr> {
        let mut addresses = self.inner.addresses.clone();
        addresses
            .wait_for(|now| now.advertised != known)
            .await
            .ok()
            .map(|now| now.advertised)
    }

    /// An address that the node listens on or advertises, but that this machine no longer has.
    pub fn lost_address(&self) -> Option<IpAddr> {
        self.inner.addresses.borrow().lost
    }

    /// The node's networks, with its address on each at startup; see [`crate::Builder::network`].
    pub fn networks(&self) -> &[Network] {
        &self.inner.networks
    }

    /// The current time on the node's clock, which starts with the node. The times in
    /// [`crate::Member::state_since`], [`crate::Evidence`] and [`crate::Cause`] use this clock.
    pub fn now(&self) -> Time {
        Time::from_start(self.inner.start.elapsed())
    }

    /// How long the latest write to the node's storage took, or has taken so far. It is zero after
    /// an idle minute.
    pub fn disk_write_time(&self) -> Duration {
        self.inner.disk_timer.latest()
    }

    /// Sends a command to a layer and returns its response. See
    /// [`Builder::layer`](crate::Builder::layer).
    ///
    /// If the future is dropped, the layer may or may not have received the command.
    ///
    /// # Errors
    /// [`CommandError::Layer`] with the layer's error message, [`CommandError::NoLayer`] or
    /// [`CommandError::Stopped`].
    pub async fn command_layer(
        &self,
        layer: u8,
        command: impl Into<Bytes>,
    ) -> Result<Bytes, CommandError> {
        let input = Input::Layer {
            layer,
            command: command.into(),
        };
        match self.submit(input).await.ok_or(CommandError::Stopped)? {
            Response::Answer(Answer::Layer(answer)) => answer,
            other => Err(other.unexpected()),
        }
    }

    /// Replaces and announces the node's tags.
    ///
    /// If the future is dropped, the change still takes effect.
    ///
    /// # Errors
    /// If the tags are too large (over 512 bytes encoded), or could not be broadcast in time.
    pub async fn set_tags(&self, tags: Tags) -> Result<(), SetTagsError> {
        let spread = self.carry_out(Input::SetTags(tags), |outcome| match outcome {
            Outcome::SetTags(spread) => Ok(spread),
            other => Err(other),
        });
        Ok(spread.await??)
    }

    /// Subscribes to future events. To get the current state as well, call [`Node::members`] after
    /// subscribing. To receive every event from the start, use
    /// [`Builder::start_with_events`](crate::Builder::start_with_events).
    pub fn events(&self) -> Events {
        self.inner.hub.subscribe()
    }

    /// Waits until the node has stopped, and returns the reason. Cancel-safe.
    pub async fn stopped(&self) -> Stopped {
        self.watch_stopped().await
    }

    /// Like [`Node::stopped`], but does not keep the node running.
    pub(crate) fn watch_stopped(&self) -> impl Future<Output = Stopped> + use<> {
        let mut stopped = self.inner.stopped.clone();
        async move {
            match stopped
                .wait_for(Option::is_some)
                .await
                .map(|stopped| stopped.clone())
            {
                Ok(Some(stopped)) => stopped,
                Ok(None) | Err(_) => {
                    Stopped::Failed("the tokio runtime that ran the node has shut down".to_owned())
                }
            }
        }
    }

    /// Returns a handle that does not keep the node running, for the state of handlers and background
    /// tasks. The same holds for its clones, and for the handles of its features. Their calls fail once
    /// the node has stopped.
    #[must_use]
    pub fn downgrade(&self) -> Self {
        Self {
            inner: Arc::clone(&self.inner),
            owner: None,
        }
    }

    /// Returns a handle, unless the last one has been dropped.
    pub(crate) fn upgrade(node: &Weak<Inner>) -> Option<Self> {
        let inner = node.upgrade()?;
        let owner = Some(inner.owner.upgrade()?);
        Some(Self { inner, owner })
    }

    /// Passes an input to the core, and waits for the result. `None` if the node has stopped.
    pub(crate) async fn submit(&self, input: Input) -> Option<Response> {
        self.ask(|reply| Command::Submit { input, reply }).await
    }

    /// Runs a long-running command in the core and waits for it to complete. `read` extracts the
    /// expected kind of outcome, and returns any other as an error.
    pub(crate) async fn carry_out<T>(
        &self,
        command: Input,
        read: impl FnOnce(Outcome) -> Result<T, Outcome>,
    ) -> Result<T, CommandError> {
        match self.submit(command).await.ok_or(CommandError::Stopped)? {
            Response::Done(outcome) => {
                read(outcome).map_err(|other| Response::Done(other).unexpected())
            }
            Response::Answer(Answer::Op(Err(refused))) => Err(refused),
            other => Err(other.unexpected()),
        }
    }

    /// Sends a command and waits for its response. Returns `None` if the node has stopped.
    pub(crate) async fn ask<T>(
        &self,
        command: impl FnOnce(oneshot::Sender<T>) -> Command,
    ) -> Option<T> {
        let (reply, answer) = oneshot::channel();
        self.inner.host.assign_task();
        self.inner.commands.send(command(reply)).await.ok()?;
        answer.await.ok()
    }

    /// The runtime that runs this node. Its tasks exchange messages with the node without waking
    /// another thread, and delay gossip if they block.
    #[doc(hidden)]
    pub fn runtime(&self) -> &Handle {
        &self.inner.runtime
    }

    /// The machine that this node runs on.
    #[doc(hidden)]
    pub fn host(&self) -> &crate::Host {
        self.inner.host.assign_task();
        &self.inner.host
    }

    /// Sleeps on the node's runtime, because the caller may have none. Returns `None` if that
    /// runtime has shut down.
    pub(crate) async fn pause_until(&self, moment: Instant) -> Option<()> {
        if Handle::try_current().is_ok_and(|handle| handle.id() == self.inner.runtime.id()) {
            sleep_until(moment).await;
            return Some(());
        }
        // Dropping the set aborts the task.
        let mut timer = JoinSet::new();
        timer.spawn_on(
            async move { sleep_until(moment).await },
            &self.inner.runtime,
        );
        timer.join_next().await?.ok()
    }

    /// Sends the driver a command constructed by a test.
    #[cfg(test)]
    pub(crate) async fn inject(&self, command: Command) {
        self.inner
            .commands
            .send(command)
            .await
            .unwrap_or_else(|_stopped| panic!("the node has stopped"));
    }

    /// Like [`Node::read`], but for a fact about one member. Returns the default value if there is
    /// no core to read.
    pub(crate) async fn read_member<T: Default + Send + 'static>(
        &self,
        name: &str,
        read: fn(&Core, &str) -> T,
    ) -> T {
        let name = name.to_owned();
        self.read(move |core| read(core, &name))
            .await
            .unwrap_or_default()
    }

    /// Reads from the core, or from its final state if the node has stopped. Returns `None` if
    /// neither is available.
    pub(crate) async fn read<T, F>(&self, read: F) -> Option<T>
    where
        T: Send + 'static,
        F: FnOnce(&Core) -> T + Clone + Send + 'static,
    {
        let remote = read.clone();
        let answer = self
            .ask(|reply| {
                // If the caller has given up, the result is dropped.
                Command::Read(Box::new(move |core| drop(reply.send(remote(core)))))
            })
            .await;
        if answer.is_some() {
            return answer;
        }
        self.stopped().await;
        self.inner.last.get().map(|last| read(&last.core))
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node")
            .field("name", &self.inner.name)
            .field("local_addr", &self.local_addr())
            .field("advertise_addr", &self.advertise_addr())
            .finish_non_exhaustive()
    }
}
