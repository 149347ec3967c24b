//! The language of `filter`: `Service.Meta.v == 1 and not "old" in Service.Tags`.
//!
//! A filter is checked against the fields of the answer when it is read. After that nothing can fail.

pub(crate) mod fields;
mod parser;
#[cfg(test)]
mod tests;

use serde_json::Value;
use thane::Pattern;

use self::fields::Kind;
use crate::{ApiError, Params};

/// Which elements of an answer a client wants. The default keeps all.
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
    /// It has one of the operators `!=`, `not in`, `is not empty` and so on.
    is_negated: bool,
}

/// A step from an object to one of its fields.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Step {
    /// A field that each object has. Where Consul leaves it out, it is empty, 0 or false.
    Field(&'static str),
    /// An entry that may be missing.
    Entry(String),
    /// Into a list: it is enough that one element fits.
    Element,
}

#[derive(Debug, Clone)]
enum Test {
    IsText(String),
    IsNumber(i64),
    IsFlag(bool),
    /// A part of a text, an element of a list, or a key of an object.
    Contains(String),
    IsEmpty,
    Matches(Pattern),
}

impl Filter {
    /// Reads the parameter `filter` of a request, for objects with these fields.
    ///
    /// # Errors
    /// With a sentence that says where the filter is wrong, and why.
    pub(crate) fn read(params: &Params, fields: &'static Kind) -> Result<Self, ApiError> {
        match params.get("filter").filter(|it| !it.trim().is_empty()) {
            Some(text) => Self::parse(text, fields),
            None => Ok(Self::default()),
        }
    }

    /// Reads a filter for objects with these fields.
    ///
    /// # Errors
    /// As [`Filter::read`].
    pub(crate) fn parse(text: &str, fields: &'static Kind) -> Result<Self, ApiError> {
        parser::parse(text, fields).map(|it| Self(Some(it)))
    }

    /// Whether an element fits.
    pub(crate) fn fits(&self, element: &Value) -> bool {
        self.0.as_ref().is_none_or(|it| it.fits(element))
    }

    /// Leaves only the elements that fit in an answer, which is a list, or an object that has them by ID.
    pub(crate) fn keep(&self, answer: &mut Value) {
        match answer {
            Value::Array(elements) => elements.retain(|it| self.fits(it)),
            Value::Object(elements) => elements.retain(|_, it| self.fits(it)),
            _ => {}
        }
    }
}

impl Expression {
    fn fits(&self, element: &Value) -> bool {
        match self {
            Self::Any(all) => all.iter().any(|it| it.fits(element)),
            Self::All(all) => all.iter().all(|it| it.fits(element)),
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
            // What is not there is empty, and equal to nothing.
            Step::Entry(name) => match value.get(name) {
                Some(value) => self.fits(rest, value),
                None => matches!(self.test, Test::IsEmpty) != self.is_negated,
            },
            Step::Element => value.as_array().is_some_and(|all| all.iter().any(|it| self.fits(rest, it))),
        }
    }
}

impl Test {
    fn fits(&self, value: &Value) -> bool {
        match self {
            Self::IsText(text) => value.as_str().unwrap_or_default() == text,
            Self::IsNumber(number) => value.as_i64().unwrap_or_default() == *number,
            Self::IsFlag(flag) => value.as_bool().unwrap_or_default() == *flag,
            Self::Matches(pattern) => pattern.is_match(value.as_str().unwrap_or_default().as_bytes()),
            Self::Contains(part) => match value {
                Value::String(text) => text.contains(part),
                Value::Array(elements) => elements.iter().any(|it| it.as_str() == Some(part)),
                Value::Object(entries) => entries.contains_key(part),
                // A text that was left out contains only the empty one.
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
