//! Request bodies that were recorded with Consul 1.7.3, and how Thane interprets them.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::time::Duration;

use serde_json::Value;
use thane::services::Health;
use thane_services::definition::request::{self, RequestError};
use thane_services::definition::{CheckDefinition, Probe, Protocol, files};

/// Returns the response status for a body, and the error message that clients display.
fn answer(path: &str, body: &[u8]) -> (u16, String) {
    let result = match path {
        "agent/service/register" => request::service(body).map(drop),
        "agent/check/register" => request::check(body).map(drop),
        "agent/check/update" => request::report(body).map(drop),
        "catalog/register" => {
            request::external(body).and_then(|external| external.ensure_address())
        }
        "catalog/deregister" => request::external(body).map(drop),
        other => panic!("{other} has no body"),
    };
    result.map_or_else(
        |error| (error.status(), error.to_string()),
        |()| (200, String::new()),
    )
}

#[test]
fn bodies_are_accepted_and_refused_as_by_consul() {
    let recorded: Value = serde_json::from_str(include_str!("vectors/requests.json")).unwrap();
    let requests = recorded["requests"].as_array().unwrap();
    assert!(requests.len() > 70);
    for request in requests {
        let path = request["path"].as_str().unwrap();
        let body = request["body"].as_str().unwrap();
        // Use a fixed address in place of the recording machine's.
        let body = body
            .replace("$backend_ip", "127.0.0.1")
            .replace("$backend", "127.0.0.1:1");
        let body = &body.replace("$closed", "127.0.0.1:2");
        let (status, text) = answer(path, body.as_bytes());
        assert_eq!(
            u64::from(status),
            request["status"].as_u64().unwrap(),
            "{path} {body}: {text}"
        );
        assert!(
            (status == 200) == text.is_empty() && !text.contains('\n'),
            "{body}: {text}"
        );
    }
}

#[test]
fn a_refusal_names_the_field_and_the_remedy() {
    for (body, expected) in [
        (r#"{"Name": "x", "Nonsense": 1}"#, "Nonsense: unknown key"),
        (
            r#"{"Name": "x", "Prot": 1}"#,
            "Prot: unknown key; did you mean Port?",
        ),
        (
            r#"{"Name": "x", "Port": "80"}"#,
            "Port: expected an integer without quotes, found a string",
        ),
        (
            r#"{"Name": "x", "Port": 80.5}"#,
            "Port: expected an integer without quotes, found a number",
        ),
        (
            r#"{"Name": "x", "Tags": ["a", 1]}"#,
            "Tags[1]: expected a quoted string, found a number",
        ),
        (
            r#"{"Name": "x", "Checks": [{"TTL": "1s"}, {"TTL": "5"}]}"#,
            "Checks[1].TTL: the unit is missing: write a number with its unit, such as 30s, 1m30s \
             or 24h",
        ),
        (
            r#"{"Name": "x", "Check": {"Interval": "1s"}}"#,
            "Check: the check has no type: set args, http, tcp, udp, grpc, h2ping, ttl or \
             alias_service",
        ),
        (
            r#"{"Name": "x", "Namespace": "team"}"#,
            "Namespace: only \"default\" is supported: omit this key",
        ),
        (
            r#"{"Name": "a\u0000b"}"#,
            "Name: a name cannot contain control characters",
        ),
        (
            "{\"Name\":\n \"x\",}",
            "the body is not valid JSON: invalid character '}' looking for beginning of object key \
             string, line 2, column 6",
        ),
    ] {
        assert_eq!(
            request::service(body.as_bytes()),
            Err(RequestError::Invalid(expected.to_owned())),
            "{body}"
        );
    }
    assert!(request::service(b"\xff").is_err());
    assert!(
        request::service("[".repeat(100_000).as_bytes()).is_err(),
        "deep nesting"
    );
}

#[test]
fn no_spelling_of_a_key_changes_its_meaning() {
    let same = [
        r#"{"Name": "w", "EnableTagOverride": true, "TaggedAddresses": {"wan": {"Address": "b", "Port": 2}},
            "Check": {"CheckID": "c", "TTL": "90s", "DeregisterCriticalServiceAfter": "2m"}}"#,
        r#"{"name": "w", "enabletagoverride": true, "taggedaddresses": {"wan": {"address": "b", "port": 2}},
            "check": {"id": "c", "ttl": 90000000000, "deregistercriticalserviceafter": "120.0s"}}"#,
        r#"{"NAME": "w", "enable_tag_override": true, "tagged_addresses": {"wan": {"PORT": 2, "ADDRESS": "b"}}, "Tags": null,
            "checks": [{"checkid": "c", "TTL": "1m30s", "deregister_critical_service_after": 120000000000, "Interval": null}]}"#,
    ];
    let read = same.map(|body| request::service(body.as_bytes()).unwrap());
    assert_eq!((&read[1], &read[2]), (&read[0], &read[0]));
    let check = &read[0].checks[0];
    assert_eq!(check.probe, Probe::Ttl(Duration::from_secs(90)));
    assert_eq!(
        (check.id.as_deref(), check.deregister_after),
        (Some("c"), Some(Duration::from_secs(120)))
    );
}

#[test]
fn omitted_keys_have_consuls_defaults() {
    let check = request::check(br#"{"Name": "n", "TCP": "a:1", "Interval": "200ms"}"#).unwrap();
    let expected = CheckDefinition {
        id: None,
        name: "n".to_owned(),
        notes: String::new(),
        service_id: None,
        initial: Health::Critical,
        probe: Probe::Tcp {
            address: "a:1".to_owned(),
        },
        interval: Duration::from_secs(1),
        timeout: Duration::from_secs(10),
        success_before_passing: 1,
        failures_before_critical: 1,
        deregister_after: None,
        options: thane_services::definition::CheckOptions::default(),
    };
    assert_eq!(check, expected);
    let short = br#"{"Name": "n", "TTL": "1s", "DeregisterCriticalServiceAfter": "5s"}"#;
    assert_eq!(
        request::check(short).unwrap().deregister_after,
        Some(Duration::from_secs(60))
    );
    let service = request::service(
        br#"{"Name": "n", "Address": "::1", "Port": 5, "Weights": {"Passing": 7}}"#,
    )
    .unwrap();
    let addresses: Vec<_> = service
        .service
        .tagged_addresses
        .into_iter()
        .map(|(name, tagged)| (name, tagged.address, tagged.port))
        .collect();
    assert_eq!(
        addresses,
        [
            ("lan_ipv6".into(), "::1".into(), 5),
            ("wan_ipv6".into(), "::1".into(), 5)
        ]
    );
    assert_eq!(
        (
            service.service.weights.passing,
            service.service.weights.warning
        ),
        (7, 1)
    );
}

#[test]
fn a_machine_without_an_agent_has_services_and_checks() {
    let body = br#"{"Node": "ext", "Address": "10.9.9.9", "NodeMeta": {"rack": "r1"}, "Service": {"Service": "mail", "Port": 25},
        "Check": {"Name": "c", "Status": "passing", "ServiceID": "mail"}, "Checks": [{"CheckID": "d", "Output": "why"}]}"#;
    let external = request::external(body).unwrap();
    external.ensure_address().unwrap();
    let service = external.service.unwrap();
    assert_eq!(
        (&*service.id, &*service.name, service.port),
        ("mail", "mail", 25)
    );
    assert!(service.tagged_addresses.is_empty());
    let checks: Vec<_> = external
        .checks
        .iter()
        .map(|external| {
            (
                &*external.service_id,
                &*external.check.id,
                external.check.health,
            )
        })
        .collect();
    assert_eq!(
        checks,
        [("mail", "c", Health::Passing), ("", "d", Health::Critical)]
    );
}

#[test]
fn the_keys_of_consul_1_20_mean_the_same_in_requests_and_files() {
    let body = br#"{"Name": "w", "SocketPath": "/run/w.sock", "Locality": {"Region": "eu", "Zone": "eu-a"}, "Checks": [
        {"HTTP": "https://a/", "Interval": "1s", "TLSServerName": "b", "DisableRedirects": true, "OSService": "", "ProxyHTTP": ""},
        {"UDP": "a:1", "Interval": "1s", "FailuresBeforeWarning": 2, "FailuresBeforeCritical": 3},
        {"TCP": "a:1", "Interval": "1s", "TCPUseTLS": true, "TLSSkipVerify": true},
        {"H2PING": "a:1", "Interval": "1s", "H2PingUseTLS": false, "FailuresBeforeWarning": 2}]}"#;
    let file = br#"{"service": {"name": "w", "socket_path": "/run/w.sock", "locality": {"region": "eu", "zone": "eu-a"}, "checks": [
        {"http": "https://a/", "interval": "1s", "tls_server_name": "b", "disable_redirects": true},
        {"udp": "a:1", "interval": "1s", "failures_before_warning": 2, "failures_before_critical": 3},
        {"tcp": "a:1", "interval": "1s", "tcp_use_tls": true, "tls_skip_verify": true},
        {"h2ping": "a:1", "interval": "1s", "h2ping_use_tls": false, "failures_before_warning": 2}]}}"#;
    let spec = request::service(body).unwrap();
    assert_eq!(
        files::read_contents("a.json", file)
            .unwrap()
            .unwrap()
            .services[0]
            .definition,
        spec
    );
    assert_eq!(
        (&*spec.service.socket_path, &*spec.service.locality.zone),
        ("/run/w.sock", "eu-a")
    );
    let [http, udp, tls, h2ping] = &spec.checks[..] else {
        panic!("{spec:?}")
    };
    assert_eq!(
        (
            http.options.tls_server_name.as_deref(),
            http.options.disable_redirects
        ),
        (Some("b"), true)
    );
    assert_eq!(
        (udp.kind(), udp.options.failures_before_warning),
        ("udp", Some(2))
    );
    assert_eq!(
        (tls.kind(), tls.options.protocol),
        ("tcp", Protocol::Tls { skip_verify: true })
    );
    assert_eq!(
        (h2ping.kind(), h2ping.failures_before_critical),
        ("h2ping", 2)
    );
    // Plain definitions cannot represent the options, and must not drop them.
}

#[test]
fn null_is_the_zero_value_as_in_go() {
    let nulls = br#"{"Name": "w", "Meta": {"zone": null}, "Tags": [null], "TaggedAddresses": {"wan": null}, "Weights": null,
        "Check": {"HTTP": "", "Interval": "", "TLSSkipVerify": false, "Header": null}}"#;
    let zeros =
        br#"{"Name": "w", "Meta": {"zone": ""}, "Tags": [""], "TaggedAddresses": {"wan": {}}}"#;
    assert_eq!(
        request::service(nulls).unwrap(),
        request::service(zeros).unwrap()
    );
}

#[test]
fn contradictory_and_unsafe_values_are_rejected() {
    for (keys, expected) in [
        (r#""Address": "10.0.0.1;x""#, "Address: the address"),
        (
            r#""TaggedAddresses": {"wan": {"Address": "a b"}}"#,
            "TaggedAddresses.wan.Address: the address",
        ),
        (
            r#""TaggedAddresses": {"\u0000zone": {}}"#,
            "control characters",
        ),
        (r#""SocketPath": "/a\nb""#, "control characters"),
        (r#""Weights": {"Passing": 0, "Warning": 0}"#, "weights"),
        (r#""Check": {"UDP": "a", "Interval": "1s"}"#, "has no port"),
        (
            r#""Check": {"UDP": "a:1", "H2PING": "a:1", "Interval": "1s"}"#,
            "keep one of udp, h2ping",
        ),
        (
            r#""Check": {"TTL": "1s", "FailuresBeforeWarning": 3, "FailuresBeforeCritical": 2}"#,
            "is greater than",
        ),
    ] {
        let error = request::service(format!(r#"{{"Name": "w", {keys}}}"#).as_bytes()).unwrap_err();
        assert!(
            error.status() == 400 && error.to_string().contains(expected),
            "{keys}: {error}"
        );
    }
}
