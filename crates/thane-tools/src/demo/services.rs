//! `thane demo services`: a small service has two instances, one dies, and requests keep
//! succeeding.

use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output};
use thane_wire::rpc::{ListServices, RegisterServices, ServiceEntry};

use super::process::Scratch;
use super::stage::{ASH, BIRCH, CEDAR, NAMES, OrFailed as _, Stage, free_ports, perform};

/// The timeout for a request.
const REQUEST_MAX: Duration = Duration::from_secs(1);

pub fn flags() -> FlagSet {
    FlagSet::new(
        "demo services",
        "Show service discovery while instances fail",
        "Demonstrates service discovery: starts three agents on 127.0.0.1 and a small service next \
         to two of them. One instance\n\
         fails, then a whole machine, while a client keeps sending requests. Takes about fifteen \
         seconds and cleans up\n\
         afterward. Exits with status 0 only if every step succeeds.",
    )
}

pub fn run(_parsed: &Parsed, output: &mut Output) -> CommandResult {
    perform(output, story)
}

/// An instance of the service, which responds with its name until it is stopped.
struct Instance {
    port: u16,
    is_stopped: Arc<AtomicBool>,
}

impl Instance {
    fn start(port: u16, name: &'static str) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
        let is_stopped = Arc::new(AtomicBool::new(false));
        let ends = Arc::clone(&is_stopped);
        thread::Builder::new().spawn(move || {
            for stream in listener.incoming() {
                if ends.load(Ordering::Relaxed) {
                    return;
                }
                // If the connection fails, the client tries another instance.
                _ = stream.and_then(|stream| answer(stream, name));
            }
        })?;
        Ok(Self { port, is_stopped })
    }

    /// Stops the instance without notifying anyone. Its port refuses connections from now on.
    fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        // Connect once more to wake the thread, which then exits.
        drop(TcpStream::connect((Ipv4Addr::LOCALHOST, self.port)));
    }
}

fn answer(mut stream: TcpStream, name: &str) -> io::Result<()> {
    stream.set_read_timeout(Some(REQUEST_MAX))?;
    let mut request = [0; 1024];
    let _length = stream.read(&mut request)?;
    write!(
        stream,
        "HTTP/1.1 200 OK\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{name}",
        name.len()
    )
}

/// Sends a request to an instance, and returns the name that it responds with.
fn ask(instance: &ServiceEntry) -> io::Result<String> {
    let port = u16::try_from(instance.port).unwrap_or_default();
    let mut stream = TcpStream::connect((instance.address.as_str(), port))?;
    stream.set_read_timeout(Some(REQUEST_MAX))?;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let body = response
        .split_once("\r\n\r\n")
        .map(|(_, body)| body.to_owned());
    body.filter(|body| !body.is_empty())
        .ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof))
}

/// The requests of the client on cedar's machine.
#[derive(Default)]
struct Requests {
    /// The number of requests served by the instance on each agent's machine.
    answered: [u32; 3],
    /// The number of requests that failed on the first instance and succeeded on another.
    retried: u32,
    turn: usize,
}

impl Requests {
    /// Sends a request to the next healthy instance, and falls back to the following ones if it
    /// fails.
    fn send(&mut self, stage: &mut Stage<'_>) -> CommandResult {
        let instances = healthy(stage)?;
        self.turn += 1;
        for attempt in 0..instances.len() {
            let Ok(name) = ask(&instances[(self.turn + attempt) % instances.len()]) else {
                continue;
            };
            if let Some(agent) = NAMES.iter().position(|candidate| *candidate == name) {
                self.answered[agent] += 1;
            }
            self.retried += u32::from(attempt > 0);
            return Ok(());
        }
        Err(Failure::new(
            "The demonstration failed: no instance of the service responded.",
        ))
    }

    /// Sends requests until cedar sees `count` healthy instances.
    fn send_until_healthy(
        &mut self,
        stage: &mut Stage<'_>,
        count: usize,
        what: &str,
    ) -> CommandResult {
        stage.wait(what, |stage| {
            self.send(stage)?;
            Ok(healthy(stage)?.len() == count)
        })
    }

    fn send_for(&mut self, stage: &mut Stage<'_>, time: Duration) -> CommandResult {
        let until = Instant::now() + time;
        stage.wait("serve requests", |stage| {
            self.send(stage)?;
            Ok(Instant::now() > until)
        })
    }

    fn counts(&self) -> String {
        let [ash, birch, _] = self.answered;
        let retried = self.retried;
        let again = if retried == 0 {
            String::new()
        } else {
            format!(", {retried} of them after a retry")
        };
        format!("ash served {ash}, birch {birch}{again}")
    }
}

fn story(scratch: &Scratch, output: &mut Output) -> CommandResult {
    let found = free_ports(NAMES.len() + 1)?;
    let (agents, web) = found.split_at(NAMES.len());
    let join = format!("-retry-join={}:{}", Ipv4Addr::LOCALHOST, agents[0].gossip);
    let stage = &mut Stage::begin(scratch, output, agents, |agent| {
        let join = (agent > 0).then(|| join.clone());
        ["-services".to_owned()].into_iter().chain(join).collect()
    })?;
    let instances = [(web[0].gossip, NAMES[ASH]), (web[0].rpc, NAMES[BIRCH])];
    let instances = instances.map(|(port, name)| Instance::start(port, name));
    let instances = instances.into_iter().collect::<Result<Vec<_>, _>>();
    let mut instances = instances.or_failed("start the service")?;
    let mut requests = Requests::default();

    stage.wait("find each other", |stage| {
        stage.all_see(|_, _| Some("alive"))
    })?;
    stage.say("ash, birch and cedar form a cluster. The service 'web' runs on ash and birch.")?;
    for agent in [ASH, BIRCH] {
        register(stage, agent, instances[agent].port)?;
    }
    stage.wait("report the service as healthy", |stage| {
        Ok(healthy(stage)?.len() == 2)
    })?;
    stage.say(
        "Each instance is registered with its agent and checked every second. cedar lists both:",
    )?;
    show(stage)?;
    requests.send_for(stage, Duration::from_secs(1))?;
    stage.say(&format!(
        "A client on cedar's machine sends requests to them: {}.",
        requests.counts()
    ))?;

    instances[BIRCH].stop();
    let since = Instant::now();
    stage.say("birch's instance dies.")?;
    requests.send_until_healthy(stage, 1, "notice that the instance died")?;
    let seconds = since.elapsed().as_secs_f64();
    stage.say(&format!(
        "After {seconds:.1} s, cedar no longer routes requests to it:"
    ))?;
    show(stage)?;
    requests.send_for(stage, Duration::from_secs(1))?;
    stage.say(&format!("Requests kept succeeding: {}.", requests.counts()))?;

    instances[BIRCH] =
        Instance::start(instances[BIRCH].port, NAMES[BIRCH]).or_failed("restart the service")?;
    requests.send_until_healthy(stage, 2, "find the instance again")?;
    stage.say("birch's instance is back.")?;
    instances[ASH].stop();
    stage.processes[ASH].kill().or_failed("stop ash")?;
    let since = Instant::now();
    stage.say("Now ash's whole machine fails, including the agent.")?;
    requests.send_until_healthy(stage, 1, "notice that ash is gone")?;
    let seconds = since.elapsed().as_secs_f64();
    stage.say(&format!(
        "After {seconds:.1} s, cedar no longer routes requests to ash's instance:"
    ))?;
    show(stage)?;
    requests.send_for(stage, Duration::from_secs(1))?;
    stage.say(&format!("No request was lost: {}.", requests.counts()))
}

/// Registers an agent's instance, with a health check.
fn register(stage: &mut Stage<'_>, agent: usize, port: u16) -> CommandResult {
    let url = format!("http://{}:{port}/", Ipv4Addr::LOCALHOST);
    let check = serde_json::json!({ "http": url, "interval": "1s", "timeout": "1s" });
    let service = serde_json::json!({ "service": { "name": "web", "port": port, "check": check } });
    let request = RegisterServices {
        file: "web.json".to_owned(),
        text: service.to_string().into_bytes(),
    };
    let registered = stage.clients[agent].call(&request);
    registered.map(drop).or_failed("register the service")
}

/// Prints the instances as cedar sees them.
fn show(stage: &mut Stage<'_>) -> CommandResult {
    for it in instances(stage)? {
        stage.line(&format!(
            "             web  {:5}  {}:{}  {}",
            it.node, it.address, it.port, it.health
        ))?;
    }
    Ok(())
}

/// Lists all instances that cedar knows.
fn instances(stage: &mut Stage<'_>) -> Result<Vec<ServiceEntry>, Failure> {
    let request = ListServices {
        name: "web".to_owned(),
    };
    stage.clients[CEDAR]
        .call(&request)
        .or_failed("list the services")
}

fn healthy(stage: &mut Stage<'_>) -> Result<Vec<ServiceEntry>, Failure> {
    Ok(instances(stage)?
        .into_iter()
        .filter(|instance| instance.health == "passing")
        .collect())
}
