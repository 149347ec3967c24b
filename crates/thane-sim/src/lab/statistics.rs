//! Quantiles and summary statistics.

use serde::Serialize;

/// Summary statistics of a small sample, such as one value per seed or per crash.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Summary {
    /// The number of samples.
    pub count: usize,
    /// The minimum.
    pub min: f64,
    /// The median.
    pub median: f64,
    /// The arithmetic mean.
    pub mean: f64,
    /// The maximum.
    pub max: f64,
}

impl Summary {
    /// Summarizes the values, or returns `None` if there are none.
    pub fn of(values: &[f64]) -> Option<Self> {
        let mut sorted = values.to_vec();
        sorted.sort_by(f64::total_cmp);
        let min = *sorted.first()?;
        let max = *sorted.last()?;
        let mean = sorted.iter().sum::<f64>() / sorted.len() as f64;
        Some(Self {
            count: sorted.len(),
            min,
            median: quantile(&sorted, 0.5)?,
            mean,
            max,
        })
    }
}

/// The nearest-rank quantile (0 to 1) of a sorted slice, or `None` if the slice is empty.
pub fn quantile<N: Copy>(sorted: &[N], share: f64) -> Option<N> {
    let rank = (share * sorted.len() as f64).ceil() as usize;
    sorted.get(rank.clamp(1, sorted.len().max(1)) - 1).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_elements_of_the_sample() {
        let sorted = [1, 2, 3, 4];
        for (share, expected) in [
            (0.0, 1),
            (0.25, 1),
            (0.5, 2),
            (0.51, 3),
            (0.99, 4),
            (1.0, 4),
        ] {
            assert_eq!(quantile(&sorted, share), Some(expected), "{share}");
        }
        assert_eq!(quantile::<u8>(&[], 0.5), None);
    }

    #[test]
    fn a_summary_matches_its_sample() {
        let summary = Summary::of(&[3.0, 1.0, 2.0, 10.0]).expect("the sample is not empty");
        assert_eq!(
            (summary.count, summary.min, summary.median, summary.max),
            (4, 1.0, 2.0, 10.0)
        );
        assert!((summary.mean - 4.0).abs() < 1e-9);
        assert_eq!(Summary::of(&[]), None);
    }
}
