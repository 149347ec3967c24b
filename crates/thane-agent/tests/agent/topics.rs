//! Topics across real agents: commands, pipes, cursor files and handlers.

use std::fs;
use std::io::{Read as _, Write as _};
use std::process::{Child, Output, Stdio};

use thane_test_support::wait_until;

use crate::handlers::Scratch;
use crate::support::commands::{command, thane};
use crate::support::{Agent, agent};

/// Waits until the agent knows the topic.
pub(crate) fn wait_for_topic(agent: &Agent, topic: &str) {
    wait_until(&format!("topic {topic}"), || {
        thane(agent, &["topics", "show", topic]).0
    });
}

pub(crate) fn publish_lines(agent: &Agent, topic: &str, lines: &[u8]) -> bool {
    let mut child: Child = command(agent, &["publish", topic, "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(lines).unwrap();
    child.wait().unwrap().success()
}

#[test]
fn messages_reach_all_members_their_handlers_and_late_joiners() {
    let handled: Scratch = Scratch::new();
    let script: String = format!(
        "-event-handler=topic:deploys=echo \"$SERF_EVENT $SERF_TOPIC $SERF_TOPIC_SENDER \
         $SERF_TOPIC_NUMBER $(cat)\" >> {}",
        handled.path()
    );
    let first: Agent = agent("first", None, &[]);
    let second: Agent = agent("second", Some(&first), &[&script]);
    assert_eq!(
        thane(&first, &["topics", "create", "deploys", "-order=causal"]),
        (true, "Created topic 'deploys'.\n".to_owned())
    );
    wait_for_topic(&second, "deploys");
    assert!(thane(&second, &["publish", "deploys", "v1"]).0);
    assert_eq!(
        thane(
            &first,
            &["subscribe", "deploys", "-from=oldest", "-count=1"]
        ),
        (true, "v1\n".to_owned())
    );
    assert!(publish_lines(&first, "deploys", b"v2\r\nv3\nv4"));
    let expected: &str = "v1\nv2\nv3\nv4\n";
    assert_eq!(
        thane(
            &second,
            &["subscribe", "deploys", "-from=oldest", "-count=4"]
        ),
        (true, expected.to_owned())
    );
    handled.wait_for("topic deploys first 3 v4");
    assert_eq!(
        fs::read_to_string(handled.path()).unwrap().lines().count(),
        4,
        "each once"
    );
    let late = agent("late", Some(&second), &[]);
    wait_for_topic(&late, "deploys");
    assert_eq!(
        thane(&late, &["subscribe", "deploys", "-from=oldest", "-count=4"]),
        (true, expected.to_owned())
    );
}

#[test]
fn the_handler_of_a_late_joiner_does_not_receive_the_history() {
    let first = agent("first", None, &[]);
    // A message that is still being gossiped is new to a joiner, and this rule never gossips.
    assert!(
        thane(
            &first,
            &["topics", "create", "deploys", "-stop=anti-entropy"]
        )
        .0
    );
    assert!(publish_lines(&first, "deploys", b"v1\nv2\n"));

    let handled = Scratch::new();
    let script = format!(
        "-event-handler=topic:deploys=echo \"$(cat)\" >> {}",
        handled.path()
    );
    let late = agent("late", Some(&first), &[&script]);
    wait_for_topic(&late, "deploys");
    assert_eq!(
        thane(&late, &["subscribe", "deploys", "-from=oldest", "-count=2"]),
        (true, "v1\nv2\n".to_owned())
    );

    // The handler runs in order, so it would receive the history before this message.
    assert!(thane(&late, &["publish", "deploys", "v3"]).0);
    assert_eq!(handled.wait_for("v3\n"), "v3\n");
}

#[test]
fn a_subscriber_resumes_from_its_cursor_and_honors_its_timeout() {
    let cursor: Scratch = Scratch::new();
    let alone: Agent = agent("alone", None, &[]);
    assert!(thane(&alone, &["topics", "create", "log"]).0);
    let file: String = format!("-cursor-file={}", cursor.path());
    for round in 0..3 {
        assert!(publish_lines(
            &alone,
            "log",
            format!("{round}a\n{round}b\n").as_bytes()
        ));
        let read = thane(
            &alone,
            &[
                "subscribe",
                "log",
                "-from=oldest",
                &file,
                "-count=2",
                "-timeout=30s",
            ],
        );
        assert_eq!(read, (true, format!("{round}a\n{round}b\n")));
    }
    assert_eq!(
        thane(&alone, &["subscribe", "log", &file, "-timeout=50ms"]),
        (false, "No message arrived on 'log' for 50ms.\n".to_owned())
    );
    let mut waiting = command(&alone, &["subscribe", "log"]);
    let waiting = waiting
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    assert!(thane(&alone, &["topics", "delete", "log"]).0);
    // The subscriber is notified of the deletion immediately, or finds that the topic is gone.
    let ended: Output = waiting.wait_with_output().unwrap();
    assert!(
        !ended.status.success()
            && ended.stdout.is_empty()
            && String::from_utf8_lossy(&ended.stderr).contains("there is no topic"),
        "{ended:?}"
    );
    assert!(thane(&alone, &["topics", "create", "log"]).0);
    let (is_done, printed): (bool, String) =
        thane(&alone, &["subscribe", "log", "-from=yesterday"]);
    assert!(
        !is_done && printed.contains("\"yesterday\" is no cursor"),
        "{printed}"
    );
}

#[test]
fn an_empty_cursor_file_counts_as_none_and_belongs_to_one_reader() {
    let cursor: Scratch = Scratch::new();
    let alone: Agent = agent("alone", None, &[]);
    assert!(thane(&alone, &["topics", "create", "log"]).0);
    fs::write(cursor.path(), "").unwrap();
    let file = format!("-cursor-file={}", cursor.path());
    for (line, expected) in [("v1", ""), ("v2", "v1\n"), ("v3", "v2\n")] {
        assert_eq!(
            thane(&alone, &["subscribe", "log", &file, "-until-now"]),
            (true, expected.to_owned())
        );
        assert!(thane(&alone, &["publish", "log", line]).0);
    }
    let mut first = command(&alone, &["subscribe", "log", &file])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut shown = [0; 3];
    first
        .stdout
        .as_mut()
        .unwrap()
        .read_exact(&mut shown)
        .unwrap();
    assert_eq!(&shown, b"v3\n");
    let second = command(&alone, &["subscribe", "log", &file])
        .output()
        .unwrap();
    assert!(
        !second.status.success() && format!("{second:?}").contains("is in use by another command"),
        "{second:?}"
    );
    first.kill().unwrap();
    first.wait().unwrap();
}

#[test]
fn a_subscriber_that_changes_agents_reads_each_message_once() {
    let cursor = Scratch::new();
    let file = format!("-cursor-file={}", cursor.path());
    let first = agent("first", None, &[]);
    let second = agent("second", Some(&first), &[]);
    assert!(thane(&first, &["topics", "create", "log"]).0);
    wait_for_topic(&second, "log");
    for (round, reader) in [&first, &second, &second, &first].into_iter().enumerate() {
        for publisher in [&first, &second] {
            assert!(publish_lines(
                publisher,
                "log",
                format!("{round}\n{round}\n").as_bytes()
            ));
        }
        let read = command(
            reader,
            &["subscribe", "log", "-from=oldest", "-count=4", &file],
        )
        .output()
        .unwrap();
        let stdout = String::from_utf8_lossy(&read.stdout);
        let stderr = String::from_utf8_lossy(&read.stderr);
        assert_eq!((&*stdout, &*stderr), (&*format!("{round}\n").repeat(4), ""));
    }
}

#[test]
fn a_cursor_from_another_topic_loses_nothing_and_causes_a_warning() {
    let cursor: Scratch = Scratch::new();
    let alone: Agent = agent("alone", None, &[]);
    let file = format!("-cursor-file={}", cursor.path());
    for topic in ["one", "other"] {
        assert!(thane(&alone, &["topics", "create", topic]).0);
        assert!(publish_lines(&alone, topic, b"v1\nv2\n"));
        let read = command(
            &alone,
            &["subscribe", topic, "-from=oldest", &file, "-count=2"],
        )
        .output()
        .unwrap();
        assert_eq!(
            (read.status.success(), &read.stdout[..]),
            (true, &b"v1\nv2\n"[..])
        );
        let noted = String::from_utf8(read.stderr).unwrap();
        assert_eq!(
            noted.contains("the cursor belongs to another topic"),
            topic == "other",
            "{noted}"
        );
    }
}

#[test]
fn an_agent_without_topics_reports_that_they_are_disabled() {
    let without: Agent = agent(
        "without",
        None,
        &["-disable-topics", "-event-handler=topic:deploys=true"],
    );
    without.wait_for("The handler of topic 'deploys' will never run");
    let (is_done, printed): (bool, String) = thane(&without, &["topics"]);
    assert!(
        !is_done && printed.contains("it runs with disable_topics"),
        "{printed}"
    );
}

#[test]
fn a_subscriber_that_is_far_behind_stops_and_resumes_at_the_exact_message() {
    let directory = tempfile::tempdir().unwrap();
    let file = format!("-cursor-file={}", directory.path().join("cursor").display());
    let agent = agent("a", None, &[]);
    assert!(thane(&agent, &["topics", "create", "t", "-keep=20000"]).0);
    let numbers: Vec<_> = (0..15_000).map(|number| number.to_string()).collect();
    let lines = numbers.join("\n") + "\n";
    assert!(publish_lines(&agent, "t", lines.as_bytes()));

    let (_, first) = thane(
        &agent,
        &["subscribe", "t", "-from=oldest", "-count=2500", &file],
    );
    let (_, rest) = thane(&agent, &["subscribe", "t", "-until-now", &file]);
    assert_eq!(first.lines().count(), 2500);
    assert_eq!(first + &rest, lines);
}
