//! Policy files in Consul's rule language, as HCL or JSON. (Consul: `acl/policy.go`.)

use std::fmt::Write as _;

use thane::access::{Grant, Kind, Rule, Rules, Scope};
use thane_config::document::{self, Entry, Format, Tree, Value, nearest, place};

const PREFIX: &str = "_prefix";
/// Consul's rules for its service mesh. Ignoring them grants nothing.
const IGNORED_RULES: [&str; 4] = ["mesh", "peering", "identity", "identity_prefix"];
/// Consul Enterprise's blocks, which limit the rules in them to some admin partitions or
/// namespaces.
const TENANCIES: [&str; 2] = ["partition", "namespace"];
/// The only partition and the only namespace that Thane has.
const DEFAULT_TENANCY: &str = "default";

/// The contents of a valid policy file.
#[derive(Debug)]
pub struct PolicyFile {
    pub rules: Rules,
    /// Whether the file has blocks for partitions or namespaces.
    pub has_tenancies: bool,
    /// Each starts with its position, as `FILE:LINE:COLUMN`.
    pub warnings: Vec<String>,
}

/// Parses a policy. `shown` is the name of its file in messages.
///
/// # Errors
/// Every problem, each starting with its position.
pub fn parse(shown: &str, text: &str) -> Result<PolicyFile, Vec<String>> {
    let tree = document::parse(text, Format::Hcl).map_err(|error| {
        let remedy = error.remedy.map_or_default(|remedy| format!(": {remedy}"));
        vec![format!(
            "{}: {error}{remedy}",
            place(shown, text, error.at.unwrap_or(text.len()))
        )]
    })?;
    let mut reader = Reader::default();
    for entry in reader.entries(&tree, "a policy must be a JSON object") {
        reader.rule(entry);
    }
    let located = |notes: Vec<Note>| -> Vec<_> {
        let shown_notes = notes.into_iter().take(NOTES_MAX);
        shown_notes
            .map(|(at, message)| format!("{}: {message}", place(shown, text, at)))
            .collect()
    };
    if reader.errors.is_empty() {
        let rules = reader.effective_rules();
        Ok(PolicyFile {
            rules,
            has_tenancies: reader.has_tenancies,
            warnings: located(reader.warnings),
        })
    } else {
        Err(located(reader.errors))
    }
}

/// Formats rules as a policy file in HCL.
pub fn render(rules: &Rules) -> String {
    let mut text = String::new();
    for Rule {
        kind,
        scope,
        name,
        grant,
    } in rules.iter()
    {
        let suffix = if *scope == Scope::Prefix { PREFIX } else { "" };
        let grant = grant.word();
        _ = if kind.is_named() {
            writeln!(
                text,
                "{kind}{suffix} \"{}\" {{ policy = \"{grant}\" }}",
                escaped(name)
            )
        } else {
            writeln!(text, "{kind} = \"{grant}\"")
        };
    }
    text
}

/// Escapes a name for an HCL string, in which `${` would turn escapes off.
fn escaped(name: &str) -> String {
    let mut text = String::new();
    for character in name.chars() {
        match character {
            '"' | '\\' => text.extend(['\\', character]),
            _ if character.is_control() || character == '{' && text.ends_with('$') => {
                _ = write!(text, "\\u{:04x}", u32::from(character));
            }
            _ => text.push(character),
        }
    }
    text
}

/// Returns a warning for a rule that was almost certainly meant to cover a prefix. Before Consul
/// 1.4, every rule did.
fn meant_as_prefix(kind: Kind, scope: Scope, name: &str) -> Option<String> {
    let problem = match scope {
        _ if name.ends_with('*') => "'*' is not a wildcard",
        // The empty name stands for the prepared queries that have no name.
        Scope::Exact if name.is_empty() && kind != Kind::Query || name.ends_with('/') => {
            "this rule matches only that exact name"
        }
        _ => return None,
    };
    Some(format!(
        "{problem}; did you mean {kind}{PREFIX} \"{}\"?",
        escaped(name.trim_end_matches('*'))
    ))
}

/// Maximum number of errors or warnings that are reported for one file.
const NOTES_MAX: usize = 20;

/// A byte offset and a message.
type Note = (usize, String);

#[derive(Default)]
struct Reader {
    /// The rules of the current block.
    rules: Vec<Rule>,
    /// How loosely the current block matches the default partition and namespace. 0 is an exact
    /// match.
    distance: usize,
    /// The rules of the blocks that have been read, each with the distance of its block.
    nested: Vec<(usize, Rule)>,
    has_tenancies: bool,
    warnings: Vec<Note>,
    errors: Vec<Note>,
}

impl Reader {
    /// Returns the entries of a block. HCL's JSON form may also write it as a list of objects.
    fn entries<'a>(&mut self, tree: &'a Tree, expected: &str) -> Vec<&'a Entry> {
        match &tree.value {
            Value::Map(entries) => entries.iter().collect(),
            Value::List(blocks) => blocks
                .iter()
                .flat_map(|block| self.entries(block, expected))
                .collect(),
            _ => {
                self.errors.push((tree.at, expected.to_owned()));
                Vec::new()
            }
        }
    }

    /// Like Go's HCL decoder, this ignores the case of keywords.
    fn rule(&mut self, entry: &Entry) {
        let word = entry.name.to_ascii_lowercase();
        let (stem, scope) = word
            .strip_suffix(PREFIX)
            .map_or((&*word, Scope::Exact), |stem| (stem, Scope::Prefix));
        match Kind::from_word(stem) {
            Some(kind) if kind.is_named() => {
                let expected =
                    format!("write this rule as: {word} \"NAME\" {{ policy = \"read\" }}");
                for named in self.entries(&entry.tree, &expected) {
                    self.named_rule(kind, scope, named, &expected);
                }
            }
            Some(kind) if scope == Scope::Exact && self.denies(kind) => {
                self.warnings.push((
                    entry.at,
                    format!("ignoring this rule, because an earlier one denies {kind}"),
                ));
            }
            Some(kind) if scope == Scope::Exact => {
                // As in Consul, the last assignment counts, and an empty one grants nothing.
                self.rules.retain(|rule| rule.kind != kind);
                if entry.tree.value != Value::Text(String::new()) {
                    let grant = self.grant(&entry.tree);
                    self.rules
                        .extend(grant.map(|grant| Rule::new(kind, scope, "", grant)));
                }
            }
            _ if IGNORED_RULES.contains(&&*word) => self.ignore(entry),
            _ if TENANCIES.contains(&stem) => {
                let expected = format!("write this block as: {word} \"NAME\" {{ RULES }}");
                for block in self.entries(&entry.tree, &expected) {
                    self.tenancy(stem, scope, block, &expected);
                }
            }
            _ => {
                let named = Kind::ALL.into_iter().filter(|kind| kind.is_named());
                let prefixed = named.map(|kind| format!("{kind}{PREFIX}"));
                let words: Vec<_> = Kind::ALL
                    .iter()
                    .map(ToString::to_string)
                    .chain(prefixed)
                    .collect();
                self.unknown("rule", entry, words.iter().map(String::as_str));
            }
        }
    }

    /// Reads a block for partitions or namespaces, if it covers the default one.
    fn tenancy(&mut self, noun: &str, scope: Scope, block: &Entry, expected: &str) {
        self.has_tenancies = true;
        let distance = match DEFAULT_TENANCY.strip_prefix(&block.name) {
            Some("") if scope == Scope::Exact => 0,
            Some(rest) if scope == Scope::Prefix => rest.len() + 1,
            _ => {
                self.warnings.push((
                    block.at,
                    format!("ignoring this block, because Thane has only the default {noun}"),
                ));
                return;
            }
        };
        let outer = std::mem::take(&mut self.rules);
        self.distance += distance;
        for entry in self.entries(&block.tree, expected) {
            // The block's own policy is the right to manage the partition or the namespace itself.
            if !entry.name.eq_ignore_ascii_case("policy") {
                self.rule(entry);
            } else if self.grant(&entry.tree) == Some(Grant::Deny) {
                self.errors.push((
                    entry.at,
                    format!("Thane cannot deny a whole {noun}; deny each kind of resource"),
                ));
            }
        }
        let inner = std::mem::replace(&mut self.rules, outer);
        self.nested
            .extend(inner.into_iter().map(|rule| (self.distance, rule)));
        self.distance -= distance;
    }

    /// Combines the rules of all blocks. A block that matches by prefix grants only what no closer
    /// block has a rule for. A denial applies from any block, so that the result errs on the side
    /// of less access.
    fn effective_rules(&self) -> Rules {
        let all = || {
            self.rules
                .iter()
                .map(|rule| (0, rule))
                .chain(self.nested.iter().map(|(at, rule)| (*at, rule)))
        };
        let covers = |closer: &Rule, rule: &Rule| match closer.scope {
            _ if closer.kind != rule.kind => false,
            Scope::Prefix => rule.name.starts_with(&closer.name),
            Scope::Exact => rule.scope == Scope::Exact && rule.name == closer.name,
        };
        all()
            .filter(|(distance, rule)| {
                *distance == 0
                    || rule.grant == Grant::Deny
                    || !all().any(|(closer, other)| closer < *distance && covers(other, rule))
            })
            .map(|(_, rule)| rule.clone())
            .collect()
    }

    fn denies(&self, kind: Kind) -> bool {
        self.rules
            .iter()
            .any(|rule| rule.kind == kind && rule.grant == Grant::Deny)
    }

    fn named_rule(&mut self, kind: Kind, scope: Scope, named: &Entry, expected: &str) {
        let errors_before = self.errors.len();
        let mut grant = None;
        for field in self.entries(&named.tree, expected) {
            match &*field.name.to_ascii_lowercase() {
                "policy" => grant = self.grant(&field.tree).max(grant),
                "intentions" if kind == Kind::Service => self.ignore(field),
                _ => self.unknown("field", field, ["policy"].into_iter()),
            }
        }
        match grant {
            Some(grant) => {
                self.warnings
                    .extend(meant_as_prefix(kind, scope, &named.name).map(|text| (named.at, text)));
                self.rules.push(Rule::new(kind, scope, &named.name, grant));
            }
            None if self.errors.len() == errors_before => {
                self.errors
                    .push((named.at, format!("the rule has no policy; {expected}")));
            }
            None => {}
        }
    }

    fn grant(&mut self, tree: &Tree) -> Option<Grant> {
        let word = if let Value::Text(text) = &tree.value {
            text.to_ascii_lowercase()
        } else {
            String::new()
        };
        match &*word {
            "read" | "list" => Some(Grant::Read),
            "write" => Some(Grant::Write),
            "deny" => Some(Grant::Deny),
            _ => {
                let found = tree.value.to_string();
                let message = format!(
                    "invalid policy {found:?}; use \"read\", \"list\", \"write\" or \"deny\""
                );
                self.errors.push((tree.at, message));
                None
            }
        }
    }

    fn ignore(&mut self, entry: &Entry) {
        self.warnings.push((
            entry.at,
            format!(
                "ignoring {:?}, because Thane has no service mesh",
                entry.name
            ),
        ));
    }

    fn unknown<'a>(&mut self, what: &str, entry: &Entry, known: impl Iterator<Item = &'a str>) {
        let meant = nearest(&entry.name, known).map(|word| format!("; did you mean {word:?}?"));
        self.errors.push((
            entry.at,
            format!(
                "unknown {what} {:?}{}",
                entry.name,
                meant.unwrap_or_default()
            ),
        ));
    }
}

#[cfg(test)]
mod tests;
