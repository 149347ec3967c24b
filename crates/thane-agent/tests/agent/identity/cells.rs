//! Identities across cells.

use super::{Site, entry, http_flag, wait_for, wait_for_member};
use crate::harness::http::fetch;

#[test]
fn a_role_holds_in_other_cells() {
    for (mode, is_refused) in [("off", false), ("required", true)] {
        let site = Site::new();
        let flags = |cell: &str, host| format!("-identity={mode} -cell={cell} {}", http_flag(host));
        for (name, role) in [("db", "voter"), ("vault", "locks"), ("web", "member")] {
            site.token(name, role, name);
        }
        let db = site.start(
            "db",
            "db",
            None,
            &format!("{} -order-voters=db -http-kv=order", flags("data", 184)),
        );
        let [vault, web] = [("vault", 185), ("web", 186)]
            .map(|(name, host)| site.start(name, name, Some(&db), &flags(name, host)));
        wait_for(&vault, "lock -cell=data job echo held", "held");
        site.run(&vault, "kv put -cell=data -consistent secret sesame");
        wait_for(&web, "cells", "3 cells");
        site.run(&web, "kv put -cell=data color blue");

        for (line, shown) in [
            ("kv get -cell=data -consistent secret", "sesame"),
            ("kv export -cell=data -consistent", "secret"),
            ("lock -cell=data job echo held", "held"),
        ] {
            let text = if is_refused {
                site.fails(&web, line, "role locks")
            } else {
                site.run(&web, line)
            };
            assert_eq!(text.contains(shown), !is_refused, "{line}: {text}");
        }
        for request in [
            "GET /v1/kv/secret?dc=data",
            "PUT /v1/kv/a?dc=data",
            "GET /v1/session/list?dc=data",
        ] {
            let status = |agent: &crate::harness::Agent| {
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
    let site = Site::new();
    let token = site.token("web", "member", "web-*");
    let eu = site.start("web-eu", "web", None, "-cell=eu");
    let mut us = site.start("web-us", "web", Some(&eu), "-cell=us");
    let _first = site.start("web-1", "web", Some(&eu), "-cell=eu");
    let mut second = site.start("web-2", "web", Some(&us), "-cell=us");
    wait_for(&eu, "identity list -all-cells", "web-2");

    site.run(&eu, "identity revoke -operator-key=@key -keep-token web-2");
    wait_for_member(&us, "web-2", "left");
    let bind = us.address("Bind addr");
    second.kill();
    us.kill();
    let text = site.fails(
        &eu,
        "identity revoke -operator-key=@key web-1",
        "the cell 'us' did not list its members",
    );
    assert!(
        text.contains("Revoked the key") && text.contains("stays open"),
        "{text}"
    );
    assert_eq!(entry(&eu, "web-1")["identity"], "refused");

    let us = site.start(
        "web-us",
        "web",
        Some(&eu),
        &format!("-cell=us -bind={bind}"),
    );
    wait_for(
        &eu,
        "identity revoke -operator-key=KEY web-1"
            .replace("KEY", &site.path("key"))
            .as_str(),
        "stay: web-eu, web-us",
    );
    assert!(wait_for(&us, "identity list", "closed").contains(&token));
}

#[test]
fn revoking_the_only_gateway_of_another_cell_reaches_that_cell_or_fails() {
    let site = Site::new();
    for name in ["eu", "gate", "us"] {
        site.token(name, "member", name);
    }
    let eu = site.start("eu", "eu", None, "-cell=eu");
    let gate = site.start("gate", "gate", Some(&eu), "-cell=us -cell-gateway");
    let us = site.start("us", "us", Some(&gate), "-cell=us");
    wait_for_member(&us, "gate", "alive");
    wait_for(&eu, "identity list -all-cells", "gate");

    // The revoked gateway's word does not count, even though this one has passed the revocation on.
    site.fails(
        &eu,
        "identity revoke -operator-key=@key gate",
        "on another agent of that cell",
    );
    wait_for_member(&us, "gate", "left");
}
