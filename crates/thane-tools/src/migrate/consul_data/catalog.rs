//! External nodes with their services and checks, and prepared queries.

use std::collections::BTreeMap;

use anyhow::anyhow;
use serde::Deserialize;
use serde_json::{Value, json};
use thane::CollectExt;
use thane::services::MEMBER_CHECK;
use thane_api::client::Client;
use thane_cli::connection::{OrFailed as _, failed};
use thane_daemon::operations::migration::{self, NodeContents};
use thane_services::definition::request::catalog_change;
use thane_term::output::{CommandResult, Failure};
use thane_wire::rpc::{ListServices, MigratedEntry, WriteMigrated};
use thane_wire::wire;

use super::consul::{Consul, or_default};
use super::copier::{Change, Item, Refusals, Source, Target, Unusable, refusal};
use super::http::escaped;
use super::ledger::read_section;
use super::merge::Digest;
use super::report::note_about;

pub(super) const NODES: Encoded = Encoded {
    section: migration::NODES,
    nouns: ("external node", "external nodes"),
};
pub(super) const QUERIES: Encoded = Encoded {
    section: migration::QUERIES,
    nouns: ("prepared query", "prepared queries"),
};

/// The service that Consul's servers register for themselves.
const SERVER_SERVICE: &str = "consul";

/// An external node or a prepared query, in the agent's encoding.
#[derive(Debug)]
pub(super) struct Entry {
    value: Vec<u8>,
    label: Option<String>,
}

impl Item for Entry {
    fn digest(&self) -> Digest {
        Digest::of([&self.value[..]])
    }

    fn label(&self) -> Option<&str> {
        self.label.as_deref()
    }
}

/// One of the agent's sections of encoded items.
pub(super) struct Encoded {
    section: &'static str,
    nouns: (&'static str, &'static str),
}

impl Target for Encoded {
    type Item = Entry;

    fn kind(&self) -> &'static str {
        self.section
    }

    fn nouns(&self) -> (&'static str, &'static str) {
        self.nouns
    }

    fn read(&self, client: &mut Client) -> Result<BTreeMap<String, Entry>, Failure> {
        let entries = read_section(client, self.section)
            .map_err(|error| failed(&format!("reading {}", self.nouns.1), &error))?;
        Ok(entries
            .into_iter()
            .map(|(name, value)| (name, Entry { value, label: None }))
            .collect_map())
    }

    fn write(
        &self,
        client: &mut Client,
        changes: &[Change<'_, Entry>],
        progress: &dyn Fn(usize),
    ) -> Result<Refusals, Failure> {
        let mut refusals = Refusals::new();
        let what = format!("writing {}", self.nouns.1);
        for (done, Change { name, wanted, .. }) in changes.iter().enumerate() {
            progress(done);
            let entry = MigratedEntry {
                name: (*name).to_owned(),
                value: wanted.map(|entry| entry.value.clone()),
            };
            let refused = refusal(
                &what,
                client.call(&WriteMigrated {
                    section: self.section.to_owned(),
                    entries: vec![entry],
                }),
            )?;
            refusals.extend(refused.map(|error| ((*name).to_owned(), error.to_string())));
        }
        Ok(refusals)
    }
}

/// The nodes in Consul's catalog.
pub(super) struct ConsulNodes {
    /// The nodes without an agent.
    pub(super) source: Source<Entry>,
    /// The node and ID of each service that is registered with an agent.
    on_agents: Vec<(String, String)>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NodeServices {
    node: Value,
    #[serde(deserialize_with = "or_default")]
    services: BTreeMap<String, Value>,
}

fn text<'a>(document: &'a Value, field: &str) -> &'a str {
    document[field].as_str().unwrap_or_default()
}

pub(super) fn fetch_nodes(consul: &mut Consul) -> Result<ConsulNodes, Failure> {
    let listed: Vec<Value> = consul.get("catalog/nodes?consistent")?;
    let mut nodes = Vec::new();
    for node in &listed {
        // The response is `null` if the node has been deregistered since.
        nodes.extend(consul.get::<Option<NodeServices>>(&format!(
            "catalog/node/{}?consistent",
            escaped(text(node, "Node"))
        ))?);
    }
    // Checks are read last, so that no service is copied without the checks that it was registered
    // with.
    let mut checks: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for check in consul.get::<Vec<Value>>("health/state/any?consistent")? {
        checks
            .entry(text(&check, "Node").to_lowercase())
            .or_default()
            .push(check);
    }

    let mut found = ConsulNodes {
        source: Source::new(),
        on_agents: Vec::new(),
    };
    for NodeServices { node, services } in nodes {
        let name = text(&node, "Node").to_owned();
        let checks = checks.remove(&name.to_lowercase()).unwrap_or_default();
        if checks
            .iter()
            .any(|check| text(check, "CheckID") == MEMBER_CHECK)
        {
            found.on_agents.extend(
                services
                    .into_keys()
                    .filter(|id| id != SERVER_SERVICE)
                    .map(|id| (name.clone(), id)),
            );
        } else {
            let contents = external_node(&node, &services, &checks);
            found.source.add(
                name,
                contents.map(|contents| Entry {
                    value: wire::encode(&contents),
                    label: None,
                }),
            );
        }
    }
    Ok(found)
}

/// Translates a node by the rules of `catalog/register`, so that the copy is what Consul's clients
/// would have registered.
fn external_node(
    node: &Value,
    services: &BTreeMap<String, Value>,
    checks: &[Value],
) -> anyhow::Result<NodeContents> {
    let parse =
        |body: Value| catalog_change(body.to_string().as_bytes()).map(|change| change.registration);
    let is_attached = |check: &&Value| {
        text(check, "ServiceID").is_empty() || services.contains_key(text(check, "ServiceID"))
    };
    let registration = parse(json!({
        "Node": node["Node"], "ID": node["ID"], "Address": node["Address"], "TaggedAddresses": node["TaggedAddresses"],
        "NodeMeta": node["Meta"], "Locality": node["Locality"], "Checks": checks.iter().filter(is_attached).collect::<Vec<_>>(),
    }))?;
    let services = services
        .iter()
        .map(|(id, service)| {
            let parsed = parse(json!({ "Node": node["Node"], "Service": service }));
            Ok(parsed
                .map_err(|error| anyhow!("its service {id:?} is invalid: {error}"))?
                .service
                .unwrap_or_default())
        })
        .collect::<anyhow::Result<_>>()?;
    Ok(NodeContents::new(
        registration.node,
        services,
        registration.checks,
    ))
}

impl ConsulNodes {
    /// Adds a note about the services that are registered with Consul agents but not with Thane
    /// agents.
    pub(super) fn note_missing_services(&mut self, client: &mut Client) -> CommandResult {
        let instances = client
            .call(&ListServices::default())
            .or_failed("listing services")?;
        let present = instances
            .into_iter()
            .map(|instance| (instance.node, instance.id))
            .collect_set();
        let missing = self
            .on_agents
            .iter()
            .filter(|instance| !present.contains(instance));
        self.source.notes.extend(note_about(
            "These services are registered with Consul agents, and must still be registered with \
             the Thane agents on their hosts",
            &missing
                .map(|(node, id)| format!("{id} on {node}"))
                .collect::<Vec<_>>(),
        ));
        Ok(())
    }
}

pub(super) fn fetch_queries(consul: &mut Consul) -> Result<Source<Entry>, Failure> {
    let mut source = Source::new();
    let mut temporary = Vec::new();
    for query in consul
        .get::<Option<Vec<Value>>>("query?consistent")?
        .unwrap_or_default()
    {
        let id = text(&query, "ID").to_ascii_lowercase();
        let name = text(&query, "Name");
        let label = if name.is_empty() {
            id.clone()
        } else {
            name.to_owned()
        };
        if !text(&query, "Session").is_empty() {
            temporary.push(label);
            continue;
        }
        let definition = thane_http::parse_prepared_query(query.to_string().as_bytes())
            .map_err(|error| error.text);
        match definition
            .and_then(|definition| definition.encode().map_err(|error| error.to_string()))
        {
            Ok(value) => {
                _ = source.items.insert(
                    id,
                    Entry {
                        value: value.to_vec(),
                        label: Some(label),
                    },
                );
            }
            Err(reason) => _ = source.unusable.insert(id, Unusable { label, reason }),
        }
    }
    source.notes.extend(note_about(
        "These queries are left out, because they are deleted when their Consul sessions end",
        &temporary,
    ));
    Ok(source)
}
