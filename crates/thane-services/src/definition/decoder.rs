//! Decodes a document tree into a struct, with one table of keys for both files and requests.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{duration, validate_address, validate_tagged_address};
use crate::document::{Entry, Format, Tree, Value, nearest};

/// Maximum number of faults reported for one document.
const FAULTS_MAX: usize = 50;

/// Maximum number of characters of a name or value to show in a message.
const SHOWN_CHARS_MAX: usize = 60;

/// The largest integer that a JSON number represents exactly.
const WHOLE_MAX: f64 = 9_007_199_254_740_992.0;

/// The origin of a definition, which determines how keys and durations are spelled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    /// A file. Keys have underscores, and a duration is a string.
    File(Format),
    /// The body of a request. Keys are in Pascal case, and a duration may be a number, in
    /// nanoseconds.
    Request,
}

/// Whether requests also accept a key's file spelling, and whether files also accept its request
/// spelling.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Spelling {
    /// Neither.
    Own,
    /// Requests may have underscores.
    RequestsToo,
    /// Files may also use Pascal case.
    Any,
}

/// A key, and how to decode its value.
pub(super) struct Field<T> {
    in_files: &'static str,
    in_requests: &'static str,
    spelling: Spelling,
    read: fn(&mut T, &Tree, &mut Decoder),
}

/// Defines a key with its spellings for files and for requests.
pub(super) const fn field<T>(
    in_files: &'static str,
    in_requests: &'static str,
    read: fn(&mut T, &Tree, &mut Decoder),
) -> Field<T> {
    Field {
        in_files,
        in_requests,
        spelling: Spelling::Own,
        read,
    }
}

/// The reader of a key whose value one method of the [`Decoder`] stores in one field, as in
/// `stores!(text => check.name)`.
macro_rules! stores {
    ($method:ident $(($element:ident))? => $($field:ident).+) => {
        |into, tree, from| from.$method(tree, &mut into.$($field).+ $(, Decoder::$element)?)
    };
}
pub(super) use stores;

/// Defines a key that is accepted and ignored.
pub(super) const fn ignored<T>(in_files: &'static str, in_requests: &'static str) -> Field<T> {
    field(in_files, in_requests, |_, _, _| {})
}

/// Lets requests also spell the key with underscores.
pub(super) const fn underscored<T>(mut field: Field<T>) -> Field<T> {
    field.spelling = Spelling::RequestsToo;
    field
}

/// Lets files and requests use either spelling of the key.
pub(super) const fn either<T>(mut field: Field<T>) -> Field<T> {
    field.spelling = Spelling::Any;
    field
}

impl<T> Field<T> {
    /// Whether `name` is a spelling of this key in this source.
    pub(super) fn is_called(&self, name: &str, source: Source) -> bool {
        let (own, other, takes_other) = match source {
            Source::File(_) => (
                self.in_files,
                self.in_requests,
                self.spelling == Spelling::Any,
            ),
            Source::Request => (
                self.in_requests,
                self.in_files,
                self.spelling != Spelling::Own,
            ),
        };
        own.eq_ignore_ascii_case(name) || (takes_other && other.eq_ignore_ascii_case(name))
    }
}

/// An error in a document.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Fault {
    /// The byte offset of the error.
    pub(super) at: usize,
    /// The key, such as `service.checks[1].ttl`, and what is wrong.
    pub(super) text: String,
    /// Whether the value is valid, but not allowed from this source.
    pub(super) is_forbidden: bool,
}

/// Decodes the values of a tree, and collects the errors.
#[derive(Debug)]
pub(super) struct Decoder {
    pub(super) source: Source,
    /// The path to the current value.
    path: String,
    pub(super) faults: Vec<Fault>,
    /// Warnings about values that are valid, but may not be intended.
    pub(super) notes: Vec<(usize, String)>,
}

impl Decoder {
    pub(super) fn new(source: Source) -> Self {
        Self {
            source,
            path: String::new(),
            faults: Vec::new(),
            notes: Vec::new(),
        }
    }

    /// Records an error in the current value.
    pub(super) fn fault(&mut self, at: usize, problem: impl AsRef<str>) {
        self.add(at, problem.as_ref(), false);
    }

    /// Records an error for a value that is allowed only from a different source.
    pub(super) fn forbidden(&mut self, at: usize, problem: impl AsRef<str>) {
        self.add(at, problem.as_ref(), true);
    }

    fn add(&mut self, at: usize, problem: &str, is_forbidden: bool) {
        if self.faults.len() < FAULTS_MAX {
            let text = if self.path.is_empty() {
                problem.to_owned()
            } else {
                format!("{}: {problem}", self.path)
            };
            self.faults.push(Fault {
                at,
                text,
                is_forbidden,
            });
        }
    }

    /// Adds a warning, at most once per document.
    pub(super) fn note(&mut self, at: usize, note: impl Into<String>) {
        let note = note.into();
        if self.notes.len() < FAULTS_MAX && self.notes.iter().all(|(_, other)| *other != note) {
            self.notes.push((at, note));
        }
    }

    /// Decodes a value nested under this key.
    pub(super) fn within<R>(&mut self, key: &str, read: impl FnOnce(&mut Self) -> R) -> R {
        let length = self.path.len();
        if !self.path.is_empty() && !key.starts_with('[') {
            self.path.push('.');
        }
        self.path.push_str(&shown(key));
        let value = read(self);
        self.path.truncate(length);
        value
    }

    /// Reads a map whose keys are in these tables. `null` means that a key is missing.
    pub(super) fn fields<T>(&mut self, tables: &[&[Field<T>]], tree: &Tree, into: &mut T) {
        let Value::Map(entries) = &tree.value else {
            self.wrong(tree, "a map of keys and values");
            return;
        };
        for entry in entries {
            if !self.entry(tables, entry, into) {
                let source = self.source;
                let names = tables.iter().copied().flatten().map(|field| match source {
                    Source::File(_) => field.in_files,
                    Source::Request => field.in_requests,
                });
                self.unknown(entry, names);
            }
        }
    }

    /// Reads an entry if its key is in these tables, and returns whether it is.
    pub(super) fn entry<T>(&mut self, tables: &[&[Field<T>]], entry: &Entry, into: &mut T) -> bool {
        let mut fields = tables.iter().copied().flatten();
        let field = fields.find(|field| field.is_called(&entry.name, self.source));
        if let Some(field) = field.filter(|_| entry.tree.value != Value::Null) {
            self.within(&entry.name, |decoder| {
                (field.read)(into, &entry.tree, decoder);
            });
        }
        field.is_some()
    }

    /// Reports an unknown key, and suggests the closest of these names.
    fn unknown<'a>(&mut self, entry: &Entry, names: impl Iterator<Item = &'a str> + Clone) {
        let Entry { at, name, tree } = entry;
        let plain = |name: &str| name.replace(['_', '-'], "").to_lowercase();
        let typed = plain(&shown(name));
        let spelt: Vec<_> = names.clone().map(plain).collect();
        let near = nearest(&typed, spelt.iter().map(String::as_str));
        let near = near.and_then(|near| names.zip(&spelt).find(|(_, spelling)| *spelling == near));
        let is_label =
            self.source == Source::File(Format::Hcl) && matches!(tree.value, Value::Map(_));
        let problem = match near {
            Some((near, _)) => format!("unknown key; did you mean {near}?"),
            None if is_label && !self.path.is_empty() => {
                format!(
                    "this block cannot have a label; to name it, put name = \"{}\" inside it",
                    shown(name)
                )
            }
            None => "unknown key".to_owned(),
        };
        self.within(name, |decoder| decoder.fault(*at, problem));
    }

    /// Reports a value of the wrong type.
    fn wrong(&mut self, tree: &Tree, wanted: &str) {
        let found = match &tree.value {
            Value::Null => "null",
            Value::Bool(_) => "true or false",
            Value::Float(_) | Value::Integer(_) => "a number",
            Value::Text(_) => "a string",
            Value::Date(_) => "a date",
            Value::List(_) => "a list",
            Value::Map(_) => "a map",
        };
        self.fault(tree.at, format!("expected {wanted}, found {found}"));
    }

    pub(super) fn text(&mut self, tree: &Tree, into: &mut String) {
        match &tree.value {
            Value::Text(text) => into.clone_from(text),
            _ => self.wrong(tree, "a quoted string"),
        }
    }

    /// Reads a name or an ID, which cannot contain control characters.
    pub(super) fn id(&mut self, tree: &Tree, into: &mut String) {
        self.text(tree, into);
        if into.contains(char::is_control) {
            self.fault(tree.at, "a name cannot contain control characters");
        }
    }

    pub(super) fn tagged_address(&mut self, tree: &Tree, into: &mut String) {
        self.text(tree, into);
        if let Err(invalid) = validate_tagged_address(into) {
            self.fault(tree.at, invalid.to_string());
        }
    }

    /// Reads the address of a service or a node.
    pub(super) fn address(&mut self, tree: &Tree, into: &mut String) {
        self.text(tree, into);
        if let Err(invalid) = validate_address(into) {
            self.fault(tree.at, invalid.to_string());
        }
    }

    pub(super) fn bool(&mut self, tree: &Tree, into: &mut bool) {
        match tree.value {
            Value::Bool(on) => *into = on,
            _ => self.wrong(tree, "true or false"),
        }
    }

    pub(super) fn whole(&mut self, tree: &Tree, into: &mut i64) {
        match tree.value {
            Value::Integer(number) => *into = number,
            Value::Float(number) if number.fract() == 0.0 && number.abs() <= WHOLE_MAX => {
                *into = number as i64;
            }
            _ => self.wrong(tree, "an integer without quotes"),
        }
    }

    pub(super) fn count(&mut self, tree: &Tree, into: &mut u32) {
        let mut number = i64::from(*into);
        self.whole(tree, &mut number);
        match u32::try_from(number) {
            Ok(number) => *into = number,
            Err(_out_of_range) => self.fault(tree.at, "the number must be from 0 to 4294967295"),
        }
    }

    /// Reads a list of strings. As in Go, a `null` element is an empty string.
    pub(super) fn texts(&mut self, tree: &Tree, into: &mut Vec<String>) {
        let Value::List(elements) = &tree.value else {
            self.wrong(tree, "a list of strings such as [\"...\"]");
            return;
        };
        *into = vec![String::new(); elements.len()];
        for (number, (element, text)) in elements.iter().zip(into).enumerate() {
            if element.value != Value::Null {
                self.within(&format!("[{number}]"), |decoder| {
                    decoder.text(element, text);
                });
            }
        }
    }

    /// Reads a map. As in Go, `null` yields the default value.
    pub(super) fn map<V: Default>(
        &mut self,
        tree: &Tree,
        into: &mut BTreeMap<String, V>,
        read: impl Fn(&mut Self, &Tree, &mut V),
    ) {
        let Value::Map(entries) = &tree.value else {
            self.wrong(tree, "a map of names and values");
            return;
        };
        for entry in entries {
            let mut value = V::default();
            if entry.tree.value != Value::Null {
                self.within(&entry.name, |decoder| {
                    read(decoder, &entry.tree, &mut value);
                });
            }
            into.insert(entry.name.clone(), value);
        }
    }

    /// Reads a duration. An empty value yields `None`.
    pub(super) fn duration(&mut self, tree: &Tree, into: &mut Option<Duration>) {
        let read = match &tree.value {
            Value::Text(text) if text.is_empty() => Ok(Duration::ZERO),
            Value::Text(text) => duration::parse(text).map_err(|error| error.to_string()),
            Value::Float(nanos) if self.source == Source::Request => {
                let whole = (0.0..=WHOLE_MAX * 1024.0)
                    .contains(nanos)
                    .then(|| Duration::from_nanos(*nanos as u64));
                whole.ok_or_else(|| "not a valid number of nanoseconds".to_owned())
            }
            _ => {
                self.wrong(tree, "a duration in quotes, such as \"30s\"");
                return;
            }
        };
        match read {
            Ok(duration) => *into = Some(duration).filter(|duration| !duration.is_zero()),
            Err(reason) => {
                self.fault(
                    tree.at,
                    format!("{reason}: write a number with its unit, such as 30s, 1m30s or 24h"),
                );
            }
        }
    }

    /// Decodes a single map.
    pub(super) fn one(&mut self, tree: &Tree, mut read: impl FnMut(&mut Self, &Tree)) {
        match (&tree.value, self.source) {
            (Value::Map(_), _) => read(self, tree),
            (Value::List(elements), Source::File(_)) => self.elements(elements, read),
            _ => self.wrong(tree, "a map of keys and values"),
        }
    }

    /// Decodes a list of maps. In HCL, each element may be a separate block.
    pub(super) fn several(&mut self, tree: &Tree, mut read: impl FnMut(&mut Self, &Tree)) {
        match (&tree.value, self.source) {
            (Value::List(elements), _) => self.elements(elements, read),
            (Value::Map(_), Source::File(Format::Hcl)) => read(self, tree),
            _ => self.wrong(tree, "a list such as [{ ... }]"),
        }
    }

    fn elements(&mut self, elements: &[Tree], mut read: impl FnMut(&mut Self, &Tree)) {
        for (number, element) in elements.iter().enumerate() {
            self.within(&format!("[{number}]"), |decoder| match element.value {
                Value::Map(_) => read(decoder, element),
                _ => decoder.wrong(element, "a map of keys and values"),
            });
        }
    }
}

/// Formats a name or value for a message, without control characters.
pub(super) fn shown(text: &str) -> String {
    let shorter: String = text
        .chars()
        .take(SHOWN_CHARS_MAX)
        .map(|c| if c.is_control() { '\u{fffd}' } else { c })
        .collect();
    if text.chars().nth(SHOWN_CHARS_MAX).is_some() {
        shorter + "..."
    } else {
        shorter
    }
}
