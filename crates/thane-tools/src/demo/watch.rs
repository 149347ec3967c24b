//! Threads that wait for events, and report to the story's thread through one channel.

use std::sync::mpsc::Sender;
use std::thread;
use std::time::{Duration, Instant};

use thane_api::client::{Client, RpcError};
use thane_wire::rpc::{EventName, Member, Record};

/// How often to poll an agent for its members.
const ASK_EVERY: Duration = Duration::from_millis(150);

/// The interval between attempts to connect to a newly started agent.
const CONNECT_EVERY: Duration = Duration::from_millis(50);

/// Maximum time to keep trying to connect to a newly started agent.
const CONNECT_FOR: Duration = Duration::from_secs(30);

/// The events that are shown. `member-suspect` is specific to Thane.
const FILTER: &str =
    "member-join,member-leave,member-failed,member-update,member-reap,member-suspect,user";

/// A notification to the story's thread.
#[derive(Debug)]
pub(super) enum News {
    /// A report from an agent.
    FromAgent {
        /// The agent's index.
        agent: usize,
        /// How many times the agent has started, used to recognize late reports from a previous
        /// run.
        life: u32,
        /// The report.
        word: Word,
    },
    /// The result of a request that the story made.
    Answer {
        /// The number of the request.
        request: u32,
        /// Success, or the error message.
        result: anyhow::Result<()>,
    },
    /// The user interrupted the demo.
    Interrupted,
}

/// A report from an agent.
#[derive(Debug)]
pub(super) enum Word {
    /// The current members.
    Members(Vec<Member>),
    /// Something happened to a member.
    Member {
        /// The kind of event.
        event: EventName,
        /// The member.
        member: String,
        /// The accuser, for a suspicion.
        by: Option<String>,
    },
    /// A user event.
    User { name: String, payload: String },
    /// The connection to the agent has closed.
    Gone,
}

/// Follows the agent at `address` until its connection or the receiver is closed.
pub(super) fn follow(agent: usize, life: u32, address: String, news: Sender<News>) {
    thread::spawn(move || {
        let send = |word| news.send(News::FromAgent { agent, life, word }).is_ok();
        let give_up = Instant::now() + CONNECT_FOR;
        let mut client = loop {
            match Client::connect(&address, "") {
                Ok(client) => break client,
                Err(_not_yet) if Instant::now() < give_up => thread::sleep(CONNECT_EVERY),
                Err(_never) => return,
            }
        };
        // An error just ends the stream. The agent's log has the reason.
        let _connection_over = follow_client(&mut client, send);
        send(Word::Gone);
    });
}

fn follow_client(client: &mut Client, send: impl Fn(Word) -> bool) -> Result<(), RpcError> {
    client.stream_at_once(FILTER)?;
    loop {
        if !send(Word::Members(client.members()?)) {
            return Ok(());
        }
        let ask_again = Instant::now() + ASK_EVERY;
        while let Some(record) = client.next_record(Some(ask_again))? {
            match record {
                Record::Members(record) => {
                    for member in record.members {
                        send(Word::Member {
                            event: record.event.clone(),
                            member: member.name,
                            by: record.by.clone(),
                        });
                    }
                }
                Record::User(record) => {
                    let payload =
                        String::from_utf8_lossy(&record.payload.unwrap_or_default()).into_owned();
                    send(Word::User {
                        name: record.name,
                        payload,
                    });
                }
                _ => {}
            }
        }
    }
}

/// Sends `request` to the agent at `address` in the background, and reports the result as
/// [`News::Answer`]. In the meantime, the story keeps redrawing and can be interrupted.
pub(super) fn ask(
    number: u32,
    address: String,
    news: Sender<News>,
    request: impl FnOnce(&mut Client) -> Result<(), RpcError> + Send + 'static,
) {
    thread::spawn(move || {
        let connected = Client::connect(&address, "").map_err(Into::into);
        let result = connected.and_then(|mut client| Ok(request(&mut client)?));
        // If the receiver is gone, the story is over.
        let _story_over = news.send(News::Answer {
            request: number,
            result,
        });
    });
}

/// Reports requests to exit: Ctrl-C, `kill`, or a terminal hangup.
pub(super) fn watch_for_interrupts(news: Sender<News>) {
    thread::spawn(move || {
        let Ok(runtime) = tokio::runtime::Builder::new_current_thread()
            .enable_io()
            .build()
        else {
            return;
        };
        runtime.block_on(async {
            // If signals cannot be caught, the default action applies: the demo dies and its agents
            // keep running.
            if interrupted().await.is_ok() {
                let _story_over = news.send(News::Interrupted);
            }
        });
    });
}

#[cfg(unix)]
async fn interrupted() -> std::io::Result<()> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hang_up = signal(SignalKind::hangup())?;
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
        _ = hang_up.recv() => {}
    }
    Ok(())
}

#[cfg(not(unix))]
async fn interrupted() -> std::io::Result<()> {
    tokio::signal::ctrl_c().await
}
