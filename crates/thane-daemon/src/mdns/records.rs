//! Encoding and parsing of queries and responses.

use std::net::{IpAddr, SocketAddr};

use domain::base::iana::{Class, Opcode, Rcode, Rtype};
use domain::base::message_builder::StaticCompressor;
use domain::base::{Header, Message, MessageBuilder, ParsedRecord, ToName};
use domain::rdata::{A, Aaaa, Ptr, Srv, Txt, ZoneRecordData};

use super::names::{Name, Names, same};

/// Maximum size in bytes of a received packet. An agent's response is about 150 bytes.
pub(super) const PACKET_BYTES_MAX: usize = 4096;

/// How long others may cache a response, in seconds. (hashicorp/mdns: `zone.go`, defaultTTL.)
const TTL_SECONDS: u32 = 120;

/// The priority and weight in our SRV record. (hashicorp/mdns: `zone.go`.)
const PRIORITY: u16 = 10;
const WEIGHT: u16 = 1;

/// Minimum sizes in bytes of a question and a record on the wire. A header that claims more entries
/// than could fit is rejected.
const QUESTION_BYTES_MIN: usize = 5;
const RECORD_BYTES_MIN: usize = 11;

/// The size of the header.
const HEADER_BYTES: usize = 12;

/// The top bit of the class is a flag. In a question, it requests a unicast response. (RFC 6762,
/// section 5.4.)
const HIGHEST_BIT: u16 = 1 << 15;

/// A parsed packet.
#[derive(Debug)]
pub(super) struct Packet {
    pub(super) header: Header,
    questions: Vec<Question>,
    /// Answers and additional records.
    pub(super) records: Vec<Record>,
}

#[derive(Debug)]
struct Question {
    name: Name,
    rtype: Rtype,
    class: Class,
    is_for_sender: bool,
}

/// A received record.
#[derive(Debug)]
pub(super) struct Record {
    pub(super) name: Name,
    pub(super) data: Data,
}

/// The parts of a record's data that we use.
#[derive(Debug)]
pub(super) enum Data {
    Instance(Name),
    Place { port: u16, host: Name },
    Address(IpAddr),
    Other,
}

/// A record that an agent can include in a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Say {
    /// The PTR record that lists the service.
    Service,
    /// The PTR record from the service to the instance.
    Instance,
    /// The SRV record with the instance's port and host.
    Where,
    /// The host's address record.
    Address,
    /// The TXT record that describes the instance.
    Text,
}

/// The records of an agent.
#[derive(Debug, Clone)]
pub(super) struct Identity {
    names: Names,
    address: SocketAddr,
    text: String,
}

impl Identity {
    pub(super) fn new(names: Names, cluster: &str, address: SocketAddr) -> Self {
        Self {
            names,
            address,
            text: format!("Serf '{cluster}' cluster"),
        }
    }

    /// Returns the responses to a packet, all of which go to its sender. There are at most two: one
    /// for the questions that request a unicast response, and one for the others. Only the former
    /// carries the query's ID. (hashicorp/mdns: `server.go`, handleQuery.)
    pub(super) fn answers(&self, packet: &[u8]) -> Vec<Vec<u8>> {
        let Some(packet) = parse(packet) else {
            return Vec::new();
        };
        let header = packet.header;
        if header.qr() || header.opcode() != Opcode::QUERY || header.rcode() != Rcode::NOERROR {
            return Vec::new();
        }
        let mut to_all = Vec::new();
        let mut to_sender = Vec::new();
        for question in &packet.questions {
            let answer = if question.is_for_sender {
                &mut to_sender
            } else {
                &mut to_all
            };
            for say in self.answer(question) {
                // Send each record once even if it is requested twice, so that a small query never
                // gets a large response.
                if !answer.contains(say) {
                    answer.push(*say);
                }
            }
        }
        [(0, to_all), (header.id(), to_sender)]
            .into_iter()
            .filter(|(_id, said)| !said.is_empty())
            .filter_map(|(id, said)| self.packet(id, &said))
            .collect()
    }

    fn answer(&self, question: &Question) -> &'static [Say] {
        if !matches!(question.class, Class::IN | Class::ANY) {
            return &[];
        }
        let name = &question.name;
        let address_type = if self.address.is_ipv4() {
            Rtype::A
        } else {
            Rtype::AAAA
        };
        if same(name, &self.names.enumeration) {
            match question.rtype {
                Rtype::PTR | Rtype::ANY => &[Say::Service],
                _ => &[],
            }
        } else if same(name, &self.names.service) {
            match question.rtype {
                Rtype::PTR | Rtype::ANY => &[Say::Instance, Say::Where, Say::Address, Say::Text],
                _ => &[],
            }
        } else if same(name, &self.names.instance) {
            match question.rtype {
                Rtype::ANY => &[Say::Where, Say::Address, Say::Text],
                Rtype::SRV => &[Say::Where, Say::Address],
                Rtype::TXT => &[Say::Text],
                wanted if wanted == address_type => &[Say::Address],
                _ => &[],
            }
        } else if same(name, &self.names.host) && question.rtype == address_type {
            &[Say::Address]
        } else {
            &[]
        }
    }

    /// Encodes a response. Returns `None` if a record cannot be encoded, which the checks on the
    /// names rule out.
    fn packet(&self, id: u16, said: &[Say]) -> Option<Vec<u8>> {
        let mut packet = MessageBuilder::from_target(StaticCompressor::new(Vec::new())).ok()?;
        packet.header_mut().set_id(id);
        packet.header_mut().set_qr(true);
        packet.header_mut().set_aa(true);
        let mut packet = packet.answer();
        for say in said {
            let (name, data) = self.record(*say)?;
            packet.push((name, TTL_SECONDS, data)).ok()?;
        }
        Some(packet.finish().into_target())
    }

    fn record(&self, say: Say) -> Option<(&Name, ZoneRecordData<Vec<u8>, Name>)> {
        let names = &self.names;
        Some(match say {
            Say::Service => (&names.enumeration, Ptr::new(names.service.clone()).into()),
            Say::Instance => (&names.service, Ptr::new(names.instance.clone()).into()),
            Say::Where => {
                let place = Srv::new(PRIORITY, WEIGHT, self.address.port(), names.host.clone());
                (&names.instance, place.into())
            }
            Say::Address => match self.address.ip() {
                IpAddr::V4(ip) => (&names.host, A::new(ip).into()),
                IpAddr::V6(ip) => (&names.host, Aaaa::new(ip).into()),
            },
            Say::Text => {
                let text = Txt::build_from_slice(self.text.as_bytes()).ok()?;
                (&names.instance, text.into())
            }
        })
    }
}

/// Encodes a query for records of these types.
pub(super) fn question(id: u16, name: &Name, types: &[Rtype]) -> Option<Vec<u8>> {
    let mut packet = MessageBuilder::new_vec();
    packet.header_mut().set_id(id);
    let mut packet = packet.question();
    let pushed = types
        .iter()
        .try_for_each(|wanted| packet.push((name, *wanted)));
    pushed.ok().map(|()| packet.finish())
}

/// Parses a packet. Returns `None` if it is malformed, or its header claims more entries than could
/// fit.
pub(super) fn parse(bytes: &[u8]) -> Option<Packet> {
    let message = Message::from_slice(bytes).ok()?;
    let counts = message.header_counts();
    let questions = usize::from(counts.qdcount());
    let records: usize = [counts.ancount(), counts.nscount(), counts.arcount()]
        .into_iter()
        .map(usize::from)
        .sum();
    if questions * QUESTION_BYTES_MIN + records * RECORD_BYTES_MIN > bytes.len() - HEADER_BYTES {
        return None;
    }
    let (questions, answers, authority, additional) = message.sections().ok()?;
    let questions = questions.map(|question| {
        let question = question.ok()?;
        let class = question.qclass().to_int();
        Some(Question {
            name: question.qname().to_name(),
            rtype: question.qtype(),
            class: Class::from_int(class & !HIGHEST_BIT),
            is_for_sender: class & HIGHEST_BIT != 0,
        })
    });
    let questions = questions.collect::<Option<_>>()?;
    let mut records = answers
        .map(|record| read(&record.ok()?))
        .collect::<Option<Vec<_>>>()?;
    for record in authority {
        read(&record.ok()?)?;
    }
    for record in additional {
        records.push(read(&record.ok()?)?);
    }
    Some(Packet {
        header: message.header(),
        questions,
        records,
    })
}

fn read(record: &ParsedRecord<'_, [u8]>) -> Option<Record> {
    // Ignore the top bit, which is the cache-flush flag. (RFC 6762, section 10.2.)
    let class = Class::from_int(record.class().to_int() & !HIGHEST_BIT);
    let data = match record.rtype() {
        _ if class != Class::IN => Data::Other,
        Rtype::PTR => Data::Instance(
            record
                .to_record::<Ptr<_>>()
                .ok()??
                .data()
                .ptrdname()
                .to_name(),
        ),
        Rtype::SRV => {
            let record = record.to_record::<Srv<_>>().ok()??;
            Data::Place {
                port: record.data().port(),
                host: record.data().target().to_name(),
            }
        }
        Rtype::A => Data::Address(record.to_record::<A>().ok()??.data().addr().into()),
        Rtype::AAAA => Data::Address(record.to_record::<Aaaa>().ok()??.data().addr().into()),
        _ => Data::Other,
    };
    Some(Record {
        name: record.owner().to_name(),
        data,
    })
}
