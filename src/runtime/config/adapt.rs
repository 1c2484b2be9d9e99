//! The `[adapt]` section of the configuration: the settings that a node changes by itself in response to its
//! measurements.

use super::layers::Layers;
use super::{ConfigError, units};
use std::time::Duration;

/// The `[adapt]` section.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Adapt {
    /// Whether election and view-change timeouts follow the measurements.
    pub timeouts: bool,
    /// The shortest adapted election timeout. Invariant: above twice the heartbeat interval.
    pub election_timeout_min: Duration,
    /// The shortest adapted view-change timeout.
    pub view_timeout_min: Duration,
    /// The longest adapted timeout. Invariant: with `timeouts`, at least both minimums.
    pub timeout_max: Duration,
    /// Whether leadership moves to the member that gives the clients the lowest latency.
    pub leaders: bool,
    /// Whether the load forecast includes a trend.
    pub has_trend: bool,
    /// The minimum time for which a node leads a group before it hands it on.
    pub cooldown: Duration,
    /// Whether a node that is not a member of a group sends its bounded-staleness and local reads to the
    /// nearest replica.
    pub reads: bool,
    /// How writes are batched: the name of a fixed setting, or `bandit`, which tries those settings and keeps
    /// the best.
    pub batching: &'static str,
    /// Whether the node takes part in permitted protocol switches.
    pub protocol: bool,
    /// The time over which evidence for a protocol switch is collected.
    pub protocol_window: Duration,
}

impl Adapt {
    /// No adaptation, for a node that has no admin endpoint.
    pub const OFF: Adapt = Adapt {
        timeouts: false,
        election_timeout_min: Duration::MAX,
        view_timeout_min: Duration::MAX,
        timeout_max: Duration::MAX,
        leaders: false,
        has_trend: false,
        cooldown: Duration::ZERO,
        reads: false,
        batching: "plain",
        protocol: false,
        protocol_window: Duration::ZERO,
    };

    /// Whether any kind of adaptation is on.
    pub fn is_on(&self) -> bool {
        self.timeouts || self.leaders || self.reads || self.protocol || self.batching != "plain"
    }
}

impl Layers {
    pub(super) fn adapt(&self) -> Result<Adapt, ConfigError> {
        let (is_enabled, heartbeat) = (self.boolean("adapt.enabled")?, self.duration("raft.heartbeat")?);
        let part = |key| self.text(key).map_or(Ok(is_enabled), |_| self.boolean(key));
        let election = "adapt.election_timeout_min";
        let adapt = Adapt {
            timeouts: part("adapt.timeouts")?,
            election_timeout_min: self
                .text(election)
                .map_or(Ok(heartbeat * 5 / 2), |_| self.duration(election))?,
            view_timeout_min: self.duration("adapt.view_timeout_min")?,
            timeout_max: self.duration("adapt.timeout_max")?,
            leaders: part("adapt.leaders")?,
            has_trend: self.word("adapt.forecast")? == "trend",
            cooldown: self.duration("adapt.cooldown")?,
            reads: part("adapt.reads")?,
            batching: self.word("adapt.batching")?,
            protocol: part("adapt.protocol")?,
            protocol_window: self.duration("adapt.protocol_window")?,
        };
        if adapt.election_timeout_min <= 2 * heartbeat {
            let limit =
                format!("it must be above twice raft.heartbeat ({})", units::show_duration(heartbeat));
            return Err(self.bad(election, limit, "raise it, or lower raft.heartbeat"));
        }
        let least = adapt.election_timeout_min.max(adapt.view_timeout_min);
        if adapt.timeouts && adapt.timeout_max < least {
            let limit = format!("it must be at least both lower bounds ({})", units::show_duration(least));
            return Err(self.bad("adapt.timeout_max", limit, "raise it"));
        }
        Ok(adapt)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Adapt, ConfigError> {
        Layers::from_text(text, "node.toml".as_ref())?.adapt()
    }

    #[test]
    fn one_setting_enables_all_adaptations_and_each_can_be_overridden() {
        assert!(!read("").unwrap().is_on());
        let all = read("adapt = true").unwrap();
        assert!(all.timeouts && all.leaders && all.reads && all.protocol);
        assert_eq!(
            read("[adapt]\nenabled = true\nleaders = false").unwrap(),
            Adapt { leaders: false, ..all }
        );
        for (text, words) in [
            ("adapt = \"maybe\"", "adapt.enabled"),
            ("[adapt]\nelection_timeout_min = \"100ms\"", "twice raft.heartbeat"),
            ("[adapt]\ntimeouts = true\ntimeout_max = \"200ms\"", "lower bounds"),
        ] {
            assert!(read(text).unwrap_err().to_string().contains(words), "{text}");
        }
    }
}
