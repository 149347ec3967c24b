use serde_json::{Value, json};
use thane::access::Level::{self, Read, Write};

use super::super::unix_ms;
use super::*;

const SECRET: &str = "7f0c3b52-0000-4000-8000-1d6e2a9b4c11";

fn consul(token: Value) -> ConsulAcl {
    let policies = json!({
        "1": {"Name": "app", "Rules": r#"key_prefix "app/" { policy = "write" }"#, "Datacenters": null},
        "2": {"Name": "admin", "Rules": r#"key_prefix "" { policy = "read" }"#},
        "3": {"Name": "elsewhere", "Rules": r#"operator = "write""#, "Datacenters": ["dc2"]},
        "4": {"Name": "enterprise", "Rules": r#"key "a" { policy = "write", sentinel { code = "" } }"#},
    });
    let roles = json!({"r": {"Policies": [{"ID": "1"}], "NodeIdentities": [{"NodeName": "web-1", "Datacenter": "dc1"}]}});
    let mut token: ConsulToken = serde_json::from_value(token).unwrap();
    if token.secret.is_empty() {
        SECRET.clone_into(&mut token.secret);
    }
    ConsulAcl {
        datacenter: "dc1".to_owned(),
        allows_by_default: false,
        policies: serde_json::from_value(policies).unwrap(),
        roles: serde_json::from_value(roles).unwrap(),
        tokens: vec![token],
    }
}

fn translate(acl: &ConsulAcl) -> (Source<Rules>, Source<Token>) {
    Translation::new(acl).finish(
        SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000_000),
        "root",
    )
}

fn check(acl: &ConsulAcl, policies: &str, access: &[(Kind, &str, Level, bool)]) {
    let (_, tokens) = translate(acl);
    let token = tokens
        .items
        .values()
        .next()
        .unwrap_or_else(|| panic!("{:?}", tokens.unusable));
    assert_eq!(
        token
            .policies
            .iter()
            .map(String::as_str)
            .collect::<Vec<_>>()
            .join(" "),
        policies
    );
    let rules = Translation::new(acl).merged_rules(&acl.tokens[0]).unwrap();
    for (kind, name, level, is_allowed) in access {
        assert_eq!(
            rules.allows(*kind, name, *level),
            *is_allowed,
            "{kind} {name} {level}"
        );
    }
}

#[test]
fn roles_and_identities_become_policies() {
    let identities = json!([{"ServiceName": "web"}, {"ServiceName": "db", "Datacenters": ["dc2"]}]);
    let templates =
        json!([{"TemplateName": "builtin/service", "TemplateVariables": {"Name": "api"}}]);
    check(
        &consul(
            json!({"Roles": [{"ID": "r"}], "ServiceIdentities": identities, "TemplatedPolicies": templates}),
        ),
        "app node-identity:web-1 service-identity:api service-identity:web",
        &[
            (Kind::Key, "app/color", Write, true),
            (Kind::Node, "web-1", Write, true),
            (Kind::Node, "web-2", Write, false),
            (Kind::Service, "web", Write, true),
            (Kind::Service, "db", Read, true),
            (Kind::Service, "db", Write, false),
        ],
    );
}

#[test]
fn only_global_management_becomes_the_built_in_admin() {
    check(
        &consul(json!({"Policies": [{"ID": MANAGEMENT_POLICY}]})),
        "admin",
        &[(Kind::Acl, "", Write, true)],
    );
    check(
        &consul(json!({"ID": SECRET, "Type": "management"})),
        "admin",
        &[],
    );
    check(
        &consul(json!({"Policies": [{"ID": "2"}, {"ID": "3"}]})),
        "consul:admin",
        &[
            (Kind::Key, "a", Read, true),
            (Kind::Key, "a", Write, false),
            (Kind::Operator, "", Read, false),
        ],
    );
}

#[test]
fn the_names_in_legacy_rules_are_prefixes() {
    let rules = r#"key "" { policy = "read" } key "secret/" { policy = "deny" }"#;
    check(
        &consul(json!({"AccessorID": "12345678-9", "Rules": rules})),
        "legacy:12345678",
        &[
            (Kind::Key, "a", Read, true),
            (Kind::Key, "secret/a", Read, false),
        ],
    );
}

#[test]
fn the_default_policy_allows_only_what_no_rule_matches() {
    let acl = ConsulAcl {
        allows_by_default: true,
        ..consul(json!({"Policies": [{"ID": "2"}]}))
    };
    let defaults = [
        "agent", "event", "keyring", "node", "operator", "query", "service", "session",
    ];
    check(
        &acl,
        &format!(
            "consul:admin {}",
            defaults
                .map(|kind| format!("default-allow:{kind}"))
                .join(" ")
        ),
        &[
            (Kind::Key, "a", Write, false),
            (Kind::Service, "web", Write, true),
            (Kind::Acl, "", Read, false),
        ],
    );
}

#[test]
fn a_token_that_would_grant_something_else_is_not_copied() {
    for (token, reason) in [
        (
            json!({"Policies": [{"ID": "1"}, {"ID": "4"}]}),
            "its policy \"enterprise\"",
        ),
        (
            json!({"TemplatedPolicies": [{"TemplateName": "builtin/api-gateway"}]}),
            "has no translation",
        ),
        (json!({"SecretID": "short"}), "has 5 characters"),
    ] {
        let (_, tokens) = translate(&consul(token));
        let found = &tokens.unusable.values().next().unwrap().reason;
        assert!(tokens.items.is_empty() && found.contains(reason), "{found}");
    }
    let (_, mut tokens) = translate(&consul(json!({"Policies": [{"ID": "1"}]})));
    hold_back(&mut tokens, &["app".to_owned()].into());
    assert_eq!((tokens.items.len(), tokens.unusable.len()), (0, 1));
}

#[test]
fn a_policy_for_another_datacenter_is_left_out_with_a_note() {
    let (policies, tokens) = translate(&consul(json!({"Policies": [{"ID": "3"}]})));
    assert!(!policies.items.contains_key("elsewhere"));
    let is_noted = |note: &String| {
        note.contains("only in other datacenters") && note.ends_with(": elsewhere.")
    };
    assert!(tokens.notes.iter().any(is_noted), "{:?}", tokens.notes);
}

#[test]
fn a_token_keeps_its_expiry_and_gets_a_name() {
    let token = |expires| {
        consul(
            json!({"AccessorID": "2a1c26f6-2", "Description": "CI (nightly)", "ExpirationTime": expires}),
        )
    };
    let (_, tokens) = translate(&token("2033-05-18T05:33:20.123456789+02:00"));
    let found = tokens.items.values().next().unwrap();
    assert_eq!(
        (&*found.name, found.expires.map(unix_ms)),
        ("ci-nightly-2a1c26f6", Some(2_000_000_000_123))
    );
    assert!(translate(&token("2001-01-01T00:00:00Z")).1.items.is_empty());
    assert_eq!(
        translate(&token("0001-01-01T00:00:00Z"))
            .1
            .items
            .values()
            .next()
            .unwrap()
            .expires,
        None
    );
}

#[test]
fn the_anonymous_token_becomes_a_policy_and_never_a_secret() {
    let (policies, tokens) = translate(&consul(
        json!({"SecretID": "anonymous", "Policies": [{"ID": "1"}]}),
    ));
    assert!(tokens.items.is_empty() && tokens.unusable.is_empty());
    assert!(policies.items[ANONYMOUS_POLICY].allows(Kind::Key, "app/color", Write));
    assert!(
        !translate(&consul(json!({"SecretID": "anonymous"})))
            .0
            .items
            .contains_key(ANONYMOUS_POLICY)
    );
}
