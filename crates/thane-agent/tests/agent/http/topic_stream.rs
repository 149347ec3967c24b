//! Topic streams, through a client that follows `docs/reference/topic-stream.md`.

use super::*;

const PING: u8 = 0;
const PUBLISH: u8 = 1;
const ACK: u8 = 2;
const MESSAGES: u8 = 3;
const NOTE: u8 = 5;
const BATCH_END: u8 = 6;
const ERROR: u8 = 7;

struct Stream(BufReader<TcpStream>);

impl Stream {
    /// Returns the status if the agent does not switch protocols.
    fn try_open(agent: &Agent, target: &str, headers: &str) -> Result<Self, String> {
        let mut socket = TcpStream::connect(agent.http_address()).unwrap();
        socket.set_read_timeout(Some(DEADLINE)).unwrap();
        let request = format!(
            "GET /v1/thane/topics/{target} HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\n\
             Upgrade: thane-topic/9, thane-topic/1\r\n{headers}\r\n"
        );
        socket.write_all(request.as_bytes()).unwrap();
        let mut stream = Self(BufReader::new(socket));
        let lines = (&mut stream.0).lines().map(Result::unwrap);
        let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
        match head[0].split(' ').nth(1).unwrap() {
            "101" => Ok(stream),
            status => Err(status.to_owned()),
        }
    }

    fn open(agent: &Agent, target: &str) -> Self {
        Self::try_open(agent, target, "").unwrap()
    }

    fn send(&mut self, bytes: &[u8]) {
        self.0.get_mut().write_all(bytes).unwrap();
    }

    fn next(&mut self) -> (u8, Vec<u8>) {
        loop {
            let kind = number::<1>(&mut self.0) as u8;
            let body = field(&mut self.0);
            if kind != PING {
                return (kind, body);
            }
        }
    }

    fn until(&mut self, wanted: u8) -> Vec<u8> {
        loop {
            let (kind, body) = self.next();
            if kind == wanted {
                return body;
            }
            assert_ne!(kind, ERROR, "{}", String::from_utf8_lossy(&body));
        }
    }

    fn wait_for_ack(&mut self, count: u64) {
        while self.until(ACK) != count.to_be_bytes() {}
    }

    /// Returns the ID, the cursor and the payload of each message.
    fn messages(&mut self, count: usize) -> Vec<Value> {
        let mut messages = Vec::new();
        while messages.len() < count {
            let body = self.until(MESSAGES);
            let mut body = &body[..];
            let has_counter = number::<1>(&mut body) & 1 == 1;
            let [mut sequence, mut position, _time] = [(); 3].map(|()| number::<8>(&mut body));
            let [_member, id, head, tail] = [(); 4].map(|()| text(&mut body));
            while !body.is_empty() {
                let mut cursor = format!("{head}{position}{tail}");
                cursor.extend(has_counter.then(|| (sequence + 1).to_string()));
                messages.push(json!([format!("{id}{sequence}"), cursor, text(&mut body)]));
                sequence += 1;
                position += 1;
            }
        }
        messages
    }

    /// Returns the kind of the final error.
    fn error(mut self) -> String {
        let body = self.until(ERROR);
        assert_eq!(self.0.read(&mut [0]).unwrap(), 0);
        text(&mut &body[..])
    }
}

fn number<const BYTES: usize>(input: &mut impl std::io::Read) -> u64 {
    let mut bytes = [0; 8];
    input.read_exact(&mut bytes[8 - BYTES..]).unwrap();
    u64::from_be_bytes(bytes)
}

fn field(input: &mut impl std::io::Read) -> Vec<u8> {
    let mut bytes = vec![0; number::<4>(input) as usize];
    input.read_exact(&mut bytes).unwrap();
    bytes
}

fn text(input: &mut &[u8]) -> String {
    String::from_utf8(field(input)).unwrap()
}

fn sized(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
}

fn publish(payloads: &[&str]) -> Vec<u8> {
    let fields = payloads.iter().map(|payload| sized(payload.as_bytes()));
    [vec![PUBLISH], sized(&fields.collect::<Vec<_>>().concat())].concat()
}

#[test]
fn a_stream_has_the_same_ids_and_cursors_as_a_request() {
    let agent = Agent::with_http(241, &["-node=a", "-dev", "-dns-addr=127.0.0.1:0"]);
    wait_until("a leader", || {
        agent
            .ask("GET", "order", "")
            .body
            .contains(r#""works":true"#)
    });
    for order in ["none", "sender", "causal", "total"] {
        agent
            .ask("PUT", &format!("topics/{order}?order={order}"), "")
            .json();
        let mut stream = Stream::open(&agent, &format!("{order}/stream?from=oldest"));
        let start = String::from_utf8(stream.until(BATCH_END)).unwrap();
        stream.send(&publish(&["GET \"é\"", "", "c"]).repeat(4));
        let mut messages = stream.messages(12);
        stream.send(&publish(&["last"]));
        messages.extend(stream.messages(1));

        let polled = agent.get(&format!("topics/{order}/messages?from={start}"));
        let polled = polled["messages"].as_array().unwrap().iter();
        let polled = polled.map(|it| json!([it["id"], it["cursor"], it["payload"]["text"]]));
        assert_eq!(messages, polled.collect::<Vec<_>>(), "{order}");

        let middle = messages[4][1].as_str().unwrap();
        let mut resumed = Stream::open(&agent, &format!("{order}/stream?from={middle}"));
        assert_eq!(resumed.messages(8), messages[5..], "{order}");
        let mut other = Stream::open(&agent, &format!("none/stream?from={middle}"));
        assert_eq!(other.next().0 == NOTE, order != "none");
    }
}

#[test]
fn an_invalid_frame_ends_the_stream_after_the_frames_before_it() {
    let agent = Agent::with_http(242, &["-node=a"]);
    agent.ask("PUT", "topics/t", "").json();
    let invalid = [
        vec![ACK, 0, 0, 0, 0],
        vec![PUBLISH, 255, 255, 255, 255],
        vec![PUBLISH, 0, 0, 0, 4, 0, 0, 0, 1],
        publish(&["fits", &"x".repeat((1 << 20) + 1)]),
        publish(&vec![""; (1 << 16) + 1]),
    ];
    for frame in invalid {
        let mut stream = Stream::open(&agent, "t/stream");
        stream.send(&[publish(&["before"]), frame, publish(&["after"])].concat());
        stream.wait_for_ack(1);
        assert_eq!(stream.error(), "invalid");
    }
    assert_eq!(agent.get("topics/t")["messages"], 5);
    let metrics = agent.ask_with("GET", "/metrics", "", "").body;
    assert!(metrics.contains("thane_http_topic_stream_errors_total{kind=\"invalid\"} 5\n"));
}

#[test]
fn a_subscriber_that_does_not_read_delays_no_publisher_and_loses_nothing() {
    let agent = Agent::with_http(243, &["-node=a"]);
    agent.ask("PUT", "topics/t?token=none", "").json();
    let mut subscriber = Stream::open(&agent, "t/stream?from=now");
    let mut publisher = Stream::open(&agent, "t/stream");
    publisher.send(&publish(&["small", &"x".repeat(1 << 20)]).repeat(12));
    publisher.send(&publish(&["small"]).repeat(5000));
    publisher.wait_for_ack(5024);
    for (message, number) in subscriber.messages(5024).iter().zip(1..) {
        assert!(
            message[0]
                .as_str()
                .unwrap()
                .ends_with(&format!("/{number}"))
        );
    }
    drop((subscriber, publisher));
    wait_until("the streams to close", || {
        let metrics = agent.ask_with("GET", "/metrics", "", "").body;
        metrics.contains("\nthane_http_topic_streams 0\n")
    });
}

#[test]
fn a_stream_ends_with_its_topic_its_token_or_its_agent() {
    let directory = tempdir().unwrap();
    let file = directory.path().join("agent.json");
    std::fs::write(&file, r#"{"rpc_auth": "old"}"#).unwrap();
    let agent = Agent::with_http(
        244,
        &["-node=a", &format!("-config-file={}", file.display())],
    );
    let old = "Authorization: Bearer old\r\n";
    let new = "Authorization: Bearer new\r\n";
    let targets = ["t/stream", "t/stream?from=now"];
    let open = |token| targets.map(|target| Stream::try_open(&agent, target, token).unwrap());
    assert_eq!(
        Stream::try_open(&agent, "t/stream", "").err().unwrap(),
        "403"
    );

    agent.ask_with("PUT", "/v1/thane/topics/t", old, "").json();
    let mut streams = open(old);
    agent.ask_with("DELETE", "/v1/thane/topics/t", old, "");
    streams[0].send(&publish(&["late"]));
    assert_eq!(streams.map(Stream::error), ["not-found"; 2]);

    agent.ask_with("PUT", "/v1/thane/topics/t", old, "").json();
    let streams = open(old);
    std::fs::write(&file, r#"{"rpc_auth": "new"}"#).unwrap();
    agent.signal("HUP");
    assert_eq!(streams.map(Stream::error), ["denied"; 2]);

    let streams = open(new);
    agent.signal("INT");
    assert_eq!(streams.map(Stream::error), ["unavailable"; 2]);
}
