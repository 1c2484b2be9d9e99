//! [`Target`]: the new cluster that `restore` and `force-new-cluster` make.
//!
//! It is built in a subdirectory and moved into place when it is complete, so that no node can start with a part of the data.

use super::deployed::Deployed;
use super::progress::Progress;
use super::protections::{ProtectionArgs, Protections};
use crate::bundle;
use crate::exit::Failure;
use crate::files::sync_dir;
use crate::init::regions::RegionNames;
use crate::init::topology::{self, Topology};
use crate::init::{self, InitArgs, Layout, hosts};
use crate::output::Output;
use crate::tls::{self, Security};
use clap::Args;
use quorate_control::backup::restore::{definitions, keep_regions};
use quorate_control::backup::{Locations, Manifest, Progress as _};
use quorate_control::offline::new_cluster::NewCluster;
use quorate_runtime::config::{Layers, Resolved};
use quorate_runtime::fs as durable;
use serde_json::{Value, json};
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

const PARTIAL: &str = "restore.partial";

/// Where the new cluster goes, and how it differs from the old one.
#[derive(Args, Debug)]
pub(super) struct TargetArgs {
    /// Directory of the new cluster; created if missing
    #[arg(long, value_name = "DIR")]
    pub dir: PathBuf,
    /// Number of nodes, 1 to 63 [default: as many as before; for force-new-cluster without regions, 1, or 4 with PBFT or HoneyBadger classes]
    #[arg(long, value_name = "N")]
    nodes: Option<usize>,
    /// Node K listens on P+K (clients), P+100+K (peers), P+200+K (admin endpoint) and a cluster port, as with init
    #[arg(long, value_name = "P", default_value_t = 7000)]
    base_port: u16,
    /// One host name or IP address per node, in id order, separated by commas or spaces [default: all on 127.0.0.1]
    #[arg(long, value_name = "HOST", num_args = 1..)]
    hosts: Vec<String>,
    /// Give every host the ports of node 1
    #[arg(long, requires = "hosts")]
    same_ports: bool,
    /// PBFT and HoneyBadger: number of Byzantine nodes to tolerate [default: as before with as many nodes, else (nodes - 1) / 3]
    #[arg(long = "f", value_name = "F")]
    faulty: Option<usize>,
    /// Shards per node, 1 to 64 [default: as before]
    #[arg(long, value_name = "S", value_parser = topology::shards)]
    shards: Option<u8>,
    /// Size of each log segment file
    #[arg(long, value_name = "SIZE", default_value = "64MiB")]
    segment_bytes: String,
    #[command(flatten)]
    protections: ProtectionArgs,
}

/// A new cluster that is checked, but not written yet.
pub(super) struct Target<'a> {
    manifest: &'a Manifest,
    init: InitArgs,
    topology: Topology,
    deployed: Option<Deployed<'a>>,
    protections: Protections,
    pub warnings: Vec<String>,
}

impl TargetArgs {
    /// Refuses a directory that holds any file of a cluster.
    pub fn check_unused(&self) -> Result<(), Failure> {
        let entries = match fs::read_dir(&self.dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            entries => entries.map_err(|error| Failure::io(&self.dir, "use it as a directory", &error))?,
        };
        let is_numbered = |name: &str, prefix| {
            let rest =
                name.strip_prefix(prefix).map(|rest| rest.trim_end_matches(".toml").trim_end_matches(".key"));
            rest.is_some_and(|number| number.parse::<u32>().is_ok())
        };
        let is_of_cluster = |name: &String| {
            [PARTIAL, "admin.token", "operator.key", "operator.token", "client.password", "superblock"]
                .contains(&name.as_str())
                || tls::is_file_of_tls(name)
                || is_numbered(name, "node-")
                || is_numbered(name, "client-")
        };
        let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        let Some(name) = names.filter(is_of_cluster).min() else { return Ok(()) };
        let cure = match name.as_str() {
            PARTIAL => "another command is writing it or was interrupted; remove it if none is running",
            _ => "keys and data are never overwritten; choose another --dir",
        };
        Err(Failure::usage(format!("{} is in use: it holds {name}, and {cure}", self.dir.display())))
    }
}

impl<'a> Target<'a> {
    pub fn new(
        (args, mut deployed): (&TargetArgs, Option<Deployed<'a>>),
        manifest: &'a Manifest,
        locations: &Locations,
        default_nodes: usize,
        lacks_users: bool,
    ) -> Result<Target<'a>, Failure> {
        let protections = Protections::new(&args.protections, locations, lacks_users);
        let default_nodes = if protections.has_regions { manifest.nodes().len() } else { default_nodes };
        let default_class = &manifest.classes[0];
        let mut init = InitArgs {
            base_port: args.base_port,
            hosts: args.hosts.clone(),
            protocol: default_class.protocol.clone(),
            faulty: args.faulty,
            clients: manifest.clients,
            security: protections.security,
            plaintext: args.protections.plaintext,
            segment_bytes: args.segment_bytes.clone(),
            ..InitArgs::of(&args.dir, args.nodes.unwrap_or(default_nodes))
        };
        deployed.iter_mut().for_each(|deployed| deployed.shape(&mut init, &protections));
        if args.nodes.is_some() {
            hosts::check_count(&init)?;
        }
        let names = hosts::names(&init, 1)?;
        init.nodes = if names.is_empty() { init.nodes } else { names.len() };
        if default_class.is_byzantine() && init.nodes == manifest.nodes().len() {
            init.faulty = init.faulty.or(Some(default_class.faulty.into()));
        }
        let mut groups = definitions(manifest, init.nodes)?;
        let usual = locations.maxmemory().map_or_else(|| init::maxmemory_for_disk(&init), Ok)?;
        if default_class.maxmemory.is_some() {
            // The default class's quota becomes `store.maxmemory`, which the other classes must not inherit.
            groups.iter_mut().for_each(|class| class.memory_max = class.memory_max.or(Some(usual)));
        }
        let keeps_regions =
            protections.needs_regions || protections.has_regions && init.nodes == manifest.nodes().len();
        let regions = keeps_regions.then(|| keep_regions(manifest, locations, init.nodes, &mut groups));
        let mut topology = Topology {
            has_same_ports: args.same_ports,
            needs_password: protections.needs_password,
            addresses: Vec::new(),
            policies: locations.new_policies(manifest, usual),
            // One name for each node, because regions may have come to differ in size.
            regions: regions.transpose()?.map(RegionNames),
            groups,
            partitions: Some(default_class.partitions),
            replicas: None,
            maxmemory: default_class.maxmemory.or(Some(usual)),
            token_key: None,
            shards: Some(args.shards.unwrap_or(manifest.shards)),
        };
        deployed.iter().for_each(|deployed| deployed.place(&mut topology));
        let (init, topology) = init::with_trust(&init, &topology, locations.has_trust_rules());
        init::check(&init, &topology)?;
        let mut warnings = hosts::warnings(&names);
        warnings.extend(losses(protections.has_regions && !keeps_regions, locations));
        if locations.deployment().has_password && !protections.needs_password && names.is_empty() {
            warnings.push("the old cluster had a client password and the new one, on loopback, has none; --as-deployed keeps it".into());
        }
        if lacks_users {
            warnings.push(
                "the users are lost, so clients need the password in client.password; create the users again"
                    .into(),
            );
        }
        Ok(Target { manifest, init, topology, deployed, protections, warnings })
    }

    pub fn nodes(&self) -> usize {
        self.init.nodes
    }

    /// Writes the cluster. `fill` installs the state of its groups. After a failure, nothing is left.
    pub fn write(
        &self,
        output: Output,
        fill: impl FnOnce(&mut NewCluster) -> Result<(), Failure>,
    ) -> Result<Layout, Failure> {
        self.write_with(|nodes| {
            let mut cluster = NewCluster::open(nodes)?.with_cache(crate::settings::cache_bytes()?);
            fill(&mut cluster)?;
            let mut progress = Progress::new("writing the logs of nodes", self.nodes(), output);
            Ok(cluster.finish(|| progress.step())?)
        })
    }

    pub fn write_without_data(&self, pending: &super::node::Pending) -> Result<Layout, Failure> {
        self.write_with(|nodes| nodes.iter().try_for_each(|node| pending.write(node)))
    }

    fn write_with(&self, fill: impl FnOnce(Vec<Resolved>) -> Result<(), Failure>) -> Result<Layout, Failure> {
        let (dir, partial, is_new) = (&self.init.dir, self.init.dir.join(PARTIAL), !self.init.dir.exists());
        crate::files::make_dir(dir)?;
        fs::create_dir(&partial).map_err(|error| Failure::io(&partial, "create it", &error))?;
        if let Err(failure) = self.build(&partial, fill) {
            let _ = fs::remove_dir_all(&partial);
            let _ = is_new && fs::remove_dir(dir).is_ok();
            return Err(failure);
        }
        move_entries(&partial, dir).map_err(|error| Failure::io(&partial, "move its files", &error))?;
        sync_dir(dir)?;
        init::open(dir)
    }

    fn build(
        &self,
        partial: &Path,
        fill: impl FnOnce(Vec<Resolved>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let layout =
            init::create_exactly(&InitArgs { dir: partial.to_owned(), ..self.init.clone() }, &self.topology)?;
        match &self.deployed {
            Some(deployed) => deployed.apply(&layout)?,
            None => self.protections.apply(&layout)?,
        }
        let config = |node: &crate::files::NodeLayout| Layers::from_file(&node.config)?.resolve();
        fill(layout.nodes.iter().map(config).collect::<Result<_, _>>()?)
    }

    fn write_bundles(&self, layout: &Layout) -> Result<(Vec<PathBuf>, String), Failure> {
        let directory = layout.dir.join(bundle::DIRECTORY);
        if self.init.hosts.is_empty() {
            return Ok(Default::default());
        } else if directory.exists() {
            return Err(Failure::usage(format!("{} exists", directory.display())));
        }
        hosts::write_bundles(layout).inspect_err(|_| drop(fs::remove_dir_all(&directory)))
    }

    /// Prints the cluster as `init` does, after the line `done`. `fields` are added to the JSON object.
    pub fn print(&self, layout: &Layout, done: &str, fields: Value, output: Output) -> Result<(), Failure> {
        let first = layout.first_config()?;
        let (catalog, shards) = (first.catalog(), first.cluster.shards);
        let (security, mut warnings) = (Security::of(&first), self.warnings.clone());
        warnings.extend(security.warning());
        warnings.extend(self.deployed.iter().flat_map(|deployed| deployed.warnings(security.tls)));
        // The cluster is complete without its bundles, which take as much space again.
        let (bundles, deployment) = self.write_bundles(layout).unwrap_or_else(|why| {
            warnings.push(format!("there are no bundles, so copy each node's files to its host: {why}"));
            Default::default()
        });
        output.print(
            || {
                format!(
                    "{done}\n{}\nThe id, the keys and the admin token are new{}.{}{}",
                    layout.to_text(&topology::to_text(&catalog, shards)) + &init::advice(&first, &layout.dir),
                    if self.deployed.is_some() {
                        ""
                    } else {
                        ", and only the settings that protect the cluster are kept"
                    },
                    if deployment.is_empty() {
                        String::new()
                    } else {
                        format!("\n{}", deployment.trim_end())
                    },
                    super::warning_lines(&warnings)
                )
            },
            || {
                let mut json = layout.to_json();
                topology::add_to_json(&mut json, &catalog, shards);
                json["ca_file"] = json!(first.tls.as_ref().map(|tls| &tls.ca_file));
                json["read_token_file"] = json!(first.admin.read_token_file);
                (json["old_cluster"], json["warnings"]) = (json!(self.manifest.cluster), json!(warnings));
                json["bundles"] = json!(bundles);
                fields.as_object().into_iter().flatten().for_each(|(name, value)| json[name] = value.clone());
                json
            },
        );
        Ok(())
    }
}

/// What the old cluster had and the new one lacks.
fn losses(loses_regions: bool, locations: &Locations) -> impl Iterator<Item = String> {
    let regions = "the new cluster has no regions, because it has another number of nodes and no class was restricted to any";
    let trust = "the old cluster had zero trust, but its release did not record the rules; run `quorate ctl trust enable` \
                 and set them again before clients connect";
    let all = [(loses_regions, regions), (locations.has_zero_trust() && !locations.has_trust_rules(), trust)];
    all.into_iter().filter(|(is_lost, _)| *is_lost).map(|(_, text)| text.into())
}

/// Moves all entries of `from` into `to`. The configuration files go last, so that no node can start before
/// its data is there.
fn move_entries(from: &Path, to: &Path) -> std::io::Result<()> {
    let mut names =
        fs::read_dir(from)?.map(|entry| Ok(entry?.file_name())).collect::<std::io::Result<Vec<_>>>()?;
    names.sort_by_key(|name| name.as_encoded_bytes().ends_with(b".toml"));
    names.iter().try_for_each(|name| durable::rename(&from.join(name), &to.join(name)))?;
    fs::remove_dir(from)
}
