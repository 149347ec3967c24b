//! Commands that span both key spaces stay within the caller's rules.

use super::{Operator, ROOT};

#[test]
fn hints_and_recursive_deletions_respect_the_rules() {
    let operator = Operator::new();
    let agent = operator.start_voter("a", 147);
    let rules =
        r#"key_prefix "app/" { policy = "write" } key_prefix "app/secret/" { policy = "deny" }"#;
    let token = agent.token("app", rules);
    agent.as_root("kv -consistent put app/secret/a 1");
    agent.as_root("kv -store put app/secret/b 1");
    let hint = |line: &str| {
        let mut command = crate::kv::command(&agent.agent, &line.split(' ').collect::<Vec<_>>());
        String::from_utf8(
            command
                .env("SERF_RPC_AUTH", &token)
                .output()
                .unwrap()
                .stderr,
        )
        .unwrap()
    };
    for line in ["list app/", "-consistent list app/", "get app/secret/a"] {
        assert!(!hint(line).contains("; add -"), "{line}");
    }
    agent.as_root("kv -consistent put app/open 1");
    assert!(hint("list app/").contains("add -consistent"));

    for space in ["-store", "-consistent"] {
        let refused = agent
            .run(&token, &format!("kv {space} delete -recurse app/"))
            .unwrap_err();
        assert!(refused.contains("Permission denied"), "{refused}");
        assert!(
            agent
                .run(ROOT, &format!("kv {space} list app/"))
                .unwrap()
                .contains("secret")
        );
    }
}
