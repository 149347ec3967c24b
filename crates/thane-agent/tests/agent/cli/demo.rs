//! `thane demo --plain` runs all its steps, and `--keep` leaves a working cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead as _, BufReader};
use std::net::UdpSocket;
use std::process::{Command, Stdio};

#[cfg(unix)]
use crate::support::terminal::OnTerminal;
use crate::support::{Reaped, program, thane};

#[test]
fn each_step_of_the_demo_runs_and_is_printed() {
    let answer = thane(&["demo", "--plain"], &BTreeMap::new());
    let story = &answer.stdout;
    assert_eq!(
        (answer.exit_code, answer.stderr.as_str()),
        (Some(0), ""),
        "{story}"
    );
    let mut rest = story.as_str();
    for told in [
        "ok   started: all three agents respond",
        "ok   joined: each agent sees three members alive",
        "ok   observed: ash and birch observe cedar",
        "ok   stopped: cedar is dead",
        "sees: cedar failed",
        "ok   failed: both other agents declared it failed in ",
        " ms (",
        "ok   back: each agent sees three members alive again",
        "ok   event: all three agents received it",
        "sees: cedar left",
        "sees: birch left",
        "ok   left: all three left one by one, with exit code 0",
        "All 8 steps completed",
    ] {
        let at = rest
            .find(told)
            .unwrap_or_else(|| panic!("{told:?} is missing or out of order: {story}"));
        rest = &rest[at + told.len()..];
    }
    for observer in ["ash", "birch", "cedar"] {
        assert!(
            story.contains(&format!(
                "{observer} sees: user event 'deploy' with 'v1.2.3'"
            )),
            "{story}"
        );
    }
    assert!(
        !story.contains('\u{1b}'),
        "plain lines have no escapes: {story:?}"
    );
}

/// On the smallest common terminal size, no line overflows and the table stays visible until the
/// end.
#[cfg(unix)]
#[test]
fn the_demo_fits_on_a_small_terminal() {
    let mut program = program();
    let terminal = OnTerminal::start(program.arg("demo").env("TERM", "xterm"), 80);
    let (exit_code, shown) = terminal.finish();
    assert_eq!(exit_code, Some(0), "{shown}");
    // Each frame is drawn over the previous one, starting at the line that the cursor returns to.
    let frames: Vec<String> = shown.split("A\r").map(plain).collect();
    assert!(frames.len() > 20, "{shown:?}");
    for frame in &frames {
        assert!(frame.lines().count() <= 24, "{frame}");
        assert!(
            frame.lines().all(|line| line.chars().count() <= 80),
            "{frame}"
        );
        assert!(
            frame.contains("  MEMBER  ADDRESS ") && frame.contains("cedar SEES  TAGS"),
            "{frame}"
        );
    }
    let last = frames.last().unwrap();
    assert!(
        last.contains("[x] left ") && last.contains("> All 8 steps completed"),
        "{last}"
    );
    assert_eq!(
        last.lines()
            .filter(|line| line.contains("  left     -"))
            .count(),
        3,
        "{last}"
    );
}

/// Returns the visible text of a frame, without escape sequences, including a partial sequence at
/// the end.
#[cfg(unix)]
fn plain(frame: &str) -> String {
    let mut parts = frame.split('\u{1b}');
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |text, part| {
        let end = part
            .find(|it: char| it.is_ascii_alphabetic())
            .map_or(part.len(), |end| end + 1);
        text + &part[end..]
    })
}

/// Returns the commands that `--keep` prints, verbatim.
fn commands(story: &str) -> Vec<Vec<String>> {
    let program = env!("CARGO_BIN_EXE_thane");
    let command = |line: &str| {
        let rest = line.trim_start().strip_prefix(program)?;
        Some(rest.split_whitespace().map(String::from).collect())
    };
    story.lines().filter_map(command).collect()
}

/// The processes of a kept cluster. They are killed on drop, in case they failed to leave.
struct Kept(Vec<String>);

impl Drop for Kept {
    fn drop(&mut self) {
        // Ignore errors: the processes have usually exited already.
        _ = Command::new("kill")
            .arg("-9")
            .args(&self.0)
            .stderr(Stdio::null())
            .status();
    }
}

#[cfg(unix)]
#[test]
fn a_kept_cluster_does_what_its_instructions_say() {
    let answer = thane(&["demo", "--plain", "--keep"], &BTreeMap::new());
    let id = |line: &str| {
        Some(
            line.split_once("  process ")?
                .1
                .split_whitespace()
                .next()?
                .to_owned(),
        )
    };
    let kept = Kept(answer.stdout.lines().filter_map(id).collect());
    assert_eq!((answer.exit_code, kept.0.len()), (Some(0), 3), "{answer:?}");
    let commands = commands(&answer.stdout);
    let names: Vec<&str> = commands.iter().map(|command| command[0].as_str()).collect();
    assert_eq!(
        names,
        [
            "members", "monitor", "event", "tags", "info", "leave", "leave", "leave"
        ],
        "{answer:?}"
    );
    for command in &commands {
        if command[0] == "monitor" {
            let mut monitor = Reaped(
                program()
                    .args(command)
                    .stdout(Stdio::piped())
                    .spawn()
                    .unwrap(),
            );
            let mut lines = BufReader::new(monitor.0.stdout.take().unwrap())
                .lines()
                .map(Result::unwrap);
            assert!(
                lines.any(|line| line.contains("EventMemberJoin: cedar")),
                "the agent's log"
            );
            continue;
        }
        let outcome = thane(command, &BTreeMap::new());
        assert_eq!(outcome.exit_code, Some(0), "{command:?}: {outcome:?}");
        if command[0] == "members" {
            let alive = outcome
                .stdout
                .lines()
                .filter(|line| line.contains("  alive  "))
                .count();
            assert_eq!(alive, 3, "{outcome:?}");
        }
    }
    let logs = answer
        .stdout
        .lines()
        .find_map(|line| line.trim().strip_prefix("logs in "))
        .unwrap();
    assert_eq!(std::fs::read_dir(logs).unwrap().count(), 3);
    std::fs::remove_dir_all(logs).unwrap();
}

#[cfg(unix)]
#[test]
fn an_interrupted_demonstration_stops_its_agents() {
    let mut command = program();
    command
        .args(["demo", "--plain"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut demo = Reaped(command.spawn().unwrap());
    let mut lines = BufReader::new(demo.0.stdout.take().unwrap())
        .lines()
        .map(Result::unwrap);
    let before: Vec<String> = lines
        .by_ref()
        .take_while(|line| !line.contains("Killing cedar"))
        .collect();
    let address = |line: &String| {
        line.split_whitespace()
            .find(|word| word.starts_with("127.0.0.1:"))
            .map(String::from)
    };
    // Skip the address in the sentence about the join, which ends with a period.
    let addresses: BTreeSet<String> = before
        .iter()
        .filter_map(address)
        .filter(|word| !word.ends_with('.'))
        .collect();
    assert_eq!(addresses.len(), 3, "{before:?}");
    assert!(
        Command::new("kill")
            .args(["-INT", &demo.0.id().to_string()])
            .status()
            .unwrap()
            .success()
    );
    lines.for_each(drop);
    let errors = io::read_to_string(demo.0.stderr.take().unwrap()).unwrap();
    assert_eq!(errors, "Interrupted; all three agents are stopped.\n");
    assert_eq!(demo.exit_code(), Some(1));
    for address in addresses {
        UdpSocket::bind(&address)
            .unwrap_or_else(|error| panic!("an agent still holds {address}: {error}"));
    }
}

#[test]
fn the_stories_of_locks_and_cells_come_to_their_ends() {
    for (story, lines) in [
        ("locks", &["higher token, so it rejects token"][..]),
        ("cells", &["never merge", "asia  missed"]),
    ] {
        let output = program().args(["demo", story]).output().unwrap();
        let shown = String::from_utf8_lossy(&output.stdout);
        assert!(
            output.status.success() && lines.iter().all(|line| shown.contains(line)),
            "{output:?}"
        );
    }
}
