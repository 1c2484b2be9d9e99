//! Points on the earth, as longitude and latitude in degrees.

use super::Budget;
use super::arguments::{parse_number, quoted};
use super::index::Value;

/// In meters, as in Redis.
const EARTH_RADIUS: f64 = 6_372_797.560_856;
const LATITUDE_MAX: f64 = 85.051_128_78;
pub(super) const UNITS: &[(&str, f64)] = &[("m", 1.0), ("km", 1000.0), ("mi", 1609.34), ("ft", 0.3048)];
/// About how many nanoseconds one distance takes.
pub(super) const DISTANCE_WORK: usize = 96;

pub(super) type Point = [f64; 2];

pub(super) fn checked([longitude, latitude]: Point) -> Result<Point, String> {
    if longitude.abs() <= 180.0 && latitude.abs() <= LATITUDE_MAX {
        return Ok([longitude, latitude]);
    }
    Err(format!(
        "the point {longitude},{latitude} is invalid; give a longitude within 180 and a latitude within {LATITUDE_MAX} degrees"
    ))
}

pub(super) fn parse(text: &[u8]) -> Result<Point, String> {
    let mut numbers =
        text.split(|byte| b", ".contains(byte)).filter(|part| !part.is_empty()).map(parse_number);
    match [(); 3].map(|()| numbers.next()) {
        [Some(Some(longitude)), Some(Some(latitude)), None] => checked([longitude, latitude]),
        _ => Err(format!("{} is not a point; write longitude,latitude", quoted(text))),
    }
}

/// In meters. `libm` gives the same bits on every system.
pub(super) fn distance(from: Point, to: Point) -> f64 {
    let [from, to] = [from, to].map(|point| point.map(f64::to_radians));
    let [east, north] = [0, 1].map(|at| libm::sin((to[at] - from[at]) / 2.0));
    let haversine = north * north + libm::cos(from[1]) * libm::cos(to[1]) * east * east;
    2.0 * EARTH_RADIUS * libm::asin(haversine.sqrt().min(1.0))
}

pub(super) fn is_within(value: &Value, center: Point, radius: f64, budget: &mut Budget) -> bool {
    let Value::Numbers(numbers) = value else { return false };
    budget.spend(DISTANCE_WORK * numbers.len() / 2);
    numbers.as_chunks().0.iter().any(|point| distance(*point, center) <= radius)
}
