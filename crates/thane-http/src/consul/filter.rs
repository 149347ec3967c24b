//! The language of `filter`: `Service.Meta.v == 1 and not "old" in Service.Tags`.
//!
//! A filter is validated against the fields of the response when it is parsed, so evaluation cannot
//! fail.

pub(crate) mod fields;
mod parser;
#[cfg(test)]
mod tests;

use serde_json::Value;
use thane::Pattern;

use self::fields::Kind;
use crate::{ApiError, Params};

/// Selects the elements of a response that a client wants. The default keeps all elements.
#[derive(Debug, Clone, Default)]
pub(crate) struct Filter(Option<Expression>);

#[derive(Debug, Clone)]
enum Expression {
    /// `or`
    Any(Vec<Self>),
    /// `and`
    All(Vec<Self>),
    Not(Box<Self>),
    Match(Match),
}

/// A condition for one field.
#[derive(Debug, Clone)]
struct Match {
    path: Vec<Step>,
    test: Test,
    /// Whether the operator is negated: `!=`, `not in`, `is not empty` and so on.
    is_negated: bool,
}

/// A step from an object to one of its fields.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Step {
    /// A field that every object has. If Consul omits it, it counts as empty, 0 or false.
    Field(&'static str),
    /// An entry that may be missing.
    Entry(String),
    /// Any element of a list. One matching element is enough.
    Element,
}

#[derive(Debug, Clone)]
enum Test {
    IsText(String),
    IsNumber(i64),
    IsFlag(bool),
    /// A substring, a list element, or an object key.
    Contains(String),
    IsEmpty,
    Matches(Pattern),
}

impl Filter {
    /// Reads the parameter `filter` of a request, for objects with these fields.
    ///
    /// # Errors
    /// A message that explains where and why the filter is invalid.
    pub(crate) fn read(params: &Params, fields: &'static Kind) -> Result<Self, ApiError> {
        match params.get("filter").filter(|text| !text.trim().is_empty()) {
            Some(text) => Self::parse(text, fields),
            None => Ok(Self::default()),
        }
    }

    /// Reads a filter for objects with these fields.
    ///
    /// # Errors
    /// The same as for [`Filter::read`].
    pub(crate) fn parse(text: &str, fields: &'static Kind) -> Result<Self, ApiError> {
        parser::parse(text, fields).map(|condition| Self(Some(condition)))
    }

    /// Whether an element matches.
    pub(crate) fn fits(&self, element: &Value) -> bool {
        self.0
            .as_ref()
            .is_none_or(|condition| condition.fits(element))
    }

    /// Removes the elements that do not match from a response, which is a list or an object keyed
    /// by ID.
    pub(crate) fn keep(&self, answer: &mut Value) {
        match answer {
            Value::Array(elements) => elements.retain(|element| self.fits(element)),
            Value::Object(elements) => elements.retain(|_, element| self.fits(element)),
            _ => {}
        }
    }
}

impl Expression {
    fn fits(&self, element: &Value) -> bool {
        match self {
            Self::Any(all) => all.iter().any(|condition| condition.fits(element)),
            Self::All(all) => all.iter().all(|condition| condition.fits(element)),
            Self::Not(it) => !it.fits(element),
            Self::Match(it) => it.fits(&it.path, element),
        }
    }
}

impl Match {
    fn fits(&self, path: &[Step], value: &Value) -> bool {
        let Some((step, rest)) = path.split_first() else {
            return self.test.fits(value) != self.is_negated;
        };
        match step {
            Step::Field(name) => self.fits(rest, value.get(name).unwrap_or(&Value::Null)),
            // A missing entry is empty, and is not equal to any value.
            Step::Entry(name) => match value.get(name) {
                Some(value) => self.fits(rest, value),
                None => matches!(self.test, Test::IsEmpty) != self.is_negated,
            },
            Step::Element => value
                .as_array()
                .is_some_and(|all| all.iter().any(|element| self.fits(rest, element))),
        }
    }
}

impl Test {
    fn fits(&self, value: &Value) -> bool {
        match self {
            Self::IsText(text) => value.as_str().unwrap_or_default() == text,
            Self::IsNumber(number) => value.as_i64().unwrap_or_default() == *number,
            Self::IsFlag(flag) => value.as_bool().unwrap_or_default() == *flag,
            Self::Matches(pattern) => {
                pattern.is_match(value.as_str().unwrap_or_default().as_bytes())
            }
            Self::Contains(part) => match value {
                Value::String(text) => text.contains(part),
                Value::Array(elements) => elements
                    .iter()
                    .any(|element| element.as_str() == Some(part)),
                Value::Object(entries) => entries.contains_key(part),
                // An omitted string contains only the empty string.
                _ => part.is_empty(),
            },
            Self::IsEmpty => match value {
                Value::String(text) => text.is_empty(),
                Value::Array(elements) => elements.is_empty(),
                Value::Object(entries) => entries.is_empty(),
                _ => true,
            },
        }
    }
}
