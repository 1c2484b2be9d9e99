//! [`Follower`] lets a spare of a Byzantine-tolerant cluster verify each new membership epoch, until an epoch
//! includes the spare. A spare is a node that waits to replace a member. The charter file holds the epoch
//! certificates that a node needs to start.
//!
//! The follower stores the newest verified membership, because the members keep only their recent
//! certificates, and the initial members may be gone when the spare restarts.

use crate::members::nodes::admins;
use quorate_consensus::bft::{CertificateChain, EpochCertificate, Vote};
use quorate_core::base::hex::from_hex;
use quorate_core::wire::members::Membership;
use quorate_replica::identity::members::{self, plan};
use quorate_replica::sync::env::{self, Client};
use quorate_runtime::config::Resolved;
use quorate_runtime::fs;
use quorate_runtime::http::client::Access;
use serde_json::Value;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// The epoch certificates that a waiting spare has verified.
pub struct Follower<'a> {
    config: &'a Resolved,
    chain: CertificateChain,
}

/// Returns the path at which a spare stores its newest verified membership: beside its charter file.
pub fn membership_path(charter: &Path) -> PathBuf {
    let mut name = charter.as_os_str().to_owned();
    name.push(".standby");
    name.into()
}

/// Stores a membership that the caller has verified.
pub fn write_membership(charter: &Path, membership: &Membership) -> io::Result<()> {
    let certificate = EpochCertificate::unsigned(Vote::default(), membership.clone());
    fs::replace(&membership_path(charter), members::lines(&[certificate]), 0o666)
}

impl<'a> Follower<'a> {
    /// Creates a follower that knows only the initial members.
    pub fn new(config: &'a Resolved) -> Follower<'a> {
        Follower { config, chain: members::initial_chain(config) }
    }

    /// The newest verified epoch.
    pub fn epoch(&self) -> u64 {
        self.chain.latest().epoch
    }

    /// Asks the members once for their epoch certificates. Returns true when the node has its charter file
    /// and can start.
    pub async fn step(&mut self, access: &Access) -> io::Result<bool> {
        let charter = &self.config.node.charter_file;
        if fs::exists(charter) {
            return Ok(true);
        }
        let saved = members::beginning_of(self.config, &membership_path(charter)).ok();
        let stored = saved.as_ref().map_or(0, |saved| saved.latest().epoch);
        let newest = saved.as_ref().filter(|_| self.epoch() < stored).unwrap_or(&self.chain);
        let shown = env::join_all(admins(newest.latest()).map(|address| ask(address, access))).await;
        let certificates = shown.iter().flatten().flatten();
        // Prefer a chain that starts at the initial members, because the node can later use it as proof for
        // others.
        self.chain.follow_all(certificates.clone());
        if let Some(saved) = saved.filter(|_| self.epoch() < stored) {
            self.chain = saved;
            self.chain.follow_all(certificates);
        }
        let Some(last) = self.chain.charters().last() else { return Ok(false) };
        if !plan::is_member(self.config.member_id(), &last.membership) {
            if stored < self.epoch() {
                write_membership(charter, &last.membership)?;
            }
            return Ok(false);
        }
        let text = match self.chain.members_of(0) {
            Some(_) => members::lines(self.chain.charters()),
            None => members::lines(&[EpochCertificate::unsigned(last.vote, last.membership.clone())]),
        };
        fs::replace(charter, text, 0o666).map(|()| true)
    }
}

async fn ask(address: String, access: &Access) -> Option<Vec<EpochCertificate>> {
    let reply = Client::reader(&address, ANSWER_WITHIN, access).get("/charters").await.ok()?;
    let answer: Value = serde_json::from_str(&reply.body).ok()?;
    answer["charters"]
        .as_array()?
        .iter()
        .map(|one| EpochCertificate::decode(&from_hex(one.as_str()?)?))
        .collect()
}
