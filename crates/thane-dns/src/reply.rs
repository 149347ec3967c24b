//! Encodes as many records as fit into a response.

use std::net::IpAddr;

use domain::base::iana::{Class, OptRcode, Rcode, Rtype};
use domain::base::message_builder::PushError;
use domain::base::rdata::ComposeRecordData;
use domain::base::record::ComposeRecord;
use domain::base::wire::{Compose, Composer};
use domain::base::{MessageBuilder, RecordData, Ttl};
use domain::rdata::{A, Aaaa, ZoneRecordData};

use crate::Name;
use crate::query::{Edns, Query, refusal};
use crate::zone::{ResponseLimits, Zone};

/// The data of a record.
pub(crate) type Data = ZoneRecordData<Vec<u8>, Name>;

/// The size of the header, which is also the offset of the question's name.
const HEADER_BYTES: usize = 12;
/// The size of a question in bytes, excluding its name.
const QUESTION_BYTES: usize = 4;
/// The size of a record in bytes, excluding its owner name and data.
const RECORD_BYTES: usize = 10;
/// Maximum size of a UDP response without EDNS.
pub(crate) const PLAIN_UDP_BYTES: usize = 512;
/// The size of the OPT record.
const OPT_BYTES: usize = 11;
/// The size of a compression pointer in bytes.
const POINTER_BYTES: usize = 2;
/// The first offset that a compression pointer cannot reach.
const POINTER_END: usize = 1 << 14;

/// A record, and the addresses of the host that it points to.
#[derive(Debug)]
pub(crate) struct Record {
    /// The owner name. `None` means the name in the question.
    pub(crate) owner: Option<Name>,
    pub(crate) data: Data,
    pub(crate) addresses: Vec<IpAddr>,
    /// A host in another domain. Its records of this type still have to be added to `addresses`.
    pub(crate) unresolved: Option<(Name, Rtype)>,
}

impl Record {
    pub(crate) fn new(data: Data) -> Self {
        Self {
            owner: None,
            data,
            addresses: Vec::new(),
            unresolved: None,
        }
    }

    pub(crate) fn address(&self) -> Option<IpAddr> {
        match &self.data {
            Data::A(a) => Some(a.addr().into()),
            Data::Aaaa(aaaa) => Some(aaaa.addr().into()),
            _ => None,
        }
    }

    /// The host that the record points to, at the end of its data.
    fn target(&self) -> Option<&Name> {
        match &self.data {
            Data::Srv(srv) => Some(srv.target()),
            Data::Ns(ns) => Some(ns.nsdname()),
            Data::Cname(cname) => Some(cname.cname()),
            _ => None,
        }
    }
}

/// A response that has not been encoded yet.
#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) rcode: Rcode,
    /// Whether the question was about our domain.
    pub(crate) is_ours: bool,
    pub(crate) answers: Vec<Record>,
    pub(crate) authority: Vec<Record>,
}

impl Reply {
    pub(crate) fn of(answers: Vec<Record>) -> Self {
        Self {
            rcode: Rcode::NOERROR,
            is_ours: true,
            answers,
            authority: Vec::new(),
        }
    }

    pub(crate) fn failure(rcode: Rcode) -> Self {
        Self {
            rcode,
            is_ours: false,
            answers: Vec::new(),
            authority: Vec::new(),
        }
    }

    /// Encodes the response. If records do not fit, they are omitted and the flag is set that makes
    /// clients retry over TCP.
    pub(crate) fn encode(&self, query: &Query, zone: &Zone) -> Vec<u8> {
        self.try_encode(query, zone)
            .unwrap_or_else(|_too_many| refusal(query.header, Rcode::SERVFAIL))
    }

    fn within_limits(&self, query: &Query, limits: ResponseLimits) -> &[Record] {
        let small = limits
            .small_udp_addresses
            .filter(|_| query.answer_bytes_max <= PLAIN_UDP_BYTES);
        match limits.addresses.into_iter().chain(small).min() {
            Some(limit)
                if self
                    .answers
                    .get(limit.get())
                    .is_some_and(|it| it.address().is_some()) =>
            {
                &self.answers[..limit.get()]
            }
            _ => &self.answers,
        }
    }

    fn try_encode(&self, query: &Query, zone: &Zone) -> Result<Vec<u8>, PushError> {
        let mut room = Room::new(query);
        let wanted = self.within_limits(query, zone.limits);
        let [answers, authority] = [wanted, &self.authority].map(|records| room.take(records));
        let is_partial = answers.len() + authority.len() < wanted.len() + self.authority.len();
        let mut message = MessageBuilder::new_vec();
        let header = message.header_mut();
        header.set_id(query.header.id());
        header.set_qr(true);
        header.set_aa(self.is_ours);
        header.set_tc(is_partial && (answers.is_empty() || !zone.limits.omits_truncation));
        header.set_rd(query.header.rd());
        header.set_ra(!zone.settings.recursors.is_empty());
        header.set_rcode(self.rcode);
        let mut message = message.question();
        message.push((&query.name, query.rtype, query.class))?;

        // Host addresses come last, and refer to their owner with a pointer to its earlier
        // occurrence.
        let mut hosts = Vec::new();
        let mut message = message.answer();
        for record in answers {
            message.push(Written {
                owner: owner(record, query),
                ttl: zone.ttl,
                data: &record.data,
            })?;
            if let Some(target) = record.target() {
                let target = Owner::At(message.as_slice().len() - target.len(), target);
                if matches!(record.data, Data::Cname(_)) {
                    // An alias and the addresses of its target both belong in the answer section.
                    for ip in &record.addresses {
                        message.push(Written {
                            owner: target,
                            ttl: zone.ttl,
                            data: &address(*ip),
                        })?;
                    }
                } else {
                    hosts.push((target, &record.addresses));
                }
            }
        }
        let mut message = message.authority();
        for record in authority {
            message.push(Written {
                owner: owner(record, query),
                ttl: zone.ttl,
                data: &record.data,
            })?;
            if let Some(target) = record.target() {
                hosts.push((
                    Owner::At(message.as_slice().len() - target.len(), target),
                    &record.addresses,
                ));
            }
        }
        let mut message = message.additional();
        for (owner, addresses) in hosts {
            for ip in addresses {
                message.push(Written {
                    owner,
                    ttl: zone.ttl,
                    data: &address(*ip),
                })?;
            }
        }
        if let Some(Edns {
            version,
            packet_bytes,
            dnssec_ok,
        }) = query.edns
        {
            message.opt(|opt| {
                opt.set_udp_payload_size(packet_bytes);
                opt.set_dnssec_ok(dnssec_ok);
                if version > 0 {
                    opt.set_rcode(OptRcode::BADVERS);
                }
                Ok(())
            })?;
        }
        Ok(message.finish())
    }
}

fn address(ip: IpAddr) -> Data {
    match ip {
        IpAddr::V4(ip) => Data::A(A::new(ip)),
        IpAddr::V6(ip) => Data::Aaaa(Aaaa::new(ip)),
    }
}

fn owner<'a>(record: &'a Record, query: &'a Query) -> Owner<'a> {
    match &record.owner {
        Some(owner) if !query.name.ends_with(owner) => Owner::Whole(owner),
        Some(owner) => Owner::At(HEADER_BYTES + query.name.len() - owner.len(), owner),
        None => Owner::At(HEADER_BYTES, &query.name),
    }
}

/// The space remaining in a response.
struct Room {
    bytes: usize,
    bytes_max: usize,
}

impl Room {
    fn new(query: &Query) -> Self {
        let bytes = HEADER_BYTES + query.name.len() + QUESTION_BYTES;
        Self {
            bytes: bytes + query.edns.map_or(0, |_| OPT_BYTES),
            bytes_max: query.answer_bytes_max,
        }
    }

    /// Takes as many leading records as fit, together with their addresses.
    fn take<'a>(&mut self, records: &'a [Record]) -> &'a [Record] {
        let fitting = records.iter().take_while(|record| {
            let owner = record.owner.as_ref().map_or(POINTER_BYTES, Name::len);
            let data = record.data.rdlen(false).unwrap_or(u16::MAX);
            let record_bytes = owner + RECORD_BYTES + usize::from(data);
            // A compression pointer can refer to the host name only if the name stays within
            // pointer range even when all addresses precede it.
            let is_near = self.bytes + record_bytes < POINTER_END;
            let host = record
                .target()
                .filter(|_| !is_near)
                .map_or(POINTER_BYTES, Name::len);
            let addresses = record
                .addresses
                .iter()
                .map(|ip| if ip.is_ipv4() { 4 } else { 16 });
            let bytes = record_bytes + addresses.map(|ip| host + RECORD_BYTES + ip).sum::<usize>();
            let fits = self.bytes + bytes <= self.bytes_max;
            self.bytes += if fits { bytes } else { 0 };
            fits
        });
        &records[..fitting.count()]
    }
}

/// The name that a record belongs to.
#[derive(Debug, Clone, Copy)]
enum Owner<'a> {
    /// A name that already appears at this offset in the message.
    At(usize, &'a Name),
    /// A name that has not appeared yet, and is written in full.
    Whole(&'a Name),
}

/// A record that is ready to be encoded.
struct Written<'a> {
    owner: Owner<'a>,
    ttl: Ttl,
    data: &'a Data,
}

impl ComposeRecord for Written<'_> {
    fn compose_record<Target: Composer + ?Sized>(
        &self,
        target: &mut Target,
    ) -> Result<(), Target::AppendError> {
        match self.owner {
            Owner::At(at, _) if at < POINTER_END => (0xc000 | at as u16).compose(target)?,
            Owner::At(_, name) | Owner::Whole(name) => target.append_slice(name.as_slice())?,
        }
        self.data.rtype().compose(target)?;
        Class::IN.compose(target)?;
        self.ttl.compose(target)?;
        self.data.compose_len_rdata(target)
    }
}
