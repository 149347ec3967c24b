//! The syntax tree of a configuration file: values with their positions, before keys are
//! interpreted.

use std::fmt;

/// A value and its position.
#[derive(Debug, Clone, PartialEq)]
pub struct Tree {
    /// The byte offset at which the value starts.
    pub at: usize,
    /// The value.
    pub value: Value,
}

/// A JSON, TOML or HCL value.
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    /// Null, which only JSON has.
    Null,
    /// True or false.
    Bool(bool),
    /// Any JSON number, or a non-integer number in TOML or HCL.
    Float(f64),
    /// An integer in TOML or HCL.
    Integer(i64),
    /// A string.
    Text(String),
    /// A TOML date or time. No setting accepts one.
    Date(String),
    /// A list.
    List(Vec<Tree>),
    /// A map, with its entries in file order. Names may be repeated.
    Map(Vec<Entry>),
}

/// An entry of a map.
#[derive(Debug, Clone, PartialEq)]
pub struct Entry {
    /// The byte offset at which the name starts.
    pub at: usize,
    /// The name.
    pub name: String,
    /// The value.
    pub tree: Tree,
}

impl Value {
    /// The name of the corresponding Go type, for type errors.
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::Null => "nil",
            Self::Bool(_) => "bool",
            Self::Float(_) => "float64",
            Self::Integer(_) => "int64",
            Self::Text(_) => "string",
            Self::Date(_) => "time.Time",
            Self::List(_) => "[]interface {}",
            Self::Map(_) => "map[string]interface {}",
        }
    }

    /// The name of the Go kind, which some messages use instead of the type.
    pub fn kind_name(&self) -> &'static str {
        match self {
            Self::List(_) => "slice",
            Self::Map(_) => "map",
            other => other.type_name(),
        }
    }
}

/// Formats the value as Go does: without quotes, and with maps sorted by name.
impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Null => f.write_str("<nil>"),
            Self::Bool(on) => write!(f, "{on}"),
            Self::Float(number) => write!(f, "{number}"),
            Self::Integer(number) => write!(f, "{number}"),
            Self::Text(text) | Self::Date(text) => f.write_str(text),
            Self::List(elements) => {
                let elements: Vec<_> = elements
                    .iter()
                    .map(|element| element.value.to_string())
                    .collect();
                write!(f, "[{}]", elements.join(" "))
            }
            Self::Map(entries) => {
                let mut pairs: Vec<_> = entries
                    .iter()
                    .map(|entry| format!("{}:{}", entry.name, entry.tree.value))
                    .collect();
                pairs.sort_unstable();
                write!(f, "map[{}]", pairs.join(" "))
            }
        }
    }
}

/// The line and column of a byte offset, starting at 1 as in editors.
pub fn position(text: &[u8], at: usize) -> (usize, usize) {
    let before = &text[..at.min(text.len())];
    let mut lines = before.split(|byte| *byte == b'\n');
    let last = String::from_utf8_lossy(lines.next_back().unwrap_or_default());
    (lines.count() + 1, last.chars().count() + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_count_lines_and_characters_from_one() {
        let text = "a\nüb\n".as_bytes();
        let found = [0, 1, 2, 4, 5, 6, 99].map(|at| position(text, at));
        assert_eq!(
            found,
            [(1, 1), (1, 2), (2, 1), (2, 2), (2, 3), (3, 1), (3, 1)]
        );
    }

    #[test]
    fn values_print_as_in_go() {
        let tree = |value| Tree { at: 0, value };
        let entry = |name: &str, value| Entry {
            at: 0,
            name: name.to_owned(),
            tree: tree(value),
        };
        let map = Value::Map(vec![
            entry("b", Value::Bool(true)),
            entry("a", Value::Float(1.0)),
        ]);
        let list = Value::List(vec![
            tree(map),
            tree(Value::Text("x y".to_owned())),
            tree(Value::Null),
        ]);
        assert_eq!(list.to_string(), "[map[a:1 b:true] x y <nil>]");
        assert_eq!(
            (Value::Float(4.7).to_string(), Value::Integer(5).to_string()),
            ("4.7".into(), "5".into())
        );
    }
}
