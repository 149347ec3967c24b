//! An operator's directory.

use std::process::Output;

use tempfile::{TempDir, tempdir};
use thane_test_support::TempDirExt as _;

use super::commands::{output_of, try_command};
use super::{Agent, program};

/// A temporary directory for the agents' files, with an operator key in the file `key`.
pub(crate) struct Operator {
    pub(crate) directory: TempDir,
    pub(crate) public_key: String,
}

impl Operator {
    pub(crate) fn new() -> Self {
        let mut operator = Self {
            directory: tempdir().unwrap(),
            public_key: String::new(),
        };
        operator.public_key = operator.keygen("key");
        operator
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.directory.file(name)
    }

    /// Splits a command, in which `@` stands for the directory of the files.
    pub(crate) fn words(&self, line: &str) -> Vec<String> {
        line.split(' ')
            .map(|word| word.replace('@', &self.path("")))
            .collect()
    }

    pub(crate) fn offline(&self, line: &str) -> Output {
        program().args(self.words(line)).output().unwrap()
    }

    pub(crate) fn keygen(&self, file: &str) -> String {
        String::from_utf8(self.offline(&format!("operator keygen @{file}")).stdout)
            .unwrap()
            .trim_end()
            .to_owned()
    }

    pub(crate) fn fails(&self, agent: &Agent, line: &str, reason: &str) -> String {
        let (succeeded, text) = try_command(agent, &borrowed(&self.words(line)));
        assert!(!succeeded && text.contains(reason), "{line}: {text}");
        text
    }

    /// Runs a command that must succeed, and returns its standard output and its standard error.
    pub(crate) fn outputs(&self, agent: &Agent, line: &str) -> (String, String) {
        let output = output_of(agent, &borrowed(&self.words(line)));
        assert!(output.status.success(), "{line}: {output:?}");
        [output.stdout, output.stderr]
            .map(|bytes| String::from_utf8(bytes).unwrap())
            .into()
    }

    /// Like [`Self::outputs`], but returns one string.
    pub(crate) fn run(&self, agent: &Agent, line: &str) -> String {
        let (stdout, stderr) = self.outputs(agent, line);
        stdout + &stderr
    }
}

pub(crate) fn borrowed(words: &[String]) -> Vec<&str> {
    words.iter().map(String::as_str).collect()
}
