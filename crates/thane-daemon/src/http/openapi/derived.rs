//! Schemas that are derived from the types of requests and responses.

use schemars::generate::SchemaSettings;
use schemars::transform::{RecursiveTransform, Transform as _};
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::Value;
use thane_api::doctor;
use thane_api::documents::explain::ExplanationDocument;
use thane_api::documents::{
    agent, cells, consistent, history, identity, keyring, locks, members, order, queries, store,
    topics,
};
use thane_http::openapi::Document;
use thane_http::openapi::schema::{Schema, named};

use crate::http::members::JoinBody;
use crate::http::request::JsonPayload;
use crate::http::topics::PartDocument;

/// Defines the schemas that routes refer to by name, and the schemas nested in them.
pub(super) fn define(api: &mut Document) {
    let mut inputs = settings().into_generator();
    inputs.subschema_for::<agent::TagsChange>();
    inputs.subschema_for::<consistent::ConsistentEditDocument>();
    inputs.subschema_for::<store::EditDocument>();
    inputs.subschema_for::<JoinBody>();
    inputs.subschema_for::<JsonPayload>();

    let mut outputs = settings().for_serialize().into_generator();
    outputs.subschema_for::<agent::Joined>();
    outputs.subschema_for::<cells::Fleet<'_>>();
    outputs.subschema_for::<consistent::WrittenKey>();
    outputs.subschema_for::<doctor::Document<'_>>();
    outputs.subschema_for::<history::HistoryDocument<'_>>();
    outputs.subschema_for::<identity::MemberEntry<'_>>();
    outputs.subschema_for::<keyring::KeyringReport<'_>>();
    outputs.subschema_for::<locks::LockDocument>();
    outputs.subschema_for::<members::ForcedLeave<'_>>();
    outputs.subschema_for::<members::MemberEntry<'_>>();
    outputs.subschema_for::<order::OrderDocument<'_>>();
    outputs.subschema_for::<queries::QueryAnswers<'_>>();
    outputs.subschema_for::<topics::MemberKeyEntry<'_>>();
    outputs.subschema_for::<topics::PublishedDocument<'_>>();
    outputs.subschema_for::<topics::TopicEntry<'_>>();
    outputs.subschema_for::<PartDocument<'_>>();

    let explanation = convert(ExplanationDocument::json_schema(&mut outputs)).optional(
        "identity",
        named("MemberIdentity"),
        "Only for the web UI, if this agent has an identity.",
    );
    api.schema("Explanation", explanation);
    for (name, schema) in [inputs, outputs]
        .iter()
        .flat_map(SchemaGenerator::definitions)
    {
        let schema = schema.clone().try_into();
        api.schema(
            name,
            convert(schema.expect("invariant: a definition is a schema")),
        );
    }
}

/// The schema of a request body.
pub(in crate::http) fn input<T: JsonSchema>() -> Schema {
    convert(T::json_schema(&mut settings().into_generator()))
}

/// The schema of a response body.
pub(in crate::http) fn output<T: JsonSchema>() -> Schema {
    convert(T::json_schema(
        &mut settings().for_serialize().into_generator(),
    ))
}

fn settings() -> SchemaSettings {
    let mut settings = SchemaSettings::draft2020_12();
    settings.definitions_path = "/components/schemas".into();
    settings
}

fn convert(mut schema: schemars::Schema) -> Schema {
    RecursiveTransform(simplify).transform(&mut schema);
    std::mem::take(schema.ensure_object()).into()
}

/// Removes details of the Rust types that are not part of the API, such as an integer's width.
fn simplify(schema: &mut schemars::Schema) {
    let Some(keywords) = schema.as_object_mut() else {
        return;
    };
    keywords.retain(|keyword, value| match keyword.as_str() {
        "format" => value == "date-time",
        "additionalProperties" => value.is_object(),
        "default" | "minimum" | "maximum" | "uniqueItems" => false,
        _ => true,
    });
    if let Some(Value::String(description)) = keywords.get_mut("description") {
        *description = description.replace('\n', " ");
    }

    // An `Option` that is omitted for `None` is never `null`.
    let required = keywords
        .get("required")
        .and_then(Value::as_array)
        .cloned()
        .unwrap_or_default();
    let properties = keywords
        .get_mut("properties")
        .and_then(Value::as_object_mut);
    for (name, property) in properties.into_iter().flatten() {
        if required.iter().any(|required| required == name) {
            continue;
        }
        if property["type"][1] == "null" {
            property["type"] = property["type"][0].take();
        } else if property["anyOf"][1]["type"] == "null" {
            *property = property["anyOf"][0].take();
        }
    }
}
