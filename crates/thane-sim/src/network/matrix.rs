//! Measured round-trip times between places, as a matrix.

mod number;
mod shape;
mod table;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use thane_config::suggest::nearest_lenient;
use thane_core::Error;

use self::number::{Decimal, decimal_of, milliseconds};
use self::shape::{Shape, wrong_size};
use self::table::Table;

/// Maximum number of places, since the whole matrix is kept in memory.
const PLACES_MAX: usize = 20_000;
/// Maximum round-trip time in milliseconds. No network is this slow, so a larger value must be in
/// the wrong unit.
const RTT_MS_MAX: f64 = 600_000.0;

/// Round-trip times between places. It is serialized as CSV text, or as the name of a built-in
/// matrix.
#[derive(Clone)]
pub struct Matrix {
    /// Its name, if it is built in.
    name: Option<&'static str>,
    places: usize,
    /// The names of the places; empty if the table has none.
    names: Arc<[String]>,
    /// Round-trip times in milliseconds, in row-major order, with all gaps filled.
    rtts: Arc<[f32]>,
}

/// Place names are ignored, because they only serve to select places.
impl PartialEq for Matrix {
    fn eq(&self, other: &Self) -> bool {
        (self.name, self.places, &self.rtts) == (other.name, other.places, &other.rtts)
    }
}

impl fmt::Debug for Matrix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Matrix of {} places, median {:?}",
            self.places,
            self.median()
        )
    }
}

impl Matrix {
    /// Median round-trip times between 50 cloud regions worldwide, ranging from 1 to 400 ms. The
    /// source is Microsoft's published table for Azure; see the crate's `data/README.md`.
    pub fn azure() -> Self {
        match Self::from_csv(include_str!("../../data/azure-rtt.csv")) {
            Ok(matrix) => Self {
                name: Some("azure"),
                ..matrix
            },
            Err(wrong) => unreachable!("invariant: the built-in matrix is valid: {wrong}"),
        }
    }

    /// Looks up a built-in matrix by name.
    pub fn built_in(name: &str) -> Option<Self> {
        (name == "azure").then(Self::azure)
    }

    /// Parses CSV with one row per place, giving its round-trip times to all places in
    /// milliseconds. Cells are separated by commas, semicolons, tabs or spaces, and a time may
    /// include a unit. Titles above the table and lines that begin with `#` are skipped.
    ///
    /// The first row and the first column may contain names. If both do, columns are matched to
    /// rows by name, and unmatched columns are ignored. A missing time (blank, a dash, `nan`, or 0
    /// off the diagonal) is taken from the opposite direction, or else set to the overall median.
    ///
    /// # Errors
    /// Returns a sentence that describes the problem, with its line and column.
    pub fn from_csv(text: &str) -> Result<Self, String> {
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);
        let mut wrong = None;
        for separator in table::separators(text) {
            match Self::of(&Table::read(text, separator)) {
                Ok(matrix) => return Ok(matrix),
                Err(why) => _ = wrong.get_or_insert(why.to_string()),
            }
        }
        Err(wrong.unwrap_or_else(|| {
            format!(
                "a matrix must have 2 to {PLACES_MAX} rows, with commas, semicolons or tabs \
                 between cells"
            )
        }))
    }

    fn of(table: &Table<'_>) -> Result<Self, Error> {
        let shape = Shape::of(table)?;
        let places = shape.columns.len();
        if !(2..=PLACES_MAX).contains(&places) {
            return Err(wrong_size(places));
        }
        check_lengths(table, &shape)?;
        let decimal = decimal(table, &shape)?;
        let mut cells = vec![f32::NAN; places * places];
        for row in 0..places {
            let from = &table.rows[shape.first_row + row];
            for (to, column) in shape.columns.iter().enumerate() {
                let Some(column) = *column else { continue };
                cells[row * places + to] =
                    rtt(from.cell(column), row == to, decimal).map_err(|wrong| {
                        Error::invalid(format!(
                            "{}: {wrong}",
                            table.place(shape.first_row + row, column)
                        ))
                    })?;
            }
        }
        if !shape.is_named {
            check_diagonal(&cells, places)?;
        }
        fill(&mut cells, places)?;
        let rows = shape.first_row..shape.first_row + if shape.is_named { places } else { 0 };
        let names = rows.map(|row| table.rows[row].cell(0).to_owned()).collect();
        Ok(Self {
            name: None,
            places,
            names,
            rtts: cells.into(),
        })
    }

    /// Parses the exact output of [`Matrix::to_csv`], without heuristics. Returns `None` for any
    /// other format.
    fn from_own_text(text: &str) -> Option<Self> {
        let places = text.lines().count();
        if !(2..=PLACES_MAX).contains(&places) {
            return None;
        }
        let mut rtts = Vec::new();
        for (row, line) in text.lines().enumerate() {
            for (column, cell) in line.split(',').enumerate() {
                let ms = cell
                    .parse::<f32>()
                    .ok()
                    .filter(|ms| (0.0..=RTT_MS_MAX).contains(&f64::from(*ms)))?;
                if ms == 0.0 && row != column {
                    return None;
                }
                rtts.push(ms);
            }
            if rtts.len() != (row + 1) * places {
                return None;
            }
        }
        Some(Self {
            name: None,
            places,
            names: Arc::default(),
            rtts: rtts.into(),
        })
    }

    /// The number of places.
    pub fn places(&self) -> usize {
        self.places
    }

    /// Selects a subset of the places. `which` is either a count of evenly spaced rows, or names
    /// separated by `+`.
    ///
    /// # Errors
    /// Returns a sentence that describes the problem.
    pub fn only(&self, which: &str) -> Result<Self, String> {
        let chosen: Vec<usize> = match which.parse::<usize>() {
            Ok(count) if (2..=self.places).contains(&count) => (0..count)
                .map(|number| number * self.places / count)
                .collect(),
            Ok(count) => {
                return Err(format!(
                    "{count} regions; the minimum is 2, and the matrix has {} locations",
                    self.places
                ));
            }
            Err(_) => {
                let found = which
                    .split('+')
                    .map(|name| self.find(name.trim()).map_err(|error| error.to_string()));
                found.collect::<Result<_, _>>()?
            }
        };
        if let Some(twice) = chosen
            .iter()
            .enumerate()
            .find(|(at, place)| chosen[..*at].contains(place))
        {
            return Err(format!("{:?} appears twice", self.names[*twice.1]));
        }
        if chosen.len() < 2 {
            return Err(format!(
                "{which:?} is a single location; list several separated by +, or give a count"
            ));
        }
        let rows = chosen.iter().flat_map(|from| {
            chosen
                .iter()
                .map(move |to| self.rtts[from * self.places + to])
        });
        let names = chosen
            .iter()
            .filter_map(|place| self.names.get(*place).cloned());
        Ok(Self {
            name: None,
            places: chosen.len(),
            names: names.collect(),
            rtts: rows.collect(),
        })
    }

    fn find(&self, name: &str) -> Result<usize, Error> {
        if self.names.is_empty() {
            return Err(Error::invalid(format!(
                "{name:?} is not a number, and the locations of this matrix have no names"
            )));
        }
        let same = |known: &&String| known.to_lowercase() == name.to_lowercase();
        self.names
            .iter()
            .position(|known| same(&known))
            .ok_or_else(|| {
                let near = nearest_lenient(name, self.names.iter().map(String::as_str));
                let hint = near.map_or_else(
                    || format!("its first location is {:?}", self.names[0]),
                    |near| format!("did you mean {near:?}?"),
                );
                Error::invalid(format!("the matrix has no location {name:?}; {hint}"))
            })
    }

    /// The round-trip time between two places. Indexes wrap around, so any number of hosts can be
    /// placed.
    pub fn rtt(&self, from: usize, to: usize) -> Duration {
        let ms = self.rtts[from % self.places * self.places + to % self.places];
        Duration::from_nanos((f64::from(ms) * 1e6).round() as u64)
    }

    /// The median of all round-trip times between different places.
    pub fn median(&self) -> Duration {
        let all = sorted_rtts(&self.rtts, self.places);
        Duration::from_nanos((f64::from(all[all.len() / 2]) * 1e6) as u64)
    }

    fn to_csv(&self) -> String {
        self.rtts
            .chunks(self.places)
            .map(|row| {
                row.iter()
                    .map(ToString::to_string)
                    .collect::<Vec<_>>()
                    .join(",")
            })
            .collect::<Vec<_>>()
            .join("\n")
    }
}

/// Rejects truncated rows. A triangular matrix, in which each row ends at the diagonal, is allowed.
fn check_lengths(table: &Table<'_>, shape: &Shape) -> Result<(), Error> {
    let first = shape.first_row;
    let places = shape.columns.len();
    let last = shape
        .columns
        .iter()
        .flatten()
        .max()
        .map_or(0, |last| last + 1);
    let Some(short) = (first..first + places).find(|row| table.rows[*row].len() < last) else {
        return Ok(());
    };
    let before = last - places.min(last);
    let is_triangle = (0..places).all(|row| {
        let diagonal = before + row;
        let itself = table.rows[first + row].cell(diagonal);
        table.rows[first + row].len() == diagonal + 1
            && (number::is_missing(itself) || itself.parse::<f64>() == Ok(0.0))
    });
    if is_triangle {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "line {} has {} cells, but other lines have {last}; a missing time still needs its \
         separator",
        table.line(short),
        table.rows[short].len()
    )))
}

/// Determines the decimal separator that the table uses.
fn decimal(table: &Table<'_>, shape: &Shape) -> Result<Decimal, Error> {
    let rows = shape.first_row..shape.first_row + shape.columns.len();
    let times = || {
        let columns = || shape.columns.iter().flatten().copied();
        rows.clone()
            .flat_map(move |row| columns().map(move |column| (row, column)))
    };
    let cell = |(row, column): (usize, usize)| table.rows[row].cell(column);
    let Some(with_comma) = times().find(|at| cell(*at).contains(',')) else {
        return Ok(Decimal::Point);
    };
    times().find_map(|at| decimal_of(cell(at))).ok_or_else(|| {
        let place = table.place(with_comma.0, with_comma.1);
        let text = cell(with_comma);
        Error::invalid(format!(
            "{place}: the comma in {text:?} could be a decimal or a thousands separator; use a \
             decimal point, or remove the comma"
        ))
    })
}

/// Rejects an unlabeled table that looks like a list of other measurements rather than times
/// between places.
fn check_diagonal(cells: &[f32], places: usize) -> Result<(), Error> {
    let is_far = |place: &usize| {
        let row = &cells[place * places..(place + 1) * places];
        let others = row
            .iter()
            .enumerate()
            .filter(|(to, ms)| to != place && ms.is_finite());
        others
            .map(|(_, ms)| *ms)
            .min_by(f32::total_cmp)
            .is_some_and(|least| row[*place] > least)
    };
    if (0..places).filter(is_far).count() * 2 < places {
        return Ok(());
    }
    Err(Error::invalid(
        "most locations are further from themselves than from another location; the diagonal of a \
         matrix must be 0 or empty",
    ))
}

/// Parses one cell. Returns NaN if it has no value.
fn rtt(cell: &str, on_diagonal: bool, decimal: Decimal) -> Result<f32, Error> {
    // Any placeholder is allowed on the diagonal.
    if number::is_missing(cell) || (on_diagonal && !cell.contains(char::is_numeric)) {
        return Ok(f32::NAN);
    }
    match milliseconds(cell, decimal) {
        Some(0.0) if !on_diagonal => Ok(f32::NAN),
        Some(ms) if (0.0..=RTT_MS_MAX).contains(&ms) => Ok(ms as f32),
        _ if decimal == Decimal::Comma && cell.contains('.') => Err(Error::invalid(format!(
            "{cell:?} has a decimal point, but other times have a decimal comma; use one format \
             throughout"
        ))),
        _ => Err(Error::invalid(format!(
            "{cell:?} is not a valid round-trip time; it must be 0 to {RTT_MS_MAX} milliseconds"
        ))),
    }
}

/// The known times between different places, in ascending order.
fn sorted_rtts(cells: &[f32], places: usize) -> Vec<f32> {
    let mut known: Vec<_> = (0..cells.len())
        .filter(|index| index / places != index % places && cells[*index].is_finite())
        .map(|index| cells[index])
        .collect();
    known.sort_by(f32::total_cmp);
    known
}

/// Fills in the missing times.
fn fill(cells: &mut [f32], places: usize) -> Result<(), Error> {
    let known = sorted_rtts(cells, places);
    if known.is_empty() {
        return Err(Error::invalid(
            "the matrix contains no round-trip time between two different locations",
        ));
    }

    let median = known[known.len() / 2];
    for row in 0..places {
        for column in 0..places {
            let here = row * places + column;
            let there = column * places + row;
            if cells[here].is_finite() {
                continue;
            }
            cells[here] = if row == column {
                // The diagonal is the round-trip time between two hosts in the same place.
                known[0].min(0.5)
            } else if cells[there].is_finite() {
                cells[there]
            } else {
                median
            };
        }
    }
    Ok(())
}

impl Serialize for Matrix {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.name {
            Some(name) => serializer.serialize_str(name),
            None => serializer.serialize_str(&self.to_csv()),
        }
    }
}

impl<'de> Deserialize<'de> for Matrix {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        match Self::built_in(&text).or_else(|| Self::from_own_text(&text)) {
            Some(matrix) => Ok(matrix),
            None => Self::from_csv(&text).map_err(serde::de::Error::custom),
        }
    }
}

#[cfg(test)]
mod tests;
