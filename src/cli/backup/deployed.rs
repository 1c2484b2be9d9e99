//! `quorate restore --as-deployed`: gives the new cluster the addresses, settings, CA and password of the old one.

use super::protections::{Protections, read_config, write_config};
use crate::exit::Failure;
use crate::init::topology::Topology;
use crate::init::{InitArgs, Layout};
use clap::Args;
use quorate_control::backup::deployment::Deployment;
use quorate_control::backup::{Locations, Manifest};
use quorate_runtime::config::is_local;
use quorate_runtime::fs as durable;
use std::path::{Path, PathBuf};

const PASSWORD: &str = "client.password";

#[derive(Args, Debug, Default)]
pub(super) struct DeployedArgs {
    /// Give the nodes the hosts, ports and settings that they had
    #[arg(long, conflicts_with_all = ["nodes", "hosts", "base_port", "same_ports", "segment_bytes"])]
    pub as_deployed: bool,
    /// Issue the certificates with this CA, so that clients keep trusting it; ca.crt and ca.crl are read from beside it
    #[arg(long, value_name = "FILE", requires = "as_deployed", conflicts_with = "plaintext")]
    ca_key: Option<PathBuf>,
    /// Keep the client password that is in this file
    #[arg(long, value_name = "FILE", requires = "as_deployed")]
    password_file: Option<PathBuf>,
}

/// The old cluster's deployment, and what the operator has kept of it.
pub(super) struct Deployed<'a> {
    args: &'a DeployedArgs,
    old: &'a Deployment,
    /// The positions of the old nodes, in the order of the new ones.
    positions: &'a [u8],
    password: Option<Vec<u8>>,
    has_password: bool,
}

impl<'a> Deployed<'a> {
    /// `None` without `--as-deployed`.
    pub fn new(
        args: &'a DeployedArgs,
        manifest: &'a Manifest,
        locations: &'a Locations,
    ) -> Result<Option<Deployed<'a>>, Failure> {
        if !args.as_deployed {
            return Ok(None);
        }
        let (old, positions) = (locations.deployment(), manifest.nodes());
        if !positions.iter().all(|position| old.addresses.contains_key(position)) {
            let cure = "leave out --as-deployed, and pass --hosts and --base-port";
            return Err(Failure::usage(format!(
                "this backup does not record how its cluster was deployed; {cure}"
            )));
        }
        let read = |file: &PathBuf| durable::read(file).map_err(|error| Failure::io(file, "read it", &error));
        let password = args.password_file.as_ref().map(read).transpose()?;
        Ok(Some(Deployed { args, old, positions, password, has_password: false }))
    }

    /// Sets the hosts and TLS in the arguments for `init` to match the old cluster.
    pub fn shape(&mut self, init: &mut InitArgs, protections: &Protections) {
        self.has_password = self.old.has_password || protections.needs_password || self.password.is_some();
        let host = |position| {
            let [_, peer, _] = &self.old.addresses[position];
            peer.rsplit_once(':').map_or("", |(host, _)| host).to_owned()
        };
        init.hosts = self.positions.iter().map(host).collect();
        if !self.has_password && init.hosts.iter().all(|host| host == "127.0.0.1") {
            init.hosts.clear();
        }
        let mut settings = self.positions.iter().flat_map(|position| self.old.settings_of(*position));
        let is_exposed = settings.any(|(key, value)| key.ends_with(".listen") && !is_local(value));
        init.security.tls |= self.args.ca_key.is_some() || is_exposed && !init.plaintext;
    }

    /// Gives the new nodes the addresses of the old ones.
    pub fn place(&self, topology: &mut Topology) {
        topology.addresses =
            self.positions.iter().map(|position| self.old.addresses[position].clone()).collect();
    }

    /// Returns warnings about what applications must change for the new cluster.
    pub fn warnings(&self, has_tls: bool) -> impl Iterator<Item = String> {
        let all = [
            (
                has_tls && !self.old.tls,
                "the new nodes use TLS and the old ones did not, so clients need ca.crt; --plaintext leaves it off",
            ),
            (
                has_tls && self.old.tls && self.args.ca_key.is_none(),
                "the CA is new, so clients need the new ca.crt; --ca-key keeps the old one",
            ),
            (
                self.old.has_password && self.password.is_none(),
                "the client password is new; --password-file keeps the old one",
            ),
        ];
        all.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.into())
    }

    /// Edits the files that `init` has written.
    pub fn apply(&self, layout: &Layout) -> Result<(), Failure> {
        if let Some(key) = &self.args.ca_key {
            crate::tls::replace_authority(&layout.dir, &layout.nodes, key)?;
        }
        let file = layout.dir.join(PASSWORD);
        let written = match &self.password {
            Some(password) => durable::replace(&file, password, 0o600),
            None if !self.has_password && file.exists() => durable::remove(&file),
            None => Ok(()),
        };
        written.map_err(|error| Failure::io(&file, "write it", &error))?;
        layout.nodes.iter().zip(self.positions).try_for_each(|(node, old)| self.configure(&node.config, *old))
    }

    fn configure(&self, file: &Path, position: u8) -> Result<(), Failure> {
        let mut config = read_config(file)?;
        config.remove("placement");
        if !self.has_password {
            config.remove("client");
        }
        write_config(file, config, &self.old.settings_of(position))
    }
}
