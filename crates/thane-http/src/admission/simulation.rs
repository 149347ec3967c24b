//! Seeded clients of one agent, whose link to its voter carries about two large writes a second.
//!
//! The HTTP routes, the admission, the member's line of writes and the voter are the real ones, in
//! virtual time. Each write has its own key, so the keys' revisions show the order of the log.

use std::convert::Infallible;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::body::Body;
use axum::http::StatusCode;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use serde_json::json;
use thane::Node;
use thane::consistent::{ConsistentKv, Session, SessionId, Step};
use thane::testing::Network;
use thane_order::Raft;
use thane_sim::SimRng;
use thane_test_support::seeds;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::reception::LONG_WAIT;
use super::space::{LANE_BYTES, SLOW_BYTES};
use super::{Admission, FREE_BYTES, Load, MEMORY_PER_WRITE};
use crate::KeysFrom;
use crate::testing::Agent;

/// The time that traffic takes in each direction.
const DELAY: Duration = Duration::from_millis(200);
/// The period in which the clients start.
const SPREAD: Duration = Duration::from_secs(8);
/// A socket hands a server about this much at a time.
const CHUNK_BYTES: usize = 8 << 10;
const LARGE_BYTES: usize = 400_000;
/// Much shorter than the wait of a release under overload.
const LEASE: Duration = Duration::from_secs(3);

struct Cluster {
    agent: Agent,
    admission: Admission,
    kv: ConsistentKv,
    _voter: Node,
    _network: Network,
}

impl Cluster {
    /// The agent has room for this many concurrent writes.
    async fn start(seed: u64, slots: u64) -> Self {
        let network = Network::new(seed);
        let builder = |name| {
            let builder = Node::builder().name(name).test_network(&network);
            builder.seeds(["a"]).locks(true)
        };
        let voter = Raft::voters(["a"]).data_dir(network.data_dir("a"));
        let voter = builder("a").consensus(voter).start().await.unwrap();

        let agent = Agent::start_from(builder("far"), KeysFrom::Order).await;
        let node = agent.api.node().clone();
        node.drop_abandoned_writes();
        let kv = node.consistent_kv().await.unwrap();
        kv.put("ready", "").await.unwrap();
        network.delay(DELAY);

        let admission = Admission::with_memory(node, slots * MEMORY_PER_WRITE);
        Self {
            agent: agent.admitted_by(admission.clone()),
            admission,
            kv,
            _voter: voter,
            _network: network,
        }
    }

    /// Acquires a lock in a session that only the agent renews from then on.
    async fn lock(&self, key: &str) -> SessionId {
        let session = Session {
            lease_ms: LEASE.as_millis() as u64,
            ..Session::default()
        };
        let session = self.kv.open_session(session).await.unwrap();
        let acquire = Step::Acquire {
            key: key.into(),
            value: Bytes::new(),
            flags: 0,
            session,
        };
        self.kv.transact(vec![acquire]).await.unwrap();
        session
    }
}

/// How a client sends its body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sending {
    /// All of it is in the socket from the start.
    Done,
    /// All of it was sent at the start, but the network delays the end by this long once the agent
    /// reads again.
    Delayed(Duration),
    /// The client pauses for this long after every chunk.
    Slow(Duration),
}

#[derive(Debug)]
struct Write {
    key: String,
    sending: Sending,
    began: Instant,
    took: Duration,
    /// For how long the agent has held the body back.
    held: Duration,
    /// `None` if the client has given up.
    status: Option<StatusCode>,
}

fn body(bytes: usize, sending: Sending) -> Body {
    timed_body(bytes, sending, Arc::default())
}

/// Sets `admitted` when the agent reads past the first chunk.
fn timed_body(bytes: usize, sending: Sending, admitted: Arc<OnceLock<Instant>>) -> Body {
    let value = Bytes::from(vec![0; bytes]);
    if bytes <= FREE_BYTES && sending == Sending::Done {
        return value.into();
    }
    let starts = stream::iter((0..bytes).step_by(CHUNK_BYTES));
    Body::from_stream(starts.then(move |start| {
        let end = bytes.min(start + CHUNK_BYTES);
        let chunk = value.slice(start..end);
        if start > 0 {
            admitted.get_or_init(Instant::now);
        }
        async move {
            match sending {
                Sending::Delayed(pause) if end == bytes => sleep(pause).await,
                Sending::Slow(pause) if start > 0 => sleep(pause).await,
                _ => {}
            }
            Ok::<_, Infallible>(chunk)
        }
    }))
}

/// The clients of one run.
struct Clients {
    agent: Agent,
    rng: SimRng,
    writes: JoinSet<Write>,
}

impl Clients {
    fn new(cluster: &Cluster, seed: u64) -> Self {
        Self {
            agent: cluster.agent.clone(),
            rng: SimRng::new(seed, "clients", 0),
            writes: JoinSet::new(),
        }
    }

    /// Schedules writes at random times. One in five of their connections is reset.
    fn add(&mut self, count: usize, bytes: usize, sending: Sending) {
        for _ in 0..count {
            let agent = self.agent.clone();
            let key = format!("key-{}", self.writes.len());
            let start = self.rng.span(Duration::ZERO, SPREAD);
            let patience = if self.rng.chance(0.2) {
                self.rng.span(Duration::ZERO, SPREAD)
            } else {
                Duration::from_secs(600)
            };
            self.writes.spawn(async move {
                sleep(start).await;
                let began = Instant::now();
                let target = format!("/v1/kv/{key}");
                let admitted = Arc::default();
                let body = timed_body(bytes, sending, Arc::clone(&admitted));
                let answer = timeout(patience, agent.ask("PUT", &target, body));
                let status = answer.await.ok().map(|answer| answer.status);
                Write {
                    key,
                    sending,
                    began,
                    took: began.elapsed(),
                    held: admitted.get().map_or(Duration::ZERO, |at| *at - began),
                    status,
                }
            });
        }
    }

    /// Waits for the writes, and checks that the memory stays bounded meanwhile.
    async fn finish(self, cluster: &Cluster) -> Vec<Write> {
        let watch_memory = async {
            loop {
                assert!(cluster.admission.load().bytes <= LANE_BYTES + 2 * SLOW_BYTES);
                sleep(DELAY).await;
            }
        };
        let writes = tokio::select! {
            biased;
            writes = self.writes.join_all() => writes,
            never = watch_memory => never,
        };

        cluster.kv.put("final", "").await.unwrap();
        let Load { bytes, waiting, .. } = cluster.admission.load();
        assert_eq!((bytes, waiting), (0, 0));
        writes
    }
}

/// Checks the promises that hold under any load.
fn check_order(seed: u64, kv: &ConsistentKv, writes: &[Write]) {
    let revision = |write: &Write| kv.get_stale(&write.key).map(|pair| pair.modified);
    for write in writes {
        match write.status {
            Some(StatusCode::OK) => assert!(revision(write).is_some(), "seed {seed}: {write:?}"),
            Some(status) => {
                let outcome = (status, revision(write));
                let refusal = (StatusCode::TOO_MANY_REQUESTS, None);
                assert_eq!(outcome, refusal, "seed {seed}: {write:?}");
            }
            None => {}
        }
    }

    // A write that only the network has delayed had not reached the agent.
    let has_place = |write: &&Write| match write.sending {
        Sending::Done => true,
        Sending::Delayed(_) | Sending::Slow(_) => write.held >= LONG_WAIT,
    };
    for earlier in writes.iter().filter(has_place) {
        for later in writes.iter().filter(|later| later.began > earlier.began) {
            if let Some((first, second)) = revision(earlier).zip(revision(later)) {
                assert!(first < second, "seed {seed}: {later:?} passed {earlier:?}");
            }
        }
    }
}

fn run(test: impl AsyncFn(u64)) {
    for seed in seeds(2) {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().start_paused(true).build().unwrap();
        runtime.block_on(test(seed));
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn under_overload_no_write_overtakes_one_that_was_sent_before() {
    run(async |seed| {
        let cluster = Cluster::start(seed, 1000).await;
        let mut clients = Clients::new(&cluster, seed);
        clients.add(60 + 40 * (seed as usize % 2), LARGE_BYTES, Sending::Done);
        clients.add(20, 20_000, Sending::Done);
        clients.add(40, 10, Sending::Done);
        clients.add(10, 20_000, Sending::Delayed(DELAY));
        clients.add(10, 100_000, Sending::Slow(DELAY));
        let writes = clients.finish(&cluster).await;

        check_order(seed, &cluster.kv, &writes);
        let was_held = writes.iter().any(|write| write.held >= LONG_WAIT);
        assert!(was_held, "seed {seed}: there was no overload");
        for write in writes.iter().filter(|it| it.sending == Sending::Done) {
            assert!(
                write.took < Duration::from_secs(32),
                "seed {seed}: {write:?}"
            );
        }
    });
}

#[test]
fn slow_clients_delay_no_other_write_and_succeed_themselves() {
    run(async |seed| {
        let cluster = Cluster::start(seed, 1000).await;
        let mut clients = Clients::new(&cluster, seed);
        clients.add(10, 20_000, Sending::Slow(Duration::from_secs(5)));
        clients.add(5, 100_000, Sending::Slow(Duration::from_millis(30)));
        clients.add(10, 100, Sending::Delayed(Duration::from_secs(5)));
        clients.add(40, 10, Sending::Done);
        let mut writes = clients.finish(&cluster).await;

        for write in &writes {
            assert!(
                write.status.is_none_or(|it| it.is_success()),
                "seed {seed}: {write:?}"
            );
        }
        writes.retain(|write| write.sending == Sending::Done);
        check_order(seed, &cluster.kv, &writes);
        // A write waits for the batch in flight, for its own, and for the replica. A large batch takes
        // several round trips, while the stream's window grows.
        let slowest = writes.iter().max_by_key(|write| write.took).unwrap();
        assert!(slowest.took < 24 * DELAY, "seed {seed}: {slowest:?}");
    });
}

#[test]
fn a_release_in_any_form_waits_its_turn_and_outlives_its_client() {
    run(async |seed| {
        // The large writes take all slots.
        let cluster = Cluster::start(seed, 30).await;
        let (one, two) = tokio::join!(cluster.lock("one"), cluster.lock("two"));
        let mut writes = JoinSet::new();
        for number in 0..30 {
            let agent = cluster.agent.clone();
            let value = body(LARGE_BYTES, Sending::Done);
            writes.spawn(async move { agent.ask("PUT", &format!("/v1/kv/{number}"), value).await });
        }
        sleep(Duration::from_millis(1)).await;
        let surplus = cluster.agent.put("/v1/kv/surplus", "").await;
        assert_eq!(surplus.status, StatusCode::TOO_MANY_REQUESTS);

        let unlock =
            json!([{ "KV": { "Verb": "unlock", "Key": "two", "Session": two.to_string() } }]);
        for (target, body) in [
            (
                format!("/v1/kv/one?release={one}"),
                body(20_000, Sending::Done),
            ),
            ("/v1/txn".to_owned(), unlock.to_string().into()),
        ] {
            let release = cluster.agent.ask("PUT", &target, body);
            timeout(Duration::from_millis(10), release)
                .await
                .unwrap_err();
        }
        writes.join_all().await;
        cluster.kv.put("final", "").await.unwrap();

        let revision = |key: &str| cluster.kv.get_stale(key).map(|pair| pair.modified);
        let last_write = (0..30).filter_map(|it| revision(&it.to_string())).max();
        for key in ["one", "two"] {
            let lock = cluster.kv.get_stale(key).unwrap();
            assert_eq!(lock.holder, None);
            assert!(
                Some(lock.modified) > last_write,
                "seed {seed}: {key} was freed early"
            );
        }
    });
}
