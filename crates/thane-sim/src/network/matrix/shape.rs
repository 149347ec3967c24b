//! Determines which cells of a table are place names and which are times.
//!
//! A table is accepted only if its layout is unambiguous: it is square, and its row and column
//! names match. Anything else is rejected, because times assigned to the wrong places would go
//! unnoticed.

use std::collections::BTreeMap;

use thane_config::suggest::edit_distance;
use thane_core::Error;
use thane_wire::CollectExt;

use super::number::{is_name, is_time};
use super::table::Table;

/// A sequence of at least this many ascending integers is assumed to be place names, since times
/// would not be sorted by coincidence.
const NUMBERS_SURE: usize = 8;

/// At most one in this many places may have a row but no column.
const STRANGERS_ONE_IN: usize = 10;

/// The position of the times in a table.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Shape {
    /// The row of the first place.
    pub(super) first_row: usize,
    /// For each place, the column that holds the times to that place, if the table has such a
    /// column.
    pub(super) columns: Vec<Option<usize>>,
    /// Whether matching row and column names confirm the layout.
    pub(super) is_named: bool,
}

impl Shape {
    /// Detects the layout of a table, which may have names and may be preceded by titles.
    pub(super) fn of(table: &Table<'_>) -> Result<Self, Error> {
        let mut titles = 0;
        let mut found = Self::below(table, 0);
        while found.is_err() && is_title(table, titles) {
            check_unit(table, titles)?;
            titles += 1;
            match Self::below(table, titles) {
                // Without a header, the first data row could be mistaken for a title.
                Ok(shape)
                    if shape.first_row > titles || shape.columns.first() == Some(&Some(0)) =>
                {
                    found = Ok(shape);
                }
                Ok(_) => {}
                Err(wrong) => found = Err(wrong),
            }
        }
        found
    }

    /// Detects the layout of the rows from `top` onward.
    fn below(table: &Table<'_>, top: usize) -> Result<Self, Error> {
        let rows = table.rows.len() - top;
        let width = table.width;
        if rows < 2 || width < 2 {
            return Err(wrong_size(rows.min(width)));
        }
        let corner = table.rows[top].cell(0);
        let heading: Vec<_> = (1..width)
            .map(|column| table.rows[top].cell(column))
            .collect();
        let names: Vec<_> = (top + 1..top + rows)
            .map(|row| table.rows[row].cell(0))
            .collect();
        let in_order = |first_row, first_column| {
            let places = top + rows - first_row;
            let columns: Vec<_> = (first_column..width).map(Some).collect();
            if places == columns.len() {
                Ok(Self {
                    first_row,
                    columns,
                    is_named: false,
                })
            } else {
                Err(not_square(table, places, columns.len()))
            }
        };
        let are_names = |cells: &[&str]| {
            let names = cells.iter().filter(|cell| is_name(cell)).count();
            // A single typo in a row or column of times must not make it count as names.
            names * 2 > cells.len() || (names > 0 && (corner.is_empty() || is_name(corner)))
        };
        match (are_names(&heading), are_names(&names)) {
            // The rows are unlabeled, or labeled only with their numbers.
            (true, false) if rows == width + 1 => in_order(top + 1, 0),
            (true, false) if rows == width && is_count(&names) => in_order(top + 1, 1),
            (true, _) => by_name(table, top, &heading, &names),
            (false, true) if rows == width && !is_mark(table, top) => {
                by_name(table, top, &heading, &names)
            }
            (false, true) => in_order(top, 1),
            (false, false) if are_numbered(table, top, &heading, &names)? => {
                by_name(table, top, &heading, &names)
            }
            (false, false)
                if rows == width + 1 && is_count(&[&[corner], &heading[..]].concat()) =>
            {
                in_order(top + 1, 0)
            }
            (false, false) if rows + 1 == width && is_count(&[&[corner], &names[..]].concat()) => {
                in_order(top, 1)
            }
            (false, false) => in_order(top, 0),
        }
    }
}

/// Whether a row could be a title above the table: it has few cells, and none is a time.
fn is_title(table: &Table<'_>, row: usize) -> bool {
    let Some(row) = table.rows.get(row) else {
        return false;
    };
    let filled = row.filled().count();
    (filled == 1 || filled * 2 < table.width) && row.filled().all(is_name)
}

/// Rejects a table whose title mentions a unit other than milliseconds.
fn check_unit(table: &Table<'_>, row: usize) -> Result<(), Error> {
    const OTHERS: [&str; 6] = [
        "seconds",
        "second",
        "sec",
        "microseconds",
        "\u{b5}s",
        "minutes",
    ];
    let title = table.rows[row]
        .filled()
        .collect::<Vec<_>>()
        .join(" ")
        .to_lowercase();
    let mut words = title.split(|letter: char| !letter.is_alphabetic());
    if words
        .clone()
        .any(|word| matches!(word, "ms" | "msec" | "milliseconds" | "millisecond"))
    {
        return Ok(());
    }
    match words.find(|word| OTHERS.contains(word)) {
        None => Ok(()),
        Some(unit) => Err(Error::invalid(format!(
            "line {}: the title mentions {unit}; times must be in milliseconds or have a unit, \
             such as 0.25s",
            table.line(row)
        ))),
    }
}

/// Whether the corner cell repeats along the whole diagonal, which makes it a placeholder rather
/// than a header.
fn is_mark(table: &Table<'_>, top: usize) -> bool {
    let corner = table.rows[top].cell(0);
    (top..table.rows.len()).all(|row| table.rows[row].cell(row - top) == corner)
}

/// Whether the cells count up from 0 or 1.
fn is_count(cells: &[&str]) -> bool {
    let from = |first: usize| {
        cells
            .iter()
            .enumerate()
            .all(|(index, cell)| cell.parse::<usize>() == Ok(first + index))
    };
    from(0) || from(1)
}

/// Whether the first row and the first column are numeric place names.
fn are_numbered(
    table: &Table<'_>,
    top: usize,
    heading: &[&str],
    names: &[&str],
) -> Result<bool, Error> {
    let corner = table.rows[top].cell(0);
    if is_name(corner) {
        // Numeric names are integers, whereas times rarely all are. One typo must not turn a row of
        // times into a header.
        let are_whole = heading.iter().chain(names).all(|cell| {
            cell.parse::<f64>()
                .is_ok_and(|number| number.fract() == 0.0)
        });
        if is_mark(table, top) {
            return Ok(false);
        }
        if are_whole && !corner.contains(char::is_numeric) {
            return Ok(true);
        }
        return Err(Error::invalid(format!(
            "{}: {corner:?} is neither a time nor the header of a column of names",
            table.place(top, 0)
        )));
    }
    if !table.is_missing(top, 0) || heading != names {
        return Ok(false);
    }
    // Symmetric times would also make the first row equal the first column, so look for more
    // evidence.
    let numbers: Vec<u64> = names.iter().filter_map(|name| name.parse().ok()).collect();
    if numbers.len() < names.len() || numbers.windows(2).any(|pair| pair[0] >= pair[1]) {
        return Ok(false);
    }
    let mut diagonal = top + 1..table.rows.len();
    if diagonal.any(|row| !table.is_missing(row, row - top)) {
        return Ok(true);
    }
    if names.len() >= NUMBERS_SURE || (names.len() > 2 && is_count(names)) {
        return Ok(true);
    }
    let line = table.line(top);
    Err(Error::invalid(format!(
        "line {line} could be times or location names; put 0 in its first cell for times, or a \
         word for names"
    )))
}

/// Matches columns to rows by name, in any order.
fn by_name(
    table: &Table<'_>,
    top: usize,
    heading: &[&str],
    names: &[&str],
) -> Result<Shape, Error> {
    let first_row = top + 1;
    if names.len() < 2 {
        return Err(wrong_size(names.len()));
    }
    if heading == names {
        let columns = (1..=names.len()).map(Some).collect();
        return Ok(Shape {
            first_row,
            columns,
            is_named: true,
        });
    }
    // Ignore case, unless two places differ only in case.
    let lower = |names: &[&str]| {
        names
            .iter()
            .map(|name| name.to_lowercase())
            .collect_set()
            .len()
    };
    let is_folded = lower(heading) == heading.len() && lower(names) == names.len();
    let key = |name: &str| {
        if is_folded {
            name.to_lowercase()
        } else {
            name.to_owned()
        }
    };
    let mut places: BTreeMap<String, usize> = BTreeMap::new();
    for (index, name) in heading
        .iter()
        .enumerate()
        .filter(|(_, name)| !name.is_empty())
    {
        if places.insert(key(name), index + 1).is_some() {
            return Err(Error::invalid(format!(
                "{}: {name:?} appears twice",
                table.place(top, index + 1)
            )));
        }
    }
    let mut rows: BTreeMap<String, usize> = BTreeMap::new();
    for (index, name) in names.iter().enumerate() {
        if rows.insert(key(name), index).is_some() {
            return Err(Error::invalid(format!(
                "{}: {name:?} appears twice",
                table.place(first_row + index, 0)
            )));
        }
    }
    let columns: Vec<_> = names
        .iter()
        .map(|name| places.get(&key(name)).copied())
        .collect();
    if columns.iter().flatten().count() < 2 {
        return Err(Error::invalid(format!(
            "the column names in the first line do not match the row names; both must name the \
             locations (line {} begins with {:?})",
            table.line(first_row),
            names[0]
        )));
    }
    // Ignore columns that contain only comments.
    let has_times = |column: usize| {
        (first_row..table.rows.len()).any(|row| is_time(table.rows[row].cell(column)))
    };
    let lost: Vec<_> = heading
        .iter()
        .enumerate()
        .map(|(index, name)| (index + 1, *name))
        .filter(|(column, name)| !rows.contains_key(&key(name)) && has_times(*column))
        .collect();
    let strangers: Vec<_> = names
        .iter()
        .copied()
        .enumerate()
        .filter(|(index, _)| columns[*index].is_none())
        .collect();
    for (index, name) in &strangers {
        if let Some((_, near)) = lost.iter().find(|(_, lost)| is_slip(name, lost)) {
            let place = table.place(first_row + index, 0);
            return Err(Error::invalid(format!(
                "{place}: there is no column {name:?}, but there is {near:?}; spell both the same, \
                 including accents"
            )));
        }
    }
    // An occasional place may be measured in only one direction. If many places are, the row and
    // column names do not match.
    let bearable = lost.len().min(names.len() / STRANGERS_ONE_IN);
    if let Some((index, name)) = strangers.get(bearable) {
        let place = table.place(first_row + index, 0);
        return Err(Error::invalid(format!(
            "{place}: there is no column {name:?}; each location needs a row and a column"
        )));
    }
    // Columns without a row are ignored, unless they suggest that the file's last rows were cut
    // off.
    let last = columns.iter().flatten().max().copied().unwrap_or(0);
    if let Some((_, name)) = lost.iter().find(|(column, _)| *column > last)
        && strangers.is_empty()
        && columns.is_sorted()
    {
        let line = table.line(table.rows.len() - 1);
        return Err(Error::invalid(format!(
            "the file ends after line {line}, and {name:?} has a column but no row; a matrix must \
             have as many rows as columns"
        )));
    }
    Ok(Shape {
        first_row,
        columns,
        is_named: true,
    })
}

/// Whether two names are probably variants of the same name.
fn is_slip(one: &str, other: &str) -> bool {
    // An accent may be a separate combining character, as on macOS.
    let plain = |name: &str| {
        let letters = name
            .chars()
            .filter(|c| c.is_alphanumeric() && !('\u{300}'..'\u{370}').contains(c));
        letters.collect::<String>().to_lowercase()
    };
    let one = plain(one);
    let other = plain(other);
    let has_digits = one.contains(|it: char| it.is_ascii_digit());
    one == other || (!has_digits && one.chars().count() > 4 && edit_distance(&one, &other) < 2)
}

pub(super) fn wrong_size(places: usize) -> Error {
    Error::invalid(format!(
        "a matrix must have 2 to {} rows, but this one has {places}",
        super::PLACES_MAX
    ))
}

fn not_square(table: &Table<'_>, rows: usize, columns: usize) -> Error {
    let line = table.line(table.rows.len() - 1);
    Error::invalid(format!(
        "a matrix must have as many rows as columns, but this one has {rows} rows and {columns} \
         columns of times; the last row is line {line}"
    ))
}
