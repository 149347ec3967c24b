//! The long reproductions of published results. They are in this binary because
//! `cargo xtask test --all` optimizes it.

mod lifeguard;
mod rapid;
mod swim;
