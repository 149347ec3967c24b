//! Runs the manual's shell examples as written. Each page gets its own shell and address, and uses
//! the built binary.

#![cfg(unix)]

use std::fmt::Write as _;
use std::fs::{self, File};

use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use tempfile::{TempDir, tempdir};

use crate::support::manual::{blocks, own_host, with_transcripts};
use crate::support::{thane, wait_for};

/// Text that marks an example as impossible to run here. Any block that contains it is skipped.
const ELSEWHERE: [&str; 6] = [
    "cargo ",
    "systemctl ",
    "ssh ",
    "dig @",
    "thane demo",
    "-node=\"$NAME\"",
];

/// The shell setup for the examples.
///
/// A reader would stop a foreground agent with Ctrl-C, so here such an agent must start and then
/// leave.
const SHELL: &str = r#"
set -e
agents=0
export THANE_HTTP_ADDR=$HOST:8500
thane() {
    case $1 in
        # The addresses of -dev are not in the example, so they have not been rewritten.
        agent) shift; [ "$1" != -dev ] || set -- "$@" -bind="$HOST" -http-addr="$HOST:8500" -dns-addr="$HOST:8600"
            exec thane agent -profile=local -rpc-addr="$THANE_RPC_ADDR" "$@" ;;
        # Findings do not mean that the example failed.
        doctor) command thane "$@" || [ $? = 1 ] ;;
        *) command thane "$@" ;;
    esac
}
foreground() {
    shift
    command thane agent -profile=local -node=alone -bind="$HOST:7950" -rpc-addr="$HOST:7951" "$@" &
    until command thane info -rpc-addr="$HOST:7951" > /dev/null; do kill -0 $!; command sleep 0.1; done
    command thane leave -rpc-addr="$HOST:7951"
    wait $!
}
members() {
    tries=0
    until [ "$(command thane members -rpc-addr="$1" -status=alive | grep -cw alive)" -ge "$2" ]; do
        tries=$((tries + 1)); [ $tries -lt 600 ]; command sleep 0.1
    done
}
# An HTTP error fails the example. Streams never end, so only their beginning is read.
curl() {
    case " $* " in
        *event-stream*) command curl --noproxy '*' -fsS --max-time 3 "$@" || [ $? = 28 ] ;;
        *) command curl --noproxy '*' -fsS "$@" ;;
    esac
}
"#;

/// A shell with its agents and its directory, all of which are cleaned up on drop.
struct Session {
    host: String,
    folder: TempDir,
    shell: Option<Child>,
}

impl Session {
    fn new(number: u8) -> Self {
        let host = own_host(number);
        let folder = tempdir().unwrap();
        fs::create_dir_all(folder.path().join("bin")).unwrap();
        fs::create_dir_all(folder.path().join("etc/thane.d")).unwrap();
        symlink(env!("CARGO_BIN_EXE_thane"), folder.path().join("bin/thane")).unwrap();
        Self {
            host,
            folder,
            shell: None,
        }
    }

    /// Rewrites text from the manual to use this session's addresses and directories.
    fn here(&self, text: &str) -> String {
        let folder = self.folder.path().display();
        text.replace("127.0.0.1", &self.host)
            .replace("seed.example.com", &format!("{}:8001", self.host))
            .replace("/var/lib/", &format!("{folder}/var/lib/"))
            .replace("/etc/thane.d", &format!("{folder}/etc/thane.d"))
    }

    fn path(&self) -> String {
        format!(
            "{}/bin:{}",
            self.folder.path().display(),
            std::env::var("PATH").unwrap()
        )
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command
            .current_dir(&self.folder)
            .env("PATH", self.path())
            .env("HOME", self.folder.path());
        command
            .env("HOST", &self.host)
            .env("THANE_RPC_ADDR", format!("{}:7373", self.host));
        command
            .env_remove("SERF_RPC_ADDR")
            .env_remove("SERF_RPC_AUTH")
            .env_remove("THANE_TOKEN")
            .stdin(Stdio::null());
        command
    }

    /// Starts a shell that runs this script.
    fn start(&mut self, script: &str) {
        fs::write(self.folder.path().join("script"), script).unwrap();
        let log = File::create(self.folder.path().join("log")).unwrap();
        let mut shell = self.command("sh");
        // Background agents belong to the shell's process group, and are killed with it.
        shell
            .arg("script")
            .process_group(0)
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        self.shell = Some(shell.spawn().unwrap());
    }

    fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.folder.path().join("log")).unwrap()).into_owned()
    }

    /// Runs a script, and checks that it exits successfully.
    fn run(&mut self, script: &str) {
        self.start(script);
        self.finish(script);
    }

    /// Waits until the script that was started has succeeded.
    fn finish(&mut self, script: &str) {
        let status = wait_for("the end of the examples", || {
            self.shell
                .as_mut()
                .unwrap()
                .try_wait()
                .unwrap()
                .ok_or_else(|| "the examples are still running".to_owned())
        });
        assert!(status.success(), "{script}\n\n{}", self.log());
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if let Some(shell) = &mut self.shell {
            let group = rustix::process::Pid::from_child(shell);
            _ = rustix::process::kill_process_group(group, rustix::process::Signal::KILL);
            _ = shell.wait();
        }
    }
}

/// Automates the steps that need a person at a terminal: stopping foreground commands, and waiting
/// long enough.
fn as_script(blocks: &[String]) -> String {
    let mut script = SHELL.to_owned();
    let mut agents = Vec::new();
    for block in blocks {
        for line in block.replace("\\\n", " ").lines() {
            let command = line.split(" # ").next().unwrap().trim();
            let is_agent = command.starts_with("thane agent");
            if is_agent && command.ends_with('&') {
                let given = command
                    .split_whitespace()
                    .find_map(|word| word.strip_prefix("-rpc-addr="));
                agents.push(given.unwrap_or("$THANE_RPC_ADDR").to_owned());
            }
            match command.strip_prefix("sleep ") {
                Some(rest) => {
                    let then = rest.split_once(';').map_or("", |(_, then)| then);
                    writeln!(script, "members {} {}\n{then}", agents[0], agents.len()).unwrap();
                }
                None if is_agent && !command.ends_with('&') => {
                    writeln!(script, "{}", command.replacen("thane", "foreground", 1)).unwrap();
                }
                None => writeln!(script, "{line}").unwrap(),
            }
        }
    }
    script
}

fn page(name: &str) -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    fs::read_to_string(root.join(name)).unwrap()
}

fn page_with_transcripts(name: &str) -> String {
    with_transcripts(page(name).lines())
}

/// The text from a heading to the next heading of any level.
fn section<'a>(page: &'a str, heading: &str) -> &'a str {
    let (_, rest) = page.split_once(&format!("# {heading}\n")).unwrap();
    rest.split("\n##").next().unwrap()
}

/// The shell blocks of these sections of the security guide.
fn security_steps(headings: &[&str]) -> Vec<String> {
    let page = page("docs/operations/security.md");
    let sections = headings.iter().map(|heading| section(&page, heading));
    sections.flat_map(|text| blocks(text, "sh")).collect()
}

/// Runs examples on the application tutorial's local agent, and returns their output.
fn on_a_secured_cluster(session: &mut Session, examples: &[String]) -> String {
    let start = blocks(&page("docs/tutorials/application.md"), "sh").remove(0);
    let start = session.here(&start).replace("local", "prod").replace(
        "> a.log",
        "-http-addr=$HOST:8500 -dns-addr=$HOST:8600 > a.log",
    );
    session.run(&format!("{SHELL}{start}{}", examples.concat()));
    session.log()
}

/// The shell examples of a page that can be run here.
fn examples(session: &Session, page: &str) -> Vec<String> {
    let all = blocks(page, "sh").into_iter();
    let here = all.filter(|block| !ELSEWHERE.iter().any(|mark| block.contains(mark)));
    here.map(|block| session.here(&block)).collect()
}

/// The shell and Python examples of a page that registers the service `web` and then breaks it.
fn walkthrough(session: &Session, name: &str) -> String {
    let client = concat!(env!("CARGO_MANIFEST_DIR"), "/../../clients/python/src");
    let mut page = page_with_transcripts(name);
    for code in blocks(&page, "python") {
        let command = format!("```sh\nPYTHONPATH='{client}' python3 -B <<'EOF'\n{code}EOF\n");
        page = page.replace(&format!("```python\n{code}"), &command);
    }
    let mut script = as_script(&examples(session, &page));
    // Wait for each result, however busy the machine is.
    for (command, result) in [
        ("thane services show web", "passing"),
        ("thane explain web", "failed a check (still critical)"),
        ("thane history", "b failed (still down)"),
    ] {
        let wait = format!("until {command} | grep '{result}'; do command sleep 0.1; done");
        script = script.replace(command, &format!("{wait}; {command}"));
    }
    script
}

#[test]
fn the_readme_explains_a_failed_service() {
    let mut session = Session::new(1);
    let script = walkthrough(&session, "README.md");
    // The tutorials that follow need the default ports, so the agent must be gone.
    session.run(&(script.replace("> a.log &", "> a.log & a=$!") + "wait $a\n"));
    let log = session.log();
    for shown in ["0 of 1 instance passing", " 9000\nI hold the lock\n"] {
        assert!(log.contains(shown), "{shown} is missing from {log}");
    }
}

#[test]
fn the_guide_works_as_printed() {
    let mut session = Session::new(2);
    let pages = [
        page_with_transcripts("docs/how-to/events-and-handlers.md"),
        page("docs/operations/install.md"),
    ];
    let mut examples = examples(&session, &pages.concat());
    assert_eq!(examples.len(), 4, "{examples:?}");
    let agent = "thane agent -bind=$HOST -tag role=web -event-handler query:uptime=uptime";
    examples.insert(0, format!("{agent} &\nsleep 1"));
    session.run(&as_script(&examples));
}

#[test]
fn services_are_found_as_printed() {
    let mut session = Session::new(8);
    let script = walkthrough(&session, "docs/tutorials/getting-started.md");
    session.run(&script);
    let log = session.log();
    for shown in [
        r#""ServiceName":"web""#,
        "b 8080\n",
        "Service web: 0 of 1 instance passing.",
        "b failed (still down), affecting web",
    ] {
        assert!(log.contains(shown), "{shown} is missing from {log}");
    }
}

#[test]
fn cells_are_set_up_as_printed() {
    let mut session = Session::new(24);
    let examples = examples(&session, &page_with_transcripts("docs/how-to/cells.md"));
    // Only a cell that no longer responds can be removed.
    let script = as_script(&examples)
        .replace("> b.log &", "> b.log & b=$!")
        .replace(
            "thane cells remove us",
            "kill -9 $b; wait $b || true; thane cells remove us",
        );
    session.run(&script);
    assert!(
        session
            .log()
            .contains(&format!("\nus  b  {}:7947  alive", session.host)),
        "{}",
        session.log()
    );
}

/// The agent as a systemd service, and a client without a token.
const SERVICE: &str = r#"
start() {
    thane agent -node=a -bind="$HOST" -http-addr="$HOST:8500" -data-dir=data -config-dir=etc/thane.d &
    agent=$!
    until curl "$HOST:8500/v1/status/leader"; do kill -0 $agent; command sleep 0.1; done
}
systemctl() {
    case $1 in
        restart) kill $agent; wait $agent || true; start ;;
        reload) curl -X PUT -H "X-Consul-Token: $THANE_TOKEN" "$HOST:8500/v1/agent/reload" ;;
    esac
}
anonymous() { command curl --noproxy '*' -s -o /dev/null -w 'anonymous %{http_code}\n' "$HOST:8500/v1/kv/web/color"; }
# The agent writes its audit log in the background.
grep() { until command grep "$@"; do command sleep 0.1; done; }
mkdir -p var/lib/thane
start
thane kv put web/color blue
"#;

#[test]
fn acls_are_turned_on_as_printed_and_refuse_anonymous_clients_only_at_the_end() {
    let mut session = Session::new(35);
    let mut steps = security_steps(&["Secure an existing cluster", "Enforce ACLs"]);
    let last = steps.pop().unwrap();
    steps.extend(security_steps(&["Give each client a token"]));
    steps.push(last);
    let steps: Vec<_> = steps
        .iter()
        .map(|step| session.here(step) + "anonymous\n")
        .collect();
    session.run(&format!("{SHELL}{SERVICE}{}", steps.concat()));
    let log = session.log();
    let statuses: Vec<_> = log
        .lines()
        .filter_map(|line| Some(line.rsplit_once("anonymous ")?.1))
        .filter(|rest| rest.len() == 3)
        .collect();
    assert_eq!(
        statuses,
        ["200", "200", "200", "200", "200", "403"],
        "{log}"
    );
    for shown in [
        "Registered service 'web'.",
        r#""action":"key read","resource":"web/color","allowed":true}"#,
    ] {
        assert!(log.contains(shown), "{shown} is missing from {log}");
    }
}

/// Two agents as systemd services. The page's commands act on the first, and the second follows
/// with the same settings.
const TWO_SERVICES: &str = r#"
start() {
    thane agent -node=web-1 -bind="$HOST" -data-dir=data-1 -config-dir=etc/thane.d &
    first=$!
    thane agent -node=web-2 -bind="$HOST:7947" -rpc-addr="$HOST:7374" -data-dir=data-2 -config-dir=etc/thane.d \
        -retry-join="$HOST:7946" -retry-interval=1s &
    second=$!
    members "$THANE_RPC_ADDR" 2
}
systemctl() {
    case $1 in
        restart) kill $first $second; wait $first $second || true; start ;;
        reload)
            kill -HUP $first $second
            until command thane identity list -format=json | grep '"required"'; do command sleep 0.1; done ;;
    esac
}
# The service's user does not exist here.
install() { shift 4; command install "$@"; }
mkdir -p var/lib/thane
start
"#;

#[test]
fn identities_are_required_and_revoked_as_printed() {
    let mut session = Session::new(41);
    let steps = security_steps(&[
        "Secure an existing cluster",
        "Require identities",
        "Revoke a member",
        "Close a join token",
    ]);
    session.run(&format!(
        "{SHELL}{TWO_SERVICES}{}",
        session.here(&steps.concat())
    ));
    let log = session.log();
    assert!(log.contains("These members stay: web-1\n"), "{log}");
}

#[test]
fn tokens_are_created_and_revoked_as_printed() {
    let mut session = Session::new(14);
    let mut steps = security_steps(&["Give each client a token", "Revoke a token"]);
    steps.extend(blocks(&page("docs/how-to/web-ui.md"), "sh"));
    steps.push("THANE_TOKEN=$TOKEN thane services || true\n".to_owned());
    let log = on_a_secured_cluster(&mut session, &steps);
    assert!(
        log.contains("Registered service 'web'.") && log.contains("ACL not found"),
        "{log}"
    );
}

#[test]
fn local_settings_are_valid_next_to_a_file_from_init() {
    let mut session = Session::new(9);
    let tls = concat!(env!("CARGO_MANIFEST_DIR"), "/../thane-http/tests/tls");
    let mut script = "set -e\nthane init -voters=a prod\n".to_owned();
    for name in [
        "how-to/cells",
        "how-to/events-and-handlers",
        "operations/init",
        "operations/security",
    ] {
        let [settings] = blocks(&page(&format!("docs/{name}.md")), "toml")
            .try_into()
            .unwrap();
        let settings = settings
            .replace("/etc/thane.d/cert.pem", &format!("{tls}/certificate.pem"))
            .replace("/etc/thane.d", tls);
        writeln!(script, "cat > zz-local.toml <<'EOF'\n{settings}EOF").unwrap();
        script.push_str("thane validate prod/member.toml zz-local.toml\n");
    }
    session.run(&script);
}

#[test]
fn keys_topics_and_external_services_are_used_as_printed() {
    let mut session = Session::new(10);
    let [store, external, locks, total] = [
        "key-value-store",
        "external-services",
        "locks",
        "total-order",
    ]
    .map(|name| page_with_transcripts(&format!("docs/how-to/{name}.md")));
    let text = [
        &store,
        &external,
        &total,
        section(&locks, "Consistent keys"),
    ]
    .concat();
    // The last example ends with a write that is rejected.
    let text = text
        .replace("localhost", "127.0.0.1")
        .replace("limit 200", "limit 200 || true");
    let examples = examples(&session, &text);
    let log = on_a_secured_cluster(&mut session, &examples);
    for shown in [
        "\nblue\n",
        "\nada gives ben 5\n",
        "\n100\n",
        "the key has changed",
    ] {
        assert!(log.contains(shown), "{shown}: {log}");
    }
}

#[test]
fn http_is_used_as_printed() {
    let mut session = Session::new(7);
    let examples = examples(&session, &page("docs/reference/http-api.md"));
    let log = on_a_secured_cluster(&mut session, &examples);
    for shown in [
        r#""name":"a""#,
        r#""payload":{"text":"v2 is out""#,
        r#""value":"blue""#,
        "\nblue",
        r#"{"complete":true}"#,
        r#""event":"deploy""#,
        r#""Acks":["a"]"#,
    ] {
        assert!(log.contains(shown), "{shown}: {log}");
    }
}

#[test]
fn a_lock_is_held_over_http_as_printed() {
    let mut session = Session::new(25);
    let page = page_with_transcripts("docs/how-to/locks.md");
    let examples = examples(&session, section(&page, "Use locks over HTTP"));
    let log = on_a_secured_cluster(&mut session, &examples);
    assert!(log.contains(r#"{"name":"backup","session":""#), "{log}");
}

#[test]
fn an_agent_starts_with_the_files_of_the_manual() {
    let mut session = Session::new(6);
    let page = page("docs/reference/configuration.md");
    let examples = examples(&session, &page);
    assert_eq!(examples.len(), 1, "{examples:?}");
    let mut script = as_script(&examples);
    for language in ["toml", "json"] {
        let file = &blocks(&page, language)[0];
        fs::write(
            session.folder.path().join(format!("thane.{language}")),
            session.here(file),
        )
        .unwrap();
    }
    script.push_str(&as_script(&[
        examples[0].replace("thane.toml", "thane.json")
    ]));
    session.run(&script);
}

#[test]
fn the_key_of_a_cluster_is_changed_as_printed() {
    let mut session = Session::new(3);
    let [first_ring, rotation] =
        security_steps(&["Clusters without identities", "Rotate the gossip key"])
            .try_into()
            .unwrap();
    let first_ring = session.here(&first_ring);
    let agent = first_ring
        .lines()
        .find(|line| line.starts_with("thane agent"))
        .unwrap();
    let started = first_ring.replace(
        agent,
        &format!("{agent} -node=a -bind={} &\nsleep 1", session.host),
    );
    session.run(&as_script(&[started, rotation]));
}

/// Starts an agent for the how-to guides, with the scripts that their handlers run.
fn with_scripts(session: &mut Session, flags: &str) {
    let find = |name, text| {
        let mut all = blocks(&page(name), "sh").into_iter();
        all.find(|block| block.contains(text)).unwrap()
    };
    let upstreams = session.folder.path().display().to_string();
    let backends = find("docs/how-to/load-balancers.md", "#!/bin/sh")
        .replace("/etc/nginx/upstreams", &upstreams);
    for (name, script) in [
        ("bin/backends", backends.as_str()),
        ("bin/deploy", "#!/bin/sh\ncat >> handled\n"),
        ("bin/nginx", "#!/bin/sh\n"),
    ] {
        let path = session.folder.path().join(name);
        fs::write(&path, script).unwrap();
        fs::set_permissions(path, PermissionsExt::from_mode(0o755)).unwrap();
    }
    let agent = format!(
        "thane agent -node=a -bind={} -tag role=web {flags} &\nsleep 1",
        session.host
    );
    let mut ready = as_script(&[agent]);
    ready.push_str("until thane topics create deploys; do sleep 0.1; done\ntouch ready\n");
    ready.push_str("wait\n");
    session.start(&ready);
    let ready = session.folder.path().join("ready");
    wait_for("an agent with a topic", || {
        ready.exists().then_some(()).ok_or_else(|| session.log())
    });
}

#[test]
fn a_handler_gets_each_message_over_restarts_of_its_agent() {
    let mut session = Session::new(4);
    let settings = blocks(&page("docs/how-to/topics.md"), "toml")
        .into_iter()
        .find(|block| block.contains("topic:deploys"))
        .unwrap()
        .replace("/usr/local/bin/", "");
    fs::write(session.folder.path().join("handlers.toml"), settings).unwrap();
    with_scripts(&mut session, "-data-dir=data -config-file=handlers.toml");
    let env = [("SERF_RPC_ADDR".to_owned(), format!("{}:7373", session.host))].into();
    let publish = |message: &str| {
        wait_for("an agent that accepts a message", || {
            let answer = thane(&["publish", "deploys", message], &env);
            if answer.exit_code == Some(0) {
                Ok(())
            } else {
                Err(format!("{answer:?}"))
            }
        });
    };
    let handled = |wanted: &str| {
        wait_for("messages to be handled", || {
            let found =
                fs::read_to_string(session.folder.path().join("handled")).unwrap_or_default();
            if found == wanted {
                Ok(())
            } else {
                Err(format!("{found:?}: {}", session.log()))
            }
        });
    };
    publish("one");
    publish("two");
    handled("one\ntwo\n");
    assert_eq!(thane(&["leave"], &env).exit_code, Some(0));
    let mut again = session.command("thane");
    again.args(["agent", "-profile=local", "-node=a", "-data-dir=data"]);
    again.arg("-config-file=handlers.toml");
    again.args([
        format!("-bind={}", session.host),
        format!("-rpc-addr={}:7373", session.host),
    ]);
    let _again = wait_for("the agent to start again", || {
        // The data directory may still be locked.
        let mut agent = crate::support::Reaped(again.stdout(Stdio::null()).spawn().unwrap());
        wait_for("its RPC", || match agent.0.try_wait().unwrap() {
            Some(status) => Ok(Err(status.to_string())),
            None if thane(&["info"], &env).exit_code == Some(0) => Ok(Ok(())),
            None => Err("the agent does not respond".to_owned()),
        })
        .map(|()| agent)
    });
    publish("three");
    handled("one\ntwo\nthree\n");
}

#[test]
fn a_balancer_has_the_live_members() {
    let mut session = Session::new(5);
    with_scripts(
        &mut session,
        "-ephemeral -event-handler=member-join=backends",
    );
    let list = session.folder.path().join("web.conf");
    let wanted = format!("server {}:8080;\n", session.host);
    wait_for(
        "the load balancer's server list",
        || match fs::read_to_string(&list) {
            Ok(found) if found == wanted => Ok(()),
            found => Err(format!("{found:?}: {}", session.log())),
        },
    );
}

/// Three voters from `thane init`. `systemctl` controls the agent `a`.
const THREE_VOTERS: &str = r#"
start() {
    mkdir -p /var/lib/$3
    thane agent -config-file=prod/$1.toml -data-dir=/var/lib/$3/data -bind=127.0.0.1:80$2 -rpc-addr=127.0.0.1:73$2 \
        -http-addr=127.0.0.1:85$2 -dns-addr=127.0.0.1:86$2 -retry-interval=1s &
    eval "pid_$1=$!"
    until curl 127.0.0.1:85$2/v1/status/leader > /dev/null; do kill -0 $!; command sleep 0.1; done
}
stop() { for name; do eval "kill -9 \$pid_$name; wait \$pid_$name || true"; done; }
settled() {
    until [ "$(command thane voters | grep -cE '^. +(leader|follower) +[0-9]+ +0 ')" -ge $1 ]; do command sleep 0.1; done
}
systemctl() { if [ $1 = stop ]; then stop a; else start a 73 thane; fi; }
sudo() { shift 2; "$@"; }
start_others() { start b 74 b; start c 75 c; members $THANE_RPC_ADDR 3; }
new_cluster() { start a 73 thane; start_others; settled 3; thane ready -wait=1m; }
intact() {
    [ "$(thane kv export)" = '{"key":"vault/core/keyring","value":"precious","flags":"42"}' ]
    until [ "$(thane kv -store export)" = '{"key":"config/color","value":"blue"}' ]; do command sleep 0.1; done
}
thane init -voters=a,b,c -seeds=127.0.0.1:8073,127.0.0.1:8074 prod
. prod/env
new_cluster
echo '{"key":"vault/core/keyring","value":"precious","flags":42}' | thane kv import
thane kv -store put config/color blue
thane topics create deploys
thane publish deploys "v2 is out"
"#;

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn backups_and_recoveries_work_as_printed() {
    let mut session = Session::new(31);
    // The commands of numbered steps are indented.
    let page = with_transcripts(
        page("docs/operations/recovery.md")
            .lines()
            .map(str::trim_start),
    );
    // The failure to set up before each section.
    let mishap = |heading: &str| match heading {
        "Restore a backup" => {
            "thane kv delete vault/core/keyring; thane kv -store put config/color red"
        }
        "Recover from a lost majority" => "stop b c; rm -r /var/lib/b /var/lib/c",
        "Restore the whole cluster" => "stop a b c; rm -r /var/lib/*; new_cluster",
        // The drill has one voter, and waits for it.
        "Rehearse a restore" => "stop a b c; settled() { :; }",
        _ => "",
    };
    let mut script = [SHELL, THREE_VOTERS].concat();
    for section in page.split("\n#") {
        let heading = section
            .lines()
            .next()
            .unwrap()
            .trim_start_matches(['#', ' ']);
        // Starting over needs a surviving member that is not a voter, and a number from the log.
        let commands: String = blocks(section, "sh")
            .into_iter()
            .filter(|block| !block.contains("-above=NUMBER"))
            .collect();
        if !commands.is_empty() {
            let commands = commands.replace(
                "thane voters add b",
                "settled 1; start_others; thane voters add b",
            );
            let commands = commands.replace(
                "> drill/log",
                "-http-addr=127.0.0.1:8500 -dns-addr=127.0.0.1:8600",
            );
            writeln!(script, "{}\n{commands}settled 3; intact", mishap(heading)).unwrap();
        }
    }
    let script = session.here(&script);
    session.start(&script);
    // On a busy machine, all procedures together can take longer than one wait allows.
    wait_for("the recovery from a lost majority", || {
        let has_ended = session
            .shell
            .as_mut()
            .unwrap()
            .try_wait()
            .unwrap()
            .is_some();
        let log = session.log();
        if has_ended || log.contains("will be the only voter") {
            Ok(())
        } else {
            Err(log)
        }
    });
    session.finish(&script);
    assert!(
        session
            .log()
            .contains("Restored 1 topic and published 1 message."),
        "{}",
        session.log()
    );
}
