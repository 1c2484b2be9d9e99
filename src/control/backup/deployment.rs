//! [`Deployment`]: the addresses and settings of a cluster's nodes, recorded for `restore`. It holds no secrets.

use quorate_core::base::SortedMap;
use quorate_core::wire::members::Membership;
use quorate_runtime::config::knobs::{self, Kind};
use quorate_runtime::config::{ClientCerts, Resolved, units};
use serde::{Deserialize, Serialize};

type Settings = SortedMap<String, String>;

/// A security setting, its protective value, and a test of whether a node has that value.
type Protection = (&'static str, &'static str, fn(&Resolved) -> bool);

/// The security settings that every restore keeps, even without `--as-deployed`.
const PROTECTIONS: [Protection; 4] = [
    ("tls.client_certs", "required", |it| {
        it.tls.as_ref().is_some_and(|tls| tls.client_certs == ClientCerts::Required)
    }),
    ("tls.admin_certs", "required", |it| {
        it.tls.as_ref().is_some_and(|tls| tls.admin_certs == ClientCerts::Required)
    }),
    ("admin.open_reads", "false", |it| !it.admin.open_reads),
    ("group.verify", "true", |it| it.group.verify),
];

/// Marks, among a node's settings, that the node has a password. The setting is a secret, so no restore uses
/// its value.
const PASSWORD_KEY: &str = "client.password";

/// The addresses and settings of a cluster's nodes. Backups of 0.2.0 have none.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Deployment {
    /// The client, peer and admin address of each node, by position.
    pub addresses: SortedMap<u8, [String; 3]>,
    /// Whether clients and admin endpoints use TLS.
    pub tls: bool,
    /// Whether the keys are post-quantum.
    pub post_quantum: bool,
    /// Whether clients need the configured password.
    pub has_password: bool,
    /// The settings that differ from their defaults, by position, of the nodes that have answered.
    pub(crate) settings: SortedMap<u8, Settings>,
}

/// Whether a setting carries over to a new cluster. Identities, files, secrets and the layout of the groups
/// are created afresh.
fn is_kept(key: &str) -> bool {
    let is_new =
        ["node.id", "node.shards", "client.cluster_port", "group.protocol", "group.f", "store.maxmemory"]
            .contains(&key);
    let is_plain = knobs::find(key).is_some_and(|knob| !knob.secret && knob.kind != Kind::Path);
    is_plain && !is_new && !key.starts_with("cluster.")
}

impl Deployment {
    /// `explicit` has the settings that were set explicitly on a running node. It is empty for a stopped one,
    /// whose flags and environment are unknown.
    pub(crate) fn of(
        config: &Resolved,
        explicit: &[(String, String)],
        membership: &Membership,
    ) -> Deployment {
        let addresses = membership
            .members
            .iter()
            .map(|it| (it.id.0, [&it.client, &it.peer, &it.admin].map(String::clone)));
        let mut settings: Settings = explicit.iter().filter(|(key, _)| is_kept(key)).cloned().collect();
        // Record the protections by their effective values, because one can follow from other settings
        // without being set explicitly.
        for (key, value, _) in PROTECTIONS.into_iter().filter(|(.., has_it)| has_it(config)) {
            settings.insert(key.into(), value.into());
        }
        settings.extend(config.client.password.as_ref().map(|_| (PASSWORD_KEY.into(), "(hidden)".into())));
        Deployment {
            addresses: addresses.collect(),
            tls: config.tls.is_some(),
            post_quantum: config.cluster.post_quantum,
            has_password: config.client.password.is_some(),
            settings: [(config.node.id.0, settings)].into_iter().collect(),
        }
    }

    /// Whether a new cluster needs a password even on loopback. A backup of 0.3.0 restores on loopback
    /// without one, as it did in that release.
    pub fn keeps_password(&self) -> bool {
        self.settings.values().any(|settings| settings.contains_key(PASSWORD_KEY))
    }

    /// The security settings that any of the nodes had enabled.
    pub fn protections(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let all = PROTECTIONS.into_iter().map(|(key, value, _)| (key, value));
        all.filter(|(key, value)| {
            self.settings.values().filter_map(|settings| settings.get(*key)).any(|typed| {
                typed.eq_ignore_ascii_case(value)
                    || units::boolean(typed).is_ok_and(|it| value.parse() == Ok(it))
            })
        })
    }

    /// The settings of a node. One that did not answer gets those that all others share.
    pub fn settings_of(&self, position: u8) -> Vec<(&str, &str)> {
        let own = self.settings.get(&position);
        let is_shared = |key, value| self.settings.values().all(|other| other.get(key) == Some(value));
        let all = own.or(self.settings.values().next()).into_iter().flatten();
        let kept = all.filter(|(key, value)| is_kept(key) && (own.is_some() || is_shared(*key, *value)));
        kept.map(|(key, value)| (key.as_str(), value.as_str())).collect()
    }
}

/// Combines the nodes' reports. A value counts only if `needed` of them have it, so that faulty nodes cannot
/// choose one.
pub(crate) fn confirmed_settings(reports: &[(u8, Settings)], needed: usize) -> SortedMap<u8, Settings> {
    let is_confirmed = |key: &String, value: &String| {
        needed.min(reports.len()) <= reports.iter().filter(|(_, other)| other.get(key) == Some(value)).count()
    };
    let confirmed =
        |own: &Settings| own.clone().into_iter().filter(|(key, value)| is_confirmed(key, value)).collect();
    reports.iter().map(|(position, own)| (*position, confirmed(own))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_protection_of_any_node_counts_however_it_was_typed() {
        let report = |position, all: [(&str, &str); 2]| {
            (position, all.map(|(key, value)| (key.to_owned(), value.to_owned())).into_iter().collect())
        };
        let reports = [
            report(1, [("tls.client_certs", "optional"), ("admin.open_reads", "true")]),
            report(2, [("tls.client_certs", "Required"), ("group.verify", "yes")]),
        ];
        let old = Deployment { settings: confirmed_settings(&reports, 1), ..Deployment::default() };
        assert_eq!(
            Vec::from_iter(old.protections()),
            [("tls.client_certs", "required"), ("group.verify", "true")]
        );
    }

    #[test]
    fn no_single_node_chooses_a_setting_and_no_backup_sets_a_path_or_a_secret() {
        let report = |position, insecure: &str| {
            let all = [
                ("client.insecure", insecure),
                ("raft.heartbeat", "20ms"),
                ("node.dir", "/"),
                ("client.password", "x"),
            ];
            (position, all.map(|(key, value)| (key.to_owned(), value.to_owned())).into_iter().collect())
        };
        let reports = [report(1, "true"), report(2, "false"), report(3, "false")];
        let of =
            |needed| Deployment { settings: confirmed_settings(&reports, needed), ..Deployment::default() };
        let heartbeat = ("raft.heartbeat", "20ms");
        assert_eq!(of(1).settings_of(1), [("client.insecure", "true"), heartbeat]);
        assert_eq!(of(1).settings_of(4), [heartbeat]);
        assert_eq!(of(2).settings_of(1), [heartbeat]);
        assert_eq!(of(2).settings_of(2), [("client.insecure", "false"), heartbeat]);
    }
}
