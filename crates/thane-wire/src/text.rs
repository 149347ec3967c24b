//! Decodes the text files that users supply.
//!
//! Windows editors and shells write a byte-order mark, followed by UTF-8 or UTF-16. Bytes from a
//! legacy code page are rejected, because their meaning depends on the machine that wrote them.
//!
//! ```
//! use thane_wire::text;
//!
//! assert_eq!(text::decode(b"\xef\xbb\xbfnode = 1")?, "node = 1");
//! assert_eq!(text::decode(b"\xff\xfea\x00=\x001\x00")?, "a=1");
//! let refused = text::decode(b"role = \"K\xfcche\"").unwrap_err();
//! assert_eq!((refused.line, refused.column), (1, 10));
//! # Ok::<(), text::TextError>(())
//! ```

use std::borrow::Cow;

use thiserror::Error;

/// The first position at which a file is not text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("the text is not UTF-8 at line {line}, column {column}: save the file as UTF-8")]
pub struct TextError {
    /// The line, starting at 1.
    pub line: usize,
    /// The column in characters, starting at 1.
    pub column: usize,
}

/// Decodes a file as UTF-8, or as its byte-order mark says. Line endings are preserved.
///
/// # Errors
/// If the file is malformed, or has a NUL character, as binary and damaged files do.
pub fn decode(file: &[u8]) -> Result<Cow<'_, str>, TextError> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(file);
    let is_fault = |c| c == '\0' || is_malformed && c == char::REPLACEMENT_CHARACTER;
    let Some(fault) = text.find(is_fault) else {
        return Ok(text);
    };
    let mut lines = text[..fault].split('\n');
    let column = lines.next_back().unwrap_or_default().chars().count() + 1;
    let line = lines.count() + 1;
    Err(TextError { line, column })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "{\"tags\": {\"ort\": \"Küche 😀 \u{fffd}\"}}\r\n";

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn a_byte_order_mark_selects_the_encoding() {
        let marked = format!("\u{feff}{TEXT}");
        for file in [
            TEXT.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
        ] {
            assert_eq!(decode(&file).as_deref(), Ok(TEXT), "{file:?}");
        }
        for nothing in [&b""[..], b"\xef\xbb\xbf", b"\xff\xfe", b"\xfe\xff"] {
            assert_eq!(decode(nothing).as_deref(), Ok(""));
        }
    }

    #[test]
    fn invalid_text_is_rejected_with_its_position() {
        let half_a_pair = [&utf16("\u{feff}a\nbc", u16::to_le_bytes)[..], b"\x00\xd8"].concat();
        for (file, line, column) in [
            (&b"a = 1\nb = \"K\xfcche\""[..], 2, 7),
            (b"\xef\xbb\xbf\x93quoted\x94", 1, 1),
            (&half_a_pair, 2, 3),
            (&utf16("no mark", u16::to_le_bytes), 1, 2),
            (b"\xff\xfe\x00\x00a\x00\x00\x00", 1, 1),
            (b"a = 1\n\x00\x00\x00", 2, 1),
        ] {
            assert_eq!(decode(file), Err(TextError { line, column }), "{file:?}");
        }
    }
}
