//! A CSV document as rows of cells, with positions for error messages.

use csv::{ReaderBuilder, StringRecord};

use super::number::{is_missing, is_name};

/// The cell separators, in order of precedence. If a file uses semicolons or tabs, its commas
/// belong to numbers and names. Spaces are the last resort.
const SEPARATORS: [u8; 4] = *b"\t;, ";
/// The number of lines from which the separator is guessed.
const SAMPLE_LINES: usize = 20;

/// The plausible separators for a document, most likely first.
pub(super) fn separators(text: &str) -> impl Iterator<Item = u8> {
    let ends = text.match_indices('\n').map(|(at, _)| at);
    let sample = &text[..ends.take(SAMPLE_LINES).last().unwrap_or(text.len())];
    SEPARATORS.into_iter().filter(move |separator| {
        let table = Table::read(sample, *separator);
        let separated = table.rows.iter().filter(|row| row.cells.len() > 1).count();
        separated * 2 >= table.rows.len().max(1)
    })
}

/// A table without its empty margins.
#[derive(Debug)]
pub(super) struct Table<'a> {
    text: &'a str,
    pub(super) rows: Vec<Row>,
    /// The number of columns.
    pub(super) width: usize,
}

/// A row.
#[derive(Debug)]
pub(super) struct Row {
    /// Its byte offset, which may point at comments or empty lines that precede it.
    at: usize,
    cells: StringRecord,
}

impl Row {
    /// A cell without surrounding spaces and quotes. Empty if the cell does not exist.
    pub(super) fn cell(&self, column: usize) -> &str {
        self.cells
            .get(column)
            .unwrap_or_default()
            .trim()
            .trim_matches('"')
            .trim()
    }

    /// The number of cells, including empty cells.
    pub(super) fn len(&self) -> usize {
        self.cells.len()
    }

    /// The cells that are not empty.
    pub(super) fn filled(&self) -> impl Iterator<Item = &str> {
        (0..self.len())
            .map(|column| self.cell(column))
            .filter(|cell| !cell.is_empty())
    }

    /// The number of columns up to the last non-empty cell.
    fn width(&self) -> usize {
        (0..self.len())
            .rev()
            .find(|column| !self.cell(*column).is_empty())
            .map_or(0, |last| last + 1)
    }

    /// Inserts an empty cell at the start of the row.
    fn indent(&mut self) {
        self.cells = std::iter::once("").chain(self.cells.iter()).collect();
    }
}

impl<'a> Table<'a> {
    /// Reads all rows, skipping `#` comments and leading and trailing empty rows.
    pub(super) fn read(text: &'a str, separator: u8) -> Self {
        let mut reader = ReaderBuilder::new()
            .has_headers(false)
            .flexible(true)
            .delimiter(separator)
            .comment(Some(b'#'))
            .from_reader(text.as_bytes());
        let mut rows = Vec::new();
        let mut cells = StringRecord::new();
        // Errors arise only from invalid UTF-8 or failed I/O, neither of which applies here.
        while reader.read_record(&mut cells).is_ok_and(|is_one| is_one) {
            let at = cells
                .position()
                .map_or(0, |position| position.byte() as usize);
            if separator == b' ' {
                // Columns are padded for alignment, so a run of spaces is one separator.
                cells = cells.iter().filter(|cell| !cell.is_empty()).collect();
            }
            let is_remark = cells.get(0).is_some_and(|first| {
                first.starts_with(char::is_whitespace) && first.trim_start().starts_with('#')
            });
            if !is_remark {
                rows.push(Row {
                    at,
                    cells: cells.clone(),
                });
            }
        }
        let width = rows.iter().map(Row::width).max().unwrap_or(0);
        let is_empty = |row: &Row| row.width() == 0;
        while rows.last().is_some_and(is_empty) {
            rows.pop();
        }
        let before = rows.iter().take_while(|row| is_empty(row)).count();
        rows.drain(..before);
        if rows.len() > width {
            // These empty rows are only spacing. In other cases, an empty row is a place without
            // measurements.
            rows.retain(|row| !is_empty(row));
        }
        // The R language omits the corner cell, so the header is one cell shorter than the named
        // rows.
        let is_short = |row: &Row| row.len() + 1 == width && row.filled().all(is_name);
        if rows.len() == width
            && rows.first().is_some_and(is_short)
            && rows[1..].iter().all(|row| row.len() == width)
        {
            rows[0].indent();
        }
        Self { text, rows, width }
    }

    /// The 1-based line number of a row.
    pub(super) fn line(&self, row: usize) -> usize {
        let mut at = self.rows.get(row).map_or(self.text.len(), |row| row.at);
        for line in self.text[at..].split_inclusive('\n') {
            if !line.trim().is_empty() && !line.trim_start().starts_with('#') {
                break;
            }
            at += line.len();
        }
        self.text[..at].matches('\n').count() + 1
    }

    /// Formats a cell's position for an error message.
    pub(super) fn place(&self, row: usize, column: usize) -> String {
        format!("line {}, column {}", self.line(row), column + 1)
    }

    /// Whether the cell is marked as having no measurement.
    pub(super) fn is_missing(&self, row: usize, column: usize) -> bool {
        is_missing(self.rows[row].cell(column))
    }
}
