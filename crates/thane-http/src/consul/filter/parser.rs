//! Parses a filter and resolves its fields.

use thane::Pattern;

use super::fields::Kind;
use super::{Expression, Match, Step, Test};
use crate::ApiError;

/// Maximum length of a filter, in bytes.
const BYTES_MAX: usize = 8 * 1024;
/// Maximum nesting depth of brackets and `not`.
const DEPTH_MAX: usize = 64;
/// Maximum number of patterns in a filter.
const PATTERNS_MAX: usize = 16;

#[derive(Debug, Clone, PartialEq, Eq)]
enum Token<'a> {
    /// Without quotes: an operator, a field or a value.
    Word(&'a str),
    /// A value in quotes.
    Quoted(String),
    /// `(`, `)`, `[`, `]`, `==` or `!=`.
    Sign(&'static str),
}

const SIGNS: [&str; 6] = ["(", ")", "[", "]", "==", "!="];

/// A value on either side of an operator.
struct Operand {
    at: usize,
    text: String,
    /// The operand as a field path, or `None` if it was quoted.
    path: Option<Vec<String>>,
}

struct Parser<'a> {
    text: &'a str,
    /// The tokens with their byte offsets, in reverse order.
    tokens: Vec<(usize, Token<'a>)>,
    fields: &'static Kind,
    depth: usize,
    patterns: usize,
}

/// Reads a filter for objects with these fields.
pub(super) fn parse(text: &str, fields: &'static Kind) -> Result<Expression, ApiError> {
    if text.len() > BYTES_MAX {
        return Err(ApiError::bad_request(format!(
            "the filter exceeds the maximum of {BYTES_MAX} bytes"
        )));
    }
    let mut tokens = tokens(text)?;
    tokens.reverse();
    let mut parser = Parser {
        text,
        tokens,
        fields,
        depth: 0,
        patterns: 0,
    };
    let expression = parser.any()?;
    match parser.tokens.last() {
        None => Ok(expression),
        Some((at, _)) => Err(wrong(text, *at, "expected \"and\", \"or\" or the end")),
    }
}

fn wrong(text: &str, at: usize, what: &str) -> ApiError {
    let place = text.get(..at).unwrap_or(text).chars().count() + 1;
    ApiError::bad_request(format!("invalid filter at character {place}: {what}"))
}

fn tokens(text: &str) -> Result<Vec<(usize, Token<'_>)>, ApiError> {
    let mut tokens = Vec::new();
    let mut at = 0;
    loop {
        let rest = text[at..].trim_start();
        at = text.len() - rest.len();
        let Some(first) = rest.chars().next() else {
            return Ok(tokens);
        };
        let (token, length) =
            if let Some(sign) = SIGNS.into_iter().find(|sign| rest.starts_with(sign)) {
                (Token::Sign(sign), sign.len())
            } else if matches!(first, '"' | '`') {
                let Some(end) = end_of_quoted(rest) else {
                    return Err(wrong(text, at, "missing closing quote"));
                };
                (
                    Token::Quoted(unquote(&rest[..end]).ok_or_else(|| wrong(text, at, ESCAPES))?),
                    end,
                )
            } else {
                let is_end =
                    |character: char| character.is_whitespace() || "()[]\"`=!".contains(character);
                match rest.find(is_end).unwrap_or(rest.len()) {
                    0 => {
                        return Err(wrong(
                            text,
                            at,
                            "compare with == or !=, and put other symbols in quotes",
                        ));
                    }
                    length => (Token::Word(&rest[..length]), length),
                }
            };
        tokens.push((at, token));
        at += length;
    }
}

const ESCAPES: &str = r#"a backslash must be followed by \, ", n, r, t, or u and four digits; for a literal backslash, use `…`"#;

/// Finds the end of a quoted string. In double quotes, a backslash escapes the next character.
fn end_of_quoted(text: &str) -> Option<usize> {
    let mut characters = text.char_indices();
    let (_, quote) = characters.next()?;
    while let Some((at, it)) = characters.next() {
        if it == quote {
            return Some(at + 1);
        }
        if it == '\\' && quote == '"' {
            characters.next();
        }
    }
    None
}

fn unquote(text: &str) -> Option<String> {
    match text.strip_prefix('`') {
        Some(raw) => raw.strip_suffix('`').map(str::to_owned),
        None => serde_json::from_str(text).ok(),
    }
}

impl Parser<'_> {
    fn any(&mut self) -> Result<Expression, ApiError> {
        let mut all = vec![self.all()?];
        while self.takes("or") {
            all.push(self.all()?);
        }
        Ok(if all.len() == 1 {
            all.remove(0)
        } else {
            Expression::Any(all)
        })
    }

    fn all(&mut self) -> Result<Expression, ApiError> {
        let mut all = vec![self.one()?];
        while self.takes("and") {
            all.push(self.one()?);
        }
        Ok(if all.len() == 1 {
            all.remove(0)
        } else {
            Expression::All(all)
        })
    }

    fn one(&mut self) -> Result<Expression, ApiError> {
        if self.depth == DEPTH_MAX {
            return Err(self.wrong(&format!(
                "brackets and \"not\" can be nested at most {DEPTH_MAX} levels deep"
            )));
        }
        self.depth += 1;
        let expression = if self.takes("not") {
            Expression::Not(Box::new(self.one()?))
        } else if self.takes_sign("(") {
            let inner = self.any()?;
            self.expect_sign(")")?;
            inner
        } else {
            Expression::Match(self.condition()?)
        };
        self.depth -= 1;
        Ok(expression)
    }

    fn condition(&mut self) -> Result<Match, ApiError> {
        let first = self.operand("a field")?;
        let at = self.at();
        if self.takes_sign("==") {
            return self.equal(first, false);
        }
        if self.takes_sign("!=") {
            return self.equal(first, true);
        }
        if self.takes("is") {
            let is_negated = self.takes("not");
            if !self.takes("empty") {
                return Err(self.wrong("expected \"empty\""));
            }
            let (path, kind) = self.find(&first)?;
            if matches!(kind, Kind::Number | Kind::Flag | Kind::Object(_)) {
                return Err(self.wrong_at(first.at, &format!("{} is never empty", first.text)));
            }
            return Ok(Match {
                path,
                test: Test::IsEmpty,
                is_negated,
            });
        }
        let is_negated = self.takes("not");
        if self.takes("in") {
            let field = self.operand("a field")?;
            return self.contains(&field, first.text, is_negated);
        }
        if self.takes("contains") {
            let value = self.operand("a value")?;
            return self.contains(&first, value.text, is_negated);
        }
        if self.takes("matches") {
            return self.matches(&first, is_negated);
        }
        let operators =
            "expected ==, !=, in, not in, contains, is empty, is not empty, matches or not matches";
        Err(self.wrong_at(at, operators))
    }

    fn equal(&mut self, field: Operand, is_negated: bool) -> Result<Match, ApiError> {
        let (path, kind) = self.find(&field)?;
        let Operand {
            at, text: value, ..
        } = self.operand("a value")?;
        let test = match kind {
            Kind::Text => Some(Test::IsText(value)),
            Kind::Number => value.parse().ok().map(Test::IsNumber),
            Kind::Flag => match value.as_str() {
                "1" | "t" | "T" | "true" | "True" | "TRUE" => Some(Test::IsFlag(true)),
                "0" | "f" | "F" | "false" | "False" | "FALSE" => Some(Test::IsFlag(false)),
                _ => None,
            },
            Kind::Texts | Kind::Entries(_) | Kind::Object(_) | Kind::List(_) => {
                let name = field.text;
                let what = format!(
                    "{name} has several values; write \"{name} contains …\", or name one of them"
                );
                return Err(self.wrong_at(field.at, &what));
            }
        };
        let wanted = if *kind == Kind::Flag {
            "true or false"
        } else {
            "a whole number"
        };
        let test = test.ok_or_else(|| self.wrong_at(at, &format!("{} is {wanted}", field.text)))?;
        Ok(Match {
            path,
            test,
            is_negated,
        })
    }

    fn contains(
        &self,
        field: &Operand,
        value: String,
        is_negated: bool,
    ) -> Result<Match, ApiError> {
        let (path, kind) = self.find(field)?;
        if !matches!(kind, Kind::Text | Kind::Texts | Kind::Entries(_)) {
            return Err(self.wrong_at(
                field.at,
                &format!("{} does not contain strings", field.text),
            ));
        }
        Ok(Match {
            path,
            test: Test::Contains(value),
            is_negated,
        })
    }

    fn matches(&mut self, field: &Operand, is_negated: bool) -> Result<Match, ApiError> {
        let (path, kind) = self.find(field)?;
        if *kind != Kind::Text {
            return Err(self.wrong_at(field.at, &format!("{} is not a string", field.text)));
        }
        let Operand {
            at, text: pattern, ..
        } = self.operand("a pattern")?;
        self.patterns += 1;
        if self.patterns > PATTERNS_MAX {
            return Err(self.wrong_at(
                at,
                &format!("a filter can have at most {PATTERNS_MAX} patterns"),
            ));
        }
        let pattern = Pattern::new(&pattern)
            .map_err(|error| self.wrong_at(at, &format!("invalid pattern: {error}")))?;
        Ok(Match {
            path,
            test: Test::Matches(pattern),
            is_negated,
        })
    }

    /// Resolves a field to its path and its type.
    fn find(&self, field: &Operand) -> Result<(Vec<Step>, &'static Kind), ApiError> {
        let Some(names) = &field.path else {
            return Err(self.wrong_at(field.at, "expected an unquoted field name"));
        };
        let mut path = Vec::new();
        let mut kind = self.fields;
        for name in names {
            if let Kind::List(element) = kind {
                path.push(Step::Element);
                kind = element;
            }
            match kind {
                Kind::Object(fields) => {
                    let Some((name, next)) = fields.iter().find(|(known, _)| known == name) else {
                        let known: Vec<_> = fields.iter().map(|(it, _)| *it).collect();
                        let what = format!(
                            "unknown field {name:?}; valid fields are {}",
                            known.join(", ")
                        );
                        return Err(self.wrong_at(field.at, &what));
                    };
                    path.push(Step::Field(name));
                    kind = next;
                }
                Kind::Entries(entry) => {
                    path.push(Step::Entry(name.clone()));
                    kind = entry;
                }
                _ => {
                    return Err(self.wrong_at(
                        field.at,
                        &format!("unknown field {name:?}: its parent has no fields"),
                    ));
                }
            }
        }
        Ok((path, kind))
    }

    fn operand(&mut self, expected: &str) -> Result<Operand, ApiError> {
        let at = self.at();
        let (mut text, mut path) = match self.tokens.pop() {
            Some((_, Token::Quoted(text))) => {
                return Ok(Operand {
                    at,
                    text,
                    path: None,
                });
            }
            Some((_, Token::Word(word))) => (
                word.to_owned(),
                word.split('.').map(str::to_owned).collect::<Vec<_>>(),
            ),
            _ => return Err(self.wrong_at(at, &format!("expected {expected}"))),
        };
        while self.takes_sign("[") {
            let Some((_, Token::Quoted(key))) = self.tokens.pop() else {
                return Err(self.wrong("expected a name in quotes after the bracket"));
            };
            self.expect_sign("]")?;
            text = format!("{text}[{key:?}]");
            path.push(key);
            if let Some((_, Token::Word(more))) = self.tokens.last()
                && let Some(names) = more.strip_prefix('.')
            {
                path.extend(names.split('.').map(str::to_owned));
                text += more;
                self.tokens.pop();
            }
        }
        Ok(Operand {
            at,
            text,
            path: Some(path),
        })
    }

    fn takes(&mut self, word: &str) -> bool {
        self.tokens
            .pop_if(|(_, token)| matches!(token, Token::Word(text) if *text == word))
            .is_some()
    }

    fn takes_sign(&mut self, sign: &str) -> bool {
        self.tokens
            .pop_if(|(_, token)| matches!(token, Token::Sign(text) if *text == sign))
            .is_some()
    }

    fn expect_sign(&mut self, sign: &str) -> Result<(), ApiError> {
        if self.takes_sign(sign) {
            Ok(())
        } else {
            Err(self.wrong(&format!("expected {sign}")))
        }
    }

    /// Returns the byte offset of the next token.
    fn at(&self) -> usize {
        self.tokens.last().map_or(self.text.len(), |(at, _)| *at)
    }

    fn wrong(&self, what: &str) -> ApiError {
        self.wrong_at(self.at(), what)
    }

    fn wrong_at(&self, at: usize, what: &str) -> ApiError {
        wrong(self.text, at, what)
    }
}
