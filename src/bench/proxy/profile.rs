//! Named network profiles for `bench --wan`.

use super::shape::Shape;
use quorate_runtime::config::units;
use std::time::Duration;

/// A named network. The figures apply to each direction of every link.
pub(crate) struct Profile {
    /// The profile's name.
    pub name: &'static str,
    latency_us: u64,
    jitter_us: u64,
    /// The bandwidth in megabits per second.
    megabits: u64,
}

/// The built-in network profiles.
pub(crate) const PROFILES: &[Profile] = &[
    // Machines in one rack.
    Profile { name: "rack", latency_us: 100, jitter_us: 50, megabits: 10_000 },
    // Data centres in one city.
    Profile { name: "region", latency_us: 500, jitter_us: 200, megabits: 5_000 },
    // Frankfurt to Madrid.
    Profile { name: "continent", latency_us: 15_000, jitter_us: 3_000, megabits: 1_000 },
    // Frankfurt to Tokyo.
    Profile { name: "world", latency_us: 75_000, jitter_us: 10_000, megabits: 300 },
];

/// Parses a profile name or a time into the shape of every link. A time such as `50ms` means a latency of 50
/// ms with a jitter of 50 ms.
pub fn parse(text: &str) -> Result<Shape, String> {
    if let Some(profile) = PROFILES.iter().find(|profile| profile.name.eq_ignore_ascii_case(text)) {
        return Ok(Shape {
            latency: Duration::from_micros(profile.latency_us),
            jitter: Duration::from_micros(profile.jitter_us),
            bandwidth: Some(profile.megabits * 1_000_000 / 8),
            ..Shape::default()
        });
    }
    let delay = units::parse_duration(text).map(units::show_duration);
    let shape = delay.and_then(|time| Shape::parse(&format!("latency={time},jitter={time}")).ok());
    shape.ok_or_else(|| {
        let names: Vec<&str> = PROFILES.iter().map(|profile| profile.name).collect();
        format!(
            "{text:?} is not a known network; use {}, or a time up to 60s such as 50ms for 50 ms +- 50 ms",
            names.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_has_a_name_or_is_a_time() {
        assert_eq!(parse("region").unwrap().show(), "latency=500us,jitter=200us,bandwidth=625000000B");
        assert_eq!(parse("50ms").unwrap().show(), "latency=50ms,jitter=50ms");
        assert!(parse("moon").unwrap_err().contains("continent, world"));
        assert!(PROFILES.iter().all(|profile| profile.jitter_us <= profile.latency_us));
    }
}
