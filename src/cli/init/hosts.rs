//! `quorate init --hosts`: which host each node runs on, and what is doubtful about that.

use super::InitArgs;
use crate::exit::Failure;
use quorate_runtime::config::{address, is_local};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// One host name per node, for the nodes from `first_id` on. Empty without `--hosts`.
pub(crate) fn names(args: &InitArgs, first_id: u8) -> Result<Vec<String>, Failure> {
    let hosts = address::hosts("--hosts", &args.hosts).map_err(Failure::usage)?;
    let name = |(id, host): (usize, address::Host)| {
        let client = usize::from(args.base_port) + id;
        match host.port {
            Some(port) if usize::from(port) != client => Err(Failure::usage(format!(
                "--hosts gives {} the port {port}, but a node needs three ports, which follow from --base-port: node {id} \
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

/// Placements that can work, but are more often a mistake.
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
