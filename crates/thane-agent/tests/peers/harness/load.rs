//! A steady background load of user events and queries, sent through all members.

use super::{Agent, Kind};
use std::{
    sync::{
        Arc, Condvar, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

/// The interval between commands. It only sets the rate of the load; no test waits on it.
const PACE: Duration = Duration::from_millis(100);

/// One in this many commands is a query.
const QUERY_EVERY: usize = 8;

/// A member through which events are sent.
#[derive(Clone, Debug)]
struct Sender {
    name: String,
    rpc_address: String,
}

/// A thread that sends uniquely named user events and queries until it is stopped. It rotates
/// through the members and both CLIs.
#[derive(Debug)]
pub(crate) struct Load {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
    ends: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    senders: Vec<Sender>,
    /// The number of members that must respond to each query. If `None`, no queries are sent.
    answers: Option<usize>,
    sent: Vec<String>,
    queries: usize,
    faults: Vec<String>,
}

impl Load {
    /// Starts sending through these members.
    pub(crate) fn start(agents: &[&Agent]) -> Self {
        let shared = Arc::new(Shared::default());
        let of_thread = Arc::clone(&shared);
        let thread = thread::spawn(move || of_thread.run());
        let load = Self {
            shared,
            thread: Some(thread),
        };
        load.send_through(agents);
        load
    }

    /// Switches to these members. Once this returns, no command is in progress on any other member.
    /// An empty list pauses the load.
    pub(crate) fn send_through(&self, agents: &[&Agent]) {
        let sender = |agent: &&Agent| Sender {
            name: agent.name().to_owned(),
            rpc_address: agent.rpc_address(),
        };
        self.shared.lock().senders = agents.iter().map(sender).collect();
        self.shared.changed.notify_all();
    }

    /// Starts sending queries to which this many members must respond. `None` stops the queries.
    pub(crate) fn expect_answers(&self, count: Option<usize>) {
        self.shared.lock().answers = count;
    }

    /// Returns the names of the events sent so far.
    pub(crate) fn sent(&self) -> Vec<String> {
        self.shared.lock().sent.clone()
    }

    /// Returns the number of queries so far to which all members responded.
    pub(crate) fn queries(&self) -> usize {
        self.shared.lock().queries
    }

    /// Fails if any command failed.
    #[track_caller]
    pub(crate) fn check(&self) {
        let state = self.shared.lock();
        assert!(
            state.faults.is_empty(),
            "while events and queries were sent: {:#?}",
            state.faults
        );
    }

    /// Stops the load, and returns the names of all events that were sent.
    #[track_caller]
    pub(crate) fn finish(mut self) -> Vec<String> {
        self.end();
        self.check();
        self.sent()
    }

    fn end(&mut self) {
        self.shared.ends.store(true, Ordering::Relaxed);
        self.shared.changed.notify_all();
        if let Some(thread) = self.thread.take() {
            // Any error in the thread has been recorded as a fault, or printed as a panic.
            thread.join().ok();
        }
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.end();
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn run(&self) {
        for number in 0.. {
            let mut state = self.lock();
            while state.senders.is_empty() && !self.ends.load(Ordering::Relaxed) {
                let (again, _) = self
                    .changed
                    .wait_timeout(state, PACE)
                    .unwrap_or_else(PoisonError::into_inner);
                state = again;
            }
            if self.ends.load(Ordering::Relaxed) {
                return;
            }
            state.step(number);
            drop(state);
            thread::sleep(PACE);
        }
    }
}

impl State {
    fn step(&mut self, number: usize) {
        let sender = self.senders[number % self.senders.len()].clone();
        match self.answers {
            Some(count) if number.is_multiple_of(QUERY_EVERY) => self.query(&sender, count),
            _ => self.event(&sender, number),
        }
    }

    fn event(&mut self, sender: &Sender, number: usize) {
        let name = format!("load-{number}");
        let program = if number.is_multiple_of(3) {
            Kind::Serf
        } else {
            Kind::Thane
        };
        let address = format!("-rpc-addr={}", sender.rpc_address);
        let answer = program.run(["event", &address, "-coalesce=false", &name, "steady flow"]);
        if answer.code == Some(0) {
            self.sent.push(name);
        } else {
            self.faults
                .push(format!("{name} through {}: {answer:?}", sender.name));
        }
    }

    fn query(&mut self, sender: &Sender, count: usize) {
        let address = format!("-rpc-addr={}", sender.rpc_address);
        let first = format!("-first={count}");
        let quorum = format!("-quorum={count}");
        let answer = Kind::Thane.run(["query", &address, "-timeout=20s", &first, &quorum, "who"]);
        if answer.code == Some(0) {
            self.queries += 1;
        } else {
            self.faults
                .push(format!("a query through {}: {answer:?}", sender.name));
        }
    }
}
