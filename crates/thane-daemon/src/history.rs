//! The journal of what this agent has seen, which `thane history`, `thane explain` and the web UI
//! read. Each agent sees nearly everything, so the journal is not replicated.
//!
//! [`journal`] folds and bounds the entries without any IO, [`recorder`] feeds it, [`mod@file`] persists
//! it, [`excerpt`] selects entries, [`lines`] groups related ones, and [`sentences`] describes them.

mod entry;
mod excerpt;
mod file;
mod gaps;
mod journal;
mod lines;
mod members;
mod reason;
mod recorder;
pub(crate) mod remote;
mod sentences;
mod services;
#[cfg(test)]
mod tests;

pub(crate) use self::journal::Journal;
pub(crate) use self::members::accusers;
pub(crate) use self::reason::Reason;
pub(crate) use self::recorder::Recording;
