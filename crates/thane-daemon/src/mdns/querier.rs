//! Queries for other agents in rounds.

use std::io;
use std::net::SocketAddr;

use domain::base::iana::Rtype;
use tokio::net::UdpSocket;
use tokio::sync::mpsc::Sender;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout_at};
use tracing::error;

use super::collect::Collector;
use super::names::Name;
use super::records::{self, PACKET_BYTES_MAX};
use super::sockets::{self, Asker, Interface};
use super::{MdnsConfig, Pace};
use crate::drop_counters::NoticeLimit;

/// Queries immediately, at every interval, and whenever the interfaces change, until the task is
/// aborted.
pub(super) async fn run(
    pace: Pace,
    config: MdnsConfig,
    mut interfaces: watch::Receiver<Vec<Interface>>,
    service: Name,
    offers: Sender<SocketAddr>,
) {
    let mut rounds = interval(pace.poll_interval);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut buffer = vec![0; PACKET_BYTES_MAX];
    let mut notices = NoticeLimit::default();
    loop {
        tokio::select! {
            _ = rounds.tick() => {}
            changed = interfaces.changed() => if changed.is_err() { return },
        }
        let usable = interfaces.borrow_and_update().clone();
        if usable.is_empty() {
            continue;
        }
        if let Err(error) = round(pace, &config, &usable, &service, &offers, &mut buffer).await {
            if notices.is_due(std::time::Instant::now()) {
                error!(target: "agent.mdns", "Failed to poll for new hosts: {error}");
            }
            // An interface that has just come up may need a moment.
            rounds.reset_after(pace.look_interval);
        }
    }
}

/// Sends one query, and collects responses until the window closes. Each round uses new sockets, so
/// that a forged response has to guess a new port every time.
async fn round(
    pace: Pace,
    config: &MdnsConfig,
    interfaces: &[Interface],
    service: &Name,
    offers: &Sender<SocketAddr>,
    buffer: &mut [u8],
) -> io::Result<()> {
    let asker = Asker::open(
        interfaces,
        !config.disable_ipv4,
        !config.disable_ipv6,
        pace.port,
    )?;
    let until = Instant::now() + pace.poll_window;
    let id = question_id()?;
    asker
        .ask(
            records::question(id, service, &[Rtype::PTR])
                .as_deref()
                .unwrap_or_default(),
        )
        .await?;
    let mut collector = Collector::new(service.clone(), sockets::is_ours);
    while let Ok(received) = timeout_at(until, receive(&asker, buffer)).await {
        let (length, from) = received?;
        for address in collector.take(from, &buffer[..length]) {
            // The queue of addresses to join is full. The next round will find this address again.
            if offers.try_send(address).is_err() {
                break;
            }
        }
        for (name, types) in collector.next_questions() {
            if let Some(question) = records::question(id, &name, types) {
                asker.ask(&question).await?;
            }
        }
    }
    Ok(())
}

async fn receive(asker: &Asker, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
    let v4 = asker.v4.as_ref();
    let v6 = asker.v6.as_ref();
    // Wait for readiness before receiving, so that both sockets can share the buffer.
    let ready = async |socket: Option<&UdpSocket>| match socket {
        Some(socket) => socket.readable().await,
        None => std::future::pending().await,
    };
    loop {
        let socket = tokio::select! {
            result = ready(v4) => result.map(|()| v4),
            result = ready(v6) => result.map(|()| v6),
        }?;
        let Some(socket) = socket else { continue };
        match socket.try_recv_from(buffer) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            other => return other,
        }
    }
}

fn question_id() -> io::Result<u16> {
    let mut bytes = [0; 2];
    getrandom::fill(&mut bytes).map_err(|_unavailable| {
        io::Error::other("the system's random number generator is unavailable")
    })?;
    Ok(u16::from_be_bytes(bytes))
}
