//! Tests `bench --config`, which puts load on a cluster that is already running.

use super::bench;
use crate::cluster::harness::{Cluster, Reply, Run, quorate_in};
use quorate_bench::launch::Process;
use quorate_bench::proxy::{Shape, control};
use serde_json::json;
use std::time::Duration;

#[test]
fn the_report_names_a_slow_disk_and_a_slow_link() {
    let cluster = Cluster::init("tail", 3);
    let proxy = cluster.proxy(&Shape::default());
    let cluster = cluster.serving();
    let leader = cluster.await_leader();
    let [disk, far] = cluster.others(leader)[..] else { panic!("two followers") };
    cluster.operator(disk, Duration::from_secs(30)).post("/flush-delay?to=200ms").unwrap();
    control::ask(proxy.control(), &format!("set {leader}>{far} latency=150ms")).unwrap();
    let report = bench(&cluster, "bench --config node-1.toml --rate 200 -c 6 --warm-up 1s -t 2s -o json");
    let named = Vec::from_iter(
        report["tail"].as_array().unwrap().iter().take(2).map(|it| json!([it["node"], it["stage"]])),
    );
    assert!(
        named.contains(&json!([disk, "sync"])) && named.contains(&json!([far, "replicate"])),
        "{}",
        report["tail"]
    );
    let read = |name: &str| std::fs::read_to_string(cluster.dir.join("bench-results").join(name)).unwrap();
    assert!(
        read("stages.hlog").contains(&format!("Tag=node-{disk}/sync,"))
            && read("report.html").contains("Stage sync: p99 over time")
    );
}

#[test]
fn each_kind_of_class_is_loaded_and_cleaned_with_a_node_down() {
    let flags = ["--partitions", "2", "--group", "rules:pbft:rules:", "--group", "recs:eventual:recs:"];
    let mut cluster = Cluster::init_flags("bench-config", 4, &flags).serving();
    let own = ["benchmark", "recs:k", "rules:k"];
    own.iter().for_each(|key| assert!(cluster.served(1, ["SET", key, "v"]).is_ok()));
    cluster.stop(4);
    own.iter().for_each(|key| assert!(cluster.served(1, ["SET", key, "v"]).is_ok()));
    let keys = cluster.served(1, "DBSIZE");
    for (flags, protocol) in [
        ("--workload vector-search", "raft"),
        ("--prefix m: --workload memories", "raft"),
        ("--prefix rules: --workload agent-memory", "pbft"),
        ("--prefix recs: --reads 50% -d 1KiB", "eventual"),
    ] {
        let report = bench(
            &cluster,
            &format!(
                "bench --config node-4.toml {flags} --threads 2 -c 6 --keys 200 --rate 100 --warm-up 0 -t 500ms --clean -o json"
            ),
        );
        assert_eq!(
            json!([report["protocol"], report["nodes"], report["errors"], report["preload"]["written"]]),
            json!([protocol, 4, 0, 200]),
            "{report}"
        );
        assert_eq!(
            report["recall"].as_f64().is_some_and(|recall| 0.8 < recall),
            protocol == "raft",
            "{report}"
        );
        assert!(report["warnings"].to_string().contains(&cluster.admins[3]), "{report}");
    }
    assert_eq!([cluster.served(1, "DBSIZE"), cluster.served(1, "FT._LIST")], [keys, Reply::bulks(&[])]);
}

/// `bench agent` generates load on behalf of a remote `bench`, and must refuse one that has the wrong token.
#[test]
fn an_agent_serves_only_its_token() {
    let cluster = Cluster::start("bench-agent", 1);
    let keys = cluster.served(1, "DBSIZE");
    let mut agent = Process::spawn(quorate_in(
        &cluster.dir,
        "bench agent --listen 127.0.0.1:0 --agent-token admin.token",
    ))
    .unwrap();
    let address = agent.wait_ready().unwrap().trim().rsplit(' ').next().unwrap().to_owned();
    let args = format!(
        "bench --config node-1.toml --agents {address} --threads 3 --rate 100 --warm-up 0 -t 1s -o json --agent-token"
    );
    let (code, said) = quorate_in(&cluster.dir, format!("{args} node-1.key").as_str()).printed();
    assert!(
        code == Some(3) && said.contains("another token") && cluster.served(1, "DBSIZE") == keys,
        "{said}"
    );
    assert_eq!(bench(&cluster, &format!("{args} admin.token"))["operations"]["write"]["count"], 100);
}
