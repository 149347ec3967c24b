//! Looks up the records for a name in the catalog.

use std::borrow::Cow;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use domain::base::iana::{Class, Rcode, Rtype};
use domain::base::{Serial, Ttl};
use domain::rdata::{A, Aaaa, Cname, Ns, Ptr, Soa, Srv, Txt};
use thane::access::{Kind, Need, Principal};
use thane::services::catalog::Node;
use thane::services::prepared::Match;
use thane::services::{Health, Index, Instance, Subject};

use crate::Name;
use crate::names::{QueryName, digits};
use crate::query::Query;
use crate::reply::{Data, PLAIN_UDP_BYTES, Record, Reply};
use crate::zone::{Zone, under};

/// Maximum length of a chain of host names.
const ALIASES_MAX: usize = 3;
/// The times of the SOA record, in seconds. (Consul: `config/default.go`.)
const REFRESH_SECONDS: u32 = 3600;
const RETRY_SECONDS: u32 = 600;
const EXPIRE_SECONDS: u32 = 86_400;
/// The SRV priority of every instance. It is the same for all, so the weights alone distribute the
/// load.
const PRIORITY: u16 = 1;
/// The size of the smallest record, an IPv4 address.
const RECORD_BYTES_MIN: usize = 16;
/// Maximum number of instances and nodes that one query examines to resolve host names. Without a
/// limit, a large service whose addresses name another large service would take quadratic time.
/// Clients look up the remaining names themselves.
const VISITS_MAX: usize = 20_000;

/// By default, `HAProxy` asks for 512 bytes with EDNS, uses a truncated SRV response, and drops each
/// server that is missing from it. For such a query, only the records that surely fit rotate.
const STABLE_ROTATION: usize = 3;

/// Returns the reply to a query. `turn` rotates the records. Services and nodes that `principal`
/// may not read are treated as nonexistent.
pub(crate) fn reply(
    query: &Query,
    index: &Index,
    zone: &Zone,
    principal: &Principal,
    turn: usize,
) -> Reply {
    let is_small_edns = query.edns.is_some() && query.answer_bytes_max <= PLAIN_UDP_BYTES;
    let records_max = query.answer_bytes_max / RECORD_BYTES_MIN + 1;
    Lookup {
        index,
        zone,
        principal,
        turn,
        rotated_max: if is_small_edns {
            STABLE_ROTATION
        } else {
            usize::MAX
        },
        records_max,
        visits: Cell::new(0),
    }
    .reply(query)
}

/// Returns the reply to a query whose name stands for these instances, in this order.
pub(crate) fn reply_with(
    matches: &[Match],
    query: &Query,
    index: &Index,
    zone: &Zone,
    principal: &Principal,
) -> Reply {
    let records_max = query.answer_bytes_max / RECORD_BYTES_MIN + 1;
    let lookup = Lookup {
        index,
        zone,
        principal,
        turn: 0,
        rotated_max: usize::MAX,
        records_max,
        visits: Cell::new(0),
    };
    let instances = matches.iter().map(|found| &found.instance);
    lookup.reply_of(lookup.instances(instances, query.rtype, 0))
}

/// The state of one query.
#[derive(Debug)]
struct Lookup<'a> {
    index: &'a Index,
    zone: &'a Zone,
    principal: &'a Principal,
    turn: usize,
    /// The number of leading SRV records that rotate.
    rotated_max: usize,
    /// Maximum number of records to collect. This is more than fit into a response, so that the
    /// response is still marked as truncated.
    records_max: usize,
    /// See [`VISITS_MAX`].
    visits: Cell<usize>,
}

/// The result of looking up a name.
#[derive(Debug)]
enum Found {
    /// The records of the requested type. Empty if the name has only other types.
    Records(Vec<Record>),
    /// The name does not exist, or has no healthy instances.
    Nothing,
}

/// The health of the last node. Instances are ordered by node, so the checks of a node with many
/// instances are evaluated only once.
#[derive(Debug, Default)]
struct HealthMemo(Option<(Arc<Node>, Health)>);

impl HealthMemo {
    fn health(&mut self, Instance { node, service, .. }: &Instance) -> Health {
        self.0.take_if(|(last, _)| !Arc::ptr_eq(last, node));
        let (_, of_node) = self
            .0
            .get_or_insert_with(|| (Arc::clone(node), Health::worst(&node.checks)));
        Health::worst(&service.checks).max(*of_node)
    }
}

impl Lookup<'_> {
    fn reply(&self, query: &Query) -> Reply {
        if query.edns.is_some_and(|edns| edns.version > 0) {
            // The OPT record of the response carries the error.
            return Reply::failure(Rcode::NOERROR);
        }
        if !matches!(query.class, Class::IN | Class::ANY) {
            return Reply::failure(Rcode::REFUSED);
        }
        let found = match QueryName::read(&query.name, query.rtype, self.zone) {
            QueryName::Elsewhere => return Reply::failure(Rcode::REFUSED),
            QueryName::Reverse(ip) => {
                return match self
                    .owner(ip)
                    .filter(|_| matches!(query.rtype, Rtype::PTR | Rtype::ANY))
                {
                    Some(name) => Reply::of(vec![Record::new(Data::Ptr(Ptr::new(name)))]),
                    None => Reply::failure(Rcode::REFUSED),
                };
            }
            // At SERVFAIL, musl would give up the rest of its search list.
            QueryName::OtherDatacenter(_) => Found::Nothing,
            QueryName::Origin => {
                let reply = self.origin(query.rtype);
                if !reply.answers.is_empty() {
                    return reply;
                }
                Found::Records(Vec::new())
            }
            queried => match self.find(&queried, query.rtype, 0) {
                Found::Nothing if self.exists_without_records(&query.name, queried) => {
                    Found::Records(Vec::new())
                }
                found => found,
            },
        };
        self.reply_of(found)
    }

    fn reply_of(&self, found: Found) -> Reply {
        let (rcode, answers) = match found {
            Found::Records(answers) => (Rcode::NOERROR, answers),
            Found::Nothing => (Rcode::NXDOMAIN, Vec::new()),
        };
        let authority = if answers.is_empty() {
            vec![self.soa()]
        } else {
            Vec::new()
        };
        Reply {
            rcode,
            authority,
            ..Reply::of(answers)
        }
    }

    fn find(&self, queried: &QueryName, rtype: Rtype, aliases: usize) -> Found {
        match queried {
            QueryName::Service { name, tag } => self.service(name, tag, rtype, aliases),
            QueryName::Node(name) => self.node(name).map_or(Found::Nothing, |node| {
                let mut records = self.host(&self.node_hosts(node, rtype), rtype, aliases);
                let is_alias = matches!(
                    records[..],
                    [Record {
                        data: Data::Cname(_),
                        ..
                    }]
                );
                if matches!(rtype, Rtype::TXT | Rtype::ANY) && !is_alias {
                    records.extend(texts(node));
                }
                Found::Records(records)
            }),
            QueryName::Address(ip) => {
                Found::Records(address(*ip, rtype).into_iter().map(Record::new).collect())
            }
            _ => Found::Nothing,
        }
    }

    /// Returns whether a name has subdomains, or records of another type. Resolvers walk down from
    /// the domain (RFC 9156), and treat NXDOMAIN as denying everything below a name (RFC 8020).
    fn exists_without_records(&self, name: &Name, queried: QueryName) -> bool {
        // `_web._tcp.consul` has only SRV records.
        let is_short_form = queried == QueryName::Nothing;
        match if is_short_form {
            QueryName::read(name, Rtype::SRV, self.zone)
        } else {
            queried
        } {
            QueryName::Branch => true,
            QueryName::Node(name) => self.nodes().any(|node| is_below(&node.name, &name)),
            QueryName::Service { name, tag } if tag.is_empty() && name.starts_with('_') => {
                let tag = &name[1..];
                tag.eq_ignore_ascii_case("tcp")
                    || !self.healthy(self.index.instances(), tag).is_empty()
            }
            QueryName::Service { name, tag } if is_short_form => {
                !self.healthy(self.index.service(&name), &tag).is_empty()
            }
            QueryName::Service { name, tag } if !tag.is_empty() => {
                let below = self.index.service(&name).filter(|instance| {
                    instance
                        .service
                        .tags
                        .iter()
                        .any(|longer| is_below(longer, &tag))
                });
                !self.healthy(below, "").is_empty()
            }
            _ => false,
        }
    }

    // ---- services ----

    fn service(&self, name: &str, tag: &str, rtype: Rtype, aliases: usize) -> Found {
        let instances = self.index.service(name).inspect(|_| {
            if aliases > 0 {
                self.visit();
            }
        });
        let found = self.instances(
            self.healthy(instances, tag).iter().map(AsRef::as_ref),
            rtype,
            aliases,
        );
        if self.principal.is_restricted()
            && matches!(found, Found::Nothing)
            && let Some(Instance { service, node, .. }) = self.index.service(name).next()
        {
            // This only records a refusal, so that an operator can find out why the name does not
            // resolve.
            _ = self.principal.require_all(&[
                Need::read(Kind::Service, &service.name),
                Need::read(Kind::Node, &*node.name),
            ]);
        }
        found
    }

    fn instances<'i>(
        &self,
        healthy: impl Iterator<Item = &'i Instance>,
        rtype: Rtype,
        aliases: usize,
    ) -> Found {
        let mut healthy = healthy.peekable();
        if healthy.peek().is_none() {
            return Found::Nothing;
        }
        if rtype == Rtype::SRV {
            let mut instances: Vec<_> = healthy.collect();
            let rotated = instances.len().min(self.rotated_max);
            instances[..rotated].rotate_left(self.turn % rotated);
            return Found::Records(self.places(instances.into_iter(), aliases));
        }
        let hosts: Vec<_> = healthy
            .flat_map(|instance| self.instance_hosts(instance, rtype))
            .collect();
        Found::Records(self.host(&hosts, rtype, aliases))
    }

    /// Returns the instances that may be served and have this tag, unless it is empty.
    fn healthy<'i>(
        &self,
        instances: impl Iterator<Item = &'i Instance>,
        tag: &str,
    ) -> Vec<Cow<'i, Instance>> {
        let worst = if self.zone.settings.only_passing {
            Health::Passing
        } else {
            Health::Warning
        };
        let has_tag = move |instance: &&Instance| {
            tag.is_empty()
                || instance
                    .service
                    .tags
                    .iter()
                    .any(|other| other.eq_ignore_ascii_case(tag))
        };
        let visible = instances.filter(|instance| self.principal.sees_instance(instance));
        let mut memo = HealthMemo::default();
        // The responder turns NXDOMAIN into SERVFAIL if the catalog is incomplete.
        self.index
            .select(visible.filter(has_tag), |instance| {
                memo.health(instance) <= worst
            })
            .unwrap_or_default()
    }

    fn visit(&self) {
        self.visits.set(self.visits.get() + 1);
    }

    /// Returns the SRV records of instances, in the same order.
    fn places<'i>(
        &self,
        healthy: impl Iterator<Item = &'i Instance>,
        aliases: usize,
    ) -> Vec<Record> {
        let mut places = BTreeSet::new();
        let mut targets = BTreeSet::new();
        let mut records = Vec::new();
        let mut memo = HealthMemo::default();
        for instance in healthy {
            if records.len() == self.records_max {
                break;
            }
            let address = instance.address();
            let node = if self.is_at_its_node(instance) {
                &*instance.node.name
            } else {
                ""
            };
            let port = u16::try_from(instance.service.port).unwrap_or(0);
            if !places.insert((node, address, port)) {
                continue;
            }
            let is_first = targets.insert((node, address));
            let ip = address.parse::<IpAddr>();
            let target = match &ip {
                Ok(ip) => under(node, &self.zone.nodes)
                    .or_else(|| under(&digits(*ip), &self.zone.addresses)),
                Err(_name) => host_name(address),
            };
            let Some(target) = target else { continue };
            let weights = instance.service.weights;
            let weight = if memo.health(instance) == Health::Passing {
                weights.passing
            } else {
                weights.warning
            };
            let weight = weight.clamp(0, u16::MAX.into()) as u16;
            let mut record =
                Record::new(Data::Srv(Srv::new(PRIORITY, weight, port, target.clone())));
            match ip {
                Ok(ip) if is_first => record.addresses = vec![ip],
                Err(_name) if is_first => self.follow(&mut record, target, Rtype::ANY, aliases),
                _ => {}
            }
            records.push(record);
        }
        records
    }

    /// Whether the node's name resolves to the instance's address. If not, a name derived from the
    /// address is used, so that each name has one address.
    fn is_at_its_node(&self, instance: &Instance) -> bool {
        let node = &instance.node;
        let is_known_by_name = || {
            self.index
                .node(&node.name)
                .is_some_and(|named| named.address == node.address)
        };
        instance.address() == node.address && (node.is_member() || is_known_by_name())
    }

    // ---- addresses and host names ----

    /// Returns the addresses of an instance that may suit a record type. As in Consul, `lan_ipv4`
    /// and `lan_ipv6` take precedence over the main address, and a service without an address has
    /// its node's.
    fn instance_hosts<'i>(&'i self, instance: &'i Instance, rtype: Rtype) -> [&'i str; 2] {
        let service = &instance.service;
        let fallback = match service.address.as_str() {
            "" => self.node_hosts(&instance.node, rtype),
            address => [address; 2],
        };
        with_tagged(fallback, rtype, |name| {
            Some(&service.tagged_addresses.get(name)?.address)
        })
    }

    fn node_hosts<'i>(&'i self, node: &'i Node, rtype: Rtype) -> [&'i str; 2] {
        let external = self.index.external_node(node);
        with_tagged([&node.address; 2], rtype, |name| {
            external?.tagged_addresses.get(name)
        })
    }

    /// Returns the records for a name with these addresses. If they are all host names, the result
    /// is a CNAME to one of them.
    fn host(&self, hosts: &[&str], rtype: Rtype, aliases: usize) -> Vec<Record> {
        let mut seen = BTreeSet::new();
        let ips = hosts.iter().filter_map(|host| host.parse::<IpAddr>().ok());
        let mut ips: Vec<_> = ips.filter(|ip| seen.insert(*ip)).collect();
        if !ips.is_empty() {
            ips.retain(|ip| address(*ip, rtype).is_some());
            let turn = self.turn.checked_rem(ips.len()).unwrap_or(0);
            ips.rotate_left(turn);
            ips.truncate(self.records_max);
            return ips
                .into_iter()
                .filter_map(|ip| address(ip, rtype))
                .map(Record::new)
                .collect();
        }
        let mut names: Vec<_> = hosts.iter().filter_map(|host| host_name(host)).collect();
        if names.is_empty() {
            return Vec::new();
        }
        let name = names.swap_remove(self.turn % names.len());
        let mut record = Record::new(Data::Cname(Cname::new(name.clone())));
        if matches!(rtype, Rtype::A | Rtype::AAAA | Rtype::ANY) {
            self.follow(&mut record, name, rtype, aliases);
        }
        vec![record]
    }

    /// Adds the addresses of the host that a record points to, or marks the host for resolution by
    /// the recursors.
    fn follow(&self, record: &mut Record, host: Name, rtype: Rtype, aliases: usize) {
        match QueryName::read(&host, Rtype::A, self.zone) {
            QueryName::Elsewhere | QueryName::Reverse(_) => record.unresolved = Some((host, rtype)),
            queried if aliases < ALIASES_MAX && self.visits.get() < VISITS_MAX => {
                let Found::Records(found) = self.find(&queried, rtype, aliases + 1) else {
                    return;
                };
                for other in found {
                    record
                        .addresses
                        .extend(other.address().into_iter().chain(other.addresses));
                    record.unresolved = record.unresolved.take().or(other.unresolved);
                }
            }
            _ => {}
        }
    }

    // ---- nodes and the domain ----

    fn node(&self, name: &str) -> Option<&Node> {
        let exactly = self
            .index
            .node(name)
            .or_else(|| self.index.node(&name.to_lowercase()));
        let node = exactly.or_else(|| {
            self.index
                .nodes()
                .inspect(|_| self.visit())
                .find(|node| node.name.eq_ignore_ascii_case(name))
        })?;
        self.principal
            .require(Need::read(Kind::Node, &*node.name))
            .is_ok()
            .then_some(&**node)
    }

    fn nodes(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.index
            .nodes()
            .filter(|node| self.principal.sees(Kind::Node, &node.name))
    }

    /// Returns the name of the node with this address, or else of the service with it.
    fn owner(&self, ip: IpAddr) -> Option<Name> {
        let text = ip.to_string();
        // IPv6 addresses have several spellings.
        let is_it = |address: &str| {
            address == text || ip.is_ipv6() && address.contains(':') && address.parse() == Ok(ip)
        };
        let node = self.nodes().find(|node| is_it(&node.address));
        let node = node.and_then(|node| under(&node.name, &self.zone.nodes));
        node.or_else(|| {
            let instance = self.index.instances().find(|instance| {
                is_it(&instance.service.address) && self.principal.sees_instance(instance)
            })?;
            under(&instance.service.name, &self.zone.services)
        })
    }

    fn origin(&self, rtype: Rtype) -> Reply {
        match rtype {
            Rtype::SOA => Reply {
                authority: vec![self.ns()],
                ..Reply::of(vec![self.soa()])
            },
            Rtype::NS => Reply::of(vec![self.ns()]),
            Rtype::ANY => Reply::of(vec![self.soa(), self.ns()]),
            _ => Reply::of(Vec::new()),
        }
    }

    fn ns(&self) -> Record {
        let node = &self.zone.settings.node;
        let name = under(node, &self.zone.nodes).unwrap_or_else(|| self.at_origin("ns"));
        let address = self.node(node).and_then(|node| node.address.parse().ok());
        let record = Record::new(Data::Ns(Ns::new(name)));
        Record {
            owner: Some(self.zone.origin.clone()),
            addresses: address.into_iter().collect(),
            ..record
        }
    }

    fn soa(&self) -> Record {
        let changed = [Subject::Names, Subject::Nodes, Subject::Checks]
            .map(|subject| self.index.changed(&subject));
        let serial = changed.into_iter().max().unwrap_or_default() / 1000;
        let soa = Soa::new(
            self.at_origin("ns"),
            self.at_origin("hostmaster"),
            Serial(serial as u32),
            Ttl::from_secs(REFRESH_SECONDS),
            Ttl::from_secs(RETRY_SECONDS),
            Ttl::from_secs(EXPIRE_SECONDS),
            self.zone.ttl,
        );
        Record {
            owner: Some(self.zone.origin.clone()),
            ..Record::new(Data::Soa(soa))
        }
    }

    fn at_origin(&self, label: &str) -> Name {
        under(label, &self.zone.origin).unwrap_or_else(|| self.zone.origin.clone())
    }
}

/// Replaces the hosts for IPv4 and IPv6 with the tagged addresses, if there are any. A query for
/// one family gets that family's host twice.
fn with_tagged<'a>(
    hosts: [&'a str; 2],
    rtype: Rtype,
    tagged: impl Fn(&str) -> Option<&'a String>,
) -> [&'a str; 2] {
    let ipv4 = tagged("lan_ipv4")
        .filter(|address| !address.is_empty())
        .map_or(hosts[0], String::as_str);
    let ipv6 = tagged("lan_ipv6")
        .filter(|address| !address.is_empty())
        .map_or(hosts[1], String::as_str);
    match rtype {
        Rtype::A => [ipv4; 2],
        Rtype::AAAA => [ipv6; 2],
        _ => [ipv4, ipv6],
    }
}

/// Returns the record of an address, if a query of this type asks for it.
fn address(ip: IpAddr, rtype: Rtype) -> Option<Data> {
    match ip {
        IpAddr::V4(ip) if matches!(rtype, Rtype::A | Rtype::ANY) => Some(Data::A(A::new(ip))),
        IpAddr::V6(ip) if matches!(rtype, Rtype::AAAA | Rtype::ANY) => {
            Some(Data::Aaaa(Aaaa::new(ip)))
        }
        _ => None,
    }
}

/// Returns whether the dotted `name` is a subdomain of `parent`.
fn is_below(name: &str, parent: &str) -> bool {
    let Some(dot) = name.len().checked_sub(parent.len() + 1) else {
        return false;
    };
    matches!(&name.as_bytes()[dot..], [b'.', rest @ ..] if rest.eq_ignore_ascii_case(parent.as_bytes()))
}

fn host_name(text: &str) -> Option<Name> {
    under(text.trim_end_matches('.'), &Name::root_vec())
}

/// Encodes a node's metadata as one TXT record per key. (RFC 1464. Consul: `dns.go`,
/// encodeKVasRFC1464.)
fn texts(node: &Node) -> impl Iterator<Item = Record> {
    node.meta.iter().filter_map(|(key, value)| {
        let text = if key.to_ascii_lowercase().starts_with("rfc1035-") {
            value.clone()
        } else {
            let name = key.trim_matches(' ');
            let (before, after) = key.split_once(name).unwrap_or_default();
            let before = before.replace(' ', "` ");
            let after = after.replace(' ', "` ");
            let name = name.replace('`', "``").replace('=', "`=");
            format!("{before}{name}{after}={}", value.replace('`', "``"))
        };
        Txt::build_from_slice(text.as_bytes())
            .ok()
            .map(|txt| Record::new(Data::Txt(txt)))
    })
}
