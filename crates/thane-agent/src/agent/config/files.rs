//! The files that `-config-file` and `-config-dir` name. (Serf: `config.go`, `ReadConfigPaths`.)

use std::fs;
use std::io;
use std::path::Path;

use thane_config::document::folder::{self, FILE_BYTES_MAX, contents};
use thane_config::document::{self, Format, place};
use thane_services::definition::files as definitions;
use thane_services::definition::files::{Definitions, Problem, has_definitions};
use thane_wire::text;

use super::decode::{Fault, Refusal, decode};
use super::layer::Layer;
use crate::agent::home;
use crate::hostport::error_text;

/// Reads files, and the files of directories, in this order: their settings, and the services and checks that they define.
///
/// # Errors
/// The first that cannot be read or understood, with the place in it, as it is to be shown.
pub(super) fn read(paths: &[String]) -> Result<(Vec<Layer>, Definitions), String> {
    let (mut layers, mut defined) = (Vec::new(), Vec::new());
    let mut add = |(layer, definitions)| {
        layers.push(layer);
        defined.push(definitions);
    };
    for given in paths {
        let path = &home::expand(given)?.display().to_string();
        let unreadable =
            |error: &io::Error| format!("Error reading '{path}': open {path}: {}", error_text(error));
        if fs::metadata(path).map_err(|error| unreadable(&error))?.is_dir() {
            let files = folder::documents(Path::new(path)).map_err(|error| unreadable(&error))?;
            if files.is_empty() {
                let mut nothing = Layer::default();
                nothing.warn(format!(
                    "Warning: there is no *.json and no *.toml in '{path}', so that it sets nothing"
                ));
                add((nothing, Definitions::default()));
            }
            for file in files {
                add(read_file(&file)?);
            }
        } else {
            add(read_file(Path::new(path))?);
        }
    }
    let mut defined = Definitions::merged(defined);
    let mut notes = Layer::default();
    for note in defined.notes.drain(..) {
        notes.warn(format!("Warning: {note}"));
    }
    layers.push(notes);
    Ok((layers, defined))
}

fn read_file(path: &Path) -> Result<(Layer, Definitions), String> {
    let shown = path.display().to_string();
    let text = contents(path, FILE_BYTES_MAX)
        .map_err(|error| format!("Error reading '{shown}': open {shown}: {}", error_text(&error)))?;
    understand(&shown, &text)
}

/// Decodes a file, which has either settings or definitions. It is JSON unless its name says otherwise.
///
/// # Errors
/// The first error with its position, or all of a definition file, as it is to be shown.
pub(in crate::agent) fn understand(shown: &str, file: &[u8]) -> Result<(Layer, Definitions), String> {
    let text = &*text::decode(file).map_err(|reason| format!("Error decoding '{shown}': {reason}"))?;
    let format = Format::of(Path::new(shown)).unwrap_or(Format::Json);
    let tree = document::parse(text, format).map_err(|error| error.in_file(shown, text))?;
    if has_definitions(&tree, format) {
        let defined = definitions::read(shown, text, &tree, format).map_err(|problems| {
            let lines: Vec<_> = problems.iter().map(Problem::to_string).collect();
            format!("Error decoding '{shown}': {}", lines.join("\n"))
        })?;
        return Ok((Layer::default(), defined));
    }
    let found = decode(&tree, format == Format::Toml).map_err(|refusal| explain(shown, text, refusal))?;
    let mut layer = found.layer;
    // In TOML that is no mistake, but it is also what a full disk leaves.
    if text.trim().is_empty() {
        layer.warn(format!("Warning: '{shown}' is empty, so that it sets nothing"));
    }
    for (at, note) in found.notes {
        layer.warn(format!("Warning: {}: {note}", place(shown, text, at)));
    }
    for (at, key) in found.blank {
        layer.ask_in_vain(format!("{key} at {}", place(shown, text, at)));
    }
    Ok((layer, Definitions::default()))
}

/// Serf's sentences, and then where and what to do.
fn explain(shown: &str, text: &str, refusal: Refusal) -> String {
    let remedies = |faults: &[Fault]| {
        let mut remedies: Vec<&(usize, String)> = faults.iter().flat_map(|fault| &fault.remedies).collect();
        remedies.sort_unstable();
        let lines = remedies.iter().map(|(at, remedy)| format!("{}: {remedy}", place(shown, text, *at)));
        lines.collect::<Vec<_>>()
    };
    match refusal {
        Refusal::One(fault) => {
            let remedies = remedies(std::slice::from_ref(&fault));
            format!("Error decoding '{shown}': {}; at {}", fault.message, remedies.join("; "))
        }
        Refusal::Many(faults) => {
            let messages: Vec<String> = faults.iter().map(|fault| format!("* {}", fault.message)).collect();
            format!(
                "Error decoding '{shown}': {} error(s) decoding:\n\n{}\n\n{}",
                faults.len(),
                messages.join("\n"),
                remedies(&faults).join("\n")
            )
        }
    }
}
