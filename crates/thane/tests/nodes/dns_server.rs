//! A small DNS server on loopback, whose records a test can change while it serves queries.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use domain::base::iana::{Rcode, Rtype};
use domain::base::message_builder::AnswerBuilder;
use domain::base::{Message, MessageBuilder};
use domain::rdata::{A, Aaaa, Cname, Srv, ZoneRecordData};

type Name = domain::base::Name<Vec<u8>>;

/// How the server behaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Manner {
    /// Responds normally.
    Ordinary,
    /// Truncates every UDP response, so that clients must use TCP.
    Truncating,
    /// Refuses every query.
    Refusing,
    /// Responds with garbage.
    Babbling,
    /// Receives queries but never responds.
    Silent,
}

/// A DNS record.
#[derive(Debug, Clone)]
pub(crate) enum Record {
    Address(IpAddr),
    Alias(String),
    Service {
        priority: u16,
        weight: u16,
        port: u16,
        host: String,
    },
}

impl Record {
    /// A service's host and port. All such records have the same priority.
    pub(crate) fn service(host: &str, port: u16) -> Self {
        Self::Service {
            priority: 1,
            weight: 1,
            port,
            host: host.to_owned(),
        }
    }

    pub(crate) fn address(text: &str) -> Self {
        Self::Address(text.parse().unwrap())
    }

    fn rtype(&self) -> Rtype {
        match self {
            Self::Address(IpAddr::V4(_)) => Rtype::A,
            Self::Address(IpAddr::V6(_)) => Rtype::AAAA,
            Self::Alias(_) => Rtype::CNAME,
            Self::Service { .. } => Rtype::SRV,
        }
    }

    fn data(&self) -> ZoneRecordData<Vec<u8>, Name> {
        match self {
            Self::Address(IpAddr::V4(ip)) => A::new(*ip).into(),
            Self::Address(IpAddr::V6(ip)) => Aaaa::new(*ip).into(),
            Self::Alias(name) => Cname::new(name.parse::<Name>().unwrap()).into(),
            Self::Service {
                priority,
                weight,
                port,
                host,
            } => Srv::new(*priority, *weight, *port, host.parse::<Name>().unwrap()).into(),
        }
    }
}

struct Zone {
    manner: Manner,
    names: BTreeMap<String, Vec<Record>>,
    /// Domains for which queries fail.
    failing: Vec<String>,
    /// The queries so far, such as `udp SRV _serf._tcp.test`.
    asked: Vec<String>,
}

/// A running server, which stops when it is dropped.
pub(crate) struct DnsServer {
    addr: SocketAddr,
    zone: Arc<Mutex<Zone>>,
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl DnsServer {
    /// Starts a server without records on a free port of this loopback address.
    pub(crate) fn start(ip: &str) -> Self {
        loop {
            let tcp = TcpListener::bind((ip, 0)).unwrap();
            // The same port may be taken for UDP.
            if let Ok(udp) = UdpSocket::bind(tcp.local_addr().unwrap()) {
                return Self::serve(udp, tcp);
            }
        }
    }

    /// Starts a server without records on this address and port.
    pub(crate) fn start_at(addr: &str) -> Self {
        Self::serve(
            UdpSocket::bind(addr).unwrap(),
            TcpListener::bind(addr).unwrap(),
        )
    }

    fn serve(udp: UdpSocket, tcp: TcpListener) -> Self {
        let addr = udp.local_addr().unwrap();
        let zone = Zone {
            manner: Manner::Ordinary,
            names: BTreeMap::new(),
            failing: Vec::new(),
            asked: Vec::new(),
        };
        let zone = Arc::new(Mutex::new(zone));
        let stop = Arc::new(AtomicBool::new(false));
        let threads = vec![
            thread::spawn({
                let zone = Arc::clone(&zone);
                let stop = Arc::clone(&stop);
                move || serve_packets(&udp, &zone, &stop)
            }),
            thread::spawn({
                let zone = Arc::clone(&zone);
                let stop = Arc::clone(&stop);
                move || serve_streams(&tcp, &zone, &stop)
            }),
        ];
        Self {
            addr,
            zone,
            stop,
            threads,
        }
    }

    /// Its address and port.
    pub(crate) fn addr(&self) -> String {
        self.addr.to_string()
    }

    /// Replaces a name's records. The name exists even if the list is empty.
    pub(crate) fn set(&self, name: &str, records: impl IntoIterator<Item = Record>) {
        lock(&self.zone)
            .names
            .insert(name.to_owned(), records.into_iter().collect());
    }

    /// Makes queries for names in this domain fail from now on.
    pub(crate) fn fail(&self, domain: &str) {
        lock(&self.zone).failing.push(domain.to_owned());
    }

    pub(crate) fn behave(&self, manner: Manner) {
        lock(&self.zone).manner = manner;
    }

    /// Returns the queries since the last call.
    pub(crate) fn take_asked(&self) -> Vec<String> {
        std::mem::take(&mut lock(&self.zone).asked)
    }
}

impl Drop for DnsServer {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
        // Wake both threads. Either may already have exited.
        if let Ok(socket) = UdpSocket::bind((self.addr.ip(), 0)) {
            drop(socket.send_to(&[0], self.addr));
        }
        drop(TcpStream::connect(self.addr));
        for thread in self.threads.drain(..) {
            drop(thread.join());
        }
    }
}

fn lock(zone: &Mutex<Zone>) -> std::sync::MutexGuard<'_, Zone> {
    zone.lock().unwrap_or_else(PoisonError::into_inner)
}

fn serve_packets(socket: &UdpSocket, zone: &Mutex<Zone>, stop: &AtomicBool) {
    let mut buffer = [0; 1500];
    while let Ok((bytes, from)) = socket.recv_from(&mut buffer) {
        if stop.load(Ordering::SeqCst) {
            return;
        }
        if let Some(answer) = answer(&buffer[..bytes], "udp", zone) {
            drop(socket.send_to(&answer, from));
        }
    }
}

fn serve_streams(listener: &TcpListener, zone: &Mutex<Zone>, stop: &AtomicBool) {
    while let Ok((mut stream, _)) = listener.accept() {
        if stop.load(Ordering::SeqCst) {
            return;
        }
        stream
            .set_read_timeout(Some(Duration::from_secs(5)))
            .unwrap();
        // A client that disconnects gets no response.
        drop(serve_stream(&mut stream, zone));
    }
}

fn serve_stream(stream: &mut TcpStream, zone: &Mutex<Zone>) -> std::io::Result<()> {
    let mut length = [0; 2];
    stream.read_exact(&mut length)?;
    let mut question = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut question)?;
    if let Some(answer) = answer(&question, "tcp", zone) {
        stream.write_all(&(answer.len() as u16).to_be_bytes())?;
        stream.write_all(&answer)?;
    }
    Ok(())
}

fn answer(question: &[u8], way: &str, zone: &Mutex<Zone>) -> Option<Vec<u8>> {
    let query = Message::from_slice(question).ok()?;
    let asked = query.first_question()?;
    let name = asked.qname().to_string();
    let rtype = asked.qtype();
    let mut zone = lock(zone);
    zone.asked.push(format!("{way} {rtype} {name}"));
    let mut reply = MessageBuilder::new_vec();
    reply.header_mut().set_id(query.header().id());
    reply.header_mut().set_qr(true);
    reply.header_mut().set_ra(true);
    let mut reply = reply.question();
    reply.push(asked).unwrap();
    let mut reply = reply.answer();
    match zone.manner {
        Manner::Silent => return None,
        Manner::Refusing => reply.header_mut().set_rcode(Rcode::REFUSED),
        Manner::Truncating if way == "udp" => reply.header_mut().set_tc(true),
        Manner::Babbling => {
            // A valid header, so that the client accepts it as the response, followed by
            // undecodable bytes.
            let mut bytes = reply.finish();
            bytes[7] = 9;
            bytes.extend([0xc0; 40]);
            return Some(bytes);
        }
        _ if zone
            .failing
            .iter()
            .any(|domain| name.ends_with(domain.as_str())) =>
        {
            reply.header_mut().set_rcode(Rcode::SERVFAIL);
        }
        Manner::Ordinary | Manner::Truncating => fill(&mut reply, &name, rtype, &zone.names),
    }
    Some(reply.finish())
}

fn fill(
    reply: &mut AnswerBuilder<Vec<u8>>,
    name: &str,
    rtype: Rtype,
    names: &BTreeMap<String, Vec<Record>>,
) {
    let Some((mut owner, mut records)) = names.get_key_value(name) else {
        reply.header_mut().set_rcode(Rcode::NXDOMAIN);
        return;
    };
    let mut push = |owner: &str, record: &Record| {
        reply
            .push((owner.parse::<Name>().unwrap(), 1, record.data()))
            .unwrap();
    };
    while let [alias @ Record::Alias(to)] = &records[..] {
        push(owner, alias);
        let Some(next) = names.get_key_value(to) else {
            return;
        };
        (owner, records) = next;
    }
    records
        .iter()
        .filter(|found| found.rtype() == rtype)
        .for_each(|found| push(owner, found));
}
