use std::collections::BTreeSet;
use std::net::SocketAddr;

use axum::body::Body;
use axum::http::header::ALLOW;
use thane::Node;
use thane_http::{Api, Settings};
use thane_services::Registry;
use thane_wire::rpc::Command;

use self::Counterpart::{Exempt, Routes};
use super::*;
use crate::api::testing;

/// The HTTP equivalent of an RPC command.
enum Counterpart {
    /// Methods and paths. Relative paths are under `/v1/thane/`.
    Routes(&'static [&'static str]),
    /// The reason why there is no route.
    Exempt(&'static str),
}

const COUNTERPARTS: &[(&str, Counterpart)] = &[
    ("handshake", Exempt("HTTP needs no handshake")),
    ("auth", Exempt("each request carries its token")),
    ("stop", Exempt("a stream ends when its connection is closed")),
    ("page-address", Exempt("a client that speaks HTTP already has the address")),
    ("event", Routes(&["POST events/x"])),
    ("force-leave", Routes(&["DELETE members/x"])),
    ("join", Routes(&["POST join"])),
    ("members", Routes(&["GET members"])),
    ("members-filtered", Routes(&["GET members"])),
    ("stream", Routes(&["GET events"])),
    ("monitor", Routes(&["GET events"])),
    ("leave", Routes(&["POST leave"])),
    ("reload", Routes(&["POST reload", "PUT /v1/agent/reload"])),
    ("install-key", Routes(&["POST keyring"])),
    ("use-key", Routes(&["PUT keyring"])),
    ("remove-key", Routes(&["DELETE keyring"])),
    ("list-keys", Routes(&["GET keyring"])),
    ("tags", Routes(&["PUT tags"])),
    ("query", Routes(&["POST queries/x"])),
    ("respond", Routes(&["POST responses/1"])),
    ("stats", Routes(&["GET info"])),
    ("get-coordinate", Routes(&["GET coordinates/x"])),
    ("explain", Routes(&["GET explain/x"])),
    ("diagnose", Routes(&["GET doctor"])),
    ("create-topic", Routes(&["PUT topics/x"])),
    ("delete-topic", Routes(&["DELETE topics/x"])),
    ("list-topics", Routes(&["GET topics"])),
    ("publish", Routes(&["POST topics/x/messages"])),
    ("read-topic", Routes(&["GET topics/x/messages"])),
    ("member-keys", Routes(&["GET member-keys"])),
    ("trust-member-key", Routes(&["PUT member-keys/x"])),
    ("distrust-member-key", Routes(&["DELETE member-keys/x"])),
    ("renew-member-key", Routes(&["POST member-keys"])),
    ("order-status", Routes(&["GET order"])),
    ("change-order", Routes(&["PUT order/voters/x", "DELETE order/voters/x", "PUT order/leader/x"])),
    ("kv-read", Routes(&["GET kv", "GET kv/x"])),
    ("kv-write", Routes(&["POST kv", "PUT kv/x", "DELETE kv/x"])),
    ("kv-watch", Routes(&["GET kv"])),
    ("kv-status", Routes(&["GET kv-status"])),
    ("shared-read", Routes(&["GET shared", "GET shared/x"])),
    ("shared-write", Routes(&["POST shared", "PUT shared/x", "DELETE shared/x"])),
    ("shared-watch", Routes(&["GET shared"])),
    ("shared-status", Routes(&["GET shared-status"])),
    ("list-services", Routes(&["GET /v1/catalog/services", "GET /v1/health/service/x"])),
    ("list-checks", Routes(&["GET /v1/health/state/any"])),
    ("wait-for-services", Routes(&["GET /v1/catalog/services"])),
    ("register-services", Routes(&["PUT /v1/agent/service/register", "PUT /v1/agent/check/register"])),
    ("deregister-service", Routes(&["PUT /v1/agent/service/deregister/x"])),
    ("maintain-service", Routes(&["PUT /v1/agent/service/maintenance/x", "PUT /v1/agent/maintenance"])),
    ("consistent-read", Routes(&["GET consistent", "GET consistent/x"])),
    ("consistent-write", Routes(&["POST consistent", "PUT consistent/x", "DELETE consistent/x"])),
    ("change-session", Routes(&["POST sessions", "PUT sessions/x", "DELETE sessions/x"])),
    ("list-sessions", Routes(&["GET sessions"])),
    ("take-lock", Routes(&["PUT locks/x"])),
    ("operator-records", Routes(&["GET operator/records", "GET acl"])),
    ("list-identities", Routes(&["GET identities"])),
    ("identity-records", Routes(&["GET identities/records"])),
    ("operator-coverage", Exempt("only the command that signs checkpoints needs it")),
    ("operator-submit", Routes(&["POST operator/records"])),
    ("export-keys", Routes(&["GET consistent", "GET kv", "GET shared"])),
    ("consistent-import", Routes(&["PUT /v1/kv/x"])),
    ("replace-keys", Routes(&["POST replace-keys"])),
    ("migration-read", Routes(&["GET /v1/catalog/node/x", "GET /v1/query"])),
    ("migration-write", Routes(&["PUT /v1/catalog/register", "PUT /v1/query/x"])),
    ("backup-save", Routes(&["GET backup", "GET /v1/snapshot"])),
    ("backup-upload", Routes(&["PUT backup", "PUT /v1/snapshot"])),
    ("backup-restore", Routes(&["PUT backup", "PUT /v1/snapshot"])),
    ("list-cells", Routes(&["GET cells"])),
    ("remove-cell", Routes(&["DELETE cells"])),
    // For other commands, Consul's API has `?dc=`.
    ("ask-cells", Routes(&["GET cells/members", "POST cells/events/x"])),
];

#[tokio::test]
async fn every_rpc_command_has_an_http_route_or_a_stated_exemption() {
    let commands: BTreeSet<_> = Command::known().map(|command| command.name().to_owned()).collect();
    let listed: BTreeSet<_> = COUNTERPARTS.iter().map(|(command, _)| (*command).to_owned()).collect();
    let differing: Vec<_> = commands.symmetric_difference(&listed).collect();
    assert!(differing.is_empty(), "give {differing:?} a route, and a row in COUNTERPARTS");

    let agent = testing::agent(Node::builder().services(true)).await;
    let registry = Registry::start(&agent.node).await.unwrap();
    let backend = Arc::new(Backend::new(Arc::clone(&agent)));
    let consul =
        Api::new(agent.node.clone(), registry, Arc::new(ConsulControl::new(&backend)), Settings::default());
    let site = consul.guard(consul.router().merge(routes(&backend)));
    for (command, counterpart) in COUNTERPARTS {
        let routes = match counterpart {
            Routes(routes) => *routes,
            Exempt(reason) => {
                assert!(!reason.is_empty(), "{command}");
                continue;
            }
        };
        assert!(!routes.is_empty(), "{command}");
        for route in routes {
            let (method, path) = route.split_once(' ').unwrap();
            let path = if path.starts_with('/') { path.to_owned() } else { format!("/v1/thane/{path}") };
            let options = axum::http::Request::options(&path).body(Body::empty()).unwrap();
            let response = site.answer(options, SocketAddr::from(([127, 0, 0, 1], 8500))).await;
            let allowed = response.headers().get(ALLOW).map_or("", |allowed| allowed.to_str().unwrap());
            assert!(allowed.split(',').any(|allowed| allowed == method), "{command}: {route} is not served");
        }
    }
}

#[test]
fn the_manual_has_every_kind_with_its_status_and_every_code() {
    let page = include_str!("../../../../docs/reference/errors.md");
    for kind in thane::ErrorKind::ALL {
        assert!(page.contains(&format!("| `{kind}` | {}", response::status(*kind).as_u16())), "{kind}");
    }
    for code in thane::ErrorCode::ALL {
        assert!(page.contains(&format!("`{code}`")), "{code}");
    }
}
