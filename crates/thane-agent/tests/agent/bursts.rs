//! Bursts of user events, sent over one connection without waiting for responses.

use std::collections::BTreeSet;
use std::thread;

use serde_json::json;
use thane_wire::rpc::Request;

use crate::handlers::event;
use crate::support::Agent;

/// Nearly twice the number of events that members remember.
const EVENTS: u64 = 900;

#[test]
fn every_acknowledged_event_reaches_all_members() {
    let seed = Agent::start(&["-node=a", "-bind=127.0.55.1:0"]);
    let join = format!("-join={}", seed.address("Bind addr"));
    let others = ["127.0.55.2", "127.0.55.3"]
        .map(|ip| Agent::start(&[&format!("-bind={ip}:0"), &format!("-node={ip}"), &join]));
    seed.wait_for("EventMemberJoin: 127.0.55.3");
    let listeners = others.each_ref().map(|other| {
        let mut client = other.client();
        client.ask(
            2,
            &Request::Stream {
                filter: "user".to_owned(),
                immediate: false,
            },
            1,
        );
        thread::spawn(move || {
            let mut heard = BTreeSet::new();
            while heard.len() < EVENTS as usize {
                let record = client.take_until(|value| value["Event"] == "user");
                assert!(
                    heard.insert(record["Name"].to_string()),
                    "{record} came twice"
                );
            }
        })
    });
    let mut sender = seed.client();
    for number in 0..EVENTS {
        let mut bytes = Vec::new();
        event(&format!("job-{number}"), "").encode(2 + number, &mut bytes);
        sender.send(&bytes);
    }
    // The burst does not block other clients.
    let members = seed.client().ask(2, &Request::Members, 2);
    assert_eq!(members[1]["Members"].as_array().unwrap().len(), 3);
    for number in 0..EVENTS {
        assert_eq!(
            sender.take(1),
            [json!({"Error": "", "Seq": 2 + number})],
            "responses arrive in order"
        );
    }
    for listener in listeners {
        listener.join().expect("a member receives every event");
    }
}
