//! Load balancers discover their backends, configured as `docs/how-to/load-balancers.md` describes.

use std::process::{Command, Stdio};

use crate::acl::Enforcing;
use crate::fixtures::{Agent, Folder, PAGE, Site, block, get, wait_for_answers};
use crate::installed;
use crate::support::manual::own_host;
use crate::support::{Reaped, thane};

#[test]
fn traefik_routes_to_healthy_instances() {
    let Some(folder) = installed("traefik") else {
        return;
    };
    let files = Folder::new("traefik");
    let acl = Enforcing::from_init(11, &files);
    let agent = &acl.agent;
    let token = acl.token(r#"service "hidden" { policy = "deny" }"#, "discovery");
    let hidden = Site::start(15, "hidden");
    let register = format!(
        "services register -name=hidden -address={} -port={}",
        hidden.host, hidden.port
    );
    assert_eq!(
        thane(&register.split(' ').collect::<Vec<_>>(), &agent.env()).exit_code,
        Some(0)
    );
    let one = Site::start(12, "one");
    let two = Site::start(13, "two");
    agent.register_web("web-1", &one);
    let line = block(PAGE, "sh", "traefik ")
        .replace("127.0.0.1:8500", &agent.http())
        .replace("TOKEN", &token);
    let balancer = format!("{}:8000", own_host(14));
    let mut traefik = Command::new(folder.join("bin/traefik"));
    traefik
        .args(line.split_whitespace().skip(1))
        .arg(format!("--entrypoints.web.address={balancer}"));

    // Changes are let through once in 2 s otherwise.
    traefik.args([
        "--providers.providersthrottleduration=100ms",
        "--log.level=ERROR",
    ]);
    traefik.args([
        "--global.checknewversion=false",
        "--global.sendanonymoususage=false",
    ]);
    let _traefik = Reaped(traefik.stdout(Stdio::null()).spawn().unwrap());
    wait_for_answers(&balancer, &[(200, "one")]);
    agent.register_web("web-2", &two);
    wait_for_answers(&balancer, &[(200, "one"), (200, "two")]);
    drop(one);
    wait_for_answers(&balancer, &[(200, "two")]);
    drop(two);
    wait_for_answers(&balancer, &[(404, "")]);
    assert_eq!(get(&balancer, "hidden", "/").unwrap().0, 404);
    assert_eq!(acl.refusals(), [""; 0]);
}

#[test]
fn haproxy_keeps_serving_when_an_instance_dies() {
    let Some(programs) = installed("haproxy") else {
        return;
    };
    let files = Folder::new("haproxy-cluster");
    let acl = Enforcing::from_init(21, &files);
    let agent = &acl.agent;
    let one = Site::start(22, "one");
    let two = Site::start(23, "two");
    agent.register_web("web-1", &one);
    agent.register_web("web-2", &two);
    let folder = Folder::new("haproxy");
    let balancer = format!("{}:8000", own_host(24));
    let settings =
        block(PAGE, "haproxy", "resolvers thane").replace("127.0.0.1:8600", &agent.dns());
    let around =
        "defaults\n  mode http\n  timeout connect 1s\n  timeout client 5s\n  timeout server 5s\n";
    let text =
        format!("{around}{settings}frontend all\n  bind {balancer}\n  default_backend web\n");
    let file = folder.write("haproxy.cfg", &text);
    let mut haproxy = Command::new(programs.join("bin/haproxy"));
    let _haproxy = Reaped(
        haproxy
            .args(["-db", "-f", &file])
            .stdout(Stdio::null())
            .spawn()
            .unwrap(),
    );
    wait_for_answers(&balancer, &[(200, "one"), (200, "two")]);
    drop(one);
    for request in 0..20 {
        let answer = get(&balancer, "", "/");
        assert_eq!(
            answer,
            Some((200, "two".to_owned())),
            "request {request} after the other backend died"
        );
    }
    let three = Site::start(25, "three");
    agent.register_web("web-1", &three);
    wait_for_answers(&balancer, &[(200, "two"), (200, "three")]);
}

#[test]
#[ignore = "`cargo xtask clients --all` runs it"]
fn caddy_finds_its_servers_through_coredns() {
    let (Some(caddy), Some(coredns)) = (installed("caddy"), installed("coredns")) else {
        return;
    };
    let agent = Agent::start(81, &["-node=a"]);
    let one = Site::start(82, "one");
    // An A record has no port, so all instances must use the same port.
    let two = Site::start_at(83, one.port, "two");
    agent.register_web("web-1", &one);
    agent.register_web("web-2", &two);
    let folder = Folder::new("caddy");
    let dns_host = own_host(84);
    let host = own_host(85);
    let zone = format!(
        "consul:5300 {{\n  bind {dns_host}\n  forward . {}\n}}\n",
        agent.dns()
    );
    let mut forwarder = Command::new(coredns.join("bin/coredns"));
    forwarder
        .args(["-quiet", "-conf", &folder.write("Corefile", &zone)])
        .stdout(Stdio::null());
    let _forwarder = Reaped(forwarder.spawn().unwrap());
    let settings = format!(
        "{{\n  admin off\n  auto_https off\n  persist_config off\n}}\nhttp://:8000 {{\n  bind \
         {host}\n  reverse_proxy {{\n    dynamic a web.service.consul {} {{\n      refresh \
         1s\n      resolvers {dns_host}:5300\n      versions ipv4\n    }}\n  }}\n}}\n",
        one.port
    );
    let file = folder.write("Caddyfile", &settings);
    let mut balancer = Command::new(caddy.join("bin/caddy"));
    balancer
        .args(["run", "--adapter", "caddyfile", "--config", &file])
        .env("HOME", folder.path());
    let _balancer = Reaped(
        balancer
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap(),
    );
    let balancer = format!("{host}:8000");
    wait_for_answers(&balancer, &[(200, "one"), (200, "two")]);
    drop(one);
    wait_for_answers(&balancer, &[(200, "two")]);
}

#[test]
#[ignore = "`cargo xtask clients --all` runs it"]
fn envoy_reaches_only_healthy_instances() {
    let Some(package) = installed("envoy") else {
        return;
    };
    let files = Folder::new("envoy-cluster");
    let acl = Enforcing::from_init(151, &files);
    let agent = &acl.agent;
    let one = Site::start(152, "one");
    let two = Site::start(153, "two");
    // These accept requests, but their checks have never passed. They are the majority, and one
    // shares its address with `web-1`.
    let failing = [154, 155, 156].map(|last| Site::start(last, "failing"));
    for (number, site) in failing.iter().chain([&one]).enumerate() {
        let instance = format!(
            "-id=failing-{number} -address={} -port={}",
            site.host, site.port
        );
        let command = format!("services register -name=web -check-ttl=1h {instance}");
        assert_eq!(
            thane(&command.split(' ').collect::<Vec<_>>(), &agent.env()).exit_code,
            Some(0)
        );
    }
    agent.register_web("web-1", &one);
    let folder = Folder::new("envoy");
    let host = own_host(157);
    folder.write(
        "envoy.yaml",
        &block(PAGE, "yaml", "static_resources")
            .replace("127.0.0.1", &agent.host)
            .replace("0.0.0.0", &host)
            .replace("TOKEN", &acl.token_as_printed(PAGE)),
    );
    let mut envoy = Command::new(package.join("envoy/_bin/envoy"));
    envoy
        .args(block(PAGE, "sh", "envoy -c").split_whitespace().skip(1))
        .current_dir(folder.path());
    let _envoy = Reaped(
        envoy
            .args(["--disable-hot-restart", "--log-level", "error"])
            .spawn()
            .unwrap(),
    );
    let balancer = format!("{host}:8000");
    wait_for_answers(&balancer, &[(200, "one")]);
    agent.register_web("web-2", &two);
    wait_for_answers(&balancer, &[(200, "one"), (200, "two")]);
    drop(one);
    wait_for_answers(&balancer, &[(200, "two")]);
    drop(two);
    wait_for_answers(&balancer, &[(503, "no healthy upstream")]);
}
