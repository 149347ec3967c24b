//! `/openapi.json`: the `OpenAPI` 3.1 description of the API, for people and for client generators.
//!
//! The document always describes Consul's routes. An application describes its own routes in a
//! function that it passes to [`Api::router_with`]. The function runs when the document is first
//! requested, so it costs nothing until then.
//!
//! ```
//! use thane_http::openapi::Document;
//! use thane_http::openapi::schema::{boolean, integer, list, named, object, string};
//!
//! fn describe(api: &mut Document) {
//!     api.group("jobs", "Background jobs.", |_| {});
//!     api.get("/jobs/{queue}", "List the jobs in a queue")
//!         .query("failed", boolean(), "Return only failed jobs.")
//!         .returns(list(named("Job")))
//!         .fails(404, "The queue does not exist.");
//!     api.schema("Job", object().field("id", integer(), "").optional("error", string(), "Why the job failed."));
//! }
//!
//! fn routes(api: &thane_http::Api) -> axum::Router {
//!     api.router_with(describe)
//! }
//! ```

mod operation;
pub mod schema;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use axum::http::header::CONTENT_TYPE;
use axum::routing::get;
use axum::{Extension, Router};
use bytes::Bytes;
use serde_json::{Map, Value, json};
use thane::CollectExt;

pub use self::operation::Operation;
use self::schema::Schema;
use crate::{Api, JSON, consul};

/// Where the document is served.
pub(crate) const PATH: &str = "/openapi.json";

/// All routes behind the guard. The server attaches this list to each request for the document.
#[derive(Debug, Clone)]
pub(crate) struct ServedRoutes(pub(crate) Router);

/// Returns the route of the document, which `describe` extends.
pub(crate) fn routes(describe: fn(&mut Document)) -> Router<Api> {
    let text = Arc::new(OnceLock::new());
    let document = async move |served: Option<Extension<ServedRoutes>>| {
        let text = text.get_or_init(|| {
            let served = served.map(|Extension(ServedRoutes(router))| paths_of(&router));
            Bytes::from(build(describe, &served.unwrap_or_default()).to_string())
        });
        ([(CONTENT_TYPE, JSON)], text.clone())
    };
    Router::new().route(PATH, get(document))
}

fn build(describe: fn(&mut Document), served: &BTreeSet<String>) -> Value {
    let mut document = Document::new();
    consul::openapi::describe(&mut document);
    describe(&mut document);
    document.finish(served)
}

/// Returns the paths of a router in `OpenAPI`'s notation. axum exposes them only through `Debug`.
fn paths_of(router: &Router) -> BTreeSet<String> {
    let text = format!("{router:?}");
    let paths = text
        .split('"')
        .filter(|part| part.starts_with('/') && !part.contains("__private__"));
    paths.map(|path| path.replace("{*", "{")).collect_set()
}

/// An `OpenAPI` document under construction.
#[derive(Debug)]
pub struct Document {
    /// The paragraphs of the introduction.
    introduction: Vec<String>,
    /// Names and descriptions. New operations belong to the last group.
    groups: Vec<(String, String)>,
    group_defaults: fn(&mut Operation),
    operations: Vec<Operation>,
    parameters: Map<String, Value>,
    schemas: Map<String, Value>,
    /// The status and the response object of each shared error.
    errors: BTreeMap<String, (u16, Value)>,
}

impl Document {
    fn new() -> Self {
        Self {
            introduction: Vec::new(),
            groups: Vec::new(),
            group_defaults: |_| {},
            operations: Vec::new(),
            parameters: Map::new(),
            schemas: Map::new(),
            errors: BTreeMap::new(),
        }
    }

    /// Appends a paragraph of Markdown to the document's introduction.
    pub fn introduce(&mut self, paragraph: &str) {
        self.introduction.push(paragraph.to_owned());
    }

    /// Starts a group (a tag, in `OpenAPI`'s terms). The operations that follow belong to it, and
    /// `defaults` is applied to each of them.
    pub fn group(&mut self, name: &str, description: &str, defaults: fn(&mut Operation)) {
        self.groups.push((name.to_owned(), description.to_owned()));
        self.group_defaults = defaults;
    }

    /// Adds a `GET` operation. Write path parameters as `{name}`, even if the route has `{*name}`.
    pub fn get(&mut self, path: &str, summary: &str) -> &mut Operation {
        self.operation("get", path, summary)
    }

    /// Adds a `PUT` operation.
    pub fn put(&mut self, path: &str, summary: &str) -> &mut Operation {
        self.operation("put", path, summary)
    }

    /// Adds a `POST` operation.
    pub fn post(&mut self, path: &str, summary: &str) -> &mut Operation {
        self.operation("post", path, summary)
    }

    /// Adds a `DELETE` operation.
    pub fn delete(&mut self, path: &str, summary: &str) -> &mut Operation {
        self.operation("delete", path, summary)
    }

    fn operation(&mut self, method: &'static str, path: &str, summary: &str) -> &mut Operation {
        let group = self.groups.last().map_or("", |(name, _)| name);
        let mut operation = Operation::new(method, path, summary, group);
        (self.group_defaults)(&mut operation);
        let at = self.operations.len();
        self.operations.push(operation);
        &mut self.operations[at]
    }

    /// Defines a schema that [`schema::named`] can refer to.
    ///
    /// # Panics
    /// If the name is already defined.
    pub fn schema(&mut self, name: &str, schema: Schema) {
        let previous = self.schemas.insert(name.to_owned(), schema.into());
        assert!(previous.is_none(), "the schema {name} is defined twice");
    }

    /// Defines a query parameter that [`Operation::params`] can refer to.
    ///
    /// # Panics
    /// If the name is already defined.
    pub fn parameter(&mut self, name: &str, schema: Schema, description: &str) {
        let parameter = operation::parameter("query", name, schema, description);
        let previous = self.parameters.insert(name.to_owned(), parameter);
        assert!(previous.is_none(), "the parameter {name} is defined twice");
    }

    /// Like [`Document::parameter`], but for a parameter that takes effect by being present,
    /// whatever its value.
    pub fn presence_flag(&mut self, name: &str, description: &str) {
        self.parameter(name, schema::string(), description);
        self.parameters[name]["allowEmptyValue"] = true.into();
    }

    /// Defines a plain-text error response that [`Operation::errors`] can refer to, optionally with
    /// a header that identifies it.
    ///
    /// # Panics
    /// If the name is already defined.
    pub fn error(
        &mut self,
        name: &str,
        status: u16,
        description: &str,
        header: Option<(&str, Schema)>,
    ) {
        let mut response = operation::text_response(description);
        if let Some((header, schema)) = header {
            response["headers"][header]["schema"] = schema.into();
        }
        let previous = self.errors.insert(name.to_owned(), (status, response));
        assert!(previous.is_none(), "the error {name} is defined twice");
    }

    /// Renders the document. Any of the `served` paths that it does not describe are listed in
    /// `x-undescribed-paths`.
    fn finish(self, served: &BTreeSet<String>) -> Value {
        let mut paths = Map::new();
        for operation in self.operations {
            operation.add_to(&mut paths, |error| {
                self.errors.get(error).map(|(status, _)| *status)
            });
        }
        // `/v1/kv/` is `/v1/kv/{key}` with an empty key.
        let prefixes = paths
            .keys()
            .filter_map(|path| Some(path.split_once('{')?.0))
            .collect_set();
        let is_described = |path: &str| paths.contains_key(path) || prefixes.contains(path);
        let undescribed: Vec<_> = served.iter().filter(|path| !is_described(path)).collect();
        let mut responses: Map<_, _> = self
            .errors
            .into_iter()
            .map(|(name, (_, error))| (name, error))
            .collect();
        responses.insert(
            "Error".to_owned(),
            operation::text_response("Any other error, with a message."),
        );
        let tags = self
            .groups
            .iter()
            .map(|(name, description)| json!({ "name": name, "description": description }));
        json!({
            "openapi": "3.1.0",
            "info": {
                "title": "Thane",
                "version": env!("CARGO_PKG_VERSION"),
                "description": self.introduction.join("\n\n"),
                "license": { "name": "MIT OR Apache-2.0", "identifier": "MIT OR Apache-2.0" },
            },
            "servers": [{ "url": "/" }],
            "security": [{}, { "token": [] }, { "bearer": [] }, { "query": [] }],
            "tags": tags.collect::<Vec<_>>(),
            "paths": paths,
            "x-undescribed-paths": undescribed,
            "components": {
                "parameters": self.parameters,
                "schemas": self.schemas,
                "responses": responses,
                "securitySchemes": {
                    "token": { "type": "apiKey", "in": "header", "name": "X-Consul-Token" },
                    "bearer": { "type": "http", "scheme": "bearer" },
                    "query": { "type": "apiKey", "in": "query", "name": "token" },
                },
            },
        })
    }
}
