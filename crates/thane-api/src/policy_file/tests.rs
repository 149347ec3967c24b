use proptest::prelude::*;
use thane::access::Level;

use super::*;

fn rendered(text: &str) -> String {
    render(&parse("p.hcl", text).unwrap().rules)
}

#[test]
fn hcl_and_both_json_forms_mean_the_same() {
    let expected = "key_prefix \"vault/\" { policy = \"write\" }\n\
                    service \"vault\" { policy = \"write\" }\n\
                    session_prefix \"\" { policy = \"read\" }\n\
                    operator = \"read\"\n";
    for text in [
        "# Vault\n\
         operator = \"write\"\n\
         operator = \"read\"\n\
         keyring = \"\"\n\
         key_prefix \"vault/\" {\n  policy = \"write\"\n\
         }\n\
         service \"vault\" { policy = \"read\" }\n\
         service \"vault\" { Policy = \"WRITE\" }\n\
         session_prefix \"\" { policy = \"list\" }",
        r#"{"key_prefix": {"vault/": {"policy": "write"}}, "service": {"vault": {"policy": "write"}},
            "session_prefix": {"": {"policy": "read"}}, "operator": "read"}"#,
        r#"{"key_prefix": [{"vault/": [{"policy": "write"}]}], "service": [{"vault": [{"policy": "write"}]}],
            "session_prefix": [{"": [{"policy": "read"}]}], "operator": "read"}"#,
    ] {
        assert_eq!(rendered(text), expected, "{text}");
    }
    assert_eq!(rendered("// nothing yet\n"), "");
}

#[test]
fn consuls_query_rule_covers_only_prepared_queries() {
    let rules = parse("p.hcl", r#"query_prefix "" { policy = "write" }"#)
        .unwrap()
        .rules;
    assert!(rules.allows(Kind::Query, "geo", Level::Write));
    assert!(!rules.allows_any(Kind::MemberQuery, Level::Read));
}

#[test]
fn rules_for_the_service_mesh_are_ignored_with_a_warning() {
    let text = "mesh = \"write\"\npeering = \"read\"\nservice \"web\" {\n  policy = \"read\"\n  \
                intentions = \"write\"\n}";
    let PolicyFile {
        rules, warnings, ..
    } = parse("p.hcl", text).unwrap();
    assert_eq!(render(&rules), "service \"web\" { policy = \"read\" }\n");
    let places: Vec<_> = warnings
        .iter()
        .filter_map(|warning| warning.split(": ").next())
        .collect();
    assert_eq!(places, ["p.hcl:1:1", "p.hcl:2:1", "p.hcl:5:3"]);
}

#[test]
fn only_the_rules_for_the_default_namespace_and_partition_count() {
    let key = |prefix: &str, policy: &str| {
        format!("key_prefix \"{prefix}\" {{ policy = \"{policy}\" }}\n")
    };
    let read = key("", "read");
    let write = key("", "write");
    let secret = key("secret/", "deny");
    for (text, expected) in [
        (
            format!("identity_prefix \"\" {{ policy = \"write\" }}\n{read}"),
            read.clone(),
        ),
        (
            format!(
                "partition_prefix \"\" {{\nmesh = \"read\"\nnamespace_prefix \"def\" {{\n{read}}}\n\
                 }}"
            ),
            read.clone(),
        ),
        (
            format!("{read}namespace \"default\" {{\npolicy = \"write\"\n{write}}}"),
            write.clone(),
        ),
        (
            format!(
                "{read}namespace \"team\" {{\n{write}{secret}}}\nnamespace \"def\" {{\n{write}}}"
            ),
            read.clone(),
        ),
        (
            format!("partition \"other\" {{\nnamespace \"default\" {{\n{write}}}\n}}"),
            String::new(),
        ),
        // A looser block cannot widen a closer one, but it can narrow it.
        (
            format!("{read}namespace_prefix \"\" {{\n{write}{secret}}}"),
            format!("{read}{secret}"),
        ),
        (
            format!(
                "namespace_prefix \"\" {{\n{}}}\n{secret}",
                key("secret/a", "read")
            ),
            secret.clone(),
        ),
    ] {
        assert_eq!(rendered(&text), expected, "{text}");
    }
}

#[test]
fn every_error_names_its_file_and_line() {
    for (text, expected) in [
        (
            "\nkey_prefx \"a\" { policy = \"read\" }",
            "p.hcl:2:1: unknown rule \"key_prefx\"; did you mean \"key_prefix\"?",
        ),
        (
            "namespace \"default\" { kee = \"read\" }",
            "p.hcl:1:23: unknown rule \"kee\"",
        ),
        (
            "namespace_prefix \"\" { policy = \"deny\" }",
            "p.hcl:1:23: Thane cannot deny a whole namespace",
        ),
        (
            "operator_prefix \"\" { policy = \"read\" }",
            "p.hcl:1:1: unknown rule \"operator_prefix\"",
        ),
        (
            "key \"a\" {\n policy = \"all\"\n}",
            "p.hcl:2:11: invalid policy \"all\"; use",
        ),
        (
            "key \"a\" { polcy = \"read\" }",
            "p.hcl:1:11: unknown field \"polcy\"; did you mean \"policy\"?",
        ),
        (
            "key \"a\" { policy = \"write\"\nsentinel { code = \"\" } }",
            "p.hcl:2:1: unknown field \"sentinel\"",
        ),
        ("key \"a\" {}", "p.hcl:1:5: the rule has no policy"),
        (
            "key = \"read\"",
            "p.hcl:1:7: write this rule as: key \"NAME\"",
        ),
        (
            "key { policy = \"read\" }",
            "p.hcl:1:16: write this rule as",
        ),
        ("acl = true", "p.hcl:1:7: invalid policy \"true\""),
        ("key \"a\" {\n", "p.hcl:1:9: this { is never closed"),
        ("{\n\"key\": }", "p.hcl:2:"),
    ] {
        let errors = parse("p.hcl", text).unwrap_err();
        assert!(
            matches!(&errors[..], [error] if error.starts_with(expected)),
            "{text}: {errors:?}"
        );
    }
    assert_eq!(parse("p.hcl", "a = 1\nb = 2").unwrap_err().len(), 2);
}

proptest! {
    #[test]
    fn a_rendered_policy_is_parsed_to_the_same_rules(
        name in r#"([${}"\\\n\x00é/ ]|\PC){0,8}"#,
        kind in proptest::sample::select(Kind::ALL.to_vec()),
    ) {
        let rules = Rules::default().with(kind, Scope::Prefix, &name, Grant::Deny).with(kind, Scope::Exact, "x", Grant::Read);
        prop_assert_eq!(parse("p.hcl", &render(&rules)).unwrap().rules, rules);
    }
}

#[test]
fn a_rule_that_looks_like_a_prefix_gets_a_warning() {
    for (rule, meant) in [
        (r#"key """#, Some(r#"key_prefix """#)),
        (r#"session """#, Some(r#"session_prefix """#)),
        (r#"service "*""#, Some(r#"service_prefix """#)),
        (r#"node_prefix "web-*""#, Some(r#"node_prefix "web-""#)),
        (r#"key "vault/""#, Some(r#"key_prefix "vault/""#)),
        (r#"key_prefix "vault/""#, None),
        (r#"query """#, None),
        (r#"service "web""#, None),
    ] {
        let PolicyFile {
            rules, warnings, ..
        } = parse("p.hcl", &format!("{rule} {{ policy = \"deny\" }}")).unwrap();
        let suggested = warnings
            .first()
            .and_then(|it| it.split_once("did you mean ")?.1.strip_suffix('?'));
        assert_eq!((suggested, rules.iter().len()), (meant, 1), "{rule}");
    }
}
