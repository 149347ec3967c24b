//! RPC clients that send writes without waiting for the responses, to a real voter.

use serde_json::Value;
use thane_test_support::wait_until;
use thane_wire::rpc::{
    ConsistentEdit, Publish, ReadConsistentKeys, ReadKeys, RpcCommand, WriteConsistentKeys,
};

use crate::support::commands::{try_command, wait_for_output};
use crate::support::rpc::Client;
use crate::support::{Agent, agent};
use crate::voters::Folders;

fn voter(folders: &Folders) -> Agent {
    let voter = agent(
        "a",
        None,
        &["-voters=a", &format!("-data-dir={}", folders.of("a"))],
    );
    wait_for_output(&voter, &["voters", "status"], " leader ");
    voter
}

/// Requests that are sent in one write to the socket.
#[derive(Default)]
struct Burst {
    bytes: Vec<u8>,
    count: u64,
}

impl Burst {
    fn add(&mut self, request: &impl RpcCommand) {
        request.encode(self.count, &mut self.bytes);
        self.count += 1;
    }

    fn put(&mut self, key: &str, value: &str, expects: Option<u64>) {
        let key = key.to_owned();
        let action = "put".to_owned();
        let value = value.into();
        let edit = ConsistentEdit {
            key,
            action,
            value,
            expects,
            ..ConsistentEdit::default()
        };
        self.add(&WriteConsistentKeys { edits: vec![edit] });
    }

    fn publish(&mut self, topic: &str, message: Vec<u8>) {
        self.add(&Publish {
            topic: topic.to_owned(),
            messages: vec![message],
            ..Publish::default()
        });
    }

    /// Returns the body of each response, or `None` for an error, and checks that the responses
    /// arrive in order.
    fn send(self, client: &mut Client) -> Vec<Option<Value>> {
        client.send(&self.bytes);
        let response = |seq| {
            let header = client.take(1).remove(0);
            assert_eq!(header["Seq"], seq, "{header}");
            (header["Error"] == "").then(|| client.take(1).remove(0))
        };
        (0..self.count).map(response).collect()
    }
}

#[test]
fn pipelined_keys_are_written_in_order_and_a_read_sees_them() {
    let folders = Folders::new();
    let a = voter(&folders);
    assert!(try_command(&a, &["kv", "-consistent", "put", "color", "blue"]).0);
    let mut burst = Burst::default();
    for number in 0..1500 {
        burst.put(&format!("key/{number}"), "value", None);
    }
    burst.put("key/0", "again", Some(0));
    burst.put("color", "red", None);
    // The replica still has this value when the request arrives, so the write looks unnecessary.
    burst.put("color", "blue", None);
    burst.put("last", "value", None);
    burst.add(&ReadConsistentKeys {
        prefix: "color".to_owned(),
        is_stale: true,
        ..Default::default()
    });

    let mut responses = burst.send(&mut a.client());
    assert_eq!(responses.remove(1500), None, "the key exists");
    let version = |body: Option<Value>| body.unwrap()["Keys"][0]["Version"].as_u64().unwrap();
    let mut versions: Vec<_> = responses.into_iter().map(version).collect();
    assert_eq!(
        versions.pop(),
        Some(versions[1501]),
        "the read returns the last color"
    );
    assert!(
        versions.is_sorted_by(|earlier, later| earlier < later),
        "{versions:?}"
    );
}

#[test]
fn a_stopping_agent_either_finishes_a_write_or_rejects_it() {
    let folders = Folders::new();
    let a = voter(&folders);
    let mut client = a.client();
    let mut acknowledged = 0;
    for round in 1.. {
        let mut burst = Burst::default();
        (0..10).for_each(|number| burst.put(&format!("key/{round}/{number}"), "value", None));
        acknowledged += burst.send(&mut client).into_iter().flatten().count();
        if acknowledged < 10 * round {
            break;
        } else if round == 3 {
            a.signal("TERM");
        }
    }
    a.wait();
    let mut read = Burst::default();
    read.add(&ReadConsistentKeys {
        prefix: "key/".to_owned(),
        ..Default::default()
    });
    let keys = read.send(&mut voter(&folders).client()).remove(0).unwrap();
    assert_eq!(keys["Keys"].as_array().unwrap().len(), acknowledged);
}

#[test]
fn pipelined_messages_keep_their_order_and_share_log_entries() {
    let folders = Folders::new();
    let a = voter(&folders);
    assert!(try_command(&a, &["topics", "create", "ledger", "-order=total"]).0);
    let mut burst = Burst::default();
    for number in 0..600 {
        match number {
            200 => burst.publish("missing", b"lost".into()),
            // Too large to share a batch.
            400 => burst.publish("ledger", vec![b'm'; 700_000]),
            _ => burst.publish("ledger", number.to_string().into()),
        }
    }

    let mut client = a.client();
    let mut responses = burst.send(&mut client);
    assert_eq!(responses.remove(200), None, "the topic does not exist");
    let numbers: Vec<_> = responses
        .into_iter()
        .map(|body| body.unwrap()["First"].as_u64().unwrap())
        .collect();
    assert_eq!(numbers, (1..600).collect::<Vec<_>>());

    let mut status = Burst::default();
    status.add(&thane_wire::rpc::OrderStatus);
    let voter = status.send(&mut client).remove(0).unwrap()["Voters"][0].take();
    assert!(voter["Decided"].as_u64().unwrap() < 300, "{voter}");
}

#[test]
fn unread_writes_of_a_client_that_has_gone_do_not_follow_its_newer_ones() {
    let folders = Folders::new();
    let a = voter(&folders);
    let b = agent("b", Some(&a), &[]);
    let put = |value| ["kv", "-consistent", "put", "color", value];
    wait_until("a write", || try_command(&b, &put("blue")).0);

    a.signal("STOP");
    let mut burst = Burst::default();
    burst.put("color", "red", None);
    // The agent reads no further until the first write has finished.
    burst.add(&ReadKeys::default());
    burst.put("color", "old", None);
    let mut abandoned = b.client();
    abandoned.send(&burst.bytes);
    drop(abandoned);

    let mut burst = Burst::default();
    burst.put("color", "new", None);
    let mut client = b.client();
    client.send(&burst.bytes);
    a.signal("CONT");
    assert_eq!(client.take(2)[0]["Error"], "");
    assert!(try_command(&b, &["kv", "-consistent", "put", "last", "1"]).0);
    let (_, color) = try_command(&b, &["kv", "-consistent", "get", "color"]);
    assert_eq!(color.trim(), "new");
}
