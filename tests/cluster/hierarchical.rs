//! Tests hierarchical consensus on real processes. Each region runs Raft, and its leader *represents* it as
//! one member of a global PBFT group. That group replicates the keys `global:*`, while keys such as `r2:*`
//! belong to one region.
//!
//! The tests kill regional leaders, a whole region and all nodes, and cut a region off (`network.part`,
//! undone by `network.mend`). `Load` runs clients whose history `load.finish` checks for linearizability.

use super::groups_admin::{ctl_json, refused};
use super::harness::{Cluster, Reply, Run, quorate};
use super::load::Load;
use super::root::Network;

/// Writes after a fault that show that the cluster has recovered.
const ENOUGH: usize = 30;

/// Writes a global key through each of these nodes, and reads it through the next.
fn all_serve(cluster: &Cluster, nodes: &[usize]) {
    for (writer, reader) in nodes.iter().zip(nodes.iter().cycle().skip(1)) {
        // A write with an unknown outcome may take effect later, so each has a key of its own.
        let value = format!("{:?}", std::time::Instant::now()).replace(' ', "");
        assert_eq!(cluster.served(*writer, format!("SET global:{value} {value}")), Reply::ok());
        assert_eq!(cluster.served(*reader, format!("GET global:{value}")), Reply::bulk(&value));
    }
}

#[test]
fn global_keys_lose_nothing_when_leaders_a_region_and_all_nodes_are_killed() {
    let mut cluster = Cluster::init_flags("hierarchical", 12, &["--regions", "4"]).serving();
    let list = ctl_json(&cluster, "groups list");
    let prefixes: Vec<_> = list["groups"].as_array().unwrap().iter().map(|it| it["prefix"].clone()).collect();
    assert_eq!(prefixes, ["", "r1:", "r2:", "r3:", "r4:", "global:"]);
    all_serve(&cluster, &cluster.running());

    let load = Load::with_prefixes(&cluster, &["global:"]);
    load.await_more(ENOUGH);
    // These nodes form the region of the first primary.
    let region = [4, 5, 6];
    for node in region {
        let fault = load.fault(&format!("kill -9 of node {node}, which may represent its region"));
        cluster.kill(node);
        all_serve(&cluster, &region.into_iter().filter(|other| *other != node).collect::<Vec<_>>());
        fault.recovered(ENOUGH);
        cluster.start_node(node);
    }
    let fault = load.fault("kill -9 of a whole region");
    region.into_iter().for_each(|node| cluster.kill(node));
    all_serve(&cluster, &[1, 7, 10]);
    fault.recovered(ENOUGH);
    let mut client = cluster.client(1);
    assert_eq!(client.served("SET global:copies v"), Reply::ok());
    assert_eq!(client.call("WAIT 8 0"), Reply::Integer(5), "two nodes in each of three regions are a quorum");

    let mut fault = load.fault("kill -9 of all nodes of all regions");
    cluster.kill_all();
    (1..=12).for_each(|node| cluster.start_node(node));
    fault.majority_is_back();
    fault.recovered(ENOUGH);
    all_serve(&cluster, &cluster.running());
    load.finish(&cluster);
}

#[test]
fn a_region_that_is_cut_off_serves_its_own_keys_and_catches_up_on_the_global_ones() {
    let Some(network) = Network::make(8) else { return };
    let cluster = Cluster::start_apart("hierarchical-parted", 8, &network, &["--regions", "4"]);
    all_serve(&cluster, &cluster.running());
    assert_eq!(cluster.ask(3, "SET global:k before"), Reply::ok());

    network.part(&[3, 4], &[1, 2, 5, 6, 7, 8]);
    assert_eq!(cluster.ask(1, "SET global:k during"), Reply::ok());
    assert_eq!(cluster.ask(7, "GET global:k"), Reply::bulk("during"));
    let mut isolated = cluster.client(4);
    isolated.send(&["GET", "global:k"]).expect("it reads");
    assert_eq!(cluster.ask(3, "SET r2:k alone"), Reply::ok());
    assert_eq!(cluster.ask(4, "GET r2:k"), Reply::bulk("alone"));
    let reply = isolated.reply().expect("it answers");
    assert!(reply.is_temporary_error(), "a region alone cannot know the value, but replies {reply:?}");

    network.mend();
    assert_eq!(cluster.ask(4, "GET global:k"), Reply::bulk("during"));
    assert_eq!(cluster.ask(1, "GET r2:k"), Reply::bulk("alone"));
    all_serve(&cluster, &cluster.running());
}

/// A hierarchical class needs at least four evenly filled regions, and a member can be replaced only within
/// its region.
#[test]
fn a_class_created_later_serves_non_members_and_takes_only_fit_members() {
    let mut cluster = Cluster::init_flags("hierarchical-create", 8, &["--regions", "4"]).serving();
    let create = "groups create --name facts --protocol hierarchical --prefix facts:";
    refused(&cluster, &format!("{create} --regions r1,r2,r3"), "at least 4 regions");
    refused(&cluster, &format!("{create} --nodes 1,2,3,5,7"), "more evenly");
    ctl_json(&cluster, &format!("{create} --nodes 1,3,5,7"));
    assert_eq!(cluster.ask(2, "SET facts:k 1"), Reply::ok());
    assert_eq!(cluster.ask(5, "GET facts:k"), Reply::bulk("1"));
    assert_eq!(cluster.ask(8, "GET facts:k"), Reply::bulk("1"));
    refused(&cluster, "members remove --group facts --id 1", "3 members, but needs 4");
    refused(&cluster, "members replace --group facts --id 3 --with 2", "only in r2");
    ctl_json(&cluster, "members replace --group facts --id 3 --with 4");
    cluster.kill(7);
    ctl_json(&cluster, "members replace --group facts --id 7 --with 8");
    // Every quorum now has both new members.
    cluster.kill(5);
    assert_eq!(cluster.served(8, "GET facts:k"), Reply::bulk("1"));
    assert_eq!(cluster.served(3, "SET facts:k 2"), Reply::ok());

    let init = ["init", "--protocol", "hierarchical", "--regions", "4", "--dir"];
    let (code, _, said) = quorate().args(init).arg(cluster.dir.join("other")).run();
    assert!(code != Some(0) && said.contains("default class"), "{said}");
}
