//! Tests that a restore under zero trust checks the signatures of a continuous backup. The simulator has a node that lies,
//! and `control::backup::continuous::certificates` forges objects.

use super::super::harness::{Cluster, Reply};
use super::{await_shipped, json, moment, refused};
use quorate_control::backup::show_time;
use quorate_runtime::io::scratch::Scratch;

#[test]
fn a_backup_is_signed_with_a_node_down_and_until_all_nodes_stop() {
    let scratch = Scratch::new("continuous-signed");
    let flags = ["--group", "rules:pbft:rules:", "--zero-trust", "--post-quantum", "--clients", "1"];
    let (here, mut cluster) = (scratch.path(), Cluster::init_flags("continuous-signed", 4, &flags).serving());
    let (client, config) = (cluster.start_client(64), cluster.config_path(1).display().to_string());
    let write = |key: usize| assert_eq!(client.client().served(format!("SET rules:{key} 1")), Reply::ok());
    write(0);
    let key = json(here, "keygen --backup backup.key")["public_key"].as_str().unwrap().to_owned();
    cluster.ctl_ok(format!("backup start --to {} --encrypt-to {key}", here.join("b").display()));
    await_shipped(&cluster);
    (1..5).for_each(write);
    cluster.ctl_ok("groups resize --name rules --partitions 2");
    (5..10).for_each(write);
    let until = show_time(moment());
    write(10);
    await_shipped(&cluster);
    let replace = format!(
        "restore-class --from b --identity backup.key --class rules --replace --yes --config {config}"
    );
    assert_eq!(json(here, &format!("{replace} --until {until}"))["keys"], 10);

    cluster.kill(4);
    (10..20).for_each(write);
    cluster.ctl("backup checkpoint");
    assert_eq!(await_shipped(&cluster)["gaps"], serde_json::json!([]));
    (20..30).for_each(write);
    (1..=3).for_each(|node| cluster.signal(node, libc::SIGTERM));
    (1..=3).for_each(|node| assert_eq!(cluster.await_exit(node), Some(0)));

    let source = "b --identity backup.key";
    let inspected = json(here, &format!("inspect backup {source} --old-config {config}"));
    assert!(
        inspected["is_verified"] == true && inspected["warnings"] == serde_json::json!([]),
        "{inspected}"
    );
    assert!(
        json(here, &format!("inspect backup {source}"))["warnings"].to_string().contains("no signatures")
    );
    refused(here, &format!("restore --from {source} --dir new"), 2, "--old-config FILE");
    let restored = json(here, &format!("restore --from {source} --dir new --old-config {config}"));
    assert_eq!(restored["keys"], 30 + super::PROBE, "{restored}");
    refused(
        here,
        &format!("restore --from {source} --dir other --old-config new/node-1.toml"),
        7,
        "too few nodes",
    );
    let unverified = json(here, &format!("restore --from {source} --dir other --unverified"));
    assert!(unverified["warnings"].to_string().contains("could have forged"), "{unverified}");
    json(here, &format!("restore --from {source} --dir later --old-config {config} --without-data"));
    json(here, &format!("restore-node --from {source} --config later/node-1.toml"));
}
