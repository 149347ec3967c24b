//! Loading of the files given by `-config-file` and `-config-dir`. (Serf: `config.go`,
//! `ReadConfigPaths`.)

use std::path::{Path, PathBuf};
use std::{fmt, fs, io};

use anyhow::{anyhow, bail};
use thane_api::exposure::Exposure;
use thane_config::document::folder::{self, FILE_BYTES_MAX, contents};
use thane_config::document::{self, Format, place};
use thane_services::definition::files as definitions;
use thane_services::definition::files::{Definitions, Problem, has_definitions};
use thane_term::hostport::error_text;
use thane_wire::text;

use super::decode::{Fault, Refusal, decode};
use super::layer::Layer;
use super::{consul, keys};
use crate::agent::home;

/// The reason why a file cannot be used.
#[derive(Debug)]
pub(in crate::agent) enum Rejected {
    /// The file's service or check definitions have these problems.
    Definitions {
        file: String,
        problems: Vec<Problem>,
    },
    /// The file cannot be read or parsed, or its settings are invalid. The message includes the
    /// file name.
    Other(String),
}

impl From<String> for Rejected {
    fn from(message: String) -> Self {
        Self::Other(message)
    }
}

impl Rejected {
    /// One message for each problem.
    fn messages(&self) -> Vec<String> {
        match self {
            Self::Definitions { problems, .. } => problems.iter().map(Problem::to_string).collect(),
            Self::Other(message) => vec![message.clone()],
        }
    }
}

impl std::error::Error for Rejected {}

impl fmt::Display for Rejected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Self::Definitions { file, .. } = self {
            write!(f, "Error decoding '{file}': ")?;
        }
        f.write_str(&self.messages().join("\n"))
    }
}

/// The contents of a file: either settings or definitions, never both.
type Contents = (Layer, Definitions);

/// Reads files and the files in directories, in the given order. Returns their settings, and the
/// services and checks that they define.
///
/// # Errors
/// The message for the first file that cannot be used.
pub(super) fn read(paths: &[String]) -> anyhow::Result<(Vec<Layer>, Definitions)> {
    combine(paths.iter().flat_map(|path| read_path(path)))
}

/// Like [`read`], but for files that are already in memory, given by name and contents.
///
/// # Errors
/// The message for the first file that cannot be used.
pub(super) fn read_contents(
    files: &[(String, Vec<u8>)],
) -> anyhow::Result<(Vec<Layer>, Definitions)> {
    combine(
        files
            .iter()
            .map(|(name, contents)| understand(name, contents)),
    )
}

fn combine(
    files: impl Iterator<Item = Result<Contents, Rejected>>,
) -> anyhow::Result<(Vec<Layer>, Definitions)> {
    let files: Result<(Vec<_>, Vec<_>), _> = files.collect();
    let (mut layers, defined) = files?;
    // Merging two hosts' files would give the agent one host's name and the other's token.
    let with_token = layers
        .iter()
        .filter(|layer| layer.text(keys::JOIN_TOKEN).is_some());
    if let [first, second, ..] = with_token
        .flat_map(|layer| &layer.secret_files)
        .collect::<Vec<_>>()[..]
        && first != second
    {
        let first = first.display();
        let second = second.display();
        bail!(
            "Error: {first} and {second} both set join_token; keep only the file that is meant for \
             this host"
        );
    }
    let mut defined = Definitions::merged(defined);
    let mut notes = Layer::default();
    for note in defined.notes.drain(..) {
        notes.warnings.push(format!("Warning: {note}"));
    }
    layers.push(notes);
    Ok((layers, defined))
}

/// The problems of all files that [`read`] would reject.
pub(in crate::agent) fn file_errors(paths: &[String]) -> Vec<String> {
    let rejected = paths
        .iter()
        .flat_map(|path| read_path(path))
        .filter_map(Result::err);
    rejected.flat_map(|rejected| rejected.messages()).collect()
}

/// Reads a file, or each file in a directory.
fn read_path(given: &str) -> Vec<Result<Contents, Rejected>> {
    match list(given) {
        Ok((path, files)) if files.is_empty() => {
            let mut nothing = Layer::default();
            nothing.warnings.push(format!(
                "Warning: '{path}' contains no *.json, *.hcl or *.toml files, so it has no effect"
            ));
            vec![Ok((nothing, Definitions::default()))]
        }
        Ok((_, files)) => files.iter().map(|file| read_file(file)).collect(),
        Err(error) => vec![Err(error.to_string().into())],
    }
}

/// Returns the expanded path, for use in messages, and the files to read from it.
fn list(given: &str) -> anyhow::Result<(String, Vec<PathBuf>)> {
    let path = home::expand(given)?;
    let shown = path.display().to_string();
    let unreadable = |error: io::Error| {
        anyhow!(
            "Error reading '{shown}': open {shown}: {}",
            error_text(&error)
        )
    };
    let is_directory = fs::metadata(&path).map_err(unreadable)?.is_dir();
    let files = if is_directory {
        folder::documents(&path).map_err(unreadable)?
    } else {
        vec![path]
    };
    Ok((shown, files))
}

fn read_file(path: &Path) -> Result<Contents, Rejected> {
    let shown = path.display().to_string();
    let text = contents(path, FILE_BYTES_MAX).map_err(|error| {
        format!(
            "Error reading '{shown}': open {shown}: {}",
            error_text(&error)
        )
    })?;
    let (mut layer, definitions) = understand(&shown, &text)?;
    layer.set_file(path);
    Ok((layer, definitions))
}

/// Decodes a file that contains either settings or definitions. The format is JSON unless the
/// extension says otherwise.
///
/// # Errors
/// The first error with its position, formatted for display. For a definition file, all errors are
/// reported.
pub(in crate::agent) fn understand(shown: &str, file: &[u8]) -> Result<Contents, Rejected> {
    let text =
        &*text::decode(file).map_err(|reason| format!("Error decoding '{shown}': {reason}"))?;
    let format = Format::of(Path::new(shown)).unwrap_or(Format::Json);
    let tree = document::parse(text, format).map_err(|error| error.in_file(shown, text))?;
    if has_definitions(&tree, format) {
        let defined = definitions::read(shown, text, &tree, format).map_err(|problems| {
            Rejected::Definitions {
                file: shown.to_owned(),
                problems,
            }
        })?;
        let mut layer = Layer::default();
        layer
            .ignored
            .extend(consul::ignored_protections(shown, text, &tree));
        return Ok((layer, defined));
    }
    let found = decode(&tree, format == Format::Toml).map_err(|refusal| {
        let explanation = explain(shown, text, refusal);
        if consul::is_agent_configuration(&tree) {
            format!(
                "{explanation}\nThis looks like the configuration of a Consul agent. {}",
                Exposure::CONSUL_REMEDY
            )
        } else {
            explanation
        }
    })?;
    let mut layer = found.layer;
    // An empty file is valid TOML, but it can also be the result of a full disk.
    if text.trim().is_empty() {
        layer
            .warnings
            .push(format!("Warning: '{shown}' is empty, so it has no effect"));
    }
    for (at, note) in found.notes {
        layer
            .warnings
            .push(format!("Warning: {}: {note}", place(shown, text, at)));
    }
    for (at, key) in found.blank {
        layer
            .empty_key_sources
            .push(format!("{key} at {}", place(shown, text, at)));
    }
    Ok((layer, Definitions::default()))
}

/// Formats Serf's messages, followed by the position and suggested fix for each.
fn explain(shown: &str, text: &str, refusal: Refusal) -> String {
    let remedies = |faults: &[Fault]| {
        let mut remedies: Vec<_> = faults.iter().flat_map(|fault| &fault.remedies).collect();
        remedies.sort_unstable();
        let lines = remedies
            .iter()
            .map(|(at, remedy)| format!("{}: {remedy}", place(shown, text, *at)));
        lines.collect::<Vec<_>>()
    };
    match refusal {
        Refusal::One(fault) => {
            let remedies = remedies(std::slice::from_ref(&fault));
            format!(
                "Error decoding '{shown}': {}; at {}",
                fault.message,
                remedies.join("; ")
            )
        }
        Refusal::Many(faults) => {
            let messages: Vec<_> = faults
                .iter()
                .map(|fault| format!("* {}", fault.message))
                .collect();
            format!(
                "Error decoding '{shown}': {} error(s) decoding:\n\n{}\n\n{}",
                faults.len(),
                messages.join("\n"),
                remedies(&faults).join("\n")
            )
        }
    }
}
