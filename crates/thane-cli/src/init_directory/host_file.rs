//! A host's file from `thane init`, which keeps its comments and its layout when it is edited.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use thane::access::Record;
use thane::identity::JoinToken;
use thane_config::document::{self, Format, Value};
use thane_term::output::Failure;
use toml_edit::{Array, DocumentMut, Item};

use crate::signed_change::read_text;

const JOIN_TOKEN: &str = "join_token";
const RECORDS: &str = "operator_records";
const SEEDS: &str = "retry_join";
const VOTERS: &str = "voters";

/// The settings that commands change.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Settings {
    pub(super) voters: Vec<String>,
    pub(super) seeds: Vec<String>,
    pub(super) records: Vec<Record>,
}

#[derive(Debug)]
pub(super) struct HostFile {
    pub(super) path: PathBuf,
    pub(super) token: JoinToken,
    pub(super) public_keys: Vec<String>,
    settings: Settings,
    document: DocumentMut,
}

impl HostFile {
    /// Reads a TOML file. Returns `None` if it has no join token.
    pub(super) fn read(path: &Path) -> Result<Option<Self>, Failure> {
        let text = read_text(&path.to_string_lossy())?;
        Self::parse(path, &text).map_err(|error| unusable(path, format_args!("{error:#}")))
    }

    fn parse(path: &Path, text: &str) -> anyhow::Result<Option<Self>> {
        // The full error quotes a line, which may have the token.
        let document: DocumentMut = text
            .parse()
            .map_err(|error: toml_edit::TomlError| anyhow::anyhow!("{}", error.message()))?;
        let Some(token) = strings(&document, JOIN_TOKEN)?.pop() else {
            return Ok(None);
        };
        let decode = |encoded: &String| anyhow::Ok(Record::decode(&STANDARD.decode(encoded)?)?);
        let records = strings(&document, RECORDS)?;
        let records: anyhow::Result<_> = records.iter().map(decode).collect();
        let settings = Settings {
            voters: strings(&document, VOTERS)?,
            seeds: strings(&document, SEEDS)?,
            records: records.map_err(|error| error.context(RECORDS))?,
        };
        Ok(Some(Self {
            path: path.to_owned(),
            token: token.parse()?,
            public_keys: strings(&document, "operator_public_keys")?,
            settings,
            document,
        }))
    }

    /// Changes the settings. Returns the new text, unless they have stayed the same.
    pub(super) fn edit(&mut self, change: impl Fn(&mut Settings)) -> Option<String> {
        let before = self.settings.clone();
        change(&mut self.settings);
        let Self {
            settings, document, ..
        } = self;
        if settings.voters != before.voters {
            set(document, VOTERS, Array::from_iter(&settings.voters));
        }
        if settings.seeds != before.seeds {
            set(document, SEEDS, Array::from_iter(&settings.seeds));
        }
        if settings.records != before.records {
            let records = settings.records.iter();
            let mut lines = Array::from_iter(records.map(|it| STANDARD.encode(it.as_bytes())));
            for line in lines.iter_mut() {
                line.decor_mut().set_prefix("\n  ");
            }
            lines.set_trailing("\n");
            set(document, RECORDS, lines);
        }
        (*settings != before).then(|| document.to_string())
    }
}

/// Fails for a host's file in another format than TOML, which would miss every change.
pub(super) fn reject_other_format(path: &Path, format: Format) -> Result<(), Failure> {
    let text = read_text(&path.to_string_lossy())?;
    // Policies and other documents may be kept in the same directory.
    match document::parse(&text, format).map(|tree| tree.value) {
        Ok(Value::Map(entries)) if entries.iter().any(|it| it.name == JOIN_TOKEN) => {
            Err(unusable(path, "only TOML files can be updated"))
        }
        _ => Ok(()),
    }
}

pub(super) fn unusable(path: &Path, reason: impl Display) -> Failure {
    Failure::with_hint(
        format!("Cannot use '{}': {reason}", path.display()),
        "Nothing was changed. Correct the file, or move it out of the operator key's directory.",
    )
}

/// Reads a setting that is missing, a string, or a list of strings.
fn strings(document: &DocumentMut, name: &str) -> anyhow::Result<Vec<String>> {
    let Some(item) = document.get(name) else {
        return Ok(Vec::new());
    };
    let strings: Option<Vec<_>> = match item.as_array() {
        Some(array) => array.iter().map(toml_edit::Value::as_str).collect(),
        None => item.as_str().map(|one| vec![one]),
    };
    let strings = strings.ok_or_else(|| anyhow::anyhow!("{name} must consist of strings"))?;
    Ok(strings.into_iter().map(str::to_owned).collect())
}

fn set(document: &mut DocumentMut, name: &str, mut list: Array) {
    if let Some(old) = document.get(name).and_then(Item::as_value) {
        *list.decor_mut() = old.decor().clone();
    }
    document[name] = toml_edit::value(list);
}
