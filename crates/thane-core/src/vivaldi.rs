//! Network coordinates: points in a space in which distance is round-trip time.
//!
//! A [`VivaldiClient`] maintains one member's coordinate. Each acknowledged probe yields a peer's
//! coordinate and the round-trip time to it, and moves the member slightly along the line between
//! them. From any two coordinates, [`distance`] estimates the round-trip time between members that
//! may never have communicated.
//!
//! Sources: F. Dabek et al., "Vivaldi: A Decentralized Network Coordinate System" (2004), with the
//! height from its section 5.4; J. Ledlie et al., "Network Coordinates in the Wild" (2007), for the
//! latency filter and gravity; S. Lee et al., "On Suitability of Euclidean Embedding for Host-Based
//! Network Coordinate Systems" (2010), for the adjustment.
//!
//! The arithmetic matches Serf's (`coordinate/client.go`) bit for bit, with three exceptions that
//! never arise in a well-behaved cluster. A coordinate outside sane bounds ([`COMPONENT_MAX`]) is
//! rejected. The force of one update is limited to what [`RTT_MAX`] could cause. And a reset also
//! clears the adjustment history, so that one absurd sample does not cause repeated resets.

mod latency;
mod space;

use std::time::Duration;

use thane_wire::coordinate::{Coordinate, DIMENSIONS_MAX};
use thiserror::Error;

pub use self::latency::{LATENCY_SAMPLES_MAX, LatencyFilter};
use self::space::{ZERO_THRESHOLD, apply_force, quantised, raw, seconds};
pub use self::space::{distance, distance_nanos, is_compatible, is_valid, raw_distance};

/// Maximum round-trip time that is accepted.
pub const RTT_MAX: Duration = Duration::from_secs(10);
/// Maximum accepted magnitude of a position component, an adjustment or a height, in seconds. It is
/// three times the maximum round-trip time.
pub const COMPONENT_MAX: f64 = 30.0;
/// Maximum number of updates over which the adjustment can be averaged.
const ADJUSTMENT_WINDOW_MAX: usize = 1024;

/// The settings of a [`VivaldiClient`]. Serf always uses the defaults, and so must all members of a
/// cluster.
#[derive(Debug, Clone, PartialEq)]
pub struct VivaldiConfig {
    /// Number of dimensions, excluding the height, from 1 to 64. Default 8.
    pub dimensionality: usize,
    /// Maximum error, which is also a new member's initial error. Default 1.5.
    pub error_max: f64,
    /// The weight of one observation in the error estimate. Default 0.25.
    pub ce: f64,
    /// The weight of one observation in the position. Default 0.25.
    pub cc: f64,
    /// Number of updates over which the adjustment is averaged. Zero disables the adjustment.
    /// Default 20.
    pub adjustment_window: usize,
    /// Minimum height, in seconds. Default 10 µs.
    pub height_min: f64,
    /// Number of a peer's recent round trips whose median is used, from 1 to
    /// [`LATENCY_SAMPLES_MAX`]. Default 3.
    pub latency_filter: usize,
    /// The distance from the origin, in seconds, at which gravity pulls by one second per update.
    /// Higher values mean weaker gravity. Default 150.
    pub gravity_rho: f64,
}

impl Default for VivaldiConfig {
    fn default() -> Self {
        Self {
            dimensionality: 8,
            error_max: 1.5,
            ce: 0.25,
            cc: 0.25,
            adjustment_window: 20,
            height_min: 10.0e-6,
            latency_filter: 3,
            gravity_rho: 150.0,
        }
    }
}

/// The reason a coordinate, round-trip time or setting was rejected. The client is left unchanged.
#[derive(Debug, Clone, PartialEq, Error)]
#[non_exhaustive]
pub enum CoordinateError {
    /// The coordinate has a different number of dimensions.
    #[error("dimensions aren't compatible: the coordinate has {theirs} and ours has {ours}")]
    Dimensions {
        /// The number of dimensions of the rejected coordinate.
        theirs: usize,
        /// The number of dimensions of this member's coordinate.
        ours: usize,
    },
    /// A component is infinite or NaN.
    #[error("coordinate is invalid: a component is infinite or not a number")]
    NotFinite,
    /// A component has a value that no working member would have.
    #[error("coordinate is invalid: its {component} of {value} is out of range")]
    OutOfRange {
        /// The component: position, error, adjustment or height.
        component: &'static str,
        /// The component's value.
        value: f64,
    },
    /// The round trip took longer than [`RTT_MAX`].
    #[error("round trip time of {0:?} is longer than {RTT_MAX:?}")]
    RoundTrip(Duration),
    /// A setting in [`VivaldiConfig`] is out of range.
    #[error("the coordinate setting {0} is out of range")]
    Setting(&'static str),
}

/// The coordinate of one member, and the state of its updates.
#[derive(Debug, Clone)]
pub struct VivaldiClient {
    config: VivaldiConfig,
    coordinate: Coordinate,
    origin: Coordinate,
    /// A ring buffer of the differences between recent round trips and the raw distance, in
    /// seconds.
    residuals: Vec<f64>,
    next_residual: usize,
    resets: u64,
}

impl VivaldiClient {
    /// Creates a client at the origin, with no observations.
    ///
    /// # Errors
    /// Returns [`CoordinateError::Setting`] if a setting is out of range.
    pub fn new(config: VivaldiConfig) -> Result<Self, CoordinateError> {
        let positive = |value: f64| value.is_finite() && value > 0.0;
        for (setting, fits) in [
            (
                "dimensionality",
                (1..=DIMENSIONS_MAX).contains(&config.dimensionality),
            ),
            ("error_max", positive(config.error_max)),
            ("ce", (0.0..=1.0).contains(&config.ce)),
            ("cc", (0.0..=1.0).contains(&config.cc)),
            (
                "adjustment_window",
                config.adjustment_window <= ADJUSTMENT_WINDOW_MAX,
            ),
            ("height_min", (0.0..=1.0).contains(&config.height_min)),
            (
                "latency_filter",
                (1..=LATENCY_SAMPLES_MAX).contains(&config.latency_filter),
            ),
            ("gravity_rho", positive(config.gravity_rho)),
        ] {
            if !fits {
                return Err(CoordinateError::Setting(setting));
            }
        }
        Ok(Self::at_origin(config))
    }

    fn at_origin(config: VivaldiConfig) -> Self {
        let origin = Coordinate {
            vec: vec![0.0; config.dimensionality],
            error: config.error_max,
            adjustment: 0.0,
            height: config.height_min,
        };
        let residuals = vec![0.0; config.adjustment_window];
        Self {
            config,
            coordinate: origin.clone(),
            origin,
            residuals,
            next_residual: 0,
            resets: 0,
        }
    }

    /// Returns the current coordinate.
    pub fn coordinate(&self) -> &Coordinate {
        &self.coordinate
    }

    /// The number of times that the coordinate became unusable and was reset to the origin.
    pub fn resets(&self) -> u64 {
        self.resets
    }

    /// Sets the coordinate.
    ///
    /// # Errors
    /// Fails if the coordinate is invalid, leaving the current coordinate unchanged.
    pub fn set(&mut self, coordinate: Coordinate) -> Result<(), CoordinateError> {
        self.check(&coordinate)?;
        self.coordinate = coordinate;
        Ok(())
    }

    /// Updates the coordinate from a peer's coordinate and the round-trip time to it, and returns
    /// the new coordinate. `filter` holds that peer's recent round trips. `random` must return
    /// numbers in `[0, 1)`, and is called only if the two coordinates are equal or this coordinate
    /// is the origin. A round-trip time of zero is valid.
    ///
    /// # Errors
    /// Fails if the coordinate or the round-trip time is invalid. Neither the client nor the filter
    /// is changed.
    pub fn update(
        &mut self,
        filter: &mut LatencyFilter,
        other: &Coordinate,
        rtt: Duration,
        random: &mut impl FnMut() -> f64,
    ) -> Result<&Coordinate, CoordinateError> {
        self.check(other)?;
        if rtt > RTT_MAX {
            return Err(CoordinateError::RoundTrip(rtt));
        }
        let rtt = filter.push(seconds(rtt.as_nanos() as i64), self.config.latency_filter);
        self.approach(other, rtt, random);
        self.adjust(other, rtt);
        self.gravitate(random);
        if self.check(&self.coordinate).is_err() {
            self.reset();
        }
        Ok(&self.coordinate)
    }

    /// Checks that a coordinate could belong to a working member of the cluster.
    fn check(&self, coordinate: &Coordinate) -> Result<(), CoordinateError> {
        if !is_compatible(coordinate, &self.origin) {
            return Err(CoordinateError::Dimensions {
                theirs: coordinate.vec.len(),
                ours: self.origin.vec.len(),
            });
        }
        if !is_valid(coordinate) {
            return Err(CoordinateError::NotFinite);
        }
        let Coordinate {
            vec,
            error,
            adjustment,
            height,
        } = coordinate;
        let around_zero = -COMPONENT_MAX..=COMPONENT_MAX;
        let positions = vec
            .iter()
            .map(|axis| ("position", *axis, around_zero.clone()));
        let components = positions.chain([
            ("adjustment", *adjustment, around_zero.clone()),
            ("error", *error, 0.0..=self.config.error_max),
            ("height", *height, 0.0..=COMPONENT_MAX),
        ]);
        for (component, value, range) in components {
            if !range.contains(&value) {
                return Err(CoordinateError::OutOfRange { component, value });
            }
        }
        Ok(())
    }

    /// Moves along the line to the peer, taking a larger step if the peer's error is small compared
    /// with the local error. (Vivaldi, figure 3.)
    fn approach(&mut self, other: &Coordinate, rtt: f64, random: &mut impl FnMut() -> f64) {
        let VivaldiConfig {
            ce,
            cc,
            error_max,
            height_min,
            ..
        } = self.config;
        let distance = quantised(&self.coordinate, other);
        let rtt = if rtt < ZERO_THRESHOLD {
            ZERO_THRESHOLD
        } else {
            rtt
        };
        let wrongness = (distance - rtt).abs() / rtt;
        let mut total = self.coordinate.error + other.error;
        if total < ZERO_THRESHOLD {
            total = ZERO_THRESHOLD;
        }
        let weight = self.coordinate.error / total;
        let error = ce * weight * wrongness + self.coordinate.error * (1.0 - ce * weight);
        self.coordinate.error = if error > error_max { error_max } else { error };
        // No honest pair is farther apart than the longest round trip, so no honest force is
        // stronger than this.
        let strongest = cc * RTT_MAX.as_secs_f64();
        let force = (cc * weight * (rtt - distance)).clamp(-strongest, strongest);
        apply_force(&mut self.coordinate, force, other, height_min, random);
    }

    /// Records the position's residual error, and sets the adjustment to half of the average. The
    /// peer adds the other half.
    fn adjust(&mut self, other: &Coordinate, rtt: f64) {
        let window = self.residuals.len();
        if window == 0 {
            return;
        }
        self.residuals[self.next_residual] = rtt - raw(&self.coordinate, other);
        self.next_residual = (self.next_residual + 1) % window;
        let mut sum = 0.0;
        for residual in &self.residuals {
            sum += residual;
        }
        self.coordinate.adjustment = sum / (2.0 * window as f64);
    }

    /// Pulls slightly toward the origin, so that the cluster as a whole does not drift.
    fn gravitate(&mut self, random: &mut impl FnMut() -> f64) {
        let ratio = quantised(&self.origin, &self.coordinate) / self.config.gravity_rho;
        let force = -(ratio * ratio);
        apply_force(
            &mut self.coordinate,
            force,
            &self.origin,
            self.config.height_min,
            random,
        );
    }

    fn reset(&mut self) {
        self.resets += 1;
        self.coordinate = self.origin.clone();
        self.residuals.fill(0.0);
        self.next_residual = 0;
    }
}

impl Default for VivaldiClient {
    /// Creates a client at the origin, with Serf's settings.
    fn default() -> Self {
        Self::at_origin(VivaldiConfig::default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client() -> VivaldiClient {
        VivaldiClient::new(VivaldiConfig {
            dimensionality: 3,
            ..VivaldiConfig::default()
        })
        .unwrap()
    }

    /// Serf: `client_test.go`, `TestClient_NaN_Defense`. In Serf, every update resets again while
    /// the bad sample is in the window.
    #[test]
    fn a_poisoned_coordinate_is_reset_only_once() {
        for poison in [f64::NAN, f64::INFINITY, 1.0e300] {
            let mut client = client();
            client.coordinate.vec[0] = poison;
            client.residuals[7] = poison;
            let peer = Coordinate {
                vec: vec![0.0, 0.0, 0.1],
                error: 0.5,
                adjustment: 0.0,
                height: 1.0e-5,
            };
            for _ in 0..30 {
                let rtt = Duration::from_millis(100);
                let at = client
                    .update(&mut LatencyFilter::default(), &peer, rtt, &mut || 0.25)
                    .unwrap()
                    .clone();
                assert_eq!(client.check(&at), Ok(()), "poisoned with {poison}");
            }
            assert_eq!(client.resets(), 1, "poisoned with {poison}");
        }
    }

    #[test]
    fn settings_are_checked() {
        let with = |change: fn(&mut VivaldiConfig)| {
            let mut config = VivaldiConfig::default();
            change(&mut config);
            VivaldiClient::new(config).err()
        };
        assert_eq!(with(|_| {}), None, "the default settings are valid");
        let refused = |name| Some(CoordinateError::Setting(name));
        assert_eq!(
            with(|config| config.dimensionality = 0),
            refused("dimensionality")
        );
        assert_eq!(
            with(|config| config.dimensionality = 65),
            refused("dimensionality")
        );
        assert_eq!(
            with(|config| config.latency_filter = 0),
            refused("latency_filter")
        );
        assert_eq!(
            with(|config| config.latency_filter = 6),
            refused("latency_filter")
        );
        assert_eq!(
            with(|config| config.gravity_rho = 0.0),
            refused("gravity_rho")
        );
        assert_eq!(
            with(|config| config.error_max = f64::NAN),
            refused("error_max")
        );
        assert_eq!(
            with(|config| config.height_min = -1.0),
            refused("height_min")
        );
    }
}
