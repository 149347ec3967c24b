//! `cargo xtask tidy`: automates the tedious parts of code review.

mod checkers;
mod crates;
mod features;
mod links;
mod modules;
mod pages;
mod text;

use crate::{Outcome, arguments::Arguments, compat, release};
use anyhow::{Context as _, Result};
use std::{
    fs,
    path::{Path, PathBuf},
};

/// Files longer than this get a note, since they may need splitting. This is not an error.
const LONG_FILE_LINES: usize = 900;

/// Directories to skip, because they hold no source. Hidden directories are handled in
/// [`files_below`].
const SKIPPED_FOLDERS: [&str; 1] = ["target"];

/// One text file of the repository.
#[derive(Debug)]
struct Source {
    /// Relative to the repository's root.
    path: PathBuf,
    text: String,
}

pub(crate) fn run(mut arguments: Arguments) -> Result<Outcome> {
    let bless = arguments.flag("--bless");
    arguments.finish()?;
    if bless {
        crates::bless()?;
    }
    let complaints = check()?;
    for complaint in &complaints {
        println!("{complaint}");
    }
    println!("tidy: {} complaints", complaints.len());
    Ok(Outcome::held_if(complaints.is_empty()))
}

/// Returns all problems, each as a line with its location and fix. Long files are only printed as
/// notes.
pub(crate) fn check() -> Result<Vec<String>> {
    let mut sources = Vec::new();
    files_below(Path::new("."), &mut sources)?;
    for source in &sources {
        let lines = source.text.lines().count();
        if lines > LONG_FILE_LINES
            && source
                .path
                .extension()
                .is_some_and(|extension| extension == "rs")
        {
            println!(
                "    note: {} has {lines} lines; consider splitting it",
                source.path.display()
            );
        }
    }
    let mut complaints = crates::check()?;
    complaints.extend(features::check(&sources)?);
    complaints.extend(compat::check_topics_in_source()?);
    for source in &sources {
        complaints.extend(text::check(source));
    }
    complaints.extend(release::check_versions()?);
    complaints.extend(links::check(&sources));
    complaints.extend(modules::check(&sources));
    complaints.extend(pages::check(&sources));
    complaints.extend(checkers::check(&sources));
    Ok(complaints)
}

/// Collects the text files under `folder`, in sorted order.
fn files_below(folder: &Path, sources: &mut Vec<Source>) -> Result<()> {
    let unreadable = || format!("cannot read the directory {}", folder.display());
    let mut entries = fs::read_dir(folder)
        .with_context(unreadable)?
        .collect::<Result<Vec<_>, _>>()?;
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        let name = entry.file_name();
        let name = name.to_string_lossy();
        let path = entry.path();
        if entry.file_type()?.is_dir() {
            let hidden = name.starts_with('.') && ![".ci", ".cargo", ".github"].contains(&&*name);
            if !hidden && !SKIPPED_FOLDERS.contains(&&*name) {
                files_below(&path, sources)?;
            }
        } else if name == ".git" {
            // In a worktree, `.git` is a file that contains a machine-specific path.
        } else if let Ok(text) =
            String::from_utf8(fs::read(&path).with_context(|| path.display().to_string())?)
        {
            let path = path.strip_prefix(".").unwrap_or(&path).to_owned();
            sources.push(Source { path, text });
        }
    }
    Ok(())
}
