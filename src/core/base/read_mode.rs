//! [`ReadMode`]: how recent the state must be that answers a read. `docs/concepts/guarantees.md#read-modes` states the guarantees.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// The consistency that a client asks of its reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ReadMode {
    /// The read sees every write that was acknowledged before it began. It assumes nothing about clocks.
    #[default]
    Linearizable,
    /// Linearizable while the rates of the nodes' clocks stay within the configured bound. It saves the leader's round of heartbeats.
    Lease,
    /// The read sees every write that was acknowledged more than this long before it began, or it fails.
    Bounded(Duration),
    /// The read sees whatever this node has applied.
    Local,
    /// Linearizable while a quorum answers in time. Otherwise like [`ReadMode::Bounded`].
    Degrade(Duration),
}

impl ReadMode {
    /// The names of the modes, in the order of [`ReadMode::index`].
    pub const NAMES: [&'static str; 5] = ["linearizable", "lease", "bounded", "local", "degrade"];
    /// The largest staleness bound that can be parsed, in milliseconds: one day.
    pub(crate) const BOUND_MS_MAX: u64 = 86_400_000;

    /// The mode's position in [`ReadMode::NAMES`].
    #[inline]
    pub fn index(self) -> usize {
        match self {
            ReadMode::Linearizable => 0,
            ReadMode::Lease => 1,
            ReadMode::Bounded(_) => 2,
            ReadMode::Local => 3,
            ReadMode::Degrade(_) => 4,
        }
    }
    /// The mode's name, without its bound.
    pub fn name(self) -> &'static str {
        Self::NAMES[self.index()]
    }
    /// Whether the read may miss a write that was acknowledged before it began.
    #[inline]
    pub fn allows_stale(self) -> bool {
        matches!(self, ReadMode::Bounded(_) | ReadMode::Local | ReadMode::Degrade(_))
    }

    /// Parses a name in either case, and the bound in milliseconds that only `bounded` and `degrade` take.
    pub fn parse(name: &str, bound_ms: Option<&str>) -> Result<ReadMode, String> {
        let (name, max) = (name.to_ascii_lowercase(), Self::BOUND_MS_MAX);
        let mode = match (name.as_str(), bound_ms) {
            ("linearizable", _) => ReadMode::Linearizable,
            ("lease", _) => ReadMode::Lease,
            ("local", _) => ReadMode::Local,
            ("bounded" | "degrade", None) => {
                return Err(format!("the read mode '{name}' needs a bound of 1 to {max} milliseconds"));
            }
            ("bounded" | "degrade", Some(text)) => {
                let mode = if name == "bounded" { ReadMode::Bounded } else { ReadMode::Degrade };
                let millis = text.parse().ok().filter(|millis| (1..=max).contains(millis));
                return millis.map(|millis| mode(Duration::from_millis(millis))).ok_or_else(|| {
                    let text = text.escape_debug();
                    format!(
                        "the staleness bound '{text}' is not a whole number of milliseconds from 1 to {max}"
                    )
                });
            }
            _ => {
                let name = name.escape_debug();
                return Err(format!(
                    "unknown read mode '{name}'; use linearizable, lease, degrade, bounded or local"
                ));
            }
        };
        match bound_ms {
            Some(_) => Err(format!("the read mode '{name}' takes no bound; only 'bounded' and 'degrade' do")),
            None => Ok(mode),
        }
    }
}

/// Writes `linearizable`, `lease`, `degrade:MILLISECONDS`, `bounded:MILLISECONDS` or `local`.
impl fmt::Display for ReadMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ReadMode::Bounded(bound) | ReadMode::Degrade(bound) => {
                write!(f, "{}:{}", self.name(), bound.as_millis())
            }
            mode => f.write_str(mode.name()),
        }
    }
}

/// Reads what `Display` writes.
impl FromStr for ReadMode {
    type Err = String;
    fn from_str(text: &str) -> Result<ReadMode, String> {
        match text.split_once(':') {
            Some((name, bound_ms)) => ReadMode::parse(name, Some(bound_ms)),
            None => ReadMode::parse(text, None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_round_trip_and_errors_name_the_value() {
        for text in ["linearizable", "lease", "bounded:1", "bounded:86400000", "local", "degrade:5"] {
            assert_eq!(text.to_uppercase().parse::<ReadMode>().unwrap().to_string(), text);
        }
        for (text, part) in [
            ("bounded", "needs a bound"),
            ("bounded:0", "'0' is not"),
            ("bounded:-5", "'-5' is not"),
            ("bounded:86400001", "from 1 to 86400000"),
            ("local:5", "takes no bound"),
            ("a\r\nb", "unknown read mode 'a\\r\\nb'"),
        ] {
            let error = text.parse::<ReadMode>().unwrap_err();
            assert!(error.contains(part), "{error}");
        }
    }
}
