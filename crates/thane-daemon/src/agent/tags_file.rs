//! The file that persists tags set at runtime. (Serf: `agent.go`, loadTagsFile and writeTagsFile.)
//!
//! Differs from Serf, which overwrites the file before it knows whether the tags fit. Here the
//! caller checks first, and the file is replaced atomically, so a full disk or a power failure
//! loses nothing.

use std::io;
use std::path::{Path, PathBuf};

use anyhow::{anyhow, bail};
use thane::{Tags, files};
use thane_term::format::json;
use thane_term::hostport::error_text;

use super::config::{contents, text_map};

/// Maximum file size. Valid tags take less than 4 KiB, even when fully escaped.
const FILE_BYTES_MAX: u64 = 64 * 1024;

/// A tags file that may not exist yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TagsFile(PathBuf);

impl TagsFile {
    pub(super) fn new(path: impl Into<PathBuf>) -> Self {
        Self(path.into())
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    /// Reads the tags, or returns `None` if the file does not exist.
    ///
    /// # Errors
    /// Serf's message, if the file cannot be read or decoded.
    pub(super) fn load(&self) -> anyhow::Result<Option<Tags>> {
        let text = match contents(&self.0, FILE_BYTES_MAX) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => {
                bail!(
                    "Failed to read tags file: open {}: {}",
                    self.0.display(),
                    error_text(&error)
                );
            }
        };
        let tags = decode(&text).map_err(|reason| {
            anyhow!(
                "Failed to decode tags file: {reason}; {} must be one JSON object with string \
                 values, such as {{\"role\": \"web\"}}",
                self.0.display()
            )
        })?;
        Ok(Some(tags))
    }

    /// Replaces the contents of the file.
    ///
    /// # Errors
    /// Serf's message, if the write fails. The old contents are left intact.
    pub(super) fn save(&self, tags: &Tags) -> anyhow::Result<()> {
        files::replace(&self.0, encode(tags).as_bytes()).map_err(|error| {
            anyhow!(
                "Failed to write tags file: open {}: {}; the tags are unchanged: check that the \
                 file and its directory are writable and that the disk is not full",
                self.0.display(),
                error_text(&error)
            )
        })
    }
}

/// Decodes a tags file.
///
/// # Errors
/// Go's message for invalid JSON or a wrong type.
pub fn decode(text: &[u8]) -> anyhow::Result<Tags> {
    text_map(text)
}

/// Encodes tags as Go does: sorted, indented by two spaces, with HTML characters escaped and no
/// trailing newline.
pub fn encode(tags: &Tags) -> String {
    json(tags)
        .unwrap_or_else(|error| unreachable!("a map of strings always serializes to JSON: {error}"))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use tempfile::tempdir;

    use super::*;

    fn tags(pairs: &[(&str, &str)]) -> Tags {
        pairs
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .collect()
    }

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn files_look_as_serf_writes_them() {
        assert_eq!(encode(&tags(&[])), "{}");
        assert_eq!(
            encode(&tags(&[("b", "<&>"), ("a", "1")])),
            "{\n  \"a\": \"1\",\n  \"b\": \"\\u003c\\u0026\\u003e\"\n}"
        );
    }

    #[test]
    fn saved_tags_are_loaded() {
        let directory = tempdir().unwrap();
        let file = TagsFile::new(directory.path().join("t.json"));
        assert_eq!(file.load().unwrap(), None);
        let saved = tags(&[("a", "<ü\u{2028}\u{1f}\"\\>"), ("role", "web")]);
        file.save(&saved).unwrap();
        assert_eq!(file.load().unwrap(), Some(saved));
        assert_eq!(mode(file.path()), 0o600);
        assert!(!directory.path().join("t.json.thane.tmp").exists());
    }

    #[test]
    fn modes_and_links_stay() {
        let directory = tempdir().unwrap();
        let real = directory.path().join("real");
        let link = directory.path().join("link");
        fs::write(&real, "{}").unwrap();
        fs::set_permissions(&real, fs::Permissions::from_mode(0o644)).unwrap();
        std::os::unix::fs::symlink(&real, &link).unwrap();
        TagsFile::new(&link).save(&tags(&[("a", "1")])).unwrap();
        assert_eq!(fs::read_to_string(&real).unwrap(), "{\n  \"a\": \"1\"\n}");
        assert!(mode(&real) == 0o644 && fs::symlink_metadata(&link).unwrap().is_symlink());
    }

    /// A save that fails at any point leaves the old contents. Here it fails because a directory
    /// has the name of the temporary file.
    #[test]
    fn a_failed_save_loses_nothing() {
        let directory = tempdir().unwrap();
        let file = TagsFile::new(directory.path().join("t.json"));
        file.save(&tags(&[("a", "1")])).unwrap();
        fs::create_dir(directory.path().join("t.json.thane.tmp")).unwrap();
        let reason = file.save(&tags(&[("b", "2")])).unwrap_err().to_string();
        assert!(
            reason.starts_with("Failed to write tags file: open "),
            "{reason}"
        );
        assert_eq!(file.load().unwrap(), Some(tags(&[("a", "1")])));
    }

    #[test]
    fn bad_content_is_refused_in_serfs_words() {
        let directory = tempdir().unwrap();
        for (text, message) in [
            (
                "nope",
                "invalid character 'o' in literal null (expecting 'u')",
            ),
            ("", "unexpected end of JSON input"),
            (
                "{\"a\":1}",
                "json: cannot unmarshal number into Go value of type string",
            ),
            (
                "[]",
                "json: cannot unmarshal array into Go value of type map[string]string",
            ),
            ("{} x", "invalid character 'x' after top-level value"),
        ] {
            fs::write(directory.path().join("t.json"), text).unwrap();
            let reason = TagsFile::new(directory.path().join("t.json"))
                .load()
                .unwrap_err()
                .to_string();
            assert!(
                reason.starts_with(&format!("Failed to decode tags file: {message}; ")),
                "{text}: {reason}"
            );
        }
    }
}
