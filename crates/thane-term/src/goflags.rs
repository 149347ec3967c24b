//! Command-line flags that follow the rules and messages of Go's `flag` package, which Serf's users
//! and scripts expect.
//!
//! `-name value`, `-name=value`, `--name value` and `--name=value` are equivalent. Parsing stops at
//! the first argument that is not a flag, at a lone `-`, and after `--`. The remaining arguments
//! are positional, even if they look like flags. A boolean takes a value only after `=`. Repeating
//! a flag replaces its value, or appends to it if it is a list.
//!
//! We do not use a common argument parser because these rules conflict with all of them: flags
//! after arguments, a single dash for long names, `-flag value` where the value starts with a dash,
//! and the wording of errors. Behind a translation layer, such a parser would do nothing but lay
//! out the help text.
//!
//! Commands that Serf does not have can relax these rules: [`FlagSet::mixed`] allows flags
//! anywhere, and [`FlagSet::with_payload`] lets the second positional argument start with a dash.
//!
//! A [`Flag`] constant holds a flag's name and the type of its value, so the compiler checks both
//! wherever the flag is used. A command adds the flag to its [`FlagSet`], with a default and a help
//! text. [`FlagSet::help`] prints what [`FlagSet::parse`] accepts.
//!
//! ```text
//! flags! {
//!     TIMES: i64 = "times",
//! }
//!
//! let flags = FlagSet::new("greet [flags] NAME", "Greet", "Prints a greeting.")
//!     .flag_or(TIMES, 1, "How often.");
//! let parsed = flags.parse(&args)?;
//! for _ in 0..parsed[TIMES] { .. parsed.args() .. }
//! ```

mod duration;
mod flag;
mod value;
mod width;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::ops::Index;

use anyhow::anyhow;
pub use duration::{GoDuration, parse_duration};
pub use flag::{AnyFlag, Flag, FlagType};
use thane::SortExt;
pub use thane_config::suggest::nearest;
use thiserror::Error;
use value::Value;
pub use width::Width;

use crate::consul;

use crate::format::{for_terminal, go_quote};

/// An error while parsing arguments. Except for [`FlagError::Help`], `Display` gives Go's message,
/// which goes to standard error.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum FlagError {
    /// `-h` or `-help` was given: print the help and succeed.
    #[error("flag: help requested")]
    Help,
    /// `-v` or `--version` was given: print the version and succeed.
    #[error("flag: version requested")]
    Version,
    /// The flag with this name does not exist.
    #[error("flag provided but not defined: -{0}")]
    Undefined(String),
    /// The flag with this name requires a value, but none followed.
    #[error("flag needs an argument: -{0}")]
    MissingValue(String),
    /// An invalid value for a boolean flag.
    #[error("invalid boolean value {} for -{name}: {reason}", go_quote(.value))]
    InvalidBool {
        /// The flag's name.
        name: String,
        /// The given value.
        value: String,
        /// `parse error`.
        reason: &'static str,
    },
    /// An invalid value for the flag's type.
    #[error("invalid value {} for flag -{name}: {reason}", go_quote(.value))]
    InvalidValue {
        /// The flag's name.
        name: String,
        /// The given value.
        value: String,
        /// `parse error` or `value out of range`.
        reason: &'static str,
    },
    /// This argument has three dashes, or a dash without a name.
    #[error("bad flag syntax: {0}")]
    Syntax(String),
    /// This argument is in the place of the data, but is also a valid flag.
    #[error("ambiguous argument: {}", go_quote(.0))]
    Ambiguous(String),
}

/// The definition of one flag.
#[derive(Debug, Clone)]
struct Definition {
    name: &'static str,
    help: &'static str,
    default: Value,
    /// The flag that stores this flag's value: itself, unless it was defined with
    /// [`FlagSet::list_into`].
    target: &'static str,
    /// The heading that the help lists the flag under.
    section: Option<&'static str>,
}

/// The description of a flag for help, completion and manual pages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FlagInfo {
    /// The name, without a dash.
    pub name: &'static str,
    /// `-name=KIND`.
    pub title: String,
    /// The help text.
    pub help: &'static str,
    /// The help text, followed by the default if there is a meaningful one.
    pub help_and_default: String,
    /// Whether the flag is used without a value.
    pub is_switch: bool,
}

/// Flags that the help lists together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Section {
    /// The heading, or `None` for flags that were defined before any [`FlagSet::section`].
    pub heading: Option<&'static str>,
    pub flags: Vec<FlagInfo>,
}

/// The flags of one command, with its help.
#[derive(Debug, Clone)]
pub struct FlagSet {
    usage_line: &'static str,
    synopsis: &'static str,
    about: &'static str,
    examples: Vec<&'static str>,
    flags: Vec<Definition>,
    /// The heading for the flags that are added next.
    section: Option<&'static str>,
    placement: Placement,
}

/// Where a command's flags may appear.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Placement {
    /// Before all positional arguments, as in Go.
    First,
    /// Anywhere up to a `--`.
    Anywhere,
    /// Before the first positional argument, or after the second, which is data.
    AroundPayload,
    /// Before the second positional argument, which starts a command with its own flags. A `--` may
    /// precede it.
    BeforeCommand,
}

impl FlagSet {
    /// Creates an empty flag set. `usage_line` follows `Usage: thane `, and its leading lowercase
    /// words name the command. `about` describes the command in one or more paragraphs, which the
    /// help [reflows](Width::prose).
    pub fn new(usage_line: &'static str, synopsis: &'static str, about: &'static str) -> Self {
        Self {
            usage_line,
            synopsis,
            about,
            examples: Vec::new(),
            flags: Vec::new(),
            section: None,
            placement: Placement::First,
        }
    }

    /// Also allows flags after positional arguments, up to a `--`. Serf's commands do not allow
    /// this.
    pub fn mixed(mut self) -> Self {
        if self.placement == Placement::First {
            self.placement = Placement::Anywhere;
        }
        self
    }

    /// Treats the argument after the first positional one as data, even if it starts with a dash. Data
    /// that spells one of the flags must follow `--`. Flags go before the first positional argument
    /// or after the data.
    pub fn with_payload(mut self) -> Self {
        self.placement = Placement::AroundPayload;
        self
    }

    /// Leaves everything from the second positional argument on unparsed, since it is a command
    /// with its own arguments.
    pub fn with_command(mut self) -> Self {
        self.placement = Placement::BeforeCommand;
        self
    }

    /// Adds an example to the help.
    pub fn example(mut self, line: &'static str) -> Self {
        self.examples.push(line);
        self
    }

    /// Lists the flags that are added after this call under `heading`.
    pub fn section(mut self, heading: &'static str) -> Self {
        self.section = Some(heading);
        self
    }

    /// Moves these flags to the start of the help, under `heading`.
    pub fn featured(mut self, heading: &'static str, names: &[&str]) -> Self {
        let place = |flag: &Definition| names.iter().position(|name| *name == flag.name);
        for flag in self.flags.iter_mut().filter(|flag| place(flag).is_some()) {
            flag.section = Some(heading);
        }
        self.flags
            .sort_indirect_by_key(|flag| place(flag).unwrap_or(names.len()));
        self
    }

    /// Adds a flag whose default is empty, zero or `false`.
    pub fn flag<T: FlagType + ?Sized>(self, flag: Flag<T>, help: &'static str) -> Self {
        self.flag_or(flag, T::Owned::default(), help)
    }

    /// Adds a flag with a default.
    pub fn flag_or<T: FlagType + ?Sized>(
        self,
        flag: Flag<T>,
        default: impl Into<T::Owned>,
        help: &'static str,
    ) -> Self {
        self.define(flag.name, T::wrap(default.into()), help)
    }

    /// Adds a flag that appends to another flag's list, which preserves the relative order of their
    /// values.
    pub fn list_into(
        mut self,
        flag: Flag<[String]>,
        target: Flag<[String]>,
        help: &'static str,
    ) -> Self {
        self = self.flag(flag, help);
        if let Some(flag) = self.flags.last_mut() {
            flag.target = target.name;
        }
        self
    }

    fn define(mut self, name: &'static str, default: Value, help: &'static str) -> Self {
        assert!(
            self.flags.iter().all(|flag| flag.name != name),
            "flag -{name} of {} is defined twice",
            self.command()
        );
        self.flags.push(Definition {
            name,
            help,
            default,
            target: name,
            section: self.section,
        });
        self
    }

    /// Parses `arguments`, which excludes the command name.
    ///
    /// # Errors
    ///
    /// The first invalid argument, reported as Go's package would.
    pub fn parse(&self, arguments: &[String]) -> Result<Parsed, FlagError> {
        let mut entries: Vec<Entry> = self
            .flags
            .iter()
            .map(|flag| Entry {
                name: flag.name,
                value: flag.default.clone(),
                is_set: false,
            })
            .collect();
        let mut at = 0;
        let mut places = Vec::new();
        while let Some(argument) = arguments.get(at) {
            if self.placement == Placement::AroundPayload && places.len() == 1 {
                if argument == "--" && at + 1 < arguments.len() {
                    places.extend(at + 1..arguments.len());
                    break;
                }
                if self.knows(argument) {
                    return Err(FlagError::Ambiguous(argument.clone()));
                }
                places.push(at);
                at += 1;
                continue;
            }
            let Some(dashed) = argument.strip_prefix('-').filter(|name| !name.is_empty()) else {
                let starts_command =
                    self.placement == Placement::BeforeCommand && places.len() == 1;
                if self.placement == Placement::First || starts_command {
                    places.extend(at..arguments.len());
                    break;
                }
                places.push(at);
                at += 1;
                continue;
            };
            at += 1;
            if dashed == "-" {
                // In `-- NAME -- COMMAND`, the first separator only protects the name.
                let has_second = self.placement == Placement::BeforeCommand
                    && places.is_empty()
                    && arguments
                        .get(at + 1)
                        .is_some_and(|argument| argument == "--");
                places
                    .extend((at..arguments.len()).filter(|place| !has_second || *place != at + 1));
                break;
            }
            let body = dashed.strip_prefix('-').unwrap_or(dashed);
            if body.starts_with(['-', '=']) {
                return Err(FlagError::Syntax(argument.clone()));
            }
            let (name, attached) = match body.split_once('=') {
                Some((name, value)) => (name, Some(value)),
                None => (body, None),
            };
            let target = self
                .flags
                .iter()
                .find(|flag| flag.name == name)
                .map(|flag| flag.target);
            let Some(entry) = entries.iter_mut().find(|entry| Some(entry.name) == target) else {
                return Err(match name {
                    "h" | "help" => FlagError::Help,
                    _ if asks_for_version(argument) => FlagError::Version,
                    _ => FlagError::Undefined(name.to_owned()),
                });
            };
            let value = match (attached, &entry.value) {
                (Some(value), _) => value,
                (None, Value::Bool(_)) => "true",
                (None, _) => {
                    let value = arguments
                        .get(at)
                        .ok_or_else(|| FlagError::MissingValue(name.to_owned()))?;
                    at += 1;
                    value
                }
            };
            entry.set(value)?;
        }
        let words = places
            .iter()
            .map(|place| arguments[*place].clone())
            .collect();
        Ok(Parsed {
            entries,
            arguments: words,
            places,
            raw_arguments: Vec::new(),
        })
    }

    /// Returns the definition of the flag that an argument names, if any.
    fn named_by(&self, argument: &str) -> Option<&Definition> {
        let name = argument.strip_prefix('-')?;
        let name = name.strip_prefix('-').unwrap_or(name);
        let name = name.split_once('=').map_or(name, |(name, _value)| name);
        self.flags.iter().find(|flag| flag.name == name)
    }

    /// Whether an argument would be valid in a flag position.
    fn knows(&self, argument: &str) -> bool {
        asks_for_version(argument) || asks_for_help(argument) || self.named_by(argument).is_some()
    }

    /// Whether the flag that an argument names takes the next argument as its value. Returns `None`
    /// if it names no flag in this set.
    pub fn continues(&self, argument: &str) -> Option<bool> {
        let flag = self.named_by(argument)?;
        Some(!matches!(flag.default, Value::Bool(_)) && !argument.contains('='))
    }

    /// Returns the line to print after the help, which has pushed Go's message off the screen: the
    /// mistake, its fix, and how to get help. `meant` is a better fix for an unknown flag than the
    /// nearest name, if the caller knows one.
    pub fn last_line(&self, mistake: &FlagError, meant: Option<String>) -> String {
        let advice = match mistake {
            FlagError::Undefined(name) => {
                let near = || {
                    nearest(name, self.flags.iter().map(|flag| flag.name))
                        .map(|near| format!("did you mean -{near}?"))
                };
                match (
                    consul::flag_advice(self.command(), name),
                    meant.or_else(near),
                ) {
                    (Some(advice), _) => {
                        format!("Unknown flag -{name}, which is Consul's. {advice}")
                    }
                    (None, Some(fix)) => format!("Unknown flag -{name}; {fix}"),
                    (None, None) => format!("Unknown flag -{name}."),
                }
            }
            FlagError::MissingValue(name) => {
                format!("-{name} needs a value. Write -{name}=VALUE or -{name} VALUE.")
            }
            FlagError::InvalidBool { name, value, .. }
            | FlagError::InvalidValue { name, value, .. } => {
                let rule = self
                    .flags
                    .iter()
                    .find(|flag| flag.name == name)
                    .map(|flag| flag.default.rule(name));
                format!(
                    "Invalid value {}. {}",
                    go_quote(value),
                    rule.unwrap_or_default()
                )
            }
            FlagError::Syntax(given) => {
                format!("Invalid flag {given}. Write -name=VALUE or --name=VALUE.")
            }
            FlagError::Ambiguous(given) => format!(
                "{given} is in the place of the data. If it is a flag, put it before the other \
                 arguments. If it is the data, put -- before it."
            ),
            FlagError::Help | FlagError::Version => String::new(),
        };
        format!(
            "{} Run 'thane help {}' for usage.\n",
            for_terminal(&advice),
            self.command()
        )
    }

    /// Describes the flags, in the order of their definition.
    pub fn infos(&self) -> impl Iterator<Item = FlagInfo> {
        self.flags.iter().map(Definition::info)
    }

    /// The command's name, including its group.
    pub fn command(&self) -> &'static str {
        let is_name = |word: &&str| {
            word.bytes()
                .all(|letter| letter.is_ascii_lowercase() || letter == b'-')
        };
        let words = self
            .usage_line
            .split(' ')
            .take_while(|word| !word.starts_with('-'))
            .take_while(is_name);
        &self.usage_line[..words
            .map(|word| word.len() + 1)
            .sum::<usize>()
            .saturating_sub(1)]
    }

    /// The one-line description for lists of commands.
    pub fn synopsis(&self) -> &'static str {
        self.synopsis
    }

    /// The text after `Usage: thane `.
    pub fn usage_line(&self) -> &'static str {
        self.usage_line
    }

    /// Whether the command takes positional arguments, according to its usage line.
    pub fn takes_words(&self) -> bool {
        let rest = &self.usage_line[self.command().len()..];
        !matches!(rest.trim(), "" | "[flags]")
    }

    /// The description of the command.
    pub fn about(&self) -> &'static str {
        self.about
    }

    /// The examples, one line each.
    pub fn examples(&self) -> &[&'static str] {
        &self.examples
    }

    /// Groups the flags by section, in the order of their definition.
    pub fn sections(&self) -> impl Iterator<Item = Section> {
        self.flags
            .chunk_by(|a, b| a.section == b.section)
            .map(|flags| Section {
                heading: flags[0].section,
                flags: flags.iter().map(Definition::info).collect(),
            })
    }

    /// Returns the help text: usage, description, flags and examples. It ends with a newline.
    ///
    /// The usage line and the examples are never wrapped, so that they can be copied.
    pub fn help(&self, width: Width) -> String {
        let mut help = format!(
            "Usage: thane {}\n\n{}",
            self.usage_line,
            width.prose("  ", self.about)
        );
        let title_columns = self
            .flags
            .iter()
            .map(|flag| flag.title().chars().count())
            .max()
            .unwrap_or(0);
        for Section { heading, flags } in self.sections() {
            help.extend(["\n", heading.unwrap_or("Flags"), ":\n\n"]);
            for FlagInfo {
                title,
                help_and_default,
                ..
            } in flags
            {
                help.push_str(
                    &width.entry(&format!("  {title:<title_columns$}  "), &help_and_default),
                );
            }
        }
        if !self.examples.is_empty() {
            help.push_str("\nExamples:\n\n");
            help.extend(
                self.examples
                    .iter()
                    .flat_map(|example| ["  ", example, "\n"]),
            );
        }
        help
    }
}

impl Definition {
    fn info(&self) -> FlagInfo {
        FlagInfo {
            name: self.name,
            title: self.title(),
            help: self.help,
            help_and_default: format!("{}{}", self.help, self.default.describe_default()),
            is_switch: matches!(self.default, Value::Bool(_)),
        }
    }

    /// Formats the flag for the first column of the help: `-name=KIND`.
    fn title(&self) -> String {
        format!("-{}{}", self.name, self.default.placeholder())
    }
}

#[derive(Debug, Clone, PartialEq)]
struct Entry {
    name: &'static str,
    value: Value,
    is_set: bool,
}

impl Entry {
    fn set(&mut self, text: &str) -> Result<(), FlagError> {
        let is_bool = matches!(self.value, Value::Bool(_));
        self.is_set = true;
        self.value.set(text).map_err(|reason| {
            let name = self.name.to_owned();
            let value = text.to_owned();
            if is_bool {
                FlagError::InvalidBool {
                    name,
                    value,
                    reason,
                }
            } else {
                FlagError::InvalidValue {
                    name,
                    value,
                    reason,
                }
            }
        })
    }
}

/// The parsed arguments. Index them with a [`Flag`] to get its value. A flag that the command does
/// not have cannot be given, so its value is empty, zero or `false`.
#[derive(Debug, Clone, PartialEq)]
pub struct Parsed {
    entries: Vec<Entry>,
    arguments: Vec<String>,
    /// The index of each positional argument among all arguments.
    places: Vec<usize>,
    /// The positional arguments as raw bytes, if they are known.
    raw_arguments: Vec<OsString>,
}

impl Parsed {
    /// Attaches the raw form of the positional arguments. `arguments` is the full list that was
    /// parsed.
    pub fn with_raw(mut self, arguments: &[OsString]) -> Self {
        self.raw_arguments = self
            .places
            .iter()
            .map(|place| arguments[*place].clone())
            .collect();
        self
    }

    /// The flag's value if the flag was given, even if that value equals the default.
    pub fn given<T: FlagType + ?Sized>(&self, flag: Flag<T>) -> Option<&T> {
        self.is_set(flag).then(|| &self[flag])
    }

    /// The value of a string flag, unless it is empty.
    pub fn non_empty(&self, flag: Flag<str>) -> Option<&str> {
        Some(&self[flag]).filter(|text| !text.is_empty())
    }

    /// The values of a list flag, each split at its commas.
    pub fn comma_separated(&self, flag: Flag<[String]>) -> impl Iterator<Item = &str> {
        self[flag].iter().flat_map(|values| values.split(','))
    }

    /// Parses a list flag as tags, splitting each at its first `=`. If a key is repeated, the last
    /// value wins.
    ///
    /// # Errors
    /// Serf's message for the first value that is not `KEY=VALUE` with a nonempty key.
    pub fn tags(&self, flag: Flag<[String]>) -> anyhow::Result<BTreeMap<String, String>> {
        let pairs = self[flag].iter().map(|text| match text.split_once('=') {
            Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
            _ => Err(anyhow!("Error: Invalid tag: '{text}'")),
        });
        pairs.collect()
    }

    /// Returns a copy in which this flag is set to `value`.
    pub fn with_string(&self, flag: Flag<str>, value: &str) -> Self {
        let mut parsed = self.clone();
        for entry in parsed
            .entries
            .iter_mut()
            .filter(|entry| entry.name == flag.name)
        {
            entry.value = Value::Text(value.to_owned());
            entry.is_set = true;
        }
        parsed
    }

    /// Whether the flag was given, even if its value equals the default.
    pub fn is_set<T: ?Sized>(&self, flag: Flag<T>) -> bool {
        self.first_set(&[&flag]).is_some()
    }

    /// Returns the name of the first of these flags that was given.
    pub fn first_set(&self, flags: &[&dyn AnyFlag]) -> Option<&'static str> {
        let mut entries = flags.iter().filter_map(|flag| self.entry(flag.name()));
        Some(entries.find(|entry| entry.is_set)?.name)
    }

    /// Whether there were no flags and no arguments.
    pub fn is_empty(&self) -> bool {
        self.arguments.is_empty() && self.entries.iter().all(|entry| !entry.is_set)
    }

    /// Returns a copy without the positional arguments.
    pub fn without_args(&self) -> Self {
        Self {
            arguments: Vec::new(),
            places: Vec::new(),
            raw_arguments: Vec::new(),
            ..self.clone()
        }
    }

    /// The positional arguments.
    pub fn args(&self) -> &[String] {
        &self.arguments
    }

    /// The raw bytes of a positional argument, which need not be UTF-8.
    pub fn arg_bytes(&self, index: usize) -> &[u8] {
        match self.raw_arguments.get(index) {
            Some(raw) => raw.as_encoded_bytes(),
            None => self.arguments[index].as_bytes(),
        }
    }

    fn entry(&self, name: &str) -> Option<&Entry> {
        self.entries.iter().find(|entry| entry.name == name)
    }
}

impl<T: FlagType + ?Sized> Index<Flag<T>> for Parsed {
    type Output = T;

    fn index(&self, flag: Flag<T>) -> &T {
        T::extract(self.entry(flag.name).map(|entry| &entry.value))
    }
}

/// Whether an argument requests the version, by Serf's rules.
pub fn asks_for_version(argument: &str) -> bool {
    matches!(argument, "-v" | "--version")
}

/// Whether an argument requests help, by Serf's rules.
pub fn asks_for_help(argument: &str) -> bool {
    matches!(argument, "-h" | "-help" | "--help")
}

#[cfg(test)]
mod tests;
