//! [`Founding`]: the document from which organisations start a cluster, and against which an auditor verifies. It holds
//! no secret, and its hash begins with the cluster's id.

use super::profile::Profile;
use super::roster::{Roster, first_rules};
use crate::members::Trust;
use quorate_catalog::initial::InitialPolicies;
use quorate_catalog::policy::Policy;
use quorate_catalog::quotas::QUOTA_BYTES_MAX;
use quorate_consensus::{Capabilities, ProtocolKind};
use quorate_core::base::hex::to_hex;
use quorate_core::base::{GROUP_ONE, level};
use quorate_core::crypto::ClusterId;
use quorate_core::wire::members::Membership;
use quorate_replica::sync::env;
use quorate_runtime::config::units::show_size;
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Founding {
    /// Random, so that the same organisations can found several clusters.
    nonce: String,
    /// The feature level at which the cluster starts.
    pub level: u64,
    protocol: String,
    threshold: u8,
    f: u8,
    pub maxmemory: u64,
    pub organisations: Vec<Profile>,
}

fn suits(protocol: Capabilities) -> bool {
    protocol.is_byzantine() && !protocol.dealt_keys
}

impl Founding {
    pub fn new(
        organisations: Vec<Profile>,
        threshold: u8,
        f: Option<u8>,
        maxmemory: u64,
    ) -> Result<Founding, String> {
        let nodes: usize = organisations.iter().map(|it| it.nodes.len()).sum();
        let (nonce, f) =
            (to_hex(&env::random_bytes()[..16]), f.unwrap_or((nodes.saturating_sub(1) / 3) as u8));
        let protocol = ProtocolKind::with(suits).next().expect("PBFT does").name().into();
        let founding =
            Founding { nonce, level: level::NEWEST, protocol, threshold, f, maxmemory, organisations };
        founding.roster().map(|_| founding)
    }

    pub fn parse(text: &str) -> Result<Founding, String> {
        let founding: Founding = toml::from_str(text).map_err(|error| {
            format!(
                "this is not a founding document that this release can read: {}",
                error.message().escape_debug()
            )
        })?;
        founding.roster().map(|_| founding)
    }

    pub fn to_toml(&self) -> String {
        toml::to_string(self).expect("it has only tables, text and small numbers")
    }

    /// It covers the parsed fields, so comments, spacing and line ends may change.
    pub fn hash(&self) -> [u8; 32] {
        let members = Vec::from_iter(self.organisations.iter().map(Profile::digest));
        let fields =
            (&self.nonce, self.level, &self.protocol, self.threshold, self.f, self.maxmemory, members);
        blake3::derive_key("quorate v1 founding document", &serde_json::to_vec(&fields).expect("plain data"))
    }

    pub fn protocol(&self) -> Option<ProtocolKind> {
        ProtocolKind::named(&self.protocol).filter(|kind| suits(kind.capabilities()))
    }

    pub fn cluster(&self) -> ClusterId {
        ClusterId(*self.hash().first_chunk().expect("a hash is longer"))
    }

    /// The organisations with the ids of their nodes and native clients, checked.
    pub fn roster(&self) -> Result<Roster, String> {
        if !(level::V6..=level::NEWEST).contains(&self.level) || self.protocol().is_none() {
            return Err(format!(
                "the document is for {:?} at feature level {}; use the release that wrote it",
                self.protocol, self.level
            ));
        } else if QUOTA_BYTES_MAX < self.maxmemory {
            return Err(format!(
                "maxmemory is {}, above the limit of {}",
                show_size(self.maxmemory),
                show_size(QUOTA_BYTES_MAX)
            ));
        }
        let roster = Roster::new(
            None,
            &Membership::default(),
            self.threshold,
            &self.organisations,
            std::iter::empty(),
        )?;
        roster.organisations.check(self.f).map(|()| roster)
    }

    /// The value of `cluster.policies`.
    pub fn policies(&self) -> InitialPolicies {
        let (organisations, mut policy) = (
            self.roster().expect("it was checked").organisations,
            Policy::new(GROUP_ONE, Default::default()),
        );
        for (name, (client, _)) in
            organisations.all.iter().flat_map(|it| std::iter::repeat(&it.name).zip(&it.clients))
        {
            if let Trust::Rules(_, Some(rules)) = first_rules(name, *client) {
                policy.writers.rules.insert(*client, rules);
            }
        }
        InitialPolicies {
            organisations: Some(organisations),
            zero_trust: Some(policy),
            ..InitialPolicies::default()
        }
    }

    /// The membership of epoch 0.
    pub fn members(&self) -> Membership {
        let Roster { organisations, new_nodes, clients } = self.roster().expect("it was checked");
        let (members, operator) =
            (new_nodes.into_iter().map(|(_, member)| member).collect(), organisations.operator());
        Membership {
            faulty: self.f,
            operator: operator.expect("the keys were checked"),
            members,
            clients,
            ..Membership::default()
        }
    }

    pub fn describe(&self) -> String {
        let Founding { threshold, f, organisations, .. } = self;
        let list = String::from_iter(organisations.iter().map(|it| format!("  {}\n", it.describe())));
        let quota = if self.maxmemory == 0 { "any amount".into() } else { show_size(self.maxmemory) };
        format!(
            "A PBFT cluster of {} organisations:\n{list}It tolerates {f} Byzantine nodes. A change needs {threshold} organisations. \
             A class may hold {quota}.\nhash: {}",
            organisations.len(),
            to_hex(&self.hash())
        )
    }
}
