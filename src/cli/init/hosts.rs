//! `quorate init --hosts`: assigns each node its host and ports, and warns about doubtful placements.

use super::topology::Topology;
use super::{InitArgs, Layout};
use crate::bundle;
use crate::exit::Failure;
use crate::files::NodeLayout;
use quorate_runtime::config::{address, default_cluster_port, is_local};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

/// One host name per node, for the nodes from `first_id` on. Empty without `--hosts`.
pub(crate) fn names(args: &InitArgs, first_id: u8) -> Result<Vec<String>, Failure> {
    let hosts = address::hosts("--hosts", &args.hosts).map_err(Failure::usage)?;
    let name = |(id, host): (usize, address::Host)| {
        let client = usize::from(args.base_port) + id;
        match host.port {
            Some(port) if usize::from(port) != client => Err(Failure::usage(format!(
                "--hosts gives {} the port {port}, but a node needs several ports, which follow from --base-port: node {id} \
                 gets {client} (clients), {} (peers) and {} (admin); leave out the port and use --base-port, or edit the \
                 addresses in the configuration files afterwards",
                host.name,
                client + 100,
                client + 200
            ))),
            _ => Ok(host.name),
        }
    };
    (usize::from(first_id)..).zip(hosts).map(name).collect()
}

/// Refuses a `--nodes` that was typed and differs from the number of hosts.
pub(crate) fn check_count(args: &InitArgs) -> Result<(), Failure> {
    let hosts = names(args, 1)?.len();
    if hosts == 0 || hosts == args.nodes {
        return Ok(());
    }
    let message = format!(
        "--nodes is {}, but --hosts names {hosts}; leave out --nodes, or name one host per node (repeat a host to run several \
         nodes on it)",
        args.nodes
    );
    Err(Failure::usage(message))
}

/// Returns warnings about placements that can work, but are usually a mistake.
pub(crate) fn warnings(names: &[String]) -> Vec<String> {
    let mut nodes_of: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (id, name) in (1..).zip(names) {
        nodes_of.entry(name.to_ascii_lowercase()).or_default().push(format!("{id}"));
    }
    let is_own = |name: &str| {
        let is_any = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified());
        is_any || is_local(&format!("{name}:0"))
    };
    if nodes_of.keys().all(|name| is_own(name)) {
        return Vec::new();
    }
    let warning = |(name, ids): (&String, &Vec<String>)| match ids.len() {
        _ if is_own(name) => Some(format!(
            "other machines cannot reach {name} (node {}); this cluster works only if all nodes run on one machine",
            ids.join(", ")
        )),
        1 => None,
        _ => Some(format!("nodes {} share the host {name}, so they fail together", ids.join(", "))),
    };
    nodes_of.iter().filter_map(warning).collect()
}

/// Returns each node's files and addresses. With `has_same_ports`, all nodes get the ports of node 1.
/// Non-empty `addresses` override the derived ones.
pub(super) fn layouts(
    dir: &Path,
    count: usize,
    args: &InitArgs,
    Topology { has_same_ports, addresses, .. }: &Topology,
) -> Result<Vec<NodeLayout>, Failure> {
    let mut nodes: Vec<NodeLayout> = Vec::new();
    for id in 1..=count as u8 {
        let mut node = NodeLayout::new(dir, id, args);
        if let Some(first) = nodes.first().filter(|_| *has_same_ports) {
            take_ports(&mut node, [&first.client, &first.peer, &first.admin]);
        }
        let given = addresses.get(nodes.len()).into_iter().flatten();
        for (own, given) in [&mut node.client, &mut node.peer, &mut node.admin].into_iter().zip(given) {
            if !given.is_empty() {
                own.clone_from(given);
            }
        }
        if *has_same_ports && nodes.iter().any(|other| other.client.eq_ignore_ascii_case(&node.client)) {
            return Err(Failure::usage(format!(
                "--same-ports would put two nodes on {}; name each host once, or leave the flag out",
                node.client
            )));
        }
        nodes.push(node);
    }
    Ok(nodes)
}

fn port(address: &str) -> &str {
    address.rsplit(':').next().unwrap_or_default()
}

impl NodeLayout {
    /// The line of the node's configuration that sets its cluster port. A node on a Unix socket has none.
    pub(crate) fn cluster_port_line(&self) -> String {
        let port = port(&self.client).parse().map(default_cluster_port);
        port.map_or_default(|port| format!("cluster_port = {port}\n"))
    }
}

fn take_ports(node: &mut NodeLayout, from: [&str; 3]) {
    for (own, other) in [&mut node.client, &mut node.peer, &mut node.admin].into_iter().zip(from) {
        own.replace_range(own.len() - port(own).len().., port(other));
    }
}

/// A node on a new host gets the ports that all members share, if they do.
pub(crate) fn inherit_ports(node: &mut NodeLayout, members: &[quorate_runtime::config::Member]) {
    let ([first, _, ..], mut alike) = (members, node.clone()) else { return };
    take_ports(&mut alike, [&first.client, &first.peer, first.admin.as_ref().unwrap_or(&node.admin)]);
    if members.iter().all(|it| port(&it.peer) == port(&first.peer) && it.peer != alike.peer) {
        *node = alike;
    }
}

/// Writes the bundles of the nodes and the operator. Returns their paths, and text with the commands to run
/// next.
pub(crate) fn write_bundles(layout: &Layout) -> Result<(Vec<PathBuf>, String), Failure> {
    let mut paths = layout.nodes.iter().map(bundle::of_node).collect::<Result<Vec<_>, _>>()?;
    let installs =
        String::from_iter(layout.nodes.iter().zip(&paths).map(|(node, path)| bundle::command(node, path)));
    let operator = bundle::of_operator(
        &layout.nodes[0],
        layout.clients.iter().map(|it| it.key_file.clone()).chain(layout.operator_file.clone()),
    )?;
    let text = format!(
        "\n\
         Next, install and start each node as a systemd service. Its bundle has only the secrets that it needs:\n{installs}\n\
         Then unpack the operator's bundle, and check the cluster:\n  quorate install {} --dir ops\n  quorate ctl status --config ops/{}\n",
        bundle::quoted(&operator),
        bundle::CLUSTER
    );
    paths.push(operator);
    Ok((paths, text))
}
