//! RPC conversations recorded from Serf 0.9.4 and 0.10.1, with a custom client (`rpc_*`, which also
//! sends invalid requests) and with Serf's own CLI (`client_*`). The recordings represent bytes as
//! `{"$bin": "..."}`.

use serde_json::{Value, json};
use thane_wire::DecodeError;
use thane_wire::coordinate::Coordinate;
use thane_wire::rpc::{
    Command, Incoming, Member, Record, Request, RequestDecoder, Response, ResponseBody,
    ResponseDecoder,
};

const BY_HAND: [&str; 2] = [
    include_str!("../vectors/rpc/rpc_0.9.4.json"),
    include_str!("../vectors/rpc/rpc_0.10.1.json"),
];
const BY_SERF: [&str; 2] = [
    include_str!("../vectors/rpc/client_0.9.4.json"),
    include_str!("../vectors/rpc/client_0.10.1.json"),
];

#[derive(Clone)]
struct Conversation {
    name: String,
    chunks: Vec<Chunk>,
}

#[derive(Clone)]
struct Chunk {
    from_client: bool,
    bytes: Vec<u8>,
    /// The msgpack values in the chunk. Empty if the chunk does not end on a value boundary.
    objects: Vec<Value>,
}

fn unhex(text: &str) -> Vec<u8> {
    (0..text.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap())
        .collect()
}

fn conversations(recordings: [&str; 2]) -> Vec<Conversation> {
    let mut all = Vec::new();
    for recording in recordings {
        for conversation in serde_json::from_str::<Vec<Value>>(recording).unwrap() {
            let chunk = |event: &Value| {
                Some(Chunk {
                    from_client: event["dir"] == "client",
                    bytes: unhex(event.get("hex")?.as_str()?),
                    objects: event["objects"].as_array().cloned().unwrap_or_default(),
                })
            };
            all.push(Conversation {
                name: conversation["name"].as_str().unwrap().to_owned(),
                chunks: conversation["events"]
                    .as_array()
                    .unwrap()
                    .iter()
                    .filter_map(chunk)
                    .collect(),
            });
        }
    }
    assert!(all.len() > 50);
    all
}

/// The messages that both sides decoded from a conversation.
#[derive(Debug, Default, PartialEq)]
struct Understood {
    requests: Vec<(u64, Request)>,
    refused: Option<DecodeError>,
    incoming: Vec<Incoming>,
}

/// Replays a conversation, splitting each chunk into pieces of at most `piece` bytes. `check`
/// receives the messages from each of the agent's chunks.
fn play(
    conversation: &Conversation,
    piece: usize,
    mut check: impl FnMut(&Chunk, &[Incoming]),
) -> Understood {
    let mut agent = RequestDecoder::new();
    let mut client = ResponseDecoder::new();
    let mut understood = Understood::default();
    for chunk in &conversation.chunks {
        let before = understood.incoming.len();
        for bytes in chunk.bytes.chunks(piece) {
            if !chunk.from_client {
                client.push(bytes);
                while let Some(incoming) = client.next_incoming().unwrap() {
                    understood.incoming.push(incoming);
                }
                continue;
            }
            agent.push(bytes);
            while understood.refused.is_none() {
                match agent.next_request() {
                    Ok(None) => break,
                    Ok(Some((seq, request))) => {
                        client.expect(seq, request.command());
                        understood.requests.push((seq, request));
                    }
                    Err(error) => understood.refused = Some(error),
                }
            }
        }
        if !chunk.from_client {
            check(chunk, &understood.incoming[before..]);
        }
    }
    understood
}

fn bin(bytes: Option<&[u8]>) -> Value {
    use std::fmt::Write as _;
    bytes.map_or(Value::Null, |bytes| {
        let text = bytes.iter().fold(String::new(), |mut text, byte| {
            write!(text, "{byte:02x}").unwrap();
            text
        });
        json!({ "$bin": text })
    })
}

fn request_json(request: &Request) -> Value {
    match request {
        Request::Handshake { version } => json!({ "Version": version }),
        Request::Auth { key } => json!({ "AuthKey": key }),
        Request::Event {
            name,
            payload,
            coalesce,
        } => {
            json!({ "Name": name, "Payload": bin(payload.as_deref()), "Coalesce": coalesce })
        }
        Request::ForceLeave { node, prune } => json!({ "Node": node, "Prune": prune }),
        Request::Join { existing, replay } => json!({ "Existing": existing, "Replay": replay }),
        Request::MembersFiltered { tags, status, name } => {
            json!({ "Tags": tags, "Status": status, "Name": name })
        }
        Request::Stream {
            filter,
            immediate: false,
        } => json!({ "Type": filter }),
        Request::Stream {
            filter,
            immediate: true,
        } => json!({ "Immediate": true, "Type": filter }),
        Request::Monitor { log_level } => json!({ "LogLevel": log_level }),
        Request::Stop { stop } => json!({ "Stop": stop }),
        Request::InstallKey { key } | Request::UseKey { key } | Request::RemoveKey { key } => {
            json!({ "Key": key })
        }
        Request::Tags { tags, delete } => json!({ "Tags": tags, "DeleteTags": delete }),
        Request::Query(query) => json!({
            "FilterNodes": query.filter_nodes, "FilterTags": query.filter_tags, "RequestAck": query.request_ack,
            "RelayFactor": query.relay_factor, "Timeout": query.timeout_ns, "Name": query.name,
            "Payload": bin(query.payload.as_deref()),
        }),
        Request::Respond { id, payload } => json!({ "ID": id, "Payload": bin(payload.as_deref()) }),
        Request::GetCoordinate { node } => json!({ "Node": node }),
        other => panic!("{other:?} has no body"),
    }
}

fn member_json(member: &Member) -> Value {
    let [
        protocol_min,
        protocol_max,
        protocol_cur,
        delegate_min,
        delegate_max,
        delegate_cur,
    ] = member.versions;
    json!({
        "Name": member.name, "Addr": bin(member.addr.as_deref()), "Port": member.port, "Tags": member.tags,
        "Status": member.status, "ProtocolMin": protocol_min, "ProtocolMax": protocol_max,
        "ProtocolCur": protocol_cur, "DelegateMin": delegate_min, "DelegateMax": delegate_max,
        "DelegateCur": delegate_cur,
    })
}

fn body_json(body: &ResponseBody) -> Value {
    match body {
        ResponseBody::Join { contacted } => json!({ "Num": contacted }),
        ResponseBody::Members(members) => {
            json!({ "Members": members.iter().map(member_json).collect::<Vec<_>>() })
        }
        ResponseBody::Keys(reply) => json!({
            "Keys": reply.keys, "Messages": reply.messages, "NumNodes": reply.nodes, "NumResp": reply.responses,
            "NumErr": reply.errors,
        }),
        ResponseBody::Stats(stats) => json!(stats),
        ResponseBody::Coordinate(coordinate) => {
            let Coordinate {
                vec,
                error,
                adjustment,
                height,
            } = coordinate.clone().unwrap_or_default();
            let vec = if vec.is_empty() {
                Value::Null
            } else {
                json!(vec)
            };
            json!({
                "Coord": { "Vec": vec, "Error": error, "Adjustment": adjustment, "Height": height },
                "Ok": coordinate.is_some(),
            })
        }
        other => panic!("{other:?}"),
    }
}

fn record_json(record: &Record) -> Value {
    match record {
        Record::Members(event) => json!({
            "Event": event.event.name(), "Members": event.members.iter().map(member_json).collect::<Vec<_>>(),
        }),
        Record::User(event) => json!({
            "Event": "user", "LTime": event.ltime, "Name": event.name, "Payload": bin(event.payload.as_deref()),
            "Coalesce": event.coalesce,
        }),
        Record::Query(event) => json!({
            "Event": "query", "ID": event.id, "LTime": event.ltime, "Name": event.name,
            "Payload": bin(event.payload.as_deref()),
        }),
        Record::Log(line) => json!({ "Log": line }),
        Record::Result(record) => json!({
            "Type": record.kind.name(), "From": record.from, "Payload": bin(record.payload.as_deref()),
        }),
        other => panic!("{other:?}"),
    }
}

fn incoming_json(incoming: &Incoming) -> Vec<Value> {
    match incoming {
        Incoming::Response(response) => {
            let header = json!({ "Error": response.error, "Seq": response.seq });
            [Some(header), response.body.as_ref().map(body_json)]
                .into_iter()
                .flatten()
                .collect()
        }
        Incoming::Record { seq, record } => {
            vec![json!({ "Error": "", "Seq": seq }), record_json(record)]
        }
        other => panic!("{other:?}"),
    }
}

fn encode(incoming: &Incoming, out: &mut Vec<u8>) {
    match incoming {
        Incoming::Response(response) => response.encode(out),
        Incoming::Record { seq, record } => record.encode(*seq, out),
        other => panic!("{other:?}"),
    }
}

/// Whether a message contains a map with several entries, whose order on the wire is random.
fn has_dictionary(incoming: &Incoming) -> bool {
    let tagged = |members: &[Member]| members.iter().any(|member| member.tags.len() > 1);
    match incoming {
        Incoming::Response(Response {
            body: Some(body), ..
        }) => match body {
            ResponseBody::Members(members) => tagged(members),
            ResponseBody::Keys(reply) => {
                reply.messages.len() > 1 || reply.keys.as_ref().is_some_and(|keys| keys.len() > 1)
            }
            ResponseBody::Stats(_) => true,
            _ => false,
        },
        Incoming::Record {
            record: Record::Members(event),
            ..
        } => tagged(&event.members),
        _ => false,
    }
}

/// Rounds floats, because converting them through text may lose the last bit. Their exact bytes are
/// compared elsewhere.
fn rounded(value: &Value) -> Value {
    match value {
        Value::Number(number) if number.is_f64() => {
            json!(format!("{:.12e}", number.as_f64().unwrap()))
        }
        Value::Array(list) => list.iter().map(rounded).collect(),
        Value::Object(map) => map
            .iter()
            .map(|(key, value)| (key.clone(), rounded(value)))
            .collect(),
        other => other.clone(),
    }
}

#[test]
fn everything_an_agent_says_is_read_and_written_back() {
    let all = [conversations(BY_HAND), conversations(BY_SERF)].concat();
    for conversation in &all {
        play(conversation, usize::MAX, |chunk, incoming| {
            let objects: Vec<_> = incoming
                .iter()
                .flat_map(incoming_json)
                .map(|object| rounded(&object))
                .collect();
            let recorded: Vec<_> = chunk.objects.iter().map(rounded).collect();
            assert_eq!(objects, recorded, "{}", conversation.name);
            let mut written = Vec::new();
            for incoming in incoming {
                encode(incoming, &mut written);
            }
            if incoming.iter().any(has_dictionary) {
                // The same bytes in a different order.
                let mut recorded = chunk.bytes.clone();
                recorded.sort_unstable();
                written.sort_unstable();
                assert_eq!(written, recorded, "{}", conversation.name);
            } else {
                assert_eq!(written, chunk.bytes, "{}", conversation.name);
            }
        });
    }
    eprintln!(
        "compat: RPC bytes of agents | cases={0} same={0} listed=0",
        all.len()
    );
}

#[test]
fn serfs_own_client_is_understood_and_imitated_to_the_byte() {
    let all = conversations(BY_SERF);
    for conversation in &all {
        let understood = play(conversation, usize::MAX, |_, _| {});
        assert_eq!(understood.refused, None, "{}", conversation.name);
        let mut written = Vec::new();
        for (seq, request) in &understood.requests {
            request.encode(*seq, &mut written);
        }
        let sent: Vec<u8> = conversation
            .chunks
            .iter()
            .filter(|c| c.from_client)
            .flat_map(|c| c.bytes.clone())
            .collect();
        let several_tags = understood
            .requests
            .iter()
            .any(|(_, request)| match request {
                Request::Tags {
                    tags: Some(tags), ..
                }
                | Request::MembersFiltered {
                    tags: Some(tags), ..
                } => tags.len() > 1,
                Request::Query(query) => query
                    .filter_tags
                    .as_ref()
                    .is_some_and(|tags| tags.len() > 1),
                _ => false,
            });
        if several_tags {
            assert_eq!(written.len(), sent.len(), "{}", conversation.name);
        } else {
            assert_eq!(written, sent, "{}", conversation.name);
        }
    }
    eprintln!(
        "compat: RPC bytes of Serf's client | cases={0} same={0} listed=0",
        all.len()
    );
}

#[test]
fn every_sensible_request_is_read_as_it_was_meant() {
    let mut bodies = 0;
    for conversation in conversations(BY_HAND) {
        // Edge cases have separate tests below, and the agent stops reading after an unknown
        // command.
        if conversation.name.starts_with("edge_")
            || conversation.name == "unknown_command_with_body"
        {
            continue;
        }
        let understood = play(&conversation, usize::MAX, |_, _| {});
        assert_eq!(understood.refused, None, "{}", conversation.name);
        let mut objects = conversation
            .chunks
            .iter()
            .filter(|chunk| chunk.from_client)
            .flat_map(|c| &c.objects);
        for (seq, request) in &understood.requests {
            let command = request.command();
            assert_eq!(
                objects.next(),
                Some(&json!({ "Command": command.name(), "Seq": seq }))
            );
            if command.has_body() {
                check_body(
                    &request_json(request),
                    objects.next().unwrap(),
                    &conversation.name,
                );
                bodies += 1;
            }
        }
        assert_eq!(objects.next(), None, "{}", conversation.name);
    }
    assert!(bodies > 300, "{bodies}");
}

/// A field that was not sent is zero.
fn check_body(read: &Value, sent: &Value, name: &str) {
    let nothing = json!({});
    let sent = if sent.is_null() { &nothing } else { sent };
    for (field, value) in read.as_object().unwrap() {
        match sent.get(field).filter(|sent| !sent.is_null()) {
            Some(sent) => assert_eq!(value, sent, "{name}: {field}"),
            None => assert!(
                [json!(null), json!(""), json!(0), json!(false)].contains(value),
                "{name}: {field} is {value}"
            ),
        }
    }
}

#[test]
fn any_split_of_the_bytes_gives_the_same() {
    for conversation in conversations(BY_HAND).iter().chain(&conversations(BY_SERF)) {
        let whole = play(conversation, usize::MAX, |_, _| {});
        for piece in [1, 2, 3, 7, 64] {
            assert_eq!(
                play(conversation, piece, |_, _| {}),
                whole,
                "{} by {piece}",
                conversation.name
            );
        }
    }
}

#[test]
fn odd_requests_are_refused_where_serf_refuses_them() {
    let refused = [
        "edge_float_seq",
        "edge_float_timeout",
        "edge_http",
        "edge_overflow",
        "edge_seq_values",
        "edge_type_mismatch",
        "edge_type_mismatch2",
    ];
    let all = conversations(BY_HAND);
    let mut listed = 0;
    for conversation in &all {
        let understood = play(conversation, usize::MAX, |_, _| {});
        let expected = refused.contains(&conversation.name.as_str());
        assert_eq!(
            understood.refused.is_some(),
            expected,
            "{}: {:?}",
            conversation.name,
            understood.refused
        );
        // Serf closes the connection if it gets binary data for a string, but Thane accepts it.
        listed +=
            usize::from(["edge_bin_for_string", "edge_str_bin"].contains(&&*conversation.name));
    }
    let cases = all.len();
    let same = all.len() - listed;
    eprintln!("compat: RPC requests, sensible and odd | cases={cases} same={same} listed={listed}");
}

fn requests_of(name: &str) -> Vec<(u64, Request)> {
    let all = conversations(BY_HAND);
    let conversation = all
        .iter()
        .rfind(|conversation| conversation.name == name)
        .unwrap();
    play(conversation, usize::MAX, |_, _| {}).requests
}

fn event(name: &str, payload: Option<&[u8]>, coalesce: bool) -> Request {
    Request::Event {
        name: name.to_owned(),
        payload: payload.map(<[u8]>::to_vec),
        coalesce,
    }
}

#[test]
fn odd_requests_are_read_as_serf_reads_them() {
    let handshake = (1, Request::Handshake { version: 1 });
    let arrays = requests_of("edge_arrays");
    assert_eq!(
        arrays,
        [handshake.clone(), (2, event("arr", Some(b"p"), true))]
    );
    assert_eq!(
        requests_of("edge_bin_for_string")[1],
        (2, event("binname", Some(b"p"), false))
    );
    assert_eq!(
        requests_of("edge_str_bin")[1],
        (2, event("rawstr", Some(b"text as str"), false))
    );
    assert_eq!(
        requests_of("edge_str_bin")[2],
        (3, event("binname", Some(b"p"), false))
    );
    let nil = requests_of("edge_nil_fields");
    assert_eq!(nil[1], (2, event("", None, false)));
    assert_eq!(
        nil[2],
        (
            3,
            Request::Join {
                existing: Some(vec![String::new()]),
                replay: false
            }
        )
    );
    assert!(matches!(
        &requests_of("edge_int_for_bool")[1].1,
        Request::Event { coalesce: true, .. }
    ));
    assert!(
        matches!(&requests_of("edge_int_array_for_bytes")[1].1, Request::Event { payload: Some(p), .. } if !p.is_empty())
    );
    assert_eq!(
        requests_of("edge_seq_values")[1],
        (u64::MAX, Request::Members)
    );
    // A header inherits omitted fields from the previous one, so an unexpected body repeats the
    // command.
    let repeated = requests_of("edge_members_with_body");
    assert_eq!(
        repeated[1..3],
        [(2, Request::Members), (2, Request::Members)]
    );
    let reused = requests_of("edge_header_reuse");
    let seqs: Vec<_> = reused
        .iter()
        .map(|(seq, request)| (*seq, request.command()))
        .collect();
    assert_eq!(
        seqs[1..3],
        [(7, Command::MembersFiltered), (9, Command::MembersFiltered)]
    );
    assert_eq!(seqs[3], (0, Command::Unknown(String::new())));
    assert_eq!(requests_of("edge_fragmented"), [handshake]);
}

#[test]
fn a_refused_request_counts_once_although_serf_refuses_its_body_too() {
    let all = conversations(BY_HAND);
    let conversation = all
        .iter()
        .find(|c| c.name == "auth_required_command_with_body")
        .unwrap();
    let understood = play(conversation, usize::MAX, |_, _| {});
    let refusals = understood.incoming.iter().filter(
        |incoming| matches!(incoming, Incoming::Response(r) if r.error == "Authentication required" && r.seq == 2),
    );
    assert_eq!(refusals.count(), 2);
    assert_eq!(
        understood
            .requests
            .iter()
            .filter(|(seq, _)| *seq == 2)
            .count(),
        1
    );
}
