//! Compares responses over UDP and TCP with recordings of a real Consul agent.

use serde_json::Value;
use thane::services::{Check, Health, Service, Weights};
use thane_dns::Settings;

use super::client::{Answer, Connection, Question, by_packet};
use super::start;

const RECORDED: &str = include_str!("../vectors/dns_answers.json");

fn fill(text: &str) -> String {
    text.replace("$NODE", "NODE-1")
        .replace("$node", "node-1")
        .replace("$addr", "127.0.0.1")
        .replace("$hexaddr", "7f000001")
        .replace("$reverse", "1.0.0.127")
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// The service that a recorded request registers.
fn registered(body: &Value) -> Service {
    let name = text(&body["Name"]);
    let id = body["ID"]
        .as_str()
        .map_or_else(|| name.clone(), str::to_owned);
    let check = body["Check"].as_object().map(|check| Check {
        id: format!("service:{id}"),
        health: check
            .get("Status")
            .and_then(|status| Health::parse(status.as_str()?))
            .unwrap_or_default(),
        ..Check::default()
    });
    let weight = |state: &str| body["Weights"][state].as_i64().unwrap_or(1);
    Service {
        id,
        name,
        address: text(&body["Address"]),
        port: body["Port"].as_i64().unwrap_or_default(),
        tags: body["Tags"]
            .as_array()
            .into_iter()
            .flatten()
            .map(text)
            .collect(),
        weights: Weights {
            passing: weight("Passing"),
            warning: weight("Warning"),
        },
        checks: check.into_iter().collect(),
        ..Service::default()
    }
}

/// Whether a record matches the recording, apart from a number that may vary.
fn is_same(recorded: &str, record: &str) -> bool {
    match recorded.split_once("$uint") {
        Some((before, after)) => record
            .strip_prefix(before)
            .and_then(|rest| rest.strip_suffix(after))
            .is_some_and(|number| number.parse::<u32>().is_ok()),
        None => recorded == record,
    }
}

fn compare(step: &Value, answer: &Answer) -> Result<(), String> {
    let expected = step.get("thane").unwrap_or(&step["answer"]);
    if (&answer.rcode, &answer.flags) != (&text(&expected["rcode"]), &text(&expected["flags"])) {
        return Err(format!("{} {}", answer.rcode, answer.flags));
    }
    let size = step["dns"]["edns"].as_u64().map(|size| size as u16);
    if answer.edns != size {
        return Err(format!("the response takes {:?} bytes", answer.edns));
    }
    let sections = [
        ("answer", &answer.answer),
        ("authority", &answer.authority),
        ("additional", &answer.additional),
    ];
    for (section, records) in sections {
        if let Some(count) = expected[format!("{section}_count")].as_u64() {
            if records.len() as u64 != count {
                return Err(format!("{section}: {} records", records.len()));
            }
        } else if step["bytes"].is_null() {
            let mut left = records.clone();
            for recorded in expected[section].as_array().into_iter().flatten() {
                let recorded = fill(recorded.as_str().unwrap());
                let at = left.iter().position(|record| is_same(&recorded, record));
                left.remove(at.ok_or_else(|| format!("{section}: {records:?}"))?);
            }
            if !left.is_empty() {
                return Err(format!("{section}: also {left:?}"));
            }
        }
    }
    let bytes_max = step["bytes"].as_u64().filter(|_| step["thane"].is_null());
    match bytes_max {
        Some(max) if answer.bytes as u64 > max => {
            Err(format!("the response has {} bytes", answer.bytes))
        }
        _ => Ok(()),
    }
}

#[tokio::test]
async fn each_recorded_question_has_its_answer() {
    let recorded: Value = serde_json::from_str(RECORDED).unwrap();
    let (node, server) = start(Settings::default(), Vec::new()).await;
    let services = node.services();
    let mut connection = Connection::open(server.addr()).await;
    let mut asked = 0;
    let mut wrong = Vec::new();
    for step in recorded["steps"].as_array().unwrap() {
        let body = &step["request"]["body"];
        if let Some(range) = step["repeat"]["i"].as_array() {
            for i in range[0].as_i64().unwrap()..=range[1].as_i64().unwrap() {
                let body = body.to_string().replace("${i}", &i.to_string());
                let service = registered(&serde_json::from_str(&body).unwrap());
                services
                    .register(
                        Service {
                            port: 1000 + i,
                            ..service
                        },
                        &[],
                    )
                    .await
                    .unwrap();
            }
        } else if body.is_object() {
            services.register(registered(body), &[]).await.unwrap();
        } else if let Some(dns) = step["dns"].as_object() {
            let name = fill(dns["name"].as_str().unwrap());
            let question = Question {
                name: &name,
                rtype: dns["type"].as_str().unwrap().parse().unwrap(),
                edns: dns
                    .get("edns")
                    .and_then(Value::as_u64)
                    .map(|size| size as u16),
                rd: dns.get("rd") != Some(&Value::Bool(false)),
            };
            connection.send(&question.bytes()).await;
            let by_stream = Answer::read(&connection.receive().await.unwrap());
            let is_cut = step["thane"]["flags"] == "QR AA TC RD";
            let answer = if dns.contains_key("tcp") {
                by_stream
            } else {
                let by_packet =
                    Answer::read(&by_packet(server.addr(), &question.bytes()).await.unwrap());
                assert!(
                    !by_stream.flags.contains("TC")
                        && by_stream.answer.len() >= by_packet.answer.len()
                );
                if !is_cut
                    && let Err(why) = compare(
                        step,
                        &Answer {
                            bytes: 0,
                            ..by_stream
                        },
                    )
                {
                    wrong.push(format!("{dns:?} by TCP: {why}"));
                }
                by_packet
            };
            if let Err(why) = compare(step, &answer) {
                wrong.push(format!("{dns:?}: {why}"));
            }
            asked += 1;
        }
    }
    assert!(
        wrong.is_empty(),
        "{} of {asked}:\n{}",
        wrong.len(),
        wrong.join("\n")
    );
    assert!(asked > 60, "only {asked} queries were sent");
}
