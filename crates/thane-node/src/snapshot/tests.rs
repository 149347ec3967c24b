use std::fs;
use std::sync::Arc;

use tempfile::tempdir;
use thane_test_support::wait_until;

use super::*;

fn alive(name: &str) -> Record {
    Record::Alive(Peer {
        name: name.into(),
        addr: "127.0.0.1:7946".parse().unwrap(),
    })
}

fn names(path: &Path) -> Vec<Arc<str>> {
    let opened = open(path.to_owned(), false).unwrap();
    opened
        .log
        .restored("nobody")
        .alive
        .into_iter()
        .map(|peer| peer.name)
        .collect()
}

/// Waits until the file contains `what`.
fn wait_for(path: &Path, what: &str) {
    wait_until(&format!("{what:?} in {}", path.display()), || {
        fs::read_to_string(path).is_ok_and(|text| text.contains(what))
    });
}

#[tokio::test]
async fn records_are_flushed_automatically_and_read_back() {
    let directory = tempdir().unwrap();
    let path = directory.path().join("snapshot");
    let mut writer = open(path.clone(), false).unwrap().start().unwrap();
    writer.hand_over(alive("a"));
    wait_for(&path, "alive: a 127.0.0.1:7946\n");
    // No later record triggers the flush, so the timer must.
    writer.hand_over(alive("b"));
    wait_for(&path, "alive: b 127.0.0.1:7946\n");
    writer.hand_over(Record::Gone("a".into()));
    writer.finish().await;
    assert_eq!(
        fs::read_to_string(&path).unwrap(),
        "alive: a 127.0.0.1:7946\nalive: b 127.0.0.1:7946\nnot-alive: a\n"
    );
    assert_eq!(names(&path), ["b".into()]);
}

#[test]
fn a_line_that_was_cut_off_is_removed_before_the_next_is_written() {
    let directory = tempdir().unwrap();
    let path = directory.path().join("snapshot");
    fs::write(&path, "alive: a 127.0.0.1:7946\nalive: b 127.").unwrap();
    assert_eq!(names(&path), ["a".into()]);
    assert_eq!(
        fs::read_to_string(&path).unwrap(),
        "alive: a 127.0.0.1:7946\n"
    );
}

#[test]
fn a_compaction_that_was_cut_off_between_its_last_steps_loses_nothing() {
    let directory = tempdir().unwrap();
    let path = directory.path().join("snapshot");
    let compact = files::with_suffix(&path, ".compact");
    fs::write(&compact, "alive: a 127.0.0.1:7946\nclock: 3\n").unwrap();
    assert_eq!(names(&path), ["a".into()]);
    assert!(!compact.exists());
    // If the main file exists, a compaction file next to it is stale or incomplete.
    fs::write(&compact, "alive: b 127.0.0.1:7946\n").unwrap();
    assert_eq!(names(&path), ["a".into()]);
}

/// None of these files may be truncated, either immediately or by a later write.
#[tokio::test]
async fn a_file_that_is_something_else_is_refused_and_stays_as_it_is() {
    let directory = tempdir().unwrap();
    let path = directory.path().join("snapshot");
    for (content, kind) in [
        (
            "[\"MDEyMzQ1Njc4OWFiY2RlZg==\"]",
            "a JSON list, such as a keyring",
        ),
        (
            "{\n  \"node_name\": \"a\"\n}\n",
            "a JSON file, such as a configuration",
        ),
        (&"a line of my notes\n".repeat(20_000), "a text file"),
    ] {
        fs::write(&path, content).unwrap();
        let refused = open(path.clone(), false).unwrap_err().to_string();
        assert!(
            refused.contains(&format!(
                "is not a snapshot but {kind}, and was left unchanged; give"
            )),
            "{refused}"
        );
        assert_eq!(fs::read_to_string(&path).unwrap(), content);
        // Nor is it mistaken for a leftover from a compaction, or overwritten by one.
        let compact = files::with_suffix(&path, ".compact");
        fs::rename(&path, &compact).unwrap();
        let mut writer = open(path.clone(), false).unwrap().start().unwrap();
        for number in 0..10_000 {
            writer.hand_over(alive(&format!("a-rather-long-name-{}", number % 7)));
            writer.hand_over(Record::Gone(
                format!("a-rather-long-name-{}", number % 7).as_str().into(),
            ));
        }
        writer.finish().await;
        assert_eq!(fs::read_to_string(&compact).unwrap(), content);
        fs::remove_file(&path).unwrap();
        fs::remove_file(&compact).unwrap();
    }
    let refused = open("/dev/null".into(), false).unwrap_err().to_string();
    assert!(
        refused.contains("/dev/null is not a regular file; give the snapshot"),
        "{refused}"
    );
}

#[tokio::test]
async fn a_second_node_does_not_get_the_file_of_the_first() {
    let directory = tempdir().unwrap();
    let path = directory.path().join("snapshot");
    let writer = open(path.clone(), false).unwrap().start().unwrap();
    let second = {
        let path = path.clone();
        std::thread::spawn(move || open(path, false).map(|_opened| ()))
    };
    let refused = second.join().unwrap().unwrap_err().to_string();
    assert!(
        refused.contains("snapshot is in use by another agent or node"),
        "{refused}"
    );
    writer.finish().await;
    open(path, false).unwrap();
}

/// If the snapshot is a link, for example to another disk, the compacted file goes to its target
/// and the link remains.
#[cfg(unix)]
#[tokio::test]
async fn a_link_to_a_snapshot_stays_a_link() {
    let directory = tempdir().unwrap();
    let link = directory.path().join("link");
    let real = directory.path().join("snapshot");
    fs::write(&real, "alive: a 127.0.0.1:7946\n".repeat(20_000)).unwrap();
    std::os::unix::fs::symlink("snapshot", &link).unwrap();
    let mut writer = open(link.clone(), false).unwrap().start().unwrap();
    writer.hand_over(alive("b"));
    writer.finish().await;
    assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
    assert!(
        fs::read_to_string(&real)
            .unwrap()
            .starts_with("alive: a 127.0.0.1:7946\nalive: b")
    );
}

#[tokio::test]
async fn a_long_file_is_compacted_to_the_same_state() {
    let directory = tempdir().unwrap();
    let path = directory.path().join("snapshot");
    fs::write(&path, "alive: a 127.0.0.1:7946\n".repeat(20_000)).unwrap();
    let mut writer = open(path.clone(), false).unwrap().start().unwrap();
    writer.hand_over(Record::Marks(Marks {
        member: 2,
        event: 7,
        declined: 0,
        query: 0,
        incarnation: 3,
    }));
    writer.finish().await;
    let text = fs::read_to_string(&path).unwrap();
    assert_eq!(
        text,
        "alive: a 127.0.0.1:7946\nclock: 2\nevent-clock: 7\nquery-clock: 0\n# incarnation: 3\n"
    );
    assert!(!files::with_suffix(&path, ".compact").exists());
}

/// If the compacted file cannot be created, the old file keeps growing and nothing is lost.
#[tokio::test]
async fn a_file_that_cannot_be_compacted_is_written_on() {
    let directory = tempdir().unwrap();
    let path = directory.path().join("snapshot");
    let long = "alive: a 127.0.0.1:7946\n".repeat(20_000);
    fs::write(&path, &long).unwrap();
    // Block the compacted file's path with a directory.
    fs::create_dir_all(files::with_suffix(&path, ".compact").join("in the way")).unwrap();
    let mut writer = open(path.clone(), false).unwrap().start().unwrap();
    writer.hand_over(alive("b"));
    wait_for(&path, "alive: b 127.0.0.1:7946\n");
    writer.hand_over(alive("c"));
    writer.finish().await;
    assert_eq!(
        fs::read_to_string(&path).unwrap(),
        format!("{long}alive: b 127.0.0.1:7946\nalive: c 127.0.0.1:7946\n")
    );
}

#[tokio::test]
async fn a_deleted_file_is_rewritten_in_full() {
    let directory = tempdir().unwrap();
    let path = directory.path().join("snapshot");
    let mut writer = open(path.clone(), false).unwrap().start().unwrap();
    writer.hand_over(alive("a"));
    wait_for(&path, "alive: a");
    fs::remove_file(&path).unwrap();
    writer.hand_over(alive("b"));
    writer.finish().await;
    assert_eq!(names(&path), ["a".into(), "b".into()]);
}

/// Simulates a full disk with a device that rejects all writes.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn unwritten_data_is_kept_until_the_disk_has_space() {
    let directory = tempdir().unwrap();
    let path = directory.path().join("snapshot");
    fs::write(&path, "").unwrap();
    let opened = open(path.clone(), false).unwrap();
    let full = OpenOptions::new().append(true).open("/dev/full").unwrap();
    let mut writer = Writer {
        is_writable: true,
        path: path.clone(),
        file: full,
        log: opened.log,
        bytes: 0,
        backoff: Backoff::new(FLUSH_INTERVAL, RETRY_MAX),
        retry_at: None,
        compact_after: None,
        unwritable_logged: 0,
        measured: Measured::default(),
        _claim: opened.claim,
    };
    writer.log.record(alive("a"));
    writer.flush();
    assert!(writer.retry_at.is_some());
    assert!(writer.log.is_dirty(), "the unwritten data is kept");
    // There is no retry until the backoff has elapsed.
    writer.retry_at = Some(Instant::now() + Duration::from_secs(3600));
    writer.file = opened.file;
    writer.flush();
    assert_eq!(fs::read_to_string(&path).unwrap(), "");
    writer.retry_at = Some(Instant::now());
    writer.log.record(alive("b"));
    writer.flush();
    assert!(writer.retry_at.is_none());
    drop(writer);
    assert_eq!(names(&path), ["a".into(), "b".into()]);
}

#[tokio::test]
async fn a_queue_that_is_full_is_made_up_for_with_the_whole_state() {
    let (records, received) = sync_channel(1);
    let (_done, finished) = oneshot::channel();
    let mut writer = SnapshotWriter {
        records,
        thread: std::thread::spawn(|| ()).into(),
        finished,
        marks: Marks::default(),
        skipped_version: 0,
        ledger_version: 0,
        given_up: 0,
        lost: 0,
        left: false,
        behind: None,
        previous: None,
        measured: Measured::default(),
    };
    assert!(writer.hand_over(alive("a")));
    assert!(!writer.hand_over(alive("b")));
    assert_eq!(writer.lost(), 1);
    assert_eq!(received.recv().unwrap(), alive("a").into());
    let config = thane_core::Config::lan("c", "127.0.0.1:7946".parse().unwrap());
    let core =
        thane_core::Node::new(config, thane_core::Seed::from(1), thane_core::Time::ZERO).unwrap();
    writer.marks = core.marks();
    writer.behind = Some(Instant::now().checked_sub(FLUSH_INTERVAL).unwrap());
    writer.catch_up(&core);
    assert_eq!(
        received.recv().unwrap(),
        Record::Everything(core.to_restore()).into()
    );
    assert!(writer.behind.is_none());
}

/// Once a lost member is reported to have left, the node does not look for it after a restart
/// either.
#[tokio::test]
async fn a_lost_member_that_is_given_up_is_given_up_in_the_file() {
    let directory = tempdir().unwrap();
    let path = directory.path().join("snapshot");
    fs::write(&path, "# lost: b 10.0.0.2:7946\n# lost: c 10.0.0.3:7946\n").unwrap();
    let opened = open(path.clone(), false).unwrap();
    let config = thane_core::Config::lan("a", "127.0.0.1:7946".parse().unwrap());
    let mut core =
        thane_core::Node::new(config, thane_core::Seed::from(1), thane_core::Time::ZERO).unwrap();
    core.restore(thane_core::Time::ZERO, opened.log.restored("a"));
    let mut writer = opened.start().unwrap();
    core.force_leave(thane_core::Time::ZERO, "b", thane_core::Prune::Keep)
        .unwrap();
    writer.catch_up(&core);
    writer.finish().await;
    let restored = open(path, false).unwrap().log.restored("a");
    let lost: Vec<&str> = restored.lost.iter().map(|peer| &*peer.name).collect();
    assert_eq!(lost, ["c"]);
}

#[tokio::test]
async fn members_that_departed_while_the_node_was_down_are_recorded_as_lost() {
    use thane_core::Time;
    use thane_wire::gossip::{Alive, Message};

    let directory = tempdir().unwrap();
    let lines = "alive: b 10.0.0.2:7946\nalive: c 10.0.0.3:7946\n# failed: d 10.0.0.4:7946\n";
    fs::write(directory.path().join("snapshot"), lines).unwrap();
    let opened = open(directory.path().join("snapshot"), false).unwrap();
    let config = thane_core::Config::lan("a", "127.0.0.1:7946".parse().unwrap());
    let mut core = thane_core::Node::new(config, thane_core::Seed::from(1), Time::ZERO).unwrap();
    core.restore(Time::ZERO, opened.log.restored("a"));
    let mut writer = opened.start().unwrap();
    writer.previous.as_mut().unwrap().until = tokio::time::Instant::now();
    writer.catch_up(&core);
    assert!(
        writer.previous.is_some(),
        "a node that is alone keeps all members"
    );

    let mut packet = Vec::new();
    let versions = &[1, 5, 2, 2, 5, 4];
    Message::Alive(Alive {
        incarnation: 1,
        node: "b",
        addr: &[10, 0, 0, 2],
        port: 7946,
        meta: None,
        versions,
    })
    .encode(&mut packet);
    core.handle_packet(Time::ZERO, "10.0.0.2:7946".parse().unwrap(), packet.into());
    writer.catch_up(&core);
    writer.finish().await;
    let Restored {
        alive,
        failed,
        lost,
        ..
    } = open(directory.path().join("snapshot"), false)
        .unwrap()
        .log
        .restored("a");
    let names = |peers: Vec<Peer>| peers.iter().map(|peer| &*peer.name).collect::<String>();
    assert_eq!([alive, failed, lost].map(names), ["b", "", "cd"]);
}

#[test]
fn a_file_that_cannot_be_opened_is_named_in_serfs_words() {
    let directory = tempdir().unwrap();
    let path = directory.path().join("missing").join("snapshot");
    let error = open(path.clone(), false).unwrap_err();
    assert_eq!(
        error.to_string(),
        format!(
            "Failed to setup snapshot: failed to open snapshot: open {}: no such file or directory",
            path.display()
        )
    );
}

// ---- SF-333: cut off or damaged anywhere ----

/// The history of a few members, as snapshot lines.
const LIFE: [&str; 14] = [
    "alive: alpha 10.0.0.1:7946",
    "alive: bravo 10.0.0.2:7946",
    "clock: 3",
    "# incarnation: 2",
    "alive: charlie 10.0.0.3:7946",
    "not-alive: bravo",
    "# failed: bravo 10.0.0.2:7946",
    "event-clock: 7",
    "alive: delta [2001:db8::4]:7946",
    "not-alive: alpha",
    "query-clock: 5",
    "coordinate: {}",
    "alive: bravo 10.0.0.22:7946",
    "event-clock: 9",
];

/// The expected state after this many lines, computed without the parser: alive members, failed
/// members and the three clocks.
fn said_by(lines: usize) -> (Vec<String>, Vec<String>, [u64; 3]) {
    let mut alive = std::collections::BTreeMap::new();
    let mut failed = std::collections::BTreeMap::new();
    let mut clocks = [0; 3];
    for line in 1..=lines {
        match line {
            1 => _ = alive.insert("alpha", "10.0.0.1:7946"),
            2 => _ = alive.insert("bravo", "10.0.0.2:7946"),
            3 => clocks[0] = 3,
            5 => _ = alive.insert("charlie", "10.0.0.3:7946"),
            6 => _ = alive.remove("bravo"),
            7 => _ = failed.insert("bravo", "10.0.0.2:7946"),
            8 => clocks[1] = 7,
            9 => _ = alive.insert("delta", "[2001:db8::4]:7946"),
            10 => _ = alive.remove("alpha"),
            11 => clocks[2] = 5,
            13 => {
                failed.remove("bravo");
                alive.insert("bravo", "10.0.0.22:7946");
            }
            14 => clocks[1] = 9,
            _ => {}
        }
    }
    let list = |of: std::collections::BTreeMap<&str, &str>| {
        of.iter()
            .map(|(name, addr)| format!("{name} {addr}"))
            .collect()
    };
    (list(alive), list(failed), clocks)
}

fn texts(peers: &[Peer]) -> Vec<String> {
    peers
        .iter()
        .map(|peer| format!("{} {}", peer.name, peer.addr))
        .collect()
}

/// Starts a node from the restored state. The node asserts its own invariants.
fn start_node(restored: Restored) {
    let config = thane_core::Config::lan("c", "127.0.0.1:7946".parse().unwrap());
    let mut node =
        thane_core::Node::new(config, thane_core::Seed::from(1), thane_core::Time::ZERO).unwrap();
    node.restore(thane_core::Time::ZERO, restored);
    while node.poll_output().is_some() {}
}

#[test]
fn sf_333_a_snapshot_truncated_at_any_byte_keeps_its_complete_lines_and_stays_writable() {
    let directory = tempdir().unwrap();
    let path = directory.path().join("snapshot");
    let whole = LIFE.map(|line| format!("{line}\n")).concat();
    for end in 0..=whole.len() {
        // A failed write may also leave trailing garbage.
        for tail in ["", "\0\0\0\0", "\u{fffd}x"] {
            fs::write(&path, [&whole.as_bytes()[..end], tail.as_bytes()].concat()).unwrap();
            let lines = whole[..end].matches('\n').count();
            let (alive, failed, [member, event, query]) = said_by(lines);
            let opened = open(path.clone(), false).unwrap();
            let restored = opened.log.restored("c");
            assert_eq!(
                (texts(&restored.alive), texts(&restored.failed)),
                (alive.clone(), failed),
                "{end} bytes"
            );
            let Marks {
                member: m,
                event: e,
                query: q,
                ..
            } = restored.marks;
            assert_eq!([m, e, q], [member, event, query], "{end} bytes");
            start_node(restored);
            // The next line must not be joined to the truncated one.
            let mut log = opened.log;
            log.record(Record::Alive(Peer {
                name: "echo".into(),
                addr: "10.0.0.5:7946".parse().unwrap(),
            }));
            let mut file = opened.file;
            file.write_all(log.to_append()).unwrap();
            drop(opened.claim);
            let again = open(path.clone(), false).unwrap().log.restored("c");
            let mut expected = alive;
            expected.push("echo 10.0.0.5:7946".to_owned());
            assert_eq!(texts(&again.alive), expected, "{end} bytes");
        }
    }
}

/// A damaged byte loses its own line, plus the next one if it was the line break. It never affects
/// other lines or prevents startup.
#[test]
fn sf_333_a_damaged_byte_costs_no_more_than_its_line() {
    let directory = tempdir().unwrap();
    let path = directory.path().join("snapshot");
    // One line per member, so that no line cancels another.
    let names = ["alpha", "bravo", "charlie", "delta", "echo"];
    let lines = names.map(|name| match name {
        "delta" => "# failed: delta 10.0.0.9:7946\n".to_owned(),
        name => format!("alive: {name} 10.0.0.9:7946\n"),
    });
    let whole = lines.concat();
    let mut at = 0;
    for (damaged, line) in lines.iter().enumerate() {
        for _ in 0..line.len() {
            for byte in [0, b'\n', b' ', b'#', b'0', 0xff, b'\r'] {
                let mut bytes = whole.clone().into_bytes();
                bytes[at] = byte;
                fs::write(&path, &bytes).unwrap();
                let restored = open(path.clone(), false).unwrap().log.restored("c");
                let known: Vec<&str> = restored
                    .alive
                    .iter()
                    .chain(&restored.failed)
                    .map(|peer| &*peer.name)
                    .collect();
                let lost = if whole.as_bytes()[at] == b'\n' {
                    damaged..=damaged + 1
                } else {
                    damaged..=damaged
                };
                for (i, name) in names.iter().enumerate() {
                    assert!(
                        lost.contains(&i) || known.contains(name),
                        "{name} with {byte} at {at}: {known:?}"
                    );
                }
                start_node(restored);
            }
            at += 1;
        }
    }
}

// ---- kill -9 ----

#[cfg(unix)]
mod killed {
    use std::collections::BTreeMap;
    use std::net::SocketAddr;

    use super::*;
    use crate::killed::{Victim, moments, orders, report_step};

    /// The number of members, which join, fail and leave in turn.
    const MEMBERS: u64 = 40;
    /// How often the victim is killed.
    const ROUNDS: usize = 6;
    /// Allowance for a busy machine, on top of the half-second flush interval.
    const SLACK: Duration = Duration::from_secs(2);

    /// Names are long, so that the file is compacted repeatedly.
    fn name(step: u64) -> String {
        format!("member-{}-{}", step % MEMBERS, "x".repeat(150))
    }

    /// An address that encodes its step.
    fn addr(step: u64) -> SocketAddr {
        let [.., a, b, c] = step.to_be_bytes();
        ([10, a, b, c], 7946).into()
    }

    fn record_of(step: u64) -> Record {
        let peer = Peer {
            name: name(step).as_str().into(),
            addr: addr(step),
        };
        match step / MEMBERS % 3 {
            0 => Record::Alive(peer),
            1 => Record::Failed(peer),
            _ => Record::Gone(peer.name),
        }
    }

    /// The state after some number of steps: each member's address and whether it is alive, by
    /// name.
    type Known = BTreeMap<String, (SocketAddr, bool)>;

    fn take_step(known: &mut Known, step: u64) {
        match step / MEMBERS % 3 {
            0 => _ = known.insert(name(step), (addr(step), true)),
            1 => _ = known.insert(name(step), (addr(step), false)),
            _ => _ = known.remove(&name(step)),
        }
    }

    /// The victim: writes as fast as it can, a burst at a time.
    #[test]
    fn victim() {
        let Some((path, from)) = orders() else { return };
        let mut writer = open(path, false).unwrap().start().unwrap();
        let mut hand_over = |record: Record| {
            // The driver would drop the record and catch up later, but this test needs every record
            // in order.
            while !writer.hand_over(record.clone()) {
                std::thread::sleep(Duration::from_millis(1));
            }
        };
        for step in from.. {
            hand_over(record_of(step));
            hand_over(Record::Marks(Marks {
                event: step,
                ..Marks::default()
            }));
            if step % 100 == 0 {
                report_step(step);
                std::thread::sleep(Duration::from_millis(20));
            }
        }
    }

    /// Kills the writer at random moments while it appends and compacts. The file must always be
    /// readable, and reflect a consistent state from shortly before the kill. Nothing that it
    /// previously held may be lost.
    #[test]
    fn a_node_killed_at_any_moment_keeps_what_it_had_saved() {
        let directory = tempdir().unwrap();
        let path = directory.path().join("snapshot");
        let mut known = Known::new();
        let mut last = 0;
        let mut seen = 0;
        let mut compacted = 0;
        for wait in moments(ROUNDS, Duration::from_secs(4)) {
            let victim = Victim::start("snapshot::tests::killed::victim", &path, last + 1);
            let (_, begun) = victim.first_step();
            // The longest time that this process stalled. The victim's writer may have stalled with
            // it.
            let mut stall = Duration::ZERO;
            let mut last_look = begun;
            let mut longest = 0;
            while begun.elapsed() < wait {
                stall = stall.max(last_look.elapsed());
                last_look = Instant::now();
                // Anything that is visible in the file counts as saved.
                if let Ok(content) = fs::read(&path) {
                    let marks = SnapshotLog::replay(&content, false).log.restored("").marks;
                    assert!(
                        marks.event >= seen,
                        "the file went back from {seen} to {}",
                        marks.event
                    );
                    seen = marks.event;
                    compacted += usize::from((content.len() as u64) < longest);
                    longest = content.len() as u64;
                }
                std::thread::sleep(Duration::from_millis(7));
            }
            let (output, end) = victim.kill();
            let reported =
                output.before(end, FLUSH_INTERVAL + SLACK + stall.max(last_look.elapsed()));
            let restored = open(path.clone(), false).unwrap().log.restored("");
            let event = restored.marks.event;
            assert!(
                event >= seen && event >= reported,
                "saved {event}; seen {seen}, told {reported}"
            );
            seen = event;
            // The members may be a few lines ahead of the clock, which is written after them.
            let found: Known = restored
                .alive
                .iter()
                .map(|peer| (peer, true))
                .chain(restored.failed.iter().map(|peer| (peer, false)))
                .map(|(peer, alive)| (peer.name.to_string(), (peer.addr, alive)))
                .collect();
            while last < event {
                last += 1;
                take_step(&mut known, last);
            }
            let ahead = (0..=2 * RECORDS_MAX as u64).find(|_| {
                let is_it = known == found;
                if !is_it {
                    last += 1;
                    take_step(&mut known, last);
                }
                is_it
            });
            assert!(
                ahead.is_some(),
                "the file matches no state after step {event}"
            );
        }
        println!("{last} steps, {compacted} compactions seen");
        assert!(compacted > 0, "no compaction was observed");
    }
}

#[tokio::test]
async fn a_file_that_was_read_only_at_the_start_is_written_once_that_is_possible() {
    let directory = tempdir().unwrap();
    let path = directory.path().join("snapshot");
    fs::write(&path, "alive: a 127.0.0.1:7946\nalive: trunc").unwrap();
    let opened = open_read_only(path.clone(), false).unwrap();
    assert_eq!(opened.restored("own").alive.len(), 1);

    let mut writer = opened.start().unwrap();
    writer.hand_over(alive("b"));
    writer.finish().await;
    assert_eq!(names(&path), ["a".into(), "b".into()]);
}
