//! The threshold keys with which an engine's cluster begins, for a protocol that needs them.
//!
//! A *dealing* is one set of such keys, with a share for each member. [`generate_keys`](super::generate_keys)
//! is the trusted dealer that creates it. It does not know `max_byzantine_nodes`, so it makes one dealing for
//! each possible value.

use super::keys::{Keys, file};
use super::{ConsensusConfig, Error};
use quorate_core::base::hex::to_hex;
use quorate_core::base::{Arrange, Digest, NodeId};
use quorate_core::crypto::threshold::{DEALING_BYTES_MAX, Dealing, Recipients};
use quorate_core::limits::NODES_MAX;
use quorate_runtime::config::text_file;
use quorate_runtime::io::entropy::random_bytes;
use std::path::{Path, PathBuf};

/// An upper bound of the file's size. It has one line of hexadecimal digits for each f.
const FILE_BYTES_MAX: u64 = (NODES_MAX * DEALING_BYTES_MAX) as u64;

/// Deals the threshold keys for a cluster that begins with exactly these nodes, unless their file exists.
pub(super) fn write(directory: &Path, node_ids: &[String]) -> Result<(), Error> {
    let mut members = node_ids.to_vec();
    members.arrange();
    members.dedup();
    if !(1..=NODES_MAX).contains(&members.len()) {
        return Ok(());
    }
    let config = ConsensusConfig { key_dir: Some(directory.into()), ..ConsensusConfig::default() };
    let (recipients, seed) = (recipients(&config, &members)?, random_bytes());
    let path = path(directory, &recipients);
    if path.exists() {
        return Ok(());
    }
    let line = |faulty| {
        let dealing = Dealing::deal(Recipients { faulty, ..recipients.clone() }, &seed);
        format!("{}\n", dealing.expect("the keys were checked when they were read"))
    };
    let text: String = (0..=(members.len() as u8 - 1) / 3).map(line).collect();
    quorate_runtime::fs::replace(&path, text, 0o666).map_err(Error::io("write", &path))
}

/// The dealing for these sorted initial members; `None` if the protocol needs none.
pub(super) fn read(config: &ConsensusConfig, members: &[String]) -> Result<Option<Dealing>, Error> {
    let Some(directory) = config.key_dir.as_ref().filter(|_| config.protocol.capabilities().dealt_keys)
    else {
        return derived(config, members);
    };
    let recipients = recipients(config, members)?;
    let path = path(directory, &recipients);
    let unusable = |why: String| {
        Error::Config(format!(
            "cannot use the threshold keys in {}: {why}; call generate_keys with exactly the initial members, {members:?}, and give that file to all of them",
            path.display()
        ))
    };
    let text = text_file::read(&path, FILE_BYTES_MAX).map_err(|error| unusable(error.to_string()))?;
    let found =
        text.split_whitespace().filter_map(Dealing::parse).find(|dealing| dealing.is_for(recipients.clone()));
    found.map(Some).ok_or_else(|| unusable("the file is damaged".into()))
}

/// A dealing that anybody can compute, like the keys of a cluster without `key_dir`.
pub(super) fn derived(config: &ConsensusConfig, members: &[String]) -> Result<Option<Dealing>, Error> {
    if !config.protocol.capabilities().dealt_keys {
        return Ok(None);
    }
    Ok(Dealing::deal(recipients(config, members)?, &[0; 32]))
}

fn recipients(config: &ConsensusConfig, members: &[String]) -> Result<Recipients, Error> {
    let key = |(id, position): (&String, u8)| Ok((NodeId(position), Keys(config).public(id)?.1));
    let keys = members.iter().zip(1..=NODES_MAX as u8).map(key).collect::<Result<_, Error>>()?;
    Ok(Recipients { faulty: config.faulty() as u8, keys })
}

/// The path of a dealing's file. Its name is derived from the members' keys, so one directory can serve
/// several clusters.
fn path(directory: &Path, recipients: &Recipients) -> PathBuf {
    let keys: Vec<u8> = recipients.keys.iter().flat_map(|(_, key)| key.0).collect();
    file(directory, &format!("threshold-{}", to_hex(&Digest::of(&keys).0[..8])), "pub")
}
