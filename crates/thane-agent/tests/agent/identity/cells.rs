//! Identities across cells.

use super::{Operator, entry, http_flag, wait_for, wait_for_member};
use crate::support::http::fetch;

#[test]
fn a_role_holds_in_other_cells() {
    for (mode, is_refused) in [("off", false), ("required", true)] {
        let operator = Operator::new();
        let flags = |cell: &str, host| format!("-identity={mode} -cell={cell} {}", http_flag(host));
        for (name, role) in [("db", "voter"), ("vault", "locks"), ("web", "member")] {
            operator.token(name, role, name);
        }
        let db = operator.enroll(
            "db",
            "db",
            None,
            &format!("{} -voters=db -http-kv=order", flags("data", 184)),
        );
        let [vault, web] = [("vault", 185), ("web", 186)]
            .map(|(name, host)| operator.enroll(name, name, Some(&db), &flags(name, host)));
        wait_for(&vault, "lock -cell=data job echo held", "held");
        operator.run(&vault, "kv put -cell=data -consistent secret sesame");
        wait_for(&web, "cells", "3 cells");
        operator.run(&web, "kv put -cell=data color blue");

        for (line, shown) in [
            ("kv get -cell=data -consistent secret", "sesame"),
            ("kv export -cell=data -consistent", "secret"),
            ("lock -cell=data job echo held", "held"),
        ] {
            let text = if is_refused {
                operator.fails(&web, line, "role locks")
            } else {
                operator.run(&web, line)
            };
            assert_eq!(text.contains(shown), !is_refused, "{line}: {text}");
        }
        for request in [
            "GET /v1/kv/secret?dc=data",
            "PUT /v1/kv/a?dc=data",
            "GET /v1/session/list?dc=data",
        ] {
            let status = |agent: &crate::support::Agent| {
                fetch(&agent.address("HTTP addr"), request, "")[9..12].to_owned()
            };
            assert_eq!(
                [status(&vault), status(&web)],
                ["200", if is_refused { "403" } else { "200" }],
                "{request}"
            );
        }
    }
}

#[test]
fn a_token_is_closed_only_with_the_members_of_all_cells() {
    let operator = Operator::new();
    let token = operator.token("web", "member", "web-*");
    let eu = operator.enroll("web-eu", "web", None, "-cell=eu");
    let mut us = operator.enroll("web-us", "web", Some(&eu), "-cell=us");
    let _first = operator.enroll("web-1", "web", Some(&eu), "-cell=eu");
    let mut second = operator.enroll("web-2", "web", Some(&us), "-cell=us");
    wait_for(&eu, "identity list -all-cells", "web-2");

    operator.run(&eu, "identity revoke -operator-key=@key -keep-token web-2");
    wait_for_member(&us, "web-2", "left");
    let bind = us.address("Bind addr");
    second.kill();
    us.kill();
    let text = operator.fails(
        &eu,
        "identity revoke -operator-key=@key web-1",
        "the cell 'us' did not list its members",
    );
    assert!(
        text.contains("Revoked the key") && text.contains("stays open"),
        "{text}"
    );
    assert_eq!(entry(&eu, "web-1")["identity"], "refused");

    let us = operator.enroll(
        "web-us",
        "web",
        Some(&eu),
        &format!("-cell=us -bind={bind}"),
    );
    wait_for(
        &eu,
        "identity revoke -operator-key=KEY web-1"
            .replace("KEY", &operator.path("key"))
            .as_str(),
        "stay: web-eu, web-us",
    );
    assert!(wait_for(&us, "identity list", "closed").contains(&token));
}

#[test]
fn revoking_the_only_gateway_of_another_cell_reaches_that_cell_or_fails() {
    let operator = Operator::new();
    for name in ["eu", "gate", "us"] {
        operator.token(name, "member", name);
    }
    let eu = operator.enroll("eu", "eu", None, "-cell=eu");
    let gate = operator.enroll("gate", "gate", Some(&eu), "-cell=us -cell-gateway");
    let us = operator.enroll("us", "us", Some(&gate), "-cell=us");
    wait_for_member(&us, "gate", "alive");
    wait_for(&eu, "identity list -all-cells", "gate");

    // The revoked gateway's word does not count, even though this one has passed the revocation on.
    operator.fails(
        &eu,
        "identity revoke -operator-key=@key gate",
        "on another agent of that cell",
    );
    wait_for_member(&us, "gate", "left");
}
