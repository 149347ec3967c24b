//! Parses DNS queries.

use domain::base::iana::{Class, Opcode, Rcode, Rtype};
use domain::base::{Header, Message, MessageBuilder, ToName};

use crate::Name;

/// Maximum size of a UDP response if the client advertises no size. (RFC 1035, section 4.2.1.)
const PACKET_BYTES: usize = 512;
/// Maximum size of any UDP response.
const PACKET_BYTES_MAX: usize = 65_507;
/// Maximum size of a TCP response.
const STREAM_BYTES_MAX: usize = 65_535;

/// The transport over which a query arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    /// A datagram, whose source address may be forged.
    Udp,
    /// A TCP connection.
    Tcp,
}

/// A question, with the relevant fields of its message.
#[derive(Debug, Clone)]
pub(crate) struct Query {
    pub(crate) header: Header,
    /// The queried name, with its original case.
    pub(crate) name: Name,
    pub(crate) rtype: Rtype,
    pub(crate) class: Class,
    pub(crate) edns: Option<Edns>,
    /// Maximum size of the response.
    pub(crate) answer_bytes_max: usize,
}

/// The EDNS parameters of a query. (RFC 6891.)
#[derive(Debug, Clone, Copy)]
pub(crate) struct Edns {
    pub(crate) version: u8,
    /// The maximum packet size that the client accepts.
    pub(crate) packet_bytes: u16,
    pub(crate) dnssec_ok: bool,
}

impl Query {
    /// Parses a query.
    ///
    /// # Errors
    /// The error response to send instead. A message that is not a query gets no response, so that
    /// two servers cannot respond to each other forever.
    pub(crate) fn parse(bytes: &[u8], transport: Transport) -> Result<Self, Option<Vec<u8>>> {
        let message = Message::from_slice(bytes).map_err(|_short| None)?;
        let header = message.header();
        if header.qr() {
            return Err(None);
        }
        if header.opcode() != Opcode::QUERY {
            return Err(Some(refusal(header, Rcode::NOTIMP)));
        }
        let question = message
            .sole_question()
            .map_err(|_malformed| Some(refusal(header, Rcode::FORMERR)))?;
        let edns = message.opt().map(|opt| Edns {
            version: opt.version(),
            packet_bytes: opt.udp_payload_size(),
            dnssec_ok: opt.dnssec_ok(),
        });
        let answer_bytes_max = match (transport, edns) {
            (Transport::Tcp, _) => STREAM_BYTES_MAX,
            (Transport::Udp, None) => PACKET_BYTES,
            (Transport::Udp, Some(edns)) => {
                usize::from(edns.packet_bytes).clamp(PACKET_BYTES, PACKET_BYTES_MAX)
            }
        };
        let name = question.qname().to_name();
        let rtype = question.qtype();
        let class = question.qclass();
        Ok(Self {
            header,
            name,
            rtype,
            class,
            edns,
            answer_bytes_max,
        })
    }

    pub(crate) fn transport(&self) -> Transport {
        if self.answer_bytes_max == STREAM_BYTES_MAX {
            Transport::Tcp
        } else {
            Transport::Udp
        }
    }
}

/// Builds a response with only a header, which is never longer than the query.
pub(crate) fn refusal(queried: Header, rcode: Rcode) -> Vec<u8> {
    let mut message = MessageBuilder::new_vec();
    let header = message.header_mut();
    header.set_id(queried.id());
    header.set_qr(true);
    header.set_opcode(queried.opcode());
    header.set_rd(queried.rd());
    header.set_rcode(rcode);
    message.finish()
}
