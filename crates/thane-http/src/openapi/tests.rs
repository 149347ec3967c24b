use std::path::Path;

use super::schema::{named, object};
use super::*;
use crate::KeysFrom;
use crate::testing::Agent;

/// The document as clients get it. `REWRITE=1` regenerates it.
const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/openapi.json");

fn document() -> Value {
    build(|_| {}, &BTreeSet::new())
}

/// Returns the path, method and description of every operation.
fn operations(document: &Value) -> impl Iterator<Item = (&str, String, &Value)> {
    document["paths"]
        .as_object()
        .unwrap()
        .iter()
        .flat_map(|(path, methods)| {
            let methods = methods.as_object().unwrap().iter();
            methods
                .map(move |(method, operation)| (path.as_str(), method.to_uppercase(), operation))
        })
}

#[test]
fn the_document_matches_the_golden_file() {
    let document = serde_json::to_string_pretty(&document()).unwrap() + "\n";
    if std::env::var_os("REWRITE").is_some() {
        std::fs::write(GOLDEN, &document).unwrap();
    }
    let golden = std::fs::read_to_string(GOLDEN).unwrap();
    assert!(
        golden == document,
        "{GOLDEN} differs; run this test with REWRITE=1, and review the diff"
    );
}

#[test]
fn all_references_resolve() {
    fn check(document: &Value, value: &Value) {
        if let Some(reference) = value.get("$ref").and_then(Value::as_str) {
            assert!(document.pointer(&reference[1..]).is_some(), "{reference}");
        }
        let children = value.as_array().into_iter().flatten();
        children
            .chain(value.as_object().into_iter().flat_map(Map::values))
            .for_each(|child| check(document, child));
    }
    let document = document();
    check(&document, &document);
    let mut ids = BTreeSet::new();
    for (path, method, operation) in operations(&document) {
        assert!(
            ids.insert(operation["operationId"].to_string()),
            "{method} {path} reuses an operation ID"
        );
    }
}

#[tokio::test]
async fn the_document_has_the_routes_and_no_others() {
    for keys in [KeysFrom::Store, KeysFrom::Order] {
        let agent = Agent::start_with(keys).await;
        let document = agent.get(PATH).await.json();
        let undescribed = document["x-undescribed-paths"].as_array().unwrap();
        assert!(
            undescribed.contains(&"/v1/acl/{rest}".into()),
            "the router's paths were not found"
        );
        for path in undescribed {
            let path = path.as_str().unwrap().replace(['{', '}'], "");
            for method in ["GET", "PUT", "POST", "DELETE"] {
                let status = agent.ask(method, &path, "").await.status.as_u16();
                assert!(
                    matches!(status, 401 | 501),
                    "{method} {path} is served but not described"
                );
            }
        }
        for (path, methods) in document["paths"].as_object().unwrap() {
            let path = path.replace(['{', '}'], "");
            let described: BTreeSet<_> = methods
                .as_object()
                .unwrap()
                .keys()
                .map(|name| name.to_uppercase())
                .collect();
            let options = agent.ask("OPTIONS", &path, "").await;
            if let Some(allowed) = options
                .headers
                .get("allow")
                .filter(|_| options.status == 200)
            {
                let allowed = allowed
                    .to_str()
                    .unwrap()
                    .split(',')
                    .filter(|method| *method != "OPTIONS");
                assert_eq!(
                    allowed.map(str::to_owned).collect::<BTreeSet<_>>(),
                    described,
                    "{path}"
                );
            } else if keys == KeysFrom::Store && path.starts_with("/v1/session/") {
                assert_eq!(options.status, 501, "{path}");
            } else if path == "/v1/acl/token/self" {
                assert_eq!(options.status, 401, "ACLs are off");
            } else {
                // An unsupported feature: only its empty list is served.
                assert_eq!(described, BTreeSet::from(["GET".to_owned()]), "{path}");
                assert_eq!(agent.get(&path).await.text, "[]", "{path}");
            }
        }
    }
}

/// Returns the source code of Consul's handlers, without tests and without the description.
fn handler_source(directory: &Path) -> String {
    let files = std::fs::read_dir(directory)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let files = files.filter(|file| {
        file.file_stem()
            .is_some_and(|name| name != "openapi" && name != "tests")
    });
    let read = |file: &Path| {
        let text = std::fs::read_to_string(file).unwrap();
        text.split("#[cfg(test)]\nmod tests {")
            .next()
            .unwrap()
            .to_owned()
    };
    files
        .map(|file| {
            if file.is_dir() {
                handler_source(&file)
            } else {
                read(&file)
            }
        })
        .collect()
}

/// Consul's handlers ignore unknown parameters, so only their source code shows which parameters
/// they read.
#[test]
fn the_document_has_the_query_parameters_that_handlers_read() {
    let source = handler_source(Path::new(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/src/consul"
    )));
    let document = document();
    let parameters = operations(&document)
        .flat_map(|(_, _, operation)| operation["parameters"].as_array().unwrap());
    let described: BTreeSet<_> = parameters
        .map(|parameter| {
            parameter["$ref"]
                .as_str()
                .map_or(parameter, |to| document.pointer(&to[1..]).unwrap())
        })
        .filter(|parameter| parameter["in"] == "query")
        .map(|parameter| parameter["name"].as_str().unwrap())
        .collect();
    for name in described.iter().filter(|name| **name != "pretty") {
        assert!(
            source.contains(&format!("\"{name}\"")),
            "no handler reads ?{name}"
        );
    }
    for accessor in ["get", "has", "all", "flag"] {
        for call in source.split(&format!("params.{accessor}(\"")).skip(1) {
            let name = call.split('"').next().unwrap();
            assert!(described.contains(name), "?{name} is not described");
        }
    }
}

#[tokio::test]
async fn an_application_describes_its_own_routes() {
    let api = Agent::start().await.api;
    let routes = api.router_with(|api| {
        api.group("jobs", "Background jobs.", |operation| {
            _ = operation.errors("forbidden");
        });
        api.get("/jobs/{id}", "Get a job").returns(named("Job"));
        api.schema("Job", object());
    });
    let routes = routes
        .route("/jobs/{*id}", get(async || "{}"))
        .route("/forgotten", get(async || ""));
    let document = Agent::serving(api, routes).get(PATH).await.json();
    let responses = &document["paths"]["/jobs/{id}"]["get"]["responses"];
    assert_eq!(
        responses["200"]["content"][JSON]["schema"]["$ref"],
        "#/components/schemas/Job"
    );
    assert_eq!(responses["403"]["$ref"], "#/components/responses/forbidden");
    let undescribed = document["x-undescribed-paths"].as_array().unwrap();
    assert!(
        undescribed.contains(&"/forgotten".into()) && !undescribed.contains(&"/jobs/{id}".into())
    );
}
