//! A minimal option parser for `--name`, `--name VALUE` and `--name=VALUE`.

use anyhow::{Context as _, Result, bail};
use std::{collections::VecDeque, fmt::Display, str::FromStr};

/// The arguments that have not been consumed yet.
#[derive(Debug)]
pub struct Arguments(VecDeque<String>);

impl Arguments {
    /// Wraps the command line, without the name of the binary.
    pub fn new(arguments: impl Iterator<Item = String>) -> Self {
        Self(arguments.collect())
    }

    /// Takes the first argument, which is the name of the task.
    pub fn chore(&mut self) -> Option<String> {
        self.0.pop_front()
    }

    /// Whether the next argument is this word.
    pub fn is_next(&self, word: &str) -> bool {
        self.0.front().is_some_and(|next| next == word)
    }

    /// Takes the next positional argument. Take all option values first.
    pub fn word(&mut self) -> Option<String> {
        let at = self
            .0
            .iter()
            .position(|argument| !argument.starts_with('-'))?;
        self.0.remove(at)
    }

    /// Takes `--name`, and returns whether it was present.
    pub fn flag(&mut self, name: &str) -> bool {
        let before = self.0.len();
        self.0.retain(|argument| argument != name);
        self.0.len() < before
    }

    /// Takes the value of `--name`, or returns `default` if the option is absent.
    pub fn value<T: FromStr<Err: Display>>(&mut self, name: &str, default: T) -> Result<T> {
        let text = if let Some(at) = self.0.iter().position(|argument| argument == name) {
            self.0.remove(at);
            self.0
                .remove(at)
                .with_context(|| format!("{name} needs a value"))?
        } else {
            let prefix = format!("{name}=");
            let Some(at) = self
                .0
                .iter()
                .position(|argument| argument.starts_with(&prefix))
            else {
                return Ok(default);
            };
            self.0
                .remove(at)
                .unwrap_or_default()
                .split_off(prefix.len())
        };
        match text.parse() {
            Ok(value) => Ok(value),
            Err(error) => bail!("invalid value `{text}` for {name}: {error}"),
        }
    }

    /// Fails if any arguments remain.
    pub fn finish(self) -> Result<()> {
        match self.0.front() {
            None => Ok(()),
            Some(unknown) => bail!("this task has no option `{unknown}`; see `cargo xtask help`"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arguments(line: &str) -> Arguments {
        Arguments::new(line.split_whitespace().map(str::to_owned))
    }

    #[test]
    fn options_are_taken_in_any_order_and_both_spellings() {
        let mut arguments = arguments("swarm --agents=7 --bless --seconds 9");
        assert_eq!(arguments.chore().as_deref(), Some("swarm"));
        assert_eq!(arguments.value("--seconds", 60).unwrap(), 9);
        assert_eq!(arguments.value("--agents", 200).unwrap(), 7);
        assert_eq!(arguments.value("--patience", 5).unwrap(), 5);
        assert!(arguments.flag("--bless"));
        assert!(!arguments.flag("--bless"));
        arguments.finish().unwrap();
    }

    #[test]
    fn positional_arguments_may_appear_between_options() {
        let mut arguments = arguments("join --agents 7 idle");
        assert!(arguments.is_next("join") && !arguments.is_next("idle"));
        assert_eq!(arguments.value("--agents", 0).unwrap(), 7);
        assert_eq!(
            [arguments.word(), arguments.word(), arguments.word()],
            [Some("join".into()), Some("idle".into()), None]
        );
        arguments.finish().unwrap();
    }

    #[test]
    fn leftover_and_invalid_arguments_are_rejected() {
        assert!(arguments("--agents many").value("--agents", 1).is_err());
        assert!(arguments("--agents").value("--agents", 1).is_err());
        assert!(arguments("--unknown").finish().is_err());
    }
}
