//! [`Identity`] holds an engine's node id and the initial configuration of its cluster. It takes the place of
//! a configuration file.

use super::keys::Keys;
use super::{ConsensusConfig, Error, dealing};
use quorate_core::base::{Digest, level};
use quorate_core::crypto::{ClusterId, PublicKey, VerifyingKey};
use quorate_core::wire::members::MemberId;
use quorate_runtime::config::{Backend, Layers, Member, Resolved};
use serde::{Deserialize, Serialize};
use std::fmt::Write;
use std::path::Path;

const FORMAT: u32 = 1;

/// Stored as JSON in the data directory, and sent to a node that is added.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Identity {
    format: u32,
    pub node_id: String,
    /// The node's number in the cluster ([`MemberId`]). The initial members are numbered from 1, in the order
    /// of their list.
    number: u32,
    cluster: String,
    #[serde(rename = "protocol")]
    protocol_name: String,
    /// The number of Byzantine nodes that the cluster tolerates.
    faulty: usize,
    /// The feature level with which the cluster began.
    level: u64,
    /// The operator's public key, in a Byzantine-tolerant cluster.
    operator: Option<String>,
    initial_members: Vec<InitialMember>,
    /// The initial members' threshold keys, if the protocol needs them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    dealing: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct InitialMember {
    node_id: String,
    key: String,
    signing_key: String,
}

impl Identity {
    /// An initial member of a new cluster. `members` are sorted and include the node, so that all of them derive the same cluster.
    pub fn initial(config: &ConsensusConfig, node_id: &str, members: &[String]) -> Result<Identity, Error> {
        let (keys, protocol) = (Keys(config), config.protocol.kind().name());
        let member = |id: &String| {
            let (key, signing_key) = keys.public(id)?;
            Ok(InitialMember {
                node_id: id.clone(),
                key: key.to_string(),
                signing_key: signing_key.to_string(),
            })
        };
        let digest = Digest::of(format!("quorate engine cluster {}", members.join(" ")).as_bytes());
        // A joining node has no file of threshold keys for its list of members, so it derives insecure ones.
        // It uses this identity only to probe its peers, and `check_dealt` prevents any other use.
        let dealing = dealing::read(config, members).or_else(|_| dealing::derived(config, members))?;
        Ok(Identity {
            format: FORMAT,
            node_id: node_id.into(),
            number: 1 + members.iter().position(|id| id == node_id).expect("the node is a member") as u32,
            cluster: ClusterId(*digest.0.first_chunk().expect("a digest is longer")).to_string(),
            protocol_name: protocol.into(),
            faulty: config.faulty(),
            level: level::NEWEST,
            operator: keys.operator()?.map(|key| key.to_string()),
            initial_members: members.iter().map(member).collect::<Result<_, Error>>()?,
            dealing: dealing.map(|dealing| dealing.to_string()),
        })
    }

    /// Fails unless this identity holds the threshold keys that `key_dir` has for these members. Call it
    /// before founding a cluster.
    pub fn check_dealt(&self, config: &ConsensusConfig, members: &[String]) -> Result<(), Error> {
        if dealing::read(config, members)?.map(|dealing| dealing.to_string()) == self.dealing {
            return Ok(());
        }
        Err(Error::Config("the files in key_dir changed while the node started; start it again".into()))
    }

    /// The identity of a node that is added to the same cluster.
    pub fn of_added(&self, node_id: &str, id: MemberId) -> Identity {
        Identity { node_id: node_id.into(), number: id.get(), ..self.clone() }
    }

    /// Whether the member with this id was there from the beginning.
    pub fn is_initial(&self, id: MemberId) -> bool {
        id.get() as usize <= self.initial_members.len()
    }

    pub fn decode(bytes: &[u8]) -> Result<Identity, String> {
        let value: serde_json::Value = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
        match value["format"].as_u64() {
            Some(format) if format != u64::from(FORMAT) => {
                Err(format!("it has format {format}, but this release reads format {FORMAT}"))
            }
            _ => serde_json::from_value(value).map_err(|error| error.to_string()),
        }
    }

    /// Describes how the configuration or the node id contradicts this identity, if either does.
    pub fn contradiction(&self, config: &ConsensusConfig, node_id: &str) -> Option<String> {
        let (protocol, faulty) = (config.protocol.kind().name(), config.faulty());
        match self {
            _ if self.node_id != node_id => {
                Some(format!("it belongs to node {}, not {node_id}", self.node_id))
            }
            _ if self.protocol_name != protocol => {
                Some(format!("its cluster runs {}, not {protocol}", self.protocol_name))
            }
            _ if self.faulty != faulty => {
                Some(format!("its cluster has max_byzantine_nodes = {}, not {faulty}", self.faulty))
            }
            _ => None,
        }
    }

    /// The node's configuration.
    pub fn resolve(&self, config: &ConsensusConfig, directory: &Path) -> Result<Resolved, Error> {
        let keys = Keys(config);
        let invalid =
            |why: String| Error::Config(format!("the identity of node {} is invalid: {why}", self.node_id));
        let mut resolved = self.resolve_cluster(config).map_err(invalid)?;
        let id = MemberId::new(self.number).ok_or_else(|| invalid("its number is 0".into()))?;
        let secret = keys.secret(&self.node_id)?;
        let (key, signing_key) = (secret.public(), Some(secret.signing().public()));
        if !self.is_initial(id) {
            let (peer, client) = (self.node_id.clone(), String::new());
            resolved.cluster.joined =
                Some(Member { id: id.position(), peer, client, admin: None, key, signing_key });
            resolved.cluster.joined_generation = id.generation();
        }
        resolved.node.id = id.position();
        if resolved.own_member().key != key {
            return Err(Error::Config(format!(
                "the private key of node {} is not the one that its cluster knows; set key_dir as it was at the first start",
                self.node_id
            )));
        }
        resolved.node.dir = directory.into();
        resolved.node.key_file = keys.secret_file(&self.node_id).unwrap_or_else(|| directory.join("key"));
        resolved.node.charter_file = directory.join("charter");
        // The embedding program owns the process's memory, and an engine cannot restart to repair what a scrub finds.
        resolved.store.cache_bytes = u64::MAX;
        resolved.store.ram_bytes = u64::MAX;
        resolved.store.scrub_interval = std::time::Duration::ZERO;
        resolved.peer.listen = config.listen_address(&self.node_id)?;
        Ok(resolved)
    }

    /// The configuration of the first initial member. It goes through the checks of a configuration file.
    fn resolve_cluster(&self, config: &ConsensusConfig) -> Result<Resolved, String> {
        let mut text = String::new();
        for (member, id) in self.initial_members.iter().zip(1..=u8::MAX) {
            let key = PublicKey::parse(&member.key).map_err(|error| error.to_string())?;
            let signing_key = VerifyingKey::parse(&member.signing_key).map_err(|error| error.to_string())?;
            // The checks require distinct addresses for each member, so use placeholders. An engine opens no
            // client port, and its node id may be a name.
            let _ = writeln!(
                text,
                "[[cluster.members]]\nid = {id}\npeer = \"/peer/{id}\"\nclient = \"/none/{id}\""
            );
            let _ = writeln!(text, "key = \"{key}\"\nsigning_key = \"{signing_key}\"");
        }
        let mut layers =
            Layers::from_text(&text, Path::new("engine.json")).map_err(|error| error.to_string())?;
        let mut settings = config.node_settings();
        settings.extend([
            ("cluster.id", self.cluster.clone()),
            ("cluster.initial_level", self.level.to_string()),
            ("group.f", self.faulty.to_string()),
            ("node.id", "1".into()),
            ("node.dir", "/".into()),
        ]);
        settings.extend(self.operator.clone().map(|key| ("cluster.operator", key)));
        settings.extend(self.dealing.clone().map(|dealing| ("cluster.dealings", dealing)));
        for (key, value) in settings {
            layers.add_flag("ConsensusConfig", key, &value).map_err(|error| error.to_string())?;
        }
        let mut resolved = layers.resolve().map_err(|error| error.to_string())?;
        resolved.io.backend = Backend::from_environment();
        for (member, initial) in resolved.cluster.members.iter_mut().zip(&self.initial_members) {
            super::config::node_id(&initial.node_id).map_err(|error| error.to_string())?;
            member.peer.clone_from(&initial.node_id);
        }
        Ok(resolved)
    }
}
