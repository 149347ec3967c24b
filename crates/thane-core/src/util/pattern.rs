//! Regular expressions as Serf users know them: the syntax and semantics of Go's `regexp` package
//! (RE2), executed by the `regex` crate.
//!
//! The two dialects mostly agree, but where they differ, a query would reach different members than
//! its sender intended. An expression is therefore parsed by Go's rules (`translate`) and rewritten
//! in an equivalent subset of the crate's syntax. Both engines match in linear time for any
//! expression.

mod class;
mod cursor;
mod escape;
mod names;
#[cfg(test)]
mod tests;
mod translate;

use std::borrow::Cow;
use std::fmt;

use regex::{Regex, RegexBuilder};

use translate::{Capture, NESTING_MAX, translate};

/// Maximum length of an expression, in bytes. Expressions in queries are much shorter.
const EXPRESSION_BYTES_MAX: usize = 8 << 10;
/// Maximum memory for a compiled expression, in bytes. Nested repetitions could otherwise use any
/// amount.
const COMPILED_BYTES_MAX: usize = 1 << 20;
/// Maximum memory for a compiled expression in the [`PatternCache`], in bytes.
const CACHED_BYTES_MAX: usize = 64 << 10;
/// Maximum memory for the lazy DFA's cache, in bytes.
const SEARCH_BYTES_MAX: usize = 128 << 10;
/// The nesting limit to set in the crate. Each group can add four levels: repetition, sequence,
/// alternation and group.
const CRATE_NESTING_MAX: u32 = 4 * NESTING_MAX as u32 + 8;
/// Maximum number of expressions in a [`PatternCache`].
const CACHE_ENTRIES_MAX: usize = 64;

/// A compiled regular expression, in the syntax of Go's `regexp` package.
///
/// ```
/// use thane_core::Pattern;
///
/// let pattern = Pattern::new(r"^web\d+$").unwrap();
/// assert!(pattern.is_match(b"web12"));
/// assert!(!pattern.is_match("web١٢".as_bytes()), r"\d knows only ASCII digits");
///
/// let error = Pattern::new("we**b").unwrap_err();
/// assert!(error.to_string().starts_with("character 3, `**`: "), "{error}");
/// ```
#[derive(Debug, Clone)]
pub struct Pattern {
    regex: Regex,
}

impl Pattern {
    /// Compiles an expression that may match anywhere in a string.
    ///
    /// # Errors
    /// Fails if the expression is not valid in Go, is longer than 8 KiB, nests more than 40 groups,
    /// or compiles to more than 1 MiB. A syntax error gives the position and a suggested fix.
    pub fn new(expression: &str) -> Result<Self, PatternError> {
        Self::compile(expression, COMPILED_BYTES_MAX)
    }

    /// Like [`Pattern::new`], for use with [`Pattern::groups`].
    ///
    /// # Errors
    /// Same as [`Pattern::new`].
    pub fn capturing(expression: &str) -> Result<Self, PatternError> {
        Self::compile_with(expression, COMPILED_BYTES_MAX, Capture::Yes)
    }

    /// Returns the first match, followed by the text of each group if the pattern is
    /// [capturing](Pattern::capturing). A group that took no part in the match is empty. Without a
    /// match, the list is empty.
    pub fn groups<'t>(&self, text: &'t str) -> Vec<&'t str> {
        let Some(groups) = self.regex.captures(text) else {
            return Vec::new();
        };
        groups
            .iter()
            .map(|group| group.map_or("", |group| group.as_str()))
            .collect()
    }

    /// Compiles an expression anchored the way Serf anchors `members-filtered` expressions: by
    /// prepending `^` and appending `$` as text. A top-level alternation is therefore anchored only
    /// at its outer ends. (Serf: `ipc.go`, handleMembersFiltered.)
    ///
    /// # Errors
    /// Same as [`Pattern::new`].
    pub fn anchored(expression: &str) -> Result<Self, PatternError> {
        Self::new(&format!("^{expression}$")).map_err(|error| PatternError {
            character: error.character.map(|at| (at - 1).max(1)),
            ..error
        })
    }

    /// Returns whether the expression matches anywhere in the text. As in Go, each byte of invalid
    /// UTF-8 counts as one U+FFFD.
    pub fn is_match(&self, text: &[u8]) -> bool {
        self.regex.is_match(&repair(text))
    }

    fn compile(expression: &str, bytes_max: usize) -> Result<Self, PatternError> {
        Self::compile_with(expression, bytes_max, Capture::No)
    }

    fn compile_with(
        expression: &str,
        bytes_max: usize,
        capture: Capture,
    ) -> Result<Self, PatternError> {
        if expression.len() > EXPRESSION_BYTES_MAX {
            return Err(PatternError::whole(
                "the expression is longer than 8192 bytes; use several shorter ones",
            ));
        }
        let compiled = RegexBuilder::new(&translate(expression, capture)?)
            .size_limit(bytes_max)
            .dfa_size_limit(SEARCH_BYTES_MAX)
            .nest_limit(CRATE_NESTING_MAX)
            .build();
        match compiled {
            Ok(regex) => Ok(Self { regex }),
            Err(regex::Error::CompiledTooBig(_)) => Err(PatternError::whole(
                "the expression needs too much memory; use smaller repetition counts, or repeat \
                 smaller parts",
            )),
            Err(_) => Err(PatternError::whole(
                "the expression is nested too deeply; use fewer groups",
            )),
        }
    }
}

/// Replaces each byte of invalid UTF-8 with U+FFFD. (`String::from_utf8_lossy` may replace several
/// bytes with one.)
fn repair(text: &[u8]) -> Cow<'_, str> {
    if let Ok(text) = std::str::from_utf8(text) {
        return Cow::Borrowed(text);
    }
    let mut repaired = String::with_capacity(text.len() * 3);
    for chunk in text.utf8_chunks() {
        repaired.push_str(chunk.valid());
        repaired.extend(chunk.invalid().iter().map(|_| char::REPLACEMENT_CHARACTER));
    }
    Cow::Owned(repaired)
}

/// An invalid expression, with the position, the problem and a suggested fix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PatternError {
    /// The position, counted from 1, or `None` if the error concerns the whole expression.
    character: Option<usize>,
    spot: String,
    what: &'static str,
}

impl PatternError {
    /// Maximum number of characters of the expression quoted in an error.
    const SPOT_CHARACTERS_MAX: usize = 32;

    fn whole(what: &'static str) -> Self {
        Self {
            character: None,
            spot: String::new(),
            what,
        }
    }

    /// Creates an error for a span of `source`. `before` and `after` are the remaining input at its
    /// start and end.
    fn between(source: &str, before: &str, after: &str, what: &'static str) -> Self {
        let start = source.len() - before.len();
        let spot = &source[start..source.len() - after.len()];
        Self {
            character: Some(source[..start].chars().count() + 1),
            spot: spot.chars().take(Self::SPOT_CHARACTERS_MAX).collect(),
            what,
        }
    }

    /// Returns the position of the offending character, counted from 1, or `None` if the expression
    /// as a whole is too large.
    pub fn character(&self) -> Option<usize> {
        self.character
    }
}

impl fmt::Display for PatternError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.character {
            Some(at) => write!(
                f,
                "character {at}, `{}`: {}",
                self.spot.escape_debug(),
                self.what
            ),
            None => f.write_str(self.what),
        }
    }
}

impl std::error::Error for PatternError {}

/// An LRU cache of compiled expressions, since the same queries tend to recur.
#[derive(Debug, Default)]
pub(crate) struct PatternCache {
    /// Ordered from least to most recently used.
    entries: Vec<(Box<str>, Pattern)>,
}

impl PatternCache {
    /// Whether the expression is valid and matches somewhere in the text.
    pub(crate) fn is_match(&mut self, expression: &str, text: &[u8]) -> bool {
        if let Some(index) = self
            .entries
            .iter()
            .position(|(known, _)| **known == *expression)
        {
            // Move the entry to the end, since eviction starts at the front.
            self.entries[index..].rotate_left(1);
            return self
                .entries
                .last()
                .is_some_and(|(_, pattern)| pattern.is_match(text));
        }
        // Large expressions are recompiled each time, so that no input can bloat the cache.
        let Ok(pattern) = Pattern::compile(expression, CACHED_BYTES_MAX) else {
            return Pattern::new(expression).is_ok_and(|pattern| pattern.is_match(text));
        };
        let matches = pattern.is_match(text);
        if self.entries.len() == CACHE_ENTRIES_MAX {
            self.entries.remove(0);
        }
        self.entries.push((expression.into(), pattern));
        matches
    }
}
