//! Extracts addresses from responses.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use domain::base::iana::Rtype;

use super::names::{Name, is_instance_of, same};
use super::records::{self, Data, Record};

/// Maximum number of incomplete instances and hosts kept per round. Beyond this, only
/// self-contained responses count, which Serf's and Thane's always are.
const LOOSE_ENDS_MAX: usize = 64;

/// Maximum number of addresses returned per round.
const ADDRESSES_MAX: usize = 512;

/// Collects the responses in one round of queries.
///
/// An agent sends all its records in one packet. Other responders can announce an agent too, and
/// may need follow-up queries, so incomplete responses are kept until the end of the round.
#[derive(Debug)]
pub(super) struct Collector {
    service: Name,
    is_ours: fn(SocketAddr) -> bool,
    places: Vec<Place>,
    hosts: Vec<(Name, IpAddr)>,
    reported: BTreeSet<SocketAddr>,
}

#[derive(Debug)]
struct Place {
    instance: Name,
    port_and_host: Option<(u16, Name)>,
    asked_where: bool,
    asked_address: bool,
}

/// A follow-up query: a name and the record types.
pub(super) type NextQuestion = (Name, &'static [Rtype]);

const WHERE: &[Rtype] = &[Rtype::SRV];
const ADDRESS: &[Rtype] = &[Rtype::A, Rtype::AAAA];

impl Collector {
    /// `is_ours` returns whether a packet with this source comes from this machine.
    pub(super) fn new(service: Name, is_ours: fn(SocketAddr) -> bool) -> Self {
        Self {
            service,
            is_ours,
            places: Vec::new(),
            hosts: Vec::new(),
            reported: BTreeSet::new(),
        }
    }

    /// Processes a packet from `from`, and returns the addresses that are new in this round.
    pub(super) fn take(&mut self, from: SocketAddr, packet: &[u8]) -> Vec<SocketAddr> {
        let Some(packet) = records::parse(packet) else {
            return Vec::new();
        };
        if !packet.header.qr() {
            return Vec::new();
        }
        let records = &packet.records;
        let mut found = Vec::new();
        for record in records {
            match &record.data {
                Data::Place { port, host } if is_instance_of(&record.name, &self.service) => {
                    // Prefer the address record in the same packet, since two machines may have the
                    // same host name.
                    match records.iter().find_map(|other| address_of(other, host)) {
                        Some(ip) => found.push(SocketAddr::new(ip, *port)),
                        None => self.keep_place(&record.name, Some((*port, host))),
                    }
                }
                Data::Instance(instance)
                    if same(&record.name, &self.service)
                        && is_instance_of(instance, &self.service) =>
                {
                    let reported = |other: &Record| {
                        matches!(other.data, Data::Place { .. }) && same(&other.name, instance)
                    };
                    if !records.iter().any(reported) {
                        self.keep_place(instance, None);
                    }
                }
                Data::Address(_) => self.keep_host(record),
                _ => {}
            }
        }
        found.extend(self.completed());
        found.retain(|address| self.is_usable(*address, from));
        found.retain(|address| {
            self.reported.len() < ADDRESSES_MAX && self.reported.insert(*address)
        });
        found
    }

    /// Returns queries for the missing records that have not been requested yet.
    pub(super) fn next_questions(&mut self) -> Vec<NextQuestion> {
        let mut questions = Vec::new();
        let hosts = &self.hosts;
        for place in &mut self.places {
            match &place.port_and_host {
                None if !place.asked_where => {
                    place.asked_where = true;
                    questions.push((place.instance.clone(), WHERE));
                }
                Some((_port, host)) if !place.asked_address && lookup(hosts, host).is_none() => {
                    place.asked_address = true;
                    questions.push((host.clone(), ADDRESS));
                }
                _ => {}
            }
        }
        questions
    }

    fn keep_place(&mut self, instance: &Name, port_and_host: Option<(u16, &Name)>) {
        let known = self
            .places
            .iter()
            .position(|place| same(&place.instance, instance));
        let at = match known {
            Some(at) => at,
            None if self.places.len() >= LOOSE_ENDS_MAX => return,
            None => {
                self.places.push(Place {
                    instance: instance.clone(),
                    port_and_host: None,
                    asked_where: false,
                    asked_address: false,
                });
                self.places.len() - 1
            }
        };
        if let Some((port, host)) = port_and_host {
            self.places[at].port_and_host = Some((port, host.clone()));
        }
    }

    fn keep_host(&mut self, record: &Record) {
        if self.hosts.len() < LOOSE_ENDS_MAX
            && lookup(&self.hosts, &record.name).is_none()
            && let Some(ip) = address_of(record, &record.name)
        {
            self.hosts.push((record.name.clone(), ip));
        }
    }

    fn completed(&self) -> impl Iterator<Item = SocketAddr> {
        self.places.iter().filter_map(|place| {
            let (port, host) = place.port_and_host.as_ref()?;
            Some(SocketAddr::new(lookup(&self.hosts, host)?, *port))
        })
    }

    /// Whether an address can be joined, and is plausible from this sender: a loopback address of
    /// another machine is useless here.
    fn is_usable(&self, address: SocketAddr, from: SocketAddr) -> bool {
        let ip = address.ip();
        let nonsense = address.port() == 0 || ip.is_unspecified() || ip.is_multicast();
        let link_local = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
        let elsewhere = ip.is_loopback() && !(self.is_ours)(from);
        !(nonsense || link_local || elsewhere)
    }
}

fn lookup(hosts: &[(Name, IpAddr)], wanted: &Name) -> Option<IpAddr> {
    hosts
        .iter()
        .find(|(host, _ip)| same(host, wanted))
        .map(|(_host, ip)| *ip)
}

/// Returns the address in a record, if it is an address record for `host`.
fn address_of(record: &Record, host: &Name) -> Option<IpAddr> {
    if !same(&record.name, host) {
        return None;
    }
    match record.data {
        Data::Address(ip) => Some(ip),
        _ => None,
    }
}
