//! `thane agent -record` and `thane sim replay`: records a cluster in which one member is killed,
//! and explains the failure afterward.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::Stdio;
use std::sync::LazyLock;

use crate::support::loopback::Block;
use crate::support::{Answer, Reaped, get, program, thane, wait_for};
use ::thane::Time;
use ::thane::recording::{End, Entry, Node, Recorder, Recording};
use serde_json::Value;
use tempfile::{TempDir, tempdir};

/// A loopback address that no other run of this test uses.
fn address(number: usize) -> String {
    static BLOCK: LazyLock<Block> = LazyLock::new(Block::take);
    BLOCK.address(number as u8).to_string()
}

fn run(arguments: &[&str]) -> Answer {
    let env = BTreeMap::from([
        ("SERF_RPC_ADDR".to_owned(), format!("{}:7373", address(1))),
        ("COLUMNS".to_owned(), "100".to_owned()),
        ("TZ".to_owned(), "UTC".to_owned()),
    ]);
    thane(arguments, &env)
}

fn json(arguments: &[&str]) -> Value {
    let answer = run(arguments);
    assert_eq!(answer.exit_code, Some(0), "{answer:?}");
    serde_json::from_str(&answer.stdout).unwrap()
}

/// Joins lines that were wrapped to the terminal's width.
fn unwrapped(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Starts agents `n1`, `n2` and `n3` in one cluster. Only `n1` records.
fn start(recording: &Path) -> Vec<Reaped> {
    let agents = (1..=3).map(|number| {
        let child = program()
            .args([
                "agent",
                "-profile=local",
                "-ephemeral",
                &format!("-node=n{number}"),
            ])
            .arg(format!("-bind={}:7946", address(number)))
            .arg(format!("-rpc-addr={}:7373", address(number)))
            .args((number > 1).then(|| format!("-retry-join={}:7946", address(1))))
            .args((number == 1).then(|| format!("-record={}", recording.display())))
            .arg("-retry-interval=1s")
            .stdout(Stdio::null())
            .spawn();
        Reaped(child.unwrap())
    });
    let agents = agents.collect();
    wait_for("all members to be known", || {
        let members = run(&["members", "-status=alive"]).stdout;
        if members.lines().count() == 3 {
            Ok(())
        } else {
            Err(members)
        }
    });
    agents
}

/// Returns the evidence, without the parts that depend on the time of the request.
fn evidence(explanation: &Value) -> Vec<Value> {
    let mut pieces = explanation["evidence"].as_array().unwrap().clone();
    for piece in &mut pieces {
        let fields = piece.as_object_mut().unwrap();
        fields.remove("seconds_ago");
        // The two clocks were read at slightly different times.
        fields.remove("at");
    }
    pieces
}

#[test]
fn a_replay_explains_why_a_member_was_declared_failed() {
    let directory = tempdir().unwrap();
    let recording = directory.path().join("n1.rec");
    let path = recording.to_str().unwrap();
    let mut agents = start(&recording);
    agents[2].0.kill().unwrap();
    wait_for("n3 to fail", || {
        let members = run(&["members", "-status=failed"]).stdout;
        if members.contains("n3") {
            Ok(())
        } else {
            Err(members)
        }
    });
    let live = json(&["explain", "-format=json", "n3"]);
    // The file is readable both while the agent is running and after it was killed.
    wait_for("the first chunk to be written", || {
        match fs::metadata(&recording).unwrap().len() {
            0 => Err("the file is empty".to_owned()),
            _ => Ok(()),
        }
    });
    let so_far = json(&["sim", "replay", "-format=json", path]);
    assert_eq!(
        (&so_far["same_as_recorded"], &so_far["end"]),
        (&Value::Bool(true), &Value::Null)
    );
    assert_eq!(run(&["force-leave", "-prune", "n3"]).exit_code, Some(0));
    assert_eq!(
        run(&["kv", "put", "config/color", "blue"]).exit_code,
        Some(0)
    );
    assert_eq!(run(&["topics", "create", "orders"]).exit_code, Some(0));
    assert_eq!(run(&["publish", "orders", "one"]).exit_code, Some(0));
    assert_eq!(run(&["leave"]).exit_code, Some(0));
    assert_eq!(agents[0].exit_code(), Some(0));

    let replay = json(&["sim", "replay", "-format=json", "-member=n3", path]);
    assert_eq!(
        (&replay["same_as_recorded"], replay["end"].as_str()),
        (&Value::Bool(true), Some("stopped"))
    );
    assert!(replay["outputs"].as_u64().unwrap() > 30, "{replay}");
    let timeline = replay["timeline"].as_array().unwrap();
    let kinds: Vec<&str> = timeline
        .iter()
        .map(|line| line["kind"].as_str().unwrap())
        .collect();
    for kind in ["joined", "failed", "command", "reaped"] {
        assert!(kinds.contains(&kind), "{kind} is missing: {kinds:?}");
    }
    // Once a member has observers, they report its crash without a suspicion.
    let was_accused = evidence(&live).iter().any(|it| it["kind"] == "accused");
    assert!(kinds.contains(&"suspected") || !was_accused, "{kinds:?}");
    assert!(
        timeline.iter().all(|line| line["member"] == "n3"),
        "{replay}"
    );

    // At the time of the failure, the replay has the same state as the agent had.
    let failed = timeline
        .iter()
        .find(|line| line["kind"] == "failed")
        .unwrap();
    let until = format!("{}s", failed["seconds"].as_f64().unwrap() + 0.001);
    let arguments = [
        "sim",
        "replay",
        "-format=json",
        "-member=n3",
        "-until",
        &until,
        path,
    ];
    let then = json(&arguments);
    assert_eq!(
        evidence(&then["explanation"]),
        evidence(&live),
        "{then} {live}"
    );
    assert_eq!(then["explanation"]["member"]["status"], "failed");
    let text = run(&["sim", "replay", "-member=n3", "-until", &until, path]).stdout;
    assert!(
        text.contains("n3 failed: ") && text.contains("What to check:\n- "),
        "{text}"
    );
    assert!(text.contains("Same as recorded: "), "{text}");
    assert!(
        text.lines().all(|line| line.chars().count() <= 100),
        "{text}"
    );
    let everybody = run(&["sim", "replay", "-until", &until, path]).stdout;
    assert!(
        everybody.contains(&format!("n2  {}:7946  alive", address(2))),
        "{everybody}"
    );

    // There is no state after the end of the recording.
    let late = unwrapped(&run(&["sim", "replay", "-until=100h", path]).stdout);
    assert!(
        late.contains(", where the recording ends:") && late.contains("the agent stopped"),
        "{late}"
    );
    let late = json(&["sim", "replay", "-format=json", "-until=100h", path]);
    let last = &late["timeline"].as_array().unwrap().last().unwrap()["at"];
    // A busy agent records a little more after the last entry that produces a line.
    assert!(
        last.as_str() <= late["moment"].as_str() && late["moment"].is_string(),
        "{late}"
    );

    // A printed time is valid input. Its line is included whether the time is used as the upper or
    // the lower bound.
    let printed = run(&["sim", "replay", "-member=n3", path]).stdout;
    let line = printed
        .lines()
        .find(|line| line.contains("  n3 failed: "))
        .unwrap();
    let (at, _) = line.split_once("  n3").unwrap();
    for flag in ["-from", "-to"] {
        let some = run(&["sim", "replay", "-member=n3", flag, at, path]).stdout;
        assert!(some.contains(line), "{flag} {at}: {some}");
    }
    // A user may ask for a time shortly before the start.
    let started = &printed
        .lines()
        .next()
        .unwrap()
        .split_once("starting at ")
        .unwrap()
        .1;
    let day = started.split_whitespace().next().unwrap();
    let early = run(&["sim", "replay", "-from", &format!("{day} 00:00:00"), path]).stdout;
    assert!(early.contains("n1 joined: the agent started"), "{early}");
    let unknown = run(&["sim", "replay", "-member=N3", path]);
    assert_eq!(unknown.exit_code, Some(1), "{unknown:?}");
    assert!(
        unknown
            .stderr
            .contains("no member 'N3' in the replayed part of the recording; did you mean 'n3'?"),
        "{unknown:?}"
    );

    writes_are_named_and_routine_commands_are_hidden(path);
    the_page_shows_it(path);
    let whole = fs::read(&recording).unwrap();
    a_damaged_file_is_told(&directory, &whole);
}

fn writes_are_named_and_routine_commands_are_hidden(path: &str) {
    let shown = run(&["sim", "replay", path]).stdout;
    for line in [
        r#"command: write key "config/color""#,
        r#"command: create topic "orders""#,
        r#"command: publish 1 message to topic "orders""#,
    ] {
        assert!(shown.contains(line), "{line}: {shown}");
    }
    assert!(!shown.contains("bytes for "), "{shown}");
    let all = run(&["sim", "replay", "-all", path]).stdout;
    assert!(all.contains("bytes for the store"), "{all}");
}

/// The web UI shows the whole recording, and its clock stops at the end.
fn the_page_shows_it(path: &str) {
    let mut replay = program()
        .args(["sim", "replay", "-ui", path])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let told = BufReader::new(replay.stdout.take().unwrap())
        .lines()
        .next()
        .unwrap()
        .unwrap();
    let _replay = Reaped(replay);
    let address = told
        .split_once("http://")
        .unwrap()
        .1
        .split('/')
        .next()
        .unwrap();
    let (status, files) = get(address, "", "/ui/").unwrap();
    assert!(
        status == 200 && files.contains("<title>Thane</title>"),
        "{files}"
    );
    let (_, all) = get(address, "", "/v1/thane/ui/events?wait=0").unwrap();
    for part in [
        r#""played":"The recording "#,
        r#""kind":"failed""#,
        r#""name":"n2""#,
        r#""until":1"#,
    ] {
        assert!(all.contains(part), "{part}: {all}");
    }
    let (_, why) = get(address, "", "/v1/thane/ui/explain/n2").unwrap();
    assert!(why.contains(r#""evidence":[{"#), "{why}");
    assert_eq!(
        get(address, "example.com", "/ui/").unwrap().0,
        403,
        "a foreign host name is rejected"
    );
}

fn a_damaged_file_is_told(directory: &TempDir, whole: &[u8]) {
    let path = directory.path().join("damaged.rec");
    let replayed = |bytes: &[u8]| {
        fs::write(&path, bytes).unwrap();
        run(&["sim", "replay", path.to_str().unwrap()])
    };
    let mut changed = whole.to_vec();
    let middle = whole.len() / 2;
    changed[middle] ^= 1;
    let answer = replayed(&changed);
    assert_eq!(answer.exit_code, Some(1), "{answer:?}");
    let errors = &answer.stderr;
    assert!(
        errors.contains("is damaged at byte ") || errors.contains("last entry is incomplete"),
        "{answer:?}"
    );
    // The part before the damage is still shown.
    assert!(
        answer.stdout.contains("n1 joined: the agent started"),
        "{answer:?}"
    );

    let answer = replayed(&whole[..middle]);
    assert_eq!(answer.exit_code, Some(0), "{answer:?}");
    assert!(
        unwrapped(&answer.stdout).contains("killed, or is still running"),
        "{answer:?}"
    );
    let answer = replayed(b"alive: n1 127.0.0.1:7946\n");
    assert!(
        answer.exit_code == Some(1) && answer.stderr.contains("is not a recording"),
        "{answer:?}"
    );
}

#[test]
fn replay_and_recording_errors_are_reported() {
    let answer = run(&["sim", "replay", "/nowhere/n1.rec"]);
    assert!(
        answer.exit_code == Some(1) && answer.stderr.contains("Cannot read the recording"),
        "{answer:?}"
    );
    let answer = run(&["sim", "replay"]);
    assert!(
        answer.stderr.starts_with("Specify exactly one recording."),
        "{answer:?}"
    );
    let agent = [
        "agent",
        "-bind=127.0.0.1:0",
        "-rpc-addr=127.0.0.1:0",
        "-record=/nowhere/n1.rec",
    ];
    let answer = run(&agent);
    assert_eq!(answer.exit_code, Some(1), "{answer:?}");
    assert!(
        answer
            .stdout
            .contains("/nowhere/n1.rec: no such file or directory"),
        "{answer:?}"
    );
}

/// Written by the first version that supported recording. This version makes different decisions
/// from the user event onward.
const FIRST: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../thane-core/tests/data/encrypted-first-format.thanerec"
);

#[test]
fn a_recording_without_outcomes_shows_only_its_inputs() {
    let answer = run(&["sim", "replay", FIRST]);
    let told = unwrapped(&answer.stdout);
    assert_eq!(answer.exit_code, Some(0), "{answer:?}");
    for part in [
        "a joined: the agent started",
        "command: event deploy",
        "command: leave",
        "For a full replay, use the build of 0.1.0",
    ] {
        assert!(told.contains(part), "{part}: {told}");
    }
    let document = json(&["sim", "replay", "-format=json", FIRST]);
    assert_eq!(
        (&document["same_as_recorded"], &document["end"]),
        (&Value::Bool(false), &"stopped".into())
    );
    assert!(
        document["told_from"].is_string() && document["problem"].is_string(),
        "{document}"
    );
}

/// In each recording, `b` joins, the agent creates a topic and sends an event, and `b` is killed.
#[test]
fn a_recording_of_an_earlier_release_shows_what_happened_and_names_that_release() {
    for version in ["0.1.0", "0.1.1", "0.1.2"] {
        let path = Path::new(FIRST).with_file_name(format!("release-{version}.thanerec"));
        let answer = run(&["sim", "replay", path.to_str().unwrap()]);
        assert_eq!(answer.exit_code, Some(0), "{answer:?}");
        let shown = unwrapped(&answer.stdout);
        for part in ["b joined", "create topic", "user-event: deploy", "b failed"] {
            assert!(shown.contains(part), "{part}: {shown}");
        }
        let advice = format!("For a full replay, use the build of {version}");
        assert!(
            shown.contains("Same as recorded") || shown.contains(&advice),
            "{shown}"
        );
    }
}

/// The recorded node ran with different settings than the recording states, so the replay's
/// decisions diverge.
#[test]
fn a_diverging_replay_shows_the_recorded_outcomes() {
    let first = fs::read(FIRST).unwrap();
    let mut inputs = Recording::open(&first).unwrap();
    let mut header = inputs.header().clone();
    let mut node = Node::new(header.config.clone(), header.seed, Time::ZERO).unwrap();
    header
        .config
        .tags
        .insert("role".to_owned(), "another".to_owned());
    let mut file = Vec::new();
    let mut recorder = Recorder::new(&header, &mut file);
    while let Some(entry) = inputs.next_entry().unwrap() {
        if let Entry::Input { at, input } = entry {
            recorder.input(at, &input, &mut file);
            node.handle(at, input);
            while let Some(output) = node.poll_output() {
                recorder.output(&output);
            }
        }
    }
    recorder.settle(&mut file);
    recorder.end(End::Stopped, &mut file);
    let directory = tempdir().unwrap();
    let path = directory.path().join("diverging.rec");
    fs::write(&path, &file).unwrap();
    let answer = run(&["sim", "replay", path.to_str().unwrap()]);
    let then = run(&[
        "sim",
        "replay",
        "-until=100h",
        "-member=b",
        path.to_str().unwrap(),
    ]);
    let told = unwrapped(&answer.stdout);
    assert_eq!(answer.exit_code, Some(0), "{answer:?}");
    for part in [
        "a joined: the agent started",
        "b joined",
        "user-event: deploy",
        "command: leave",
        "Showing the recorded outcomes from",
    ] {
        assert!(told.contains(part), "{part}: {told}");
    }
    assert!(
        then.exit_code == Some(0) && then.stdout.contains("b joined"),
        "{then:?}"
    );
}
