//! Detects a Consul agent's configuration among the agent's own files.

use thane_config::document::{Entry, Tree, Value, place};
use thane_services::definition::CONSUL_SETTINGS;

use super::keys::KEYS;

/// A kind of protection that Consul's settings provide.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::agent) enum Protection {
    Encryption,
    AccessControl,
}

/// A Consul setting that protects an agent, and that Thane ignores because it is in a definition
/// file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::agent) struct Ignored {
    pub(in crate::agent) protection: Protection,
    /// The setting and its consequence, formatted for display.
    pub(in crate::agent) what: String,
}

/// Finds the first setting of each kind of protection in a definition file.
pub(super) fn ignored_protections(shown: &str, text: &str, tree: &Tree) -> Vec<Ignored> {
    let consequences = [
        (
            Protection::Encryption,
            "traffic between members is not encrypted",
        ),
        (
            Protection::AccessControl,
            "clients have full access without a token",
        ),
    ];
    consequences
        .into_iter()
        .filter_map(|(wanted, consequence)| {
            let entry = entries(tree)
                .iter()
                .find(|entry| protection(entry) == Some(wanted))?;
            let place = place(shown, text, entry.at);
            let what = format!(
                "{place}: Thane ignores the Consul setting {}, so {consequence}",
                entry.name
            );
            Some(Ignored {
                protection: wanted,
                what,
            })
        })
        .collect()
}

fn protection(entry: &Entry) -> Option<Protection> {
    let protection = match &*entry.name.to_ascii_lowercase() {
        "acl" | "acl_agent_token" | "acl_datacenter" | "acl_token" => Protection::AccessControl,
        "auto_config" | "auto_encrypt" | "encrypt" | "tls" => Protection::Encryption,
        name if name.starts_with("verify_") => Protection::Encryption,
        _ => return None,
    };
    (!is_off(&entry.tree)).then_some(protection)
}

/// Whether a value in a Consul file turns its feature off: false, empty or zero, or a block that is
/// not `enabled`.
pub fn is_off(tree: &Tree) -> bool {
    match &tree.value {
        Value::Null => true,
        Value::Bool(is_on) => !is_on,
        Value::Integer(number) => *number <= 0,
        Value::Float(number) => *number <= 0.0,
        Value::Text(text) | Value::Date(text) => text.is_empty(),
        Value::List(elements) => elements.iter().all(is_off),
        Value::Map(entries) => match entries.iter().rfind(|entry| entry.name == "enabled") {
            Some(enabled) => is_off(&enabled.tree),
            None => entries.iter().all(|entry| is_off(&entry.tree)),
        },
    }
}

/// Whether a file that Thane rejects was written for Consul. A file with only one Consul key is
/// more likely a Thane file with a mistake.
pub(super) fn is_agent_configuration(tree: &Tree) -> bool {
    let is_only_consuls = |entry: &&Entry| {
        CONSUL_SETTINGS.contains(&&*entry.name) && KEYS.iter().all(|key| key.name != entry.name)
    };
    let is_acl_block =
        |entry: &Entry| entry.name == "acl" && matches!(entry.tree.value, Value::Map(_));
    entries(tree).iter().filter(is_only_consuls).count() > 1
        || entries(tree).iter().any(is_acl_block)
}

fn entries(tree: &Tree) -> &[Entry] {
    match &tree.value {
        Value::Map(entries) => entries,
        _ => &[],
    }
}
