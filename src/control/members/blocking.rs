//! Blocking versions of the control plane's functions, for the command line. Each one runs its asynchronous
//! counterpart to the end, so none may be called from an asynchronous task.

use super::nodes::{self, Nodes};
use super::poll::Answers;
use super::survey::{Survey, Target};
use super::{Control, Failure, Kind, Progress, catalog};
use quorate_catalog::{Catalog, change};
use quorate_consensus::ProtocolKind;
use quorate_consensus::bft::{EpochCertificate, Vote};
use quorate_core::crypto::SigningKey;
use quorate_core::wire::members::Membership;
use quorate_learn::adapt::policy::Trigger;
use quorate_replica::identity::members;
use quorate_replica::sync::env::{self, block_on};
use quorate_runtime::config::Resolved;
use quorate_runtime::http::client::{Access, ClientError};
use serde_json::Value;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Writes the charter file, from which a new node learns the members when it starts. Epoch 0 needs no
/// certificate, because the node's configuration lists its members.
pub fn write_charter(membership: &Membership, catalog: Option<&Catalog>, path: &Path) -> Result<(), Failure> {
    let certificate =
        (0 < membership.epoch).then(|| EpochCertificate::unsigned(Vote::default(), membership.clone()));
    if certificate.is_none() && catalog.is_none() {
        Ok(())
    } else {
        write_certificates(certificate.as_slice(), catalog, path)
    }
}

/// Writes a charter file with these certificates.
pub fn write_certificates(
    certificates: &[EpochCertificate],
    catalog: Option<&Catalog>,
    path: &Path,
) -> Result<(), Failure> {
    members::write_with(certificates, catalog, path).map_err(|error| {
        let path = path.display();
        Failure::new(
            Kind::Io,
            format!("{path}: cannot write it ({error}); check the path, its owner and free space"),
        )
    })
}

/// Commits the current members again, with the operator's signature.
pub fn sign_present(
    (addresses, config): (&[String], Option<&Resolved>),
    access: &Access,
    key: &SigningKey,
    wait: Duration,
    progress: Progress,
) -> Result<(), Failure> {
    block_on(Control { config, progress, ..Control::at(addresses, access.clone(), wait) }.countersign(key))
}

impl catalog::Driver {
    /// Runs `commit`. Returns the committed catalog, and whether that is `next`.
    pub fn publish(&self, current: &Catalog, next: Catalog) -> Result<(Catalog, bool), Failure> {
        block_on(self.commit(current, next))
    }
    pub fn carry_out(&self, change: &mut change::Change, current: Catalog) -> Result<Catalog, Failure> {
        block_on(self.apply(change, current))
    }
    pub fn hand_out(&self, catalog: &Catalog, query: &str, needed: usize) -> Answers {
        block_on(self.distribute(catalog, query, needed))
    }
}

impl Nodes {
    pub fn find(config: &Resolved, seeds: &[String], access: &Access) -> Nodes {
        block_on(Nodes::discover(config, seeds, None, access))
    }
    pub fn signed_catalog(&self, config: &Resolved, access: &Access) -> Option<Catalog> {
        block_on(self.fetch_signed_catalog(config, access))
    }
}

impl Survey {
    pub fn ask(target: &Target<'_>, adds_byzantine: bool, wait: Duration) -> Result<Survey, Failure> {
        block_on(Survey::take(target, adds_byzantine, wait))
    }
}

pub fn poll(
    addresses: &[String],
    at_once: usize,
    grace: Duration,
    ask: impl Fn(&str) -> Result<Value, ClientError> + Send + Sync + 'static,
    is_enough: impl Fn(&Answers) -> bool,
) -> Answers {
    let ask = Arc::new(ask);
    let ask = |address: &str| {
        let (ask, address) = (ask.clone(), address.to_owned());
        env::unblock(move || ask(&address))
    };
    block_on(super::poll::poll(addresses, at_once, grace, ask, is_enough))
}

pub fn ask(address: &str, path: &str, config: &Resolved, access: &Access) -> Option<Value> {
    block_on(nodes::ask(address, path, config, access))
}
pub fn ask_all(addresses: &[String], path: &str, config: &Resolved, access: &Access) -> Vec<(String, Value)> {
    block_on(nodes::ask_all(addresses, path, config, access))
}
pub fn revoke(driver: &catalog::Driver, survey: &Survey) -> Result<Catalog, Failure> {
    block_on(super::permit::revoke(driver, survey))
}
pub fn permit(
    driver: &catalog::Driver,
    survey: &Survey,
    name: &str,
    switches: &[(ProtocolKind, Trigger)],
) -> Result<(), Failure> {
    block_on(super::permit::permit(driver, survey, name, switches))
}
