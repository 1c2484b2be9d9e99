//! Checks that `cluster.post_quantum` and the listed keys agree.
//!
//! The keys determine the algorithms of peer connections and signatures, and the setting determines those of
//! TLS. A mismatch would silently leave one part without post-quantum protection.

use super::layers::Layers;
use super::{Cluster, ConfigError};

impl Layers {
    pub(super) fn checked_post_quantum(&self, cluster: Cluster) -> Result<Cluster, ConfigError> {
        let cure = "keep the setting and the keys that `quorate init` wrote; to convert a cluster, restore its backup into a new one";
        mismatch(&cluster).map_or(Ok(cluster), |why| Err(self.bad("cluster.post_quantum", why, cure)))
    }
}

/// The first key that contradicts the setting, as the end of a sentence.
fn mismatch(cluster: &Cluster) -> Option<String> {
    let members = cluster.members.iter().chain(&cluster.joined).map(|member| ("node", member.id, member.key));
    let clients = cluster.clients.iter().map(|client| ("client", client.id, client.key));
    let mut keys = members.chain(clients);
    let found = if cluster.post_quantum { "classical" } else { "post-quantum" };
    if let Some((kind, id, _)) = keys.find(|(.., key)| key.is_post_quantum() != cluster.post_quantum) {
        return Some(format!("the key of {kind} {id} is {found}"));
    }
    match cluster.operator {
        Some(key) if key.is_post_quantum() != cluster.post_quantum => {
            Some(format!("`cluster.operator` is a {found} key"))
        }
        None if cluster.post_quantum => Some("`cluster.operator` is not set".into()),
        _ => None,
    }
}
