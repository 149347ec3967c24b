//! A Consul cluster follows the migration guide command by command, while requests go through
//! Traefik.
//!
//! Each host is a loopback address and a directory. A shell function stands in for `systemctl`.

use std::collections::BTreeSet;
use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use super::{Api, MANAGEMENT, consul_settings, merged};
use crate::fixtures::{Folder, Site, get, wait_for_address, wait_for_answers};
use crate::installed;
use crate::support::manual::{blocks, own_host};
use crate::support::{Reaped, wait_for};

const GUIDE: &str = include_str!("../../../../../docs/operations/migrate-from-consul.md");

/// Like the real one, it stops an agent with SIGTERM, and waits until the agent has exited.
const SYSTEMCTL: &str = r"
chown() { :; }
systemctl() {
  unit=${@: -1}
  if [ -e $unit.pid ]; then
    kill $(cat $unit.pid)
    while grep -qs '^State:.[^Z]' /proc/$(cat $unit.pid)/status; do sleep 0.05; done
    rm $unit.pid
  fi
  if [ $1 = restart ]; then
    $unit agent -config-dir=$PWD/etc/$unit.d >> $unit.log 2>&1 &
    echo $! > $unit.pid
  fi
}
";

struct Host {
    ip: String,
    root: PathBuf,
    path: String,
}

impl Host {
    fn new(name: &str, last: u8, folder: &Folder, consul: &Path, settings: &Value) -> Self {
        let ip = own_host(last);
        let root = folder.path().join(name);
        let thane = Path::new(env!("CARGO_BIN_EXE_thane")).parent().unwrap();
        let path = format!(
            "{}:{}/bin:{}",
            thane.display(),
            consul.display(),
            std::env::var("PATH").unwrap()
        );
        fs::create_dir_all(root.join("etc/consul.d")).unwrap();
        let own = json!({
            "node_name": name,
            "data_dir": root.join("consul"),
            "encrypt": "5K9OtfP7efFrNKe5WCQvXvnaXJ5cWP0SvXiwe0kkjM4=",
            "primary_datacenter": "dc1",
            "retry_interval": "1s",
        });
        let host = Self { ip, root, path };
        host.configure(
            "consul.json",
            &merged(merged(consul_settings(&host.ip), &own), settings).to_string(),
        );
        host
    }

    fn configure(&self, file: &str, text: &str) {
        fs::write(self.root.join("etc/consul.d").join(file), text).unwrap();
    }

    fn api(&self, port: u16) -> Api {
        Api::new(format!("{}:{port}", self.ip), MANAGEMENT)
    }

    /// Runs commands that must all succeed, and returns their output.
    fn run(&self, script: &str) -> String {
        let root = self.root.display();
        let script = script
            .replace("127.0.0.1", &self.ip)
            .replace("/etc/", &format!("{root}/etc/"));
        let script = script.replace("/var/lib/", &format!("{root}/var/lib/"));
        let mut shell = Command::new("bash");
        shell
            .args(["-euc", &format!("{SYSTEMCTL}{script}")])
            .current_dir(&self.root)
            .stdin(Stdio::null());
        let output = shell
            .env("PATH", &self.path)
            .env("SERF_RPC_ADDR", format!("{}:7373", self.ip))
            .output()
            .unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.success(), "{script}\n{text}");
        text
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        for unit in ["consul", "thane"] {
            if let Ok(pid) = fs::read_to_string(self.root.join(format!("{unit}.pid"))) {
                _ = Command::new("kill").args(["-KILL", pid.trim()]).status();
            }
            if thread::panicking() {
                let log =
                    fs::read_to_string(self.root.join(format!("{unit}.log"))).unwrap_or_default();
                eprintln!("--- {unit} on {}\n{log}", self.ip);
            }
        }
    }
}

/// Waits until both instances of `web` pass their checks.
fn wait_for_web(api: &Api) {
    wait_for("two healthy instances", || {
        let (status, body) = api.send("GET", "health/service/web?passing", b"");
        let found =
            serde_json::from_slice::<Vec<Value>>(&body).map_or(0, |instances| instances.len());
        if found == 2 {
            Ok(())
        } else {
            Err(format!(
                "{}: {status} {}",
                api.address,
                String::from_utf8_lossy(&body)
            ))
        }
    });
}

/// The secrets of the cluster's clients.
struct Tokens {
    traefik: String,
    app: String,
    web: String,
}

fn fill(consul: &Api) -> Tokens {
    consul.create_policy(
        "discovery",
        r#"service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }"#,
    );
    consul.create_policy("app", r#"key_prefix "app/" { policy = "write" }"#);
    consul.put(
        "acl/role",
        &json!({ "Name": "developers", "Policies": [{ "Name": "app" }] }),
    );
    for number in 0..200 {
        consul.ok(
            "PUT",
            &format!("kv/app/{number}?flags={number}"),
            [number, 0xff],
        );
    }
    consul.ok("PUT", "kv/billing/key", "secret");
    consul.register_database(5432);
    consul.ok(
        "POST",
        "query",
        json!({ "Name": "nearest-web", "Service": { "Service": "web", "OnlyPassing": true } })
            .to_string(),
    );
    Tokens {
        traefik: consul
            .create_token(
                &json!({ "Description": "Traefik", "Policies": [{ "Name": "discovery" }] }),
            )
            .0,
        app: consul
            .create_token(&json!({ "Roles": [{ "Name": "developers" }], "ExpirationTTL": "1h" }))
            .0,
        web: consul
            .create_token(&json!({ "ServiceIdentities": [{ "ServiceName": "web" }] }))
            .0,
    }
}

fn start_traefik(programs: &Path, balancer: &str, host: &Host, token: &str) -> Reaped {
    let mut traefik = Command::new(programs.join("bin/traefik"));
    traefik.arg(format!("--entrypoints.web.address={balancer}"));
    traefik.arg(format!(
        "--providers.consulcatalog.endpoint.address={}:8500",
        host.ip
    ));
    traefik.arg(format!("--providers.consulcatalog.endpoint.token={token}"));
    traefik.args([
        "--providers.consulcatalog.watch=true",
        "--providers.consulcatalog.exposedbydefault=false",
    ]);
    traefik.args([
        "--providers.consulcatalog.refreshinterval=1s",
        "--providers.providersthrottleduration=100ms",
    ]);
    traefik.args([
        "--global.checknewversion=false",
        "--global.sendanonymoususage=false",
    ]);
    Reaped(traefik.stdout(Stdio::null()).spawn().unwrap())
}

/// Sends requests for as long as `work` runs, and returns the distinct responses.
fn under_load(balancer: &str, work: impl FnOnce()) -> BTreeSet<Option<(u16, String)>> {
    /// Ends the load even if `work` panics.
    struct Stop<'a>(&'a AtomicBool);

    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    let is_over = AtomicBool::new(false);
    let mut responses = BTreeSet::new();
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                responses.insert(get(balancer, "web", "/"));
                thread::sleep(Duration::from_millis(10));
            }
        });
        let _stop = Stop(&is_over);
        work();
    });
    responses
}

#[test]
fn no_request_fails_while_a_cluster_follows_the_guide() {
    let (Some(consul), Some(traefik)) = (installed("consul"), installed("traefik")) else {
        return;
    };
    let folder = Folder::new("guide");
    let acl = |tokens| json!({ "enabled": true, "default_policy": "deny", "tokens": tokens });
    let settings = json!({ "server": true, "bootstrap_expect": 1, "acl": acl(json!({ "master": MANAGEMENT, "agent": MANAGEMENT })) });
    let server = Host::new("server", 230, &folder, &consul, &settings);
    server.run("systemctl restart consul");
    server.api(8500).wait_for_acls();
    let tokens = fill(&server.api(8500));

    let sites = [Site::start(233, "one"), Site::start(234, "two")];
    let settings = json!({ "retry_join": [server.ip], "acl": acl(json!({ "agent": MANAGEMENT })) });
    let clients =
        [("client-1", 231, &sites[0]), ("client-2", 232, &sites[1])].map(|(name, last, site)| {
            let host = Host::new(name, last, &folder, &consul, &settings);
            let check = format!(
                "check {{\n http = \"http://{}/\"\n interval = \"1s\"\n}}",
                site.address()
            );
            let fields = format!(
                "address = \"{}\"\n port = {}\n token = \"{}\"",
                site.host, site.port, tokens.web
            );
            host.configure(
                "web.hcl",
                &format!(
                    "service {{\n name = \"web\"\n tags = [\"traefik.enable=true\"]\n {fields}\n \
                 {check}\n}}\n"
                ),
            );
            host.run("systemctl restart consul");
            host
        });
    wait_for_web(&clients[1].api(8500));
    // Traefik reads from Consul while the first client moves, and from Thane while its own host and
    // the server move.
    let balancer = format!("{}:8000", own_host(235));
    let _traefik = start_traefik(&traefik, &balancer, &clients[1], &tokens.traefik);
    wait_for_answers(&balancer, &[(200, "one"), (200, "two")]);

    let hosts = [&clients[0], &clients[1], &server];
    let mut expected = (Vec::new(), Vec::new());
    let responses = under_load(&balancer, || expected = follow_guide(hosts, &tokens));
    assert_eq!(
        responses,
        ["one", "two"]
            .map(|name| Some((200, name.to_owned())))
            .into()
    );

    for host in hosts {
        assert!(
            TcpStream::connect((host.ip.as_str(), 18500)).is_err(),
            "Consul is still running"
        );
        let api = host.api(8500);
        assert_eq!(api.status("GET", "thane/info"), 200);
        assert_eq!((api.keys(), api.database()), expected);
        check_tokens(&api, &tokens);
        wait_for_address(
            &format!("{}:8600", host.ip),
            "nearest-web.query.consul",
            &sites[0].host,
        );
    }
    // Traefik still follows the catalog, with its old token.
    let [one, _two] = sites;
    drop(one);
    wait_for_answers(&balancer, &[(200, "two")]);
}

/// Returns the keys and the external service that Thane must then have. The server is the last
/// host.
fn follow_guide(hosts: [&Host; 3], tokens: &Tokens) -> (Vec<[Value; 3]>, Vec<Value>) {
    let [keygen, start, copy, hand_over, last_copy, stop] = blocks(GUIDE, "sh").try_into().unwrap();
    let server = hosts[2];
    fs::write(server.root.join("consul.token"), format!("{MANAGEMENT}\n")).unwrap();
    let variables = server.run(&format!(
        "{keygen}echo PUBLIC_KEY=$PUBLIC_KEY SERVERS=server"
    ));
    let variables = variables
        .lines()
        .find(|line| line.starts_with("PUBLIC_KEY="))
        .unwrap();
    for host in hosts.iter().rev() {
        host.run(&format!("{variables}\n{start}"));
    }
    server.api(28500).wait_for_leader();
    wait_for_web(&server.api(28500));
    let report = server.run(&copy);
    assert!(
        report.contains("Verified") && !report.contains("must still be registered"),
        "{report}"
    );

    for (host, consul_port) in hosts.into_iter().zip([8500, 8500, 18500]) {
        // The applications on a host write to Consul until that host moves, and to Thane
        // afterwards.
        let app = host.api(8500).with_token(&tokens.app);
        app.ok("PUT", &format!("kv/app/before/{}", host.ip), "consul");
        host.run(&hand_over);
        host.api(8500).wait_for_leader();
        app.ok("PUT", &format!("kv/app/after/{}", host.ip), "thane");
        for api in [host.api(18500), server.api(consul_port), host.api(8500)] {
            wait_for_web(&api);
        }
    }
    let consul = server.api(18500);
    consul.ok("DELETE", "kv/app/0", "");
    let mut keys = consul.keys();
    keys.extend(hosts.map(|host| {
        [
            json!(format!("app/after/{}", host.ip)),
            json!(0),
            json!("dGhhbmU="),
        ]
    }));
    keys.sort_by_key(|[key, ..]| key.as_str().unwrap().to_owned());
    let database = consul.database();
    let report = server.run(&last_copy);
    assert!(
        report.contains("Verified the copy, but Thane differs from Consul in 3 items"),
        "{report}"
    );
    for host in hosts {
        host.run(&stop);
    }
    (keys, database)
}

fn check_tokens(api: &Api, tokens: &Tokens) {
    let [traefik, app, web, anonymous] =
        [&tokens.traefik, &tokens.app, &tokens.web, ""].map(|token| api.with_token(token));
    wait_for_web(&traefik);
    assert_eq!(
        [&app, &traefik, &web, &anonymous].map(|client| client.status("GET", "kv/app/1")),
        [200, 403, 403, 403]
    );
    assert_eq!(app.status("GET", "kv/billing/key"), 403);
    let register = |client: &Api, name: &str| {
        client
            .send(
                "PUT",
                "agent/service/register",
                json!({ "ID": "new", "Name": name }).to_string().as_bytes(),
            )
            .0
    };
    assert_eq!(
        [
            register(&web, "db"),
            register(&traefik, "web"),
            register(&web, "web")
        ],
        [403, 403, 200]
    );
    web.ok("PUT", "agent/service/deregister/new", "");
}
