//! The types of flag values, parsed as by Go's `strconv`.

use super::{GoDuration, parse_duration};

const PARSE_ERROR: &str = "parse error";
const RANGE_ERROR: &str = "value out of range";

/// The value of a flag. The variant is the flag's type, and never changes.
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    Text(String),
    Bool(bool),
    List(Vec<String>),
    Int(i64),
    Duration(GoDuration),
}

impl Value {
    /// Parses `text` as the new value, or appends it to a list. On failure, the value is unchanged
    /// and the error is the last part of Go's message.
    pub(super) fn set(&mut self, text: &str) -> Result<(), &'static str> {
        match self {
            Self::Text(value) => text.clone_into(value),
            Self::Bool(value) => *value = parse_bool(text).ok_or(PARSE_ERROR)?,
            Self::List(values) => values.push(text.to_owned()),
            Self::Int(value) => *value = parse_int(text)?,
            // Go's message for an invalid duration has no details.
            Self::Duration(value) => {
                *value = parse_duration(text).map_err(|_message| PARSE_ERROR)?;
            }
        }
        Ok(())
    }

    /// Returns the placeholder that follows the flag's name in the help.
    pub(super) fn placeholder(&self) -> &'static str {
        match self {
            Self::Text(_) => "=TEXT",
            Self::Bool(_) => "",
            Self::List(_) => "=TEXT ...",
            Self::Int(_) => "=NUMBER",
            Self::Duration(_) => "=DURATION",
        }
    }

    /// Describes the default for the help. Returns an empty string if the default is not worth
    /// showing.
    pub(super) fn describe_default(&self) -> String {
        match self {
            Self::Text(text) if !text.is_empty() => format!(" (default {text})"),
            Self::Bool(true) => " (default true)".to_owned(),
            Self::Int(number) if *number != 0 => format!(" (default {number})"),
            Self::Duration(span) if *span != GoDuration::ZERO => format!(" (default {span})"),
            _ => String::new(),
        }
    }

    /// Describes the valid values of the flag `name`, for an error message.
    pub(super) fn rule(&self, name: &str) -> String {
        match self {
            Self::Bool(_) => format!("Write -{name}, -{name}=true or -{name}=false."),
            Self::Int(_) => {
                format!("-{name} takes an integer of at most 63 bits, as in -{name}=5.")
            }
            Self::Duration(_) => {
                format!("-{name} takes a number with a unit, as in -{name}=500ms, 5s, 1m30s or 2h.")
            }
            Self::Text(_) | Self::List(_) => format!("Write -{name}=VALUE or -{name} VALUE."),
        }
    }
}

/// Accepts the same spellings as Go's `strconv.ParseBool`.
fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// Parses a number like Go's `strconv.ParseInt(text, 0, 64)`: an optional sign, an optional base
/// prefix (`0x`, `0o`, `0b`, or `0` for octal), and single underscores between digits or after the
/// prefix.
fn parse_int(text: &str) -> Result<i64, &'static str> {
    let (negative, unsigned) = thane_config::duration::split_sign(text);
    let (base, digits) = split_base(unsigned);
    // Underscores are allowed where Go's own number literals allow them: between digits, or after a
    // base prefix.
    let has_prefix = digits.len() != unsigned.len();
    let mut previous_is_digit = has_prefix;
    let mut magnitude: i128 = 0;
    for c in digits.chars() {
        if c == '_' {
            if !previous_is_digit {
                return Err(PARSE_ERROR);
            }
            previous_is_digit = false;
            continue;
        }
        let digit = c.to_digit(base).ok_or(PARSE_ERROR)?;
        previous_is_digit = true;
        magnitude = magnitude
            .saturating_mul(base.into())
            .saturating_add(digit.into());
    }
    // A lone `0` was consumed as the octal prefix, so it has no other digits.
    if !previous_is_digit || (digits.is_empty() && unsigned != "0") {
        return Err(PARSE_ERROR);
    }
    i64::try_from(if negative { -magnitude } else { magnitude })
        .map_err(|_out_of_range| RANGE_ERROR)
}

/// Splits a number into the base that its prefix selects and the remaining digits.
fn split_base(text: &str) -> (u32, &str) {
    let bytes = text.as_bytes();
    if bytes.first() != Some(&b'0') {
        return (10, text);
    }
    match bytes.get(1).map(u8::to_ascii_lowercase) {
        Some(b'x') => (16, &text[2..]),
        Some(b'o') => (8, &text[2..]),
        Some(b'b') => (2, &text[2..]),
        _ => (8, &text[1..]),
    }
}
