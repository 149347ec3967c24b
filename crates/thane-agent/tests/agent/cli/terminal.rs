//! Command output on a terminal.

#![cfg(unix)]

use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, SystemTime};

use crate::support::fake_agent::{Reply, agent, ask, member, with_members};
use crate::support::program;
use crate::support::terminal::OnTerminal;
use thane::access::{Grant, Kind, NewToken, OperatorKey, Rules, Scope, Snapshot};
use thane_wire::rpc::{
    KeyReply, ListOperatorRecords, Member, OperatorRecordPage, OrderStatus, OrderVoter,
    QueryRecord, QueryRecordKind, ReadTokenClock, Record, Request, ResponseBody,
};

/// Runs a command on a terminal until it exits.
fn shown(
    address: &str,
    columns: u16,
    variables: &[(&str, &str)],
    arguments: &[&str],
) -> (Option<i32>, String) {
    let mut command = program();
    command
        .env_remove("NO_COLOR")
        .env_remove("COLUMNS")
        .env("TERM", "xterm");
    command
        .env("SERF_RPC_ADDR", address)
        .envs(variables.iter().copied())
        .args(arguments);
    OnTerminal::start(&mut command, columns).finish()
}

fn tagged_members() -> Vec<Member> {
    let mut alpha = member("alpha", &[10, 0, 0, 1]);
    let tags = [
        ("dc", "east"),
        ("evil", "\x1b[2J"),
        ("role", "web"),
        ("version", "12"),
    ];
    alpha.tags = tags
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .into();
    let mut beta = member("beta", &[10, 0, 0, 2]);
    "failed".clone_into(&mut beta.status);
    vec![alpha, beta]
}

#[test]
fn members_fit_the_terminal_and_a_pipe_gets_every_byte() {
    let address = agent("", with_members(&tagged_members()));
    let (exit_code, text) = shown(&address, 56, &[("NO_COLOR", "1")], &["members"]);
    assert_eq!(
        text,
        "alpha  10.0.0.1:7946  alive   dc=east,evil=\\x1b[2J,\n                              \
         role=web,version=12\n\
         beta   10.0.0.2:7946  failed\n"
    );
    assert_eq!(exit_code, Some(0));
    let (_, narrow) = shown(&address, 40, &[("NO_COLOR", "1")], &["members"]);
    assert_eq!(
        narrow,
        "alpha  10.0.0.1:7946  alive\n    dc=east,evil=\\x1b[2J,role=web,\n    version=12\n\
         beta   10.0.0.2:7946  failed\n"
    );
    let (_, detailed) = shown(
        &address,
        60,
        &[("NO_COLOR", "1")],
        &["members", "-detailed"],
    );
    assert!(
        detailed.contains("Available Protocol Range: [2, 5]\n    dc=east,"),
        "{detailed}"
    );
    // Scripts get Serf's table format, however narrow their terminal is.
    let piped = ask(&address, &["members"]);
    assert_eq!(
        piped.stdout,
        "alpha  10.0.0.1:7946  alive   dc=east,evil=\x1b[2J,role=web,version=12\nbeta   \
         10.0.0.2:7946  failed\n"
    );
}

#[test]
fn colours_are_for_terminals_that_want_them() {
    let address = agent("", with_members(&tagged_members()));
    let (_, coloured) = shown(&address, 120, &[], &["members"]);
    assert!(
        coloured.contains("  \x1b[32malive\x1b[0m   dc=east"),
        "{coloured:?}"
    );
    assert!(
        coloured.contains("  \x1b[1;31mfailed\x1b[0m\n"),
        "{coloured:?}"
    );
    let plain: String = coloured
        .replace("\x1b[32m", "")
        .replace("\x1b[1;31m", "")
        .replace("\x1b[0m", "");
    for without in [("NO_COLOR", "1"), ("TERM", "dumb")] {
        assert_eq!(
            shown(&address, 120, &[without], &["members"]).1,
            plain,
            "{without:?}"
        );
    }
    assert!(!ask(&address, &["members"]).stdout.contains("\x1b[32m"));
    let (_, json) = shown(&address, 120, &[], &["members", "-format=json"]);
    assert!(!json.contains('\x1b'), "{json:?}");
}

/// Lets the mock agent continue, once.
#[derive(Default)]
struct Gate(Mutex<bool>, Condvar);

impl Gate {
    fn open(&self) {
        *self.0.lock().unwrap() = true;
        self.1.notify_all();
    }

    fn pass(&self) {
        drop(
            self.1
                .wait_while(self.0.lock().unwrap(), |is_open| !*is_open)
                .unwrap(),
        );
    }
}

#[test]
fn slow_commands_show_progress_on_a_terminal_and_erase_it() {
    for (arguments, waiting, answer) in [
        (
            &["query", "load"][..],
            "waiting for responses (",
            "Total Responses: 1\n",
        ),
        (
            &["reachability"],
            "waiting for acks (",
            "Missing acks from:\n\talpha\n",
        ),
        (
            &["keys", "-list"],
            "waiting for all members to respond (",
            "==> Keys gathered, listing cluster keys...",
        ),
        (
            &["join", "10.0.0.9"],
            "waiting for the addresses to respond (",
            "by contacting 1 nodes.",
        ),
        (
            &["leave"],
            "waiting for the broadcast (",
            "Graceful leave complete",
        ),
        (
            &["tags", "-set", "a=b"],
            "waiting for the broadcast (",
            "Successfully updated",
        ),
        (&["force-leave", "x"], "waiting for the broadcast (", ""),
    ] {
        let gate = Arc::new(Gate::default());
        let holding = Arc::clone(&gate);
        let address = agent("", move |seq, request| {
            let body = match request {
                Request::Members => {
                    Some(ResponseBody::Members(vec![member("alpha", &[10, 0, 0, 1])]))
                }
                Request::Stats => Some(ResponseBody::Stats(std::collections::BTreeMap::default())),
                Request::ListKeys => {
                    holding.pass();
                    Some(ResponseBody::Keys(KeyReply::default()))
                }
                Request::Join { .. } => {
                    holding.pass();
                    Some(ResponseBody::Join { contacted: 1 })
                }
                Request::Query(_) => None,
                _ => {
                    holding.pass();
                    None
                }
            };
            let mut reply = Reply::new(seq, "", body);
            if let Request::Query(query) = request {
                let record = |kind, from: &str| QueryRecord {
                    kind,
                    from: from.to_owned(),
                    payload: None,
                };
                if query.name == "load" {
                    Record::Result(record(QueryRecordKind::Response, "alpha"))
                        .encode(seq, &mut reply.later);
                }
                Record::Result(record(QueryRecordKind::Done, "")).encode(seq, &mut reply.later);
                let holding = Arc::clone(&holding);
                reply.wait = Some(Box::new(move || holding.pass()));
            }
            reply
        });
        let mut command = program();
        command
            .env("TERM", "xterm")
            .env("SERF_RPC_ADDR", &address)
            .args(arguments);
        let mut running = OnTerminal::start(&mut command, 80);
        running.wait_for(waiting);
        gate.open();
        let (exit_code, text) = running.finish();
        assert!(
            text.contains("\r\x1b[K"),
            "{arguments:?} did not erase its progress line: {text:?}"
        );
        assert!(text.contains(answer), "{arguments:?}: {text:?}");
        assert_eq!(
            exit_code,
            Some(i32::from(arguments[0] == "reachability")),
            "{arguments:?}: {text:?}"
        );

        // No progress is written to a pipe.
        let piped = ask(&address, arguments);
        assert!(
            !piped.stdout.contains("waiting") && !piped.stderr.contains("waiting"),
            "{piped:?}"
        );
    }
}

/// Starts a development agent on a terminal, and returns it with its RPC address.
fn dev_agent(flags: &[&str]) -> (OnTerminal, String) {
    let mut command = program();
    command.args(["agent", "-dev", "-node=a"]).args(flags);
    for listener in ["bind", "rpc-addr", "http-addr", "dns-addr"] {
        command.arg(format!("-{listener}=127.0.0.1:0"));
    }
    let mut agent = OnTerminal::start(&mut command, 200);
    agent.wait_for("agent starting");
    let (_, rest) = agent.shown.split_once("RPC addr: '").unwrap();
    let address = rest.split('\'').next().unwrap().to_owned();
    (agent, address)
}

#[test]
fn a_terminal_shows_thanes_name_and_a_pipe_gets_serfs() {
    let (agent, address) = dev_agent(&[]);
    assert!(
        agent.shown.contains("==> Thane agent running!") && !agent.shown.contains("Serf agent"),
        "{}",
        agent.shown
    );
    let arguments = ["members", "-rpc-auth=wrong"];
    let (_, text) = shown(&address, 200, &[], &arguments);
    assert!(text.contains("Error connecting to Thane agent: "), "{text}");
    assert!(
        ask(&address, &arguments)
            .stdout
            .starts_with("Error connecting to Serf agent: ")
    );
}

#[test]
fn a_write_that_consuls_api_does_not_show_gets_a_note() {
    let (_agent, address) = dev_agent(&["-http-kv=order"]);
    let (exit_code, text) = shown(&address, 200, &[], &["kv", "put", "k", "v"]);
    assert!(
        exit_code == Some(0) && text.contains("Add -consistent"),
        "{text}"
    );
    for space in ["-store", "-consistent"] {
        let (exit_code, text) = shown(&address, 200, &[], &["kv", "put", space, "k", "v"]);
        assert_eq!((exit_code, &*text), (Some(0), ""));
    }
    assert_eq!(ask(&address, &["kv", "put", "k", "v"]).stderr, "");
}

#[test]
fn trusting_a_key_says_what_is_left_to_do() {
    let (_agent, address) = dev_agent(&[]);
    let key = "UFfTPvayJDYt1C+i9zZNPxd2ndrFojtE79cAnfHmBDU=";
    let (exit_code, text) = shown(&address, 200, &[], &["topics", "trust", "b", key]);
    assert!(
        exit_code == Some(0) && text.contains("on every other member"),
        "{text}"
    );
    let (exit_code, text) = shown(&address, 200, &[], &["topics", "trust", "b"]);
    assert!(
        exit_code == Some(1) && text.contains("also pass the key"),
        "{text}"
    );
    let (exit_code, text) = shown(&address, 200, &[], &["topics", "trust", "b", key]);
    assert_eq!(exit_code, Some(0), "{text}");
}

/// Starts a mock agent that accepts every change, and always lists these voters.
fn agent_with_voters(names: &'static [&str]) -> String {
    agent("", move |seq, request| {
        if request.command().name() != "order-status" {
            return Reply::new(seq, "", None);
        }
        let voters = names.iter().map(|&name| OrderVoter {
            member: name.to_owned(),
            state: "follows".to_owned(),
            ..OrderVoter::default()
        });
        Reply::to::<OrderStatus>(seq, &voters.collect())
    })
}

#[test]
fn removing_a_voter_reports_when_no_failure_can_be_tolerated() {
    for (listed, is_fragile) in [
        (&["a"][..], true),
        (&["a", "b", "c"], true),
        (&["a", "c", "d"], false),
    ] {
        let address = agent_with_voters(listed);
        let (exit_code, text) = shown(&address, 200, &[], &["voters", "remove", "b"]);
        assert_eq!(exit_code, Some(0), "{text}");
        assert_eq!(
            text.contains("cannot tolerate"),
            is_fragile,
            "{listed:?}: {text}"
        );
    }
}

#[test]
fn a_change_of_voters_asks_to_update_the_setting() {
    let address = agent_with_voters(&["a", "b", "c"]);
    for change in ["add", "remove"] {
        let (exit_code, text) = shown(&address, 200, &[], &["voters", change, "b"]);
        assert!(
            exit_code == Some(0) && text.contains("update the 'voters' setting"),
            "{text}"
        );
        assert_eq!(ask(&address, &["voters", change, "b"]).stderr, "");
    }
}

#[test]
fn a_subscriber_that_loses_its_agent_learns_of_reconnect() {
    let address = agent("", |_seq, _request| Reply {
        hangs_up: true,
        ..Reply::default()
    });
    let (exit_code, text) = shown(&address, 200, &[], &["subscribe", "deploys"]);
    assert!(
        exit_code == Some(1) && text.contains("Add -reconnect"),
        "{text}"
    );
}

#[test]
fn the_local_clock_cannot_waive_the_check_before_a_policy_is_deleted() {
    let key = OperatorKey::generate().unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, key.to_secret_text()).unwrap();
    let known = Snapshot::new(vec![key.public_key()], Vec::new());
    let yesterday = SystemTime::now() - Duration::from_hours(24);
    let all = Rules::default().with(Kind::Key, Scope::Prefix, "", Grant::Write);
    let limit = Rules::default().with(Kind::Key, Scope::Prefix, "secret/", Grant::Deny);
    let mut token = NewToken::generate("web", ["all", "limit"]).unwrap();
    token.ttl = Some(Duration::from_secs(3600));
    let records = [
        key.set_policy(&known, "all", &all, yesterday),
        key.set_policy(&known, "limit", &limit, yesterday),
        key.create_token(&known, &token, yesterday),
    ];
    let page = OperatorRecordPage {
        keys: vec![key.public_key().to_string()],
        records: records.map(|it| it.unwrap().as_bytes().to_vec()).into(),
        ..OperatorRecordPage::default()
    };
    let address = agent("", move |seq, request| {
        if request.command().name() == "operator-records" {
            return Reply::to::<ListOperatorRecords>(seq, &page);
        }
        let elapsed = yesterday.duration_since(SystemTime::UNIX_EPOCH).unwrap();
        Reply::to::<ReadTokenClock>(seq, &(elapsed.as_millis() as u64))
    });

    let variables = [("THANE_OPERATOR_KEY", file.path().to_str().unwrap())];
    let (exit_code, text) = shown(
        &address,
        200,
        &variables,
        &["acl", "policy", "delete", "limit"],
    );
    assert!(
        exit_code == Some(1) && text.contains("gives tokens more access"),
        "{text}"
    );
}
