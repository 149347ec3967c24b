//! The requests that write, delete and read each kind of data.

use super::{
    cluster::Client,
    ledger::{Fate, Hold, Ledger},
};
use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use std::{
    io, thread,
    time::{Duration, Instant},
};

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Workload {
    Topic(&'static str),
    Keys(&'static str),
    Counter,
    Services,
    Locks,
}

pub(super) const BUSY: Workload = Workload::Topic("busy");
pub(super) const ORDERED: Workload = Workload::Topic("ordered");
pub(super) const WORKLOADS: [Workload; 8] = [
    Workload::Topic("causal"),
    BUSY,
    ORDERED,
    Workload::Keys("kv"),
    Workload::Keys("consistent"),
    Workload::Counter,
    Workload::Services,
    Workload::Locks,
];

impl Workload {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Topic(name) | Self::Keys(name) => name,
            Self::Counter => "counter",
            Self::Services => "services",
            Self::Locks => "locks",
        }
    }

    pub(super) fn named(name: &str) -> Result<Self> {
        let names = WORKLOADS.map(Self::name).join(", ");
        let found = WORKLOADS.into_iter().find(|kind| kind.name() == name);
        found.with_context(|| format!("unknown workload `{name}`; choose from {names}"))
    }

    /// Deletes a key or a service. For the other workloads, which only `--plant` deletes from,
    /// deletes the topic, the counter or the lock that is held throughout.
    pub(super) fn delete(self, client: &Client, item: &str) -> Result<Value> {
        client.call(&match self {
            Self::Topic(name) => format!("DELETE thane/topics/{name}"),
            Self::Keys(space) => format!("DELETE thane/{space}/items/{item}"),
            Self::Counter => "DELETE thane/kv/counter".to_owned(),
            Self::Services => format!("PUT agent/service/deregister/{item}"),
            Self::Locks => "DELETE thane/consistent/locks/held".to_owned(),
        })
    }

    /// Compares a member's own replica with the ledger, and returns its items.
    pub(super) fn check(self, client: &Client, ledger: &Ledger) -> Result<Vec<String>> {
        let mut found = Vec::new();
        match self {
            Self::Topic(name) => found = messages(client, name)?,
            Self::Keys(space) => {
                let stale = if space == "kv" { "" } else { "&stale" };
                let keys = client.call(&format!("GET thane/{space}?prefix=items/{stale}"))?;
                found = strings(&keys, "/value");
            }
            Self::Services => {
                found = strings(&client.call("GET catalog/service/web")?, "/ServiceID");
            }
            Self::Counter => {
                let key = client.call("GET thane/kv/counter")?;
                let count = key["counter"].as_u64().context("not a counter")?;
                return ledger.check_counter(count as usize).and(Ok(found));
            }
            Self::Locks => ledger.check_holds()?,
        }
        ledger.check_items(&found)?;
        Ok(found)
    }
}

fn messages(client: &Client, topic: &str) -> Result<Vec<String>> {
    let mut messages = Vec::new();
    let mut cursor = "oldest".to_owned();
    loop {
        let request = format!("GET thane/topics/{topic}/messages?from={cursor}&count=1000&wait=0s");
        let page = client.call(&request)?;
        if page["messages"][0].is_null() {
            return Ok(messages);
        }
        messages.extend(strings(&page["messages"], "/payload/text"));
        cursor = string(&page, "/cursor")?;
    }
}

fn string(value: &Value, pointer: &str) -> Result<String> {
    let text = value.pointer(pointer).and_then(Value::as_str);
    text.map(str::to_owned)
        .with_context(|| format!("{value} has no {pointer}"))
}

fn strings(list: &Value, pointer: &str) -> Vec<String> {
    let entries = list.as_array().into_iter().flatten();
    entries.flat_map(|entry| string(entry, pointer)).collect()
}

/// Opens a session whose lease outlasts the run, so that no lock may ever be lost.
pub(super) fn open_session(client: &Client) -> Result<String> {
    string(&client.call("POST thane/sessions?lease=24h")?, "/id")
}

/// A client that runs one workload through one member.
pub(super) struct Writer {
    pub(super) client: Client,
    pub(super) workload: Workload,
    pub(super) ledger: Ledger,
    /// A session that may still hold the contended lock.
    pub(super) session: Option<String>,
}

impl Writer {
    /// Makes the next write. After every fourth key or service, also deletes an earlier one.
    pub(super) fn step(&mut self) -> Result<()> {
        let number = self.ledger.items.len();
        let count = if self.workload == BUSY { 3 } else { 1 };
        let items: Vec<_> = (number..number + count)
            .map(|number| self.item(number))
            .collect();
        let item = &items[0];
        let (request, body) = match self.workload {
            Workload::Topic(name) => (
                format!("POST thane/topics/{name}/messages"),
                items.iter().map(|item| json!({"text": item})).collect(),
            ),
            Workload::Keys(space) => (
                format!("POST thane/{space}"),
                json!([{"action": "put", "key": format!("items/{item}"), "value": item}]),
            ),
            Workload::Counter => (
                "POST thane/kv".to_owned(),
                json!([{"action": "count", "key": "counter", "by": 1}]),
            ),
            Workload::Services => (
                "PUT agent/service/register".to_owned(),
                json!({"Name": "web", "ID": item}),
            ),
            Workload::Locks => return self.hold_lock(),
        };
        let result = self.client.send(&request, &body.to_string());
        self.record(items, result, Fate::Written)?;

        let earlier = self.item(number / 2);
        if number % 4 == 3
            && matches!(self.workload, Workload::Keys(_) | Workload::Services)
            && self.ledger.items[&earlier] == Fate::Written
        {
            let result = self.workload.delete(&self.client, &earlier);
            self.record(vec![earlier], result, Fate::Deleted)?;
        }
        Ok(())
    }

    fn item(&self, number: usize) -> String {
        format!("{}{number:07}", self.client.member)
    }

    fn record(&mut self, items: Vec<String>, result: Result<Value>, success: Fate) -> Result<()> {
        let fate = match result {
            Ok(_) => success,
            Err(error) if is_unsent(&error) => return Err(error),
            Err(_) => Fate::InDoubt,
        };
        self.ledger
            .items
            .extend(items.into_iter().map(|item| (item, fate)));
        result.map(drop)
    }

    /// Each attempt has a new session, so that a delayed release cannot end a later hold.
    fn hold_lock(&mut self) -> Result<()> {
        self.end_session()?;
        let session = self.session.insert(open_session(&self.client)?);
        let request = format!("PUT thane/locks/contended?session={session}&wait=10s");
        let lock = self.client.call(&request)?;
        let fence = lock["fence"].as_u64().context("no fencing token")?;

        let from = Instant::now();
        thread::sleep(Duration::from_millis(80));
        let until = Instant::now();
        self.ledger.holds.push(Hold { from, until, fence });
        self.end_session()
    }

    fn end_session(&mut self) -> Result<()> {
        if let Some(session) = &self.session {
            let request = format!("DELETE thane/sessions/{session}");
            let (status, text) = self.client.exchange(&request, "")?;
            ensure!(matches!(status, 204 | 404), "`{request}`: {text}");
        }
        self.session = None;
        Ok(())
    }
}

fn is_unsent(error: &anyhow::Error) -> bool {
    error.downcast_ref().map(io::Error::kind) == Some(io::ErrorKind::ConnectionRefused)
}
