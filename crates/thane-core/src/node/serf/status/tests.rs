//! Tests Serf's state machine against scenarios recorded from a real Serf, plus cases that a table
//! cannot express.

use std::net::{IpAddr, SocketAddr};

use serde_json::{Map, Value, json};
use thane_wire::gossip::{Alive, Dead, Message, ip_bytes};
use thane_wire::stream::PushPull;

use super::*;
use crate::api::output::{Outcome, Output, StreamId};
use crate::membership::identity::Announced;
use crate::node::{Prune, Replay};
use crate::util::time::Time;
use crate::{Config, Seed};

const PEER: &str = "127.0.0.200:7946";

fn unhex(text: &str) -> Vec<u8> {
    (0..text.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap())
        .collect()
}

fn hex(bytes: &[u8]) -> String {
    use std::fmt::Write as _;
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").unwrap();
        text
    })
}

/// Creates a node configured like the recorded one, with no background activity.
fn recorded_node() -> Node {
    let config = Config {
        protocol: 4,
        // Suspicion plays no part here.
        probe_interval: Duration::from_secs(3600),
        gossip_interval: Duration::ZERO,
        push_pull_interval: Duration::ZERO,
        broadcast_timeout: Duration::from_millis(50),
        leave_propagate_delay: Duration::from_millis(50),
        compression: false,
        ..Config::lan("self", "127.0.0.1:27946".parse().unwrap())
    };
    let mut node = Node::new(config, Seed::from(1), Time::ZERO).unwrap();
    while node.poll_output().is_some() {}
    node.cx
        .statements
        .take(0, usize::MAX, 1, usize::MAX, &mut Vec::new());
    node
}

/// Plays a scenario step by step on one node.
struct Play {
    node: Node,
    /// The last incarnation used for a made-up member.
    incarnation: u32,
    events: Vec<Value>,
    outcome: Option<Outcome>,
    dialed: Option<StreamId>,
}

impl Play {
    fn new() -> Self {
        Self {
            node: recorded_node(),
            incarnation: 0,
            events: Vec::new(),
            outcome: None,
            dialed: None,
        }
    }

    fn step(&mut self, step: &Value) {
        let name = step["node"].as_str().unwrap_or_default();
        match step["op"].as_str().unwrap() {
            "memberlist_join" => self.member_is_alive(name, step),
            // In the recording, this hook does nothing for unknown or forgotten members.
            "memberlist_update" if self.node.member(name).is_some() => {
                self.member_is_alive(name, step);
            }
            "start" | "memberlist_update" => {}
            "memberlist_leave" => {
                // The hook does not distinguish a death notice from a leave message. Here, only a
                // death notice can be a failure (see `member_gone`).
                let dead = Dead {
                    incarnation: self.incarnation,
                    node: name,
                    from: "peer",
                };
                self.packet(&Message::Dead(dead));
            }
            "notify_msg" => self.packet(&Message::User(&unhex(step["hex"].as_str().unwrap()))),
            "merge_remote_state" => {
                self.merge(
                    &unhex(step["hex"].as_str().unwrap()),
                    step["is_join"] == true,
                );
            }
            "reap_tick" => {
                let ms = |field: &str| Duration::from_millis(step[field].as_u64().unwrap());
                self.node.cx.config.reconnect_timeout = ms("reconnect_timeout_ms");
                self.node.cx.config.tombstone_timeout = ms("tombstone_timeout_ms");
                self.node.cx.config.recent_intent_timeout = ms("intent_timeout_ms");
                let now = self.node.cx.now;
                self.node.cx.now += ms("advance_ms");
                self.node.serf.reap_tick(&mut self.node.cx);
                self.node.cx.now = now;
            }
            "force_leave" => {
                let prune = if step["prune"] == true {
                    Prune::Erase
                } else {
                    Prune::Keep
                };
                self.node
                    .force_leave(self.node.cx.now, name, prune)
                    .unwrap();
                self.pass(Duration::from_millis(60));
                let timed_out = matches!(self.outcome.take(), Some(Outcome::ForceLeave(Err(_))));
                assert_eq!(timed_out, step["result"].is_string(), "{step}");
            }
            "local_user_event" => {
                let payload = unhex(step["payload"]["hex"].as_str().unwrap_or_default());
                let sent = self.node.user_event(
                    self.node.cx.now,
                    step["name"].as_str().unwrap(),
                    &payload,
                    step["coalesce"] == true,
                );
                let refusal = sent.err().map(|error| format!("error: {error}"));
                assert_eq!(refusal.as_deref(), step["result"].as_str(), "{step}");
            }
            "local_state" => assert_eq!(
                self.local_state(),
                recorded_state(&step["result"]),
                "{step}"
            ),
            other => panic!("unknown operation: {other}"),
        }
        self.collect();
    }

    fn packet(&mut self, message: &Message<'_>) {
        let mut bytes = Vec::new();
        message.encode(&mut bytes);
        self.node
            .handle_packet(self.node.cx.now, PEER.parse().unwrap(), bytes.into());
        self.collect();
    }

    fn member_is_alive(&mut self, name: &str, step: &Value) {
        self.incarnation += 1;
        let ip: IpAddr = step["addr"].as_str().unwrap().parse().unwrap();
        let (addr, len) = ip_bytes(ip);
        let meta = unhex(step["meta_hex"].as_str().unwrap_or_default());
        let versions = versions(&step["vsn"]);
        let port = step["port"].as_u64().unwrap() as u16;
        // Serf's hook ignores earlier addresses, but the detector allows an address change only
        // once the old holder is gone.
        let moved = self
            .node
            .member(name)
            .is_some_and(|member| member.addr != SocketAddr::new(ip, port));
        let incarnation = self.incarnation;
        if moved && let Some(id) = self.node.cx.table.find(name) {
            let entry = &self.node.cx.table[id];
            let meta = entry.meta.clone();
            let versions = entry.versions;
            let abilities = entry.abilities;
            self.node.cx.table.identify(
                id,
                &Announced {
                    name,
                    ip,
                    port,
                    meta: &meta,
                    versions,
                    abilities,
                },
            );
        }
        let meta = Some(&meta[..]);
        self.packet(&Message::Alive(Alive {
            incarnation,
            node: name,
            addr: &addr[..len],
            port,
            meta,
            versions: &versions,
        }));
    }

    /// Merges a state, either as the reply to a local join without replay or as an exchange started
    /// by a peer.
    fn merge(&mut self, user_state: &[u8], join: bool) {
        let mut message = Vec::new();
        PushPull::encode(join, 0, &[], user_state, &mut message);
        let stream = if join {
            // The recorded step is only the merge, so add a second address that never responds to
            // keep the join from completing.
            let peers = [PEER.parse().unwrap(), "127.0.0.201:7946".parse().unwrap()];
            self.node
                .join(self.node.cx.now, &peers, Replay::Ignore)
                .unwrap();
            self.collect();
            let stream = self.dialed.take().unwrap();
            self.node.handle_stream_connected(self.node.cx.now, stream);
            stream
        } else {
            self.node
                .handle_stream_accepted(self.node.cx.now, PEER.parse().unwrap())
                .unwrap()
        };
        self.node
            .handle_stream_data(self.node.cx.now, stream, &message);
    }

    fn pass(&mut self, span: Duration) {
        let end = self.node.cx.now + span;
        self.node.handle_timeout(end);
        self.collect();
    }

    fn collect(&mut self) {
        while let Some(output) = self.node.poll_output() {
            match output {
                Output::Event(event) => self.events.extend(in_serfs_words(&event)),
                Output::Done { outcome, .. } => self.outcome = Some(outcome),
                Output::Dial { stream, .. } => self.dialed = self.dialed.or(Some(stream)),
                _ => {}
            }
        }
    }

    fn local_state(&mut self) -> Value {
        let message = self.node.sealed_state(
            thane_wire::stream::Role::Acceptor,
            false,
            crate::node::anti_entropy::event_history::EventHistory::EVENTS,
            crate::util::rng::Drawn([0; 12]),
        );
        let mut decoder = thane_wire::stream::StreamDecoder::new(thane_wire::stream::Role::Dialer);
        let Some(thane_wire::stream::StreamMessage::PushPull(exchange)) =
            decoder.push(&self.node.cx.codec, &message).unwrap()
        else {
            panic!("the local state is not a push/pull message");
        };
        let SerfMessage::PushPull(state) = SerfMessage::decode(&exchange.user_state).unwrap()
        else {
            panic!("the local user state is not a Serf push/pull");
        };
        let payload = |bytes: Option<&[u8]>| match bytes {
            Some(bytes) if !bytes.is_empty() => json!({ "hex": hex(bytes) }),
            _ => Value::Null,
        };
        let events: Vec<Value> = state
            .events
            .iter()
            .flatten()
            .flatten()
            .map(|slot| {
                let events: Vec<Value> = slot
                    .events
                    .iter()
                    .map(|(name, bytes)| json!({ "Name": name, "Payload": payload(*bytes) }))
                    .collect();
                json!({ "LTime": slot.ltime, "Events": events })
            })
            .collect();
        json!({
            "LTime": state.ltime, "EventLTime": state.event_ltime, "QueryLTime": state.query_ltime,
            "StatusLTimes": state.status_ltimes.iter().map(|(name, ltime)| ((*name).to_owned(), json!(ltime))).collect::<Map<_, _>>(),
            "LeftMembers": state.left_members.unwrap(), "events": events,
        })
    }

    /// Events and newly queued messages since the last call, and the whole state.
    fn seen(&mut self) -> Value {
        let queues = [
            ("intent", &mut self.node.cx.intents),
            ("query", &mut self.node.cx.queries),
            ("event", &mut self.node.cx.events),
        ];
        let mut queued = Map::new();
        for (name, queue) in queues {
            let mut messages = Vec::new();
            queue.take(0, usize::MAX, 1, usize::MAX, &mut messages);
            let mut messages: Vec<String> =
                messages.iter().map(|message| hex(&message[1..])).collect();
            messages.sort();
            queued.insert(name.into(), json!(messages));
        }
        json!({ "events": std::mem::take(&mut self.events), "queued_broadcasts": queued, "state": self.state() })
    }

    fn state(&self) -> Value {
        let node = &self.node;
        let members: Map<String, Value> = node
            .members()
            .map(|member| {
                let mut shown =
                    json!({ "status": member.status.to_string(), "status_ltime": member.status_ltime });
                if *member.name != *"self" {
                    let v = member.versions;
                    shown["addr"] = member.addr.ip().to_string().into();
                    shown["port"] = member.addr.port().into();
                    shown["tags"] = member
                        .tags()
                        .iter()
                        .map(|(key, value)| (key.clone(), json!(value)))
                        .collect::<Map<_, _>>()
                        .into();
                    shown["vsn"] = json!([
                        v.protocol_min,
                        v.protocol_max,
                        v.protocol_current,
                        v.delegate_min,
                        v.delegate_max,
                        v.delegate_current
                    ]);
                }
                (member.name.to_string(), shown)
            })
            .collect();
        let names = |list: &[MemberId]| {
            list.iter()
                .map(|id| node.cx.table[*id].name.to_string())
                .collect::<Vec<_>>()
        };
        let intents: Map<String, Value> = node
            .cx
            .recent_intents
            .entries
            .iter()
            .map(|intent| {
                let kind = if intent.kind == IntentKind::Join {
                    "join"
                } else {
                    "leave"
                };
                (
                    intent.name.to_string(),
                    json!({ "type": kind, "ltime": intent.ltime }),
                )
            })
            .collect();
        json!({
            "members": members, "failed_list": names(node.cx.table.failed()), "left_list": names(node.cx.table.left()),
            "recent_intents": intents, "clock": node.serf.clock.time(), "event_clock": node.serf.user_events.time(),
            "query_clock": node.serf.queries.time(),
        })
    }
}

fn versions(list: &Value) -> Vec<u8> {
    list.as_array()
        .unwrap()
        .iter()
        .map(|byte| byte.as_u64().unwrap() as u8)
        .collect()
}

/// Converts the recorded summary to the format of [`Play::local_state`].
///
/// Differs from Serf: it keeps sending events that are too old for any member to accept, until
/// their slot is reused.
fn recorded_state(result: &Value) -> Value {
    let oldest = result["EventLTime"].as_u64().unwrap().saturating_sub(512);
    let slots = result["events_non_nil"].as_array().into_iter().flatten();
    let events: Vec<&Value> = slots
        .filter(|slot| slot["LTime"].as_u64().unwrap() >= oldest)
        .collect();
    json!({
        "LTime": result["LTime"], "EventLTime": result["EventLTime"], "QueryLTime": result["QueryLTime"],
        "StatusLTimes": result["StatusLTimes"], "LeftMembers": result["LeftMembers"], "events": events,
    })
}

fn in_serfs_words(event: &Event) -> Option<Value> {
    let (kind, change) = match event {
        Event::Joined(change) => ("member-join", change),
        Event::Left(change) => ("member-leave", change),
        Event::Failed(change) => ("member-failed", change),
        Event::Updated(change) => ("member-update", change),
        Event::Reaped(change) => ("member-reap", change),
        Event::User(event) => {
            let payload = if event.payload.is_empty() {
                Value::Null
            } else {
                json!({ "hex": hex(&event.payload) })
            };
            return Some(json!({
                "event": "user", "ltime": event.ltime, "name": &*event.name, "payload": payload, "coalesce": event.coalesce,
            }));
        }
        _ => return None,
    };
    let member =
        json!({ "name": &*change.member.name, "status": change.member.status.to_string() });
    Some(json!({ "event": kind, "members": [member] }))
}

/// Converts a recorded step to the format of [`Play::seen`].
fn recorded(step: &Value) -> Value {
    let mut state = step["state"].clone();
    let fields = state.as_object_mut().unwrap();
    // The minimum times are tested indirectly, by what happens to later events.
    fields.remove("event_min_time");
    fields.remove("query_min_time");
    let mut queued = step["queued_broadcasts"].clone();
    for messages in queued.as_object_mut().into_iter().flat_map(Map::values_mut) {
        messages
            .as_array_mut()
            .unwrap()
            .sort_by_key(Value::to_string);
    }
    if queued.is_null() {
        queued = json!({ "intent": [], "query": [], "event": [] });
    }
    let events: Vec<Value> = step["events"]
        .as_array()
        .into_iter()
        .flatten()
        // Queries for the application are not delivered yet.
        .filter(|event| event["event"] != "query")
        .cloned()
        .collect();
    json!({ "events": events, "queued_broadcasts": queued, "state": state })
}

/// Adjusts the expected result for steps in which Thane deliberately differs.
fn deliberate(scenario: &str, at: usize, wanted: &mut Value) -> Instead {
    match (scenario, at) {
        // Serf erases the member even though it is alive: see `a_live_member_is_not_pruned`.
        ("prune_received", 9..) => Instead::OtherTest,
        // Thane rejects such a jump.
        ("lamport_extremes", 1..) => {
            *wanted = recorded(&json!({ "state": {
                "members": { "self": { "status": "alive", "status_ltime": 0 } }, "failed_list": [], "left_list": [],
                "recent_intents": {}, "clock": 1, "event_clock": 1, "query_clock": 1,
            } }));
            Instead::Different
        }
        // Serf remembers and forwards an intent with an empty name.
        ("malformed", 8..) => {
            wanted["state"]["recent_intents"] = json!({});
            wanted["queued_broadcasts"]["intent"] = json!([]);
            Instead::Different
        }
        // Serf ignores a leave with exactly the time of the node's own join. Thane refutes it like
        // any other.
        ("refute_own_leave", 4) => {
            wanted["queued_broadcasts"]["intent"] =
                json!(["0182a54c54696d6520a44e6f6465a473656c66"]);
            wanted["state"]["clock"] = json!(33);
            wanted["state"]["members"]["self"]["status_ltime"] = json!(32);
            Instead::Different
        }
        // Serf drops a gossiped event from before the join, even if the peer did not know it.
        ("push_pull_ignore_old", 2) => {
            wanted["events"] = json!([
                { "event": "user", "ltime": 49, "name": "old2", "payload": null, "coalesce": false },
            ]);
            wanted["queued_broadcasts"]["event"] =
                json!(["0384a24343c2a54c54696d6531a44e616d65a46f6c6432a75061796c6f6164c0"]);
            Instead::Different
        }
        _ => Instead::Same,
    }
}

#[derive(Debug, PartialEq)]
enum Instead {
    Same,
    Different,
    OtherTest,
}

#[test]
fn every_recorded_scenario_goes_the_same_way() {
    let all: Value = serde_json::from_str(include_str!(
        "../../../../tests/vectors/serf/scenarios.json"
    ))
    .unwrap();
    let mut wrong = Vec::new();
    let mut steps = 0;
    let mut different = 0;
    let mut elsewhere = 0;
    for scenario in all["scenarios"].as_array().unwrap() {
        let mut play = Play::new();
        let name = scenario["name"].as_str().unwrap();
        for (at, step) in scenario["steps"].as_array().unwrap().iter().enumerate() {
            steps += 1;
            let mut wanted = recorded(step);
            let instead = deliberate(name, at, &mut wanted);
            if instead == Instead::OtherTest {
                elsewhere += 1;
                continue;
            }
            assert_eq!(
                instead == Instead::Different,
                wanted != recorded(step),
                "{name} {at}: listed as different"
            );
            different += usize::from(instead == Instead::Different);
            play.step(step);
            let got = play.seen();
            if got != wanted {
                wrong.push(format!(
                    "{name} {at} {} {}\n   want {wanted}\n   got  {got}",
                    step["op"], step["desc"]
                ));
            }
        }
    }
    assert!(
        wrong.is_empty(),
        "{} steps differ:\n{}",
        wrong.len(),
        wrong.join("\n")
    );
    assert_eq!((steps, different), (162, 12));
    let listed = different + elsewhere;
    eprintln!(
        "compat: scenarios of Serf, steps | cases={steps} same={} listed={listed}",
        steps - listed
    );
}

#[test]
fn a_live_member_is_not_pruned() {
    let mut play = Play::new();
    let alive = json!({ "op": "memberlist_join", "node": "a", "addr": "127.0.0.2", "port": 7946, "vsn": [1, 5, 2, 2, 5, 4] });
    play.step(&alive);
    let mut prune = Vec::new();
    SerfMessage::Leave(Leave {
        ltime: 9,
        node: "a",
        prune: true,
    })
    .encode(&mut prune);
    play.packet(&Message::User(&prune));
    assert_eq!(play.node.member("a").unwrap().status, Status::Leaving);
    let mut refutation = Vec::new();
    SerfMessage::Join(Join {
        ltime: 10,
        node: "a",
    })
    .encode(&mut refutation);
    play.packet(&Message::User(&refutation));
    play.pass(Duration::from_millis(200));
    assert_eq!(play.node.member("a").unwrap().status, Status::Alive);
    // A member that really is leaving is gone by the end of the wait.
    let mut prune = Vec::new();
    SerfMessage::Leave(Leave {
        ltime: 11,
        node: "a",
        prune: true,
    })
    .encode(&mut prune);
    play.packet(&Message::User(&prune));
    play.step(&json!({ "op": "memberlist_leave", "node": "a" }));
    assert_eq!(play.node.member("a").unwrap().status, Status::Left);
    play.pass(Duration::from_millis(200));
    assert_eq!(play.node.member("a"), None);
    let kinds: Vec<&Value> = play.events.iter().map(|event| &event["event"]).collect();
    assert_eq!(kinds, ["member-join", "member-leave", "member-reap"]);
}

#[test]
fn a_malformed_query_goes_no_further() {
    let query = thane_wire::serf::Query {
        ltime: 1,
        id: 1,
        addr: &[127, 0, 0, 9],
        port: 7946,
        source_node: "a",
        filters: None,
        flags: 0,
        relay_factor: 0,
        timeout_ns: 1_000_000_000,
        name: "q",
        payload: None,
    };
    let key = "_serf_install-key";
    let cases = [
        (query.clone(), 1),
        (
            thane_wire::serf::Query {
                filters: Some(vec![b""]),
                ..query.clone()
            },
            0,
        ),
        (
            thane_wire::serf::Query {
                name: key,
                ..query.clone()
            },
            0,
        ),
        (
            thane_wire::serf::Query {
                name: key,
                payload: Some(&[7, 0x80]),
                ..query
            },
            1,
        ),
    ];
    for (query, forwarded) in cases {
        let mut node = recorded_node();
        let mut message = Vec::new();
        SerfMessage::Query(query.clone()).encode(&mut message);
        node.serf_message(&message, Path::Local);
        assert_eq!(node.cx.queries.len(), forwarded, "{query:?}");
        assert_eq!(
            node.serf.queries.time(),
            2,
            "its Lamport time still advances the clock"
        );
    }
}
