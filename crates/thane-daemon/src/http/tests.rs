use std::collections::BTreeSet;
use std::net::SocketAddr;

use axum::body::Body;
use axum::http::header::ALLOW;
use thane::Node;
use thane_http::{Api, Settings};
use thane_services::Registry;
use thane_wire::rpc::Command;

use self::Counterpart::{Consul, Exempt};
use super::*;
use crate::operations::testing;

/// The equivalent of an RPC command that no route under `/v1/thane/` provides, or an additional
/// one.
enum Counterpart {
    /// Methods and paths in Consul's API.
    Consul(&'static [&'static str]),
    /// The reason why there is no route.
    Exempt(&'static str),
}

const COUNTERPARTS: &[(&str, Counterpart)] = &[
    ("handshake", Exempt("HTTP needs no handshake")),
    ("auth", Exempt("each request carries its token")),
    (
        "stop",
        Exempt("a stream ends when its connection is closed"),
    ),
    (
        "page-address",
        Exempt("a client that speaks HTTP already has the address"),
    ),
    (
        "kv-find",
        Exempt("only the hints of the command line need it"),
    ),
    ("reload", Consul(&["PUT /v1/agent/reload"])),
    (
        "list-services",
        Consul(&["GET /v1/catalog/services", "GET /v1/health/service/x"]),
    ),
    ("list-tagged", Consul(&["GET /v1/health/service/x"])),
    ("list-checks", Consul(&["GET /v1/health/state/any"])),
    ("wait-for-services", Consul(&["GET /v1/catalog/services"])),
    (
        "register-services",
        Consul(&[
            "PUT /v1/agent/service/register",
            "PUT /v1/agent/check/register",
        ]),
    ),
    (
        "deregister-service",
        Consul(&["PUT /v1/agent/service/deregister/x"]),
    ),
    (
        "maintain-service",
        Consul(&[
            "PUT /v1/agent/service/maintenance/x",
            "PUT /v1/agent/maintenance",
        ]),
    ),
    (
        "operator-coverage",
        Exempt("only the command that signs checkpoints needs it"),
    ),
    (
        "token-clock",
        Exempt("over HTTP, the agent itself reports which tokens have expired"),
    ),
    ("consistent-import", Consul(&["PUT /v1/kv/x"])),
    (
        "migration-read",
        Consul(&["GET /v1/catalog/node/x", "GET /v1/query"]),
    ),
    (
        "migration-write",
        Consul(&["PUT /v1/catalog/register", "PUT /v1/query/x"]),
    ),
    ("backup-save", Consul(&["GET /v1/snapshot"])),
    ("backup-upload", Consul(&["PUT /v1/snapshot"])),
    ("backup-restore", Consul(&["PUT /v1/snapshot"])),
];

#[tokio::test]
async fn every_rpc_command_has_an_http_route_or_a_stated_exemption() {
    let commands: BTreeSet<_> = Command::known()
        .map(|command| command.name().to_owned())
        .collect();
    let groups = declared().groups;
    let routed = groups
        .iter()
        .flat_map(|group| &group.routes)
        .flat_map(|route| route.commands.split_whitespace());
    let listed: BTreeSet<_> = routed
        .chain(COUNTERPARTS.iter().map(|(command, _)| *command))
        .map(str::to_owned)
        .collect();
    let differing: Vec<_> = commands.symmetric_difference(&listed).collect();
    assert!(
        differing.is_empty(),
        "give {differing:?} a route that names it with `rpc`"
    );

    let agent = testing::agent(Node::builder().services(true)).await;
    let registry = Registry::start(&agent.node).await.unwrap();
    let backend = Arc::new(Backend::new(Arc::clone(&agent)));
    let consul = Api::new(
        agent.node.clone(),
        registry,
        Arc::new(ConsulControl::new(&backend)),
        Settings::default(),
    );
    let site = consul.guard(consul.router().merge(routes(&backend)));
    for (command, counterpart) in COUNTERPARTS {
        let routes = match counterpart {
            Consul(routes) => *routes,
            Exempt(reason) => {
                assert!(!reason.is_empty(), "{command}");
                continue;
            }
        };
        assert!(!routes.is_empty(), "{command}");
        for route in routes {
            let (method, path) = route.split_once(' ').unwrap();
            let options = axum::http::Request::options(path)
                .body(Body::empty())
                .unwrap();
            let response = site
                .answer(options, SocketAddr::from(([127, 0, 0, 1], 8500)))
                .await;
            let allowed = response
                .headers()
                .get(ALLOW)
                .map_or("", |allowed| allowed.to_str().unwrap());
            assert!(
                allowed.split(',').any(|allowed| allowed == method),
                "{command}: {route} is not served"
            );
        }
    }
}

#[test]
fn the_manual_has_every_kind_with_its_status_and_every_code() {
    let page = include_str!("../../../../docs/reference/errors.md");
    for kind in thane::ErrorKind::ALL {
        assert!(
            page.contains(&format!(
                "| `{kind}` | {}",
                response::status(*kind).as_u16()
            )),
            "{kind}"
        );
    }
    for code in thane::ErrorCode::ALL {
        assert!(page.contains(&format!("`{code}`")), "{code}");
    }
}

#[test]
fn the_route_reference_is_current() {
    const REGENERATE: &str = "THANE_BLESS=1 cargo test -p thane-daemon --lib http::tests";
    let code = |names: Vec<&str>| {
        names
            .iter()
            .map(|name| format!("`{name}`"))
            .collect::<Vec<_>>()
            .join(", ")
    };
    let mut page = format!(
        "# HTTP routes\n\
         \n\
         <!-- Generated. To update, run: {REGENERATE} -->\n\
         \n\
         The routes of the [HTTP API](http-api.md) under `{PREFIX}/`, with their query parameters \
         and the [RPC](rpc.md) commands that\n\
         do the same. `GET /openapi.json` describes every parameter, request body and response.\n\
         \n\
         | Route | Description | Parameters | RPC |\n\
         | --- | --- | --- | --- |\n"
    );
    for route in declared().groups.iter().flat_map(|group| &group.routes) {
        let plain = &route.accepted.plain;
        let stream = &route.accepted.stream;
        let parameters = plain
            .iter()
            .chain(stream.iter().filter(|name| !plain.contains(name)));
        let row = [
            format!(
                "{} `{}`",
                route.method.to_uppercase(),
                route.path[1..].replace('*', "")
            ),
            route.summary.to_owned(),
            code(parameters.copied().collect()),
            code(route.commands.split_whitespace().collect()),
        ];
        page.extend(["| ", &row.join(" | "), " |\n"]);
    }
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../docs/reference/http-routes.md"
    );
    if std::env::var_os("THANE_BLESS").is_some() {
        std::fs::write(path, &page).unwrap();
    }
    let is_current = std::fs::read_to_string(path).is_ok_and(|committed| committed == page);
    assert!(
        is_current,
        "docs/reference/http-routes.md is out of date; regenerate it: {REGENERATE}"
    );
}
