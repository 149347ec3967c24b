//! Keeps the test-only features that this crate enables out of binaries that are shipped.
//!
//! Cargo resolves the same features for `cargo run` and `cargo build --release`, so a release build
//! that names no package includes this crate too.

use std::env;
use std::path::PathBuf;

const PROBLEM: &str =
    "this build enables test-only features, such as `thane/testing` and `tokio/test-util`";
const FIX: &str = "to build the agent for production, add `--package thane-agent`";

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    // `PROFILE` is only ever `debug` or `release`. The profile's name appears in
    // `PROFILE/build/PACKAGE/out`.
    let out_dir = PathBuf::from(env::var_os("OUT_DIR").unwrap_or_default());
    if out_dir
        .ancestors()
        .nth(3)
        .is_some_and(|profile| profile.ends_with("dist"))
    {
        println!("cargo::error={PROBLEM}; {FIX}");
    } else if env::var("PROFILE").is_ok_and(|profile| profile == "release") {
        println!("cargo::warning={PROBLEM}; {FIX}");
    }
}
