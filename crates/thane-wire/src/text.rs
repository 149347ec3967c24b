//! Decodes user-edited text files, with clear errors for unsupported encodings.
//!
//! Windows editors and shells write a byte-order mark or UTF-16, and both are accepted. Bytes from
//! a legacy code page are rejected with their position, because their meaning depends on the
//! machine that wrote them and a guess could be wrong.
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
use std::fmt;

use thiserror::Error;

/// The UTF-8 byte-order mark.
const MARK: &[u8] = b"\xef\xbb\xbf";

/// Why a file cannot be decoded as text, and where.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("{what} at line {line}, column {column}: save the file as UTF-8")]
pub struct TextError {
    /// The fault.
    pub what: Fault,
    /// The line, starting at 1.
    pub line: usize,
    /// The column in characters, starting at 1.
    pub column: usize,
}

/// The reason that a file is not valid text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fault {
    /// A byte that is not valid UTF-8, usually a letter in a legacy code page.
    NotUtf8(u8),
    /// UTF-16 that ends in the middle of a character, or has an unpaired surrogate.
    BrokenUtf16,
    /// The text is UTF-32, which is hardly ever used.
    Utf32,
    /// A zero byte, which never appears in text. The file is binary, or was damaged by a power
    /// failure.
    Zero,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotUtf8(byte) => {
                write!(f, "the text is not UTF-8: found byte 0x{byte:02X}")?;
                // Windows-1252 and Latin 1, the most common code pages, agree from 0xA0 up.
                if *byte >= 0xa0 {
                    write!(f, " ('{}' in Windows-1252 and Latin 1)", char::from(*byte))?;
                }
                Ok(())
            }
            Self::BrokenUtf16 => {
                f.write_str("the text is UTF-16 and contains an incomplete character")
            }
            Self::Utf32 => f.write_str("the text is UTF-32"),
            Self::Zero => f.write_str("the file is binary or damaged: found a NUL byte"),
        }
    }
}

/// Decodes a file in UTF-8, or in UTF-16 of either byte order. An optional byte-order mark is
/// removed, and line endings are preserved.
///
/// # Errors
/// If the file is not valid text. The error gives the first invalid position.
pub fn decode(file: &[u8]) -> Result<Cow<'_, str>, TextError> {
    let utf16 = |file: &[u8], unit: fn([u8; 2]) -> u16| decode_utf16(file, unit).map(Cow::Owned);
    match file {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => Err(TextError {
            what: Fault::Utf32,
            line: 1,
            column: 1,
        }),
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        // Without a byte order mark: every file that Thane reads begins with an ASCII character,
        // and none contains zeros.
        [1..=0x7f, 0, 1..=0xff, 0, ..] | [1..=0x7f, 0] => utf16(file, u16::from_le_bytes),
        [0, 1..=0x7f, 0, 1..=0xff, ..] | [0, 1..=0x7f] => utf16(file, u16::from_be_bytes),
        _ => decode_utf8(file.strip_prefix(MARK).unwrap_or(file)).map(Cow::Borrowed),
    }
}

fn decode_utf8(file: &[u8]) -> Result<&str, TextError> {
    let (what, at) = match str::from_utf8(file) {
        Ok(text) => match text.find('\0') {
            None => return Ok(text),
            Some(at) => (Fault::Zero, at),
        },
        Err(error) => (
            Fault::NotUtf8(file[error.valid_up_to()]),
            error.valid_up_to(),
        ),
    };
    let (line, column) = position(&file[..at]);
    Err(TextError { what, line, column })
}

fn decode_utf16(file: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, TextError> {
    let (units, rest) = file.as_chunks::<2>();
    let mut text = String::with_capacity(file.len());
    let broken = |text: &str, what: Fault| {
        let (line, column) = position(text.as_bytes());
        TextError { what, line, column }
    };
    for character in char::decode_utf16(units.iter().map(|bytes| unit(*bytes))) {
        match character {
            Ok('\0') => return Err(broken(&text, Fault::Zero)),
            Ok(character) => text.push(character),
            Err(_half_a_pair) => return Err(broken(&text, Fault::BrokenUtf16)),
        }
    }
    if rest.is_empty() {
        Ok(text)
    } else {
        Err(broken(&text, Fault::BrokenUtf16))
    }
}

/// The line and column just after this text, starting at 1 as in editors.
fn position(before: &[u8]) -> (usize, usize) {
    let mut lines = before.split(|byte| *byte == b'\n');
    let last = String::from_utf8_lossy(lines.next_back().unwrap_or_default());
    (lines.count() + 1, last.chars().count() + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "{\"tags\": {\"ort\": \"Küche 😀\"}}\r\n";

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn every_form_of_unicode_gives_the_same_text() {
        let marked = format!("\u{feff}{TEXT}");
        for file in [
            TEXT.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            utf16(TEXT, u16::to_le_bytes),
            utf16(TEXT, u16::to_be_bytes),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
        ] {
            assert_eq!(decode(&file).as_deref(), Ok(TEXT), "{file:?}");
        }
        for nothing in [&b""[..], MARK, b"\xff\xfe", b"\xfe\xff"] {
            assert_eq!(decode(nothing).as_deref(), Ok(""));
        }
    }

    #[test]
    fn invalid_text_is_rejected_with_its_position() {
        let half_a_pair = [&utf16("a\nbc", u16::to_le_bytes)[..], b"\x00\xd8"].concat();
        for (file, message) in [
            (
                &b"a = 1\nb = \"K\xfcche\""[..],
                "the text is not UTF-8: found byte 0xFC ('ü' in Windows-1252 and Latin 1) at line \
                 2, column 7: save the file as UTF-8",
            ),
            (
                b"\xef\xbb\xbf\x93quoted\x94",
                "the text is not UTF-8: found byte 0x93 at line 1, column 1: save the file as \
                 UTF-8",
            ),
            (
                &half_a_pair,
                "the text is UTF-16 and contains an incomplete character at line 2, column 3: save \
                 the file as UTF-8",
            ),
            (
                b"a\x00b\x00c",
                "the text is UTF-16 and contains an incomplete character at line 1, column 3: save \
                 the file as UTF-8",
            ),
            (
                b"\xff\xfe\x00\x00a\x00\x00\x00",
                "the text is UTF-32 at line 1, column 1: save the file as UTF-8",
            ),
            (
                b"a = 1\n\x00\x00\x00",
                "the file is binary or damaged: found a NUL byte at line 2, column 1: save the \
                 file as UTF-8",
            ),
        ] {
            assert_eq!(decode(file).unwrap_err().to_string(), message);
        }
        assert!(decode(&[0; 100]).is_err());
    }
}
