//! `quorate init --join`: creates the files of a node that joins a running cluster. Its configuration lists
//! the same initial members as the others', and the node itself separately (`[[cluster.joined]]`).
//!
//! The node's charter file holds the membership that it starts from, and `quorate ctl members add` writes it.
//! Under joint consensus this command writes a first version, so that the node can start before it is added.

mod inherit;

use super::exit::{Exit, Failure};
use super::init::{InitArgs, member_toml, member_toml_with_id};
use super::output::Output;
use crate::files::{NodeLayout, make_dir, write_new};
use crate::init::hosts;
use crate::init::topology::Topology;
use crate::tls::{self, Joining, Security};
use quorate_consensus::Capabilities;
use quorate_control::members::blocking::write_charter;
use quorate_control::members::nodes::Nodes;
use quorate_core::crypto::SecretKey;
use quorate_core::wire::members::MemberId;
use quorate_replica::groups::token_key;
use quorate_replica::identity::members::{has_learners, plan};
use quorate_runtime::config::{self, Layers, ProtocolKind, Resolved};
use quorate_runtime::http::client::Access;
use quorate_runtime::http::token::{Token, key_in};
use quorate_runtime::io::entropy::random_bytes;
use quorate_runtime::log::{Identity, superblock};
use serde_json::json;
use std::path::{Path, PathBuf};

/// The flags that count as explicitly given when a test calls `create`. A test must fill in all of
/// [`InitArgs`], so the fields do not show which ones it means.
#[cfg(test)]
const GIVEN_BY_PROGRAMS: &[&str] = &["base_port"];

/// Runs the command. `of` is the configuration file of an existing node, and `typed` names the arguments that
/// the user gave explicitly.
pub(super) fn run(
    region: Option<&str>,
    typed: &[&str],
    args: &InitArgs,
    of: &Path,
    output: Output,
) -> Result<(), Failure> {
    let node = create_in(region, typed, args, of)?;
    let (config, id) = (node.config.display(), args.id.unwrap_or(node.id.0.into()));
    let start = format!("quorate start --config {config}");
    let add = format!("quorate ctl members add --config {} --member {config}", of.display());
    let cluster = super::settings::read(of)?;
    let mut warnings = inherit::warnings(&super::settings::file_and_environment(of)?, &cluster, args, typed);
    warnings.extend((id != u32::from(node.id.0)).then(|| {
        format!("node {id} has position {}, which names it in ports, log lines, `ctl status`, `ctl leader transfer` and --nodes", node.id)
    }));
    warnings.extend(Joining { config: &cluster, node: &node, dir: &args.dir }.warning());
    let next = match has_learners(&cluster) {
        true if !args.hosts.is_empty() => format!(
            "Install it on its host, or run `{start}`. Then add it to the cluster (or use `members replace --id OLD`):\n{}  {add}",
            crate::bundle::command(&node, &crate::bundle::of_node(&node)?)
        ),
        true => format!(
            "Start it, then add it to the cluster (or use `members replace --id OLD`):\n  {start}\n  {add}"
        ),
        false => format!("Add it to the cluster, then start it:\n  {add}\n  {start}"),
    };
    let next = warnings.iter().fold(next, |text, warning| format!("{text}\n\nWarning: {warning}."));
    output.print(
        || format!("created node {id} with the configuration {config}\nIt listens on {} (clients), {} (peers) and {} (admin).\n\n{next}", node.client, node.peer, node.admin),
        || json!({"id": id, "position": node.id.0, "config": node.config, "client": node.client, "peer": node.peer, "admin": node.admin, "warnings": warnings}),
    );
    Ok(())
}

/// Like `run`, without printing anything.
#[cfg(test)]
pub fn create(args: &InitArgs, of: &Path) -> Result<NodeLayout, Failure> {
    create_in(None, GIVEN_BY_PROGRAMS, args, of)
}

fn create_in(
    region: Option<&str>,
    typed: &[&str],
    args: &InitArgs,
    of: &Path,
) -> Result<NodeLayout, Failure> {
    let group = super::settings::read(of)?;
    check_can_change(&group, of)?;
    if crate::files::delegate_token(&group).is_some() {
        return Err(Failure::usage(
            "organisations govern this cluster; list the node with `quorate org create`, and see `quorate ctl organisations change`",
        ));
    }
    args.security.check_joins(&group)?;
    let access = tls::access_for(&group)?;
    let region = check_region(&group, region).map_err(Failure::usage)?;
    let number = args.id.ok_or_else(|| Failure::usage("--join needs the id of the new node; pass --id N"))?;
    let is_initial = |id: &MemberId| id.generation() == 0 && group.cluster.nodes().contains(id.position());
    let member_id = MemberId::new(number).filter(|id| !is_initial(id) && *id != group.member_id()).ok_or_else(|| {
        Failure::usage(format!("--id is {number}, but it must be at least 1 and unused; `quorate ctl members` shows the next free id"))
    })?;
    let base_port =
        if typed.contains(&"base_port") { args.base_port } else { inherit::base_port(&group, args)? };
    let args = &InitArgs { base_port, ..args.clone() };
    // Ports follow from the position, which no other running node has.
    let id = member_id.position().0;
    if 65_535 < usize::from(args.base_port) + 200 + usize::from(id) {
        return Err(Failure::usage(format!(
            "--base-port is {}, but ports end at 65535; choose a lower one",
            args.base_port
        )));
    }
    let hosts = hosts::names(args, id)?;
    if 1 < hosts.len() {
        return Err(Failure::usage(format!(
            "--hosts names {} hosts, but --join adds one node; name its host only",
            hosts.len()
        )));
    }
    let far = group.cluster.members.iter().find(|member| !config::is_local(&member.peer));
    if let Some(member) = far.filter(|_| args.hosts.is_empty()) {
        return Err(Failure::usage(format!(
            "node {} is at {} and could not reach a new node on loopback; pass the new node's host with --hosts HOST",
            member.id, member.peer
        )));
    }
    let dir = std::path::absolute(&args.dir).map_err(|e| Failure::io(&args.dir, "resolve the path", &e))?;
    let host = hosts.first().map_or("127.0.0.1", String::as_str).to_owned();
    let mut node = NodeLayout::new(&dir, id, &InitArgs { hosts: vec![host; id.into()], ..args.clone() });
    if !typed.contains(&"base_port") {
        crate::init::hosts::inherit_ports(&mut node, &group.cluster.members);
    }
    let node = NodeLayout { config: dir.join(format!("node-{member_id}.toml")), ..node };
    Joining { config: &group, node: &node, dir: &dir }.check_plaintext(args.plaintext)?;
    let mut layers = super::settings::file_and_environment(of)?;
    if typed.contains(&"segment_bytes") {
        layers.add_flag("--segment-bytes", "log.segment_bytes", &args.segment_bytes)?;
    }
    let host_of = |address: &str| address.rsplit_once(':').map(|(host, _)| host.to_ascii_lowercase());
    let mut neighbours = group.cluster.members.iter().chain(&group.cluster.joined);
    if args.hosts.is_empty() || neighbours.any(|member| host_of(&member.peer) == host_of(&node.peer)) {
        layers.add_flag("--hosts", "placement.pin", "false")?;
    }
    if !args.hosts.is_empty() && !layers.settings.contains_key("placement.cores") {
        layers.add_flag("--hosts", "placement.cores", "auto")?;
    }
    Newcomer { id: member_id, region, group, layers, node, dir }.create(args.ca_key.as_deref(), &access)
}

fn check_region(config: &Resolved, region: Option<&str>) -> Result<Option<String>, String> {
    let known = config.cluster.regions.names().join(", ");
    match region {
        Some(name) if known.is_empty() => {
            Err(format!("--region is {name}, but the cluster has no regions; leave it out"))
        }
        None if !known.is_empty() => {
            Err(format!("the cluster has the regions {known}; pass the new node's with --region NAME"))
        }
        _ => Ok(region.map(String::from)),
    }
}

fn check_can_change(config: &Resolved, file: &Path) -> Result<(), Failure> {
    let (protocol, file) = (config.group.protocol, file.display());
    let message = match protocol.capabilities().is_reconfigurable() {
        false => format!(
            "the cluster of {file} has a fixed membership; nodes can join only a cluster that runs {}",
            ProtocolKind::titles_with(Capabilities::is_reconfigurable)
        ),
        true if has_learners(config) || config.cluster.operator.is_some() => return Ok(()),
        true => format!(
            "the cluster of {file} has a fixed membership; nodes can join a {} cluster only if it was created with an operator key (`cluster.operator`)",
            protocol.title()
        ),
    };
    Err(Failure::usage(message))
}

struct Newcomer {
    id: MemberId,
    region: Option<String>,
    /// The configuration of the existing node that `--join` names.
    group: Resolved,
    layers: Layers,
    node: NodeLayout,
    dir: PathBuf,
}

impl Newcomer {
    fn create(self, ca_key: Option<&Path>, access: &Access) -> Result<NodeLayout, Failure> {
        if !has_learners(&self.group) {
            return self.write(ca_key);
        }
        let nodes = Nodes::find(&self.group, &[], access);
        plan::check_free(self.id, &nodes.membership).map_err(Failure::usage)?;
        // An id above 63 shares its position with lower ids. Only the running cluster knows whether one of
        // those has held it.
        let reuses_position = 0 < self.id.generation();
        if reuses_position && !nodes.membership.retired.contains(self.id.position()) {
            nodes.check_answered()?;
        }
        let (catalog, charter) = (nodes.signed_catalog(&self.group, access), self.charter_file());
        let node = self.write(ca_key)?;
        write_charter(&nodes.membership, catalog.as_ref(), &charter)?;
        if reuses_position && !charter.exists() {
            // An empty file says that the members are still the initial ones.
            write_new(&charter, "", 0o644)?;
        }
        Ok(node)
    }

    fn write(self, ca_key: Option<&Path>) -> Result<NodeLayout, Failure> {
        let key = SecretKey::generate(random_bytes(), self.group.cluster.post_quantum);
        let text = self.toml(&key);
        let mut layers = config::Layers::from_text(&text, &self.node.config)?;
        layers.add_flag("(a password will be there)", "client.insecure", "true")?;
        layers.settings.remove("client.password_file");
        layers.resolve()?;
        let files =
            [self.node.config.clone(), self.node.key_file(), self.node.data_dir(), self.charter_file()];
        if let Some(file) = files.iter().find(|file| file.exists()) {
            let message = format!(
                "{} exists, and init never overwrites keys or data; choose another --dir or remove it",
                file.display()
            );
            return Err(Failure::usage(message));
        }
        make_dir(&self.dir)?;
        self.joining().write(self.id.get(), ca_key)?;
        self.share_secrets()?;
        write_new(&self.node.key_file(), &format!("{}\n", *key.to_hex()), 0o600)?;
        make_dir(&self.node.data_dir())?;
        let identity = Identity { cluster: self.group.cluster.id.0, node: self.node.id };
        superblock::create(&self.node.data_dir(), identity, self.group.cluster.shards.into())
            .map_err(|error| Failure::new(Exit::Io, error.to_string()))?;
        if let Some(key) =
            Token::read(&crate::files::operator_token_file(&self.group)).ok().as_ref().and_then(key_in)
        {
            let data = self.node.data_dir();
            token_key::write(&data, key.public())
                .map_err(|error| Failure::io(&data, "write to it", &error))?;
        }
        write_new(&self.node.config, &text, 0o644)?;
        Ok(self.node)
    }

    fn joining(&self) -> Joining<'_> {
        Joining { config: &self.group, node: &self.node, dir: &self.dir }
    }

    fn charter_file(&self) -> PathBuf {
        self.node.config.with_extension("charter")
    }

    /// Copies the admin token and the client password into the new node's directory, unless they are there.
    fn share_secrets(&self) -> Result<(), Failure> {
        let token = Token::read(&self.group.admin.token_file)
            .map_err(|error| Failure::new(Exit::Io, error.to_string()))?;
        let password = self.group.client.password.as_ref().map(|password| password.0.as_str());
        let secrets = [("admin.token", Some(token.reveal())), ("client.password", password)];
        for (name, secret) in secrets {
            let file = self.dir.join(name);
            if let Some(secret) = secret.filter(|_| !file.exists()) {
                write_new(&file, &format!("{secret}\n"), 0o600)?;
            }
        }
        Ok(())
    }

    fn toml(&self, key: &SecretKey) -> String {
        let (Resolved { cluster, client, .. }, node) = (&self.group, &self.node);
        let mut sections = inherit::sections(&self.layers);
        if client.cluster_port.is_some() {
            *sections.entry("client").or_default() += &node.cluster_port_line();
        }
        if client.password.is_some() {
            *sections.entry("client").or_default() += "password_file = \"client.password\"\n";
        }
        let mut text = format!(
            "# Written by `quorate init --join`. [[cluster.members]] lists the initial members, not the current ones.\n\n\
             [node]\nid = {id}\ndir = \"node-{id}\"\nkey_file = \"node-{id}.key\"\ncharter_file = \"node-{id}.charter\"\n{shards}\n\
             [admin]\ntoken_file = \"admin.token\"\n{admin}{tls}\n",
            id = self.id,
            shards = if cluster.initial_shards < cluster.shards {
                format!("shards = {}\n", cluster.shards)
            } else {
                String::new()
            },
            admin = sections.remove("admin").unwrap_or_default(),
            tls = self.joining().to_toml(),
        );
        text.extend(sections.iter().map(|(name, lines)| format!("[{name}]\n{lines}\n")));
        text += &format!("[cluster]\nid = \"{}\"\ninitial_level = {}\n", cluster.id, cluster.initial_level);
        text += Security::of(&self.group).cluster_toml();
        if let Some(operator) = &cluster.operator {
            text += &format!("operator = \"{operator}\"\n");
        }
        text.extend(cluster.token_key.map(|key| format!("zero_trust = \"{key}\"\n")));
        text += &config::dealings::to_toml(&cluster.dealings);
        text += &Topology::of(cluster).to_toml();
        for member in &cluster.members {
            text += &member_toml("members", member);
            text += &config::regions::line("region", cluster.regions.of(member.id));
        }
        text.extend(cluster.clients.iter().map(crate::init::config_file::client_toml));
        let (id, peer, client) = (node.id, node.peer.clone(), node.client.clone());
        let (public, signing) = (key.public(), Some(key.signing().public()));
        let admin = Some(node.admin.clone());
        text + &member_toml_with_id(
            "joined",
            self.id.get(),
            &config::Member { id, peer, client, admin, key: public, signing_key: signing },
        ) + &config::regions::line("region", self.region.as_deref())
    }
}

#[cfg(test)]
mod tests {
    use super::super::init;
    use super::*;
    use crate::init::topology;
    use quorate_core::base::NodeId;
    use quorate_replica::identity::members::{certificates, joining};
    use quorate_runtime::io::scratch::Scratch;

    fn args(dir: &Path, protocol: &str, id: Option<u32>) -> InitArgs {
        InitArgs { protocol: protocol.into(), clients: 1, id, ..InitArgs::of(dir, 4) }
    }

    #[test]
    fn a_newcomer_agrees_with_the_first_members_and_names_itself_apart() {
        let scratch = Scratch::new("join");
        let groups = vec![topology::definition("chat:raft:chat:").unwrap()];
        let topology = Topology { groups, shards: Some(2), ..Topology::default() };
        let first = init::create_with(&args(scratch.path(), "pbft", None), &topology).unwrap();
        let text = std::fs::read_to_string(&first.nodes[0].config).unwrap();
        let tuned =
            text.replace("[group]\n", "[group]\nverify = \"yes\"\ncollect_from = 4\nclient_auth = \"mac\"\n");
        std::fs::write(&first.nodes[0].config, tuned).unwrap();
        let read = |path: &Path| config::Layers::from_file(path).unwrap().resolve().unwrap();
        let group = read(&first.nodes[0].config);
        for dir in [scratch.path().to_owned(), scratch.path().join("elsewhere")] {
            let node = create(&args(&dir, "raft", Some(5)), &first.nodes[0].config).unwrap();
            let config = read(&node.config);
            assert_eq!(
                (config.fingerprint(), config.membership()),
                (group.fingerprint(), group.membership())
            );
            assert_eq!((config.node.id, config.client.listen.as_str()), (NodeId(5), "127.0.0.1:7005"));
            assert_eq!(config.group, group.group);
            assert!(quorate_runtime::log::directory(&config.node.dir, 1).is_dir());
            let joining = joining(&config).expect("it came later");
            let secret = std::fs::read_to_string(&config.node.key_file).unwrap();
            let secret = SecretKey::parse(secret.trim()).unwrap();
            assert_eq!((joining.key, joining.signing_key), (secret.public(), secret.signing().public()));
            assert_eq!(
                Token::read(&config.admin.token_file).unwrap().reveal(),
                Token::read(&first.token_file).unwrap().reveal()
            );
            let why = certificates(&config).unwrap_err().to_string();
            assert!(why.contains("`quorate ctl members add` writes"), "{why}");
            let again = create(&args(&dir, "raft", Some(5)), &first.nodes[0].config).unwrap_err();
            assert!(again.message.contains("never overwrites"), "{again}");
        }
    }

    #[test]
    fn a_newcomer_inherits_ports_and_settings_and_the_rest_is_named() {
        let scratch = Scratch::new("join-inherits");
        let first =
            init::create(&InitArgs { base_port: 9300, ..args(scratch.path(), "pbft", None) }).unwrap();
        let of = &first.nodes[1].config;
        let more = "[raft]\nheartbeat = '7ms'\n[peer]\nencrypt = false\n[admin]\nopen_reads = false\n";
        let client =
            "[client]\nnotify_keyspace_events = 'Ex'\npassword = 'hunter2'\nlisten = '127.0.0.1:9399'\n";
        let text = std::fs::read_to_string(of).unwrap();
        std::fs::write(of, text.replace("[admin]\n", more).replace("[client]\n", client)).unwrap();
        let args = InitArgs { segment_bytes: "8MiB".into(), ..args(scratch.path(), "raft", Some(101)) };
        let typed = ["segment_bytes", "protocol"];
        let node = create_in(None, &typed, &args, of).unwrap();
        let layers = Layers::from_file(of).unwrap();
        let (old, new) =
            (layers.resolve().unwrap(), Layers::from_file(&node.config).unwrap().resolve().unwrap());
        assert_eq!(
            new.client,
            config::Client {
                listen: "127.0.0.1:9338".into(),
                cluster_port: Some(19338),
                ..old.client.clone()
            }
        );
        assert!(new.raft == old.raft && !new.peer.encrypt && !new.admin.open_reads);
        assert_eq!(new.log.segment_bytes, 8 << 20);
        assert!(!std::fs::read_to_string(&node.config).unwrap().contains("hunter2"));
        let warnings = inherit::warnings(&layers, &old, &args, &typed);
        let named: Vec<_> = warnings.iter().filter_map(|text| text.split(' ').next()).collect();
        assert_eq!(named, ["client.listen", "--protocol"]);
    }

    #[test]
    fn a_newcomer_on_a_host_chooses_its_threads_unless_it_inherits_a_number() {
        let scratch = Scratch::new("join-threads");
        let of = &init::create(&args(scratch.path(), "pbft", None)).unwrap().nodes[0].config;
        let cores = |id, hosts: &[&str]| {
            let hosts = hosts.iter().map(|host| host.to_string()).collect();
            let node = create(&InitArgs { hosts, ..args(scratch.path(), "pbft", Some(id)) }, of).unwrap();
            Layers::from_file(&node.config).unwrap().settings.remove("placement.cores").map(|it| it.text)
        };
        assert_eq!((cores(5, &[]), cores(6, &["127.0.0.2"])), (None, Some("auto".into())));
        let text = std::fs::read_to_string(of).unwrap();
        std::fs::write(of, text.replace("[placement]\n", "[placement]\ncores = 3\n")).unwrap();
        assert_eq!(cores(7, &["127.0.0.3"]), Some("3".into()));
    }

    #[test]
    fn a_cluster_without_tls_grows_beyond_loopback_only_with_plaintext() {
        let scratch = Scratch::new("join-plaintext");
        let of = &init::create(&args(scratch.path(), "pbft", None)).unwrap().nodes[0].config;
        let far = InitArgs { hosts: vec!["e.invalid".into()], ..args(scratch.path(), "pbft", Some(5)) };
        let error = create(&far, of).unwrap_err();
        assert!(error.message.contains("pass --plaintext"), "{error}");
        assert!(create(&InitArgs { plaintext: true, ..far }, of).unwrap().config.exists());
    }

    #[test]
    fn an_invalid_join_is_refused_before_anything_is_written() {
        let scratch = Scratch::new("join-refused");
        let pbft = init::create(&args(&scratch.path().join("pbft"), "pbft", None)).unwrap();
        let hosts = ["127.0.0.1", "127.0.0.1", "127.0.0.1", "10.0.0.4"].map(String::from).to_vec();
        let spread =
            InitArgs { hosts, plaintext: true, ..args(&scratch.path().join("spread"), "pbft", None) };
        let spread = init::create(&spread).unwrap();
        let dir = scratch.path().join("new");
        for (of, id, part) in [
            (&spread, Some(5), "node 4 is at 10.0.0.4:7104"),
            (&pbft, None, "--id N"),
            (&pbft, Some(4), "unused"),
            (&pbft, Some(0), "at least 1"),
        ] {
            let error = create(&args(&dir, "raft", id), &of.nodes[0].config).unwrap_err();
            assert!(error.message.contains(part), "{error}");
            assert!(!dir.exists());
        }
    }
}
