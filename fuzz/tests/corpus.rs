//! Runs each target on its corpus, which includes every input that has ever failed.

#![allow(
    clippy::unwrap_used,
    reason = "tests should panic on unexpected results"
)]

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use thane_fuzz::TARGETS;

/// Maximum corpus size, to keep the repository small.
const CORPUS_BYTES_MAX: u64 = 512 << 10;
/// Maximum time per input. Inputs of these sizes need only a tiny fraction of it.
const INPUT_TIME_MAX: Duration = Duration::from_secs(10);

fn corpus() -> std::path::PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus")
}

#[test]
fn every_target_takes_its_corpus() {
    let mut bytes = 0;
    for target in TARGETS {
        let folder = corpus().join(target.name);
        let mut files: Vec<_> = fs::read_dir(&folder)
            .unwrap()
            .map(|file| file.unwrap().path())
            .collect();
        files.sort();
        assert!(!files.is_empty(), "{} is empty", folder.display());
        for file in files {
            let input = fs::read(&file).unwrap();
            bytes += input.len() as u64;
            let begun = Instant::now();
            let run = std::panic::catch_unwind(|| (target.run)(&input));
            assert!(
                run.is_ok(),
                "{} failed; see the panic above",
                file.display()
            );
            let took = begun.elapsed();
            assert!(took < INPUT_TIME_MAX, "{} took {took:?}", file.display());
        }
    }
    assert!(
        bytes <= CORPUS_BYTES_MAX,
        "the corpus has {bytes} bytes; minimize it with `cargo xtask fuzz --keep`"
    );
}

#[test]
fn each_corpus_directory_has_a_target() {
    for folder in fs::read_dir(corpus()).unwrap() {
        let name = folder.unwrap().file_name().into_string().unwrap();
        assert!(
            thane_fuzz::target(&name).is_some(),
            "corpus/{name} belongs to no target"
        );
    }
}
