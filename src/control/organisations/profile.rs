//! [`Profile`]: the public file of an organisation. It holds no secret.

use quorate_catalog::organisations::CA_BYTES_MAX;
use quorate_core::base::NodeId;
use quorate_core::crypto::{PublicKey, VerifyingKey};
use quorate_core::limits::{CLIENTS_MAX, NODES_MAX};
use quorate_core::wire::members::{ADDRESS_BYTES_MAX, Member, NativeClient};
use quorate_runtime::config::address;
use quorate_runtime::tls::Connector;
use serde::{Deserialize, Serialize};

const NAME_BYTES_MAX: usize = 64;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Profile {
    pub name: String,
    /// Verifies its signatures on proposals.
    #[serde(with = "as_text")]
    pub key: VerifyingKey,
    /// Verifies its nodes' signatures on the steps of a change, and their tokens.
    #[serde(with = "as_text")]
    pub delegate: VerifyingKey,
    /// The CAs of its nodes' certificates, as PEM. Empty without TLS.
    #[serde(deserialize_with = "without_returns")]
    pub ca: String,
    pub nodes: Vec<Node>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub clients: Vec<Keys>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Node {
    pub peer: String,
    pub client: String,
    pub admin: String,
    pub keys: Keys,
}

/// The identity of a node or a native client.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Keys {
    #[serde(with = "as_text")]
    pub link: PublicKey,
    #[serde(with = "as_text")]
    pub signing: VerifyingKey,
}

/// Writes a key as hexadecimal digits.
pub(super) mod as_text {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};
    use std::fmt::Display;
    use std::str::FromStr;

    pub fn serialize<S: Serializer>(value: &impl Display, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(value)
    }

    pub fn deserialize<'de, D: Deserializer<'de>, T: FromStr<Err: Display>>(from: D) -> Result<T, D::Error> {
        String::deserialize(from)?.parse().map_err(D::Error::custom)
    }
}

/// A file that was saved with CRLF line ends keeps its hash and its signatures.
fn without_returns<'de, D: serde::Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    Ok(String::deserialize(from)?.replace('\r', ""))
}

pub fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if name.starts_with(|first: char| first.is_ascii_alphabetic())
        && name.len() <= NAME_BYTES_MAX
        && name.bytes().all(is_allowed)
    {
        return Ok(());
    }
    Err(format!(
        "the name {name:?} is invalid; use 1 to {NAME_BYTES_MAX} ASCII letters, digits, '-', '_' and '.', and begin with a letter"
    ))
}

impl Profile {
    pub fn parse(text: &str) -> Result<Profile, String> {
        let profile: Profile = toml::from_str(text).map_err(|error| {
            format!("this is not a public file of `quorate org create`: {}", error.message().escape_debug())
        })?;
        profile.check().map(|()| profile)
    }

    pub fn to_toml(&self) -> String {
        toml::to_string(self).expect("it has only tables and text")
    }

    /// Checks what another organisation has written, before any of it reaches a configuration or the catalog.
    pub fn check(&self) -> Result<(), String> {
        check_name(&self.name)?;
        let addresses = || self.nodes.iter().flat_map(|node| [&node.peer, &node.client, &node.admin]);
        let is_plain = |text: &String| {
            text.len() <= ADDRESS_BYTES_MAX
                && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.:[]".contains(&byte))
                && address::endpoint(text).is_ok_and(|plain| plain == *text)
        };
        let why = if let Some(address) = addresses().find(|address| !is_plain(address)) {
            format!("the address {address:?} is not host:port")
        } else if !(self.key.is_valid()
            && self.delegate.is_valid()
            && self.identities().all(|keys| keys.is_valid()))
        {
            "a key is not a valid classical key".into()
        } else if NODES_MAX < self.nodes.len() || CLIENTS_MAX < self.clients.len() {
            format!("it has more than {NODES_MAX} nodes or {CLIENTS_MAX} native clients")
        } else if CA_BYTES_MAX < self.ca.len() {
            format!("`ca` has {} bytes, above the limit of {CA_BYTES_MAX}", self.ca.len())
        } else if let Some(Err(why)) = (!self.ca.is_empty()).then(|| Connector::trusting(&self.ca)) {
            why.to_string()
        } else {
            return Ok(());
        };
        Err(format!(
            "the public file of {} is invalid: {why}; write it again with `quorate org create`",
            self.name
        ))
    }

    pub(super) fn identities(&self) -> impl Iterator<Item = Keys> {
        self.nodes.iter().map(|node| node.keys).chain(self.clients.iter().copied())
    }

    pub(super) fn digest(&self) -> [u8; 32] {
        let json = serde_json::to_vec(&Profile { ca: self.ca.replace('\r', ""), ..self.clone() })
            .expect("plain data");
        blake3::derive_key("quorate v1 public file", &json)
    }

    /// A short hash of the whole file, which organisations compare over a channel that they trust.
    pub fn fingerprint(&self) -> String {
        quorate_core::base::hex::to_hex(&self.digest()[..16])
    }

    pub fn describe(&self) -> String {
        let hosts = Vec::from_iter(self.nodes.iter().map(|node| &node.peer[..])).join(", ");
        let (name, clients, fingerprint) = (&self.name, self.clients.len(), self.fingerprint());
        format!("{name} (fingerprint {fingerprint}; nodes at {hosts}; native clients: {clients})")
    }
}

impl Node {
    pub fn member(&self, id: NodeId) -> Member {
        let Node { peer, client, admin, keys } = self.clone();
        Member { id, key: keys.link, signing_key: keys.signing, peer, client, admin }
    }
}

impl Keys {
    pub(super) fn is_valid(self) -> bool {
        self.signing.is_valid() && !self.link.is_post_quantum() && self.link != PublicKey([0; 32])
    }

    pub fn client(self, id: NodeId) -> NativeClient {
        NativeClient { id, key: self.link, signing_key: self.signing }
    }
}
