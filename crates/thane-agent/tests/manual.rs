//! Runs the manual's shell examples as written. Each page gets its own shell and address, and uses
//! the built binary.

#![cfg(unix)]
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod support;

use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use support::manual::{blocks, own_host, with_transcripts};
use support::{thane, wait_for};

/// Text that marks an example as impossible to run here. Any block that contains it is skipped.
const ELSEWHERE: [&str; 16] = [
    "cargo ",
    "docker ",
    "systemctl ",
    "ssh ",
    // Names that this machine cannot resolve, and interfaces and networks that it does not have.
    "_serf._tcp",
    "-advertise=eth1",
    "-advertise-network",
    // Scripts that the page provides for other software to run.
    "#!/bin/sh",
    // Members that are down.
    "thane keys -install \"$OLD\"",
    // The two ends of a pipeline that never exits.
    "while sleep",
    // Third-party tools, and the demo, which has its own test.
    "dig @",
    "traefik --",
    "nginx ",
    "thane demo",
    // Web pages that are served until the user stops them.
    "thane sim -ui",
    "-node=\"$NAME\"",
];

/// The shell setup for the examples.
///
/// A reader would stop a foreground agent with Ctrl-C, so here such an agent must start and then
/// leave.
const SHELL: &str = r#"
set -e
agents=0
thane() {
    case $1 in
        # The addresses of -dev are not in the example, so they have not been rewritten.
        agent) shift; [ "$1" != -dev ] || set -- "$@" -bind="$HOST" -http-addr="$HOST:8500" -dns-addr="$HOST:8600"
            exec thane agent -profile=local -rpc-addr="$SERF_RPC_ADDR" "$@" ;;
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
    folder: PathBuf,
    shell: Option<Child>,
}

impl Session {
    fn new(number: u8) -> Self {
        let host = own_host(number);
        let folder =
            std::env::temp_dir().join(format!("thane-manual-{}-{number}", std::process::id()));
        fs::create_dir_all(folder.join("bin")).unwrap();
        fs::create_dir_all(folder.join("etc/thane.d")).unwrap();
        symlink(env!("CARGO_BIN_EXE_thane"), folder.join("bin/thane")).unwrap();
        Self {
            host,
            folder,
            shell: None,
        }
    }

    /// Rewrites text from the manual to use this session's addresses and directories.
    fn here(&self, text: &str) -> String {
        let folder = self.folder.display();
        text.replace("127.0.0.1", &self.host)
            .replace("seed.example.com", &format!("{}:8001", self.host))
            .replace("/var/lib/", &format!("{folder}/var/lib/"))
            .replace("/etc/thane.d", &format!("{folder}/etc/thane.d"))
    }

    fn path(&self) -> String {
        format!(
            "{}/bin:{}",
            self.folder.display(),
            std::env::var("PATH").unwrap()
        )
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command
            .current_dir(&self.folder)
            .env("PATH", self.path())
            .env("HOME", &self.folder);
        command
            .env("HOST", &self.host)
            .env("SERF_RPC_ADDR", format!("{}:7373", self.host));
        command
            .env_remove("SERF_RPC_AUTH")
            .env_remove("THANE_TOKEN")
            .stdin(Stdio::null());
        command
    }

    /// Starts a shell that runs this script.
    fn start(&mut self, script: &str) {
        fs::write(self.folder.join("script"), script).unwrap();
        let log = File::create(self.folder.join("log")).unwrap();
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
        String::from_utf8_lossy(&fs::read(self.folder.join("log")).unwrap()).into_owned()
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
        _ = fs::remove_dir_all(&self.folder);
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
                agents.push(given.unwrap_or("$SERF_RPC_ADDR").to_owned());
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

/// The shell examples of a page that can be run here.
fn examples(session: &Session, page: &str) -> Vec<String> {
    let all = blocks(page, "sh").into_iter();
    let here = all.filter(|block| !ELSEWHERE.iter().any(|mark| block.contains(mark)));
    here.map(|block| session.here(&block)).collect()
}

#[test]
fn the_readme_starts_a_cluster() {
    let mut session = Session::new(1);
    let examples = examples(&session, &page_with_transcripts("README.md"));
    assert_eq!(examples.len(), 2, "{examples:?}");
    session.run(&as_script(&examples));
    let log = session.log();
    assert!(log.contains("I hold the lock"), "{log}");
    let is_listed = |name| {
        log.lines()
            .any(|line| line.starts_with(&format!("{name}  {}", session.host)))
    };
    assert!(is_listed("a") && is_listed("b"), "{log}");
}

#[test]
fn the_guide_works_as_printed() {
    let mut session = Session::new(2);
    let pages = [
        page_with_transcripts("docs/tutorials/getting-started.md"),
        page_with_transcripts("docs/how-to/events-and-handlers.md"),
        page("docs/operations/security.md"),
        page("docs/operations/install.md"),
    ];
    let examples = examples(&session, &pages.concat());
    assert!(examples.len() >= 10, "{examples:?}");
    session.run(&as_script(&examples));
}

#[test]
fn services_are_found_as_printed() {
    let mut session = Session::new(8);
    // Wait for the first check result, however busy the machine is.
    let checked =
        "until command thane services | grep '1 of 1'; do command sleep 0.1; done\nthane services ";
    let examples = examples(
        &session,
        &page_with_transcripts("docs/tutorials/service-discovery.md"),
    );
    let examples: Vec<_> = examples
        .iter()
        .map(|example| example.replace("sleep 1\nthane services ", checked))
        .collect();
    assert!(examples.len() >= 4, "{examples:?}");
    session.run(&as_script(&examples));
    let log = session.log();
    assert!(
        log.contains("\nweb  1 of 1 passing  v1\n") && log.contains(r#""ServiceName":"web""#),
        "{log}"
    );
    let rendered = fs::read_to_string(session.folder.join("web.conf")).unwrap();
    assert_eq!(rendered, format!("server {}:8080;\n", session.host));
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
        reload) curl -X PUT -H "X-Consul-Token: $SERF_RPC_AUTH" "$HOST:8500/v1/agent/reload" ;;
    esac
}
anonymous() { command curl --noproxy '*' -s -o /dev/null -w 'anonymous %{http_code}\n' "$HOST:8500/v1/kv/web/color"; }
mkdir -p var/lib/thane
start
thane kv put web/color blue
"#;

#[test]
fn acls_are_turned_on_as_printed_and_refuse_anonymous_clients_only_at_the_end() {
    let mut session = Session::new(35);
    let steps = blocks(
        &page_with_transcripts("docs/operations/access-control.md"),
        "sh",
    );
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
        ["200", "200", "200", "200", "200", "200", "403", "403"],
        "{log}"
    );
    for shown in [
        r#""Description":"web-1""#,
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
    members "$SERF_RPC_ADDR" 2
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
    let steps = blocks(
        &page_with_transcripts("docs/operations/identities.md"),
        "sh",
    );
    session.run(&format!(
        "{SHELL}{TWO_SERVICES}{}",
        session.here(&steps.concat())
    ));
    let log = session.log();
    for shown in [
        "\nweb-2   alive   valid     member  ",
        "These members stay: web-1\n",
        "None of its members stay.",
    ] {
        assert!(log.contains(shown), "{shown} is missing from {log}");
    }
}

#[test]
fn the_live_page_is_found_as_printed() {
    let mut session = Session::new(14);
    let examples = examples(&session, &page_with_transcripts("docs/how-to/web-ui.md"));
    session.run(&as_script(&examples));
    assert!(
        session
            .log()
            .contains(&format!("http://{}:8500/ui/", session.host)),
        "{}",
        session.log()
    );
}

#[test]
fn http_is_used_as_printed() {
    let mut session = Session::new(7);
    let text = page("docs/reference/http-api.md");
    let all = examples(&session, &text);
    session.run(&as_script(&all));
    let log = session.log();
    for shown in [
        r#""name":"a""#,
        r#""payload":{"text":"v2 is out""#,
        r#""value":"blue""#,
        "\nblue",
        r#"{"complete":true}"#,
        r#""event":"user""#,
        r#""Acks":["a"]"#,
        r#""status": "alive""#,
        r#""healthy":"#,
    ] {
        assert!(log.contains(shown), "{shown}: {log}");
    }
    // The first example defines what the others use.
    let programs = blocks(&text, "python");
    let (first, others) = programs.split_first().unwrap();
    let wanted = [
        "3",
        "a v2 is out",
        "red",
        "config/color is red",
        "['a'] {}",
        "alive",
    ];
    assert_eq!(others.len(), wanted.len(), "{others:?}");
    for (program, wanted) in others.iter().zip(wanted) {
        let mut python = session.command("python3");
        python
            .args(["-B", "-c", &session.here(&format!("{first}{program}"))])
            .env("no_proxy", "*");
        let mut python = support::Reaped(python.stdout(Stdio::piped()).spawn().unwrap());
        let mut lines = BufReader::new(python.0.stdout.take().unwrap())
            .lines()
            .map_while(Result::ok);
        assert!(
            lines.any(|line| line == wanted),
            "{wanted:?} is not printed by {program}"
        );
    }
}

#[test]
fn a_lock_is_held_over_http_as_printed() {
    let mut session = Session::new(25);
    let page = page_with_transcripts("docs/how-to/locks.md");
    let section = page
        .split("\n## ")
        .find(|section| section.starts_with("Use locks over HTTP"))
        .unwrap();
    let voter = "thane agent -node=a -bind=127.0.0.1 -order-voters=a -data-dir=data \
                 -http-addr=127.0.0.1:8500 &\n\
                 until curl 127.0.0.1:8500/v1/thane/locks; do command sleep 0.1; done";
    session.run(&as_script(
        &[vec![session.here(voter)], examples(&session, section)].concat(),
    ));
    assert!(
        session.log().contains(r#"{"name":"backup","session":""#),
        "{}",
        session.log()
    );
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
            session.folder.join(format!("thane.{language}")),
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
    let security = examples(&session, &page("docs/operations/security.md"));
    let first_ring = security
        .iter()
        .find(|block| block.contains("keygen"))
        .unwrap();
    let agent = first_ring
        .lines()
        .find(|line| line.starts_with("thane agent"))
        .unwrap();
    let started = first_ring.replace(
        agent,
        &format!("{agent} -node=a -bind={} &\nsleep 1", session.host),
    );
    let mut blocks = vec![started];
    blocks.extend(examples(&session, &page("docs/operations/key-rotation.md")));
    assert!(
        blocks.iter().any(|block| block.contains("-remove")),
        "{blocks:?}"
    );
    session.run(&as_script(&blocks));
}

/// Starts an agent for the how-to guides, with the scripts from their pages.
fn with_scripts(session: &mut Session, flags: &str) {
    let recipes = blocks(
        &(page("docs/how-to/topics.md") + &page("docs/how-to/load-balancers.md")),
        "sh",
    );
    let scripts = recipes
        .iter()
        .filter(|block| block.starts_with("#!/bin/sh"));
    for (name, script) in ["follow", "backends"].iter().zip(scripts) {
        let path = session.folder.join("bin").join(name);
        let upstreams = session.folder.display().to_string();
        fs::write(
            &path,
            session
                .here(script)
                .replace("/etc/nginx/upstreams", &upstreams),
        )
        .unwrap();
        fs::set_permissions(path, PermissionsExt::from_mode(0o755)).unwrap();
    }
    let stand_ins = [
        ("handle.sh", "#!/bin/sh\ncat >> handled; echo >> handled\n"),
        ("bin/nginx", "#!/bin/sh\n"),
    ];
    for (name, script) in stand_ins {
        let path = session.folder.join(name);
        fs::write(&path, script).unwrap();
        fs::set_permissions(path, PermissionsExt::from_mode(0o755)).unwrap();
    }
    let agent = format!(
        "thane agent -node=a -bind={} -tag role=web {flags} &\nsleep 1",
        session.host
    );
    let mut ready = as_script(&[agent]);
    ready
        .push_str("until thane topics create deploys; do sleep 0.1; done\ntouch ready\nfollow &\n");
    ready.push_str("thane subscribe deploys -reconnect -from=oldest > printed &\nwait\n");
    session.start(&ready);
    let ready = session.folder.join("ready");
    wait_for("an agent with a topic", || {
        ready.exists().then_some(()).ok_or_else(|| session.log())
    });
}

#[test]
fn a_subscriber_gets_each_message_over_restarts_of_its_agent() {
    let mut session = Session::new(4);
    with_scripts(&mut session, "-data-dir=data");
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
            let found = fs::read_to_string(session.folder.join("handled")).unwrap_or_default();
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
    again.args([
        format!("-bind={}", session.host),
        format!("-rpc-addr={}:7373", session.host),
    ]);
    let _again = wait_for("the agent to start again", || {
        // The data directory may still be locked.
        let mut agent = support::Reaped(again.stdout(Stdio::null()).spawn().unwrap());
        wait_for("its RPC", || match agent.0.try_wait().unwrap() {
            Some(status) => Ok(Err(status.to_string())),
            None if thane(&["info"], &env).exit_code == Some(0) => Ok(Ok(())),
            None => Err("the agent does not respond".to_owned()),
        })
        .map(|()| agent)
    });
    publish("three");
    handled("one\ntwo\nthree\n");
    wait_for("the subscriber that reconnects", || {
        let found = fs::read_to_string(session.folder.join("printed")).unwrap_or_default();
        if found == "one\ntwo\nthree\n" {
            Ok(())
        } else {
            Err(format!("{found:?}: {}", session.log()))
        }
    });
}

#[test]
fn a_balancer_has_the_live_members() {
    let mut session = Session::new(5);
    with_scripts(&mut session, "-event-handler=member-join=backends");
    let list = session.folder.join("web.conf");
    let wanted = format!("server {}:8080;\n", session.host);
    wait_for(
        "the load balancer's server list",
        || match fs::read_to_string(&list) {
            Ok(found) if found == wanted => Ok(()),
            found => Err(format!("{found:?}: {}", session.log())),
        },
    );
}

/// Three voters. The page's commands run on the host of `a`, where `systemctl` controls that agent.
const THREE_VOTERS: &str = r#"
start() {
    mkdir -p /var/lib/$3
    thane agent -node=$1 -bind=127.0.0.1:80$2 -rpc-addr=127.0.0.1:73$2 -order-voters=a,b,c -data-dir=/var/lib/$3/data \
        -retry-join=127.0.0.1:8073 -retry-join=127.0.0.1:8074 -retry-interval=1s &
    eval "pid_$1=$!"
    until command thane info -rpc-addr=127.0.0.1:73$2 > /dev/null; do kill -0 $!; command sleep 0.1; done
}
stop() { for name; do eval "kill -9 \$pid_$name; wait \$pid_$name || true"; done; }
settled() { until [ "$(command thane order status | grep -c 'has all')" -ge $1 ]; do command sleep 0.1; done; }
systemctl() { if [ $1 = stop ]; then stop a; else start a 73 thane; fi; }
sudo() { shift 2; "$@"; }
start_others() { start b 74 b; start c 75 c; members $SERF_RPC_ADDR 3; }
new_cluster() { start a 73 thane; start_others; settled 3; }
intact() {
    [ "$(thane kv -consistent export)" = '{"key":"vault/core/keyring","value":"precious","flags":"42"}' ]
    until [ "$(thane kv export)" = '{"key":"config/color","value":"blue"}' ]; do command sleep 0.1; done
}
new_cluster
echo '{"key":"vault/core/keyring","value":"precious","flags":42}' | thane kv -consistent import
thane kv put config/color blue
thane topics create deploys
thane publish deploys "v2 is out"
"#;

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn backups_and_recoveries_work_as_printed() {
    let mut session = Session::new(31);
    // The commands of numbered steps are indented.
    let page = with_transcripts(
        page("docs/operations/backup-and-restore.md")
            .lines()
            .map(str::trim_start),
    );
    // The failure to set up before each section.
    let mishap = |heading: &str| match heading {
        "Restore a backup" => {
            "thane kv -consistent delete vault/core/keyring; thane kv put config/color red"
        }
        "Recover from a lost majority" => "stop b c; rm -r /var/lib/b /var/lib/c",
        "Restore the whole cluster" => "stop a b c; rm -r /var/lib/*; new_cluster",
        _ => "",
    };
    let mut script = [SHELL, THREE_VOTERS].concat();
    for section in page.split("\n#") {
        let heading = section
            .lines()
            .next()
            .unwrap()
            .trim_start_matches(['#', ' ']);
        // The tests of third-party clients run `consul snapshot`.
        let commands: String = blocks(section, "sh")
            .into_iter()
            .filter(|block| !block.starts_with("consul "))
            .collect();
        if !commands.is_empty() {
            let commands = commands.replace(
                "thane voters add b",
                "settled 1; start_others; thane voters add b",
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
