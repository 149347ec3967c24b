//! Text formats that scripts rely on: Go's quoted strings, column tables, and escaping for
//! terminals.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::path::Path;

use serde::Serialize;
use thane::describe::is_printable;
pub use thane::describe::span;

/// Lists the first `most` names, and counts the rest.
pub fn some_of(names: &[String], most: usize) -> String {
    match names.len().saturating_sub(most) {
        0 => names.join(", "),
        more => format!("{} and {more} more", names[..most].join(", ")),
    }
}

/// Formats a number with its noun.
pub fn counted(number: usize, one: &str, many: &str) -> String {
    format!("{number} {}", if number == 1 { one } else { many })
}

/// Quotes `text` like Go's `%q` verb: double quotes, `
/// `-style escapes, and `\x`, `\u` or `\U` for the rest.
pub fn go_quote(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('"');
    for c in text.chars() {
        match c {
            '"' => quoted.push_str("\\\""),
            '\\' => quoted.push_str("\\\\"),
            '\u{7}' => quoted.push_str("\\a"),
            '\u{8}' => quoted.push_str("\\b"),
            '\u{c}' => quoted.push_str("\\f"),
            '\n' => quoted.push_str("\\n"),
            '\r' => quoted.push_str("\\r"),
            '\t' => quoted.push_str("\\t"),
            '\u{b}' => quoted.push_str("\\v"),
            c if is_printable(c) => quoted.push(c),
            c => push_escape(&mut quoted, c),
        }
    }
    quoted.push('"');
    quoted
}

fn push_escape(quoted: &mut String, c: char) {
    let code = c as u32;
    let written = match code {
        0..=0x7f => write!(quoted, "\\x{code:02x}"),
        0x80..=0xffff => write!(quoted, "\\u{code:04x}"),
        _ => write!(quoted, "\\U{code:08x}"),
    };
    written.expect("invariant: writing to a String cannot fail");
}

/// Escapes each character that could move a terminal's cursor, change its colors or hide text. Line
/// feeds and tabs are kept, because error messages use them for layout.
pub fn for_terminal(text: &str) -> Cow<'_, str> {
    escape(text, |c| !matches!(c, '\n' | '\t') && !is_printable(c))
}

/// Escapes everything that would end a line or move the cursor, so that text from other members
/// cannot pose as a row or a log line.
pub fn one_line(text: &str) -> Cow<'_, str> {
    escape(text, |c| (c.is_control() && c != '\t') || is_line_break(c))
}

fn is_line_break(c: char) -> bool {
    matches!(c, '\n'..='\r' | '\u{85}' | '\u{2028}' | '\u{2029}')
}

fn escape(text: &str, is_unsafe: fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(is_unsafe) {
        return Cow::Borrowed(text);
    }
    let mut line = String::with_capacity(text.len() + 8);
    for c in text.chars() {
        match c {
            c if !is_unsafe(c) => line.push(c),
            '\n' => line.push_str("\\n"),
            c => push_escape(&mut line, c),
        }
    }
    Cow::Owned(line)
}

/// Aligns `rows` in columns. Each cell is trimmed and padded to its column's width, with two spaces
/// between columns and no trailing padding. Widths are measured in characters, as in Serf's tables.
///
/// Differs from Serf: a `|` in a cell is just a character, where Serf would break the cell in two,
/// and line breaks are escaped.
pub fn table<const COLUMNS: usize>(rows: &[[String; COLUMNS]]) -> String {
    let rows: Vec<_> = rows
        .iter()
        .map(|row| {
            row.each_ref()
                .map(|cell| escape(cell.trim(), is_line_break))
        })
        .collect();
    let widths = column_widths(&rows);
    let mut text = String::new();
    for (index, row) in rows.iter().enumerate() {
        if index > 0 {
            text.push('\n');
        }
        for (column, (cell, width)) in row.iter().zip(widths).enumerate() {
            text.push_str(cell);
            if column + 1 < COLUMNS {
                text.extend(std::iter::repeat_n(' ', width - cell.chars().count() + 2));
            }
        }
    }
    text
}

/// Returns the length of the longest cell in each column, in characters.
pub(crate) fn column_widths<const COLUMNS: usize>(
    rows: &[[impl AsRef<str>; COLUMNS]],
) -> [usize; COLUMNS] {
    std::array::from_fn(|column| {
        rows.iter()
            .map(|row| row[column].as_ref().chars().count())
            .max()
            .unwrap_or(0)
    })
}

/// Wraps `text` at spaces into lines of at most `width` characters, indenting all but the first by
/// `indent` spaces.
pub fn wrap(text: &str, width: usize, indent: usize) -> String {
    fill(text, width, "", &" ".repeat(indent))
}

/// Like [`wrap`], but the first line starts with `prefix`, and the others with `indent`. Words stay
/// whole, so that a path or a flag can be copied.
pub fn fill(text: &str, width: usize, prefix: &str, indent: &str) -> String {
    let options = textwrap::Options::new(width)
        .initial_indent(prefix)
        .subsequent_indent(indent)
        .break_words(false)
        .word_splitter(textwrap::WordSplitter::NoHyphenation);
    textwrap::fill(text, options)
}

/// Encodes `value` as Go's `json.MarshalIndent` does for Serf: indented by two spaces, with `<`,
/// `>`, `&`, U+2028 and U+2029 escaped.
pub fn json(value: &impl Serialize) -> Result<String, serde_json::Error> {
    Ok(escape_html(serde_json::to_string_pretty(value)?))
}

/// Like `json`, but on a single line, for a stream of documents.
pub fn json_line(value: &impl Serialize) -> Result<String, serde_json::Error> {
    Ok(escape_html(serde_json::to_string(value)?))
}

/// Escapes the characters that Go does. They can only occur inside strings, so it is safe to
/// replace them in encoded JSON.
fn escape_html(mut json: String) -> String {
    // A search for one character is far faster than a loop over all characters.
    for special in ['<', '>', '&', '\u{2028}', '\u{2029}'] {
        if json.contains(special) {
            json = json.replace(special, &format!("\\u{:04x}", special as u32));
        }
    }
    json
}

/// Quotes a path for a shell, if necessary.
pub fn shell_word(path: &Path) -> String {
    let text = path.display().to_string();
    if text
        .chars()
        .all(|c| c.is_alphanumeric() || "/._-+=:@,".contains(c))
    {
        text
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

/// Formats a count with a regular noun, such as "1 member" or "3 members".
pub fn plural(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_row_is_one_line_whatever_its_cells_contain() {
        let rows = [
            ["a\nb".to_owned(), "c\r\u{85}\u{2028}d\n".to_owned()],
            ["e".to_owned(), "f".to_owned()],
        ];
        assert_eq!(table(&rows), "a\\nb  c\\x0d\\u0085\\u2028d\ne     f");
    }

    #[test]
    fn quoting_follows_gos_rules() {
        for (text, quoted) in [
            ("plain", r#""plain""#),
            ("", r#""""#),
            ("a\"b\\c", r#""a\"b\\c""#),
            ("tab\tnl\ncr\rbell\u{7}", r#""tab\tnl\ncr\rbell\a""#),
            ("\u{1b}[31m\u{7f}", r#""\x1b[31m\x7f""#),
            ("größe 日本", r#""größe 日本""#),
            ("e\u{301}", "\"e\u{301}\""),
            ("\u{a0}\u{200b}\u{85}", r#""\u00a0\u200b\u0085""#),
            ("\u{10ffff}", r#""\U0010ffff""#),
        ] {
            assert_eq!(go_quote(text), quoted, "quoting {text:?}");
        }
    }

    #[test]
    fn a_terminal_sees_no_control_characters() {
        for (text, shown) in [
            ("web-1", "web-1"),
            ("größe 日本", "größe 日本"),
            ("हिंदी ชื่อ", "हिंदी ชื่อ"),
            ("a\tb\nc", "a\tb\nc"),
            ("\u{1b}[2Jx", "\\x1b[2Jx"),
            ("a\rb\u{9b}c\u{7f}", "a\\x0db\\u009bc\\x7f"),
            ("abc\u{202e}cba", "abc\\u202ecba"),
        ] {
            assert_eq!(for_terminal(text), shown, "showing {text:?}");
        }
    }

    fn rows<const N: usize>(cells: &[[&str; N]]) -> Vec<[String; N]> {
        cells.iter().map(|row| row.map(String::from)).collect()
    }

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let text = table(&rows(&[
            ["alpha", "1.2.3.4:1", "x=1"],
            ["ü", "1.2.3.45:12", ""],
            [" c ", "", " y=a|b "],
        ]));
        assert_eq!(
            text,
            "alpha  1.2.3.4:1    x=1\nü      1.2.3.45:12  \nc                   y=a|b"
        );
        assert_eq!(table::<3>(&[]), "");
    }

    #[test]
    fn spans_are_as_exact_as_people_want_them() {
        for (millis, text) in [
            (0, "0.0ms"),
            (4, "4.0ms"),
            (850, "850ms"),
            (4_210, "4.2s"),
            (12_900, "12s"),
            (119_000, "119s"),
            (180_000, "3m"),
            (7_200_000, "2h"),
            (172_800_000, "2d"),
        ] {
            assert_eq!(span(Duration::from_millis(millis)), text);
        }
        assert_eq!(span(Duration::from_micros(412)), "0.4ms");
    }

    #[test]
    fn long_lines_are_broken_at_spaces() {
        assert_eq!(wrap("one two three four", 9, 2), "one two\n  three\n  four");
        assert_eq!(wrap("unbreakable-word x", 5, 2), "unbreakable-word\n  x");
        assert_eq!(wrap("", 5, 2), "");
        assert_eq!(
            wrap("  -> a b", 6, 5),
            "  -> a\n     b",
            "spaces at the start stay"
        );
    }

    #[test]
    fn json_looks_as_go_writes_it() {
        let value = serde_json::json!({"b": "<a&b>\u{2028}", "a": {}, "c": null, "d": [1, "é\t"]});
        let expected = "{\n  \"a\": {},\n  \"b\": \"\\u003ca\\u0026b\\u003e\\u2028\",\n  \"c\": \
                        null,\n  \"d\": [\n    1,\n    \"é\\t\"\n  ]\n}";
        assert_eq!(json(&value).unwrap(), expected);
        let line =
            "{\"a\":{},\"b\":\"\\u003ca\\u0026b\\u003e\\u2028\",\"c\":null,\"d\":[1,\"é\\t\"]}";
        assert_eq!(json_line(&value).unwrap(), line);
    }
}
