//! Replays recordings of Consul against a new agent. See `vectors/README.md` for the rules.

pub(crate) mod agent;
pub(crate) mod client;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use regex::{Captures, Regex};
use serde_json::Value;
use thane_test_support::{ensure, poll_async};

use self::agent::Agent;
use self::client::{Answer, Request, ask};

/// Extra response time allowed for a busy machine.
const SLOWNESS: Duration = Duration::from_secs(3);

/// Handles steps other than HTTP requests, such as DNS queries.
pub(crate) type Other<'a> = &'a dyn Fn(&Value, &Names) -> Result<(), String>;

/// The variables that steps use, with their values.
#[derive(Debug, Default)]
pub(crate) struct Names(BTreeMap<String, String>);

impl Names {
    /// Substitutes `$name` and `${name}`. Type placeholders such as `$uint` are left unchanged.
    pub(crate) fn fill(&self, text: &str) -> String {
        let name = Regex::new(r"\$\{?(\w+)\}?").unwrap();
        let replace = |found: &Captures<'_>| {
            self.0
                .get(&found[1])
                .cloned()
                .unwrap_or(found[0].to_owned())
        };
        name.replace_all(text, replace).into_owned()
    }

    /// Whether a response contains at least the expected values.
    pub(crate) fn fits(&self, want: &Value, got: &Value) -> bool {
        match (want, got) {
            (Value::String(want), _) if want == "$any" => true,
            (Value::String(want), got) if want.contains('$') => {
                let got = got.as_str().map_or_else(|| got.to_string(), str::to_owned);
                self.is_like(want, &got)
            }
            (Value::Object(want), Value::Object(got)) if !want.is_empty() => {
                want.iter().all(|(key, want)| {
                    got.get(&self.fill(key))
                        .is_some_and(|got| self.fits(want, got))
                })
            }
            (Value::Array(want), Value::Array(got)) => {
                let mut left: Vec<_> = got.iter().collect();
                let mut find = |want: &Value| {
                    left.iter()
                        .position(|got| self.fits(want, got))
                        .map(|at| left.remove(at))
                        .is_some()
                };
                want.iter().all(&mut find) && want.len() == got.len()
            }
            _ => want == got,
        }
    }

    fn is_like(&self, want: &str, got: &str) -> bool {
        let kind = Regex::new(r"\\\$(uint|uuid|text|any)").unwrap();
        let pattern = regex::escape(&self.fill(want));
        let pattern = kind.replace_all(&pattern, |found: &Captures<'_>| match &found[1] {
            "uint" => r"\d+",
            "uuid" => "[0-9a-f-]{36}",
            _ => "(?s).*",
        });
        Regex::new(&format!("^(?:{pattern})$"))
            .unwrap()
            .is_match(got)
    }
}

/// Replays a file from the `vectors` directory.
///
/// # Panics
/// If any response differs from the recording. The message lists all such steps.
pub(crate) async fn replay(topic: &str) {
    let agent = Agent::start("node-1").await;
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/vectors/{topic}.json"));
    replay_file(&path, &agent, &|step, _| {
        Err(format!("an unknown step: {step}"))
    })
    .await;
}

/// Like [`replay`], but with an agent whose keys are replicated by its own voter.
///
/// # Panics
/// See [`replay`].
pub(crate) async fn replay_ordered(topic: &str) {
    let agent = Agent::start_with_voter("node-1").await;
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/vectors/{topic}.json"));
    replay_file(&path, &agent, &|step, _| {
        Err(format!("an unknown step: {step}"))
    })
    .await;
}

/// Replays a file against an agent.
///
/// # Panics
/// If any response differs from the recording. The message lists all such steps.
pub(crate) async fn replay_file(path: &Path, agent: &Agent, other: Other<'_>) {
    let topic: Value = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
    let backend = agent.backend.address;
    let given = [
        ("node", agent.node.name().to_owned()),
        ("NODE", agent.node.name().to_uppercase()),
        ("addr", agent.http.ip().to_string()),
        ("backend", backend.to_string()),
        ("backend_ip", backend.ip().to_string()),
        ("backend_port", backend.port().to_string()),
        ("closed", format!("{}:9", backend.ip())),
    ];
    let mut names = Names(given.map(|(name, value)| (name.to_owned(), value)).into());
    let mut wrong = Vec::new();
    let steps = topic["steps"].as_array().unwrap();
    for (number, step) in steps.iter().enumerate() {
        if let Err(why) = play(step, agent, &mut names, other).await {
            wrong.push(format!("step {number}: {}\n   but: {why}", step["request"]));
        }
    }
    assert!(
        wrong.is_empty(),
        "{} of {} steps:\n{}",
        wrong.len(),
        steps.len(),
        wrong.join("\n")
    );
}

async fn play(
    step: &Value,
    agent: &Agent,
    names: &mut Names,
    other: Other<'_>,
) -> Result<(), String> {
    if let Some(pause) = step["pause_ms"].as_u64() {
        tokio::time::sleep(Duration::from_millis(pause)).await;
    } else if let Some(status) = step["backend"].as_u64() {
        agent.backend.answer_with(status as u16);
    } else if let Some(until) = step["until"].as_object() {
        return wait_until(until, step["took_ms"].as_u64().unwrap_or_default(), agent).await;
    } else if let Some(range) = step["repeat"]["i"].as_array() {
        for i in range[0].as_u64().unwrap()..=range[1].as_u64().unwrap() {
            let mut body = step["request"]["body"]
                .to_string()
                .replace("${i}", &i.to_string());
            body.insert_str(1, &format!("\"Port\": {}, ", 1000 + i));
            let request = Request {
                body: Some(body.into()),
                ..Request::read(&step["request"], names)
            };
            ask(agent.http, &request).await;
        }
    } else if step["request"].is_object() {
        return ask_and_compare(step, agent, names).await;
    } else {
        return other(step, names);
    }
    Ok(())
}

async fn wait_until(
    until: &serde_json::Map<String, Value>,
    took_ms: u64,
    agent: &Agent,
) -> Result<(), String> {
    let path = if until.contains_key("check") {
        "/v1/agent/checks"
    } else {
        "/v1/agent/services"
    };
    poll_async(2 * Duration::from_millis(took_ms) + SLOWNESS, async || {
        let found = ask(agent.http, &Request::get(path)).await.json();
        let is_there = match until.get("check") {
            Some(check) => found[check.as_str().unwrap()]["Status"] == until["status"],
            None => found.get(until["service"].as_str().unwrap()).is_none(),
        };
        ensure!(is_there, "the response never arrived");
        Ok(())
    })
    .await
}

async fn ask_and_compare(step: &Value, agent: &Agent, names: &mut Names) -> Result<(), String> {
    let thane = &step["thane"];
    let want = if thane["status"].is_number() {
        thane
    } else {
        &step["answer"]
    };
    let request = Request::read(&step["request"], names);
    let meanwhile = step["meanwhile"].as_object().map(|meanwhile| {
        let http = agent.http;
        let request = Request::read(&step["meanwhile"], names);
        let pause = Duration::from_millis(meanwhile["after_ms"].as_u64().unwrap());
        tokio::spawn(async move {
            tokio::time::sleep(pause).await;
            ask(http, &request).await
        })
    });
    let begun = Instant::now();
    let answer = ask(agent.http, &request).await;
    let took = begun.elapsed();
    if let Some(meanwhile) = meanwhile {
        meanwhile.await.unwrap();
    }
    if u64::from(answer.status) != want["status"] {
        return Err(format!("status {} {:?}", answer.status, answer.text()));
    }
    for (name, want) in want["headers"].as_object().into_iter().flatten() {
        let got = answer.headers.get(name).cloned().unwrap_or_default();
        if !names.fits(want, &Value::String(got.clone())) {
            return Err(format!("{name}: {got:?}"));
        }
    }
    if let Some(took_ms) = thane["took_ms"].as_u64().or(step["took_ms"].as_u64()) {
        let expected = Duration::from_millis(took_ms);
        let is_right = took + Duration::from_millis(50) >= expected.mul_f64(0.8)
            && took <= expected.mul_f64(1.1) + SLOWNESS;
        if !is_right {
            return Err(format!("it took {took:?}"));
        }
    }
    compare_body(step, want, &answer, names)?;
    compare_indexes(step, &answer, names)
}

fn compare_body(
    step: &Value,
    want: &Value,
    answer: &Answer,
    names: &mut Names,
) -> Result<(), String> {
    if let Some(wanted) = want.get("json") {
        let json = answer.json();
        let first = json.get(0).unwrap_or(&json);
        for (name, field) in step["keep"].as_object().into_iter().flatten() {
            let field = field.as_str().unwrap();
            if !field.starts_with("x-") {
                let kept = first[field]
                    .as_str()
                    .map_or_else(|| first[field].to_string(), str::to_owned);
                names.0.insert(name.clone(), kept);
            }
        }
        let part = want["part"]
            .as_str()
            .map_or_else(|| json.clone(), |path| pick(&json, path));
        if !names.fits(wanted, &part) {
            return Err(part.to_string());
        }
    } else if let Some(wanted) = want["text"].as_str() {
        let is_right = if answer.status < 300 {
            answer.text() == names.fill(wanted)
        } else {
            !answer.body.is_empty()
        };
        if !is_right {
            return Err(format!("{:?}", answer.text()));
        }
    } else if answer.status < 300 && !answer.body.is_empty() {
        return Err(format!("a body: {:?}", answer.text()));
    }
    Ok(())
}

fn compare_indexes(step: &Value, answer: &Answer, names: &mut Names) -> Result<(), String> {
    for (name, header) in step["keep"].as_object().into_iter().flatten() {
        if let Some(value) = answer.headers.get(header.as_str().unwrap()) {
            names.0.insert(name.clone(), value.clone());
        }
    }
    let Some(relation) = step["index"].as_str() else {
        return Ok(());
    };
    let words: Vec<_> = relation.split(' ').collect();
    let [left, right] = [words[0], words[2]].map(|name| names.0[name].parse::<u64>().unwrap());
    let holds = match words[1] {
        ">" => left > right,
        "=" => left == right,
        _ => left != right,
    };
    if holds {
        Ok(())
    } else {
        Err(format!("{relation}: {left}, {right}"))
    }
}

/// Extracts part of a response: `count`, `keys`, or a path that is applied to each element.
fn pick(json: &Value, path: &str) -> Value {
    match (path, json) {
        ("count", Value::Array(list)) => list.len().into(),
        ("count", Value::Object(object)) => object.len().into(),
        ("keys", Value::Object(object)) => object.keys().cloned().collect(),
        (_, Value::Array(list)) => {
            let parts = list.iter().flat_map(|element| match get(element, path) {
                Value::Array(parts) => parts,
                part => vec![part],
            });
            parts.collect()
        }
        _ => get(json, path),
    }
}

fn get(value: &Value, path: &str) -> Value {
    path.split('.')
        .fold(value.clone(), |value, key| match value {
            Value::Array(list) => list.iter().map(|element| element[key].clone()).collect(),
            value => value[key].clone(),
        })
}
