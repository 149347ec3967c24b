//! The directory that receives the translated files. Either all of them are written, or none.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use thane_config::document::folder::{self, FILE_BYTES_MAX};
use thane_config::document::{self, Format, Value};
use thane_daemon::agent::validation::{Findings, validate_contents};
use thane_wire::text;

use crate::new_files::{self, Access, NewFile};

/// The settings that could open the agent to more clients than Consul admitted, if another file in
/// the directory sets them.
const OPENING: [&str; 7] = [
    "acl_anonymous_policy",
    "acl_dns_policy",
    "dns_addr",
    "http_addr",
    "http_trusted_network",
    "metrics_addr",
    "rpc_addr",
];

/// A file to write.
#[derive(Debug)]
pub(crate) struct OutputFile {
    pub(crate) name: &'static str,
    pub(super) document: serde_json::Value,
    pub(super) access: Access,
}

impl OutputFile {
    pub(super) fn new(name: &'static str, document: serde_json::Value, access: Access) -> Self {
        Self {
            name,
            document,
            access,
        }
    }

    fn contents(&self) -> Vec<u8> {
        format!("{:#}\n", self.document).into_bytes()
    }
}

/// A configuration directory, which may not exist yet.
#[derive(Debug)]
pub(crate) struct Destination {
    directory: PathBuf,
    /// The configuration files that are already there, by path and contents.
    existing: Vec<(String, Vec<u8>)>,
}

impl Destination {
    /// Reads the configuration that the directory already has, because the agent will read it too.
    ///
    /// # Errors
    /// If the directory exists but cannot be read.
    pub(crate) fn open(directory: PathBuf) -> io::Result<Self> {
        let paths = match folder::documents(&directory) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            listed => listed?,
        };
        let read = |path: &PathBuf| {
            Ok((
                path.display().to_string(),
                folder::contents(path, FILE_BYTES_MAX)?,
            ))
        };
        Ok(Self {
            directory,
            existing: paths.iter().map(read).collect::<io::Result<_>>()?,
        })
    }

    /// A destination without files, for a dry run that names no directory.
    pub(crate) fn none() -> Self {
        Self {
            directory: PathBuf::new(),
            existing: Vec::new(),
        }
    }

    pub(crate) fn path_of(&self, file: &OutputFile) -> PathBuf {
        self.directory.join(file.name)
    }

    /// Describes the files that cannot be written because their names are taken.
    pub(super) fn conflicts(&self, files: &[OutputFile]) -> Vec<String> {
        let paths = files.iter().map(|file| self.path_of(file));
        let taken = paths.filter(|path| {
            !self.directory.as_os_str().is_empty() && path.symlink_metadata().is_ok()
        });
        taken
            .map(|path| {
                format!(
                    "{} already exists. Remove it, or pass a different -out.",
                    path.display()
                )
            })
            .collect()
    }

    /// Validates the directory as it would be with these files, and warns about the settings that
    /// its other files add or replace.
    pub(super) fn validate_with(&self, files: &[OutputFile]) -> Findings {
        let new = files
            .iter()
            .map(|file| (self.path_of(file).display().to_string(), file.contents()));
        let mut all: Vec<_> = self.existing.iter().cloned().chain(new).collect();
        all.sort_unstable();
        let mut findings = validate_contents(&all);
        for (name, contents) in &self.existing {
            let mut shared = keys(name, contents);
            let opening: Vec<_> = OPENING
                .into_iter()
                .filter(|key| shared.iter().any(|own| own == key))
                .collect();
            if !opening.is_empty() {
                let opening = opening.join(", ");
                findings.warnings.push(format!(
                    "{name} sets {opening}, so the agent may be less protected than Consul. Review \
                     that file."
                ));
            }
            shared.retain(|key| !matches!(&**key, "services" | "checks"));
            shared.retain(|key| files.iter().any(|file| file.document.get(key).is_some()));
            if !shared.is_empty() {
                let shared = shared.join(", ");
                findings.warnings.push(format!(
                    "{name} also sets {shared}. The file whose name sorts last takes precedence."
                ));
            }
        }
        findings
    }

    /// Writes the files. After an error, it removes whatever it has created.
    ///
    /// # Errors
    /// A message for the user.
    pub(crate) fn write(&self, files: &[OutputFile]) -> anyhow::Result<()> {
        // The secrets come first, so that an interruption never leaves a configuration that runs
        // without them.
        let files = files.iter().rev().map(|file| NewFile {
            name: file.name.to_owned(),
            contents: file.contents(),
            access: file.access,
        });
        new_files::create(&self.directory, &files.collect::<Vec<_>>())
    }
}

/// Returns the top-level keys of a configuration file, or none if it is malformed.
fn keys(name: &str, contents: &[u8]) -> Vec<String> {
    let format = Format::of(Path::new(name)).unwrap_or(Format::Json);
    match text::decode(contents)
        .ok()
        .and_then(|text| document::parse(&text, format).ok())
        .map(|tree| tree.value)
    {
        Some(Value::Map(entries)) => entries.into_iter().map(|entry| entry.name).collect(),
        _ => Vec::new(),
    }
}
