//! The mean of many runs, with its standard error.

use serde::Serialize;

/// The mean of a measurement over many runs.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Estimate {
    /// The mean.
    pub mean: f64,
    /// The standard error: the typical distance from the true mean.
    pub error: f64,
}

impl Estimate {
    /// Estimates the mean of one figure of the runs.
    pub(crate) fn over<T>(runs: &[T], figure: impl Fn(&T) -> f64) -> Self {
        Self::of(&runs.iter().map(figure).collect::<Vec<_>>())
    }

    /// Computes the estimate from one value per run. It is 0 if there are no values.
    pub fn of(values: &[f64]) -> Self {
        let count = values.len().max(1) as f64;
        let mean = values.iter().sum::<f64>() / count;
        let squares: f64 = values
            .iter()
            .map(|value| (value - mean) * (value - mean))
            .sum();
        let variance = squares / (count - 1.0).max(1.0);
        Self {
            mean,
            error: (variance / count).sqrt(),
        }
    }

    /// Whether a published figure is within three standard errors of the mean, allowing for the
    /// figure's rounding.
    pub fn agrees_with(self, published: f64, rounded_by: f64) -> bool {
        (self.mean - published).abs() <= 3.0 * self.error + rounded_by
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_estimate_has_the_error_of_its_mean() {
        let estimate: Estimate = Estimate::of(&[1.0, 3.0, 5.0, 7.0]);
        assert!((estimate.mean - 4.0).abs() < 1e-9);
        // The standard deviation is the square root of 20/3, and there are four values.
        assert!((estimate.error - (20.0_f64 / 3.0).sqrt() / 2.0).abs() < 1e-9);
        assert!(
            estimate.agrees_with(7.8, 0.0)
                && !estimate.agrees_with(7.9, 0.0)
                && estimate.agrees_with(7.9, 0.05)
        );
        assert_eq!(
            (Estimate::of(&[]).error, Estimate::of(&[2.0]).error),
            (0.0, 0.0)
        );
    }
}
