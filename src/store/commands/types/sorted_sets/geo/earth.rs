//! Positions on a spherical earth, and their scores. A score is a 52-bit geohash, as in Redis: it interleaves
//! the bits of the *cell* numbers of longitude and latitude. `libm` gives the same bits on every processor.

use crate::commands::indexes::geo::{EARTH_RADIUS, distance};
use std::f64::consts::FRAC_PI_2;
use std::ops::Range;

pub(super) const LATITUDE_MAX: f64 = 85.051_128_78;
/// The number of cells in each direction.
const CELLS: u32 = 1 << 26;
/// A search covers its shape with at most this many squares of cells.
const SQUARES_MAX: u64 = 12;

/// In degrees.
#[derive(Clone, Copy, Default)]
pub(super) struct Point {
    pub longitude: f64,
    pub latitude: f64,
}

const MASKS: [u64; 6] = [
    0x5555_5555_5555_5555,
    0x3333_3333_3333_3333,
    0x0f0f_0f0f_0f0f_0f0f,
    0x00ff_00ff_00ff_00ff,
    0x0000_ffff_0000_ffff,
    0x0000_0000_ffff_ffff,
];

fn interleave(east: u32, north: u32) -> u64 {
    let spread =
        |cell: u32| (0..5).rfold(cell.into(), |bits: u64, at| (bits | bits << (1 << at)) & MASKS[at]);
    spread(east) << 1 | spread(north)
}

/// Every other bit, from the lowest on.
fn even_bits(bits: u64) -> u32 {
    (0..5).fold(bits & MASKS[0], |bits, at| (bits | bits >> (1 << at)) & MASKS[at + 1]) as u32
}

/// The cell of a coordinate within `-max..=max`. `max` itself has the cell `CELLS`.
fn cell(degrees: f64, max: f64) -> u32 {
    ((degrees.clamp(-max, max) + max) / (2.0 * max) * f64::from(CELLS)) as u32
}

fn center(cell: u32, max: f64) -> f64 {
    let edge = |cell: f64| -max + cell / f64::from(CELLS) * (2.0 * max);
    ((edge(cell.into()) + edge(f64::from(cell) + 1.0)) / 2.0).clamp(-max, max)
}

impl Point {
    /// The center of a score's cell. `ZADD` can store a score that has none.
    pub fn of_score(score: f64) -> Option<Point> {
        let bits = (0.0..u64::MAX as f64).contains(&score).then_some(score as u64)?;
        Some(Point {
            longitude: center(even_bits(bits >> 1), 180.0),
            latitude: center(even_bits(bits), LATITUDE_MAX),
        })
    }

    pub fn score(self) -> f64 {
        interleave(cell(self.longitude, 180.0), cell(self.latitude, LATITUDE_MAX)) as f64
    }

    /// The standard geohash, whose latitudes reach to the poles. As in Redis, the last letter carries no bits.
    pub fn geohash(self) -> [u8; 11] {
        let bits = interleave(cell(self.longitude, 180.0), cell(self.latitude, 90.0));
        let digit = |at: usize| if at < 10 { bits >> (47 - 5 * at) & 31 } else { 0 };
        std::array::from_fn(|at| b"0123456789bcdefghjkmnpqrstuvwxyz"[digit(at) as usize])
    }

    /// In meters. Along a meridian Redis takes a shorter formula, which can round differently.
    pub fn distance(self, to: Point) -> f64 {
        if to.longitude.to_radians() == self.longitude.to_radians() {
            return self.distance_north(to);
        }
        distance([self.longitude, self.latitude], [to.longitude, to.latitude])
    }

    /// The distance between the latitudes of both points.
    fn distance_north(self, to: Point) -> f64 {
        EARTH_RADIUS * (to.latitude.to_radians() - self.latitude.to_radians()).abs()
    }
}

/// In meters.
#[derive(Clone, Copy)]
pub(super) enum Shape {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
}

/// A shape around a point.
pub(super) struct Area {
    center: Point,
    shape: Shape,
    /// No point of the area differs from the center by more degrees.
    reach: Point,
}

impl Area {
    pub fn new(center: Point, shape: Shape) -> Area {
        // The arcsine in degrees, where a circle of latitude is not covered all around.
        let angle = |sine: f64| if sine < 0.999 { libm::asin(sine).to_degrees() } else { 180.0 };
        let latitude = center.latitude.abs().to_radians();
        let (east, north) = match shape {
            Shape::Circle { radius } => {
                let north = radius / EARTH_RADIUS;
                (angle(libm::sin(north.min(FRAC_PI_2)) / libm::cos(latitude)), north)
            }
            Shape::Box { width, height } => {
                // The box spans the most longitudes where it is nearest to a pole.
                let north = height / 2.0 / EARTH_RADIUS;
                let cosine = libm::cos((latitude + north).min(LATITUDE_MAX.to_radians()));
                (2.0 * angle(libm::sin((width / 4.0 / EARTH_RADIUS).min(FRAC_PI_2)) / cosine), north)
            }
        };
        // The margin exceeds all rounding errors.
        let [longitude, latitude] = [east, north.to_degrees()].map(|degrees| degrees * 1.000_001 + 1e-6);
        Area { center, shape, reach: Point { longitude, latitude } }
    }

    /// The distance of a point from the center, if the point is within the area.
    pub fn distance(&self, point: Point) -> Option<f64> {
        let (center, east) = (self.center, (point.longitude - self.center.longitude).abs());
        if self.reach.latitude < (point.latitude - center.latitude).abs()
            || self.reach.longitude < east.min(360.0 - east)
        {
            return None;
        }
        match self.shape {
            Shape::Circle { radius } => Some(center.distance(point)).filter(|distance| *distance <= radius),
            Shape::Box { width, height } => {
                let is_within = point.distance_north(center) <= height / 2.0
                    && point.distance(Point { longitude: center.longitude, ..point }) <= width / 2.0;
                is_within.then(|| center.distance(point))
            }
        }
    }

    /// Ascending, disjoint ranges that hold the scores of all points within the area.
    pub fn scores(&self) -> Vec<Range<u64>> {
        let Area { center, reach, .. } = self;
        let [south, north] =
            [-reach.latitude, reach.latitude].map(|it| cell(center.latitude + it, LATITUDE_MAX));
        let mut ranges = Vec::with_capacity(SQUARES_MAX as usize);
        // An area can reach across the 180th meridian.
        for middle in [-360.0, 0.0, 360.0].map(|turn| center.longitude + turn) {
            if 180.0 < middle.abs() - reach.longitude {
                continue;
            }
            let [west, east] = [-reach.longitude, reach.longitude].map(|it| cell(middle + it, 180.0));
            // An aligned square with a side of `1 << shift` cells is one range of scores.
            let count = |low: u32, high: u32, shift: u32| u64::from((high >> shift) - (low >> shift) + 1);
            let fits = |shift: &u32| count(west, east, *shift) * count(south, north, *shift) <= SQUARES_MAX;
            let shift = (0..CELLS.ilog2()).find(fits).unwrap_or(CELLS.ilog2());
            for column in west >> shift..=east >> shift {
                let squares = (south >> shift..=north >> shift).map(|row| interleave(column, row));
                ranges.extend(squares.map(|square| square << (2 * shift)..(square + 1) << (2 * shift)));
            }
        }
        ranges.sort_unstable_by_key(|range| range.start);
        ranges.dedup_by(|next, last| {
            let joins = next.start <= last.end;
            last.end = last.end.max(if joins { next.end } else { 0 });
            joins
        });
        ranges
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::Prng;

    /// Mostly near zero or near a limit.
    fn degrees(prng: &mut Prng, max: f64) -> f64 {
        let part = max * (prng.below(1001) as f64 / 1000.0) / f64::from(1 << (4 * prng.below(4)));
        [part, -part, max - part, part - max][prng.below(4) as usize]
    }

    #[test]
    fn an_area_finds_all_its_points_also_near_the_poles_and_the_180th_meridian() {
        let prng = &mut Prng::from_seed(1);
        for _ in 0..20_000 {
            let [center, given] = [(); 2]
                .map(|()| Point { longitude: degrees(prng, 180.0), latitude: degrees(prng, LATITUDE_MAX) });
            let point = Point::of_score(given.score()).unwrap();
            assert!(point.distance(given) < 1.0);
            // The smallest shapes that hold the point.
            let width = 2.0 * point.distance(Point { longitude: center.longitude, ..point });
            let (height, radius) = (2.0 * point.distance_north(center), center.distance(point));
            for area in
                [Shape::Circle { radius }, Shape::Box { width, height }].map(|it| Area::new(center, it))
            {
                assert_eq!(area.distance(point), Some(radius));
                assert_eq!(area.scores().iter().filter(|it| it.contains(&(given.score() as u64))).count(), 1);
            }
        }
    }
}
