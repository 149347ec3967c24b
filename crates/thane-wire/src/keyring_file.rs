//! The keyring file: a JSON array of base64 keys, with the primary key first.
//!
//! A node loads its keys from this file at startup, and rewrites it after every keyring change.
//! (Serf: `keymanager.go` writes it, `cmd/serf/command/agent/agent.go` reads it.)
//!
//! ```
//! use thane_wire::keyring_file;
//!
//! let text = "[\n  \"WbL6oaTPom+7RG7Q/INbJWKy09OLar/Hf2SuOAdoQE4=\"\n]";
//! let ring = keyring_file::parse(text.as_bytes())?;
//! assert_eq!(ring.keys().len(), 1);
//! assert_eq!(keyring_file::encode(&ring), text);
//! # Ok::<(), keyring_file::KeyringFileError>(())
//! ```

#[cfg(feature = "encryption")]
mod json;

use thiserror::Error;

use crate::{KeyError, Keyring};

/// Why a keyring file was rejected. The messages start like Serf's, and never contain a key.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum KeyringFileError {
    /// The file is not valid JSON.
    #[error("Failed to decode keyring file: {0}")]
    Json(String),
    /// The file is JSON, but not an array of strings.
    #[error("Failed to decode keyring file: found {found}, expected {wanted}")]
    Shape {
        /// The type that was found, for example "an object".
        found: &'static str,
        /// The expected type.
        wanted: &'static str,
    },
    /// An empty array.
    #[error("Keyring file contains no keys")]
    NoKeys,
    /// A string that is not base64.
    #[error("Failed to decode key from keyring: key {number}: {error}")]
    Base64 {
        /// The position of the key, starting at 1.
        number: usize,
        /// The error.
        error: KeyError,
    },
    /// A key of the wrong length.
    #[error("Failed to restore keyring: {error} (key {number})")]
    Length {
        /// The position of the key, starting at 1.
        number: usize,
        /// The error.
        error: KeyError,
    },
}

/// Parses a keyring file. Duplicate keys are ignored.
///
/// # Errors
/// If the file is not a JSON array of strings, is empty, or contains a string that is not the
/// base64 encoding of 16, 24 or 32 bytes.
pub fn parse(file: &[u8]) -> Result<Keyring, KeyringFileError> {
    #[cfg(feature = "encryption")]
    return json::parse(file);
    #[cfg(not(feature = "encryption"))]
    {
        _ = file;
        Err(KeyringFileError::Json(KeyError::Unsupported.to_string()))
    }
}

/// Encodes a keyring file: one key per line, indented by two spaces, with no trailing newline. An
/// empty keyring produces `[]`, which [`parse`] rejects.
pub fn encode(ring: &Keyring) -> String {
    if ring.is_empty() {
        return "[]".to_owned();
    }
    // Base64 has no character that JSON escapes.
    let lines: Vec<_> = ring
        .keys()
        .iter()
        .map(|key| format!("  \"{}\"", key.to_base64()))
        .collect();
    format!("[\n{}\n]", lines.join(",\n"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Key;

    const TWO: &str = "[\n  \"5K9OtfP7efFrNKe5WCQvXvnaXJ5cWP0SvXiwe0kkjM4=\",\n  \
                       \"WbL6oaTPom+7RG7Q/INbJWKy09OLar/Hf2SuOAdoQE4=\"\n]";

    fn refusal(text: &str) -> String {
        parse(text.as_bytes()).unwrap_err().to_string()
    }

    #[test]
    fn a_file_that_serf_wrote_comes_back_as_it_was() {
        let ring = parse(TWO.as_bytes()).unwrap();
        assert_eq!(ring.keys().len(), 2);
        assert_eq!(
            ring.primary().unwrap().to_base64(),
            "5K9OtfP7efFrNKe5WCQvXvnaXJ5cWP0SvXiwe0kkjM4="
        );
        assert_eq!(encode(&ring), TWO);
    }

    #[test]
    fn any_json_layout_is_read() {
        let ring =
            parse(br#" ["Zm9vYmFyYmF6cXV1eDEyMw\u003d=" , "Zm9vYmFyYmF6cXV1eDEyMw=="] "#).unwrap();
        assert_eq!(ring.keys(), [Key::new(b"foobarbazquux123").unwrap()]);
    }

    #[test]
    fn a_file_saved_on_windows_is_read() {
        let ring = parse(TWO.as_bytes()).unwrap();
        let windows = TWO.replace('\n', "\r\n");
        let marked = format!("\u{feff}{windows}\r\n");
        let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for file in [windows.as_bytes(), marked.as_bytes(), &utf16] {
            assert_eq!(parse(file).unwrap().keys(), ring.keys());
        }
    }

    #[test]
    fn errors_identify_the_problem_and_the_key() {
        assert_eq!(refusal("[]"), "Keyring file contains no keys");
        assert_eq!(refusal("null"), "Keyring file contains no keys");
        assert!(refusal("[").starts_with("Failed to decode keyring file: EOF"));
        assert!(refusal("").starts_with("Failed to decode keyring file: "));
        assert_eq!(
            refusal("{}"),
            "Failed to decode keyring file: found an object, expected an array of keys in base64"
        );
        assert_eq!(
            refusal("[1]"),
            "Failed to decode keyring file: found a number, expected a key in base64"
        );
        assert_eq!(
            refusal(r#"["Zm9vYmFyYmF6cXV1eDEyMw==", "Zm9v"]"#),
            "Failed to restore keyring: key size must be 16, 24 or 32 bytes (key 2)"
        );
        assert!(refusal(r#"["!"]"#).starts_with("Failed to decode key from keyring: key 1: "));
    }

    #[test]
    fn refusals_never_show_a_key() {
        let secret = "5K9OtfP7efFrNKe5WCQvXvnaXJ5cWP0SvXiwe0kkjM4=";
        for text in [
            format!("\"{secret}\""),
            format!("[\"{secret}\""),
            format!("[[\"{secret}\"]]"),
            format!("[\"{secret}x\"]"),
        ] {
            assert!(!refusal(&text).contains("5K9O"), "{text}");
        }
    }
}
