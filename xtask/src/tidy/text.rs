//! Line-by-line checks of a single file.

use super::Source;
use std::path::Path;

/// Markers that must not be committed. They are concatenated so that this file does not match.
const MARKERS: [&str; 5] = [
    concat!("TO", "DO"),
    concat!("FIX", "ME"),
    concat!("todo", "!("),
    concat!("unimplemented", "!("),
    concat!("dbg", "!("),
];

/// Prefixes of machine-specific paths.
const MACHINE_PATHS: [&str; 4] = [
    concat!("/ho", "me/"),
    concat!("/Us", "ers/"),
    concat!("/ro", "ot/"),
    concat!("/wo", "rk/"),
];

/// A placeholder home directory that is allowed in examples.
const EXAMPLE_HOME: &str = concat!("/ho", "me/me/");

/// The crates that must be deterministic, followed by the names that would break that or perform
/// I/O. The method bans in their `clippy.toml` see through aliases, and this check also catches
/// names that are never called.
const DETERMINISTIC: [&str; 3] = [
    "crates/thane-wire/src",
    "crates/thane-core/src",
    "crates/thane-sim/src",
];
const NOT_DETERMINISTIC: [&str; 8] = [
    "Instant::now",
    "SystemTime",
    "tokio",
    "UdpSocket",
    "TcpStream",
    "TcpListener",
    "thread::sleep",
    "std::fs",
];

/// The attribute that moves a test from the quick tier to `cargo xtask test --all`.
const LONG: &str = r#"#[cfg_attr(debug_assertions, ignore = "long")]"#;

/// The only tests that may be ignored outright. `cargo xtask clients --all` runs them.
const CLIENT_TESTS: &str = "crates/thane-agent/tests/clients";

/// The only allowed source of crates.
const REGISTRY: &str = "source = \"registry+https://github.com/rust-lang/crates.io-index\"";

pub(super) fn check(source: &Source) -> Vec<String> {
    let mut complaints = Vec::new();
    let mut complain = |line: usize, what: String| {
        complaints.push(format!("{}:{}: {what}", source.path.display(), line + 1));
    };
    let lock = source.path.ends_with("Cargo.lock");
    let cargo_config = source.path.starts_with(".cargo");
    let deterministic = DETERMINISTIC
        .iter()
        .any(|folder| source.path.starts_with(folder));
    let mut is_current_code = source.path.starts_with("crates")
        && source.path.extension().is_some_and(|it| it == "rs")
        && !source
            .path
            .with_extension("")
            .iter()
            .any(|it| it == "migrate")
        && !is_test(&source.path);
    for (number, line) in source.text.lines().enumerate() {
        is_current_code &= line != "mod tests {";
        for marker in MARKERS.iter().filter(|marker| line.contains(**marker)) {
            complain(
                number,
                format!("`{marker}` is left over; do it now or open an issue"),
            );
        }
        let line_without_example = line.replace(EXAMPLE_HOME, "");
        for path in MACHINE_PATHS
            .iter()
            .filter(|path| line_without_example.contains(**path))
        {
            complain(
                number,
                format!("`{path}` is specific to one machine; use a portable path"),
            );
        }
        if lock && line.starts_with("source = ") && line != REGISTRY {
            complain(number, "this crate does not come from crates.io".to_owned());
        }
        if cargo_config && line.trim_start().starts_with("[source") {
            complain(
                number,
                "crate sources belong in the user's Cargo configuration".to_owned(),
            );
        }
        if source.path.starts_with(CLIENT_TESTS) {
            if line.trim() == LONG {
                complain(
                    number,
                    "client tests are not in the quick tier; remove this marker".to_owned(),
                );
            }
        } else if source.path.starts_with("crates") && line.trim_start().starts_with("#[ignore") {
            complain(
                number,
                format!("tests must not be ignored; fix this one, or mark it with `{LONG}`"),
            );
        }
        if is_current_code && names_a_release(line) {
            complain(
                number,
                "code for one release belongs in the crate's `migrate` module".to_owned(),
            );
        }
        if deterministic && !is_comment(line) && !is_test(&source.path) {
            for name in NOT_DETERMINISTIC
                .iter()
                .filter(|name| line.contains(**name))
            {
                complain(
                    number,
                    format!("`{name}` is not allowed in a deterministic crate; make it an input"),
                );
            }
        }
    }
    complaints
}

/// Whether an identifier or an ordinary comment has a release number. Documentation and messages
/// may name a release, because users need to know it.
fn names_a_release(line: &str) -> bool {
    let line = line.trim_start();
    if line.starts_with("// ") {
        return line.contains(" 0.1.");
    }
    line.replace("migrate::v0_1_", "").contains("0_1_")
}

fn is_comment(line: &str) -> bool {
    line.trim_start().starts_with("//")
}

/// Whether this is a test module, which may read vectors from files.
fn is_test(path: &Path) -> bool {
    path.components()
        .any(|component| component.as_os_str() == "tests")
        || path.ends_with("tests.rs")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn complaints(path: &str, text: &str) -> Vec<String> {
        check(&Source {
            path: path.into(),
            text: text.to_owned(),
        })
    }

    #[test]
    fn leftovers_and_machine_paths_are_found_with_their_line() {
        let text = format!(
            "fine\n// {}: later\nlet x = \"{}me/x\";\nlet y = \"{EXAMPLE_HOME}y\";\n",
            concat!("TO", "DO"),
            "/ho"
        );
        let found = complaints("crates/thane/src/lib.rs", &text);
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(found[0].starts_with("crates/thane/src/lib.rs:2: "));
        assert!(found[1].starts_with("crates/thane/src/lib.rs:3: "));
    }

    #[test]
    fn clocks_are_refused_in_deterministic_crates_only() {
        let text = "// The tokio driver gives the time.\nlet now = Instant::now();\n";
        assert_eq!(complaints("crates/thane-core/src/node.rs", text).len(), 1);
        assert_eq!(complaints("crates/thane/src/driver.rs", text).len(), 0);
    }

    #[test]
    fn only_client_tests_are_ignored_and_only_other_tests_are_long() {
        let ours = "crates/thane/tests/a.rs";
        let client = &format!("{CLIENT_TESTS}/a.rs");
        assert_eq!(
            [ours, client].map(|path| complaints(path, "    #[ignore]\n").len()),
            [1, 0]
        );
        assert_eq!(
            [ours, client].map(|path| complaints(path, LONG).len()),
            [0, 1]
        );
    }

    #[test]
    fn only_migrate_modules_have_code_for_one_release() {
        let text = "use crate::migrate::v0_1_1::Stamp;\n// As in 0.1.1.\nlet is_0_1_1 = true;\n";
        assert_eq!(complaints("crates/thane/src/kv.rs", text).len(), 2);
        assert_eq!(complaints("crates/thane/src/migrate/a.rs", text).len(), 0);
    }

    #[test]
    fn a_crate_from_elsewhere_is_refused() {
        let good = format!("{REGISTRY}\n");
        assert_eq!(complaints("Cargo.lock", &good).len(), 0);
        assert_eq!(
            complaints("Cargo.lock", "source = \"git+https://example.org/x\"\n").len(),
            1
        );
    }
}
