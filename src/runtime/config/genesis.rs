//! [`Genesis`]: the settings that define a cluster, as written in its configuration. Continuous backups store it as JSON, so its fields never change.

use super::layers::{Setting, WrittenMember};
use super::{ConfigError, Layers, MEMBER_FILE, Origin, Resolved, knobs};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The part of a configuration that determines the initial state of each group. It contains no secrets.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Genesis {
    settings: BTreeMap<String, String>,
    /// The members, the joined node, the clients and the groups.
    tables: [Vec<BTreeMap<String, String>>; 4],
}

impl Genesis {
    pub(super) fn of(layers: &Layers) -> Genesis {
        let is_needed = |key: &str| {
            let is_plain =
                knobs::find(key).is_some_and(|knob| !knob.secret && knob.kind != knobs::Kind::Path);
            let is_shared = key.starts_with("cluster.")
                || ["group.protocol", "group.f", "store.maxmemory"].contains(&key);
            is_plain && (is_shared || ["node.id", "node.shards"].contains(&key))
        };
        let settings = layers.settings.iter().filter(|(key, _)| is_needed(key));
        let texts = |table: &WrittenMember| {
            table.keys.iter().map(|(key, it)| (key.clone(), it.text.clone())).collect()
        };
        let tables = [&layers.members, &layers.joined, &layers.clients, &layers.groups];
        Genesis {
            settings: settings.map(|(key, it)| (key.to_string(), it.text.clone())).collect(),
            tables: tables.map(|tables| tables.iter().map(texts).collect()),
        }
    }

    /// A configuration with the same groups. Only a restore uses it.
    pub fn resolve(&self) -> Result<Resolved, ConfigError> {
        const ORIGIN: &str = "the backup";
        // A node that has rejoined shares its addresses with an initial member. Only `MEMBER_FILE` may say
        // so, so the tables claim to come from there.
        let origin = || Origin::File { path: MEMBER_FILE.into(), line: 0 };
        let table = |texts: &BTreeMap<String, String>| {
            let keys = texts
                .iter()
                .map(|(key, text)| (key.clone(), Setting { text: text.clone(), origin: origin() }));
            WrittenMember { keys: keys.collect(), origin: origin() }
        };
        let [members, joined, clients, groups] =
            self.tables.each_ref().map(|all| all.iter().map(table).collect());
        let mut layers = Layers { members, joined, clients, groups, ..Layers::default() };
        // These placeholders only satisfy the validation, because no node runs with this configuration.
        let unused = [("node.dir", "/nonexistent"), ("client.insecure", "true")];
        for (key, text) in self.settings.iter().map(|(key, text)| (&key[..], &text[..])).chain(unused) {
            layers.add_flag(ORIGIN, key, text)?;
        }
        layers.resolve_undealt()
    }
}
