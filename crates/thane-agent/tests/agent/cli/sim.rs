//! The `thane sim` command: its output, its files, and its errors.

use std::collections::BTreeMap;

use tempfile::tempdir;
use thane_test_support::TempDirExt as _;

use crate::support::{Answer, thane};

fn sim(arguments: &[&str]) -> Answer {
    thane(&[&["sim"], arguments].concat(), &BTreeMap::new())
}

#[test]
fn a_run_prints_its_seed_first_and_last_and_is_reproducible() {
    let line = [
        "--nodes",
        "8",
        "-loss=1%",
        "-crash",
        "1",
        "-duration",
        "40s",
        "-seed=7",
    ];
    let first = sim(&line);
    assert_eq!(
        (first.exit_code, first.stderr.as_str()),
        (Some(0), ""),
        "{first:?}"
    );
    let command = "thane sim -duration 40s -loss 1% -nodes 8 -fault 'crash 1 at 10s' -seed 7";
    let lines: Vec<&str> = first.stdout.lines().collect();
    assert_eq!(lines[1], format!("Seed 7: {command}"));
    assert_eq!(
        *lines.last().unwrap(),
        format!("To run it again: {command}")
    );
    assert!(
        first
            .stdout
            .contains("\nEvery member knew of 1 crash within "),
        "{first:?}"
    );
    assert!(
        first.stdout.contains("\n  first member knows after "),
        "{first:?}"
    );
    // Run the printed command, with its flags in a different order.
    let again = sim(&[
        "run",
        "fault=crash 1 at 10s",
        "-duration",
        "40s",
        "-loss",
        "1%",
        "nodes=8",
        "-seed",
        "7",
    ]);
    assert_eq!(first.stdout, again.stdout);
    let other = sim(&["-nodes=8", "-duration=1s"]);
    assert!(
        other.exit_code == Some(0) && other.stdout.contains("\nSeed "),
        "a random seed is chosen: {other:?}"
    );
}

#[test]
fn files_reports_and_several_seeds() {
    let folder = tempdir().unwrap();
    let setup = folder.file("cluster.toml");
    let page = folder.file("report.html");
    std::fs::write(
        &setup,
        "nodes = 6\nduration = \"30s\"\nfaults = [\"crash 1 at 2s\"]\n[settings]\nsuspicion_mult = \
         3\n",
    )
    .unwrap();
    let answer = sim(&[
        &setup,
        "-seeds",
        "3",
        "-seed",
        "5",
        "-threads=2",
        "-html",
        &page,
    ]);
    assert_eq!(answer.exit_code, Some(0), "{answer:?}");
    assert!(
        answer
            .stdout
            .contains("Seeds 5 to 7: thane sim -duration 30s -nodes 6 -set suspicion_mult=3"),
        "{answer:?}"
    );
    assert!(
        answer.stdout.contains("median        least         most"),
        "{answer:?}"
    );
    let page = std::fs::read_to_string(&page).unwrap();
    assert!(page.starts_with("<!DOCTYPE html>") && page.contains("3 seeds from 5"));
    std::fs::write(&setup, "nodes = 6\n\nnoodles = 7\n").unwrap();
    let answer = sim(&["-file", &setup]);
    assert_eq!(answer.exit_code, Some(1));
    assert!(
        answer
            .stderr
            .contains("cluster.toml: line 3: unknown key 'noodles'; did you mean 'nodes'?\n"),
        "{answer:?}"
    );
}

#[test]
fn a_matrix_next_to_the_scenario_is_found_from_any_directory() {
    let folder = tempdir().unwrap();
    let setup = folder.file("far.toml");
    let matrix = folder.file("rtt.csv");
    std::fs::write(
        &setup,
        "nodes = 4\nduration = \"1s\"\n[network]\nmatrix = \"rtt.csv\"\n",
    )
    .unwrap();
    // The format that Excel saves in a German locale, in the Windows code page.
    let table = "\u{feff}Ölprinz;Köln;Zürich\r\nKöln;0;12,5\r\nZürich;12,5;0\r\n";
    std::fs::write(&matrix, table).unwrap();
    let answer = sim(&[&setup, "-seed=1"]);
    assert_eq!(answer.exit_code, Some(0), "{answer:?}");
    // The printed command reproduces the run from this directory.
    assert!(
        answer.stdout.contains(&format!("-set matrix={matrix}")),
        "{answer:?}"
    );
    std::fs::write(&matrix, "0,12.5\n12.5\n").unwrap();
    let answer = sim(&[&setup]);
    assert_eq!(answer.exit_code, Some(1), "{answer:?}");
    assert!(
        answer
            .stderr
            .contains("rtt.csv: line 2 has 1 cells, but other lines have 2"),
        "{answer:?}"
    );
    std::fs::write(&matrix, b"PK\x03\x04\x14\0").unwrap();
    assert!(sim(&[&setup]).stderr.contains("save the file as UTF-8"));
    // Notepad's "Unicode" (UTF-16), and a character in an undeclared encoding.
    let text = "\u{feff}nodes = 4\nduration = \"1s\"\n";
    std::fs::write(
        &setup,
        text.encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect::<Vec<u8>>(),
    )
    .unwrap();
    assert_eq!(sim(&[&setup]).exit_code, Some(0));
    std::fs::write(&setup, b"nodes = 4\n# gr\xfcn\n").unwrap();
    assert!(
        sim(&[&setup])
            .stderr
            .contains("at line 2, column 5: save the file as UTF-8")
    );
}

#[cfg(target_os = "linux")]
#[test]
fn runs_that_are_too_large_or_too_long_are_rejected_immediately() {
    let script = format!(
        "ulimit -v 1500000; exec {} sim -nodes 5000 idle",
        env!("CARGO_BIN_EXE_thane")
    );
    let answer = std::process::Command::new("sh")
        .args(["-c", &script])
        .output()
        .unwrap();
    let told = String::from_utf8(answer.stderr).unwrap();
    assert_eq!(answer.status.code(), Some(1), "{told}");
    assert!(
        told.starts_with("5000 members need about 2.")
            && told.contains("the address space limit (ulimit -v)"),
        "{told}"
    );
    assert!(told.contains("members would fit\n"), "{told}");
    for (arguments, says) in [
        (
            &[
                "idle",
                "probe_interval=1us",
                "probe_timeout=1us",
                "duration=31d",
            ][..],
            "or more of CPU time",
        ),
        (
            &["heal", "-nodes=10", "-seconds=9000000000000000000"],
            "or more of CPU time",
        ),
        (
            &["sweep", "-seeds=9000000000000000000"],
            "Invalid -seeds: 9000000000000000000",
        ),
        (&["idle", "-threads=100000"], "Invalid -threads: 100000"),
        (&["idle", "-set", "matrix=/dev/zero"], "it is larger than"),
    ] {
        let answer = sim(arguments);
        assert!(
            answer.exit_code == Some(1) && answer.stderr.contains(says),
            "{arguments:?}: {answer:?}"
        );
    }
}

#[test]
fn two_settings_are_compared_side_by_side() {
    let answer = sim(&[
        "compare",
        "-nodes=8",
        "-fault=power-loss 1 at 2s",
        "-detector=serf",
        "-duration=40s",
        "-seeds=3",
        "-seed=1",
        "suspicion_mult=6",
        "suspicion_mult=2",
    ]);
    assert_eq!(
        (answer.exit_code, answer.stderr.as_str()),
        (Some(0), ""),
        "{answer:?}"
    );
    let row = answer
        .stdout
        .lines()
        .find(|line| line.contains("first member knows after"))
        .unwrap();
    assert!(row.contains("  -"), "{row}");
    assert!(
        answer
            .stdout
            .lines()
            .last()
            .unwrap()
            .ends_with("-seed 1 -seeds 3 suspicion_mult=6 suspicion_mult=2"),
        "{answer:?}"
    );
    let same = sim(&[
        "compare",
        "-nodes=4",
        "-duration=2s",
        "-seed=1",
        "-format=json",
        "-",
        "-",
    ]);
    let document: serde_json::Value = serde_json::from_str(&same.stdout).unwrap();
    assert_eq!(document["a"], document["b"]);
    for row in document["rows"].as_array().unwrap() {
        assert_eq!(row["difference"], 0.0, "{row}");
    }
}

#[test]
fn settings_are_validated_once_all_are_known() {
    // The scenario has five crashes, and A and B set the number of members.
    let answer = sim(&["crash", "-nodes=3", "-crash=1", "-duration=12s"]);
    assert_eq!(answer.exit_code, Some(0), "{answer:?}");
    let answer = sim(&[
        "compare",
        "-fault=crash 4 at 1s",
        "-duration=2s",
        "nodes=4",
        "nodes=3",
    ]);
    assert!(
        answer
            .stderr
            .contains("'crash 4 at 1s' targets 4 of 3 nodes"),
        "{answer:?}"
    );
    // An invalid setup does not overwrite an existing report.
    let folder = tempdir().unwrap();
    let page = folder.file("report.html");
    std::fs::write(&page, "of yesterday").unwrap();
    let answer = sim(&["-set", "other.detector=serf", "-html", &page]);
    assert_eq!(answer.exit_code, Some(1), "{answer:?}");
    assert_eq!(std::fs::read_to_string(&page).unwrap(), "of yesterday");
}

#[test]
fn a_division_is_measured_again_by_its_seed() {
    let once = sim(&["heal", "-seed=6", "-inputs=20000"]);
    assert!(
        once.exit_code == Some(0)
            && once
                .stdout
                .starts_with("seed 6: 1 + 2 hosts, partitioned for 52 s"),
        "{once:?}"
    );
    assert_eq!(
        sim(&["heal", "-seed=6", "-inputs=20000"]).stdout,
        once.stdout
    );
}

#[test]
fn the_gallery_and_the_keys_are_listed() {
    let list = sim(&["list"]);
    assert_eq!(list.exit_code, Some(0));
    for name in ["bootstrap", "partition", "rolling-restart", "mixed"] {
        assert!(
            list.stdout.lines().any(|line| line.starts_with(name)),
            "{list:?}"
        );
    }
    let keys = sim(&["keys"]);
    for name in [
        "gossip_interval ",
        "loss ",
        "fault ",
        "[network]",
        "other_share ",
    ] {
        assert!(
            keys.stdout.lines().any(|line| line.starts_with(name)),
            "{name}: {keys:?}"
        );
    }
}

#[test]
fn the_documentation_names_every_key_and_every_fault() {
    let docs = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../docs/how-to/simulator.md"
    );
    let docs = std::fs::read_to_string(docs).unwrap();
    let keys = sim(&["keys"]).stdout;
    let (keys, faults) = keys.split_once("[fault]").unwrap();
    let of_cluster = keys
        .split_once("[settings]")
        .unwrap()
        .0
        .lines()
        .skip_while(|line| !line.starts_with('['));
    let names = of_cluster
        .chain(faults.lines().skip(1))
        .filter_map(|line| line.split_whitespace().next());
    for name in names.filter(|name| !name.starts_with('[')) {
        assert!(
            docs.contains(&format!("`{name}")),
            "docs/how-to/simulator.md does not name {name}"
        );
    }
}

#[test]
fn mistakes_are_reported_with_a_fix() {
    for (arguments, told, hint) in [
        (
            &["-nodes=x"][..],
            "Invalid simulation: nodes: \"x\" is not an integer",
            "thane sim keys",
        ),
        (
            &["-scenario=krach"],
            "unknown scenario 'krach'; the choices are bootstrap",
            "thane sim list",
        ),
        (&["explode"], "unknown scenario 'explode'", "thane sim list"),
        (&["-set", "loss"], "Invalid -set: 'loss'", "-set KEY=VALUE"),
        (
            &["-fault", "crash"],
            "'crash' needs a target",
            "thane sim keys",
        ),
        (
            &["-seed=-1", "crash"],
            "Invalid -seed: '-1'",
            "non-negative integer",
        ),
        (&["-seeds=0", "crash"], "Invalid -seeds: 0", "between 1 and"),
        (
            &["-threads=-2", "crash"],
            "Invalid -threads: -2",
            "between 0 and 1024",
        ),
        (
            &["-format=xml", "crash"],
            "Invalid output format \"xml\"",
            "text or json",
        ),
        (
            &["-html=/nowhere/at/all.html", "crash"],
            "Cannot write the report '/nowhere/at/all.html'",
            "directory",
        ),
        (
            &["nowhere.toml"],
            "Cannot read the file 'nowhere.toml'",
            "TOML",
        ),
        (
            &["-set", "other.detector=serf", "-nodes=3"],
            "set that share",
            "thane sim keys",
        ),
        (&["sweep", "-seeds=0"], "Invalid -seeds: 0", "1 or greater"),
        (
            &["sweep", "-seed=3", "-seeds=10"],
            "-seeds cannot be used with -seed",
            "Remove -seeds",
        ),
        (&["heal", "-cases=0"], "Invalid -cases: 0", "1 or greater"),
        (
            &["heal", "-loss=10"],
            "-loss cannot be used without -nodes",
            "Remove -loss",
        ),
        (
            &["heal", "-nodes=4", "-loss=150"],
            "Invalid -loss: 150",
            "between 0 and 99",
        ),
        (
            &["heal", "-nodes=4", "-cases=3"],
            "-cases cannot be used with -nodes",
            "Remove",
        ),
    ] {
        let answer = sim(arguments);
        assert_eq!(answer.exit_code, Some(1), "{arguments:?}: {answer:?}");
        assert!(answer.stderr.contains(told), "{arguments:?}: {answer:?}");
        assert!(answer.stderr.contains(hint), "{arguments:?}: {answer:?}");
        assert_eq!(answer.stdout, "", "{arguments:?}");
    }
    let nothing = sim(&[]);
    assert_eq!(nothing.exit_code, Some(1));
    assert!(
        nothing.stderr.starts_with("Usage: thane sim [COMMAND]"),
        "{nothing:?}"
    );
    assert!(sim(&["-nods=3"]).stderr.contains("did you mean -nodes?"));
    assert!(
        sim(&["compare", "crash"])
            .stderr
            .starts_with("Specify two configurations, A and B.")
    );
    for arguments in [
        ["sweep", "10000", "-base", "7"],
        ["heal", "100", "-base", "7"],
    ] {
        assert!(
            sim(&arguments)
                .stderr
                .starts_with("This command takes no arguments."),
            "{arguments:?}"
        );
    }
    let document: serde_json::Value =
        serde_json::from_str(&sim(&["-format=json", "-nodes=0"]).stdout).unwrap();
    assert!(
        document["error"].as_str().unwrap().contains("nodes"),
        "{document}"
    );
}

#[test]
fn each_command_explains_itself() {
    for arguments in [
        &["-h"][..],
        &["list", "-h"],
        &["keys", "--help"],
        &["compare", "-h"],
        &["run", "-h"],
        &["sweep", "-h"],
    ] {
        let answer = sim(arguments);
        assert_eq!(
            (answer.exit_code, answer.stdout.as_str()),
            (Some(0), ""),
            "{arguments:?}"
        );
        assert!(
            answer.stderr.starts_with("Usage: thane sim "),
            "{arguments:?}: {answer:?}"
        );
    }
    let page = thane(&["man", "sim", "compare"], &BTreeMap::new());
    assert!(
        page.stdout.starts_with(".TH THANE-SIM-COMPARE 1"),
        "{page:?}"
    );
}

#[test]
fn stop_rules_are_compared_side_by_side() {
    let folder = tempdir().unwrap();
    let page = folder.file("rules.html");
    let line = [
        "rules",
        "-nodes=50",
        "-loss=10%",
        "-profile=wan",
        "-runs=20",
        "-html",
        &page,
    ];
    let answer = sim(&line);
    assert_eq!(
        (answer.exit_code, answer.stderr.as_str()),
        (Some(0), ""),
        "{answer:?}"
    );
    for rule in [
        "serf",
        "saturation",
        "hops",
        "decay",
        "push-pull",
        "push-offer",
        "anti-entropy",
    ] {
        assert!(
            answer.stdout.contains(&format!("\n{rule} ")),
            "{rule}: {answer:?}"
        );
    }
    assert!(
        std::fs::read_to_string(&page)
            .unwrap()
            .starts_with("<!DOCTYPE html>")
    );
    let command = "thane sim rules -nodes 50 -profile wan -loss 10% -runs 20";
    assert!(
        answer
            .stdout
            .ends_with(&format!("\nTo run it again: {command}\n")),
        "{answer:?}"
    );
    let json = sim(&[&line[..5], &["-format=json"]].concat());
    let document: serde_json::Value = serde_json::from_str(&json.stdout).unwrap();
    assert_eq!(
        (&document["command"], &document["gossip_interval"]),
        (&command.into(), &0.5.into())
    );
    assert_eq!(document["rules"].as_array().unwrap().len(), 7);
    for (wrong, says) in [
        ("-nodes=0", "not an integer from 1"),
        ("-loss=2", "as 0.05 or 5%"),
        ("-interval=0", "-interval is 0"),
        ("-runs=0", "Invalid -runs: 0"),
        ("-runs=1000000", "-runs must be between 1 and 100000"),
        ("-bytes=-1", "Invalid -bytes: -1"),
        ("extra", "This command takes no arguments"),
    ] {
        let answer = sim(&["rules", wrong]);
        assert!(answer.exit_code == Some(1), "{wrong}: {answer:?}");
        assert!(answer.stderr.contains(says), "{wrong}: {answer:?}");
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn papers_are_listed_and_run() {
    assert!(
        sim(&["paper"]).stdout.contains("demers  "),
        "the paper is listed"
    );
    let answer = sim(&["paper", "demers"]);
    assert!(
        answer.exit_code == Some(0) && answer.stdout.contains("Table 3; 1000 sites"),
        "{answer:?}"
    );
}
