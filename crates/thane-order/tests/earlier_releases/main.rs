//! Applications that were written for earlier releases must still compile. `blocking.rs`,
//! `embedded.rs` and `leader.rs` are unmodified examples from commit 579248d5. If a change breaks
//! this test, add an alias instead of editing these files.
#![allow(
    deprecated,
    dead_code,
    reason = "most of this code only has to compile"
)]

mod blocking;
mod embedded;
mod imports;
mod leader;
mod renamed;
