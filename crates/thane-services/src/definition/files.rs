//! Definition files in the formats that Consul's agent reads: JSON, HCL and TOML, with any number
//! of services and checks.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use thane::SortExt;
use thane_wire::text;

use super::check::{self, Owner};
use super::consul;
use super::decoder::{Decoder, Field, Source, field, shown};
use super::{CheckDefinition, ServiceDefinition, service};
use crate::Registry;
use crate::document::{self, Format, Tree, Value, folder, place};

/// A definition and its location.
#[derive(Debug, Clone, PartialEq)]
pub struct Located<T> {
    /// The definition.
    pub definition: T,
    /// The location, as `FILE:LINE:COLUMN`.
    pub place: String,
}

/// The contents of definition files, in the order of the files.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Definitions {
    /// Services with their checks. After [`Definitions::merged`], their IDs are unique.
    pub services: Vec<Located<ServiceDefinition>>,
    /// Checks that are defined outside a service. Each belongs to the node, or to the service that
    /// it names.
    pub checks: Vec<Located<CheckDefinition>>,
    /// Warnings about definitions that are valid, but may not be intended.
    pub notes: Vec<Problem>,
}

/// An error or warning in a definition file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// `FILE:LINE:COLUMN`, or only the file.
    pub place: String,
    /// The key, what is wrong with it, and what to do.
    pub text: String,
    /// Whether an agent rejects the file. If not, the agent only logs the problem.
    pub is_error: bool,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.place, self.text)
    }
}

/// The services and checks of a file, with their byte offsets.
#[derive(Debug, Default)]
struct Found {
    services: Vec<(usize, ServiceDefinition)>,
    checks: Vec<(usize, CheckDefinition)>,
}

impl Found {
    fn service(&mut self, from: &mut Decoder, tree: &Tree) {
        self.services
            .extend(service::read(from, tree).map(|service| (tree.at, service)));
    }

    fn check(&mut self, from: &mut Decoder, tree: &Tree) {
        self.checks
            .extend(check::read(from, tree, Owner::Named).map(|check| (tree.at, check)));
    }
}

/// The keys at the top of a definition file.
const TOP: &[Field<Found>] = &[
    field("service", "Service", |found, tree, from| {
        from.one(tree, |from, tree| found.service(from, tree));
    }),
    field("services", "Services", |found, tree, from| {
        from.several(tree, |from, tree| found.service(from, tree));
    }),
    field("check", "Check", |found, tree, from| {
        from.one(tree, |from, tree| found.check(from, tree));
    }),
    field("checks", "Checks", |found, tree, from| {
        from.several(tree, |from, tree| found.check(from, tree));
    }),
];

/// Whether a document defines services or checks. If not, a JSON or TOML file contains agent
/// settings. An HCL file never does.
pub fn has_definitions(tree: &Tree, format: Format) -> bool {
    let is_definition = |name| {
        TOP.iter()
            .any(|field| field.is_called(name, Source::File(format)))
    };
    match &tree.value {
        Value::Map(entries) => {
            format == Format::Hcl || entries.iter().any(|entry| is_definition(&entry.name))
        }
        _ => false,
    }
}

/// Reads the definition file with this name. `tree` is the result of parsing `text`.
///
/// # Errors
/// All problems, in file order.
pub fn read(
    shown_file: &str,
    text: &str,
    tree: &Tree,
    format: Format,
) -> Result<Definitions, Vec<Problem>> {
    let mut from = Decoder::new(Source::File(format));
    let mut found = Found::default();
    let mut skipped = Vec::new();
    let Value::Map(entries) = &tree.value else {
        return Ok(Definitions::default());
    };
    for entry in entries {
        if from.entry(&[TOP], entry, &mut found) {
            continue;
        }
        if format != Format::Toml
            && consul::SETTINGS
                .iter()
                .any(|name| name.eq_ignore_ascii_case(&entry.name))
        {
            skipped.push((entry.at, &*entry.name));
        } else {
            let problem = "a definition file can contain only service, services, check and checks; \
                           put Thane settings in a separate file";
            from.within(&entry.name, |decoder| decoder.fault(entry.at, problem));
        }
    }
    if let [(first, _), ..] = skipped[..] {
        let names: Vec<_> = skipped.iter().map(|(_, name)| shown(name)).collect();
        from.note(
            first,
            format!("ignoring Consul agent settings: {}", names.join(", ")),
        );
    }
    let mut places = Places {
        file: shown_file,
        text,
        at: 0,
        line: 1,
        column: 1,
    };
    let mut problem = |at, text, is_error| Problem {
        place: places.place(at),
        text,
        is_error,
    };
    if !from.faults.is_empty() {
        from.faults.sort_indirect_by_key(|fault| fault.at);
        return Err(from
            .faults
            .into_iter()
            .map(|fault| problem(fault.at, fault.text, true))
            .collect());
    }
    let notes = from
        .notes
        .into_iter()
        .map(|(at, note)| problem(at, note, false))
        .collect();
    let services = found.services.into_iter();
    let services = services
        .map(|(at, definition)| Located {
            definition,
            place: places.place(at),
        })
        .collect();
    let checks = found.checks.into_iter();
    let checks = checks
        .map(|(at, definition)| Located {
            definition,
            place: places.place(at),
        })
        .collect();
    Ok(Definitions {
        services,
        checks,
        notes,
    })
}

/// Converts byte offsets to positions. Ascending offsets take a single pass, which matters because
/// a file may have thousands of services.
struct Places<'a> {
    file: &'a str,
    text: &'a str,
    at: usize,
    line: usize,
    column: usize,
}

impl Places<'_> {
    fn place(&mut self, at: usize) -> String {
        if at < self.at {
            self.at = 0;
            self.line = 1;
            self.column = 1;
        }
        let passed = self.text.get(self.at..at).unwrap_or_default();
        self.line += passed.matches('\n').count();
        self.column = match passed.rfind('\n') {
            Some(newline) => passed[newline + 1..].chars().count() + 1,
            None => self.column + passed.chars().count(),
        };
        self.at = at;
        format!("{}:{}:{}", self.file, self.line, self.column)
    }
}

impl Definitions {
    /// Merges the definitions of several files. If two services have the same ID, the last wins, as
    /// in Consul.
    pub fn merged(files: impl IntoIterator<Item = Self>) -> Self {
        let mut all = Self::default();
        for file in files {
            all.services.extend(file.services);
            all.checks.extend(file.checks);
            all.notes.extend(file.notes);
        }
        let mut last = BTreeMap::new();
        for (number, service) in all.services.iter().enumerate() {
            let id = &service.definition.service.id;
            if let Some(before) = last.insert(id.clone(), number) {
                let before = &all.services[before].place;
                let text = format!(
                    "the service {} is defined again here, which overrides the definition at \
                     {before}",
                    shown(id)
                );
                all.notes.push(Problem {
                    place: service.place.clone(),
                    text,
                    is_error: false,
                });
            }
        }
        let mut number = 0;
        all.services.retain(|service| {
            number += 1;
            last.get(&service.definition.service.id) == Some(&(number - 1))
        });
        all.note_same_checks();
        all
    }

    /// Check IDs must be unique on an agent, even across different services.
    fn note_same_checks(&mut self) {
        let of_services = self.services.iter().flat_map(|service| {
            service
                .definition
                .checks
                .iter()
                .filter_map(|check| Some((check.id.as_ref()?, &service.place)))
        });
        let named = self.checks.iter();
        let named = named.map(|Located { definition, place }| {
            (definition.id.as_ref().unwrap_or(&definition.name), place)
        });
        let mut places = BTreeMap::new();
        let mut notes = Vec::new();
        for (id, place) in of_services.chain(named) {
            if let Some(before) = places.insert(id, place) {
                let text = format!(
                    "the check {} has the same ID as the check at {before}: give it a unique ID",
                    shown(id)
                );
                notes.push(Problem {
                    place: place.clone(),
                    text,
                    is_error: false,
                });
            }
        }
        self.notes.extend(notes);
    }
}

/// Finds the problems in a definition file, or in all definition files of a directory.
///
/// In a directory, files without definitions are skipped, because they may contain agent settings.
pub fn validate(path: &Path) -> Vec<Problem> {
    let shown_path = path.display().to_string();
    let problem = |text: String, is_error| {
        vec![Problem {
            place: shown_path.clone(),
            text,
            is_error,
        }]
    };
    if !path.is_dir() {
        return match examine(path) {
            Ok(Some(specs)) => problems_of(vec![specs]),
            Ok(None) => problem("no services or checks are defined here".to_owned(), false),
            Err(problems) => problems,
        };
    }
    let files = match folder::documents(path) {
        Ok(files) if files.is_empty() => {
            return problem(
                "the directory has no *.json, *.hcl or *.toml files".to_owned(),
                false,
            );
        }
        Ok(files) => files,
        Err(error) => return problem(format!("the directory cannot be read: {error}"), true),
    };
    let mut problems = Vec::new();
    let mut found = Vec::new();
    for file in files {
        match examine(&file) {
            Ok(definitions) => found.extend(definitions),
            Err(wrong) => problems.extend(wrong),
        }
    }
    // A file that could not be read may define the service that a check in another file refers to.
    let has_unreadable = !problems.is_empty();
    problems.extend(
        problems_of(found)
            .into_iter()
            .filter(|problem| !(has_unreadable && problem.is_error)),
    );
    problems
}

/// Returns the warnings for these files, and the errors that would make a registry reject them.
fn problems_of(files: Vec<Definitions>) -> Vec<Problem> {
    let mut specs = Definitions::merged(files);
    let mut problems = std::mem::take(&mut specs.notes);
    problems.extend(Registry::validate(specs));
    problems
}

/// Reads a file's definitions, or returns `None` if it has none.
fn examine(file: &Path) -> Result<Option<Definitions>, Vec<Problem>> {
    let shown_file = file.display().to_string();
    match folder::contents(file, folder::FILE_BYTES_MAX) {
        Ok(bytes) => read_contents(&shown_file, &bytes),
        Err(error) => {
            let text = format!("the file cannot be read: {error}");
            Err(vec![Problem {
                place: shown_file,
                text,
                is_error: true,
            }])
        }
    }
}

/// Reads the definitions in a file's contents, or returns `None` if there are none. The file name
/// determines the format.
///
/// # Errors
/// All problems, in file order.
pub fn read_contents(shown_file: &str, bytes: &[u8]) -> Result<Option<Definitions>, Vec<Problem>> {
    let problem = |place: String, text: String| {
        vec![Problem {
            place,
            text,
            is_error: true,
        }]
    };
    let whole = |text: String| problem(shown_file.to_owned(), text);
    let format = Format::of(Path::new(shown_file)).ok_or_else(|| {
        whole("the name of a definition file must end in .json, .hcl or .toml".to_owned())
    })?;
    let text = &*text::decode(bytes).map_err(|error| whole(error.to_string()))?;
    let tree = document::parse(text, format).map_err(|error| {
        let remedy = error.remedy.map_or_default(|remedy| format!(": {remedy}"));
        problem(
            error
                .at
                .map_or(shown_file.to_owned(), |at| place(shown_file, text, at)),
            format!("{error}{remedy}"),
        )
    })?;
    if has_definitions(&tree, format) {
        return read(shown_file, text, &tree, format).map(Some);
    }
    // No agent setting has this name.
    let Value::Map(entries) = &tree.value else {
        return Ok(None);
    };
    match entries
        .iter()
        .find(|entry| entry.name.eq_ignore_ascii_case("name"))
    {
        Some(name) => {
            let text_of = "name: a service must be nested under its own key: write { \"service\": \
                           { \"name\": ... } }";
            Err(problem(
                place(shown_file, text, name.at),
                text_of.to_owned(),
            ))
        }
        None => Ok(None),
    }
}
