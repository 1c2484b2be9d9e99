//! `quorate org join`: writes the configuration, certificate and data directory of each node of one organisation.

use super::create::{key_name, public_file};
use super::{read_founding, read_profile};
use crate::bundle;
use crate::exit::{Exit, Failure};
use crate::files::{NodeLayout, make_dir, sync_dir, write_new};
use crate::init::config_file::{ConfigFile, Host};
use crate::init::topology::Topology;
use crate::output::Output;
use crate::tls::{self, Security};
use clap::Args;
use quorate_control::members::blocking::write_certificates;
use quorate_control::members::nodes::admins;
use quorate_control::members::signed;
use quorate_control::organisations::founding::Founding;
use quorate_control::organisations::pins;
use quorate_control::organisations::profile::{Node, Profile};
use quorate_core::wire::members::{Member, MemberId};
use quorate_replica::identity::members::{beginning_of, read_catalog};
use quorate_replica::sync::env::block_on;
use quorate_runtime::config::{self, Layers, Resolved, units};
use quorate_runtime::http::client::Access;
use quorate_runtime::http::token::{Token, key_in};
use quorate_runtime::io::wait;
use quorate_runtime::log::{Identity, superblock};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::Duration;

#[derive(Args, Debug)]
pub(crate) struct JoinArgs {
    /// The directory of `quorate org create`
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// The founding document
    #[arg(long, value_name = "FILE")]
    founding: PathBuf,
    /// Its hash, as the other organisations have told you
    #[arg(long, value_name = "HEX")]
    hash: String,
    /// A member's `quorate ctl members charter`; needed only if none of the founders' nodes runs
    #[arg(long, value_name = "FILE")]
    charter: Option<PathBuf>,
    /// How long to wait for the admission: seconds, or a duration like 1h
    #[arg(long, value_name = "TIME", default_value_t = 600, value_parser = units::seconds)]
    wait: u64,
    /// Size of each log segment file
    #[arg(long, value_name = "SIZE", default_value = "64MiB", value_parser = units::size)]
    segment_bytes: u64,
}

struct Joining<'a> {
    args: &'a JoinArgs,
    dir: PathBuf,
    founding: Founding,
    token: Token,
}

pub(super) fn run(args: &JoinArgs, output: Output) -> Result<(), Failure> {
    let founding = read_founding(&args.founding, Some(&args.hash))?;
    let dir =
        std::path::absolute(&args.dir).map_err(|error| Failure::io(&args.dir, "resolve the path", &error))?;
    let token =
        Token::read(&dir.join("admin.token")).map_err(|error| Failure::new(Exit::Io, error.to_string()))?;
    let joining = Joining { args, dir, founding, token };
    let (profile, founders) = (joining.own_profile()?, joining.founding.members());
    let mut nodes = Vec::new();
    for node in profile.nodes.iter().filter(|node| !joining.has_config(node)) {
        let founder = founders.members.iter().find(|member| member.admin == node.admin);
        nodes.push(match founder {
            Some(member) if *member == node.member(member.id) => {
                joining.write(founders.id_at(member.id), node, false)?
            }
            Some(_) => return Err(altered(&profile.name)),
            None => joining.write(joining.await_admission(node, output)?, node, true)?,
        });
    }
    sync_dir(&joining.dir)?;
    let bundles = nodes.iter().map(bundle::of_node).collect::<Result<Vec<_>, _>>()?;
    let steps = nodes.iter().zip(&bundles).map(|(node, bundle)| {
        format!(
            "Start the node here with `quorate start --config {}`, or install it on its host:\n{}",
            bundle::quoted(&node.config),
            bundle::command(node, bundle)
        )
    });
    let (cluster, configs) =
        (joining.founding.cluster().to_string(), Vec::from_iter(nodes.iter().map(|it| &it.config)));
    output.print(
        || {
            format!(
                "{} is in cluster {cluster}. Its new nodes: {}.\n{}",
                profile.name,
                nodes.len(),
                String::from_iter(steps)
            )
        },
        || json!({ "cluster": cluster, "configs": configs, "bundles": bundles }),
    );
    Ok(())
}

fn altered(name: &str) -> Failure {
    let why = format!(
        "the founding document lists {name} with other keys or addresses than its public file; have it assembled again"
    );
    Failure::new(Exit::CheckFailed, why)
}

fn configured(member: &Member) -> config::Member {
    let Member { id, key, signing_key, peer, client, admin } = member.clone();
    config::Member { id, peer, client, admin: Some(admin), key, signing_key: Some(signing_key) }
}

impl Joining<'_> {
    fn files(&self, extension: &'static str) -> impl Iterator<Item = PathBuf> {
        let all = quorate_runtime::fs::list(&self.dir).unwrap_or_default();
        all.into_iter().filter(move |file| file.extension().is_some_and(|it| it == extension))
    }

    /// The public file with this directory's delegate key. A founder must be listed just as it has written itself.
    fn own_profile(&self) -> Result<Profile, Failure> {
        let delegate = key_in(&self.token).map(|key| key.public());
        let is_own = |(file, it): &(PathBuf, Profile)| {
            Some(it.delegate) == delegate && *file == public_file(&self.dir, &it.name)
        };
        let own =
            self.files("org").filter_map(|file| Some((file.clone(), read_profile(&file).ok()?))).find(is_own);
        let (_, own) = own.ok_or_else(|| {
            Failure::usage(format!(
                "{} has no public file; run `quorate org create` first",
                self.dir.display()
            ))
        })?;
        let has_started = own.nodes.iter().any(|node| self.has_config(node));
        let is_meant = |it: &&Profile| it.delegate == own.delegate || it.key == own.key;
        match self.founding.organisations.iter().find(is_meant) {
            Some(listed) if !has_started && listed.fingerprint() != own.fingerprint() => {
                Err(altered(&own.name))
            }
            _ => Ok(own),
        }
    }

    fn has_config(&self, node: &Node) -> bool {
        let is_of_node = |config: Resolved| {
            config.cluster.id == self.founding.cluster() && config.own_member().peer == node.peer
        };
        self.files("toml")
            .any(|file| Layers::from_file(&file).and_then(|it| it.resolve()).is_ok_and(is_of_node))
    }

    fn layout(&self, id: MemberId, node: &Node) -> NodeLayout {
        let Node { peer, client, admin, .. } = node.clone();
        NodeLayout {
            id: id.position(),
            config: self.dir.join(format!("node-{id}.toml")),
            client,
            peer,
            admin,
        }
    }

    fn config_text(&self, id: MemberId, node: &Node, is_later: bool) -> String {
        let (first, policies) = (self.founding.members(), self.founding.policies());
        let topology = Topology {
            maxmemory: Some(self.founding.maxmemory),
            policies: policies.encode(),
            ..Topology::default()
        };
        let host = |peer: &str| peer.rsplit_once(':').map(|(host, _)| host.to_ascii_lowercase());
        let is_shared = first
            .members
            .iter()
            .any(|other| other.peer != node.peer && host(&other.peer) == host(&node.peer));
        let file = ConfigFile {
            command: "org join",
            cluster: self.founding.cluster(),
            level: self.founding.level,
            protocol: self.founding.protocol().expect("it was checked"),
            faulty: Some(first.faulty.into()),
            security: Security { tls: true, post_quantum: false },
            has_read_token: true,
            has_password: true,
            segment_bytes: self.args.segment_bytes,
            operator: first.operator,
            token_key: Some(first.operator),
            dealings: &[],
            topology: &topology,
            members: first.members.iter().map(configured).collect(),
            clients: first.clients.clone(),
        };
        let host = if config::is_local(&node.peer) {
            Host::Loopback
        } else if is_shared {
            Host::Shared
        } else {
            Host::Own
        };
        let joined = is_later.then(|| configured(&node.member(id.position())));
        file.text(id, &self.layout(id, node), &key_name(&node.peer), host, joined.as_ref())
    }

    /// Waits until the cluster lists the node, writes its charter file, and returns its id. All that it takes from other
    /// nodes is verified against the founding document.
    fn await_admission(&self, node: &Node, output: Output) -> Result<MemberId, Failure> {
        let first = MemberId::new(1).expect("it is positive");
        let text = self.config_text(first, &self.founding.organisations[0].nodes[0], false);
        let config = Layers::from_text(&text, &self.dir.join("founder.toml"))?.resolve()?;
        let unreadable = |why| Failure::usage(format!("--charter: {why}"));
        let (mut known, mut addresses) = (None, Vec::from_iter(admins(&self.founding.members())));
        if let Some(file) = &self.args.charter {
            known = read_catalog(file).map_err(unreadable)?;
            addresses = admins(beginning_of(&config, file).map_err(unreadable)?.latest()).collect();
        }
        output.progress()(&format!("waiting until the cluster admits the node at {}", node.peer));
        let look = || {
            let access = Access::new(None, Some(self.token.clone()));
            let (access, catalog) = block_on(pins::pinned(&config, &access, known.clone()));
            let addresses = [addresses.clone(), pins::addresses(&catalog)].concat();
            let chain = block_on(signed::chain(&config, &addresses, &access));
            let member = chain.latest().members.iter().find(|member| **member == node.member(member.id))?;
            Some((chain.latest().id_at(member.id), chain.charters().to_vec(), catalog))
        };
        let Some((id, certificates, catalog)) = wait::poll(
            Duration::from_secs(self.args.wait),
            Duration::from_millis(500),
            look,
            Option::is_some,
        ) else {
            let why = format!(
                "no node has shown that the cluster lists the node at {}; have the proposal that admits it submitted, and repeat this command",
                node.peer
            );
            return Err(Failure::new(Exit::Unhealthy, why));
        };
        write_certificates(
            &certificates,
            Some(&catalog),
            &self.layout(id, node).config.with_extension("charter"),
        )?;
        Ok(id)
    }

    /// The configuration comes last, so that the command can be repeated after a failure.
    fn write(&self, id: MemberId, node: &Node, is_later: bool) -> Result<NodeLayout, Failure> {
        let (layout, text) = (self.layout(id, node), self.config_text(id, node, is_later));
        let data: &Path = &layout.data_dir();
        if let Some(file) = [&layout.config, data].into_iter().find(|file| file.exists()) {
            return Err(Failure::usage(format!(
                "{} exists, and is never overwritten; remove it, or use another --dir",
                file.display()
            )));
        }
        Layers::from_text(&text, &layout.config)?.resolve()?;
        tls::issue_own(&self.dir, id.get(), &layout)?;
        make_dir(data)?;
        let identity = Identity { cluster: self.founding.cluster().0, node: layout.id };
        superblock::create(data, identity, 1).map_err(|error| Failure::new(Exit::Io, error.to_string()))?;
        write_new(&layout.config, &text, 0o644).map(|()| layout)
    }
}
