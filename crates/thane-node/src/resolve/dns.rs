//! Sends DNS queries and parses the responses.
//!
//! The stub resolver of `domain` is not used, because it prefers the fastest server. If that is a
//! public fallback, it says that private names do not exist.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use domain::base::iana::{Rcode, Rtype};
use domain::base::{Message, MessageBuilder, Name, ToName};
use domain::net::client::protocol::{TcpConnect, UdpConnect};
use domain::net::client::request::{RequestMessage, SendRequest};
use domain::net::client::{dgram, dgram_stream, multi_stream};
use domain::rdata::{A, Aaaa, Srv};
use thane_wire::{CollectExt, SortExt};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use super::LOOKUP_TIME_MAX;
use super::problem::Problem;
use super::servers::Servers;

/// Maximum number of SRV records followed for one service, chosen by priority and weight.
const TARGETS_MAX: usize = 32;
/// How long to wait for a host's IPv6 addresses after its IPv4 addresses have arrived.
const GRACE_FOR_V6: Duration = Duration::from_millis(500);
/// How long to wait for IPv4 addresses after the IPv6 ones have arrived. Every server responds to
/// IPv4 queries and most members use IPv4, so a missing response was probably lost and will arrive
/// with one of the next two retries.
const GRACE_FOR_V4: Duration = Duration::from_millis(2500);
/// How long to wait for a server before also querying the next one.
const HEAD_START: Duration = Duration::from_secs(1);
/// The number of times a query is sent to one server over UDP.
const TRIES: u8 = 3;
/// Maximum response size in one packet, as advertised with EDNS. This widely agreed size avoids
/// fragmentation.
const PACKET_BYTES_MAX: u16 = 1232;

/// The requested type of record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// An IPv4 address.
    A,
    /// An IPv6 address.
    Aaaa,
    /// Either of these.
    Address,
    /// A host and port of a service.
    Srv,
}

impl Kind {
    fn rtype(self) -> Rtype {
        match self {
            Self::A | Self::Address => Rtype::A,
            Self::Aaaa => Rtype::AAAA,
            Self::Srv => Rtype::SRV,
        }
    }

    /// Advice for the owner of a name that has no record of this kind.
    pub(super) fn remedy(self) -> &'static str {
        match self {
            Self::Srv => "add one for each member to join: PRIORITY WEIGHT PORT HOST",
            _ => {
                "add one for each member to join, or prefix the name with dnssrv+ to look up SRV \
                 records"
            }
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::A => "A",
            Self::Aaaa => "AAAA",
            Self::Address => "A or AAAA",
            Self::Srv => "SRV",
        })
    }
}

/// Resolves a host's addresses, IPv4 first. Once one family has resolved, waits only briefly for
/// the other, because some servers never respond for a family that they have no records for.
pub(super) async fn host(servers: &Servers, name: &str) -> Result<Vec<IpAddr>, Problem> {
    either_family(
        name,
        addresses(servers, name, Kind::A),
        addresses(servers, name, Kind::Aaaa),
    )
    .await
}

type Ips = Result<Vec<IpAddr>, Problem>;

async fn either_family(
    name: &str,
    v4: impl Future<Output = Ips>,
    v6: impl Future<Output = Ips>,
) -> Ips {
    tokio::pin!(v4, v6);
    let both = tokio::select! {
        v4 = &mut v4 => { let v6 = other_family(name, v4.is_ok().then_some(GRACE_FOR_V6), v6).await; (v4, v6) }
        v6 = &mut v6 => (other_family(name, v6.is_ok().then_some(GRACE_FOR_V4), v4).await, v6),
    };
    match both {
        (Ok(mut ips), Ok(more)) => {
            ips.extend(more);
            Ok(ips)
        }
        (Ok(ips), Err(_)) | (Err(_), Ok(ips)) => Ok(ips),
        (Err(Problem::NoRecord { name, server, .. }), Err(Problem::NoRecord { .. })) => {
            Err(Problem::NoRecord {
                name,
                server,
                kind: Kind::Address,
            })
        }
        // A missing address family is less informative than the other query's error.
        (Err(Problem::NoRecord { .. }), Err(problem)) | (Err(problem), Err(_)) => Err(problem),
    }
}

/// Waits for the second address family. `grace` limits the wait if the first family returned
/// addresses.
async fn other_family(
    name: &str,
    grace: Option<Duration>,
    other: impl Future<Output = Ips>,
) -> Ips {
    let limit = grace.unwrap_or(LOOKUP_TIME_MAX);
    timeout(limit, other).await.unwrap_or_else(|_elapsed| {
        Err(Problem::TooLong {
            name: name.to_owned(),
            limit,
        })
    })
}

async fn addresses(servers: &Servers, name: &str, kind: Kind) -> Result<Vec<IpAddr>, Problem> {
    let (answer, server) = look_up(servers, name, kind).await?;
    let ips = answer.ips;
    if ips.is_empty() {
        return Err(Problem::NoRecord {
            name: name.to_owned(),
            server,
            kind,
        });
    }
    Ok(ips)
}

/// Resolves a service's addresses in priority order, with a weighted random order within each
/// priority. An explicit `port` overrides the records' ports. Hosts are resolved concurrently, and
/// any that are unresolved at `until` are omitted.
pub(super) async fn service(
    servers: &Servers,
    name: &str,
    port: Option<u16>,
    until: Instant,
) -> Result<Vec<SocketAddr>, Problem> {
    let (answer, server) = look_up(servers, name, Kind::Srv).await?;
    let name = name.to_owned();
    let Answer {
        mut targets,
        enclosed,
        ..
    } = answer;
    if targets.is_empty() {
        return Err(Problem::NoRecord {
            name,
            server,
            kind: Kind::Srv,
        });
    }
    targets.retain(|target| !target.host.is_empty());
    if targets.is_empty() {
        return Err(Problem::NotOffered { name, server });
    }
    in_order(&mut targets, random);
    targets.truncate(TARGETS_MAX);
    let mut found = enclosed
        .into_iter()
        .map(|(host, ips)| (host, Ok(ips)))
        .collect_map();
    let mut lookups = JoinSet::new();
    let unknown = targets
        .iter()
        .map(|target| &target.host)
        .filter(|host| !found.contains_key(*host))
        .collect_set();
    for name in unknown {
        let servers = servers.clone();
        let name = name.clone();
        // Make the name absolute: search domains apply only to names that users write.
        lookups.spawn(async move {
            let ips = host(&servers, &format!("{name}.")).await;
            (name, ips)
        });
    }
    // Dropping the set aborts any unfinished queries.
    while let Ok(Some(ended)) = timeout_at(until, lookups.join_next()).await {
        found.extend(ended.ok());
    }
    let mut addrs = Vec::new();
    let mut first_reason = None;
    for target in targets {
        match found.get(&target.host) {
            Some(Ok(ips)) => {
                let port = port.unwrap_or(target.port);
                addrs.extend(ips.iter().map(|ip| SocketAddr::new(*ip, port)));
            }
            Some(Err(problem)) => _ = first_reason.get_or_insert(problem.to_string()),
            None => {
                let problem = Problem::TooLong {
                    name: target.host,
                    limit: LOOKUP_TIME_MAX,
                };
                first_reason.get_or_insert(problem.to_string());
            }
        }
    }
    match first_reason {
        Some(first_reason) if addrs.is_empty() => Err(Problem::NoTarget {
            name,
            server,
            first_reason,
        }),
        _ => Ok(addrs),
    }
}

/// An SRV record. An empty host means that the service is not offered.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Target {
    priority: u16,
    weight: u16,
    port: u16,
    host: String,
}

/// Sorts by priority, with weighted random selection among equal priorities (RFC 2782). `draw`
/// returns a number from 0 to its argument, inclusive.
fn in_order(targets: &mut [Target], mut draw: impl FnMut(u32) -> u32) {
    // Records of weight 0 come first, so that a draw of 0 selects one of them.
    targets.sort_indirect_by_key(|target| (target.priority, target.weight));
    for i in 0..targets.len() {
        let equals = targets[i..]
            .iter()
            .take_while(|target| target.priority == targets[i].priority)
            .count();
        let total: u32 = targets[i..i + equals]
            .iter()
            .map(|target| u32::from(target.weight))
            .sum();
        let drawn = draw(total);
        let mut sum = 0;
        let at = targets[i..i + equals].iter().position(|target| {
            sum += u32::from(target.weight);
            sum >= drawn
        });
        // The rest keep their order, with weight 0 at the front.
        targets[i..=i + at.unwrap_or(0)].rotate_right(1);
    }
}

fn random(max: u32) -> u32 {
    // Without randomness, the first record is as good as any.
    getrandom::u32().map_or(0, |drawn| {
        ((u64::from(drawn) * (u64::from(max) + 1)) >> 32) as u32
    })
}

/// Tries each fully qualified form of a name, and returns the first response that has records for
/// it. A search domain whose servers fail is skipped, because the name may be in the next one.
async fn look_up(
    servers: &Servers,
    name: &str,
    kind: Kind,
) -> Result<(Answer, SocketAddr), Problem> {
    // Report the most specific error: a missing record, then a server failure, then an unknown
    // name.
    let mut missing = None;
    let mut trouble = None;
    let mut nowhere = None;
    for full in servers.full_names(name) {
        let question: Name<Vec<u8>> = match full.parse() {
            Ok(question) => question,
            Err(error) => {
                trouble.get_or_insert(Problem::NoName {
                    name: name.to_owned(),
                    reason: format!("{error}"),
                });
                continue;
            }
        };
        match ask_all(servers, &question, name, kind).await {
            Ok((answer, server)) if answer.has(kind) => return Ok((answer, server)),
            Ok((_, server)) => {
                missing = Some(Problem::NoRecord {
                    name: name.to_owned(),
                    server,
                    kind,
                });
            }
            Err(problem @ Problem::NoHost { .. }) => _ = nowhere.get_or_insert(problem),
            Err(problem) => _ = trouble.get_or_insert(problem),
        }
    }
    Err(missing
        .or(trouble)
        .or(nowhere)
        .unwrap_or_else(|| Problem::no_host(name, None)))
}

/// Queries the servers with staggered starts, moving on immediately when one fails. A positive
/// response is accepted immediately. A negative response is accepted only after all earlier servers
/// have failed or timed out, because an earlier server, such as a company's internal one, may know
/// more names.
async fn ask_all(
    servers: &Servers,
    question: &Name<Vec<u8>>,
    name: &str,
    kind: Kind,
) -> Result<(Answer, SocketAddr), Problem> {
    let order = servers.in_order();
    let mut responses: Vec<_> = order.iter().map(|_| None).collect();
    let mut waiting = order.iter().copied().enumerate();
    let mut asked = JoinSet::new();
    let mut next_at = Instant::now();
    loop {
        if asked.is_empty() || Instant::now() >= next_at {
            match waiting.next() {
                Some((at, server)) => {
                    let time_limit = servers.timeout;
                    let question = question.clone();
                    let name = name.to_owned();
                    asked.spawn(async move {
                        (at, ask(server, time_limit, &question, &name, kind).await)
                    });
                    next_at = Instant::now() + HEAD_START;
                }
                None if asked.is_empty() => break,
                // All servers were queried.
                None => next_at = Instant::now() + LOOKUP_TIME_MAX,
            }
            continue;
        }
        let Ok(Some(ended)) = timeout_at(next_at, asked.join_next()).await else {
            continue;
        };
        // Only a bug cancels the task. Treat the server as unresponsive.
        let Ok((at, answer)) = ended else { continue };
        if matches!(answer, Err(Problem::Unanswered { .. })) {
            servers.mark_slow(order[at]);
        }
        if answer.as_ref().is_err_and(Problem::is_the_servers) {
            next_at = next_at.min(Instant::now());
        }
        responses[at] = Some(answer);
        if let Some(at) = believed(&responses, kind) {
            for (earlier, _silent) in responses
                .iter()
                .enumerate()
                .take(at)
                .filter(|(_, response)| response.is_none())
            {
                servers.mark_slow(order[earlier]);
            }
            return responses
                .swap_remove(at)
                .unwrap_or_else(|| Ok(Answer::default()))
                .map(|answer| (answer, order[at]));
        }
    }
    let last = responses
        .into_iter()
        .flatten()
        .filter_map(Result::err)
        .next_back();
    Err(last.unwrap_or_else(|| Problem::SystemSilent {
        name: name.to_owned(),
    }))
}

/// The index of the response to accept, among those received so far.
fn believed(responses: &[Option<Result<Answer, Problem>>], kind: Kind) -> Option<usize> {
    let failed = |response: &Option<Result<Answer, Problem>>| matches!(response, Some(Err(problem)) if problem.is_the_servers());
    responses
        .iter()
        .position(|response| matches!(response, Some(Ok(answer)) if answer.has(kind)))
        .or_else(|| {
            let first = responses.iter().position(|response| !failed(response))?;
            responses[first].is_some().then_some(first)
        })
}

/// Queries one server.
async fn ask(
    server: SocketAddr,
    time_limit: Duration,
    question: &Name<Vec<u8>>,
    name: &str,
    kind: Kind,
) -> Result<Answer, Problem> {
    let name = name.to_owned();
    let unanswered = |reason: String| Problem::Unanswered {
        name: name.clone(),
        server,
        kind,
        reason,
    };
    let mut size = Some(PACKET_BYTES_MAX);
    let answer = loop {
        let asked = timeout(
            time_limit,
            exchange(server, time_limit, question, kind.rtype(), size),
        )
        .await;
        let answer = asked
            .map_err(|_elapsed| unanswered(format!("timed out after {time_limit:?}")))?
            .map_err(|error| unanswered(error.to_string()))?;
        // Very old servers do not support EDNS.
        if answer.header().rcode() != Rcode::FORMERR || size.take().is_none() {
            break answer;
        }
    };
    match answer.header().rcode() {
        Rcode::NOERROR => {
            Answer::read(&answer).ok_or_else(|| unanswered("the response is malformed".to_owned()))
        }
        Rcode::NXDOMAIN => Err(Problem::NoHost {
            name,
            server: Some(server),
        }),
        other => Err(Problem::Refused {
            name,
            server,
            kind,
            answer: other.to_string(),
        }),
    }
}

/// Sends a query over UDP, and falls back to TCP if the response is too long.
async fn exchange(
    server: SocketAddr,
    time_limit: Duration,
    question: &Name<Vec<u8>>,
    rtype: Rtype,
    size: Option<u16>,
) -> Result<Message<Bytes>, io::Error> {
    let mut message = MessageBuilder::new_vec();
    message.header_mut().set_rd(true);
    let mut message = message.question();
    message
        .push((question, rtype))
        .map_err(|error| io::Error::other(error.to_string()))?;
    let request = RequestMessage::new(message.into_message())
        .map_err(|error| io::Error::other(error.to_string()))?;
    let mut packets = dgram::Config::new();
    packets.set_read_timeout(time_limit / u32::from(TRIES));
    packets.set_max_retries(TRIES - 1);
    packets.set_udp_payload_size(size);
    let mut streams = multi_stream::Config::default();
    streams.set_response_timeout(time_limit);
    let config = dgram_stream::Config::from_parts(packets, streams);
    let (connection, transport) = dgram_stream::Connection::with_config(
        UdpConnect::new(server),
        TcpConnect::new(server),
        config,
    );
    let mut pending = connection.send_request(request);
    tokio::select! {
        answer = pending.get_response() => answer.map_err(|error| io::Error::other(error.to_string())),
        // The transport serves the request concurrently, and does not finish before it.
        () = transport.run() => Err(io::Error::other("the connection was closed")),
    }
}

/// The relevant contents of a response.
#[derive(Debug, Default)]
struct Answer {
    ips: Vec<IpAddr>,
    targets: Vec<Target>,
    /// Addresses from the additional section, by host.
    enclosed: BTreeMap<String, Vec<IpAddr>>,
}

impl Answer {
    /// Returns `None` if the message is malformed.
    fn read(message: &Message<Bytes>) -> Option<Self> {
        // Follows aliases, within a limit.
        let owner = message.canonical_name()?;
        let mut read = Self::default();
        for record in message.answer().ok()? {
            let record = record.ok()?;
            if !record.owner().name_eq(&owner) {
                continue;
            }
            if let Some(ip) = ip_of(&record) {
                read.ips.push(ip);
            } else if let Ok(Some(record)) = record.to_record::<Srv<_>>() {
                let srv = record.data();
                read.targets.push(Target {
                    priority: srv.priority(),
                    weight: srv.weight(),
                    port: srv.port(),
                    host: host_text(srv.target()),
                });
            }
        }
        // Additional records are optional. If one is malformed, its host is simply queried
        // separately.
        for record in message.additional().ok().into_iter().flatten().flatten() {
            if let Some(ip) = ip_of(&record) {
                read.enclosed
                    .entry(host_text(&record.owner()))
                    .or_default()
                    .push(ip);
            }
        }
        Some(read)
    }

    fn has(&self, kind: Kind) -> bool {
        if kind == Kind::Srv {
            !self.targets.is_empty()
        } else {
            !self.ips.is_empty()
        }
    }
}

/// The address in a record, if it has one.
fn ip_of<O: AsRef<[u8]> + domain::dep::octseq::Octets + ?Sized>(
    record: &domain::base::ParsedRecord<'_, O>,
) -> Option<IpAddr> {
    if let Ok(Some(record)) = record.to_record::<A>() {
        return Some(record.data().addr().into());
    }
    let record = record.to_record::<Aaaa>().ok().flatten()?;
    Some(record.data().addr().into())
}

/// Formats a name in lowercase without the trailing dot. The root is the empty string.
fn host_text(name: &impl ToName) -> String {
    let name: Name<Vec<u8>> = name.to_name();
    name.to_string().trim_end_matches('.').to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(priority: u16, weight: u16) -> Target {
        Target {
            priority,
            weight,
            port: 1,
            host: format!("{priority}-{weight}"),
        }
    }

    #[test]
    fn a_positive_response_is_accepted_immediately_and_a_negative_one_in_server_order() {
        let server = SocketAddr::from(([192, 0, 2, 1], 53));
        let has = || {
            Some(Ok(Answer {
                ips: vec![server.ip()],
                ..Answer::default()
            }))
        };
        let lacks = || Some(Ok(Answer::default()));
        let no_host = || Some(Err(Problem::no_host("a", Some(server))));
        let fails = || {
            let name = "a".to_owned();
            let reason = "none".to_owned();
            Some(Err(Problem::Unanswered {
                name,
                server,
                kind: Kind::A,
                reason,
            }))
        };
        for (case, responses, expected) in [
            ("nothing yet", vec![None, None], None),
            ("the second server has the name", vec![None, has()], Some(1)),
            (
                "the second server does not know the name",
                vec![None, no_host()],
                None,
            ),
            (
                "the first server does not know it either",
                vec![no_host(), no_host()],
                Some(0),
            ),
            ("the first server fails", vec![fails(), no_host()], Some(1)),
            (
                "the first server fails, and the third does not know the name",
                vec![fails(), None, lacks()],
                None,
            ),
            ("all fail", vec![fails(), fails()], None),
        ] {
            assert_eq!(believed(&responses, Kind::A), expected, "{case}");
        }
    }

    /// RFC 2782 selects the first record whose running sum of weights reaches the random number.
    /// Starts a server that gives every query this response code after a delay.
    async fn server(rcode: Rcode, delay: Duration) -> SocketAddr {
        let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let addr = socket.local_addr().unwrap();
        tokio::spawn(async move {
            let mut packet = [0; 512];
            while let Ok((length, from)) = socket.recv_from(&mut packet).await {
                let query = Message::from_octets(&packet[..length]).unwrap();
                let response = MessageBuilder::new_vec().start_answer(&query, rcode);
                let response = response.unwrap().finish();
                tokio::time::sleep(delay).await;
                socket.send_to(&response, from).await.unwrap();
            }
        });
        addr
    }

    /// If this fails, the library may be able to replace this module.
    #[tokio::test]
    async fn the_stub_resolver_of_the_library_abandons_a_working_first_server() {
        use domain::resolv::stub::StubResolver;
        use domain::resolv::stub::conf::{ResolvConf, ServerConf, Transport};

        let private = server(Rcode::NOERROR, Duration::from_millis(5)).await;
        let public = server(Rcode::NXDOMAIN, Duration::ZERO).await;
        let mut settings = ResolvConf::new();
        settings.servers = [private, public]
            .map(|addr| ServerConf::new(addr, Transport::UdpTcp))
            .into();
        settings.finalize();
        let resolver = StubResolver::from_conf(settings);
        let name = Name::vec_from_str("db.internal").unwrap();
        for _ in 0..2000 {
            let response = resolver.query((&name, Rtype::A)).await.unwrap();
            if response.header().rcode() == Rcode::NXDOMAIN {
                return;
            }
        }
        panic!("every response came from the first server");
    }

    #[test]
    fn records_come_by_priority_and_are_drawn_by_weight() {
        let mut targets = [target(2, 5), target(1, 30), target(1, 0), target(1, 10)];
        let mut draws = vec![(40, 11), (10, 0), (10, 10), (5, 3)].into_iter();
        in_order(&mut targets, |max| {
            let (expected, drawn) = draws.next().expect("one draw per record");
            assert_eq!(max, expected, "each draw uses the remaining weights");
            drawn
        });
        assert_eq!(
            targets.map(|target| target.host),
            ["1-30", "1-0", "1-10", "2-5"]
        );
        assert_eq!(draws.next(), None);
    }

    #[test]
    fn draws_are_within_the_weights_and_reach_all_of_them() {
        let mut seen = [false; 3];
        for _ in 0..1000 {
            seen[random(2) as usize] = true;
        }
        assert_eq!(seen, [true; 3]);
        assert_eq!(random(0), 0);
    }

    /// The result for a host whose addresses of each family arrive after this long; `None` for
    /// never.
    async fn found(v4_ms: Option<u64>, v6_ms: Option<u64>) -> Vec<&'static str> {
        let resolved = |after_ms: Option<u64>, ip: &'static str| async move {
            match after_ms {
                Some(after) => tokio::time::sleep(Duration::from_millis(after)).await,
                None => std::future::pending().await,
            }
            Ok(vec![ip.parse::<IpAddr>().unwrap()])
        };
        let ips = either_family(
            "here.test",
            resolved(v4_ms, "192.0.2.1"),
            resolved(v6_ms, "2001:db8::1"),
        )
        .await;
        ips.unwrap()
            .iter()
            .map(|ip| if ip.is_ipv4() { "v4" } else { "v6" })
            .collect()
    }

    #[tokio::test(start_paused = true)]
    async fn one_family_is_waited_for_longer_than_the_other() {
        assert_eq!(found(Some(5), Some(3)).await, ["v4", "v6"]);
        // The packet was lost twice, and each attempt takes a second.
        assert_eq!(found(Some(2100), Some(5)).await, ["v4", "v6"]);
        assert_eq!(found(None, Some(5)).await, ["v6"]);
        assert_eq!(found(Some(5), Some(400)).await, ["v4", "v6"]);
        assert_eq!(found(Some(5), Some(2100)).await, ["v4"]);
    }

    /// A realistic server response: an alias, two SRV records and an additional address record.
    fn recorded() -> Vec<u8> {
        use domain::base::message_builder::StaticCompressor;
        use domain::rdata::Cname;
        let name = |text: &str| text.parse::<Name<Vec<u8>>>().unwrap();
        let service = |port, target| Srv::new(1, 2, port, name(target));
        let mut message = MessageBuilder::from_target(StaticCompressor::new(Vec::new())).unwrap();
        message.header_mut().set_id(7);
        message.header_mut().set_qr(true);
        let mut message = message.question();
        message.push((name("_a._tcp.test"), Rtype::SRV)).unwrap();
        let mut message = message.answer();
        message
            .push((name("_a._tcp.test"), 1, Cname::new(name("_b._tcp.test"))))
            .unwrap();
        message
            .push((name("_b._tcp.test"), 1, service(1, "One.test")))
            .unwrap();
        message
            .push((name("_b._tcp.test"), 1, service(2, "two.test")))
            .unwrap();
        message
            .push((name("_other._tcp.test"), 1, service(3, "three.test")))
            .unwrap();
        let mut message = message.additional();
        message
            .push((name("one.test"), 1, A::from_octets(127, 0, 0, 1)))
            .unwrap();
        message.finish().into_target()
    }

    fn read(bytes: Vec<u8>) -> Option<Answer> {
        Answer::read(&Message::from_octets(Bytes::from(bytes)).ok()?)
    }

    #[test]
    fn a_response_is_parsed_through_its_alias_with_additional_records() {
        let answer = read(recorded()).unwrap();
        let hosts: Vec<_> = answer
            .targets
            .iter()
            .map(|target| (&*target.host, target.port))
            .collect();
        assert_eq!(hosts, [("one.test", 1), ("two.test", 2)]);
        assert_eq!(answer.enclosed["one.test"], [IpAddr::from([127, 0, 0, 1])]);
    }

    /// Any truncated or corrupted response is either rejected or parsed, and never allocates more
    /// than its size allows.
    #[test]
    fn damaged_answers_are_refused_or_read() {
        let whole = recorded();
        for end in 0..whole.len() {
            drop(read(whole[..end].to_vec()));
        }
        let mut state = 1u32;
        let mut next = move || {
            state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            (state >> 8) as usize
        };
        for _ in 0..20_000 {
            let mut bytes = whole.clone();
            for _ in 0..=next() % 4 {
                let at = next() % bytes.len();
                bytes[at] = next() as u8;
            }
            if let Some(answer) = read(bytes) {
                // A record takes at least eleven bytes.
                assert!(
                    answer.ips.len() + answer.targets.len() + answer.enclosed.len()
                        <= whole.len() / 11
                );
            }
        }
    }
}
