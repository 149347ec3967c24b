use std::fs;

use bytes::Bytes;
use tempfile::tempdir;
use thane_core::recording::{Entry, Recording};

use super::*;

fn config() -> Config {
    Config::lan("a", "127.0.0.1:7946".parse().unwrap())
}

fn packet(bytes: usize) -> Input {
    Input::Packet {
        from: "127.0.0.2:7946".parse().unwrap(),
        packet: Bytes::from(vec![7; bytes]),
    }
}

/// Returns the number of inputs in a recording, and how it ends.
fn read(file: &[u8]) -> (u64, Option<End>) {
    let mut recording = Recording::open(file).unwrap();
    let mut inputs = 0;
    while let Some(entry) = recording.next_entry().unwrap() {
        inputs += u64::from(matches!(entry, Entry::Input { .. }));
    }
    (inputs, recording.end())
}

#[tokio::test]
async fn a_disk_that_does_not_keep_up_ends_the_recording_without_a_gap() {
    let directory = tempdir().unwrap();
    let path = directory.path().join("trace");
    let mut recorder = open(path, u64::MAX)
        .unwrap()
        .start(&config(), Seed::from(1))
        .unwrap();
    // Simulate a stuck writer: nothing reads from the queue.
    let (pieces, waiting) = sync_channel(PIECES_MAX);
    recorder.state.as_mut().unwrap().pieces = pieces;
    let mut told = 0;
    while recorder.state.is_some() {
        recorder.input(Time::ZERO, &packet(60_000));
        told += 1;
        assert!(told < 10_000, "the buffer must be bounded");
    }
    for _ in 0..5 {
        recorder.input(Time::ZERO, &packet(1));
    }
    assert_eq!(recorder.unrecorded(), 5);
    // The disk recovers: the buffered data is intact, and records why the recording ended.
    let mut file: Vec<u8> = waiting.try_iter().flatten().collect();
    recorder.input(Time::ZERO, &packet(1));
    file.extend(waiting.try_iter().flatten());
    assert_eq!(read(&file), (told, Some(End::Behind)));
    recorder.finish().await;
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_disk_that_is_full_ends_the_recording_and_nothing_else() {
    let file = OpenOptions::new().write(true).open("/dev/full").unwrap();
    let directory = tempdir().unwrap();
    let claim = Claim::take(&directory.path().join("trace")).unwrap();
    let opened = Opened {
        path: "trace".into(),
        file,
        limit: u64::MAX,
        claim,
    };
    let mut recorder = opened.start(&config(), Seed::from(1)).unwrap();
    let end = std::time::Instant::now() + Duration::from_secs(20);
    while recorder.unrecorded() == 0 {
        recorder.input(Time::ZERO, &packet(PIECE_BYTES));
        assert!(
            std::time::Instant::now() < end,
            "the failure was never reported"
        );
        std::thread::yield_now();
    }
    recorder.finish().await;
}

#[tokio::test]
async fn buffered_entries_are_written_when_the_core_is_dropped() {
    let directory = tempdir().unwrap();
    let path = directory.path().join("trace");
    let mut recorder = open(path.clone(), u64::MAX)
        .unwrap()
        .start(&config(), Seed::from(1))
        .unwrap();
    recorder.input(Time::ZERO, &packet(1));
    let finished = std::mem::replace(&mut recorder.finished, oneshot::channel().1);
    // As when a panic unwinds the driver.
    drop(recorder);
    finished.await.unwrap();
    assert_eq!(read(&fs::read(path).unwrap()), (1, None));
}

#[test]
fn other_files_are_left_alone() {
    let directory = tempdir().unwrap();
    let path = directory.path().join("notes");
    fs::write(&path, "not a recording").unwrap();
    let problem = open(path.clone(), u64::MAX).unwrap_err().to_string();
    assert!(
        problem.contains("exists and is not a recording"),
        "{problem}"
    );
    assert_eq!(fs::read(&path).unwrap(), b"not a recording");
    let problem = open(directory.path().to_owned(), u64::MAX)
        .unwrap_err()
        .to_string();
    assert!(
        problem.contains("exists and is not a recording"),
        "{problem}"
    );
    // The path to which the previous recording would be moved.
    let path = directory.path().join("trace");
    let beside = directory.path().join("trace.1");
    fs::write(&path, MAGIC).unwrap();
    fs::write(&beside, "not a recording either").unwrap();
    let problem = open(path.clone(), u64::MAX).unwrap_err().to_string();
    assert!(
        problem.contains("trace.1 exists and is not a recording"),
        "{problem}"
    );
    assert_eq!(
        (fs::read(&path).unwrap(), fs::read(&beside).unwrap()),
        (MAGIC.to_vec(), b"not a recording either".to_vec())
    );
    let problem = open(directory.path().join("missing/trace"), u64::MAX)
        .unwrap_err()
        .to_string();
    assert!(problem.contains("no such file or directory"), "{problem}");
}
