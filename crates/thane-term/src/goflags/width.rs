//! Wraps help text to the width of the terminal.

use crate::terminal;

/// Minimum number of columns for a description next to its label. With fewer, it starts on the next
/// line.
const DESCRIPTION_COLUMNS_MIN: usize = 30;

/// Indentation of a description that starts below its label.
const STACKED_INDENT: &str = "        ";

/// The number of columns that text is wrapped to. Words are never split, so a long word can exceed
/// it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Width(pub usize);

impl Width {
    /// The width for files and pipes. It is fixed, so that captured help is the same everywhere.
    pub const DEFAULT: Self = Self(100);

    /// Maximum width on a terminal. Longer lines are hard to read.
    pub const MAX: Self = Self(120);

    pub fn of_stdout() -> Self {
        Self::of_terminal(terminal::stdout_columns())
    }

    pub fn of_stderr() -> Self {
        Self::of_terminal(terminal::stderr_columns())
    }

    fn of_terminal(columns: Option<usize>) -> Self {
        columns.map_or(Self::DEFAULT, |columns| Self(columns.min(Self::MAX.0)))
    }

    /// Returns the width that remains after a prefix of `columns`.
    pub fn less(self, columns: usize) -> Self {
        Self(self.0.saturating_sub(columns))
    }

    /// Reflows the paragraphs of `text`, and indents them. Empty lines and indented lines are kept
    /// as they are.
    pub fn prose(self, indent: &str, text: &str) -> String {
        let flows = |line: &str| line.starts_with(|first: char| !first.is_whitespace());
        let lines: Vec<_> = text.lines().map(str::trim_end).collect();
        let blocks = lines
            .chunk_by(|a, b| flows(a) && flows(b))
            .map(|block| match block[0] {
                "" => "\n".to_owned(),
                line if flows(line) => self.fill(indent, indent, &block.join(" ")),
                line => format!("{indent}{line}\n"),
            });
        blocks.collect()
    }

    /// Formats one row of a two-column list. `label` is padded to the column at which `description`
    /// starts.
    pub fn entry(self, label: &str, description: &str) -> String {
        let label_columns = label.chars().count();
        if label_columns + DESCRIPTION_COLUMNS_MIN <= self.0 {
            self.fill(label, &" ".repeat(label_columns), description)
        } else {
            format!(
                "{}\n{}",
                label.trim_end(),
                self.fill(STACKED_INDENT, STACKED_INDENT, description)
            )
        }
    }

    /// Fills lines with the words of `text`. The first line starts with `prefix`, and the others
    /// with `indent`.
    fn fill(self, prefix: &str, indent: &str, text: &str) -> String {
        let words: Vec<_> = text.split_whitespace().collect();
        if words.is_empty() {
            return format!("{}\n", prefix.trim_end());
        }
        crate::format::fill(&words.join(" "), self.0, prefix, indent) + "\n"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_terminal_sets_the_width_up_to_a_maximum() {
        assert_eq!(
            [None, Some(72), Some(300)].map(Width::of_terminal),
            [Width(100), Width(72), Width(120)]
        );
    }

    #[test]
    fn paragraphs_are_reflowed_and_indented_lines_are_not() {
        let text = "one\ntwo three four\n\nfive\n  a   table that is wide\nunbreakable-word six";
        let expected = "  one two\n  three four\n\n  five\n    a   table that is wide\n  \
                        unbreakable-word\n  six\n";
        assert_eq!(Width(12).prose("  ", text), expected);
    }

    #[test]
    fn a_description_moves_below_its_label_in_a_narrow_terminal() {
        let entry =
            |columns| Width(columns).entry("  -name  ", "The name of the member to look up.");
        assert_eq!(entry(43), "  -name  The name of the member to look up.\n");
        assert_eq!(
            entry(42),
            "  -name  The name of the member to look\n         up.\n"
        );
        assert_eq!(
            entry(30),
            "  -name\n        The name of the member\n        to look up.\n"
        );
    }
}
