//! The commands and the examples in the manual, run as real processes.

mod answers;
mod demo;
mod explain;
mod init;
mod json_docs;
mod keys;
mod live;
mod manual;
mod offline;
mod recorded;
mod replay;
mod scripts;
mod sim;
mod terminal;
