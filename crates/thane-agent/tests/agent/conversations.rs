//! Conversations recorded from Serf that each need a dedicated agent: one with a token, one with
//! keys, one that is about to leave, or one whose peer comes and goes. See `vectors/README.md`.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tempfile::tempdir;
use thane_wire::rpc::{Request, RequestDecoder};

use crate::loopback::short_host;
use crate::support::rpc::{Client, hex, unhex};
use crate::support::{Agent, DEADLINE};

const K1: &str = "ZWTL+bgjHyQPhJRKcFe3ccirc2SFHmc/Nw67l8NQfdk=";
const K2: &str = "WbL6oaTPom+7RG7Q/INbJWKy09OLar/Hf2SuOAdoQE4=";

/// Beta's recorded address. Our addresses have the same length, so that they can replace it in the
/// recorded bytes.
const RECORDED_BETA: &str = "127.0.0.1:7947";

/// This file's recordings, by name. Each is used once.
struct Recordings(BTreeMap<String, Value>);

impl Recordings {
    fn load() -> Self {
        let all: Vec<Value> =
            serde_json::from_str(include_str!("vectors/conversations.json")).unwrap();
        Self(
            all.into_iter()
                .map(|one| (one["name"].as_str().unwrap().to_owned(), one))
                .collect(),
        )
    }

    fn steps(&self, name: &str) -> Vec<Value> {
        self.0[name]["steps"].as_array().unwrap().clone()
    }
}

/// Two agents in one cluster, on a dedicated address.
struct Pair {
    alpha: Agent,
    beta: Agent,
    beta_address: String,
}

impl Pair {
    fn start(alpha: &[&str], beta: &[&str]) -> Self {
        let host = short_host();
        let alpha_bind = format!("-bind={host}:7946");
        let beta_bind = format!("-bind={host}:7947");
        let alpha = Agent::start(&[&["-node=alpha", &alpha_bind][..], alpha].concat());
        let join = format!("-join={host}:7946");
        let beta = Agent::start(&[&["-node=beta", &beta_bind, &join][..], beta].concat());
        for agent in [&alpha, &beta] {
            agent.wait_until("two members", |printed| {
                printed.matches("EventMemberJoin: ").count() == 2
            });
        }
        // Both join events are held for a second, and may arrive together or separately. They are
        // not part of the recording.
        alpha.wait_until("beta's join event", |printed| {
            let (_, after) = printed
                .split_once("EventMemberJoin: beta")
                .unwrap_or_default();
            after.contains("Received event: member-join")
        });
        let beta_address = format!("{host}:7947");
        Self {
            alpha,
            beta,
            beta_address,
        }
    }

    fn replay(&self, recordings: &Recordings, name: &str) {
        self.replay_with(&recordings.steps(name), name, |_moment| {});
    }

    /// Replays a conversation with alpha. `at` is called at each step, with `send N` or the name of
    /// the next expected event.
    fn replay_with(&self, steps: &[Value], name: &str, at: impl FnMut(&str)) {
        Replay::new(&self.alpha, &self.beta_address).run(steps, name, at);
    }

    /// Waits until alpha considers beta failed.
    fn wait_for_failure(&self) {
        self.alpha.wait_for("EventMemberFailed: beta");
    }
}

struct Replay {
    client: Client,
    beta_address: String,
}

impl Replay {
    fn new(agent: &Agent, beta_address: &str) -> Self {
        Self {
            client: agent.connect(),
            beta_address: beta_address.to_owned(),
        }
    }

    fn run(&mut self, steps: &[Value], name: &str, mut at: impl FnMut(&str)) {
        // For each sequence number, the responses come before the log records.
        let mut answers = BTreeMap::<u64, usize>::new();
        for (number, step) in steps.iter().enumerate() {
            at(&format!("send {number}"));
            if let Some(bytes) = step["send"].as_str() {
                answers.extend(monitors(&unhex(bytes)).into_iter().map(|seq| (seq, 0)));
                let ours = hex(self.beta_address.as_bytes());
                self.client.send(&unhex(
                    &bytes.replace(&hex(RECORDED_BETA.as_bytes()), &ours),
                ));
            } else if let Some(expected) = step["expect"].as_array() {
                let (expected, logs) = without_logs(expected, &mut answers);
                self.expect(
                    &expected,
                    logs,
                    &mut answers,
                    &format!("step {number} of {name}"),
                    &mut at,
                );
            } else {
                let rest: Vec<Value> = self.client.until_closed();
                let is_log =
                    |value: &Value| value.get("Log").is_some() || value["Error"] == json!("");
                assert!(rest.iter().all(is_log), "step {number} of {name}: {rest:?}");
            }
        }
    }

    /// Reads values until all expected values have arrived. Each event record is read when it is
    /// due.
    fn expect(
        &mut self,
        expected: &[Value],
        mut logs: Vec<String>,
        answers: &mut BTreeMap<u64, usize>,
        what: &str,
        at: &mut impl FnMut(&str),
    ) {
        let mut found = Vec::new();
        let deadline = Instant::now() + DEADLINE;
        while found.len() < expected.len() || !logs.is_empty() {
            assert!(
                Instant::now() < deadline,
                "{what}: {found:?}, still without {logs:?}"
            );
            let next = expected
                .get(found.len() + 1)
                .and_then(|value| value["Event"].as_str());
            if let Some(event) = next {
                at(event);
            }
            let value = self.client.take(1).remove(0);
            if let Some(line) = value["Log"].as_str() {
                logs.retain(|log| !line.ends_with(log.as_str()));
                continue;
            }
            // Any other header introduces a log line.
            if let Some(left) = value["Seq"].as_u64().and_then(|seq| answers.get_mut(&seq)) {
                if *left == 0 {
                    continue;
                }
                *left -= 1;
            }
            found.push(value);
        }
        let [found, expected] = [found, expected.to_vec()].map(|values| {
            let mut values: Vec<Value> = values.into_iter().map(steady).collect();
            values.sort_by_key(Value::to_string);
            values
        });
        assert_eq!(found, expected, "{what}");
    }
}

/// The sequence numbers of the monitor requests.
fn monitors(bytes: &[u8]) -> Vec<u64> {
    let mut decoder = RequestDecoder::new();
    decoder.push(bytes);
    let requests = std::iter::from_fn(|| decoder.next_request().ok().flatten());
    requests
        .filter(|(_, request)| matches!(request, Request::Monitor { .. }))
        .map(|(seq, _)| seq)
        .collect()
}

/// Splits the expected values into log lines and everything else. Also counts the responses for
/// each sequence number that has a monitor.
fn without_logs(
    expected: &[Value],
    answers: &mut BTreeMap<u64, usize>,
) -> (Vec<Value>, Vec<String>) {
    let mut values = Vec::<Value>::new();
    let mut logs = Vec::new();
    for value in expected {
        match value["Log"].as_str() {
            Some(line) => {
                logs.push(line.to_owned());
                // Remove the record's header too.
                values.pop();
            }
            None => values.push(value.clone()),
        }
    }
    for (seq, left) in answers {
        *left += values
            .iter()
            .filter(|value| value["Seq"].as_u64() == Some(*seq))
            .count();
    }
    (values, logs)
}

/// Strips the parts of a value that vary between runs.
fn steady(mut value: Value) -> Value {
    if let Some(ltime) = value.get_mut("LTime") {
        *ltime = Value::Null;
    }
    for section in ["runtime", "serf"] {
        if let Some(entries) = value.get_mut(section).and_then(Value::as_object_mut) {
            entries.values_mut().for_each(|entry| *entry = Value::Null);
        }
    }
    if let Some(members) = value.get_mut("Members").and_then(Value::as_array_mut) {
        members.sort_by_key(|member| member["Name"].as_str().unwrap_or_default().to_owned());
        for member in members {
            let addr = member["Addr"]["$bin"].as_str().unwrap_or_default().len();
            member["Addr"] = addr.into();
        }
    }
    // Serf 0.10.1 and later versions capitalize the first letter differently.
    if let Some(messages) = value.get_mut("Messages").and_then(Value::as_object_mut) {
        for message in messages.values_mut() {
            *message = message.as_str().unwrap().to_lowercase().into();
        }
    }
    // Resolver errors depend on the machine, and port numbers vary between runs.
    if let Some(error) = value["Error"].as_str()
        && let Some((before, reason)) = error.split_once("Failed to resolve ")
    {
        let name = reason.split_once(": ").unwrap().0;
        value["Error"] = format!("{before}Failed to resolve {name}").into();
    }
    value
}

/// Prints the number of matching recordings, for the table of `cargo xtask compat`.
fn tell(what: &str, same: usize, listed: usize) {
    eprintln!(
        "compat: RPC conversations, {what} | cases={} same={same} listed={listed}",
        same + listed
    );
}

#[test]
fn an_agent_with_a_token_admits_clients_that_present_it() {
    let recordings = Recordings::load();
    let folder = tempdir().unwrap();
    let file = folder.path().join("auth.json");
    std::fs::write(&file, json!({"rpc_auth": "sesame"}).to_string()).unwrap();
    let bind = format!("-bind={}:7946", short_host());
    let alpha = Agent::start(&[
        "-node=alpha",
        &bind,
        &format!("-config-file={}", file.display()),
    ]);
    let same = [
        "auth_empty",
        "auth_required_no_body_command",
        "auth_required_unknown_command",
        "auth_then_join_error",
        "auth_wrong_then_right_then_wrong",
    ];
    for name in same {
        Replay::new(&alpha, RECORDED_BETA).run(&recordings.steps(name), name, |_moment| {});
    }
    // Differs from Serf, which also rejects the body as if it were a second request.
    let name = "auth_required_command_with_body";
    let mut steps = recordings.steps(name);
    let refusals = steps[3]["expect"].as_array_mut().unwrap();
    assert_eq!(refusals.len(), 2);
    refusals.pop();
    Replay::new(&alpha, RECORDED_BETA).run(&steps, name, |_moment| {});
    tell("with a token", same.len(), 1);
}

#[test]
fn two_agents_answer_as_recorded() {
    let recordings = Recordings::load();
    let pair = Pair::start(
        &["-tag=role=web", "-tag=dc=east"],
        &["-tag=role=db", "-tag=dc=west"],
    );
    let same = [
        "edge_nil_fields",
        "force_leave",
        "force_leave_self",
        "join",
        "monitor_debug",
        "monitor_levels",
        "stats",
        "stop_stream_and_monitor",
        "stream_payload_forms",
        "stream_user",
        "stream_user_coalesced",
    ];
    for name in same {
        pair.replay(&recordings, name);
    }
    // Differs from Serf, which closes the connection if it gets binary data where it expects a
    // string.
    for (name, seq) in [("edge_bin_for_string", 2), ("edge_str_bin", 3)] {
        let mut steps = recordings.steps(name);
        assert_eq!(steps.pop(), Some(json!({"closed": true})));
        let mut replay = Replay::new(&pair.alpha, &pair.beta_address);
        replay.run(&steps, name, |_moment| {});
        assert_eq!(
            replay.client.take(1),
            [json!({"Error": "", "Seq": seq})],
            "{name}"
        );
    }
    // Differs from Serf, which closes the connection without a response.
    let mut steps = recordings.steps("members_filtered_bad_regex");
    assert_eq!(steps.pop(), Some(json!({"closed": true})));
    let mut replay = Replay::new(&pair.alpha, &pair.beta_address);
    replay.run(&steps, "members_filtered_bad_regex", |_moment| {});
    let [header, body] = replay.client.take(2).try_into().unwrap();
    assert!(
        header["Error"]
            .as_str()
            .unwrap()
            .starts_with("Failed to compile regex: "),
        "{header}"
    );
    assert_eq!(body, json!({"Members": []}));
    tell("two agents", same.len(), 3);
}

#[test]
fn an_ipv6_address_has_sixteen_bytes() {
    let six = Agent::start(&["-node=six", "-bind=[::1]:0"]);
    let mut steps = Recordings::load().steps("members_ipv6");
    // The port varies between runs.
    let port: u64 = six
        .address("Bind addr")
        .rsplit(':')
        .next()
        .unwrap()
        .parse()
        .unwrap();
    steps[3]["expect"][1]["Members"][0]["Port"] = port.into();
    Replay::new(&six, RECORDED_BETA).run(&steps, "members_ipv6", |_moment| {});
    tell("IPv6", 1, 0);
}

#[test]
fn a_query_lasts_as_long_as_the_profile_says() {
    let alpha = Agent::start(&["-node=alpha"]);
    let mut began = Instant::now();
    let steps = Recordings::load().steps("query_default_timeout");
    let last_send = format!(
        "send {}",
        steps
            .iter()
            .rposition(|step| step["send"].is_string())
            .unwrap()
    );
    Replay::new(&alpha, RECORDED_BETA).run(&steps, "query_default_timeout", |moment| {
        if moment == last_send {
            began = Instant::now();
        } else if moment == format!("send {}", steps.len() - 5) {
            // Delay the response until after the deadline.
            std::thread::sleep(Duration::from_millis(310));
        }
    });
    assert!(
        began.elapsed() >= Duration::from_millis(3200),
        "the query ended after {:?}",
        began.elapsed()
    );
    tell("the default timeout", 1, 0);
}

#[test]
fn streaming_clients_see_the_agent_shut_down() {
    let alpha = Agent::start(&["-node=alpha"]);
    alpha.wait_for("Received event: member-join");
    let steps = Recordings::load().steps("stream_agent_terminates");
    let end = format!("send {}", steps.len() - 1);
    Replay::new(&alpha, RECORDED_BETA).run(&steps, "stream_agent_terminates", |moment| {
        if moment == end {
            alpha.signal("TERM");
        }
    });
    tell("an agent that is terminated", 1, 0);
}

#[test]
fn leaving_agents_answer_as_recorded() {
    let recordings = Recordings::load();
    let pair = Pair::start(&[], &[]);
    Replay::new(&pair.beta, RECORDED_BETA).run(&recordings.steps("leave"), "leave", |_moment| {});
    assert_eq!(pair.beta.wait().0.code(), Some(0));

    // With this profile a leave takes about five seconds, which is enough for the concurrent steps
    // even on a busy machine.
    let slow_leave = ["-profile=wan"];
    let pair = Pair::start(&slow_leave, &slow_leave);
    pair.replay_with(
        &recordings.steps("commands_while_leaving"),
        "commands_while_leaving",
        |moment| {
            if moment == "send 2" {
                pair.alpha.signal("INT");
                pair.alpha.wait_for("Gracefully shutting down agent...");
            }
        },
    );

    let pair = Pair::start(&slow_leave, &slow_leave);
    let [mut first, mut second] = [(); 2].map(|()| Replay::new(&pair.alpha, RECORDED_BETA));
    let mut steps = recordings.steps("leave_first_client");
    // Differs from Serf, where the second client cuts the first one's leave short.
    assert_eq!(steps.pop(), Some(json!({"closed": true})));
    first.run(&steps, "leave_first_client", |_moment| {});
    // The agent logs the request before the leave begins, so the second client could still overtake it.
    pair.alpha.wait_for("requesting graceful leave from Serf");
    second.run(
        &recordings.steps("leave_second_client"),
        "leave_second_client",
        |_moment| {},
    );
    assert_eq!(
        first.client.until_closed(),
        [json!({"Error": "", "Seq": 2})]
    );
    assert_eq!(pair.alpha.wait().0.code(), Some(0));
    tell("leaving", 3, 1);
}

/// Keeps only the events about one member. Differs from Serf, which keeps repeating updates about
/// other members.
fn only_of(member: &str, mut steps: Vec<Value>) -> Vec<Value> {
    for step in &mut steps {
        let Some(expected) = step["expect"].as_array_mut() else {
            continue;
        };
        let mut kept = Vec::<Value>::new();
        for mut value in std::mem::take(expected) {
            if value.get("Event").is_some() {
                value["Members"]
                    .as_array_mut()
                    .unwrap()
                    .retain(|told| told["Name"] == member);
                if value["Members"] == json!([]) {
                    kept.pop();
                    continue;
                }
            }
            kept.push(value);
        }
        *expected = kept;
    }
    steps
}

#[test]
fn membership_changes_are_reported_as_recorded() {
    let recordings = Recordings::load();
    let pair = Pair::start(
        &["-tag=role=web", "-tag=dc=east"],
        &["-tag=role=db", "-tag=dc=west"],
    );
    let host = pair.beta_address.strip_suffix(":7947").unwrap().to_owned();
    let mut gamma = None;
    let steps = only_of("gamma", recordings.steps("stream_member"));
    pair.replay_with(&steps, "stream_member", |moment| {
        let ask = |gamma: &Option<Agent>, request: &Request| {
            gamma.as_ref().unwrap().client().ask(2, request, 1);
        };
        match moment {
            "member-join" if gamma.is_none() => {
                let bind = format!("-bind={host}:7948");
                let join = format!("-join={host}:7946");
                gamma = Some(Agent::start(&[
                    "-node=gamma",
                    "-tag=role=cache",
                    &bind,
                    &join,
                ]));
            }
            "member-update" => {
                let tags = Some([("x".to_owned(), "1".to_owned())].into());
                ask(&gamma, &Request::Tags { tags, delete: None });
            }
            "member-leave" => ask(&gamma, &Request::Leave),
            _ => {}
        }
    });

    let mut pair = Pair::start(&["-tag=role=web", "-tag=b=2"], &["-tag=role=db"]);
    let steps = only_of("beta", recordings.steps("stream_member_failed_left_reap"));
    let mut replay = Replay::new(&pair.alpha, RECORDED_BETA);
    replay.run(&steps, "stream_member_failed_left_reap", |moment| {
        if moment == "member-failed" {
            pair.beta.kill();
        }
    });
    tell("members that come and go", 0, 2);
}

#[test]
fn keys_are_managed_as_recorded() {
    let recordings = Recordings::load();
    let folder = tempdir().unwrap();
    let ring = folder.path().join("keyring.json");
    std::fs::write(&ring, json!([K1, K2]).to_string()).unwrap();
    let ring = format!("-keyring-file={}", ring.display());
    let beta = format!("-encrypt={K1}");
    let mut pair = Pair::start(&[&ring], &[&beta]);
    pair.replay(&recordings, "keys_rotation");

    // Differs from Serf, which switches to a key even if one member does not have it, and so cuts
    // that member off.
    let steps = recordings.steps("keys_errors");
    let (cut_off, rest) = steps.split_at(6);
    let mut replay = Replay::new(&pair.alpha, &pair.beta_address);
    replay.run(&cut_off[..2], "keys_errors", |_moment| {});
    for (step, error) in [
        (2, "1/2 nodes reported failure"),
        (4, "2/2 nodes reported failure"),
    ] {
        replay
            .client
            .send(&unhex(cut_off[step]["send"].as_str().unwrap()));
        let [header, body] = replay.client.take(2).try_into().unwrap();
        assert_eq!(header["Error"], error, "{body}");
        assert_eq!(
            body["Messages"]["beta"], "requested key is not in the keyring",
            "{body}"
        );
    }
    // From this point on, beta is cut off in the recording.
    pair.beta.kill();
    pair.wait_for_failure();
    for name in ["keys_nil_body", "keys_with_failed_member"] {
        pair.replay(&recordings, name);
    }
    // Differs from Serf, which changes keys on an agent that has lost all other members.
    assert!(
        crate::support::commands::try_command(&pair.alpha, &["force-leave", "-prune", "beta"]).0
    );
    replay.run(rest, "keys_errors", |_moment| {});
    tell("keys", 3, 1);
}

#[test]
fn a_suspended_member_is_missing_from_the_key_report() {
    let encrypted = format!("-encrypt={K1}");
    let flags = [encrypted.as_str()];
    let pair = Pair::start(&flags, &flags);
    pair.beta.signal("STOP");
    pair.replay(&Recordings::load(), "keys_partial");
    tell("a silent member", 1, 0);
}
