//! Estimates the round-trip time between two network coordinates.

use thane::Coordinate;

/// Returns the round-trip time between two coordinates in milliseconds, or `None` if their
/// dimensions differ.
pub fn round_trip_ms(a: &Coordinate, b: &Coordinate) -> Option<f64> {
    round_trip_nanos(a, b).map(|nanos| nanos as f64 / 1e6)
}

/// Returns the distance between two coordinates, or `None` if their dimensions differ. (Serf:
/// `coordinate.go`, `DistanceTo`.)
fn round_trip_nanos(a: &Coordinate, b: &Coordinate) -> Option<i64> {
    if a.vec.len() != b.vec.len() {
        return None;
    }
    let squares: f64 = a
        .vec
        .iter()
        .zip(&b.vec)
        .map(|(x, y)| (x - y) * (x - y))
        .sum();
    let raw = squares.sqrt() + a.height + b.height;
    let adjusted = raw + a.adjustment + b.adjustment;
    let seconds = if adjusted > 0.0 { adjusted } else { raw };
    // Truncate to whole nanoseconds, as Go does.
    Some((seconds * 1e9) as i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_adjustment_that_would_make_it_negative_is_left_out() {
        let at = |x: f64, adjustment: f64| Coordinate {
            vec: vec![x, 0.0],
            error: 1.0,
            adjustment,
            height: 0.001,
        };
        assert_eq!(
            round_trip_nanos(&at(0.0, 0.0), &at(0.003, 0.0005)),
            Some(5_500_000)
        );
        assert_eq!(
            round_trip_nanos(&at(0.0, -0.1), &at(0.003, 0.0)),
            Some(5_000_000)
        );
        let other = Coordinate {
            vec: vec![0.0; 3],
            ..Coordinate::default()
        };
        assert_eq!(round_trip_nanos(&at(0.0, 0.0), &other), None);
    }
}
