//! Services and checks. Thane reads Consul's format, so only unsupported keys are rewritten.

use serde_json::{Map, json};
use thane_config::document::{Entry, Format, Tree, Value};
use thane_daemon::agent::is_off;
use thane_services::Registry;
use thane_services::definition::files::read;
use thane_services::definition::{Definitions, Problem};

use super::destination::OutputFile;
use super::source::{File, as_text, block_entries};
use super::{InvalidInput, Outcome, Translation};
use crate::new_files::Access;

pub(super) const NO_MESH: &str =
    "Thane has no service mesh. Applications that rely on it must secure their own connections.";

/// The keys of services and checks whose values are maps.
const MAPS: [&str; 5] = ["header", "locality", "meta", "tagged_addresses", "weights"];

/// Consul refuses a script check in a file unless one of these is on.
const ENABLE_SCRIPTS: [&str; 2] = ["enable_script_checks", "enable_local_script_checks"];

/// The programs that need more privileges than the packaged systemd unit has.
const PRIVILEGED: [&str; 2] = ["sudo", "docker"];

impl Translation<'_> {
    /// Returns the file with the services and checks of all of Consul's files, unless there are
    /// none.
    pub(super) fn definitions(&mut self) -> Result<Option<OutputFile>, InvalidInput> {
        let mut services = Vec::new();
        let mut checks = Vec::new();
        let mut specs = Vec::new();
        let mut access = Access::Shared;
        for file in &self.source.files {
            let mut own_services = Vec::new();
            let mut own_checks = Vec::new();
            for entry in &file.definitions {
                for tree in elements(&entry.tree) {
                    if entry.name.starts_with("service") {
                        own_services.extend(self.service(file, tree.clone()));
                    } else {
                        own_checks.extend(self.check(file, tree.clone()));
                    }
                }
            }
            // The trees keep their positions, so errors refer to Consul's files.
            let entries = vec![
                list_entry("services", own_services.clone()),
                list_entry("checks", own_checks.clone()),
            ];
            let tree = Tree {
                at: 0,
                value: Value::Map(entries),
            };
            specs.push(
                read(&file.name, &file.text, &tree, Format::Json)
                    .map_err(|problems| invalid(&problems))?,
            );
            if own_services
                .iter()
                .chain(&own_checks)
                .any(|tree| file.is_private || has_credentials(tree))
            {
                access = Access::Private;
            }
            services.extend(own_services.iter().map(to_json));
            checks.extend(own_checks.iter().map(to_json));
        }
        let specs = Definitions::merged(specs);
        let named = specs
            .services
            .iter()
            .map(|it| (format!("service {}", it.definition.service.id), &it.place));
        let named = named.chain(
            specs
                .checks
                .iter()
                .map(|it| (format!("check {}", it.definition.name), &it.place)),
        );
        for (name, place) in named {
            let line = place
                .rsplit_once(':')
                .map_or(place.as_str(), |(line, _column)| line);
            self.report
                .add(&name, line.to_owned(), Outcome::Translated, "services.json");
        }
        let problems = Registry::validate(specs);
        if !problems.is_empty() {
            return Err(invalid(&problems));
        }
        let is_empty = services.is_empty() && checks.is_empty();
        Ok((!is_empty).then(|| {
            OutputFile::new(
                "services.json",
                json!({"services": services, "checks": checks}),
                access,
            )
        }))
    }

    /// Rewrites a service. Returns `None` for a proxy or a gateway, which exists only for the
    /// service mesh.
    fn service(&mut self, file: &File, mut tree: Tree) -> Option<Tree> {
        let Value::Map(entries) = &mut tree.value else {
            return Some(tree);
        };
        let name = format!(
            "service {}",
            text(entries, "id")
                .or(text(entries, "name"))
                .unwrap_or_default()
        );
        if text(entries, "kind")
            .is_some_and(|kind| kind == "connect-proxy" || kind.ends_with("-gateway"))
        {
            self.report
                .add(&name, file.place(tree.at), Outcome::Unsupported, NO_MESH);
            return None;
        }
        for key in ["connect", "proxy"] {
            if let Some(mesh) = remove(entries, key) {
                self.report.add(
                    &format!("{name}: {key}"),
                    file.place(mesh.at),
                    Outcome::Unsupported,
                    NO_MESH,
                );
            }
        }
        self.drop_token(file, &name, entries);
        // Consul numbers the checks in this order.
        let mut checks = Vec::new();
        for key in ["check", "checks"] {
            let given: Vec<_> = entries
                .extract_if(.., |entry| entry.name.eq_ignore_ascii_case(key))
                .collect();
            let given = given
                .iter()
                .flat_map(|entry| elements(&entry.tree))
                .filter(|check| !is_off(check));
            checks.extend(given.filter_map(|check| self.check(file, check.clone())));
        }
        entries.extend((!checks.is_empty()).then(|| list_entry("checks", checks)));
        unwrap_maps(entries);
        Some(tree)
    }

    /// Rewrites a check. Returns `None` if Thane has no check of its type.
    fn check(&mut self, file: &File, mut tree: Tree) -> Option<Tree> {
        let Value::Map(entries) = &mut tree.value else {
            return Some(tree);
        };
        let at = tree.at;
        let place = file.place(tree.at);
        let name = format!(
            "check {}",
            text(entries, "id")
                .or(text(entries, "name"))
                .unwrap_or("without a name")
        );
        for key in ["alias_node", "os_service"] {
            if text(entries, key).is_some() {
                let consequence = format!(
                    "{place}: a check with {key} is not supported, so its service could appear \
                     healthy."
                );
                self.report.add(
                    &name,
                    place,
                    Outcome::Unsupported,
                    "Replace it with a script check.",
                );
                self.lose(key, &consequence, "Replace it with a script check.");
                return None;
            }
        }
        self.drop_token(file, &name, entries);
        let shell = text(entries, "shell").unwrap_or("/bin/sh").to_owned();
        let script =
            text(entries, "script").map(|script| [shell, "-c".to_owned(), script.to_owned()]);
        let container = text(entries, "docker_container_id").or(text(entries, "dockercontainerid"));
        let docker = container.map(|container| ["docker", "exec", container].map(str::to_owned));
        if script.is_some() || docker.is_some() {
            let words = docker.into_iter().chain(script).flatten();
            let mut args: Vec<_> = words
                .map(|word| Tree {
                    at,
                    value: Value::Text(word),
                })
                .collect();
            args.extend(remove(entries, "args").iter().flat_map(elements).cloned());
            for key in [
                "script",
                "docker_container_id",
                "dockercontainerid",
                "shell",
            ] {
                remove(entries, key);
            }
            entries.push(list_entry("args", args));
            self.report.add(
                &format!("{name}: command"),
                place,
                Outcome::Translated,
                "args in services.json",
            );
        }
        let runs_command = entries
            .iter()
            .any(|entry| entry.name.eq_ignore_ascii_case("args") && !is_off(&entry.tree));
        if runs_command
            && !ENABLE_SCRIPTS
                .iter()
                .any(|setting| self.source.is_on(setting))
        {
            self.report.warn(format!(
                "{}: Thane will run this check's command, although these files do not enable \
                 script checks.",
                file.place(at)
            ));
        }
        let args = entries
            .iter()
            .filter(|entry| entry.name.eq_ignore_ascii_case("args"));
        let words = args
            .flat_map(|entry| elements(&entry.tree))
            .filter_map(as_text)
            .flat_map(str::split_whitespace);
        if let Some(program) = words
            .filter_map(|word| word.rsplit('/').next())
            .find(|it| PRIVILEGED.contains(it))
        {
            self.report.warn(format!(
                "The packaged systemd service does not let checks use {program}. To allow it, see \
                 /usr/share/doc/thane/examples/handlers.conf."
            ));
        }
        unwrap_maps(entries);
        Some(tree)
    }

    fn drop_token(&mut self, file: &File, name: &str, entries: &mut Vec<Entry>) {
        if let Some(token) = remove(entries, "token").filter(|token| !is_off(token)) {
            let note = "Definitions in configuration files need no token.";
            self.report.add(
                &format!("{name}: token"),
                file.place(token.at),
                Outcome::NotNeeded,
                note,
            );
        }
    }
}

fn invalid(problems: &[Problem]) -> InvalidInput {
    InvalidInput(
        problems
            .iter()
            .map(Problem::to_string)
            .collect::<Vec<_>>()
            .join("\n"),
    )
}

/// Returns the elements of a list, or a single value as the only element.
fn elements(tree: &Tree) -> &[Tree] {
    match &tree.value {
        Value::Null => &[],
        Value::List(elements) => elements,
        _ => std::slice::from_ref(tree),
    }
}

fn list_entry(name: &str, elements: Vec<Tree>) -> Entry {
    let at = elements.first().map_or(0, |first| first.at);
    Entry {
        at,
        name: name.to_owned(),
        tree: Tree {
            at,
            value: Value::List(elements),
        },
    }
}

/// Returns the string under a key, unless it is empty.
fn text<'a>(entries: &'a [Entry], key: &str) -> Option<&'a str> {
    let entry = entries
        .iter()
        .rfind(|entry| entry.name.eq_ignore_ascii_case(key))?;
    as_text(&entry.tree).filter(|text| !text.is_empty())
}

/// Removes every entry with this key, and returns the last value.
fn remove(entries: &mut Vec<Entry>, key: &str) -> Option<Tree> {
    entries
        .extract_if(.., |entry| entry.name.eq_ignore_ascii_case(key))
        .last()
        .map(|entry| entry.tree)
}

/// Turns the maps that are written as lists of maps into plain maps.
fn unwrap_maps(entries: &mut [Entry]) {
    for entry in entries
        .iter_mut()
        .filter(|entry| MAPS.contains(&&*entry.name.to_ascii_lowercase()))
    {
        if let Some(inner) = block_entries(&entry.tree) {
            entry.tree.value = Value::Map(inner.into_iter().cloned().collect());
        }
    }
}

/// Whether a definition has a part that often holds a password.
fn has_credentials(tree: &Tree) -> bool {
    match &tree.value {
        Value::Map(entries) => entries.iter().any(|entry| {
            let is_sensitive = matches!(
                &*entry.name.to_ascii_lowercase(),
                "header" | "body" | "args"
            );
            is_sensitive || has_credentials(&entry.tree)
        }),
        Value::List(elements) => elements.iter().any(has_credentials),
        Value::Text(text) => text.contains("://") && text.contains(['@', '?']),
        _ => false,
    }
}

fn to_json(tree: &Tree) -> serde_json::Value {
    match &tree.value {
        Value::Null => serde_json::Value::Null,
        Value::Bool(is_on) => json!(is_on),
        Value::Float(number) if number.fract() == 0.0 => json!(*number as i64),
        Value::Float(number) => json!(number),
        Value::Integer(number) => json!(number),
        Value::Text(text) | Value::Date(text) => json!(text),
        Value::List(elements) => elements.iter().map(to_json).collect(),
        Value::Map(entries) => {
            let mut map = Map::new();
            for entry in entries {
                // A block may be repeated in HCL, but a key cannot be repeated in JSON.
                match (map.get_mut(&entry.name), to_json(&entry.tree)) {
                    (Some(serde_json::Value::Object(earlier)), serde_json::Value::Object(more)) => {
                        earlier.extend(more);
                    }
                    (_, value) => drop(map.insert(entry.name.clone(), value)),
                }
            }
            map.into()
        }
    }
}
