//! The template functions that read members, services and keys.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex};

use anyhow::anyhow;
use minijinja::value::{Kwargs, Serde};
use minijinja::{Environment, Error, ErrorKind, Value, context};
use serde::Serialize;
use thane::sync::lock;
use thane::{CollectExt, SortExt};
use thane_api::client::{Client, RpcError};
use thane_api::documents::members::ip_of;
use thane_api::documents::store::shown;
use thane_services::definition::validate_address;
use thane_term::goflags::Parsed;
use thane_term::output::Failure;
use thane_wire::rpc::{
    KeyEntry, ListServices, ListTagged, ReadKeys, ServiceEntry, WaitForServices,
};

use super::jinja;
use crate::kv::space::Keys;

/// A template environment whose functions query the agent. They fail while the agent is loading, so
/// incomplete data is never rendered.
pub(super) struct Data {
    environment: Environment<'static>,
    shared: Arc<Mutex<Session>>,
}

/// A rendered template.
#[derive(Debug)]
pub(super) struct Rendered {
    pub(super) text: String,
    /// One line for each instance that was omitted, each key that is in the other key space, and
    /// each stale replica.
    pub(super) warnings: BTreeSet<String>,
}

/// The keys and prefixes that templates have tried to read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct KeysRead {
    pub(super) keys: BTreeSet<String>,
    pub(super) prefixes: BTreeSet<String>,
}

/// The state that all functions share.
struct Session {
    keys: Keys,
    warnings: BTreeSet<String>,
    /// False once the other key space has been unavailable, so that it delays a render only once.
    can_search: bool,
    read: KeysRead,
}

impl Session {
    /// Adds a warning if the last response came from a stale replica. It omits the age, so that it
    /// is printed only once.
    fn note_staleness(&mut self, data: &str) {
        if self.keys.client.stale_age().is_some() {
            self.warnings.insert(format!(
                "the {data} may be stale, because the agent is cut off from other members; run \
                 'thane doctor' to see why"
            ));
        }
    }

    /// Handles a result of which the token has hidden a part. Without any visible part, the template
    /// would state that there is none.
    fn check_access(&mut self, is_filtered: bool, is_empty: bool, what: &str) -> Result<(), Error> {
        if is_filtered && is_empty {
            let problem = format!("Permission denied: the token hides all {what}");
            return Err(Error::new(ErrorKind::InvalidOperation, problem));
        }
        if is_filtered {
            self.warnings.insert(format!("the token hides some {what}"));
        }
        Ok(())
    }

    /// Adds a warning if the other key space has what a template has not found.
    fn missed(&mut self, prefix: &str, is_whole: bool) {
        if self.can_search {
            let found = self.keys.elsewhere(prefix, is_whole);
            self.can_search = found.is_ok();
            self.warnings.extend(found.ok().flatten());
        }
    }
}

/// Connects to the keys that templates use. Consistent keys come from the agent's replica, so that
/// the files keep following the services while the voters have no quorum.
pub(super) fn connect_to_keys(parsed: &Parsed) -> Result<Keys, Failure> {
    let mut keys = Keys::connect(parsed, "reading the agent's key space")?;
    keys.is_stale = true;
    Ok(keys)
}

/// Converts a failed request to a template error.
fn answered<T>(answer: Result<T, RpcError>) -> Result<T, Error> {
    answer.map_err(|reason| Error::new(ErrorKind::InvalidOperation, reason.to_string()))
}

/// Whether the error means that the agent supports the request, but cannot serve it yet.
pub(super) fn is_unavailable(error: &RpcError) -> bool {
    matches!(error, RpcError::Agent(error) if error.kind() == thane::ErrorKind::Unavailable)
}

/// A member, as templates see it.
#[derive(Serialize)]
struct MemberData {
    name: String,
    address: String,
    /// The address in a form that a port can be appended to.
    host: String,
    port: u16,
    status: String,
    tags: BTreeMap<String, String>,
}

/// An instance of a service, as templates see it.
#[derive(Debug, Serialize)]
struct ServiceData {
    name: String,
    id: String,
    node: String,
    address: String,
    /// The address if it is an IP address, and empty for a hostname.
    ip: String,
    /// The address in a form that a port can be appended to.
    host: String,
    port: i64,
    /// `host:port`.
    endpoint: String,
    health: String,
    tags: Vec<String>,
    meta: BTreeMap<String, String>,
}

impl TryFrom<ServiceEntry> for ServiceData {
    type Error = anyhow::Error;

    /// Stored services may have any string as their address, which could inject directives into the
    /// rendered file.
    fn try_from(entry: ServiceEntry) -> anyhow::Result<Self> {
        let ServiceEntry {
            name,
            id,
            node,
            address,
            port,
            health,
            tags,
            meta,
        } = entry;
        validate_address(&address)
            .map_err(|invalid| anyhow!("omitted the instance {id:?} on {node:?}: {invalid}"))?;
        let host = host(&address);
        let ip = address.trim_matches(['[', ']']).parse::<std::net::IpAddr>();
        let ip = ip.map_or_default(|ip| ip.to_string());
        let endpoint = format!("{host}:{port}");
        Ok(Self {
            name,
            id,
            node,
            address,
            ip,
            host,
            port,
            endpoint,
            health,
            tags,
            meta,
        })
    }
}

/// Puts an IPv6 address in brackets, and returns any other address unchanged.
fn host(address: &str) -> String {
    let (ip, _zone) = address.split_once('%').unwrap_or((address, ""));
    if ip.parse::<std::net::Ipv6Addr>().is_ok() {
        format!("[{address}]")
    } else {
        address.to_owned()
    }
}

fn text_of(entry: &KeyEntry) -> String {
    String::from_utf8_lossy(&shown(&entry.value)).into_owned()
}

impl Data {
    pub(super) fn connect(parsed: &Parsed) -> Result<Self, Failure> {
        let session = Session {
            keys: connect_to_keys(parsed)?,
            warnings: BTreeSet::new(),
            can_search: true,
            read: KeysRead::default(),
        };
        let shared = Arc::new(Mutex::new(session));
        let mut environment = jinja::environment();
        let session = Arc::clone(&shared);
        environment.add_function("members", move || members(&mut lock(&session)));
        let session = Arc::clone(&shared);
        environment.add_function("service", move |name: &str, options: Kwargs| {
            service(&mut lock(&session), name, &options)
        });
        let session = Arc::clone(&shared);
        environment.add_function("services", move || services(&mut lock(&session)));
        let session = Arc::clone(&shared);
        environment.add_function("key", move |name: &str| key(&mut lock(&session), name));
        let session = Arc::clone(&shared);
        environment.add_function("keys", move |prefix: &str| {
            keys(&mut lock(&session), prefix)
        });
        Ok(Self {
            environment,
            shared,
        })
    }

    pub(super) fn keys_read(&self) -> KeysRead {
        lock(&self.shared).read.clone()
    }

    /// Renders a template with the agent's current data.
    pub(super) fn render(&self, template: &Path) -> anyhow::Result<Rendered> {
        let name = template.display().to_string();
        let bytes = fs::read(template).map_err(|error| anyhow!("cannot read {name}: {error}"))?;
        let source = thane_wire::text::decode(&bytes)
            .map_err(|error| anyhow!("cannot read {name}: {error}"))?;
        let text = self
            .environment
            .render_named_str(&name, &source, context! {});
        let warnings = std::mem::take(&mut lock(&self.shared).warnings);
        Ok(Rendered {
            text: text?,
            warnings,
        })
    }
}

/// Waits while the agent is still joining its cluster. The member list does not report its
/// freshness, but it is complete once the catalog or the store has loaded.
fn wait_for_cluster(client: &mut Client) -> Result<(), RpcError> {
    // A Serf agent would close the connection on these commands.
    if !client.is_thane() {
        return Ok(());
    }
    let loaded = match client.call(&WaitForServices {
        after: 0,
        wait_ns: 0,
    }) {
        Err(error) if !is_unavailable(&error) => client
            .call(&ReadKeys {
                is_whole: true,
                ..ReadKeys::default()
            })
            .map(drop),
        catalog => catalog.map(drop),
    };
    loaded.or_else(|error| {
        if is_unavailable(&error) {
            Err(error)
        } else {
            Ok(())
        }
    })
}

fn members(session: &mut Session) -> Result<Value, Error> {
    let client = &mut session.keys.client;
    answered(wait_for_cluster(client))?;
    let mut members = answered(client.members())?;
    let is_filtered = client.is_filtered();
    session.check_access(is_filtered, members.is_empty(), "members")?;
    members.sort_indirect_by(|a, b| a.name.cmp(&b.name));
    let members = members.into_iter().map(|member| {
        let address = ip_of(&member).map_or_default(|ip| ip.to_string());
        let name = member.name;
        let port = member.port;
        let status = member.status;
        let tags = member.tags;
        MemberData {
            name,
            host: host(&address),
            address,
            port,
            status,
            tags,
        }
    });
    Ok(Value::from(Serde(members.collect::<Vec<_>>())))
}

/// Returns the instances of a service: the passing ones, unless `health` selects others.
fn service(session: &mut Session, name: &str, options: &Kwargs) -> Result<Value, Error> {
    let tag: Option<String> = options.get("tag")?;
    let health: Option<String> = options.get("health")?;
    options.assert_all_used()?;
    let health = health.unwrap_or_else(|| "passing".to_owned());
    if !["any", "passing", "warning", "critical"].contains(&health.as_str()) {
        let problem = format!("invalid health '{health}': use any, passing, warning or critical");
        return Err(Error::new(ErrorKind::InvalidOperation, problem));
    }
    let entries = answered(list(&mut session.keys, name, tag.as_ref()))?;
    session.note_staleness("services");
    let is_wanted = |entry: &ServiceEntry| {
        (health == "any" || entry.health == health)
            && tag.as_ref().is_none_or(|tag| entry.tags.contains(tag))
    };
    let mut instances = Vec::new();
    for entry in entries.into_iter().filter(is_wanted) {
        match ServiceData::try_from(entry) {
            Ok(instance) => instances.push(instance),
            Err(warning) => _ = session.warnings.insert(warning.to_string()),
        }
    }
    let what = format!("instances of '{name}', because it cannot read the service or their nodes");
    let is_filtered = session.keys.client.is_filtered();
    session.check_access(is_filtered, instances.is_empty(), &what)?;
    Ok(Value::from(Serde(instances)))
}

/// Lists at least the instances of a service that have this tag.
fn list(keys: &mut Keys, name: &str, tag: Option<&String>) -> Result<Vec<ServiceEntry>, RpcError> {
    let all = keys.client.call(&ListServices {
        name: name.to_owned(),
    })?;
    let Some(tag) = tag else { return Ok(all) };
    if all
        .iter()
        .any(|entry| entry.health == "passing" && entry.tags.contains(tag))
    {
        return Ok(all);
    }
    // The instances with this tag may be merely unreachable, which only the agent knows.
    keys.client.call(&ListTagged {
        name: name.to_owned(),
        tag: tag.clone(),
    })
}

fn services(session: &mut Session) -> Result<Value, Error> {
    let entries = answered(session.keys.client.call(&ListServices::default()))?;
    session.note_staleness("services");
    let is_filtered = session.keys.client.is_filtered();
    session.check_access(is_filtered, entries.is_empty(), "services")?;
    let names = entries.into_iter().map(|entry| entry.name).collect_set();
    Ok(Value::from(Serde(names)))
}

/// Returns the value of a key. A missing key is undefined, so that the `default` filter works.
fn key(session: &mut Session, name: &str) -> Result<Value, Error> {
    session.read.keys.insert(name.to_owned());
    let entry = answered(session.keys.get(name))?;
    session.note_staleness("keys");
    let Some(entry) = entry else {
        session.missed(name, true);
        return Ok(Value::UNDEFINED);
    };
    Ok(text_of(&entry).into())
}

/// Returns the keys with this prefix, and their values.
fn keys(session: &mut Session, prefix: &str) -> Result<Value, Error> {
    session.read.prefixes.insert(prefix.to_owned());
    let mut all = BTreeMap::new();
    let mut after = String::new();
    let mut is_filtered = false;
    loop {
        let entries = answered(session.keys.page(prefix, &after))?;
        session.note_staleness("keys");
        is_filtered |= session.keys.client.is_filtered();
        let Some(last) = entries.last() else {
            let what = format!("keys below '{prefix}'");
            session.check_access(is_filtered, all.is_empty(), &what)?;
            if all.is_empty() {
                session.missed(prefix, false);
            }
            return Ok(Value::from(Serde(all)));
        };
        after.clone_from(&last.key);
        all.extend(
            entries
                .iter()
                .map(|entry| (entry.key.clone(), text_of(entry))),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn instance(address: &str) -> anyhow::Result<ServiceData> {
        ServiceEntry {
            address: address.to_owned(),
            port: 80,
            ..ServiceEntry::default()
        }
        .try_into()
    }

    #[test]
    fn an_endpoint_has_brackets_only_around_an_ipv6_address() {
        for (address, endpoint) in [
            ("10.0.0.1", "10.0.0.1:80"),
            ("db.example.com", "db.example.com:80"),
            ("fd00::5", "[fd00::5]:80"),
            ("[fd00::5]", "[fd00::5]:80"),
        ] {
            assert_eq!(instance(address).unwrap().endpoint, endpoint);
        }
    }

    #[test]
    fn only_an_ip_address_is_an_ip() {
        let ips = ["10.0.0.1", "[fd00::5]", "db.example.com", "10.0.0.256"]
            .map(|address| instance(address).unwrap().ip);
        assert_eq!(ips, ["10.0.0.1", "fd00::5", "", ""]);
    }

    #[test]
    fn an_address_that_is_more_than_an_address_is_omitted() {
        let warning = instance("10.0.0.2;\n}\nupstream other {")
            .unwrap_err()
            .to_string();
        assert!(
            warning.starts_with("omitted") && !warning.contains('\n'),
            "{warning}"
        );
    }
}
