//! The paths of the files that the agent writes, and the check that they are all distinct.

use std::path::{Path, PathBuf};

use anyhow::bail;

use super::config::Layer;
use super::config::keys::{
    DATA_DIR, DISABLE_TOPICS, KEYRING_FILE, RECORD, SNAPSHOT_PATH, TAGS_FILE,
};
use super::home;

/// The files that the agent writes.
#[derive(Debug, Default)]
pub(super) struct OwnFiles {
    pub(super) tags: Option<PathBuf>,
    pub(super) keyring: Option<PathBuf>,
    pub(super) snapshot: Option<PathBuf>,
    pub(super) record: Option<PathBuf>,
    pub(super) data_dir: Option<PathBuf>,
}

impl OwnFiles {
    /// Reads the paths from the configuration. `configurations` lists the files and directories
    /// that it came from.
    ///
    /// # Errors
    /// If a path is unusable, or is given for two purposes, so that one file would overwrite the
    /// other.
    pub(super) fn read(
        config: &Layer,
        configurations: &[String],
        warnings: &mut Vec<String>,
    ) -> anyhow::Result<Self> {
        let path = |key| config.text(key).map(home::expand).transpose();
        let mut files = Self {
            tags: path(TAGS_FILE)?,
            keyring: path(KEYRING_FILE)?,
            snapshot: path(SNAPSHOT_PATH)?,
            record: path(RECORD)?,
            data_dir: path(DATA_DIR)?,
        };
        let named = [
            ("-tags-file", &files.tags),
            ("-keyring-file", &files.keyring),
            ("-snapshot", &files.snapshot),
            ("-record", &files.record),
        ];
        let configurations = configurations
            .iter()
            .filter_map(|path| home::expand(path).ok());
        let mut seen: Vec<_> = configurations
            .filter(|path| path.is_file())
            .map(|path| ("-config-file", place(&path)))
            .collect();
        for (flag, path) in named
            .into_iter()
            .filter_map(|(flag, path)| Some((flag, path.as_deref()?)))
        {
            let place = place(path);
            if let Some((other, _place)) = seen.iter().find(|(_flag, taken)| *taken == place) {
                bail!(
                    "Error: {other} and {flag} both name {}; use a separate file for each",
                    path.display()
                );
            }
            seen.push((flag, place));
        }
        // In Serf, `/dev/null` disables the snapshot. Replacing that file would replace the device.
        if files.snapshot.as_deref() == Some(Path::new("/dev/null")) {
            warnings.push("Warning: -snapshot=/dev/null has no effect; omit the flag".to_owned());
            files.snapshot = None;
        }
        if files.data_dir.is_some() && config.bool(DISABLE_TOPICS) {
            warnings
                .push("Warning: -data-dir has no effect because disable_topics is set".to_owned());
            files.data_dir = None;
        }
        if let Some(directory) = files.tags.as_deref().and_then(missing_directory) {
            warnings.push(format!(
                "Warning: directory '{}' does not exist, so tags cannot be saved; create it, or \
                 change -tags-file",
                directory.display()
            ));
        }
        Ok(files)
    }
}

/// Canonicalizes a path that may not exist yet, so that two paths to the same file compare equal.
fn place(path: &Path) -> PathBuf {
    if let Ok(place) = path.canonicalize() {
        return place;
    }
    let directory = thane::files::parent_of(path);
    match (directory.canonicalize(), path.file_name()) {
        (Ok(directory), Some(name)) => directory.join(name),
        _ => path.to_owned(),
    }
}

fn missing_directory(path: &Path) -> Option<&Path> {
    path.parent()
        .filter(|parent| !parent.as_os_str().is_empty() && !parent.exists())
}

#[cfg(test)]
mod tests {
    use tempfile::tempdir;

    use super::super::settings::{Settings, flags};

    fn read(arguments: &[String]) -> anyhow::Result<Settings> {
        Settings::read(&flags().parse(arguments).unwrap())
    }

    #[test]
    fn one_file_cannot_serve_two_purposes() {
        let directory = tempdir().unwrap();
        std::fs::write(directory.path().join("k"), "[]").unwrap();
        std::os::unix::fs::symlink("k", directory.path().join("link")).unwrap();
        let flag =
            |flag: &str, name: &str| format!("-{flag}={}", directory.path().join(name).display());
        for (first, second, message) in [
            (
                flag("tags-file", "new"),
                flag("record", "new"),
                "Error: -tags-file and -record both name ",
            ),
            (
                flag("snapshot", "link"),
                flag("keyring-file", "k"),
                "Error: -keyring-file and -snapshot both name ",
            ),
        ] {
            let refused = read(&[first, second]).unwrap_err().to_string();
            assert!(
                refused.starts_with(message) && refused.ends_with("a separate file for each"),
                "{refused}"
            );
        }
        std::fs::write(directory.path().join("c.json"), "{\"node_name\": \"a\"}").unwrap();
        let refused = read(&[flag("config-file", "c.json"), flag("tags-file", "c.json")])
            .unwrap_err()
            .to_string();
        assert!(
            refused.starts_with("Error: -config-file and -tags-file both name "),
            "{refused}"
        );
        assert!(
            read(&[
                flag("snapshot", "s"),
                flag("tags-file", "t"),
                flag("record", "r")
            ])
            .is_ok()
        );
    }

    #[test]
    fn paths_that_persist_nothing_cause_a_warning() {
        let found = read(&[
            "-snapshot=/dev/null".to_owned(),
            "-tags-file=$HOME/tags.json".to_owned(),
        ])
        .unwrap();
        assert!(found.snapshot_path.is_none());
        assert_eq!(
            found.warnings,
            [
                "Warning: -snapshot=/dev/null has no effect; omit the flag",
                "Warning: directory '$HOME' does not exist, so tags cannot be saved; create it, or \
                 change -tags-file",
            ]
        );
    }
}
