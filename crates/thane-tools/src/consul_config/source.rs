//! Reads Consul's configuration files, and merges their settings by Consul's rules.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use thane_config::document::folder::{self, FILE_BYTES_MAX};
use thane_config::document::{self, Entry, Format, Tree, Value};
use thane_daemon::agent::is_off;
use thane_term::hostport::error_text;
use thane_term::secret_files::is_readable_by_others;
use thane_wire::text;

/// Maximum number of distinct settings. Consul has about 400.
const SETTINGS_MAX: usize = 2000;

/// The blocks whose entries count as separate settings, named `BLOCK.KEY`. Any other block is a
/// single setting.
const BLOCKS: [&str; 13] = [
    "acl",
    "acl.tokens",
    "addresses",
    "auto_encrypt",
    "dns_config",
    "http_config",
    "ports",
    "telemetry",
    "tls",
    "tls.defaults",
    "tls.https",
    "tls.internal_rpc",
    "unix_sockets",
];

/// Input that cannot be translated. The message names the file and the line.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct InvalidInput(pub(super) String);

/// The contents of all files.
#[derive(Debug, Default)]
pub(super) struct Source {
    pub(super) files: Vec<File>,
    settings: BTreeMap<String, Setting>,
    /// Warnings about files that have no effect.
    pub(super) warnings: Vec<String>,
}

/// One file.
#[derive(Debug)]
pub(super) struct File {
    pub(super) name: String,
    pub(super) text: String,
    /// The top-level `service`, `services`, `check` and `checks` entries.
    pub(super) definitions: Vec<Entry>,
    pub(super) is_private: bool,
    /// The byte offset of each line break.
    line_breaks: Vec<usize>,
}

/// The merged value of a setting, and the last file that contributed to it.
#[derive(Debug)]
struct Setting {
    file: usize,
    tree: Tree,
}

impl File {
    /// Formats a byte offset as `FILE:LINE`.
    pub(super) fn place(&self, at: usize) -> String {
        format!(
            "{}:{}",
            self.name,
            self.line_breaks
                .partition_point(|line_break| *line_break < at)
                + 1
        )
    }
}

impl Source {
    /// Reads the paths in order, and the files of a directory in order of name.
    ///
    /// # Errors
    /// If a file cannot be read or parsed, or there is none.
    pub(super) fn read(paths: &[PathBuf]) -> Result<Self, InvalidInput> {
        let mut source = Self::default();
        for path in paths {
            if !fs::metadata(path)
                .map_err(|error| unreadable(path, &error))?
                .is_dir()
            {
                source.add_file(path)?;
                continue;
            }
            for file in folder::documents(path).map_err(|error| unreadable(path, &error))? {
                if file
                    .extension()
                    .is_some_and(|extension| extension == "json" || extension == "hcl")
                {
                    source.add_file(&file)?;
                } else {
                    let file = file.display();
                    source.warnings.push(format!(
                        "Skipped {file}: Consul reads only *.json and *.hcl files."
                    ));
                }
            }
        }
        if source.files.is_empty() {
            let paths: Vec<_> = paths
                .iter()
                .map(|path| path.display().to_string())
                .collect();
            return Err(InvalidInput(format!(
                "There are no *.json or *.hcl files in {}.",
                paths.join(", ")
            )));
        }
        Ok(source)
    }

    fn add_file(&mut self, path: &Path) -> Result<(), InvalidInput> {
        let name = path.display().to_string();
        let bytes =
            folder::contents(path, FILE_BYTES_MAX).map_err(|error| unreadable(path, &error))?;
        let text = text::decode(&bytes)
            .map_err(|error| InvalidInput(format!("Error decoding '{name}': {error}")))?;
        let is_json = Format::of(path) == Some(Format::Json);
        // Consul's HCL parser also accepts JSON, and so does ours.
        let tree = document::parse(&text, if is_json { Format::Json } else { Format::Hcl })
            .map_err(|mut error| {
                error.at.get_or_insert(text.trim_end().len());
                InvalidInput(error.in_file(&name, &text))
            })?;
        if text.trim().is_empty() {
            self.warnings.push(format!("{name} is empty."));
        }
        let line_breaks = text.match_indices('\n').map(|(at, _)| at).collect();
        let is_private = !is_readable_by_others(path);
        let mut file = File {
            name,
            text: text.into_owned(),
            definitions: Vec::new(),
            is_private,
            line_breaks,
        };
        let Value::Map(entries) = tree.value else {
            return Err(InvalidInput(format!(
                "{}: expected a map of settings",
                file.place(tree.at)
            )));
        };
        for entry in entries {
            let name = entry.name.to_ascii_lowercase();
            if matches!(&*name, "service" | "services" | "check" | "checks") {
                file.definitions.push(Entry { name, ..entry });
            } else {
                self.merge(&file, name, entry.tree)?;
            }
        }
        self.files.push(file);
        Ok(())
    }

    /// Merges a setting of `file`, which is not in `self.files` yet. Lists are appended, maps are
    /// combined, and any other value replaces the earlier one. (Consul: `agent/config/merge.go`.)
    fn merge(&mut self, file: &File, name: String, tree: Tree) -> Result<(), InvalidInput> {
        if tree.value == Value::Null {
            return Ok(());
        }
        if BLOCKS.contains(&&*name) {
            let wrong = || {
                InvalidInput(format!(
                    "{}: {name}: expected a block of settings",
                    file.place(tree.at)
                ))
            };
            for entry in block_entries(&tree).ok_or_else(wrong)? {
                self.merge(
                    file,
                    format!("{name}.{}", entry.name.to_ascii_lowercase()),
                    entry.tree.clone(),
                )?;
            }
            return Ok(());
        }
        if self.settings.len() >= SETTINGS_MAX {
            return Err(InvalidInput(format!(
                "{}: there are more than {SETTINGS_MAX} settings",
                file.place(tree.at)
            )));
        }
        let value = match (
            self.settings
                .remove(&name)
                .map(|earlier| earlier.tree.value),
            tree.value,
        ) {
            (Some(Value::List(mut elements)), Value::List(more)) => {
                elements.extend(more);
                Value::List(elements)
            }
            (Some(Value::Map(mut entries)), Value::Map(more)) => {
                entries.extend(more);
                Value::Map(entries)
            }
            (_, later) => later,
        };
        self.settings.insert(
            name,
            Setting {
                file: self.files.len(),
                tree: Tree { at: tree.at, value },
            },
        );
        Ok(())
    }

    /// The names of all settings.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.settings.keys().map(String::as_str)
    }

    /// Returns `FILE:LINE` of a setting, or `None` if it is absent.
    pub(super) fn place(&self, name: &str) -> Option<String> {
        self.settings
            .get(name)
            .map(|setting| self.files[setting.file].place(setting.tree.at))
    }

    /// Whether a setting is present, and neither false, empty nor zero.
    pub(super) fn is_on(&self, name: &str) -> bool {
        self.settings
            .get(name)
            .is_some_and(|setting| !is_off(&setting.tree))
    }

    /// Returns the first of these names that is present. Put a setting's most specific and most
    /// recent name first.
    pub(super) fn first_of<'n>(&self, names: &[&'n str]) -> Option<&'n str> {
        names
            .iter()
            .copied()
            .find(|name| self.settings.contains_key(*name))
    }

    /// Builds the error for a setting with an invalid value. The value is not shown, because it may
    /// be a secret.
    pub(super) fn invalid(&self, name: &str, problem: &str) -> InvalidInput {
        InvalidInput(format!(
            "{}: {name}: {problem}",
            self.place(name).unwrap_or_default()
        ))
    }

    fn get<'a, T>(
        &'a self,
        name: &str,
        expected: &str,
        convert: impl FnOnce(&'a Tree) -> Option<T>,
    ) -> Result<Option<T>, InvalidInput> {
        let Some(setting) = self.settings.get(name) else {
            return Ok(None);
        };
        convert(&setting.tree)
            .map(Some)
            .ok_or_else(|| self.invalid(name, &format!("expected {expected}")))
    }

    /// Returns a string, unless it is empty.
    pub(super) fn text(&self, name: &str) -> Result<Option<&str>, InvalidInput> {
        Ok(self
            .get(name, "a quoted string", as_text)?
            .map(str::trim)
            .filter(|text| !text.is_empty()))
    }

    pub(super) fn bool(&self, name: &str) -> Result<Option<bool>, InvalidInput> {
        self.get(name, "true or false", |tree| match tree.value {
            Value::Bool(is_on) => Some(is_on),
            _ => None,
        })
    }

    pub(super) fn int(&self, name: &str) -> Result<Option<i64>, InvalidInput> {
        self.get(name, "an integer without quotes", |tree| match tree.value {
            Value::Integer(number) => Some(number),
            Value::Float(number) if number.fract() == 0.0 => Some(number as i64),
            _ => None,
        })
    }

    /// Returns a duration as it was written, after checking it.
    pub(super) fn duration(&self, name: &str) -> Result<Option<&str>, InvalidInput> {
        let text = self.text(name)?;
        match text.map(thane_config::duration::parse) {
            Some(Err(error)) => Err(self.invalid(name, &error.to_string())),
            _ => Ok(text),
        }
    }

    pub(super) fn texts(&self, name: &str) -> Result<Vec<&str>, InvalidInput> {
        let texts = self.get(name, "a list of strings", |tree| match &tree.value {
            Value::List(elements) => elements.iter().map(as_text).collect::<Option<Vec<_>>>(),
            _ => None,
        })?;
        Ok(texts
            .into_iter()
            .flatten()
            .map(str::trim)
            .filter(|text| !text.is_empty())
            .collect())
    }

    pub(super) fn map(&self, name: &str) -> Result<BTreeMap<&str, &str>, InvalidInput> {
        let map = self.get(name, "a map of strings", |tree| {
            block_entries(tree)?
                .into_iter()
                .map(|entry| Some((&*entry.name, as_text(&entry.tree)?)))
                .collect()
        })?;
        Ok(map.unwrap_or_default())
    }
}

pub(super) fn as_text(tree: &Tree) -> Option<&str> {
    match &tree.value {
        Value::Text(text) => Some(text),
        _ => None,
    }
}

/// Returns the entries of a block. Tools that convert HCL to JSON write a block as a list of maps.
pub(super) fn block_entries(tree: &Tree) -> Option<Vec<&Entry>> {
    match &tree.value {
        Value::Map(entries) => Some(entries.iter().collect()),
        Value::List(blocks) => Some(
            blocks
                .iter()
                .map(block_entries)
                .collect::<Option<Vec<_>>>()?
                .concat(),
        ),
        _ => None,
    }
}

fn unreadable(path: &Path, error: &io::Error) -> InvalidInput {
    InvalidInput(format!(
        "Error reading '{}': {}",
        path.display(),
        error_text(error)
    ))
}
