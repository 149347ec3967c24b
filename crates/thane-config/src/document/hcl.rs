//! A parser for HCL 1, the syntax of Consul and Nomad definitions: entries, blocks, lists and
//! comments.
//!
//! A block is an entry whose value is a map, and may be repeated. As in HCL's library, each label
//! of a block adds a nested map.

use super::tree::{Entry, Tree, Value};
use super::{DEPTH_MAX, SyntaxError};

/// Parses a document.
///
/// # Errors
/// Returns the first syntax error.
pub(super) fn document(text: &str) -> Result<Tree, SyntaxError> {
    let mut reader = Reader { text, at: 0 };
    Ok(Tree {
        at: 0,
        value: Value::Map(reader.entries(None, 0)?),
    })
}

struct Reader<'a> {
    text: &'a str,
    at: usize,
}

impl<'a> Reader<'a> {
    fn rest(&self) -> &'a str {
        self.text.get(self.at..).unwrap_or_default()
    }

    fn peek(&self) -> Option<char> {
        self.rest().chars().next()
    }

    fn take(&mut self) -> Option<char> {
        let next = self.peek()?;
        self.at += next.len_utf8();
        Some(next)
    }

    /// Consumes characters while they match.
    fn take_while(&mut self, fits: impl Fn(char) -> bool) -> &'a str {
        let rest = self.rest();
        let taken = &rest[..rest.find(|c| !fits(c)).unwrap_or(rest.len())];
        self.at += taken.len();
        taken
    }

    /// Skips whitespace and comments, and peeks at the next character.
    fn next_visible(&mut self) -> Result<Option<char>, SyntaxError> {
        loop {
            self.take_while(|c| matches!(c, ' ' | '\t' | '\r' | '\n'));
            let rest = self.rest();
            if rest.starts_with('#') || rest.starts_with("//") {
                // Some files end lines with only a carriage return, and would otherwise be one long
                // comment.
                self.take_while(|c| !matches!(c, '\r' | '\n'));
            } else if let Some(comment) = rest.strip_prefix("/*") {
                let end = comment
                    .find("*/")
                    .ok_or_else(|| self.error("unterminated comment: */ is missing"))?;
                self.at += "/*".len() + end + "*/".len();
            } else {
                return Ok(rest.chars().next());
            }
        }
    }

    fn error(&self, message: impl Into<String>) -> SyntaxError {
        SyntaxError::new(message, self.at)
    }

    /// The error for an unexpected next character.
    fn unexpected(&self, wanted: &str) -> SyntaxError {
        match self.peek() {
            None => self.error(format!("expected {wanted}, found the end of the file")),
            Some('\'' | '“' | '”' | '„' | '‟' | '«' | '»' | '‘' | '’') => {
                self.error("strings must be in straight double quotes, \"like this\"")
            }
            Some('\u{a0}') => {
                self.error("found a no-break space; replace it with an ordinary space")
            }
            Some(found) => self.error(format!(
                "expected {wanted}, found '{}'",
                found.escape_debug()
            )),
        }
    }

    /// Parses the entries of the file, or of the map that starts at the offset `opened`.
    fn entries(&mut self, opened: Option<usize>, depth: usize) -> Result<Vec<Entry>, SyntaxError> {
        let mut entries = Vec::new();
        loop {
            match (self.next_visible()?, opened) {
                (None, None) => return Ok(entries),
                (None, Some(opened)) => {
                    return Err(SyntaxError::new(
                        "this { is never closed: a } is missing",
                        opened,
                    ));
                }
                (Some('}'), Some(_)) => {
                    self.at += 1;
                    return Ok(entries);
                }
                (Some('}'), None) => return Err(self.error("this } has no matching {")),
                _ => {}
            }
            entries.push(self.entry(depth)?);
            if self.next_visible()? == Some(',') {
                self.at += 1;
            }
        }
    }

    fn entry(&mut self, depth: usize) -> Result<Entry, SyntaxError> {
        let mut names = vec![(self.at, self.name()?)];
        let tree = loop {
            match self.next_visible()? {
                Some('=') if names.len() == 1 => {
                    self.at += 1;
                    self.next_visible()?;
                    break self.value(depth + 1)?;
                }
                Some('{') => break self.value(depth + names.len())?,
                Some(next) if next == '"' || is_letter(next) => {
                    if depth + names.len() > DEPTH_MAX {
                        return Err(self.too_deep());
                    }
                    names.push((self.at, self.name()?));
                }
                _ => return Err(self.unexpected("= or {")),
            }
        };
        // Each label wraps what follows it in a map.
        let mut names = names.into_iter().rev();
        let (at, name) = names.next().unwrap_or_default();
        let innermost = Entry { at, name, tree };
        Ok(names.fold(innermost, |inner, (at, name)| Entry {
            at,
            name,
            tree: Tree {
                at: inner.at,
                value: Value::Map(vec![inner]),
            },
        }))
    }

    fn name(&mut self) -> Result<String, SyntaxError> {
        match self.peek() {
            Some('"') => self.quoted(),
            Some(first) if is_letter(first) => Ok(self.word().to_owned()),
            _ => Err(self.unexpected("a key")),
        }
    }

    fn word(&mut self) -> &'a str {
        self.take_while(|c| c.is_alphanumeric() || matches!(c, '_' | '-' | '.'))
    }

    fn too_deep(&self) -> SyntaxError {
        self.error(format!("more than {DEPTH_MAX} levels of nesting"))
    }

    /// Parses the value that starts at the next character.
    fn value(&mut self, depth: usize) -> Result<Tree, SyntaxError> {
        let at = self.at;
        if depth > DEPTH_MAX {
            return Err(self.too_deep());
        }
        let value = match self.peek() {
            Some('{') => {
                self.at += 1;
                Value::Map(self.entries(Some(at), depth)?)
            }
            Some('[') => self.list(depth)?,
            Some('"') => Value::Text(self.quoted()?),
            Some('<') => Value::Text(self.heredoc()?),
            Some('-' | '0'..='9') => self.number()?,
            Some(first) if is_letter(first) => match self.word() {
                "true" => Value::Bool(true),
                "false" => Value::Bool(false),
                word => {
                    let message =
                        format!("strings must be in double quotes: \"{}\"", shortened(word));
                    return Err(SyntaxError::new(message, at));
                }
            },
            _ => return Err(self.unexpected("a value")),
        };
        Ok(Tree { at, value })
    }

    fn list(&mut self, depth: usize) -> Result<Value, SyntaxError> {
        let opened = self.at;
        self.at += 1;
        let mut elements = Vec::new();
        loop {
            match self.next_visible()? {
                Some(']') => {
                    self.at += 1;
                    return Ok(Value::List(elements));
                }
                None => {
                    return Err(SyntaxError::new(
                        "this [ is never closed: a ] is missing",
                        opened,
                    ));
                }
                _ => elements.push(self.value(depth + 1)?),
            }
            match self.next_visible()? {
                Some(',') => self.at += 1,
                Some(']') | None => {}
                _ => return Err(self.unexpected("a comma or ]")),
            }
        }
    }

    /// Parses a number as Go does, with the prefix `0x` for hexadecimal and `0` for octal.
    fn number(&mut self) -> Result<Value, SyntaxError> {
        let at = self.at;
        let mut before = ' ';
        let rest = self.rest();
        let end = rest.find(|c: char| {
            let is_sign = matches!(c, '-' | '+') && matches!(before, ' ' | 'e' | 'E');
            before = c;
            !(is_sign || c.is_alphanumeric() || matches!(c, '.' | '_'))
        });
        let written = &rest[..end.unwrap_or(rest.len())];
        self.at += written.len();
        let (sign, digits) = written
            .strip_prefix('-')
            .map_or(("", written), |digits| ("-", digits));
        let whole = match digits.as_bytes() {
            [b'0', b'x' | b'X', ..] => i64::from_str_radix(&format!("{sign}{}", &digits[2..]), 16),
            [b'0', b'0'..=b'9', ..] if !digits.contains(['.', 'e', 'E']) => {
                i64::from_str_radix(written, 8)
            }
            _ => written.parse(),
        };
        let is_decimal =
            digits.starts_with(|c: char| c.is_ascii_digit()) && digits.contains(['.', 'e', 'E']);
        let decimal = || {
            written
                .parse()
                .ok()
                .filter(|number: &f64| is_decimal && number.is_finite())
        };
        match whole {
            Ok(number) => Ok(Value::Integer(number)),
            Err(_no_integer) => decimal().map(Value::Float).ok_or_else(|| {
                let shown = shortened(written);
                let message =
                    format!("{shown} is not a number; if it is a string, put it in double quotes");
                SyntaxError::new(message, at)
            }),
        }
    }

    /// Parses a quoted string. Inside `${ }`, which other tools interpolate, quotes and backslashes
    /// have no special meaning.
    fn quoted(&mut self) -> Result<String, SyntaxError> {
        let opened = self.at;
        self.at += 1;
        let mut text = String::new();
        let mut braces = 0_usize;
        loop {
            match self.take() {
                Some('"') if braces == 0 => return Ok(text),
                None | Some('\n') if braces == 0 => {
                    let message = "unterminated string: a closing double quote is missing";
                    return Err(SyntaxError::new(message, opened));
                }
                None => {
                    return Err(SyntaxError::new(
                        "unterminated string: a } is missing after ${",
                        opened,
                    ));
                }
                Some('\\') if braces == 0 => text.push(self.escape()?),
                Some(next) => {
                    let opens = next == '{' && (braces > 0 || text.ends_with('$'));
                    braces = if opens {
                        braces + 1
                    } else {
                        braces.saturating_sub(usize::from(next == '}'))
                    };
                    text.push(next);
                }
            }
        }
    }

    /// Parses an escape sequence after its backslash.
    fn escape(&mut self) -> Result<char, SyntaxError> {
        let at = self.at - 1;
        let digits = match self.take() {
            Some('n') => return Ok('\n'),
            Some('r') => return Ok('\r'),
            Some('t') => return Ok('\t'),
            Some('a') => return Ok('\u{7}'),
            Some('b') => return Ok('\u{8}'),
            Some('f') => return Ok('\u{c}'),
            Some('v') => return Ok('\u{b}'),
            Some(same @ ('"' | '\\')) => return Ok(same),
            Some('u') => 4,
            Some('U') => 8,
            _ => {
                return Err(SyntaxError::new(
                    "write \\\\ for a backslash in a string",
                    at,
                ));
            }
        };
        let code = self
            .rest()
            .get(..digits)
            .filter(|code| code.chars().all(|c| c.is_ascii_hexdigit()));
        let character = code.and_then(|code| char::from_u32(u32::from_str_radix(code, 16).ok()?));
        self.at += digits;
        character.ok_or_else(|| {
            SyntaxError::new(
                format!("expected {digits} hexadecimal digits that encode a character"),
                at,
            )
        })
    }

    /// Parses a heredoc, up to the line that contains only the end marker. With `<<-`, the marker's
    /// indentation is stripped from each line, provided that all lines start with it.
    fn heredoc(&mut self) -> Result<String, SyntaxError> {
        let opened = self.at;
        let rest = self.rest();
        let Some(behind) = rest.strip_prefix("<<") else {
            return Err(self.unexpected("a value"));
        };
        let (first, lines) = behind.split_once('\n').unwrap_or((behind, ""));
        let is_indented = first.starts_with('-');
        let marker = first.trim_start_matches('-').trim();
        if marker.is_empty() || !marker.chars().all(char::is_alphanumeric) {
            return Err(
                self.error("expected a marker such as EOF after <<, and nothing else on that line")
            );
        }
        self.at += rest.len() - lines.len();
        let mut text = Vec::new();
        for line in lines.split_inclusive('\n') {
            if line.trim() == marker {
                self.at += line.trim_end().len();
                let indentation = &line[..line.len() - line.trim_start().len()];
                let strips =
                    is_indented && text.iter().all(|line: &&str| line.starts_with(indentation));
                let from = if strips { indentation.len() } else { 0 };
                return Ok(text
                    .iter()
                    .map(|line| line[from..].replace("\r\n", "\n"))
                    .collect());
            }
            self.at += line.len();
            text.push(line);
        }
        Err(SyntaxError::new(
            format!(
                "unterminated heredoc: end it with a line that contains only {}",
                shortened(marker)
            ),
            opened,
        ))
    }
}

fn is_letter(c: char) -> bool {
    c.is_alphabetic() || c == '_'
}

/// Truncates a word for use in messages.
fn shortened(word: &str) -> &str {
    const CHARS_MAX: usize = 40;
    word.char_indices()
        .nth(CHARS_MAX)
        .map_or(word, |(end, _)| &word[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(text: &str) -> String {
        document(text).map_or_else(
            |error| format!("{error} at {:?}", error.at),
            |tree| tree.value.to_string(),
        )
    }

    #[test]
    fn everything_that_people_write_is_read() {
        for (text, expected) in [
            ("", "map[]"),
            ("a = 1 b = \"x\"", "map[a:1 b:x]"),
            ("a { b = true }", "map[a:map[b:true]]"),
            ("a = { b = false, }", "map[a:map[b:false]]"),
            ("a = [{ b = 1 }, 2.5, \"x\",]", "map[a:[map[b:1] 2.5 x]]"),
            ("a { b = 1,\n c = 2 }\na {}", "map[a:map[] a:map[b:1 c:2]]"),
            ("# x\r// y\r\n/* z\n = */ a = 1 # w", "map[a:1]"),
            ("\"X-From\" = \"\\\"\\\\\\n\\u00e9\"", "map[X-From:\"\\\né]"),
            (
                "a = \"${file(\"x\\y\")} {\" b = 1",
                "map[a:${file(\"x\\y\")} { b:1]",
            ),
            (
                "a = 0x1f b = 0755 c = -3 d = 1e3 e = -0.5 f = 0",
                "map[a:31 b:493 c:-3 d:1000 e:-0.5 f:0]",
            ),
            ("a \"b\" c { d = 1 }", "map[a:map[b:map[c:map[d:1]]]]"),
            ("a = <<EOF\n x\r\n  y\nEOF\nb = 1", "map[a: x\n  y\n b:1]"),
            (
                "a = [<<-EOF\n    x\n      y\n    EOF\n, 1]",
                "map[a:[x\n  y\n 1]]",
            ),
        ] {
            assert_eq!(shown(text), expected, "{text}");
        }
    }

    #[test]
    fn errors_have_a_position_and_a_fix() {
        for (text, expected) in [
            (
                "a = w",
                "strings must be in double quotes: \"w\" at Some(4)",
            ),
            (
                "a = 10s",
                "10s is not a number; if it is a string, put it in double quotes at Some(4)",
            ),
            (
                "a { b = 1",
                "this { is never closed: a } is missing at Some(2)",
            ),
            (
                "a = [1",
                "this [ is never closed: a ] is missing at Some(4)",
            ),
            ("a = 1 }", "this } has no matching { at Some(6)"),
            ("a: 1", "expected = or {, found ':' at Some(1)"),
            ("a = [1 2]", "expected a comma or ], found '2' at Some(7)"),
            (
                "a = 'x'",
                "strings must be in straight double quotes, \"like this\" at Some(4)",
            ),
            (
                "a =",
                "expected a value, found the end of the file at Some(3)",
            ),
            (
                "a = \"x\nb = 1",
                "unterminated string: a closing double quote is missing at Some(4)",
            ),
            (
                "a = \"C:\\x\"",
                "write \\\\ for a backslash in a string at Some(7)",
            ),
            (
                "a = \"\\u12\"",
                "expected 4 hexadecimal digits that encode a character at Some(5)",
            ),
            ("/* a", "unterminated comment: */ is missing at Some(0)"),
            (
                "a = <<EOF\nx",
                "unterminated heredoc: end it with a line that contains only EOF at Some(4)",
            ),
            ("{ a = 1 }", "expected a key, found '{' at Some(0)"),
        ] {
            assert_eq!(shown(text), expected, "{text}");
        }
    }

    #[test]
    fn deep_nesting_is_refused() {
        for (begins, nests) in [
            ("", "a {"),
            ("a = ", "["),
            ("", "a "),
            ("", "\"a\" {"),
            ("a = ", "[{ b = "),
        ] {
            let refused = document(&(begins.to_owned() + &nests.repeat(100_000))).unwrap_err();
            assert_eq!(refused.message, "more than 32 levels of nesting", "{nests}");
        }
    }
}
