//! Queries, checked against recorded conversations of a real Serf node: receiving, responding,
//! relaying and sending.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use serde_json::{Value, json};
use thane_core::{
    Config, Event, QueryEnd, QueryEvent, QueryId, QueryParams, QueryReply, QueryToken,
    RespondError, Tags,
};
use thane_wire::filter::Filter;
use thane_wire::gossip::Message;
use thane_wire::serf::{QUERY_FLAG_ACK, Query, QueryResponse, SerfMessage};

use super::net::Net;
use super::support::{Bench, addr, addr_of, alive_with, hex, ms, quiet, text, unhex, user};

const ORIGINATOR: &str = "127.0.0.1:27999";
/// The role that the recorded nodes have.
const META: &[u8] = b"\xff\x81\xa4role\xa3web";

/// The recorded node. It spoke Serf's protocol 4.
fn recorded_node() -> Bench {
    let tags = Tags::from([("role".to_owned(), "web".to_owned())]);
    let mut bench = Bench::new(Config {
        protocol: 4,
        tags,
        ..quiet("self", addr("127.0.0.1:27946"))
    });
    bench.take_gossip();
    bench.clear();
    bench
}

/// A query sent by this node. Its ID is random.
#[derive(Clone, Copy)]
struct SentQuery {
    query: QueryId,
    recorded: u32,
    ours: u32,
}

/// A node, with the last query that it received and the last that it sent.
struct Play {
    bench: Bench,
    last: Option<QueryToken>,
    asked: Option<SentQuery>,
    /// The destination of relayed copies.
    relay: SocketAddr,
}

impl Play {
    fn new() -> Self {
        Self {
            bench: recorded_node(),
            last: None,
            asked: None,
            relay: addr_of(77),
        }
    }

    fn meet(&mut self, name: &str, at: SocketAddr, versions: [u8; 6]) {
        self.bench.tell(&alive_with(name, 1, at, META, &versions));
        self.bench.take_gossip();
        self.bench.clear();
    }

    /// Sets up the state that the recorded steps assume.
    fn prepare(&mut self, scenario: &str, at: usize) {
        match (scenario, at) {
            ("query_receive", 12) => self.bench.run(ms(5)),
            ("query_receive", 27) => self.meet("dup", addr("127.0.0.7:7777"), [1, 5, 2, 2, 5, 4]),
            ("query_relay", 2) => self.meet("old", addr_of(78), [1, 4, 2, 2, 5, 4]),
            ("query_relay", 3) => self.meet("relay", self.relay, [1, 5, 2, 2, 5, 4]),
            // Thane sends nothing to an address without a member, although the recorded node did.
            ("query_originate", 1) => self.meet("a", addr_of(77), [1, 5, 2, 2, 5, 4]),
            ("query_originate", 9) => self.bench.run(ms(601)),
            _ => {}
        }
    }

    /// Executes one step, and describes the result in the recording's format.
    fn step(&mut self, step: &Value) -> Value {
        let result = match text(&step["op"]) {
            "start" => return json!({ "op": "start" }),
            "notify_msg" => {
                let message = self.in_our_number(&unhex(text(&step["hex"])));
                self.bench.tell(&user(&message));
                step.get("result").map(|_| self.replies())
            }
            "respond_to_last_query" => {
                let payload = unhex(step["payload"].as_str().unwrap_or_default());
                Some(
                    self.respond(&payload)
                        .map_or_else(in_serfs_words, |()| json!("ok")),
                )
            }
            "start_query" => Some(self.ask(step)),
            "query_size_probe" => Some(json!(largest_payload())),
            other => panic!("unknown operation: {other}"),
        };
        let mut seen = self.seen();
        for field in ["op", "desc", "hex", "payload"] {
            seen[field] = step[field].clone();
        }
        seen["result"] = result.into();
        seen
    }

    /// A response without a payload equals a response with an empty payload.
    fn respond(&mut self, payload: &[u8]) -> Result<(), RespondError> {
        let result = self
            .bench
            .node
            .respond(self.bench.now, self.last.unwrap(), payload);
        self.bench.collect();
        result
    }

    fn ask(&mut self, step: &Value) -> Value {
        let too_large = step["result"].is_string();
        let payload: &[u8] = if too_large { &[0; 1024] } else { b"x" };
        let params = QueryParams {
            request_ack: step["result"].get("delivered").is_some(),
            timeout: Some(ms(600)),
            end: QueryEnd::AtDeadline,
            ..QueryParams::default()
        };
        let asked = self
            .bench
            .node
            .query(self.bench.now, "load", payload, &params);
        self.bench.collect();
        match asked {
            Ok(query) => {
                let recorded = step["result"]["id"].as_u64().unwrap() as u32;
                self.asked = Some(SentQuery {
                    query,
                    recorded,
                    ours: 0,
                });
                let ltime = self.bench.node.stats().query_time - 1;
                let mut result = json!({ "ltime": ltime, "id": recorded });
                if params.request_ack {
                    result["delivered"] = self.replies();
                }
                result
            }
            Err(error) => json!(format!("error: {error}")),
        }
    }

    /// Replaces the recorded query ID in a response with this node's ID.
    fn in_our_number(&self, message: &[u8]) -> Vec<u8> {
        match (self.asked, SerfMessage::decode(message)) {
            (Some(asked), Ok(SerfMessage::QueryResponse(response))) => {
                let id = response
                    .id
                    .wrapping_sub(asked.recorded)
                    .wrapping_add(asked.ours);
                encode(&SerfMessage::QueryResponse(QueryResponse {
                    id,
                    ..response
                }))
            }
            _ => message.to_vec(),
        }
    }

    /// Replaces this node's query ID in a queued message with the recorded ID, and remembers the
    /// actual ID.
    fn in_recorded_number(&mut self, message: &[u8]) -> Vec<u8> {
        match (&mut self.asked, SerfMessage::decode(message)) {
            (Some(asked), Ok(SerfMessage::Query(query))) if query.source_node == "self" => {
                asked.ours = query.id;
                encode(&SerfMessage::Query(Query {
                    id: asked.recorded,
                    ..query
                }))
            }
            _ => message.to_vec(),
        }
    }

    fn replies(&mut self) -> Value {
        let mut acks = Vec::new();
        let mut responses = Vec::new();
        for (query, reply) in std::mem::take(&mut self.bench.replies) {
            assert_eq!(Some(query), self.asked.map(|asked| asked.query));
            match reply {
                QueryReply::Ack { from } => acks.push(json!(*from)),
                QueryReply::Response { from, payload } => {
                    responses.push(json!({ "from": *from, "payload": { "hex": hex(&payload) } }));
                }
                QueryReply::Done => {
                    acks.push(json!("<closed>"));
                    responses.push(json!("<closed>"));
                }
            }
        }
        json!({ "acks": acks, "responses": responses })
    }

    /// Events, packets, broadcasts and the clock since the last step.
    fn seen(&mut self) -> Value {
        let events = std::mem::take(&mut self.bench.events);
        let events: Vec<Value> = events.iter().map(|event| self.query_event(event)).collect();
        let sent = self.bench.take_messages();
        let to = |to: SocketAddr| -> Vec<String> {
            sent.iter()
                .filter(|(receiver, _)| *receiver == to)
                .map(|(_, message)| hex(message))
                .collect()
        };
        let to_originator = to(addr(ORIGINATOR));
        let to_relay = to(self.relay);
        assert_eq!(
            sent.len(),
            to_originator.len() + to_relay.len(),
            "nothing goes elsewhere"
        );
        let gossip = self.bench.take_gossip();
        // Each is gossiped several times.
        let queued: BTreeSet<Vec<u8>> = gossip
            .iter()
            .map(|message| match Message::decode(message).unwrap() {
                Message::User(message) => self.in_recorded_number(message),
                other => panic!("a statement about members: {other:?}"),
            })
            .collect();
        json!({
            "events": events,
            "to_originator": to_originator,
            "to_relay": to_relay,
            "queued": queued.iter().map(|message| hex(message)).collect::<Vec<_>>(),
            "query_clock": self.bench.node.stats().query_time,
        })
    }

    fn query_event(&mut self, event: &Event) -> Value {
        let Event::Query(QueryEvent {
            token,
            ltime,
            name,
            payload,
            source,
            ..
        }) = event
        else {
            panic!("expected a query, but got {event:?}")
        };
        self.last = Some(*token);
        json!({ "ltime": ltime, "name": **name, "payload": hex(payload), "from": **source })
    }
}

fn encode(message: &SerfMessage<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    message.encode(&mut bytes);
    bytes
}

fn in_serfs_words(error: RespondError) -> Value {
    json!(format!("error: failed to respond to key query: {error}"))
}

/// The largest payload that a query named `q` may have.
fn largest_payload() -> usize {
    // The gossip interval determines the timeout, which is encoded in the query.
    let config = quiet("self", addr("127.0.0.1:27946"));
    let mut bench = Bench::new(Config {
        gossip_interval: ms(200),
        ..config
    });
    let mut fits = |size: &usize| {
        bench
            .node
            .query(bench.now, "q", &vec![0; *size], &QueryParams::default())
            .is_ok()
    };
    let largest = (900..1024).take_while(&mut fits).last().unwrap();
    assert!(!fits(&(largest + 1)));
    largest
}

/// The recorded Serf, the newest release, encodes a port and a timeout as signed numbers; 0.10.1
/// and Thane encode them unsigned. The wire tests cover both forms of every message.
fn in_our_widths(step: &Value) -> Value {
    let step = step.to_string();
    let step = step.replace("a4506f7274d16d5f", "a4506f7274cd6d5f");
    let step = step.replace("a754696d656f7574d223c34600", "a754696d656f7574ce23c34600");
    serde_json::from_str(&step).unwrap()
}

/// Adjusts the expectation for the steps in which Thane deliberately differs.
fn deliberate(scenario: &str, at: usize, wanted: &mut Value) -> bool {
    match (scenario, at) {
        // The direct response was sent, so the query counts as answered. Serf reports a failure
        // because a copy did not fit.
        ("query_relay", 8) => wanted["result"] = json!("ok"),
        ("query_relay", 9) => {
            wanted["result"] = in_serfs_words(RespondError::AlreadySent);
            wanted["to_originator"] = json!([]);
        }
        // Messages are relayed only to members.
        ("query_relay", 10) => wanted["to_originator"] = json!([]),
        // The timeout of 3.2 s takes 4 bytes less, as in Serf 0.10.1.
        ("query_originate", 13) => wanted["result"] = json!(913),
        _ => return false,
    }
    true
}

#[test]
fn every_recorded_step_goes_the_same_way() {
    let all: Value = serde_json::from_str(include_str!("../vectors/serf/queries.json")).unwrap();
    let mut wrong = Vec::new();
    let mut steps = 0;
    let mut different = 0;
    for scenario in all["scenarios"].as_array().unwrap() {
        let name = text(&scenario["name"]);
        let mut play = Play::new();
        for (at, step) in scenario["steps"].as_array().unwrap().iter().enumerate() {
            steps += 1;
            let mut wanted = in_our_widths(step);
            // An application cannot distinguish an absent payload from an empty payload.
            for event in wanted["events"].as_array_mut().into_iter().flatten() {
                event["payload"] = json!(event["payload"].as_str().unwrap_or_default());
            }
            let is_different = deliberate(name, at, &mut wanted);
            different += usize::from(is_different);
            play.prepare(name, at);
            let got = play.step(step);
            let fields = [
                "result",
                "events",
                "to_originator",
                "to_relay",
                "queued",
                "query_clock",
            ];
            for field in fields
                .iter()
                .filter(|field| wanted[**field] != got[**field])
            {
                wrong.push(format!(
                    "{name} {at} {} {field}\n  want {}\n  got  {}",
                    step["desc"], wanted[*field], got[*field]
                ));
            }
        }
    }
    assert!(
        wrong.is_empty(),
        "{} fields differ:\n{}",
        wrong.len(),
        wrong.join("\n")
    );
    assert_eq!((steps, different), (60, 4));
    eprintln!(
        "compat: queries | cases={steps} same={} listed={different}",
        steps - different
    );
}

/// The last step of the recorded relays, when its receiver is a member.
#[test]
fn an_answer_is_passed_on_unchanged_to_a_member() {
    let all: Value = serde_json::from_str(include_str!("../vectors/serf/queries.json")).unwrap();
    let relay = &all["scenarios"][1];
    assert_eq!(relay["name"], "query_relay");
    let step = relay["steps"].as_array().unwrap().last().unwrap();
    let mut play = Play::new();
    play.meet("origin", addr(ORIGINATOR), [1, 5, 2, 2, 5, 4]);
    assert_eq!(play.step(step)["to_originator"], step["to_originator"]);
}

/// Serf: `query.go`, shouldProcessQuery, uses the configured tags, although below protocol 3 only
/// the role is announced.
#[test]
fn queries_are_filtered_by_the_configured_tags() {
    let tags =
        [("role", "web"), ("dc", "north")].map(|(key, value)| (key.to_owned(), value.to_owned()));
    let ask = |ltime, expr| {
        let mut filter = Vec::new();
        Filter::Tag { tag: "dc", expr }.encode(&mut filter);
        encode(&SerfMessage::Query(Query {
            ltime,
            id: 1,
            addr: &[127, 0, 0, 9],
            port: 7946,
            source_node: "b",
            filters: Some(vec![&filter]),
            flags: QUERY_FLAG_ACK,
            relay_factor: 0,
            timeout_ns: 1_000_000_000,
            name: "_serf_ping",
            payload: None,
        }))
    };
    for protocol in [2, 3, 4, 5] {
        let mut bench = Bench::new(Config {
            tags: tags.clone().into(),
            protocol,
            ..quiet("a", addr_of(1))
        });
        for (ltime, expr, meant) in [
            (1, "^north$", true),
            (2, "^south$", false),
            (3, "^$", false),
        ] {
            bench.clear();
            bench.tell(&user(&ask(ltime, expr)));
            assert_eq!(
                bench.take_messages().len(),
                usize::from(meant),
                "protocol {protocol}, {expr}"
            );
        }
        // New tags take effect immediately.
        bench.node.set_tags(bench.now, Tags::new()).unwrap();
        bench.collect();
        bench.clear();
        bench.tell(&user(&ask(4, "^$")));
        assert_eq!(bench.take_messages().len(), 1, "protocol {protocol}");
    }
}

/// Node 0 queries all nodes, and each node in `answering` responds immediately.
fn ask_all(net: &mut Net, answering: &[usize]) -> QueryId {
    let params = QueryParams {
        request_ack: true,
        timeout: Some(ms(600_000)),
        ..QueryParams::default()
    };
    let now = net.now;
    let query = net.nodes[0].node.query(now, "load", b"", &params).unwrap();
    net.pump();
    let heard = |net: &Net, at: &usize| {
        net.nodes[*at]
            .events
            .iter()
            .any(|event| matches!(event, Event::Query(_)))
    };
    assert!(
        net.run_until(ms(10_000), |net| answering.iter().all(|at| heard(net, at))),
        "the query spreads"
    );
    for at in answering {
        let token = net.nodes[*at].events.iter().find_map(|event| match event {
            Event::Query(query) => Some(query.token),
            _ => None,
        });
        let now = net.now;
        net.nodes[*at]
            .node
            .respond(now, token.unwrap(), b"0.42")
            .unwrap();
    }
    net.pump();
    query
}

fn is_over(net: &Net, query: QueryId) -> bool {
    net.nodes[0].replies.contains(&(query, QueryReply::Done))
}

fn responses(net: &Net) -> usize {
    net.nodes[0]
        .replies
        .iter()
        .filter(|(_, reply)| matches!(reply, QueryReply::Response { .. }))
        .count()
}

#[test]
fn sf_398_a_query_ends_when_all_who_can_answer_have() {
    let mut net = Net::joined(3);
    let query = ask_all(&mut net, &[0, 1]);
    assert!(
        !net.run_until(ms(30_000), |net| is_over(net, query)),
        "one has not answered"
    );
    assert_eq!(responses(&net), 2);

    let mut net = Net::joined(3);
    let asked = net.now;
    let query = ask_all(&mut net, &[0, 1, 2]);
    assert!(
        net.run_until(ms(10_000), |net| is_over(net, query)),
        "all have answered"
    );
    assert!(net.now.since(asked) < ms(20_000) && responses(&net) == 3);
}

#[test]
fn sf_398_a_member_that_fails_during_the_query_is_not_waited_for() {
    let mut net = Net::joined(3);
    net.down.insert(2);
    let query = ask_all(&mut net, &[0, 1]);
    assert!(
        !is_over(&net, query),
        "the member is still considered alive"
    );
    let failed = |net: &Net| net.status(0, "n2") == Some(thane_core::Status::Failed);
    assert!(net.run_until(ms(60_000), |net| failed(net) || is_over(net, query)));
    assert!(
        failed(&net) && is_over(&net, query),
        "its failure ends the query"
    );
    assert_eq!(responses(&net), 2);
}

#[test]
fn sf_398_the_answer_of_a_member_that_joined_later_is_told_and_ends_nothing() {
    let mut bench = recorded_node();
    let meet = |bench: &mut Bench, name: &str, n| {
        bench.tell(&alive_with(name, 1, addr_of(n), META, &[1, 5, 2, 2, 5, 5]));
        bench.take_gossip();
    };
    meet(&mut bench, "b", 2);
    let params = QueryParams {
        timeout: Some(ms(60_000)),
        ..QueryParams::default()
    };
    let ltime = bench.node.stats().query_time;
    let query = bench.node.query(bench.now, "load", b"", &params).unwrap();
    bench.collect();
    let id =
        bench
            .take_gossip()
            .iter()
            .find_map(|message| match Message::decode(message).unwrap() {
                Message::User(message) => match SerfMessage::decode(message).unwrap() {
                    SerfMessage::Query(query) => Some(query.id),
                    _ => None,
                },
                _ => None,
            });
    meet(&mut bench, "late", 3);
    bench.clear();
    let answer = |bench: &mut Bench, from: &str| {
        let response = QueryResponse {
            ltime,
            id: id.unwrap(),
            from,
            flags: 0,
            payload: Some(b"x"),
        };
        bench.tell(&user(&encode(&SerfMessage::QueryResponse(response))));
        std::mem::take(&mut bench.replies)
    };
    // The query targets two members. Counting the latecomer, two have responded, but not those two.
    for from in ["late", "b"] {
        let replies = answer(&mut bench, from);
        assert!(
            matches!(&replies[..], [(of, QueryReply::Response { .. })] if *of == query),
            "{replies:?}"
        );
    }
    let replies = answer(&mut bench, "self");
    assert_eq!(
        replies.last(),
        Some(&(query, QueryReply::Done)),
        "{replies:?}"
    );
}
