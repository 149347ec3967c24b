use serde_json::{Value, json};
use thane::services::{Check, Health, Locality, Service, Weights};
use thane_test_support::{ensure, wait_for_async};

use thane::testing::Network;

use crate::KeysFrom;
use crate::testing::Agent;

fn service(id: &str, address: &str, health: Health) -> Service {
    Service {
        id: id.to_owned(),
        name: "web".to_owned(),
        tags: vec!["v1".to_owned(), id.to_owned()],
        meta: [("external-source".to_owned(), "nomad".to_owned())].into(),
        address: address.to_owned(),
        port: 80,
        weights: Weights {
            passing: 5,
            warning: 0,
        },
        checks: vec![Check {
            id: id.to_owned(),
            health,
            ..Check::default()
        }],
        ..Service::default()
    }
}

async fn agent() -> Agent {
    let agent = Agent::start().await;
    agent.register(service("w1", "", Health::Passing)).await;
    agent
        .register(service("w2", "fd00::2", Health::Warning))
        .await;
    agent
        .register(service("w3", "web.example", Health::Critical))
        .await;
    agent
        .register(Service {
            port: 0,
            ..service("w4", "10.0.0.4", Health::Passing)
        })
        .await;
    agent
}

#[tokio::test]
async fn prometheus_gets_the_labels_that_it_makes_from_consul() {
    let agent = agent().await;
    let targets = agent.get("/v1/sd/prometheus?service=web").await;
    assert_eq!(
        targets.headers["content-type"], "application/json",
        "Prometheus requires this content type"
    );
    assert_eq!(
        targets.json()[0],
        json!({"targets": ["127.0.0.1:80"], "labels": {
            "__meta_consul_address": "127.0.0.1", "__meta_consul_dc": "dc1",
            "__meta_consul_health": "passing",
            "__meta_consul_metadata_zone": "z1", "__meta_consul_node": "a", "__meta_consul_service": "web",
            "__meta_consul_service_address": "", "__meta_consul_service_id": "w1",
            "__meta_consul_service_metadata_external_source": "nomad", "__meta_consul_service_port": "80",
            "__meta_consul_tagged_address_lan": "127.0.0.1",
            "__meta_consul_tagged_address_lan_ipv4": "127.0.0.1",
            "__meta_consul_tagged_address_wan": "127.0.0.1",
            "__meta_consul_tagged_address_wan_ipv4": "127.0.0.1",
            "__meta_consul_tags": ",v1,w1,",
        }})
    );
    let found = async |query: &str| -> Vec<Value> {
        let targets = agent
            .get(&format!("/v1/sd/prometheus?{query}"))
            .await
            .json();
        targets
            .as_array()
            .unwrap()
            .iter()
            .map(|target| target["targets"][0].clone())
            .collect()
    };
    assert_eq!(
        found("").await,
        [
            "127.0.0.1:80",
            "[fd00::2]:80",
            "web.example:80",
            "10.0.0.4:0"
        ]
    );
    assert_eq!(found("passing").await, ["127.0.0.1:80", "10.0.0.4:0"]);
    assert_eq!(found("service=web&tag=v1&tag=w2").await, ["[fd00::2]:80"]);
    assert_eq!(
        found("filter=Checks.Status+==+critical").await,
        ["web.example:80"]
    );
    assert_eq!(
        found("service=none&service=WEB&service=web&service=web&node-meta=zone:z1")
            .await
            .len(),
        4
    );
    assert_eq!(found("node-meta=zone:z2").await, [""; 0]);
    assert_eq!(
        agent.get("/v1/sd/prometheus?filter=Foo==1").await.status,
        400
    );
    let plain = Service {
        name: "plain".to_owned(),
        tags: Vec::new(),
        ..service("p", "", Health::Passing)
    };
    agent.register(plain).await;
    let targets = agent.get("/v1/sd/prometheus?service=plain").await.json();
    assert_eq!(
        targets[0]["labels"]["__meta_consul_tags"], ",,",
        "as from consul_sd_configs"
    );
}

#[tokio::test]
async fn envoy_gets_weights_health_and_zones() {
    let agent = agent().await;
    // A request as Envoy sends it, with many fields that we ignore.
    let request = json!({
        "version_info": "", "response_nonce": "",
        "node": {"id": "e1", "cluster": "edge", "extensions": []},
        "resource_names": ["web", "none", "web"],
        "type_url": "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment",
    });
    let ask = async |request: &Value| {
        agent
            .ask("POST", "/v3/discovery:endpoints", request.to_string())
            .await
    };
    let answer = ask(&request).await.json();
    let endpoint = |address: &str, health: &str, weight: u32| {
        json!({
            "endpoint": {"address": {"socket_address": {"address": address, "port_value": 80}}},
            "health_status": health, "load_balancing_weight": weight,
        })
    };
    let kind = "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment";
    // A single host name or zero port would make Envoy reject the whole response.
    let endpoints = [
        endpoint("127.0.0.1", "HEALTHY", 5),
        endpoint("fd00::2", "DEGRADED", 1),
    ];
    assert_eq!(
        answer["resources"],
        json!([
            {"@type": kind, "cluster_name": "web", "endpoints": [
                {"locality": {"zone": "z1"}, "lb_endpoints": endpoints},
            ]},
            {"@type": kind, "cluster_name": "none", "endpoints": []},
        ])
    );
    let same = ask(&json!({"resourceNames": ["web", "none"]})).await.json();
    assert_eq!(same["version_info"], answer["version_info"]);
    let mut moved = service("w1", "", Health::Passing);
    moved.locality = Locality {
        region: "eu".to_owned(),
        zone: "eu-1".to_owned(),
    };
    agent.register(moved).await;
    let changed = ask(&request).await.json();
    assert_ne!(changed["version_info"], answer["version_info"]);
    assert_eq!(
        changed["resources"][0]["endpoints"][1]["locality"],
        json!({"region": "eu", "zone": "eu-1"})
    );
    assert_eq!(
        ask(&json!({"type_url": "type.googleapis.com/envoy.config.cluster.v3.Cluster"}))
            .await
            .status,
        400
    );
    assert_eq!(ask(&json!("web")).await.status, 400);
}

#[tokio::test]
async fn envoy_gets_each_address_once_and_no_critical_instance() {
    let agent = Agent::start().await;
    let endpoints = async || -> Vec<String> {
        let response = agent
            .ask(
                "POST",
                "/v3/discovery:endpoints",
                r#"{"resource_names": ["web"]}"#,
            )
            .await
            .json();
        let endpoints = response["resources"][0]["endpoints"][0]["lb_endpoints"]
            .as_array()
            .into_iter()
            .flatten();
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let address =
            |entry: &Value| text(&entry["endpoint"]["address"]["socket_address"]["address"]);
        endpoints
            .map(|entry| format!("{} {}", address(entry), text(&entry["health_status"])))
            .collect()
    };
    agent
        .register(service("a", "10.0.0.1", Health::Critical))
        .await;
    agent
        .register(service("b", "10.0.0.2", Health::Critical))
        .await;
    assert_eq!(endpoints().await, [""; 0]);
    agent
        .register(service("c", "10.0.0.1", Health::Warning))
        .await;
    assert_eq!(endpoints().await, ["10.0.0.1 DEGRADED"]);
    agent
        .register(service("d", "10.0.0.1", Health::Passing))
        .await;
    assert_eq!(endpoints().await, ["10.0.0.1 HEALTHY"]);
}

/// Returns each instance of `web` as its ID and the status of its node check.
async fn listed(agent: &Agent, query: &str) -> String {
    let entries = agent
        .get(&format!("/v1/health/service/web?{query}"))
        .await
        .json();
    let describe = |entry: &Value| {
        format!(
            "{}={}",
            entry["Service"]["ID"], entry["Checks"][0]["Status"]
        )
    };
    let described: Vec<_> = entries.as_array().unwrap().iter().map(describe).collect();
    described.join(" ").replace('"', "")
}

async fn until_listed(agent: &Agent, expected: &str) {
    wait_for_async(expected, async || {
        let found = listed(agent, "").await;
        ensure!(found == expected, "{found}");
        Ok(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_silent_instance_is_kept_only_where_no_other_matches() {
    let net = Network::new(1);
    let builder = |name: &str| {
        thane::Node::builder()
            .name(name)
            .tag("host", name)
            .test_network(&net)
    };
    let a = Agent::start_from(builder("a"), KeysFrom::Store).await;
    let b = Agent::start_from(builder("b").seeds(["a"]), KeysFrom::Store).await;
    a.register(service("near", "", Health::Passing)).await;
    b.register(service("far", "", Health::Passing)).await;
    b.register(service("ill", "", Health::Critical)).await;
    until_listed(&a, "near=passing far=passing ill=passing").await;

    net.partition(["a"], ["b"]);
    until_listed(&a, "near=passing far=critical ill=critical").await;
    for (query, expected) in [
        ("passing", "near=passing"),
        ("tag=far", "far=passing"),
        ("tag=far&passing", "far=passing"),
        ("tag=ill&passing", ""),
        ("node-meta=host:b", "far=passing ill=critical"),
        ("filter=Service.ID==far&passing", "far=passing"),
    ] {
        assert_eq!(listed(&a, query).await, expected, "{query}");
    }
    let targets = a.get("/v1/sd/prometheus?tag=far&passing").await.json();
    assert_eq!(targets[0]["labels"]["__meta_consul_health"], "passing");

    a.register(service("near", "", Health::Warning)).await;
    assert_eq!(
        listed(&a, "").await,
        "near=passing far=passing ill=critical"
    );
    assert_eq!(listed(&a, "passing").await, "far=passing");
    for (health, status) in [(Health::Warning, "DEGRADED"), (Health::Critical, "HEALTHY")] {
        a.register(service("near", "", health)).await;
        let response = a
            .ask(
                "POST",
                "/v3/discovery:endpoints",
                r#"{"resource_names": ["web"]}"#,
            )
            .await
            .json();
        let endpoints = response["resources"][0]["endpoints"][0]["lb_endpoints"]
            .as_array()
            .unwrap();
        assert_eq!(
            endpoints
                .iter()
                .map(|it| &it["health_status"])
                .collect::<Vec<_>>(),
            [status]
        );
    }
}
