//! Prometheus discovers its targets in each of its three supported ways, and evaluates the queries
//! of the Grafana dashboard.

use std::collections::BTreeSet;
use std::net::UdpSocket;
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::{Value, json};
use thane_test_support::skip;

use crate::acl::Enforcing;
use crate::fixtures::{Agent, Folder, PAGE, Site, block, get, wait_for_address};
use crate::installed;
use crate::support::manual::own_host;
use crate::support::{Reaped, wait_for};

/// Builds a command with a private `resolv.conf`.
fn with_resolver(resolvers: &str, program: &Path) -> Command {
    let mut command = Command::new("unshare");
    let script = "mount --bind \"$0\" /etc/resolv.conf && exec \"$@\"";
    command
        .args(["--mount", "sh", "-c", script, resolvers])
        .arg(program);
    command
}

#[test]
fn prometheus_finds_targets_by_consuls_api_by_http_and_by_dns() {
    let Some(programs) = installed("prometheus") else {
        return;
    };
    // Prometheus queries the machine's name servers, which must be on port 53.
    let dns = own_host(41);
    let folder = Folder::new("prometheus");
    let resolvers = folder.write("resolv.conf", &format!("nameserver {dns}\n"));
    let has_dns = UdpSocket::bind((dns.as_str(), 53)).is_ok()
        && with_resolver(&resolvers, Path::new("true"))
            .status()
            .is_ok_and(|status| status.success());
    let flag = format!("-dns-addr={dns}:53");
    let flags = ["-node=a", "-tag=rack=r1", flag.as_str()];
    let agent = Agent::start(41, if has_dns { &flags } else { &flags[..2] });
    let one = Site::start(42, "one");
    let two = Site::start(43, "two");
    agent.register_web("web-1", &one);
    let http = agent.http();
    // `refresh_interval` sets the pause between two queries.
    let mut jobs = vec![
        (
            "consul",
            format!("consul_sd_configs: [{{server: '{http}', refresh_interval: 1s}}]"),
        ),
        (
            "tagged",
            format!(
                "consul_sd_configs: [{{server: '{http}', services: [web], tags: \
                 ['traefik.enable=true'], node_meta: {{rack: r1}}, allow_stale: false, \
                 refresh_interval: 1s}}]"
            ),
        ),
        (
            "http",
            format!(
                "http_sd_configs: [{{url: 'http://{http}/v1/sd/prometheus', refresh_interval: 1s}}]"
            ),
        ),
    ];
    if has_dns {
        let names = "names: [web.service.consul], type: SRV, refresh_interval: 1s";
        jobs.push(("dns", format!("dns_sd_configs: [{{{names}}}]")));
    } else {
        skip("the part that tests discovery by DNS requires root");
    }
    let scrape: Vec<_> = jobs
        .iter()
        .map(|(name, how)| format!("  - job_name: {name}\n    {how}\n"))
        .collect();
    let settings = folder.write(
        "prometheus.yml",
        &format!("scrape_configs:\n{}", scrape.concat()),
    );
    let program = programs.join("bin/prometheus");
    let mut prometheus = if has_dns {
        with_resolver(&resolvers, &program)
    } else {
        Command::new(program)
    };
    let address = format!("{}:9090", own_host(44));
    prometheus.args([
        format!("--config.file={settings}"),
        format!("--web.listen-address={address}"),
    ]);
    prometheus.arg(format!(
        "--storage.tsdb.path={}",
        folder.path().join("data").display()
    ));
    let _prometheus = Reaped(
        prometheus
            .args(["--log.level=error"])
            .stdout(Stdio::null())
            .spawn()
            .unwrap(),
    );
    wait_for("Prometheus", || {
        get(&address, "", "/-/ready")
            .filter(|response| response.0 == 200)
            .ok_or(String::new())
    });
    // Prometheus batches discovery results for 5 s, so it must notice the second instance within
    // that time.
    agent.register_web("web-2", &two);
    let wanted: BTreeSet<(String, String)> = jobs
        .iter()
        .flat_map(|(job, _)| {
            [&one, &two].map(|site| {
                // SRV records contain names rather than addresses.
                let instance = if *job == "dns" {
                    site.name_in_dns()
                } else {
                    site.address()
                };
                ((*job).to_owned(), instance)
            })
        })
        // As with Consul, a job without a filter also finds the `consul` service.
        .chain([("consul".to_owned(), http)])
        .collect();
    wait_for_targets(&address, &wanted);
}

/// Waits until Prometheus has exactly these jobs and instances.
fn wait_for_targets(address: &str, wanted: &BTreeSet<(String, String)>) {
    wait_for("all targets", || {
        let (_, answer) = get(address, "", "/api/v1/targets?state=active").unwrap_or_default();
        let answer: Value = serde_json::from_str(&answer).unwrap_or_default();
        let targets = answer["data"]["activeTargets"]
            .as_array()
            .cloned()
            .unwrap_or_default();
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let found: BTreeSet<_> = targets
            .iter()
            .map(|target| {
                (
                    text(&target["scrapePool"]),
                    text(&target["labels"]["instance"]),
                )
            })
            .collect();
        if found == *wanted {
            Ok(())
        } else {
            Err(format!("{found:?}"))
        }
    });
}

/// Starts Prometheus with this configuration, and returns its address.
fn start(programs: &Path, last: u8, configuration: &str) -> (String, Reaped, Folder) {
    let folder = Folder::new(&format!("prometheus-{last}"));
    let address = format!("{}:9090", own_host(last));
    folder.write("prometheus.yml", configuration);
    let mut prometheus = Command::new(programs.join("bin/prometheus"));
    prometheus.args([
        "--log.level=error",
        &format!("--web.listen-address={address}"),
    ]);
    (
        address,
        Reaped(prometheus.current_dir(folder.path()).spawn().unwrap()),
        folder,
    )
}

#[test]
#[ignore = "`cargo xtask clients --all` runs it"]
fn prometheus_works_with_the_configurations_of_the_manual() {
    let Some(programs) = installed("prometheus") else {
        return;
    };
    let folder = Folder::new("prometheus-cluster");
    let acl = Enforcing::from_init(181, &folder);
    let agent = &acl.agent;
    let token = acl.token(&block(PAGE, "hcl", "agent_prefix"), "");
    let site = Site::start(182, "one");
    agent.register_web("web-1", &site);
    let by_consul =
        block(PAGE, "yaml", "consul_sd_configs").replace("127.0.0.1:8500", &agent.http());
    let reference = include_str!("../../../../docs/reference/consul-api.md");
    let by_http =
        block(reference, "yaml", "http_sd_configs").replace("localhost:8500", &agent.http());
    let discovering = [
        start(&programs, 183, &by_consul.replace("TOKEN", &token)),
        start(&programs, 184, &by_http.replace("TOKEN", &token)),
    ];

    let hosts = [185, 186, 187];
    let _agents =
        hosts.map(|last| Agent::start(last, &[&format!("-metrics-addr={}:9373", own_host(last))]));
    let rules = concat!(env!("CARGO_MANIFEST_DIR"), "/packaging");
    let monitoring = include_str!("../../../../docs/operations/monitoring.md");
    let mut configuration =
        block(monitoring, "yaml", "rule_files").replace("/usr/share/thane", rules);
    for (number, last) in (1..).zip(hosts) {
        configuration = configuration.replace(
            &format!("\"10.0.0.{number}:"),
            &format!("\"{}:", own_host(last)),
        );
    }
    let (address, _prometheus, _folder) = start(&programs, 188, &configuration);

    for (address, ..) in &discovering {
        wait_for_targets(address, &[("services".to_owned(), site.address())].into());
    }
    wait_for_targets(
        &address,
        &hosts
            .map(|last| ("thane".to_owned(), format!("{}:9373", own_host(last))))
            .into(),
    );
    assert!(
        get(&address, "", "/api/v1/rules")
            .unwrap()
            .1
            .contains("ThaneNoQuorum")
    );
}

#[test]
fn prometheus_finds_only_the_targets_that_its_token_may_read() {
    let Some(programs) = installed("prometheus") else {
        return;
    };
    let folder = Folder::new("prometheus-acl");
    let acl = Enforcing::start(211, &folder);
    let site = Site::start(212, "one");
    acl.agent.register_web("web-1", &site);
    // Without this rule, Prometheus would also find the agent's API.
    let denial = r#"service "consul" { policy = "deny" }"#;
    let token = acl.token(&(block(PAGE, "hcl", "agent_prefix") + denial), "");
    let jobs = format!(
        "scrape_configs:\n  - job_name: services\n    consul_sd_configs: [{{server: '{}', token: \
         '{token}', refresh_interval: 1s}}]\n",
        acl.agent.http()
    );
    let (address, _prometheus, _folder) = start(&programs, 213, &jobs);
    wait_for_targets(&address, &[("services".to_owned(), site.address())].into());
    assert_eq!(acl.refusals(), [""; 0]);
    assert_eq!(
        ["kv/vault/core", "thane/keyring"].map(|path| acl.status(&token, path)),
        [403; 2]
    );
}

#[test]
fn every_query_of_the_dashboard_returns_data() {
    let Some(programs) = installed("prometheus") else {
        return;
    };
    let folder = Folder::new("dashboard");
    let agents = [(136, "a"), (137, "b")].map(|(last, name)| {
        let flags = [
            "-voters=a,b",
            "-http-kv=order",
            "-metrics-service-names",
            &format!("-node={name}"),
            &format!("-data-dir={}/{name}", folder.path().display()),
            &format!("-retry-join={}", own_host(136)),
        ];
        Agent::start(last, &flags)
    });
    let job = json!({
        "job_name": "thane",
        "scrape_interval": "1s",
        "static_configs": [{ "targets": agents.each_ref().map(Agent::http) }],
    });
    let configuration = json!({ "scrape_configs": [job] }).to_string();
    let (address, _prometheus, _folder) = start(&programs, 138, &configuration);
    agents[0].run("services register -name=down -check-ttl=1h");
    agents[0].run("kv -consistent put color blue");
    wait_for_address(&agents[0].dns(), "a.node.consul", &agents[0].host);

    let dashboard = include_str!("../../packaging/grafana/thane.dashboard.json")
        .replace("$job", "thane")
        .replace("$cluster", ".*")
        .replace("$__rate_interval", "1m");
    let dashboard: Value = serde_json::from_str(&dashboard).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    for target in panels
        .iter()
        .flat_map(|panel| panel["targets"].as_array().unwrap())
    {
        let query = target["expr"].as_str().unwrap();
        let path = format!("/api/v1/query?query={}", query.replace(' ', "+"));
        wait_for(query, || {
            let (_, body) = get(&address, "", &path).unwrap_or_default();
            let response: Value = serde_json::from_str(&body).unwrap_or_default();
            let mut series = response["data"]["result"].as_array().into_iter().flatten();
            series
                .any(|series| series["value"][1] != "NaN")
                .then_some(())
                .ok_or(body)
        });
    }
}
