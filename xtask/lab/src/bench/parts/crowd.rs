//! Measures an agent that knows 10,000 members, without running 10,000 processes.
//!
//! The benchmark joins the agent as a fake member, and sends the member list in a memberlist state
//! exchange, which both Thane and Serf understand. It then responds to pings for all of those
//! members, so that they stay alive.

use super::{Part, members};
use crate::{
    bench::{
        figures::{Figures, Kind, What},
        rpc::Link,
    },
    process::Killed,
};
use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use std::{
    collections::BTreeMap,
    io::{Read as _, Write as _},
    net::{Ipv4Addr, TcpStream, UdpSocket},
    path::Path,
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};
use thane_wire::{
    Codec, CodecConfig,
    gossip::{Ack, Message, NodeState, NodeStateKind},
    packet::Checksum,
    rpc::{Request, ResponseBody},
    serf::{PushPullState, SerfMessage},
    stream::{PushPull, Role},
    tags,
};

const LEARNS: What = What {
    part: Part::Members,
    name: "all learned from one exchange after",
    unit: "ms",
    more_is_better: false,
};
/// The number of fake members.
pub(in crate::bench) const CROWD: usize = 10_000;
/// The port that all fake members share. The agent uses a different port.
const PORT: u16 = 7000;
const AGENT_PORT: u16 = 7946;
const PATIENCE: Duration = Duration::from_secs(60);
/// Time for the agent to log and gossip the new members.
const SETTLE: Duration = Duration::from_secs(3);
/// The minimum, maximum and current protocol versions of memberlist and Serf.
const VERSIONS: [u8; 6] = [1, 5, 2, 2, 5, 4];

/// Starts an agent, sends it the fake members, and requests its member list.
pub(in crate::bench) fn measure(kind: Kind, program: &Path, figures: &mut Figures) -> Result<()> {
    let ip = kind.place().ip(0);
    let mut command = Command::new(program);
    command
        .arg("agent")
        .arg("-node=alone")
        .arg(format!("-bind={ip}"))
        .arg(format!("-rpc-addr={ip}:7373"));
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let agent = Killed(
        command
            .spawn()
            .with_context(|| format!("cannot start {}", program.display()))?,
    );
    let started = Instant::now();
    let mut link = loop {
        match Link::open(ip) {
            Ok(link) => break link,
            Err(error) if started.elapsed() > PATIENCE => return Err(error),
            Err(_not_yet) => thread::sleep(Duration::from_millis(5)),
        }
    };
    let codec = Codec::new(CodecConfig::default())?;
    let state = codec.seal_stream(Role::Dialer, &state(), [0; 12]);
    let since = Instant::now();
    exchange(ip, &state)?;
    while known(&mut link)? <= CROWD {
        ensure!(
            since.elapsed() < PATIENCE,
            "the agent did not accept a list of {CROWD} members"
        );
    }
    figures.add(LEARNS, CROWD, kind, since.elapsed().as_secs_f64() * 1e3);
    thread::sleep(SETTLE);
    figures.add(
        members::CALLS,
        CROWD,
        kind,
        link.members_a_second(members::SPAN)?,
    );
    drop(agent);
    Ok(())
}

/// The number of members that the agent lists.
fn known(link: &mut Link) -> Result<usize> {
    match link.ask(&Request::Members)?.body {
        Some(ResponseBody::Members(members)) => Ok(members.len()),
        _ => Ok(0),
    }
}

/// Sends the state, and reads the agent's state to the end.
fn exchange(agent: Ipv4Addr, state: &[u8]) -> Result<()> {
    let mut stream = TcpStream::connect((agent, AGENT_PORT))
        .context("the agent did not accept the connection")?;
    stream.set_read_timeout(Some(PATIENCE))?;
    stream.write_all(state)?;
    stream
        .read_to_end(&mut Vec::new())
        .context("the agent did not finish the state exchange")?;
    Ok(())
}

/// Encodes a complete state exchange.
fn state() -> Vec<u8> {
    let mut records = Vec::new();
    let name = |number: usize| format!("web-{number:08}");
    for number in 0..CROWD {
        let id = format!(
            "{:012x}",
            (number as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 16
        );
        let tags = [("role", "web"), ("dc", "eu-west-1"), ("id", &id)];
        let tags: BTreeMap<String, String> = tags
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into();
        // Otherwise unused loopback addresses.
        let [_, _, high, low] = (number as u32).to_be_bytes();
        let member = NodeState {
            name: &name(number),
            addr: &[127, 9, high, low],
            port: PORT,
            meta: Some(&tags::encode(&tags)),
            incarnation: 1,
            state: NodeStateKind::Alive,
            versions: &VERSIONS,
        };
        member.encode(&mut records);
    }
    let names: Vec<String> = (0..CROWD).map(name).collect();
    let state = PushPullState {
        ltime: 2,
        status_ltimes: names.iter().map(|name| (name.as_str(), 1)).collect(),
        left_members: Some(Vec::new()),
        event_ltime: 1,
        events: Some(Vec::new()),
        query_ltime: 1,
    };
    let mut user_state = Vec::new();
    SerfMessage::PushPull(state).encode(&mut user_state);
    let mut message = Vec::new();
    PushPull::encode(true, CROWD, &records, &user_state, &mut message);
    message
}

/// Responds to pings for all fake members until this process exits.
pub(in crate::bench) fn answer_pings() -> Result<()> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, PORT))
        .context("cannot bind the socket for the fake members")?;
    let codec = Codec::new(CodecConfig::default())?;
    thread::spawn(move || {
        let mut buffer = vec![0; 65_536];
        while let Ok((count, from)) = socket.recv_from(&mut buffer) {
            let Ok(opened) = codec.open_packet(Bytes::copy_from_slice(&buffer[..count])) else {
                continue;
            };
            for message in &opened.messages {
                let Ok(Message::Ping(ping)) = Message::decode(message) else {
                    continue;
                };
                let mut ack = Vec::new();
                Ack {
                    seq: ping.seq,
                    payload: None,
                }
                .encode(&mut ack);
                // If the ack is lost, the agent retries.
                socket
                    .send_to(&codec.seal_packet(&[ack], Checksum::Add, [0; 12]), from)
                    .ok();
            }
        }
    });
    Ok(())
}
