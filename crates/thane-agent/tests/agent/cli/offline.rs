//! Commands that need no agent. Each recorded Serf command must produce the same output and exit
//! code.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use tempfile::tempdir;

use crate::support::{check_stderr, check_stream, goldens, tell_compat, thane};
use socket2::{Domain, Socket, Type};

/// The address at which the recorded commands expected an agent.
const RECORDED_ADDRESS: &str = "127.0.0.1:7373";

/// Returns an address that refuses connections while the socket is held: nothing listens on it, and
/// no other process can bind it.
fn closed_address() -> (Socket, String) {
    let held = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    held.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into())
        .unwrap();
    let address = held.local_addr().unwrap().as_socket().unwrap().to_string();
    (held, address)
}

#[test]
fn every_recorded_call_is_answered_alike() {
    let (_held, unreachable) = closed_address();
    let recorded = goldens(include_str!("../../goldens/cli_offline.json"));
    let mut listed = 0;
    for golden in &recorded {
        let name = &golden.name;
        if name == "help_word" {
            // Serf has no `help` command.
            listed += 1;
            continue;
        }
        let mut env = golden.env.clone();
        // A real agent may be using the default port on the machine that runs this test.
        if golden.stdout.contains(RECORDED_ADDRESS) {
            env.insert("SERF_RPC_ADDR".to_owned(), unreachable.clone());
        }
        let answer = thane(&golden.argv[1..], &env);
        assert_eq!(
            answer.exit_code,
            Some(golden.exit_code),
            "exit code of {name}: {answer:?}"
        );
        match name.as_str() {
            _ if golden.stdout.contains("Agent Protocol") => {
                let recorded = golden.stdout.split_once('\n').unwrap().1;
                assert_eq!(
                    answer.stdout,
                    format!("{}\n{recorded}", env!("CARGO_PKG_VERSION")),
                    "{name}"
                );
            }
            _ if name.starts_with("keygen_") || name == "badflag_keygen" => {
                assert_eq!(
                    answer.stdout.len(),
                    golden.stdout.len(),
                    "{name}: {answer:?}"
                );
                assert!(answer.stdout.ends_with("=\n"), "{name}: {answer:?}");
            }
            "rpcaddr_badhost" => {
                // The resolver's error depends on the machine.
                let stable = "Error connecting to Serf agent: dial tcp: lookup nosuchhost.invalid";
                assert!(golden.stdout.starts_with(stable), "{golden:?}");
                assert!(answer.stdout.starts_with(stable), "{name}: {answer:?}");
            }
            _ => {
                let recorded = golden.stdout.replace(RECORDED_ADDRESS, &unreachable);
                check_stream(
                    &format!("standard output of {name}"),
                    &answer.stdout,
                    &recorded,
                );
            }
        }
        if name == "help_version" {
            // Serf's help for this command is empty.
            listed += 1;
            assert!(
                answer.stderr.starts_with("Usage: thane version\n"),
                "{name}: {answer:?}"
            );
        } else {
            check_stderr(&answer, golden);
        }
    }
    tell_compat("without an agent", recorded.len() - listed, listed);
}

#[test]
fn typos_in_names_and_values_get_suggestions() {
    for (arguments, exit_code, hint) in [
        (
            &["mebmers"][..],
            127,
            "Unknown command 'mebmers'; did you mean 'members'?\n",
        ),
        (&["bogus"], 127, "Unknown command 'bogus'\n"),
        (
            &["members", "-stauts=alive"],
            1,
            "Unknown flag -stauts; did you mean -status?\n",
        ),
        (
            &["agent", "-jion=10.0.0.1"],
            1,
            "Unknown flag -jion; did you mean -join?\n",
        ),
        (
            &["agent", "-retry-max=x"],
            1,
            "-retry-max takes an integer of at most 63 bits, as in -retry-max=5.\n",
        ),
        (
            &["query", "-timeout=5", "x"],
            1,
            "-timeout takes a number with a unit, as in -timeout=500ms, 5s, 1m30s or 2h.\n",
        ),
        (
            &["query", "-first=-1", "x"],
            1,
            "Use a positive number of members, or 0.\n",
        ),
        (
            &["event", "-coalesce=maybe", "x"],
            1,
            "Write -coalesce, -coalesce=true or -coalesce=false.\n",
        ),
        (
            &["members", "-name"],
            1,
            "Write -name=VALUE or -name VALUE.\n",
        ),
    ] {
        let answer = thane(arguments, &BTreeMap::new());
        assert_eq!(
            answer.exit_code,
            Some(exit_code),
            "{arguments:?}: {answer:?}"
        );
        let without_pointer = answer.stderr.replace(
            &format!(" Run 'thane help {}' for usage.", arguments[0]),
            "",
        );
        assert!(without_pointer.ends_with(hint), "{arguments:?}: {answer:?}");
    }
}

#[test]
fn the_last_line_on_the_screen_has_the_wrong_flag_its_fix_and_the_way_to_the_help() {
    for (arguments, expected) in [
        (
            "agent -bogus",
            "Unknown flag -bogus. Run 'thane help agent' for usage.",
        ),
        (
            "agent -votres=a",
            "Unknown flag -votres; did you mean -voters? Run 'thane help agent' for usage.",
        ),
        (
            "agent -retry-max=x",
            "Invalid value \"x\". -retry-max takes",
        ),
        (
            "agent -bootstrap-expect=3",
            "Unknown flag -bootstrap-expect, which is Consul's. Thane has no servers",
        ),
        ("agent --server", "-voters=a,b,c"),
        (
            "agent -ui",
            "-http-addr=127.0.0.1:8500. Run 'thane help agent'",
        ),
        ("members -token=x", "THANE_TOKEN. Run 'thane help members'"),
        (
            "kv put k v -bogus",
            "Unknown flag -bogus. Run 'thane help kv put' for usage.",
        ),
        ("lock job -wiat=1s -- true", "did you mean -wait?"),
        (
            "snapshot save x",
            "Unknown command 'snapshot', which is Consul's. Use 'thane backup save'",
        ),
        ("catalog services", "'thane services'"),
        ("operator raft list-peers", "'thane voters'"),
        ("help snapshot", "'thane backup save'"),
    ] {
        let mut shell = std::process::Command::new("sh");
        let output = shell
            .args([
                "-c",
                &format!("\"$0\" {arguments} 2>&1"),
                env!("CARGO_BIN_EXE_thane"),
            ])
            .output()
            .unwrap();
        let screen = String::from_utf8(output.stdout).unwrap();
        assert!(
            !output.status.success() && screen.lines().last().unwrap().contains(expected),
            "{arguments}: {screen}"
        );
    }
}

#[test]
fn thanes_variable_selects_the_agent_unless_serfs_is_set() {
    let [(_first, of_thane), (_second, of_serf)] = [closed_address(), closed_address()];
    for (serfs_value, expected) in [("", &of_thane), (&*of_serf, &of_serf)] {
        let env = [
            ("THANE_RPC_ADDR", &*of_thane),
            ("SERF_RPC_ADDR", serfs_value),
        ];
        let answer = thane(
            &["members"],
            &env.map(|(name, value)| (name.to_owned(), value.to_owned()))
                .into(),
        );
        assert!(
            answer.stdout.contains(&format!("{expected}:")),
            "{answer:?}"
        );
    }
}

#[test]
fn the_help_command_prints_the_text_of_the_help_flag_on_standard_output() {
    for command in [&[][..], &["agent"], &["kv"], &["kv", "put"], &["help"]] {
        let help = thane(&[&["help"], command].concat(), &BTreeMap::new());
        let flag = thane(&[command, &["-h"]].concat(), &BTreeMap::new());
        assert_eq!(
            (help.exit_code, help.stderr.as_str()),
            (Some(0), ""),
            "{command:?}"
        );
        assert_eq!(help.stdout, flag.stderr, "{command:?}");
    }
}

#[test]
fn the_help_command_suggests_a_command_for_a_typo() {
    for (arguments, message) in [
        (
            &["help", "mebmers"][..],
            "Unknown command 'mebmers'\nDid you mean 'members'?\n",
        ),
        (
            &["help", "order"],
            "Unknown command 'order'\nDid you mean 'voters'?\n",
        ),
        (
            &["help", "kv", "ptu"],
            "Unknown command 'kv ptu'\nDid you mean 'kv put'?\n",
        ),
        (
            &["help", "bogus"],
            "Unknown command 'bogus'\nRun 'thane help' to list the commands.\n",
        ),
    ] {
        let answer = thane(arguments, &BTreeMap::new());
        assert_eq!(
            (
                answer.exit_code,
                answer.stdout.as_str(),
                answer.stderr.as_str()
            ),
            (Some(1), "", message)
        );
    }
}

#[test]
fn a_subcommand_reports_arguments_that_it_does_not_use() {
    let (_held, unreachable) = closed_address();
    let env = BTreeMap::from([("SERF_RPC_ADDR".to_owned(), unreachable)]);
    for [group, name] in [["kv", "status"], ["voters", "status"], ["topics", "list"]] {
        let plain = thane(&[group, name], &env);
        let extra = thane(&[group, name, "extra"], &env);
        assert_eq!(
            extra.stderr,
            format!(
                "Not used: extra; this command takes no arguments.\n{}",
                plain.stderr
            )
        );
        assert_eq!(extra.exit_code, plain.exit_code, "{group} {name}");
    }
}

#[test]
fn two_keys_are_never_the_same() {
    let key = || thane(&["keygen"], &BTreeMap::new()).stdout;
    assert_ne!(key(), key());
}

#[test]
fn definition_files_are_valid_that_an_agent_takes() {
    let directory = tempdir().unwrap();
    let file = directory.path().join("web.hcl");
    let service = |more: &str| format!("service {{\n  name = \"web\"\n{more}}}\n");
    let skipped = format!("server = false\n{}", service(""));
    for (text, exit_code, says) in [
        (service(""), 0, "All definitions are valid."),
        (
            skipped,
            0,
            "All definitions are valid, but see the warnings above.",
        ),
        (service("  prot = 80\n"), 1, "did you mean port?"),
    ] {
        std::fs::write(&file, &text).unwrap();
        let answer = thane(
            &["services", "validate", file.to_str().unwrap()],
            &BTreeMap::new(),
        );
        assert!(
            answer.exit_code == Some(exit_code) && answer.stdout.contains(says),
            "{text}: {answer:?}"
        );
    }
}

#[test]
fn an_invalid_registration_is_explained_in_terms_of_its_flags() {
    for (flag, says) in [
        ("-port=-1", "-port from 0 to 65535"),
        ("-check-interval=1s", "-check-http or -check-tcp with"),
        ("-check-ttl=5", "Invalid -check-ttl: "),
        ("-check-tcp=db", "Invalid service: db has no port"),
    ] {
        let answer = thane(
            &["services", "register", "-name=web", flag],
            &BTreeMap::new(),
        );
        assert!(
            answer.exit_code == Some(1) && format!("{answer:?}").contains(says),
            "{flag}: {answer:?}"
        );
    }
}
