//! Follows the passing instances of one service with a blocking query at every agent.

use super::super::PATIENCE;
use crate::bench::lan::{DIRECTORY, Lan};
use crate::herd::{Extra, Herd, News, What, name};
use anyhow::{Result, ensure};
use std::{
    collections::BTreeSet,
    fs,
    io::{Read as _, Write as _},
    os::unix::net::UnixStream,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
        mpsc::Sender,
    },
    thread,
    time::{Duration, Instant},
};

const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The agents serve HTTP on Unix sockets, which keep working while a host is disconnected.
fn socket(lan: Lan, agent: usize) -> String {
    format!("{DIRECTORY}/http-{}-{agent}", lan.number)
}

/// Returns the flags with which each agent registers the service and serves HTTP.
pub(super) fn flags(lan: Lan) -> Result<Extra> {
    let definition = format!("{DIRECTORY}/web-{}.json", lan.number);
    fs::write(&definition, r#"{"service": {"name": "web", "port": 80}}"#)?;
    Ok(Arc::new(move |agent| {
        vec![
            format!("-config-file={definition}"),
            format!("-http-addr=unix://{}", socket(lan, agent)),
        ]
    }))
}

/// The watchers of one cluster. They report each instance that disappears as an event of the herd.
#[derive(Debug)]
pub(super) struct Discovery {
    /// The number of instances that each agent returns.
    counts: Arc<[AtomicUsize]>,
}

impl Discovery {
    pub(super) fn watch(lan: Lan, herd: &Herd) -> Self {
        let counts: Arc<[AtomicUsize]> = (0..lan.hosts).map(|_| AtomicUsize::new(0)).collect();
        for agent in 0..lan.hosts {
            let counts = Arc::clone(&counts);
            let news = herd.sender();
            let token = herd.token().unwrap_or_default().to_owned();
            thread::spawn(move || follow(lan, agent, &token, &counts, &news));
        }
        Self { counts }
    }

    /// Waits until every agent returns every instance.
    pub(super) fn wait_until_complete(&self) -> Result<()> {
        let deadline = Instant::now() + PATIENCE;
        while self
            .counts
            .iter()
            .any(|count| count.load(Ordering::Relaxed) < self.counts.len())
        {
            ensure!(
                Instant::now() < deadline,
                "instances are missing; the agents return {:?}",
                self.counts
            );
            thread::sleep(RETRY_DELAY);
        }
        Ok(())
    }
}

/// Watches one agent, across its restarts, until the cluster is gone.
fn follow(lan: Lan, agent: usize, token: &str, counts: &[AtomicUsize], news: &Sender<News>) {
    let mut index = 0;
    let mut passing = BTreeSet::new();
    loop {
        if let Some((next, body)) = query(&socket(lan, agent), token, index) {
            let at = Instant::now();
            let current: BTreeSet<String> = (0..lan.hosts)
                .map(name)
                .filter(|name| body.contains(name))
                .collect();
            for member in passing.difference(&current).cloned() {
                if news
                    .send(News {
                        at,
                        agent,
                        what: What::OutOfDiscovery(member),
                    })
                    .is_err()
                {
                    return;
                }
            }
            index = next;
            passing = current;
            counts[agent].store(passing.len(), Ordering::Relaxed);
        } else {
            index = 0;
            passing.clear();
            counts[agent].store(0, Ordering::Relaxed);
            thread::sleep(RETRY_DELAY);
        }
    }
}

/// Sends a blocking query. Returns the new index and the body, or `None` if the agent is not
/// serving.
fn query(socket: &str, token: &str, index: u64) -> Option<(u64, String)> {
    let mut stream = UnixStream::connect(socket).ok()?;
    let request = format!(
        "GET /v1/health/service/web?passing&index={index} HTTP/1.0\r\n\
         Host: localhost\r\nX-Consul-Token: {token}\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    let head = Some(head.to_lowercase()).filter(|head| head.split(' ').nth(1) == Some("200"))?;
    let index = head
        .lines()
        .find_map(|line| line.strip_prefix("x-consul-index: "))?;
    Some((index.parse().ok()?, body.to_owned()))
}
