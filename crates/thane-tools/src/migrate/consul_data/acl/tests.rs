//! Reading from a Consul that changes, or limits the rate, in the middle of a run.

use std::collections::VecDeque;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::thread;

use super::*;

const GONE: (u16, &str) = (403, "ACL not found");
const OWN: (u16, &str) = (200, r#"{"SecretID": "own"}"#);
const SERVER: &str = r#"{"Config": {"Version": "1.17.0", "Datacenter": "dc1", "Server": true},
    "DebugConfig": {"ACLDefaultPolicy": "deny"}}"#;
const CLIENT: &str = r#"{"Config": {"Version": "1.17.0", "Datacenter": "dc1", "Server": false},
    "DebugConfig": {"ACLDefaultPolicy": "allow"}}"#;

/// A path, and its responses in order. The last response repeats.
type Route = (&'static str, &'static [(u16, &'static str)]);

/// Fetches from a server with these routes. A path ends in `@anonymous` for the requests of the
/// anonymous token.
fn fetch_from(routes: &[Route]) -> Result<ConsulAcl, String> {
    let defaults: [Route; 3] = [
        ("agent/self", &[(200, SERVER)]),
        ("acl/token/self", &[OWN]),
        ("acl/policies", &[(200, "[]")]),
    ];
    let mut script: BTreeMap<_, VecDeque<_>> = defaults
        .iter()
        .chain(routes)
        .map(|(path, responses)| (*path, responses.iter().copied().collect()))
        .collect();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let arguments = [
        format!("-from=http://{}", listener.local_addr().unwrap()),
        "-token=own".to_owned(),
    ];
    thread::spawn(move || {
        let (stream, _) = listener.accept().unwrap();
        let mut lines = BufReader::new(&stream).lines().map_while(Result::ok);
        while let Some(request) = lines.next() {
            let headers: Vec<_> = lines.by_ref().take_while(|line| !line.is_empty()).collect();
            let path = request
                .trim_start_matches("GET /v1/")
                .split(['?', ' '])
                .next()
                .unwrap();
            let sender = if headers.iter().any(|line| line.ends_with(": anonymous")) {
                "@anonymous"
            } else {
                ""
            };
            let (status, body) = match script.get_mut(&*format!("{path}{sender}")) {
                Some(responses) if responses.len() > 1 => responses.pop_front().unwrap(),
                Some(responses) => responses[0],
                None => (404, ""),
            };
            let response = format!(
                "HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n{body}",
                body.len()
            );
            (&stream).write_all(response.as_bytes()).unwrap();
        }
    });
    let parsed = super::super::flags().parse(&arguments).unwrap();
    Consul::connect(&parsed)
        .and_then(|mut consul| ConsulAcl::fetch(&mut consul))
        .map_err(|it| format!("{it:?}"))
}

fn secrets(acl: &ConsulAcl) -> Vec<&str> {
    acl.tokens.iter().map(|token| &*token.secret).collect()
}

const TWO_TOKENS: Route = (
    "acl/tokens",
    &[(200, r#"[{"AccessorID": "a"}, {"AccessorID": "b"}]"#)],
);
const SECOND_TOKEN: Route = ("acl/token/b", &[(200, r#"{"SecretID": "b"}"#)]);

#[test]
fn a_token_that_ends_during_the_run_is_left_out() {
    let responses: [&[_]; 2] = [
        &[GONE],
        &[(404, "Requested token does not exist: ACL not found")],
    ];
    for gone in responses {
        assert_eq!(
            secrets(&fetch_from(&[TWO_TOKENS, ("acl/token/a", gone), SECOND_TOKEN]).unwrap()),
            ["b"]
        );
    }
}

#[test]
fn a_token_that_is_deleted_with_its_policy_is_not_copied_without_that_policy() {
    let first: Route = (
        "acl/token/a",
        &[
            (200, r#"{"SecretID": "a", "Policies": [{"ID": "p"}]}"#),
            GONE,
        ],
    );
    let acl = fetch_from(&[TWO_TOKENS, first, ("acl/policy/p", &[GONE]), SECOND_TOKEN]).unwrap();
    assert_eq!(secrets(&acl), ["b"]);
}

/// A token that counts as deleted is revoked in Thane, which cannot be undone.
#[test]
fn no_token_counts_as_deleted_if_the_own_token_ends_or_a_proxy_fails() {
    let revoked = fetch_from(&[
        TWO_TOKENS,
        ("acl/token/a", &[GONE]),
        SECOND_TOKEN,
        ("acl/token/self", &[OWN, GONE]),
    ]);
    assert!(revoked.err().unwrap().contains("acl/token/self"));
    assert!(
        fetch_from(&[TWO_TOKENS, SECOND_TOKEN])
            .err()
            .unwrap()
            .contains("acl/token/a")
    );
}

#[test]
fn a_request_is_repeated_after_a_rate_limit() {
    let limited: Route = (
        "acl/token/a",
        &[
            (429, ""),
            (503, "rate limit exceeded, try again later"),
            (200, r#"{"SecretID": "a"}"#),
        ],
    );
    assert_eq!(
        secrets(&fetch_from(&[TWO_TOKENS, limited, SECOND_TOKEN]).unwrap()),
        ["a", "b"]
    );
}

#[test]
fn the_default_policy_of_a_client_is_not_trusted() {
    let through_client = |anonymous: Route, probe| {
        let tokens: Route = ("acl/tokens", &[(200, r#"[{"AccessorID": "2"}]"#)]);
        let policy: Route = (
            "acl/policy/p",
            &[(200, r#"{"Name": "p", "Rules": "operator = \"read\""}"#)],
        );
        let probe: Route = ("operator/raft/configuration@anonymous", probe);
        fetch_from(&[
            ("agent/self", &[(200, CLIENT)]),
            tokens,
            policy,
            anonymous,
            probe,
        ])
        .map(|it| it.allows_by_default)
    };
    let plain: Route = ("acl/token/2", &[(200, r#"{"SecretID": "anonymous"}"#)]);
    assert_eq!(
        through_client(plain, &[(403, "Permission denied")]),
        Ok(false)
    );
    assert_eq!(through_client(plain, &[(200, "{}")]), Ok(true));
    assert!(
        through_client(
            plain,
            &[(403, "Endpoint is blocked by agent configuration")]
        )
        .is_err()
    );
    let operator: Route = (
        "acl/token/2",
        &[(
            200,
            r#"{"SecretID": "anonymous", "Policies": [{"ID": "p"}]}"#,
        )],
    );
    assert!(
        through_client(operator, &[(200, "{}")])
            .unwrap_err()
            .contains("a Consul server")
    );
}
