//! The example programs of the last release, which must keep working. `snippets.md` has the examples
//! from its manual and its rustdoc, and runs with the doctests.
//!
//! Edit these copies only as the changelog tells users to, and quote that step in a comment that
//! starts with `Upgrade step:`.
#![allow(
    dead_code,
    reason = "the programs that need arguments or fixed ports only have to compile"
)]

mod blocking;
mod cache;
mod embedded;
mod leader;
mod lock;
#[cfg(unix)]
mod readme;

use std::fs;
use std::path::Path;

#[test]
fn every_edit_is_an_upgrade_step_in_the_changelog() {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    let changelog = fs::read_to_string(package.join("../../CHANGELOG.md")).unwrap();
    let unreleased = changelog.split("\n## ").nth(1).unwrap();
    let unreleased = unreleased.split_whitespace().collect::<Vec<_>>().join(" ");
    for file in fs::read_dir(package.join("tests/last_release")).unwrap() {
        let path = file.unwrap().path();
        let text = fs::read_to_string(&path).unwrap();
        let lines = text.lines().map(str::trim);
        for step in lines.filter_map(|line| line.strip_prefix("// Upgrade step: ")) {
            assert!(unreleased.contains(step), "{}: {step}", path.display());
        }
    }
}
