//! Points on the earth, as longitude and latitude in degrees.

use super::Budget;
use super::arguments::{parse_number, quoted};
use super::document::Value;
use std::ops::RangeInclusive;

/// In meters, as in Redis.
pub(crate) const EARTH_RADIUS: f64 = 6_372_797.560_856;
const LATITUDE_MAX: f64 = 85.051_128_78;
pub(super) const UNITS: &[(&str, f64)] = &[("m", 1.0), ("km", 1000.0), ("mi", 1609.34), ("ft", 0.3048)];
/// About how many nanoseconds one distance takes.
pub(super) const DISTANCE_WORK: usize = 96;
/// The ordered index has bands of latitude, each about 5 km high, and orders the points of a band by longitude.
const BANDS_PER_DEGREE: f64 = 20.0;
/// The resolution of a longitude within a band.
const STEPS_PER_DEGREE: f64 = 1e6;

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
pub(crate) fn distance(from: Point, to: Point) -> f64 {
    let [from, to] = [from, to].map(|point| point.map(f64::to_radians));
    let [east, north] = [0, 1].map(|at| libm::sin((to[at] - from[at]) / 2.0));
    let haversine = north * north + libm::cos(from[1]) * libm::cos(to[1]) * east * east;
    2.0 * EARTH_RADIUS * libm::asin(haversine.sqrt().min(1.0))
}

pub(super) fn is_within(value: Value<'_>, center: Point, radius: f64, budget: &mut Budget) -> bool {
    let Value::Numbers(numbers) = value else { return false };
    budget.spend(DISTANCE_WORK * numbers.len() / 2);
    numbers.points().any(|point| distance(point, center) <= radius)
}

/// The key of a point in the ordered index.
pub(super) fn cell([longitude, latitude]: Point) -> i64 {
    (((latitude + 90.0) * BANDS_PER_DEGREE) as i64) << 32 | ((longitude + 180.0) * STEPS_PER_DEGREE) as i64
}

/// Ranges of `cell` keys that cover all points within `radius` meters.
pub(super) fn cells([longitude, latitude]: Point, radius: f64) -> Vec<RangeInclusive<i64>> {
    let angle = (radius / EARTH_RADIUS * 1.000_001 + 1e-7).min(std::f64::consts::PI);
    let [south, north] = [-angle, angle].map(|angle| (latitude + angle.to_degrees()).clamp(-90.0, 90.0));
    let sine = libm::sin(angle) / libm::cos(latitude.to_radians());
    // A circle that comes near a pole has points of any longitude.
    let is_narrow = -89.0 < south && north < 89.0 && sine < 0.999;
    let width = if is_narrow { libm::asin(sine).to_degrees() } else { 180.0 };
    let shifts = if is_narrow { &[-360.0, 0.0, 360.0][..] } else { &[-longitude][..] };
    let spans = shifts
        .iter()
        .map(|shift| [(longitude + shift - width).max(-180.0), (longitude + shift + width).min(180.0)]);
    let spans = spans.filter(|[west, east]| west <= east).map(|span| span.map(|end| cell([end, -90.0])));
    let bands = cell([-180.0, south]) >> 32..=cell([-180.0, north]) >> 32;
    spans
        .flat_map(|[west, east]| bands.clone().map(move |band| band << 32 | west..=band << 32 | east))
        .collect()
}
