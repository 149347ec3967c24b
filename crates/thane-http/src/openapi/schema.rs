//! JSON Schemas for parameters and bodies.

use serde_json::{Map, Value, json};

/// A JSON Schema. Build one with the functions of this module.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct Schema(Value);

impl Schema {
    /// Sets the description, unless it is empty.
    pub fn describe(mut self, description: &str) -> Self {
        if !description.is_empty() {
            self.0["description"] = description.into();
        }
        self
    }

    /// Also allows `null`.
    pub fn nullable(mut self) -> Self {
        if self.0["type"].is_string() && self.0.get("enum").is_none() {
            self.0["type"] = json!([self.0["type"], "null"]);
            self
        } else {
            self.or(of_type("null"))
        }
    }

    /// Also allows values that match `other`.
    pub fn or(mut self, other: Self) -> Self {
        if self.0.get("anyOf").is_none() {
            self = Self(json!({ "anyOf": [self.0] }));
        }
        push(&mut self.0["anyOf"], other.0);
        self
    }

    /// Adds a required field to an [`object`]. The description may be empty.
    pub fn field(mut self, name: &str, schema: Self, description: &str) -> Self {
        push(&mut self.0["required"], name.into());
        self.optional(name, schema, description)
    }

    /// Adds a field that may be absent to an [`object`]. The description may be empty.
    pub fn optional(mut self, name: &str, schema: Self, description: &str) -> Self {
        self.0["properties"][name] = schema.describe(description).0;
        self
    }
}

impl From<Map<String, Value>> for Schema {
    fn from(keywords: Map<String, Value>) -> Self {
        Self(keywords.into())
    }
}

impl From<Schema> for Value {
    fn from(schema: Schema) -> Self {
        schema.0
    }
}

/// Appends to an array, which is created if necessary.
fn push(array: &mut Value, element: Value) {
    match array {
        Value::Array(elements) => elements.push(element),
        _ => *array = Value::Array(vec![element]),
    }
}

fn of_type(name: &str) -> Schema {
    Schema(json!({ "type": name }))
}

/// Any value.
pub fn any() -> Schema {
    Schema(json!({}))
}

/// `true` or `false`.
pub fn boolean() -> Schema {
    of_type("boolean")
}

/// A whole number.
pub fn integer() -> Schema {
    of_type("integer")
}

/// A number that may have a fraction.
pub fn number() -> Schema {
    of_type("number")
}

/// A string.
pub fn string() -> Schema {
    of_type("string")
}

/// A duration in Go's syntax, such as `1m30s`.
pub fn duration() -> Schema {
    Schema(json!({ "type": "string", "examples": ["30s"] }))
}

/// A time in the format of RFC 3339.
pub fn timestamp() -> Schema {
    Schema(json!({ "type": "string", "format": "date-time" }))
}

/// Bytes in base64.
pub fn base64() -> Schema {
    Schema(json!({ "type": "string", "contentEncoding": "base64" }))
}

/// One of these strings, which are separated by spaces.
pub fn one_of(words: &str) -> Schema {
    Schema(json!({ "type": "string", "enum": words.split_whitespace().collect::<Vec<_>>() }))
}

/// An array. As a query parameter, it may be repeated.
pub fn list(element: Schema) -> Schema {
    Schema(json!({ "type": "array", "items": Value::from(element) }))
}

/// An object with arbitrary keys.
pub fn map(value: Schema) -> Schema {
    Schema(json!({ "type": "object", "additionalProperties": Value::from(value) }))
}

/// An object, to which [`Schema::field`] and [`Schema::optional`] add fields.
pub fn object() -> Schema {
    of_type("object")
}

/// A reference to a schema that [`Document::schema`](super::Document::schema) defines.
pub fn named(name: &str) -> Schema {
    Schema(json!({ "$ref": format!("#/components/schemas/{name}") }))
}
