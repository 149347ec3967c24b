//! Hints for fixing invalid JSON, and excerpts that show the offending line.

use super::tree::position;

/// Maximum length of a line that is shown, in characters.
const LINE_CHARS_MAX: usize = 120;

/// A sequence of at least this many letters and digits may be a secret key.
const SECRET_CHARS_MIN: usize = 20;

/// Words that tend to appear near secrets.
const SECRET_WORDS: [&str; 6] = ["key", "encrypt", "auth", "token", "secret", "passw"];

/// Suggests a fix for the error at this byte offset, if it is a common mistake. `message` is Go's
/// error message.
pub fn remedy(text: &str, at: usize, message: &str) -> Option<&'static str> {
    let (before, rest) = text.split_at_checked(at)?;
    let before = before.trim_end();
    // YAML begins with dashes.
    let is_empty_before = before.chars().all(|character| character == '-');
    let remedy = match rest.chars().next()? {
        '\n' | '\r' if message.contains("in string literal") => {
            "unterminated string: a closing double quote is missing"
        }
        '\t' if message.contains("in string literal") => "write \\t for a tab in a string",
        _ if message.contains("in string escape code") => "write \\\\ for a backslash in a string",
        _ if ["#", "//", "/*"]
            .iter()
            .any(|comment| rest.starts_with(comment)) =>
        {
            "JSON has no comments: remove the comment, or write the settings as TOML in a *.toml \
             file"
        }
        '“' | '”' | '„' | '‟' | '«' | '»' | '‘' | '’' | '\'' => {
            "strings and keys must be in straight double quotes, \"like this\""
        }
        '}' | ']' if before.ends_with(',') => "remove the trailing comma before it",
        '}' | ']' if before.ends_with(':') => "the value is missing",
        _ if message.contains("after top-level value") => {
            "the file must contain a single JSON value; check for a bracket that closes too early, \
             or for two concatenated files"
        }
        '=' => {
            "use a colon between a key and its value; if this is TOML, rename the file to *.toml"
        }
        _ if is_empty_before || looks_like_toml(text) => {
            "this is not JSON; if it is TOML, rename the file to *.toml, and otherwise convert it \
             to JSON or TOML"
        }
        ',' => "remove the extra comma, or add the missing item before it",
        _ if message.contains("after object key:value pair")
            || message.contains("after array element") =>
        {
            "a comma is missing before it"
        }
        _ if message.contains("after object key") => {
            "a colon is missing between the key and its value"
        }
        _ if message.contains("looking for beginning of object key") => {
            "keys must be in double quotes, \"like this\""
        }
        _ if message.contains("looking for beginning of value")
            || message.contains("in literal") =>
        {
            "strings must be in double quotes; only numbers, true, false and null are unquoted"
        }
        _ => return None,
    };
    Some(remedy)
}

/// Whether the first line that is not blank or a comment looks like TOML.
fn looks_like_toml(text: &str) -> bool {
    let mut lines = text
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.next().is_some_and(|line| {
        let section = line
            .strip_prefix('[')
            .and_then(|line| line.strip_suffix(']'));
        let is_key = |word: &str| {
            word.trim()
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.'))
        };
        section.is_some_and(|name| {
            !name.is_empty() && is_key(name) && !name.starts_with(|c: char| c.is_ascii_digit())
        }) || line
            .split_once('=')
            .is_some_and(|(key, _value)| is_key(key))
    })
}

/// Formats the line that contains this byte offset, with a caret below the position. Returns `None`
/// if the line may contain a key or token.
pub fn shown_line(text: &str, at: usize) -> Option<String> {
    let (number, column) = position(text.as_bytes(), at);
    let mut lines = text.lines().skip(number.saturating_sub(2));
    let previous = if number > 1 { lines.next()? } else { "" };
    let line = lines.next()?;
    if line.trim().is_empty()
        || line.chars().count() > LINE_CHARS_MAX
        || [previous, line].into_iter().any(may_be_secret)
    {
        return None;
    }
    // Keep tabs, so that the caret lines up.
    let indent: String = line
        .chars()
        .take(column - 1)
        .map(|c| if c == '\t' { c } else { ' ' })
        .collect();
    let shown: String = line
        .chars()
        .map(|c| {
            if c.is_control() && c != '\t' {
                '\u{fffd}'
            } else {
                c
            }
        })
        .collect();
    Some(format!("\n    {shown}\n    {indent}^"))
}

fn may_be_secret(line: &str) -> bool {
    let line = line.to_lowercase();
    let longest = line
        .split(|c: char| !(c.is_ascii_alphanumeric() || matches!(c, '+' | '/' | '=')))
        .map(str::len)
        .max();
    longest >= Some(SECRET_CHARS_MIN) || SECRET_WORDS.iter().any(|word| line.contains(word))
}

#[cfg(test)]
mod tests {
    use super::super::json;
    use super::*;

    #[test]
    fn common_json_mistakes_get_a_hint() {
        for (text, expected) in [
            ("{\n  // the name\n  \"node_name\": \"a\"}", "no comments"),
            ("# settings\n{}", "no comments"),
            (
                "{\"node_name\": \"a\", # mine\n \"bind\": \"b\"}",
                "no comments",
            ),
            ("{\"node_name\": \"a\" /* mine */}", "no comments"),
            ("{\"node_name\": \"a\",}", "remove the trailing comma"),
            ("{\"start_join\": [\"a\", ]}", "remove the trailing comma"),
            ("{\"a\":1,, \"b\":2}", "the extra comma"),
            ("{“node_name”: \"a\"}", "straight double quotes"),
            ("{'node_name': 'a'}", "straight double quotes"),
            ("{\"node_name\": ‘a’}", "straight double quotes"),
            (
                "{\"node_name\": \"a\"\n \"bind\": \"b\"}",
                "a comma is missing",
            ),
            ("{\"start_join\": [\"a\" \"b\"]}", "a comma is missing"),
            ("{\"node_name\" = \"a\"}", "use a colon"),
            ("{\"node_name\" \"a\"}", "a colon is missing"),
            ("{node_name: \"a\"}", "keys must be in double quotes"),
            ("{\"node_name\": web}", "strings must be in double quotes"),
            ("{\"replay_on_join\": True}", "true, false and null"),
            ("{\"node_name\": }", "the value is missing"),
            (
                "{\"node_name\": \"a,\n \"bind\": \"b\"}",
                "a closing double quote is missing",
            ),
            (
                "{\"tags_file\": \"C:\\tags\\x\"}",
                "write \\\\ for a backslash",
            ),
            ("{} {\"encrypt_key\": \"x\"}", "two concatenated files"),
            ("node_name = \"a\"", "rename the file to *.toml"),
            ("[tags]\nrole = \"a\"", "rename the file to *.toml"),
            ("---\nnode_name: a", "otherwise convert it"),
        ] {
            let Err(json::Fault::Syntax { message, at }) = json::only_value(text.as_bytes()) else {
                panic!("{text} was accepted as JSON")
            };
            let found = remedy(text, at, &message);
            assert!(
                found.is_some_and(|found| found.contains(expected)),
                "{text}: {message}: {found:?}"
            );
        }
    }

    #[test]
    fn a_line_is_shown_unless_it_may_hold_a_secret() {
        let text = "{\n\t\"bind\": 'ü',\n  \"encrypt_key\": x\n  \"log_level\": x,\n \
                    \"node_name\":\n \"MDEyMzQ1Njc4OWFiY2RlZg\n";
        let at = |what: &str| text.find(what).unwrap();
        assert_eq!(
            shown_line(text, at("'ü'")).unwrap(),
            "\n    \t\"bind\": 'ü',\n    \t        ^"
        );
        assert_eq!(shown_line(text, at("\"encrypt_key")), None);
        assert_eq!(
            shown_line(text, at("\"log_level")),
            None,
            "a secret on the previous line may continue here"
        );
        assert_eq!(shown_line(text, at("\"MDEy")), None);
        assert_eq!(shown_line("", 0), None);
        assert_eq!(shown_line("{", 1).as_deref(), Some("\n    {\n     ^"));
    }
}
