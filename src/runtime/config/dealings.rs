//! The setting `cluster.dealings`: the threshold keys of the classes with which a cluster begins. A *dealing*
//! is one set of key shares, and there is one for each set of members.

use super::ConfigError;
use super::layers::Layers;
use super::process::Resolved;
use quorate_catalog::Catalog;
use quorate_core::base::level;
use quorate_core::crypto::threshold::Dealing;

/// The name of the setting.
pub const KEY: &str = "cluster.dealings";
/// The remedy in errors about this setting.
const CURE: &str = "copy it from another node's configuration; `quorate init` wrote it";

impl Layers {
    /// Deals the threshold keys that this configuration needs, from 32 secret random bytes. The result is the value of
    /// `cluster.dealings` for all nodes, and empty if no protocol needs any.
    pub fn deal(&self, seed: &[u8; 32]) -> Result<Vec<Dealing>, ConfigError> {
        let mut catalog = self.resolve_undealt()?.undealt_catalog();
        catalog.deal(seed).expect("the signing keys were checked");
        let mut dealings = Vec::new();
        for dealing in catalog.classes.into_iter().filter_map(|class| class.dealing) {
            dealings.extend((!dealings.contains(&dealing)).then_some(dealing));
        }
        Ok(dealings)
    }

    pub(super) fn dealings(&self) -> Result<Vec<Dealing>, ConfigError> {
        let Some(setting) = self.settings.get(KEY) else { return Ok(Vec::new()) };
        let words =
            setting.text.split(|c: char| c == ',' || c.is_whitespace()).filter(|word| !word.is_empty());
        let parse = |(word, number)| {
            Dealing::parse(word)
                .ok_or_else(|| self.bad_dealings(format!("dealing {number} is damaged or cut off")))
        };
        words.zip(1..).map(parse).collect()
    }

    pub(super) fn check_dealings(&self, config: &Resolved) -> Result<(), ConfigError> {
        if !config.cluster.dealings.is_empty() && config.cluster.initial_level < level::V3 {
            let limit = format!("threshold keys need feature level {}", level::V3);
            return Err(self.bad("cluster.initial_level", limit, CURE));
        }
        let mut catalog = config.undealt_catalog();
        let Err(name) = config.supply_dealings(&mut catalog) else { return Ok(()) };
        let protocol = catalog.named(&name).expect("the error names a class").protocol.name();
        if config.cluster.dealings.is_empty() {
            let cure =
                format!("the {protocol} class {name:?} needs threshold keys, which `quorate init` deals");
            return Err(ConfigError::Missing { key: KEY.into(), cure });
        }
        let why =
            format!("none is for the members, the signing keys and the f of the {protocol} class {name:?}");
        Err(self.bad_dealings(why))
    }

    fn bad_dealings(&self, limit: String) -> ConfigError {
        let setting = &self.settings[KEY];
        let value = abridged(&setting.text);
        let (origin, key, cure) = (setting.origin.clone(), KEY.into(), CURE.into());
        super::error::BadValue { origin, key, value, limit, cure }.into()
    }
}

impl Resolved {
    pub(super) fn supply_dealings(&self, catalog: &mut Catalog) -> Result<(), String> {
        let dealings = &self.cluster.dealings;
        catalog.supply_dealings(|members| {
            dealings.iter().find(|dealing| dealing.is_for(members.clone())).cloned()
        })
    }
}

/// The start of a value, for messages and tables.
pub fn abridged(text: &str) -> String {
    text.trim().chars().take(16).chain("...".chars()).collect()
}

/// The value of the setting.
fn to_text(dealings: &[Dealing]) -> String {
    dealings.iter().map(Dealing::to_string).collect::<Vec<_>>().join(" ")
}

/// The line under `[cluster]`; empty without dealings.
pub fn to_toml(dealings: &[Dealing]) -> String {
    if dealings.is_empty() { String::new() } else { format!("dealings = \"{}\"\n", to_text(dealings)) }
}
