//! `/openapi.json`: this API as an `OpenAPI` document, for people and for programs that make clients from it.

mod endpoints;
mod schemas;
#[cfg(test)]
mod tests;

use std::sync::OnceLock;

use axum::Router;
use axum::response::Response;
use axum::routing::get;
use serde_json::{Map, Value, json};

use self::endpoints::{ENDPOINTS, Endpoint, PARAMETERS, Said};
use crate::consul::blocking;
use crate::{Api, ApiError};

pub(crate) fn routes() -> Router<Api> {
    Router::new().route("/openapi.json", get(document))
}

async fn document() -> Result<Response, ApiError> {
    static DOCUMENT: OnceLock<Value> = OnceLock::new();
    blocking::json(DOCUMENT.get_or_init(build))
}

/// The whole document.
fn build() -> Value {
    let mut paths = Map::new();
    for endpoint in ENDPOINTS {
        let path = paths.entry(endpoint.path).or_insert_with(|| json!({}));
        path[endpoint.method] = endpoint.operation();
    }
    let parameters = PARAMETERS.iter().map(|it| (it.name.to_owned(), it.document()));
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Thane",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "Services of a cluster, with the API of Consul. Errors are one sentence.",
            "license": { "name": "MIT OR Apache-2.0", "identifier": "MIT OR Apache-2.0" },
        },
        "servers": [{ "url": "/" }],
        "security": [{}, { "token": [] }, { "bearer": [] }],
        "paths": paths,
        "components": {
            "parameters": parameters.collect::<Map<_, _>>(),
            "schemas": schemas::all(),
            "responses": {
                "Error": {
                    "description": "What is wrong, and what to do about it.",
                    "content": { "text/plain": { "schema": { "type": "string" } } },
                },
            },
            "securitySchemes": {
                "token": { "type": "apiKey", "in": "header", "name": "X-Consul-Token" },
                "bearer": { "type": "http", "scheme": "bearer" },
            },
        },
    })
}

impl Endpoint {
    fn operation(&self) -> Value {
        let in_path = self.path.split(['{', '}']).skip(1).step_by(2);
        let in_path = in_path.map(
            |name| json!({ "name": name, "in": "path", "required": true, "schema": { "type": "string" } }),
        );
        let blocking: &[&str] = if self.blocks { &["index", "wait"] } else { &[] };
        let in_query = self.params.split_whitespace().chain(blocking.iter().copied());
        let in_query = in_query.map(|name| json!({ "$ref": format!("#/components/parameters/{name}") }));
        let mut response = json!({ "description": "Done" });
        if let Some(content) = self.answer.content() {
            response["content"] = content;
        }
        if self.blocks {
            let index = "Ask with it as index to wait for another answer.";
            response["headers"] =
                json!({ "X-Consul-Index": { "description": index, "schema": { "type": "integer" } } });
        }
        let mut operation = json!({
            "operationId": self.id(),
            "summary": self.summary,
            "tags": [self.group()],
            "parameters": in_path.chain(in_query).collect::<Vec<_>>(),
            "responses": { "200": response, "default": { "$ref": "#/components/responses/Error" } },
        });
        if let Some(content) = self.body.content() {
            operation["requestBody"] = json!({ "content": content });
        }
        operation
    }

    /// The path without version and names: `agent`, `kv`.
    fn group(&self) -> &str {
        self.path
            .split('/')
            .filter(|it| !it.is_empty() && *it != "v1")
            .find(|it| *it != "v3")
            .unwrap_or("agent")
    }

    /// A name for functions: `put_agent_service_register`.
    fn id(&self) -> String {
        let words = self.path.split(|it: char| !it.is_ascii_alphanumeric());
        let words = words.filter(|it| !it.is_empty() && *it != "v1" && *it != "v3");
        words.fold(self.method.to_owned(), |id, word| id + "_" + word)
    }
}

impl Said {
    /// The media type with its schema.
    fn content(self) -> Option<Value> {
        let named = |name: &str| json!({ "$ref": format!("#/components/schemas/{name}") });
        let (kind, schema) = match self {
            Self::Nothing => return None,
            Self::Text => ("text/plain", json!({ "type": "string" })),
            Self::Bytes => ("application/octet-stream", json!({})),
            Self::True => ("application/json", json!({ "type": "boolean" })),
            Self::Any => ("application/json", json!({})),
            Self::Texts => ("application/json", json!({ "type": "array", "items": { "type": "string" } })),
            Self::One(name) => ("application/json", named(name)),
            Self::List(name) => ("application/json", json!({ "type": "array", "items": named(name) })),
            Self::ById(name) => {
                ("application/json", json!({ "type": "object", "additionalProperties": named(name) }))
            }
        };
        Some(json!({ kind: { "schema": schema } }))
    }
}
