//! Resolves host names through the operating system, which applies the hosts file, search domains
//! and the rest of its configuration.
//!
//! `getaddrinfo` blocks, and takes a minute if no DNS server responds. Each name therefore gets a
//! dedicated thread rather than one of the runtime's blocking threads, which are needed for writing
//! files. Concurrent lookups of one name share the result. A late result is saved for the next
//! lookup.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::{Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

use tokio::sync::{Semaphore, watch};

use super::{ADDRESSES_MAX, Problem};
use crate::sync::lock;

/// Maximum number of concurrent lookups in a process, including those that no caller is waiting for
/// anymore.
const THREADS_MAX: usize = 32;
/// How long a late result remains valid. A join by name is retried after half a minute.
const LATE_ANSWER_TIME: Duration = Duration::from_secs(120);
/// Maximum number of late results retained.
const LATE_ANSWERS_MAX: usize = 64;

static THREADS: Semaphore = Semaphore::const_new(THREADS_MAX);
static LOOKUPS: Mutex<BTreeMap<String, Answer>> = Mutex::new(BTreeMap::new());

type Found = Result<Vec<SocketAddr>, Problem>;
/// `None` until the lookup completes.
type Answer = watch::Receiver<Option<(Instant, Found)>>;

/// Resolves a host to at least one address, with port 0.
pub(super) async fn look_up(host: &str) -> Found {
    let begun = lookups()
        .get(host)
        .filter(|answer| is_good(answer))
        .cloned();
    let mut answer = match begun {
        Some(answer) => answer,
        None => begin(host).await?,
    };
    let found = match answer.wait_for(Option::is_some).await {
        Ok(completed) => completed.as_ref().map(|(_at, found)| found.clone()),
        Err(_thread_gone) => None,
    };
    // Results are not cached: only concurrent callers share a lookup.
    let mut lookups = lookups();
    if lookups
        .get(host)
        .is_some_and(|current| current.same_channel(&answer))
    {
        lookups.remove(host);
    }
    found.unwrap_or_else(|| {
        Err(Problem::System {
            name: host.to_owned(),
            reason: "the lookup was aborted".to_owned(),
        })
    })
}

/// Whether the lookup is still running, or has a recent successful result.
fn is_good(answer: &Answer) -> bool {
    match &*answer.borrow() {
        None => answer.has_changed().is_ok(),
        Some((at, found)) => found.is_ok() && at.elapsed() < LATE_ANSWER_TIME,
    }
}

async fn begin(host: &str) -> Result<Answer, Problem> {
    let failed = |reason: String| Problem::System {
        name: host.to_owned(),
        reason,
    };
    let permit = THREADS
        .acquire()
        .await
        .map_err(|closed| failed(closed.to_string()))?;
    let mut lookups = lookups();
    // Another caller may have started the lookup in the meantime.
    if let Some(answer) = lookups.get(host).filter(|answer| is_good(answer)) {
        return Ok(answer.clone());
    }
    make_room(&mut lookups);
    let (sender, answer) = watch::channel(None);
    let name = host.to_owned();
    let work = move || {
        let _permit = permit;
        let found = ask(&name);
        sender.send_replace(Some((Instant::now(), found)));
    };
    thread::Builder::new()
        .name("lookup".to_owned())
        .spawn(work)
        .map_err(|error| failed(format!("cannot start a thread for the lookup: {error}")))?;
    lookups.insert(host.to_owned(), answer.clone());
    Ok(answer)
}

/// Evicts expired late results, and the oldest ones if there are too many.
fn make_room(lookups: &mut BTreeMap<String, Answer>) {
    lookups.retain(|_host, answer| is_good(answer));
    let completed = |answer: &Answer| answer.borrow().as_ref().map(|(at, _found)| *at);
    let mut late: Vec<_> = lookups
        .iter()
        .filter_map(|(host, answer)| Some((completed(answer)?, host.clone())))
        .collect();
    late.sort_unstable();
    let surplus = (late.len() + 1).saturating_sub(LATE_ANSWERS_MAX);
    for (_at, host) in late.into_iter().take(surplus) {
        lookups.remove(&host);
    }
}

fn ask(host: &str) -> Found {
    match (host, 0).to_socket_addrs() {
        Ok(addrs) => {
            let addrs: Vec<_> = addrs.take(ADDRESSES_MAX).collect();
            if addrs.is_empty() {
                Err(Problem::no_host(host, None))
            } else {
                Ok(addrs)
            }
        }
        Err(error) => Err(Problem::of_the_system(host, &error)),
    }
}

/// Runs work that may hang on a separate thread.
#[cfg(feature = "dns")]
pub(super) async fn in_a_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> std::io::Result<T> {
    let (sender, completed) = tokio::sync::oneshot::channel();
    // If the caller has stopped waiting, the result is dropped.
    thread::Builder::new()
        .name("lookup".to_owned())
        .spawn(move || drop(sender.send(work())))?;
    completed.await.map_err(std::io::Error::other)
}

fn lookups() -> MutexGuard<'static, BTreeMap<String, Answer>> {
    lock(&LOOKUPS)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn completed(at: Instant, found: Found) -> Answer {
        watch::channel(Some((at, found))).1
    }

    #[tokio::test]
    async fn a_late_address_is_taken_once_and_a_late_failure_never() {
        let addr: SocketAddr = "192.0.2.7:0".parse().unwrap();
        let late = completed(Instant::now(), Ok(vec![addr]));
        lookups().insert("late.invalid.".to_owned(), late);
        assert_eq!(look_up("late.invalid.").await, Ok(vec![addr]));
        assert!(!lookups().contains_key("late.invalid."));
        let failure = completed(Instant::now(), Err(Problem::no_host("localhost", None)));
        lookups().insert("localhost".to_owned(), failure);
        assert!(
            look_up("localhost").await.is_ok(),
            "the name is resolved again"
        );
    }

    #[test]
    fn late_answers_do_not_pile_up() {
        let now = Instant::now();
        let addr: SocketAddr = "192.0.2.7:0".parse().unwrap();
        let mut lookups = BTreeMap::new();
        for number in 0..200_u64 {
            let at = now
                .checked_sub(Duration::from_millis(200 - number))
                .unwrap();
            lookups.insert(format!("host-{number:03}"), completed(at, Ok(vec![addr])));
        }
        make_room(&mut lookups);
        assert_eq!(lookups.len(), LATE_ANSWERS_MAX - 1);
        assert!(lookups.contains_key("host-199") && !lookups.contains_key("host-000"));
    }
}
