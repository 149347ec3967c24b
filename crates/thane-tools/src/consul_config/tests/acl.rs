//! The result never serves a client that Consul refused, and never drops a client's access without
//! a word.

use tempfile::tempdir;

use super::*;

const CLIENT: &str = "data_dir = \"/nowhere/consul\"\n";

/// The flags of the migration guide.
fn guide() -> Options {
    Options {
        gossip_key: Some(KEY.into()),
        operator_public_keys: names(&[OPERATOR_KEY]),
        acl_dns_policy: Some("discovery".into()),
        ..Options::default()
    }
}

#[track_caller]
fn only_problem(text: &str, options: &Options) -> String {
    let [problem] = hcl(text, options).report.problems.try_into().unwrap();
    problem
}

/// Returns the settings `acl` and `acl_anonymous_policy`.
#[track_caller]
fn access(text: &str, options: &Options) -> Value {
    let agent = hcl(text, options).file("agent.json");
    json!([agent["acl"], agent["acl_anonymous_policy"]])
}

#[test]
fn a_client_is_open_only_if_the_operator_says_so() {
    for block in [
        "",
        "acl { enabled = false }",
        "acl { default_policy = \"deny\" }",
    ] {
        let text = format!("{CLIENT}{block}");
        assert!(
            only_problem(&text, &Options::default()).contains("-acl=false"),
            "{block}"
        );
        assert_eq!(access(&text, &guide()), json!([true, null]), "{block}");
        assert_eq!(
            access(&text, &without_acls()),
            json!([null, null]),
            "{block}"
        );
    }
    assert_eq!(access(SERVER, &Options::default()), json!([null, null]));
}

#[test]
fn the_default_policy_of_a_client_opens_nothing() {
    let text = format!("{CLIENT}acl {{ enabled = true, default_policy = \"allow\" }}");
    assert!(only_problem(&text, &guide()).contains("If the servers allow them"));
    let accepted = Options {
        accept: names(&["acl.default_policy"]),
        ..guide()
    };
    assert_eq!(access(&text, &accepted), json!([true, null]));
    let confirmed = Options {
        acl_anonymous_policy: Some("admin".into()),
        ..guide()
    };
    assert_eq!(access(&text, &confirmed), json!([true, "admin"]));
}

#[test]
fn a_stored_default_token_is_not_lost_silently() {
    let data = tempdir().unwrap();
    let acl = json!({"enabled": true, "default_policy": "deny", "enable_token_persistence": true});
    let text = json!({"data_dir": data.path().join(""), "acl": acl}).to_string();
    let options = Options {
        data_dir: Some("/nowhere".into()),
        ..guide()
    };
    assert_eq!(access(&text, &options), json!([true, null]));
    for (stored, expected) in [
        (r#"{"agent": "hidden", "default": ""}"#, None),
        (
            r#"{"default": "hidden"}"#,
            Some("default token (acl-tokens.json)"),
        ),
        (r#""hidden""#, Some("acl-tokens.json cannot be read")),
    ] {
        fs::write(data.path().join("acl-tokens.json"), stored).unwrap();
        let report = hcl(&text, &options).report;
        assert_eq!(
            report.problems.len(),
            usize::from(expected.is_some()),
            "{stored}: {report:?}"
        );
        assert!(
            expected.is_none_or(|part| report.problems[0].contains(part)),
            "{report:?}"
        );
        assert!(!json!(report).to_string().contains("hidden"));
    }
    assert!(only_problem(&json!({"acl": acl}).to_string(), &options).contains("sets data_dir"));
}

#[test]
fn a_client_without_a_certificate_gets_no_anonymous_policy() {
    let text = format!(
        "{SERVER}ports {{ https = 8501 }}\n\
         cert_file = \"{CERTIFICATES}/certificate.pem\"\n\
         key_file = \"{CERTIFICATES}/key.pem\"\n\
         verify_incoming = true\n\
         acl {{ enabled = true, tokens {{ default = \"x\" }} }}"
    );
    let mut options = Options {
        accept: names(&["verify_incoming"]),
        ..guide()
    };
    assert!(!only_problem(&text, &options).contains("-acl-anonymous-policy"));
    options.acl_anonymous_policy = Some("app".into());
    assert!(only_problem(&text, &options).contains("-accept=tls.https.verify_incoming"));
    options.accept.push("tls.https.verify_incoming".into());
    assert_eq!(access(&text, &options), json!([true, "app"]));
}

#[test]
fn a_limited_token_is_not_replaced_by_more_access() {
    let text = format!(
        "{SERVER}acl {{ enabled = true, tokens {{ default = \"x\", agent_recovery = \"y\" }} }}"
    );
    let options = Options {
        accept: names(&["acl.tokens.default"]),
        ..guide()
    };
    assert_eq!(access(&text, &options), json!([true, null]));
    assert_ne!(hcl(&text, &options).file("secrets.json")["rpc_auth"], "y");
    assert!(
        only_problem(
            &text,
            &Options {
                acl_dns_policy: None,
                ..options
            }
        )
        .contains("-acl-dns-policy")
    );
}
