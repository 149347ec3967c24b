//! Checks that a crate's modules have no import cycles, and that the node does not import the
//! layers built on it.

use super::Source;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

/// The source directories of the crates that are checked.
const LAYERED: &[&str] = &[
    "crates/thane-api/src",
    "crates/thane-core/src",
    "crates/thane-daemon/src",
    "crates/thane-term/src",
    "crates/thane-tools/src",
    "crates/thane-node/src",
];

/// Imports that are forbidden even if they would not create a cycle.
const STRANGERS: [(&str, &str, &[&str]); 3] = [
    (
        "crates/thane-core/src",
        "node",
        &[
            "topics",
            "kv",
            "services",
            "cells",
            "calls",
            "replication",
            "failures",
            "consistent",
        ],
    ),
    (
        "crates/thane-core/src",
        "context",
        &[
            "topics",
            "kv",
            "services",
            "cells",
            "calls",
            "replication",
            "failures",
            "consistent",
        ],
    ),
    (
        "crates/thane-core/src",
        "replication",
        &["topics", "kv", "services", "cells", "calls"],
    ),
];

/// The top-level modules that each top-level module refers to.
type Imports = BTreeMap<String, BTreeSet<String>>;

pub(super) fn check(sources: &[Source]) -> Vec<String> {
    let mut complaints = Vec::new();
    for &folder in LAYERED {
        let imports = imports(folder, sources);
        complaints.extend(circles(folder, &imports));
        for (_, module, strangers) in STRANGERS.iter().filter(|(place, ..)| *place == folder) {
            let named = imports.get(*module).into_iter().flatten();
            complaints.extend(named.filter(|name| strangers.contains(&name.as_str())).map(|name| {
                format!("{folder}: `{module}` imports `{name}`, which is not allowed; pass what it \
                         needs as an argument")
            }));
        }
    }
    complaints
}

fn imports(folder: &str, sources: &[Source]) -> Imports {
    let root = sources
        .iter()
        .find(|source| source.path == Path::new(folder).join("lib.rs"));
    let homes = root.map_or_default(|root| re_exports(&root.text));
    let mut imports: Imports = Imports::new();
    for source in sources {
        let Ok(path) = source.path.strip_prefix(folder) else {
            continue;
        };
        let Some(module) = module_of(path) else {
            continue;
        };
        let named = named(&source.text)
            .into_iter()
            .map(|name| homes.get(&name).cloned().unwrap_or(name));
        let named: BTreeSet<String> = named.filter(|name| *name != module).collect();
        imports.entry(module).or_default().extend(named);
    }
    imports
}

/// The module of each type that the crate root re-exports, so that `crate::Node` counts as an
/// import of `node`.
fn re_exports(root: &str) -> BTreeMap<String, String> {
    let mut homes = BTreeMap::new();
    for statement in root
        .split("\npub use ")
        .skip(1)
        .filter_map(|rest| rest.split(';').next())
    {
        let mut words = statement.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
        let Some(module) = words.find(|word| !["", "crate", "self", "layers"].contains(word))
        else {
            continue;
        };
        let types = words.filter(|word| word.starts_with(char::is_uppercase));
        homes.extend(types.map(|name| (name.to_owned(), module.to_owned())));
    }
    homes
}

/// The top-level module that a file belongs to, or `None` for the crate root and for tests. Each of
/// the core's built-in layers counts as a top-level module. `migrate` does not, because each of its
/// files extends the module that calls it.
fn module_of(path: &Path) -> Option<String> {
    let path = path.strip_prefix("layers").unwrap_or(path);
    let first: &Path = Path::new(path.components().next()?.as_os_str());
    let module: String = first.with_extension("").to_string_lossy().into_owned();
    let is_root: bool = path == Path::new("lib.rs") || path == Path::new("main.rs");
    (!is_root && module != "migrate" && !path.ends_with("tests.rs")).then_some(module)
}

/// The modules that follow `crate::`, ignoring comments and the test module at the end of the file.
fn named(text: &str) -> BTreeSet<String> {
    let code: &str = text
        .split("#[cfg(test)]\nmod tests")
        .next()
        .unwrap_or_default();
    let code: String = code
        .lines()
        .filter(|line| !line.trim_start().starts_with("//"))
        .collect();
    let code = code.replace("crate::layers::", "crate::");
    let mut found: BTreeSet<String> = BTreeSet::new();
    for (at, path) in code.match_indices("crate::") {
        let rest: &str = &code[at + path.len()..];
        match rest.strip_prefix('{') {
            Some(list) => found.extend(first_words(list)),
            None => found.extend(first_word(rest)),
        }
    }
    found
}

/// The first word of each item in a `use` list, up to the list's closing brace.
fn first_words(list: &str) -> Vec<String> {
    let mut depth: usize = 0;
    let mut words: Vec<String> = Vec::new();
    let mut start: usize = 0;
    for (at, letter) in list.char_indices() {
        match letter {
            '{' => depth += 1,
            '}' if depth > 0 => depth -= 1,
            ',' | '}' if depth == 0 => {
                words.extend(first_word(list[start..at].trim_start()));
                start = at + 1;
                if letter == '}' {
                    break;
                }
            }
            _ => {}
        }
    }
    words
}

fn first_word(text: &str) -> Option<String> {
    let word: &str = text
        .split(|letter: char| !letter.is_alphanumeric() && letter != '_')
        .next()?;
    (!word.is_empty()).then(|| word.to_owned())
}

/// A complaint for each import that is part of a cycle.
fn circles(folder: &str, imports: &Imports) -> Vec<String> {
    let mut complaints: Vec<String> = Vec::new();
    for (module, named) in imports {
        for other in named.iter().filter(|other| reaches(imports, other, module)) {
            complaints.push(format!(
                "{folder}: `{module}` imports `{other}`, which depends on `{module}`; move the \
                 shared code to a lower module"
            ));
        }
    }
    complaints
}

fn reaches(imports: &Imports, from: &str, to: &str) -> bool {
    let mut seen: BTreeSet<&str> = BTreeSet::new();
    let mut ahead: Vec<&str> = vec![from];
    while let Some(module) = ahead.pop() {
        if module == to {
            return true;
        }
        if seen.insert(module) {
            ahead.extend(
                imports
                    .get(module)
                    .into_iter()
                    .flatten()
                    .map(String::as_str),
            );
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(path: &str, text: &str) -> Source {
        Source {
            path: Path::new(LAYERED[0]).join(path),
            text: text.to_owned(),
        }
    }

    #[test]
    fn an_import_that_leads_back_is_found_through_others() {
        let below: Source = source(
            "log.rs",
            "//! See crate::agent.\nfn log() {}\n#[cfg(test)]\nmod tests { use crate::agent; }\n",
        );
        let mut sources: Vec<Source> = vec![
            source("lib.rs", "use crate::agent;"),
            source(
                "agent/start.rs",
                "use crate::{\n    log::{self, Level},\n    rpc,\n};\n",
            ),
            source("rpc.rs", "fn f() { crate::log::log(); }"),
            below,
        ];
        assert_eq!(check(&sources), Vec::<String>::new());
        sources.push(source("log/sink.rs", "use crate::rpc::Sink;"));
        let found: Vec<String> = check(&sources);
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(
            found[0].contains("`log` imports `rpc`") && found[1].contains("`rpc` imports `log`"),
            "{found:?}"
        );
    }

    #[test]
    fn a_cycle_through_the_crate_root_is_found() {
        let found = check(&[
            source("lib.rs", "mod node;\npub use node::{Node, Stopped};\n"),
            source("node.rs", "use crate::driver::Command;"),
            source("driver.rs", "use crate::Node;"),
        ]);
        assert!(
            found.len() == 2 && found[0].contains("`driver` imports `node`"),
            "{found:?}"
        );
    }

    #[test]
    fn the_node_must_not_import_its_layers() {
        let source = |path: &str, text: &str| Source {
            path: path.into(),
            text: text.to_owned(),
        };
        let above = source(
            "crates/thane-core/src/layers/topics.rs",
            "use crate::node::Node;",
        );
        let node = |text| source("crates/thane-core/src/node/layers.rs", text);
        assert_eq!(check(&[above, node("use crate::layer::Layer;")]), [""; 0]);
        let found = check(&[node("use crate::layers::{kv::Kv, stop};")]);
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].contains("`node` imports `kv`"), "{found:?}");
    }
}
