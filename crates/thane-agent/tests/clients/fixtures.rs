//! Fixtures for testing Consul clients: agents that serve the API, and small web servers to
//! discover.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

pub(crate) use crate::support::get;
use tempfile::TempDir;
use thane_test_support::TempDirExt as _;

use crate::support::manual::{blocks, own_host};
use crate::support::{self, program, thane, wait_for};

/// The manual page whose examples configure the clients.
pub(crate) const PAGE: &str = include_str!("../../../../docs/how-to/load-balancers.md");

/// Returns the code block of a page that contains this text.
pub(crate) fn block(page: &str, language: &str, text: &str) -> String {
    let found = blocks(page, language)
        .into_iter()
        .find(|block| block.contains(text));
    found.unwrap_or_else(|| panic!("no {language} block contains {text:?}"))
}

/// A temporary directory that is removed on drop.
#[derive(Debug)]
pub(crate) struct Folder(TempDir);

impl Folder {
    pub(crate) fn new(name: &str) -> Self {
        Self(TempDir::with_prefix(format!("thane-{name}-")).unwrap())
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    /// Writes a file, and returns its path.
    pub(crate) fn write(&self, name: &str, text: &str) -> String {
        self.0.write(name, text)
    }
}

/// An agent that serves HTTP and DNS on a dedicated address.
#[derive(Debug)]
pub(crate) struct Agent {
    pub(crate) host: String,
    pub(crate) process: support::Agent,
    /// The token that the methods below send.
    pub(crate) token: String,
}

impl Agent {
    /// Starts an agent, and waits until it responds over HTTP.
    pub(crate) fn start(last: u8, flags: &[&str]) -> Self {
        Self::start_with_token(last, flags, "")
    }

    /// Like [`Self::start`], but for an agent that requires a token.
    pub(crate) fn start_with_token(last: u8, flags: &[&str], token: &str) -> Self {
        Self::start_from(program(), last, flags, token)
    }

    /// Like [`Self::start_with_token`], but with a command that the caller has prepared.
    pub(crate) fn start_from(mut command: Command, last: u8, flags: &[&str], token: &str) -> Self {
        let host = own_host(last);
        command.args([
            "agent",
            "-insecure",
            "-ephemeral",
            "-profile=local",
            &format!("-bind={host}"),
            &format!("-rpc-addr={host}:7373"),
        ]);
        command.args([
            format!("-http-addr={host}:8500"),
            format!("-dns-addr={host}:8600"),
        ]);
        command.args(flags);
        let process = support::Agent::run(command);
        // The agent has bound its ports by now, so no other process can respond.
        process.http_address();
        let agent = Self {
            host,
            process,
            token: String::new(),
        };
        let path = format!(
            "/v1/agent/self?token={}",
            token.replace(' ', "%20").replace('#', "%23")
        );
        wait_for("an agent with HTTP", || {
            match get(&agent.http(), "", &path) {
                Some((200, _)) => Ok(()),
                answer => Err(format!("{answer:?}")),
            }
        });

        agent
    }

    pub(crate) fn http(&self) -> String {
        format!("{}:8500", self.host)
    }

    pub(crate) fn dns(&self) -> String {
        format!("{}:8600", self.host)
    }

    /// Returns the environment that points clients at this agent's RPC address.
    pub(crate) fn env(&self) -> BTreeMap<String, String> {
        BTreeMap::from([
            ("SERF_RPC_ADDR".to_owned(), format!("{}:7373", self.host)),
            ("SERF_RPC_AUTH".to_owned(), self.token.clone()),
        ])
    }

    /// Retries a command, whose words are separated by spaces, until it succeeds. Returns its
    /// output.
    pub(crate) fn run(&self, command: &str) -> String {
        let words: Vec<_> = command.split(' ').collect();
        wait_for(command, || {
            let result = thane(&words, &self.env());
            match result.exit_code {
                Some(0) => Ok(result.stdout),
                _ => Err(format!("{result:?}")),
            }
        })
    }

    pub(crate) fn signal(&self, name: &str) {
        self.process.signal(name.trim_start_matches('-'));
    }

    /// Registers a server as an instance of `web` with a check every second, and waits until it is
    /// healthy.
    pub(crate) fn register_web(&self, id: &str, site: &Site) {
        let address = format!("-address={}", site.host);
        let port = format!("-port={}", site.port);
        let check = format!("-check-http=http://{}/", site.address());
        let id_flag = format!("-id={id}");
        let tag = "-tag=traefik.enable=true";
        let register = [
            "services",
            "register",
            "-name=web",
            "-check-interval=1s",
            "-tag=metrics",
        ];
        let answer = thane(
            &[&register[..], &[&id_flag, &address, &port, &check, tag]].concat(),
            &self.env(),
        );
        assert_eq!(answer.exit_code, Some(0), "{answer:?}");
        wait_for("a healthy service", || {
            let answer = get(
                &self.http(),
                "",
                &format!("/v1/health/service/web?passing&token={}", self.token),
            )
            .unwrap_or_default();
            if answer.1.contains(&format!("\"ID\":\"{id}\"")) {
                Ok(())
            } else {
                Err(answer.1)
            }
        });
    }
}

/// A web server that responds to every request with its name. It closes its port on drop.
#[derive(Debug)]
pub(crate) struct Site {
    pub(crate) host: String,
    pub(crate) port: u16,
    is_over: Arc<AtomicBool>,
    server: Option<JoinHandle<()>>,
}

impl Site {
    pub(crate) fn start(last: u8, name: &'static str) -> Self {
        Self::start_at(last, 0, name)
    }

    pub(crate) fn start_at(last: u8, port: u16, name: &'static str) -> Self {
        let host = own_host(last);
        let listener = TcpListener::bind((host.as_str(), port)).unwrap();
        let port = listener.local_addr().unwrap().port();
        let is_over = Arc::new(AtomicBool::new(false));
        let is_closed = Arc::clone(&is_over);
        let server = std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                if is_closed.load(Ordering::Relaxed) {
                    break;
                }
                std::thread::spawn(move || answer(&stream, name));
            }
        });
        Self {
            host,
            port,
            is_over,
            server: Some(server),
        }
    }

    pub(crate) fn address(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    /// Returns the server's endpoint with its `addr` DNS name in place of the IP address.
    pub(crate) fn name_in_dns(&self) -> String {
        let hex: Vec<_> = self
            .host
            .split('.')
            .map(|octet| format!("{:02x}", octet.parse::<u8>().unwrap()))
            .collect();
        format!("{}.addr.dc1.consul:{}", hex.concat(), self.port)
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        _ = TcpStream::connect(self.address());
        _ = self.server.take().map(JoinHandle::join);
    }
}

/// Serves one request. TCP checks connect without sending any.
fn answer(stream: &TcpStream, name: &str) {
    _ = stream.set_read_timeout(Some(Duration::from_secs(5)));
    let mut request = BufReader::new(stream).lines().map_while(Result::ok);
    if request.any(|line| line.is_empty()) {
        let length = name.len();
        _ = write!(
            &*stream,
            "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{name}"
        );
    }
}

/// Requests `web` from a load balancer until consecutive responses are exactly these.
pub(crate) fn wait_for_answers(balancer: &str, wanted: &[(u16, &str)]) {
    wait_for("responses from the load balancer", || {
        let answers: Vec<_> = (0..6)
            .map(|_| get(balancer, "web", "/").unwrap_or_default())
            .collect();
        let is_one = |answer: &(u16, String), wanted: &(u16, &str)| {
            answer.0 == wanted.0 && answer.1.starts_with(wanted.1)
        };
        let is_known = |answer: &(u16, String)| wanted.iter().any(|wanted| is_one(answer, wanted));
        let is_there = |wanted: &(u16, &str)| answers.iter().any(|answer| is_one(answer, wanted));
        if answers.iter().all(is_known) && wanted.iter().all(is_there) {
            Ok(())
        } else {
            Err(format!("{answers:?}"))
        }
    });
}

/// Queries a DNS server until it resolves a name to this IPv4 address.
pub(crate) fn wait_for_address(server: &str, name: &str, address: &str) {
    // The header asks one question with recursion, and the question ends with type A and class IN.
    let mut query = vec![0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.') {
        query.push(label.len() as u8);
        query.extend(label.bytes());
    }
    query.extend([0, 0, 1, 0, 1]);
    let record = [&[0, 4][..], &address.parse::<Ipv4Addr>().unwrap().octets()].concat();
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket
        .set_read_timeout(Some(Duration::from_secs(1)))
        .unwrap();
    wait_for(name, || {
        let mut response = [0; 512];
        let size = socket
            .send_to(&query, server)
            .and_then(|_| socket.recv(&mut response));
        let response = &response[..size.map_err(|error| error.to_string())?];
        if response.windows(record.len()).any(|bytes| bytes == record) {
            Ok(())
        } else {
            Err(format!("{response:?}"))
        }
    });
}
