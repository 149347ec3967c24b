use std::collections::BTreeMap;
use std::time::Duration;

use thane_test_support::{ensure, wait_for_async};
use tokio::time::timeout;

use super::*;
use crate::definition::request;

const PATIENCE: Duration = Duration::from_secs(30);

async fn node() -> thane::Node {
    thane::Node::builder()
        .name("a")
        .bind("127.0.0.1:0")
        .services(true)
        .start()
        .await
        .unwrap()
}

async fn registry() -> (thane::Node, Registry) {
    let node = node().await;
    let registry = Registry::start(&node).await.unwrap();
    (node, registry)
}

fn check(id: Option<&str>, probe: Probe) -> CheckDefinition {
    CheckDefinition {
        id: id.map(str::to_owned),
        name: String::new(),
        notes: String::new(),
        service_id: None,
        initial: Health::Critical,
        probe,
        interval: Duration::from_secs(10),
        timeout: Duration::from_secs(10),
        success_before_passing: 0,
        failures_before_critical: 0,
        deregister_after: None,
        options: crate::definition::CheckOptions::default(),
    }
}

fn ttl(id: Option<&str>) -> CheckDefinition {
    check(id, Probe::Ttl(Duration::from_secs(3600)))
}

fn alias(of: &str) -> CheckDefinition {
    check(
        None,
        Probe::Alias {
            service_id: of.to_owned(),
        },
    )
}

fn web(id: &str, port: i64, checks: Vec<CheckDefinition>) -> ServiceDefinition {
    let service = Service {
        id: id.to_owned(),
        name: "web".to_owned(),
        port,
        ..Service::default()
    };
    ServiceDefinition { service, checks }
}

async fn register(registry: &Registry, definition: ServiceDefinition) {
    registry
        .register_service(definition, ExistingChecks::Keep, Source::Program)
        .await
        .unwrap();
}

/// Returns the ID, state and latest output of every check.
fn states(registry: &Registry) -> Vec<(String, Health, String)> {
    registry
        .checks()
        .into_iter()
        .map(|OwnCheck { check, .. }| (check.id, check.health, check.output))
        .collect()
}

fn ids(registry: &Registry) -> Vec<String> {
    states(registry).into_iter().map(|(id, _, _)| id).collect()
}

fn health(registry: &Registry, id: &str) -> Health {
    states(registry)
        .into_iter()
        .find(|state| state.0 == id)
        .unwrap()
        .1
}

/// The records that a change would write.
fn writes(
    registry: &Registry,
    change: impl FnOnce(&mut Draft<'_>) -> Result<(), RegistryError>,
) -> Vec<String> {
    let state = registry.0.shared.state();
    let mut draft = Draft::new(&state);
    change(&mut draft).unwrap();
    draft
        .finish()
        .unwrap()
        .writes
        .into_iter()
        .map(|write| write.id.service)
        .collect()
}

/// Waits until a state is reached, since probes take time.
async fn until(registry: &Registry, holds: impl Fn(&Registry) -> bool) {
    wait_for_async("the checks", async || {
        ensure!(holds(registry), "{:?}", states(registry));
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn checks_have_the_ids_that_clients_know() {
    let (_node, registry) = registry().await;
    register(
        &registry,
        web("web", 80, vec![ttl(None), ttl(None), ttl(Some("mine"))]),
    )
    .await;
    register(&registry, web("one", 80, vec![ttl(None)])).await;
    assert_eq!(
        ids(&registry),
        ["mine", "service:one", "service:web:1", "service:web:2"]
    );
    let first = registry.checks().remove(1);
    assert_eq!(
        (
            first.check.name.as_str(),
            first.service.unwrap().id.as_str()
        ),
        ("Service 'web' check", "one")
    );
    let host = CheckDefinition {
        name: "by name".to_owned(),
        ..ttl(None)
    };
    registry
        .register_check(host, Source::Program)
        .await
        .unwrap();
    let late = CheckDefinition {
        service_id: Some("web".to_owned()),
        ..ttl(Some("late"))
    };
    registry
        .register_check(late.clone(), Source::Program)
        .await
        .unwrap();
    assert_eq!(
        ids(&registry),
        [
            "by name",
            "late",
            "mine",
            "service:one",
            "service:web:1",
            "service:web:2"
        ]
    );
    let nowhere = CheckDefinition {
        service_id: Some("none".to_owned()),
        ..late
    };
    let unknown = registry.register_check(nowhere, Source::Program).await;
    assert_eq!(
        unknown,
        Err(RegistryError::UnknownService("none".to_owned()))
    );
    registry.deregister_check("by name").await.unwrap();
    registry.deregister_check("by name").await.unwrap();
    registry.deregister_service("web").await.unwrap();
    assert_eq!(ids(&registry), ["service:one"]);
    assert!(registry.deregister_service("web").await.is_err());
}

#[tokio::test]
async fn a_check_that_moves_belongs_to_one_service() {
    let (node, registry) = registry().await;
    register(&registry, web("a", 1, vec![ttl(Some("c"))])).await;
    register(&registry, web("b", 2, vec![ttl(Some("c"))])).await;
    assert_eq!(registry.checks().remove(0).service.unwrap().id, "b");
    assert!(registry.service("a").unwrap().checks.is_empty());
    registry
        .report("c", Health::Passing, String::new())
        .await
        .unwrap();
    let catalog = node.services().catalog().clone();
    let checks = catalog
        .read()
        .service("web")
        .map(|it| it.service.checks.len())
        .collect::<Vec<_>>();
    assert_eq!(checks, [0, 1]);
}

#[tokio::test]
async fn registering_again_keeps_states_and_writes_nothing() {
    let (_node, registry) = registry().await;
    let definition = web("web", 80, vec![ttl(None)]);
    register(&registry, definition.clone()).await;
    registry
        .report("service:web", Health::Passing, "fine".to_owned())
        .await
        .unwrap();
    for _ in 0..3 {
        register(&registry, definition.clone()).await;
    }
    assert_eq!(
        states(&registry),
        [("service:web".to_owned(), Health::Passing, "fine".to_owned())]
    );
    let again = |definition: ServiceDefinition| {
        writes(&registry, |draft| {
            draft.register_service(definition, ExistingChecks::Replace, Source::Program)
        })
    };
    assert_eq!(again(definition.clone()), [""; 0]);
    assert_eq!(again(web("web", 81, vec![ttl(None)])), ["web"]);
    // A new output alone is not written, and changing the TTL does not make a healthy service
    // disappear.
    assert_eq!(
        writes(&registry, |draft| {
            draft.set_result("service:web", Health::Passing, "still fine".to_owned());
            Ok(())
        }),
        [""; 0]
    );
    register(
        &registry,
        web(
            "web",
            80,
            vec![check(None, Probe::Ttl(Duration::from_secs(60)))],
        ),
    )
    .await;
    assert_eq!(health(&registry, "service:web"), Health::Passing);
}

#[tokio::test]
async fn checks_of_an_earlier_registration_stay_unless_they_are_replaced() {
    let (_node, registry) = registry().await;
    register(&registry, web("web", 1, vec![ttl(Some("one"))])).await;
    register(&registry, web("web", 1, vec![ttl(Some("two"))])).await;
    registry
        .maintain_service("web", Some(String::new()))
        .await
        .unwrap();
    assert_eq!(ids(&registry), ["_service_maintenance:web", "one", "two"]);
    let three = web("web", 1, vec![ttl(Some("three"))]);
    registry
        .register_service(three, ExistingChecks::Replace, Source::Program)
        .await
        .unwrap();
    assert_eq!(
        ids(&registry),
        ["_service_maintenance:web", "three"],
        "replacing the checks does not end maintenance"
    );
}

#[tokio::test]
async fn scripts_come_only_from_files() {
    let (_node, registry) = registry().await;
    let script = check(
        None,
        Probe::Script {
            args: vec!["/bin/true".to_owned()],
        },
    );
    let definition = web("web", 1, vec![script]);
    let refused = registry
        .register_service(definition.clone(), ExistingChecks::Keep, Source::Program)
        .await;
    assert_eq!(
        refused,
        Err(RegistryError::ScriptFromProgram("service:web".to_owned()))
    );
    assert!(registry.services().is_empty(), "the change is atomic");
    registry.reload(vec![definition], Vec::new()).await.unwrap();
    until(&registry, |registry| {
        health(registry, "service:web") == Health::Passing
    })
    .await;
}

#[tokio::test]
async fn an_output_is_announced_with_the_next_state() {
    let (node, registry) = registry().await;
    register(&registry, web("web", 1, vec![ttl(None)])).await;
    let announced = || {
        let catalog = node.services().catalog().clone();
        let read = catalog.read();
        read.service("web").next().unwrap().service.checks[0]
            .output
            .clone()
    };
    for (health, said, known) in [
        (Health::Passing, "one", "one"),
        (Health::Passing, "two", "one"),
        (Health::Passing, "three", "one"),
        (Health::Warning, "four", "four"),
    ] {
        registry
            .report("service:web", health, said.to_owned())
            .await
            .unwrap();
        assert_eq!(
            (states(&registry)[0].2.as_str(), announced().as_str()),
            (said, known)
        );
    }
    assert_eq!(
        registry
            .report("none", Health::Passing, String::new())
            .await,
        Err(RegistryError::UnknownCheck("none".to_owned()))
    );
}

#[tokio::test]
async fn maintenance_is_a_critical_check_with_a_reason() {
    let (node, registry) = registry().await;
    register(&registry, web("web", 1, vec![])).await;
    let is_healthy = || {
        let catalog = node.services().catalog().clone();
        let read = catalog.read();
        read.service("web").next().unwrap().health() == Health::Passing
    };
    assert!(is_healthy());
    registry
        .maintain_service("web", Some("new disk".to_owned()))
        .await
        .unwrap();
    let check = registry.checks().remove(0).check;
    assert_eq!(
        (check.id.as_str(), check.notes.as_str()),
        ("_service_maintenance:web", "new disk")
    );
    assert!(!is_healthy());
    registry.maintain_service("web", None).await.unwrap();
    assert!(is_healthy());
    registry.maintain_node(Some(String::new())).await.unwrap();
    let check = registry.checks().remove(0).check;
    assert_eq!(
        (check.id.as_str(), check.name.as_str()),
        ("_node_maintenance", "Node Maintenance Mode")
    );
    assert!(check.notes.ends_with("This is a default message.") && !is_healthy());
    registry.maintain_node(None).await.unwrap();
    registry.maintain_node(None).await.unwrap();
    assert!(is_healthy() && registry.checks().is_empty());
    assert!(
        registry
            .maintain_service("none", Some(String::new()))
            .await
            .is_err()
    );
    assert!(registry.maintain_service("", None).await.is_err());
}

#[tokio::test]
async fn an_alias_follows_its_service_immediately() {
    let (_node, registry) = registry().await;
    register(&registry, web("db", 1, vec![ttl(None)])).await;
    register(&registry, web("alias", 2, vec![alias("db")])).await;
    register(&registry, web("second", 3, vec![alias("alias")])).await;
    register(&registry, web("lost", 3, vec![alias("none")])).await;
    registry
        .report("service:db", Health::Passing, "fine".to_owned())
        .await
        .unwrap();
    let state = |id: &str| {
        states(&registry)
            .into_iter()
            .find(|state| state.0 == id)
            .map(|state| (state.1, state.2))
            .unwrap()
    };
    assert_eq!(
        state("service:alias"),
        (Health::Passing, "All checks passing.".to_owned())
    );
    assert_eq!(state("service:lost").0, Health::Critical);
    registry
        .report("service:db", Health::Warning, "slow".to_owned())
        .await
        .unwrap();
    let expected = (
        Health::Warning,
        "Aliased check \"Service 'web' check\" failing: slow".to_owned(),
    );
    assert_eq!(
        (state("service:alias"), state("service:second")),
        (expected.clone(), expected)
    );
    // Services that alias each other recover once the original failure is gone.
    register(&registry, web("db", 1, vec![ttl(None), alias("second")])).await;
    registry
        .report("service:db", Health::Critical, String::new())
        .await
        .unwrap();
    assert_eq!(
        (
            health(&registry, "service:alias"),
            health(&registry, "service:db:2")
        ),
        (Health::Critical, Health::Critical)
    );
    registry
        .report("service:db", Health::Passing, String::new())
        .await
        .unwrap();
    registry
        .report("service:db:1", Health::Passing, String::new())
        .await
        .unwrap();
    assert_eq!(
        (
            health(&registry, "service:alias"),
            health(&registry, "service:db:2")
        ),
        (Health::Passing, Health::Passing)
    );
    registry.maintain_node(Some(String::new())).await.unwrap();
    assert_eq!(health(&registry, "service:alias"), Health::Critical);
    registry.maintain_node(None).await.unwrap();
    registry.deregister_service("db").await.unwrap();
    assert_eq!(health(&registry, "service:alias"), Health::Critical);
}

#[tokio::test]
async fn files_that_are_read_again_change_only_what_differs() {
    let (_node, registry) = registry().await;
    let host = || vec![ttl(Some("host"))];
    registry
        .reload(
            vec![web("a", 1, vec![ttl(None)]), web("b", 1, vec![])],
            host(),
        )
        .await
        .unwrap();
    register(&registry, web("by-api", 0, vec![])).await;
    let late = CheckDefinition {
        service_id: Some("a".to_owned()),
        ..ttl(Some("late"))
    };
    registry
        .register_check(late, Source::Program)
        .await
        .unwrap();
    registry
        .report("service:a", Health::Passing, String::new())
        .await
        .unwrap();
    let again = || vec![web("a", 2, vec![ttl(None)]), web("c", 1, vec![])];
    registry.reload(again(), host()).await.unwrap();
    let ports = |registry: &Registry| {
        registry
            .services()
            .iter()
            .map(|service| (service.id.clone(), service.port))
            .collect::<BTreeMap<_, _>>()
    };
    let expected = [("a", 2), ("by-api", 0), ("c", 1)]
        .map(|(id, port)| (id.to_owned(), port))
        .into();
    assert_eq!(ports(&registry), expected);
    assert_eq!(ids(&registry), ["host", "late", "service:a"]);
    assert_eq!(health(&registry, "service:a"), Health::Passing);

    let lost = CheckDefinition {
        service_id: Some("none".to_owned()),
        ..ttl(Some("lost"))
    };
    registry
        .reload(vec![web("d", 1, vec![])], vec![lost])
        .await
        .unwrap_err();
    registry
        .reload(vec![web("d", 1, vec![]), web("d", 2, vec![])], vec![])
        .await
        .unwrap_err();
    assert_eq!(
        ports(&registry),
        expected,
        "one invalid definition leaves everything unchanged"
    );

    registry.deregister_service("c").await.unwrap();
    registry.reload(again(), Vec::new()).await.unwrap();
    assert_eq!(
        ports(&registry),
        expected,
        "removed over HTTP, but still in the files"
    );
    assert_eq!(ids(&registry), ["late", "service:a"]);
    assert_eq!(
        writes(&registry, |draft| draft.reload(again(), Vec::new())),
        [""; 0]
    );
}

#[tokio::test]
async fn tags_from_elsewhere_stay_until_the_service_has_others() {
    let (_node, registry) = registry().await;
    let tagged = |tags: &[&str], enable_tag_override: bool| {
        let mut definition = web("db", 1, vec![]);
        definition.service.tags = tags.iter().map(|tag| (*tag).to_owned()).collect();
        definition.service.enable_tag_override = enable_tag_override;
        definition
    };
    let tags = || registry.service("db").unwrap().tags.clone();
    register(&registry, tagged(&["replica"], false)).await;
    let fixed = registry
        .override_tags("db", vec!["primary".to_owned()])
        .await;
    assert_eq!(fixed, Err(RegistryError::TagsAreFixed("db".to_owned())));
    register(&registry, tagged(&["replica"], true)).await;
    registry
        .override_tags("db", vec!["primary".to_owned()])
        .await
        .unwrap();
    registry
        .override_tags("db", vec!["primary".to_owned(), "v2".to_owned()])
        .await
        .unwrap();
    register(&registry, tagged(&["replica"], true)).await;
    assert_eq!(
        tags(),
        ["primary", "v2"],
        "the client registers the service every few seconds"
    );
    register(&registry, tagged(&["other"], true)).await;
    assert_eq!(tags(), ["other"]);
}

#[tokio::test]
async fn machines_without_an_agent_have_services_too() {
    let (node, registry) = registry().await;
    let mail = Service {
        name: "mail".to_owned(),
        port: 25,
        ..Service::default()
    };
    let about = NodeRecordOf("10.9.9.9").into();
    let check = Check {
        name: "c".to_owned(),
        health: Health::Passing,
        ..Check::default()
    };
    let external = External {
        node: "ext".to_owned(),
        about: Some(about),
        service: Some(mail),
        checks: vec![ExternalCheck {
            service: "mail".to_owned(),
            check,
        }],
    };
    registry.register_external(external.clone()).await.unwrap();
    let catalog = node.services().catalog().clone();
    let found = || {
        let read = catalog.read();
        read.service("mail")
            .map(|instance| {
                (
                    instance.node.name.to_string(),
                    instance.address().to_owned(),
                    instance.service.checks.len(),
                )
            })
            .next()
    };
    assert_eq!(found(), Some(("ext".to_owned(), "10.9.9.9".to_owned(), 1)));
    assert!(
        registry.services().is_empty() && registry.checks().is_empty(),
        "external services do not belong to this agent"
    );
    drop(registry);
    let registry = Registry::start(&node).await.unwrap();
    registry
        .deregister_external("ext", ExternalPart::Check("c".to_owned()))
        .await
        .unwrap();
    assert_eq!(found().map(|it| it.2), Some(0));
    registry
        .deregister_external("ext", ExternalPart::Service("mail".to_owned()))
        .await
        .unwrap();
    assert!(found().is_none() && catalog.read().node("ext").is_some());
    registry.register_external(external).await.unwrap();
    registry
        .deregister_external("ext", ExternalPart::Node)
        .await
        .unwrap();
    registry
        .deregister_external("none", ExternalPart::Node)
        .await
        .unwrap();
    assert!(found().is_none() && catalog.read().node("ext").is_none());
    let unknown = External {
        node: "new".to_owned(),
        ..External::default()
    };
    assert!(
        registry.register_external(unknown).await.is_err(),
        "without an address"
    );
    let own = External {
        node: "a".to_owned(),
        ..External::default()
    };
    assert!(registry.register_external(own).await.is_err());
}

#[tokio::test]
async fn external_nodes_and_the_agent_api_are_not_restored_as_registrations() {
    let (node, registry) = registry().await;
    drop(registry);
    let services = node.services();
    let id = RecordId {
        node: "ext".to_owned(),
        ..RecordId::default()
    };
    let record = Some(Record::Node(NodeRecordOf("10.9.9.9").into()));
    services
        .write(vec![Write {
            id,
            record,
            private: bytes::Bytes::new(),
        }])
        .await
        .unwrap();
    services
        .announce_api(Some(("http", node.advertise_addr())))
        .await
        .unwrap();

    let registry = Registry::start(&node).await.unwrap();
    assert!(registry.services().is_empty());
    let index = services.catalog().read();
    assert_eq!(
        index
            .nodes_named("ext")
            .map(|found| found.is_external())
            .collect::<Vec<_>>(),
        [true]
    );
    assert_eq!(index.service("consul").count(), 1);
}

/// Builds the record of a machine with an address.
struct NodeRecordOf(&'static str);

impl From<NodeRecordOf> for thane::services::NodeRecord {
    fn from(it: NodeRecordOf) -> Self {
        Self {
            address: it.0.to_owned(),
            ..Self::default()
        }
    }
}

#[tokio::test]
async fn everything_is_there_after_a_restart() {
    let (node, registry) = registry().await;
    register(&registry, web("web", 80, vec![ttl(None)])).await;
    register(&registry, web("other", 80, vec![])).await;
    registry
        .report("service:web", Health::Passing, "one".to_owned())
        .await
        .unwrap();
    registry
        .report("service:web", Health::Passing, "two".to_owned())
        .await
        .unwrap();
    registry
        .maintain_service("other", Some("new disk".to_owned()))
        .await
        .unwrap();
    registry
        .maintain_node(Some("dust".to_owned()))
        .await
        .unwrap();
    // A client's latest output is saved shortly afterward, without another request.
    until(&registry, |registry| {
        registry.0.shared.state().behind.is_empty()
    })
    .await;
    let services = registry.services();
    let checks = registry.checks();
    drop(registry);
    let registry = Registry::start(&node).await.unwrap();
    assert_eq!((registry.services(), registry.checks()), (services, checks));
    assert_eq!(
        writes(&registry, |draft| {
            draft.register_service(
                web("web", 80, vec![ttl(None)]),
                ExistingChecks::Keep,
                Source::Program,
            )
        }),
        [""; 0]
    );
    timeout(PATIENCE, registry.registered_by_program())
        .await
        .unwrap();
}

#[tokio::test]
async fn a_service_stays_healthy_while_its_agent_restarts() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (node, registry) = registry().await;
    let slow = CheckDefinition {
        interval: Duration::from_secs(3600),
        initial: Health::Passing,
        ..check(
            None,
            Probe::Tcp {
                address: address.clone(),
            },
        )
    };
    register(&registry, web("web", 80, vec![slow])).await;
    drop(registry);
    let registry = Registry::start(&node).await.unwrap();
    assert_eq!(health(&registry, "service:web"), Health::Passing);
    let (connected, _) = timeout(PATIENCE, listener.accept()).await.unwrap().unwrap();
    drop((connected, listener));
    until(&registry, |registry| {
        states(registry)[0].2 == format!("TCP connect {address}: Success")
    })
    .await;
}

#[tokio::test]
async fn a_failed_check_is_announced_immediately() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (node, registry) = registry().await;
    let quick = CheckDefinition {
        interval: Duration::from_secs(1),
        ..check(None, Probe::Tcp { address })
    };
    register(&registry, web("web", 80, vec![quick])).await;
    let catalog = node.services().catalog().clone();
    let announced = |_: &Registry| catalog.read().service("web").next().unwrap().health();
    until(&registry, |registry| announced(registry) == Health::Passing).await;
    drop(listener);
    until(&registry, |registry| {
        announced(registry) == Health::Critical
    })
    .await;
}

#[tokio::test]
async fn an_expired_ttl_includes_the_last_output() {
    let (_node, registry) = registry().await;
    let short = |ms: u64| check(None, Probe::Ttl(Duration::from_millis(ms)));
    register(&registry, web("web", 80, vec![short(50)])).await;
    until(&registry, |registry| states(registry)[0].2 == "TTL expired").await;
    registry
        .report("service:web", Health::Passing, "fine".to_owned())
        .await
        .unwrap();
    let expected = "TTL expired (last output before timeout follows): fine";
    until(&registry, |registry| {
        states(registry)[0].1 == Health::Critical
    })
    .await;
    assert_eq!(states(&registry)[0].2, expected);
    register(&registry, web("web", 80, vec![short(60)])).await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(
        states(&registry)[0].2,
        expected,
        "the expiry notice is not repeated"
    );
}

#[tokio::test]
async fn a_service_can_be_removed_while_its_check_runs() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (_node, registry) = registry().await;
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let (method, header, body) = Default::default();
    let hanging = Probe::Http {
        url,
        method,
        header,
        body,
        tls_skip_verify: false,
    };
    let definition = CheckDefinition {
        interval: Duration::from_secs(1),
        ..check(None, hanging)
    };
    register(&registry, web("web", 80, vec![definition])).await;
    let (mut stream, _) = timeout(PATIENCE, listener.accept()).await.unwrap().unwrap();
    registry.deregister_service("web").await.unwrap();
    let mut request = Vec::new();
    let read = tokio::io::AsyncReadExt::read_to_end(&mut stream, &mut request);
    _ = timeout(PATIENCE, read)
        .await
        .expect("deregistering the service cancels its probe");
    assert!(registry.checks().is_empty());
}

#[tokio::test]
async fn a_rejected_change_has_no_effect() {
    let (_node, registry) = registry().await;
    let mut nameless = web("", 1, vec![]);
    nameless.service.name = String::new();
    let mut heavy = ttl(None);
    heavy.probe = Probe::Http {
        url: "http://127.0.0.1/".to_owned(),
        method: String::new(),
        header: BTreeMap::new(),
        body: "x".repeat(1 << 20),
        tls_skip_verify: false,
    };
    for definition in [
        nameless,
        web("a\0b", 1, vec![]),
        web("a", 1, vec![ttl(Some("\n"))]),
        web("a", 1, vec![heavy]),
    ] {
        let refused = registry
            .register_service(definition, ExistingChecks::Keep, Source::Program)
            .await;
        assert!(
            matches!(refused, Err(RegistryError::Invalid(_))),
            "{refused:?}"
        );
    }
    assert!(registry.services().is_empty() && registry.checks().is_empty());
}

#[tokio::test]
async fn a_stopped_node_refuses_changes() {
    let (node, registry) = registry().await;
    register(&registry, web("web", 1, vec![ttl(None)])).await;
    node.shutdown().await;
    let refused = registry
        .report("service:web", Health::Passing, "fine".to_owned())
        .await;
    assert!(
        matches!(
            refused,
            Err(RegistryError::NotWritten(WriteError::Refused(_)))
        ),
        "{refused:?}"
    );
    assert_eq!(health(&registry, "service:web"), Health::Critical);
}

#[tokio::test]
async fn a_client_that_hangs_up_leaves_nothing_half_done() {
    let (node, registry) = registry().await;
    for port in 0..20 {
        let registering = registry.register_service(
            web(&port.to_string(), port, vec![ttl(None)]),
            ExistingChecks::Keep,
            Source::Program,
        );
        // Poll the future a few times at most, and then drop it.
        let hangs_up = async {
            for _ in 0..port % 4 {
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            biased;
            _ = registering => {}
            () = hangs_up => {}
        }
    }
    register(&registry, web("last", 99, vec![])).await;
    let catalog = node.services().catalog().clone();
    let announced: Vec<_> = catalog
        .read()
        .service("web")
        .map(|instance| Arc::clone(&instance.service))
        .collect();
    assert_eq!(registry.services(), announced);
}

#[tokio::test]
async fn unsaved_entries_are_written_again() {
    let (node, registry) = registry().await;
    register(&registry, web("web", 1, vec![])).await;
    // Simulate the state after a disk failure: one service still exists, and the other was removed
    // in the meantime.
    let gone = Service {
        id: "gone".to_owned(),
        name: "gone".to_owned(),
        ..Service::default()
    };
    node.services().register(gone, &[]).await.unwrap();
    let behind = ["web", "gone"].map(RecordId::service);
    registry.0.shared.state().behind.extend(behind);
    assert_eq!(
        writes(&registry, |draft| {
            draft.register_service(web("web", 1, vec![]), ExistingChecks::Keep, Source::Program)
        }),
        ["web"],
        "a client that registers again learns whether the registration is durable"
    );
    registry.0.shared.rescheduled.notify_one();
    until(&registry, |registry| {
        registry.0.shared.state().behind.is_empty()
    })
    .await;
    assert_eq!(node.services().own().len(), 1);
}

/// The private part of a record as the first release wrote it, without its version byte. Later
/// releases must read it with this result.
const PERSISTED: &str = include_str!("tests/persisted_1.json");

#[test]
fn records_from_the_first_release_are_readable() {
    let checks = [
        script_check(),
        check(Some("b"), http()),
        CheckDefinition {
            deregister_after: Some(Duration::from_mins(90)),
            ..ttl(Some("c"))
        },
        check(
            Some("d"),
            Probe::Tcp {
                address: "127.0.0.1:80".to_owned(),
            },
        ),
        check(
            Some("e"),
            Probe::Grpc {
                target: "127.0.0.1:81/web".to_owned(),
                use_tls: true,
                tls_skip_verify: false,
            },
        ),
        CheckDefinition {
            initial: Health::Warning,
            ..alias("db")
        },
    ];
    let mut state = State::default();
    let mut draft = Draft::new(&state);
    let mut definition = web("web", 80, checks.to_vec());
    definition.service.enable_tag_override = true;
    definition.service.tags = vec!["replica".to_owned()];
    draft
        .register_service(definition, ExistingChecks::Keep, Source::File)
        .unwrap();
    let entries = draft.finish().unwrap().entries;
    state.apply(entries, thane::Time::ZERO);
    let mut draft = Draft::new(&state);
    draft
        .override_tags("web", vec!["primary".to_owned()])
        .unwrap();
    for output in ["first", "newest"] {
        draft.set_result("c", Health::Critical, output.to_owned());
    }
    let entry = draft.entry(&RecordId::service("web")).unwrap();
    let private = entry.private().unwrap();
    assert_eq!(private[0], 1);
    assert_eq!(
        String::from_utf8_lossy(&private[1..]),
        PERSISTED.trim_end(),
        "a format change requires a new version"
    );

    let mut private = vec![1];
    private.extend_from_slice(PERSISTED.as_bytes());
    let id = RecordId::service("web");
    let record = Some(entry.record());
    let write = Write {
        id,
        record,
        private: private.into(),
    };
    let restored = Entry::restore(write.clone()).unwrap().unwrap();
    assert!(restored.is_same(entry));
    assert_eq!(restored.check("c").unwrap().output, "newest");

    let later = Write {
        private: vec![2, b'?'].into(),
        ..write
    };
    assert!(matches!(
        Entry::restore(later),
        Err(RegistryError::Unreadable { .. })
    ));
}

fn script_check() -> CheckDefinition {
    let script = Probe::Script {
        args: vec!["/bin/true".to_owned(), "-x".to_owned()],
    };
    CheckDefinition {
        notes: "why".to_owned(),
        success_before_passing: 2,
        failures_before_critical: 3,
        ..check(Some("a"), script)
    }
}

fn http() -> Probe {
    Probe::Http {
        url: "https://127.0.0.1/health".to_owned(),
        method: "POST".to_owned(),
        header: BTreeMap::from([("x-own".to_owned(), vec!["1".to_owned()])]),
        body: "ping".to_owned(),
        tls_skip_verify: true,
    }
}

#[tokio::test]
async fn a_failure_is_remembered_after_the_check_has_recovered() {
    let (_node, registry) = registry().await;
    let passing = |id| CheckDefinition {
        initial: Health::Passing,
        name: "check".to_owned(),
        ..ttl(Some(id))
    };
    for id in ["db", "disk"] {
        registry
            .register_check(passing(id), Source::Program)
            .await
            .unwrap();
    }
    let mut failures = registry.failures();
    let before = *failures.borrow_and_update();
    registry
        .report("disk", Health::Warning, String::new())
        .await
        .unwrap();
    assert!(!failures.has_changed().unwrap());
    for health in [Health::Critical, Health::Passing] {
        registry.report("db", health, String::new()).await.unwrap();
    }
    let after = *failures.borrow_and_update();
    assert!(registry.has_failed_since("db", before) && !registry.has_failed_since("db", after));
    assert!(
        !registry.has_failed_since("disk", before) && registry.has_failed_since("unknown", after)
    );
    registry.deregister_check("disk").await.unwrap();
    registry
        .register_check(passing("disk"), Source::Program)
        .await
        .unwrap();
    assert!(registry.has_failed_since("disk", after));
}

/// Returns the state and output of a node check, as announced to other members.
fn announced(node: &thane::Node, id: &str) -> (Health, String) {
    let catalog = node.services().catalog().clone();
    let index = catalog.read();
    let check = index
        .node("a")
        .unwrap()
        .checks
        .iter()
        .find(|check| check.id == id)
        .unwrap();
    (check.health, check.output.clone())
}

#[tokio::test]
async fn long_outputs_never_prevent_a_change_of_state() {
    let (node, registry) = registry().await;
    // The notes leave space in the record for only a few short outputs, and the ID is too long to
    // name a separate output record.
    let ids: Vec<_> = (0..30)
        .map(|number| number.to_string())
        .chain(["x".repeat(1023)])
        .collect();
    let checks = ids.iter().map(|id| CheckDefinition {
        name: "c".to_owned(),
        notes: "n".repeat(2000),
        ..ttl(Some(id))
    });
    registry
        .register_all(Vec::new(), checks.collect(), Source::Program)
        .await
        .unwrap();
    for output in ["a".repeat(128), "\0".repeat(4000)] {
        for id in &ids {
            registry
                .report(id, Health::Passing, output.clone())
                .await
                .unwrap();
        }
    }
    for id in [&ids[0], &ids[30]] {
        registry
            .report(id, Health::Critical, "b".repeat(4000))
            .await
            .unwrap();
        assert_eq!(announced(&node, id), (Health::Critical, "b".repeat(128)));
    }
    assert_eq!(
        states(&registry)[0].2.len(),
        4000,
        "the agent itself has the full output"
    );
    assert!(registry.counters().outputs_cut > 0);
}

#[tokio::test]
async fn an_invalid_address_is_rejected_but_does_not_prevent_a_restart() {
    let node = node().await;
    let mut stored = web("old", 80, vec![]);
    stored.service.address = "10.0.0.1;\nserver other".to_owned();
    node.services()
        .register(stored.service.clone(), &[])
        .await
        .unwrap();
    let registry = Registry::start(&node).await.unwrap();
    let refused = registry
        .register_service(stored, ExistingChecks::Keep, Source::Program)
        .await;
    assert!(
        matches!(refused, Err(RegistryError::Invalid(_))),
        "{refused:?}"
    );
    registry
        .maintain_service("old", Some(String::new()))
        .await
        .unwrap();
    registry.deregister_service("old").await.unwrap();
}

/// The private part of a record with check options, without its version byte. Later releases must
/// read it.
const PERSISTED_OPTIONS: &str = include_str!("tests/persisted_1_options.json");

#[tokio::test]
async fn options_and_placement_survive_a_restart() {
    let (node, registry) = registry().await;
    let body = br#"{"Name": "web", "SocketPath": "/s", "Locality": {"Region": "eu"}, "Check": {"H2PING": "127.0.0.1:1", "Interval": "1h",
        "TLSServerName": "shop", "DisableRedirects": true, "FailuresBeforeWarning": 1, "FailuresBeforeCritical": 2}}"#;
    let spec = request::service(body).unwrap();
    registry
        .register_service(spec.clone(), ExistingChecks::Keep, Source::Program)
        .await
        .unwrap();
    drop(registry);
    let mut write = node.services().own().remove(0);
    // The first probe may already have finished.
    let written = String::from_utf8_lossy(&write.private[1..])
        .replace("\"has_result\":true", "\"has_result\":false");
    assert_eq!(written, PERSISTED_OPTIONS.trim_end());
    write.private = [&[1], PERSISTED_OPTIONS.as_bytes()].concat().into();
    let entry = Entry::restore(write).unwrap().unwrap();
    assert_eq!(
        entry.defined["service:web"].spec.options,
        spec.checks[0].options
    );
    let service = entry.service().unwrap();
    assert_eq!(
        (&*service.socket_path, &*service.locality.region),
        ("/s", "eu")
    );
    assert_eq!(service.checks[0].kind, "h2ping");
}

/// Applies a change to a state that has no node.
fn apply(state: &mut State, change: impl FnOnce(&mut Draft<'_>)) {
    let mut draft = Draft::new(state);
    change(&mut draft);
    let entries = draft.finish().unwrap().entries;
    state.apply(entries, thane::Time::ZERO);
}

#[test]
fn a_change_evaluates_only_the_aliases_that_depend_on_it() {
    let mut state = State::default();
    apply(&mut state, |draft| {
        for number in 0..10 {
            let target = format!("db{number}");
            let follower = format!("web{number}");
            for definition in [
                web(&target, 1, vec![ttl(None)]),
                web(&follower, 1, vec![alias(&target)]),
            ] {
                draft
                    .register_service(definition, ExistingChecks::Keep, Source::Program)
                    .unwrap();
            }
        }
    });
    for (output, expected) in [("first", &["service:web3"][..]), ("second", &[])] {
        apply(&mut state, |draft| {
            draft.set_result("service:db3", Health::Passing, output.to_owned());
            assert_eq!(
                draft.stale_aliases().into_keys().collect::<Vec<_>>(),
                expected
            );
        });
    }
}

/// The state that an alias of `target` must have, computed from scratch.
fn expected_alias(state: &State, target: &str) -> Health {
    let mut pending = vec![target, ""];
    let mut seen = BTreeSet::new();
    let mut worst = Health::Passing;
    while let Some(service) = pending.pop() {
        match state.entries.get(&RecordId::service(service)) {
            None if !service.is_empty() => worst = Health::Critical,
            Some(entry) if seen.insert(service) => {
                for check in entry.checks() {
                    match entry.alias_target(&check.id) {
                        Some(next) => pending.push(next),
                        None => worst = worst.max(check.health),
                    }
                }
            }
            _ => {}
        }
    }
    worst
}

proptest::proptest! {
    #[test]
    fn aliases_agree_with_a_full_evaluation(steps in proptest::collection::vec((0..7, 0..4_usize, 0..4_usize, 0..5_u8), 1..40)) {
        let mut state = State::default();
        for (action, first, second, number) in steps {
            let service = ["", "a", "b", "c"][first];
            let id = number.to_string();
            let own = |probe| CheckDefinition { service_id: Some(service.to_owned()), initial: Health::Passing, ..check(Some(&id), probe) };
            // Steps that name a missing service are rejected, and change nothing.
            apply(&mut state, |draft| match action {
                0 | 1 => _ = draft.register_service(web(["a", "b", "c"][first % 3], 1, vec![]), ExistingChecks::Keep, Source::Program),
                2 => _ = draft.register_check(own(ttl(None).probe), Source::Program),
                3 => _ = draft.register_check(own(alias(["a", "b", "c"][second % 3]).probe), Source::Program),
                4 if second == 0 => _ = draft.remove_service(service),
                4 => draft.remove_check(&id),
                _ if draft.definition(&id).is_some_and(|check| check.probe.kind() == "ttl") => {
                    draft.set_result(&id, [Health::Passing, Health::Warning, Health::Critical][second % 3], String::new());
                }
                _ => {}
            });
            for entry in state.entries.values() {
                for (check, target) in entry.aliases() {
                    proptest::prop_assert_eq!(entry.check(check).unwrap().health, expected_alias(&state, target));
                }
            }
        }
    }
}

/// Replaces the saved expiry of the only check, as if time had passed, and returns the previous
/// one.
async fn replace_expiry(node: &thane::Node, expiry: serde_json::Value) -> serde_json::Value {
    let mut write = node.services().own().remove(0);
    let mut stored: serde_json::Value = serde_json::from_slice(&write.private[1..]).unwrap();
    let before = std::mem::replace(&mut stored["checks"][0]["expiry"], expiry);
    write.private = [&[1], stored.to_string().as_bytes()].concat().into();
    node.services().write(vec![write]).await.unwrap();
    before
}

#[tokio::test]
async fn restarts_give_a_ttl_only_one_grace() {
    let (node, registry) = registry().await;
    register(&registry, web("web", 80, vec![ttl(None)])).await;
    registry
        .report("service:web", Health::Passing, String::new())
        .await
        .unwrap();
    drop(registry);
    assert_eq!(
        health(&Registry::start(&node).await.unwrap(), "service:web"),
        Health::Passing
    );

    assert!(replace_expiry(&node, 1000.into()).await.is_u64());
    let registry = Registry::start(&node).await.unwrap();
    assert_eq!(health(&registry, "service:web"), Health::Passing);
    until(&registry, |_| {
        String::from_utf8_lossy(&node.services().own()[0].private).contains("has_had_grace")
    })
    .await;
    drop(registry);

    replace_expiry(&node, 1000.into()).await;
    let registry = Registry::start(&node).await.unwrap();
    assert_eq!(
        states(&registry),
        [(
            "service:web".to_owned(),
            Health::Critical,
            "TTL expired".to_owned()
        )]
    );
}

#[tokio::test]
async fn a_missing_or_outdated_expiry_is_saved_without_a_change_of_state() {
    let (node, registry) = registry().await;
    register(
        &registry,
        web(
            "web",
            80,
            vec![CheckDefinition {
                initial: Health::Passing,
                ..ttl(None)
            }],
        ),
    )
    .await;
    drop(registry);
    let is_saved =
        |text: &str| String::from_utf8_lossy(&node.services().own()[0].private).contains(text);

    assert!(
        replace_expiry(&node, serde_json::Value::Null)
            .await
            .is_u64()
    );
    let registry = Registry::start(&node).await.unwrap();
    until(&registry, |_| !is_saved("\"expiry\":null")).await;
    assert_eq!(health(&registry, "service:web"), Health::Passing);
    drop(registry);

    // This simulates a clock that has been set back.
    let distant = 99_999_999_999_999_u64;
    assert!(replace_expiry(&node, distant.into()).await.is_u64());
    let registry = Registry::start(&node).await.unwrap();
    registry
        .report("service:web", Health::Passing, String::new())
        .await
        .unwrap();
    until(&registry, |_| !is_saved(&distant.to_string())).await;
}

#[tokio::test]
async fn the_id_of_the_member_check_is_reserved() {
    let (_node, registry) = registry().await;
    let refused = registry
        .register_check(ttl(Some("serfHealth")), Source::Program)
        .await;
    assert!(refused.unwrap_err().to_string().contains("is reserved"));
}
