//! An HTTP client that checks every request and response against the agent's own `/openapi.json`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader, Read as _};
use std::net::TcpStream;

use serde_json::Value;

use super::validator::{resolve, validate};
use crate::support::Agent;

const JSON: &str = "application/json";
pub(super) const STREAM: &str = "text/event-stream";

/// A response whose body has not been read yet.
pub(super) struct Response {
    pub(super) status: u16,
    /// By lowercase name.
    pub(super) headers: BTreeMap<String, String>,
    body: BufReader<TcpStream>,
}

impl Response {
    pub(super) fn of(
        agent: &Agent,
        method: &str,
        target: &str,
        headers: &str,
        body: impl AsRef<[u8]>,
    ) -> Self {
        let mut body = BufReader::new(agent.send(method, target, headers, body));
        let mut head = (&mut body)
            .lines()
            .map(Result::unwrap)
            .take_while(|line| !line.is_empty());
        let status = head
            .next()
            .unwrap()
            .split(' ')
            .nth(1)
            .unwrap()
            .parse()
            .unwrap();
        let header = |line: String| {
            line.split_once(": ")
                .map(|(name, value)| (name.to_lowercase(), value.to_owned()))
        };
        Self {
            status,
            headers: head.filter_map(header).collect(),
            body,
        }
    }

    pub(super) fn text(mut self) -> String {
        let mut body = Vec::new();
        self.body.read_to_end(&mut body).unwrap();
        String::from_utf8_lossy(&body).into_owned()
    }
}

/// Returns the method, path and description of every operation.
pub(super) fn operations(document: &Value) -> impl Iterator<Item = (String, &str, &Value)> {
    document["paths"]
        .as_object()
        .unwrap()
        .iter()
        .flat_map(|(path, methods)| {
            let methods = methods.as_object().unwrap().iter();
            methods
                .map(move |(method, operation)| (method.to_uppercase(), path.as_str(), operation))
        })
}

/// Returns the names of an operation's query parameters.
pub(super) fn query_parameters<'a>(document: &'a Value, operation: &'a Value) -> BTreeSet<&'a str> {
    let parameters = operation["parameters"]
        .as_array()
        .unwrap()
        .iter()
        .map(|parameter| resolve(document, parameter));
    let in_query = parameters.filter(|parameter| parameter["in"] == "query");
    in_query
        .map(|parameter| parameter["name"].as_str().unwrap())
        .collect()
}

fn matches(template: &str, path: &str) -> bool {
    let template: Vec<_> = template.split('/').collect();
    let path: Vec<_> = path.split('/').collect();
    let segment_matches =
        |(expected, found): (&&str, &&str)| expected.starts_with('{') || expected == found;
    template.len() == path.len() && template.iter().zip(&path).all(segment_matches)
}

pub(super) struct Client {
    pub(super) document: Value,
    /// The operations that were called, and the JSON responses and streams that were validated, as
    /// `GET /path application/json`.
    covered: BTreeSet<String>,
}

/// A stream of server-sent events, each of which is validated.
pub(super) struct Events {
    request: String,
    document: Value,
    schema: Value,
    body: BufReader<TcpStream>,
}

impl Events {
    /// Reads events until one has this field, and returns it.
    pub(super) fn until(&mut self, field: &str) -> Value {
        for line in (&mut self.body).lines() {
            let line = line.unwrap();
            let Some(data) = line.strip_prefix("data: ") else {
                continue;
            };
            let data: Value = serde_json::from_str(data).unwrap();
            assert_eq!(
                validate(&self.document, &self.schema, &data, "event"),
                Ok(()),
                "{}",
                self.request
            );
            if data.get(field).is_some() {
                return data;
            }
        }
        panic!(
            "{}: the stream ended before an event with {field}",
            self.request
        );
    }
}

impl Client {
    pub(super) fn new(agent: &Agent) -> Self {
        let document =
            serde_json::from_str(&Response::of(agent, "GET", "/openapi.json", "", "").text())
                .unwrap();
        Self {
            document,
            covered: BTreeSet::new(),
        }
    }

    /// Sends each line, `STATUS METHOD TARGET [BODY]`, and expects that status. A body that starts
    /// with `{` or `[` is sent as JSON, and `@PATH` sends a file.
    pub(super) fn run(&mut self, agent: &Agent, script: &str) {
        for line in script
            .lines()
            .map(str::trim)
            .filter(|line| !line.is_empty())
        {
            self.call(agent, line);
        }
    }

    /// Like [`Client::run`] for one line, but returns the response, or `null` if it is not JSON.
    pub(super) fn call(&mut self, agent: &Agent, line: &str) -> Value {
        let (response, schema) = self.send(agent, line, "");
        let is_json = response
            .headers
            .get("content-type")
            .is_some_and(|media_type| media_type == JSON);
        let text = response.text();
        if !is_json {
            return Value::Null;
        }
        let body = serde_json::from_str(&text).unwrap();
        assert_eq!(
            validate(&self.document, &schema, &body, "response"),
            Ok(()),
            "{line}: {text}"
        );
        body
    }

    pub(super) fn stream(&mut self, agent: &Agent, line: &str) -> Events {
        let (response, schema) = self.send(agent, line, &format!("Accept: {STREAM}\r\n"));
        Events {
            request: line.to_owned(),
            document: self.document.clone(),
            schema,
            body: response.body,
        }
    }

    /// Checks everything but the response body, whose schema it returns.
    fn send(&mut self, agent: &Agent, line: &str, headers: &str) -> (Response, Value) {
        let mut words = line.splitn(4, ' ');
        let [status, method, target, body] =
            std::array::from_fn(|_| words.next().unwrap_or_default());
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let document = &self.document;
        let candidates = operations(document)
            .filter(|(verb, template, _)| verb == method && matches(template, path));
        let found = candidates.min_by_key(|(_, template, _)| template.contains('{'));
        let (_, template, operation) =
            found.unwrap_or_else(|| panic!("{line}: the operation is not described"));

        for name in query
            .split_terminator('&')
            .filter_map(|pair| pair.split('=').next())
        {
            assert!(
                query_parameters(document, operation).contains(name),
                "{line}: ?{name} is not described"
            );
        }
        let mut headers = headers.to_owned();
        if body.starts_with(['{', '[']) {
            headers.push_str("Content-Type: application/json\r\n");
            let schema = &operation["requestBody"]["content"][JSON]["schema"];
            assert!(
                schema.is_object(),
                "{line}: the request body is not described"
            );
            assert_eq!(
                validate(
                    document,
                    schema,
                    &serde_json::from_str(body).unwrap(),
                    "request"
                ),
                Ok(()),
                "{line}"
            );
        }

        let body = body
            .strip_prefix('@')
            .map_or_else(|| body.into(), |path| std::fs::read(path).unwrap());
        let response = Response::of(agent, method, target, &headers, body);
        assert_eq!(
            response.status.to_string(),
            status,
            "{line}: {}",
            response.text()
        );
        let described = resolve(document, &operation["responses"][status]);
        assert!(described.is_object(), "{line}: the status is not described");
        for (name, header) in described["headers"].as_object().into_iter().flatten() {
            let Some(value) = response.headers.get(&name.to_lowercase()) else {
                assert!(
                    response.status >= 400 && name != "X-Thane-Error",
                    "{line}: the header {name} is missing"
                );
                continue;
            };
            let value = value
                .parse::<u64>()
                .ok()
                .filter(|_| header["schema"]["type"] == "integer")
                .map_or_else(|| value.as_str().into(), Value::from);
            assert_eq!(
                validate(document, &header["schema"], &value, name),
                Ok(()),
                "{line}"
            );
        }
        self.covered.insert(format!("{method} {template}"));
        let Some(media_type) = response
            .headers
            .get("content-type")
            .and_then(|value| value.split(';').next())
        else {
            assert!(
                described.get("content").is_none(),
                "{line}: the response has no body"
            );
            return (response, Value::Null);
        };
        let schema = described["content"][media_type]["schema"].clone();
        assert!(
            schema.is_object(),
            "{line}: a response of type {media_type} is not described"
        );
        if status == "200" {
            self.covered
                .insert(format!("{method} {template} {media_type}"));
        }
        (response, schema)
    }

    /// Returns the operations that were never called, and the successful JSON responses and streams
    /// that were never validated.
    pub(super) fn not_covered(&self) -> Vec<String> {
        let mut expected = Vec::new();
        for (method, path, operation) in operations(&self.document) {
            expected.push(format!("{method} {path}"));
            let media_types = [JSON, STREAM]
                .into_iter()
                .filter(|name| operation["responses"]["200"]["content"].get(name).is_some());
            expected.extend(media_types.map(|media_type| format!("{method} {path} {media_type}")));
        }
        expected.retain(|entry| !self.covered.contains(entry));
        expected
    }
}
