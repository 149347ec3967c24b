//! The samples from each cluster, and their summaries.

use super::parts::Part;
use crate::herd::Place;
use anyhow::{Result, bail};
use serde_json::{Value, json};
use std::{collections::BTreeMap, path::Path};

/// Which agents a cluster consists of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Serf,
    Thane,
    /// Half of each.
    Mixed,
    /// Thane with the files from `thane init`.
    Init,
    /// Thane with a gossip key, for `bench identity`.
    Keyed,
    /// Thane with required identities, for the same.
    Identified,
}

impl Kind {
    /// The kinds with default settings, which the page shows.
    pub(super) const DEFAULTS: [Self; 3] = [Self::Serf, Self::Thane, Self::Mixed];
    /// The kinds that `--clusters` accepts.
    pub(super) const ALL: [Self; 4] = [Self::Serf, Self::Thane, Self::Mixed, Self::Init];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Serf => "Serf",
            Self::Thane => "Thane",
            Self::Mixed => "mixed",
            Self::Init => "init",
            Self::Keyed => "keyed",
            Self::Identified => "identified",
        }
    }

    pub(super) fn named(name: &str) -> Result<Self> {
        match Self::ALL
            .into_iter()
            .find(|kind| kind.name().eq_ignore_ascii_case(name))
        {
            Some(kind) => Ok(kind),
            None => bail!(
                "unknown cluster `{name}`; the choices are `serf`, `thane`, `mixed` and `init`"
            ),
        }
    }

    pub(super) fn has_only_thane(self) -> bool {
        !matches!(self, Self::Serf | Self::Mixed)
    }

    /// Where its agents run. Each kind has a separate subnet.
    pub(super) fn place(self) -> Place {
        Place::Apart(1 + self as u8)
    }

    /// The binary for each agent.
    pub(super) fn programs<'a>(
        self,
        serf: &'a Path,
        thane: &'a Path,
        agents: usize,
    ) -> Vec<&'a Path> {
        let program = |agent: usize| match self {
            Self::Serf => serf,
            Self::Thane | Self::Init | Self::Keyed | Self::Identified => thane,
            Self::Mixed => [thane, serf][agent % 2],
        };
        (0..agents).map(program).collect()
    }
}

/// A metric.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct What {
    pub(super) part: Part,
    pub(super) name: &'static str,
    pub(super) unit: &'static str,
    /// Whether higher values are better, as for throughput.
    pub(super) more_is_better: bool,
}

/// All samples of one metric for one cluster size.
#[derive(Debug)]
pub(super) struct Figure {
    pub(super) what: What,
    pub(super) agents: usize,
    pub(super) samples: BTreeMap<Kind, Vec<f64>>,
}

/// The median and range of some samples.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Summary {
    pub(super) median: f64,
    pub(super) least: f64,
    pub(super) most: f64,
}

/// All measurements of a run.
#[derive(Debug, Default)]
pub(super) struct Figures(Vec<Figure>);

impl Figures {
    pub(super) fn add(&mut self, what: What, agents: usize, kind: Kind, value: f64) {
        let at = self
            .0
            .iter()
            .position(|figure| figure.what == what && figure.agents == agents);
        let at = at.unwrap_or_else(|| {
            // Keep figures sorted by part and size, and otherwise in insertion order.
            let place = |figure: &Figure| (figure.what.part, figure.agents) <= (what.part, agents);
            let at = self
                .0
                .iter()
                .rposition(place)
                .map_or(0, |before| before + 1);
            self.0.insert(
                at,
                Figure {
                    what,
                    agents,
                    samples: BTreeMap::new(),
                },
            );
            at
        });
        self.0[at].samples.entry(kind).or_default().push(value);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Figure> {
        self.0.iter()
    }

    pub(super) fn json(&self) -> Value {
        self.0.iter().map(Figure::json).collect()
    }
}

impl Figure {
    pub(super) fn summary(&self, kind: Kind) -> Option<Summary> {
        self.samples
            .get(&kind)
            .and_then(|samples| Summary::of(samples))
    }

    /// A cluster's median as a multiple of Serf's.
    pub(super) fn ratio(&self, kind: Kind) -> Option<f64> {
        let ratio = self.summary(kind)?.median / self.summary(Kind::Serf)?.median;
        ratio.is_finite().then_some(ratio)
    }

    fn json(&self) -> Value {
        let cluster = |(kind, samples): (&Kind, &Vec<f64>)| {
            let summary = self.summary(*kind);
            let value = json!({
                "median": summary.map(|it| it.median),
                "least": summary.map(|it| it.least),
                "most": summary.map(|it| it.most),
                "beside_serf": self.ratio(*kind),
                "samples": samples,
            });
            (kind.name().to_lowercase(), value)
        };
        json!({
            "part": self.what.part.name(),
            "what": self.what.name,
            "unit": self.what.unit,
            "more_is_better": self.what.more_is_better,
            "agents": self.agents,
            "clusters": self.samples.iter().map(cluster).collect::<serde_json::Map<_, _>>(),
        })
    }
}

impl Summary {
    /// Returns `None` if there are no samples.
    fn of(samples: &[f64]) -> Option<Self> {
        let mut sorted = samples.to_vec();
        sorted.sort_unstable_by(f64::total_cmp);
        let least = *sorted.first()?;
        let most = *sorted.last()?;
        let middle = sorted.len() / 2;
        let median = if sorted.len().is_multiple_of(2) {
            f64::midpoint(sorted[middle - 1], sorted[middle])
        } else {
            sorted[middle]
        };
        Some(Self {
            median,
            least,
            most,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const JOIN: What = What {
        part: Part::Join,
        name: "all know all",
        unit: "s",
        more_is_better: false,
    };

    #[test]
    fn a_figure_has_a_median_and_a_ratio_to_serf() {
        let mut figures = Figures::default();
        for (kind, value) in [
            (Kind::Serf, 4.0),
            (Kind::Thane, 3.0),
            (Kind::Thane, 1.0),
            (Kind::Thane, 2.0),
        ] {
            figures.add(JOIN, 10, kind, value);
        }
        let figure = figures.iter().next().unwrap();
        assert_eq!(
            figure.summary(Kind::Thane),
            Some(Summary {
                median: 2.0,
                least: 1.0,
                most: 3.0
            })
        );
        assert_eq!(
            (figure.ratio(Kind::Thane), figure.ratio(Kind::Mixed)),
            (Some(0.5), None)
        );
    }

    #[test]
    fn figures_are_sorted_by_part_and_size_whatever_came_first() {
        let mut figures = Figures::default();
        let start = What {
            part: Part::Start,
            ..JOIN
        };
        for (what, agents) in [(JOIN, 50), (start, 1), (JOIN, 10), (JOIN, 50)] {
            figures.add(what, agents, Kind::Serf, 1.0);
        }
        let order: Vec<_> = figures
            .iter()
            .map(|figure| (figure.what.part, figure.agents))
            .collect();
        assert_eq!(
            order,
            [(Part::Start, 1), (Part::Join, 10), (Part::Join, 50)]
        );
    }
}
