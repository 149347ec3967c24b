//! What templates can show: members, services and keys.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use minijinja::value::Kwargs;
use minijinja::{Environment, Error, ErrorKind, UndefinedBehavior, Value, context};
use serde::Serialize;

use crate::cli::Failure;
use crate::cli::connection::connect;
use crate::client::{Client, KeyEntry, ListServices, ReadKeys, RpcError, ServiceEntry};
use crate::events::event::ip_of;
use crate::events::kv::shown;
use crate::goflags::Parsed;

/// Steps that a template may take, so that an endless loop ends.
const FUEL: u64 = 50_000_000;

/// An environment whose functions ask the agent.
pub(super) struct Data(Environment<'static>);

/// The connection that all functions share.
#[derive(Clone)]
struct Shared(Arc<Mutex<Client>>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Client> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The agent's answer, or why the template cannot be rendered.
fn answered<T>(answer: Result<T, RpcError>) -> Result<T, Error> {
    answer.map_err(|reason| Error::new(ErrorKind::InvalidOperation, reason.to_string()))
}

/// A member, as templates see it.
#[derive(Serialize)]
struct MemberData {
    name: String,
    address: String,
    port: u16,
    status: String,
    tags: BTreeMap<String, String>,
}

/// An instance of a service, as templates see it.
#[derive(Serialize)]
struct ServiceData {
    name: String,
    id: String,
    node: String,
    address: String,
    port: i64,
    health: String,
    tags: Vec<String>,
    meta: BTreeMap<String, String>,
}

impl From<ServiceEntry> for ServiceData {
    fn from(entry: ServiceEntry) -> Self {
        let ServiceEntry { name, id, node, address, port, health, tags, meta } = entry;
        Self { name, id, node, address, port, health, tags, meta }
    }
}

fn text_of(entry: &KeyEntry) -> String {
    String::from_utf8_lossy(&shown(&entry.value)).into_owned()
}

impl Data {
    pub(super) fn connect(parsed: &Parsed) -> Result<Self, Failure> {
        let client = Shared(Arc::new(Mutex::new(connect(parsed)?)));
        let mut environment = Environment::new();
        // A name that is misspelt is an error, and does not make an empty file.
        environment.set_undefined_behavior(UndefinedBehavior::Strict);
        environment.set_keep_trailing_newline(true);
        environment.set_fuel(Some(FUEL));
        let shared = client.clone();
        environment.add_function("members", move || members(&mut shared.lock()));
        let shared = client.clone();
        environment.add_function("service", move |name: &str, options: Kwargs| {
            service(&mut shared.lock(), name, &options)
        });
        let shared = client.clone();
        environment.add_function("services", move || services(&mut shared.lock()));
        let shared = client.clone();
        environment.add_function("key", move |name: &str| key(&mut shared.lock(), name));
        environment.add_function("keys", move |prefix: &str| keys(&mut client.lock(), prefix));
        Ok(Self(environment))
    }

    /// Renders a template with what the agent knows now.
    pub(super) fn render(&mut self, template: &Path) -> Result<String, String> {
        let name = template.display().to_string();
        let text = fs::read_to_string(template).map_err(|error| format!("cannot read {name}: {error}"))?;
        let rendered = self.0.render_named_str(&name, &text, context! {});
        rendered.map_err(|error| error.to_string())
    }
}

fn members(client: &mut Client) -> Result<Value, Error> {
    let mut members = answered(client.members())?;
    members.sort_by(|a, b| a.name.cmp(&b.name));
    let members = members.into_iter().map(|member| MemberData {
        address: ip_of(&member).map(|ip| ip.to_string()).unwrap_or_default(),
        name: member.name,
        port: member.port,
        status: member.status,
        tags: member.tags,
    });
    Ok(Value::from_serialize(members.collect::<Vec<_>>()))
}

/// Instances of a service: the healthy ones, unless others are asked for.
fn service(client: &mut Client, name: &str, options: &Kwargs) -> Result<Value, Error> {
    let tag: Option<String> = options.get("tag")?;
    let health: Option<String> = options.get("health")?;
    options.assert_all_used()?;
    let health = health.unwrap_or_else(|| "passing".to_owned());
    if !["any", "passing", "warning", "critical"].contains(&health.as_str()) {
        let problem = format!("health is any, passing, warning or critical, and not '{health}'");
        return Err(Error::new(ErrorKind::InvalidOperation, problem));
    }
    let entries = answered(client.call(&ListServices { name: name.to_owned() }))?;
    let is_wanted = |it: &ServiceEntry| {
        (health == "any" || it.health == health) && tag.as_ref().is_none_or(|tag| it.tags.contains(tag))
    };
    let entries: Vec<_> = entries.into_iter().filter(is_wanted).map(ServiceData::from).collect();
    Ok(Value::from_serialize(entries))
}

fn services(client: &mut Client) -> Result<Value, Error> {
    let entries = answered(client.call(&ListServices::default()))?;
    let names: BTreeSet<_> = entries.into_iter().map(|entry| entry.name).collect();
    Ok(Value::from_serialize(names))
}

/// The value of a key; undefined without one, so that `default` works.
fn key(client: &mut Client, name: &str) -> Result<Value, Error> {
    let request = ReadKeys { prefix: name.to_owned(), is_whole: true, ..ReadKeys::default() };
    let entries = answered(client.call(&request))?;
    Ok(entries.first().map_or(Value::UNDEFINED, |entry| text_of(entry).into()))
}

/// Keys and values by a prefix.
fn keys(client: &mut Client, prefix: &str) -> Result<Value, Error> {
    let mut all = BTreeMap::new();
    let mut after = String::new();
    loop {
        let request = ReadKeys { prefix: prefix.to_owned(), after: after.clone(), ..ReadKeys::default() };
        let entries = answered(client.call(&request))?;
        let Some(last) = entries.last() else { return Ok(Value::from_serialize(all)) };
        after.clone_from(&last.key);
        all.extend(entries.iter().map(|entry| (entry.key.clone(), text_of(entry))));
    }
}
