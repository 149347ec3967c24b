//! The template language: `minijinja`, plus the Jinja filters that it is missing.

use std::fmt::Write as _;

use minijinja::syntax::SyntaxConfig;
use minijinja::value::{ArgType, Kwargs, Rest, ValueOrKwargs, from_args};
use minijinja::{AutoEscape, Environment, Error, HtmlEscape, UndefinedBehavior, Value};

/// Maximum number of steps per render, to stop infinite loops.
const FUEL: u64 = 50_000_000;

pub(super) fn environment() -> Environment<'static> {
    let mut environment = Environment::new();
    // A misspelled name must be an error, not an empty file.
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    let syntax = SyntaxConfig::builder().keep_trailing_newline(true).build();
    environment.set_syntax(syntax.expect("the delimiters are the default ones"));
    environment.set_fuel(Some(FUEL));
    // As in Jinja, values in a JSON or YAML template are quoted only by `tojson`.
    environment.set_auto_escape_callback(|name| {
        match minijinja::default_auto_escape_callback(name) {
            AutoEscape::Html => AutoEscape::Html,
            _ => AutoEscape::None,
        }
    });
    minijinja_contrib::add_to_environment(&mut environment);
    // Python's methods, such as `meta.items()` and `tag.startswith('v')`.
    environment.set_unknown_method_callback(minijinja_contrib::pycompat::unknown_method_callback);
    environment.add_filter("center", center);
    environment.add_filter("forceescape", |text: &str| {
        Value::from_safe_string(HtmlEscape(text).to_string())
    });
    // The library's versions of these two reject positional arguments, as in `truncate(9)`.
    environment.add_filter("truncate", truncate);
    environment.add_filter("wordwrap", wordwrap);
    environment.add_filter("xmlattr", xmlattr);
    environment
}

/// The arguments of a filter, each of which can be passed by position or by name.
struct Arguments<'a> {
    positional: &'a [Value],
    named: Kwargs,
}

impl<'a> Arguments<'a> {
    fn new(all: &'a [Value]) -> Result<Self, Error> {
        let (positional, named) = from_args(all)?;
        Ok(Self { positional, named })
    }

    fn get<'s, T: ArgType<'s, Output = T>>(
        &'s self,
        position: usize,
        name: &'s str,
    ) -> Result<Option<T>, Error> {
        match self.positional.get(position) {
            Some(value) => T::from_value(Some(value)).map(Some),
            None => self.named.get(name),
        }
    }
}

fn center(text: &str, arguments: Rest<ValueOrKwargs>) -> Result<String, Error> {
    let arguments = arguments.into_values();
    let arguments = Arguments::new(&arguments)?;
    let width = usize::from(arguments.get::<u16>(0, "width")?.unwrap_or(80));
    arguments.named.assert_all_used()?;
    Ok(format!("{text:^width$}"))
}

fn truncate(text: &str, arguments: Rest<ValueOrKwargs>) -> Result<String, Error> {
    let arguments = arguments.into_values();
    let arguments = Arguments::new(&arguments)?;
    let length = arguments.get::<usize>(0, "length")?.unwrap_or(255);
    let splits_words = arguments.get::<bool>(1, "killwords")?.unwrap_or(false);
    let end = arguments.get::<&str>(2, "end")?.unwrap_or("...");
    let leeway = arguments.get::<usize>(3, "leeway")?.unwrap_or(5);
    arguments.named.assert_all_used()?;
    if text.chars().count() <= length.saturating_add(leeway) {
        return Ok(text.to_owned());
    }
    let shortened: String = text
        .chars()
        .take(length.saturating_sub(end.chars().count()))
        .collect();
    let whole_words = shortened
        .rsplit_once(' ')
        .filter(|_| !splits_words)
        .map_or(&*shortened, |(words, _)| words);
    Ok(format!("{whole_words}{end}"))
}

/// Wraps at spaces. Unlike in Jinja, a word that is longer than the line is never split.
fn wordwrap(text: &str, arguments: Rest<ValueOrKwargs>) -> Result<String, Error> {
    let arguments = arguments.into_values();
    let arguments = Arguments::new(&arguments)?;
    let width = arguments.get::<usize>(0, "width")?.unwrap_or(79);
    let separator = arguments.get::<&str>(2, "wrapstring")?.unwrap_or("\n");
    arguments.named.assert_all_used()?;
    let wrap = |line| thane_term::format::wrap(line, width, 0).replace('\n', separator);
    Ok(text.lines().map(wrap).collect::<Vec<_>>().join(separator))
}

fn xmlattr(attributes: &Value) -> Result<Value, Error> {
    let mut text = String::new();
    for name in attributes.try_iter()? {
        let value = attributes.get_item(&name)?;
        let name = name.to_string();
        if name.contains(|c: char| c.is_whitespace() || "/>=".contains(c)) {
            let problem = format!("{name:?} is not a valid attribute name");
            return Err(Error::new(minijinja::ErrorKind::InvalidOperation, problem));
        }
        if !value.is_none() && !value.is_undefined() {
            write!(
                text,
                " {}=\"{}\"",
                HtmlEscape(&name),
                HtmlEscape(&value.to_string())
            )?;
        }
    }
    Ok(Value::from_safe_string(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn render(name: &str, source: &str) -> String {
        let rendered = environment().render_named_str(name, source, ());
        rendered.unwrap_or_else(|error| panic!("{source}: {error}"))
    }

    #[test]
    fn the_usual_filters_and_methods_work() {
        for (expression, expected) in [
            (
                r#"['rule=Host("web")'] | tojson"#,
                r#"["rule=Host(\"web\")"]"#,
            ),
            ("'a b&c' | urlencode", "a%20b%26c"),
            ("'web' | center(7)", "  web  "),
            ("'foo bar baz qux' | truncate(9)", "foo..."),
            ("'foo bar baz qux' | truncate(9, true)", "foo ba..."),
            ("'foo bar baz qux' | truncate(length=11)", "foo bar baz qux"),
            ("'one, two three' | wordcount", "3"),
            ("'one two three' | wordwrap(7)", "one two\nthree"),
            ("'<b>' | safe | forceescape", "&lt;b&gt;"),
            ("'<b>web</b>' | striptags", "web"),
            ("{'id': 'a&b', 'gone': none} | xmlattr", r#" id="a&amp;b""#),
            ("1500 | filesizeformat", "1.5 kB"),
            (
                "'weight=3'.split('=')[1] if 'weight=3'.startswith('weight=')",
                "3",
            ),
            ("{'a': 1}.items() | list | length", "1"),
        ] {
            assert_eq!(
                render("test", &format!("{{{{ {expression} }}}}")),
                expected,
                "{expression}"
            );
        }
    }

    #[test]
    fn values_render_as_in_jinja() {
        for (source, expected) in [
            ("{{ ['a', 'b'] }}", "['a', 'b']"),
            ("{{ {'a': [1, 2]} | tojson }}", r#"{"a": [1, 2]}"#),
            ("{{ (1, 2) }}", "(1, 2)"),
            ("{{ 2.5 | round }}", "2.0"),
        ] {
            assert_eq!(render("test", source), expected, "{source}");
        }
    }

    #[test]
    fn only_markup_is_escaped_automatically() {
        for (name, expected) in [
            ("a.json.j2", "a&b"),
            ("a.yml", "a&b"),
            ("a.html", "a&amp;b"),
        ] {
            assert_eq!(render(name, "{{ 'a&b' }}"), expected, "{name}");
        }
    }
}
