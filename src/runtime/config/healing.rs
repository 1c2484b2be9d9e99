//! The `[healing]` section of the configuration: when the cluster responds to a fault by itself, and where it
//! sends alerts.

use super::ConfigError;
use super::cluster::Cluster;
use super::layers::Layers;
use quorate_core::base::level;
use std::time::Duration;

/// How far the cluster responds to faults by itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HealingMode {
    /// It does nothing.
    Off,
    /// It records and alerts, and names the step that it would take.
    Advise,
    /// It takes the steps.
    Act,
}

impl HealingMode {
    /// The names in settings, commands and JSON.
    pub const NAMES: [&'static str; 3] = ["off", "advise", "act"];

    /// Its name.
    pub fn name(self) -> &'static str {
        HealingMode::NAMES[self as usize]
    }
    /// The mode with this name.
    pub fn named(name: &str) -> Option<HealingMode> {
        [HealingMode::Off, HealingMode::Advise, HealingMode::Act].into_iter().find(|mode| mode.name() == name)
    }
}

/// The `[healing]` section.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Healing {
    /// The mode until `quorate ctl healing mode` sets one for the cluster.
    pub mode: HealingMode,
    /// How long a node must be unreachable before a spare replaces it.
    pub replace_after: Duration,
    /// The pause between two actions.
    pub cooldown: Duration,
    /// How long the members and groups must be unchanged before they are rebalanced onto a new node; zero for never.
    pub rebalance_after: Duration,
    /// The reads per second and node above which the cluster is overloaded; 0 for no limit.
    pub read_rate_max: u64,
    /// How long that overload must last before a spare joins as a read replica.
    pub overload_after: Duration,
    /// The URL to which alerts are posted.
    pub webhook: Option<String>,
}

impl Healing {
    /// No response at all, for a node that has no admin endpoint.
    pub const OFF: Healing = Healing {
        mode: HealingMode::Off,
        replace_after: Duration::ZERO,
        cooldown: Duration::ZERO,
        rebalance_after: Duration::ZERO,
        read_rate_max: 0,
        overload_after: Duration::ZERO,
        webhook: None,
    };
}

impl Layers {
    pub(super) fn healing(&self, cluster: &Cluster) -> Result<Healing, ConfigError> {
        let named = self.text("healing.mode").map(|_| self.word("healing.mode")).transpose()?;
        let default = if cluster.initial_level < level::V3 { HealingMode::Advise } else { HealingMode::Act };
        let webhook = self.text("healing.webhook").filter(|url| !url.is_empty());
        let is_url = |url: &String| {
            let rest = url.strip_prefix("http://").or(url.strip_prefix("https://")).unwrap_or_default();
            !rest.is_empty()
                && !rest.starts_with(['/', ':'])
                && rest.bytes().all(|byte| byte.is_ascii_graphic())
        };
        if !webhook.iter().all(is_url) {
            return Err(self.bad(
                "healing.webhook",
                "it must be a URL like http://HOST:PORT/PATH or https://HOST/PATH, without spaces".into(),
                "correct it",
            ));
        }
        Ok(Healing {
            mode: named.and_then(HealingMode::named).unwrap_or(default),
            replace_after: self.duration("healing.replace_after")?,
            cooldown: self.duration("healing.cooldown")?,
            rebalance_after: self.duration("healing.rebalance_after")?,
            read_rate_max: self.integer("healing.read_rate_max")?,
            overload_after: self.duration("healing.overload_after")?,
            webhook,
        })
    }
}
