//! Translation from Go's syntax to the equivalent syntax of the `regex` crate.
//!
//! The translation is explicit where Go is implicit. Each part is emitted with its flags, groups
//! capture on request, and any character that could have a special meaning is emitted as a numeric
//! escape. Nothing is left to the crate's interpretation.

use std::collections::BTreeSet;

use super::PatternError;
use super::class::{self, NOTHING, push_char};
use super::cursor::Cursor;
use super::escape;

/// Maximum nesting depth of groups.
pub(super) const NESTING_MAX: usize = 40;
/// Maximum repetition count, multiplied across nested counted repetitions.
const REPEAT_MAX: u32 = 1000;

/// Matching is case-insensitive.
const FOLD: u8 = 1;
/// `^` and `$` match at line boundaries.
const LINES: u8 = 2;
/// `.` matches a line feed.
const DOT_ALL: u8 = 4;
/// `*` and `*?` swap meanings.
const UNGREEDY: u8 = 8;

/// Whether a group records the text that it matches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Capture {
    No,
    Yes,
}

/// Parses an expression by Go's rules and returns its translation.
pub(super) fn translate(expression: &str, capture: Capture) -> Result<String, PatternError> {
    let mut translator = Translator {
        cursor: Cursor::new(expression),
        out: String::with_capacity(expression.len() * 2),
        level: Level::default(),
        outer: Vec::new(),
        flags: 0,
        names: BTreeSet::new(),
        repetition: None,
        capture,
    };
    while let Some(c) = translator.cursor.peek() {
        translator.part(c)?;
    }
    match translator.outer.last() {
        Some((_, _, open)) => Err(translator.cursor.error_at(
            open,
            "unclosed group; add a ), or write \\( for a literal parenthesis",
        )),
        None => Ok(translator.out),
    }
}

/// The last part of a sequence, to which a repetition operator would apply.
#[derive(Debug, Clone, Copy)]
struct Part {
    /// The part's offset in the translation.
    start: usize,
    /// The highest combined repetition count within the part.
    count: u32,
    /// The number of repetition operators at its end.
    repetitions: usize,
}

/// The current group, or the top level.
#[derive(Debug, Default)]
struct Level {
    start: usize,
    part: Option<Part>,
    /// The highest repetition count among the earlier parts.
    count: u32,
}

impl Level {
    fn end_part(&mut self) {
        self.count = self
            .count
            .max(self.part.take().map_or(1, |part| part.count));
    }
}

struct Translator<'a> {
    cursor: Cursor<'a>,
    out: String,
    level: Level,
    /// The enclosing levels, each with the flags to restore and the position at which its group
    /// opened.
    outer: Vec<(Level, u8, &'a str)>,
    flags: u8,
    names: BTreeSet<&'a str>,
    /// The position of the previous part, if it was a repetition.
    repetition: Option<&'a str>,
    capture: Capture,
}

impl<'a> Translator<'a> {
    fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    /// Translates the next part, which begins with `c`.
    fn part(&mut self, c: char) -> Result<(), PatternError> {
        let before = self.cursor.rest;
        let last_repetition = self.repetition.take();
        match c {
            '(' if before.starts_with("(?") => self.group_with_flags()?,
            '(' => {
                self.cursor.next();
                self.open(before, self.flags, self.capture)?;
            }
            ')' => self.close()?,
            '|' => {
                self.cursor.next();
                self.level.end_part();
                self.out.push('|');
            }
            '^' => self.symbol(1, if self.has(LINES) { "(?m:^)" } else { r"\A" }),
            '$' => self.symbol(1, if self.has(LINES) { "(?m:$)" } else { r"\z" }),
            '.' => self.symbol(
                1,
                if self.has(DOT_ALL) {
                    "(?s:.)"
                } else {
                    r"[^\x{a}]"
                },
            ),
            '[' => {
                let mut set = String::new();
                class::brackets(&mut self.cursor, &mut set)?;
                self.push(&set);
            }
            '*' | '+' | '?' => {
                self.cursor.next();
                self.repeat(before, last_repetition, c.encode_utf8(&mut [0; 4]))?;
            }
            '{' => match counts(&mut self.cursor) {
                Some((low, high)) => self.repeat_counted(before, last_repetition, low, high)?,
                None => self.literal('{'),
            },
            '\\' => self.escape()?,
            c => self.literal(c),
        }
        Ok(())
    }

    /// Consumes `bytes` bytes of the expression and emits `translation` verbatim.
    fn symbol(&mut self, bytes: usize, translation: &str) {
        self.cursor.take(bytes);
        self.begin();
        self.out.push_str(translation);
    }

    fn begin(&mut self) {
        self.level.end_part();
        self.level.part = Some(Part {
            start: self.out.len(),
            count: 1,
            repetitions: 0,
        });
    }

    /// Emits a part to which case folding may apply.
    fn push(&mut self, part: &str) {
        self.begin();
        if self.has(FOLD) {
            self.out.extend(["(?i:", part, ")"]);
        } else {
            self.out.push_str(part);
        }
    }

    /// Consumes the next character and emits it as a literal.
    fn literal(&mut self, c: char) {
        self.cursor.next();
        self.push_literal(c);
    }

    fn push_literal(&mut self, c: char) {
        let mut part = String::new();
        push_char(&mut part, c);
        self.push(&part);
    }

    fn escape(&mut self) -> Result<(), PatternError> {
        let before = self.cursor.rest;
        match before.as_bytes().get(1) {
            Some(b'A') => self.symbol(2, r"\A"),
            Some(b'z') => self.symbol(2, r"\z"),
            Some(b'b') => self.symbol(2, r"(?-u:\b)"),
            Some(b'B') => self.symbol(2, r"(?-u:\B)"),
            Some(b'Q') => {
                let quoted = &before[2..];
                let end = quoted.find(r"\E");
                for c in quoted[..end.unwrap_or(quoted.len())].chars() {
                    self.push_literal(c);
                }
                self.cursor.take(end.map_or(before.len(), |end| end + 4));
            }
            _ => {
                let mut set = String::new();
                if class::group(&mut self.cursor, &mut set)? {
                    self.push(&set);
                } else {
                    match char::from_u32(escape::character(&mut self.cursor)?) {
                        Some(c) => self.push_literal(c),
                        None => self.push(NOTHING),
                    }
                }
            }
        }
        Ok(())
    }

    // ---- groups ----

    fn open(
        &mut self,
        before: &'a str,
        flags_inside: u8,
        capture: Capture,
    ) -> Result<(), PatternError> {
        if self.outer.len() == NESTING_MAX {
            return Err(self
                .cursor
                .error(before, "more than 40 nested groups; reduce the nesting"));
        }
        self.level.end_part();
        let inside = Level {
            start: self.out.len(),
            ..Level::default()
        };
        self.outer.push((
            std::mem::replace(&mut self.level, inside),
            self.flags,
            before,
        ));
        self.flags = flags_inside;
        self.out
            .push_str(if capture == Capture::Yes { "(" } else { "(?:" });
        Ok(())
    }

    fn close(&mut self) -> Result<(), PatternError> {
        let before = self.cursor.rest;
        self.cursor.next();
        let Some((level, flags, _)) = self.outer.pop() else {
            let what =
                "unmatched closing parenthesis; remove it, or write \\) for a literal parenthesis";
            return Err(self.cursor.error(before, what));
        };
        let mut inside = std::mem::replace(&mut self.level, level);
        inside.end_part();
        self.flags = flags;
        self.out.push(')');
        self.level.part = Some(Part {
            start: inside.start,
            count: inside.count,
            repetitions: 0,
        });
        Ok(())
    }

    /// `(?P<name>`, `(?<name>`, `(?flags:`, `(?flags)`.
    fn group_with_flags(&mut self) -> Result<(), PatternError> {
        let before = self.cursor.rest;
        self.cursor.take(2);
        // A lookbehind starts like a named group, and is rejected as an invalid name.
        if self.cursor.eat("P<") || self.cursor.eat("<") {
            return self.named_group(before);
        }
        let mut flags = self.flags;
        let mut on = true;
        let mut any_since_sign = true;
        loop {
            let flag = match self.cursor.next() {
                Some('i') => FOLD,
                Some('m') => LINES,
                Some('s') => DOT_ALL,
                Some('U') => UNGREEDY,
                Some('-') if on => {
                    on = false;
                    any_since_sign = false;
                    continue;
                }
                Some(':') if any_since_sign => return self.open(before, flags, Capture::No),
                Some(')') if any_since_sign => {
                    self.flags = flags;
                    return Ok(());
                }
                _ => {
                    let what = "unsupported group syntax; use (?:..), (?P<name>..) or the flags i, \
                                m, s and U";
                    return Err(self.cursor.error(before, what));
                }
            };
            any_since_sign = true;
            flags = if on { flags | flag } else { flags & !flag };
        }
    }

    fn named_group(&mut self, before: &'a str) -> Result<(), PatternError> {
        let Some(end) = self.cursor.rest.find('>') else {
            return Err(self.cursor.error(
                before,
                "missing > after the group name; add it (look-behind is not supported)",
            ));
        };
        let name = self.cursor.take(end);
        self.cursor.next();
        if name.is_empty()
            || !name
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
        {
            let what =
                "a group name may contain only letters, digits and _; look-around is not supported";
            return Err(self.cursor.error(before, what));
        }
        if !self.names.insert(name) {
            return Err(self
                .cursor
                .error(before, "duplicate group name; choose a different name"));
        }
        self.open(before, self.flags, self.capture)
    }

    // ---- repetitions ----

    fn repeat_counted(
        &mut self,
        before: &'a str,
        last_repetition: Option<&'a str>,
        low: u32,
        high: Option<u32>,
    ) -> Result<(), PatternError> {
        if low > REPEAT_MAX || high.is_some_and(|high| high > REPEAT_MAX) {
            return Err(self.cursor.error(
                before,
                "the repetition count exceeds 1000; use a smaller count",
            ));
        }
        if high.is_some_and(|high| high < low) {
            return Err(self.cursor.error(
                before,
                "invalid repetition: the maximum is less than the minimum; swap them",
            ));
        }
        let operator = match high {
            Some(high) => format!("{{{low},{high}}}"),
            None => format!("{{{low},}}"),
        };
        self.repeat(before, last_repetition, &operator)?;
        let Some(part) = &mut self.level.part else {
            return Ok(());
        };
        // Go multiplies nested counts, and stops at a count of 0.
        part.count = match high.unwrap_or(low) {
            0 => 1,
            most => part.count.saturating_mul(most),
        };
        if (low >= 2 || high.is_some_and(|high| high >= 2)) && part.count > REPEAT_MAX {
            let what = "nested repetition counts multiply to more than 1000; use smaller counts";
            return Err(self.cursor.error(before, what));
        }
        Ok(())
    }

    /// Repeats the last part. The cursor is past the operator, except for a `?` that makes it
    /// ungreedy.
    fn repeat(
        &mut self,
        before: &'a str,
        last_repetition: Option<&'a str>,
        operator: &str,
    ) -> Result<(), PatternError> {
        let ungreedy = self.cursor.eat("?") != self.has(UNGREEDY);
        if let Some(last) = last_repetition {
            let what =
                "nested repetition operator; put the first repetition in a group, as in (?:a*)*";
            return Err(self.cursor.error(last, what));
        }
        let Some(part) = &mut self.level.part else {
            let what = "nothing to repeat; put the operator after an expression, or escape it with \
                        \\ for a literal character";
            return Err(self.cursor.error(before, what));
        };
        // A flag group can separate two repetitions, in which case the second repeats the first.
        if part.repetitions > 0 {
            if part.repetitions == NESTING_MAX {
                return Err(self.cursor.error(
                    before,
                    "too many repetition operators on one expression; remove some",
                ));
            }
            self.out.insert_str(part.start, "(?:");
            self.out.push(')');
        }
        part.repetitions += 1;
        self.out.push_str(operator);
        if ungreedy {
            self.out.push('?');
        }
        self.repetition = Some(before);
        Ok(())
    }
}

/// Parses `{3}`, `{3,}` or `{3,5}` into a minimum and maximum. Anything else is not a repetition,
/// and is not consumed.
fn counts(cursor: &mut Cursor<'_>) -> Option<(u32, Option<u32>)> {
    let mut ahead = *cursor;
    ahead.eat("{");
    let low = count(&mut ahead)?;
    let high = if !ahead.eat(",") {
        Some(low)
    } else if ahead.rest.starts_with('}') {
        None
    } else {
        Some(count(&mut ahead)?)
    };
    if !ahead.eat("}") {
        return None;
    }
    *cursor = ahead;
    Some((low, high))
}

/// Parses a number without leading zeros. Overflow saturates, which exceeds any allowed count.
fn count(cursor: &mut Cursor<'_>) -> Option<u32> {
    let digits = cursor.rest.bytes().take_while(u8::is_ascii_digit).count();
    let digits = cursor.take(digits);
    if digits.is_empty() || (digits.len() > 1 && digits.starts_with('0')) {
        return None;
    }
    Some(digits.parse().unwrap_or(u32::MAX))
}
