//! Definition files that were recorded with Consul 1.7.3, and how Thane interprets them.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use serde_json::{Value, json};
use tempfile::{TempDir, tempdir};
use thane::services::Health;
use thane_services::definition::files::{self, Definitions, Problem, validate};
use thane_services::definition::{Located, ServiceDefinition};
use thane_services::document::{self, Format};

/// A temporary directory that is removed on drop.
struct Folder(TempDir);

impl Folder {
    fn new<'a>(files: impl IntoIterator<Item = (&'a str, &'a [u8])>) -> Self {
        let directory = tempdir().unwrap();
        for (name, text) in files {
            fs::write(directory.path().join(name), text).unwrap();
        }
        Self(directory)
    }

    /// Returns the problems found in the directory, with paths reduced to file names.
    fn problems(&self) -> Vec<String> {
        let folder = format!("{}/", self.0.path().display());
        let shown = validate(self.0.path())
            .into_iter()
            .map(|problem| problem.to_string().replace(&folder, ""));
        shown.collect()
    }
}

fn read(name: &str, text: &str) -> Result<Definitions, Vec<Problem>> {
    let format = Format::of(Path::new(name)).unwrap();
    let tree = document::parse(text, format).unwrap_or_else(|error| panic!("{name}: {error}"));
    assert!(files::has_definitions(&tree, format), "{name}");
    files::read(name, text, &tree, format)
}

/// Returns a service in the format of `agent/services`.
fn answer(service: &Located<ServiceDefinition>) -> Value {
    let service = &service.definition.service;
    let addresses = service.tagged_addresses.iter();
    let addresses: BTreeMap<_, _> = addresses
        .map(|(name, tagged)| {
            (
                name,
                json!({"Address": tagged.address, "Port": tagged.port}),
            )
        })
        .collect();
    let mut answer = json!({
        "ID": service.id, "Service": service.name, "Tags": service.tags, "Meta": service.meta, "Port": service.port,
        "Address": service.address, "EnableTagOverride": service.enable_tag_override,
        "Weights": {"Passing": service.weights.passing, "Warning": service.weights.warning},
    });
    if !addresses.is_empty() {
        answer["TaggedAddresses"] = json!(addresses);
    }
    answer
}

/// Returns the recorded files, with a fixed address in place of the recording machine's.
fn recorded() -> Value {
    let text = include_str!("vectors/definitions.json");
    let text = text
        .replace("$backend_ip", "127.0.0.1")
        .replace("$backend", "127.0.0.1:1");
    serde_json::from_str(&text).unwrap()
}

#[test]
fn every_definition_form_is_interpreted_as_in_consul() {
    let recorded = recorded();
    let files = recorded["files"].as_object().unwrap();
    let all = Definitions::merged(
        files
            .iter()
            .map(|(name, text)| read(name, text.as_str().unwrap()).unwrap()),
    );
    let services: BTreeMap<_, _> = all
        .services
        .iter()
        .map(|located| (&*located.definition.service.id, answer(located)))
        .collect();
    assert_eq!(json!(services), recorded["services"]);

    let mut checks = BTreeMap::new();
    for located in &all.services {
        let ServiceDefinition {
            service,
            checks: own,
        } = &located.definition;
        for (number, check) in own.iter().enumerate() {
            let id = match &check.id {
                Some(id) => id.clone(),
                None if own.len() == 1 => format!("service:{}", service.id),
                None => format!("service:{}:{}", service.id, number + 1),
            };
            checks.insert(id, (check.notes.clone(), service.id.clone()));
        }
    }
    for Located {
        definition: check, ..
    } in &all.checks
    {
        let id = check.id.clone().unwrap_or_else(|| check.name.clone());
        checks.insert(
            id,
            (
                check.notes.clone(),
                check.service_id.clone().unwrap_or_default(),
            ),
        );
    }
    let recorded = recorded["checks"].as_object().unwrap().iter();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let recorded: BTreeMap<_, _> = recorded
        .map(|(id, check)| {
            (
                id.clone(),
                (text(&check["Notes"]), text(&check["ServiceID"])),
            )
        })
        .collect();
    assert_eq!(checks, recorded);

    let notes: Vec<_> = all.notes.iter().map(ToString::to_string).collect();
    assert_eq!(
        notes,
        [
            "09-agent-too.hcl:2:1: ignoring Consul agent settings: log_level, ports",
            "10-mesh.hcl:4:11: connect and proxy are ignored: Thane has no service mesh",
        ]
    );
    let backup = all
        .services
        .iter()
        .find(|located| located.definition.service.id == "backup")
        .unwrap();
    assert_eq!(
        (backup.definition.checks[0].initial, &*backup.place),
        (Health::Passing, "11-ttl.json:1:13")
    );
}

/// Files that `consul validate` accepts, but that Consul's agent rejects at startup or that Thane
/// reads as its own settings.
const STRICTER: [&str; 3] = [
    "",
    r#"{"service": {"port": 1}}"#,
    r#"{"service": {"name": "w", "check": {"http": "http://x/"}}}"#,
];

#[test]
fn wrong_files_are_refused_with_their_place_as_by_consul() {
    let recorded: Value = serde_json::from_str(include_str!("vectors/refused.json")).unwrap();
    for case in recorded["files"].as_array().unwrap() {
        let file = case["file"].as_str().unwrap();
        let text = case["text"].as_str().unwrap();
        let folder = Folder::new([(file, text.as_bytes())]);
        let errors: Vec<_> = validate(folder.0.path())
            .into_iter()
            .filter(|problem| problem.is_error)
            .collect();
        // Consul crashes if one file has several services.
        let has_crashed = case["says"]
            .as_str()
            .is_some_and(|says| says.starts_with("panic"));
        // Later versions of Consul support this key.
        let is_newer = text.contains("h2ping");
        let is_accepted = (case["ok"] == true || has_crashed || is_newer)
            && !(file == "a.json" && STRICTER.contains(&text));
        assert_eq!(errors.is_empty(), is_accepted, "{file}: {text}: {errors:?}");
        assert!(
            errors.iter().all(|error| error.place.contains(file)),
            "{errors:?}"
        );
    }
}

#[test]
fn a_problem_names_line_key_and_remedy() {
    for (file, text, expected) in [
        (
            "a.json",
            "{\"service\": {\"name\": \"w\",\n\"prot\": 1}}",
            "a.json:2:1: service.prot: unknown key; did you mean port?",
        ),
        (
            "a.json",
            r#"{"service": {"name": "w", "enableTagOverride": true}}"#,
            "a.json:1:27: service.enableTagOverride: unknown key; did you mean \
             enable_tag_override?",
        ),
        (
            "a.hcl",
            "service {\n  name = \"w\"\n  check {\n    script = \"/bin/true\"\n    interval = \
             \"10s\"\n  }\n}",
            "a.hcl:4:14: service.check.script: this key has been replaced by args: write args = \
             [\"PROGRAM\", \"ARGUMENT\"]",
        ),
        (
            "a.hcl",
            "service \"w\" { port = 1 }",
            "a.hcl:1:9: service.w: this block cannot have a label; to name it, put name = \"w\" \
             inside it",
        ),
        (
            "a.toml",
            "[[services]]\nname = \"w\"\nport = \"80\"",
            "a.toml:3:8: services[0].port: expected an integer without quotes, found a string",
        ),
        (
            "a.toml",
            "[services]\nname = \"w\"",
            "a.toml:1:1: services: expected a list such as [{ ... }], found a map",
        ),
        (
            "a.json",
            r#"{"service": {"name": "w"}, "bind": "1.2.3.4"}"#,
            "a.json:1:28: bind: a definition file can contain only service, services, check and \
             checks; put Thane settings in a separate file",
        ),
        (
            "a.json",
            "{\"name\": \"w\"}",
            "a.json:1:2: name: a service must be nested under its own key: write { \"service\": { \
             \"name\": ... } }",
        ),
        (
            "a.hcl",
            "service {\n  name = w\n}",
            "a.hcl:2:10: strings must be in double quotes: \"w\"",
        ),
        (
            "a.json",
            r#"{"check": {"name": "c", "ttl": "1h"}, "service": {"name": "w", "check": {"id": "c", "ttl": "1h"}}}"#,
            "a.json:1:11: the check c has the same ID as the check at a.json:1:50: give it a \
             unique ID",
        ),
        (
            "a.json",
            r#"{"services": [{"name": "w"}, {"name": "w", "port": 1}]}"#,
            "a.json:1:30: the service w is defined again here, which overrides the definition at \
             a.json:1:15",
        ),
    ] {
        let folder = Folder::new([(file, text.as_bytes())]);
        assert_eq!(folder.problems().join("\n"), expected, "{text}");
    }
}

#[test]
fn agent_settings_are_allowed_alongside_definitions() {
    let files = [
        ("agent.json", r#"{"node_name": "a"}"#),
        ("web.hcl", "service { name = \"web\" }"),
        ("notes.txt", "x"),
    ];
    let folder = Folder::new(files.map(|(name, text)| (name, text.as_bytes())));
    assert_eq!(folder.problems(), [""; 0]);
    assert!(!validate(&folder.0.path().join("agent.json"))[0].is_error);
    assert!(validate(&folder.0.path().join("notes.txt"))[0].is_error);
    assert!(validate(&folder.0.path().join("missing.json"))[0].is_error);
}

/// The forms in which editors and shells save files: Windows line endings, tabs, a byte order mark,
/// UTF-16, and no final newline.
fn saved(text: &str) -> [(&'static str, Vec<u8>); 6] {
    let windows = text.replace('\n', "\r\n");
    let marked = format!("\u{feff}{windows}");
    let tabs: String = text
        .split_inclusive('\n')
        .map(|line| line.replacen("  ", "\t", 4))
        .collect();
    [
        ("CRLF", windows.clone().into_bytes()),
        ("tabs", tabs.into_bytes()),
        ("a mark", marked.clone().into_bytes()),
        (
            "UTF-16",
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        ),
        (
            "big-endian UTF-16",
            marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        ),
        ("no final newline", text.trim_end().into()),
    ]
}

#[test]
fn files_mean_the_same_however_they_are_saved() {
    let recorded = recorded();
    let long = (
        "long.hcl",
        json!("service {\n  name = \"é\"\n  meta {\n    why = <<EOF\nfirst\nsecond\nEOF\n  }\n}\n"),
    );
    let files = recorded["files"]
        .as_object()
        .unwrap()
        .iter()
        .map(|(name, text)| (&**name, text.clone()));
    for (name, text) in files.chain([long]) {
        let text = text.as_str().unwrap();
        let definitions = |text: &str| {
            let Definitions {
                services, checks, ..
            } = read(name, text).unwrap();
            let services: Vec<_> = services.into_iter().map(|it| it.definition).collect();
            (
                services,
                checks
                    .into_iter()
                    .map(|it| it.definition)
                    .collect::<Vec<_>>(),
            )
        };
        let expected = definitions(text);
        assert!(expected.0.len() + expected.1.len() > 0);
        for (way, bytes) in saved(text) {
            let found = definitions(&thane_wire::text::decode(&bytes).unwrap());
            assert_eq!(found, expected, "{name} with {way}");
        }
    }
    let folder = Folder::new([("a.hcl", &b"service {\n  name = \"K\xfcche\"\n}"[..])]);
    let problems = folder.problems();
    assert!(
        problems[0].contains("line 2, column 12") && problems[0].contains("UTF-8"),
        "{problems:?}"
    );
}

/// Formats a value with this separator between keys and values. With `=`, the result is valid in
/// both TOML and HCL.
fn written(value: &Value, assign: &str) -> String {
    match value {
        Value::Array(elements) => {
            let elements: Vec<_> = elements
                .iter()
                .map(|element| written(element, assign))
                .collect();
            format!("[{}]", elements.join(", "))
        }
        Value::Object(entries) => {
            let entries = entries
                .iter()
                .map(|(key, value)| format!("{} {assign} {}", json!(key), written(value, assign)));
            format!("{{ {} }}", entries.collect::<Vec<_>>().join(", "))
        }
        other => other.to_string(),
    }
}

/// Formats the entries of a map as HCL lines and blocks.
fn blocks(value: &Value) -> String {
    let lines = value
        .as_object()
        .unwrap()
        .iter()
        .map(|(key, value)| match value {
            Value::Object(_) => format!("{key} {{\n{}}}\n", blocks(value)),
            Value::Array(elements)
                if !elements.is_empty() && elements.iter().all(Value::is_object) =>
            {
                let elements: Vec<_> = elements
                    .iter()
                    .map(|element| format!("{key} {{\n{}}}\n", blocks(element)))
                    .collect();
                elements.concat()
            }
            other => format!("{key} = {}\n", written(other, "=")),
        });
    lines.collect()
}

fn a_check() -> impl Strategy<Value = Value> {
    let kind = prop_oneof![
        "[1-9]{1,3}(ms|s|m|h)".prop_map(|ttl| json!({"ttl": ttl})),
        ("[a-z]{1,9}", "[1-9]{1,2}(s|m)")
            .prop_map(|(host, interval)| json!({"tcp": format!("{host}:1"), "interval": interval})),
        vec("[a-z \"\\\\/\n]{1,6}", 1..4).prop_map(|args| json!({"args": args, "interval": "5s"})),
        btree_map("[A-Z][a-z-]{1,5}", vec("[a-zäß]{0,5}", 0..3), 0..3)
            .prop_map(|header| json!({"http": "http://a/", "header": header, "interval": "1m30s"})),
    ];
    (kind, "[a-z]{1,9}", any::<u16>()).prop_map(|(mut check, name, count)| {
        check["name"] = json!(name);
        check["failures_before_critical"] = json!(count);
        check
    })
}

fn a_service() -> impl Strategy<Value = Value> {
    let tags = vec("[a-zA-Z0-9.=ü\"\\\\ \t-]{0,8}", 0..4);
    let meta = btree_map("[a-z_]{1,8}", "[ -#%-~é]{0,12}", 0..4);
    ("[a-z]{1,6}", any::<u16>(), tags, meta, any::<bool>(), vec(a_check(), 0..4)).prop_map(
        |(name, port, tags, meta, changes, checks)| {
            json!({"name": name, "port": port, "tags": tags, "meta": meta, "enable_tag_override": changes, "checks": checks})
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn all_formats_are_equivalent(services in vec(a_service(), 1..4)) {
        let document = json!({"services": services});
        let equals = format!("services = {}", written(&document["services"], "="));
        let read = |name: &str, text: &str| {
            let found = read(name, text).unwrap_or_else(|problems| panic!("{name}: {problems:?}\n{text}"));
            found.services.into_iter().map(|it| it.definition).collect::<Vec<_>>()
        };
        let expected = read("a.json", &document.to_string());
        prop_assert_eq!(expected.len(), services.len());
        prop_assert_eq!(&read("a.toml", &equals), &expected);
        prop_assert_eq!(&read("a.hcl", &equals), &expected);
        prop_assert_eq!(&read("a.hcl", &document.to_string()), &expected);
        prop_assert_eq!(&read("a.hcl", &blocks(&document)), &expected);
    }
}
