//! A DNS client that formats responses as text.

use std::net::SocketAddr;
use std::time::Duration;

use domain::base::iana::{Opcode, Rtype};
use domain::base::name::ParsedName;
use domain::base::{Message, MessageBuilder, Name, RecordSection};
use domain::rdata::AllRecordData;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

const PATIENCE: Duration = Duration::from_secs(20);

/// A query with all its options.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Question<'a> {
    pub(crate) name: &'a str,
    pub(crate) rtype: Rtype,
    pub(crate) edns: Option<u16>,
    pub(crate) rd: bool,
}

impl<'a> Question<'a> {
    pub(crate) fn new(name: &'a str, rtype: Rtype) -> Self {
        Self {
            name,
            rtype,
            edns: None,
            rd: true,
        }
    }

    pub(crate) fn bytes(&self) -> Vec<u8> {
        let mut message = MessageBuilder::new_vec();
        message.header_mut().set_id(0x1234);
        message.header_mut().set_opcode(Opcode::QUERY);
        message.header_mut().set_rd(self.rd);
        let mut message = message.question();
        message
            .push((self.name.parse::<Name<Vec<u8>>>().unwrap(), self.rtype))
            .unwrap();
        let mut message = message.additional();
        if let Some(size) = self.edns {
            message
                .opt(|opt| {
                    opt.set_udp_payload_size(size);
                    Ok(())
                })
                .unwrap();
        }
        message.finish()
    }
}

/// A response as text, similar to the output of `dig`.
#[expect(
    clippy::struct_field_names,
    reason = "the fields are named after the DNS sections"
)]
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Answer {
    pub(crate) rcode: String,
    pub(crate) flags: String,
    pub(crate) edns: Option<u16>,
    pub(crate) answer: Vec<String>,
    pub(crate) authority: Vec<String>,
    pub(crate) additional: Vec<String>,
    pub(crate) bytes: usize,
}

impl Answer {
    pub(crate) fn read(bytes: &[u8]) -> Self {
        let message = Message::from_slice(bytes).unwrap();
        let header = message.header();
        assert_eq!(header.id(), 0x1234);
        let flags = [
            ("QR", header.qr()),
            ("AA", header.aa()),
            ("TC", header.tc()),
            ("RD", header.rd()),
            ("RA", header.ra()),
        ];
        let flags: Vec<_> = flags
            .into_iter()
            .filter(|(_, is_set)| *is_set)
            .map(|(name, _)| name)
            .collect();
        let sections = message.sections().unwrap();
        Self {
            rcode: header.rcode().to_string(),
            flags: flags.join(" "),
            edns: message.opt().map(|opt| opt.udp_payload_size()),
            answer: texts(sections.1),
            authority: texts(sections.2),
            additional: texts(sections.3),
            bytes: bytes.len(),
        }
    }
}

fn texts(section: RecordSection<'_, [u8]>) -> Vec<String> {
    let mut texts = Vec::new();
    for record in section {
        let record = record.unwrap();
        if record.rtype() == Rtype::OPT {
            continue;
        }
        let record = record
            .to_any_record::<AllRecordData<&[u8], ParsedName<&[u8]>>>()
            .unwrap();
        let dot = if record.rtype() == Rtype::SRV {
            "."
        } else {
            ""
        };
        texts.push(format!("{record}{dot}"));
    }
    texts
}

pub(crate) async fn by_packet(server: SocketAddr, question: &[u8]) -> Option<Vec<u8>> {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    socket.connect(server).await.unwrap();
    socket.send(question).await.unwrap();
    let mut answer = vec![0; 65_535];
    let length = timeout(PATIENCE, socket.recv(&mut answer))
        .await
        .ok()?
        .unwrap();
    answer.truncate(length);
    Some(answer)
}

/// A TCP connection for several queries.
pub(crate) struct Connection(TcpStream);

impl Connection {
    pub(crate) async fn open(server: SocketAddr) -> Self {
        Self(TcpStream::connect(server).await.unwrap())
    }

    pub(crate) async fn send(&mut self, question: &[u8]) {
        let mut bytes = (question.len() as u16).to_be_bytes().to_vec();
        bytes.extend(question);
        self.0.write_all(&bytes).await.unwrap();
    }

    /// Returns the next response, or `None` if the server has closed the connection.
    pub(crate) async fn receive(&mut self) -> Option<Vec<u8>> {
        let read = async {
            let length = self.0.read_u16().await.ok()?;
            let mut answer = vec![0; length.into()];
            self.0.read_exact(&mut answer).await.unwrap();
            Some(answer)
        };
        timeout(PATIENCE, read)
            .await
            .expect("the server neither responded nor closed the connection")
    }
}

pub(crate) async fn ask(server: SocketAddr, name: &str, rtype: Rtype) -> Answer {
    Answer::read(
        &by_packet(server, &Question::new(name, rtype).bytes())
            .await
            .unwrap(),
    )
}
