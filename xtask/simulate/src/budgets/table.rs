//! The recorded values, and the rules by which a measurement is compared with them.

use super::{activities, scenarios};
use anyhow::{Context as _, Result};
use std::{collections::BTreeMap, fmt};

pub(super) const HEADER: &str = "\
# Written by `cargo xtask simulate budgets --bless`. CONTRIBUTING.md explains the rows.
#
# An activity has a value for 25, 50 and 100 members, and a scenario has one value. `excess` marks an
# activity that grows faster than it should, or a scenario that misses its goal.
";
const EXCESS: &str = "excess";
/// The change that unrelated work may cause, because it changes which random choices are made.
const TOLERANCE: f64 = 0.15;

/// One measured value. Less is better.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Reading {
    pub(super) name: String,
    /// The size of the cluster, unless this is a scenario.
    pub(super) members: Option<usize>,
    pub(super) value: f64,
    /// The difference that chance can make, in addition to the [`TOLERANCE`].
    pub(super) noise: f64,
}

impl Reading {
    fn column(&self) -> usize {
        let mut sizes = activities::SIZES.iter();
        sizes
            .position(|size| Some(*size) == self.members)
            .unwrap_or_default()
    }
}

#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct Table(BTreeMap<String, Row>);

#[derive(Debug, Clone, PartialEq, Default)]
struct Row {
    values: Vec<f64>,
    is_excess: bool,
}

impl Table {
    pub(super) fn parse(text: &str) -> Result<Self> {
        let mut rows = BTreeMap::new();
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let mut words = line.split_whitespace();
            let name = words.next().context("a line is empty")?;
            let numbers = words.filter(|word| *word != EXCESS).map(str::parse);
            let row = Row {
                values: numbers.collect::<Result<_, _>>().context(line.to_owned())?,
                is_excess: line.ends_with(EXCESS),
            };
            rows.insert(name.to_owned(), row);
        }
        Ok(Self(rows))
    }

    /// This table with the measured values in place of the recorded ones.
    pub(super) fn with(&self, readings: &[Reading]) -> Self {
        let mut table = self.clone();
        for reading in readings {
            let values = &mut table.0.entry(reading.name.clone()).or_default().values;
            values.resize(values.len().max(reading.column() + 1), 0.0);
            values[reading.column()] = reading.value;
        }
        for reading in readings {
            let row = table.0.entry(reading.name.clone()).or_default();
            if let Some(is_excess) = row.judge(reading) {
                row.is_excess = is_excess;
            }
        }
        table
    }

    /// The rows that these readings belong to.
    pub(super) fn only(&self, readings: &[Reading]) -> Self {
        let mut table = self.clone();
        table
            .0
            .retain(|name, _| readings.iter().any(|it| it.name == *name));
        table
    }

    pub(super) fn complaints(&self, readings: &[Reading]) -> Vec<String> {
        let measured = self.with(readings);
        let complaint = |reading: &Reading| {
            let Reading { name, value, .. } = reading;
            let size = reading.members.map(|count| format!(" at {count} members"));
            let subject = format!("{name}{} is {value:.2}", size.unwrap_or_default());
            let row = self.0.get(name);
            let Some((row, recorded)) =
                row.and_then(|it| Some((it, it.values.get(reading.column())?)))
            else {
                return Some(format!("{subject}, and has no budget"));
            };

            if *value > recorded * (1.0 + TOLERANCE) + reading.noise {
                return Some(format!("{subject}, and has risen from {recorded}"));
            }
            // Otherwise the cost could return to its old value without notice.
            if *value < recorded * (1.0 - 2.0 * TOLERANCE) - reading.noise {
                return Some(format!("{subject}, and has fallen from {recorded}"));
            }
            let is_new_excess = !row.is_excess && measured.0[name].judge(reading) == Some(true);
            is_new_excess.then(|| format!("{subject}, which is more than it should be"))
        };
        readings.iter().filter_map(complaint).collect()
    }
}

impl Row {
    /// Whether this row is an excess, if this reading decides that.
    fn judge(&self, reading: &Reading) -> Option<bool> {
        let Some(members) = reading.members else {
            return Some(reading.value > scenarios::goal(&reading.name)?);
        };
        let limit = self.values[0] * activities::growth_max(&reading.name) + 2.0 * reading.noise;
        (activities::SIZES.last() == Some(&members)).then_some(reading.value > limit)
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, row) in &self.0 {
            write!(f, "{name:<42}")?;
            for value in &row.values {
                let decimals = if *value < 100.0 { 2 } else { 0 };
                write!(f, "{value:>10.decimals$}")?;
            }
            if row.is_excess {
                write!(f, "  {EXCESS}")?;
            }
            writeln!(f)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn complaints(recorded: &str, members: usize, value: f64) -> Vec<String> {
        let reading = Reading {
            name: "write/voter/bytes".to_owned(),
            members: Some(members),
            value,
            noise: 10.0,
        };
        let table = Table::parse(&format!("write/voter/bytes {recorded}")).unwrap();
        table.complaints(&[reading])
    }

    #[test]
    fn a_cost_may_vary_a_little_but_neither_rise_nor_fall_unrecorded() {
        assert_eq!(complaints("1000 1000 1000", 50, 1150.0), [""; 0]);
        assert!(complaints("1000 1000 1000", 50, 1170.0)[0].contains("has risen"));
        assert!(complaints("1000 1000 1000", 50, 680.0)[0].contains("has fallen"));
        assert!(complaints("1000", 50, 1000.0)[0].contains("has no budget"));
    }

    #[test]
    fn growth_with_the_cluster_fails_unless_it_is_a_recorded_excess() {
        assert!(complaints("1000 2000 4000", 100, 4000.0)[0].contains("more than it should"));
        assert_eq!(complaints("1000 2000 4000 excess", 100, 4000.0), [""; 0]);
    }

    #[test]
    fn the_recorded_file_is_as_bless_would_write_it() {
        let text = include_str!("../../budgets.txt");
        assert_eq!(format!("{HEADER}{}", Table::parse(text).unwrap()), text);
    }
}
