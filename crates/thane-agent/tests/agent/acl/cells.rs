//! Calls between cells, of which only some enforce ACLs.

use serde_json::json;
use thane_test_support::wait_until;

use super::{Operator, ROOT};

#[test]
fn a_cell_with_acls_refuses_the_clients_of_an_open_cell_and_accepts_tokens() {
    let operator = Operator::new();
    let prod = operator.start(
        "prod-1",
        224,
        &json!({ "cell": "prod", "audit_log": operator.directory.path().join("audit") }),
    );
    let seeds = [prod.agent.address("Bind addr")];
    let dev = operator.start(
        "dev-1",
        225,
        &json!({ "cell": "dev", "retry_join": seeds, "acl": false, "rpc_auth": null }),
    );
    let stage = operator.start(
        "stage-1",
        226,
        &json!({ "cell": "stage", "retry_join": seeds, "rpc_auth": "stage-root" }),
    );
    for (agent, token) in [(&prod, ROOT), (&dev, ""), (&stage, "stage-root")] {
        wait_until("all cells", || {
            agent
                .run(token, "cells")
                .is_ok_and(|cells| cells.contains("3 cells"))
        });
    }
    prod.check(
        ROOT,
        "PUT kv/vault/core secret -> 200\n PUT kv/app/color blue -> 200",
    );
    prod.as_root("services register -name=web");
    dev.check("", "PUT kv/app/color green -> 200");

    dev.check(
        "",
        "
        GET kv/vault/core?dc=prod -> 403
        GET kv/?recurse&dc=prod -> 404
        DELETE kv/?recurse&dc=prod -> 403
        GET catalog/services?dc=prod -> 200 ={}
        GET status/leader?dc=prod -> 200
        ",
    );
    // The root token of `prod` means nothing at an agent that does not check it.
    dev.check(ROOT, "GET kv/vault/core?dc=prod -> 403");
    for line in [
        "kv get -cell=prod vault/core",
        "kv -cell=prod delete vault/core",
        "info -cell=prod",
    ] {
        assert!(
            dev.run("", line)
                .is_err_and(|error| error.contains("Authentication required")),
            "{line}"
        );
    }
    assert!(dev.resolves("web.service.prod.consul"));

    let token = prod.token(
        "app",
        r#"key_prefix "app/" { policy = "write" } node_prefix "prod" { policy = "read" }"#,
    );
    wait_until("the token in another cell", || {
        stage.http(&token, "GET acl/token/self").status == 200
    });
    stage.check(
        &token,
        r#"
        GET kv/app/color?raw&dc=prod -> 200 =blue
        PUT kv/app/size?dc=prod large -> 200
        GET kv/vault/core?dc=prod -> 403 token "app" lacks key read
        GET kv/?keys&dc=prod -> 200 =["app/color","app/size"]
        GET kv/app/color?dc=dev -> 500 a token only works in cells whose contacts enforce ACLs
        "#,
    );
    assert_eq!(
        stage.run(&token, "kv get -cell=prod -raw app/color"),
        Ok("blue".to_owned())
    );
    assert!(
        stage
            .run(&token, "kv get -cell=prod vault/core")
            .unwrap_err()
            .contains("Permission denied")
    );
    let members = stage.run(&token, "members -all-cells").unwrap();
    assert!(
        members.contains("prod-1") && !members.contains("dev-1"),
        "{members}"
    );
    stage.check(
        "",
        "GET catalog/nodes?dc=dev -> 403\n GET status/leader?dc=dev -> 200",
    );
    stage.check(
        "stage-root",
        "GET kv/vault/core?raw&dc=prod -> 200 =secret\n GET kv/app/color?raw&dc=dev -> 200 =green",
    );
    assert_eq!(
        stage.run("stage-root", "kv get -cell=dev -raw app/color"),
        Ok("green".to_owned())
    );

    let line = r#""token":"app","client":"stage-1","interface":"cell","action":"key write","resource":"app/size""#;
    wait_until("the audit line", || {
        std::fs::read_to_string(operator.directory.path().join("audit"))
            .unwrap()
            .contains(line)
    });

    prod.reload(ROOT, &json!({ "cell": "prod", "acl_dns_policy": "none" }));
    assert!(!dev.resolves("web.service.prod.consul"));
}
