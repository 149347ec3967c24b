//! Lays out points in a plane so that their distances approximate round-trip times, using stress
//! majorization (SMACOF).

/// The number of iterations. With twelve locations, more make no visible difference.
const ROUNDS: usize = 300;
/// Minimum distance in milliseconds, so that locations never coincide.
const DISTANCE_MIN: f64 = 0.01;

type Point = (f64, f64);

fn distance(a: Point, b: Point) -> f64 {
    (a.0 - b.0).hypot(a.1 - b.1)
}

/// Computes a point for each location. Unmeasured distances are ignored.
pub(super) fn flatten(trips: &[Vec<Option<f64>>]) -> Vec<Point> {
    // Any deterministic spiral works as a starting layout.
    let mut points: Vec<_> = (0..trips.len())
        .map(|at| {
            let angle = 2.4 * at as f64;
            let radius = at as f64 + 1.0;
            (radius * angle.cos(), radius * angle.sin())
        })
        .collect();
    for _ in 0..ROUNDS {
        points = (0..points.len())
            .map(|at| improved(at, &points, &trips[at]))
            .collect();
    }
    upright(points)
}

/// Moves a point to where its distances to the others fit best, weighted so that short distances
/// are as accurate as long ones.
fn improved(at: usize, points: &[Point], trips: &[Option<f64>]) -> Point {
    let own = points[at];
    let mut x = 0.0;
    let mut y = 0.0;
    let mut weights = 0.0;
    for (other, trip) in points
        .iter()
        .zip(trips)
        .enumerate()
        .filter(|(other, _)| *other != at)
        .map(|(_, it)| it)
    {
        let Some(wanted) = trip.map(|ms| ms.max(DISTANCE_MIN)) else {
            continue;
        };
        let weight = 1.0 / (wanted * wanted);
        let apart = distance(own, *other).max(1e-9);
        x += weight * (other.0 + wanted * (own.0 - other.0) / apart);
        y += weight * (other.1 + wanted * (own.1 - other.1) / apart);
        weights += weight;
    }
    if weights > 0.0 {
        (x / weights, y / weights)
    } else {
        own
    }
}

/// Rotates the map so that it is wider than it is tall, with the first location on the left and not
/// below the middle.
fn upright(points: Vec<Point>) -> Vec<Point> {
    let Some(count) = Some(points.len() as f64).filter(|count| *count > 0.0) else {
        return points;
    };
    let sum = points
        .iter()
        .fold((0.0, 0.0), |sum, point| (sum.0 + point.0, sum.1 + point.1));
    let centred: Vec<_> = points
        .iter()
        .map(|point| (point.0 - sum.0 / count, point.1 - sum.1 / count))
        .collect();
    let product = |of: fn(&Point) -> f64| centred.iter().map(of).sum::<f64>();
    let xx = product(|point| point.0 * point.0);
    let yy = product(|point| point.1 * point.1);
    let xy = product(|point| point.0 * point.1);
    let (sin, cos) = (-0.5 * (2.0 * xy).atan2(xx - yy)).sin_cos();
    let turned: Vec<_> = centred
        .iter()
        .map(|(x, y)| (x * cos - y * sin, x * sin + y * cos))
        .collect();
    let flip = |value: f64| if value > 0.0 { -1.0 } else { 1.0 };
    let flip_x = flip(turned[0].0);
    let flip_y = flip(turned[0].1);
    turned
        .into_iter()
        .map(|(x, y)| (x * flip_x, y * flip_y))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn points_are_as_far_apart_as_the_round_trips() {
        let trips = [[0.0, 30.0, 50.0], [30.0, 0.0, 40.0], [50.0, 40.0, 0.0]];
        let trips: Vec<Vec<_>> = trips
            .iter()
            .map(|row| row.iter().copied().map(Some).collect())
            .collect();
        let points = flatten(&trips);
        for (a, row) in trips.iter().enumerate() {
            for (b, wanted) in row.iter().enumerate() {
                let found = distance(points[a], points[b]);
                assert!((found - wanted.unwrap()).abs() < 0.5, "{a} to {b}: {found}");
            }
        }
        assert!(points[0].0 <= 0.0 && points[0].1 <= 0.0, "{points:?}");
    }

    #[test]
    fn unmeasured_and_missing_places_are_handled() {
        assert!(flatten(&[]).is_empty());
        assert_eq!(flatten(&[vec![Some(0.0)]]), [(0.0, 0.0)]);
        let unknown = vec![vec![Some(0.0), None], vec![None, Some(0.0)]];
        assert!(
            flatten(&unknown)
                .iter()
                .all(|(x, y)| x.is_finite() && y.is_finite())
        );
    }
}
