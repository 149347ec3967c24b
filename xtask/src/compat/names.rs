//! Finds a test in the source by its full name, without compiling anything.
//!
//! This catches a renamed, moved or deleted test within seconds. It does not evaluate macros or
//! `cfg` attributes, so `cargo xtask test` repeats the check with the test binaries once they are
//! built.

use std::{
    fs,
    path::{Path, PathBuf},
};

/// Whether the source has the test `PACKAGE/TARGET::PATH`.
pub(super) fn is_in_source(name: &str) -> bool {
    find(Path::new("crates"), name).is_some()
}

/// The file that has the test.
fn find(packages: &Path, name: &str) -> Option<PathBuf> {
    let (package, path) = name.split_once('/')?;
    let mut segments = path.split("::").peekable();
    let package = packages.join(package);
    let mut file = match segments.next()? {
        "lib" => package.join("src/lib.rs"),
        target => module_file(&package.join("tests"), target, "main.rs")?,
    };
    let mut directory = file.parent()?.to_owned();
    let mut text = fs::read_to_string(&file).ok()?;
    while let Some(segment) = segments.next() {
        if segments.peek().is_none() {
            return has_word(&text, segment).then_some(file);
        }
        if text.contains(&format!("mod {segment};")) {
            file = module_file(&directory, segment, "mod.rs")?;
            text = fs::read_to_string(&file).ok()?;
        } else if !text.contains(&format!("mod {segment} {{")) {
            return None;
        }
        directory.push(segment);
    }
    None
}

/// `NAME.rs` or `NAME/ROOT` in a directory, whichever exists.
fn module_file(directory: &Path, name: &str, root: &str) -> Option<PathBuf> {
    [
        directory.join(format!("{name}.rs")),
        directory.join(name).join(root),
    ]
    .into_iter()
    .find(|it| it.is_file())
}

fn has_word(text: &str, word: &str) -> bool {
    let is_part = |letter: char| letter.is_alphanumeric() || letter == '_';
    text.match_indices(word).any(|(at, _)| {
        !text[..at].ends_with(is_part) && !text[at + word.len()..].starts_with(is_part)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_is_found_under_its_exact_path_only() {
        let root = crate::root();
        let find = |path: &str| find(&root, &format!("xtask/{path}"));
        let test = "options_are_taken_in_any_order_and_both_spellings";
        assert_eq!(
            find(&format!("lib::arguments::tests::{test}")),
            Some(root.join("xtask/src/arguments.rs"))
        );
        for wrong in [
            format!("lib::process::tests::{test}"),
            format!("lib::arguments::checks::{test}"),
            format!("missing::arguments::tests::{test}"),
            format!("lib::arguments::tests::{}", &test[1..]),
            "lib".to_owned(),
        ] {
            assert_eq!(find(&wrong), None, "{wrong}");
        }
    }
}
