//! Calls: a member's application asks that of another one something, over the port and with the encryption of the node.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use std::time::Duration;
//!
//! /// The same on all members.
//! const ECHO: u8 = 40;
//! let start = async |name: &str| thane::Node::builder().name(name).bind("127.0.0.1:0").topics(true).start().await;
//! let (web, db) = (start("web").await?, start("db").await?);
//! let mut questions = db.answer_calls(ECHO);
//! tokio::spawn(async move {
//!     while let Some(call) = questions.next().await {
//!         let body = call.body.clone();
//!         call.answer(body);
//!     }
//! });
//! web.join(db.local_addr()).await?;
//! let answer = web.call("db", ECHO, "hello", Duration::from_secs(5)).await?;
//! assert_eq!(answer, "hello");
//! # Ok(())
//! # }
//! ```
//!
//! Members with [`Builder::topics`](crate::Builder::topics) have them.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
pub use thane_core::calls::{BODY_BYTES_MAX, WAITING_MAX};
use thane_core::calls::{Command, Reconnect, Status, Told};
use thane_core::{Answer, CommandError, Input};
use thiserror::Error;
use tokio::sync::{mpsc, oneshot};

use crate::driver;
use crate::node::{Inner, Node};

/// Calls that wait for a service. Whoever calls then is told that it is busy.
pub const QUEUE_MAX: usize = 256;

/// The service for changes to the catalog that one agent forwards to another.
pub const CATALOG_SERVICE: u8 = 9;
/// The number that earlier releases use instead of [`CATALOG_SERVICE`]. It belongs to the last Raft group.
pub const FORMER_CATALOG_SERVICE: u8 = 8;

/// Bytes that are told of what another member gives as its reason.
const REASON_BYTES_MAX: usize = 512;

/// Why a call has no answer.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum CallError {
    /// It was not sent: nobody of this name is there who takes calls, or too many calls wait.
    #[error("{0}")]
    NotSent(String),
    /// The other member takes no more at the moment.
    #[error("{0} has too much to do at the moment")]
    Busy(String),
    /// The other member has no such service, or not yet.
    #[error("{0} does not answer such calls")]
    NoService(String),
    /// The connection ended, or no answer came in time. The question may have arrived.
    #[error("{0} did not answer")]
    NoAnswer(String),
}

impl CallError {
    /// Whether the other member's service has not got the question, and never will.
    pub fn is_certain(&self) -> bool {
        !matches!(self, Self::NoAnswer(_))
    }
}

impl From<CallError> for crate::Error {
    fn from(error: CallError) -> Self {
        let message = error.to_string();
        match error {
            CallError::NotSent(_) => Self::unreachable(message),
            CallError::Busy(_) => Self::overloaded(message),
            CallError::NoService(_) => Self::unavailable(message),
            CallError::NoAnswer(_) => Self::in_doubt(message),
        }
    }
}

/// A question of another member.
#[derive(Debug)]
pub struct Call {
    /// The member that asks, as it says. For Thane's own services, up to 31, it has proven it, unless its version cannot.
    pub by: String,
    /// The question.
    pub body: Bytes,
    back: Option<Back>,
}

/// The way of an answer.
enum Back {
    Member {
        node: Weak<Inner>,
        stream: u64,
        id: u64,
    },
    /// A member may ask itself.
    Own(oneshot::Sender<(Status, Bytes)>),
}

impl fmt::Debug for Back {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Back")
    }
}

impl Call {
    /// Answers it. A call that is dropped without an answer tells the caller that this member is busy.
    pub fn answer(mut self, body: impl Into<Bytes>) {
        self.end(Status::Answered, body.into());
    }

    fn end(&mut self, status: Status, body: Bytes) {
        match self.back.take() {
            Some(Back::Own(reply)) => drop(reply.send((status, body))),
            Some(Back::Member { node, stream, id }) => {
                let Some(node) = node.upgrade() else { return };
                let input = Input::Call(Command::Answer { stream, id, status, body });
                let (reply, _nobody_waits) = oneshot::channel();
                let command = driver::Command::Tell { input, reply };
                if let Err(mpsc::error::TrySendError::Full(command)) = node.commands.try_send(command) {
                    let commands = node.commands.clone();
                    node.runtime.spawn(async move { drop(commands.send(command).await) });
                }
            }
            None => {}
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.end(Status::Busy, Bytes::new());
    }
}

/// The questions to one service of this member.
#[derive(Debug)]
pub struct Questions(mpsc::Receiver<Call>);

impl Questions {
    /// The next one; `None` when the node has stopped, or somebody else answers this service by now. Cancel-safe.
    pub async fn next(&mut self) -> Option<Call> {
        self.0.recv().await
    }
}

/// Who waits for what.
#[derive(Debug, Default)]
pub(crate) struct Desk(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    next: u64,
    waiting: BTreeMap<u64, oneshot::Sender<(Status, Bytes)>>,
    services: BTreeMap<u8, mpsc::Sender<Call>>,
}

impl Desk {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes what the core has told.
    pub(crate) fn told(&self, what: &Bytes, node: &Weak<Inner>) {
        match Told::decode(what) {
            Ok(Told::Ended { id, status, body }) => {
                let waiting: Option<oneshot::Sender<(Status, Bytes)>> = self.state().waiting.remove(&id);
                // Whoever has given up does not hear it.
                waiting.map(|reply| reply.send((status, body)));
            }
            Ok(Told::Called { stream, id, service, by, body }) => {
                let back: Back = Back::Member { node: Weak::clone(node), stream, id };
                self.ask_service(service, Call { by, body, back: Some(back) });
            }
            Err(error) => {
                tracing::error!(target: "thane::driver", kind = "call_unread", %error, "a call cannot be read: a bug in thane, please report it");
            }
        }
    }

    /// The node has stopped: nobody gets an answer or a question any more.
    pub(crate) fn end(&self) {
        let mut state: MutexGuard<'_, State> = self.state();
        state.waiting.clear();
        state.services.clear();
    }

    fn ask_service(&self, service: u8, call: Call) {
        let service = self.state().services.get(&addressee(service, &call.body)).cloned();
        let refused: Result<(), (Status, Call)> = match service {
            None => Err((Status::NoService, call)),
            Some(service) => service.try_send(call).map_err(|refused| match refused {
                mpsc::error::TrySendError::Full(call) => (Status::Busy, call),
                mpsc::error::TrySendError::Closed(call) => (Status::NoService, call),
            }),
        };
        if let Err((status, mut call)) = refused {
            call.end(status, Bytes::new());
        }
    }
}

/// The service that a call is meant for. A catalog change is an action byte followed by a JSON object. No Raft request starts that way:
/// those with the same first byte continue with a msgpack string or array.
fn addressee(service: u8, body: &[u8]) -> u8 {
    match (service, body) {
        (FORMER_CATALOG_SERVICE, [1 | 2, b'{' | b' ' | b'\t' | b'\r' | b'\n', ..]) => CATALOG_SERVICE,
        _ => service,
    }
}

impl Node {
    /// Asks the service of this number at a member, and waits for its answer. Calls of one service to one member arrive in their order.
    ///
    /// Numbers from 32 on are for applications.
    ///
    /// # Errors
    /// When there is no answer: the error says whether the question may have arrived.
    pub async fn call(
        &self,
        member: &str,
        service: u8,
        question: impl Into<Bytes>,
        patience: Duration,
    ) -> Result<Bytes, CallError> {
        self.call_on(service, member, service, question.into(), patience).await
    }

    /// As [`Node::call`], over a second connection: for long questions, so that short ones do not wait behind them. Those of [`Node::call`] may overtake it.
    ///
    /// # Errors
    /// As [`Node::call`].
    pub async fn call_apart(
        &self,
        member: &str,
        service: u8,
        question: impl Into<Bytes>,
        patience: Duration,
    ) -> Result<Bytes, CallError> {
        self.call_on(!service, member, service, question.into(), patience).await
    }

    async fn call_on(
        &self,
        line: u8,
        member: &str,
        service: u8,
        body: Bytes,
        patience: Duration,
    ) -> Result<Bytes, CallError> {
        if body.len() > BODY_BYTES_MAX {
            return Err(CallError::NotSent(format!(
                "a question of {} bytes is too long; {BODY_BYTES_MAX} are the most",
                body.len()
            )));
        }
        let (reply, answer) = oneshot::channel();
        let waits: Waits<'_> = if member == self.name() {
            let by: String = member.to_owned();
            self.inner.calls.ask_service(service, Call { by, body, back: Some(Back::Own(reply)) });
            Waits { desk: &self.inner.calls, id: 0 }
        } else {
            let waits: Waits<'_> = self.inner.calls.wait(reply);
            let call = Command::Call { member: member.to_owned(), line, service, id: waits.id, body };
            let sent = match self.tell(Input::Call(call)).await {
                Some(driver::Told::Answer(Answer::Call(sent))) => sent,
                Some(other) => Err(other.unexpected()),
                None => Err(CommandError::Stopped),
            };
            match sent {
                Ok(()) => waits,
                Err(error) => return Err(CallError::NotSent(error.to_string())),
            }
        };
        let answered: Option<(Status, Bytes)> = self.within(patience, answer).await.and_then(Result::ok);
        drop(waits);
        let member: String = member.to_owned();
        match answered {
            Some((Status::Answered, body)) => Ok(body),
            Some((Status::Busy, _)) => Err(CallError::Busy(member)),
            // It says why it does not take the call.
            Some((Status::NoService, why)) if !why.is_empty() => Err(CallError::NotSent(
                String::from_utf8_lossy(&why[..why.len().min(REASON_BYTES_MAX)]).into(),
            )),
            Some((Status::NoService, _)) => Err(CallError::NoService(member)),
            Some((Status::Unreached, _)) => Err(CallError::NotSent(format!("{member} cannot be reached"))),
            Some((Status::Broken, _)) | None => Err(CallError::NoAnswer(member)),
        }
    }

    /// Starts to rejoin one of these members, at most once per second.
    pub(crate) async fn reconnect(&self, members: Vec<String>) {
        // It only fails if the node has stopped, which the caller's next call reports.
        _ = self.command_layer(thane_core::calls::NUMBER, Reconnect { members }.encode()).await;
    }

    /// Answers calls to the service of this number from now on. Whoever did so before gets no more.
    pub fn answer_calls(&self, service: u8) -> Questions {
        let (calls, questions) = mpsc::channel(QUEUE_MAX);
        self.inner.calls.state().services.insert(service, calls);
        Questions(questions)
    }
}

/// A call that waits. When nobody waits any more, nothing of it is left.
struct Waits<'a> {
    desk: &'a Desk,
    id: u64,
}

impl Drop for Waits<'_> {
    fn drop(&mut self) {
        self.desk.state().waiting.remove(&self.id);
    }
}

impl Desk {
    fn wait(&self, reply: oneshot::Sender<(Status, Bytes)>) -> Waits<'_> {
        let mut state: MutexGuard<'_, State> = self.state();
        state.next += 1;
        let id: u64 = state.next;
        state.waiting.insert(id, reply);
        Waits { desk: self, id }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topics::Sender;
    use crate::topics::authority::{GROUPS_MAX, Question, service};

    #[test]
    fn the_last_raft_group_and_the_catalog_each_get_their_own_calls() {
        let last_group = service(GROUPS_MAX - 1);
        assert!(last_group == FORMER_CATALOG_SERVICE && last_group < CATALOG_SERVICE);
        for change in [&b"\x01{\"Node\": \"db\"}"[..], b"\x02\n {}"] {
            assert_eq!(addressee(last_group, change), CATALOG_SERVICE);
            assert_eq!(addressee(service(0), change), service(0));
        }
        // The length of a name or a list could be mistaken for a character of JSON.
        for length in 0..=128 {
            let sender = Sender { member: "{".repeat(length).into(), life: 123 };
            let publish = Question::Publish { sender, number: 123, is_again: false, items: Vec::new() };
            for question in [publish, Question::Ends(vec![123; length]), Question::Status] {
                assert_eq!(addressee(last_group, &question.encode()), last_group, "{question:?}");
            }
        }
    }
}
