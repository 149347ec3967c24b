//! Code that reads and converts the data of earlier releases.
//!
//! Each file is named after the last release that wrote such data.

pub(crate) mod v0_1_3;
