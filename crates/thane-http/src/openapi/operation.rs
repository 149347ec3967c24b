//! The description of one method on one path.

use serde_json::{Map, Value, json};

use super::schema::{Schema, string};
use crate::JSON;

/// An operation: one HTTP method on one path. Calls to its builder methods can be chained.
///
/// [`returns`](Self::returns), [`returns_as`](Self::returns_as), [`streams`](Self::streams) and
/// [`returns_header`](Self::returns_header) describe the response with status 200, or the response
/// most recently started with [`status`](Self::status).
#[derive(Debug)]
pub struct Operation {
    method: &'static str,
    path: String,
    /// The operation object, without its parameters and shared errors.
    object: Value,
    parameters: Vec<Value>,
    /// Parameters and errors that the document defines, by name.
    shared_parameters: Vec<String>,
    shared_errors: Vec<String>,
    /// The status of the response that is being described.
    status: u16,
}

impl Operation {
    pub(super) fn new(method: &'static str, path: &str, summary: &str, group: &str) -> Self {
        // Generated clients use the ID as a function name: `put_agent_service_register`.
        let words = path.split(|letter: char| !letter.is_ascii_alphanumeric());
        let words = words.filter(|word| !matches!(*word, "" | "v1" | "v3"));
        let id = words.fold(method.to_owned(), |id, word| id + "_" + word);
        let names = path.split(['{', '}']).skip(1).step_by(2);
        Self {
            method,
            path: path.to_owned(),
            object: json!({ "operationId": id, "summary": summary, "tags": [group], "responses": {} }),
            parameters: names
                .map(|name| parameter("path", name, string(), ""))
                .collect(),
            shared_parameters: Vec::new(),
            shared_errors: Vec::new(),
            status: 200,
        }
    }

    /// Applies a description that several operations share.
    pub fn with(&mut self, describe: fn(&mut Self)) -> &mut Self {
        describe(self);
        self
    }

    /// Appends a paragraph of Markdown to the description.
    pub fn details(&mut self, paragraph: &str) -> &mut Self {
        let description = &mut self.object["description"];
        let earlier = description.as_str().map(|earlier| format!("{earlier}\n\n"));
        *description = (earlier.unwrap_or_default() + paragraph).into();
        self
    }

    /// Describes a path parameter, which is otherwise a string without a description.
    pub fn path(&mut self, name: &str, schema: Schema, description: &str) -> &mut Self {
        self.parameters
            .retain(|known| known["in"] != "path" || known["name"] != name);
        self.parameters
            .push(parameter("path", name, schema, description));
        self
    }

    /// Adds an optional query parameter.
    pub fn query(&mut self, name: &str, schema: Schema, description: &str) -> &mut Self {
        self.parameters
            .push(parameter("query", name, schema, description));
        self
    }

    /// Adds a required query parameter.
    pub fn required_query(&mut self, name: &str, schema: Schema, description: &str) -> &mut Self {
        let mut parameter = parameter("query", name, schema, description);
        parameter["required"] = true.into();
        self.parameters.push(parameter);
        self
    }

    /// Adds query parameters that [`Document::parameter`](super::Document::parameter) defines.
    /// Separate the names with spaces.
    pub fn params(&mut self, names: &str) -> &mut Self {
        self.shared_parameters
            .extend(names.split_whitespace().map(str::to_owned));
        self
    }

    /// Adds an optional request header.
    pub fn header(&mut self, name: &str, description: &str) -> &mut Self {
        self.parameters
            .push(parameter("header", name, string(), description));
        self
    }

    /// Accepts a request body in JSON.
    pub fn takes(&mut self, schema: Schema) -> &mut Self {
        self.takes_as(JSON, schema)
    }

    /// Accepts a request body of this media type.
    pub fn takes_as(&mut self, media_type: &str, schema: Schema) -> &mut Self {
        self.object["requestBody"]["content"][media_type]["schema"] = schema.into();
        self
    }

    /// Marks the request body as required.
    pub fn requires_body(&mut self) -> &mut Self {
        self.object["requestBody"]["required"] = true.into();
        self
    }

    /// Starts the description of the response with this status. It has no body unless one is added.
    pub fn status(&mut self, status: u16, description: &str) -> &mut Self {
        self.status = status;
        self.response()["description"] = description.into();
        self
    }

    /// Responds with JSON.
    pub fn returns(&mut self, schema: Schema) -> &mut Self {
        self.returns_as(JSON, schema)
    }

    /// Responds with this media type.
    pub fn returns_as(&mut self, media_type: &str, schema: Schema) -> &mut Self {
        self.response()["content"][media_type]["schema"] = schema.into();
        self
    }

    /// Responds with server-sent events. The schema describes the JSON in the `data` of each event.
    pub fn streams(&mut self, data: Schema) -> &mut Self {
        self.returns_as("text/event-stream", data)
    }

    /// Adds a response header.
    pub fn returns_header(&mut self, name: &str, schema: Schema, description: &str) -> &mut Self {
        self.response()["headers"][name] =
            json!({ "description": description, "schema": Value::from(schema) });
        self
    }

    /// Adds a plain-text error response.
    pub fn fails(&mut self, status: u16, description: &str) -> &mut Self {
        self.object["responses"][status.to_string()] = text_response(description);
        self
    }

    /// Adds error responses that [`Document::error`](super::Document::error) defines. Separate the
    /// names with spaces. A response that the operation describes itself takes precedence.
    pub fn errors(&mut self, names: &str) -> &mut Self {
        self.shared_errors
            .extend(names.split_whitespace().map(str::to_owned));
        self
    }

    fn response(&mut self) -> &mut Value {
        let response = &mut self.object["responses"][self.status.to_string()];
        if response.is_null() {
            *response = json!({ "description": "Success." });
        }
        response
    }

    /// Adds the operation to the document's paths. `status_of` looks up a shared error.
    pub(super) fn add_to(
        mut self,
        paths: &mut Map<String, Value>,
        status_of: impl Fn(&str) -> Option<u16>,
    ) {
        let reference =
            |kind: &str, name: &str| json!({ "$ref": format!("#/components/{kind}/{name}") });
        let responses = &mut self.object["responses"];
        if responses.get("200").is_none() && responses.get("204").is_none() {
            responses["200"] = json!({ "description": "Success." });
        }
        for name in &self.shared_errors {
            // An undefined error becomes a dangling reference, which validators report by name.
            let status = status_of(name).map_or_else(|| name.clone(), |status| status.to_string());
            if responses.get(&status).is_none() {
                responses[status] = reference("responses", name);
            }
        }
        responses["default"] = reference("responses", "Error");
        self.parameters.extend(
            self.shared_parameters
                .iter()
                .map(|name| reference("parameters", name)),
        );
        self.object["parameters"] = self.parameters.into();
        paths.entry(self.path).or_insert(Value::Null)[self.method] = self.object;
    }
}

/// Returns a parameter object. `location` is `path`, `query` or `header`.
pub(super) fn parameter(location: &str, name: &str, schema: Schema, description: &str) -> Value {
    let mut parameter = json!({ "name": name, "in": location, "schema": Value::from(schema) });
    if !description.is_empty() {
        parameter["description"] = description.into();
    }
    if location == "path" {
        parameter["required"] = true.into();
    }
    parameter
}

pub(super) fn text_response(description: &str) -> Value {
    json!({ "description": description, "content": { "text/plain": { "schema": { "type": "string" } } } })
}
