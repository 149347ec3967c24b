//! Validates the keyring file before the node reads it, so that problems are reported with Serf's
//! messages. An agent with `encrypt_key` gets a keyring file in its data directory.

use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{anyhow, bail};
use thane::files::replace;
use thane::{Key, Keyring};
use thane_term::hostport::error_text;
use thane_wire::keyring_file::{encode, parse};
use tracing::warn;

use super::config::{contents, text_list};
use crate::base64_key;

/// Maximum file size. A key is at most 44 characters long.
const FILE_BYTES_MAX: u64 = 1024 * 1024;
/// The keyring in the data directory, and the file that records which `encrypt_key` it started
/// from.
const SAVED: &str = "gossip.keyring";
const SAVED_ORIGIN: &str = "gossip.keyring.origin";

/// Returns the keyring file in which an agent with the `configured` key keeps its rotations. The
/// file starts over when that key changes, so that the configuration still takes effect.
pub(super) fn in_data_dir(directory: &Path, configured: &Key) -> io::Result<PathBuf> {
    let path = directory.join(SAVED);
    let origin = directory.join(SAVED_ORIGIN);
    let initial = encode(&Keyring::new([configured.clone()]));
    if origin.try_exists()? && path.try_exists()? && fs::read(&origin)? == initial.as_bytes() {
        if parse(&fs::read(&path)?).is_ok_and(|ring| ring.keys().first() != Some(configured)) {
            warn!(
                target: "agent",
                "encrypt_key has been rotated, so the agent uses the keys in {}; set encrypt_key \
                 to the current key, which the agent needs if it loses that file",
                path.display()
            );
        }
    } else {
        // The origin is invalid in between, in case the agent crashes.
        replace(&origin, b"")?;
        replace(&path, initial.as_bytes())?;
        replace(&origin, initial.as_bytes())?;
    }
    Ok(path)
}

/// Counts the keys in a file. (Serf: `agent.go`, loadKeyringFile.)
///
/// # Errors
/// If the file cannot be read or is not a list of keys.
pub(super) fn count(path: &Path) -> anyhow::Result<usize> {
    let shown = path.display();
    let content = contents(path, FILE_BYTES_MAX).map_err(|error| {
        let action = if error.kind() == io::ErrorKind::NotFound {
            "stat"
        } else {
            "open"
        };
        anyhow!(
            "{action} {shown}: {}; -keyring-file must name a file with a JSON list of keys",
            error_text(&error)
        )
    })?;
    let remedy = format!(
        "{shown} must be a JSON list of keys from 'thane keygen', with the primary key first"
    );
    let keys = text_list(&content)
        .map_err(|reason| anyhow!("Failed to decode keyring file: {reason}; {remedy}"))?;
    for (number, text) in keys.iter().enumerate() {
        let number = number + 1;
        let bytes = base64_key::decode(text).map_err(|reason| {
            anyhow!("Failed to decode key from keyring: {reason}; check key {number}: {remedy}")
        })?;
        Key::new(&bytes).map_err(|reason| {
            anyhow!("Failed to restore keyring: {reason}; check key {number}: {remedy}")
        })?;
    }
    if keys.is_empty() {
        bail!("Keyring file contains no keys; {remedy}");
    }
    Ok(keys.len())
}

#[cfg(test)]
mod tests {
    use tempfile::tempdir;

    use super::*;

    #[test]
    fn a_rotation_is_kept_until_the_configured_key_changes() {
        let directory = tempdir().unwrap();
        let [old, rotated, new] = [1, 2, 3].map(|byte| Key::new(&[byte; 32]).unwrap());
        let keys_at_start = |configured| {
            let path = in_data_dir(&directory.path().join(""), configured).unwrap();
            parse(&fs::read(path).unwrap()).unwrap().keys().to_vec()
        };
        assert_eq!(keys_at_start(&old), std::slice::from_ref(&old));
        fs::write(
            directory.path().join(SAVED),
            encode(&Keyring::new([rotated.clone()])),
        )
        .unwrap();
        assert_eq!(keys_at_start(&old), [rotated]);
        for configured in [&new, &old] {
            assert_eq!(keys_at_start(configured), std::slice::from_ref(configured));
        }
    }

    #[test]
    fn files_are_refused_in_serfs_words_with_a_remedy() {
        let directory = tempdir().unwrap();
        let path = directory.path().join("k.json");
        assert!(count(&path).unwrap_err().to_string().starts_with(&format!(
            "stat {}: no such file or directory; ",
            path.display()
        )));
        for (text, message) in [
            (
                "{",
                "Failed to decode keyring file: unexpected end of JSON input; ",
            ),
            (
                "{}",
                "Failed to decode keyring file: json: cannot unmarshal object into Go value of \
                 type []string; ",
            ),
            (
                "[5]",
                "Failed to decode keyring file: json: cannot unmarshal number into Go value of \
                 type string; ",
            ),
            (
                "[\"%%\"]",
                "Failed to decode key from keyring: illegal base64 data at input byte 0; check key \
                 1: ",
            ),
            (
                "[\"YWJj\"]",
                "Failed to restore keyring: key size must be 16, 24 or 32 bytes; check key 1: ",
            ),
            ("[]", "Keyring file contains no keys; "),
        ] {
            fs::write(&path, text).unwrap();
            let found = count(&path).unwrap_err().to_string();
            assert!(
                found.starts_with(message) && found.contains("thane keygen"),
                "{text}: {found}"
            );
        }
        fs::write(&path, "[\"MDEyMzQ1Njc4OWFiY2RlZg==\"]\n").unwrap();
        assert_eq!(count(&path).unwrap(), 1);
    }
}
