//! A JSON parser that matches Go's `encoding/json`, including the error messages that Serf shows to
//! operators.
//!
//! `serde_json` has different messages, and does not keep the positions that type errors need.

use super::DEPTH_MAX;
use super::tree::{Entry, Tree, Value};

/// Why the input is not valid JSON.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fault {
    /// The input ends too early. Go's message for this depends on the caller.
    End {
        /// Whether the input was empty or only whitespace.
        is_blank: bool,
    },
    /// A syntax error.
    Syntax {
        /// The error message, as Go words it.
        message: String,
        /// The byte offset of the error.
        at: usize,
    },
}

/// Parses input that consists of exactly one value.
///
/// # Errors
/// Returns the first syntax error. Anything after the value is an error.
pub fn only_value(text: &[u8]) -> Result<Tree, Fault> {
    let mut reader = Reader { text, at: 0 };
    let value = reader.value(0).map_err(|fault| match fault {
        Fault::End { .. } => Fault::End {
            is_blank: text.iter().all(|byte| is_space(*byte)),
        },
        syntax @ Fault::Syntax { .. } => syntax,
    })?;
    match reader.next_visible() {
        None => Ok(value),
        Some(_) => Err(reader.invalid("after top-level value")),
    }
}

fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\r' | b'\n')
}

struct Reader<'a> {
    text: &'a [u8],
    at: usize,
}

impl Reader<'_> {
    fn peek(&self) -> Option<u8> {
        self.text.get(self.at).copied()
    }

    /// Skips whitespace and peeks at the next byte.
    fn next_visible(&mut self) -> Option<u8> {
        while self.peek().is_some_and(is_space) {
            self.at += 1;
        }
        self.peek()
    }

    /// Takes the next byte if it is one of `wanted`.
    fn take(&mut self, wanted: &[u8]) -> bool {
        let is_there = self.peek().is_some_and(|byte| wanted.contains(&byte));
        self.at += usize::from(is_there);
        is_there
    }

    /// Like [`take`](Self::take), after any whitespace.
    fn take_visible(&mut self, wanted: &[u8]) -> bool {
        self.next_visible();
        self.take(wanted)
    }

    /// The error for an unexpected next byte.
    fn invalid(&self, context: &str) -> Fault {
        let Some(byte) = self.peek() else {
            return Fault::End { is_blank: false };
        };
        let shown = match byte {
            b'\'' => r"'\''".to_owned(),
            b'"' => "'\"'".to_owned(),
            // Go interprets the byte as a Latin 1 character.
            other => format!("'{}'", char::from(other).escape_debug()),
        };
        Fault::Syntax {
            message: format!("invalid character {shown} {context}"),
            at: self.at,
        }
    }

    fn value(&mut self, depth: usize) -> Result<Tree, Fault> {
        let first = self.next_visible();
        let at = self.at;
        if depth > DEPTH_MAX {
            return Err(Fault::Syntax {
                message: format!("more than {DEPTH_MAX} levels of nesting"),
                at,
            });
        }
        let value = match first {
            Some(b'{') => self.map(depth)?,
            Some(b'[') => self.list(depth)?,
            Some(b'"') => Value::Text(self.text()?),
            Some(b't') => self.literal("true", Value::Bool(true))?,
            Some(b'f') => self.literal("false", Value::Bool(false))?,
            Some(b'n') => self.literal("null", Value::Null)?,
            Some(b'-' | b'0'..=b'9') => self.number()?,
            _ => return Err(self.invalid("looking for beginning of value")),
        };
        Ok(Tree { at, value })
    }

    fn map(&mut self, depth: usize) -> Result<Value, Fault> {
        self.at += 1;
        let mut entries = Vec::new();
        if self.take_visible(b"}") {
            return Ok(Value::Map(entries));
        }
        loop {
            if self.next_visible() != Some(b'"') {
                return Err(self.invalid("looking for beginning of object key string"));
            }
            let at = self.at;
            let name = self.text()?;
            if !self.take_visible(b":") {
                return Err(self.invalid("after object key"));
            }
            let tree = self.value(depth + 1)?;
            entries.push(Entry { at, name, tree });
            if self.take_visible(b"}") {
                return Ok(Value::Map(entries));
            }
            if !self.take(b",") {
                return Err(self.invalid("after object key:value pair"));
            }
        }
    }

    fn list(&mut self, depth: usize) -> Result<Value, Fault> {
        self.at += 1;
        let mut elements = Vec::new();
        if self.take_visible(b"]") {
            return Ok(Value::List(elements));
        }
        loop {
            elements.push(self.value(depth + 1)?);
            if self.take_visible(b"]") {
                return Ok(Value::List(elements));
            }
            if !self.take(b",") {
                return Err(self.invalid("after array element"));
            }
        }
    }

    fn literal(&mut self, word: &str, value: Value) -> Result<Value, Fault> {
        for (number, expected) in word.bytes().enumerate() {
            if self.peek() != Some(expected) {
                let expected = char::from(expected);
                debug_assert!(number > 0, "the keyword was chosen by its first letter");
                return Err(self.invalid(&format!("in literal {word} (expecting '{expected}')")));
            }
            self.at += 1;
        }
        Ok(value)
    }

    fn number(&mut self) -> Result<Value, Fault> {
        let start = self.at;
        self.take(b"-");
        match self.peek() {
            // Characters after a leading zero do not belong to the number.
            Some(b'0') => self.at += 1,
            _ => self.digits("in numeric literal")?,
        }
        if self.take(b".") {
            self.digits("after decimal point in numeric literal")?;
        }
        if self.take(b"eE") {
            self.take(b"+-");
            self.digits("in exponent of numeric literal")?;
        }
        let digits = String::from_utf8_lossy(&self.text[start..self.at]);
        match digits.parse::<f64>() {
            Ok(number) if number.is_finite() => Ok(Value::Float(number)),
            _ => Err(Fault::Syntax {
                message: format!(
                    "json: cannot unmarshal number {digits} into Go value of type float64"
                ),
                at: start,
            }),
        }
    }

    /// Consumes one or more digits.
    fn digits(&mut self, context: &str) -> Result<(), Fault> {
        let start = self.at;
        while self.take(b"0123456789") {}
        if self.at > start {
            Ok(())
        } else {
            Err(self.invalid(context))
        }
    }

    /// Parses a quoted string. Invalid UTF-8 becomes U+FFFD.
    fn text(&mut self) -> Result<String, Fault> {
        self.at += 1;
        let mut bytes = Vec::new();
        loop {
            match self.peek() {
                None => return Err(Fault::End { is_blank: false }),
                Some(b'"') => {
                    self.at += 1;
                    return Ok(String::from_utf8_lossy(&bytes).into_owned());
                }
                Some(b'\\') => {
                    self.at += 1;
                    let character = self.escape()?;
                    bytes.extend(character.encode_utf8(&mut [0; 4]).bytes());
                }
                Some(0..0x20) => return Err(self.invalid("in string literal")),
                Some(byte) => {
                    bytes.push(byte);
                    self.at += 1;
                }
            }
        }
    }

    /// Parses an escape sequence after its backslash.
    fn escape(&mut self) -> Result<char, Fault> {
        let character = match self.peek() {
            Some(byte @ (b'"' | b'\\' | b'/')) => char::from(byte),
            Some(b'b') => '\u{8}',
            Some(b'f') => '\u{c}',
            Some(b'n') => '\n',
            Some(b'r') => '\r',
            Some(b't') => '\t',
            Some(b'u') => {
                self.at += 1;
                return self.code_point();
            }
            _ => return Err(self.invalid("in string escape code")),
        };
        self.at += 1;
        Ok(character)
    }

    /// Parses four hex digits, or two such escapes for a surrogate pair. An unpaired surrogate
    /// becomes U+FFFD.
    fn code_point(&mut self) -> Result<char, Fault> {
        let unit = self.hex_digits()?;
        if (0xd800..0xdc00).contains(&unit) && self.text[self.at..].starts_with(br"\u") {
            let behind_first = self.at;
            self.at += 2;
            let second = self.hex_digits()?;
            if (0xdc00..0xe000).contains(&second) {
                let code = 0x1_0000 + ((unit - 0xd800) << 10) + (second - 0xdc00);
                return Ok(char::from_u32(code).unwrap_or(char::REPLACEMENT_CHARACTER));
            }
            self.at = behind_first;
        }
        Ok(char::from_u32(unit).unwrap_or(char::REPLACEMENT_CHARACTER))
    }

    fn hex_digits(&mut self) -> Result<u32, Fault> {
        let mut unit = 0;
        for _digit in 0..4 {
            let digit = self.peek().and_then(|byte| char::from(byte).to_digit(16));
            unit = unit * 16
                + digit.ok_or_else(|| self.invalid(r"in \u hexadecimal character escape"))?;
            self.at += 1;
        }
        Ok(unit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn syntax(message: &str, at: usize) -> Fault {
        Fault::Syntax {
            message: message.to_owned(),
            at,
        }
    }

    #[test]
    fn values_are_parsed_with_their_positions() {
        let tree =
            only_value(br#" {"a": [true, null, -1.5e2], "b" : "x\n\u00e9\ud83d\ude00\ud800y"} "#)
                .unwrap();
        let Value::Map(entries) = &tree.value else {
            panic!("{tree:?}")
        };
        assert_eq!((tree.at, entries[0].at, entries[0].tree.at), (1, 2, 7));
        assert_eq!(entries[0].tree.value.to_string(), "[true <nil> -150]");
        assert_eq!(
            entries[1].tree.value,
            Value::Text("x\né😀\u{fffd}y".to_owned())
        );
        for text in ["{}", "[]", "0", "null", "\"\"", "[[], {}]"] {
            only_value(text.as_bytes()).unwrap();
        }
    }

    #[test]
    fn errors_are_worded_as_in_go() {
        for (text, message, at) in [
            (
                r#"{"node_name": }"#,
                "invalid character '}' looking for beginning of value",
                14,
            ),
            (
                "nope",
                "invalid character 'o' in literal null (expecting 'u')",
                1,
            ),
            (
                "{a}",
                "invalid character 'a' looking for beginning of object key string",
                1,
            ),
            (
                r#"{"a":1,}"#,
                "invalid character '}' looking for beginning of object key string",
                7,
            ),
            (r#"{"a" 1}"#, "invalid character '1' after object key", 5),
            (
                r#"{"a":1 "b""#,
                "invalid character '\"' after object key:value pair",
                7,
            ),
            ("[1 2", "invalid character '2' after array element", 3),
            ("[01]", "invalid character '1' after array element", 2),
            (
                "[1,]",
                "invalid character ']' looking for beginning of value",
                3,
            ),
            ("-x", "invalid character 'x' in numeric literal", 1),
            (
                "1.x",
                "invalid character 'x' after decimal point in numeric literal",
                2,
            ),
            (
                "1e+x",
                "invalid character 'x' in exponent of numeric literal",
                3,
            ),
            ("\"a\nb\"", r"invalid character '\n' in string literal", 2),
            (r#""\x""#, "invalid character 'x' in string escape code", 2),
            (
                r#""\u12g4""#,
                r"invalid character 'g' in \u hexadecimal character escape",
                5,
            ),
            (
                "'x'",
                r"invalid character '\'' looking for beginning of value",
                0,
            ),
            (
                "1e999",
                "json: cannot unmarshal number 1e999 into Go value of type float64",
                0,
            ),
        ] {
            assert_eq!(
                only_value(text.as_bytes()),
                Err(syntax(message, at)),
                "{text}"
            );
        }
        assert_eq!(
            only_value(b"{} x"),
            Err(syntax("invalid character 'x' after top-level value", 3))
        );
    }

    #[test]
    fn truncated_input_is_not_a_syntax_error() {
        for (text, is_blank) in [
            ("", true),
            (" \n", true),
            ("{", false),
            ("[1", false),
            ("\"a", false),
            ("tru", false),
        ] {
            assert_eq!(
                only_value(text.as_bytes()),
                Err(Fault::End { is_blank }),
                "{text:?}"
            );
        }
    }

    #[test]
    fn deep_nesting_is_refused() {
        let text = "[".repeat(100_000);
        let fault = only_value(text.as_bytes()).unwrap_err();
        assert_eq!(fault, syntax("more than 32 levels of nesting", 33));
    }
}
