//! A template, its output file, and the commands that run when the file changes.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{anyhow, bail};
use thane::files::with_suffix;
use thane_term::output::Failure;

use super::shell;

/// A template and its file.
#[derive(Debug)]
pub(super) struct Target {
    pub(super) template: PathBuf,
    pub(super) path: PathBuf,
    /// Runs after the file has changed.
    command: Option<String>,
    /// Must succeed before the file is replaced.
    check: Option<String>,
    /// Maximum run time of the command, and of the check.
    timeout: Option<Duration>,
    /// Whether the command still has to run successfully for the current contents.
    is_due: AtomicBool,
}

/// The result of a successful write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Written {
    /// The file already had these contents.
    Unchanged,
    New,
}

impl Target {
    /// Parses `IN:OUT` or `IN:OUT:COMMAND`.
    pub(super) fn parse(
        text: &str,
        check: Option<&str>,
        timeout: Option<Duration>,
    ) -> Result<Self, Failure> {
        let mut parts = text.splitn(3, ':').filter(|part| !part.is_empty());
        let (Some(template), Some(path)) = (parts.next(), parts.next()) else {
            let message = format!("'{text}' does not name a template and a file.");
            return Err(Failure::with_hint(
                message,
                "Write IN:OUT or IN:OUT:COMMAND.",
            ));
        };
        let command = parts.next().map(str::to_owned);
        let refused = |why: &str| Err(Failure::new(format!("'{path}' {why}.")));
        if fs::metadata(path).is_ok_and(|found| !found.is_file()) {
            return refused("is not a regular file, so it cannot be replaced");
        }
        if fs::canonicalize(template)
            .is_ok_and(|template| fs::canonicalize(path).ok() == Some(template))
        {
            return refused("is the template itself");
        }
        Ok(Self {
            template: template.into(),
            path: path.into(),
            command,
            check: check.map(str::to_owned),
            timeout,
            is_due: AtomicBool::new(false),
        })
    }

    /// Replaces the file if `text` differs and the check accepts it, and then runs the command.
    pub(super) fn write(&self, text: &str) -> anyhow::Result<Written> {
        if fs::read(&self.path).is_ok_and(|present| present == text.as_bytes()) {
            return if self.is_due.load(Ordering::Relaxed) {
                self.follow_up()
            } else {
                Ok(Written::Unchanged)
            };
        }
        if let Some(check) = &self.check {
            let candidate = with_suffix(&self.path, ".new");
            let written = thane::files::replace(&candidate, text.as_bytes());
            written.map_err(|error| anyhow!("cannot write {}: {error}", candidate.display()))?;
            let accepted = self.run(
                &check.replace("{}", &quoted(&candidate)),
                "not replaced: the check",
            );
            drop(fs::remove_file(&candidate));
            accepted?;
        }
        // A new file gets its mode from the umask, and an existing file keeps its mode.
        let is_made = File::create_new(&self.path).is_ok();
        if let Err(error) = thane::files::replace(&self.path, text.as_bytes()) {
            if is_made {
                drop(fs::remove_file(&self.path));
            }
            bail!("not replaced: {error}");
        }
        self.follow_up()
    }

    /// Runs the command after a change. It is retried on later calls until it succeeds.
    fn follow_up(&self) -> anyhow::Result<Written> {
        self.is_due.store(self.command.is_some(), Ordering::Relaxed);
        if let Some(command) = &self.command {
            self.run(command, "written, but the command")?;
        }
        self.is_due.store(false, Ordering::Relaxed);
        Ok(Written::New)
    }

    fn run(&self, command: &str, context: &str) -> anyhow::Result<()> {
        shell::run(command, self.timeout).map_err(|error| anyhow!("{context} '{command}' {error}"))
    }
}

/// Quotes a path for the shell.
fn quoted(path: &Path) -> String {
    format!("'{}'", path.display().to_string().replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use tempfile::tempdir;

    use super::*;

    #[test]
    fn a_file_changes_only_if_the_check_accepts_it() {
        let folder = tempdir().unwrap();
        let path = folder.path().join("it's.conf");
        let marker = folder.path().join("told");
        let text = format!("in:{}:echo again >> '{}'", path.display(), marker.display());
        let target = Target::parse(&text, Some("grep -q good {}"), None).unwrap();
        assert_eq!(target.write("good").unwrap(), Written::New);
        assert_eq!(target.write("good").unwrap(), Written::Unchanged);
        assert!(
            target
                .write("bad")
                .unwrap_err()
                .to_string()
                .contains("the check 'grep")
        );
        assert_eq!(
            (fs::read(&path).unwrap(), fs::read(&marker).unwrap()),
            (b"good".to_vec(), b"again\n".to_vec())
        );
        assert_eq!(
            fs::read_dir(folder.path()).unwrap().count(),
            2,
            "nothing is left behind"
        );
        assert!(Target::parse("only", None, None).is_err());
    }
}
