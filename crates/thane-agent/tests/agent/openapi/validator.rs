//! A validator for the subset of JSON Schema that the document uses.
//!
//! It is stricter than the standard in one way: an object that lists its properties may have no
//! others. A field that is added to a response therefore fails the tests until it is described.

use serde_json::Value;

/// Follows a `$ref`, if `value` has one.
pub(super) fn resolve<'a>(document: &'a Value, value: &'a Value) -> &'a Value {
    let Some(reference) = value["$ref"].as_str() else {
        return value;
    };
    document
        .pointer(&reference[1..])
        .unwrap_or_else(|| panic!("{reference} is not defined"))
}

/// Checks `value` against `schema`. An error starts with `path`, extended to the part that does not
/// match.
pub(super) fn validate(
    document: &Value,
    schema: &Value,
    value: &Value,
    path: &str,
) -> Result<(), String> {
    let schema = resolve(document, schema);
    let ensure = |holds: bool, problem: String| {
        if holds {
            Ok(())
        } else {
            Err(format!("{path}: {problem}"))
        }
    };
    for (keyword, argument) in schema.as_object().unwrap() {
        match keyword.as_str() {
            "type" => {
                let mut types = argument
                    .as_array()
                    .map_or(std::slice::from_ref(argument), Vec::as_slice)
                    .iter();
                let matches = types.any(|name| has_type(value, name.as_str().unwrap()));
                ensure(matches, format!("{value} is not of type {argument}"))?;
            }
            "enum" => ensure(
                elements(argument).any(|allowed| allowed == value),
                format!("{value} is not in {argument}"),
            )?,
            "anyOf" => {
                let results: Vec<_> = elements(argument)
                    .map(|option| validate(document, option, value, path))
                    .collect();
                ensure(
                    results.iter().any(Result::is_ok),
                    format!("no alternative matches: {results:?}"),
                )?;
            }
            "items" => {
                for (index, element) in elements(value).enumerate() {
                    validate(document, argument, element, &format!("{path}[{index}]"))?;
                }
            }
            "required" => {
                for name in elements(argument).filter(|_| value.is_object()) {
                    ensure(
                        value.get(name.as_str().unwrap()).is_some(),
                        format!("{name} is missing"),
                    )?;
                }
            }
            "properties" | "additionalProperties" => {
                for (name, field) in value.as_object().into_iter().flatten() {
                    let described = schema["properties"]
                        .get(name)
                        .or(schema.get("additionalProperties"));
                    let described =
                        described.ok_or_else(|| format!("{path}.{name} is not described"))?;
                    validate(document, described, field, &format!("{path}.{name}"))?;
                }
            }
            "format" => {
                let is_time = value
                    .as_str()
                    .is_none_or(|text| text.parse::<jiff::Timestamp>().is_ok());
                ensure(
                    argument == "date-time" && is_time,
                    format!("{value} is not a {argument}"),
                )?;
            }
            "description" | "examples" | "contentEncoding" => {}
            unknown => panic!("the validator does not support {unknown}"),
        }
    }
    Ok(())
}

fn elements(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn has_type(value: &Value, name: &str) -> bool {
    match value {
        Value::Null => name == "null",
        Value::Bool(_) => name == "boolean",
        Value::Number(number) => name == "number" || (name == "integer" && !number.is_f64()),
        Value::String(_) => name == "string",
        Value::Array(_) => name == "array",
        Value::Object(_) => name == "object",
    }
}

#[test]
fn the_validator_finds_each_kind_of_mismatch() {
    use serde_json::json;

    let document =
        json!({"name": {"anyOf": [{"type": "string", "enum": ["a"]}, {"type": "null"}]}});
    let schema = json!({
        "type": "object",
        "required": ["id"],
        "properties": {"id": {"type": "integer"}, "names": {"type": "array", "items": {"$ref": "#/name"}}},
    });
    assert_eq!(
        validate(
            &document,
            &schema,
            &json!({"id": 1, "names": ["a", null]}),
            "$"
        ),
        Ok(())
    );
    for (value, error) in [
        (json!([]), "$: [] is not of type"),
        (json!({}), "$: \"id\" is missing"),
        (json!({"id": 1.5}), "$.id: 1.5 is not of type"),
        (json!({"id": 1, "new": 2}), "$.new is not described"),
        (
            json!({"id": 1, "names": ["b"]}),
            "$.names[0]: no alternative",
        ),
    ] {
        let found = validate(&document, &schema, &value, "$").unwrap_err();
        assert!(found.starts_with(error), "{value}: {found}");
    }
}
