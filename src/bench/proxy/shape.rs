//! The network conditions of a directed link.

use quorate_runtime::config::units;
use std::time::Duration;

/// A link's behaviour. The default passes bytes through unchanged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Shape {
    /// The one-way delay.
    pub latency: Duration,
    /// Each chunk's latency varies uniformly by up to this much in either direction. Bytes stay in order, so
    /// a late chunk holds back those after it.
    pub jitter: Duration,
    /// The maximum rate in bytes per second.
    pub bandwidth: Option<u64>,
    /// Holds all bytes silently, like a network that drops every packet. They are delivered once the stall is
    /// cleared.
    pub stall: bool,
    /// Closes connections and refuses new ones. This always affects both directions.
    pub cut: bool,
    /// The number of bit flips per million bytes.
    pub flips: u32,
}

/// The maximum latency and jitter.
const LATENCY_MAX: Duration = Duration::from_secs(60);

impl Shape {
    /// Parses comma-separated settings, such as `latency=50ms,jitter=50ms,bandwidth=1MiB`, `stall`, `cut`,
    /// `flips=10` or `clear`.
    pub fn parse(text: &str) -> Result<Shape, String> {
        let mut shape = Shape::default();
        for word in text.split(',').map(str::trim) {
            let (name, value) = word.split_once('=').unwrap_or((word, ""));
            let time = || units::parse_duration(value).filter(|time| *time <= LATENCY_MAX);
            let good = match name.to_ascii_lowercase().as_str() {
                "clear" | "stall" | "cut" if !value.is_empty() => None,
                "clear" => Some(()),
                "stall" => {
                    shape.stall = true;
                    Some(())
                }
                "cut" => {
                    shape.cut = true;
                    Some(())
                }
                "latency" => time().map(|time| shape.latency = time),
                "jitter" => time().map(|time| shape.jitter = time),
                "bandwidth" => {
                    units::parse_size(value).filter(|rate| 0 < *rate).map(|rate| shape.bandwidth = Some(rate))
                }
                "flips" => {
                    value.parse().ok().filter(|flips| *flips <= 1_000_000).map(|flips| shape.flips = flips)
                }
                _ => None,
            };
            good.ok_or_else(|| {
                format!("{word:?} is not a link setting; use latency=50ms, jitter=50ms (up to 60s), bandwidth=1MiB, flips=10 (bit flips per million bytes), stall, cut or clear")
            })?;
        }
        Ok(shape)
    }

    /// Formats the shape in the syntax from which it is parsed.
    pub fn show(&self) -> String {
        let mut words = Vec::new();
        let mut time = |name: &str, time: Duration| {
            if !time.is_zero() {
                words.push(format!("{name}={}", units::show_duration(time)));
            }
        };
        time("latency", self.latency);
        time("jitter", self.jitter);
        words.extend(self.bandwidth.map(|rate| format!("bandwidth={}", units::show_size(rate))));
        words.extend((0 < self.flips).then(|| format!("flips={}", self.flips)));
        words.extend(self.stall.then(|| "stall".to_string()));
        words.extend(self.cut.then(|| "cut".to_string()));
        if words.is_empty() { "clear".to_string() } else { words.join(",") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shape_is_read_as_it_is_shown() {
        for text in [
            "clear",
            "stall",
            "cut",
            "latency=50ms,jitter=50ms,bandwidth=1MiB,flips=3,stall,cut",
            "bandwidth=1500B",
        ] {
            assert_eq!(Shape::parse(text).unwrap().show(), text);
        }
        let shape = Shape::parse("latency=2s, jitter=1ms").unwrap();
        assert_eq!((shape.latency, shape.jitter), (Duration::from_secs(2), Duration::from_millis(1)));
    }

    #[test]
    fn an_invalid_shape_is_refused_with_a_hint() {
        for text in
            ["", "fast", "latency", "latency=5", "latency=61s", "bandwidth=0", "flips=2000000", "cut=1"]
        {
            let error = Shape::parse(text).unwrap_err();
            assert!(error.contains("latency=50ms"), "{text}: {error}");
        }
    }
}
